//! Drives the replicas of a shard: creates them, gives them new records, calls them, and carries out their outputs.
//!
//! Every write, ack and failover passes [`ShardCore::with_replica`]. It prepares the replica, makes the call, tells the
//! shard's other parts what has changed, and turns the replica's outputs into messages and replies.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{Error, Key};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{DatabaseLimits, Instant, PartitionId, PartitionRecord, Seq, Slot, SlotSet};

use super::learner_room::LearnerRoom;
use super::{EXPIRED_AT_ONCE, HOLD_WORK_MAX, ShardCore, ShardOutput};
use crate::node::View;
use crate::node::message::{PeerMessage, ShardMessage};
use crate::replica::{self, Changes, Message, Replica, ReplicaOptions, ScanPermit};

/// How many stale replicas get their record in one step. Each value that a replica must drop counts like a replica.
/// A step takes some tenths of a millisecond, so the shard's other work isn't delayed.
const STALE_UPDATED_AT_ONCE: usize = 128;
/// A table is large if it has this many times the bytes that may be under way to learners.
const LARGE_TABLE_WINDOWS: usize = 32;

impl ShardCore {
    /// Continues the waiting scans that may send now.
    pub(super) fn go_on_scanning(&mut self, now: Instant) {
        while let Some(index) = self.scans.next(now) {
            let partition = self.replicas.partition_at(index);
            self.with_replica(now, partition, |replica, out| replica.go_on_scanning(now, out));
        }
    }

    /// Gives each replica with learners a new permit to scan, because the free memory of some nodes has changed.
    pub(super) fn reconsider_learners(&mut self, now: Instant) {
        for index in self.replicas.with_learners().clone() {
            let partition = self.replicas.partition_at(index);
            self.with_replica(now, partition, |_, _| {});
        }
    }

    /// Calls the replicas whose timers are due, until the budget of one call is used up.
    pub(super) fn fire_replica_timers(&mut self, now: Instant) {
        // Deletes of expired records and slices of large commits are the only timer work that can pile up.
        let mut budget = EXPIRED_AT_ONCE;
        let work_max = self.hold_work() + HOLD_WORK_MAX;
        while budget > 0
            && self.hold_work() < work_max
            && let Some(partition) = self.replicas.pop_due_timer(now)
        {
            let unix_micros = self.unix_micros(now);
            let before = self.replicas[partition].status().last.seq;
            self.with_replica(now, partition, |replica, out| replica.handle_timeout(now, unix_micros, out));
            // Saturate, because the replica may just have dropped its copy.
            let ordered = self.replicas[partition].status().last.seq.0.saturating_sub(before.0);
            budget = budget.saturating_sub(ordered);
        }
    }

    /// Calls `act` on the replica of `partition`, updates the shard's other parts, and carries out the replica's outputs.
    pub(super) fn with_replica(
        &mut self,
        now: Instant,
        partition: PartitionId,
        act: impl FnOnce(&mut Replica, &mut Vec<replica::Output>),
    ) {
        self.catch_up(now, partition);
        let index = self.replicas.index_of(partition);
        let mut out = self.replicas.take_buffer();
        self.replicas.count_use(index);
        // `act` may give the replica the view's record.
        let has_learners = |record: &PartitionRecord| !record.learners.is_empty();
        let mut to_empty = SlotSet::EMPTY;
        if has_learners(self.replicas[index].record()) || self.context.view.record(partition).is_some_and(has_learners)
        {
            let room = self.learner_room(&self.replicas[index]);
            self.renew_scan_permit(now, index, room);
            to_empty = room.to_empty;
        }
        let replica = &mut self.replicas[index];
        replica.collect_garbage();
        let reply_bytes = replica.waiting_reply_bytes();
        let changes = replica.change(|replica| {
            replica.set_level(self.context.view.level);
            act(replica, &mut out);
            if !to_empty.is_empty() {
                replica.empty_learners(now, to_empty, &mut out);
            }
            if let Some(since) = replica.primary_since().filter(|_| !self.unresponsive.is_empty()) {
                let unresponsive = self.unresponsive.known(now, since, |slot| self.context.view.registered(slot));
                if !unresponsive.is_empty() {
                    replica.handle_unresponsive(now, unresponsive, &mut out);
                }
            }
        });
        if let Some(garbage) = replica.take_garbage() {
            self.outbox.push(ShardOutput::Garbage(garbage));
        }
        self.replicas.count_waiting_replies(index, reply_bytes);
        self.on_replica_changes(now, index, &changes);
        if !out.is_empty() {
            out.drain(..).for_each(|output| self.on_replica_output(now, partition, output));
        }
        self.replicas.return_buffer(out);
    }

