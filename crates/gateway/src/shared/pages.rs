//! Reserves memory for pages of listings, before they are fetched.
//!
//! A page with values is in memory as it arrived, and then as JSON until the client has read it. An export requests
//! one page after the other. Requests that don't fit wait in turn, as long as their time-out allows. Pages without
//! values have their own queue, so that they don't wait for exports.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use jumpgate_types::api::{Error, Item, Page, Scope};
use jumpgate_types::base::limits;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use super::unread::reserve_answer;
use crate::pool::{Charge, Pool, Purpose};

/// A full page as JSON; base64 adds a third.
const PAGE_BYTES: usize = limits::PAGE_BYTES_MAX / 3 * 4 + (64 << 10);
/// The approximate size of a key's JSON.
const KEY_BYTES: usize = 2 * Item::BYTES;

/// The pages of one gateway.
#[derive(Debug)]
pub(crate) struct Pages {
    pool: Arc<Pool>,
    keys: Queue,
    values: Queue,
}

#[derive(Debug)]
struct Queue {
    /// Held by the first request that waits for the pool. Without this lock, a busy export would starve the other
    /// requests.
    turn: Mutex<()>,
    /// The size of recent large pages. A page with one large value exceeds the usual size, and the next may do so
    /// too.
    expected: AtomicUsize,
}

impl Pages {
    pub(crate) fn new(pool: &Arc<Pool>) -> Self {
        let queue = || Queue { turn: Mutex::new(()), expected: AtomicUsize::new(PAGE_BYTES) };
        Self { pool: Arc::clone(pool), keys: queue(), values: queue() }
    }

    /// Waits for a reservation for up to `limit` keys.
    pub(crate) async fn reserve(&self, limit: u32, values: bool, wait: Duration) -> Result<Charge, Error> {
        let expected = self.queue(values).expected.load(Ordering::Relaxed);
        let bytes = if values { expected } else { expected.min(limit as usize * KEY_BYTES) };
        self.reserve_bytes(bytes, values, wait).await
    }

    /// Waits for a reservation of about `bytes`.
    pub(crate) async fn reserve_bytes(&self, bytes: usize, values: bool, wait: Duration) -> Result<Charge, Error> {
        // The size is only a guess, so it is capped at what a partly used pool can grant.
        let bytes = bytes.min(self.pool.charge_bytes_max(Purpose::Unread) / 4 * 3);
        if bytes <= self.pool.small_bytes()
            && let Ok(charge) = reserve_answer(&self.pool, bytes)
        {
            return Ok(charge);
        }
        let deadline = Instant::now() + wait;
        let busy = || Error::Busy("too many pages of listings or other answers are under way".to_owned());
        let _turn = timeout_at(deadline, self.queue(values).turn.lock()).await.map_err(|_| busy())?;
        self.pool.reserve_by(Purpose::Unread, bytes, deadline).await.map_err(|_| busy())
    }

    /// Like [`Self::reserve`], for keys of `scope`. Keys of a database may be so long that a few fill a page.
    pub(crate) async fn reserve_in(
        &self,
        scope: Scope,
        limit: u32,
        values: bool,
        wait: Duration,
    ) -> Result<Charge, Error> {
        let weight = if matches!(scope, Scope::Database(_)) { limits::DATABASE_KEY_BYTES_MAX / KEY_BYTES } else { 1 };
        self.reserve(limit.saturating_mul(weight as u32), values, wait).await
    }

    /// Adjusts the reservation to the actual size of the page. A page that doesn't fit must be dropped.
    pub(crate) fn settle(&self, charge: &mut Charge, values: bool, bytes: usize) -> Result<(), Error> {
        let expected = &self.queue(values).expected;
        expected.store(bytes.max(expected.load(Ordering::Relaxed) / 2).max(PAGE_BYTES), Ordering::Relaxed);
        Ok(charge.resize(bytes)?)
    }

    const fn queue(&self, values: bool) -> &Queue {
        if values { &self.values } else { &self.keys }
    }
}

/// Removes internal keys, and keys that are no text, from a page of the main key space's text keys. They sort last, so
/// the listing ends at the first one.
pub(crate) fn hide_reserved(page: &mut Page) {
    if let Some(end) = page.items.iter().position(|item| item.key.is_reserved()) {
        page.items.truncate(end);
        page.next_after = None;
    }
    page.next_after.take_if(|after| !after.is_text());
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_millis(10);

    #[tokio::test(start_paused = true)]
    async fn pages_that_are_under_way_have_a_bound_in_bytes() {
        let pool = Pool::new(41 << 20);
        let (pages, all_bytes) = (Pages::new(&pool), pool.charge_bytes_max(Purpose::Unread));
        let mut charges = Vec::new();
        while let Ok(charge) = pages.reserve(1000, true, SOON).await {
            charges.push(charge);
        }
        assert_eq!(charges.len(), all_bytes / PAGE_BYTES);
        assert!(pages.reserve(1000, false, SOON).await.is_ok(), "a small page waits for exports");
        pages.settle(&mut charges[0], true, 10_000).expect("it shrinks");
        assert!(pages.reserve(1000, true, SOON).await.is_ok(), "a short page keeps the memory of a long one");
        assert!(pages.settle(&mut charges[0], true, all_bytes / 2 + 1).is_err(), "a long page was kept without room");
        charges.clear();
        let charge = pages.reserve(1, true, SOON).await.expect("there is room");
        assert!(pages.reserve(1, true, SOON).await.is_err(), "two pages with a large value each were made at once");
        drop(charge);
        assert_eq!(pool.used_bytes(), 0);
    }
}
