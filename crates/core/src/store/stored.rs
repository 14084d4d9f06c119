//! The memory layout of a record.
//!
//! Most values are small. If key, value and content type each had a handle and an allocation, these would take most of
//! the memory. So a small record is *packed* into one allocation:
//!
//! ```text
//!   0  version, key length      8 bytes, little-endian like the others: 53 bits and 11
//!   8  hash, type, expires      8 bytes: 56 bits, 7 and 1. The content type is 0 for none, 1 for a text that
//!                               follows, 2 and more for a well-known one
//!  16  last use                 4 bytes
//!  20  expiry time              8 bytes, if it expires
//!      type length              1 byte, if a text follows
//!      key, content type, value
//! ```
//!
//! A large value stays in the buffer in which it arrived, which it shares with the tail, the ring and the socket. A
//! record whose numbers don't fit into these bits isn't packed either; no correct node makes such a record.

use std::cmp::Ordering;
use std::fmt;
use std::hint::black_box;
use std::ops::Range;

use jumpgate_collections::{Head, RowsHead};
use jumpgate_types::api::{CollectionId, ContentType, Database, Key, KeySpace, Value};
use jumpgate_types::base::{Blob, BlobRef, Instant, Mover, Version, expiry_size, limits, touch};

use super::digest::RecordHash;
use super::record::{Parts, Record};
use super::usage::LastUse;

/// Values up to this size are packed. Copying one takes about as long as sharing it.
const PACKED_VALUE_BYTES_MAX: usize = 1024;
const HEADER_BYTES: usize = 20;
/// Where the header has the last use.
const USED: Range<usize> = 16..HEADER_BYTES;
/// The header and a short key.
const HEAD_BYTES: usize = HEADER_BYTES + 20;
const KEY_LENGTH_BITS: u32 = 11;
const FLAG_BITS: u32 = 8;
const EXPIRES: u8 = 1;
/// The content type in the flags, beside [`EXPIRES`]: a text that follows, or the first of the well-known ones.
const TYPE_FOLLOWS: u8 = 1 << 1;
const TYPE_WELL_KNOWN: u8 = 2 << 1;

const _: () = assert!(limits::KEY_BYTES_MAX < 1 << KEY_LENGTH_BITS);
const _: () = assert!(ContentType::WELL_KNOWN < 126);

/// About what the allocator needs for each allocation, including rounding.
const PIECE_BYTES: usize = 16;
/// A place in the table's index: 16 bytes and a short hash in leaves that are nine tenths full, and the leaf's overhead.
const PLACE_BYTES: usize = 24;

/// The accounted size of a small record without a deadline, beyond its key, its value and its content type unless that
/// is a well-known one.
pub const RECORD_OVERHEAD_BYTES: usize = HEADER_BYTES + PIECE_BYTES + PLACE_BYTES;

/// A key, its record, and the hash of the record when it was stored. Ordered by key.
#[derive(Clone)]
pub struct Stored(Form);

#[derive(Clone)]
enum Form {
    Packed(Box<[u8]>),
    Shared(Box<Shared>),
}

#[derive(Clone)]
struct Shared {
    key: Key,
    record: Record,
    hash: RecordHash,
    used: LastUse,
}

#[cold]
fn damaged_key(bytes: &[u8]) -> Key {
    let readable = String::from_utf8_lossy(bytes);
    Key::new(readable.as_bytes()).unwrap_or_else(|_| Key::new("damaged").expect("it is a key"))
}

impl Stored {
    /// The record of `key`, with its hash.
    #[must_use]
    pub fn new(key: &Key, record: Record) -> Self {
        let hash = RecordHash::of(key, &record);
        Self::with_hash(key, record, hash)
    }

    /// The record of `key` under a hash from another copy.
    #[must_use]
    pub fn with_hash(key: &Key, record: Record, hash: RecordHash) -> Self {
        match Packing::of(key.as_bytes(), record.as_parts(), hash) {
            Some(packing) => Self(Form::Packed(packing.to_box())),
            None => Self::shared(key, record, hash),
        }
    }

