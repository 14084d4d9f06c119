//! A lock made of a value: taken by a create with a time to live, extended and given back by its version. It never has
//! two owners, whatever fails.

use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_sim::{World, WorldOptions, is_whole};
use jumpgate_types::api::{Change, Error, Key, Match, Operation, Precondition, PutMode, Request, Response, Returns};
use jumpgate_types::base::{Blob, RequestId, Rng, ShardId, Slot, Version};

const PATIENCE: Duration = Duration::from_secs(20);
const NODES: u8 = 3;
const CLIENTS: usize = 8;
const TTL: Duration = Duration::from_millis(1500);
/// What an owner counts on: its clock and those of the nodes may differ in speed.
const OWNED_FOR: Duration = Duration::from_millis(1490);
const STEP: Duration = Duration::from_millis(5);

/// A request of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wish {
    Take,
    Extend,
    GiveBack,
}

#[derive(Debug, Default)]
struct Client {
    /// How long it counts on the lock after a request.
    owns_for: Duration,
    /// The request under way, and when it was sent.
    asked: Option<(Wish, Slot, ShardId, RequestId, Duration)>,
    /// The version of the lock, and how long this client owns it.
    owned: Option<(Version, Duration)>,
    rests_until: Duration,
}

fn operation(wish: Wish, version: Option<Version>) -> Operation {
    let key: Key = "lock".parse().expect("a key");
    let if_match = version.map(|version| Match::Versions(vec![version]));
    let precondition = Precondition { if_match, if_none_match: None };
    let ttl_ms = Some(TTL.as_millis() as u64);
    match wish {
        Wish::Take => {
            let value = Blob::from_static(b"mine");
            Operation::Put { key, value, content_type: None, ttl_ms, mode: PutMode::Create, precondition }
        }
        Wish::Extend => Operation::Change { key, change: Change::Ttl(ttl_ms), precondition, returns: Returns::Nothing },
        Wish::GiveBack => Operation::Delete { key, precondition },
    }
}

impl Client {
    fn owns(&self, now: Duration) -> bool {
        self.owned.is_some_and(|(_, until)| now < until)
    }

    fn ask(&mut self, world: &mut World, rng: &mut Rng, now: Duration) {
        let wish = match self.owned {
            Some((_, until)) if until.saturating_sub(now) > TTL / 2 => return,
            Some(_) if rng.below(3) > 0 => Wish::Extend,
            // From here on it doesn't count on the lock.
            Some(_) => Wish::GiveBack,
            None => Wish::Take,
        };
        let version = self.owned.map(|(version, _)| version);
        if wish == Wish::GiveBack {
            self.owned = None;
        }
        let slot = Slot(rng.below(u64::from(NODES)) as u8);
        match world.submit(slot, Request::new(operation(wish, version), 1000)) {
            Some((shard, Submitted::Later(id))) => self.asked = Some((wish, slot, shard, id, now)),
            Some((_, Submitted::Now(result))) => self.handle(wish, result, now, now),
            None => {}
        }
    }

    fn handle(&mut self, wish: Wish, result: Result<Response, Error>, asked_at: Duration, now: Duration) {
        let version = match (wish, result) {
            (Wish::Take, Ok(Response::Written { version, .. })) => Some(version),
            (Wish::Extend, Ok(Response::Changed { version, .. })) => Some(version),
            _ => None,
        };
        if let Some(version) = version {
            self.owned = Some((version, asked_at + self.owns_for));
        } else {
            self.rests_until = now + TTL / 10;
        }
    }

    fn step(&mut self, world: &mut World, rng: &mut Rng, now: Duration) {
        if let Some((wish, slot, shard, id, asked_at)) = self.asked {
            match world.poll_answer(slot, shard, id) {
                Some(result) => {
                    self.asked = None;
                    self.handle(wish, result, asked_at, now);
                }
                None if now > asked_at + 2 * TTL => self.asked = None,
                None => {}
            }
        }
        self.owned = self.owned.filter(|(_, until)| now < *until);
        if self.asked.is_none() && now >= self.rests_until {
            self.ask(world, rng, now);
        }
    }
}

/// Clients compete for half a minute, while nodes are killed and paused. Returns how often the lock was taken, and whether
/// it ever had two owners.
fn compete(seed: u64, owns_for: Duration) -> (usize, bool) {
    let mut world = World::new(WorldOptions { nodes: usize::from(NODES), ..WorldOptions::default() }, seed);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form");
    let mut rng = Rng::new(seed);
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| Client { owns_for, ..Client::default() }).collect();
    let (mut now, mut taken, mut down) = (Duration::ZERO, 0, None);
    while now < Duration::from_secs(30) {
        world.run(STEP);
        now += STEP;
        match down {
            Some((slot, until)) if now >= until => {
                world.start(slot);
                down = None;
            }
            None if rng.below(200) == 0 && is_whole(&world) => {
                let (slot, time) = (Slot(rng.below(u64::from(NODES)) as u8), rng.duration(Duration::from_secs(2)));
                if rng.below(2) == 0 {
                    world.pause(slot, time);
                } else {
                    world.kill(slot);
                    down = Some((slot, now + time));
                }
            }
            _ => {}
        }
        for client in &mut clients {
            let owned = client.owns(now);
            client.step(&mut world, &mut rng, now);
            taken += usize::from(!owned && client.owns(now));
        }
        if clients.iter().filter(|client| client.owns(now)).count() > 1 {
            return (taken, true);
        }
    }
    (taken, false)
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_lock_never_has_two_owners() {
    for seed in 0..10 {
        let (taken, has_two) = compete(seed, OWNED_FOR);
        assert!(!has_two, "seed {seed}");
        assert!(taken > 5, "seed {seed}: it was taken {taken} times");
    }
    let is_careless = |seed| compete(seed, 2 * TTL).1;
    assert!((0..5).any(is_careless), "an owner that counts on it for too long isn't noticed");
}
