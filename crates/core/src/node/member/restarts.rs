//! Going on without an operator when half of the voters have restarted, so that no leader can be elected to let their
//! new processes in.
//!
//! A new process has neither the vote nor the log of the one before, so it can't stand in for it. The survivors begin a
//! new generation by themselves only if that can neither split the cluster nor lose a write:
//!
//! | condition | otherwise |
//! |---|---|
//! | a new process runs in the slot of every voter that isn't a survivor | that voter may be cut off, and go on with others |
//! | the restarted voters were no majority | they may have declared the survivors down, and acknowledged writes without them |
//! | a survivor is in sync for every partition | an operator decides about the loss |
//! | the survivors hear no rival | the new processes may have given way to it, and would be taken back |
//!
//! With a [promise](crate::control::Promise) in force they never do: the restarted nodes and another survivor could be a
//! majority, and found a cluster meanwhile. All of them found one together instead.
//!
//! Like founding, this relies on each slot having one process at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, requires};
use jumpgate_types::base::{Instant, NodeId, Options, Slot, SlotSet};

use super::Member;
use crate::control::Command;
use crate::node::{ControlEvent, ControlOutput};
use crate::recovery::commands_after;

/// A process without a cluster announces itself every 50 ms. After this time without an announcement, it counts as
/// gone.
const ANNOUNCED_WITHIN: Duration = Duration::from_millis(500);
/// How long a new process must be heard, and its slot's voter silent, until that voter counts as ended. A single
/// announcement could be a late datagram of an even earlier process.
const SUCCEEDED_AFTER: Duration = Duration::from_secs(1);
/// How often the conditions are checked. It isn't done for every input, because the last condition visits all
/// partitions.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// The processes without a cluster that a member hears.
#[derive(Debug, Default)]
pub(super) struct Restarts {
    newcomers: BTreeMap<Slot, Newcomer>,
    check_at: Instant,
    has_rival: bool,
}

#[derive(Clone, Copy, Debug)]
struct Newcomer {
    node: NodeId,
    /// Since when the process has announced itself without a break.
    since: Instant,
    heard_at: Instant,
}

impl Restarts {
    /// Notes that `node` has announced itself without a cluster.
    pub(super) fn note_announced(&mut self, now: Instant, node: NodeId) {
        let known = self.newcomer(now, node.slot).filter(|newcomer| newcomer.node == node);
        let since = known.map_or(now, |newcomer| newcomer.since);
        self.newcomers.insert(node.slot, Newcomer { node, since, heard_at: now });
    }

    fn newcomer(&self, now: Instant, slot: Slot) -> Option<Newcomer> {
        self.newcomers.get(&slot).copied().filter(|newcomer| now.since(newcomer.heard_at) < ANNOUNCED_WITHIN)
    }
}

impl Member {
    /// When a process without a cluster was last heard in `slot`, if it still announces itself.
    pub(in crate::node) fn newcomer_heard_at(&self, now: Instant, slot: Slot) -> Option<Instant> {
        Some(self.restarts.newcomer(now, slot)?.heard_at)
    }

    pub(in crate::node) const fn set_has_rival(&mut self, has_rival: bool) {
        self.restarts.has_rival = has_rival;
    }

    /// Begins a new generation without the voters that have restarted, if all conditions hold and this node's log is the
    /// longest.
    pub(super) fn maybe_go_on_without_restarted(
        &mut self,
        now: Instant,
        options: &Options,
        out: &mut Vec<ControlOutput>,
    ) {
        if self.raft.leader().is_some() || self.stops() || now < self.restarts.check_at {
            return;
        }
        self.restarts.check_at = now + CHECK_EVERY;
        let survivors = self.survivors(now);
        let alive: Vec<NodeId> = survivors.iter().map(|(node, _)| *node).collect();
        let mut lost = self.raft.membership().all_voters();
        lost.retain(|voter| !alive.contains(voter));
        let is_safe = !self.measurements.has_just_woken(now)
            && !forbids(Rule::PromisesRuleOutGenerations, self.may_have_promised())
            && !forbids(Rule::RivalsRuleOutGenerations, self.restarts.has_rival)
            && self.check_recoverable(&alive).is_ok()
            && requires(Rule::LostVotersHaveEnded, lost.iter().all(|voter| self.has_ended(now, *voter)))
            && self.have_every_entry(&alive)
            && alive.iter().all(|node| self.knows_log_of(now, *node))
            && self.longest(&survivors).is_some_and(|(best, _)| best == self.me)
            && self.keep_every_partition(&alive);
        if is_safe {
            self.begin_generation(now, options, &alive, out);
            let restarted: SlotSet = lost.iter().map(|voter| voter.slot).collect();
            out.push(ControlOutput::Event(ControlEvent::OutlastedRestarts { generation: self.generation, restarted }));
        }
    }

    /// Whether a promise is in force, or an entry that isn't applied here may have put one in force.
    pub(super) fn may_have_promised(&self) -> bool {
        let is_promise = |(_, command): (_, Option<Command>)| matches!(command, Some(Command::Promise(_)));
        self.state.promise().electorate.is_in_force()
            || commands_after(&self.raft, self.state.applied()).any(is_promise)
    }

    /// Whether another process has taken the place of `voter`.
    fn has_ended(&self, now: Instant, voter: NodeId) -> bool {
        let is_silent = self.measurements.heard_at(voter.slot).is_none_or(|at| now.since(at) >= SUCCEEDED_AFTER);
        let successor = self.restarts.newcomer(now, voter.slot).filter(|newcomer| newcomer.node != voter);
        is_silent && successor.is_some_and(|successor| now.since(successor.since) >= SUCCEEDED_AFTER)
    }

    /// Whether `survivor` has named the end of its log, in a request for votes, since the lost voters ended. No entry
    /// can have been committed after that, so the survivors' logs can be compared.
    fn knows_log_of(&self, now: Instant, survivor: NodeId) -> bool {
        let named = self.heard.get(survivor.slot.index()).and_then(|heard| heard.as_ref()?.last);
        survivor == self.me || named.is_some_and(|(_, at)| now.since(at) < SUCCEEDED_AFTER)
    }

    /// Whether every partition would be clean after a recovery with these `survivors`.
    fn keep_every_partition(&self, survivors: &[NodeId]) -> bool {
        let after = self.state_after_recovery(survivors.to_vec());
        after.recovery().is_some_and(|found| found.lossy.is_empty() && found.lost.is_empty())
    }
}