    fn shared(key: &Key, record: Record, hash: RecordHash) -> Self {
        let used = LastUse::at(record.version.0);
        Self(Form::Shared(Box::new(Shared { key: key.clone(), record, hash, used })))
    }

    /// The record of `key` from borrowed parts. Only a large value is shared, so most records cost one allocation.
    pub(super) fn of_parts(key: &Key, parts: Parts<'_>, hash: RecordHash) -> Self {
        match Packing::of(key.as_bytes(), parts, hash) {
            Some(packing) => Self(Form::Packed(packing.to_box())),
            None => Self::shared(key, parts.to_record(), hash),
        }
    }

    /// Replaces the record by another one of the same key, in place if both pack to the same size.
    pub(super) fn replace(&mut self, key: &Key, parts: Parts<'_>, hash: RecordHash) {
        if let Form::Packed(bytes) = &mut self.0
            && let Some(packing) = Packing::of(key.as_bytes(), parts, hash)
            && packing.len() == bytes.len()
        {
            packing.write(bytes);
        } else {
            *self = Self::of_parts(key, parts, hash);
        }
    }

    /// Writes a new value and version over a small record that is the same otherwise and never expires. Returns the hash
    /// that it had; `None` if it needs [`Stored::replace`].
    #[inline]
    pub(super) fn overwrite(&mut self, parts: Parts<'_>, hash: RecordHash) -> Option<RecordHash> {
        let Form::Packed(bytes) = &mut self.0 else { return None };
        let (header, rest) = bytes.split_first_chunk_mut::<HEADER_BYTES>()?;
        let (flags, key_length, before) = (flags(header), key_length(header), number(&header[8..]));
        let is_alike = parts.expires_at.is_none() && flags != TYPE_FOLLOWS && flags == kind_of(parts.content_type);
        let value = rest.get_mut(key_length..).filter(|value| is_alike && value.len() == parts.value.len())?;
        *header = header_of(parts.version, key_length, hash, flags)?;
        value.copy_from_slice(parts.value);
        Some(RecordHash(before >> FLAG_BITS))
    }

    /// Passes its blocks to `mover`.
    pub(super) fn defragment(&mut self, mover: &mut Mover<'_>) {
        match &mut self.0 {
            Form::Packed(bytes) if mover.should_move(&**bytes) => *bytes = Box::from(&**bytes),
            Form::Packed(_) => {}
            Form::Shared(shared) => {
                mover.visit_blob(&mut shared.record.value);
                if let Some(key) = shared.key.moved(mover) {
                    shared.key = key;
                }
                if mover.should_move(&**shared) {
                    // A clone of the value would allocate a counter.
                    let value = std::mem::take(&mut shared.record.value);
                    let mut moved = Box::clone(shared);
                    moved.record.value = value;
                    *shared = moved;
                }
            }
        }
    }

    /// The bytes of the key.
    #[must_use]
    #[inline]
    pub fn key_bytes(&self) -> &[u8] {
        match &self.0 {
            Form::Packed(bytes) => &bytes[key_start(bytes)..key_end(bytes)],
            Form::Shared(shared) => shared.key.as_bytes(),
        }
    }

    /// The key. If damaged memory has made it invalid, a readable substitute.
    #[must_use]
    pub fn key(&self) -> Key {
        match &self.0 {
            Form::Packed(_) => Key::from_stored(self.key_bytes()).unwrap_or_else(|| damaged_key(self.key_bytes())),
            Form::Shared(shared) => shared.key.clone(),
        }
    }

    /// The bytes of the value.
    #[must_use]
    #[inline]
    pub fn value(&self) -> &[u8] {
        match &self.0 {
            Form::Packed(bytes) => &bytes[key_end(bytes) + kind_length(bytes)..],
            Form::Shared(shared) => &shared.record.value,
        }
    }

