//! Chooses the node to which a request is forwarded: its primary, or the leader, which forwards it again.
//!
//! A follower that normally relays requests to the leader still sends runs, and requests of [`Path::Direct`], straight to
//! their primary. If such a request gets no answer, the link to that primary may be broken:
//!
//! ```text
//! a direct request gets no answer ─▶ detour, 5 s ─▶ links are suspect, a minute ─▶ links are trusted
//! ```
//!
//! During the detour, all requests go through the leader. While links are suspect, a `Get` or `Put` still does. A run tries
//! its primary, but saves half of its time for a repeat through the leader, until that primary has answered once. Runs don't
//! always save time, because half isn't enough for a long reply (`pace.rs`), or for a place in a busy partition's queue.

use std::time::Duration;

use jumpgate_requests::lane;
use jumpgate_types::api::Operation;
use jumpgate_types::base::{FollowerMode, Instant, NodeId, Slot, SlotSet, limits};
use jumpgate_types::redis::Attempt;

use super::context::Context;
use super::in_flight::{Path, Work};

const DETOUR_FOR: Duration = Duration::from_secs(5);
const SUSPECT_FOR: Duration = Duration::from_secs(60);

/// What a shard has learnt about its links to other nodes.
#[derive(Debug, Default)]
pub(super) struct Detours {
    /// The end of the last detour; zero if there was none.
    until: Instant,
    /// The nodes that have answered since the detour ended. An earlier answer may belong to a request from before the
    /// link broke.
    answering: SlotSet,
}

impl Detours {
    /// Begins a detour, because a direct request got no answer.
    pub(super) fn begin(&mut self, now: Instant) {
        *self = Self { until: now + DETOUR_FOR, answering: SlotSet::EMPTY };
    }

    /// The node in `slot` has answered a forwarded request.
    pub(super) fn on_answer(&mut self, now: Instant, slot: Slot) {
        if !self.is_under_way(now) {
            self.answering.insert(slot);
        }
    }

    /// The node to which `work` is forwarded: the leader or the `primary`. `None` if the request has to wait here.
    pub(super) fn next_hop(
        &self,
        now: Instant,
        work: &Work,
        primary: Option<NodeId>,
        context: &Context,
    ) -> Option<NodeId> {
        let view = &context.view;
        if work.hops >= limits::HOPS_MAX {
            return None;
        }
        let is_direct = match (&work.request.operation, work.path) {
            (Operation::Run(Attempt::Read | Attempt::First, _), _) => !self.is_under_way(now),
            (Operation::Run(..), _) | (_, Path::Configured) => false,
            // Without a leader the request waits here, so that a write is known not to have happened.
            (_, Path::Direct) => view.leader.is_some() && !self.suspects_any(now),
        };
        let to = if relays(work, context) && !is_direct { view.leader } else { primary };
        to.filter(|&to| to != view.me && view.peer(to.slot) == Some(to))
    }

    /// Whether `work` bypasses the leader on its way to `to`, and saves half of its time for a repeat through the leader.
    pub(super) fn saves_time_for_repeat(&self, now: Instant, work: &Work, to: NodeId, context: &Context) -> bool {
        let may_be_repeated = match work.request.operation {
            Operation::Run(..) => self.suspects(now, to.slot) && !work.is_wait(),
            _ => work.deadline.since(now) > lane::TIMEOUT / 2,
        };
        may_be_repeated && relays(work, context) && Some(to) != context.view.leader
    }

    fn is_under_way(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Whether a direct request has lately got no answer.
    fn suspects_any(&self, now: Instant) -> bool {
        self.until != Instant::ZERO && now < self.until + SUSPECT_FOR
    }

    /// Whether the link to the node in `slot` may be the broken one.
    fn suspects(&self, now: Instant, slot: Slot) -> bool {
        self.suspects_any(now) && !self.answering.contains(slot)
    }
}

/// Whether `work` entered the cluster at this node, and this node is a follower whose settings send requests to the leader.
fn relays(work: &Work, context: &Context) -> bool {
    context.options.followers != FollowerMode::Route && work.hops == 0 && !context.view.is_leader()
}
