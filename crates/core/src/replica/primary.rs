//! The primary: it takes over, sends effects to the other copies, and commits them.
//!
//! | file | has |
//! |---|---|
//! | `acks` | the answers of other copies |
//! | `in_sync` | proposed changes of the in-sync set; when learners are scanned |
//! | `handback` | giving the partition back to its target primary |

mod acks;
mod handback;
mod in_sync;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use jumpgate_types::api::{Done, Error, IdempotencyKey, Key, Response, Value};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{
    ChangeNumber, Instant, Level, NodeId, PartitionRecord, Position, RequestId, Seq, Slot, SlotSet, Version,
};
use jumpgate_types::redis::RunReplies;
use rustc_hash::FxHashMap;

pub(super) use self::acks::{Ack, ScanAck};
use self::handback::Handback;
use super::collections::PendingRows;
use super::message::AttachId;
use super::peer_copies::{Filling, PeerCopy, Stream, StreamContext};
use super::ring::Stamp;
use super::runs::Pins;
use super::salvage::Salvage;
use super::tail::{Entry, Tail};
use super::watches::Deletes;
use super::{Output, Replica, ReplicaRole};
use crate::store::{Effect, Table};

/// The most capacity that an idle partition keeps for pending keys, because there are thousands of partitions.
const PENDING_KEPT_MAX: usize = 16;

/// What only the primary of an epoch has.
///
/// Invariants ([`Primary::check_invariants`]):
/// - `members` are the other copies, sorted by slot.
/// - Answers wait in the order of the effects that they depend on.
/// - `pending` has the last uncommitted effect of each key.
#[derive(Clone, Debug)]
pub(super) struct Primary {
    /// When it became primary.
    pub(super) since: Instant,
    /// The epoch's first effect.
    pub epoch_start: Seq,
    /// Whether it had effects that weren't known to be committed when it took over.
    has_leftovers: bool,
    pub(super) members: Vec<(Slot, PeerCopy)>,
    /// Learners proposed for the in-sync set while the record had change number `proposed_under`.
    pub(super) proposed: SlotSet,
    /// Unresponsive copies that are proposed for expulsion. Their acks are required until that is decided.
    pub(super) expelled: SlotSet,
    /// Nodes that are unresponsive in other partitions are expelled at once, but not before this time.
    pub(super) may_expel_unresponsive_at: Instant,
    /// Whether it proposes a change even if no copy enters or leaves: to end the role of the former primary or of the reserve,
    /// or to let a learner count again.
    pub(super) dismisses: bool,
    pub(super) handback: Handback,
    pub(super) proposed_under: ChangeNumber,
    /// The last uncommitted effect of each key.
    pub(super) pending: FxHashMap<Key, Seq>,
    /// The uncommitted effects with an idempotency key.
    pub(super) pending_dedup: FxHashMap<IdempotencyKey, Seq>,
    pub(super) pending_rows: PendingRows,
    /// Set while it looks for collections that have lost rows.
    pub(super) salvage: Option<Box<Salvage>>,
    waiting: VecDeque<Waiting>,
    /// The keys that an unfinished run has read.
    pub(super) pins: Pins,
    /// Set once a client has watched a missing key.
    pub(super) deletes: Option<Box<Deletes>>,
    /// The last effect of the last long run, and the size of that run.
    pub(super) long_run: (Seq, usize),
    /// The last effect of the last packed run.
    pub(super) packed_through: Seq,
    /// Whether new effects wait for [`Replica::flush`].
    pub(super) has_unsent: bool,
    attach_last: AttachId,
    notice_at: Instant,
    /// The next time at which a required copy counts as unresponsive, as known at the last timeout.
    late_at: Instant,
    pub(super) propose_at: Instant,
}

/// An answer to a client that depends on an uncommitted effect.
#[derive(Clone, Debug)]
struct Waiting {
    seq: Seq,
    request: RequestId,
    answer: Answer,
}

#[derive(Clone, Debug)]
pub(super) enum Answer {
    Written {
        version: Version,
        created: bool,
    },
    Deleted {
        version: Version,
    },
    Changed {
        version: Version,
        done: Done,
        value: Option<Value>,
    },
    Batch(Vec<Option<(Version, Done)>>),
    /// The replies of a run that was ordered, now or by an earlier attempt.
    Run(RunReplies),
    Refused(Result<Response, Error>),
}

