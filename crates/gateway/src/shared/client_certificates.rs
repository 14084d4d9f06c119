//! Verifies the certificates of clients, and logs refusals.
//!
//! A certificate only opens the connection. Tokens give the rights. Three kinds are accepted:
//! - one that an authority for clients has signed;
//! - an entry of the authorities' file itself, such as a self-signed certificate. If it is no authority, it admits nobody else;
//! - that of another gateway, which relays a request. It is verified as this node verifies that gateway before it sends
//!   a token there, so nodes need no further certificate.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use jumpgate_types::base::pem;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};
use tokio::time::Instant;

use super::authority_entries::{KEY_TYPES, nearest_issuers, path_length};

/// How often each kind of refusal is logged. Any client that reaches the port can cause one.
const LOGGED_EVERY: Duration = Duration::from_secs(60);

/// Which certificates of clients a gateway accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientAuthority {
    /// The certificates of the authorities, in PEM.
    pub pem: Vec<u8>,
    /// Whether clients without a certificate are let in, too.
    pub is_optional: bool,
    /// The host names of the other gateways. A certificate of the gateways' authority for one of them is accepted.
    pub gateway_names: Vec<String>,
}

/// Decides about a client's certificate during the handshake.
#[derive(Clone, Debug)]
pub(super) struct Verifier {
    /// Trusts every entry of the file, so it may judge only those entries.
    of_entries: Arc<dyn ClientCertVerifier>,
    entries: Vec<CertificateDer<'static>>,
    /// Each trusts the entries that may sign, and allow that many authorities below them.
    of_authorities: Vec<(usize, Arc<dyn ClientCertVerifier>)>,
    gateway_roots: Arc<RootCertStore>,
    gateway_names: Vec<ServerName<'static>>,
    provider: Arc<CryptoProvider>,
    is_mandatory: bool,
}

impl Verifier {
    /// The error says what is wrong with the authority's file.
    pub(super) fn new(
        authority: &ClientAuthority,
        gateway_roots: Arc<RootCertStore>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, String> {
        let (entries, mut authorities) = (pem::certificates(&authority.pem)?, BTreeMap::<_, Vec<_>>::new());
        for entry in &entries {
            if let Some(length) = path_length(entry)? {
                authorities.entry(length).or_default().push(entry.clone());
            }
        }
        let of_authorities =
            authorities.iter().map(|(length, trusted)| Ok((*length, verifier_of(trusted, &provider)?)));
        let of_authorities = of_authorities.collect::<Result<_, String>>()?;
        let gateway_names = authority.gateway_names.iter().filter_map(|name| name.clone().try_into().ok()).collect();
        Ok(Self {
            of_entries: verifier_of(&entries, &provider)?,
            entries,
            of_authorities,
            gateway_roots,
            gateway_names,
            provider,
            is_mandatory: !authority.is_optional,
        })
    }

    /// The same, but a handshake without a certificate succeeds. The protocol then has to refuse the client.
    pub(super) fn allowing_none(&self) -> Self {
        Self { is_mandatory: false, ..self.clone() }
    }

    fn verify_by_authorities(
        &self,
        leaf: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let mut result = Err(CertificateError::UnknownIssuer.into());
        for (length, verifier) in &self.of_authorities {
            if result.as_ref().is_err_and(|error| Refusal::of_tls(error) == Some(Refusal::Foreign)) {
                result = verifier.verify_client_cert(leaf, &nearest_issuers(leaf, between, *length), now);
            }
        }
        result
    }

    fn is_of_a_gateway(&self, leaf: &CertificateDer<'_>, between: &[CertificateDer<'_>], now: UnixTime) -> bool {
        let Ok(leaf) = ParsedCertificate::try_from(leaf) else { return false };
        let algorithms = self.provider.signature_verification_algorithms.all;
        self.gateway_names.iter().any(|name| verify_server_name(&leaf, name).is_ok())
            && verify_server_cert_signed_by_trust_anchor(&leaf, &self.gateway_roots, between, now, algorithms).is_ok()
    }
}

