//! Bytes to arguments, and replies to bytes. It knows no command and no socket.
//!
//! | | commands | replies |
//! |---|---|---|
//! | RESP2 and RESP3 | `parse` | `output` |
//! | JSON, as in Upstash's REST protocol | `json_commands` | `json_replies` |

mod json_commands;
mod json_replies;
mod output;
mod parse;

#[cfg(fuzzing)]
pub(super) use json_commands::words_in;
pub(super) use json_commands::{JsonCommand, JsonCommands};
pub(super) use json_replies::JsonReplies;
pub(super) use output::Output;
pub(super) use parse::{ARGUMENTS_MAX, OPTIONS_BYTES, Parser, ProtocolError};
