//! Probes in which clients of the feed (viewers) disconnect and resume, also at other nodes. Each viewer must see every
//! change that was acknowledged meanwhile, without a gap.
//!
//! | event | changes would be missed if |
//! |---|---|
//! | a backup's answers are late, and arrive when there are no viewers | a primary closed versions with uncommitted writes |
//! | connections break and lose messages | a node with viewers didn't notice missing messages |
//! | a node is paused until it is declared down, and continues | its later messages were taken for the rest of its stream |
//! | a node dies, and viewers ask the new primaries | backups didn't keep changes |

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_types::api::{Key, Response};
use jumpgate_types::base::{RequestId, Rng, ShardId, Slot, Version};

use crate::network::Cut;
use crate::scenario::{is_whole, misplaced, put};
use crate::world::World;

const VIEWERS: usize = 3;
/// The number of keys written through each node, enough for most partitions.
const KEYS: usize = 24;
/// The pause between two rounds of writes.
const ROUND: Duration = Duration::from_millis(7);
/// How soon all nodes must send their changes, or have sent missed ones.
const LIVE_WITHIN: Duration = Duration::from_secs(5);
/// Fewer rounds than an eviction takes, and more than the interval in which versions are closed.
const LATE_ROUNDS: usize = 40;

/// The writes of one probe.
#[derive(Default)]
struct Writes {
    asked: Vec<(Slot, ShardId, RequestId, Key)>,
    acknowledged: BTreeSet<(Key, Version)>,
    rounds: usize,
}

impl Writes {
    /// Writes one key through each running node without waiting for the answers.
    fn write(&mut self, world: &mut World) {
        self.rounds += 1;
        for slot in world.running() {
            let name = format!("viewed-{slot}-{}", self.rounds % KEYS);
            let Some((shard, submitted)) = world.submit(slot, put(&name, "seen")) else { continue };
            let key: Key = name.parse().expect("a key");
            match submitted {
                Submitted::Later(id) => self.asked.push((slot, shard, id, key)),
                Submitted::Now(Ok(Response::Written { version, .. })) => {
                    self.acknowledged.insert((key, version));
                }
                Submitted::Now(_) => {}
            }
        }
    }

    /// Lets time pass and notes acknowledged writes.
    fn pass(&mut self, world: &mut World, time: Duration) {
        world.run(time);
        for (slot, shard, id, key) in std::mem::take(&mut self.asked) {
            match world.poll_answer(slot, shard, id) {
                Some(Ok(Response::Written { version, .. })) => {
                    self.acknowledged.insert((key, version));
                }
                None if world.node(slot).is_some() => self.asked.push((slot, shard, id, key)),
                _ => {}
            }
        }
    }

    fn go_on(&mut self, world: &mut World, rounds: usize) {
        for _ in 0..rounds {
            self.write(world);
            self.pass(world, ROUND);
        }
    }

    /// The same, and viewers without a node connect to another one.
    fn go_on_viewing(&mut self, world: &mut World, rounds: usize) {
        for _ in 0..rounds {
            world.reconnect_viewers();
            self.go_on(world, 1);
        }
    }
}

