//! A probe in which a majority is lost at once, and an operator lets a survivor continue without it.
//!
//! These must hold:
//! - The generation rises on every survivor.
//! - Partitions with an in-sync survivor are complete. The report calls none clean, because no survivor can know that.
//! - A node of the earlier generation serves nothing, and starts over when it is heard again.

use std::ops::RangeInclusive;
use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_core::raft::RaftRole;
use jumpgate_types::api::{AdminAction, AdminRequest, Response};
use jumpgate_types::base::{Generation, NodeId, PartitionId, Rng, Slot};

use super::{keep_writing, widen};
use crate::scenario::{is_whole, put};
use crate::world::World;

/// How long the dead are silent before they count as gone. This is longer than any datagram is late, and longer than a
/// sign of life counts on fast links.
const LOST_FOR: Duration = Duration::from_secs(4);
/// On slow links a sign of life counts for this many campaigns.
const CAMPAIGNS: u32 = 2;
/// How soon a survivor must recover the cluster, and the others must follow.
const RECOVERED_WITHIN: Duration = Duration::from_secs(5);

/// Runs the probe. Returns false if the cluster can't be judged.
pub(super) fn recover(world: &mut World, rng: &mut Rng) -> bool {
    let nodes = world.options.nodes;
    let are_mute = rng.below(2) == 0;
    if are_mute {
        // Otherwise they count as dead before a survivor recovers.
        widen(world);
    }
    // Slow links may have caused nodes to be declared down. A late change of an in-sync set would change the number of
    // partitions that continue.
    if !world.run_until(RECOVERED_WITHIN, |world| world.is_at_rest() && is_whole(world)) {
        return false;
    }
    let Some(leader) = world.leader() else { return false };
    let mut survivors: Vec<Slot> = (0..nodes).map(|slot| Slot(slot as u8)).collect();
    let mut lost = Vec::new();
    while lost.len() <= nodes / 2 {
        lost.push(survivors.remove(rng.below(survivors.len() as u64) as usize));
    }
    // One of them is cut off, and doesn't know that the others are dead.
    let strays = (rng.below(2) == 0).then(|| lost[0]);
    let Some(expected) = give_up(world, leader, &survivors) else { return false };
    let before = generation(world, survivors[0]);
    for &slot in &lost {
        if Some(slot) == strays {
            world.network.isolate(slot, true, true);
        } else {
            world.kill(slot);
        }
    }
    let silent_since = world.now;
    // Without a leader their times may get longer.
    while world.now < silent_since + counts_as_lost_after(world, &survivors) {
        let silent_for = world.now.since(silent_since);
        world.run(counts_as_lost_after(world, &survivors) - silent_for);
    }
    let asked = survivors[rng.below(survivors.len() as u64) as usize];
    let cuts = world.network.cuts.clone();
    let begins_alone = go_on_by_force(world, asked, &survivors, &expected, are_mute);
    if begins_alone {
        keep_writing_alone(world, rng, asked, lost[nodes / 2]);
        world.network.cuts = cuts;
    }
    let have_followed = |world: &World| {
        let number = |slot: &Slot| generation(world, *slot).map(Generation::number);
        let next = before.unwrap_or_default().number() + 1;
        survivors.iter().all(|slot| number(slot) == Some(next))
            && survivors.iter().all(|slot| world.node(*slot).is_some_and(|node| node.view().leader.is_some()))
    };
    if !world.run_until(RECOVERED_WITHIN, have_followed) && !world.is_broken() {
        let generations: Vec<_> = survivors.iter().map(|slot| generation(world, *slot)).collect();
        world.complain(format!("Recover: the survivors are in the generations {generations:?} after {before:?}"));
    }
    if let Some(stray) = strays {
        expect_outcast(world, stray);
    }
    for slot in lost {
        if world.node(slot).is_none() {
            world.start(slot);
        }
    }
    world.run(Duration::from_millis(300));
    true
}

