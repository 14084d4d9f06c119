//! A [`Scope`] is the set of keys that an HTTP route, a listing or a feed is about.

use std::fmt;

use super::{Database, Key, KeyError, KeySpace, RESERVED};
use crate::base::{Feature, Level, limits};

/// The keys that a listing or a feed shows. Each scope has the same routes below its [root](Self::root).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scope {
    /// The main key space's keys that are text: `/v1/kv`.
    #[default]
    Text,
    /// The main key space's other keys, which are empty or not UTF-8: `/v1/binary/kv`.
    Binary,
    /// All keys of a database: `/v1/db/{n}/kv`.
    Database(Database),
}

impl Scope {
    /// All scopes, in the order of their keys.
    pub fn all() -> impl Iterator<Item = Self> {
        [Self::Text, Self::Binary].into_iter().chain(Database::all().map(Self::Database))
    }

    /// The scope whose listings have `key`.
    #[must_use]
    pub fn of(key: &Key) -> Self {
        match key.space() {
            KeySpace::Database(database) => Self::Database(database),
            KeySpace::Main if key.is_text() => Self::Text,
            KeySpace::Main => Self::Binary,
        }
    }

    /// The path below which its routes are.
    #[must_use]
    pub fn root(self) -> String {
        match self {
            Self::Text => "/v1".to_owned(),
            Self::Binary => "/v1/binary".to_owned(),
            Self::Database(database) => format!("/v1/db/{database}"),
        }
    }

    /// The scope of a path, and the rest after its [root](Self::root).
    #[must_use]
    #[inline]
    pub fn split(path: &str) -> Option<(Self, &str)> {
        let below = path.strip_prefix("/v1").filter(|below| below.starts_with('/'))?;
        if let Some(rest) = below.strip_prefix("/db/") {
            let (digits, rest) = rest.split_at(rest.find('/')?);
            // One spelling for each database, so that rules of proxies can't be evaded.
            let is_plain = digits == "0" || digits.starts_with(|first| matches!(first, '1'..='9'));
            let database = Database::new(digits.parse::<u8>().ok().filter(|_| is_plain)?)?;
            return Some((Self::Database(database), rest));
        }
        let binary = below.strip_prefix("/binary").filter(|rest| rest.starts_with('/'));
        Some(binary.map_or((Self::Text, below), |rest| (Self::Binary, rest)))
    }

    /// Its key space.
    #[must_use]
    pub const fn space(self) -> KeySpace {
        if let Self::Database(database) = self { KeySpace::Database(database) } else { KeySpace::Main }
    }

    /// The first level at which a cluster has this scope.
    #[must_use]
    pub const fn level(self) -> Level {
        if matches!(self, Self::Text) { Level::FIRST } else { Feature::Databases.level() }
    }

    /// The longest name that any cluster accepts in it.
    #[must_use]
    pub const fn name_bytes_max(self) -> usize {
        if matches!(self, Self::Database(_)) { limits::DATABASE_KEY_BYTES_MAX } else { limits::KEY_BYTES_MAX }
    }

    /// The key that `name` means in a request to this scope. [`Self::Binary`] takes text too, so that one batch can have
    /// any keys of the main key space.
    ///
    /// # Errors
    /// If the name is too long, or isn't the text that [`Self::Text`] needs.
    #[inline]
    pub fn key(self, name: &[u8]) -> Result<Key, KeyError> {
        if self == Self::Text { Key::new(name) } else { Key::in_space(self.space(), name) }
    }

    /// The prefix for [`Operation::List`](super::Operation::List) that lists its keys whose names begin with `prefix`.
    #[must_use]
    pub fn stored_prefix(self, prefix: &[u8]) -> Vec<u8> {
        match self {
            // No text has such a prefix, and the bytes would select another scope. So list FF, with which no listed key
            // begins.
            Self::Text if prefix >= &KeySpace::BINARY_PREFIX[..] => vec![u8::MAX],
            Self::Text => prefix.to_vec(),
            Self::Binary => [&KeySpace::BINARY_PREFIX[..], prefix].concat(),
            Self::Database(database) => [&database.prefix()[..], prefix].concat(),
        }
    }

    /// Whether a feed of the names with `prefix` shows `key`. Internal keys need a prefix that asks for them.
    /// [`Key::all_of`] a database has every prefix.
    #[must_use]
    pub fn shows(self, key: &Key, prefix: &[u8]) -> bool {
        let is_hidden = self == Self::Text && key.is_reserved() && !prefix.starts_with(RESERVED.as_bytes());
        let has_prefix =
            if key.is_storable() { key.name().starts_with(prefix) } else { key.whole_database().is_some() };
        Self::of(key) == self && !is_hidden && has_prefix
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text => f.write_str("the main key space"),
            Self::Binary => f.write_str("the binary keys of the main key space"),
            Self::Database(database) => write!(f, "database {database}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_scope_has_one_root() {
        for scope in Scope::all() {
            assert_eq!(Scope::split(&format!("{}/kv/db/1/a", scope.root())), Some((scope, "/kv/db/1/a")));
        }
        for path in ["/v1/db/16/kv", "/v1/db/01/kv", "/v1/db/+1/kv", "/v1/db//kv", "/v1/db/1", "/v1x/kv", "/"] {
            assert_eq!(Scope::split(path), None, "{path}");
        }
    }

    #[test]
    fn a_key_is_shown_in_its_own_scope_only() {
        let scripts = Key::in_space(KeySpace::Database(Database::SCRIPTS), b"a").expect("a key");
        let names = |scope| if scope == Scope::Binary { &b"a\xff"[..] } else { b"a" };
        for (own, scope) in Scope::all().flat_map(|own| Scope::all().map(move |scope| (own, scope))) {
            let key = own.key(names(own)).expect("a key");
            assert_eq!([scope.shows(&key, b"a"), scope.shows(&key, b"b")], [own == scope, false], "{key:?} in {scope}");
            assert_eq!(Key::is_listed(key.as_bytes(), &scope.stored_prefix(b"")), own == scope);
            assert_eq!(Key::is_listed(key.as_bytes(), &Scope::Text.stored_prefix(key.as_bytes())), key.is_text());
            let flush = own.space().database().map(Key::all_of);
            assert!(flush.is_none_or(|flush| scope.shows(&flush, b"b") == (own == scope)));
            assert!(!scope.shows(&scripts, b""));
        }
    }
}
