//! Keeps one script from changing what the next one sees.
//!
//! A script never gets the table of the globals or of a library. It gets a *view*: an empty table whose metatable reads
//! from the real one and catches each write. Functions that ignore metatables have guards here.
//!
//! With strict globals a write to a view is an error. Otherwise the view becomes an ordinary table with a copy of the
//! entries. After a run that has done either, all views are replaced. So a run that only reads costs nothing here.

use crate::vm::{Result, Return, Slot, Stack, Value};

/// The global names of the tables that get views.
const LIBRARIES: [&str; 11] =
    ["_G", "bit", "cjson", "cmsgpack", "coroutine", "math", "os", "redis", "string", "struct", "table"];
const READ_ONLY: &str = "Attempt to modify a readonly table";

/// Hides the globals and the libraries, which must be complete, behind views.
pub(crate) fn seal(stack: &mut Stack<'_>) -> Result<()> {
    stack.push_thread_environment()?;
    let globals = stack.top();
    stack.push_table(0)?;
    for name in LIBRARIES {
        stack.get_field(globals, name)?;
        into_view_metatable(stack)?;
        stack.set_field(-2, name)?;
    }
    stack.store(Slot::Libraries);
    stack.push_table(0)?;
    stack.push_function(read_unknown_global)?;
    stack.set_field(-2, "__index")?;
    stack.set_metatable(globals);
    stack.store(Slot::Globals);
    renew(stack)
}

/// Replaces all views, and the metatable of strings.
pub(crate) fn renew(stack: &mut Stack<'_>) -> Result<()> {
    // Give the Lua thread an empty environment first. Each function that is created later inherits that environment, and would
    // otherwise keep the old view of the globals from being freed.
    stack.push_table(0)?;
    stack.set_thread_environment();
    stack.push_table(0)?;
    stack.store(Slot::Views);
    stack.load(Slot::Globals)?;
    stack.load(Slot::Libraries)?;
    let (globals, libraries) = (stack.top() - 1, stack.top());
    for name in LIBRARIES {
        stack.get_field(libraries, name)?;
        into_view(stack)?;
        stack.set_field(globals, name)?;
    }
    stack.get_field(globals, "redis")?;
    stack.set_field(globals, "server")?;
    stack.get_field(globals, "_G")?;
    stack.store(Slot::GlobalsView);

    stack.push_string("")?;
    stack.push_table(0)?;
    stack.get_field(globals, "string")?;
    stack.set_field(-2, "__index")?;
    stack.push_copy(-1)?;
    into_view_metatable(stack)?;
    into_view(stack)?;
    stack.store(Slot::StringMetatableView);
    stack.set_metatable(-2);
    stack.pop(3);
    Ok(())
}

/// Replaces the table at the top by the metatable for its views.
fn into_view_metatable(stack: &mut Stack<'_>) -> Result<()> {
    stack.push_table(0)?;
    stack.push_copy(-2)?;
    stack.set_field(-2, "__index")?;
    stack.push_function(write_to_view)?;
    stack.set_field(-2, "__newindex")?;
    stack.pop_second();
    Ok(())
}

/// Replaces the metatable at the top by a new view that has it.
fn into_view(stack: &mut Stack<'_>) -> Result<()> {
    let metatable = stack.top();
    stack.push_table(0)?;
    stack.push_copy(metatable)?;
    stack.set_metatable(-2);
    stack.load(Slot::Views)?;
    stack.push_copy(-2)?;
    stack.get_field(metatable, "__index")?;
    stack.set_entry(-3)?;
    stack.pop(1);
    stack.pop_second();
    Ok(())
}

/// Whether the first argument is a read-only view; if so, the table behind it is pushed. A view that may be changed is
/// turned into an ordinary table instead.
fn is_read_only(stack: &mut Stack<'_>) -> Result<bool> {
    if stack.argument(1) != Value::Table {
        return Ok(false);
    }
    stack.load(Slot::Views)?;
    stack.push_copy(1)?;
    stack.get_entry(-2);
    if stack.get(-1) == Value::Table {
        if stack.run().is_strict {
            stack.pop_second();
            return Ok(true);
        }
        stack.run().has_touched_views = true;
        copy_entries(stack, -1, 1)?;
        stack.push_nil()?;
        stack.set_metatable(1);
        stack.push_copy(1)?;
        stack.push_nil()?;
        stack.set_entry(-4)?;
    }
    stack.pop(2);
    Ok(false)
}

fn copy_entries(stack: &mut Stack<'_>, from: i32, to: i32) -> Result<()> {
    stack.each(from, |stack| stack.set_entry(to).map(|()| true)).map(drop)
}

/// `__newindex` of a view.
fn write_to_view(stack: &mut Stack<'_>) -> Result<Return> {
    // Lua has already made room for the key.
    stack.run().has_touched_views = true;
    if is_read_only(stack)? {
        return Err(stack.error(READ_ONLY));
    }
    stack.push_copy(2)?;
    stack.push_copy(3)?;
    stack.set_entry(1).map(|()| Return::Values(0))
}

/// `__index` of the globals.
fn read_unknown_global(stack: &mut Stack<'_>) -> Result<Return> {
    if !stack.run().is_strict {
        return stack.return_nil();
    }
    let name = stack.string(2)?;
    let name = String::from_utf8_lossy(&name[..name.len().min(1024)]);
    Err(stack.error(format_args!("Script attempted to access nonexistent global variable '{name}'")))
}

/// Guards a function that changes its first argument.
pub(crate) fn guard_write(stack: &mut Stack<'_>) -> Result<Return> {
    if is_read_only(stack)? { Err(stack.throw(READ_ONLY.as_bytes())) } else { Ok(Return::Original) }
}

/// Guards a function that reads the entries of its first argument, but doesn't pass the table on.
pub(crate) fn guard_read(stack: &mut Stack<'_>) -> Result<Return> {
    Ok(if is_read_only(stack)? { Return::OriginalWith(1) } else { Return::Original })
}

/// Guards `pairs`, which returns its argument.
pub(crate) fn guard_pairs(stack: &mut Stack<'_>) -> Result<Return> {
    if !is_read_only(stack)? {
        return Ok(Return::Original);
    }
    stack.push_table(0)?;
    copy_entries(stack, -2, stack.top())?;
    stack.pop_second();
    Ok(Return::OriginalWith(1))
}

/// Guards `getmetatable`.
pub(crate) fn guard_getmetatable(stack: &mut Stack<'_>) -> Result<Return> {
    if let Value::String(_) = stack.argument(1) {
        if stack.run().is_strict {
            return stack.load(Slot::StringMetatableView).map(|()| Return::Values(1));
        }
        stack.run().has_touched_views = true;
    }
    if is_read_only(stack)? { stack.return_nil() } else { Ok(Return::Original) }
}
