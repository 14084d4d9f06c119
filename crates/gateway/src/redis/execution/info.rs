//! `INFO`. The section `Keyspace` has the keys of `DBSIZE`, and the others describe the answering node. What a node doesn't measure
//! is left out, unless another field announces it: monitoring scripts index such fields without looking whether they are there.

mod replication;

use std::fmt::{Display, Write as _};
use std::time::{SystemTime, UNIX_EPOCH};

use jumpgate_commands::connection::{REDIS_VERSION, has_section};
use jumpgate_commands::double;
use jumpgate_commands::level::needs_upgrade;
use jumpgate_types::api::{CensusScope, ClusterStatus, KeyCounts, KeySpace};
use jumpgate_types::base::Feature;
use jumpgate_types::redis::{Failure, Reply, TopicKind};
use tokio::time::timeout;

use super::config::{described_space, eviction_policy, listening_port};
use super::executor::Executor;
use super::listing::estimated_keys;
use super::persistence;
use crate::redis::Port;
use crate::shared::{STATUS_TIMEOUT, Shared};
use crate::telemetry::process;
use crate::telemetry::redis::CommandCounts;

/// An empty Redis counts about this much, so that its fragmentation stays a small number.
const COUNTED_BYTES_MIN: u64 = 1 << 20;

/// The text of the sections that a client has asked for.
struct Info<'a> {
    asked: &'a [String],
    text: String,
}

impl Info<'_> {
    /// Begins a section if it is asked for, and returns whether it is.
    fn begin(&mut self, section: &str) -> bool {
        let is_asked_for = has_section(self.asked, section);
        if is_asked_for {
            let before = if self.text.is_empty() { "" } else { "\r\n" };
            write!(self.text, "{before}# {section}\r\n").expect("a string takes everything");
        }
        is_asked_for
    }

    fn add(&mut self, name: impl Display, value: impl Display) {
        write!(self.text, "{name}:{value}\r\n").expect("a string takes everything");
    }

    fn add_bytes(&mut self, name: &str, bytes: u64) {
        self.add(name, bytes);
        self.add(format_args!("{name}_human"), human(bytes));
    }

    fn add_keys(&mut self, database: u8, KeyCounts { keys, expiring, average_ttl_ms, .. }: KeyCounts) {
        if keys > 0 {
            self.add(
                format_args!("db{database}"),
                format_args!("keys={keys},expires={expiring},avg_ttl={average_ttl_ms}"),
            );
        }
    }
}

/// The given sections of `INFO`, or the default ones.
pub(super) async fn answer(shared: &Shared, executor: &mut Executor, sections: &[String]) -> Reply {
    let has_hash_slots = executor.has_hash_slots(&*shared.core).await;
    let is_cluster = if executor.port == Port::Standalone { Some(false) } else { has_hash_slots };
    let status = timeout(STATUS_TIMEOUT, shared.core.status()).await.unwrap_or_default();
    let counts = executor.server.statistics.counts(shared);
    let mut info = Info { asked: sections, text: String::new() };
    if info.begin("Server") {
        server(&mut info, shared, executor, &status, is_cluster);
        info.add("availability_zone", zone(shared, &status.node).await.unwrap_or_default());
    }
    if info.begin("Clients") {
        info.add("connected_clients", shared.options.traffic.connections.value());
        info.add("maxclients", crate::shared::connection::connections_max(shared));
        info.add("pubsub_clients", shared.options.traffic.redis.pubsub.subscribers.value());
        info.add("tracking_clients", executor.hub().tracking_clients());
        info.add("blocked_clients", executor.server.blocked.count());
        let [keys, keys_of_groups] = executor.server.blocked.count_keys();
        info.add("total_blocking_keys", keys);
        info.add("total_blocking_keys_on_nokey", keys_of_groups);
    }
    if info.begin("Memory") {
        memory(&mut info, shared, described_space(executor)).await;
    }
    if info.begin("Persistence") {
        let is_loading = has_hash_slots.is_none() || shared.process.is_loading();
        info.add("loading", u8::from(is_loading));
        persistence::fields(shared, &executor.server, &status.node)
            .iter()
            .for_each(|(name, value)| info.add(name, value));
        if shared.process.redis_server.is_none() {
            info.add("rdb_changes_since_last_save", executor.server.samples.unsaved_changes(shared));
        }
        if is_loading {
            loading(&mut info, executor);
        }
    }
    if info.begin("Stats") {
        counts.stats.iter().for_each(|(name, count)| info.add(name, count));
        present_stats(&mut info, shared, executor);
    }
    if info.begin("Replication") {
        replication::fields(shared, executor, &status).iter().for_each(|(name, value)| info.add(name, value));
    }
    if info.begin("CPU")
        && let Some((user, system)) = process::user_and_system_seconds()
    {
        info.add("used_cpu_sys", format_args!("{system:.6}"));
        info.add("used_cpu_user", format_args!("{user:.6}"));
        // A node starts no other process.
        info.add("used_cpu_sys_children", "0.000000");
        info.add("used_cpu_user_children", "0.000000");
    }
    if info.begin("Commandstats") {
        counts.commands.iter().for_each(|(name, counts)| info.add(format_args!("cmdstat_{name}"), command(*counts)));
    }
    if info.begin("Errorstats") {
        for (code, count) in &counts.errors {
            info.add(format_args!("errorstat_{code}"), format_args!("count={count}"));
        }
    }
    if info.begin("Cluster")
        && let Some(is_cluster) = is_cluster
    {
        info.add("cluster_enabled", u8::from(is_cluster));
    }
    if info.begin("Keyspace") {
        keyspace(&mut info, shared, executor, &status).await;
    }
    Reply::text(info.text)
}

