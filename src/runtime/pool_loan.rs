//! Publishes the limits of the pool for clients, which borrows the memory that a node's data doesn't use.

use std::time::Duration;

use jumpgate_core::node::SpareMemory;
use jumpgate_gateway::pool::{Limits, Pool, Purpose};
use jumpgate_types::base::Instant;

/// The memory of the program, its threads and its tables of partitions.
pub(crate) const PROGRAM_BYTES: u64 = 48 << 20;
/// The largest pool, with its loan. A larger one would only let clients wait longer before they are refused.
pub(crate) const POOL_BYTES_MAX: u64 = 4 << 30;
/// A measurement counts for at least this long, and at most twice as long. So a request doesn't shrink the loan that it uses.
const MEASURED_FOR: Duration = Duration::from_secs(3);
/// The part of the measured room that isn't lent, for what the pool doesn't count.
const UNLENT_PART: u64 = 6;
/// Deletes that raise the spare memory by this part are freed within about this time.
const FREED_PART: u64 = 8;
const FREED_WITHIN: Duration = Duration::from_millis(300);
/// Freed memory leaves at once while the process uses more than this part of its room at rest. The largest write takes a third
/// of that room on a backup that has forwarded it, so what the forwarding has left behind can't keep that write out.
const BUSY_PART: u64 = 4;
/// A refusal recalls the loans of connections if the process has less than this part of the pool's fixed size unused. With more,
/// a request finds as much room beside them as in a full node.
const CRAMPED_PART: u64 = 2;
/// Such a recall lasts long enough for the gateway to notice it.
const RECALLED_FOR: Duration = Duration::from_millis(300);

/// What the loan depends on, beside the last measurement.
#[derive(Debug, Default)]
pub(super) struct Lender {
    /// How much more the process had unused than the estimate by its data says: the most in the last period, and in this one.
    surplus_bytes: [Option<i64>; 2],
    period_ends: Instant,
    /// As of the last call.
    beside_data_bytes: u64,
    refusals: usize,
    frees_until: Instant,
    recalls_until: Instant,
    /// What the pool had granted at the last measurement, and how much the process could still grow then.
    granted_bytes: u64,
    utmost_bytes: u64,
}

/// The memory that the pool may use beyond its fixed size.
struct Loan {
    /// All that the data leaves.
    bytes: usize,
    /// The part of it that the process has room for at the moment.
    now_bytes: usize,
    /// The part of it that the copies of a dead node wouldn't need.
    lasting_bytes: usize,
}

impl Loan {
    /// The limits of `pool` with this loan. The process has room for charges of `ceiling` bytes, which is below the fixed size
    /// if its heap is fragmented.
    fn limits(&self, pool: &Pool, ceiling: usize) -> Limits {
        let own = Limits::without_loan(pool.bytes_max());
        let size = own.fixed + self.now_bytes.min(self.bytes);
        let connections = own.connections + self.lasting_bytes.min(self.bytes);
        let connected = pool.used_bytes_for(Purpose::Connection).min(connections);
        // What connections have borrowed doesn't count for the fifth, so large requests go on beside many connections.
        let for_small = size.saturating_sub(connected.saturating_sub(own.connections)) / 5;
        Limits {
            fixed: own.fixed,
            small: size,
            large: (size - for_small).min(ceiling.max(own.large_min() + connected)),
            connections,
            at_rest: own.fixed + self.bytes,
            overdraft: ceiling.min(size + own.fixed),
        }
    }
}

