//! The routes that every node answers itself, leader or not: the dashboard, the cluster's state, metrics, health
//! checks, and 404 for unknown paths.

use futures_util::future::join;
use jumpgate_types::api::advice::{self, Damage};
use jumpgate_types::api::json::{Keyed, to_base64};
use jumpgate_types::api::{CensusScope, ClusterStatus, Database, FullStatus, Key, KeySpace, Location, TrafficStatus};
use jumpgate_types::base::{Feature, Level};
use serde::Serialize;
use warp::http::Method;
use warp::http::header::{ALLOW, HeaderValue};

use super::{clients, dashboard, database_metrics, openapi, queues, relay};
use crate::access::{Grant, Role};
use crate::http::answers::compress;
use crate::http::answers::{HandlerResult, ONLY_READ, json, options, other_method};
use crate::http::cors::Origins;
use crate::http::paths::HEALTH;
use crate::http::problem::Problem;
use crate::http::request::call::{Call, key_below};
use crate::shared::{STATUS_TIMEOUT, Shared};
use crate::telemetry::metrics::{Family, exposition};
use crate::telemetry::traffic::LATENCY_BOUNDS_US;

const TEXT: &str = "text/plain; charset=utf-8";
const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

const OPENAPI: &str = "/openapi.json";

const MAP: &str = "/v1/cluster/map";

/// The key counts of the main key space. They have a route of their own, because every primary has to answer, which
/// would delay `/v1/cluster` during a failover.
pub(crate) const KEYS: &str = "/v1/cluster/keys";

const LIMITS: &str = "/v1/limits";

/// Whether this node has all its copies, also in its journal. A rolling restart waits for this before the next node.
const FILLED: &str = "/readyz/copies";

/// The route that locates a key, below the root of any scope.
pub(crate) const LOCATE: &str = "/locate/";

/// The answer of `/v1/cluster`.
#[derive(Serialize)]
struct ClusterJson {
    #[serde(flatten)]
    status: FullStatus,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    redis_clients: Vec<RedisClientsJson>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    advice: Vec<String>,
    /// What other nodes have forwarded to this one. Its `traffic` has only its own clients' requests.
    forwarded_requests: u64,
}

/// This node's blocked and subscribed Redis clients in one key space.
#[derive(Serialize)]
struct RedisClientsJson {
    /// `None` for the main key space.
    db: Option<u8>,
    blocked: u64,
    subscribers: u64,
    /// The database's partition and nodes. A database whose workers wait for jobs often has no keys, and is then
    /// missing from `databases`.
    location: Option<Location>,
}

pub(crate) async fn handle(shared: &Shared, origins: &Origins, call: &Call) -> HandlerResult {
    let path = call.path();
    let is_known =
        matches!(path, "/" | "/v1/cluster" | MAP | KEYS | clients::PATH | queues::PATH | LIMITS | "/metrics" | OPENAPI);
    if !is_known && !HEALTH.contains(&path) {
        return Err(Problem::no_such_path());
    }
    match call.method {
        Method::GET | Method::HEAD => {}
        // HAProxy checks with this method by default.
        Method::OPTIONS if !is_known => {
            let mut response = health_check(shared, path).unwrap_or_else(|problem| problem.into_response(&call.method));
            response.headers_mut().insert(ALLOW, HeaderValue::from_static(ONLY_READ));
            return Ok(response);
        }
        Method::OPTIONS => return Ok(options(ONLY_READ)),
        _ => return Err(Problem::method_not_allowed(ONLY_READ)),
    }
    if matches!(path, "/v1/cluster" | clients::PATH)
        && let Some(answer) = relay::to_named_node(shared, call).await?
    {
        return Ok(answer);
    }
    match path {
        "/" => dashboard::page(origins),
        "/v1/cluster" => cluster(shared, call.grant()).await,
        clients::PATH => clients::handle(shared, call.grant()),
        queues::PATH => queues::handle(shared, call.grant()).await,
        KEYS => {
            call.may_use_space(shared)?;
            main_keys(shared).await
        }
        LIMITS => limits(shared, call),
        MAP => json(&shared.core.partition_map()),
        "/metrics" => metrics(shared, call.grant()).await,
        OPENAPI => Ok(openapi::answer()),
        _ => health_check(shared, path),
    }
}

async fn metrics(shared: &Shared, grant: &Grant) -> HandlerResult {
    let text = tokio::time::timeout(STATUS_TIMEOUT, shared.options.metrics.text());
    let (text, backup, databases) = tokio::join!(text, shared.last_backup(), database_metrics::families(shared, grant));
    let text = text.map_err(|_| Problem::not_ready("this node's metrics were not available in time"))?;
    let last_backup =
        Family::gauge("jumpgate_last_backup_timestamp_seconds", "When the cluster's last complete backup began.")
            .of(backup.map(|backup| backup.began_at_ms / 1000));
    Ok(compress::answer(PROMETHEUS_TEXT, text + &exposition(&[last_backup]) + &exposition(&databases)))
}

/// The limits of the client's writes, so that an import can be checked beforehand, and this node's memory limits.
fn limits(shared: &Shared, call: &Call) -> HandlerResult {
    let access = call.grant().to_access();
    let in_force = shared.core.usage().memory_limit_bytes;
    json(&serde_json::json!({
        "key_bytes": shared.options.key_bytes_max,
        "value_bytes": shared.options.value_bytes_max,
        "string_bytes": shared.string_bytes_max(),
        "may_write": access.may_write,
        "may_flush": access.may_flush,
        "databases": call.grant().reach().databases(),
        "prefixes_base64": Vec::from_iter(access.prefixes.iter().map(|prefix| to_base64(prefix))),
        "memory": shared.settings.get().memory.clone().map(|memory| memory.at_level(shared.core.level(), in_force)),
    }))
}

