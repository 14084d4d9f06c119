//! `--db` and `--binary`: how commands name keys of databases and keys of any bytes, and how they print them.

use std::borrow::Cow;

use clap::Args;
use jumpgate_client::client::ClientError;
use jumpgate_types::api::{Database, Key, KeySpace, Scope};

use super::Failure;
use super::failure::is_unknown_scope;
use super::output::printable;

/// Which keys a command means.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct KeyOptions {
    /// Use this database, from 0 to 15, instead of the main key space
    #[arg(long, value_name = "N", value_parser = database)]
    pub db: Option<Database>,
    /// Write keys and prefixes with \xNN for any byte and \\ for a backslash. Without --db, a prefix then selects only the
    /// keys that aren't text
    #[arg(long)]
    pub binary: bool,
}

impl KeyOptions {
    pub(super) const fn scope(self) -> Scope {
        match self.db {
            Some(database) => Scope::Database(database),
            None if self.binary => Scope::Binary,
            None => Scope::Text,
        }
    }

    /// All scopes that a prefix means. The main key space has two.
    pub(super) fn scopes(self) -> Vec<Scope> {
        match self.scope() {
            Scope::Text => vec![Scope::Text, Scope::Binary],
            scope => vec![scope],
        }
    }

    /// Whether `error` only says that the cluster's level has no binary keys, which the user hasn't asked for.
    pub(super) fn is_without_keys(self, scope: Scope, error: &ClientError) -> bool {
        scope == Scope::Binary && !self.binary && is_unknown_scope(error)
    }

    /// The key that an argument names.
    pub(super) fn key(self, argument: &str) -> Result<Key, Failure> {
        self.scope().key(&self.bytes(argument)?).map_err(|error| Failure::Usage(error.to_string()))
    }

    /// The key that a [`typed_key`] names.
    pub(super) fn resolve(self, typed: &Key) -> Result<Key, Failure> {
        self.key(&String::from_utf8_lossy(typed.name()))
    }

    /// The bytes of a key or prefix in an argument.
    pub(super) fn bytes(self, argument: &str) -> Result<Vec<u8>, Failure> {
        if !self.binary {
            return Ok(argument.as_bytes().to_vec());
        }
        unescape(argument.as_bytes()).ok_or_else(|| {
            Failure::Usage(r"with --binary, a backslash begins \xNN with two hexadecimal digits, or \\".to_owned())
        })
    }

    /// A name for a pipe. Text stays as it is, unless `--binary` asks for the form that it reads.
    pub(super) fn plain(self, name: &[u8]) -> Cow<'_, str> {
        match std::str::from_utf8(name) {
            Ok(text) if !self.binary => Cow::Borrowed(text),
            _ => Cow::Owned(escape(name)),
        }
    }

    /// A name for people, which can't steer a terminal.
    pub(super) fn printable(self, name: &[u8]) -> String {
        if name.is_empty() { "\"\"".to_owned() } else { printable(&self.plain(name)).into_owned() }
    }
}

/// Parses a key argument before the options say what it means. The result is a [`Key`] because the arguments' fields
/// are public, and have had that type since 0.1.0. Text that only a database allows becomes a key of a database.
pub(super) fn typed_key(text: &str) -> Result<Key, String> {
    let in_database = || Key::in_space(KeySpace::Database(Database::default()), text.as_bytes());
    text.parse().or_else(|_| in_database()).map_err(|error| error.to_string())
}

/// Parses the number of a database.
pub(super) fn database(text: &str) -> Result<Database, String> {
    text.parse::<u8>().ok().and_then(Database::new).ok_or_else(|| "databases have the numbers 0 to 15".to_owned())
}

fn escape(name: &[u8]) -> String {
    let mut text = String::with_capacity(name.len());
    for &byte in name {
        match byte {
            b'\\' => text.push_str(r"\\"),
            b' '..=b'~' => text.push(char::from(byte)),
            _ => text.push_str(&format!(r"\x{byte:02x}")),
        }
    }
    text
}

/// Also reads the other escapes of messages and of redis-cli, so that their keys can be pasted.
fn unescape(mut rest: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let mut name = Vec::with_capacity(rest.len());
    loop {
        let byte;
        (byte, rest) = match rest {
            [] => return Some(name),
            [b'\\', b'x', high, low, rest @ ..] => ((digit(high)? << 4 | digit(low)?) as u8, rest),
            [b'\\', b'a', rest @ ..] => (0x07, rest),
            [b'\\', b'b', rest @ ..] => (0x08, rest),
            [b'\\', b'n', rest @ ..] => (b'\n', rest),
            [b'\\', b'r', rest @ ..] => (b'\r', rest),
            [b'\\', b't', rest @ ..] => (b'\t', rest),
            [b'\\', byte @ (b'\\' | b'"' | b'\''), rest @ ..] => (*byte, rest),
            [b'\\', ..] => return None,
            [byte, rest @ ..] => (*byte, rest),
        };
        name.push(byte);
    }
}

/// Checks that a name is read back as it was printed, and that reading any text ends.
#[cfg(any(test, fuzzing))]
pub(super) fn check_escapes(bytes: &[u8]) {
    let text = escape(bytes);
    assert!(text.bytes().all(|byte| matches!(byte, b' '..=b'~')), "{text:?}");
    assert_eq!(unescape(text.as_bytes()).as_deref(), Some(bytes));
    assert_eq!(unescape(bytes.escape_ascii().to_string().as_bytes()).as_deref(), Some(bytes));
    assert!(unescape(bytes).is_none_or(|name| name.len() <= bytes.len()));
}

/// A key space's name in messages.
pub(crate) fn space_name(space: KeySpace) -> String {
    space.database().map_or_else(|| "the main key space".to_owned(), |database| format!("database {database}"))
}

/// Whether a token reaches `space`, if it is limited to these `databases` or to none.
pub(crate) fn is_reached(databases: Option<&[u8]>, space: KeySpace) -> bool {
    databases.is_none_or(|numbers| space.database().is_some_and(|database| numbers.contains(&database.number())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_is_printed_safely_and_read_back() {
        check_escapes(&(0..=255).collect::<Vec<u8>>());
        check_escapes(br"\x41\\");
        assert_eq!(KeyOptions::default().printable(b"\xac\x1b[2J"), r"\xac\x1b[2J");
    }

    #[test]
    fn a_backslash_without_a_meaning_is_refused() {
        for text in [r"\", r"a\x4", r"\x4g", r"\x+1", r"\q"] {
            assert_eq!(unescape(text.as_bytes()), None, "{text}");
        }
    }
}
