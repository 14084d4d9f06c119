//! How collections (hashes, lists, sets, sorted sets, streams) appear to the rest of the store. The record under a
//! collection's key is its *head*. A large collection keeps its members in further records, its *rows*, whose keys are
//! defined here.
//!
//! A head has a content type that no client can set. Only the crate `jumpgate-collections` interprets the head's value
//! and the rows.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::key_space::{ALL_ROWS, INTERNAL, ROW};
use super::{ContentType, Database, FeedEvent, Item, Key, KeySpace, Value};
use crate::base::Blob;

/// The longest address of a row.
pub const ADDRESS_BYTES_MAX: usize = 64;
/// The bytes of a row's key before its address.
const PREFIX_BYTES: usize = 12;

/// The type of a collection. The order of the variants is part of the keys of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CollectionKind {
    /// Fields with values.
    Hash,
    /// Members in the order in which they were placed.
    List,
    /// Distinct members.
    Set,
    /// Distinct members in the order of their scores.
    #[serde(rename = "zset")]
    SortedSet,
    /// Entries in the order of their IDs, and consumer groups.
    Stream,
}

/// Identifies the rows of one collection within its partition. An id is never reused, and stays when the key is
/// renamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct CollectionId {
    /// The key space of the collection's key.
    pub space: KeySpace,
    /// The collection's type.
    pub kind: CollectionKind,
    /// A unique number, close to the version at which the collection first got rows.
    pub number: u64,
}

/// The content types of heads, by kind.
pub(super) const HEAD_TYPES: [&str; 5] = ["\0hash", "\0list", "\0set", "\0zset", "\0stream"];
/// The content type of a long string's head. The string's pieces are rows, under the id of a list.
pub(super) const LONG_STRING_TYPE: &str = "\0string";

impl CollectionKind {
    /// All kinds.
    pub const ALL: [Self; 5] = [Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream];

    /// The kind's name, as Redis' `TYPE` reports it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        HEAD_TYPES[self as usize].split_at(1).1
    }

    /// The content type of its heads.
    #[must_use]
    pub const fn content_type(self) -> ContentType {
        ContentType(Blob::from_static(HEAD_TYPES[self as usize].as_bytes()))
    }
}

impl ContentType {
    /// The content type of a long string's head. Since level 4.
    pub const LONG_STRING: Self = Self(Blob::from_static(LONG_STRING_TYPE.as_bytes()));

    /// Whether the value is only the head of a long string. Clients get the string, and no content type.
    #[must_use]
    #[inline]
    pub fn is_long_string(&self) -> bool {
        self.stored_bytes() == LONG_STRING_TYPE.as_bytes()
    }

    /// Whether the value is the head of a collection or of a long string.
    #[must_use]
    #[inline]
    pub fn is_head(&self) -> bool {
        self.collection().is_some() || self.is_long_string()
    }

    /// The kind of collection, if this is the content type of a head. The value is no string then.
    #[must_use]
    #[inline]
    pub fn collection(&self) -> Option<CollectionKind> {
        let bytes = self.stored_bytes();
        CollectionKind::ALL.into_iter().find(|kind| HEAD_TYPES[*kind as usize].as_bytes() == bytes)
    }
}

impl Item {
    /// The kind of collection, if the key holds one. Then `value` has its head, or without values the head's first bytes.
    #[must_use]
    pub fn collection(&self) -> Option<CollectionKind> {
        self.content_type.as_ref()?.collection()
    }
}

impl Value {
    /// The length of the string, if the bytes are only its head.
    #[must_use]
    #[inline]
    pub fn long_string_bytes(&self) -> Option<usize> {
        self.content_type.as_ref()?.is_long_string().then(|| collection_length(&self.bytes) as usize)
    }

    /// The kind of collection, if the bytes are its head.
    #[must_use]
    #[inline]
    pub fn collection(&self) -> Option<CollectionKind> {
        self.content_type.as_ref()?.collection()
    }
}

impl FeedEvent {
    /// The kind of collection, if the new value is its head.
    #[must_use]
    pub fn collection(&self) -> Option<CollectionKind> {
        self.content_type.as_ref()?.collection()
    }
}

/// The number of members of the collection whose head has this value, or the bytes of the long string.
#[must_use]
pub fn collection_length(head: &[u8]) -> u64 {
    head.first_chunk().map_or(0, |length| u32::from_le_bytes(*length).into())
}