async fn cluster(shared: &Shared, grant: &Grant) -> HandlerResult {
    // The slow requests come first, so that the status is as fresh as possible.
    let (census, backup) = tokio::join!(shared.census(CensusScope::DatabasesAtAnyCopy), shared.last_backup());
    let mut census = census.unwrap_or_default();
    census.databases.retain(|counted| grant.reach().has_database(counted.db));
    let status = tokio::time::timeout(STATUS_TIMEOUT, join(shared.core.status(), shared.core.layout())).await;
    let (status, layout) = status.map_err(|_| Problem::not_ready("this node's state was not available in time"))?;
    let mut status = FullStatus::new(with_traffic(shared, status), shared.core.kept(), census.databases)
        .with_journal(shared.core.journal())
        .with_backup(backup);
    status.damage = damage(shared, &status.status);
    let configured = Database::all().filter(|database| {
        grant.reach().has_database(database.number()) && database_metrics::has_settings(shared, *database)
    });
    status.database_settings = configured.map(|database| database_metrics::settings_of(shared, database)).collect();
    status.redis_ports = clients::ports(shared);
    status.layout = layout;
    status.rivals = shared.core.rivals();
    json(&ClusterJson {
        advice: advice::lines(&status),
        status,
        redis_clients: redis_clients(shared, grant),
        forwarded_requests: shared.core.forwarded_requests(),
    })
}

fn damage(shared: &Shared, status: &ClusterStatus) -> Option<Damage> {
    // Skip the partition map while the cluster is healthy: the map is long, and the dashboard asks every second.
    if status.partitions.total == 0 || status.quorum && status.partitions.lost + status.partitions.unavailable == 0 {
        return None;
    }
    let locate = |database: Database| Some((database.number(), shared.core.locate(&Key::all_of(database))?));
    let databases = Database::all().filter(|_| Level(status.level).has(Feature::Databases)).filter_map(locate);
    Damage::of(status, &shared.core.partition_map(), databases)
}

fn redis_clients(shared: &Shared, grant: &Grant) -> Vec<RedisClientsJson> {
    let of_space = |space: KeySpace| {
        let (blocked, subscribers) = (shared.blocked.of(space), shared.subscribers.of(space));
        (blocked + subscribers > 0).then(|| {
            let location = space.database().and_then(|database| shared.core.locate(&Key::all_of(database)));
            RedisClientsJson { db: space.database().map(Database::number), blocked, subscribers, location }
        })
    };
    Database::all()
        .map(KeySpace::Database)
        .chain([KeySpace::Main])
        .filter(|space| grant.reach().has(*space))
        .filter_map(of_space)
        .collect()
}

async fn main_keys(shared: &Shared) -> HandlerResult {
    let counts = shared.census(CensusScope::Main).await.and_then(|census| census.main);
    let counts = counts.ok_or_else(|| Problem::not_ready("no primary has counted its keys in time"))?;
    json(&serde_json::json!({"keys": counts.keys, "expiring": counts.expiring, "bytes": counts.bytes}))
}

fn health_check(shared: &Shared, path: &str) -> HandlerResult {
    match path {
        "/healthz" => health_answer(shared.core.health().alive, "this node makes no progress"),
        "/readyz" => health_answer(shared.core.health().ready, "this node can't serve yet")
            .map_err(|problem| shared.core.kept().waiting.map_or(problem, Problem::not_ready_because)),
        FILLED => health_answer(shared.core.is_filled(), why_not_filled(shared)),
        "/servez" => health_answer(shared.core.serves_reads(), "this node can't answer reads yet"),
        _ => health_answer(
            shared.core.health().leader,
            "this node doesn't lead, or has no quorum, or is still taking over",
        ),
    }
}

/// Adds the traffic of this node's gateway. Other nodes don't report theirs.
fn with_traffic(shared: &Shared, mut status: ClusterStatus) -> ClusterStatus {
    let traffic = &shared.options.traffic;
    let myself = status.nodes.iter_mut().find(|node| node.name == status.node);
    if let Some(myself) = myself {
        let [reads, writes] = [false, true].map(|writes| traffic.data_latencies(writes));
        myself.traffic = Some(TrafficStatus {
            bounds_us: LATENCY_BOUNDS_US.to_vec(),
            reads: reads.counts.to_vec(),
            writes: writes.counts.to_vec(),
            failed: traffic.failed(),
            in_flight: traffic.in_flight(),
            connections: traffic.connections.value(),
            viewers: traffic.viewers.value(),
        });
    }
    status
}

/// The location of a key, whether or not it exists.
pub(crate) fn locate(shared: &Shared, call: &Call) -> HandlerResult {
    if let Some(answer) = other_method(&call.method, ONLY_READ) {
        return answer;
    }
    let key = key_below(LOCATE, call.path(), shared.options.key_bytes_max)?;
    call.may_key(shared, Role::Read, key.name())?;
    let located = shared.core.locate(&key);
    located.map_or_else(
        || Err(Problem::not_ready("this node knows no cluster yet")),
        |location| json(&Keyed::location(&key, location)),
    )
}

fn why_not_filled(shared: &Shared) -> &'static str {
    if shared.core.health().ready && !shared.core.journal().awaited_disks.is_empty() {
        "this node's journal doesn't have all of its copies yet; `jumpgate status` says how far the disks are"
    } else {
        "this node doesn't have all of its copies yet"
    }
}

fn health_answer(is_healthy: bool, otherwise: &'static str) -> HandlerResult {
    if is_healthy { Ok(compress::answer(TEXT, "ok\n")) } else { Err(Problem::not_ready(otherwise)) }
}
