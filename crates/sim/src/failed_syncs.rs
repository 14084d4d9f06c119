//! A cluster with journals whose syncs fail, as on a thin volume without room. Its nodes are killed, and start without a
//! reboot, so the cache still has what the disks lack. The power fails soon after that start.
//!
//! The checks are those of `power_cuts`: all that was synced is there, and the cluster serves or says what it waits for.
//! In half of the seeds each write waits for the disks, and `synced_writers` looks for it in the synced bytes.

use std::time::Duration;

use jumpgate_types::base::{Instant, Rng, Slot};

use super::disk::{FailingSyncs, SyncFailure};
use super::power_cuts::{Operator, PowerCuts};
use super::scenario::{Outcome, outcome_of};
use super::world::{World, WorldOptions};

const ROUNDS: usize = 2;
const FAILURES: [(SyncFailure, &str); 4] = [
    (SyncFailure::Zeros, "failed pages are zeros"),
    (SyncFailure::Unreadable, "failed pages are unreadable"),
    (SyncFailure::StayDirty, "failed pages stay dirty"),
    (SyncFailure::Evicted, "failed pages are evicted"),
];

/// The scenario.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FailedSyncs {
    /// The options of the world.
    pub world: WorldOptions,
}

impl FailedSyncs {
    /// The scenario for a cluster of `nodes` nodes.
    #[must_use]
    pub fn of(nodes: usize) -> Self {
        Self { world: PowerCuts::of(nodes).world }
    }

    /// Runs the scenario with everything drawn from `seed`. A panic counts as an error.
    #[must_use]
    pub fn run(&self, seed: u64) -> Outcome {
        let mut rng = Rng::new(seed ^ 0xf5_11c5);
        let mut options = WorldOptions { has_tiny_steps: rng.below(3) > 0, ..self.world.clone() };
        options.syncs_writes |= rng.below(2) == 0;
        outcome_of(World::new(options, seed), |world| {
            world.expect_restores();
            let mut operator = Operator::new(world, rng);
            let scans_slowly = operator.rng.below(2) == 0;
            for process in &mut operator.world.nodes {
                process.journal.disk.sync_takes = operator.rng.duration(Duration::from_millis(40));
                process.journal.scans_slowly = scans_slowly;
            }
            for _ in 0..ROUNDS {
                operator.round_with_failed_syncs();
            }
            0
        })
    }
}

impl Operator<'_> {
    fn round_with_failed_syncs(&mut self) {
        if self.world.is_broken() {
            return;
        }
        if !self.await_disks(|_| true) && !self.world.is_broken() {
            return self.world.complain("journal: the disks are healthy, and don't catch up".to_owned());
        }
        let histories = &mut self.world.histories;
        (histories.is_gentle, histories.is_blind, histories.has_accepted_loss) = (false, false, false);
        histories.has_full_disk = true;
        self.work_for(700);

        let failing = self.fail_syncs();
        // A short time ends before the journal has noticed the failure.
        let most = [50, 300, 3000][self.rng.below(3) as usize];
        self.work_for(most);
        let killed = if self.rng.below(3) == 0 { failing } else { self.slots() };
        for slot in killed {
            self.world.kill(slot);
        }
        match self.rng.below(3) {
            0 => self.mend_syncs(),
            1 => {
                for failing in self.world.nodes.iter_mut().filter_map(|it| it.journal.disk.failing_syncs.as_mut()) {
                    failing.spares_new_files = true;
                }
            }
            _ => {}
        }
        self.world.count("started without a reboot");
        self.start_all();
        self.mend_syncs();
        self.cure();

        let most = [50, 300, 2000][self.rng.below(3) as usize];
        self.work_for(most);
        self.world.count("power cut");
        for slot in self.slots() {
            self.cut_power(slot);
        }
        self.start_all();
        self.cure();
    }

    /// Lets the syncs of one disk fail, or of two, or of all. Returns their slots.
    fn fail_syncs(&mut self) -> Vec<Slot> {
        let slot = self.any_slot();
        let slots = match self.rng.below(4) {
            0 => vec![slot],
            1 => vec![slot, self.world.draw_other(&mut self.rng, slot)],
            _ => self.slots(),
        };
        let (kind, words) = FAILURES[self.rng.below(FAILURES.len() as u64) as usize];
        self.world.count(words);
        // A start can't tell whether a part that it can't read was synced.
        self.world.histories.has_damaged_files |= kind == SyncFailure::Unreadable;
        for slot in &slots {
            let rng = Rng::new(self.rng.below(u64::MAX));
            self.world.nodes[slot.index()].journal.disk.failing_syncs =
                Some(FailingSyncs { until: Instant::FAR, kind, spares_new_files: false, rng });
        }
        slots
    }

    fn mend_syncs(&mut self) {
        for process in &mut self.world.nodes {
            if let Some(failing) = &mut process.journal.disk.failing_syncs {
                failing.until = failing.until.min(self.world.now);
            }
        }
    }
}
