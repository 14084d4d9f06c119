//! Reads CSV and TSV as spreadsheets save them: RFC 4180, with any delimiter and any line ends.
//!
//! The first rows decide the [`Layout`]. If they have no known header or are ambiguous, nothing is stored, and the user
//! is asked to give an option. A row with a cell too many, or with a quote out of place, is refused, because its value would be stored in
//! part.

use std::io::{self, Read};

use clap::Args;
use csv::{ByteRecord, ReaderBuilder};
use jumpgate_types::api::{Database, KeyError};

use super::lines::{Input, LINE_BYTES_MAX};
use super::record::{self, Fields, Record, Values};

/// The delimiters that are tried.
const DELIMITERS: [u8; 3] = [b'\t', b';', b','];
/// A header is looked for in so many rows, because a title may stand above it.
pub(super) const HEADER_ROWS_MAX: usize = 8;
/// What spreadsheets put between thousands, in one country or another.
const THOUSANDS_MARKS: [char; 7] = [',', '.', ' ', '\u{a0}', '\u{202f}', '\'', '\u{2019}'];
/// Excel saves a number from here on with an exponent, and rounds it to so many digits.
const ROUNDED_FROM: u64 = 100_000_000_000;
const ROUNDED_DIGITS_MAX: usize = 6;

/// The options of `import` for tables.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct TableOptions {
    /// Read a table with this character between its cells, or `tab`; by default comma, semicolon or tab is detected
    #[arg(long, value_name = "CHAR", value_parser = delimiter)]
    delimiter: Option<u8>,
    /// The first row of the table is a header, whatever it says
    #[arg(long, conflicts_with = "no_header")]
    header: bool,
    /// The first row of the table is a record, whatever it says
    #[arg(long)]
    no_header: bool,
    /// What the columns of the table hold, in order: key, value, content_type, ttl_ms, expires_at_ms, or - to skip one
    #[arg(long, value_name = "NAMES", value_parser = Columns::parse, allow_hyphen_values = true)]
    columns: Option<Columns>,
}

impl TableOptions {
    /// Whether an option says that the input is a table.
    pub(super) const fn is_table(&self) -> bool {
        self.delimiter.is_some() || self.header || self.no_header || self.columns.is_some()
    }

    #[cfg(any(test, fuzzing))]
    pub(super) fn without_header() -> Self {
        Self { no_header: true, ..Self::default() }
    }
}

fn delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        &[byte] if !b"\"\r\n".contains(&byte) => Ok(byte),
        _ => Err("it is one ASCII character other than a quote or a line break, or `tab`".to_owned()),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Column {
    Key,
    Value,
    ContentType,
    TtlMs,
    ExpiresAtMs,
    Skipped,
    /// It has no name: spreadsheets save empty columns. Its cells must be empty.
    Empty,
}

impl Column {
    fn named(name: &str) -> Option<Self> {
        Some(match name.trim().to_ascii_lowercase().replace([' ', '-'], "_").as_str() {
            "key" => Self::Key,
            "value" | "text" => Self::Value,
            "content_type" => Self::ContentType,
            "ttl_ms" => Self::TtlMs,
            "expires_at_ms" => Self::ExpiresAtMs,
            "_" => Self::Skipped,
            "" => Self::Empty,
            _ => return None,
        })
    }
}

/// The columns in order. There is one for the key and one for the value, and none is there twice.
#[derive(Clone, Debug)]
struct Columns(Vec<Column>);

impl Columns {
    fn parse(names: &str) -> Result<Self, String> {
        Self::named(&names.split(',').map(str::to_owned).collect::<Vec<_>>())
    }

    fn named(names: &[String]) -> Result<Self, String> {
        let known = |name: &String| Column::named(name).ok_or_else(|| format!("the column {name:?} is unknown"));
        let columns: Vec<Column> = names.iter().map(known).collect::<Result<_, _>>()?;
        let count = |wanted| columns.iter().filter(|column| **column == wanted).count();
        if [Column::Key, Column::Value].map(count) != [1, 1] {
            return Err("one column must be `key`, and one `value`".to_owned());
        }
        if [Column::ContentType, Column::TtlMs, Column::ExpiresAtMs].into_iter().any(|column| count(column) > 1) {
            return Err("a column is named twice".to_owned());
        }
        Ok(Self(columns))
    }

