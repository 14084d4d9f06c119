//! Members and leaders of a cluster: operators' requests, and nodes that are silent for long. `cuts` tests cut
//! connections between nodes.

mod cuts;
mod firewalls;
mod lost_majority;
mod moves;

use std::time::Duration;

use jumpgate_core::node::{Node, Submitted};
use jumpgate_sim::{Cut, World, WorldOptions, is_whole};
use jumpgate_types::api::{
    AdminAction, AdminReport, AdminRequest, Consistency, Error, Operation, Precondition, PutMode, Request, Response,
};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Blob, Generation, Level, PartitionId, PartitionRecord, Slot, Term};

use crate::support::{PATIENCE, formed, key};

const KEYS: usize = 60;

fn ask(world: &mut World, slot: Slot, operation: Operation) -> Result<Response, Error> {
    world.ask(slot, Request::new(operation, 1500)).expect("an answer within the deadline")
}

fn writing(nth: usize) -> Operation {
    let value = Blob::from(format!("value {nth}").into_bytes());
    let (mode, precondition) = (PutMode::Upsert, Precondition::NONE);
    Operation::Put { key: key(nth), value, content_type: None, ttl_ms: None, mode, precondition }
}

fn put(world: &mut World, slot: Slot, nth: usize) -> Result<Response, Error> {
    ask(world, slot, writing(nth))
}

fn has(world: &mut World, slot: Slot, nth: usize) -> bool {
    let read = Operation::Get { key: key(nth), consistency: Consistency::Linearizable };
    matches!(ask(world, slot, read), Ok(Response::Value(value)) if value.bytes[..] == *format!("value {nth}").as_bytes())
}

fn fill(world: &mut World, slot: Slot) {
    (0..KEYS).for_each(|nth| drop(put(world, slot, nth).expect("it is stored")));
}

fn assert_all_there(world: &mut World, slot: Slot) {
    let missing: Vec<usize> = (0..KEYS).filter(|&nth| !has(world, slot, nth)).collect();
    assert!(missing.is_empty(), "{slot} doesn't find the keys {missing:?}");
}

fn admin(world: &mut World, slot: Slot, action: AdminAction) -> Result<AdminReport, Error> {
    let request = AdminRequest { action, dry_run: false };
    let answer = world.request(slot, &request, PATIENCE);
    answer.unwrap_or_else(|| panic!("no answer in time: {:?}", world.complaints()))
}

fn name(slot: Slot) -> String {
    format!("n{}", slot.0 + 1)
}

fn other_than(slot: Slot, nodes: u8) -> Slot {
    Slot((slot.0 + 1) % nodes)
}

fn term(world: &World, slot: Slot) -> Term {
    world.node(slot).and_then(|node| node.control().raft()).map_or(Term::ZERO, |raft| raft.term())
}

fn is_voter(node: &Node, slot: Slot) -> bool {
    node.control().raft().is_some_and(|raft| raft.membership().voters.iter().any(|voter| voter.slot == slot))
}

fn holds(node: &Node, slot: Slot) -> bool {
    node.view().table.iter().any(|record| record.members().contains(slot))
}

fn cut_off(world: &mut World, slot: Slot, nodes: u8) {
    for other in (0..nodes).map(Slot).filter(|&other| other != slot) {
        for (from, to) in [(slot, other), (other, slot)] {
            world.network.cuts.push(Cut { from, to, pulse: true, stream: true });
        }
    }
}

#[test]
fn a_leader_hands_over_to_the_named_node_in_one_term() {
    let mut world = formed(3, 1);
    fill(&mut world, Slot(0));
    let leader = world.leader().expect("one leads");
    let successor = other_than(leader, 3);
    let before = term(&world, leader);
    let report = admin(&mut world, leader, AdminAction::Transfer { to: Some(name(successor)) }).expect("it hands over");
    assert!(report.steps.last().is_some_and(|step| step.starts_with(&name(successor))), "{report:?}");
    assert_eq!(term(&world, successor), before.next(), "one election, and no other campaign");
    assert!(world.run_until(PATIENCE, is_whole));
    assert_eq!(world.leader(), Some(successor));
    assert_all_there(&mut world, leader);
    let refused = admin(&mut world, leader, AdminAction::Transfer { to: None });
    assert!(matches!(&refused, Err(Error::Conflict(why)) if why.contains(&name(successor))), "{refused:?}");
}

