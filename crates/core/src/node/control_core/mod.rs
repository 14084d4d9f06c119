//! The control core: one node's part in consensus, membership, failure detection and leases.
//!
//! ```text
//! datagram ──▶ envelope checked ──▶ Bootstrap (no cluster yet)        ──▶ announcements
//!                              └──▶ Member: Raft, leases, gossip       ──▶ heartbeats, votes, grants, gossip
//! committed entry ──▶ ControlState ──▶ View ──▶ shards
//! leader, every half heartbeat ──▶ Supervisor: NodeDown, NodeUp, learners, joint changes, in-sync changes
//! ```
//!
//! With secrets ([`ControlCore::handle_keyring`]), it refuses unsigned datagrams and repeated ones. A process without a
//! cluster doesn't know the incarnations of the others. So its first datagram is addressed to a slot only, and could be
//! a recording from before the receiver started. Such a *hello* changes nothing at the receiver. Only the answer
//! counts, and what follows it:
//!
//! ```text
//! n1, just started                                n2
//!   │ hello, to the slot of n2 ────────────────▶   │ (changes nothing)
//!   │ ◀──── announcement, to this incarnation of n1
//!   │ announcement, to this incarnation of n2 ──▶  │ (proves that n1 knows a secret now)
//! ```
//!
//! Invariants:
//! - Except for announcements and readable copies, a core acts only on messages from its own cluster and generation, to its own
//!   incarnation.
//! - A process without a cluster, or a learner, is in no quorum.

mod departure;
mod layout;
mod recovery;
mod releases;
mod status;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use departure::Departure;
use jumpgate_types::api::{AdminAction, AdminReport, AdminRequest, Error};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{
    ChangeNumber, ClusterId, Feature, Generation, InSyncChange, Incarnation, Instant, Level, MemorySettings, NodeId,
    Options, PartitionRecord, Rng, Slot, SlotSet,
};
use jumpgate_types::codec::datagram::{self, Datagram};
use jumpgate_types::codec::{CodecError, Envelope, Keyring, NameHash};
use layout::LayoutWatch;

use super::datagrams::{PulseOutbox, ReplayGuard};
use super::health::adaptive_timeouts::longest_lease;
use super::health::measurements::Measurements;
use super::load::LoadWatch;
use super::member::{ADMIN_REQUESTS_MAX, Member, PendingRequest, slots_of};
use super::message::{ControlMessage, PulseMessage};
use super::room::RoomWatch;
use super::{ControlEvent, ControlOutput, Load, Resident, Shortage, SpareMemory, View};
use crate::control::Releases;
use crate::control::{ControlState, FillingReport, Fullness, GossipView, HeldBackReport, Settings};
use crate::journal::{Holdings, LoadedCopy};
use crate::placement::{KeyPlaces, PartitionSet, PlacementMap};
use crate::raft::Raft;
use crate::recovery::founding::{Announcement, Bootstrap, BootstrapOutput, KnownFiles, found_without, is_placeholder};
use crate::recovery::{HostAction, Message, Pulse, Recovery};

/// The control core of one node.
#[derive(Debug)]
pub struct ControlCore {
    options: Options,
    name: NameHash,
    me: NodeId,
    phase: Phase,
    founding: FoundingRequests,
    pulses: PulseOutbox,
    replays: ReplayGuard,
    releases: Arc<Releases>,
    recovery: Recovery,
    layouts: LayoutWatch,
    /// The stop that a signal has begun.
    departure: Option<Departure>,
    actions: VecDeque<HostAction>,
    /// When this node next announces its release and levels.
    tells_levels_at: Instant,
    /// Whether this node has logged that its program is too old for the cluster.
    is_too_old: bool,
    outputs: VecDeque<ControlOutput>,
    view: Arc<View>,
    shard_view: Arc<View>,
    lease_told: Instant,
    load: LoadWatch,
    room: RoomWatch,
    /// Whether a node has reported its memory since the last view.
    has_news_of_memory: bool,
    /// Whether recovery has asked for a new view.
    is_view_outdated: bool,
    rejected: BTreeMap<&'static str, u64>,
    rejected_messages: BTreeMap<&'static str, u64>,
    rng: Rng,
}

#[derive(Debug)]
enum Phase {
    /// The process knows no cluster. It tries to found one, or waits until a leader lets it in.
    Bootstrapping(Box<Bootstrap>),
    Member(Box<Member>),
    /// The node has left its cluster and sends nothing, until its process exits or has loaded its files again.
    Ended,
}

/// A datagram that passed the checks.
enum Admitted {
    /// Messages to act on.
    Pulses(Envelope, Vec<PulseMessage>),
    /// The sender asks for an answer that names its incarnation.
    Hello(NodeId),
}

