//! The first line of a library, the record of all libraries, and a payload of `FUNCTION RESTORE` with a correct checksum.

#![no_main]

use crc::{CRC_64_REDIS, Crc};
use jumpgate_commands::functions::{self, Library};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    assert!(Library::name_in(bytes).ok().is_none_or(|name| functions::is_name(name.as_bytes())));
    _ = functions::libraries_in(bytes);
    let checked = [bytes, &10_u16.to_le_bytes()].concat();
    let payload = [&checked[..], &Crc::<u64>::new(&CRC_64_REDIS).checksum(&checked).to_le_bytes()].concat();
    let Ok(codes) = functions::codes_in(&payload) else { return };
    let library = |code: &_| Library { name: String::new(), code: Clone::clone(code), functions: Vec::new() };
    let dumped = functions::dump(&codes.iter().map(library).collect::<Vec<_>>());
    assert_eq!(functions::codes_in(&dumped).ok(), Some(codes));
});
