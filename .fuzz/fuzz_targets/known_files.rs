//! Reads the list of Redis' files that `redis-server` keeps.

#![no_main]

#[allow(dead_code, reason = "only reading and writing are tried")]
#[path = "../../src/server/redis_server/known_files.rs"]
mod known_files;

use known_files::KnownFiles;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let files = KnownFiles::parse(text);
    // A carriage return before a line break is a part of that break.
    assert!(text.contains('\r') || KnownFiles::parse(&files.to_string()) == files);
});
