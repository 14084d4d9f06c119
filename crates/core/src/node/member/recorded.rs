//! The state of the cluster that a member records in its kept file and its journal. The next founding judges the files
//! by this state.

use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{Generation, Level, LogIndex, Options, PartitionRecord, SlotSet};
use jumpgate_types::codec;

use super::Member;
use crate::control::{Command, LastSets};
use crate::keep::{Holders, Offer};
use crate::raft::Payload;

impl Member {
    /// The control state to write into a file, with its level and last sets; `None` before the cluster is founded.
    ///
    /// The whole log is applied for it, including entries that this node doesn't know to be committed. Once all nodes
    /// have ended, nobody can tell whether they were, and a next leader with this log would have committed them.
    pub(in crate::node) fn offer(&self, options: &Options) -> Option<(Offer, Level, Option<LastSets>)> {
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
        Some((offer.with_outside(outside), state.level(), state.last_sets().cloned()))
    }

    /// Whether an operator may have given up data in an entry after `index`.
    pub(in crate::node) fn may_have_accepted_loss(&self, index: LogIndex) -> bool {
        self.last_loss_after(index).is_some()
    }

    /// The last entry after `index` in which an operator may have given up data. A snapshot doesn't show which entries
    /// it has replaced, so it counts as such an entry, unless the last sets know better.
    pub(in crate::node) fn last_loss_after(&self, index: LogIndex) -> Option<LogIndex> {
        // Compare the encoded bytes, because decoding the whole log would delay a failover.
        let mut accept_loss = Vec::new();
        codec::encode_into(&Command::AcceptLoss, &mut accept_loss).expect("a command encodes");
        let first = self.raft.snapshot_index();
        let indexes = first.max(index).0.saturating_add(1)..=self.raft.last_index().0;
        let entries = indexes.filter_map(|index| self.raft.entry(LogIndex(index)));
        let mut losses =
            entries.filter(|entry| matches!(&entry.payload, Payload::Command(bytes) if bytes[..] == accept_loss));
        let last_sets =
            self.state.last_sets().filter(|_| self.generation == Generation::ZERO && self.state.applied() >= first);
        let in_snapshot = last_sets.map_or(first, |last_sets| last_sets.exact_after.min(first));
        losses.next_back().map(|entry| entry.index).or((in_snapshot > index).then_some(in_snapshot))
    }

    /// When data was last given up for certain: at the last `AcceptLoss` that is still in the log, or else at index 0
    /// of this generation if that began with a loss. Both numbers are zero if neither is known.
    pub(in crate::node) fn certain_loss(&self) -> (Generation, LogIndex) {
        let was_lossy = self.state.recovery().is_some_and(|left| !(left.lossy.is_empty() && left.lost.is_empty()));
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

/// Which slots hold the partition of `record`, ranked for the next founding.
///
/// A copy of the reserve doesn't rank as in sync, not even as primary, until it has fetched the newer writes of the
/// other copies. But it has every write up to the moment when it left the in-sync set. So it goes into `counting`,
/// which ranks above the learners.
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
