//! The end of a connection. Each command that was executed gets its answer first.

use std::io;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Client, Goal};
use crate::tcp_state::{TcpState, unacknowledged};

/// How long a client may take to close after its last answer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a shutdown waits for the next bytes of a command.
const PAUSE_MAX: Duration = Duration::from_secs(2);

impl Client {
    /// Reads commands that have arrived, or the rest of one that has begun to. `None` if there is nothing, or after `until`.
    pub(super) async fn read_during_shutdown(&mut self, until: Instant) -> io::Result<Option<usize>> {
        if Instant::now() >= until {
            Ok(None)
        } else if self.buffer.is_empty() {
            // A task that has used up its tokio budget would read nothing.
            tokio::task::coop::unconstrained(self.read()).now_or_never().transpose()
        } else {
            timeout_at(until.min(Instant::now() + PAUSE_MAX), self.read()).await.ok().transpose()
        }
    }

    /// Like [`Self::close`], but doesn't wait for a client that has all its answers. An idle connection in a client's
    /// pool would never close.
    pub(super) async fn close_for_shutdown(&mut self) -> io::Result<()> {
        self.wait(Goal::Sent).await?;
        if self.are_answers_under_way() || !self.buffer.is_empty() {
            return self.close().await;
        }
        self.close_sending_side().await
    }

    async fn close_sending_side(&mut self) -> io::Result<()> {
        self.settle_receipts().await;
        let Some(socket) = &mut self.socket else { return Ok(()) };
        socket.shutdown().await
    }

    /// Sends the last answers and waits for the client to close. Bytes that arrive at a closed socket reset the connection, and
    /// the answers that are still in it would be lost.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        self.wait(Goal::Sent).await?;
        self.close_sending_side().await?;
        // Unread messages are no reason to wait: the end of the connection tells the client that it has missed some.
        let gets_messages = self.subscriber.is_some() || self.monitor.is_some();
        let until = Instant::now() + if gets_messages { CLOSE_TIMEOUT } else { self.shared.options.write_timeout };
        while timeout(CLOSE_TIMEOUT, self.discard_input()).await.is_err()
            && self.are_answers_under_way()
            && Instant::now() < until
        {}
        Ok(())
    }

    /// Reads until the client closes.
    async fn discard_input(&mut self) {
        let Some(socket) = &mut self.socket else { return };
        let mut thrown_away = [0; 1024];
        while socket.read(&mut thrown_away).await.is_ok_and(|count| count > 0) {}
    }

    fn are_answers_under_way(&self) -> bool {
        self.socket.as_ref().is_some_and(|socket| unacknowledged(socket) > 0 && !TcpState::of_socket(socket).is_broken)
    }
}
