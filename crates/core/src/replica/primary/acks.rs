//! How a primary handles the answers of other copies.

use jumpgate_types::base::{Epoch, Instant, NodeId, Position, Seq};

use super::PrimaryState;
use crate::replica::message::AttachId;
use crate::replica::peer_copies::{ScanAck, Stream};
use crate::replica::{Output, Replica};

/// The fields of [`Message::Ack`].
pub(in crate::replica) struct Ack {
    pub epoch: Epoch,
    pub attach: AttachId,
    pub seq: Seq,
    pub commit: Seq,
}

impl Replica {
    /// Handles an in-sync copy's answer to `NewEpoch`. The primary finds the last effect that both have, and sends its
    /// own effects from there on.
    pub(in crate::replica) fn on_new_epoch_ack(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        applied: Position,
        runs: &[Position],
        out: &mut Vec<Output>,
    ) {
        if epoch != self.epoch {
            return;
        }
        let Some(PrimaryState { primary, context, .. }) = self.primary_state(now) else { return };
        let Some(member) = primary.member_mut(from, AttachId::default()) else { return };
        if member.stream != Stream::Greeting || member.is_learner() {
            return;
        }
        // Without a common position, the copy lacks effects that were committed while it was in sync. The primary can't
        // repair this, so the copy stays without acks.
        if let Some(position) = context.tail.last_match(applied, runs) {
            member.begin_streaming(context, position.seq, out);
            self.advance_commit(now, out);
        }
    }

    /// Handles a copy's ack of all effects up to `seq`, and commits what all required copies have now.
    pub(in crate::replica) fn on_ack(&mut self, now: Instant, from: NodeId, message: Ack, out: &mut Vec<Output>) {
        let Ack { epoch, attach, seq, commit } = message;
        if epoch != self.epoch {
            return;
        }
        let Some(PrimaryState { primary, context, .. }) = self.primary_state(now) else { return };
        let Some(member) = primary.member_mut(from, attach) else { return };
        if member.stream == Stream::Greeting {
            return;
        }
        member.on_matched(context, seq, out);
        let is_learner = member.is_learner();
        if commit < member.told {
            // The copy doesn't know the commit point that it was sent. That message was lost, or has crossed this ack.
            // Sending it again does no harm.
            member.told = commit;
            primary.notice_soon(context);
        }
        self.advance_commit(now, out);
        if is_learner && let Some(PrimaryState { primary, context, table, .. }) = self.primary_state(now) {
            primary
                .member_mut(from, attach)
                .into_iter()
                .for_each(|member| member.maybe_begin_scan(context, table, out));
            self.note_rotten_scans(out);
        }
        self.release_retained();
        self.maybe_propose(now, out);
    }

    /// Handles a copy's rejection: either the copy knows a newer epoch, or it lacks the effects after `seq`.
    pub(in crate::replica) fn on_reject(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        attach: AttachId,
        seq: Seq,
        out: &mut Vec<Output>,
    ) {
        if epoch > self.epoch {
            // Another node is the primary, or will be. Stop serving and wait for the record.
            if self.primary.is_some() {
                self.fence(epoch, out);
            }
            return;
        }
        if epoch < self.epoch {
            return;
        }
        let Some(PrimaryState { primary, context, .. }) = self.primary_state(now) else { return };
        let Some(member) = primary.member_mut(from, attach) else { return };
        if member.stream != Stream::Greeting {
            member.on_gap(context, seq, out);
        }
        self.advance_commit(now, out);
        self.maybe_propose(now, out);
    }

    /// Handles a learner's report of how far its scan has come.
    pub(in crate::replica) fn on_scan_ack(
        &mut self,
        now: Instant,
        from: NodeId,
        message: ScanAck,
        out: &mut Vec<Output>,
    ) {
        let ScanAck { epoch, attach, .. } = message;
        if epoch != self.epoch {
            return;
        }
        let Some(PrimaryState { primary, context, table, record, .. }) = self.primary_state(now) else { return };
        let Some(member) = primary.member_mut(from, attach) else { return };
        member.on_scanned(context, table, record, message, out);
        self.note_rotten_scans(out);
        self.advance_commit(now, out);
        self.maybe_propose(now, out);
    }

    /// Handles a learner's report that it has dropped its data, and begins to fill it anew.
    pub(in crate::replica) fn on_detached(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        attach: AttachId,
        out: &mut Vec<Output>,
    ) {
        if epoch != self.epoch {
            return;
        }
        let Some(PrimaryState { primary, context, record, applied, version_max, .. }) = self.primary_state(now) else {
            return;
        };
        if primary.proposal.added().contains(from.slot) {
            // The learner had confirmed its data when it was proposed. So it has dropped the data because of a newer
            // record, and that record will end the proposal.
            return;
        }
        let attach_next = primary.next_attach();
        let Some(member) = primary.member_mut(from, attach).filter(|member| member.is_learner()) else { return };
        member.attach_anew(attach_next, applied);
        member.greet(context, record.change, version_max, out);
    }
}