impl ControlCore {
    /// A process that has just started and knows no cluster.
    #[must_use]
    pub fn new(options: Options, now: Instant) -> Self {
        let mut rng = Rng::new(options.seed);
        let me = options.me;
        let name = NameHash::of(&options.cluster_name);
        let bootstrap = Bootstrap::new(me, options.slots, &options.cluster_name, now, rng.fork());
        let view = Arc::new(View { me, peers: vec![None; options.slots], ..View::default() });
        Self {
            name,
            me,
            phase: Phase::Bootstrapping(Box::new(bootstrap)),
            founding: FoundingRequests::default(),
            pulses: PulseOutbox::new(name),
            replays: ReplayGuard::new(options.slots),
            releases: Arc::default(),
            recovery: Recovery::new(now, longest_lease(&options.timing)),
            layouts: LayoutWatch::default(),
            departure: None,
            actions: VecDeque::new(),
            tells_levels_at: now,
            is_too_old: false,
            outputs: VecDeque::from([ControlOutput::View(Arc::clone(&view))]),
            shard_view: Arc::clone(&view),
            view,
            lease_told: Instant::ZERO,
            load: LoadWatch::default(),
            room: RoomWatch::new(options.slots),
            has_news_of_memory: false,
            is_view_outdated: false,
            rejected: BTreeMap::new(),
            rejected_messages: BTreeMap::new(),
            rng,
            options,
        }
    }

    // ---- inputs ------------------------------------------------------------------------------------------------

    /// Handles a datagram from the socket.
    pub fn handle_datagram(&mut self, now: Instant, bytes: &[u8]) {
        self.handle_decoded(now, self.decode(bytes));
    }

    /// Checks and decodes a datagram.
    ///
    /// # Errors
    /// As for [`datagram::decode`].
    pub fn decode(&self, bytes: &[u8]) -> Result<Datagram<Vec<PulseMessage>>, CodecError> {
        let datagram: Datagram<Vec<PulseMessage>> = datagram::decode(bytes, self.name, &self.pulses.keyring)?;
        if datagram.payload.iter().any(|message| message.level() > self.options.speaks) {
            return Err(CodecError::Malformed("it names a variant that does not exist"));
        }
        Ok(datagram)
    }

    /// Handles the result of [`ControlCore::decode`].
    pub fn handle_decoded(&mut self, now: Instant, decoded: Result<Datagram<Vec<PulseMessage>>, CodecError>) {
        let admitted = decoded.map_err(|error| error.reason()).and_then(|datagram| self.admit(datagram));
        match admitted {
            Ok(Admitted::Pulses(envelope, messages)) => {
                for message in messages {
                    match self.check_envelope(now, &envelope, matches!(message, PulseMessage::Raft(_))) {
                        Ok(()) => self.on_pulse(now, &envelope, message),
                        Err(reason) => self.reject(reason),
                    }
                }
            }
            Ok(Admitted::Hello(from)) => self.on_hello(now, from),
            // A rejected datagram has no other effect, so a flood of them costs little.
            Err(reason) => return self.reject(reason),
        }
        self.advance(now);
    }

    /// Sets the valid secrets. The first one signs, and each of them verifies. Without secrets, nothing is signed and
    /// signed datagrams are refused.
    pub fn handle_keyring(&mut self, keyring: Arc<Keyring>) {
        self.pulses.keyring = keyring;
    }

    /// Handles a control message of the stream plane. `envelope` comes from its frame.
    pub fn handle_message(&mut self, now: Instant, envelope: &Envelope, message: ControlMessage) {
        if let ControlMessage::Readable(told) = message {
            // Its sender's cluster doesn't matter, and must not draw this process in.
            if envelope.to == self.me && self.concerns_me(&Envelope { cluster: ClusterId::NONE, ..*envelope }).is_ok() {
                self.on_recovery_message(now, envelope.from, Message::Readable(told));
            }
            return;
        }
        let is_raft = matches!(message, ControlMessage::Raft(_));
        let taken = self.check_envelope(now, envelope, is_raft).and_then(|()| {
            self.member().filter(|member| member.cluster() == envelope.cluster).ok_or("outside")?;
            self.on_message(now, envelope.from, message)
        });
        if let Err(reason) = taken {
            *self.rejected_messages.entry(reason).or_default() += 1;
        }
        self.advance(now);
    }

    /// Takes proposals of this node's own primaries.
    pub fn handle_proposals(&mut self, now: Instant, changes: Vec<InSyncChange>) {
        if let Phase::Member(member) = &mut self.phase {
            let mut out = Vec::new();
            member.handle_proposals(now, changes, &mut out);
            self.outputs.extend(out);
        }
        self.advance(now);
    }

    /// Handles an operator's request. The answer is a [`ControlOutput::Admin`] with the same `ticket`, now or later.
    pub fn handle_admin(&mut self, now: Instant, ticket: u64, request: &AdminRequest) {
        if let AdminAction::InitForce { without } = &request.action
            && let Some(report) =
                self.with_recovery(now, |recovery, facts, out| recovery.give_way(facts, without, request.dry_run, out))
        {
            self.outputs.push_back(ControlOutput::Admin { ticket, result: Ok(report) });
            return self.advance(now);
        }
        let mut out = Vec::new();
        let mut plan = None;
        if request.action == AdminAction::AcceptLoss {
            plan = self.recovery.plan_accepted_loss(&self.facts(now), |partition| self.view.server_of(partition));
        }
        match &mut self.phase {
            Phase::Member(member) => match plan {
                Some(plan) => member.handle_accepted_loss(now, ticket, plan, request.dry_run, &mut out),
                None => member.handle_admin(now, &self.options, ticket, request, &mut out),
            },
            Phase::Bootstrapping(bootstrap) => {
                let files = self.recovery.known_files(now);
                out.extend(self.founding.handle(now, &self.options, files, bootstrap, ticket, request));
            }
            Phase::Ended => {
                let result = Err(Error::NoQuorum("this node is shutting down".to_owned()));
                out.push(ControlOutput::Admin { ticket, result });
            }
        }
        self.outputs.extend(out);
        self.advance(now);
    }

