//! Asks a node what it lets this client write.

use jumpgate_types::api::json::from_base64;
use serde::Deserialize;

use super::{Call, Client, ClientError};

/// The settings of a node, and the permissions of the client's token.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct WriteLimits {
    /// The longest key in the main key space.
    pub key_bytes: usize,
    /// The largest value over HTTP.
    pub value_bytes: usize,
    /// The longest string of a Redis client or an import. A collection's member is also limited to 28 MiB.
    pub string_bytes: usize,
    /// Whether the token has the role `write`.
    pub may_write: bool,
    /// The only databases that the token reaches; `None` if it reaches all key spaces.
    #[serde(default)]
    pub databases: Option<Vec<u8>>,
    prefixes_base64: Vec<String>,
}

impl WriteLimits {
    /// The prefixes of the keys that the token reaches. Empty if it reaches all.
    #[must_use]
    pub fn prefixes(&self) -> Vec<Vec<u8>> {
        self.prefixes_base64.iter().filter_map(|prefix| from_base64(prefix).ok()).collect()
    }
}

impl Client {
    /// What the answering node lets this client write. Nodes before release 0.4.0 answer 404.
    ///
    /// # Errors
    /// If no gateway answered in time, or one refused.
    pub async fn write_limits(&self) -> Result<WriteLimits, ClientError> {
        self.read_json(&Call::read("/v1/limits".to_owned())).await.map(|(limits, _)| limits)
    }
}
