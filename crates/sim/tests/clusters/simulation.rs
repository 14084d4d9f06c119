//! Simulated clusters: chosen situations first, then faults drawn from a seed.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_sim::{Cut, Scenario, World, WorldOptions, is_whole};
use jumpgate_types::api::{
    Change, Consistency, Error, EventKind, Idempotency, Key, Operation, Outcome, Precondition, PutMode, Request,
    Response,
};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Blob, Slot, SlotSet};

use crate::killing_seeds::killing_seed;

const PATIENCE: Duration = Duration::from_secs(10);
/// For each size of cluster. The step `seeds` of `.ci/run` runs many more.
const SEEDS: u64 = 3;

fn formed(nodes: usize, seed: u64) -> World {
    let mut world = World::new(WorldOptions { nodes, ..WorldOptions::default() }, seed);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form");
    world
}

fn key(text: &str) -> Key {
    text.parse().expect("a key")
}

fn request(operation: Operation) -> Request {
    Request::new(operation, 1500)
}

fn put(world: &mut World, slot: Slot, name: &str, value: &str) -> Result<Response, Error> {
    let operation = Operation::Put {
        key: key(name),
        value: Blob::from(value.as_bytes()),
        content_type: None,
        ttl_ms: None,
        mode: PutMode::Upsert,
        precondition: Precondition::NONE,
    };
    world.ask(slot, request(operation)).expect("an answer within the deadline")
}

fn get(world: &mut World, slot: Slot, name: &str) -> Result<Response, Error> {
    let operation = Operation::Get { key: key(name), consistency: Consistency::Linearizable };
    world.ask(slot, request(operation)).expect("an answer within the deadline")
}

fn value(result: &Result<Response, Error>) -> Option<&[u8]> {
    match result {
        Ok(Response::Value(value)) => Some(&value.bytes),
        _ => None,
    }
}

#[test]
fn every_node_takes_every_key_and_gives_it_back() {
    let mut world = formed(3, 1);
    for nth in 0..30 {
        let name = format!("key {nth}");
        let written = put(&mut world, Slot(nth % 3), &name, &name);
        assert!(matches!(written, Ok(Response::Written { created: true, copies: 2, .. })), "{written:?}");
        for slot in 0..3 {
            assert_eq!(value(&get(&mut world, Slot(slot), &name)), Some(name.as_bytes()));
        }
    }
}

#[test]
fn every_node_may_die_in_its_turn_and_nothing_is_lost() {
    let mut world = formed(3, 2);
    for nth in 0..60 {
        put(&mut world, Slot(0), &format!("key {nth}"), &format!("value {nth}")).expect("it is stored");
    }
    for dead in (0..3).map(Slot) {
        world.kill(dead);
        let asked = Slot((dead.0 + 1) % 3);
        for nth in 0..60 {
            let found = get(&mut world, asked, &format!("key {nth}"));
            assert_eq!(value(&found), Some(format!("value {nth}").as_bytes()), "{dead} is dead: {found:?}");
        }
        put(&mut world, asked, &format!("while {dead} is dead"), "written").expect("two of three go on");
        world.start(dead);
        assert!(world.run_until(PATIENCE, is_whole), "{dead} did not come back in full");
    }
    for dead in (0..3).map(Slot) {
        assert_eq!(value(&get(&mut world, Slot(0), &format!("while {dead} is dead"))), Some(&b"written"[..]));
    }
}

#[test]
fn without_a_quorum_writes_are_refused_for_certain() {
    let mut world = formed(3, 3);
    world.kill(Slot(1));
    world.kill(Slot(2));
    world.run(Duration::from_secs(1));
    let refused = put(&mut world, Slot(0), "key", "value").expect_err("one of three can't decide anything");
    assert_eq!(refused.outcome(), Outcome::Definite, "{refused}");
}

#[test]
fn a_node_whose_death_is_under_way_gets_no_lease() {
    let mut world = formed(3, 9);
    let leader = world.leader().expect("it has one");
    let [dying, other] = [1, 2].map(|nth| Slot((leader.0 + nth) % 3));
    let cut = |to| Cut { from: leader, to, pulse: false, stream: true };
    world.network.cuts = vec![cut(dying), cut(other)];
    world.pause(dying, Duration::from_millis(100));
    // Its death is proposed and can't commit. It returns and asks for leases.
    world.run(Duration::from_millis(140));
    world.network.cuts = vec![cut(dying)];
    world.run(Duration::from_millis(60));
    assert_eq!(world.complaints(), &[] as &[String]);
    world.network.cuts.clear();
    assert!(world.run_until(PATIENCE, is_whole));
}

