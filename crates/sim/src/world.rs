//! The simulated world: nodes, a clock, and deliveries in the order of time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use jumpgate_core::node::{ControlEvent, KeptEvent, Node, NodeOutput};
use jumpgate_core::placement::Layout;
use jumpgate_core::replica::Fault;
use jumpgate_types::api::{AdminAction, AdminReport, Error, FeedEvent, Request, Response};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{
    DatabaseLimits, EvictInDatabases, Feature, FollowerMode, Incarnation, Instant, Level, NodeId, Options, PartitionId,
    Position, Priority, RequestId, Rng, ShardId, Slot, Timing, WhenFull,
};
use jumpgate_types::codec::{Keyring, NameHash, Payload, fragments, frame};

use super::backups::Backup;
use super::checks::{Consensus, Data, Readers};
use super::clients::{Clients, MIN_COPIES};
use super::held_replies::HeldReplies;
use super::jobs::JobQueue;
use super::journal_checks::Histories;
use super::journals::QUEUE_BYTES;
use super::kept_checks::Ledger;
use super::network::{Network, Packet};
use super::planned_stop::DelayedTask;
use super::process::{Clock, Process, all_living};
use super::redis::{RedisClients, ScriptBudget, ShortPrograms, Turns};
use super::resident::Footprint;
use super::trace::Trace;
use super::viewers::Viewer;

/// The work of the defragmentation that a node does whenever it wakes, so that data moves at any point of a protocol.
const DEFRAGMENTED_AT_ONCE: usize = 8;
/// The name of all simulated clusters.
pub const NAME: &str = "simulated";
/// How much a clock may be too fast or too slow, in parts per million. Leases allow for no more.
const DRIFT_MAX: u64 = 1000;
/// Events that may be scheduled at the same time. The most are a few thousand.
const AGENDA_MAX: usize = 200_000;
/// Events that may happen while the clock stands still. Normally there are some dozens.
const AT_ONCE_MAX: u32 = 20_000;

/// The options of a world.
#[derive(Clone, Debug)]
pub struct WorldOptions {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of partitions.
    pub partitions: u16,
    /// The number of shards of each node.
    pub shards: u16,
    /// Whether nodes keep their data when all of them are told to stop.
    pub keeps: bool,
    /// Whether they have journals. Without `keeps`, no start reads them, and they are only checked.
    pub journals: bool,
    /// Whether the reply to each write is held until the disks have it, as under `sync = "always"`.
    pub syncs_writes: bool,
    /// Whether they object to a promise, so that each founding needs all nodes.
    pub restarts_need_all: bool,
    /// The loss that they accept without an operator.
    pub accepted_loss_max: Option<Duration>,
    /// Whether a [`Scenario`](super::Scenario) takes backups.
    pub backups: bool,
    /// What [`World::replicas`] begins with.
    pub replicas: Option<u8>,
    /// The zones and chosen primaries in all nodes' files at first.
    pub layout: Layout,
    /// How often copies are hashed again and compared.
    pub sync_interval: Duration,
    /// The longest pause of a client between two operations.
    pub think: Duration,
    /// How long a script may compute.
    pub script_time: Duration,
    /// Whether the cluster adapts its times.
    pub timing_adapts: bool,
    /// Whether to keep the last lines of the trace as text.
    pub verbose: bool,
    /// The content of every node's secret file; empty for no secret.
    pub secrets: String,
    /// Whether to keep every datagram; see [`World::recorded`].
    pub recording: bool,
    /// The memory of each node; `None` for more than any node needs, without checks of it.
    pub memory_bytes: Option<u64>,
    /// Nodes may exceed that memory while all data of the cluster is below this size.
    pub memory_budget_bytes: u64,
    /// The real limit of the process in each slot; empty if nodes don't watch their resident size.
    pub process_bytes: Vec<u64>,
    /// How the resident size of a process follows from its data.
    pub footprint: Footprint,
    /// Whether nodes evict values when they run short of memory.
    pub evicts: bool,
    /// Whether they then spare all values without an expiry. A release that can't do that evicts nothing.
    pub evicts_only_expiring: bool,
    /// Which keys of databases they evict.
    pub evict_in_databases: EvictInDatabases,
    /// The limits and rules that databases have for themselves.
    pub databases: DatabaseLimits,
    /// The highest level that the program of each slot knows; empty for this release everywhere.
    pub releases: Vec<Level>,
    /// Whether a node's shards learn of a new view one after the other.
    pub is_staggered: bool,
    /// Whether a chunk of a scan, a message of effects and a slice of a commit have only a few records.
    pub has_tiny_steps: bool,
    /// Whether shards gather writes for a moment before they send them.
    pub gathers: bool,
    /// Which scripts run under the shard's lock.
    pub script_budget: ScriptBudget,
    /// With this many uncommitted effects, a partition queues further writes.
    pub tail_effects_max: usize,
}

