//! Giving a partition back to its target primary.
//!
//! ```text
//! calm for a while ─▶ accepts no new writes ─▶ all is committed and told ─▶ proposes it ─▶ the record names the new primary
//!                         │ (writes wait in the shard, reads go on)           │
//!                         └────── no decision in time ◀───────────────────────┘ ─▶ accepts writes again, tries again later
//! ```
//!
//! The primary stops taking writes first, so no write is cut off and no client is told `unknown`. The control log may
//! still apply a proposal after the primary has given up. That ends this primary's epoch like any failover.

use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{InSyncChange, Instant, Slot};

use super::{Primary, PrimaryState};
use crate::replica::peer_copies::Stream;
use crate::replica::{Output, Replica};

/// A partition is given back when its record hasn't changed for this long. While nodes come and go, more changes
/// follow, and each costs clients some milliseconds.
const CALM_FOR: Duration = Duration::from_secs(1);
/// How long new writes may wait. A log entry takes some milliseconds, or some heartbeats while the leader changes.
const GIVES_UP_AFTER: Duration = Duration::from_millis(500);
/// The pause before a stopping node tries again.
const HURRIED_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// The pause before another attempt.
const AGAIN_AFTER: Duration = Duration::from_secs(2);

/// How far a primary is with giving its partition back.
#[derive(Clone, Debug)]
pub(crate) struct Handback {
    /// The earliest time of the next attempt. `hurried_not_before` is the same for a stopping node.
    not_before: Instant,
    hurried_not_before: Instant,
    under_way: Option<UnderWay>,
}

#[derive(Clone, Debug)]
struct UnderWay {
    to: Slot,
    is_proposed: bool,
    gives_up_at: Instant,
}

impl Handback {
    /// The state after a new record, which has decided all proposals. The partition must be calm again before the next
    /// attempt.
    pub(crate) fn new(now: Instant) -> Self {
        Self { not_before: now + CALM_FOR, hurried_not_before: now, under_way: None }
    }

    /// Whether new writes must wait.
    pub(crate) const fn is_under_way(&self) -> bool {
        self.under_way.is_some()
    }

    /// When the attempt must have succeeded.
    pub(crate) fn deadline(&self) -> Instant {
        self.under_way.as_ref().map_or(Instant::FAR, |under_way| under_way.gives_up_at)
    }

    /// Begins an attempt to give the partition to `to`.
    fn begin(&mut self, now: Instant, to: Slot) {
        self.under_way = Some(UnderWay { to, is_proposed: false, gives_up_at: now + GIVES_UP_AFTER });
    }

    /// The successor to propose, once in each attempt.
    fn poll_proposal(&mut self) -> Option<Slot> {
        let under_way = self.under_way.as_mut().filter(|under_way| !under_way.is_proposed)?;
        under_way.is_proposed = true;
        Some(under_way.to)
    }

    /// Ends a failed attempt. New writes are accepted again.
    pub(crate) fn give_up(&mut self, now: Instant) {
        let hurried_not_before = now + HURRIED_AGAIN_AFTER;
        *self = Self { not_before: now + AGAIN_AFTER, hurried_not_before, under_way: None };
    }
}

impl Primary {
    /// Whether the copy in `slot` follows this primary without gaps.
    fn follows(&self, slot: Slot) -> bool {
        self.member(slot).is_some_and(|member| !member.is_learner() && member.stream == Stream::Flowing)
    }
}

impl Replica {
    /// Whether this primary is giving the partition back and accepts no new writes.
    #[must_use]
    pub fn is_giving_back(&self) -> bool {
        self.primary.as_ref().is_some_and(|primary| primary.handback.is_under_way())
    }

    /// Whether new writes must wait, because the partition is being given back or a packed run isn't applied yet.
    #[must_use]
    pub fn withholds_writes(&self) -> bool {
        forbids(Rule::NoWritesWhileGivingBack, self.is_giving_back()) || self.has_packed_run()
    }

    /// When this primary may next give the partition back; `None` while other changes are open. `hurried` is for
    /// stopping nodes.
    #[must_use]
    pub fn may_give_back_at(&self, hurried: bool) -> Option<Instant> {
        let primary = self.primary.as_ref().filter(|primary| primary.proposes_nothing() && self.is_serving())?;
        let Handback { not_before, hurried_not_before, .. } = primary.handback;
        // Finish the salvage first, because the next primary wouldn't know that collections may lack rows.
        if hurried { Some(hurried_not_before) } else { primary.salvage.is_none().then_some(not_before) }
    }

    /// Begins to give the partition to `to`: the target primary, or any in-sync node if this one is stopping
    /// (`hurried`). Returns whether that is possible now.
    pub fn give_back(&mut self, now: Instant, to: Slot, hurried: bool, out: &mut Vec<Output>) -> bool {
        // Expired records must be deleted first.
        let may_begin = self.may_give_back_at(hurried).is_some_and(|at| at <= now) && self.table.next_deadline() > now;
        let is_laggard = forbids(Rule::GiveBackToInSync, !self.record.in_sync.contains(to));
        let Some(primary) = self.primary.as_deref_mut().filter(|_| may_begin && !is_laggard) else { return false };
        if forbids(Rule::GiveBackToInSync, !primary.follows(to)) {
            return false;
        }
        primary.handback.begin(now, to);
        self.maybe_propose_handback(now, out);
        true
    }

    /// Proposes the new primary once everything is committed and all copies know it.
    pub(super) fn maybe_propose_handback(&mut self, now: Instant, out: &mut Vec<Output>) {
        if !self.is_giving_back() || self.uncommitted() > 0 {
            return;
        }
        let Some(PrimaryState { primary, context, partition, .. }) = self.primary_state(now) else { return };
        let Some(successor) = primary.handback.poll_proposal() else { return };
        // Tell the copies the commit point first. Then the next primary applies these effects in this epoch, with their
        // stamps, and viewers of the feed see none of them twice.
        for (_, member) in &mut primary.members {
            member.maybe_tell_commit(context, out);
        }
        out.push(Output::Propose(InSyncChange {
            partition,
            proposer: context.options.me,
            epoch: context.epoch,
            change: primary.proposal.change(),
            give_to: Some(successor),
            ..InSyncChange::default()
        }));
    }
}
