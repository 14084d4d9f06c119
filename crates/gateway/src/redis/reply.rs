//! Answers in RESP2 and RESP3.
//!
//! A [`Reply`] is independent of the protocol version. [`Output`] serializes it, and doesn't copy large values.
//!
//! The first word of an error is for programs. `UNAVAILABLE` and `UNKNOWN` exist only here. Libraries resend a command
//! after `TRYAGAIN`, `LOADING` or `CLUSTERDOWN`, and some of them the whole pipeline, which may already be executed in
//! part.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::Write as _;

use bytes::{Buf as _, Bytes};
use jumpgate_types::api::{self, Outcome};
use jumpgate_types::base::Blob;

/// Values of at least this size are not copied.
const LARGE_BYTES_MIN: usize = 16 << 10;

/// The protocol version that the client has selected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Reply {
    /// A status such as `OK`.
    Word(&'static str),
    /// The status that a script has made.
    Status(String),
    Number(i64),
    Text(Blob),
    /// A missing value.
    Null,
    /// A missing list. RESP2 has its own form for that.
    NullList,
    List(Vec<Reply>),
    /// An unordered list.
    Set(Vec<Reply>),
    /// Names and values. In RESP2 it is a list in which they alternate.
    Map(Vec<(Reply, Reply)>),
    Error(Failure),
}

/// An error: a word for programs, and a sentence. The errors of scripts have both in `detail`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) kind: &'static str,
    pub(super) detail: Cow<'static, str>,
}

impl Reply {
    pub(super) const OK: Self = Self::Word("OK");

    pub(super) fn text(text: impl Into<String>) -> Self {
        Self::Text(Blob::from(text.into().into_bytes()))
    }

    pub(super) fn number(number: impl TryInto<i64>) -> Self {
        Self::Number(number.try_into().unwrap_or(i64::MAX))
    }

    /// The corresponding HTTP status, for metrics.
    pub(super) fn status(&self) -> u16 {
        let Self::Error(failure) = self else { return 200 };
        match failure.kind {
            "NOAUTH" | "WRONGPASS" => 401,
            "NOPERM" => 403,
            "UNAVAILABLE" | "UNKNOWN" => 503,
            "OOM" => 507,
            _ => 400,
        }
    }

    /// Its memory, as if it shared none.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Text(text) => text.len(),
                Self::Status(text) => text.len(),
                Self::Error(failure) => failure.detail.len(),
                Self::List(items) | Self::Set(items) => items.iter().map(Self::bytes).sum(),
                Self::Map(pairs) => pairs.iter().map(|(name, value)| name.bytes() + value.bytes()).sum(),
                Self::Word(_) | Self::Number(_) | Self::Null | Self::NullList => 0,
            }
    }

    /// Static text.
    pub(super) const fn fixed(text: &'static str) -> Self {
        Self::Text(Blob::from_static(text.as_bytes()))
    }
}

impl From<Failure> for Reply {
    fn from(failure: Failure) -> Self {
        Self::Error(failure)
    }
}

impl From<Result<Self, Failure>> for Reply {
    fn from(result: Result<Self, Failure>) -> Self {
        result.unwrap_or_else(Self::Error)
    }
}

impl Failure {
    pub(super) fn new(kind: &'static str, detail: impl Into<Cow<'static, str>>) -> Self {
        Self { kind, detail: detail.into() }
    }

    /// A mistake in the command.
    pub(super) fn wrong(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new("ERR", detail)
    }

    /// The error of a read or of a command that never began: nothing has changed.
    pub(super) fn unread(error: api::Error) -> Self {
        match error {
            api::Error::OutcomeUnknown(detail) => Self::new("UNAVAILABLE", detail),
            error => error.into(),
        }
    }

    /// Libraries compare this text.
    pub(super) fn arguments(command: &str) -> Self {
        Self::wrong(format!("wrong number of arguments for '{command}' command"))
    }
}

impl From<api::Error> for Failure {
    fn from(error: api::Error) -> Self {
        let kind = match &error {
            error if error.outcome() == Outcome::Unknown => "UNKNOWN",
            api::Error::MemoryFull { .. } => "OOM",
            error if error.retry() == api::Retry::Safe => "UNAVAILABLE",
            _ => "ERR",
        };
        Self::new(kind, error.to_string())
    }
}

