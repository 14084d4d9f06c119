//! Key spaces: the main key space, which is spread over all partitions, and the databases, which lie in one partition
//! each.
//!
//! Clients give a key a *name* of any bytes. A name that isn't plain text of the main key space is stored behind a
//! prefix byte that can't occur in UTF-8:
//!
//! | stored bytes | form | since |
//! |---|---|---|
//! | UTF-8 | text in the main key space | level 1 |
//! | `FD` name | any other name in the main key space. It is placed by the name | level 3 |
//! | `FE` n name | a name in database n | level 3 |
//! | `FE` `11` space ticket name | a hold of popped jobs. It is placed like their list | level 3 |
//! | `FF` `c` id address | a row of a collection | level 3 |
//! | `FF` `d` n | all keys of database n. It has no record, and its delete empties the database | level 3 |
//! | `FF` `e` id | all rows of a collection. It has no record, and its delete removes them | level 3 |
//! | `FF` `r` … | a stored reply on its way to another copy | level 3 |
//! | `FF` `w` … | how far a scan has come in the remembered writes of gateways | level 3 |

use std::fmt;

use bincode::de::Decoder;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};

use super::{CollectionId, Key, KeyError};
use crate::base::{DATABASES, DatabaseLimit, DatabaseLimits, EvictInDatabases, WhenFull};
use crate::base::{Feature, Level, limits};

const BINARY: u8 = 0xFD;
const IN_DATABASE: u8 = 0xFE;
pub(super) const INTERNAL: u8 = 0xFF;
pub(super) const ROW: u8 = b'c';
const WHOLE_DATABASE: u8 = b'd';
pub(super) const ALL_ROWS: u8 = b'e';
const REPLY: u8 = b'r';
const GATEWAY_WRITE: u8 = b'w';

/// One of the numbered databases. All its keys are in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode)]
pub struct Database(u8);

/// A namespace of keys. The same name means different keys in different key spaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum KeySpace {
    /// The key space of `/v1/kv`, of files, and of the port for clients of Redis Cluster.
    #[default]
    Main,
    /// The key space of a database.
    Database(Database),
}

impl Database {
    /// The number of databases that clients can select.
    pub const COUNT: u8 = DATABASES as u8;
    /// Database 0, which clients use unless they select another one.
    pub const FIRST: Self = Self(0);
    /// The hidden database for the scripts of `SCRIPT LOAD`. No client can select it.
    pub const SCRIPTS: Self = Self(Self::COUNT);
    /// Holds popped jobs until their clients have them. No client can select it, and each partition has [its own](Key::of_hold).
    pub const HOLDS: Self = Self(Self::COUNT + 1);

    /// The database with this number, if clients can select it.
    #[must_use]
    pub fn new(number: impl TryInto<u8>) -> Option<Self> {
        number.try_into().ok().filter(|number| *number < Self::COUNT).map(Self)
    }

    /// All databases that clients can select.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT).map(Self)
    }

    /// Whether this is an internal database, which no client can select.
    #[must_use]
    pub const fn is_hidden(self) -> bool {
        self.0 >= Self::COUNT
    }

    /// Its number.
    #[must_use]
    pub const fn number(self) -> u8 {
        self.0
    }

    /// The stored bytes with which all its keys begin.
    #[must_use]
    pub const fn prefix(self) -> [u8; 2] {
        [IN_DATABASE, self.0]
    }

    /// The database of a key with these stored bytes, also for [`Key::all_of`] and [`Key::of_row`].
    #[must_use]
    #[inline]
    pub const fn of_stored(bytes: &[u8]) -> Option<Self> {
        match *bytes {
            [IN_DATABASE, number, ..] | [INTERNAL, WHOLE_DATABASE, number] if number <= Self::HOLDS.0 => {
                Some(Self(number))
            }
            [INTERNAL, ROW, space @ 1..=Self::COUNT, ..] => Some(Self(space - 1)),
            _ => None,
        }
    }
}

impl KeySpace {
    /// The prefix of the stored bytes of the main key space's keys that aren't text.
    pub const BINARY_PREFIX: [u8; 1] = [BINARY];

    /// Its database; `None` for the main key space.
    #[must_use]
    pub const fn database(self) -> Option<Database> {
        if let Self::Database(database) = self { Some(database) } else { None }
    }
}

impl DatabaseLimits {
    /// The settings of `space`. The main key space and hidden databases have none.
    #[must_use]
    #[inline]
    pub fn of(&self, space: KeySpace) -> DatabaseLimit {
        space.database().and_then(|database| self.0.get(usize::from(database.number()))).copied().unwrap_or_default()
    }

