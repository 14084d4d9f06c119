//! Writes replies in RESP2 and RESP3, without copying large values.

use std::borrow::Cow;
use std::collections::VecDeque;

use bytes::{Buf as _, Bytes};
use jumpgate_commands::strings::LongString;
use jumpgate_types::base::{Blob, BlobRef};
use jumpgate_types::redis::{Protocol, Reply};

/// Values of at least this size are not copied.
const LARGE_BYTES_MIN: usize = 16 << 10;

/// Serialized answers, and how much of them has been sent.
#[derive(Debug, Default)]
pub(crate) struct Output {
    bytes: Vec<u8>,
    /// How many of `bytes` have been sent.
    sent: usize,
    /// Large values that are still to be sent, each with its position in `bytes`. The first may be partly sent.
    large: VecDeque<(usize, Large)>,
    large_bytes: usize,
    is_next_head_apart: bool,
}

/// A value that is sent from where it lies.
#[derive(Debug)]
enum Large {
    /// The bytes that are still to be sent.
    Whole(Bytes),
    /// A long string, and how many of its bytes have been sent. All its pieces stay in memory until the last has left.
    Long { string: Box<LongString>, sent: usize },
}

impl Large {
    fn bytes_in_memory(&self) -> usize {
        match self {
            Self::Whole(rest) => rest.len(),
            Self::Long { string, .. } => string.len(),
        }
    }

    fn next(&self) -> &[u8] {
        match self {
            Self::Whole(rest) => rest,
            Self::Long { string, sent } => string.slices_from(*sent).next().unwrap_or_default(),
        }
    }

    /// Marks the next `count` bytes as sent. Returns whether they were the last.
    fn advance(&mut self, count: usize) -> bool {
        match self {
            Self::Whole(rest) => {
                rest.advance(count);
                rest.is_empty()
            }
            Self::Long { string, sent } => {
                *sent += count;
                *sent >= string.len()
            }
        }
    }
}

impl Output {
    /// The number of bytes in memory.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.large_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The next bytes to be sent; empty at the end.
    #[inline]
    pub(crate) fn next(&self) -> &[u8] {
        match self.large.front() {
            Some((at, value)) if *at == self.sent => value.next(),
            Some((at, _)) => &self.bytes[self.sent..*at],
            None => &self.bytes[self.sent..],
        }
    }

    /// If a long string is next: that string, and how many of its bytes have been sent. [`Self::next`] is only one of its pieces.
    #[inline]
    pub(crate) fn next_long_string(&self) -> Option<(&LongString, usize)> {
        match self.large.front()? {
            (at, Large::Long { string, sent }) if *at == self.sent => Some((string, *sent)),
            _ => None,
        }
    }

    /// Marks the next `count` bytes as sent.
    pub(crate) fn advance(&mut self, count: usize) {
        match self.large.front_mut() {
            Some((at, value)) if *at == self.sent => {
                self.large_bytes -= value.bytes_in_memory();
                if value.advance(count) {
                    self.large.pop_front();
                } else {
                    self.large_bytes += value.bytes_in_memory();
                }
            }
            _ => self.sent += count,
        }
    }