/// What a primary works with, borrowed field by field from its replica.
pub(super) struct PrimaryState<'a> {
    pub primary: &'a mut Primary,
    pub context: StreamContext<'a>,
    pub table: &'a Table,
    pub record: &'a PartitionRecord,
    pub applied: Position,
    pub version_max: Version,
}

impl Primary {
    /// The copy on `node` with this filling number.
    pub(super) fn member_mut(&mut self, node: NodeId, attach: AttachId) -> Option<&mut PeerCopy> {
        let member = self.members.iter_mut().map(|(_, member)| member).find(|member| member.node == node)?;
        (member.attach == attach).then_some(member)
    }

    /// A new filling number.
    pub(super) fn next_attach(&mut self) -> AttachId {
        self.attach_last.0 += 1;
        self.attach_last
    }

    /// Whether this learner was proposed, so that its acks are required.
    pub(super) fn has_proposed(&self, slot: Slot) -> bool {
        self.proposed.contains(slot)
    }

    pub(super) fn member(&self, slot: Slot) -> Option<&PeerCopy> {
        self.members.iter().find(|(other, _)| *other == slot).map(|(_, member)| member)
    }

    /// Announces the commit point soon, unless a Prepare does.
    pub(super) fn notice_soon(&mut self, context: StreamContext<'_>) {
        if self.notice_at == Instant::FAR && !self.members.is_empty() {
            self.notice_at = context.now + context.options.commit_notice_after;
        }
    }

    /// All copies whose acks every commit needs.
    fn max_in_sync(&self, record: &PartitionRecord) -> SlotSet {
        let remaining = if is_enforced(Rule::EvictedCopiesAckUntilCommitted) { SlotSet::EMPTY } else { self.expelled };
        let proposed = if is_enforced(Rule::ProposedCopiesAck) { self.proposed } else { SlotSet::EMPTY };
        record.in_sync.difference(remaining).union(proposed)
    }

    /// The last effect that all required copies have acked. Writes of this epoch also need the counting learners, and
    /// `min_copies` copies in all. Effects of earlier epochs need only in-sync copies, so that reads go on. But while
    /// the partition has a reserve, they need the counting learners, too. They are committed with this epoch's first effect,
    /// not before: a copy that has acked them then knows that this history is newer than one that dropped them.
    /// Acks of a learner count only after it has confirmed its data under this record. The primary may have missed a
    /// record that removed the learner, and then it has dropped what it had acked.
    fn commit_point(&self, record: &PartitionRecord, me: Slot, min_copies: u8, last: Seq) -> Seq {
        let acked = |slot| self.member(slot).map_or(Seq::ZERO, |member| member.matched);
        let all_acked = |slots: SlotSet| slots.without(me).iter().map(acked).min().unwrap_or(last);
        let stands =
            |slot| self.member(slot).filter(|member| member.stands_under(record.change)).map(|member| member.matched);
        let all_stand = |slots: SlotSet| {
            slots.without(me).iter().map(|slot| stands(slot).unwrap_or_default()).min().unwrap_or(last)
        };
        let point = all_acked(self.max_in_sync(record));
        let point = if is_enforced(Rule::AckAfterCopies) { point } else { last };
        let is_short = forbids(Rule::WritesNeedMinCopies, record.copies() < usize::from(min_copies));
        let counted = match is_short {
            true => Seq::ZERO,
            false if is_enforced(Rule::CountingLearnersAck) => all_stand(record.counting),
            false => last,
        };
        // If this primary dies, a copy of the reserve may replace it, and needs another copy with these effects.
        let others_settle = self.has_leftovers && !record.reserve.slots().is_empty();
        let settled_alone = if others_settle { Seq::ZERO } else { self.epoch_start };
        let point = point.min(counted.max(settled_alone));
        if forbids(Rule::LeftoversCommitWithEpochStart, point < self.epoch_start) { Seq::ZERO } else { point }
    }

