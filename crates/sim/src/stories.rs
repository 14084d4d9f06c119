//! Helpers for tests that put a cluster with journals through one fixed sequence of faults.

use std::time::Duration;

use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Rng, Slot, SlotSet};

use super::disk::Disk;
use super::majorities::SERVES_WITHIN;
use super::power_cuts::Operator;
use super::restarts::start_if_ended;
use super::scenario::outcome_of;
use super::world::{World, WorldOptions};

pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) fn set(slots: &[u8]) -> SlotSet {
    slots.iter().copied().map(Slot).collect()
}

/// Runs `story` once the promise is on all disks, if the nodes make one. Returns the complaints.
pub(super) fn tell(options: &WorldOptions, seed: u64, story: &dyn Fn(&mut Operator<'_>)) -> String {
    let outcome = outcome_of(World::new(options.clone(), seed), |world| {
        world.expect_restores();
        let mut operator = Operator::new(world, Rng::new(seed));
        assert!(options.restarts_need_all || operator.await_promises());
        operator.work(1);
        story(&mut operator);
        0
    });
    outcome.complaints.join("; ")
}

/// Checks that `story` goes well, and that a complaint has these `words` if `rule` is broken.
#[track_caller]
pub(super) fn assert_needed(rule: Rule, words: &str, options: &WorldOptions, story: impl Fn(&mut Operator<'_>)) {
    let mut complaints = Vec::new();
    for seed in 0..12 {
        assert_eq!(tell(options, seed, &story), "", "seed {seed}");
        complaints.push(with_broken(rule, || tell(options, seed, &story)));
        if complaints.iter().any(|complaint| complaint.contains(words)) {
            return;
        }
    }
    panic!("{rule:?} is broken, and the complaints are {complaints:?}");
}

impl Operator<'_> {
    pub(super) fn work(&mut self, seconds: u32) {
        self.work_until(seconds * SECOND, |_| false);
    }

    pub(super) fn kill(&mut self, slots: &[u8]) {
        set(slots).iter().for_each(|slot| self.cut_power(slot));
    }

    pub(super) fn start(&mut self, slots: &[u8]) {
        set(slots).iter().for_each(|slot| start_if_ended(self.world, slot));
    }

    /// Cuts all links between `slots` and the other nodes.
    pub(super) fn split_off(&mut self, slots: &[u8]) {
        for other in SlotSet::first(self.world.options.nodes).difference(set(slots)).iter() {
            set(slots).iter().for_each(|slot| self.world.network.cut_both_ways(slot, other, true, true));
        }
    }

    pub(super) fn disk(&mut self, slot: usize) -> &mut Disk {
        &mut self.world.nodes[slot].journal.disk
    }

    pub(super) fn expect_waiting(&mut self, words: &str) {
        let waits = |world: &World| world.why_waiting().is_some_and(|why| why.contains(words));
        if !self.work_until(SERVES_WITHIN, waits) && !self.world.is_broken() {
            self.world.complain(format!("the cluster doesn't wait with {words:?}: {:?}", self.world.why_waiting()));
        }
    }
}
