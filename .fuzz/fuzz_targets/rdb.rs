//! Reads an RDB file of Redis or Valkey.

#![no_main]

use jumpgate_tools::fuzzing::rdb;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    _ = jumpgate_rdb::Author::of(input);
    _ = jumpgate_rdb::Author::began_unix_s(input);
    for header in [b"REDIS0014", b"REDIS0015", b"VALKEY080"] {
        // A checksum of 0 means that there is none.
        let file = [header, input, b"\xff\0\0\0\0\0\0\0\0"].concat();
        assert!(rdb(&file).is_err() || rdb(&file[..file.len() - 1]).is_err());
    }
});
