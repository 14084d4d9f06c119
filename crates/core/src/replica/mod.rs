//! The replication protocol of one partition on one node.
//!
//! A [`Replica`] is one copy of a partition: a [`Table`] of committed records, and a *tail* of effects that aren't
//! committed yet. It is a pure state machine. Its inputs are records of the control log, messages of other replicas,
//! writes of clients, and time. It adds its outputs to a list of [`Output`]s, which the shard carries out. A shard has
//! thousands of replicas, so an idle one has no timer and no large buffer.
//!
//! The protocol follows PacificA (Lin et al., "PacificA: Replication in Log-Based Distributed Storage Systems", 2008).
//! The control log names the primary and the in-sync set, and the primary puts effects in order. An effect is committed
//! when *every* in-sync copy has it. As in Raft, each effect has a [`Position`] of epoch and sequence number. Two
//! replicas with the same effect at a position have the same effects before it.
//!
//! ```text
//!  client      primary                      backup                     (learner)
//!    │ write      │                            │
//!    │──────────▶ │ check, append to tail      │
//!    │            │ Prepare ─────────────────▶ │ append, if the effect before matches       (flush)
//!    │            │ ◀───────────────────── Ack │
//!    │ ◀───────── │ all of max-in-sync: apply, reply
//!    │            │ next Prepare, or Commit ─▶ │ apply
//!
//!  new epoch:       NewEpoch ────────────────▶ │ fence every lower epoch
//!                   ◀──── NewEpochAck(tail) ── │
//!                   Prepare(from the last match, own tail, EpochStart) ─▶ truncate what differs, append, Ack
//!
//!  learner:         AttachLearner ───────────────────────────────────▶ │ empty the table
//!                   Prepare, Prepare, … (live)                         │
//!                   ScanChunk ⇄ ScanAck, a few at a time               │ keep the newer version; remember deletes
//!                   caught up, and confirmed under the newest record:
//!                   propose it to the control log; from then on its acks are required
//! ```
//!
//! | role | is | its tail |
//! |---|---|---|
//! | none | no copy | empty |
//! | primary | named by the record of its epoch | its whole order; serves once EpochStart is committed |
//! | backup | in sync | effects that aren't known to be committed |
//! | learner | being filled | the same; its table is incomplete until the scan has ended |
//! | reserve | out of the in-sync set, and still counts | empty |
//!
//! # Invariants
//!
//! - Only committed effects are applied, so nothing is ever undone. An effect that one replica has applied is in the
//!   history of every copy of every later in-sync set.
//! - A copy acks only effects that the primary of its epoch has. Once a copy has fenced an epoch, it acks nothing more
//!   from that epoch's primary.
//! - *max-in-sync* is the record's in-sync set and every learner that this primary has proposed. Every commit waits for
//!   all these copies. While fewer than `min_copies` copies are in sync, a new write also waits for the learners that
//!   *count*. A proposal stays in force until a later change number shows that it was refused, because the control log
//!   may apply the proposal at any time.
//! - Versions rise strictly with sequence numbers, also across epochs.
//! - Every answer to a write, refusals included, depends on committed effects only.
//!
//! # Left out
//!
//! The shard checks leases. A read needs a lease. So does a write's refusal that is answered at once, because it
//! reveals applied data. The shard also decides when copies are compared and hashed.
//!
//! | file | has |
//! |---|---|
//! | `writes` | how a write or an atomic batch becomes effects |
//! | `dedup` | dedup entries, by which a retried write is done only once |
//! | `expiry`, `eviction`, `merges` | the deletes that a primary orders by itself; the collections that they spare |
//! | `runs`, `pins`, `watches` | what a draft reads, and how it becomes effects; keys that it holds; what `WATCH` needs |
//! | `surviving_keys` | lists and counts the keys of a database without a quorum |
//! | `collections`, `packed_runs`, `long_strings` | rows and drops; runs with very many changes; strings in pieces |
//! | `ordered`, `pending` | the partition with its uncommitted effects, as a write sees it; the indexes for that |
//! | `primary` | taking over, sending, the commit, changes of the in-sync set |
//! | `peer_copies`, `scan_window` | what a primary knows about one other copy; the chunks under way to a learner |
//! | `backup`, `following` | fencing, appending, being filled; what such a copy knows about its primary |
//! | `effect_log` | the effects of a copy, and how far they are applied |
//! | `tail`, `ring`, `history` | its parts: uncommitted effects; the last committed ones; where each epoch has ended |
//! | `reads` | reads on primaries, backups and survivors |
//! | `reserve` | copies that left the in-sync set and still count, and how one of them becomes primary |
//! | `salvage` | mending collections after writes were lost |
//! | `verify` | anti-entropy: comparing copies and repairing damage |
//! | `message` | [`Message`] |
//! | `backup_snapshot` | what `jumpgate backup` gets: a scan, and the changes behind it |
//! | `tap` | what the journal gets: whole writes, and scans |
//! | `simulation` | for tests: the copies of one partition under faults from a seed |

