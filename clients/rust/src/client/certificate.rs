//! The certificate that a client shows to gateways which ask for one.

use std::fmt;
use std::sync::Arc;

use jumpgate_types::base::pem;
use rustls::sign::CertifiedKey;
use thiserror::Error;

/// A client's certificate with its key, for [`Client::with_certificate`](super::Client::with_certificate). `Debug` prints
/// neither.
#[derive(Clone)]
pub struct ClientCertificate(pub(super) Arc<CertifiedKey>);

/// Why a certificate and a key can't be used. The message has no part of the key.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum BadCertificate {
    /// The certificate can't be read.
    #[error("the client's certificate can't be used: {0}")]
    Certificate(String),
    /// The key can't be read, or doesn't fit the certificate.
    #[error("the client's key can't be used: {0}")]
    Key(String),
}

impl ClientCertificate {
    /// Reads a certificate with its intermediates, and its key. Both are in PEM, and may be the same text.
    ///
    /// # Errors
    /// If one can't be read, or they don't belong together.
    pub fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self, BadCertificate> {
        let chain = pem::certificates(certificate).map_err(BadCertificate::Certificate)?;
        let key = pem::private_key(key).map_err(BadCertificate::Key)?;
        match pem::certified(&chain, &key, &rustls::crypto::ring::default_provider()) {
            Ok(certified) => Ok(Self(Arc::new(certified))),
            Err(rustls::Error::InconsistentKeys(_)) => {
                Err(BadCertificate::Key("it is not the key of the certificate".to_owned()))
            }
            Err(error @ rustls::Error::InvalidCertificate(_)) => {
                Err(BadCertificate::Certificate(format!("it has to be of X.509 version 3 ({error})")))
            }
            Err(error) => Err(BadCertificate::Key(error.to_string())),
        }
    }
}

impl fmt::Debug for ClientCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientCertificate(…)")
    }
}
