//! The feed in simulated clusters: each viewer must see every committed change at least once, whatever fails.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_sim::{Cut, World, is_whole};
use jumpgate_types::api::{
    AdminAction, AdminRequest, Consistency, Key, Operation, Precondition, PutMode, Request, Response,
};
use jumpgate_types::base::rule::Rule;
use jumpgate_types::base::{Slot, Version};

use crate::killing_seeds::killing_seed;
use crate::support::formed;

const PATIENCE: Duration = Duration::from_secs(30);
const VIEWERS: usize = 6;

type Change = (Key, Version);

fn put(name: &str) -> Request {
    let operation = Operation::Put {
        key: name.parse().expect("a key"),
        value: name.as_bytes().into(),
        content_type: None,
        ttl_ms: None,
        mode: PutMode::Upsert,
        precondition: Precondition::default(),
    };
    Request::new(operation, 3000)
}

/// A world with its writes and viewers.
struct Story {
    world: World,
    /// Acknowledged changes.
    acked: BTreeSet<Change>,
    asked: Vec<(Slot, jumpgate_types::base::ShardId, jumpgate_types::base::RequestId, Key)>,
    round: usize,
}

impl Story {
    fn begin(nodes: usize, seed: u64) -> Self {
        let mut world = formed(nodes, seed);
        for viewer in 0..VIEWERS {
            world.add_viewer();
            world.connect(viewer, Slot((viewer % nodes) as u8));
        }
        assert!(world.run_until(PATIENCE, |world| world.viewers().iter().all(|viewer| viewer.is_live())));
        Self { world, acked: BTreeSet::new(), asked: Vec::new(), round: 0 }
    }

    /// Sends some writes through every running node without waiting.
    fn write(&mut self) {
        self.round += 1;
        for slot in self.world.running() {
            for key in 0..3 {
                let name = format!("{slot}-{}", (self.round + key) % 40);
                let Some((shard, submitted)) = self.world.submit(slot, put(&name)) else { continue };
                let key: Key = name.parse().expect("a key");
                match submitted {
                    Submitted::Later(id) => self.asked.push((slot, shard, id, key)),
                    Submitted::Now(result) => self.note(key, result.ok()),
                }
            }
        }
    }

    fn note(&mut self, key: Key, response: Option<Response>) {
        if let Some(Response::Written { version, .. }) = response {
            self.acked.insert((key, version));
        }
    }

    fn pass(&mut self, time: Duration) {
        self.world.run(time);
        for (slot, shard, id, key) in std::mem::take(&mut self.asked) {
            if let Some(result) = self.world.poll_answer(slot, shard, id) {
                self.note(key, result.ok());
            } else if self.world.node(slot).is_some() {
                self.asked.push((slot, shard, id, key));
            }
        }
    }

    /// Writes for a while. Viewers whose node has died connect to another one.
    fn go_on(&mut self, rounds: usize) {
        for round in 0..rounds {
            self.write();
            if round % 8 == 7 {
                self.world.reconnect_viewers();
            }
            self.pass(Duration::from_millis(7));
        }
    }

    /// Lets all work end. Returns the changes that some viewer didn't see, and unexpected gaps.
    fn verdict(&mut self) -> Vec<String> {
        for _ in 0..200 {
            self.world.reconnect_viewers();
            self.pass(Duration::from_millis(50));
        }
        let mut found: Vec<String> = self.world.complaints().to_vec();
        // What one viewer saw was committed, acknowledged or not. So all viewers must have seen it.
        let mut committed = self.acked.clone();
        self.world.viewers().iter().for_each(|viewer| committed.extend(viewer.seen.iter().cloned()));
        for (number, viewer) in self.world.viewers().iter().enumerate() {
            let lacking: Vec<&Change> = committed.difference(&viewer.seen).collect();
            if !lacking.is_empty() {
                found.push(format!(
                    "viewer {number} was not shown {} of {}: {:?}",
                    lacking.len(),
                    committed.len(),
                    lacking[0]
                ));
            }
            if viewer.gaps > 0 || !viewer.is_live() {
                let (gaps, live) = (viewer.gaps, viewer.is_live());
                found.push(format!("viewer {number} has {gaps} gaps, live: {live}"));
            }
        }
        found
    }
}

