//! The chunks of a scan that are under way to one learner.
//!
//! A learner accepts a chunk only if it begins after the key that the learner has reached. So each chunk begins where
//! the chunk before it ended, and once a chunk is lost, all later ones are useless. Then the scan goes on from the last
//! acked key, with one chunk at a time until the learner has accepted one.

use std::collections::VecDeque;

use jumpgate_types::api::Key;

use super::CHUNK_COSTS;

/// Invariant: the chunks follow `acked` and each other without gaps.
#[derive(Clone, Debug, Default)]
pub(super) struct ScanWindow {
    /// The last key that the learner has acked.
    acked: Option<Key>,
    acked_bytes: u64,
    chunks: VecDeque<Chunk>,
    /// Whether the learner's progress is unknown after a loss, so that only one chunk is sent at a time.
    is_probing: bool,
}

#[derive(Clone, Debug)]
struct Chunk {
    /// Its last key; `None` if it ends the scan.
    through: Option<Key>,
    bytes: u64,
}

impl ScanWindow {
    /// Whether nothing is under way.
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Whether another chunk may follow, if `chunks_max` may be under way.
    pub(super) fn is_open(&self, chunks_max: usize) -> bool {
        let has_room = !self.is_probing && self.chunks.len() < chunks_max;
        self.chunks.back().is_none_or(|last| has_room && last.through.is_some())
    }

    /// The key after which the next chunk begins.
    pub(super) fn after(&self) -> Option<&Key> {
        self.chunks.back().map_or(self.acked.as_ref(), |last| last.through.as_ref())
    }

    /// The bytes under way, with the overhead of each chunk.
    pub(super) fn bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.bytes + CHUNK_COSTS).sum()
    }

    /// The size of all acked chunks.
    pub(super) const fn acked_bytes(&self) -> u64 {
        self.acked_bytes
    }

    /// Adds a chunk whose last key is `through`; `None` if it ends the scan.
    pub(super) fn push(&mut self, through: Option<Key>, bytes: u64) {
        self.chunks.push_back(Chunk { through, bytes });
    }

    /// Handles the learner's ack of all keys up to `after`. Returns whether the scan has made progress.
    pub(super) fn on_ack(&mut self, after: Option<Key>) -> bool {
        if after <= self.acked {
            return false;
        }
        let mut is_expected = false;
        while self.chunks.front().is_some_and(|first| first.through.is_some() && first.through <= after)
            && let Some(first) = self.chunks.pop_front()
        {
            self.acked_bytes += first.bytes;
            is_expected = first.through == after;
        }
        (self.acked, self.is_probing) = (after, false);
        if !is_expected {
            // The learner has accepted a chunk that was given up for lost, or only a part of one.
            self.rewind();
        }
        true
    }

    /// Gives up the chunks under way.
    pub(super) fn rewind(&mut self) {
        self.chunks.clear();
        self.is_probing = true;
    }
}
