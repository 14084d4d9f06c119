//! The primary of a partition: it takes over, sends effects to the other copies, and commits them.
//!
//! A write enters the tail in [`Replica::append`] and leaves for the other copies in [`Replica::flush`]. Each ack leads
//! to [`Replica::advance_commit`], which applies the effects that all required copies have, and answers their clients.
//!
//! After a failover, [`Replica::become_primary`] keeps the whole tail and appends an `EpochStart`. The new primary
//! serves once that effect is committed, because then everything that its predecessor acknowledged is applied.
//!
//! | file | has |
//! |---|---|
//! | `acks` | how the answers of other copies are handled |
//! | `answers` | answers to clients that wait for a commit |
//! | `in_sync` | when copies enter or leave the in-sync set; when learners are scanned |
//! | `proposal` | such a change, until the control log has decided it |
//! | `handback` | giving the partition back to its target primary |

mod acks;
mod answers;
mod handback;
mod in_sync;
mod proposal;

use std::sync::Arc;

use jumpgate_types::api::{Error, Key, Response};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{
    Feature, Instant, NodeId, PartitionId, PartitionRecord, Position, RequestId, Seq, Slot, SlotSet, Version, limits,
};

pub(super) use self::acks::Ack;
pub(super) use self::answers::Answer;
use self::answers::WaitingAnswers;
use self::handback::Handback;
use self::proposal::Proposal;
use super::effect_log::EffectLog;
use super::merges::Merges;
use super::message::AttachId;
use super::peer_copies::{Filling, PeerCopy, Stream, StreamContext};
use super::pending::Pending;
use super::pins::Pins;
use super::salvage::Salvage;
use super::tail::{Entry, Tail};
use super::watches::Deletes;
use super::{Output, Replica, ReplicaOptions, ReplicaRole};
use crate::store::{Effect, Table};

/// See [`Replica::has_too_many_replies`].
const WAITING_REPLY_BYTES_MAX: usize = 1 << 20;

/// What only the primary of an epoch has. The parts that other files use keep their own fields private.
///
/// Invariant ([`Primary::check_invariants`]): `members` are the other copies, sorted by slot.
#[derive(Clone, Debug)]
pub(super) struct Primary {
    /// When this replica became primary.
    since: Instant,
    /// The epoch's first effect.
    epoch_start: Seq,
    /// Whether the replica took over with *leftovers*: effects of earlier epochs that weren't known to be committed.
    has_leftovers: bool,
    members: Vec<(Slot, PeerCopy)>,
    /// Whether the record that named the `members` has learners.
    has_learners: bool,
    proposal: Proposal,
    /// Nodes that are unresponsive in other partitions are expelled at once, but not before this time.
    may_expel_unresponsive_at: Instant,
    handback: Handback,
    answers: WaitingAnswers,
    pub(super) pending: Pending,
    pub(super) pins: Pins,
    pub(super) merges: Merges,
    /// Set while the primary looks for collections that have lost rows.
    pub(super) salvage: Option<Box<Salvage>>,
    /// Set once a client has watched a missing key.
    pub(super) deletes: Option<Box<Deletes>>,
    /// The last effect of the last long run, and the size of that run.
    long_run: (Seq, usize),
    /// The last effect of the last packed run.
    packed_through: Seq,
    /// Whether new effects wait for [`Replica::flush`].
    has_unsent: bool,
    /// The number of the last filling that has begun in this epoch.
    attach_last: AttachId,
    /// When the other copies are told the commit point, unless a Prepare has told them by then.
    notice_at: Instant,
    /// The next time at which a required copy counts as unresponsive, as known at the last timeout.
    late_at: Instant,
}

/// The primary's state, together with the fields of its replica that it reads. They are borrowed one by one, so that
/// the primary can change while the others are read.
struct PrimaryState<'a> {
    primary: &'a mut Primary,
    context: StreamContext<'a>,
    partition: PartitionId,
    table: &'a Table,
    record: &'a PartitionRecord,
    applied: Position,
    version_max: Version,
}

