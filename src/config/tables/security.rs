//! The table `[security]`: the files with secrets, certificates and tokens, and whether a node may serve clients of other
//! machines that show neither a token nor a certificate.

use std::path::PathBuf;

use super::gateway::SWITCH;
use crate::config::read::Table;
use crate::config::setting::{DefaultSection, Section, Setting, set};
use crate::config::{Config, ConfigError, show, values};

/// `[security]`: files with secrets. None is required on loopback.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecurityConfig {
    /// The secrets that all nodes share, one a line. The first one signs, and all verify.
    pub secret_file: Option<PathBuf>,
    /// The gateway's certificate chain, in PEM. `{node}` stands for the node's id, also in `tls_key`.
    pub tls_cert: Option<PathBuf>,
    /// The key of `tls_cert`, in PEM.
    pub tls_key: Option<PathBuf>,
    /// The certificates of the gateways' authorities, in PEM. Nodes need them to pass on operators' requests.
    pub tls_authority: Option<PathBuf>,
    /// The certificates of the authorities of clients' certificates, in PEM. Without it, clients are asked for none.
    pub tls_client_authority: Option<PathBuf>,
    /// Whether clients without a certificate get in beside `tls_client_authority`.
    pub client_certificate_is_optional: bool,
    /// Clients' tokens and their roles.
    pub tokens_file: Option<PathBuf>,
    /// `open`: whether a node may serve other machines without tokens or client certificates.
    pub is_open: bool,
}

impl SecurityConfig {
    /// Whether clients with TLS need a certificate.
    pub(crate) const fn requires_client_certificates(&self) -> bool {
        self.tls_client_authority.is_some() && !self.client_certificate_is_optional
    }
}

pub(in crate::config) const SECTION: Section = Section {
    name: "security",
    settings: SETTINGS,
    check,
    when_default: DefaultSection::Noted("Without [security] there is no secret. On loopback none is needed."),
};

/// The words for whether a client's certificate is optional.
const CLIENT_CERTIFICATE: [(&str, bool); 2] = [("required", false), ("optional", true)];

const SETTINGS: &[Setting] = &[
    Setting::new(
        "secret_file",
        "one secret a line; the first signs, all verify",
        |config, raw| set(&mut config.security.secret_file, values::path(raw)),
        |config| show::path(config.security.secret_file.as_ref()?),
    ),
    Setting::new(
        "tls_cert",
        "the gateway's certificate chain",
        |config, raw| set(&mut config.security.tls_cert, values::path(raw)),
        |config| show::path(config.security.tls_cert.as_ref()?),
    ),
    Setting::new(
        "tls_key",
        "and its key",
        |config, raw| set(&mut config.security.tls_key, values::path(raw)),
        |config| show::path(config.security.tls_key.as_ref()?),
    ),
    Setting::new(
        "tls_authority",
        "the gateways' authorities",
        |config, raw| set(&mut config.security.tls_authority, values::path(raw)),
        |config| show::path(config.security.tls_authority.as_ref()?),
    ),
    Setting::new(
        "tls_client_authority",
        "the authorities of clients' certificates",
        |config, raw| set(&mut config.security.tls_client_authority, values::path(raw)),
        |config| show::path(config.security.tls_client_authority.as_ref()?),
    ),
    Setting::new(
        "tls_client_certificate",
        "required | optional",
        |config, raw| {
            set(&mut config.security.client_certificate_is_optional, values::choice(raw, &CLIENT_CERTIFICATE))
        },
        |config| show::choice(config.security.client_certificate_is_optional, &CLIENT_CERTIFICATE),
    ),
    Setting::new(
        "tokens_file",
        "clients' tokens and roles",
        |config, raw| set(&mut config.security.tokens_file, values::path(raw)),
        |config| show::path(config.security.tokens_file.as_ref()?),
    ),
    Setting::new(
        "open",
        "on | off: without tokens, every client of the network has full access",
        |config, raw| set(&mut config.security.is_open, values::choice(raw, &SWITCH)),
        |config| show::choice(config.security.is_open, &SWITCH),
    ),
];

fn check(config: &Config, table: &Table<'_>) -> Result<(), ConfigError> {
    let security = &config.security;
    if security.tls_authority.is_some() && security.tls_cert.is_none() {
        return Err(table.error("tls_authority", "needs tls_cert and tls_key beside it"));
    }
    if security.tls_client_authority.is_some() && security.tls_cert.is_none() {
        return Err(table.error("tls_client_authority", "needs tls_cert and tls_key beside it"));
    }
    // Without an authority, "required" would silently let every client in.
    let is_chosen = table.optional("tls_client_certificate", |_| Ok(()))?.is_some();
    if is_chosen && security.tls_client_authority.is_none() {
        return Err(table.error("tls_client_certificate", "needs tls_client_authority beside it"));
    }
    match (&security.tls_cert, &security.tls_key) {
        (Some(_), None) => Err(table.error("tls_cert", "needs tls_key beside it")),
        (None, Some(_)) => Err(table.error("tls_key", "needs tls_cert beside it")),
        _ => Ok(()),
    }
}
