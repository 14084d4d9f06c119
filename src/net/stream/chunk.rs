//! The unit in which messages wait for a peer, and the error for a message that finds no place.

use jumpgate_types::codec::{CodecError, Envelope, Payload};
use thiserror::Error;

/// Messages for one receiver, which form the payload of a frame.
#[derive(Debug)]
pub struct Chunk {
    /// The sender and the receiver.
    pub envelope: Envelope,
    /// The messages, each with its length.
    pub payload: Payload,
    /// The number of messages.
    pub messages: u64,
}

/// Why a message was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PushError {
    /// The queue is full.
    #[error("more than {bytes_max} bytes wait for this peer")]
    Full {
        /// The queue's limit.
        bytes_max: usize,
    },
    /// The message can't be encoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
}
