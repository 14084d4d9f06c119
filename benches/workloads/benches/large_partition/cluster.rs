//! Shards of several nodes with one partition, in one thread.
//!
//! Each node has a clock of its own, which advances by the processor time of its inputs. So the figures are those of nodes with
//! a core each, whatever else the machine does. The benchmark plays the control log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use jumpgate_core::control::Settings;
use jumpgate_core::node::message::PeerMessage;
use jumpgate_core::node::{HOLD_WORK_MAX, ShardCore, ShardOutput, Submitted, Turn, View};
use jumpgate_core::placement::{KeyPlaces, PlacementMap};
use jumpgate_core::replica::Replica;
use jumpgate_types::api::{Error, Idempotency, Operation, Request, Response};
use jumpgate_types::base::{
    ClusterId, EvictInDatabases, FollowerMode, Generation, InSyncChange, Incarnation, Instant, KeyHash, Level, NodeId,
    Options, PartitionId, PartitionRecord, ShardId, Slot, SlotSet, Timing, WhenFull, limits,
};
use jumpgate_types::codec::{Envelope, FrameDecoder, HeaderWriter, NameHash, Payload, frame};
use rustix::time::{ClockId, clock_gettime};

pub(crate) const NODES: usize = 3;
pub(crate) const PARTITION: PartitionId = PartitionId(0);
/// The links: 10 Gbit/s, and the time that a frame is under way besides.
const LINK_BYTES_PER_MICRO: u64 = 1250;
const LATENCY: Duration = Duration::from_micros(100);
/// A frame takes messages up to this size.
const FRAME_BYTES: usize = 128 << 10;
/// A server hands a shard at most so many messages under one hold.
const MESSAGES_AT_ONCE: usize = 128;

pub(crate) struct Cluster {
    nodes: Vec<Node>,
    /// By sender and receiver.
    links: Vec<Link>,
    pub record: PartitionRecord,
    /// The time of the latest input.
    pub now: Instant,
    /// Each node's longest input since it was reset. It includes the encoding of its messages.
    pub longest_holds: [Duration; NODES],
    pub proposals: Vec<InSyncChange>,
    pub writes: Writes,
    /// The runs that have the partition's turn.
    pub turns: VecDeque<Box<Turn>>,
    /// Collects all answers if it is set. Otherwise no request may fail.
    pub answers: Option<Vec<Result<Response, Error>>>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Writes {
    pub sent: u64,
    pub done: u64,
}

struct Node {
    shard: ShardCore,
    view: Arc<View>,
    busy_until: Instant,
    is_paused: bool,
}

struct Link {
    frames: VecDeque<(Instant, BytesMut)>,
    busy_until: Instant,
    headers: HeaderWriter,
    decoder: FrameDecoder,
    payload: Payload,
    bytes: u64,
}

pub(crate) fn id(slot: usize) -> NodeId {
    NodeId::new(Slot(slot as u8), Incarnation(slot as u128 + 1))
}

fn name() -> NameHash {
    NameHash::of("bench")
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("it is positive")
}

impl Cluster {
    /// Nodes that know `record`.
    pub(crate) fn new(record: PartitionRecord) -> Self {
        let now = Instant(1_000_000_000);
        let node = |slot| Node {
            shard: ShardCore::new(ShardId(0), Arc::new(options(slot))),
            view: Arc::new(view(slot, record)),
            busy_until: now,
            is_paused: false,
        };
        let link = |_| Link {
            frames: VecDeque::new(),
            busy_until: now,
            headers: HeaderWriter::default(),
            decoder: FrameDecoder::new(name()),
            payload: Payload::default(),
            bytes: 0,
        };
        let mut cluster = Self {
            nodes: (0..NODES).map(node).collect(),
            links: (0..NODES * NODES).map(link).collect(),
            record,
            now,
            longest_holds: [Duration::ZERO; NODES],
            proposals: Vec::new(),
            writes: Writes::default(),
            turns: VecDeque::new(),
            answers: None,
        };
        cluster.change(|_| {});
        cluster
    }

    pub(crate) fn shard(&self, slot: usize) -> &ShardCore {
        &self.nodes[slot].shard
    }

    pub(crate) fn shard_mut(&mut self, slot: usize) -> &mut ShardCore {
        &mut self.nodes[slot].shard
    }

    pub(crate) fn replica(&self, slot: usize) -> &Replica {
        self.shard(slot).replica(PARTITION).expect("it has the partition")
    }

    pub(crate) fn primary(&self) -> usize {
        self.record.primary.expect("there is one").index()
    }

    /// The bytes that were sent to a node.
    pub(crate) fn bytes_to(&self, slot: usize) -> u64 {
        (0..NODES).map(|from| self.links[from * NODES + slot].bytes).sum()
    }

