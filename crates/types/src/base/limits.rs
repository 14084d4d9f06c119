//! Limits of the formats. Nothing beyond them is sent or accepted.

/// Slots in a cluster: one bit each in a word. With more nodes, one Raft group of all nodes would be a bad design
/// anyway.
pub const NODES_MAX: usize = 64;
/// Partitions in a cluster. Their numbers have 16 bits.
pub const PARTITIONS_MAX: usize = 1 << 14;
/// A datagram with all its headers. Every IPv6 path carries 1280 bytes without fragments.
pub const DATAGRAM_BYTES_MAX: usize = 1200;
/// A frame with its header. The largest value fits with its key and headers.
pub const FRAME_BYTES_MAX: usize = 32 << 20;
/// The effects of one atomic batch, with the whole new value of each key that it changes. They travel in one frame.
pub const BATCH_EFFECTS_BYTES_MAX: usize = FRAME_BYTES_MAX - 4096;
/// A key, in bytes of UTF-8.
pub const KEY_BYTES_MAX: usize = 1024;
/// A key in a database, in any bytes.
pub const DATABASE_KEY_BYTES_MAX: usize = 64 << 10;
/// A value, whatever the configuration allows, because a value travels in one frame.
pub const VALUE_BYTES_MAX: usize = 16 << 20;
/// A value, unless the configuration sets another limit.
pub const VALUE_BYTES_DEFAULT: usize = 8 << 20;
/// A string of a Redis client, from level 4 on, unless the configuration sets a limit for values. Such a string is
/// stored in pieces.
pub const STRING_BYTES_MAX: usize = 128 << 20;
/// One string of a collection's member, such as the value of a field, under the same conditions.
pub const MEMBER_STRING_BYTES_MAX: usize = 28 << 20;
/// All strings of one member together, such as a field and its value. A new copy gets them in one frame, together with
/// a page of other records.
pub const MEMBER_BYTES_MAX: usize = FRAME_BYTES_MAX - PAGE_BYTES_MAX;
/// A time to live in milliseconds, as in Redis: 292 million years. The sum with the time of day can't overflow.
pub const TTL_MS_MAX: u64 = i64::MAX as u64;

/// When a key expires that had `ttl_ms` left at `read_at_ms`. Redis would take a later time than its last for the past.
#[must_use]
pub fn expires_at_ms(read_at_ms: u64, ttl_ms: u64) -> u64 {
    read_at_ms.saturating_add(ttl_ms).min(TTL_MS_MAX)
}

/// A content type.
pub const CONTENT_TYPE_BYTES_MAX: usize = 255;
/// The headers stored with a content type. A file name of 255 bytes fits, in both of HTTP's encodings.
pub const CONTENT_HEADERS_BYTES_MAX: usize = 1024;
/// Operations in one batch.
pub const BATCH_OPS_MAX: usize = 1000;
/// The most keys that a run changes with one effect for each. Copies apply them without releasing the shard's lock.
/// From level 4 on, the changes of a larger run are *packed*: many changes share one effect.
pub const RUN_KEYS_MAX: usize = 8192;
/// The commands that a client sends as one, or between `MULTI` and `EXEC`: the longest string, or a million short commands.
pub const COMMAND_BYTES_MAX: usize = 192 << 20;
/// The commands of a run, including the positions of their arguments.
pub const RUN_BYTES_MAX: usize = 256 << 20;
/// The changes of a run, with its stored replies: 64 MiB in a million records or members, with the overhead of each.
pub const RUN_CHANGES_BYTES_MAX: usize = 128 << 20;
/// The changes of a packed run, with its key events: a million keys with values of 200 bytes.
pub const PACKED_RUN_BYTES_MAX: usize = 448 << 20;
/// The replies of a run that may write. They are stored for repeats, and a new copy gets them in one frame.
pub const STORED_REPLY_BYTES_MAX: usize = FRAME_BYTES_MAX - (2 << 20);
/// The replies of a run that only reads: a million members of 200 bytes, also with names or scores.
pub const READ_REPLY_BYTES_MAX: usize = 512 << 20;
/// A run's request, changes or replies of more than this are *long*. They travel in several frames, and get more time.
pub const LONG_BYTES: usize = 4 << 20;
/// The encoding of a long message.
pub const LONG_MESSAGE_BYTES_MAX: usize = READ_REPLY_BYTES_MAX + (1 << 20);
/// The body of a batch that every gateway accepts, even if its limit for values is lower.
pub const BATCH_BYTES_MIN: usize = 1 << 20;
/// Keys on a page of a listing.
pub const PAGE_ITEMS_MAX: usize = 10_000;
/// Keys and values on one page, in bytes. A page ends early rather than exceed this, but a single value may be larger.
pub const PAGE_BYTES_MAX: usize = 2 << 20;
/// The size of all pages that a node gathers at the same time. Further listings wait.
pub const PAGES_BYTES_MAX: usize = 8 << 20;
/// Committed effects that a shard keeps for clients that resume the feed, for each of the shard's cores.
pub const FEED_EFFECTS_MAX: usize = 1 << 16;
/// The size of those effects, in bytes.
pub const FEED_BYTES_MAX: usize = 32 << 20;
/// Hops of a forwarded operation: to the leader, to the primary, and to the new primary if the partition has just been
/// given back.
pub const HOPS_MAX: u8 = 3;

const _: () = assert!(PARTITIONS_MAX <= 1 << 16);
const _: () = assert!(NODES_MAX <= u64::BITS as usize);
const _: () = assert!(
    VALUE_BYTES_MAX + DATABASE_KEY_BYTES_MAX + CONTENT_TYPE_BYTES_MAX + CONTENT_HEADERS_BYTES_MAX + 4096
        <= FRAME_BYTES_MAX
);
const _: () = assert!(PAGE_BYTES_MAX + VALUE_BYTES_MAX + 4096 <= FRAME_BYTES_MAX);
const _: () = assert!(MEMBER_STRING_BYTES_MAX < MEMBER_BYTES_MAX && PACKED_RUN_BYTES_MAX < LONG_MESSAGE_BYTES_MAX);
