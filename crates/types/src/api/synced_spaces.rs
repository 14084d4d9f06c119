//! The key spaces whose writes wait for disks: the setting `sync = "always"`.

use std::fmt;

use bincode::{Decode, Encode};

use super::{Database, KeySpace};

/// The key spaces whose writes a gateway acknowledges only once they are synced to disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SyncedSpaces {
    /// Bit 0 is the main key space, and bit N + 1 is database N.
    bits: u32,
}

impl SyncedSpaces {
    /// No write waits.
    pub const NONE: Self = Self { bits: 0 };
    /// Every write waits.
    pub const ALL: Self = Self { bits: (2 << Database::COUNT) - 1 };

    /// Whether the writes of `space` wait. Hidden databases, such as that of functions, follow the main key space.
    #[must_use]
    pub const fn contains(self, space: KeySpace) -> bool {
        self.bits & bit(space) != 0
    }

    /// The key spaces of both sets.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self { bits: self.bits | other.bits }
    }

    /// The key spaces that `other` lacks.
    #[must_use]
    pub const fn difference(self, other: Self) -> Self {
        Self { bits: self.bits & !other.bits & Self::ALL.bits }
    }
}

impl FromIterator<KeySpace> for SyncedSpaces {
    fn from_iter<I: IntoIterator<Item = KeySpace>>(spaces: I) -> Self {
        Self { bits: spaces.into_iter().fold(0, |bits, space| bits | bit(space)) }
    }
}

impl fmt::Display for SyncedSpaces {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::ALL {
            return formatter.write_str("all keys");
        }
        let mut names = Vec::new();
        if self.contains(KeySpace::Main) {
            names.push("the main key space".to_owned());
        }
        let databases = Database::all().filter(|database| self.contains(KeySpace::Database(*database)));
        names.extend(databases.map(|database| format!("database {}", database.number())));
        formatter.write_str(&names.join(", "))
    }
}

const fn bit(space: KeySpace) -> u32 {
    match space {
        KeySpace::Database(database) if !database.is_hidden() => 2 << database.number(),
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_space_has_its_own_setting_and_hidden_databases_follow_the_main_one() {
        let databases = || Database::all().map(KeySpace::Database);
        assert_eq!(databases().chain([KeySpace::Main]).collect::<SyncedSpaces>(), SyncedSpaces::ALL);
        let last: SyncedSpaces = databases().skip(15).collect();
        let scripts = KeySpace::Database(Database::SCRIPTS);
        assert_eq!(databases().filter(|space| last.contains(*space)).count(), 1);
        assert!(!last.contains(KeySpace::Main) && !last.contains(scripts));
        let main = SyncedSpaces::from_iter([KeySpace::Main]);
        assert!(main.contains(scripts));
        assert_eq!(main.union(last).to_string(), "the main key space, database 15");
    }
}