#[test]
fn no_lease_of_a_leader_outlasts_its_transfer() {
    let reads_afterwards = || {
        let mut world = formed(3, 1);
        let leader = world.leader().expect("one leads");
        let [successor, other] = [1, 2].map(|nth| Slot((leader.0 + nth) % 3));
        let leads = |key: &_| world.copies_of(key).is_some_and(|(primary, _)| primary == other);
        let key = (0..100).map(crate::support::key).find(leads).expect("it leads a third");
        // So it gets no lease from the successor.
        world.network.cut_both_ways(successor, other, true, true);
        world.admin(leader, AdminAction::Transfer { to: Some(name(successor)) });
        let has_moved = world.run_until(PATIENCE, |world| world.leader() == Some(successor));
        if world.complaints().iter().any(|words| words.contains("and the lease of")) {
            return true;
        }
        assert!(has_moved, "{:?}", world.complaints());
        let read = Request::new(Operation::Get { key, consistency: Consistency::Linearizable }, 1500);
        matches!(world.submit(other, read), Some((_, Submitted::Now(Ok(_)))))
    };
    assert!(!reads_afterwards());
    assert!(with_broken(Rule::TransferAwaitsLeases, reads_afterwards));
}

#[test]
fn a_plan_changes_nothing() {
    let mut world = formed(3, 2);
    let leader = world.leader().expect("one leads");
    let node = name(other_than(leader, 3));
    for action in [AdminAction::Transfer { to: Some(node.clone()) }, AdminAction::Drain { node }] {
        let planned = world.request(leader, &AdminRequest { action, dry_run: true }, PATIENCE).expect("an answer");
        assert!(!planned.expect("it could be done").steps.is_empty());
    }
    world.run(Duration::from_secs(2));
    assert!(is_whole(&world) && world.leader() == Some(leader));
    let unknown = admin(&mut world, leader, AdminAction::Drain { node: "n9".to_owned() });
    assert!(matches!(&unknown, Err(Error::BadRequest(why)) if why.contains("n1, n2, n3")), "{unknown:?}");
}

#[test]
fn a_drained_leader_hands_over_holds_nothing_and_gets_its_share_back_by_a_restart() {
    let mut world = formed(4, 3);
    fill(&mut world, Slot(0));
    let drained = world.leader().expect("one leads");
    let report = admin(&mut world, drained, AdminAction::Drain { node: name(drained) }).expect("it is drained");
    let watcher = other_than(drained, 4);
    assert!(world.node(watcher).is_some_and(|node| holds(node, drained)), "copies take their time");
    assert!(report.steps.last().is_some_and(|step| step.contains("has begun")), "{report:?}");
    let is_empty = |world: &World| {
        world.leader() != Some(drained) && world.node(watcher).is_some_and(|node| !holds(node, drained))
    };
    assert!(world.run_until(PATIENCE, is_empty), "it still holds something or leads");
    assert!(world.node(watcher).is_some_and(|node| is_voter(node, drained)), "it keeps its vote");
    world.kill(drained);
    assert_all_there(&mut world, watcher);
    world.start(drained);
    let is_back = |world: &World| world.node(watcher).is_some_and(|node| holds(node, drained)) && is_whole(world);
    assert!(world.run_until(PATIENCE, is_back), "it did not come back");
    assert_all_there(&mut world, drained);
}

#[test]
fn a_drained_node_takes_copies_again_when_a_death_leaves_too_few_others() {
    let takes_writes = || {
        let mut world = formed(3, 3);
        fill(&mut world, Slot(0));
        let leader = world.leader().expect("one leads");
        let drained = other_than(leader, 3);
        admin(&mut world, leader, AdminAction::Drain { node: name(drained) }).expect("it is drained");
        assert!(world.run_until(PATIENCE, |world| world.node(leader).is_some_and(|node| !holds(node, drained))));
        world.kill(other_than(drained, 3));
        world.run(Duration::from_secs(4));
        assert_all_there(&mut world, drained);
        (0..KEYS).all(|nth| put(&mut world, drained, nth).is_ok())
    };
    assert!(takes_writes());
    assert!(!with_broken(Rule::NeededNodesStopDraining, takes_writes));
}

#[test]
fn a_removed_node_leaves_starts_over_and_stays_outside_until_it_is_added() {
    let mut world = formed(4, 4);
    fill(&mut world, Slot(0));
    let leader = world.leader().expect("one leads");
    let removed = other_than(leader, 4);
    let before = world.node(removed).map(|node| node.view().me).expect("it runs");
    admin(&mut world, leader, AdminAction::RemoveNode { node: name(removed) }).expect("it leaves");
    let has_left =
        |world: &World| world.node(leader).is_some_and(|node| !holds(node, removed) && !is_voter(node, removed));
    assert!(world.run_until(PATIENCE, has_left), "it is still there");
    world.run(PATIENCE);
    let now = world.node(removed).map(|node| node.view().me).expect("it runs");
    assert_ne!(now, before, "it waits with a new incarnation");
    assert!(has_left(&world), "no leader has let it in");
    assert_all_there(&mut world, leader);

    let leader = world.leader().expect("one leads");
    admin(&mut world, leader, AdminAction::AddNode { node: name(removed) }).expect("it is added");
    assert!(world.run_until(PATIENCE, is_whole), "it did not come in");
    assert_all_there(&mut world, removed);
}

