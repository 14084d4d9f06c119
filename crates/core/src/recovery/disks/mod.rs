//! What is on the disks of a cluster: nodes ask each other how far their [journals](crate::journal) are.
//!
//! ```text
//! a node with a journal, five times a second          each other node
//!   │ AskJournal(the asker's instant) ──────────────▶   │
//!   │ ◀──── JournalNote(that instant, the age of the last synced checkpoint, the commit index if it leads)
//! ```
//!
//! An answer is always made after its question. So the asker learns two things by its own clock:
//!
//! - Up to when the other node's disk has each partition.
//! - Once it has applied the leader's commit index: that it knows every change of an in-sync set from before the
//!   question. Checkpoints need that. A lease wouldn't show it, because an expelled backup keeps its lease.
//!
//! Both messages carry the cluster's clock, and the receiver adopts it if it is ahead. A node without a journal asks
//! only while others ask it, so that its status can show their journals. A cluster without journals sends nothing.
//!
//! | file | has |
//! |---|---|
//! | `own_disk` | this node's own journal: its last report, and whether it is in trouble |
//! | `durability` | up to when the cluster's writes outlast any power cut |
//! | `new_copies` | the copies that aren't on disks yet, for which rolling restarts wait |
//! | `confirmations` | the answers to clients that wait for the disks |
//! | `sync_rounds` | the requests that make all nodes sync now, for such clients |

mod confirmations;
mod durability;
mod new_copies;
mod own_disk;
mod sync_rounds;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

pub use confirmations::Confirmations;
pub(super) use confirmations::Doubts;
use durability::{Disks, Durability, NodeDisk};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{ClusterId, Feature, Instant, LogIndex, NodeId, PartitionId, Slot, SlotSet};
use new_copies::NewCopies;
pub(super) use own_disk::OwnDisk;
use own_disk::SLOW_AFTER;
pub(super) use sync_rounds::SyncRounds;
use sync_rounds::{RoundFacts, RoundMessage};

use super::action::Action;
use super::facts::{Facts, ViewFacts};
use super::message::{DiskNote, JournalNote, Message};
use crate::journal::Moment;
use crate::placement::PartitionSet;

/// How often a node asks. The time of a checkpoint is up to this much earlier than it could be.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// How long a node without a journal goes on asking after a node with a journal has asked it.
const ASKED_FOR: Duration = Duration::from_secs(5);
/// How long the briefings of rounds share their [`Whereabouts`]. The periodic briefings are as far apart.
const WHEREABOUTS_KEPT_FOR: Duration = Duration::from_millis(50);
/// Until its first checkpoint, a founder's answers name its loaded copies and the instant of its founding. Those aren't
/// in its new journal yet, so for a rolling restart only a checkpoint counts that is this much later.
const FOUNDERS_BEGIN_WITHIN: Duration = Duration::from_secs(1);

/// What a node knows about the journals of one cluster.
#[derive(Debug, Default)]
pub(super) struct JournalWatch {
    pub(super) cluster: ClusterId,
    /// An instant, and the cluster's clock at that instant.
    clock: (Instant, u64),
    /// The instant of a question, and the commit index in the leader's answer, until this node has applied that entry.
    awaited: Option<(Instant, LogIndex)>,
    /// This node knows every decision of the control log from before this instant.
    current_at: Option<Instant>,
    answers: BTreeMap<Slot, Answer>,
    asks_at: Instant,
    asks_until: Instant,
    pub(super) durability: Durability,
    pub(super) new_copies: NewCopies,
    pub(super) rounds: SyncRounds,
    /// Those of the present view, while clients wait.
    whereabouts: Option<Whereabouts>,
}

/// The parts of a [`Briefing`](crate::journal::Briefing) that take a visit to every partition.
#[derive(Clone, Debug)]
pub(super) struct Whereabouts {
    pub(super) held: PartitionSet,
    pub(super) elsewhere: Vec<Instant>,
    made_at: Instant,
}

/// The last answer from a slot.
#[derive(Debug)]
struct Answer {
    node: NodeId,
    asked_at: Instant,
    /// `None` if the node has no journal.
    disk: Option<DiskNote>,
}

impl JournalWatch {
    /// Begins to watch the cluster of the view, whose clock shows `clock_ms`. A founder knows its in-sync sets from the
    /// start, and any other node from now on.
    pub(super) fn new(facts: &Facts<'_>, clock_ms: u64, is_founder: bool) -> Self {
        let since = if is_founder { Instant::ZERO } else { facts.now };
        let has_loaded_files = is_founder && facts.view.goes_on;
        let checkpoints_after = if has_loaded_files { facts.now + FOUNDERS_BEGIN_WITHIN } else { since };
        Self {
            cluster: facts.view.cluster,
            clock: (facts.now, clock_ms),
            durability: Durability::new(&facts.view, since),
            new_copies: NewCopies::new(&facts.view, checkpoints_after),
            ..Self::default()
        }
    }