impl WorldOptions {
    /// The rule of a node that knows levels up to `release`.
    fn when_full(&self, release: Level) -> WhenFull {
        let (rule, feature) = if self.evicts_only_expiring {
            (WhenFull::EvictExpiring, Feature::ExpiringEviction)
        } else {
            (WhenFull::Evict, Feature::EvictionEvents)
        };
        if self.evicts && release.has(feature) { rule } else { WhenFull::Refuse }
    }
}

impl Default for WorldOptions {
    fn default() -> Self {
        Self {
            nodes: 3,
            partitions: 16,
            shards: 2,
            keeps: false,
            journals: false,
            syncs_writes: false,
            restarts_need_all: false,
            accepted_loss_max: None,
            backups: false,
            replicas: None,
            layout: Layout::default(),
            sync_interval: Duration::from_millis(800),
            think: Duration::from_millis(10),
            script_time: Duration::from_millis(200),
            timing_adapts: true,
            verbose: false,
            secrets: String::new(),
            recording: false,
            memory_bytes: None,
            memory_budget_bytes: 0,
            databases: DatabaseLimits::NONE,
            process_bytes: Vec::new(),
            footprint: Footprint::default(),
            evicts: false,
            evicts_only_expiring: false,
            evict_in_databases: EvictInDatabases::default(),
            releases: Vec::new(),
            is_staggered: true,
            has_tiny_steps: false,
            tail_effects_max: 256,
            gathers: false,
            script_budget: ScriptBudget::None,
        }
    }
}

