//! Parses the commands of Redis' protocol and applies them to a key. The result doesn't depend on the pieces in which they
//! arrive.

#![no_main]

use jumpgate_gateway::fuzzing::commands;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let Some((&piece, stream)) = bytes.split_first() else { return };
    assert_eq!(commands(stream, stream.len().max(1)), commands(stream, usize::from(piece).max(1)));
});
