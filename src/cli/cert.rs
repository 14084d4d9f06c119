//! `jumpgate cert`: makes an authority for development, and certificates for a cluster's nodes, gateways and clients.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use jumpgate_tools::{AtomicFile, Output, note};
use jumpgate_types::base::{Slot, pem};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::RootCertStore;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};

use super::{Failure, serve};
use crate::config::{Config, Transport};
use crate::server;

/// How long a new authority is valid: longer than the certificates it makes.
const AUTHORITY_DAYS: u32 = 3650;
/// The longest validity of other certificates. An authority that was made years ago is still valid for longer.
const DAYS_MAX: u32 = 1825;
/// Certificates are valid from this long ago, because the clocks of a cluster's machines may differ.
const CLOCK_SLACK_DAYS: u32 = 1;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The authority's name. It is always the same, so that an existing authority can be used again.
const AUTHORITY_NAME: &str = "jumpgate development authority";

/// The arguments of `cert`.
#[derive(Debug, Args)]
#[command(after_help = "\
Makes an authority for development, a certificate for each node of cluster.toml, and one for all gateways. Nodes need theirs
for QUIC, gateways for HTTPS. The lines for cluster.toml go to stdout: [stream] for QUIC and [security] for HTTPS. You can
use one without the other.

Each node needs authority.pem, its own certificate and key, and those of the gateways. Clients need authority.pem (--cacert).
No node needs authority.key. Keep it safe, because it can make more nodes.

Existing files stay, unless a certificate of this authority lacks a name. So if you add a node to cluster.toml, run this
again: it makes the node's certificate, and a new one for the gateways with the same key. With --force, nodes and gateways
get new certificates and keys. Running nodes load new files by themselves. The authority stays; for another one use another
DIR. While both are in use, put both certificates into one file.

With --client it makes only a certificate for a client, as client-NAME.pem and client-NAME.key, and needs no cluster.toml.
The line for [security] goes to stdout. With it, nodes let in only the clients that have a certificate of this authority.

Examples:
  jumpgate cert --config cluster.toml --out certificates
  jumpgate cert >> cluster.toml                          if it has no [stream] and no [security] yet
  jumpgate cert --out certificates --days 90 --force     renew them
  jumpgate cert --out certificates --client shop         a certificate for a client")]
pub struct Cert {
    /// The cluster's configuration
    #[arg(long, value_name = "FILE", default_value = serve::FILE, env = "JUMPGATE_CONFIG", value_parser = serve::file_parser())]
    pub config: PathBuf,
    /// The folder for the files; it is made if necessary
    #[arg(long, value_name = "DIR", default_value = "certificates")]
    pub out: PathBuf,
    /// How long new certificates are valid
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=i64::from(DAYS_MAX)))]
    pub days: u32,
    /// Replace existing certificates and keys of nodes and gateways, or those of --client
    #[arg(long)]
    pub force: bool,
    /// Make a certificate for the client with this name, and no others; may be repeated
    #[arg(long, value_name = "NAME", value_parser = client_name)]
    pub client: Vec<String>,
}

impl Cert {
    /// Makes the missing files, and prints the lines for the configuration.
    ///
    /// # Errors
    /// If the configuration is wrong, a file can't be written, or an existing one can't be used.
    pub fn run(self) -> Result<(), Failure> {
        if !self.client.is_empty() {
            return self.make_for_clients();
        }
        let mut config = serve::read(&self.config)?;
        let out = self.folder()?;
        let authority = authority(&out)?;
        for (node, name) in config.nodes.iter().zip(config.certificate_names()) {
            let uses = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            let wanted = Wanted { file: format!("node-{}", node.id), names: vec![name], uses: uses.into() };
            self.make(&out, &wanted, &authority)?;
        }
        let uses = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let wanted = Wanted { file: "gateway".to_owned(), names: gateway_names(&config), uses };
        self.make(&out, &wanted, &authority)?;

        config.stream.transport = Transport::Quic;
        config.stream.certificate = Some(out.join("node-{node}.pem"));
        config.stream.key = Some(out.join("node-{node}.key"));
        config.stream.authority = Some(out.join("authority.pem"));
        config.security.tls_cert = Some(out.join("gateway.pem"));
        config.security.tls_key = Some(out.join("gateway.key"));
        config.security.tls_authority = Some(out.join("authority.pem"));
        // That file isn't made here, and may be on other machines.
        config.security.tls_client_authority = None;
        for slot in 0..config.nodes.len() {
            let slot = Slot(slot as u8);
            let checked = server::check_certificates(&config, slot).and_then(|()| server::check_gateway(&config, slot));
            checked.map_err(|error| {
                Failure::Failed(format!("{error}; --force makes new certificates, another --out a new authority"))
            })?;
        }
        let mut output = Output::new();
        output.bytes(settings(&config).as_bytes())?;
        output.flush()
    }

