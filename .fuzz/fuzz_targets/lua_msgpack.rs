//! Unpacks MessagePack with `cmsgpack`.

#![no_main]

mod lua;

use libfuzzer_sys::fuzz_target;

const SCRIPT: &str = "
    pcall(cmsgpack.unpack_limit, ARGV[2], 2, #ARGV[1])
    local is_valid, _, value = pcall(cmsgpack.unpack_one, ARGV[2])
    if not is_valid then return true end
    local is_whole, why = pcall(cmsgpack.unpack, cmsgpack.pack(value))
    -- A table that is too deep is packed as nil, also as a key.
    return is_whole or why == 'table index is nil'";

fuzz_target!(|input: &[u8]| lua::check(SCRIPT, input));
