//! FTP on every node, for the tree of [`crate::files`].
//!
//! This module accepts connections. `session` runs commands, `command` and `listing` parse and format (both pure),
//! `data` transfers files, and `replacements` knows which files are being replaced.
//!
//! ```text
//! accept ─▶ within the limit ─▶ silent until the greeting ─▶ session: one command after the other ─▶ closed
//!                 └─ beyond it ─▶ 421, closed  └─ it isn't ─▶ closed        └─ a transfer ─▶ data connection
//! ```
//!
//! In FTP the server speaks first. A client that doesn't wait is probably a browser that a web page has pointed at this
//! port. It is disconnected before a command is read.
//!
//! # Not supported
//!
//! Active mode (PORT, EPRT), because a client could make the server connect to other machines. REST for uploads, except
//! at the end of a file, and only if no unfinished upload was replacing that file. Line ends are never translated.

mod command;
mod data;
mod listing;
mod replacements;
mod session;

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::ServerConfig;
use rustls::crypto::ring::Ticketer;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::command::Reply;
use self::replacements::Replacements;
use self::session::Session;
use crate::GatewayOptions;
use crate::pool::Pool;
use crate::service::{BoxFuture, Core};
use crate::shared::file_store::CoreStore;
use crate::shared::tls::{TlsIdentity, TlsPems};
use crate::shared::unread::reserve_lasting;
use crate::workers::client_tasks::ClientTask;

/// Simultaneous sessions.
const SESSIONS_MAX: usize = 500;
/// The memory of a session: its lines, and the buffers of TLS.
const SESSION_BYTES: usize = 48 << 10;
/// Simultaneous transfers, if the pool has room for them.
const TRANSFERS_MAX: usize = 64;
/// How long a client must be silent before the greeting.
const SILENCE: Duration = Duration::from_millis(50);
/// The time-out of each request to the store.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed accept.
const BACK_OFF: Duration = Duration::from_millis(100);
const REFUSAL: &[u8] = b"421 This node is at its limit of FTP sessions\r\n";

/// The settings of a node's FTP server.
#[derive(Clone, Debug)]
pub struct FtpOptions {
    /// Ports for data connections; any free port by default.
    pub passive_ports: Option<RangeInclusive<u16>>,
    /// Files with a certificate and its key in PEM, if the gateway has none. Read for each session.
    pub tls: Option<(PathBuf, PathBuf)>,
    /// Whether plain FTP is allowed beside TLS.
    pub plain: bool,
    /// The longest pause between two commands, or within a line. Whole seconds.
    pub idle_timeout: Duration,
    /// The longest pause within a transfer.
    pub pause_max: Duration,
    /// The settings of all gateways of the node.
    pub gateway: GatewayOptions,
}

impl FtpOptions {
    /// The default idle time-out.
    pub const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
    /// The default for the longest pause within a transfer.
    pub const PAUSE_MAX: Duration = Duration::from_secs(60);
}

/// The FTP server.
#[derive(Debug)]
pub struct Ftp;

/// What all sessions share.
struct Server {
    store: CoreStore,
    options: FtpOptions,
    pool: Arc<Pool>,
    transfers: Arc<Semaphore>,
    replacements: Replacements,
    /// Cancelled when sessions should finish their current transfers and end.
    shutdown: CancellationToken,
}

impl Server {
    fn has_tls(&self) -> bool {
        self.options.gateway.tls.is_some() || self.options.tls.is_some()
    }

    /// Whether TLS is required for commands and data.
    fn only_tls(&self) -> bool {
        self.has_tls() && !self.options.plain
    }

    fn log_failed_handshake(&self, peer: std::net::IpAddr, error: &std::io::Error) {
        if let Some(tls) = &self.options.gateway.tls {
            tls.log_failure(peer, error);
        }
    }

