//! Time-out for HTTP/2 answers that the client doesn't read.
//!
//! Over HTTP/1.1 an unread answer blocks the whole connection, and `byte_stream` closes it. An HTTP/2 connection stays alive
//! with pings and other requests while one stream is blocked, and the answer would stay in memory. So answers are
//! sent in slices. The next slice is requested when the client has room for it. If that takes too long, the stream's
//! task ends, the rest of the answer is dropped, and the client gets a reset.
//!
//! The last slice of an answer isn't watched.
//!
//! Each stream is charged to the pool. A stream that doesn't fit is reset before its request begins: a refusal would
//! wait for the client like any other answer.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use futures_util::future::MapOk;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::rt::Executor;
use hyper::service::Service;
use pin_project_lite::pin_project;
use tokio::time::Instant;
use warp::http::{Request, Response};

use super::byte_stream::Timer;
use crate::pool::{Charge, Pool};
use crate::shared::unread::{UNCOUNTED_BYTES_MAX, reserve_answer};
use crate::workers::client_tasks;

/// The largest slice: the frame size that every client accepts.
const SLICE_BYTES_MAX: usize = 16 << 10;
/// The memory of a stream: its task, its headers, and a short answer.
const STREAM_BYTES: usize = 2 * UNCOUNTED_BYTES_MAX;

tokio::task_local! {
    /// In a stream's task: the time since which a slice has been waiting.
    static WAITS_SINCE: Cell<Option<Instant>>;
}

/// Runs the tasks of HTTP/2 streams.
#[derive(Clone, Debug)]
pub(crate) struct StreamExecutor {
    pub(crate) pool: Arc<Pool>,
    /// How long a client may leave an answer unread.
    pub(crate) write_timeout: Duration,
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        let Ok(charge) = reserve_answer(&self.pool, STREAM_BYTES) else { return };
        let stream = TimedStream { stream, charge, timer: Timer::default(), write_timeout: self.write_timeout };
        client_tasks::spawn(WAITS_SINCE.scope(Cell::new(None), stream));
    }
}

pin_project! {
    /// A stream's task, which ends early if the client doesn't read.
    struct TimedStream<F> {
        #[pin]
        stream: F,
        charge: Charge,
        timer: Timer,
        write_timeout: Duration,
    }
}

impl<F: Future<Output = ()>> Future for TimedStream<F> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.project();
        if this.stream.poll(context).is_ready() {
            return Poll::Ready(());
        }
        match WAITS_SINCE.with(Cell::get) {
            Some(since) => this.timer.poll(since + *this.write_timeout, context),
            None => Poll::Pending,
        }
    }
}

/// A service that sends its answers in slices.
pub(crate) struct Sliced<S>(pub(crate) S);

impl<S, B> Service<Request<Incoming>> for Sliced<S>
where
    S: Service<Request<Incoming>, Response = Response<B>>,
{
    type Response = Response<Slices<B>>;
    type Error = S::Error;
    type Future = MapOk<S::Future, fn(Response<B>) -> Response<Slices<B>>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        self.0.call(request).map_ok(|response| response.map(|body| Slices { body, rest: Bytes::new() }))
    }
}

pin_project! {
    /// An answer's body and the rest of its last piece. Over HTTP/1.1 the body is passed through.
    pub(crate) struct Slices<B> {
        #[pin]
        body: B,
        rest: Bytes,
    }
}

impl<B: Body<Data = Bytes>> Body for Slices<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        let this = self.project();
        // A request for more means that the previous slice is gone.
        if WAITS_SINCE.try_with(|since| since.set(None)).is_err() {
            return this.body.poll_frame(context);
        }
        if this.rest.is_empty() {
            match ready!(this.body.poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(piece) => *this.rest = piece,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                ended => return Poll::Ready(ended),
            }
        }
        let slice = this.rest.split_to(this.rest.len().min(SLICE_BYTES_MAX));
        WAITS_SINCE.with(|since| since.set(Some(Instant::now())));
        Poll::Ready(Some(Ok(Frame::data(slice))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    /// Called before the first slice.
    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
