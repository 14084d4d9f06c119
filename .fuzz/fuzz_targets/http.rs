//! The check in front of the HTTP parser. Its result doesn't depend on the pieces in which a request arrives.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let Some((&piece, stream)) = bytes.split_first() else { return };
    let whole = jumpgate_gateway::fuzzing::is_unambiguous(stream, stream.len().max(1));
    assert_eq!(whole, jumpgate_gateway::fuzzing::is_unambiguous(stream, usize::from(piece).max(1)));
});
