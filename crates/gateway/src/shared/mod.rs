//! The code that the gateway's protocols share. Nothing here knows HTTP, Redis' protocol or FTP.
//!
//! | file | what it holds |
//! |---|---|
//! | `options` | [`GatewayOptions`]: limits and time-outs |
//! | `process` | [`ProcessOptions`]: what the node's process does for its gateway |
//! | `live_settings` | [`LiveSettings`]: the options that change while the gateway runs |
//! | `node_questions` | operators' questions for all nodes |
//! | `submit` | how a request reaches the core |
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
//! | `file_store`, `collector` | run [`crate::files`] on the core; delete chunks that no file uses |
//! | `waiting_clients` | the numbers of blocked and subscribed clients in each key space |
//! | `client_report` | what the dashboard shows of a node's Redis clients |
//! | `known_queues` | the queues that were found in each database |
//! | `partition_keys` | a key in each partition |
//! | `last_backup` | the record that says when the last backup was taken |
//! | `clock` | the gateway's clocks |

pub(crate) mod alarm;
pub(crate) mod client_certificates;
pub(crate) mod client_report;
pub(crate) mod clock;
pub(crate) mod collector;
pub(crate) mod connection;
pub(crate) mod file_store;
pub(crate) mod guard;
pub(crate) mod known_queues;
mod last_backup;
pub(crate) mod live_settings;
pub(crate) mod long_strings;
pub(crate) mod node_questions;
pub(crate) mod options;
pub(crate) mod pages;
pub(crate) mod partition_keys;
mod password_checks;
pub(crate) mod process;
mod submit;
pub(crate) mod subnets;
pub(crate) mod tls;
pub(crate) mod tls_handshake;
pub(crate) mod unread;
pub(crate) mod waiting_clients;

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use jumpgate_requests::lane::OpenRuns;
use jumpgate_types::api::{CensusScope, ClusterCensus, Database, KeyCounts};
use jumpgate_types::base::SlotSet;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::client_report::RedisClients;
use self::known_queues::KnownQueues;
use self::live_settings::LiveSettings;
use self::options::GatewayOptions;
use self::pages::Pages;
use self::partition_keys::PartitionKeys;
use self::process::ProcessOptions;
pub(crate) use self::submit::{Arrival, GRACE, SentWrite, is_degraded, no_quorum, wait, wait_longer};
use self::unread::SentValues;
use self::waiting_clients::ClientCounts;
use crate::pool::Pool;
use crate::service::Core;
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
        let pool = options.pool_or_new();
        let live = process.steering.as_ref().map(|steering| steering.live_settings());
        Self {
            core,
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
            queues: Default::default(),
            restores: Mutex::new(OpenRuns::new(rand::random())),
            partition_routes: PartitionKeys::default(),
            last_backup: Arc::default(),
            shutdown: CancellationToken::new(),
            abort: CancellationToken::new(),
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
