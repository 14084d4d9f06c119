//! The control state: which nodes are up, and each partition's primary and copies, as the commands of the Raft log
//! produce them.
//!
//! A failover is decided here. `on_node_down` takes the node out of the partitions' records, and `for_each_record`
//! promotes a new primary from the in-sync copies wherever one is needed.
//!
//! The *owners* of a partition are the nodes that should hold it. A *stand-in* is another node that gets a copy while
//! owners are down, so that writes still reach `min_copies` nodes, and the copies still span two zones.

mod dismissal;
mod founding;
mod revival;
mod snapshot;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use bincode::de::{BorrowDecode, BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{
    Epoch, Feature, InSyncChange, KeyHash, Level, LogIndex, NodeId, PartitionId, PartitionRecord, PartitionTable,
    Reserve, Slot, SlotSet, limits,
};

pub use self::revival::Revived;
pub(crate) use self::revival::revivals_between;
use super::{Command, Electorate, Force, LastSets, Origin, Promise, Recovery, Roster, Settings};
use crate::placement::{Layout, PlacementMap};

/// No real cluster reaches such epochs, change numbers or indices. Counting on from this limit can't overflow.
const NUMBER_MAX: u64 = 1 << 61;

/// The cluster's state. It is the same on every node that has applied the same entries.
///
/// Invariants ([`ControlState::check_invariants`]):
/// - the invariants of every record;
/// - all in-sync copies and learners are registered;
/// - primaries and learners are up;
/// - a partition has a primary if any of its in-sync copies is up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControlState {
    level: Level,
    key_hash: KeyHash,
    settings: Option<Settings>,
    roster: Roster,
    nodes: Vec<NodeEntry>,
    table: PartitionTable,
    applied: LogIndex,
    recovery: Option<Recovery>,
    targets: Targets,
    origin: Option<Box<Origin>>,
    promise: Promise,
    last_sets: LastSets,
    revived: Revived,
    layout: Arc<Layout>,
    force: Option<Force>,
    /// See [`Self::clientless`]. A slot means nothing here unless its node was told to stop.
    clientless: SlotSet,
}

/// The node registered in one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeEntry {
    /// The process that holds this slot's copies; `None` if the slot has none.
    pub node: Option<NodeId>,
    /// Whether the node is up. Only then may it be a primary or a learner.
    pub up: bool,
    /// The last entry that declared the node up, or by which it gave a partition away. The node may use a lease only
    /// after it has applied this entry. Otherwise it could answer reads by an outdated partition table.
    pub up_since: LogIndex,
    /// Whether the process was told to stop. Only another process in the slot, or a forced recovery, resets this.
    pub stopping: bool,
}

impl ControlState {
    /// The rules and messages that the cluster uses.
    #[must_use]
    pub const fn level(&self) -> Level {
        self.level
    }

    /// How keys are hashed, for the cluster's whole life.
    #[must_use]
    pub const fn key_hash(&self) -> KeyHash {
        self.key_hash
    }

    /// The settings; `None` before the cluster is founded.
    #[must_use]
    pub const fn settings(&self) -> Option<Settings> {
        self.settings
    }

    /// The slots of the cluster.
    #[must_use]
    pub const fn roster(&self) -> Roster {
        self.roster
    }

    /// The zones and the chosen primaries.
    #[must_use]
    pub const fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    /// How much was left of the partitions at the last forced recovery or founding from files, if there was one.
    #[must_use]
    pub const fn recovery(&self) -> Option<&Recovery> {
        self.recovery.as_ref()
    }

    /// The registered nodes, by slot.
    #[must_use]
    pub fn nodes(&self) -> &[NodeEntry] {
        &self.nodes
    }

    /// The node registered in `slot`.
    #[must_use]
    pub fn node(&self, slot: Slot) -> NodeEntry {
        self.nodes.get(slot.index()).copied().unwrap_or_default()
    }

    /// The partition table, by partition.
    #[must_use]
    pub const fn table(&self) -> &PartitionTable {
        &self.table
    }

    /// The last applied entry.
    #[must_use]
    pub const fn applied(&self) -> LogIndex {
        self.applied
    }

    /// The slots whose nodes are up.
    #[must_use]
    pub fn up(&self) -> SlotSet {
        self.slots_where(|entry| entry.up)
    }

    /// Applies the entry at `index`, which must be later than all entries before. Returns whether the command had an
    /// effect.
    pub fn apply(&mut self, index: LogIndex, command: &Command) -> bool {
        assert!(index > self.applied, "entry {index} is applied after entry {}", self.applied);
        self.applied = index;
        let epoch = Epoch(index.0);
        let table_before = self.table.clone();
        let changed = match command {
            Command::Found { settings, slots, founders } => self.on_found_empty(epoch, *settings, *slots, founders),
            Command::NodeUp { node } => self.on_node_up(epoch, *node),
            Command::NodeDown { node, witnesses } => self.on_node_down(epoch, *node, *witnesses),
            Command::SetRoster { before, after } => self.roster == *before && self.on_set_roster(epoch, *after),
            Command::Recover { survivors } => self.on_recover(epoch, survivors),
            Command::AcceptLoss => self.on_accept_loss(epoch),
            Command::Stopping { node } => self.on_stopping(*node, false),
            Command::StoppingClientless { node } => self.on_stopping(*node, true),
            Command::RaiseLevel { to } => self.on_raise_level(*to),
            Command::Resume { settings, slots, founders, in_sync, complete, found, key_hash } => {
                let is_founded = self.found(epoch, *settings, *key_hash, *slots, founders);
                is_founded && self.take_over_copies(epoch, in_sync, complete, found)
            }
            Command::Restore(restoration) => self.on_found_from_journal(epoch, restoration),
            Command::Promise(promise) => self.on_promise(*promise),
            Command::RestoreWithLastSets(restoration, last_sets) => {
                self.on_found_with_last_sets(epoch, restoration, last_sets)
            }
            Command::NoteJournals { clock_ms, journals } => self.on_journals(*clock_ms, journals),
            Command::Revive(revivals) => self.on_revive(epoch, revivals),
            Command::SetLayout(layout) => self.on_set_layout(epoch, layout),
            Command::SetForce(force) => self.on_set_force(*force),
            Command::ChangeInSync(changes) => {
                changes.iter().filter(|change| self.on_change_in_sync(epoch, change)).count() > 0
            }
        };
        self.update_last_sets(&table_before);
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        changed
    }

