//! Decodes JSON with `cjson`.

#![no_main]

mod lua;

use libfuzzer_sys::fuzz_target;

const SCRIPT: &str = "
    local is_valid, json = pcall(function() return cjson.encode(cjson.decode(ARGV[1] .. ARGV[2])) end)
    return not is_valid or (pcall(cjson.decode, json))";

fuzz_target!(|input: &[u8]| lua::check(SCRIPT, input));
