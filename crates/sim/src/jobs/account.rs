//! Tracks the state of each job of the simulated queue, and checks that none is lost.

use std::collections::{BTreeMap, BTreeSet};

use jumpgate_collections::{Collection, List, Typed as _};
use jumpgate_core::store::Table;
use jumpgate_types::api::{CollectionKind, Database, Key};
use jumpgate_types::base::{Blob, Instant};
use jumpgate_types::codec;
use jumpgate_types::redis::Hold;

/// What the producer and the workers have seen.
#[derive(Debug, Default)]
pub(super) struct Account {
    pushed: u64,
    /// The acknowledged jobs that no worker has noted, and since when.
    owed: BTreeMap<Blob, Instant>,
    /// The jobs that workers have got, and have neither noted nor dropped; and how many workers have each.
    in_hand: BTreeMap<Blob, usize>,
    delivered: BTreeSet<Blob>,
    /// Jobs that were dropped where nothing is promised.
    excused: BTreeSet<Blob>,
    duplicates: u64,
    drops: u64,
    rides: u64,
}

impl Account {
    /// A job that no other equals. Some are long, so that lists get rows.
    pub(super) fn new_job(&mut self, is_long: bool) -> String {
        self.pushed += 1;
        format!("{}{}", self.pushed, ".".repeat(if is_long || self.pushed.is_multiple_of(16) { 1100 } else { 0 }))
    }

    pub(super) fn owes_any(&self) -> bool {
        !self.owed.is_empty()
    }

    pub(super) fn acknowledge(&mut self, now: Instant, job: Blob) {
        if !self.delivered.contains(&job) && !self.excused.contains(&job) {
            self.owed.insert(job, now);
        }
    }

    pub(super) fn hand_over(&mut self, job: Blob) {
        *self.in_hand.entry(job).or_default() += 1;
    }

    pub(super) fn is_any_in_hand(&self) -> bool {
        !self.in_hand.is_empty()
    }

    fn let_go(&mut self, job: &Blob) {
        match self.in_hand.get_mut(job) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.in_hand.remove(job)),
        }
    }

    /// A worker has dropped `job`. If that `is_covered` by the promise, the job must come again.
    pub(super) fn drop_job(&mut self, job: &Blob, is_covered: bool) {
        self.let_go(job);
        self.drops += 1;
        if !is_covered {
            self.owed.remove(job);
            self.excused.insert(job.clone());
        }
    }

    pub(super) fn deliver(&mut self, job: Blob) {
        self.let_go(&job);
        self.owed.remove(&job);
        self.duplicates += u64::from(!self.delivered.insert(job));
    }

    /// Counts a try if it has confirmations with it.
    pub(super) fn count_ride(&mut self, has_riders: bool) {
        self.rides += u64::from(has_riders);
    }

    pub(super) fn counts(&self) -> [(&'static str, u64); 5] {
        [
            ("try with confirmations", self.rides),
            ("job delivered", self.delivered.len() as u64),
            ("job delivered again", self.duplicates),
            ("job dropped", self.drops),
            ("job dropped beyond the promise", self.excused.len() as u64),
        ]
    }

    /// Checks that no job has come twice unless there `was_fault`, and that none is owed since before `oldest`.
    pub(super) fn check_calm(&self, oldest: Instant, was_fault: bool) -> Result<(), String> {
        match self.owed.iter().find(|(_, since)| **since < oldest) {
            Some((job, _)) => Err(format!("a worker waits, and isn't woken for {job:?}")),
            None if self.duplicates > 0 && !was_fault => Err("a job is delivered twice without a fault".to_owned()),
            None => Ok(()),
        }
    }

    /// Checks that each owed job is in one of the `lists`, in a hold or with a worker, and none in two places. Returns how many are there.
    pub(super) fn audit(&self, table: &Table, lists: &[Key]) -> Result<usize, String> {
        let mut stored = Vec::new();
        for head in lists.iter().filter_map(|key| table.read(key)) {
            let rows = head.rows().and_then(|(id, _)| table.rows(id).cloned());
            let list = Collection::read(CollectionKind::List, &head.to_blob(), rows).ok_or("a list has lost rows")?;
            let list = List::of(list);
            stored.extend(list.range(0..list.len()).map(|job| job.to_blob()));
        }
        for hold in table.scan(&Database::HOLDS.prefix(), None) {
            stored.extend(codec::decode::<Hold>(hold.value()).map_err(|error| error.to_string())?.jobs);
        }
        let distinct: BTreeSet<&Blob> = stored.iter().collect();
        match self.owed.keys().find(|job| !distinct.contains(job) && !self.in_hand.contains_key(*job)) {
            Some(job) => Err(format!("{job:?} is acknowledged, and neither queued, held nor delivered")),
            None if distinct.len() < stored.len() => Err("a job is in two places".to_owned()),
            None => Ok(stored.len()),
        }
    }
}