/// One of three nodes is paused for a moment, and another one dies before the third has a copy of their data. Returns
/// whether all acknowledged writes are there afterwards, also those in between.
fn a_short_pause_and_one_death_lose_nothing(seed: u64) -> bool {
    let mut world = formed(3, seed);
    let name = |nth: usize| format!("key {nth}");
    (0..60).for_each(|nth| drop(put(&mut world, Slot(0), &name(nth), "value").expect("it is stored")));
    let leader = world.leader().expect("it has one");
    let [paused, dies] = [1, 2].map(|nth| Slot((leader.0 + nth) % 3));
    world.pause(paused, Duration::from_millis(300));
    let is_alone = |world: &World| {
        let table = &world.node(leader).expect("it runs").view().table;
        table.iter().any(|record| record.in_sync == SlotSet::EMPTY.with(dies))
    };
    while !is_alone(&world) {
        world.run(Duration::from_micros(100));
    }
    // Learners count for these writes and have little other data yet. All of this happens before one of them is in
    // sync.
    let mut asked = Vec::new();
    for nth in 0..30 {
        let key = key(&name(nth));
        let operation = match nth {
            0..20 => Operation::Put {
                key,
                value: Blob::from(&b"newer"[..]),
                content_type: None,
                ttl_ms: None,
                mode: PutMode::Upsert,
                precondition: Precondition::NONE,
            },
            _ => Operation::Delete { key, precondition: Precondition::NONE },
        };
        asked.extend(world.submit(leader, request(operation)));
    }
    world.run(Duration::from_millis(2));
    let is_done = |world: &mut World, (shard, submitted)| match submitted {
        Submitted::Now(result) => result.is_ok(),
        Submitted::Later(id) => world.take_answer(leader, shard, id).is_some_and(|result| result.is_ok()),
    };
    assert!(asked.into_iter().all(|asked| is_done(&mut world, asked)), "they were acknowledged");
    world.kill(dies);
    world.run(Duration::from_millis(500));
    world.start(dies);
    let is_back = world.run_until(PATIENCE, is_whole);
    assert!(world.counts.contains_key("called back") || !is_back, "that was another situation");
    let is_kept = |world: &mut World, nth: usize| {
        let found = get(world, leader, &name(nth));
        match nth {
            0..20 => value(&found) == Some(b"newer"),
            20..30 => found == Ok(Response::NotFound),
            _ => value(&found) == Some(b"value"),
        }
    };
    is_back && (0..60).all(|nth| is_kept(&mut world, nth))
}

#[test]
fn a_copy_that_was_late_is_called_back() {
    assert!((12..16).all(a_short_pause_and_one_death_lose_nothing));
    assert!(!with_broken(Rule::ReserveCatchesUp, || (12..16).all(a_short_pause_and_one_death_lose_nothing)));
}

/// One of three nodes is away for so long that it could lose its vote, another one restarts, and the first one returns.
/// Returns whether there is a leader before the new process runs, and the cluster is complete again.
fn restart_beside_one_that_was_away(seed: u64) -> bool {
    let mut world = formed(3, seed);
    put(&mut world, Slot(0), "key", "value").expect("it is stored");
    let leader = world.leader().expect("it has one");
    let [away, restarted] = [1, 2].map(|nth| Slot((leader.0 + nth) % 3));
    world.network.isolate(away, true, true);
    world.run(Duration::from_secs(5));
    world.kill(restarted);
    world.run(Duration::from_millis(500));
    world.network.calm();
    let has_leader = world.run_until(PATIENCE, |world| world.leader().is_some());
    world.start(restarted);
    let is_back = has_leader && world.run_until(PATIENCE, is_whole);
    assert_eq!(world.complaints(), &[] as &[String]);
    is_back && value(&get(&mut world, Slot(0), "key")) == Some(b"value")
}

#[test]
fn a_node_that_was_away_for_long_makes_up_for_one_that_restarts() {
    assert!(restart_beside_one_that_was_away(10));
    assert!(!with_broken(Rule::LostVotesShrinkQuorum, || restart_beside_one_that_was_away(10)));
}

