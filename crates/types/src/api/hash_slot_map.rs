//! Which node serves which hash slots, for clients of Redis Cluster.

use crate::base::{NodeId, Slot};

/// The nodes that serve the hash slots, as one node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HashSlotMap {
    /// The answering node.
    pub me: NodeId,
    /// The nodes that are up, in the order of their places in `cluster.toml`.
    pub nodes: Vec<NodeId>,
    /// Every hash slot once, in rising order. Neighbouring ranges have different nodes.
    pub ranges: Vec<HashSlotRange>,
}

/// Hash slots that the same node serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashSlotRange {
    /// The first hash slot.
    pub first: u16,
    /// The last hash slot.
    pub last: u16,
    /// The place of the node in `cluster.toml`.
    pub node: Slot,
}

impl HashSlotMap {
    /// The ranges of hash slots that `nodes` serve, one node for each hash slot.
    pub fn ranges_of(nodes: impl Iterator<Item = Slot>) -> Vec<HashSlotRange> {
        let mut ranges: Vec<HashSlotRange> = Vec::new();
        for (slot, node) in (0..).zip(nodes) {
            match ranges.last_mut() {
                Some(range) if range.node == node => range.last = slot,
                _ => ranges.push(HashSlotRange { first: slot, last: slot, node }),
            }
        }
        ranges
    }

    /// The node of each hash slot.
    pub fn by_hash_slot(&self) -> impl Iterator<Item = Slot> {
        self.ranges.iter().flat_map(|range| (range.first..=range.last).map(|_| range.node))
    }
}
