//! The rows of `EVAL`, `FCALL` and their variants. `eval.rs` runs their scripts.

use jumpgate_types::base::Blob;
use jumpgate_types::redis::Reply;

use crate::flags::CommandFlags;
use crate::spec::{Handler, L1, L4, LocalCommand, NO_KEYS, Spec, local, row};

const SCRIPT: &str = "write noscript movablekeys";
const SCRIPT_READ: &str = "readonly noscript movablekeys";
const SCRIPTING: &str = "slow scripting";

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("eval", L1, -3, SCRIPT, NO_KEYS, SCRIPTING, "scripting", "2.6.0", "Runs a Lua script",
        Handler::Script),
    row("eval_ro", L1, -3, SCRIPT_READ, NO_KEYS, SCRIPTING, "scripting", "7.0.0", "Runs a Lua script that only reads",
        Handler::Script),
    row("evalsha", L1, -3, SCRIPT, NO_KEYS, SCRIPTING, "scripting", "2.6.0", "Runs a known Lua script",
        Handler::Script).flagged(CommandFlags::BY_DIGEST),
    row("evalsha_ro", L1, -3, SCRIPT_READ, NO_KEYS, SCRIPTING, "scripting", "7.0.0", "Runs a known Lua script that only reads",
        Handler::Script).flagged(CommandFlags::BY_DIGEST),
    row("fcall", L4, -3, SCRIPT, NO_KEYS, SCRIPTING, "scripting", "7.0.0", "Calls a function",
        Handler::Script).flagged(CommandFlags::CALLS_FUNCTION),
    row("fcall_ro", L4, -3, SCRIPT_READ, NO_KEYS, SCRIPTING, "scripting", "7.0.0", "Calls a function that only reads",
        Handler::Script).flagged(CommandFlags::CALLS_FUNCTION),
    row("function", L1, -2, "noscript", NO_KEYS, SCRIPTING, "scripting", "7.0.0", "Loads and lists libraries of functions",
        Handler::Connection(|args| local(LocalCommand::Function(args.iter_from(1).map(Blob::from).collect())))),
    row("script", L1, -2, "noscript", NO_KEYS, SCRIPTING, "scripting", "2.6.0", "Loads and finds Lua scripts",
        Handler::Connection(|args| local(LocalCommand::Script(args.iter_from(1).map(Blob::from).collect())))),
];

/// The reply to `TIME`.
#[must_use]
pub fn time(unix_micros: u64) -> Reply {
    Reply::List([unix_micros / 1_000_000, unix_micros % 1_000_000].map(|part| Reply::text(part.to_string())).into())
}