fn verifier_of(
    trusted: &[CertificateDer<'static>],
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in trusted {
        roots.add(certificate.clone()).map_err(|error| error.to_string())?;
    }
    WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(provider))
        .build()
        .map_err(|error| error.to_string())
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.of_entries.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let is_entry = self.entries.contains(leaf);
        let result = if is_entry {
            self.of_entries.verify_client_cert(leaf, between, now)
        } else {
            self.verify_by_authorities(leaf, between, now)
        };
        match result {
            // An entry needs no issuer, and an authority in the place of a leaf is `Other`. The period of validity is checked
            // before both.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(_) | CertificateError::UnknownIssuer))
                if is_entry =>
            {
                Ok(ClientCertVerified::assertion())
            }
            Err(_) if self.is_of_a_gateway(leaf, between, now) => Ok(ClientCertVerified::assertion()),
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.of_entries.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.of_entries.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.of_entries.supported_verify_schemes()
    }
}

/// Why a client's certificate is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Missing,
    Expired,
    NotYetValid,
    Foreign,
    NotForClients,
    UnknownSignature,
    /// With the library's reason.
    Unusable(String),
}

impl Refusal {
    const KINDS: usize = 7;

    /// The refusal that has ended a handshake; `None` if it has failed for another reason.
    pub(crate) fn of(error: &io::Error) -> Option<Self> {
        Self::of_tls(error.get_ref()?.downcast_ref()?)
    }

    fn of_tls(error: &rustls::Error) -> Option<Self> {
        match error {
            rustls::Error::NoCertificatesPresented => Some(Self::Missing),
            rustls::Error::InvalidCertificate(error) => Some(match error {
                CertificateError::Expired | CertificateError::ExpiredContext { .. } => Self::Expired,
                CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => Self::NotYetValid,
                CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::Foreign,
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                    Self::NotForClients
                }
                CertificateError::UnsupportedSignatureAlgorithmContext { .. }
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => Self::UnknownSignature,
                other => Self::Unusable(other.to_string()),
            }),
            _ => None,
        }
    }

    const fn kind(&self) -> usize {
        match self {
            Self::Missing => 0,
            Self::Expired => 1,
            Self::NotYetValid => 2,
            Self::Foreign => 3,
            Self::NotForClients => 4,
            Self::UnknownSignature => 5,
            Self::Unusable(_) => 6,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => write!(f, "it has shown no certificate, or none with a key of {KEY_TYPES}"),
            Self::Expired => f.write_str("its certificate has expired"),
            Self::NotYetValid => f.write_str("its certificate is not valid yet; check the clocks"),
            Self::Foreign => {
                f.write_str("its certificate is from another authority than tls_client_authority, or too far below it")
            }
            Self::NotForClients => f.write_str("its certificate's extended key usage lacks clientAuth"),
            Self::UnknownSignature => write!(
                f,
                "its chain has a signature that can't be checked here. That needs a key of {KEY_TYPES}, and SHA-256 or SHA-384; \
                 RSA may also have SHA-512"
            ),
            Self::Unusable(why) => {
                write!(
                    f,
                    "its certificate can't be used ({why}); it has to be of X.509 version 3, no authority, and within its chain's constraints"
                )
            }
        }
    }
}

/// Logs refusals at a bounded rate. Each kind has its own, so that a flood of one doesn't hide another.
#[derive(Debug, Default)]
pub(super) struct RefusalLog(Mutex<[Logged; Refusal::KINDS]>);

#[derive(Debug, Default)]
struct Logged {
    at: Option<Instant>,
    /// The refusals since then.
    unlogged: u64,
}

impl RefusalLog {
    pub(super) fn log(&self, peer: IpAddr, refusal: &Refusal) {
        let peer = peer.to_canonical();
        match self.count(refusal, Instant::now()) {
            None => {}
            Some(0) => tracing::warn!("a client at {peer} is refused: {refusal}"),
            Some(more) => {
                tracing::warn!("a client at {peer} is refused, like {more} since the last such line: {refusal}")
            }
        }
    }

    /// If a line is due, returns how many refusals of this kind have had none.
    fn count(&self, refusal: &Refusal, now: Instant) -> Option<u64> {
        let mut kinds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let logged = &mut kinds[refusal.kind()];
        if logged.at.is_some_and(|at| now.duration_since(at) < LOGGED_EVERY) {
            logged.unlogged += 1;
            return None;
        }
        logged.at = Some(now);
        Some(std::mem::take(&mut logged.unlogged))
    }
}
