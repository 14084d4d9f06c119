//! Lets large values pass through bincode without a copy.
//!
//! bincode only passes bytes. So each large value would be copied into the frame that carries it, and out of it again.
//! To avoid this, an encoded value *lends* its handle to the writer, which may keep the handle instead of the bytes.
//! And a reader announces its source buffer, so that a decoded value can share it.
//!
//! Both directions use a thread-local variable for the duration of one call. If the variable isn't set, the bytes are
//! simply copied.

use std::cell::Cell;
use std::thread::LocalKey;

use bytes::Bytes;

/// The smallest value that is lent. Copying fewer bytes is as fast as keeping a handle and a separate allocation.
pub const LENT_BYTES_MIN: usize = 16 << 10;

/// A value shares a buffer only if at most 1/8 of the buffer is other data, because the whole buffer stays in memory.
const UNUSED_PART_MAX: usize = 8;

type Word = Cell<Option<Bytes>>;

thread_local! {
    static LENT: Word = const { Cell::new(None) };
    static SOURCE: Word = const { Cell::new(None) };
}

/// Runs `write`, and lends the handle of `bytes` to the writer meanwhile.
pub(super) fn lend<R>(bytes: &Bytes, write: impl FnOnce() -> R) -> R {
    with(&LENT, bytes, write)
}

/// The handle of exactly these bytes, if the caller lends one.
#[must_use]
pub fn lent(bytes: &[u8]) -> Option<Bytes> {
    LENT.take().filter(|lent| lent.as_ptr_range() == bytes.as_ptr_range())
}

/// Runs `read`, which reads from `source`. Large values may share that buffer.
pub fn share<R>(source: &Bytes, read: impl FnOnce() -> R) -> R {
    with(&SOURCE, source, read)
}

/// A handle that shares `bytes` with the source buffer, if they make up nearly all of that buffer.
pub(super) fn shared(bytes: &[u8]) -> Option<Bytes> {
    let source = SOURCE.take()?;
    let (whole, part) = (source.as_ptr_range(), bytes.as_ptr_range());
    let is_within = whole.start <= part.start && part.end <= whole.end;
    let unused = source.len().saturating_sub(bytes.len());
    let shared = (is_within && unused <= source.len() / UNUSED_PART_MAX).then(|| source.slice_ref(bytes));
    SOURCE.set(Some(source));
    shared
}

/// Sets a thread-local variable while `act` runs, and resets it even after a panic.
fn with<R>(word: &'static LocalKey<Word>, bytes: &Bytes, act: impl FnOnce() -> R) -> R {
    struct Forget(&'static LocalKey<Word>);
    impl Drop for Forget {
        fn drop(&mut self) {
            self.0.set(None);
        }
    }
    word.set(Some(bytes.clone()));
    let _forget = Forget(word);
    act()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bytes_that_are_lent_have_a_handle_and_only_meanwhile() {
        let bytes = Bytes::from(vec![7; 100]);
        let others = bytes.to_vec();
        assert_eq!(lend(&bytes, || lent(&bytes).map(|lent| lent.as_ptr())), Some(bytes.as_ptr()));
        assert_eq!(lend(&bytes, || lent(&others)), None, "the same bytes elsewhere");
        assert_eq!(lend(&bytes, || lent(&bytes[..99])), None, "some of them");
        assert_eq!(lent(&bytes), None);
    }

    #[test]
    fn a_slice_of_nearly_its_whole_source_is_shared() {
        let source = Bytes::from((0..80).collect::<Vec<u8>>());
        let copy = source.to_vec();
        let place = |part: &[u8]| share(&source, || shared(part)).map(|shared| shared.as_ptr());
        assert_eq!(place(&source[10..]), Some(source[10..].as_ptr()));
        assert_eq!(place(&source[11..]), None, "too much else would stay in memory");
        assert_eq!(place(&copy), None, "it lies elsewhere");
        assert_eq!(place(&[]), None);
        let twice = share(&source, || [shared(&source).is_some(), shared(&source).is_some()]);
        assert_eq!(twice, [true, true]);
        assert_eq!(shared(&source), None);
    }

    #[test]
    fn a_panic_leaves_nothing_behind() {
        let bytes = Bytes::from(vec![7; 100]);
        let panicked = std::panic::catch_unwind(|| share(&bytes, || panic!("halfway")));
        assert!(panicked.is_err());
        assert_eq!(shared(&bytes), None);
    }
}
