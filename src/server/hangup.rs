//! SIGHUP, which would kill a node and all that it holds in memory. Log rotation sends it, and so does a closed terminal.
//!
//! A node with a file reads that again, and any other logs the signal and goes on. A thread of its own waits for it,
//! because the first worker is busy while a node loads its data.

use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tracing::warn;

use super::ServerError;

/// How often a terminal is checked after a signal. Its window may send the signal first, and close it later.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// From now on SIGHUP doesn't end this process.
pub(super) fn survive() -> Result<(), ServerError> {
    listen(false, ignore)
}

/// Like [`survive`], and each signal is passed on to the result.
pub(super) fn pass_on() -> Result<Arc<Notify>, ServerError> {
    let hangups = Arc::new(Notify::new());
    let sender = Arc::clone(&hangups);
    listen(false, move || sender.notify_one()).map(|()| hangups)
}

/// Like [`survive`], but a process that prints to a terminal stops in order once that has hung up. Otherwise a cluster for
/// experiments would keep its ports and its memory unseen.
pub(super) fn survive_while_terminal_is_open() -> Result<(), ServerError> {
    listen(io::stdout().is_terminal(), ignore)
}

fn ignore() {
    warn!("SIGHUP is ignored, because this process has no cluster.toml to read again. SIGTERM or SIGINT stops it");
}

fn listen(needs_terminal: bool, on_hangup: impl Fn() + Send + 'static) -> Result<(), ServerError> {
    start_thread(needs_terminal, on_hangup).map_err(ServerError::system("waiting for signals"))
}

fn start_thread(mut needs_terminal: bool, on_hangup: impl Fn() + Send + 'static) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut hangups = runtime.block_on(async { signal(SignalKind::hangup()) })?;
    let listening = async move {
        while hangups.recv().await.is_some() {
            on_hangup();
            if std::mem::take(&mut needs_terminal) {
                tokio::spawn(stop_without_terminal());
            }
        }
    };
    thread::Builder::new().name("hangup".to_owned()).spawn(move || runtime.block_on(listening)).map(drop)
}

async fn stop_without_terminal() {
    // A terminal that has hung up fails every request, so it no longer counts as one.
    while io::stdout().is_terminal() {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    warn!("the terminal is closed, so the cluster stops");
    let _ = kill_process(getpid(), Signal::TERM);
}
