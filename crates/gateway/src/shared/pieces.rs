//! A long answer, built in pieces of a fixed size.
//!
//! A buffer that doubles leaves each outgrown block behind, and those stay resident for a while. Pieces are never moved,
//! and the next answer can use the blocks of the last.

/// The size of each piece but the last.
pub(crate) const PIECE_BYTES: usize = 64 << 10;

/// Bytes in pieces. The first piece grows as needed, so a short answer takes little.
#[derive(Debug, Default)]
pub(crate) struct Pieces {
    full: Vec<Vec<u8>>,
    /// Empty only if `full` is.
    last: Vec<u8>,
}

impl Pieces {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self { full: Vec::new(), last: Vec::with_capacity(bytes) }
    }

    pub(crate) const fn len(&self) -> usize {
        self.full.len() * PIECE_BYTES + self.last.len()
    }

    pub(crate) fn last_byte(&self) -> Option<u8> {
        self.last.last().copied()
    }

    #[inline]
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        if bytes.len() <= self.last.capacity() - self.last.len() {
            self.last.extend_from_slice(bytes);
        } else {
            self.grow_and_push(bytes);
        }
    }

    fn grow_and_push(&mut self, mut bytes: &[u8]) {
        let capacity = (self.last.len() + bytes.len()).next_power_of_two().min(PIECE_BYTES);
        self.last.reserve_exact(capacity - self.last.len());
        loop {
            let fitting;
            (fitting, bytes) = bytes.split_at(bytes.len().min(PIECE_BYTES - self.last.len()));
            self.last.extend_from_slice(fitting);
            if bytes.is_empty() {
                return;
            }
            self.full.push(std::mem::replace(&mut self.last, Vec::with_capacity(PIECE_BYTES)));
        }
    }

    /// Keeps the first `length` bytes.
    pub(crate) fn truncate(&mut self, length: usize) {
        while length <= self.full.len() * PIECE_BYTES
            && let Some(piece) = self.full.pop()
        {
            self.last = piece;
        }
        self.last.truncate(length - self.full.len() * PIECE_BYTES);
    }

    /// The full pieces, and the last one.
    pub(crate) fn into_parts(self) -> (Vec<Vec<u8>>, Vec<u8>) {
        (self.full, self.last)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pieces_hold_what_a_vector_would(steps in prop::collection::vec((0..7_usize, 0..3_usize, any::<bool>()), 0..12)) {
            let (mut pieces, mut whole) = (Pieces::default(), Vec::new());
            for (nth, (halves, more, is_push)) in steps.into_iter().enumerate() {
                let length = halves * PIECE_BYTES / 2 + more;
                if is_push {
                    pieces.push(&vec![nth as u8; length]);
                    whole.extend(vec![nth as u8; length]);
                } else {
                    pieces.truncate(length);
                    whole.truncate(length);
                }
                prop_assert_eq!((pieces.len(), pieces.last_byte()), (whole.len(), whole.last().copied()));
            }
            let (mut all, last) = pieces.into_parts();
            all.push(last);
            prop_assert!(all.concat() == whole && all.iter().all(|piece| piece.capacity() <= PIECE_BYTES));
        }
    }
}