    // ---- questions and answers ---------------------------------------------------------------------------------

    /// Whether this node or another of its cluster has a journal, or the log has yet to learn that none has one any more.
    pub(super) fn knows_journals(&self, facts: &Facts<'_>) -> bool {
        facts.has_journal()
            || facts.now < self.asks_until
            || facts.member().is_some_and(|member| member.state.expects_journal_reports())
    }

    pub(super) fn is_question_due(&self, now: Instant) -> bool {
        now >= self.asks_at
    }

    pub(super) fn ask(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        self.asks_at = facts.now + ASK_EVERY;
        out.extend(facts.view.others().map(|to| Action::Send { to, message: self.question(facts) }));
    }

    fn question(&self, facts: &Facts<'_>) -> Message {
        Message::AskJournal { at: facts.now.0, clock_ms: self.clock_ms(facts.now), has_journal: facts.has_journal() }
    }

    /// Begins, answers and ends rounds of syncs.
    pub(super) fn advance_rounds(&mut self, facts: &Facts<'_>, own: &OwnDisk, out: &mut Vec<Action>) {
        let Facts { now, ref view, .. } = *facts;
        let peers: Vec<NodeId> = view.others().collect();
        // A node that is alone sends no message, so it needs no level for its rounds.
        let is_understood = view.level.has(Feature::SyncRounds) || peers.is_empty();
        if !is_understood || !view.is_founded() || self.cluster != view.cluster || !self.knows_journals(facts) {
            self.rounds = SyncRounds::default();
            return;
        }
        let round_facts = RoundFacts {
            now,
            me: facts.me(),
            peers: &peers,
            behind: facts.journals_behind(),
            current_at: self.current_at.unwrap_or_default(),
            has_journal: facts.has_journal(),
            on_disk: own.report.on_disk.as_ref(),
        };
        let mut messages = Vec::new();
        self.rounds.advance(&round_facts, &mut messages);
        for message in messages {
            let (to, message) = match (message, view.leader) {
                (RoundMessage::Request { to }, _) => (to, Message::SyncJournal { at: now.0 }),
                (RoundMessage::Answer { to, asked_at, partitions }, _) => {
                    (to, Message::JournalSynced { asked_at: asked_at.0, partitions })
                }
                (RoundMessage::AskLeader, Some(leader)) if !view.is_leader() => (leader, self.question(facts)),
                (RoundMessage::AskLeader, _) => continue,
            };
            out.push(Action::Send { to, message });
        }
    }

    /// Takes what a question says about the cluster's clock and about its sender.
    pub(super) fn handle_question(&mut self, now: Instant, clock_ms: u64, sender_has_journal: bool) {
        self.advance_clock(now, clock_ms);
        if sender_has_journal {
            self.asks_until = now + ASKED_FOR;
        }
    }

    pub(super) fn answer(&self, facts: &Facts<'_>, asked_at: u64, disk: Option<DiskNote>) -> Message {
        let clock_ms = self.clock_ms(facts.now);
        Message::JournalNote(Box::new(JournalNote { asked_at, clock_ms, decided: decided(facts), disk }))
    }

    pub(super) fn handle_answer(&mut self, now: Instant, from: NodeId, note: JournalNote) {
        let asked_at = Instant(note.asked_at);
        if asked_at > now {
            return;
        }
        self.advance_clock(now, note.clock_ms);
        self.awaited = self.awaited.or(note.decided.map(|index| (asked_at, index)));
        self.answers.insert(from.slot, Answer { node: from, asked_at, disk: note.disk });
    }

    pub(super) fn forget_answers(&mut self) {
        self.answers.clear();
    }

    /// The last answer of the node that is registered in `slot`.
    fn answer_of(&self, view: &ViewFacts<'_>, slot: Slot) -> Option<&Answer> {
        self.answers.get(&slot).filter(|answer| view.is_registered(answer.node))
    }

    // ---- time --------------------------------------------------------------------------------------------------

    /// The cluster's clock at the instant `at`.
    pub(super) fn clock_ms(&self, at: Instant) -> u64 {
        let (known_at, clock_ms) = self.clock;
        (clock_ms + at.since(known_at).as_millis() as u64).saturating_sub(known_at.since(at).as_millis() as u64)
    }

    fn advance_clock(&mut self, now: Instant, clock_ms: u64) {
        // No real run reaches the limit. A larger number from a peer would overflow the clock.
        if clock_ms > self.clock_ms(now) && clock_ms < 1 << 62 {
            self.clock = (now, clock_ms);
        }
    }

