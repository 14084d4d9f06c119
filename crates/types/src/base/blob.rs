//! [`Blob`]: immutable bytes that clones share, and their encoding.

use std::fmt;

use bincode::de::read::Reader;
use bincode::de::{BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Decode, Encode};
use bytes::Bytes;

use super::zero_copy::{self, LENT_BYTES_MIN};

/// Immutable bytes, which a clone shares. They are encoded as their length and the bytes. Encoding and decoding copy
/// small blobs, but not large ones ([`zero_copy`]).
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Blob(pub Bytes);

impl Blob {
    /// A blob of static bytes.
    #[must_use]
    pub const fn from_static(bytes: &'static [u8]) -> Self {
        Self(Bytes::from_static(bytes))
    }

    /// A blob of bytes that are being decoded. A large blob shares the decoder's buffer if possible; others are copied.
    fn read(bytes: &[u8]) -> Self {
        let shared = if bytes.len() < LENT_BYTES_MIN { None } else { zero_copy::shared(bytes) };
        shared.map_or_else(|| Self::from(bytes), Self)
    }
}

/// A stored value, while its table is borrowed.
#[derive(Clone, Copy, Debug)]
pub enum BlobRef<'a> {
    /// Bytes that can only be copied.
    Packed(&'a [u8]),
    /// Bytes that a clone can share.
    Shared(&'a Blob),
}

impl<'a> BlobRef<'a> {
    /// The value's bytes.
    #[must_use]
    #[inline]
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Self::Packed(bytes) => bytes,
            Self::Shared(blob) => blob,
        }
    }
}

impl std::ops::Deref for Blob {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for Blob {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Bytes::from(bytes))
    }
}

impl From<Bytes> for Blob {
    fn from(bytes: Bytes) -> Self {
        Self(bytes)
    }
}

impl From<&[u8]> for Blob {
    #[inline]
    fn from(bytes: &[u8]) -> Self {
        Self(Box::<[u8]>::from(bytes).into())
    }
}

impl Encode for Blob {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        if self.len() < LENT_BYTES_MIN {
            return encode_bytes(self, encoder);
        }
        encode_length(self, encoder)?;
        zero_copy::lend(&self.0, || encoder.writer().write(self))
    }
}

impl<Context> Decode<Context> for Blob {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        decode_bytes(decoder, Self::read)
    }
}

impl<'de, Context> BorrowDecode<'de, Context> for Blob {
    fn borrow_decode<D: BorrowDecoder<'de, Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        borrow_decode_bytes(decoder, Self::read)
    }
}

/// Prefetches a short value into the processor's cache by reading a few of its bytes. The result has no meaning.
#[inline]
#[must_use]
pub fn touch(bytes: &[u8]) -> u8 {
    let Some((first, last)) = bytes.first().zip(bytes.last()) else { return 0 };
    first ^ bytes[bytes.len() / 2] ^ last
}

/// Encodes the length of `bytes`, then the bytes.
///
/// # Errors
/// If the encoder has no room.
pub fn encode_bytes<E: Encoder>(bytes: &[u8], encoder: &mut E) -> Result<(), EncodeError> {
    encode_length(bytes, encoder)?;
    encoder.writer().write(bytes)
}

fn encode_length<E: Encoder>(bytes: &[u8], encoder: &mut E) -> Result<(), EncodeError> {
    (bytes.len() as u64).encode(encoder)
}

/// Decodes bytes written by [`encode_bytes`] and passes them to `make`.
///
/// # Errors
/// If there are too few bytes, or more than the decoder may allocate.
pub fn decode_bytes<D: Decoder, T>(decoder: &mut D, make: impl Fn(&[u8]) -> T) -> Result<T, DecodeError> {
    let length = claimed_length(decoder)?;
    // A reader over a slice gives the bytes in place. So a false length allocates nothing.
    if let Some(made) = decoder.reader().peek_read(length).map(&make) {
        decoder.reader().consume(length);
        return Ok(made);
    }
    // `length` was charged to the limit before this allocation.
    let mut bytes = vec![0; length];
    decoder.reader().read(&mut bytes)?;
    Ok(make(&bytes))
}

/// Like [`decode_bytes`], for a decoder that borrows its input.
///
/// # Errors
/// See [`decode_bytes`].
pub fn borrow_decode_bytes<'de, D: BorrowDecoder<'de>, T>(
    decoder: &mut D,
    make: impl FnOnce(&[u8]) -> T,
) -> Result<T, DecodeError> {
    use bincode::de::read::BorrowReader;
    let length = claimed_length(decoder)?;
    Ok(make(decoder.borrow_reader().take_bytes(length)?))
}

/// Decodes a length and charges it to the decoder's limit.
fn claimed_length<D: Decoder>(decoder: &mut D) -> Result<usize, DecodeError> {
    let length = u64::decode(decoder)?;
    let length = usize::try_from(length).map_err(|_| DecodeError::LimitExceeded)?;
    decoder.claim_bytes_read(length)?;
    Ok(length)
}

impl fmt::Debug for Blob {
    /// Shows short text as text, and anything else as its length, because values may be large.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(&self.0) {
            Ok(text) if text.len() <= 64 => write!(f, "{text:?}"),
            _ => write!(f, "<{} bytes>", self.0.len()),
        }
    }
}
