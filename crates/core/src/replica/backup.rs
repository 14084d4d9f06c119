//! Backups and learners: fencing, appending, following the commit point, and being filled.

use std::sync::Arc;

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{ChangeNumber, Epoch, Instant, NodeId, Position, Seq, Version, limits};

use super::message::{AttachId, Message, ScannedRecord};
use super::ring::Stamp;
use super::tail::Entry;
use super::{COUNTER_SANE_MAX, History, Output, Replica, ReplicaRole};
use crate::store::{Aged, Effect, RecordHash};

/// What a replica knows about its primary.
#[derive(Clone, Debug)]
pub(super) struct Following {
    /// The primary of this replica's epoch, if known.
    pub primary: Option<NodeId>,
    /// Up to here, this replica has the same effects as the primary. Its tail may have more, from earlier epochs, which
    /// the primary hasn't confirmed.
    pub matched: Seq,
    /// The last filling that has begun here, by epoch and number. Late messages of earlier ones are refused.
    pub attach: (Epoch, AttachId),
    /// Whether this replica's data comes from that filling, in the present epoch.
    pub attached: bool,
    /// The scan, while it is under way.
    pub filling: Option<Box<Scanning>>,
    /// Whether its last scan has ended, and it has followed the stream since.
    pub is_filled: bool,
    /// Its last effect when it entered the in-sync set. Until that is applied, its table may have later records from the scan.
    pub filled_through: Seq,
    /// Whether the primary waits for an ack of what this replica has received: see [`Replica::flush`].
    pub owes_ack: bool,
    /// When to remind the primary that effects wait for a commit point. This is needed only if messages got lost.
    pub nudge_at: Instant,
}

impl Default for Following {
    fn default() -> Self {
        Self {
            primary: None,
            matched: Seq::ZERO,
            attach: (Epoch::ZERO, AttachId::default()),
            attached: false,
            filling: None,
            is_filled: false,
            filled_through: Seq::ZERO,
            owes_ack: false,
            nudge_at: Instant::FAR,
        }
    }
}

impl Following {
    /// Enters a new epoch. Its primary certainly has everything that was ever committed.
    pub(super) fn fence(&mut self, applied: Seq) {
        self.primary = None;
        self.detach(applied);
    }

    /// Forgets what the primary has sent, except for effects that are known to be committed, up to `applied`.
    pub(super) fn detach(&mut self, applied: Seq) {
        self.matched = applied;
        self.attached = false;
        self.owes_ack = false;
        self.nudge_at = Instant::FAR;
    }

    /// The filling number for this replica's answers.
    pub(super) fn answers_under(&self) -> AttachId {
        if self.attached { self.attach.1 } else { AttachId::default() }
    }
}

/// The fields of [`Message::Prepare`].
pub(super) struct Prepare {
    pub(super) epoch: Epoch,
    pub(super) previous: Position,
    pub(super) commit: Seq,
    pub(super) effects: Vec<(Epoch, Arc<Effect>)>,
}

impl Replica {
    /// The record makes this replica an in-sync backup.
    pub(super) fn become_backup(&mut self) {
        self.enter_in_sync_set();
        self.kept = None;
        if self.following.filling.is_none() {
            self.table.end_scan();
        }
    }

    fn enter_in_sync_set(&mut self) {
        if std::mem::replace(&mut self.role, ReplicaRole::Backup) != ReplicaRole::Backup {
            self.following.filled_through = self.tail.last().seq;
        }
    }