/// Serialized answers, and how much of them has been sent.
#[derive(Debug, Default)]
pub(super) struct Output {
    bytes: Vec<u8>,
    /// How many of `bytes` have been sent.
    gone: usize,
    /// Large values that are still to be sent, each with its position in `bytes`. The first may be partly sent.
    large: VecDeque<(usize, Bytes)>,
    large_bytes: usize,
}

impl Output {
    /// The number of bytes in memory.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() + self.large_bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The next bytes to be sent; empty at the end.
    pub(super) fn next(&self) -> &[u8] {
        match self.large.front() {
            Some((at, value)) if *at == self.gone => value,
            Some((at, _)) => &self.bytes[self.gone..*at],
            None => &self.bytes[self.gone..],
        }
    }

    /// Marks the next `count` bytes as sent.
    pub(super) fn advance(&mut self, count: usize) {
        match self.large.front_mut() {
            Some((at, value)) if *at == self.gone => {
                self.large_bytes -= count;
                value.advance(count);
                if value.is_empty() {
                    self.large.pop_front();
                }
            }
            _ => self.gone += count,
        }
    }

    /// Removes the answers and frees most of the memory.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(LARGE_BYTES_MIN);
        self.gone = 0;
        self.large.clear();
        self.large_bytes = 0;
    }

    /// Begins a list. The caller writes its items.
    pub(super) fn begin_list(&mut self, count: usize) {
        self.head(b'*', count as i64);
    }

    pub(super) fn write(&mut self, protocol: Protocol, reply: &Reply) {
        let is_new = protocol == Protocol::Resp3;
        match reply {
            Reply::Word(word) => self.line(b'+', word.as_bytes()),
            Reply::Status(text) => self.line(b'+', text.replace(['\r', '\n'], " ").as_bytes()),
            Reply::Number(number) => self.head(b':', *number),
            Reply::Text(text) => self.text(text),
            Reply::Null | Reply::NullList if is_new => self.bytes.extend_from_slice(b"_\r\n"),
            Reply::Null => self.bytes.extend_from_slice(b"$-1\r\n"),
            Reply::NullList => self.bytes.extend_from_slice(b"*-1\r\n"),
            Reply::List(items) => {
                self.begin_list(items.len());
                items.iter().for_each(|item| self.write(protocol, item));
            }
            Reply::Set(items) => {
                self.head(if is_new { b'~' } else { b'*' }, items.len() as i64);
                items.iter().for_each(|item| self.write(protocol, item));
            }
            Reply::Map(pairs) => {
                let (kind, count) = if is_new { (b'%', pairs.len()) } else { (b'*', 2 * pairs.len()) };
                self.head(kind, count as i64);
                for (name, value) in pairs {
                    self.write(protocol, name);
                    self.write(protocol, value);
                }
            }
            Reply::Error(failure) => {
                // A line break would end the answer.
                let text = format!("{} {}", failure.kind, failure.detail).replace(['\r', '\n'], " ");
                self.line(b'-', text.trim_start().as_bytes());
            }
        }
    }

    fn head(&mut self, kind: u8, number: i64) {
        self.bytes.push(kind);
        write!(self.bytes, "{number}\r\n").expect("a vector takes everything");
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.bytes.push(kind);
        self.bytes.extend_from_slice(text);
        self.bytes.extend_from_slice(b"\r\n");
    }

    fn text(&mut self, text: &Blob) {
        self.head(b'$', text.len() as i64);
        if text.len() < LARGE_BYTES_MIN {
            self.bytes.extend_from_slice(text);
        } else {
            self.large.push_back((self.bytes.len(), text.0.clone()));
            self.large_bytes += text.len();
        }
        self.bytes.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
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
        let failure = Failure::wrong("no command 'a\r\n+OK\r\n'");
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

    #[test]
    fn no_failure_of_the_store_makes_a_library_send_a_command_again() {
        let kind = |error: api::Error| Failure::from(error).kind;
        assert_eq!(kind(api::Error::OutcomeUnknown(String::new())), "UNKNOWN");
        assert_eq!(kind(api::Error::MemoryFull { bytes_max: 1 }), "OOM");
        for error in [api::Error::NoQuorum, api::Error::Busy, api::Error::DeadlineBefore] {
            assert_eq!(kind(error(String::new())), "UNAVAILABLE");
        }
        assert_eq!(kind(api::Error::ValueTooLarge { bytes: 2, bytes_max: 1 }), "ERR");
    }
}