    /// Skips to `index`: the entries up to it have no command for this state.
    pub fn skip_to(&mut self, index: LogIndex) {
        assert!(index > self.applied, "entry {index} is applied after entry {}", self.applied);
        self.applied = index;
    }

    fn on_node_down(&mut self, epoch: Epoch, node: NodeId, witnesses: SlotSet) -> bool {
        let entry = self.node(node.slot);
        if entry.node != Some(node) {
            return false;
        }
        // A node that fails while it stops may cut off writes, or have a client that it couldn't tell of.
        if entry.up
            && self.clientless.contains(node.slot)
            && !(witnesses.contains(node.slot) && self.leads_nothing(node.slot))
        {
            self.clientless.remove(node.slot);
        }
        self.nodes[node.slot.index()].up = false;
        let alive = self.up().intersection(witnesses);
        self.for_each_record(epoch, SlotSet::EMPTY, |_, record| {
            record.learners.remove(node.slot);
            record.counting.remove(node.slot);
            // If no witness is in the set, the node stays in it. No write commits without the node from now on, so its
            // copy is complete if the process returns. Under heavy load several nodes fall silent at once, and removing
            // them one by one could leave only the dead ones in the set.
            if !record.in_sync.intersection(alive).is_empty() {
                record.in_sync.remove(node.slot);
            }
        });
        true
    }

    /// Whether another `NodeDown` would take `node`, which is down, out of an in-sync set.
    #[must_use]
    pub fn lingers(&self, node: NodeId, witnesses: SlotSet) -> bool {
        let alive = self.up().intersection(witnesses);
        let lingers_in = |record: &PartitionRecord| {
            record.in_sync.contains(node.slot) && !record.in_sync.intersection(alive).is_empty()
        };
        let entry = self.node(node.slot);
        entry.node == Some(node) && !entry.up && self.table.iter().any(lingers_in)
    }

    /// Whether the cluster can do without the node in `slot`, which is up: each partition that it has in sync is also
    /// in sync on one of the `witnesses`, and at least `min_copies` other nodes are up.
    #[must_use]
    pub fn spares(&self, slot: Slot, witnesses: SlotSet) -> bool {
        let others = self.up().without(slot);
        let is_held =
            |record: &PartitionRecord| !record.in_sync.intersection(others).intersection(witnesses).is_empty();
        others.len() >= self.min_copies().max(1)
            && self.table.iter().filter(|record| record.in_sync.contains(slot)).all(is_held)
    }

    /// Whether `slot`, which is down, is needed at once: a partition has fewer copies than writes need, or has no
    /// primary while this slot has an in-sync copy.
    #[must_use]
    pub fn needs(&self, slot: Slot) -> bool {
        let min_copies = self.min_copies();
        self.table.iter().any(|record| match record.primary {
            Some(_) => record.copies() < min_copies,
            None => record.in_sync.contains(slot),
        })
    }

    fn on_node_up(&mut self, epoch: Epoch, node: NodeId) -> bool {
        if self.settings.is_none() {
            return false;
        }
        if self.nodes.len() <= node.slot.index() {
            self.nodes.resize(node.slot.index() + 1, NodeEntry::default());
        }
        let entry = &mut self.nodes[node.slot.index()];
        if entry.node == Some(node) && entry.up {
            return false;
        }
        let replaced = forbids(Rule::RestartLeavesInSyncSets, entry.node.is_some_and(|before| before != node));
        let stopping = entry.stopping && entry.node == Some(node);
        if entry.node != Some(node) {
            self.last_sets.note_new_process(node.slot);
        }
        *entry = NodeEntry { node: Some(node), up: true, up_since: LogIndex(epoch.0), stopping };
        self.roster.absent.remove(node.slot);
        if replaced {
            // The restart ends the drain.
            self.roster.draining.remove(node.slot);
        }
        let ended = if replaced { SlotSet::EMPTY.with(node.slot) } else { SlotSet::EMPTY };
        self.for_each_record(epoch, ended, |_, record| {
            if replaced {
                if forbids(Rule::RestartChangesTheRecord, record.members().contains(node.slot)) {
                    // If the new process becomes a learner like the old one, the record would look unchanged. A new
                    // change number makes sure that a proposal about the old process is rejected.
                    record.change = record.change.next();
                }
                // The old process's data is gone.
                record.learners.remove(node.slot);
                record.counting.remove(node.slot);
                record.in_sync.remove(node.slot);
            }
        });
        true
    }

