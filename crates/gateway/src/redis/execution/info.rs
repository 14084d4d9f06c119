//! `INFO`, `CONFIG GET` and `COMMAND`.

use std::fmt::Write as _;

use jumpgate_commands::glob::Pattern;
use jumpgate_commands::number;
use jumpgate_commands::table::{self, COMMANDS, Entry};
use jumpgate_types::api::ClusterStatus;
use jumpgate_types::base::WhenFull;
use jumpgate_types::redis::{Failure, Reply};

use super::scan::estimated_keys;
use crate::GatewayOptions;
use crate::telemetry::traffic::Route;

/// The release of Redis that has these commands. Libraries use it to select features.
pub(crate) const REDIS_VERSION: &str = "7.4.0";
/// The most names or patterns that `COMMAND` and `CONFIG GET` take. Each adds much more to the work than to the command.
const NAMES_MAX: usize = 1000;

/// What `INFO` says beyond the cluster's status and the options.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeFacts {
    pub(super) uptime_s: u64,
    /// While this isn't known, the node is loading.
    pub(super) has_hash_slots: Option<bool>,
}

/// The given sections of `INFO`, or all of them.
pub(super) fn info(status: &ClusterStatus, options: &GatewayOptions, node: NodeFacts, sections: &[String]) -> Reply {
    let is_asked_for = |name: &str| {
        let all = ["all", "default", "everything", name];
        sections.is_empty()
            || sections.iter().any(|section| all.iter().any(|known| section.eq_ignore_ascii_case(known)))
    };
    let mut text = String::new();
    for (section, lines) in facts(status, options, node).iter().filter(|(section, _)| is_asked_for(section)) {
        let before = if text.is_empty() { "" } else { "\r\n" };
        write!(text, "{before}# {section}\r\n").expect("a string takes everything");
        lines.iter().for_each(|(name, value)| write!(text, "{name}:{value}\r\n").expect("a string takes everything"));
    }
    Reply::text(text)
}

