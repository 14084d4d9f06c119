//! Parses commands: arrays of strings as in RESP2 and RESP3, and inline commands.
//!
//! ```text
//! *2\r\n$3\r\nGET\r\n$1\r\na\r\n      an array
//! GET a\r\n                          the same inline; "quotes" allow spaces
//! ```
//!
//! The parser remembers its position in an incomplete command, so it reads each byte once. It doesn't allocate for a
//! command: arguments are ranges of the caller's buffer.

use std::ops::Range;

use bytes::Bytes;
use jumpgate_commands::args::Args;
use jumpgate_types::redis::unquote;
use thiserror::Error;

/// The most arguments of a command: a million keys with their values.
pub(crate) const ARGUMENTS_MAX: usize = 1 << 21;
/// A longer string isn't even skipped.
const SKIPPED_BYTES_MAX: usize = 1 << 31;
/// A connection keeps the memory for this many.
const ARGUMENTS_KEPT: usize = 64;
/// Enough for the options after a long value, such as `EX 100`.
pub(crate) const OPTIONS_BYTES: usize = 128;
/// The longest inline command.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// The longest line with a length.
const LENGTH_BYTES_MAX: usize = 32;
const LINE_END: &[u8] = b"\r\n";

/// Why a stream is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum ProtocolError {
    /// A length isn't a number.
    #[error("a length is no number")]
    Length,
    /// An element of the array isn't a string.
    #[error("a command is an array of strings: '$' is missing")]
    NoString,
    /// A string has another length than announced.
    #[error("a string doesn't end where its length says")]
    StringEnd,
    /// More arguments than [`ARGUMENTS_MAX`].
    #[error("a command has too many arguments")]
    Arguments,
    /// More bytes than a command may have.
    #[error("a command is too long")]
    TooLong,
    /// An inline command with unbalanced quotes.
    #[error("quotes aren't closed, or something follows them directly")]
    Quotes,
    /// An HTTP request, probably from a web page that tries to send commands.
    #[error("this is HTTP")]
    Http,
}

/// The parser of one connection.
#[derive(Debug)]
pub(crate) struct Parser {
    command_bytes_max: usize,
    /// The position in the buffer.
    at: usize,
    /// The missing arguments of the array. `None` before its length is known.
    left: Option<usize>,
    /// The length of the current argument.
    length: Option<usize>,
    arguments: Vec<Range<u32>>,
    /// The arguments of an inline command, without quotes.
    inline: Vec<u8>,
    is_inline: bool,
    is_complete: bool,
}

impl Parser {
    /// A parser for commands of at most this many bytes.
    pub(crate) fn new(command_bytes_max: usize) -> Self {
        Self {
            command_bytes_max: command_bytes_max.min(u32::MAX as usize),
            at: 0,
            left: None,
            length: None,
            arguments: Vec::new(),
            inline: Vec::new(),
            is_inline: false,
            is_complete: false,
        }
    }

    /// The length of the next command, or `None` if it is incomplete. The buffer must begin with the command. The caller
    /// removes the command once it is complete.
    ///
    /// # Errors
    /// If the stream is invalid, or the command is too large. One that [is within its array](Self::is_within_array) then can still
    /// be skipped.
    pub(crate) fn next(&mut self, buffer: &[u8]) -> Result<Option<usize>, ProtocolError> {
        if self.is_complete {
            self.restart();
        }
        self.is_complete = match (self.left, buffer.first()) {
            (None, None) => false,
            (None, Some(b'*')) => match self.number(buffer)? {
                None => false,
                Some(count) => {
                    if *self.left.insert(usize::try_from(count).unwrap_or(0)) > ARGUMENTS_MAX {
                        return Err(ProtocolError::Arguments);
                    }
                    self.read_strings(buffer, self.command_bytes_max)?
                }
            },
            (None, Some(_)) => self.read_inline(buffer)?,
            (Some(_), _) => self.read_strings(buffer, self.command_bytes_max)?,
        };
        Ok(self.is_complete.then_some(self.at))
    }

    /// Forgets the last command, complete or not.
    #[inline]
    pub(crate) fn restart(&mut self) {
        (self.at, self.left, self.length, self.is_inline, self.is_complete) = (0, None, None, false, false);
        self.arguments.clear();
        self.arguments.shrink_to(ARGUMENTS_KEPT);
    }

