//! The functions that scripts call, with a file for each library.
//!
//! Lua's own functions stay where they are harmless. Those that could crash, run without end, or bypass the sandbox's
//! read-only views are guarded or replaced. A *guard* is a Rust function that runs before the original.

mod base;
mod bit;
mod cjson;
mod cmsgpack;
mod coroutine;
mod functions;
mod math;
mod os;
mod redis;
mod string;
mod structs;
mod table;

pub use self::redis::digest;
pub(crate) use self::redis::hexadecimal;
use crate::vm::{Native, Result, Stack, Value};

/// How deep the values of JSON and MessagePack may be nested. Each level takes frames of the thread's stack.
const NESTING_MAX: i32 = 1000;

/// Fills the table at the top.
type Open = fn(&mut Stack<'_>) -> Result<()>;

const LIBRARIES: [(&str, Open); 11] = [
    ("_G", base::open),
    ("bit", bit::open),
    ("cjson", cjson::open),
    ("cmsgpack", cmsgpack::open),
    ("coroutine", coroutine::open),
    ("math", math::open),
    ("os", os::open),
    ("redis", redis::open),
    ("string", string::open),
    ("struct", structs::open),
    ("table", table::open),
];

/// Completes the globals of a new state.
pub(crate) fn open(stack: &mut Stack<'_>) -> Result<()> {
    stack.push_thread_environment()?;
    let globals = stack.top();
    for (name, open) in LIBRARIES {
        if stack.get_field(globals, name)? == Value::Nil {
            stack.pop(1);
            stack.push_table(0)?;
        }
        open(stack)?;
        stack.set_field(globals, name)?;
    }
    stack.pop(1);
    Ok(())
}

/// Adds functions to the table at the top.
fn define(stack: &mut Stack<'_>, functions: &[(&str, Native)]) -> Result<()> {
    functions.iter().try_for_each(|(name, native)| {
        stack.push_function(*native)?;
        stack.set_field(-2, name)
    })
}

/// Puts guards in front of functions of the table at the top.
fn guard(stack: &mut Stack<'_>, guards: &[(&str, Native)]) -> Result<()> {
    guards.iter().try_for_each(|(name, native)| {
        stack.get_field(-1, name)?;
        stack.guard(*native)?;
        stack.set_field(-2, name)
    })
}

/// Adds strings to the table at the top.
fn define_strings(stack: &mut Stack<'_>, strings: &[(&str, &str)]) -> Result<()> {
    strings.iter().try_for_each(|(name, text)| {
        stack.push_string(text)?;
        stack.set_field(-2, name)
    })
}

/// The number of entries of the table at the top and its highest key, if all keys are positive integers.
fn list_shape(stack: &mut Stack<'_>) -> Result<Option<(i64, i64)>> {
    let (mut count, mut highest) = (0, 0);
    let is_list = stack.each(-1, |stack| {
        let Value::Number(key) = stack.get(-2) else { return Ok(false) };
        (count, highest) = (count + 1, highest.max(key as i64));
        Ok(key >= 1.0 && key.fract() == 0.0)
    })?;
    Ok(is_list.then_some((count, highest)))
}