/// A cluster, its network and its clients.
pub struct World {
    /// The options.
    pub options: WorldOptions,
    /// The virtual time.
    pub now: Instant,
    /// The network.
    pub network: Network,
    /// The incomplete long messages, by sender and receiver.
    pub(super) reassemblers: BTreeMap<(NodeId, NodeId), fragments::Reassembler>,
    /// The clients.
    pub clients: Clients,
    pub(super) redis: Option<RedisClients>,
    pub(super) jobs: Option<Box<JobQueue>>,
    pub(super) backup: Option<Box<Backup>>,
    /// Whether an operator may make a second cluster. The checks that follow one history of the data are off then.
    pub(super) may_fork: bool,
    pub(super) synced_writers: Option<HeldReplies>,
    pub(super) turns: Turns,
    pub(super) nodes: Vec<Process>,
    agenda: BinaryHeap<Reverse<(Instant, u64, Event)>>,
    serial: u64,
    /// Events since the clock last moved.
    at_once: u32,
    /// Answers to requests of [`World::submit`].
    pub(super) answers: BTreeMap<(Slot, ShardId, RequestId), Option<Answer>>,
    pub(super) consensus: Consensus,
    pub(super) data: Data,
    pub(super) readers: Readers,
    /// The life of the process and the effect at which the collections of each copy were last checked.
    pub(super) rows_checked: BTreeMap<(Slot, PartitionId), (u64, Position)>,
    pub(super) ledger: Ledger,
    pub(super) histories: Histories,
    complaints: Vec<String>,
    /// The changes that each slot's viewers have seen, and whether nothing is missed from now on.
    pub(super) seen: Vec<Vec<FeedEvent>>,
    pub(super) is_live: Vec<bool>,
    pub(super) viewers: Vec<Viewer>,
    /// Operators' requests without an answer, and whether all nodes were well when they were sent.
    pub(super) admin_requests: BTreeMap<u64, (AdminAction, bool)>,
    /// Nodes that were drained or removed and not added again.
    pub(super) departing: Vec<Slot>,
    /// Partitions with a copy that was damaged. Damage found there is expected.
    pub(super) decayed: BTreeSet<PartitionId>,
    /// How often each event happened, by name.
    pub counts: BTreeMap<&'static str, u64>,
    /// The answers to operators' requests that a test waits for, by ticket.
    pub(super) awaited: BTreeMap<u64, Option<Result<AdminReport, Error>>>,
    pub(super) rng: Rng,
    pub(super) datagrams_sent: u64,
    recorded: Vec<(Slot, Vec<u8>)>,
    /// Requests that wait in the sockets of paused gateways, by number.
    pub(super) late_requests: BTreeMap<u64, Request>,
    /// The highest level that the next process of each slot knows.
    pub(super) releases: Vec<Level>,
    /// The copies of each value by the configuration of the next processes; `None` for "auto".
    pub replicas: Option<u8>,
    /// The layout in each slot's file.
    pub(super) layouts: Vec<Layout>,
    pub(super) trace: Trace,
}

pub(super) type Answer = Result<Response, Error>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Wake {
        slot: Slot,
        life: u64,
    },
    Datagram {
        to: Slot,
        bytes: Vec<u8>,
        is_damaged: bool,
    },
    /// A frame. If `waits_for` is set, it waits in the socket of this paused process, and is read even if its
    /// connection breaks.
    Frame {
        from: Slot,
        to: Slot,
        connection: u64,
        bytes: Vec<u8>,
        is_damaged: bool,
        waits_for: Option<u64>,
    },
    Client {
        client: usize,
    },
    CachingClient {
        slot: Slot,
    },
    RedisClient {
        client: usize,
    },
    /// The clients of the job queue go on.
    Jobs,
    /// The backup goes on.
    Backup,
    /// The thread of a turn goes on.
    Turn {
        number: u64,
    },
    /// A client gives up. Its request still waits in the socket of its gateway.
    GivesUp {
        client: usize,
        number: u64,
    },
    /// The gateway reads that request.
    Request {
        slot: Slot,
        life: u64,
        number: u64,
    },
    /// The process is told to stop.
    Signal {
        slot: Slot,
        life: u64,
    },
    DelayedTask {
        slot: Slot,
        life: u64,
        task: DelayedTask,
    },
}

impl World {
    /// A world of processes without a cluster, which start within a few milliseconds.
    #[must_use]
    pub fn new(options: WorldOptions, seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let mut world = Self {
            now: Instant::ZERO,
            network: Network::quiet(options.nodes),
            reassemblers: BTreeMap::new(),
            clients: Clients::new(rng.fork()),
            redis: None,
            jobs: None,
            backup: None,
            may_fork: false,
            synced_writers: options.syncs_writes.then(|| HeldReplies::new(seed)),
            turns: Turns::new(Rng::new(seed ^ 0x7_0425)),
            nodes: Vec::new(),
            agenda: BinaryHeap::new(),
            serial: 0,
            at_once: 0,
            answers: BTreeMap::new(),
            consensus: Consensus::default(),
            data: Data::new(options.nodes, options.partitions),
            readers: Readers::new(options.nodes, options.partitions),
            rows_checked: BTreeMap::new(),
            ledger: Ledger::default(),
            histories: Histories::default(),
            complaints: Vec::new(),
            seen: vec![Vec::new(); options.nodes],
            is_live: vec![false; options.nodes],
            viewers: Vec::new(),
            admin_requests: BTreeMap::new(),
            departing: Vec::new(),
            awaited: BTreeMap::new(),
            datagrams_sent: 0,
            recorded: Vec::new(),
            late_requests: BTreeMap::new(),
            releases: options.releases.clone(),
            replicas: options.replicas,
            layouts: vec![options.layout.clone(); options.nodes],
            decayed: BTreeSet::new(),
            counts: BTreeMap::new(),
            trace: Trace::new(options.verbose),
            rng,
            options,
        };
        world.releases.resize(world.options.nodes, Level::NEWEST);
        for slot in 0..world.options.nodes {
            let offset = 1_000_000_000 + world.rng.below(1_000_000_000_000);
            let drift = world.rng.below(2 * DRIFT_MAX + 1) as i64 - DRIFT_MAX as i64;
            world.nodes.push(Process::new(Clock::new(offset, drift)));
            world.start(Slot(slot as u8));
        }
        world
    }

