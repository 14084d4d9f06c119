//! Connections to gateways, with TLS or without.
//!
//! With `https://` a gateway must show a certificate for its host name, made by the given authority. No other authority
//! is trusted. Clusters have authorities of their own, and a client that trusted all public ones would send its token
//! to more hosts than necessary.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use jumpgate_types::base::pem;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{AlertDescription, ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tower_service::Service;

use super::{ClientCertificate, ClientError};

/// The trusted authorities of gateways, and the client's own certificate.
#[derive(Clone)]
pub(super) struct Trust(Option<TlsConnector>);

impl std::fmt::Debug for Trust {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_some() { "Trust(an authority)" } else { "Trust(none)" })
    }
}

impl Trust {
    /// Trusts the certificates in `authority`, in PEM; none without it. Shows `own` to gateways that ask.
    pub(super) fn of(authority: Option<&[u8]>, own: Option<&ClientCertificate>) -> Result<Self, ClientError> {
        let Some(bytes) = authority else { return Ok(Self(None)) };
        let bad = |reason: String| ClientError::BadAuthority { reason };
        let mut roots = RootCertStore::empty();
        for certificate in pem::certificates(bytes).map_err(bad)? {
            roots.add(certificate).map_err(|error| bad(error.to_string()))?;
        }
        let mut config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| bad(error.to_string()))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        if let Some(own) = own {
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(Arc::clone(&own.0)));
        }
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self(Some(TlsConnector::from(Arc::new(config)))))
    }

    /// Whether it trusts any authority.
    pub(super) const fn is_some(&self) -> bool {
        self.0.is_some()
    }

    /// Wraps `stream`, which was opened for `uri`, in TLS if necessary.
    pub(super) async fn secure(&self, uri: &Uri, stream: TcpStream) -> io::Result<Socket> {
        if uri.scheme_str() != Some("https") {
            return Ok(Socket::new(Either::Left(stream)));
        }
        let connector = self.0.as_ref().ok_or_else(|| io::Error::other("no authority is given for https://"))?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(Socket::new(Either::Right(Box::new(connector.connect(name, stream).await?))))
    }
}

/// Why the gateway has refused the client's certificate, if that has caused `error`. It has then read no request, although in
/// TLS 1.3 the client has sent one by that time.
pub(super) fn refusal_of_certificate(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let mut causes = std::iter::successors(Some(error), |cause| cause.source());
    let of_tls = causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())?;
    let rustls::Error::AlertReceived(alert) = of_tls else { return None };
    let why = match alert {
        AlertDescription::CertificateRequired => return Some("it needs a certificate of this client".to_owned()),
        AlertDescription::CertificateExpired => "it has expired, or is not valid yet",
        AlertDescription::UnknownCA | AlertDescription::DecryptError => "it is from another authority",
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown => "the node's log says why",
        _ => return None,
    };
    Some(format!("it refuses this client's certificate: {why}"))
}

/// Opens connections for the HTTP client.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    tcp: HttpConnector,
    trust: Trust,
    /// How long a handshake may take.
    timeout: Duration,
}

impl Connector {
    pub(super) fn new(mut tcp: HttpConnector, trust: Trust, timeout: Duration) -> Self {
        tcp.enforce_http(false);
        Self { tcp, trust, timeout }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Socket>;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.tcp.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.tcp.call(uri.clone());
        let (trust, timeout) = (self.trust.clone(), self.timeout);
        Box::pin(async move {
            let stream = connecting.await?.into_inner();
            let secured = tokio::time::timeout(timeout, trust.secure(&uri, stream)).await;
            Ok(TokioIo::new(secured.map_err(|_| "the TLS handshake took too long")??))
        })
    }
}

/// A connection to a gateway.
#[derive(Debug)]
pub(super) struct Socket {
    stream: Either<TcpStream, Box<TlsStream<TcpStream>>>,
    heard_at: Instant,
}

impl Socket {
    fn new(stream: Either<TcpStream, Box<TlsStream<TcpStream>>>) -> Self {
        Self { stream, heard_at: Instant::now() }
    }

    /// When the gateway has sent the last bytes that were read.
    pub(super) const fn heard_at(&self) -> Instant {
        self.heard_at
    }
}

impl Connection for Socket {
    fn connected(&self) -> Connected {
        match &self.stream {
            Either::Left(stream) => stream.connected(),
            Either::Right(stream) => stream.get_ref().0.connected(),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_read(context, buffer);
        if result.is_ready() {
            self.heard_at = Instant::now();
        }
        result
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