/// An operator tells `asked` to continue without the dead. `expected` partitions must continue. Returns whether it
/// begins alone, which happens only if `are_mute`: the others take nothing from it from then on.
fn go_on_by_force(
    world: &mut World,
    asked: Slot,
    survivors: &[Slot],
    expected: &RangeInclusive<usize>,
    are_mute: bool,
) -> bool {
    let before = generation(world, asked);
    let request = AdminRequest { action: AdminAction::UnsafeRecover, dry_run: false };
    let Some(ticket) = world.begin_request(asked, &request) else { return false };
    // The survivor with the longest log begins. The others aren't in the new generation yet.
    let have_begun = |world: &World| survivors.iter().any(|slot| generation(world, *slot) != before);
    // A survivor that was called by another one is in that generation, too.
    let has_recovered = |world: &World| {
        let raft = world.node(asked).and_then(|node| node.control().raft());
        generation(world, asked) != before && raft.is_some_and(|raft| raft.role() != RaftRole::Learner)
    };
    let begins_alone = are_mute && world.run_until(RECOVERED_WITHIN, have_begun) && has_recovered(world);
    if begins_alone {
        let others = survivors.iter().filter(|slot| **slot != asked);
        others.for_each(|other| world.network.cut_both_ways(asked, *other, false, true));
    }
    let report = world.await_report(ticket, RECOVERED_WITHIN);
    match report {
        Some(Ok(report)) => {
            let found = report.recovered.map(|recovered| (recovered.clean, recovered.lossy.len()));
            if !found.is_some_and(|(clean, lossy)| clean == 0 && expected.contains(&lossy)) {
                world.complain(format!("Recover: {found:?} partitions are clean and lossy, not 0 and {expected:?}"));
            }
        }
        other if !world.is_broken() => world.complain(format!("Recover: {asked} answers {other:?}")),
        _ => {}
    }
    begins_alone
}

/// How long the dead must be silent, by the survivors' times.
fn counts_as_lost_after(world: &World, survivors: &[Slot]) -> Duration {
    let rafts = survivors.iter().filter_map(|slot| world.node(*slot)?.control().raft());
    let campaigns_within = rafts.map(|raft| raft.timing().campaigns_within()).max().unwrap_or_default();
    LOST_FOR + campaigns_within * CAMPAIGNS
}

/// The other survivors are heard but take nothing, so `asked` decides alone. When it has waited for them long enough to
/// continue without them, a `newcomer` answers, and `asked` believes it.
fn keep_writing_alone(world: &mut World, rng: &mut Rng, asked: Slot, newcomer: Slot) {
    keep_writing(world, asked, "written while no node takes it", 150, Duration::from_millis(3));
    // Links are slow, so the newcomer's copy is incomplete when it first answers. It has no vote for a while.
    let jitter = std::mem::replace(&mut world.network.delay_jitter, Duration::from_millis(90));
    world.run(rng.duration(Duration::from_millis(300)));
    world.start(newcomer);
    world.run(Duration::from_millis(500));
    world.network.delay_jitter = jitter;
}

/// Expects nothing of partitions without an in-sync survivor. Returns how many partitions continue: the others, and those
/// of which a survivor has a part, because an earlier fault took their copies. `None` if it can't be known.
fn give_up(world: &mut World, leader: Slot, survivors: &[Slot]) -> Option<RangeInclusive<usize>> {
    let table = world.node(leader)?.view().table.clone();
    let is_clean = |slots: jumpgate_types::base::SlotSet| survivors.iter().any(|slot| slots.contains(*slot));
    let (clean, gone): (Vec<_>, Vec<_>) = table.iter().enumerate().partition(|(_, record)| is_clean(record.in_sync));
    let partial = gone.iter().filter(|(_, record)| is_clean(record.learners.union(record.reserve.slots()))).count();
    gone.into_iter().for_each(|(number, _)| world.forgive(PartitionId(number as u16)));
    Some(clean.len()..=clean.len() + partial)
}

/// `stray` belongs to the earlier generation. It serves nothing, and starts over when it hears of the new one.
fn expect_outcast(world: &mut World, stray: Slot) {
    let me = |world: &World| world.node(stray).map(|node| node.view().me);
    let before: Option<NodeId> = me(world);
    let asked: Vec<_> = (0..20)
        .filter_map(|nth| match world.submit(stray, put(&format!("probe-{nth}"), "written by an outcast"))? {
            (_, Submitted::Now(Ok(response))) => Some(Err(response)),
            (shard, Submitted::Later(id)) => Some(Ok((shard, id))),
            (_, Submitted::Now(Err(_))) => None,
        })
        .collect();
    world.run(Duration::from_secs(2));
    for asked in asked {
        let answer: Option<Response> = match asked {
            Err(response) => Some(response),
            Ok((shard, id)) => world.take_answer(stray, shard, id).and_then(Result::ok),
        };
        if let Some(answer) = answer
            && !world.is_broken()
        {
            world.complain(format!("Recover: {stray}, of the generation before, answers a write with {answer:?}"));
        }
    }
    world.network.calm();
    if !world.run_until(RECOVERED_WITHIN * 2, |world| me(world) != before) && !world.is_broken() {
        world.complain(format!("Recover: {stray} still takes itself for a member of the generation before"));
    }
}

fn generation(world: &World, slot: Slot) -> Option<Generation> {
    Some(world.node(slot)?.view().generation)
}