    fn make_for_clients(&self) -> Result<(), Failure> {
        let out = self.folder()?;
        let authority = authority(&out)?;
        let authority_file = out.join("authority.pem");
        for name in &self.client {
            // It has no DNS name, so it can't stand for a node or a gateway.
            let uses = vec![ExtendedKeyUsagePurpose::ClientAuth];
            self.make(&out, &Wanted { file: format!("client-{name}"), names: Vec::new(), uses }, &authority)?;
            let certificate = out.join(format!("client-{name}.pem"));
            if !is_valid_for_clients(&certificate, &authority_file) {
                return Err(Failure::Failed(format!(
                    "{} is missing, has expired or has another authority; --force makes a new one",
                    certificate.display()
                )));
            }
        }
        let mut output = Output::new();
        output.line(format!("tls_client_authority = {}", toml::Value::String(authority_file.display().to_string())))?;
        output.flush()
    }

    /// The full path of --out, which is made if necessary.
    fn folder(&self) -> Result<PathBuf, Failure> {
        make_folder(&self.out).and_then(|()| fs::canonicalize(&self.out)).map_err(|error| failed(&self.out, &error))
    }

    /// Makes a key and its certificate. If the key exists, only the certificate is made anew, and only if it lacks a
    /// name.
    fn make(&self, out: &Path, wanted: &Wanted, authority: &Issuer<'_, KeyPair>) -> Result<(), Failure> {
        let (certificate, key) = (out.join(format!("{}.pem", wanted.file)), out.join(format!("{}.key", wanted.file)));
        let is_there = key.try_exists().map_err(|error| failed(&key, &error))?;
        let keeps_key = is_there && !self.force;
        if keeps_key && !(lacks_name(&certificate, &wanted.names) && is_ours(&certificate, &out.join("authority.pem")))
        {
            note(&format!("{} is there already and stays as it is", key.display()));
            return Ok(());
        }
        let pair = if keeps_key { read_key(&key)? } else { KeyPair::generate().map_err(|error| unmakeable(&error))? };
        let params = wanted.params(self.days).map_err(|error| unmakeable(&error))?;
        let made = params.signed_by(&pair, authority).map_err(|error| unmakeable(&error))?;
        if !keeps_key {
            write(&key, &pair.serialize_pem(), 0o600, self.force)?;
        }
        write(&certificate, &made.pem(), 0o644, true)?;
        let names = if wanted.names.is_empty() { "a client".to_owned() } else { wanted.names.join(", ") };
        let what = if keeps_key { "for the key that was there" } else { "and its key" };
        note(&format!("{} {what}: {names}; valid for {} days", certificate.display(), self.days));
        Ok(())
    }
}

/// Parses the name of a client. It becomes a part of file names, and of a common name of at most 64 characters.
fn client_name(text: &str) -> Result<String, String> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_plain && (1..=50).contains(&text.len()) {
        return Ok(text.to_owned());
    }
    Err("write 1 to 50 letters, digits, hyphens, underscores and dots".to_owned())
}

/// A certificate that should exist.
struct Wanted {
    /// The name of its files, without the extension.
    file: String,
    names: Vec<String>,
    uses: Vec<ExtendedKeyUsagePurpose>,
}

impl Wanted {
    fn params(&self, days: u32) -> Result<CertificateParams, rcgen::Error> {
        let mut params = CertificateParams::new(self.names.clone())?;
        let called = self.names.first().map_or(self.file.as_str(), String::as_str);
        params.distinguished_name = named(called);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = self.uses.clone();
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, days);
        Ok(params)
    }
}

fn named(name: &str) -> rcgen::DistinguishedName {
    let mut named = rcgen::DistinguishedName::new();
    named.push(DnType::CommonName, name);
    named
}

fn set_validity(params: &mut CertificateParams, days: u32) {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(since_epoch.as_secs());
    params.not_before = now - DAY * CLOCK_SLACK_DAYS;
    params.not_after = now + DAY * days;
}

fn authority_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = named(AUTHORITY_NAME);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, AUTHORITY_DAYS);
    params
}

