//! The rate limit for unknown tokens.
//!
//! Passwords can be guessed, and attempts cost processor time and fill the log. After [`FAILURES_MAX`] unknown tokens
//! an address is blocked for [`CALM`]. Its passwords aren't checked meanwhile, so the answers reveal nothing.
//!
//! ```text
//! failure 1 … 9 ─▶ checked     10 ─▶ blocked until CALM after the last failure ─▶ forgotten
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jumpgate_types::base::Instant;

use super::Refusal;

/// Unknown tokens after which an address is blocked; more than a confused operator needs.
pub(super) const FAILURES_MAX: u8 = 10;
/// How long after its last failure an address is remembered.
const CALM: Duration = Duration::from_secs(60);
/// The most remembered addresses. Beyond that the oldest failures are forgotten: an attacker with more addresses
/// can't be stopped by counting.
const PEERS_MAX: usize = 10_000;

/// An address as a number: an IPv4 address, or the network half of an IPv6 address, because a host usually has the
/// whole network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer(pub u128);

/// Why a client is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The token is missing or unknown.
    Token(Refusal),
    /// Too many unknown tokens came from its address. The duration says when it may try again.
    Throttled(Duration),
}

impl Refused {
    /// The reasons, as labels of metrics.
    pub const REASONS: [&'static str; 4] = ["no_token", "unknown_token", "throttled", "forbidden"];

    /// The index of the reason.
    #[must_use]
    pub const fn index(self) -> usize {
        match self {
            Self::Token(Refusal::Missing) => 0,
            Self::Token(Refusal::Unknown) => 1,
            Self::Throttled(_) => 2,
        }
    }
}

/// The failures of each address.
///
/// Invariant: both maps have the same addresses and times, at most `PEERS_MAX`.
#[derive(Debug, Default)]
pub struct Throttle {
    peers: BTreeMap<Peer, Failures>,
    by_age: BTreeSet<(Instant, Peer)>,
}

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u8,
    last: Instant,
}

impl Throttle {
    /// How long `peer` remains blocked; `None` if it isn't.
    #[must_use]
    pub fn refuses(&self, peer: Peer, now: Instant) -> Option<Duration> {
        let failures = self.peers.get(&peer).filter(|failures| failures.count >= FAILURES_MAX)?;
        let left = CALM.saturating_sub(now.since(failures.last));
        (!left.is_zero()).then_some(left)
    }

    /// How many more failures it takes to block `peer`.
    pub(crate) fn failures_left(&self, peer: Peer, now: Instant) -> usize {
        let failures = self.peers.get(&peer).filter(|failures| now.since(failures.last) < CALM);
        FAILURES_MAX.saturating_sub(failures.map_or(0, |failures| failures.count)).into()
    }

    /// Counts an unknown token of `peer`. Returns true if that has just blocked it.
    pub fn on_failure(&mut self, peer: Peer, now: Instant) -> bool {
        while let Some((last, oldest)) = self.by_age.first().copied() {
            if now.since(last) < CALM && (self.peers.len() < PEERS_MAX || self.peers.contains_key(&peer)) {
                break;
            }
            self.by_age.pop_first();
            self.peers.remove(&oldest);
        }
        let failures = self.peers.entry(peer).or_insert(Failures { count: 0, last: now });
        self.by_age.remove(&(failures.last, peer));
        *failures = Failures { count: failures.count.saturating_add(1), last: now };
        self.by_age.insert((now, peer));
        let is_now_refused = failures.count == FAILURES_MAX;
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        is_now_refused
    }

    /// Whether no address has failures.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// If one doesn't hold.
    pub fn check_invariants(&self) {
        let (peers, ages) = (self.peers.len(), self.by_age.len());
        assert!(peers == ages && peers <= PEERS_MAX, "{peers} addresses, {ages} times");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tenth_failure_blocks_the_address() {
        let mut throttle = Throttle::default();
        let (guesser, neighbour) = (Peer(1), Peer(2));
        let second = |second: u64| Instant::ZERO + Duration::from_secs(second);
        for nth in 1..=10 {
            assert_eq!(throttle.refuses(guesser, second(nth)), None, "failure {nth}");
            assert_eq!(throttle.on_failure(guesser, second(nth)), nth == 10);
        }
        assert_eq!(throttle.refuses(guesser, second(10)), Some(CALM));
        assert_eq!(throttle.refuses(guesser, second(69)), Some(Duration::from_secs(1)));
        assert_eq!(throttle.refuses(guesser, second(70)), None);
        assert_eq!(throttle.refuses(neighbour, second(10)), None);
        assert!(!throttle.on_failure(guesser, second(70)), "it begins anew");
        assert_eq!(throttle.refuses(guesser, second(70)), None);
    }

    #[test]
    fn throttle_remembers_a_bounded_number_of_addresses() {
        let mut throttle = Throttle::default();
        let at = |nth: u128| Instant(nth as u64);
        for nth in 0..3 * PEERS_MAX as u128 {
            throttle.on_failure(Peer(nth), at(nth));
            if nth % 997 == 0 {
                throttle.check_invariants();
            }
        }
        assert_eq!(throttle.peers.len(), PEERS_MAX);
        assert!(
            throttle.peers.contains_key(&Peer(3 * PEERS_MAX as u128 - 1)) && !throttle.peers.contains_key(&Peer(0))
        );
        throttle.on_failure(Peer(7), Instant::ZERO + 2 * CALM);
        assert_eq!(throttle.peers.len(), 1, "what is long past is forgotten");
    }
}
