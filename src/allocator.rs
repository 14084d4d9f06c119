//! The program's allocator, mimalloc: its settings, the call that tidies a thread's heap, its sparse pages, and the trimming of large blocks.

#![allow(unsafe_code, reason = "mimalloc is a C library")]

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long, c_void};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mimalloc::MiMalloc;

/// The numbers of mimalloc's options, from `mimalloc.h`.
const PURGE_DELAY: c_int = 15;
const ARENA_PURGE_MULTIPLE: c_int = 24;
/// How long freed memory stays with the process. With mimalloc's default of 10 ms, the kernel would have to clear new
/// pages for most large values.
const PURGE_DELAY_MS: c_long = 1000;
/// mimalloc rounds a block above one of these sizes up to a multiple of that size. A value of 65 KiB takes 128 KiB.
const SLICE_BYTES: usize = 64 << 10;
const MEDIUM_PAGE_BYTES: usize = 512 << 10;

/// A page is sparse if no more of its blocks are used, in percent.
const SPARSE_PERCENT: usize = 85;

/// See [`set_trimming`].
static IS_TRIMMING: AtomicBool = AtomicBool::new(false);

unsafe extern "C" {
    /// Sets an option unless an environment variable has set it. Not thread-safe.
    fn mi_option_set_default(option: c_int, value: c_long);
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_collect(force: bool);
    safe fn mi_malloc(size: usize) -> *mut u8;
    safe fn mi_is_in_heap_region(address: *const u8) -> bool;
    fn mi_unsafe_heap_page_is_under_utilized(heap: *mut c_void, block: *const u8, percent: usize) -> bool;
}

/// mimalloc. Each of its blocks is aligned like a word, so most allocations skip its search for an aligned one.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: all blocks are mimalloc's, and have the alignment of their layouts.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_trimmed(layout) {
            unsafe { allocate_trimmed(layout, MiMalloc::alloc) }
        } else if layout.align() <= align_of::<usize>() {
            mi_malloc(layout.size())
        } else {
            unsafe { MiMalloc.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if is_trimmed(layout) {
            unsafe { allocate_trimmed(layout, MiMalloc::alloc_zeroed) }
        } else {
            unsafe { MiMalloc.alloc_zeroed(layout) }
        }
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

/// Sets whether new large blocks give their unused ends to the system. Those ends are otherwise resident if an earlier block
/// has used them, so large values may take twice their size. Trimming costs a system call for each block, and page faults later.
pub(crate) fn set_trimming(is_trimming: bool) {
    IS_TRIMMING.store(is_trimming, Ordering::Relaxed);
}

#[inline]
fn is_trimmed(layout: Layout) -> bool {
    layout.size() > SLICE_BYTES && IS_TRIMMING.load(Ordering::Relaxed)
}

/// Allocates all that mimalloc would set aside for `layout`, and gives the pages behind its size to the system.
#[cold]
unsafe fn allocate_trimmed(layout: Layout, allocate: unsafe fn(&MiMalloc, Layout) -> *mut u8) -> *mut u8 {
    let step = if layout.size() > MEDIUM_PAGE_BYTES { MEDIUM_PAGE_BYTES } else { SLICE_BYTES };
    let whole = Layout::from_size_align(layout.size().next_multiple_of(step), layout.align()).unwrap_or(layout);
    let (block, page) = (unsafe { allocate(&MiMalloc, whole) }, page_bytes());
    let (start, end) =
        ((block.addr() + layout.size()).next_multiple_of(page), (block.addr() + whole.size()) / page * page);
    // A small end isn't worth the call.
    if !block.is_null() && end > start + layout.size() / 8 {
        // SAFETY: these pages lie within the block, and its owner never touches them.
        unsafe { libc::madvise(block.with_addr(start).cast(), end - start, libc::MADV_DONTNEED) };
    }
    block
}

fn page_bytes() -> usize {
    // SAFETY: the call has no preconditions.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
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

/// Whether `block`, which the caller keeps alive, lies in a sparse page of mimalloc. In a program with another allocator none does.
pub(crate) fn is_in_sparse_page(block: *const u8) -> bool {
    // SAFETY: the page is mimalloc's, and stays while the block lives. The call only reads its counters. Another thread may be changing
    // them, so the answer is only a hint.
    mi_is_in_heap_region(block)
        && unsafe { mi_unsafe_heap_page_is_under_utilized(std::ptr::null_mut(), block, SPARSE_PERCENT) }
}

/// Collects the blocks that other threads have freed in this thread's heap. With `purges`, empty pages go to the system
/// at once.
pub(crate) fn collect(purges: bool) {
    mi_collect(purges);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trimmed_block_keeps_its_bytes_and_gives_its_end_to_the_system() {
        unsafe fn used_before(allocator: &MiMalloc, layout: Layout) -> *mut u8 {
            let block = unsafe { allocator.alloc(layout) };
            unsafe { block.write_bytes(7, layout.size()) };
            block
        }
        for (size, whole) in [(2 * SLICE_BYTES + 1, 3 * SLICE_BYTES), (MEDIUM_PAGE_BYTES + 1, 2 * MEDIUM_PAGE_BYTES)] {
            let layout = Layout::array::<u8>(size).expect("it is small");
            let block = unsafe { allocate_trimmed(layout, used_before) };
            let bytes = unsafe { std::slice::from_raw_parts(block, whole) };
            assert!(bytes[..size].iter().all(|byte| *byte == 7));
            // The system replaces a page that it got back by zeros.
            assert!(page_bytes() == SLICE_BYTES || bytes[whole - SLICE_BYTES / 2] == 0, "{size}");
            unsafe { MiMalloc.dealloc(block, layout) };
        }
    }
}
