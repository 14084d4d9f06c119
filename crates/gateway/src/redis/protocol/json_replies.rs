//! Writes replies as JSON. Each command has an *entry*: `{"result": …}` or `{"error": "…"}`.
//!
//! A result has the shape of RESP2: a string, an integer, `null`, or an array of those. An error inside an array is an
//! object like an error's entry.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jumpgate_types::redis::{ErrorCode, Failure, Reply};
use smallvec::SmallVec;

use crate::pool::{Charge, Pool, Purpose, Refusal};
use crate::shared::json_commands::{Form, JsonAnswer};
use crate::shared::pieces::{PIECE_BYTES, Pieces};
use crate::shared::unread::{UNCOUNTED_BYTES_MAX, tie};

/// An entry of this length always gets room, because the error in its place would be hardly shorter.
pub(super) const SHORT_ENTRY_BYTES: usize = 256;
/// Enough for a number, or for the punctuation around a string.
const SLACK_BYTES: usize = 32;
const NO_MEMORY: &str = "this node has too little memory for it; ask for less at once";
const NOT_TEXT: &str = "it has bytes that aren't UTF-8; the header `Upstash-Encoding: base64` asks for them in base64";
const IN_USE: &str = "the memory for long answers is in use";

/// The answer to a request.
pub(crate) struct JsonReplies {
    json: Pieces,
    bytes_max: usize,
    charge: Charge,
    is_base64: bool,
    stage: Stage,
    /// The number of complete entries.
    count: usize,
    /// Where the current entry begins.
    entry_start: usize,
    /// For each open array of that entry, the number of its missing items.
    open: SmallVec<[usize; 4]>,
    /// The error that takes the place of that entry, because it has no room or is no text.
    dropped: Option<Failure>,
    /// The error of the whole request.
    failure: Option<Failure>,
    has_dropped: bool,
    /// Whether any of the commands so far may write. Otherwise the client can simply ask again.
    pub(crate) may_write: bool,
}

/// What the next reply is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The request's only command.
    Single,
    /// An entry of an array.
    Entries,
    /// A command that a transaction queues.
    Queuing,
    /// `EXEC`, whose items are the entries.
    Exec,
}

impl JsonReplies {
    pub(crate) fn new(form: Form, is_base64: bool, bytes_max: usize, pool: &Arc<Pool>) -> Self {
        let mut json = Pieces::with_capacity(SHORT_ENTRY_BYTES);
        if form != Form::Single {
            json.push(b"[");
        }
        let stage = match form {
            Form::Single => Stage::Single,
            Form::Pipeline => Stage::Entries,
            Form::Transaction => Stage::Queuing,
        };
        Self {
            json,
            bytes_max,
            charge: pool.charge(Purpose::Unread),
            is_base64,
            stage,
            count: 0,
            entry_start: 0,
            open: SmallVec::new(),
            dropped: None,
            failure: None,
            has_dropped: false,
            may_write: false,
        }
    }

    /// The number of commands that have their reply.
    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    /// Whether the request has failed as a whole.
    pub(crate) const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Whether a command was executed whose reply is left out.
    pub(crate) const fn has_dropped(&self) -> bool {
        self.has_dropped
    }

    /// Notes that all commands of the transaction are queued.
    pub(crate) const fn expect_exec(&mut self) {
        (self.stage, self.count) = (Stage::Exec, 0);
    }

    /// Begins a list. The caller writes its items.
    pub(crate) fn begin_list(&mut self, count: usize) {
        if self.stage == Stage::Exec {
            self.stage = Stage::Entries;
        } else if count == 0 {
            self.write_literal(b"[]");
        } else {
            if self.begin_value(0) {
                self.json.push(b"[");
            }
            self.open.push(count);
        }
    }

