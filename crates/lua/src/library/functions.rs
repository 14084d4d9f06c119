//! `redis.register_function`. A library's code runs anew for each `FCALL`, and only the function that is called is
//! kept.

use jumpgate_commands::functions::{FLAGS, Function, NO_NAME, is_name};

use crate::reply::refuse;
use crate::vm::{Result, Return, Slot, Stack, Value};

/// The most functions of a library, and the longest name or description. These are stored outside of Lua's memory.
const FUNCTIONS_MAX: usize = 4096;
const TEXT_BYTES_MAX: usize = 4096;

pub(super) fn register(stack: &mut Stack<'_>) -> Result<Return> {
    let Some(is_call) = stack.run().loading.as_ref().map(|loading| loading.wanted.is_some()) else {
        return Err(refuse(stack, "redis.register_function can only be called on FUNCTION LOAD command"));
    };
    let mut function = Function::default();
    // The name and the callback come to the top.
    match (stack.arguments(), stack.argument(1)) {
        (1, Value::Table) => {
            stack.each(1, |stack| take_named(stack, &mut function).map(|()| true))?;
            stack.get_field(1, "function_name")?;
            stack.get_field(1, "callback")?;
        }
        (1, _) => {
            return Err(refuse(
                stack,
                "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
            ));
        }
        (2, _) => [1, 2].into_iter().try_for_each(|argument| stack.push_copy(argument))?,
        _ => return Err(refuse(stack, "wrong number of arguments to redis.register_function")),
    }
    function.name = match (stack.get(-2), stack.get(-1)) {
        (Value::String(name), Value::Function) if is_name(name) && name.len() <= TEXT_BYTES_MAX => {
            String::from_utf8_lossy(name).into_owned()
        }
        (Value::String(_), Value::Function) => return Err(refuse(stack, NO_NAME)),
        _ => return Err(refuse(stack, "redis.register_function needs a name and a callback")),
    };
    let mut run = stack.run();
    let loading = run.loading.get_or_insert_default();
    let is_named = |name: &[u8]| name.eq_ignore_ascii_case(function.name.as_bytes());
    let complaint = if is_call {
        if loading.wanted.as_deref().is_some_and(is_named) {
            drop(run);
            stack.store(Slot::Callback);
        }
        return Ok(Return::Values(0));
    } else if loading.functions.iter().any(|known| is_named(known.name.as_bytes())) {
        "Function already exists in the library"
    } else if loading.functions.len() == FUNCTIONS_MAX {
        "the library has too many functions"
    } else {
        loading.functions.push(function);
        return Ok(Return::Values(0));
    };
    drop(run);
    Err(refuse(stack, complaint))
}

/// Takes the named argument at the top.
fn take_named(stack: &mut Stack<'_>, function: &mut Function) -> Result<()> {
    match (stack.get(-2), stack.get(-1)) {
        (Value::String(b"function_name" | b"callback"), _) => {}
        (Value::String(b"description"), Value::String(text)) => {
            function.description = Some(text[..text.len().min(TEXT_BYTES_MAX)].into());
        }
        (Value::String(b"flags"), Value::Table) => {
            let are_known = stack.each(stack.top(), |stack| {
                let Value::String(name) = stack.get(-1) else { return Ok(false) };
                let bit = FLAGS.iter().position(|flag| name.eq_ignore_ascii_case(flag.as_bytes()));
                Ok(bit.inspect(|bit| function.flags |= 1 << bit).is_some())
            })?;
            if !are_known {
                return Err(refuse(stack, "unknown flag given"));
            }
        }
        _ => return Err(refuse(stack, "unknown argument given to redis.register_function")),
    }
    Ok(())
}
