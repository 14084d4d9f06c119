//! The gateway's certificate, and TLS beside a plain protocol on one port.
//!
//! ```text
//! first byte ─┬─ 0x16, a TLS handshake ─▶ TLS 1.2 or 1.3 ─────────▶ the protocol
//!             └─ anything else ─┬─ plain connections are allowed ─▶ the protocol
//!                               └─ they aren't ─▶ the protocol's refusal, closed
//! ```
//!
//! A node also uses `tls_authority` to verify the leader's gateway when it passes on an operator's request. It
//! shows its own certificate there, if that gateway asks clients for one.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use jumpgate_types::base::pem;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsStream;
use tokio_util::either::Either;

use super::Shared;
use super::authority_entries::KEY_TYPES;
use super::client_certificates::{ClientAuthority, Refusal, RefusalLog, Verifier};
use super::connection::refuse;
use super::tls_handshake::handshake;
use crate::workers::client_stream::ClientStream;

/// A client's connection, with or without TLS.
pub(crate) type Socket = Either<ClientStream, Box<TlsStream<ClientStream>>>;

/// The first byte of a TLS handshake (RFC 8446, section 5.1). No HTTP method or Redis command begins with it.
const HANDSHAKE: u8 = 0x16;

/// The time-out of a handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The contents of the TLS files.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsPems {
    /// The certificate and its intermediates.
    pub certificate: Vec<u8>,
    /// Its private key.
    pub key: Vec<u8>,
    /// The certificates of the authorities of all gateways.
    pub authority: Option<Vec<u8>>,
}

/// Identifies one of these files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFile {
    /// The certificate and its intermediates.
    Certificate,
    /// Its private key.
    Key,
    /// The authorities' certificates.
    Authority,
}

/// Why the files can't be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{problem}")]
pub struct TlsError {
    /// The file with the problem.
    pub file: TlsFile,
    /// The problem, and what to do.
    pub problem: String,
}

/// The gateway's certificate and key.
///
/// Invariant: the key belongs to the certificate. The certificate was valid when it was loaded, and signed by the
/// authority if there is one.
pub struct TlsIdentity {
    pems: TlsPems,
    chain: Vec<CertificateDer<'static>>,
    /// The authorities of gateways.
    roots: Arc<RootCertStore>,
    client_authority: Option<ClientAuthority>,
    /// For HTTP, with ALPN. It requires no certificate of a client, because health checks can't show one.
    http: Arc<ServerConfig>,
    /// For the other protocols.
    server: Arc<ServerConfig>,
    /// The configuration for requests to other gateways; `None` without an authority.
    client: Option<Arc<ClientConfig>>,
}

impl std::fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TlsIdentity({} certificates)", self.chain.len())
    }
}

