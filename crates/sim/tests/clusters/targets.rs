//! Partitions that are led by other nodes for a while, and return to their target primaries.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_core::placement::{PlacementMap, owners};
use jumpgate_core::replica::Replica;
use jumpgate_sim::{Cut, World, WorldOptions, check_linearizability, is_whole, misplaced};
use jumpgate_types::api::{AdminAction, Consistency, Error, Key, Operation, Precondition, PutMode, Request, Response};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Blob, Epoch, Options, PartitionId, RequestId, ShardId, Slot, SlotSet};

const PATIENCE: Duration = Duration::from_secs(15);
const PARTITIONS: u16 = 16;
/// `demote_after`, and the time for the decision.
const SET_ASIDE_WITHIN: Duration = Duration::from_secs(4);

fn formed(nodes: usize, seed: u64) -> World {
    formed_with(nodes, PARTITIONS, seed)
}

fn formed_with(nodes: usize, partitions: u16, seed: u64) -> World {
    let options = WorldOptions { nodes, partitions, ..WorldOptions::default() };
    let mut world = World::new(options, seed);
    assert!(world.run_until(PATIENCE, |world| is_whole(world) && misplaced(world) == 0), "the cluster did not form");
    world
}

fn key(nth: usize) -> Key {
    format!("key {nth}").parse().expect("a key")
}

fn put(nth: usize, value: &str) -> Request {
    let (mode, precondition) = (PutMode::Upsert, Precondition::NONE);
    let value = Blob::from(value.as_bytes());
    let put = Operation::Put { key: key(nth), value, content_type: None, ttl_ms: None, mode, precondition };
    Request::new(put, 1500)
}

fn read(nth: usize) -> Request {
    Request::new(Operation::Get { key: key(nth), consistency: Consistency::Linearizable }, 1500)
}

/// Kills a node and starts it again. Other nodes lead its partitions until they give them back.
fn misplace(world: &mut World, slot: Slot) {
    world.kill(slot);
    let nodes = world.options.nodes as u8;
    let lacks = move |world: &World| {
        let other = Slot((slot.0 + 1) % nodes);
        world.node(other).is_some_and(|node| !node.view().up.contains(slot))
    };
    assert!(world.run_until(PATIENCE, lacks), "{slot} is not missed");
    world.start(slot);
    assert!(world.run_until(PATIENCE, is_whole), "{slot} did not come back");
    assert!(misplaced(world) > 0, "{slot} leads already: there is nothing to be seen");
}

fn replicas(world: &World, slot: Slot) -> impl Iterator<Item = &Replica> {
    let shards = world.node(slot).expect("it runs").shards();
    (0..world.options.partitions)
        .map(PartitionId)
        .filter_map(move |partition| shards[ShardId::of(partition, shards.len() as u16).index()].replica(partition))
}

/// Waits until a node other than the leader is about to give `to` a partition for which `is_meant` holds. Returns that
/// node and the partition.
fn wait_for_giver(world: &mut World, to: Slot, is_meant: impl Fn(Slot, PartitionId) -> bool) -> (Slot, PartitionId) {
    find_giver(world, to, is_meant).expect("a node other than the leader gives a partition back")
}

/// The same; `None` if only the leader gives partitions back.
fn find_giver(
    world: &mut World,
    to: Slot,
    is_meant: impl Fn(Slot, PartitionId) -> bool,
) -> Option<(Slot, PartitionId)> {
    let nodes = world.options.nodes as u8;
    for _ in 0..400_000 {
        for slot in (0..nodes).map(Slot).filter(|slot| *slot != to && Some(*slot) != world.leader()) {
            let mut given = replicas(world, slot).filter(|replica| replica.is_giving_back()).map(Replica::partition);
            if let Some(partition) = given.find(|partition| is_meant(slot, *partition)) {
                return Some((slot, partition));
            }
        }
        world.run(Duration::from_micros(20));
    }
    None
}

