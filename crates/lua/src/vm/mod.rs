//! A safe interface to Lua's C API. All `unsafe` code of the crate is in this module.
//!
//! mlua's own interface doesn't fit: its errors reach `pcall` as userdata where scripts expect strings and tables, and its
//! allocator can't stop a run. So only its bindings are used.
//!
//! Lua raises errors with `longjmp`, which must not skip a Rust frame that has something to drop. The invariants:
//!
//! - While Rust code runs, no allocation fails. An allocation above the limit succeeds and stops the run, which
//!   [`Stack`] then reports.
//! - [`Stack`] checks indices, types, keys and free slots first, and runs Lua code only in protected calls. There is no
//!   userdata, and so no `__gc`. Thus none of its calls raises an error.
//! - Errors are raised only by the `extern` functions here, after the Rust code has returned.
//!
//! A stopped run raises a *memory* error, whatever the reason. For memory errors Lua doesn't call the handler of
//! `xpcall`, which would run without the hook and so without a limit.

#![allow(unsafe_code, reason = "Lua is a C library")]

mod arguments;
mod stack;
#[cfg(test)]
mod string_hash;

use std::alloc::{self, Layout};
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_void};
use std::panic::{self, AssertUnwindSafe};
use std::ptr::{self, NonNull};

use jumpgate_commands::script::Host;
use mlua_sys::{self as ffi, lua_State};

pub(crate) use self::stack::{Slot, Stack, Value};
use crate::meter::{Meter, Stop, Stopped};
use crate::run::Run;

/// Enough for Lua's pointers and numbers.
const ALIGNMENT: usize = 8;
/// The upvalues of a [`Native`]: a value of its choice, the C function that it guards, and its address.
const UPVALUE: c_int = ffi::lua_upvalueindex(1);
const ORIGINAL: c_int = ffi::lua_upvalueindex(2);
const ADDRESS: c_int = ffi::lua_upvalueindex(3);
/// Lua makes these strings outside of any protected call, and would exit if that allocation failed. So they are made in
/// advance.
const UNPROTECTED_MESSAGES: [&str; 3] =
    ["error in error handling", "C stack overflow", "cannot resume non-suspended coroutine"];

/// A library function in Rust.
pub(crate) type Native = fn(&mut Stack<'_>) -> Result<Return>;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// How a [`Native`] ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Return {
    /// With so many values from the top of the stack.
    Values(usize),
    /// The guarded function goes on with the same arguments.
    Original,
    /// Like [`Self::Original`], but the top of the stack replaces this argument.
    OriginalWith(i32),
    /// Like [`Self::Original`]. Then this function gets the stack that it leaves.
    OriginalThen(Native),
}

/// Why a [`Native`] has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Error {
    /// The error value is on top of the stack.
    Thrown,
    Stopped,
}

impl From<Stopped> for Error {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}

/// The state that Lua's callbacks can reach.
struct Shared {
    meter: Meter,
    run: RefCell<Run>,
    /// Whether Lua's own code runs, so that an allocation may fail.
    is_in_lua: Cell<bool>,
    /// The coroutine that runs, or null.
    thread: Cell<*mut lua_State>,
    host: Cell<Option<NonNull<dyn Host>>>,
    /// A panic can't unwind through C, so it waits here.
    panic: Cell<Option<Box<dyn Any + Send>>>,
}

/// A Lua state with the libraries `base`, `coroutine`, `math`, `string` and `table`.
#[derive(Debug)]
pub(crate) struct Vm {
    state: NonNull<lua_State>,
    shared: NonNull<Shared>,
}

// SAFETY: A state belongs to no thread, nothing outside points into it, and it has a host only during `enter`.
unsafe impl Send for Vm {}

impl Vm {
    pub(crate) fn new(meter: Meter) -> Self {
        let shared = NonNull::from(Box::leak(Box::new(Shared {
            meter,
            run: RefCell::default(),
            is_in_lua: Cell::new(false),
            thread: Cell::new(ptr::null_mut()),
            host: Cell::new(None),
            panic: Cell::new(None),
        })));
        // SAFETY: `shared` outlives the state. Nothing raises an error, because no allocation fails.
        unsafe {
            let state = ffi::lua_newstate(allocate, shared.as_ptr().cast());
            for open in [ffi::luaopen_base, ffi::luaopen_math, ffi::luaopen_string, ffi::luaopen_table] {
                ffi::lua_pushcfunction(state, open);
                ffi::lua_call(state, 0, 0);
            }
            ffi::lua_register(state, c"pcall".as_ptr(), pcall);
            ffi::lua_register(state, c"xpcall".as_ptr(), xpcall);
            for message in UNPROTECTED_MESSAGES {
                ffi::lua_pushlstring_(state, message.as_ptr().cast(), message.len());
                ffi::lua_pushboolean(state, 1);
                ffi::lua_rawset(state, ffi::LUA_REGISTRYINDEX);
            }
            Self { state: NonNull::new(state).expect("no allocation fails"), shared }
        }
    }