mod backup;
mod backup_snapshot;
mod collections;
mod dedup;
mod effect_log;
mod eviction;
mod expiry;
mod following;
mod history;
mod long_strings;
mod merges;
mod message;
mod ordered;
mod packed_runs;
mod peer_copies;
mod pending;
mod pins;
mod primary;
mod reads;
mod reserve;
mod ring;
mod runs;
mod salvage;
mod scan_window;
#[cfg(any(test, feature = "sim"))]
pub mod simulation;
mod surviving_keys;
mod tail;
mod tap;
#[cfg(test)]
mod tests;
mod verify;
mod watches;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use backup::{AttachLearner, Prepare, ScanChunk};
use dedup::InDoubtWrites;
use effect_log::{EffectLog, Unapplied};
use following::Following;
pub use history::History;
use jumpgate_types::api::{Error, Idempotency, Operation, Response};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{
    ChangeNumber, DatabaseLimits, Epoch, EvictInDatabases, Feature, InSyncChange, Instant, Level, NodeId, PartitionId,
    PartitionRecord, Position, RequestId, Seq, Version, WhenFull, limits,
};
pub(crate) use message::level_of;
pub use message::{AttachId, Check, Finding, Fingerprint, Message, ScannedRecord};
use ordered::Ordered;
pub use ordered::RunClock;
use peer_copies::ScanAck;
pub use peer_copies::{CHUNK_COSTS, ScanPermit, ScanWaits};
use primary::{Ack, Primary};
use reserve::{Newer, Reconciliation, Reserve, Wanted};
pub use ring::{Ring, RingEntry, Stamp};
pub(crate) use runs::DraftedRun;
pub use runs::{FinishedRun, ReadView, Reads};
use tap::Tap;
pub use tap::{Change, JournalSnapshotPart};
use thiserror::Error;
use verify::Verifying;
pub use verify::{Damage, Fault};

use crate::control::first_after_loss;
use crate::store::{Garbage, Table};

/// Sequence numbers, versions and filling numbers from peers must be lower. Otherwise counting on from them could
/// overflow.
const COUNTER_SANE_MAX: u64 = 1 << 62;

/// What a replica asks its shard to do, or reports to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send this message to another replica of the partition.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Answer a client's write.
    Reply {
        /// The request.
        request: RequestId,
        /// The answer.
        result: Result<Response, Error>,
    },
    /// Propose this change to the control log. The replica repeats it until it gets a record with a higher change
    /// number.
    Propose(InSyncChange),
    /// This backup's table equals the primary's.
    Verified,
    /// Damage was found in this copy, or repaired.
    Damage(Damage),
}

/// The role that the partition's last record gives a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaRole {
    /// The replica holds no copy of the partition.
    #[default]
    None,
    /// The replica puts the partition's writes in order.
    Primary,
    /// The replica is in sync, and follows the primary.
    Backup,
    /// The primary is filling the replica.
    Learner,
    /// The replica has left the in-sync set but keeps its data, or it is collecting newer data to become primary.
    Reserve,
}

/// This replica can't answer: it isn't the primary, or doesn't serve yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("this node doesn't serve the partition at the moment")]
pub struct NotServing;

/// The state of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// Its role.
    pub role: ReplicaRole,
    /// Whether the replica is a primary that takes writes and, with a lease, answers reads.
    pub serving: bool,
    /// Its epoch.
    pub epoch: Epoch,
    /// The last effect that it has applied.
    pub applied: Position,
    /// The last effect that it has.
    pub last: Position,
    /// The number of its records.
    pub records: usize,
    /// The size of its table and tail, with the tombstones and other keys that it tracks while it is filled.
    pub bytes: usize,
    /// Records that are known to be damaged. They aren't returned by reads.
    pub rotten: usize,
}

/// What has changed in a replica, for the accounts of its shard: see [`Replica::change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The change in the number of records.
    pub records: i64,
    /// How much its table and tail have grown.
    pub bytes: i64,
    /// How much its ring has grown.
    pub ring_bytes: i64,
    /// How many effects were applied and added to the ring.
    pub applied: u64,
    /// The rows that these effects have changed. Large ones, and those of sorted sets, count several times.
    pub rows: u64,
    /// How many of these effects delete an expired key of a client.
    pub expired: u64,
    /// The last effect that was in the ring before these effects.
    pub applied_after: Seq,
    /// How many effects were dropped because the ring was reset.
    pub forgotten: usize,
    /// The bytes of its scans under way, before and now.
    pub scan_bytes: (u64, u64),
    /// Whether the replica can serve requests that it couldn't serve before.
    pub serves_more: bool,
    /// Whether the replica has become a backup.
    pub became_backup: bool,
    /// Whether the replica has damaged records; `None` if their number hasn't changed.
    pub has_rotten: Option<bool>,
}

