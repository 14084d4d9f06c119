//! Runs bincode's encoder and decoder, with limits.
//!
//! bincode allocates memory for a length before it has seen the bytes. Without a limit, a message of 12 bytes makes it
//! request a terabyte, and the process aborts. bincode's limit is a constant, and a constant that suits a frame of
//! megabytes doesn't protect against a message of 12 bytes. So [`decode`] sets one large constant limit, and uses up
//! most of it in advance. What remains is proportional to the input's length.

use bincode::config::{Configuration, Limit, standard};
use bincode::de::DecoderImpl;
use bincode::de::read::{Reader, SliceReader};
use bincode::de::{Decode, Decoder as _};
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Encode, config};

use super::CodecError;
use crate::base::limits;

/// The memory that one encoded byte may use. Variable-length integers take up to 8 times their encoding. An enum or
/// an `Option` takes the size of its largest variant, even if its encoding has one byte. So a list of small items may
/// take 20 times its encoding. Decoded types stay below 64 bytes of memory for each byte of the *shortest* encoding
/// of a list's element, or have so few elements that [`DECODED_BYTES_MIN`] covers them.
const DECODED_BYTES_PER_BYTE: usize = 64;

/// The memory that the shortest input may use: a few elements of a large type.
const DECODED_BYTES_MIN: usize = 16 << 10;

/// The memory of a decoded number or string, beside the bytes of that string.
const ITEM_BYTES: usize = 32;

/// The memory that the input of one frame may use.
const DECODED_BYTES_MAX: usize = 256 << 20;

/// The memory that the input of one long message may use.
const LONG_DECODED_BYTES_MAX: usize = 2 * limits::LONG_MESSAGE_BYTES_MAX;

const _: () = assert!(DECODED_BYTES_MAX >= 4 * limits::FRAME_BYTES_MAX, "a value of the largest size must fit");

type DecodeConfig = Configuration<config::LittleEndian, config::Varint, Limit<LONG_DECODED_BYTES_MAX>>;

/// Appends the encoding of `value`.
///
/// # Errors
/// [`CodecError::TooLarge`] if it is longer than a frame. `out` is unchanged then.
pub fn encode_into<T: Encode>(value: &T, out: &mut Vec<u8>) -> Result<(), CodecError> {
    encode_capped(value, out, limits::FRAME_BYTES_MAX)
}

/// The length of the encoding of `value`.
///
/// # Errors
/// [`CodecError::TooLarge`] if it is longer than a frame.
pub fn encoded_bytes<T: Encode>(value: &T) -> Result<usize, CodecError> {
    encoded_bytes_within(value, limits::FRAME_BYTES_MAX)
}

/// The length of the encoding of `value`, if that is at most `bytes_max`.
pub(super) fn encoded_bytes_within<T: Encode>(value: &T, bytes_max: usize) -> Result<usize, CodecError> {
    let mut bytes = 0;
    encode_with(value, Counter { bytes: &mut bytes, bytes_max }, bytes_max)?;
    Ok(bytes)
}

/// Appends the encoding of `value` if it has at most `bytes_max` bytes. Otherwise leaves `out` unchanged.
pub(super) fn encode_capped<T: Encode>(value: &T, out: &mut Vec<u8>, bytes_max: usize) -> Result<(), CodecError> {
    let start = out.len();
    let result = encode_with(value, CappedWriter { out, bytes_left: bytes_max }, bytes_max);
    if result.is_err() {
        out.truncate(start);
    }
    result
}

/// Writes the encoding of `value` to `writer`, which has room for `bytes_max` bytes.
pub(super) fn encode_with<T: Encode>(value: &T, writer: impl Writer, bytes_max: usize) -> Result<(), CodecError> {
    bincode::encode_into_writer(value, writer, standard()).map_err(|error| match error {
        EncodeError::UnexpectedEnd => CodecError::TooLarge { bytes_max },
        _ => CodecError::Unencodable,
    })
}

