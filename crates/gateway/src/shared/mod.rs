//! The code that the gateway's protocols share. Nothing here knows HTTP, Redis' protocol or FTP.
//!
//! | file | what it holds |
//! |---|---|
//! | `options` | [`GatewayOptions`]: limits and time-outs |
//! | `process` | [`ProcessOptions`]: what the node's process does for its gateway |
//! | `live_settings` | [`LiveSettings`]: the options that change while the gateway runs |
//! | `node_questions` | operators' questions for all nodes |
//! | `submit` | how a request reaches the core |
//! | `synced_core` | [`SyncedCore`]: holds the answers to writes until they are on disks |
//! | `long_strings` | reads strings that are stored in pieces |
//! | `connection` | an accepted connection, and its place within the connection limit |
//! | `alarm` | the time limit of requests that follow each other |
//! | `subnets` | tells clients of the nodes' own network from those that come through a published port |
//! | `tls` | the gateway's certificate, and TLS beside a plain protocol on one port |
//! | `tls_handshake` | makes the signatures of handshakes on other threads |
//! | `client_certificates` | verifies the certificates of clients, and logs refusals |
//! | `guard` | the valid tokens, and the rate limit for unknown ones |
//! | `password_checks` | passwords that wait for their slow hash, and the results |
//! | `unread`, `pages` | charges to the pool: for answers that wait for their clients, and for pages of listings |
//! | `pieces` | a long answer, built in pieces of a fixed size |
//! | `file_store`, `collector` | run [`crate::files`] on the core; delete chunks that no file uses |
//! | `waiting_clients` | the numbers of blocked and subscribed clients in each key space |
//! | `client_report` | what the dashboard shows of a node's Redis clients |
//! | `json_commands` | how HTTP's routes have Redis commands executed |
//! | `lua_checks` | compiles scripts and libraries before they are stored |
//! | `known_queues` | the queues that were found in each database |
//! | `partition_keys` | a key in each partition |
//! | `last_backup` | the record that says when the last backup was taken |
//! | `clock` | the gateway's clocks |

pub(crate) mod alarm;
mod authority_entries;
pub(crate) mod client_certificates;
pub(crate) mod client_report;
pub(crate) mod clock;
pub(crate) mod collector;
pub(crate) mod connection;
pub(crate) mod file_store;
pub(crate) mod guard;
pub(crate) mod json_commands;
pub(crate) mod known_queues;
mod last_backup;
pub(crate) mod live_settings;
pub(crate) mod long_strings;
pub(crate) mod lua_checks;
pub(crate) mod node_questions;
pub(crate) mod options;
pub(crate) mod pages;
pub(crate) mod partition_keys;
mod password_checks;
pub(crate) mod pieces;
pub(crate) mod process;
mod submit;
pub(crate) mod subnets;
pub(crate) mod synced_core;
pub(crate) mod tls;
pub(crate) mod tls_handshake;
pub(crate) mod unread;
pub(crate) mod waiting_clients;

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use jumpgate_requests::durable::SyncWait;
use jumpgate_requests::lane::OpenRuns;
use jumpgate_types::api::{CensusScope, ClusterCensus, Database, Error, Key, KeyCounts, KeySpace, SyncedSpaces};
use jumpgate_types::base::SlotSet;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::client_report::RedisClients;
use self::json_commands::CommandRunner;
use self::known_queues::KnownQueues;
use self::live_settings::LiveSettings;
use self::options::GatewayOptions;
use self::pages::Pages;
use self::partition_keys::PartitionKeys;
use self::process::ProcessOptions;
pub(crate) use self::submit::{Arrival, GRACE, SentWrite, is_degraded, no_quorum, wait, wait_longer};
use self::synced_core::{PendingSync, SyncedCore};
use self::unread::SentValues;
use self::waiting_clients::ClientCounts;
use crate::pool::Pool;
use crate::service::{Core, SyncObstacle};
use crate::telemetry::traffic::LogBudget;

/// The time-out for the core's status, which needs no other node.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a census waits for other nodes. Libraries send `INFO` when they connect, also during a failover.
const CENSUS_WAIT: Duration = Duration::from_millis(250);

/// Searches whose keys are compared at once. Each takes a thread.
const SEARCHES_MAX: usize = 8;

/// Shared by all connections of a gateway.
pub(crate) struct Shared {
    pub(crate) core: Arc<dyn Core>,
    /// The core that `core` wraps, whose writes wait for no disk.
    unsynced_core: Arc<dyn Core>,
    /// See [`Self::syncing_always`].
    syncing_always: OnceLock<Arc<Self>>,
    pub(crate) options: GatewayOptions,
    pub(crate) settings: Arc<LiveSettings>,
    pub(crate) process: ProcessOptions,
    pub(crate) pool: Arc<Pool>,
    pub(crate) log_budget: LogBudget,
    pub(crate) pages: Pages,
    pub(crate) sent_values: SentValues,
    pub(crate) searches: Arc<Semaphore>,
    /// Redis clients that wait in a blocking command.
    pub(crate) blocked: ClientCounts,
    /// Redis clients with subscriptions, by the key space in which they first subscribed.
    pub(crate) subscribers: ClientCounts,
    /// Set before the first connection is accepted.
    pub(crate) redis_clients: OnceLock<Arc<dyn RedisClients>>,
    /// Set before the first connection is accepted.
    pub(crate) command_runner: OnceLock<Arc<dyn CommandRunner>>,
    /// By the database's number.
    pub(crate) queues: [Mutex<KnownQueues>; Database::COUNT as usize],
    /// Numbers the runs that restore collections.
    pub(crate) restores: Mutex<OpenRuns>,
    /// One key in each partition, by which a run is routed to that partition.
    partition_routes: PartitionKeys,
    last_backup: last_backup::KnownBackup,
    /// Cancelled when connections should finish their requests and close.
    pub(crate) shutdown: CancellationToken,
    /// Cancelled when all connections have closed, or the drain time-out has passed: then they close at once.
    pub(crate) abort: CancellationToken,
}

