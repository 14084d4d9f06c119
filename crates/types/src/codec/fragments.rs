//! Long messages, which travel in several frames. Since level 3.
//!
//! The payload of such a frame is one *fragment*:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | `0xffffffff`, which is the length of no message |
//! | 4 | 1 | the [`LongQueue`] |
//! | 5 | 4 | length of the whole message |
//! | 9 | 4 | offset of this fragment in it |
//! | 13 | n | bytes of the message |
//!
//! The fragments of a queue come in order, with any other frames between them. If a connection ends within a message,
//! the message is lost, and the next connection skips its remaining fragments. Any fragment that doesn't continue its queue's
//! message ends that message, too.

use std::ops::ControlFlow;

use bincode::Encode;
use bincode::enc::write::Writer;
use bincode::error::EncodeError;

use super::bounded::{encode_with, encoded_bytes_within};
use super::fields::{FieldReader, put};
use super::payload::LENGTH_BYTES;
use super::{CodecError, Frame, Payload};
use crate::base::limits::LONG_MESSAGE_BYTES_MAX;

const MARKER: [u8; LENGTH_BYTES] = [0xff; LENGTH_BYTES];
const HEADER_BYTES: usize = 13;
/// The size of a fragment. Other messages wait for at most one fragment of each queue: 2 ms at 1 Gbit/s.
const FRAGMENT_BYTES: usize = 256 << 10;
/// The buffer for the whole message is allocated once `1 / PROVEN_PART` of it has arrived.
const PROVEN_PART: usize = 32;

/// A sequence of long messages to one peer. The queues take turns, so no write waits for the answer to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LongQueue {
    /// Changes on their way to a copy.
    Replication,
    /// Forwarded requests and their answers.
    Requests,
}

/// The payloads of the frames that carry `message`.
///
/// # Errors
/// [`CodecError::TooLarge`] if it has more than [`LONG_MESSAGE_BYTES_MAX`] bytes.
pub fn split<T: Encode>(queue: LongQueue, message: &T) -> Result<Vec<Payload>, CodecError> {
    let mut fragments = Vec::new();
    split_into(queue, message, |fragment| {
        fragments.push(fragment.payload);
        ControlFlow::Continue(())
    })?;
    Ok(fragments)
}

/// A part of a long message.
#[derive(Debug)]
pub struct Fragment {
    /// The payload of its frame.
    pub payload: Payload,
    /// Whether it completes the message.
    pub is_last: bool,
}

/// Like [`split`], but passes each fragment to `sink` as soon as it is full, until `sink` breaks off. So the whole encoding needn't be
/// in memory.
///
/// # Errors
/// Like [`split`], before the first fragment.
pub fn split_into<T: Encode>(
    queue: LongQueue,
    message: &T,
    sink: impl FnMut(Fragment) -> ControlFlow<()>,
) -> Result<(), CodecError> {
    let whole = encoded_bytes_within(message, LONG_MESSAGE_BYTES_MAX)?;
    let mut splitter = Splitter { queue, whole, written: 0, fragment: Vec::new(), sink, is_broken_off: false };
    match encode_with(message, &mut splitter, whole) {
        _ if splitter.is_broken_off => Ok(()),
        Ok(()) if splitter.written < whole => Err(CodecError::Unencodable),
        result => result,
    }
}

/// The payload of a frame that makes its receiver drop the incomplete message of `queue`.
#[must_use]
pub fn cancellation(queue: LongQueue) -> Payload {
    let mut fragment = Vec::new();
    put_header(&mut fragment, queue, 1, 1);
    fragment.into()
}

fn put_header(fragment: &mut Vec<u8>, queue: LongQueue, whole: usize, offset: usize) {
    put(fragment, MARKER);
    put(fragment, [queue as u8]);
    put(fragment, (whole as u32).to_le_bytes());
    put(fragment, (offset as u32).to_le_bytes());
}

/// Writes the fragments of a message of `whole` bytes.
struct Splitter<F> {
    queue: LongQueue,
    whole: usize,
    written: usize,
    /// Empty between two fragments.
    fragment: Vec<u8>,
    sink: F,
    is_broken_off: bool,
}

impl<F> Splitter<F> {
    fn begin_fragment(&mut self) {
        self.fragment.reserve_exact(FRAGMENT_BYTES);
        put_header(&mut self.fragment, self.queue, self.whole, self.written);
    }
}

impl<F: FnMut(Fragment) -> ControlFlow<()>> Writer for Splitter<F> {
    fn write(&mut self, mut bytes: &[u8]) -> Result<(), EncodeError> {
        if self.written + bytes.len() > self.whole {
            return Err(EncodeError::UnexpectedEnd);
        }
        while !bytes.is_empty() {
            if self.fragment.is_empty() {
                self.begin_fragment();
            }
            let fitting;
            (fitting, bytes) = bytes.split_at(bytes.len().min(FRAGMENT_BYTES - self.fragment.len()));
            self.fragment.extend_from_slice(fitting);
            self.written += fitting.len();
            let is_last = self.written == self.whole;
            if is_last || self.fragment.len() == FRAGMENT_BYTES {
                let payload = std::mem::take(&mut self.fragment).into();
                self.is_broken_off = (self.sink)(Fragment { payload, is_last }).is_break();
                if self.is_broken_off {
                    return Err(EncodeError::UnexpectedEnd);
                }
            }
        }
        Ok(())
    }
}

