//! Reads commands from JSON, and writes them in RESP.
//!
//! ```text
//! ["SET", "a", 1.50]                       one command
//! [["INCR", "a"], ["EXPIRE", "a", 60]]     a pipeline or a transaction
//! ```
//!
//! A word is a string, a number, `true` or `false`. A number keeps its text, because a float would change its digits.
//! Nothing nests deeper than these examples, so the reader needs no recursion.

use std::borrow::Cow;

use bytes::BytesMut;
use smallvec::SmallVec;

use crate::shared::json_commands::{CommandError, Form};

/// The most commands of a request. Each may need room for an error in the answer.
const COMMANDS_MAX: usize = 100_000;

/// The commands of a request.
#[derive(Debug, Default)]
pub(crate) struct JsonCommands<'a> {
    /// The words of all commands.
    words: SmallVec<[Cow<'a, str>; 6]>,
    /// Where the words of each command end.
    ends: SmallVec<[usize; 2]>,
    /// The numbers of the commands that have a `null`, in rising order.
    with_null: Vec<usize>,
}

impl<'a> JsonCommands<'a> {
    /// Reads the body of a request. Each command has at least its name, or [a `null`](Self::has_null).
    pub(crate) fn read(json: &'a [u8], form: Form) -> Result<Self, CommandError> {
        let text = std::str::from_utf8(json).map_err(|error| malformed(error.valid_up_to(), "JSON must be UTF-8"))?;
        // Editors on Windows begin their files with a byte order mark.
        let at = if text.starts_with('\u{feff}') { '\u{feff}'.len_utf8() } else { 0 };
        let (mut reader, mut commands) = (Reader { text, at }, Self::default());
        if form == Form::Single {
            commands.add(&mut reader, r#"send a command as an array, such as ["GET", "key"]"#)?;
        } else {
            const EXPECTED: &str = r#"send an array of commands, such as [["INCR", "a"], ["GET", "b"]]"#;
            reader.expect(b'[', EXPECTED)?;
            let mut has_more = !reader.take(b']');
            while has_more {
                commands.add(&mut reader, EXPECTED)?;
                has_more = reader.has_next_element()?;
            }
        }
        match reader.peek() {
            None => Ok(commands),
            Some(_) => Err(reader.error("something follows the array")),
        }
    }

    fn add(&mut self, reader: &mut Reader<'a>, expected: &str) -> Result<(), CommandError> {
        if self.ends.len() == COMMANDS_MAX {
            return Err(CommandError::TooMany(COMMANDS_MAX));
        }
        reader.expect(b'[', expected)?;
        match reader.peek() {
            Some(b']') => return Err(reader.error("a command begins with its name")),
            Some(b'[') => return Err(reader.error("a command begins with its name; several go to /pipeline")),
            _ => {}
        }
        loop {
            if !reader.take_null() {
                self.words.push(reader.word()?);
            } else if self.with_null.last() != Some(&self.ends.len()) {
                self.with_null.push(self.ends.len());
            }
            if !reader.has_next_element()? {
                self.ends.push(self.words.len());
                return Ok(());
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether the `nth` command has a `null`, so that it can't be executed. JavaScript writes that for `undefined`, and
    /// Upstash's library joins unrelated calls in one pipeline. So the other commands must not fail with it.
    pub(crate) fn has_null(&self, nth: usize) -> bool {
        self.with_null.binary_search(&nth).is_ok()
    }

    /// The words of the `nth` command.
    pub(crate) fn words(&self, nth: usize) -> &[Cow<'a, str>] {
        &self.words[nth.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[nth]]
    }
}

/// The length of a command in RESP.
pub(crate) fn resp_bytes(words: &[Cow<'_, str>]) -> usize {
    let head_bytes = |number: usize| number.checked_ilog10().unwrap_or(0) as usize + "*0\r\n".len();
    head_bytes(words.len()) + words.iter().map(|word| head_bytes(word.len()) + word.len() + 2).sum::<usize>()
}

/// Appends a command in RESP.
pub(crate) fn write_resp(words: &[Cow<'_, str>], buffer: &mut BytesMut) {
    let write_head = |buffer: &mut BytesMut, kind: u8, number: usize| {
        if number < 10 {
            return buffer.extend_from_slice(&[kind, b'0' + number as u8, b'\r', b'\n']);
        }
        buffer.extend_from_slice(&[kind]);
        buffer.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        buffer.extend_from_slice(b"\r\n");
    };
    write_head(buffer, b'*', words.len());
    for word in words {
        write_head(buffer, b'$', word.len());
        buffer.extend_from_slice(word.as_bytes());
        buffer.extend_from_slice(b"\r\n");
    }
}

struct Reader<'a> {
    text: &'a str,
    /// The position of the next byte.
    at: usize,
}

impl<'a> Reader<'a> {
    fn rest(&self) -> &'a [u8] {
        &self.text.as_bytes()[self.at..]
    }

    /// Skips white space, and returns the byte after it.
    fn peek(&mut self) -> Option<u8> {
        self.at += self.rest().iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
        self.rest().first().copied()
    }

    /// Takes `byte` if it comes next.
    fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    /// Takes `null` if it comes next.
    fn take_null(&mut self) -> bool {
        let is_next = self.peek() == Some(b'n') && self.rest().starts_with(b"null");
        self.at += if is_next { "null".len() } else { 0 };
        is_next
    }

    fn expect(&mut self, byte: u8, otherwise: &str) -> Result<(), CommandError> {
        if self.take(byte) { Ok(()) } else { Err(self.error(otherwise)) }
    }

    /// Takes what follows an element of an array.
    fn has_next_element(&mut self) -> Result<bool, CommandError> {
        if self.take(b',') { Ok(true) } else { self.expect(b']', "a comma or ] is missing").map(|()| false) }
    }

    fn word(&mut self) -> Result<Cow<'a, str>, CommandError> {
        let length = match self.peek() {
            Some(b'"') => return self.string(),
            Some(b'-' | b'0'..=b'9') => number_length(self.rest()).ok_or_else(|| self.error("this is no number"))?,
            _ if self.rest().starts_with(b"true") => "true".len(),
            _ if self.rest().starts_with(b"false") => "false".len(),
            _ => return Err(self.error("an argument is a string, a number, true or false; send JSON as a string")),
        };
        self.at += length;
        Ok(Cow::Borrowed(&self.text[self.at - length..self.at]))
    }

    /// The string whose opening quote comes next.
    fn string(&mut self) -> Result<Cow<'a, str>, CommandError> {
        let (rest, mut end, mut has_escapes) = (self.rest(), 1, false);
        loop {
            let found = rest.get(end..).and_then(|after| memchr::memchr2(b'"', b'\\', after));
            end += found.ok_or_else(|| self.error("this string has no end"))?;
            if rest[end] == b'"' {
                break;
            }
            (end, has_escapes) = (end + 2, true);
        }
        let quoted = &self.text[self.at..=self.at + end];
        // Without an early end, many bytes are compared at once.
        let has_controls = quoted.bytes().fold(false, |found, byte| found | (byte < b' '));
        let string = if has_controls {
            return Err(self.error("this string has a control character without an escape"));
        } else if has_escapes {
            Cow::Owned(unescape(&quoted[1..end]).ok_or_else(|| self.error("this string has an invalid escape"))?)
        } else {
            Cow::Borrowed(&quoted[1..end])
        };
        self.at += quoted.len();
        Ok(string)
    }

    fn error(&self, what: &str) -> CommandError {
        malformed(self.at, what)
    }
}

#[cold]
fn malformed(at: usize, what: &str) -> CommandError {
    CommandError::Malformed(format!("at byte {at} of the body: {what}"))
}

/// The text of a string with escapes; `None` if one is invalid.
///
/// Half of a surrogate pair becomes U+FFFD, as in Redis libraries for JavaScript. That language writes one whenever a
/// program cuts a text inside an emoji.
fn unescape(mut escaped: &str) -> Option<String> {
    let mut text = String::with_capacity(escaped.len());
    while let Some((before, after)) = escaped.split_once('\\') {
        text.push_str(before);
        let (character, length) = match after.bytes().next()? {
            same @ (b'"' | b'\\' | b'/') => (char::from(same), 1),
            b'b' => ('\u{8}', 1),
            b'f' => ('\u{c}', 1),
            b'n' => ('\n', 1),
            b'r' => ('\r', 1),
            b't' => ('\t', 1),
            _ => {
                let first = code_unit(after)?;
                let second = after["u0000".len()..].strip_prefix('\\').and_then(code_unit);
                let decoded = char::decode_utf16(std::iter::once(first).chain(second)).next()?;
                let character = decoded.unwrap_or(char::REPLACEMENT_CHARACTER);
                (character, character.len_utf16() * "\\u0000".len() - 1)
            }
        };
        text.push(character);
        escaped = &after[length..];
    }
    text.push_str(escaped);
    Some(text)
}

/// The number in the `u` and the four hexadecimal digits with which `escape` begins.
fn code_unit(escape: &str) -> Option<u16> {
    let digits = escape.strip_prefix('u')?.get(..4)?;
    digits.chars().try_fold(0, |unit, digit| Some(unit << 4 | digit.to_digit(16)? as u16))
}

/// The length of the number with which `json` begins (RFC 8259, section 6).
fn number_length(json: &[u8]) -> Option<usize> {
    let after_digits = |start: usize| {
        let count = json[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        if count > 0 { Some(start + count) } else { None }
    };
    let start = usize::from(json.first() == Some(&b'-'));
    let mut end = if json.get(start) == Some(&b'0') { start + 1 } else { after_digits(start)? };
    if json.get(end) == Some(&b'.') {
        end = after_digits(end + 1)?;
    }
    if matches!(json.get(end), Some(b'e' | b'E')) {
        end = after_digits(end + 1 + usize::from(matches!(json.get(end + 1), Some(b'+' | b'-'))))?;
    }
    Some(end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Parser;
    use super::*;

    fn read(json: &str, form: Form) -> Result<Vec<String>, String> {
        let commands = JsonCommands::read(json.as_bytes(), form).map_err(|error| format!("{error:?}"))?;
        Ok((0..commands.len()).map(|nth| commands.words(nth).join("|")).collect())
    }

    #[test]
    fn numbers_keep_their_text() {
        let json = " [\"a\\n\\u00e4\" , 1.50,-0,9007199254740993,1E+400,true,\nfalse,\"\"] ";
        assert_eq!(read(json, Form::Single), Ok(vec!["a\n\u{e4}|1.50|-0|9007199254740993|1E+400|true|false|".into()]));
        assert_eq!(read(r#"[["a"],["b",1]]"#, Form::Pipeline), Ok(vec!["a".into(), "b|1".into()]));
    }

    #[test]
    fn half_of_a_surrogate_pair_is_replaced_and_a_byte_order_mark_is_skipped() {
        let json = concat!('\u{feff}', r#"["\ud83d\ude00", "\ud83d", "\ude00\ud83d\u0041\/"]"#);
        assert_eq!(read(json, Form::Single), Ok(vec!["\u{1f600}|\u{fffd}|\u{fffd}\u{fffd}A/".into()]));
    }

    #[test]
    fn anything_else_is_refused_with_its_place() {
        for (json, at) in [
            ("", 0),
            ("{}", 0),
            ("[]", 1),
            ("[[[[", 1),
            (r#"["a",nul]"#, 5),
            (r#"["a",{}]"#, 5),
            (r#"["a",]"#, 5),
            (r#"["a""#, 4),
            (r#"["a\"#, 1),
            (r#"["\u+123"]"#, 1),
            (r#"["\u12"]"#, 1),
            (r#"["\x"]"#, 1),
            ("[\"\n\"]", 1),
            ("[01]", 2),
            ("[1.]", 1),
            ("[-]", 1),
            ("[1e]", 1),
            ("[1] 2", 4),
        ] {
            let error = read(json, Form::Single).expect_err(json);
            assert!(error.contains(&format!("at byte {at} ")), "{json}: {error}");
        }
    }

    proptest! {
        #[test]
        fn the_parser_of_resp_gets_the_words_of_the_json(words in prop::collection::vec("(?s).{0,120}", 1..12)) {
            let json = serde_json::to_vec(&words).expect("strings are JSON");
            let commands = JsonCommands::read(&json, Form::Single).expect("it is a command");
            let (command, mut buffer) = (commands.words(0), BytesMut::new());
            write_resp(command, &mut buffer);
            let mut parser = Parser::new(usize::MAX);
            prop_assert_eq!(parser.next(&buffer), Ok(Some(resp_bytes(command))));
            prop_assert!(parser.args(&buffer).iter_from(0).eq(words.iter().map(String::as_bytes)));
        }
    }
}
