//! The journal: what a node appends to its disk while it runs, so that the death of all nodes loses only a second.
//!
//! ```text
//! a file:   Head  Life  State │ Begin p  Records p  Effect p  Commit p  Records p  Whole p │ Effect p  Commit p │ Mark …
//!                             └───────────────────── an image of p ────────────────────────┴─ it goes on
//! ```
//!
//! An *image* is one in-sync copy: a scan of its table and the effects that were committed meanwhile, in the order of the
//! shard. Once it is whole, it is the partition at one point of its history, and stays so with each further commit. A *mark*
//! says that some images have every write that was acknowledged before some moment. A rewrite makes new images in a new file,
//! while the old ones go on in theirs, so each file can be read alone.
//!
//! The exception is the first file of a cluster that was founded from files. Until their new images are whole, its copies
//! *continue* those from which they were loaded.
//!
//! The three rules of [kept files](crate::keep) hold, and a planned stop writes such a file. Besides:
//!
//! 1. An image is given up only when a later one is on a disk.
//! 2. A cluster is founded by itself only if it lacks no more than [`LOST_MS_MAX`] of any partition.
//!
//! | file | has |
//! |---|---|
//! | `file` | the format |
//! | `disk` | [`Disk`], [`Shards`]: what the journal needs of its process |
//! | `briefing` | [`Briefing`], [`DiskReport`]: what it and the control core tell each other |
//! | `writer` | [`Journal`]: images, marks, syncs, rewrites, and a disk in trouble |
//! | `survey` | which images a node's files have |
//! | `load` | [`load`]: the best copy of each partition, from these and the kept file |
//! | `report` | [`JournalReport`]: what a founder says about them |
//! | `plan` | [`choose`]: which copies a cluster is founded with, and up to when they are complete |
//! | `event` | [`JournalEvent`]: what operators are told about journals |

mod briefing;
mod disk;
mod event;
mod file;
mod load;
mod plan;
mod report;
mod survey;
mod writer;

pub use briefing::{Briefing, DiskReport, Fate, RecordedState};
pub use disk::{Copies, Disk, Listing, Shards};
pub use event::JournalEvent;
pub(crate) use event::{describe_cost, describe_doubt};
pub use file::{FORMAT, Flaw};
pub use load::{Files, Loaded, load};
pub use plan::{Cost, LOST_MS_MAX, Outcome, choose};
pub use report::{HeldCopy, Holdings, JournalReport, Moment};
pub use writer::{Journal, JournalOptions};
