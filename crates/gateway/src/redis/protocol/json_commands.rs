//! Reads commands from JSON, and writes them in RESP.
//!
//! ```text
//! ["SET", "a", 1.50]                       one command
//! [["INCR", "a"], ["EXPIRE", "a", 60]]     a pipeline or a transaction
//! ```
//!
//! A word is a string, a number, `true` or `false`. A number keeps its text, because a float would change its digits.
//! Nothing nests deeper than these examples, so the reader needs no recursion.
//!
//! The body is read twice: once to check and measure all commands, and again when a command has its turn. A list of the
//! words would take twelve times the bytes of the shortest ones.

use bytes::BytesMut;
use smallvec::SmallVec;

use super::ARGUMENTS_MAX;
use super::json_replies::SHORT_ENTRY_BYTES;
use crate::shared::json_commands::{CommandError, Form};

/// The most commands of a request. Each may need room for an error in the answer.
const COMMANDS_MAX: usize = 100_000;

/// The memory of a word beyond its text: its head in RESP, in the command's buffer and in the message to its primary.
const WORD_BYTES: usize = 16;

/// The commands of a request.
#[derive(Debug)]
pub(crate) struct JsonCommands<'a> {
    text: &'a str,
    commands: SmallVec<[JsonCommand; 2]>,
    /// The most words of a command that can be executed.
    words_max: usize,
}

/// One command in the body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonCommand {
    /// Where its first word is.
    start: usize,
    words: usize,
    /// Its length in RESP.
    pub(crate) resp_bytes: usize,
    has_null: bool,
}

/// A word as the body has it.
struct Word<'a> {
    /// Without the quotes of a string.
    written: &'a str,
    /// The length of its text. Each escape makes that shorter than `written`.
    length: usize,
}

impl JsonCommand {
    /// Why it can't be executed. The other commands of its pipeline don't fail with it: Upstash's library joins unrelated
    /// calls, and JavaScript writes `null` for `undefined`.
    pub(crate) fn refusal(&self) -> Option<String> {
        if self.has_null {
            Some("an argument is null or undefined, so the command wasn't executed".to_owned())
        } else if self.words > ARGUMENTS_MAX {
            Some(format!("a command has at most {ARGUMENTS_MAX} arguments; send fewer at once"))
        } else {
            None
        }
    }
}

impl<'a> JsonCommands<'a> {
    /// Reads the body of a request. Each command has at least its name, or a `null`.
    pub(crate) fn read(json: &'a [u8], form: Form) -> Result<Self, CommandError> {
        let text = std::str::from_utf8(json).map_err(|error| malformed(error.valid_up_to(), "JSON must be UTF-8"))?;
        // Editors on Windows begin their files with a byte order mark.
        let at = if text.starts_with('\u{feff}') { '\u{feff}'.len_utf8() } else { 0 };
        let (mut reader, mut commands) = (Reader { text, at }, Self { text, commands: SmallVec::new(), words_max: 0 });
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
        if self.commands.len() == COMMANDS_MAX {
            return Err(CommandError::TooMany(COMMANDS_MAX));
        }
        reader.expect(b'[', expected)?;
        match reader.peek() {
            Some(b']') => return Err(reader.error("a command begins with its name")),
            Some(b'[') => return Err(reader.error("a command begins with its name; several go to /pipeline")),
            _ => {}
        }
        let mut command = JsonCommand { start: reader.at, words: 0, resp_bytes: 0, has_null: false };
        loop {
            if reader.take_null() {
                command.has_null = true;
            } else {
                let length = reader.word()?.length;
                command.words += 1;
                command.resp_bytes += head_bytes(length) + length + 2;
            }
            if !reader.has_next_element()? {
                break;
            }
        }
        command.resp_bytes += head_bytes(command.words);
        if command.words <= ARGUMENTS_MAX {
            self.words_max = self.words_max.max(command.words);
        }
        self.commands.push(command);
        Ok(())
    }

    pub(crate) fn all(&self) -> &[JsonCommand] {
        &self.commands
    }

    /// The memory that executing the commands takes beside their texts. Each has a short entry in the answer.
    pub(crate) fn overhead_bytes(&self) -> usize {
        self.commands.len() * (size_of::<JsonCommand>() + SHORT_ENTRY_BYTES) + self.words_max * WORD_BYTES
    }