impl Primary {
    pub(super) const fn since(&self) -> Instant {
        self.since
    }

    pub(super) const fn epoch_start(&self) -> Seq {
        self.epoch_start
    }

    pub(super) const fn long_run_through(&self) -> Seq {
        self.long_run.0
    }

    pub(super) const fn packed_through(&self) -> Seq {
        self.packed_through
    }

    /// The other copies, sorted by slot.
    pub(super) fn members(&self) -> &[(Slot, PeerCopy)] {
        &self.members
    }

    /// Takes the damaged records at which scans have stopped.
    pub(super) fn take_rotten_of_scans(&mut self) -> Vec<(Key, Version)> {
        self.members.iter_mut().filter_map(|(_, member)| member.filling.as_mut()?.met_rotten.take()).collect()
    }

    /// Notes that a packed run ends with the effect `last`. No value is newer than `newest`.
    pub(super) fn note_packed_run(&mut self, last: Seq, newest: Version) {
        self.packed_through = last;
        if is_enforced(Rule::WatchesSeePackedRuns) {
            self.deletes.iter_mut().for_each(|deletes| deletes.note_any(newest));
        }
    }

    /// Notes that a run of so many `bytes` ends with the effect `last`.
    pub(super) const fn note_run_size(&mut self, last: Seq, bytes: usize) {
        if bytes > limits::LONG_BYTES {
            self.long_run = (last, bytes);
        }
    }

    /// The size of `tail`, without the last long run if that run ends by `through`. If it counted, each long run would
    /// make learners start over, or keep writes out until the learners have it.
    fn tail_bytes_besides_long_run(&self, tail: &Tail, through: Seq) -> usize {
        let (end, bytes) = self.long_run;
        tail.bytes().saturating_sub(if tail.base().seq < end && end <= through { bytes } else { 0 })
    }

    /// When the next message to another copy or to the control log is due.
    pub(super) fn deadline(&self) -> Instant {
        let resend = self.members.iter().map(|(_, member)| member.deadline()).min().unwrap_or(Instant::FAR);
        self.notice_at.min(self.late_at).min(self.proposal.resend_at()).min(self.handback.deadline()).min(resend)
    }

    /// The copy on `node`, unless `attach` belongs to an earlier filling of that copy.
    fn member_mut(&mut self, node: NodeId, attach: AttachId) -> Option<&mut PeerCopy> {
        let member = self.members.iter_mut().map(|(_, member)| member).find(|member| member.node == node)?;
        (member.attach == attach).then_some(member)
    }

    /// The number for the next filling of a learner.
    fn next_attach(&mut self) -> AttachId {
        self.attach_last.0 += 1;
        self.attach_last
    }

    fn member(&self, slot: Slot) -> Option<&PeerCopy> {
        self.members.iter().find(|(other, _)| *other == slot).map(|(_, member)| member)
    }

    /// Sets the timer after which the other copies are told the commit point, unless a Prepare has told them by then.
    fn notice_soon(&mut self, context: StreamContext<'_>) {
        if self.notice_at == Instant::FAR && !self.members.is_empty() {
            self.notice_at = context.now + context.options.commit_notice_after;
        }
    }

    /// All copies whose acks every commit needs.
    fn max_in_sync(&self, record: &PartitionRecord) -> SlotSet {
        let remaining =
            if is_enforced(Rule::EvictedCopiesAckUntilCommitted) { SlotSet::EMPTY } else { self.proposal.expelled() };
        let proposed = if is_enforced(Rule::ProposedCopiesAck) { self.proposal.added() } else { SlotSet::EMPTY };
        record.in_sync.difference(remaining).union(proposed)
    }

