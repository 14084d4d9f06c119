//! The settings of a gateway that change while it runs, and the part of the process that changes them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use jumpgate_types::api::{Database, KeySpace, MemoryLimits, MemoryOverride, NodeSettings, OverrideStamp};
use jumpgate_types::base::{DatabaseLimits, EvictInDatabases, WhenFull};

use super::options::{GatewayOptions, RedisPatience};
use crate::access::Grant;

/// Changes a node's settings. Each change returns how they differ from the node's file afterwards, and may block.
pub trait Steering: Send + Sync {
    /// The gateway's settings, which this keeps up to date.
    fn live_settings(&self) -> Arc<LiveSettings>;

    /// Changes nothing.
    fn report(&self) -> NodeSettings;

    /// Reads the file again.
    fn reload(&self) -> NodeSettings;

    /// The stamp for a `CONFIG SET` that this node has just received.
    fn next_stamp(&self) -> OverrideStamp;

    /// Checks the values of a `CONFIG SET`, and changes nothing.
    ///
    /// # Errors
    /// Why [`Self::set`] would refuse them.
    fn check(&self, _values: MemoryOverride) -> Result<(), String> {
        Ok(())
    }

    /// Takes the values of a `CONFIG SET`, except those that a later one has replaced.
    fn set(&self, values: MemoryOverride) -> NodeSettings;
}

/// The settings in force. They replace the fields of [`GatewayOptions`] with the same names, which are those of the
/// start.
#[derive(Debug)]
pub struct LiveSettings {
    current: ArcSwap<Settings>,
    /// Whether any patience is set. Every Redis command asks, and most clusters have none.
    has_patience: AtomicBool,
}

/// The settings at one moment.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) memory: Option<MemoryLimits>,
    pub(crate) connections_max: usize,
    pub(crate) when_full: WhenFull,
    pub(crate) evict_in_databases: EvictInDatabases,
    pub(crate) databases: DatabaseLimits,
    pub(crate) database_names: [Option<String>; Database::COUNT as usize],
    pub(crate) database_queues: [Vec<String>; Database::COUNT as usize],
    redis_patience: RedisPatience,
}

impl Settings {
    fn of(options: &GatewayOptions) -> Arc<Self> {
        Arc::new(Self {
            memory: options.memory.clone(),
            connections_max: options.connections_max,
            when_full: options.when_full,
            evict_in_databases: options.evict_in_databases,
            databases: options.databases,
            database_names: options.database_names.clone(),
            database_queues: options.database_queues.clone(),
            redis_patience: options.redis_patience.clone(),
        })
    }

    /// Which keys of `space` may be evicted; `None` if none may.
    pub(crate) fn evictable(&self, space: KeySpace) -> Option<EvictInDatabases> {
        self.databases.evictable(space, self.when_full, self.evict_in_databases)
    }
}

impl LiveSettings {
    /// The settings that `options` have.
    #[must_use]
    pub fn new(options: &GatewayOptions) -> Self {
        Self { current: ArcSwap::new(Settings::of(options)), has_patience: has_patience(options).into() }
    }

    /// Takes the settings that `options` have. They hold for open connections, too.
    pub fn replace(&self, options: &GatewayOptions) {
        self.current.store(Settings::of(options));
        self.has_patience.store(has_patience(options), Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Arc<Settings> {
        self.current.load_full()
    }

    /// How long the commands of a Redis client with `grant` wait for the cluster, if that is set.
    #[inline]
    pub(crate) fn patience_of(&self, grant: Option<&Grant>) -> Option<Duration> {
        self.has_patience.load(Ordering::Relaxed).then(|| self.current.load().redis_patience.of(grant)).flatten()
    }
}

fn has_patience(options: &GatewayOptions) -> bool {
    options.redis_patience != RedisPatience::default()
}