    /// The value, for a reader that copies or shares it.
    #[inline]
    pub(crate) fn as_blob(&self) -> BlobRef<'_> {
        match &self.0 {
            Form::Packed(_) => BlobRef::Packed(self.value()),
            Form::Shared(shared) => BlobRef::Shared(&shared.record.value),
        }
    }

    /// The value as an owned blob: copied if the record is packed, else shared.
    #[must_use]
    #[inline]
    pub fn to_blob(&self) -> Blob {
        match &self.0 {
            Form::Packed(_) => Blob::from(self.value()),
            Form::Shared(shared) => shared.record.value.clone(),
        }
    }

    /// The version.
    #[must_use]
    #[inline]
    pub fn version(&self) -> Version {
        match &self.0 {
            Form::Packed(bytes) => Version(number(bytes) >> KEY_LENGTH_BITS),
            Form::Shared(shared) => shared.record.version,
        }
    }

    /// The hash of the record when it was stored.
    #[must_use]
    pub fn hash(&self) -> RecordHash {
        match &self.0 {
            Form::Packed(bytes) => RecordHash(number(&bytes[8..]) >> FLAG_BITS),
            Form::Shared(shared) => shared.hash,
        }
    }

    /// When it was written or last noted as used.
    #[must_use]
    pub fn used(&self) -> LastUse {
        match &self.0 {
            Form::Packed(bytes) => {
                let mut used = [0; 4];
                used.copy_from_slice(&bytes[USED]);
                LastUse(u32::from_le_bytes(used))
            }
            Form::Shared(shared) => shared.used,
        }
    }

    /// Notes a use.
    pub(super) fn set_used(&mut self, used: LastUse) {
        match &mut self.0 {
            Form::Packed(bytes) => bytes[USED].copy_from_slice(&used.0.to_le_bytes()),
            Form::Shared(shared) => shared.used = used,
        }
    }

    /// When it expires, on this replica's own clock.
    #[must_use]
    #[inline]
    pub fn expires_at(&self) -> Option<Instant> {
        match &self.0 {
            Form::Packed(bytes) => (flags(bytes) & EXPIRES != 0).then(|| Instant(number(&bytes[HEADER_BYTES..]))),
            Form::Shared(shared) => shared.record.expires_at,
        }
    }

    /// Whether it has a content type.
    #[inline]
    pub(crate) fn has_content_type(&self) -> bool {
        match &self.0 {
            Form::Packed(bytes) => kind(bytes) != 0,
            Form::Shared(shared) => shared.record.content_type.is_some(),
        }
    }

    /// The content type.
    #[must_use]
    #[inline]
    pub fn content_type(&self) -> Option<ContentType> {
        match &self.0 {
            Form::Packed(bytes) => match kind(bytes) {
                0 => None,
                TYPE_FOLLOWS => {
                    let text = &bytes[key_end(bytes)..key_end(bytes) + kind_length(bytes)];
                    ContentType::from_stored(std::str::from_utf8(text).ok()?)
                }
                well_known => ContentType::of_well_known((well_known - TYPE_WELL_KNOWN) >> 1),
            },
            Form::Shared(shared) => shared.record.content_type.clone(),
        }
    }

    /// The rows that it names, if it is the head of a large collection.
    #[must_use]
    pub fn rows(&self) -> Option<(CollectionId, RowsHead)> {
        let space = Database::of_stored(self.key_bytes()).map_or(KeySpace::Main, KeySpace::Database);
        Head(self.value()).rows().and_then(|_| Head::rows_of(space, self.content_type().as_ref(), self.value()))
    }

    /// The time of day at which its first field expires, if it is the head of a hash with such fields.
    #[must_use]
    #[inline]
    pub fn field_deadline(&self) -> Option<u64> {
        Head(self.value()).earliest_deadline().filter(|_| self.rows().is_some())
    }

    /// The accounted size of these rows; 0 without.
    #[must_use]
    pub fn row_bytes(&self) -> usize {
        self.rows().map_or(0, |(_, rows)| rows.bytes as usize)
    }

    /// Whether it has expired.
    #[must_use]
    pub fn is_expired(&self, now: Instant) -> bool {
        self.expires_at().is_some_and(|deadline| deadline <= now)
    }

    /// The milliseconds left, rounded up so that no copy drops it early.
    #[must_use]
    #[inline]
    pub fn ttl_ms(&self, now: Instant) -> Option<u64> {
        Some(self.expires_at()?.ttl_ms(now))
    }

    /// Reads some bytes, which brings a small record into the processor's cache.
    pub(super) fn touch(&self) {
        if let Form::Packed(bytes) = &self.0 {
            black_box(touch(bytes));
        }
    }

    /// The first bytes of a small record, including a short key. This doesn't read them yet.
    #[inline]
    pub(super) fn head(&self) -> Option<&[u8]> {
        match &self.0 {
            Form::Packed(bytes) => Some(&bytes[..bytes.len().min(HEAD_BYTES)]),
            Form::Shared(_) => None,
        }
    }

    /// The current hash. It differs from [`Stored::hash`] if bits have flipped.
    #[must_use]
    pub fn rehash(&self) -> RecordHash {
        let content_type = self.content_type();
        let content_type = content_type.as_ref().map(ContentType::stored_bytes);
        let expires = self.expires_at().is_some();
        RecordHash::of_parts(self.key_bytes(), self.value(), content_type, self.version(), expires)
    }

    /// Whether the record is unchanged since it was stored.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.rehash() == self.hash()
    }

    /// The value as clients see it.
    #[must_use]
    #[inline]
    pub fn to_value(&self, now: Instant, stale: bool) -> Value {
        Value {
            bytes: self.to_blob(),
            version: self.version(),
            content_type: self.content_type(),
            expires_in_ms: self.ttl_ms(now),
            stale,
            degraded: false,
        }
    }

    /// The record without its key and hash.
    #[must_use]
    pub fn to_record(&self) -> Record {
        Record {
            value: self.to_blob(),
            content_type: self.content_type(),
            version: self.version(),
            expires_at: self.expires_at(),
        }
    }

    /// The accounted size: about the memory that it takes, including its places in the indices. In a cluster of an
    /// earlier level a table [accounts more](super::Table::bytes_of) for a deadline.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let deadline = if self.expires_at().is_some() { self.key_bytes().len() + expiry_size::PLACE_BYTES } else { 0 };
        let pieces = match &self.0 {
            Form::Packed(bytes) => bytes.len() + PIECE_BYTES,
            Form::Shared(shared) => {
                let kind =
                    shared.record.content_type.as_ref().map_or(0, |kind| kind.stored_bytes().len() + PIECE_BYTES);
                size_of::<Shared>() + shared.key.as_bytes().len() + shared.record.value.len() + kind + 3 * PIECE_BYTES
            }
        };
        PLACE_BYTES + pieces + deadline
    }

    /// The same record with a flipped bit in its value, for tests; `Err` if the value is empty.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn rotten(mut self) -> Result<Self, Self> {
        if self.value().is_empty() {
            return Err(self);
        }
        let length = self.value().len();
        match &mut self.0 {
            Form::Packed(bytes) => {
                let first = bytes.len() - length;
                bytes[first] ^= 1;
            }
            Form::Shared(shared) => {
                let mut bytes = shared.record.value.to_vec();
                bytes[0] ^= 1;
                shared.record.value = Blob::from(bytes);
            }
        }
        Ok(self)
    }

    /// The same record with a flipped bit in its hash, for tests.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn with_rotten_hash(mut self) -> Self {
        match &mut self.0 {
            Form::Packed(bytes) => bytes[9] ^= 1,
            Form::Shared(shared) => shared.hash.0 ^= 1,
        }
        self
    }
}