    /// Appends a `command` in RESP. It must have no [refusal](JsonCommand::refusal).
    pub(crate) fn write_resp(&self, command: &JsonCommand, buffer: &mut BytesMut) {
        let mut reader = Reader { text: self.text, at: command.start };
        write_head(buffer, b'*', command.words);
        for _ in 0..command.words {
            let Word { written, length } = reader.word().expect("the command was read before");
            reader.take(b',');
            write_head(buffer, b'$', length);
            if length == written.len() {
                buffer.extend_from_slice(written.as_bytes());
            } else {
                unescape(written, |part| buffer.extend_from_slice(part.as_bytes()));
            }
            buffer.extend_from_slice(b"\r\n");
        }
    }
}

fn head_bytes(number: usize) -> usize {
    number.checked_ilog10().unwrap_or(0) as usize + "*0\r\n".len()
}

fn write_head(buffer: &mut BytesMut, kind: u8, number: usize) {
    if number < 10 {
        return buffer.extend_from_slice(&[kind, b'0' + number as u8, b'\r', b'\n']);
    }
    buffer.extend_from_slice(&[kind]);
    buffer.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    buffer.extend_from_slice(b"\r\n");
}

/// The words of each command in `json`, by way of RESP.
#[cfg(any(test, fuzzing))]
pub(crate) fn words_in(json: &[u8], form: Form) -> Result<Vec<Vec<String>>, CommandError> {
    let commands = JsonCommands::read(json, form)?;
    let words_of = |command: &JsonCommand| {
        let (mut parser, mut buffer) = (super::Parser::new(usize::MAX), BytesMut::new());
        commands.write_resp(command, &mut buffer);
        assert_eq!((parser.next(&buffer), buffer.len()), (Ok(Some(command.resp_bytes)), command.resp_bytes));
        parser.args(&buffer).iter_from(0).map(|word| String::from_utf8_lossy(word).into_owned()).collect()
    };
    match commands.all().iter().find_map(JsonCommand::refusal) {
        Some(why) => Err(CommandError::Malformed(why)),
        None => Ok(commands.all().iter().map(words_of).collect()),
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

    fn word(&mut self) -> Result<Word<'a>, CommandError> {
        let length = match self.peek() {
            Some(b'"') => return self.string(),
            Some(b'-' | b'0'..=b'9') => number_length(self.rest()).ok_or_else(|| self.error("this is no number"))?,
            _ if self.rest().starts_with(b"true") => "true".len(),
            _ if self.rest().starts_with(b"false") => "false".len(),
            _ => return Err(self.error("an argument is a string, a number, true or false; send JSON as a string")),
        };
        self.at += length;
        Ok(Word { written: &self.text[self.at - length..self.at], length })
    }

    /// The string whose opening quote comes next.
    fn string(&mut self) -> Result<Word<'a>, CommandError> {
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
        if has_controls {
            return Err(self.error("this string has a control character without an escape"));
        }
        let mut word = Word { written: &quoted[1..end], length: end - 1 };
        if has_escapes {
            word.length = 0;
            let counted = unescape(word.written, |part| word.length += part.len());
            counted.ok_or_else(|| self.error("this string has an invalid escape"))?;
        }
        self.at += quoted.len();
        Ok(word)
    }

    fn error(&self, what: &str) -> CommandError {
        malformed(self.at, what)
    }
}

#[cold]
fn malformed(at: usize, what: &str) -> CommandError {
    CommandError::Malformed(format!("at byte {at} of the body: {what}"))
}

/// Passes the text of a string with escapes to `write`, in parts. `None` if an escape is invalid.
///
/// Half of a surrogate pair becomes U+FFFD, as in Redis libraries for JavaScript. That language writes one whenever a
/// program cuts a text inside an emoji.
fn unescape(mut escaped: &str, mut write: impl FnMut(&str)) -> Option<()> {
    while let Some((before, after)) = escaped.split_once('\\') {
        write(before);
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
        write(character.encode_utf8(&mut [0; 4]));
        escaped = &after[length..];
    }
    write(escaped);
    Some(())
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

    use super::*;

    fn read(json: &str, form: Form) -> Result<Vec<String>, String> {
        let commands = words_in(json.as_bytes(), form).map_err(|error| format!("{error:?}"))?;
        Ok(commands.iter().map(|words| words.join("|")).collect())
    }

    #[test]
    fn a_command_with_too_many_arguments_takes_no_memory_and_fails_alone() {
        let json = format!(r#"[["DEL"{}],["PING"]]"#, ",0".repeat(ARGUMENTS_MAX));
        let commands = JsonCommands::read(json.as_bytes(), Form::Pipeline).expect("they are commands");
        let refusals: Vec<bool> = commands.all().iter().map(|command| command.refusal().is_some()).collect();
        assert_eq!((refusals, commands.overhead_bytes() < 1000), (vec![true, false], true));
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
            prop_assert_eq!(words_in(&json, Form::Single).ok(), Some(vec![words]));
        }
    }
}
