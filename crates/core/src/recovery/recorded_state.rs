//! The state of the cluster that a member records in its kept file and its journal. The next founding judges the files
//! by this state.

use std::sync::Arc;

use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{ClusterId, Generation, Level, LogIndex, Options, PartitionRecord, SlotSet};
use jumpgate_types::codec;

use super::facts::{Facts, MemberFacts};
use crate::control::{Command, Force, LastSets, Origin};
use crate::journal::{Files, Moment, RecordedState};
use crate::keep::{Holders, Offer};
use crate::raft::{Payload, Raft};

/// The control state as it goes into a file.
#[derive(Debug)]
pub(super) struct Recorded {
    pub(super) offer: Offer,
    pub(super) level: Level,
    pub(super) last_sets: Option<LastSets>,
    pub(super) origin: Origin,
}

impl Recorded {
    /// The state of `member`; `None` before its cluster is founded.
    ///
    /// The whole log is applied for it, including entries that this node doesn't know to be committed. Once all nodes
    /// have ended, nobody can tell whether they were, and a next leader with this log would have committed them.
    pub(super) fn of(member: &MemberFacts<'_>, options: &Options) -> Option<Self> {
        member.state.settings()?;
        let mut state = member.state.clone();
        for (index, command) in commands_after(member.raft, state.applied()) {
            match command {
                Some(command) => _ = state.apply(index, &command),
                None => state.skip_to(index),
            }
        }
        let offer = Offer {
            life: options.me,
            cluster: member.cluster,
            generation: member.generation,
            term: member.raft.last_term(),
            index: member.raft.last_index(),
            key_hash: state.key_hash(),
            members: member.raft.membership().clone(),
            registered: state.nodes().iter().map(|entry| entry.node).collect(),
            copies: vec![None; state.table().len()],
            holders: state.table().iter().map(holders).collect(),
        };
        let outside = SlotSet::first(options.slots).difference(state.roster().slots);
        let outside = if is_enforced(Rule::RemovedNodesStayOutside) { outside } else { SlotSet::EMPTY };
        Some(Self {
            offer: offer.with_outside(outside),
            level: state.level(),
            last_sets: state.last_sets().cloned(),
            origin: member.state.origin().cloned().unwrap_or_default(),
        })
    }
}

/// The state that the journal was last given. Making one copies the whole partition table, so it is kept until the log
/// changes.
#[derive(Debug, Default)]
pub(super) struct JournalRecord {
    /// The sum of the last and the applied log index, which grows with either.
    log_position: u64,
    pub(super) state: Option<Arc<RecordedState>>,
    pub(super) last_sets: Option<LastSets>,
}

impl JournalRecord {
    pub(super) fn update(&mut self, facts: &Facts<'_>, member: &MemberFacts<'_>, has_suspect_files: bool) {
        let log_position = member.raft.last_index().0 + facts.view.applied.0;
        let is_same = |state: &Arc<RecordedState>| state.has_suspect_files == has_suspect_files;
        if log_position == self.log_position && self.state.as_ref().is_some_and(is_same) {
            return;
        }
        let Some(Recorded { offer, level, last_sets, origin }) = Recorded::of(member, facts.options) else {
            *self = Self::default();
            return;
        };
        let lossless_after = last_loss_after(member, LogIndex::ZERO).unwrap_or_default();
        let certain_loss = certain_loss(member);
        let state = RecordedState { offer, level, origin, lossless_after, certain_loss, has_suspect_files };
        *self = Self { log_position, state: Some(Arc::new(state)), last_sets };
    }
}

/// What a member knew when it left its cluster to offer its memory. Its journal may have recorded none of that.
#[derive(Debug)]
pub(super) struct Survived {
    pub(super) cluster: ClusterId,
    pub(super) origin: Origin,
    pub(super) run: u64,
    pub(super) force: Option<Force>,
    pub(super) last_sets: Option<LastSets>,
    /// Its in-sync copies have every write from before this moment.
    pub(super) current_at: Option<Moment>,
}

impl Survived {
    /// Adds this knowledge to what was loaded.
    pub(super) fn add_to(mut self, files: &mut Files) {
        let Some(holdings) = &mut files.report.holdings else { return };
        if holdings.cluster() != self.cluster {
            return;
        }
        // The journal has followed the time of day, which may have been set since this process started.
        if let Some((current, recorded)) = self.current_at.as_mut().zip(holdings.newest) {
            current.unix_ms = (recorded.unix_ms + current.clock_ms).saturating_sub(recorded.clock_ms);
        }
        let offer = &holdings.state.offer;
        for (copy, holders) in holdings.copies.iter_mut().zip(&offer.holders) {
            if let Some(copy) = copy
                && copy.cluster == self.cluster
                && holders.in_sync.contains(offer.life.slot)
            {
                copy.checkpoint = copy.checkpoint.max(self.current_at);
            }
        }
        holdings.newest = holdings.newest.max(self.current_at);
        holdings.state.origin = self.origin;
        holdings.evidence.last_sets = self.last_sets;
        files.run.number = self.run;
        files.force = self.force;
    }
}

/// The last entry after `index` in which an operator may have given up data. A snapshot of Raft's log doesn't show
/// which entries it has replaced, so it counts as such an entry, unless the last sets know better.
pub(super) fn last_loss_after(member: &MemberFacts<'_>, index: LogIndex) -> Option<LogIndex> {
    // Compare the encoded bytes, because decoding the whole log would delay a failover.
    let mut accept_loss = Vec::new();
    codec::encode_into(&Command::AcceptLoss, &mut accept_loss).expect("a command encodes");
    let snapshot = member.raft.snapshot_index();
    let indexes = snapshot.max(index).0.saturating_add(1)..=member.raft.last_index().0;
    let mut entries = indexes.filter_map(|index| member.raft.entry(LogIndex(index)));
    if let Some(loss) =
        entries.rfind(|entry| matches!(&entry.payload, Payload::Command(bytes) if bytes[..] == accept_loss))
    {
        return Some(loss.index);
    }
    let in_snapshot = match member.state.last_sets() {
        Some(last_sets) if member.generation == Generation::ZERO && member.state.applied() >= snapshot => {
            last_sets.exact_after.min(snapshot)
        }
        _ => snapshot,
    };
    (in_snapshot > index).then_some(in_snapshot)
}

/// When data was last given up for certain: at the last `AcceptLoss` that is still in the log, or else at index 0 of
/// this generation if that began with a loss. Both numbers are zero if neither is known.
fn certain_loss(member: &MemberFacts<'_>) -> (Generation, LogIndex) {
    let began_with_loss = member.state.recovery().is_some() && !member.is_lossless();
    match last_loss_after(member, member.raft.snapshot_index()) {
        Some(index) => (member.generation, index),
        None if began_with_loss => (member.generation, LogIndex::ZERO),
        None => (Generation::ZERO, LogIndex::ZERO),
    }
}

/// The commands of the log entries after `index`, committed or not; `None` for an entry without one.
pub(crate) fn commands_after(raft: &Raft, index: LogIndex) -> impl Iterator<Item = (LogIndex, Option<Command>)> {
    (index.0 + 1..).map_while(|index| raft.entry(LogIndex(index))).map(|entry| match &entry.payload {
        Payload::Command(bytes) => {
            (entry.index, Some(codec::decode(bytes).expect("a log entry was validated or proposed here")))
        }
        _ => (entry.index, None),
    })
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