    pub(crate) fn meter(&self) -> &Meter {
        // SAFETY: It lives until `drop`.
        &unsafe { self.shared.as_ref() }.meter
    }

    /// Lets `work` use the empty stack of the main thread.
    pub(crate) fn enter<T>(&mut self, host: Option<&mut dyn Host>, work: impl FnOnce(&mut Stack<'_>) -> T) -> T {
        let state = self.state.as_ptr();
        // SAFETY: The host is used only by `work`, and each call of this function sets it anew. Lua guarantees the free
        // slots of an empty stack.
        unsafe {
            let shared = self.shared.as_ref();
            let host = host.map(NonNull::from);
            shared.host.set(std::mem::transmute::<Option<NonNull<dyn Host + '_>>, Option<NonNull<dyn Host>>>(host));
            ffi::lua_settop(state, 0);
            let result = work(&mut Stack::new(state, shared, 0));
            ffi::lua_settop(state, 0);
            shared.host.set(None);
            if let Some(payload) = shared.panic.take() {
                panic::resume_unwind(payload);
            }
            result
        }
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        // SAFETY: Both were made by `new`, and the state is the last user of `shared`.
        unsafe {
            ffi::lua_close(self.state.as_ptr());
            drop(Box::from_raw(self.shared.as_ptr()));
        }
    }
}

impl Shared {
    /// # Safety
    /// `state` is a thread of a [`Vm`] that outlives `'a`.
    unsafe fn of<'a>(state: *mut lua_State) -> &'a Self {
        let mut shared = ptr::null_mut();
        // SAFETY: `Vm::new` has given this pointer to the allocator.
        unsafe {
            ffi::lua_getallocf(state, &raw mut shared);
            &*shared.cast()
        }
    }

    /// Notes that `thread` runs, and sets how often its hook is called. Each coroutine has a hook of its own.
    ///
    /// # Safety
    /// `thread` is a living thread of this state.
    unsafe fn watch(&self, thread: *mut lua_State) {
        self.thread.set(thread);
        let count = if self.meter.needs_collection() { 1 } else { self.meter.instructions_per_look() as c_int };
        // SAFETY: Lua allows these calls at any time, even in a signal handler.
        unsafe {
            if ffi::lua_gethookcount(thread) != count {
                ffi::lua_sethook(thread, Some(hook), ffi::LUA_MASKCALL | ffi::LUA_MASKCOUNT, count);
            }
        }
    }
}

/// Lua's allocator. It refuses to grow a block for a run that is stopped.
unsafe extern "C" fn allocate(shared: *mut c_void, block: *mut c_void, old: usize, new: usize) -> *mut c_void {
    // SAFETY: Lua passes the pointer of `Vm::new`, and a block of `old` bytes from this function, or null and 0.
    unsafe {
        let shared = &*shared.cast::<Shared>();
        if new > old && shared.meter.admit(old, new).is_err() && shared.is_in_lua.get() {
            return ptr::null_mut();
        }
        let Ok(layout) = Layout::from_size_align(new, ALIGNMENT) else { return ptr::null_mut() };
        let old_layout = Layout::from_size_align_unchecked(old, ALIGNMENT);
        shared.meter.note_resize(old, new);
        if new == 0 {
            if !block.is_null() {
                alloc::dealloc(block.cast(), old_layout);
            }
            if block == shared.thread.get().cast() {
                shared.thread.set(ptr::null_mut());
            }
            return ptr::null_mut();
        }
        if new > old && !shared.thread.get().is_null() {
            shared.watch(shared.thread.get());
        }
        let block = if block.is_null() { alloc::alloc(layout) } else { alloc::realloc(block.cast(), old_layout, new) };
        if block.is_null() {
            alloc::handle_alloc_error(layout);
        }
        block.cast()
    }
}

/// Lua calls this at each call of a function, and after some instructions.
unsafe extern "C-unwind" fn hook(state: *mut lua_State, event: *mut ffi::lua_Debug) {
    // SAFETY: A hook may use the API and raise errors. This frame has nothing to drop.
    unsafe {
        let shared = Shared::of(state);
        let meter = &shared.meter;
        let goes_on = if (*event).event == ffi::LUA_HOOKCOUNT {
            meter.look(ffi::lua_gethookcount(state) as usize)
        } else {
            meter.spend_call()
        };
        if goes_on.is_err() {
            raise_stop(state);
        }
        if meter.needs_collection() {
            if meter.spend_bytes(meter.allocated()).is_err() {
                raise_stop(state);
            }
            ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0);
            meter.note_collection();
        }
        shared.watch(state);
    }
}

/// Raises a memory error, by an allocation that is refused.
///
/// # Safety
/// The run is stopped, Lua's own code runs, a slot is free, and no frame up to Lua has anything to drop.
unsafe fn raise_stop(state: *mut lua_State) -> ! {
    // SAFETY: See above.
    unsafe {
        ffi::lua_createtable(state, 0, 0);
        ffi::lua_error(state)
    }
}

/// The C function of each [`Native`].
unsafe extern "C-unwind" fn trampoline(state: *mut lua_State) -> c_int {
    // SAFETY: `Stack::push_closure` has set the upvalues, and scripts can't reach them. The original finds its own upvalue
    // in the first place. This frame has nothing to drop.
    unsafe {
        let shared = Shared::of(state);
        let native = std::mem::transmute::<*mut c_void, Native>(ffi::lua_touserdata(state, ADDRESS));
        let arguments = ffi::lua_gettop(state);
        let mut outcome = call_native(state, shared, native, arguments);
        if let Ok(way @ (Return::Original | Return::OriginalWith(_) | Return::OriginalThen(_))) = outcome {
            let mut top = arguments;
            if let Return::OriginalWith(argument) = way {
                top = top.max(argument);
                ffi::lua_pushvalue(state, -1);
                ffi::lua_replace(state, argument);
            }
            ffi::lua_settop(state, top);
            let count = ffi::lua_tocfunction(state, ORIGINAL).map_or(0, |original| original(state));
            shared.watch(state);
            let Return::OriginalThen(after) = way else { return count };
            outcome = call_native(state, shared, after, 0);
        }
        match outcome {
            Ok(Return::Values(count)) => count as c_int,
            Ok(_) => 0,
            Err(Error::Thrown) => ffi::lua_error(state),
            Err(Error::Stopped) => {
                ffi::lua_settop(state, 0);
                raise_stop(state)
            }
        }
    }
}

/// Calls `native`, and checks that the stack has what it returns.
///
/// # Safety
/// As for [`Stack::new`].
unsafe fn call_native(state: *mut lua_State, shared: &Shared, native: Native, arguments: c_int) -> Result<Return> {
    shared.is_in_lua.set(false);
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| {
        // SAFETY: See above.
        let mut stack = unsafe { Stack::new(state, shared, arguments) };
        let outcome = native(&mut stack);
        match outcome {
            Ok(Return::Values(count)) => assert!(count <= stack.top() as usize),
            Ok(Return::OriginalWith(argument)) => {
                assert!((1..=stack.top()).contains(&argument) && stack.top() == arguments + 1);
            }
            Err(Error::Thrown) => assert!(stack.top() > 0),
            _ => {}
        }
        outcome
    }));
    shared.is_in_lua.set(true);
    let outcome = outcome.unwrap_or_else(|payload| {
        shared.panic.set(Some(payload));
        Err(shared.meter.stop(Stop::Halted).into())
    });
    shared.meter.check()?;
    outcome
}