/// The removed node has never known the present leader.
#[test]
fn a_node_removed_while_it_was_cut_off_is_told_by_a_new_leader() {
    let mut world = formed(4, 6);
    let leader = world.leader().expect("one leads");
    let (removed, successor) = (other_than(leader, 4), Slot((other_than(leader, 4).0 + 1) % 4));
    assert_ne!(successor, leader);
    let before = world.node(removed).map(|node| node.view().me).expect("it runs");
    cut_off(&mut world, removed, 4);
    admin(&mut world, leader, AdminAction::RemoveNode { node: name(removed) }).expect("it leaves");
    // During the joint change, its vote would still be needed.
    let is_joint = |node: &Node| node.control().raft().is_some_and(|raft| raft.membership().is_joint());
    let has_left = |world: &World| {
        world.node(leader).is_some_and(|node| !holds(node, removed) && !is_voter(node, removed) && !is_joint(node))
    };
    assert!(world.run_until(PATIENCE, has_left), "it is still there");
    world.kill(successor);
    world.run(Duration::from_millis(300));
    world.start(successor);
    let is_back =
        |world: &World| world.node(leader).is_some_and(|node| is_voter(node, successor) && holds(node, successor));
    assert!(world.run_until(PATIENCE, is_back), "{successor} did not come back");
    admin(&mut world, leader, AdminAction::Transfer { to: Some(name(successor)) }).expect("it hands over");
    world.network.cuts.clear();
    let starts_anew = |world: &World| world.node(removed).is_some_and(|node| node.view().me != before);
    assert!(world.run_until(PATIENCE, starts_anew), "it still takes itself for a member");
}

#[test]
fn losses_one_after_another_may_exceed_half() {
    let mut world = formed(5, 5);
    fill(&mut world, Slot(0));
    let voters = |world: &World| {
        let raft = world.node(Slot(4)).and_then(|node| node.control().raft());
        raft.map_or(0, |raft| raft.membership().all_voters().len())
    };
    // One silent voter of five does no harm, and two lose their votes together.
    for (dead, left) in [(0, 5), (1, 3), (2, 3)] {
        world.kill(Slot(dead));
        world.run(Duration::from_secs(4));
        assert!(world.run_until(PATIENCE, |world| voters(world) == left), "n{} of five is dead", dead + 1);
        assert_all_there(&mut world, Slot(4));
        put(&mut world, Slot(3), usize::from(dead)).expect("writes go on");
    }
}

#[test]
fn copies_of_an_absent_node_are_made_elsewhere_until_it_returns() {
    let mut world = formed(5, 12);
    fill(&mut world, Slot(0));
    let is_full_without = |world: &World, absent: &[Slot]| {
        let Some(node) = world.node(Slot(4)) else { return false };
        node.view()
            .table
            .iter()
            .all(|record| record.in_sync.len() == 3 && !absent.iter().any(|&slot| record.members().contains(slot)))
    };
    world.kill(Slot(0));
    // Two copies are enough for a while, because the node may only be restarting.
    world.run(Duration::from_millis(900));
    assert!(world.node(Slot(4)).is_some_and(|node| node.view().table.iter().all(|record| record.learners.is_empty())));
    assert!(world.run_until(PATIENCE, |world| is_full_without(world, &[Slot(0)])), "a copy is missing");
    world.kill(Slot(1));
    assert!(world.run_until(PATIENCE, |world| is_full_without(world, &[Slot(0), Slot(1)])), "a copy is missing");
    assert_all_there(&mut world, Slot(4));
    world.start(Slot(0));
    world.start(Slot(1));
    assert!(world.run_until(PATIENCE, is_whole), "they did not get their places back");
    assert!(world.node(Slot(4)).is_some_and(|node| holds(node, Slot(0)) && holds(node, Slot(1))));
    assert_all_there(&mut world, Slot(0));
}

#[test]
fn a_demoted_node_returns_as_a_learner_with_the_same_incarnation() {
    let mut world = formed(4, 6);
    fill(&mut world, Slot(0));
    let leader = world.leader().expect("one leads");
    let silent = other_than(leader, 4);
    let me = world.node(silent).map(|node| node.view().me).expect("it runs");
    cut_off(&mut world, silent, 4);
    assert!(world.run_until(PATIENCE, |world| world.node(leader).is_some_and(|node| !is_voter(node, silent))));
    world.network.cuts.clear();
    assert!(world.run_until(PATIENCE, is_whole), "it did not come back");
    assert_eq!(world.node(silent).map(|node| node.view().me), Some(me), "it needn't start over");
    assert!(world.node(leader).is_some_and(|node| is_voter(node, silent)));
}

