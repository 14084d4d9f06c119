//! What a backup or a learner knows about its primary, and the answers that it sends there.

use jumpgate_types::api::Key;
use jumpgate_types::base::{ChangeNumber, Epoch, Instant, NodeId, Seq, Version};

use super::effect_log::EffectLog;
use super::message::{AttachId, Message};
use super::{Output, ReplicaOptions, ReplicaRole};

/// What a replica knows about its primary.
#[derive(Clone, Debug)]
pub(super) struct Following {
    /// The primary of this replica's epoch, if known.
    primary: Option<NodeId>,
    /// Up to this effect, this copy equals the primary. Its tail may have more effects from earlier epochs, which the
    /// primary hasn't confirmed.
    matched: Seq,
    /// The last filling that has begun here, by epoch and number. Late messages of earlier fillings are refused.
    attach: (Epoch, AttachId),
    /// Whether this replica's data comes from the filling `attach`, in the present epoch.
    is_attached: bool,
    /// The scan, while it is under way.
    filling: Option<Box<Scanning>>,
    /// Whether the last scan was completed, and this copy has received the primary's effects since.
    is_filled: bool,
    /// This copy's last effect when it entered the in-sync set. Until that effect is applied, the table may have later
    /// records from the scan.
    filled_through: Seq,
    /// Whether the primary waits for an ack of what this replica has received: see [`Self::flush`].
    owes_ack: bool,
    /// When to remind the primary that effects wait for a commit point. This is needed only if messages got lost.
    nudge_at: Instant,
}

impl Default for Following {
    fn default() -> Self {
        Self {
            primary: None,
            matched: Seq::ZERO,
            attach: (Epoch::ZERO, AttachId::default()),
            is_attached: false,
            filling: None,
            is_filled: false,
            filled_through: Seq::ZERO,
            owes_ack: false,
            nudge_at: Instant::FAR,
        }
    }
}

/// The progress of a scan. The learner accepts only a chunk that begins after the last key that it has reached. So a
/// chunk that arrives twice, or was read again with newer records, does no harm.
#[derive(Clone, Debug, Default)]
struct Scanning {
    reached: Option<Key>,
    /// The primary's highest version when the scan began. Once the scan has ended, everything up to this version is in
    /// the table or the tail.
    begun_at: Version,
}

impl Following {
    pub(super) const fn primary(&self) -> Option<NodeId> {
        self.primary
    }

    pub(super) const fn matched(&self) -> Seq {
        self.matched
    }

    pub(super) const fn attach(&self) -> (Epoch, AttachId) {
        self.attach
    }

    pub(super) const fn is_attached(&self) -> bool {
        self.is_attached
    }

    pub(super) const fn filled_through(&self) -> Seq {
        self.filled_through
    }

    pub(super) const fn owes_ack(&self) -> bool {
        self.owes_ack
    }

    pub(super) const fn nudge_at(&self) -> Instant {
        self.nudge_at
    }

    /// Enters a new epoch. Only the effects up to `applied` are known to match the new primary's, because it has all
    /// committed effects.
    pub(super) fn fence(&mut self, applied: Seq) {
        self.primary = None;
        self.detach(applied);
    }

    /// Forgets which effects the primary has confirmed, except for the committed ones up to `applied`, and ends the
    /// present filling's validity.
    pub(super) fn detach(&mut self, applied: Seq) {
        self.matched = applied;
        self.is_attached = false;
        self.stop_acking();
    }

    /// The number of the filling that this copy's answers belong to; 0 if it wasn't filled in this epoch.
    pub(super) fn answers_under(&self) -> AttachId {
        if self.is_attached { self.attach.1 } else { AttachId::default() }
    }

    pub(super) const fn set_primary(&mut self, primary: Option<NodeId>) {
        self.primary = primary;
    }

    /// Notes that this copy enters the in-sync set while `last` is its last effect.
    pub(super) const fn note_in_sync(&mut self, last: Seq) {
        self.filled_through = last;
    }

    /// Notes that this copy has the primary's effects up to `end`, and owes the primary an ack.
    pub(super) fn note_appended(&mut self, end: Seq) {
        self.matched = self.matched.max(end);
        self.owes_ack = true;
    }

    /// Cancels the ack and the reminder that are due.
    pub(super) const fn stop_acking(&mut self) {
        self.owes_ack = false;
        self.nudge_at = Instant::FAR;
    }

    /// Sets the timer for the next reminder if `log` has effects that wait for a commit point, and clears it otherwise.
    pub(super) fn reset_nudge(&mut self, now: Instant, log: &EffectLog, options: &ReplicaOptions) {
        let waits = log.last().seq > log.applied().seq && self.primary.is_some();
        // Four times the time after which the primary repeats a message by itself.
        self.nudge_at = if waits { now + options.resend_after * 4 } else { Instant::FAR };
    }

