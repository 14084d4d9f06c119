//! Lends the pool for clients the memory that a node's data doesn't use.

use jumpgate_core::node::SpareMemory;
use jumpgate_gateway::pool::{Loan, Pool};

/// The memory of the program, its threads and its tables of partitions.
pub(crate) const PROGRAM_BYTES: u64 = 48 << 20;
/// The largest pool, with its loan. A larger one would only let clients wait longer before they are refused.
pub(crate) const POOL_BYTES_MAX: u64 = 4 << 30;

pub(super) fn lend(pool: &Pool, spare: SpareMemory) {
    let beyond_fixed = |pool_bytes: u64| (pool_bytes.min(POOL_BYTES_MAX) as usize).saturating_sub(pool.bytes_max());
    pool.set_loan(Loan {
        bytes: beyond_fixed(spare.beside_data_bytes.saturating_sub(PROGRAM_BYTES)),
        now_bytes: beyond_fixed(spare.unused_bytes + pool.used_bytes() as u64),
        lasting_bytes: beyond_fixed(spare.after_death_bytes.saturating_sub(PROGRAM_BYTES)),
    });
    pool.set_recalled(spare.is_needed);
}
