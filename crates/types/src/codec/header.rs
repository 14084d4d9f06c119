//! Writes and checks the header of a frame; [`frame`](super::frame) describes its fields.
//!
//! The headers of a connection differ only in eight bytes: the length and the checksum of the payload. So both ends
//! cache the last header. The sender changes these eight bytes, and the receiver compares the others. The header's own
//! checksum is updated incrementally: CRC-32 is linear, so each of the eight bytes adds a term from a table.

use std::sync::LazyLock;

use super::fields::{FieldReader, put};
use super::handshake;
use super::payload::{HEADER_BYTES, PAYLOAD_BYTES_MAX, Payload};
use super::{CodecError, Envelope, NameHash};

const MAGIC: [u8; 4] = *b"jgsf";
const VERSION: u8 = 1;
/// The flag of a frame with a keyed code.
const KEYED: u8 = 1;
/// Magic, version, flags, reserved: the same in every frame of a connection.
pub(super) const PREAMBLE: [u8; 8] = preamble(0);
pub(super) const KEYED_PREAMBLE: [u8; 8] = preamble(KEYED);
const CHECKSUM_BYTES: usize = 4;
const CHECKED_BYTES: usize = HEADER_BYTES - CHECKSUM_BYTES;
/// The offsets of the payload's length and checksum, which change from frame to frame.
const OWN: std::ops::Range<usize> = 8..16;

const _: () = assert!(HEADER_BYTES == PREAMBLE.len() + 4 + 4 + 8 + Envelope::BYTES + CHECKSUM_BYTES);

const fn preamble(flags: u8) -> [u8; 8] {
    [MAGIC[0], MAGIC[1], MAGIC[2], MAGIC[3], VERSION, flags, 0, 0]
}

/// What each byte in [`OWN`] adds to the checksum of the header.
static SHARES: [[u32; 256]; 8] = {
    let mut shares = [[0; 256]; 8];
    let mut place = 0;
    while place < 8 {
        let bits = 8 * (CHECKED_BYTES - OWN.start - place);
        let mut value = 0;
        while value < 256 {
            let (mut share, mut bit) = (value as u32, 0);
            while bit < bits {
                share = share >> 1 ^ if share & 1 == 1 { 0xedb8_8320 } else { 0 };
                bit += 1;
            }
            shares[place][value] = share;
            value += 1;
        }
        place += 1;
    }
    shares
};

/// What these bytes in [`OWN`] add to the checksum of the header.
#[inline]
fn share_of(own: [u8; 8]) -> u32 {
    SHARES.iter().zip(own).fold(0, |sum, (shares, byte)| sum ^ shares[usize::from(byte)])
}

/// The checksum of a payload.
#[inline]
pub(super) fn checksum_of<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> u32 {
    // Clone a hasher, because a new one detects the processor's instructions. That takes a quarter as long as an ack's
    // checksum.
    static EMPTY: LazyLock<crc32fast::Hasher> = LazyLock::new(crc32fast::Hasher::new);
    let mut checksum = EMPTY.clone();
    pieces.into_iter().for_each(|piece| checksum.update(piece));
    checksum.finalize()
}

/// The last header sent or received, cached to build or check the next one.
#[derive(Clone, Copy, Debug)]
struct Known {
    envelope: Envelope,
    name: NameHash,
    /// The header with zeros in [`OWN`]. `checksum` belongs to these bytes.
    bytes: [u8; HEADER_BYTES],
    checksum: u32,
}

/// Makes the headers of a connection's frames.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeaderWriter(Option<Known>);

impl HeaderWriter {
    /// The header of a frame with `payload`.
    pub(super) fn header(
        &mut self,
        preamble: [u8; 8],
        envelope: &Envelope,
        name: NameHash,
        payload: &Payload,
    ) -> Result<[u8; HEADER_BYTES], CodecError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(CodecError::TooLarge { bytes_max: PAYLOAD_BYTES_MAX });
        }
        let is_same =
            |known: &Known| known.envelope == *envelope && known.name == name && known.bytes.starts_with(&preamble);
        let known = match self.0.as_ref().filter(|known| is_same(known)) {
            Some(known) => known,
            None => self.0.insert(Known::new(preamble, envelope, name)),
        };
        let own = payload.len() as u64 | u64::from(checksum_of(payload.pieces())) << 32;
        let own = own.to_le_bytes();
        let mut header = known.bytes;
        header[OWN].copy_from_slice(&own);
        header[CHECKED_BYTES..].copy_from_slice(&(known.checksum ^ share_of(own)).to_le_bytes());
        Ok(header)
    }
}

impl Known {
    #[cold]
    fn new(preamble: [u8; 8], envelope: &Envelope, name: NameHash) -> Self {
        let mut fields = Vec::with_capacity(HEADER_BYTES);
        put(&mut fields, preamble);
        put(&mut fields, [0; OWN.end - OWN.start]);
        name.write(&mut fields);
        envelope.write(&mut fields);
        let checksum = crc32fast::hash(&fields);
        let mut bytes = [0; HEADER_BYTES];
        bytes[..CHECKED_BYTES].copy_from_slice(&fields);
        Self { envelope: *envelope, name, bytes, checksum }
    }
}

