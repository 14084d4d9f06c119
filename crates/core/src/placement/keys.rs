//! The partition of each key, by the [`KeyHash`] that the cluster was founded with.

use std::sync::Arc;

use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::base::{HASH_SLOTS, KeyHash, PartitionId, Slot, SlotSet, hash_slot};

use super::hash::partition_of;
use super::map::{front_slots, owners};

/// The number of node slots that decide the order of partitions. It must never change, because another order would move
/// keys.
const ORDERED_BY: u8 = 64;
/// In clusters of up to this number of nodes, partitions with the same first backup also lie side by side. It must
/// never change either. A higher number would double the ranges of hash slots in larger clusters.
const ORDERED_BY_BACKUP: u8 = 5;
/// The partition of each database, modulo the number of partitions; the last one is [`Database::SCRIPTS`]. It must never
/// change either. With 3, 4 or 5 nodes, the first 3, 4 or 5 databases have different primaries, and the 16 are spread
/// evenly. Each number is that of its database modulo 16, which spreads them over shards.
const OF_DATABASES: [u16; Database::COUNT as usize + 1] =
    [0, 113, 194, 83, 4, 85, 166, 7, 216, 153, 10, 27, 188, 253, 14, 95, 16];

/// The partition of each key of one cluster.
///
/// A clone costs as much as a reference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyPlaces {
    /// [`KeyHash::Xxh3`]: the hash selects one of this number of partitions.
    Xxh3(u16),
    /// [`KeyHash::Crc16`]: each partition has the same share of hash slots, in this order.
    Crc16(Arc<[PartitionId]>),
}

impl KeyPlaces {
    /// The places in a cluster of `partitions` partitions.
    ///
    /// # Panics
    /// If there are no partitions, or more than hash slots.
    #[must_use]
    pub fn new(hash: KeyHash, partitions: u16) -> Self {
        assert!((1..=HASH_SLOTS).contains(&partitions), "keys are to be placed in {partitions} partitions");
        match hash {
            KeyHash::Xxh3 => Self::Xxh3(partitions),
            KeyHash::Crc16 => Self::Crc16(in_hash_slot_order(partitions).into()),
        }
    }

    /// Whether these are the places for `hash` and `partitions`.
    #[must_use]
    pub fn is_of(&self, hash: KeyHash, partitions: u16) -> bool {
        self.hash() == hash && self.partitions() == partitions
    }

    /// How keys are hashed.
    #[must_use]
    pub const fn hash(&self) -> KeyHash {
        match self {
            Self::Xxh3(_) => KeyHash::Xxh3,
            Self::Crc16(_) => KeyHash::Crc16,
        }
    }

    /// The number of partitions.
    #[must_use]
    pub fn partitions(&self) -> u16 {
        match self {
            Self::Xxh3(partitions) => *partitions,
            Self::Crc16(order) => order.len() as u16,
        }
    }

    /// The partition of a key with these stored bytes.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> PartitionId {
        if key.first().is_none_or(|first| *first < KeySpace::BINARY_PREFIX[0]) {
            return self.partition_of_name(key);
        }
        match Database::of_stored(key) {
            Some(Database::HOLDS) => {
                Key::route_of_hold(key).map_or(PartitionId(0), |route| self.partition_of(route.as_bytes()))
            }
            Some(database) => Self::of_database(database, self.partitions()),
            None => self.partition_of_name(Key::name_of(key)),
        }
    }

    /// The partition of `database` among so many `partitions`, however keys are hashed.
    ///
    /// # Panics
    /// If there are no partitions, or for [`Database::HOLDS`], whose keys lie with their jobs.
    #[must_use]
    #[inline]
    pub fn of_database(database: Database, partitions: u16) -> PartitionId {
        PartitionId(OF_DATABASES[usize::from(database.number())] % partitions)
    }

    /// The partition of the main key space's key with this name.
    #[inline(always)]
    fn partition_of_name(&self, key: &[u8]) -> PartitionId {
        match self {
            Self::Xxh3(partitions) => partition_of(key, *partitions),
            Self::Crc16(order) => of_hash_slot(order, hash_slot(key)),
        }
    }

    /// The partition of each hash slot, in the order of slots; `None` if keys have no hash slots.
    #[must_use]
    pub fn by_hash_slot(&self) -> Option<impl Iterator<Item = PartitionId>> {
        let Self::Crc16(order) = self else { return None };
        Some((0..HASH_SLOTS).map(|slot| of_hash_slot(order, slot)))
    }
}

