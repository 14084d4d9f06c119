//! Redis' commands and replies, and the rules for repeating a write.
//!
//! The crate is pure: it uses no socket, clock, thread or source of randomness. Times are arguments.
//!
//! ```text
//! Args ─▶ command::parse ─▶ Command ─▶ an Edit for each key ─▶ Edit::apply(&mut State, Context) ─▶ Reply
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`args`] | the arguments of a command |
//! | [`table`] | the commands with their flags and keys, and alternatives to missing ones |
//! | [`command`] | parsed commands, and their syntax |
//! | [`edit`], [`strings`] | the effect of commands on one key: of any type, and a string |
//! | [`transaction`] | commands on several keys that change together |
//! | [`script`] | what an interpreter of scripts has to do |
//! | [`number`], [`glob`] | numbers in values, and patterns of keys |
//! | [`retry`] | whether and when a failed write is sent again, for all protocols |
//!
//! The caller reads and writes RESP, runs Lua, and loads and stores the [`edit::State`] of each key.

pub mod args;
pub mod command;
pub mod edit;
pub mod glob;
pub mod number;
pub mod retry;
pub mod script;
pub mod strings;
pub mod table;
pub mod transaction;
