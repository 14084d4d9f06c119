//! The text of a tokens file.

#![no_main]

use jumpgate_gateway::access::Access;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &[u8]| {
    if let Ok(access) = Access::parse(text) {
        access.check_invariants();
        // With a tokens file, even an empty one, a request without a token is refused.
        assert!(!access.is_open() && access.authenticate(None).is_err());
    }
});
