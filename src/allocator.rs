//! The settings of the program's allocator, mimalloc.

#![allow(unsafe_code, reason = "mimalloc's options are set by a C function")]

use std::ffi::{c_int, c_long};

/// The numbers of mimalloc's options, from `mimalloc.h`.
const PURGE_DELAY: c_int = 15;
const ARENA_PURGE_MULTIPLE: c_int = 24;
/// How long freed memory stays with the process. After mimalloc's own 10 ms, the kernel would clear new pages for most
/// large values.
const PURGE_DELAY_MS: c_long = 1000;

unsafe extern "C" {
    /// Sets an option unless an environment variable has set it. Not thread-safe.
    fn mi_option_set_default(option: c_int, value: c_long);
}

/// Keeps freed memory for a second, unless the environment has mimalloc's own variables for that.
///
/// # Safety
/// No other thread may run yet.
pub unsafe fn delay_purges() {
    unsafe {
        mi_option_set_default(PURGE_DELAY, PURGE_DELAY_MS);
        mi_option_set_default(ARENA_PURGE_MULTIPLE, 1);
    }
}
