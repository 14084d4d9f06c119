//! Changes the settings of a running node: by its file, by `CONFIG SET`, and when its container is resized.
//!
//! ```text
//! SIGHUP, a changed file, `jumpgate reload` ─▶ the file's changes ─┐                  ┌─▶ the shards and the control core
//! CONFIG SET, here or before this node's start ────────────────────┼─▶ the running ───┼─▶ the gateway
//! another limit of the process ────────────────────────────────────┘   configuration  └─▶ the log
//! ```

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jumpgate_gateway::service::Core as _;
use jumpgate_gateway::{GatewayOptions, LiveSettings, Steering};
use jumpgate_types::api::{
    EvictionPolicy, MemoryOverride, NodeSettings, Override, OverrideStamp, SettingChange, SettingValue,
};
use jumpgate_types::base::{Feature, Slot, WhenFull};
use tokio::sync::Notify;
use tracing::{info, warn};

use super::config_file::ConfigFile;
use super::credential_files::Debounce;
use super::gateway_options::gateway_options;
use super::host::blocking;
use super::machine_memory::MemoryLimit;
use super::memory_plan::MemoryPlan;
use super::{open_files, zone_file};
use crate::config::{Config, Overrides};
use crate::logging;
use crate::runtime::{Engine, unix_ms};

/// How often the limit of the process is read, and a watched file.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const NO_FILE: &str =
    "this process was started without a cluster.toml; change its limits with CONFIG SET, or restart it";
const LASTING_KEYS_AT_RISK: &str =
    "with a volatile policy, nodes of release 0.7.0 or earlier evict keys without an expiry outside of the databases";

/// The settings of one node.
pub(super) struct NodeSteering {
    slot: Slot,
    engine: Arc<Engine>,
    live: Arc<LiveSettings>,
    /// Locked while the file is read, so that an earlier text never overtakes a later one.
    file: Mutex<Option<ConfigFile>>,
    state: Mutex<State>,
}

struct State {
    /// The last valid configuration from the file and the environment.
    configured: Config,
    running: Config,
    memory: MemoryPlan,
    overrides: Overrides,
    /// The zone that the node has last read for itself.
    zone: Option<String>,
    /// Why the last reload changed nothing, or what the environment kept it from changing.
    file_warnings: Vec<String>,
}

impl NodeSteering {
    /// For the node in `slot`, which has started with `config`, `memory` and `zone`.
    pub(super) fn new(
        config: &Config,
        slot: Slot,
        memory: &MemoryPlan,
        zone: Option<String>,
        engine: Arc<Engine>,
    ) -> Arc<Self> {
        if config.cluster.log_level.is_some() {
            logging::set_level(config.cluster.log_level);
        }
        let state = State {
            configured: config.clone(),
            running: config.clone(),
            memory: memory.clone(),
            overrides: Overrides::default(),
            zone,
            file_warnings: Vec::new(),
        };
        let live = Arc::new(LiveSettings::new(&state.gateway_options(slot)));
        if config.shares_overrides() {
            live.set_awaits_overrides(true);
        }
        live.queue(SettingValue::KeyspaceEvents(config.gateway.keyspace_events.clone()));
        Arc::new(Self { slot, engine, live, file: Mutex::default(), state: Mutex::new(state) })
    }

    /// The most memory that the process may use now, if that is known.
    pub(super) fn process_bytes_max(&self) -> Option<u64> {
        lock(&self.state).memory.process_bytes_max()
    }

    pub(super) fn is_one_server(&self) -> bool {
        lock(&self.state).running.gateway.one_server
    }

    /// Whether the node has started with `one_server`, and the others haven't told their overrides yet.
    pub(super) fn awaits_overrides(&self) -> bool {
        self.live.awaits_overrides()
    }

    /// Notes that the node has joined, so that the first answers are near.
    pub(super) fn note_joining(&self) {
        self.live.set_awaits_overrides(true);
    }

    /// Lets the node act on the limits that it knows by now.
    pub(super) fn stop_awaiting_overrides(&self) {
        let _state = lock(&self.state);
        self.engine.suspend_memory_limits(0);
        self.live.set_awaits_overrides(false);
    }

