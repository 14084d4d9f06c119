//! Lua's global functions.

use crate::meter::Buffer;
use crate::sandbox;
use crate::vm::{Error, Result, Return, Stack, Value};

/// The globals that scripts don't get. They read files, write to the node's output, or make userdata, whose finalizers
/// would run without limits.
const REMOVED: [&str; 4] = ["dofile", "loadfile", "newproxy", "print"];
/// More values than a function can return.
const UNPACKED_MAX: i64 = 1 << 20;

pub(super) fn open(stack: &mut Stack<'_>) -> Result<()> {
    for name in REMOVED {
        stack.push_nil()?;
        stack.set_field(-2, name)?;
    }
    super::define(stack, &[("collectgarbage", collectgarbage), ("load", load), ("loadstring", loadstring)])?;
    super::guard(
        stack,
        &[
            ("getmetatable", sandbox::guard_getmetatable),
            ("next", sandbox::guard_read),
            ("pairs", sandbox::guard_pairs),
            ("pcall", |_| Ok(Return::OriginalThen(unwrap_error))),
            ("rawget", sandbox::guard_read),
            ("rawset", sandbox::guard_write),
            ("setmetatable", sandbox::guard_write),
            ("unpack", guard_unpack),
            // After a guard the limits hold for this thread again, also if it has caught the error of a coroutine.
            ("xpcall", |_| Ok(Return::Original)),
        ],
    )
}

/// Redis' `pcall` returns the text of an error table.
fn unwrap_error(stack: &mut Stack<'_>) -> Result<Return> {
    if stack.get(1) == Value::Boolean(false) && stack.get(2) == Value::Table {
        match stack.get_field(2, "err")? {
            Value::String(_) | Value::Number(_) => stack.pop_second(),
            _ => stack.pop(1),
        }
    }
    stack.return_pushed()
}

/// Guards `unpack`, because Lua's count of the items can overflow.
fn guard_unpack(stack: &mut Stack<'_>) -> Result<Return> {
    if stack.argument(1) == Value::Table {
        let first = stack.integer_or(2, 1)? as i32;
        let last = stack.integer_or(3, stack.length(1) as i64)? as i32;
        if first <= last && (i64::from(last) - i64::from(first) > UNPACKED_MAX || last == i32::MAX) {
            return Err(stack.error("too many results to unpack"));
        }
    }
    Ok(Return::Original)
}

/// Replaces `collectgarbage`. Scripts can't change the collector's settings, because those would outlast the run.
fn collectgarbage(stack: &mut Stack<'_>) -> Result<Return> {
    const OPTIONS: [&str; 7] = ["collect", "step", "count", "setpause", "setstepmul", "stop", "restart"];
    let option = if stack.argument(1).is_nil() { 0 } else { stack.option(1, &OPTIONS)? };
    match OPTIONS[option] {
        "collect" => {
            stack.collect_garbage();
            stack.meter().look(0)?;
            stack.return_number(0)
        }
        // As if the step had ended a cycle, so that loops which wait for that end.
        "step" => stack.return_boolean(true),
        "count" => stack.return_number(stack.meter().allocated() as f64 / 1024.0),
        "setpause" | "setstepmul" => stack.return_number(200),
        _ => stack.return_number(0),
    }
}

fn loadstring(stack: &mut Stack<'_>) -> Result<Return> {
    let text = stack.string(1)?;
    let name = if stack.argument(2).is_nil() { text } else { stack.string(2)? };
    let compiled = stack.compile(text, name);
    function_or_message(stack, compiled)
}

fn load(stack: &mut Stack<'_>) -> Result<Return> {
    let name = if stack.argument(2).is_nil() { b"=(load)" } else { stack.string(2)? };
    if stack.argument(1) != Value::Function {
        return Err(stack.wrong_type(1, "function"));
    }
    let compiled = read_pieces(stack).and_then(|text| stack.compile(text.bytes(), name));
    function_or_message(stack, compiled)
}

/// Calls the first argument until it has no more text.
fn read_pieces<'a>(stack: &mut Stack<'a>) -> Result<Buffer<'a>> {
    let mut text = Buffer::new(stack.meter());
    loop {
        stack.push_copy(1)?;
        stack.call(0, None)?;
        stack.coerce_to_string(-1);
        match stack.get(-1) {
            Value::Nil | Value::String([]) => return Ok(text),
            Value::String(piece) => text.add(piece)?,
            _ => return Err(stack.error("reader function must return a string")),
        }
        stack.pop(1);
    }
}

fn function_or_message(stack: &mut Stack<'_>, compiled: Result<()>) -> Result<Return> {
    if compiled != Err(Error::Thrown) {
        return compiled.map(|()| Return::Values(1));
    }
    stack.push_nil()?;
    stack.push_copy(-2).map(|()| Return::Values(2))
}