/// A primary takes nodes that it can't reach for unresponsive, so that not all its partitions wait for them. It can't
/// know that it was cut off itself. When it leads again, it must not act on what it noticed then.
#[test]
fn a_node_that_was_cut_off_evicts_no_node_when_it_leads_again() {
    for seed in 24..40 {
        let mut world = formed(3, seed);
        let Some(leader) = world.leader() else { panic!("there is no leader") };
        let lost = Slot((leader.0 + 1) % 3);
        for other in (0..3).map(Slot).filter(|other| *other != lost) {
            for (from, to) in [(lost, other), (other, lost)] {
                world.network.cuts.push(Cut { from, to, pulse: true, stream: true });
            }
        }
        (0..48).for_each(|nth| drop(ask(&mut world, lost, put(nth, "for a node that cannot be reached"))));
        world.run(Duration::from_millis(620 + 5 * seed));
        world.network.cuts.clear();
        assert!(world.run_until(PATIENCE, is_whole) && misplaced(&world) > 0, "seed {seed}: {:?}", world.complaints());
        let mut fewest = usize::MAX;
        while misplaced(&world) > 0 || !is_whole(&world) {
            let view = world.node(leader).expect("it runs").view();
            fewest = fewest.min(view.table.iter().map(|record| record.in_sync.len()).min().unwrap_or_default());
            world.run(Duration::from_micros(200));
        }
        assert_eq!(fewest, 2, "seed {seed}: a node was evicted without a fault");
    }
}

type Pending = (Slot, Result<Result<Response, Error>, (ShardId, RequestId)>);

fn ask(world: &mut World, slot: Slot, request: Request) -> Pending {
    match world.submit(slot, request).expect("it runs") {
        (_, Submitted::Now(result)) => (slot, Ok(result)),
        (shard, Submitted::Later(id)) => (slot, Err((shard, id))),
    }
}

fn answer(world: &mut World, pending: Pending) -> Result<Response, Error> {
    let (slot, answer) = pending;
    match answer {
        Ok(result) => result,
        Err((shard, id)) => world.take_answer(slot, shard, id).expect("an answer in time"),
    }
}

/// Reads and writes through all nodes while partitions are given back. Returns the errors.
fn errors_while_given_back(seed: u64) -> Vec<Error> {
    let mut world = formed(3, seed);
    (0..6).for_each(|_| world.add_client());
    misplace(&mut world, Slot((seed % 3) as u8));
    let before = world.counts.get("given back").copied().unwrap_or_default();
    let mut asked = Vec::new();
    let mut nth = 0;
    while misplaced(&world) > 0 && nth < 40_000 {
        let slot = Slot((nth % 3) as u8);
        let request = if nth % 4 > 0 { put(nth % 48, "while they go") } else { read(nth % 48) };
        asked.push(ask(&mut world, slot, request));
        let is_giving = (0..3).map(Slot).any(|slot| replicas(&world, slot).any(Replica::is_giving_back));
        world.run(Duration::from_micros(if is_giving { 5 } else { 300 }));
        nth += 1;
    }
    assert!(misplaced(&world) == 0, "{} partitions are not given back", misplaced(&world));
    assert!(world.counts["given back"] > before, "nothing was given back");
    world.clients.stop();
    assert!(world.run_until(PATIENCE, |world| world.clients.are_idle()));
    world.run(Duration::from_secs(2));
    check_linearizability(&mut world);
    assert_eq!(world.complaints(), &[] as &[String]);
    asked.into_iter().filter_map(|asked| answer(&mut world, asked).err()).collect()
}

#[test]
fn partitions_go_back_after_a_restart_and_clients_notice_nothing() {
    for seed in 1..4 {
        assert_eq!(errors_while_given_back(seed), &[], "seed {seed}");
    }
}

#[test]
fn a_primary_that_orders_writes_while_it_gives_a_partition_back_is_noticed() {
    let errors = with_broken(Rule::NoWritesWhileGivingBack, || errors_while_given_back(0));
    assert!(errors.iter().any(|error| matches!(error, Error::OutcomeUnknown(_))), "{errors:?}");
}

