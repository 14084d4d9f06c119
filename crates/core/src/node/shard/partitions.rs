//! The replicas of a shard: creating them, telling them new records, calling them, and handling their outputs.

use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{Error, Key};
use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{Instant, Level, NodeId, PartitionId, PartitionRecord, Position, Slot, SlotSet};

use super::listings::Gather;
use super::{ShardCore, ShardOutput};
use crate::node::View;
use crate::node::message::{PeerMessage, ShardMessage};
use crate::replica::{self, Changes, KeptCopy, Message, Replica, ReplicaOptions, ScanPermit};
use crate::store::Garbage;

/// How many replicas are told a deferred record in one step. Each value that a replica must drop counts like a replica.
/// A step takes some tenths of a millisecond, and then other work gets its turn.
const TOLD_AT_ONCE: usize = 128;
/// The pause between two such steps.
const TELL_EVERY: Duration = Duration::from_millis(4);
/// A table is large if it has this many times the bytes that may be under way to learners.
const LARGE_TABLE_WINDOWS: usize = 32;

impl ShardCore {
    /// Continues the waiting scans that may send now.
    pub(super) fn go_on_scanning(&mut self, now: Instant) {
        while let Some(index) = self.scans.next(now) {
            let partition = self.partition(index);
            self.with_replica(now, partition, |replica, out| replica.go_on_scanning(now, out));
        }
    }

    /// The free memory of some nodes has changed, so learners may be filled now, or no longer.
    pub(super) fn note_shortage(&mut self, now: Instant) {
        for index in self.with_learners.clone() {
            let partition = self.partition(index);
            self.with_replica(now, partition, |_, _| {});
        }
    }

    /// Calls `act` on a replica and carries out all effects.
    pub(super) fn with_replica(
        &mut self,
        now: Instant,
        partition: PartitionId,
        act: impl FnOnce(&mut Replica, &mut Vec<replica::Output>),
    ) {
        self.catch_up(now, partition);
        let index = self.index(partition);
        let mut out = std::mem::take(&mut self.scratch);
        self.acts += 1;
        self.acted_on_at[index] = self.acts;
        let shut_out = self.view.shut_out(partition).union(self.learners_without_room(now, index));
        let replica = &mut self.replicas[index];
        replica.set_scan_permit(ScanPermit { shut_out, ..self.scans.permit(now, index, replica.scans_under_way()) });
        replica.set_level(self.view.level);
        replica.collect_garbage();
        let changes = replica.change(|replica| {
            act(replica, &mut out);
            if let Some(since) = replica.primary_since() {
                let unresponsive = self.unresponsive.known(now, since, |slot| self.view.registered(slot));
                if !unresponsive.is_empty() {
                    replica.handle_unresponsive(now, unresponsive, &mut out);
                }
            }
        });
        if let Some(garbage) = replica.take_garbage() {
            self.outputs.push_back(ShardOutput::Garbage(garbage));
        }
        self.on_replica_changes(now, index, &changes);
        for output in out.drain(..) {
            self.on_replica_output(now, partition, output);
        }
        self.scratch = out;
    }

    /// Updates the shard's accounts, timers and feed after a replica has acted.
    fn on_replica_changes(&mut self, now: Instant, index: usize, changes: &Changes) {
        let partition = self.partition(index);
        self.table_keys = self.table_keys.wrapping_add_signed(changes.records);
        self.table_bytes = self.table_bytes.wrapping_add_signed(changes.bytes);
        self.ring_bytes = self.ring_bytes.wrapping_add_signed(changes.ring_bytes);
        let (before, after) = changes.scan_bytes;
        let waits = self.replicas[index].waits_to_scan();
        if waits.is_some() {
            self.scans.note_size(index, self.replicas[index].is_large());
        }
        self.scans.note(now, index, before, after, waits);
        if changes.serves_more || changes.applied > 0 && self.deletes_awaited.remove(&partition) {
            self.retry_in.push(partition);
        }
        self.runs.hold_work += (changes.applied + changes.rows) as usize;
        if self.replicas[index].is_tapped() {
            self.queue_changes(index);
        }
        self.verifier.note(now, index, changes);
        self.candidates.note_change(index);
        if changes.applied > 0 || changes.serves_more {
            self.note_holds(now, index);
            self.note_expiring_fields(now, index);
        }
        if self.replicas[index].has_gathered() {
            self.unflushed.push(index);
            self.unflushed_since = now;
        } else {
            self.arm(now, index);
        }
        self.ring_order.push(index, changes.applied);
        if changes.forgotten > 0 {
            self.ring_order.forget(index, changes.forgotten);
        }
        if changes.applied > 0 {
            if changes.expired > 0 && self.replicas[index].is_primary() {
                self.expired_keys += changes.expired;
            }
            self.on_applied(now, index, changes.applied_after);
        }
    }