    /// Begins to stop this process. A [`ControlOutput::Admin`] says when it may end, or why it can't.
    pub fn handle_stop(&mut self, now: Instant, ticket: u64) {
        match &mut self.phase {
            Phase::Member(member) => member.handle_stop(now, ticket),
            Phase::Bootstrapping(_) | Phase::Ended => {
                self.outputs.push_back(ControlOutput::Admin { ticket, result: Ok(AdminReport::default()) });
            }
        }
        self.advance(now);
    }

    /// Takes other limits and rules of memory. The next [`Self::handle_load`] judges by them.
    pub fn handle_memory_settings(&mut self, settings: &MemorySettings) {
        self.options = self.options.with_memory_settings(settings);
        self.load.handle_new_limit();
    }

    /// Notes the load of this node's tables, for the status of all nodes.
    pub fn handle_load(&mut self, now: Instant, load: Load) {
        self.has_news_of_memory = true;
        self.load.hide_tightness(
            !self.view.level.has(Feature::FillingTightNodes) && !self.view.filled && self.view.has_all_nodes(),
        );
        self.view.elsewhere_bytes.store(load.elsewhere_bytes, Ordering::Relaxed);
        let event = self.load.handle(now, load, self.view.memory_bytes_max(&self.options), self.options.when_full);
        self.outputs.extend(event.map(ControlOutput::Event));
    }

    /// Notes the resident size of this node's process. Call it about every 50 ms, after [`Self::handle_load`].
    pub fn handle_resident(&mut self, now: Instant, resident: Resident) {
        self.has_news_of_memory = true;
        self.outputs
            .extend(self.room.handle_resident(now, resident, self.options.evicts_any()).map(ControlOutput::Event));
        self.load.handle_process(self.room.fullness(), self.options.evicts_any());
        let others = self.view.up.without(self.me.slot);
        let sizes = Vec::from_iter(others.iter().map(|slot| (slot, self.most_data_bytes(SlotSet::EMPTY.with(slot)))));
        self.room.handle_peer_data(sizes.into_iter());
        self.advance(now);
    }

    /// The memory that this node's data leaves to its clients; `None` before the first [`Self::handle_resident`].
    #[must_use]
    pub fn spare_memory(&self) -> Option<SpareMemory> {
        self.room.spare(&self.view, self.load.load().memory_bytes, self.most_data_bytes(self.view.up))
    }

    /// The most data that one of the nodes in `slots` has reported.
    fn most_data_bytes(&self, slots: SlotSet) -> u64 {
        let others = self.gossip().into_iter().flat_map(|gossip| slots.iter().filter_map(|slot| gossip.entry(slot)));
        // The data of a process that has ended is counted with the nodes that have taken it over.
        let current =
            others.filter(|(it, _)| self.view.registered(it.slot) == Some(NodeId::new(it.slot, it.incarnation)));
        u64::from(current.map(|(entry, _)| entry.memory_kib).max().unwrap_or_default()) << 10
    }

    /// Whether this node is full by its resident size.
    #[must_use]
    pub fn is_near_real_limit(&self) -> bool {
        self.room.fullness() >= Fullness::Full
    }

    /// Notes that the slowest worker of this node made progress at `at`. The pulse has its own thread, so it goes on
    /// when workers hang. A runtime that never calls this counts as healthy.
    pub fn handle_progress(&mut self, now: Instant, at: Instant) {
        if let Phase::Member(member) = &mut self.phase {
            member.handle_progress(now, at);
        }
    }

