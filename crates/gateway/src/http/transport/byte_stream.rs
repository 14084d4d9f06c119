//! The byte stream below the HTTP parser: enforces time-outs and stops ambiguous framing.
//!
//! There are three time-outs: for a request's headers from their first byte, for idle connections between requests, and
//! for unread answers. Their timers are checked only when the socket would block. The time-out of a body is in `body`,
//! that of the feed in `websocket`. HTTP/2 has its own pings, so only the time-out for unread answers applies to it,
//! and to each of its streams (`unread_answers`).
//!
//! Ambiguous framing (`framing`) is cut at the offending line. The parser gets a NUL byte and the end of the headers
//! instead, answers 400, and closes. An unsupported transfer coding is also cut there. The headers then end with a
//! marker, and `checks` answers 501.
//!
//! A read that fills the parser's buffer doubles it, and it never shrinks. So reads stay shorter than that buffer until the
//! connection has got the memory for its growth.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use super::framing::{Phase, Scanner};
use crate::http::connection::HttpConnection;

/// The parser's smallest buffer.
pub(crate) const HEAD_BYTES_MIN: usize = 8 << 10;
/// The longest read that leaves the buffer at that size.
const SHORT_READ_BYTES: usize = HEAD_BYTES_MIN - 1;
/// A long request takes several buffers: its headers and chunks keep the parser's, the scanner has one, and they grow by doubling.
const BUFFER_COPIES: usize = 4;

/// Bytes that make any request invalid.
const ILLEGAL: &[u8] = b"\0\r\n\r\n";
/// The end of the headers of a request with an unsupported transfer coding. A client that sends the marker itself
/// gets the same answer.
const UNSUPPORTED_CODING_END: &[u8] = b"jumpgate-coded: true\r\nconnection: close\r\n\r\n";

/// The headers and the body of a shorter answer are joined. The kernel takes one piece faster than two.
const JOINED_BYTES_MAX: usize = 2 << 10;

pub(crate) struct ByteStream<S> {
    stream: S,
    connection: Arc<HttpConnection>,
    scanner: Scanner,
    /// The rest of [`ILLEGAL`] or [`UNSUPPORTED_CODING_END`] that the parser still has to get after the stream was cut.
    cut: Option<&'static [u8]>,
    /// The deadline for complete headers, or for the next request.
    read_deadline: Option<Instant>,
    read_timer: Timer,
    /// The deadline for the client to read something.
    write_deadline: Option<Instant>,
    write_timer: Timer,
    /// Whether the parser's buffer may grow to its limit.
    may_grow: bool,
    /// What the connection was charged because it has grown nonetheless.
    charged_bytes: usize,
}

impl<S> ByteStream<S> {
    /// The stream of a new connection.
    pub(crate) fn new(stream: S, connection: Arc<HttpConnection>) -> Self {
        let options = &connection.shared.options;
        Self {
            stream,
            // The scanner allows twice the parser's limit, so that the parser itself refuses long headers with 431.
            scanner: Scanner::new(2 * options.head_bytes_max),
            cut: None,
            read_deadline: Some(Instant::now() + options.header_timeout),
            read_timer: Timer::default(),
            write_deadline: None,
            write_timer: Timer::default(),
            may_grow: false,
            charged_bytes: 0,
            connection,
        }
    }

    /// Finds memory for the parser's buffer, after a read that was cut short or has brought long headers.
    #[cold]
    fn charge_buffer(&mut self) {
        let (shared, head_bytes) = (&self.connection.shared, self.scanner.longest_head());
        if self.connection.try_grow(shared.options.head_bytes_max) {
            self.may_grow = true;
        } else if self.scanner.is_http2() {
            // Its buffers grow with the frames, however short the reads are.
            self.may_grow = true;
            self.connection.grow_anyway(shared.options.head_bytes_max);
        } else if head_bytes > HEAD_BYTES_MIN || shared.pool.lends_to_connections() {
            // Short reads add a little, too. That matters only for a crowd.
            let bytes = BUFFER_COPIES * head_bytes.max(HEAD_BYTES_MIN);
            self.connection.grow_anyway(bytes - std::mem::replace(&mut self.charged_bytes, bytes));
        }
    }