#[test]
fn a_restart_of_all_is_another_cluster_and_says_so() {
    let mut world = formed(3, 4);
    put(&mut world, Slot(0), "key", "value").expect("it is stored");
    let before = world.node(Slot(0)).expect("it runs").view().cluster;
    (0..3).for_each(|slot| world.kill(Slot(slot)));
    (0..3).for_each(|slot| world.start(Slot(slot)));
    assert!(world.run_until(PATIENCE, is_whole));
    assert_ne!(world.node(Slot(0)).expect("it runs").view().cluster, before);
    assert_eq!(get(&mut world, Slot(1), "key"), Ok(Response::NotFound));
}

#[test]
fn a_restarted_majority_founds_no_second_cluster() {
    let mut world = formed(3, 5);
    world.kill(Slot(1));
    world.kill(Slot(2));
    world.start(Slot(1));
    world.start(Slot(2));
    world.run(Duration::from_secs(30));
    for slot in [Slot(1), Slot(2)] {
        let view = world.node(slot).expect("it runs").view();
        assert_eq!(view.settings, None, "{slot} forgot what the survivor still knows");
    }
}

#[test]
fn a_listing_has_keys_that_are_no_text_only_if_its_prefix_names_their_form() {
    use jumpgate_types::api::{Database, KeySpace};

    let mut world = formed(3, 6);
    let [one, two] = [1, 2].map(|number| Database::new(number).expect("a database"));
    let mut names = vec![(KeySpace::Main, b"a".to_vec()), (KeySpace::Main, b"a\xff".to_vec())];
    names.extend([b"".to_vec(), b"a".to_vec()].map(|name| (KeySpace::Database(one), name)));
    names.extend((0..40).map(|nth| (KeySpace::Database(two), vec![nth; 900])));
    let keys: Vec<Key> = names.iter().map(|(space, name)| Key::in_space(*space, name).expect("a key")).collect();
    for key in keys.iter().cloned() {
        let (value, mode, precondition) = (Blob::from(&b"x"[..]), PutMode::Upsert, Precondition::NONE);
        let put = Operation::Put { key, value, content_type: None, ttl_ms: None, mode, precondition };
        world.ask(Slot(0), request(put)).expect("an answer").expect("it is stored");
    }
    let listings: [(&[u8], &[Key]); 6] = [
        (b"", &keys[..1]),
        (&KeySpace::BINARY_PREFIX, &keys[1..2]),
        (&one.prefix(), &keys[2..4]),
        (&two.prefix(), &keys[4..]),
        (&one.prefix()[..1], &[]),
        (b"\xff", &[]),
    ];
    for ((prefix, expected), values) in listings.into_iter().flat_map(|listing| [(listing, false), (listing, true)]) {
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let operation = Operation::List { prefix: Blob::from(prefix), after, limit: 7, values };
            let answer = world.ask(Slot(1), request(operation)).expect("an answer");
            let Ok(Response::Page(page)) = answer else { panic!("{answer:?}") };
            found.extend(page.items.into_iter().map(|item| item.key));
            after = page.next_after;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(found, expected, "{prefix:?}");
    }
}

#[test]
fn a_listing_has_every_key_once_and_in_order_whatever_the_page() {
    let mut world = formed(5, 6);
    let mut expected = BTreeMap::new();
    for nth in 0..80 {
        let name = format!("{}/{nth:03}", if nth % 4 == 0 { "other" } else { "some" });
        put(&mut world, Slot(nth % 5), &name, "x").expect("it is stored");
        expected.insert(name, ());
    }
    for (slot, limit) in [(0, 1000), (1, 7), (2, 1), (3, 60)] {
        let (mut names, mut after) = (Vec::new(), None);
        loop {
            let operation = Operation::List { prefix: Blob::from(&b"some/"[..]), after, limit, values: false };
            let answer = world.ask(Slot(slot), request(operation)).expect("an answer");
            let Ok(Response::Page(page)) = answer else { panic!("{answer:?}") };
            assert!(page.items.len() <= limit as usize);
            names.extend(page.items.iter().map(|item| item.key.to_string()));
            after = page.next_after;
            if after.is_none() {
                break;
            }
        }
        let some: Vec<&String> = expected.keys().filter(|name| name.starts_with("some/")).collect();
        assert_eq!(names.iter().collect::<Vec<_>>(), some, "in pages of {limit}");
    }
}