/// The parts of a packed record, in their order.
struct Packing<'a> {
    /// The fields of fixed size.
    head: [u8; HEADER_BYTES + 9],
    head_length: usize,
    key: &'a [u8],
    kind: &'a [u8],
    value: &'a [u8],
}

impl<'a> Packing<'a> {
    /// `None` if the record can't be packed.
    #[inline]
    fn of(key: &'a [u8], parts: Parts<'a>, hash: RecordHash) -> Option<Self> {
        let Parts { value, content_type, version, expires_at } = parts;
        if value.len() > PACKED_VALUE_BYTES_MAX || key.len() >= 1 << KEY_LENGTH_BITS {
            return None;
        }
        let kind = kind_of(content_type);
        let kind_text = content_type.filter(|_| kind == TYPE_FOLLOWS).map_or(&[][..], ContentType::stored_bytes);
        let kind_length = u8::try_from(kind_text.len()).ok()?;
        let flags = kind | if expires_at.is_some() { EXPIRES } else { 0 };
        let mut head = [0; HEADER_BYTES + 9];
        head[..HEADER_BYTES].copy_from_slice(&header_of(version, key.len(), hash, flags)?);
        let mut head_length = HEADER_BYTES;
        if let Some(deadline) = expires_at {
            head[HEADER_BYTES..HEADER_BYTES + 8].copy_from_slice(&deadline.0.to_le_bytes());
            head_length += 8;
        }
        if kind == TYPE_FOLLOWS {
            head[head_length] = kind_length;
            head_length += 1;
        }
        Some(Self { head, head_length, key, kind: kind_text, value })
    }