    /// Sets the timer of a replica, if it is due earlier than before.
    fn arm(&mut self, now: Instant, index: usize) {
        // If the replica had more to do than fits into one call, the rest comes after everything that was due before.
        // So resends are in time even if many records have expired.
        let due = self.replicas[index].next_deadline().max(now);
        if due < self.armed[index] {
            self.timers.remove(&(self.armed[index], index as u16));
            self.timers.insert((due, index as u16));
            self.armed[index] = due;
        }
    }

    /// Lets replicas send what their inputs have gathered.
    pub(super) fn flush_replicas(&mut self) {
        let now = self.unflushed_since;
        while let Some(index) = self.unflushed.pop() {
            // A replica may be there twice, or belong to a cluster that this node has left.
            let Some(replica) = self.replicas.get_mut(index).filter(|replica| replica.has_gathered()) else { continue };
            let mut out = std::mem::take(&mut self.scratch);
            replica.flush(now, &mut out);
            self.arm(now, index);
            let partition = self.partition(index);
            out.drain(..).for_each(|output| self.on_replica_output(now, partition, output));
            self.scratch = out;
        }
    }

    fn on_replica_output(&mut self, now: Instant, partition: PartitionId, output: replica::Output) {
        match output {
            replica::Output::Send { to, message } => {
                let filling_bytes = message.filling_bytes();
                self.filled_bytes += filling_bytes;
                self.scans.charge(&message, filling_bytes);
                self.spend_room(now, to.slot, filling_bytes);
                if message.asks() {
                    self.unresponsive.asked(now, to.slot);
                }
                let message = PeerMessage::Shard(partition, ShardMessage::Replica(message));
                self.outputs.push_back(ShardOutput::to_peer(to, message));
            }
            replica::Output::Reply { request, result } => {
                // After the deadline, the request was already answered.
                if let Some(in_flight) = self.in_flight.remove(&request) {
                    self.reply(in_flight.origin(), result);
                }
            }
            replica::Output::Verified => self.verifier.verified(now, self.index(partition)),
            replica::Output::Damage(damage) => self.on_damage(now, partition, damage),
            replica::Output::Propose(change) => {
                self.unresponsive.note(now, change.remove, |slot| self.view.registered(slot));
                self.outputs.push_back(ShardOutput::Propose(change));
            }
        }
    }

    /// Creates the replicas of this shard once the number of partitions is known.
    pub(super) fn open_partitions(&mut self) {
        let Some(settings) = self.view.settings.filter(|_| self.replicas.is_empty()) else { return };
        let options = ReplicaOptions {
            tail_effects_max: self.options.tail_effects_max,
            large_table_bytes: LARGE_TABLE_WINDOWS.saturating_mul(self.options.filling_bytes_max as usize),
            min_copies: settings.min_copies,
            value_bytes_max: self.options.value_bytes_max,
            evict_in_databases: self.options.evict_in_databases,
            ..ReplicaOptions::new(self.view.me)
        };
        #[cfg(any(test, feature = "sim"))]
        let options = if self.has_tiny_steps { options.with_tiny_steps() } else { options };
        let options = Arc::new(options);
        let mine = self.id.owned(settings.partitions, self.options.shards);
        self.replicas = mine.map(|partition| Replica::new(partition, &options)).collect();
        self.armed = vec![Instant::FAR; self.replicas.len()];
        self.acts += 1;
        self.acted_on_at = vec![self.acts; self.replicas.len()];
        self.open_change_queue();
        self.restore_kept();
        #[cfg(any(test, feature = "sim"))]
        if self.has_tiny_steps {
            // So that copies forget idempotency keys early.
            return;
        }
        self.replicas.iter_mut().for_each(|replica| replica.set_partitions(settings.partitions));
    }

