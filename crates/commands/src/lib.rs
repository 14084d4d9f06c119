//! Redis' commands: their syntax, and their effect on a draft.
//!
//! The crate is pure: it uses no socket, clock, thread or source of randomness. Times are arguments.
//!
//! ```text
//! at the gateway   Args ─▶ command::parse ─▶ a Lane of jumpgate-requests ─▶ Run
//! at the primary   Run ─▶ run::execute ─▶ the handler in each command's row ─▶ Draft ─▶ changes and replies
//! ```
//!
//! The modules form layers, and no two import each other. From the top:
//!
//! | layer | module | contents |
//! |---|---|---|
//! | entry points | [`command`] | a command as a gateway sees it |
//! | | [`run`], `eval`, [`follow`] | execute the steps of a run, a script, and the commands of a Redis that a database follows |
//! | the list | [`table`] | all rows by name, and alternatives to missing commands |
//! | families: rows and handlers | [`strings`], [`bitmaps`], [`hyperloglog`], [`lcs`] | commands on strings |
//! | | [`hashes`], [`lists`], [`sets`], [`sorted_sets`], [`streams`], [`sort`], `geo` | commands on collections |
//! | | [`keys`], [`keyspace`], `object`, `dump` | commands on keys of any type |
//! | | [`connection`], [`pubsub`], [`scripting`] | commands on the connection; publish and subscribe; scripts |
//! | | [`blocking`] | commands that wait, and the jobs that they hold |
//! | | [`internal`], [`tracking`] | commands that only nodes send: pages, restores and merges; which clients cache which keys |
//! | | [`loaded_scripts`], [`functions`] | what `SCRIPT LOAD` and `FUNCTION LOAD` have stored |
//! | shared by families | `dispatch` | executes one command by its row's handler |
//! | | `members`, `indices`, `multi_pop` | code for several types of collections |
//! | a row | `spec`, [`flags`], [`level`] | the types of a row; refusing commands that the cluster's level lacks |
//! | changes | [`draft`], [`source`] | the changes of a run, and the data under them |
//! | | [`edit`], [`events`] | the effect of a command on one key, and its name in notifications |
//! | | [`packed`] | the encoding of a run with very many changes |
//! | basics | [`args`], [`script`] | a command's arguments; the interface of a script's interpreter |
//! | | [`renames`] | the names that `rename-command` has given and taken |
//! | | [`number`], [`double`], [`glob`], [`topics`] | numbers in values, scores, patterns of keys, and of channels |
//!
//! To add a command, add its row and its handler to the file of its family. Its level is the first that no
//! release has yet.

pub mod args;
pub mod bitmaps;
pub mod blocking;
pub mod command;
pub mod connection;
mod dispatch;
pub mod double;
pub mod draft;
mod dump;
pub mod edit;
mod eval;
pub mod events;
pub mod flags;
pub mod follow;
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
pub mod renames;
pub mod run;
pub mod script;
pub mod scripting;
pub mod sets;
pub mod sort;
pub mod sorted_sets;
pub mod source;
mod spec;
pub mod streams;
pub mod strings;
pub mod table;
pub mod topics;
pub mod tracking;

#[cfg(test)]
mod testing;
