//! The invariants that the simulator checks after every input. The checks see all nodes at once, and remember the whole
//! run.
//!
//! | part | checks |
//! |---|---|
//! | `collections` | that heads and rows fit together |
//! | `consensus` | leaders, votes, entries and memberships of every log |
//! | `data` | how far each partition is committed, and which copies must have it |
//! | `readers` | that two nodes never answer reads at the same time |
//! | `transactions` | that no atomic batch is half done |

mod collections;
mod consensus;
mod data;
mod readers;
mod transactions;

pub(super) use collections::{collection, long_string, rows_of};
pub(super) use consensus::Consensus;
pub(super) use data::{Data, may_hold, replica};
pub(super) use readers::Readers;
