//! The TLS and QUIC configuration of both ends, and the result of checking the peer's certificate.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use jumpgate_types::base::Slot;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ConnectionError, ConnectionId, ConnectionIdGenerator, TransportConfig, VarInt};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme, version,
};

use super::identity::{Fault, Identity};
use super::{CODE_REFUSED, PROTOCOL};
use crate::net::stream::End;

/// How long a connection may be silent; the same time as for unacknowledged bytes over TCP.
const IDLE_MAX_MS: u32 = 8_000;
/// How often an idle dialer pings the peer: several times within [`IDLE_MAX_MS`].
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// The initial estimate of the round trip, which determines how soon the first packet is repeated. Real round trips
/// within a cluster are shorter.
const ROUND_TRIP: Duration = Duration::from_millis(30);
/// The flow-control window of a stream: 2.5 Gbit/s for 3 ms, or 4 ms of encryption on two cores. That is the longest
/// wait of an urgent message behind bulk data. The connection's window is the sum over its streams, so an unread
/// priority doesn't block the other.
const WINDOW_BYTES: u32 = 1 << 20;
/// Streams that a dialer may open: one for the frames of each priority.
const STREAMS_OF_DIALER: u32 = 2;
/// Streams that a listener may open: one for its welcome.
const STREAMS_OF_LISTENER: u32 = 1;

/// The length of a connection id.
const CONNECTION_ID_BYTES: usize = 8;

/// The result of checking the peer's certificate. TLS itself describes a failed handshake only in text for people.
pub(super) type Verdict = Arc<OnceLock<Result<Slot, Fault>>>;

/// Checks the peer's certificate for one connection.
#[derive(Debug)]
struct PeerVerifier {
    identity: Arc<Identity>,
    /// The dialed slot, on the dialer's side.
    dialed: Option<Slot>,
    verdict: Verdict,
}

impl PeerVerifier {
    fn new(identity: &Arc<Identity>, dialed: Option<Slot>) -> (Arc<Self>, Verdict) {
        let verdict = Verdict::default();
        (Arc::new(Self { identity: Arc::clone(identity), dialed, verdict: Arc::clone(&verdict) }), verdict)
    }

    /// Stores the result of `verify`, and checks that the certificate names one node.
    fn note(&self, leaf: &CertificateDer<'_>, verified: Result<(), rustls::Error>) -> Result<(), rustls::Error> {
        let (verdict, told) = match verified {
            Err(error) => (Err(Fault::of(&error)), Err(error)),
            Ok(()) => match self.identity.named_by(leaf) {
                Ok(slot) if self.dialed.is_none_or(|dialed| dialed == slot) => (Ok(slot), Ok(())),
                _ => (Err(Fault::OtherNode), Err(CertificateError::NotValidForName.into())),
            },
        };
        // A handshake has one certificate for each end.
        let _ = self.verdict.set(verdict);
        told
    }
}

impl ClientCertVerifier for PeerVerifier {
    /// No hints: a dialer has one certificate.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.identity.clients().verify_client_cert(leaf, between, now);
        self.note(leaf, verified.map(|_| ()))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.identity.clients().verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.identity.clients().verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.identity.clients().supported_verify_schemes()
    }
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self.identity.servers().verify_server_cert(leaf, between, name, ocsp, now);
        self.note(leaf, verified.map(|_| ()))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.identity.servers().verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.identity.servers().verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.identity.servers().supported_verify_schemes()
    }
}

/// The configuration of one connection to the node in `dialed`.
pub(super) fn dialing(identity: &Arc<Identity>, dialed: Slot) -> (quinn::ClientConfig, Verdict) {
    let (verifier, verdict) = PeerVerifier::new(identity, Some(dialed));
    let mut tls = ClientConfig::builder_with_provider(identity.provider())
        .with_protocol_versions(&[&version::TLS13])
        .expect("the provider has suites of TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.own())));
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    // A resumed connection would show no certificate, and 0-RTT can be replayed.
    tls.resumption = Resumption::disabled();
    tls.enable_early_data = false;
    let crypto = QuicClientConfig::try_from(tls).expect("the provider has the suite of initial packets");
    let mut config = quinn::ClientConfig::new(Arc::new(crypto));
    let mut transport = transport(STREAMS_OF_LISTENER);
    transport.keep_alive_interval(Some(KEEP_ALIVE));
    config.transport_config(Arc::new(transport));
    (config, verdict)
}

/// The configuration for accepting one connection.
pub(super) fn accepting(identity: &Arc<Identity>) -> (Arc<QuicServerConfig>, Verdict) {
    let (verifier, verdict) = PeerVerifier::new(identity, None);
    let mut tls = ServerConfig::builder_with_provider(identity.provider())
        .with_protocol_versions(&[&version::TLS13])
        .expect("the provider has suites of TLS 1.3")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.own())));
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    tls.session_storage = Arc::new(NoServerSessionStorage {});
    tls.send_tls13_tickets = 0;
    tls.max_early_data_size = 0;
    let crypto = QuicServerConfig::try_from(tls).expect("the provider has the suite of initial packets");
    (Arc::new(crypto), verdict)
}