    /// Handles the passing of time. It may be called at any time.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.with_recovery(now, Recovery::handle_timeout);
        match &mut self.phase {
            Phase::Bootstrapping(bootstrap) => bootstrap.handle_timeout(now),
            Phase::Member(member) => member.handle_timeout(now),
            Phase::Ended => {}
        }
        self.advance(now);
    }

    /// When [`ControlCore::handle_timeout`] is due next.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        let own = match &self.phase {
            Phase::Bootstrapping(bootstrap) => bootstrap.poll_timeout().min(self.founding.deadline()),
            Phase::Member(member) => member.poll_timeout(),
            Phase::Ended => Instant::FAR,
        };
        let own = own.min(self.recovery.sync_rounds().poll_timeout());
        own.min(self.tells_levels_at).min(self.departure.as_ref().map_or(Instant::FAR, Departure::looks_at))
    }

    /// The next output, until there is none.
    pub fn poll_output(&mut self) -> Option<ControlOutput> {
        self.outputs.pop_front()
    }

    // ---- read access -------------------------------------------------------------------------------------------

    /// The Raft machine; `None` without a cluster.
    #[must_use]
    pub fn raft(&self) -> Option<&Raft> {
        self.member().map(Member::raft)
    }

    /// The state that the log has produced; `None` without a cluster.
    #[must_use]
    pub fn state(&self) -> Option<&ControlState> {
        self.member().map(Member::state)
    }

    /// The other nodes' reports about themselves; `None` without a cluster.
    #[must_use]
    pub fn gossip(&self) -> Option<&GossipView> {
        self.member().map(Member::gossip)
    }

    /// The nodes that the leader keeps out of the in-sync sets, and when it said so ([`Instant::FAR`]: just now).
    pub(super) fn held(&self) -> Option<(&[HeldBackReport], Instant)> {
        self.member().and_then(Member::held)
    }

    /// Processes that want to join and are too old for the cluster.
    pub(super) fn refused(&self, now: Instant) -> Vec<NodeId> {
        self.member().map_or_else(Vec::new, |member| member.refused(now))
    }

    /// This node's measurements of its own delays and of its links to the others.
    pub(super) fn measurements(&self) -> Option<&Measurements> {
        self.member().map(Member::measurements)
    }

    /// The identity of this process.
    #[must_use]
    pub const fn me(&self) -> NodeId {
        self.me
    }

    /// The latest view.
    #[must_use]
    pub const fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// The view that the shards go by. Unlike [`Self::view`], it may let a process without a cluster answer degraded reads.
    #[must_use]
    pub const fn shard_view(&self) -> &Arc<View> {
        &self.shard_view
    }

    /// Whether no proposal waits for a decision, as far as this node knows.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        self.member().is_some_and(Member::is_at_rest)
    }

    /// The options.
    #[must_use]
    pub const fn options(&self) -> &Options {
        &self.options
    }

    /// The load of this node's tables.
    #[must_use]
    pub const fn load(&self) -> Load {
        self.load.load()
    }

    /// The progress of the learners that this node fills.
    pub(super) fn filling(&self) -> Option<FillingReport> {
        self.load.filling()
    }

    /// The number of refused datagrams, or messages in them, by reason.
    #[must_use]
    pub const fn rejected(&self) -> &BTreeMap<&'static str, u64> {
        &self.rejected
    }

    /// The number of refused control messages of the stream plane, by reason.
    #[must_use]
    pub const fn rejected_messages(&self) -> &BTreeMap<&'static str, u64> {
        &self.rejected_messages
    }

    /// Panics if the core contradicts itself.
    pub fn check_invariants(&self) {
        if let Some(member) = self.member() {
            member.check_invariants();
        }
    }

    fn member(&self) -> Option<&Member> {
        match &self.phase {
            Phase::Member(member) => Some(member),
            Phase::Bootstrapping(_) | Phase::Ended => None,
        }
    }

    // ---- decisions ---------------------------------------------------------------------------------------------

    /// Refuses replays if secrets are in use, and separates hellos from other datagrams.
    fn admit(&mut self, datagram: Datagram<Vec<PulseMessage>>) -> Result<Admitted, &'static str> {
        let Datagram { envelope, sequence, payload } = datagram;
        if !self.pulses.keyring.is_empty() {
            self.concerns_me(&envelope)?;
            let is_hello = envelope.to.incarnation == Incarnation::default();
            // A hello may come from an ended incarnation, which must not replace the live one.
            let is_checked = !is_hello || self.replays.knows(envelope.from);
            if forbids(Rule::DatagramsCountOnce, is_checked && !self.replays.accept(envelope.from, sequence)) {
                return Err("replayed");
            }
            if is_hello {
                return Ok(Admitted::Hello(envelope.from));
            }
        }
        Ok(Admitted::Pulses(envelope, payload))
    }

    /// Checks that a message is for this process, its cluster and its generation.
    ///
    /// The check also changes the phase: only members address a process by its incarnation and with a cluster id, so a
    /// process without a cluster that gets such a message was let in, and becomes a learner of that cluster, unless that
    /// is a rival of its files. So does a member that gets a message of a later generation, unless that is a rival of its own.
    fn check_envelope(&mut self, now: Instant, envelope: &Envelope, is_raft: bool) -> Result<(), &'static str> {
        self.concerns_me(envelope)?;
        let Envelope { cluster, generation, from, .. } = *envelope;
        if cluster == ClusterId::NONE {
            return Ok(());
        }
        if let Phase::Bootstrapping(bootstrap) = &mut self.phase
            && is_enforced(Rule::FoundersStayVoters)
            && matches!(bootstrap.announcement(), Announcement::Accepted { cluster: accepted, .. } if accepted == cluster)
        {
            // Another founder's first message has overtaken its announcement. As a learner this process would have no vote.
            bootstrap.handle_announcement(now, from, Announcement::Member { cluster, generation });
            self.drain_bootstrap(now);
            self.concerns_me(envelope)?;
        }
        if matches!(self.phase, Phase::Bootstrapping(_))
            && !self.recovery.may_join(&self.facts(now), from, cluster, generation)
        {
            return Err("other_cluster");
        }
        if self.member().is_some_and(|member| member.generation() < generation)
            && !self.with_recovery(now, |recovery, facts, _| recovery.may_follow(facts, from, generation, is_raft))
        {
            return Err("other_generation");
        }
        let (requests, holds) = match &mut self.phase {
            Phase::Member(member) if forbids(Rule::MessagesNameGeneration, member.generation() > generation) => {
                // The sender has missed a forced recovery.
                member.handle_non_member(now, from, None, &self.load, &mut self.pulses);
                return Err("other_generation");
            }
            Phase::Member(member) if member.generation() >= generation => return Ok(()),
            // The survivors of a lost majority call this node into their new generation. It keeps its data.
            Phase::Member(member) => (member.take_requests(), member.may_hold_the_last_copy()),
            Phase::Bootstrapping(_) | Phase::Ended => (self.founding.take(), false),
        };
        let rng = self.rng.fork();
        let mut called = Member::learner(&self.options, self.me, cluster, generation, now, rng);
        called.keep_requests(requests);
        called.keep_holding(holds);
        called.keep_reports(&self.recovery);
        self.phase = Phase::Member(Box::new(called));
        Ok(())
    }

    /// Checks the sender's slot, the receiver and the cluster of an envelope. The error is the reason as metrics name
    /// it.
    fn concerns_me(&self, envelope: &Envelope) -> Result<(), &'static str> {
        let Envelope { cluster, from, to, .. } = *envelope;
        if matches!(self.phase, Phase::Ended) {
            return Err("ended");
        }
        if to.slot != self.me.slot {
            return Err("other_slot");
        }
        if from.slot == self.me.slot || from.slot.index() >= self.options.slots {
            return Err("impossible_sender");
        }
        if cluster == ClusterId::NONE {
            let to_slot = to.incarnation == Incarnation::default();
            return if to_slot || to == self.me { Ok(()) } else { Err("other_incarnation") };
        }
        if forbids(Rule::MessagesNameIncarnation, to != self.me) {
            return Err("other_incarnation");
        }
        match &self.phase {
            Phase::Member(member) if member.cluster() != cluster => Err("other_cluster"),
            Phase::Member(_) | Phase::Bootstrapping(_) | Phase::Ended => Ok(()),
        }
    }

    /// Answers a hello, and remembers nothing about it.
    fn on_hello(&mut self, now: Instant, from: NodeId) {
        let announcement = match &self.phase {
            Phase::Bootstrapping(bootstrap) => bootstrap.announcement(),
            Phase::Member(member) => member.announcement(),
            Phase::Ended => return,
        };
        self.pulses.push(ClusterId::NONE, from, PulseMessage::Announce(announcement));
        // A member of another cluster sends only hellos.
        if let Some(claim) = self.recovery.claim_for(&self.facts(now), from) {
            self.pulses.push(ClusterId::NONE, from, claim.into());
        }
    }

    /// Handles a control message from inside the cluster. The error is the reason for a refusal, as metrics name it.
    fn on_message(&mut self, now: Instant, from: NodeId, message: ControlMessage) -> Result<(), &'static str> {
        let message = match message {
            ControlMessage::Layout(report) => return self.on_layout_report(from, *report),
            ControlMessage::AskJournal { at, clock_ms, has_journal } => {
                Message::AskJournal { at, clock_ms, has_journal }
            }
            ControlMessage::JournalNote(note) => Message::JournalNote(note),
            ControlMessage::Spares(report) => Message::Spares(report),
            ControlMessage::SyncJournal { at } => Message::SyncJournal { at },
            ControlMessage::JournalSynced { asked_at, partitions } => Message::JournalSynced { asked_at, partitions },
            message => {
                let Phase::Member(member) = &mut self.phase else { return Ok(()) };
                let mut out = Vec::new();
                let taken = member.handle_message(now, &self.options, from, message, &mut out);
                self.outputs.extend(out);
                return taken;
            }
        };
        self.on_recovery_message(now, from, message);
        Ok(())
    }

    fn on_recovery_message(&mut self, now: Instant, from: NodeId, message: Message) {
        self.with_recovery(now, |recovery, facts, out| recovery.handle_message(facts, from, message, out));
    }

    fn on_pulse(&mut self, now: Instant, envelope: &Envelope, message: PulseMessage) {
        let from = envelope.from;
        let is_outside = envelope.cluster == ClusterId::NONE;
        match message {
            PulseMessage::Speaks(levels) => return self.on_supported_levels(now, from, levels),
            PulseMessage::Folder(note) => return self.recovery.handle_pulse(now, from, Pulse::Folder(note)),
            PulseMessage::Standing(standing) => {
                return self.recovery.handle_pulse(now, from, Pulse::Standing(standing));
            }
            PulseMessage::Hearing(hearing) => return self.recovery.handle_pulse(now, from, Pulse::Hearing(hearing)),
            PulseMessage::Claim(claim) => return self.recovery.handle_pulse(now, from, Pulse::Claim(claim)),
            PulseMessage::Outsiders(slots) => return self.recovery.handle_pulse(now, from, Pulse::Outsiders(slots)),
            PulseMessage::Side(claim) => return self.recovery.handle_pulse(now, from, Pulse::Side(claim)),
            PulseMessage::Announce(announcement) if is_outside => {
                self.with_recovery(now, |recovery, facts, out| {
                    recovery.handle_announcement(facts, from, announcement, out)
                });
                let is_searching = !matches!(announcement, Announcement::Member { .. });
                if is_searching && self.recovery.keeps_out(&self.facts(now), from) {
                    self.on_hello(now, from);
                    return self.tell_levels(now, ClusterId::NONE, from);
                }
            }
            _ => {}
        }
        match (&mut self.phase, message) {
            (Phase::Bootstrapping(bootstrap), PulseMessage::Announce(announcement)) if is_outside => {
                bootstrap.handle_announcement(now, from, announcement);
            }
            (Phase::Member(member), PulseMessage::Announce(announcement)) if is_outside => {
                let to_slot = envelope.to.incarnation == Incarnation::default();
                member.handle_announcement(now, from, to_slot, announcement, &self.load, &mut self.pulses);
                self.tell_levels(now, ClusterId::NONE, from);
            }
            (Phase::Member(_), PulseMessage::Room(report)) if !is_outside => {
                if self.view.registered(from.slot) == Some(from) {
                    self.room.handle_report(now, from, report);
                }
            }
            (Phase::Member(member), message) if !is_outside => {
                self.has_news_of_memory |= matches!(message, PulseMessage::Gossip(_));
                if member.is_from_non_member(from, &message) {
                    member.handle_non_member(now, from, Some(&message), &self.load, &mut self.pulses);
                }
                if !member.handle_pulse(now, from, message) {
                    self.reject("announcement_from_inside");
                }
            }
            _ => self.reject("outside"),
        }
    }

    /// Carries out all effects of the last input.
    fn advance(&mut self, now: Instant) {
        self.maybe_tell_room(now);
        self.advance_departure(now);
        self.with_recovery(now, Recovery::advance_founding);
        self.with_recovery(now, Recovery::advance_reads);
        self.drain_bootstrap(now);
        self.outputs.extend(self.founding.expire(now));
        if let Phase::Member(member) = &mut self.phase {
            let mut out = Vec::new();
            member.set_has_rival(!self.recovery.rivals().is_empty());
            let peers = (&self.releases, self.recovery.standings(), &self.layouts.reports);
            let starts_anew = member.advance(now, &self.options, peers, &self.load, &mut self.pulses, &mut out);
            if self.recovery.has_joined_rival(&self.facts(now)) {
                self.start_anew(now);
            }
            // Publish the view before any message. A leader answers reads by its view, so its own shards must know a
            // decision before any other node does.
            if is_enforced(Rule::OwnShardsKnowFirst) {
                self.tell_view(now);
            }
            self.outputs.extend(out);
            if starts_anew {
                self.with_recovery(now, Recovery::leave_cluster);
            }
        }
        self.maybe_tell_levels(now);
        let generation = self.member().map_or(Generation::ZERO, Member::generation);
        let outputs = &mut self.outputs;
        self.pulses.flush(self.me, generation, |to, bytes| outputs.push_back(ControlOutput::Datagram { to, bytes }));
        self.tell_view(now);
        self.with_recovery(now, Recovery::advance_outage);
        self.with_recovery(now, |recovery, facts, out| {
            recovery.advance_journals(facts, out);
            recovery.advance_readiness(facts);
        });
        if self.has_sync_work() {
            self.with_recovery(now, Recovery::advance_sync_rounds);
        }
        self.advance_layout(now);
        let until = self.member().map_or(Instant::ZERO, Member::lease_until);
        if std::mem::replace(&mut self.lease_told, until) != until {
            if let Some(member) = self.member() {
                self.view.clocks.faults.note_lease(now, until, &member.raft().timing());
            }
            self.outputs.push_back(ControlOutput::Lease(until));
        }
        // Raft and the state check their own invariants whenever they change.
        debug_assert!(
            self.member().is_none_or(Member::has_applied_in_order),
            "something is applied before it is committed"
        );
    }

    fn drain_bootstrap(&mut self, now: Instant) {
        while let Phase::Bootstrapping(bootstrap) = &mut self.phase {
            match bootstrap.poll_output() {
                Some(BootstrapOutput::Announce { to, announcement }) => {
                    let any_process = NodeId::new(to, Incarnation::default());
                    self.pulses.push(ClusterId::NONE, any_process, PulseMessage::Announce(announcement));
                    // With secrets, a datagram to a slot is only a hello, and changes nothing at the receiver. So a
                    // peer whose incarnation is known also gets the announcement addressed to that incarnation.
                    if let Some(peer) = bootstrap.heard(now, to).filter(|_| !self.pulses.keyring.is_empty()) {
                        self.pulses.push(ClusterId::NONE, peer, PulseMessage::Announce(announcement));
                    }
                }
                Some(BootstrapOutput::Founded { cluster, founders }) => {
                    let nodes = founders.iter().filter(|founder| !is_placeholder(**founder)).count();
                    self.outputs.push_back(ControlOutput::Event(ControlEvent::Founded { cluster, nodes }));
                    self.recovery.handle_founding(cluster);
                    let rng = self.rng.fork();
                    let mut member = Member::founder(&self.options, self.me, cluster, founders, now, rng);
                    member.keep_requests(self.founding.take());
                    member.keep_reports(&self.recovery);
                    self.phase = Phase::Member(Box::new(member));
                }
                Some(BootstrapOutput::Reborn { me }) => self.take_identity(me),
                None => break,
            }
        }
    }

    /// Leaves the cluster without telling any other node.
    fn fall_silent(&mut self) {
        if let Phase::Member(member) = &mut self.phase {
            self.outputs.extend(member.give_up_requests());
        }
        self.phase = Phase::Ended;
    }

    /// Takes a new incarnation and leaves the cluster.
    fn start_anew(&mut self, now: Instant) {
        let incarnation = Incarnation(self.rng.bits_128());
        if let Phase::Member(member) = &mut self.phase {
            self.outputs.extend(member.give_up_requests());
        }
        self.take_identity(NodeId::new(self.me.slot, incarnation));
        // A process that names no release counts as the first one.
        self.tells_levels_at = now;
        let rng = self.rng.fork();
        self.phase = Phase::Bootstrapping(Box::new(Bootstrap::new(
            self.me,
            self.options.slots,
            &self.options.cluster_name,
            now,
            rng,
        )));
    }

    fn take_identity(&mut self, me: NodeId) {
        self.outputs.push_back(ControlOutput::Event(ControlEvent::Reborn { before: self.me, now: me }));
        self.me = me;
        self.options.me = me;
    }

    fn reject(&mut self, reason: &'static str) {
        *self.rejected.entry(reason).or_default() += 1;
    }
}

