//! When `redis-server` saves: on a command, at the times of the setting `save`, and at its end.

use std::io::{self, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use jumpgate_commands::connection::Shutdown;
use jumpgate_gateway::service::{BoxFuture, Core as _};
use jumpgate_gateway::{RdbExporter as _, RdbPiece, RedisProcess, SaveStatus};
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use super::data_file::begin_file;
use super::folder::RedisFolder;
use crate::config::redis_conf::SavePoints;
use crate::runtime::Engine;
use crate::server::rdb_export::Exporter;

/// How often the setting `save` is checked.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The least pause after a save that has failed, as in Redis.
const AGAIN_AFTER: Duration = Duration::from_secs(5);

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

struct State {
    status: SaveStatus,
    points: SavePoints,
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
        let mut status = SaveStatus::default();
        status.saved_at_s = unix_seconds();
        Self {
            folder,
            exporter,
            engine,
            runtime: Handle::current(),
            state: Mutex::new(State { status, points, saved_at: Instant::now(), saved_changes: 0, is_behind: false }),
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
        let mut state = self.state();
        state.saved_changes = self.engine.changes();
        state.is_behind = is_of_journal;
        self.loading.cancel();
    }

    /// Saves whenever the setting `save` asks for it.
    pub(super) async fn save_when_due(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let SaveStatus { changes, under_way, .. } = self.save_status();
            let is_due = {
                let state = self.state();
                under_way == 0 && state.points.is_due(state.saved_at.elapsed(), changes)
            };
            let begun = Instant::now();
            if is_due && Arc::clone(&self).save().await.is_err() {
                // Attempts that keep failing take no more than a tenth of the time.
                tokio::time::sleep(AGAIN_AFTER.max(begun.elapsed() * 9)).await;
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
            self.write(&CancellationToken::new()).await?;
        }
        if self.folder.is_append_only() { self.folder.aof.set_notice(false) } else { Ok(()) }
    }

    /// Makes a file and puts it in place, unless `wanted` is cancelled before it is complete.
    async fn write(&self, wanted: &CancellationToken) -> io::Result<()> {
        let _turn = self.turn.lock().await;
        let changes = self.engine.changes();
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
                None => return Err(io::Error::other("the server stops")),
            }
        }
        let folder = Arc::clone(&self.folder);
        let data_bytes = self.engine.usage().memory_bytes;
        spawn_blocking(move || folder.put_in_place(file, &hasher, data_bytes)).await??;
        let mut state = self.state();
        state.saved_changes = changes;
        state.is_behind = false;
        Ok(())
    }
}

impl RedisProcess for Saves {
    fn save(self: Arc<Self>) -> BoxFuture<'static, Result<(), String>> {
        self.state().status.under_way += 1;
        let task = self.runtime.clone().spawn(async move {
            let written = self.write(&self.running).await;
            let written = written.map_err(|error| format!("{} is not saved: {error}", self.folder.rdb.path.display()));
            let mut state = self.state();
            state.status.under_way -= 1;
            state.status.has_failed = written.is_err();
            match &written {
                Ok(()) => {
                    state.saved_at = Instant::now();
                    state.status.saved_at_s = unix_seconds();
                    state.status.count += 1;
                }
                Err(_) if self.running.is_cancelled() => {}
                Err(why) => tracing::error!("{why}"),
            }
            written
        });
        Box::pin(async { task.await.map_err(|error| error.to_string())? })
    }

    fn shut_down(self: Arc<Self>, shutdown: Shutdown) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async move {
            // Once the clients are gone, it is too late to go on after a save that has failed.
            if self.saves_at_end(shutdown.saves) && !shutdown.is_forced {
                Arc::clone(&self).save().await?;
            }
            _ = self.shutdown.set(shutdown);
            Ok(())
        })
    }

    fn save_status(&self) -> SaveStatus {
        let changes = self.engine.changes();
        let mut state = self.state();
        state.status.changes = changes.abs_diff(state.saved_changes).max(state.is_behind.into());
        state.status.is_append_only = self.folder.is_append_only();
        state.status
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        vec![
            ("save", self.state().points.to_string()),
            ("dir", self.folder.path.display().to_string()),
            ("dbfilename", self.folder.rdb.name()),
            ("appenddirname", self.folder.aof.name()),
            ("appendfilename", self.folder.aof_of_redis_6.name()),
        ]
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
            drop(self.save());
            Ok(())
        })
    }

    fn set_save_points(&self, text: &str) -> Result<(), String> {
        self.state().points = SavePoints::parse(text)?;
        Ok(())
    }
}

fn unix_seconds() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
