//! Runs Redis' Lua scripts: without files, other programs, or compiled chunks, and with limits for time and memory.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use jumpgate_commands::script::{Digest, Flags, Halted, Host, Interpreter, ScriptCall, ScriptError};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ErrorCode, Failure, Reply, Words};
use mlua::chunk::ChunkMode;
use mlua::{HookTriggers, Lua, LuaOptions, MultiValue, StdLib, Table, Value, VmState};

const TIME_MAX: Duration = Duration::from_millis(500);
const LOOK_EVERY: u32 = 100;
const RESULT_DEPTH_MAX: usize = 128;
const GUARDS: &str = include_str!("guards.lua");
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

/// Runs scripts, one at a time.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct LuaInterpreter {}

/// The SHA-1 hash that names a script.
#[must_use]
pub fn digest(text: &[u8]) -> Digest {
    let mut digest = Digest::default();
    digest.copy_from_slice(ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, text).as_ref());
    digest
}

fn digest_of(text: &[u8]) -> String {
    digest(text).map(|byte| format!("{byte:02x}")).concat()
}

impl LuaInterpreter {
    /// An interpreter that has no Lua state yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Checks a script without running it.
    ///
    /// # Errors
    /// If its flags or its syntax are invalid.
    pub fn compile(&mut self, text: &[u8], _digest: &Digest) -> Result<(), Failure> {
        let (body, lua) = (body_of(text)?, Lua::new());
        let compiled = lua.load(body).set_name("@user_script").set_mode(ChunkMode::Text).into_function();
        compiled.map(drop).map_err(|error| failure_of(&error))
    }
}

impl Interpreter for LuaInterpreter {
    fn run(&mut self, call: &ScriptCall<'_>, host: &mut dyn Host) -> Result<Reply, ScriptError> {
        let body = body_of(call.text).map_err(ScriptError::Failed)?;
        let lua = Lua::new_with(StdLib::MATH | StdLib::STRING | StdLib::TABLE, LuaOptions::default());
        let lua = lua.map_err(|error| ScriptError::Failed(failure_of(&error)))?;
        let is_halted = Cell::new(false);
        evaluate(call, body, &lua, &RefCell::new(host), &is_halted).map_err(|error| {
            if is_halted.get() {
                ScriptError::Halted
            } else if may_lack_memory(&error, lua.used_memory() > call.memory_bytes_max / 2) {
                ScriptError::OutOfMemory
            } else {
                ScriptError::Failed(failure_of(&error))
            }
        })
    }
}

/// The script without its line of flags. The lines keep their numbers.
fn body_of(text: &[u8]) -> Result<&[u8], Failure> {
    Flags::of(text)?;
    let start = text.iter().position(|byte| *byte == b'\n').filter(|_| text.starts_with(b"#!"));
    Ok(&text[start.unwrap_or(0)..])
}

fn evaluate(
    call: &ScriptCall<'_>,
    body: &[u8],
    lua: &Lua,
    host: &RefCell<&mut dyn Host>,
    is_halted: &Cell<bool>,
) -> mlua::Result<Reply> {
    lua.set_memory_limit(call.memory_bytes_max)?;
    let ends = Instant::now() + TIME_MAX;
    lua.set_hook(HookTriggers::new().every_nth_instruction(LOOK_EVERY), move |_, _| {
        let is_over = Instant::now() >= ends;
        let error = || mlua::Error::runtime(format!("it took longer than {} ms", TIME_MAX.as_millis()));
        if is_over { Err(error()) } else { Ok(VmState::Continue) }
    })?;
    lua.load(GUARDS).set_name("=library").exec()?;
    let globals = lua.globals();
    REMOVED.iter().try_for_each(|name| globals.raw_remove(*name))?;
    globals.raw_set("KEYS", strings(lua, call.keys.iter().copied())?)?;
    globals.raw_set("ARGV", strings(lua, call.arguments.iter().copied())?)?;
    let redis = library(lua)?;
    lua.scope(|scope| {
        let call_command = |lua: &Lua, args: MultiValue, raises: bool| match host
            .borrow_mut()
            .call(command_of(args, call.memory_bytes_max)?)
        {
            Err(Halted) => {
                is_halted.set(true);
                Err(mlua::Error::runtime("halted"))
            }
            Ok(Reply::Error(failure)) if raises => Err(mlua::Error::runtime(failure.to_string())),
            Ok(reply) => to_lua(lua, reply),
        };
        redis.raw_set("call", scope.create_function(move |lua, args| call_command(lua, args, true))?)?;
        redis.raw_set("pcall", scope.create_function(move |lua, args| call_command(lua, args, false))?)?;
        globals.raw_set("redis", &redis)?;
        let chunk = lua.load(body).set_name("@user_script").set_mode(ChunkMode::Text);
        of_lua(chunk.into_function()?.call(())?, 0, &mut { call.memory_bytes_max })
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

fn command_of(args: MultiValue, mut bytes_left: usize) -> mlua::Result<Words> {
    let word = |word| {
        let word = match word {
            Value::String(text) => text.as_bytes().to_vec(),
            Value::Integer(number) => number.to_string().into_bytes(),
            Value::Number(number) => number.to_string().into_bytes(),
            _ => return Err(mlua::Error::runtime("the arguments of a command are strings or numbers")),
        };
        take(&mut bytes_left, word.len()).map(|()| word)
    };
    args.into_iter().map(word).collect()
}

fn take(bytes_left: &mut usize, bytes: usize) -> mlua::Result<()> {
    *bytes_left = bytes_left.checked_sub(bytes).ok_or(mlua::Error::MemoryError(String::new()))?;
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

/// Converts a part of the result that lies inside of `depth` tables. `bytes` is the memory that is left.
fn of_lua(value: Value, depth: usize, bytes: &mut usize) -> mlua::Result<Reply> {
    if depth > RESULT_DEPTH_MAX {
        return Err(mlua::Error::runtime(format!("the result has more than {RESULT_DEPTH_MAX} levels of tables")));
    }
    let mut count = |more: usize| take(bytes, more);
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
            let items = table.sequence_values::<Value>().map(|item| of_lua(item?, depth + 1, bytes));
            Reply::List(items.collect::<mlua::Result<_>>()?)
        }
        _ => Reply::Null,
    })
}