/// The figures of a replica whose differences make up [`Changes`].
struct Counters {
    records: usize,
    bytes: usize,
    ring_bytes: usize,
    ring_held: usize,
    ring_pushed: u64,
    ring_expired: u64,
    ring_rows: u64,
    ring_last: Seq,
    scan_bytes: u64,
    rotten: usize,
    role: ReplicaRole,
    serves: bool,
    withholds_writes: bool,
    has_too_many_replies: bool,
}

/// One copy of one partition.
///
/// Invariants ([`Replica::check_invariants`]):
/// - Only a primary keeps applied effects in its tail.
/// - No effect has a higher epoch than the replica.
/// - No known version is higher than `version_max`.
#[derive(Clone, Debug)]
pub struct Replica {
    partition: PartitionId,
    options: Arc<ReplicaOptions>,
    /// The last partition record from the control log that this replica has handled.
    record: PartitionRecord,
    /// The highest change number that this replica knows, from a record or from a message that was faster than its
    /// record.
    heard: ChangeNumber,
    /// The epoch of this replica. All lower ones are fenced.
    epoch: Epoch,
    role: ReplicaRole,
    table: Table,
    log: EffectLog,
    tap: Tap,
    /// The highest version that this replica has seen or given.
    version_max: Version,
    /// Set exactly while the role is primary.
    primary: Option<Box<Primary>>,
    following: Following,
    reserve: Reserve,
    /// Set while a copy of the reserve is about to become primary.
    reconciliation: Option<Box<Reconciliation>>,
    in_doubt: InDoubtWrites,
    verifying: Verifying,
    /// Whether collections may lack rows: writes may have been lost, and no primary has checked all collections since.
    may_be_partial: bool,
    /// Whether more may be sent to learners.
    scan_permit: ScanPermit,
    /// The cluster's level. The replica sends no message of a later level.
    level: Level,
}

impl Replica {
    /// A replica without data or record.
    #[must_use]
    pub fn new(partition: PartitionId, options: &Arc<ReplicaOptions>) -> Self {
        Self {
            partition,
            options: Arc::clone(options),
            record: PartitionRecord::default(),
            heard: ChangeNumber::ZERO,
            epoch: Epoch::ZERO,
            role: ReplicaRole::None,
            table: Table::default(),
            log: EffectLog::default(),
            tap: Tap::default(),
            version_max: Version::ZERO,
            primary: None,
            following: Following::default(),
            reserve: Reserve::default(),
            reconciliation: None,
            in_doubt: InDoubtWrites::default(),
            may_be_partial: false,
            verifying: Verifying::default(),
            scan_permit: ScanPermit { may_send: true, is_hurried: true, ..ScanPermit::default() },
            level: Level::FIRST,
        }
    }

    /// Sets the cluster's number of partitions.
    pub(crate) fn set_partitions(&mut self, partitions: u16) {
        self.table.set_partitions(partitions);
    }

    /// Sets the cluster's level. That may change the accounted size of its table.
    pub const fn set_level(&mut self, level: Level) {
        self.level = level;
        self.table.set_level(level);
    }

    /// Handles the partition's record, which may be the same as before. `nodes` are the registered nodes by slot.
    pub fn handle_record(
        &mut self,
        now: Instant,
        record: &PartitionRecord,
        nodes: &[Option<NodeId>],
        out: &mut Vec<Output>,
    ) {
        // Ignore a record that a newer primary's message has overtaken. A forced recovery is the exception: its change
        // numbers continue from those of the survivors, and may be lower than the highest number heard before.
        let is_history = record.change < self.heard && !record.epoch.is_forced_after(self.epoch);
        if is_history || record.epoch < self.epoch {
            return;
        }
        if record.epoch > self.epoch {
            self.fence(record.epoch, out);
        }
        // If a backup that has missed no record is empty, nothing was ever committed, so nothing was lost.
        let succeeds = self.role == ReplicaRole::Backup && record.change == self.record.change.next();
        self.heard = record.change;
        self.record = *record;
        let registered = |slot: jumpgate_types::base::Slot| nodes.get(slot.index()).copied().flatten();
        let me = self.options.me;
        self.following.set_primary(record.primary.and_then(registered));
        // This copy was called back from the reserve, but declared down before it was known to serve. It stays in the
        // reserve, and will have to ask the other copies for newer data again.
        let is_recalled = record.reserve.is_called_back && record.in_sync.contains(me.slot);
        let role = if registered(me.slot) != Some(me) {
            ReplicaRole::None
        } else if record.primary == Some(me.slot) {
            ReplicaRole::Primary
        } else if forbids(Rule::CalledBackCopiesStayInReserve, is_recalled) {
            ReplicaRole::Reserve
        } else if record.in_sync.contains(me.slot) {
            ReplicaRole::Backup
        } else if record.learners.contains(me.slot) {
            ReplicaRole::Learner
        } else if record.reserve.slots().contains(me.slot) {
            ReplicaRole::Reserve
        } else {
            ReplicaRole::None
        };
        if role != ReplicaRole::Primary {
            self.step_down(out);
            self.interrupt_reconciliation(is_recalled, out);
        } else if forbids(Rule::ReserveCatchesUp, record.reserve.is_called_back && self.primary.is_none()) {
            self.reconcile(now, nodes, out);
            return;
        } else if self.following.is_scanning() && record.in_sync.len() == 1 {
            // A lost partition restarts empty, so this copy drops its incomplete data.
            self.become_none();
        }
        if forbids(Rule::NumbersRiseAfterLoss, role == ReplicaRole::Primary && !succeeds && self.is_begun_anew()) {
            self.number_from(Position::new(Epoch::ZERO, first_after_loss(record.epoch)));
        }
        if matches!(role, ReplicaRole::Learner | ReplicaRole::Reserve)
            && role != self.role
            && (is_recalled || record.reserve.slots().contains(me.slot))
        {
            self.reserve.keep_uncommitted(self.role, &mut self.log, &mut self.following);
        }
        match role {
            ReplicaRole::None => self.become_none(),
            ReplicaRole::Primary if self.primary.is_some() => self.on_members_changed(now, &registered, out),
            ReplicaRole::Primary => self.become_primary(now, &registered, out),
            ReplicaRole::Backup => self.become_backup(),
            ReplicaRole::Learner => self.become_learner(),
            ReplicaRole::Reserve => self.role = ReplicaRole::Reserve,
        }
    }

