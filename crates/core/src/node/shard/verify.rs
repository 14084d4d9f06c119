//! Finds damaged copies. Each shard checks all its copies regularly, in two independent rounds:
//!
//! - One round **compares** copies: each primary sends the digest of its table to its in-sync backups. This takes one
//!   `sync_interval`, however much data there is, because digests are always up to date. The round also drops dedup
//!   entries that are too old.
//! - The other round **hashes** every record again, to find *rotten* records, whose bytes no longer match their checksum.
//!   It also takes one `sync_interval` if that needs little of a core ([`HASHED_PER_SECOND`]), and longer with more data. So
//!   the load of an idle node doesn't grow with its data. The status shows the age of the last complete round.
//!
//! The replicas repair what is found. Both rounds consist of many small steps, so they never hold the shard's lock for long.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use jumpgate_types::api::Key;
use jumpgate_types::base::{Instant, NodeId, PartitionId, Rng, Version};

use super::context::Context;
use super::outbox::Outbox;
use super::replicas::Replicas;
use super::{ShardCore, ShardOutput};
use crate::node::message::{NodeMessage, PartitionDigest, PeerMessage};
use crate::node::{ControlEvent, Load};
use crate::replica::{Changes, Damage, Fault, ReplicaRole};

/// The steps of a round: two for each partition, but at most this many.
const STEPS_MAX: usize = 32;
/// The limits of the pause between two steps.
const STEP_EVERY_MIN: Duration = Duration::from_millis(10);
const STEP_EVERY_MAX: Duration = Duration::from_millis(500);
/// How soon the next step comes if one couldn't do everything that was due.
const STEP_AGAIN_AFTER: Duration = Duration::from_millis(2);
/// How often a replica asks other copies for its rotten records.
const ASK_EVERY: Duration = Duration::from_millis(150);
/// The bytes that one step hashes, except for the last record. Small records take a few tenths of a millisecond.
const STEP_BYTES_MAX: u64 = 512 << 10;
/// The longest time that a step makes up for. A process that was paused needn't hash for the whole pause.
const MADE_UP_MAX: Duration = Duration::from_secs(1);
/// The bytes that a node hashes in a second, counted by [`work`]. This takes half a percent of a core, or 1.5 % of a
/// slow one.
const HASHED_PER_SECOND: u64 = 32 << 20;
/// The overhead of a record. Fetching a small one from memory takes as long as hashing a kilobyte.
const RECORD_BYTES: u64 = 1 << 10;
/// The overhead of a partition.
const PARTITION_BYTES: u64 = 256;
/// How many damaged records are reported one by one within [`NOTICES_EVERY`]. Further ones are only counted.
const NOTICES_MAX: u32 = 10;
const NOTICES_EVERY: Duration = Duration::from_secs(10);

/// The progress of a shard's checks.
#[derive(Debug)]
pub(super) struct Verifier {
    /// When the next step is due. Never if there are no partitions.
    step_at: Instant,
    /// The counts of hashed and damaged records, and the time of the last complete check. The other fields aren't set here.
    load: Load,
    rng: Rng,
    /// When the last step was done.
    stepped_at: Instant,
    comparing: Comparing,
    hashing: Hashing,
    /// The number of rows in all tables, and the size that the tables had when the rows were counted.
    rows: u64,
    rows_counted_at_bytes: u64,
    /// By index: when a backup's table was last known to equal its primary's. Meaningless for other roles.
    equal_at: Vec<Instant>,
    /// The indices of partitions with rotten records.
    rotten: BTreeSet<usize>,
    notices_since: Instant,
    notices: u32,
    /// The damaged records that were counted and not reported yet.
    unreported: u64,
}

/// The comparing round.
#[derive(Debug, Default)]
struct Comparing {
    began_at: Instant,
    /// The round's length. It has a random part, so that nodes don't work in step.
    length: Duration,
    /// The next partition.
    index: usize,
}