    fn on_set_roster(&mut self, epoch: Epoch, mut roster: Roster) -> bool {
        // A node that has returned isn't absent.
        roster.absent = roster.absent.difference(self.up());
        let Some(settings) = self.settings.as_mut().filter(|_| self.roster != roster) else { return false };
        settings.replicas = roster.replicas;
        self.roster = roster;
        let count = roster.slots.iter().map(|slot| slot.index() + 1).max().unwrap_or(0).max(self.nodes.len());
        self.nodes.resize(count, NodeEntry::default());
        let outside = |slot: usize| !roster.slots.contains(Slot(slot as u8));
        let mut ended = SlotSet::EMPTY;
        for (slot, entry) in self.nodes.iter_mut().enumerate().filter(|(slot, _)| outside(*slot)) {
            // The node is unregistered only if it holds no copy. Otherwise the roster changed too early, and the node
            // stays registered.
            let slot = Slot(slot as u8);
            if !holds_anything(&self.table, slot) {
                *entry = NodeEntry::default();
                ended.insert(slot);
            }
        }
        self.for_each_record(epoch, ended, |_, _| {});
        true
    }

    fn on_set_layout(&mut self, epoch: Epoch, layout: &Layout) -> bool {
        // Snapshots of lower levels can't store a layout.
        if !self.level.has(Feature::Layouts) || *self.layout == *layout {
            return false;
        }
        self.layout = Arc::new(layout.clone());
        self.for_each_record(epoch, SlotSet::EMPTY, |_, _| {});
        true
    }

    /// Whether `slot` has a copy of any partition, complete or not, that may still be needed.
    #[must_use]
    pub fn holds_anything(&self, slot: Slot) -> bool {
        holds_anything(&self.table, slot)
    }

    /// Applies [`Command::Recover`] at `index`. A partition doesn't count as clean if its primary came from the reserve
    /// and hasn't fetched the newer writes of the other copies yet: that primary is in sync, but may lack writes.
    pub fn recover(&mut self, index: LogIndex, survivors: Vec<NodeId>) {
        let before = self.table.clone();
        self.apply(index, &Command::Recover { survivors });
        self.count_as_unclean(|partition| before[partition.index()].reserve.is_called_back);
    }

    /// Counts no partition of the last recovery as clean. Call it if the lost nodes may have changed the in-sync sets
    /// without the survivors.
    pub fn count_none_as_clean(&mut self) {
        self.count_as_unclean(|_| true);
    }

    /// Moves the clean partitions for which `is_suspect` holds to the lossy or the lost ones of the last recovery.
    fn count_as_unclean(&mut self, is_suspect: impl Fn(PartitionId) -> bool) {
        let all = (0..self.partitions()).map(PartitionId);
        let Some(Recovery { clean, lossy, lost }) = &mut self.recovery else { return };
        let is_clean =
            |partition: &PartitionId| [&*lossy, &*lost].iter().all(|of| of.binary_search(partition).is_err());
        let suspect: Vec<PartitionId> = all.filter(is_clean).filter(|partition| is_suspect(*partition)).collect();
        *clean -= suspect.len() as u32;
        for partition in suspect {
            if self.table[partition.index()].is_lost() { lost.push(partition) } else { lossy.push(partition) }
        }
        lossy.sort_unstable();
        lost.sort_unstable();
    }

    fn on_recover(&mut self, epoch: Epoch, survivors: &[NodeId]) -> bool {
        // The survivors become the only voters, so the promise ends. It is always the default below level 5.
        if self.promise != Promise::default() {
            let run = Promise::next_run(self.promise.run, true);
            let electorate = Electorate { decided: (run, LogIndex(epoch.0)), ..Electorate::default() };
            self.promise = Promise { run, electorate };
        }
        for entry in &mut self.nodes {
            let survives = entry.node.is_some_and(|node| survivors.contains(&node));
            *entry = if survives {
                NodeEntry { node: entry.node, up: true, up_since: LogIndex(epoch.0), stopping: false }
            } else {
                NodeEntry::default()
            };
        }
        let alive = self.up();
        self.roster.absent = self.roster.absent.difference(alive);
        let ended = SlotSet::first(limits::NODES_MAX).difference(alive);
        let mut recovery = Recovery::default();
        self.for_each_record(epoch, ended, |partition, record| {
            record.in_sync = record.in_sync.intersection(alive);
            record.learners = record.learners.intersection(alive);
            record.counting = record.counting.intersection(alive);
            record.primary = None;
            let kept = |slots: SlotSet| slots.intersection(alive).lowest();
            let kept = kept(record.reserve.complete).or_else(|| kept(record.reserve.partial));
            if let Some(successor) = kept.filter(|_| record.in_sync.is_empty()) {
                recovery.lossy.push(partition);
                take_from_reserve(record, successor, alive);
                return;
            }
            // Without an in-sync copy, prefer a counting learner: it has acknowledged the newest writes.
            match (record.in_sync.is_empty(), record.counting.lowest().or(record.learners.lowest())) {
                (false, _) => recovery.clean += 1,
                (true, Some(learner)) => {
                    recovery.lossy.push(partition);
                    record.learners.remove(learner);
                    record.counting.remove(learner);
                    record.in_sync.insert(learner);
                }
                (true, None) => recovery.lost.push(partition),
            }
        });
        self.recovery = Some(recovery);
        true
    }