#[test]
fn every_viewer_sees_every_change_in_the_order_of_its_key() {
    let mut world = formed(3, 7);
    (0..3).for_each(|slot| world.watch(Slot(slot)));
    assert!(world.run_until(PATIENCE, |world| (0..3).all(|slot| world.seen(Slot(slot)).is_some())));
    for nth in 0..40 {
        put(&mut world, Slot(nth % 3), &format!("key {}", nth % 8), "x").expect("it is stored");
    }
    let operation = Operation::Delete { key: key("key 3"), precondition: Precondition::NONE };
    world.ask(Slot(1), request(operation)).expect("an answer").expect("it was there");
    world.run(Duration::from_millis(100));
    for slot in (0..3).map(Slot) {
        let seen = world.seen(slot).expect("it is live");
        assert_eq!(seen.len(), 41, "{slot}");
        assert_eq!(seen.iter().filter(|event| event.kind == EventKind::Delete).count(), 1);
        let mut versions = BTreeMap::new();
        for event in seen {
            let before = versions.insert(event.key.clone(), event.version);
            assert!(before.is_none_or(|before| before < event.version), "{slot}: {event:?} after {before:?}");
        }
    }
}

#[test]
fn a_value_expires_everywhere_and_its_viewers_are_told() {
    let mut world = formed(3, 8);
    world.watch(Slot(2));
    assert!(world.run_until(PATIENCE, |world| world.seen(Slot(2)).is_some()));
    let operation = Operation::Put {
        key: key("short"),
        value: Blob::from(&b"lived"[..]),
        content_type: None,
        ttl_ms: Some(300),
        mode: PutMode::Create,
        precondition: Precondition::NONE,
    };
    world.ask(Slot(0), request(operation)).expect("an answer").expect("it is stored");
    assert_eq!(value(&get(&mut world, Slot(1), "short")), Some(&b"lived"[..]));
    world.run(Duration::from_millis(400));
    for slot in 0..3 {
        assert_eq!(get(&mut world, Slot(slot), "short"), Ok(Response::NotFound));
    }
    let kinds: Vec<EventKind> = world.seen(Slot(2)).expect("it is live").iter().map(|event| event.kind).collect();
    assert_eq!(kinds, [EventKind::Put, EventKind::Expire]);
}

/// A value expires on its primary a tenth of a second earlier than on the backup, whose clock is slower. A client asks
/// the primary in this moment, and then it dies. Returns whether the value was gone and exists again.
fn gone_and_there_again(seed: u64) -> bool {
    const TTL: Duration = Duration::from_secs(100);
    let options = WorldOptions { sync_interval: Duration::from_secs(3600), ..WorldOptions::default() };
    let mut world = World::new(options, seed);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form");
    let leader = world.leader().expect("it has one");
    let led_elsewhere = |name: String| {
        let (primary, backups) = world.copies_of(&key(&name))?;
        (primary != leader).then(|| (name, primary, backups[0]))
    };
    let mut names = (0..).map(|nth| format!("brief {nth}"));
    let (name, primary, backup) = names.find_map(led_elsewhere).expect("it leads some");
    let operation = Operation::Put {
        key: key(&name),
        value: Blob::from(&b"lived"[..]),
        content_type: None,
        ttl_ms: Some(TTL.as_millis() as u64),
        mode: PutMode::Upsert,
        precondition: Precondition::NONE,
    };
    world.ask(primary, request(operation)).expect("an answer").expect("it is stored");
    world.run(TTL - Duration::from_millis(200));
    // The delete can't be committed.
    world.network.cuts.push(Cut { from: primary, to: backup, pulse: false, stream: true });
    let told = loop {
        let operation = Operation::Get { key: key(&name), consistency: Consistency::Linearizable };
        let (_, told) = world.submit(primary, request(operation)).expect("it runs");
        if !matches!(told, Submitted::Now(Ok(Response::Value(_)))) {
            break told;
        }
        world.run(Duration::from_millis(2));
    };
    world.kill(primary);
    world.network.cuts.clear();
    let found = get(&mut world, backup, &name);
    assert_eq!(value(&found), Some(&b"lived"[..]), "it has run out there, too, so this says nothing");
    told == Submitted::Now(Ok(Response::NotFound))
}

#[test]
fn expired_value_does_not_return_after_a_failover() {
    assert!(!gone_and_there_again(10));
    assert!(with_broken(Rule::ExpiryIsCommitted, || gone_and_there_again(10)));
}

