//! The size limits of heads, leaves and tree nodes. Copies of a partition needn't agree on them, except on the size of
//! a string's pieces.

/// The most items in a leaf.
pub(crate) const LEAF_ITEMS_MAX: usize = 32;
/// The usual [`Sizes::packed_bytes_max`]. Accounted sizes always go by it, because all copies must agree on them.
pub(crate) const PACKED_BYTES_MAX: usize = 256;

pub(crate) struct Sizes {
    /// The most members inside a head. Every write replicates all of them.
    pub inline_members_max: usize,
    pub inline_bytes_max: usize,
    /// The most entries in a leaf. A write copies one leaf, and one node of each level.
    pub leaf_items_max: usize,
    pub leaf_bytes_max: usize,
    pub children_max: usize,
    /// A larger value has an allocation of its own, which copies of a leaf share.
    pub packed_bytes_max: usize,
    /// The most rows in one effect. A copy applies them without releasing the shard's lock.
    pub changed_rows_max: usize,
    /// A string that is changed in part is replicated whole up to this length.
    pub whole_string_bytes_max: usize,
    /// The pieces of a long string begin at multiples of this. It is a part of the format.
    pub piece_bytes: usize,
}

impl Sizes {
    /// From this many rows on, filling leaves is cheaper than inserting one row after the other.
    pub(crate) const fn appended_rows_min(&self) -> usize {
        self.leaf_items_max / 4 + 1
    }
}

const USUAL: Sizes = Sizes {
    inline_members_max: 128,
    inline_bytes_max: 1024,
    leaf_items_max: LEAF_ITEMS_MAX,
    leaf_bytes_max: 4096,
    children_max: 16,
    packed_bytes_max: PACKED_BYTES_MAX,
    changed_rows_max: 512,
    whole_string_bytes_max: 64 << 10,
    piece_bytes: 4096,
};

#[cfg(not(any(test, feature = "sim")))]
pub(crate) const fn sizes() -> &'static Sizes {
    &USUAL
}

#[cfg(any(test, feature = "sim"))]
pub(crate) use switch::sizes;
#[cfg(any(test, feature = "sim"))]
pub use switch::with_tiny_trees;

#[cfg(any(test, feature = "sim"))]
mod switch {
    use std::cell::Cell;

    use super::{Sizes, USUAL};

    const TINY: Sizes = Sizes {
        inline_members_max: 2,
        leaf_items_max: 3,
        children_max: 3,
        packed_bytes_max: 16,
        changed_rows_max: 3,
        whole_string_bytes_max: 4,
        piece_bytes: 3,
        ..USUAL
    };

    thread_local! {
        static SIZES: Cell<&'static Sizes> = const { Cell::new(&USUAL) };
    }

    pub(crate) fn sizes() -> &'static Sizes {
        SIZES.get()
    }

    /// Runs `act` with room for two members in a head, three in a leaf, a node or an effect, and three bytes in a
    /// piece. On this thread only.
    pub fn with_tiny_trees<T>(act: impl FnOnce() -> T) -> T {
        /// Restores the sizes, even after a panic.
        struct Restore(&'static Sizes);
        impl Drop for Restore {
            fn drop(&mut self) {
                SIZES.set(self.0);
            }
        }
        let _restore = Restore(SIZES.replace(&TINY));
        act()
    }
}
