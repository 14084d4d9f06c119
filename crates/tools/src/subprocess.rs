//! Runs another program without blocking the runtime.

use std::io;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Runs `command`, and waits for its end. Dropping the future kills the process.
///
/// # Errors
/// If the program can't be started.
pub async fn run_to_end(command: &mut Command) -> io::Result<ExitStatus> {
    let mut child = KilledAtEnd(command.spawn()?);
    loop {
        match child.0.try_wait()? {
            Some(status) => return Ok(status),
            None => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
}

struct KilledAtEnd(Child);

impl Drop for KilledAtEnd {
    fn drop(&mut self) {
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}
