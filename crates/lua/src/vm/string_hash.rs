//! Tests the hash that `string_hash.h` gives Lua.

use std::collections::BTreeSet;

use super::{Vm, ffi};
use crate::meter::{Limits, Meter};

/// The start of Lua's `TString`, which lies right before a string's bytes.
#[repr(C)]
struct StringHeader {
    next: usize,
    kind_and_marks: [u8; 3],
    hash: u32,
    length: usize,
}

fn hash(vm: &Vm, text: &[u8]) -> u32 {
    let state = vm.state.as_ptr();
    // SAFETY: no allocation fails, and the header belongs to the allocation of the string, which is on the stack.
    unsafe {
        ffi::lua_pushlstring_(state, text.as_ptr().cast(), text.len());
        let header = ffi::lua_tolstring(state, -1, std::ptr::null_mut()).cast::<StringHeader>().sub(1).read();
        ffi::lua_pop(state, 1);
        assert_eq!(header.length, text.len(), "the header has another layout");
        header.hash
    }
}

#[test]
fn every_byte_of_a_string_counts() {
    let vm = Vm::new(Meter::new(Limits::LONG, None, None));
    for length in [31, 32, 100, 256, 257, 288, 1000] {
        for at in 0..length {
            let mut text = vec![b'x'; length];
            let hashes: BTreeSet<u32> = (b'0'..=b'9')
                .map(|digit| {
                    text[at] = digit;
                    hash(&vm, &text)
                })
                .collect();
            assert_eq!(hashes.len(), 10, "byte {at} of {length}");
        }
    }
}

#[test]
fn jobs_that_differ_only_in_an_id_spread_over_the_table() {
    const JOBS: usize = 20_000;
    for padding in [40, 100, 2000].map(|bytes| "x".repeat(bytes)) {
        let (vm, mut chains) = (Vm::new(Meter::new(Limits::LONG, None, None)), vec![0; JOBS.next_power_of_two()]);
        for id in 0..JOBS {
            let job = format!(r#"{{"class":"{padding}","id":"{id:08}","args":"{padding}"}}"#);
            chains[hash(&vm, job.as_bytes()) as usize % JOBS.next_power_of_two()] += 1;
        }
        let longest = chains.into_iter().max().expect("a chain");
        assert!(longest < 20, "a chain of {longest} with {} bytes around the id", padding.len());
    }
}