/// Appends to a vector up to a limit.
struct CappedWriter<'a> {
    out: &'a mut Vec<u8>,
    bytes_left: usize,
}

impl Writer for CappedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.bytes_left = self.bytes_left.checked_sub(bytes.len()).ok_or(EncodeError::UnexpectedEnd)?;
        self.out.extend_from_slice(bytes);
        Ok(())
    }
}

/// Counts written bytes up to a limit.
struct Counter<'a> {
    bytes: &'a mut usize,
    bytes_max: usize,
}

impl Writer for Counter<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        *self.bytes += bytes.len();
        if *self.bytes > self.bytes_max { Err(EncodeError::UnexpectedEnd) } else { Ok(()) }
    }
}

/// Decodes one value, which must take all of `bytes`.
///
/// The decoder may use 64 times the input's length and 16 KiB. Don't decode a list whose elements have an *empty*
/// encoding: its length would have no limit.
///
/// # Errors
/// [`CodecError::Malformed`] if `bytes` is not a `T`, [`CodecError::TrailingBytes`] if it is longer,
/// [`CodecError::TooLarge`] if it is longer than a frame.
pub fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, CodecError> {
    if bytes.len() > limits::FRAME_BYTES_MAX {
        return Err(CodecError::TooLarge { bytes_max: limits::FRAME_BYTES_MAX });
    }
    decode_within(bytes, DECODED_BYTES_MAX)
}

/// Like [`decode`], for the bytes of a client. `grant` is asked for the memory of each number and string before it is read,
/// apart from the bytes of a string, and can end the decoding.
///
/// # Errors
/// Also if `grant` refuses.
pub fn decode_metered<T: Decode<()>>(bytes: &[u8], grant: impl FnMut(usize) -> bool) -> Result<T, CodecError> {
    if bytes.len() > limits::FRAME_BYTES_MAX {
        return Err(CodecError::TooLarge { bytes_max: limits::FRAME_BYTES_MAX });
    }
    let reader = MeteredReader { inner: SliceReader::new(bytes), grant, is_refused: false };
    decode_from(reader, bytes.len(), DECODED_BYTES_MAX)
}

struct MeteredReader<'a, F> {
    inner: SliceReader<'a>,
    grant: F,
    is_refused: bool,
}

impl<F: FnMut(usize) -> bool> Reader for MeteredReader<'_, F> {
    fn read(&mut self, bytes: &mut [u8]) -> Result<(), DecodeError> {
        self.consume(0);
        if self.is_refused { Err(DecodeError::Other("there is no memory for it")) } else { self.inner.read(bytes) }
    }

    fn peek_read(&mut self, count: usize) -> Option<&[u8]> {
        // After a refusal the decoder has to call `read`, which can fail.
        if self.is_refused { None } else { self.inner.peek_read(count) }
    }

    fn consume(&mut self, count: usize) {
        self.is_refused = self.is_refused || !(self.grant)(ITEM_BYTES);
        self.inner.consume(count);
    }
}

/// Decodes a value of fixed size from the start of `bytes`, and doesn't read the rest.
#[must_use]
pub fn decode_start<T: Decode<()> + Copy>(bytes: &[u8]) -> Option<T> {
    bincode::decode_from_slice(bytes, standard()).ok().map(|(value, _)| value)
}

/// Like [`decode`], for a message that may have come in [fragments](super::fragments).
pub(super) fn decode_long<T: Decode<()>>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_within(bytes, if bytes.len() > limits::LONG_BYTES { LONG_DECODED_BYTES_MAX } else { DECODED_BYTES_MAX })
}

fn decode_within<T: Decode<()>>(bytes: &[u8], decoded_bytes_max: usize) -> Result<T, CodecError> {
    decode_from(SliceReader::new(bytes), bytes.len(), decoded_bytes_max)
}