// ---- views ----------------------------------------------------------------------------------------------------------
// The views by which this node's shards learn the state of the cluster.

impl ControlCore {
    /// Publishes a new view if anything has changed.
    fn tell_view(&mut self, now: Instant) {
        let is_new_phase =
            self.view.me != self.me || self.view.cluster != self.member().map_or(ClusterId::NONE, Member::cluster);
        let has_changed = match &mut self.phase {
            Phase::Member(member) => std::mem::take(&mut member.changed),
            Phase::Bootstrapping(_) | Phase::Ended => self.view.is_left_out != self.recovery.is_left_out(),
        };
        let has_news = std::mem::take(&mut self.has_news_of_memory);
        let has_changed = has_changed || has_news && self.shortage() != self.view.shortage;
        let is_outdated = std::mem::take(&mut self.is_view_outdated);
        if is_new_phase || has_changed || is_outdated {
            self.with_recovery(now, |recovery, facts, _| recovery.prepare_view(facts));
            let view = Arc::new(self.make_view(now));
            view.clocks.faults.note_view(now, &self.view, &view);
            if view.up != self.view.up {
                self.room.tell_again();
            }
            self.room.retain(|node| view.registered(node.slot) == Some(node));
            let before = std::mem::replace(&mut self.view, view);
            self.with_recovery(now, |recovery, facts, out| recovery.handle_view(facts, &before.facts(now), out));
            self.shard_view = self.make_shard_view();
            self.outputs.push_back(ControlOutput::View(Arc::clone(&self.shard_view)));
        }
    }

