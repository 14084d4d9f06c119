//! The server's side of a TLS handshake, with its signature made on other threads than the workers.
//!
//! A signature takes up to milliseconds, and after a failover thousands of clients connect at once. A worker that signed for
//! all of them would hold up the replication, and its node would be declared down.

use std::io;
use std::sync::{Arc, LazyLock};

use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::{Builder, Runtime};
use tokio_rustls::{LazyConfigAcceptor, TlsStream};
use tokio_util::task::AbortOnDropHandle;

/// Only its blocking threads are used: a queue, with a thread for every other core while there is work.
static SIGNERS: LazyLock<Runtime> = LazyLock::new(|| {
    let threads = std::thread::available_parallelism().map_or(1, usize::from).div_ceil(2);
    let runtime = Builder::new_current_thread().max_blocking_threads(threads).thread_name("tls").build();
    runtime.expect("a runtime without sockets needs nothing of the system")
});

/// Does the handshake. If it is dropped while it waits for a thread, nothing is signed.
pub(crate) async fn handshake<S>(stream: S, config: Arc<ServerConfig>) -> io::Result<Box<TlsStream<S>>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let signed = AbortOnDropHandle::new(SIGNERS.spawn_blocking(move || hello.into_stream(config))).await?;
    Ok(Box::new(TlsStream::Server(signed.await?)))
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;
    use std::thread::{self, ThreadId};

    use rustls::server::{ClientHello, ResolvesServerCert};
    use rustls::sign::CertifiedKey;
    use rustls::{ClientConfig, RootCertStore};
    use tokio_rustls::TlsConnector;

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

    #[tokio::test]
    async fn another_thread_signs_and_the_client_hears_of_its_failure() {
        let (provider, key) = (Arc::new(rustls::crypto::ring::default_provider()), Arc::new(NoKey::default()));
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
        let server = server.expect("versions").with_no_client_auth().with_cert_resolver(Arc::clone(&key) as _);
        let client = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let client = client.expect("versions").with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let (near, far) = tokio::io::duplex(1 << 16);
        let connecting = TlsConnector::from(Arc::new(client)).connect("localhost".try_into().expect("a name"), far);
        let (accepted, connected) = tokio::join!(handshake(near, Arc::new(server)), connecting);
        assert!(accepted.is_err());
        assert_eq!(connected.expect_err("there is no key").to_string(), "received fatal alert: AccessDenied");
        assert_ne!(key.0.get().expect("it has asked"), &thread::current().id());
    }
}