impl Shared {
    pub(crate) fn new(core: Arc<dyn Core>, options: GatewayOptions, process: ProcessOptions) -> Self {
        Self::with_shutdown(core, options, process, CancellationToken::new())
    }

    fn with_shutdown(
        core: Arc<dyn Core>,
        options: GatewayOptions,
        process: ProcessOptions,
        shutdown: CancellationToken,
    ) -> Self {
        let pool = options.pool_or_new();
        let live = process.steering.as_ref().map(|steering| steering.live_settings());
        Self {
            core: SyncedCore::wrap(Arc::clone(&core), &process, &shutdown),
            unsynced_core: core,
            syncing_always: OnceLock::new(),
            settings: live.unwrap_or_else(|| Arc::new(LiveSettings::new(&options))),
            options,
            process,
            log_budget: LogBudget::default(),
            pages: Pages::new(&pool),
            sent_values: SentValues::new(&pool),
            searches: Arc::new(Semaphore::new(SEARCHES_MAX)),
            pool,
            blocked: ClientCounts::default(),
            subscribers: ClientCounts::default(),
            redis_clients: OnceLock::new(),
            command_runner: OnceLock::new(),
            queues: Default::default(),
            restores: Mutex::new(OpenRuns::new(rand::random())),
            partition_routes: PartitionKeys::default(),
            last_backup: Arc::default(),
            shutdown,
            abort: CancellationToken::new(),
        }
    }

    /// This gateway as if it had `sync = "always"` for all keys, for the writes that ask for that. It shares this
    /// one's memory, limits and end.
    pub(crate) fn syncing_always(&self) -> &Arc<Self> {
        self.syncing_always.get_or_init(|| {
            let options = GatewayOptions { pool: Some(Arc::clone(&self.pool)), ..self.options.clone() };
            let process = ProcessOptions { synced_spaces: SyncedSpaces::ALL, ..self.process.clone() };
            Arc::new(Self {
                searches: Arc::clone(&self.searches),
                blocked: self.blocked.clone(),
                command_runner: self.command_runner.clone(),
                last_backup: Arc::clone(&self.last_backup),
                abort: self.abort.clone(),
                ..Self::with_shutdown(Arc::clone(&self.unsynced_core), options, process, self.shutdown.clone())
            })
        })
    }

    /// Refuses a write that would end with [`Self::sync_what_was_read`], if that can't succeed without an operator.
    /// Afterwards, the error could only say that the outcome is unknown.
    pub(crate) async fn check_syncable(&self, space: KeySpace) -> Result<(), Error> {
        if self.is_synced(space) { synced_core::check_syncable(&*self.core).await } else { Ok(()) }
    }

    /// Waits until the earlier writes of `space` are synced, if its writes wait for disks. A write that acts on what it
    /// has read calls this before it answers:
    ///
    /// 1. One client deletes a key, and still waits for the sync.
    /// 2. Another client's `FLUSHALL` doesn't list that key, so it never writes to the key's partition.
    /// 3. `FLUSHALL` is acknowledged, and a power cut brings the key back.
    pub(crate) async fn sync_what_was_read(
        &self,
        space: KeySpace,
        arrival: Arrival,
        timeout: Duration,
    ) -> Result<(), Error> {
        if !self.is_synced(space) {
            return Ok(());
        }
        let place = space.database().and_then(|database| self.core.place(&Key::all_of(database)));
        let sync = PendingSync {
            core: &*self.core,
            shutdown: &self.shutdown,
            partition: place.map(|place| place.partition),
            arrival,
            deadline: tokio::time::Instant::now() + timeout,
        };
        sync.until_confirmed(SyncWait::Ordinary).await
    }

    /// Whether the writes of `space` wait for disks.
    pub(crate) fn is_synced(&self, space: KeySpace) -> bool {
        self.process.spaces_synced_now().contains(space)
    }

    /// The error for a write to `key`, if that waits for disks which can't take it now. A failover is no such reason.
    pub(crate) fn refusal_by_disks(&self, key: &Key) -> Option<Error> {
        if !self.is_synced(key.space()) {
            return None;
        }
        match self.core.sync_obstacle(self.core.place(key)?.partition)? {
            SyncObstacle::NoPrimary => None,
            obstacle => Some(Error::DeadlineBefore(synced_core::refusal(obstacle))),
        }
    }

    /// The cluster's key counts; `None` below level 3, or if this node hangs.
    pub(crate) async fn census(&self, scope: CensusScope) -> Option<ClusterCensus> {
        tokio::time::timeout(CENSUS_WAIT + GRACE, self.core.census(scope, CENSUS_WAIT)).await.ok().flatten()
    }

    /// Counts the main key space's keys in the hash slots that the nodes in `servers` serve.
    pub(crate) async fn census_of(&self, servers: SlotSet) -> Option<KeyCounts> {
        tokio::time::timeout(CENSUS_WAIT + GRACE, self.core.census_of(servers, CENSUS_WAIT)).await.ok()??.main
    }
}
