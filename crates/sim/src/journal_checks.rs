//! Checks the copies with which partitions continue from journals. `recovery_checks` judges the writes that they lack.
//!
//! The checks replay each committed effect on a table of their own, and remember the table's digest after each whole
//! write. So they don't depend on the journal's own logic.
//!
//! | rule | check of each restored copy |
//! |---|---|
//! | a partition is at one point of its history | the copy has a remembered digest |
//! | no write is missing before the time that the cluster reports as complete | the first missing write was committed after that time |
//! | only seconds are lost without an operator | the missing writes were committed within that time, or since a restore from memory that no holder has synced |
//! | nothing is lost that a survivor has | the copy is at least as far as those of survivors that the founders can reach |
//! | no version repeats | new effects have higher versions than all of earlier clusters |
//! | the outage counts for expiry | each expiry time is about where it was |

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use jumpgate_core::control::Origin;
use jumpgate_core::replica::{Replica, ReplicaRole};
use jumpgate_core::store::{Digest, Effect, Table};
use jumpgate_types::base::{ClusterId, Epoch, Instant, PartitionId, Seq, Slot, Version};

use super::checks::replica;
use super::disk_ledger::DiskLedger;
use super::process::Process;
use super::recovery_checks::WriteLedger;
use super::world::World;

/// What the manual says that a power cut may lose, with healthy disks and with lagging ones.
const USUAL_LOSS_MS: u64 = 2000;
const LAGGING_LOSS_MS: u64 = 5000;
/// A longer pause between two commits isn't time for which the cluster has run.
const PAUSE_MS_MAX: u64 = 200;
/// How far a deadline may move: copies get their effects late, also by a pause.
const DEADLINE_MOVES_MS: u64 = 1200;

/// What the checks remember.
#[derive(Debug, Default)]
pub(super) struct Histories {
    partitions: BTreeMap<PartitionId, History>,
    /// The time for which the clusters have committed writes, and the time of day of the last one.
    run_ms: u64,
    committed_ms: u64,
    /// The time of day at which each cluster had its first copy. A lost partition gets one only when it is given up.
    founded_ms: BTreeMap<ClusterId, u64>,
    /// The deadlines of values, by their versions.
    deadlines: BTreeMap<(PartitionId, Version), u64>,
    pub(super) writes: WriteLedger,
    pub(super) disks: DiskLedger,
    /// Whether files were harmed in this round.
    pub(super) has_harmed_files: bool,
    /// Whether a disk was full in this round.
    pub(super) has_full_disk: bool,
    /// Whether no more than the usual may be lost, and whether any amount may be, because no node can know.
    pub(super) is_gentle: bool,
    pub(super) is_blind: bool,
    pub(super) has_damaged_files: bool,
    /// Whether an operator has given up partitions of the running cluster.
    pub(super) has_accepted_loss: bool,
}

#[derive(Debug, Default)]
struct History {
    cluster: ClusterId,
    table: Table,
    epoch: Epoch,
    seq: Seq,
    /// The effects that the last write still lacks.
    left: u16,
    /// The time for which the partition was served, up to its last commit.
    run_ms: u64,
    /// `run_ms` when it was restored, or restored first if no holder has synced it since.
    restored_run_ms: u64,
    /// The part of [`Histories::run_ms`] that lay between two of its primaries.
    unserved_ms: u64,
    states: Vec<State>,
    /// How many rows of collections its writes have changed.
    rows_written: usize,
    /// The times of day from the first write that the last founding has lost, to that founding.
    lost: Option<Range<u64>>,
    /// Whether the last founding lacked the files of some nodes, or of all.
    lacked_files: bool,
    /// The survivors that have left `cluster` with a copy: each one's slot, the life of its process, and the copy's digest.
    survivors: Vec<(Slot, u64, Digest)>,
    /// The highest version so far, and the highest that no later one may have.
    version_max: Version,
    version_floor: Version,
}

#[derive(Clone, Copy, Debug)]
struct State {
    digest: Digest,
    /// The number of the write that has led to it.
    write: Option<u64>,
    /// When the next write was committed.
    ended: Option<CommitTime>,
}

/// When a write was committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommitTime {
    unix_ms: u64,
    /// See [`Histories::run_ms`].
    run_ms: u64,
    /// The write's number in the [`WriteLedger`].
    number: u64,
}

