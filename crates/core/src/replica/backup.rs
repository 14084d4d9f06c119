//! Backups and learners: the copies that follow a primary.
//!
//! A backup appends the effects of each `Prepare` to its tail and acks them. It applies them when a later message says
//! that they are committed. Once it has heard of a new epoch, it rejects the messages of all earlier ones (*fencing*),
//! so a deposed primary can commit nothing more. A learner does the same, and also gets a scan of the primary's table.

use std::sync::Arc;

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{ChangeNumber, Epoch, Instant, NodeId, Position, Seq, Version, limits};

use super::message::{AttachId, Message, ScannedRecord};
use super::ring::Stamp;
use super::tail::Entry;
use super::{COUNTER_SANE_MAX, History, Output, Replica, ReplicaRole};
use crate::store::{Aged, Effect, RecordHash};

/// The fields of [`Message::Prepare`].
pub(super) struct Prepare {
    pub(super) epoch: Epoch,
    pub(super) previous: Position,
    pub(super) commit: Seq,
    pub(super) effects: Vec<(Epoch, Arc<Effect>)>,
}

impl Replica {
    /// Makes this replica an in-sync backup, as the new record says.
    pub(super) fn become_backup(&mut self) {
        self.enter_in_sync_set();
        self.reserve.drop_tail();
        if !self.following.is_scanning() {
            self.table.end_scan();
        }
    }

    fn enter_in_sync_set(&mut self) {
        if std::mem::replace(&mut self.role, ReplicaRole::Backup) != ReplicaRole::Backup {
            self.following.note_in_sync(self.log.last().seq);
        }
    }

    /// Handles a new primary's first message: fences earlier epochs, and reports this copy's tail. The message may
    /// arrive before the record that names the new primary.
    pub(super) fn on_new_epoch(&mut self, from: NodeId, epoch: Epoch, change: ChangeNumber, out: &mut Vec<Output>) {
        if epoch < self.epoch {
            self.following.reject(from, self.epoch, out);
            return;
        }
        // Accept the message only from the epoch's primary, and only if this copy is complete and in sync. A change
        // number above `heard` shows that a record which is still on its way has this copy in sync.
        let is_member = self.role == ReplicaRole::Backup || change > self.heard;
        let is_complete = !self.following.is_scanning();
        if self.knows_other_primary(from, epoch) || !is_member || !is_complete {
            return;
        }
        if epoch > self.epoch {
            self.fence(epoch, out);
        }
        self.heard = self.heard.max(change);
        self.following.set_primary(Some(from));
        self.enter_in_sync_set();
        self.reserve.note_following();
        let message = Message::NewEpochAck { epoch, applied: self.log.applied(), runs: self.log.tail().runs() };
        out.push(Output::Send { to: from, message });
    }

    /// Appends the effects of a Prepare if this copy has the effect before them, and replaces any different effects of
    /// earlier epochs. [`Replica::flush`] sends the ack.
    pub(super) fn on_prepare(&mut self, now: Instant, from: NodeId, message: Prepare, out: &mut Vec<Output>) {
        let Prepare { epoch, previous, commit, effects } = message;
        if !self.follows(from, epoch, out) || !is_sane(epoch, previous, &effects) {
            return;
        }
        let matches = requires(
            Rule::EffectsMatchTheHistory,
            previous.seq < self.log.applied().seq || self.log.tail().epoch_at(previous.seq) == Some(previous.epoch),
        );
        if !matches {
            self.following.reject(from, self.epoch, out);
            return;
        }
        let end = Seq(previous.seq.0 + effects.len() as u64);
        // Effects that this primary has confirmed, or any primary has committed, are never replaced.
        let settled = self.following.matched();
        // Take all effects or none, so that no partial batch stays here. Committed effects leave the tail at once, so
        // they don't count towards its limit.
        let uncommitted_from = self.log.tail().base().seq.max(commit.min(settled));
        let is_full = end.0.saturating_sub(uncommitted_from.0) > self.options.tail_entries_max() as u64;
        for (offset, (ordered_in, effect)) in effects.into_iter().enumerate() {
            let seq = Seq(previous.seq.0 + 1 + offset as u64);
            if seq < self.log.applied().seq || self.log.tail().epoch_at(seq) == Some(ordered_in) {
                continue;
            }
            if seq <= settled || is_full {
                return;
            }
            if seq <= self.log.last().seq {
                self.log.truncate_after(Seq(seq.0 - 1));
            }
            self.version_max = self.version_max.max(effect.version());
            self.log.push(Entry::new(ordered_in, now, effect));
        }
        self.following.note_appended(end);
        self.follow_commit(now, commit, false, out);
    }