/// Lua's own `pcall` pushes its status after the results, when there may be no free slot. This one pushes it before the call.
unsafe extern "C-unwind" fn pcall(state: *mut lua_State) -> c_int {
    // SAFETY: A C function begins with free slots. This frame has nothing to drop.
    unsafe {
        ffi::luaL_checkany(state, 1);
        call_protected(state, 0)
    }
}

/// Like [`pcall`], with a handler of errors in place of the arguments.
unsafe extern "C-unwind" fn xpcall(state: *mut lua_State) -> c_int {
    // SAFETY: As in `pcall`.
    unsafe {
        ffi::luaL_checkany(state, 2);
        ffi::lua_settop(state, 2);
        ffi::lua_insert(state, 1);
        call_protected(state, 1)
    }
}

/// Calls the function above the place `handler`, which is 0 if there is none. Returns the number of values left above that
/// place: the status, and then the results or the error.
///
/// # Safety
/// The function exists, and a slot is free.
unsafe fn call_protected(state: *mut lua_State, handler: c_int) -> c_int {
    let status = handler + 1;
    // SAFETY: An error takes the place of the function, so the slot is free again.
    unsafe {
        let arguments = ffi::lua_gettop(state) - status;
        ffi::lua_pushboolean(state, 1);
        ffi::lua_insert(state, status);
        if ffi::lua_pcall(state, arguments, ffi::LUA_MULTRET, handler) != 0 {
            ffi::lua_pushboolean(state, 0);
            ffi::lua_replace(state, status);
        }
        ffi::lua_gettop(state) - handler
    }
}

/// `a < b`, with metamethods.
unsafe extern "C-unwind" fn less_than(state: *mut lua_State) -> c_int {
    // SAFETY: Lua accepts missing arguments here. This frame has nothing to drop.
    unsafe { ffi::lua_pushboolean(state, ffi::lua_lessthan(state, 1, 2)) };
    1
}

/// `table[key]`, with metamethods.
unsafe extern "C-unwind" fn index(state: *mut lua_State) -> c_int {
    // SAFETY: Only `Stack::index` calls it, with both arguments. This frame has nothing to drop.
    unsafe { ffi::lua_gettable_(state, 1) };
    1
}
