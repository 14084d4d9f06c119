//! `jumpgate import --dry-run`: stands in for the cluster, and says how much memory the source needs.
//!
//! The ordinary import reads the source and joins the lines of collections. The requests that it would send come here
//! instead, and are refused where a node would refuse them.

use std::collections::{BTreeMap, BTreeSet};

use indicatif::BinaryBytes;
use jumpgate_client::client::{Client, ClientError};
use jumpgate_types::api::members::{Member, Part};
use jumpgate_types::api::stream_members::StreamMember;
use jumpgate_types::api::{
    ClusterStatus, CollectionKind, Database, DatabaseSettings, Key, KeyError, KeySpace, MemoryLimits,
};
use jumpgate_types::base::{Feature, Level, expiry_size, limits};

use super::collections::part;
use super::memory::{LEDGER_ENTRY_BYTES, OVERDRAFT_PART};
use super::outcome::NotStored;
use super::record::Record;
use super::redis_keys::{check_member, size_as_value, too_large};
use super::report::Report;
use super::strings;
use crate::Failure;
use crate::failure::explain;
use crate::key_options::{self, space_name};
use crate::memory_estimate::{of_record, of_row};
use crate::output::{Output, note, one_line};
use crate::values::milliseconds;

/// A collection within these limits lies inside its head.
const INLINE_MEMBERS_MAX: usize = 128;
const INLINE_BYTES_MAX: usize = 1024;
/// Any other has a tree, and a row with an address, a version and a hash for each member.
const TREE_BYTES: usize = 416;
/// The IDs and times in a stream's row that is no entry.
const STREAM_ROW_BYTES: usize = 32;

/// What one copy of a key space needs.
#[derive(Clone, Copy, Default)]
struct Need {
    keys: u64,
    bytes: u64,
}

/// What the cluster accepts. If it doesn't tell, these are the defaults.
struct Rules {
    level: Level,
    key_bytes: usize,
    /// `None` for the default.
    string_bytes: Option<usize>,
    may_write: bool,
    /// `None` if the token reaches all key spaces.
    databases: Option<Vec<u8>>,
    /// Empty if the token reaches all keys.
    prefixes: Vec<Vec<u8>>,
}

pub(super) struct DryRun {
    status: Option<ClusterStatus>,
    databases: Vec<DatabaseSettings>,
    memory: Option<MemoryLimits>,
    rules: Rules,
    is_merge: bool,
    needs: BTreeMap<KeySpace, Need>,
    /// Of the collection whose last part hasn't come yet: its memory, and the names of its members.
    open_bytes: usize,
    open_names: BTreeSet<u128>,
}

impl DryRun {
    /// Asks the cluster for its rules. A source can be checked without a cluster, too.
    pub(super) async fn new(client: &Client, report: &Report, is_merge: bool) -> Result<Self, Failure> {
        let (status, is_reached) = match client.full_status().await {
            Ok(status) => (Some(status), true),
            Err(error) if matches!(&error, ClientError::Refused { problem, .. } if problem.status == 401) => {
                return Err(error.into());
            }
            Err(error) => {
                let text =
                    format!("whether the cluster has room, and what it refuses, is unknown: {}", explain(&error));
                report.bar.suspend(|| note(&one_line(&text)));
                (None, !error.is_unreachable())
            }
        };
        let (status, databases) = status.map(|full| (full.status, full.database_settings)).unzip();
        let databases = databases.unwrap_or_default();
        let told = if is_reached { client.write_limits().await.ok() } else { None };
        let rules = Rules {
            level: status.as_ref().map_or(Level::NEWEST, |status| Level(status.level)),
            key_bytes: told.as_ref().map_or(limits::KEY_BYTES_MAX, |told| told.key_bytes),
            string_bytes: told.as_ref().map(|told| told.string_bytes),
            may_write: told.as_ref().is_none_or(|told| told.may_write),
            databases: told.as_ref().and_then(|told| told.databases.clone()),
            prefixes: told.map(|told| told.prefixes()).unwrap_or_default(),
        };
        let memory = if is_reached { client.memory_limits().await.ok().flatten() } else { None };
        Ok(Self {
            status,
            databases,
            memory,
            rules,
            is_merge,
            needs: BTreeMap::new(),
            open_bytes: 0,
            open_names: BTreeSet::new(),
        })
    }