    /// Scans new bytes, and cuts the stream if they are ambiguous.
    fn on_read(&mut self, buffer: &mut ReadBuf<'_>, before: usize) {
        let phase_before = self.scanner.phase();
        if let Err(ambiguous) = self.scanner.observe(&buffer.filled()[before..]) {
            buffer.set_filled(before + ambiguous.clean_bytes);
            self.cut =
                Some(give(if ambiguous.is_unsupported_coding { UNSUPPORTED_CODING_END } else { ILLEGAL }, buffer));
            return;
        }
        // The deadline runs from the first byte of the headers, however often more arrives.
        if self.scanner.phase() != Phase::Head {
            self.read_deadline = None;
        } else if phase_before != Phase::Head {
            // The current deadline may be that of an idle connection.
            let deadline = Instant::now() + self.connection.shared.options.header_timeout;
            self.read_deadline = Some(self.read_deadline.map_or(deadline, |standing| standing.min(deadline)));
        }
    }

    /// Checks the deadline while nothing can be read.
    fn poll_read_timer(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let options = &self.connection.shared.options;
        let allowance = match self.scanner.phase() {
            Phase::Idle => options.idle_timeout,
            Phase::Head => options.header_timeout,
            Phase::Beyond => return Poll::Pending,
        };
        let deadline = *self.read_deadline.get_or_insert_with(|| Instant::now() + allowance);
        ready!(self.read_timer.poll(deadline, context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "no request came in time")))
    }

    /// Updates the deadlines after a write.
    fn on_write<T>(&mut self, result: Poll<io::Result<T>>, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.write_deadline = None;
            // A connection with an answer under way isn't idle.
            if self.scanner.phase() == Phase::Idle {
                self.read_deadline = None;
            }
            return result;
        }
        self.poll_write_timer(context)
    }

    /// Checks the deadline while nothing can be written.
    fn poll_write_timer<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        let allowance: Duration = self.connection.shared.options.write_timeout;
        let deadline = *self.write_deadline.get_or_insert_with(|| Instant::now() + allowance);
        ready!(self.write_timer.poll(deadline, context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the answer was not read in time")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ByteStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(rest) = self.cut {
            self.cut = Some(give(rest, buffer));
            return Poll::Ready(Ok(()));
        }
        if self.connection.is_upgraded() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let (before, bytes_max) = (buffer.filled().len(), if self.may_grow { usize::MAX } else { SHORT_READ_BYTES });
        let result = pin!((&mut self.stream).take(bytes_max as u64)).poll_read(context, buffer);
        match result {
            Poll::Ready(Ok(())) => {
                let bytes = buffer.filled().len() - before;
                self.on_read(buffer, before);
                if !self.may_grow && bytes.max(self.scanner.longest_head()) >= SHORT_READ_BYTES {
                    self.charge_buffer();
                }
                Poll::Ready(Ok(()))
            }
            // Event streams have no time limit.
            Poll::Pending if self.connection.is_streaming() => Poll::Pending,
            Poll::Pending => self.poll_read_timer(context),
            failed => failed,
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ByteStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.on_write(result, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = slices.iter().map(|slice| slice.len()).sum();
        let result = if length <= JOINED_BYTES_MAX {
            let (mut joined, mut end) = ([0; JOINED_BYTES_MAX], 0);
            for slice in slices {
                joined[end..end + slice.len()].copy_from_slice(slice);
                end += slice.len();
            }
            Pin::new(&mut self.stream).poll_write(context, &joined[..length])
        } else {
            Pin::new(&mut self.stream).poll_write_vectored(context, slices)
        };
        self.on_write(result, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // With TLS, `write` only encrypts; `flush` sends.
        let result = Pin::new(&mut self.stream).poll_flush(context);
        if result.is_pending() {
            return self.poll_write_timer(context);
        }
        self.write_deadline = None;
        result
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Puts as much of `bytes` into `buffer` as fits, and returns the rest.
fn give<'a>(bytes: &'a [u8], buffer: &mut ReadBuf<'_>) -> &'a [u8] {
    let (now, later) = bytes.split_at(bytes.len().min(buffer.remaining()));
    buffer.put_slice(now);
    later
}

/// A timer for a deadline that moves often and is seldom reached. It is armed once and checks the current deadline
/// only when it fires.
#[derive(Default)]
pub(crate) struct Timer {
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Timer {
    /// Ready once `deadline` has passed.
    pub(crate) fn poll(&mut self, deadline: Instant, context: &mut Context<'_>) -> Poll<()> {
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if sleep.deadline() > deadline {
            sleep.as_mut().reset(deadline);
        }
        loop {
            ready!(sleep.as_mut().poll(context));
            if Instant::now() >= deadline {
                return Poll::Ready(());
            }
            sleep.as_mut().reset(deadline);
        }
    }
}