    /// Restarts lost partitions: with a complete copy of the reserve if there is one, else empty. The primary is an
    /// owner if one is up, else any node that is up.
    fn on_accept_loss(&mut self, epoch: Epoch) -> bool {
        if self.last_sets().is_some() {
            self.last_sets.exact_after = self.applied;
        }
        let up = self.up();
        let mut is_news = false;
        for index in 0..self.table.len() {
            if !self.table[index].is_lost() {
                continue;
            }
            let partition = PartitionId(index as u16);
            if let Some(successor) = self.promote(partition, self.table[index].reserve.complete.intersection(up)) {
                take_from_reserve(&mut self.table[index], successor, up);
                is_news = true;
                continue;
            }
            let owners = self.targets().owners(partition).set().intersection(up);
            if let Some(successor) = self.promote(partition, if owners.is_empty() { up } else { owners }) {
                let record = &mut self.table[index];
                record.learners.remove(successor);
                record.counting.remove(successor);
                record.in_sync.insert(successor);
                is_news = true;
            }
        }
        if is_news {
            self.for_each_record(epoch, SlotSet::EMPTY, |_, _| {});
        }
        is_news
    }

    /// Applies a primary's proposal, if the proposer is still the primary and the record is still the one that it saw.
    fn on_change_in_sync(&mut self, epoch: Epoch, change: &InSyncChange) -> bool {
        let Some(record) = self.table.get(change.partition.index()).copied() else { return false };
        let is_current =
            requires(Rule::ChangesFitTheRecord, record.epoch == change.epoch && record.change == change.change);
        let is_primary = record.primary.is_some_and(|slot| self.node(slot).node == Some(change.proposer));
        let added_learn = change.add.is_subset(record.learners);
        let removed_may_go = change.remove.is_subset(record.members())
            && !record.primary.is_some_and(|primary| change.remove.contains(primary));
        if !(is_current && is_primary && added_learn && removed_may_go) {
            return false;
        }
        if change.give_to.is_some() {
            return self.on_given_back(epoch, change);
        }
        let up = self.up();
        let targets = self.targets().owners(change.partition).set();
        let mut changed = record;
        changed.in_sync = record.in_sync.union(change.add).difference(change.remove);
        changed.learners = record.learners.difference(change.add).difference(change.remove);
        changed.counting = changed.counting.intersection(changed.learners);
        // Only a serving primary proposes changes, so it has fetched all newer writes from the reserve.
        (changed.reserve.is_called_back, changed.reserve.sources) = (false, SlotSet::EMPTY);
        self.fill_reserve(&record, &mut changed, SlotSet::EMPTY, up);
        if change.remove.is_empty() {
            // Only a serving primary proposes to add copies. So all in-sync copies, the former primary included, know
            // the new epoch.
            changed.former = None;
        } else {
            // Stand-ins replace missing copies. An expelled owner starts over as a learner.
            let others = up.difference(change.remove);
            changed.learners = changed.learners.union(self.stand_ins(change.partition, changed.members(), others));
            changed.learners = changed.learners.union(targets.intersection(up).difference(changed.in_sync));
            if forbids(Rule::LateReplacementsReturn, self.level.has(Feature::ExpelledCopiesReturn)) {
                // An expelled stand-in also starts over as a learner, if no other node can stand in.
                changed.learners = changed.learners.union(self.stand_ins(change.partition, changed.members(), up));
            }
        }
        forget_former(&mut changed);
        self.dismiss_stand_ins(change.partition, &mut changed);
        self.count_learners(change.partition, &mut changed, change.remove);
        self.settle_reserve(targets, &mut changed);
        let record = &mut self.table[change.partition.index()];
        *record = changed;
        record.change = record.change.next();
        debug_assert!(record.primary.is_some_and(|primary| up.contains(primary)), "{epoch}: {record:?} by {change:?}");
        true
    }

    /// Edits every record, then chooses a primary for each partition that has none alive. This runs after every entry
    /// that may change which nodes are up: a returning node can be the last in-sync copy of a partition. The processes
    /// in `ended` are gone for good.
    fn for_each_record(
        &mut self,
        epoch: Epoch,
        ended: SlotSet,
        mut edit: impl FnMut(PartitionId, &mut PartitionRecord),
    ) {
        self.place();
        let up = self.up();
        for index in 0..self.table.len() {
            let partition = PartitionId(index as u16);
            let owners = self.targets().owners(partition).set();
            let before = self.table[index];
            let mut record = before;
            edit(partition, &mut record);
            self.fill_reserve(&before, &mut record, ended, up);
            forget_former(&mut record);
            if !record.primary.is_some_and(|primary| up.contains(primary) && record.in_sync.contains(primary)) {
                let promotable = if is_enforced(Rule::PrimaryIsInSync) {
                    record.in_sync
                } else {
                    record.learners.union(record.in_sync)
                };
                record.primary = self.promote(partition, promotable.intersection(up));
                if record.primary.is_none() {
                    record.primary = self.call_back(partition, &mut record, up);
                }
                forget_former(&mut record);
                if record.primary.is_some() || before.primary.is_some() {
                    record.epoch = epoch;
                }
            }
            if !record.in_sync.is_empty() {
                // Fill the owners that have no copy, and the stand-ins.
                record.learners = record.learners.union(owners.intersection(up).difference(record.in_sync));
                if record.primary.is_some() {
                    record.learners = record.learners.union(self.stand_ins(partition, record.members(), up));
                }
            }
            self.dismiss_stand_ins(partition, &mut record);
            if record.primary.is_none() {
                // Without a primary, no learner is filled. Drop the learners on nodes that are drained, leaving or
                // absent: a node that waits until it holds nothing would otherwise wait for ever.
                record.learners = record.learners.intersection(self.roster.staying());
            }
            self.count_learners(partition, &mut record, SlotSet::EMPTY);
            self.settle_reserve(owners, &mut record);
            if record != before {
                record.change = before.change.next();
                self.table[index] = record;
            }
        }
    }

