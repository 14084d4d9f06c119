//! Writes to stdout and stderr.

use std::borrow::Cow;
use std::fs::{File, Metadata, Permissions};
use std::io::{self, BufWriter, Stdout, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use super::Failure;

/// The warning for listings that were read without a quorum.
pub(super) const SURVIVORS: &str =
    "there is no quorum: this is what the surviving copies have, and newer values may be missing";

/// Makes stdout private to its owner if it is a file, because it is about to get a secret or data. A shell makes the file of
/// `> FILE` readable by all users.
pub fn keep_stdout_private() {
    let Ok(file) = io::stdout().as_fd().try_clone_to_owned().map(File::from) else { return };
    let Some(mode) = file.metadata().ok().filter(Metadata::is_file).map(|metadata| metadata.mode()) else { return };
    if mode & 0o077 != 0 && file.set_permissions(Permissions::from_mode(mode & 0o700)).is_err() && mode & 0o004 != 0 {
        note("all users of this machine can read the file of stdout; `chmod 600` changes that");
    }
}

/// Buffered stdout. If it is closed, the command ends quietly.
pub struct Output {
    writer: BufWriter<Stdout>,
}

impl Default for Output {
    fn default() -> Self {
        Self::new()
    }
}

impl Output {
    /// An output with an empty buffer.
    #[must_use]
    pub fn new() -> Self {
        Self { writer: BufWriter::new(io::stdout()) }
    }

    /// Writes bytes as they are.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.writer.write_all(bytes).map_err(|error| Failure::of_stdout(&error))
    }

    /// Writes one line.
    pub fn line(&mut self, line: impl AsRef<[u8]>) -> Result<(), Failure> {
        self.bytes(line.as_ref())?;
        self.bytes(b"\n")
    }

    /// Writes what is buffered. Every command must call this at its end, because an error in a destructor would be
    /// lost.
    pub fn flush(&mut self) -> Result<(), Failure> {
        self.writer.flush().map_err(|error| Failure::of_stdout(&error))
    }
}

/// Writes one line to stderr. It is no failure if that doesn't work.
pub fn note(message: &str) {
    let _ = writeln!(io::stderr().lock(), "jumpgate: {message}");
}

/// Escapes control characters, which could steer a terminal or break a line in two.
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.chars().any(char::is_control) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

/// A value for people: the text, or the size if it isn't text.
pub(super) fn value_for_people(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => printable(text).into_owned(),
        Err(_) => format!("<{} bytes>", bytes.len()),
    }
}

/// A message on one line: line breaks become spaces, and other control characters are escaped.
pub fn one_line(message: &str) -> String {
    let joined: Vec<&str> = message.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    printable(&joined.join(" ")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_never_come_out_as_they_are() {
        assert_eq!(printable("ключ with spaces"), "ключ with spaces");
        assert_eq!(printable("a\u{1b}[2Jb\nc"), "a\\u{1b}[2Jb\\nc");
        assert_eq!(value_for_people(b"tab\there"), "tab\\there");
        assert_eq!(value_for_people(&[0xff, 0xfe]), "<2 bytes>");
    }

    #[test]
    fn a_message_is_one_line() {
        assert_eq!(one_line("first\n  second\r\n\nthird\u{7}"), "first second third\\u{7}");
    }
}
