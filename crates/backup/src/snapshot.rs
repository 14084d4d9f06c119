//! Backup snapshots: one partition at one moment, read in parts while it changes.
//!
//! A reader asks the primary for one [`Part`] after the other. Each has the *changes* to what earlier parts have brought, and then
//! the next records of a scan. The last one has the table's digest. The snapshot is the partition at the moment of that part.
//!
//! ```text
//! part 1: a b c │ part 2: b changed, d e f │ part 3: a deleted, g h, digest      is      b' c d e f g h
//! ```
//!
//! The cursor is with the reader, and the changes come from the effects that every copy keeps for the feed. So a primary's
//! memory for a snapshot doesn't grow with its table. If those effects are gone, or the primary has changed, the reader begins again.
//!
//! Backups store parts as they are, so this format is released with them:
//!
//! ```text
//! a record   flags │ key │ value │ [content type] │ [milliseconds left] │ hash, 7 bytes
//! a delete   flags │ key
//! ```
//!
//! Numbers have 7 bits in each byte, the lowest first. Bytes follow their length.
//!
//! | file | contents |
//! |---|---|
//! | `replay` | [`Replay`]: the records of a snapshot, each once and in their order |
//! | `entries` | [`Entries`]: keys as clients know them, from these records |

mod entries;
mod replay;

use bincode::{Decode, Encode};
pub use entries::{Contents, Entries, Entry};
pub use jumpgate_collections::{Collection, Head, LongString};
use jumpgate_types::api::Key;
use jumpgate_types::base::{Blob, ClusterId, Epoch, NodeId, Seq, limits};
use jumpgate_types::codec;
use jumpgate_types::redis::{Access, Protocol, Reply, Run, RunReplies, Step, Words};
pub use replay::{Changes, Damaged, Replay};

/// The name of the command that asks for a part. It isn't in the table of Redis' commands, so no Redis client or script can call it.
const COMMAND: &[u8] = b"jumpgate.image";
/// The size of a part while little changes.
pub const PART_BYTES: usize = 512 << 10;
/// A part that has [`PART_BYTES`] takes nothing that makes it larger than this. So it fits into a frame.
pub const PART_BYTES_MAX: usize = PART_BYTES + limits::MEMBER_BYTES_MAX;
const _: () = assert!(PART_BYTES_MAX + (256 << 10) < limits::FRAME_BYTES_MAX);

const IS_DELETE: u8 = 1;
const HAS_CONTENT_TYPE: u8 = 2;
const EXPIRES: u8 = 4;
const HASH_BYTES: usize = 7;

/// The position at which the reading of a snapshot continues.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Cursor {
    /// The primary that has begun the snapshot.
    pub primary: NodeId,
    /// That primary's epoch.
    pub epoch: Epoch,
    /// The number by which the primary knows the reader.
    pub reader: u64,
    /// The last effect that is included in the parts so far.
    pub seq: Seq,
    /// The last key of the scan so far.
    pub reached: Option<Key>,
}

/// A primary's answer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Answer {
    /// The primary's cluster.
    pub cluster: ClusterId,
    /// The number of that cluster's partitions.
    pub partitions: u16,
    /// The next part, or why there is none.
    pub progress: Progress,
}

/// A primary's result for a cursor.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Progress {
    /// A part, and the cursor for the next one.
    More(Part, Cursor),
    /// The last part, and the digest that the whole snapshot must have.
    Whole(Part, Digest),
    /// The cursor is that of another primary.
    OtherPrimary,
    /// The primary no longer has the effects after the cursor.
    Overrun,
}

/// A message of an *excerpt*: a snapshot from which a gateway has removed the keys that its client may not read. It has no cursors
/// and no digest, because those tell of all keys.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Excerpt {
    /// The first message: the cluster, and the number of its partitions.
    Of(ClusterId, u16),
    /// The next part.
    Part(Part),
    /// All parts have come.
    Whole,
    /// The reader has to begin again, for this reason.
    BrokenOff(String),
}