    fn renew_scan_permit(&mut self, now: Instant, index: usize, room: LearnerRoom) {
        let replica = &mut self.replicas[index];
        let shut_out = room.shut_out.union(self.pace.waiting_learners(now, replica, room.unfit, &self.context.view));
        replica.set_scan_permit(ScanPermit { shut_out, ..self.scans.permit(now, index, replica.scans_under_way()) });
    }

    /// Tells the shard's other parts what a call has changed in the replica at `index`.
    fn on_replica_changes(&mut self, now: Instant, index: usize, changes: &Changes) {
        let partition = self.replicas.partition_at(index);
        self.replicas.count_growth(changes);
        self.rings.note(index, changes);
        let (before, after) = changes.scan_bytes;
        let waits = self.replicas[index].waits_to_scan();
        if waits.is_some() {
            self.scans.note_size(index, self.replicas[index].is_large());
        }
        self.scans.note(now, index, before, after, waits);
        self.waiting.note_changes(partition, changes);
        self.hold_work.add((changes.applied + changes.rows) as usize);
        if self.replicas[index].is_tapped() {
            self.queue_changes(index);
        }
        self.verifier.note(now, index, changes);
        self.evictor.note_change(index);
        if (changes.applied > 0 || changes.serves_more) && self.replicas[index].is_primary() {
            self.holds.note(now, index, &self.replicas);
            self.field_expiry.note(now, index, &self.context, &self.replicas);
        }
        self.replicas.schedule(now, index);
        if changes.applied > 0 {
            self.replicas.count_expired(index, changes.expired);
            self.on_applied(now, index, changes.applied_after);
        }
    }

    /// The replica at `index` has applied the effects after `before`. A primary sends them to the nodes with subscribers or
    /// viewers. Only then may the rings drop old effects.
    fn on_applied(&mut self, now: Instant, index: usize, before: Seq) {
        let Self { context, replicas, outbox, feed, publications, .. } = self;
        publications.send_commits(&replicas[index], before, outbox);
        feed.send_commits(&replicas[index], before, context, outbox);
        let has_readers = self.has_readers(now);
        self.rings.trim(now, index, has_readers, &self.snapshot_readers, &self.context, &mut self.replicas);
    }

    /// Whether viewers or subscribers may ask for old effects.
    fn has_readers(&self, now: Instant) -> bool {
        self.feed.expects_viewers(now) || self.publications.has_listeners()
    }

    /// Frees the recent effects that no reader awaits. Call it while the node [needs memory](crate::node::SpareMemory::is_needed).
    pub fn trim_history(&mut self, now: Instant) {
        if !self.has_readers(now) {
            self.rings.shrink(now, &self.snapshot_readers, &self.context, &mut self.replicas);
        }
    }

    /// Lets the replicas send the effects and acks that they have gathered.
    pub(super) fn flush_replicas(&mut self) {
        let mut out = self.replicas.take_buffer();
        while let Some((partition, now)) = self.replicas.flush_next(&mut out) {
            out.drain(..).for_each(|output| self.on_replica_output(now, partition, output));
        }
        self.replicas.return_buffer(out);
    }

    fn on_replica_output(&mut self, now: Instant, partition: PartitionId, output: replica::Output) {
        match output {
            replica::Output::Send { to, message } => {
                let filling_bytes = message.filling_bytes();
                self.scans.charge(&message, filling_bytes);
                self.pace.spend(now, to.slot, filling_bytes, &self.context.view);
                if message.asks() {
                    self.unresponsive.asked(now, to.slot);
                }
                let message = PeerMessage::Shard(partition, ShardMessage::Replica(message));
                self.outbox.send(to, message);
            }
            replica::Output::Reply { request, result } => {
                // A write's client is answered here. If the request is missing, it was answered at its deadline.
                if let Some(in_flight) = self.in_flight.remove(request) {
                    self.outbox.reply(in_flight.origin(), result);
                }
            }
            replica::Output::Verified => self.verifier.verified(now, self.replicas.index_of(partition)),
            replica::Output::Damage(damage) => self.verifier.on_damage(now, partition, damage, &mut self.outbox),
            replica::Output::Propose(change) => {
                self.unresponsive.note(now, change.remove, |slot| self.context.view.registered(slot));
                self.outbox.push(ShardOutput::Propose(change));
            }
        }
    }