/// All nodes that it knew are gone, so it can address none until another one contacts it.
#[test]
fn a_demoted_node_returns_although_all_others_have_restarted() {
    let mut world = formed(4, 12);
    let leader = world.leader().expect("one leads");
    let silent = other_than(leader, 4);
    let me = world.node(silent).map(|node| node.view().me).expect("it runs");
    cut_off(&mut world, silent, 4);
    assert!(world.run_until(PATIENCE, |world| world.node(leader).is_some_and(|node| !is_voter(node, silent))));
    for other in (0..4).map(Slot).filter(|&slot| slot != silent) {
        world.kill(other);
        world.run(Duration::from_millis(300));
        world.start(other);
        let leads_whole = |world: &World| {
            let leader = world.leader().filter(|&slot| slot != silent);
            let node = leader.and_then(|slot| world.node(slot));
            node.is_some_and(|node| {
                let view = node.view();
                let full = |record: &PartitionRecord| record.in_sync.len() >= 3 && record.learners.is_empty();
                is_voter(node, other) && view.up.len() == 3 && view.table.iter().all(full)
            })
        };
        assert!(world.run_until(PATIENCE, leads_whole), "{other} did not come back");
    }
    world.network.cuts.clear();
    assert!(world.run_until(PATIENCE, is_whole), "it did not come back: {:?}", world.complaints());
    assert_eq!(world.node(silent).map(|node| node.view().me), Some(me), "it needn't start over");
}

#[test]
fn a_demoted_node_that_could_only_receive_returns_with_the_same_incarnation() {
    let mut world = formed(4, 11);
    let leader = world.leader().expect("one leads");
    let mute = other_than(leader, 4);
    let me = world.node(mute).map(|node| node.view().me).expect("it runs");
    for to in (0..4).map(Slot).filter(|&to| to != mute) {
        world.network.cuts.push(Cut { from: mute, to, pulse: true, stream: false });
    }
    assert!(world.run_until(PATIENCE, |world| world.node(leader).is_some_and(|node| !is_voter(node, mute))));
    world.run(Duration::from_secs(2));
    assert!(world.node(mute).is_some_and(|node| !is_voter(node, mute)), "it has heard of it");
    world.network.cuts.clear();
    assert!(world.run_until(PATIENCE, is_whole), "it did not come back");
    assert_eq!(world.node(mute).map(|node| node.view().me), Some(me), "it needn't start over");
}

#[test]
fn a_process_replaced_while_it_was_cut_off_is_told_and_starts_over() {
    let mut world = formed(3, 7);
    let leader = world.leader().expect("one leads");
    let removed = other_than(leader, 3);
    let before = world.node(removed).map(|node| node.view().me).expect("it runs");
    cut_off(&mut world, removed, 3);
    admin(&mut world, leader, AdminAction::RemoveNode { node: name(removed) }).expect("it leaves");
    let has_left = |world: &World| world.node(leader).is_some_and(|node| !is_voter(node, removed));
    assert!(world.run_until(PATIENCE, has_left), "it is still a voter");
    world.run(Duration::from_secs(2));
    assert_eq!(world.node(removed).map(|node| node.view().me), Some(before), "no node could tell it");
    world.network.cuts.clear();
    let is_new = |world: &World| world.node(removed).is_some_and(|node| node.view().me != before);
    assert!(world.run_until(PATIENCE, is_new), "it campaigns for ever");
}

