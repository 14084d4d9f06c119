//! The program's allocator, mimalloc: its settings, and the call that tidies a thread's heap.

#![allow(unsafe_code, reason = "mimalloc is a C library")]

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long};
use std::time::Duration;

use mimalloc::MiMalloc;

/// The numbers of mimalloc's options, from `mimalloc.h`.
const PURGE_DELAY: c_int = 15;
const ARENA_PURGE_MULTIPLE: c_int = 24;
/// How long freed memory stays with the process. With mimalloc's default of 10 ms, the kernel would have to clear new
/// pages for most large values.
const PURGE_DELAY_MS: c_long = 1000;

unsafe extern "C" {
    /// Sets an option unless an environment variable has set it. Not thread-safe.
    fn mi_option_set_default(option: c_int, value: c_long);
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_collect(force: bool);
    safe fn mi_malloc(size: usize) -> *mut u8;
}

/// mimalloc. Each of its blocks is aligned like a word, so most allocations skip its search for an aligned one.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: all blocks are mimalloc's, and have the alignment of their layouts.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= align_of::<usize>() { mi_malloc(layout.size()) } else { unsafe { MiMalloc.alloc(layout) } }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, size) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }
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

/// How long freed memory may stay with the process: a second, unless the environment asks for more.
pub(crate) fn purge_delay() -> Duration {
    Duration::from_millis(mi_option_get(PURGE_DELAY).clamp(PURGE_DELAY_MS, c_int::MAX.into()) as u64)
}

/// Collects the blocks that other threads have freed in this thread's heap. With `purges`, empty pages go to the system
/// at once.
pub(crate) fn collect(purges: bool) {
    mi_collect(purges);
}
