//! The numbers and strings of an RDB file. Nothing is allocated for bytes that the file only claims to have.

use std::io::{self, BufRead};

use crc::{CRC_64_REDIS, Crc, Digest, Table};
use jumpgate_types::redis::Failure;

use crate::Found;

pub(crate) static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
/// The two upper bits of a length that say that a string has a special form.
const SPECIAL: u8 = 0b1100_0000;

/// A compressed string may be this large without a word to the receiver.
const UNPACKED_BYTES_FREE: u64 = 16 << 10;
/// Three bytes of LZF stand for 264 at most.
const PACKING_MAX: u64 = 88;

/// Receives the keys, values and members as they are read.
pub trait Receiver {
    /// Receives the next item. An error ends the reading.
    fn take(&mut self, found: Found) -> Result<(), Flaw>;

    /// Announces that unpacking is about to allocate this many bytes, more than the input had. An error ends the reading.
    fn make_room(&mut self, _bytes: usize) -> Result<(), Flaw> {
        Ok(())
    }
}

impl<F: FnMut(Found)> Receiver for F {
    fn take(&mut self, found: Found) -> Result<(), Flaw> {
        self(found);
        Ok(())
    }
}

/// Why a file or a payload isn't read to its end.
#[derive(Debug)]
pub enum Flaw {
    /// The input ends too early.
    Cut,
    /// The input is invalid. The text says what was found.
    Damaged(&'static str),
    /// The input may be valid, but has a feature that this release can't read.
    Unknown(String),
    /// The input has this encoding, which servers no longer write.
    TooOld(&'static str),
    /// Reading has failed.
    Unreadable(io::Error),
    /// The receiver takes no more.
    Refused(Failure),
}

impl From<io::Error> for Flaw {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::Cut } else { Self::Unreadable(error) }
    }
}

impl From<Failure> for Flaw {
    fn from(failure: Failure) -> Self {
        Self::Refused(failure)
    }
}

pub(crate) struct Scanner<'a> {
    source: &'a mut dyn BufRead,
    pub(crate) receiver: &'a mut dyn Receiver,
    offset: u64,
    digest: Digest<'static, u64, Table<16>>,
}

impl<'a> Scanner<'a> {
    pub(crate) fn new(source: &'a mut dyn BufRead, receiver: &'a mut dyn Receiver) -> Self {
        Self { source, receiver, offset: 0, digest: CRC.digest() }
    }

    /// The number of bytes so far.
    pub(crate) const fn offset(&self) -> u64 {
        self.offset
    }

    /// The checksum of the bytes so far.
    pub(crate) fn checksum(&self) -> u64 {
        self.digest.clone().finalize()
    }

    pub(crate) fn is_at_end(&mut self) -> Result<bool, Flaw> {
        Ok(self.source.fill_buf()?.is_empty())
    }

    pub(crate) fn byte(&mut self) -> Result<u8, Flaw> {
        self.array().map(|[byte]| byte)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Flaw> {
        let (mut array, mut filled) = ([0; N], 0);
        self.pieces(N as u64, |piece| {
            array[filled..][..piece.len()].copy_from_slice(piece);
            filled += piece.len();
        })?;
        Ok(array)
    }

    pub(crate) fn bytes(&mut self, count: u64) -> Result<Vec<u8>, Flaw> {
        let mut bytes = Vec::new();
        self.pieces(count, |piece| bytes.extend_from_slice(piece)).map(|()| bytes)
    }

    /// Milliseconds since 1970.
    pub(crate) fn time_ms(&mut self) -> Result<i64, Flaw> {
        self.array().map(i64::from_le_bytes)
    }

    /// A number in 1, 2, 5 or 9 bytes.
    pub(crate) fn length(&mut self) -> Result<u64, Flaw> {
        let first = self.byte()?;
        self.length_after(first)
    }

    pub(crate) fn skip_lengths(&mut self, count: usize) -> Result<(), Flaw> {
        (0..count).try_for_each(|_| self.length().map(|_| ()))
    }

    /// A string, which may be stored as an integer or compressed.
    pub(crate) fn string(&mut self) -> Result<Vec<u8>, Flaw> {
        let first = self.byte()?;
        let integer = match first.checked_sub(SPECIAL) {
            None => return self.length_after(first).and_then(|count| self.bytes(count)),
            Some(0) => i32::from(i8::from_le_bytes(self.array()?)),
            Some(1) => i32::from(i16::from_le_bytes(self.array()?)),
            Some(2) => i32::from_le_bytes(self.array()?),
            Some(3) => {
                let (packed, unpacked) = (self.length()?, self.length()?);
                let packed = self.bytes(packed)?;
                if unpacked > UNPACKED_BYTES_FREE {
                    self.receiver.make_room(unpacked.min(PACKING_MAX * packed.len() as u64) as usize)?;
                }
                return unpack_lzf(&packed, unpacked).ok_or(Flaw::Damaged("a bad compressed string"));
            }
            Some(_) => return Err(Flaw::Damaged("a string of no known form")),
        };
        Ok(integer.to_string().into_bytes())
    }

    fn length_after(&mut self, first: u8) -> Result<u64, Flaw> {
        match first {
            0..0x40 => Ok(u64::from(first)),
            0x40..0x80 => Ok(u64::from(u16::from_be_bytes([first & 0x3f, self.byte()?]))),
            0x80 => self.array().map(u32::from_be_bytes).map(u64::from),
            0x81 => self.array().map(u64::from_be_bytes),
            _ => Err(Flaw::Damaged("a length of no known form")),
        }
    }

    fn pieces(&mut self, mut count: u64, mut take: impl FnMut(&[u8])) -> Result<(), Flaw> {
        while count > 0 {
            let buffer = self.source.fill_buf()?;
            let length = count.min(buffer.len() as u64) as usize;
            if length == 0 {
                return Err(Flaw::Cut);
            }
            self.digest.update(&buffer[..length]);
            take(&buffer[..length]);
            self.source.consume(length);
            self.offset += length as u64;
            count -= length as u64;
        }
        Ok(())
    }
}

/// LZF alternates between literal bytes and references to earlier output. Its only crate is deprecated.
fn unpack_lzf(mut packed: &[u8], bytes: u64) -> Option<Vec<u8>> {
    let mut output = Vec::new();
    while let Some(&control) = packed.split_off_first() {
        let (mut count, low) = (usize::from(control >> 5), usize::from(control & 0x1f));
        if count == 0 {
            output.extend_from_slice(packed.split_off(..=low)?);
            continue;
        }
        if count == 7 {
            count += usize::from(*packed.split_off_first()?);
        }
        let start = output.len().checked_sub((low << 8 | usize::from(*packed.split_off_first()?)) + 1)?;
        // A reference may reach into the bytes that it makes.
        for index in start..start + count + 2 {
            output.push(output[index]);
        }
        if output.len() as u64 > bytes {
            return None;
        }
    }
    (output.len() as u64 == bytes).then_some(output)
}
