//! A fast path that encodes and decodes frequent messages field by field, without bincode.
//!
//! The bytes are the same as bincode's. But bincode passes each integer to its writer separately, and moves each
//! decoded value through the results of all types around it. That costs several times as much as the code here.

use bincode::enc::Encoder;
use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use bincode::{Decode, Encode};

use crate::base::Blob;
use crate::base::zero_copy::LENT_BYTES_MIN;

/// Integers up to this are encoded as one byte. Higher bytes tell the size of the integer that follows.
const ONE_BYTE_MAX: u8 = 250;
const TWO_BYTES: u8 = 251;
const FOUR_BYTES: u8 = 252;
const EIGHT_BYTES: u8 = 253;

/// The size of the buffer that collects short parts.
const PENDING_BYTES: usize = 512;
/// The room that stays free in that buffer after a byte string, for the integers that follow.
const INTS_BYTES: usize = 128;
/// A list gets the memory for at most this many items before they are read.
const RESERVED_ITEMS_MAX: usize = 4096;

/// Writes the parts of a message to an encoder. Short parts are buffered, because a call of the encoder's writer costs
/// more than copying them.
pub struct PartWriter<'a, E> {
    encoder: &'a mut E,
    pending: [u8; PENDING_BYTES],
    length: usize,
}

impl<'a, E: Encoder> PartWriter<'a, E> {
    /// Writes to `encoder`. End with [`PartWriter::finish`].
    #[inline]
    pub const fn new(encoder: &'a mut E) -> Self {
        Self { encoder, pending: [0; PENDING_BYTES], length: 0 }
    }

    /// A byte, or the number of an enum's variant.
    #[inline]
    pub fn byte(&mut self, byte: u8) {
        self.pending[self.length] = byte;
        self.length += 1;
    }

    /// An integer of any size. After each call of [`Self::bytes`] there is room for twelve integers, or as many bytes.
    #[inline(always)]
    pub fn int(&mut self, int: u64) {
        if int <= u64::from(ONE_BYTE_MAX) {
            self.byte(int as u8);
        } else if let Ok(int) = u16::try_from(int) {
            self.sized(TWO_BYTES, int.to_le_bytes());
        } else if let Ok(int) = u32::try_from(int) {
            self.sized(FOUR_BYTES, int.to_le_bytes());
        } else {
            self.sized(EIGHT_BYTES, int.to_le_bytes());
        }
    }

    #[inline]
    fn sized<const N: usize>(&mut self, size: u8, int: [u8; N]) {
        self.byte(size);
        self.array(int);
    }

    /// Bytes without a length.
    #[inline]
    pub fn array<const N: usize>(&mut self, bytes: [u8; N]) {
        self.pending[self.length..self.length + N].copy_from_slice(&bytes);
        self.length += N;
    }

    /// Bytes after their length.
    ///
    /// # Errors
    /// If the encoder has no room.
    #[inline]
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.int(bytes.len() as u64);
        let end = self.length + bytes.len();
        if end + INTS_BYTES <= PENDING_BYTES {
            self.pending[self.length..end].copy_from_slice(bytes);
            self.length = end;
            return Ok(());
        }
        self.flush()?;
        self.encoder.writer().write(bytes)
    }

    /// A value. A large one isn't copied.
    ///
    /// # Errors
    /// If the encoder has no room.
    #[inline]
    pub fn blob(&mut self, blob: &Blob) -> Result<(), EncodeError> {
        if blob.len() < LENT_BYTES_MIN { self.bytes(blob) } else { blob.encode(self.encoder()?) }
    }

    /// A boolean, or whether an optional part follows.
    #[inline]
    pub fn flag(&mut self, is_set: bool) {
        self.byte(is_set.into());
    }

    /// Leaves as much room as [`Self::bytes`] does.
    ///
    /// # Errors
    /// If the encoder has no room.
    #[inline]
    pub fn make_room(&mut self) -> Result<(), EncodeError> {
        if self.length + INTS_BYTES <= PENDING_BYTES { Ok(()) } else { self.flush() }
    }

    /// Flushes the buffer and returns the encoder, for a part that bincode encodes.
    ///
    /// # Errors
    /// If the encoder has no room.
    #[inline]
    pub fn encoder(&mut self) -> Result<&mut E, EncodeError> {
        self.flush()?;
        Ok(self.encoder)
    }

    /// Writes what is pending.
    ///
    /// # Errors
    /// If the encoder has no room.
    #[inline]
    pub fn finish(&mut self) -> Result<(), EncodeError> {
        self.flush()
    }

    #[inline]
    fn flush(&mut self) -> Result<(), EncodeError> {
        let length = std::mem::take(&mut self.length);
        self.encoder.writer().write(&self.pending[..length])
    }
}

