//! Redis' setting `save`: when the data is saved without a command.

use std::fmt;
use std::time::Duration;

/// Pairs of seconds and changes. A save is due once both numbers of any pair are reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavePoints(pub(super) Vec<[u64; 2]>);

impl Default for SavePoints {
    /// Those of Redis 7.
    fn default() -> Self {
        Self(vec![[3600, 1], [300, 100], [60, 10_000]])
    }
}

impl SavePoints {
    /// Reads numbers with spaces between them.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let numbers: Result<Vec<u64>, _> = text.split_ascii_whitespace().map(str::parse).collect();
        match numbers.as_ref().map(|numbers| numbers.as_chunks()) {
            Ok((pairs, [])) => Ok(Self(pairs.to_vec())),
            _ => Err("write pairs of numbers, or \"\""),
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a save is due if the last one has this `age`, and lacks so many `changes`.
    pub(crate) fn is_due(&self, age: Duration, changes: u64) -> bool {
        self.0.iter().any(|[seconds, least]| age.as_secs() >= *seconds && changes >= *least)
    }
}

impl fmt::Display for SavePoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.as_flattened().iter().map(u64::to_string).collect::<Vec<_>>().join(" "))
    }
}
