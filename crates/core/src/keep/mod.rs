//! Kept files: each node writes its copies to a file when all nodes are stopped, so that a planned stop loses nothing.
//!
//! ```text
//! all nodes are told to stop ─▶ they ack nothing more ─▶ Offer and copies ─▶ a file
//! all are started again      ─▶ a file ─▶ Report ─▶ the leader has all reports ─▶ Plan ─▶ the cluster continues
//! ```
//!
//! Three rules hold:
//!
//! 1. A file is deleted only when its data, or a later state of that data, is on `min_copies` nodes. Any other file is set aside.
//! 2. No cluster is founded with less than the files hold, unless an operator was told the cost and has agreed.
//! 3. A partition that is reported to operators as complete has every acknowledged write.
//!
//! | file | has |
//! |---|---|
//! | `offer` | [`Offer`]: what a node knew about its cluster when it ended, and which copies it has; [`KeptData`], [`Report`] |
//! | `file` | [`Writer`] and [`Reader`]: the format |
//! | `folder` | [`FileName`], [`Folder`]: a node's files, and which of them a start reads |
//!
//! [`crate::recovery`] decides which copies count, and when a file is renamed or deleted. `jumpgate::server` and the
//! simulator carry that out.

mod file;
mod folder;
mod offer;

pub use file::{FORMAT, FORMAT_WITH_LEVEL, KeptError, Reader, Writer};
pub use folder::{FileName, Folder, Storage};
pub use offer::{Holders, KeptData, Offer, Report};