/// The authority in `out`. It is made if there is none.
fn authority(out: &Path) -> Result<Issuer<'static, KeyPair>, Failure> {
    let (certificate, key) = (out.join("authority.pem"), out.join("authority.key"));
    let is_there = |path: &Path| path.try_exists().map_err(|error| failed(path, &error));
    let params = authority_params();
    match (is_there(&certificate)?, is_there(&key)?) {
        (true, true) => {
            let pair = read_key(&key)?;
            note(&format!("{} is there already and stays as it is", certificate.display()));
            Ok(Issuer::new(params, pair))
        }
        (false, false) => {
            let pair = KeyPair::generate().map_err(|error| unmakeable(&error))?;
            let made = params.self_signed(&pair).map_err(|error| unmakeable(&error))?;
            write(&key, &pair.serialize_pem(), 0o600, false)?;
            write(&certificate, &made.pem(), 0o644, false)?;
            note(&format!("{} and its key: an authority, valid for {AUTHORITY_DAYS} days", certificate.display()));
            Ok(Issuer::new(params, pair))
        }
        (true, false) => Err(lonely(&certificate, &key)),
        (false, true) => Err(lonely(&key, &certificate)),
    }
}

fn read_key(path: &Path) -> Result<KeyPair, Failure> {
    let bytes = fs::read(path).map_err(|error| failed(path, &error))?;
    let unusable = |problem: String| Failure::Failed(format!("{} can't be used: {problem}", path.display()));
    // The library's error may contain parts of the key.
    KeyPair::try_from(&pem::private_key(&bytes).map_err(unusable)?)
        .map_err(|_| unusable("its key is of a kind that makes no certificates".to_owned()))
}

/// The certificates in a file, or none if it can't be read. Their problems are reported by the final check.
fn read_certificates(path: &Path) -> Vec<CertificateDer<'static>> {
    fs::read(path).ok().and_then(|bytes| pem::certificates(&bytes).ok()).unwrap_or_default()
}

/// Whether this folder's authority made the certificate. Others are never replaced without --force.
fn is_ours(certificate: &Path, authority: &Path) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read_certificates(authority));
    let algorithms = ring::default_provider().signature_verification_algorithms;
    read_certificates(certificate).first().and_then(|found| ParsedCertificate::try_from(found).ok()).is_some_and(
        |parsed| {
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], UnixTime::now(), algorithms.all).is_ok()
        },
    )
}

/// Whether a gateway with this authority for clients would accept the certificate now.
fn is_valid_for_clients(certificate: &Path, authority: &Path) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read_certificates(authority));
    let builder = WebPkiClientVerifier::builder_with_provider(roots.into(), ring::default_provider().into());
    let Ok(verifier) = builder.build() else { return false };
    read_certificates(certificate)
        .first()
        .is_some_and(|leaf| verifier.verify_client_cert(leaf, &[], UnixTime::now()).is_ok())
}

/// Whether an existing certificate isn't valid for one of these names.
fn lacks_name(certificate: &Path, names: &[String]) -> bool {
    let found = read_certificates(certificate);
    let Some(Ok(parsed)) = found.first().map(ParsedCertificate::try_from) else { return false };
    let names = names.iter().filter_map(|name| ServerName::try_from(name.as_str()).ok());
    names.into_iter().any(|name| verify_server_name(&parsed, &name).is_err())
}

fn lonely(there: &Path, missing: &Path) -> Failure {
    Failure::Failed(format!("{} is there without {}; choose another --out", there.display(), missing.display()))
}

/// All names of the gateways: those in `advertise`, `gateway` and `hosts`, and those that Redis clients are given.
fn gateway_names(config: &Config) -> Vec<String> {
    let advertised = config.nodes.iter().map(|node| node.advertised_host().to_owned());
    let listening = config.nodes.iter().map(|node| node.gateway.host.clone());
    let redis = config.nodes.iter().flat_map(|node| {
        [
            node.redis_address(),
            node.redis_standalone_address(),
            node.redis_sentinel_address(),
            node.redis_replica_address(),
        ]
    });
    let redis = redis.flatten().map(|address| address.host);
    let further = config.gateway.hosts.iter().cloned();
    let local = ["localhost", "127.0.0.1"].map(str::to_owned);
    let all: BTreeSet<String> = advertised.chain(listening).chain(redis).chain(further).chain(local).collect();
    all.into_iter().collect()
}