    /// Key and value, if `row` has no other cells with content.
    fn of_pair(row: &[String]) -> Result<Self, String> {
        if row.iter().skip(2).any(|cell| !is_blank(cell.as_bytes())) {
            return Err(format!("the table has {} columns", row.len()));
        }
        let columns = [Column::Key, Column::Value].into_iter().chain(std::iter::repeat(Column::Empty));
        Ok(Self(columns.take(row.len().max(2)).collect()))
    }
}

/// How a table is read.
struct Layout {
    delimiter: u8,
    columns: Columns,
    /// The rows with content before the first record.
    rows_before: usize,
    /// The header has spaces around its delimiters, so those in other rows belong to no cell either.
    is_padded: bool,
    /// The cells of the header, if there is one.
    header: Vec<String>,
}

impl Layout {
    /// The layout of a table that begins with `sample`.
    fn of(sample: &[u8], options: &TableOptions) -> Result<Self, String> {
        // Excel reads and some programs write this line.
        let hinted = match sample {
            [b's', b'e', b'p', b'=', delimiter, b'\r' | b'\n', ..] => Some(*delimiter),
            _ => None,
        };
        let header = find_header(sample, options.delimiter.or(hinted)).filter(|_| !options.no_header);
        let header = header.filter(|(_, at)| !options.header || *at == usize::from(hinted.is_some()));
        let (delimiter, at) = match (header, options.delimiter.or(hinted)) {
            (Some(header), _) => header,
            (None, Some(delimiter)) => (delimiter, usize::from(hinted.is_some())),
            (None, None) => {
                let no_record =
                    || format!("not a record: {}, or a row of a table, such as shop/tea,3.20", record::FORM);
                (only_delimiter(sample)?.or(options.header.then_some(b',')).ok_or_else(no_record)?, 0)
            }
        };
        let first = rows(sample, delimiter).nth(at).unwrap_or_default();
        if first.iter().any(|cell| cell.contains('\0')) {
            return Err("it may be UTF-16 without a byte-order mark; save the table as \"CSV UTF-8\"".to_owned());
        }
        if header.is_none() && !options.header && !options.no_header {
            return Err(format!(
                "a table needs the header key,value, or else --header or --no-header to say whether its first row is one. \
                 If it is no table: {}, and commands go to `redis-cli --pipe`",
                record::FORM
            ));
        }
        // The row below a title would be stored as a record.
        if header.is_none() && options.header && first.iter().skip(1).all(|cell| is_blank(cell.as_bytes())) {
            return Err(
                "the first row has only one cell, so it may be a title; remove it, or name all columns".to_owned()
            );
        }
        let columns = match &options.columns {
            Some(columns) => Ok(columns.clone()),
            None if header.is_some() => Columns::named(&first),
            None => Columns::of_pair(&first),
        };
        let columns = columns.map_err(|reason| format!("{reason}; say what they hold, as in --columns key,-,value"))?;
        let has_header = header.is_some() || options.header;
        Ok(Self {
            delimiter,
            columns,
            rows_before: at + usize::from(has_header),
            is_padded: has_header && first.iter().skip(1).any(|cell| cell.starts_with(' ')),
            header: if has_header { first } else { Vec::new() },
        })
    }

