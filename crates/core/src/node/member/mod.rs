//! A process that belongs to a cluster: its Raft machine, the control state that the log has produced, its lease and
//! its gossip.
//!
//! After each input, [`Member::advance`] applies the committed entries, runs the supervisor if this node leads, and
//! sends the resulting messages.
//!
//! | file | has |
//! |---|---|
//! | `validation` | the check of entries and snapshots from peers |
//! | `operators` | operators' requests |
//! | `founding` | the messages between the founders and the first leader |
//! | `stopping`, `handover` | a planned stop of this process; the transfer of leadership |
//! | `recovery`, `restarts` | going on without a majority: by an operator's order, or because the lost voters have restarted |
//! | `compat` | messages for nodes of earlier releases |

mod compat;
mod founding;
mod handover;
mod operators;
mod recovery;
mod restarts;
mod stopping;
pub(super) mod validation;

use std::sync::Arc;
use std::time::Duration;

use founding::FounderState;
use handover::Handover;
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{
    Blob, ClusterId, Epoch, Feature, Generation, InSyncChange, Incarnation, Instant, LogIndex, NodeId, Options, Rng,
    Slot, SlotSet, Term,
};
use jumpgate_types::codec;
pub(super) use operators::{ADMIN_REQUESTS_MAX, PendingRequest, slots_of};
use recovery::Recovering;
use restarts::Restarts;
use validation::validate;

use super::datagrams::PulseOutbox;
use super::health::adaptive_timeouts::Cause;
use super::health::measurements::Measurements;
use super::layout_reports::LayoutReports;
use super::load::{LoadWatch, kib};
use super::message::{ControlMessage, PulseMessage};
use super::supervisor::Supervisor;
use super::{ControlEvent, ControlOutput, Shortage};
use crate::control::Releases;
use crate::control::{
    Command, ControlState, Fullness, FullnessReport, GOSSIP_EVERY, GossipEntry, GossipView, HeldBackReport, LeaseGrant,
    LeaseGranter, LeaseHolder, NodeKind,
};
use crate::raft::PulseMessage::{PreVote, Vote};
use crate::raft::{self, Entry, LogPosition, Membership, Payload, Raft, RaftOptions, RaftRole, Snapshot};
use crate::recovery::founding::{Announcement, KeptEvent, Standings, is_placeholder};
use crate::recovery::{Liveness, MemberFacts};

/// The log is compacted when it has more entries. Each compaction writes the whole state, about 100 KiB, so a smaller
/// limit would cost more than it saves.
const LOG_ENTRIES_MAX: usize = 1024;
/// How long a learner, or a founder that has seen no election, waits for a leader before it starts over with a new
/// incarnation. A random time of up to the same length is added.
const LEADER_AWAITED_FOR: Duration = Duration::from_secs(3);
/// The most bytes of entries in one of Raft's appends.
const APPEND_BYTES_MAX: usize = 256 << 10;
/// The pause before an undecided request for a vote is repeated.
const VOTE_RESEND: Duration = Duration::from_millis(50);

/// When a peer's last Raft datagram arrived.
#[derive(Clone, Copy, Debug)]
struct Heard {
    node: NodeId,
    at: Instant,
    /// The end of its log, as its last request for a vote named it, and when that request arrived.
    last: Option<(LogPosition, Instant)>,
}

/// A process in a cluster.
#[derive(Debug)]
pub(super) struct Member {
    me: NodeId,
    cluster: ClusterId,
    generation: Generation,
    raft: Raft,
    state: ControlState,
    leases: LeaseHolder,
    granter: LeaseGranter,
    supervisor: Supervisor,
    gossip: GossipView,
    measurements: Measurements,
    /// The last leader other than this node. If this node succeeds it, the old leader's silence counts from its last
    /// datagram, not from the election.
    leader_before: Option<NodeId>,
    heard: Vec<Option<Heard>>,
    /// Nodes that were heard again after a silence.
    heard_again: SlotSet,
    /// A leadership transfer under way.
    handover: Option<Handover>,
    /// When a leader that drains, leaves or stops next looks for a successor.
    abdicate_at: Instant,
    /// Operators' requests that have begun and aren't answered yet.
    requests: Vec<PendingRequest>,
    /// The nodes that this leader keeps out of the in-sync sets, for the status.
    held_back: Vec<HeldBackReport>,
    /// When this node next tells the leader that it stops; `None` if it wasn't told to stop.
    stops_told_at: Option<Instant>,
    /// Whether this process is known to have had no Redis client since it was told to stop.
    is_clientless: bool,
    /// Whether this process was let in, and has yet to apply the entry that registers it.
    is_joining: bool,
    /// The leader has told this node that it was removed.
    is_removed: bool,
    recovering: Recovering,
    restarts: Restarts,
    founder: FounderState,
    /// Whether this node joined its generation as a survivor of the previous one, and brought its data along.
    holds_from_before: bool,
    supervise_at: Instant,
    gossip_at: Instant,
    /// How full this node's memory is, as it last told the others.
    fullness_told: FullnessReport,
    /// When this node next announces itself to all configured addresses, if it hears no leader.
    call_at: Instant,
    /// When this process starts over with a new incarnation, if it still has no leader then.
    reborn_at: Instant,
    /// Whether anything that a [`super::View`] shows has changed since the last view.
    pub(super) changed: bool,
    /// The last term whose leader this node has logged.
    announced: Term,
    /// The slot of that leader.
    announced_leader: Option<Slot>,
    rng: Rng,
}

