//! Removed nodes that don't learn of their removal, because they know none of the current members.

use std::time::Duration;

use jumpgate_core::node::Node;
use jumpgate_sim::{World, WorldOptions, is_whole};
use jumpgate_types::api::{AdminAction, AdminRequest};
use jumpgate_types::base::rule::Rule;
use jumpgate_types::base::{PartitionRecord, Slot};

use crate::killing_seeds::killing_seed;
use crate::support::{PATIENCE, formed};

fn is_voter(node: &Node, slot: Slot) -> bool {
    node.control().raft().is_some_and(|raft| raft.membership().all_voters().iter().any(|voter| voter.slot == slot))
}

fn holds(node: &Node, slot: Slot) -> bool {
    node.view().table.iter().any(|record| record.members().contains(slot))
}

/// Lets `leader` remove the node `removed`, which is cut off and doesn't learn this.
fn remove_unheard(world: &mut World, leader: Slot, removed: Slot) {
    let action = AdminAction::RemoveNode { node: format!("n{}", removed.0 + 1) };
    let answer = world.request(leader, &AdminRequest { action, dry_run: false }, PATIENCE);
    answer.expect("an answer in time").expect("it leaves");
    let has_left =
        |world: &World| world.node(leader).is_some_and(|node| !holds(node, removed) && !is_voter(node, removed));
    assert!(world.run_until(PATIENCE, has_left), "it is still there");
}

/// All nodes that it knew are gone, so no message to an incarnation that it knows can tell it.
#[test]
fn a_removed_node_is_told_although_all_others_have_restarted() {
    for (seed, secrets) in [(41, ""), (42, "a secret of sufficient length, as it should be\n")] {
        let options = WorldOptions { nodes: 4, secrets: secrets.to_owned(), ..WorldOptions::default() };
        let mut world = World::new(options, seed);
        assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form");
        let leader = world.leader().expect("one leads");
        let removed = Slot((leader.0 + 1) % 4);
        let me = |world: &World| world.node(removed).map(|node| node.view().me).expect("it runs");
        let before = me(&world);
        world.network.isolate(removed, true, true);
        remove_unheard(&mut world, leader, removed);
        for other in (0..4).map(Slot).filter(|&slot| slot != removed) {
            world.kill(other);
            world.run(Duration::from_millis(300));
            world.start(other);
            let is_back = |world: &World| {
                let node = world.leader().filter(|&slot| slot != removed).and_then(|slot| world.node(slot));
                node.is_some_and(|node| {
                    let full = |record: &PartitionRecord| record.in_sync.len() >= 2 && record.learners.is_empty();
                    let view = node.view();
                    is_voter(node, other) && view.up.len() == 3 && view.table.iter().all(full)
                })
            };
            assert!(world.run_until(PATIENCE, is_back), "{other} did not come back");
        }
        world.run(Duration::from_secs(5));
        assert_eq!(me(&world), before, "no node could tell it");
        world.network.cuts.clear();
        assert!(world.run_until(PATIENCE, |world| me(world) != before), "it still takes itself for a member");
        assert_eq!(world.complaints(), &[] as &[String]);
    }
}

/// A stopping process waits for that answer, and an operator for others.
#[test]
fn a_node_that_is_removed_while_it_stops_may_go() {
    let mut world = formed(4, 43);
    let leader = world.leader().expect("one leads");
    let removed = Slot((leader.0 + 1) % 4);
    world.network.isolate(removed, true, true);
    let ticket = world.tell_to_stop(removed).expect("it runs");
    remove_unheard(&mut world, leader, removed);
    assert_ne!(world.stop_answer(ticket), Some(true), "no leader could let it go");
    let ticket = world.tell_to_stop(removed).expect("it runs");
    world.network.cuts.clear();
    assert!(world.run_until(PATIENCE, |world| world.stop_answer(ticket) == Some(true)), "it waits for ever");
    assert_eq!(world.complaints(), &[] as &[String]);
}

/// Whether a node gets its vote back that lost it by silence and is heard again in the same term.
fn comes_back_after_it_was_set_aside(seed: u64) -> bool {
    let mut world = formed(4, seed);
    let leader = world.leader().expect("one leads");
    let aside = Slot((leader.0 + 1) % 4);
    // It has heard many heartbeats, so numbers that start again are far behind.
    world.run(Duration::from_secs(30));
    world.network.isolate(aside, true, true);
    let is_out = |world: &World| world.node(leader).is_some_and(|node| !is_voter(node, aside));
    assert!(world.run_until(PATIENCE * 4, is_out), "it keeps its vote");
    world.network.cuts.clear();
    let is_back =
        world.run_until(PATIENCE / 3, |world| is_whole(world) && is_voter(world.node(leader).expect("it runs"), aside));
    assert_eq!(world.leader(), Some(leader), "seed {seed}: another node leads, so this says nothing");
    is_back
}

#[test]
fn a_demoted_node_that_returns_accepts_the_same_leader_again() {
    let seed = killing_seed(Rule::HeartbeatNumbersRise, 20, |seed| !comes_back_after_it_was_set_aside(seed));
    assert!(comes_back_after_it_was_set_aside(seed));
}

/// It has heard a leader on the pulse plane, and received nothing on the stream plane.
#[test]
fn a_founder_without_any_log_founds_the_next_cluster_after_the_others_have_restarted() {
    for seed in 45..49 {
        let mut world = World::new(WorldOptions::default(), seed);
        let apart = Slot(2);
        world.network.isolate(apart, false, true);
        let has_leader = |world: &World| world.leader().is_some_and(|leader| leader != apart);
        assert!(world.run_until(PATIENCE, has_leader), "seed {seed}: two of three didn't elect a leader");
        world.run(Duration::from_millis(1500));
        let is_founded = |slot| world.node(slot).is_some_and(|node| node.view().settings.is_some());
        assert!(!(0..3).map(Slot).any(is_founded), "seed {seed}: it hasn't said what it has kept");
        assert!(world.node(apart).is_some_and(|node| node.control().raft().is_some()), "seed {seed}: it is no founder");
        world.kill(Slot(0));
        world.kill(Slot(1));
        world.network.cuts.clear();
        world.start(Slot(0));
        world.start(Slot(1));
        assert!(world.run_until(PATIENCE, is_whole), "seed {seed}: it waits for ended processes");
        assert_eq!(world.complaints(), &[] as &[String]);
    }
}

#[test]
fn a_returning_leader_does_not_take_an_ended_process_for_a_second_one() {
    let mut world = World::new(WorldOptions { verbose: true, ..WorldOptions::default() }, 43);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form");
    let first = world.leader().expect("one leads");
    let [second, restarted] = [1, 2].map(|nth| Slot((first.0 + nth) % 3));
    for (from, to) in [(first, second), (second, first)] {
        // The next leader doesn't hear this process announce itself.
        world.network.cut_both_ways(restarted, to, true, false);
        world.kill(restarted);
        world.start(restarted);
        world.run(Duration::from_secs(1));
        world.network.cuts.clear();
        assert!(world.run_until(PATIENCE, is_whole), "it didn't return");
        let action = AdminAction::Transfer { to: Some(format!("n{}", to.0 + 1)) };
        let answer = world.request(from, &AdminRequest { action, dry_run: false }, PATIENCE);
        answer.expect("an answer in time").expect("it hands over");
    }
    world.run(Duration::from_secs(1));
    assert!(world.story().contains("NodeUp") && !world.story().contains("DuplicateSlot"));
}