    /// Tells replicas their new record, if it or its registered nodes have changed.
    pub(super) fn tell_replicas(&mut self, now: Instant, before: &View) {
        let view = Arc::clone(&self.view);
        let wanted = view.settings.map_or(0, |settings| usize::from(settings.replicas));
        let slots = 0..before.registered.len().max(view.registered.len());
        let slots = slots.map(|index| Slot(index as u8));
        let replaced: SlotSet = slots.filter(|slot| before.registered(*slot) != view.registered(*slot)).collect();
        let concerned = |record: &PartitionRecord| !record.members().intersection(replaced).is_empty();
        // Most views change only a few of thousands of records.
        let mut changed: Vec<usize> = view.table.changed_since(&before.table).collect();
        if !replaced.is_empty() {
            changed.extend((0..view.table.len()).filter(|index| concerned(&view.table[*index])));
            changed.sort_unstable();
            changed.dedup();
        }
        for partition in changed.into_iter().map(|index| PartitionId(index as u16)) {
            if !self.owns(partition) {
                continue;
            }
            let index = self.index(partition);
            let record = view.table[partition.index()];
            self.scans.note_copies(index, before.record(partition), &record, wanted);
            set_member(&mut self.with_learners, index, !record.learners.is_empty());
            set_member(&mut self.led, index, view.primary(partition) == Some(view.me));
            self.candidates.note_record(index);
            let replica = &self.replicas[index];
            let is_idle = replica.uncommitted() == 0;
            if replaced.is_empty() && can_wait(replica.record(), &record, view.me.slot, is_idle) {
                self.untold.insert(index);
                self.tell_at = self.tell_at.min(now + TELL_EVERY);
            } else {
                self.tell_record(now, partition);
            }
        }
    }

    /// Tells some of the replicas whose records could wait.
    pub(super) fn tell_more(&mut self, now: Instant) {
        let mut budget = TOLD_AT_ONCE;
        while let Some(&index) = self.untold.first().filter(|_| budget > 0) {
            let partition = self.partition(index);
            budget = budget.saturating_sub(1 + self.forgets(partition));
            self.tell_record(now, partition);
        }
        self.tell_at = if self.untold.is_empty() { Instant::FAR } else { now + TELL_EVERY };
    }

    /// How many records and effects a replica will drop when it gets the newest record of its partition.
    fn forgets(&self, partition: PartitionId) -> usize {
        let replica = &self.replicas[self.index(partition)];
        let is_member = self.view.record(partition).is_some_and(|record| record.members().contains(self.view.me.slot));
        if is_member { 0 } else { replica.status().records + replica.ring().held() }
    }

    /// Tells a replica the newest record of its partition, if that has waited. Call it before any use of the replica.
    pub(super) fn catch_up(&mut self, now: Instant, partition: PartitionId) {
        if self.untold.contains(&self.index(partition)) {
            self.tell_record(now, partition);
        }
    }

    /// Tells a replica the newest record of its partition.
    fn tell_record(&mut self, now: Instant, partition: PartitionId) {
        self.untold.remove(&self.index(partition));
        let view = Arc::clone(&self.view);
        let Some(record) = view.record(partition) else { return };
        let closed = self.source.closed().max(view.version_floor);
        self.with_replica(now, partition, |replica, out| {
            // A new primary's versions must be above those that this shard has closed, and those of lost writes.
            replica.raise_version(closed);
            replica.handle_record(now, record, &view.registered, out);
        });
    }

    /// Hands `data` out, so that it isn't freed while the shard is in use.
    pub(super) fn discard(&mut self, data: impl RefUnwindSafe + Send + Sync + 'static) {
        let mut garbage = Garbage::default();
        garbage.add(data);
        self.outputs.push_back(ShardOutput::Garbage(garbage));
    }

    /// Drops everything, because the cluster or this node's incarnation is another one.
    pub(super) fn forget_cluster(&mut self) {
        if !self.replicas.is_empty() {
            let replicas = std::mem::take(&mut self.replicas);
            self.discard(replicas);
        }
        self.forget_turns();
        self.armed.clear();
        self.timers.clear();
        self.with_learners.clear();
        self.led.clear();
        self.candidates.clear();
        self.untold.clear();
        self.tell_at = Instant::FAR;
        self.verifier.stop();
        self.scans.forget();
        (self.table_bytes, self.table_keys) = (0, 0);
        self.lease_until = Instant::ZERO;
        self.source.clear();
        self.publisher.clear();
        self.ring_order.clear();
        self.ring_bytes = 0;
        self.gathers.values_mut().for_each(Gather::forget);
        for id in self.in_flight_where(|_| true) {
            let Some(in_flight) = self.in_flight.remove(&id) else { continue };
            let detail = "this node left its cluster".to_owned();
            let is_write = in_flight.is_write();
            let error = if is_write { Error::OutcomeUnknown(detail) } else { Error::NoQuorum(detail) };
            self.reply(in_flight.origin(), Err(error));
        }
    }
}

