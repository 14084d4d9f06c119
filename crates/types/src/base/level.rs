//! Levels: which rules and messages a cluster uses, so that it can be upgraded one node at a time.
//!
//! A cluster has one [`Level`], stored in its control log. A node knows every level up to its newest one and tells the
//! others ([`SupportedLevels`]). A message, log command or rule of a later release is used only once the cluster has
//! its level, because until then nodes of the earlier release may still be running. Code asks whether a level has
//! a [`Feature`](super::Feature).

use std::fmt;

use bincode::{Decode, Encode};

/// The rules and messages that a cluster uses: those of this level and of all earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Level(pub u8);

impl Level {
    /// The level of release 0.1.0.
    pub const FIRST: Self = Self(1);
    /// The level of release 0.2.0. The log can raise the level, and snapshots contain it.
    pub const SECOND: Self = Self(2);
    /// The level of release 0.3.0.
    pub const THIRD: Self = Self(3);
    /// The level of release 0.4.0.
    pub const FOURTH: Self = Self(4);
    /// The level of release 0.5.0.
    pub const FIFTH: Self = Self(5);
    /// The level of release 0.6.0.
    pub const SIXTH: Self = Self(6);
    /// The level of release 0.7.0.
    pub const SEVENTH: Self = Self(7);
    /// The level of release 0.8.0.
    pub const EIGHTH: Self = Self(8);
    /// The highest level that this program knows.
    pub const NEWEST: Self = Self::EIGHTH;

