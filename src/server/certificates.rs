//! The node's certificate for QUIC streams.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use jumpgate_types::base::{Slot, text};
use tokio::sync::watch;
use tracing::info;

use super::ServerError;
use super::credential_files::{self, FILE_BYTES_MAX, FileError, LastWarning, Privacy};
use super::renewal::{Renewable, warn_of_the_end};
use crate::config::{CertificateFiles, Config, Transport};
use crate::net::quic::{Identity, IdentityError, IdentityFile, Pems};

/// Why the files can't be used.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error("{0}")]
    File(FileError),
    #[error("{0}")]
    Identity(IdentityError),
}

/// Loads the certificate as a starting node does, and warns if it expires soon.
pub(super) fn check(config: &Config, slot: Slot) -> Result<(), ServerError> {
    if let Some(loader) = NodeCertificateLoader::of(config, slot).filter(|_| config.stream.transport == Transport::Quic)
    {
        let streams = watch::Sender::new(Arc::new(loader.load()?));
        warn_of_the_end(&Current { loader, streams }, &mut LastWarning::default());
    }
    Ok(())
}

/// Loads the certificate with which a node authenticates on QUIC streams.
pub(super) struct NodeCertificateLoader {
    files: CertificateFiles,
    names: Vec<String>,
    me: Slot,
}

impl NodeCertificateLoader {
    /// The files of the node in `slot`; `None` if the configuration names none.
    pub(super) fn of(config: &Config, slot: Slot) -> Option<Self> {
        Some(Self { files: config.certificate_files(slot)?, names: config.certificate_names(), me: slot })
    }

    /// Loads the files.
    ///
    /// # Errors
    /// If a file can't be used. The error names its setting and says what to do.
    pub(super) fn load(&self) -> Result<Identity, ServerError> {
        let identity = self.parse(self.read()?)?;
        info!("nodes authenticate with certificates; this node is {}", self.names[self.me.index()]);
        Ok(identity)
    }

    fn read(&self) -> Result<Pems, ServerError> {
        let load = |file: IdentityFile| {
            credential_files::load(self.path(file), privacy(file), FILE_BYTES_MAX)
                .map_err(|error| self.refusal(file, Unusable::File(error)))
        };
        Ok(Pems {
            certificate: load(IdentityFile::Certificate)?,
            key: load(IdentityFile::Key)?,
            authority: load(IdentityFile::Authority)?,
        })
    }

    fn parse(&self, pems: Pems) -> Result<Identity, ServerError> {
        Identity::parse(pems, &self.names, self.me, SystemTime::now())
            .map_err(|error| self.refusal(error.file, Unusable::Identity(error)))
    }

    fn path(&self, file: IdentityFile) -> &Path {
        match file {
            IdentityFile::Certificate => &self.files.certificate,
            IdentityFile::Key => &self.files.key,
            IdentityFile::Authority => &self.files.authority,
        }
    }

    fn refusal(&self, file: IdentityFile, why: Unusable) -> ServerError {
        let setting = match file {
            IdentityFile::Certificate => "certificate",
            IdentityFile::Key => "key",
            IdentityFile::Authority => "authority",
        };
        let path = text::file_name(self.path(file));
        ServerError::Refused(format!("[stream] {setting}: {path} can't be used: {why}"))
    }
}

const fn privacy(file: IdentityFile) -> Privacy {
    match file {
        IdentityFile::Key => Privacy::Secret,
        IdentityFile::Certificate | IdentityFile::Authority => Privacy::Public,
    }
}

/// The certificate in use.
pub(super) struct Current {
    pub loader: NodeCertificateLoader,
    /// Publishes the certificate to the stream plane.
    pub streams: watch::Sender<Arc<Identity>>,
}

impl Renewable for Current {
    type Pems = Pems;
    type Identity = Identity;

    fn read(&self) -> Result<Pems, ServerError> {
        self.loader.read()
    }

    fn parse(&self, pems: Pems) -> Result<Identity, ServerError> {
        self.loader.parse(pems)
    }

    fn is_current(&self, pems: &Pems) -> bool {
        self.streams.borrow().is_of(pems)
    }

    fn replace(&self, identity: Identity) {
        info!("the certificate, its key or its authority has changed");
        self.streams.send_replace(Arc::new(identity));
    }

    fn expires_within(&self, now: SystemTime, time: Duration) -> bool {
        self.streams.borrow().expires_within(now, time)
    }

    fn name(&self) -> String {
        format!("[stream] certificate: {}", self.loader.path(IdentityFile::Certificate).display())
    }

    fn peers(&self) -> &'static str {
        "peers"
    }
}