impl Member {
    /// A founder. All founders start with the same membership.
    pub(super) fn founder(
        options: &Options,
        me: NodeId,
        cluster: ClusterId,
        founders: Vec<NodeId>,
        now: Instant,
        mut rng: Rng,
    ) -> Self {
        let membership = Membership { voters: founders.into_iter().collect(), ..Membership::default() };
        let raft = Raft::founder(raft_options(options, me), membership, now, rng.fork());
        Self::new(options, me, cluster, Generation::ZERO, raft, now, rng)
    }

    /// A process that the leader of `cluster` has let in.
    pub(super) fn learner(
        options: &Options,
        me: NodeId,
        cluster: ClusterId,
        generation: Generation,
        now: Instant,
        mut rng: Rng,
    ) -> Self {
        let raft = Raft::learner(raft_options(options, me), now, rng.fork());
        Self { is_joining: true, ..Self::new(options, me, cluster, generation, raft, now, rng) }
    }

    fn new(
        options: &Options,
        me: NodeId,
        cluster: ClusterId,
        generation: Generation,
        raft: Raft,
        now: Instant,
        mut rng: Rng,
    ) -> Self {
        Self {
            me,
            cluster,
            generation,
            raft,
            state: ControlState::default(),
            leases: LeaseHolder::default(),
            granter: LeaseGranter::default(),
            supervisor: Supervisor::default(),
            gossip: GossipView::new(options.slots),
            measurements: Measurements::new(me, options.slots, now),
            leader_before: None,
            heard: vec![None; options.slots],
            heard_again: SlotSet::EMPTY,
            handover: None,
            abdicate_at: now,
            requests: Vec::new(),
            held_back: Vec::new(),
            stops_told_at: None,
            is_clientless: false,
            is_joining: false,
            is_removed: false,
            recovering: Recovering::default(),
            restarts: Restarts::default(),
            founder: FounderState::default(),
            holds_from_before: false,
            supervise_at: now,
            call_at: now + CALLS_AFTER,
            gossip_at: now + rng.duration(GOSSIP_EVERY),
            fullness_told: FullnessReport::default(),
            reborn_at: now + LEADER_AWAITED_FOR + rng.duration(LEADER_AWAITED_FOR),
            changed: true,
            announced: Term::ZERO,
            announced_leader: None,
            rng,
        }
    }

    pub(super) const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Whether this process may have data that no other node has: it is registered, or it brought its data from the
    /// previous generation.
    pub(super) fn may_hold_the_last_copy(&self) -> bool {
        self.holds_from_before || self.state.node(self.me.slot).node == Some(self.me)
    }

    /// Sets whether this node brings data from an earlier generation.
    pub(super) const fn keep_holding(&mut self, holds: bool) {
        self.holds_from_before = holds;
    }

    pub(super) const fn generation(&self) -> Generation {
        self.generation
    }

    fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    pub(super) const fn raft(&self) -> &Raft {
        &self.raft
    }

    pub(super) const fn state(&self) -> &ControlState {
        &self.state
    }

    pub(super) const fn gossip(&self) -> &GossipView {
        &self.gossip
    }

