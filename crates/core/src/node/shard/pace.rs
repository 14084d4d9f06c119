//! Slows down writes and fills, so that they don't exceed the room of the processes that get them.
//!
//! A process's *room* is the memory that it has left below its real limit, and the *pace* is how fast the primaries may use
//! that room up (`node/room.rs`). A write or a fill that is ahead of the pace waits. A fill isn't begun at all if the whole
//! copy wouldn't fit, because a part of a copy is of no use.
//!
//! A pop adds no data, but its job is replicated as a stored reply and as a hold, and travels to the client's node. So writes
//! with long replies keep to the pace, too.
//!
//! Large overwrites and large forwarded requests take memory only while they are under way. They keep to the pace as well, but
//! get most of their cost back with their answer, unless room is short. So the pace mainly limits how many are under way.
//!
//! Near the real limit even small overwrites keep to the pace. A value of another size takes new pages, and the old ones are free only
//! after a defragmentation.

use std::time::Duration;

use jumpgate_commands::run::Outcome;
use jumpgate_types::api::{Error, Operation};
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Instant, RequestId, Slot, SlotSet, limits};
use jumpgate_types::redis::{Attempt, Reply};

use super::ShardCore;
use super::context::Context;
use super::in_flight::{InFlightRequests, Origin, RoomWait, Work};
use crate::node::View;
use crate::node::room::COST_MAX;
use crate::replica::Replica;
use crate::store::RECORD_OVERHEAD_BYTES;

/// How far large writes and fills may be ahead of the pace.
const AHEAD: Duration = Duration::from_millis(50);
/// How far writes with long replies may be ahead. They go first, or clients that keep overwriting would stop a queue.
const POPS_AHEAD: Duration = AHEAD.saturating_mul(2);
/// How far small writes may be ahead of the pace. A large write can't move the pace that far, so locks and jobs never
/// wait because of a large write.
const SMALL_AHEAD: Duration = POPS_AHEAD.saturating_add(COST_MAX);
const SMALL_BYTES_MAX: u64 = 4 << 10;
/// Larger requests and overwrites keep to the pace, like all writes that add data.
pub(super) const UNPACED_BYTES_MAX: u64 = 64 << 10;
/// Refunds let such requests go faster than the pace: once for each so many bytes of their receiver's room, and at most
/// [`SPEEDUP_MAX`] times. Values of another size may take new pages, which the receiver must have the time to report.
const SPEEDUP_ROOM_BYTES: u64 = 16 << 20;
const SPEEDUP_MAX: u64 = 8;
/// A write whose replies are longer than this keeps to the pace.
const SHORT_REPLY_BYTES_MAX: usize = 16 << 10;
/// How often an outcome may contain the bytes of its reply: as the reply, as a hold, in another list, and in a message.
const REPLY_COPIES_MAX: usize = 4;
/// A write with a long reply that moves no more than this waits only for the pace, never for room. So ordinary queues
/// always drain.
const MODEST_BYTES_MAX: u64 = 512 << 10;
/// Room is *tight* for a write that moves more than this part of the largest allowed write. If several primaries began
/// such writes at once, they might exceed the room.
const TIGHT_PART: u64 = 4;
/// When room is tight, the nodes alternate by the time of day, in time slots of this length. A node begins one such
/// write in the first half of its time slot, so the next node has heard of that write before it begins its own.
const TIGHT_SLOT: Duration = Duration::from_millis(200);
/// A gateway may drop a reply that takes more than this part of the largest allowed write, and fetch it again when it
/// has room.
const DROPPED_PART: u64 = 64;
/// The time that a gateway needs to fetch a dropped reply again. A plain pop that began with less time left could lose
/// its job.
const LONG_REPLY_NEEDS: Duration = Duration::from_millis(750);
/// A shard adds up this many bytes before it tells the other shards. Otherwise all cores would write to one cache line
/// for each small write.
const UNCOUNTED_BYTES_MAX: u64 = 16 << 10;
/// The least pause of a write or fill that waits for the pace, so that many of them go on together.
const PAUSE: Duration = Duration::from_millis(10);
/// The pause of a run that was too large for a process's room: long enough for a new report of that room. An earlier draft
/// would get a report that still counts the last one.
const ROOM_PAUSE: Duration = Duration::from_millis(150);
/// Freed memory has returned after this time, so no run waits longer for room.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(2);
/// A node that has lacked the room for a pop is asked for it this long. A worker that still wants the job asks again meanwhile.
const CRAMPED_FOR: Duration = Duration::from_secs(2);
/// How often a shard checks again whether a learner has room for a whole copy.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// After a limit was raised, all nodes have measured and told how full they are within this time.
const REPORTS_WITHIN: Duration = Duration::from_secs(1);