fn server(info: &mut Info, shared: &Shared, executor: &Executor, status: &ClusterStatus, is_cluster: Option<bool>) {
    info.add("redis_version", REDIS_VERSION);
    if let Some(is_cluster) = is_cluster {
        info.add("redis_mode", if is_cluster { "cluster" } else { "standalone" });
    }
    info.add("server_name", "jumpgate");
    info.add("jumpgate_version", env!("CARGO_PKG_VERSION"));
    info.add("os", std::env::consts::OS);
    info.add("arch_bits", usize::BITS);
    info.add("process_id", std::process::id());
    info.add("run_id", status.nodes.iter().find(|node| node.name == status.node).map_or("", |me| &me.incarnation));
    if let Some(port) = listening_port(&shared.options, executor) {
        info.add("tcp_port", port);
    }
    info.add("server_time_usec", SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros());
    let uptime_s = executor.server.uptime().as_secs();
    info.add("uptime_in_seconds", uptime_s);
    info.add("uptime_in_days", uptime_s / 86_400);
}

/// The zone of the node `name` in the layout that is in force.
async fn zone(shared: &Shared, name: &str) -> Option<String> {
    let layout = timeout(STATUS_TIMEOUT, shared.core.layout()).await.ok()??;
    Some(layout.zones.into_iter().find(|zone| zone.nodes.iter().any(|node| node == name))?.name)
}

/// The fields that `loading:1` announces. They are those of a Redis that doesn't know the size of its data.
fn loading(info: &mut Info<'_>, executor: &Executor) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    info.add("loading_start_time", now.saturating_sub(executor.server.uptime()).as_secs());
    info.add("loading_total_bytes", 0);
    info.add("loading_rdb_used_mem", 0);
    info.add("loading_loaded_bytes", 0);
    info.add("loading_loaded_perc", "0.00");
    info.add("loading_eta_seconds", 1);
}

/// The fields of the section `Stats` that are no counters.
fn present_stats(info: &mut Info<'_>, shared: &Shared, executor: &Executor) {
    let [commands, input_bytes, output_bytes] = executor.server.samples.rates(shared);
    info.add("instantaneous_ops_per_sec", commands.round());
    info.add("instantaneous_input_kbps", format_args!("{:.2}", input_bytes / 1024.0));
    info.add("instantaneous_output_kbps", format_args!("{:.2}", output_bytes / 1024.0));
    info.add("pubsub_channels", executor.hub().topic_count(TopicKind::Channel));
    info.add("pubsub_patterns", executor.hub().topic_count(TopicKind::Pattern));
    info.add("pubsubshard_channels", executor.hub().topic_count(TopicKind::ShardChannel));
    info.add("latest_fork_usec", 0);
    info.add("total_forks", 0);
    info.add("tracking_total_keys", executor.hub().tracked_keys());
}

