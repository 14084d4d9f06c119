//! A primary is cut off with uncommitted batches. Its successor acknowledges others, and dies before a new copy is
//! filled. So a copy of the reserve is called back, and must not mix the two histories.

use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_types::api::{Operation, Request};
use jumpgate_types::base::{Instant, Level, Rng, Slot};

use crate::network::Cut;
use crate::scenario::is_whole;
use crate::transactions::{Step, Transactions, Transfer, journal};
use crate::world::World;

/// The steps in which the probe lets time pass. A new copy is in sync within some milliseconds.
const STEP: Duration = Duration::from_micros(250);
/// How long it waits for a failover or an answer. Silent nodes still have their votes then.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long it waits for a complete cluster, so that the next fault doesn't count on one in vain.
const WHOLE_WITHIN: Duration = Duration::from_secs(20);

/// Returns false if the cluster has no reserves, or no majority without the copies that are to be cut off.
pub(super) fn call_back(world: &mut World, rng: &mut Rng) -> bool {
    let Some((primary, mut others)) = world.copies_of(&journal()) else { return false };
    if world.level() < Level::SECOND || others.is_empty() || others.len() > (world.options.nodes - 1) / 2 {
        return false;
    }
    let successor = others.swap_remove(rng.below(others.len() as u64) as usize);
    ask(world, primary, Transactions::take_lock());
    if rng.below(4) > 0 {
        world.network.cuts.push(Cut { from: primary, to: successor, pulse: false, stream: true });
    }
    let transactions = &mut world.clients.transactions;
    for (_, operation) in [transactions.transfer(Transfer { from: 0, to: 1, amount: 10 }), transactions.write_guarded()]
    {
        // The outcome stays unknown.
        world.submit(primary, Request::new(operation, 1000));
    }
    world.run(Duration::from_millis(2));
    // The last copy that leaves the in-sync set stays in the reserve: the primary, or a backup with its batches.
    others.insert(rng.below(others.len() as u64 + 1) as usize, primary);
    for slot in others {
        world.network.isolate(slot, true, true);
        world.run(rng.duration(Duration::from_millis(30)));
    }
    let end = world.now + PATIENCE;
    if run_closely(world, end, |world| world.copies_of(&journal()) == Some((successor, Vec::new()))) {
        let transfer = world.clients.transactions.transfer(Transfer { from: 0, to: 2, amount: 1 });
        ask(world, successor, transfer);
        ask(world, successor, Transactions::take_lock());
        ask(world, successor, world.clients.transactions.read_guarded());
    }
    world.network.calm();
    if world.has_quorum_without(&[successor]) && !world.is_broken() {
        world.kill(successor);
        world.run(rng.duration(Duration::from_millis(300)));
        world.start(successor);
    }
    world.run_until(WHOLE_WITHIN, is_whole);
    true
}

fn ask(world: &mut World, slot: Slot, request: (Step, Operation)) {
    let (step, operation) = request;
    let answer = match world.submit(slot, Request::new(operation, 1000)) {
        Some((_, Submitted::Now(answer))) => Some(answer),
        Some((shard, Submitted::Later(id))) => {
            run_closely(world, world.now + PATIENCE, |world| world.has_answer(slot, shard, id));
            world.poll_answer(slot, shard, id)
        }
        None => None,
    };
    answer.iter().for_each(|answer| world.clients.transactions.end(step, answer));
}

/// Lets time pass in small steps until `is_there`, at most until `end`. Returns whether it came about.
fn run_closely(world: &mut World, end: Instant, is_there: impl Fn(&World) -> bool) -> bool {
    while !is_there(world) && world.now < end && !world.is_broken() {
        world.run(STEP);
    }
    is_there(world)
}
