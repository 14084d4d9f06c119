//! Which copy continues a partition. These decisions are pure functions of what nodes report about their copies.
//!
//! **A partition continues by itself if one of its copies is *current*:** it belongs to a node of the partition's
//! [last set](crate::control::LastSets), and is no older than that node's entry into the set. So it has every write
//! that `WAITAOF` has confirmed. The partition then takes the best copy: a whole one before a partial one, one of the
//! present history before one with abandoned writes, and then the longest. A founding chooses among the copies of all
//! founders, and a running cluster among those that its nodes have loaded.
//!
//! Without a current copy, a partition waits for its holders, until an operator or the setting `accept_loss_up_to`
//! accepts the loss. It doesn't wait if a founding has the files of all nodes, and they show that none has a newer copy.
//!
//! | file | decides | when |
//! |---|---|---|
//! | `currency` | whether one copy is current, and how it ranks | for all decisions with journals |
//! | `from_kept_files` | [`Choice`], [`Plan`]: the copies that were in sync at the stop | at a founding after a planned stop |
//! | `from_journals` | [`choose`]: whose files count, and the best copy of each partition | at a founding with journals |
//! | `revival_choice` | the copy of one partition, or what it waits for | in a running cluster |
//!
//! Before that, each node picks its own best copy from its files: see [`crate::journal::load`].

mod currency;
mod from_journals;
mod from_kept_files;
mod revival_choice;
#[cfg(test)]
mod tests;

pub(crate) use currency::Judge;
pub(crate) use from_journals::readable_copies;
pub use from_journals::{Cost, Outcome, Witnesses, choose};
pub use from_kept_files::{Choice, Plan};
pub(crate) use revival_choice::{Candidates, ChosenCopy, Verdict};
