//! The stack of a Lua function. Places count from 1 at the bottom, or from -1 at the top.
//!
//! A wrong place or type is a bug of the caller, and panics. Access to tables is raw, without metamethods.

use std::cell::RefMut;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::{mem, ptr, slice};

use jumpgate_commands::script::Host;
use mlua_sys::{self as ffi, lua_State};

use super::{Error, Native, Result, Shared, UPVALUE};
use crate::meter::{Meter, Stop};
use crate::run::Run;

/// The compiler gets its text in pieces of this size, and the clock is read for each. Compiling some texts takes
/// quadratic time.
const PIECE_BYTES: usize = 512;

/// A value on the stack.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    /// Beyond the top, or an argument that wasn't given.
    Missing,
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    Function,
    Thread,
    /// `cjson.null`, the only userdata.
    Null,
}

impl Value<'_> {
    pub(crate) const fn type_name(self) -> &'static str {
        match self {
            Self::Missing => "no value",
            Self::Nil => "nil",
            Self::Boolean(_) => "boolean",
            Self::Number(_) => "number",
            Self::String(_) => "string",
            Self::Table => "table",
            Self::Function => "function",
            Self::Thread => "thread",
            Self::Null => "userdata",
        }
    }

    pub(crate) const fn is_nil(self) -> bool {
        matches!(self, Self::Missing | Self::Nil)
    }

    pub(crate) const fn is_true(self) -> bool {
        !matches!(self, Self::Missing | Self::Nil | Self::Boolean(false))
    }
}

/// The places in Lua's registry, which scripts can't reach.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Slot {
    /// The compiled scripts by their digests.
    Scripts = 1,
    ErrorHandler,
    /// The table that has the global variables.
    Globals,
    /// The view of it that scripts get.
    GlobalsView,
    /// The metatables of the views, by the names of the libraries.
    Libraries,
    /// The table behind each view.
    Views,
    /// The view of the metatable of strings.
    StringMetatableView,
    /// The function of a library that is about to be called.
    Callback,
}

/// A function that is running.
#[derive(Debug)]
pub(crate) struct Frame {
    /// The name of its chunk, such as `@user_script`.
    pub(crate) source: String,
    /// The chunk's name as error messages show it.
    pub(crate) short_source: String,
    /// Negative unless it is written in Lua.
    pub(crate) line: i32,
    pub(crate) name: Option<String>,
    pub(crate) is_method: bool,
}

/// The stack of the running function.
pub(crate) struct Stack<'a> {
    state: *mut lua_State,
    shared: &'a Shared,
    /// This many values at the bottom stay in place for `'a`, so that their strings can be borrowed.
    pinned: c_int,
    /// The stack may grow to this size without asking Lua. It is always above `pinned`.
    capacity: c_int,
}

impl<'a> Stack<'a> {
    /// # Safety
    /// `state` runs a C function that got at least `arguments` values, or is the idle main thread. Nothing else uses it
    /// during `'a`, and `shared.is_in_lua` is false.
    pub(super) unsafe fn new(state: *mut lua_State, shared: &'a Shared, arguments: c_int) -> Self {
        Self { state, shared, pinned: arguments, capacity: arguments + ffi::LUA_MINSTACK - 1 }
    }

