//! The gateway's certificate, and the authority of its clients.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use jumpgate_gateway::{ClientAuthority, Tls, TlsFile, TlsIdentity, TlsPems};
use jumpgate_types::base::{Slot, text};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;

use super::ServerError;
use super::credential_files::{self, FILE_BYTES_MAX, FileError, LastWarning, Privacy};
use super::renewal::{self, Renewable};
use crate::config::{Config, GatewayFiles};
use crate::net::Counters;

/// Loads the certificate and starts its reloading. `None` without TLS.
pub(super) fn start(
    config: &Config,
    slot: Slot,
    counters: &Arc<Counters>,
    shutdown: &CancellationToken,
    tasks: &TaskTracker,
) -> Result<Option<Arc<Tls>>, ServerError> {
    let Some(loader) = GatewayCertificateLoader::of(config, slot) else { return Ok(None) };
    let tls = Arc::new(Tls::new(loader.load()?));
    let current = Current { loader, tls: Arc::clone(&tls) };
    tasks.spawn(renewal::run(current, Arc::clone(counters), shutdown.clone()));
    Ok(Some(tls))
}

/// Loads the certificate as a starting node does, and warns if it expires soon.
pub(super) fn check(config: &Config, slot: Slot) -> Result<(), ServerError> {
    if let Some(loader) = GatewayCertificateLoader::of(config, slot) {
        let tls = Arc::new(Tls::new(loader.load()?));
        renewal::warn_of_the_end(&Current { loader, tls }, &mut LastWarning::default());
    }
    Ok(())
}

/// Loads a gateway's certificate from its files.
pub(super) struct GatewayCertificateLoader {
    files: GatewayFiles,
    client_authority_file: Option<PathBuf>,
    /// All about the authority of clients but its file's content.
    client_authority: ClientAuthority,
}

/// The contents of all files. They change together.
#[derive(Clone, PartialEq)]
struct Contents {
    pems: TlsPems,
    client_authority: Option<ClientAuthority>,
}

impl GatewayCertificateLoader {
    /// The files of the node in `slot`; `None` without TLS.
    pub(super) fn of(config: &Config, slot: Slot) -> Option<Self> {
        let files = config.gateway_files(slot)?;
        let own_id = &config.nodes.get(slot.index())?.id;
        let others = config.nodes.iter().filter(|node| node.id != *own_id);
        let mut client_authority = ClientAuthority::default();
        client_authority.is_optional = config.security.client_certificate_is_optional;
        client_authority.gateway_names = others.map(|node| node.advertised_host().to_owned()).collect();
        Some(Self { files, client_authority_file: config.client_authority_file(slot), client_authority })
    }

    /// Loads the files.
    ///
    /// # Errors
    /// If a file can't be used. The error names its setting and says what to do.
    pub(super) fn load(&self) -> Result<TlsIdentity, ServerError> {
        self.parse(self.read()?)
    }

    fn read(&self) -> Result<Contents, ServerError> {
        let load = |file: TlsFile, path: &Path| {
            credential_files::load(path, privacy(file), FILE_BYTES_MAX).map_err(|error| self.unreadable(file, &error))
        };
        let authority = self.files.authority.as_deref().map(|path| load(TlsFile::Authority, path)).transpose()?;
        let pems = TlsPems {
            certificate: load(TlsFile::Certificate, &self.files.certificate)?,
            key: load(TlsFile::Key, &self.files.key)?,
            authority,
        };
        let Some(path) = &self.client_authority_file else { return Ok(Contents { pems, client_authority: None }) };
        let mut client_authority = self.client_authority.clone();
        client_authority.pem = credential_files::load(path, Privacy::Public, FILE_BYTES_MAX)
            .map_err(|error| self.client_authority_refusal(&error.to_string()))?;
        Ok(Contents { pems, client_authority: Some(client_authority) })
    }

    fn parse(&self, contents: Contents) -> Result<TlsIdentity, ServerError> {
        let identity = TlsIdentity::parse(contents.pems, SystemTime::now())
            .map_err(|error| self.refusal(error.file, &error.problem))?;
        let Some(authority) = contents.client_authority else { return Ok(identity) };
        identity.with_client_authority(authority).map_err(|why| self.client_authority_refusal(&why))
    }

    fn client_authority_refusal(&self, why: &str) -> ServerError {
        refusal("tls_client_authority", self.client_authority_file.as_ref(), why)
    }

    fn unreadable(&self, file: TlsFile, error: &FileError) -> ServerError {
        self.refusal(file, &error.to_string())
    }

    fn refusal(&self, file: TlsFile, why: &str) -> ServerError {
        let (setting, path) = match file {
            TlsFile::Certificate => ("tls_cert", Some(&self.files.certificate)),
            TlsFile::Key => ("tls_key", Some(&self.files.key)),
            TlsFile::Authority => ("tls_authority", self.files.authority.as_ref()),
        };
        refusal(setting, path, why)
    }
}

fn refusal(setting: &str, path: Option<&PathBuf>, why: &str) -> ServerError {
    let path = path.map_or_else(String::new, |path| text::file_name(path));
    ServerError::Refused(format!("[security] {setting}: {path} can't be used: {why}"))
}

const fn privacy(file: TlsFile) -> Privacy {
    match file {
        TlsFile::Key => Privacy::Secret,
        TlsFile::Certificate | TlsFile::Authority => Privacy::Public,
    }
}

/// The certificate in use.
struct Current {
    loader: GatewayCertificateLoader,
    tls: Arc<Tls>,
}

impl Renewable for Current {
    type Pems = Contents;
    type Identity = TlsIdentity;

    fn read(&self) -> Result<Contents, ServerError> {
        self.loader.read()
    }

    fn parse(&self, contents: Contents) -> Result<TlsIdentity, ServerError> {
        self.loader.parse(contents)
    }

    fn is_current(&self, contents: &Contents) -> bool {
        let identity = self.tls.identity();
        identity.is_of(&contents.pems) && identity.client_authority() == contents.client_authority.as_ref()
    }

    fn replace(&self, identity: TlsIdentity) {
        let before = self.tls.identity();
        let has_other_clients = before.client_authority() != identity.client_authority();
        if has_other_clients {
            info!("the authority of clients' certificates has changed");
        }
        if !has_other_clients || before.public_pems() != identity.public_pems() {
            info!("the gateway's certificate has changed");
        }
        self.tls.replace(identity);
    }

    fn expires_within(&self, now: SystemTime, time: Duration) -> bool {
        self.tls.identity().expires_within(now, time)
    }

    fn name(&self) -> String {
        format!("[security] tls_cert: {}", self.loader.files.certificate.display())
    }

    fn peers(&self) -> &'static str {
        "clients"
    }
}
