//! Reads a format of `struct`, and data in it.

#![no_main]

mod lua;

use libfuzzer_sys::fuzz_target;

const SCRIPT: &str = "
    local format, data = ARGV[1], ARGV[2]
    pcall(struct.pack, format, 1, -2.5, 2^63, data)
    local has_size, size = pcall(struct.size, format)
    local values = {pcall(struct.unpack, format, data)}
    return not (has_size and values[1]) or values[#values] == size + 1";

fuzz_target!(|input: &[u8]| lua::check(SCRIPT, input));
