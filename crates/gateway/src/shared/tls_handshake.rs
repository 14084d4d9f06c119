//! The server's side of a TLS handshake, with its signature made on other threads than the workers.
//!
//! A signature takes up to milliseconds, and after a failover thousands of clients connect at once. A worker that signed for
//! all of them would hold up the replication, and its node would be declared down.

use std::collections::BTreeMap;
use std::io;
use std::mem::MaybeUninit;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use rustls::ServerConfig;
use rustls::server::Acceptor;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio_rustls::{LazyConfigAcceptor, TlsStream};

use super::client_certificates::Refusal;
use super::connection::refuse;
use crate::workers::client_stream::ClientStream;

/// The signing threads: at most one for every two cores, and only while there is work.
static SIGNERS: LazyLock<Signers> =
    LazyLock::new(|| Signers::new(std::thread::available_parallelism().map_or(1, usize::from).div_ceil(2)));

/// Does the handshake. If the future is dropped while it waits for a thread, nothing is signed.
pub(crate) async fn handshake(
    stream: ClientStream,
    config: Arc<ServerConfig>,
) -> io::Result<Box<TlsStream<ClientStream>>> {
    let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let signed = SIGNERS.run(move || check_open(&hello.io).map(|()| hello.into_stream(config))).await??;
    match signed.into_fallible().await {
        Ok(stream) => Ok(Box::new(TlsStream::Server(stream))),
        Err((error, stream)) => {
            // In TLS 1.3 the client sends its request before it hears about its certificate. A reset would lose the alert.
            if Refusal::of(&error).is_some() {
                refuse(stream, &[]).await;
            }
            Err(error)
        }
    }
}

/// Fails if the client has given up.
fn check_open(stream: &TcpStream) -> io::Result<()> {
    match SockRef::from(stream).peek(&mut [MaybeUninit::uninit()]) {
        Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        _ => Ok(()),
    }
}

/// Threads that do the newest job first. In order of arrival, a crowd of clients that time out and reconnect would
/// never get in: each would have its turn just before it gives up.
struct Signers {
    /// A runtime of which only the blocking threads are used.
    threads: Runtime,
    /// One permit for each idle thread.
    idle: Arc<Semaphore>,
    jobs: Jobs,
    numbers: AtomicU64,
}

type Job = Box<dyn FnOnce() + Send>;

/// The waiting jobs, by their numbers.
#[derive(Clone, Default)]
struct Jobs(Arc<Mutex<BTreeMap<u64, Job>>>);

/// Withdraws a job when it is dropped.
struct Ticket<'a>(&'a Jobs, u64);

impl Signers {
    fn new(threads: usize) -> Self {
        let idle = Arc::new(Semaphore::new(threads));
        let threads = Builder::new_current_thread().max_blocking_threads(threads).thread_name("tls").build();
        let threads = threads.expect("a runtime without sockets needs nothing of the system");
        Self { threads, idle, jobs: Jobs::default(), numbers: AtomicU64::new(0) }
    }

    async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let (done, result) = oneshot::channel();
        let ticket = Ticket(&self.jobs, self.numbers.fetch_add(1, Ordering::Relaxed));
        self.jobs.lock().insert(ticket.1, Box::new(move || drop(done.send(job()))));
        if let Ok(thread) = Arc::clone(&self.idle).try_acquire_owned() {
            let jobs = self.jobs.clone();
            self.threads.spawn_blocking(move || jobs.do_all(thread));
        }
        result.await.map_err(io::Error::other)
    }
}

impl Jobs {
    fn do_all(&self, thread: OwnedSemaphorePermit) {
        let mut waiting = self.lock();
        while let Some((_, job)) = waiting.pop_last() {
            drop(waiting);
            job();
            waiting = self.lock();
        }
        // The permit is released under the lock, so that the next job finds an idle thread.
        drop(thread);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Job>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let _job = self.0.lock().remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::Shutdown;
    use std::sync::{OnceLock, mpsc};
    use std::thread::{self, ThreadId};

    use futures_util::FutureExt as _;
    use rustls::server::{ClientHello, ResolvesServerCert};
    use rustls::sign::CertifiedKey;
    use rustls::{ClientConfig, ClientConnection, ContentType, RootCertStore};
    use tokio::io::Interest;
    use tokio::net::TcpListener;

    use super::*;

    /// Notes the thread that asks for the key to sign with, and has none.
    #[derive(Debug, Default)]
    struct NoKey(OnceLock<ThreadId>);

    impl ResolvesServerCert for NoKey {
        fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
            self.0.get_or_init(|| thread::current().id());
            None
        }
    }

    /// Answers a client that has sent its hello, and has then ended its half if it `gives_up`. Returns the first byte of the
    /// answer, and the thread that has asked for the key.
    async fn answer(gives_up: bool) -> (Option<u8>, Option<ThreadId>) {
        let (provider, key) = (Arc::new(rustls::crypto::ring::default_provider()), Arc::new(NoKey::default()));
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
        let server = server.expect("versions").with_no_client_auth().with_cert_resolver(Arc::clone(&key) as _);
        let client = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let client = client.expect("versions").with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let mut client =
            ClientConnection::new(Arc::new(client), "localhost".try_into().expect("a name")).expect("a client");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let mut far = std::net::TcpStream::connect(listener.local_addr().expect("its address")).expect("it listens");
        client.write_tls(&mut far).expect("there is room");
        if gives_up {
            far.shutdown(Shutdown::Write).expect("it is open");
        }
        let (near, _) = listener.accept().await.expect("the client");
        while gives_up && !near.ready(Interest::READABLE).await.expect("it is open").is_read_closed() {
            tokio::task::yield_now().await;
        }
        assert!(handshake(near.into(), Arc::new(server)).await.is_err());
        let mut first = [0];
        (far.read_exact(&mut first).ok().map(|()| first[0]), key.0.get().copied())
    }

    #[tokio::test]
    async fn another_thread_signs_and_the_client_hears_of_its_failure() {
        let (first, signer) = answer(false).await;
        assert_eq!(first, Some(ContentType::Alert.into()));
        assert_ne!(signer.expect("it has asked"), thread::current().id());
    }

    #[tokio::test]
    async fn nothing_is_signed_for_a_client_that_has_given_up() {
        assert_eq!(answer(true).await, (None, None));
    }

    #[test]
    fn the_newest_job_is_done_first_and_a_withdrawn_one_never() {
        let (signers, (begins, begun), (go, may_go)) = (Signers::new(1), mpsc::channel(), mpsc::channel::<()>());
        let may_go = Arc::new(Mutex::new(may_go));
        let submit = |name| {
            let (begins, may_go) = (begins.clone(), Arc::clone(&may_go));
            let mut job = Box::pin(signers.run(move || (begins.send(name), may_go.lock().map(|it| it.recv()).is_ok())));
            assert!(job.as_mut().now_or_never().is_none());
            job
        };
        let _first = submit("first");
        assert_eq!(begun.recv(), Ok("first"));
        let [_old, withdrawn, _new] = ["old", "withdrawn", "new"].map(submit);
        drop((withdrawn, go));
        assert_eq!([begun.recv(), begun.recv()], [Ok("new"), Ok("old")]);
    }
}