    /// Notes up to when this node knows all decisions.
    pub(super) fn note_applied(&mut self, facts: &Facts<'_>) {
        let applied = facts.view.applied;
        let own = if is_enforced(Rule::CheckpointsNeedTheNewestState) { decided(facts) } else { Some(applied) };
        if let Some((at, index)) = own.map(|index| (facts.now, index)).or(self.awaited)
            && index <= applied
        {
            self.current_at = self.current_at.max(Some(at));
            self.awaited = None;
        }
    }

    /// See [`Briefing::current_at`](crate::journal::Briefing::current_at).
    pub(super) fn current_at(&self) -> Option<(Instant, u64)> {
        self.current_at.map(|at| (at, self.clock_ms(at)))
    }

    /// The last moment up to which this node knows every decision. Its in-sync copies have each write from before.
    pub(super) fn current_moment(&self, facts: &Facts<'_>) -> Option<Moment> {
        if self.cluster != facts.view.cluster {
            return None;
        }
        self.current_at().map(|(at, clock_ms)| Moment { clock_ms, unix_ms: facts.unix_ms(at) })
    }

    // ---- what the disks have -----------------------------------------------------------------------------------

    /// The other nodes that have answered a round. So each has recorded this cluster on its disk, or has no journal.
    pub(super) fn recorded_by(&self, view: &ViewFacts<'_>) -> SlotSet {
        view.others().filter(|node| self.rounds.answer_of(*node).is_some()).map(|node| node.slot).collect()
    }

    /// Asks for a round, if that can add a node to [`Self::recorded_by`]. The log would tell only after seconds, and in a
    /// crash loop the files that wait for this would pile up meanwhile.
    pub(super) fn ask_for_round(&mut self, facts: &Facts<'_>) {
        let (recorded_by, behind) = (self.recorded_by(&facts.view), facts.journals_behind());
        if facts.view.others().any(|node| !recorded_by.contains(node.slot) && !behind.contains(node.slot)) {
            self.rounds.handle_waiter(Instant::ZERO);
        }
    }

    /// Whether the node in `slot` has said that its last synced checkpoint is long ago.
    pub(super) fn is_disk_silent(&self, facts: &Facts<'_>, slot: Slot) -> bool {
        let Some(Answer { asked_at, disk: Some(disk), .. }) = self.answer_of(&facts.view, slot) else { return false };
        facts.now.since(*asked_at) < SLOW_AFTER
            && disk.trouble.is_some()
            && disk.age_ms.is_none_or(|age_ms| Duration::from_millis(age_ms) >= SLOW_AFTER)
    }

    pub(super) fn note_view(&mut self, now: Instant) {
        self.rounds.note_view(now);
        self.whereabouts = None;
    }

    /// Where the partitions are. Each round needs a briefing, on the thread that sends the heartbeats. So while clients
    /// wait, briefings share this.
    pub(super) fn whereabouts(&mut self, facts: &Facts<'_>) -> Whereabouts {
        let Facts { now, ref view, .. } = *facts;
        let whereabouts = match self.whereabouts.take() {
            Some(known) if now.since(known.made_at) < WHEREABOUTS_KEPT_FOR => known,
            _ => Whereabouts {
                held: if facts.is_registered() { view.in_sync_here().collect() } else { PartitionSet::default() },
                elsewhere: view.partitions().map(|partition| self.elsewhere_until(view, partition)).collect(),
                made_at: now,
            },
        };
        if self.rounds.has_waiters(now) {
            self.whereabouts = Some(whereabouts.clone());
        }
        whereabouts
    }

    /// The instant up to which `partition` is on the disks of all its in-sync nodes that have a journal;
    /// [`Instant::ZERO`] if too few of its copies are up, or its primary comes from the reserve.
    fn elsewhere_until(&self, view: &ViewFacts<'_>, partition: PartitionId) -> Instant {
        let record = &view.table[partition.index()];
        if !view.has_enough_copies(record, view.up) {
            return Instant::ZERO;
        }
        let until = |slot: Slot| match self.answer_of(view, slot) {
            Some(Answer { disk: None, .. }) => Instant::FAR,
            Some(Answer { disk: Some(note), asked_at, .. }) if note.partitions.contains(partition) => {
                note.synced_until(*asked_at)
            }
            _ => Instant::ZERO,
        };
        record.in_sync.iter().map(until).min().unwrap_or_default()
    }

    /// Takes in what the disks have now. `own` is this node's journal.
    pub(super) fn note_disks(&mut self, facts: &Facts<'_>, own: Option<DiskNote>) {
        let disks = self.disks(facts, own);
        self.durability.update(facts.view.table, &disks);
        for disk in &disks.nodes {
            self.new_copies.note_checkpoint(disk.slot, disk.until, &disk.note.partitions);
        }
    }

