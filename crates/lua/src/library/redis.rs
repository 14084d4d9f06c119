//! The library `redis`, which scripts also know as `server`.
//!
//! Without strict globals, these functions also accept the arguments that jumpgate 0.2 accepted and Redis refuses.

use std::ops::Range;

use jumpgate_commands::double;
use jumpgate_commands::script::{Digest, Halted};
use jumpgate_types::redis::{Protocol, Reply, Words};
use smallvec::SmallVec;

use crate::meter::Stop;
use crate::reply::{self, refuse};
use crate::vm::{Error, Result, Return, Stack, Value};

const VERSION: &str = "7.4.0";
const NUMBERS: [(&str, i32); 10] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
    ("REDIS_VERSION_NUM", 0x07_04_00),
];
/// The longest text of a number in a command.
const NUMBER_BYTES_MAX: usize = 25;

pub(super) fn open(stack: &mut Stack<'_>) -> Result<()> {
    for (name, number) in NUMBERS {
        stack.push_number(number.into())?;
        stack.set_field(-2, name)?;
    }
    super::define_strings(stack, &[("REDIS_VERSION", VERSION)])?;
    super::define(
        stack,
        &[
            ("acl_check_cmd", acl_check_cmd),
            ("call", |stack| if execute(stack)? { Ok(Return::Values(1)) } else { Err(Error::Thrown) }),
            ("error_reply", error_reply),
            ("log", log),
            ("pcall", |stack| execute(stack).map(|_| Return::Values(1))),
            ("register_function", super::functions::register),
            ("set_repl", set_repl),
            ("setresp", setresp),
            ("sha1hex", sha1hex),
            ("status_reply", status_reply),
            // What Redis answers without its debugger.
            ("breakpoint", |stack| stack.return_boolean(false)),
            ("debug", |_| Ok(Return::Values(0))),
            // Only a script's effects are replicated anyway.
            ("replicate_commands", |stack| stack.return_boolean(true)),
        ],
    )
}

/// The SHA-1 hash that names a script.
#[must_use]
pub fn digest(text: &[u8]) -> Digest {
    let mut digest = Digest::default();
    digest.copy_from_slice(ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, text).as_ref());
    digest
}

pub(crate) fn hexadecimal(digest: &Digest) -> String {
    let digits = digest.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

/// Executes the command in the arguments and pushes its reply. Returns false if that is an error.
fn execute(stack: &mut Stack<'_>) -> Result<bool> {
    let words = match command(stack) {
        Err(Error::Thrown) => return Ok(false),
        words => words?,
    };
    let meter = stack.meter();
    meter.look(0)?;
    let reply = stack.host().call(words).map_err(|Halted| meter.stop(Stop::Halted))?;
    let protocol = stack.run().protocol;
    reply::push(stack, &reply, protocol)?;
    Ok(!matches!(reply, Reply::Error(_)))
}

/// The command in the arguments. Its size is checked before it is copied, because it may name one string many times.
fn command(stack: &mut Stack<'_>) -> Result<Words> {
    if stack.run().loading.is_some() {
        return Err(refuse(stack, "a library can call commands only in its functions"));
    } else if stack.arguments() == 0 {
        return Err(refuse(stack, "Please specify at least one argument for this redis lib call"));
    }
    let mut size = 0;
    for argument in 1..=stack.arguments() {
        size += match stack.argument(argument) {
            Value::String(word) => word.len(),
            Value::Number(_) => NUMBER_BYTES_MAX,
            _ => return Err(refuse(stack, "Lua redis lib command arguments must be strings or integers")),
        };
        stack.meter().check_size(size)?;
    }
    let (mut bytes, mut ranges) = (Vec::with_capacity(size), SmallVec::<[Range<u32>; 8]>::new());
    for argument in 1..=stack.arguments() {
        let start = bytes.len() as u32;
        match stack.argument(argument) {
            Value::String(word) => bytes.extend_from_slice(word),
            Value::Number(number) => bytes.extend_from_slice(double::shortest(number).as_bytes()),
            _ => {}
        }
        ranges.push(start..bytes.len() as u32);
    }
    // Spare capacity would stay allocated, because a large value shares this buffer for as long as it is stored.
    bytes.shrink_to_fit();
    Ok(Words::new(bytes.into(), &ranges))
}

fn acl_check_cmd(stack: &mut Stack<'_>) -> Result<Return> {
    let words = command(stack)?;
    stack.meter().look(0)?;
    match stack.host().permits(&words) {
        Some(is_permitted) => stack.return_boolean(is_permitted),
        None => Err(refuse(stack, "Invalid command passed to redis.acl_check_cmd()")),
    }
}

fn sha1hex(stack: &mut Stack<'_>) -> Result<Return> {
    if stack.arguments() == 0 || stack.arguments() > 1 && stack.run().is_strict {
        return Err(refuse(stack, "wrong number of arguments"));
    }
    stack.coerce_to_string(1);
    let text = if let Value::String(text) = stack.argument(1) { text } else { b"" };
    stack.meter().spend(text.len())?;
    stack.return_string(hexadecimal(&digest(text)))
}

/// The argument of `status_reply` or `error_reply`.
fn only_string<'a>(stack: &mut Stack<'a>) -> Option<&'a [u8]> {
    let is_strict = stack.run().is_strict;
    if !is_strict && stack.arguments() > 0 {
        stack.coerce_to_string(1);
    }
    match stack.argument(1) {
        Value::String(text) if !is_strict || stack.arguments() == 1 => Some(text),
        _ => None,
    }
}

