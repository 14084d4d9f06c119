//! Detects HTTP/2 request bodies that end without an error before they are complete.
//!
//! If a proxy loses its client, it may reset the stream with `NO_ERROR`. hyper reports that like the end of the body, and
//! half a value would be stored. Only [`Body::is_end_stream`] tells the two apart. (Over HTTP/1.1 the parser notices.)

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};

/// The body of a request. Reading it fails if its stream was reset, whatever the reason.
pub(crate) struct WholeBody {
    inner: Incoming,
    is_http2: bool,
}

impl WholeBody {
    pub(crate) const fn new(inner: Incoming, is_http2: bool) -> Self {
        Self { inner, is_http2 }
    }
}

impl Body for WholeBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(context));
        if frame.is_none() && self.is_http2 && !self.inner.is_end_stream() {
            return Poll::Ready(Some(Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the stream was reset"))));
        }
        Poll::Ready(frame.map(|frame| frame.map_err(io::Error::other)))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