    fn record(
        &self,
        row: &ByteRecord,
        has_quotes: bool,
        values: Values,
        database: Option<Database>,
    ) -> Result<Record, String> {
        if row.iter().eq(self.header.iter().map(String::as_bytes)) {
            return Err("the row repeats the header; import each table by itself".to_owned());
        }
        let columns = &self.columns.0;
        let is_unnamed = |(column, cell): (&Column, &[u8])| *column == Column::Empty && !is_blank(cell);
        if row.len() > columns.len() || columns.iter().zip(row).any(is_unnamed) {
            let named = columns.iter().filter(|column| **column != Column::Empty).count();
            let delimiter = char::from(self.delimiter);
            return Err(format!(
                "the row has {} cells, but the table has {named} columns; a cell with {delimiter:?} in it needs quotes",
                row.len()
            ));
        }
        let mut fields = Fields::default();
        for (column, cell) in columns.iter().zip(row).filter(|(column, _)| **column != Column::Skipped) {
            let cell = std::str::from_utf8(cell).map_err(|_| "it is not UTF-8; save the table as \"CSV UTF-8\"")?;
            // Within quotes a space belongs to the cell.
            if self.is_padded && has_quotes && cell != cell.trim_matches(' ') {
                return Err(
                    "a row with quotes has spaces around a cell; remove the spaces between the cells".to_owned()
                );
            }
            let cell = if self.is_padded { cell.trim_matches(' ') } else { cell };
            let filled = Some(cell.trim()).filter(|cell| !cell.is_empty());
            let number = || {
                let parse = |cell: &str| whole_number(cell).map_err(|reason| format!("{cell:?} {reason}"));
                filled.map(parse).transpose()
            };
            match column {
                Column::Key => fields.key = Some(cell.to_owned()).filter(|key| !key.is_empty()),
                Column::Value => fields.value = Some(cell.to_owned()),
                Column::ContentType => fields.content_type = filled.map(str::to_owned),
                Column::TtlMs => fields.ttl_ms = number()?,
                Column::ExpiresAtMs => fields.expires_at_ms = number()?,
                Column::Skipped | Column::Empty => {}
            }
        }
        if fields.value.is_none() {
            return Err("the row has no cell for the value".to_owned());
        }
        if fields.key.is_none() {
            // A database would take the empty key, but in a table it is a mistake.
            return Err(KeyError::Empty.to_string());
        }
        Record::of(fields, values, database)
    }
}

/// A whole number as spreadsheets and pandas save it: also `86400000.0`, `86,400,000`, `86 400 000,00` or `8.64E+07`.
fn whole_number(cell: &str) -> Result<u64, &'static str> {
    const NO_NUMBER: &str = "is no whole number of milliseconds";
    let (mantissa, exponent) = match cell.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, Some(exponent.parse::<u32>().map_err(|_| NO_NUMBER)?)),
        None => (cell, None),
    };
    // A mark that is there twice stands between thousands.
    let (whole, fraction) = match mantissa.rfind(['.', ',']) {
        Some(at) if !mantissa[..at].contains(&mantissa[at..=at]) => (&mantissa[..at], &mantissa[at + 1..]),
        _ => (mantissa, ""),
    };
    let groups: Vec<&str> = whole.split(THOUSANDS_MARKS).collect();
    let is_grouped = match groups[..] {
        // India has groups of two digits before the last one.
        [first, ref middle @ .., last] => {
            matches!(first.len(), 1..=3) && middle.iter().all(|group| matches!(group.len(), 2 | 3)) && last.len() == 3
        }
        _ => !whole.is_empty(),
    };
    let decimals = fraction.trim_end_matches('0');
    let digits = groups.concat() + decimals;
    if !is_grouped || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return Err(NO_NUMBER);
    }
    if exponent.is_none() && whole.len() <= 3 && fraction.len() == 3 {
        return Err("may have thousands or decimals; save the column without separators");
    }
    let zeros = exponent.unwrap_or(0).checked_sub(decimals.len() as u32).ok_or(NO_NUMBER)?;
    let number = digits.parse::<u64>().ok().and_then(|digits| digits.checked_mul(10_u64.checked_pow(zeros)?));
    let number = number.ok_or(NO_NUMBER)?;
    if exponent.is_some() && number >= ROUNDED_FROM && whole.len() + fraction.len() <= ROUNDED_DIGITS_MAX {
        return Err("may have been rounded by a spreadsheet; format the column as a number with all its digits");
    }
    Ok(number)
}

fn reader<R: Read>(source: R, delimiter: u8) -> csv::Reader<R> {
    ReaderBuilder::new().delimiter(delimiter).has_headers(false).flexible(true).from_reader(source)
}

fn is_blank(cell: &[u8]) -> bool {
    cell.trim_ascii().is_empty()
}