    #[inline]
    fn len(&self) -> usize {
        self.head_length + self.key.len() + self.kind.len() + self.value.len()
    }

    fn pieces(&self) -> [&[u8]; 4] {
        [&self.head[..self.head_length], self.key, self.kind, self.value]
    }

    /// Allocates once, with the exact size.
    fn to_box(&self) -> Box<[u8]> {
        let mut bytes = Vec::with_capacity(self.len());
        self.pieces().into_iter().for_each(|piece| bytes.extend_from_slice(piece));
        bytes.into_boxed_slice()
    }

    /// Writes it over a record of the same length.
    fn write(&self, bytes: &mut [u8]) {
        let mut rest = bytes;
        for piece in self.pieces() {
            let (place, after) = rest.split_at_mut(piece.len());
            place.copy_from_slice(piece);
            rest = after;
        }
    }
}

/// The header of a packed record; `None` if the numbers don't fit into it.
#[inline]
fn header_of(version: Version, key_length: usize, hash: RecordHash, flags: u8) -> Option<[u8; HEADER_BYTES]> {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(&(version.0 << KEY_LENGTH_BITS | key_length as u64).to_le_bytes());
    header[8..16].copy_from_slice(&(hash.0 << FLAG_BITS | u64::from(flags)).to_le_bytes());
    header[USED].copy_from_slice(&LastUse::at(version.0).0.to_le_bytes());
    (version.0 >> (u64::BITS - KEY_LENGTH_BITS) == 0 && hash.0 >> (u64::BITS - FLAG_BITS) == 0).then_some(header)
}

/// The flag bits for a content type.
#[inline]
fn kind_of(content_type: Option<&ContentType>) -> u8 {
    content_type.map_or(0, |kind| kind.well_known_index().map_or(TYPE_FOLLOWS, |index| TYPE_WELL_KNOWN + (index << 1)))
}

/// Where the key of a packed record begins: after the header, the deadline and the length of its type.
#[inline]
fn key_start(bytes: &[u8]) -> usize {
    HEADER_BYTES + 8 * usize::from(flags(bytes) & EXPIRES) + usize::from(kind(bytes) == TYPE_FOLLOWS)
}

#[inline]
fn key_length(bytes: &[u8]) -> usize {
    number(bytes) as usize & ((1 << KEY_LENGTH_BITS) - 1)
}

/// Where the key ends, and the content type or the value begins.
#[inline]
fn key_end(bytes: &[u8]) -> usize {
    key_start(bytes) + key_length(bytes)
}

#[inline]
fn kind_length(bytes: &[u8]) -> usize {
    if kind(bytes) == TYPE_FOLLOWS { usize::from(bytes[key_start(bytes) - 1]) } else { 0 }
}

#[inline]
fn flags(bytes: &[u8]) -> u8 {
    bytes[8]
}

/// The content type: 0, [`TYPE_FOLLOWS`], or [`TYPE_WELL_KNOWN`] and more.
#[inline]
fn kind(bytes: &[u8]) -> u8 {
    flags(bytes) & !EXPIRES
}

/// The first eight bytes as a number.
#[inline]
fn number(bytes: &[u8]) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[..8]);
    u64::from_le_bytes(number)
}

impl Ord for Stored {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key_bytes().cmp(other.key_bytes())
    }
}