    /// The TLS configuration for one session.
    fn tls(&self, kind: &str) -> Result<Arc<ServerConfig>, Reply> {
        let identity = match (&self.options.gateway.tls, &self.options.tls) {
            (Some(tls), _) => tls.identity(),
            (None, Some((certificate, key))) => {
                let read = |path| std::fs::read(path).map_err(unusable);
                let pems = TlsPems { certificate: read(certificate)?, key: read(key)?, authority: None };
                Arc::new(TlsIdentity::parse(pems, SystemTime::now()).map_err(unusable)?)
            }
            (None, None) => return Err(Reply::new(502, "this server has no certificate, so there is no TLS")),
        };
        if !["TLS", "TLS-C", "SSL"].iter().any(|known| known.eq_ignore_ascii_case(kind)) {
            return Err(Reply::new(504, "there is AUTH TLS"));
        }
        let mut config = identity.server();
        // Data connections resume the TLS session of their control connection, each with the same ticket.
        config.ticketer = Ticketer::new().map_err(unusable)?;
        Ok(Arc::new(config))
    }
}

fn unusable(error: impl std::fmt::Display) -> Reply {
    tracing::warn!(%error, "an FTP client asks for TLS, but the certificate can't be used");
    Reply::new(431, "the certificate can't be used at the moment")
}

impl Ftp {
    /// Serves `core` on `listener` until `shutdown` is cancelled, then until all transfers are done or the drain
    /// time-out has passed.
    ///
    /// The future is boxed for the same reason as that of [`crate::Gateway::serve`].
    #[must_use]
    pub fn serve(
        listener: TcpListener,
        core: Arc<dyn Core>,
        options: FtpOptions,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(Self::accept(listener, core, options, shutdown))
    }

    async fn accept(listener: TcpListener, core: Arc<dyn Core>, options: FtpOptions, shutdown: CancellationToken) {
        let sessions = Arc::new(Semaphore::new(SESSIONS_MAX.min(options.gateway.connections_max)));
        let (transfers, drain_timeout) = (Arc::new(Semaphore::new(TRANSFERS_MAX)), options.gateway.drain_timeout);
        let (store, replacements) = (CoreStore::new(core, TIMEOUT), Replacements::default());
        let pool = options.gateway.pool_or_new();
        let server = Arc::new(Server { store, options, pool, transfers, replacements, shutdown });
        let (tracker, abort) = (TaskTracker::new(), CancellationToken::new());
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = server.shutdown.cancelled() => break,
            };
            let permit = Arc::clone(&sessions).try_acquire_owned().ok();
            match (accepted, permit.zip(reserve_lasting(&server.pool, SESSION_BYTES).ok())) {
                (Ok((stream, peer)), Some(permit)) => {
                    let (serving, abort) = (ClientTask::new(serve(Arc::clone(&server), stream, peer)), abort.clone());
                    tracker.spawn(async move {
                        abort.run_until_cancelled(serving).await;
                        drop(permit);
                    });
                }
                (Ok((mut stream, _)), None) => drop(stream.write_all(REFUSAL).await),
                (Err(error), _) => {
                    tracing::warn!(%error, "FTP connections can't be accepted at the moment");
                    sleep(BACK_OFF).await;
                }
            }
        }
        tracker.close();
        if timeout(drain_timeout, tracker.wait()).await.is_err() {
            tracing::warn!("the drain time-out has passed; FTP transfers are cut off");
            abort.cancel();
            tracker.wait().await;
        }
    }
}

/// Serves one control connection.
async fn serve(server: Arc<Server>, stream: TcpStream, peer: SocketAddr) {
    if timeout(SILENCE, stream.peek(&mut [0])).await.is_ok() {
        tracing::debug!(%peer, "disconnected a client that didn't wait for the greeting");
        return;
    }
    let served = async { Session::new(server, stream, peer)?.serve().await };
    if let Err(error) = served.await {
        tracing::debug!(%peer, %error, "an FTP session ended in an error");
    }
}
