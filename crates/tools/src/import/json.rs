//! Finds the records in JSON: one on each line, or indented, alone or in a list.
//!
//! A record is an object at the top or in a list. Only its braces and strings are followed here, so that a bad record costs
//! no other one, and a list of any length needs the memory of one record. `record` parses what is found.

use std::collections::BTreeSet;
use std::io::{self, BufRead};

use super::lines::{Input, LINE_BYTES_MAX};
use super::record::{Fields, Flaw, Record, Values};

/// Whether text that begins like this is JSON. The first key of a table may begin with a `{tag}`.
pub(super) fn begins(text: &[u8]) -> bool {
    let Some((first, rest)) = text.trim_ascii_start().split_first() else { return false };
    matches!(
        (first, rest.trim_ascii_start().first()),
        (b'{', None | Some(b'"' | b'}' | b'\'')) | (b'[', None | Some(b'{' | b'[' | b']' | b'"' | b'0'..=b'9'))
    )
}

/// Checks that `text` can be read without `--values`. Other bad records are named when the import reaches them.
///
/// # Errors
/// The line that shows otherwise, and the message.
pub(super) fn check_values(mut text: impl BufRead) -> Result<(), (u64, String)> {
    let mut scanner = Scanner::new(None);
    loop {
        match scanner.next_record(&mut text) {
            Ok(None) => return Ok(()),
            Ok(Some((line, Err(Flaw::NoExport(reason))))) => return Err((line, reason)),
            Ok(Some(_)) => {}
            Err(error) => return Err((scanner.line, format!("cannot be read: {error}"))),
        }
    }
}

