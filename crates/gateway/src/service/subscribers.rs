//! Broadcasts a node's feed of changes to its clients. A slow client blocks no other, and the waiting changes of all
//! clients share one memory limit.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, Weak};

use arc_swap::ArcSwapOption;
use jumpgate_types::api::FeedEvent;
use tokio::sync::broadcast;

use crate::pool::{Charge, Pool, Purpose};

/// Changes that may wait for the slowest client before it is disconnected.
const WAITING_MAX: usize = 1 << 14;
/// The most bytes of waiting changes. With large values this limit is reached first.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// Waiting changes may take `1 / ASSURED_PART` of the pool even if other charges have filled it. Otherwise every burst
/// would disconnect all clients.
const ASSURED_PART: usize = 32;
/// The approximate overhead of a change.
const OVERHEAD_BYTES: usize = 256;
const POISONED: &str = "a thread panicked while it counted what waits for viewers";

/// A change, as clients receive it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedItem {
    /// The put or delete, with its key and version.
    pub event: FeedEvent,
    /// The cursor that resumes after this change.
    pub cursor: Arc<str>,
}

impl FeedItem {
    fn bytes(&self) -> usize {
        let value = self.event.value.as_ref().map_or(0, |value| value.len());
        OVERHEAD_BYTES + self.event.key.as_bytes().len() + value + self.cursor.len()
    }
}

/// A waiting change with its charge; emptied if its memory is needed for newer changes.
type Waiting = ArcSwapOption<(Arc<FeedItem>, Charge)>;

/// The core's end of the feed.
pub struct FeedSender {
    /// A change; `None` if the core has missed changes.
    channel: broadcast::Sender<Option<Arc<Waiting>>>,
    backlog: Mutex<Backlog>,
    pool: Arc<Pool>,
}

/// Changes that some client hasn't taken, the oldest first. Clients take changes in order, so those that all have
/// taken are at the front.
#[derive(Default)]
struct Backlog {
    waiting: VecDeque<(Weak<Waiting>, usize)>,
    bytes: usize,
}

impl Default for FeedSender {
    fn default() -> Self {
        Self::new(WAITING_MAX)
    }
}

impl FeedSender {
    /// A feed that keeps up to `waiting_max` changes for its slowest client, rounded up to a power of two. Must not
    /// be 0.
    #[must_use]
    pub fn new(waiting_max: usize) -> Self {
        Self { channel: broadcast::channel(waiting_max).0, backlog: Mutex::default(), pool: Pool::new(usize::MAX) }
    }

    /// Charges the waiting changes to `pool`. They take at most a fifth of it, or one change.
    #[must_use]
    pub fn within(self, pool: Arc<Pool>) -> Self {
        Self { pool, ..self }
    }

    /// Sends a change to all clients. If memory is short, the oldest waiting changes are dropped.
    ///
    /// # Panics
    /// If an earlier call panicked.
    pub fn send(&self, item: FeedItem) {
        let bytes = item.bytes();
        let mut backlog = self.backlog.lock().expect(POISONED);
        backlog.make_room_for(bytes, &self.pool);
        let waiting = Arc::new(Waiting::from_pointee((Arc::new(item), self.pool.force(Purpose::Unread, bytes))));
        backlog.waiting.push_back((Arc::downgrade(&waiting), bytes));
        backlog.bytes += bytes;
        // It is fine if there is no client.
        let _ = self.channel.send(Some(waiting));
    }

    /// Tells all clients that changes are missing.
    pub fn interrupt(&self) {
        let _ = self.channel.send(None);
    }

    /// Subscribes a client to all further changes, beginning at `cursor`. `viewer` is dropped with the subscription.
    #[must_use]
    pub fn subscribe(&self, cursor: Arc<str>, viewer: impl Send + Sync + 'static) -> FeedSubscription {
        FeedSubscription { channel: self.channel.subscribe(), cursor, _viewer: Box::new(viewer) }
    }
}

impl Backlog {
    fn make_room_for(&mut self, bytes: usize, pool: &Pool) {
        let bytes_max = WAITING_BYTES_MAX.min(pool.charge_bytes_max(Purpose::Unread) / 2);
        while let Some((oldest, its_bytes)) = self.waiting.front() {
            let oldest = oldest.upgrade();
            let total = self.bytes + bytes;
            let fits = || total <= pool.bytes_max() / ASSURED_PART || pool.has_room_to_spare(Purpose::Unread, bytes);
            if oldest.is_some() && total <= bytes_max && fits() {
                break;
            }
            if let Some(oldest) = oldest {
                oldest.store(None);
            }
            self.bytes -= its_bytes;
            self.waiting.pop_front();
        }
    }
}

impl fmt::Debug for FeedSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FeedSender").field("viewers", &self.channel.receiver_count()).finish_non_exhaustive()
    }
}

/// One client's subscription.
pub struct FeedSubscription {
    channel: broadcast::Receiver<Option<Arc<Waiting>>>,
    cursor: Arc<str>,
    /// Dropped with the subscription, so that the core can count its clients.
    _viewer: Box<dyn std::any::Any + Send + Sync>,
}

