//! A whole node in one thread: the control core and the shards, connected to each other.
//!
//! Simulator, tests and benchmarks run nodes like this. The runtime connects the same parts with threads and locks. In
//! both cases [`Destination`] says which part gets a message.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_collections::StringSink;
use jumpgate_commands::run::Outcome;
use jumpgate_commands::source::{Found, Halt, Query};
use jumpgate_types::api::{AdminReport, AdminRequest, Error, FeedCursor, FeedEvent, FeedPart, Key, Request, Response};
#[cfg(any(test, feature = "sim"))]
use jumpgate_types::base::Rng;
use jumpgate_types::base::{Instant, MemorySettings, NodeId, Options, PartitionId, RequestId, Seq, ShardId, Slot};
use jumpgate_types::codec::datagram::Datagram;
use jumpgate_types::codec::{CodecError, Envelope, Keyring};
use jumpgate_types::redis::{Delivery, TopicCount};

use super::message::{NodeMessage, PeerMessage, PulseMessage};
use super::{
    ControlCore, ControlEvent, ControlOutput, HostAction, Load, Path, ShardCore, ShardOutput, Submitted, Turn, TurnId,
    View,
};
use crate::journal::{Copies, Disk, Files, Journal, Shards, Survivor};
use crate::keep::{Folder, KeptData, KeptError, Offer, Reader, Writer};
use crate::placement::Layout;
use crate::replica::KeptCopy;
#[cfg(any(test, feature = "sim"))]
use crate::replica::Replica;

/// The most rounds in which the control core and the shards exchange outputs after one input. A dozen are enough; more
/// than this is a bug.
const ROUNDS_MAX: u32 = 1000;

/// The part of a node that gets a message of the stream plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// The control core.
    Control,
    /// One shard.
    Shard(ShardId),
    /// All shards.
    EveryShard,
}

impl Destination {
    /// The part that gets `message`, in a node of `shards` shards.
    #[must_use]
    pub const fn of(message: &PeerMessage, shards: u16) -> Self {
        match message {
            PeerMessage::Control(_) => Self::Control,
            PeerMessage::Shard(partition, _) => Self::Shard(ShardId::of(*partition, shards)),
            PeerMessage::EveryShard(_) => Self::EveryShard,
            PeerMessage::Answer(id, _) => Self::Shard(ShardCore::of_request(*id, shards)),
        }
    }

    /// The shard that takes a client's request, in a node of `shards` shards. Before a cluster is known, the first
    /// shard takes all requests, and passes them on later.
    #[must_use]
    pub fn of_request(request: &Request, view: &View, shards: u16) -> ShardId {
        request.operation.key().map_or(ShardId(0), |key| Self::of_key(key, view, shards))
    }

    /// The shard that has `key`.
    #[must_use]
    pub fn of_key(key: &Key, view: &View, shards: u16) -> ShardId {
        view.partition_of(key.as_bytes()).map_or(ShardId(0), |partition| ShardId::of(partition, shards))
    }
}