/// A part of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Part {
    /// Records and deletes that replace what earlier parts have. The delete of [a database](Key::all_of) or of
    /// [a collection's rows](Key::all_rows_of) removes all of that. Holds are always here, because their lists come before them.
    pub changes: Blob,
    /// The next records, in the order of their keys.
    pub scanned: Blob,
}

/// The sum of the hashes of a table's records and rows, and their number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Digest {
    /// The sum.
    pub sum: u64,
    /// The number.
    pub records: u64,
}

/// A record or a row in a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The stored bytes of its key.
    pub key: &'a [u8],
    /// Its value.
    pub value: &'a [u8],
    /// The stored bytes of its content type.
    pub content_type: Option<&'a [u8]>,
    /// The time that it had left when it was read.
    pub ttl_ms: Option<u64>,
    /// What it adds to the digest.
    pub hash: u64,
}

/// The run that asks the primary of `route` for a part: the first one, or that after `cursor`.
#[must_use]
pub fn run(route: Key, cursor: Option<&Cursor>) -> Run {
    let words: Words = [COMMAND, &encoded(&cursor)].into_iter().collect();
    Run {
        key: route,
        steps: vec![Step::Call(words.into())],
        access: Access::ALL,
        protocol: Protocol::default(),
        settled: 0,
    }
}

/// The cursor of a [`run`]; `None` for other runs.
#[must_use]
#[inline]
pub fn cursor_in(run: &Run) -> Option<Option<Cursor>> {
    let [Step::Call(call)] = &run.steps[..] else { return None };
    let mut words = call.words.iter();
    if words.next()? == COMMAND { codec::decode(words.next()?).ok() } else { None }
}

/// The encoded [`Answer`] in the replies to a [`run`]; `None` if no primary has answered.
#[must_use]
pub fn answer_in(replies: &RunReplies) -> Option<&Blob> {
    if let [Reply::Text(answer)] = &replies.replies[..] { Some(answer) } else { None }
}

/// A cursor, an answer or a part as bytes, which [`codec::decode`] reads.
///
/// # Panics
/// If it is larger than a part can be.
pub fn encoded(value: &impl Encode) -> Vec<u8> {
    let mut bytes = Vec::new();
    codec::encode_into(value, &mut bytes).expect("a part fits into a frame");
    bytes
}

impl<'a> Record<'a> {
    /// Appends it to the changes or the scanned records of a part.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.push(self.content_type.map_or(0, |_| HAS_CONTENT_TYPE) | self.ttl_ms.map_or(0, |_| EXPIRES));
        write_bytes(self.key, out);
        write_bytes(self.value, out);
        self.content_type.into_iter().for_each(|bytes| write_bytes(bytes, out));
        self.ttl_ms.into_iter().for_each(|ttl_ms| write_number(ttl_ms, out));
        out.extend_from_slice(&self.hash.to_le_bytes()[..HASH_BYTES]);
    }

    /// Appends the delete of `key` to the changes of a part.
    pub fn write_delete(key: &Key, out: &mut Vec<u8>) {
        out.push(IS_DELETE);
        write_bytes(key.as_bytes(), out);
    }

    /// Takes the first of `rest`: its key, and the record unless it is a delete. `None` if it is malformed.
    pub fn take(rest: &mut &'a [u8]) -> Option<(&'a [u8], Option<Self>)> {
        let (flags, key) = (*rest.split_off_first()?, take_bytes(rest)?);
        if flags & !(HAS_CONTENT_TYPE | EXPIRES) != 0 {
            return (flags == IS_DELETE).then_some((key, None));
        }
        let value = take_bytes(rest)?;
        let content_type = if flags & HAS_CONTENT_TYPE == 0 { None } else { Some(take_bytes(rest)?) };
        let ttl_ms = if flags & EXPIRES == 0 { None } else { Some(take_number(rest)?) };
        let mut hash = [0; 8];
        hash[..HASH_BYTES].copy_from_slice(rest.split_off(..HASH_BYTES)?);
        Some((key, Some(Self { key, value, content_type, ttl_ms, hash: u64::from_le_bytes(hash) })))
    }
}

fn write_number(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    write_number(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

fn take_number(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_number(rest)?).ok()?;
    rest.split_off(..length)
}