    /// Handles a message from another replica of the partition. `from` is its verified sender. The ack of a Prepare is
    /// sent only by [`Replica::flush`].
    pub fn handle_message(&mut self, now: Instant, from: NodeId, message: Message, out: &mut Vec<Output>) {
        match message {
            Message::NewEpoch { epoch, change } => self.on_new_epoch(from, epoch, change, out),
            Message::Prepare { epoch, previous, commit, effects } => {
                self.on_prepare(now, from, Prepare { epoch, previous, commit, effects }, out);
            }
            Message::Commit { epoch, seq } => self.on_commit(now, from, epoch, seq, out),
            Message::AttachLearner { epoch, change, attach, previous, version_max } => {
                let history = History::since(previous.epoch);
                let message =
                    AttachLearner { epoch, change, attach, previous, version_max, history, may_be_partial: false };
                self.on_attach_learner(from, message, out);
            }
            Message::AttachWithHistory { epoch, change, attach, previous, version_max, history, may_be_partial } => {
                let history = *history;
                let message = AttachLearner { epoch, change, attach, previous, version_max, history, may_be_partial };
                self.on_attach_learner(from, message, out);
            }
            Message::ScanChunk { epoch, attach, after, records, last, recent } => {
                self.on_scan_chunk(now, from, ScanChunk { epoch, attach, after, records, last, recent }, out);
            }
            Message::NewEpochAck { epoch, applied, runs } => {
                self.on_new_epoch_ack(now, from, epoch, applied, &runs, out);
            }
            Message::Ack { epoch, attach, seq, commit } => {
                self.on_ack(now, from, Ack { epoch, attach, seq, commit }, out);
            }
            Message::Reject { epoch, attach, seq } => self.on_reject(now, from, epoch, attach, seq, out),
            Message::ScanAck { epoch, attach, heard, after, done } => {
                self.on_scan_ack(now, from, ScanAck { epoch, attach, heard, after, done }, out);
            }
            Message::Detached { epoch, attach } => self.on_detached(now, from, epoch, attach, out),
            Message::Check { epoch, seq, check } => self.on_check(now, from, epoch, seq, *check, out),
            Message::Finding { epoch, finding } => self.on_finding(now, from, epoch, *finding, out),
            Message::Fetch { epoch, key, version } => self.on_fetch(now, from, epoch, key, version, out),
            Message::Fetched { epoch, record } => self.on_fetched(now, from, epoch, *record, out),
            Message::AskHistory { epoch } => self.on_ask_history(from, epoch, out),
            Message::History { epoch, history } => self.on_history(now, from, epoch, *history, out),
            Message::AskNewer { epoch, above, after } => {
                let wanted = Wanted { above, after, history: self.reserve.newest_history(&self.log) };
                self.on_ask_newer(now, from, epoch, wanted, out);
            }
            Message::AskNewerIn { epoch, above, after, history } => {
                self.on_ask_newer(now, from, epoch, Wanted { above, after, history: *history }, out);
            }
            Message::Newer { epoch, after, records, deleted, reached, recent } => {
                let message = Newer { epoch, after: *after, records, deleted, reached: *reached, recent };
                self.on_newer(now, from, message, out);
            }
        }
    }

