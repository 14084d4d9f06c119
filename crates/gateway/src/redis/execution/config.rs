//! `CONFIG`: the node's settings under Redis' names. `CONFIG SET` changes `maxmemory` and `maxmemory-policy` on all
//! nodes. It changes `notify-keyspace-events` and those of `SLOWLOG`, with `[redis] one_server` on all nodes, too. It also
//! changes `save`, `appendonly`, `appendfsync` and `stop-writes-on-bgsave-error` of `redis-server`.
//! For every other setting it names the step that works.

use std::collections::HashSet;
use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use jumpgate_commands::glob::Pattern;
use jumpgate_commands::level::needs_upgrade;
use jumpgate_commands::number;
use jumpgate_types::api::{
    Database, EvictionPolicy, KeySpace, MemoryOverride, NodeQuestion, SettingValue, SyncedSpaces,
};
use jumpgate_types::base::{EvictInDatabases, Feature, WhenFull};
use jumpgate_types::redis::{ErrorCode, Failure, Reply};

use super::cluster;
use super::describe::check_count;
use super::executor::Executor;
use crate::GatewayOptions;
use crate::access::Reach;
use crate::redis::inspection::SlowLogSetting;
use crate::redis::pubsub::EventFlags;
use crate::redis::{Port, Role};
use crate::shared::Shared;
use crate::shared::client_report::RedisClients;
use crate::shared::live_settings::Settings;
use crate::shared::node_questions::CHANGES_WITHIN;
use crate::shared::process::RedisProcess;

/// How much of an unknown name an error repeats.
const NAME_CHARACTERS_MAX: usize = 64;
/// The setting of keyspace notifications.
const EVENTS: &str = "notify-keyspace-events";

const STOPS_FOR_SAVES: &str = "stop-writes-on-bgsave-error";
const MEMORY: &str = "maxmemory";
const POLICY: &str = "maxmemory-policy";

/// The ends of the steps that change a setting of cluster.toml.
const THEN_RELOAD: &str = "in cluster.toml, then run `jumpgate reload`";
const THEN_RESTART: &str = "in cluster.toml, then restart the nodes one by one";
/// The step for the program under the name `redis-server`.
const IN_REDIS_CONF: &str = "change it in redis.conf or the options, then restart";
/// The settings of cluster.toml that [`Setting::source`] names, and that change without a restart.
const RELOADED: [&str; 4] = ["[limits] connections", "[limits] memory", "[limits] when_full", "[database.N]"];

/// Settings of Redis that `CONFIG GET` doesn't have, by the beginnings of their names, and the step that has their
/// effect.
const STEPS_INSTEAD: [(&[&str], &str); 7] = [
    (
        &["requirepass", "aclfile", "protected-mode"],
        "`jumpgate token` makes a password; add its line to [security] tokens_file, which running nodes read again",
    ),
    (&["loglevel"], "change [cluster] log_level in cluster.toml, then run `jumpgate reload`"),
    (&["tls-"], "running nodes read the files of [security] tls_cert and tls_key again when those change"),
    (&["bind", "unixsocket"], "change [[node]] or [redis] in cluster.toml, then restart the nodes one by one"),
    (
        &["dir", "dbfilename", "append", "auto-aof-", "aof-"],
        "[cluster] journal and `jumpgate backup` put the data on disks",
    ),
    (
        &["min-replicas-", "min-slaves-"],
        "every write is on all copies in sync; [cluster] min_copies is their least number",
    ),
    (
        &["masterauth", "masteruser", "replica", "slave", "repl-"],
        "nodes replicate by themselves; `jumpgate import --follow` follows a Redis",
    ),
];

