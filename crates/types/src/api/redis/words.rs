//! A command as the client has sent it. Nodes exchange this form, so a new command or option changes no message.

use std::fmt;
use std::ops::Range;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use smallvec::SmallVec;

use crate::base::Blob;

/// A command with so many words needs no allocation for their places.
const RANGES_INLINE: usize = 4;

/// The name and the arguments of a command, as ranges of one buffer.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Words {
    bytes: Blob,
    ranges: SmallVec<[Range<u32>; RANGES_INLINE]>,
}

impl Words {
    /// These ranges of `bytes`. A range outside of them is an empty word.
    #[must_use]
    #[inline]
    pub fn new(bytes: Blob, ranges: &[Range<u32>]) -> Self {
        let ranges = match ranges.len() {
            count @ ..=RANGES_INLINE => {
                SmallVec::from_buf_and_len(std::array::from_fn(|nth| ranges.get(nth).cloned().unwrap_or(0..0)), count)
            }
            _ => SmallVec::from_vec(ranges.to_vec()),
        };
        Self { bytes, ranges }
    }

    /// The buffer, which may have other bytes between the words.
    #[must_use]
    pub const fn bytes(&self) -> &Blob {
        &self.bytes
    }

    /// The places of the words in [`Self::bytes`].
    #[must_use]
    #[inline]
    pub fn ranges(&self) -> &[Range<u32>] {
        &self.ranges
    }

    /// The words in their order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.ranges.iter().map(|range| self.bytes.get(range.start as usize..range.end as usize).unwrap_or_default())
    }

    /// The size in memory. On the wire it takes no more.
    #[must_use]
    #[inline]
    pub fn size(&self) -> usize {
        size_of::<Self>() + self.bytes.len() + 10 * self.ranges.len()
    }
}

/// Copies the words into one buffer, which must stay below 4 GiB.
impl<W: AsRef<[u8]>> FromIterator<W> for Words {
    fn from_iter<I: IntoIterator<Item = W>>(words: I) -> Self {
        let mut bytes = Vec::new();
        let add = |word: W| {
            let start = bytes.len() as u32;
            bytes.extend_from_slice(word.as_ref());
            start..bytes.len() as u32
        };
        let ranges = words.into_iter().map(add).collect();
        // Spare capacity would stay allocated, because a large value shares this buffer for as long as it is stored.
        bytes.shrink_to_fit();
        Self { bytes: bytes.into(), ranges }
    }
}

impl fmt::Debug for Words {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter().map(Blob::from)).finish()
    }
}

impl Encode for Words {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.bytes.encode(encoder)?;
        self.ranges[..].encode(encoder)
    }
}

impl<Context> Decode<Context> for Words {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(Self { bytes: Blob::decode(decoder)?, ranges: Vec::decode(decoder)?.into() })
    }
}

bincode::impl_borrow_decode!(Words);
