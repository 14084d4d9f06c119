//! How much data a node may hold.
//!
//! A node keeps room for the copies that it gets when other nodes die. Its *floor* assumes that these add half to its data,
//! as they do when keys are spread over three nodes. But no node ever holds more than all data of the cluster, and a node
//! that has the only large database already gets nothing more. So a node may also have a *budget* for all data of the cluster,
//! counted once. Its limit is then that budget, less the data that is only on other nodes, and never below the floor.
//!
//! `shard/sizes.rs` finds how much data is only on other nodes.

use jumpgate_types::base::{Feature, Level, Options};

use super::load::{FITS_PERCENT, OVERFULL_PERCENT, TIGHT_PERCENT};

/// The limit of one node at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct DataLimit {
    floor: u64,
    budget: u64,
    elsewhere_bytes: u64,
}

impl DataLimit {
    /// For a node in a cluster of `level`. `elsewhere_bytes` of the cluster's data are only on other nodes.
    pub(super) fn new(options: &Options, level: Level, elsewhere_bytes: u64) -> Self {
        // Below level 5, primaries don't tell their sizes.
        let budget = if level.has(Feature::MemoryBudget) { options.memory_budget_bytes } else { 0 };
        Self { floor: options.memory_bytes_max_at(level), budget, elsewhere_bytes }
    }

    /// A limit of `bytes`, without a budget.
    #[cfg(test)]
    pub(super) const fn fixed(bytes: u64) -> Self {
        Self { floor: bytes, budget: 0, elsewhere_bytes: 0 }
    }

    /// The same with a floor of at least `bytes`.
    pub(super) fn at_least(self, bytes: u64) -> Self {
        Self { floor: self.floor.max(bytes), ..self }
    }

    /// The limit for keys, values and their overhead.
    pub(super) fn bytes(self) -> u64 {
        self.floor.max(self.budget.saturating_sub(self.elsewhere_bytes))
    }

    /// The limit if this node held all data of the cluster. While that data is smaller, no node like this one is full.
    pub(super) fn most_bytes(self) -> u64 {
        self.floor.max(self.budget)
    }

    /// The most that writes which keep to the limit, and the copies of dead nodes, can put on a node like this one.
    pub(super) fn with_copies_of_the_dead(self) -> u64 {
        share(self.floor, OVERFULL_PERCENT).max(share(self.budget, FITS_PERCENT))
    }

    /// Up to which size a node that holds `held_bytes` takes copies that `min_copies` doesn't need. Its own share must fit again
    /// after a restart, when the cluster `has_all_nodes`. But the copies of other nodes must not be why writes are refused.
    pub(super) fn with_spare_copies(self, held_bytes: u64, has_all_nodes: bool) -> u64 {
        let percent = if has_all_nodes { FITS_PERCENT } else { TIGHT_PERCENT };
        // While all data is within the budget, each copy raises the limit by its own size.
        let uses_budget =
            has_all_nodes || held_bytes.saturating_add(self.elsewhere_bytes) <= share(self.budget, percent);
        share(if uses_budget { self.floor.max(self.budget) } else { self.floor }, percent)
    }
}

/// So many `percent` of `bytes`.
pub(super) const fn share(bytes: u64, percent: u64) -> u64 {
    (bytes / 100).saturating_mul(percent)
}
