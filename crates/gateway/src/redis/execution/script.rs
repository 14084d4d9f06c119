//! Lua scripts: `EVAL`, `EVALSHA` and `SCRIPT`.
//!
//! The locks and rate limits of many libraries are scripts. A script uses only the keys that it names, and is done like other
//! commands on several keys ([`transaction`](super::transaction)): its keys are read, it runs here, and its changes are written at
//! once. If a key has changed meanwhile, it runs again. If it fails, nothing is written.
//!
//! Each run has a Lua state of its own, without files, other programs, or compiled chunks, and with limits for time and
//! memory. Lua can't ask for memory while it allocates. So a run gets a part of the budget beforehand, and a script that needs
//! more runs again with a larger part.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::fmt::Write as _;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use jumpgate_commands::transaction::{Script, Source};
use jumpgate_types::api::Key;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ErrorCode, Failure, Reply};
use mlua::chunk::ChunkMode;
use mlua::{HookTriggers, Lua, LuaOptions, MultiValue, StdLib, Table, Value, VmState};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::budget::Charge;

/// The longest run. With the reads and the write, a command has one and a half seconds.
const TIME_MAX: Duration = Duration::from_millis(500);
/// The time limit is checked after this many instructions. One of them may copy megabytes. A call of a library function
/// is one instruction, too, and nothing interrupts it.
const LOOK_EVERY: u32 = 100;
/// The memory of a run, beside the values that it changes. It also limits each command and the result, because copies of
/// them lie outside of Lua's memory, and may name one string many times.
const MEMORY_BYTES_MAX: usize = 64 << 20;
/// The memory of the first run. Locks and rate limits need a twentieth of it.
const MEMORY_BYTES_MIN: usize = 1 << 20;
/// Each further run gets this many times as much.
const MEMORY_GROWTH: usize = 4;
/// Scripts that run at once, if the machine has fewer cores. More threads would take the processors from the node's workers.
const RUNNING_MIN: usize = 16;
/// How deep tables may be nested in a result. A table may contain itself.
const RESULT_DEPTH_MAX: usize = 128;
/// Replaces the functions that bad arguments could crash.
const GUARDS: &str = include_str!("script_guards.lua");
/// The most scripts of one [`Origin`] that are known by their digests. The oldest are forgotten, and clients send them again.
const KNOWN_MAX: usize = 10_000;
/// Their length together.
const KNOWN_BYTES_MAX: usize = 16 << 20;
/// Functions that read files, load compiled chunks, or could outlast the time limit.
const REMOVED: [&str; 12] = [
    "dofile",
    "loadfile",
    "load",
    "loadstring",
    "require",
    "module",
    "print",
    "collectgarbage",
    "pcall",
    "xpcall",
    "coroutine",
    "newproxy",
];

/// The scripts of a node: those that clients may name by their digests, and those that run.
#[derive(Debug)]
pub(super) struct Scripts {
    /// By their [`Origin`].
    known: Mutex<[Known; 3]>,
    running: Semaphore,
}

/// How a script became known. It pushes out only scripts of the same origin.
#[derive(Clone, Copy)]
enum Origin {
    Loaded,
    /// Loaded by a client that may only read.
    LoadedByReader,
    Evaluated,
}

#[derive(Debug, Default)]
struct Known {
    by_digest: HashMap<String, Blob>,
    /// The oldest first.
    order: VecDeque<String>,
    bytes: usize,
}

impl Default for Scripts {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self { known: Mutex::default(), running: Semaphore::new(cores.max(RUNNING_MIN)) }
    }
}

