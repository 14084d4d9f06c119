//! A probe of the reserve. A primary is cut off with uncommitted batches. Its successor acknowledges other batches, and
//! dies before a new copy is filled. So a copy of the reserve becomes primary, and must not mix the two histories. If
//! the learner with the newest writes is cut off too, the partition must wait for that learner.

use std::time::Duration;

use jumpgate_types::api::{Operation, Request};
use jumpgate_types::base::{Feature, Rng, Slot};

use super::{PATIENCE, WHOLE_WITHIN, ask_closely, record, run_closely};
use crate::network::Cut;
use crate::scenario::is_whole;
use crate::transactions::{Step, Transactions, Transfer, journal};
use crate::world::World;

/// Returns false if the cluster has no reserves, or no majority without the copies that are to be cut off.
pub(super) fn call_back(world: &mut World, rng: &mut Rng) -> bool {
    let Some((primary, mut others)) = world.copies_of(&journal()) else { return false };
    if !world.level().has(Feature::Reserves) || others.is_empty() || others.len() > (world.options.nodes - 1) / 2 {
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
    if run_closely(world, PATIENCE, |world| world.copies_of(&journal()) == Some((successor, Vec::new()))) {
        let transfer = world.clients.transactions.transfer(Transfer { from: 0, to: 2, amount: 1 });
        ask(world, successor, transfer);
        ask(world, successor, Transactions::take_lock());
        ask(world, successor, world.clients.transactions.read_guarded());
    }
    world.network.calm();
    let learner = record(world, successor, world.partition_of(&journal())).and_then(|record| record.counting.lowest());
    let learner = learner.filter(|learner| rng.below(2) == 0 && world.has_quorum_without(&[successor, *learner]));
    if world.has_quorum_without(&[successor]) && !world.is_broken() {
        learner.iter().for_each(|learner| world.network.isolate(*learner, true, true));
        world.kill(successor);
        world.run(rng.duration(Duration::from_millis(300)));
        world.start(successor);
        if learner.is_some() {
            world.run(PATIENCE);
            world.network.calm();
        }
    }
    world.run_until(WHOLE_WITHIN, is_whole);
    true
}

fn ask(world: &mut World, slot: Slot, request: (Step, Operation)) {
    let (step, operation) = request;
    let answer = ask_closely(world, slot, Request::new(operation, 1000));
    answer.iter().for_each(|answer| world.clients.transactions.end(step, answer));
}