    /// What recovery may know of this member.
    pub(super) fn facts(&self) -> MemberFacts<'_> {
        MemberFacts {
            cluster: self.cluster,
            generation: self.generation,
            raft: &self.raft,
            state: &self.state,
            gossip: &self.gossip,
            lease_until: self.lease_until(),
            liveness: self,
        }
    }

    /// The nodes that are short of memory, by the last report of each registered node. `own` is this node's fullness.
    pub(super) fn shortage(&self, own: Fullness) -> Shortage {
        let mut shortage = Shortage::default();
        for node in self.state.nodes().iter().filter_map(|entry| entry.node) {
            let told = self.gossip.entry(node.slot).filter(|(entry, _)| entry.incarnation == node.incarnation);
            let told = told.map_or(Fullness::Ample, |(entry, _)| entry.fullness.level);
            shortage.note(node.slot, if node == self.me { own } else { told });
        }
        shortage
    }

    /// The nodes that the leader keeps out of the in-sync sets, and when the leader reported that.
    pub(super) fn held(&self) -> Option<(&[HeldBackReport], Instant)> {
        let leader = self.raft.leader()?;
        if leader == self.me {
            return Some((&self.held_back, Instant::FAR));
        }
        self.gossip.entry(leader.slot).map(|(entry, at)| (&entry.held[..], at))
    }

    pub(super) const fn measurements(&self) -> &Measurements {
        &self.measurements
    }

    pub(super) fn handle_progress(&mut self, now: Instant, at: Instant) {
        self.measurements.handle_progress(now, at);
    }

    /// Until when this node may answer reads.
    pub(super) fn lease_until(&self) -> Instant {
        self.leases.until(self.state.applied())
    }

    /// The process to talk to in each slot: a member of the Raft group, or the leader. While a slot has an old and a
    /// new process, it is the new one.
    pub(super) fn peers(&self, slots: usize) -> Vec<Option<NodeId>> {
        let mut peers = vec![None; slots];
        let membership = self.raft.membership();
        let leader = self.raft.leader();
        let nodes = membership.outgoing.iter().chain(&membership.voters).chain(&membership.learners).chain(&leader);
        for node in nodes.filter(|node| !is_placeholder(**node)) {
            if let Some(peer) = peers.get_mut(node.slot.index()) {
                *peer = Some(*node);
            }
        }
        peers
    }

    // ---- inputs ------------------------------------------------------------------------------------------------

    /// Handles a datagram's message from inside the cluster. Returns false if members don't handle such a message.
    pub(super) fn handle_pulse(&mut self, now: Instant, from: NodeId, message: PulseMessage) -> bool {
        if self.measurements.handle_heard(now, from) {
            self.heard_again = self.heard_again.with(from.slot);
        }
        match message {
            PulseMessage::Raft(message) => {
                self.note_heard(now, from, &message);
                self.raft.handle_pulse(now, from, message);
            }
            PulseMessage::LeaseRequest(request) => self.granter.handle_request(now, from, request),
            PulseMessage::LeaseGrant(grant) if self.raft.leader() == Some(from) => {
                self.leases.handle_grant(now, self.state.applied(), grant);
            }
            PulseMessage::LeaseGrant(_) => {}
            PulseMessage::Report(report) => self.measurements.handle_report(now, from, report),
            PulseMessage::Gossip(entries) => self.gossip.handle_entries(now, self.me, &entries),
            // If this node hears a leader, it is a member, and the message is outdated.
            PulseMessage::Removed => self.is_removed |= self.raft.leader().is_none(),
            PulseMessage::Announce(_)
            | PulseMessage::Speaks(_)
            | PulseMessage::Folder(_)
            | PulseMessage::Room(_)
            | PulseMessage::Standing(_)
            | PulseMessage::Hearing(_)
            | PulseMessage::Claim(_)
            | PulseMessage::Outsiders(_)
            | PulseMessage::Side(_) => {
                return false;
            }
        }
        true
    }

    fn note_heard(&mut self, now: Instant, from: NodeId, message: &raft::PulseMessage) {
        let Some(heard) = self.heard.get_mut(from.slot.index()) else { return };
        let before = heard.filter(|heard| heard.node == from).and_then(|heard| heard.last);
        let last = match message {
            raft::PulseMessage::PreVote { last, .. } | raft::PulseMessage::Vote { last, .. } => Some((*last, now)),
            _ => before,
        };
        *heard = Some(Heard { node: from, at: now, last });
    }

    /// The announcement with which this member answers processes without a cluster.
    pub(super) const fn announcement(&self) -> Announcement {
        Announcement::Member { cluster: self.cluster, generation: self.generation }
    }

    /// Handles a message of the stream plane from inside the cluster.
    ///
    /// # Errors
    /// The reason for a refusal. Nothing has changed then.
    pub(super) fn handle_message(
        &mut self,
        now: Instant,
        options: &Options,
        from: NodeId,
        message: ControlMessage,
        out: &mut Vec<ControlOutput>,
    ) -> Result<(), &'static str> {
        match message {
            ControlMessage::Raft(message) => {
                validate(&message, options.speaks)?;
                self.raft.handle_stream(now, from, message);
            }
            ControlMessage::Proposals(changes) => self.note_proposals(now, changes),
            ControlMessage::Stopping => self.supervisor.handle_stopping(from, false),
            ControlMessage::StoppingClientless => self.supervisor.handle_stopping(from, true),
            ControlMessage::Recover { survivors } => self.handle_recover(now, options, from, &survivors, true, out),
            ControlMessage::AskRecovery { survivors, confirms } => {
                let is_confirmed = self.has_confirmed(now, from, confirms);
                self.handle_recover(now, options, from, &survivors, is_confirmed, out);
            }
            ControlMessage::ConfirmRecovery { number } => self.confirm_recovery(now, from, number, out),
            ControlMessage::NotRecovered { why } => self.handle_not_recovered(why, out),
            ControlMessage::Kept(data) => self.supervisor.handle_report(from, data.into(), None, None),
            ControlMessage::KeptReport(report) => self.supervisor.handle_report(from, report, None, None),
            ControlMessage::JournalReport(reports) => {
                self.supervisor.handle_report(from, reports.0, Some(reports.1), None)
            }
            ControlMessage::EvidenceReport(reports) => {
                let (kept, journal, evidence) = *reports;
                self.supervisor.handle_report(from, kept, Some(journal.with_evidence(evidence)), None);
            }
            ControlMessage::ForceReport(reports) => {
                let (kept, journal, evidence, force) = *reports;
                self.supervisor.handle_report(from, kept, Some(journal.with_evidence(evidence)), Some(force));
            }
            // The control core answers these.
            ControlMessage::AskJournal { .. }
            | ControlMessage::JournalNote(_)
            | ControlMessage::SyncJournal { .. }
            | ControlMessage::JournalSynced { .. }
            | ControlMessage::Spares(_)
            | ControlMessage::Readable(_)
            | ControlMessage::Layout(_) => {}
            // The runtime passes these to the gateway.
            ControlMessage::Question { .. } | ControlMessage::Answer { .. } => {}
            ControlMessage::FoundingWaits { slots, why } => self.handle_founding_waits(from, slots, why),
        }
        Ok(())
    }

    /// Takes proposals of this node's own primaries, and sends them to the leader.
    pub(super) fn handle_proposals(&mut self, now: Instant, changes: Vec<InSyncChange>, out: &mut Vec<ControlOutput>) {
        match self.raft.leader() {
            Some(leader) if leader == self.me => self.note_proposals(now, changes),
            Some(leader) => {
                out.push(ControlOutput::Stream { to: leader, message: ControlMessage::Proposals(changes) });
            }
            // Without a leader they are dropped. The primary proposes again.
            None => {}
        }
    }

    fn note_proposals(&mut self, now: Instant, changes: Vec<InSyncChange>) {
        self.supervisor.handle_proposals(changes);
        if self.supervisor.is_awaited() {
            self.supervise_at = now;
        }
    }

    /// Proposes `command` if this node leads and stays. Returns the entry's index.
    pub(super) fn propose(&mut self, now: Instant, command: &Command) -> Option<LogIndex> {
        let may_propose = self.raft.is_ready_leader() && !self.stops();
        may_propose.then(|| self.supervisor.propose(now, &mut self.raft, command)).flatten()
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.raft.handle_timeout(now);
    }

    pub(super) fn poll_timeout(&self) -> Instant {
        let own = self.gossip_at.min(self.reborn_at).min(self.handover_deadline()).min(self.requests_deadline());
        let own =
            own.min(self.measurements.poll_timeout()).min(self.stopping_deadline()).min(self.recovering.begins_at);
        let supervise_at = if self.is_leader() { self.supervise_at } else { Instant::FAR };
        self.raft.poll_timeout().min(own).min(supervise_at)
    }

    // ---- effects -----------------------------------------------------------------------------------------------

    /// Carries out all effects of the last input. Returns whether this process should start over with a new
    /// incarnation, because it was removed or has waited for a leader in vain.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        options: &Options,
        (releases, standings, layouts): (&Arc<Releases>, &Arc<Standings>, &Arc<LayoutReports>),
        load: &LoadWatch,
        pulses: &mut PulseOutbox,
        out: &mut Vec<ControlOutput>,
    ) -> bool {
        self.supervisor.releases.clone_from(releases);
        self.supervisor.standings.clone_from(standings);
        self.supervisor.layouts.clone_from(layouts);
        self.adapt_timeouts(now, options, out);
        self.note_contact(now);
        self.maybe_recover(now, options, out);
        self.maybe_go_on_without_restarted(now, options, out);
        // Drain Raft twice. First, so that the decisions see the entries that the input has committed. Then again, so
        // that their proposals are sent in this call: the next call may come a heartbeat later, which would delay a
        // failover.
        self.drain_raft(now, pulses, out);
        self.decide(now, options, out);
        self.drain_raft(now, pulses, out);
        if self.raft.is_ready_leader()
            && !self.withholds_leases()
            && !self.measurements.falters(now, self.me, &self.raft.timing())
            && let Some(contact) = self.raft.quorum_contact()
        {
            self.leases.handle_own_contact(contact, &self.raft.lease_timing());
        }
        out.extend(std::mem::take(&mut self.heard_again).iter().map(ControlOutput::Reachable));
        self.maybe_announce_leader(now, out);
        self.answer_requests(now, options, out);
        self.maybe_compact();
        self.maybe_gossip(now, load, pulses);
        self.maybe_call(now, options, pulses);
        if self.is_removed {
            let roster = self.state.roster();
            let is_requested = roster.leaving.contains(self.me.slot) || !roster.slots.contains(self.me.slot);
            let event = if is_requested { ControlEvent::RemovedOnRequest } else { ControlEvent::Removed };
            out.push(ControlOutput::Event(event));
        }
        self.is_removed || self.waits_in_vain(now)
    }

    /// Makes the decisions that follow from the applied state.
    fn decide(&mut self, now: Instant, options: &Options, out: &mut Vec<ControlOutput>) {
        self.report_files(now, options, out);
        if self.is_leader() && now >= self.supervise_at {
            self.supervise_at = now + self.raft.timing().heartbeat / 2;
            if !self.all_end(options) && !self.awaits_kept_files(now, options) {
                let Self { supervisor, raft, state, granter, measurements, .. } = self;
                supervisor.supervise(now, raft, state, granter, measurements, options);
            }
            self.held_back = self.supervisor.held_back(now, &self.state, &self.measurements, options);
            out.extend(self.supervisor.take_events().into_iter().map(ControlOutput::Event));
        }
        self.advance_stopping(now, out);
        self.maybe_abdicate(now);
        self.advance_handover(now);
    }

    /// Sends Raft's messages and applies its committed entries.
    fn drain_raft(&mut self, now: Instant, pulses: &mut PulseOutbox, out: &mut Vec<ControlOutput>) {
        while let Some(output) = self.raft.poll_output() {
            match output {
                raft::Output::Pulse { to, .. } | raft::Output::Stream { to, .. } if is_placeholder(to) => {}
                raft::Output::Pulse { to, message } => self.send_pulse(now, to, message, pulses),
                raft::Output::Stream { to, message } => {
                    out.push(ControlOutput::Stream { to, message: ControlMessage::Raft(message) });
                }
                raft::Output::Committed(entry) => self.on_committed(&entry, out),
                raft::Output::Restore(snapshot) => self.on_restore(&snapshot),
                raft::Output::RoleChanged { role, .. } => {
                    self.changed = true;
                    self.supervisor.handle_role(now, &self.raft, self.predecessor());
                    self.leader_before = self.raft.leader().filter(|leader| *leader != self.me).or(self.leader_before);
                    if role == RaftRole::Leader {
                        self.granter.clear();
                        self.supervise_at = now;
                    }
                }
            }
        }
    }

    /// The last leader other than this node, and when it was last heard.
    fn predecessor(&self) -> Option<(NodeId, Instant)> {
        let leader = self.leader_before?;
        let heard = self.heard.get(leader.slot.index())?.filter(|heard| heard.node == leader)?;
        Some((leader, heard.at))
    }

    /// Sends a pulse message, with a lease grant beside a heartbeat and a lease request beside an ack.
    fn send_pulse(&mut self, now: Instant, to: NodeId, message: raft::PulseMessage, pulses: &mut PulseOutbox) {
        let beside = match &message {
            raft::PulseMessage::Heartbeat { .. } => self.grant(now, to).map(PulseMessage::LeaseGrant),
            raft::PulseMessage::HeartbeatAck { .. } => Some(PulseMessage::LeaseRequest(LeaseHolder::request(now))),
            _ => None,
        };
        pulses.push(self.cluster, to, PulseMessage::Raft(message));
        let report = PulseMessage::Report(self.measurements.report(now, to));
        for beside in beside.into_iter().chain([report]) {
            pulses.push(self.cluster, to, beside);
        }
    }

    fn on_committed(&mut self, entry: &Entry, out: &mut Vec<ControlOutput>) {
        self.changed = true;
        let Payload::Command(bytes) = &entry.payload else {
            self.state.skip_to(entry.index);
            return;
        };
        let command: Command = codec::decode(bytes).expect("a log entry was validated or proposed here");
        let was_up = self.state.up();
        let is_planned_stop =
            matches!(command, Command::NodeDown { node, witnesses } if self.state.may_go(node.slot, witnesses));
        let has_effect = self.state.apply(entry.index, &command);
        if was_up.contains(self.me.slot) != self.state.up().contains(self.me.slot) {
            self.measurements.clocks().faults.note_declaration();
        }
        self.note_registration();
        match command {
            Command::ChangeInSync(changes) => {
                self.note_given_back(entry.index, &changes);
                // Proposals that clients wait for are handled at once.
                if self.supervisor.is_awaited() {
                    self.supervise_at = Instant::ZERO;
                }
            }
            // Entries from before this process has joined may be days old, and are no news for its log.
            _ if self.is_joining => {}
            Command::NodeDown { node, .. } if is_planned_stop => {
                out.push(ControlOutput::Event(ControlEvent::NodeStopped { node }));
            }
            Command::NodeDown { node, .. } if was_up.contains(node.slot) => {
                out.push(ControlOutput::Event(ControlEvent::NodeDown { node }));
            }
            Command::NodeUp { node } => out.push(ControlOutput::Event(ControlEvent::NodeUp { node })),
            Command::Found { .. } => out.push(ControlOutput::Event(ControlEvent::Kept(KeptEvent::Nothing))),
            Command::NodeDown { .. }
            | Command::SetRoster { .. }
            | Command::Recover { .. }
            | Command::AcceptLoss
            | Command::Promise(_)
            | Command::SetForce(_)
            | Command::NoteJournals { .. }
            | Command::Revive(_)
            | Command::Stopping { .. }
            | Command::StoppingClientless { .. } => {}
            Command::Resume { found, .. } => {
                out.push(ControlOutput::Event(ControlEvent::Kept(KeptEvent::Resumed(found))))
            }
            Command::Restore(restoration) | Command::RestoreWithLastSets(restoration, _)
                if !restoration.origin.may_lack_writes =>
            {
                out.push(ControlOutput::Event(ControlEvent::Kept(KeptEvent::Resumed(restoration.found))))
            }
            // If writes may be missing, the control core reports the founding, together with the age of the data.
            Command::Restore(_) | Command::RestoreWithLastSets(..) => {}
            Command::SetLayout(_) => {
                let layout = Arc::clone(self.state.layout());
                out.extend(has_effect.then_some(ControlOutput::Event(ControlEvent::LayoutChanged { layout })));
            }
            // A founding passes through earlier levels on its way to the cluster's.
            Command::RaiseLevel { .. } if self.state.settings().is_none() => {}
            Command::RaiseLevel { to } => out.push(ControlOutput::Event(ControlEvent::LevelRaised { to })),
        }
    }

    fn on_restore(&mut self, snapshot: &Snapshot) {
        self.changed = true;
        let state: ControlState = codec::decode(&snapshot.state).expect("a snapshot was validated");
        assert_eq!(state.applied(), snapshot.index, "a validated snapshot holds the state at its index");
        self.state = state;
        self.note_registration();
    }

    fn note_registration(&mut self) {
        self.is_joining &= self.state.node(self.me.slot).node != Some(self.me);
    }

    /// Logs the leader once a term, as soon as it has committed an entry of that term.
    fn maybe_announce_leader(&mut self, now: Instant, out: &mut Vec<ControlOutput>) {
        let Some(leader) = self.raft.leader() else { return };
        let committed = self.raft.commit_index();
        let is_own_term = self.raft.entry(committed).is_some_and(|entry| entry.term == self.raft.term());
        if self.announced >= self.raft.term() || !is_own_term || self.state.settings().is_none() || self.is_joining {
            return;
        }
        self.announced = self.raft.term();
        let mut up = self.state.up();
        // The log says only a moment later that the previous leader is down.
        if let Some(previous) = self.announced_leader.replace(leader.slot)
            && self.silent_voters(now, self.raft.timing().down).contains(previous)
        {
            up.remove(previous);
        }
        let up = up.with(leader.slot).len();
        out.push(ControlOutput::Event(ControlEvent::Leader { leader, term: self.raft.term(), up }));
    }

    fn maybe_compact(&mut self) {
        if self.raft.log_length() > LOG_ENTRIES_MAX {
            let mut bytes = Vec::new();
            codec::encode_into(&self.state, &mut bytes).expect("the control state encodes");
            self.raft.compact(self.state.applied(), Blob::from(bytes));
        }
    }

    fn maybe_gossip(&mut self, now: Instant, load: &LoadWatch, pulses: &mut PulseOutbox) {
        // Tell all peers at once when this node's fullness changes, because it decides which copies and writes they
        // send here.
        let is_news = load.fullness() != self.fullness_told;
        if now < self.gossip_at && !is_news {
            return;
        }
        self.gossip_at = now + GOSSIP_EVERY;
        self.fullness_told = load.fullness();
        // Nodes without a vote are still registered and get gossip.
        let mut peers = self.raft.membership().all_members();
        peers.extend(self.state.nodes().iter().filter_map(|entry| entry.node));
        // A node that was away for long may know only dead members. It tries every node that it has heard of.
        if self.raft.leader().is_none() {
            peers.extend(self.gossip.nodes());
        }
        peers.retain(|peer| *peer != self.me && !is_placeholder(*peer));
        if peers.is_empty() {
            return;
        }
        let nth = self.rng.below(peers.len() as u64) as usize;
        let entries = self.gossip.entries_to_tell(now, self.entry(now, load));
        for (_, &to) in peers.iter().enumerate().filter(|(place, _)| is_news || *place == nth) {
            pulses.push(self.cluster, to, PulseMessage::Gossip(entries.clone()));
            pulses.push(self.cluster, to, PulseMessage::Report(self.measurements.report(now, to)));
        }
    }

    /// What this node reports about itself.
    fn entry(&self, now: Instant, load: &LoadWatch) -> GossipEntry {
        GossipEntry {
            slot: self.me.slot,
            incarnation: self.me.incarnation,
            kind: node_kind(self.raft.role()),
            term: self.raft.term(),
            last_index: self.raft.last_index(),
            commit_index: self.raft.commit_index(),
            keys: load.load().keys,
            memory_kib: kib(load.load().memory_bytes),
            fullness: load.fullness(),
            filling: load.filling(),
            stalled_ms: u32::try_from(self.measurements.stalled(now).as_millis()).unwrap_or(u32::MAX),
            verified_s: load.load().verified_s(now),
            damage: load.load().damage(),
            held: self.held_back.clone(),
            peers: self.measurements.peer_reports(now),
            age: Duration::ZERO,
        }
    }

    /// Whether this process should start over, because it has waited too long for a leader. A founding needs every
    /// process to be without a cluster, so a member that waited for ever would block it.
    ///
    /// A process may only do so if it can't break a promise or lose data by it. That holds for learners and for
    /// founders that are still in term 0, unless they may have the last copy of a partition. It also holds for a
    /// founder whose cluster can never be founded.
    fn waits_in_vain(&mut self, now: Instant) -> bool {
        let has_promised = self.raft.role() != RaftRole::Learner && self.raft.term() > Term::ZERO;
        if has_promised && !self.is_left_with_nothing() || self.may_hold_the_last_copy() {
            self.reborn_at = Instant::FAR;
        } else if self.raft.leader().is_some() || self.reborn_at == Instant::FAR {
            self.reborn_at = now + LEADER_AWAITED_FOR + self.rng.duration(LEADER_AWAITED_FOR);
        }
        now >= self.reborn_at
    }

    /// Whether no proposal waits for a decision, as far as this node knows.
    pub(super) fn is_at_rest(&self) -> bool {
        self.supervisor.is_at_rest() && self.raft.last_index() == self.state.applied()
    }

    pub(super) fn check_invariants(&self) {
        self.state.check_invariants();
        self.raft.check_invariants();
        assert!(self.has_applied_in_order(), "applied {} before it was committed", self.state.applied());
    }

    /// Whether all applied entries are committed.
    pub(super) fn has_applied_in_order(&self) -> bool {
        self.state.applied() <= self.raft.commit_index()
    }
}

