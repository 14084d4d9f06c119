//! Decodes a feed's cursor as a client sends it back: once unchanged, once with a correct checksum.

#![no_main]

use jumpgate_types::api::FeedCursor;
use jumpgate_types::base::{Incarnation, NodeId, Slot, Version};
use libfuzzer_sys::fuzz_target;

/// The text of a cursor with this body and a correct checksum.
fn sealed(body: &[u8]) -> String {
    use base64::Engine as _;
    let mut bytes = body.to_vec();
    bytes.extend_from_slice(&crc32fast::hash(body).to_le_bytes());
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes)
}

fuzz_target!(|bytes: &[u8]| {
    let texts = [std::str::from_utf8(bytes).ok().map(str::to_owned), Some(sealed(bytes))];
    for mut cursor in texts.iter().flatten().filter_map(|text| FeedCursor::from_text(text).ok()) {
        assert_eq!(FeedCursor::from_text(&cursor.to_text()), Ok(cursor.clone()));
        let (node, version) = (NodeId::new(Slot(1), Incarnation(7)), Version(9));
        cursor.advance(node, version);
        assert!(cursor.covers(node, version), "the cursor should cover the change that it advanced to");
        // An advanced cursor can be decoded, too.
        assert_eq!(FeedCursor::from_text(&cursor.to_text()), Ok(cursor));
    }
});