    /// Handles a commit point that the primary sends without new effects.
    pub(super) fn on_commit(&mut self, now: Instant, from: NodeId, epoch: Epoch, seq: Seq, out: &mut Vec<Output>) {
        if !self.follows(from, epoch, out) {
            return;
        }
        self.follow_commit(now, seq, false, out);
        if seq > self.following.matched() {
            self.following.reject(from, self.epoch, out);
        }
    }

    /// Repeats the last ack if effects have waited too long for their commit point. A message must have been lost, and
    /// the ack makes the primary send it again.
    pub(super) fn maybe_nudge(&mut self, now: Instant, out: &mut Vec<Output>) {
        if self.following.nudge_at() > now {
            return;
        }
        self.following.reset_nudge(now, &self.log, &self.options);
        self.following.acknowledge(self.epoch, self.log.applied().seq, out);
    }

    /// Whether the record or an earlier message names another node than `from` as the primary of `epoch`.
    pub(super) fn knows_other_primary(&self, from: NodeId, epoch: Epoch) -> bool {
        let is_known = self.record.epoch == epoch || (self.epoch == epoch && self.following.primary().is_some());
        is_known && self.following.primary() != Some(from)
    }

    /// Whether `from` is the primary that this replica follows in `epoch`. The primary of an earlier epoch gets a
    /// rejection.
    pub(super) fn follows(&mut self, from: NodeId, epoch: Epoch, out: &mut Vec<Output>) -> bool {
        if forbids(Rule::NewestEpochCounts, epoch < self.epoch) {
            self.following.reject(from, self.epoch, out);
        } else if epoch > self.epoch {
            // The message that began this epoch was lost or is late. Fence earlier epochs, and let the primary send
            // again.
            self.fence(epoch, out);
        } else {
            let has_begun = match self.role {
                ReplicaRole::Backup => true,
                ReplicaRole::Learner => self.following.is_attached(),
                ReplicaRole::None | ReplicaRole::Primary | ReplicaRole::Reserve => false,
            };
            if self.following.primary() == Some(from) && !has_begun {
                self.following.maybe_tell_detached(from, self.role, self.epoch, out);
            }
            return has_begun && requires(Rule::NewestEpochCounts, self.following.primary() == Some(from));
        }
        false
    }

    /// Applies the effects up to `commit`, as far as they are known to equal the primary's. While a large commit is
    /// applied in slices, this only notes the new commit point, unless the next slice `is_due`.
    pub(super) fn follow_commit(&mut self, now: Instant, commit: Seq, is_due: bool, out: &mut Vec<Output>) {
        let point = commit.min(self.following.matched());
        // A copy from the reserve may have applied these effects of earlier epochs before. Applying only the first of
        // them again would undo the later ones, so wait until the commit point has reached this epoch.
        let is_among_leftovers = self.log.tail().epoch_at(point).is_some_and(|epoch| epoch < self.epoch);
        if forbids(Rule::LateCopiesRepeatAllOrNothing, is_among_leftovers && self.reserve.has_tail()) {
            return self.following.reset_nudge(now, &self.log, &self.options);
        }
        // Messages come by the hundred. If each one applied a slice, the worker would be held until the whole commit is
        // applied. So slices wait for their timer, unless the tail has grown too large: then applying at once slows the
        // primary down.
        let may_wait = !is_due && self.log.tail().bytes() <= limits::PACKED_RUN_BYTES_MAX + self.options.tail_bytes_max;
        if may_wait && self.log.extend_slices(point) {
            return self.following.reset_nudge(now, &self.log, &self.options);
        }
        let point = self.log.slice_through(now, point, self.primary.is_some(), self.epoch, self.options.step_records);
        // A comparison with the primary needs the table exactly after one effect, so stop at each such effect.
        while let Some(seq) = self.verifying.waits_for().filter(|seq| *seq <= point) {
            self.apply_through(seq);
            self.look_here(now, out);
        }
        self.apply_through(point);
        self.following.reset_nudge(now, &self.log, &self.options);
    }