impl Liveness for Member {
    fn silent_voters(&self, now: Instant, time: Duration) -> SlotSet {
        let is_silent = |slot: &Slot| self.measurements.heard_at(*slot).is_none_or(|at| now.since(at) >= time);
        let voters = self.raft.membership().voters.iter().map(|node| node.slot);
        voters.filter(is_silent).collect::<SlotSet>().without(self.me.slot)
    }

    fn should_make_way_for_kept_files(&self, now: Instant, options: &Options) -> bool {
        self.is_leader() && self.are_last_copies_kept(now, options, stopping::ENDED_AFTER)
    }
}

/// The role of a node in gossip.
pub(super) const fn node_kind(role: RaftRole) -> NodeKind {
    match role {
        RaftRole::Learner => NodeKind::Learner,
        RaftRole::Follower => NodeKind::Follower,
        RaftRole::PreCandidate | RaftRole::Candidate => NodeKind::Candidate,
        RaftRole::Leader => NodeKind::Leader,
    }
}

fn raft_options(options: &Options, me: NodeId) -> RaftOptions {
    RaftOptions { me, timing: options.timing, append_bytes_max: APPEND_BYTES_MAX, vote_resend: VOTE_RESEND }
}

// ---- lease grants ---------------------------------------------------------------------------------------------------
// Granting leases, and noting those of nodes that have given partitions back.