/// The outputs of a node.
#[derive(Clone, Debug)]
pub enum NodeOutput {
    /// Send this to the slot's pulse address.
    Datagram {
        /// The receiver's slot.
        to: Slot,
        /// The whole datagram.
        bytes: Vec<u8>,
    },
    /// Send this over the stream plane.
    Message {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// The answer to a request that wasn't answered in the call.
    Reply {
        /// The shard that got the request.
        shard: ShardId,
        /// The request's number in that shard.
        request: RequestId,
        /// The answer.
        result: Result<Response, Error>,
    },
    /// A committed change, for this node's viewers.
    FeedEvent {
        /// The change.
        event: FeedEvent,
        /// The cursor of a viewer that has seen this change and everything before.
        cursor: Arc<str>,
    },
    /// All nodes send their changes here from now on.
    FeedLive,
    /// Changes are missing. Disconnect the viewers of this node.
    FeedCut,
    /// A part of the changes that a returning viewer has missed.
    FeedPart {
        /// The request's number.
        request: RequestId,
        /// The part.
        result: Result<FeedPart, Error>,
    },
    /// For this node's subscribers.
    Delivery(Delivery),
    /// Execute this with [`Node::handle_turn_query`] and [`Node::handle_turn_end`].
    Turn(Box<Turn>),
    /// An event for operators.
    Event(ControlEvent),
    /// The answer to an operator's request.
    Admin {
        /// The number that came with the request.
        ticket: u64,
        /// What was done or would be done, or the reason for a refusal.
        result: Result<AdminReport, Error>,
    },
}

/// One node.
#[derive(Debug)]
pub struct Node {
    control: ControlCore,
    shards: Vec<ShardCore>,
    options: Arc<Options>,
    outputs: VecDeque<NodeOutput>,
    /// When the newest lease ends.
    lease_until: Instant,
    /// Draws the delay after which each shard learns of a new view or lease; `None` for no delay.
    #[cfg(any(test, feature = "sim"))]
    lag: Option<Rng>,
    /// How many of a million messages to other nodes meet a full queue.
    #[cfg(any(test, feature = "sim"))]
    crowding: u32,
    /// When each shard learns of a new view or lease, unless it acts earlier; [`Instant::FAR`] if it knows.
    hears_at: Vec<Instant>,
    /// Draws the time for which a shard gathers writes after a request; `None` if it sends them at once.
    #[cfg(any(test, feature = "sim"))]
    gathering: Option<Rng>,
    /// Until when each shard gathers writes; [`Instant::FAR`] if it doesn't.
    gathers_until: Vec<Instant>,
}

/// The longest delay before a shard learns of a new view.
#[cfg(any(test, feature = "sim"))]
const LAG_MAX: std::time::Duration = std::time::Duration::from_micros(500);
/// The longest time for which a shard gathers writes.
#[cfg(any(test, feature = "sim"))]
const GATHERED_FOR_MAX: std::time::Duration = std::time::Duration::from_millis(2);

impl Node {
    /// A process that has just started.
    #[must_use]
    pub fn new(options: Options, now: Instant) -> Self {
        let shared = Arc::new(options.clone());
        let shards = (0..options.shards).map(|shard| ShardCore::new(ShardId(shard), Arc::clone(&shared))).collect();
        let control = ControlCore::new(options, now);
        let hears_at = vec![Instant::FAR; usize::from(shared.shards)];
        let mut node = Self {
            control,
            shards,
            options: shared,
            outputs: VecDeque::new(),
            lease_until: Instant::ZERO,
            #[cfg(any(test, feature = "sim"))]
            lag: None,
            #[cfg(any(test, feature = "sim"))]
            crowding: 0,
            #[cfg(any(test, feature = "sim"))]
            gathering: None,
            gathers_until: hears_at.clone(),
            hears_at,
        };
        node.drain(now);
        node
    }

    /// Delays new views for each shard by itself, as if each had a thread of its own.
    #[cfg(any(test, feature = "sim"))]
    pub fn stagger(&mut self, rng: Rng) {
        self.lag = Some(rng);
    }

    /// Lets shards gather writes for a moment before they send them, as in a busy process. Any input may come meanwhile.
    #[cfg(any(test, feature = "sim"))]
    pub fn gather(&mut self, rng: Rng) {
        self.gathering = Some(rng);
    }

    /// Lets the replicas that it opens do long work in steps of a few records.
    #[cfg(any(test, feature = "sim"))]
    pub fn shrink_steps(&mut self) {
        self.shards.iter_mut().for_each(|shard| shard.has_tiny_steps = true);
    }

    /// Gives each shard an interpreter for short scripts.
    #[cfg(any(test, feature = "sim"))]
    pub fn set_interpreters(&mut self, mut new: impl FnMut() -> Box<dyn super::ShortInterpreter>) {
        self.shards.iter_mut().for_each(|shard| shard.set_interpreter(new()));
    }