/// A write with an idempotency key is forwarded to a leader that has just been paused. The client repeats it through
/// another node. Then the value is replaced, and hundreds of writes follow, until no node remembers the key. The leader
/// continues and reads the request from its socket. Returns the final value.
fn after_a_request_that_waited_for(pause: Duration, seed: u64) -> Option<Vec<u8>> {
    let mut world = World::new(WorldOptions { has_tiny_steps: true, ..WorldOptions::default() }, seed);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form");
    let leader = world.leader().expect("it has one");
    let gateway = Slot((leader.0 + 1) % 3);
    let is_led_elsewhere = |world: &World, name: &String| {
        world.copies_of(&key(name)).is_some_and(|(primary, _)| primary != leader && primary != gateway)
    };
    let name = (0..).map(|nth| format!("key {nth}")).find(|name| is_led_elsewhere(&world, name)).expect("one is");
    let partition = world.partition_of(&key(&name));
    let beside = (0..).map(|nth| format!("beside {nth}"));
    let beside: Vec<String> = beside.filter(|name| world.partition_of(&key(name)) == partition).take(300).collect();
    let operation = Operation::Put {
        key: key(&name),
        value: Blob::from(&b"first"[..]),
        content_type: None,
        ttl_ms: None,
        mode: PutMode::Upsert,
        precondition: Precondition::NONE,
    };
    let once = Idempotency::new("the first", &operation);
    let first = Request { once, ..request(operation) };
    world.pause(leader, pause);
    let begin = world.now;
    let told = world.ask(gateway, first.clone()).expect("an answer");
    assert!(told.is_err_and(|error| error.outcome() == Outcome::Unknown), "the leader stands still");
    assert!(world.run_until(PATIENCE, |world| world.leader().is_some_and(|slot| slot != leader)));
    world.ask(gateway, first).expect("an answer").expect("it is done by way of another leader");
    put(&mut world, gateway, &name, "second").expect("it is stored");
    for name in &beside {
        world.ask(gateway, once_more(name)).expect("an answer").expect("it is stored");
        world.run(pause / 320);
    }
    world.run((pause + Duration::from_secs(2)).saturating_sub(world.now.since(begin)));
    assert_eq!(world.complaints(), &[] as &[String]);
    value(&get(&mut world, gateway, &name)).map(<[u8]>::to_vec)
}

/// A write with its own idempotency key.
fn once_more(name: &str) -> Request {
    let operation = Operation::Put {
        key: key(name),
        value: Blob::from(&b"x"[..]),
        content_type: None,
        ttl_ms: None,
        mode: PutMode::Upsert,
        precondition: Precondition::NONE,
    };
    Request { once: Idempotency::new(name, &operation), ..request(operation) }
}

#[test]
fn a_request_that_waited_in_a_socket_is_not_executed() {
    let pause = Duration::from_secs(37);
    assert_eq!(after_a_request_that_waited_for(pause, 21).as_deref(), Some(&b"second"[..]));
    let read_on = with_broken(Rule::LateRequestsAreDropped, || after_a_request_that_waited_for(pause, 21));
    assert_eq!(read_on.as_deref(), Some(&b"first"[..]), "so this is what it takes");
}

/// Runs these seeds. For a seed that fails, it prints the end of the trace and how to repeat it.
fn run(seeds: std::ops::Range<u64>, nodes: usize) {
    let scenario = Scenario::of(nodes);
    for seed in seeds {
        let outcome = scenario.run(seed);
        if !outcome.complaints.is_empty() {
            let story = scenario.verbose().run(seed).story;
            let lines: Vec<&str> = story.lines().collect();
            let end = lines[lines.len().saturating_sub(200)..].join("\n");
            panic!(
                "{end}\nseed {seed} with {nodes} nodes: {:#?}\nagain: cargo run --profile test -p jumpgate-sim \
                 --example simulate -- {seed} 1 {nodes}",
                outcome.complaints
            );
        }
    }
}

/// `JUMPGATE_REPLICA_SEEDS=5000` tries more, which takes minutes. Do that after changes of the protocol.
#[test]
#[ignore = "takes long: run with --include-ignored"]
fn the_copies_of_one_partition_keep_their_promises_and_converge() {
    let seeds = std::env::var("JUMPGATE_REPLICA_SEEDS").map_or(200, |seeds| seeds.parse().expect("a number"));
    let [acked, reads, promotions, admitted] = jumpgate_core::replica::simulation::run_all(0..seeds);
    let happens = acked > 10_000 && reads > 10_000 && promotions > 1_000 && admitted > 500;
    assert!(happens, "too little: {acked} acked, {reads} reads, {promotions} promotions, {admitted} admitted");
}

#[test]
fn the_copies_of_one_partition_converge_in_a_few_seeds() {
    let [acked, ..] = jumpgate_core::replica::simulation::run_all(0..10);
    assert!(acked > 100, "only {acked} writes were acknowledged");
}

