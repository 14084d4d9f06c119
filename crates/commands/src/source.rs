//! The inputs of a [draft](crate::draft): a partition's data and a budget ([`DraftSource`]), and the time and limits ([`Environment`]).

use std::ops::Bound;
use std::time::Duration;

use jumpgate_collections::{Head, Rows};
use jumpgate_types::api::{self, CollectionId, ContentType, Database, Key, KeySpace};
use jumpgate_types::base::{Blob, Level};
use jumpgate_types::redis::{ChannelScope, Failure, Seen, TopicKind, Watch};

use crate::edit::Record;
use crate::packed::Packing;
use crate::renames::Renames;

/// Gives a draft read access to a partition, and a budget of work and memory. The data doesn't change while the draft is made.
pub trait DraftSource {
    /// Checks that `key` can change together with the run's other keys.
    ///
    /// # Errors
    /// With the reply to the command that uses the key.
    fn check(&mut self, key: &Key) -> Result<(), Failure>;

    /// Checks that a script may call the command on keys with this name, which exists from the level `_needed` on.
    ///
    /// # Errors
    /// With the reply to that call.
    fn check_command(&mut self, _name: &str, _needed: Level) -> Result<(), Failure> {
        Ok(())
    }

    /// The names by which scripts call commands, if they aren't the usual ones.
    fn renames(&self) -> Option<&Renames> {
        None
    }

    /// Answers a question about the data.
    ///
    /// # Errors
    /// If the run can't go on.
    fn ask(&mut self, query: Query) -> Result<Found, Halt>;

    /// The answer to [`Query::Read`]. Nearly each command asks this or [`Self::size`], so a source may have a shorter way.
    ///
    /// # Errors
    /// If the run can't go on.
    fn read(&mut self, key: &Key) -> Result<Option<Record>, Halt> {
        Ok(if let Found::Record(record) = self.ask(Query::Read(key.clone()))? { record } else { None })
    }

    /// The answer to [`Query::Size`].
    ///
    /// # Errors
    /// If the run can't go on.
    fn size(&mut self, key: &Key) -> Result<Option<ValueSize>, Halt> {
        Ok(if let Found::Size(size) = self.ask(Query::Size(key.clone()))? { size } else { None })
    }

    /// Like [`Query::Rows`], for a draft that changes the rows in place. The source may give up its own clone, but must
    /// still answer that query. `None` if the draft should ask for a clone: the log of its writes could grow long.
    fn lend_rows(&mut self, _id: CollectionId) -> Option<Rows> {
        None
    }

    /// Charges `work` units and `bytes` of memory to the budget. A unit takes about as long as looking up a key.
    ///
    /// # Errors
    /// If the budget is used up.
    fn spend(&mut self, work: usize, bytes: usize) -> Result<(), Halt>;

    /// The work that is left in the budget. The default is for sources that limit time instead.
    fn work_left(&self) -> usize {
        usize::MAX
    }

    /// Whether other requests have waited long enough, so that the run should begin no further step.
    fn should_yield(&mut self) -> bool;

    /// The time that is left for scripts. The default is for sources that have no clock.
    fn time_left(&self) -> Duration {
        Duration::MAX
    }
}

/// A question to a [`DraftSource`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// A key's record. Answered by [`Found::Record`].
    Read(Key),
    /// The rows of a collection whose head was read. Answered by [`Found::Rows`].
    Rows(CollectionId),
    /// The size of a value with its rows, even if the value is damaged. Answered by [`Found::Size`].
    Size(Key),
    /// The time since the last known use of a key that was read. Answered by [`Found::Number`].
    IdleMicros(Key),
    /// The version of the record that [`Self::Read`] finds, or 0. Answered by [`Found::Number`].
    Version(Key),
    /// A key's state, for `WATCH`. Answered by [`Found::Seen`].
    Watch(Key),
    /// Whether a watched key is as it was. Answered by [`Found::Unchanged`].
    IsUnchanged(Watch),
    /// A page of a listing. Answered by [`Found::Keys`].
    Keys {
        /// The listed keys begin with the bytes of this key.
        prefix: Key,
        /// The page begins after this key.
        after: Option<Key>,
        /// How many keys to examine.
        count: u32,
    },
    /// The start of a random [`KeyGap`]. Answered by [`Found::Cursor`].
    RandomStart {
        /// The database.
        database: Database,
        /// Random bits, which choose the gap.
        bits: u64,
    },
    /// The number of keys. Answered by [`Found::Number`].
    Count(Database),
    /// The number of the partition's last committed effect. Answered by [`Found::Number`].
    Committed,
    /// A new cursor. Answered by [`Found::Number`].
    OpenCursor {
        /// The key after which the cursor continues.
        after: Key,
        /// The listing's previous cursor, or 0.
        previous: u64,
    },
    /// Where a cursor continues. Answered by [`Found::Cursor`].
    FindCursor(u64),
    /// The subscriptions that may match a message. Answered by [`Found::Receivers`].
    Receivers {
        /// Whether the message is for a shard channel.
        is_sharded: bool,
        /// The message's channel.
        channel: Blob,
        /// The pattern that an earlier answer has reached.
        after: Option<Blob>,
        /// The publisher's scope.
        scope: ChannelScope,
    },
    /// A page of the channels or patterns that have subscribers at any node. Answered by [`Found::Topics`].
    Topics {
        /// What is listed.
        kind: TopicKind,
        /// Where the page begins.
        start: Bound<Blob>,
        /// The most names on the page.
        count: usize,
        /// Only subscribers that share channels with this scope count, so a name may have none.
        scope: ChannelScope,
    },
}

