//! How a cluster hashes keys, and the hash slots of Redis Cluster.

use bincode::{Decode, Encode};

/// The number of hash slots.
pub const HASH_SLOTS: u16 = 1 << 14;

/// How a cluster hashes its keys. This is decided when the cluster is founded, and never changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum KeyHash {
    /// XXH3 of the whole key: clusters that were founded at level 1.
    #[default]
    Xxh3,
    /// CRC16 of the key's `{tag}`, as Redis Cluster hashes it: all clusters that are founded at a later level.
    Crc16,
}

/// The hash slot of a key: CRC16 of its tag, modulo [`HASH_SLOTS`].
///
/// The tag stands between the first `{` and the next `}`. If there is none, or nothing in between, the whole key counts.
#[must_use]
pub fn hash_slot(key: &[u8]) -> u16 {
    crc16(tag(key)) % HASH_SLOTS
}

fn tag(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|byte| *byte == b'{') else { return key };
    let after = &key[open + 1..];
    match after.iter().position(|byte| *byte == b'}') {
        None | Some(0) => key,
        Some(length) => &after[..length],
    }
}

/// The number of bytes hashed in one step. Their table lookups are independent, so this is faster than byte by byte.
const STEP: usize = 8;

/// `TABLES[zeros][byte]` is the CRC of `byte` followed by `zeros` zero bytes.
static TABLES: [[u16; 256]; STEP] = tables();

const fn tables() -> [[u16; 256]; STEP] {
    let mut tables = [[0_u16; 256]; STEP];
    let mut byte = 0;
    while byte < 256 {
        let (mut crc, mut bit) = ((byte as u16) << 8, 0);
        while bit < 8 {
            crc = (crc << 1) ^ if crc >> 15 == 1 { 0x1021 } else { 0 };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut zeros = 1;
    while zeros < STEP {
        byte = 0;
        while byte < 256 {
            let before = tables[zeros - 1][byte];
            tables[zeros][byte] = (before << 8) ^ tables[0][(before >> 8) as usize];
            byte += 1;
        }
        zeros += 1;
    }
    tables
}

/// CRC-16/XMODEM: the polynomial 0x1021, beginning with 0.
fn crc16(bytes: &[u8]) -> u16 {
    let (steps, rest) = bytes.as_chunks::<STEP>();
    let crc = steps.iter().fold(0_u16, |crc, step| {
        let [high, low] = crc.to_be_bytes();
        let begun = [step[0] ^ high, step[1] ^ low];
        let bytes = begun.iter().chain(&step[2..]);
        bytes.zip(TABLES.iter().rev()).fold(0, |crc, (byte, table)| crc ^ table[usize::from(*byte)])
    });
    rest.iter().fold(crc, |crc, byte| (crc << 8) ^ TABLES[0][usize::from((crc >> 8) as u8 ^ byte)])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values of Redis: `CLUSTER KEYSLOT`, and the check value in its specification.
    #[test]
    fn slots_are_those_of_redis_cluster() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        for (key, slot) in [
            ("somekey", 11_058),
            ("hello world how are you", 5223),
            ("foo{}{bar}", 8363),
            ("foo{{bar}}zap", 4015),
            ("foo{bar}{zap}", 5061),
            ("bar", 5061),
            ("", 0),
        ] {
            assert_eq!(hash_slot(key.as_bytes()), slot, "{key}");
        }
    }

    #[test]
    fn keys_of_one_tag_share_a_slot_and_half_a_tag_is_none() {
        let slot = |key: &str| hash_slot(key.as_bytes());
        assert_eq!(slot("{user7}.name"), slot("mail/{user7}"));
        assert_eq!(slot("{user7}"), slot("user7"));
        assert_ne!(slot("{user7.name"), slot("{user7.mail"));
        assert_ne!(slot("user7}.name"), slot("user7}.mail"));
    }

    #[test]
    fn eight_bytes_at_once_give_what_single_bytes_give() {
        let bytes: Vec<u8> = (0..100_u8).map(|byte| byte.wrapping_mul(89)).collect();
        for length in 0..bytes.len() {
            let alone = bytes[..length].iter().fold(0_u16, |crc, byte| {
                (0..8).fold(crc ^ u16::from(*byte) << 8, |crc, _| (crc << 1) ^ if crc >> 15 == 1 { 0x1021 } else { 0 })
            });
            assert_eq!(crc16(&bytes[..length]), alone, "{length} bytes");
        }
    }
}
