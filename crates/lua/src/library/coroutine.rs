//! Lua's coroutines. Each has a hook of its own, which is set before it is resumed.

use crate::vm::{Result, Return, Stack};

pub(super) fn open(stack: &mut Stack<'_>) -> Result<()> {
    super::guard(stack, &[("resume", guard_resume), ("wrap", |_| Ok(Return::OriginalThen(guard_wrapper)))])
}

fn guard_resume(stack: &mut Stack<'_>) -> Result<Return> {
    stack.watch_coroutine(1);
    Ok(Return::Original)
}

/// Guards the function that `wrap` has made. Its upvalue is the coroutine.
fn guard_wrapper(stack: &mut Stack<'_>) -> Result<Return> {
    stack.guard(|stack| {
        stack.push_upvalue()?;
        stack.watch_coroutine(-1);
        Ok(Return::Original)
    })?;
    Ok(Return::Values(1))
}