/// The bytes that a shard hasn't counted against the pace yet, and when its delayed writes and fills are tried again.
#[derive(Debug)]
pub(super) struct Pace {
    /// The bytes sent to each slot that the other shards don't know of yet.
    uncounted: [u64; limits::NODES_MAX],
    writes_at: Instant,
    fills_at: Instant,
    /// The earliest time for the next write for which room is tight.
    tight_reply_at: Instant,
    refunds: Vec<Refund>,
    /// See [`Pace::cramped`], and until when that holds.
    cramped: (SlotSet, Instant),
    /// Until then, a node's report that it is short of memory may be from before its limit was raised.
    reports_at: Instant,
}

/// What a request will give back to the pace for the node in `slot`, once it is answered.
#[derive(Debug)]
struct Refund {
    request: RequestId,
    slot: Slot,
    cost: Duration,
    /// By this time the pace has caught up with the request, and nothing is left to give back.
    lapses_at: Instant,
}

impl Pace {
    pub(super) const fn new() -> Self {
        Self {
            uncounted: [0; limits::NODES_MAX],
            writes_at: Instant::FAR,
            fills_at: Instant::FAR,
            tight_reply_at: Instant::ZERO,
            refunds: Vec::new(),
            cramped: (SlotSet::EMPTY, Instant::FAR),
            reports_at: Instant::ZERO,
        }
    }

    pub(super) fn due_at(&self) -> Instant {
        self.writes_at.min(self.fills_at).min(self.cramped.1)
    }

    /// The nodes that have lately lacked the room for the pop of a large job. They take back what their clients have borrowed.
    /// Otherwise such a node could stay just below its guard for ever, and the job in its queue.
    pub(super) const fn cramped(&self) -> SlotSet {
        self.cramped.0
    }