impl Scripts {
    /// Waits until another script may run, at most until it could no longer end before `deadline`.
    pub(super) async fn admit(&self, deadline: tokio::time::Instant) -> Result<SemaphorePermit<'_>, Failure> {
        let permit = tokio::time::timeout_at(deadline - TIME_MAX, self.running.acquire()).await;
        permit
            .ok()
            .and_then(Result::ok)
            .ok_or_else(|| Failure::new(ErrorCode::Unavailable, "too many scripts run at once"))
    }

    /// Remembers a script and returns its digest; `None` if it is too long for that.
    fn add(&self, text: &Blob, origin: Origin) -> Option<String> {
        let name = (text.len() <= KNOWN_BYTES_MAX).then(|| digest_of(text))?;
        let known = &mut self.known.lock().unwrap_or_else(PoisonError::into_inner)[origin as usize];
        if known.by_digest.insert(name.clone(), text.clone()).is_none() {
            known.order.push_back(name.clone());
            known.bytes += text.len();
        }
        while (known.order.len() > KNOWN_MAX || known.bytes > KNOWN_BYTES_MAX)
            && let Some(oldest) = known.order.pop_front()
        {
            known.bytes -= known.by_digest.remove(&oldest).map_or(0, |text| text.len());
        }
        Some(name)
    }

    /// The answer to `SCRIPT`.
    pub(super) fn answer(&self, args: &[Blob], may_write: bool) -> Result<Reply, Failure> {
        let subcommand = args.first().map(|word| word.to_ascii_uppercase()).unwrap_or_default();
        match (subcommand.as_slice(), args.len()) {
            (b"LOAD", 2) => {
                let name = self.add(&args[1], if may_write { Origin::Loaded } else { Origin::LoadedByReader });
                let too_long = || Failure::generic(format!("a script may have {} MiB", KNOWN_BYTES_MAX >> 20));
                name.map(Reply::text).ok_or_else(too_long)
            }
            (b"EXISTS", 2..) => {
                let is_known = |name: &Blob| self.find(&String::from_utf8_lossy(name)).is_some();
                Ok(Reply::List(args[1..].iter().map(|name| Reply::Number(i64::from(is_known(name)))).collect()))
            }
            (b"FLUSH", 1 | 2) => {
                *self.known.lock().unwrap_or_else(PoisonError::into_inner) = Default::default();
                Ok(Reply::OK)
            }
            (b"KILL", 1) => Err(Failure::new(ErrorCode::NotBusy, "No scripts in execution right now.")),
            _ => Err(Failure::generic(
                "unknown subcommand or wrong number of arguments; there are EXISTS, FLUSH and LOAD",
            )),
        }
    }

    /// The script with its text.
    pub(super) fn resolve(&self, script: Script) -> Result<Script, Failure> {
        let text = match &script.source {
            Source::Text(text) => {
                self.add(text, Origin::Evaluated);
                return Ok(script);
            }
            // Libraries send the text after this error.
            Source::Digest(name) => self
                .find(name)
                .ok_or_else(|| Failure::new(ErrorCode::NoScript, "No matching script. Please use EVAL."))?,
        };
        Ok(Script { source: Source::Text(text), ..script })
    }

    fn find(&self, name: &str) -> Option<Blob> {
        let name = name.to_ascii_lowercase();
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.iter().find_map(|known| known.by_digest.get(&name)).cloned()
    }
}

fn digest_of(text: &[u8]) -> String {
    let digest = digest(&SHA1_FOR_LEGACY_USE_ONLY, text);
    digest.as_ref().iter().fold(String::new(), |mut name, byte| {
        let _ = write!(name, "{byte:02x}");
        name
    })
}

