//! Tells a client which limit of memory has refused its write, and whose that is.
//!
//! The size of a limit is known only at its own node. So a refusal has a size only for a database and for the primary.

use jumpgate_types::api::{Database, KeySpace};
use jumpgate_types::base::Slot;
use jumpgate_types::redis::{ErrorCode, Reply, Run};

use super::ShardCore;

/// A limit that can refuse a write.
#[derive(Clone, Copy, Debug)]
enum MemoryLimit {
    Database(Database),
    /// A node's limit for data.
    Data(Slot),
    /// The container or machine of a node.
    Process(Slot),
}

impl ShardCore {
    /// Adds the limit's owner to each refusal for memory among the `replies` to `run`. If `is_full`, nothing could be evicted.
    #[cold]
    pub(super) fn name_memory_limit(&self, index: usize, run: &Run, is_full: bool, replies: &mut [Reply]) {
        let name = |slot| self.context.options.name(slot);
        let owner = match self.memory_limit_met(index, run, is_full) {
            MemoryLimit::Database(database) => format!("that of database {}", database.number()),
            MemoryLimit::Data(slot) => format!("that of node {} for its data", name(slot)),
            MemoryLimit::Process(slot) => format!("that of the container or machine of node {}", name(slot)),
        };
        for reply in replies {
            if let Reply::Error(failure) = reply
                && failure.code == ErrorCode::OutOfMemory
            {
                failure.detail = format!("{} ({owner})", failure.detail).into();
            }
        }
    }

    /// The limit that leaves the least to `run`.
    fn memory_limit_met(&self, index: usize, run: &Run, is_full: bool) -> MemoryLimit {
        let view = &self.context.view;
        let (space, holders) = (run.key.space(), self.replicas[index].holders());
        let of_nodes = self.node_quota(index, !is_full && self.evicts_for(index, space));
        let data_bytes = self.within_database(index, space, is_full, of_nodes).bytes;
        if view.rooms.write_bytes_max(holders) <= data_bytes || self.lacks_only_room(index, run, is_full) {
            let tightest = holders.iter().min_by_key(|slot| view.rooms.bytes(*slot));
            return MemoryLimit::Process(tightest.unwrap_or(view.me.slot));
        }
        if let KeySpace::Database(database) = space
            && data_bytes < of_nodes.bytes
        {
            return MemoryLimit::Database(database);
        }
        if of_nodes.memory_bytes_max > 0 {
            return MemoryLimit::Data(view.me.slot);
        }
        match view.rooms.strained(holders).lowest() {
            Some(slot) => MemoryLimit::Process(slot),
            None => MemoryLimit::Data(view.shortage.full.intersection(holders).lowest().unwrap_or(view.me.slot)),
        }
    }
}

/// Whether one of `replies` is a refusal for memory.
#[inline]
pub(super) fn has_refusal(replies: &[Reply]) -> bool {
    replies.iter().any(|reply| matches!(reply, Reply::Error(failure) if failure.code == ErrorCode::OutOfMemory))
}
