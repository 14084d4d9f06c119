//! The memory and the eviction rule that a database may have for itself.

use super::WhenFull;

/// The number of databases that clients can select.
pub(crate) const DATABASES: usize = 16;

/// The settings of one database. What isn't set follows the node's settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseLimit {
    /// The most memory for one copy of the database.
    pub memory_bytes: Option<u64>,
    /// Whether all of its keys may be evicted, or none.
    pub when_full: Option<WhenFull>,
}

/// The settings of all databases, by their numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseLimits(pub [DatabaseLimit; DATABASES]);

impl DatabaseLimits {
    /// No database has settings of its own.
    pub const NONE: Self = Self([DatabaseLimit { memory_bytes: None, when_full: None }; _]);

    /// Whether some database evicts by a setting of its own.
    #[must_use]
    pub fn has_cache(&self) -> bool {
        self.0.iter().any(|limit| limit.when_full == Some(WhenFull::Evict))
    }
}