/// Writes to these partitions wait meanwhile. This should happen to fewer than one in a hundred.
#[test]
fn few_partitions_are_given_back_at_a_time() {
    let partitions = 500;
    let mut world = formed_with(3, partitions, 5);
    misplace(&mut world, Slot(1));
    let (mut most, mut looks) = (0, 0);
    while misplaced(&world) > 0 && looks < 100_000 {
        world.run(Duration::from_micros(200));
        let given = (0..3).map(Slot).flat_map(|slot| replicas(&world, slot).filter(|replica| replica.is_giving_back()));
        most = given.count().max(most);
        looks += 1;
    }
    assert!(misplaced(&world) == 0, "{} partitions are still led by others", misplaced(&world));
    assert!((1..usize::from(partitions) / 100).contains(&most), "{most} at a time");
}

#[test]
fn every_node_leads_what_it_should_when_all_have_restarted() {
    let mut world = formed(4, 5);
    for slot in (0..4).map(Slot) {
        misplace(&mut world, slot);
        assert!(world.run_until(PATIENCE, |world| misplaced(world) == 0 && is_whole(world)));
    }
    let view = |world: &World| world.node(Slot(0)).expect("it runs").view().clone();
    let nobody_is_former = |world: &World| view(world).table.iter().all(|record| record.former.is_none());
    assert!(world.run_until(PATIENCE, nobody_is_former), "{:?}", view(&world).table);
    let view = view(&world);
    let targets = PlacementMap::derive(PARTITIONS, SlotSet::first(4), view.roster.replicas);
    for slot in (0..4).map(Slot) {
        let led = view.table.iter().filter(|record| record.primary == Some(slot)).count();
        assert_eq!(led, targets.primaries_of(slot), "{slot}");
    }
    assert_eq!(world.complaints(), &[] as &[String]);
}

/// Lengthens the times, so that a copy is evicted long before its node could be declared down, and while its leases
/// last.
fn widen_times(world: &mut World) {
    world.network.delay_jitter = Duration::from_millis(300);
    world.run(Duration::from_millis(1500));
    world.network.calm();
    assert!(world.run_until(PATIENCE, is_whole));
}

/// Lets nothing reach `slot` on the stream plane.
fn deafen(world: &mut World, slot: Slot) {
    let others = (0..world.options.nodes as u8).map(Slot).filter(|other| *other != slot);
    world.network.cuts.extend(others.map(|from| Cut { from, to: slot, pulse: false, stream: true }));
}

/// The former primary doesn't learn that its proposal is committed, and its lease continues. `None` if it is the
/// leader.
fn deaf_former_primary(seed: u64) -> Option<World> {
    let mut world = formed(3, seed);
    (0..48).for_each(|nth| drop(world.ask(Slot(0), put(nth, "before"))));
    let leader = world.leader().expect("one leads");
    let back = Slot((leader.0 + 1) % 3);
    widen_times(&mut world);
    misplace(&mut world, back);
    let places = world.key_places();
    let key_in = |partition| (0..48).find(|nth| places.partition_of(key(*nth).as_bytes()) == partition);
    let (former, partition) = find_giver(&mut world, back, |_, partition| key_in(partition).is_some())?;
    deafen(&mut world, former);
    let nth = key_in(partition).expect("it was asked for");
    for _ in 0..200 {
        let _ = ask(&mut world, back, put(nth, "after"));
        let _ = ask(&mut world, former, read(nth));
        world.run(Duration::from_millis(10));
    }
    Some(world)
}