/// The hashing round.
#[derive(Debug, Default)]
struct Hashing {
    began_at: Instant,
    /// The round's shortest length, also with a random part.
    length: Duration,
    /// The work that is due and not done, counted by [`work`]; negative if a step did more than was due.
    due: i64,
    /// The index of the current partition, and the last key that was hashed in it.
    index: usize,
    after: Option<Key>,
}

impl Verifier {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            step_at: Instant::FAR,
            load: Load::default(),
            rng: Rng::new(seed ^ 0x7e51_f1e5),
            stepped_at: Instant::ZERO,
            comparing: Comparing::default(),
            hashing: Hashing::default(),
            rows: 0,
            rows_counted_at_bytes: 0,
            equal_at: Vec::new(),
            rotten: BTreeSet::new(),
            notices_since: Instant::ZERO,
            notices: 0,
            unreported: 0,
        }
    }

    pub(super) const fn due_at(&self) -> Instant {
        self.step_at
    }

    pub(super) const fn load(&self) -> Load {
        self.load
    }

    /// Begins the checks, if the shard has just got its replicas.
    pub(super) fn maybe_begin(&mut self, now: Instant, context: &Context, replicas: &Replicas) {
        if self.step_at == Instant::FAR && !replicas.is_empty() {
            let interval = context.options.sync_interval;
            self.equal_at = vec![now; replicas.len()];
            self.begin_comparing(now, interval);
            self.begin_hashing(now, interval);
            self.stepped_at = now;
            self.step_at = now + self.rng.duration(interval / steps_of_round(replicas));
        }
    }

    /// Stops because there are no partitions any more. The counts of this process stay.
    pub(super) fn stop(&mut self) {
        let load = Load { verified_at: None, ..self.load };
        *self = Self { load, ..Self::new(self.rng.bits()) };
    }

    /// Notes that the table of the backup at `index` equals its primary's.
    pub(super) fn verified(&mut self, now: Instant, index: usize) {
        self.equal_at[index] = now;
    }

    /// Notes whether the replica at `index` has become a backup, and whether it has rotten records.
    pub(super) fn note(&mut self, now: Instant, index: usize, changes: &Changes) {
        if changes.became_backup {
            // A filled table was hashed on arrival, and a former primary's table is right by definition.
            self.equal_at[index] = now;
        }
        match changes.has_rotten {
            Some(true) => _ = self.rotten.insert(index),
            Some(false) => _ = self.rotten.remove(&index),
            None => {}
        }
    }

    /// Counts damage that a replica has found or repaired, and tells the operator.
    pub(super) fn on_damage(&mut self, now: Instant, partition: PartitionId, damage: Damage, outbox: &mut Outbox) {
        // A rotten record is found first and repaired later. All other damage is repaired when it is found.
        let is_found = damage.repaired_from.is_none() || damage.fault != Fault::Rotten;
        self.load.differences += u64::from(is_found);
        self.load.repairs += u64::from(damage.repaired_from.is_some());
        if now.since(self.notices_since) >= NOTICES_EVERY {
            self.notices_since = now;
            self.notices = 0;
        }
        self.notices += 1;
        // Partial damage is always reported, because an application may have to repair each such key.
        if self.notices > NOTICES_MAX && damage.fault != Fault::Partial {
            self.unreported += 1;
        } else {
            outbox.push(ShardOutput::Notice(ControlEvent::Damage { partition, damage }));
        }
    }

    fn rotten(&self) -> BTreeSet<usize> {
        self.rotten.clone()
    }

    /// Reports the damage that was only counted, and schedules the next step. That step comes soon if hashing `is_behind`.
    fn end_step(&mut self, now: Instant, is_behind: bool, context: &Context, replicas: &Replicas, outbox: &mut Outbox) {
        if self.unreported > 0 && now.since(self.notices_since) >= NOTICES_EVERY {
            let count = std::mem::take(&mut self.unreported);
            outbox.push(ShardOutput::Notice(ControlEvent::MoreDamage { count }));
        }
        let usual = (context.options.sync_interval / steps_of_round(replicas)).clamp(STEP_EVERY_MIN, STEP_EVERY_MAX);
        let usual = if self.rotten.is_empty() { usual } else { usual.min(ASK_EVERY) };
        self.step_at = now + if is_behind { STEP_AGAIN_AFTER } else { usual };
    }

    /// The indices of the partitions that are due to be compared. After the last partition, the next round begins.
    fn take_due_comparisons(&mut self, now: Instant, context: &Context, replicas: &Replicas) -> Range<usize> {
        let Comparing { began_at, length, index } = self.comparing;
        let count = replicas.len();
        let end = (share(count as u64, now.since(began_at), length) as usize).min(count).max(index);
        self.comparing.index = end;
        if end >= count {
            self.begin_comparing(now, context.options.sync_interval);
        }
        index..end
    }

    /// Adds the hashing that has become due since the last step.
    fn add_due_hashing(&mut self, now: Instant, context: &Context, replicas: &Replicas) {
        let records = replicas.table_keys() + self.count_rows(replicas);
        let all = work(records, replicas.table_bytes()) + PARTITION_BYTES * replicas.len() as u64;
        let elapsed = now.since(self.stepped_at).min(MADE_UP_MAX);
        self.stepped_at = now;
        let most = share(HASHED_PER_SECOND / u64::from(context.options.shards.max(1)), elapsed, Duration::from_secs(1));
        let due = share(all, elapsed, self.hashing.length).min(most);
        // Limit the backlog to one round.
        self.hashing.due = (self.hashing.due + due as i64).min(all as i64);
    }

    const fn is_hashing_due(&self) -> bool {
        self.hashing.due > 0
    }

    /// About how many rows all tables have. They are counted again only if the size of the tables has changed.
    fn count_rows(&mut self, replicas: &Replicas) -> u64 {
        if std::mem::replace(&mut self.rows_counted_at_bytes, replicas.table_bytes()) != replicas.table_bytes() {
            self.rows = replicas.iter().map(|replica| replica.table().row_count() as u64).sum();
        }
        self.rows
    }

    /// Hashes the next records of the current partition, and takes their bytes from `budget`. Returns that partition and the
    /// keys and versions of the rotten records.
    fn hash_next(&mut self, replicas: &Replicas, budget: &mut u64) -> (PartitionId, Vec<(Key, Version)>) {
        let index = self.hashing.index;
        let scrubbed = replicas[index].table().scrub(self.hashing.after.as_ref(), *budget);
        self.load.scrubbed_records += scrubbed.records;
        self.load.scrubbed_bytes += scrubbed.bytes;
        let is_end = scrubbed.reached.is_none();
        let partition_bytes = if is_end { PARTITION_BYTES } else { 0 };
        self.hashing.due -= (work(scrubbed.records, scrubbed.bytes) + partition_bytes) as i64;
        *budget = budget.saturating_sub(scrubbed.bytes + partition_bytes);
        self.hashing.after = scrubbed.reached;
        self.hashing.index += usize::from(is_end);
        (replicas.partition_at(index), scrubbed.rotten)
    }

    /// Ends the hashing round and begins the next, if all partitions are hashed. Returns whether it has.
    fn maybe_end_hashing(&mut self, now: Instant, context: &Context, replicas: &Replicas) -> bool {
        if self.hashing.index != replicas.len() {
            return false;
        }
        let backups = replicas.iter().zip(&self.equal_at);
        let backups = backups.filter(|(replica, _)| replica.status().role == ReplicaRole::Backup);
        let oldest = backups.map(|(_, at)| *at).min().unwrap_or(Instant::FAR);
        if self.rotten.is_empty() {
            self.load.verified_at = Some(oldest.min(self.hashing.began_at));
        }
        self.begin_hashing(now, context.options.sync_interval);
        true
    }

    fn begin_comparing(&mut self, now: Instant, interval: Duration) {
        self.comparing = Comparing { began_at: now, length: self.jittered(interval), index: 0 };
    }

    /// The due work carries over to the new round. So if a step did too much, the next round begins with less.
    fn begin_hashing(&mut self, now: Instant, interval: Duration) {
        let due = self.hashing.due;
        let length = self.jittered(interval);
        self.hashing = Hashing { began_at: now, length, due, index: 0, after: None };
    }

    fn jittered(&mut self, interval: Duration) -> Duration {
        interval * 4 / 5 + self.rng.duration(interval / 5)
    }
}