/// The lines for cluster.toml, for streams over QUIC and for HTTPS. Either works without the other.
fn settings(config: &Config) -> String {
    let (stream, security) = (&config.stream, &config.security);
    let lines = |files: [(&str, &Option<PathBuf>); 3]| -> String {
        let line = |(key, path): (&str, &Option<PathBuf>)| {
            let path = toml::Value::String(path.as_ref()?.display().to_string());
            Some(format!("{key} = {path}\n"))
        };
        files.into_iter().filter_map(line).collect()
    };
    let nodes = [("certificate", &stream.certificate), ("key", &stream.key), ("authority", &stream.authority)];
    let gateways =
        [("tls_cert", &security.tls_cert), ("tls_key", &security.tls_key), ("tls_authority", &security.tls_authority)];
    format!("[stream]\ntransport = \"quic\"\n{}\n[security]\n{}", lines(nodes), lines(gateways))
}

/// Makes a folder that only its owner can write to.
fn make_folder(path: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o755);
    builder.create(path)
}

/// Writes a file in one step, so that it is never incomplete. An existing file is replaced only if `may_replace` is
/// set.
fn write(path: &Path, text: &str, mode: u32, may_replace: bool) -> Result<(), Failure> {
    let placed = AtomicFile::beside(path, mode).and_then(|mut temporary| {
        temporary.write_all(text.as_bytes())?;
        // Keep the old file's owner and mode, because the node that reads it may run as another user.
        if let Some(replaced) = path.metadata().ok().filter(|_| may_replace) {
            temporary.take_after(&replaced)?;
        }
        if may_replace { temporary.replace() } else { temporary.place() }
    });
    placed.map_err(|error| failed(path, &error))
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::Failed(format!("cannot make {}: {error}", path.display()))
}