#[test]
fn survivors_of_a_lost_majority_go_on_when_an_operator_says_so() {
    let mut world = formed(5, 8);
    fill(&mut world, Slot(0));
    let leader = world.leader().expect("one leads");
    let refused = admin(&mut world, leader, AdminAction::UnsafeRecover);
    assert!(matches!(refused, Err(Error::Conflict(_))), "a majority is alive: {refused:?}");

    // Three of five nodes die at once, and each partition has three copies.
    (0..3).map(Slot).for_each(|dead| world.kill(dead));
    world.run(Duration::from_secs(3));
    assert!(put(&mut world, Slot(3), 0).is_err(), "there is no quorum");
    let plan = AdminRequest { action: AdminAction::UnsafeRecover, dry_run: true };
    let plan = world.request(Slot(4), &plan, PATIENCE).expect("an answer").expect("it could be done");
    let report = admin(&mut world, Slot(4), AdminAction::UnsafeRecover).expect("it recovers");
    let recovered = report.recovered.expect("it says what is left");
    assert_eq!(plan.recovered.as_ref(), Some(&recovered), "as it said it would");
    let partitions = u32::from(world.options.partitions);
    assert_eq!(recovered.clean + recovered.lossy.len() as u32 + recovered.lost.len() as u32, partitions);
    assert!(recovered.clean == 0 && !recovered.lossy.is_empty(), "the three may have gone on: {recovered:?}");

    let serves = |world: &World| {
        let Some(node) = world.node(Slot(3)) else { return false };
        let table = &node.view().table;
        let lost = table.iter().filter(|record| record.primary.is_none()).count();
        world.node(Slot(4)).is_some_and(|other| other.view().generation == node.view().generation)
            && node.view().up.len() == 2
            && lost == recovered.lost.len()
    };
    assert!(world.run_until(PATIENCE, serves), "the survivors don't serve");
    let found = (0..KEYS).filter(|&nth| has(&mut world, Slot(3), nth)).count();
    assert!(found > 0, "nothing is left of {KEYS} keys with {recovered:?}");
    let written = (0..KEYS).filter(|&nth| put(&mut world, Slot(4), nth).is_ok()).count();
    assert!(written >= found, "{written} of {KEYS} can be written, {found} could be read");

    // Lost partitions stay lost until an operator accepts that.
    let lost: Vec<PartitionId> = recovered.lost.iter().copied().map(PartitionId).collect();
    lost.iter().for_each(|partition| world.forgive(*partition));
    let leader = world.leader().or_else(|| Some(world.node(Slot(3))?.view().leader?.slot)).expect("one leads");
    admin(&mut world, leader, AdminAction::AcceptLoss).expect("it is accepted");
    let has_all = |world: &World| {
        let table = |slot| world.node(Slot(slot)).map(|node| node.view().table.clone());
        [3, 4].into_iter().filter_map(table).all(|table| table.iter().all(|record| record.primary.is_some()))
    };
    assert!(!lost.is_empty() && world.run_until(PATIENCE, has_all), "{lost:?}");
    assert!(world.run_until(PATIENCE, |world| world.is_at_rest()), "copies are missing");
    (0..KEYS).for_each(|nth| drop(put(&mut world, Slot(4), nth).expect("every key can be written")));
    assert_all_there(&mut world, Slot(3));
    let again = admin(&mut world, leader, AdminAction::AcceptLoss).expect("it says so");
    assert!(again.steps[0].contains("nothing to do"), "{again:?}");

    // The dead nodes return empty, and the cluster has five nodes again.
    (0..3).map(Slot).for_each(|dead| world.start(dead));
    let are_back = |world: &World| world.node(Slot(3)).is_some_and(|node| node.view().up.len() == 5);
    assert!(world.run_until(PATIENCE, are_back), "they did not come back");
}

/// Five nodes. The first three have been dead long enough to count as gone.
fn two_of_five(seed: u64, prepare: impl Fn(&mut World)) -> World {
    let mut world = formed(5, seed);
    fill(&mut world, Slot(0));
    (0..3).map(Slot).for_each(|dead| world.kill(dead));
    prepare(&mut world);
    world.run(Duration::from_secs(5));
    world
}

fn generations(world: &World, slots: &[u8]) -> Vec<Option<Generation>> {
    slots.iter().map(|slot| world.node(Slot(*slot)).map(|node| node.view().generation)).collect()
}

#[test]
fn a_recovery_includes_all_planned_survivors_even_unheard_ones() {
    // All logs are equal, so n4 counts as the longest. It doesn't hear the campaigns of n5.
    let mut world = two_of_five(23, |world| cut(world, Slot(4), Slot(3), true, false));
    let before = world.node(Slot(4)).map(|node| node.view().me);
    let report = admin(&mut world, Slot(4), AdminAction::UnsafeRecover).expect("it recovers");
    assert!(report.steps[0].starts_with("survivors: n4, n5;"), "{:?}", report.steps);
    world.network.cuts.clear();
    let serve = |world: &World| world.node(Slot(3)).is_some_and(|node| node.view().up.len() == 2);
    assert!(world.run_until(PATIENCE, serve), "n5 isn't part of it");
    assert_eq!(world.node(Slot(4)).map(|node| node.view().me), before, "it keeps what it holds");
}

#[test]
fn a_node_refuses_a_recovery_that_leaves_out_a_node_that_it_hears() {
    let mut world = formed(7, 24);
    (0..4).map(Slot).for_each(|dead| world.kill(dead));
    // n7 takes n6 for dead. n5, which has the longest log, hears it.
    cut(&mut world, Slot(5), Slot(6), true, true);
    world.run(Duration::from_secs(5));
    let refused = admin(&mut world, Slot(6), AdminAction::UnsafeRecover);
    assert!(matches!(&refused, Err(Error::Conflict(why)) if why.contains("n5 refuses: it hears n6")), "{refused:?}");
    assert_eq!(generations(&world, &[4, 5, 6]), [Some(Generation::ZERO); 3], "nothing was done");
    admin(&mut world, Slot(4), AdminAction::UnsafeRecover).expect("n5 hears all survivors");
    world.network.cuts.clear();
    let serve = |world: &World| world.node(Slot(4)).is_some_and(|node| node.view().up.len() == 3);
    assert!(world.run_until(PATIENCE, serve), "not all survivors are part of it");
}

