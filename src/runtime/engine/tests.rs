//! An engine without a network, and without a control core.

use jumpgate_core::control::Settings;
use jumpgate_core::placement::KeyPlaces;
use jumpgate_gateway::service::Core as _;
use jumpgate_types::api::{Operation, Precondition, PutMode, Request};
use jumpgate_types::base::{
    Epoch, EvictInDatabases, FollowerMode, Level, NodeId, PartitionRecord, SlotSet, Timing, WhenFull,
};
use tokio_util::sync::CancellationToken;

use super::*;

/// Notes the slots whose messages are to be dropped.
#[derive(Default)]
struct NoTransport(std::sync::Mutex<Vec<Slot>>);

impl StreamTransport for NoTransport {
    fn send(&self, _: &Envelope, _: &PeerMessage) -> bool {
        true
    }

    fn peer_changed(&self, slot: Slot, envelope: Option<&Envelope>) {
        self.0.lock().expect("no test panics with it").extend(envelope.is_none().then_some(slot));
    }

    fn peer_reachable(&self, _: Slot) {}
}

fn engine() -> Arc<Engine> {
    engine_with(Arc::default())
}

fn engine_with(transport: Arc<NoTransport>) -> Arc<Engine> {
    let options = Options {
        cluster_name: "engine".to_owned(),
        me: NodeId::default(),
        speaks: Level::NEWEST,
        slots: 1,
        names: vec!["n1".to_owned()],
        advertised: vec![String::new()],
        partitions: 4,
        replicas: 1,
        min_copies: 1,
        replicas_auto: true,
        replace_after: Duration::from_secs(10),
        demote_after: Duration::from_secs(30),
        keeps: false,
        journal_queue_bytes: None,
        restarts_need_all: false,
        accepted_loss_max: None,
        sync_interval: Duration::from_secs(10),
        timing: Timing::default(),
        timing_adapts: true,
        followers: FollowerMode::Relay,
        shards: 2,
        value_bytes_max: 1 << 20,
        string_bytes_max: 1 << 20,
        script_time_max: Duration::from_millis(5000),
        key_bytes_max: 1024,
        memory_bytes_max: 1 << 20,
        earlier_memory_bytes_max: Some(4 << 20),
        memory_budget_bytes: 0,
        databases: Default::default(),
        when_full: WhenFull::Refuse,
        evict_in_databases: EvictInDatabases::Expiring,
        requests_max: 10,
        tail_effects_max: 10,
        filling_bytes_max: 1 << 20,
        moving_bytes_per_second: 16 << 20,
        feed_effects_max: 10,
        unix_micros_at_zero: 0,
        seed: 1,
    };
    Engine::new(options, Clock::start(), transport, mpsc::channel(1).0, Arc::new(|_, _| {}))
}

/// Makes `engine` the only node of a cluster of `level`.
fn lead_alone(engine: &Engine, level: Level) {
    let me = engine.options.me;
    let record = PartitionRecord {
        epoch: Epoch(1),
        primary: Some(me.slot),
        in_sync: SlotSet::first(1),
        ..PartitionRecord::default()
    };
    engine.handle_view(Arc::new(View {
        me,
        peers: vec![Some(me)],
        registered: vec![Some(me)],
        up: SlotSet::first(1),
        leader: Some(me),
        settings: Some(Settings { partitions: 4, replicas: 1, min_copies: 1 }),
        keys: Some(KeyPlaces::Xxh3(4)),
        table: [record; 4].into_iter().collect(),
        level,
        ..View::default()
    }));
}

#[tokio::test]
async fn a_process_that_has_started_over_is_registered_under_its_new_incarnation() {
    let engine = engine();
    assert!(!engine.is_registered());
    let me = NodeId::new(Slot(0), jumpgate_types::base::Incarnation(7));
    engine.handle_view(Arc::new(View { me, peers: vec![Some(me)], registered: vec![Some(me)], ..View::default() }));
    assert!(engine.is_registered());
}