    /// Handles a client's write. The answer is an [`Output::Reply`]. It comes at once if committed data is enough to
    /// refuse the write. Otherwise it comes when the write, and all effects that the decision rests on, are committed.
    /// `unix_micros` is the time of the hybrid clock. Call [`Replica::flush`] to send the write to the other copies.
    ///
    /// An immediate refusal is a read of applied data. So the caller needs a lease, as for [`Replica::read`].
    pub fn handle_write(
        &mut self,
        now: Instant,
        unix_micros: u64,
        request: RequestId,
        operation: Operation,
        out: &mut Vec<Output>,
    ) {
        self.handle_idempotent_write(now, unix_micros, request, None, operation, out);
    }

    /// Like [`Replica::handle_write`], with an optional idempotency key. A write that was done before isn't executed
    /// again, but gets its first answer ([`Response::Replayed`]).
    pub fn handle_idempotent_write(
        &mut self,
        now: Instant,
        unix_micros: u64,
        request: RequestId,
        idempotency: Option<Idempotency>,
        operation: Operation,
        out: &mut Vec<Output>,
    ) {
        match operation {
            Operation::Batch(parts) => self.on_batch(now, unix_micros, request, idempotency, parts, out),
            operation => self.on_write(now, unix_micros, request, idempotency, operation, out),
        }
    }

    /// Runs the timers that are due. Call it at [`Replica::next_deadline`].
    pub fn handle_timeout(&mut self, now: Instant, unix_micros: u64, out: &mut Vec<Output>) {
        if self.verifying.recount_at() <= now {
            self.verifying.go_on_recounting(now, &mut self.table, &self.options, out);
        }
        if self.table.replies_old_at() <= now {
            self.table.forget_old_dedup_entries(now);
        }
        match self.log.unapplied().copied().filter(|unapplied| unapplied.at <= now) {
            Some(_) if self.primary.is_some() => self.go_on_applying(now, out),
            Some(Unapplied { through, .. }) => self.follow_commit(now, through, true, out),
            None => {}
        }
        if self.primary.is_some() {
            self.on_primary_timeout(now, unix_micros, out);
        } else if self.reconciliation.is_some() {
            self.go_on_reconciling(now, out);
        } else {
            self.maybe_nudge(now, out);
        }
    }

