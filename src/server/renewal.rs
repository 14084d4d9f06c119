//! Reloads a certificate and its key every second, so that they can be renewed at runtime.
//!
//! At the start any problem with the files is fatal. Later a problem is only logged: the node keeps its certificate,
//! and peers and clients decide whether that is still valid.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::ServerError;
use super::credential_files::{Debounce, LastWarning};
use crate::net::Counters;

/// How often the files are read. A change takes effect after two equal reads, so partly replaced files never do.
const READ_EVERY: Duration = Duration::from_secs(1);
/// How early an expiry is reported.
const WARN_BEFORE: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// A certificate in use, and its files.
pub(super) trait Renewable: Send + Sync + 'static {
    /// The contents of the files.
    type Pems: Clone + PartialEq + Send;
    /// The parsed certificate.
    type Identity: Send;

    /// Reads the files.
    fn read(&self) -> Result<Self::Pems, ServerError>;
    fn parse(&self, pems: Self::Pems) -> Result<Self::Identity, ServerError>;
    fn is_current(&self, pems: &Self::Pems) -> bool;
    fn replace(&self, identity: Self::Identity);
    fn expires_within(&self, now: SystemTime, time: Duration) -> bool;
    /// The certificate's setting and file, for the log.
    fn name(&self) -> String;
    /// Who refuses this node once the certificate has expired: "peers" or "clients".
    fn peers(&self) -> &'static str;
}

/// Runs until `shutdown`.
pub(super) async fn run(certificate: impl Renewable, counters: Arc<Counters>, shutdown: CancellationToken) {
    let certificate = Arc::new(certificate);
    let (mut twice, mut last_warning, mut ending) = (Debounce::new(), LastWarning::default(), LastWarning::default());
    while shutdown.run_until_cancelled(tokio::time::sleep(READ_EVERY)).await.is_some() {
        let reader = Arc::clone(&certificate);
        let Ok(found) = tokio::task::spawn_blocking(move || reader.read()).await else { continue };
        match look(&*certificate, found, &mut twice) {
            Ok(is_renewed) => {
                last_warning.settle();
                counters.certificates_changed.add(u64::from(is_renewed));
            }
            Err(error) => {
                let message = error.to_string();
                if last_warning.is_new(&message) {
                    warn!("{message}; this node keeps its previous certificate and authorities");
                }
            }
        }
        warn_of_the_end(&*certificate, &mut ending);
    }
}

/// Installs the certificate `found` in the files if it is new. Returns whether it did.
fn look<C: Renewable>(
    certificate: &C,
    found: Result<C::Pems, ServerError>,
    twice: &mut Debounce<C::Pems>,
) -> Result<bool, ServerError> {
    let found = found.inspect_err(|_| twice.forget())?;
    if certificate.is_current(&found) {
        twice.forget();
        return Ok(false);
    }
    // The operator may have replaced only some of the files so far. So errors count only after a second equal read.
    let Some(pems) = twice.confirm(found.clone()) else { return Ok(false) };
    let identity = certificate.parse(pems).inspect_err(|_| {
        // Lets the next read report the problem again, or find it solved.
        twice.confirm(found);
    })?;
    certificate.replace(identity);
    Ok(true)
}

/// Warns if the certificate expires soon, unless `ending` has already given that warning.
pub(super) fn warn_of_the_end(certificate: &impl Renewable, ending: &mut LastWarning) {
    let (now, name) = (SystemTime::now(), certificate.name());
    let message = if certificate.expires_within(now, Duration::ZERO) {
        format!("{name} has expired: {} refuse this node until there is a new one", certificate.peers())
    } else if certificate.expires_within(now, WARN_BEFORE) {
        format!("{name} expires within a week; put a new one in its place")
    } else {
        return ending.settle();
    };
    if ending.is_new(&message) {
        warn!("{message}");
    }
}
