//! Strings in a draft, whether they are whole records or [long](LongString).
//!
//! A large string is cut into pieces when a part of it is changed, when its expiry is renewed, or when it is too large for a record.
//! It stays in pieces until it is replaced. A string with a content type stays whole, because a head has no room for that.

use std::ops::Range;

use jumpgate_collections::LongString;
use jumpgate_types::api::string_parts::Piece;
use jumpgate_types::api::{ContentType, Key};
use jumpgate_types::base::{Blob, Feature};
use jumpgate_types::redis::{Failure, Reply};

use super::{Draft, Entry};
use crate::edit::{DIGEST_DIGITS, Edit, Record, State, StringEdit, string};

impl Draft<'_> {
    /// The length of the string of `key`. It counts as a hit or a miss.
    pub(crate) fn string_length(&mut self, key: &Key) -> Result<Option<usize>, Failure> {
        let found = self.read(key)?.map(|record| (record.kind(), record.string_bytes()));
        self.count_lookup(found.is_some());
        if let Some((Some(_), _)) = found { Err(Failure::wrong_type()) } else { Ok(found.map(|(_, length)| length)) }
    }

    /// The whole string of `key`. It counts as a hit or a miss. While the caller holds the result, a write has to copy the string.
    pub(crate) fn string(&mut self, key: &Key) -> Result<Option<Blob>, Failure> {
        self.string_length(key)?.map(|length| self.string_part(key, 0..length)).transpose()
    }

    /// The bytes in `range` of a key that holds no collection, as far as there are any.
    pub(crate) fn string_part(&mut self, key: &Key, range: Range<usize>) -> Result<Blob, Failure> {
        let Some(long) = self.long_string(key)? else {
            let value = self.read(key)?.map(|record| &record.value.0);
            let part = value.map(|value| value.slice(range.start.min(value.len())..range.end.min(value.len())));
            return Ok(Blob(part.unwrap_or_default()));
        };
        self.spend(0, range.end.min(long.len()).saturating_sub(range.start))?;
        Ok(long.part(range).into())
    }

    /// The string of `key`, if it is a long one.
    pub(crate) fn long_string(&mut self, key: &Key) -> Result<Option<LongString>, Failure> {
        if !self.read(key)?.is_some_and(Record::is_long_string) {
            return Ok(None);
        }
        Ok(self.members(key)?.and_then(LongString::of))
    }

    /// Gives a string or a missing key another value. Its expiry and content type stay. It spends the value's memory.
    pub(crate) fn put_string(&mut self, key: &Key, value: Blob) -> Result<(), Failure> {
        self.check_string(value.len())?;
        let (content_type, ttl) = match self.read(key)? {
            Some(record) if record.kind().is_some() => return Err(Failure::wrong_type()),
            Some(record) => (record.content_type.clone().filter(|kind| !kind.is_long_string()), record.ttl),
            None => (None, None),
        };
        self.replace(key, value.len(), |entry| entry.state.put(Some(Record { value, content_type, ttl })))
    }

    /// Replaces whatever `key` holds by a string without expiry.
    pub(crate) fn store_string(
        &mut self,
        key: &Key,
        value: Blob,
        content_type: Option<ContentType>,
    ) -> Result<(), Failure> {
        let bytes_max = if content_type.is_some() { self.environment.value_bytes_max } else { self.string_bytes_max() };
        super::refuse_above(bytes_max, value.len())?;
        self.replace(key, value.len(), |entry| {
            entry.collection = None;
            entry.state.put(Some(Record { value, content_type, ttl: None }));
        })
    }

    /// Adds `pieces` to the long string of `key`, which has this `length`. With the length 0 they replace whatever `key` holds.
    pub(crate) fn append_pieces(&mut self, key: &Key, mut length: usize, pieces: &[Piece]) -> Result<(), Failure> {
        let mut long = match length {
            0 => LongString::new(&Blob::default()),
            _ => self.long_string(key)?.ok_or_else(Failure::wrong_type)?,
        };
        for Piece { zeros, value } in pieces {
            let at = length + *zeros as usize;
            length = at + value.len();
            self.check_string(length)?;
            self.spend(1 + value.len() / 1024, 0)?;
            long.write(at, value);
        }
        self.adopt_any(key, long.into_collection())
    }

    /// Prepares the comparison of `digest` with that of `key`. As in Redis, its length matters only if there is a string.
    #[cold]
    pub(super) fn check_digest(&mut self, key: &Key, digest: &[u8]) -> Result<(), Failure> {
        self.check_command("ifdeq or ifdne", Feature::Redis8Options.level())?;
        match self.read(key)?.filter(|record| record.kind().is_none()).map(Record::string_bytes) {
            Some(_) if digest.len() != DIGEST_DIGITS => {
                Err(Failure::generic(format!("must be exactly {DIGEST_DIGITS} hexadecimal characters")))
            }
            bytes => self.spend(bytes.unwrap_or(0) / 1024, 0),
        }
    }

    /// Refuses a string of `bytes` if that is too large.
    pub(crate) fn check_string(&self, bytes: usize) -> Result<(), Failure> {
        super::refuse_above(self.string_bytes_max(), bytes)
    }

    pub(super) fn string_bytes_max(&self) -> usize {
        if self.is_hidden() { self.context().value_bytes_max } else { self.environment.string_bytes_max }
    }

    pub(super) fn may_cut_strings(&self) -> bool {
        self.environment.level.has(Feature::LongStrings)
            && self.environment.collection_number.is_some()
            && !self.is_hidden()
    }

    /// Applies `edit` if the string of `key` is long, or becomes so. Otherwise it does nothing.
    pub(super) fn maybe_edit_long(&mut self, key: &Key, edit: &Edit) -> Result<Option<Reply>, Failure> {
        let record = self.entries[key].state.record.as_ref();
        let length = record.map_or(0, Record::string_bytes);
        let is_long = record.is_some_and(Record::is_long_string);
        let may_become_long = record.is_none_or(|record| record.content_type.is_none()) && self.may_cut_strings();
        let written = match edit {
            Edit::String(StringEdit::Append(more)) => Some((length, more)),
            Edit::String(StringEdit::SetRange(at, new)) => Some((*at, new)),
            _ => None,
        };
        Ok(Some(match (edit, written) {
            (_, Some((_, new))) if new.is_empty() && is_long => Reply::number(length),
            (_, Some((at, new))) if !new.is_empty() => {
                let length = length.max(at.saturating_add(new.len()));
                let whole_bytes_max = LongString::whole_bytes_max().min(self.environment.value_bytes_max);
                if !(is_long || may_become_long && length > whole_bytes_max) {
                    return Ok(None);
                }
                match string::check_length(length, self.string_bytes_max()) {
                    Ok(()) => self.write_long(key, at, new).map(|()| Reply::number(length))?,
                    Err(failure) => failure.into(),
                }
            }
            _ if !is_long || !edit.needs_string() => return Ok(None),
            (Edit::String(StringEdit::StrLen), _) => Reply::number(length),
            (Edit::String(StringEdit::GetRange(first, last)), _) => {
                Reply::Text(self.string_part(key, string::part(*first, *last, length))?)
            }
            _ => self.edit_as_whole(key, edit, length)?,
        }))
    }

    fn write_long(&mut self, key: &Key, at: usize, bytes: &[u8]) -> Result<(), Failure> {
        self.check_may_write()?;
        let mut long = match self.long_string(key)? {
            Some(long) => long,
            None => {
                let whole = self.string_part(key, 0..usize::MAX)?;
                self.spend(whole.len() / 1024, 0)?;
                LongString::new(&whole)
            }
        };
        self.spend(bytes.len() / 1024, 0)?;
        long.write(at, bytes);
        self.adopt_any(key, long.into_collection())
    }

    /// Applies `edit` to a copy of the whole string. Only a new value replaces the pieces.
    fn edit_as_whole(&mut self, key: &Key, edit: &Edit, length: usize) -> Result<Reply, Failure> {
        let value = self.string_part(key, 0..length)?;
        let ttl = self.read(key)?.and_then(|record| record.ttl);
        let mut whole = State::of(Some(Record { value, content_type: None, ttl }));
        let reply = edit.apply(&mut whole, self.context());
        if whole.is_changed {
            let bytes = edit.value().map_or(0, |value| value.len());
            self.replace(key, bytes, |entry| match whole.record {
                Some(Record { ttl, .. }) if !whole.has_new_value => entry.state.set_ttl(ttl),
                record => entry.state.put(record),
            })?;
        }
        Ok(reply)
    }
}

impl Entry {
    /// Whether only an expiry was replaced by another. That usually happens again, and a long string then sends only its head.
    pub(super) fn is_renewed(&self) -> bool {
        !self.state.has_new_value && self.state.before.is_some() && self.has_deadline()
    }

    /// Cuts a string into pieces if it has more than `bytes_max`.
    pub(super) fn cut_above(&mut self, bytes_max: usize) {
        let is_large = |record: &&mut Record| record.content_type.is_none() && record.value.len() > bytes_max;
        if let Some(record) = self.state.record.as_mut().filter(is_large) {
            let pieces = LongString::new(&record.value).into_collection();
            record.content_type = Some(pieces.content_type());
            self.collection = Some(Box::new(pieces));
        }
    }
}