/// The answer to a [`Query`].
#[derive(Clone, Debug)]
pub enum Found {
    /// `None` for a missing key.
    Record(Option<Record>),
    /// `None` if there are none.
    Rows(Option<Rows>),
    /// `None` for a missing key.
    Size(Option<ValueSize>),
    /// The state of a key.
    Seen(Seen),
    /// Whether a watched key is as it was.
    Unchanged(bool),
    /// Keys in their order, and the last one that was looked at if there are more.
    Keys(Vec<Key>, Option<Key>),
    /// A count, a cursor or a time.
    Number(u64),
    /// The key after which a cursor continues; `None` if it is unknown.
    Cursor(Option<Key>),
    /// A part of the subscriptions that a message may be for.
    Receivers {
        /// The number of the channel's own subscribers. Only the first answer counts them.
        count: u64,
        /// Patterns that have yet to be matched, with the numbers of their subscribers.
        patterns: Vec<(Blob, u32)>,
        /// The last pattern that was looked at, if there may be more.
        reached: Option<Blob>,
    },
    /// Names in their order, each with the number of its subscribers.
    Topics(Vec<(Blob, u64)>),
}

impl Found {
    /// The answer to [`Query::Size`] for a `record` in `space`.
    #[must_use]
    pub fn size_of(space: KeySpace, record: Option<(&[u8], Option<&ContentType>)>) -> Self {
        Self::Size(record.map(|(value, content_type)| value_size(space, value, content_type)))
    }
}

/// The range from one stored key to the next. The gaps of a table cover every possible key once, so a listing of a random gap
/// can find any key. The default covers all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyGap {
    /// The key before the gap; `None` for the first gap.
    pub after: Option<Key>,
    /// The last key of the gap; `None` for the last gap.
    pub last: Option<Key>,
}

/// The size of a value with its rows, and the rows that its record names.
pub type ValueSize = (usize, Option<CollectionId>);

/// The [`ValueSize`] of a record in `space`.
#[must_use]
#[inline]
pub fn value_size(space: KeySpace, value: &[u8], content_type: Option<&ContentType>) -> ValueSize {
    let rows = content_type.and_then(|_| Head::rows_of(space, content_type, value));
    (value.len() + rows.map_or(0, |(_, rows)| rows.bytes as usize), rows.map(|(id, _)| id))
}

/// Why a step can't go on. A halted step changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt {
    /// The step needs more work or time than this source grants, or an interpreter.
    TooLong,
    /// The step needs more memory than this source grants.
    TooLarge,
    /// The data can't be read.
    Refused(api::Error),
}

/// What commands depend on besides the data.
#[derive(Clone, Copy, Debug)]
pub struct Environment {
    /// The level of the cluster. A script can't call the commands of a later one.
    pub level: Level,
    /// The time of day. It stands still during a run.
    pub unix_micros: u64,
    /// A random number.
    pub random: u64,
    /// The largest value of one record.
    pub value_bytes_max: usize,
    /// The longest string. A string above `value_bytes_max` is stored in pieces.
    pub string_bytes_max: usize,
    /// `None` if no run is packed.
    pub packing: Option<Packing>,
    /// The longest name of a key in the main key space.
    pub key_bytes_max: usize,
    /// The most bytes of changes, with their replies.
    pub run_bytes_max: usize,
    /// The most bytes of replies.
    pub reply_bytes_max: usize,
    /// The memory of a script's interpreter.
    pub script_bytes_max: usize,
    /// The number for the id of the first collection that gets rows; further ones follow it. `None` below level 3, where there
    /// are no collections.
    pub collection_number: Option<u64>,
    /// How much the run may add to the store.
    pub room: MemoryQuota,
    /// Whether the run's database [follows a Redis](jumpgate_types::api::follow).
    pub is_followed: bool,
}

/// How many bytes a run may add to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryQuota {
    /// For ordinary commands.
    pub bytes: u64,
    /// In addition to `bytes`, for steps that push nothing onto a list: memory of popped jobs that are still held, so that
    /// their workers can record them in a full node.
    pub lent_bytes: u64,
    /// Instead of `bytes`, for scripts with the flag `allow-oom` or that begin with a pop, and for restores that ask for it.
    pub overdraft_bytes: u64,
    /// The size of its changes, also if they add nothing: the replaced values stay in memory beside them for a while. Steps
    /// that a full node allows, such as deletes, may exceed it.
    pub written_bytes: u64,
    /// For all commands but pops, even those that a full node allows, such as `EXPIRE` or `RENAME`: what the processes have room for.
    pub process_bytes: u64,
    /// Scripts that begin with a pop may each add a little beyond all these to record their jobs, up to this sum.
    pub draining_bytes: u64,
    /// The size of the limit that `bytes` comes from, for the error; 0 if that is the limit of another node or of a process.
    pub memory_bytes_max: u64,
}

impl MemoryQuota {
    /// No limit.
    pub const ANY: Self = Self {
        bytes: u64::MAX,
        lent_bytes: 0,
        overdraft_bytes: u64::MAX,
        written_bytes: u64::MAX,
        process_bytes: u64::MAX,
        draining_bytes: u64::MAX,
        memory_bytes_max: u64::MAX,
    };
}
