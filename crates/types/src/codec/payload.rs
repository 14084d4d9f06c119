//! A frame's payload in pieces: encoded bytes, and large values that aren't copied.

use bincode::Encode;
use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use bytes::Bytes;

use super::CodecError;
use super::bounded::encode_with;
use super::fields::put;
use crate::base::limits::FRAME_BYTES_MAX;
use crate::base::zero_copy::{LENT_BYTES_MIN, lent};

pub(super) const LENGTH_BYTES: usize = 4;
/// The length of a frame's header.
pub const HEADER_BYTES: usize = 82;
/// The longest payload of a frame.
pub const PAYLOAD_BYTES_MAX: usize = FRAME_BYTES_MAX - HEADER_BYTES;
/// The longest message, which fills a frame alone.
pub const MESSAGE_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - LENGTH_BYTES;

/// The payload of a frame while messages are appended.
///
/// Invariant: the shared values are ordered by their positions within the encoded bytes.
#[derive(Clone, Debug, Default)]
pub struct Payload {
    written: Vec<u8>,
    shared: Vec<SharedValue>,
    shared_bytes: usize,
}

/// A large value that the payload refers to instead of copying it.
#[derive(Clone, Debug)]
struct SharedValue {
    /// The number of encoded bytes before the value.
    at: usize,
    bytes: Bytes,
}

/// A position in a payload.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    written: usize,
    shared: usize,
}

impl Payload {
    /// The payload's length.
    #[inline]
    #[must_use]
    pub const fn len(&self) -> usize {
        self.written.len() + self.shared_bytes
    }

    /// Whether the payload is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The capacity of the buffer for encoded bytes.
    #[must_use]
    pub const fn capacity(&self) -> usize {
        self.written.capacity()
    }

    /// The payload's bytes in order, without empty pieces.
    #[inline]
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        Pieces { written: &self.written, at: 0, shared: self.shared.iter(), due: None }
    }

    /// A copy of the payload's bytes.
    #[must_use]
    pub fn to_vec(&self) -> Vec<u8> {
        self.pieces().collect::<Vec<_>>().concat()
    }

    /// Empties the payload and keeps its buffer.
    #[inline]
    pub fn clear(&mut self) {
        self.written.clear();
        self.shared.clear();
        self.shared_bytes = 0;
    }

    /// Appends one message with its length.
    ///
    /// # Errors
    /// [`CodecError::TooLarge`] if it has more than [`MESSAGE_BYTES_MAX`] bytes. The payload is unchanged then.
    pub fn append<T: Encode>(&mut self, message: &T) -> Result<(), CodecError> {
        let mark = self.mark();
        put(&mut self.written, [0; LENGTH_BYTES]);
        let start = self.len();
        let appender = Appender { payload: self, bytes_left: MESSAGE_BYTES_MAX };
        if let Err(error) = encode_with(message, appender, MESSAGE_BYTES_MAX) {
            self.truncate(mark);
            return Err(error);
        }
        let length = (self.len() - start) as u32;
        self.written[mark.written..mark.written + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        Ok(())
    }

    /// Appends bytes without copying them, if their handle is available.
    #[cold]
    fn share(&mut self, bytes: &[u8]) -> bool {
        let Some(bytes) = lent(bytes) else { return false };
        self.shared_bytes += bytes.len();
        self.shared.push(SharedValue { at: self.written.len(), bytes });
        true
    }

    /// The current end, for [`Self::truncate`] and [`Self::split_off`].
    #[inline]
    #[must_use]
    pub const fn mark(&self) -> Mark {
        Mark { written: self.written.len(), shared: self.shared.len() }
    }

    /// Removes what was appended since `mark`.
    pub fn truncate(&mut self, mark: Mark) {
        self.written.truncate(mark.written);
        self.shared_bytes -= self.shared.drain(mark.shared..).map(|shared| shared.bytes.len()).sum::<usize>();
    }

    /// Removes and returns what was appended since `mark`.
    #[must_use]
    pub fn split_off(&mut self, mark: Mark) -> Self {
        let mut shared = self.shared.split_off(mark.shared);
        shared.iter_mut().for_each(|shared| shared.at -= mark.written);
        let shared_bytes = shared.iter().map(|shared| shared.bytes.len()).sum();
        self.shared_bytes -= shared_bytes;
        Self { written: self.written.split_off(mark.written), shared, shared_bytes }
    }
}