/// Every node dies in turn, the leader first, with viewers on all nodes.
fn deaths(nodes: usize, seed: u64) -> Vec<String> {
    let mut story = Story::begin(nodes, seed);
    story.go_on(20);
    for turn in 0..nodes {
        let leader = story.world.leader().unwrap_or(Slot(turn as u8));
        let victim = if turn == 0 { leader } else { Slot(((leader.index() + turn) % nodes) as u8) };
        story.write();
        story.pass(Duration::from_micros(500));
        story.world.kill(victim);
        story.go_on(60);
        story.world.start(victim);
        story.go_on(60);
        if !story.world.run_until(PATIENCE, is_whole) {
            return vec![format!("the cluster did not heal: {:?}", story.world.complaints())];
        }
        story.go_on(10);
    }
    assert!(story.acked.len() > 200, "only {} writes were acknowledged", story.acked.len());
    story.verdict()
}

/// Connections between nodes break one after the other and lose their messages.
fn breaks(nodes: usize, seed: u64) -> Vec<String> {
    let mut story = Story::begin(nodes, seed);
    for round in 0..40_u64 {
        story.go_on(6);
        // The latest commits are still under way.
        story.write();
        story.pass(Duration::from_micros(100 + 150 * round));
        story.world.network.break_all(Slot((round % nodes as u64) as u8));
    }
    story.verdict()
}

/// Viewers move from node to node all the time.
fn wanderings(nodes: usize, seed: u64) -> Vec<String> {
    let mut story = Story::begin(nodes, seed);
    for round in 0..40 {
        story.go_on(5);
        story.world.connect(round % VIEWERS, Slot((round / 2 % nodes) as u8));
    }
    story.verdict()
}

/// Answers of a backup are late. Writes that wait for them are committed when there are no viewers.
fn absences(nodes: usize, seed: u64) -> Vec<String> {
    let mut story = Story::begin(nodes, seed);
    for round in 0..10 {
        let (from, to) = (Slot((round % nodes) as u8), Slot(((round + 1 + round / nodes) % nodes) as u8));
        if from == to {
            continue;
        }
        story.world.network.cuts.push(Cut { from, to, pulse: false, stream: true });
        // Fewer rounds than an eviction takes, and more than the interval in which versions are closed.
        story.go_on(40);
        (0..VIEWERS).for_each(|viewer| story.world.disconnect(viewer));
        story.world.network.calm();
        for _ in 0..30 {
            story.write();
            story.pass(Duration::from_millis(7));
        }
        story.world.reconnect_viewers();
        story.go_on(20);
    }
    story.verdict()
}