    /// Takes those of the other nodes' overrides that suit this node.
    pub(super) fn adopt(&self, offered: Vec<Override>) {
        let state = &mut *lock(&self.state);
        let process_bytes = state.memory.process_bytes_max().unwrap_or(u64::MAX);
        let adoption = state.overrides.adopt(&state.configured, offered, process_bytes);
        let node = &self.engine.options().names[self.slot.index()];
        let changes = |values: &[SettingValue]| state.running.changes_to(&state.running.with_values(values));
        for change in changes(&adoption.for_other_files) {
            info!(
                "{node} doesn't take {change} from an earlier CONFIG SET, because its file has another value than the others'"
            );
        }
        for change in changes(&adoption.too_large) {
            warn!(
                "{node} doesn't take {change} from an earlier CONFIG SET, because the new limit exceeds its process's memory"
            );
        }
        if !adoption.taken.is_empty() {
            self.take(state, adoption.taken);
        }
    }

    /// Whether every node evicts only keys with an expiry if a policy says so.
    fn do_all_spare_lasting_keys(&self) -> bool {
        self.engine.options().slots == 1 || self.engine.level().has(Feature::ExpiringEviction)
    }

    /// Puts the `values` of overrides in force.
    fn take(&self, state: &mut State, values: Vec<SettingValue>) -> NodeSettings {
        // A node of an earlier release has accepted the policy.
        if values.contains(&SettingValue::WhenFull(WhenFull::EvictExpiring)) && !self.do_all_spare_lasting_keys() {
            warn!("{LASTING_KEYS_AT_RISK}. Upgrade them, or send CONFIG SET maxmemory-policy noeviction");
        }
        let running = state.running.with_values(&values);
        let memory = state.memory.replanned(&running);
        for value in values.into_iter().filter(|value| !value.concerns_memory()) {
            self.live.queue(value);
        }
        self.apply(state, running, memory)
    }

    /// Plans the memory again whenever the limit of the process changes.
    pub(super) async fn follow_process_limit(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            if let Some(limit) = blocking(MemoryLimit::find).await {
                let steering = Arc::clone(&self);
                blocking(move || steering.take_process_limit(limit)).await;
            }
        }
    }

    fn take_process_limit(&self, limit: MemoryLimit) {
        let mut state = lock(&self.state);
        if let Some(memory) = state.memory.resized(&state.running, limit) {
            let running = state.running.clone();
            self.apply(&mut state, running, memory);
        }
    }

    /// Makes `file` the node's file. Reloads it after each of the `hangups`, and when it has changed if it is watched.
    pub(super) fn follow_file(self: Arc<Self>, file: ConfigFile, hangups: Arc<Notify>) -> impl Future<Output = ()> {
        let path = file.path().to_owned();
        *lock(&self.file) = Some(file);
        async move {
            // The first stable text is reloaded too, because the file may have changed while the node started.
            let mut known = None;
            let mut twice = Debounce::new();
            loop {
                if tokio::time::timeout(LOOK_EVERY, hangups.notified()).await.is_err() {
                    if !lock(&self.state).running.cluster.watches_config {
                        continue;
                    }
                    let path = path.clone();
                    let stable = twice.confirm(blocking(move || std::fs::read(path).ok()).await).flatten();
                    let Some(bytes) = stable.filter(|bytes| known.as_ref() != Some(bytes)) else { continue };
                    known = Some(bytes);
                }
                let steering = Arc::clone(&self);
                blocking(move || steering.reload()).await;
            }
        }
    }

    /// Puts `running` and `memory` in force.
    fn apply(&self, state: &mut State, running: Config, memory: MemoryPlan) -> NodeSettings {
        let node = &running.nodes[self.slot.index()];
        let taken = state.running.changes_to(&running);
        if running.cluster.log_level != state.running.cluster.log_level {
            logging::set_level(running.cluster.log_level);
        }
        taken.iter().for_each(|change| info!("{} {} {change}", node.id, change.effect()));
        if running.limits.connections > state.running.limits.connections {
            open_files::warn_where_short(
                open_files::raise(),
                running.limits.connections,
                node.redis_sentinel.is_some(),
            );
        }
        let settings = memory.settings(&running);
        if settings != self.engine.memory_settings() {
            self.engine.set_memory_settings(&settings);
            memory.log(&node.id);
        }
        state.running = running;
        state.memory = memory;
        self.live.replace(&state.gateway_options(self.slot));
        let mut report = state.report();
        report.taken = taken;
        report
    }

    fn refusal(&self, why: String) -> NodeSettings {
        let mut report = self.report();
        report.failure = Some(why);
        report
    }
}

impl Steering for NodeSteering {
    fn live_settings(&self) -> Arc<LiveSettings> {
        Arc::clone(&self.live)
    }

    fn report(&self) -> NodeSettings {
        lock(&self.state).report()
    }