#[test]
fn two_survivors_that_went_on_alone_are_two_generations_until_an_operator_chooses() {
    let mut world = two_of_five(25, |world| cut_off(world, Slot(4), 5));
    for alone in [3, 4] {
        admin(&mut world, Slot(alone), AdminAction::UnsafeRecover).expect("it continues alone");
    }
    let apart = generations(&world, &[3, 4]);
    assert_ne!(apart[0], apart[1]);
    assert!(apart.iter().flatten().all(|generation| generation.number() == 1), "{apart:?}");
    // Both lead their own cluster.
    world.run(Duration::from_secs(3));
    assert_eq!(generations(&world, &[3, 4]), apart);
    world.network.cuts.clear();
    world.run(Duration::from_secs(8));
    assert_eq!(generations(&world, &[3, 4]), apart, "either may have writes that the other lacks");
    admin(&mut world, Slot(4), AdminAction::InitForce { without: vec!["n5".to_owned()] }).expect("n5 gives way");
    let is_one = |world: &World| {
        let both = generations(world, &[3, 4]);
        both[0] == both[1] && world.node(Slot(3)).is_some_and(|node| node.view().up.len() == 2)
    };
    assert!(world.run_until(PATIENCE, is_one), "{:?}", generations(&world, &[3, 4]));
    assert_eq!(generations(&world, &[3]), [apart[0]]);
}

/// Three of five nodes are paused. An operator lets n5 ask n4, which has the longer log, to continue without them. n4
/// is paused, too, and reads this when the three are back and have acknowledged new values. Returns whether they stay
/// together.
fn an_old_request_changes_nothing(releases: Level) -> bool {
    let releases = vec![releases; 5];
    let mut world = World::new(WorldOptions { nodes: 5, releases, ..WorldOptions::default() }, 29);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form");
    (0..3).map(Slot).for_each(|slot| world.pause(slot, Duration::from_secs(9)));
    world.run(Duration::from_secs(3));
    world.pause(Slot(3), Duration::from_secs(20));
    let request = AdminRequest { action: AdminAction::UnsafeRecover, dry_run: false };
    let answer = world.request(Slot(4), &request, PATIENCE + Duration::from_secs(5));
    assert!(matches!(answer, Some(Err(_))), "n4 can't have done it: {answer:?}");
    fill(&mut world, Slot(0));
    world.run(Duration::from_secs(15));
    generations(&world, &[0, 1, 2, 3, 4]) == vec![Some(Generation::ZERO); 5]
        && (0..KEYS).all(|nth| has(&mut world, Slot(0), nth))
}

#[test]
fn a_request_to_go_on_by_force_that_waited_in_a_socket_changes_nothing() {
    for level in [Level::FIRST, Level::NEWEST] {
        assert!(an_old_request_changes_nothing(level), "level {level}");
    }
    // From level 2 on, the acting node asks for a confirmation first, so it needn't know that it was paused.
    let careless = |level| with_broken(Rule::WokenNodesWait, || an_old_request_changes_nothing(level));
    assert!(!careless(Level::FIRST), "nothing else protects the first level");
    assert!(careless(Level::NEWEST));
}

/// It knows only that there is a new generation. No record says yet that it holds anything.
#[test]
fn a_survivor_that_was_called_into_a_new_generation_keeps_what_it_holds_until_it_hears_more() {
    let mut world = two_of_five(27, |world| {
        cut(world, Slot(3), Slot(4), false, true);
        cut(world, Slot(4), Slot(3), false, true);
    });
    let before = world.node(Slot(4)).map(|node| node.view().me);
    admin(&mut world, Slot(3), AdminAction::UnsafeRecover).expect("it recovers");
    world.run(Duration::from_millis(300));
    assert_eq!(generations(&world, &[3]), generations(&world, &[4]), "it was called");
    cut_off(&mut world, Slot(4), 5);
    world.run(Duration::from_secs(10));
    world.network.cuts.clear();
    let serve = |world: &World| world.node(Slot(3)).is_some_and(|node| node.view().up.len() == 2);
    assert!(world.run_until(PATIENCE, serve), "n5 isn't part of it: {:?}", world.complaints());
    assert_eq!(world.node(Slot(4)).map(|node| node.view().me), before, "it keeps what it holds");
}

#[test]
fn a_transfer_to_a_silent_node_is_answered_in_time() {
    let mut world = formed(3, 28);
    let leader = world.leader().expect("one leads");
    let successor = name(other_than(leader, 3));
    cut_off(&mut world, leader, 3);
    let request = AdminRequest { action: AdminAction::Transfer { to: Some(successor) }, dry_run: false };
    let answer = world.request(leader, &request, PATIENCE);
    assert!(matches!(answer, Some(Err(_))), "{answer:?}");
}