    /// The stand-ins that a partition with the copies `members` needs to reach `min_copies`, and two zones: the next
    /// slots in its ranking that are up.
    fn stand_ins(&self, partition: PartitionId, members: SlotSet, up: SlotSet) -> SlotSet {
        let missing = self.min_copies().saturating_sub(members.len());
        let ranking = || self.targets().ranking(partition).iter().copied();
        let candidates = || ranking().filter(|slot| up.contains(*slot) && !members.contains(*slot));
        if missing > 0 {
            self.first_across_zones(candidates(), missing, members)
        } else if forbids(Rule::StandInsSpanZones, !self.targets().is_spread(partition, members)) {
            candidates().find(|slot| self.layout.zones.are_spanned_by(members.with(*slot))).into_iter().collect()
        } else {
            SlotSet::EMPTY
        }
    }

    /// The first `count` of `candidates`. If they and the copies in `held` would share a zone, the last one gives way to a
    /// candidate of another zone.
    fn first_across_zones(&self, candidates: impl Iterator<Item = Slot>, count: usize, held: SlotSet) -> SlotSet {
        if forbids(Rule::StandInsSpanZones, !self.layout.zones.is_empty()) {
            let mut ranking: Vec<Slot> = candidates.collect();
            self.layout.zones.spread(&mut ranking, count, held);
            return ranking.into_iter().take(count).collect();
        }
        candidates.take(count).collect()
    }

    /// Chooses the *counting* learners, whose acks new writes need while fewer than `min_copies` copies are in sync. It
    /// takes as few as possible: first those that count already, then by the partition's ranking and zones. The
    /// learners in `late` were just expelled for not answering, and are left out, because writes would wait for them.
    /// Only a partition with a reserve takes them as a last resort, because it can't be served without enough copies.
    ///
    /// Without a primary the choice stays as it is, because the learners that counted have the newest writes.
    fn count_learners(&self, partition: PartitionId, record: &mut PartitionRecord, late: SlotSet) {
        record.counting = record.counting.intersection(record.learners);
        if record.primary.is_none() {
            return;
        }
        let missing = self.min_copies().saturating_sub(record.in_sync.len());
        if missing == 0 {
            record.counting = SlotSet::EMPTY;
            return;
        }
        let candidates = record.learners.difference(late);
        let ranking = self.targets().ranking(partition).iter().copied();
        let ranked = ranking.filter(|slot| candidates.difference(record.counting).contains(*slot));
        let lacking = missing.saturating_sub(record.counting.len());
        let best = self.first_across_zones(ranked, lacking, record.in_sync.union(record.counting));
        let last = if record.reserve.slots().is_empty() { SlotSet::EMPTY } else { record.learners.intersection(late) };
        let mut chosen = SlotSet::EMPTY;
        for slot in record.counting.iter().chain(best.iter()).chain(candidates.iter()).chain(last.iter()) {
            if chosen.len() < missing {
                chosen.insert(slot);
            }
        }
        record.counting = chosen;
    }

    /// Chooses a partition's new primary: its first owner among `candidates`, or else the lowest slot. Partitions rank
    /// their owners differently, so the partitions of a dead node are spread over the others.
    fn promote(&self, partition: PartitionId, candidates: SlotSet) -> Option<Slot> {
        // A stopping node comes last, because it would have to hand the partition over at once.
        let staying = candidates.difference(self.stopping());
        let candidates = if staying.is_empty() { candidates } else { staying };
        let owners = self.targets().owners(partition);
        owners.iter().find(|&slot| candidates.contains(slot)).or_else(|| candidates.lowest())
    }

    fn slots_where(&self, is_in: impl Fn(&NodeEntry) -> bool) -> SlotSet {
        self.nodes.iter().enumerate().filter(|(_, entry)| is_in(entry)).map(|(slot, _)| Slot(slot as u8)).collect()
    }

    /// Whether this state, from a peer's snapshot, can be the state after the entry at `index`: its numbers are within
    /// bounds, and it doesn't contradict itself.
    #[must_use]
    pub fn is_sound(&self, index: LogIndex) -> bool {
        let sits_there = |(slot, entry): (usize, &NodeEntry)| {
            entry.node.map_or(!entry.up, |node| node.slot.index() == slot) && entry.up_since <= index
        };
        let partitions = usize::from(self.partitions());
        let is_counted = |record: &PartitionRecord| record.epoch.0 <= NUMBER_MAX && record.change.0 <= NUMBER_MAX;
        self.applied == index
            && index.0 <= NUMBER_MAX
            && self.settings.is_none_or(|settings| settings.is_sound())
            && self.nodes.len() <= limits::NODES_MAX
            && self.nodes.iter().enumerate().all(sits_there)
            && self.origin.as_ref().is_none_or(|origin| origin.is_sound())
            && self.table.len() == partitions
            && self.are_last_sets_sound()
            && self.layout.is_sound()
            && self.table.iter().all(is_counted)
            && self.contradiction().is_none()
    }