    /// A paused node gets no inputs, and messages to it are lost.
    pub(crate) fn set_paused(&mut self, slot: usize, is_paused: bool) {
        self.nodes[slot].is_paused = is_paused;
    }

    /// Changes the partition's record, and tells all nodes that aren't paused.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut PartitionRecord)) {
        change(&mut self.record);
        self.record.change = self.record.change.next();
        self.proposals.clear();
        for slot in 0..NODES {
            if !self.nodes[slot].is_paused {
                self.nodes[slot].view = Arc::new(view(slot, self.record));
                self.input(slot, |_, _| {});
            }
        }
    }

    /// Gives the primary these writes together. If they `are_idempotent`, most have idempotency keys of a gateway.
    pub(crate) fn write(&mut self, operations: Vec<Operation>, are_idempotent: bool) {
        let request = |(number, operation)| {
            // A partition takes fewer than 40,000 of them a second.
            let once = (are_idempotent && number % 4 > 0).then(|| Idempotency::of_gateway(1, number));
            Request { once, ..Request::new(operation, 60_000) }
        };
        self.submit(self.primary(), (self.writes.sent..).zip(operations).map(request).collect());
    }

    /// Gives a node these requests together.
    pub(crate) fn submit(&mut self, slot: usize, requests: Vec<Request>) {
        let mut answers = Vec::new();
        self.writes.sent += requests.len() as u64;
        self.input(slot, |shard, now| {
            for request in requests {
                if let Submitted::Now(answer) = shard.handle_request(now, request) {
                    answers.push(answer);
                }
            }
        });
        answers.into_iter().for_each(|answer| self.on_answer(answer));
    }

    fn on_answer(&mut self, answer: Result<Response, Error>) {
        self.writes.done += 1;
        match &mut self.answers {
            Some(answers) => answers.push(answer),
            None => drop(answer.expect("no write fails")),
        }
    }

    /// Handles the next frames or timer, if they are due until `until`. Otherwise that time comes, and it returns false.
    pub(crate) fn step(&mut self, until: Instant) -> bool {
        let mut next = (Instant::FAR, 0, None);
        for (slot, node) in self.nodes.iter().enumerate().filter(|(_, node)| !node.is_paused) {
            let arrivals =
                (0..NODES).filter_map(|from| Some((self.links[from * NODES + slot].frames.front()?.0, Some(from))));
            let (at, from) = arrivals.fold((node.shard.poll_timeout(), None), std::cmp::min);
            next = next.min((at.max(node.busy_until), slot, from));
        }
        let (at, slot, from) = next;
        self.now = self.now.max(at.min(until));
        match from {
            _ if at > until => return false,
            Some(from) => self.receive(from, slot),
            None => self.input(slot, ShardCore::handle_timeout),
        }
        true
    }

    /// Handles one frame. Like a server, it decodes the messages before it takes the lock.
    fn receive(&mut self, from: usize, to: usize) {
        let (began, link) = (thread_time(), &mut self.links[from * NODES + to]);
        let (_, mut bytes) = link.frames.pop_front().expect("one has arrived");
        let frame = link.decoder.decode(&mut bytes).expect("it is sound").expect("it is complete");
        let decode = |message: Result<_, _>| PeerMessage::of_frame(&frame, message.expect("it is whole"));
        let messages = frame::messages(&frame.payload).map(|message| decode(message).expect("it is a message"));
        let messages: Vec<PeerMessage> = messages.collect();
        self.nodes[to].busy_until = self.now.max(self.nodes[to].busy_until) + (thread_time() - began);
        let mut messages = messages.into_iter();
        while messages.len() > 0 {
            self.input(to, |shard, now| {
                shard.prefetch_messages(&messages.as_slice()[..messages.len().min(MESSAGES_AT_ONCE)]);
                for message in messages.by_ref().take(MESSAGES_AT_ONCE) {
                    match message {
                        PeerMessage::Shard(partition, it) => shard.handle_message(now, id(from), partition, it),
                        PeerMessage::EveryShard(message) => shard.handle_node_message(now, id(from), message),
                        PeerMessage::Answer(request, answer) => shard.handle_answer(now, id(from), request, answer),
                        PeerMessage::Control(_) => unreachable!("there is no control core"),
                    }
                    if shard.hold_work() >= HOLD_WORK_MAX / 2 {
                        break;
                    }
                }
            });
        }
    }