#[test]
fn survivors_that_campaign_seldom_because_links_were_slow_are_not_forgotten() {
    let mut world = formed(5, 22);
    (world.network.delay_min, world.network.delay_jitter) = (Duration::from_millis(200), Duration::from_millis(100));
    world.run(Duration::from_secs(8));
    let election =
        |world: &World| world.node(Slot(4)).and_then(|node| node.control().raft()).map(|raft| raft.timing().election);
    let seldom = election(&world).filter(|election| *election > Duration::from_millis(800));
    assert!(seldom.is_some(), "the times are {:?}", election(&world));
    world.network.calm();
    (0..3).map(Slot).for_each(|dead| world.kill(dead));
    world.run(Duration::from_secs(8));
    // At any time, because the last message of the other node may be a campaign old.
    for _ in 0..40 {
        let plan = AdminRequest { action: AdminAction::UnsafeRecover, dry_run: true };
        let plan = world.request(Slot(4), &plan, PATIENCE).expect("an answer").expect("it could be done");
        assert!(plan.steps[0].starts_with("survivors: n4, n5;"), "{:?}", plan.steps);
        world.run(Duration::from_millis(70));
    }
}

#[test]
fn a_node_that_was_paused_during_a_forced_recovery_starts_over() {
    let mut world = formed(3, 9);
    let paused = Slot(0);
    let before = world.node(paused).map(|node| node.view().me).expect("it runs");
    world.kill(Slot(1));
    world.pause(paused, Duration::from_secs(8));
    world.run(Duration::from_secs(3));
    admin(&mut world, Slot(2), AdminAction::UnsafeRecover).expect("it recovers alone");
    world.run(Duration::from_secs(6));
    let is_new = |world: &World| world.node(paused).is_some_and(|node| node.view().me != before);
    assert!(world.run_until(PATIENCE, is_new), "it continues in an earlier generation");
    let is_in = |world: &World| world.node(Slot(2)).is_some_and(|node| node.view().up.len() == 2);
    assert!(world.run_until(PATIENCE, is_in), "it did not come back");
}

#[test]
fn an_operator_founds_a_cluster_without_a_node_that_never_came() {
    let mut world = World::new(WorldOptions { nodes: 3, ..WorldOptions::default() }, 10);
    world.kill(Slot(2));
    world.run(Duration::from_secs(3));
    assert!(world.node(Slot(0)).is_some_and(|node| node.control().raft().is_none()), "all must answer");
    let wrong = admin(&mut world, Slot(0), AdminAction::InitForce { without: vec!["n2".to_owned()] });
    assert!(matches!(&wrong, Err(Error::Conflict(why)) if why.contains("n2")), "{wrong:?}");
    admin(&mut world, Slot(0), AdminAction::InitForce { without: vec!["n3".to_owned()] }).expect("it founds");
    assert!(world.node(Slot(0)).is_some_and(|node| node.view().settings.is_some()), "it is said once it is done");
    world.run(Duration::from_secs(1));
    fill(&mut world, Slot(1));
    world.start(Slot(2));
    assert!(world.run_until(PATIENCE, is_whole), "the late one did not join");
    assert_all_there(&mut world, Slot(2));
}

fn cut(world: &mut World, from: Slot, to: Slot, pulse: bool, stream: bool) {
    world.network.cuts.push(Cut { from, to, pulse, stream });
}

/// A restarted process becomes a voter before it is registered. If it leads then, it has none of its slot's copies. A
/// node that is silent at the same time must not lose its place because of that.
#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_leader_that_is_not_registered_yet_is_no_witness() {
    let mut led_by_newcomer = 0;
    for seed in 0..40 {
        let mut world = formed(5, 100 + seed);
        fill(&mut world, Slot(0));
        // The leader dies, too, so its successor hasn't declared any node dead yet.
        let gone = world.leader().expect("one leads");
        let [reborn, other] = [1, 2].map(|step| Slot((gone.0 + step) % 5));
        [gone, reborn].into_iter().for_each(|slot| world.kill(slot));
        world.start(reborn);
        let is_voter_only = |world: &World| {
            let newcomer = world.node(reborn).map(|node| node.view().me);
            let node = world.node(other).expect("it runs");
            let is_voter = node.control().raft().is_some_and(|raft| {
                newcomer.is_some_and(|me| raft.membership().voters.contains(&me) && !raft.membership().is_joint())
            });
            is_voter && node.view().registered(reborn) != newcomer
        };
        if !world.run_until(Duration::from_secs(2), is_voter_only) {
            continue;
        }
        let Some(leader) = world.leader().filter(|leader| *leader != reborn && *leader != other) else { continue };
        world.pause(leader, Duration::from_millis(700));
        world.run(Duration::from_millis(300));
        led_by_newcomer += usize::from(world.leader() == Some(reborn));
        world.run(Duration::from_millis(600));
        world.start(gone);
        assert!(world.run_until(PATIENCE, is_whole), "seed {seed}: it did not heal");
        assert_all_there(&mut world, other);
    }
    assert!(led_by_newcomer > 1, "the situation came about {led_by_newcomer} times");
}