/// Reads parts from the front of a message. `None` means that the message is longer, shorter or encoded otherwise than
/// expected. The caller then falls back to [`decode`](super::decode), which reads the message or says what is wrong.
#[derive(Clone, Copy, Debug)]
pub struct PartReader<'a>(&'a [u8]);

impl<'a> PartReader<'a> {
    /// Reads `message`.
    #[inline]
    #[must_use]
    pub const fn new(message: &'a [u8]) -> Self {
        Self(message)
    }

    /// The number of bytes that are left.
    #[inline]
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the message has ended.
    #[inline]
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A byte, or the number of an enum's variant.
    #[inline]
    pub fn byte(&mut self) -> Option<u8> {
        let (byte, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*byte)
    }

    /// An integer in its shortest encoding.
    #[inline(always)]
    pub fn int(&mut self) -> Option<u64> {
        match self.byte()? {
            byte @ 0..=ONE_BYTE_MAX => Some(u64::from(byte)),
            TWO_BYTES => {
                Some(u64::from(u16::from_le_bytes(self.array()?))).filter(|int| *int > u64::from(ONE_BYTE_MAX))
            }
            FOUR_BYTES => Some(u64::from(u32::from_le_bytes(self.array()?))).filter(|int| *int > u64::from(u16::MAX)),
            EIGHT_BYTES => Some(u64::from_le_bytes(self.array()?)).filter(|int| *int > u64::from(u32::MAX)),
            _ => None,
        }
    }

    /// Bytes without a length.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*array)
    }

    /// Bytes after their length.
    #[inline]
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.int()?).ok()?;
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    /// A copy of a value. `None` for a large one, which bincode may let share the frame's buffer.
    #[inline]
    pub fn blob(&mut self) -> Option<Blob> {
        self.bytes().filter(|bytes| bytes.len() < LENT_BYTES_MIN).map(Blob::from)
    }

    /// A boolean.
    #[inline]
    pub fn flag(&mut self) -> Option<bool> {
        self.byte().filter(|byte| *byte <= 1).map(|byte| byte == 1)
    }

    /// An optional part.
    #[inline]
    pub fn option<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        if self.flag()? { read(self).map(Some) } else { Some(None) }
    }

    /// Items after their number. Each must take at least one byte.
    #[inline]
    pub fn list<T>(&mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let count = usize::try_from(self.int()?).ok().filter(|count| *count <= self.len())?;
        let mut items = Vec::with_capacity(count.min(RESERVED_ITEMS_MAX));
        for _ in 0..count {
            items.push(read(self)?);
        }
        Some(items)
    }

    /// A part of fixed size, which bincode decodes.
    #[inline]
    pub fn decoded<T: Decode<()> + Copy>(&mut self) -> Option<T> {
        let (part, length) = bincode::decode_from_slice(self.0, bincode::config::standard()).ok()?;
        self.0 = &self.0[length..];
        Some(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode_into};

    const INTS: [u64; 10] = [0, 250, 251, 255, 256, u16::MAX as u64, 1 << 16, u32::MAX as u64, 1 << 32, u64::MAX];

    struct Ints;

    impl bincode::Encode for Ints {
        fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
            let mut parts = PartWriter::new(encoder);
            INTS.into_iter().for_each(|int| parts.int(int));
            parts.bytes(b"ab")?;
            parts.array([7, 8]);
            parts.finish()
        }
    }

    #[test]
    fn the_bytes_are_those_of_bincode() {
        let (mut by_hand, mut expected) = (Vec::new(), Vec::new());
        encode_into(&Ints, &mut by_hand).expect("it is small");
        encode_into(&(INTS, "ab", [7_u8, 8]), &mut expected).expect("it is small");
        assert_eq!(by_hand, expected);
        let mut parts = PartReader::new(&expected);
        assert_eq!(INTS.map(|_| parts.int()), INTS.map(Some));
        assert_eq!((parts.bytes(), parts.array(), parts.is_empty()), (Some(&b"ab"[..]), Some([7, 8]), true));
    }

    #[test]
    fn truncated_or_overlong_encodings_are_left_to_bincode() {
        for long in [&[251, 250, 0][..], &[252, 255, 255, 0, 0], &[253, 1, 0, 0, 0, 0, 0, 0, 0]] {
            assert_eq!(PartReader::new(long).int(), None, "{long:?}");
            assert!(decode::<u64>(long).is_ok());
        }
        for cut_off in [&[][..], &[251, 7], &[254; 17], &[255]] {
            assert_eq!(PartReader::new(cut_off).int(), None, "{cut_off:?}");
        }
        assert_eq!(PartReader::new(&[3, b'a', b'b']).bytes(), None);
    }
}