    /// Which keys of `space` may be evicted on a node with these settings; `None` if none may.
    #[must_use]
    #[inline]
    pub fn evictable(
        &self,
        space: KeySpace,
        node: WhenFull,
        in_databases: EvictInDatabases,
    ) -> Option<EvictInDatabases> {
        match (self.of(space).when_full, node, space) {
            (Some(WhenFull::Refuse), ..) | (None, WhenFull::Refuse, _) => None,
            (Some(WhenFull::EvictExpiring), ..) | (None, WhenFull::EvictExpiring, _) => {
                Some(EvictInDatabases::Expiring)
            }
            (Some(WhenFull::Evict), ..) | (None, _, KeySpace::Main) => Some(EvictInDatabases::All),
            (None, WhenFull::Evict, KeySpace::Database(_)) => Some(in_databases),
        }
    }
}

impl Key {
    /// The key with this name, which may be any bytes or none. Unless it [is text](Self::is_text), it needs level 3.
    ///
    /// # Errors
    /// If the name is too long for the key space.
    #[inline]
    pub fn in_space(space: KeySpace, name: &[u8]) -> Result<Self, KeyError> {
        match space {
            KeySpace::Main => match Self::new(name) {
                Err(KeyError::Empty | KeyError::NotUtf8 { .. }) => Ok(Self::joined(&[BINARY], name)),
                text => text,
            },
            KeySpace::Database(_) if name.len() > limits::DATABASE_KEY_BYTES_MAX => {
                Err(KeyError::TooLong { bytes: name.len(), bytes_max: limits::DATABASE_KEY_BYTES_MAX })
            }
            KeySpace::Database(database) => Ok(Self::joined(&database.prefix(), name)),
        }
    }

    /// A key that stands for all keys of `database`: deleting it removes every older key of the database.
    #[must_use]
    pub fn all_of(database: Database) -> Self {
        Self::of_valid(&[INTERNAL, WHOLE_DATABASE, database.0])
    }

    /// The database of a key from [`Self::all_of`].
    #[must_use]
    #[inline]
    pub fn whole_database(&self) -> Option<Database> {
        Database::of_stored(self.as_bytes()).filter(|_| self.as_bytes().starts_with(&[INTERNAL, WHOLE_DATABASE]))
    }

    /// Whether an effect on this key affects `key`: both are the same, or this key stands for [all of](Self::all_of)
    /// `key`'s database.
    #[must_use]
    #[inline]
    pub fn covers(&self, key: &Self) -> bool {
        self == key || !self.is_text() && self.whole_database().is_some_and(|it| key.space() == KeySpace::Database(it))
    }

    /// Whether the key can have a value. Internal keys such as [`Self::all_of`] and [`Self::of_row`] can't.
    #[must_use]
    #[inline]
    pub const fn is_storable(&self) -> bool {
        self.first_byte() != INTERNAL
    }

    /// The key under which the stored reply with this gateway and number is sent. It sorts after all records.
    #[must_use]
    pub fn of_reply(gateway: u64, number: u64) -> Self {
        Self::joined(&[INTERNAL, REPLY], &(u128::from(gateway) << 64 | u128::from(number)).to_be_bytes())
    }

    /// The arguments of [`Self::of_reply`].
    #[must_use]
    pub fn reply(&self) -> Option<(u64, u64)> {
        let both = u128::from_be_bytes(self.as_bytes().strip_prefix(&[INTERNAL, REPLY])?.try_into().ok()?);
        Some(((both >> 64) as u64, both as u64))
    }

    /// The position, in the scan that fills a new copy, of the remembered write with this gateway and number. It sorts
    /// after all other keys.
    #[must_use]
    pub fn of_gateway_write(gateway: u64, number: u64) -> Self {
        Self::joined(&[INTERNAL, GATEWAY_WRITE], &(u128::from(gateway) << 64 | u128::from(number)).to_be_bytes())
    }

    /// The arguments of [`Self::of_gateway_write`].
    #[must_use]
    pub fn gateway_write(&self) -> Option<(u64, u64)> {
        let both = u128::from_be_bytes(self.as_bytes().strip_prefix(&[INTERNAL, GATEWAY_WRITE])?.try_into().ok()?);
        Some(((both >> 64) as u64, both as u64))
    }