    /// The last effect that all required copies have acked.
    ///
    /// - Writes of this epoch need the in-sync copies and the counting learners, and `min_copies` copies in all.
    /// - Leftovers of earlier epochs need only the in-sync copies, so that reads can go on. But while the partition
    ///   has a reserve, leftovers need the counting learners, too.
    /// - Leftovers are committed together with this epoch's first effect, never before. A copy that has acked both
    ///   knows that this history is newer than any history that dropped the leftovers.
    /// - A learner's acks count only after it has confirmed its data under `record`. The primary may have missed a
    ///   record that removed the learner, and the learner has then dropped the effects that it had acked.
    fn commit_point(&self, record: &PartitionRecord, options: &ReplicaOptions, last: Seq) -> Seq {
        let me = options.me.slot;
        let acked = |slot| self.member(slot).map_or(Seq::ZERO, |member| member.matched);
        let all_acked = |slots: SlotSet| slots.without(me).iter().map(acked).min().unwrap_or(last);
        let stands =
            |slot| self.member(slot).filter(|member| member.stands_under(record.change)).map(|member| member.matched);
        let all_stand = |slots: SlotSet| {
            slots.without(me).iter().map(|slot| stands(slot).unwrap_or_default()).min().unwrap_or(last)
        };
        let point = all_acked(self.max_in_sync(record));
        let point = if is_enforced(Rule::AckAfterCopies) { point } else { last };
        let is_short = forbids(Rule::WritesNeedMinCopies, record.copies() < usize::from(options.min_copies));
        let counted = match is_short {
            true => Seq::ZERO,
            false if is_enforced(Rule::CountingLearnersAck) => all_stand(record.counting),
            false => last,
        };
        // If this primary dies, a copy of the reserve may replace it. That copy must then find the leftovers on a
        // learner.
        let others_settle = self.has_leftovers && !record.reserve.slots().is_empty();
        let settled_alone = if others_settle { Seq::ZERO } else { self.epoch_start };
        let point = point.min(counted.max(settled_alone));
        if forbids(Rule::LeftoversCommitWithEpochStart, point < self.epoch_start) { Seq::ZERO } else { point }
    }

    /// Panics if the primary contradicts itself or the tail.
    pub(super) fn check_invariants(&self, log: &EffectLog) {
        let last = log.last().seq;
        let applied = log.applied().seq;
        assert!(self.members.is_sorted_by(|(left, _), (right, _)| left < right), "members are out of order");
        for (slot, member) in &self.members {
            let (matched, sent) = (member.matched, member.sent);
            assert!(matched <= sent && sent <= last, "{slot}: {matched} ≤ {sent} ≤ {last} doesn't hold");
            assert!(
                !self.proposal.added().contains(*slot) || matched >= applied,
                "{slot} was proposed and has acked only {matched} of {applied}"
            );
        }
        self.answers.check_invariants();
        self.pending.check_invariants(log);
    }
}

impl PrimaryState<'_> {
    /// Brings the list of other copies in line with the record, and greets the new ones.
    fn update_members(self, registered: &dyn Fn(Slot) -> Option<NodeId>, out: &mut Vec<Output>) {
        let Self { primary, context, record, applied, version_max, .. } = self;
        let now = context.now;
        let me = context.options.me.slot;
        let is_changed = record.change > primary.proposal.change();
        if is_changed {
            // All proposals under an earlier change number were applied or refused.
            primary.proposal = Proposal::new(record.change);
            primary.handback = Handback::new(now);
        }
        primary.has_learners = !record.learners.is_empty();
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
    }

    /// Sends what is overdue to the other copies, and proposes to expel those that are late.
    fn on_timeout(self, out: &mut Vec<Output>) {
        let Self { primary, context, partition, table, record, applied, version_max } = self;
        let now = context.now;
        if primary.handback.deadline() <= now {
            primary.handback.give_up(now);
        }
        if primary.notice_at <= now {
            primary.notice_at = Instant::FAR;
            primary.pending.shrink();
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
        // A resend is due before a copy counts as late, so this function always runs in time to set `late_at`.
        primary.late_at = Instant::FAR;
        for (slot, member) in primary.members.iter().filter(|(slot, _)| needed.contains(*slot)) {
            match member.late_at(context) {
                at if at <= now => late = late.with(*slot),
                at => primary.late_at = primary.late_at.min(at),
            }
        }
        let is_news = !late.is_subset(primary.proposal.expelled());
        if is_news {
            primary.handback.give_up(now);
        }
        if is_news || primary.proposal.resend_at() <= now {
            primary.proposal.set_expelled(context, late);
            primary.proposal.send(context, partition, out);
        }
    }
}