    /// The options of this shard's replicas; `None` without a cluster.
    pub(super) fn replica_options(&self) -> Option<Arc<ReplicaOptions>> {
        let settings = self.context.view.settings?;
        let mut options = ReplicaOptions {
            tail_effects_max: self.context.options.tail_effects_max,
            large_table_bytes: LARGE_TABLE_WINDOWS.saturating_mul(self.context.options.filling_bytes_max as usize),
            min_copies: settings.min_copies,
            value_bytes_max: self.context.options.value_bytes_max,
            evict_in_databases: self.context.options.evict_in_databases,
            when_full: self.context.options.when_full,
            databases: if is_enforced(Rule::DatabasesHaveOwnRules) {
                self.context.options.databases
            } else {
                DatabaseLimits::NONE
            },
            ..ReplicaOptions::new(self.context.view.me)
        };
        if self.hastens_commit_notices {
            options.commit_notice_after = Duration::ZERO;
        }
        #[cfg(any(test, feature = "sim"))]
        let options = if self.has_tiny_steps { options.with_tiny_steps() } else { options };
        Some(Arc::new(options))
    }

    /// Creates the replicas of this shard once the number of partitions is known.
    pub(super) fn open_partitions(&mut self) {
        let Some(settings) = self.context.view.settings.filter(|_| self.replicas.is_empty()) else { return };
        let Some(options) = self.replica_options() else { return };
        self.replicas.open(settings.partitions, |partition| Replica::new(partition, &options));
        self.open_change_queue();
        self.restore_kept();
        #[cfg(any(test, feature = "sim"))]
        if self.has_tiny_steps {
            // Skipping the call below makes copies forget idempotency keys early, which these tests want.
            return;
        }
        self.replicas.iter_mut().for_each(|replica| replica.set_partitions(settings.partitions));
    }

    /// Gives a replica its record from the new view if the record has changed since `before`, or if another process is
    /// registered for one of its members. A record that [can wait](can_wait) leaves its replica stale for now.
    pub(super) fn update_records(&mut self, now: Instant, before: &View) {
        let view = Arc::clone(&self.context.view);
        if before.level != view.level {
            (0..self.replicas.len()).for_each(|index| self.change_size(index, |replica| replica.set_level(view.level)));
        }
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
            if !self.replicas.owns(partition) {
                continue;
            }
            let index = self.replicas.index_of(partition);
            let record = view.table[partition.index()];
            self.scans.note_copies(index, before.record(partition), &record, wanted);
            self.replicas.note_record(index, !record.learners.is_empty(), self.context.leads(partition));
            self.evictor.note_record(index);
            let replica = &self.replicas[index];
            let is_idle = replica.uncommitted() == 0;
            if replaced.is_empty() && can_wait(replica.record(), &record, view.me.slot, is_idle) {
                self.replicas.add_stale(now, index);
            } else {
                self.tell_record(now, partition);
            }
        }
    }

    /// Calls `act`, which changes no more than the table of the replica at `index`, and counts the table's new size.
    pub(super) fn change_size(&mut self, index: usize, act: impl FnOnce(&mut Replica)) {
        let changes = self.replicas[index].change(act);
        self.replicas.count_growth(&changes);
    }

    /// Gives some of the stale replicas their records.
    pub(super) fn update_some_stale_records(&mut self, now: Instant) {
        let mut budget = STALE_UPDATED_AT_ONCE;
        while let Some(partition) = self.replicas.first_stale().filter(|_| budget > 0) {
            budget = budget.saturating_sub(1 + self.drops_at_next_record(partition));
            self.tell_record(now, partition);
        }
        self.replicas.schedule_stale(now);
    }

    /// How many records and effects a replica will drop when it gets the newest record of its partition.
    fn drops_at_next_record(&self, partition: PartitionId) -> usize {
        let replica = &self.replicas[partition];
        let view = &self.context.view;
        let is_member = view.record(partition).is_some_and(|record| record.members().contains(view.me.slot));
        if is_member { 0 } else { replica.status().records + replica.ring().held() }
    }

    /// Gives the replica of `partition` its newest record if it is stale. Call this before any use of a replica.
    pub(super) fn catch_up(&mut self, now: Instant, partition: PartitionId) {
        if self.replicas.is_stale(partition) {
            self.tell_record(now, partition);
        }
    }

    /// Gives a replica the newest record of its partition. In a failover, this call makes a backup the primary.
    fn tell_record(&mut self, now: Instant, partition: PartitionId) {
        self.replicas.remove_stale(partition);
        let view = Arc::clone(&self.context.view);
        let Some(record) = view.record(partition) else { return };
        let of_revival = view.revived.get(&partition).map(|(_, revival)| revival.version_floor);
        let closed = self.feed.closed().max(view.version_floor).max(of_revival.unwrap_or_default());
        self.with_replica(now, partition, |replica, out| {
            // A new primary's versions must be above those that this shard's feed has closed, and above those of lost
            // writes.
            replica.raise_version(closed);
            replica.handle_record(now, record, &view.registered, out);
        });
    }

    /// Drops all replicas and ends the requests in flight, because this node has a new cluster or a new incarnation.
    pub(super) fn forget_cluster(&mut self) {
        if !self.replicas.is_empty() {
            self.outbox.discard(self.replicas.take_all());
        }
        // The requests of the turns have changed nothing, so they can wait for the next cluster.
        self.turns.take_all().chain(self.queues.take_all()).for_each(|work| self.wait(work));
        self.replicas.forget();
        self.evictor.forget();
        self.verifier.stop();
        self.scans.forget();
        self.sizes.forget();
        self.database_evictions.forget();
        self.context.lease_until = Instant::ZERO;
        self.feed.forget_followers();
        self.publications.forget_listeners();
        self.rings.forget();
        self.listings.start_over();
        for id in self.in_flight.ids_where(|_| true) {
            let Some(in_flight) = self.in_flight.remove(id) else { continue };
            let detail = "this node left its cluster".to_owned();
            let is_write = in_flight.is_write();
            let error = if is_write { Error::OutcomeUnknown(detail) } else { Error::NoQuorum(detail) };
            self.outbox.reply(in_flight.origin(), Err(error));
        }
    }
}

