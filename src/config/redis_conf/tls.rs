//! Redis' settings for TLS. The node has one certificate, offers TLS 1.2 and 1.3, and asks clients for no certificate.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The settings that decide which clients get in. They matter only with a port.
pub(super) const NAMES: [&str; 7] = [
    "tls-cert-file",
    "tls-key-file",
    "tls-key-file-pass",
    "tls-auth-clients",
    "tls-protocols",
    "tls-ciphers",
    "tls-ciphersuites",
];

/// `tls-port`, and its files.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct TlsPort {
    pub(crate) port: u16,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

/// The values of `tls-port` and of [`NAMES`].
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct TlsSettings {
    pub(super) port: u16,
    pub(super) values: BTreeMap<String, String>,
}

impl TlsSettings {
    /// The port, if there is one. It is refused if it would let in a client that Redis keeps out.
    pub(super) fn port(&self) -> Result<Option<TlsPort>, &'static str> {
        if self.port == 0 {
            return Ok(None);
        }
        let [certificate, key, passphrase, auth_clients, protocols, ciphers, suites] =
            NAMES.map(|name| self.values.get(name).filter(|value| !value.is_empty()));
        let has = |value: &String, word: &str| value.split(' ').any(|known| known.eq_ignore_ascii_case(word));
        if !auth_clients.is_some_and(|value| has(value, "no") || has(value, "optional")) {
            return Err(
                "jumpgate can't ask clients for certificates, as Redis does by default. If a password is enough, set tls-auth-clients no",
            );
        }
        if ciphers.or(suites).is_some()
            || protocols.is_some_and(|value| !has(value, "TLSv1.2") || !has(value, "TLSv1.3"))
        {
            return Err(
                "jumpgate always offers TLS 1.2 and 1.3, with its own ciphers; remove tls-protocols, tls-ciphers and tls-ciphersuites",
            );
        }
        if passphrase.is_some() {
            return Err("jumpgate reads no encrypted key; decrypt it, and remove tls-key-file-pass");
        }
        let (certificate, key) = certificate.zip(key).ok_or("it needs tls-cert-file and tls-key-file")?;
        Ok(Some(TlsPort { port: self.port, certificate: certificate.into(), key: key.into() }))
    }
}