/// Whether a replica may learn of a newer record later, or when it is next used. A change of the roster changes the
/// records of all partitions at once, and most changes only concern learners and copies to drop.
///
/// A primary must know at once which acks it needs. Shrinking that set can be deferred, unless writes wait for it
/// (`is_idle` is false). All copies must learn of a new epoch at once.
fn can_wait(known: &PartitionRecord, record: &PartitionRecord, me: Slot, is_idle: bool) -> bool {
    let is_member = known.members().union(record.members()).contains(me);
    let is_same_reign = (known.epoch, known.primary) == (record.epoch, record.primary);
    let acks = |record: &PartitionRecord| record.in_sync.union(record.counting);
    let needs_the_same = (known.in_sync, known.counting) == (record.in_sync, record.counting);
    let needs_no_others = needs_the_same || is_idle && acks(record).is_subset(acks(known));
    !is_member || is_same_reign && (record.primary != Some(me) || known.former == record.former && needs_no_others)
}

/// Adds `index` to `set`, or removes it.
fn set_member(set: &mut BTreeSet<usize>, index: usize, is_in: bool) {
    if is_in {
        set.insert(index);
    } else {
        set.remove(&index);
    }
}

// ---- prefetch -------------------------------------------------------------------------------------------------------
// Memory is slow: to find a record among many, the processor waits for it several times. So before the inputs of a batch are
// handled one by one, everything that they will read is requested at once.

impl ShardCore {
    /// Prepares for requests on these keys.
    pub fn prefetch_keys<'a>(&'a self, keys: impl Iterator<Item = &'a Key>) {
        let replica_of = |key: &Key| self.known_replica(self.view.partition_of(key.as_bytes())?);
        let places: Vec<(&Replica, &Key)> = keys.filter_map(|key| Some((replica_of(key)?, key))).collect();
        Replica::prefetch(&places);
    }

    /// Prepares for messages of other nodes: forwarded requests, and replication, which commits earlier effects.
    pub fn prefetch_messages(&self, messages: &[PeerMessage]) {
        let (mut committing, mut places) = (Vec::new(), Vec::new());
        for message in messages {
            let PeerMessage::Shard(partition, message) = message else { continue };
            let Some(replica) = self.known_replica(*partition) else { continue };
            match message {
                ShardMessage::Replica(Message::Prepare { .. } | Message::Ack { .. } | Message::Commit { .. }) => {
                    committing.push(replica);
                }
                ShardMessage::Replica(_) => {}
                ShardMessage::Evict(_) | ShardMessage::Cursor { .. } => {}
                ShardMessage::Forward(forward) | ShardMessage::Asked { forward, .. } => {
                    places.extend(forward.request.operation.key().map(|key| (replica, key)));
                }
            }
        }
        black_box(committing.iter().fold(0, |sum, replica| sum ^ replica.uncommitted()));
        places
            .extend(committing.iter().flat_map(|replica| replica.first_uncommitted_keys().map(|key| (*replica, key))));
        Replica::prefetch(&places);
    }

    fn known_replica(&self, partition: PartitionId) -> Option<&Replica> {
        self.owns(partition).then(|| &self.replicas[self.index(partition)])
    }
}

// ---- rebalance ------------------------------------------------------------------------------------------------------
// Gives partitions back to their target primaries.
//
// The target primary of a partition is the first of its owners. After it has died, another owner leads. When it is
// back and filled, it gets the partition again, so that reads and writes stay spread over all nodes. Each move delays
// the partition's clients by some milliseconds, so few partitions move at a time.
//
// In the same way, a stopping node gives all its partitions to in-sync nodes.

/// How often a shard looks for partitions to give back, while there are some.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How many of a thousand partitions a node gives back at a time. Their writes wait meanwhile, and all nodes take part
/// in each change. With twenty rounds a second, a node in a cluster of six gives everything away within three seconds.
const PER_THOUSAND_AT_ONCE: usize = 4;
/// How many partitions a stopping node gives away at a time.
const HURRIED_AT_ONCE: usize = 64;