    /// A primary has begun an epoch in which this replica is in sync. The record may come later.
    pub(super) fn on_new_epoch(&mut self, from: NodeId, epoch: Epoch, change: ChangeNumber, out: &mut Vec<Output>) {
        if epoch < self.epoch {
            self.reject(from, out);
            return;
        }
        // In a known epoch, only its primary may do this, and only if the newest record has this replica in sync.
        let is_known = self.record.epoch == epoch || (self.epoch == epoch && self.following.primary.is_some());
        let is_member = self.role == ReplicaRole::Backup || change > self.heard;
        let is_complete = self.following.filling.is_none();
        if (is_known && self.following.primary != Some(from)) || !is_member || !is_complete {
            return;
        }
        if epoch > self.epoch {
            self.fence(epoch, out);
        }
        self.heard = self.heard.max(change);
        self.following.primary = Some(from);
        self.enter_in_sync_set();
        self.leads_since = None;
        let message = Message::NewEpochAck { epoch, applied: self.applied, runs: self.tail.runs() };
        out.push(Output::Send { to: from, message });
    }

    /// Appends the primary's effects, if the one before them matches.
    pub(super) fn on_prepare(&mut self, now: Instant, from: NodeId, message: Prepare, out: &mut Vec<Output>) {
        let Prepare { epoch, previous, commit, effects } = message;
        if !self.follows(from, epoch, out) || !is_sane(epoch, previous, &effects) {
            return;
        }
        let matches = requires(
            Rule::EffectsMatchTheHistory,
            previous.seq < self.applied.seq || self.tail.epoch_at(previous.seq) == Some(previous.epoch),
        );
        if !matches {
            self.reject(from, out);
            return;
        }
        let end = Seq(previous.seq.0 + effects.len() as u64);
        // Effects that this primary has confirmed, or any primary has committed, are never replaced.
        let settled = self.following.matched;
        // Take all effects or none, so that no partial batch stays here. Committed effects leave the tail at once, so
        // they don't count towards its limit.
        let uncommitted_from = self.tail.base().seq.max(commit.min(settled));
        let is_full = end.0.saturating_sub(uncommitted_from.0) > self.tail_entries_max() as u64;
        for (offset, (ordered_in, effect)) in effects.into_iter().enumerate() {
            let seq = Seq(previous.seq.0 + 1 + offset as u64);
            if seq < self.applied.seq || self.tail.epoch_at(seq) == Some(ordered_in) {
                continue;
            }
            if seq <= settled || is_full {
                return;
            }
            if seq <= self.tail.last().seq {
                self.tail.truncate_after(Seq(seq.0 - 1));
            }
            self.version_max = self.version_max.max(effect.version());
            self.tail.push(Entry { epoch: ordered_in, received: now, effect });
        }
        self.following.matched = settled.max(end);
        self.follow_commit(now, commit, false, out);
        self.following.owes_ack = true;
    }

    /// Learns the commit point when there are no new effects.
    pub(super) fn on_commit(&mut self, now: Instant, from: NodeId, epoch: Epoch, seq: Seq, out: &mut Vec<Output>) {
        if !self.follows(from, epoch, out) {
            return;
        }
        self.follow_commit(now, seq, false, out);
        if seq > self.following.matched {
            self.reject(from, out);
        }
    }

    /// Reminds the primary if the message about a commit, or an effect before it, must have got lost.
    pub(super) fn maybe_nudge(&mut self, now: Instant, out: &mut Vec<Output>) {
        if self.following.nudge_at > now {
            return;
        }
        self.rest_nudge(now);
        if let Some(primary) = self.following.primary {
            self.acknowledge(primary, out);
        }
    }

    /// Whether `from` is the primary that this replica follows in `epoch`. An outdated primary is told so.
    pub(super) fn follows(&mut self, from: NodeId, epoch: Epoch, out: &mut Vec<Output>) -> bool {
        if forbids(Rule::NewestEpochCounts, epoch < self.epoch) {
            self.reject(from, out);
        } else if epoch > self.epoch {
            // The message that began this epoch was lost or is late. Fence earlier epochs, and let the primary send
            // again.
            self.fence(epoch, out);
        } else {
            let has_begun = match self.role {
                ReplicaRole::Backup => true,
                ReplicaRole::Learner => self.following.attached,
                ReplicaRole::None | ReplicaRole::Primary | ReplicaRole::Reserve => false,
            };
            if self.following.primary == Some(from) && !has_begun {
                self.maybe_tell_detached(from, out);
            }
            return has_begun && requires(Rule::NewestEpochCounts, self.following.primary == Some(from));
        }
        false
    }

