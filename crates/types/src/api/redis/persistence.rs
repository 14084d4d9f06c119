//! What `INFO persistence` tells about a node's own files. These figures travel to no other node.

use std::time::Duration;

/// The saves of one kind: of an RDB file, or the rewrites of a journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SaveTimes {
    /// How many have ended.
    pub count: u64,
    /// How long the last of them took.
    pub last_took: Option<Duration>,
    /// How long the current one has been running.
    pub running_for: Option<Duration>,
}

/// What a journal is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalActivity {
    /// Its rewrites. The first snapshot of the node's copies counts as one.
    pub rewrites: SaveTimes,
    /// The size of the snapshots that the last rewrite has written.
    pub base_bytes: u64,
    /// The size of the changes that had gathered in memory when the journal last took them.
    pub buffered_bytes: u64,
    /// Whether a sync is under way.
    pub is_syncing: bool,
    /// How many syncs took longer than [`Self::DELAYED_AFTER`].
    pub delayed_syncs: u64,
}

impl SaveTimes {
    /// Notes that a save has ended, which `took` so long.
    pub const fn note_end(&mut self, took: Duration) {
        self.count += 1;
        self.last_took = Some(took);
        self.running_for = None;
    }
}

impl JournalActivity {
    /// After this time, Redis counts a sync as delayed.
    pub const DELAYED_AFTER: Duration = Duration::from_secs(2);
}
