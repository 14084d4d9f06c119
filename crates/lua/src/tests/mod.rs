//! Runs scripts through the public interface.
//!
//! | file | shows |
//! |---|---|
//! | `answers.rs` | scripts get Redis' answers, and those of jumpgate 0.2 go on running |
//! | `isolation.rs` | a script leaves nothing behind |
//! | `limits.rs` | a script ends in time, keeps to its memory, and can't crash the process |
//! | `short.rs` | under a shard's lock, a script gets the same answers or is stopped early |

mod answers;
mod isolation;
mod limits;
mod short;

use std::time::Duration;

use jumpgate_commands::script::{Halted, Host, Interpreter, ScriptCall, ScriptError};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Failure, Protocol, Reply, Words};

use crate::{LuaInterpreter, ShortLua, digest};

const MIB: usize = 1 << 20;

/// An interpreter, and the settings for its calls.
struct Runner {
    lua: LuaInterpreter,
    /// If there is one, it runs the scripts instead, with so many steps.
    short: Option<(ShortLua, usize)>,
    is_strict: bool,
    memory_bytes_max: usize,
    host: EchoHost,
}

/// Knows a few commands without keys.
#[derive(Default)]
struct EchoHost {
    calls: usize,
}

impl Host for EchoHost {
    fn call(&mut self, words: Words) -> Result<Reply, Halted> {
        self.calls += 1;
        let text = Blob::from_static(b"1.5");
        Ok(match words.iter().collect::<Vec<_>>()[..] {
            [b"echo", .., last] => Reply::Text(Blob::from(last)),
            [b"get", _] => Reply::Null,
            [b"ping"] => Reply::status("PONG"),
            [b"every"] => Reply::List(vec![
                Reply::Map(vec![(Reply::fixed("a"), Reply::Set(vec![Reply::Number(1)]))]),
                Reply::Double(text.clone()),
                Reply::BigNumber(text.clone()),
                Reply::Verbatim(*b"txt", text),
                Reply::Boolean(false),
                Reply::NullList,
            ]),
            [b"halt"] => return Err(Halted),
            [b"panic"] => panic!("the host has a bug"),
            _ => Failure::generic("Unknown Redis command called from script").into(),
        })
    }

    fn permits(&mut self, words: &Words) -> Option<bool> {
        words.iter().next().filter(|name| *name != b"nope").map(|name| name == b"get")
    }
}

impl Runner {
    /// Has so much time that no test depends on the machine's speed.
    fn new(is_strict: bool) -> Self {
        let lua = LuaInterpreter::with_time_max(Duration::from_secs(600));
        Self { lua, short: None, is_strict, memory_bytes_max: 4 * MIB, host: EchoHost::default() }
    }

    fn run(&mut self, text: &str) -> Result<Reply, ScriptError> {
        let call = ScriptCall {
            text: text.as_bytes(),
            digest: &digest(text.as_bytes()),
            function: None,
            keys: &[b"k"],
            arguments: &[b"5"],
            protocol: Protocol::Resp3,
            has_strict_globals: self.is_strict,
            memory_bytes_max: self.memory_bytes_max,
        };
        match &mut self.short {
            Some((lua, steps_max)) => lua.run(&call, &mut self.host, *steps_max).0,
            None => self.lua.run(&call, &mut self.host),
        }
    }

    /// The answer as answers.txt writes it.
    fn answer(&mut self, text: &str) -> String {
        let shown = match self.run(text) {
            Ok(reply) => shown(&reply),
            Err(ScriptError::Failed(failure)) => shown(&failure.into()),
            Err(error) => format!("{error:?}"),
        };
        shown.trim_end().replace(&crate::library::hexadecimal(&digest(text.as_bytes())), "SHA")
    }

    #[track_caller]
    fn fails(&mut self, text: &str, why: &str) {
        let answer = self.answer(text);
        assert!(answer.starts_with("-ERR ") && answer.contains(why), "{text}: {answer}");
    }
}

/// A reply in RESP3, with a space for each line end.
fn shown(reply: &Reply) -> String {
    let escaped = |bytes: &[u8]| {
        let escape = |byte: &u8| match byte {
            b' '..=b'~' => char::from(*byte).to_string(),
            _ => format!("\\x{byte:02x}"),
        };
        bytes.iter().map(escape).collect::<String>()
    };
    let all = |items: &[Reply]| items.iter().map(shown).collect::<String>();
    match reply {
        Reply::Status(text) => format!("+{text} "),
        Reply::Error(failure) => format!("-{failure} "),
        Reply::Number(number) => format!(":{number} "),
        Reply::Text(text) => format!("${} {} ", text.len(), escaped(text)),
        Reply::Null | Reply::NullList => "_ ".to_owned(),
        Reply::Boolean(is_true) => format!("#{} ", if *is_true { 't' } else { 'f' }),
        Reply::Double(text) => format!(",{} ", escaped(text)),
        Reply::BigNumber(text) => format!("({} ", escaped(text)),
        Reply::Verbatim(format, text) => format!("={} {}:{} ", text.len() + 4, escaped(format), escaped(text)),
        Reply::List(items) | Reply::Push(items) => format!("*{} {}", items.len(), all(items)),
        Reply::Pairs(_) | Reply::ByKey(_) => panic!("no script returns pairs"),
        Reply::Set(items) => format!("~{} {}", items.len(), all(items)),
        Reply::Map(pairs) => {
            let entries: String = pairs.iter().map(|(name, value)| shown(name) + &shown(value)).collect();
            format!("%{} {entries}", pairs.len())
        }
    }
}