/// A valid header whose payload isn't complete yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub envelope: Envelope,
    pub payload_bytes: usize,
    pub payload_checksum: u32,
    pub bytes: [u8; HEADER_BYTES],
}

/// Checks the headers of a connection's frames.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeaderReader {
    name: NameHash,
    preamble: [u8; 8],
    known: Option<Known>,
}

impl HeaderReader {
    /// For frames of the cluster with this `name`, all with a keyed code or all without.
    pub(super) const fn new(name: NameHash, is_keyed: bool) -> Self {
        Self { name, preamble: if is_keyed { KEYED_PREAMBLE } else { PREAMBLE }, known: None }
    }

    /// The header at the start of `bytes`; `None` if it isn't complete.
    pub(super) fn read(&mut self, bytes: &[u8]) -> Result<Option<Header>, CodecError> {
        let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else {
            return self.check_start(bytes).map(|()| None);
        };
        let mut own = [0; 8];
        own.copy_from_slice(&header[OWN]);
        let is_same = |known: &Known| {
            header[..OWN.start] == known.bytes[..OWN.start]
                && header[OWN.end..CHECKED_BYTES] == known.bytes[OWN.end..CHECKED_BYTES]
        };
        let known = self.known.as_ref().filter(|known| is_same(known));
        if known.is_none() {
            self.check_start(bytes)?;
        }
        let checksum =
            known.map_or_else(|| crc32fast::hash(&header[..CHECKED_BYTES]), |known| known.checksum ^ share_of(own));
        if checksum.to_le_bytes() != header[CHECKED_BYTES..] {
            return Err(CodecError::BadChecksum);
        }
        let own_number = u64::from_le_bytes(own);
        let (payload_bytes, payload_checksum) = (own_number as u32 as usize, (own_number >> 32) as u32);
        if payload_bytes > PAYLOAD_BYTES_MAX {
            return Err(CodecError::TooLarge { bytes_max: PAYLOAD_BYTES_MAX });
        }
        let envelope = match known {
            Some(known) => known.envelope,
            None => self.learn(header, checksum ^ share_of(own))?,
        };
        Ok(Some(Header { envelope, payload_bytes, payload_checksum, bytes: *header }))
    }

    #[cold]
    fn learn(&mut self, header: &[u8; HEADER_BYTES], checksum: u32) -> Result<Envelope, CodecError> {
        let mut fields = FieldReader::new(&header[OWN.end..CHECKED_BYTES]);
        let name = NameHash::read(&mut fields)?;
        if name != self.name {
            return Err(CodecError::OtherCluster);
        }
        let envelope = Envelope::read(&mut fields)?;
        self.known = Some(Known { envelope, name, bytes: *header, checksum });
        Ok(envelope)
    }

    /// Notices another protocol by its first bytes.
    fn check_start(&self, bytes: &[u8]) -> Result<(), CodecError> {
        let start = &bytes[..bytes.len().min(self.preamble.len())];
        if self.preamble.starts_with(start) {
            return Ok(());
        }
        Err(match start {
            [magic @ .., version, flags, _, _] if magic == MAGIC => match (*version, *flags) {
                (VERSION, 0) => CodecError::Unauthenticated,
                (VERSION, KEYED) => CodecError::NoSecret,
                (version, flags) => CodecError::OtherVersion { version, flags },
            },
            _ if handshake::is_handshake(start) == Some(true) => CodecError::NoSecret,
            _ if start.starts_with(&MAGIC) => return Ok(()),
            _ => CodecError::BadMagic,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{ClusterId, Generation, Incarnation, NodeId, Rng, Slot};

    /// The headers that a writer and a reader have known for a while are those of a new writer and a new reader.
    #[test]
    fn a_known_header_changes_nothing_but_the_time_that_it_takes() {
        let (mut rng, name) = (Rng::new(7), NameHash::of("store"));
        let (mut writer, mut reader) = (HeaderWriter::default(), HeaderReader::new(name, false));
        for nth in 0..200 {
            let node = |slot| NodeId::new(Slot(slot), Incarnation(u128::from(slot) << 90));
            let (from, to) = (node(1), node(2 + nth / 50));
            let envelope = Envelope { cluster: ClusterId(9), generation: Generation(u32::from(nth / 20)), from, to };
            let payload = Payload::from((0..rng.below(300)).map(|_| rng.bits() as u8).collect::<Vec<_>>());
            let header = writer.header(PREAMBLE, &envelope, name, &payload).expect("it is small");
            assert_eq!(crc32fast::hash(&header[..CHECKED_BYTES]).to_le_bytes(), header[CHECKED_BYTES..]);
            let new = HeaderWriter::default().header(PREAMBLE, &envelope, name, &payload).expect("it is small");
            assert_eq!(header, new);
            let read = reader.read(&header).expect("it is sound").expect("it is whole");
            assert_eq!((read.envelope, read.payload_bytes), (envelope, payload.len()));
            for bit in 0..HEADER_BYTES * 8 {
                let mut header = header;
                header[bit / 8] ^= 1 << (bit % 8);
                assert!(reader.read(&header).is_err(), "bit {bit} of header {nth}");
            }
        }
    }
}
