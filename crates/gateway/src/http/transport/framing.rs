//! Refuses HTTP/1.1 framing that two parsers could read differently.
//!
//! Request smuggling uses such messages. The parser behind this scanner accepts some of them, as the standard allows:
//! a bare line feed as the end of a line, and Transfer-Encoding beside Content-Length. A gateway behind a proxy must
//! not. The scanner follows requests and stops the stream at:
//!
//! - a header line that ends with a bare line feed;
//! - Content-Length and Transfer-Encoding together, or one of them twice;
//! - an empty Transfer-Encoding, or a Content-Length that isn't plain digits;
//! - a chunk with inexact framing.
//!
//! A single transfer coding other than `chunked` is unambiguous but unsupported (501).
//!
//! The scanner allocates only for lines that are split over two reads, and skips bodies. HTTP/2 has its own lengths;
//! the scanner recognizes its preface and ignores the rest.

/// Follows the requests on one connection.
#[derive(Debug)]
pub(crate) struct Scanner {
    state: State,
    /// The beginning of an incomplete line.
    partial: Vec<u8>,
    line_bytes_max: usize,
    /// What the current headers say about the body.
    framing: Framing,
    /// The size of the current request line and headers so far, and the largest that there was.
    head_bytes: usize,
    head_bytes_peak: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Before a request line. `first` on a new connection, where HTTP/2 may begin.
    Start { first: bool },
    /// Between a request line and the blank line.
    Headers,
    /// The remaining bytes of a body.
    Body(u64),
    /// Before a chunk's size.
    ChunkSize,
    /// The remaining bytes of a chunk, with the line end after it.
    Chunk(u64),
    /// After the last chunk.
    Trailers,
    /// No longer HTTP/1.1.
    Through,
}

#[derive(Clone, Copy, Debug, Default)]
struct Framing {
    length: Option<u64>,
    chunked: bool,
}

/// The stream is ambiguous.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Ambiguous {
    /// The number of new bytes before the offending line; 0 if that line began earlier.
    pub(crate) clean_bytes: usize,
    /// The line has an unsupported transfer coding, but isn't ambiguous. The whole line comes after the clean bytes.
    pub(crate) is_unsupported_coding: bool,
}

/// Why a line is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Ambiguous,
    Coding,
}

/// The position of a connection within its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Between two requests.
    Idle,
    /// Within the headers.
    Head,
    /// Within a body, or in another protocol.
    Beyond,
}

impl Scanner {
    /// A scanner with a maximum line length.
    pub(crate) const fn new(line_bytes_max: usize) -> Self {
        let framing = Framing { length: None, chunked: false };
        Self {
            state: State::Start { first: true },
            partial: Vec::new(),
            line_bytes_max,
            framing,
            head_bytes: 0,
            head_bytes_peak: 0,
        }
    }

    /// The size of the longest request line with its headers, complete or not.
    pub(crate) const fn longest_head(&self) -> usize {
        self.head_bytes_peak
    }

    /// Whether the connection has begun with the preface of HTTP/2.
    pub(crate) fn is_http2(&self) -> bool {
        self.state == State::Through
    }

    /// The position after the scanned bytes.
    pub(crate) fn phase(&self) -> Phase {
        match self.state {
            State::Start { .. } if self.partial.is_empty() => Phase::Idle,
            State::Start { .. } | State::Headers => Phase::Head,
            _ => Phase::Beyond,
        }
    }

