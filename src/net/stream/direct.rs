//! Direct writes: the thread that has queued a few messages writes them to an idle connection itself.
//!
//! Waking the writer's task for each message costs more than encoding and sealing it. So the task lends its connection to
//! the [`Outbox`](super::Outbox) while it has nothing to write, and takes it back for long messages, bulk data and a full
//! socket.

use std::fmt::Debug;

use super::chunk::Chunk;

/// More bytes are left to the writer's task, which doesn't copy them.
pub(in crate::net) const DIRECT_BYTES_MAX: usize = 16 << 10;

/// A connection that takes frames without waiting.
pub(in crate::net) trait DirectWriter: Debug + Send + Sync {
    /// Copies `chunk` as a frame behind the unwritten ones. Returns the frame's length.
    fn add_frame(&self, chunk: &Chunk) -> u64;

    /// Writes what the socket takes. Returns false if bytes remain or the connection has failed: both are left to
    /// [`FrameWriter::write_rest`](super::FrameWriter::write_rest).
    fn try_write(&self) -> bool;
}