/// The names and values of a section.
type Facts = Vec<(&'static str, String)>;

fn facts(status: &ClusterStatus, options: &GatewayOptions, node: NodeFacts) -> [(&'static str, Facts); 8] {
    let NodeFacts { uptime_s, has_hash_slots: is_cluster } = node;
    let me = status.nodes.iter().find(|node| node.name == status.node);
    let traffic = &options.traffic;
    let commands: u64 = [false, true].iter().map(|writes| traffic.latencies(Route::Redis, *writes).count()).sum();
    let mut server = vec![("redis_version", REDIS_VERSION.to_owned())];
    server.extend(is_cluster.map(|it| ("redis_mode", if it { "cluster" } else { "standalone" }.to_owned())));
    server.extend([
        ("server_name", "jumpgate".to_owned()),
        ("jumpgate_version", env!("CARGO_PKG_VERSION").to_owned()),
        ("os", std::env::consts::OS.to_owned()),
        ("process_id", std::process::id().to_string()),
        ("run_id", me.map(|me| me.incarnation.clone()).unwrap_or_default()),
        ("uptime_in_seconds", uptime_s.to_string()),
        ("uptime_in_days", (uptime_s / 86_400).to_string()),
    ]);
    let clients = vec![
        ("connected_clients", traffic.connections.value().to_string()),
        ("maxclients", options.connections_max.to_string()),
        ("blocked_clients", "0".to_owned()),
    ];
    let memory = vec![
        ("used_memory", me.and_then(|me| me.memory_bytes).unwrap_or(0).to_string()),
        ("maxmemory", me.and_then(|me| me.memory_limit_bytes).unwrap_or(0).to_string()),
        ("maxmemory_policy", policy(options).to_owned()),
    ];
    let stats = vec![
        ("total_connections_received", traffic.connections_accepted.value().to_string()),
        ("total_commands_processed", commands.to_string()),
        ("rejected_connections", traffic.connections_refused.value().to_string()),
        ("evicted_keys", me.and_then(|me| me.evicted_keys).unwrap_or(0).to_string()),
    ];
    let backups = status.replicas.saturating_sub(1).to_string();
    let replication = vec![("role", "master".to_owned()), ("connected_slaves", backups)];
    let keys = match estimated_keys(status) {
        0 => Vec::new(),
        keys => vec![("db0", format!("keys={keys},expires=0,avg_ttl=0"))],
    };
    [
        ("Server", server),
        ("Clients", clients),
        ("Memory", memory),
        ("Persistence", vec![("loading", u8::from(is_cluster.is_none()).to_string())]),
        ("Stats", stats),
        ("Replication", replication),
        ("Cluster", is_cluster.iter().map(|it| ("cluster_enabled", u8::from(*it).to_string())).collect()),
        ("Keyspace", keys),
    ]
}

/// Redis' name for what the node does when memory runs short.
const fn policy(options: &GatewayOptions) -> &'static str {
    match options.when_full {
        WhenFull::Refuse => "noeviction",
        WhenFull::Evict => "allkeys-lru",
    }
}

/// The settings that libraries and tools read.
pub(super) fn config(words: &[String], options: &GatewayOptions) -> Result<Reply, Failure> {
    let Some((subcommand, patterns)) = words.split_first() else { return Err(Failure::wrong_arity("config")) };
    if !subcommand.eq_ignore_ascii_case("get") {
        return Err(Failure::generic("settings are in cluster.toml; there is CONFIG GET"));
    }
    if patterns.is_empty() {
        return Err(Failure::wrong_arity("config|get"));
    }
    let settings = [
        ("appendonly", "no".to_owned()),
        ("databases", "1".to_owned()),
        ("maxclients", options.connections_max.to_string()),
        ("maxmemory-policy", policy(options).to_owned()),
        ("notify-keyspace-events", String::new()),
        ("proto-max-bulk-len", options.value_bytes_max.to_string()),
        ("save", String::new()),
        ("timeout", "0".to_owned()),
    ];
    check_count(patterns.len())?;
    let mut is_asked_for = settings.each_ref().map(|_| false);
    for pattern in patterns.iter().map(|pattern| Pattern::new(pattern.to_ascii_lowercase().as_bytes())) {
        settings.iter().zip(&mut is_asked_for).for_each(|((name, _), is)| *is |= pattern.matches(name.as_bytes()));
    }
    let found = settings.into_iter().zip(is_asked_for).filter_map(|(setting, is)| is.then_some(setting));
    Ok(Reply::Map(found.map(|(name, value)| (Reply::fixed(name), Reply::text(value))).collect()))
}

fn check_count(names: usize) -> Result<(), Failure> {
    if names > NAMES_MAX { Err(Failure::generic(format!("ask for at most {NAMES_MAX} names at once"))) } else { Ok(()) }
}

/// `COMMAND` and its subcommands.
pub(super) fn describe(words: &[Vec<u8>]) -> Result<Reply, Failure> {
    let Some((subcommand, names)) = words.split_first() else {
        return Ok(Reply::List(COMMANDS.iter().map(details).collect()));
    };
    let found = || check_count(names.len()).map(|()| names.iter().map(|name| table::find(name)));
    match subcommand.to_ascii_lowercase().as_slice() {
        b"count" => Ok(Reply::number(COMMANDS.len())),
        b"list" => list(names),
        b"info" if names.is_empty() => Ok(Reply::List(COMMANDS.iter().map(details).collect())),
        b"info" => Ok(Reply::List(found()?.map(|entry| entry.map_or(Reply::NullList, details)).collect())),
        b"docs" if names.is_empty() => Ok(Reply::Map(COMMANDS.iter().map(documentation).collect())),
        b"docs" => Ok(Reply::Map(found()?.flatten().map(documentation).collect())),
        b"getkeys" => {
            let entry = names.first().and_then(|name| table::find(name));
            let entry = entry.ok_or_else(|| Failure::generic("invalid command specified"))?;
            if !entry.takes(names.len()) {
                return Err(Failure::generic("invalid number of arguments specified for command"));
            }
            if entry.counts_keys() {
                let count = number::integer(&names[2]).and_then(|count| usize::try_from(count).ok());
                // As in Redis, a wrong number means no keys.
                let keys = count.and_then(|count| names[3..].get(..count)).unwrap_or_default();
                return Ok(Reply::List(keys.iter().map(|key| Reply::Text(key.as_slice().into())).collect()));
            }
            let keys = entry.key_positions(names.len()).filter_map(|place| names.get(place));
            let keys: Vec<Reply> = keys.map(|key| Reply::Text(key.as_slice().into())).collect();
            if keys.is_empty() {
                Err(Failure::generic("the command has no key arguments"))
            } else {
                Ok(Reply::List(keys))
            }
        }
        _ => Err(Failure::generic("unknown subcommand; there are COUNT, DOCS, GETKEYS, INFO and LIST")),
    }
}

/// `COMMAND LIST`, with the words after it.
fn list(filter: &[Vec<u8>]) -> Result<Reply, Failure> {
    let names = |is_listed: &dyn Fn(&Entry) -> bool| {
        Ok(Reply::List(
            COMMANDS.iter().filter(|entry| is_listed(entry)).map(|entry| Reply::fixed(entry.name)).collect(),
        ))
    };
    let (kind, argument) = match filter {
        [] => return names(&|_| true),
        [by, kind, argument] if by.eq_ignore_ascii_case(b"filterby") => (kind, argument.to_ascii_lowercase()),
        _ => return Err(Failure::generic("syntax error")),
    };
    match kind.to_ascii_lowercase().as_slice() {
        b"module" => names(&|_| false),
        b"aclcat" => names(&|entry| words(entry.categories).any(|category| category.as_bytes() == argument)),
        b"pattern" => {
            let pattern = Pattern::new(&argument);
            names(&|entry| pattern.matches(entry.name.as_bytes()))
        }
        _ => Err(Failure::generic("syntax error")),
    }
}

fn words(text: &'static str) -> impl Iterator<Item = &'static str> {
    text.split(' ').filter(|word| !word.is_empty())
}

fn details(entry: &Entry) -> Reply {
    let [first, last, step] = entry.keys.map(|place| Reply::Number(i64::from(place)));
    let categories = words(entry.categories).map(|word| Reply::text(format!("@{word}")));
    Reply::List(vec![
        Reply::fixed(entry.name),
        Reply::Number(i64::from(entry.arity)),
        Reply::Set(words(entry.flags).map(Reply::status).collect()),
        first,
        last,
        step,
        Reply::Set(categories.collect()),
        Reply::List(Vec::new()),
        Reply::List(if entry.keys[0] == 0 && !entry.counts_keys() {
            Vec::new()
        } else {
            vec![key_specification(entry)]
        }),
        Reply::List(Vec::new()),
    ])
}

/// The positions of keys in the form of Redis 7.
fn key_specification(entry: &Entry) -> Reply {
    let [first, last, step] = entry.keys.map(i64::from);
    // Here the last position is relative to the first.
    let last = if last < 0 { last } else { last - first };
    let named = |name, value| (Reply::fixed(name), value);
    let (index, kind, range) = if entry.counts_keys() {
        (2, "keynum", [("keynumidx", 0), ("firstkey", 1), ("keystep", 1)])
    } else {
        (first, "range", [("lastkey", last), ("keystep", step), ("limit", 0)])
    };
    let place = vec![named("index", Reply::Number(index))];
    let range = range.map(|(name, number)| named(name, Reply::Number(number)));
    let way = |kind, specification| Reply::Map(vec![named("type", Reply::fixed(kind)), named("spec", specification)]);
    let flags = if entry.is_write() { "RW" } else { "RO" };
    Reply::Map(vec![
        named("flags", Reply::Set(vec![Reply::status(flags)])),
        named("begin_search", way("index", Reply::Map(place))),
        named("find_keys", way(kind, Reply::Map(range.to_vec()))),
    ])
}

fn documentation(entry: &Entry) -> (Reply, Reply) {
    let facts = [("summary", entry.summary), ("since", entry.since), ("group", entry.group)];
    let facts = facts.map(|(name, value)| (Reply::fixed(name), Reply::fixed(value)));
    (Reply::fixed(entry.name), Reply::Map(facts.to_vec()))
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::{NodeStatus, PartitionCounts};

    use super::*;

    fn words(words: &[&str]) -> Vec<Vec<u8>> {
        words.iter().map(|word| word.as_bytes().to_vec()).collect()
    }

    #[test]
    fn commands_are_described_with_their_keys() {
        let keys = describe(&words(&["GETKEYS", "MSET", "a", "1", "b", "2"]));
        assert_eq!(keys, Ok(Reply::List(vec![Reply::fixed("a"), Reply::fixed("b")])));
        assert!(describe(&words(&["getkeys", "ping"])).is_err() && describe(&words(&["getkeys", "get"])).is_err());
        let Ok(Reply::List(found)) = describe(&words(&["info", "get", "lpush"])) else { panic!("no list") };
        assert!(matches!(found.as_slice(), [Reply::List(details), Reply::NullList] if details.len() == 10));
        assert_eq!(describe(&words(&["count"])), Ok(Reply::number(COMMANDS.len())));
    }

    #[test]
    fn settings_are_found_by_patterns_and_not_changed() {
        let ask = |words: &[&str]| {
            let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            config(&words, &GatewayOptions::default())
        };
        assert_eq!(ask(&["GET", "Sav*"]), Ok(Reply::Map(vec![(Reply::fixed("save"), Reply::fixed(""))])));
        assert!(matches!(ask(&["get", "*"]), Ok(Reply::Map(all)) if all.len() == 8));
        let cache = GatewayOptions { when_full: WhenFull::Evict, ..GatewayOptions::default() };
        for (options, policy) in [(GatewayOptions::default(), "noeviction"), (cache, "allkeys-lru")] {
            let reply = config(&["get".to_owned(), "maxmemory-policy".to_owned()], &options);
            assert_eq!(reply, Ok(Reply::Map(vec![(Reply::fixed("maxmemory-policy"), Reply::fixed(policy))])));
            let Reply::Text(reply) = info(
                &ClusterStatus::default(),
                &options,
                NodeFacts { uptime_s: 7, has_hash_slots: Some(false) },
                &["memory".to_owned()],
            ) else {
                panic!("no text")
            };
            assert!(String::from_utf8_lossy(&reply).contains(&format!("maxmemory_policy:{policy}\r\n")));
        }
        assert!(ask(&["set", "save", ""]).is_err() && ask(&["get"]).is_err());
    }

    #[test]
    fn a_section_is_told_alone() {
        let node =
            |name: &str| NodeStatus { name: name.to_owned(), keys: Some(20), in_sync: 64, ..NodeStatus::default() };
        let status = ClusterStatus {
            nodes: ["n1", "n2", "n3"].map(node).to_vec(),
            partitions: PartitionCounts { total: 96, ..PartitionCounts::default() },
            ..ClusterStatus::default()
        };
        let reply = info(
            &status,
            &GatewayOptions::default(),
            NodeFacts { uptime_s: 7, has_hash_slots: Some(true) },
            &["keyspace".to_owned()],
        );
        assert_eq!(reply, Reply::fixed("# Keyspace\r\ndb0:keys=30,expires=0,avg_ttl=0\r\n"));
        let Reply::Text(all) =
            info(&status, &GatewayOptions::default(), NodeFacts { uptime_s: 7, has_hash_slots: Some(true) }, &[])
        else {
            panic!("no text")
        };
        let all = String::from_utf8_lossy(&all).into_owned();
        assert!(all.contains("\r\n\r\n# Clients\r\n") && all.contains("\r\ncluster_enabled:1\r\n"), "{all}");
    }
}
