//! Read leases: how long a node may answer reads of the partitions that it leads.
//!
//! Writes need no lease: epochs and acks protect them. A lease counts from the moment of the request, on the holder's
//! clock, so no two clocks are compared:
//!
//! ```text
//! holder   t0 ──LeaseRequest{t0}──▶ leader, at r        t0 ≤ r in real time
//! holder   ◀──LeaseGrant{t0, valid}──                   holder serves until t0 + valid ≤ r + valid
//! leader   replaces no primary before r + valid (with drift), and grants only if
//!          r + valid ≤ quorum contact + E: another leader is elected only after all leases have ended
//! ```
//!
//! E is the election timeout. The *quorum contact* is the send time of the leader's latest heartbeats that a majority
//! has acknowledged. That majority votes for no other node for E.
//!
//! See Gray and Cheriton, "Leases", 1989, and Ongaro's dissertation, section 6.4.1. Pegasus, too, grants leases through
//! a leader.

use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Instant, LogIndex, NodeId, Slot, Timing};

/// How far a clock may drift, in parts per thousand.
const DRIFT_PER_MILLE: u32 = 1;

/// Asks the leader for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LeaseRequest {
    /// The holder's clock at the request, in nanoseconds. The grant repeats it.
    pub asked_at: u64,
}

/// Grants a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LeaseGrant {
    /// The holder's clock at the request.
    pub asked_at: u64,
    /// How long the lease lasts from `asked_at`.
    pub valid: Duration,
    /// The holder may use the lease only after it has applied this entry, which last declared it up or took a partition
    /// from it.
    pub since: LogIndex,
}

/// The leader's side of all leases.
#[derive(Clone, Debug, Default)]
pub struct LeaseGranter {
    asked: Vec<Option<PendingRequest>>,
    ends: Vec<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct PendingRequest {
    node: NodeId,
    asked_at: u64,
    received_at: Instant,
}

impl LeaseGranter {
    /// Notes a request. The answer goes out with the next heartbeat to that node.
    pub fn handle_request(&mut self, now: Instant, from: NodeId, request: LeaseRequest) {
        let slot = from.slot.index();
        if self.asked.len() <= slot {
            self.asked.resize(slot + 1, None);
        }
        self.asked[slot] = Some(PendingRequest { node: from, asked_at: request.asked_at, received_at: now });
    }

    /// The grant for `to`, if it has asked for a lease and the quorum's promise leaves time for one. A quorum has heard
    /// the leader at `contact` or later.
    pub fn grant(&mut self, to: NodeId, contact: Instant, timing: &Timing, since: LogIndex) -> Option<LeaseGrant> {
        let asked = self.asked.get_mut(to.slot.index())?.take_if(|asked| asked.node == to)?;
        // The quorum elects no other leader before contact + E, on clocks that may run fast.
        let promised_until = contact + shortened(timing.election);
        let valid = shortened(timing.lease).min(promised_until.since(asked.received_at));
        if valid.is_zero() {
            return None;
        }
        if self.ends.len() <= to.slot.index() {
            self.ends.resize(to.slot.index() + 1, Instant::ZERO);
        }
        let end = &mut self.ends[to.slot.index()];
        *end = (*end).max(asked.received_at + lengthened(valid));
        Some(LeaseGrant { asked_at: asked.asked_at, valid, since })
    }

    /// When all leases of `slot` have certainly ended.
    #[must_use]
    pub fn ends_at(&self, slot: Slot) -> Instant {
        self.ends.get(slot.index()).copied().unwrap_or(Instant::ZERO)
    }

    /// When all leases have certainly ended.
    #[must_use]
    pub fn all_end_at(&self) -> Instant {
        self.ends.iter().copied().max().unwrap_or(Instant::ZERO)
    }

    /// Forgets all requests and grants. The leases of an earlier term have ended before a new leader is elected.
    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

/// The holder's side: until when this node may answer reads.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaseHolder {
    until: Instant,
    since: LogIndex,
    /// The end of the previous usable lease. It applies until this node has applied the entry `since`.
    counted: Instant,
}

impl LeaseHolder {
    /// A request for a lease that begins now.
    #[must_use]
    pub const fn request(now: Instant) -> LeaseRequest {
        LeaseRequest { asked_at: now.0 }
    }

    /// Takes a grant. This node has applied the log through `applied`. If it may not use the new lease yet, it uses the
    /// previous one until that ends. A grant for a request from the future is ignored.
    pub fn handle_grant(&mut self, now: Instant, applied: LogIndex, grant: LeaseGrant) {
        if grant.asked_at > now.0 {
            return;
        }
        let from = if is_enforced(Rule::LeaseCountsFromRequest) { Instant(grant.asked_at) } else { now };
        let until = from + grant.valid;
        if until > self.until {
            self.counted = self.until(applied);
            self.until = until;
            self.since = grant.since;
        }
    }