/// The remaining pieces. Most payloads have one.
struct Pieces<'a> {
    written: &'a [u8],
    /// The number of encoded bytes already returned.
    at: usize,
    shared: std::slice::Iter<'a, SharedValue>,
    /// The next shared value.
    due: Option<&'a [u8]>,
}

impl<'a> Iterator for Pieces<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        if let Some(shared) = self.due.take() {
            return Some(shared);
        }
        let shared = self.shared.next();
        let end = shared.map_or(self.written.len(), |shared| shared.at);
        let written = &self.written[self.at..end];
        self.at = end;
        let shared = shared.map(|shared| &shared.bytes[..]);
        if written.is_empty() {
            return shared;
        }
        self.due = shared;
        Some(written)
    }
}

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Self {
        Self { written: bytes, shared: Vec::new(), shared_bytes: 0 }
    }
}

/// Appends to a payload up to a limit. Keeps the handles of large values.
struct Appender<'a> {
    payload: &'a mut Payload,
    bytes_left: usize,
}

impl Writer for Appender<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.bytes_left = self.bytes_left.checked_sub(bytes.len()).ok_or(EncodeError::UnexpectedEnd)?;
        if bytes.len() >= LENT_BYTES_MIN && self.payload.share(bytes) {
            return Ok(());
        }
        self.payload.written.extend_from_slice(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Blob;
    use crate::codec::{encode_into, frame};

    fn value(bytes: usize) -> Blob {
        Blob::from((0..bytes).map(|at| at as u8).collect::<Vec<_>>())
    }

    /// The payload of these values, byte by byte.
    fn copied(values: &[&Blob]) -> Vec<u8> {
        let mut all = Vec::new();
        for value in values {
            let mut bytes = Vec::new();
            encode_into(*value, &mut bytes).expect("it is small");
            all.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
            all.extend_from_slice(&bytes);
        }
        all
    }

    #[test]
    fn large_values_stay_where_they_are_and_the_bytes_are_the_same() {
        let values = [value(LENT_BYTES_MIN), value(7), value(100_000), value(LENT_BYTES_MIN - 1)];
        let mut payload = Payload::default();
        values.iter().for_each(|value| payload.append(value).expect("it is small"));
        let expected = copied(&values.iter().collect::<Vec<_>>());
        assert_eq!((payload.to_vec(), payload.len()), (expected.clone(), expected.len()));
        let places: Vec<_> = payload.pieces().map(<[u8]>::as_ptr).collect();
        assert_eq!(places.len(), 5);
        assert_eq!((places[1], places[3]), (values[0].as_ptr(), values[2].as_ptr()));
        let messages: Vec<_> = frame::messages(&expected).map(|message| message.expect("it is whole").len()).collect();
        assert_eq!(messages, [LENT_BYTES_MIN + 3, 8, 100_005, LENT_BYTES_MIN + 2]);
    }

    #[test]
    fn last_messages_can_be_split_off_or_truncated() {
        let values = [value(20_000), value(9), value(30_000), value(40_000)];
        let mut payload = Payload::default();
        payload.append(&values[0]).expect("it is small");
        payload.append(&values[1]).expect("it is small");
        let mark = payload.mark();
        payload.append(&values[2]).expect("it is small");
        payload.append(&values[3]).expect("it is small");
        let rest = payload.split_off(mark);
        assert_eq!(payload.to_vec(), copied(&[&values[0], &values[1]]));
        assert_eq!(rest.to_vec(), copied(&[&values[2], &values[3]]));
        assert_eq!((payload.len(), rest.len()), (payload.to_vec().len(), rest.to_vec().len()));
        let mark = payload.mark();
        payload.append(&values[3]).expect("it is small");
        payload.truncate(mark);
        assert_eq!(payload.to_vec(), copied(&[&values[0], &values[1]]));
        payload.clear();
        assert_eq!((payload.len(), payload.pieces().count()), (0, 0));
    }

    #[test]
    fn a_message_that_is_too_large_leaves_it_as_it_was() {
        let mut payload = Payload::default();
        payload.append(&value(20_000)).expect("it is small");
        let before = payload.to_vec();
        let large = vec![value(MESSAGE_BYTES_MAX / 2); 2];
        assert_eq!(payload.append(&large), Err(CodecError::TooLarge { bytes_max: MESSAGE_BYTES_MAX }));
        assert_eq!(payload.to_vec(), before);
    }
}
