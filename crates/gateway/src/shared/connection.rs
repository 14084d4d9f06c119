//! An accepted connection, whatever its protocol.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{GatewayOptions, Shared};
use crate::pool::{Charge, Pool, Purpose};

/// How long a refused client may take to close.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Limits how much unsent data the kernel buffers for each connection. The default is 2 MiB. A few hundred clients that
/// don't read would then use up the kernel's memory for TCP, and cut the nodes off from each other.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 << 10;
/// The same for each of many connections, because cgroups v2 count these buffers against the container's limit.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_OF_MANY_MAX: u32 = 4 << 10;

/// The resident memory of an idle connection, with its task and its buffers; and what TLS adds.
const CONNECTION_BYTES: usize = 20 << 10;
const TLS_BYTES: usize = 8 << 10;

/// What a connection takes from the pool. The fallback pool, whose size follows from `bodies_bytes_max`, has no share for that.
pub(crate) fn connection_bytes(options: &GatewayOptions) -> usize {
    let bytes = CONNECTION_BYTES + if options.tls.is_some() { TLS_BYTES } else { 0 };
    if options.pool.is_some() { bytes } else { 0 }
}

/// How many connections the node takes at the moment, by its setting and its memory.
pub(crate) fn connections_max(shared: &Shared) -> usize {
    let fitting = shared.pool.share(Purpose::Connection).checked_div(connection_bytes(&shared.options));
    fitting.unwrap_or(usize::MAX).min(shared.settings.get().connections_max)
}

/// Until it is dropped, a connection counts as open, holds its place within the limit, and delays a shutdown.
pub(crate) struct Connection {
    pub(crate) shared: Arc<Shared>,
    pub(crate) peer: IpAddr,
    _permit: Permit,
    _token: TaskTrackerToken,
}

/// The connections that share a limit. The limit may change, so each caller brings it.
#[derive(Default)]
pub(crate) struct Places(Arc<AtomicUsize>);

/// One connection's place within a limit, and its memory in the pool.
pub(crate) struct Permit {
    taken: Arc<AtomicUsize>,
    _memory: Charge,
}

impl Places {
    pub(crate) fn has_free(&self, limit: usize) -> bool {
        self.0.load(Ordering::Relaxed) < limit
    }

    /// `None` if `limit` places are taken, or the pool has no `bytes` for connections.
    pub(crate) fn take(&self, limit: usize, pool: &Arc<Pool>, bytes: usize) -> Option<Permit> {
        let memory = self.has_free(limit).then(|| pool.reserve(Purpose::Connection, bytes).ok())??;
        let earlier = self.0.fetch_add(1, Ordering::Relaxed);
        Some(Permit { taken: Arc::clone(&self.0), _memory: memory }).filter(|_| earlier < limit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.taken.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Connection {
    pub(crate) fn new(shared: Arc<Shared>, peer: IpAddr, permit: Permit, tracker: &TaskTracker) -> Self {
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
pub(crate) async fn refuse(mut stream: impl AsyncRead + AsyncWrite + Unpin, refusal: &[u8]) {
    let refusing = async {
        stream.write_all(refusal).await?;
        stream.shutdown().await?;
        let mut thrown_away = [0; 1024];
        while stream.read(&mut thrown_away).await? > 0 {}
        io::Result::Ok(())
    };
    let _ = timeout(REFUSAL_TIMEOUT, refusing).await;
}

/// Sets the options that every client's socket has.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(crate) fn set_socket_options(stream: &TcpStream, pool: &Pool) -> io::Result<()> {
    // An answer is one write. It must not wait for the acknowledgement of an earlier one.
    stream.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    {
        let bytes = if pool.has_many_connections() { UNSENT_BYTES_OF_MANY_MAX } else { UNSENT_BYTES_MAX };
        socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes)?;
    }
    Ok(())
}