/// Runs a script on a copy of `keys`, and returns that with the result. `call` executes a command, which it gets as an array in
/// Redis' protocol.
pub(super) fn run<K: Clone>(
    script: &Script,
    keys: &K,
    charge: &mut Charge,
    call: impl Fn(&[u8], &mut K, &mut Charge) -> Reply,
) -> Result<(K, Reply), Failure> {
    let (before, mut memory_bytes) = (charge.bytes(), MEMORY_BYTES_MIN);
    loop {
        charge.add(memory_bytes)?;
        let changed = RefCell::new(keys.clone());
        let call = |command: &[u8], charge: &mut Charge| call(command, &mut changed.borrow_mut(), charge);
        let lua = Lua::new_with(StdLib::MATH | StdLib::STRING | StdLib::TABLE, LuaOptions::default());
        let lua = lua.map_err(|error| failure_of(&error))?;
        let result = evaluate(script, &lua, memory_bytes, &RefCell::new(&mut *charge), &call);
        // Some functions of Lua's library report a lack of memory in their own words.
        let is_nearly_full = lua.used_memory() > memory_bytes / 2;
        drop(lua);
        charge.check()?;
        match result {
            Ok(reply) => {
                charge.set(charge.bytes() - memory_bytes);
                return Ok((changed.into_inner(), reply));
            }
            Err(error) if memory_bytes < MEMORY_BYTES_MAX && may_lack_memory(&error, is_nearly_full) => {}
            Err(error) => return Err(failure_of(&error)),
        }
        charge.set(before);
        memory_bytes = MEMORY_BYTES_MAX.min(memory_bytes * MEMORY_GROWTH);
    }
}

fn evaluate(
    script: &Script,
    lua: &Lua,
    memory_bytes: usize,
    charge: &RefCell<&mut Charge>,
    call: &dyn Fn(&[u8], &mut Charge) -> Reply,
) -> mlua::Result<Reply> {
    let Source::Text(text) = &script.source else { return Err(mlua::Error::runtime("the script is unknown")) };
    lua.set_memory_limit(memory_bytes)?;
    let ends = Instant::now() + TIME_MAX;
    lua.set_hook(HookTriggers::new().every_nth_instruction(LOOK_EVERY), move |_, _| {
        let is_over = Instant::now() >= ends;
        let error = || mlua::Error::runtime(format!("it took longer than {} ms", TIME_MAX.as_millis()));
        if is_over { Err(error()) } else { Ok(VmState::Continue) }
    })?;
    lua.load(GUARDS).set_name("=library").exec()?;
    let globals = lua.globals();
    REMOVED.iter().try_for_each(|name| globals.raw_remove(*name))?;
    globals.raw_set("KEYS", strings(lua, script.keys.iter().map(Key::as_bytes))?)?;
    globals.raw_set("ARGV", strings(lua, script.arguments.iter().map(|argument| &argument[..]))?)?;
    let redis = library(lua)?;
    lua.scope(|scope| {
        let call_command = |lua: &Lua, args: MultiValue, raises: bool| {
            let reply = {
                let charge = &mut **charge.borrow_mut();
                let reply = call(&command_of(args, charge)?, charge);
                charge.check().map_err(|_| refused())?;
                reply
            };
            match reply {
                Reply::Error(failure) if raises => Err(mlua::Error::runtime(failure.to_string())),
                reply => to_lua(lua, reply),
            }
        };
        redis.raw_set("call", scope.create_function(move |lua, args| call_command(lua, args, true))?)?;
        redis.raw_set("pcall", scope.create_function(move |lua, args| call_command(lua, args, false))?)?;
        globals.raw_set("redis", &redis)?;
        let chunk = lua.load(&text[..]).set_name("=script").set_mode(ChunkMode::Text);
        let result = chunk.into_function()?.call(())?;
        of_lua(result, 0, &mut 0, &mut charge.borrow_mut())
    })
}

fn failure_of(error: &mlua::Error) -> Failure {
    let cause = error.chain().last().map_or_else(|| error.to_string(), ToString::to_string);
    let line = cause.lines().next().unwrap_or_default().trim_start_matches("runtime error: ").to_owned();
    Failure::generic(format!("Error running script: {line}"))
}

/// Whether a run with more memory could avoid `error`.
fn may_lack_memory(error: &mlua::Error, is_nearly_full: bool) -> bool {
    match error.chain().last().and_then(|cause| cause.downcast_ref()) {
        Some(mlua::Error::MemoryError(_) | mlua::Error::StackError) => true,
        Some(mlua::Error::RuntimeError(text)) => {
            is_nearly_full && ["stack overflow", "too many results"].iter().any(|words| text.contains(words))
        }
        _ => false,
    }
}

/// Ends a run after its charge was refused. The client is told the refusal instead.
fn refused() -> mlua::Error {
    mlua::Error::runtime("refused")
}