impl Lender {
    /// Sets the limits of `pool`. The process `is_short` if it is near the limit of its container. Returns whether freed
    /// memory should leave the process at once, because it looks like used memory until then.
    pub(super) fn lend(&mut self, now: Instant, pool: &Pool, spare: SpareMemory, is_short: bool) -> bool {
        // The estimate by the data is made for the worst case, and most processes have more room.
        // Connections are there at rest, too, but their memory is a part of the pool.
        let connection_bytes = pool.counted_connection_bytes() as u64;
        let measured = self.room_at_rest(now, spare.unused_bytes + connection_bytes, spare.beside_data_bytes);
        let whole = spare.beside_data_bytes.saturating_sub(PROGRAM_BYTES).max(measured - measured / UNLENT_PART);
        let beyond_fixed = |pool_bytes: u64| (pool_bytes.min(POOL_BYTES_MAX) as usize).saturating_sub(pool.bytes_max());
        let mut lasting_bytes = beyond_fixed(spare.after_death_bytes.saturating_sub(PROGRAM_BYTES));
        if spare.utmost_bytes == 0 {
            // Connections may hold more than they are charged. Closing some is better than being killed with all.
            lasting_bytes = lasting_bytes.min(pool.used_bytes_for(Purpose::Connection) / 5 * 2);
        }
        let resident_bytes = self.resident_grants(pool.counted_bytes() as u64, spare.utmost_bytes);
        let unused_bytes = beyond_fixed(spare.unused_bytes + resident_bytes);
        // Otherwise a stream of large requests would keep out the copy of a dead node, or a large job, for as long as it lasts.
        let now_bytes = if spare.is_needed { unused_bytes.min(lasting_bytes) } else { unused_bytes };
        let loan = Loan { bytes: beyond_fixed(whole), now_bytes, lasting_bytes };
        let ceiling = resident_bytes.saturating_add(spare.utmost_bytes).try_into().unwrap_or(usize::MAX);
        pool.set_limits(loan.limits(pool, if is_short { 0 } else { ceiling }));
        // Just below the point where the node is full, its room is only the part of the pool that is left to small requests. If
        // connections stayed then, large writes would be refused for good, because the node would never become full.
        let refusals = pool.refusals();
        if refusals != self.refusals && spare.unused_bytes < pool.bytes_max() as u64 / CRAMPED_PART {
            self.recalls_until = now + RECALLED_FOR;
        }
        pool.set_recalled(spare.is_needed || now < self.recalls_until);
        let is_busy = spare.unused_bytes + connection_bytes < measured - measured / BUSY_PART;
        self.wants_purge(now, spare.beside_data_bytes, refusals) || is_busy
    }

    /// How much of `granted_bytes` is in the measured size. A new grant is only as far as the process has grown: its owner may not
    /// have allocated it yet, and its room must not be granted a second time.
    const fn resident_grants(&mut self, granted_bytes: u64, utmost_bytes: u64) -> u64 {
        let new_bytes = granted_bytes.saturating_sub(std::mem::replace(&mut self.granted_bytes, granted_bytes));
        let grown_bytes = std::mem::replace(&mut self.utmost_bytes, utmost_bytes).saturating_sub(utmost_bytes);
        granted_bytes - new_bytes.saturating_sub(grown_bytes)
    }

    /// What the process would have unused without its requests, by recent measurements and the change of its data since.
    fn room_at_rest(&mut self, now: Instant, unused_bytes: u64, beside_data_bytes: u64) -> u64 {
        if now >= self.period_ends {
            (self.surplus_bytes, self.period_ends) = ([self.surplus_bytes[1], None], now + MEASURED_FOR);
        }
        let [before, latest] = &mut self.surplus_bytes;
        *latest = (*latest).max(Some(unused_bytes as i64 - beside_data_bytes as i64));
        beside_data_bytes.saturating_add_signed((*latest).max(*before).unwrap_or(0))
    }