#[inline]
fn decode_from<T: Decode<()>>(reader: impl Reader, length: usize, decoded_bytes_max: usize) -> Result<T, CodecError> {
    let config: DecodeConfig = standard().with_limit();
    let mut decoder = DecoderImpl::new(reader, config, ());
    let allowed = length.saturating_mul(DECODED_BYTES_PER_BYTE).saturating_add(DECODED_BYTES_MIN);
    decoder
        .claim_bytes_read(LONG_DECODED_BYTES_MAX - allowed.min(decoded_bytes_max))
        .map_err(|error| malformed(&error))?;
    let value = T::decode(&mut decoder).map_err(|error| malformed(&error))?;
    if decoder.reader().peek_read(1).is_some() {
        return Err(CodecError::TrailingBytes);
    }
    Ok(value)
}

/// The distinguishable causes of a failed decoding.
fn malformed(error: &DecodeError) -> CodecError {
    CodecError::Malformed(match error {
        DecodeError::UnexpectedEnd { .. } => "it ends too early",
        DecodeError::LimitExceeded | DecodeError::OutsideUsizeRange(_) => "a length is beyond what it may be",
        DecodeError::UnexpectedVariant { .. } => "it names a variant that does not exist",
        DecodeError::Utf8 { .. } => "a text is not UTF-8",
        DecodeError::Other(what) => what,
        _ => "a value is out of its range",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded<T: Encode>(value: &T) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_into(value, &mut bytes).expect("it is small");
        bytes
    }

    #[test]
    fn a_value_comes_back_and_left_over_bytes_are_refused() {
        let value = (70_000_u64, vec![1_u32, 2, 3], Some("text".to_owned()));
        let mut bytes = encoded(&value);
        assert_eq!(decode(&bytes), Ok(value));
        for length in 0..bytes.len() {
            let decoded = decode::<(u64, Vec<u32>, Option<String>)>(&bytes[..length]);
            assert_eq!(decoded, Err(CodecError::Malformed("it ends too early")), "{length} bytes");
        }
        bytes.push(0);
        assert_eq!(decode::<(u64, Vec<u32>, Option<String>)>(&bytes), Err(CodecError::TrailingBytes));
        assert_eq!(encoded_bytes(&(1_u8, "ab")), Ok(encoded(&(1_u8, "ab")).len()));
        assert!(encoded_bytes(&vec![0_u8; limits::FRAME_BYTES_MAX]).is_err(), "its length comes on top");
    }

    #[test]
    fn the_encoding_never_changes() {
        assert_eq!(
            encoded(&(250_u64, 251_u64, 70_000_u64, Some(7_u8), "ab")),
            [250, 251, 251, 0, 252, 0x70, 0x11, 1, 0, 1, 7, 2, b'a', b'b']
        );
    }

    #[test]
    fn a_long_list_of_small_things_fits_the_bound() {
        // Each element has two encoded bytes and takes 48 in memory.
        let list: Vec<(Option<[u64; 4]>, u64)> = vec![(None, 1); 10_000];
        assert_eq!(decode(&encoded(&list)), Ok(list));
    }

    #[test]
    fn a_length_that_the_input_cannot_hold_is_refused_before_anything_is_allocated() {
        let bomb = encoded(&u64::MAX);
        let refused = Err(CodecError::Malformed("a length is beyond what it may be"));
        assert_eq!(decode::<Vec<u64>>(&bomb), refused);
        // Below bincode's constant limit, but too much for an input of five bytes.
        let bomb = encoded(&(DECODED_BYTES_MAX as u64 / 2));
        assert_eq!(decode::<Vec<u8>>(&bomb).map(|bytes| bytes.len()), refused.map(|_: Vec<u64>| 0));
    }

    #[test]
    fn a_value_beyond_its_cap_leaves_the_output_as_it_was() {
        let mut out = vec![1, 2, 3];
        assert_eq!(encode_capped(&[0_u8; 9], &mut out, 8), Err(CodecError::TooLarge { bytes_max: 8 }));
        assert_eq!(out, [1, 2, 3]);
        assert_eq!(encode_capped(&[0_u8; 8], &mut out, 8), Ok(()));
        assert_eq!(out.len(), 11);
    }
}