    /// Panics if the primary contradicts itself or the tail.
    pub(super) fn check_invariants(&self, tail: &Tail, applied: Seq) {
        let last = tail.last().seq;
        assert!(self.members.is_sorted_by(|(left, _), (right, _)| left < right), "members are out of order");
        for (slot, member) in &self.members {
            let (matched, sent) = (member.matched, member.sent);
            assert!(matched <= sent && sent <= last, "{slot}: {matched} ≤ {sent} ≤ {last} doesn't hold");
            assert!(
                !self.proposed.contains(*slot) || matched >= applied,
                "{slot} was proposed and has acked only {matched} of {applied}"
            );
        }
        assert!(self.waiting.iter().is_sorted_by_key(|waiting| waiting.seq), "answers wait out of order");
        let uncommitted: BTreeMap<&Key, Seq> = tail
            .range(applied.next()..=last)
            .filter_map(|(seq, entry)| entry.effect.key().map(|key| (key, seq)))
            .collect();
        assert!(
            uncommitted == self.pending.iter().map(|(key, seq)| (key, *seq)).collect(),
            "the index of pending keys is {:?}, the tail has {uncommitted:?}",
            self.pending
        );
    }
}

impl Replica {
    /// The parts of the primary, if this replica is one.
    pub(super) fn primary_state(&mut self, now: Instant) -> Option<PrimaryState<'_>> {
        Some(PrimaryState {
            primary: self.primary.as_deref_mut()?,
            context: StreamContext {
                now,
                options: &self.options,
                epoch: self.epoch,
                committed: self.applied.seq,
                tail: &self.tail,
                history: (self.level >= Level::THIRD).then_some(&self.history),
                may_be_partial: self.may_be_partial,
                level: self.level,
                verifying: &self.verifying,
                scan_permit: self.scan_permit,
            },
            table: &self.table,
            record: &self.record,
            applied: self.applied,
            version_max: self.version_max,
        })
    }

    /// Becomes the primary of a new epoch. It keeps its whole tail, because any effect may have been acknowledged.
    pub(super) fn become_primary(
        &mut self,
        now: Instant,
        registered: &dyn Fn(Slot) -> Option<NodeId>,
        out: &mut Vec<Output>,
    ) {
        assert!(self.following.filling.is_none(), "{} is made primary in the middle of a scan", self.options.me);
        self.role = ReplicaRole::Primary;
        (self.kept, self.unapplied) = (None, None);
        self.leads_since.get_or_insert(self.epoch);
        self.table.end_scan();
        #[cfg(any(test, feature = "sim"))]
        if !is_enforced(Rule::PrimaryKnowsIdempotencyKeys) {
            self.table.forget_recent();
        }
        (self.following.nudge_at, self.following.owes_ack) = (Instant::FAR, false);
        let entries = || self.uncommitted_entries();
        let pending = entries().filter_map(|(seq, entry)| Some((entry.effect.key()?.clone(), seq))).collect();
        let pending_dedup = entries().filter_map(|(seq, entry)| Some((entry.effect.idempotency_key()?, seq))).collect();
        self.version_max = self.version_max.next();
        let has_leftovers = self.uncommitted() > 0;
        let effect = Arc::new(Effect::EpochStart { version: self.version_max });
        let epoch_start = self.tail.push(Entry { epoch: self.epoch, received: now, effect });
        self.primary = Some(Box::new(Primary {
            since: now,
            epoch_start: epoch_start.seq,
            has_leftovers,
            members: Vec::new(),
            proposed: SlotSet::EMPTY,
            expelled: SlotSet::EMPTY,
            may_expel_unresponsive_at: now,
            dismisses: false,
            handback: Handback::new(now),
            proposed_under: self.record.change,
            pending,
            pending_dedup,
            pending_rows: PendingRows::default(),
            salvage: self.begin_salvage(now),
            waiting: VecDeque::new(),
            pins: Pins::default(),
            deletes: None,
            long_run: (Seq::ZERO, 0),
            packed_through: Seq::ZERO,
            has_unsent: false,
            attach_last: AttachId::default(),
            notice_at: Instant::FAR,
            late_at: Instant::FAR,
            propose_at: Instant::FAR,
        }));
        self.on_members_changed(now, registered, out);
    }

    /// Updates the list of other copies after a new record.
    pub(super) fn on_members_changed(
        &mut self,
        now: Instant,
        registered: &dyn Fn(Slot) -> Option<NodeId>,
        out: &mut Vec<Output>,
    ) {
        let me = self.options.me.slot;
        let Some(PrimaryState { primary, context, record, applied, version_max, .. }) = self.primary_state(now) else {
            return;
        };
        let is_changed = record.change > primary.proposed_under;
        if is_changed {
            // All proposals under an earlier change number were applied or refused.
            primary.proposed = SlotSet::EMPTY;
            primary.expelled = SlotSet::EMPTY;
            primary.dismisses = false;
            primary.handback = Handback::new(now);
            primary.proposed_under = record.change;
            primary.propose_at = Instant::FAR;
        }
        let mut former = std::mem::take(&mut primary.members);
        for slot in record.members().without(me).iter() {
            let Some(node) = registered(slot) else { continue };
            let is_learner = record.learners.contains(slot);
            let known = former.iter().position(|(other, member)| *other == slot && member.node == node);
            let mut member = match known.map(|index| former.swap_remove(index).1) {
                Some(mut member) if !is_learner => {
                    // A learner that has caught up is in sync from now on.
                    if member.filling.take().is_some() {
                        member.since = now;
                    }
                    member
                }
                Some(member) if member.is_learner() => member,
                _ => PeerCopy::new(node, AttachId::default(), is_learner.then(Filling::default), now),
            };
            let is_new = member.stream == Stream::Greeting && member.resend_at == Instant::FAR;
            let mut is_greeted = is_new;
            if is_new && is_learner {
                let attach = primary.next_attach();
                is_greeted = member.begin_filling(context, record.counting.contains(slot), attach, applied);
            }
            if is_greeted || (is_changed && member.is_filled()) {
                member.greet(context, record.change, version_max, out);
            }
            primary.members.push((slot, member));
        }
        self.advance_commit(now, out);
        self.release_retained();
        self.maybe_propose(now, out);
    }

    /// Stops being primary, if this replica was. The outcome of waiting writes is unknown.
    pub(super) fn step_down(&mut self, out: &mut Vec<Output>) {
        // The reserve doesn't keep a primary's own effects, so its table must not end inside of a run. The rest of a packed one
        // would take too long, so the reserve is told to keep that.
        if let Some(unapplied) = self.unapplied.take_if(|_| self.primary.is_some())
            && is_enforced(Rule::PrimariesEndTheirSlices)
        {
            match self.has_packed_run() {
                true => self.committed_own = self.tail.position(unapplied.through),
                false => self.apply_and_answer(unapplied.through, out),
            }
        }
        let Some(mut primary) = self.primary.take() else { return };
        self.table.discard(self.uncommitted(), self.tail.bytes(), std::mem::take(&mut primary.pending_rows));
        for waiting in primary.waiting {
            let error = match waiting.answer {
                Answer::Written { .. }
                | Answer::Deleted { .. }
                | Answer::Changed { .. }
                | Answer::Batch(_)
                | Answer::Run(_) => Error::OutcomeUnknown(format!("{} got another primary meanwhile", self.partition)),
                // The next primary may have the first attempt and commit it.
                Answer::Refused(Ok(Response::Replayed { .. })) => Error::OutcomeUnknown(format!(
                    "{} got another primary before the first attempt was done",
                    self.partition
                )),
                Answer::Refused(_) => self.unavailable("it got another primary meanwhile"),
            };
            out.push(Output::Reply { request: waiting.request, result: Err(error) });
        }
        self.role = ReplicaRole::Backup;
        self.release_through(self.applied.seq);
        self.table.rearm_expiry();
    }

    /// The client gets this answer when everything up to `seq` is committed.
    pub(super) fn answer_once_committed(&mut self, seq: Seq, request: RequestId, answer: Answer) {
        if let Some(primary) = &mut self.primary {
            primary.waiting.push_back(Waiting { seq, request, answer });
        }
    }

    /// Commits effects that all required copies have acked: applies them, answers clients, and adds them to the ring.
    fn advance_commit(&mut self, now: Instant, out: &mut Vec<Output>) {
        let (me, min_copies) = (self.options.me.slot, self.options.min_copies);
        let Some(primary) = self.primary.as_deref() else { return };
        let point = primary.commit_point(&self.record, me, min_copies, self.tail.last().seq);
        if point <= self.applied.seq || self.unapplied.is_some() {
            return;
        }
        self.apply_slice(now, point, out);
    }

    /// Goes on with a commit that was too large for one step.
    pub(super) fn go_on_applying(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.apply_slice(now, self.applied.seq, out);
        self.advance_commit(now, out);
        self.maybe_propose(now, out);
    }

    fn apply_slice(&mut self, now: Instant, point: Seq, out: &mut Vec<Output>) {
        let point = self.slice_through(now, point);
        self.apply_and_answer(point, out);
        if let Some(PrimaryState { primary, context, .. }) = self.primary_state(now) {
            primary.notice_soon(context);
        }
        self.release_retained();
        self.maybe_lapse(now);
        self.maybe_propose_handback(now, out);
    }

    /// Applies the committed effects through `point`, and answers the clients that wait for them.
    fn apply_and_answer(&mut self, point: Seq, out: &mut Vec<Output>) {
        self.prefetch_through(point);
        let Some(primary) = self.primary.as_deref_mut() else { return };
        for (seq, entry) in self.tail.range(self.applied.seq.next()..=point) {
            if entry.epoch != self.applied.epoch {
                self.history.end_at(self.applied);
            }
            self.applied = Position::new(entry.epoch, seq);
            // First, so that the table changes its nodes in place.
            if let Some((rows, written)) = primary.pending_rows.settle(&entry.effect) {
                self.table.discard(written, 0, rows);
            }
            self.table.apply(entry.received, &entry.effect);
            if let Some(tap) = &mut self.tap {
                tap.note(self.applied, entry.received, &entry.effect);
            }
            self.applied_version = entry.effect.version();
            if let Some(key) = entry.effect.key()
                && primary.pending.get(key) == Some(&seq)
            {
                primary.pending.remove(key);
            }
            if let Some(key) = entry.effect.idempotency_key() {
                primary.pending_dedup.remove(&key);
            }
            let stamp =
                (entry.epoch == self.epoch).then(|| Stamp { by: self.options.me, version: entry.effect.version() });
            self.ring.push(seq, stamp, Arc::clone(&entry.effect));
        }
        if primary.pending.is_empty() && primary.pending.capacity() > PENDING_KEPT_MAX {
            (primary.pending, primary.pending_dedup) = Default::default();
        }
        let copies = primary.max_in_sync(&self.record).union(self.record.counting).len() as u8;
        while primary.waiting.front().is_some_and(|waiting| waiting.seq <= point)
            && let Some(waiting) = primary.waiting.pop_front()
        {
            let result = match waiting.answer {
                Answer::Written { version, created } => Ok(Response::Written { version, created, copies }),
                Answer::Deleted { version } => Ok(Response::Deleted { version, copies }),
                Answer::Changed { version, done, value } => Ok(Response::Changed { version, done, copies, value }),
                Answer::Batch(parts) => Ok(Response::Batch { parts, copies }),
                Answer::Run(replies) => Ok(Response::Run(RunReplies { copies, ..replies })),
                Answer::Refused(result) => result,
            };
            out.push(Output::Reply { request: waiting.request, result });
        }
    }

    /// When the primary's next timer is due; `None` if this replica isn't the primary.
    pub(super) fn primary_deadline(&self) -> Option<Instant> {
        let primary = self.primary.as_ref()?;
        let resend = primary.members.iter().map(|(_, member)| member.deadline()).min().unwrap_or(Instant::FAR);
        let expiry = self.table.next_deadline();
        let expiry = if expiry != Instant::FAR && self.may_expire() { expiry } else { Instant::FAR };
        let own = primary.notice_at.min(primary.late_at).min(primary.propose_at).min(primary.handback.deadline());
        Some(own.min(resend).min(expiry).min(self.salvage_at()))
    }

    /// Handles the primary's timers.
    pub(super) fn on_primary_timeout(&mut self, now: Instant, unix_micros: u64, out: &mut Vec<Output>) {
        let Some(PrimaryState { primary, context, table, record, applied, version_max }) = self.primary_state(now)
        else {
            return;
        };
        if primary.handback.deadline() <= now {
            primary.handback.give_up(now);
        }
        if primary.notice_at <= now {
            primary.notice_at = Instant::FAR;
            for (_, member) in &mut primary.members {
                member.maybe_tell_commit(context, out);
            }
        }
        for (_, member) in primary.members.iter_mut().filter(|(_, member)| member.deadline() <= now) {
            if member.stream == Stream::Greeting {
                if member.filling.as_ref().is_some_and(|filling| filling.lapsed) {
                    // `members` is borrowed, so `next_attach` can't be called.
                    primary.attach_last.0 += 1;
                    member.attach_anew(primary.attach_last, applied);
                }
                member.greet(context, record.change, version_max, out);
                continue;
            }
            member.on_deadline(context, table, record, version_max, out);
        }
        let needed = record.in_sync.union(record.counting);
        let mut late = SlotSet::EMPTY;
        // Resends come before expulsion, so this is set in time.
        primary.late_at = Instant::FAR;
        for (slot, member) in primary.members.iter().filter(|(slot, _)| needed.contains(*slot)) {
            match member.late_at(context) {
                at if at <= now => late = late.with(*slot),
                at => primary.late_at = primary.late_at.min(at),
            }
        }
        let is_news = !late.is_subset(primary.expelled);
        if is_news || primary.propose_at <= now {
            primary.expelled = late;
            let is_done = primary.expelled.union(primary.proposed).is_empty() && !primary.dismisses;
            if is_news {
                primary.handback.give_up(now);
            }
            primary.propose_at = if is_done { Instant::FAR } else { now + context.options.propose_after };
            self.propose(out);
        }
        self.note_rotten_scans(out);
        self.maybe_salvage(now, unix_micros, out);
        self.expire(now, unix_micros, out);
    }

    /// Adds an effect of this epoch to the tail, and the drop of a collection that it replaces. Its time to live counts from
    /// `received`. Returns the number of the last of them.
    pub(super) fn append(&mut self, received: Instant, effect: Effect) -> Seq {
        let dropped = self.dropped_by(std::iter::once(&effect));
        self.append_alone(received, effect);
        self.append_drops(received, dropped);
        self.tail.last().seq
    }

    /// The same without a drop.
    pub(super) fn append_alone(&mut self, received: Instant, effect: Effect) {
        let newest = self.version_max;
        self.version_max = newest.max(effect.version());
        if let Effect::Delete { key, .. } | Effect::Evict { key, .. } = &effect
            && !effect.is_drop()
        {
            self.note_delete(key, newest);
        }
        self.primary.iter_mut().flat_map(|primary| &mut primary.salvage).for_each(|salvage| salvage.note(&effect));
        let (key, mark) = (effect.key().cloned(), effect.idempotency_key());
        let seq = self.tail.push(Entry { epoch: self.epoch, received, effect: Arc::new(effect) }).seq;
        if let Some(primary) = &mut self.primary {
            primary.pending.extend(key.map(|key| (key, seq)));
            primary.pending_dedup.extend(mark.map(|mark| (mark, seq)));
        }
    }

    /// Answers a refusal. If it depends on an uncommitted effect, it waits until everything before it is committed.
    /// This keeps answers in order and takes at most a round trip.
    pub(super) fn refuse(
        &mut self,
        request: RequestId,
        result: Result<Response, Error>,
        is_pending: bool,
        out: &mut Vec<Output>,
    ) {
        let seq = self.tail.last().seq;
        match &mut self.primary {
            Some(primary) if is_pending => {
                primary.waiting.push_back(Waiting { seq, request, answer: Answer::Refused(result) });
            }
            _ => out.push(Output::Reply { request, result }),
        }
    }

    /// The last uncommitted effect on `key`. That may be a flush of its database.
    pub(super) fn last_ordered(&self, key: &Key) -> Option<&Entry> {
        let pending = &self.primary.as_ref()?.pending;
        if key.is_text() {
            return self.tail.entry(*pending.get(key)?);
        }
        let database = key.space().database().filter(|_| is_enforced(Rule::PendingFlushesCount));
        self.tail.entry(*pending.get(key).max(database.and_then(|it| pending.get(&Key::all_of(it))))?)
    }

    /// The next version: the clock, or the last version plus one if that is higher.
    pub(super) fn next_version(&self, unix_micros: u64) -> Version {
        let floor = if is_enforced(Rule::VersionsRise) { self.version_max.next() } else { Version::ZERO };
        floor.max(Version(unix_micros))
    }

    /// Whether the primary accepts writes now.
    pub(super) fn check_writable(&self) -> Result<(), Error> {
        let (copies, copies_min) = (self.record.copies(), self.options.min_copies);
        if !self.is_serving() {
            Err(self.unavailable("this node is not its primary"))
        } else if forbids(Rule::WritesNeedMinCopies, copies < usize::from(copies_min)) {
            Err(Error::TooFewCopies { copies: copies as u8, copies_min })
        } else if self.has_packed_run() {
            Err(Error::Busy(format!("{} is applying a large change", self.partition)))
        } else if self.withholds_writes() {
            Err(self.unavailable("this node is giving it to another one"))
        } else if self.uncommitted() >= self.options.tail_effects_max
            || self.tail_bytes_besides_long_run(self.applied.seq) >= self.options.tail_bytes_max
        {
            Err(Error::Busy(format!("{} has too many writes in flight", self.partition)))
        } else {
            Ok(())
        }
    }

    pub(super) fn unavailable(&self, detail: &str) -> Error {
        Error::Unavailable { partition: self.partition, detail: detail.to_owned() }
    }

    /// The effects that aren't known to be committed, in order.
    pub(super) fn uncommitted_entries(&self) -> impl Iterator<Item = (Seq, &Entry)> {
        self.tail.range(self.applied.seq.next()..=self.tail.last().seq)
    }

    /// The number of effects that aren't known to be committed.
    #[must_use]
    pub fn uncommitted(&self) -> usize {
        (self.tail.last().seq.0 - self.applied.seq.0) as usize
    }

    /// Drops applied effects that no learner needs.
    fn release_retained(&mut self) {
        let Some(primary) = &self.primary else { return };
        let needed = primary.members.iter().filter_map(|(_, member)| member.retained_from()).min();
        self.release_through(needed.map_or(self.applied.seq, |seq| seq.min(self.applied.seq)));
    }

    /// Drops the tail up to `seq`. After a learner has lapsed or left, that may be hundreds of thousands of effects.
    fn release_through(&mut self, seq: Seq) {
        let count = seq.0.saturating_sub(self.tail.base().seq.0) as usize;
        if count > self.options.step_records && count > self.tail.len() / 2 {
            let released = self.tail.split_through(seq);
            self.table.discard(count, 0, released);
        } else {
            self.tail.drop_through(seq);
        }
    }

    /// The size of the tail, without the last long run if that ends by `through`. Otherwise each such run would make learners
    /// start over, or keep writes out until they have it.
    fn tail_bytes_besides_long_run(&self, through: Seq) -> usize {
        let (end, bytes) = self.primary.as_ref().map_or((Seq::ZERO, 0), |primary| primary.long_run);
        self.tail.bytes().saturating_sub(if self.tail.base().seq < end && end <= through { bytes } else { 0 })
    }

    /// Makes learners start over if the effects that are kept for them take too much memory.
    fn maybe_lapse(&mut self, now: Instant) {
        let bytes = self.tail_bytes_besides_long_run(self.tail.last().seq);
        if bytes < self.options.tail_bytes_max / 2 || self.tail.len() == self.uncommitted() {
            return;
        }
        let Some(PrimaryState { primary, context, applied, .. }) = self.primary_state(now) else { return };
        for (_, member) in &mut primary.members {
            if member.retained_from().is_some_and(|from| from < applied.seq) {
                member.lapse(context);
            }
        }
        self.release_retained();
    }

    /// Leaves new effects to [`Replica::flush`], which sends them together: many writes take one message to each copy,
    /// and one back. Without other copies they are committed at once.
    pub(super) fn stream_soon(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.advance_commit(now, out);
        self.maybe_lapse(now);
        if let Some(primary) = &mut self.primary {
            primary.has_unsent = true;
        }
    }

    /// Sends new effects to all copies at once.
    pub(super) fn stream_and_commit(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.stream_soon(now, out);
        self.flush(now, out);
    }

    /// Whether [`Replica::flush`] has something to send.
    #[must_use]
    pub fn has_gathered(&self) -> bool {
        self.primary.as_ref().map_or(self.following.owes_ack, |primary| primary.has_unsent)
    }

    /// Sends what the last inputs have gathered: a primary's new effects, or a copy's ack. Many writes to a partition
    /// take one message to each copy and one back if this is called after all of them. Call it before anything is
    /// waited for.
    pub fn flush(&mut self, now: Instant, out: &mut Vec<Output>) {
        if let Some(PrimaryState { primary, context, .. }) = self.primary_state(now) {
            if std::mem::take(&mut primary.has_unsent) {
                primary.members.iter_mut().for_each(|(_, member)| member.advance(context, out));
            }
        } else if std::mem::take(&mut self.following.owes_ack)
            && let Some(primary) = self.following.primary
        {
            self.acknowledge(primary, out);
        }
    }
}