impl History {
    fn note_state(&mut self, at: CommitTime) {
        let at = CommitTime { run_ms: at.run_ms - self.unserved_ms, ..at };
        let digest = self.table.digest();
        if self.states.last().is_none_or(|last| last.digest != digest) {
            self.states
                .iter_mut()
                .rev()
                .take_while(|state| state.ended.is_none())
                .for_each(|state| state.ended = Some(at));
            self.states.push(State { digest, write: Some(at.number), ended: None });
        }
    }

    fn take_table_of(&mut self, copy: &Replica, at: CommitTime) {
        let status = copy.status();
        (self.table, self.epoch, self.seq, self.left) = (copy.table().clone(), status.epoch, status.applied.seq, 0);
        self.note_state(at);
    }

    /// Notes the uncommitted writes in the `copy` of a node whose cluster another has replaced. The copy lacks all that
    /// its committed state lacks.
    fn note_tail_of_earlier_cluster(&mut self, copy: &Replica) {
        let Some(place) = self.find(copy.table().digest()).filter(|_| copy.uncommitted() > 0) else { return };
        let digest = copy.clone().take_copy().map(|copy| copy.table.digest());
        if let Some(digest) = digest.filter(|digest| self.find(*digest).is_none()) {
            self.states.insert(place, State { digest, write: None, ended: self.states[place].ended });
        }
    }

    /// The place of the last state with this digest.
    fn find(&self, digest: Digest) -> Option<usize> {
        self.states.iter().rposition(|state| state.digest == digest)
    }
}

impl Histories {
    /// The last cluster that has had `partition`.
    pub(super) fn cluster_of(&self, partition: PartitionId) -> Option<ClusterId> {
        self.partitions.get(&partition).map(|history| history.cluster)
    }

    /// How many rows of collections the writes of `partition` have changed so far.
    pub(super) fn rows_written(&self, partition: PartitionId) -> usize {
        self.partitions.get(&partition).map_or(0, |history| history.rows_written)
    }

    /// The number of the first write that a table of `partition` with this `digest` lacks; `None` if the digest is unknown.
    pub(super) fn first_lacking(&self, partition: PartitionId, digest: Digest) -> Option<u64> {
        let history = self.partitions.get(&partition)?;
        Some(history.states[history.find(digest)?].ended.map_or(u64::MAX, |at| at.number))
    }

    /// The number of the write after which `partition` had this `digest` for the first time.
    pub(super) fn last_in(&self, partition: PartitionId, digest: Digest) -> Option<u64> {
        self.partitions.get(&partition)?.states.iter().find(|state| state.digest == digest)?.write
    }

    /// The epoch of the last primary of `partition` that the checks have seen in `cluster`.
    pub(super) fn epoch_in(&self, cluster: ClusterId, partition: PartitionId) -> Option<Epoch> {
        self.partitions.get(&partition).filter(|history| history.cluster == cluster).map(|history| history.epoch)
    }

    /// Whether `copy` has just become the primary of a running cluster with data that no earlier primary has sent it.
    fn is_restored(&self, copy: &Replica) -> bool {
        let status = copy.status();
        let is_new = self.partitions.get(&copy.partition()).is_some_and(|history| history.epoch < status.epoch);
        let has_no_effects = status.applied.epoch == Epoch::ZERO && status.last.seq == status.applied.seq.next();
        let has_begun_alone = copy.is_serving() && copy.epoch_start() == Some(copy.ring().base().next());
        let has_leapt = self.partitions.get(&copy.partition()).is_some_and(|history| history.seq < copy.ring().base());
        copy.is_primary()
            && is_new
            && has_leapt
            && (has_no_effects || has_begun_alone)
            && !copy.record().reserve.is_called_back
    }