    /// Tells the primary how far this replica is.
    pub(super) fn acknowledge(&self, to: NodeId, out: &mut Vec<Output>) {
        let message = Message::Ack {
            epoch: self.epoch,
            attach: self.following.answers_under(),
            seq: self.following.matched,
            commit: self.applied.seq,
        };
        out.push(Output::Send { to, message });
    }

    /// Tells the sender that its epoch is over, or that effects before the sent ones are missing.
    pub(super) fn reject(&self, to: NodeId, out: &mut Vec<Output>) {
        let message =
            Message::Reject { epoch: self.epoch, attach: self.following.answers_under(), seq: self.following.matched };
        out.push(Output::Send { to, message });
    }

    /// Applies effects that are committed and known to equal the primary's. Between two slices it only notes them, unless the
    /// next one `is_due`.
    pub(super) fn follow_commit(&mut self, now: Instant, commit: Seq, is_due: bool, out: &mut Vec<Output>) {
        let point = commit.min(self.following.matched);
        // A late copy may have applied the leftovers of earlier epochs before. A part of them would undo the others.
        let is_among_leftovers = self.tail.epoch_at(point).is_some_and(|epoch| epoch < self.epoch);
        if forbids(Rule::LateCopiesRepeatAllOrNothing, is_among_leftovers && self.kept.is_some()) {
            return self.rest_nudge(now);
        }
        // Messages come by the hundred, and a slice for each would hold the worker until the whole commit is applied. Only a
        // copy that falls ever further behind works at once, which slows its primary down.
        let may_wait = !is_due && self.tail.bytes() <= limits::PACKED_RUN_BYTES_MAX + self.options.tail_bytes_max;
        if let Some(unapplied) = self.unapplied.as_mut().filter(|_| may_wait) {
            unapplied.through = unapplied.through.max(point);
            return self.rest_nudge(now);
        }
        let point = self.slice_through(now, point);
        // Comparisons wait for particular effects. Do them on the way.
        while let Some(seq) = self.verifying.waits_for().filter(|seq| *seq <= point) {
            self.apply_through(seq);
            self.look_here(now, out);
        }
        self.apply_through(point);
        self.rest_nudge(now);
    }

    /// Applies effects up to `point` and moves them from the tail to the ring.
    fn apply_through(&mut self, point: Seq) {
        self.prefetch_through(point);
        while self.applied.seq < point {
            let entry = self.tail.take_first();
            if entry.epoch != self.applied.epoch {
                self.history.end_at(self.applied);
            }
            self.applied = self.tail.base();
            self.table.apply(entry.received, &entry.effect);
            if let Some(tap) = &mut self.tap {
                tap.note(self.applied, entry.received, &entry.effect);
            }
            self.applied_version = entry.effect.version();
            if !is_enforced(Rule::EveryCopyHasRing) {
                self.ring.reset(self.applied.seq, None);
                continue;
            }
            // An earlier primary may not have shown this effect to its viewers, so it has no stamp.
            let is_own = entry.epoch == self.epoch;
            let by = self.following.primary.filter(|_| is_own);
            let stamp = by.map(|by| Stamp { by, version: entry.effect.version() });
            self.ring.push(self.applied.seq, stamp, entry.effect);
        }
    }

    fn rest_nudge(&mut self, now: Instant) {
        let waits = self.tail.last().seq > self.applied.seq && self.following.primary.is_some();
        // Four times the time after which the primary repeats a message by itself.
        self.following.nudge_at = if waits { now + self.options.resend_after * 4 } else { Instant::FAR };
    }

