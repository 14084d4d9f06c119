//! Reads a kept file of format 1 or 2: once unchanged, once with correct checksums.
//!
//! The files in `tests/upgrades/0.2.0` are its seeds.

#![no_main]

use std::time::Duration;

use jumpgate_core::keep::Reader;
use jumpgate_types::base::Instant;
use libfuzzer_sys::fuzz_target;

/// The magic bytes and the format's number.
const HEAD_BYTES: usize = 12;

/// The file with a correct checksum in front of each complete block.
fn sealed(file: &[u8]) -> Vec<u8> {
    let (mut file, mut at) = (file.to_vec(), HEAD_BYTES);
    for number in 0u64.. {
        let Some(length) = file.get(at..).and_then(<[u8]>::first_chunk) else { break };
        let end = at + 8 + u32::from_le_bytes(*length) as usize;
        let Some(payload) = file.get(at + 8..end) else { break };
        let checksum = crc32fast::hash(&[&number.to_le_bytes(), payload].concat());
        file[at + 4..at + 8].copy_from_slice(&checksum.to_le_bytes());
        at = end;
    }
    file
}

fuzz_target!(|bytes: &[u8]| {
    for file in [bytes, &sealed(bytes)] {
        let Ok(mut reader) = Reader::begin(file, "released") else { continue };
        while let Ok(Some((partition, _))) = reader.next_copy(Instant::ZERO, Duration::from_secs(1)) {
            assert!(partition.index() < reader.offer().copies.len(), "a copy of a partition that the cluster lacks");
        }
    }
});
