//! The primary: taking over, writes, commits and timers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rustc_hash::FxHashMap;

use super::conditions::refusal;
use super::message::AttachId;
use super::peer_copies::{Filling, PeerCopy, Stream, StreamContext};
use super::primary_transfer::Giving;
use super::ring::{RingEntry, Stamp};
use super::tail::{Entry, Tail};
use super::{Output, Replica, ReplicaRole};
use crate::api::{Done, Error, IdempotencyKey, Key, Once, Operation, Response, Value};
use crate::base::rule::{Rule, forbids, holds};
use crate::base::{ChangeNumber, Instant, NodeId, PartitionRecord, Position, RequestId, Seq, Slot, SlotSet, Version};
use crate::store::{Effect, Marked, Table};

/// An idle partition keeps room for so many pending keys, and no more, because there are thousands.
const PENDING_KEPT_MAX: usize = 16;

/// What only the primary of an epoch has.
///
/// Invariants ([`Primary::check_invariants`]):
/// - `members` are the other copies, sorted by slot.
/// - Answers wait in the order of the effects that they depend on.
/// - `pending` has the last uncommitted effect of each key.
#[derive(Clone, Debug)]
pub struct Primary {
    /// When it became primary.
    pub(super) since: Instant,
    /// The epoch's first effect.
    pub epoch_start: Seq,
    /// Whether it had effects then that weren't known to be committed.
    has_leftovers: bool,
    pub(super) members: Vec<(Slot, PeerCopy)>,
    /// Learners proposed for the in-sync set while the record had change number `proposed_under`.
    pub(super) proposed: SlotSet,
    /// Unresponsive copies that are proposed for eviction. Their acks are required until that is decided.
    pub(super) evicted: SlotSet,
    /// Nodes that are unresponsive in other partitions are evicted at once, but not before this time.
    pub(super) may_evict_mute_at: Instant,
    /// Whether it has proposed to end the role of the former primary.
    pub(super) dismisses: bool,
    pub(super) giving: Giving,
    pub(super) proposed_under: ChangeNumber,
    /// The last uncommitted effect of each key.
    pub(super) pending: FxHashMap<Key, Seq>,
    /// The uncommitted effects with an idempotency key.
    pub(super) pending_marks: FxHashMap<IdempotencyKey, Seq>,
    waiting: VecDeque<Waiting>,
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
    Written { version: Version, created: bool },
    Deleted { version: Version },
    Changed { version: Version, done: Done, value: Option<Value> },
    Batch(Vec<Option<(Version, Done)>>),
    Refused(Result<Response, Error>),
}

/// The parts of a primary, borrowed separately.
pub struct Office<'a> {
    pub primary: &'a mut Primary,
    pub context: StreamContext<'a>,
    pub table: &'a Table,
    pub record: &'a PartitionRecord,
    pub applied: Position,
    pub version_max: Version,
}

impl Primary {
    /// The copy on `node` with this filling number.
    pub fn member_mut(&mut self, node: NodeId, attach: AttachId) -> Option<&mut PeerCopy> {
        let member = self.members.iter_mut().map(|(_, member)| member).find(|member| member.node == node)?;
        (member.attach == attach).then_some(member)
    }

    /// A new filling number.
    pub fn next_attach(&mut self) -> AttachId {
        self.attach_last.0 += 1;
        self.attach_last
    }

    /// Whether this learner was proposed, so that its acks are required.
    pub fn has_proposed(&self, slot: Slot) -> bool {
        self.proposed.contains(slot)
    }

    pub(super) fn member(&self, slot: Slot) -> Option<&PeerCopy> {
        self.members.iter().find(|(other, _)| *other == slot).map(|(_, member)| member)
    }

    /// Announces the commit point soon, unless a Prepare does.
    pub fn notice_soon(&mut self, context: StreamContext<'_>) {
        if self.notice_at == Instant::FAR && !self.members.is_empty() {
            self.notice_at = context.now + context.options.commit_notice_after;
        }
    }

    /// All copies whose acks every commit needs.
    fn max_in_sync(&self, record: &PartitionRecord) -> SlotSet {
        let remaining = if !holds(Rule::EvictedCopiesAckUntilCommitted) { self.evicted } else { SlotSet::EMPTY };
        let proposed = if !holds(Rule::ProposedCopiesAck) { SlotSet::EMPTY } else { self.proposed };
        record.in_sync.difference(remaining).union(proposed)
    }