    // Clients of RESP share the caller, and shouldn't pay for this.
    #[inline(never)]
    pub(crate) fn write(&mut self, reply: &Reply) {
        match reply {
            Reply::Error(failure) if self.open.is_empty() => self.write_error_entry(failure),
            _ if self.stage == Stage::Queuing => self.count += 1,
            // Upstash's libraries don't decode this one string, unless it is inside an array.
            Reply::Status(word) if word == "OK" && self.open.is_empty() => self.write_literal(b"\"OK\""),
            Reply::Status(word) => self.write_string(word.as_bytes()),
            Reply::Text(text) | Reply::Double(text) | Reply::BigNumber(text) | Reply::Verbatim(_, text) => {
                self.write_string(text);
            }
            Reply::Number(number) => self.write_literal(itoa::Buffer::new().format(*number).as_bytes()),
            Reply::Boolean(is_true) => self.write_literal(if *is_true { b"1" } else { b"0" }),
            Reply::Null | Reply::NullList => self.write_literal(b"null"),
            Reply::Error(failure) => self.write_literal(&error_object(failure)),
            Reply::List(items) | Reply::Set(items) | Reply::Push(items) => {
                self.begin_list(items.len());
                items.iter().for_each(|item| self.write(item));
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) => {
                self.begin_list(2 * pairs.len());
                for (name, value) in pairs {
                    self.write(name);
                    self.write(value);
                }
            }
            Reply::ByKey(pairs) => {
                self.begin_list(pairs.len());
                for (key, entries) in pairs {
                    self.begin_list(2);
                    self.write(key);
                    self.write(entries);
                }
            }
        }
    }

    /// The JSON, which stays charged until it is sent, or the error of the whole request.
    pub(crate) fn finish(mut self) -> Result<JsonAnswer, Failure> {
        if let Some(failure) = self.failure {
            return Err(failure);
        }
        if self.stage != Stage::Single {
            self.json.push(b"]");
        }
        let length = self.json.len();
        let (full, last) = self.json.into_parts();
        if length <= UNCOUNTED_BYTES_MAX {
            return Ok(JsonAnswer::Whole(last.into()));
        }
        self.charge.force(length);
        if full.is_empty() {
            return Ok(JsonAnswer::Whole(self.charge.attach_to(last.into())));
        }
        let charge = Arc::new(self.charge);
        let pieces = full.into_iter().chain([last]).map(|piece| tie(piece.into(), Arc::clone(&charge)));
        Ok(JsonAnswer::InPieces(pieces.collect()))
    }

    fn write_error_entry(&mut self, failure: &Failure) {
        if self.stage == Stage::Entries {
            self.begin_entry();
            let object = error_object(failure);
            if self.has_room(object.len()) {
                self.json.push(&object);
            }
            self.end_entry();
        } else {
            self.failure.get_or_insert_with(|| failure.clone());
            self.count += 1;
        }
    }

    fn write_literal(&mut self, json: &[u8]) {
        if self.begin_value(json.len()) {
            self.json.push(json);
        }
        self.end_value();
    }

    fn write_string(&mut self, text: &[u8]) {
        // A string that has no room isn't searched for escapes.
        let mut length = if self.is_base64 { text.len().div_ceil(3) * 4 } else { text.len() };
        if self.begin_value(length) && !self.is_base64 {
            match escaped_length_max(text) {
                Some(escaped) if escaped == length => {}
                Some(escaped) => {
                    length = escaped;
                    self.has_room(length);
                }
                None => self.dropped = Some(reply_left_out(NOT_TEXT)),
            }
        }
        if self.dropped.is_none() {
            self.json.push(b"\"");
            if self.is_base64 {
                write_base64(text, &mut self.json);
            } else if length == text.len() {
                self.json.push(text);
            } else {
                write_escaped(text, |part| self.json.push(part));
            }
            self.json.push(b"\"");
        }
        self.end_value();
    }

    /// Writes what precedes a value of so many `bytes`. Returns whether the value is to be written.
    fn begin_value(&mut self, bytes: usize) -> bool {
        if self.open.is_empty() {
            self.begin_entry();
            self.json.push(b"{\"result\":");
        } else if self.dropped.is_none() && self.json.last_byte() != Some(b'[') {
            self.json.push(b",");
        }
        self.has_room(bytes)
    }

    /// Closes the arrays that a value has completed, and then its entry.
    fn end_value(&mut self) {
        while let Some(missing) = self.open.last_mut() {
            *missing -= 1;
            if *missing > 0 {
                return;
            }
            self.open.pop();
            if self.dropped.is_none() {
                self.json.push(b"]");
            }
        }
        self.json.push(b"}");
        self.end_entry();
    }

    fn begin_entry(&mut self) {
        if self.count > 0 {
            self.json.push(b",");
        }
        self.entry_start = self.json.len();
    }

