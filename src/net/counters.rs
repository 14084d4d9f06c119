//! Counts traffic and rejections.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use jumpgate_gateway::telemetry::metrics::Rejections;

/// A number that only rises. Reading it has no ordering guarantees.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// The current value.
    #[must_use]
    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

macro_rules! counters {
    ($($(#[doc = $doc:literal])* $name:ident,)*) => {
        /// Counts the traffic of all of a node's sockets since its start.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($(#[doc = $doc])* pub $name: Counter,)*
            rejections: Rejections,
        }

        impl Counters {
            /// Every counter with its name, in a fixed order, without [`Counters::rejections`].
            pub fn rows(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name.value()),)*].into_iter()
            }

            /// The descriptions of [`Counters::rows`], in the same order.
            pub fn descriptions() -> impl Iterator<Item = &'static str> {
                [$(concat!($($doc),*),)*].into_iter()
            }
        }
    };
}

counters! {
    /// Datagrams handed to the kernel.
    datagrams_sent,
    /// Datagrams received, valid or not.
    datagrams_received,
    /// Datagrams dropped because the socket's send buffer was full.
    datagrams_dropped,
    /// Datagrams that the kernel refused to send, and reports of unreachable ports.
    datagrams_unreachable,
    /// Frames handed to the kernel.
    frames_sent,
    /// Valid frames received.
    frames_received,
    /// Bytes of frames handed to the kernel, headers included.
    stream_bytes_sent,
    /// Bytes received on stream connections.
    stream_bytes_received,
    /// Messages refused because a peer's queue was full.
    messages_refused,
    /// Messages discarded because they were for an earlier process of the peer.
    messages_discarded,
    /// Messages that were being written when a connection broke. Some may have arrived.
    messages_lost,
    /// Connections made to peers.
    connections_dialed,
    /// Failed attempts to connect to peers.
    dials_failed,
    /// Connections accepted from peers.
    connections_accepted,
    /// Connections closed at once because too many were open.
    connections_over_cap,
    /// Reloads of changed secrets.
    secrets_changed,
    /// Reloads of changed certificates, keys or authorities.
    certificates_changed,
}

impl Counters {
    /// Counts a rejection for `reason`.
    pub fn add_rejection(&self, reason: &'static str) {
        self.rejections.add(reason);
    }

    /// The number of rejections by reason.
    #[must_use]
    pub fn rejections(&self) -> BTreeMap<&'static str, u64> {
        self.rejections.counts()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_and_rejections_say_what_was_counted() {
        let counters = Counters::default();
        counters.frames_sent.add(2);
        counters.frames_sent.add(3);
        counters.add_rejection("bad_magic");
        counters.add_rejection("bad_magic");
        let not_zero: Vec<_> = counters.rows().filter(|(_, value)| *value > 0).collect();
        assert_eq!(not_zero, [("frames_sent", 5)]);
        assert_eq!(counters.rejections(), BTreeMap::from([("bad_magic", 2)]));
    }
}
