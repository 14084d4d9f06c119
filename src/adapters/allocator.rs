//! The program's allocator: mimalloc, behind a cache of freed blocks for each worker thread.
//!
//! A write allocates several small blocks, and frees them within a millisecond. mimalloc hands out all other free blocks
//! of a page before it reuses one, so nearly each allocation waits for cold memory. The cache returns the block that was
//! freed last. It also keeps blocks of other threads, which mimalloc would send back to them.
//!
//! The only other unsafe code is the call of [`Allocator::delay_purges`] in `main`.

#![allow(unsafe_code, reason = "an allocator hands out raw memory")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::{c_int, c_long};
use std::ptr;

use mimalloc::MiMalloc;

/// The sizes of cached blocks are multiples of this, and so are their addresses.
const STEP_BYTES: usize = 16;
/// The number of sizes: blocks of up to 512 bytes are cached.
const SIZES: usize = 32;
/// The most cached blocks of one size, about as many as the pipelines of a few clients need. A thread's cache has at
/// most 2 MiB.
const BLOCKS_MAX: usize = 256;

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

/// The allocator. Without an open cache, a thread uses mimalloc directly.
#[derive(Debug)]
pub struct Allocator;

/// The free blocks of one size. Their addresses lie here and not in the blocks, which may be cold.
struct FreeList {
    blocks: [Cell<*mut u8>; BLOCKS_MAX],
    count: Cell<usize>,
    /// The most blocks that it takes: none while the cache is closed.
    count_max: Cell<usize>,
}

thread_local! {
    /// It has no destructor, because registering one may allocate.
    static CACHE: [FreeList; SIZES] = const { [const { FreeList::new() }; SIZES] };
}

impl FreeList {
    const fn new() -> Self {
        Self {
            blocks: [const { Cell::new(ptr::null_mut()) }; BLOCKS_MAX],
            count: Cell::new(0),
            count_max: Cell::new(0),
        }
    }

    #[inline]
    fn pop(&self) -> Option<*mut u8> {
        let last = self.count.get().wrapping_sub(1);
        let block = self.blocks.get(last)?.get();
        self.count.set(last);
        Some(block)
    }

    /// Takes a free block with the [`block_layout`] of this list, if there is room.
    #[inline]
    fn push(&self, block: *mut u8) -> bool {
        let count = self.count.get();
        let Some(place) = self.blocks.get(count).filter(|_| count < self.count_max.get()) else { return false };
        place.set(block);
        self.count.set(count + 1);
        true
    }
}

/// The index of the list for `layout`; `None` if such blocks aren't cached.
#[inline]
fn list_of(layout: Layout) -> Option<usize> {
    let list = layout.size().wrapping_sub(1) / STEP_BYTES;
    (list < SIZES && layout.align() <= STEP_BYTES).then_some(list)
}

/// The layout of all blocks of a list.
#[inline]
fn block_layout(list: usize) -> Layout {
    // SAFETY: the alignment is a power of two, and the size is small.
    unsafe { Layout::from_size_align_unchecked((list + 1) * STEP_BYTES, STEP_BYTES) }
}