    /// When [`Replica::handle_timeout`] is due next; [`Instant::FAR`] if nothing is.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        let of_role = match &self.primary {
            Some(primary) => {
                let expiry = self.table.next_deadline();
                let expiry = if expiry != Instant::FAR && self.may_expire() { expiry } else { Instant::FAR };
                primary.deadline().min(expiry).min(self.salvage_at())
            }
            None => {
                let merge_at = self.reconciliation.as_deref().map_or(Instant::FAR, Reconciliation::merge_at);
                self.following.nudge_at().min(merge_at)
            }
        };
        let own = self.log.unapplied().map_or(of_role, |unapplied| of_role.min(unapplied.at));
        own.min(self.verifying.recount_at()).min(self.table.replies_old_at())
    }

    /// Whether this replica is the primary of its epoch, the epoch's first effect is committed, and no run is applied in part.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        let has_begun =
            |primary: &Primary| requires(Rule::ServeAfterEpochStart, primary.epoch_start() <= self.log.applied().seq);
        self.primary.as_deref().is_some_and(has_begun)
            && requires(Rule::SlicesAreNotServed, self.log.unapplied().is_none())
    }

    /// Whether this replica proposes no change of its in-sync set.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        self.primary.as_ref().is_none_or(|primary| primary.proposes_nothing())
    }

    /// The first effect of the epoch, if this replica is its primary.
    #[must_use]
    pub fn epoch_start(&self) -> Option<Seq> {
        self.primary.as_ref().map(|primary| primary.epoch_start())
    }

    /// Whether this copy has every acknowledged write, because it is in sync by the last record.
    #[must_use]
    pub const fn holds_all(&self) -> bool {
        matches!(self.role, ReplicaRole::Primary | ReplicaRole::Backup) && !self.following.is_scanning()
    }

    /// The partition.
    #[must_use]
    pub const fn partition(&self) -> PartitionId {
        self.partition
    }

    /// The last partition record from the control log that this replica has handled.
    #[must_use]
    pub const fn record(&self) -> &PartitionRecord {
        &self.record
    }

    /// Whether this replica's history has the effect at `position`. Any position before the last applied one counts,
    /// because the epochs of those effects aren't compared.
    #[must_use]
    pub fn holds(&self, position: Position) -> bool {
        let is_settled = position.seq < self.log.applied().seq || position == self.log.applied();
        is_settled || self.log.tail().epoch_at(position.seq) == Some(position.epoch)
    }

    /// The effects that aren't known to be committed, for tests.
    #[cfg(any(test, feature = "sim"))]
    pub fn uncommitted_effects(&self) -> impl Iterator<Item = (Seq, &Arc<crate::store::Effect>)> {
        self.log.uncommitted_entries().map(|(seq, entry)| (seq, &entry.effect))
    }

    /// The last effect that this replica knows to be committed. It is ahead of the last applied effect while a large
    /// commit is applied in slices.
    #[must_use]
    pub fn committed(&self) -> Position {
        self.log.unapplied().map_or(self.log.applied(), |unapplied| self.log.tail().position(unapplied.through))
    }

    /// The last committed effects, which are kept for the feed.
    #[must_use]
    pub const fn ring(&self) -> &Ring {
        self.log.ring()
    }

    /// Drops the oldest effect of its ring, and returns the freed bytes.
    #[inline(always)]
    pub fn evict_from_ring(&mut self) -> usize {
        self.log.evict_from_ring()
    }

    /// From now on large data that the replica drops isn't freed at once, but waits for [`Replica::take_garbage`].
    pub fn collect_garbage(&mut self) {
        self.table.collect_garbage();
    }

    /// The data that was dropped since the last call and isn't freed yet, if any.
    #[inline]
    pub fn take_garbage(&mut self) -> Option<Garbage> {
        self.table.take_garbage()
    }

    /// The partition as a new write sees it.
    fn ordered(&self) -> Ordered<'_> {
        Ordered::new(&self.table, &self.log, self.primary.as_deref().map(|primary| &primary.pending))
    }

    fn bytes(&self) -> usize {
        self.table.bytes() + self.table.fill_bytes() + self.uncommitted_bytes()
    }

    /// The size of the effects that aren't in the table yet, or that a backup still lacks.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> usize {
        self.log.tail().bytes()
    }

    fn counters(&self) -> Counters {
        Counters {
            records: self.table.len(),
            bytes: self.bytes(),
            ring_bytes: self.log.ring().bytes(),
            ring_held: self.log.ring().held(),
            ring_pushed: self.log.ring().pushed(),
            ring_expired: self.log.ring().expired(),
            ring_rows: self.log.ring().rows(),
            ring_last: self.log.ring().last(),
            scan_bytes: self.scans_under_way(),
            rotten: self.verifying.rotten(),
            role: self.role,
            serves: self.is_serving(),
            withholds_writes: self.withholds_writes(),
            has_too_many_replies: self.has_too_many_replies(),
        }
    }

    /// Calls `act` on the replica, and returns how that has changed the figures that the shard tracks.
    pub fn change(&mut self, act: impl FnOnce(&mut Self)) -> Changes {
        let before = self.counters();
        act(self);
        self.changes_since(&before)
    }

    fn changes_since(&self, before: &Counters) -> Changes {
        let now = self.counters();
        let applied = now.ring_pushed - before.ring_pushed;
        Changes {
            records: now.records as i64 - before.records as i64,
            bytes: now.bytes as i64 - before.bytes as i64,
            ring_bytes: now.ring_bytes as i64 - before.ring_bytes as i64,
            applied,
            expired: now.ring_expired - before.ring_expired,
            rows: now.ring_rows - before.ring_rows,
            applied_after: before.ring_last,
            forgotten: before.ring_held + applied as usize - now.ring_held,
            scan_bytes: (before.scan_bytes, now.scan_bytes),
            serves_more: now.serves && !before.serves
                || before.withholds_writes && !now.withholds_writes
                || before.has_too_many_replies && !now.has_too_many_replies
                || now.rotten < before.rotten,
            became_backup: now.role == ReplicaRole::Backup && before.role != ReplicaRole::Backup,
            has_rotten: (now.rotten != before.rotten).then_some(now.rotten > 0),
        }
    }

    /// Makes this replica give only versions above `floor` from now on. The floor itself isn't replicated to a later
    /// primary.
    pub fn raise_version(&mut self, floor: Version) {
        self.version_max = self.version_max.max(floor);
    }

    /// Whether this replica is the primary of its epoch, even if it doesn't serve yet.
    #[must_use]
    pub const fn is_primary(&self) -> bool {
        self.primary.is_some()
    }

    /// When this replica became primary; `None` if it isn't the primary.
    #[must_use]
    pub fn primary_since(&self) -> Option<Instant> {
        self.primary.as_ref().map(|primary| primary.since())
    }

    /// The lowest version of its own epoch that isn't committed yet, if this replica is the primary.
    #[must_use]
    pub fn first_uncommitted(&self) -> Option<Version> {
        let primary = self.primary.as_ref()?;
        let first = primary.epoch_start().max(self.log.applied().seq.next());
        self.log.tail().entry(first).map(|entry| entry.effect.first_version())
    }

    /// The replica's state.
    #[must_use]
    pub fn status(&self) -> ReplicaStatus {
        ReplicaStatus {
            role: self.role,
            serving: self.is_serving(),
            epoch: self.epoch,
            applied: self.log.applied(),
            last: self.log.last(),
            records: self.table.len(),
            bytes: self.bytes(),
            rotten: self.verifying.rotten(),
        }
    }

    /// Panics if the replica contradicts itself. This visits all records.
    pub fn check_invariants(&self) {
        self.table.check_invariants();
        self.log.check_invariants();
        let last = self.log.last();
        assert!(last.epoch <= self.epoch, "an effect of {last} in epoch {}", self.epoch);
        assert_eq!(
            self.role == ReplicaRole::Primary,
            self.primary.is_some(),
            "{:?} and its state as primary differ",
            self.role
        );
        let newest = self.log.tail().range(Seq::ZERO..=last.seq).map(|(_, entry)| entry.effect.version()).max();
        assert!(newest.unwrap_or_default() <= self.version_max, "{newest:?} is above {}", self.version_max);
        assert!(self.table.rows_version_max() <= self.version_max, "a row is above {}", self.version_max);
        for stored in self.table.scan(&[], None) {
            assert!(stored.version() <= self.version_max, "{stored:?} has a version above {}", self.version_max);
        }
        match &self.primary {
            Some(primary) => primary.check_invariants(&self.log),
            None => assert_eq!(
                self.log.tail().base(),
                self.log.applied(),
                "a replica that isn't primary retains what is applied"
            ),
        }
    }

    /// Enters `epoch`. From now on this replica neither acks nor orders anything in an earlier epoch.
    fn fence(&mut self, epoch: Epoch, out: &mut Vec<Output>) {
        assert!(epoch > self.epoch, "epoch {epoch} doesn't fence {}", self.epoch);
        self.step_down(out);
        self.interrupt_reconciliation(true, out);
        self.may_be_partial |= epoch.is_forced_after(self.epoch);
        if epoch.is_forced_after(self.epoch) && self.following.abandon_scan() {
            // No in-sync copy has survived, so this learner may become primary with what it has. No node will fill it
            // further.
            self.table.end_scan();
        }
        self.epoch = epoch;
        self.log.cancel_slices();
        self.following.fence(self.log.applied().seq);
        self.verifying.end_round();
    }

    /// Whether a lost partition starts over here: the new record makes this empty replica its only in-sync copy.
    fn is_begun_anew(&self) -> bool {
        let holds_nothing = self.primary.is_none() && self.log.last() == Position::ZERO;
        holds_nothing && self.record.in_sync.len() == 1 && self.record.change > ChangeNumber::ZERO.next()
    }

    /// Drops the tail, the ring and the history, and numbers the next effects after `base`. The table stays.
    fn number_from(&mut self, base: Position) {
        self.tap.break_off();
        self.log.restart_after(base, History::default());
        self.following.detach(base.seq);
    }

    /// Drops everything, because this replica isn't a copy any more.
    fn become_none(&mut self) {
        self.role = ReplicaRole::None;
        self.tap.break_off();
        self.table.clear();
        self.verifying.clear();
        self.log.clear(Position::ZERO, History::default());
        self.version_max = Version::ZERO;
        self.following.clear();
        self.reserve = Reserve::default();
        self.reconciliation = None;
        self.in_doubt = InDoubtWrites::default();
    }
}