#[tokio::test]
async fn messages_are_dropped_for_a_node_that_is_down_but_not_for_one_that_was_let_go() {
    for (let_go, dropped) in [(SlotSet::first(0), vec![Slot(0)]), (SlotSet::first(1), vec![])] {
        let transport = Arc::<NoTransport>::default();
        let engine = engine_with(Arc::clone(&transport));
        lead_alone(&engine, Level::NEWEST);
        engine.handle_view(Arc::new(View { up: SlotSet::first(0), let_go, ..View::clone(&engine.view.load()) }));
        assert_eq!(*transport.0.lock().expect("no test panics with it"), dropped);
    }
}

#[tokio::test]
async fn a_lower_memory_limit_counts_once_the_upgrade_is_finished() {
    let (engine, shutdown) = (engine(), CancellationToken::new());
    for shard in 0..2 {
        tokio::spawn(Arc::clone(&engine).drive_shard(ShardId(shard), shutdown.clone()));
    }
    engine.handle_lease(engine.now() + Duration::from_secs(600));
    let key = || "a".parse().expect("a key");
    let put = || {
        let (value, mode, precondition) = (vec![0; 1 << 20][..].into(), PutMode::Upsert, Precondition::NONE);
        let operation = Operation::Put { key: key(), value, content_type: None, ttl_ms: None, mode, precondition };
        engine.submit(Request::new(operation, 60_000)).wait()
    };
    lead_alone(&engine, Level::THIRD);
    put().await.expect("it fits into the earlier limit");
    assert_eq!(engine.usage().memory_limit_bytes, 4 << 20);

    lead_alone(&engine, Level::FOURTH);
    // The shards' tasks apply the view.
    tokio::task::yield_now().await;
    assert!(matches!(put().await, Err(Error::MemoryFull { bytes_max }) if bytes_max == 1 << 20));
    assert_eq!(engine.usage().memory_limit_bytes, 1 << 20);
    shutdown.cancel();
}

#[tokio::test]
async fn suspended_limits_neither_evict_nor_refuse() {
    for when_full in [WhenFull::Evict, WhenFull::Refuse] {
        let (engine, shutdown) = (engine(), CancellationToken::new());
        for shard in 0..2 {
            tokio::spawn(Arc::clone(&engine).drive_shard(ShardId(shard), shutdown.clone()));
        }
        engine.suspend_memory_limits(64 << 20);
        engine.set_memory_settings(&MemorySettings { when_full, ..engine.memory_settings() });
        engine.handle_lease(engine.now() + Duration::from_secs(600));
        lead_alone(&engine, Level::NEWEST);
        let put = |nth: usize| {
            let (key, value) = (nth.to_string().parse().expect("a key"), vec![0; 1 << 18][..].into());
            let (mode, precondition) = (PutMode::Upsert, Precondition::NONE);
            let operation = Operation::Put { key, value, content_type: None, ttl_ms: None, mode, precondition };
            engine.submit(Request::new(operation, 60_000)).wait()
        };
        for nth in 0..40 {
            put(nth).await.expect("the limit is suspended");
        }
        assert_eq!(engine.load().keys, 40);

        engine.suspend_memory_limits(0);
        let answer = put(40).await;
        assert!(matches!(answer, Err(Error::MemoryFull { .. })) || engine.load().evicted_keys > 0, "{answer:?}");
        shutdown.cancel();
    }
}

#[tokio::test]
async fn an_overdue_request_that_never_began_is_refused() {
    let engine = engine();
    let operation = Operation::Put {
        key: "a".parse().expect("a key"),
        value: b"x"[..].into(),
        content_type: None,
        ttl_ms: None,
        mode: PutMode::Upsert,
        precondition: Precondition::NONE,
    };
    let answer = engine.submit(Request::new(operation, 1));
    // No task drives the shards here.
    let late = engine.now() + Duration::from_millis(2);
    while engine.now() < late {
        std::thread::yield_now();
    }
    engine.answer_overdue();
    assert!(matches!(answer.wait().await, Err(Error::DeadlineBefore(_))));
}