    /// From now on, this many of a million messages to other nodes meet a full queue.
    #[cfg(any(test, feature = "sim"))]
    pub const fn crowd(&mut self, per_million: u32) {
        self.crowding = per_million;
    }

    /// Whether the queue is full for the next message to another node.
    #[cfg(any(test, feature = "sim"))]
    fn is_crowded(&mut self) -> bool {
        self.crowding > 0 && self.lag.as_mut().is_some_and(|rng| rng.chance(self.crowding))
    }

    #[cfg(not(any(test, feature = "sim")))]
    #[expect(clippy::unused_self, reason = "only the simulator crowds a node of this kind")]
    const fn is_crowded(&self) -> bool {
        false
    }

    /// Sets the valid secrets.
    pub fn handle_keyring(&mut self, keyring: Arc<Keyring>) {
        self.control.handle_keyring(keyring);
    }

    /// Takes the layout in this node's file.
    pub fn handle_layout(&mut self, layout: Layout) {
        self.control.handle_layout(layout);
    }

    /// Handles a datagram from the socket.
    pub fn handle_datagram(&mut self, now: Instant, bytes: &[u8]) {
        self.handle_decoded(now, self.control.decode(bytes));
    }

    /// Like [`Node::handle_datagram`], with the result of [`ControlCore::decode`], for callers that look at the
    /// content.
    pub fn handle_decoded(&mut self, now: Instant, decoded: Result<Datagram<Vec<PulseMessage>>, CodecError>) {
        self.control.handle_decoded(now, decoded);
        self.drain(now);
    }

    /// Handles one message. `envelope` comes from its frame.
    pub fn handle_message(&mut self, now: Instant, envelope: &Envelope, message: PeerMessage) {
        match message {
            PeerMessage::Control(message) => self.control.handle_message(now, envelope, *message),
            message if self.control.shard_view().accept(envelope).is_ok() => {
                self.tell_shards_of(now, envelope.from, message)
            }
            _ => return,
        }
        self.drain(now);
    }

    /// Handles a client's request. A later answer has the returned shard and number.
    pub fn handle_request(&mut self, now: Instant, request: Request) -> (ShardId, Submitted) {
        self.handle_request_by(now, Path::Configured, request)
    }

    /// See [`ShardCore::handle_request_by`].
    pub fn handle_request_by(&mut self, now: Instant, path: Path, request: Request) -> (ShardId, Submitted) {
        let shard = Destination::of_request(&request, self.control.shard_view(), self.options.shards);
        let submitted = self.shard(now, shard).handle_request_by(now, path, request);
        #[cfg(any(test, feature = "sim"))]
        if let Some(rng) = self.gathering.as_mut().filter(|_| self.shards[shard.index()].has_gathered()) {
            let until = &mut self.gathers_until[shard.index()];
            *until = (*until).min(now + rng.duration(GATHERED_FOR_MAX));
        }
        self.drain(now);
        (shard, submitted)
    }

    /// See [`ShardCore::read_strings`]. It also stops before a key of another shard than the first key's.
    pub fn read_strings(&mut self, now: Instant, keys: &[Key], sink: &mut StringSink<'_>) -> usize {
        let Some(first) = keys.first() else { return 0 };
        let shard = Destination::of_key(first, self.control.shard_view(), self.options.shards);
        let count = self.shard(now, shard).read_strings(now, keys, sink);
        self.drain(now);
        count
    }

    /// See [`ShardCore::handle_turn_query`].
    ///
    /// # Errors
    /// If the turn is over, or the record is damaged.
    pub fn handle_turn_query(&mut self, now: Instant, id: TurnId, query: Query) -> Result<Found, Halt> {
        let found = self.shard(now, ShardId::of(id.partition, self.options.shards)).handle_turn_query(id, query);
        self.drain(now);
        found
    }