impl TlsIdentity {
    /// Builds the identity from its files at the time `now`.
    ///
    /// # Errors
    /// If a file is invalid, or the files don't belong together.
    pub fn parse(pems: TlsPems, now: SystemTime) -> Result<Self, TlsError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let chain = certificates(&pems.certificate, TlsFile::Certificate)?;
        let key = pem::private_key(&pems.key).map_err(|problem| invalid(TlsFile::Key, problem))?;
        let own = pem::certified(&chain, &key, &provider).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                invalid(TlsFile::Key, "it is not the key of the certificate; put both there together")
            }
            rustls::Error::InvalidCertificate(_) => invalid(TlsFile::Certificate, format!("it can't be read; it has to be of X.509 version 3, for which `openssl x509 -req` needs -extfile ({error})")),
            error => invalid(TlsFile::Key, format!("it can't be used with the certificate: {error}")),
        })?;
        let chain = own.cert.clone();
        let mut roots = RootCertStore::empty();
        if let Some(authority) = &pems.authority {
            for certificate in certificates(authority, TlsFile::Authority)? {
                roots.add(certificate).map_err(|error| invalid(TlsFile::Authority, error.to_string()))?;
            }
        }
        verify(&chain, &roots, &provider, now).map_err(|problem| invalid(TlsFile::Certificate, problem))?;
        let unusable = |error: rustls::Error| invalid(TlsFile::Certificate, format!("TLS can't be set up: {error}"));
        let roots = Arc::new(roots);
        let own = Arc::new(SingleCertAndKey::from(own));
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&own) as _);
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_root_certificates(Arc::clone(&roots))
            .with_client_cert_resolver(own);
        let client = pems.authority.is_some().then(|| Arc::new(client));
        let http = with_alpn(server.clone());
        Ok(Self { pems, chain, roots, client_authority: None, http, server: Arc::new(server), client })
    }

    /// The same identity, which asks clients for a certificate of `authority`.
    ///
    /// # Errors
    /// What is wrong with the authority's certificates.
    pub fn with_client_authority(self, authority: ClientAuthority) -> Result<Self, String> {
        let provider = self.server.crypto_provider();
        let verifier = Verifier::new(&authority, Arc::clone(&self.roots), Arc::clone(provider))?;
        let verifying = |verifier: Verifier| {
            let mut server = ServerConfig::builder_with_provider(Arc::clone(provider))
                .with_safe_default_protocol_versions()
                .map_err(|error| error.to_string())?
                .with_client_cert_verifier(Arc::new(verifier))
                .with_cert_resolver(Arc::clone(&self.server.cert_resolver));
            // A resumed session shows no certificate, so it would outlast the certificate's expiry.
            server.session_storage = Arc::new(NoServerSessionStorage {});
            Ok::<_, String>(server)
        };
        let http = with_alpn(verifying(verifier.allowing_none())?);
        let server = Arc::new(verifying(verifier)?);
        Ok(Self { client_authority: Some(authority), http, server, ..self })
    }

    /// The authority of clients' certificates; `None` if clients are asked for none.
    #[must_use]
    pub const fn client_authority(&self) -> Option<&ClientAuthority> {
        self.client_authority.as_ref()
    }

    /// The configuration for a protocol without ALPN.
    #[cfg(feature = "ftp")]
    pub(crate) fn server(&self) -> ServerConfig {
        ServerConfig::clone(&self.server)
    }

    /// Whether this identity was built from `pems`.
    #[must_use]
    pub fn is_of(&self, pems: &TlsPems) -> bool {
        self.pems == *pems
    }

    /// The certificate with its intermediates, and the authorities, in PEM.
    #[must_use]
    pub fn public_pems(&self) -> (&[u8], &[u8]) {
        (&self.pems.certificate, self.pems.authority.as_deref().unwrap_or_default())
    }

    /// Whether the certificate expires within `ahead`.
    #[must_use]
    pub fn expires_within(&self, now: SystemTime, ahead: Duration) -> bool {
        let provider = rustls::crypto::ring::default_provider();
        find_fault(&self.chain, &RootCertStore::empty(), &provider, now + ahead) == Some(CertificateFault::Expired)
    }
}

/// The certificate of all gateways of a node. It can be replaced while they run.
#[derive(Debug)]
pub struct Tls {
    identity: ArcSwap<TlsIdentity>,
    refusals: RefusalLog,
}

impl Tls {
    /// Starts with `identity`.
    #[must_use]
    pub fn new(identity: TlsIdentity) -> Self {
        Self { identity: ArcSwap::from_pointee(identity), refusals: RefusalLog::default() }
    }

    /// The current certificate.
    #[must_use]
    pub fn identity(&self) -> Arc<TlsIdentity> {
        self.identity.load_full()
    }

    /// Replaces the certificate for new connections.
    pub fn replace(&self, identity: TlsIdentity) {
        self.identity.store(Arc::new(identity));
    }

    /// The configuration for requests to other gateways; `None` without an authority.
    pub(crate) fn client(&self) -> Option<Arc<ClientConfig>> {
        self.identity.load().client.clone()
    }

    /// Whether clients need a certificate.
    pub(crate) fn requires_certificates(&self) -> bool {
        self.identity.load().client_authority.as_ref().is_some_and(|authority| !authority.is_optional)
    }

