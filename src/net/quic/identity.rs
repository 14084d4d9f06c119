//! A node's certificate, and the verification of peers' certificates.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jumpgate_types::base::{Slot, pem};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};
use thiserror::Error;

use crate::net::stream::End;

/// The context for deriving the key of stateless resets.
const RESET_CONTEXT: &str = "jumpgate 2026 stream plane over QUIC: tokens of stateless resets";

/// The contents of the three certificate files.
#[derive(Clone, PartialEq, Eq)]
pub struct Pems {
    /// The node's certificate and its intermediates.
    pub certificate: Vec<u8>,
    /// Its private key.
    pub key: Vec<u8>,
    /// The certificates of the accepted authorities.
    pub authority: Vec<u8>,
}

/// Identifies one of the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityFile {
    /// The node's certificate.
    Certificate,
    /// Its private key.
    Key,
    /// The authority's certificate.
    Authority,
}

/// Why the files can't be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{problem}")]
pub struct IdentityError {
    /// The file with the problem.
    pub file: IdentityFile,
    /// The problem, and what to do.
    pub problem: String,
}

impl IdentityError {
    fn new(file: IdentityFile, problem: impl Into<String>) -> Self {
        Self { file, problem: problem.into() }
    }
}

/// Why a peer's certificate is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(super) enum Fault {
    /// The certificate has expired.
    #[error("the certificate has expired")]
    Expired,
    /// The certificate isn't valid yet.
    #[error("the certificate is not valid yet")]
    NotYetValid,
    /// No accepted authority has signed the certificate.
    #[error("the certificate is not from an authority of this cluster")]
    Foreign,
    /// The certificate names another node than the dialed one, or not exactly one node of this cluster.
    #[error("the certificate names another node")]
    OtherNode,
    /// The peer has shown no certificate.
    #[error("no certificate was shown")]
    Missing,
    /// The certificate is malformed, or unsuitable for this use.
    #[error("the certificate can't be used: {0}")]
    Unusable(String),
    /// The handshake failed for another reason.
    #[error("TLS failed: {0}")]
    Handshake(String),
}

impl Fault {
    pub(super) fn of(error: &rustls::Error) -> Self {
        match error {
            rustls::Error::InvalidCertificate(error) => match error {
                CertificateError::Expired | CertificateError::ExpiredContext { .. } => Self::Expired,
                CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => Self::NotYetValid,
                CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::Foreign,
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => Self::OtherNode,
                other => Self::Unusable(other.to_string()),
            },
            rustls::Error::NoCertificatesPresented => Self::Missing,
            other => Self::Unusable(other.to_string()),
        }
    }

    /// The reason as a label of metrics.
    const fn reason(&self) -> &'static str {
        match self {
            Self::Expired => "certificate_expired",
            Self::NotYetValid => "certificate_not_yet_valid",
            Self::Foreign => "certificate_foreign",
            Self::OtherNode => "certificate_other_node",
            Self::Missing => "no_certificate",
            Self::Unusable(_) => "bad_certificate",
            Self::Handshake(_) => "bad_handshake",
        }
    }
}

impl From<Fault> for End {
    fn from(fault: Fault) -> Self {
        Self::Untrusted { reason: fault.reason(), words: fault.to_string() }
    }
}

/// A node's certificate and key, and the authority for checking others.
///
/// Invariant: when it was loaded, the certificate was valid, had an accepted authority, and named this node.
pub struct Identity {
    pems: Pems,
    me: Slot,
    /// The names of all nodes in certificates, by slot.
    names: Vec<ServerName<'static>>,
    own: Arc<CertifiedKey>,
    provider: Arc<CryptoProvider>,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({:?})", self.names.get(self.me.index()))
    }
}

impl Identity {
    /// Loads the identity of the node in slot `me`, whose name is `names[me]`, at the time `now`.
    ///
    /// # Errors
    /// If a file is invalid, or the certificate has expired, has another authority, names another node, or doesn't
    /// fit the key.
    ///
    /// # Panics
    /// If `names` has no entry for `me`, or an invalid one.
    pub fn parse(pems: Pems, names: &[String], me: Slot, now: SystemTime) -> Result<Self, IdentityError> {
        let identity = Self::unverified(pems, names, me)?;
        let verified = identity.verify_own(now);
        verified.map_err(|problem| IdentityError::new(IdentityFile::Certificate, problem))?;
        Ok(identity)
    }

