//! A HyperLogLog, and its form as a string.
//!
//! | bytes | contents |
//! |---|---|
//! | 4 | `HYLL` |
//! | 1 | 0 for the dense encoding, 1 for the [sparse](super::sparse) one |
//! | 3 | unused |
//! | 8 | the cached count, little-endian; outdated if its highest bit is set |
//! | the rest | the registers; if dense, 6 bits each, the least significant first |

use jumpgate_types::redis::{ErrorCode, Failure};

use super::sparse::Sparse;
use super::{REGISTERS, estimate};

const HEADER_BYTES: usize = 16;
const EMPTY_HEADER: [u8; HEADER_BYTES] = *b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0";
const ENCODING_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// In the last byte of the header.
const OUTDATED: u8 = 0x80;
/// Four registers fill three bytes.
const DENSE_BYTES: usize = REGISTERS / 4 * 3;
/// A sparse value that would grow beyond this size becomes dense: the default of Redis' `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3000;

/// A valid HyperLogLog. The default is an empty one.
#[derive(Clone, Debug)]
pub struct Sketch {
    header: [u8; HEADER_BYTES],
    registers: Registers,
}

#[derive(Clone, Debug)]
enum Registers {
    Sparse(Sparse),
    Dense(Vec<u8>),
}

/// Why a string is no [`Sketch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalid {
    /// It is another kind of string.
    Header,
    /// Its sparse registers are too few or too many.
    Registers,
}

impl From<Invalid> for Failure {
    fn from(invalid: Invalid) -> Self {
        match invalid {
            Invalid::Header => Self::new(ErrorCode::WrongType, "Key is not a valid HyperLogLog string value."),
            Invalid::Registers => Self::new(ErrorCode::Custom, "INVALIDOBJ Corrupted HLL object detected"),
        }
    }
}

impl Default for Sketch {
    fn default() -> Self {
        Self { header: EMPTY_HEADER, registers: Registers::Sparse(Sparse::default()) }
    }
}

impl Sketch {
    /// Reads a string.
    ///
    /// # Errors
    /// If it is no HyperLogLog, or a damaged one.
    pub fn parse(value: &[u8]) -> Result<Self, Invalid> {
        let (header, rest) = split(value)?;
        let registers = match header[ENCODING_AT] {
            DENSE => Registers::Dense(rest.to_vec()),
            _ => Registers::Sparse(Sparse::parse(rest).ok_or(Invalid::Registers)?),
        };
        Ok(Self { header, registers })
    }

    /// The count in the header of `value`, unless it is outdated.
    pub(super) fn cached_count(value: &[u8]) -> Result<Option<u64>, Invalid> {
        let ([_, _, _, _, _, _, _, _, count @ ..], _) = split(value)?;
        Ok((count[7] & OUTDATED == 0).then_some(u64::from_le_bytes(count)))
    }

    /// The string, with its cached count marked as outdated.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = self.header.to_vec();
        bytes[ENCODING_AT] = if self.is_dense() { DENSE } else { SPARSE };
        bytes[HEADER_BYTES - 1] |= OUTDATED;
        match &self.registers {
            Registers::Sparse(sparse) => sparse.encode_into(&mut bytes),
            Registers::Dense(dense) => bytes.extend_from_slice(dense),
        }
        bytes
    }

    /// Adds an element, and returns whether that has changed a register.
    pub fn add(&mut self, element: &[u8]) -> bool {
        let (index, rank) = estimate::place(element);
        self.raise(index, rank)
    }

    /// Estimates the number of different elements.
    #[must_use]
    pub fn count(&self) -> u64 {
        let mut registers = vec![0; REGISTERS];
        self.merge_into(&mut registers);
        estimate::count(&registers)
    }

    /// Gives a register at least this rank, and returns whether that has changed it.
    pub(super) fn raise(&mut self, index: usize, rank: u8) -> bool {
        match &mut self.registers {
            Registers::Dense(dense) => raise_dense(dense, index, rank),
            Registers::Sparse(sparse) => {
                sparse.raise(index, rank, SPARSE_BYTES_MAX - HEADER_BYTES).unwrap_or_else(|| {
                    self.make_dense();
                    self.raise(index, rank)
                })
            }
        }
    }

    /// Raises each of `registers` to its own rank.
    pub(super) fn merge_into(&self, registers: &mut [u8]) {
        let raise = |register: &mut u8, rank: u8| *register = rank.max(*register);
        match &self.registers {
            Registers::Sparse(sparse) => sparse.ranks().for_each(|(index, rank)| raise(&mut registers[index], rank)),
            Registers::Dense(dense) => {
                // Unpacking first lets the processor compare many registers at once.
                let ranks: Vec<[u8; 4]> = dense.as_chunks().0.iter().map(|packed| unpack(*packed)).collect();
                registers.iter_mut().zip(ranks.as_flattened()).for_each(|(register, rank)| raise(register, *rank));
            }
        }
    }

    pub(super) const fn is_dense(&self) -> bool {
        matches!(self.registers, Registers::Dense(_))
    }

    pub(super) fn make_dense(&mut self) {
        if let Registers::Sparse(sparse) = &self.registers {
            let mut dense = vec![0; DENSE_BYTES];
            for (index, rank) in sparse.ranks() {
                raise_dense(&mut dense, index, rank);
            }
            self.registers = Registers::Dense(dense);
        }
    }
}