impl Member {
    /// The lease to send to `to`, if that node is up and healthy, no pending entry replaces it, and this leader may
    /// grant leases.
    fn grant(&mut self, now: Instant, to: NodeId) -> Option<LeaseGrant> {
        let entry = self.state.node(to.slot);
        let is_up = entry.node == Some(to) && entry.up && !self.supervisor.is_being_replaced(to, &self.state);
        // A node that gets too little CPU time keeps its lease if the cluster can't do without it. Slow reads are
        // better than none.
        let is_to_go = self.measurements.lags(now, to, &self.raft.timing())
            || self.measurements.starves(to) && self.state.spares(to.slot, self.state.up());
        let is_withheld = self.withholds_leases() || is_to_go;
        if !self.raft.is_ready_leader() || !is_up || is_withheld {
            return None;
        }
        self.granter.grant(to, self.raft.quorum_contact()?, &self.raft.lease_timing(), entry.up_since)
    }

    /// Notes how long the leases of former primaries may last. The entry at `index` has just given their partitions
    /// away. Leases granted from now on count only after their holder has applied it.
    fn note_given_back(&mut self, index: LogIndex, changes: &[InSyncChange]) {
        for change in changes.iter().filter(|change| change.give_to.is_some()) {
            let record = self.state.table().get(change.partition.index());
            if record.is_some_and(|record| record.epoch.0 == index.0) {
                let from = change.proposer;
                let own = if from == self.me { self.leases.ends_at() } else { Instant::ZERO };
                let reads_until = self.granter.ends_at(from.slot).max(own);
                self.supervisor.handle_given_back(from.slot, Epoch(index.0), reads_until);
            }
        }
    }
}

