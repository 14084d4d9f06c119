//! The interface between gateways and cores.
//!
//! A gateway holds an `Arc<dyn Core>` and knows nothing else. [`Core::submit`] may answer at once: if this node is
//! the primary, a read needs no other thread.
//!
//! Every queue of a core is bounded. A full one refuses with [`Error::Busy`], which gateways pass on as "try again
//! later". It never waits and never drops silently. A client that reads the feed too slowly is disconnected
//! ([`FeedEnd::TooSlow`]) and never slows down writes.

mod answers;
mod deliveries;
mod long_answers;
mod subscribers;

use std::future::Future;
use std::ops::Bound;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

pub use answers::{Answer, Completion, LaterAnswer, stopped};
pub(crate) use deliveries::Delivered;
pub use deliveries::Deliveries;
use jumpgate_commands::source::KeyGap;
use jumpgate_commands::strings::StringSink;
pub use jumpgate_requests::blocking::Faults;
pub use jumpgate_requests::journal_sync::{SyncObstacle, SyncOutcome, SyncRequest, SyncScope};
pub use jumpgate_requests::lane::Place;
pub use jumpgate_requests::write_stop::{Persistence, WriteStop};
use jumpgate_types::api::{
    AdminReport, AdminRequest, CensusScope, ClusterCensus, ClusterStatus, Database, Error, FeedCursor, FeedPart,
    HashSlotMap, JournalStatus, KeptStatus, Key, LastCopies, LayoutStatus, Location, NodeAnswer, NodeQuestion,
    PartitionMap, Request, RivalCluster, Unanswered, Value,
};
use jumpgate_types::base::{Blob, FollowerMode, KeyHash, Level, NodeId, PartitionId, Seq, Slot, SlotSet};
use jumpgate_types::redis::{ChannelScope, TopicCount, TopicKind};
pub(crate) use long_answers::SHORT_BYTES_MAX;
pub use long_answers::{LongAnswer, ReceiverRoom};
pub use subscribers::{FeedEnd, FeedItem, FeedSender, FeedSubscription};

/// A boxed future that can be sent between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Answers a question for this node; `None` if it can't at the moment.
pub type Answerer = Box<dyn Fn(NodeQuestion) -> BoxFuture<'static, Option<NodeAnswer>> + Send + Sync>;

/// The name of each configured node, with its answer.
pub type NodeAnswers = Vec<(String, Result<NodeAnswer, Unanswered>)>;