/// Sizes that no setting changes. Libraries read them to size their collections.
const FIXED: [(&str, i64); 14] = [
    ("hash-max-listpack-entries", 128),
    ("hash-max-listpack-value", 64),
    ("hash-max-ziplist-entries", 128),
    ("hash-max-ziplist-value", 64),
    ("list-max-listpack-size", 128),
    ("list-max-ziplist-size", 128),
    ("set-max-intset-entries", 512),
    ("set-max-listpack-entries", 128),
    ("set-max-listpack-value", 64),
    ("stream-node-max-entries", 100),
    ("zset-max-listpack-entries", 128),
    ("zset-max-listpack-value", 64),
    ("zset-max-ziplist-entries", 128),
    ("zset-max-ziplist-value", 64),
];

/// One of Redis' settings.
struct Setting {
    name: &'static str,
    value: Value,
    /// What changes it in cluster.toml, if anything does.
    source: Option<&'static str>,
}

enum Value {
    Text(String),
    Bytes(u64),
}

impl Value {
    fn text(&self) -> String {
        match self {
            Self::Text(text) => text.clone(),
            Self::Bytes(bytes) => bytes.to_string(),
        }
    }

    /// Whether `text` is one of the ways to write it.
    fn is_written(&self, text: &str) -> bool {
        match self {
            Self::Text(own) => own.eq_ignore_ascii_case(text),
            Self::Bytes(bytes) => number::size_in_bytes(text) == Some(*bytes),
        }
    }
}

/// `CONFIG` and its subcommands. `may_write` is whether the client may change any key.
pub(super) async fn answer(
    shared: &Shared,
    executor: &Executor,
    words: &[String],
    may_write: bool,
) -> Result<Reply, Failure> {
    let Some((subcommand, arguments)) = words.split_first() else { return Err(Failure::wrong_arity("config")) };
    check_count(arguments.len())?;
    shared.until_overrides_are_known().await;
    match subcommand.to_ascii_lowercase().as_str() {
        "get" if arguments.is_empty() => Err(Failure::wrong_arity("config|get")),
        "get" => Ok(get(&settings(shared, executor), arguments)),
        "set" if arguments.len() < 2 => Err(Failure::wrong_arity("config|set")),
        "set" if arguments.len() % 2 == 1 => Err(Failure::generic("syntax error")),
        "set" => set(shared, executor, arguments).await,
        "resetstat" if !arguments.is_empty() => Err(Failure::wrong_arity("config|resetstat")),
        "resetstat" if !may_write => {
            Err(Failure::new(ErrorCode::NoPerm, "CONFIG RESETSTAT needs a token that may write"))
        }
        "resetstat" if executor.reach != Reach::EVERYTHING => {
            Err(Failure::new(ErrorCode::NoPerm, executor.reach.to_string()))
        }
        "resetstat" => {
            executor.server.statistics.reset(shared);
            Ok(Reply::status("OK"))
        }
        _ if shared.process.redis_server.is_some() => {
            Err(Failure::generic("settings are in redis.conf or the options; there are CONFIG GET, SET and RESETSTAT"))
        }
        _ => Err(Failure::generic("settings are in cluster.toml; there are CONFIG GET, SET and RESETSTAT")),
    }
}

fn get(settings: &[Setting], patterns: &[String]) -> Reply {
    let mut is_asked_for = vec![false; settings.len()];
    // One pattern at a time, because a compiled one may be large.
    for pattern in patterns.iter().map(|pattern| Pattern::new(pattern.to_ascii_lowercase().as_bytes())) {
        settings
            .iter()
            .zip(&mut is_asked_for)
            .for_each(|(setting, is)| *is |= pattern.matches(setting.name.as_bytes()));
    }
    let found = settings.iter().zip(is_asked_for).filter_map(|(setting, is)| is.then_some(setting));
    Reply::Map(found.map(|setting| (Reply::fixed(setting.name), Reply::text(setting.value.text()))).collect())
}