    /// A description of the first contradiction in the state.
    fn contradiction(&self) -> Option<String> {
        let up = self.up();
        let registered = self.slots_where(|entry| entry.node.is_some());
        let of = |record: &PartitionRecord| {
            if let Some(contradiction) = record.contradiction() {
                return Some(contradiction);
            }
            if !self.level.has(Feature::Reserves) && record.reserve != Reserve::default() {
                return Some(format!("{record:?} has a reserve, which begins with level 2"));
            }
            if !record.members().union(record.reserve.slots()).is_subset(registered) {
                return Some(format!("{record:?} names an unregistered slot"));
            }
            if !record.learners.is_subset(up) {
                return Some(format!("{record:?} has a learner that is down; up: {up:?}"));
            }
            match record.primary {
                Some(primary) if !up.contains(primary) => Some(format!("{record:?} has a dead primary; up: {up:?}")),
                None if !record.in_sync.intersection(up).is_empty() => {
                    Some(format!("{record:?} has no primary; up: {up:?}"))
                }
                _ => None,
            }
        };
        if !self.level.has(Feature::HashSlots) && self.key_hash != KeyHash::Xxh3 {
            return Some(format!("keys are hashed by {:?}, which begins with level 2", self.key_hash));
        }
        if !self.roster.absent.intersection(up).is_empty() {
            return Some(format!("{:?} are up, but some are absent in {:?}", up, self.roster));
        }
        let found = self.table.iter().enumerate().find_map(|(partition, record)| Some((partition, of(record)?)));
        found.map(|(partition, contradiction)| format!("p{partition}: {contradiction}"))
    }

    fn min_copies(&self) -> usize {
        self.settings.map_or(0, |settings| usize::from(settings.min_copies))
    }

    /// Panics if the state contradicts itself.
    pub fn check_invariants(&self) {
        assert_eq!(self.contradiction(), None);
    }
}

/// Whether every partition that isn't lost has an in-sync copy with all acknowledged writes. That isn't so while a
/// primary from the reserve still fetches newer writes from other copies, for which it needs decisions of the leader.
pub(crate) fn is_settled(table: &PartitionTable) -> bool {
    table.iter().all(|record| record.is_lost() || !record.in_sync.is_empty() && !record.reserve.is_called_back)
}

fn holds_anything(table: &PartitionTable, slot: Slot) -> bool {
    table.iter().any(|record| record.members().union(record.reserve.slots()).contains(slot))
}

// ---- targets --------------------------------------------------------------------------------------------------------
// The owners of all partitions follow from the roster and the layout. They are cached, because one log entry may need
// those of thousands of partitions.

/// The cached placement. It isn't part of the agreed state, so it is neither sent nor compared.
#[derive(Clone, Debug, Default)]
struct Targets(OnceLock<PlacementMap>);

impl PartialEq for Targets {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Targets {}

impl Encode for Targets {
    fn encode<E: Encoder>(&self, _: &mut E) -> Result<(), EncodeError> {
        Ok(())
    }
}

impl<Context> Decode<Context> for Targets {
    fn decode<D: Decoder<Context = Context>>(_: &mut D) -> Result<Self, DecodeError> {
        Ok(Self::default())
    }
}

impl<'de, Context> BorrowDecode<'de, Context> for Targets {
    fn borrow_decode<D: BorrowDecoder<'de, Context = Context>>(_: &mut D) -> Result<Self, DecodeError> {
        Ok(Self::default())
    }
}

impl ControlState {
    /// The target owners of all partitions. They depend on the configured slots, not on which nodes are up, so a death
    /// moves no target. Empty before the cluster is founded.
    #[must_use]
    pub fn targets(&self) -> &PlacementMap {
        let targets = self.targets.0.get_or_init(|| self.derive_targets());
        debug_assert!(self.is_placed_by(targets), "the roster has changed, and the targets have not");
        targets
    }

    /// Drops the cached targets if the roster or the layout has changed. Call it before any placement.
    fn place(&mut self) {
        if self.targets.0.get().is_some_and(|targets| !self.is_placed_by(targets)) {
            self.targets = Targets::default();
        }
    }

    fn derive_targets(&self) -> PlacementMap {
        PlacementMap::with_layout(self.partitions(), self.roster.staying(), self.roster.replicas, &self.layout)
    }

    fn is_placed_by(&self, targets: &PlacementMap) -> bool {
        targets.is_of(self.partitions(), self.roster.staying(), self.roster.replicas)
            && *targets.layout() == self.layout
    }

    fn partitions(&self) -> u16 {
        self.settings.map_or(0, |settings| settings.partitions)
    }
}

// ---- target primary -------------------------------------------------------------------------------------------------
// Giving partitions back to their target primaries.

impl ControlState {
    /// The number of partitions that are not led by their target primary.
    #[must_use]
    pub fn misplaced(&self) -> usize {
        let is_misplaced = |(partition, record): &(usize, &PartitionRecord)| {
            record.primary.is_some() && record.primary != self.targets().primary(PartitionId(*partition as u16))
        };
        self.table.iter().enumerate().filter(is_misplaced).count()
    }