    // ---- processes ---------------------------------------------------------------------------------------------

    /// Starts the process of `slot`, with an empty memory.
    pub fn start(&mut self, slot: Slot) {
        assert!(self.node(slot).is_none(), "{slot} runs already");
        let options = self.node_options(slot);
        // Seeded by the node's own seed, so that other random choices stay the same.
        let (is_staggered, lag_seed) = (self.options.is_staggered, options.seed ^ 0x1a6);
        let process = &mut self.nodes[slot.index()];
        process.lives += 1;
        process.handed.clear();
        process.use_counts_seen = vec![0; usize::from(self.options.shards)];
        process.reads_by.clear();
        process.paused_until = self.now;
        let local = process.clock.show(self.now);
        let mut node = Node::new(options, local);
        if is_staggered {
            node.stagger(Rng::new(lag_seed));
        }
        if self.options.gathers {
            node.gather(Rng::new(!lag_seed));
        }
        if self.options.script_budget != ScriptBudget::None {
            let (budget, mut seeds) = (self.options.script_budget, Rng::new(lag_seed ^ 0x5c21));
            node.set_interpreters(|| Box::new(ShortPrograms { budget, rng: Rng::new(seeds.bits()) }));
        }
        if self.options.has_tiny_steps {
            node.shrink_steps();
        }
        self.nodes[slot.index()].node = Some(node);
        self.load_layout(slot);
        self.load_folder(slot);
        let secrets = self.options.secrets.clone();
        self.set_secrets(slot, &secrets);
        self.note(|| format!("start {slot}"));
        self.settle(slot);
    }

    /// Sets the secrets of `slot`, as its secret file would.
    pub fn set_secrets(&mut self, slot: Slot, text: &str) {
        let keyring = if text.is_empty() { Ok(Keyring::default()) } else { Keyring::parse(text.as_bytes()) };
        let process = &mut self.nodes[slot.index()];
        process.keyring = Arc::new(keyring.expect("a test's secrets are sound"));
        if let Some(node) = &mut process.node {
            node.handle_keyring(Arc::clone(&process.keyring));
        }
    }

    /// Delivers a datagram that no node has sent.
    pub fn inject(&mut self, slot: Slot, bytes: &[u8]) {
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        if let Some(node) = &mut process.node {
            node.handle_datagram(local, bytes);
            self.settle(slot);
        }
    }

    /// All datagrams so far with their receivers, if the world records them.
    #[must_use]
    pub fn recorded(&self) -> &[(Slot, Vec<u8>)] {
        &self.recorded
    }

    /// Kills the process of `slot`.
    pub fn kill(&mut self, slot: Slot) {
        self.note_last_copies(slot);
        self.kill_journal(slot);
        self.nodes[slot.index()].host.handle_exit();
        let Some(node) = self.nodes[slot.index()].node.take() else { return };
        self.note(|| format!("kill {slot}"));
        self.count("kill");
        self.consensus.bury(node);
        self.network.break_all(slot);
        self.nodes[slot.index()].woken_at = Instant::FAR;
        // The next process numbers its requests from the start again.
        self.answers.retain(|(at, _, _), _| *at != slot);
        for client in self.clients.handle_death(self.now, slot) {
            self.client_next(client);
        }
        self.leave_redis_clients(slot);
        self.readers.handle_death(slot);
        self.leave_viewers(slot);
    }