/// Changes all of `pairs`, or none. So everything is checked first, and a change that can't be taken back comes last.
async fn set(shared: &Shared, executor: &Executor, pairs: &[String]) -> Result<Reply, Failure> {
    let settings = settings(shared, executor);
    let mut values = Vec::new();
    let mut save_points = None;
    let mut append_only = None;
    let mut fsync_always = None;
    let mut stops_for_saves = None;
    let may_persist = shared.process.redis_server.is_some() && is_admin(executor);
    // With `sync = "always"`, writes wait whatever `appendfsync` says.
    let may_change_fsync =
        shared.process.is_fsync_always.is_some() && shared.process.synced_spaces == SyncedSpaces::NONE;
    let unchanged = MemoryOverride { database: executor.space.database(), ..MemoryOverride::default() };
    let mut memory = unchanged;
    for pair in pairs.chunks(2) {
        if pair[0].eq_ignore_ascii_case(EVENTS) {
            values.extend(event_flags(executor, &pair[1])?);
        } else if let Some(setting) = SlowLogSetting::ALL.into_iter().find(|it| pair[0].eq_ignore_ascii_case(it.name()))
        {
            values.extend(slow_log_value(executor, setting, &pair[1])?);
        } else if may_persist && pair[0].eq_ignore_ascii_case("save") {
            save_points = Some(pair[1].as_str());
        } else if may_persist
            && pair[0].eq_ignore_ascii_case("appendonly")
            && ["yes", "no"].iter().any(|word| pair[1].eq_ignore_ascii_case(word))
        {
            append_only = Some(pair[1].eq_ignore_ascii_case("yes"));
        } else if may_persist
            && pair[0].eq_ignore_ascii_case(STOPS_FOR_SAVES)
            && ["yes", "no"].iter().any(|word| pair[1].eq_ignore_ascii_case(word))
        {
            stops_for_saves = Some(pair[1].eq_ignore_ascii_case("yes"));
        } else if may_persist
            && may_change_fsync
            && pair[0].eq_ignore_ascii_case("appendfsync")
            && ["always", "everysec"].iter().any(|word| pair[1].eq_ignore_ascii_case(word))
        {
            fsync_always = Some(pair[1].eq_ignore_ascii_case("always"));
        } else if [MEMORY, POLICY].iter().any(|name| pair[0].eq_ignore_ascii_case(name))
            && should_override(
                shared,
                executor,
                check_unchanged(shared, &settings, &pair[0], &pair[1]).is_ok()
                    && !spares_more(shared, executor, &pair[1]),
            )?
        {
            add_override(&mut memory, &pair[0], &pair[1])?;
        } else {
            check_unchanged(shared, &settings, &pair[0], &pair[1])?;
        }
    }
    let steering = if memory == unchanged { None } else { shared.process.steering.as_ref() };
    if let Some(steering) = steering {
        if !shared.core.level().has(Feature::ConfigSetMemory) {
            return Err(needs_upgrade("CONFIG SET maxmemory works"));
        }
        steering.check(memory).map_err(|why| Failure::generic(format!("CONFIG SET failed: {why}")))?;
    }
    if let Some(server) = &shared.process.redis_server {
        set_persistence(server, save_points, append_only).await?;
        if let Some(stops) = stops_for_saves {
            server.set_stops_for_saves(stops);
        }
    }
    if let Some((setting, is_always)) = shared.process.is_fsync_always.as_ref().zip(fsync_always) {
        setting.store(is_always, Ordering::Relaxed);
    }
    if let Some(steering) = steering {
        let memory = MemoryOverride { stamp: steering.next_stamp(), ..memory };
        override_on_all_nodes(shared, NodeQuestion::Override(memory)).await?;
    }
    set_values(shared, executor, values).await?;
    Ok(Reply::OK)
}

/// Changes settings of keyspace notifications and of the slow log, at this node or at all.
async fn set_values(shared: &Shared, executor: &Executor, mut values: Vec<SettingValue>) -> Result<(), Failure> {
    // Of two values for one setting the last one counts.
    let mut seen = HashSet::new();
    values.reverse();
    values.retain(|value| seen.insert(discriminant(value)));
    // A node that hasn't joined yet doesn't know the cluster's level. The others ask for its overrides later.
    let is_shared = executor.port == Port::Standalone && (shared.is_one_server() || shared.settings.awaits_overrides());
    if let Some(steering) = &shared.process.steering
        && is_shared
        && !values.is_empty()
    {
        return override_on_all_nodes(shared, NodeQuestion::Set(values, steering.next_stamp())).await;
    }
    for value in values {
        executor.server.change_setting(shared, value).await;
    }
    Ok(())
}