    /// Forgets the [cramped](Self::cramped) nodes when their time is over.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if take_if_due(&mut self.cramped.1, now) {
            self.cramped.0 = SlotSet::EMPTY;
        }
    }

    /// Notes that the limits for data of the other nodes were probably raised.
    pub(super) fn note_raised_limit(&mut self, now: Instant) {
        self.reports_at = now + REPORTS_WITHIN;
    }

    /// Whether the nodes' reports may be older than their limits.
    pub(super) fn may_have_old_reports(&self, now: Instant) -> bool {
        now < self.reports_at
    }

    /// Schedules a retry for a write that waits for new reports. Those bring a new view, unless they say the same.
    pub(super) fn await_reports(&mut self) {
        self.writes_at = self.writes_at.min(self.reports_at);
    }

    /// Whether the writes that wait for the pace should be retried now. A write that is still too early sets a new time.
    pub(super) fn take_writes_due(&mut self, now: Instant) -> bool {
        take_if_due(&mut self.writes_at, now)
    }

    /// Like [`Self::take_writes_due`], for fills.
    pub(super) fn take_fills_due(&mut self, now: Instant) -> bool {
        take_if_due(&mut self.fills_at, now)
    }

    /// Whether a write that adds `bytes` on `holders` is ahead of the pace. If so, a retry is scheduled.
    pub(super) fn must_wait(&mut self, now: Instant, holders: SlotSet, bytes: u64, view: &View) -> bool {
        self.is_ahead(now, holders, if bytes <= SMALL_BYTES_MAX { SMALL_AHEAD } else { AHEAD }, view)
    }

    /// Whether `work` pauses for room, or is known as a large write to `replica` and is ahead of the pace. If so, a retry is
    /// scheduled, and the run needn't be drafted again meanwhile.
    #[inline]
    pub(super) fn must_wait_again(&mut self, now: Instant, work: &Work, replica: &Replica, view: &View) -> bool {
        self.is_paused(now, work)
            || u64::from(work.paced_bytes) > UNPACED_BYTES_MAX && self.is_ahead(now, replica.holders(), AHEAD, view)
    }

    /// Whether `work` pauses for room. If so, a retry is scheduled.
    #[inline]
    pub(super) fn is_paused(&mut self, now: Instant, work: &Work) -> bool {
        let is_paused = now < work.room_wait.paused_until;
        if is_paused {
            self.writes_at = self.writes_at.min(work.room_wait.paused_until);
        }
        is_paused
    }

    fn is_ahead(&mut self, now: Instant, holders: SlotSet, ahead: Duration, view: &View) -> bool {
        let at = paced_at(now, holders, ahead, view);
        self.writes_at = self.writes_at.min(at.unwrap_or(Instant::FAR));
        at.is_some()
    }

    /// Whether `work` is a write to `replica` whose long reply must wait: for the pace, for room, or until the clients of its
    /// node have read earlier replies. If so, a retry is scheduled.
    pub(super) fn must_hold_back(&mut self, now: Instant, work: &Work, replica: &Replica, context: &Context) -> bool {
        if work.moved_bytes == 0 {
            return false;
        }
        let view = &context.view;
        let askers = askers(work, view);
        let bytes = u64::from(work.moved_bytes);
        let nodes = replica.holders().union(askers);
        if bytes > MODEST_BYTES_MAX {
            let is_cramped = |slot: &Slot| bytes > view.rooms.write_bytes_max(SlotSet::EMPTY.with(*slot));
            let cramped: SlotSet = nodes.iter().filter(is_cramped).collect();
            if forbids(Rule::PopsRecallLoans, !cramped.is_empty()) {
                self.cramped = (self.cramped.0.union(cramped), now + CRAMPED_FOR);
            }
            let lacks_room = !cramped.is_empty() || view.rooms.has_unread_replies(askers);
            if lacks_room || is_tight(bytes, nodes, view) && !self.has_tight_slot(now, context) {
                self.writes_at = self.writes_at.min(now + TIGHT_SLOT / 8);
                return true;
            }
        }
        self.is_ahead(now, nodes, POPS_AHEAD, view)
    }

    /// Whether it is the first half of this node's [`TIGHT_SLOT`], and the shard hasn't used it yet. If the nodes' clocks
    /// differ, their time slots merely overlap.
    fn has_tight_slot(&self, now: Instant, context: &Context) -> bool {
        let half = context.run_clock(now).unix_micros / (TIGHT_SLOT.as_micros() as u64 / 2);
        let owner = context.view.up.iter().nth((half / 2) as usize % context.view.up.len().max(1));
        half.is_multiple_of(2) && owner == Some(context.view.me.slot) && now >= self.tight_reply_at
    }

    /// Counts the long reply of `work`, if it has one. The reply counts twice, because it also takes room on its way.
    pub(super) fn spend_for_reply(&mut self, now: Instant, work: &Work, replica: &Replica, view: &View) {
        if work.moved_bytes > 0 {
            let nodes = replica.holders().union(askers(work, view));
            let bytes = u64::from(work.moved_bytes);
            // Only a tight write uses up the time slot. Otherwise a busy queue of smaller jobs would leave it none.
            if is_tight(bytes, nodes, view) {
                self.tight_reply_at = now + TIGHT_SLOT / 2;
            }
            nodes.iter().for_each(|slot| self.spend(now, slot, 2 * bytes, view));
        }
    }

    /// Counts `bytes` that the node in `slot` gets.
    pub(super) fn spend(&mut self, now: Instant, slot: Slot, bytes: u64, view: &View) {
        let uncounted = &mut self.uncounted[slot.index()];
        *uncounted += bytes;
        if *uncounted >= UNCOUNTED_BYTES_MAX {
            view.rooms.spend(now, slot, std::mem::take(uncounted), view.up.len());
        }
    }

    /// Notes that `request` has just spent `bytes` for `nodes`, of which only `added_bytes` stay there after its answer.
    #[inline]
    pub(super) fn expect_refund(
        &mut self,
        request: RequestId,
        nodes: SlotSet,
        bytes: u64,
        added_bytes: u64,
        view: &View,
    ) {
        if bytes <= added_bytes + UNPACED_BYTES_MAX {
            return;
        }
        self.refunds.extend(nodes.iter().map(|slot| {
            let speedup = (view.rooms.bytes(slot) / SPEEDUP_ROOM_BYTES).clamp(1, SPEEDUP_MAX);
            let staying_bytes = added_bytes + (bytes - added_bytes) / speedup;
            let [whole, staying] = [bytes, staying_bytes].map(|bytes| view.rooms.cost(slot, bytes, view.up.len()));
            let lapses_at = view.rooms.paced_until(SlotSet::EMPTY.with(slot));
            Refund { request, slot, cost: whole.saturating_sub(staying), lapses_at }
        }));
    }

    pub(super) const fn has_refunds(&self) -> bool {
        !self.refunds.is_empty()
    }

    /// Pays the refunds of the requests that are no longer `in_flight`. Returns whether waiting writes should be retried.
    #[inline]
    pub(super) fn pay_refunds(&mut self, now: Instant, in_flight: &InFlightRequests, view: &View) -> bool {
        let before = self.refunds.len();
        for refund in self.refunds.extract_if(.., |refund| !in_flight.contains(refund.request)) {
            view.rooms.refund(refund.slot, refund.cost.min(refund.lapses_at.since(now)));
        }
        self.refunds.len() < before && self.writes_at != Instant::FAR
    }

    /// The learners that `replica` may not send a chunk now, because they are `unfit` or the pace forbids it. If there are
    /// any, a new check is scheduled.
    pub(super) fn waiting_learners(&mut self, now: Instant, replica: &Replica, unfit: SlotSet, view: &View) -> SlotSet {
        let learners = if replica.is_primary() { replica.record().learners } else { SlotSet::EMPTY };
        if learners.is_empty() {
            return learners;
        }
        let mut without_room = unfit;
        let mut look_at = if without_room.is_empty() { Instant::FAR } else { now + LOOK_EVERY };
        for slot in learners.iter() {
            if let Some(at) = paced_at(now, SlotSet::EMPTY.with(slot), AHEAD, view) {
                without_room.insert(slot);
                look_at = look_at.min(at);
            }
        }
        self.fills_at = self.fills_at.min(look_at);
        without_room
    }
}

