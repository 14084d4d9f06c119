//! Decodes the value under a file's name, and the record of an upload. Any client can write both. A `#` in the input stands
//! for a hash, because a fuzzer would hardly find one.

#![no_main]

use jumpgate_gateway::files::{self, TreePath};
use libfuzzer_sys::fuzz_target;

/// The number of a file's pieces that are checked. A file can have four thousand million.
const PIECES_MAX: usize = 1000;

fuzz_target!(|text: &str| {
    let json = text.replace('#', &"0".repeat(64));
    let path = TreePath::new(b"a/b", 64).and_then(TreePath::file).expect("a proper path");
    files::fuzzing::record(json.as_bytes(), &path);
    let Some((manifest, written)) = files::fuzzing::manifest(json.as_bytes()) else { return };
    assert_eq!(files::fuzzing::manifest(&written).map(|(again, _)| again).as_ref(), Some(&manifest));
    for from in [0, manifest.size / 2, manifest.size.saturating_sub(1)] {
        let mut bytes = 0;
        let mut pieces = files::pieces(&manifest, from..u64::MAX);
        for piece in pieces.by_ref().take(PIECES_MAX) {
            assert!(piece.part.start < piece.part.end && piece.part.end as u64 <= piece.chunk_bytes);
            bytes += piece.part.len() as u64;
        }
        assert!(bytes <= manifest.size - from);
        assert!(pieces.next().is_some() || bytes == manifest.size - from, "the pieces should make up the file");
    }
});