    /// The number of arguments, with the command's name. An empty line has none.
    pub(crate) const fn count(&self) -> usize {
        self.arguments.len()
    }

    /// The arguments of the complete command at the start of `buffer`.
    pub(crate) fn args<'a>(&'a self, buffer: &'a [u8]) -> Args<'a> {
        Args::new(if self.is_inline { &self.inline } else { buffer }, &self.arguments)
    }

    /// Like [`Self::args`], but a long value may keep the memory of `command`.
    pub(crate) fn shared_args<'a>(&'a self, command: &'a Bytes) -> Args<'a> {
        if self.is_inline { self.args(command) } else { Args::shared(command, &self.arguments) }
    }

    /// The buffer's length once the current argument is complete.
    pub(crate) fn awaited(&self) -> usize {
        self.length.map_or(0, |length| self.at + length + LINE_END.len())
    }

    /// Guesses the length of an incomplete array, as if its further arguments were like those that have arrived. Once its last
    /// argument has begun, that is the exact length.
    pub(crate) fn expected(&self) -> Option<usize> {
        let further = self.left.filter(|_| !self.is_complete)?.checked_sub(self.length.is_some().into())?;
        let alike = (self.at / self.count().max(1) + 1).saturating_mul(further);
        // A buffer that grew by less than an eighth would be copied too often.
        let rest = if further == 0 { 0 } else { alike.saturating_add(alike / 32).max(self.at / 8).max(OPTIONS_BYTES) };
        Some(self.at.max(self.awaited()).saturating_add(rest))
    }

    /// Whether the incomplete command is an array, so that it can be [skipped](Self::skip).
    pub(crate) const fn is_within_array(&self) -> bool {
        self.left.is_some() && !self.is_complete
    }

    /// Gives up the incomplete array at the start of `buffer`. Returns how many bytes the caller removes, and whether the
    /// command ends with them. Until it does, call this in place of [`Self::next`].
    ///
    /// # Errors
    /// If the stream is invalid.
    pub(crate) fn skip(&mut self, buffer: &[u8]) -> Result<(usize, bool), ProtocolError> {
        self.is_complete = self.read_strings(buffer, SKIPPED_BYTES_MAX)?;
        self.arguments = Vec::new();
        let begun = self.length.map_or(0, |length| length.min(buffer.len() - self.at));
        self.length = self.length.map(|length| length - begun);
        Ok((std::mem::take(&mut self.at) + begun, self.is_complete))
    }

    #[inline]
    fn read_strings(&mut self, buffer: &[u8], bytes_max: usize) -> Result<bool, ProtocolError> {
        for left in (0..self.left.unwrap_or(0)).rev() {
            let length = match (self.length, buffer.get(self.at)) {
                (Some(length), _) => length,
                (None, None) => return Ok(false),
                (None, Some(b'$')) => {
                    let Some(length) = self.number(buffer)? else { return Ok(false) };
                    let length = usize::try_from(length).map_err(|_| ProtocolError::Length)?;
                    if length > SKIPPED_BYTES_MAX {
                        self.left = None;
                        return Err(ProtocolError::TooLong);
                    }
                    if *self.length.insert(length) + self.at + LINE_END.len() > bytes_max {
                        return Err(ProtocolError::TooLong);
                    }
                    length
                }
                (None, Some(_)) => return Err(ProtocolError::NoString),
            };
            let end = self.at + length;
            match buffer.get(end..).and_then(<[u8]>::first_chunk::<2>) {
                None => return Ok(false),
                Some(two) if two == LINE_END => {}
                Some(_) => return Err(ProtocolError::StringEnd),
            }
            // Both are at most `command_bytes_max`, which fits.
            self.arguments.push(self.at as u32..end as u32);
            (self.at, self.left, self.length) = (end + LINE_END.len(), Some(left), None);
        }
        Ok(true)
    }