    /// Applies effects up to `point` and moves them from the tail to the ring.
    fn apply_through(&mut self, point: Seq) {
        self.log.prefetch_through(&self.table, point);
        self.log.apply_as_backup(point, self.epoch, self.following.primary(), |position, entry| {
            self.table.apply(entry.received, &entry.effect);
            self.tap.note(position, entry.received, &entry.effect);
        });
    }
}

/// Whether a correct primary could have sent this Prepare: epochs rise, and no number is so high that counting on would
/// overflow.
fn is_sane(epoch: Epoch, previous: Position, effects: &[(Epoch, Arc<Effect>)]) -> bool {
    let mut newest = previous.epoch;
    previous.seq.0 < COUNTER_SANE_MAX
        && effects.iter().all(|(ordered_in, effect)| {
            let rises = *ordered_in >= newest && *ordered_in <= epoch;
            newest = *ordered_in;
            rises && effect.version().0 < COUNTER_SANE_MAX
        })
}

// ---- learners -------------------------------------------------------------------------------------------------------
// How a learner is filled, at the learner: new effects from some point on, and a scan of the primary's table for the
// older ones.

/// The fields of [`Message::AttachLearner`], with those that [`Message::AttachWithHistory`] adds.
pub(super) struct AttachLearner {
    pub(super) epoch: Epoch,
    pub(super) change: ChangeNumber,
    pub(super) attach: AttachId,
    pub(super) previous: Position,
    pub(super) version_max: Version,
    pub(super) history: History,
    pub(super) may_be_partial: bool,
}

/// The fields of [`Message::ScanChunk`].
pub(super) struct ScanChunk {
    pub(super) epoch: Epoch,
    pub(super) attach: AttachId,
    pub(super) after: Option<Key>,
    pub(super) records: Vec<ScannedRecord>,
    pub(super) last: bool,
    pub(super) recent: Vec<Aged>,
}

impl Replica {
    /// Makes this replica a learner, as the new record says.
    pub(super) fn become_learner(&mut self) {
        self.role = ReplicaRole::Learner;
        let counts = self.record.reserve.slots().contains(self.options.me.slot);
        let keeps = counts && is_enforced(Rule::LateCopiesAreKept);
        if !self.following.is_attached() && self.record.primary.is_some() && !keeps {
            // Drop the old data, which the primary will replace. If there is no primary, the data stays: it may have
            // the newest writes, and no node would fill this learner.
            self.table.clear();
            self.reserve.drop_tail();
            self.begin_filling(Position::ZERO, History::default());
        }
    }

    /// Handles the primary's message that begins a filling, or that asks whether the present filling is still valid.
    pub(super) fn on_attach_learner(&mut self, from: NodeId, message: AttachLearner, out: &mut Vec<Output>) {
        let AttachLearner { epoch, change, attach, previous, version_max, history, may_be_partial } = message;
        if epoch < self.epoch {
            self.following.reject(from, self.epoch, out);
            return;
        }
        if epoch == self.epoch && self.following.is_attached() && self.following.attach() == (epoch, attach) {
            if self.following.primary() == Some(from) {
                self.heard = self.heard.max(change);
                self.following.tell_scan(from, self.heard, out);
            }
            return;
        }
        // If a record as new as this message has this replica in sync, its data counts and must stay.
        let is_learner = self.role == ReplicaRole::Learner || change > self.heard;
        let is_new = (epoch, attach) > self.following.attach();
        let is_sane = previous.epoch <= epoch
            && previous.seq.0 < COUNTER_SANE_MAX
            && version_max.0 < COUNTER_SANE_MAX
            && attach != AttachId::default();
        if self.knows_other_primary(from, epoch) || !is_learner || !is_sane {
            return;
        }
        if !is_new {
            self.following.maybe_tell_detached(from, self.role, self.epoch, out);
            return;
        }
        if epoch > self.epoch {
            self.fence(epoch, out);
        }
        self.heard = self.heard.max(change);
        let keeps = forbids(
            Rule::LateCopiesAreKept,
            self.record.in_sync.union(self.record.reserve.slots()).contains(self.options.me.slot),
        );
        // A primary that lacks this copy's newest writes may know only lower versions than those of the data that stays
        // here.
        let highest = if keeps { self.version_max.max(version_max) } else { version_max };
        if keeps {
            // This copy may still become primary while it is being filled.
            self.reserve.keep_uncommitted(self.role, &mut self.log, &mut self.following);
            self.reserve.note_refilled(&self.table);
            self.table.begin_refill();
        } else {
            self.table.clear();
            self.reserve.drop_tail();
        }
        self.role = ReplicaRole::Learner;
        self.begin_filling(previous, history);
        self.version_max = highest;
        self.may_be_partial = forbids(Rule::LearnersInheritTheSalvage, may_be_partial);
        // A viewer of the feed whose cursor covers this stamp has seen all the changes that the scan will bring.
        self.log.restart_ring(Stamp { by: from, version: version_max });
        self.following.attach_to(from, (epoch, attach), version_max);
        self.following.tell_scan(from, self.heard, out);
    }

