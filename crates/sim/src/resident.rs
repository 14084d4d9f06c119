//! Models the resident size of a process, which is larger than its data and falls slowly.

use std::time::Duration;

use jumpgate_core::node::{Node, Resident, ShardCore};
use jumpgate_types::base::{Instant, Slot};

use super::world::World;

const MEASURED_EVERY: Duration = Duration::from_millis(50);
/// How long the allocator keeps what was freed.
const FREED_AFTER: Duration = Duration::from_secs(1);

/// What a process takes beside its data.
#[derive(Clone, Copy, Debug)]
pub struct Footprint {
    /// The size of a process without data.
    pub empty_bytes: u64,
    /// The resident size of data, in percent of its accounted size.
    pub data_percent: u64,
    /// The buffers that a process needs while its data grows.
    pub buffer_bytes: u64,
}

impl Default for Footprint {
    /// The allocator adds a quarter.
    fn default() -> Self {
        Self { empty_bytes: 0, data_percent: 125, buffer_bytes: 0 }
    }
}

impl Footprint {
    fn in_use(self, node: &Node) -> u64 {
        let ring_bytes: u64 = node.shards().iter().map(ShardCore::ring_bytes).sum();
        self.empty_bytes + (node.load().memory_bytes + ring_bytes) * self.data_percent / 100
    }
}

/// The pages of one process.
#[derive(Debug, Default)]
pub(super) struct Pages {
    bytes: u64,
    /// When all of them were last in use.
    used_at: Instant,
    measured_at: Instant,
    /// The size of the data then.
    data_bytes: u64,
}

impl Pages {
    /// Tells `node` its resident size, if that is due.
    pub(super) fn measure(&mut self, now: Instant, node: &mut Node, bytes_max: u64, footprint: Footprint) {
        if now.since(self.measured_at) < MEASURED_EVERY {
            return;
        }
        let data_bytes = node.load().memory_bytes;
        let bytes = footprint.in_use(node) + if data_bytes > self.data_bytes { footprint.buffer_bytes } else { 0 };
        if bytes >= self.bytes || now.since(self.used_at) >= FREED_AFTER {
            (self.bytes, self.used_at) = (bytes, now);
        }
        (self.measured_at, self.data_bytes) = (now, data_bytes);
        node.handle_resident(now, Resident::new(self.bytes, bytes_max, 1));
    }
}

impl World {
    /// What the process of `slot` uses now, in percent of [its limit](super::WorldOptions::process_bytes). At 100 the
    /// kernel would kill it.
    #[must_use]
    pub fn resident_percent(&self, slot: Slot) -> u64 {
        let bytes = self.node(slot).map_or(0, |node| self.options.footprint.in_use(node));
        bytes * 100 / self.options.process_bytes[slot.index()]
    }
}
