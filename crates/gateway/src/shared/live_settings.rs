//! The settings of a gateway that change while it runs, and the part of the process that changes them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use jumpgate_types::api::{
    Database, KeySpace, MemoryLimits, MemoryOverride, NodeSettings, Override, OverrideStamp, SettingValue,
};
use jumpgate_types::base::{DatabaseLimits, EvictInDatabases, Feature, WhenFull};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use super::Shared;
use super::options::{GatewayOptions, RedisPatience};
use crate::access::Grant;

/// For so long after its start, and after it has joined, a node lets `CONFIG` wait for the overrides of the others.
const OVERRIDES_AWAITED: Duration = Duration::from_secs(3);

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

    /// Like [`Self::set`], for values that mean the same at every node.
    fn set_values(&self, _values: Vec<SettingValue>, _stamp: OverrideStamp) -> NodeSettings {
        self.report()
    }

    /// The latest override of each setting.
    fn overrides(&self) -> Vec<Override> {
        Vec::new()
    }

    /// Whether a limit or a rule of memory may differ from the file, here or at another node.
    fn has_memory_overrides(&self) -> bool {
        !self.report().overridden.is_empty()
    }
}

/// The settings in force. They replace the fields of [`GatewayOptions`] with the same names, which are those of the
/// start.
#[derive(Debug)]
pub struct LiveSettings {
    current: ArcSwap<Settings>,
    /// Whether any patience is set. Every Redis command asks, and most clusters have none.
    has_patience: AtomicBool,
    /// Changes of keyspace notifications and of the slow log that the gateway hasn't made yet, the oldest first.
    queued: Mutex<Vec<SettingValue>>,
    has_queued: Notify,
    /// Locked while the gateway makes such changes.
    taking_queued: tokio::sync::Mutex<()>,
    /// While the node awaits the overrides of the others: when it has started, or joined.
    awaits_since: watch::Sender<Option<Instant>>,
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
    redis_one_server: bool,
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
            redis_one_server: options.redis_one_server,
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
        Self {
            current: ArcSwap::new(Settings::of(options)),
            has_patience: has_patience(options).into(),
            queued: Mutex::default(),
            has_queued: Notify::new(),
            taking_queued: tokio::sync::Mutex::default(),
            awaits_since: watch::Sender::new(None),
        }
    }

    /// Tells the gateway to change a setting of keyspace notifications or of the slow log.
    pub fn queue(&self, value: SettingValue) {
        self.queued.lock().unwrap_or_else(PoisonError::into_inner).push(value);
        self.has_queued.notify_one();
    }

    /// Notes whether the node has yet to learn the overrides of the others. With `true`, the time for that begins anew.
    pub fn set_awaits_overrides(&self, awaits: bool) {
        self.awaits_since.send_replace(awaits.then(Instant::now));
    }

    /// See [`Self::set_awaits_overrides`].
    #[must_use]
    pub fn awaits_overrides(&self) -> bool {
        self.awaits_since.borrow().is_some()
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

impl Shared {
    /// Whether `[redis] one_server` is on, and the cluster's level allows it.
    pub(crate) fn is_one_server(&self) -> bool {
        self.settings.get().redis_one_server && self.core.level().has(Feature::OneServer)
    }

    /// Waits until a node that has just started has the overrides of the others, or should have them.
    pub(crate) async fn until_overrides_are_known(&self) {
        let since = *self.settings.awaits_since.borrow();
        self.has_overrides_by(since.unwrap_or_else(Instant::now) + OVERRIDES_AWAITED).await;
    }

    /// Waits until the overrides of the other nodes are in force here. Returns `false` if they are unknown at `deadline`.
    pub(crate) async fn has_overrides_by(&self, deadline: Instant) -> bool {
        let mut since = self.settings.awaits_since.subscribe();
        let known = async { since.wait_for(Option::is_none).await.is_ok() };
        let is_known = timeout_at(deadline, known).await.is_ok();
        // The first overrides may still be in the queue.
        _ = timeout_at(deadline, self.take_queued_settings()).await;
        is_known
    }

    /// Returns once all [queued](LiveSettings::queue) changes are in force.
    pub(crate) async fn take_queued_settings(&self) {
        let Some(clients) = self.redis_clients.get() else { return };
        let _taking = self.settings.taking_queued.lock().await;
        let queued = || self.settings.queued.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            // A change leaves the queue only once it is made, because this future may be dropped.
            let Some(value) = queued().first().cloned() else { return };
            clients.change_setting(self, value).await;
            queued().remove(0);
        }
    }

    /// Makes the queued changes as they come. It never ends.
    pub(crate) async fn drive_queued_settings(&self) {
        loop {
            self.settings.has_queued.notified().await;
            self.take_queued_settings().await;
        }
    }
}

fn has_patience(options: &GatewayOptions) -> bool {
    options.redis_patience != RedisPatience::default()
}
