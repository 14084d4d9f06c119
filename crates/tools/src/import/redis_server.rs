//! Reads the keys of a running Redis or Valkey, or of all primaries of a cluster.
//!
//! The import only reads, and needs none of the commands that managed services forbid, such as `SYNC`, `DUMP`, `CONFIG`
//! or `KEYS`.
//!
//! | file | contents |
//! |---|---|
//! | `connection` | the URL, TLS and the password; commands and their replies |
//! | `values` | the keys of one database, in pipelines and pages |
//! | `streams` | entries, groups and pending entries |

mod connection;
mod streams;
mod values;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use connection::PASSWORD;
use connection::{Connection, Stop, array, number, text};
pub(super) use connection::{Server, TlsOptions, is_url};
use jumpgate_commands::table;
use jumpgate_rdb::Found;
use redis::{Value, cmd};
use values::DatabaseReader;

use super::lines::Outlet;
use super::redis_keys::{Choice, RedisKeys};
use crate::Failure;

/// The first and the last of some slots, and the host and port of their primary.
type SlotRange = (i64, i64, String, u16);

/// What `INFO` says of a database.
#[derive(Debug, PartialEq, Eq)]
struct Census {
    keys: u64,
    has_expiring_fields: bool,
}

/// Passes on all keys that `choice` asks for. A dry run also names the commands in use that jumpgate lacks.
pub(super) fn import(server: &Server, outlet: &mut Outlet, choice: Choice, is_dry_run: bool) -> Result<(), Failure> {
    let mut first = server.connect()?;
    let info = text(first.ask(&cmd("INFO"))?)?;
    let says = |line: &str| info.lines().any(|it| it == line);
    if says("redis_mode:sentinel") || says("server_mode:sentinel") {
        return Err(Failure::Usage("it is a Sentinel; name the server that has the data".to_owned()));
    }
    let slots = if says("cluster_enabled:1") { Some(slots(&mut first, server)?) } else { None };
    let primaries: BTreeSet<(&str, u16)> = match &slots {
        Some(slots) => slots.iter().map(|(_, _, host, port)| (host.as_str(), *port)).collect(),
        None => [(server.host.as_str(), server.port)].into(),
    };
    let (mut nodes, mut counts) = (Vec::new(), BTreeMap::new());
    let mut lacking = BTreeSet::new();
    for address in primaries {
        let mut connection = server.connect_to(address)?;
        let databases = census(&mut connection)?;
        if is_dry_run && let Ok(statistics) = connection.ask(cmd("INFO").arg("commandstats")).and_then(text) {
            lacking.extend(statistics.lines().filter_map(lacking_command_in));
        }
        databases.iter().for_each(|(db, census)| *counts.entry(*db).or_default() += census.keys);
        nodes.push((address, databases));
    }
    let choice = Choice { from: choice.from.or(server.db), ..choice };
    let mut keys = RedisKeys::begin(outlet, &counts, slots.is_some(), choice)?;
    if !lacking.is_empty() {
        let names = Vec::from_iter(lacking).join(", ");
        keys.take(Found::Remark(format!("its clients have used commands that jumpgate lacks: {names}")));
    }
    if slots.is_none() && says("master_link_status:down") {
        keys.take(Found::Lost(
            "it is a replica without a link to its primary, so keys may be old or missing".to_owned(),
        ));
    }
    // Before Redis 7 there are no functions, and a user may lack the right to list them.
    if let Ok(Value::Array(libraries)) = first.ask(cmd("FUNCTION").arg("LIST").arg("WITHCODE")) {
        for library in libraries {
            // The code is the last of its facts.
            keys.take(Found::Library(connection::bytes(array(library)?.pop().ok_or_else(connection::unexpected)?)?));
        }
    }
    // Connections are opened when they are needed, because servers close idle ones.
    drop(first);
    for (address, databases) in nodes {
        let mut connection = server.connect_to(address)?;
        for (db, Census { has_expiring_fields, .. }) in databases {
            DatabaseReader { connection: &mut connection, keys: &mut keys, db, has_expiring_fields }.read_all()?;
        }
    }
    if slots.is_some() && slots != Some(self::slots(&mut server.connect()?, server)?) {
        return Err(Failure::Failed("its slots have moved meanwhile, so keys may be missing. Import again".to_owned()));
    }
    Ok(())
}

/// The primary of each slot.
fn slots(connection: &mut Connection, server: &Server) -> Result<BTreeSet<SlotRange>, Stop> {
    let mut ranges = BTreeSet::new();
    for range in array(connection.ask(cmd("CLUSTER").arg("SLOTS"))?)? {
        let [first, last, primary] = connection::first(range)?;
        let [host, port] = connection::first(primary)?;
        // A node that doesn't know its own host means the one that was asked.
        let host = Some(text(host)?).filter(|host| !host.is_empty()).unwrap_or_else(|| server.host.clone());
        ranges.insert((number(first)?, number(last)?, host, number(port)?));
    }
    if ranges.is_empty() {
        return Err(Stop::Failed("it is a node of a cluster that has no slots".to_owned()));
    }
    Ok(ranges)
}

fn census(connection: &mut Connection) -> Result<BTreeMap<u64, Census>, Stop> {
    // A server that is loading its data would tell only a part of it, but refuses this.
    connection.ask(&cmd("DBSIZE"))?;
    Ok(text(connection.ask(cmd("INFO").arg("keyspace"))?)?.lines().filter_map(database_in).collect())
}

/// The command of a line such as `cmdstat_client|list:calls=3,…`, if jumpgate lacks it.
fn lacking_command_in(line: &str) -> Option<String> {
    let name = line.strip_prefix("cmdstat_")?.split([':', '|']).next()?;
    // Only replicas send `PSYNC`, and an earlier `--follow` is one of them.
    (table::find(name.as_bytes()).is_none() && name != "psync").then(|| name.to_ascii_uppercase())
}

/// The databases that have keys, by the text of `INFO`.
pub(super) fn databases_in(info: &str) -> impl Iterator<Item = u64> {
    info.lines().filter_map(database_in).map(|(number, _)| number)
}

/// Reads a line such as `db3:keys=7,expires=0,avg_ttl=0,subexpiry=1`.
fn database_in(line: &str) -> Option<(u64, Census)> {
    let (db, fields) = line.strip_prefix("db")?.split_once(':')?;
    let count = |name: &str| fields.split(',').find_map(|field| field.strip_prefix(name)?.parse::<u64>().ok());
    let expiring = count("subexpiry=").or_else(|| count("keys_with_volatile_items="));
    let census = Census { keys: count("keys=").filter(|keys| *keys > 0)?, has_expiring_fields: expiring > Some(0) };
    Some((db.parse().ok()?, census))
}
