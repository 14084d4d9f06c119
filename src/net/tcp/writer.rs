//! Seals frames, and writes them to a TCP connection.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jumpgate_types::codec::handshake::Session;
use jumpgate_types::codec::{CODE_BYTES, HeaderWriter, NameHash, frame};
use socket2::SockRef;
use tokio::net::tcp::OwnedWriteHalf;

use crate::net::stream::{Chunk, DIRECT_BYTES_MAX, DirectWriter, FrameWriter};

/// The writing half of a connection.
pub(super) struct Writer(Arc<Connection>);

/// What the writer's task shares with direct writes. Only one of them writes at a time.
struct Connection {
    to_peer: OwnedWriteHalf,
    frames: Mutex<Frames>,
}

struct Frames {
    name: NameHash,
    headers: HeaderWriter,
    session: Option<Session>,
    /// Short frames on their way to the kernel, which takes one piece faster than several.
    unwritten: Vec<u8>,
    /// Why nothing more can be written.
    failure: Option<io::Error>,
}

/// The header of a frame, and its authentication code if the connection has a session.
type Seal = ([u8; frame::HEADER_BYTES], Option<[u8; CODE_BYTES]>);

impl Writer {
    pub(super) fn new(to_peer: OwnedWriteHalf, name: NameHash, session: Option<Session>) -> Self {
        let frames = Frames { name, headers: HeaderWriter::default(), session, unwritten: Vec::new(), failure: None };
        Self(Arc::new(Connection { to_peer, frames: Mutex::new(frames) }))
    }

    /// Writes all `parts` in as few calls as possible. Returns the number of bytes.
    async fn write_all(&self, mut parts: &mut [IoSlice<'_>]) -> io::Result<u64> {
        let mut total = 0;
        // Skips empty parts. Then a call that writes nothing means that the connection is broken.
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            self.0.to_peer.writable().await?;
            let written = written(self.0.to_peer.try_write_vectored(parts))?;
            total += written as u64;
            IoSlice::advance_slices(&mut parts, written);
        }
        Ok(total)
    }
}

impl FrameWriter for Writer {
    async fn write_frames(&mut self, _: NameHash, chunks: &VecDeque<Chunk>, count: usize) -> io::Result<u64> {
        let chunks = || chunks.iter().take(count);
        if chunks().map(|chunk| chunk.payload.len()).sum::<usize>() <= DIRECT_BYTES_MAX {
            let length = chunks().map(|chunk| self.0.add_frame(chunk)).sum();
            self.0.to_peer.writable().await?;
            return self.write_rest().await.map(|()| length);
        }
        let seals: Vec<Seal> = chunks().map(|chunk| self.0.lock().seal(chunk)).collect::<io::Result<_>>()?;
        // Most payloads are one piece.
        let mut parts = Vec::with_capacity(3 * count);
        for ((header, code), chunk) in seals.iter().zip(chunks()) {
            parts.push(IoSlice::new(header));
            parts.extend(chunk.payload.pieces().map(IoSlice::new));
            parts.extend(code.as_ref().map(|code| IoSlice::new(code)));
        }
        self.write_all(&mut parts).await
    }

    fn direct(&self) -> Option<Arc<dyn DirectWriter>> {
        Some(Arc::<Connection>::clone(&self.0))
    }

    async fn write_rest(&mut self) -> io::Result<()> {
        while !self.0.try_write() {
            if let Some(failure) = self.0.lock().failure.take() {
                return Err(failure);
            }
            self.0.to_peer.writable().await?;
        }
        Ok(())
    }

    /// The system sends buffered data even after the socket is dropped.
    async fn finish(&mut self) {
        let _ = SockRef::from(self.0.to_peer.as_ref()).shutdown(Shutdown::Write);
    }
}

impl Connection {
    fn lock(&self) -> MutexGuard<'_, Frames> {
        self.frames.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DirectWriter for Connection {
    fn add_frame(&self, chunk: &Chunk) -> u64 {
        let mut frames = self.lock();
        let before = frames.unwritten.len();
        match frames.seal(chunk) {
            Ok((header, code)) => {
                frames.unwritten.extend_from_slice(&header);
                chunk.payload.pieces().for_each(|piece| frames.unwritten.extend_from_slice(piece));
                code.iter().for_each(|code| frames.unwritten.extend_from_slice(code));
            }
            Err(error) => frames.failure = Some(error),
        }
        (frames.unwritten.len() - before) as u64
    }

    fn try_write(&self) -> bool {
        let mut frames = self.lock();
        if frames.failure.is_none() && !frames.unwritten.is_empty() {
            match written(self.to_peer.try_write(&frames.unwritten)) {
                Ok(count) => drop(frames.unwritten.drain(..count)),
                Err(error) => frames.failure = Some(error),
            }
        }
        frames.failure.is_none() && frames.unwritten.is_empty()
    }
}

/// Shows no key of the session.
impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.to_peer.fmt(f)
    }
}

impl Frames {
    fn seal(&mut self, Chunk { envelope, payload, .. }: &Chunk) -> io::Result<Seal> {
        let Self { name, headers, session, .. } = self;
        let sealed = match session {
            Some(session) => headers.seal_with(session, envelope, *name, payload).map(|(it, code)| (it, Some(code))),
            None => headers.seal(envelope, *name, payload).map(|header| (header, None)),
        };
        sealed.map_err(io::Error::other)
    }
}

/// The bytes that a write without waiting has taken; 0 if the socket is full.
fn written(result: io::Result<usize>) -> io::Result<usize> {
    match result {
        Ok(0) => Err(io::ErrorKind::WriteZero.into()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        result => result,
    }
}