/// A process announces itself and ends, and the next one is let in. While that one is paused, a late announcement of
/// the earlier one arrives, and the leader takes the slot for free.
#[test]
fn a_late_announcement_of_an_ended_process_does_not_keep_the_present_one_out() {
    for seed in 0..6 {
        let mut world = formed(3, 100 + seed);
        let leader = world.leader().expect("one leads");
        let slot = Slot((leader.0 + 1) % 3);
        world.kill(slot);
        world.run(Duration::from_millis(300));
        world.network.lateness = 1_000_000;
        world.start(slot);
        world.run(Duration::from_millis(60));
        world.kill(slot);
        world.network.lateness = 0;
        world.start(slot);
        assert!(world.run_until(PATIENCE, is_whole), "seed {seed}");
        world.pause(slot, Duration::from_millis(2500));
        world.run(Duration::from_millis(2500));
        assert!(world.run_until(PATIENCE, is_whole), "seed {seed}: the slot belongs to a process that has ended");
        assert_eq!(world.complaints(), &[] as &[String], "seed {seed}");
    }
}

/// A leaving node holds nothing any more, and the leader dies before it removes that node's vote. Its successor hasn't
/// heard any node yet, and must not assume that all are up. Without that vote, the only remaining node couldn't decide
/// anything.
#[test]
fn a_new_leader_removes_no_vote_before_it_has_heard_the_other_voters() {
    let mut met = 0;
    for seed in 0..8 {
        let mut world = formed(3, 300 + seed);
        let dies = world.leader().expect("one leads");
        let leaves = Slot((dies.0 + 1) % 3);
        fill(&mut world, dies);
        world.admin(dies, AdminAction::RemoveNode { node: format!("n{}", leaves.0 + 1) });
        let is_empty = |world: &World| {
            let view = world.node(dies).expect("it runs").view();
            view.roster.leaving.contains(leaves) && view.table.iter().all(|record| !record.members().contains(leaves))
        };
        for _ in 0..100_000 {
            if is_empty(&world) {
                break;
            }
            world.run(Duration::from_micros(50));
        }
        assert!(is_empty(&world), "seed {seed}: it still holds something");
        world.kill(dies);
        let leader = |world: &World| world.leader();
        assert!(world.run_until(PATIENCE, |world| leader(world).is_some()), "seed {seed}");
        met += usize::from(leader(&world) != Some(leaves));
        world.run(Duration::from_secs(1));
        world.start(dies);
        world.run(Duration::from_secs(8));
        assert!(world.run_until(PATIENCE, |world| leader(world).is_some()), "seed {seed}: no node can lead any more");
        assert_eq!(world.complaints(), &[] as &[String], "seed {seed}");
    }
    assert!(met > 0, "it was always the leaving one that led");
}

/// Each node gets a write every few milliseconds, while one node is removed, starts over and joins, and others are killed.
#[test]
fn writes_are_answered_by_their_deadline_while_nodes_leave_join_and_die() {
    const TIMEOUT_MS: u32 = 500;
    for seed in 0..4 {
        let mut world = formed(4, seed);
        let (node, victim) = (name(Slot(3)), Slot(seed as u8));
        let mut open = Vec::new();
        for step in 0..400 {
            match (step, world.leader()) {
                (0, Some(leader)) => world.admin(leader, AdminAction::RemoveNode { node: node.clone() }),
                (200, Some(leader)) => world.admin(leader, AdminAction::AddNode { node: node.clone() }),
                (2 | 203, _) => world.kill(victim),
                (25 | 230, _) => world.start(victim),
                _ => {}
            }
            for slot in world.running() {
                if let Some((shard, Submitted::Later(id))) =
                    world.submit(slot, Request::new(writing(step % KEYS), TIMEOUT_MS))
                {
                    open.push((slot, shard, id, world.now));
                }
            }
            world.run(Duration::from_millis(20));
            open.retain(|(slot, shard, id, _)| world.node(*slot).is_some() && !world.has_answer(*slot, *shard, *id));
            let limit = Duration::from_millis(u64::from(TIMEOUT_MS) + 50);
            let late: Vec<_> = open.iter().filter(|(.., since)| world.now.since(*since) > limit).collect();
            assert!(late.is_empty(), "seed {seed}, step {step}: {late:?}");
        }
        assert_eq!(world.complaints(), &[] as &[String], "seed {seed}");
    }
}