    /// Follows what `copy` has applied. Returns a version that repeats.
    fn follow(&mut self, copy: &Replica, unix_ms: u64, processes: &[Process]) -> Option<Version> {
        let (partition, status) = (copy.partition(), copy.status());
        let history = self.partitions.get_mut(&partition)?;
        if status.epoch < history.epoch || matches!(status.role, ReplicaRole::None | ReplicaRole::Learner) {
            return None;
        }
        if copy.is_serving() && history.epoch < status.epoch {
            history.epoch = status.epoch;
            history.unserved_ms = self.run_ms - history.run_ms;
        }
        let mut entries = copy.ring().after(history.seq).into_iter().flatten().peekable();
        let mut repeated = None;
        while let Some(entry) = entries.next() {
            self.run_ms += (unix_ms - std::mem::replace(&mut self.committed_ms, unix_ms)).min(PAUSE_MS_MAX);
            let version = entry.effect.version();
            history.table.apply(Instant::ZERO, &entry.effect);
            (history.seq, history.left) = (entry.seq, entry.effect.left_after(history.left));
            history.version_max = history.version_max.max(version);
            repeated = repeated.or(Some(version).filter(|version| *version <= history.version_floor));
            for change in entry.effect.unpacked().iter().chain([&*entry.effect]) {
                history.rows_written += change.row_count();
                if let Effect::Put { ttl_ms: Some(left), version, .. } = change {
                    self.deadlines.insert((partition, *version), unix_ms + left);
                }
            }
            if history.left == 0 && entries.peek().is_none_or(|next| !next.effect.is_drop()) {
                let states = history.states.len();
                history.note_state(CommitTime { unix_ms, run_ms: self.run_ms, number: self.writes.next_number() });
                if history.states.len() > states {
                    history.run_ms = self.run_ms - history.unserved_ms;
                    self.writes.note_commit(history.cluster, copy, unix_ms, processes);
                }
            }
        }
        // A copy of the reserve has taken over, or an operator has accepted a loss.
        if copy.is_serving() && (history.seq != status.applied.seq || history.table.digest() != copy.table().digest()) {
            history.take_table_of(copy, CommitTime { unix_ms, run_ms: self.run_ms, number: self.writes.next_number() });
        }
        repeated
    }
}

impl World {
    /// Looks at the copies that `slot` has used since the last check.
    pub(super) fn follow_histories(&mut self, slot: Slot) {
        self.follow_holders(slot);
        let (unix_ms, process) = (self.unix_ms(), &self.nodes[slot.index()]);
        let Some(node) = process.node.as_ref().filter(|_| self.options.journals || self.options.backups) else {
            return;
        };
        let shards = node.shards().iter().zip(&process.use_counts_seen);
        let used =
            shards.flat_map(|(shard, seen)| shard.used_since(*seen).map(|it| (shard.view().cluster, it.partition())));
        // Without a cluster, copies only answer degraded reads.
        for (cluster, partition) in used.filter(|(cluster, _)| *cluster != ClusterId::NONE).collect::<Vec<_>>() {
            let is_known = self.histories.partitions.get(&partition).is_some_and(|history| history.cluster == cluster);
            let Some(copy) = self.nodes[slot.index()].node.as_ref().and_then(|node| replica(node, partition)) else {
                continue;
            };
            // A node that was cut off may still be in a cluster that another has replaced.
            let founded_ms = |cluster: ClusterId| self.histories.founded_ms.get(&cluster);
            let current = self.histories.cluster_of(partition).and_then(founded_ms);
            let is_over = founded_ms(cluster).is_some_and(|founded_ms| Some(founded_ms) < current);
            let is_restored = is_known && self.options.keeps && self.histories.is_restored(copy);
            if copy.holds_all() && !is_known && !is_over || is_restored {
                self.note_first_copy(slot, &copy.clone(), cluster);
            } else if let Some(version) = is_known.then(|| self.histories.follow(copy, unix_ms, &self.nodes)).flatten()
            {
                self.complain(format!("journal: {partition} uses {version} again"));
            }
        }
        self.follow_last_sets(slot);
    }

    /// Notes the copies of a process that ends. Its kept file also has what it doesn't know to be committed.
    pub(super) fn note_kept_tails(&mut self, slot: Slot) {
        let Some(node) = &self.nodes[slot.index()].node else { return };
        for (partition, history) in &mut self.histories.partitions {
            let copy = replica(node, *partition);
            if node.view().cluster != history.cluster {
                copy.into_iter().for_each(|copy| history.note_tail_of_earlier_cluster(copy));
                continue;
            }
            // A learner that has caught up may be in sync by an entry that isn't committed.
            let is_whole = |copy: &Replica| copy.holds_all() || history.find(copy.table().digest()).is_some();
            let copy = copy.filter(|copy| is_whole(copy) && copy.uncommitted() > 0);
            let digest = copy.and_then(|copy| copy.clone().take_copy()).map(|copy| copy.table.digest());
            // A delete may lead back to an earlier digest.
            let is_new = |digest: &Digest| history.find(*digest).is_none_or(|it| history.states[it].ended.is_some());
            if let Some(digest) = digest.filter(is_new) {
                let place = history.states.len() - 1;
                history.states.insert(place, State { digest, write: None, ended: None });
            }
        }
    }