    /// See [`ShardCore::handle_turn_end`].
    pub fn handle_turn_end(&mut self, now: Instant, id: TurnId, result: Result<Outcome, Halt>) {
        self.shard(now, ShardId::of(id.partition, self.options.shards)).handle_turn_end(now, id, result);
        self.drain(now);
    }

    /// Notes that the slowest worker of this node made progress at `at`. Without such calls, the workers count as
    /// healthy.
    pub fn handle_progress(&mut self, now: Instant, at: Instant) {
        self.control.handle_progress(now, at);
        self.drain(now);
    }

    /// Notes the time of day, which may have been set since the process started.
    pub fn handle_time_of_day(&mut self, now: Instant, unix_micros: u64) {
        self.shards.iter_mut().for_each(|shard| shard.handle_time_of_day(now, unix_micros));
        self.drain(now);
    }

    /// Takes other limits and rules of memory.
    pub fn handle_memory_settings(&mut self, now: Instant, settings: &MemorySettings) {
        self.options = Arc::new(self.options.with_memory_settings(settings));
        self.control.handle_memory_settings(settings);
        for shard in self.shard_ids() {
            self.shard(now, shard).handle_memory_settings(now, settings);
        }
        self.drain(now);
    }

    /// Notes the load of this node. The caller passes [`Node::load`] a few times a second.
    pub fn handle_load(&mut self, now: Instant, load: Load) {
        self.control.handle_load(now, load);
        self.drain(now);
    }

    /// Notes the resident size of this node's process.
    pub fn handle_resident(&mut self, now: Instant, resident: super::Resident) {
        self.control.handle_resident(now, resident);
        if self.control.spare_memory().is_some_and(|spare| spare.is_needed) {
            self.shards.iter_mut().for_each(|shard| shard.trim_history(now));
        }
        self.drain(now);
    }

    /// One step of a defragmentation in each shard, in which every block moves.
    #[cfg(any(test, feature = "sim"))]
    pub fn defragment(&mut self, work: usize) {
        for shard in &mut self.shards {
            shard.defragment(&mut jumpgate_types::base::Mover::new(&|_| true, work));
        }
    }

    /// Handles an operator's request. The answer is a [`NodeOutput::Admin`].
    pub fn handle_admin(&mut self, now: Instant, ticket: u64, request: &AdminRequest) {
        self.control.handle_admin(now, ticket, request);
        self.drain(now);
    }

    /// Begins to stop this process. A [`NodeOutput::Admin`] says when it may end, or why it can't.
    pub fn handle_stop(&mut self, now: Instant, ticket: u64) {
        self.control.handle_stop(now, ticket);
        self.drain(now);
    }

    /// The process was told to stop. A [`HostAction::Exit`] says when and how it ends.
    pub fn handle_signal(&mut self, now: Instant) {
        self.control.handle_signal(now);
        self.drain(now);
    }

    /// See [`ControlCore::handle_clientless_signal`].
    pub fn handle_clientless_signal(&mut self, now: Instant) {
        self.control.handle_clientless_signal(now);
        self.drain(now);
    }

    /// See [`ControlCore::handle_late_client`].
    pub fn handle_late_client(&mut self, now: Instant) {
        self.control.handle_late_client(now);
        self.drain(now);
    }

    /// The next order to the process, until there is none. Take them before [`Node::poll_output`].
    pub fn poll_action(&mut self) -> Option<HostAction> {
        self.control.poll_action()
    }

    /// Gives a kept copy to its shard, before there is a cluster.
    pub fn give_kept(&mut self, now: Instant, partition: PartitionId, copy: KeptCopy) {
        self.shard(now, ShardId::of(partition, self.options.shards)).give_kept(partition, copy);
    }

    /// Drops the copies from [`Node::give_kept`].
    pub fn drop_given(&mut self) {
        self.shards.iter_mut().for_each(ShardCore::drop_given);
    }