/// The flags in `text`, if the client may set them. They concern the subscribers of all tokens, so other clients may only
/// repeat the present ones.
fn event_flags(executor: &Executor, text: &str) -> Result<Option<SettingValue>, Failure> {
    let invalid =
        || Failure::generic(format!("CONFIG SET failed: '{EVENTS}' takes the letters {}", EventFlags::LETTERS));
    let flags = EventFlags::parse(text).ok_or_else(invalid)?;
    if executor.may_write_all() {
        Ok(Some(SettingValue::KeyspaceEvents(Some(flags.to_string()))))
    } else if flags == executor.hub().flags() {
        Ok(None)
    } else {
        Err(Failure::new(ErrorCode::NoPerm, format!("'{EVENTS}' needs a token that may write all keys")))
    }
}

/// Changes `save` and `appendonly`, or neither.
async fn set_persistence(
    server: &Arc<dyn RedisProcess>,
    save_points: Option<&str>,
    append_only: Option<bool>,
) -> Result<(), Failure> {
    let failed = |name, why| Failure::generic(format!("CONFIG SET failed: '{name}': {why}"));
    let mut earlier_points = None;
    if let Some(text) = save_points {
        earlier_points = server.settings().into_iter().find(|(name, _)| *name == "save");
        server.set_save_points(text).map_err(|why| failed("save", why))?;
    }
    if let Some(is_append_only) = append_only
        && let Err(why) = Arc::clone(server).set_append_only(is_append_only).await
    {
        if let Some((_, text)) = earlier_points {
            server.set_save_points(&text).map_err(|why| failed("save", why))?;
        }
        return Err(failed("appendonly", why));
    }
    Ok(())
}

/// Whether all nodes get a value of `maxmemory` or its policy. One that this node has already changes nothing, so an
/// automatic limit stays automatic. But an admin may repeat an earlier change, for a node that has restarted since.
fn should_override(shared: &Shared, executor: &Executor, is_unchanged: bool) -> Result<bool, Failure> {
    match &shared.process.steering {
        Some(steering) if is_admin(executor) => Ok(!is_unchanged || steering.has_memory_overrides()),
        Some(_) if !is_unchanged => {
            Err(Failure::new(ErrorCode::NoPerm, format!("'{MEMORY}' and '{POLICY}' need a token with the role admin")))
        }
        _ => Ok(false),
    }
}

/// Whether an admin's `policy` spares keys that the node evicts now. `when_full = "evict"` is `volatile-lru` to the client
/// of a database, but it evicts any key of the main key space.
fn spares_more(shared: &Shared, executor: &Executor, policy: &str) -> bool {
    is_admin(executor)
        && EvictionPolicy::of_redis(policy) == Some(EvictionPolicy::ExpiringKeys)
        && shared.settings.get().when_full == WhenFull::Evict
}

fn add_override(memory: &mut MemoryOverride, name: &str, text: &str) -> Result<(), Failure> {
    let invalid = |name, allowed| Failure::generic(format!("CONFIG SET failed: '{name}' takes {allowed}"));
    if name.eq_ignore_ascii_case(MEMORY) {
        memory.memory_bytes = Some(number::size_in_bytes(text).ok_or_else(|| invalid(MEMORY, "a size such as 512mb"))?);
    } else {
        let policy = EvictionPolicy::of_redis(text);
        memory.policy = Some(policy.ok_or_else(|| invalid(POLICY, "noeviction, allkeys-lru or volatile-lru"))?);
    }
    Ok(())
}