    /// Notes how far the copies are that the process of `slot` takes to the next founding.
    pub(super) fn note_survivor(&mut self, slot: Slot) {
        let process = &self.nodes[slot.index()];
        let Some(node) = &process.node else { return };
        for (partition, history) in
            self.histories.partitions.iter_mut().filter(|(_, it)| it.cluster == node.view().cluster)
        {
            let copy = replica(node, *partition).filter(|copy| copy.holds_all());
            history.survivors.extend(copy.map(|copy| (slot, process.lives, copy.table().digest())));
        }
    }

    /// Checks the copy with which a partition continues, and goes on with its history.
    fn note_first_copy(&mut self, slot: Slot, copy: &Replica, cluster: ClusterId) {
        let partition = copy.partition();
        let origin = self.origin_of(slot, partition);
        let number = self.histories.writes.next_number();
        let at = CommitTime { unix_ms: self.unix_ms(), run_ms: self.histories.run_ms, number };
        let is_restored = !self.histories.has_accepted_loss;
        let was_unwritten = self.histories.disks.take_unwritten_end(partition);
        if let Some(origin) =
            origin.as_ref().filter(|it| is_restored && (!it.is_agreed || it.complete_until_ms.is_some()))
        {
            self.check_restored(slot, copy, origin, was_unwritten);
        }
        let is_agreed = !is_restored || origin.as_ref().is_none_or(|origin| origin.is_agreed);
        self.check_lost_writes(copy, cluster, is_agreed);
        // Its first checkpoints may name a moment shortly before its copies serve.
        let founded_ms = *self.histories.founded_ms.entry(cluster).or_insert(at.unix_ms) - 100;
        let history = self.histories.partitions.entry(partition).or_default();
        // The writes after it are lost, and no later founding owes them.
        let place = history.find(copy.table().digest()).unwrap_or(history.states.len());
        let is_there = |(slot, life, _): &(Slot, u64, Digest)| {
            let process = &self.nodes[slot.index()];
            // An operator may give up a survivor that returns at the same moment. One that stands still can't be reached.
            let is_silent = process.paused_until + Duration::from_millis(500) > self.now;
            let is_given_up =
                origin.as_ref().is_some_and(|origin| (origin.is_agreed || is_silent) && !origin.taken.contains(*slot));
            !is_given_up
                && process.node.is_some()
                && process.lives == *life
                && self.network.cuts.is_empty()
                && is_restored
        };
        let ended_ms = |state: Option<&State>| state.and_then(|state| state.ended).map_or(u64::MAX, |at| at.unix_ms);
        // A delete may lead back to an earlier digest, so only a survivor's first state with its digest is certain.
        let is_ahead = |(.., digest): &(Slot, u64, Digest)| {
            let first = history.states.iter().find(|state| state.digest == *digest);
            first.is_some() && ended_ms(first) > ended_ms(history.states.get(place))
        };
        let ahead = history.survivors.iter().copied().filter(is_there).find(is_ahead);
        history.survivors.clear();
        if !was_unwritten {
            history.restored_run_ms = history.run_ms;
        }
        history.lacked_files = origin.as_ref().is_none_or(|origin| origin.lacks_files);
        history.lost = history.states.get(place).and_then(|state| state.ended).map(|lost| lost.unix_ms + 1..founded_ms);
        history.states[place..].iter_mut().for_each(|state| state.ended = None);
        // Only a node's own files tell how far its clock was ahead.
        let Histories { is_blind, has_harmed_files, has_full_disk, .. } = self.histories;
        let knows_clocks = !is_blind && !has_harmed_files && !has_full_disk;
        let repeats_none = origin.is_some_and(|origin| !origin.is_agreed && !origin.lacks_files) && knows_clocks;
        (history.cluster, history.version_floor) =
            (cluster, if repeats_none { history.version_max } else { Version::ZERO });
        history.version_max = history.version_floor;
        history.states.push(State { digest: copy.table().digest(), write: None, ended: None });
        history.take_table_of(copy, at);
        if let Some((survivor, ..)) = ahead {
            self.complain(format!("journal: {partition} lacks writes that a survivor has, in {survivor}"));
        }
    }

