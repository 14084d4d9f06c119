//! Limits the memory for pages of listings.
//!
//! A page with values is in memory as it arrived, and again as JSON until the client has read it. An export requests
//! one page after the other. Requests beyond the limit wait as long as their time-out allows. Pages without values
//! are small and have their own limit, so that they don't wait for exports.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use jumpgate_types::api::{Error, Item, Page, Scope};
use jumpgate_types::base::limits;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// The limit for each kind of pages, as JSON. The largest value fits alone.
const ALL_BYTES_MAX: usize = 24 << 20;
/// A full page as JSON; base64 adds a third.
const PAGE_BYTES: usize = limits::PAGE_BYTES_MAX / 3 * 4 + (64 << 10);
/// The approximate size of a key's JSON.
const KEY_BYTES: usize = 2 * Item::BYTES;
/// The unit of reservations.
const PIECE_BYTES: usize = 1 << 10;

const _: () = assert!(limits::VALUE_BYTES_MAX / 3 * 4 + (64 << 10) < ALL_BYTES_MAX);

/// The limits of one gateway.
#[derive(Debug)]
pub(crate) struct Pages {
    keys: Pool,
    values: Pool,
}

#[derive(Debug)]
struct Pool {
    free: Arc<Semaphore>,
    /// The size of recent large pages. A page with one large value exceeds the usual size, and the next may do so
    /// too.
    expected: AtomicUsize,
}

/// The reservation for one page, released on drop.
#[derive(Debug)]
pub(crate) struct PagePermit(OwnedSemaphorePermit);

impl Default for Pages {
    fn default() -> Self {
        let pool = || Pool {
            free: Arc::new(Semaphore::new(ALL_BYTES_MAX / PIECE_BYTES)),
            expected: AtomicUsize::new(PAGE_BYTES),
        };
        Self { keys: pool(), values: pool() }
    }
}

impl Pages {
    /// Waits for a reservation for up to `limit` keys.
    pub(crate) async fn reserve(&self, limit: u32, values: bool, wait: Duration) -> Result<PagePermit, Error> {
        let pool = if values { &self.values } else { &self.keys };
        let expected = pool.expected.load(Ordering::Relaxed);
        let bytes = if values { expected } else { expected.min(limit as usize * KEY_BYTES) };
        match timeout(wait, Arc::clone(&pool.free).acquire_many_owned(pieces(bytes))).await {
            Ok(Ok(permit)) => Ok(PagePermit(permit)),
            _ => Err(Error::Busy("too many pages of listings are under way".to_owned())),
        }
    }

    /// The same for keys of `scope`. A few keys of a database can fill a page.
    pub(crate) async fn reserve_in(
        &self,
        scope: Scope,
        limit: u32,
        values: bool,
        wait: Duration,
    ) -> Result<PagePermit, Error> {
        let weight = if matches!(scope, Scope::Database(_)) { limits::DATABASE_KEY_BYTES_MAX / KEY_BYTES } else { 1 };
        self.reserve(limit.saturating_mul(weight as u32), values, wait).await
    }

    /// Adjusts the reservation to the actual size of the page.
    pub(crate) fn settle(&self, permit: &mut PagePermit, values: bool, bytes: usize) {
        let pool = if values { &self.values } else { &self.keys };
        pool.expected.store(bytes.max(pool.expected.load(Ordering::Relaxed) / 2).max(PAGE_BYTES), Ordering::Relaxed);
        let (has, needs) = (permit.0.num_permits(), pieces(bytes) as usize);
        if needs < has {
            drop(permit.0.split(has - needs));
        } else if let Ok(more) = Arc::clone(&pool.free).try_acquire_many_owned((needs - has) as u32) {
            permit.0.merge(more);
        }
    }
}

fn pieces(bytes: usize) -> u32 {
    bytes.min(ALL_BYTES_MAX).div_ceil(PIECE_BYTES) as u32
}

/// Bytes that are being sent, with their reservation.
struct PageBytes {
    bytes: Bytes,
    _permit: Arc<PagePermit>,
}

impl AsRef<[u8]> for PageBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Ties `permit` to the life of `bytes`.
pub(crate) fn with_permit(bytes: Bytes, permit: &Arc<PagePermit>) -> Bytes {
    Bytes::from_owner(PageBytes { bytes, _permit: Arc::clone(permit) })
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

    #[tokio::test]
    async fn pages_that_are_under_way_have_a_bound_in_bytes() {
        let pages = Pages::default();
        let mut permits = Vec::new();
        while let Ok(permit) = pages.reserve(1000, true, SOON).await {
            permits.push(permit);
        }
        assert_eq!(permits.len(), ALL_BYTES_MAX / PAGE_BYTES);
        assert!(pages.reserve(1000, false, SOON).await.is_ok(), "a small page waits for exports");
        pages.settle(&mut permits[0], true, 10_000);
        assert!(pages.reserve(1000, true, SOON).await.is_ok(), "a short page keeps the memory of a long one");
        permits.clear();
        let mut permit = pages.reserve(1, true, SOON).await.expect("there is room");
        pages.settle(&mut permit, true, ALL_BYTES_MAX / 2 + 1);
        assert!(pages.reserve(1, true, SOON).await.is_err(), "two pages with a large value each were made at once");
        let page = with_permit(Bytes::from_static(b"page"), &Arc::new(permit));
        assert!(pages.reserve(1, true, SOON).await.is_err(), "a page that isn't sent has given its memory back");
        drop(page);
        assert!(pages.reserve(1, true, SOON).await.is_ok());
    }
}
