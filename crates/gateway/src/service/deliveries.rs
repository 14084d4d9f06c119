//! Publications on their way from a core to its gateway's subscribers. The core adds them under a shard's lock, so that takes no
//! time; the gateway finds the subscribers.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use jumpgate_types::base::shrink_if_sparse;
use jumpgate_types::redis::{Coverage, Delivery, Publication};
use tokio::sync::{Notify, watch};

/// If the gateway is this far behind, its subscribers are disconnected.
const WAITING_BYTES_MAX: usize = 128 << 20;

/// The queue between both.
#[derive(Debug, Default)]
pub struct Deliveries {
    waiting: Mutex<Waiting>,
    arrival: Notify,
    live: watch::Sender<Coverage>,
}

#[derive(Debug, Default)]
struct Waiting {
    /// `None` where publications are missing.
    publications: VecDeque<Option<Publication>>,
    bytes: usize,
    /// How many have left the queue.
    taken: u64,
}

impl Waiting {
    fn arrived(&self) -> u64 {
        self.taken + self.publications.len() as u64
    }
}

impl Deliveries {
    /// Takes the core's next output.
    pub fn send(&self, delivery: Delivery) {
        let next = match delivery {
            Delivery::Publication(publication) => Some(publication),
            Delivery::Live(coverage) => return self.live.send_modify(|live| *live = coverage),
            Delivery::Cut => {
                self.live.send_replace(Coverage::Nothing);
                None
            }
        };
        let mut waiting = self.lock();
        waiting.bytes += next.as_ref().map_or(0, Publication::bytes);
        waiting.publications.push_back(next);
        if waiting.bytes > WAITING_BYTES_MAX {
            // The gap takes the place of the last one.
            *waiting = Waiting { publications: [None].into(), bytes: 0, taken: waiting.arrived() - 1 };
        }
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

    /// Takes the next one with its number, if it is among the first `count` that have arrived. It is `None` where some are
    /// missing.
    pub(crate) fn take_among(&self, count: u64) -> Option<(u64, Option<Publication>)> {
        let mut waiting = self.lock();
        if waiting.taken >= count {
            return None;
        }
        let next = waiting.publications.pop_front()?;
        waiting.taken += 1;
        waiting.bytes -= next.as_ref().map_or(0, Publication::bytes);
        shrink_if_sparse(&mut waiting.publications);
        Some((waiting.taken, next))
    }

    /// Waits until there may be something to take.
    pub(crate) async fn arrival(&self) {
        self.arrival.notified().await;
    }

    /// Waits until no publication of these kinds is missed.
    pub(crate) async fn until_live(&self, coverage: Coverage) {
        // The sender lives as long as this does.
        let _ = self.live.subscribe().wait_for(|live| *live >= coverage).await;
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Blob;
    use jumpgate_types::redis::Message;

    use super::*;

    #[test]
    fn later_arrivals_are_left_and_an_overflow_counts_as_all_that_it_drops() {
        let (deliveries, payload) = (Deliveries::default(), Blob::from(vec![0; WAITING_BYTES_MAX / 3]));
        let message = Publication::Message(Message { is_sharded: false, channel: Blob::default(), payload });
        let send = |count| (0..count).for_each(|_| deliveries.send(Delivery::Publication(message.clone())));
        let take_among = |count| deliveries.take_among(count).map(|(_, next)| next.is_some());
        send(2);
        assert_eq!([take_among(1), take_among(1)], [Some(true), None]);
        send(1);
        assert_eq!(take_among(3), Some(true), "what was taken still counts as waiting");
        send(3);
        assert_eq!(deliveries.arrived(), 6);
        assert_eq!([take_among(5), take_among(5), take_among(6)], [Some(false), None, Some(true)]);
    }
}
