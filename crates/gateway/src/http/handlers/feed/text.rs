//! The JSON of an event, written a piece at a time.
//!
//! A long value is base64-encoded while it is sent. So all clients share one copy of the value, and each needs only a
//! small buffer.

use bytes::Bytes;
use jumpgate_types::api::json::{FeedMessage, to_base64};

/// The approximate size of one piece.
pub(super) const PIECE_BYTES: usize = 16 << 10;
/// The bytes of a value that make one piece. A multiple of three, so only the last piece has padding.
pub(super) const VALUE_PIECE_BYTES: usize = PIECE_BYTES / 4 * 3;
/// The placeholder for a long value. It occurs nowhere else in a message, because quotes in strings are escaped.
const EMPTY_VALUE: &[u8] = br#""value":"""#;

/// The part of an event's JSON that hasn't been written yet.
pub(super) struct EventText {
    pub(super) head: Bytes,
    /// A long value, not yet encoded.
    pub(super) value: Bytes,
    tail: Bytes,
    pub(super) cursor: Option<String>,
}

impl EventText {
    /// The text of `message`. A `long_value` replaces the message's own value.
    pub(super) fn new(mut message: FeedMessage, long_value: Option<Bytes>) -> Self {
        if long_value.is_some() {
            message.json.value = Some(String::new());
        }
        let mut head = serde_json::to_vec(&message).expect("an event of strings and numbers is always JSON");
        let mut tail = Vec::new();
        if long_value.is_some() {
            let at = memchr::memmem::rfind(&head, EMPTY_VALUE).expect("the message has an empty value");
            tail = head.split_off(at + EMPTY_VALUE.len() - 1);
        }
        head.shrink_to_fit();
        Self {
            head: head.into(),
            value: long_value.unwrap_or_default(),
            tail: tail.into(),
            cursor: message.json.cursor,
        }
    }

    /// The length of the rest.
    pub(super) const fn text_bytes(&self) -> usize {
        self.head.len() + self.value.len().div_ceil(3) * 4 + self.tail.len()
    }

    /// The memory that the event holds.
    pub(super) fn held_bytes(&self) -> usize {
        let cursor = self.cursor.as_ref().map_or(0, String::len);
        size_of::<Self>() + self.head.len() + self.value.len() + self.tail.len() + cursor
    }

    /// Appends the next piece to `buffer`. Returns whether it was the last one.
    pub(super) fn write_piece(&mut self, buffer: &mut Vec<u8>) -> bool {
        if !self.head.is_empty() {
            buffer.extend_from_slice(&self.head.split_to(self.head.len().min(PIECE_BYTES)));
        } else if !self.value.is_empty() {
            let piece = self.value.split_to(self.value.len().min(VALUE_PIECE_BYTES));
            buffer.extend_from_slice(to_base64(&piece).as_bytes());
        } else {
            buffer.extend_from_slice(&std::mem::take(&mut self.tail));
        }
        self.text_bytes() == 0
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::json::EventJson;

    use super::*;

    #[test]
    fn the_pieces_make_the_json_of_the_whole_message() {
        let tricky = r#""value":"""#.to_owned();
        for length in [1, VALUE_PIECE_BYTES, VALUE_PIECE_BYTES + 1, 3 * VALUE_PIECE_BYTES + 2] {
            let value: Bytes = (0..length).map(|at| (at % 251) as u8).collect();
            let json = EventJson { key: Some(tricky.repeat(3000)), ..EventJson::notice("put", Some(tricky.clone())) };
            let mut message = FeedMessage::notice(json);
            let mut text = EventText::new(message.clone(), Some(value.clone()));
            let (announced, mut written) = (text.text_bytes(), Vec::new());
            while !text.write_piece(&mut written) {}
            message.json.value = Some(to_base64(&value));
            assert!(written == serde_json::to_vec(&message).expect("it is JSON"), "{length}");
            assert_eq!(written.len(), announced);
        }
    }
}