    /// Scans the next bytes.
    ///
    /// # Errors
    /// If they are ambiguous. The stream must end there.
    pub(crate) fn observe(&mut self, bytes: &[u8]) -> Result<(), Ambiguous> {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            at += match self.state {
                State::Through => rest.len(),
                State::Body(left) => {
                    let taken = take(left, rest.len());
                    self.state = if taken as u64 == left {
                        State::Start { first: false }
                    } else {
                        State::Body(left - taken as u64)
                    };
                    taken
                }
                State::Chunk(left) if left > 2 => {
                    let taken = take(left - 2, rest.len());
                    self.state = State::Chunk(left - taken as u64);
                    taken
                }
                _ => {
                    let is_whole = self.partial.is_empty();
                    let fault = |fault| Ambiguous {
                        clean_bytes: at,
                        is_unsupported_coding: is_whole && fault == Fault::Coding,
                    };
                    let taken = self.take_line(rest).map_err(fault)?;
                    self.head_bytes_peak = self.head_bytes_peak.max(self.head_bytes + taken);
                    self.head_bytes = if self.phase() == Phase::Head { self.head_bytes + taken } else { 0 };
                    taken
                }
            };
        }
        Ok(())
    }

    /// Takes one line or a part of it, and returns the number of bytes.
    fn take_line(&mut self, rest: &[u8]) -> Result<usize, Fault> {
        let end = memchr::memchr(b'\n', rest);
        // The limit must not depend on how the stream is split into reads.
        if self.partial.len() + end.unwrap_or(rest.len()) > self.line_bytes_max {
            return Err(Fault::Ambiguous);
        }
        let Some(end) = end else {
            self.partial.extend_from_slice(rest);
            return Ok(rest.len());
        };
        let taken = end + 1;
        if self.partial.is_empty() {
            self.on_line(&rest[..end])?;
        } else {
            let mut line = std::mem::take(&mut self.partial);
            line.extend_from_slice(&rest[..end]);
            self.on_line(&line)?;
        }
        Ok(taken)
    }

    /// Processes one line without its line feed.
    fn on_line(&mut self, line: &[u8]) -> Result<(), Fault> {
        let line = line.strip_suffix(b"\r").ok_or(Fault::Ambiguous)?;
        self.state = match self.state {
            State::Start { first: true } if line == b"PRI * HTTP/2.0" => State::Through,
            // Blank lines before a request are valid (RFC 9112, section 2.2).
            State::Start { .. } if line.is_empty() => State::Start { first: false },
            State::Start { .. } => {
                self.framing = Framing::default();
                State::Headers
            }
            State::Headers if line.is_empty() => match self.framing {
                Framing { chunked: true, .. } => State::ChunkSize,
                Framing { length: Some(length @ 1..), .. } => State::Body(length),
                _ => State::Start { first: false },
            },
            State::Headers => {
                self.framing.on_header(line)?;
                State::Headers
            }
            State::ChunkSize => {
                match chunk_bytes(line).and_then(|bytes| bytes.checked_add(2)).ok_or(Fault::Ambiguous)? {
                    2 => State::Trailers,
                    bytes => State::Chunk(bytes),
                }
            }
            State::Chunk(_) if line.is_empty() => State::ChunkSize,
            State::Trailers if line.is_empty() => State::Start { first: false },
            State::Trailers => State::Trailers,
            State::Chunk(_) | State::Body(_) | State::Through => return Err(Fault::Ambiguous),
        };
        Ok(())
    }
}

impl Framing {
    /// Processes one header line. Fails if it makes the body's length ambiguous or unknown.
    fn on_header(&mut self, line: &[u8]) -> Result<(), Fault> {
        // A quick filter: only two headers matter.
        if !matches!(line.first(), Some(b'c' | b'C' | b't' | b'T')) {
            return Ok(());
        }
        let Some(colon) = line.iter().position(|&byte| byte == b':') else {
            return Ok(());
        };
        let (name, value) = (line[..colon].trim_ascii_end(), line[colon + 1..].trim_ascii());
        if name.eq_ignore_ascii_case(b"content-length") {
            if self.length.is_some() || self.chunked || !value.iter().all(u8::is_ascii_digit) {
                return Err(Fault::Ambiguous);
            }
            let length = std::str::from_utf8(value).ok().and_then(|value| value.parse().ok());
            self.length = Some(length.ok_or(Fault::Ambiguous)?);
        } else if name.eq_ignore_ascii_case(b"transfer-encoding") {
            if self.length.is_some() || self.chunked || value.is_empty() {
                return Err(Fault::Ambiguous);
            }
            if !value.eq_ignore_ascii_case(b"chunked") {
                return Err(Fault::Coding);
            }
            self.chunked = true;
        }
        Ok(())
    }
}

/// The smaller of both.
fn take(left: u64, available: usize) -> usize {
    usize::try_from(left).unwrap_or(usize::MAX).min(available)
}

/// The size in a chunk's first line, without extensions.
fn chunk_bytes(line: &[u8]) -> Option<u64> {
    let digits = line.split(|&byte| byte == b';').next().unwrap_or_default().trim_ascii_end();
    let is_size = (1..=15).contains(&digits.len()) && digits.iter().all(u8::is_ascii_hexdigit);
    is_size.then(|| std::str::from_utf8(digits).ok().and_then(|digits| u64::from_str_radix(digits, 16).ok()))?
}

