//! Which copies and primaries must move when the members of a cluster change.

use jumpgate_types::base::{PartitionId, Slot};

use super::PlacementMap;

/// One copy of a partition that has to be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The partition.
    pub partition: PartitionId,
    /// The slot whose copy it replaces; `None` for an additional copy. The bytes come from the partition's primary.
    pub from: Option<Slot>,
    /// The slot that gets the copy.
    pub to: Slot,
}

/// The difference between two maps.
///
/// In each partition, the slots that come are paired with those that go, both in rising order. The rest are additional
/// or dropped copies.
///
/// From N to N + 1 nodes this is the least possible. Primaries move only to the new node, and so do copies if their
/// number stays the same. With one more copy of each partition, no other copies are made. The new node gets its share
/// within 5 %, at 4096 partitions and up to 16 nodes. (`replicas = "auto"` adds a copy at each even number.)
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Copies to make, in rising order of partitions.
    pub moves: Vec<Move>,
    /// Copies to drop without a replacement, because there are fewer copies than before.
    pub drops: Vec<(PartitionId, Slot)>,
    /// Partitions with another target primary, whether or not it already has a copy.
    pub primaries_moved: usize,
    /// All copies in the new map.
    copies: usize,
    /// Partitions in each map.
    partitions: usize,
}

impl Plan {
    /// The changes from `old` to `new`.
    ///
    /// # Panics
    /// If the maps have different numbers of partitions. A cluster's number is fixed when it is founded.
    #[must_use]
    pub fn between(old: &PlacementMap, new: &PlacementMap) -> Self {
        assert_eq!(
            old.partitions(),
            new.partitions(),
            "maps of different numbers of partitions have no plan between them"
        );
        let mut plan = Self { partitions: usize::from(new.partitions()), ..Self::default() };
        for ((partition, before), (_, after)) in old.iter().zip(new.iter()) {
            plan.copies += after.len();
            plan.primaries_moved += usize::from(before.primary() != after.primary());
            let (before, after) = (before.set(), after.set());
            let mut leaving = before.difference(after).iter();
            for to in after.difference(before).iter() {
                plan.moves.push(Move { partition, from: leaving.next(), to });
            }
            plan.drops.extend(leaving.map(|slot| (partition, slot)));
        }
        plan
    }

    /// The bytes to send. `partition_bytes` has the size of one copy of each partition; missing ones count as empty.
    #[must_use]
    pub fn bytes(&self, partition_bytes: &[u64]) -> u64 {
        self.moves.iter().filter_map(|a_move| partition_bytes.get(a_move.partition.index())).sum()
    }

    /// The bytes that `slot` receives, counted like [`Plan::bytes`].
    #[must_use]
    pub fn bytes_to(&self, slot: Slot, partition_bytes: &[u64]) -> u64 {
        let to_slot = self.moves.iter().filter(|a_move| a_move.to == slot);
        to_slot.filter_map(|a_move| partition_bytes.get(a_move.partition.index())).sum()
    }

    /// The share of all copies that have to be made, 0 to 1. The ideal for one more node is 1/(N + 1).
    #[must_use]
    pub fn moved_share(&self) -> f64 {
        share(self.moves.len(), self.copies)
    }

    /// The share of partitions with another target primary, 0 to 1. The ideal for one more node is 1/(N + 1).
    #[must_use]
    pub fn primaries_moved_share(&self) -> f64 {
        share(self.primaries_moved, self.partitions)
    }

    /// Whether nothing has to be done.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.moves.is_empty() && self.drops.is_empty() && self.primaries_moved == 0
    }
}

fn share(part: usize, whole: usize) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Options, SlotSet};

    use super::*;

    const PARTITIONS: u16 = 4096;

    fn map(members: SlotSet, replicas: u8) -> PlacementMap {
        PlacementMap::derive(PARTITIONS, members, replicas)
    }

    #[test]
    fn a_plan_pairs_new_members_with_leaving_ones() {
        // Four nodes, of which the first is drained, with two copies.
        let (old, new) = (map(SlotSet::first(4), 2), map(SlotSet::first(4).without(Slot(0)), 2));
        let plan = Plan::between(&old, &new);
        assert_eq!(plan.moves.len(), old.copies_of(Slot(0)), "only what the drained node owned is made anew");
        assert_eq!(plan.primaries_moved, old.primaries_of(Slot(0)));
        assert!(plan.drops.is_empty());
        for a_move in &plan.moves {
            assert_eq!(a_move.from, Some(Slot(0)));
            assert!(
                new.owners(a_move.partition).contains(a_move.to) && !old.owners(a_move.partition).contains(a_move.to)
            );
        }
    }

    #[test]
    fn a_plan_adds_or_drops_copies_when_their_number_changes() {
        let (two, three) = (map(SlotSet::first(5), 2), map(SlotSet::first(5), 3));
        let more = Plan::between(&two, &three);
        assert_eq!((more.moves.len(), more.drops.len(), more.primaries_moved), (4096, 0, 0));
        assert!(more.moves.iter().all(|a_move| a_move.from.is_none()));
        let fewer = Plan::between(&three, &two);
        assert_eq!((fewer.moves.len(), fewer.drops.len(), fewer.primaries_moved), (0, 4096, 0));
        assert!(!fewer.is_empty() && Plan::between(&two, &two).is_empty());
    }

    #[test]
    fn a_plan_counts_the_bytes_of_the_partitions_that_move() {
        let plan = Plan {
            moves: vec![
                Move { partition: PartitionId(0), from: None, to: Slot(1) },
                Move { partition: PartitionId(2), from: Some(Slot(0)), to: Slot(1) },
                Move { partition: PartitionId(2), from: Some(Slot(2)), to: Slot(3) },
                Move { partition: PartitionId(9), from: None, to: Slot(1) },
            ],
            ..Plan::default()
        };
        assert_eq!(plan.bytes(&[5, 70, 1000]), 2005);
        assert_eq!(plan.bytes_to(Slot(1), &[5, 70, 1000]), 1005);
    }

    #[test]
    fn primaries_move_within_5_percent_of_the_ideal() {
        for nodes in 1..=16 {
            let plan = Plan::between(&map(SlotSet::first(nodes), 1), &map(SlotSet::first(nodes + 1), 1));
            let ideal = 1.0 / (nodes + 1) as f64;
            let ratio = plan.primaries_moved_share() / ideal;
            assert!((0.95..=1.05).contains(&ratio), "{nodes} nodes and one more move {ratio} times the ideal");
            let newcomer = Slot(nodes as u8);
            assert!(plan.moves.iter().all(|a_move| a_move.to == newcomer), "a primary moved between old nodes");
        }
    }

    #[test]
    fn copies_move_no_more_than_they_must() {
        for nodes in 2..=16 {
            for (before, after) in [(2, 2), (2, 3), (Options::replicas_auto(nodes), Options::replicas_auto(nodes + 1))]
            {
                let plan = Plan::between(&map(SlotSet::first(nodes), before), &map(SlotSet::first(nodes + 1), after));
                let newcomer = Slot(nodes as u8);
                let to_newcomer = plan.moves.iter().filter(|a_move| a_move.to == newcomer).count();
                let share = to_newcomer as f64 / plan.copies as f64 * (nodes + 1) as f64;
                let case = format!("{nodes} nodes and one more, {before} copies and then {after}");
                assert!((0.95..=1.05).contains(&share), "{case}: the new one gets {share} of the ideal");
                let must = if before == after { to_newcomer } else { usize::from(PARTITIONS) };
                assert_eq!(plan.moves.len(), must, "{case}");
            }
        }
    }
}
