//! [`Mover`]: moves blocks of memory out of sparse pages, so that the allocator can free those pages.
//!
//! An allocator keeps blocks of one size in a page, and a single block keeps the whole page resident. So deleting some values, or
//! replacing them by values of another size, frees nothing until their neighbours have moved.

use super::Blob;

/// A larger block has pages of its own.
const MOVED_BYTES_MAX: usize = 64 << 10;
/// Looking at a block is one unit of work. A move takes this many more, and one for each so many bytes.
const MOVE_WORK: usize = 8;
const BYTES_PER_WORK: usize = 64;

/// One step of a defragmentation. The owners of memory pass it their blocks, until it [is spent](Self::is_spent).
pub struct Mover<'a> {
    is_stray: &'a dyn Fn(*const u8) -> bool,
    work_left: usize,
    moved_bytes: usize,
}

impl<'a> Mover<'a> {
    /// A step that does about so much `work`. `is_stray` gets an address within a block, and says whether the block should move.
    pub fn new(is_stray: &'a dyn Fn(*const u8) -> bool, work: usize) -> Self {
        Self { is_stray, work_left: work.max(1), moved_bytes: 0 }
    }

    /// Whether the step should end.
    #[must_use]
    pub const fn is_spent(&self) -> bool {
        self.work_left == 0
    }

    /// The size of the blocks that have moved.
    #[must_use]
    pub const fn moved_bytes(&self) -> usize {
        self.moved_bytes
    }

    /// Counts the work for something that has no block to move.
    pub const fn skip(&mut self) {
        self.work_left = self.work_left.saturating_sub(1);
    }

    /// Whether the caller should replace the block that holds `value` by a new one. If so, this counts the move.
    pub fn should_move<T: ?Sized>(&mut self, value: &T) -> bool {
        self.skip();
        let bytes = size_of_val(value);
        let should_move = (1..=MOVED_BYTES_MAX).contains(&bytes) && (self.is_stray)(std::ptr::from_ref(value).cast());
        if should_move {
            self.work_left = self.work_left.saturating_sub(MOVE_WORK + bytes / BYTES_PER_WORK);
            self.moved_bytes += bytes;
        }
        should_move
    }

    /// Moves the block of `items` if it is stray. Spare capacity goes.
    pub fn visit_vec<T>(&mut self, items: &mut Vec<T>) {
        if self.should_move(items.as_slice()) {
            let mut moved = Vec::with_capacity(items.len());
            moved.append(items);
            *items = moved;
        }
    }

    /// Moves the block of `blob` if it is stray. A shared block stays, because its copy would only add memory.
    pub fn visit_blob(&mut self, blob: &mut Blob) {
        if blob.0.is_unique() && self.should_move(&blob[..]) {
            *blob = Blob::from(&blob[..]);
        }
    }
}

impl std::fmt::Debug for Mover<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mover").field("moved_bytes", &self.moved_bytes).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stray_blob_that_nobody_shares_moves() {
        let has_moved = |bytes: usize, is_stray: bool, is_shared: bool| {
            let mut blob = Blob::from(vec![7; bytes]);
            let (before, _clone) = (blob.as_ptr(), is_shared.then(|| blob.clone()));
            Mover::new(&|_| is_stray, 1).visit_blob(&mut blob);
            assert_eq!(blob[..], vec![7; bytes]);
            blob.as_ptr() != before
        };
        assert!(has_moved(2000, true, false));
        assert!(!has_moved(2000, false, false) && !has_moved(2000, true, true));
        assert!(!has_moved(MOVED_BYTES_MAX + 1, true, false));
    }
}