    /// The last effect that all required copies have acked. Writes of this epoch also need the counting learners, and
    /// `min_copies` copies in all. Effects of earlier epochs need only in-sync copies, so that reads go on. But while
    /// the partition has a reserve, they need the counting learners, too.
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
        let point = if !holds(Rule::AckAfterCopies) { last } else { point };
        let is_short = forbids(Rule::WritesNeedMinCopies, record.copies() < usize::from(min_copies));
        let counted = match is_short {
            true => Seq::ZERO,
            false if !holds(Rule::CountingLearnersAck) => last,
            false => all_stand(record.counting),
        };
        // If this primary dies, a copy of the reserve may replace it, and needs another copy with these effects.
        let others_settle = self.has_leftovers && !record.reserve.slots().is_empty();
        let settled_alone = if others_settle { Seq::ZERO } else { self.epoch_start };
        point.min(counted.max(settled_alone))
    }

    /// Panics if the primary contradicts itself or the tail.
    pub fn check_invariants(&self, tail: &Tail, applied: Seq) {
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
    pub(super) fn office(&mut self, now: Instant) -> Option<Office<'_>> {
        Some(Office {
            primary: self.primary.as_deref_mut()?,
            context: StreamContext {
                now,
                options: &self.options,
                epoch: self.epoch,
                committed: self.applied.seq,
                tail: &self.tail,
                verifying: &self.verifying,
                scan_room: self.scan_room,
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
        self.kept = None;
        self.table.end_scan();
        #[cfg(feature = "sim")]
        if !holds(Rule::PrimaryKnowsIdempotencyKeys) {
            self.table.forget_recent();
        }
        (self.following.nudge_at, self.following.owes_ack) = (Instant::FAR, false);
        let entries = || self.uncommitted_entries();
        let pending = entries().filter_map(|(seq, entry)| Some((entry.effect.key()?.clone(), seq))).collect();
        let pending_marks = entries().filter_map(|(seq, entry)| Some((entry.effect.marked()?.once.key, seq))).collect();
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
            evicted: SlotSet::EMPTY,
            may_evict_mute_at: now,
            dismisses: false,
            giving: Giving::new(now),
            proposed_under: self.record.change,
            pending,
            pending_marks,
            waiting: VecDeque::new(),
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
        let Some(Office { primary, context, record, applied, version_max, .. }) = self.office(now) else { return };
        let is_changed = record.change > primary.proposed_under;
        if is_changed {
            // All proposals under an earlier change number were applied or refused.
            primary.proposed = SlotSet::EMPTY;
            primary.evicted = SlotSet::EMPTY;
            primary.dismisses = false;
            primary.giving = Giving::new(now);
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
                let filling = (primary.next_attach(), applied);
                is_greeted = member.begin_filling(context, record.counting.contains(slot), filling);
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
    pub(super) fn leave_office(&mut self, out: &mut Vec<Output>) {
        let Some(primary) = self.primary.take() else { return };
        for waiting in primary.waiting {
            let error = match waiting.answer {
                Answer::Written { .. } | Answer::Deleted { .. } | Answer::Changed { .. } | Answer::Batch(_) => {
                    Error::OutcomeUnknown(format!("{} got another primary meanwhile", self.partition))
                }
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
        self.tail.drop_through(self.applied.seq);
        self.table.rearm_expiry();
    }

    /// See [`Replica::handle_write`].
    pub(super) fn on_write(
        &mut self,
        now: Instant,
        unix_micros: u64,
        (request, once): (RequestId, Option<Once>),
        operation: Operation,
        out: &mut Vec<Output>,
    ) {
        if once.is_some_and(|once| self.maybe_replay(request, &once, out)) {
            return;
        }
        if let Err(error) = self.check_writable() {
            out.push(Output::Reply { request, result: Err(error) });
            return;
        }
        let Some(key) = operation.key().filter(|_| operation.is_write()) else {
            let error = Error::BadRequest("a read was handed to the writer".to_owned());
            out.push(Output::Reply { request, result: Err(error) });
            return;
        };
        let found = self.find(now, key);
        if let Some(refusal) = refusal(&operation, found.version) {
            // Like a read, a refusal shows the key's state. So an expiry has to be committed before the answer.
            let is_undecided = found.has_run_out && !self.tells_by_clock();
            if is_undecided {
                self.order_expiry(now, key.clone(), unix_micros);
            }
            self.refuse(request, refusal, found.is_pending || is_undecided, out);
            if is_undecided {
                self.stream_and_commit(now, out);
            }
            return;
        }
        let version = self.next_version(unix_micros);
        let mark = |done| once.map(|once| Marked { once, done });
        let (effect, answer) = match operation {
            Operation::Put { key, value, content_type, ttl_ms, .. } => {
                let created = found.version.is_none();
                let marked = mark(if created { Done::Created } else { Done::Replaced });
                (
                    Effect::Put { key, value, content_type, version, ttl_ms, marked },
                    Answer::Written { version, created },
                )
            }
            Operation::Delete { key, .. } => {
                let marked = mark(Done::Deleted);
                (Effect::Delete { key, version, expired: false, marked }, Answer::Deleted { version })
            }
            Operation::Change { key, change, returns, .. } => {
                match self.apply_change(now, key, change, (version, returns, once)) {
                    Ok((effect, done, value)) => (effect, Answer::Changed { version, done, value }),
                    // The error shows the key's state, so that has to be committed first.
                    Err(error) => return self.refuse(request, Err(error), found.is_pending, out),
                }
            }
            Operation::Get { .. } | Operation::List { .. } | Operation::Batch(_) => unreachable!("others take these"),
        };
        let seq = self.append(now, effect);
        self.answer_once_committed(seq, request, answer);
        self.stream_soon(now, out);
    }

    /// The client gets this answer when everything up to `seq` is committed.
    pub(super) fn answer_once_committed(&mut self, seq: Seq, request: RequestId, answer: Answer) {
        if let Some(primary) = &mut self.primary {
            primary.waiting.push_back(Waiting { seq, request, answer });
        }
    }

    /// Commits effects that all required copies have acked: applies them, answers clients, and adds them to the ring.
    pub(super) fn advance_commit(&mut self, now: Instant, out: &mut Vec<Output>) {
        let (me, min_copies) = (self.options.me.slot, self.options.min_copies);
        let Some(primary) = self.primary.as_deref() else { return };
        let point = primary.commit_point(&self.record, me, min_copies, self.tail.last().seq);
        if point <= self.applied.seq {
            return;
        }
        self.prefetch_through(point);
        let Some(primary) = self.primary.as_deref_mut() else { return };
        for (seq, entry) in self.tail.range(self.applied.seq.next()..=point) {
            self.table.apply(entry.received, &entry.effect);
            self.applied_version = entry.effect.version();
            if let Some(key) = entry.effect.key()
                && primary.pending.get(key) == Some(&seq)
            {
                primary.pending.remove(key);
            }
            if let Some(marked) = entry.effect.marked() {
                primary.pending_marks.remove(&marked.once.key);
            }
            let stamp =
                (entry.epoch == self.epoch).then(|| Stamp { by: self.options.me, version: entry.effect.version() });
            self.ring.push(RingEntry { seq, stamp, effect: Arc::clone(&entry.effect) });
        }
        if primary.pending.is_empty() && primary.pending.capacity() > PENDING_KEPT_MAX {
            (primary.pending, primary.pending_marks) = Default::default();
        }
        self.applied = self.tail.position(point);
        let copies = primary.max_in_sync(&self.record).union(self.record.counting).len() as u8;
        while primary.waiting.front().is_some_and(|waiting| waiting.seq <= point)
            && let Some(waiting) = primary.waiting.pop_front()
        {
            let result = match waiting.answer {
                Answer::Written { version, created } => Ok(Response::Written { version, created, copies }),
                Answer::Deleted { version } => Ok(Response::Deleted { version, copies }),
                Answer::Changed { version, done, value } => Ok(Response::Changed { version, done, copies, value }),
                Answer::Batch(parts) => Ok(Response::Batch { parts, copies }),
                Answer::Refused(result) => result,
            };
            out.push(Output::Reply { request: waiting.request, result });
        }
        if let Some(Office { primary, context, .. }) = self.office(now) {
            primary.notice_soon(context);
        }
        self.release_retained();
        self.maybe_lapse(now);
        self.maybe_propose_giving(now, out);
    }

    /// When the primary's next timer is due; `None` if this replica isn't the primary.
    pub(super) fn primary_deadline(&self) -> Option<Instant> {
        let primary = self.primary.as_ref()?;
        let resend = primary.members.iter().map(|(_, member)| member.deadline()).min().unwrap_or(Instant::FAR);
        let expiry = self.table.next_deadline();
        let expiry = if expiry != Instant::FAR && self.check_writable().is_ok() { expiry } else { Instant::FAR };
        let own = primary.notice_at.min(primary.late_at).min(primary.propose_at).min(primary.giving.deadline());
        Some(own.min(resend).min(expiry))
    }

    /// Handles the primary's timers.
    pub(super) fn on_primary_timeout(&mut self, now: Instant, unix_micros: u64, out: &mut Vec<Output>) {
        let Some(Office { primary, context, table, record, applied, version_max }) = self.office(now) else { return };
        if primary.giving.deadline() <= now {
            primary.giving.give_up(now);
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
            member.on_deadline(context, table, (record, version_max), out);
        }
        let needed = record.in_sync.union(record.counting);
        let mut late = SlotSet::EMPTY;
        // Resends come before eviction, so this is set in time.
        primary.late_at = Instant::FAR;
        for (slot, member) in primary.members.iter().filter(|(slot, _)| needed.contains(*slot)) {
            match member.late_at(context) {
                at if at <= now => late = late.with(*slot),
                at => primary.late_at = primary.late_at.min(at),
            }
        }
        let is_news = !late.is_subset(primary.evicted);
        if is_news || primary.propose_at <= now {
            primary.evicted = late;
            let is_done = primary.evicted.union(primary.proposed).is_empty() && !primary.dismisses;
            if is_news {
                primary.giving.give_up(now);
            }
            primary.propose_at = if is_done { Instant::FAR } else { now + context.options.propose_after };
            self.propose(out);
        }
        self.note_rotten_scans(out);
        self.expire(now, unix_micros, out);
    }

    /// Adds an effect of this epoch to the tail.
    pub(super) fn append(&mut self, now: Instant, effect: Effect) -> Seq {
        self.version_max = self.version_max.max(effect.version());
        let (key, marked) = (effect.key().cloned(), effect.marked());
        let seq = self.tail.push(Entry { epoch: self.epoch, received: now, effect: Arc::new(effect) }).seq;
        if let (Some(primary), Some(key)) = (&mut self.primary, key) {
            primary.pending.insert(key, seq);
            primary.pending_marks.extend(marked.map(|marked| (marked.once.key, seq)));
        }
        seq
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

    /// The last uncommitted effect on `key`.
    pub(super) fn last_ordered(&self, key: &Key) -> Option<&Entry> {
        self.tail.entry(*self.primary.as_ref()?.pending.get(key)?)
    }

    /// The next version: the clock, or the last version plus one if that is higher.
    pub(super) fn next_version(&self, unix_micros: u64) -> Version {
        if !holds(Rule::VersionsRise) {
            return Version(unix_micros);
        }
        self.version_max.next().max(Version(unix_micros))
    }

    /// Whether the primary accepts writes now.
    pub(super) fn check_writable(&self) -> Result<(), Error> {
        let (copies, copies_min) = (self.record.copies(), self.options.min_copies);
        if !self.is_serving() {
            Err(self.unavailable("this node is not its primary"))
        } else if forbids(Rule::WritesNeedMinCopies, copies < usize::from(copies_min)) {
            Err(Error::TooFewCopies { copies: copies as u8, copies_min })
        } else if self.withholds_writes() {
            Err(self.unavailable("this node is giving it to another one"))
        } else if self.uncommitted() >= self.options.tail_effects_max
            || self.tail.bytes() >= self.options.tail_bytes_max
        {
            Err(Error::Busy(format!("{} has too many writes in flight", self.partition)))
        } else {
            Ok(())
        }
    }

    fn unavailable(&self, detail: &str) -> Error {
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
    pub(super) fn release_retained(&mut self) {
        let Some(primary) = &self.primary else { return };
        let needed = primary.members.iter().filter_map(|(_, member)| member.retained_from()).min();
        self.tail.drop_through(needed.map_or(self.applied.seq, |seq| seq.min(self.applied.seq)));
    }

    /// Makes learners start over if too many effects are kept for them.
    pub(super) fn maybe_lapse(&mut self, now: Instant) {
        let retained = self.tail.len() - self.uncommitted();
        if retained == 0
            || (retained <= self.options.tail_effects_max && self.tail.bytes() < self.options.tail_bytes_max / 2)
        {
            return;
        }
        let Some(Office { primary, context, applied, .. }) = self.office(now) else { return };
        for (_, member) in &mut primary.members {
            if member.retained_from().is_some_and(|from| from < applied.seq) {
                member.lapse(context);
            }
        }
        self.release_retained();
    }
}