impl ShardCore {
    /// The table has changed, so there may be partitions to give back.
    pub(super) fn look_for_misplaced(&mut self, now: Instant) {
        self.give_back_at = self.give_back_at.min(now + LOOK_EVERY);
    }

    /// Gives back as many partitions as may move now.
    pub(super) fn give_back(&mut self, now: Instant) {
        self.give_back_at = Instant::FAR;
        let view = Arc::clone(&self.view);
        if view.leader.is_none() || view.settings.is_none() {
            // A later view will have a leader and start this again.
            return;
        }
        let under_way = self.led.iter().filter(|index| self.replicas[**index].is_giving_back()).count();
        let hurried = view.stopping.contains(view.me.slot);
        let at_once = match hurried {
            true => HURRIED_AT_ONCE,
            false => view.table.len() * PER_THOUSAND_AT_ONCE / 1000,
        };
        let mut budget = (at_once / usize::from(self.options.shards)).max(1).saturating_sub(under_way);
        let mut look_at = Instant::FAR;
        for index in self.led.clone() {
            let partition = self.partition(index);
            let to = match hurried {
                true => Self::leaving_to(&view, partition),
                false => Self::handback_target(&view, partition),
            };
            let Some(to) = to else { continue };
            let may_at = self.replicas[index].may_give_back_at(hurried);
            if budget > 0 && may_at.is_some_and(|at| at <= now) {
                self.with_replica(now, partition, |replica, out| {
                    budget -= usize::from(replica.give_back(now, to, hurried, out));
                });
            }
            look_at = look_at.min(may_at.unwrap_or(now).max(now + LOOK_EVERY));
        }
        self.give_back_at = look_at;
    }

    /// The target primary that may get `partition` from this node. `None` unless all owners are in sync and no change
    /// of the record is expected.
    fn handback_target(view: &View, partition: PartitionId) -> Option<Slot> {
        let record = view.record(partition)?;
        let to = view
            .targets
            .primary(partition)
            .filter(|to| view.up.difference(view.stopping).contains(*to) && *to != view.me.slot)?;
        let is_settled = requires(
            Rule::GiveBackToInSync,
            view.targets.owners(partition).set().is_subset(record.in_sync)
                && record.learners.is_empty()
                && record.former.is_none(),
        );
        is_settled.then_some(to)
    }

    /// The node that gets `partition` from this stopping node: the one that would be its primary if this node died. If all
    /// in-sync nodes are stopping, the one in the lowest slot gets it, and ends last.
    fn leaving_to(view: &View, partition: PartitionId) -> Option<Slot> {
        let record = view.record(partition).filter(|record| record.former.is_none())?;
        let there = record.in_sync.intersection(view.up);
        let others = there.difference(view.stopping);
        let ends_last = || {
            let waits = view.level >= Level::SECOND && view.up != view.stopping;
            there.lowest().filter(|slot| waits && *slot < view.me.slot)
        };
        let successor = view.targets.owners(partition).iter().find(|slot| others.contains(*slot));
        successor.or_else(|| others.lowest()).or_else(ends_last).filter(|_| is_enforced(Rule::StoppingNodesLeadNothing))
    }
}

// ---- kept copies ----------------------------------------------------------------------------------------------------
// Copies that outlive their process: taken from the shard when it ends, and given to the next process.

/// The kept copies of a shard without a cluster.
#[derive(Debug, Default)]
pub(super) struct KeptCopies {
    /// Copies from before the start. They count if the founded cluster continues with them.
    given: BTreeMap<PartitionId, KeptCopy>,
    /// Replicas of a cluster that this process has left. They do nothing more.
    ended: Vec<Replica>,
}

impl ShardCore {
    /// Gives the shard a kept copy of `partition`. It counts if the founded cluster continues with it.
    pub fn give_kept(&mut self, partition: PartitionId, copy: KeptCopy) {
        self.keeping.given.insert(partition, copy);
    }

    /// Drops the copies from [`Self::give_kept`].
    pub fn drop_given(&mut self) {
        for copy in std::mem::take(&mut self.keeping.given).into_values() {
            self.discard(copy);
        }
    }