/// Every node is paused in turn until it is declared down, and continues with the same incarnation.
fn pauses(nodes: usize, seed: u64) -> Vec<String> {
    let mut story = Story::begin(nodes, seed);
    story.go_on(20);
    for paused in (0..nodes).map(|slot| Slot(slot as u8)) {
        story.world.pause(paused, Duration::from_millis(300));
        story.go_on(100);
        if !story.world.run_until(PATIENCE, is_whole) {
            return vec![format!("the cluster did not heal: {:?}", story.world.complaints())];
        }
        story.go_on(20);
    }
    story.verdict()
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_node_that_stood_still_is_heard_again_by_every_viewer() {
    for seed in 0..4 {
        assert_eq!(pauses(3 + seed as usize % 3, seed), Vec::<String>::new(), "seed {seed}");
    }
}

/// A partition is lost, and an operator accepts that. Earlier viewers must see later writes to it.
fn losses(nodes: usize, seed: u64) -> Vec<String> {
    let mut story = Story::begin(nodes, seed);
    story.go_on(60);
    story.pass(Duration::from_secs(1));
    assert!(story.world.lose_partition().is_some(), "nothing is lost");
    let leader = story.world.leader().expect("one leads");
    let request = AdminRequest { action: AdminAction::AcceptLoss, dry_run: false };
    story.world.request(leader, &request, PATIENCE).expect("an answer").expect("it is accepted");
    story.world.reconnect_viewers();
    let is_served = |world: &World| {
        let view = world.node(leader).map(|node| node.view());
        view.is_some_and(|view| view.table.iter().all(|record| record.in_sync.len() > nodes / 2))
    };
    if !story.world.run_until(PATIENCE, is_served) {
        return vec![format!("the cluster did not heal: {:?}", story.world.complaints())];
    }
    (story.acked, story.asked) = Default::default();
    story.go_on(40);
    story.pass(Duration::from_secs(2));
    assert!(story.acked.len() > 40, "only {} writes were acknowledged", story.acked.len());
    let viewers = story.world.viewers().iter().enumerate();
    let lacking = viewers.map(|(number, viewer)| (number, story.acked.difference(&viewer.seen).count()));
    let lacking = lacking.filter(|(_, lacking)| *lacking > 0);
    lacking.map(|(number, lacking)| format!("viewer {number} was not shown {lacking} changes")).collect()
}

#[test]
fn writes_to_a_partition_that_was_lost_are_shown() {
    for nodes in [3, 4, 5] {
        assert_eq!(losses(nodes, 11), Vec::<String>::new(), "{nodes} nodes");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn changes_in_flight_when_a_viewer_disconnects_are_shown_when_it_returns() {
    for seed in 0..4 {
        assert_eq!(absences(3 + seed as usize % 3, seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn each_viewer_sees_everything_despite_deaths() {
    for seed in 0..4 {
        assert_eq!(deaths(3 + seed as usize % 3, seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn connections_that_break_take_no_change_along() {
    for seed in 0..4 {
        assert_eq!(breaks(3, seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_viewer_may_go_on_at_any_node() {
    for seed in 0..4 {
        assert_eq!(wanderings(3, seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn only_viewers_that_return_too_late_get_a_gap() {
    let mut story = Story::begin(3, 7);
    story.go_on(10);
    story.world.disconnect(0);
    // Far more than the rings of a shard keep.
    for _ in 0..1200 {
        story.write();
        story.pass(Duration::from_millis(2));
    }
    story.world.connect(0, Slot(2));
    assert!(story.world.run_until(PATIENCE, |world| world.viewers()[0].is_live()));
    let gaps: Vec<usize> = story.world.viewers().iter().map(|viewer| viewer.gaps).collect();
    assert_eq!(gaps, [1, 0, 0, 0, 0, 0]);
    // After the gap it misses nothing.
    let before = story.acked.len();
    story.go_on(20);
    let found = story.verdict();
    assert!(found.iter().all(|words| words.starts_with("viewer 0")), "{found:?}");
    assert!(story.acked.len() > before);
    let get = Operation::Get { key: "n1-1".parse().expect("a key"), consistency: Consistency::Linearizable };
    assert!(matches!(story.world.ask(Slot(0), Request::new(get, 1000)), Some(Ok(_))));
}

#[test]
fn a_cursor_of_another_cluster_is_a_gap() {
    let mut story = Story::begin(3, 8);
    story.go_on(10);
    (0..3).for_each(|slot| story.world.kill(Slot(slot)));
    (0..3).for_each(|slot| story.world.start(Slot(slot)));
    assert!(story.world.run_until(PATIENCE, is_whole));
    story.world.reconnect_viewers();
    assert!(story.world.run_until(PATIENCE, |world| world.viewers().iter().all(|viewer| viewer.is_live())));
    assert!(story.world.viewers().iter().all(|viewer| viewer.gaps == 1));
}

#[test]
fn broken_rules_of_the_feed_are_noticed() {
    for rule in Rule::OF_FEED {
        killing_seed(rule, 20, |seed| {
            let stories = [deaths, breaks, wanderings, absences, pauses, losses];
            std::panic::catch_unwind(|| stories.iter().any(|story| !story(3, seed).is_empty())).unwrap_or(true)
        });
    }
}