    /// Extends the leader's own lease from its quorum `contact`. The lease ends before another leader can be elected.
    pub fn handle_own_contact(&mut self, contact: Instant, timing: &Timing) {
        self.until = self.until.max(contact + shortened(timing.lease));
        self.since = LogIndex::ZERO;
    }

    /// When the newest lease ends, even if this node may not use it yet.
    #[must_use]
    pub const fn ends_at(&self) -> Instant {
        self.until
    }

    /// Until when this node may answer reads, after applying the log through `applied`. [`Instant::ZERO`] means never.
    #[must_use]
    pub fn until(&self, applied: LogIndex) -> Instant {
        if applied >= self.since { self.until } else { self.counted }
    }
}

/// `duration`, less a margin for clocks that drift: for a time that must certainly not have ended yet on another node.
fn shortened(duration: Duration) -> Duration {
    duration * (1000 - 2 * DRIFT_PER_MILLE) / 1000
}

/// `duration`, plus a margin for clocks that drift: for a time that must certainly have ended on another node.
fn lengthened(duration: Duration) -> Duration {
    duration * (1000 + 3 * DRIFT_PER_MILLE) / 1000
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Incarnation;

    use super::*;

    const MS: u64 = 1_000_000;

    fn holder() -> NodeId {
        NodeId::new(Slot(1), Incarnation(7))
    }

    #[test]
    fn a_lease_counts_from_the_request_and_ends_with_the_leaders_contact() {
        let timing = Timing::default();
        let mut granter = LeaseGranter::default();
        granter.handle_request(Instant(1000 * MS), holder(), LeaseRequest { asked_at: 5 });
        // The quorum was last heard 60 ms before the request, so 40 ms of its promise are left, minus the drift.
        let grant = granter.grant(holder(), Instant(940 * MS), &timing, LogIndex(3)).expect("some time is left");
        assert!(
            grant.valid < Duration::from_millis(40) && grant.valid > Duration::from_millis(39),
            "{:?}",
            grant.valid
        );
        assert!(granter.ends_at(Slot(1)) > Instant(1000 * MS) + grant.valid);
        assert_eq!(
            granter.grant(holder(), Instant(940 * MS), &timing, LogIndex(3)),
            None,
            "one grant for each request"
        );

        let mut lease = LeaseHolder::default();
        lease.handle_grant(Instant(MS), LogIndex(2), grant);
        assert_eq!(lease.until(LogIndex(3)), Instant(5) + grant.valid);
        assert_eq!(lease.until(LogIndex(2)), Instant::ZERO, "its table is from before its roles");
    }

    #[test]
    fn the_previous_lease_is_used_until_the_entry_of_the_next_one_is_applied() {
        let mut lease = LeaseHolder::default();
        let grant = |asked_at, since| LeaseGrant {
            asked_at: asked_at * MS,
            valid: Duration::from_millis(80),
            since: LogIndex(since),
        };
        lease.handle_grant(Instant(21 * MS), LogIndex(3), grant(20, 3));
        lease.handle_grant(Instant(41 * MS), LogIndex(3), grant(40, 7));
        lease.handle_grant(Instant(61 * MS), LogIndex(3), grant(60, 8));
        assert_eq!(lease.until(LogIndex(3)), Instant(100 * MS), "the first lease runs to its end");
        assert_eq!(lease.until(LogIndex(7)), Instant(100 * MS), "the second lease was replaced before it counted");
        assert_eq!(lease.until(LogIndex(8)), Instant(140 * MS));
    }

    #[test]
    fn a_leader_without_recent_contact_grants_nothing() {
        let mut granter = LeaseGranter::default();
        granter.handle_request(Instant(1000 * MS), holder(), LeaseRequest { asked_at: 5 });
        assert_eq!(granter.grant(holder(), Instant(880 * MS), &Timing::default(), LogIndex(3)), None);
    }

    #[test]
    fn a_grant_for_another_incarnation_or_a_future_request_is_ignored() {
        let mut granter = LeaseGranter::default();
        granter.handle_request(Instant(10), holder(), LeaseRequest { asked_at: 5 });
        let reborn = NodeId::new(Slot(1), Incarnation(8));
        assert_eq!(granter.grant(reborn, Instant(10), &Timing::default(), LogIndex(3)), None);
        let mut lease = LeaseHolder::default();
        let grant = LeaseGrant { asked_at: 99, valid: Duration::from_secs(1), since: LogIndex::ZERO };
        lease.handle_grant(Instant(98), LogIndex(9), grant);
        assert_eq!(lease.until(LogIndex(9)), Instant::ZERO);
    }
}