fn unmakeable(error: &rcgen::Error) -> Failure {
    Failure::Failed(format!("cannot make a certificate: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A folder of one test, gone at the end.
    struct Scratch(PathBuf);

    impl Scratch {
        fn new(name: &str) -> Self {
            let folder = std::env::temp_dir().join(format!("jumpgate-cert-{name}-{}", std::process::id()));
            fs::create_dir_all(&folder).expect("a folder");
            let ports = |nth: u16| crate::config::Ports { pulse: 8500 + nth, stream: 9500 + nth, gateway: 7400 + nth };
            let mut config = Config::loopback("store", &[ports(1), ports(2)]);
            config.nodes[1].id = "Node.2".to_owned();
            config.nodes[1].advertise = "https://two.example.org:7402".to_owned();
            config.gateway.hosts = vec!["store.example.org".to_owned()];
            let scratch = Self(folder);
            fs::write(scratch.file("cluster.toml"), config.to_toml()).expect("a file");
            scratch
        }

        fn file(&self, name: &str) -> PathBuf {
            self.0.join(name)
        }

        fn run(&self, force: bool) -> Result<(), Failure> {
            Cert { config: self.file("cluster.toml"), out: self.file("out"), days: 30, force, client: Vec::new() }.run()
        }

        fn text(&self, name: &str) -> String {
            fs::read_to_string(self.file("out").join(name)).expect(name)
        }
    }

    impl Drop for Scratch {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    const KEYS: [&str; 4] = ["authority.key", "node-n1.key", "node-Node.2.key", "gateway.key"];

    #[test]
    fn generated_certificates_are_usable_and_keys_are_private() {
        // `run` itself makes sure that each node would start.
        let scratch = Scratch::new("made");
        scratch.run(false).expect("all is made");
        for name in KEYS {
            assert!(scratch.text(name).contains("PRIVATE KEY"), "{name}");
            #[cfg(unix)]
            {
                use std::os::unix::fs::PermissionsExt as _;
                let mode = fs::metadata(scratch.file("out").join(name)).expect(name).permissions().mode();
                assert_eq!(mode & 0o777, 0o600, "{name}");
            }
        }
        let left = fs::read_dir(scratch.file("out")).expect("a folder").count();
        assert_eq!(left, 2 * KEYS.len(), "temporary files were left behind");
    }

    #[test]
    fn a_key_is_replaced_only_by_force_and_the_authority_never() {
        let scratch = Scratch::new("force");
        scratch.run(false).expect("all is made");
        let keys = |scratch: &Scratch| KEYS.map(|name| scratch.text(name));
        let first = keys(&scratch);
        scratch.run(false).expect("nothing is to be done");
        assert_eq!(keys(&scratch), first);
        scratch.run(true).expect("all is made again");
        let second = keys(&scratch);
        assert_eq!(second[0], first[0], "the authority");
        assert!((1..KEYS.len()).all(|nth| second[nth] != first[nth]), "a key was kept");
        // If a key is missing, its certificate is made again, too.
        fs::remove_file(scratch.file("out/node-n1.key")).expect("it was there");
        scratch.run(false).expect("one is made");
        assert_ne!(scratch.text("node-n1.key"), second[1]);
        // An authority of which half is missing is never replaced silently.
        fs::remove_file(scratch.file("out/authority.key")).expect("it was there");
        let error = scratch.run(true).expect_err("half of it is gone");
        assert!(matches!(&error, Failure::Failed(words) if words.contains("without")), "{error:?}");
    }

    #[test]
    fn a_certificate_that_lacks_a_name_is_made_again_for_the_same_key() {
        let scratch = Scratch::new("more");
        scratch.run(false).expect("all is made");
        let (keys, certificate) = (KEYS.map(|name| scratch.text(name)), scratch.text("gateway.pem"));
        let mut config = serve::read(&scratch.file("cluster.toml")).expect("a configuration");
        config.gateway.hosts.push("new.example.org".to_owned());
        fs::write(scratch.file("cluster.toml"), config.to_toml()).expect("a file");
        assert!(lacks_name(&scratch.file("out/gateway.pem"), &gateway_names(&config)));
        scratch.run(false).expect("the certificate is made");
        assert!(!lacks_name(&scratch.file("out/gateway.pem"), &gateway_names(&config)));
        assert_eq!(KEYS.map(|name| scratch.text(name)), keys);
        assert_ne!(scratch.text("gateway.pem"), certificate);
    }

    #[test]
    fn unusable_existing_certificate_is_named_in_the_error() {
        let (scratch, other) = (Scratch::new("stale"), Scratch::new("other"));
        scratch.run(false).expect("all is made");
        other.run(false).expect("all is made");
        for name in ["out/node-n1.pem", "out/node-n1.key"] {
            fs::copy(other.file(name), scratch.file(name)).expect("both are there");
        }
        let error = scratch.run(false).expect_err("another authority made the first node's certificate");
        let Failure::Failed(words) = error else { panic!("{error:?}") };
        assert!(words.contains("[stream] certificate: ") && words.contains("--force"), "{words}");
        scratch.run(true).expect("all is made again");
    }

    #[test]
    fn gateway_certificate_has_the_names_that_clients_use() {
        let scratch = Scratch::new("names");
        let config = serve::read(&scratch.file("cluster.toml")).expect("a configuration");
        assert_eq!(gateway_names(&config), ["127.0.0.1", "localhost", "store.example.org", "two.example.org"]);
    }

    #[test]
    fn gateway_certificate_has_the_hosts_advertised_to_redis_clients() {
        let scratch = Scratch::new("redis");
        let mut config = serve::read(&scratch.file("cluster.toml")).expect("a configuration");
        let address = |host: &str| Some(crate::config::Address { host: host.to_owned(), port: 6379 });
        config.nodes[0].redis = address("0.0.0.0");
        config.nodes[0].advertise_redis = address("redis.example.org");
        config.nodes[1].redis_standalone = address("10.0.0.2");
        let names = ["10.0.0.2", "127.0.0.1", "localhost", "redis.example.org", "store.example.org", "two.example.org"];
        assert_eq!(gateway_names(&config), names);
    }

    #[test]
    fn the_settings_can_be_put_behind_a_file_that_dev_prints() {
        let ports = crate::config::Ports { pulse: 8501, stream: 9501, gateway: 7401 };
        let printed =
            Config::loopback("store", &[ports, crate::config::Ports { pulse: 8502, stream: 9502, gateway: 7402 }]);
        let mut config = printed.clone();
        config.stream.certificate = Some(PathBuf::from("/a \"quoted\" folder/node-{node}.pem"));
        config.stream.key = Some(PathBuf::from("/keys/node-{node}.key"));
        config.stream.authority = Some(PathBuf::from("/authority.pem"));
        config.stream.transport = Transport::Quic;
        config.security.tls_cert = Some(PathBuf::from("/gateway.pem"));
        config.security.tls_key = Some(PathBuf::from("/gateway.key"));
        config.security.tls_authority = Some(PathBuf::from("/authority.pem"));
        let text = printed.to_toml() + &settings(&config);
        let (read, _) = Config::parse("cluster.toml", &text, std::iter::empty()).expect("a configuration");
        // Gateways are advertised as they speak then.
        config.nodes.iter_mut().for_each(|node| node.advertise = format!("https://{}", node.gateway));
        assert_eq!(read, config);
    }
}
