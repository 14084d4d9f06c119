//! Validated keys and content types.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bincode::de::{BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Decode, Encode};
use thiserror::Error;

use super::collection::{HEAD_TYPES, LONG_STRING_TYPE};
use crate::base::{Blob, Mover, borrow_decode_bytes, decode_bytes, encode_bytes, limits};

/// A key: 1 to 1024 bytes of UTF-8, or [any bytes in a key space](Key::in_space). Clones are cheap. Keys order by their bytes.
#[derive(Clone)]
pub struct Key(Form);

/// Keys up to this length are stored inline, without an allocation or a pointer to follow. This makes a `Key` 32 bytes
/// large.
const INLINE_BYTES_MAX: usize = 30;

#[derive(Clone)]
enum Form {
    Inline {
        length: u8,
        bytes: [u8; INLINE_BYTES_MAX],
    },
    /// With a copy of the first byte, which a constant function can read.
    Shared(u8, Arc<[u8]>),
}

/// The prefix of internal keys, such as chunks of files. U+10FFFF is reserved by Unicode for programs' internal use,
/// and sorts after all other characters. Listings and the feed include such keys only if the requested prefix begins
/// with it.
pub const RESERVED: &str = "\u{10FFFF}";

/// The prefix of the records that describe uploads. Deleting a file always changes its upload's record.
pub const UPLOADS: &str = "\u{10FFFF}uploads/";

/// The prefix of the files that clients see. The chunks of a file have internal keys.
pub const FILES: &str = "files/";

/// Why bytes are no valid key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum KeyError {
    /// The key is empty.
    #[error("the key is empty; a key has 1 to 1024 bytes")]
    Empty,
    /// The key is too long.
    #[error("the key has {bytes} bytes; at most {bytes_max} are allowed")]
    TooLong {
        /// Its length.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The key is not UTF-8.
    #[error("the key is not UTF-8 (first bad byte at {at})")]
    NotUtf8 {
        /// The offset of the first invalid byte.
        at: usize,
    },
}

impl Key {
    /// Validates a key.
    ///
    /// # Errors
    /// If it is empty, too long, or not UTF-8.
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self, KeyError> {
        let bytes = bytes.as_ref();
        match bytes.len() {
            0 => return Err(KeyError::Empty),
            count if count > limits::KEY_BYTES_MAX => {
                return Err(KeyError::TooLong { bytes: count, bytes_max: limits::KEY_BYTES_MAX });
            }
            // Quicker than the check for UTF-8.
            _ if bytes.is_ascii() => return Ok(Self::of_valid(bytes)),
            _ => {}
        }
        match std::str::from_utf8(bytes) {
            Ok(_) => Ok(Self::of_valid(bytes)),
            Err(error) => Err(KeyError::NotUtf8 { at: error.valid_up_to() }),
        }
    }

    #[inline]
    pub(super) fn of_valid(valid: &[u8]) -> Self {
        let mut bytes = [0; INLINE_BYTES_MAX];
        let Some(place) = bytes.get_mut(..valid.len()) else { return Self(Form::Shared(valid[0], Arc::from(valid))) };
        place.copy_from_slice(valid);
        Self(Form::Inline { length: valid.len() as u8, bytes })
    }

    /// The key whose stored bytes are `prefix`, which isn't empty, and `name`.
    #[inline]
    pub(super) fn joined(prefix: &[u8], name: &[u8]) -> Self {
        let (mut bytes, length) = ([0; INLINE_BYTES_MAX], prefix.len() + name.len());
        if length > INLINE_BYTES_MAX {
            return Self(Form::Shared(prefix[0], prefix.iter().chain(name).copied().collect()));
        }
        bytes[..prefix.len()].copy_from_slice(prefix);
        bytes[prefix.len()..length].copy_from_slice(name);
        Self(Form::Inline { length: length as u8, bytes })
    }

    /// The same key in a new block, if `mover` wants its block to move. Short keys have none.
    pub fn moved(&self, mover: &mut Mover<'_>) -> Option<Self> {
        match &self.0 {
            Form::Inline { .. } => None,
            Form::Shared(_, bytes) => mover.should_move(&**bytes).then(|| Self::of_valid(bytes)),
        }
    }

    /// The first stored byte. Every key has one.
    #[inline]
    pub(super) const fn first_byte(&self) -> u8 {
        match &self.0 {
            Form::Inline { bytes, .. } => bytes[0],
            Form::Shared(first, _) => *first,
        }
    }

    /// Its bytes as they are stored. For text in the main key space these are its [name](Key::name).
    #[must_use]
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Form::Inline { length, bytes } => &bytes[..usize::from(*length).min(INLINE_BYTES_MAX)],
            Form::Shared(_, bytes) => bytes,
        }
    }

    /// Whether listings and the feed leave the key out unless they are asked for such keys: it is internal, or no
    /// [text of the main key space](Key::is_text).
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        self.as_bytes().starts_with(RESERVED.as_bytes()) || !self.is_text()
    }

    /// Whether a key with these bytes is internal, or that of a file.
    #[must_use]
    pub fn is_of_file(bytes: &[u8]) -> bool {
        bytes.starts_with(FILES.as_bytes()) || bytes.starts_with(RESERVED.as_bytes())
    }

    /// The text of its [name](Key::name); U+FFFD if that is no UTF-8.
    #[must_use]
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(self.name()).unwrap_or("\u{FFFD}")
    }
}

impl std::str::FromStr for Key {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        Self::new(text)
    }
}

