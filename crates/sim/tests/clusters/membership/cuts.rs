//! Cut links between nodes, in one direction or both, for datagrams, streams or everything.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_sim::{World, is_whole};
use jumpgate_types::api::Request;
use jumpgate_types::base::{PartitionRecord, Slot, SlotSet};

use super::{KEYS, assert_all_there, cut, fill, other_than, put, writing};
use crate::support::{PATIENCE, formed, key};

#[test]
fn a_leader_whose_datagrams_are_cut_off_takes_nothing_along() {
    for (seed, both_ways) in [(13, true), (14, false)] {
        let mut world = formed(3, seed);
        fill(&mut world, Slot(0));
        let leader = world.leader().expect("one leads");
        for other in (0..3).map(Slot).filter(|&other| other != leader) {
            cut(&mut world, other, leader, true, false);
            if both_ways {
                cut(&mut world, leader, other, true, false);
            }
        }
        let other = other_than(leader, 3);
        let goes_on = |world: &World| {
            world.leader().is_some_and(|now| now != leader)
                && world.node(other).is_some_and(|node| {
                    !node.view().up.contains(leader) && node.view().table.iter().all(|record| record.primary.is_some())
                })
        };
        assert!(world.run_until(Duration::from_secs(1), goes_on), "the healthy majority can't go on");
        assert_all_there(&mut world, other);
    }
}

#[test]
fn a_node_with_a_dead_stream_loses_its_partitions_and_gets_them_back() {
    for (seed, nth) in [(15, 0), (16, 1)] {
        let mut world = formed(3, seed);
        fill(&mut world, Slot(0));
        let leader = world.leader().expect("one leads");
        let stalled = Slot((leader.0 + nth) % 3);
        for other in (0..3).map(Slot).filter(|&other| other != stalled) {
            cut(&mut world, other, stalled, false, true);
            cut(&mut world, stalled, other, false, true);
        }
        let other = other_than(stalled, 3);
        let is_without = |world: &World| {
            world.leader().is_some_and(|now| now != stalled)
                && world.node(other).is_some_and(|node| {
                    let primaries = node.view().table.iter().map(|record| record.primary);
                    !node.view().up.contains(stalled)
                        && primaries.into_iter().all(|primary| primary.is_some_and(|p| p != stalled))
                })
        };
        let went = world.run_until(Duration::from_millis(1800), is_without);
        assert!(went, "{stalled} of leader {leader} keeps partitions");
        assert_all_there(&mut world, other);
        world.network.cuts.clear();
        assert!(world.run_until(PATIENCE, is_whole), "it did not come back");
    }
}

#[test]
fn two_nodes_that_a_third_one_sees_and_that_do_not_see_each_other_keep_no_key_from_being_written() {
    for (seed, with_leader, pulse) in [(17, false, true), (18, false, false), (19, true, true), (20, true, false)] {
        let mut world = formed(3, seed);
        fill(&mut world, Slot(0));
        let leader = world.leader().expect("one leads");
        let (left, right) = match with_leader {
            true => (leader, other_than(leader, 3)),
            false => (Slot((leader.0 + 1) % 3), Slot((leader.0 + 2) % 3)),
        };
        cut(&mut world, left, right, pulse, true);
        cut(&mut world, right, left, pulse, true);
        world.run(Duration::from_secs(2));
        let middle = Slot(3 - left.0 - right.0);
        fill(&mut world, middle);
        assert_all_there(&mut world, middle);
        world.network.cuts.clear();
        assert!(world.run_until(PATIENCE, is_whole), "it is not whole again");
        assert_eq!(world.complaints(), &[] as &[String]);
    }
}

#[test]
fn a_primary_that_receives_no_acks_evicts_no_healthy_node() {
    let mut world = formed(3, 21);
    fill(&mut world, Slot(0));
    let leader = world.leader().expect("one leads");
    let deaf = other_than(leader, 3);
    let backups = |world: &World| -> usize {
        let node = world.node(leader).expect("it runs");
        node.view().table.iter().filter(|record| record.primary == Some(deaf)).map(|record| record.in_sync.len()).sum()
    };
    assert!(backups(&world) > 0);
    // Its messages arrive, proposals included, and it receives nothing on the stream plane.
    for other in (0..3).map(Slot).filter(|&other| other != deaf) {
        cut(&mut world, other, deaf, false, true);
    }
    for nth in 0..KEYS {
        let node = other_than(deaf, 3);
        let _ = put(&mut world, node, nth);
    }
    let others = SlotSet::first(3).without(deaf);
    let node = world.node(leader).expect("it runs");
    assert!(!node.view().up.contains(deaf), "it takes nothing, so it is down");
    let table = node.view().table.clone();
    assert!(table.iter().all(|record| record.primary.is_some_and(|primary| primary != deaf)));
    assert!(table.iter().all(|record| record.in_sync.is_subset(others)), "it has evicted a healthy node");
    assert_all_there(&mut world, leader);
    assert_eq!(world.complaints(), &[] as &[String]);
}

