//! The memory and the eviction rule that a database may have for itself.

use super::WhenFull;

/// The number of databases that clients can select.
pub(crate) const DATABASES: usize = 16;

/// The settings of one database. What isn't set follows the node's settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseLimit {
    /// The most memory for one copy of the database.
    pub memory_bytes: Option<u64>,
    /// Which of its keys may be evicted.
    pub when_full: Option<WhenFull>,
}

impl DatabaseLimit {
    /// The memory that no other database's workers may take: the limit, and the tenth by which the database may exceed it.
    #[must_use]
    pub fn claimed_bytes(self) -> u64 {
        self.memory_bytes.map_or(0, |bytes| bytes.saturating_add(bytes / 10))
    }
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
        self.0.iter().any(|limit| limit.when_full.is_some_and(WhenFull::evicts))
    }

    /// Whether some keys are evicted only when the node is full, on a node with the rule `node`.
    #[must_use]
    pub fn has_unlimited_cache(&self, node: WhenFull) -> bool {
        let is_unlimited_cache =
            |limit: &DatabaseLimit| limit.when_full.is_some_and(WhenFull::evicts) && limit.memory_bytes.is_none();
        node.evicts() || self.0.iter().any(is_unlimited_cache)
    }

    /// The sum of each database's [`DatabaseLimit::claimed_bytes`]. The limits *fit* if a node may hold that much.
    #[must_use]
    pub fn claimed_bytes(&self) -> u64 {
        self.0.iter().map(|limit| limit.claimed_bytes()).fold(0, u64::saturating_add)
    }
}
