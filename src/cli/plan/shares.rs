//! How much of the data a placement gives to each node, and whether that is within the node's limit.

use std::collections::BTreeMap;

use indicatif::BinaryBytes;
use jumpgate_core::placement::PlacementMap;
use jumpgate_types::api::MemoryLimits;

/// The estimated size of each node's copies.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Shares {
    by_node: Vec<(String, u64)>,
    /// All data of the cluster, counted once.
    total_bytes: u64,
}

impl Shares {
    /// The shares under `map`. `sizes` are by partition, and `names` by slot.
    pub(super) fn of(map: &PlacementMap, sizes: &[u64], names: &[String]) -> Self {
        let mut by_node: Vec<(String, u64)> = names.iter().map(|name| (name.clone(), 0)).collect();
        for ((_, owners), size) in map.iter().zip(sizes) {
            for slot in owners.iter() {
                if let Some((_, bytes)) = by_node.get_mut(slot.index()) {
                    *bytes = bytes.saturating_add(*size);
                }
            }
        }
        Self { by_node, total_bytes: sizes.iter().copied().fold(0, u64::saturating_add) }
    }

    /// A sentence for each node in `limits` whose share is too large, or whose limit isn't known.
    pub(super) fn warnings(&self, limits: &BTreeMap<String, Option<MemoryLimits>>) -> Vec<String> {
        let mut warnings = Vec::new();
        for (node, bytes) in self.by_node.iter().filter(|(_, bytes)| *bytes > 0) {
            let share = BinaryBytes(*bytes);
            match limits.get(node) {
                Some(Some(limits)) if *bytes > self.bytes_max(limits, *bytes) => warnings.push(format!(
                    "the share of {node} DOES NOT FIT: it is about {share}, and its limit is {}. A full node refuses writes \
                     to its keys, or evicts. Give it more memory, or add nodes beside it",
                    BinaryBytes(self.bytes_max(limits, *bytes)),
                )),
                Some(None) => warnings
                    .push(format!("the share of {node} is about {share}, and it can't be asked whether that fits")),
                _ => {}
            }
        }
        warnings
    }

    /// The limit of a node once it holds `bytes`. An automatic limit leaves room for the data that the node lacks.
    fn bytes_max(&self, limits: &MemoryLimits, bytes: u64) -> u64 {
        match limits.data_bytes_min.zip(limits.budget_bytes) {
            Some((least, budget)) => least.max(budget.saturating_sub(self.total_bytes.saturating_sub(bytes))),
            None => limits.data_bytes,
        }
    }
}
