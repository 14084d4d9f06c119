//! Reads what a Redis sends to a replica or writes to an append-only file, and the manifest of such files.

#![no_main]

use jumpgate_rdb::commands::{CommandReader, describe, write};
use jumpgate_rdb::manifest;
use jumpgate_types::redis::Words;
use libfuzzer_sys::fuzz_target;

/// The commands up to the first error, each with its length.
fn commands(input: &[u8], piece: usize) -> Vec<(Words, usize)> {
    let (mut reader, mut found) = (CommandReader::default(), Vec::new());
    for piece in input.chunks(piece) {
        reader.push(piece);
        loop {
            match reader.next_command() {
                Ok(Some(command)) => found.push(command),
                Ok(None) => break,
                Err(_) => return found,
            }
        }
    }
    found
}

fuzz_target!(|input: &[u8]| {
    let found = commands(input, usize::MAX);
    assert_eq!(commands(input, 1 + input.len() % 7), found);
    assert!(found.iter().map(|(_, bytes)| bytes).sum::<usize>() <= input.len());
    for (words, _) in found {
        let mut written = Vec::new();
        write(&words, &mut written);
        assert!(!describe(&words).contains('\n'));
        let again = commands(&written, usize::MAX);
        assert!(matches!(&again[..], [(same, bytes)] if same.iter().eq(words.iter()) && *bytes == written.len()));
    }
    let names = manifest::parts(&String::from_utf8_lossy(input)).unwrap_or_default();
    assert!(names.iter().all(|name| !name.contains('/')), "a part lies outside of its folder");
});
