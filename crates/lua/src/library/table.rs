//! Guards for Lua's library `table`. Its loops are written in C, where Lua doesn't call the hook that enforces the time
//! limit.

use crate::sandbox;
use crate::vm::{Result, Return, Stack, Value};

/// The most items that one call moves: more than a list in 64 MiB has. A table with gaps can claim any length.
const MOVES_MAX: i64 = 1 << 22;

pub(super) fn open(stack: &mut Stack<'_>) -> Result<()> {
    super::guard(
        stack,
        &[("foreach", sandbox::guard_read), ("insert", guard_insert), ("remove", guard_remove), ("sort", guard_sort)],
    )
}

fn guard_insert(stack: &mut Stack<'_>) -> Result<Return> {
    if stack.argument(1) == Value::Table && stack.arguments() == 3 {
        let place = stack.integer(2)? as i32;
        count_moves(stack, place)?;
    }
    sandbox::guard_write(stack)
}

fn guard_remove(stack: &mut Stack<'_>) -> Result<Return> {
    if stack.argument(1) == Value::Table
        && let place @ 1.. = stack.integer_or(2, 0)? as i32
    {
        count_moves(stack, place)?;
    }
    Ok(Return::Original)
}

/// Counts the work of moving the items from `place` on.
fn count_moves(stack: &mut Stack<'_>, place: i32) -> Result<()> {
    let moves = stack.length(1) as i64 - i64::from(place);
    if moves > MOVES_MAX {
        return Err(stack.error("too many items to move"));
    }
    Ok(stack.meter().spend(moves.max(0) as usize)?)
}

/// Guards `table.sort`. With a comparison function, the hook runs for each comparison.
fn guard_sort(stack: &mut Stack<'_>) -> Result<Return> {
    if stack.argument(1) != Value::Table || !stack.argument(2).is_nil() {
        return Ok(Return::Original);
    }
    stack.push_less_than().map(|()| Return::OriginalWith(2))
}
