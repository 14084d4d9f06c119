//! Properties of the owners with zones and chosen primaries.

use std::sync::Arc;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::placement::{PlacementMap, Plan, owners};

const PARTITIONS: u16 = 256;

/// Slot n lies in the zone `zones[n]`.
fn zoned(zones: &[u8]) -> Layout {
    let zones = (0..).map(Slot).zip(zones).map(|(slot, zone)| (slot, format!("zone-{zone}")));
    Layout { zones: zones.collect(), ..Layout::default() }
}

fn map(partitions: u16, members: SlotSet, replicas: u8, layout: &Layout) -> PlacementMap {
    PlacementMap::with_layout(partitions, members, replicas, &Arc::new(layout.clone()))
}

fn any_zones() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(0..4_u8, 2..=30)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(121), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn without_settings_the_owners_are_the_released_ones(bits in any::<u32>(), replicas in 1..6_u8) {
        let members: SlotSet = (0..32).filter(|slot| bits >> slot & 1 == 1).map(Slot).collect();
        for (partition, found) in map(PARTITIONS, members, replicas, &Layout::default()).iter() {
            prop_assert_eq!(found, owners(partition, members, replicas));
        }
    }

    #[test]
    fn zones_move_one_copy_of_just_the_partitions_that_lie_in_one_zone(zones in any_zones(), replicas in 2..5_u8) {
        let members = SlotSet::first(zones.len());
        let is_in_one_zone = |slots: SlotSet| slots.iter().all(|slot| Some(zones[slot.index()]) == slots.lowest().map(|it| zones[it.index()]));
        for (partition, found) in map(PARTITIONS, members, replicas, &zoned(&zones)).iter() {
            let released = owners(partition, members, replicas);
            prop_assert_eq!(is_in_one_zone(found.set()), is_in_one_zone(members), "{}: {:?}", partition, found);
            let moved = usize::from(is_in_one_zone(released.set()) && !is_in_one_zone(members));
            prop_assert_eq!(found.set().difference(released.set()).len(), moved);
            prop_assert_eq!((found.primary(), found.len()), (released.primary(), released.len()));
        }
    }

    #[test]
    fn with_zones_a_new_member_takes_only_what_it_then_owns(zones in any_zones(), replicas in 1..5_u8, nth in 0..30_usize) {
        let (all, layout) = (SlotSet::first(zones.len()), zoned(&zones));
        let new = Slot((nth % zones.len()) as u8);
        let plan = Plan::between(&map(PARTITIONS, all.without(new), replicas, &layout), &map(PARTITIONS, all, replicas, &layout));
        prop_assert!(plan.moves.iter().all(|a_move| a_move.to == new), "{:?}", plan.moves);
    }

    #[test]
    fn a_chosen_primary_changes_only_the_partition_of_its_database(zones in any_zones(), db in 0..16_u8, nth in 0..30_usize) {
        let (members, before) = (SlotSet::first(zones.len()), zoned(&zones));
        let (chosen, mut after) = (Slot((nth % zones.len()) as u8), before.clone());
        after.primaries[usize::from(db)] = Some(chosen);
        let partition = KeyPlaces::of_database(Database::new(db).expect("it is small"), PARTITIONS);
        let [old, new] = [&before, &after].map(|layout| map(PARTITIONS, members, 2, layout));
        prop_assert_eq!(new.primary(partition), Some(chosen));
        prop_assert_eq!(after.zones.are_spanned_by(new.owners(partition).set()), after.zones.are_spanned_by(members));
        let plan = Plan::between(&old, &new);
        prop_assert!(plan.moves.len() <= 1 && plan.primaries_moved <= 1, "{:?}", plan);
        let without = members.without(chosen);
        prop_assert!(Plan::between(&map(PARTITIONS, without, 2, &before), &map(PARTITIONS, without, 2, &after)).is_empty());
    }
}

#[test]
fn in_zones_of_one_size_no_node_has_a_fifth_more_or_less_than_its_share() {
    for (nodes, count) in [(4, 2), (6, 2), (6, 3), (9, 3), (12, 4), (30, 3), (30, 10)] {
        let in_turns: Vec<u8> = (0..nodes).map(|slot| slot % count).collect();
        let in_blocks: Vec<u8> = (0..nodes).map(|slot| slot / (nodes / count)).collect();
        for (zones, replicas) in [(&in_turns, 2), (&in_blocks, 2), (&in_turns, 3), (&in_blocks, 3)] {
            let members = SlotSet::first(zones.len());
            let map = map(4096, members, replicas, &zoned(zones));
            for slot in members.iter() {
                let share = (map.copies_of(slot) * zones.len()) as f64 / (4096.0 * f64::from(replicas));
                assert!(
                    (0.8..=1.2).contains(&share),
                    "{slot} has {share} of its share of {replicas} copies in {zones:?}"
                );
            }
        }
    }
}

#[test]
fn a_layout_with_a_slot_in_two_zones_or_an_odd_name_is_unsound() {
    assert!(zoned(&[0, 1, 0]).is_sound());
    let of = |zones: &[(u8, &str)]| Layout {
        zones: zones.iter().map(|(slot, name)| (Slot(*slot), *name)).collect(),
        ..Layout::default()
    };
    assert!(!of(&[(0, "a"), (0, "b")]).is_sound());
    assert!(!of(&[(0, "a\nb")]).is_sound());
    assert!(!Layout { primaries: [Some(Slot(64)); _], ..Layout::default() }.is_sound());
}