/// Why a feed ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FeedEnd {
    /// The client fell behind by more than the node keeps.
    #[error("the client reads too slowly: {missed} changes were not delivered; resume with the last cursor")]
    TooSlow {
        /// The number of undelivered changes.
        missed: u64,
    },
    /// The node missed changes and can't fetch them.
    #[error("this node missed changes: resume with the last cursor")]
    Interrupted,
    /// The node is stopping.
    #[error("the node is stopping: resume at another one with the last cursor")]
    Closed,
}

impl FeedSubscription {
    /// The cursor at the beginning of the subscription.
    #[must_use]
    pub const fn cursor(&self) -> &Arc<str> {
        &self.cursor
    }

    /// The next change. Every subscription gets every change.
    ///
    /// # Errors
    /// If the feed ended for this client.
    pub async fn next(&mut self) -> Result<Arc<FeedItem>, FeedEnd> {
        match self.channel.recv().await {
            Ok(Some(waiting)) => {
                let item = waiting.load().as_ref().map(|waiting| Arc::clone(&waiting.0));
                item.ok_or_else(|| FeedEnd::TooSlow { missed: self.channel.len() as u64 + 1 })
            }
            Ok(None) => Err(FeedEnd::Interrupted),
            Err(broadcast::error::RecvError::Lagged(missed)) => Err(FeedEnd::TooSlow { missed }),
            Err(broadcast::error::RecvError::Closed) => Err(FeedEnd::Closed),
        }
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::EventKind;
    use jumpgate_types::base::{Blob, PartitionId, Version};

    use super::*;

    const VALUE_BYTES: usize = 1 << 20;

    fn change(version: u64, value_bytes: usize) -> FeedItem {
        let event = FeedEvent {
            kind: EventKind::Put,
            key: "k".parse().expect("a key"),
            partition: PartitionId(0),
            version: Version(version),
            value: Some(Blob::from(vec![7; value_bytes])),
            content_type: None,
        };
        FeedItem { event, cursor: "c".into() }
    }

    fn waiting_bytes(sender: &FeedSender) -> usize {
        let backlog = sender.backlog.lock().expect(POISONED);
        let items = backlog.waiting.iter().filter_map(|(waiting, _)| waiting.upgrade()?.load_full());
        items.map(|item| item.0.bytes()).sum()
    }

    #[tokio::test]
    async fn a_slow_viewer_of_large_values_is_cut_off_and_holds_no_more_than_there_is_room_for() {
        let sender = FeedSender::default();
        let (mut slow, mut fast) = (sender.subscribe("c".into(), ()), sender.subscribe("c".into(), ()));
        for version in 1..=100 {
            sender.send(change(version, VALUE_BYTES));
            assert_eq!(fast.next().await.expect("a change").event.version, Version(version));
            assert!(waiting_bytes(&sender) <= WAITING_BYTES_MAX);
        }
        assert!(waiting_bytes(&sender) > WAITING_BYTES_MAX / 2, "a viewer that is a little late is not cut off");
        assert_eq!(slow.next().await, Err(FeedEnd::TooSlow { missed: 100 }));
        drop(slow);
        assert_eq!(waiting_bytes(&sender), 0, "changes that no client waits for are dropped");
    }

    #[tokio::test]
    async fn waiting_changes_are_charged_and_give_way_in_a_full_pool() {
        let pool = Pool::new(40 * VALUE_BYTES);
        let sender = FeedSender::default().within(Arc::clone(&pool));
        let (slow, mut fast) = (sender.subscribe("c".into(), ()), sender.subscribe("c".into(), ()));
        let mut others = pool.charge(Purpose::Unread);
        for (others_bytes, waiting) in [(0, 7), (20 * VALUE_BYTES, 1)] {
            others.force(others_bytes);
            for version in 1..=20 {
                sender.send(change(version, VALUE_BYTES));
                assert_eq!(fast.next().await.expect("a change").event.version, Version(version));
            }
            assert_eq!((pool.used_bytes() - others_bytes) / VALUE_BYTES, waiting);
        }
        drop((slow, others));
        assert_eq!(pool.used_bytes(), 0);
    }

    #[tokio::test]
    async fn many_small_changes_wait_for_a_viewer_until_they_are_too_many() {
        let sender = FeedSender::default();
        let (mut late, mut later) = (sender.subscribe("c".into(), ()), sender.subscribe("c".into(), ()));
        (1..=WAITING_MAX as u64).for_each(|version| sender.send(change(version, 1)));
        assert_eq!(late.next().await.expect("a change").event.version, Version(1));
        sender.send(change(0, 1));
        assert_eq!(late.next().await.expect("a change").event.version, Version(2));
        assert_eq!(later.next().await, Err(FeedEnd::TooSlow { missed: 1 }));
    }

    #[tokio::test]
    async fn changes_without_a_viewer_are_not_kept() {
        let sender = FeedSender::default();
        (1..=100).for_each(|version| sender.send(change(version, VALUE_BYTES)));
        assert_eq!(waiting_bytes(&sender), 0);
        assert!(sender.backlog.lock().expect(POISONED).waiting.len() <= 1);
        sender.interrupt();
        let mut viewer = sender.subscribe("c".into(), ());
        sender.interrupt();
        drop(sender);
        assert_eq!(viewer.next().await, Err(FeedEnd::Interrupted));
        assert_eq!(viewer.next().await, Err(FeedEnd::Closed));
    }
}