    /// Sets the timer of a copy of the reserve, which repeats its questions then.
    pub(super) const fn set_nudge_at(&mut self, at: Instant) {
        self.nudge_at = at;
    }

    /// Sends the ack that is owed, if there is one.
    pub(super) fn flush(&mut self, epoch: Epoch, applied: Seq, out: &mut Vec<Output>) {
        if std::mem::take(&mut self.owes_ack) {
            self.acknowledge(epoch, applied, out);
        }
    }

    /// Tells the primary which of its effects this copy has, and that it has applied them up to `commit`.
    pub(super) fn acknowledge(&self, epoch: Epoch, commit: Seq, out: &mut Vec<Output>) {
        let Some(to) = self.primary else { return };
        let message = Message::Ack { epoch, attach: self.answers_under(), seq: self.matched, commit };
        out.push(Output::Send { to, message });
    }

    /// Tells `to` that this copy can't append: it is in the newer `epoch`, or it lacks the effects before those that
    /// were sent.
    pub(super) fn reject(&self, to: NodeId, epoch: Epoch, out: &mut Vec<Output>) {
        let message = Message::Reject { epoch, attach: self.answers_under(), seq: self.matched };
        out.push(Output::Send { to, message });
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
    pub(super) fn maybe_tell_detached(&self, to: NodeId, role: ReplicaRole, current: Epoch, out: &mut Vec<Output>) {
        let (epoch, attach) = self.attach;
        if role == ReplicaRole::Learner && !self.is_attached && epoch == current {
            out.push(Output::Send { to, message: Message::Detached { epoch, attach } });
        }
    }

    /// Tells the primary how far the scan is, and that the filling is still valid.
    pub(super) fn tell_scan(&self, to: NodeId, heard: ChangeNumber, out: &mut Vec<Output>) {
        let (epoch, attach) = self.attach;
        let (done, after) = match &self.filling {
            Some(scanning) => (false, scanning.reached.clone()),
            None => (true, None),
        };
        let message = Message::ScanAck { epoch, attach, heard, after, done };
        out.push(Output::Send { to, message });
    }

    /// Whether a scan is under way, so that the table is incomplete.
    pub(super) const fn is_scanning(&self) -> bool {
        self.filling.is_some()
    }

    /// Whether a scan is under way that has reached exactly the key `after`; with `None`, that has brought nothing yet.
    pub(super) fn scan_is_at(&self, after: Option<&Key>) -> bool {
        self.filling.as_ref().is_some_and(|scanning| scanning.reached.as_ref() == after)
    }

    /// Begins a scan. The primary's new effects follow `previous`.
    pub(super) fn begin_scan(&mut self, previous: Seq) {
        self.matched = previous;
        self.nudge_at = Instant::FAR;
        (self.filling, self.is_filled) = (Some(Box::default()), false);
    }

    /// Binds the scan that has just begun to the filling `attach` of `primary`, whose highest version is `version_max`.
    pub(super) fn attach_to(&mut self, primary: NodeId, attach: (Epoch, AttachId), version_max: Version) {
        if let Some(scanning) = &mut self.filling {
            scanning.begun_at = version_max;
        }
        (self.primary, self.attach, self.is_attached) = (Some(primary), attach, true);
    }

    /// Notes that the scan has reached the key `through`. `None` ends the scan, and then this returns the version up to
    /// which the copy is complete.
    pub(super) fn advance_scan(&mut self, through: Option<&Key>) -> Option<Version> {
        let scanning = self.filling.as_mut()?;
        scanning.reached = through.cloned();
        if through.is_some() {
            return None;
        }
        self.is_filled = true;
        self.filling.take().map(|scanning| scanning.begun_at)
    }

    /// Gives up the scan. Returns whether one was under way.
    pub(super) fn abandon_scan(&mut self) -> bool {
        self.filling.take().is_some()
    }

    /// Returns whether the last scan was completed, and forgets that.
    pub(super) fn take_is_filled(&mut self) -> bool {
        std::mem::take(&mut self.is_filled)
    }

    #[cfg(test)]
    pub(super) const fn is_filled(&self) -> bool {
        self.is_filled
    }

    /// Forgets all data from the primary. The primary itself stays known, because its first message may be faster than
    /// the record that makes this replica a copy again.
    pub(super) fn clear(&mut self) {
        (self.filling, self.is_filled) = (None, false);
        self.detach(Seq::ZERO);
    }
}