    /// Removes the answers and frees most of the memory.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(LARGE_BYTES_MIN);
        self.sent = 0;
        self.large.clear();
        self.large_bytes = 0;
    }

    /// Frees all memory, unless an answer is in it.
    pub(crate) fn release(&mut self) {
        if self.is_empty() && self.large.is_empty() {
            (self.bytes, self.large) = (Vec::new(), VecDeque::new());
        }
    }

    /// Takes back the line feed that ends the last answer, none of which has been sent.
    pub(crate) fn take_last_byte(&mut self) -> Option<u8> {
        let follows_large = self.large.back().is_none_or(|(at, _)| *at + 1 < self.bytes.len());
        if follows_large { self.bytes.pop() } else { None }
    }

    /// Undoes [`Self::take_last_byte`].
    pub(crate) fn put_back(&mut self, byte: u8) {
        self.bytes.push(byte);
    }

    /// The present end, for [`Self::truncate`].
    pub(crate) fn mark(&self) -> (usize, usize) {
        (self.bytes.len(), self.large.len())
    }

    /// Takes back what was written since a mark. Nothing may have been sent meanwhile.
    pub(crate) fn truncate(&mut self, (bytes, large): (usize, usize)) {
        self.bytes.truncate(bytes);
        self.large_bytes -= self.large.drain(large..).map(|(_, value)| value.bytes_in_memory()).sum::<usize>();
    }

    /// Begins a list. The caller writes its items.
    pub(crate) fn begin_list(&mut self, count: usize) {
        let start = self.bytes.len();
        self.head(b'*', count as i64);
        if std::mem::take(&mut self.is_next_head_apart) && count > 0 {
            let head = Bytes::copy_from_slice(&self.bytes[start..]);
            self.bytes.truncate(start);
            self.push_large(Large::Whole(head));
        }
    }

    /// Lets the head of the next list leave in a write of its own, like a large value.
    pub(crate) const fn send_next_list_head_apart(&mut self) {
        self.is_next_head_apart = true;
    }

    /// Begins a set. The caller writes its items.
    pub(crate) fn begin_set(&mut self, protocol: Protocol, count: usize) {
        self.head(if protocol == Protocol::Resp3 { b'~' } else { b'*' }, count as i64);
    }

    /// Begins a map. The caller writes its names and values in turns.
    pub(crate) fn begin_map(&mut self, protocol: Protocol, pairs: usize) {
        let (kind, count) = if protocol == Protocol::Resp3 { (b'%', pairs) } else { (b'*', 2 * pairs) };
        self.head(kind, count as i64);
    }

    /// Writes bytes as they are: a part of a reply, or of a file.
    #[inline(always)]
    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Writes a status that has no line break.
    pub(crate) fn status(&mut self, text: &[u8]) {
        self.line(b'+', text);
    }

    pub(crate) fn write(&mut self, protocol: Protocol, reply: &Reply) {
        let is_resp3 = protocol == Protocol::Resp3;
        match reply {
            Reply::Status(Cow::Borrowed("OK")) => self.raw(b"+OK\r\n"),
            Reply::Status(Cow::Borrowed(word)) => self.line(b'+', word.as_bytes()),
            Reply::Status(text) => self.line(b'+', text.replace(['\r', '\n'], " ").as_bytes()),
            Reply::Boolean(is_true) if is_resp3 => self.line(b'#', if *is_true { b"t" } else { b"f" }),
            Reply::Boolean(is_true) => self.head(b':', i64::from(*is_true)),
            Reply::Double(text) if is_resp3 => self.line(b',', text),
            Reply::BigNumber(text) if is_resp3 => self.line(b'(', text),
            Reply::Verbatim(format, text) if is_resp3 => {
                self.head(b'=', text.len() as i64 + 4);
                [&format[..], b":", text, b"\r\n"].iter().for_each(|part| self.bytes.extend_from_slice(part));
            }
            Reply::Double(text) | Reply::BigNumber(text) | Reply::Verbatim(_, text) => self.text(text),
            Reply::Number(number) => self.head(b':', *number),
            Reply::Text(text) => self.text(text),
            Reply::Null | Reply::NullList if is_resp3 => self.bytes.extend_from_slice(b"_\r\n"),
            Reply::Null => self.bytes.extend_from_slice(b"$-1\r\n"),
            Reply::NullList => self.bytes.extend_from_slice(b"*-1\r\n"),
            Reply::List(items) => {
                self.begin_list(items.len());
                items.iter().for_each(|item| self.write(protocol, item));
            }
            Reply::Set(items) => {
                self.begin_set(protocol, items.len());
                items.iter().for_each(|item| self.write(protocol, item));
            }
            Reply::Push(items) => {
                self.head(if is_resp3 { b'>' } else { b'*' }, items.len() as i64);
                items.iter().for_each(|item| self.write(protocol, item));
            }
            Reply::Pairs(pairs) | Reply::ByKey(pairs) if is_resp3 == matches!(reply, Reply::Pairs(_)) => {
                self.begin_list(pairs.len());
                for (first, second) in pairs {
                    self.begin_list(2);
                    self.write(protocol, first);
                    self.write(protocol, second);
                }
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
                self.begin_map(protocol, pairs.len());
                for (name, value) in pairs {
                    self.write(protocol, name);
                    self.write(protocol, value);
                }
            }
            Reply::Error(failure) => {
                // A line break would end the answer.
                let text = failure.to_string().replace(['\r', '\n'], " ");
                self.line(b'-', text.trim_start().as_bytes());
            }
        }
    }

    #[inline]
    fn head(&mut self, kind: u8, number: i64) {
        // Arrays of a fixed length are copied without a call.
        let digit = |unit: u16| b'0' + (number as u16 / unit % 10) as u8;
        match number {
            0..10 => self.raw(&[kind, digit(1), b'\r', b'\n']),
            10..100 => self.raw(&[kind, digit(10), digit(1), b'\r', b'\n']),
            100..1000 => self.raw(&[kind, digit(100), digit(10), digit(1), b'\r', b'\n']),
            _ => self.line(kind, itoa::Buffer::new().format(number).as_bytes()),
        }
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.bytes.push(kind);
        self.bytes.extend_from_slice(text);
        self.bytes.extend_from_slice(b"\r\n");
    }

    fn text(&mut self, text: &Blob) {
        self.string(BlobRef::Shared(text));
    }

    /// Writes a bulk string.
    #[inline]
    pub(crate) fn string(&mut self, text: BlobRef<'_>) {
        self.head(b'$', text.bytes().len() as i64);
        match text {
            BlobRef::Shared(large) if large.len() >= LARGE_BYTES_MIN => self.push_large(Large::Whole(large.0.clone())),
            _ => self.bytes.extend_from_slice(text.bytes()),
        }
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Writes a long string as a bulk string, without joining its pieces.
    #[cold]
    pub(crate) fn long_string(&mut self, string: &LongString) {
        self.head(b'$', string.len() as i64);
        if !string.is_empty() {
            self.push_large(Large::Long { string: Box::new(string.clone()), sent: 0 });
        }
        self.raw(b"\r\n");
    }

    fn push_large(&mut self, value: Large) {
        self.large_bytes += value.bytes_in_memory();
        self.large.push_back((self.bytes.len(), value));
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::redis::Failure;

    use super::*;

    fn written(protocol: Protocol, reply: &Reply) -> String {
        let mut output = Output::default();
        output.write(protocol, reply);
        let (mut bytes, length) = (Vec::new(), output.len());
        while !output.next().is_empty() {
            // A socket takes what it has room for.
            let part = output.next()[..output.next().len().min(10_000)].to_vec();
            output.advance(part.len());
            bytes.extend(part);
        }
        assert_eq!(bytes.len(), length);
        String::from_utf8(bytes).expect("text")
    }

    #[test]
    fn each_version_has_its_own_words_for_what_is_new_in_the_third() {
        let map = Reply::Map(vec![(Reply::fixed("a"), Reply::Number(-1)), (Reply::OK, Reply::Null)]);
        let list = Reply::List(vec![map, Reply::Set(vec![Reply::OK]), Reply::NullList]);
        assert_eq!(written(Protocol::Resp2, &list), "*3\r\n*4\r\n$1\r\na\r\n:-1\r\n+OK\r\n$-1\r\n*1\r\n+OK\r\n*-1\r\n");
        assert_eq!(written(Protocol::Resp3, &list), "*3\r\n%2\r\n$1\r\na\r\n:-1\r\n+OK\r\n_\r\n~1\r\n+OK\r\n_\r\n");
    }

    #[test]
    fn nothing_in_an_error_is_another_answer() {
        let failure = Failure::generic("no command 'a\r\n+OK\r\n'");
        assert_eq!(written(Protocol::Resp2, &Reply::Error(failure)), "-ERR no command 'a  +OK  '\r\n");
    }

    #[test]
    fn large_values_keep_their_place() {
        let value = |byte: u8, count| Reply::Text(Blob::from(vec![byte; count]));
        let values = [value(b'a', LARGE_BYTES_MIN), value(b'b', 1), value(b'c', LARGE_BYTES_MIN), value(b'd', 40_000)];
        let (a, c, d) = ("a".repeat(LARGE_BYTES_MIN), "c".repeat(LARGE_BYTES_MIN), "d".repeat(40_000));
        let expected = format!("*4\r\n$16384\r\n{a}\r\n$1\r\nb\r\n$16384\r\n{c}\r\n$40000\r\n{d}\r\n");
        assert!(written(Protocol::Resp2, &Reply::List(values.to_vec())) == expected);
    }
}
