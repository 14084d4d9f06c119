//! A probe in which a primary can't reach its backups, and has them removed from the in-sync set. Their nodes stay up.

use std::time::Duration;

use jumpgate_types::api::Response;
use jumpgate_types::base::{Rng, Slot};

use super::{Copies, ask_closely, draw_copies, keep_writing, record, run_closely};
use crate::network::Cut;
use crate::scenario::{get, put};
use crate::world::World;

/// A little less than a copy may leave a write unanswered.
const EXPELLED_AFTER: Duration = Duration::from_millis(450);
/// How long the copies are unreachable.
const CUT_FOR: Duration = Duration::from_millis(1500);
/// How often a record may change meanwhile. Each replacement gets 150 ms, and a change may follow on each expulsion.
const CHANGES_MAX: u64 = 25;

/// Reads at a backup just after a write was acknowledged without it. Returns false if there is no such backup.
pub(super) fn outdate_backup(world: &mut World, rng: &mut Rng, leader: Slot) -> bool {
    let Some(Copies { key, partition, primary, backup }) = draw_copies(world, rng, Some(leader)) else { return false };
    world.network.cuts.push(Cut { from: primary, to: backup, pulse: false, stream: true });
    world.submit(primary, put(&key, "waits for the backup"));
    let is_expelled = |world: &World| record(world, primary, partition).is_none_or(|it| !it.in_sync.contains(backup));
    run_closely(world, EXPELLED_AFTER, is_expelled);
    // No earlier, or it would lose its lease.
    world.network.cuts.push(Cut { from: leader, to: backup, pulse: false, stream: true });
    let value = format!("written at {}", world.now);
    let is_written = matches!(ask_closely(world, primary, put(&key, &value)), Some(Ok(_)));
    world.network.calm();
    let is_old = match ask_closely(world, backup, get(&key)) {
        Some(Ok(Response::Value(found))) => found.bytes[..] != *value.as_bytes(),
        Some(Ok(_)) => !world.options.evicts,
        Some(Err(_)) | None => false,
    };
    if is_written && is_old && !world.is_broken() {
        world.complain(format!("OutdatedBackup: {backup} answers without the write to {key} that {primary} has done"));
    }
    true
}

/// Keeps writing through `primary` while it reaches only the leader.
pub(super) fn cut_off_copies(world: &mut World, leader: Slot, primary: Slot) -> bool {
    let changes = |world: &World| -> Vec<u64> {
        let table = world.node(leader).into_iter().flat_map(|node| node.view().table.iter());
        table.map(|record| record.change.0).collect()
    };
    let before = changes(world);
    let others = (0..world.options.nodes as u8).map(Slot).filter(|slot| ![leader, primary].contains(slot));
    world.network.cuts.extend(others.map(|to| Cut { from: primary, to, pulse: false, stream: true }));
    keep_writing(world, primary, "written without copies", 30, CUT_FOR / 30);
    world.network.calm();
    let counts = changes(world).into_iter().zip(before).map(|(now, before)| now.saturating_sub(before));
    if let Some(count) = counts.max().filter(|count| *count > CHANGES_MAX && !world.is_broken()) {
        world.complain(format!("UnreachableCopies: a record has changed {count} times in {CUT_FOR:?}"));
    }
    true
}