    fn end_entry(&mut self) {
        self.count += 1;
        let Some(failure) = self.dropped.take() else { return };
        self.has_dropped = true;
        self.json.truncate(self.entry_start);
        // The later entries may need the room of this one.
        self.charge.force(self.charge.bytes().min(self.json.len().next_multiple_of(PIECE_BYTES)));
        self.json.push(&error_object(&failure));
        if self.stage == Stage::Single {
            self.failure = Some(failure);
        }
    }

    /// Makes room for `bytes` more of the current entry, or drops the entry.
    fn has_room(&mut self, bytes: usize) -> bool {
        if self.dropped.is_some() {
            return false;
        }
        let wanted = self.json.len() + bytes + SLACK_BYTES;
        if wanted - self.entry_start <= SHORT_ENTRY_BYTES {
            return true;
        }
        if wanted > self.bytes_max {
            let why = format!("an answer has at most {} bytes; ask for less at once", self.bytes_max);
            self.dropped = Some(reply_left_out(&why));
        } else if wanted > self.charge.bytes().max(UNCOUNTED_BYTES_MAX) {
            let bytes =
                if wanted < PIECE_BYTES { wanted.next_power_of_two() } else { wanted.next_multiple_of(PIECE_BYTES) };
            match self.charge.resize(bytes) {
                Ok(()) => {}
                Err(Refusal::TooLarge { .. }) => self.dropped = Some(reply_left_out(NO_MEMORY)),
                Err(Refusal::InUse { .. }) if self.may_write => self.dropped = Some(reply_left_out(IN_USE)),
                Err(Refusal::InUse { .. }) => self.dropped = Some(Failure::new(ErrorCode::Unavailable, IN_USE)),
            }
        }
        self.dropped.is_none()
    }
}

fn reply_left_out(why: &str) -> Failure {
    Failure::new(ErrorCode::Generic, format!("the command was executed, but its reply is left out: {why}"))
}

fn error_object(failure: &Failure) -> Vec<u8> {
    let (text, mut json) = (failure.to_string(), b"{\"error\":\"".to_vec());
    // A script's error may be empty, which libraries would take for a success.
    write_escaped(if text.is_empty() { b"ERR" } else { text.as_bytes() }, |part| json.extend_from_slice(part));
    json.extend_from_slice(b"\"}");
    json
}

/// The most bytes that [`write_escaped`] writes. It is the length of `text` only if that needs no change. `None` if `text`
/// isn't UTF-8.
fn escaped_length_max(text: &[u8]) -> Option<usize> {
    // Most texts are plain ASCII. Without an early end, many bytes are compared at once.
    let is_plain = |byte: u8| (b' '..0x80).contains(&byte) & (byte != b'"') & (byte != b'\\');
    if text.iter().fold(true, |are_plain, byte| are_plain & is_plain(*byte)) {
        return Some(text.len());
    }
    std::str::from_utf8(text).ok()?;
    let controls = text.iter().filter(|byte| **byte < b' ').count();
    let quotes = text.iter().filter(|byte| matches!(byte, b'"' | b'\\')).count();
    Some(text.len() + 5 * controls + quotes)
}

/// Writes the inside of a string. `text` is UTF-8.
fn write_escaped(text: &[u8], mut write: impl FnMut(&[u8])) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let is_special = |byte: &u8| matches!(byte, b'"' | b'\\' | ..b' ');
    for part in text.split_inclusive(is_special) {
        let Some((&special, plain)) = part.split_last().filter(|(last, _)| is_special(last)) else {
            return write(part);
        };
        write(plain);
        match special {
            b'"' | b'\\' => write(&[b'\\', special]),
            b'\n' => write(b"\\n"),
            b'\r' => write(b"\\r"),
            b'\t' => write(b"\\t"),
            _ => {
                write(b"\\u00");
                write(&[DIGITS[usize::from(special >> 4)], DIGITS[usize::from(special & 15)]]);
            }
        }
    }
}