/// The configuration of a listener, except for the certificate checks, which belong to each connection.
pub(super) fn listening(identity: &Arc<Identity>, unauthenticated_max: usize) -> quinn::ServerConfig {
    let mut config = quinn::ServerConfig::with_crypto(accepting(identity).0);
    config.transport_config(Arc::new(transport(STREAMS_OF_DIALER)));
    config.migration(false);
    // The listener takes incoming connections at once, so this only limits how many may arrive between two polls.
    config.max_incoming(unauthenticated_max);
    config.incoming_buffer_size(16 << 10);
    config.incoming_buffer_size_total(1 << 20);
    config
}

/// The common transport parameters. `streams` is how many the peer may open.
fn transport(streams: u32) -> TransportConfig {
    let mut config = TransportConfig::default();
    config.max_concurrent_uni_streams(VarInt::from_u32(streams));
    config.max_concurrent_bidi_streams(VarInt::from_u32(0));
    config.max_idle_timeout(Some(VarInt::from_u32(IDLE_MAX_MS).into()));
    config.initial_rtt(ROUND_TRIP);
    config.stream_receive_window(VarInt::from_u32(WINDOW_BYTES));
    config.receive_window(VarInt::from_u32(STREAMS_OF_DIALER * WINDOW_BYTES));
    config.send_window(u64::from(STREAMS_OF_DIALER * WINDOW_BYTES));
    config.datagram_receive_buffer_size(None);
    config.allow_spin(false);
    config
}

/// Why a handshake, or the welcome after it, failed.
pub(super) fn end_of(error: ConnectionError, verdict: &Verdict) -> End {
    if let Some(Err(fault)) = verdict.get() {
        return fault.clone().into();
    }
    match error {
        ConnectionError::TransportError(error) => match u64::from(error.code) {
            // TLS's alert certificate_required, which QUIC carries as 0x100 and the alert's number (RFC 9001, 4.8).
            0x174 => Fault::Missing.into(),
            0x100..0x200 => Fault::Handshake(error.reason).into(),
            _ => End::Broken(std::io::Error::other(error.to_string())),
        },
        ConnectionError::ConnectionClosed(close) if (0x100..0x200).contains(&u64::from(close.error_code)) => {
            End::RefusedByPeer(close.to_string())
        }
        ConnectionError::ApplicationClosed(close) if close.error_code == CODE_REFUSED => {
            End::RefusedByPeer(String::from_utf8_lossy(&close.reason).into_owned())
        }
        ConnectionError::VersionMismatch => Fault::Handshake(error.to_string()).into(),
        error => End::Broken(error.into()),
    }
}

/// The current time for certificates.
pub(super) fn now() -> SystemTime {
    SystemTime::now()
}

/// The peer's certificates on an open connection.
pub(super) fn shown(connection: &quinn::Connection) -> Vec<CertificateDer<'static>> {
    let shown = connection.peer_identity().and_then(|shown| shown.downcast::<Vec<CertificateDer<'static>>>().ok());
    shown.map(|shown| *shown).unwrap_or_default()
}

/// Random connection ids. quinn's own generator recognizes only ids of its own process and would silently ignore
/// packets for an earlier process.
pub(super) struct ConnectionIds;

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&rand::random::<[u8; CONNECTION_ID_BYTES]>())
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// Derives the tokens of stateless resets.
pub(super) struct ResetKey(pub [u8; 32]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(blake3::keyed_hash(&self.0, data).as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let signature = blake3::Hash::from_slice(signature).map_err(|_| CryptoError)?;
        // Comparing hashes, unlike comparing slices, takes constant time.
        if blake3::keyed_hash(&self.0, data) == signature { Ok(()) } else { Err(CryptoError) }
    }
}
