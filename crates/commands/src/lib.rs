//! Redis' commands: their syntax, and their effect on a draft.
//!
//! The crate is pure: it uses no socket, clock, thread or source of randomness. Times are arguments.
//!
//! ```text
//! at the gateway   Args ─▶ command::parse ─▶ a Lane of jumpgate-requests ─▶ Run
//! at the primary   Run ─▶ run::execute ─▶ the handler in each command's row ─▶ Draft ─▶ changes and replies
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`args`], [`command`] | the arguments of a command, and the command as a gateway sees it |
//! | [`table`], [`flags`] | what a row says, all rows by name, and alternatives to missing commands |
//! | [`strings`], [`streams`], [`keys`], [`keyspace`], [`scripting`], [`connection`] | the families, each with its rows and their handlers |
//! | [`bitmaps`], [`hyperloglog`], [`lcs`] | further families on strings |
//! | [`hashes`], [`lists`], [`sets`], [`sorted_sets`], [`sort`] | the families on collections |
//! | `members`, `indices`, `multi_pop` | what several of these share |
//! | `geo` | places in sorted sets |
//! | `object` | `OBJECT` and `MEMORY` |
//! | `dump` | `DUMP` and `RESTORE` |
//! | [`edit`], [`events`] | the effect of a command on one key, and its name in notifications |
//! | [`run`], [`draft`], [`source`] | the steps of a run, their changes, and the data under these |
//! | [`packed`] | the changes of a run with very many of them |
//! | [`script`], [`loaded_scripts`] | what an interpreter has to do, and what `SCRIPT LOAD` has loaded |
//! | [`functions`] | the libraries of `FUNCTION LOAD` |
//! | [`tracking`] | which clients have cached which keys |
//! | [`pubsub`], [`topics`] | the commands of publish and subscribe; which channels and patterns a message is for |
//! | [`blocking`] | commands that wait, and the jobs that they hold |
//! | [`internal`] | the commands that only gateways send: pages of collections, and restoring or merging one |
//! | [`level`] | refuses commands that the cluster's level lacks |
//! | [`number`], [`double`], [`glob`] | numbers in values, scores, and patterns of keys |
//!
//! To add a command, add its row and its handler to the file of its family. Its level is the first that no
//! release has yet.

pub mod args;
pub mod bitmaps;
pub mod blocking;
pub mod command;
pub mod connection;
pub mod double;
pub mod draft;
mod dump;
pub mod edit;
pub mod events;
pub mod flags;
pub mod functions;
mod geo;
pub mod glob;
pub mod hashes;
pub mod hyperloglog;
mod indices;
pub mod internal;
pub mod keys;
pub mod keyspace;
pub mod lcs;
pub mod level;
pub mod lists;
pub mod loaded_scripts;
mod members;
mod multi_pop;
pub mod number;
mod object;
pub mod packed;
pub mod pubsub;
pub mod run;
pub mod script;
pub mod scripting;
pub mod sets;
pub mod sort;
pub mod sorted_sets;
pub mod source;
pub mod streams;
pub mod strings;
pub mod table;
pub mod topics;
pub mod tracking;

#[cfg(test)]
mod testing;
