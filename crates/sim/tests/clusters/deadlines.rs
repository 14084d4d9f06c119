//! The answers of a single shard. At a deadline, the outcome of a write is unknown only if some node may have begun it.
//! A copy that no longer counts answers nothing.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_core::control::Settings;
use jumpgate_core::node::message::{AnswerMessage, NodeMessage, PartitionSet, PeerMessage, ShardMessage};
use jumpgate_core::node::{ShardCore, ShardOutput, Submitted, View};
use jumpgate_core::placement::KeyPlaces;
use jumpgate_requests::lane::EXTENSION;
use jumpgate_types::api::{
    Consistency, Database, Error, Key, KeySpace, Operation, Outcome, Precondition, PutMode, Request, Response, Value,
};
use jumpgate_types::base::{
    Blob, ChangeNumber, ClusterId, Epoch, EvictInDatabases, FollowerMode, Incarnation, Instant, Level, NodeId, Options,
    PartitionRecord, ShardId, Slot, SlotSet, Timing, WhenFull,
};

const TIMEOUT_MS: u32 = 500;
const HERE: u8 = 0;
const LEADER: u8 = 1;

fn node(slot: u8) -> NodeId {
    NodeId::new(Slot(slot), Incarnation(u128::from(slot) + 1))
}

fn at(ms: u64) -> Instant {
    Instant(1_000_000_000) + Duration::from_millis(ms)
}

fn options(slot: u8) -> Options {
    Options {
        cluster_name: "deadlines".to_owned(),
        speaks: Level::NEWEST,
        me: node(slot),
        slots: 3,
        names: ["n1", "n2", "n3"].map(str::to_owned).to_vec(),
        advertised: vec![String::new(); 3],
        partitions: 1,
        replicas: 1,
        min_copies: 1,
        replicas_auto: false,
        keeps: false,
        journal_queue_bytes: None,
        restarts_need_all: false,
        accepted_loss_max: None,
        sync_interval: Duration::from_secs(10),
        replace_after: Duration::from_secs(10),
        demote_after: Duration::from_secs(30),
        timing: Timing::default(),
        timing_adapts: true,
        followers: FollowerMode::Relay,
        shards: 1,
        value_bytes_max: 1 << 20,
        string_bytes_max: 1 << 20,
        script_time_max: Duration::from_millis(5000),
        key_bytes_max: 1024,
        memory_bytes_max: 1 << 30,
        earlier_memory_bytes_max: None,
        memory_budget_bytes: 0,
        databases: Default::default(),
        when_full: WhenFull::Refuse,
        evict_in_databases: EvictInDatabases::Expiring,
        filling_bytes_max: 1 << 20,
        moving_bytes_per_second: 16 << 20,
        requests_max: 64,
        tail_effects_max: 64,
        feed_effects_max: 1024,
        unix_micros_at_zero: 0,
        seed: u64::from(slot),
    }
}

/// The view of a node in a cluster that n2 leads. Its only partition has this record.
fn view(slot: u8, up: SlotSet, record: PartitionRecord) -> Arc<View> {
    let all: Vec<Option<NodeId>> = (0..3).map(|slot| Some(node(slot))).collect();
    Arc::new(View {
        me: node(slot),
        peers: all.clone(),
        registered: all,
        up,
        leader: Some(node(LEADER)),
        settings: Some(Settings { partitions: 1, replicas: 1, min_copies: 1 }),
        keys: Some(KeyPlaces::Xxh3(1)),
        table: [record].into_iter().collect(),
        ..View::default()
    })
}

/// A shard of a node in a cluster that n2 leads. `primary` leads its only partition, if there is one.
fn shard(slot: u8, primary: Option<u8>) -> ShardCore {
    let mut shard = ShardCore::new(ShardId(0), Arc::new(options(slot)));
    let record = PartitionRecord {
        epoch: Epoch(1),
        primary: primary.map(Slot),
        in_sync: SlotSet::EMPTY.with(Slot(primary.unwrap_or(2))),
        ..PartitionRecord::default()
    };
    let up = if primary.is_some() { SlotSet::first(3) } else { SlotSet::first(2) };
    shard.handle_view(at(0), &view(slot, up, record));
    shard
}

fn write() -> Request {
    let operation = Operation::Put {
        key: "a".parse().expect("a key"),
        value: b"x"[..].into(),
        content_type: None,
        ttl_ms: None,
        mode: PutMode::Upsert,
        precondition: Precondition::NONE,
    };
    Request::new(operation, TIMEOUT_MS)
}