/// The work of hashing these records, in bytes that could be hashed in the same time.
const fn work(records: u64, bytes: u64) -> u64 {
    records * RECORD_BYTES + bytes
}

fn steps_of_round(replicas: &Replicas) -> u32 {
    (replicas.len() * 2).clamp(1, STEPS_MAX) as u32
}

impl ShardCore {
    /// Does the next step of both rounds.
    pub(super) fn verify(&mut self, now: Instant) {
        for index in self.verifier.rotten() {
            let partition = self.replicas.partition_at(index);
            self.with_replica(now, partition, |replica, out| replica.chase_rotten(out));
        }
        let is_behind = self.hash_again(now);
        for (to, digests) in self.compare(now) {
            let message = PeerMessage::EveryShard(NodeMessage::Digests(digests));
            self.outbox.send(to, message);
        }
        self.verifier.end_step(now, is_behind, &self.context, &self.replicas, &mut self.outbox);
    }

    /// Handles the digests of a primary.
    pub(super) fn on_digests(&mut self, now: Instant, from: NodeId, digests: Vec<PartitionDigest>) {
        if self.context.view.registered(from.slot) != Some(from) {
            return self.reject("unregistered_sender");
        }
        for PartitionDigest { partition, epoch, seq, digest } in digests {
            if self.replicas.owns(partition) {
                self.with_replica(now, partition, |replica, out| {
                    replica.handle_digest(now, from, (epoch, seq), digest, out);
                });
            }
        }
    }