// ---- options --------------------------------------------------------------------------------------------------------
// The options of all replicas of one process.

/// The options of all replicas of one process.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// The identity of this process.
    pub me: NodeId,
    /// Writes are refused with fewer copies, counting learners included.
    pub min_copies: u8,
    /// The most uncommitted effects of one partition. Further writes are refused as busy.
    pub tail_effects_max: usize,
    /// The most bytes in a primary's tail. Further writes are refused as busy. A learner that is half as far behind is
    /// filled anew.
    pub tail_bytes_max: usize,
    /// A message without an answer is sent again after this time. It is longer than a round trip under load, because
    /// messages get lost only when a connection breaks.
    pub resend_after: Duration,
    /// How long the primary waits for a Prepare that could carry a new commit point, before it sends a `Commit`
    /// message.
    pub commit_notice_after: Duration,
    /// How often an undecided proposal for the in-sync set is repeated.
    pub propose_after: Duration,
    /// An in-sync copy that leaves something unanswered for this long is expelled.
    pub evict_after: Duration,
    /// A chunk of a scan ends with the record that brings it to this size.
    pub scan_chunk_bytes: usize,
    /// A table of this size is *large*: its scans have several chunks under way.
    pub large_table_bytes: usize,
    /// About how many records one step of long work reads or changes.
    pub step_records: usize,
    /// A Prepare ends with the write that brings it to this size.
    pub prepare_bytes: usize,
    /// The most expired records that are deleted at a time.
    pub expire_max: usize,
    /// The largest value that a change may produce.
    pub value_bytes_max: usize,
    /// Which keys of databases may be evicted.
    pub evict_in_databases: EvictInDatabases,
    /// The node's rule. With [`WhenFull::Refuse`], only the keys of databases with a rule of their own may be evicted.
    pub when_full: WhenFull,
    /// The rules of such databases.
    pub databases: DatabaseLimits,
}

