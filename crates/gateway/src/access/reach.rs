//! The key spaces that a token reaches.

use std::fmt;

use jumpgate_types::api::{Database, KeySpace};
use jumpgate_types::redis::ChannelScope;

/// All key spaces, or only some databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reach(Option<u16>);

impl Reach {
    pub(crate) const EVERYTHING: Self = Self(None);
    pub(crate) const NOTHING: Self = Self(Some(0));

    /// Parses numbers of databases with commas between them, such as `1,2`.
    pub(super) fn parse(list: &str) -> Option<Self> {
        let bit = |text: &str| Some(1 << Database::new(text.parse::<u8>().ok()?)?.number());
        list.split(',').try_fold(0, |bits, text| Some(bits | bit(text)?)).map(|bits| Self(Some(bits)))
    }

    #[inline]
    pub(crate) fn has(self, space: KeySpace) -> bool {
        self.0.is_none_or(|bits| space.database().is_some_and(|it| u32::from(bits) >> it.number() & 1 == 1))
    }

    /// The scope of a client that has selected `space`. If it doesn't reach that, as before its `SELECT`, its first database counts.
    #[inline]
    pub(crate) fn channel_scope(self, space: KeySpace) -> ChannelScope {
        let Some(bits) = self.0 else { return ChannelScope::Open(space) };
        let selected = space.database().filter(|_| self.has(space));
        ChannelScope::Confined(selected.or_else(|| Database::new(bits.trailing_zeros())).unwrap_or_default())
    }

    pub(crate) fn has_database(self, number: u8) -> bool {
        Database::new(number).is_some_and(|database| self.has(KeySpace::Database(database)))
    }

    /// The numbers of the databases; `None` if all key spaces are reached.
    pub(crate) fn databases(self) -> Option<Vec<u8>> {
        let reached = Database::all().filter(|database| self.has(KeySpace::Database(*database)));
        self.0.map(|_| reached.map(Database::number).collect())
    }
}

/// The reason for a refusal outside of this reach.
impl fmt::Display for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers: Vec<String> = self.databases().iter().flatten().map(u8::to_string).collect();
        let plural = if numbers.len() == 1 { "" } else { "s" };
        write!(f, "this token is limited to database{plural} {}", numbers.join(", "))
    }
}
