//! Checks of atomic batches against the table of their partition's primary.

use jumpgate_types::api::Request;
use jumpgate_types::base::{Feature, PartitionId, Slot};

use super::replica;
use crate::transactions::{check_sum, journal, keys};
use crate::world::World;

impl World {
    /// The partition of the accounts, unless a fault or an eviction may have taken one of their keys.
    fn partition_of_accounts(&self) -> Option<PartitionId> {
        let is_void = keys().any(|key| self.clients.is_void(self.partition_of(&key)));
        (!is_void && !self.options.evicts && !self.clients.transactions.may_be_torn)
            .then(|| self.partition_of(&journal()))
    }

    /// Notes that a copy of the reserve was called back. At level 2 a former backup may tear a batch then, and with two
    /// copies the one that is called back is nearly always a former primary.
    pub(crate) fn note_call_back(&mut self) {
        self.count("called back");
        self.clients.transactions.may_be_torn |= !self.level().has(Feature::CopyHistories) && self.options.nodes > 3;
    }

    /// Checks that the accounts keep their sum wherever `slot` has served them since the last check.
    pub(crate) fn check_accounts(&self, slot: Slot) -> Result<(), String> {
        let process = &self.nodes[slot.index()];
        let shards = process.node.iter().flat_map(|node| node.shards().iter().zip(&process.use_counts_seen));
        let mut serving = shards.flat_map(|(shard, seen)| shard.used_since(*seen)).filter(|it| it.is_serving());
        let torn = serving.find_map(|replica| Some((replica.partition(), check_sum(replica.table()).err()?)));
        match torn {
            Some((partition, words)) if self.partition_of_accounts() == Some(partition) => {
                Err(format!("{slot}: {words}"))
            }
            _ => Ok(()),
        }
    }

    /// Checks all answers about these keys, when the faults are over.
    pub(crate) fn check_transactions(&mut self) {
        let (Some(partition), Some((primary, _))) = (self.partition_of_accounts(), self.copies_of(&journal())) else {
            return;
        };
        let (step, read) = self.clients.transactions.read_guarded();
        if let Some(answer) = self.ask(primary, Request::new(read, 1000)) {
            self.clients.transactions.end(step, &answer);
        }
        let copy = self.node(primary).and_then(|node| replica(node, partition));
        if let Some(Err(words)) = copy.map(|copy| self.clients.transactions.check(copy.table())) {
            self.complain(words);
        }
    }
}
