//! Changes the settings of a running node: by its file, by `CONFIG SET`, and when its container is resized.
//!
//! ```text
//! SIGHUP, a changed file, `jumpgate reload` ─▶ the file's changes ─┐                  ┌─▶ the shards and the control core
//! CONFIG SET ──────────────────────────────────────────────────────┼─▶ the running ───┼─▶ the gateway
//! another limit of the process ────────────────────────────────────┘   configuration  └─▶ the log
//! ```

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jumpgate_gateway::{GatewayOptions, LiveSettings, Steering};
use jumpgate_types::api::{MemoryOverride, NodeSettings, OverrideStamp, SettingChange};
use jumpgate_types::base::Slot;
use tokio::sync::Notify;
use tracing::{info, warn};

use super::config_file::ConfigFile;
use super::credential_files::Debounce;
use super::gateway_options::gateway_options;
use super::host::blocking;
use super::machine_memory::MemoryLimit;
use super::memory_plan::MemoryPlan;
use super::{open_files, zone_file};
use crate::config::{Config, OverrideOrder};
use crate::logging;
use crate::runtime::{Engine, unix_ms};

/// How often the limit of the process is read, and a watched file.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const NO_FILE: &str =
    "this process was started without a cluster.toml; change its limits with CONFIG SET, or restart it";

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
    order: OverrideOrder,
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
            order: OverrideOrder::default(),
            zone,
            file_warnings: Vec::new(),
        };
        let live = Arc::new(LiveSettings::new(&state.gateway_options(slot)));
        Arc::new(Self { slot, engine, live, file: Mutex::default(), state: Mutex::new(state) })
    }

    /// The most memory that the process may use now, if that is known.
    pub(super) fn process_bytes_max(&self) -> Option<u64> {
        lock(&self.state).memory.process_bytes_max()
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
        let mut state = lock(&self.state);
        let mut running = state.running.clone();
        running.follow(&state.configured, &configured);
        state.configured = configured;
        state.file_warnings = warnings;
        let memory = state.memory.replanned(&running);
        let mut report = self.apply(&mut state, running, memory);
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
        lock(&self.state).order.next_stamp(unix_ms(), self.slot)
    }

    fn check(&self, values: MemoryOverride) -> Result<(), String> {
        let state = lock(&self.state);
        state.running.with_override(&state.configured, values).map(drop)
    }

    fn set(&self, values: MemoryOverride) -> NodeSettings {
        let mut state = lock(&self.state);
        match state.overridden_by(values) {
            Ok(running) => {
                let memory = state.memory.replanned(&running);
                let settings = memory.settings(&running);
                if settings == self.engine.memory_settings() {
                    // The limits of other nodes may rise, so the shards must not trust their last reports.
                    self.engine.set_memory_settings(&settings);
                }
                self.apply(&mut state, running, memory)
            }
            Err(why) => {
                drop(state);
                self.refusal(why)
            }
        }
    }
}

impl State {
    fn gateway_options(&self, slot: Slot) -> GatewayOptions {
        let memory = Some(self.memory.limits(self.running.nodes[slot.index()].id.clone()));
        GatewayOptions { memory, ..gateway_options(&self.running, slot) }
    }

    /// The running configuration after `values`.
    fn overridden_by(&mut self, values: MemoryOverride) -> Result<Config, String> {
        // Values that are refused must not count as the latest.
        self.running.with_override(&self.configured, values)?;
        self.running.with_override(&self.configured, self.order.admit(&self.configured, values))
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
