//! Redis' settings for TLS. The node has one certificate, and offers TLS 1.2 and 1.3.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The settings that decide which clients get in. They matter only with a port.
pub(super) const NAMES: [&str; 9] = [
    "tls-cert-file",
    "tls-key-file",
    "tls-key-file-pass",
    "tls-auth-clients",
    "tls-ca-cert-file",
    "tls-ca-cert-dir",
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
    /// The authorities of the certificates that clients need; `None` if they need none.
    pub(crate) client_authority: Option<PathBuf>,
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
        let [certificate, key, passphrase, auth_clients, authority, authority_folder, protocols, ciphers, suites] =
            NAMES.map(|name| self.values.get(name).filter(|value| !value.is_empty()));
        let has = |value: &String, word: &str| value.split(' ').any(|known| known.eq_ignore_ascii_case(word));
        // With `optional` a certificate would change nothing for a client, but that a bad one is refused. Releases up to
        // 0.6.0 serve such a client, so it is asked for none.
        let client_authority = if auth_clients.is_some_and(|value| has(value, "no") || has(value, "optional")) {
            None
        } else if auth_clients.is_some_and(|value| !has(value, "yes")) {
            return Err("tls-auth-clients is yes, no or optional");
        } else if authority_folder.is_some() {
            return Err("jumpgate reads no tls-ca-cert-dir; put its certificates into the tls-ca-cert-file");
        } else {
            let missing = "clients need a certificate by default, so it needs tls-ca-cert-file. If a password is enough, set tls-auth-clients no";
            Some(authority.ok_or(missing)?.into())
        };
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
        Ok(Some(TlsPort { port: self.port, certificate: certificate.into(), key: key.into(), client_authority }))
    }
}