#[test]
fn a_node_that_takes_itself_for_up_is_not_ready_without_leases() {
    let engine = engine();
    let me = engine.options.me;
    engine.handle_view(Arc::new(View {
        me,
        registered: vec![Some(me)],
        up: SlotSet::first(1),
        leader: Some(NodeId::new(Slot(1), me.incarnation)),
        settings: Some(Settings { partitions: 4, replicas: 1, min_copies: 1 }),
        ..View::default()
    }));
    let lease_ends = engine.now() + Duration::from_secs(60);
    engine.handle_lease(lease_ends);
    assert!(engine.is_ready(lease_ends + UNLEASED_FOR_MAX / 2));
    assert!(!engine.is_ready(lease_ends + UNLEASED_FOR_MAX));
}

/// The last client leaves, the feed is about to end, and the next client arrives in between.
#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_viewer_that_comes_while_the_feed_ends_makes_it_begin_again() {
    let engine = engine();
    lead_alone(&engine, Level::FIRST);
    let shutdown = CancellationToken::new();
    for shard in 0..2 {
        tokio::spawn(Arc::clone(&engine).drive_shard(ShardId(shard), shutdown.clone()));
    }
    let ending = Arc::clone(&engine);
    let stopped = shutdown.clone();
    let ending = std::thread::spawn(move || {
        while !stopped.is_cancelled() {
            ending.maybe_end_feed(FEED_SHARD);
        }
    });
    for nth in 0..5000 {
        assert!(engine.subscribe().await.is_ok(), "viewer {nth} waits for a feed that never begins");
    }
    shutdown.cancel();
    ending.join().expect("no panic");
}

/// The feed ends under the lock of a shard, which a new viewer waits for.
#[test]
fn the_feed_can_end_while_a_viewer_begins() {
    let (done, result) = std::sync::mpsc::channel();
    // On a thread of its own, because a runtime with a deadlock never ends.
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let (runtime, engine) = (runtime.expect("a runtime"), engine());
        let viewer = Arc::clone(&engine);
        let subscribed = runtime.spawn(async move { viewer.subscribe().await.is_ok() });
        while engine.feed_live.receiver_count() == 0 {
            std::thread::yield_now();
        }
        let state = engine.shards[0].lock();
        engine.feed_live.send_replace(true);
        // By then the viewer knows, and waits for the shard.
        std::thread::sleep(Duration::from_millis(50));
        engine.feed_live.send_replace(false);
        drop(state);
        engine.feed_live.send_replace(true);
        let _ = done.send(runtime.block_on(subscribed).expect("no panic"));
    });
    assert_eq!(result.recv_timeout(Duration::from_secs(60)), Ok(true), "they wait for each other");
}

#[test]
fn a_shard_whose_lock_is_held_holds_the_progress_back_and_not_the_load() {
    let engine = engine();
    assert_eq!(engine.progress_at(), None, "no worker has checked the shards yet");
    engine.look_after_shards();
    let before = engine.progress_at().expect("a worker has checked them");
    let held = engine.shards[1].lock();
    engine.look_after_shards();
    assert!(
        engine.progress_at() <= Some(engine.now()) && engine.shards[0].progress_at.load(Ordering::Relaxed) >= before.0
    );
    let held_at = engine.shards[1].progress_at.load(Ordering::Relaxed);
    engine.look_after_shards();
    assert_eq!(engine.progress_at(), Some(Instant(held_at)), "the slowest counts");
    assert_eq!(engine.load(), Load::default(), "asked without waiting");
    drop(held);
    engine.look_after_shards();
    assert!(engine.progress_at() > Some(Instant(held_at)));
    // A lock that changes hands but is never free when checked is no stall.
    let moved_at = engine.shards[1].progress_at.load(Ordering::Relaxed);
    engine.with_shard(ShardId(1), |_, _| ());
    assert!(engine.shards[1].progress_at.load(Ordering::Relaxed) > moved_at);
}
