//! Which messages are *long*: the request, the Prepare and the answer of a run with more than
//! [`LONG_BYTES`](limits::LONG_BYTES), and a large published message on its way to subscribers.
//! They travel in [fragments](jumpgate_types::codec::fragments), and others overtake them.

use jumpgate_types::api::{Operation, Response};
use jumpgate_types::base::{PartitionId, limits};
use jumpgate_types::codec::fragments::LongQueue;
use jumpgate_types::redis::Reply;

use super::feed::{FeedBody, FeedMessage};
use super::message::{AnswerMessage, PeerMessage, ShardMessage};

/// The facts that a connection needs to queue a long message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongMessage {
    /// Its queue.
    pub queue: LongQueue,
    /// The partition, if the message is a Prepare. While a long Prepare waits in the queue, another one for the same
    /// partition can only be a repeat.
    pub partition: Option<PartitionId>,
    /// Its size in memory. On the wire it takes about as much, or less.
    pub bytes: usize,
}

impl PeerMessage {
    /// How the message is queued, if it is long; otherwise `None`. Long messages exist from level 3 on.
    #[inline]
    #[must_use]
    pub fn as_long(&self) -> Option<LongMessage> {
        let bytes = match self {
            Self::Shard(partition, ShardMessage::Replica(message)) => {
                let (queue, partition) = (LongQueue::Replication, Some(*partition));
                return message.long_bytes().map(|bytes| LongMessage { queue, partition, bytes });
            }
            Self::Shard(_, ShardMessage::Forward(forward) | ShardMessage::Asked { forward, .. }) => {
                let Operation::Run(_, run) = &forward.request.operation else { return None };
                run.bytes()
            }
            Self::Answer(_, AnswerMessage::Forwarded(Ok(Response::Run(answer)))) => {
                answer.replies.iter().map(Reply::bytes).sum()
            }
            Self::Answer(_, AnswerMessage::Feed(FeedMessage { body: FeedBody::LongSpan(span), .. })) => span.bytes(),
            _ => return None,
        };
        (bytes > limits::LONG_BYTES).then_some(LongMessage { queue: LongQueue::Requests, partition: None, bytes })
    }
}
