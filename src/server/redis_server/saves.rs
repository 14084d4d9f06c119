//! When `redis-server` saves: on a command, at the times of the setting `save`, and at its end.
//!
//! A start reads the journal. So a save puts its file in place only when the journal has the same writes on the disk,
//! or has failed.

use std::io::{self, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use jumpgate_commands::connection::Shutdown;
use jumpgate_gateway::service::{BoxFuture, Core as _, Persistence, SyncOutcome, SyncRequest, SyncScope};
use jumpgate_gateway::{RdbExporter as _, RdbPiece, RedisProcess, SaveStatus};
use jumpgate_types::redis::SaveTimes;
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use super::data_file::begin_file;
use super::folder::{RedisFolder, Save};
use super::history::Stretch;
use crate::config::redis_conf::SavePoints;
use crate::runtime::Engine;
use crate::server::rdb_export::Exporter;

/// How often the setting `save` and the RDB file are checked.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The least pause after a save that has failed, as in Redis.
const AGAIN_AFTER: Duration = Duration::from_secs(5);
/// How often a wait for the journal looks whether that has begun, or has failed.
const ASK_EVERY: Duration = Duration::from_millis(10);
/// How long the journal may take to have the loaded data without a warning, and how long a save waits for it.
const JOURNAL_PATIENCE: Duration = Duration::from_secs(30);

/// The saves of one server. They run one after the other.
pub(super) struct Saves {
    folder: Arc<RedisFolder>,
    exporter: Arc<Exporter>,
    engine: Arc<Engine>,
    runtime: Handle,
    state: Mutex<State>,
    turn: tokio::sync::Mutex<()>,
    /// Cancelled once the node has all its data. Nothing is saved before.
    pub(super) loading: CancellationToken,
    /// Cancelled when the server begins to stop. That ends all saves but the last.
    pub(super) running: CancellationToken,
    /// The options of `SHUTDOWN`, once the server is to stop for it.
    pub(super) shutdown: SetOnce<Shutdown>,
}

/// What has asked for a save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// `SAVE`
    Command,
    /// `BGSAVE`, or the setting `save`.
    Background,
    /// `BGREWRITEAOF`, or a change of `appendonly`.
    Rewrite,
    /// The end of the server.
    Stop,
}

struct State {
    status: SaveStatus,
    /// The save that runs, and those that haven't begun.
    begun: Option<Cause>,
    begun_at: Instant,
    waiting: Vec<Cause>,
    points: SavePoints,
    /// `stop-writes-on-bgsave-error`
    stops_for_saves: bool,
    saved_at: Instant,
    /// [`Engine::changes`] when the last save began, or the load ended.
    saved_changes: u64,
    /// Whether the journal may have changes of an earlier process that the files lack.
    is_behind: bool,
}