    pub(super) const fn knows_cluster(&self) -> bool {
        self.status.is_some()
    }

    /// Takes a string, or a collection that is one part.
    pub(super) fn take_record(&mut self, mut record: Record) -> Result<(), NotStored> {
        if let Some(chunk) = record.chunk.take() {
            let is_remembered = chunk.is_remembered;
            return self.take_part(&record.key, &part(&record, chunk, None).part, is_remembered);
        }
        let (ttl_ms, length) =
            (record.options.ttl.map(milliseconds), record.value.len() + strings::length(&record.pieces));
        self.rules.check(&record.key, record.key.level(), ttl_ms, length).map_err(NotStored::refused)?;
        let in_pieces = !record.pieces.is_empty() && self.rules.level.has(Feature::LeanImports);
        let rows = record.pieces.iter().map(|piece| of_row(piece.value.len(), false));
        self.count(&record.key, ttl_ms, if in_pieces { TREE_BYTES + rows.sum::<usize>() } else { length });
        Ok(())
    }

    /// Takes the parts of a collection in their order.
    pub(super) fn take_part(&mut self, key: &Key, part: &Part, is_remembered: bool) -> Result<(), NotStored> {
        if part.offset == 0 {
            (self.open_bytes, self.open_names) = Default::default();
        }
        let largest = part.members.iter().map(size_as_value).max().unwrap_or(0);
        self.rules.check(key, Feature::Collections.level(), part.ttl_ms, largest).map_err(NotStored::refused)?;
        for (member, number) in part.members.iter().zip(part.offset + 1..) {
            check_member(member).map_err(NotStored::refused)?;
            if part.kind != CollectionKind::List && name_of(member).is_some_and(|name| !self.open_names.insert(name)) {
                return Err(NotStored::refused(format!("member {number} is in the {} twice", part.kind.name())));
            }
        }
        self.open_bytes += memory_of(part);
        if !part.more {
            let is_remembered = is_remembered && self.is_merge && part.kind != CollectionKind::Stream;
            self.count(key, part.ttl_ms, self.open_bytes + if is_remembered { LEDGER_ENTRY_BYTES } else { 0 });
        }
        Ok(())
    }

    fn count(&mut self, key: &Key, ttl_ms: Option<u64>, bytes: usize) {
        let need = self.needs.entry(key.space()).or_default();
        need.keys += 1;
        let key_bytes = key.as_bytes().len();
        let expiry = if ttl_ms.is_some() { expiry_size::added_bytes(self.rules.level, key_bytes) } else { 0 };
        need.bytes += (of_record(key_bytes, bytes, false) + expiry) as u64;
    }

    fn total(&self) -> Need {
        let add = |sum: Need, need: &Need| Need { keys: sum.keys + need.keys, bytes: sum.bytes + need.bytes };
        self.needs.values().fold(Need::default(), add)
    }