impl CollectionId {
    /// The collection and the address in the stored bytes of a [row's key](Key::of_row).
    #[must_use]
    #[inline]
    pub fn of_row(key: &[u8]) -> Option<(Self, &[u8])> {
        Self::parse(key, ROW).filter(|(_, address)| (1..=ADDRESS_BYTES_MAX).contains(&address.len()))
    }

    /// The collection in the stored bytes of [`Key::all_rows_of`].
    #[must_use]
    #[inline]
    pub fn of_all_rows(key: &[u8]) -> Option<Self> {
        Self::parse(key, ALL_ROWS).filter(|(_, rest)| rest.is_empty()).map(|(id, _)| id)
    }

    /// The stored bytes with which the keys of its rows begin.
    #[must_use]
    pub fn prefix(self) -> [u8; PREFIX_BYTES] {
        self.to_bytes(ROW)
    }

    #[inline]
    fn parse(key: &[u8], form: u8) -> Option<(Self, &[u8])> {
        let (&[INTERNAL, found, space, kind, ref number @ ..], rest) = key.split_first_chunk::<PREFIX_BYTES>()? else {
            return None;
        };
        let space = if space == 0 { KeySpace::Main } else { KeySpace::Database(Database::new(space - 1)?) };
        let id =
            Self { space, kind: *CollectionKind::ALL.get(usize::from(kind))?, number: u64::from_be_bytes(*number) };
        (found == form).then_some((id, rest))
    }

    fn to_bytes(self, form: u8) -> [u8; PREFIX_BYTES] {
        let space = self.space.database().map_or(0, |database| database.number() + 1);
        let mut bytes = [INTERNAL, form, space, self.kind as u8, 0, 0, 0, 0, 0, 0, 0, 0];
        bytes[4..].copy_from_slice(&self.number.to_be_bytes());
        bytes
    }
}

impl Key {
    /// The key under which a row is sent, compared and kept. Rows sort after all records, by collection and address.
    #[must_use]
    pub fn of_row(id: CollectionId, address: &[u8]) -> Self {
        Self::joined(&id.prefix(), address)
    }

    /// A key that stands for all rows of a collection: deleting it removes them for good. It sorts after all rows.
    #[must_use]
    pub fn all_rows_of(id: CollectionId) -> Self {
        Self::of_valid(&id.to_bytes(ALL_ROWS))
    }

    /// The arguments of [`Self::of_row`], if this is the key of a row.
    #[must_use]
    #[inline]
    pub fn row(&self) -> Option<(CollectionId, &[u8])> {
        if self.is_storable() { None } else { CollectionId::of_row(self.as_bytes()) }
    }

    /// The argument of [`Self::all_rows_of`], if this is such a key.
    #[must_use]
    #[inline]
    pub fn whole_collection(&self) -> Option<CollectionId> {
        if self.is_storable() { None } else { CollectionId::of_all_rows(self.as_bytes()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_client_can_give_the_content_type_of_a_head() {
        for kind in CollectionKind::ALL {
            let marker = kind.content_type();
            assert_eq!(
                ContentType::from_stored_bytes(marker.stored_bytes()).and_then(|it| it.collection()),
                Some(kind)
            );
            assert!(ContentType::new(marker.as_stored()).is_none());
            assert!(ContentType::from_json(Some(marker.as_stored()), &Default::default()).is_err());
            assert_eq!(ContentType::new(kind.name()).and_then(|it| it.collection()), None);
        }
    }

    #[test]
    fn keys_of_rows_sort_like_their_collections_and_belong_to_their_key_space() {
        let spaces = [KeySpace::Main].into_iter().chain(Database::all().map(KeySpace::Database));
        let ids = spaces.flat_map(|space| {
            CollectionKind::ALL
                .into_iter()
                .flat_map(move |kind| [1, 256].map(|number| CollectionId { space, kind, number }))
        });
        let ids: Vec<CollectionId> = ids.collect();
        assert!(ids.is_sorted() && ids.iter().map(|id| Key::of_row(*id, b"a")).is_sorted());
        for id in ids {
            let (row, all) = (Key::of_row(id, b"a"), Key::all_rows_of(id));
            assert_eq!((row.row(), row.space(), row.whole_database()), (Some((id, &b"a"[..])), id.space, None));
            assert_eq!((all.whole_collection(), all.row(), row.whole_collection()), (Some(id), None, None));
            assert!([&row, &all].iter().all(|key| Key::from_stored(key.as_bytes()).as_ref() == Some(*key)));
            assert_eq!(Key::from_stored(&id.prefix()), None, "a row has an address");
        }
    }
}
