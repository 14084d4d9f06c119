//! Searches a text for one of Lua's patterns.

#![no_main]

mod lua;

use libfuzzer_sys::fuzz_target;

const SCRIPT: &str = "
    local text, pattern = ARGV[1], ARGV[2]
    pcall(string.gsub, text, pattern, pattern)
    pcall(function() for _ in text:gmatch(pattern) do end end)
    local is_valid, first, last = pcall(string.find, text, pattern)
    return not (is_valid and first) or (first >= 1 and first <= last + 1 and last <= #text)";

fuzz_target!(|input: &[u8]| lua::check(SCRIPT, input));
