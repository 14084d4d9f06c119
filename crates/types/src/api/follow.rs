//! What a database stores while it follows a Redis, and what its primary answers to the follower.
//!
//! A database is *followed* while it has a [`Mark`]. None of its keys expires or is evicted then, because the source sends
//! the deletes. Redis clients may only read it.

use bincode::{Decode, Encode};

use super::{Database, Key, KeySpace};

/// The name of the key that holds a database's [`Mark`].
pub const MARK: &str = "\u{10FFFF}import/follow/mark";

/// The key that holds the [`Mark`] of `database`.
#[must_use]
pub fn mark_key(database: Database) -> Key {
    Key::in_space(KeySpace::Database(database), MARK.as_bytes()).expect("the name is short")
}

/// Whether `key` holds a [`Mark`].
#[must_use]
#[inline]
pub fn is_mark(key: &Key) -> bool {
    key.name() == MARK.as_bytes() && key.space() != KeySpace::Main
}

/// A place in the stream of commands that a Redis sends to its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Position {
    /// Redis' replication ID, which names the stream.
    pub stream: String,
    /// The number of bytes before this place.
    pub offset: u64,
    /// The database that the stream has selected here.
    pub selected: u64,
}

/// How far a database has followed its source. It changes in one step with the commands that it counts.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Mark {
    /// The source's name in messages.
    pub source: String,
    /// A random number of the process that has written the mark.
    pub follower: u64,
    /// Rises with each mark of that process, so that no two marks are equal.
    pub serial: u64,
    /// All databases that follow the source, one bit for each.
    pub databases: u16,
    /// `None` if the database can't go on from its present keys, as while the snapshot is loaded.
    pub position: Option<Position>,
}

/// The primary's answer to a batch of a follower.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum BatchAnswer {
    /// The batch is applied, by this attempt or an earlier one.
    Applied {
        /// The number of keys in the database, without the mark.
        keys: u64,
        /// The primary's time of day.
        unix_ms: u64,
    },
    /// The database has another mark than the batch expects, or none. Nothing has changed.
    OtherMark(Option<Mark>),
    /// The database can't begin to follow, because it has this many keys.
    Occupied(u64),
}
