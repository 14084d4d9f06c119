//! Asks the primary of a partition how full its node is, and how many keys its shard has evicted. Since level 5.
//!
//! The shard answers without a draft, as it does for a part of a backup.

use bincode::{Decode, Encode};
use jumpgate_types::api::Key;
use jumpgate_types::base::NodeId;
use jumpgate_types::codec;
use jumpgate_types::redis::{Access, Protocol, Reply, Run, RunReplies, Step};

const COMMAND: &[u8] = b"jumpgate.memory";

/// A shard's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ShardMemory {
    /// The shard's process.
    pub node: NodeId,
    /// The shard's number in that process.
    pub shard: u16,
    /// The keys that the shard has evicted since its start.
    pub evicted_keys: u64,
    /// The data of the whole node.
    pub memory_bytes: u64,
    /// The node's `[limits] memory`.
    pub memory_limit_bytes: u64,
    /// Whether the node evicts keys when it is full.
    pub evicts: bool,
}

/// The run that asks the primary of `route`.
#[must_use]
pub fn run(route: Key) -> Run {
    let steps = vec![super::step(&[COMMAND])];
    Run { key: route, steps, access: Access::ALL, protocol: Protocol::default(), settled: 0 }
}

/// Whether `run` was made by [`run`].
#[must_use]
#[inline]
pub fn is_asked_by(run: &Run) -> bool {
    matches!(&run.steps[..], [Step::Call(call)] if call.words.iter().next() == Some(COMMAND))
}

/// The answer in the replies to a [`run`]; `None` if no primary has answered.
#[must_use]
pub fn answer_in(replies: &RunReplies) -> Option<ShardMemory> {
    if let [Reply::Text(answer)] = &replies.replies[..] { codec::decode(answer).ok() } else { None }
}