// ---- adaptive timeouts ----------------------------------------------------------------------------------------------
// Adapting the timeouts to slow machines and links. Each node first waits longer by itself. The leader then commits
// longer timeouts for all nodes, or steps down if it is the slow one.

impl Member {
    /// Updates the measurements and this node's own timeouts. The leader also adapts the timeouts of the whole cluster.
    fn adapt_timeouts(&mut self, now: Instant, options: &Options, out: &mut Vec<ControlOutput>) {
        if !self.measurements.handle_input(now) {
            return;
        }
        let extended = self.measurements.weigh(now, &options.timing, &self.raft.membership().voters);
        if options.timing_adapts {
            self.raft.extend_timeouts(extended);
        }
        self.maybe_change_timing(now, options, out);
        self.maybe_resign(now, out);
    }

    /// On the leader: proposes other timeouts for the cluster, if they are needed. Only one change is under way at a
    /// time.
    fn maybe_change_timing(&mut self, now: Instant, options: &Options, out: &mut Vec<ControlOutput>) {
        let (agreed, is_committed) = self.raft.agreed_timing();
        if !self.raft.is_ready_leader() {
            return self.measurements.restart_wait();
        }
        if !is_committed {
            return;
        }
        let (timing, because_of) = match options.timing_adapts {
            true => match self.measurements.common_need(now, &options.timing, &agreed) {
                Some(need) => (need.timing, (need.cause != Cause::None).then_some((need.of, need.cause))),
                None => return,
            },
            // An earlier leader with other settings may have changed the timeouts. Go back to the configured ones.
            false => (options.timing, None),
        };
        if timing != agreed && self.raft.propose_timing(now, timing).is_ok() {
            let (before, now) = (agreed.election, timing.election);
            out.push(ControlOutput::Event(ControlEvent::TimingChanges { because_of, before, now }));
        }
    }

