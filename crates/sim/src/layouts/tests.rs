//! Seeds of [`Layouts`], the rules that they need, and the cases that no seed draws.

use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Level, Slot};

use super::*;
use crate::scenario::{Scenario, is_whole};

const SECOND: Duration = Duration::from_secs(1);

#[track_caller]
fn assert_pass(outcomes: impl Iterator<Item = Outcome>, happened: &[&str]) {
    let outcomes: Vec<Outcome> = outcomes.collect();
    for (nth, outcome) in outcomes.iter().enumerate() {
        assert_eq!(outcome.complaints, [""; 0], "run {nth}");
    }
    for what in happened {
        assert!(outcomes.iter().any(|outcome| outcome.counts.contains_key(what)), "no run has had {what:?}");
    }
}

#[test]
fn zones_are_lost_and_layouts_change_amid_power_cuts() {
    assert_pass((0..4).map(|seed| Layouts::of(6).run(seed)), &["zone lost", "power cut amid a change of layout"]);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn the_same_holds_for_up_to_30_nodes() {
    assert_pass((0..).zip([3, 4, 9, 30]).map(|(seed, nodes)| Layouts::of(nodes).run(seed)), &["zone lost"]);
}

#[test]
fn clients_see_one_order_while_layouts_change_amid_all_other_faults() {
    let run = |seed| Scenario { changes_layout: true, ..Scenario::of(5) }.run(seed);
    assert_pass((0..4).map(run), &["layout changed"]);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn each_broken_rule_is_noticed() {
    for (rule, words) in [
        (Rule::OwnersSpanZones, "lies in one zone"),
        (Rule::FullCopiesSpanZones, "lies in one zone"),
        (Rule::StandInsSpanZones, "has no stand-in in another zone"),
        (Rule::FilesAgreeOnLayout, "the zones have changed"),
    ] {
        let is_noticed = |seed| Layouts::of(6).run(seed).complaints.concat().contains(words);
        assert!(with_broken(rule, || (0..24).any(is_noticed)), "{rule:?}");
    }
}

fn started(options: WorldOptions) -> World {
    let mut world = World::new(WorldOptions { replicas: Some(2), ..options }, 1);
    assert!(world.run_until(ANSWERS_WITHIN, is_whole));
    world
}

fn zoned(zones: &[&str]) -> Layout {
    Layout { zones: (0..).map(Slot).zip(zones.iter().copied()).collect(), ..Layout::default() }
}

/// The layout in force after two seconds, and the refusals in the status of each running node.
fn settled(world: &mut World) -> (Layout, Vec<String>) {
    world.run(2 * SECOND);
    let refusals = |slot: Slot| Some(world.node(slot)?.control().layout_status(world.clock(slot))?.refusals.concat());
    let layout = Layout::clone(world.leading_node().expect("a node leads").view().targets.layout());
    (layout, world.running().into_iter().map(|slot| refusals(slot).unwrap_or_default()).collect())
}

#[test]
fn a_cluster_is_founded_with_the_layout_of_most_files() {
    let layout = zoned(&["a", "a", "b", "b", "c"]);
    let mut world =
        World::new(WorldOptions { nodes: 5, replicas: Some(2), layout: layout.clone(), ..WorldOptions::default() }, 1);
    world.edit_layout(Slot(0), &zoned(&["a", "b", "b", "b", "c"]));
    assert!(
        world.run_until(ANSWERS_WITHIN, |world| world.leading_node().is_some_and(|it| it.view().settings.is_some()))
    );
    assert_eq!(world.find_record(|record| count_zones(&layout, record.in_sync) < 2), None);
    let (in_force, refusals) = settled(&mut world);
    assert_eq!(in_force, layout);
    assert!(
        refusals.iter().all(|why| why.contains("that of n1 puts n2 into zone b, and that of n2 into zone a")),
        "{refusals:?}"
    );
}

#[test]
fn a_founding_counts_a_misspelt_zone_as_the_one_that_it_looks_like() {
    let mut world =
        started(WorldOptions { nodes: 4, layout: zoned(&["west", "west", "wset", "east"]), ..WorldOptions::default() });
    let (in_force, refusals) = settled(&mut world);
    assert_eq!(in_force, zoned(&["west", "west", "west", "east"]));
    assert!(refusals.iter().all(|why| why.contains("misspelt")), "{refusals:?}");
}

#[test]
fn nodes_that_know_only_their_own_zones_complete_the_layout_and_may_move() {
    let mut world = started(WorldOptions::default());
    let own = |slot, zone| Layout { zones: [(Slot(slot), zone)].into_iter().collect(), ..Layout::default() };
    world.edit_layout(Slot(0), &own(0, "a"));
    world.edit_layout(Slot(1), &own(1, "b"));
    let (in_force, refusals) = settled(&mut world);
    assert!(
        in_force.is_empty() && refusals.iter().all(|why| why.contains("n1 has a zone and n3 has none")),
        "{refusals:?}"
    );
    world.edit_layout(Slot(2), &own(2, "A"));
    let (in_force, refusals) = settled(&mut world);
    assert!(in_force.is_empty() && refusals.iter().all(|why| why.contains("misspelt")), "{refusals:?}");
    world.edit_layout(Slot(2), &own(2, "c"));
    assert_eq!(settled(&mut world).0, zoned(&["a", "b", "c"]));
    world.kill(Slot(2));
    assert_eq!(settled(&mut world).0, zoned(&["a", "b", "c"]));
    world.edit_layout(Slot(2), &own(2, "a"));
    world.start(Slot(2));
    assert_eq!(settled(&mut world), (zoned(&["a", "b", "a"]), vec![String::new(); 3]));
}

/// Three nodes of 1 MiB with journals. Database 0 has `bytes`, and one node has no copy of it.
fn with_database(bytes: usize, layout: Layout) -> (World, Slot) {
    let mut world = started(WorldOptions { memory_bytes: Some(1 << 20), layout, ..Layouts::of(3).world });
    world.expect_restores();
    let key = Key::in_space(KeySpace::Database(Database::default()), b"large").expect("it is short");
    let request = world.run_of(&key, &format!("SET large {}", "v".repeat(bytes)));
    assert!(matches!(world.ask(Slot(0), request), Some(Ok(_))));
    let holders = world.leading_node().expect("a node leads").view().table[0].in_sync;
    (world, SlotSet::first(3).difference(holders).lowest().expect("there are two copies"))
}

/// Gives all nodes so much memory, also after their next start.
fn limit_memory(world: &mut World, bytes: u64) {
    world.options.memory_bytes = Some(bytes);
    world.change_memory_settings(|settings| settings.memory_bytes_max = bytes);
    world.run(3 * SECOND);
}

#[test]
fn a_primary_without_room_for_its_database_is_refused_also_after_restarts() {
    let choose = || {
        let (mut world, chosen) = with_database(300_000, Layout::default());
        limit_memory(&mut world, 320_000);
        let layout = Layout { primaries: [Some(chosen); _], ..Layout::default() };
        world.running().into_iter().for_each(|slot| world.edit_layout(slot, &layout));
        [SlotSet::EMPTY, SlotSet::EMPTY.with(chosen), SlotSet::first(3)].map(|restarted| {
            restarted.iter().for_each(|slot| world.kill(slot));
            restarted.iter().for_each(|slot| world.start(slot));
            world.run(5 * SECOND);
            settled(&mut world)
        })
    };
    for (in_force, refusals) in choose() {
        assert!(in_force.is_empty() && refusals.iter().all(|why| why.contains("would need 0.3 MiB")), "{refusals:?}");
    }
    assert!(!with_broken(Rule::ChosenPrimariesFit, choose)[0].0.is_empty());
}

#[test]
fn a_zone_cannot_be_lost_if_the_others_have_no_room_for_its_copies() {
    let (mut world, _) = with_database(300_000, zoned(&["a", "b", "c"]));
    let mut stops_writes = |bytes| {
        limit_memory(&mut world, bytes);
        let status = world.node(Slot(0)).and_then(|node| node.control().layout_status(world.clock(Slot(0))));
        Vec::from_iter(status.expect("there are zones").zones.iter().map(|zone| zone.stops_writes))
    };
    assert_eq!([stops_writes(400_000), stops_writes(320_000)], [[false; 3], [true; 3]]);
}

#[test]
fn a_layout_waits_for_the_end_of_an_upgrade() {
    let releases = vec![Level::FIFTH, Level::NEWEST, Level::NEWEST];
    let mut world = started(WorldOptions { releases, layout: zoned(&["a", "b", "c"]), ..WorldOptions::default() });
    let (in_force, refusals) = settled(&mut world);
    assert!(in_force.is_empty() && refusals[1].contains("upgrade --finish"), "{refusals:?}");
    assert_eq!(world.complaints(), [""; 0]);
}