/// Sends `change` to every running node.
async fn override_on_all_nodes(shared: &Shared, change: NodeQuestion) -> Result<(), Failure> {
    let nodes = shared.ask_for_settings(change, CHANGES_WITHIN).await.nodes;
    let Some((node, why)) = nodes.iter().find_map(|node| Some((&node.node, node.failure.as_ref()?))) else {
        return Ok(());
    };
    Err(Failure::generic(if nodes.iter().any(|node| node.failure.is_none() && !node.is_down) {
        format!("CONFIG SET has reached only some nodes, so send it again. {node}: {why}")
    } else {
        format!("CONFIG SET failed: {why}")
    }))
}

/// The number in `text`, if the client may give it to `setting`. Other clients may only repeat the present one.
fn slow_log_value(executor: &Executor, setting: SlowLogSetting, text: &str) -> Result<Option<SettingValue>, Failure> {
    let (name, range) = (setting.name(), setting.range());
    let Some(value) = number::integer(text.as_bytes()).filter(|value| range.contains(value)) else {
        let (least, most) = range.into_inner();
        return Err(Failure::generic(format!("CONFIG SET failed: '{name}' takes an integer from {least} to {most}")));
    };
    if is_admin(executor) {
        Ok(Some(match setting {
            SlowLogSetting::SlowerThan => SettingValue::SlowLogSlowerThan(value),
            SlowLogSetting::Length => SettingValue::SlowLogLength(value),
        }))
    } else if value == executor.slow_log().setting(setting) {
        Ok(None)
    } else {
        Err(Failure::new(ErrorCode::NoPerm, format!("'{name}' needs a token with the role admin")))
    }
}

/// Only an admin may flush every database.
fn is_admin(executor: &Executor) -> bool {
    executor.access.may_flush && executor.may_write_all()
}

/// Accepts a value that the setting already has. Programs set what they need when they start.
fn check_unchanged(shared: &Shared, settings: &[Setting], name: &str, text: &str) -> Result<(), Failure> {
    let Some(Setting { name, value, source }) = settings.iter().find(|known| known.name.eq_ignore_ascii_case(name))
    else {
        let name: String = name.chars().filter(|it| !it.is_control()).take(NAME_CHARACTERS_MAX).collect();
        let remedy = step_instead(shared, &name).unwrap_or("jumpgate has no such setting");
        return Err(Failure::generic(format!("Unknown option for CONFIG SET - '{name}': {remedy}")));
    };
    if value.is_written(text) {
        return Ok(());
    }
    let remedy = match source {
        Some(_) if shared.process.redis_server.is_some() => {
            format!("it can't change while the server runs: {IN_REDIS_CONF}")
        }
        None if shared.process.redis_server.is_some() => "it can't change while the server runs".to_owned(),
        Some(source) if RELOADED.iter().any(|start| source.starts_with(start)) => {
            format!("change {source} {THEN_RELOAD}")
        }
        Some(source) => format!("change {source} {THEN_RESTART}"),
        None if *name == "save" => "[cluster] journal and `jumpgate backup` put the data on disks".to_owned(),
        None => "no setting changes that".to_owned(),
    };
    Err(Failure::generic(format!("CONFIG SET failed: '{name}' is '{}'; {remedy}", value.text())))
}

/// The step that has the effect of Redis' setting `name`.
fn step_instead(shared: &Shared, name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let (_, step) = STEPS_INSTEAD.iter().find(|(starts, _)| starts.iter().any(|start| name.starts_with(start)))?;
    Some(if shared.process.redis_server.is_some() { IN_REDIS_CONF } else { step })
}

/// The key space whose memory the client is told: its own, or else the first one that its token reaches. Libraries send
/// `INFO` before `SELECT`.
pub(super) fn described_space(executor: &Executor) -> KeySpace {
    let mut spaces = std::iter::once(executor.space).chain(Database::all().map(KeySpace::Database));
    spaces.find(|space| executor.reach.has(*space)).unwrap_or(KeySpace::Main)
}

