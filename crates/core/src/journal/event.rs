//! What a core reports to operators about journals.

use std::time::{Duration, UNIX_EPOCH};

use jumpgate_types::api::Database;
use jumpgate_types::base::{PartitionId, SlotSet};

use crate::control::Recovery;
use crate::journal::Cost;
use crate::placement::KeyPlaces;

/// The last moment that has a year of four digits.
const UNIX_MS_MAX: u64 = 253_402_300_799_999;

/// An event about journals.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JournalEvent {
    /// This node's journal falls behind, for this reason.
    Trouble(String),
    /// This node's journal has caught up after trouble.
    CaughtUp,
    /// The cluster is founded with journals.
    Restored {
        /// The time of day up to which all data is complete, if there is one.
        complete_until_ms: Option<u64>,
        /// The time since then, by this node's clock.
        age: Duration,
    },
    /// Partitions have no primary, for this reason.
    PartitionsWait(String),
    /// Partitions that had no primary continue, as this sentence says.
    Revived(String),
}

impl JournalEvent {
    /// Whether the event is logged as a warning.
    #[must_use]
    pub const fn is_warning(&self) -> bool {
        !matches!(self, Self::CaughtUp)
    }

    /// The event as text.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::Trouble(why) => format!(
                "this node's journal falls behind: {why}. Clients are served as usual, but the death of all nodes would lose \
                 what no other journal has"
            ),
            Self::CaughtUp => "this node's journal has caught up".to_owned(),
            Self::Restored { complete_until_ms: Some(unix_ms), age } => format!(
                "the cluster continues with its journals. The data is complete up to {}, which is {} ago; later writes may be \
                 missing",
                time_of_day(*unix_ms),
                humantime::format_duration(Duration::from_secs(age.as_secs()))
            ),
            Self::Restored { complete_until_ms: None, .. } => {
                "the cluster continues with its journals. Some partitions are lost, or of unknown age".to_owned()
            }
            Self::PartitionsWait(text) | Self::Revived(text) => text.clone(),
        }
    }
}

fn time_of_day(unix_ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(unix_ms.min(UNIX_MS_MAX))).to_string()
}

/// Says up to which Unix time some data is complete.
pub(crate) fn describe_until(unix_ms: Option<u64>) -> String {
    unix_ms.map_or("of unknown age".to_owned(), |unix_ms| format!("complete up to {}", time_of_day(unix_ms)))
}

/// What a founding from journals would cost, by partitions and by databases.
pub(crate) fn describe_cost(cost: &Cost, found: &Recovery) -> String {
    let fresh = found.lossy.len().saturating_sub(cost.stale.len());
    let count = found.lossy.len() + found.lost.len();
    let mut parts = Vec::new();
    parts.extend((fresh > 0).then(|| format!("{fresh} partitions are {}", describe_until(cost.fresh_until_ms))));
    for (partitions, state) in [(&cost.stale, describe_until(cost.stale_until_ms)), (&found.lost, "LOST".to_owned())] {
        let named =
            || format!("{} partitions are {state}, with {}", partitions.len(), describe_keys(partitions, count));
        parts.extend((!partitions.is_empty()).then(named));
    }
    parts.join("; ")
}

/// Describes which keys `partitions` hold, of `count` partitions in all. It names databases, because a single partition
/// with a database may hold most of the data.
pub(crate) fn describe_keys(partitions: &[PartitionId], count: usize) -> String {
    // The place of a database doesn't depend on the hash.
    let places = KeyPlaces::Xxh3(count as u16);
    let databases = Database::all().filter(|database| partitions.contains(&places.partition_of(&database.prefix())));
    let numbers: Vec<String> = databases.map(|database| database.number().to_string()).collect();
    let share = format!("{} % of the main key space", (partitions.len() * 100).div_ceil(count.max(1)));
    match numbers.len() {
        0 => share,
        1 => format!("{share} and database {}", numbers[0]),
        _ => format!("{share} and the databases {}", numbers.join(", ")),
    }
}

/// Why journals aren't enough, as the beginning of a sentence. `names` gives the names of the first `slots` slots.
pub(crate) fn describe_shortfall(
    missing: SlotSet,
    others: SlotSet,
    is_certain: bool,
    slots: usize,
    names: impl Fn(SlotSet) -> String,
) -> String {
    let mut reasons = Vec::new();
    let unknown = missing.difference(SlotSet::first(slots));
    let lacks = || format!("cluster.toml lacks {} of their nodes (to use all files, put them back)", unknown.len());
    reasons.extend((!unknown.is_empty()).then(lacks));
    let missing = missing.difference(others).difference(unknown);
    reasons
        .extend((!missing.is_empty()).then(|| format!("the files of {} are missing or can't be used", names(missing))));
    reasons.extend(
        (!others.is_empty()).then(|| format!("the files of {} are from another run of the cluster", names(others))),
    );
    reasons.extend((!is_certain).then(|| "the cluster may have run on after the last entries".to_owned()));
    if reasons.is_empty() { "some partitions have no recent copy in them".to_owned() } else { reasons.join(", and ") }
}