    /// `named` counts the messages about what can't be stored.
    pub(super) fn finish(&self, expired: u64, named: u64, may_overdraw: bool) -> Result<(), Failure> {
        let status = self.status.as_ref();
        let mut output = Output::new();
        for (space, Need { keys, bytes }) in &self.needs {
            output.line(format!("{}: {keys} keys, about {}", space_name(*space), BinaryBytes(*bytes)))?;
        }
        let Need { keys, bytes } = self.total();
        let expired = if expired > 0 { format!("; {expired} have expired") } else { String::new() };
        output.line(format!("would import {keys} keys, about {} for each copy{expired}", BinaryBytes(bytes)))?;
        let mut objections = Vec::new();
        if let Some(Room { needed, held, limit }) = status.and_then(|status| self.room_in(status)) {
            let [shown_needed, shown_held, shown_limit] = [needed, held, limit].map(BinaryBytes);
            output.line(format!(
                "a node needs up to {shown_needed} for them, holds {shown_held}, and may hold {shown_limit}"
            ))?;
            let evicts = status.is_some_and(|status| status.nodes.iter().any(|node| node.evicted_keys.is_some()));
            if may_overdraw && !evicts {
                // Releases before 0.6.0 count their last changes as data, also after a flush.
                let held = if self.rules.level.has(Feature::ExactDataSize) { held } else { held.max(limit / 8) };
                let is_short = needed + held > limit + limit / OVERDRAFT_PART;
                objections.extend(is_short.then(|| "it may not fit into [limits] memory".to_owned()));
            } else if needed + held > limit - limit / 8 {
                // Writes under way count, too, and a large collection for a moment more than once.
                objections.push("it may not fit into [limits] memory, of which an eighth should stay free".to_owned());
            }
        }
        output.flush()?;
        objections.extend(self.databases.iter().filter_map(|settings| self.beyond_own_limit(settings)));
        if !self.rules.may_write {
            objections.push("an import needs a token with the role write".to_owned());
        }
        if status.is_some_and(|status| !status.quorum) {
            objections.push("the cluster has no quorum, so it refuses writes".to_owned());
        }
        if status.is_some_and(|status| !status.lost.is_empty()) {
            objections.push("lost partitions refuse their keys until `jumpgate accept-loss` resets them".to_owned());
        }
        if named > 0 {
            objections.push(format!("not all of it can be stored (named above: {named})"));
        }
        if objections.is_empty() { Ok(()) } else { Err(Failure::Failed(objections.join(", and "))) }
    }

    /// The objection if the keys for a database are more than its own limit.
    fn beyond_own_limit(&self, &DatabaseSettings { db, limit_bytes, evicts, .. }: &DatabaseSettings) -> Option<String> {
        let (need, limit) = (self.needs.get(&KeySpace::Database(Database::new(db)?))?, limit_bytes?);
        let effect = if evicts { "it would evict some" } else { "it would be full, or refuse some" };
        (need.bytes > limit + limit / OVERDRAFT_PART).then(|| {
            format!("the keys for database {db} are more than its limit of {}, so {effect}", BinaryBytes(limit))
        })
    }

    /// A database lies whole on its nodes, and one node may have all of them. Only the main key space is spread.
    fn room_in(&self, status: &ClusterStatus) -> Option<Room> {
        let limit = status.nodes.iter().filter_map(|node| node.memory_limit_bytes).min()?;
        let held = status.nodes.iter().filter_map(|node| node.memory_bytes).max().unwrap_or(0);
        let nodes = status.nodes.iter().filter(|node| node.in_sync > 0).count().max(1) as u64;
        let main = self.needs.get(&KeySpace::Main).map_or(0, |need| need.bytes);
        let needed = self.total().bytes - main + main * u64::from(status.replicas).min(nodes) / nodes;
        let memory = self.memory.as_ref();
        let by_share = Room { needed, held, limit: memory.and_then(|it| it.data_bytes_min).unwrap_or(limit) };
        // Within its budget, a node has room for all data of the cluster.
        let all_copies: u64 = status.nodes.iter().filter_map(|node| node.memory_bytes).sum();
        let held = held.max(all_copies / u64::from(status.replicas).clamp(1, nodes));
        let by_budget =
            memory.and_then(|it| it.budget_bytes).map(|limit| Room { needed: self.total().bytes, held, limit });
        by_budget.into_iter().chain([by_share]).min_by_key(|room| (room.needed + room.held) * 1000 / room.limit.max(1))
    }
}

