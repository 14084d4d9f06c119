//! The tables `[database.0]` to `[database.15]`: a database's name, memory, rule for eviction, queues, primary and syncs.

use jumpgate_gateway::{QUEUE_NAME_BYTES_MAX, access};
use jumpgate_types::api::{Database, KeySpace, SyncedSpaces};
use jumpgate_types::base::{DatabaseLimit, DatabaseLimits};

use super::limits::{MEMORY_BYTES_MAX, MEMORY_BYTES_MIN, WHEN_FULL};
use crate::config::read::{Raw, Settings, Table};
use crate::config::setting::{Row, set};
use crate::config::{Config, ConfigError, show, values};

/// The names of the tables, by the database's number.
#[rustfmt::skip]
pub(in crate::config) const TABLES: [&str; Database::COUNT as usize] = [
    "database.0", "database.1", "database.2", "database.3", "database.4", "database.5", "database.6", "database.7",
    "database.8", "database.9", "database.10", "database.11", "database.12", "database.13", "database.14", "database.15",
];
/// Each pattern costs a listing whenever the metrics are read.
const QUEUE_PATTERNS_MAX: usize = 200;
/// The values of `sync`, which are those of Redis' `appendfsync`.
pub(super) const SYNCS_ALWAYS: [(&str, bool); 2] = [("everysec", false), ("always", true)];

/// `[database.N]`: the settings of one database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DatabaseConfig {
    /// What metrics call it.
    pub name: Option<String>,
    /// Its memory, and what happens when that is full.
    pub limit: DatabaseLimit,
    /// Patterns of the keys whose lengths are metrics.
    pub queues: Vec<String>,
    /// The node that should lead it.
    pub primary: Option<String>,
    /// Whether its writes wait for disks; by default as `[cluster] sync` says.
    pub syncs_always: Option<bool>,
}

impl Config {
    /// The limits of all databases.
    pub(crate) fn database_limits(&self) -> DatabaseLimits {
        DatabaseLimits(self.cluster.databases.each_ref().map(|database| database.limit))
    }

    /// The key spaces whose writes wait for disks.
    pub(crate) fn synced_spaces(&self) -> SyncedSpaces {
        let is_synced = |space: &KeySpace| {
            let own = space
                .database()
                .and_then(|database| self.cluster.databases[usize::from(database.number())].syncs_always);
            own.unwrap_or(self.cluster.syncs_always)
        };
        Database::all().map(KeySpace::Database).chain([KeySpace::Main]).filter(is_synced).collect()
    }
}

pub(in crate::config) const SETTINGS: &[Row<DatabaseConfig>] = &[
    Row::new(
        "name",
        "what metrics call it",
        |database, raw| set(&mut database.name, name(raw)),
        |database| show::text(database.name.as_ref()?),
    ),
    Row::new(
        "memory",
        "its keys and values, counted once",
        |database, raw| set(&mut database.limit.memory_bytes, values::size(raw, MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX)),
        |database| show::size(database.limit.memory_bytes?),
    ),
    Row::new(
        "when_full",
        "refuse writes | evict its least recently used keys",
        |database, raw| set(&mut database.limit.when_full, values::choice(raw, &WHEN_FULL)),
        |database| show::choice(database.limit.when_full?, &WHEN_FULL),
    ),
    Row::new(
        "queues",
        "patterns of keys whose lengths are metrics",
        |database, raw| set(&mut database.queues, queues(raw)),
        |database| show::list(&database.queues).filter(|_| !database.queues.is_empty()),
    ),
    Row::new(
        "primary",
        "the node that leads it",
        |database, raw| set(&mut database.primary, values::name(raw)),
        |database| show::text(database.primary.as_ref()?),
    ),
    Row::new(
        "sync",
        "always | everysec, instead of [cluster] sync",
        |database, raw| set(&mut database.syncs_always, values::choice(raw, &SYNCS_ALWAYS)),
        |database| show::choice(database.syncs_always?, &SYNCS_ALWAYS),
    ),
];

/// Checks and stores the settings of all databases.
pub(in crate::config) fn apply(settings: &Settings<'_>, config: &mut Config) -> Result<(), ConfigError> {
    for (number, table) in TABLES.map(|name| settings.table(name)).into_iter().enumerate() {
        let (earlier, rest) = config.cluster.databases.split_at_mut(number);
        let database = &mut rest[0];
        SETTINGS.iter().try_for_each(|setting| setting.apply(database, table))?;
        table.optional("primary", |raw| values::node_id(raw, config.nodes.iter().map(|node| &node.id)))?;
        if let Some(other) = earlier.iter().position(|other| other.name.is_some() && other.name == database.name) {
            return Err(table.error("name", format!("database {other} has that name, too")));
        }
        check_sync(database.syncs_always == Some(true), config, table)?;
    }
    Ok(())
}

/// Refuses `sync = "always"` in `table` if its promise can't be kept.
pub(super) fn check_sync(syncs_always: bool, config: &Config, table: &Table<'_>) -> Result<(), ConfigError> {
    if !syncs_always {
        return Ok(());
    }
    if config.cluster.journal.is_none() {
        return Err(table.error("sync", "\"always\" needs a journal; set [cluster] journal"));
    }
    if config.cluster.accept_loss_up_to.is_some() {
        let why = "\"always\" can't be used beside [cluster] accept_loss_up_to, which may lose synced writes; remove one of them";
        return Err(table.error("sync", why));
    }
    Ok(())
}

fn name(raw: &Raw<'_>) -> Result<String, String> {
    let name = raw.as_text().filter(|name| access::is_name(name));
    name.map(str::to_owned)
        .ok_or_else(|| format!("{raw} is no name; write 1 to 64 letters, digits, dots, hyphens or underscores"))
}

fn queues(raw: &Raw<'_>) -> Result<Vec<String>, String> {
    let patterns =
        raw.as_list().ok_or_else(|| format!("{raw} is not a list of patterns, such as [\"celery\", \"queue:*\"]"))?;
    if patterns.len() > QUEUE_PATTERNS_MAX || patterns.iter().any(|pattern| pattern.len() > QUEUE_NAME_BYTES_MAX) {
        return Err(format!("write at most {QUEUE_PATTERNS_MAX} patterns of up to {QUEUE_NAME_BYTES_MAX} bytes"));
    }
    Ok(patterns.into_iter().filter(|pattern| !pattern.is_empty()).map(str::to_owned).collect())
}
