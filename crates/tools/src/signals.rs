//! Waiting for Ctrl-C and `kill`.

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::Failure;

/// The signals that end a command in order: it deletes unfinished files, and tells what it has so far.
pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
}

impl Signals {
    /// Installs the handlers. From now on these signals don't kill the process.
    pub(super) fn new() -> Result<Self, Failure> {
        Ok(Self {
            interrupt: handler(SignalKind::interrupt())?,
            terminate: handler(SignalKind::terminate())?,
            hangup: None,
        })
    }

    /// Like [`Self::new`], with SIGHUP too, unless `nohup` has started the command. It is for a command that starts nodes:
    /// they survive a closed terminal, so the command has to end them.
    pub(super) fn with_hangup() -> Result<Self, Failure> {
        let kind = SignalKind::hangup();
        Ok(Self { hangup: (!is_ignored(kind)).then(|| handler(kind)).transpose()?, ..Self::new()? })
    }

    /// Waits for the next signal.
    pub(super) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(()) = async { self.hangup.as_mut()?.recv().await } => {}
        }
    }
}

fn handler(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::Failed(format!("cannot wait for signals: {error}")))
}

fn is_ignored(kind: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (kind.as_raw_value() - 1)) != 0)
}
