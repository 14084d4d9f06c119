//! Decides when a node moves its data out of sparse pages, and does that in short steps on the first worker.
//!
//! A block that moves from another thread's heap takes new pages, and its old page is free only when all neighbours have moved. So
//! a *cycle* has several *passes* over the data, and each pass empties only a part of the pages, as much as the process has room for.
//!
//! A node that reads its journal has no data in its shards yet. A [`ReplayDefragmenter`] makes the cycles then, on the thread that
//! reads, and without pauses.

use std::sync::Arc;
use std::time::{Duration, Instant};

use jumpgate_core::journal::DefragmentingPass;
use jumpgate_core::node::Resident;
use jumpgate_types::base::Mover;

use super::Engine;
#[cfg(feature = "mimalloc")]
use crate::allocator::is_in_sparse_page;
use crate::runtime::sweeps;

/// The work of one step under a shard's lock, for which its clients wait.
const STEP_WORK: usize = 8192;
/// The pause between steps. Then the steps may take as long as the worker's other tasks did if the process is near its limit,
/// and otherwise a part of that.
const PAUSE: Duration = Duration::from_millis(1);
const STEPS_TIME_MAX: Duration = Duration::from_millis(10);
const CALM_PART: u32 = 4;
/// Pages are assigned to passes in stretches of this size, which is several times that of the largest page.
const STRETCH_BYTES: usize = 2 << 20;
/// A pass moves at most this part of what the process has left.
const MOVED_PART: u64 = 4;
const PASSES_MAX: u64 = 32;
/// A cycle begins if this part of the process's limit is wasted, and half of the limit is used.
const WASTED_PART: u64 = 8;
/// A cycle that moves less than this part of the limit was in vain. The next one is due when so much more is wasted.
const NOTABLE_PART: u64 = 100;
/// Or else it is due after this many times as long as that cycle took, because readers may have kept blocks from moving.
const RETRY_FACTOR: u32 = 20;
/// In any case the next one waits this many times as long.
const REST_FACTOR: u32 = 2;
/// A replay's next cycle is due when new waste is this part of what the process has left.
const REPLAY_WASTED_PART: u64 = 4;

/// A process's memory at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    bytes: u64,
    bytes_max: u64,
    data_bytes: u64,
    /// What neither data nor clients account for.
    wasted_bytes: u64,
}

impl Usage {
    const fn is_wasteful(self) -> bool {
        self.bytes > self.bytes_max / 2 && self.wasted_bytes > self.bytes_max / WASTED_PART
    }

    fn passes(self) -> u64 {
        let moved_bytes_max = self.bytes_max.saturating_sub(self.bytes) / MOVED_PART;
        self.data_bytes.div_ceil(moved_bytes_max.max(1)).clamp(1, PASSES_MAX)
    }

    /// How much new waste a replay tolerates before its next cycle.
    fn tolerated_bytes(self) -> u64 {
        let left_bytes = self.bytes_max.saturating_sub(self.bytes);
        (left_bytes / REPLAY_WASTED_PART).max(self.bytes_max / NOTABLE_PART)
    }
}

/// What is known from a cycle that was in vain.
#[derive(Debug)]
struct Lull {
    /// The least waste since then.
    wasted_bytes: u64,
    ends: Instant,
}

impl Lull {
    fn lasts(&mut self, now: Instant, usage: Usage) -> bool {
        self.wasted_bytes = self.wasted_bytes.min(usage.wasted_bytes);
        now < self.ends && usage.wasted_bytes < self.wasted_bytes + usage.bytes_max / NOTABLE_PART
    }
}

impl Engine {
    /// Takes a measurement of the process, in which this node has `data_bytes`.
    pub(in crate::runtime) fn handle_resident(&self, resident: Resident, data_bytes: u64) {
        self.usage.send_if_modified(|usage| {
            *usage = self.usage_of(resident, data_bytes);
            usage.is_wasteful()
        });
    }

    fn usage_of(&self, resident: Resident, data_bytes: u64) -> Usage {
        let (bytes, bytes_max) = resident.of_one_node();
        let wasted_bytes = bytes.saturating_sub(data_bytes + self.pool.used_bytes() as u64);
        Usage { bytes, bytes_max, data_bytes, wasted_bytes }
    }