    /// What this level adds, for users.
    #[must_use]
    pub const fn brings(self) -> &'static [&'static str] {
        match self {
            Self::SECOND => &[
                "nodes that are all stopped keep their data, if `[cluster] keep` names a folder",
                "processes that are too old for the cluster are refused by name",
                "a request to go on without a lost majority is confirmed before it is acted on",
                "a node that was only late keeps its copies, and is called back if the others die",
                "Content-Encoding, Content-Language, Content-Disposition and Cache-Control are stored with values and files",
                "values are changed in one step (touch, add, append), and writes can return the old value",
                "the feed tells evicted values from expired ones",
            ],
            Self::THIRD => &[
                "transactions stay whole when a late copy takes over, also with three or more copies",
                "Redis commands, transactions and scripts run at the primary, and keep an expiry exactly",
                "there are 16 databases, for the port `redis_standalone`, and keys may be any bytes",
                "a full cache evicts the least recently used values, whichever node leads them",
            ],
            Self::FOURTH => &[
                "`import --merge` joins the collections of a backup with those that are present",
                "where `[limits] memory` isn't set, it follows from the node's container or machine, up to 2 GiB",
                "nodes write a journal, if `[cluster] journal` names a folder",
                "`jumpgate backup` saves each database at one moment; `export --format rdb`, DUMP and RESTORE have Redis' format",
                "a million keys change together, scripts have 5 s, strings have up to 128 MiB, and SCAN outlasts a failover",
            ],
            Self::FIFTH => &[
                "a backup fits into nodes of the size that it came from, and an import reports evictions",
                "a tracked read waits for earlier invalidations, and cluster clients can load functions at every node",
                "a popped job isn't repeated because its reply or its confirmation has to wait, and jobs cost less",
                "with journals, a majority of the nodes goes on by itself after any fault. In return silent nodes keep their \
                 votes: five nodes no longer outlast three deaths, one after the other, without `jumpgate node remove`. \
                 `[cluster] restart_quorum = \"all\"` keeps the earlier rule",
            ],
            Self::SIXTH => &[
                "with journals, a partition without a current copy waits alone, and returns by itself with a node that has one",
                "DIGEST, INCREX, and the options that Redis 8 has added to SET, BITOP, XADD, XTRIM and ZUNION",
                "CONFIG SET of maxmemory, and `jumpgate reload` for all nodes",
                "zones, and chosen primaries for databases",
            ],
            Self::SEVENTH => &[
                "every node follows the rules of 0.7.0, because earlier releases can no longer join",
                "an expiry counts for 64 bytes less, so more keys fit into a memory limit",
                "a node with a journal keeps its data if `init --force` has made a second cluster",
                "clients that wait for the disks, as with WAITAOF, need one sync instead of a second",
                "a copy that moves stays on its old node until the new one has it in its journal",
                "`jumpgate status` names the nodes that lack the others' `sync = \"always\"`",
                "scripts may have the flag `allow-key-locking`, as those of Upstash's rate limiters do",
            ],
            Self::EIGHTH => &[
                "every node follows the rules of 0.8.0, because earlier releases can no longer join",
                "CONFIG SET of a `volatile-…` policy, which evicts no key without an expiry",
                "the stop of a node without Redis clients repeats no popped job",
                "a token for one database shares channels only with the clients of that database",
                "SCAN has WITHTYPE",
            ],
            _ => &[],
        }
    }

    /// The levels after this one, up to `last`.
    pub fn until(self, last: Self) -> impl Iterator<Item = Self> {
        (self.0 + 1..=last.0).map(Self)
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The version of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Release {
    /// Rises with changes that may break programs that use jumpgate.
    pub major: u16,
    /// Rises with additions.
    pub minor: u16,
    /// Rises with corrections.
    pub patch: u16,
}

impl Release {
    /// The first release. Its nodes don't send a [`SupportedLevels`], so a node without one runs this release.
    pub const FIRST: Self = Self { major: 0, minor: 1, patch: 0 };
    /// The release that brought level 2.
    pub const SECOND: Self = Self { major: 0, minor: 2, patch: 0 };
    /// The release that brought level 3.
    pub const THIRD: Self = Self { major: 0, minor: 3, patch: 0 };
    /// The release that brought level 4.
    pub const FOURTH: Self = Self { major: 0, minor: 4, patch: 0 };
    /// The release that brought level 5.
    pub const FIFTH: Self = Self { major: 0, minor: 5, patch: 0 };
    /// The release that brought level 6.
    pub const SIXTH: Self = Self { major: 0, minor: 6, patch: 0 };
    /// The release that brought level 7.
    pub const SEVENTH: Self = Self { major: 0, minor: 7, patch: 0 };
    /// The release of this program.
    pub const THIS: Self = Self {
        major: number(env!("CARGO_PKG_VERSION_MAJOR")),
        minor: number(env!("CARGO_PKG_VERSION_MINOR")),
        patch: number(env!("CARGO_PKG_VERSION_PATCH")),
    };
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// Parses a decimal number.
const fn number(digits: &str) -> u16 {
    let (bytes, mut at, mut value) = (digits.as_bytes(), 0, 0);
    while at < bytes.len() {
        value = value * 10 + (bytes[at] - b'0') as u16;
        at += 1;
    }
    value
}

/// The levels that a node supports, as it tells its peers.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SupportedLevels {
    /// The highest level that the node knows.
    pub newest: Level,
    /// The node's release.
    pub release: Release,
    /// The level of the node's cluster, as far as the node knows. A node that doesn't support this level can't join.
    pub cluster: Level,
}

crate::debug_as!(SupportedLevels { newest, release, cluster }, "Speech");

impl SupportedLevels {
    /// What this program announces if it knows levels up to `newest`, in a cluster of level `cluster`.
    #[must_use]
    pub fn new(newest: Level, cluster: Level) -> Self {
        let release = match newest {
            Level::FIRST => Release::FIRST,
            Level::SECOND => Release::SECOND,
            Level::THIRD => Release::THIRD,
            Level::FOURTH => Release::FOURTH,
            Level::FIFTH => Release::FIFTH,
            Level::SIXTH => Release::SIXTH,
            Level::SEVENTH => Release::SEVENTH,
            _ => Release::THIS,
        };
        Self { newest, release, cluster }
    }

    /// What a node of the first release would say.
    pub const FIRST: Self = Self { newest: Level::FIRST, release: Release::FIRST, cluster: Level::FIRST };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_the_version_of_the_package() {
        assert_eq!(Release::THIS.to_string(), env!("CARGO_PKG_VERSION"));
        assert!(
            [
                Release::FIRST,
                Release::SECOND,
                Release::THIRD,
                Release::FOURTH,
                Release::FIFTH,
                Release::SIXTH,
                Release::SEVENTH,
                Release::THIS
            ]
            .is_sorted_by(|a, b| a < b)
        );
    }

    #[test]
    fn every_level_after_the_first_says_what_it_brings() {
        let levels: Vec<u8> = Level::FIRST.until(Level::NEWEST).map(|level| level.0).collect();
        assert_eq!(levels, (2..=Level::NEWEST.0).collect::<Vec<_>>());
        assert!(Level::FIRST.until(Level::NEWEST).all(|level| !level.brings().is_empty()));
    }
}
