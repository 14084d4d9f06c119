//! The cluster port as a node of Redis Cluster, which serves only its own hash slots. With `[redis] own_slots_only = "off"` it is a
//! proxy for all keys instead.
//!
//! Cluster clients ask every node and add up the answers, while plain clients ask one node. A node can't tell which kind of client
//! a connection belongs to, because a cluster client asks for the map on only one of its connections. So a setting decides. By
//! default a plain client gets `MOVED` and `CROSSSLOT`, so its user notices the wrong port.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;

use jumpgate_types::api::{Database, Key};
use jumpgate_types::base::{KeyHash, Slot, SlotSet, hash_slot};
use jumpgate_types::redis::{ErrorCode, Failure};

use crate::shared::Shared;

/// The hash slots whose keys a node lists.
pub(super) struct OwnSlots {
    /// The first and the last one of each range, in rising order; `None` for all.
    ranges: Option<Vec<(u16, u16)>>,
}

impl OwnSlots {
    /// Those of these [`servers`], as of now.
    pub(super) fn of(shared: &Shared, servers: Option<SlotSet>) -> Self {
        let ranges = servers.and_then(|servers| {
            let own = shared.core.slot_map()?.ranges.into_iter().filter(|range| servers.contains(range.node));
            Some(own.map(|range| (range.first, range.last)).collect())
        });
        Self { ranges }
    }

    /// Whether there is none, as at a node that is drained.
    pub(super) fn is_empty(&self) -> bool {
        self.ranges.as_ref().is_some_and(Vec::is_empty)
    }

    /// Whether `key` has one of them.
    pub(super) fn has(&self, key: &Key) -> bool {
        self.ranges.as_ref().is_none_or(|ranges| {
            let slot = hash_slot(key.name());
            ranges.get(ranges.partition_point(|(_, last)| *last < slot)).is_some_and(|(first, _)| *first <= slot)
        })
    }

    /// A number that changes with them.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.ranges.hash(&mut hasher);
        hasher.finish()
    }
}

/// Whether the main key space has the rules of Redis Cluster. A cluster without hash slots is always a proxy.
#[inline]
pub(super) fn is_redis_cluster(shared: &Shared) -> bool {
    shared.options.redis_own_slots_only && shared.core.key_hash() == Some(KeyHash::Crc16)
}

/// The `MOVED` for a `client` that has sent `keys` of one hash slot, if another node serves them.
///
/// There is none while the nodes' views may differ. The command is forwarded then, so no client is sent in a circle, and a
/// failover stays invisible.
#[inline]
pub(super) fn redirection(shared: &Shared, client: IpAddr, keys: &[Key]) -> Option<Failure> {
    let (first, others) = keys.split_first()?;
    let primary = shared.core.primary_elsewhere(first)?;
    let address = shared.options.addresses_for(client).cluster.get(primary.index())?.as_ref()?;
    let slot = hash_slot(first.name());
    let is_one_slot = others.iter().all(|key| hash_slot(key.name()) == slot);
    is_one_slot.then(|| Failure::new(ErrorCode::Moved, format!("{slot} {}:{}", address.host, address.port)))
}

/// The nodes whose keys count as this node's own; `None` if all keys do.
///
/// Clients can't ask a node that lacks the cluster port. The first node that has it stands in for those.
pub(super) fn servers(shared: &Shared) -> Option<SlotSet> {
    if !is_redis_cluster(shared) {
        return None;
    }
    let addresses = &shared.options.redis_addresses;
    let has_port = |slot: &Slot| addresses.get(slot.index()).is_some_and(Option::is_some);
    let me = Some(shared.core.node().slot).filter(has_port)?;
    let mut own =
        SlotSet::first(addresses.len()).iter().filter(|slot| !has_port(slot)).fold(SlotSet::EMPTY, SlotSet::with);
    let first = || shared.core.database_nodes(Database::default()).serving.iter().map(|node| node.slot).find(has_port);
    if !own.is_empty() && first() != Some(me) {
        own = SlotSet::EMPTY;
    }
    Some(own.with(me))
}