    /// Tells the shards and the other nodes how much memory this process has left, if a report is due.
    fn maybe_tell_room(&mut self, now: Instant) {
        let (view, me) = (&self.view, self.me);
        let report = self.room.update(now, view, &self.load.load(), view.memory_limit(&self.options));
        let Some(report) = report.filter(|_| view.level.has(Feature::RoomReports) && view.me == me) else { return };
        for to in view.up.without(me.slot).iter().filter_map(|slot| view.registered(slot)) {
            self.pulses.push(view.cluster, to, PulseMessage::Room(report));
        }
    }

    fn shortage(&self) -> Shortage {
        self.member().map_or_else(Shortage::default, |member| member.shortage(self.load.fullness().level))
    }

    /// The partition of each key. It stays the same for a cluster's whole life, so it is derived once.
    fn key_places(&self, state: &ControlState) -> Option<KeyPlaces> {
        let (hash, partitions) = (state.key_hash(), state.settings()?.partitions);
        let known = self.view.keys.as_ref().filter(|known| known.is_of(hash, partitions));
        Some(known.cloned().unwrap_or_else(|| KeyPlaces::new(hash, partitions)))
    }

    fn make_view(&self, now: Instant) -> View {
        let slots = self.options.slots;
        let carried = self.recovery.carried();
        let Some(member) = self.member() else {
            let has_ended = matches!(self.phase, Phase::Ended);
            let level = if has_ended { self.recovery.ended_at_level() } else { Level::FIRST };
            let is_left_out = self.recovery.is_left_out();
            let peers = vec![None; slots];
            return View { me: self.me, peers, has_ended, is_left_out, level, carried, ..View::default() };
        };
        let state = member.state();
        let leader = member.raft().leader();
        let patience = View::patience(&member.raft().timing());
        let degraded_from = leader.is_none().then(|| self.view.degraded_from.unwrap_or(now + patience));
        let view = View {
            cluster: member.cluster(),
            generation: member.generation(),
            me: self.me,
            peers: member.peers(slots),
            registered: (0..slots).map(|slot| state.node(Slot(slot as u8)).node).collect(),
            up: state.up(),
            stopping: state.stopping(),
            let_go: state.let_go(),
            clientless: state.clientless(),
            shortage: self.shortage(),
            rooms: Arc::clone(self.room.rooms()),
            elsewhere_bytes: Arc::clone(&self.view.elsewhere_bytes),
            loading_bytes: Arc::clone(&self.view.loading_bytes),
            leader,
            degraded_from,
            term: member.raft().term(),
            level: state.level(),
            settings: state.settings(),
            keys: self.key_places(state),
            roster: state.roster(),
            targets: state.targets().clone(),
            applied: state.applied(),
            table: state.table().clone(),
            goes_on: state.recovery().is_some(),
            version_floor: state.origin().map(|origin| origin.version_floor).unwrap_or_default(),
            has_ended: false,
            is_left_out: false,
            filled: self.view.filled && self.view.me == self.me,
            clocks: Arc::clone(member.measurements().clocks()),
            revived: Arc::clone(state.revived()),
            awaited: if self.options.journal_queue_bytes.is_some() {
                self.recovery.awaited(state)
            } else {
                PartitionSet::default()
            },
            carried,
            readers: None,
        };
        let filled = view.filled || view.holds_its_share();
        View { filled, ..view }
    }