    /// What the node in `slot` tells operators about the copy with which `partition` has just continued.
    fn origin_of(&self, slot: Slot, partition: PartitionId) -> Option<Origin> {
        let state = self.node(slot)?.control().state()?;
        let Some((_, revival)) = state.revived().get(&partition) else {
            // Below level 6, a partition that was given up begins anew without a report.
            return state.origin().cloned().filter(|_| !self.histories.writes.is_given_up(partition));
        };
        // A node's word that a loss was accepted counts only if an operator or the settings have accepted one.
        let may_lose = self.histories.writes.is_given_up(partition) || self.options.accepted_loss_max.is_some();
        let is_agreed = revival.is_agreed && may_lose;
        let complete_until_ms = revival.complete_until_ms;
        Some(Origin { may_lack_writes: true, lacks_files: true, is_agreed, complete_until_ms, ..Origin::default() })
    }

    /// Checks what `copy` lacks. If the partition `was_unwritten`, it may also lack all writes since it was last restored.
    fn check_restored(&mut self, slot: Slot, copy: &Replica, origin: &Origin, was_unwritten: bool) {
        self.count("restored copy checked");
        let partition = copy.partition();
        let reported_ms = if origin.may_lack_writes { origin.complete_until_ms } else { Some(u64::MAX) };
        let ended = self.check_digest(partition, copy.table().digest(), reported_ms);
        let lost_before = self.histories.partitions.get(&partition).and_then(|history| history.lost.clone());
        // A start without some nodes has lost only what they have. If it ended before it was on their disks, that is back.
        let lost_before = lost_before.filter(|_| !self.histories.partitions[&partition].lacked_files);
        if lost_before.zip(reported_ms).is_some_and(|(lost, reported_ms)| lost.contains(&reported_ms)) {
            self.complain(format!("journal: {partition} is called complete up to a time that the last start has lost"));
        }
        let lost_ms = ended.map_or(0, |at| self.histories.partitions[&partition].run_ms.saturating_sub(at.run_ms));
        let lost_ms_max = if self.histories.is_gentle { USUAL_LOSS_MS } else { LAGGING_LOSS_MS };
        if lost_ms > lost_ms_max && !origin.is_agreed && !self.histories.is_blind {
            let history = &self.histories.partitions[&partition];
            if was_unwritten && lost_ms <= USUAL_LOSS_MS + history.run_ms - history.restored_run_ms {
                self.count("unwritten copy lost");
            } else {
                self.complain(format!("journal: {partition} has lost {lost_ms} ms, and no operator was asked"));
            }
        }
        if self.nodes.iter().any(|it| !it.journal.clock_behind.is_zero()) {
            return;
        }
        let (now, unix_ms) = (self.clock(slot), self.unix_ms());
        for stored in copy.table().scan(&[], None) {
            let wanted =
                self.histories.deadlines.get(&(partition, stored.version())).map(|it| it.saturating_sub(unix_ms));
            if let Some((left, wanted)) = stored.ttl_ms(now).zip(wanted).filter(|it| it.0 > it.1 + DEADLINE_MOVES_MS) {
                return self.complain(format!("journal: {:?} expires in {left} ms, not in {wanted}", stored.key()));
            }
        }
    }

    /// Checks that the table with this `digest` is `partition` after some write, and has all that were committed before `until_ms`. Returns when the
    /// next one was.
    pub(super) fn check_digest(
        &mut self,
        partition: PartitionId,
        digest: Digest,
        until_ms: Option<u64>,
    ) -> Option<CommitTime> {
        let history = self.histories.partitions.get(&partition)?;
        let Some(place) = history.find(digest) else {
            self.complain(format!("journal: a copy of {partition} is at no point of its history"));
            return None;
        };
        let ended = history.states[place].ended;
        if let Some((at, until_ms)) = ended.map(|at| at.unix_ms).zip(until_ms).filter(|(at, until_ms)| at < until_ms) {
            let early = Duration::from_millis(until_ms - at);
            self.complain(format!("journal: {partition} is called complete, and lacks a write of {early:.0?} before"));
        }
        ended
    }
}
