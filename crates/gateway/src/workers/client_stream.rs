//! A client's TCP connection, which follows its task from one [worker](crate::workers) to another.

use std::io::{self, IoSlice};
use std::ops::Deref;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::workers;

/// A stream that is watched by the runtime of the worker that has last polled it. It keeps its descriptor.
#[derive(Debug)]
pub(crate) struct ClientStream {
    stream: TcpStream,
    worker: Option<usize>,
}

impl ClientStream {
    #[inline]
    fn here(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        let worker = workers::current();
        if worker != self.worker && worker.is_some() {
            self.worker = worker;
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
}

impl From<TcpStream> for ClientStream {
    /// A stream counts as watched by the first worker, which accepts all clients.
    fn from(stream: TcpStream) -> Self {
        Self { stream, worker: workers::current().map(|_| 0) }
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
        self.here()?.poll_read(context, buffer)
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
