//! A client's TCP connection, which follows its task from one [worker](crate::workers) to another.

use std::io::{self, IoSlice, Read as _};
use std::ops::Deref;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::task::{Context, Poll};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::coop::has_budget_remaining;

use crate::workers;

/// The most bytes of a read that bypasses the runtime. Its buffer has to be cleared first.
const OWN_READ_BYTES_MAX: usize = 64 << 10;

/// A stream that is watched by the runtime of the worker that has last polled it. It keeps its descriptor.
#[derive(Debug)]
pub(crate) struct ClientStream {
    stream: TcpStream,
    worker: Option<usize>,
    /// Whether bytes may wait that the stream's new runtime hasn't noticed yet.
    has_just_moved: bool,
}

impl ClientStream {
    #[inline]
    fn here(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        let worker = workers::current();
        if worker != self.worker && worker.is_some() {
            (self.worker, self.has_just_moved) = (worker, true);
            self.register_here()?;
        }
        Ok(Pin::new(&mut self.stream))
    }

    #[cold]
    fn register_here(&mut self) -> io::Result<()> {
        // A failed registration closes its descriptor, so a duplicate stands in meanwhile. If there can be none, the earlier
        // worker goes on watching the socket.
        let duplicate = self.stream.as_fd().try_clone_to_owned().and_then(|it| TcpStream::from_std(it.into()));
        if let Ok(duplicate) = duplicate {
            self.stream = TcpStream::from_std(std::mem::replace(&mut self.stream, duplicate).into_std()?)?;
        }
        Ok(())
    }

    /// Asks the kernel itself. Callers take a pending read for the end of what a client has sent: they would execute the
    /// rest of a refused pipeline.
    #[cold]
    fn read_after_move(&mut self, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let unfilled = buffer.initialize_unfilled_to(buffer.remaining().min(OWN_READ_BYTES_MAX));
        match (&*SockRef::from(&self.stream)).read(unfilled) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.has_just_moved = false;
                Poll::Pending
            }
            read => Poll::Ready(read.map(|count| buffer.advance(count))),
        }
    }
}

impl From<TcpStream> for ClientStream {
    /// A stream counts as watched by the first worker, which accepts all clients.
    fn from(stream: TcpStream) -> Self {
        Self { stream, worker: workers::current().map(|_| 0), has_just_moved: false }
    }
}

impl Deref for ClientStream {
    type Target = TcpStream;

    fn deref(&self) -> &TcpStream {
        &self.stream
    }
}

impl AsyncRead for ClientStream {
    #[inline]
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.here()?.poll_read(context, buffer) {
            Poll::Pending if self.has_just_moved && has_budget_remaining() => self.read_after_move(buffer),
            polled => polled,
        }
    }
}

impl AsyncWrite for ClientStream {
    #[inline]
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.here()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.here()?.poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_stream_that_has_moved_has_nothing_to_read_only_if_nothing_has_arrived() {
        workers::enter(0);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let mut client = TcpStream::connect(listener.local_addr().expect("its address")).await.expect("it listens");
        let mut stream = ClientStream::from(listener.accept().await.expect("a client").0);
        client.write_all(&[1, 2, 3]).await.expect("it is open");
        assert_eq!(stream.read_u8().await.ok(), Some(1));

        workers::enter(1);
        let read = [(); 3].map(|()| stream.read_u8().now_or_never().map(|byte| byte.expect("it is open")));
        assert_eq!(read, [Some(2), Some(3), None]);
        client.write_all(&[4]).await.expect("it is open");
        assert_eq!(stream.read_u8().await.ok(), Some(4));
    }
}