/// The longest time without a write to some key at any gateway. Clients write one key of each set of owners again and
/// again.
fn longest_gap(world: &mut World, time: Duration) -> Duration {
    let table = world.leader().and_then(|leader| world.node(leader)).expect("one leads").view().table.clone();
    let owners = |nth: &usize| {
        let record = table[world.partition_of(&key(*nth)).index()];
        (record.primary, record.in_sync.iter().collect::<Vec<_>>())
    };
    let keys: BTreeMap<_, usize> = (0..KEYS).map(|nth| (owners(&nth), nth)).collect();
    let gateways = |nth: usize| (0..world.options.nodes as u8).map(move |gateway| (nth, Slot(gateway), None));
    let mut clients: Vec<_> = keys.values().flat_map(|nth| gateways(*nth)).collect();
    let (begin, mut longest) = (world.now, Duration::ZERO);
    let mut done_at: BTreeMap<usize, _> = keys.values().map(|nth| (*nth, begin)).collect();
    while world.now < begin + time {
        for (nth, gateway, asked) in &mut clients {
            if let Some((shard, Submitted::Later(id))) = *asked {
                let Some(answer) = world.poll_answer(*gateway, shard, id) else { continue };
                if answer.is_ok() {
                    done_at.insert(*nth, world.now);
                }
            }
            *asked = world.submit(*gateway, Request::new(writing(*nth), 250));
        }
        world.run(Duration::from_millis(5));
        longest = done_at.values().map(|at| world.now.since(*at)).chain([longest]).max().unwrap_or_default();
    }
    longest
}

/// For links cut in one direction or both, for datagrams, streams or everything.
#[test]
#[ignore = "takes long: run with --include-ignored"]
fn no_key_waits_for_a_second_whatever_way_is_cut() {
    type Ways = fn(Slot, Slot, Slot) -> Vec<(Slot, Slot)>;
    let shapes: [(&str, Ways); 7] = [
        ("from a follower to the leader", |leader, one, _| vec![(one, leader)]),
        ("from the leader to a follower", |leader, one, _| vec![(leader, one)]),
        ("from follower to follower", |_, one, other| vec![(one, other)]),
        ("between a follower and the leader", |leader, one, _| vec![(one, leader), (leader, one)]),
        ("between the followers", |_, one, other| vec![(one, other), (other, one)]),
        ("around a follower", |leader, one, other| vec![(one, leader), (leader, one), (one, other), (other, one)]),
        ("around the leader", |leader, one, other| {
            vec![(one, leader), (leader, one), (leader, other), (other, leader)]
        }),
    ];
    for (shape, ways) in shapes {
        for (pulse, stream) in [(true, true), (true, false), (false, true)] {
            let mut world = formed(3, 35);
            let leader = world.leader().expect("one leads");
            // The leader has a copy of a partition of this node, so each needs the other's answers.
            let of_one = |record: &PartitionRecord| {
                record.primary.filter(|primary| *primary != leader && record.in_sync.contains(leader))
            };
            let table = &world.node(leader).expect("it runs").view().table;
            let one = table.iter().find_map(of_one).expect("the leader has a backup");
            let other = Slot(3 - leader.0 - one.0);
            ways(leader, one, other).into_iter().for_each(|(from, to)| cut(&mut world, from, to, pulse, stream));
            let gap = longest_gap(&mut world, Duration::from_secs(2));
            assert!(gap < Duration::from_secs(1), "{shape}, pulse {pulse}, stream {stream}: no write for {gap:?}");
            assert_eq!(world.complaints(), &[] as &[String]);
        }
    }
}

/// Both nodes write to partitions with a copy on the other one, while their streams to each other are cut. No write may
/// wait for long.
#[test]
fn writes_under_way_when_two_streams_are_cut_end_soon_and_so_do_those_after_them() {
    for seed in 23..27 {
        let mut world = formed(3, seed);
        fill(&mut world, Slot(0));
        let leader = world.leader().expect("one leads");
        let apart: Vec<Slot> = (0..3).map(Slot).filter(|&slot| slot != leader).collect();
        for nth in 0..3000 {
            if nth == 300 {
                cut(&mut world, apart[0], apart[1], false, true);
                cut(&mut world, apart[1], apart[0], false, true);
            }
            let _ = world.submit(Slot((nth % 3) as u8), Request::new(writing(nth % KEYS), 5000));
            world.run(Duration::from_micros(500));
        }
        let node = world.node(leader).expect("it runs");
        for (partition, record) in node.view().table.iter().enumerate() {
            let primary = world.node(record.primary.expect("one leads")).expect("it runs");
            let shard = &primary.shards()[partition % primary.shards().len()];
            let replica = shard.replica(jumpgate_types::base::PartitionId(partition as u16)).expect("it has one");
            let status = replica.status();
            assert!(
                status.last.seq.0 - status.applied.seq.0 < 5,
                "seed {seed}: p{partition}: {record:?} {status:?} {replica:?}"
            );
        }
        assert_eq!(world.complaints(), &[] as &[String]);
    }
}

/// A primary gets no answers from two owners of its partition, one of them a learner. Waiting for either doesn't help.
#[test]
fn unresponsive_owners_do_not_fill_the_log() {
    let mut world = formed(5, 31);
    let leader = world.leader().expect("one leads");
    let [primary, first, second] = [1, 2, 3].map(|step| Slot((leader.0 + step) % 5));
    for (mute, restarts) in [(first, false), (second, true)] {
        if restarts {
            world.kill(mute);
            world.start(mute);
        }
        cut(&mut world, mute, primary, false, true);
        cut(&mut world, primary, mute, false, true);
    }
    // By now the dead node's partitions have other primaries.
    world.run(Duration::from_millis(400));
    let last =
        |world: &World| world.node(leader).and_then(|node| node.control().raft()).map(|raft| raft.last_index().0);
    let before = last(&world).expect("it leads");
    for nth in 0..KEYS {
        let _ = world.submit(leader, Request::new(writing(nth), 5000));
    }
    world.run(Duration::from_secs(3));
    let after = last(&world).expect("it leads");
    assert!(after < before + 200, "{} entries in 3 s", after - before);
    assert_all_there(&mut world, leader);
    world.network.cuts.clear();
    assert!(world.run_until(PATIENCE, is_whole), "it did not heal");
}