/// A database with a limit of its own stands for the whole server, because clients compare `used_memory` with `maxmemory`.
async fn memory(info: &mut Info<'_>, shared: &Shared, space: KeySpace) {
    let settings = shared.settings.get();
    let mut usage = shared.core.usage();
    let counted_bytes = (usage.memory_bytes + shared.pool.used_bytes() as u64).max(COUNTED_BYTES_MIN);
    if let Some((database, limit)) = space.database().zip(settings.databases.of(space).memory_bytes) {
        let all = shared.census(CensusScope::DatabasesAtAnyCopy).await.unwrap_or_default().databases;
        usage.memory_bytes = all.iter().find(|it| it.db == database.number()).map_or(0, |it| it.bytes);
        (usage.memory_limit_bytes, usage.memory_peak_bytes) =
            (limit, usage.memory_peak_bytes.min(limit).max(usage.memory_bytes));
    }
    info.add_bytes("used_memory", usage.memory_bytes);
    if let Some(bytes) = process::resident_memory_bytes() {
        info.add_bytes("used_memory_rss", bytes);
        info.add("mem_fragmentation_ratio", format_args!("{:.2}", bytes as f64 / counted_bytes as f64));
        info.add("mem_fragmentation_bytes", bytes.cast_signed() - counted_bytes.cast_signed());
    }
    if let Some(bytes) = process::system_memory_bytes() {
        info.add_bytes("total_system_memory", bytes);
    }
    info.add_bytes("used_memory_peak", usage.memory_peak_bytes);
    info.add("used_memory_peak_perc", format_args!("{:.2}%", percent(usage.memory_bytes, usage.memory_peak_bytes)));
    info.add("used_memory_dataset", usage.memory_bytes);
    info.add_bytes("maxmemory", usage.memory_limit_bytes);
    info.add("maxmemory_policy", eviction_policy(&settings, space));
}

/// `MEMORY STATS`. The keys are those of `INFO`.
pub(super) async fn memory_stats(shared: &Shared, executor: &Executor) -> Result<Reply, Failure> {
    if !shared.core.level().has(Feature::MemoryCommands) {
        return Err(needs_upgrade("MEMORY STATS works"));
    }
    let (usage, clients) = (shared.core.usage(), shared.pool.used_bytes() as u64);
    let (data, named) = (usage.memory_bytes, |name, value| (Reply::fixed(name), value));
    let mut facts = vec![
        named("peak.allocated", Reply::number(usage.memory_peak_bytes + clients)),
        named("total.allocated", Reply::number(data + clients)),
        named("clients.normal", Reply::number(clients)),
        named("overhead.total", Reply::number(clients)),
        named("dataset.bytes", Reply::number(data)),
        named("dataset.percentage", double::reply(percent(data, data + clients))),
        named("peak.percentage", double::reply(percent(data, usage.memory_peak_bytes))),
    ];
    let keys = match (executor.port, executor.listed_servers(shared)) {
        (Port::Cluster, _) if !executor.reach.has(KeySpace::Main) => None,
        (Port::Cluster, Some(servers)) => Some(shared.census_of(servers).await.unwrap_or_default().keys),
        (Port::Cluster, None) => shared.census(CensusScope::Main).await.and_then(|census| Some(census.main?.keys)),
        (Port::Standalone, _) => {
            let census = shared.census(CensusScope::Databases).await;
            census.map(|it| it.databases.iter().filter(|it| executor.reach.has_database(it.db)).map(|it| it.keys).sum())
        }
    };
    facts.extend(keys.map(|keys| named("keys.count", Reply::number(keys))));
    Ok(Reply::Map(facts))
}

fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 100.0 } else { 100.0 * part as f64 / whole as f64 }
}

fn command(CommandCounts { calls, took_ns, failed, rejected }: CommandCounts) -> String {
    let (usec, each) = (took_ns / 1000, took_ns as f64 / 1000.0 / calls.max(1) as f64);
    format!("calls={calls},usec={usec},usec_per_call={each:.2},rejected_calls={rejected},failed_calls={failed}")
}

async fn keyspace(info: &mut Info<'_>, shared: &Shared, executor: &Executor, status: &ClusterStatus) {
    match (executor.port, executor.listed_servers(shared)) {
        (Port::Cluster, _) if !executor.reach.has(KeySpace::Main) => {}
        (Port::Cluster, Some(servers)) => info.add_keys(0, shared.census_of(servers).await.unwrap_or_default()),
        (Port::Cluster, None) => {
            let census = shared.census(CensusScope::Main).await.unwrap_or_default();
            let estimate = KeyCounts { keys: estimated_keys(status, &census), ..KeyCounts::default() };
            info.add_keys(0, census.main.unwrap_or(estimate));
        }
        (Port::Standalone, _) => {
            for database in shared.census(CensusScope::Databases).await.unwrap_or_default().databases {
                if executor.reach.has_database(database.db) {
                    info.add_keys(database.db, database.counts());
                }
            }
        }
    }
}

/// A size as Redis writes it for people, in powers of 1024.
fn human(bytes: u64) -> String {
    let units = [(50, 'P'), (40, 'T'), (30, 'G'), (20, 'M'), (10, 'K')];
    match units.into_iter().find(|(bits, _)| bytes >> bits > 0) {
        Some((bits, unit)) => format!("{:.2}{unit}", bytes as f64 / (1_u64 << bits) as f64),
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_written_as_redis_does() {
        assert_eq!([0, 1023, 1024, 1_000_000, 2 << 30].map(human), ["0B", "1023B", "1.00K", "976.56K", "2.00G"]);
    }
}