#[test]
fn three_nodes_survive_faults() {
    run(0..SEEDS, 3);
}

#[test]
fn four_nodes_survive_faults() {
    run(0..SEEDS, 4);
}

#[test]
fn five_nodes_survive_faults() {
    run(0..SEEDS, 5);
}

#[test]
fn seven_nodes_survive_faults() {
    run(0..SEEDS, 7);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_seed_tells_the_same_story_twice() {
    for nodes in [3, 4, 5, 7] {
        let scenario = Scenario::of(nodes);
        let traces: Vec<u64> = (0..5).map(|seed| scenario.run(seed).trace).collect();
        // Keeping the text must not change the run.
        let again: Vec<u64> = (0..5).map(|seed| scenario.verbose().run(seed).trace).collect();
        assert_eq!(traces, again, "{nodes} nodes");
        assert!(traces.iter().collect::<std::collections::BTreeSet<_>>().len() == 5, "{traces:?}");
    }
}

#[test]
fn the_first_seed_tells_the_same_story_twice() {
    assert_eq!(Scenario::of(3).run(0).trace, Scenario::of(3).verbose().run(0).trace);
}

/// The number of variants of an enum: a decoder names the last one when it meets a higher number.
fn variants<T: bincode::Decode<()>>() -> usize {
    use bincode::error::{AllowedEnumVariants, DecodeError};
    match bincode::decode_from_slice::<T, _>(&[250], bincode::config::standard()) {
        Err(DecodeError::UnexpectedVariant { allowed: AllowedEnumVariants::Range { max, .. }, .. }) => {
            *max as usize + 1
        }
        _ => panic!("it is no enum with fewer than 250 variants"),
    }
}

/// An operation that is never drawn is never tried under faults.
#[test]
fn clients_draw_every_operation_and_every_change() {
    let kinds: std::collections::BTreeSet<&str> = (0..8).flat_map(|seed| Scenario::of(3).run(seed).kinds).collect();
    let drawn = |of: &str| kinds.iter().filter(|kind| kind.starts_with(of)).count();
    assert_eq!((drawn("Operation::"), drawn("Change::")), (variants::<Operation>(), variants::<Change>()), "{kinds:?}");
}

/// Some broken rules, each of which is noticed soon. `crates/sim/examples/mutants.rs` breaks all of them.
#[test]
fn broken_rules_are_noticed() {
    assert_noticed(&[
        Rule::OneVoteATerm,
        Rule::QuorumIsMajority,
        Rule::LeaderNeedsQuorum,
        Rule::HeartbeatsCountOnce,
        Rule::AckAfterCopies,
        Rule::ReadsNeedLease,
        Rule::LeaderReadsCommitted,
        Rule::LeaderReadsInSync,
        Rule::ProposedCopiesAck,
        Rule::PrimaryKnowsIdempotencyKeys,
        Rule::ReserveKeepsOneHistory,
    ]);
}

#[test]
fn broken_rules_of_stops_and_upgrades_are_noticed() {
    assert_noticed(&[Rule::TransferAwaitsLeases, Rule::StoppingNodesLeadNothing, Rule::KeysStayInPlace]);
}

/// `runs.rs` breaks the other rules of runs.
#[test]
fn broken_rules_of_runs_are_noticed() {
    assert_noticed(&[
        Rule::FailedStepsAreUndone,
        Rule::MessagesFollowTheirCommit,
        Rule::ScriptsKeepToPrefixes,
        Rule::RepeatsKeepTheirKey,
        Rule::OnlyAnsweredRunsAreSettled,
        Rule::UnprovenScriptsRunOnce,
        Rule::RepliesAwaitWhatTheySaw,
        Rule::WritesAwaitTheTurn,
        Rule::TurnsPinTheirKeys,
        Rule::WatchesSeeDeletes,
        Rule::PendingFlushesCount,
    ]);
}

#[test]
fn broken_rules_of_client_tracking_are_noticed() {
    assert_noticed(&[Rule::OldEventsLeaveEntries, Rule::ReadsAwaitEarlierEvents]);
}

#[test]
fn broken_rules_of_collections_are_noticed() {
    assert_noticed(&[Rule::DraftsSeePendingRows, Rule::ReplacedHeadsDropTheirRows, Rule::SlicesAreNotServed]);
}

fn assert_noticed(rules: &[Rule]) {
    for &rule in rules {
        killing_seed(rule, 400, |seed| !Scenario::of(3 + seed as usize % 3).run(seed).complaints.is_empty());
    }
}