    /// Steps down if this leader's workers hang, or if it gets too little CPU time, and a healthy node can take over.
    /// Such a leader answers clients late or not at all.
    fn maybe_resign(&mut self, now: Instant, out: &mut Vec<ControlOutput>) {
        let timing = self.raft.timing();
        let starves = self.measurements.starves(self.me);
        if !self.is_leader() || !starves && !self.measurements.hangs(now, self.me, &timing) {
            return;
        }
        let could_lead = |node: &NodeId| {
            let acked_at = self.raft.peer_acked_at(*node);
            acked_at.is_some_and(|at| now.since(at) <= timing.down) && !self.measurements.falters(now, *node, &timing)
        };
        if self.raft.membership().voters.iter().any(could_lead) {
            self.raft.resign(now);
            out.push(ControlOutput::Event(match self.measurements.late_percent(now, self.me).filter(|_| starves) {
                Some(late_percent) => ControlEvent::LeaderStarves { late_percent },
                None => ControlEvent::LeaderHangs { stalled_for: self.measurements.stalled(now) },
            }));
        }
    }
}

// ---- non-members ----------------------------------------------------------------------------------------------------
// Messages from processes that aren't members: new ones that announce themselves, and removed ones that don't know of
// their removal.
//
// ```text
// n1, removed while it was cut off; all nodes that it knew are gone   n2, added later
//   │ no leader for 3 s: announcement to every slot ────────────────▶   │
//   │ ◀──────────── announcement to this incarnation: the same cluster  │
//   │ gossip ───────────────────────────────────────────────────────▶   │ leads, and knows that n1 was removed
//   │ ◀─────────────────────────────────────────────────────── Removed  │
// ```