impl std::borrow::Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl PartialEq for Key {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            // Unused bytes are zero, and whole arrays are compared without a call.
            (Form::Inline { length, bytes }, Form::Inline { length: other_length, bytes: other }) => {
                length == other_length && bytes == other
            }
            _ => self.as_bytes() == other.as_bytes(),
        }
    }
}

impl Eq for Key {}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for Key {
    #[inline]
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.as_bytes().hash(hasher);
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(self.name()) {
            Ok(text) => f.write_str(text),
            Err(_) => self.name().escape_ascii().fmt(f),
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_text() {
            true => write!(f, "{:?}", self.as_str()),
            false => write!(f, "b\"{}\"", self.as_bytes().escape_ascii()),
        }
    }
}

impl Encode for Key {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        encode_bytes(self.as_bytes(), encoder)
    }
}

impl<Context> Decode<Context> for Key {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        decode_bytes(decoder, Self::from_stored)?.ok_or(DecodeError::Other("not a key"))
    }
}

impl<'de, Context> BorrowDecode<'de, Context> for Key {
    fn borrow_decode<D: BorrowDecoder<'de, Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        borrow_decode_bytes(decoder, Self::from_stored)?.ok_or(DecodeError::Other("not a key"))
    }
}

/// Frequent types, which need no memory for each value.
const WELL_KNOWN: [&str; 11] = [
    "application/octet-stream",
    "application/x-www-form-urlencoded",
    "application/json",
    "text/plain",
    "text/plain; charset=utf-8",
    HEAD_TYPES[0],
    HEAD_TYPES[1],
    HEAD_TYPES[2],
    HEAD_TYPES[3],
    HEAD_TYPES[4],
    LONG_STRING_TYPE,
];

/// A content type: visible ASCII and spaces, at most 255 bytes. It may carry [other headers](Self::with_headers).
#[derive(Clone, PartialEq, Eq, Hash, Encode)]
pub struct ContentType(pub(super) Blob);

impl ContentType {
    /// The number of types that [`ContentType::well_known_index`] knows.
    pub const WELL_KNOWN: usize = WELL_KNOWN.len();

    /// Validates a content type; `None` if it is too long or no valid header value.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let fits = !text.is_empty() && text.len() <= limits::CONTENT_TYPE_BYTES_MAX;
        let visible = text.bytes().all(|byte| (0x20..0x7f).contains(&byte));
        (fits && visible).then(|| Self(Self::well_known(text).unwrap_or_else(|| Blob::from(text.as_bytes()))))
    }

    fn well_known(text: &str) -> Option<Blob> {
        WELL_KNOWN.iter().find(|known| **known == text).map(|known| Blob::from_static(known.as_bytes()))
    }

    /// The index of a frequent type, for [`ContentType::of_well_known`]. Valid only within one process.
    #[must_use]
    pub fn well_known_index(&self) -> Option<u8> {
        let index = WELL_KNOWN.iter().position(|known| known.as_bytes() == self.stored_bytes());
        index.and_then(|index| u8::try_from(index).ok())
    }

    /// The type with this index.
    #[must_use]
    pub fn of_well_known(index: u8) -> Option<Self> {
        WELL_KNOWN.get(usize::from(index)).map(|known| Self(Blob::from_static(known.as_bytes())))
    }

    /// The content type of a record with these bytes, headers included.
    #[must_use]
    pub fn from_stored_bytes(bytes: &[u8]) -> Option<Self> {
        // Most records have one of these, which needs no check and no memory.
        let known = WELL_KNOWN.iter().find(|known| known.as_bytes() == bytes);
        match known {
            Some(known) => Some(Self(Blob::from_static(known.as_bytes()))),
            None => Self::from_stored(std::str::from_utf8(bytes).ok()?),
        }
    }

    /// The content type of a record with this text, headers included.
    #[must_use]
    pub fn from_stored(text: &str) -> Option<Self> {
        Self::new(text).or_else(|| Self::is_with_headers(text).then(|| Self(Blob::from(text.as_bytes()))))
    }

    /// Its text; empty if only headers are kept.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let text = self.as_stored();
        text.split_once('\n').map_or(text, |(kind, _)| kind)
    }

    /// Its text with the headers as bytes. This is faster than [`Self::as_stored`], which checks the text again.
    #[must_use]
    pub fn stored_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Its text with the headers, as records have it.
    #[must_use]
    pub fn as_stored(&self) -> &str {
        std::str::from_utf8(&self.0).expect("a content type was checked to be text when it was made")
    }
}

impl fmt::Debug for ContentType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_stored())
    }
}

impl<Context> Decode<Context> for ContentType {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        decode_bytes(decoder, Self::from_stored_bytes)?.ok_or(DecodeError::Other("not a content type"))
    }
}

impl<'de, Context> BorrowDecode<'de, Context> for ContentType {
    fn borrow_decode<D: BorrowDecoder<'de, Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        borrow_decode_bytes(decoder, Self::from_stored_bytes)?.ok_or(DecodeError::Other("not a content type"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_keys_compare_and_hash_by_their_bytes() {
        let texts: Vec<String> =
            (1..2 * INLINE_BYTES_MAX).flat_map(|length| ["a".repeat(length), "a".repeat(length) + "\0"]).collect();
        let key = |text: &String| Key::new(text).expect("a key");
        for (one, other) in texts.iter().flat_map(|one| texts.iter().map(move |other| (one, other))) {
            assert_eq!((key(one).cmp(&key(other)), key(one) == key(other)), (one.cmp(other), one == other));
        }
        let set: rustc_hash::FxHashSet<Key> = texts.iter().map(key).collect();
        assert!(texts.iter().all(|text| set.get(text.as_bytes()).is_some_and(|key| key.as_str() == text)));
    }
}