    /// Parses a number after the next byte. `None` if the line is incomplete.
    #[inline(always)]
    fn number(&mut self, buffer: &[u8]) -> Result<Option<i64>, ProtocolError> {
        let rest = &buffer[self.at + 1..];
        // Nearly all numbers are as short as this.
        let digit = |byte: u8| i64::from(byte - b'0');
        let short = match *rest {
            [one @ b'0'..=b'9', b'\r', b'\n', ..] => Some((digit(one), 1)),
            [ten @ b'0'..=b'9', one @ b'0'..=b'9', b'\r', b'\n', ..] => Some((10 * digit(ten) + digit(one), 2)),
            [high @ b'0'..=b'9', ten @ b'0'..=b'9', one @ b'0'..=b'9', b'\r', b'\n', ..] => {
                Some((100 * digit(high) + 10 * digit(ten) + digit(one), 3))
            }
            _ => None,
        };
        if let Some((number, length)) = short {
            self.at += 1 + length + LINE_END.len();
            return Ok(Some(number));
        }
        self.long_number(rest)
    }

    /// Parses the number at the start of `rest`, which follows the next byte.
    #[inline(never)]
    fn long_number(&mut self, rest: &[u8]) -> Result<Option<i64>, ProtocolError> {
        let line = &rest[..rest.len().min(LENGTH_BYTES_MAX)];
        let Some(end) = line.windows(LINE_END.len()).position(|two| two == LINE_END) else {
            return if line.len() < LENGTH_BYTES_MAX { Ok(None) } else { Err(ProtocolError::Length) };
        };
        let digits = std::str::from_utf8(&line[..end]).ok().filter(|digits| !digits.starts_with('+'));
        let number = digits.and_then(|digits| digits.parse().ok()).ok_or(ProtocolError::Length)?;
        self.at += 1 + end + LINE_END.len();
        Ok(Some(number))
    }