    /// The limit of a tail: a primary's uncommitted effects, and one start for each epoch. A peer that sends more is
    /// faulty.
    fn tail_entries_max(&self) -> usize {
        self.options.tail_effects_max.saturating_mul(2).saturating_add(1024 + 8 * limits::RUN_KEYS_MAX)
    }
}

/// Whether a correct primary could have sent this: epochs rise, and no number is so high that counting on would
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

/// The progress of a scan. The learner asks for the records after the last key that it has reached. So a chunk that
/// arrives twice, or was read again with newer records, does no harm.
#[derive(Clone, Debug, Default)]
pub(super) struct Scanning {
    reached: Option<Key>,
    /// The highest version when the scan began. Once it has ended, everything up to this version is in the table or
    /// the tail.
    begun_at: Version,
}

impl Scanning {
    /// Whether a part of the table has arrived.
    pub(super) const fn has_begun(&self) -> bool {
        self.reached.is_some()
    }
}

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
    /// The record makes this replica a learner.
    pub(super) fn become_learner(&mut self) {
        self.role = ReplicaRole::Learner;
        let counts = self.record.reserve.slots().contains(self.options.me.slot);
        let keeps = counts && is_enforced(Rule::LateCopiesAreKept);
        if !self.following.attached && self.record.primary.is_some() && !keeps {
            // The old data is useless. Without a primary it is kept, because it may have the newest writes and no node
            // would fill this learner.
            self.table.clear();
            self.kept = None;
            self.begin_filling(Position::ZERO, History::default());
        }
    }

    /// The primary begins to fill this replica.
    pub(super) fn on_attach_learner(&mut self, from: NodeId, message: AttachLearner, out: &mut Vec<Output>) {
        let AttachLearner { epoch, change, attach, previous, version_max, history, may_be_partial } = message;
        if epoch < self.epoch {
            self.reject(from, out);
            return;
        }
        if epoch == self.epoch && self.following.attached && self.following.attach == (epoch, attach) {
            if self.following.primary == Some(from) {
                self.heard = self.heard.max(change);
                self.tell_scan(from, out);
            }
            return;
        }
        // If a record as new as this message has this replica in sync, its data counts and must stay.
        let is_known = self.record.epoch == epoch || (self.epoch == epoch && self.following.primary.is_some());
        let is_learner = self.role == ReplicaRole::Learner || change > self.heard;
        let is_new = (epoch, attach) > self.following.attach;
        let is_sane = previous.epoch <= epoch
            && previous.seq.0 < COUNTER_SANE_MAX
            && version_max.0 < COUNTER_SANE_MAX
            && attach != AttachId::default();
        if (is_known && self.following.primary != Some(from)) || !is_learner || !is_sane {
            return;
        }
        if !is_new {
            self.maybe_tell_detached(from, out);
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
        // Without its newest writes, the primary may know only lower versions than the data that stays here.
        let highest = if keeps { self.version_max.max(version_max) } else { version_max };
        if keeps {
            // This copy may still become primary while it is being filled.
            self.keep_uncommitted();
            self.note_refilled();
            self.table.begin_refill();
        } else {
            self.table.clear();
            self.kept = None;
        }
        self.role = ReplicaRole::Learner;
        self.begin_filling(previous, history);
        self.version_max = highest;
        self.may_be_partial = forbids(Rule::LearnersInheritTheSalvage, may_be_partial);
        if let Some(scanning) = &mut self.following.filling {
            scanning.begun_at = version_max;
        }
        // Viewers that have seen everything from this primary up to here have seen the changes in its table.
        self.ring.reset(previous.seq, Some(Stamp { by: from, version: version_max }));
        self.following.primary = Some(from);
        self.following.attach = (epoch, attach);
        self.following.attached = true;
        self.tell_scan(from, out);
    }

    /// Handles a part of the primary's table.
    pub(super) fn on_scan_chunk(&mut self, now: Instant, from: NodeId, message: ScanChunk, out: &mut Vec<Output>) {
        let ScanChunk { epoch, attach, after, mut records, last, mut recent } = message;
        if !self.follows(from, epoch, out) || self.following.answers_under() != attach {
            return;
        }
        if let Some(scanning) = self.following.filling.as_mut().filter(|scanning| scanning.reached == after) {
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
            // An older copy may have millions of records that the primary has deleted. Then this chunk counts only up to
            // one of them, and the ack makes the primary go on from there.
            let limit = self.table.pass_limit(through.as_ref(), records.len() + self.options.step_records);
            if let Some(limit) = limit.filter(|limit| Some(limit) > after.as_ref()) {
                records.retain(|record| record.key <= limit);
                (through, recent) = (Some(limit), Vec::new());
            }
            scanning.reached.clone_from(&through);
            if through.is_none() {
                // Keep the deletes until this copy is in sync. Before that it may have to report them to another copy.
                self.applied_version = self.applied_version.max(scanning.begun_at);
                self.following.filling = None;
                self.following.is_filled = true;
            }
            self.insert_scanned(now, after.as_ref(), through.as_ref(), records, out);
            if is_enforced(Rule::LearnersGetIdempotencyKeys) {
                recent.retain(|aged| aged.done.version.0 < COUNTER_SANE_MAX);
                self.table.remember_page(now, &recent);
            }
        }
        self.tell_scan(from, out);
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
                // No copy had this record undamaged when it was sent. It will be asked for like other damaged records.
                rotten.push((scanned.key.clone(), scanned.version));
            }
            self.version_max = self.version_max.max(scanned.version);
            (scanned.key, record, if is_sound { hash } else { scanned.hash })
        });
        self.table.insert_chunk(after, through, records.collect());
        let is_stored = |key, version| self.table.find(key).is_some_and(|it| it.version() == version && !it.is_sound());
        let rotten = rotten.iter().filter(|(key, version)| is_stored(key, *version)).cloned().collect();
        self.handle_rotten(rotten, out);
    }

    /// Tells the primary that this replica has lost its data. This happens if the replica was removed and added again
    /// between two records that the primary knows:
    ///
    /// 1. Record 5: n4 is a learner, and filling 3 begins.
    /// 2. Record 6: n4 isn't a copy any more and drops everything.
    /// 3. Record 7: n4 is a learner again. The primary jumps from record 5 to 7 by a snapshot, and takes filling 3 for
    ///    valid.
    ///
    /// Without this message n4 would never be filled. The primary also asks after each change whether a filling is
    /// still valid. Otherwise it would propose an empty replica for the in-sync set.
    fn maybe_tell_detached(&self, to: NodeId, out: &mut Vec<Output>) {
        let (epoch, attach) = self.following.attach;
        if self.role == ReplicaRole::Learner && !self.following.attached && epoch == self.epoch {
            out.push(Output::Send { to, message: Message::Detached { epoch, attach } });
        }
    }

    /// Tells the primary how far the scan is, and that the filling is still valid.
    fn tell_scan(&self, to: NodeId, out: &mut Vec<Output>) {
        let (epoch, attach) = self.following.attach;
        let (done, after) = match &self.following.filling {
            Some(scanning) => (false, scanning.reached.clone()),
            None => (true, None),
        };
        let message = Message::ScanAck { epoch, attach, heard: self.heard, after, done };
        out.push(Output::Send { to, message });
    }

    fn begin_filling(&mut self, previous: Position, mut history: History) {
        self.break_tap();
        history.end_at(previous);
        (self.history, self.leads_since, self.unapplied) = (history, None, None);
        self.verifying.clear();
        self.table.begin_scan();
        self.applied = previous;
        (self.version_max, self.applied_version) = (Version::ZERO, Version::ZERO);
        self.tail.reset(previous);
        self.ring.reset(previous.seq, None);
        self.following.matched = previous.seq;
        self.following.nudge_at = Instant::FAR;
        (self.following.filling, self.following.is_filled) = (Some(Box::default()), false);
    }
}
