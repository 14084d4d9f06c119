//! Every set of firewall rules that one node can have: for either port, as source or destination, in or out, and for all
//! other nodes or one of them.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_sim::{Chain, FirewallRule, Passage, Plane, PortMatch, World, is_whole};
use jumpgate_types::api::Request;
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Slot, SlotSet};

use super::{KEYS, term, writing};
use crate::support::{PATIENCE, formed, key};

/// How long the rules stand: a second to recover, and a second in which nothing may change any more.
const STANDS_FOR: Duration = Duration::from_secs(2);

/// One set of rules for each effect that rules of `node` can have on its messages from and to `peer`.
fn rule_sets(node: Slot, peer: Option<Slot>, nodes: u8) -> Vec<Vec<FirewallRule>> {
    let all = FirewallRule::all(node, peer);
    let other = peer.unwrap_or(Slot((node.0 + 1) % nodes));
    let mut by_effect = BTreeMap::new();
    for chosen in 1..1_u32 << all.len() {
        let rules: Vec<_> = (0..all.len()).filter(|nth| chosen >> nth & 1 == 1).map(|nth| all[nth]).collect();
        let both_ways =
            |plane| [(node, other), (other, node)].map(|(from, to)| Passage::through(&rules, plane, from, to));
        by_effect.entry([Plane::Pulse, Plane::Stream].map(both_ways)).or_insert(rules);
    }
    by_effect.into_values().collect()
}

/// Sets `rules`, and writes keys of all owners through each node that the rules don't name.
fn withstand(world: &mut World, rules: &[FirewallRule]) -> Result<(), String> {
    let named: SlotSet = rules.iter().flat_map(|rule| rule.peer.into_iter().chain([rule.node])).collect();
    let healthy = SlotSet::first(world.options.nodes).difference(named);
    let observer = healthy.lowest().expect("a node is healthy");
    let table = world.node(observer).expect("it runs").view().table.clone();
    let owners = |nth: usize| {
        let record = table[world.partition_of(&key(nth)).index()];
        ((record.primary, record.in_sync.iter().collect::<Vec<_>>()), nth)
    };
    let keys: BTreeMap<_, usize> = (0..KEYS).map(owners).collect();
    let (begin, mut settled_term) = (world.now, None);
    let writers = |nth: usize| healthy.iter().map(move |gateway| (nth, gateway, None, begin));
    let mut writers: Vec<_> = keys.into_values().flat_map(writers).collect();
    world.network.firewall = rules.to_vec();
    while world.now < begin + STANDS_FOR {
        for (nth, gateway, asked, written_at) in &mut writers {
            if world.now.since(*written_at) >= Duration::from_secs(1) {
                return Err(format!("key {nth} wasn't written through {gateway} for a second"));
            }
            if let Some((shard, Submitted::Later(id))) = *asked {
                let Some(answer) = world.poll_answer(*gateway, shard, id) else { continue };
                if answer.is_ok() {
                    *written_at = world.now;
                }
            }
            *asked = world.submit(*gateway, Request::new(writing(*nth), 150));
        }
        world.run(Duration::from_millis(20));
        if !healthy.is_subset(world.node(observer).expect("it runs").view().up) {
            return Err("a healthy node was declared down".to_owned());
        }
        let term = term(world, observer);
        if world.now.since(begin) > Duration::from_secs(1) && *settled_term.get_or_insert(term) != term {
            return Err("leaders keep changing".to_owned());
        }
    }
    world.network.firewall.clear();
    if !world.run_until(PATIENCE, is_whole) || world.is_broken() {
        return Err(format!("it isn't whole without the rules: {:?}", world.complaints()));
    }
    Ok(())
}

/// Tries all rules of one node for one peer or all. Nodes are counted from the leader, which is 0.
fn withstand_all(nodes: u8, node: u8, peer: Option<u8>) {
    let sets = rule_sets(Slot(node), peer.map(Slot), nodes);
    assert_eq!(sets.len(), 35, "each way, datagrams have two fates and frames three");
    let mut failures = Vec::new();
    for (seed, mut rules) in (0..).zip(sets) {
        let mut world = formed(usize::from(nodes), seed);
        // The rules meet the leader's empty entries at another moment each time.
        world.run(Duration::from_millis(seed * 37 % 200));
        let leader = world.leader().expect("one leads");
        let place = |slot: Slot| Slot((leader.0 + slot.0) % nodes);
        rules.iter_mut().for_each(|rule| (rule.node, rule.peer) = (place(rule.node), rule.peer.map(place)));
        if let Err(why) = withstand(&mut world, &rules) {
            failures.push(format!("seed {seed}, {leader} leads: {why}: {rules:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn keys_are_writable_within_a_second_whatever_the_leader_drops() {
    withstand_all(3, 0, None);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn keys_are_writable_within_a_second_whatever_a_follower_drops() {
    withstand_all(3, 1, None);
}

/// It makes no difference which of two nodes has a rule about the other.
#[test]
#[ignore = "takes long: run with --include-ignored"]
fn keys_are_writable_within_a_second_whatever_is_dropped_between_two_nodes() {
    withstand_all(3, 0, Some(1));
    withstand_all(3, 1, Some(2));
}

#[test]
#[ignore = "takes long"]
fn four_and_five_nodes_stay_writable_under_every_firewall_rule() {
    for nodes in [4, 5] {
        for (node, peer) in [(0, None), (1, None), (0, Some(1)), (1, Some(2))] {
            withstand_all(nodes, node, peer);
        }
    }
}

#[test]
fn a_leader_that_receives_nothing_on_its_stream_port_steps_down() {
    let close_port = || {
        let mut world = formed(3, 1);
        let node = world.leader().expect("one leads");
        let (chain, plane, port) = (Chain::Input, Plane::Stream, PortMatch::Destination);
        withstand(&mut world, &[FirewallRule { node, peer: None, chain, plane, port }])
    };
    assert_eq!(close_port(), Ok(()));
    for rule in Rule::OF_FIREWALLS {
        assert!(with_broken(rule, close_port).is_err(), "{rule:?}");
    }
}