    /// Reports the files that this process has found in its folder. Call [`Node::give_kept`] for their copies first.
    pub fn handle_folder(&mut self, now: Instant, folder: Folder) {
        self.control.handle_folder(now, folder);
        self.drain(now);
    }

    /// Like [`Node::handle_folder`], for a process with a journal.
    pub fn handle_files(&mut self, now: Instant, files: Files) {
        self.control.handle_files(now, files);
        self.drain(now);
    }

    /// Does a step of this node's `journal`. See [`Journal::step`].
    pub fn step_journal(&mut self, now: Instant, unix_ms: u64, journal: &mut Journal, disk: &mut dyn Disk) -> Instant {
        let briefing = self.control.briefing(now);
        let due = journal.step(now, unix_ms, &briefing, &mut ShardsAt { node: self, now }, disk);
        self.control.handle_disk(journal.report().clone());
        if self.control.has_sync_work() {
            self.control.handle_timeout(now);
        }
        self.drain(now);
        due
    }

    /// See [`ControlCore::handle_sync_waiter`].
    pub fn handle_sync_waiter(&mut self, now: Instant, since: Instant) {
        self.control.handle_sync_waiter(now, since);
        self.drain(now);
    }

    /// See [`ControlCore::take_news_for_journal`].
    pub fn take_news_for_journal(&mut self) -> bool {
        self.control.take_news_for_journal()
    }

    /// See [`ControlCore::take_news_for_clients`].
    pub fn take_news_for_clients(&mut self) -> bool {
        self.control.take_news_for_clients()
    }

    /// Closes this node's `journal`. See [`Journal::close`].
    pub fn close_journal(&mut self, now: Instant, unix_ms: u64, journal: Journal, disk: &mut dyn Disk) -> bool {
        let briefing = self.control.briefing(now);
        journal.close(now, unix_ms, &briefing, &mut ShardsAt { node: self, now }, disk)
    }

    /// Ends this process: it sends and acknowledges nothing more. Returns the bytes of its kept file, or `None` if it
    /// belongs to no founded cluster.
    pub fn handle_end(&mut self, now: Instant, unix_ms: u64) -> Option<Vec<u8>> {
        let offer = self.control.handle_end(now);
        self.drain(now);
        let offer = offer?;
        // Give every shard the last view, which says that the process has ended.
        self.shard_ids().for_each(|shard| _ = self.shard(now, shard));
        Some(self.write_kept_file(now, unix_ms, offer))
    }

    /// Like [`Node::handle_end`], for [`HostAction::OfferMemory`]. Returns the copies themselves.
    pub fn end_as_survivor(&mut self, now: Instant) -> Option<Survivor> {
        let offer = self.control.handle_end(now);
        self.drain(now);
        let (mut offer, mut copies) = (offer?, std::collections::BTreeMap::new());
        for shard in self.shard_ids() {
            let shard = self.shard(now, shard);
            for (partition, last) in shard.kept().collect::<Vec<_>>() {
                offer.copies[partition.index()] = Some(last);
                copies.extend(shard.take_kept(partition).map(|copy| (partition, copy)));
            }
        }
        Some(Survivor { offer, level: self.control.view().level, copies })
    }

    /// The bytes of a kept file with `offer` and the shards' copies.
    fn write_kept_file(&mut self, now: Instant, unix_ms: u64, mut offer: Offer) -> Vec<u8> {
        offer.copies = vec![None; offer.holders.len()];
        for (partition, last) in self.shards.iter().flat_map(ShardCore::kept) {
            offer.copies[partition.index()] = Some(last);
        }
        let options = self.control.options();
        let writer = Writer::begin_at(self.control.view().level, Vec::new(), &options.cluster_name, &offer, unix_ms);
        let written = writer.and_then(|mut writer| {
            for partition in (0..offer.copies.len()).map(|number| PartitionId(number as u16)) {
                if let Some(copy) = self.shards[ShardId::of(partition, options.shards).index()].take_kept(partition) {
                    writer.copy(now, partition, &copy)?;
                }
            }
            writer.end()
        });
        written.expect("memory takes what is written to it")
    }

