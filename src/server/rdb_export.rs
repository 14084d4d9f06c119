//! Makes an RDB file of all databases with `jumpgate export`: for `redis-cli --rdb`, and for the saves of `redis-server`.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use jumpgate_gateway::service::Core;
use jumpgate_gateway::{GatewayOptions, RdbExporter, RdbPiece};
use rustix::fs::{Access, access, statvfs};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tracing::warn;

use super::machine_memory::MemoryLimit;
use super::{Server, resident_size, subcommand};
use crate::config::Config;

const PIECE_BYTES: usize = 64 << 10;
/// An export leaves this part of a container's memory free, and at most so many bytes. Nearer to the limit the kernel drops
/// the node's code from memory, and then may end all processes of the container.
const SPARED_MEMORY_PART: u64 = 12;
const SPARED_MEMORY_BYTES_MAX: u64 = 128 << 20;
/// An export leaves this much of its disk free, or half of what it has found. A journal may be there.
const SPARED_DISK_BYTES: u64 = 32 << 20;
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// Makes one file at a time.
pub(super) struct Exporter {
    core: Arc<dyn Core>,
    options: GatewayOptions,
    /// The export keeps one database at a time in a temporary file. That lies in the first of these that can be written.
    folders: Vec<PathBuf>,
    is_for_saves: bool,
    turn: Mutex<()>,
    runtime: Handle,
}

impl Exporter {
    /// For `server`, whose gateway has these `options`. It prefers `folder` for its temporary file.
    pub(super) fn new(config: &Config, server: &Server, options: &GatewayOptions, folder: Option<&Path>) -> Arc<Self> {
        Arc::new(Self::unshared(config, server, options, folder))
    }

    /// Like [`Self::new`], for the saves in `folder`. They don't name their cluster, so that none passes for an export.
    pub(super) fn for_saves(config: &Config, server: &Server, options: &GatewayOptions, folder: &Path) -> Arc<Self> {
        Arc::new(Self { is_for_saves: true, ..Self::unshared(config, server, options, Some(folder)) })
    }

    fn unshared(config: &Config, server: &Server, options: &GatewayOptions, folder: Option<&Path>) -> Self {
        let slot = server.engine.options().me.slot;
        let keep = config.kept_file(slot).and_then(|file| Some(file.parent()?.to_owned()));
        let folders = [folder.map(Path::to_owned), config.journal_folder(slot), Some(std::env::temp_dir()), keep];
        Self {
            core: server.core(),
            options: options.clone(),
            // The last one is there even in a container whose files are read-only.
            folders: folders.into_iter().flatten().chain(["/dev/shm".into()]).collect(),
            is_for_saves: false,
            turn: Mutex::default(),
            runtime: Handle::current(),
        }
    }

    async fn send_file(&self, pieces: &mpsc::Sender<RdbPiece>) -> io::Result<()> {
        let _turn = self.turn.lock().await;
        let folder = self.folders.iter().find(|folder| access(*folder, Access::WRITE_OK).is_ok());
        let folder =
            folder.ok_or_else(|| io::Error::other("the node has no folder for a temporary file; set its TMPDIR"))?;
        let (mut file, stdout) = pipe()?;
        let (mut messages, stderr) = pipe()?;
        let mut command = subcommand::command("export")?;
        command.args(["--format", "rdb"]).env("TMPDIR", folder).stdout(stdout).stderr(stderr);
        command.args(self.is_for_saves.then_some("--unnamed"));
        command.env("MIMALLOC_PURGE_DELAY", "0");
        let passing = async {
            loop {
                let mut bytes = BytesMut::with_capacity(PIECE_BYTES);
                if file.read_buf(&mut bytes).await? == 0 {
                    return Ok(());
                }
                pieces.send(RdbPiece::Bytes(bytes.freeze())).await.map_err(io::Error::other)?;
            }
        };
        let mut told = String::new();
        let running = async {
            tokio::select! {
                status = subcommand::run(command, Arc::clone(&self.core), &self.options) => status,
                shortage = until_shortage(folder.clone()) => Err(shortage),
            }
        };
        let (status, ..) = tokio::try_join!(running, passing, messages.read_to_string(&mut told))?;
        let mut lines = told.lines().map(|line| line.trim_start_matches("jumpgate: "));
        match status.code() {
            Some(0) => lines.filter_map(|line| line.strip_prefix("warning: ")).for_each(|warning| warn!("{warning}")),
            Some(_) => return Err(io::Error::other(lines.next_back().unwrap_or_default())),
            None => {
                return Err(io::Error::other(format!("the export was ended, perhaps for lack of memory ({status})")));
            }
        }
        Ok(())
    }
}

impl RdbExporter for Exporter {
    fn export(self: Arc<Self>) -> mpsc::Receiver<RdbPiece> {
        let (pieces, receiver) = mpsc::channel(4);
        self.runtime.clone().spawn(async move {
            let sent = tokio::select! {
                biased;
                () = pieces.closed() => return,
                sent = self.send_file(&pieces) => sent.map_err(|error| format!("no RDB file could be made: {error}")),
            };
            _ = pieces.send(RdbPiece::End(sent.inspect_err(|why| warn!("{why}")))).await;
        });
        receiver
    }
}

/// Waits until the node's container or the disk of `folder` is nearly full.
async fn until_shortage(folder: PathBuf) -> io::Error {
    let (_waiting, ended) = std::sync::mpsc::channel::<()>();
    let watching = tokio::task::spawn_blocking(move || {
        let limit = MemoryLimit::find_enforced();
        let is_nearly_full = |limit: &MemoryLimit| {
            let spared = (limit.bytes / SPARED_MEMORY_PART).min(SPARED_MEMORY_BYTES_MAX);
            limit.cgroup().is_some_and(|cgroup| resident_size::of_cgroup(cgroup) + spared > limit.bytes)
        };
        let free = || statvfs(&folder).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        let spared = SPARED_DISK_BYTES.min(free() / 2);
        while ended.recv_timeout(LOOK_EVERY) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
            if limit.as_ref().is_some_and(is_nearly_full) {
                return io::Error::other(
                    "the container's memory is nearly full; give it more, or lower the limit for data",
                );
            } else if free() < spared {
                return io::Error::other(format!("the disk of {} is nearly full", folder.display()));
            }
        }
        io::ErrorKind::Interrupted.into()
    });
    watching.await.unwrap_or_else(io::Error::from)
}

/// The end of a pipe that this process reads, and the end for a child.
fn pipe() -> io::Result<(Receiver, OwnedFd)> {
    let (reader, writer) = io::pipe()?;
    Ok((Receiver::from_owned_fd(reader.into())?, writer.into()))
}
