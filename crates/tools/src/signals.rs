//! Waiting for Ctrl-C and `kill`.

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::Failure;

/// The signals that end a command in order: it deletes unfinished files, and tells what it has so far.
pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Installs the handlers. From now on these signals don't kill the process.
    pub(super) fn new() -> Result<Self, Failure> {
        let handler = |kind| signal(kind).map_err(|error| Failure::Failed(format!("cannot wait for signals: {error}")));
        Ok(Self { interrupt: handler(SignalKind::interrupt())?, terminate: handler(SignalKind::terminate())? })
    }

    /// Waits for the next signal.
    pub(super) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