/// Whether `frame` is for a [`Reassembler`].
#[inline]
#[must_use]
pub fn is_fragment(frame: &Frame) -> bool {
    frame.payload.starts_with(&MARKER)
}

/// Joins the fragments of one connection. It holds at most one incomplete message for each [`LongQueue`].
#[derive(Debug, Default)]
pub struct Reassembler {
    /// For each queue: nothing, or the length of the arriving message and its bytes so far.
    payloads: [Vec<u8>; 2],
}

impl Reassembler {
    /// The number of bytes that have arrived of incomplete messages.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.payloads.iter().map(Vec::len).sum()
    }

    /// Takes a fragment. After a message's last fragment, returns a frame with the whole message, which may be longer
    /// than any frame on the wire.
    ///
    /// # Errors
    /// If the fragment's header is invalid.
    pub fn add(&mut self, frame: &Frame) -> Result<Option<Frame>, CodecError> {
        let too_short = CodecError::TooShort { bytes: frame.payload.len(), bytes_min: HEADER_BYTES };
        let (header, bytes) = frame.payload.split_at_checked(HEADER_BYTES).ok_or(too_short)?;
        let mut fields = FieldReader::new(&header[MARKER.len()..]);
        let ([queue], length) = (fields.take()?, fields.take()?);
        let [whole, offset] = [length, fields.take()?].map(|it| u32::from_le_bytes(it) as usize);
        if whole > LONG_MESSAGE_BYTES_MAX {
            return Err(CodecError::TooLarge { bytes_max: LONG_MESSAGE_BYTES_MAX });
        }
        let payload = self.payloads.get_mut(usize::from(queue)).filter(|_| offset.saturating_add(bytes.len()) <= whole);
        let payload = payload.ok_or(CodecError::Malformed("a fragment belongs to no message"))?;
        if offset == 0 {
            *payload = length.to_vec();
        } else if !payload.starts_with(&length) || payload.len() != LENGTH_BYTES + offset {
            *payload = Vec::new();
            return Ok(None);
        }
        if offset + bytes.len() >= whole / PROVEN_PART {
            payload.reserve_exact(whole - offset);
        }
        payload.extend_from_slice(bytes);
        let is_complete = offset + bytes.len() == whole;
        Ok(is_complete.then(|| Frame { envelope: frame.envelope, payload: std::mem::take(payload).into() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Blob;
    use crate::base::limits::FRAME_BYTES_MAX;
    use crate::codec::envelope::sample as envelope;
    use crate::codec::frame::messages;

    fn frames(queue: LongQueue, value: &Blob) -> Vec<Frame> {
        let frame = |payload: Payload| Frame { envelope: envelope(), payload: payload.to_vec().into() };
        split(queue, value).expect("it is within the limit").into_iter().map(frame).collect()
    }

    fn joined<'a>(frames: impl IntoIterator<Item = &'a Frame>) -> Vec<Blob> {
        let mut reassembler = Reassembler::default();
        let whole = frames.into_iter().filter_map(|frame| reassembler.add(frame).expect("it is sound"));
        let decode = |frame: Frame| frame.decode(messages(&frame.payload).next()?.ok()?).ok();
        whole.map(|frame| decode(frame).expect("it is a blob")).collect()
    }

    fn value(bytes: usize) -> Blob {
        Blob::from(b"0123456".repeat(bytes / 7 + 1)[..bytes].to_vec())
    }

    #[test]
    fn a_message_comes_back_however_it_fills_its_fragments() {
        let one = FRAGMENT_BYTES - HEADER_BYTES - 5;
        for (bytes, count) in [(0, 1), (one, 1), (one + 1, 2), (FRAME_BYTES_MAX + 1, 129)] {
            let frames = frames(LongQueue::Requests, &value(bytes));
            assert!(frames.len() == count && frames.iter().all(is_fragment), "{} fragments", frames.len());
            assert_eq!(joined(&frames), [value(bytes)]);
        }
    }

    #[test]
    fn queues_take_turns_and_a_part_of_a_message_is_skipped() {
        let (short, long) = (value(FRAGMENT_BYTES), value(2 * FRAGMENT_BYTES));
        let (change, answer) = (frames(LongQueue::Replication, &short), frames(LongQueue::Requests, &long));
        assert_eq!(joined([&answer[0], &change[0], &answer[1], &change[1], &answer[2]]), [short, long.clone()]);
        assert_eq!(joined(answer[1..].iter().chain(&answer[..2]).chain(&answer)), [long]);
        assert_eq!(joined([&answer[0], &answer[2], &answer[1], &answer[2]]), []);
    }

    #[test]
    fn a_false_header_is_refused_and_an_announced_length_allocates_nothing() {
        let mut reassembler = Reassembler::default();
        let mut add = |queue: u8, whole: usize, offset: u32| {
            let fields = [&MARKER[..], &[queue], &(whole as u32).to_le_bytes(), &offset.to_le_bytes(), b"ab"];
            reassembler.add(&Frame { envelope: envelope(), payload: fields.concat().into() })
        };
        assert!(add(2, 2, 0).is_err() && add(0, 1, 0).is_err() && add(0, 9, u32::MAX).is_err());
        assert!(add(0, LONG_MESSAGE_BYTES_MAX + 1, 0).is_err());
        assert_eq!(add(0, LONG_MESSAGE_BYTES_MAX, 0), Ok(None));
        assert!(reassembler.payloads[0].capacity() < 100);
    }
}
