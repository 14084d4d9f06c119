//! How far a node's files go, without loading them. A process compares that with another copy of the data before it
//! starts.

use jumpgate_types::base::{ClusterId, PartitionId, Seq};

use super::disk::Disk;
use super::file::Flaw;
use super::search::best_copy;
use super::survey::Survey;
use crate::keep::Offer;

/// The point of a cluster's history at which a journal or a kept file ends.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Reach {
    /// The known ancestors, the earliest first, and then the last cluster. Empty if the files have recorded none.
    pub lineage: Vec<ClusterId>,
    /// By partition: the last effect of the best copy; zero without one.
    pub last: Vec<Seq>,
    /// The time of day of the last checkpoint, in milliseconds.
    pub checkpoint_unix_ms: Option<u64>,
    /// Why the files may have had more.
    pub flaw: Option<Flaw>,
}

impl Reach {
    /// Reads the journal of a node in the cluster `name`, and changes no file. A copy that continues a kept file
    /// doesn't count.
    pub fn of_journal(disk: &mut dyn Disk, name: &str) -> Self {
        let mut numbers = match disk.list() {
            Ok(listing) => listing.numbers,
            Err(error) => return Self { flaw: Some(Flaw::Io(error)), ..Self::default() },
        };
        numbers.sort_unstable();
        let surveys: Vec<Survey> = numbers.iter().map(|number| Survey::of(disk, *number, name)).collect();
        let mut reach = Self::default();
        if let Some(state) = surveys.iter().rev().find_map(|survey| survey.state.as_ref()) {
            reach.lineage = state.origin.lineage(state.offer.cluster);
            let best = |number| best_copy(PartitionId(number as u16), &surveys, &reach.lineage, None);
            let last = |number| best(number).map_or(Seq::ZERO, |(spare, _)| spare.copy.last.seq);
            reach.last = (0..state.offer.holders.len()).map(last).collect();
        }
        reach.checkpoint_unix_ms = surveys.iter().rev().find_map(|survey| survey.newest).map(|moment| moment.unix_ms);
        reach.flaw = surveys.into_iter().filter_map(|survey| survey.flaw).find(Flaw::hides_data);
        reach
    }

    /// By the head of a kept file.
    #[must_use]
    pub fn of_kept(offer: &Offer) -> Self {
        let last = offer.copies.iter().map(|copy| copy.map_or(Seq::ZERO, |last| last.seq)).collect();
        Self { lineage: vec![offer.cluster], last, ..Self::default() }
    }
}