fn of_hash_slot(order: &[PartitionId], slot: u16) -> PartitionId {
    order[usize::from(slot) * order.len() / usize::from(HASH_SLOTS)]
}

/// The partitions in the order in which they take hash slots.
///
/// Clients of Redis Cluster are told which node serves which slots, range by range. So partitions that the same node
/// leads should lie side by side, whatever the number of nodes. A series of questions splits them into ever smaller
/// groups: would the second of two nodes lead the partition? Would the third of three? This gives 3 ranges for three
/// nodes, 27 for five and about 500 for ten. Ordering by partition number would give thousands.
fn in_hash_slot_order(partitions: u16) -> Vec<PartitionId> {
    let numbers = || (0..partitions).map(PartitionId);
    let led: Vec<SlotSet> = numbers().map(|partition| front_slots(partition, u64::from(ORDERED_BY))).collect();
    // Each partition with its answers so far, one bit each. Partitions with the same answers are a group.
    let mut order: Vec<(u128, PartitionId)> = numbers().map(|partition| (0, partition)).collect();
    for slot in (1..ORDERED_BY).map(Slot) {
        divide(&mut order, |partition| led[partition.index()].contains(slot));
        if (2..ORDERED_BY_BACKUP).contains(&slot.0) {
            let nodes = SlotSet::first(slot.index() + 1);
            divide(&mut order, |partition| owners(partition, nodes, 2).contains(slot));
        }
    }
    order.into_iter().map(|(_, partition)| partition).collect()
}

