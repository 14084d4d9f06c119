//! Prints and reads keys as `--binary` does.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| jumpgate::cli::fuzzing::key_escapes(input));
