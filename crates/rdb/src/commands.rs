//! The commands in an append-only file, and in the stream that a Redis sends to its replicas.
//!
//! ```text
//! *2\r\n$3\r\nDEL\r\n$1\r\na\r\n      a command
//! #TS:1700000000\r\n                 a comment, in a file
//! ```

use std::io::Write as _;
use std::ops::Range;

use jumpgate_types::base::limits::COMMAND_BYTES_MAX;
use jumpgate_types::redis::Words;

/// The longest line with a length or a comment.
const LINE_BYTES_MAX: usize = 1024;

/// Finds commands in bytes that arrive in pieces of any size.
#[derive(Debug, Default)]
pub struct CommandReader {
    buffer: Vec<u8>,
    /// Where the next command begins in `buffer`.
    start: usize,
    /// The bytes of that command which were read, and its words so far. Both count from `start`.
    read_bytes: usize,
    words: Vec<Range<u32>>,
    /// The number of its words, once that is read.
    count: Option<usize>,
}

impl CommandReader {
    /// Adds the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.start));
        self.buffer.extend_from_slice(bytes);
    }

    /// The number of bytes that no returned command has used.
    #[must_use]
    pub const fn unused_bytes(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// The next command, and the number of its bytes with the comments before it. `None` until it is complete.
    ///
    /// # Errors
    /// If the bytes are no command, or one that is longer than any that a node takes.
    pub fn next_command(&mut self) -> Result<Option<(Words, usize)>, String> {
        while self.count != Some(self.words.len()) {
            let bytes = &self.buffer[self.start..];
            let Some((kind, number, line_bytes)) = line_in(&bytes[self.read_bytes..])? else { return Ok(None) };
            let at = self.read_bytes + line_bytes;
            self.read_bytes = match (self.count, kind, number) {
                (None, b'#', _) if at < COMMAND_BYTES_MAX => at,
                (None, b'*', Some(count @ 1..)) => {
                    self.count = Some(count);
                    at
                }
                (Some(_), b'$', Some(length)) if at.saturating_add(length) > COMMAND_BYTES_MAX => {
                    let name = describe(&Words::new(bytes[..at].into(), &self.words));
                    return Err(format!("{name} has more than {COMMAND_BYTES_MAX} bytes"));
                }
                (Some(_), b'$', Some(length)) => match bytes.get(at + length..at + length + 2) {
                    None => return Ok(None),
                    Some(b"\r\n") => {
                        self.words.push(at as u32..(at + length) as u32);
                        at + length + 2
                    }
                    Some(_) => return Err("a word of a command doesn't end where its length says".to_owned()),
                },
                _ => return Err(NO_COMMAND.to_owned()),
            };
        }
        let length = std::mem::take(&mut self.read_bytes);
        let words = Words::new(self.buffer[self.start..][..length].into(), &self.words);
        (self.start, self.count) = (self.start + length, None);
        self.words.clear();
        Ok(Some((words, length)))
    }
}

const NO_COMMAND: &str = "it has something else than a command";

/// The first byte of the first line, the number after that, and the length of the line. `None` until it is complete.
fn line_in(bytes: &[u8]) -> Result<Option<(u8, Option<usize>, usize)>, String> {
    if bytes.first().is_some_and(|kind| !b"#*$".contains(kind)) {
        return Err(NO_COMMAND.to_owned());
    }
    let Some(end) = bytes.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
        return if bytes.len() < LINE_BYTES_MAX { Ok(None) } else { Err(NO_COMMAND.to_owned()) };
    };
    let digits = bytes[1..end].strip_suffix(b"\r").and_then(|digits| str::from_utf8(digits).ok());
    Ok(Some((bytes[0], digits.and_then(|digits| digits.parse().ok()), end + 1)))
}

/// Appends a command to `out`.
pub fn write(words: &Words, out: &mut Vec<u8>) {
    write!(out, "*{}\r\n", words.iter().len()).expect("a vector takes everything");
    for word in words.iter() {
        write!(out, "${}\r\n", word.len()).expect("a vector takes everything");
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// A command's name and first argument, for messages. That argument is the key of most commands.
#[must_use]
pub fn describe(words: &Words) -> String {
    const BYTES_SHOWN: usize = 100;
    let mut shown = words.iter().map(|word| word[..word.len().min(BYTES_SHOWN)].escape_ascii().to_string());
    let name = shown.next().unwrap_or_default().to_uppercase();
    shown.next().map_or_else(|| name.clone(), |argument| format!("{name} {argument}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(stream: &[u8], piece_bytes: usize) -> Result<Vec<(String, usize)>, String> {
        let (mut reader, mut found) = (CommandReader::default(), Vec::new());
        for piece in stream.chunks(piece_bytes) {
            reader.push(piece);
            while let Some((words, bytes)) = reader.next_command()? {
                found.push((describe(&words), bytes));
            }
        }
        Ok(found)
    }

    #[test]
    fn commands_and_their_lengths_do_not_depend_on_the_pieces() {
        let mut stream = b"#TS:1\r\n".to_vec();
        [&["set", "k\r\n", ""][..], &["ping"]].iter().for_each(|words| write(&words.iter().collect(), &mut stream));
        stream.extend_from_slice(b"*2\r\n$3\r\nDEL\r\n$1\r\n");
        for piece_bytes in 1..=stream.len() {
            assert_eq!(read(&stream, piece_bytes), Ok(vec![("SET k\\r\\n".to_owned(), 35), ("PING".to_owned(), 14)]));
        }
    }

    #[test]
    fn what_is_no_command_is_refused_and_a_huge_one_is_named() {
        for stream in
            [&b"PING\r\n"[..], b"\0", b"*0\r\n", b"*1\n", b"*1\r\n$1\r\nab\r\n", b"*1\r\n*1\r\n", &[b'*'; 2000]]
        {
            assert!(read(stream, 7).is_err(), "{}", stream.escape_ascii());
        }
        let huge = b"*3\r\n$3\r\nset\r\n$3\r\nbig\r\n$999999999999\r\n";
        assert!(read(huge, 7).is_err_and(|reason| reason.starts_with("SET big has more than")));
    }
}
