//! Recovery: how a cluster begins, and how its data survives when nodes end.
//!
//! No vote and no control log is on disk. So a cluster is *founded* at its first start, and again, with a new id,
//! whenever most of its nodes have ended. Its data comes from [kept files](crate::keep), which nodes write at a planned
//! stop, from [journals](crate::journal), and from the memory of nodes that have survived. `docs/internals/recovery.md`
//! has all rules. It calls a founding a *bootstrap*, a kept file a *shutdown snapshot*, and a promise a *quorum
//! record*.
//!
//! ```text
//! start ─▶ loads its files ─┬─ a cluster runs ─▶ joins it ─────────────────────────┬─▶ serves ─▶ deletes the files,
//!              ▲            └─ none runs ─▶ founds one ─▶ the leader picks copies ─┘     │       or sets them aside
//!              └────────────── starts over, if the cluster has lost its majority ◀───────┘
//! ```
//!
//! # Three questions
//!
//! **What prevents two clusters?** A founding needs a process without a cluster in *every* slot, so no node is left
//! that could run another one. With journals, a majority is enough if its disks hold
//! [promises](crate::control::Promise): these fix who may vote, so any two majorities share a node, and that node is in
//! one cluster at a time. The founders first wait until the leases of the old cluster have ended. A founding may also
//! leave out the slots that an operator declares missing, and those that its files name as no members. See
//! [`founding`].
//!
//! **Which copy continues a partition?** The best one that is there, if some copy is known to have every confirmed
//! write, or if no node can have a newer one. Otherwise the partition waits for its nodes, until someone accepts the
//! loss. See [`copies`].
//!
//! **When is a file deleted?** When the cluster continues with its data, `min_copies` nodes have that data, the
//! other nodes are too few to found the old cluster again, and, with a journal, a later snapshot is on a disk. A file
//! with data that the cluster may lack is set aside instead, and only an operator deletes it. See `retention`.
//!
//! # The machine
//!
//! `Recovery` is pure. The control core gives it messages, loaded files and disk reports, and lends it `Facts` about
//! the node. It answers with `Action`s. Its parts know of each other only what it passes to them.
//!
//! | file | has |
//! |---|---|
//! | `machine` | `Recovery`: all inputs, and the order of its steps |
//! | `facts`, `message` | what goes in: the state of the node, and messages from other nodes |
//! | `action`, `host_action` | what comes out: actions for the control core, and orders for the process |
//! | **one cluster** | |
//! | `founding` | how processes agree on a cluster, and what its first leader proposes |
//! | `majority` | founding without absent nodes, by a majority that holds promises |
//! | `start_over` | when a survivor gives up a cluster that can't serve again |
//! | `succession` | for which other cluster a process gives up its data, and what operators are told about the rest |
//! | `peers` | what other processes have announced lately |
//! | **copies** | |
//! | `copies` | which copy continues a partition, at a founding and later |
//! | `waiting_partitions` | revivals: how a running cluster finds copies for partitions without a primary |
//! | `degraded_reads` | reads from loaded copies while there is no majority |
//! | **files** | |
//! | `retention` | when loaded files are deleted or set aside |
//! | `disks` | how far each journal is, and so which writes outlast a power cut; checkpoints on demand |
//! | `recorded_state` | what a node's files record about its cluster |
//! | **operators** | |
//! | `founding_wait` | what a process waits for before it has a cluster |
//! | `outage`, `journal_event` | what the log says about outages and journals |
//!
//! Not here: the formats, and the code that writes and loads them ([`crate::keep`], [`crate::journal`]); what the
//! control log records ([`crate::control`]); and `unsafe-recover`, which keeps the cluster and begins a new generation
//! of it (`node/member/recovery.rs`).

mod action;
pub mod copies;
mod degraded_reads;
mod disks;
mod facts;
pub mod founding;
mod founding_wait;
mod host_action;
mod journal_event;
mod machine;
mod majority;
mod message;
mod outage;
mod peers;
mod recorded_state;
mod retention;
mod start_over;
mod succession;
mod waiting_partitions;

pub(crate) use action::{Action, Event};
pub use degraded_reads::Readers;
pub use disks::Confirmations;
pub(crate) use facts::{Facts, Liveness, MemberFacts, Phase, ViewFacts};
pub use host_action::{Ending, HostAction};
pub use journal_event::JournalEvent;
pub(crate) use machine::Recovery;
pub use message::{DiskNote, FolderNote, JournalNote, SetAside, SpareReport};
pub(crate) use message::{Message, Pulse};
pub(crate) use recorded_state::commands_after;