    /// Whether no process is paused, nothing is late, and no change of an in-sync set is planned or under way.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        let mut living = self.nodes.iter().filter_map(|process| process.node.as_ref());
        !self.is_any_paused() && !self.network.is_behind(self.now) && living.all(Node::is_at_rest)
    }

    /// The node in `slot`, if its process runs.
    #[must_use]
    pub fn node(&self, slot: Slot) -> Option<&Node> {
        self.nodes[slot.index()].node.as_ref()
    }

    /// The slots whose processes run.
    #[must_use]
    pub fn running(&self) -> Vec<Slot> {
        (0..self.nodes.len()).map(|slot| Slot(slot as u8)).filter(|&slot| self.node(slot).is_some()).collect()
    }

    /// Any slot but `slot`.
    pub(super) fn draw_other(&self, rng: &mut Rng, slot: Slot) -> Slot {
        let nodes = self.options.nodes as u8;
        Slot((slot.0 + 1 + rng.below(u64::from(nodes) - 1) as u8) % nodes)
    }

    /// The leader, as a majority of all nodes sees it.
    #[must_use]
    pub fn leader(&self) -> Option<Slot> {
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        all_living(&self.nodes)
            .filter_map(|node| node.view().leader)
            .for_each(|leader| *counts.entry(leader).or_default() += 1);
        counts.into_iter().find(|(_, count)| count * 2 > self.nodes.len()).map(|(leader, _)| leader.slot)
    }

    fn node_options(&mut self, slot: Slot) -> Options {
        let nodes = self.options.nodes;
        let names: Vec<String> = (1..=nodes).map(|node| format!("n{node}")).collect();
        let drawn = self.rng.bits_128();
        // Each process must draw a new incarnation. In a simulation, the world draws it.
        let incarnation = if is_enforced(Rule::ProcessesHaveNewIdentities) { drawn } else { u128::from(slot.0) + 1 };
        Options {
            cluster_name: NAME.to_owned(),
            me: NodeId::new(slot, Incarnation(incarnation)),
            speaks: self.releases[slot.index()],
            slots: nodes,
            advertised: names.iter().map(|name| format!("http://{name}")).collect(),
            names,
            partitions: self.options.partitions,
            replicas: self.replicas.unwrap_or(Options::replicas_auto(nodes)),
            min_copies: self.min_copies(),
            replicas_auto: self.replicas.is_none(),
            replace_after: Duration::from_secs(1),
            demote_after: Duration::from_secs(3),
            keeps: self.keeps(slot),
            journal_queue_bytes: (self.options.journals && self.releases[slot.index()].has(Feature::Journals))
                .then_some(QUEUE_BYTES),
            // A journal that no start reads can't keep a promise.
            restarts_need_all: self.options.restarts_need_all || !self.options.keeps,
            accepted_loss_max: self.options.accepted_loss_max,
            sync_interval: self.options.sync_interval,
            timing: Timing::default(),
            timing_adapts: self.options.timing_adapts,
            followers: FollowerMode::Relay,
            shards: self.options.shards,
            value_bytes_max: 1 << 20,
            string_bytes_max: 1 << 20,
            script_time_max: self.options.script_time,
            key_bytes_max: 1024,
            memory_bytes_max: self.options.memory_bytes.unwrap_or(1 << 30),
            earlier_memory_bytes_max: None,
            memory_budget_bytes: self.options.memory_budget_bytes,
            evict_in_databases: self.options.evict_in_databases,
            databases: if self.releases[slot.index()].has(Feature::DatabaseLimits) {
                self.options.databases
            } else {
                DatabaseLimits::NONE
            },
            when_full: self.options.when_full(self.releases[slot.index()]),
            requests_max: 1000,
            tail_effects_max: self.options.tail_effects_max,
            // One or two chunks at a time.
            filling_bytes_max: 5000,
            // About twenty partitions a second.
            moving_bytes_per_second: 400_000,
            feed_effects_max: 1024,
            unix_micros_at_zero: 1_700_000_000_000_000 + self.rng.below(3_600_000_000),
            seed: self.rng.bits(),
        }
    }

    // ---- time --------------------------------------------------------------------------------------------------

    /// What the clock of `slot` shows now.
    #[must_use]
    pub fn clock(&self, slot: Slot) -> Instant {
        self.nodes[slot.index()].clock.show(self.now)
    }

    /// Lets `time` pass, or less if a check fails.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(Reverse((at, _, _))) = self.agenda.peek() {
            if *at > end || self.is_broken() {
                break;
            }
            let Some(Reverse((at, _, event))) = self.agenda.pop() else { break };
            self.at_once = if at > self.now { 0 } else { self.at_once + 1 };
            self.now = self.now.max(at);
            if self.at_once > AT_ONCE_MAX {
                self.complain(format!("{AT_ONCE_MAX} things happened in one moment, the last of them {event:?}"));
            }
            self.handle_event(event);
        }
        self.now = end;
    }

    /// Lets time pass until `condition` holds, at most `most`. Returns whether it did.
    pub fn run_until(&mut self, most: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + most;
        while self.now < end && !self.is_broken() {
            if condition(self) {
                return true;
            }
            self.run(Duration::from_millis(5));
        }
        condition(self)
    }

    /// The hash of the run. Two runs of one seed have the same.
    #[must_use]
    pub const fn trace(&self) -> u64 {
        self.trace.hash()
    }

    /// The last lines of the trace, if the world keeps them.
    #[must_use]
    pub fn story(&self) -> String {
        self.trace.story()
    }

    /// What checks have found wrong so far. They stop at the first error, because one error causes hundreds.
    #[must_use]
    pub fn complaints(&self) -> &[String] {
        &self.complaints
    }

    /// Whether a check has failed.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        !self.complaints.is_empty()
    }

    /// Notes a failed check.
    pub(super) fn complain(&mut self, words: String) {
        self.note(|| format!("WRONG: {words}"));
        self.complaints.push(words);
    }

    pub(super) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Adds a client.
    pub fn add_client(&mut self) {
        let client = self.clients.add();
        let at = self.now + self.rng.duration(Duration::from_millis(5));
        self.push(at, Event::Client { client });
    }

    pub(super) fn push(&mut self, at: Instant, event: Event) {
        self.serial += 1;
        assert!(self.agenda.len() < AGENDA_MAX, "{AGENDA_MAX} things are under way: messages breed messages");
        self.agenda.push(Reverse((at, self.serial, event)));
    }

    fn handle_event(&mut self, event: Event) {
        let slot = match &event {
            Event::Wake { slot, .. } | Event::Signal { slot, .. } | Event::DelayedTask { slot, .. } => *slot,
            Event::Datagram { to, .. } | Event::Frame { to, .. } => *to,
            Event::Client { client } => return self.client_step(*client),
            Event::RedisClient { client } => return self.redis_step(*client),
            Event::CachingClient { slot } => return self.step_caching_client(*slot),
            Event::Jobs => return self.step_jobs(),
            Event::Backup => return self.step_backup(),
            Event::Turn { number } => return self.continue_turn(*number),
            Event::GivesUp { client, number } => return self.client_gives_up(*client, *number),
            Event::Request { slot, life, number } => return self.read_late_request(*slot, *life, *number),
        };
        let process = &self.nodes[slot.index()];
        if process.paused_until > self.now {
            // It waits in the socket until the process continues. Messages to a suspended machine get lost.
            let at = process.paused_until;
            match event {
                Event::Wake { .. } | Event::Signal { .. } | Event::DelayedTask { .. } => self.push(at, event),
                _ if process.is_suspended => {}
                Event::Frame { from, to, connection, bytes, is_damaged, waits_for } => {
                    if waits_for.is_some() || self.network.arrives(from, to, connection) {
                        let waits_for = waits_for.or(Some(process.lives));
                        let frame = Event::Frame { from, to, connection, bytes, is_damaged, waits_for };
                        self.push(at, frame);
                    }
                }
                _ => self.push(at, event),
            }
            return;
        }
        let local = process.clock.show(self.now);
        match event {
            Event::Wake { life, .. } => {
                let process = &mut self.nodes[slot.index()];
                if life != process.lives || process.woken_at > self.now {
                    return;
                }
                process.woken_at = Instant::FAR;
                let Some(node) = &mut process.node else { return };
                if self.options.memory_bytes.is_some() {
                    node.handle_load(local, node.load());
                }
                if let Some(bytes_max) = self.options.process_bytes.get(slot.index()) {
                    process.pages.measure(local, node, *bytes_max, self.options.footprint);
                }
                node.defragment(DEFRAGMENTED_AT_ONCE);
                node.handle_timeout(local);
                self.settle(slot);
            }
            Event::Datagram { bytes, is_damaged, .. } => self.deliver_datagram(slot, local, &bytes, is_damaged),
            Event::Frame { from, connection, bytes, is_damaged, waits_for, .. } => {
                let arrives = || self.network.arrives(from, slot, connection);
                if waits_for.map_or_else(arrives, |life| life == process.lives) {
                    self.deliver_frame(from, slot, local, bytes, is_damaged);
                }
            }
            Event::Signal { life, .. } if life == process.lives => self.signal(slot),
            Event::DelayedTask { life, task, .. } if life == process.lives && process.node.is_some() => {
                self.do_chore(slot, task);
            }
            Event::Signal { .. } | Event::DelayedTask { .. } => {}
            Event::Client { .. } | Event::GivesUp { .. } | Event::Request { .. } => {}
            Event::CachingClient { .. }
            | Event::RedisClient { .. }
            | Event::Turn { .. }
            | Event::Jobs
            | Event::Backup => {}
        }
    }

    /// Delivers the outputs of a node, checks it, and schedules its next timeout.
    pub(super) fn settle(&mut self, slot: Slot) {
        if !self.may_fork {
            self.check_founding(slot);
        }
        if self.node(slot).is_some_and(|node| node.shards().iter().any(|shard| shard.has_ready_writes())) {
            self.count("queued write begun after a commit");
        }
        self.carry_out_actions(slot);
        // One payload for each peer and priority.
        let mut payloads: Vec<((NodeId, Priority), Payload)> = Vec::new();
        let (mut long_payloads, mut answers) = (Vec::new(), Vec::new());
        let (view, wake_at) = loop {
            let Some(node) = &mut self.nodes[slot.index()].node else { return };
            match node.poll_output() {
                Some(NodeOutput::Datagram { to, bytes }) => self.send_datagram(slot, to, bytes),
                Some(NodeOutput::Message { to, message }) => {
                    if let Some(long) = message.as_long() {
                        let fragments =
                            fragments::split(long.queue, &message).expect("a long message is within its limit");
                        long_payloads.extend(fragments.into_iter().map(|fragment| ((to, Priority::Bulk), fragment)));
                        continue;
                    }
                    let way = (to, message.priority());
                    let place = payloads.iter().position(|(other, _)| *other == way).unwrap_or_else(|| {
                        payloads.push((way, Payload::default()));
                        payloads.len() - 1
                    });
                    payloads[place].1.append(&message).expect("a message fits a frame");
                }
                Some(NodeOutput::Event(event)) => self.note_event(slot, &event),
                Some(answer) => answers.push(answer),
                None => break (Arc::clone(node.control().shard_view()), node.poll_timeout()),
            }
        };
        self.check(slot);
        for ((to, priority), payload) in payloads.into_iter().chain(long_payloads) {
            // Like the real stream plane, this doesn't send messages for an earlier incarnation.
            let Some(envelope) = view.envelope(to.slot).filter(|envelope| envelope.to == to) else { continue };
            let header = frame::seal(&envelope, NameHash::of(NAME), &payload).expect("a payload fits a frame");
            let mut bytes = Vec::with_capacity(header.len() + payload.len());
            std::iter::once(&header[..]).chain(payload.pieces()).for_each(|piece| bytes.extend_from_slice(piece));
            let sent = self.network.frame(self.now, slot, to.slot, priority, &mut bytes, &mut self.rng);
            if let Some((at, connection, is_damaged)) = sent {
                self.push(at, Event::Frame { from: slot, to: to.slot, connection, bytes, is_damaged, waits_for: None });
            }
        }
        for answer in answers {
            match answer {
                NodeOutput::Reply { shard, request, result } => self.on_reply(slot, shard, request, result),
                NodeOutput::Admin { ticket, result } => self.on_admin_answered(slot, ticket, result),
                NodeOutput::Delivery(delivery) => self.on_delivery(slot, delivery),
                NodeOutput::Turn(turn) => self.begin_turn(slot, turn),
                output => self.on_feed_output(slot, output),
            }
        }
        let found = self.clients.take_complaints();
        found.into_iter().for_each(|words| self.complain(words));
        self.wake(slot, wake_at);
        self.maybe_wake_journal(slot);
        self.follow_synced_writers(slot);
    }

    fn send_datagram(&mut self, from: Slot, to: Slot, bytes: Vec<u8>) {
        self.datagrams_sent += 1;
        if self.options.recording {
            self.recorded.push((to, bytes.clone()));
        }
        for packet in self.network.datagram(self.now, from, to, bytes, &mut self.rng) {
            let Packet { arrives_at, to, bytes, is_damaged } = packet;
            self.push(arrives_at, Event::Datagram { to, bytes, is_damaged });
        }
    }

    fn wake(&mut self, slot: Slot, local: Instant) {
        if local == Instant::FAR {
            return;
        }
        let process = &mut self.nodes[slot.index()];
        let at = process.clock.world(local).max(self.now + Duration::from_micros(1));
        if at < process.woken_at {
            process.woken_at = at;
            let life = process.lives;
            self.push(at, Event::Wake { slot, life });
        }
    }

    fn note_event(&mut self, slot: Slot, event: &ControlEvent) {
        self.note(|| format!("{slot}: {event:?}"));
        if let ControlEvent::Kept(KeptEvent::Continued(_)) = event {
            self.count("age of a file logged");
        }
        if matches!(event, ControlEvent::Damage { damage, .. } if damage.fault == Fault::Partial) {
            self.count("collection salvaged");
        }
        if let ControlEvent::Damage { partition, damage } = event
            && !self.decayed.contains(partition)
            && !self.clients.is_void(*partition)
            && !(damage.fault == Fault::Partial && self.may_have_lost(*partition))
        {
            self.complain(format!("{slot} finds its copy of {partition} damaged, but it was left alone: {damage:?}"));
        }
        if let ControlEvent::Founded { cluster, .. } = event
            && !self.may_fork
            && let Err(words) = self.consensus.handle_founding(&self.nodes, *cluster)
        {
            self.complain(words);
        }
    }

    /// As in a real configuration, writes never need more copies than a value should have.
    pub(super) fn min_copies(&self) -> u8 {
        self.options.replicas.map_or(MIN_COPIES, |replicas| replicas.min(MIN_COPIES))
    }

    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.note(self.now, line);
    }

    pub(super) fn client_next(&mut self, client: usize) {
        let at = self.now + Duration::from_micros(200) + self.rng.duration(self.options.think);
        self.push(at, Event::Client { client });
    }
}
