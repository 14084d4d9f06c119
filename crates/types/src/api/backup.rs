//! The last backup, as the member `backup` of `/v1/cluster` and in `jumpgate status`.

use serde::{Deserialize, Serialize};

/// The key of the record in which a cluster notes its last backup. Exports and restores leave it out.
pub const LAST_BACKUP: &str = "\u{10FFFF}backup";

/// The last backup that was complete and checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LastBackup {
    /// When the backup began, in milliseconds since 1970. It has every write that was acknowledged before that.
    pub began_at_ms: u64,
    /// The time since then, by the clock of the answering node.
    pub age_ms: u64,
    /// The number of keys in the backup.
    pub keys: u64,
    /// The size of the backup's file.
    pub bytes: u64,
}

impl LastBackup {
    /// A backup that began at this time of day.
    #[must_use]
    pub const fn new(began_at_ms: u64, keys: u64, bytes: u64) -> Self {
        Self { began_at_ms, age_ms: 0, keys, bytes }
    }

    /// This backup with its age at the time `unix_ms`.
    #[must_use]
    pub const fn at(self, unix_ms: u64) -> Self {
        Self { age_ms: unix_ms.saturating_sub(self.began_at_ms), ..self }
    }
}