/// One node, as its gateways see it.
///
/// Most methods have defaults, so that implementations for an earlier release keep compiling. The defaults describe a
/// node without the feature: level 1, no journal, no subscribers. Jumpgate's own nodes must not fall back on them, so
/// their implementations deny `clippy::missing_trait_methods`.
pub trait Core: Send + Sync + 'static {
    /// Submits a request. It is always answered by its deadline plus a short grace period.
    fn submit(&self, request: Request) -> Answer;

    /// Submits requests for different keys, in any order of execution. The answers are in the order of the requests.
    fn submit_batch(&self, requests: Vec<Request>) -> Vec<Answer> {
        requests.into_iter().map(|request| self.submit(request)).collect()
    }

    /// Like [`Core::submit_batch`], for a caller that repeats requests which get no answer in time. A follower sends
    /// the requests straight to their primaries, and goes through the leader only after that has failed.
    fn submit_direct(&self, requests: Vec<Request>) -> Vec<Answer> {
        self.submit_batch(requests)
    }

    /// [`Core::submit_direct`] for one request.
    fn submit_one_direct(&self, request: Request) -> Answer {
        self.submit_direct(vec![request]).pop().unwrap_or_else(|| Answer::Now(Err(stopped())))
    }

    /// [`Core::read_at_once`] for one key.
    fn read_one_at_once(&self, key: &Key) -> Option<Option<Value>> {
        self.read_at_once(&[key]).pop().flatten()
    }

    /// The values that this node can read at once, as for linearizable reads. `None` for a key that needs a request.
    fn read_at_once(&self, keys: &[&Key]) -> Vec<Option<Option<Value>>> {
        vec![None; keys.len()]
    }

    /// Passes the strings of the first `keys` to `sink`, as far as this node can read them at once, and returns their number.
    /// Keys of one partition that follow each other are read at one moment.
    #[doc(hidden)]
    fn read_strings(&self, _keys: &[Key], _sink: &mut StringSink<'_>) -> usize {
        0
    }

    /// Answers every overdue request, as far as possible without waiting. Only the core knows whether a request had
    /// begun. A gateway calls this before it gives up, because after a pause of the machine both wake up at the same
    /// time.
    fn answer_overdue(&self) {}

    /// Whether this process was paused shortly before the moment `ago`, or after it. Then a request that it began to
    /// read at that moment may have waited until its client gave up.
    fn was_paused_around(&self, _ago: Duration) -> bool {
        false
    }

    /// How long ago the last pause of this process began.
    fn since_pause_began(&self) -> Duration {
        Duration::MAX
    }

    /// What this node knows of recent faults. Cheap.
    fn faults(&self) -> Faults {
        Faults::new(None, Duration::ZERO)
    }

    /// The cluster as this node sees it.
    fn status(&self) -> BoxFuture<'_, ClusterStatus>;

    /// The zones and the chosen primaries; `None` if there are none.
    fn layout(&self) -> BoxFuture<'_, Option<LayoutStatus>> {
        Box::pin(async { None })
    }

    /// All clusters that claim these nodes, this node's own first. Empty if there is only one. Cheap.
    fn rivals(&self) -> Vec<RivalCluster> {
        Vec::new()
    }

    /// What a founding waits for, and the kept files that are set aside. Cheap.
    fn kept(&self) -> KeptStatus {
        KeptStatus::default()
    }

    /// The journals of the cluster's nodes, as of now. Cheap.
    fn journal(&self) -> JournalStatus {
        JournalStatus::default()
    }

    /// Waits until every write that the partitions of `request` have acknowledged before this call is on disks. Callers
    /// share their syncs. Dropping the future ends the wait.
    fn sync_journals(&self, _request: SyncRequest) -> BoxFuture<'static, SyncOutcome> {
        Box::pin(async { SyncOutcome::NoJournal })
    }

    /// Why a write to `partition` couldn't be confirmed now, as far as this node knows. Cheap.
    fn sync_obstacle(&self, _partition: PartitionId) -> Option<SyncObstacle> {
        Some(SyncObstacle::NoJournal)
    }

    /// Why this node refuses all writes, if it does. Cheap.
    fn write_stop(&self) -> Option<WriteStop> {
        None
    }

    /// Lets this node's journal write all its copies anew. Returns false if it has none.
    fn rewrite_journal(&self) -> bool {
        false
    }

    /// Counts the cluster's keys, and returns what it has after `wait`. `None` if the nodes can't be asked.
    fn census(&self, _scope: CensusScope, _wait: Duration) -> BoxFuture<'_, Option<ClusterCensus>> {
        Box::pin(async { None })
    }

    /// Like [`Core::census`], for the keys of the main key space whose hash slots the nodes in `servers` serve.
    fn census_of(&self, _servers: SlotSet, _wait: Duration) -> BoxFuture<'_, Option<ClusterCensus>> {
        Box::pin(async { None })
    }

    /// This node's memory, and the keys that it has dropped. Cheap.
    fn usage(&self) -> Usage {
        Usage::default()
    }

    /// The keys that this node's primaries have evicted from each database, by its number. Cheap.
    fn evicted_in_databases(&self) -> [u64; Database::COUNT as usize] {
        [0; _]
    }

    /// The requests and Redis commands that other nodes have forwarded to this one since its start. Cheap.
    fn forwarded_requests(&self) -> u64 {
        0
    }

    /// How many puts and deletes this node's tables have applied.
    fn changes(&self) -> u64 {
        0
    }

    /// Asks the gateways of all nodes, this one's too, and returns what it has after `wait`.
    fn ask_nodes(&self, _question: NodeQuestion, _wait: Duration) -> BoxFuture<'_, NodeAnswers> {
        Box::pin(async { Vec::new() })
    }

    /// Asks the gateway of another node, and waits for at most `wait`, or until that node is down.
    fn ask_node(
        &self,
        _slot: Slot,
        _question: NodeQuestion,
        _wait: Duration,
    ) -> BoxFuture<'_, Result<NodeAnswer, Unanswered>> {
        Box::pin(async { Err(Unanswered::Down) })
    }

    /// The names of the configured nodes, by their slots.
    fn node_names(&self) -> &[String] {
        &[]
    }

    /// Gives this node the function with which its gateway answers the questions of any node. The
    /// gateway must call this inside a Tokio runtime, where the answers then run. The node keeps the first function.
    fn set_answerer(&self, _answerer: Answerer) {}

    /// The copies of each partition, as this node knows them.
    fn partition_map(&self) -> PartitionMap {
        PartitionMap::default()
    }

    /// The location of `key`, as this node knows it; `None` without a cluster.
    fn locate(&self, _key: &Key) -> Option<Location> {
        None
    }

    /// The partition of `key` in the cluster's present history; `None` without a cluster. Cheap.
    fn place(&self, _key: &Key) -> Option<Place> {
        None
    }

    /// This node's identity in its cluster.
    fn node(&self) -> NodeId {
        NodeId::default()
    }

    /// How the cluster hashes keys; `None` while no cluster is known.
    fn key_hash(&self) -> Option<KeyHash> {
        None
    }

    /// The node that serves each hash slot, as this node knows it; `None` if keys have none.
    fn slot_map(&self) -> Option<HashSlotMap> {
        None
    }

    /// Whether all nodes can be expected to know the same primaries as this one, because none has changed for a while.
    fn has_steady_primaries(&self) -> bool {
        false
    }

    /// The primary of `key`, if that is another node that is up, and the primaries [are steady](Self::has_steady_primaries).
    fn primary_elsewhere(&self, _key: &Key) -> Option<Slot> {
        None
    }

    /// A gap among the keys of the main key space, in one of the partitions that this node leads. The random `bits` choose it.
    fn random_gap(&self, _bits: u64) -> KeyGap {
        KeyGap::default()
    }

    /// The nodes that can serve `database`, as this node knows them. Cheap.
    fn database_nodes(&self, _database: Database) -> DatabaseNodes {
        DatabaseNodes::default()
    }

    /// Runs an operation, or describes its effect.
    fn admin(&self, request: AdminRequest) -> BoxFuture<'_, Result<AdminReport, Error>>;

    /// Hands over what the node leads, and waits until the cluster doesn't need it. The caller decides how long to
    /// wait, and ends the process in any case.
    fn prepare_stop(&self) -> BoxFuture<'_, Result<AdminReport, Error>> {
        Box::pin(async { Ok(AdminReport::default()) })
    }

    /// The data that would be lost if the process ended now.
    fn last_copies(&self) -> LastCopies {
        LastCopies::default()
    }

    /// The results of health checks. Cheap.
    fn health(&self) -> Health;

    /// Whether the node is ready and has had all its copies since it started, also in its journal. Then the next node
    /// may be restarted.
    fn is_filled(&self) -> bool {
        self.health().ready
    }

    /// Whether this node answers reads, with or without a quorum.
    fn serves_reads(&self) -> bool {
        self.health().ready
    }

    /// Whether this node has had no leader for longer than an election takes.
    fn is_degraded(&self) -> bool {
        false
    }

    /// Whether this process hears a cluster that doesn't let it in. It refuses requests, and repeating them is of no use.
    fn is_left_out(&self) -> bool {
        false
    }

    /// The level of the cluster, as far as this node knows. Clients can store only what nodes of this level understand.
    fn level(&self) -> Level {
        Level::FIRST
    }

    /// What a follower does with requests, and the leader's address.
    fn leadership(&self) -> Leadership;

    /// Subscribes to the feed. Ready once every node with partitions has confirmed that it sends its changes here.
    /// Later changes are included.
    fn subscribe(&self) -> BoxFuture<'_, Result<FeedSubscription, Error>>;

    /// A part of the changes after `cursor`. `remaining` is empty at first, then the value from the previous part. A
    /// subscription from before the first part continues without a gap.
    fn feed_since(&self, cursor: &FeedCursor, remaining: Vec<u64>) -> BoxFuture<'_, Result<FeedPart, Error>>;

    /// Takes the new numbers of this node's subscribers, and whether any of them wants key events. Needs level 3.
    fn change_subscriptions(&self, _counts: Vec<TopicCount>, _wants_key_events: bool) {}

    /// Whether [`Self::deliveries`] has got what `partition` has published up to its committed effect `seq`. If not, the node
    /// asks for the rest.
    fn catch_up(&self, _partition: PartitionId, _seq: Seq) -> bool {
        false
    }

    /// What is published while this node has subscribers. Only one gateway may take it.
    fn deliveries(&self) -> Option<&Deliveries> {
        None
    }

    /// Up to `count` channels or patterns after `start`, with the numbers of their subscribers: at all nodes, or at this one.
    /// Only those count that share channels with `scope`, so a number may be 0.
    fn topics(
        &self,
        _kind: TopicKind,
        _start: Bound<&Blob>,
        _count: usize,
        _is_local: bool,
        _scope: ChannelScope,
    ) -> Vec<(Blob, u64)> {
        Vec::new()
    }
}