impl Work {
    /// Notes what the `outcome` of its draft would cost on `holders`.
    #[inline]
    pub(super) fn note_draft(&mut self, outcome: &Outcome, holders: SlotSet, view: &View) {
        (self.moved_bytes, self.paced_bytes) = (moved_bytes(outcome), paced_bytes(outcome, holders, view));
    }
}

impl ShardCore {
    /// Lets a write wait whose long reply is held back. If too little of its time is left, it is refused instead, so that its
    /// client knows that nothing has happened.
    pub(super) fn wait_or_refuse(&mut self, now: Instant, work: Box<Work>) {
        let needs = if u64::from(work.moved_bytes) > MODEST_BYTES_MAX { LONG_REPLY_NEEDS } else { COST_MAX + AHEAD };
        if now + needs < work.deadline {
            return self.wait(work);
        }
        let detail = "its long reply has waited for memory, or for other clients to read theirs".to_owned();
        self.outbox.reply(work.origin, Err(Error::DeadlineBefore(detail)));
    }
}

/// The wait of `work`, whose draft was `begun` at that time and has lacked room. It has no pause if the time is too short for that
/// and another draft.
pub(super) fn next_room_wait(now: Instant, begun: Instant, work: &Work) -> RoomWait {
    // Not since the request began: a long one takes a second to arrive, and only then is the memory for that freed.
    let since = work.room_wait.since.min(now);
    let has_time = now + 2 * (ROOM_PAUSE + now.since(begun)) < work.deadline.min(since + ROOM_WAIT_MAX);
    RoomWait { since, paused_until: if has_time { now + ROOM_PAUSE } else { now } }
}

/// Whether `work`, whose draft was `begun` at that time, has too little time left for its gateway to drop the long reply and
/// fetch it again.
pub(super) fn is_late_for_its_reply(begun: Instant, work: &Work, view: &View) -> bool {
    let bytes = u64::from(work.moved_bytes);
    bytes > MODEST_BYTES_MAX
        && begun + LONG_REPLY_NEEDS >= work.deadline
        && bytes > view.rooms.write_bytes_max(askers(work, view)) / DROPPED_PART
}

/// Whether a write that moves `bytes` on `nodes` needs a [`TIGHT_SLOT`].
fn is_tight(bytes: u64, nodes: SlotSet, view: &View) -> bool {
    bytes > MODEST_BYTES_MAX.max(view.rooms.write_bytes_max(nodes) / TIGHT_PART)
}

/// The nodes that may get the answer to `work`. A request that came through the leader doesn't name its gateway, so any node
/// may get the answer to a first attempt. A repeat counts only for its sender: if it were refused for another node's sake,
/// its outcome would stay unknown.
fn askers(work: &Work, view: &View) -> SlotSet {
    let is_detoured = work.hops > 1 && matches!(work.request.operation, Operation::Run(Attempt::First, _));
    match work.origin {
        Origin::Client(_) => SlotSet::EMPTY.with(view.me.slot),
        Origin::Peer { node, .. } if is_detoured => view.up.with(node.slot),
        Origin::Peer { node, .. } => SlotSet::EMPTY.with(node.slot),
    }
}

