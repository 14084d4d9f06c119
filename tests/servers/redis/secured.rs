//! TLS on the port for Redis clients.

use std::sync::Arc;
use std::time::SystemTime;

use jumpgate_gateway::{GatewayOptions, Tls, TlsIdentity, TlsPems};
use jumpgate_testing::resp::Resp;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::Served;

#[tokio::test]
async fn tls_and_plain_connections_share_the_port_if_that_is_allowed() {
    let pair = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
    let certificate = params.self_signed(&pair).expect("a certificate").pem();
    let pems = TlsPems {
        certificate: certificate.clone().into_bytes(),
        key: pair.serialize_pem().into_bytes(),
        authority: None,
    };
    let identity = TlsIdentity::parse(pems, SystemTime::now()).expect("it is valid");
    let tls = Some(Arc::new(Tls::new(identity)));
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(certificate.as_bytes()).expect("a certificate")).expect("an authority");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().expect("versions");
    let connector = TlsConnector::from(Arc::new(config.with_root_certificates(roots).with_no_client_auth()));

    for http in [false, true] {
        let served = Served::start(GatewayOptions { tls: tls.clone(), http, ..Default::default() }).await;
        let stream = TcpStream::connect(served.redis).await.expect("it listens");
        let name = ServerName::try_from("localhost").expect("a name");
        let mut secured = Resp::over(connector.connect(name, stream).await.expect("a handshake"));
        assert_eq!(secured.ask("SET a 1").await, "OK");
        // A long string leaves in gathered writes.
        assert_eq!(secured.ask("SETRANGE long 300000 v").await, ":300001");
        assert!(secured.ask("GET long").await == secured.ask("GETRANGE long 0 -1").await);
        let plain = served.connect().await.ask("GET a").await;
        let expected = if http { "\"1\"" } else { "!ERR this port speaks TLS only: use rediss://" };
        assert_eq!(plain, expected);
    }
}