    /// Defragments whenever that is due. It never returns.
    pub(crate) async fn drive_defragmentation(self: Arc<Self>) {
        let (mut measurements, mut lull) = (self.usage.subscribe(), None::<Lull>);
        while measurements.changed().await.is_ok() {
            let (usage, begun) = (*measurements.borrow_and_update(), Instant::now());
            if lull.as_mut().is_some_and(|lull| lull.lasts(begun, usage)) {
                continue;
            }
            let (passes, mut moved_bytes) = (usage.passes() as usize, 0);
            for pass in 0..passes {
                let of_pass = self.defragment(|block| is_stray(block, pass, passes)).await;
                if of_pass > 0 {
                    sweeps::hurry();
                }
                moved_bytes += of_pass;
            }
            let time = begun.elapsed();
            tracing::debug!(moved_bytes, passes, ?time, wasted_bytes = usage.wasted_bytes, "the data is defragmented");
            lull = (moved_bytes < usage.bytes_max / NOTABLE_PART)
                .then(|| Lull { wasted_bytes: usage.wasted_bytes, ends: begun + RETRY_FACTOR * time });
            if lull.is_some() {
                tokio::time::sleep(REST_FACTOR * time).await;
            }
        }
    }

    /// One pass over all shards. Returns how many bytes have moved.
    async fn defragment(&self, is_stray: impl Fn(*const u8) -> bool + Send + Sync) -> u64 {
        let (mut shards, mut moved_bytes) = (self.shards.iter().peekable(), 0);
        while shards.peek().is_some() {
            let paused = Instant::now();
            tokio::time::sleep(PAUSE).await;
            let share = paused.elapsed() / if self.pool.is_short() { 1 } else { CALM_PART };
            let ends = Instant::now() + share.min(STEPS_TIME_MAX);
            while let Some(locked) = shards.peek() {
                let mut mover = Mover::new(&is_stray, STEP_WORK);
                if locked.lock().shard.defragment(&mut mover) {
                    shards.next();
                }
                moved_bytes += mover.moved_bytes() as u64;
                if Instant::now() >= ends {
                    break;
                }
            }
        }
        moved_bytes
    }
}

/// Defragments the tables of a journal's replay.
pub(crate) struct ReplayDefragmenter {
    engine: Arc<Engine>,
    /// The least waste since the last cycle. Another cycle wouldn't free that.
    lasting_bytes: u64,
}

impl ReplayDefragmenter {
    pub(crate) const fn new(engine: Arc<Engine>) -> Self {
        Self { engine, lasting_bytes: 0 }
    }

    /// Makes a cycle if one is due for tables with `data_bytes`. The calling thread must have built them, because only
    /// that thread can give their pages back.
    pub(crate) fn maybe_defragment(&mut self, data_bytes: u64, make_pass: &mut DefragmentingPass<'_>) {
        let measure = || self.engine.resident().map(|resident| self.engine.usage_of(resident, data_bytes));
        let Some(usage) = measure() else { return };
        self.lasting_bytes = self.lasting_bytes.min(usage.wasted_bytes);
        if !usage.is_wasteful() || usage.wasted_bytes < self.lasting_bytes + usage.tolerated_bytes() {
            return;
        }
        // The allocator keeps empty pages for a second, which may be as long as the whole replay.
        sweeps::purge();
        let passes = measure().filter(|usage| usage.is_wasteful()).map_or(0, Usage::passes) as usize;
        let mut moved_bytes = 0;
        for pass in 0..passes {
            moved_bytes += make_pass(&|block| is_stray(block, pass, passes));
            sweeps::purge();
        }
        self.lasting_bytes = measure().unwrap_or(usage).wasted_bytes;
        tracing::debug!(moved_bytes, passes, ?usage, self.lasting_bytes, "the replayed data is defragmented");
    }
}

impl std::fmt::Debug for ReplayDefragmenter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplayDefragmenter").field("lasting_bytes", &self.lasting_bytes).finish_non_exhaustive()
    }
}

/// Whether `block` moves in this `pass` of a cycle.
fn is_stray(block: *const u8, pass: usize, passes: usize) -> bool {
    block.addr() / STRETCH_BYTES % passes == pass && is_in_sparse_page(block)
}

/// The system's allocator doesn't tell.
#[cfg(not(feature = "mimalloc"))]
const fn is_in_sparse_page(_: *const u8) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn usage(bytes: u64, wasted_bytes: u64) -> Usage {
        Usage { bytes, bytes_max: 1000, data_bytes: 400, wasted_bytes }
    }

    #[test]
    fn the_less_room_a_process_has_the_less_it_moves_in_one_pass() {
        assert_eq!([600, 840, 920, 1100].map(|bytes| usage(bytes, 0).passes()), [4, 10, 20, PASSES_MAX]);
    }

    #[test]
    fn a_cycle_that_was_in_vain_is_repeated_only_for_new_waste_or_much_later() {
        let (begun, second) = (Instant::now(), Duration::from_secs(1));
        let mut lull = Lull { wasted_bytes: 200, ends: begun + 5 * second };
        let seen = [(1, 209), (2, 210), (3, 150), (4, 160), (5, 150)];
        let lasts = seen.map(|(seconds, wasted)| lull.lasts(begun + seconds * second, usage(700, wasted)));
        assert_eq!(lasts, [true, false, true, false, false]);
    }
}
