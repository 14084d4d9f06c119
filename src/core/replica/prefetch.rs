//! Brings what several inputs or effects will need into the processor's cache at once. One by one, each would wait for memory
//! several times.

use std::hint::black_box;

use super::Replica;
use crate::api::Key;
use crate::base::Seq;
use crate::store::Table;

/// How many uncommitted effects of a replica are looked at before a message. If it commits more, they fetch the rest.
const FIRST_EFFECTS: usize = 2;
/// With fewer effects there is little to gain, and more don't fit into the cache.
const EFFECTS_TOGETHER: std::ops::Range<u64> = 4..512;

impl Replica {
    /// For reads and writes of several keys, each with its replica.
    pub fn prefetch(places: &[(&Self, &Key)]) {
        black_box(places.iter().filter(|(replica, _)| replica.primary.is_some()).count());
        black_box(places.iter().filter(|(replica, _)| replica.is_serving()).count());
        let tables: Vec<(&Table, &Key)> = places.iter().map(|(replica, key)| (&replica.table, *key)).collect();
        Table::prefetch(&tables);
    }

    /// The keys of the first uncommitted effects.
    pub fn first_uncommitted_keys(&self) -> impl Iterator<Item = &Key> {
        let entries = self.uncommitted_entries().take(FIRST_EFFECTS);
        entries.filter_map(|(_, entry)| entry.effect.key())
    }

    /// For the effects up to `point`, which are about to be applied.
    pub(super) fn prefetch_through(&self, point: Seq) {
        let count = point.0.saturating_sub(self.applied.seq.0);
        if count < EFFECTS_TOGETHER.start {
            return;
        }
        let last = Seq(self.applied.seq.0 + count.min(EFFECTS_TOGETHER.end));
        let effects = || self.tail.range(self.applied.seq.next()..=last).map(|(_, entry)| &*entry.effect);
        let tables: Vec<(&Table, &Key)> = effects().filter_map(|effect| Some((&self.table, effect.key()?))).collect();
        Table::prefetch(&tables);
        if let Some(recent) = self.table.recent() {
            recent.prefetch(effects().filter_map(|effect| Some(effect.marked()?.once)));
        }
    }
}