fn strings<'a>(lua: &Lua, args: impl Iterator<Item = &'a [u8]>) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    for word in args {
        table.raw_push(lua.create_string(word)?)?;
    }
    Ok(table)
}

/// The functions that need no keys.
fn library(lua: &Lua) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    let status = |lua: &Lua, name: &str, text: mlua::LuaString| {
        let table = lua.create_table()?;
        table.raw_set(name, text)?;
        Ok(table)
    };
    redis.raw_set("status_reply", lua.create_function(move |lua, text| status(lua, "ok", text))?)?;
    redis.raw_set("error_reply", lua.create_function(move |lua, text| status(lua, "err", text))?)?;
    redis.raw_set("sha1hex", lua.create_function(|_, text: mlua::LuaString| Ok(digest_of(&text.as_bytes())))?)?;
    // Both do nothing: only a script's effects are replicated anyway, and clients can't read the node's log.
    redis.raw_set("replicate_commands", lua.create_function(|_, ()| Ok(true))?)?;
    redis.raw_set("log", lua.create_function(|_, _: MultiValue| Ok(()))?)?;
    for (level, name) in ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"].into_iter().enumerate() {
        redis.raw_set(name, level)?;
    }
    Ok(redis)
}

/// The command as an array in Redis' protocol. Its words are charged, because they may become values.
fn command_of(args: MultiValue, charge: &mut Charge) -> mlua::Result<Vec<u8>> {
    let mut command = format!("*{}\r\n", args.len()).into_bytes();
    for word in args {
        let word = match word {
            Value::String(text) => text.as_bytes().to_vec(),
            Value::Integer(number) => number.to_string().into_bytes(),
            Value::Number(number) => number.to_string().into_bytes(),
            _ => return Err(mlua::Error::runtime("the arguments of a command are strings or numbers")),
        };
        check_size("a command", command.len() + word.len())?;
        charge.add(word.len()).map_err(|_| refused())?;
        command.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        command.extend_from_slice(&word);
        command.extend_from_slice(b"\r\n");
    }
    Ok(command)
}

fn check_size(what: &str, bytes: usize) -> mlua::Result<()> {
    if bytes > MEMORY_BYTES_MAX {
        return Err(mlua::Error::runtime(format!("{what} is larger than {} MiB", MEMORY_BYTES_MAX >> 20)));
    }
    Ok(())
}

fn to_lua(lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    let named = |name: &str, text: &str| {
        let table = lua.create_table()?;
        table.raw_set(name, text)?;
        Ok(Value::Table(table))
    };
    let list = |items: Vec<Reply>| {
        let table = lua.create_table()?;
        items.into_iter().try_for_each(|item| table.raw_push(to_lua(lua, item)?))?;
        Ok(Value::Table(table))
    };
    match reply {
        Reply::Status(text) => named("ok", &text),
        Reply::Error(failure) => named("err", &failure.to_string()),
        Reply::Number(number) => Ok(Value::Integer(number)),
        Reply::Text(text) | Reply::Double(text) | Reply::BigNumber(text) | Reply::Verbatim(_, text) => {
            lua.create_string(&text[..]).map(Value::String)
        }
        Reply::Boolean(is_true) => Ok(Value::Integer(is_true.into())),
        Reply::Null | Reply::NullList => Ok(Value::Boolean(false)),
        Reply::List(items) | Reply::Set(items) => list(items),
        Reply::Map(pairs) => list(pairs.into_iter().flat_map(|(name, value)| [name, value]).collect()),
    }
}