/// The outputs of a shard: messages to other nodes, and the answer to its client.
fn drain(shard: &mut ShardCore) -> (Vec<PeerMessage>, Option<Result<Response, Error>>) {
    let (mut messages, mut answer) = (Vec::new(), None);
    while let Some(output) = shard.poll_output() {
        match output {
            ShardOutput::Peer { message, .. } => messages.push(message),
            ShardOutput::Reply { result, .. } => answer = Some(result),
            _ => {}
        }
    }
    (messages, answer)
}

fn outcome(answer: Option<Result<Response, Error>>) -> Option<Outcome> {
    answer.map(|result| result.expect_err("it was not done").outcome())
}

fn ask(shard: &mut ShardCore) -> Vec<PeerMessage> {
    assert!(matches!(shard.handle_request(at(0), write()), Submitted::Later(_)));
    drain(shard).0
}

/// The configuration may differ from the settings of the cluster.
#[test]
fn a_listing_that_was_asked_for_before_the_cluster_was_known_has_all_partitions_of_the_cluster() {
    let mut here = ShardCore::new(ShardId(0), Arc::new(options(HERE)));
    let operation = Operation::List { prefix: Blob::default(), after: None, limit: 10, values: false };
    assert!(matches!(here.handle_request(at(0), Request::new(operation, TIMEOUT_MS)), Submitted::Later(_)));
    assert!(drain(&mut here).0.is_empty(), "no peer is known");
    let all: Vec<Option<NodeId>> = (0..3).map(|slot| Some(node(slot))).collect();
    let record = PartitionRecord { epoch: Epoch(1), primary: Some(Slot(2)), ..PartitionRecord::default() };
    let view = View {
        cluster: ClusterId(7),
        me: node(HERE),
        peers: all.clone(),
        registered: all,
        up: SlotSet::first(3),
        leader: Some(node(LEADER)),
        settings: Some(Settings { partitions: 4, replicas: 1, min_copies: 1 }),
        keys: Some(KeyPlaces::Xxh3(4)),
        table: [PartitionRecord { in_sync: SlotSet::EMPTY.with(Slot(2)), ..record }; 4].into_iter().collect(),
        ..View::default()
    };
    here.handle_view(at(10), &Arc::new(view));
    here.handle_timeout(at(100));
    let scans = drain(&mut here).0.into_iter().filter_map(|message| match message {
        PeerMessage::EveryShard(NodeMessage::Scan(scan)) => Some(scan.wanted),
        _ => None,
    });
    let scans: Vec<PartitionSet> = scans.collect();
    assert!(!scans.is_empty() && scans.iter().all(|wanted| *wanted == PartitionSet::first(4)), "{scans:?}");
}

/// One log entry may take thousands of partitions from a node. Their replicas learn of it one by one, and get no later
/// writes meanwhile.
#[test]
fn a_removed_copy_answers_nothing_even_before_it_knows() {
    let read = || {
        let operation = Operation::Get { key: "a".parse().expect("a key"), consistency: Consistency::Stale };
        Request::new(operation, TIMEOUT_MS)
    };
    let in_sync = |slots: &[u8]| slots.iter().copied().map(Slot).collect::<SlotSet>();
    let record =
        PartitionRecord { epoch: Epoch(1), primary: Some(Slot(2)), in_sync: in_sync(&[HERE, 2]), ..Default::default() };
    let mut here = ShardCore::new(ShardId(0), Arc::new(options(HERE)));
    here.handle_view(at(0), &view(HERE, SlotSet::first(3), record));
    assert!(matches!(here.handle_request(at(1), read()), Submitted::Now(Ok(Response::NotFound))));
    let record = PartitionRecord { change: ChangeNumber(record.change.0 + 1), in_sync: in_sync(&[2]), ..record };
    here.handle_view(at(2), &view(HERE, SlotSet::first(3), record));
    assert!(matches!(here.handle_request(at(3), read()), Submitted::Later(_)), "it answers by itself");
}

