//! Runs Lua 5.1 as Redis 7 does: with its libraries, conversions and errors, and without files, other programs or
//! compiled chunks.
//!
//! A [`LuaInterpreter`] keeps its Lua state and the compiled scripts between runs. A script can leave nothing behind, and
//! can't outlast its limits for time and memory. A [`ShortLua`] does the same within a budget that suits a shard's lock.
//!
//! | file | job |
//! |---|---|
//! | `interpreter.rs` | compiles, caches and runs scripts |
//! | `sandbox.rs` | hides the globals and the libraries behind views |
//! | `meter.rs` | counts time, steps and memory |
//! | `run.rs` | the settings that a script can change |
//! | `reply.rs` | converts between replies and Lua's values |
//! | `pattern.rs` | searches for Lua's patterns |
//! | `library/` | the functions that scripts call |
//! | `vm/` | a safe interface to Lua's C API |

mod interpreter;
mod library;
mod meter;
mod pattern;
mod reply;
mod run;
mod sandbox;
#[cfg(test)]
mod tests;
mod vm;

pub use self::interpreter::{LuaInterpreter, ShortLua};
pub use self::library::digest;
pub use self::meter::{MemorySource, TimeSource};
