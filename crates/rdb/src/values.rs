//! The value of a key in an RDB file. Each type has several encodings, and each of these has a number.

use jumpgate_types::api::CollectionKind::{self, Hash, List, Set, SortedSet};
use jumpgate_types::api::members::Member;

use crate::file::RdbFile;
use crate::packed::{self, Items};
use crate::scanner::Flaw;
use crate::{Expiry, Found};

pub(crate) const STRING: u8 = 0;
pub(crate) const LIST: u8 = 1;
pub(crate) const SET: u8 = 2;
const SORTED_SET_OF_TEXTS: u8 = 3;
pub(crate) const HASH: u8 = 4;
pub(crate) const SORTED_SET: u8 = 5;
const MODULE: u8 = 7;
const HASH_ZIPMAP: u8 = 9;
const LIST_ZIPLIST: u8 = 10;
const SET_OF_INTEGERS: u8 = 11;
const SORTED_SET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const LIST_OF_ZIPLISTS: u8 = 14;
const STREAM_1: u8 = 15;
const HASH_LISTPACK: u8 = 16;
const SORTED_SET_LISTPACK: u8 = 17;
const LIST_OF_LISTPACKS: u8 = 18;
pub(crate) const STREAM_2: u8 = 19;
const SET_LISTPACK: u8 = 20;
const STREAM_3: u8 = 21;
/// Only Valkey has this one, and only Redis those after it.
const VALKEY_EXPIRING_HASH: u8 = 22;
pub(crate) const EXPIRING_HASH: u8 = 24;
const EXPIRING_HASH_LISTPACK: u8 = 25;
const STREAM_4: u8 = 26;
const STREAM_5: u8 = 27;
const ARRAY: u8 = 28;
/// A hash with the names of its fields first, or with the number of a template that has them.
const NAMED_HASH_LISTPACK: u8 = 29;
const TEMPLATE_HASH_LISTPACK: u8 = 30;
const NAMED_HASH: u8 = 31;
const TEMPLATE_HASH: u8 = 32;

/// Files of this format and later ones have none of the encodings that are too old.
const CURRENT_SINCE: u32 = 8;

/// The name of a module's type has nine of these, in the upper bits of its id.
const NAME_LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

