//! An accepted connection, whatever its protocol.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Shared;

/// How long a refused client may take to close.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Until it is dropped, a connection counts as open, holds its place within the limit, and delays a shutdown.
pub(crate) struct Connection {
    pub(crate) shared: Arc<Shared>,
    pub(crate) peer: IpAddr,
    _permit: OwnedSemaphorePermit,
    _token: TaskTrackerToken,
}

impl Connection {
    pub(crate) fn new(shared: Arc<Shared>, peer: IpAddr, permit: OwnedSemaphorePermit, tracker: &TaskTracker) -> Self {
        shared.options.traffic.connections.add();
        shared.options.traffic.connections_accepted.add();
        Self { shared, peer, _permit: permit, _token: tracker.token() }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.options.traffic.connections.remove();
    }
}

/// Sends `refusal` and waits a moment for the client to close. Closing with unread bytes would reset the connection
/// before the client has read the answer.
pub(crate) async fn refuse(mut stream: TcpStream, refusal: &[u8]) {
    let refusing = async {
        stream.write_all(refusal).await?;
        stream.shutdown().await?;
        let mut thrown_away = [0; 1024];
        while stream.read(&mut thrown_away).await? > 0 {}
        io::Result::Ok(())
    };
    let _ = timeout(REFUSAL_TIMEOUT, refusing).await;
}