    /// Logs that the client at `peer` is refused for its certificate.
    pub(crate) fn log_refusal(&self, peer: IpAddr, refusal: &Refusal) {
        self.refusals.log(peer, refusal);
    }

    /// Logs a failed handshake.
    pub(crate) fn log_failure(&self, peer: IpAddr, error: &std::io::Error) {
        match Refusal::of(error) {
            Some(refusal) => self.log_refusal(peer, &refusal),
            None => tracing::debug!(%peer, %error, "a TLS handshake failed"),
        }
    }
}

/// How a protocol shares its port with TLS.
pub(crate) struct AcceptOptions {
    /// The time until the client's first byte.
    pub(crate) first_byte_timeout: Duration,
    /// Whether the protocol is HTTP. Its clients select a version by ALPN, and it refuses those without a certificate itself.
    pub(crate) is_http: bool,
    /// The answer to a plain connection; `None` if plain connections are allowed, too.
    pub(crate) refusal: Option<&'static [u8]>,
}

/// Detects TLS and does the handshake. `None` if the connection is over, or the gateway shuts down first.
pub(crate) async fn accept(
    stream: TcpStream,
    peer: IpAddr,
    shared: &Shared,
    accept_options: &AcceptOptions,
) -> Option<Socket> {
    tokio::select! {
        // A plain request that arrived before a shutdown is answered, however late this task runs. An unfinished TLS
        // handshake is abandoned: its client has sent no request yet, and may try another node.
        biased;
        accepted = negotiate(stream, peer, shared.options.tls.as_deref(), accept_options) => accepted,
        () = shared.shutdown.cancelled() => None,
    }
}

async fn negotiate(
    stream: TcpStream,
    peer: IpAddr,
    tls: Option<&Tls>,
    accept_options: &AcceptOptions,
) -> Option<Socket> {
    let Some(tls) = tls else { return Some(Socket::Left(stream.into())) };
    let deadline = Instant::now() + accept_options.first_byte_timeout;
    let mut first = [0];
    match timeout_at(deadline, stream.peek(&mut first)).await {
        Ok(Ok(1)) => {}
        _ => return None,
    }
    if first == [HANDSHAKE] {
        let identity = tls.identity();
        let server = Arc::clone(if accept_options.is_http { &identity.http } else { &identity.server });
        let deadline = deadline.min(Instant::now() + HANDSHAKE_TIMEOUT);
        return match timeout_at(deadline, Box::pin(handshake(stream.into(), server))).await {
            Ok(Ok(stream)) => Some(Socket::Right(stream)),
            Ok(Err(error)) => {
                tls.log_failure(peer, &error);
                None
            }
            Err(_) => None,
        };
    }
    let Some(refusal) = accept_options.refusal else { return Some(Socket::Left(stream.into())) };
    refuse(stream, refusal).await;
    None
}

fn with_alpn(mut server: ServerConfig) -> Arc<ServerConfig> {
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Arc::new(server)
}

fn invalid(file: TlsFile, problem: impl Into<String>) -> TlsError {
    TlsError { file, problem: problem.into() }
}

fn certificates(bytes: &[u8], file: TlsFile) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    pem::certificates(bytes).map_err(|problem| invalid(file, problem))
}

/// Checks the certificate as a client would, and says what to do about a problem. Without an authority only the
/// validity period is checked.
fn verify(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    provider: &CryptoProvider,
    now: SystemTime,
) -> Result<(), String> {
    let again = "make a new one, with `jumpgate cert` for example";
    match find_fault(chain, roots, provider, now) {
        None => Ok(()),
        Some(CertificateFault::Expired) => Err(format!("it has expired; {again}")),
        Some(CertificateFault::NotYetValid) => {
            Err(format!("it is not valid yet; is this machine's clock right? If so, {again}"))
        }
        Some(CertificateFault::Other(_)) if roots.is_empty() => Ok(()),
        Some(CertificateFault::Other(error)) => {
            Err(format!("clients with the authority in [security] tls_authority would refuse it: {error}"))
        }
    }
}

