//! Tracks evicted values, so that the checks don't take them for lost writes.

use jumpgate_core::store::Effect;
use jumpgate_types::api::Key;
use jumpgate_types::base::{Slot, Version};

use super::clients::{is_brief, is_lasting};
use super::redis::is_redis_key;
use super::world::World;

impl World {
    /// Tells the clients' histories what the primaries of `slot` have evicted. To be called before clients are answered.
    pub(super) fn note_evictions(&mut self, slot: Slot) {
        let process = &self.nodes[slot.index()];
        let Some(node) = &process.node else { return };
        let shards = node.shards().iter().zip(&process.use_counts_seen);
        let used = shards.flat_map(|(shard, seen)| shard.used_since(*seen));
        let rings = used.filter(|replica| replica.is_primary()).map(|replica| replica.ring());
        let entries = rings.flat_map(|ring| ring.after(ring.base()).into_iter().flatten());
        let mut lasting = None;
        for (key, version) in entries.filter_map(|entry| evicted(&entry.effect)) {
            if self.clients.evict(key, version) {
                *self.counts.entry("eviction").or_default() += 1;
                if self.options.evicts_only_expiring && is_lasting(key) {
                    lasting = Some(key.clone());
                }
            }
        }
        if let Some(key) = lasting {
            self.complain(format!("{key} has no expiry, and is evicted"));
        }
    }
}

/// The key and the version of an eviction. At level 1, an eviction looks like an expiry.
fn evicted(effect: &Effect) -> Option<(&Key, Version)> {
    match effect {
        Effect::Evict { key, version } => Some((key, *version)),
        Effect::Delete { key, version, expired: true, .. } if !is_brief(key) && !is_redis_key(key) => {
            Some((key, *version))
        }
        _ => None,
    }
}
