//! The change of the in-sync set that a primary has proposed to the control log, until a newer record decides it.

use jumpgate_types::base::{ChangeNumber, InSyncChange, Instant, PartitionId, SlotSet};

use crate::replica::Output;
use crate::replica::peer_copies::StreamContext;

/// An undecided proposal, which is usually empty.
#[derive(Clone, Debug)]
pub(super) struct Proposal {
    /// The change number of the record that the proposal is based on.
    change: ChangeNumber,
    /// Learners that have caught up. Commits need their acks from the moment of the proposal.
    added: SlotSet,
    /// Unresponsive copies. Commits need their acks until the control log has decided.
    expelled: SlotSet,
    /// Whether a change is proposed even if no copy enters or leaves: to end the role of the former primary or of the
    /// reserve, or to let a learner count again.
    dismisses: bool,
    resend_at: Instant,
}

impl Proposal {
    /// An empty proposal under the record with this change number.
    pub(super) const fn new(change: ChangeNumber) -> Self {
        Self { change, added: SlotSet::EMPTY, expelled: SlotSet::EMPTY, dismisses: false, resend_at: Instant::FAR }
    }

    pub(super) const fn change(&self) -> ChangeNumber {
        self.change
    }

    pub(super) const fn added(&self) -> SlotSet {
        self.added
    }

    pub(super) const fn expelled(&self) -> SlotSet {
        self.expelled
    }

    /// When the proposal is sent again; [`Instant::FAR`] if it is empty.
    pub(super) const fn resend_at(&self) -> Instant {
        self.resend_at
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.added.is_empty() && self.expelled.is_empty() && !self.dismisses
    }

    /// Adds `learners`, and asks for a change in any case if `dismisses` is set. Returns whether the proposal has grown.
    pub(super) fn add(&mut self, context: StreamContext<'_>, learners: SlotSet, dismisses: bool) -> bool {
        if learners.is_subset(self.added) && (self.dismisses || !dismisses) {
            return false;
        }
        self.dismisses |= dismisses;
        self.added = self.added.union(learners);
        self.resend_at = context.now + context.options.propose_after;
        true
    }

    /// Replaces the copies that are to be expelled, and restarts the timer.
    pub(super) fn set_expelled(&mut self, context: StreamContext<'_>, expelled: SlotSet) {
        self.expelled = expelled;
        self.resend_at = if self.is_empty() { Instant::FAR } else { context.now + context.options.propose_after };
    }

    /// Sends the proposal to the control log, unless it is empty.
    pub(super) fn send(&self, context: StreamContext<'_>, partition: PartitionId, out: &mut Vec<Output>) {
        if !self.is_empty() {
            out.push(Output::Propose(InSyncChange {
                partition,
                proposer: context.options.me,
                epoch: context.epoch,
                change: self.change,
                add: self.added,
                remove: self.expelled,
                give_to: None,
            }));
        }
    }
}
