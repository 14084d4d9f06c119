//! Decodes what clients send about collections: a cursor of members, the body of a restore, and a part of a string.

#![no_main]

use jumpgate_types::api::json::{from_base64, read_body};
use jumpgate_types::api::members::{Cursor, Part, PartsJson, check_deadlines};
use jumpgate_types::api::string_parts::StringPart;
use jumpgate_types::codec;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    if let Some(cursor) = Cursor::from_bytes(bytes) {
        assert_eq!(from_base64(&cursor.to_text()).ok().and_then(|bytes| Cursor::from_bytes(&bytes)), Some(cursor));
    }
    if let Ok(body) = read_body::<PartsJson>(bytes) {
        let written = serde_json::to_vec(&body).expect("it is JSON");
        assert_eq!(read_body::<PartsJson>(&written).map(|again| again.parts), Ok(body.parts));
    }
    if let Ok((part, deadlines)) = codec::decode::<(Part, Vec<Option<u64>>)>(bytes) {
        _ = check_deadlines(part.kind, &part.members, &deadlines);
    }
    if let Ok(part) = read_body::<StringPart>(bytes) {
        assert!(part.end() >= part.offset);
        assert_eq!(read_body(&serde_json::to_vec(&part).expect("it is JSON")), Ok(part));
    }
});
