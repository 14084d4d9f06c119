//! Moves the data of a shard's replicas out of sparse pages. The runtime knows the pages, and decides when that is due.

use jumpgate_types::base::Mover;

use super::ShardCore;
use crate::store::Bookmark;

/// Where the next step begins.
#[derive(Debug, Default)]
pub(super) struct Defragmentation {
    /// The index of a replica.
    replica: usize,
    bookmark: Bookmark,
}

impl ShardCore {
    /// Passes blocks of the data to `mover` until it is spent. Returns whether a pass over all data has ended. The next call then
    /// begins another one.
    pub fn defragment(&mut self, mover: &mut Mover<'_>) -> bool {
        let Defragmentation { replica: index, bookmark } = &mut self.defragmentation;
        while !mover.is_spent() {
            let Some(replica) = self.replicas.get_mut(*index) else {
                (*index, *bookmark) = Default::default();
                return true;
            };
            let next = replica.defragment(std::mem::take(bookmark), mover);
            *index += usize::from(next.is_none());
            *bookmark = next.unwrap_or_default();
        }
        false
    }
}