    /// For how many copies a rolling restart should wait at the node in `slot`. It waits for none if that node has no
    /// journal, or one that may never catch up. `own` is this node's journal.
    pub(super) fn awaited_copies(&self, facts: &Facts<'_>, slot: Slot, own: Option<&DiskNote>) -> usize {
        let reported = if slot == facts.me().slot {
            Some(own)
        } else {
            self.answer_of(&facts.view, slot).map(|answer| answer.disk.as_ref())
        };
        // Below level 6 no journal says that it is behind, so a slow disk looks like one that has failed.
        let is_given_up = |note: &DiskNote| {
            note.trouble.is_some()
                && (!facts.view.level.has(Feature::LastSets) || self.new_copies.is_given_up(facts.now, slot))
        };
        match reported {
            Some(None) => 0,
            Some(Some(note)) if forbids(Rule::TroubledDisksAreNotAwaited, is_given_up(note)) => 0,
            Some(Some(_)) | None => self.new_copies.count(slot),
        }
    }

    /// The journals of the nodes that are up, and this node's `own`.
    pub(super) fn disks(&self, facts: &Facts<'_>, own: Option<DiskNote>) -> Disks {
        let Facts { now, ref view, .. } = *facts;
        let me = facts.me().slot;
        let mut nodes = Vec::new();
        let mut without_journal = SlotSet::EMPTY;
        match own {
            Some(note) => nodes.push(NodeDisk { slot: me, until: note.synced_until(now), note }),
            None => _ = without_journal.insert(me),
        }
        for slot in facts.configured().without(me).iter() {
            match self.answer_of(view, slot) {
                Some(Answer { disk: None, .. }) => _ = without_journal.insert(slot),
                Some(Answer { disk: Some(note), asked_at, .. }) if view.up.contains(slot) => {
                    nodes.push(NodeDisk { slot, until: note.surely_synced_until(*asked_at), note: note.clone() });
                }
                _ => {}
            }
        }
        for disk in &mut nodes {
            let node = if disk.slot == me { Some(facts.me()) } else { view.registered(disk.slot) };
            if let Some((until, partitions)) = node.and_then(|node| self.rounds.answer_of(node))
                && *until > disk.until
            {
                disk.until = *until;
                disk.note.partitions.clone_from(partitions);
            }
        }
        let behind = facts.journals_behind();
        let working = nodes.iter().map(|disk| disk.slot).collect::<SlotSet>().difference(behind);
        let electorate = facts.promise().electorate;
        nodes.sort_by_key(|disk| (Reverse(disk.until), disk.slot));
        Disks {
            recorded_until: durability::recorded_until(&nodes, facts).min(self.current_at.unwrap_or_default()),
            nodes,
            without_journal,
            behind,
            can_record: !electorate.is_in_force() || electorate.is_known_to_all_majorities(working),
            has_last_sets: view.level.has(Feature::LastSets),
            has_promise: electorate.is_in_force(),
        }
    }
}

impl DiskNote {
    /// The instant up to which the disk has its partitions, given that this note was made after `asked_at`.
    fn synced_until(&self, asked_at: Instant) -> Instant {
        self.age_ms.map_or(Instant::ZERO, |age_ms| asked_at - Duration::from_millis(age_ms))
    }

    /// The same for confirmations, which must be exact. The age is by the other node's clock, and two clocks may differ
    /// by 0.2 %. So the writes just after an old checkpoint would otherwise pass for synced.
    fn surely_synced_until(&self, asked_at: Instant) -> Instant {
        self.synced_until(asked_at) - Duration::from_millis(self.age_ms.unwrap_or(0)) / 400
    }
}

/// The commit index, if this node leads and its lease rules out another leader.
fn decided(facts: &Facts<'_>) -> Option<LogIndex> {
    let member = facts.member()?;
    (member.raft.is_ready_leader() && facts.now < member.lease_until).then(|| member.raft.commit_index())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_clock_makes_no_checkpoint_seem_later_than_it_is() {
        // The checkpoint is 2 s old. The asker's clock is 0.1 % fast, and that of the note's sender 0.1 % slow.
        let checkpoint = Instant::ZERO + Duration::from_secs(5);
        let note = DiskNote {
            age_ms: Some(1998 + 1),
            partitions: PartitionSet::default(),
            bytes: 0,
            is_rewriting: false,
            trouble: None,
            lost_partitions: 0,
        };
        let asked_at = checkpoint + Duration::from_millis(2002);
        assert!(note.synced_until(asked_at) > checkpoint);
        assert!(note.surely_synced_until(asked_at) <= checkpoint);
    }
}