#[test]
fn a_former_primary_that_does_not_know_yet_reads_no_longer_than_its_lease() {
    for mut world in (0..60).filter_map(deaf_former_primary).take(4) {
        assert_eq!(world.complaints(), &[] as &[String]);
        world.network.calm();
        assert!(world.run_until(PATIENCE, |world| is_whole(world) && misplaced(world) == 0));
    }
    // A read comes at the right moment only by chance.
    for rule in [Rule::FormerLeaseEndsFirst, Rule::FormerPrimaryKnowsFirst] {
        let is_seen = |seed| {
            let broken = with_broken(rule, || deaf_former_primary(seed));
            broken.is_some_and(|world| world.complaints().iter().any(|words| words.contains("answers reads of")))
        };
        assert!((0..60).any(is_seen), "{rule:?}");
    }
}

/// A partition is led by a node that isn't an owner any more. While it gives the partition back, the roster changes.
fn stand_in_gives_back(seed: u64) -> World {
    let mut world = formed_with(7, 64, seed);
    let leader = world.leader().expect("one leads");
    // The owners of a partition are lost one after the other, so only stand-ins are left.
    let lost: Vec<Slot> = (1..=4).map(|nth| Slot((leader.0 + nth) % 7)).collect();
    for slot in &lost {
        world.kill(*slot);
        world.run(SET_ASIDE_WITHIN);
    }
    lost.iter().for_each(|slot| world.start(*slot));
    assert!(world.run_until(PATIENCE, is_whole), "not all came back");
    let owners = |partition| owners(partition, SlotSet::first(7), Options::replicas_auto(7));
    let is_fit = |slot, partition| owners(partition).iter().all(|owner| lost.contains(&owner)) && !lost.contains(&slot);
    let (former, partition) = wait_for_giver(&mut world, lost[0], is_fit);
    deafen(&mut world, former);
    let is_other = |slot: &Slot| ![leader, former].contains(slot) && !lost.contains(slot);
    let other = (0..7).map(Slot).find(is_other).unwrap_or_else(|| panic!("{former} gives {partition} back"));
    let is_given = |world: &World| {
        let record = world.node(leader).and_then(|node| node.view().record(partition).copied());
        record.is_some_and(|record| record.former == Some(former))
    };
    assert!(world.run_until(Duration::from_millis(50), is_given));
    world.admin(leader, AdminAction::Drain { node: format!("n{}", other.0 + 1) });
    world.run(Duration::from_secs(1));
    world
}

#[test]
fn a_former_primary_that_owns_nothing_stays_until_it_is_known_to_have_stopped() {
    let world = stand_in_gives_back(21);
    assert_eq!(world.complaints(), &[] as &[String]);
    let broken = with_broken(Rule::SuccessorServesFirst, || stand_in_gives_back(21));
    assert!(broken.complaints().iter().any(|words| words.contains("answers reads of")), "{:?}", broken.complaints());
}

/// A new primary without an ack from the former one evicts it when its lease is over. Only the lease from before this
/// partition was given counts, even if others are given all the time.
#[test]
#[ignore = "takes long: run with --include-ignored"]
fn giving_many_partitions_back_delays_none_of_them() {
    for seed in [73, 75, 76, 79] {
        let mut world = formed_with(3, 512, seed);
        let back = Slot((world.leader().expect("one leads").0 + 1) % 3);
        misplace(&mut world, back);
        let (giver, _) = wait_for_giver(&mut world, back, |_, _| true);
        world.network.cuts.push(Cut { from: back, to: giver, pulse: false, stream: true });
        let mut given: BTreeMap<(usize, Epoch), Duration> = BTreeMap::new();
        for _ in 0..400 {
            world.run(Duration::from_millis(10));
            let Some(node) = world.leader().and_then(|leader| world.node(leader)) else { continue };
            for (partition, record) in
                node.view().table.iter().enumerate().filter(|(_, record)| record.former.is_some())
            {
                *given.entry((partition, record.epoch)).or_default() += Duration::from_millis(10);
            }
        }
        let longest = given.values().max().copied().unwrap_or_default();
        // The new primary proposes the eviction after half a second, when the lease is long over.
        assert!(given.len() > 8 && longest < Duration::from_millis(550), "seed {seed}: {longest:?}, {}", given.len());
    }
}
