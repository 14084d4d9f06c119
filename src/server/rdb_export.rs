//! Makes an RDB file of all databases with `jumpgate export`: for `redis-cli --rdb`, and for the saves of `redis-server`.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use jumpgate_gateway::service::Core;
use jumpgate_gateway::{GatewayOptions, RdbExporter, RdbPiece};
use rustix::fs::{Access, access};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tracing::warn;

use super::{Server, subcommand};
use crate::config::Config;

const PIECE_BYTES: usize = 64 << 10;

/// Makes one file at a time.
pub(super) struct Exporter {
    core: Arc<dyn Core>,
    options: GatewayOptions,
    /// The export keeps one database at a time in a temporary file. That lies in the first of these that can be written.
    folders: Vec<PathBuf>,
    turn: Mutex<()>,
    runtime: Handle,
}

impl Exporter {
    /// For `server`, whose gateway has these `options`. It prefers `folder` for its temporary file.
    pub(super) fn new(config: &Config, server: &Server, options: &GatewayOptions, folder: Option<&Path>) -> Arc<Self> {
        let slot = server.engine.options().me.slot;
        let keep = config.kept_file(slot).and_then(|file| Some(file.parent()?.to_owned()));
        let folders = [folder.map(Path::to_owned), config.journal_folder(slot), Some(std::env::temp_dir()), keep];
        Arc::new(Self {
            core: server.core(),
            options: options.clone(),
            // The last one is there even in a container whose files are read-only.
            folders: folders.into_iter().flatten().chain(["/dev/shm".into()]).collect(),
            turn: Mutex::default(),
            runtime: Handle::current(),
        })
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
        let running = subcommand::run(command, Arc::clone(&self.core), &self.options);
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

/// The end of a pipe that this process reads, and the end for a child.
fn pipe() -> io::Result<(Receiver, OwnedFd)> {
    let (reader, writer) = io::pipe()?;
    Ok((Receiver::from_owned_fd(reader.into())?, writer.into()))
}
