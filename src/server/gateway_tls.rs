//! The gateway's certificate.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use jumpgate_gateway::{Tls, TlsFile, TlsIdentity, TlsPems};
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
pub(super) struct GatewayCertificateLoader(GatewayFiles);

impl GatewayCertificateLoader {
    /// The files of the node in `slot`; `None` without TLS.
    pub(super) fn of(config: &Config, slot: Slot) -> Option<Self> {
        config.gateway_files(slot).map(Self)
    }

    /// Loads the files.
    ///
    /// # Errors
    /// If a file can't be used. The error names its setting and says what to do.
    pub(super) fn load(&self) -> Result<TlsIdentity, ServerError> {
        self.parse(self.read()?)
    }

    fn read(&self) -> Result<TlsPems, ServerError> {
        let load = |file: TlsFile, path: &Path| {
            credential_files::load(path, privacy(file), FILE_BYTES_MAX).map_err(|error| self.unreadable(file, &error))
        };
        let authority = self.0.authority.as_deref().map(|path| load(TlsFile::Authority, path)).transpose()?;
        Ok(TlsPems {
            certificate: load(TlsFile::Certificate, &self.0.certificate)?,
            key: load(TlsFile::Key, &self.0.key)?,
            authority,
        })
    }

    fn parse(&self, pems: TlsPems) -> Result<TlsIdentity, ServerError> {
        TlsIdentity::parse(pems, SystemTime::now()).map_err(|error| self.refusal(error.file, &error.problem))
    }

    fn unreadable(&self, file: TlsFile, error: &FileError) -> ServerError {
        self.refusal(file, &error.to_string())
    }

    fn refusal(&self, file: TlsFile, why: &str) -> ServerError {
        let (setting, path) = match file {
            TlsFile::Certificate => ("tls_cert", Some(&self.0.certificate)),
            TlsFile::Key => ("tls_key", Some(&self.0.key)),
            TlsFile::Authority => ("tls_authority", self.0.authority.as_ref()),
        };
        let path = path.map_or_else(String::new, |path| text::file_name(path));
        ServerError::Refused(format!("[security] {setting}: {path} can't be used: {why}"))
    }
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
    type Pems = TlsPems;
    type Identity = TlsIdentity;

    fn read(&self) -> Result<TlsPems, ServerError> {
        self.loader.read()
    }

    fn parse(&self, pems: TlsPems) -> Result<TlsIdentity, ServerError> {
        self.loader.parse(pems)
    }

    fn is_current(&self, pems: &TlsPems) -> bool {
        self.tls.identity().is_of(pems)
    }

    fn replace(&self, identity: TlsIdentity) {
        info!("the gateway's certificate has changed");
        self.tls.replace(identity);
    }

    fn expires_within(&self, now: SystemTime, time: Duration) -> bool {
        self.tls.identity().expires_within(now, time)
    }

    fn name(&self) -> String {
        format!("[security] tls_cert: {}", self.loader.0.certificate.display())
    }

    fn peers(&self) -> &'static str {
        "clients"
    }
}