    /// The partitions with a copy after this process has ended, and the last effect in each.
    pub fn kept(&self) -> impl Iterator<Item = (PartitionId, Position)> + '_ {
        let acting = if is_enforced(Rule::NoAcksWhileKeeping) { &[] } else { &self.replicas[..] };
        let all = self.keeping.ended.iter().chain(acting);
        all.filter_map(|replica| Some((replica.partition(), replica.last_held()?)))
    }

    /// The approximate size of the copies that [`Self::kept`] lists.
    #[must_use]
    pub fn kept_bytes(&self) -> u64 {
        self.keeping.ended.iter().map(|replica| replica.status().bytes as u64).sum()
    }

    /// Takes the copy of `partition` from its stopped replica, to write it to a file.
    pub fn take_kept(&mut self, partition: PartitionId) -> Option<KeptCopy> {
        if !is_enforced(Rule::NoAcksWhileKeeping) {
            return self.replica(partition)?.clone().take_copy();
        }
        let ended = self.keeping.ended.iter_mut().find(|replica| replica.partition() == partition);
        ended?.take_copy()
    }

    /// Stops all replicas because this process ends. Their copies can be taken.
    pub(super) fn stop_replicas(&mut self) {
        self.keeping.ended = std::mem::take(&mut self.replicas);
    }

    /// Gives the kept copies to the replicas, if the cluster continues with them.
    fn restore_kept(&mut self) {
        for (partition, copy) in std::mem::take(&mut self.keeping.given) {
            // A process that only joins later may have an old file.
            let me = self.view.me;
            let is_copy = |record: &PartitionRecord| record.in_sync.union(record.reserve.complete).contains(me.slot);
            let is_named =
                self.view.registered(me.slot) == Some(me) && self.view.record(partition).is_some_and(is_copy);
            if !self.view.goes_on || !self.owns(partition) || !is_named {
                self.discard(copy);
                continue;
            }
            let index = self.index(partition);
            let changes = self.replicas[index].change(|replica| replica.restore(copy));
            self.maybe_tap_restored(index);
            self.table_keys = self.table_keys.wrapping_add_signed(changes.records);
            self.table_bytes = self.table_bytes.wrapping_add_signed(changes.bytes);
        }
    }
}

// ---- unresponsive ---------------------------------------------------------------------------------------------------

/// Nodes that have left something unanswered for too long in a partition led here. Other partitions needn't wait for
/// them again until they answer.
///
/// Only a primary knows this, and only for its own time. A node that was cut off takes all others for unresponsive, and
/// may get no answer that proves it wrong before it is a primary again. So a partition uses only what was noticed after
/// its primary took over, and only for the same incarnation.
///
/// It is also forgotten after a while without requests, because a node can't answer if it isn't asked:
///
/// 1. A primary is cut off from n3 and expels it. The link is repaired, and nothing needs n3 for a while.
/// 2. The primary can only send now, and not receive. It writes to a partition where n3 is in sync.
/// 3. If n3 still counted as unresponsive, it would be expelled at once, while the proof of the primary's own stream is
///    still fresh. The last in-sync copy would be one that can't fill others.
#[derive(Debug, Default)]
pub(super) struct Unresponsive(BTreeMap<Slot, Silence>);

/// How long a node stays unresponsive without new requests: a little over three resend intervals.
const LAPSES_AFTER: Duration = Duration::from_millis(500);

#[derive(Debug)]
struct Silence {
    node: NodeId,
    since: Instant,
    /// When it was last sent something that it has to answer.
    asked_at: Instant,
}

impl Unresponsive {
    /// Notes nodes that partitions want to expel. They are unresponsive since now, or since the first such note.
    pub(super) fn note(&mut self, now: Instant, slots: SlotSet, registered: impl Fn(Slot) -> Option<NodeId>) {
        for (slot, node) in slots.iter().filter_map(|slot| Some((slot, registered(slot)?))) {
            if self.0.get(&slot).is_none_or(|known| known.node != node || known.has_lapsed(now)) {
                self.0.insert(slot, Silence { node, since: now, asked_at: now });
            }
        }
    }

    /// Notes that the node in `slot` was sent something that it has to answer.
    pub(super) fn asked(&mut self, now: Instant, slot: Slot) {
        let Some(silence) = self.0.get_mut(&slot) else { return };
        if silence.has_lapsed(now) {
            self.0.remove(&slot);
        } else {
            silence.asked_at = now;
        }
    }

    /// Notes that the node in `slot` has answered.
    pub(super) fn answered(&mut self, slot: Slot) {
        self.0.remove(&slot);
    }

