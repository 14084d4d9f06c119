//! Reads the input of `jumpgate import`: JSON or a table.

#![no_main]

use jumpgate_tools::fuzzing::import;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let (whole, bytewise) = (import(input, 1 << 16), import(input, 1));
    // How much is read before damaged UTF-16 or gzip is noticed depends on the pieces, and so does whether a refusal
    // of the file comes first.
    let is_damaged = |found: &[String]| found.iter().any(|line| line.contains("cannot be read"));
    let is_refused =
        |found: &[String]| is_damaged(found) || found.iter().any(|line| line.ends_with("Nothing was stored"));
    assert!(whole == bytewise || is_damaged(&whole) && is_refused(&bytewise));
});