    /// Gives the copies in a kept `file` to their shards, and returns the file's offer.
    fn read_kept_file(&mut self, now: Instant, unix_ms: u64, file: &[u8]) -> Result<Offer, KeptError> {
        let options = self.control.options();
        let mut reader = Reader::begin(file, &options.cluster_name)?;
        let elapsed = Duration::from_millis(unix_ms.saturating_sub(reader.unix_ms()));
        while let Some((partition, copy)) = reader.next_copy(now, elapsed)? {
            self.shards[ShardId::of(partition, options.shards).index()].give_kept(partition, copy);
        }
        Ok(reader.offer().clone())
    }

    /// Gives a process that has just started the `file` that it has kept.
    ///
    /// # Errors
    /// If the file can't be used.
    pub fn handle_kept(&mut self, now: Instant, unix_ms: u64, file: &[u8]) -> Result<(), KeptError> {
        let found = self.read_kept_file(now, unix_ms, file);
        if found.is_err() {
            self.drop_given();
        }
        let (data, result) = match found {
            Ok(offer) => (KeptData::Offer(Box::new(offer)), Ok(())),
            Err(error) => (KeptData::Unusable, Err(error)),
        };
        self.control.handle_kept(data);
        result
    }

    /// Tells whether this node has viewers of the feed.
    pub fn handle_feed_wanted(&mut self, now: Instant, wanted: bool) {
        self.shard(now, ShardId(0)).handle_feed_wanted(now, wanted);
        self.drain(now);
    }

    /// See [`ShardCore::handle_subscriptions`].
    pub fn handle_subscriptions(&mut self, now: Instant, counts: Vec<TopicCount>, wants_key_events: bool) {
        self.shard(now, ShardId(0)).handle_subscriptions(now, counts, wants_key_events);
        self.drain(now);
    }

    /// See [`ShardCore::handle_catch_up`].
    pub fn handle_catch_up(&mut self, now: Instant, partition: PartitionId, seq: Seq) -> bool {
        let has_caught_up = self.shard(now, ShardId(0)).handle_catch_up(partition, seq);
        self.drain(now);
        has_caught_up
    }

    /// The cursor of a viewer of this node that has seen everything so far.
    #[must_use]
    pub fn feed_cursor(&self) -> Arc<str> {
        self.shards[0].feed_cursor()
    }

    /// Collects what a viewer with `cursor` has missed. The answer is a [`NodeOutput::FeedPart`] with the returned
    /// number.
    pub fn handle_feed_since(
        &mut self,
        now: Instant,
        cursor: &FeedCursor,
        remaining: Vec<u64>,
        wait: std::time::Duration,
    ) -> RequestId {
        let id = self.shard(now, ShardId(0)).handle_feed_since(now, cursor, remaining, wait);
        self.drain(now);
        id
    }

    /// See [`ShardCore::handle_broken_stream`].
    pub fn handle_broken_stream(&mut self, now: Instant, slot: Slot) {
        for shard in self.shard_ids() {
            self.shard(now, shard).handle_broken_stream(now, slot);
        }
        self.drain(now);
    }