    #[cold]
    fn read_inline(&mut self, buffer: &[u8]) -> Result<bool, ProtocolError> {
        let Some(end) = buffer[self.at..].iter().position(|byte| *byte == b'\n') else {
            self.at = buffer.len();
            return if buffer.len() < INLINE_BYTES_MAX { Ok(false) } else { Err(ProtocolError::TooLong) };
        };
        let end = self.at + end;
        if end >= INLINE_BYTES_MAX {
            return Err(ProtocolError::TooLong);
        }
        let line = buffer[..end].strip_suffix(b"\r").unwrap_or(&buffer[..end]);
        let begins_with = |word: &[u8]| line.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
        if begins_with(b"POST") || begins_with(b"Host:") {
            return Err(ProtocolError::Http);
        }
        (self.at, self.is_inline) = (end + 1, true);
        self.inline.clear();
        let mut rest = line.trim_ascii_start();
        while !rest.is_empty() {
            let start = self.inline.len();
            rest = unquote(rest, &mut self.inline).ok_or(ProtocolError::Quotes)?.trim_ascii_start();
            self.arguments.push(start as u32..self.inline.len() as u32);
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Parses a stream in pieces of `piece` bytes. Returns the commands and the error.
    fn read(stream: &[u8], piece: usize) -> (Vec<Vec<Vec<u8>>>, Option<ProtocolError>) {
        let (mut parser, mut buffer, mut commands) = (Parser::new(1 << 20), Vec::new(), Vec::new());
        for part in stream.chunks(piece.max(1)) {
            buffer.extend_from_slice(part);
            loop {
                match parser.next(&buffer) {
                    Ok(Some(length)) => {
                        let arguments = parser.args(&buffer).iter_from(0).map(<[u8]>::to_vec);
                        commands.push(arguments.collect());
                        buffer.drain(..length);
                    }
                    Ok(None) => break,
                    Err(error) => return (commands, Some(error)),
                }
            }
        }
        (commands, None)
    }

    fn array(arguments: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
        for argument in arguments {
            bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
            bytes.extend_from_slice(argument);
            bytes.extend_from_slice(b"\r\n");
        }
        bytes
    }

    fn words(words: &[&[u8]]) -> Vec<Vec<u8>> {
        words.iter().map(|word| word.to_vec()).collect()
    }

    proptest! {
        #[test]
        fn what_is_written_is_read_however_it_is_cut(
            commands in prop::collection::vec(prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..5), 0..6),
            piece in 1usize..50,
        ) {
            let stream: Vec<u8> = commands.iter().flat_map(|command| array(command)).collect();
            prop_assert_eq!(read(&stream, piece), (commands, None));
        }

        #[test]
        fn the_command_after_a_skipped_one_is_read_however_it_is_cut(
            skipped in prop::collection::vec("[*$0-9\r\n]{0,40}", 1..5),
            begun in any::<prop::sample::Index>(),
            piece in 1usize..50,
        ) {
            let skipped = array(&skipped.into_iter().map(String::into_bytes).collect::<Vec<_>>());
            let (next, count_bytes) = (words(&[b"GET", b"a"]), b"*1\r\n".len());
            let stream = [&skipped[..], &array(&next)].concat();
            let (arrived, rest) = stream.split_at(count_bytes + begun.index(skipped.len() - count_bytes));
            let (mut parser, mut buffer, mut pieces) = (Parser::new(1 << 20), arrived.to_vec(), rest.chunks(piece));
            prop_assert_eq!((parser.next(&buffer), parser.is_within_array()), (Ok(None), true));
            loop {
                let (bytes, is_complete) = parser.skip(&buffer).expect("it is valid");
                buffer.drain(..bytes);
                if is_complete {
                    break;
                }
                prop_assert!(buffer.len() < LENGTH_BYTES_MAX, "it keeps {buffer:?}");
                buffer.extend(pieces.next().expect("the command ends"));
            }
            buffer.extend(pieces.flatten());
            prop_assert_eq!(parser.next(&buffer), Ok(Some(buffer.len())));
            prop_assert_eq!(parser.args(&buffer).iter_from(0).collect::<Vec<_>>(), next);
        }

        #[test]
        fn rubbish_says_the_same_however_it_is_cut(stream in "[*$0-9 \"'\\\\a-c\r\n-]{0,60}", piece in 1usize..20) {
            let stream = stream.into_bytes();
            prop_assert_eq!(read(&stream, piece), read(&stream, stream.len()));
        }
    }

    #[test]
    fn people_type_commands_with_quotes() {
        let (commands, error) = read(b"set  a \"b \\x41\\n\\\"\"\r\n\r\nget 'it\\'s' \"\"\nPING\r\n", 3);
        let expected = [words(&[b"set", b"a", b"b A\n\""]), vec![], words(&[b"get", b"it's", b""]), words(&[b"PING"])];
        assert_eq!((commands.as_slice(), error), (&expected[..], None));
        for line in ["a \"b", "a 'b", "a \"b\"c", "\"\\"] {
            assert_eq!(read(format!("{line}\r\n").as_bytes(), 1).1, Some(ProtocolError::Quotes), "{line}");
        }
    }

    #[test]
    fn a_browser_gets_no_command_through() {
        let post = b"POST / HTTP/1.1\r\nHost: x\r\n\r\nFLUSHALL\r\n";
        assert_eq!(read(post, 7), (vec![], Some(ProtocolError::Http)));
        let (commands, error) = read(b"GET / HTTP/1.1\r\nhost:x\r\n\r\nFLUSHALL\r\n", 100);
        assert_eq!((commands.len(), error), (1, Some(ProtocolError::Http)));
    }

    #[test]
    fn what_can_not_be_a_command_ends_the_stream() {
        for (stream, error) in [
            ("*x\r\n", ProtocolError::Length),
            ("*+1\r\n", ProtocolError::Length),
            ("*1\r\n$-1\r\n", ProtocolError::Length),
            ("*111111111111111111111111111111111", ProtocolError::Length),
            ("*2097153\r\n", ProtocolError::Arguments),
            ("*1\r\n:1\r\n", ProtocolError::NoString),
            ("*1\r\n$1\r\nabc", ProtocolError::StringEnd),
            ("*1\r\n$1048577\r\n", ProtocolError::TooLong),
            ("*1\r\n$9223372036854775807\r\n", ProtocolError::TooLong),
        ] {
            assert_eq!(read(stream.as_bytes(), 1), (vec![], Some(error)), "{stream}");
        }
        assert_eq!(read(&[b'a'; INLINE_BYTES_MAX], 1000).1, Some(ProtocolError::TooLong));
        assert_eq!(read(b"*0\r\n*-1\r\nPING\r\n", 2).0.len(), 3);
    }

    #[test]
    fn it_says_how_many_bytes_a_long_string_takes() {
        let mut parser = Parser::new(1 << 20);
        let head = b"*2\r\n$3\r\nGET\r\n$1000\r\nab";
        assert_eq!(parser.next(head), Ok(None));
        assert_eq!(parser.awaited(), head.len() - 2 + 1000 + 2);
    }
}
