//! The arguments of a command, as ranges of the buffer in which it has arrived.

use std::ops::Range;

use bytes::Bytes;
use jumpgate_types::api::{Key, KeyError, KeySpace};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Failure, Words};

use crate::number;

/// Values of at least this size may share the buffer.
const SHARED_BYTES_MIN: usize = 32 << 10;
/// Such a value shares the buffer if at most this fraction of the buffer isn't the value.
const UNUSED_PART_MAX: usize = 8;

/// The arguments of a command. The first is its name.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    bytes: &'a [u8],
    ranges: &'a [Range<u32>],
    /// The same bytes, if a value may share their memory.
    shared: Option<&'a Bytes>,
    /// The key space of the keys that it names.
    pub space: KeySpace,
}

impl<'a> Args<'a> {
    /// These ranges of `bytes`. Parsing copies the values.
    #[must_use]
    pub const fn new(bytes: &'a [u8], ranges: &'a [Range<u32>]) -> Self {
        Self { bytes, ranges, shared: None, space: KeySpace::Main }
    }

    /// These ranges of `bytes`. A value that fills most of them keeps their memory instead of a copy.
    #[must_use]
    pub fn shared(bytes: &'a Bytes, ranges: &'a [Range<u32>]) -> Self {
        Self { bytes, ranges, shared: Some(bytes), space: KeySpace::Main }
    }

    /// The arguments in `words`.
    #[must_use]
    #[inline]
    pub fn of(words: &'a Words, space: KeySpace) -> Self {
        Self { space, ..Self::shared(&words.bytes().0, words.ranges()) }
    }

    /// The same arguments, with their keys in `space`.
    #[must_use]
    pub const fn in_space(self, space: KeySpace) -> Self {
        Self { space, ..self }
    }

    /// The same arguments in a buffer of their own, unless they may share theirs.
    #[must_use]
    #[inline]
    pub fn to_words(self) -> Words {
        let end = self.range(self.count().saturating_sub(1)).end;
        let copy = || Blob::from(self.bytes.get(..end).unwrap_or_default());
        Words::new(self.shared.map_or_else(copy, |all| Blob(all.clone())), self.ranges)
    }

    /// Whether an argument is `word`, in any case.
    #[must_use]
    #[inline]
    pub fn is(self, nth: usize, word: &str) -> bool {
        self.get(nth).eq_ignore_ascii_case(word.as_bytes())
    }

    /// The number of arguments, with the name.
    #[must_use]
    pub const fn count(self) -> usize {
        self.ranges.len()
    }

    /// An argument; empty if it is missing.
    #[must_use]
    #[inline]
    pub fn get(self, nth: usize) -> &'a [u8] {
        self.bytes.get(self.range(nth)).unwrap_or_default()
    }

    /// The command that follows this one's name.
    pub(crate) fn without_name(self) -> Self {
        Self { ranges: self.ranges.get(1..).unwrap_or_default(), ..self }
    }

    /// The arguments from `nth` on.
    pub fn iter_from(self, nth: usize) -> impl Iterator<Item = &'a [u8]> {
        (nth..self.count()).map(move |nth| self.get(nth))
    }

    #[inline]
    fn range(self, nth: usize) -> Range<usize> {
        self.ranges.get(nth).map_or(0..0, |range| range.start as usize..range.end as usize)
    }

    pub(crate) fn upper(self, nth: usize) -> Vec<u8> {
        self.get(nth).to_ascii_uppercase()
    }

    #[inline]
    pub(crate) fn key(self, nth: usize) -> Result<Key, Failure> {
        Key::in_space(self.space, self.get(nth)).map_err(bad_key)
    }

    /// An argument as a value, which shares the buffer if it fills most of it.
    #[must_use]
    pub fn value(self, nth: usize) -> Blob {
        let value = self.get(nth);
        match self.shared.filter(|_| value.len() >= SHARED_BYTES_MIN) {
            Some(all) if all.len() - value.len() <= all.len() / UNUSED_PART_MAX => Blob(all.slice(self.range(nth))),
            _ => Blob::from(value),
        }
    }

    pub(crate) fn integer(self, nth: usize) -> Result<i64, Failure> {
        number::integer(self.get(nth)).ok_or_else(number::no_integer)
    }

    /// An integer that is at least `least`. Anything else gets `error`.
    pub(crate) fn at_least(self, nth: usize, least: usize, error: &'static str) -> Result<usize, Failure> {
        let number = self.integer(nth).ok().and_then(|number| usize::try_from(number).ok());
        number.filter(|number| *number >= least).ok_or_else(|| Failure::generic(error))
    }

    /// The position after the keys and values that the first argument counts.
    pub(crate) fn end_of_pairs(self) -> Result<usize, Failure> {
        let end = self.at_least(1, 1, "invalid numkeys value")?.saturating_mul(2).saturating_add(2);
        if end > self.count() { Err(Failure::generic("wrong number of key-value pairs")) } else { Ok(end) }
    }

    /// An integer whose sign has a meaning of its own, so that it must have a negation.
    pub(crate) fn directed(self, nth: usize) -> Result<i64, Failure> {
        let error =
            || Failure::generic(format!("value is out of range, value must between {} and {}", -i64::MAX, i64::MAX));
        Some(self.integer(nth)?).filter(|number| *number != i64::MIN).ok_or_else(error)
    }

    /// The count that may follow the key of a pop, as its last argument.
    pub(crate) fn pop_count(self) -> Result<Option<usize>, Failure> {
        match self.count() {
            2 => Ok(None),
            3 => self.at_least(2, 0, "value is out of range, must be positive").map(Some),
            _ => Err(Failure::syntax()),
        }
    }

    pub(crate) fn text(self, nth: usize) -> String {
        String::from_utf8_lossy(self.get(nth)).into_owned()
    }
}

#[cold]
fn bad_key(error: KeyError) -> Failure {
    Failure::generic(error.to_string())
}