/// Whether a replica that has the record `known` may get the newer `record` later, or when it is next used. This
/// matters because a change of the roster changes the records of all partitions at once, and most changes only concern
/// learners and copies to drop.
///
/// All copies must learn of a new epoch at once. A primary must also learn at once that it needs acks from another
/// node. That it needs fewer acks can wait, unless writes are waiting for those acks (`is_idle` is false).
fn can_wait(known: &PartitionRecord, record: &PartitionRecord, me: Slot, is_idle: bool) -> bool {
    let is_member = known.members().union(record.members()).contains(me);
    let is_same_reign = (known.epoch, known.primary) == (record.epoch, record.primary);
    let acks = |record: &PartitionRecord| record.in_sync.union(record.counting);
    let needs_the_same = (known.in_sync, known.counting) == (record.in_sync, record.counting);
    let needs_no_others = needs_the_same || is_idle && acks(record).is_subset(acks(known));
    !is_member || is_same_reign && (record.primary != Some(me) || known.former == record.former && needs_no_others)
}

// ---- prefetch -------------------------------------------------------------------------------------------------------
// Finding one record among many takes several cache misses. So before the inputs of a batch are handled one by one, the
// memory that all of them will read is requested together, and the misses overlap.

impl ShardCore {
    /// Prepares for requests on these keys.
    pub fn prefetch_keys<'a>(&'a self, keys: impl Iterator<Item = &'a Key>) {
        let replica_of = |key: &Key| self.replicas.of(self.context.view.partition_of(key.as_bytes())?);
        let places: Vec<(&Replica, &Key)> = keys.filter_map(|key| Some((replica_of(key)?, key))).collect();
        Replica::prefetch(&places);
    }

    /// Prepares for messages of other nodes: forwarded requests, and replication, which commits a backup's earlier effects.
    pub fn prefetch_messages(&self, messages: &[PeerMessage]) {
        let mut committing = Vec::new();
        let mut places = Vec::new();
        for message in messages {
            let PeerMessage::Shard(partition, message) = message else { continue };
            let Some(replica) = self.replicas.of(*partition) else { continue };
            match message {
                ShardMessage::Replica(Message::Prepare { .. } | Message::Commit { .. }) => {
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
        // A single search has no other one to wait with.
        if places.len() > 1 {
            Replica::prefetch(&places);
        }
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Epoch;

    use super::*;

    #[test]
    fn a_record_can_wait_unless_it_changes_the_epoch_or_the_acks_that_a_primary_needs() {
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
}