    /// Like [`Self::parse`], without checking whether peers would accept the certificate.
    pub(super) fn unverified(pems: Pems, names: &[String], me: Slot) -> Result<Self, IdentityError> {
        use IdentityFile::{Authority, Certificate, Key};
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let chain = certificates(&pems.certificate, Certificate)?;
        let key = pem::private_key(&pems.key).map_err(|problem| IdentityError::new(Key, problem))?;
        let own = pem::certified(&chain, &key, &provider).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                IdentityError::new(Key, "it is not the key of the certificate; put both there together")
            }
            error => IdentityError::new(Key, format!("it can't be used with the certificate: {error}")),
        })?;
        let mut roots = RootCertStore::empty();
        for authority in certificates(&pems.authority, Authority)? {
            roots.add(authority).map_err(|error| IdentityError::new(Authority, error.to_string()))?;
        }
        let roots = Arc::new(roots);
        let unusable = |error: &dyn fmt::Display| IdentityError::new(Authority, format!("it can't be used: {error}"));
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()
            .map_err(|error| unusable(&error))?;
        let servers = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider))
            .build()
            .map_err(|error| unusable(&error))?;
        let to_name = |name: &String| ServerName::try_from(name.clone()).expect("names of nodes are DNS names");
        let names = names.iter().map(to_name).collect();
        Ok(Self { pems, me, names, own: Arc::new(own), provider, clients, servers })
    }

    /// Checks whether peers with the same authority would accept the certificate. The error says what to do.
    fn verify_own(&self, now: SystemTime) -> Result<(), String> {
        let name = self.names[self.me.index()].to_str();
        let slot = self.verify_dialer(&self.own.cert, now).and_then(|slot| {
            self.verify_listener(&self.own.cert, slot, now)?;
            Ok(slot)
        });
        let again = "make a new one, with `jumpgate cert` for example";
        match slot {
            Ok(slot) if slot == self.me => Ok(()),
            Ok(_) | Err(Fault::OtherNode) => {
                Err(format!("it has to name this node and no other: its DNS name has to be {name:?}"))
            }
            Err(Fault::Expired) => Err(format!("it has expired; {again}")),
            Err(Fault::NotYetValid) => {
                Err(format!("it is not valid yet; is this machine's clock right? If so, {again}"))
            }
            Err(Fault::Foreign) => Err("it is not from the authority in [stream] authority".to_owned()),
            Err(fault) => Err(fault.to_string()),
        }
    }

    /// Whether this identity was loaded from `pems`.
    #[must_use]
    pub fn is_of(&self, pems: &Pems) -> bool {
        self.pems == *pems
    }

    /// The certificate with its intermediates, and the authorities, in PEM.
    #[must_use]
    pub fn public_pems(&self) -> (&[u8], &[u8]) {
        (&self.pems.certificate, &self.pems.authority)
    }

    /// Whether the certificate expires within `ahead`.
    #[must_use]
    pub fn expires_within(&self, now: SystemTime, ahead: Duration) -> bool {
        self.verify_dialer(&self.own.cert, now + ahead) == Err(Fault::Expired)
    }

    /// The name of the node in `slot` in certificates.
    pub(super) fn name(&self, slot: Slot) -> Option<&ServerName<'static>> {
        self.names.get(slot.index())
    }

    /// Whether both have the same certificate.
    pub(super) fn shows_the_same(&self, other: &Self) -> bool {
        self.own.cert == other.own.cert
    }

    pub(super) fn own(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.own)
    }

    pub(super) fn provider(&self) -> Arc<CryptoProvider> {
        Arc::clone(&self.provider)
    }

    pub(super) fn clients(&self) -> &dyn ClientCertVerifier {
        &*self.clients
    }

    pub(super) fn servers(&self) -> &WebPkiServerVerifier {
        &self.servers
    }

    /// Verifies a dialer's certificate and returns the slot that it names.
    pub(super) fn verify_dialer(&self, chain: &[CertificateDer<'_>], now: SystemTime) -> Result<Slot, Fault> {
        let (leaf, between) = chain.split_first().ok_or(Fault::Missing)?;
        self.clients.verify_client_cert(leaf, between, unix(now)).map_err(|error| Fault::of(&error))?;
        self.named_by(leaf)
    }

    /// Verifies that a listener's certificate names the node in `slot`.
    pub(super) fn verify_listener(
        &self,
        chain: &[CertificateDer<'_>],
        slot: Slot,
        now: SystemTime,
    ) -> Result<(), Fault> {
        let (leaf, between) = chain.split_first().ok_or(Fault::Missing)?;
        let name = self.name(slot).ok_or(Fault::OtherNode)?;
        let verified = self.servers.verify_server_cert(leaf, between, name, &[], unix(now));
        verified.map(|_| ()).map_err(|error| Fault::of(&error))
    }

    /// The node that a certificate names. A certificate that names several nodes, by a wildcard for example, is
    /// refused.
    pub(super) fn named_by(&self, leaf: &CertificateDer<'_>) -> Result<Slot, Fault> {
        let leaf = ParsedCertificate::try_from(leaf).map_err(|error| Fault::of(&error))?;
        let named = |name: &ServerName<'_>| rustls::client::verify_server_name(&leaf, name).is_ok();
        let mut slots = self.names.iter().enumerate().filter(|(_, name)| named(name)).map(|(slot, _)| slot);
        match (slots.next(), slots.next()) {
            (Some(slot), None) => Ok(Slot(slot as u8)),
            _ => Err(Fault::OtherNode),
        }
    }

    /// The key for tokens of stateless resets. It is the same for every process with the same private key.
    pub(super) fn reset_key(&self) -> [u8; 32] {
        blake3::derive_key(RESET_CONTEXT, &self.pems.key)
    }
}

fn certificates(bytes: &[u8], file: IdentityFile) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    pem::certificates(bytes).map_err(|problem| IdentityError::new(file, problem))
}

/// The system's clock for rustls. Before 1970 no certificate is valid yet.
fn unix(now: SystemTime) -> UnixTime {
    UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default())
}