/// The rows of `sample` that have content.
fn rows(sample: &[u8], delimiter: u8) -> impl Iterator<Item = Vec<String>> {
    let rows = reader(sample, delimiter).into_byte_records().map_while(Result::ok);
    let cells = |row: ByteRecord| row.iter().map(|cell| String::from_utf8_lossy(cell).into_owned()).collect();
    rows.filter(|row| !row.iter().all(is_blank)).map(cells)
}

/// Whether `sample` is enough to know the layout.
pub(super) fn is_known(sample: &[u8], options: &TableOptions) -> bool {
    match options.delimiter {
        Some(delimiter) if options.no_header => rows(sample, delimiter).next().is_some(),
        delimiter => !options.no_header && find_header(sample, delimiter).is_some(),
    }
}

/// The delimiter and the place of a row that names the key and the value. Rows above it have one cell each.
fn find_header(sample: &[u8], delimiter: Option<u8>) -> Option<(u8, usize)> {
    let find = |delimiter| {
        let is_title = |row: &[String]| row.iter().filter(|cell| !is_blank(cell.as_bytes())).count() == 1;
        let (at, row) = rows(sample, delimiter).take(HEADER_ROWS_MAX).enumerate().find(|(_, row)| !is_title(row))?;
        let has = |column| row.iter().any(|name| Column::named(name) == Some(column));
        (has(Column::Key) && has(Column::Value)).then_some((delimiter, at))
    };
    delimiter.map_or_else(|| DELIMITERS.into_iter().find_map(find), find)
}

/// The one delimiter that splits the first row; `None` if none does.
fn only_delimiter(sample: &[u8]) -> Result<Option<u8>, String> {
    let splits = |delimiter: &u8| {
        // In `a,"x;y"` the semicolon is within a quoted cell.
        let opens_quote = |pair: &[u8]| pair[0] != *delimiter && DELIMITERS.contains(&pair[0]) && pair[1] == b'"';
        rows(sample, *delimiter)
            .next()
            .is_some_and(|row| row.len() > 1 && !row[0].as_bytes().windows(2).any(opens_quote))
    };
    let option = |delimiter| match delimiter {
        b'\t' => "--delimiter tab".to_owned(),
        other => format!("--delimiter '{}'", char::from(other)),
    };
    match Vec::from_iter(DELIMITERS.into_iter().rev().filter(splits))[..] {
        [one, other, ..] => {
            Err(format!("two characters may separate the cells; say {} or {}", option(one), option(other)))
        }
        ref fitting => Ok(fitting.first().copied()),
    }
}

/// Reads all rows of a table that begins with `sample`.
pub(super) fn read(input: &mut Input, sample: &[u8], options: &TableOptions) {
    let layout = match Layout::of(sample, options) {
        Ok(layout) => layout,
        Err(reason) => {
            let blank = &sample[..sample.len() - sample.trim_ascii_start().len()];
            let line = 1 + blank.iter().filter(|byte| **byte == b'\n').count() as u64;
            return input.push_failure(line, format!("{reason}. Nothing was stored"));
        }
    };
    let (values, database) = (input.values.unwrap_or(Values::Text), input.database);
    let mut reader = reader(Recorder { input, bytes: Vec::new(), start: 0, line: 1, last: 0 }, layout.delimiter);
    let (mut row, mut nth) = (ByteRecord::new(), 0);
    loop {
        let before = reader.position().byte();
        let read = reader.read_byte_record(&mut row);
        let length = (reader.position().byte() - before) as usize;
        let recorder = reader.get_mut();
        let (line, written) = recorder.take_row(length);
        let (is_sound, has_quotes) = (has_sound_quotes(written, &row), written.contains(&b'"'));
        match read {
            Ok(true) if is_sound && row.iter().all(is_blank) => continue,
            Ok(true) => nth += 1,
            Ok(false) => return,
            Err(error) => return recorder.input.push_unreadable(line, &error),
        }
        if !is_sound {
            let reason = "a cell begins with a quote and doesn't end with one; a quote within quotes is written twice";
            recorder.input.push(line, Err(reason.to_owned()));
        } else if nth > layout.rows_before {
            recorder.input.push(line, layout.record(&row, has_quotes, values, database));
        }
    }
}