fn status_reply(stack: &mut Stack<'_>) -> Result<Return> {
    match only_string(stack) {
        Some(text) => reply::push_tagged(stack, "ok", |stack| stack.push_string(text))?,
        None => reply::push_error(stack, b"ERR wrong number or type of arguments")?,
    }
    Ok(Return::Values(1))
}

fn error_reply(stack: &mut Stack<'_>) -> Result<Return> {
    match only_string(stack).map(reply::until_zero) {
        Some(text) => reply::push_error(stack, text.strip_prefix(b"-").unwrap_or(text))?,
        None => reply::push_error(stack, b"ERR wrong number or type of arguments")?,
    }
    Ok(Return::Values(1))
}

/// Checks its arguments and writes nothing: the node's log isn't for clients.
fn log(stack: &mut Stack<'_>) -> Result<Return> {
    if !stack.run().is_strict {
        return Ok(Return::Values(0));
    }
    if stack.arguments() < 2 {
        return Err(refuse(stack, "redis.log() requires two arguments or more."));
    }
    match stack.to_number(1).map(double::truncate) {
        Some(0..=3) => Ok(Return::Values(0)),
        Some(_) => Err(refuse(stack, "Invalid debug level.")),
        None => Err(refuse(stack, "First argument must be a number (log level).")),
    }
}

/// The argument of the function `name`, or 0 if it is no number.
fn only_integer(stack: &mut Stack<'_>, name: &str) -> Result<i64> {
    if stack.arguments() != 1 {
        return Err(refuse(stack, &format!("redis.{name}() requires one argument.")));
    }
    Ok(stack.to_number(1).map_or(0, double::truncate))
}

fn setresp(stack: &mut Stack<'_>) -> Result<Return> {
    stack.run().protocol = match only_integer(stack, "setresp")? {
        2 => Protocol::Resp2,
        3 => Protocol::Resp3,
        _ => return Err(refuse(stack, "RESP version must be 2 or 3.")),
    };
    Ok(Return::Values(0))
}

/// Checks its argument and changes nothing: all copies of a partition get every write.
fn set_repl(stack: &mut Stack<'_>) -> Result<Return> {
    match only_integer(stack, "set_repl")? {
        0..=3 => Ok(Return::Values(0)),
        _ => Err(refuse(stack, "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
    }
}
