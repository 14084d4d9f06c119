//! The partition of a key in clusters without hash slots, from its XXH3 hash.

use jumpgate_types::base::PartitionId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The seed of key hashes: "jumpgate" in ASCII. It must never change, because another seed would move all keys.
const KEY_SEED: u64 = 0x6a75_6d70_6761_7465;

/// The hash of a key: XXH3, 64 bits (Collet, 2019), with a fixed seed.
///
/// The seed is public, so a client can choose keys that fall into one partition. That only slows down its own
/// partition.
#[must_use]
pub fn hash_key(key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, KEY_SEED)
}

/// The partition, of `partitions`, that `key` belongs to.
///
/// It multiplies the number of partitions by the hash, read as a fraction of 2⁶⁴ (Lemire, "Fast Random Integer
/// Generation in an Interval", 2019). This uses the high bits and leaves the low ones to the tables inside a partition.
/// One multiplication is cheaper than a division. Shares of partitions differ by less than 2⁻⁵⁰.
///
/// # Panics
/// If `partitions` is 0.
#[must_use]
pub fn partition_of(key: &[u8], partitions: u16) -> PartitionId {
    assert!(partitions > 0, "a key was looked up among 0 partitions");
    PartitionId(((u128::from(hash_key(key)) * u128::from(partitions)) >> 64) as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Values of the reference implementation in C, with our seed. Any change would move the keys of running clusters.
    #[test]
    fn the_hash_of_a_key_never_changes() {
        let table: [(&[u8], u64, u16); 5] = [
            (b"", 0x75c7_9cae_bf96_cc2d, 1884),
            (b"a", 0xfcb0_e2eb_407a_9163, 4043),
            (b"user:42", 0x1e24_4fa9_5388_543d, 482),
            ("schlüssel/ß".as_bytes(), 0xf300_3c5c_6d71_d529, 3888),
            (&[0xff; 1024], 0x72a2_19b9_692b_c596, 1834),
        ];
        for (key, hash, partition) in table {
            assert_eq!(hash_key(key), hash, "the hash of {key:?}");
            assert_eq!(partition_of(key, 4096), PartitionId(partition), "the partition of {key:?}");
        }
    }

    #[test]
    fn the_hash_is_xxh3() {
        // The reference implementation's value for an empty input and seed 0.
        assert_eq!(xxh3_64_with_seed(b"", 0), 0x2d06_8005_38d3_94c2);
    }

    #[test]
    fn keys_spread_evenly_over_partitions() {
        let partitions = 64;
        let mut keys = vec![0_u32; usize::from(partitions)];
        for number in 0..64_000 {
            keys[partition_of(format!("key-{number}").as_bytes(), partitions).index()] += 1;
        }
        // The average is 1000 a partition, with a standard deviation of 31. Five of those never happen by chance.
        assert!(keys.iter().all(|count| (845..=1155).contains(count)), "{keys:?}");
    }

    #[test]
    fn every_partition_count_gives_a_partition_below_it() {
        for partitions in [1, 2, 3, 1000, 4096, u16::MAX] {
            for number in 0_u32..1000 {
                assert!(partition_of(&number.to_le_bytes(), partitions).0 < partitions);
            }
        }
        assert_eq!(partition_of(b"whatever", 1), PartitionId(0));
    }
}