/// Reads all records.
pub(super) fn read(input: &mut Input) {
    let mut scanner = Scanner::new(input.values);
    let mut left_out = BTreeSet::new();
    loop {
        let (line, fields) = match scanner.next_record(input) {
            Ok(Some(found)) => found,
            Ok(None) => break,
            Err(error) => return input.push_unreadable(scanner.line, &error),
        };
        match fields {
            Ok(fields) => {
                for name in fields.left_out().filter(|name| left_out.insert(*name)) {
                    input.push_note(line, format!("{name:?} is left out of all records: a key has no place for it"));
                }
                // Without the option, only the lines of exports come here with `value`.
                input.push(line, Record::of(fields, input.values.unwrap_or(Values::Base64), input.database));
            }
            Err(Flaw::Bad(reason)) => input.push(line, Err(reason)),
            Err(Flaw::NoExport(reason)) => return input.push_failure(line, reason),
        }
    }
    if scanner.is_in_list {
        input.push(scanner.line, Err("the list has no closing `]`: it is cut off".to_owned()));
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Place {
    #[default]
    Between,
    Object,
    Text,
    /// After a backslash in a string.
    Escape,
    /// After the last brace. What follows on the line may still show that the record is bad.
    Closed,
    /// In something that is no record, up to the end of its line.
    Bad,
}

/// A record or what is wrong with it, and the line where it begins.
type Found = (u64, Result<Fields, Flaw>);

#[derive(Default)]
struct Scanner {
    values: Option<Values>,
    place: Place,
    line: u64,
    first_line: u64,
    depth: u64,
    /// The lists that are open inside the record.
    lists: u64,
    is_line_start: bool,
    /// The record has begun its line, outside of a list.
    begins_line: bool,
    /// After a `[` that isn't closed. A bad record may hide the `]`, so it ends the list.
    is_in_list: bool,
    /// The last byte outside of strings that is no space.
    last: u8,
    /// The record so far, cut after one byte too many.
    record: Vec<u8>,
}

impl Scanner {
    fn new(values: Option<Values>) -> Self {
        Self { values, line: 1, is_line_start: true, ..Self::default() }
    }

    fn next_record(&mut self, text: &mut impl BufRead) -> io::Result<Option<Found>> {
        loop {
            let buffer = text.fill_buf()?;
            if buffer.is_empty() {
                return Ok((self.place != Place::Between).then(|| self.end_record(true)));
            }
            let (taken, found) = self.handle_bytes(buffer);
            text.consume(taken);
            if found.is_some() {
                return Ok(found);
            }
        }
    }

    /// Takes bytes up to the end of a record. Returns how many.
    fn handle_bytes(&mut self, bytes: &[u8]) -> (usize, Option<Found>) {
        let mut start = 0;
        for (at, &byte) in bytes.iter().enumerate() {
            if self.place == Place::Between {
                (start, self.first_line) = (at, self.line);
                self.begins_line = self.is_line_start && !self.is_in_list;
            }
            let Some(next) = self.next_place(byte) else {
                self.keep(&bytes[start..at]);
                return (at, Some(self.end_record(byte == b'\n')));
            };
            self.place = next;
            self.is_line_start = byte == b'\n';
            self.line += u64::from(self.is_line_start);
        }
        if self.place != Place::Between {
            self.keep(&bytes[start..]);
        }
        (bytes.len(), None)
    }

    /// The place after `byte`; `None` if the record has ended before it.
    fn next_place(&mut self, byte: u8) -> Option<Place> {
        let next = match (self.place, byte) {
            // No string has a line break, so the record is bad and the next line may have a good one.
            (Place::Text | Place::Escape | Place::Bad | Place::Closed, b'\n') => return None,
            (Place::Text, b'\\') => return Some(Place::Escape),
            (Place::Text, b'"') => Place::Object,
            (Place::Text | Place::Escape, _) => return Some(Place::Text),
            (place, b' ' | b'\t' | b'\r' | b'\n') => return Some(place),
            (Place::Between, b'[' | b']') => {
                self.is_in_list = byte == b'[';
                Place::Between
            }
            (Place::Between, b',') => Place::Between,
            (Place::Closed, b'{' | b'[' | b']' | b',') => return None,
            // In a record, an object is a field's value or a member in a list, and no member begins a line. This one is the next
            // record after one that was cut off.
            (Place::Object, b'{') if self.last != b':' && (self.lists == 0 || self.is_line_start) => return None,
            (Place::Object, b'[' | b']') => {
                self.lists = if byte == b'[' { self.lists + 1 } else { self.lists.saturating_sub(1) };
                Place::Object
            }
            (Place::Between | Place::Object, b'{') => {
                self.depth += 1;
                Place::Object
            }
            (Place::Object, b'}') => {
                self.depth -= 1;
                if self.depth == 0 { Place::Closed } else { Place::Object }
            }
            (Place::Object, b'"') => Place::Text,
            (Place::Object, _) => Place::Object,
            (Place::Between | Place::Closed | Place::Bad, _) => Place::Bad,
        };
        self.last = byte;
        Some(next)
    }

    fn keep(&mut self, bytes: &[u8]) {
        let room = LINE_BYTES_MAX + 1 - self.record.len();
        self.record.extend_from_slice(&bytes[..bytes.len().min(room)]);
    }

    fn end_record(&mut self, ends_line: bool) -> Found {
        let record = if self.record.len() > LINE_BYTES_MAX {
            Err(Flaw::Bad(format!("it is longer than any record ({LINE_BYTES_MAX} bytes)")))
        } else {
            Fields::parse(&self.record, self.begins_line && ends_line, self.values)
        };
        self.record.clear();
        self.is_in_list &= record.is_ok();
        (self.place, self.depth, self.lists) = (Place::Between, 0, 0);
        (self.first_line, record)
    }
}

#[cfg(test)]
mod tests {
    use super::super::lines::testing::found;
    use super::*;

    #[test]
    fn records_are_found_however_they_are_laid_out() {
        let (a, b) = (r#"{"key":"a","text":"}\"{\\"}"#, r#"{"key":"b","headers":{"content-language":"de"},"text":""}"#);
        for (text, lines) in [
            (format!("{a}\n{b}"), [1, 2]),
            (format!("\r\n{a},\r\n\r\n{b},\r\n"), [2, 4]),
            (format!("[{a},{b}]"), [1, 1]),
            (format!("[\n{a}\n,{b}]\n"), [2, 3]),
            (format!("{a}\n{b}").replace("\":", "\":\n  "), [1, 4]),
        ] {
            assert_eq!(found(&text), [format!("{}: a=}}\"{{\\", lines[0]), format!("{}: b=", lines[1])], "{text}");
        }
    }

    #[test]
    fn the_record_of_an_export_has_a_line_of_its_own() {
        let line = r#"{"key":"a","value":"b25l"}"#;
        assert_eq!(found(&format!("{line}\r\n\n{line}")), ["1: a=one", "3: a=one"]);
        for text in ["[#]", "[\n#\n]\n", "#,\n", "##\n", "  #\n", "#\n[#]"] {
            let found = found(&text.replace('#', line));
            assert!(found.len() == 1 && found[0].contains("--values"), "{text}: {found:?}");
        }
    }

    #[test]
    fn a_list_that_ends_between_two_records_is_cut_off() {
        for end in ["", ",", ",  "] {
            let found = found(&format!(r#"[{{"key":"a","text":"1"}}{end}"#));
            assert_eq!(found, ["1: a=1", "1! the list has no closing `]`: it is cut off"]);
        }
    }

    #[test]
    fn a_bad_record_costs_no_other_one() {
        let long = format!(r#"{{"key":"a","text":"{}"}}"#, "x".repeat(LINE_BYTES_MAX));
        let cut = r#"{"key":"a","type":"set","members":[{"text":""},"#;
        let bad = [cut, r#"{"key":"a","#, r#"{"key":"a"#, r#"{"key":"a","text":"x"}y"}"#, "exported, all", "}", &long];
        for line in bad {
            let found = found(&format!("{line}\n{{\"key\":\"b\",\"text\":\"2\"}}\n"));
            assert!(found.len() == 2 && found[0].starts_with("1! ") && found[1] == "2: b=2", "{found:?}");
        }
        assert_eq!(found("[\n{\n\"key\": \"a\",\n"), ["2! not a record: it is cut off"]);
    }
}