    /// Applies a primary's proposal to give its partition to the target primary. A stopping primary may choose any
    /// in-sync node that isn't stopping or, from level 2 on, a stopping node in a lower slot. So if all in-sync nodes
    /// stop, the lowest slot gets the partition and waits for new copies, and the others can end.
    ///
    /// The in-sync set stays the same: the new primary must wait for an ack of the former one, which shows that the
    /// former one has stopped answering reads.
    fn on_given_back(&mut self, epoch: Epoch, change: &InSyncChange) -> bool {
        let Some(to) = change.give_to else { return false };
        let (up, from) = (self.up(), change.proposer.slot);
        let stopping = self.stopping();
        let is_meant = self.targets().primary(change.partition) == Some(to) || stopping.contains(from);
        let ends_first = self.level.has(Feature::OrderedStop) && stopping.contains(from) && to < from;
        let is_target = is_meant && to != from && up.contains(to) && (!stopping.contains(to) || ends_first);
        let record = &mut self.table[change.partition.index()];
        let is_alone = change.add.is_empty() && change.remove.is_empty();
        if !(is_target && is_alone && requires(Rule::GiveBackToInSync, record.in_sync.contains(to))) {
            return false;
        }
        if !is_enforced(Rule::GiveBackToInSync) {
            record.learners.remove(to);
            record.counting.remove(to);
            record.in_sync.insert(to);
        }
        record.primary = Some(to);
        record.former = Some(from);
        record.epoch = epoch;
        record.change = record.change.next();
        // Leases granted from now on count only after the former primary has applied this entry. Until then it would
        // answer reads as the primary.
        if is_enforced(Rule::FormerPrimaryKnowsFirst) {
            self.nodes[from.index()].up_since = LogIndex(epoch.0);
        }
        true
    }
}

/// Clears `record.former` if that node has left the in-sync set or is the primary again.
fn forget_former(record: &mut PartitionRecord) {
    record.former = record.former.filter(|former| record.in_sync.contains(*former) && record.primary != Some(*former));
}

// ---- stopping -------------------------------------------------------------------------------------------------------
// Nodes that were told to stop, and whether the cluster can do without them. The leader *lets a node go* by declaring
// it down after it has handed over its partitions.

impl ControlState {
    /// The slots whose nodes are up and were told to stop.
    #[must_use]
    pub fn stopping(&self) -> SlotSet {
        self.slots_where(|entry| entry.up && entry.stopping)
    }

    /// The slots whose nodes were told to stop and then declared down. They finish the requests that they have begun,
    /// and end.
    #[must_use]
    pub fn let_go(&self) -> SlotSet {
        self.slots_where(|entry| !entry.up && entry.stopping)
    }

    /// The slots whose nodes are stopping or were let go, and have had no Redis client since they were told to stop.
    #[must_use]
    pub fn clientless(&self) -> SlotSet {
        self.clientless.intersection(self.slots_where(|entry| entry.stopping))
    }

    /// Whether `slot` is neither the primary of a partition nor a former primary, which may still believe that it
    /// leads.
    #[must_use]
    pub fn leads_nothing(&self, slot: Slot) -> bool {
        self.table.iter().all(|record| record.primary != Some(slot) && record.former != Some(slot))
    }

    /// Whether the node in `slot`, which was told to stop, can be declared down: it leads nothing, each partition that
    /// it has in sync is also in sync on one of the `witnesses`, and no partition needs its copy in the
    /// [reserve](jumpgate_types::base::Reserve).
    #[must_use]
    pub fn may_go(&self, slot: Slot, witnesses: SlotSet) -> bool {
        let alive = self.up().intersection(witnesses).without(slot);
        let is_elsewhere = |record: &PartitionRecord| {
            requires(
                Rule::StoppingNodesLeadNothing,
                (!record.in_sync.contains(slot) || !record.in_sync.intersection(alive).is_empty())
                    && !record.reserve.is_awaited(slot),
            )
        };
        self.stopping().contains(slot)
            && requires(Rule::StoppingNodesLeadNothing, self.leads_nothing(slot))
            && self.table.iter().all(is_elsewhere)
    }

    /// Whether some partition would be lost if the processes in `slots` ended: they have its only in-sync copies, and
    /// its reserve may lack acknowledged writes.
    pub(crate) fn depends_on(&self, slots: SlotSet) -> bool {
        self.table.iter().any(|record| {
            let missing = record.in_sync.union(record.reserve.slots()).intersection(slots).len();
            let can_return = !record.reserve.complete.is_subset(slots)
                && missing + usize::from(record.reserve.ended) < self.min_copies();
            !record.in_sync.is_empty() && record.in_sync.is_subset(slots) && !can_return
        })
    }

    /// Whether `node` was let go and is in no in-sync set, or isn't registered. A node that was only declared down for
    /// its silence isn't gone, even if it holds nothing: it may be heard again, and its vote may be needed.
    #[must_use]
    pub fn is_gone(&self, node: NodeId) -> bool {
        let entry = self.node(node.slot);
        let counts = |record: &PartitionRecord| record.in_sync.contains(node.slot);
        entry.node != Some(node)
            || !entry.up
                && requires(Rule::StopsNeedPermission, entry.stopping)
                && requires(Rule::StoppingNodesLeadNothing, !self.table.iter().any(counts))
    }