    /// The view for the shards and gateways. It differs from the core's own while restarted nodes help with degraded
    /// reads.
    fn make_shard_view(&self) -> Arc<View> {
        let readers = self.recovery.readers().filter(|readers| readers.nodes.get(&self.me.slot) == Some(&self.me));
        if readers.is_none() || self.view.leader.is_some() {
            return Arc::clone(&self.view);
        }
        let view = match (&self.phase, self.recovery.holdings()) {
            (Phase::Member(_), _) if self.view.settings.is_some() => View::clone(&self.view),
            (Phase::Bootstrapping(_), Some(holdings)) => self.view_of_loaded(holdings),
            _ => return Arc::clone(&self.view),
        };
        Arc::new(View { readers: readers.cloned(), ..view })
    }

    /// A view without a cluster in which this process has its whole loaded copies in sync.
    fn view_of_loaded(&self, holdings: &Holdings) -> View {
        let own = SlotSet::EMPTY.with(self.me.slot);
        let partitions = holdings.copies.len() as u16;
        let record = |copy: &Option<LoadedCopy>| PartitionRecord {
            in_sync: if copy.is_some_and(|copy| copy.is_whole) { own } else { SlotSet::EMPTY },
            change: ChangeNumber::ZERO.next(),
            ..PartitionRecord::default()
        };
        View {
            registered: SlotSet::first(self.options.slots)
                .iter()
                .map(|slot| own.contains(slot).then_some(self.me))
                .collect(),
            up: own,
            degraded_from: Some(Instant::ZERO),
            level: holdings.state.level,
            settings: Some(Settings {
                partitions,
                replicas: self.options.replicas,
                min_copies: self.options.min_copies,
            }),
            keys: Some(KeyPlaces::new(holdings.state.offer.key_hash, partitions)),
            targets: PlacementMap::derive(partitions, own, 1),
            table: holdings.copies.iter().map(record).collect(),
            goes_on: true,
            ..View::clone(&self.view)
        }
    }
}