    /// One hold of a shard's lock.
    pub(crate) fn input(&mut self, slot: usize, act: impl FnOnce(&mut ShardCore, Instant)) {
        let (began, now) = (thread_time(), self.now.max(self.nodes[slot].busy_until));
        let Node { shard, view, .. } = &mut self.nodes[slot];
        shard.catch_up_with(now, view, Instant::FAR);
        act(shard, now);
        // A server seals and writes frames without the lock.
        let (mut garbage, mut unlocked) = (Vec::new(), Duration::ZERO);
        while let Some(output) = self.nodes[slot].shard.poll_output() {
            match output {
                ShardOutput::Peer { to, message, .. } if !self.nodes[to.slot.index()].is_paused => {
                    let link = &mut self.links[slot * NODES + to.slot.index()];
                    link.payload.append(&message).expect("it fits into a frame");
                    if link.payload.len() >= FRAME_BYTES {
                        let sending = thread_time();
                        link.send(slot, to.slot.index(), now + (sending - began));
                        unlocked += thread_time() - sending;
                    }
                }
                ShardOutput::Reply { result, .. } => self.on_answer(result),
                ShardOutput::Turn(turn) => self.turns.push_back(turn),
                ShardOutput::Propose(change) => self.proposals.push(change),
                // A server frees it on another thread. If this one is idle meanwhile, the allocator leaves it the most to do.
                ShardOutput::Garbage(more) => garbage.push(more),
                _ => {}
            }
        }
        let took = thread_time() - began;
        self.longest_holds[slot] = self.longest_holds[slot].max(took - unlocked);
        (0..NODES).for_each(|to| self.links[slot * NODES + to].send(slot, to, now + took));
        self.nodes[slot].busy_until = now + (thread_time() - began);
        if !garbage.is_empty() {
            std::thread::spawn(move || drop(garbage)).join().expect("it only frees");
        }
    }
}

impl Link {
    /// Sends the gathered messages as a frame.
    fn send(&mut self, from: usize, to: usize, now: Instant) {
        if self.payload.is_empty() {
            return;
        }
        let envelope = Envelope { cluster: ClusterId(1), generation: Generation(0), from: id(from), to: id(to) };
        let header = self.headers.seal(&envelope, name(), &self.payload).expect("it fits into a frame");
        let mut bytes = BytesMut::with_capacity(header.len() + self.payload.len());
        bytes.extend_from_slice(&header);
        self.payload.pieces().for_each(|piece| bytes.extend_from_slice(piece));
        self.payload.clear();
        self.bytes += bytes.len() as u64;
        self.busy_until = self.busy_until.max(now) + Duration::from_micros(bytes.len() as u64 / LINK_BYTES_PER_MICRO);
        self.frames.push_back((self.busy_until + LATENCY, bytes));
    }
}

fn view(slot: usize, record: PartitionRecord) -> View {
    let nodes: Vec<Option<NodeId>> = (0..NODES).map(|slot| Some(id(slot))).collect();
    View {
        cluster: ClusterId(1),
        me: id(slot),
        peers: nodes.clone(),
        registered: nodes,
        up: SlotSet::first(NODES),
        level: Level::NEWEST,
        settings: Some(Settings { partitions: 1, replicas: 2, min_copies: 2 }),
        keys: Some(KeyPlaces::new(KeyHash::default(), 1)),
        leader: record.primary.map(|slot| id(slot.index())),
        // No primary gives its partition back.
        targets: PlacementMap::derive(1, record.primary.into_iter().collect(), 1),
        table: [record].into_iter().collect(),
        ..View::default()
    }
}

/// A server's defaults, with one partition and one shard.
fn options(slot: usize) -> Options {
    Options {
        cluster_name: "bench".to_owned(),
        speaks: Level::NEWEST,
        me: id(slot),
        slots: NODES,
        names: (1..=NODES).map(|number| format!("n{number}")).collect(),
        advertised: vec![String::new(); NODES],
        partitions: 1,
        replicas: 2,
        min_copies: 2,
        replicas_auto: false,
        keeps: false,
        journal_queue_bytes: None,
        restarts_need_all: false,
        accepted_loss_max: None,
        sync_interval: Duration::from_secs(10),
        replace_after: Duration::from_secs(10),
        demote_after: Duration::from_secs(30),
        timing: Timing::default(),
        timing_adapts: true,
        followers: FollowerMode::default(),
        shards: 1,
        value_bytes_max: limits::VALUE_BYTES_MAX,
        string_bytes_max: limits::VALUE_BYTES_MAX,
        script_time_max: Duration::from_millis(5000),
        key_bytes_max: limits::KEY_BYTES_MAX,
        memory_bytes_max: 1 << 40,
        earlier_memory_bytes_max: None,
        memory_budget_bytes: 0,
        databases: Default::default(),
        when_full: WhenFull::Refuse,
        evict_in_databases: EvictInDatabases::default(),
        filling_bytes_max: 1 << 20,
        moving_bytes_per_second: 64 << 20,
        requests_max: 16 << 10,
        tail_effects_max: 4096,
        feed_effects_max: limits::FEED_EFFECTS_MAX,
        unix_micros_at_zero: 1_700_000_000_000_000,
        seed: slot as u64,
    }
}