impl Replica {
    /// Makes a primary's notice of its last commit due now. Returns whether one was waiting.
    pub(crate) fn hasten_commit_notice(&mut self, now: Instant) -> bool {
        let Some(PrimaryState { primary, .. }) = self.primary_state(now) else { return false };
        if primary.notice_at == Instant::FAR {
            return false;
        }
        primary.notice_at = primary.notice_at.min(now);
        true
    }

    /// Borrows the primary's state; `None` if this replica isn't the primary.
    fn primary_state(&mut self, now: Instant) -> Option<PrimaryState<'_>> {
        Some(PrimaryState {
            primary: self.primary.as_deref_mut()?,
            context: StreamContext {
                now,
                options: &self.options,
                epoch: self.epoch,
                committed: self.log.applied().seq,
                tail: self.log.tail(),
                history: self.level.has(Feature::CopyHistories).then_some(self.log.history()),
                may_be_partial: self.may_be_partial,
                level: self.level,
                verifying: &self.verifying,
                scan_permit: self.scan_permit,
            },
            partition: self.partition,
            table: &self.table,
            record: &self.record,
            applied: self.log.applied(),
            version_max: self.version_max,
        })
    }

    /// Makes this replica the primary of its epoch. It keeps its whole tail, because the former primary may have
    /// acknowledged any of these effects.
    pub(super) fn become_primary(
        &mut self,
        now: Instant,
        registered: &dyn Fn(Slot) -> Option<NodeId>,
        out: &mut Vec<Output>,
    ) {
        assert!(!self.following.is_scanning(), "{} is made primary in the middle of a scan", self.options.me);
        self.role = ReplicaRole::Primary;
        self.reserve.drop_tail();
        self.reserve.note_leading(self.epoch);
        self.log.cancel_slices();
        self.table.end_scan();
        #[cfg(any(test, feature = "sim"))]
        if !is_enforced(Rule::PrimaryKnowsIdempotencyKeys) {
            self.table.forget_recent();
        }
        self.following.stop_acking();
        let pending = Pending::of(&self.log);
        self.version_max = self.version_max.next();
        let has_leftovers = self.uncommitted() > 0;
        let effect = Arc::new(Effect::EpochStart { version: self.version_max });
        let epoch_start = self.log.push(Entry::new(self.epoch, now, effect));
        self.primary = Some(Box::new(Primary {
            since: now,
            epoch_start: epoch_start.seq,
            has_leftovers,
            members: Vec::new(),
            has_learners: false,
            proposal: Proposal::new(self.record.change),
            may_expel_unresponsive_at: now,
            handback: Handback::new(now),
            pending,
            salvage: self.begin_salvage(now),
            answers: WaitingAnswers::default(),
            pins: Pins::default(),
            merges: Merges::default(),
            deletes: None,
            long_run: (Seq::ZERO, 0),
            packed_through: Seq::ZERO,
            has_unsent: false,
            attach_last: AttachId::default(),
            notice_at: Instant::FAR,
            late_at: Instant::FAR,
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
        let Some(state) = self.primary_state(now) else { return };
        state.update_members(registered, out);
        self.advance_commit(now, out);
        self.release_retained();
        self.maybe_propose(now, out);
    }

    /// Ends this replica's time as primary, if it is one. Clients whose writes aren't committed are told that the
    /// outcome is unknown.
    pub(super) fn step_down(&mut self, out: &mut Vec<Output>) {
        // A commit may be applied only in part. If this copy goes into the reserve, it drops the unapplied effects that
        // it has ordered itself, which would leave half a run in its table. So apply the rest now. For a packed run
        // that would take too long, so the reserve is told to keep the rest instead.
        if self.primary.is_some()
            && let Some(through) = self.log.cancel_slices()
            && is_enforced(Rule::PrimariesEndTheirSlices)
        {
            match self.has_packed_run() {
                true => self.reserve.note_committed(self.log.tail().position(through)),
                false => self.apply_and_answer(through, out),
            }
        }
        let Some(mut primary) = self.primary.take() else { return };
        primary.pending.discard_rows(&self.log, &mut self.table);
        primary.answers.fail_all(self.partition, out);
        self.role = ReplicaRole::Backup;
        self.log.release_through(self.log.applied().seq, self.options.step_records, &mut self.table);
        self.table.rearm_expiry();
    }

    /// Holds `answer` back until all effects up to `seq` are committed.
    pub(super) fn answer_once_committed(&mut self, seq: Seq, request: RequestId, answer: Answer) {
        if let Some(primary) = &mut self.primary {
            primary.answers.push(seq, request, answer);
        }
    }

    /// Commits effects that all required copies have acked: applies them, answers clients, and adds them to the ring.
    fn advance_commit(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(primary) = self.primary.as_deref() else { return };
        let point = primary.commit_point(&self.record, &self.options, self.log.last().seq);
        if point <= self.log.applied().seq || self.log.unapplied().is_some() {
            return;
        }
        self.apply_slice(now, point, out);
    }

    /// Goes on with a commit that was too large for one step.
    pub(super) fn go_on_applying(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.apply_slice(now, self.log.applied().seq, out);
        self.advance_commit(now, out);
        self.maybe_propose(now, out);
    }

    /// Applies the committed effects through `point`, or as many of them as fit into one slice, and answers their clients.
    fn apply_slice(&mut self, now: Instant, point: Seq, out: &mut Vec<Output>) {
        let point = self.log.slice_through(now, point, self.primary.is_some(), self.epoch, self.options.step_records);
        self.apply_and_answer(point, out);
        if let Some(PrimaryState { primary, context, .. }) = self.primary_state(now) {
            primary.notice_soon(context);
            // Clients wait for the backups' disks. A timer won't do: the runtime lets a shard's timers rest in between.
            if context.options.commit_notice_after.is_zero() {
                primary.members.iter_mut().for_each(|(_, member)| member.maybe_tell_commit(context, out));
            }
        }
        self.release_retained();
        self.maybe_lapse(now);
        self.maybe_propose_handback(now, out);
    }

    /// Applies the committed effects through `point`, and answers the clients that wait for them.
    fn apply_and_answer(&mut self, point: Seq, out: &mut Vec<Output>) {
        let Some(primary) = self.primary.as_deref_mut() else { return };
        if point == self.log.last().seq {
            primary.pending.clear_keys();
        }
        self.log.apply_as_primary(point, self.epoch, self.options.me, |position, entry| {
            primary.pending.remove(position.seq, &entry.effect, &mut self.table);
            self.table.apply(entry.received, &entry.effect);
            self.tap.note(position, entry.received, &entry.effect);
        });
        // With other copies, the notice of the commit does that, so that a busy partition keeps its maps for a while.
        if primary.members.is_empty() {
            primary.pending.shrink();
        }
        let copies = primary.max_in_sync(&self.record).union(self.record.counting).len() as u8;
        primary.answers.send_through(point, copies, out);
    }

    /// Handles the primary's timers.
    pub(super) fn on_primary_timeout(&mut self, now: Instant, unix_micros: u64, out: &mut Vec<Output>) {
        let Some(state) = self.primary_state(now) else { return };
        state.on_timeout(out);
        self.note_rotten_scans(out);
        self.maybe_salvage(now, unix_micros, out);
        self.expire(now, unix_micros, out);
    }

    /// Appends `effect` to the tail. If it replaces the head of a collection, the drop of that collection's rows
    /// follows. The effect's time to live counts from `received`. Returns the number of the last appended effect.
    pub(super) fn append(&mut self, received: Instant, effect: Effect) -> Seq {
        let dropped = self.ordered().dropped_by(std::iter::once(&effect));
        self.append_alone(received, effect);
        if !dropped.is_empty() {
            self.append_drops(received, dropped);
        }
        self.log.last().seq
    }

    /// Appends `effect` to the tail, without the drops that [`Self::append`] adds.
    #[inline]
    pub(super) fn append_alone(&mut self, received: Instant, effect: Effect) {
        self.append_entry(Entry::new(self.epoch, received, Arc::new(effect)));
    }

    /// [`Self::append_alone`] for an effect that has its entry.
    pub(super) fn append_entry(&mut self, entry: Entry) {
        let (effect, newest) = (&*entry.effect, self.version_max);
        self.version_max = newest.max(effect.version());
        if let Effect::Delete { key, .. } | Effect::Evict { key, .. } = effect
            && !effect.is_drop()
        {
            self.note_delete(key, newest);
        }
        if let Some(primary) = &mut self.primary {
            primary.salvage.iter_mut().for_each(|salvage| salvage.note(effect));
            primary.pending.insert(self.log.last().seq.next(), effect);
        }
        self.log.push(entry);
    }

    /// Answers a request that has ordered no change. If the answer rests on an uncommitted effect (`is_pending`), it
    /// waits until the whole present tail is committed. That keeps answers in order, and takes at most a round trip.
    pub(super) fn refuse(
        &mut self,
        request: RequestId,
        result: Result<Response, Error>,
        is_pending: bool,
        out: &mut Vec<Output>,
    ) {
        let seq = self.log.last().seq;
        match &mut self.primary {
            Some(primary) if is_pending => primary.answers.push(seq, request, Answer::Refused(result)),
            _ => out.push(Output::Reply { request, result }),
        }
    }

    /// The size of the replies to reads that wait for the commit of a write that they have seen.
    #[must_use]
    pub fn waiting_reply_bytes(&self) -> usize {
        self.primary.as_ref().map_or(0, |primary| primary.answers.read_bytes())
    }

    /// Whether runs must wait until some of [those replies](Self::waiting_reply_bytes) are sent. Otherwise the readers of one large
    /// key would fill the process while a backup stalls.
    pub(super) fn has_too_many_replies(&self) -> bool {
        forbids(Rule::WaitingRepliesAreBounded, self.waiting_reply_bytes() > WAITING_REPLY_BYTES_MAX)
    }

    /// Whether a run that needs the uncommitted effects must wait for a commit before it is drafted.
    #[must_use]
    pub fn holds_back_runs(&self) -> bool {
        self.has_packed_run() || self.has_too_many_replies()
    }

    /// The version for the next write: the clock's time, or the highest known version plus one if that is higher.
    pub(super) fn next_version(&self, unix_micros: u64) -> Version {
        let floor = if is_enforced(Rule::VersionsRise) { self.version_max.next() } else { Version::ZERO };
        floor.max(Version(unix_micros))
    }

    /// Whether this is a primary that has as many uncommitted effects, or bytes of them, as it may.
    #[must_use]
    #[inline]
    pub fn has_full_tail(&self) -> bool {
        self.primary.as_deref().is_some_and(|primary| {
            let bytes = primary.tail_bytes_besides_long_run(self.log.tail(), self.log.applied().seq);
            self.uncommitted() >= self.options.tail_effects_max || bytes >= self.options.tail_bytes_max
        })
    }

    /// Whether this is a primary that waits for the commit of about `bytes` or more, among which is no large change.
    #[must_use]
    pub fn is_committing(&self, bytes: usize) -> bool {
        self.is_primary()
            && self.uncommitted() > 0
            && self.log.tail().bytes() >= bytes
            && !self.is_behind_large_change()
    }

    /// Whether this is a primary that waits for the commit of `count` rows or more, among which is no large change.
    #[must_use]
    #[inline]
    pub fn is_committing_rows(&self, count: usize) -> bool {
        self.primary.as_ref().is_some_and(|it| it.pending.changed_rows() >= count) && !self.is_behind_large_change()
    }

    /// Whether this is a primary that takes no write until it has committed or applied earlier ones.
    #[must_use]
    pub fn awaits_commits(&self) -> bool {
        self.has_full_tail() || self.is_primary() && self.log.unapplied().is_some() && !self.has_packed_run()
    }

    /// Whether the primary accepts writes now.
    pub(super) fn check_writable(&self) -> Result<(), Error> {
        let copies = self.record.copies();
        let copies_min = self.options.min_copies;
        let unavailable = |detail: &str| Error::Unavailable { partition: self.partition, detail: detail.to_owned() };
        if !self.is_serving() {
            Err(unavailable("this node is not its primary"))
        } else if forbids(Rule::WritesNeedMinCopies, copies < usize::from(copies_min)) {
            Err(Error::TooFewCopies { copies: copies as u8, copies_min })
        } else if self.has_packed_run() {
            Err(Error::Busy(format!("{} is applying a large change", self.partition)))
        } else if self.withholds_writes() {
            Err(unavailable("this node is giving it to another one"))
        } else if self.has_full_tail() {
            Err(Error::Busy(format!("{} has too many writes in flight", self.partition)))
        } else {
            Ok(())
        }
    }

    /// The number of effects that aren't known to be committed.
    #[must_use]
    pub fn uncommitted(&self) -> usize {
        self.log.uncommitted()
    }

    /// Drops applied effects that no learner needs.
    fn release_retained(&mut self) {
        let Some(primary) = &self.primary else { return };
        let needed = primary.members.iter().filter_map(|(_, member)| member.retained_from()).min();
        let applied = self.log.applied().seq;
        let through = needed.map_or(applied, |seq| seq.min(applied));
        self.log.release_through(through, self.options.step_records, &mut self.table);
    }

    /// Makes learners start over if the effects that are kept for them take too much memory.
    fn maybe_lapse(&mut self, now: Instant) {
        let Some(primary) = &self.primary else { return };
        let bytes = primary.tail_bytes_besides_long_run(self.log.tail(), self.log.last().seq);
        if bytes < self.options.tail_bytes_max / 2 || self.log.tail().len() == self.uncommitted() {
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

    /// Notes that new effects wait for [`Replica::flush`], which sends many writes in one message to each copy. If no
    /// other copy is required, the effects are committed at once.
    pub(super) fn stream_soon(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.advance_commit(now, out);
        self.maybe_lapse(now);
        if let Some(primary) = &mut self.primary {
            primary.has_unsent = true;
        }
    }

    /// Whether the copy in `slot` hasn't acked a long Prepare, which is sent again only after a second.
    #[must_use]
    pub fn awaits_long_ack(&self, slot: Slot) -> bool {
        let mut members = self.primary.iter().flat_map(|primary| &primary.members);
        members.any(|(_, member)| member.node.slot == slot && member.lacks_long_prepare())
    }

    /// Sends the unacked effects to `slot` again after the usual time, because its connection has broken.
    pub fn resend_soon(&mut self, now: Instant, slot: Slot) {
        let members = self.primary.iter_mut().flat_map(|primary| &mut primary.members);
        for (_, member) in members.filter(|(_, member)| member.node.slot == slot) {
            member.resend_at = member.resend_at.min(now + self.options.resend_after);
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
        self.primary.as_ref().map_or(self.following.owes_ack(), |primary| primary.has_unsent)
    }

    /// Sends a primary's new effects, or the ack that a backup owes. Call it once after a series of inputs: then all
    /// their writes share one message to each copy, and one ack. It must be called before the shard waits for more
    /// input.
    pub fn flush(&mut self, now: Instant, out: &mut Vec<Output>) {
        if let Some(PrimaryState { primary, context, .. }) = self.primary_state(now) {
            if std::mem::take(&mut primary.has_unsent) {
                primary.members.iter_mut().for_each(|(_, member)| member.advance(context, out));
            }
        } else {
            self.following.flush(self.epoch, self.log.applied().seq, out);
        }
    }
}
