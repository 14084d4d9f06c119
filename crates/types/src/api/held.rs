//! `/v1/held`: the jobs that blocking commands have popped, and that their workers haven't acknowledged yet.

use serde::{Deserialize, Serialize};

use super::Database;
use super::json::to_base64;
use super::redis::Hold;

/// A page of held jobs. It may be empty although more follow.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HeldPageJson {
    /// In no particular order.
    pub items: Vec<HeldJson>,
    /// For the next page, if there is one.
    pub cursor: Option<String>,
}

/// The jobs that one command has popped.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeldJson {
    /// The name of the list.
    pub key_base64: String,
    /// Its database; `None` in the main key space.
    pub db: Option<u8>,
    /// Whether the jobs came from its left end.
    pub left: bool,
    /// When the jobs were popped, in microseconds since 1970.
    pub popped_at_us: u64,
    /// When the list was to expire, in milliseconds since 1970.
    pub expires_at_ms: Option<u64>,
    /// The jobs in base64, the outermost first.
    pub values: Vec<String>,
}

impl From<Hold> for HeldJson {
    fn from(hold: Hold) -> Self {
        Self {
            key_base64: to_base64(hold.list.name()),
            db: hold.list.space().database().map(Database::number),
            left: hold.is_left,
            popped_at_us: hold.popped_at,
            expires_at_ms: hold.expires_at,
            values: hold.jobs.iter().map(|job| to_base64(job)).collect(),
        }
    }
}