// SAFETY: a block of a cached size always comes from mimalloc with the `block_layout` of its list, on every thread. So it fits
// each layout of that list. All other calls are passed on unchanged.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(list) = list_of(layout) else { return unsafe { MiMalloc.alloc(layout) } };
        CACHE.with(|cache| cache[list].pop()).unwrap_or_else(|| unsafe { MiMalloc.alloc(block_layout(list)) })
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(list_of(layout).map_or(layout, block_layout)) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let Some(list) = list_of(layout) else { return unsafe { MiMalloc.dealloc(block, layout) } };
        if !CACHE.with(|cache| cache[list].push(block)) {
            unsafe { MiMalloc.dealloc(block, block_layout(list)) };
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller promises that this is a valid layout.
        let new_layout = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        match (list_of(layout), list_of(new_layout)) {
            (None, None) => unsafe { MiMalloc.realloc(block, layout, size) },
            (before, after) if before == after => block,
            _ => unsafe {
                let moved = self.alloc(new_layout);
                if !moved.is_null() {
                    ptr::copy_nonoverlapping(block, moved, layout.size().min(size));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }
}

impl Allocator {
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

    /// Lets this thread cache blocks. They are lost unless it calls [`Allocator::close_cache`] before it ends.
    pub fn open_cache() {
        CACHE.with(|cache| cache.iter().for_each(|list| list.count_max.set(BLOCKS_MAX)));
    }

    /// Frees the blocks that this thread has cached, and caches no more.
    pub fn close_cache() {
        CACHE.with(|cache| {
            for (nth, list) in cache.iter().enumerate() {
                while let Some(block) = list.pop() {
                    // SAFETY: the block came from mimalloc with this layout, and the list has given it up.
                    unsafe { MiMalloc.dealloc(block, block_layout(nth)) };
                }
                list.count_max.set(0);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Rng;

    fn cached() -> usize {
        CACHE.with(|cache| cache.iter().map(|list| list.count.get()).sum())
    }

    #[test]
    fn an_open_cache_returns_the_last_freed_block_and_keeps_a_limited_number() {
        let layout = Layout::new::<[u64; 12]>();
        let fill = || {
            let blocks: Vec<*mut u8> = (0..2 * BLOCKS_MAX).map(|_| unsafe { Allocator.alloc(layout) }).collect();
            blocks.iter().for_each(|block| unsafe { Allocator.dealloc(*block, layout) });
            blocks[BLOCKS_MAX - 1]
        };
        fill();
        assert_eq!(cached(), 0, "it is closed at first");
        Allocator::open_cache();
        let last = fill();
        assert_eq!((cached(), unsafe { Allocator.alloc(layout) }), (BLOCKS_MAX, last));
        Allocator::close_cache();
        unsafe { Allocator.dealloc(last, layout) };
        assert_eq!(cached(), 0);
    }

    /// Each block is filled with a byte of its own. One that is too short, or handed out twice, spoils another.
    #[test]
    fn blocks_are_aligned_and_keep_their_bytes_through_any_calls() {
        let (mut rng, mut blocks) = (Rng::new(7), Vec::<(*mut u8, Layout, u8)>::new());
        let has = |block: *mut u8, size: usize, byte: u8| {
            unsafe { std::slice::from_raw_parts(block, size) }.iter().all(|found| *found == byte)
        };
        Allocator::open_cache();
        for step in 0..50_000 {
            let (size, align) = (1 + rng.bits() as usize % 600, 1 << (rng.bits() % 7));
            let mut layout = Layout::from_size_align(size, align).expect("a layout");
            let block = if blocks.len() > rng.bits() as usize % 2000 {
                let (block, before, byte) = blocks.swap_remove(rng.bits() as usize % blocks.len());
                assert!(has(block, before.size(), byte), "step {step}: another block overlaps");
                if step % 2 == 0 {
                    unsafe { Allocator.dealloc(block, before) };
                    continue;
                }
                layout = Layout::from_size_align(size, before.align()).expect("a layout");
                let moved = unsafe { Allocator.realloc(block, before, size) };
                assert!(has(moved, size.min(before.size()), byte), "step {step}: bytes weren't moved");
                moved
            } else if step % 4 == 0 {
                Some(unsafe { Allocator.alloc_zeroed(layout) }).filter(|block| has(*block, size, 0)).expect("zeros")
            } else {
                unsafe { Allocator.alloc(layout) }
            };
            assert_eq!(block.addr() % layout.align(), 0, "step {step}: {layout:?}");
            unsafe { block.write_bytes(step as u8, size) };
            blocks.push((block, layout, step as u8));
        }
        blocks.into_iter().for_each(|(block, layout, _)| unsafe { Allocator.dealloc(block, layout) });
        Allocator::close_cache();
    }

    /// The bindings have no names for these options, and a new version of mimalloc may renumber them.
    #[test]
    fn the_numbers_of_the_options_are_those_with_mimallocs_defaults_for_purging() {
        unsafe extern "C" {
            fn mi_option_get(option: c_int) -> c_long;
        }
        // The options before them, which have other defaults, show a shift.
        let options = [PURGE_DELAY - 1, PURGE_DELAY, ARENA_PURGE_MULTIPLE - 1, ARENA_PURGE_MULTIPLE];
        assert_eq!(options.map(|option| unsafe { mi_option_get(option) }), [1, 10, 1 << 20, 10]);
    }
}
