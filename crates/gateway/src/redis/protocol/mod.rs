//! RESP2 and RESP3: bytes to arguments (`parse`), and replies to bytes (`output`). It knows no command and no socket.

mod output;
mod parse;

pub(super) use output::Output;
pub(super) use parse::{ARGUMENTS_MAX, OPTIONS_BYTES, Parser, ProtocolError};