#[derive(PartialEq)]
enum CertificateFault {
    Expired,
    NotYetValid,
    /// The validity period is right, but something else is wrong.
    Other(String),
}

/// The problem with a certificate. Its validity period takes precedence over its authority.
fn find_fault(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    provider: &CryptoProvider,
    now: SystemTime,
) -> Option<CertificateFault> {
    let (leaf, between) = chain.split_first()?;
    let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
    let verified = ParsedCertificate::try_from(leaf).and_then(|leaf| {
        let algorithms = provider.signature_verification_algorithms.all;
        rustls::client::verify_server_cert_signed_by_trust_anchor(&leaf, roots, between, now, algorithms)
    });
    match verified {
        Ok(()) => None,
        Err(rustls::Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. })) => {
            Some(CertificateFault::Expired)
        }
        Err(rustls::Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
        )) => Some(CertificateFault::NotYetValid),
        Err(rustls::Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        )) => Some(CertificateFault::Other(format!(
            "its signature can't be checked. That needs a key of {KEY_TYPES}, and for ECDSA, SHA-256 or SHA-384"
        ))),
        Err(error) => Some(CertificateFault::Other(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    use super::*;

    /// An authority in PEM, and its certificate and key for `localhost`, valid in these years.
    fn made(from: i32, to: i32) -> (Vec<u8>, Vec<u8>, Vec<u8>) {
        let pair = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = params.self_signed(&pair).expect("an authority");
        let issuer = Issuer::new(params, pair);
        let pair = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
        params.not_before = rcgen::date_time_ymd(from, 1, 1);
        params.not_after = rcgen::date_time_ymd(to, 1, 1);
        let certificate = params.signed_by(&pair, &issuer).expect("a certificate");
        (authority.pem().into_bytes(), certificate.pem().into_bytes(), pair.serialize_pem().into_bytes())
    }

    fn parse(certificate: &[u8], key: &[u8], authority: Option<&[u8]>) -> Result<TlsIdentity, TlsError> {
        let pems =
            TlsPems { certificate: certificate.to_vec(), key: key.to_vec(), authority: authority.map(<[u8]>::to_vec) };
        // The middle of 2026, independent of the machine's clock.
        TlsIdentity::parse(pems, UNIX_EPOCH + Duration::from_secs(1_782_864_000))
    }

    #[test]
    fn files_that_fit_are_taken_and_others_are_named() {
        let (authority, certificate, key) = made(2020, 2030);
        let (other_authority, _, other_key) = made(2020, 2030);
        let identity = parse(&certificate, &key, Some(&authority)).expect("they fit");
        assert!(identity.client.is_some());
        let now = UNIX_EPOCH + Duration::from_secs(1_782_864_000);
        let year = Duration::from_secs(366 * 24 * 60 * 60);
        assert!(!identity.expires_within(now, year) && identity.expires_within(now, 4 * year));
        assert!(parse(&certificate, &key, None).expect("they fit").client.is_none());
        let (old_authority, old, old_key) = made(2020, 2021);
        let (_, new, new_key) = made(2029, 2030);
        for (certificate, key, authority, file, problem) in [
            (&certificate, &other_key, None, TlsFile::Key, "not the key of the certificate"),
            (&certificate, &b"rubbish".to_vec(), None, TlsFile::Key, "no private key"),
            (&key, &key, None, TlsFile::Certificate, "no certificate"),
            (&certificate, &key, Some(&key), TlsFile::Authority, "no certificate"),
            (&certificate, &key, Some(&other_authority), TlsFile::Certificate, "tls_authority"),
            (&old, &old_key, None, TlsFile::Certificate, "expired"),
            (&old, &old_key, Some(&old_authority), TlsFile::Certificate, "expired"),
            (&new, &new_key, None, TlsFile::Certificate, "not valid yet"),
        ] {
            let error = parse(certificate, key, authority.map(Vec::as_slice)).expect_err(problem);
            assert!(error.file == file && error.problem.contains(problem), "{error:?} instead of {problem}");
        }
    }
}
