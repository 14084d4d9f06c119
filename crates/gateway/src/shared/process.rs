//! What the process around a gateway does for it: it makes RDB files, changes settings, and may stand in the place of
//! `redis-server`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use jumpgate_commands::connection::Shutdown;
use jumpgate_commands::renames::Renames;
use jumpgate_types::api::SyncedSpaces;
use jumpgate_types::redis::SaveTimes;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::live_settings::Steering;
use crate::service::BoxFuture;

/// The services and settings that a gateway gets from its process. The default has none.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct ProcessOptions {
    /// For `redis-cli --rdb`.
    pub exporter: Option<Arc<dyn RdbExporter>>,
    /// For reloads and `CONFIG SET`.
    pub steering: Option<Arc<dyn Steering>>,
    /// Set if the program runs under the name `redis-server`.
    pub redis_server: Option<Arc<dyn RedisProcess>>,
    /// The names by which clients call commands.
    pub renames: Arc<Renames>,
    /// Whether Redis clients of other machines are refused, as by Redis' `protected-mode`.
    pub is_protected: bool,
    /// Until this is cancelled, Redis clients get `LOADING`, and HTTP clients wait.
    pub loading: Option<CancellationToken>,
    /// Whether a follower forwards all requests, because the client's token is valid only at this gateway.
    pub never_redirects: bool,
    /// The key spaces whose writes are acknowledged only once they are on disks.
    pub synced_spaces: SyncedSpaces,
    /// Whether Redis' `appendfsync` is `always`, if `redis-server` has started with that. Together with `appendonly`, it
    /// makes all writes wait for the disk. Clients can change both.
    pub is_fsync_always: Option<Arc<AtomicBool>>,
    /// Whether `accept_loss_up_to` is set, so that no sync makes a write safe.
    pub accepts_loss: bool,
    /// `[redis] http`: whether HTTP's routes for Redis commands are on.
    pub redis_over_http: bool,
}

impl ProcessOptions {
    /// Whether any write may have to wait for disks, now or after a `CONFIG SET`.
    pub(crate) fn may_sync(&self) -> bool {
        self.synced_spaces != SyncedSpaces::NONE || self.is_fsync_always.is_some()
    }

    /// The key spaces whose writes wait for disks at the moment.
    pub(crate) fn spaces_synced_now(&self) -> SyncedSpaces {
        if self.has_fsync_always() && self.redis_server.as_ref().is_some_and(|server| server.is_append_only()) {
            SyncedSpaces::ALL
        } else {
            self.synced_spaces
        }
    }

    pub(crate) fn has_fsync_always(&self) -> bool {
        self.is_fsync_always.as_ref().is_some_and(|is_always| is_always.load(Ordering::Relaxed))
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.loading.as_ref().is_some_and(|loading| !loading.is_cancelled())
    }
}

/// Makes RDB files with the keys of all databases.
pub trait RdbExporter: Send + Sync {
    /// Begins a file. Dropping the receiver ends the work.
    fn export(self: Arc<Self>) -> mpsc::Receiver<RdbPiece>;
}

/// What an [`RdbExporter`] sends.
#[derive(Debug)]
pub enum RdbPiece {
    /// The next bytes of the file.
    Bytes(Bytes),
    /// Whether the file is whole, or why not. Without this piece it isn't.
    End(Result<(), String>),
}

/// The program under the name `redis-server`. Errors are texts for the client.
pub trait RedisProcess: Send + Sync {
    /// Saves the data, after any save that is under way. The save goes on if the future is dropped.
    fn save(self: Arc<Self>) -> BoxFuture<'static, Result<(), String>>;

    /// `BGSAVE`: begins a save, unless such a one waits already and so will have all writes up to now.
    fn save_in_background(self: Arc<Self>);

    /// `BGREWRITEAOF`: like [`Self::save_in_background`], and the save also writes the append-only file.
    fn rewrite_in_background(self: Arc<Self>);

    /// Begins to stop the process, unless the data has to be saved and can't be.
    fn shut_down(self: Arc<Self>, shutdown: Shutdown) -> BoxFuture<'static, Result<(), String>>;

    /// The state of the saves.
    fn save_status(&self) -> SaveStatus;

    /// Redis' settings about files, for `CONFIG GET`.
    fn settings(&self) -> Vec<(&'static str, String)>;

    /// Whether `appendonly` is set. Cheap.
    fn is_append_only(&self) -> bool;

    /// `CONFIG SET appendonly`
    fn set_append_only(self: Arc<Self>, is_append_only: bool) -> BoxFuture<'static, Result<(), String>>;

    /// `CONFIG SET stop-writes-on-bgsave-error`
    fn set_stops_for_saves(&self, stops: bool);

    /// `CONFIG SET save`
    ///
    /// # Errors
    /// If `text` isn't pairs of numbers.
    fn set_save_points(&self, text: &str) -> Result<(), String>;
}

/// The state of the saves of a [`RedisProcess`].
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct SaveStatus {
    /// The number of saves that run or wait.
    pub under_way: usize,
    /// Whether the first of them is one of `BGSAVE`, or of the setting `save`.
    pub is_saving_in_background: bool,
    /// Whether the first of them is a rewrite.
    pub is_rewriting: bool,
    /// Whether any of them is no rewrite.
    pub has_plain_save: bool,
    /// Whether a rewrite waits behind the first.
    pub has_waiting_rewrite: bool,
    /// The number of saves that have succeeded.
    pub count: u64,
    /// When the last of them has ended, or else when the process has started, in seconds since 1970.
    pub saved_at_s: u64,
    /// Whether the last attempt has failed.
    pub has_failed: bool,
    /// How often keys have changed since the last successful save began.
    pub changes: u64,
    /// Whether a save also writes the append-only file.
    pub is_append_only: bool,
    /// The attempts that are no rewrites.
    pub plain_saves: SaveTimes,
    /// The rewrites.
    pub rewrites: SaveTimes,
}