/// Runs the probe. Returns false if it can't begin.
pub(super) fn view(world: &mut World, rng: &mut Rng) -> bool {
    let nodes = world.options.nodes;
    // A primary with a new partition gives versions by its predecessor's clock, and may keep few changes.
    if !world.run_until(Duration::from_secs(3), |world| is_whole(world) && misplaced(world) == 0) {
        return false;
    }
    for viewer in 0..VIEWERS {
        world.add_viewer();
        world.connect(viewer, Slot((viewer % nodes) as u8));
    }
    let are_live = |world: &World| world.viewers().iter().all(|viewer| viewer.is_live());
    if !world.run_until(LIVE_WITHIN, are_live) {
        if !world.is_broken() {
            world.complain(format!("Viewers: not all nodes send changes within {LIVE_WITHIN:?}"));
        }
        return true;
    }
    let mut writes = Writes::default();
    // If wall clocks are hours apart, a cursor covers another node's versions only after a higher one was shown and the
    // sources have heard of it.
    writes.go_on(world, KEYS);
    writes.pass(world, Duration::from_millis(600));
    late_answers(world, rng, &mut writes);
    broken_connections(world, rng, &mut writes);
    // Only one of these, because a node that was just filled keeps few changes, and its viewers would get a gap.
    if rng.below(2) == 0 {
        a_pause(world, rng, &mut writes);
    } else {
        a_death(world, rng, &mut writes);
    }
    let end = world.now + LIVE_WITHIN;
    while world.now < end && !world.is_broken() && !(are_live(world) && writes.asked.is_empty()) {
        world.reconnect_viewers();
        writes.pass(world, Duration::from_millis(50));
    }
    // The last commits are under way.
    writes.pass(world, Duration::from_millis(600));
    check(world, &writes);
    world.end_viewing();
    true
}

/// Writes that wait for a late backup are uncommitted while other nodes close versions. They are committed when there
/// are no viewers.
fn late_answers(world: &mut World, rng: &mut Rng, writes: &mut Writes) {
    let nodes = world.options.nodes as u64;
    let from = Slot(rng.below(nodes) as u8);
    let to = world.draw_other(rng, from);
    world.network.cuts.push(Cut { from, to, pulse: false, stream: true });
    writes.go_on_viewing(world, LATE_ROUNDS);
    (0..VIEWERS).for_each(|viewer| world.disconnect(viewer));
    world.network.calm();
    writes.go_on(world, 30);
}

fn broken_connections(world: &mut World, rng: &mut Rng, writes: &mut Writes) {
    for _ in 0..6 {
        writes.go_on_viewing(world, 5);
        writes.write(world);
        // The latest commit is under way.
        writes.pass(world, Duration::from_micros(100) + rng.duration(Duration::from_millis(2)));
        let slot = Slot(rng.below(world.options.nodes as u64) as u8);
        world.network.break_all(slot);
    }
    writes.go_on_viewing(world, 20);
}

fn a_pause(world: &mut World, rng: &mut Rng, writes: &mut Writes) {
    let slot = Slot(rng.below(world.options.nodes as u64) as u8);
    world.pause(slot, Duration::from_millis(150) + rng.duration(Duration::from_millis(350)));
    writes.go_on_viewing(world, 100);
}

/// Kills a node of a quiet cluster, so that nothing is lost. It returns.
fn a_death(world: &mut World, rng: &mut Rng, writes: &mut Writes) {
    let is_well = |world: &World| world.is_at_rest() && is_whole(world);
    if !world.run_until(Duration::from_secs(2), is_well) || world.is_broken() {
        return;
    }
    let victim = Slot(rng.below(world.options.nodes as u64) as u8);
    writes.write(world);
    writes.pass(world, Duration::from_micros(500));
    world.kill(victim);
    writes.go_on_viewing(world, 50);
    world.start(victim);
    writes.go_on_viewing(world, 20);
}

fn check(world: &mut World, writes: &Writes) {
    let mut found = Vec::new();
    for (number, viewer) in world.viewers().iter().enumerate() {
        let lacking = writes.acknowledged.difference(&viewer.seen);
        let lacking: Vec<_> = lacking.filter(|(key, _)| !world.clients.is_void(world.partition_of(key))).collect();
        if let Some(first) = lacking.first() {
            let (missed, all) = (lacking.len(), writes.acknowledged.len());
            found.push(format!("Viewers: viewer {number} was not shown {missed} of {all} changes: {first:?}"));
        }
        if viewer.gaps > 0 || !viewer.is_live() {
            let (gaps, live) = (viewer.gaps, viewer.is_live());
            found.push(format!("Viewers: viewer {number} was told of {gaps} gaps; live: {live}"));
        }
    }
    if !world.is_broken() {
        found.into_iter().for_each(|words| world.complain(words));
    }
}