    /// Handles a chunk of the primary's table, if it begins where the scan is. Always answers with the scan's progress.
    pub(super) fn on_scan_chunk(&mut self, now: Instant, from: NodeId, message: ScanChunk, out: &mut Vec<Output>) {
        let ScanChunk { epoch, attach, after, mut records, last, mut recent } = message;
        if !self.follows(from, epoch, out) || self.following.answers_under() != attach {
            return;
        }
        if self.following.scan_is_at(after.as_ref()) {
            // The chunk's last key; `None` at the end of the scan.
            let end = recent.last().and_then(Aged::place).max(records.last().map(|record| record.key.clone()));
            let mut through = end.filter(|_| !last);
            let keys = after.iter().chain(records.iter().map(|record| &record.key));
            let is_sane = keys.is_sorted_by(|one, next| one < next)
                && (last || through > after)
                && records.iter().all(|record| record.version.0 < COUNTER_SANE_MAX);
            if !is_sane {
                return;
            }
            // An older copy may have millions of records that the primary has deleted. Removing all of them at once
            // would hold the worker. So this chunk then counts only up to some key, and the ack makes the primary go on
            // from there.
            let limit = self.table.pass_limit(through.as_ref(), records.len() + self.options.step_records);
            if let Some(limit) = limit.filter(|limit| Some(limit) > after.as_ref()) {
                records.retain(|record| record.key <= limit);
                (through, recent) = (Some(limit), Vec::new());
            }
            if let Some(complete_through) = self.following.advance_scan(through.as_ref()) {
                // The scan has ended. The tombstones stay until this copy is in sync, because a copy of the reserve
                // that becomes primary may still ask for them.
                self.log.set_applied_version(self.log.applied_version().max(complete_through));
            }
            self.insert_scanned(now, after.as_ref(), through.as_ref(), records, out);
            if is_enforced(Rule::LearnersGetIdempotencyKeys) {
                recent.retain(|aged| aged.done.version.0 < COUNTER_SANE_MAX);
                self.table.remember_page(now, &recent);
            }
        }
        self.following.tell_scan(from, self.heard, out);
    }

    /// Puts the primary's records between two keys into the table.
    fn insert_scanned(
        &mut self,
        now: Instant,
        after: Option<&Key>,
        through: Option<&Key>,
        records: Vec<ScannedRecord>,
        out: &mut Vec<Output>,
    ) {
        let mut rotten = Vec::new();
        let records = records.into_iter().map(|scanned| {
            let record = scanned.to_record(now);
            let hash = RecordHash::of(&scanned.key, &record);
            let is_sound = requires(Rule::ScansSendSoundRecords, hash == scanned.hash);
            if !is_sound {
                // No copy had this record undamaged when it was sent. This copy will ask for it like for any other
                // damaged record.
                rotten.push((scanned.key.clone(), scanned.version));
            }
            self.version_max = self.version_max.max(scanned.version);
            (scanned.key, record, if is_sound { hash } else { scanned.hash })
        });
        self.table.insert_chunk(after, through, records.collect());
        let is_stored =
            |key, version| self.table.find(key).is_some_and(|stored| stored.version() == version && !stored.is_sound());
        let rotten = rotten.iter().filter(|(key, version)| is_stored(key, *version)).cloned().collect();
        self.handle_rotten(rotten, out);
    }

    fn begin_filling(&mut self, previous: Position, mut history: History) {
        self.tap.break_off();
        history.end_at(previous);
        self.log.clear(previous, history);
        self.reserve.note_following();
        self.verifying.clear();
        self.table.begin_scan();
        self.version_max = Version::ZERO;
        self.following.begin_scan(previous.seq);
    }
}