#[test]
fn a_primary_reads_without_a_request_while_it_has_a_lease() {
    let record = PartitionRecord {
        epoch: Epoch(1),
        primary: Some(Slot(HERE)),
        in_sync: SlotSet::first(1),
        ..Default::default()
    };
    let (view, keys) = (view(HERE, SlotSet::first(3), record), ["a", "b"].map(|name| name.parse().expect("a key")));
    let mut here = ShardCore::new(ShardId(0), Arc::new(options(HERE)));
    here.handle_view(at(0), &view);
    here.catch_up_with(at(1), &view, at(100));
    assert!(matches!(here.handle_request(at(1), write()), Submitted::Now(Ok(Response::Written { .. }))));
    assert_eq!(drain(&mut here).1, None, "it is answered once");
    let mut read = |now| {
        let mut found = vec![None; 2];
        here.read_all_at_once(now, &[&keys[0], &keys[1]], 0..2, &mut found);
        assert_eq!(found, [here.read_at_once(now, &keys[0]), here.read_at_once(now, &keys[1])]);
        let values: Vec<_> = found.into_iter().map(|found| found.map(|value| value.map(|value| value.bytes))).collect();
        let mut strings = Vec::new();
        here.read_strings(now, &keys, &mut |string| {
            strings.push(string.map(|it| jumpgate_types::base::Blob::from(it.to_vec())));
            true
        });
        assert!(strings.iter().eq(values.iter().flatten()), "{strings:?}");
        values
    };
    assert_eq!(read(at(99)), [Some(Some(b"x"[..].into())), Some(None)]);
    assert_eq!(read(at(100)), [None, None], "another node may be the primary");
}

#[test]
fn write_that_timed_out_waiting_for_a_primary_is_definite() {
    // This node leads the cluster, and the partition has no primary.
    let mut shard = shard(LEADER, None);
    assert!(ask(&mut shard).is_empty());
    shard.handle_timeout(at(u64::from(TIMEOUT_MS) + 30));
    assert_eq!(outcome(drain(&mut shard).1), Some(Outcome::Definite));
}

#[test]
fn unsent_requests_did_not_happen_and_sent_ones_may_have() {
    let mut here = shard(HERE, Some(2));
    let messages = ask(&mut here);
    assert_eq!(messages.len(), 1, "it goes to the leader");
    here.handle_unsent(node(LEADER), messages[0].clone(), Instant::FAR);
    assert_eq!(outcome(drain(&mut here).1), Some(Outcome::Definite));
    here.handle_unsent(node(LEADER), messages[0].clone(), Instant::FAR);
    assert_eq!(drain(&mut here).1, None, "once");

    let mut here = shard(HERE, Some(2));
    assert_eq!(ask(&mut here).len(), 1);
    here.handle_timeout(at(u64::from(TIMEOUT_MS) + 30));
    assert_eq!(outcome(drain(&mut here).1), Some(Outcome::Unknown));
}

/// No node asks for the answer again. The sender would wait until its deadline and not know the outcome of a write.
#[test]
fn an_answer_that_could_not_be_sent_is_sent_later() {
    let mut there = shard(LEADER, None);
    let PeerMessage::Shard(partition, ShardMessage::Forward(mut forward)) = ask(&mut shard(HERE, None)).remove(0)
    else {
        panic!("it is handed on")
    };
    // So it is answered at once.
    forward.hops = 0;
    there.handle_message(at(1), node(HERE), partition, ShardMessage::Forward(forward));
    let answer = drain(&mut there).0;
    assert!(matches!(answer[..], [PeerMessage::Answer(_, AnswerMessage::Forwarded(Err(_)))]), "{answer:?}");
    for sweep in 1..4 {
        there.handle_unsent(node(HERE), answer[0].clone(), at(400));
        assert_eq!(drain(&mut there).0, [], "the queue is still full");
        assert!(there.poll_timeout() <= at(sweep * 50));
        there.handle_timeout(at(sweep * 50));
        assert_eq!(drain(&mut there).0, answer);
    }
    there.handle_timeout(at(200));
    assert_eq!(drain(&mut there).0, [], "it was sent");
    // A process that has ended waits for nothing.
    there.handle_unsent(NodeId::new(Slot(HERE), Incarnation(77)), answer[0].clone(), at(400));
    there.handle_timeout(at(250));
    assert_eq!(drain(&mut there).0, []);
    // After the deadline, no node waits for it.
    there.handle_unsent(node(HERE), answer[0].clone(), at(300));
    there.handle_timeout(at(300));
    assert_eq!(drain(&mut there).0, []);
}

#[test]
fn every_node_on_the_way_waits_longer_when_the_primary_asks_for_that() {
    let (mut here, mut leader) = (shard(HERE, Some(2)), shard(LEADER, Some(2)));
    let PeerMessage::Shard(partition, request) = ask(&mut here).remove(0) else { panic!("it is handed on") };
    leader.handle_message(at(0), node(HERE), partition, request);
    let [PeerMessage::Shard(_, ShardMessage::Forward(forward))] = &drain(&mut leader).0[..] else { panic!("and on") };
    leader.handle_answer(at(0), node(2), forward.id, AnswerMessage::Extended);
    let PeerMessage::Answer(id, notice) = drain(&mut leader).0.remove(0) else { panic!("the notice goes back") };
    here.handle_answer(at(0), node(LEADER), id, notice);
    for (ms, expected) in [(0, None), (u64::from(TIMEOUT_MS), Some(Outcome::Unknown))] {
        here.handle_timeout(at(ms) + EXTENSION);
        assert_eq!(outcome(drain(&mut here).1), expected);
    }
}

