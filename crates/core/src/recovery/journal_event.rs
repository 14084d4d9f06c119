//! What a core reports to operators about journals.

use std::time::{Duration, UNIX_EPOCH};

use jumpgate_types::api::Database;
use jumpgate_types::base::{PartitionId, SlotSet};

use super::copies::Cost;
use crate::control::{Recovery, Revival, Source};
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
                "this node's journal falls behind: {why}. The death of all nodes would lose what no other journal has. \
                 Clients that wait for disks are held up, and a lone node may refuse writes"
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
fn describe_until(unix_ms: Option<u64>) -> String {
    unix_ms.map_or("of unknown age".to_owned(), |unix_ms| format!("complete up to {}", time_of_day(unix_ms)))
}

/// What a founding from journals would cost, by partitions and by databases.
pub(crate) fn describe_cost(cost: &Cost, found: &Recovery) -> String {
    let fresh = found.lossy.len().saturating_sub(cost.stale.len());
    let count = found.lossy.len() + found.lost.len();
    let mut parts = Vec::new();
    if fresh > 0 {
        parts.push(format!("{fresh} partitions are {}", describe_until(cost.fresh_until_ms)));
    }
    for (partitions, state) in [(&cost.stale, describe_until(cost.stale_until_ms)), (&found.lost, "LOST".to_owned())] {
        if !partitions.is_empty() {
            parts.push(format!(
                "{} partitions are {state}, with {}",
                partitions.len(),
                describe_keys(partitions, count)
            ));
        }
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
    if !unknown.is_empty() {
        reasons.push(format!("cluster.toml lacks {} of their nodes (to use all files, put them back)", unknown.len()));
    }
    let missing = missing.difference(others).difference(unknown);
    if !missing.is_empty() {
        reasons.push(format!("the files of {} are missing or can't be used", names(missing)));
    }
    if !others.is_empty() {
        reasons.push(format!("the files of {} are from another run of the cluster", names(others)));
    }
    if !is_certain {
        reasons.push("the cluster may have run on after the last entries".to_owned());
    }
    if reasons.is_empty() { "some partitions have no recent copy in them".to_owned() } else { reasons.join(", and ") }
}

/// With what a partition is revived, in the order of the sentences about them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RevivalKind {
    Journal,
    AcceptedLoss,
    Kept,
    Empty,
}

/// A sentence for each kind of these `revivals`, in a cluster of `count` partitions.
pub(crate) fn describe_revivals(revivals: &[Revival], count: usize) -> Vec<String> {
    let kind = |revival: &Revival| match revival.source {
        Source::Empty => RevivalKind::Empty,
        _ if revival.is_agreed => RevivalKind::AcceptedLoss,
        Source::Loaded(copy) if copy.on_disk.is_none() => RevivalKind::Kept,
        _ => RevivalKind::Journal,
    };
    let mut sorted = revivals.to_vec();
    sorted.sort_by_key(kind);
    let sentence = |alike: &[Revival]| {
        let partitions: Vec<PartitionId> = alike.iter().map(|revival| revival.partition).collect();
        let these = format!("{} partition(s), with {},", alike.len(), describe_keys(&partitions, count));
        let until = describe_until(alike.iter().map(|revival| revival.complete_until_ms).min().flatten());
        let age = format!("Their data is {until}; later writes may be missing");
        match kind(&alike[0]) {
            RevivalKind::Journal => format!("{these} continue with journals. {age}"),
            RevivalKind::AcceptedLoss => {
                format!("{these} continue with the best copies that are left, after an accepted loss. {age}")
            }
            RevivalKind::Kept => format!("{these} continue with the copies that a node has kept"),
            RevivalKind::Empty => format!("{these} have no copy, and begin empty"),
        }
    };
    sorted.chunk_by(|one, other| kind(one) == kind(other)).map(sentence).collect()
}
