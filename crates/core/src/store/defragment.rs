//! Moves a table's records, rows and long keys out of sparse pages, in steps. See [`Mover`].
//!
//! The nodes of the standard library's trees stay. They have few sizes, so the next such nodes fill their pages again.

use std::collections::BTreeSet;
use std::ops::Bound;

use jumpgate_collections::RowsPlace;
use jumpgate_types::api::{CollectionId, Key};
use jumpgate_types::base::Mover;

use super::Table;
use super::records::Records;

/// Where the next step begins. Writes between two steps may shift some records past it, and those wait for the next pass.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bookmark {
    /// The number of the key space among those of the table.
    space: usize,
    part: Part,
}

/// The parts of a key space in their order, each with a place in it. `None` is the beginning.
#[derive(Clone, Debug)]
enum Part {
    /// The number of a leaf of the index.
    Records(usize),
    /// A rank in the expiry index.
    Deadlines(usize),
    ExpiringHashes(Option<(u64, Key)>),
    Rows(Option<(CollectionId, RowsPlace)>),
}

impl Default for Part {
    fn default() -> Self {
        Self::Records(0)
    }
}

impl Table {
    /// Passes its blocks to `mover`, from `start` on. Returns where to go on; `None` at the end of the table.
    pub(crate) fn defragment(&mut self, mut start: Bookmark, mover: &mut Mover<'_>) -> Option<Bookmark> {
        for (space, records) in self.spaces_mut().enumerate().skip(start.space) {
            mover.skip();
            if let Some(part) = defragment(records, std::mem::take(&mut start.part), mover) {
                return Some(Bookmark { space, part });
            }
        }
        None
    }
}

fn defragment(records: &mut Records, mut part: Part, mover: &mut Mover<'_>) -> Option<Part> {
    loop {
        part = match part {
            Part::Records(leaf) => match records.index.defragment(leaf, mover) {
                None => Part::Deadlines(0),
                Some(leaf) => return Some(Part::Records(leaf)),
            },
            Part::Deadlines(rank) => match records.expiry.defragment(rank, mover) {
                None => Part::ExpiringHashes(None),
                Some(rank) => return Some(Part::Deadlines(rank)),
            },
            Part::ExpiringHashes(after) => {
                match records.expiring_hashes.as_mut().and_then(|hashes| move_keys(hashes, after, mover)) {
                    None => Part::Rows(None),
                    reached => return Some(Part::ExpiringHashes(reached)),
                }
            }
            Part::Rows(start) => {
                return records.collections.as_mut()?.defragment(start, mover).map(|next| Part::Rows(Some(next)));
            }
        }
    }
}

/// Passes the keys of `entries` to `mover`. Returns the entry after which to go on; `None` at the end.
fn move_keys(
    entries: &mut BTreeSet<(u64, Key)>,
    after: Option<(u64, Key)>,
    mover: &mut Mover<'_>,
) -> Option<(u64, Key)> {
    let mut moved = Vec::new();
    let mut later = entries.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
    let reached = later.find(|(at, key)| {
        mover.skip();
        moved.extend(key.moved(mover).map(|key| (*at, key)));
        mover.is_spent()
    });
    let reached = reached.cloned();
    for entry in moved {
        entries.replace(entry);
    }
    reached
}