    /// Whether much data was just deleted, or the pool has refused something.
    fn wants_purge(&mut self, now: Instant, beside_data_bytes: u64, refusals: usize) -> bool {
        let before = std::mem::replace(&mut self.beside_data_bytes, beside_data_bytes);
        if beside_data_bytes > before + before / FREED_PART {
            self.frees_until = now + FREED_WITHIN;
        }
        std::mem::replace(&mut self.refusals, refusals) != refusals || now < self.frees_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn the_limits_follow_the_loan_the_connections_and_the_room_of_the_process() {
        const MIB: usize = 1 << 20;
        // What connections hold, the loan at the moment and the ceiling; then the limits for small and large charges and
        // for overdrafts.
        let table = [
            ([0, 0, 999], [60, 48, 120]),
            ([0, 120, 999], [180, 144, 240]),
            ([104, 120, 999], [180, 160, 240]),
            ([0, 0, 30], [60, 30, 30]),
            ([3, 0, 0], [60, 23, 0]),
        ];
        for (given, expected) in table {
            let (pool, [connected, now_bytes, ceiling]) = (Pool::new(60 * MIB), given.map(|mib| mib * MIB));
            let _connections = pool.force(Purpose::Connection, connected);
            let limits = Loan { bytes: 120 * MIB, now_bytes, lasting_bytes: 100 * MIB }.limits(&pool, ceiling);
            assert_eq!([limits.small, limits.large, limits.overdraft].map(|bytes| bytes / MIB), expected, "{given:?}");
            assert_eq!((limits.connections, limits.at_rest), (124 * MIB, 180 * MIB));
        }
    }

    #[test]
    fn the_room_before_a_request_counts_for_some_seconds_less_the_new_data() {
        let mut lender = Lender::default();
        let measured = [(0, 70, 80), (1, 30, 80), (3, 20, 50), (5, 10, 50), (6, 10, 50), (7, 90, 50)];
        let rooms = measured.map(|(now, unused, beside_data)| lender.room_at_rest(at(now), unused, beside_data));
        assert_eq!(rooms, [70, 70, 40, 40, 20, 90]);
    }

    #[test]
    fn an_overfull_process_closes_connections_although_their_loan_would_last() {
        const MIB: usize = 1 << 20;
        let (pool, mut lender, mut spare) = (Pool::new(40 * MIB), Lender::default(), SpareMemory::default());
        (spare.beside_data_bytes, spare.after_death_bytes, spare.is_needed) = (208 << 20, 208 << 20, true);
        let mut connections = pool.charge(Purpose::Connection);
        connections.force(100 * MIB);
        let staying_mib = [1, 0].map(|utmost_bytes| {
            spare.utmost_bytes = utmost_bytes;
            lender.lend(at(0), &pool, spare, false);
            pool.counted_connection_bytes() / MIB
        });
        assert_eq!(staying_mib, [100, 16 + 40]);
    }

    #[test]
    fn connections_beyond_their_share_go_once_they_keep_large_requests_out() {
        const MIB: usize = 1 << 20;
        let (pool, mut lender, mut spare) = (Pool::new(40 * MIB), Lender::default(), SpareMemory::default());
        (spare.beside_data_bytes, spare.after_death_bytes, spare.utmost_bytes) = (148 << 20, 112 << 20, 40 << 20);
        let mut charges = [Purpose::Connection, Purpose::Request].map(|purpose| pool.charge(purpose));
        charges.iter_mut().zip([100, 15]).for_each(|(charge, mib)| charge.force(mib * MIB));
        let mut ask = |ms: u64, unused_mib: u64, asked_mib: usize| {
            let now = Instant::ZERO + Duration::from_millis(ms);
            spare.unused_bytes = unused_mib << 20;
            (0..3).for_each(|_| _ = lender.lend(now, &pool, spare, false));
            let is_granted = pool.reserve(Purpose::Request, asked_mib * MIB).is_ok();
            lender.lend(now, &pool, spare, false);
            (is_granted, pool.recalled_bytes() > 0)
        };
        assert_eq!(ask(0, 20, 1), (true, false));
        assert_eq!(ask(0, 20, 30), (false, false), "a full node would refuse that, too");
        assert_eq!(ask(1000, 5, 1), (false, true));
        assert_eq!(ask(2000, 10, 1), (true, false));
        assert_eq!(ask(3000, 10, 8), (false, true));
    }

    #[test]
    fn a_grant_counts_once_whether_or_not_it_is_allocated_yet() {
        const MIB: usize = 1 << 20;
        for is_allocated in [false, true] {
            let (pool, mut lender, mut spare) = (Pool::new(60 * MIB), Lender::default(), SpareMemory::default());
            spare.utmost_bytes = 40 << 20;
            lender.lend(at(0), &pool, spare, false);
            let _granted = pool.reserve(Purpose::Request, 24 * MIB).expect("room");
            spare.utmost_bytes -= if is_allocated { 24 << 20 } else { 0 };
            lender.lend(at(0), &pool, spare, false);
            assert_eq!([16, 17].map(|mib| pool.has_room(Purpose::Request, mib * MIB)), [true, false], "{is_allocated}");
        }
    }

    #[test]
    fn only_large_deletes_and_refusals_hurry_the_purge() {
        let mut lender = Lender { beside_data_bytes: 80, ..Lender::default() };
        let seen = [(0, 85, 0), (1, 60, 0), (2, 120, 0), (3, 120, 0), (4, 120, 1), (5, 120, 1)];
        let wanted = seen.map(|(now, bytes, refusals)| lender.wants_purge(at(now), bytes, refusals));
        assert_eq!(wanted, [false, false, true, false, true, false]);
    }
}