impl Rules {
    /// Refuses a write to `key` that needs this `level`, and whose value or largest member has so many `bytes`.
    fn check(&self, key: &Key, level: Level, ttl_ms: Option<u64>, bytes: usize) -> Result<(), String> {
        let default =
            if self.level.has(Feature::LongStrings) { limits::STRING_BYTES_MAX } else { limits::VALUE_BYTES_DEFAULT };
        let (name, value_bytes) = (key.name(), self.string_bytes.unwrap_or(default));
        Err(if level > self.level {
            format!(
                "collections, databases and binary keys need level {level}, and the cluster has level {}: upgrade all nodes, \
                 then run `jumpgate upgrade --finish`",
                self.level
            )
        } else if !key_options::is_reached(self.databases.as_deref(), key.space()) {
            format!("this token doesn't reach {}", space_name(key.space()))
        } else if key.space() == KeySpace::Main && name.len() > self.key_bytes {
            KeyError::TooLong { bytes: name.len(), bytes_max: self.key_bytes }.to_string()
        } else if !self.prefixes.is_empty() && !self.prefixes.iter().any(|prefix| name.starts_with(prefix)) {
            "this token is limited to keys with other prefixes".to_owned()
        } else if ttl_ms.is_some_and(|ttl_ms| ttl_ms > limits::TTL_MS_MAX) {
            "its time to live is longer than 292 million years".to_owned()
        } else if bytes > limits::STRING_BYTES_MAX {
            too_large(bytes)
        } else if bytes > value_bytes {
            let which = if self.string_bytes.is_some() { "" } else { "the default of " };
            format!("a value has {bytes} bytes, and needs more than {which}[limits] value, which is {value_bytes}")
        } else {
            return Ok(());
        })
    }
}

/// A hash of what no other member of a hash, a set, a sorted set or a stream may have, too.
fn name_of(member: &Member) -> Option<u128> {
    let hash = match member {
        Member::Plain(name) | Member::Field(name, _) | Member::Scored(name, _) => blake3::hash(name),
        Member::Stream(member) => match &**member {
            StreamMember::Entry(id, _) => blake3::hash(id.to_string().as_bytes()),
            _ => return None,
        },
    };
    hash.as_bytes().first_chunk().copied().map(u128::from_le_bytes)
}

/// The memory of the fullest node, in bytes.
struct Room {
    needed: u64,
    held: u64,
    limit: u64,
}

/// About what a table accounts for these members. tests/redis/moving/import_export.py compares it with a cluster's
/// figure.
pub(super) fn memory_of(Part { kind, offset, more, members, .. }: &Part) -> usize {
    let size = |member: &Member| match member {
        Member::Plain(value) => value.len(),
        Member::Scored(value, _) => size_of::<f64>() + value.len(),
        Member::Field(field, value) => 1 + field.len() + value.len(),
        Member::Stream(member) => member.strings().map(|string| 1 + string.len()).sum(),
    };
    let inline_bytes = members.iter().map(|member| 2 + size(member)).sum();
    let is_small = members.len() <= INLINE_MEMBERS_MAX && inline_bytes <= INLINE_BYTES_MAX;
    if is_small && *offset == 0 && !more && *kind != CollectionKind::Stream {
        return inline_bytes;
    }
    let rows = |member: &Member| match member {
        Member::Plain(_) | Member::Field(..) => of_row(size(member), false),
        Member::Scored(..) => of_row(size(member), true),
        Member::Stream(part) => match **part {
            StreamMember::Entry(..) => of_row(size(member), false),
            StreamMember::Pending(_) => 2 * of_row(STREAM_ROW_BYTES, false),
            _ => of_row(STREAM_ROW_BYTES + size(member), false),
        },
    };
    members.iter().map(rows).sum::<usize>() + if *offset == 0 { TREE_BYTES } else { 0 }
}