/// Whether a stream in pieces of `piece_bytes` passes the check in front of the parser.
#[cfg(fuzzing)]
#[must_use]
pub fn is_unambiguous(stream: &[u8], piece_bytes: usize) -> bool {
    let mut scanner = Scanner::new(1024);
    stream.chunks(piece_bytes).all(|piece| scanner.observe(piece).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scans `stream` whole and split at every position; the results must agree. Returns the final phase, or `None`
    /// if the stream is ambiguous.
    fn scan(stream: &str) -> Option<Phase> {
        let whole = {
            let mut scanner = Scanner::new(1000);
            scanner.observe(stream.as_bytes()).ok().map(|()| scanner.phase())
        };
        for cut in 1..stream.len() {
            let mut scanner = Scanner::new(1000);
            let (one, two) = stream.as_bytes().split_at(cut);
            let in_two = scanner.observe(one).and_then(|()| scanner.observe(two)).ok().map(|()| scanner.phase());
            assert_eq!(in_two, whole, "{stream:?} cut at {cut}");
        }
        whole
    }

    #[test]
    fn plain_requests_pass_in_any_pieces() {
        let get = "GET /v1/kv/a HTTP/1.1\r\nHost: x\r\nCookie: a\r\nTE: y\r\n\r\n";
        let put = "PUT /a HTTP/1.1\r\nContent-Length: 5\r\n\r\na\nb\n\n";
        let chunked = "PUT /a HTTP/1.1\r\nTransfer-Encoding: Chunked\r\n\r\n3;x=y\r\na\nb\r\nA\r\n0123456789\r\n0\r\nT: u\r\n\r\n";
        assert_eq!(scan(get), Some(Phase::Idle));
        assert_eq!(scan(&format!("\r\n{get}{put}{chunked}{get}")), Some(Phase::Idle));
        assert_eq!(scan("GET /v1/kv/a HTTP/1.1\r\nHo"), Some(Phase::Head));
        assert_eq!(scan("GET /v"), Some(Phase::Head));
        assert_eq!(scan("PUT /a HTTP/1.1\r\nContent-Length: 5\r\n\r\na\n"), Some(Phase::Beyond));
        assert_eq!(scan("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\n\n\n"), Some(Phase::Beyond));
    }

    #[test]
    fn ambiguous_framing_is_stopped() {
        let heads = [
            "GET / HTTP/1.1\nHost: x\r\n",
            "GET / HTTP/1.1\r\nHost: x\n",
            "GET / HTTP/1.1\r\nHost: x\r\n\n",
            "PUT / HTTP/1.1\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n",
            "PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\ncontent-length: 5\r\n",
            "PUT / HTTP/1.1\r\nContent-Length: 5\r\nContent-Length: 5\r\n",
            "PUT / HTTP/1.1\r\nContent-Length: 5, 5\r\n",
            "PUT / HTTP/1.1\r\nContent-Length: +5\r\n",
            "PUT / HTTP/1.1\r\nContent-Length: 0x5\r\n",
            "PUT / HTTP/1.1\r\nContent-Length:\r\n",
            "PUT / HTTP/1.1\r\nContent-Length: 99999999999999999999999\r\n",
            "PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n",
            "PUT / HTTP/1.1\r\nTransfer-Encoding: xchunked\r\n",
            "PUT / HTTP/1.1\r\nTransfer-Encoding: gzip, chunked\r\n",
            "PUT / HTTP/1.1\r\nTransfer-Encoding: identity\r\n",
            "PUT / HTTP/1.1\r\nTransfer-Encoding : chunked\r\nContent-Length : 5\r\n",
            "GET /x HTTP/1.1\r\n\r\nPRI * HTTP/2.0\n",
            &format!("GET /{} HTTP/1.1\r\n", "x".repeat(1000)),
        ];
        for head in heads {
            assert_eq!(scan(head), None, "{head:?} was let through");
        }
        for chunks in ["3\r\nabcd\r\n", "3\nabc\r\n", "3\r\nabc\n", "-3\r\n", "\r\n", "0x3\r\n", "1111111111111111\r\n"]
        {
            let stream = format!("PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}");
            assert_eq!(scan(&stream), None, "{chunks:?} was let through");
        }
    }

    #[test]
    fn the_longest_head_counts_neither_bodies_nor_other_requests() {
        let head = "PUT /a HTTP/1.1\r\nContent-Length: 500\r\n\r\n";
        let stream = format!("{head}{}", "x".repeat(500)).repeat(3);
        for piece_bytes in [1, 24, 400, stream.len()] {
            let mut scanner = Scanner::new(1000);
            stream.as_bytes().chunks(piece_bytes).for_each(|piece| assert_eq!(scanner.observe(piece), Ok(())));
            assert_eq!(scanner.longest_head(), head.len());
        }
    }

    #[test]
    fn bytes_before_an_ambiguous_line_are_reported_as_clean() {
        let clean = "GET /a HTTP/1.1\r\n\r\nGET /b HTTP/1.1\r\n";
        let mut scanner = Scanner::new(1000);
        let seen = scanner.observe(format!("{clean}Host: x\nmore").as_bytes());
        assert_eq!(seen, Err(Ambiguous { clean_bytes: clean.len(), is_unsupported_coding: false }));
        let mut scanner = Scanner::new(10);
        assert_eq!(scanner.observe(b"0123456789"), Ok(()));
        assert_eq!(
            scanner.observe(b"0"),
            Err(Ambiguous { clean_bytes: 0, is_unsupported_coding: false }),
            "an endless line was kept"
        );
        let mut scanner = Scanner::new(1000);
        let clean = "PUT /a HTTP/1.1\r\n";
        let seen = scanner.observe(format!("{clean}Transfer-Encoding: gzip, chunked\r\n").as_bytes());
        assert_eq!(seen, Err(Ambiguous { clean_bytes: clean.len(), is_unsupported_coding: true }));
    }
}