    /// Whether `node` is stopping, or was let go and may have ended.
    #[must_use]
    pub fn is_going(&self, node: NodeId) -> bool {
        let entry = self.node(node.slot);
        entry.node == Some(node) && entry.stopping
    }

    fn on_stopping(&mut self, node: NodeId, is_clientless: bool) -> bool {
        let Some(entry) = self.nodes.get_mut(node.slot.index()).filter(|entry| entry.node == Some(node)) else {
            return false;
        };
        let begins = entry.up && !entry.stopping;
        entry.stopping |= begins;
        if begins && is_clientless {
            self.clientless.insert(node.slot);
        }
        let has_got_client = !is_clientless && self.clientless.remove(node.slot);
        begins || has_got_client
    }
}

// ---- reserve --------------------------------------------------------------------------------------------------------
// The reserve of a partition: copies that are outside of its in-sync set, but whose processes may live and still have
// data (see `Reserve`).
//
// At least `min_copies` processes acknowledge each write, either in sync or as counting learners. So while fewer than
// `min_copies` of these processes are missing, the others together have every acknowledged write. A complete copy of
// the reserve can then be *called back*: it becomes primary, and first fetches the newer writes from the other copies,
// its *sources*.

impl ControlState {
    fn has_reserves(&self) -> bool {
        requires(Rule::RulesAwaitTheLevel, self.level.has(Feature::Reserves))
    }

    /// Puts the copies that left the in-sync set between `before` and `record` into the reserve. The processes in
    /// `ended` are gone for good, so their copies leave the reserve.
    fn fill_reserve(&self, before: &PartitionRecord, record: &mut PartitionRecord, ended: SlotSet, up: SlotSet) {
        if !self.has_reserves() {
            return;
        }
        let ended_here = before.in_sync.union(before.reserve.slots()).intersection(ended);
        let dropped = before.in_sync.difference(record.in_sync).difference(ended);
        let gone = ended.union(record.in_sync);
        let reserve = &mut record.reserve;
        reserve.ended = reserve.ended.saturating_add(ended_here.len() as u8);
        if !dropped.is_empty() {
            // Forget the copies that left earlier: they have missed more writes, and could bring deleted values back.
            reserve.complete = dropped;
        }
        reserve.complete = reserve.complete.difference(gone);
        reserve.partial = reserve.partial.difference(gone);
        reserve.sources = reserve.sources.intersection(reserve.slots());
        if !reserve.is_called_back {
            return;
        }
        if self.have_every_write(record, up) {
            record.reserve.sources = record.reserve.slots().intersection(up);
        } else if !before.reserve.sources.intersection(ended).is_empty() {
            // A source has ended before the primary had fetched its writes, so they may be lost. The partition counts
            // as lost until an operator accepts that.
            let successor = record.in_sync;
            record.in_sync = SlotSet::EMPTY;
            record.reserve =
                Reserve { complete: successor, is_called_back: false, sources: SlotSet::EMPTY, ..record.reserve };
        }
    }

    /// Empties the reserve once all owners are in sync. The reserve's partial copies are dropped earlier, when
    /// `min_copies` copies are in sync. Until then, each counting learner is added to the partial copies.
    fn settle_reserve(&self, owners: SlotSet, record: &mut PartitionRecord) {
        if !self.has_reserves() || record.reserve.is_called_back {
            return;
        }
        record.reserve.can_return = record.in_sync.is_empty()
            && !record.reserve.complete.is_empty()
            && usize::from(record.reserve.ended) < self.min_copies();
        if !owners.is_empty() && owners.is_subset(record.in_sync) {
            record.reserve = Reserve::default();
        } else if record.in_sync.len() >= self.min_copies() {
            record.reserve = Reserve { complete: record.reserve.complete, ..Reserve::default() };
        } else {
            record.reserve.partial = record.reserve.partial.union(record.counting);
        }
    }

    /// Makes a complete copy of the reserve the primary, and returns its slot, if the processes of all in-sync copies
    /// have ended and no acknowledged write can be missing. An in-sync node that is only down is waited for instead,
    /// because it has every write if it returns.
    fn call_back(&self, partition: PartitionId, record: &mut PartitionRecord, up: SlotSet) -> Option<Slot> {
        if !record.in_sync.is_empty() || !self.have_every_write(record, up) {
            return None;
        }
        let successor = self.promote(partition, record.reserve.complete.intersection(up))?;
        take_from_reserve(record, successor, up);
        Some(successor)
    }

    /// Whether the copies that are up have every acknowledged write between them, because fewer than `min_copies` are
    /// missing.
    fn have_every_write(&self, record: &PartitionRecord, up: SlotSet) -> bool {
        let missing =
            record.in_sync.union(record.reserve.slots()).difference(up).len() + usize::from(record.reserve.ended);
        requires(Rule::ReserveHasAckedWrites, missing < self.min_copies())
    }
}

/// Makes `successor`, a copy of the reserve, the only in-sync copy. Any copies that were still in sync are down, and
/// move to the reserve.
fn take_from_reserve(record: &mut PartitionRecord, successor: Slot, up: SlotSet) {
    let others = record.reserve.slots().without(successor);
    record.reserve = Reserve {
        complete: record.in_sync,
        partial: others,
        ended: record.reserve.ended,
        is_called_back: true,
        sources: others.intersection(up),
        can_return: false,
    };
    record.in_sync = SlotSet::EMPTY.with(successor);
    record.learners.remove(successor);
    record.counting.remove(successor);
    record.former = None;
}
