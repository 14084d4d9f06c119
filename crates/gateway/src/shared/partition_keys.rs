//! Finds a key in each partition. Requests are routed by key, so a request about a partition needs such a key.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use jumpgate_types::api::{Error, Key};
use jumpgate_types::base::{NodeId, limits};

use super::Shared;
use crate::service::Core;

/// The most candidate keys that are tried. Each has a chance of one in the number of partitions to be in the right one.
pub(crate) const NAMES_TRIED_MAX: usize = 32 * limits::PARTITIONS_MAX;

/// For each partition, the first key of a series that is placed there. So all gateways choose the same one.
#[derive(Default)]
pub(crate) struct PartitionKeys(Mutex<Found>);

#[derive(Default)]
struct Found {
    /// The node's identity when these keys were found. It changes in a new cluster, which may place keys differently.
    node: NodeId,
    tried: usize,
    by_partition: BTreeMap<u16, Key>,
}

impl PartitionKeys {
    /// The key of `partition`; `None` if there is no such partition. `nth` yields the candidates, and must yield the
    /// same series in every call.
    pub(crate) async fn of(
        &self,
        core: &dyn Core,
        partition: u16,
        nth: impl Fn(usize) -> Key,
    ) -> Result<Option<Key>, Error> {
        loop {
            {
                let mut found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
                if found.node != core.node() {
                    *found = Found { node: core.node(), ..Found::default() };
                }
                if found.tried == NAMES_TRIED_MAX || found.by_partition.contains_key(&partition) {
                    return Ok(found.by_partition.get(&partition).cloned());
                }
                let key = nth(found.tried);
                found.by_partition.entry(partition_of(core, &key)?).or_insert(key);
                found.tried += 1;
            }
            tokio::task::consume_budget().await;
        }
    }
}

impl Shared {
    /// A key by which a run reaches the primary of `partition`; `None` if there is no such partition.
    pub(crate) async fn route_to(&self, partition: u16) -> Result<Option<Key>, Error> {
        let nth = |nth: usize| Key::new(nth.to_string()).expect("a number is a key");
        self.partition_routes.of(&*self.core, partition, nth).await
    }
}

/// The partition of `key`.
pub(crate) fn partition_of(core: &dyn Core, key: &Key) -> Result<u16, Error> {
    let location = core.locate(key).ok_or_else(|| Error::NoQuorum("this node knows no cluster yet".to_owned()))?;
    Ok(location.partition)
}