impl ReplicaOptions {
    /// The defaults for the process `me`.
    #[must_use]
    pub const fn new(me: NodeId) -> Self {
        Self {
            me,
            min_copies: 1,
            tail_effects_max: 4096,
            tail_bytes_max: 64 << 20,
            resend_after: Duration::from_millis(150),
            commit_notice_after: Duration::from_millis(5),
            propose_after: Duration::from_millis(300),
            evict_after: Duration::from_millis(500),
            scan_chunk_bytes: 256 << 10,
            large_table_bytes: 32 << 20,
            step_records: 2048,
            prepare_bytes: 1 << 20,
            expire_max: 128,
            value_bytes_max: 16 << 20,
            evict_in_databases: EvictInDatabases::Expiring,
            when_full: WhenFull::Evict,
            databases: DatabaseLimits::NONE,
        }
    }

    /// These options with only a few records in each step, for tests.
    #[cfg(any(test, feature = "sim"))]
    #[must_use]
    pub const fn with_tiny_steps(self) -> Self {
        Self { scan_chunk_bytes: 1000, step_records: 1, prepare_bytes: 200, ..self }
    }

    /// The most dedup entries of gateways in one message. Below level 3 they can't be split over several messages.
    fn dedup_entries_max(&self, level: Level) -> usize {
        if level.has(Feature::ChunkedDedup) { 2 * self.step_records } else { usize::MAX }
    }

    /// The most entries that a backup accepts in its tail. That leaves room for a primary's uncommitted effects and an
    /// `EpochStart` for each epoch, so a peer that sends more is faulty.
    fn tail_entries_max(&self) -> usize {
        self.tail_effects_max.saturating_mul(2).saturating_add(1024 + 8 * limits::RUN_KEYS_MAX)
    }

    fn is_large(&self, table: &Table) -> bool {
        table.bytes() >= self.large_table_bytes
    }
}

// ---- kept copy ------------------------------------------------------------------------------------------------------
// Copies that outlive their process: taken from a replica that has stopped, and given to a new one.

/// The data of a replica that has stopped.
#[derive(Clone, Debug, Default)]
pub struct KeptCopy {
    /// Its records, with every acked effect applied.
    pub table: Table,
    /// The last effect in `table`. Copies with the same last effect are equal.
    pub last: Position,
    /// Later versions must be higher than this.
    pub version_max: Version,
    /// Whether its replica was in sync by its own record. Files don't store this.
    pub is_whole: bool,
}

impl Replica {
    /// The last effect, committed or not; `None` without a copy.
    #[must_use]
    pub fn last_held(&self) -> Option<Position> {
        (self.role != ReplicaRole::None).then(|| self.log.last())
    }

    /// Takes the data out of this replica. Effects that aren't known to be committed are applied, too: they may have
    /// been acknowledged, and after the stop no node could tell.
    pub fn take_copy(&mut self) -> Option<KeptCopy> {
        let last = self.last_held()?;
        self.interrupt_reconciliation(false, &mut Vec::new());
        for (_, entry) in self.log.tail().range(self.log.applied().seq.next()..=last.seq) {
            if is_enforced(Rule::KeptCopiesHaveAckedWrites) {
                self.table.apply(entry.received, &entry.effect);
            }
        }
        self.table.end_scan();
        let table = std::mem::take(&mut self.table);
        let copy = KeptCopy { table, last, version_max: self.version_max, is_whole: self.holds_all() };
        self.become_none();
        Some(copy)
    }

    /// See [`Table::correct_deadlines`].
    pub(crate) fn correct_deadlines(&mut self, unix_ms_at_zero: u64, count: usize) {
        self.table.correct_deadlines(unix_ms_at_zero, count);
    }

    /// Drops all that this replica has, because its partition is about to be revived here.
    pub(crate) fn clear(&mut self, out: &mut Vec<Output>) {
        self.step_down(out);
        self.become_none();
    }

    /// Like [`Self::restore`] in a running cluster, for a partition that begins `epoch`. Its numbers leap, so the feed has a gap.
    pub(crate) fn revive(&mut self, copy: KeptCopy, epoch: Epoch) {
        let seq = Seq(copy.last.seq.0.saturating_add(first_after_loss(epoch).0));
        self.restore(KeptCopy { last: Position::new(Epoch::ZERO, seq), ..copy });
    }

    /// Begins with a kept copy. Epochs of the former cluster mean nothing in the new one.
    pub fn restore(&mut self, copy: KeptCopy) {
        let KeptCopy { table, last, version_max, .. } = copy;
        (self.table, self.version_max, self.may_be_partial) = (table, version_max, true);
        self.table.set_level(self.level);
        self.number_from(Position::new(Epoch::ZERO, last.seq));
    }
}