    /// Damages the copy of `partition`, for tests.
    #[cfg(any(test, feature = "sim"))]
    pub fn harm(&mut self, now: Instant, partition: PartitionId, act: impl FnOnce(&mut crate::replica::Replica)) {
        self.with_replica(now, partition, |replica, _| act(replica));
    }

    /// Continues comparing as far as is due. Returns the digests for other nodes.
    fn compare(&mut self, now: Instant) -> BTreeMap<NodeId, Vec<PartitionDigest>> {
        let mut digests: BTreeMap<NodeId, Vec<PartitionDigest>> = BTreeMap::new();
        for index in self.verifier.take_due_comparisons(now, &self.context, &self.replicas) {
            let partition = self.replicas.partition_at(index);
            if let Some((epoch, seq, digest, backups)) = self.replicas[index].to_compare() {
                for backup in backups {
                    digests.entry(backup).or_default().push(PartitionDigest { partition, epoch, seq, digest });
                }
            }
            if self.replicas[index].has_old_dedup_entries(now) {
                self.with_replica(now, partition, |replica, _| replica.forget_old_dedup_entries(now));
            }
        }
        digests
    }

    /// Continues hashing as far as is due. Returns whether that was too much for one step.
    fn hash_again(&mut self, now: Instant) -> bool {
        self.verifier.add_due_hashing(now, &self.context, &self.replicas);
        let mut budget = STEP_BYTES_MAX;
        while self.verifier.is_hashing_due() && budget > 0 {
            let (partition, rotten) = self.verifier.hash_next(&self.replicas, &mut budget);
            if !rotten.is_empty() {
                self.with_replica(now, partition, |replica, out| replica.handle_rotten(rotten, out));
            }
            if self.verifier.maybe_end_hashing(now, &self.context, &self.replicas) {
                return false;
            }
        }
        self.verifier.is_hashing_due()
    }
}

/// The part of `all` that is due after `elapsed` of `length`. It exceeds `all` if more time has passed.
fn share(all: u64, elapsed: Duration, length: Duration) -> u64 {
    u64::try_from(u128::from(all) * elapsed.as_nanos() / length.as_nanos().max(1)).unwrap_or(u64::MAX)
}