/// How long a member hears no leader before it announces itself to all configured addresses. Elections take a fraction
/// of this.
const CALLS_AFTER: Duration = Duration::from_secs(3);
/// How often the member repeats that announcement.
const CALL_EVERY: Duration = Duration::from_secs(1);

impl Member {
    /// Handles an announcement.
    ///
    /// - A process without a cluster gets this node's announcement, and the leader lets it in.
    /// - A member that addresses whichever process is in this slot (`to_slot`) is searching for its cluster. It gets
    ///   this node's announcement.
    /// - A member that answers this node's search gets gossip, if this node has no leader or the generations differ.
    ///   That way the leader hears of this node.
    pub(super) fn handle_announcement(
        &mut self,
        now: Instant,
        from: NodeId,
        to_slot: bool,
        announcement: Announcement,
        load: &LoadWatch,
        out: &mut PulseOutbox,
    ) {
        match announcement {
            Announcement::Member { cluster, generation } if !to_slot => {
                // If the generations differ, the answer to the gossip tells the earlier one that it is over.
                let is_searching = self.raft.leader().is_none() || generation != self.generation;
                if cluster == self.cluster && is_searching {
                    let entries = self.gossip.entries_to_tell(now, self.entry(now, load));
                    out.push(self.cluster, from, PulseMessage::Gossip(entries));
                }
            }
            Announcement::Member { .. } => {
                out.push(ClusterId::NONE, from, PulseMessage::Announce(self.announcement()));
            }
            Announcement::Blank { .. } | Announcement::Accepted { .. } => {
                out.push(ClusterId::NONE, from, PulseMessage::Announce(self.announcement()));
                self.supervisor.handle_announced(now, from);
                self.restarts.note_announced(now, from);
            }
        }
    }

    /// Whether this founder can never have a leader, and loses nothing by starting over: it has applied no founding
    /// command, and at least half of the founders have restarted.
    fn is_left_with_nothing(&self) -> bool {
        let members = self.raft.membership();
        // A new process stops announcing itself once it is let in. So also look for it in the membership: among the
        // learners, or in a joint change of voters that is stuck halfway.
        let is_replaced = |founder: NodeId| {
            let is_successor = |node: &NodeId| node.slot == founder.slot && *node != founder;
            members.learners.iter().any(is_successor)
                || !members.voters.contains(&founder) && members.voters.iter().any(is_successor)
        };
        let is_left = |founder: NodeId| {
            !is_placeholder(founder) && !self.supervisor.has_successor(founder) && !is_replaced(founder)
        };
        self.state.settings().is_none() && !members.is_quorum(is_left)
    }

    /// Announces this node to all configured addresses if it has heard no leader for long, because all nodes that it
    /// knew may be gone. With a leader, it calls the nodes that have been down for long: such a node may be alive, and
    /// an operator may have made it begin a generation or a cluster of its own.
    fn maybe_call(&mut self, now: Instant, options: &Options, out: &mut PulseOutbox) {
        let configured = SlotSet::first(options.slots);
        let absent = configured.difference(self.state.up());
        let seeks_rivals = options.speaks.has(Feature::Succession) && self.state.settings().is_some();
        let called = if self.raft.leader().is_none() || self.state.recovery().is_some() && !absent.is_empty() {
            configured
        } else if forbids(Rule::MembersCallAbsentNodes, seeks_rivals) {
            absent
        } else {
            SlotSet::EMPTY
        };
        if called.is_empty() {
            self.call_at = now + CALLS_AFTER;
        } else if now >= self.call_at {
            self.call_at = now + CALL_EVERY;
            for slot in called.without(self.me.slot).iter() {
                let any_process = NodeId::new(slot, Incarnation::default());
                out.push(ClusterId::NONE, any_process, PulseMessage::Announce(self.announcement()));
            }
        }
    }

    /// Whether `message` comes from a node that isn't a member but acts like one: it campaigns or gossips.
    pub(super) fn is_from_non_member(&self, from: NodeId, message: &PulseMessage) -> bool {
        (campaigns(message) || matches!(message, PulseMessage::Gossip(_))) && !self.raft.membership().contains(from)
    }

    /// Answers a node that isn't a member. `message` is `None` if the sender's generation is over.
    ///
    /// - The leader lets the sender in as a learner if it is still registered, and otherwise tells it that it was
    ///   removed.
    /// - Other nodes answer a candidate with gossip, which names the leader.
    pub(super) fn handle_non_member(
        &mut self,
        now: Instant,
        from: NodeId,
        message: Option<&PulseMessage>,
        load: &LoadWatch,
        out: &mut PulseOutbox,
    ) {
        if self.raft.membership().contains(from) {
            return;
        }
        let is_led = self.raft.leader().is_some_and(|leader| leader != self.me);
        if self.raft.is_ready_leader() && self.raft.quorum_contact().is_some() {
            if self.state.node(from.slot).node == Some(from) {
                self.supervisor.handle_joiner(now, from);
            } else {
                out.push(self.cluster, from, PulseMessage::Removed);
            }
        } else if is_led && message.is_some_and(campaigns) {
            let entries = self.gossip.entries_to_tell(now, self.entry(now, load));
            out.push(self.cluster, from, PulseMessage::Gossip(entries));
        }
    }
}

fn campaigns(message: &PulseMessage) -> bool {
    matches!(message, PulseMessage::Raft(PreVote { .. } | Vote { .. }))
}