impl RdbFile<'_> {
    /// Tells the string or the members. If jumpgate lacks the type, it returns that as the reason to leave the key out.
    pub(crate) fn read_value(&mut self, encoding: u8) -> Result<Option<String>, Flaw> {
        let offset = self.scanner.offset();
        let unknown = || Flaw::Unknown(format!("it is damaged near byte {offset}, or has a new type ({encoding})"));
        match encoding {
            VALKEY_EXPIRING_HASH if self.is_valkey => self.each(|file| {
                let (field, at_ms) = (file.field()?, file.scanner.time_ms()?);
                file.tell_field(field, u64::try_from(at_ms).ok())
            }),
            VALKEY_EXPIRING_HASH.. if self.is_valkey => Err(unknown()),
            SORTED_SET_OF_TEXTS if self.version < CURRENT_SINCE => {
                Err(Flaw::TooOld("a sorted set with scores as text"))
            }
            HASH_ZIPMAP if self.version < CURRENT_SINCE => Err(Flaw::TooOld("a hash in a zipmap")),
            STRING => self.scanner.string().and_then(|value| self.tell(Found::String(value))),
            LIST => self.each(|file| file.read_items(List, one)),
            SET => self.each(|file| file.read_items(Set, one)),
            HASH => self.each(|file| file.field().and_then(|field| file.tell_field(field, None))),
            SORTED_SET => self.each(|file| {
                let member = Member::Scored(file.scanner.string()?.into(), f64::from_le_bytes(file.scanner.array()?));
                file.tell_member(SortedSet, member)
            }),
            LIST_ZIPLIST => self.read_items(List, packed::ziplist),
            LIST_OF_ZIPLISTS => self.each(|file| file.read_items(List, packed::ziplist)),
            LIST_OF_LISTPACKS => self.each(|file| match file.scanner.length()? {
                1 => file.read_items(List, one),
                2 => file.read_items(List, packed::listpack),
                _ => Err(Flaw::Damaged("a bad part of a list")),
            }),
            SET_OF_INTEGERS => self.read_items(Set, packed::intset),
            SET_LISTPACK => self.read_items(Set, packed::listpack),
            SORTED_SET_ZIPLIST => self.read_items(SortedSet, packed::ziplist),
            SORTED_SET_LISTPACK => self.read_items(SortedSet, packed::listpack),
            HASH_ZIPLIST => self.read_items(Hash, packed::ziplist),
            HASH_LISTPACK => self.read_items(Hash, packed::listpack),
            EXPIRING_HASH => self.read_expiring_hash(),
            EXPIRING_HASH_LISTPACK => self.read_expiring_listpack(),
            NAMED_HASH_LISTPACK => self.read_names().and_then(|names| self.read_packed_values(Some(names))),
            TEMPLATE_HASH_LISTPACK => self.read_packed_values(None),
            NAMED_HASH => self.read_names().and_then(|names| self.read_values(Some(names))),
            TEMPLATE_HASH => self.read_values(None),
            STREAM_1 => self.read_stream(1),
            STREAM_2 => self.read_stream(2),
            STREAM_3 => self.read_stream(3),
            STREAM_4 => self.read_stream(4),
            STREAM_5 => self.read_stream(5),
            MODULE => return Ok(Some(format!("jumpgate lacks the type {}, of a module", self.skip_module()?))),
            ARRAY => return self.skip_array().map(|()| Some("jumpgate lacks the type array".to_owned())),
            _ => Err(unknown()),
        }
        .map(|()| None)
    }

    /// Reads a count, and then as many parts. Each takes a byte at least, so a false count ends with the file.
    pub(crate) fn each(&mut self, mut read: impl FnMut(&mut Self) -> Result<(), Flaw>) -> Result<(), Flaw> {
        (0..self.scanner.length()?).try_for_each(|_| read(self))
    }

    pub(crate) fn tell_member(&mut self, kind: CollectionKind, member: Member) -> Result<(), Flaw> {
        if !member.fits(kind) {
            return Err(Flaw::Damaged("an impossible member"));
        }
        self.tell(Found::Member(kind, member))
    }

    /// Skips what a module has saved, and returns the name of its type.
    pub(crate) fn skip_module(&mut self) -> Result<String, Flaw> {
        let id = self.scanner.length()?;
        self.skip_tagged_values()?;
        Ok((1..=9).map(|nth| char::from(NAME_LETTERS[(id >> (64 - 6 * nth)) as usize % 64])).collect())
    }

    /// Skips what modules have attached to the next key.
    pub(crate) fn skip_metadata(&mut self) -> Result<(), Flaw> {
        self.each(|file| file.scanner.array::<4>().and_then(|_class| file.skip_tagged_values()))
    }

    fn skip_tagged_values(&mut self) -> Result<(), Flaw> {
        loop {
            match self.scanner.length()? {
                0 => return Ok(()),
                1 | 2 => _ = self.scanner.length()?,
                3 => _ = self.scanner.array::<4>()?,
                4 => _ = self.scanner.array::<8>()?,
                5 => _ = self.scanner.string()?,
                _ => return Err(Flaw::Damaged("a bad value of a module")),
            }
        }
    }

    /// The count, the place of the next insert if there is one, and each element with its index and form.
    fn skip_array(&mut self) -> Result<(), Flaw> {
        let (count, has_place) = (self.scanner.length()?, self.scanner.length()? != 0);
        self.scanner.skip_lengths(usize::from(has_place))?;
        (0..count).try_for_each(|_| match (self.scanner.length()?, self.scanner.length()?) {
            (_, 0 | 3) => self.scanner.string().map(|_| ()),
            (_, 1 | 2) => self.scanner.array::<8>().map(|_| ()),
            _ => Err(Flaw::Damaged("a bad element of an array")),
        })
    }

    /// Reads a string that holds members. Those of hashes and sorted sets take two items each.
    fn read_items(&mut self, kind: CollectionKind, unpack: fn(Vec<u8>) -> Result<Items, Flaw>) -> Result<(), Flaw> {
        let mut items = unpack(self.scanner.string()?)?;
        while let Some(item) = items.next() {
            let member = match kind {
                Hash => Member::Field(item.into(), next(&mut items)?.into()),
                SortedSet => Member::Scored(item.into(), packed::number(&next(&mut items)?)?),
                _ => Member::Plain(item.into()),
            };
            self.tell_member(kind, member)?;
        }
        Ok(())
    }

    /// The earliest end comes first. Each field follows its distance from that plus 1, or 0 if it has no end.
    fn read_expiring_hash(&mut self) -> Result<(), Flaw> {
        let earliest_ms = self.scanner.time_ms()?.unsigned_abs();
        self.each(|file| {
            let (after_ms, field) = (file.scanner.length()?.checked_sub(1), file.field()?);
            file.tell_field(field, after_ms.map(|after_ms| earliest_ms.saturating_add(after_ms)))
        })
    }

    /// The earliest end comes first. Each field is followed by its value and its end, or 0.
    fn read_expiring_listpack(&mut self) -> Result<(), Flaw> {
        self.scanner.time_ms()?;
        let mut items = packed::listpack(self.scanner.string()?)?;
        while let Some(name) = items.next() {
            let field = Member::Field(name.into(), next(&mut items)?.into());
            self.tell_field(field, Some(packed::number(&next(&mut items)?)?).filter(|at_ms| *at_ms > 0))?;
        }
        Ok(())
    }

    fn field(&mut self) -> Result<Member, Flaw> {
        Ok(Member::Field(self.scanner.string()?.into(), self.scanner.string()?.into()))
    }

    fn tell_field(&mut self, field: Member, expires_at_ms: Option<u64>) -> Result<(), Flaw> {
        self.tell(match expires_at_ms {
            Some(at_ms) => Found::ExpiringField(field, Expiry { at_ms, read_at_ms: self.saved_at_ms }),
            None => Found::Member(Hash, field),
        })
    }
}

/// An item that has to follow.
pub(crate) fn next(items: &mut impl Iterator<Item = Vec<u8>>) -> Result<Vec<u8>, Flaw> {
    items.next().ok_or(Flaw::Damaged("too few items"))
}

/// A string that is one item.
fn one(string: Vec<u8>) -> Result<Items, Flaw> {
    Ok(Box::new(std::iter::once(string)))
}
