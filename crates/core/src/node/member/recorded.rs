//! What a member records about its cluster in its kept file and its journal. The next founding judges the files by it.

use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{Generation, Level, LogIndex, Options, PartitionRecord, SlotSet};
use jumpgate_types::codec;

use super::Member;
use crate::control::Command;
use crate::keep::{Holders, Offer};
use crate::raft::Payload;

impl Member {
    /// The control state with the whole log applied, to be kept in a file, and its level. The last entries may not be
    /// committed. No node could say so later, and the next leader would commit them. `None` before the cluster is
    /// founded.
    pub(in crate::node) fn offer(&self, options: &Options) -> Option<(Offer, Level)> {
        self.state.settings()?;
        let mut state = self.state.clone();
        for (index, command) in self.commands_after(state.applied()) {
            match command {
                Some(command) => _ = state.apply(index, &command),
                None => state.skip_to(index),
            }
        }
        let offer = Offer {
            life: self.me,
            cluster: self.cluster,
            generation: self.generation,
            term: self.raft.last_term(),
            index: self.raft.last_index(),
            key_hash: state.key_hash(),
            members: self.raft.membership().clone(),
            registered: state.nodes().iter().map(|entry| entry.node).collect(),
            copies: vec![None; state.table().len()],
            holders: state.table().iter().map(holders).collect(),
        };
        let outside = SlotSet::first(options.slots).difference(state.roster().slots);
        let outside = if is_enforced(Rule::RemovedNodesStayOutside) { outside } else { SlotSet::EMPTY };
        Some((offer.with_outside(outside), state.level()))
    }

    /// Whether an operator may have given up data in an entry after `index`.
    pub(in crate::node) fn may_have_accepted_loss(&self, index: LogIndex) -> bool {
        self.last_loss_after(index).is_some()
    }

    /// The last such entry. A snapshot doesn't show what its entries were, so it counts as one.
    pub(in crate::node) fn last_loss_after(&self, index: LogIndex) -> Option<LogIndex> {
        // Decoding the whole log would delay a failover.
        let mut accept_loss = Vec::new();
        codec::encode_into(&Command::AcceptLoss, &mut accept_loss).expect("a command encodes");
        let first = self.raft.snapshot_index();
        let indexes = first.max(index).0.saturating_add(1)..=self.raft.last_index().0;
        let entries = indexes.filter_map(|index| self.raft.entry(LogIndex(index)));
        let mut losses =
            entries.filter(|it| matches!(&it.payload, Payload::Command(bytes) if bytes[..] == accept_loss));
        losses.next_back().map(|entry| entry.index).or((first > index).then_some(first))
    }

    /// The last `AcceptLoss` that the log still shows, or else a recovery that wasn't whole, as entry 0 of its generation.
    pub(in crate::node) fn certain_loss(&self) -> (Generation, LogIndex) {
        let was_lossy = self.state.recovery().is_some_and(|it| !(it.lossy.is_empty() && it.lost.is_empty()));
        let index = self.last_loss_after(self.raft.snapshot_index()).or(was_lossy.then_some(LogIndex::default()));
        index.map(|index| (self.generation, index)).unwrap_or_default()
    }

    /// The commands of the log entries after `index`, committed or not; `None` for an entry without one.
    pub(super) fn commands_after(&self, index: LogIndex) -> impl Iterator<Item = (LogIndex, Option<Command>)> {
        (index.0 + 1..).map_while(|index| self.raft.entry(LogIndex(index))).map(|entry| match &entry.payload {
            Payload::Command(bytes) => {
                (entry.index, Some(codec::decode(bytes).expect("a log entry was validated or proposed here")))
            }
            _ => (entry.index, None),
        })
    }
}

/// The slots that hold the partition of `record`. A copy from the reserve is complete only after it has heard the
/// others. It has everything up to the moment when it left the in-sync set, so it is better than any learner.
fn holders(record: &PartitionRecord) -> Holders {
    let PartitionRecord { in_sync, learners, counting, reserve, .. } = *record;
    let partial = learners.union(reserve.partial);
    if record.is_lost() {
        Holders { counting: reserve.complete, ..Holders::default() }
    } else if reserve.is_called_back || in_sync.is_empty() {
        Holders { in_sync: SlotSet::EMPTY, learners: partial, counting: in_sync.union(reserve.complete) }
    } else if requires(Rule::KeptReserveCounts, reserve.complete.is_empty()) {
        Holders { in_sync, learners: partial, counting }
    } else {
        Holders { in_sync, learners: partial, counting: reserve.complete }
    }
}