    fn reload(&self) -> NodeSettings {
        let file = lock(&self.file);
        let Some(file) = file.as_ref() else { return self.refusal(NO_FILE.to_owned()) };
        let node = &self.engine.options().names[self.slot.index()];
        let read = file.read_again(node).and_then(|(configured, warnings)| {
            // The slots stay those of the start.
            let live = lock(&self.state).running.with_live_settings_of(&configured);
            Ok((zone_file::layout(&live, self.slot)?, configured, warnings))
        });
        let (layout, configured, warnings) = match read {
            Ok(read) => read,
            Err(why) => {
                warn!("{node} keeps its settings, because its file can't be used: {why}");
                let report = self.refusal(why.clone());
                lock(&self.state).file_warnings = vec![format!("the last reload changed nothing: {why}")];
                return report;
            }
        };
        warnings.iter().for_each(|warning| warn!("{warning}"));
        let zone = layout.zones.of(self.slot).map(str::to_owned);
        self.engine.set_layout(layout);
        let state = &mut *lock(&self.state);
        let mut running = state.running.clone();
        running.follow(&state.configured, &configured);
        state.overrides.follow(&state.configured, &configured);
        if state.configured.gateway.keyspace_events != configured.gateway.keyspace_events {
            self.live.queue(SettingValue::KeyspaceEvents(configured.gateway.keyspace_events.clone()));
        }
        state.configured = configured;
        state.file_warnings = warnings;
        let memory = state.memory.replanned(&running);
        let mut report = self.apply(state, running, memory);
        let earlier = std::mem::replace(&mut state.zone, zone.clone());
        if state.running.cluster.zone_file.is_some() && earlier != zone {
            let [from, to] = [earlier, zone].map(|zone| zone.map(|zone| format!("{zone:?}")));
            report.taken.push(SettingChange { setting: "its own zone".to_owned(), from, to });
        }
        report.needs_restart.iter().for_each(|change| warn!("{node} needs a restart for {change}"));
        info!(
            "{node} has read {} again, and has changed {} of its settings",
            file.path().display(),
            report.taken.len()
        );
        report
    }

    fn next_stamp(&self) -> OverrideStamp {
        lock(&self.state).overrides.next_stamp(unix_ms(), self.slot)
    }

    fn check(&self, values: MemoryOverride) -> Result<(), String> {
        if values.policy == Some(EvictionPolicy::ExpiringKeys) && !self.do_all_spare_lasting_keys() {
            return Err(format!("{LASTING_KEYS_AT_RISK}. Finish the upgrade first: jumpgate upgrade --finish"));
        }
        lock(&self.state).configured.values_for(values).map(drop)
    }

    fn set(&self, values: MemoryOverride) -> NodeSettings {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        match state.configured.values_for(values) {
            Ok(asked) => {
                let taken = state.overrides.admit(&state.configured, asked, values.stamp);
                let before = self.engine.memory_settings();
                let report = self.take(state, taken);
                if before == self.engine.memory_settings() {
                    // The limits of other nodes may rise, so the shards must not trust their last reports.
                    self.engine.set_memory_settings(&before);
                }
                report
            }
            Err(why) => {
                drop(guard);
                self.refusal(why)
            }
        }
    }

    fn set_values(&self, values: Vec<SettingValue>, stamp: OverrideStamp) -> NodeSettings {
        let state = &mut *lock(&self.state);
        let taken = state.overrides.admit(&state.configured, values, stamp);
        self.take(state, taken)
    }

    fn overrides(&self) -> Vec<Override> {
        lock(&self.state).overrides.offered(self.engine.level())
    }

    fn has_memory_overrides(&self) -> bool {
        let state = lock(&self.state);
        if state.running.gateway.one_server {
            self.awaits_overrides() || state.overrides.concern_memory()
        } else {
            !state.report().overridden.is_empty()
        }
    }
}

impl State {
    fn gateway_options(&self, slot: Slot) -> GatewayOptions {
        let memory = Some(self.memory.limits(self.running.nodes[slot.index()].id.clone()));
        GatewayOptions { memory, ..gateway_options(&self.running, slot) }
    }

    fn report(&self) -> NodeSettings {
        let as_configured = self.running.with_live_settings_of(&self.configured);
        let mut report = NodeSettings::default();
        report.needs_restart = as_configured.changes_to(&self.configured);
        report.overridden = as_configured.changes_to(&self.running);
        report.warnings = self.file_warnings.iter().cloned().chain(self.memory.warning()).collect();
        report
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