    /// The key whose [bytes](Self::as_bytes) are these, if there is one.
    #[must_use]
    #[inline]
    pub fn from_stored(bytes: &[u8]) -> Option<Self> {
        let is_valid = match bytes {
            [BINARY, name @ ..] => matches!(Self::new(name), Err(KeyError::Empty | KeyError::NotUtf8 { .. })),
            [INTERNAL, REPLY | GATEWAY_WRITE, both @ ..] => both.len() == size_of::<u128>(),
            [INTERNAL, ROW, ..] => CollectionId::of_row(bytes).is_some(),
            [INTERNAL, ALL_ROWS, ..] => CollectionId::of_all_rows(bytes).is_some(),
            [IN_DATABASE | INTERNAL, ..] => {
                Database::of_stored(bytes).is_some() && bytes.len() <= 2 + limits::DATABASE_KEY_BYTES_MAX
            }
            _ => return Self::new(bytes).ok(),
        };
        is_valid.then(|| Self::of_valid(bytes))
    }

    /// Its key space.
    #[must_use]
    #[inline]
    pub fn space(&self) -> KeySpace {
        Database::of_stored(self.as_bytes()).map_or(KeySpace::Main, KeySpace::Database)
    }

    /// The name by which clients know the key.
    #[must_use]
    #[inline]
    pub fn name(&self) -> &[u8] {
        Self::name_of(self.as_bytes())
    }

    /// The name of a key with these stored bytes.
    #[must_use]
    #[inline]
    pub const fn name_of(bytes: &[u8]) -> &[u8] {
        match bytes {
            [BINARY, name @ ..] | [IN_DATABASE, _, name @ ..] => name,
            [INTERNAL, ..] => &[],
            text => text,
        }
    }

    /// Whether it is text in the main key space, like all keys below level 3.
    #[must_use]
    #[inline]
    pub const fn is_text(&self) -> bool {
        self.first_byte() < BINARY
    }

    /// Whether a listing of the stored `prefix` has the key with the stored `bytes`. A key that is no text is listed only
    /// if the prefix begins with [`Database::prefix`] or [`KeySpace::BINARY_PREFIX`], so older clients never meet one.
    #[must_use]
    #[inline]
    pub fn is_listed(bytes: &[u8], prefix: &[u8]) -> bool {
        bytes.starts_with(prefix)
            && (matches!(prefix, [BINARY, ..] | [IN_DATABASE, _, ..]) || bytes.first().is_some_and(|it| *it < BINARY))
    }

    /// The first level at which all nodes know this form of key.
    #[must_use]
    pub const fn level(&self) -> Level {
        if self.is_text() { Level::FIRST } else { Feature::BinaryKeys.level() }
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<Context> Decode<Context> for Database {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Self::of_stored(&[IN_DATABASE, u8::decode(decoder)?]).ok_or(DecodeError::Other("not a database"))
    }
}

bincode::impl_borrow_decode!(Database);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_name_in_each_space_is_a_key_of_its_own() {
        let spaces = [KeySpace::Main, KeySpace::Database(Database(0)), KeySpace::Database(Database::SCRIPTS)];
        let names = [&b""[..], b"a", b"\xac\xed\0", b"\xfe\0a", b"\xffd\0", &[b'k'; 1024]];
        let mut all = BTreeSet::new();
        for (space, name) in spaces.into_iter().flat_map(|space| names.map(|name| (space, name))) {
            let key = Key::in_space(space, name).expect("it is short enough");
            assert_eq!((key.space(), key.name(), key.whole_database()), (space, name, None));
            assert_eq!(key.is_text(), space == KeySpace::Main && Key::new(name).is_ok());
            assert_eq!(Key::from_stored(key.as_bytes()).as_ref(), Some(&key));
            assert!(key < Key::of_reply(0, 0) && all.insert(key));
        }
    }

    #[test]
    fn no_other_bytes_are_a_key() {
        for bytes in [&b"\xfda"[..], b"\xfe", b"\xfe\x12a", b"\xff", b"\xffd\0a", b"\xffr1", b"\x80", b""] {
            assert_eq!(Key::from_stored(bytes), None, "{bytes:?}");
        }
        assert!(Key::in_space(KeySpace::Main, &[0xAC; 1025]).is_err());
        let long = |bytes| Key::in_space(KeySpace::Database(Database(1)), &vec![0; bytes]).is_ok();
        assert!(long(64 << 10) && !long((64 << 10) + 1));
        assert_eq!(Key::all_of(Database(3)).whole_database(), Some(Database(3)));
        assert_eq!(Key::of_reply(7, 9).reply(), Some((7, 9)));
    }
}
