//! The valid tokens, shared by all gateways of a node, and the rate limit for unknown ones.
//!
//! The rate limit doesn't apply to a connection that has shown a valid token. Behind a proxy, one program with an old
//! token must not lock out all others.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use jumpgate_types::base::Instant;
use tokio::sync::watch;
use tokio::time::Instant as Moment;

use crate::access::{Access, Denied, Grant, Peer, Refusal, Refused, Throttle};

/// The index of `forbidden` in [`Refused::REASONS`].
const FORBIDDEN: usize = 3;

/// The valid tokens. All gateways of a node share one guard, so that an attacker can't use each gateway's rate limit
/// in turn.
#[derive(Debug)]
pub struct Guard {
    access: ArcSwap<Access>,
    /// Counts replacements of the tokens.
    changes: watch::Sender<u64>,
    throttle: Mutex<Throttle>,
    /// Whether `throttle` has entries. Read for each request without the lock.
    has_failures: AtomicBool,
    begun: Moment,
    refused: [AtomicU64; Refused::REASONS.len()],
}

impl Guard {
    /// A guard with these tokens.
    #[must_use]
    pub fn new(access: Access) -> Self {
        Self {
            access: ArcSwap::from_pointee(access),
            changes: watch::Sender::new(0),
            throttle: Mutex::default(),
            has_failures: AtomicBool::new(false),
            begun: Moment::now(),
            refused: Default::default(),
        }
    }

    /// The valid tokens.
    #[must_use]
    pub fn access(&self) -> Arc<Access> {
        self.access.load_full()
    }

    /// Replaces the tokens, also for requests and feeds under way.
    pub fn replace(&self, access: Access) {
        self.access.store(Arc::new(access));
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// The permissions of a client at `peer` that shows `token`. `is_authenticated` means that the connection has shown a
    /// valid token before.
    ///
    /// # Errors
    /// If the token is missing or unknown, or the address is blocked. An unknown token counts against the address.
    pub fn authenticate(&self, peer: IpAddr, token: Option<&[u8]>, is_authenticated: bool) -> Result<Grant, Refused> {
        let result = self.try_authenticate(peer, token, is_authenticated);
        if let Err(refused) = result {
            self.refused[refused.index()].fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    fn try_authenticate(&self, peer: IpAddr, token: Option<&[u8]>, is_authenticated: bool) -> Result<Grant, Refused> {
        let access = self.access.load();
        if access.is_open() || token.is_none() {
            return access.authenticate(token).map_err(Refused::Token);
        }
        if !is_authenticated
            && self.has_failures.load(Ordering::Acquire)
            && let Some(left) = self.throttle().refuses(peer_of(peer), self.now())
        {
            return Err(Refused::Throttled(left));
        }
        let result = access.authenticate(token);
        if result.is_err() {
            let mut throttle = self.throttle();
            let is_now_refused = throttle.on_failure(peer_of(peer), self.now());
            self.has_failures.store(!throttle.is_empty(), Ordering::Release);
            drop(throttle);
            if is_now_refused {
                tracing::warn!(%peer, "too many unknown tokens from this address: it is blocked for a while");
            }
        }
        result.map_err(Refused::Token)
    }

    /// Waits until `grant` is no longer valid.
    pub async fn revoked(&self, grant: &Grant) {
        let mut changes = self.changes.subscribe();
        while self.access.load().confirms(grant) {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// The number of refused requests by reason.
    pub fn refused(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Refused::REASONS.into_iter().zip(&self.refused).map(|(reason, count)| (reason, count.load(Ordering::Relaxed)))
    }

    /// Passes on the result of a permission check, and counts a denial.
    pub(crate) fn require(&self, permission: Result<(), Denied>) -> Result<(), Denied> {
        if permission.is_err() {
            self.refused[FORBIDDEN].fetch_add(1, Ordering::Relaxed);
        }
        permission
    }

    /// Refuses if `grant` was revoked. For use after a long wait.
    pub(crate) fn confirm(&self, grant: &Grant) -> Result<(), Refused> {
        if self.access.load().confirms(grant) {
            return Ok(());
        }
        Err(Refused::Token(Refusal::Unknown))
    }

    fn throttle(&self) -> std::sync::MutexGuard<'_, Throttle> {
        self.throttle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Instant {
        Instant::ZERO + self.begun.elapsed()
    }
}

/// An address as a number: the whole IPv4 address, or the /64 network of an IPv6 address.
fn peer_of(peer: IpAddr) -> Peer {
    match peer.to_canonical() {
        IpAddr::V4(address) => Peer(1 << 64 | u128::from(address.to_bits())),
        IpAddr::V6(address) => Peer(address.to_bits() >> 64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_of_addresses_counts_as_one_and_v4_stays_itself() {
        let of = |text: &str| peer_of(text.parse().expect("an address"));
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1:2:3"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("10.0.0.1"), of("::ffff:10.0.0.1"));
        assert_ne!(of("10.0.0.1"), of("10.0.0.2"));
        assert_ne!(of("0.0.0.1"), of("0:0:0:1::"));
    }
}