    pub(crate) const fn meter(&self) -> &'a Meter {
        &self.shared.meter
    }

    pub(crate) fn run(&self) -> RefMut<'a, Run> {
        self.shared.run.borrow_mut()
    }

    /// The host of the run.
    pub(crate) fn host(&mut self) -> &mut dyn Host {
        // SAFETY: `Vm::enter` has borrowed it. No other stack can be made while this one is borrowed.
        unsafe { self.shared.host.get().expect("scripts run with a host").as_mut() }
    }

    pub(crate) fn top(&self) -> i32 {
        // SAFETY: The state is valid.
        unsafe { ffi::lua_gettop(self.state) }
    }

    /// The number of arguments.
    pub(crate) const fn arguments(&self) -> i32 {
        self.pinned
    }

    /// Makes all values count as arguments.
    pub(crate) fn pin(&mut self) -> Result<()> {
        self.reserve(1)?;
        self.pinned = self.top();
        Ok(())
    }

    pub(crate) fn get(&self, place: i32) -> Value<'_> {
        // SAFETY: The value can't be removed while `self` is borrowed.
        unsafe { self.value(place) }
    }

    pub(crate) fn argument(&self, number: i32) -> Value<'a> {
        // SAFETY: The value is pinned.
        if (1..=self.pinned).contains(&number) { unsafe { self.value(number) } } else { Value::Missing }
    }

    /// # Safety
    /// The value stays on the stack during `'v`.
    unsafe fn value<'v>(&self, place: i32) -> Value<'v> {
        if place == 0 || place.abs() > self.top() {
            return Value::Missing;
        }
        // SAFETY: The place is valid, and each value is read as its own type.
        unsafe {
            match ffi::lua_type(self.state, place) {
                ffi::LUA_TNIL => Value::Nil,
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(self.state, place) != 0),
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(self.state, place)),
                ffi::LUA_TSTRING => {
                    let mut length = 0;
                    let start = ffi::lua_tolstring(self.state, place, &raw mut length);
                    Value::String(slice::from_raw_parts(start.cast(), length))
                }
                ffi::LUA_TTABLE => Value::Table,
                ffi::LUA_TFUNCTION => Value::Function,
                ffi::LUA_TTHREAD => Value::Thread,
                _ => Value::Null,
            }
        }
    }

    /// A number, or a string that Lua reads as one.
    pub(crate) fn to_number(&self, place: i32) -> Option<f64> {
        let place = self.valid(place);
        // SAFETY: The place is valid.
        unsafe { (ffi::lua_isnumber(self.state, place) != 0).then(|| ffi::lua_tonumber(self.state, place)) }
    }

    /// Turns a number into its string. Other values stay as they are.
    pub(crate) fn coerce_to_string(&mut self, place: i32) {
        // SAFETY: The place is valid, and a string isn't changed.
        unsafe { ffi::lua_tolstring(self.state, self.valid(place), ptr::null_mut()) };
    }

    /// `#table`
    pub(crate) fn length(&self, table: i32) -> usize {
        // SAFETY: It is a table.
        unsafe { ffi::lua_objlen(self.state, self.table(table)) }
    }

    /// The place, counted from the bottom.
    fn valid(&self, place: i32) -> c_int {
        let top = self.top();
        assert!(place != 0 && place.abs() <= top, "no value at {place}");
        if place < 0 { top + 1 + place } else { place }
    }

    fn table(&self, place: i32) -> c_int {
        let place = self.valid(place);
        // SAFETY: The place is valid.
        assert!(unsafe { ffi::lua_type(self.state, place) } == ffi::LUA_TTABLE, "no table at {place}");
        place
    }

    /// Checks that so many values may be removed.
    fn unpinned(&self, count: i32) {
        assert!(count >= 0 && self.top() - count >= self.pinned, "{count} values can't be removed");
    }

    /// Makes room for `count` more values.
    fn reserve(&mut self, count: c_int) -> Result<()> {
        let needed = self.top() + count;
        if needed > self.capacity {
            // SAFETY: It raises no error.
            if unsafe { ffi::lua_checkstack(self.state, count) } == 0 {
                return Err(self.error("stack overflow (too many values)"));
            }
            self.capacity = needed;
        }
        Ok(())
    }

    /// Calls a function that needs one free slot.
    fn with_slot<T>(&mut self, push: impl FnOnce(*mut lua_State) -> T) -> Result<T> {
        self.reserve(1)?;
        let result = push(self.state);
        self.meter().spend(1)?;
        Ok(result)
    }

    pub(crate) fn pop(&mut self, count: i32) {
        self.unpinned(count);
        // SAFETY: The values exist, and aren't borrowed.
        unsafe { ffi::lua_pop(self.state, count) }
    }

    /// Removes the value below the top.
    pub(crate) fn pop_second(&mut self) {
        self.unpinned(2);
        // SAFETY: The values exist, and aren't borrowed.
        unsafe { ffi::lua_remove(self.state, -2) }
    }

    /// Moves the top value below the `count` values under it.
    pub(crate) fn sink(&mut self, count: i32) {
        self.unpinned(count + 1);
        // SAFETY: The values exist, and aren't borrowed.
        unsafe { ffi::lua_insert(self.state, -count - 1) }
    }

    /// Replaces all values but the arguments by this error message.
    pub(crate) fn throw(&mut self, message: &[u8]) -> Error {
        // SAFETY: There is a slot above the pinned values.
        unsafe {
            ffi::lua_settop(self.state, self.pinned);
            ffi::lua_pushlstring_(self.state, message.as_ptr().cast(), message.len());
        }
        Error::Thrown
    }

    pub(crate) fn push_nil(&mut self) -> Result<()> {
        // SAFETY: A slot is free. The same holds for the other calls of `with_slot`.
        self.with_slot(|state| unsafe { ffi::lua_pushnil(state) })
    }

    pub(crate) fn push_null(&mut self) -> Result<()> {
        self.with_slot(|state| unsafe { ffi::lua_pushlightuserdata(state, ptr::null_mut()) })
    }

    pub(crate) fn push_boolean(&mut self, is_true: bool) -> Result<()> {
        self.with_slot(|state| unsafe { ffi::lua_pushboolean(state, is_true.into()) })
    }

    pub(crate) fn push_number(&mut self, number: f64) -> Result<()> {
        self.with_slot(|state| unsafe { ffi::lua_pushnumber(state, number) })
    }

    pub(crate) fn push_string(&mut self, bytes: impl AsRef<[u8]>) -> Result<()> {
        let (bytes, meter) = (bytes.as_ref(), self.meter());
        meter.spend_bytes(bytes.len())?;
        if !meter.has_room_for(bytes.len()) {
            self.collect_garbage();
            if !meter.has_room_for(bytes.len()) {
                return Err(meter.stop(Stop::OutOfMemory).into());
            }
        }
        meter.claim(bytes.len())?;
        self.with_slot(|state| unsafe { ffi::lua_pushlstring_(state, bytes.as_ptr().cast(), bytes.len()) })
    }

    /// Pushes an empty table with room for a list of about `items`.
    pub(crate) fn push_table(&mut self, items: usize) -> Result<()> {
        self.with_slot(|state| unsafe { ffi::lua_createtable(state, items.min(1 << 12) as c_int, 0) })
    }

    pub(crate) fn push_copy(&mut self, place: i32) -> Result<()> {
        let place = self.valid(place);
        self.with_slot(|state| unsafe { ffi::lua_pushvalue(state, place) })
    }

    /// Pushes the value that was given to the running [`Native`]. Only one of those may call this.
    pub(crate) fn push_upvalue(&mut self) -> Result<()> {
        // SAFETY: `lua_getstack` only fills the record.
        assert!(unsafe { ffi::lua_getstack(self.state, 0, &mut mem::zeroed()) } != 0, "no function runs");
        self.with_slot(|state| unsafe { ffi::lua_pushvalue(state, UPVALUE) })
    }

    /// Pushes a function that compares its two arguments with `<`.
    pub(crate) fn push_less_than(&mut self) -> Result<()> {
        self.with_slot(|state| unsafe { ffi::lua_pushcfunction(state, super::less_than) })
    }

    pub(crate) fn push_function(&mut self, native: Native) -> Result<()> {
        self.push_nil()?;
        self.bind(native)
    }

    /// Replaces the top value by a function that has it as its upvalue.
    pub(crate) fn bind(&mut self, native: Native) -> Result<()> {
        self.push_nil()?;
        self.push_closure(native)
    }

    /// Replaces the C function at the top by one that calls `native` first.
    pub(crate) fn guard(&mut self, native: Native) -> Result<()> {
        self.unpinned(1);
        self.with_slot(|state| unsafe {
            assert!(ffi::lua_iscfunction(state, -1) != 0 && ffi::lua_getupvalue(state, -1, 2).is_null());
            if ffi::lua_getupvalue(state, -1, 1).is_null() {
                ffi::lua_pushnil(state);
            }
            ffi::lua_insert(state, -2);
        })?;
        self.push_closure(native)
    }

    fn push_closure(&mut self, native: Native) -> Result<()> {
        self.unpinned(2);
        self.with_slot(|state| unsafe {
            ffi::lua_pushlightuserdata(state, native as *mut c_void);
            ffi::lua_pushcclosure(state, super::trampoline, 3);
        })
    }

    pub(crate) fn load(&mut self, slot: Slot) -> Result<()> {
        self.with_slot(|state| unsafe { ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, slot as c_int) })
    }

    /// Pops a value into the registry.
    pub(crate) fn store(&mut self, slot: Slot) {
        self.unpinned(1);
        // SAFETY: The value exists.
        unsafe { ffi::lua_rawseti_(self.state, ffi::LUA_REGISTRYINDEX, slot as c_int) }
    }

    /// Replaces the key at the top by its value in `table`.
    pub(crate) fn get_entry(&mut self, table: i32) {
        self.unpinned(1);
        // SAFETY: The table and the key exist.
        unsafe { ffi::lua_rawget_(self.state, self.table(table)) }
    }

    /// Like [`Self::get_entry`], but with metamethods.
    pub(crate) fn index(&mut self, table: i32) -> Result<()> {
        let table = self.table(table);
        self.with_slot(|state| unsafe { ffi::lua_pushcfunction(state, super::index) })?;
        self.push_copy(table)?;
        self.push_copy(-3)?;
        self.call(2, None)?;
        self.pop_second();
        Ok(())
    }

    /// Pushes `table[name]`.
    pub(crate) fn get_field(&mut self, table: i32, name: impl AsRef<[u8]>) -> Result<Value<'_>> {
        let table = self.valid(table);
        self.push_string(name)?;
        self.get_entry(table);
        Ok(self.get(-1))
    }

    /// Pushes `table[number]`.
    pub(crate) fn get_item(&mut self, table: i32, number: i32) -> Result<Value<'_>> {
        let table = self.table(table);
        self.with_slot(|state| unsafe { ffi::lua_rawgeti_(state, table, number) })?;
        Ok(self.get(-1))
    }

    /// Pops a value and the key below it into `table`.
    pub(crate) fn set_entry(&mut self, table: i32) -> Result<()> {
        self.unpinned(2);
        match self.get(-2) {
            Value::Nil => return Err(self.throw(b"table index is nil")),
            Value::Number(key) if key.is_nan() => return Err(self.throw(b"table index is NaN")),
            // SAFETY: The table, the value and a valid key exist.
            _ => unsafe { ffi::lua_rawset(self.state, self.table(table)) },
        }
        Ok(self.meter().spend(1)?)
    }

    /// Pops a value into `table[name]`.
    pub(crate) fn set_field(&mut self, table: i32, name: impl AsRef<[u8]>) -> Result<()> {
        let table = self.valid(table);
        self.push_string(name)?;
        self.sink(1);
        self.set_entry(table)
    }

    /// Pops a value into `table[number]`.
    pub(crate) fn set_item(&mut self, table: i32, number: i32) -> Result<()> {
        self.unpinned(1);
        // SAFETY: The table and the value exist.
        unsafe { ffi::lua_rawseti_(self.state, self.table(table), number) };
        Ok(self.meter().spend(1)?)
    }

    /// Calls `visit` for each entry of `table` until `visit` returns false, and returns whether all entries were
    /// visited. `visit` finds a copy of the key and the value at the top, and may pop them. It must not change the
    /// table.
    pub(crate) fn each(&mut self, table: i32, mut visit: impl FnMut(&mut Self) -> Result<bool>) -> Result<bool> {
        let (table, top, pinned) = (self.table(table), self.top(), self.pinned);
        // The search for the first entry may pass many empty places.
        self.meter().spend_call()?;
        self.reserve(4)?;
        self.push_nil()?;
        let mut goes_on = true;
        // SAFETY: The slots are reserved. The key is from the last `lua_next`, which would raise an error for another.
        while goes_on && unsafe { ffi::lua_next(self.state, table) } != 0 {
            unsafe {
                ffi::lua_pushvalue(self.state, -2);
                ffi::lua_insert(self.state, -2);
            }
            self.meter().spend(1)?;
            goes_on = visit(self)?;
            assert!(self.pinned == pinned);
            self.pop(self.top() - top - 1);
        }
        self.pop(self.top() - top);
        Ok(goes_on)
    }

    /// Pops a table or nil, and makes it the metatable of the value at `place`.
    pub(crate) fn set_metatable(&mut self, place: i32) {
        self.unpinned(1);
        assert!(matches!(self.get(-1), Value::Table | Value::Nil));
        // SAFETY: Both values exist.
        unsafe { ffi::lua_setmetatable(self.state, self.valid(place)) };
    }

    /// Pops a table, and makes it the environment of the function at `place`.
    pub(crate) fn set_environment(&mut self, place: i32) {
        self.unpinned(1);
        self.table(-1);
        // SAFETY: Both values exist.
        unsafe { ffi::lua_setfenv(self.state, self.valid(place)) };
    }

    /// Pushes the environment of this thread, which new chunks get.
    pub(crate) fn push_thread_environment(&mut self) -> Result<()> {
        self.with_slot(|state| unsafe { ffi::lua_pushvalue(state, ffi::LUA_GLOBALSINDEX) })
    }

    /// Pops a table, and makes it the environment of this thread.
    pub(crate) fn set_thread_environment(&mut self) {
        self.unpinned(1);
        self.table(-1);
        // SAFETY: It is a table.
        unsafe { ffi::lua_replace(self.state, ffi::LUA_GLOBALSINDEX) }
    }

    /// Lets the limits hold for the value at `place`, if it is a coroutine. It is about to be resumed.
    pub(crate) fn watch_coroutine(&mut self, place: i32) {
        if self.get(place) == Value::Thread {
            // SAFETY: It is a thread of this state.
            unsafe { self.shared.watch(ffi::lua_tothread(self.state, place)) }
        }
    }

    /// Collects all garbage, unless the run is stopped or has too few steps left for that.
    pub(crate) fn collect_garbage(&mut self) {
        if self.meter().spend_bytes(self.meter().allocated()).is_err() {
            return;
        }
        // SAFETY: Borrowed strings are on the stack, and stay.
        unsafe { ffi::lua_gc(self.state, ffi::LUA_GCCOLLECT, 0) };
        self.meter().note_collection();
    }

    /// Replaces a function and the `arguments` above it by its first result. An error goes through the function at `handler`.
    pub(crate) fn call(&mut self, arguments: i32, handler: Option<i32>) -> Result<()> {
        self.unpinned(arguments + 1);
        let handler = handler.map_or(0, |place| self.valid(place));
        // SAFETY: The values exist, and the call is protected.
        self.in_lua(|state| unsafe { ffi::lua_pcall(state, arguments, 1, handler) })
    }

    /// Pushes the function for a text of Lua. A compiled chunk is a syntax error.
    pub(crate) fn compile(&mut self, text: &[u8], name: &[u8]) -> Result<()> {
        // The compiler doesn't protect the name from the garbage collector, but the stack does.
        self.push_string(name.split(|byte| *byte == 0).next().unwrap_or_default())?;
        self.reserve(ffi::LUA_MINSTACK)?;
        let mut reader = Reader { first: b" ", rest: text, meter: self.meter() };
        // SAFETY: Lua's strings end with a zero, the reader outlives the call, and the call is protected.
        let compiled = self.in_lua(|state| unsafe {
            ffi::lua_load(state, read_piece, (&raw mut reader).cast(), ffi::lua_tostring(state, -1))
        });
        self.pop_second();
        compiled
    }

    /// Makes a protected call that returns Lua's status.
    fn in_lua(&mut self, call: impl FnOnce(*mut lua_State) -> c_int) -> Result<()> {
        // SAFETY: The state is valid.
        unsafe { self.shared.watch(self.state) };
        self.shared.is_in_lua.set(true);
        let status = call(self.state);
        self.shared.is_in_lua.set(false);
        self.meter().check()?;
        if status == ffi::LUA_OK { Ok(()) } else { Err(Error::Thrown) }
    }

    /// The running function for level 0, its caller for 1, and so on.
    pub(crate) fn frame(&self, level: i32) -> Option<Frame> {
        // SAFETY: Zeros are a valid record. Lua fills it with null or with strings that end with a zero.
        unsafe {
            let text = |start: *const c_char| {
                let bytes = (!start.is_null()).then(|| CStr::from_ptr(start).to_bytes())?;
                Some(String::from_utf8_lossy(&bytes[..bytes.len().min(1024)]).into_owned())
            };
            let mut record: ffi::lua_Debug = mem::zeroed();
            if ffi::lua_getstack(self.state, level, &raw mut record) == 0 {
                return None;
            }
            ffi::lua_getinfo(self.state, c"nSl".as_ptr(), &raw mut record);
            Some(Frame {
                source: text(record.source)?,
                short_source: text(record.short_src.as_ptr())?,
                line: record.currentline,
                name: text(record.name),
                is_method: text(record.namewhat).is_some_and(|kind| kind == "method"),
            })
        }
    }
}

/// The text that the compiler hasn't read yet.
struct Reader<'a> {
    /// A space that is fed to the compiler first. Lua recognizes a compiled chunk by its first byte and doesn't verify
    /// it, so the space rules such chunks out.
    first: &'a [u8],
    rest: &'a [u8],
    meter: &'a Meter,
}

unsafe extern "C-unwind" fn read_piece(_: *mut lua_State, reader: *mut c_void, length: *mut usize) -> *const c_char {
    // SAFETY: `Stack::compile` passes its reader, and Lua a place for the length.
    let (reader, length) = unsafe { (&mut *reader.cast::<Reader<'_>>(), &mut *length) };
    let mut piece = mem::take(&mut reader.first);
    if piece.is_empty() && reader.meter.look(reader.rest.len().min(PIECE_BYTES)).is_ok() {
        (piece, reader.rest) = reader.rest.split_at(reader.rest.len().min(PIECE_BYTES));
    }
    *length = piece.len();
    piece.as_ptr().cast()
}