/// The settings that libraries and tools read.
fn settings(shared: &Shared, executor: &Executor) -> Vec<Setting> {
    let (options, port) = (&shared.options, executor.port);
    let text = |name, value: &dyn ToString, source| Setting { name, value: Value::Text(value.to_string()), source };
    let bytes = |name, bytes, source| Setting { name, value: Value::Bytes(bytes), source: Some(source) };
    let (databases, is_cluster, port_source, policy_source) = match port {
        Port::Cluster => (1, cluster::has_hash_slots(&*shared.core), "[[node]] redis", "[limits] when_full"),
        Port::Standalone => {
            let source =
                if executor.role == Role::Replica { "[[node]] redis_replica" } else { "[[node]] redis_standalone" };
            (Database::COUNT, Some(false), source, "[limits] when_full and evict_in_databases")
        }
    };
    let live = shared.settings.get();
    let space = described_space(executor);
    let own = live.databases.of(space);
    let is_append_only = match &shared.process.redis_server {
        Some(server) => server.is_append_only(),
        None => !shared.core.journal().nodes.is_empty(),
    };
    let is_synced = shared.is_synced(space) || shared.process.has_fsync_always();
    let mut settings = vec![
        text("appendfsync", &if is_synced { "always" } else { "everysec" }, Some("[cluster] sync")),
        text("appendonly", &if is_append_only { "yes" } else { "no" }, Some("[cluster] journal")),
        text("cluster-require-full-coverage", &"no", None),
        text("databases", &databases, None),
        text("latency-monitor-threshold", &0, None),
        text("maxclients", &crate::shared::connection::connections_max(shared), Some("[limits] connections")),
        match own.memory_bytes {
            Some(limit) => bytes(MEMORY, limit, "[database.N] memory"),
            None => bytes(MEMORY, shared.core.usage().memory_limit_bytes, "[limits] memory"),
        },
        text(
            POLICY,
            &eviction_policy(&live, space),
            Some(if own.when_full.is_some() { "[database.N] when_full" } else { policy_source }),
        ),
        text(EVENTS, &executor.hub().flags(), None),
        bytes("proto-max-bulk-len", shared.string_bytes_max() as u64, "[limits] value"),
        text("timeout", &0, None),
    ];
    match &shared.process.redis_server {
        Some(server) => settings.extend(server.settings().iter().map(|(name, value)| text(name, value, None))),
        None => settings.extend([text("save", &"", None), text(STOPS_FOR_SAVES, &"no", None)]),
    }
    settings.extend(FIXED.map(|(name, value)| text(name, &value, None)));
    let script_ms = options.script_time.as_millis();
    settings.extend(
        ["busy-reply-threshold", "lua-time-limit"].map(|name| text(name, &script_ms, Some("[redis] script_time"))),
    );
    settings.extend(SlowLogSetting::ALL.map(|it| text(it.name(), &executor.slow_log().setting(it), None)));
    settings.extend(is_cluster.map(|is| text("cluster-enabled", &if is { "yes" } else { "no" }, None)));
    settings.extend(listening_port(options, executor).map(|number| text("port", &number, Some(port_source))));
    settings
}

/// Redis' name for what happens to the keys of `space` when memory runs short.
pub(super) fn eviction_policy(settings: &Settings, space: KeySpace) -> &'static str {
    match settings.evictable(space) {
        None => "noeviction",
        Some(EvictInDatabases::Expiring) => "volatile-lru",
        Some(EvictInDatabases::All) => "allkeys-lru",
    }
}

/// The number of the client's port at this node.
pub(super) const fn listening_port(options: &GatewayOptions, executor: &Executor) -> Option<u16> {
    match (executor.port, executor.role) {
        (Port::Cluster, _) => options.redis_port,
        (Port::Standalone, Role::Master) => options.redis_standalone_port,
        (Port::Standalone, Role::Replica) => options.redis_replica.port,
    }
}
