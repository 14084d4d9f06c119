//! Large tables and slow links. Filling a copy takes a while, so another fault can come before it is complete.

use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_types::api::{Key, Response};
use jumpgate_types::base::{Rng, Slot};

use super::scenario::{get, put};
use super::world::World;

/// One of this many seeds has them.
const SEEDS: u64 = 4;
/// The number and size of the values.
const VALUES: usize = 24;
const VALUE_BYTES: usize = 6000;
/// The bytes that a node can send in a second, as a range.
const BYTES_PER_SECOND: (u64, u64) = (300_000, 2_000_000);

/// Whether this seed has large tables.
pub(super) struct Weight {
    is_there: bool,
}

fn name(nth: usize) -> String {
    format!("large-{nth}")
}

fn value(nth: usize) -> String {
    format!("{nth} ").repeat(VALUE_BYTES / format!("{nth} ").len())
}

impl Weight {
    /// Stores the values in a quiet cluster, and slows its links.
    pub(super) fn store(world: &mut World, rng: &mut Rng) -> Self {
        if rng.below(SEEDS) > 0 {
            return Self { is_there: false };
        }
        world.count("tables with size");
        for nth in 0..VALUES {
            let slot = Slot((nth % world.options.nodes) as u8);
            let answer = world.ask(slot, put(&name(nth), &value(nth)));
            if !matches!(answer, Some(Ok(Response::Written { .. }))) {
                // Some seeds begin with a fault that isn't over yet.
                return Self { is_there: false };
            }
        }
        let (least, most) = BYTES_PER_SECOND;
        world.network.bytes_per_second = Some(least + rng.below(most - least));
        Self { is_there: true }
    }

    /// Checks that all values are there at the end, except in partitions that a fault has taken.
    pub(super) fn check(&self, world: &mut World) {
        // Some of them may have made room for others.
        let is_there = self.is_there && !world.options.evicts;
        for nth in (0..VALUES).filter(|_| is_there) {
            let key: Key = name(nth).parse().expect("a key");
            if world.clients.is_void(world.partition_of(&key)) {
                continue;
            }
            let slot = Slot((nth % world.options.nodes) as u8);
            let answer = match world.submit(slot, get(&name(nth))) {
                Some((_, Submitted::Now(result))) => Some(result),
                Some((shard, Submitted::Later(id))) => {
                    world.run_until(Duration::from_secs(2), |world| world.has_answer(slot, shard, id));
                    world.take_answer(slot, shard, id)
                }
                None => None,
            };
            let is_there =
                matches!(&answer, Some(Ok(Response::Value(found))) if found.bytes[..] == *value(nth).as_bytes());
            if !is_there && !world.is_broken() {
                let found = format!("{answer:?}");
                world.complain(format!("{key} was acknowledged, and {slot} answers {}", &found[..found.len().min(80)]));
            }
        }
    }
}
