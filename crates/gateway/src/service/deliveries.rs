//! The queue of published messages and keyspace notifications from a core to its gateway. The core adds them under a
//! shard's lock, so adding only queues; the gateway finds the subscribers later.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jumpgate_types::base::{Slot, shrink_if_sparse};
use jumpgate_types::redis::{Coverage, Delivery, Publication};
use tokio::sync::{Notify, watch};

use crate::pool::{Charge, Pool, Purpose};

/// If the gateway is this far behind, its subscribers are disconnected, however large the pool.
const WAITING_BYTES_MAX: usize = 128 << 20;

/// The queue of publications between a core and its gateway.
#[derive(Debug)]
pub struct Deliveries {
    /// The most bytes that may wait. A single publication may be larger, and one large message doesn't count.
    bytes_max: usize,
    waiting: Mutex<Waiting>,
    arrival: Notify,
    live: watch::Sender<Coverage>,
}

/// A publication that has reached this node.
#[derive(Debug)]
pub(crate) struct Delivered {
    pub(crate) publication: Publication,
    /// The primary that has sent it, if the core says so.
    pub(crate) primary: Option<Slot>,
}

#[derive(Debug)]
struct Waiting {
    /// `None` where publications are missing.
    publications: VecDeque<Option<Delivered>>,
    /// The pool can't refuse this charge, because the memory is already allocated. The gateway makes room by
    /// disconnecting only the subscribers that lag.
    charge: Charge,
    /// The size of the large message that doesn't count against the limit, or 0. Others may follow it at once.
    exempt_bytes: usize,
    /// How many publications and gaps have left the queue.
    taken: u64,
}

impl Waiting {
    fn arrived(&self) -> u64 {
        self.taken + self.publications.len() as u64
    }
}

impl Default for Deliveries {
    /// A queue that counts in no node's pool.
    fn default() -> Self {
        Self::new(&Pool::new(usize::MAX))
    }
}

impl Deliveries {
    /// An empty queue, whose publications count in `pool`.
    #[must_use]
    pub fn new(pool: &Arc<Pool>) -> Self {
        let waiting =
            Waiting { publications: VecDeque::new(), charge: pool.charge(Purpose::Unread), exempt_bytes: 0, taken: 0 };
        Self {
            bytes_max: pool.charge_bytes_max(Purpose::Unread).min(WAITING_BYTES_MAX),
            waiting: Mutex::new(waiting),
            arrival: Notify::new(),
            live: watch::Sender::default(),
        }
    }

    /// Whether all publications within `coverage` currently arrive.
    pub(crate) fn is_live(&self, coverage: Coverage) -> bool {
        *self.live.borrow() >= coverage
    }

    /// Takes the core's next output.
    pub fn send(&self, delivery: Delivery) {
        match delivery {
            Delivery::Publication(publication) => self.push(Some(Delivered { publication, primary: None })),
            Delivery::Live(coverage) => self.live.send_modify(|live| *live = coverage),
            Delivery::Cut => {
                self.live.send_replace(Coverage::Nothing);
                self.push(None);
            }
        }
    }

    /// Queues a publication that the node `primary` has sent.
    pub fn send_from(&self, primary: Slot, publication: Publication) {
        self.push(Some(Delivered { publication, primary: Some(primary) }));
    }

    fn push(&self, next: Option<Delivered>) {
        let mut waiting = self.lock();
        let mut bytes = waiting.charge.bytes() + next.as_ref().map_or(0, |next| next.publication.bytes());
        if let Some(Delivered { publication, .. }) = &next
            && publication.is_large()
            && waiting.exempt_bytes == 0
        {
            waiting.exempt_bytes = publication.bytes();
        }
        waiting.publications.push_back(next);
        if bytes - waiting.exempt_bytes > self.bytes_max && waiting.publications.len() > 1 {
            waiting.exempt_bytes = 0;
            // The queue is replaced by one gap, which gets the number of the last publication.
            (waiting.taken, waiting.publications, bytes) = (waiting.arrived() - 1, [None].into(), 0);
        }
        waiting.charge.force(bytes);
        self.arrival.notify_one();
    }

    /// How many publications and gaps have arrived so far.
    pub(crate) fn arrived(&self) -> u64 {
        self.lock().arrived()
    }

    /// How many of them have left the queue.
    pub(crate) fn taken(&self) -> u64 {
        self.lock().taken
    }

    /// Whether the queue is more than half full.
    pub(crate) fn is_half_full(&self) -> bool {
        self.lock().charge.bytes() > self.bytes_max / 2
    }

    /// Takes the next publication with its number. The inner `None` is a gap, where publications are missing.
    pub(crate) fn take(&self) -> Option<(u64, Option<Delivered>)> {
        let mut waiting = self.lock();
        let next = waiting.publications.pop_front()?;
        waiting.taken += 1;
        let taken_bytes = next.as_ref().map_or(0, |next| next.publication.bytes());
        if taken_bytes == waiting.exempt_bytes {
            waiting.exempt_bytes = 0;
        }
        let bytes = waiting.charge.bytes() - taken_bytes;
        waiting.charge.force(bytes);
        shrink_if_sparse(&mut waiting.publications);
        Some((waiting.taken, next))
    }

    /// Waits until there may be something to take.
    pub(crate) async fn arrival(&self) {
        self.arrival.notified().await;
    }

    /// Waits until all publications within `coverage` arrive.
    pub(crate) async fn until_live(&self, coverage: Coverage) {
        // This can't fail, because `self` holds the sender.
        let _ = self.live.subscribe().wait_for(|live| *live >= coverage).await;
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Blob;
    use jumpgate_types::redis::{ChannelScope, Message};

    use super::*;

    #[test]
    fn waiting_publications_are_charged_and_an_overflow_leaves_one_gap() {
        let pool = Pool::new(1 << 20);
        let (deliveries, third) = (Deliveries::new(&pool), pool.charge_bytes_max(Purpose::Unread) / 3);
        let send = |count, bytes| {
            let message = Message {
                is_sharded: false,
                channel: Blob::default(),
                payload: vec![0; bytes].into(),
                scope: ChannelScope::Everywhere,
            };
            (0..count).for_each(|_| deliveries.send(Delivery::Publication(Publication::Message(message.clone()))));
        };
        let take = || deliveries.take().map(|(number, next)| (number, next.is_some()));
        send(2, third);
        assert!(pool.used_bytes() > 2 * third && deliveries.is_half_full());
        assert_eq!(take(), Some((1, true)));
        send(1, third);
        assert_eq!(take(), Some((2, true)), "what was taken still counts as waiting");
        send(3, third);
        assert_eq!([take(), take(), take()], [Some((5, false)), Some((6, true)), None]);
        send(1, 4 * third);
        assert_eq!((take(), pool.used_bytes()), (Some((7, true)), 0));

        let large = jumpgate_types::base::limits::STRING_BYTES_MAX;
        [1, large, 1].into_iter().for_each(|bytes| send(1, bytes));
        assert_eq!([take(), take(), take()], [Some((8, true)), Some((9, true)), Some((10, true))]);
        send(2, large);
        assert_eq!([take(), take()], [Some((12, false)), None], "only one large message is exempt");
    }
}
