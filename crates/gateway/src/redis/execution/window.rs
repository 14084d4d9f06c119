//! Limits how much of all clients' pipelines is under way at once.
//!
//! A pipeline waits for its place before it is parsed and numbered. So a flood waits in the clients' sockets, where it
//! takes no memory of the process and no time limit runs. Each key space has a window of its own.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jumpgate_types::base::Instant;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::shared::clock::now;

/// The weight of all places: about 8,000 short commands. That is twice what a partition commits in one round trip.
const WEIGHT_MAX: usize = 4 << 20;
/// One place weighs no more than this, so that a very long command leaves room for others.
const PLACE_WEIGHT_MAX: usize = WEIGHT_MAX / 4;
/// A line of RESP weighs as much as this many bytes. A short command has seven.
const LINE_WEIGHT: usize = 64;
/// A window that hasn't moved for this long lets all pipelines pass. They then wait for a fault, under their own time limits.
const STALLED_AFTER: Duration = Duration::from_millis(400);

/// The places of one key space, which are given in the order of arrival.
pub(crate) struct Window {
    room: Arc<Semaphore>,
    /// When a pipeline last got a place, or replies.
    moved_at: AtomicU64,
}

/// A pipeline's share of a [`Window`], until this is dropped.
pub(crate) struct WindowPlace(OwnedSemaphorePermit);

impl Default for Window {
    fn default() -> Self {
        Self { room: Arc::new(Semaphore::new(WEIGHT_MAX)), moved_at: AtomicU64::new(0) }
    }
}

impl Window {
    /// Waits for a place for the `commands` that have arrived. `None` if the window has stalled.
    pub(crate) async fn enter(&self, commands: &[u8]) -> Option<WindowPlace> {
        let weight = weight_of(commands) as u32;
        let permit = match Arc::clone(&self.room).try_acquire_many_owned(weight) {
            Ok(permit) => permit,
            Err(_) => Box::pin(self.wait_for(weight)).await?,
        };
        self.note_progress();
        Some(WindowPlace(permit))
    }

    async fn wait_for(&self, weight: u32) -> Option<OwnedSemaphorePermit> {
        let mut acquiring = pin!(Arc::clone(&self.room).acquire_many_owned(weight));
        loop {
            let left = (Instant(self.moved_at.load(Ordering::Relaxed)) + STALLED_AFTER).since(now());
            if left.is_zero() {
                return None;
            } else if let Ok(permit) = timeout(left, &mut acquiring).await {
                return permit.ok();
            }
        }
    }

    /// Notes that a pipeline with a place has got some of its replies.
    pub(crate) fn note_progress(&self) {
        self.moved_at.store(now().0, Ordering::Relaxed);
    }
}

impl WindowPlace {
    /// Makes the place larger for further `commands`, unless other pipelines wait. Returns whether it has.
    pub(crate) fn try_grow(&mut self, commands: &[u8]) -> bool {
        let more = Arc::clone(self.0.semaphore()).try_acquire_many_owned(weight_of(commands) as u32);
        more.map(|more| self.0.merge(more)).is_ok()
    }
}

fn weight_of(commands: &[u8]) -> usize {
    // Sums of single bytes become vector instructions.
    let lines_in =
        |chunk: &[u8]| usize::from(chunk.iter().fold(0_u8, |sum, byte| sum.wrapping_add(u8::from(*byte == b'\n'))));
    let mut weight = commands.len();
    // A pipeline of commands without keys is weighed again after each one, so this must end early.
    for block in commands.chunks(8 << 10) {
        if weight >= PLACE_WEIGHT_MAX {
            break;
        }
        weight += LINE_WEIGHT * block.chunks(128).map(lines_in).sum::<usize>();
    }
    weight.min(PLACE_WEIGHT_MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    async fn filled(window: &Window) -> Vec<WindowPlace> {
        let mut places = Vec::new();
        for _ in 0..WEIGHT_MAX / PLACE_WEIGHT_MAX {
            places.extend(window.enter(&[b'\n'; PLACE_WEIGHT_MAX / LINE_WEIGHT]).await);
        }
        places
    }

    #[tokio::test]
    async fn a_full_window_gives_its_next_place_to_the_pipeline_that_came_first() {
        let window = Window::default();
        let mut places = filled(&window).await;
        window.moved_at.store((now() + Duration::from_secs(600)).0, Ordering::Relaxed);
        let long = vec![0; PLACE_WEIGHT_MAX];
        let mut first = pin!(window.enter(&long));
        assert!((&mut first).now_or_never().is_none());
        places.pop();
        assert!(window.enter(b"PING\r\n").now_or_never().is_none() && !places[0].try_grow(b"PING\r\n"));
        assert!(first.await.is_some());
    }

    #[tokio::test]
    async fn a_window_that_stands_still_lets_pipelines_pass() {
        let window = Window::default();
        let _places = filled(&window).await;
        assert!(window.enter(b"PING\r\n").await.is_none());
    }
}
