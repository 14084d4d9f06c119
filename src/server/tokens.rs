//! The tokens file, reloaded four times a second, so that a removed token is invalid within a second, also on open
//! connections.
//!
//! At the start any problem with the file is fatal. Later a problem is only logged: the node keeps its tokens, because
//! without them it would be open to every client or to none.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jumpgate_gateway::Guard;
use jumpgate_gateway::access::{self, Access, TokensError};
use jumpgate_types::base::text;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::ServerError;
use super::credential_files::{self, Debounce, FileError, LastWarning, Privacy};
use crate::config::Config;

/// How often the file is read. A change takes effect after two equal reads, so a half-written file never does.
const READ_EVERY: Duration = Duration::from_millis(250);

/// Why the file can't be used.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tokens(#[from] TokensError),
}

/// Loads the tokens; open access if no file is set.
///
/// # Errors
/// If the file can't be used. The error names its setting.
pub(super) fn load(path: Option<&Path>) -> Result<Access, ServerError> {
    let Some(path) = path else { return Ok(Access::open()) };
    // Other users may read the file, because it holds only hashes. They must not write it, or they could add tokens.
    let read = || Ok(Access::parse(&credential_files::load(path, Privacy::Public, access::FILE_BYTES_MAX)?)?);
    let access = read().map_err(|error: Unusable| {
        ServerError::Refused(format!("[security] tokens_file: {} can't be used: {error}", text::file_name(path)))
    })?;
    tell(&access);
    Ok(access)
}

/// Like [`load`], for a starting node. Also warns of names in `[redis] token_patience` that no token has.
pub(super) fn load_at_start(config: &Config) -> Result<Access, ServerError> {
    let access = load(config.security.tokens_file.as_deref())?;
    // The log doesn't show the names, because someone may have written a token instead of its name.
    match config.gateway.patience.of_tokens.keys().filter(|name| !access.has_name(name)).count() {
        0 => {}
        unknown => warn!("{unknown} of the names in [redis] token_patience are not in [security] tokens_file"),
    }
    Ok(access)
}

fn tell(access: &Access) {
    match access.tokens() {
        0 => warn!("clients need a token, and the tokens file holds none: every client is refused"),
        tokens => info!("clients need a token; {tokens} valid"),
    }
}

/// Reloads the file.
pub(super) struct Watcher {
    pub path: PathBuf,
    pub guard: Arc<Guard>,
}

impl Watcher {
    /// Runs until `shutdown`.
    pub(super) async fn run(self, shutdown: CancellationToken) {
        let (mut twice, mut last_warning, mut known) = (Debounce::new(), LastWarning::default(), None);
        while shutdown.run_until_cancelled(tokio::time::sleep(READ_EVERY)).await.is_some() {
            let bytes = credential_files::read(&self.path, Privacy::Public, access::FILE_BYTES_MAX).await;
            // Skip an unchanged file: parsing thousands of tokens takes much longer than reading them.
            if bytes.as_ref().is_ok_and(|bytes| known.as_ref() == Some(bytes)) {
                (twice, last_warning) = (Debounce::new(), LastWarning::default());
                continue;
            }
            let found = bytes.map_err(Unusable::from).and_then(|bytes| Ok((Access::parse(&bytes)?, bytes)));
            match found {
                Ok((found, bytes)) => {
                    last_warning.settle();
                    if found == *self.guard.access() {
                        (twice, known) = (Debounce::new(), Some(bytes));
                    } else if let Some(access) = twice.confirm(found) {
                        tell(&access);
                        self.guard.replace(access);
                        known = Some(bytes);
                    }
                }
                Err(error) => {
                    twice.forget();
                    let message = error.to_string();
                    if last_warning.is_new(&message) {
                        let path = self.path.display();
                        warn!(
                            "[security] tokens_file: {path} can't be used: {message}; the previous tokens stay valid, and changes have no effect"
                        );
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_gateway::access::{Role, line, token_of};

    use super::*;

    #[test]
    fn thousands_of_tokens_are_no_file_that_is_too_large() {
        let path = std::env::temp_dir().join(format!("jumpgate-many-tokens-{}", std::process::id()));
        let line = |nth: u16| {
            let token = token_of(std::array::from_fn(|at| nth.to_le_bytes()[at % 2]));
            line(&format!("client-{nth}"), Role::Read, &[], &token).expect("it can be written") + "\n"
        };
        std::fs::write(&path, (0..5000).map(line).collect::<String>()).expect("the temporary folder takes files");
        let tokens = load(Some(&path)).map(|access| access.tokens()).map_err(|error| error.to_string());
        std::fs::remove_file(&path).expect("it is ours");
        assert_eq!(tokens, Ok(5000));
    }
}