    /// The nodes that count as unresponsive now for a primary that took over at `since`.
    pub(super) fn known(&self, now: Instant, since: Instant, registered: impl Fn(Slot) -> Option<NodeId>) -> SlotSet {
        let counts = |slot: Slot, silence: &Silence| {
            silence.since >= since && registered(slot) == Some(silence.node) && !silence.has_lapsed(now)
        };
        self.0.iter().filter(|(slot, silence)| counts(**slot, silence)).map(|(slot, _)| *slot).collect()
    }
}

impl Silence {
    fn has_lapsed(&self, now: Instant) -> bool {
        now.since(self.asked_at) > LAPSES_AFTER
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Epoch;
    use jumpgate_types::base::Incarnation;

    use super::*;

    #[test]
    fn primaries_learn_required_acks_at_once_and_copies_new_epochs_and_the_rest_can_wait() {
        let slots = |slots: &[u8]| slots.iter().map(|slot| Slot(*slot)).collect::<SlotSet>();
        let known = PartitionRecord {
            epoch: Epoch(7),
            primary: Some(Slot(0)),
            in_sync: slots(&[0, 1]),
            ..PartitionRecord::default()
        };
        let can_wait_if =
            |is_idle, record: PartitionRecord| [0, 1, 2, 3].map(|slot| can_wait(&known, &record, Slot(slot), is_idle));
        let can_wait = |record| can_wait_if(false, record);
        assert_eq!(can_wait(PartitionRecord { learners: slots(&[2]), ..known }), [true; 4]);
        let needs_fewer = PartitionRecord { in_sync: slots(&[0]), ..known };
        assert_eq!((can_wait(needs_fewer), can_wait_if(true, needs_fewer)), ([false, true, true, true], [true; 4]));
        let counts = PartitionRecord { learners: slots(&[2]), counting: slots(&[2]), ..known };
        assert_eq!(
            (can_wait(counts), can_wait_if(true, counts)),
            ([false, true, true, true], [false, true, true, true])
        );
        let led_by_another = PartitionRecord { epoch: Epoch(8), primary: Some(Slot(1)), ..known };
        assert_eq!(can_wait_if(true, led_by_another), [false, false, true, true]);
        assert_eq!(can_wait(PartitionRecord { learners: slots(&[2]), ..led_by_another }), [false, false, false, true]);
    }

    const SLOT: Slot = Slot(2);

    fn node(life: u128) -> NodeId {
        NodeId::new(SLOT, Incarnation(life))
    }

    fn at(ms: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(ms)
    }

    fn noted_at(ms: u64) -> Unresponsive {
        let mut unresponsive = Unresponsive::default();
        unresponsive.note(at(ms), SlotSet::from_iter([SLOT]), |_| Some(node(1)));
        unresponsive
    }

    fn knows(unresponsive: &Unresponsive, now_ms: u64, since_ms: u64, life: u128) -> bool {
        unresponsive.known(at(now_ms), at(since_ms), |_| Some(node(life))).contains(SLOT)
    }

    #[test]
    fn a_node_stays_unresponsive_until_it_answers() {
        let mut unresponsive = noted_at(1000);
        for ms in (1150..4000).step_by(150) {
            unresponsive.asked(at(ms), SLOT);
            assert!(knows(&unresponsive, ms, 0, 1), "at {ms} ms");
        }
        unresponsive.answered(SLOT);
        assert!(!knows(&unresponsive, 4000, 0, 1));
    }

    #[test]
    fn without_requests_a_node_stops_counting_as_unresponsive() {
        let mut unresponsive = noted_at(1000);
        assert!(knows(&unresponsive, 1500, 0, 1));
        assert!(!knows(&unresponsive, 1501, 0, 1));
        unresponsive.asked(at(3000), SLOT);
        assert!(!knows(&unresponsive, 3000, 0, 1));
    }

    #[test]
    fn it_counts_for_that_incarnation_and_for_earlier_primaries() {
        let unresponsive = noted_at(1000);
        assert!(knows(&unresponsive, 1000, 1000, 1));
        assert!(!knows(&unresponsive, 1000, 1001, 1) && !knows(&unresponsive, 1000, 0, 2));
    }

    #[test]
    fn an_unresponsive_later_incarnation_counts_from_then_on() {
        let mut unresponsive = noted_at(1000);
        unresponsive.note(at(1200), SlotSet::from_iter([SLOT]), |_| Some(node(2)));
        assert!(knows(&unresponsive, 1200, 1200, 2) && !knows(&unresponsive, 1200, 1201, 2));
    }
}