fn write_base64(bytes: &[u8], json: &mut Pieces) {
    let mut encoded = [0; 512];
    for part in bytes.chunks(encoded.len() / 4 * 3) {
        let length = STANDARD.encode_slice(part, &mut encoded).expect("three bytes take four");
        json.push(&encoded[..length]);
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Blob;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn answer(replies: &[Reply], is_base64: bool, bytes_max: usize, pool_bytes: usize) -> Value {
        let pool = Pool::new(pool_bytes);
        let mut answer = JsonReplies::new(Form::Pipeline, is_base64, bytes_max, &pool);
        replies.iter().for_each(|reply| answer.write(reply));
        let json = match answer.finish().expect("a pipeline has entries") {
            JsonAnswer::Whole(json) => json.to_vec(),
            JsonAnswer::InPieces(pieces) => pieces.concat(),
        };
        let value = serde_json::from_slice(&json).expect("it is JSON");
        assert_eq!(pool.used_bytes(), 0);
        value
    }

    #[test]
    fn base64_covers_every_string_but_errors_and_a_lone_ok() {
        let inner = vec![Reply::OK, Reply::List(Vec::new()), Failure::syntax().into(), Reply::Null];
        let by_key = Reply::ByKey(vec![(Reply::fixed("k"), Reply::Map(vec![(Reply::Number(-1), Reply::fixed(""))]))]);
        let replies = [Reply::OK, Reply::fixed("OK"), Reply::List(inner), Failure::generic("\"").into(), by_key];
        let expected = json!([
            {"result": "OK"},
            {"result": "T0s="},
            {"result": ["T0s=", [], {"error": "ERR syntax error"}, null]},
            {"error": "ERR \""},
            {"result": [["aw==", [-1, ""]]]},
        ]);
        assert_eq!(answer(&replies, true, 1 << 20, 1 << 20), expected);
    }

    #[test]
    fn a_reply_without_room_says_that_its_command_was_executed_and_the_others_stay() {
        let long = Reply::List(vec![Reply::List(vec![Reply::text("x".repeat(50_000)); 3]), Reply::Null]);
        let replies = [Reply::Number(1), long, Reply::List(vec![Reply::Number(2)])];
        for (bytes_max, pool_bytes, why) in [(120_000, 1 << 30, "at most 120000"), (1 << 30, 100_000, "memory")] {
            let entries = answer(&replies, false, bytes_max, pool_bytes);
            assert_eq!([&entries[0], &entries[2]], [&json!({"result": 1}), &json!({"result": [2]})]);
            let error = entries[1]["error"].as_str().expect("it is an error");
            assert!(error.contains("was executed") && error.contains(why), "{error}");
        }
    }

    #[test]
    fn a_long_answer_is_charged_by_its_pieces() {
        let (pool, text) = (Pool::new(1 << 30), "\u{e4}\"x".repeat(250_000));
        let mut long = JsonReplies::new(Form::Pipeline, false, 1 << 30, &pool);
        (0..5).for_each(|_| long.write(&Reply::text(text.clone())));
        assert!((6_250_000..6_250_000 + 2 * PIECE_BYTES).contains(&pool.used_bytes()), "{}", pool.used_bytes());
        for (is_base64, result) in [(false, text.clone()), (true, STANDARD.encode(&text))] {
            assert!(answer(&[Reply::text(text.clone())], is_base64, 1 << 30, 1 << 30) == json!([{"result": result}]));
        }
    }

    #[test]
    fn only_a_read_is_worth_a_repeat_while_other_answers_use_the_memory() {
        let pool = Pool::new(1 << 20);
        let _others = pool.reserve(Purpose::Unread, pool.charge_bytes_max(Purpose::Unread)).expect("it is empty");
        for (may_write, code) in [(false, ErrorCode::Unavailable), (true, ErrorCode::Generic)] {
            let mut answer = JsonReplies { may_write, ..JsonReplies::new(Form::Single, false, 1 << 20, &pool) };
            answer.write(&Reply::text("x".repeat(200_000)));
            assert_eq!(answer.finish().map(drop).map_err(|failure| failure.code), Err(code));
        }
    }

    proptest! {
        #[test]
        fn bytes_become_their_text_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..6)) {
            let nested = Reply::List(vec![Reply::OK, Reply::Text(Blob::from(&bytes[..])), Reply::Null]);
            let entries = answer(&[nested, Reply::Number(1)], false, 1 << 20, 1 << 20);
            let expected = match std::str::from_utf8(&bytes) {
                Ok(text) => json!({"result": ["OK", text, null]}),
                Err(_) => json!({"error": reply_left_out(NOT_TEXT).to_string()}),
            };
            prop_assert_eq!(entries, json!([expected, {"result": 1}]));
            let mut escaped = Vec::new();
            write_escaped(&bytes, |part| escaped.extend_from_slice(part));
            prop_assert!(escaped_length_max(&bytes).is_none_or(|length| escaped.len() <= length));
        }
    }
}
