//! Explicit TLS on control and data connections.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::{Cluster, Ftp, Scratch, bytes};

type Secured = StreamOwned<ClientConnection, TcpStream>;

/// A certificate for `localhost` in files, and a client that accepts it.
pub(super) struct Made {
    pub(super) folder: Scratch,
    client: Arc<ClientConfig>,
}

impl Made {
    pub(super) fn new() -> Self {
        let folder = Scratch::new();
        let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).expect("a certificate");
        std::fs::write(folder.file("cert.pem"), made.cert.pem()).expect("a file");
        std::fs::write(folder.file("key.pem"), made.signing_key.serialize_pem()).expect("a file");
        std::fs::set_permissions(folder.file("key.pem"), std::fs::Permissions::from_mode(0o600)).expect("a mode");
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).expect("a certificate");
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let client = builder.expect("versions").with_root_certificates(roots).with_no_client_auth();
        Self { folder, client: Arc::new(client) }
    }

    fn cluster(&self, speaks_http: bool) -> Cluster {
        Cluster::start(1, |config| {
            config.security.tls_cert = Some(self.folder.file("cert.pem"));
            config.security.tls_key = Some(self.folder.file("key.pem"));
            config.gateway.http = Some(speaks_http);
        })
    }

    pub(super) fn secure(&self, stream: TcpStream) -> Secured {
        let name = ServerName::try_from("localhost").expect("a name");
        StreamOwned::new(ClientConnection::new(Arc::clone(&self.client), name).expect("a client"), stream)
    }

    /// A session over TLS, before its login.
    pub(super) fn connect(&self, port: u16) -> Ftp<Secured> {
        let mut plain = Ftp::connect(port);
        assert_eq!(plain.ask("AUTH TLS").0, 234);
        let mut secured = self.secure(plain.into_stream());
        secured.conn.complete_io(&mut secured.sock).expect("it speaks TLS");
        Ftp::new(secured)
    }
}

#[test]
fn commands_and_files_go_through_tls() {
    let made = Made::new();
    let cluster = made.cluster(true);
    let mut ftp = made.connect(cluster.ftp_port(0)).logged_in();
    assert_eq!(ftp.ask("PBSZ 0").0, 200);
    assert_eq!(ftp.ask("PROT P").0, 200);
    let whole = bytes(200_000);
    let mut data = made.secure(ftp.passive());
    ftp.send(b"STOR a\r\n");
    data.write_all(&whole).expect("it is taken");
    data.conn.send_close_notify();
    data.flush().expect("it is taken");
    assert_eq!(ftp.reply().expect("a reply").0, 150);
    drop(data);
    assert_eq!(ftp.reply().expect("a reply").0, 226);
    assert_eq!(cluster.http(0, "GET /v1/files/a", b"").body, whole);

    let mut data = made.secure(ftp.passive());
    ftp.send(b"RETR a\r\n");
    let mut back = Vec::new();
    data.read_to_end(&mut back).expect("it ends as TLS does, and isn't cut off");
    assert_eq!(back, whole);
    assert_eq!(ftp.reply().expect("a reply").0, 150);
    assert_eq!(ftp.reply().expect("a reply").0, 226);
}

#[test]
fn a_session_ends_with_close_notify() {
    let made = Made::new();
    let cluster = made.cluster(true);
    let mut ftp = made.connect(cluster.ftp_port(0)).logged_in();
    assert_eq!(ftp.ask("QUIT").0, 221);
    ftp.control.read_to_end(&mut Vec::new()).expect("TLS is closed after QUIT");

    let mut ftp = made.connect(cluster.ftp_port(0)).logged_in();
    drop(cluster);
    assert_eq!(ftp.reply().expect("a reply").0, 421);
    ftp.control.read_to_end(&mut Vec::new()).expect("TLS is closed when the node stops");
}

/// Python's `ftplib` does this after an upload, and raises an error without an answer.
#[test]
fn an_upload_ends_with_the_last_word_of_both_sides() {
    let made = Made::new();
    let cluster = made.cluster(true);
    let mut ftp = made.connect(cluster.ftp_port(0)).logged_in();
    assert_eq!((ftp.ask("PBSZ 0").0, ftp.ask("PROT P").0), (200, 200));
    for nth in 0..3 {
        let mut data = made.secure(ftp.passive());
        ftp.send(b"STOR a\r\n");
        data.write_all(b"content").expect("it is taken");
        data.conn.send_close_notify();
        data.flush().expect("it is taken");
        let end = data.read(&mut [0; 1]);
        assert!(matches!(end, Ok(0)), "{nth}: {end:?}");
        assert_eq!((ftp.reply().expect("a reply").0, ftp.reply().expect("a reply").0), (150, 226));
    }
}

/// Clients use this as a sign that the data connection leads to the same server, and ask the user if it is missing.
#[test]
fn data_connections_resume_the_session_of_tls_1_3() {
    let made = Made::new();
    let cluster = made.cluster(true);
    let mut ftp = made.connect(cluster.ftp_port(0)).logged_in();
    assert_eq!((ftp.ask("PBSZ 0").0, ftp.ask("PROT P").0), (200, 200));
    let mut data = made.secure(ftp.passive());
    ftp.send(b"NLST\r\n");
    data.read_to_end(&mut Vec::new()).expect("it ends as TLS does");
    for conn in [&data.conn, &ftp.into_stream().conn] {
        assert_eq!(conn.protocol_version(), Some(rustls::ProtocolVersion::TLSv1_3));
    }
    assert_eq!(data.conn.handshake_kind(), Some(rustls::HandshakeKind::Resumed));
}

#[test]
fn tokens_are_refused_without_tls_if_plain_http_is_off() {
    let made = Made::new();
    let cluster = made.cluster(false);
    let mut plain = Ftp::connect(cluster.ftp_port(0));
    for command in ["USER anybody", "PASS anything", "LIST"] {
        let (code, text) = plain.ask(command);
        assert!(code == 534 || code == 530, "{command}: {text}");
    }
    let mut ftp = made.connect(cluster.ftp_port(0)).logged_in();
    assert_eq!(ftp.ask("MKD made").0, 257);
    // Without PROT P, a data connection is opened but carries nothing.
    let (code, text) = ftp.ask("PASV");
    assert!((500..600).contains(&code), "{text}");
    let mut data = ftp.passive();
    ftp.send(b"LIST /\r\n");
    let mut bytes = Vec::new();
    let _ = data.read_to_end(&mut bytes);
    assert_eq!(bytes, b"");
    let mut ftp = made.connect(cluster.ftp_port(0)).logged_in();
    let mut data = ftp.passive();
    ftp.send(b"STOR a\r\n");
    let _ = data.write_all(b"plain");
    let ended = data.read(&mut [0; 1]);
    assert!(!matches!(ended, Ok(1)) && !ended.as_ref().is_err_and(is_late), "it is broken off: {ended:?}");
}

pub(super) fn is_late(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut)
}

#[test]
fn without_a_certificate_tls_is_refused() {
    let cluster = Cluster::start(1, |_| {});
    let (code, text) = Ftp::connect(cluster.ftp_port(0)).ask("AUTH TLS");
    assert!((500..600).contains(&code), "{text}");
}