/// The header of a value, and its registers.
fn split(value: &[u8]) -> Result<([u8; HEADER_BYTES], &[u8]), Invalid> {
    match value.split_first_chunk::<HEADER_BYTES>() {
        Some((header @ [b'H', b'Y', b'L', b'L', encoding, ..], rest))
            if *encoding == SPARSE || *encoding == DENSE && rest.len() == DENSE_BYTES =>
        {
            Ok((*header, rest))
        }
        _ => Err(Invalid::Header),
    }
}

fn raise_dense(dense: &mut [u8], index: usize, rank: u8) -> bool {
    let packed = &mut dense.as_chunks_mut().0[index / 4];
    let mut ranks = unpack(*packed);
    let is_higher = rank > ranks[index % 4];
    if is_higher {
        ranks[index % 4] = rank;
        *packed = pack(ranks);
    }
    is_higher
}

const fn unpack([first, second, third]: [u8; 3]) -> [u8; 4] {
    let bits = u32::from_le_bytes([first, second, third, 0]);
    (bits & 0x3F | bits << 2 & 0x3F00 | bits << 4 & 0x3F_0000 | bits << 6 & 0x3F00_0000).to_le_bytes()
}

const fn pack([first, second, third, fourth]: [u8; 4]) -> [u8; 3] {
    [first | second << 6, second >> 2 | third << 4, third >> 4 | fourth << 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sparse(spans: &[u8]) -> Result<Sketch, Invalid> {
        Sketch::parse(&[&EMPTY_HEADER, spans].concat())
    }

    #[test]
    fn counts_are_near_the_truth_and_the_same_in_both_encodings() {
        let (mut sketch, mut dense) = (Sketch::default(), Sketch::default());
        dense.make_dense();
        let mut added = 0_u64;
        for (count, is_dense) in [(0, false), (1, false), (100, false), (1500, false), (2000, true), (100_000, true)] {
            for element in (added..count).map(u64::to_le_bytes) {
                assert_eq!(sketch.add(&element), dense.add(&element));
            }
            (added, sketch) = (count, Sketch::parse(&sketch.to_bytes()).expect("it was valid"));
            assert_eq!((sketch.count(), sketch.is_dense()), (dense.count(), is_dense));
            assert!(sketch.count().abs_diff(count) <= count / 50, "{} for {count}", sketch.count());
        }
    }

    #[test]
    fn a_rank_that_the_sparse_encoding_lacks_makes_it_dense() {
        let mut sketch = Sketch::default();
        assert!(sketch.raise(REGISTERS - 1, 32) && !sketch.is_dense());
        assert!(sketch.raise(0, 33) && sketch.is_dense() && !sketch.raise(REGISTERS - 1, 32));
    }

    #[test]
    fn spans_must_cover_exactly_all_registers() {
        assert_eq!(sparse(b"\x7F\xFE\x80").map(|sketch| sketch.count()), Ok(1));
        for spans in [&b""[..], b"\x7F", b"\x7F\xFE", b"\x7F\xFE\x81", b"\x7F\xFF\x80", b"\x7F\xFE\x7F\xFF"] {
            assert_eq!(sparse(spans).err(), Some(Invalid::Registers), "{spans:?}");
        }
    }
}