// ---- requests before there is a cluster -----------------------------------------------------------------------------
// Requests of operators to a process that knows no cluster.

/// Requests of `jumpgate init --force` that wait for the founding. This process answers them once it is a member.
#[derive(Debug, Default)]
pub(super) struct FoundingRequests(Vec<PendingRequest>);

impl FoundingRequests {
    /// Handles an operator's request. Returns the answer if it is known at once.
    pub(super) fn handle(
        &mut self,
        now: Instant,
        options: &Options,
        files: KnownFiles,
        bootstrap: &mut Bootstrap,
        ticket: u64,
        request: &AdminRequest,
    ) -> Option<ControlOutput> {
        let planned = match &request.action {
            AdminAction::InitForce { without } => slots_of(options, without)
                .and_then(|missing| found_without(now, options, files, bootstrap, missing, request.dry_run)),
            _ => Err(Error::NoQuorum("this process knows no cluster yet".to_owned())),
        };
        let result = match planned {
            Ok(report) if !request.dry_run && self.0.len() < ADMIN_REQUESTS_MAX => {
                self.0.push(PendingRequest::founding(now, ticket, report));
                return None;
            }
            Ok(_) if !request.dry_run => {
                Err(Error::Busy(format!("{ADMIN_REQUESTS_MAX} requests of operators are waiting")))
            }
            result => result,
        };
        Some(ControlOutput::Admin { ticket, result })
    }

    /// Answers requests that have waited too long.
    fn expire(&mut self, now: Instant) -> impl Iterator<Item = ControlOutput> {
        self.0.extract_if(.., move |request| now >= request.until()).map(PendingRequest::answer_late)
    }

    pub(super) fn deadline(&self) -> Instant {
        self.0.iter().map(PendingRequest::until).min().unwrap_or(Instant::FAR)
    }

    /// Hands the requests over to the member that this process becomes.
    pub(super) fn take(&mut self) -> Vec<PendingRequest> {
        std::mem::take(&mut self.0)
    }
}
