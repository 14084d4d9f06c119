//! Checks that a majority with journals serves what it can and explains the rest, and runs `jumpgate recover` as an operator would.

use std::time::Duration;

use jumpgate_types::api::advice::{
    self,
    recovery::{Step, step_for},
};
use jumpgate_types::api::{AdminAction, AdminRequest, FullStatus};
use jumpgate_types::base::{PartitionId, Slot, SlotSet};

use super::majorities::{SERVES_WITHIN, leading};
use super::power_cuts::Operator;
use super::requests::node_name;
use super::world::World;

/// As many as the real command takes.
const STEPS_MAX: usize = 3;

impl World {
    /// What `jumpgate status` gets from the node in `slot`.
    pub(super) fn full_status(&self, slot: Slot) -> Option<FullStatus> {
        let control = self.node(slot)?.control();
        let now = self.clock(slot);
        let mut answer = FullStatus::default();
        answer.status = control.status(now);
        answer.kept = control.kept_status(now);
        answer.journal = control.journal_status(now);
        answer.rivals = control.rivals().to_vec();
        Some(answer)
    }

    /// The running node with this URL or name.
    pub(super) fn slot_of(&self, url: &str) -> Option<Slot> {
        self.running().into_iter().find(|slot| url.ends_with(&node_name(*slot)))
    }

    /// The advice of `jumpgate status` at the node in `slot`.
    pub(super) fn advice_at(&self, slot: Slot) -> String {
        self.full_status(slot).map(|answer| advice::lines(&answer).join("\n")).unwrap_or_default()
    }

    /// The partitions without a running primary: all of them if no founded cluster has a leader.
    pub(super) fn unserved(&self) -> Vec<PartitionId> {
        let is_served = |partition: &PartitionId| {
            let primary = leading(self).and_then(|node| node.view().primary(*partition));
            primary.is_some_and(|primary| self.node(primary.slot).is_some_and(|node| node.view().me == primary))
        };
        (0..self.options.partitions).map(PartitionId).filter(|partition| !is_served(partition)).collect()
    }

    /// The last holders of `partition`. The ledger of writes knows those of a restored one only once its primary serves.
    fn holders(&self, partition: PartitionId) -> SlotSet {
        self.histories.writes.last_holders(partition).union(self.histories.disks.holders(partition))
    }

    /// Whether `partition` must be served by the nodes `present`, which hear each other.
    fn is_owed(&self, partition: PartitionId, present: SlotSet) -> bool {
        // A cluster waits for a silent process that is in sync, and for one that it hears and can't reach.
        let record = leading(self).and_then(|node| node.view().record(partition));
        let awaits_process = record.is_some_and(|record| !record.is_lost())
            || self.holders(partition).difference(present).iter().any(|slot| {
                self.node(slot).is_some() && present.iter().any(|to| !self.network.is_cut(slot, to, |cut| cut.pulse))
            });
        // A node whose disk has failed doesn't count for a founding.
        let lacks_founders = record.is_none() && self.histories.has_full_disk;
        let may_wait = lacks_founders || awaits_process && present.len() < self.options.nodes;
        !self.histories.disks.on_disk(partition).intersection(present).is_empty() && !may_wait
    }
}

impl Operator<'_> {
    /// Waits until the majority `present` serves. A partition may wait only if they have no current copy of it, and `status`
    /// must name its last holders then. Returns whether all partitions are served.
    pub(super) fn expect_current_copies_served(&mut self, present: SlotSet) -> bool {
        let loading = self.world.nodes.iter().map(|process| process.journal.loads_for).max().unwrap_or_default();
        let is_served = |world: &World| world.unserved().is_empty();
        let has_served = self.work_until(SERVES_WITHIN + loading, is_served);
        // An absent node that has woken up meanwhile begins another founding, which gets the same time.
        let absent = SlotSet::first(self.world.options.nodes).difference(present);
        let running = absent.iter().filter(|slot| self.world.node(*slot).is_some());
        let wakes = running.map(|slot| self.world.nodes[slot.index()].paused_until);
        let end = wakes.filter(|at| *at <= self.world.now).max().map(|at| at + SERVES_WITHIN + loading);
        if has_served || end.is_some_and(|end| self.work_until(end.since(self.world.now), is_served)) {
            self.world.count("served by a majority");
            return true;
        } else if self.world.is_broken() {
            return false;
        }
        self.world.count("partitions wait");
        let advice = match leading(self.world) {
            Some(leader) => self.world.advice_at(leader.view().me.slot),
            None => present.iter().map(|slot| self.world.advice_at(slot)).collect::<Vec<_>>().join("\n"),
        };
        for partition in self.world.unserved() {
            let holders = self.world.histories.disks.on_disk(partition);
            if self.world.is_owed(partition, present) {
                self.world.complain(format!(
                    "recovery: {present:?} don't serve {partition}, which {holders:?} have: {advice}"
                ));
                break;
            }
            // If nothing is served, it is the absent nodes that count.
            let is_founded = leading(self.world).is_some_and(|node| node.view().settings.is_some());
            let awaited = if is_founded { self.world.holders(partition) } else { absent };
            let names_a_holder = holders.is_empty() || awaited.iter().any(|slot| advice.contains(&node_name(slot)));
            if !advice.contains("jumpgate recover") || !names_a_holder {
                self.world
                    .complain(format!("recovery: status doesn't say that {partition} waits for {awaited:?}: {advice}"));
                break;
            }
        }
        false
    }

    /// Runs `jumpgate recover --yes` at the node in `slot`. All partitions must be served afterwards.
    pub(super) fn recover(&mut self, mut slot: Slot) {
        self.world.count("recover");
        let mut said = Vec::new();
        for _ in 0..STEPS_MAX {
            let is_settled =
                |world: &World| !matches!(world.full_status(slot).map(|answer| step_for(&answer)), Some(Step::Wait(_)));
            self.work_until(SERVES_WITHIN, is_settled);
            let mut step = self.world.full_status(slot).map(|answer| step_for(&answer));
            if let Some(Step::Ask(url)) = &step {
                slot = self.world.slot_of(url).unwrap_or(slot);
                step = self.world.full_status(slot).map(|answer| step_for(&answer));
            }
            said.push(format!("{step:?}"));
            let Some(Step::Do(action, url)) = step else { break };
            slot = url.and_then(|url| self.world.slot_of(&url)).unwrap_or(slot);
            // A gateway passes a request on to its leader.
            let leader = self.world.node(slot).and_then(|node| node.view().leader).map(|leader| leader.slot);
            let asked = leader.filter(|_| action != AdminAction::UnsafeRecover).unwrap_or(slot);
            let unserved = self.world.unserved();
            self.world.histories.writes.give_up(unserved.into_iter());
            self.world.ledger.is_loss_accepted = true;
            let answer = self.world.request(asked, &AdminRequest { action, dry_run: false }, 2 * SERVES_WITHIN);
            self.world.ledger.is_loss_accepted = false;
            said.push(format!("{answer:?}"));
            if self.work_until(Duration::from_secs(4), |world| world.unserved().is_empty()) {
                return;
            }
        }
        if !self.world.unserved().is_empty() && !self.world.is_broken() {
            self.world.complain(format!("recovery: `recover` doesn't help: {said:?}"));
        }
    }
}
