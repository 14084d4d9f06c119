//! Lines of the control connection: parses commands and paths, formats replies.

use jumpgate_types::api::{self, Retry};

use crate::files::{FileError, TreePath};
use crate::pool::Refusal;

/// The first byte of Telnet commands (RFC 854), which some clients send before ABOR. UTF-8 never has this byte.
const TELNET: u8 = 0xff;
/// The first Telnet command.
const TELNET_COMMANDS: u8 = 0xf0;

/// Splits a line into the verb, in capitals, and its argument.
pub(super) fn parse(mut line: &[u8]) -> Result<(String, &str), Reply> {
    while let [TELNET, TELNET_COMMANDS..=TELNET, rest @ ..] = line {
        line = rest;
    }
    let line = std::str::from_utf8(line.strip_suffix(b"\r").unwrap_or(line));
    let line = line.map_err(|_| Reply::new(501, "the line is not UTF-8"))?;
    let (verb, argument) = line.split_once(' ').unwrap_or((line, ""));
    Ok((verb.to_ascii_uppercase(), argument))
}

/// Resolves `argument` in the folder `current`, with `.` and `..`. Nothing is above the root.
pub(super) fn resolve(current: &str, argument: &str, key_bytes_max: usize) -> Result<TreePath, FileError> {
    let above = if argument.starts_with('/') { "" } else { current };
    let mut parts: Vec<&str> = Vec::new();
    for part in above.split('/').chain(argument.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    Ok(TreePath::new(parts.join("/").as_bytes(), key_bytes_max)?)
}

/// The absolute path for replies.
pub(super) fn absolute(path: &str) -> String {
    format!("/{}", path.trim_end_matches('/'))
}

/// The absolute path in quotes, as RFC 959 requires for some replies (appendix II).
pub(super) fn quoted(path: &str) -> String {
    format!("\"{}\"", absolute(path).replace('"', "\"\""))
}

/// A reply of one or more lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Reply {
    pub(super) code: u16,
    text: String,
}

impl Reply {
    pub(super) fn new(code: u16, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    /// The reply as it is sent. No text in it can be mistaken for another reply, because only the last line begins
    /// with the code and a space.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let lines: Vec<String> = self.text.split('\n').map(|line| line.replace(char::is_control, "?")).collect();
        let line = |(nth, line)| match nth {
            _ if nth + 1 == lines.len() => format!("{} {line}\r\n", self.code),
            0 => format!("{}-{line}\r\n", self.code),
            _ => format!(" {line}\r\n"),
        };
        lines.iter().enumerate().map(line).collect::<String>().into_bytes()
    }
}

/// 4xx: the same command may succeed in a moment. 5xx: it won't.
impl From<Refusal> for Reply {
    fn from(refusal: Refusal) -> Self {
        FileError::Store(refusal.into()).into()
    }
}

impl From<FileError> for Reply {
    fn from(error: FileError) -> Self {
        let code = match &error {
            FileError::Path(_) => 553,
            FileError::TooLarge(_)
            | FileError::Store(api::Error::MemoryFull { .. } | api::Error::ValueTooLarge { .. }) => 552,
            FileError::Busy | FileError::Changed => 450,
            FileError::Unexpected => 451,
            FileError::Store(error) => match error.retry() {
                Retry::Never => 550,
                Retry::Safe => 450,
                Retry::IfIdempotent => 451,
            },
            _ => 550,
        };
        Self::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_verb_and_the_rest_as_it_is() {
        let parts = |line: &'static [u8]| parse(line).map_err(|refused| refused.code);
        assert_eq!(parts(b"retr a b \r"), Ok(("RETR".to_owned(), "a b ")));
        assert_eq!(parts(b"PASS  x"), Ok(("PASS".to_owned(), " x")));
        assert_eq!(parts(b"\xff\xf4\xff\xf2ABOR\r"), Ok(("ABOR".to_owned(), "")));
        assert_eq!((parts(b""), parts(b"STOR a\xffb")), (Ok((String::new(), "")), Err(501)));
    }

    #[test]
    fn paths_are_walked_and_nothing_is_above_the_root() {
        let from_x = |path: &str| resolve("x/", path, 1024).map_err(|error| Reply::from(error).code);
        let paths = ["/", "/a/./b//c", "a/b/", "../../etc/passwd", "a/b/../../..", "~"];
        let found = paths.map(|path| from_x(path).map(|path| absolute(path.folder().as_str())).expect("a path"));
        assert_eq!(found, ["/", "/a/b/c", "/x/a/b", "/etc/passwd", "/", "/x/~"]);
        assert_eq!(["a\u{1}b", "a\u{7f}", &"k".repeat(1024)].map(from_x), [Err(553), Err(553), Err(553)]);
    }

    #[test]
    fn text_of_a_reply_cannot_forge_another_reply() {
        let sent = |text| String::from_utf8(Reply::new(550, text).to_bytes()).expect("text");
        assert_eq!(sent("a\r230 b"), "550 a?230 b\r\n");
        assert_eq!(sent("a\n230 b"), "550-a\r\n550 230 b\r\n");
        assert_eq!(sent("a\n230 b\n\r\nc"), "550-a\r\n 230 b\r\n ?\r\n550 c\r\n");
    }

    #[test]
    fn transient_errors_are_4xx_and_permanent_errors_5xx() {
        let code = |error| Reply::from(error).code;
        let of_store = |error| code(FileError::Store(error));
        assert_eq!([FileError::NotFound, FileError::NotEmpty, FileError::Busy].map(code), [550, 550, 450]);
        assert_eq!(code(FileError::TooLarge(String::new())), 552);
        let may_go_well = [api::Error::NoQuorum, api::Error::Busy, api::Error::DeadlineBefore];
        assert_eq!(may_go_well.map(|error| of_store(error("x".into()))), [450; 3]);
        assert_eq!(of_store(api::Error::OutcomeUnknown("x".into())), 451);
        assert_eq!(of_store(api::Error::MemoryFull { bytes_max: 1 }), 552);
        assert_eq!(of_store(api::Error::PartitionLost(jumpgate_types::base::PartitionId(1))), 550);
    }
}