impl PartialOrd for Stored {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Stored {
    /// Compares keys only, like [`Ord`].
    fn eq(&self, other: &Self) -> bool {
        self.key_bytes() == other.key_bytes()
    }
}

impl Eq for Stored {}

impl fmt::Debug for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Stored").field(&self.key()).field(&self.to_record()).field(&self.hash()).finish()
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Level;

    use super::*;

    fn records() -> Vec<(Key, Record)> {
        let kinds = ["application/json", "image/x-of-our-own"].map(ContentType::new);
        assert!(kinds.iter().all(Option::is_some));
        let values = [0, 1, 128, PACKED_VALUE_BYTES_MAX, PACKED_VALUE_BYTES_MAX + 1, 100_000];
        let mut records = Vec::new();
        for name in ["k", "Grüße/1", &"n".repeat(1024)] {
            for content_type in [None].into_iter().chain(kinds.clone()) {
                for expires_at in [None, Some(Instant(77)), Some(Instant::FAR)] {
                    for length in values {
                        let value = Blob::from((0..length).map(|nth| nth as u8).collect::<Vec<_>>());
                        let version = Version(records.len() as u64 + 1);
                        let content_type = content_type.clone();
                        let key = name.parse().expect("a key");
                        records.push((key, Record { value, content_type, version, expires_at }));
                    }
                }
            }
        }
        records
    }

    #[test]
    fn a_stored_record_returns_all_its_fields() {
        for (key, record) in records() {
            let stored = Stored::new(&key, record.clone());
            assert_eq!((stored.key(), stored.to_record()), (key.clone(), record.clone()));
            assert_eq!((stored.key_bytes(), stored.value()), (key.as_bytes(), &record.value[..]));
            assert_eq!((stored.hash(), stored.is_sound()), (RecordHash::of(&key, &record), true));
            let other = Stored::with_hash(&key, record, RecordHash(7));
            assert_eq!((other.hash(), other.rehash(), other.is_sound()), (RecordHash(7), stored.hash(), false));
        }
    }

    #[test]
    fn a_small_record_is_one_piece_of_memory_and_a_handle_of_two_words() {
        assert_eq!(size_of::<Stored>(), 16);
        let key: Key = "0123456789abcdef".parse().expect("a key");
        let of = |expires_at, content_type: Option<&str>| {
            let (value, content_type) = (Blob::from(vec![7; 128]), content_type.and_then(ContentType::new));
            Stored::new(&key, Record { value, content_type, version: Version(1), expires_at })
        };
        let plain = of(None, None).bytes();
        assert_eq!(plain, 16 + 128 + RECORD_OVERHEAD_BYTES);
        assert!(plain * 10 <= (16 + 128) * 16, "{plain} bytes are more than 1.6 times what is stored");
        assert_eq!(of(None, Some("application/json")).bytes(), plain, "a common type takes no room");
        assert_eq!(of(None, Some("x/y")).bytes(), plain + 4);
        assert_eq!(of(Some(Instant(1)), None).bytes(), plain + expiry_size::added_bytes(Level::NEWEST, 16));
    }

    /// A hash from another node may be wrong.
    #[test]
    fn numbers_that_are_too_large_to_be_packed_are_kept_all_the_same() {
        let key: Key = "k".parse().expect("a key");
        for number in [1 << 53, 1 << 56, u64::MAX] {
            let record =
                Record { value: Blob::from(vec![7]), content_type: None, version: Version(number), expires_at: None };
            let stored = Stored::with_hash(&key, record, RecordHash(number));
            assert_eq!((stored.version(), stored.hash()), (Version(number), RecordHash(number)));
        }
        assert_eq!(RecordHash::of_parts(b"k", b"v", None, Version(1), false).0 >> 56, 0);
    }

    #[test]
    fn a_large_value_is_shared() {
        let key: Key = "k".parse().expect("a key");
        let value = Blob::from(vec![7; PACKED_VALUE_BYTES_MAX + 1]);
        let record = Record { value: value.clone(), content_type: None, version: Version(1), expires_at: None };
        let stored = Stored::new(&key, record);
        assert_eq!(stored.to_blob().as_ptr(), value.as_ptr());
        assert_eq!(stored.to_value(Instant::ZERO, false).bytes.as_ptr(), value.as_ptr());
    }
}