/// Divides each group by the answer to a question. A group begins with the answer with which the group before it ends,
/// so that these two parts make one range.
fn divide(order: &mut [(u128, PartitionId)], question: impl Fn(PartitionId) -> bool) {
    let mut first = false;
    for group in order.chunk_by_mut(|left, right| left.0 == right.0) {
        for (answers, partition) in &mut *group {
            *answers = *answers << 1 | u128::from(question(*partition) != first);
        }
        group.sort_unstable();
        first ^= group.last().is_some_and(|(answers, _)| answers & 1 == 1);
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::KeySpace;

    use super::*;
    use crate::placement::PlacementMap;

    fn order(partitions: u16) -> Vec<u16> {
        in_hash_slot_order(partitions).into_iter().map(|partition| partition.0).collect()
    }

    /// Any change would move the keys of running clusters.
    #[test]
    fn the_order_of_partitions_never_changes() {
        assert_eq!(order(16), [6, 9, 2, 1, 4, 15, 10, 11, 5, 8, 0, 13, 7, 3, 14, 12]);
        let all = order(4096);
        let mixed = all.iter().fold(0_u64, |sum, number| sum.wrapping_mul(1_000_003).wrapping_add(u64::from(*number)));
        assert_eq!(mixed, 9_754_902_446_348_376_598);
        let places = KeyPlaces::new(KeyHash::Crc16, 4096);
        assert_eq!(places.partition_of(b"user:42"), PartitionId(3150));
    }

    fn of_databases(places: &KeyPlaces) -> Vec<PartitionId> {
        let of = |database| {
            let key = Key::in_space(KeySpace::Database(database), b"{any} name").expect("a key");
            assert_eq!(places.partition_of(key.as_bytes()), places.partition_of(Key::all_of(database).as_bytes()));
            places.partition_of(key.as_bytes())
        };
        Database::all().chain([Database::SCRIPTS]).map(of).collect()
    }

    /// Any change would move the databases of running clusters.
    #[test]
    fn the_partitions_of_databases_never_change() {
        for hash in [KeyHash::Xxh3, KeyHash::Crc16] {
            let numbers = |partitions| of_databases(&KeyPlaces::new(hash, partitions)).into_iter().map(|it| it.0);
            assert!(numbers(4096).eq([0, 113, 194, 83, 4, 85, 166, 7, 216, 153, 10, 27, 188, 253, 14, 95, 16]));
            assert!(numbers(16).eq((0..16).chain([0])) && numbers(1).all(|number| number == 0));
        }
    }

    #[test]
    fn databases_are_spread_over_nodes_and_shards() {
        let partitions = &of_databases(&KeyPlaces::new(KeyHash::Crc16, 4096))[..16];
        let is_even = |places: &[usize], count| {
            let shares = || (0..count).map(|place| places.iter().filter(|it| **it == place).count());
            shares().all(|share| (places.len() / count..=places.len().div_ceil(count)).contains(&share))
        };
        for nodes in 2..=5 {
            let primary = |partition| owners(partition, SlotSet::first(nodes), 1).primary().expect("a node").index();
            let primaries: Vec<usize> = partitions.iter().copied().map(primary).collect();
            assert!(is_even(&primaries, nodes), "{nodes} nodes: {primaries:?}");
            assert!(nodes == 2 || is_even(&primaries[..nodes], nodes), "{nodes} nodes: {primaries:?}");
        }
        for shards in [2, 4, 8, 16] {
            assert!(is_even(&partitions.iter().map(|it| it.index() % shards).collect::<Vec<_>>(), shards));
        }
    }

    #[test]
    fn a_binary_key_is_placed_by_its_name() {
        let places = KeyPlaces::new(KeyHash::Crc16, 4096);
        let key = Key::in_space(KeySpace::Main, b"\xac\xed{user:42}").expect("a key");
        assert_eq!(places.partition_of(key.as_bytes()), places.partition_of(b"user:42"));
        assert_eq!(KeyPlaces::Xxh3(4096).partition_of(key.as_bytes()), partition_of(key.name(), 4096));
    }

    #[test]
    fn every_partition_has_its_share_of_slots() {
        for partitions in [1, 7, 64, 4096, 5000, HASH_SLOTS] {
            let places = KeyPlaces::new(KeyHash::Crc16, partitions);
            assert!(places.is_of(KeyHash::Crc16, partitions));
            let mut slots = vec![0_u16; usize::from(partitions)];
            places.by_hash_slot().expect("it has slots").for_each(|partition| slots[partition.index()] += 1);
            let share = HASH_SLOTS / partitions;
            assert!(
                slots.iter().all(|slots| (share..=share + 1).contains(slots)),
                "{partitions} partitions: {slots:?}"
            );
        }
        assert!(KeyPlaces::new(KeyHash::Xxh3, 7).by_hash_slot().is_none());
    }

    #[test]
    fn a_node_leads_few_ranges_of_slots() {
        let order = in_hash_slot_order(4096);
        for (nodes, most, most_without_one) in [(1, 1, 1), (2, 2, 1), (3, 3, 3), (4, 9, 9), (5, 27, 27), (10, 600, 900)]
        {
            let map = PlacementMap::derive(4096, SlotSet::first(nodes), u8::MAX);
            let ranges = |without: Option<Slot>| {
                let leader = |partition| map.ranking(partition).iter().copied().find(|slot| Some(*slot) != without);
                order.chunk_by(|left, right| leader(*left) == leader(*right)).count()
            };
            assert!(ranges(None) <= most, "{nodes} nodes lead {} ranges", ranges(None));
            for away in SlotSet::first(nodes).iter() {
                let ranges = ranges(Some(away));
                assert!(ranges <= most_without_one, "{nodes} nodes lead {ranges} ranges without {away}");
            }
        }
    }
}