/// When more may be sent to `slots`; `None` if that is now. The sender may be `ahead` of the pace.
fn paced_at(now: Instant, slots: SlotSet, ahead: Duration, view: &View) -> Option<Instant> {
    let until = view.rooms.paced_until(slots);
    forbids(Rule::PrimariesKeepPace, until > now + ahead).then(|| (until - ahead).max(now + PAUSE))
}

/// Whether the timer `at` is due. If so, it is cleared.
fn take_if_due(at: &mut Instant, now: Instant) -> bool {
    let is_due = now >= *at;
    if is_due {
        *at = Instant::FAR;
    }
    is_due
}

/// The bytes of `outcome` that count against the pace as data on `holders`.
#[inline]
fn paced_bytes(outcome: &Outcome, holders: SlotSet, view: &View) -> u32 {
    let is_large = forbids(Rule::OverwritesKeepPace, outcome.written_bytes > UNPACED_BYTES_MAX);
    let mut bytes = outcome.added_bytes.max(if is_large { outcome.written_bytes } else { 0 });
    if forbids(Rule::RewritesKeepPaceNearLimit, view.rooms.is_any_strained(holders)) {
        // Also a record that only loses members, or gets another name or an expiry, is stored anew. A hold lasts only a moment.
        let lasting = outcome.changes.iter().filter(|(key, _)| !key.is_hold());
        let sizes = lasting.filter_map(|(key, state)| Some(key.as_bytes().len() + state.record.as_ref()?.value.len()));
        let record_bytes = sizes.map(|bytes| (bytes + RECORD_OVERHEAD_BYTES) as u64).sum();
        bytes = bytes.max(outcome.written_bytes).max(record_bytes);
    }
    bytes.try_into().unwrap_or(u32::MAX)
}

/// What `outcome` moves because of its reply, if it is a write with a long one, and otherwise 0. A transaction of many large `SET`s has
/// a long reply, too, but its values are paced as data.
#[inline]
fn moved_bytes(outcome: &Outcome) -> u32 {
    if outcome.bytes <= SHORT_REPLY_BYTES_MAX || outcome.changes.is_empty() && outcome.pieces.is_empty() {
        return 0;
    }
    match outcome.replies.iter().map(Reply::bytes).sum() {
        0..=SHORT_REPLY_BYTES_MAX => 0,
        reply_bytes => outcome.bytes.min(REPLY_COPIES_MAX * reply_bytes).try_into().unwrap_or(u32::MAX),
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_commands::edit::State;
    use jumpgate_types::api::Request;

    use super::*;
    use crate::node::Path;

    #[test]
    fn a_pop_moves_all_of_its_outcome_and_a_transaction_not_its_values() {
        let moved = |reply, bytes| {
            let changes = vec![("key".parse().expect("a key"), State::default())];
            moved_bytes(&Outcome { replies: vec![reply], changes, bytes, ..Outcome::default() })
        };
        assert_eq!(moved(Reply::OK, 50 << 20), 0);
        assert_eq!(moved(Reply::text("j".repeat(8 << 20)), 16 << 20), 16 << 20);
        assert!(moved(Reply::List(vec![Reply::OK; 5000]), 50 << 20) < 2 << 20);
    }

    fn at(ms: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(ms)
    }

    /// A request of this timeout, whose first draft has lacked room at 1,000 ms.
    fn lacking_room(timeout_ms: u32) -> Work {
        let request = Request::new(Operation::Batch(Vec::new()), timeout_ms);
        let work = Work::new(Origin::Client(RequestId(1)), request, at(timeout_ms.into()), Path::Direct);
        Work { room_wait: next_room_wait(at(1000), at(600), &work), ..*work }
    }

    #[test]
    fn a_run_that_lacks_room_keeps_its_pause_when_other_writes_are_retried() {
        let (mut pace, work) = (Pace { writes_at: at(1010), ..Pace::new() }, lacking_room(10_000));
        assert!(pace.take_writes_due(at(1010)) && pace.is_paused(at(1010), &work));
        assert_eq!(pace.due_at(), at(1150));
        assert!(!pace.is_paused(at(1150), &work));
    }

    #[test]
    fn a_run_waits_for_room_from_its_first_lack_on_and_within_its_timeout() {
        let pauses = |work: &Work, ms| next_room_wait(at(ms), at(ms), work).paused_until > at(ms);
        assert_eq!([2600, 2700].map(|ms| pauses(&lacking_room(10_000), ms)), [true, false]);
        assert_eq!([1100, 1200].map(|ms| pauses(&lacking_room(1500), ms)), [true, false]);
    }
}
