//! The journal: what a node appends to its disk while it runs, so that the death of all nodes loses only a second or two.
//!
//! **Which journal counts** after all nodes have died is decided in two steps. Each node picks its best copy of each
//! partition from its own files: [`load`]. The first leader then picks among the nodes, and decides whether an operator
//! must agree: [`crate::recovery::copies`].
//!
//! ```text
//! a file:  Head Life State │ Begin p  Records p  Effect p  Commit p  Whole p │ Effect p  Commit p │ Checkpoint …
//!                          └─────────── a snapshot of partition p ───────────┴─── later writes ───┘
//! ```
//!
//! - A *snapshot* (outside of this module a *journal snapshot*; Raft's snapshots are unrelated) records one in-sync
//!   copy: a scan of its table, and the effects that were committed meanwhile, in the shard's order. When the scan has
//!   ended, the snapshot is *whole*: it is the partition at one point of its history. Each further commit extends it.
//! - A *checkpoint* says that the snapshots it names have every write that was acknowledged before some moment.
//! - A *rewrite* makes new snapshots in a new file. The old file still gets changes, so each file can be read alone.
//!   The exception is the first file of a cluster that was founded from files: until its new snapshots are whole, it
//!   *continues* the loaded copies, and has only their changes.
//! - Each founding makes a cluster with a new id. A cluster's *lineage* is that cluster and those it was founded from.
//! - Files are *suspect* if they may hold data that the cluster has given up. They are set aside, not deleted.
//!
//! The three rules of [kept files](crate::keep) hold, and a planned stop writes a kept file. Besides:
//!
//! 1. A node gives up a snapshot only when a later snapshot of that partition is on a disk.
//! 2. Without an operator, a partition continues only with a [current](crate::control::LastSets) copy, or with a better one.
//! 3. A file whose sync has failed gets no further byte, and a start builds only on what the disk has of it.
//!
//! | file | has |
//! |---|---|
//! | `file` | the format |
//! | `disk` | [`Disk`], [`Shards`]: what the journal needs from its process |
//! | `briefing` | [`Briefing`], [`DiskReport`]: what the journal and the control core tell each other |
//! | `writer` | [`Journal`]: writes snapshots and checkpoints, syncs, rewrites, and retries after a disk error |
//! | `promise_file` | the file that shows that the journal wasn't behind, and has the cluster's promise |
//! | `survey` | the first pass over a file, which finds its snapshots |
//! | `replay` | the second pass, which builds the tables |
//! | `search` | a node's best copy of one partition; loading it while the node runs |
//! | `load` | [`load`]: a node's best copy of each partition, from its journal and its kept file |
//! | `reach` | [`Reach`]: how far a node's files go, without loading them |
//! | `report` | [`JournalReport`]: what a node tells the first leader about those copies |
//! | `tests` | tables of cases for the loader and the writer |
//!
//! [`crate::recovery`] decides when the files that a node has loaded are deleted or set aside.

mod briefing;
mod disk;
mod file;
mod load;
mod promise_file;
mod reach;
mod replay;
mod report;
mod search;
mod survey;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

pub(crate) use briefing::Wanted;
pub use briefing::{Briefing, DiskReport, Fate, Finding, RecordedRun, Search};
pub use disk::{Copies, DefragmentingPass, Disk, Listing, Shards};
pub use file::{FORMAT, Flaw};
pub(crate) use load::VERSION_LEAP_MICROS;
pub use load::{Files, Loaded, Survivor, has_recorded_cluster, load, load_survivor};
pub use reach::Reach;
pub use report::{
    Evidence, Holdings, JournalReport, LOST_MS_MAX, LoadedCopy, Moment, Provenance, RecordedState, Spare,
};
pub use writer::{Journal, JournalOptions};
