//! What an interpreter of scripts has to do. The crate `jumpgate-lua` has the real one, and the simulator has its own.

use std::time::Duration;

use jumpgate_types::api::cause::{self, ReplyCause};
pub use jumpgate_types::redis::Digest;
use jumpgate_types::redis::{ErrorCode, Failure, Protocol, Reply, Words};

/// Runs scripts, one at a time.
pub trait Interpreter {
    /// Runs a script to its end, and returns its result. That may be an error which the script has *returned*.
    ///
    /// # Errors
    /// If the script has failed. The caller drops its changes.
    fn run(&mut self, call: &ScriptCall<'_>, host: &mut dyn Host) -> Result<Reply, ScriptError>;
}

/// Executes the commands of a script.
pub trait Host {
    /// The reply to a command of `redis.call` or `redis.pcall`. It may be an error.
    ///
    /// # Errors
    /// If the script must end at once. It can't catch that.
    fn call(&mut self, words: Words) -> Result<Reply, Halted>;

    /// Whether the client's token allows a command, for `redis.acl_check_cmd`; `None` if there is no such command. The
    /// default is for hosts that know no tokens.
    fn permits(&mut self, _words: &Words) -> Option<bool> {
        Some(true)
    }

    /// The time after which a script that begins now must end, even if its own limit is longer.
    fn time_left(&self) -> Duration {
        Duration::MAX
    }
}

/// The host ends a script, and knows why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Halted;

/// One call of a script.
#[derive(Clone, Copy, Debug)]
pub struct ScriptCall<'a> {
    /// The script, with its first line of flags if it has one.
    pub text: &'a [u8],
    /// Identifies the text, so that it is compiled once.
    pub digest: &'a Digest,
    /// If the script is a library, the function to call. It gets the keys and the arguments.
    pub function: Option<&'a [u8]>,
    /// `KEYS`
    pub keys: &'a [&'a [u8]],
    /// `ARGV`
    pub arguments: &'a [&'a [u8]],
    /// The client's protocol. Some results are converted differently for RESP3.
    pub protocol: Protocol,
    /// Whether it is an error to read an unknown global variable, or to change one, as in Redis 7.
    pub has_strict_globals: bool,
    /// The memory that the script may use for its values, and again for its result or one command.
    pub memory_bytes_max: usize,
}

/// Why a script has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScriptError {
    /// It doesn't compile, has raised an error, or is out of time. This is the client's answer.
    Failed(Failure),
    /// It needs more than [`ScriptCall::memory_bytes_max`]. It can't catch that.
    OutOfMemory,
    /// The host has ended it.
    Halted,
}

/// The error of a script that doesn't compile.
#[must_use]
pub fn compile_failure(message: &str) -> Failure {
    Failure::generic(cause::script_not_compiled(message))
}

/// What a reply tells about the script of its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScriptOutcome {
    /// The script has ended, with a result or an error.
    Ended,
    /// The script doesn't compile.
    NotCompiled,
    /// The reply tells nothing about the script, because the cluster has failed.
    Unknown,
}

impl ScriptOutcome {
    /// Reads the reply of a primary of any release.
    #[must_use]
    pub fn of(reply: &Reply) -> Self {
        match reply {
            Reply::Error(failure) if matches!(failure.code, ErrorCode::Unavailable | ErrorCode::Unknown) => {
                Self::Unknown
            }
            Reply::Error(failure) if ReplyCause::of(failure) == Some(ReplyCause::ScriptNotCompiled) => {
                Self::NotCompiled
            }
            _ => Self::Ended,
        }
    }
}

/// What the first line of a script declares: `#!lua flags=no-writes,allow-oom`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// It may only read.
    pub no_writes: bool,
    /// It may write although the memory is full.
    pub allow_oom: bool,
    /// It refuses to run in a cluster.
    pub no_cluster: bool,
    /// It has Upstash's flag for locking only its own keys. That changes nothing here, but earlier releases refuse it.
    pub allow_key_locking: bool,
}

impl Flags {
    /// The flags of a script. Without a first line that begins with `#!`, none is set.
    ///
    /// # Errors
    /// If that line is invalid.
    pub fn of(text: &[u8]) -> Result<Self, Failure> {
        let mut flags = Self::default();
        if !text.starts_with(b"#!") {
            return Ok(flags);
        }
        let end = text.iter().position(|byte| *byte == b'\n');
        let line = String::from_utf8_lossy(&text[..end.ok_or_else(|| Failure::generic("Invalid script shebang"))?]);
        let unknown = |what: &str, word: &str| Failure::generic(format!("{what}: {word:.128}"));
        let mut parts = line.split_ascii_whitespace();
        if let Some(engine) = parts.next().filter(|engine| *engine != "#!lua") {
            return Err(unknown("Unexpected engine in script shebang", engine));
        }
        for part in parts {
            let names = part.strip_prefix("flags=").ok_or_else(|| unknown("Unknown lua shebang option", part))?;
            for name in names.split(',').filter(|_| !names.is_empty()) {
                match name {
                    "no-writes" => flags.no_writes = true,
                    "allow-oom" => flags.allow_oom = true,
                    "no-cluster" => flags.no_cluster = true,
                    "allow-key-locking" => flags.allow_key_locking = true,
                    // Scripts never run on a stale copy, and may use all keys of their partition anyway.
                    "allow-stale" | "allow-cross-slot-keys" => {}
                    _ => return Err(unknown("Unexpected flag in script shebang", name)),
                }
            }
        }
        Ok(flags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_tells_whether_its_script_has_ended() {
        let outcome = |failure: Failure| ScriptOutcome::of(&failure.into());
        assert_eq!(compile_failure("x").detail, "Error compiling script (new function): x");
        assert_eq!(outcome(compile_failure("x")), ScriptOutcome::NotCompiled);
        assert_eq!(outcome(Failure::syntax()), ScriptOutcome::Ended);
        assert_eq!(outcome(Failure::new(ErrorCode::Unknown, "x")), ScriptOutcome::Unknown);
    }

    #[test]
    fn flags_stand_in_the_first_line() {
        assert_eq!(Flags::of(b"return '#!lua flags=no-writes\n'"), Ok(Flags::default()));
        assert_eq!(Flags::of(b"#!lua flags=\nreturn 1"), Ok(Flags::default()));
        let both = Flags { no_writes: true, allow_oom: true, ..Flags::default() };
        assert_eq!(Flags::of(b"#!lua flags=no-writes,allow-stale flags=allow-oom\r\nreturn 1"), Ok(both));
        for text in ["#!lua", "#!js\n", "#!lua name=a\n", "#!lua flags=fast\n"] {
            assert!(Flags::of(text.as_bytes()).is_err(), "{text}");
        }
    }
}
