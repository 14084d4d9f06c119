//! Models the resident size of a process, which is larger than its data and falls slowly.

use std::time::Duration;

use jumpgate_core::node::{Node, Resident, ShardCore};
use jumpgate_types::base::{Instant, Slot};

use super::world::World;

const MEASURED_EVERY: Duration = Duration::from_millis(50);
/// How long the allocator keeps what was freed.
const FREED_AFTER: Duration = Duration::from_secs(1);

/// The pages of one process.
#[derive(Debug, Default)]
pub(super) struct Pages {
    bytes: u64,
    /// When all of them were last in use.
    used_at: Instant,
    measured_at: Instant,
}

impl Pages {
    /// Tells `node` its resident size, if that is due.
    pub(super) fn measure(&mut self, now: Instant, node: &mut Node, bytes_max: u64) {
        if now.since(self.measured_at) < MEASURED_EVERY {
            return;
        }
        if in_use(node) >= self.bytes || now.since(self.used_at) >= FREED_AFTER {
            (self.bytes, self.used_at) = (in_use(node), now);
        }
        self.measured_at = now;
        node.handle_resident(now, Resident::new(self.bytes, bytes_max, 1));
    }
}

impl World {
    /// What the process of `slot` uses now, in percent of [its limit](super::WorldOptions::process_bytes). At 100 the
    /// kernel would kill it.
    #[must_use]
    pub fn resident_percent(&self, slot: Slot) -> u64 {
        self.node(slot).map_or(0, in_use) * 100 / self.options.process_bytes[slot.index()]
    }
}

/// The allocator adds a quarter.
fn in_use(node: &Node) -> u64 {
    let ring_bytes: u64 = node.shards().iter().map(ShardCore::ring_bytes).sum();
    (node.load().memory_bytes + ring_bytes) / 4 * 5
}