/// Converts a part of the result that lies inside of `depth` tables. `bytes` counts the memory of all parts.
fn of_lua(value: Value, depth: usize, bytes: &mut usize, charge: &mut Charge) -> mlua::Result<Reply> {
    if depth > RESULT_DEPTH_MAX {
        return Err(mlua::Error::runtime(format!("the result has more than {RESULT_DEPTH_MAX} levels of tables")));
    }
    let mut count = |more: usize| {
        *bytes += more;
        check_size("the result", *bytes)?;
        charge.add(more).map_err(|_| refused())
    };
    count(size_of::<Reply>())?;
    Ok(match value {
        Value::Integer(number) => Reply::Number(number),
        // As in Redis, the fraction is lost.
        Value::Number(number) => Reply::Number(number as i64),
        Value::Boolean(true) => Reply::Number(1),
        Value::String(text) => {
            count(text.as_bytes().len())?;
            Reply::Text(Blob::from(&text.as_bytes()[..]))
        }
        Value::Table(table) => {
            if let Value::String(error) = table.raw_get("err")? {
                count(error.as_bytes().len())?;
                return Ok(Failure::new(ErrorCode::Custom, error.to_string_lossy()).into());
            }
            if let Value::String(status) = table.raw_get("ok")? {
                count(status.as_bytes().len())?;
                return Ok(Reply::Status(status.to_string_lossy().into()));
            }
            // Up to the first missing item.
            let items = table.sequence_values::<Value>().map(|item| of_lua(item?, depth + 1, bytes, charge));
            Reply::List(items.collect::<mlua::Result<_>>()?)
        }
        _ => Reply::Null,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::execution::budget::Budget;

    fn script(text: &str) -> Script {
        let keys = vec!["a".parse().expect("a key")];
        let source = Source::Text(Blob::from(text.as_bytes()));
        Script { source, keys, arguments: vec![Blob::from_static(b"5")], is_read: false }
    }

    /// Runs a script against a fake store that echoes most commands.
    fn run(text: &str) -> Result<Reply, Failure> {
        let call = |command: &[u8], (): &mut (), _: &mut Charge| match command {
            b"*1\r\n$4\r\nFAIL\r\n" => Failure::generic("it failed").into(),
            b"*1\r\n$2\r\nOK\r\n" => Reply::OK,
            b"*1\r\n$4\r\nNONE\r\n" => Reply::Null,
            _ => Reply::Text(Blob::from(command)),
        };
        super::run(&script(text), &(), &mut Charge::new(&Budget::new(256 << 20)), call).map(|((), reply)| reply)
    }

    fn refused(text: &str, why: &str) {
        let failure = run(text).expect_err(text);
        assert!(failure.code == ErrorCode::Generic && failure.detail.contains(why), "{text}: {failure:?}");
    }

    #[test]
    fn values_are_converted_as_in_redis() {
        let text = |text: &str| Ok(Reply::text(text));
        assert_eq!(run("return KEYS[1] .. ARGV[1]"), text("a5"));
        assert_eq!(run("return redis.call('SET', KEYS[1], 7)"), text("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n7\r\n"));
        assert_eq!(run("return 3.9"), Ok(Reply::Number(3)));
        assert_eq!(run("return redis.call('NONE') == false and ARGV[1] * 2"), Ok(Reply::Number(10)));
        assert_eq!(run("return {1, 'b', true, false, nil, 3}"), {
            Ok(Reply::List(vec![Reply::Number(1), Reply::text("b"), Reply::Number(1), Reply::Null]))
        });
        assert_eq!((run("return redis.call('OK')"), run("")), (Ok(Reply::OK), Ok(Reply::Null)));
        let failed = |text: &'static str| Ok(Failure::new(ErrorCode::Custom, text).into());
        assert_eq!(run("return redis.pcall('FAIL')"), failed("ERR it failed"));
        assert_eq!(run("return redis.error_reply('MINE no')"), failed("MINE no"));
        assert_eq!(run("return redis.sha1hex('')"), text("da39a3ee5e6b4b0d3255bfef95601890afd80709"));
    }

    #[test]
    fn a_script_ends_in_time_and_reaches_nothing_else() {
        refused("redis.call('FAIL')", "it failed");
        refused("while true do end", "longer than 500 ms");
        refused("local s = 'x' while true do s = s .. s end", "memory");
        refused("return (", "script");
        refused("\u{1b}Lua", "");
        for name in REMOVED.into_iter().chain(["os", "io", "debug", "package"]) {
            assert_eq!(run(&format!("return {name} == nil")), Ok(Reply::Number(1)), "{name}");
        }
    }

    #[test]
    fn a_result_or_a_command_that_names_one_value_many_times_is_limited() {
        refused("local t = {} t[1] = t return t", "128 levels");
        refused("local t = {} for i = 1, 60 do t = {t, t} end return t", "the result is larger than 64 MiB");
        let many = |item| format!("local s, t = ('x'):rep(1000):rep(100), {{}} for i = 1, 1000 do t[i] = {item} end");
        for item in ["s", "{ok = s}", "{err = s}"] {
            refused(&format!("{} return t", many(item)), "the result is larger than 64 MiB");
        }
        refused(&format!("{} redis.call(unpack(t))", many("s")), "a command is larger than 64 MiB");
    }

    #[test]
    fn a_script_gets_more_memory_wherever_it_runs_out() {
        for work in ["redis.call(unpack(t))", "select('#', ('x'):rep(7000):byte(1, -1))", "table.concat(t, pad[1])"] {
            for kib in (0..MEMORY_BYTES_MIN >> 10).step_by(32) {
                let pad =
                    format!("local pad, piece = {{'x'}}, ('x'):rep(1000) for i = 2, {kib} do pad[i] = piece .. i end");
                let text = format!("local t = {{}} for i = 1, 7000 do t[i] = 'a' end {pad} local it = {work} return 1");
                assert_eq!(run(&text), Ok(Reply::Number(1)), "{work} after {kib} KiB");
            }
        }
    }

    #[test]
    fn arguments_that_would_crash_lua_are_refused() {
        refused("return unpack({1}, 0, 2^31 - 1)", "too many results");
        refused("return unpack({1}, '-2147483648', 0)", "too many results");
        for search in ["find(p)", "match(p)", "gmatch(p)()", "gfind(p)()", "gsub(p, '')"] {
            refused(&format!("local s, p = ('a'):rep(3e5), ('a?'):rep(3e5) return s:{search}"), "too complex");
        }
        refused("local function f() return string.gsub('a', 'a', f) end f()", "nested too deeply");
    }

    #[test]
    fn guarded_functions_work_as_in_lua() {
        for (call, result) in [
            ("unpack({'a', 'b', 'c'})", "a b c"),
            ("unpack({'a', 'b', 'c'}, 2, 2)", "b"),
            ("string.find('a1a22', '(%d+)', 3)", "4 5 22"),
            ("string.find(('-'):rep(400), ('-'):rep(300), 2, true)", "2 301"),
            ("string.match('a=1 b=2', '(%a)=(%d)', 4)", "b 2"),
            ("string.gmatch('a=1', '(%a)=(%d)')()", "a 1"),
            ("string.gsub('abc', '.', function(it) return (it:gsub('.', '%0%0')) end, 2)", "aabbc 2"),
        ] {
            let repeated = format!("for i = 1, 100 do found = {{{call}}} end return table.concat(found, ' ')");
            assert_eq!(run(&repeated), Ok(Reply::text(result)), "{call}");
        }
        refused("\nlocal found = string.match(false, 'a')", "script:2: bad argument #1 to 'match'");
    }

    #[test]
    fn known_scripts_are_found_by_their_digest() {
        let (scripts, text) = (Scripts::default(), Blob::from_static(b"return 1"));
        let by_digest = |name: &str| Script { source: Source::Digest(name.to_owned()), ..script("") };
        let name = scripts.add(&text, Origin::Evaluated).expect("it is short");
        assert_eq!(scripts.resolve(by_digest(&name.to_uppercase())).map(|found| found.source), Ok(Source::Text(text)));
        (0..KNOWN_MAX).for_each(|nth| drop(scripts.add(&Blob::from(nth.to_string().into_bytes()), Origin::Evaluated)));
        assert_eq!(scripts.resolve(by_digest(&name)).expect_err("it was forgotten").code, ErrorCode::NoScript);
    }
}
