//! A cluster with journals whose syncs fail, as on a thin volume without room. Its nodes are killed, and start without a
//! reboot, so the cache still has what the disks lack. The power fails soon after that start.
//!
//! Each start must load all that was synced, and count no more as being on its disk than a power cut would leave. The
//! checks of `power_cuts` apply too. In half of the seeds each write waits for the disks, under those of `synced_writers`.

use std::time::Duration;

use jumpgate_core::journal::{Files, Holdings, LoadedCopy};
use jumpgate_types::base::{Instant, PartitionId, Rng, Slot};

use super::disk::{Disk, FailingSyncs, SyncFailure};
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

impl World {
    /// The synced copies that the next start of `slot` must load. `None` if no sync of its disk has ever failed.
    pub(super) fn copies_owed_by(&self, slot: Slot) -> Option<Vec<(PartitionId, LoadedCopy)>> {
        let disk = &self.nodes[slot.index()].journal.disk;
        disk.failing_syncs.as_ref()?;
        let synced = self.holdings_of(disk.synced_part());
        // The part that wasn't synced may say that a partition has moved away.
        let written = self.holdings_of(disk.written_part());
        let partitions = (0..self.options.partitions).map(PartitionId);
        let held = partitions.filter(|partition| copy_in(written.as_ref(), *partition).is_some());
        Some(held.filter_map(|partition| Some((partition, copy_in(synced.as_ref(), partition)?))).collect())
    }

    /// Checks the `files` that the process of `slot` has just loaded.
    pub(super) fn check_start(&mut self, slot: Slot, owed: &[(PartitionId, LoadedCopy)], files: &Files) {
        self.count("start checked against the disk");
        let loaded = files.report.holdings.as_ref();
        for (partition, synced) in owed {
            if copy_in(loaded, *partition).is_none_or(|copy| copy.cluster == synced.cluster && copy.last < synced.last)
            {
                return self.complain(format!("journal: {slot} hasn't loaded all that it had synced of {partition}"));
            }
        }
        let left = self.holdings_of(self.nodes[slot.index()].journal.disk.synced_part());
        for partition in files.journaled.iter() {
            let both = copy_in(left.as_ref(), partition).zip(copy_in(loaded, partition));
            if both.is_none_or(|(left, loaded)| left.cluster != loaded.cluster || left.last < loaded.last) {
                return self.complain(format!("journal: {slot} builds on more of {partition} than its disk has"));
            }
        }
    }

    fn holdings_of(&self, disk: Disk) -> Option<Holdings> {
        self.read_disk(disk)?.holdings
    }
}

fn copy_in(holdings: Option<&Holdings>, partition: PartitionId) -> Option<LoadedCopy> {
    *holdings?.copies.get(partition.index())?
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