impl Saves {
    pub(super) fn new(
        folder: Arc<RedisFolder>,
        exporter: Arc<Exporter>,
        engine: Arc<Engine>,
        points: SavePoints,
    ) -> Self {
        // A load from a file has to get in even if the disk is full. It ends only when the journal has its keys.
        engine.journal_link().write_gate.set_persistence(Persistence::NONE);
        let mut status = SaveStatus::default();
        status.saved_at_s = unix_seconds();
        Self {
            folder,
            exporter,
            engine,
            runtime: Handle::current(),
            state: Mutex::new(State {
                status,
                begun: None,
                begun_at: Instant::now(),
                waiting: Vec::new(),
                points,
                stops_for_saves: true,
                saved_at: Instant::now(),
                saved_changes: 0,
                is_behind: false,
            }),
            turn: tokio::sync::Mutex::default(),
            loading: CancellationToken::new(),
            running: CancellationToken::new(),
            shutdown: SetOnce::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that the node has all its data, and whether that came from the journal.
    pub(super) fn on_loaded(&self, is_of_journal: bool) {
        self.folder.note_running(&self.last_effects().0);
        let mut state = self.state();
        state.saved_changes = self.engine.changes();
        state.is_behind = is_of_journal;
        self.loading.cancel();
        drop(state);
        self.update_write_gate();
    }

    /// Tells the node what decides whether it takes writes.
    fn update_write_gate(&self) {
        let state = self.state();
        if self.loading.is_cancelled() {
            self.engine.journal_link().write_gate.set_persistence(Persistence {
                is_append_only: self.folder.is_append_only(),
                stops_for_saves: state.stops_for_saves && !state.points.is_empty(),
                lacks_save: state.status.has_failed && self.folder.journal.is_none(),
            });
        }
    }

    /// Lets the folder note each file that a job brings while the server runs.
    pub(super) async fn watch_folder(&self) {
        while self.folder.journal.is_some() {
            let folder = Arc::clone(&self.folder);
            let (run, _) = self.last_effects();
            _ = spawn_blocking(move || folder.note_running(&run)).await;
            sleep(LOOK_EVERY).await;
        }
    }

    /// Saves whenever the setting `save` asks for it.
    pub(super) async fn save_when_due(self: Arc<Self>) {
        loop {
            sleep(LOOK_EVERY).await;
            let SaveStatus { changes, under_way, .. } = self.save_status();
            let is_due = {
                let state = self.state();
                under_way == 0 && state.points.is_due(state.saved_at.elapsed(), changes)
            };
            let begun = Instant::now();
            if is_due && Arc::clone(&self).begin(Cause::Background).await.is_err() {
                // Attempts that keep failing take no more than a tenth of the time.
                sleep(AGAIN_AFTER.max(begun.elapsed() * 9)).await;
            }
        }
    }

    /// Whether the server saves at its end. A choice that the stop has `asked` for counts more than the settings.
    pub(super) fn saves_at_end(&self, asked: Option<bool>) -> bool {
        self.loading.is_cancelled()
            && asked.unwrap_or(
                self.folder.is_append_only() || self.folder.aof.has_notice() || !self.state().points.is_empty(),
            )
    }

    /// Leaves all data in Redis' files. No client may be connected.
    pub(super) async fn save_at_end(&self) -> io::Result<()> {
        let status = self.save_status();
        let is_saved_by_shutdown = self.shutdown.get().is_some_and(|asked| !asked.is_forced) && status.count > 0;
        if !is_saved_by_shutdown || status.changes > 0 || status.under_way > 0 || status.has_failed {
            let _turn = self.turn.lock().await;
            self.write(Cause::Stop, &CancellationToken::new()).await?;
        }
        if self.folder.is_append_only() { self.folder.aof.set_notice(false) } else { Ok(()) }
    }

    /// Waits until the journal, if there is one, has the keys that were just loaded. Returns where it stands.
    pub(super) async fn until_load_is_journaled(&self) -> Stretch {
        let (run, effects) = self.last_effects();
        if timeout(JOURNAL_PATIENCE, self.until_journaled()).await.is_err() {
            warn!("clients get in once the journal has the loaded keys, and it doesn't have them yet");
            self.until_journaled().await;
        }
        Stretch { run, before: effects.clone(), after: effects, ..Stretch::default() }
    }

    /// Waits until the journal, if there is one, has all earlier writes on the disk.
    async fn until_journaled(&self) {
        while self.folder.journal.is_some() {
            let outcome = self.engine.sync_journals(SyncRequest::of(SyncScope::Served, Duration::ZERO)).await;
            if matches!(outcome, SyncOutcome::Synced { .. }) {
                return;
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// Waits until the journal has failed, or has had its time.
    async fn until_journal_is_given_up(&self) {
        let begun = Instant::now();
        while self.engine.journal_link().report.load().trouble.is_none() && begun.elapsed() < JOURNAL_PATIENCE {
            sleep(ASK_EVERY).await;
        }
    }

    /// The run, and the last effect of each partition.
    fn last_effects(&self) -> (String, Vec<u64>) {
        let (cluster, effects) = self.engine.last_effects();
        (cluster.to_string(), effects.iter().map(|seq| seq.0).collect())
    }

    /// Begins a save, after those that are under way. It goes on if the future is dropped.
    fn begin(self: Arc<Self>, cause: Cause) -> BoxFuture<'static, Result<(), String>> {
        self.state().waiting.push(cause);
        let task = self.runtime.clone().spawn(async move {
            let _turn = self.turn.lock().await;
            self.state().on_begun(cause);
            let written = self.write(cause, &self.running).await;
            let written = written.map_err(|error| format!("{} is not saved: {error}", self.folder.rdb.path.display()));
            self.state().on_ended(written.is_ok());
            self.update_write_gate();
            if let Err(why) = &written
                && !self.running.is_cancelled()
            {
                error!("{why}");
            }
            written
        });
        Box::pin(async { task.await.map_err(|error| error.to_string())? })
    }

    fn begin_unless_one_waits(self: Arc<Self>, cause: Cause) {
        let waits = self.state().waiting.contains(&cause);
        if !waits {
            drop(self.begin(cause));
        }
    }

    /// Makes a file and puts it in place, unless `wanted` is cancelled before that. The caller has the turn.
    async fn write(&self, cause: Cause, wanted: &CancellationToken) -> io::Result<()> {
        let stops = || io::Error::other("the server stops");
        let changes = self.engine.changes();
        let began_unix_s = unix_seconds();
        let (run, before) = self.last_effects();
        let mut file = begin_file(&self.folder.rdb.path)?;
        let mut hasher = blake3::Hasher::new();
        let mut pieces = Arc::clone(&self.exporter).export();
        loop {
            match wanted.run_until_cancelled(pieces.recv()).await.flatten() {
                Some(RdbPiece::Bytes(bytes)) => {
                    hasher.update(&bytes);
                    file = spawn_blocking(move || file.write_all(&bytes).map(|()| file)).await??;
                }
                Some(RdbPiece::End(result)) => break result.map_err(io::Error::other)?,
                None => return Err(stops()),
            }
        }
        let stretch =
            Stretch { run, before, after: self.last_effects().1, is_last: cause == Cause::Stop, began_unix_s };
        tokio::select! {
            () = self.until_journaled() => {}
            // The stretch shows the next start that the file is newer.
            () = self.until_journal_is_given_up() => {}
            () = wanted.cancelled() => return Err(stops()),
        }
        let folder = Arc::clone(&self.folder);
        let data_bytes = self.engine.usage().memory_bytes;
        let save = Save { rdb: file, hasher, stretch, is_rewrite: cause == Cause::Rewrite, data_bytes };
        spawn_blocking(move || folder.put_in_place(save)).await??;
        let mut state = self.state();
        state.saved_changes = changes;
        state.is_behind = false;
        Ok(())
    }
}

impl State {
    fn times_of(&mut self, cause: Cause) -> &mut SaveTimes {
        if cause == Cause::Rewrite { &mut self.status.rewrites } else { &mut self.status.plain_saves }
    }

    fn on_begun(&mut self, cause: Cause) {
        let place = self.waiting.iter().position(|waiting| *waiting == cause).expect("each save waits first");
        self.begun = Some(self.waiting.remove(place));
        self.begun_at = Instant::now();
    }

    fn on_ended(&mut self, is_saved: bool) {
        let took = self.begun_at.elapsed();
        if let Some(cause) = self.begun.take() {
            self.times_of(cause).note_end(took);
        }
        self.status.has_failed = !is_saved;
        if is_saved {
            self.saved_at = Instant::now();
            self.status.count += 1;
            // The client of a waiting `BGSAVE` would take this file for its own, although that lacks its last writes.
            if !self.waiting.contains(&Cause::Background) {
                self.status.saved_at_s = unix_seconds();
            }
        }
    }
}

impl RedisProcess for Saves {
    fn save(self: Arc<Self>) -> BoxFuture<'static, Result<(), String>> {
        self.begin(Cause::Command)
    }

    fn save_in_background(self: Arc<Self>) {
        self.begin_unless_one_waits(Cause::Background);
    }

    fn rewrite_in_background(self: Arc<Self>) {
        self.begin_unless_one_waits(Cause::Rewrite);
    }

    fn shut_down(self: Arc<Self>, shutdown: Shutdown) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async move {
            // Once the clients are gone, it is too late to go on after a save that has failed.
            if self.saves_at_end(shutdown.saves) && !shutdown.is_forced {
                Arc::clone(&self).begin(Cause::Stop).await?;
            }
            _ = self.shutdown.set(shutdown);
            Ok(())
        })
    }

    fn save_status(&self) -> SaveStatus {
        let changes = self.engine.changes();
        let mut state = self.state();
        state.status.changes = changes.abs_diff(state.saved_changes).max(state.is_behind.into());
        let causes: Vec<Cause> = state.begun.iter().chain(&state.waiting).copied().collect();
        state.status.under_way = causes.len();
        state.status.is_saving_in_background = causes.first() == Some(&Cause::Background);
        state.status.is_rewriting = causes.first() == Some(&Cause::Rewrite);
        state.status.has_plain_save = causes.iter().any(|cause| *cause != Cause::Rewrite);
        state.status.has_waiting_rewrite = causes.iter().skip(1).any(|cause| *cause == Cause::Rewrite);
        if let Some(cause) = state.begun {
            let running_for = state.begun_at.elapsed();
            state.times_of(cause).running_for = Some(running_for);
        }
        state.status.is_append_only = self.folder.is_append_only();
        state.status
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        let state = self.state();
        vec![
            ("save", state.points.to_string()),
            ("stop-writes-on-bgsave-error", if state.stops_for_saves { "yes" } else { "no" }.to_owned()),
            ("dir", self.folder.path.display().to_string()),
            ("dbfilename", self.folder.rdb.name()),
            ("appenddirname", self.folder.aof.name()),
            ("appendfilename", self.folder.aof_of_redis_6.name()),
        ]
    }

    fn is_append_only(&self) -> bool {
        self.folder.is_append_only()
    }

    fn set_append_only(self: Arc<Self>, is_append_only: bool) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async move {
            if is_append_only == self.folder.is_append_only() {
                return Ok(());
            } else if self.folder.journal.is_none() {
                return Err("a server that has started without persistence needs a restart for that".to_owned());
            }
            let folder = Arc::clone(&self.folder);
            let set = spawn_blocking(move || folder.set_append_only(is_append_only)).await;
            set.unwrap_or_else(|error| Err(error.into())).map_err(|error| error.to_string())?;
            self.update_write_gate();
            self.rewrite_in_background();
            Ok(())
        })
    }

    fn set_stops_for_saves(&self, stops: bool) {
        self.state().stops_for_saves = stops;
        self.update_write_gate();
    }

    fn set_save_points(&self, text: &str) -> Result<(), String> {
        self.state().points = SavePoints::parse(text)?;
        self.update_write_gate();
        Ok(())
    }
}

fn unix_seconds() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
