//! Hashes, lists, sets, sorted sets and streams, as values that are cheap to clone and to change.
//!
//! A collection's key has an ordinary record, its *head*. A small collection lies inside the head. In a large one, each member
//! is a *row* with an address, and the head names the rows. A write replicates the head and the rows that it has changed.
//!
//! ```text
//! in a draft   head + Rows ─▶ List, Hash, … ─▶ changed on a clone, or in place with a log ─▶ new head + RowChanges
//! in a table   Rows ◀─ RowChanges, each row with the version of its effect
//! ```
//!
//! Copies of a partition agree only on the rows. Each copy builds its own tree and its own order by score.
//!
//! | file | contents |
//! |---|---|
//! | `hash`, `list`, `set`, `sorted_set`, `stream` | the types that commands use |
//! | `expiring_fields` | the deadlines of a hash's fields |
//! | `long_string` | [`LongString`]: a string in pieces, which are rows too |
//! | `set_algebra` | [`MergedSet`]: unions, intersections and differences of large sets |
//! | `members` | finds a member of a hash, set or sorted set |
//! | `page` | [`Page`]: members from a cursor on, for HTTP |
//! | `collection` | [`Collection`]: a small or large collection, and a draft's changes to it |
//! | `head` | [`Head`]: the value of a collection's record |
//! | `rows` | [`Rows`]: members by address, with their versions and hashes |
//! | `row_changes` | [`RowChanges`]: changed rows, as they are replicated |
//! | `deadlines` | [`Deadlines`]: a table's keys by their expiry times |
//! | `tree`, `leaf`, `diff` | the copy-on-write B+tree under the rows and the deadlines |
//! | `sizes` | how large heads, leaves and nodes become |
//!
//! The crate is pure: it uses no socket, clock, thread or source of randomness.

mod collection;
mod deadlines;
mod diff;
mod expiring_fields;
mod hash;
mod head;
mod leaf;
mod list;
mod long_string;
mod members;
mod page;
mod row_changes;
mod rows;
mod set;
mod set_algebra;
mod sizes;
mod sorted_set;
mod stream;
mod tree;

#[cfg(test)]
mod tests;

pub use collection::{ChangedRows, Collection, Typed, Written};
pub use deadlines::Deadlines;
pub use hash::Hash;
pub use head::{Head, RowsHead};
pub use leaf::Item;
pub use list::{End, List};
pub use long_string::{LongString, StringRef, StringSink};
pub use page::Page;
pub use row_changes::RowChanges;
pub use rows::{Row, RowEdit, RowHash, Rows, RowsPlace, Stamp};
pub use set::Set;
pub use set_algebra::{LargeSet, MergedSet};
#[cfg(any(test, feature = "sim"))]
pub use sizes::with_tiny_trees;
pub use sorted_set::SortedSet;
pub use stream::{Consumer, Group, NameHash, Pending, Stream, StreamEntry, StreamId, StreamState};