/// Whether each cell that begins with a quote is written as RFC 4180 says. The library accepts anything: it would drop the
/// quotes of `"a" b`, and take the rest of the file for a cell that isn't closed.
fn has_sound_quotes(mut written: &[u8], row: &ByteRecord) -> bool {
    let mut take = |cell: &[u8]| {
        let mut length = cell.len();
        if written.starts_with(b"\"") {
            let doubled = cell.iter().flat_map(|byte| std::iter::repeat_n(*byte, 1 + usize::from(*byte == b'"')));
            length = doubled.clone().count() + 2;
            if !written.iter().copied().take(length).skip(1).eq(doubled.chain([b'"'])) {
                return false;
            }
        }
        written = written.get(length + 1..).unwrap_or_default();
        true
    };
    row.iter().all(&mut take)
}

/// Keeps the bytes that the library has read until their row is taken.
struct Recorder<'a> {
    input: &'a mut Input,
    bytes: Vec<u8>,
    /// Where the next row begins in `bytes`, in which line, and the byte before it.
    start: usize,
    line: u64,
    last: u8,
}

impl Recorder<'_> {
    /// The next `length` bytes without the line breaks before them, and the line where they begin.
    fn take_row(&mut self, length: usize) -> (u64, &[u8]) {
        let bytes = &self.bytes[self.start..self.start + length];
        self.start += length;
        let breaks = bytes.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
        let mut first_line = self.line;
        for (at, &byte) in bytes.iter().enumerate() {
            self.line += u64::from(byte == b'\r' || byte == b'\n' && self.last != b'\r');
            self.last = byte;
            if at < breaks {
                first_line = self.line;
            }
        }
        (first_line, &bytes[breaks..])
    }
}