    /// Handles the passing of time.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.control.poll_timeout() <= now {
            self.control.handle_timeout(now);
        }
        for shard in self.shard_ids() {
            if self.hears_at[shard.index()] <= now {
                self.shard(now, shard);
            }
            if self.shards[shard.index()].poll_timeout() <= now {
                self.shard(now, shard).handle_timeout(now);
            }
        }
        self.drain(now);
    }

    /// When [`Node::handle_timeout`] is due next.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        let shards = self.shards.iter().map(ShardCore::poll_timeout).chain(self.hears_at.iter().copied());
        shards.chain(self.gathers_until.iter().copied()).fold(self.control.poll_timeout(), Instant::min)
    }

    /// The next output, until there is none.
    pub fn poll_output(&mut self) -> Option<NodeOutput> {
        self.outputs.pop_front()
    }

    /// Whether no change of an in-sync set is planned here or waits for a decision, as far as this node knows.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        self.control.is_at_rest() && self.shards.iter().all(ShardCore::is_at_rest)
    }

    /// Damages the copy of `partition`, for tests. The shard's memory accounting follows the change.
    #[cfg(any(test, feature = "sim"))]
    pub fn harm(&mut self, now: Instant, partition: PartitionId, act: impl FnOnce(&mut Replica)) {
        let shard = ShardId::of(partition, self.options.shards);
        self.shard(now, shard).harm(now, partition, act);
        self.drain(now);
    }

    /// The load of all shards.
    #[must_use]
    pub fn load(&self) -> Load {
        self.shards.iter().map(ShardCore::load).reduce(Load::and).unwrap_or_default()
    }

    /// The control core.
    #[must_use]
    pub const fn control(&self) -> &ControlCore {
        &self.control
    }

    /// The shards.
    #[must_use]
    pub fn shards(&self) -> &[ShardCore] {
        &self.shards
    }

    /// The latest view.
    #[must_use]
    pub const fn view(&self) -> &Arc<View> {
        self.control.view()
    }

    fn shard_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.options.shards).map(ShardId)
    }

    /// The shard, with the newest view and lease. The runtime does the same before a shard acts.
    fn shard(&mut self, now: Instant, shard: ShardId) -> &mut ShardCore {
        let all_bytes: u64 = self.shards.iter().map(ShardCore::memory_bytes).sum();
        let core = &mut self.shards[shard.index()];
        core.handle_neighbours(all_bytes - core.memory_bytes());
        self.hears_at[shard.index()] = Instant::FAR;
        core.catch_up_with(now, self.control.shard_view(), self.lease_until);
        core
    }

    /// Schedules the shards to learn of a new view or lease.
    fn tell_shards(&mut self, now: Instant) {
        for shard in self.shard_ids() {
            let known = self.hears_at[shard.index()];
            self.hears_at[shard.index()] = known.min(now);
            #[cfg(any(test, feature = "sim"))]
            if let Some(rng) = &mut self.lag {
                self.hears_at[shard.index()] = known.min(now + rng.duration(LAG_MAX));
                continue;
            }
            self.shard(now, shard);
        }
    }

    /// Carries outputs between the parts until there are none. A leader that can decide alone answers its own shards in
    /// the same call, so this takes several rounds. Panics if it never ends.
    fn drain(&mut self, now: Instant) {
        for round in 0.. {
            assert!(round < ROUNDS_MAX, "{}: its parts answer each other without end", self.control.me());
            let mut carried = false;
            while let Some(output) = self.control.poll_output() {
                carried = true;
                self.on_control_output(now, output);
            }
            for index in 0..self.shards.len() {
                if self.gathers_until[index] <= now {
                    self.gathers_until[index] = Instant::FAR;
                }
                while let Some(output) = match self.gathers_until[index] {
                    Instant::FAR => self.shards[index].poll_output(),
                    _ => self.shards[index].poll_output_and_gather(),
                } {
                    carried = true;
                    self.on_shard_output(now, ShardId(index as u16), output);
                }
            }
            if !carried {
                return;
            }
        }
    }

    fn on_control_output(&mut self, now: Instant, output: ControlOutput) {
        match output {
            ControlOutput::Datagram { to, bytes } => self.outputs.push_back(NodeOutput::Datagram { to, bytes }),
            // The message meets a simulated full queue and is dropped. Its sender repeats it.
            ControlOutput::Stream { .. } if self.is_crowded() => {}
            ControlOutput::Stream { to, message } => {
                self.outputs.push_back(NodeOutput::Message { to, message: PeerMessage::Control(Box::new(message)) });
            }
            ControlOutput::View(_) => self.tell_shards(now),
            ControlOutput::Lease(until) => {
                self.lease_until = until;
                self.tell_shards(now);
            }
            // A `Node` has no connections that it could open again.
            ControlOutput::Reachable(_) => {}
            ControlOutput::Event(event) => self.outputs.push_back(NodeOutput::Event(event)),
            ControlOutput::Admin { ticket, result } => self.outputs.push_back(NodeOutput::Admin { ticket, result }),
        }
    }

    fn on_shard_output(&mut self, now: Instant, shard: ShardId, output: ShardOutput) {
        match output {
            ShardOutput::Peer { to, message, until } if self.is_crowded() => {
                self.shard(now, shard).handle_unsent(to, message, until);
            }
            ShardOutput::Peer { to, message, .. } => self.outputs.push_back(NodeOutput::Message { to, message }),
            ShardOutput::EveryShard(message) => self.tell_every_shard(now, self.control.me(), &message),
            ShardOutput::OtherShard(message) => self.tell_shards_of(now, self.control.me(), message),
            ShardOutput::Reply { request, result } => {
                self.outputs.push_back(NodeOutput::Reply { shard, request, result });
            }
            ShardOutput::Event { event, cursor } => self.outputs.push_back(NodeOutput::FeedEvent { event, cursor }),
            ShardOutput::FeedLive => self.outputs.push_back(NodeOutput::FeedLive),
            ShardOutput::FeedCut => self.outputs.push_back(NodeOutput::FeedCut),
            ShardOutput::FeedPart { request, result } => {
                self.outputs.push_back(NodeOutput::FeedPart { request, result });
            }
            ShardOutput::Delivery(delivery) => self.outputs.push_back(NodeOutput::Delivery(delivery)),
            ShardOutput::Published(_, publication) => {
                self.outputs.push_back(NodeOutput::Delivery(Delivery::Publication(publication)));
            }
            // Only a gateway begins a census, or has a time limit of its own.
            ShardOutput::Census { .. } | ShardOutput::Extended(_) => {}
            ShardOutput::Turn(turn) => self.outputs.push_back(NodeOutput::Turn(turn)),
            ShardOutput::Notice(event) => self.outputs.push_back(NodeOutput::Event(event)),
            ShardOutput::Garbage(garbage) => drop(garbage),
            ShardOutput::Propose(change) => self.control.handle_proposals(now, vec![change]),
        }
    }

    /// Hands a message to the shards that it is for.
    fn tell_shards_of(&mut self, now: Instant, from: NodeId, message: PeerMessage) {
        match (Destination::of(&message, self.options.shards), message) {
            (Destination::Shard(shard), PeerMessage::Shard(partition, message)) => {
                self.shard(now, shard).handle_message(now, from, partition, message);
            }
            (Destination::Shard(shard), PeerMessage::Answer(id, answer)) => {
                self.shard(now, shard).handle_answer(now, from, id, answer);
            }
            (_, PeerMessage::EveryShard(message)) => self.tell_every_shard(now, from, &message),
            (destination, message) => unreachable!("{message:?} is for {destination:?}"),
        }
    }

    fn tell_every_shard(&mut self, now: Instant, from: NodeId, message: &NodeMessage) {
        for shard in self.shard_ids() {
            self.shard(now, shard).handle_node_message(now, from, message.clone());
        }
    }
}

/// The shards of a node at one instant.
struct ShardsAt<'a> {
    node: &'a mut Node,
    now: Instant,
}

impl Shards for ShardsAt<'_> {
    fn with(&mut self, shard: ShardId, act: &mut dyn FnMut(&mut dyn Copies)) {
        act(self.node.shard(self.now, shard));
    }
}