/// The results of `/healthz`, `/readyz` and `/leaderz`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The node's threads make progress.
    pub alive: bool,
    /// The node knows a leader and is up.
    pub ready: bool,
    /// The node leads, has a quorum, and has taken over all its partitions.
    pub leader: bool,
}

/// The nodes that can serve a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseNodes {
    /// Its primary, if it has one.
    pub primary: Option<Slot>,
    /// The nodes that are up and aren't stopping. Each passes commands on to the primary.
    pub serving: Vec<NodeId>,
    /// Whether the answering node is ready. Otherwise the cluster may have gone on without it.
    pub is_current: bool,
}

/// What one node holds and has dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The memory of its data, copies included.
    pub memory_bytes: u64,
    /// The most that was seen since its start.
    pub memory_peak_bytes: u64,
    /// The limit for it.
    pub memory_limit_bytes: u64,
    /// Keys that its primaries deleted because they had expired.
    pub expired_keys: u64,
    /// Keys that its primaries evicted to make room.
    pub evicted_keys: u64,
}

/// The leader, for gateways that redirect clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// What a follower does with requests.
    pub followers: FollowerMode,
    /// Whether this node leads.
    pub is_leader: bool,
    /// The leader's URL for clients, if known.
    pub leader_url: Option<Arc<str>>,
}