/// No queue would ever take it, so waiting or repeating is of no use.
#[test]
fn a_request_or_answer_that_fits_into_no_frame_fails_at_once() {
    let huge = Blob::from(vec![0; jumpgate_types::base::limits::FRAME_BYTES_MAX]);
    let mut here = shard(HERE, Some(2));
    let PeerMessage::Shard(partition, ShardMessage::Forward(mut forward)) = ask(&mut here).remove(0) else {
        panic!("it is handed on")
    };
    let id = forward.id;
    if let Operation::Put { value, .. } = &mut forward.request.operation {
        *value = huge.clone();
    }
    here.handle_unsent(node(LEADER), PeerMessage::Shard(partition, ShardMessage::Forward(forward)), Instant::FAR);
    assert!(matches!(drain(&mut here).1, Some(Err(Error::BadRequest(_)))));

    let mut there = shard(LEADER, None);
    let version = jumpgate_types::base::Version(1);
    let value = Value { bytes: huge, version, content_type: None, expires_in_ms: None, stale: false, degraded: false };
    let answer = PeerMessage::Answer(id, AnswerMessage::Forwarded(Ok(Response::Value(value))));
    there.handle_unsent(node(HERE), answer, at(400));
    assert!(matches!(drain(&mut there).0[..], [PeerMessage::Answer(_, AnswerMessage::Forwarded(Err(_)))]));
}

/// The receiver never began the request, and says so before the sender must give up.
#[test]
fn write_that_timed_out_waiting_at_another_node_is_definite() {
    let (mut here, mut there) = (shard(HERE, None), shard(LEADER, None));
    let travel = 2;
    for message in ask(&mut here) {
        let PeerMessage::Shard(partition, message) = message else { panic!("{message:?}") };
        there.handle_message(at(travel), node(HERE), partition, message);
    }
    let mut answer = None;
    for ms in 0..u64::from(TIMEOUT_MS) + 100 {
        there.handle_timeout(at(ms));
        for message in drain(&mut there).0 {
            let PeerMessage::Answer(id, said @ AnswerMessage::Forwarded(_)) = message else { continue };
            here.handle_answer(at(ms + travel), node(LEADER), id, said);
        }
        here.handle_timeout(at(ms));
        answer = answer.or(drain(&mut here).1);
    }
    assert_eq!(outcome(answer), Some(Outcome::Definite));
}

#[test]
fn a_shard_hands_out_what_a_flush_or_a_lost_copy_leaves() {
    let mut here = shard(HERE, Some(HERE));
    here.handle_view(at(0), &Arc::new(View { level: Level::THIRD, ..View::clone(here.view()) }));
    here.handle_lease(at(0), at(1000));
    let ask = |here: &mut ShardCore, operation| {
        let answer = here.handle_request(at(0), Request::new(operation, TIMEOUT_MS));
        assert!(matches!(answer, Submitted::Now(Ok(_))), "{answer:?}");
    };
    let garbage = |here: &mut ShardCore| {
        let outputs = std::iter::from_fn(|| here.poll_output());
        (outputs.filter(|output| matches!(output, ShardOutput::Garbage(_))).count(), here.load().keys)
    };
    for (database, nth) in Database::all().take(2).flat_map(|database| (0..500_u16).map(move |nth| (database, nth))) {
        let mut operation = write().operation;
        if let Operation::Put { key, .. } = &mut operation {
            *key = Key::in_space(KeySpace::Database(database), &nth.to_le_bytes()).expect("a key");
        }
        ask(&mut here, operation);
    }
    assert_eq!(garbage(&mut here), (0, 1000));
    ask(&mut here, Operation::Delete { key: Key::all_of(Database::default()), precondition: Precondition::NONE });
    assert_eq!(garbage(&mut here), (1, 500));
    let (primary, in_sync) = (Some(Slot(LEADER)), SlotSet::EMPTY.with(Slot(LEADER)));
    let record = PartitionRecord { epoch: Epoch(2), change: ChangeNumber(2), primary, in_sync, ..Default::default() };
    here.handle_view(at(1), &view(HERE, SlotSet::first(3), record));
    assert_eq!(garbage(&mut here), (1, 0));
}