impl Read for Recorder<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.bytes.drain(..std::mem::take(&mut self.start));
        if self.bytes.len() > LINE_BYTES_MAX {
            let reason = format!("the row is longer than any record ({LINE_BYTES_MAX} bytes); is a quote not closed?");
            return Err(io::Error::other(reason));
        }
        let count = self.input.read(buffer)?;
        self.bytes.extend_from_slice(&buffer[..count]);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::super::lines::testing::{found, found_in_table};
    use super::*;

    #[test]
    fn the_delimiter_is_detected() {
        for (table, expected) in [
            ("a1,1\nb,\"2,5\"", &["1: a1=1", "2: b=2,5"][..]),
            ("{t}a;3\r{t}b;1,10\r", &["1: {t}a=3", "2: {t}b=1,10"]),
            ("b\t2\nSmith, J.\t{\"a\":1}\n", &["1: b=2", "2: Smith, J.={\"a\":1}"]),
            ("a1,\"x;\ny;\nz;\"\n", &["1: a1=x;\ny;\nz;"]),
            ("a1,\"x\ty\"\n", &["1: a1=x\ty"]),
            ("a1;\"x,y\"\n", &["1: a1=x,y"]),
            ("sep=|\r\na|1\r\n", &["2: a=1"]),
        ] {
            assert_eq!(found_in_table(table, TableOptions::without_header()), expected, "{table:?}");
        }
    }

    #[test]
    fn a_known_header_needs_no_option() {
        for (table, expected) in [
            ("Prices,,\n,,\nValue,KEY,\n1,a,\n,,\n,b,\n", &["4: a=1", "6: b="][..]),
            ("key, value\na, 1\n", &["2: a=1"]),
            ("key,text\na, 1 \n", &["2: a= 1 "]),
        ] {
            assert_eq!(found(table), expected, "{table:?}");
        }
    }

    #[test]
    fn numbers_are_read_as_spreadsheets_save_them() {
        for cell in [
            "86400000",
            "86400000.000",
            "86,400,000",
            "86.400.000",
            "86,400,000.00",
            "86.400.000,00",
            "86\u{a0}400\u{a0}000,0",
            "86'400'000",
            "8,64,00,000",
            "8.64E+07",
            "8,640E+07",
            "864e5",
        ] {
            assert_eq!(whole_number(cell), Ok(86_400_000), "{cell}");
        }
        assert_eq!(whole_number("1.7987616E+12"), Ok(1_798_761_600_000));
        for (cells, words) in [
            (&["1.5", ".0", "-1", "1,2,3", "1.2.2027", "1.25E+01", "1E-3", "1E+30", "E5", "1h"][..], "no whole number"),
            (&["60.000", "60,000", "1,500"], "thousands or decimals"),
            (&["1.79876E+12", "1,8E+12"], "rounded"),
        ] {
            for cell in cells {
                assert!(whole_number(cell).is_err_and(|reason| reason.contains(words)), "{cell}");
            }
        }
    }

    #[test]
    fn ambiguous_tables_and_malformed_rows_are_refused() {
        let open = format!("key,value\na,\"{}", "x\n".repeat(LINE_BYTES_MAX / 2 + 10_000));
        for (table, line, words) in [
            ("id,price\na,1\n", 1, "--header or --no-header"),
            ("\na,b;c\n", 2, "--delimiter"),
            ("a;1,5\nb;2,5;x\n", 1, "--delimiter"),
            ("a,1\nb,2\n", 1, "--header or --no-header"),
            ("key,value,colour\na,1,red\n", 1, "\"colour\" is unknown"),
            ("key,value,\na,Smith, Jr.\n", 2, "needs quotes"),
            ("key,value\na\n", 2, "no cell for the value"),
            ("key,value\na,\"open\nb,2\n", 2, "doesn't end with one"),
            ("key\tvalue\na\t\"So\" he said\n", 2, "doesn't end with one"),
            ("key, value\na, \"x\"\n", 2, "spaces around a cell"),
            ("key, value\na,\" x \"\n", 2, "spaces around a cell"),
            ("key,value\nkey,value\n", 2, "repeats the header"),
            ("key,value,ttl_ms\na,1,1h\n", 2, "whole number"),
            (&open, 2, "longer than any record"),
            ("nonsense\n", 1, "not a record"),
        ] {
            let found = found(table);
            let is_refused = found.len() == 1 && found[0].starts_with(&format!("{line}! ")) && found[0].contains(words);
            assert!(is_refused, "{words}: {found:?}");
        }
        assert!(found_in_table("a,1,2\n", TableOptions::without_header())[0].contains("--columns"));
        let with_header = TableOptions { header: true, ..TableOptions::default() };
        for table in ["Prices,\nsku,price\na,1\n", "Prices\nsku;price\n", "name,\na,\nkey,value\nc,1\n"] {
            assert!(found_in_table(table, with_header.clone())[0].contains("may be a title"), "{table:?}");
        }
        assert!(found_in_table("k\0,\0v\0\n\0a\0,\0x\0", with_header)[0].contains("UTF-16"));
        for table in ["a,x\ty\nb,z\tw\n", "a;b,1\nc;d,2\n", "h1,color:red;top:0\nh3,font:a,b;top:0\n"] {
            assert!(found_in_table(table, TableOptions::without_header())[0].contains("--delimiter"), "{table:?}");
        }
    }

    #[test]
    fn further_columns_are_the_type_and_the_expiry() {
        let table = b"key,value,Content-Type,ttl_ms,expires_at_ms\n";
        let layout = Layout::of(table, &TableOptions::default()).expect("a header");
        let record = layout
            .record(&ByteRecord::from(vec!["a", "1", "x/y", "5", "9"]), false, Values::Text, None)
            .expect("a record");
        assert_eq!(record.options.content_type, jumpgate_types::api::ContentType::new("x/y"));
        assert_eq!((record.options.ttl.map(|ttl| ttl.as_millis()), record.expires_at_ms), (Some(5), Some(9)));
        let record =
            layout.record(&ByteRecord::from(vec!["a", "1", "", ""]), false, Values::Text, None).expect("a record");
        assert_eq!((record.options.content_type, record.options.ttl), (None, None));
        let latin = layout.record(&ByteRecord::from(vec![&b"a"[..], b"Zo\xeb"]), false, Values::Text, None);
        assert!(latin.is_err_and(|reason| reason.contains("not UTF-8")));
    }
}
