//! Which nodes should hold a key: a hash of the key gives its partition, and a ranking of the slots gives the
//! partition's owners.
//!
//! Every node and every release computes the same answer from the same arguments, so nothing has to be agreed on or
//! sent. The answer is only the *target*. The control log has the actual primaries and in-sync sets, and rebalancing
//! moves these towards the target.
//!
//! ```text
//! key ──hash──▶ partition ──ranking of all slots──▶ owners: [primary, backup, backup …]
//!   └──hash──▶ hash slot ──▶ partition, in clusters that hash keys as Redis Cluster does
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `hash` | [`hash_key`] and [`partition_of`]: the partition in clusters that were founded at level 1 |
//! | `keys` | [`KeyPlaces`]: the partition of each key, by the kind of cluster |
//! | `jump` | [`jump()`], jump consistent hash |
//! | `map` | [`owners`] of one partition, [`PlacementMap`] of all |
//! | `layout` | [`Layout`]: the [`Zones`] and chosen primaries that adjust the rankings |
//! | `plan` | [`Plan`]: what a change of members moves |
//! | `set` | [`PartitionSet`] |
//!
//! Placement knows slots (positions in `cluster.toml`), not processes. A node that is down keeps its slot and its
//! partitions. Backups serve these partitions until a new process in the slot has been filled. Only adding, draining or
//! removing a node changes the members.
//!
//! Left out: weights. All members count the same.

mod hash;
mod jump;
mod keys;
mod layout;
mod map;
mod plan;
mod set;

pub use hash::{hash_key, partition_of};
pub use jump::jump;
pub use keys::KeyPlaces;
pub use layout::{Layout, Zones};
pub use map::{Owners, PlacementMap, owners};
pub use plan::{Move, Plan};
pub use set::PartitionSet;
