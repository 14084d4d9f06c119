//! The records of the input with their lines, read ahead by a thread of its own.
//!
//! The first lines show whether the input is JSON, a table, a backup or an RDB file. Records arrive in chunks, with as many as are there without
//! waiting. So a line that is typed or piped slowly is stored at once, and a file is read a thousand records at a time. But
//! a table without a header waits for its first hundred lines, which show its delimiter. And JSON without `--values` is read
//! twice, because its last line may show that it is no export.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek as _};
use std::path::{Path, PathBuf};

use jumpgate_rdb::begins as is_rdb;
use jumpgate_types::api::{Database, KeySpace};
use jumpgate_types::base::limits;
use tokio::sync::mpsc;

use super::backup::Restore;
use super::encoding::{self, GZIP, READ_AHEAD_BYTES, Reader};
use super::record::{Record, Values};
use super::redis_keys::Choice;
use super::table::{self, TableOptions};
use super::{json, not_text, rdb};
use crate::atomic_file::unnamed_file;
use crate::backup::folder::ENDING;
use crate::{Failure, NewFileBackup, backup};

/// The longest record: the longest string in base64, its key in escapes, and the rest.
pub(crate) const LINE_BYTES_MAX: usize = 172 << 20;
const _: () = assert!(limits::STRING_BYTES_MAX / 3 * 4 + limits::DATABASE_KEY_BYTES_MAX * 6 + 4096 < LINE_BYTES_MAX);
/// Chunks that are read ahead; a full queue makes the reader wait.
const CHUNKS_AHEAD: usize = 2;
/// The size of a chunk, without its last line.
const CHUNK_BYTES: u64 = 1 << 20;
/// The most lines and bytes that are looked at to detect the format.
const SAMPLE_LINES: usize = 100;
const SAMPLE_BYTES: usize = 1 << 20;
/// So much of a pipe is checked in memory. Only a longer one needs a temporary file.
const PIPE_MEMORY_BYTES: usize = 16 << 20;
/// Why other sources refuse `--prefix`.
pub(super) const PREFIX_OF_BACKUPS: &str =
    "--prefix is for a backup; `jumpgate export --prefix` chooses the keys of an export";

/// The file that an import reads, or stdin.
pub(super) struct InputFile {
    reader: Reader,
    /// A second handle of the file, if it can be read again.
    file: Option<File>,
    /// Its name in messages.
    pub(super) name: String,
    /// Its size, if known.
    pub(super) bytes_total: Option<u64>,
}

/// What begins in one line of the source.
pub(super) struct Line {
    /// Counted from 1. A Redis has no lines.
    pub(super) number: u64,
    pub(super) content: Content,
    /// The bytes of the source that were read since the one before; after [`Content::Keys`], the keys.
    pub(super) progress: u64,
}

pub(super) enum Content {
    Record(Box<Record>),
    /// Why there is no record.
    Bad(String),
    /// What the user should know.
    Note(String),
    /// More of the source was checked.
    Checked,
    /// The keys of a Redis or a backup follow; about so many.
    Keys {
        keys: u64,
    },
    /// The source is a backup, whose chosen keys take about so much memory.
    Backup {
        memory_bytes: u64,
    },
    /// What a Redis or a backup has that can't be kept. The import goes on.
    Lost(String),
    /// Why the source ends here.
    Failed(Failure),
}

/// The options for reading a source.
#[derive(Default)]
pub(super) struct Reading {
    pub(super) table: TableOptions,
    pub(super) values: Option<Values>,
    pub(super) choice: Choice,
    /// What the file's name says that it is, if that is "an RDB file" or "a backup".
    pub(super) named: Option<&'static str>,
    /// For a backup: `--prefix`, and what follows files.
    pub(super) prefix: Option<String>,
    pub(super) files: Option<NewFileBackup>,
}

/// Passes lines to the import, in chunks.
pub(super) struct Outlet {
    deliver: Box<dyn FnMut(Vec<Line>) -> bool>,
    chunk: Vec<Line>,
    chunk_bytes: u64,
    /// The import still takes chunks.
    pub(super) is_wanted: bool,
}

impl Outlet {
    /// Lets `read` fill one, in a thread that is never joined: it may wait for a line from the terminal after the import has
    /// stopped.
    pub(super) fn spawn(read: impl FnOnce(Self) + Send + 'static) -> mpsc::Receiver<Vec<Line>> {
        let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
        std::thread::spawn(move || read(Self::new(move |chunk| sender.blocking_send(chunk).is_ok())));
        chunks
    }

    /// `deliver` returns false if no more is wanted.
    pub(super) fn new(deliver: impl FnMut(Vec<Line>) -> bool + 'static) -> Self {
        Self { deliver: Box::new(deliver), chunk: Vec::new(), chunk_bytes: 0, is_wanted: true }
    }

    /// Adds a line of about this size.
    pub(super) fn push(&mut self, line: Line, bytes: u64) {
        self.chunk_bytes += bytes;
        self.chunk.push(line);
        if self.chunk_bytes >= CHUNK_BYTES || self.chunk.len() >= limits::BATCH_OPS_MAX {
            self.flush();
        }
    }

    /// Adds a record of a source that has keys instead of lines.
    pub(super) fn push_key(&mut self, record: Record) {
        let (bytes, is_last) = (record.batch_bytes() as u64, record.chunk.as_ref().is_none_or(|chunk| !chunk.more));
        self.push(Line { number: 0, content: Content::Record(Box::new(record)), progress: u64::from(is_last) }, bytes);
    }

    /// Adds the code of a library of functions.
    pub(super) fn push_library(&mut self, code: impl Into<bytes::Bytes>) {
        self.tell(Content::Record(Box::new(Record::of_library(code.into()))));
    }

    /// Adds what belongs to no line.
    pub(super) fn tell(&mut self, content: Content) {
        self.push(Line { number: 0, content, progress: 0 }, 0);
    }

    pub(super) fn flush(&mut self) {
        if !self.chunk.is_empty() {
            self.chunk_bytes = 0;
            self.is_wanted &= (self.deliver)(std::mem::take(&mut self.chunk));
        }
    }

    /// Passes on the last lines, and how reading has ended.
    pub(super) fn finish(mut self, result: Result<(), Failure>) {
        if let Err(failure) = result {
            self.tell(Content::Failed(failure));
        }
        self.flush();
    }
}

impl InputFile {
    pub(super) fn open(path: Option<PathBuf>) -> Result<Self, Failure> {
        let Some(path) = path.filter(|path| path.as_os_str() != "-") else {
            return Ok(Self::of(Box::new(io::stdin()), "stdin".to_owned(), None));
        };
        let name = path.display().to_string();
        let cannot = |error: io::Error| Failure::Failed(format!("cannot read {name}: {error}"));
        let mut file = File::open(&path).map_err(cannot)?;
        let metadata = file.metadata().map_err(cannot)?;
        if metadata.is_dir() {
            return Err(Failure::Failed(format!("cannot read {name}: it is a directory{}", newest_backup(&path))));
        }
        let bytes_total =
            if metadata.is_file() && !is_packed(&mut file).map_err(cannot)? { Some(metadata.len()) } else { None };
        // Not by its name: Redis may put a newer file there meanwhile.
        let again = metadata.is_file().then(|| file.try_clone()).transpose().map_err(cannot)?;
        Ok(Self { file: again, ..Self::of(Box::new(file), name, bytes_total) })
    }

    fn of(reader: Box<dyn Read + Send>, name: String, bytes_total: Option<u64>) -> Self {
        Self { reader: BufReader::with_capacity(READ_AHEAD_BYTES, reader), file: None, name, bytes_total }
    }

    /// Starts to read.
    pub(super) fn read(self, reading: Reading) -> mpsc::Receiver<Vec<Line>> {
        Outlet::spawn(move |outlet| read_chunks(self.reader, self.file, &reading, outlet))
    }
}

/// A hint at the newest backup in `folder`, if it has any. That may be from after a loss, so it isn't simply taken.
fn newest_backup(folder: &Path) -> String {
    let paths = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let newest = paths.filter(|path| path.to_string_lossy().ends_with(ENDING)).max();
    newest.map(|path| format!("; name one of its backups, such as the newest: {}", path.display())).unwrap_or_default()
}

/// Whether a file is compressed. Then the size of its content is unknown.
fn is_packed(file: &mut File) -> io::Result<bool> {
    let mut start = Vec::new();
    file.by_ref().take(GZIP.len() as u64).read_to_end(&mut start)?;
    file.rewind()?;
    Ok(start == GZIP)
}

/// Reads the source to its end, or until no more is wanted.
fn read_chunks(source: Reader, file: Option<File>, reading: &Reading, outlet: Outlet) {
    let Reading { table: options, values, choice, named, prefix, files } = reading;
    let mut input = Input {
        database: choice.into.and_then(KeySpace::database),
        values: *values,
        sample: Cursor::default(),
        source: BufReader::with_capacity(0, Box::new(io::empty())),
        outlet,
        bytes: 0,
    };
    let mut sample = Vec::new();
    let is_table = encoding::text_of(source).and_then(|text| {
        input.source = text;
        is_table(&mut input.source, &mut sample, options)
    });
    if let Some(files) = files.filter(|_| is_table.is_ok() && backup::file::begins(&sample)) {
        let restore = Restore::new(*choice, prefix.as_deref().unwrap_or_default(), files);
        let result = restore.and_then(|it| it.run(Cursor::new(sample).chain(input.source), file, &mut input.outlet));
        return input.outlet.finish(result);
    }
    let has_records = || sample.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"{\"key\""));
    if is_table.is_ok()
        && !is_rdb(&sample)
        && let Some(reason) = not_text::reason(
            &sample,
            file.as_ref(),
            options.is_table() || table::is_known(&sample, options) || has_records(),
        )
    {
        return input.outlet.finish(Err(Failure::Failed(format!("{reason}. Nothing was stored"))));
    }
    // Otherwise a file that has lost its beginning, or all, might pass as a table.
    if let Some(named) = named.filter(|_| is_table.is_ok() && !json::begins(&sample) && !is_rdb(&sample)) {
        let reason = format!("it doesn't begin as {named} does. Nothing was stored");
        return input.outlet.finish(Err(Failure::Failed(reason)));
    }
    if prefix.is_some() && is_table.is_ok() {
        return input.outlet.finish(Err(Failure::Usage(PREFIX_OF_BACKUPS.to_owned())));
    }
    if is_table.is_ok() && is_rdb(&sample) {
        let result = rdb::import(Cursor::new(sample).chain(input.source), file, &mut input.outlet, *choice);
        return input.outlet.finish(result);
    }
    if (choice.from.is_some() || choice.into == Some(KeySpace::Main)) && is_table.is_ok() {
        return input.outlet.finish(Err(Failure::Usage(
            "--from-db and --main are for a Redis or its file, or for a backup".to_owned(),
        )));
    }
    input.sample = Cursor::new(sample.clone());
    match is_table {
        Ok(true) => table::read(&mut input, &sample, options),
        Ok(false) => match input.check_values(file) {
            Ok(()) => json::read(&mut input),
            Err((line, reason)) => input.push_failure(line, format!("{reason}. Nothing was stored")),
        },
        Err(error) => input.push_unreadable(1, &error),
    }
    input.outlet.flush();
}

/// Reads as many lines into `sample` as it takes to know the format.
fn is_table(source: &mut Reader, sample: &mut Vec<u8>, options: &TableOptions) -> io::Result<bool> {
    let mut lines = 0;
    while lines < SAMPLE_LINES {
        let start = sample.len();
        if source.by_ref().take((SAMPLE_BYTES - start) as u64).read_until(b'\n', sample)? == 0 {
            break;
        }
        if is_rdb(sample) || backup::file::begins(sample) {
            break;
        }
        let line = &sample[start..];
        if line.trim_ascii().is_empty() {
            continue;
        }
        // An export may begin with a damaged line, which must not make a table of it.
        if !options.is_table() && (lines == 0 && json::begins(line) || line.starts_with(b"{\"key\"")) {
            return Ok(false);
        }
        lines += 1;
        if lines <= table::HEADER_ROWS_MAX && table::is_known(sample, options) {
            break;
        }
    }
    Ok(lines > 0 || options.is_table())
}

/// The text of the source, and the chunk of its records that is being filled. The chunk is delivered before a read waits.
pub(super) struct Input {
    /// For records that name none.
    pub(super) database: Option<Database>,
    pub(super) values: Option<Values>,
    /// What was read to detect the format, or to check a pipe. It is read again before `source`.
    sample: Cursor<Vec<u8>>,
    source: Reader,
    /// If the import wants no more, the text ends.
    outlet: Outlet,
    /// The bytes that were read since the last line of a chunk.
    bytes: u64,
}

impl Input {
    /// Without `--values`, checks all of the JSON, and returns to its beginning. `file` is the source once more, unless it is a
    /// pipe. Fails like [`json::check_values`].
    fn check_values(&mut self, file: Option<File>) -> Result<(), (u64, String)> {
        if self.values.is_some() {
            return Ok(());
        }
        self.outlet.tell(Content::Checked);
        self.outlet.flush();
        let Some(mut file) = file else { return self.check_values_of_pipe() };
        json::check_values(std::mem::take(&mut self.sample).chain(&mut self.source))?;
        self.source = file.rewind().and_then(|()| encoding::text_of(encoding::buffered(file))).map_err(unreadable)?;
        Ok(())
    }

    fn check_values_of_pipe(&mut self) -> Result<(), (u64, String)> {
        let start = self.sample.get_mut();
        let bytes = self.source.by_ref().take(PIPE_MEMORY_BYTES as u64).read_to_end(start).map_err(unreadable)?;
        if bytes < PIPE_MEMORY_BYTES {
            // A terminal would wait for more.
            self.source = BufReader::with_capacity(0, Box::new(io::empty()));
            return json::check_values(&start[..]);
        }
        let folder = std::env::temp_dir();
        // An export must be restored in a read-only container, too. There a later line that is no export's stops the import.
        let Ok(mut copy) = unnamed_file(&folder) else { return json::check_values(&start[..]) };
        io::copy(&mut self.source, &mut copy).and_then(|_| copy.rewind()).map_err(|error| {
            let folder = folder.display();
            (0, format!("cannot be read, or copied to {folder}: {error}; with --values it needs no copy"))
        })?;
        json::check_values(start.as_slice().chain(BufReader::with_capacity(READ_AHEAD_BYTES, &copy)))?;
        copy.rewind().map_err(unreadable)?;
        self.source = encoding::buffered(copy);
        Ok(())
    }

    /// Adds the record that begins in line `number`, or what is wrong with it.
    pub(super) fn push(&mut self, number: u64, record: Result<Record, String>) {
        self.push_content(number, record.map_or_else(Content::Bad, |record| Content::Record(Box::new(record))));
    }

    pub(super) fn push_unreadable(&mut self, number: u64, error: &impl std::fmt::Display) {
        self.push(number, Err(format!("cannot be read: {error}")));
    }

    pub(super) fn push_note(&mut self, number: u64, note: String) {
        self.push_content(number, Content::Note(note));
    }

    /// Ends the import, also with `--continue-on-error`.
    pub(super) fn push_failure(&mut self, number: u64, reason: String) {
        self.push_content(number, Content::Failed(Failure::Failed(reason)));
    }

    fn push_content(&mut self, number: u64, content: Content) {
        let bytes = std::mem::take(&mut self.bytes);
        self.outlet.push(Line { number, content, progress: bytes }, bytes);
    }

    fn has_sample(&self) -> bool {
        self.sample.position() < self.sample.get_ref().len() as u64
    }
}

fn unreadable(error: io::Error) -> (u64, String) {
    (0, format!("cannot be read: {error}"))
}

impl BufRead for Input {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.has_sample() {
            return self.sample.fill_buf();
        }
        if self.source.buffer().is_empty() {
            self.outlet.flush();
        }
        if self.outlet.is_wanted { self.source.fill_buf() } else { Ok(&[]) }
    }

    fn consume(&mut self, count: usize) {
        self.bytes += count as u64;
        if self.has_sample() { self.sample.consume(count) } else { self.source.consume(count) }
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

#[cfg(any(test, fuzzing))]
pub(crate) mod testing {
    use super::*;

    /// Each line's record, error or note as text, if the source is read in pieces of this size.
    #[cfg(fuzzing)]
    pub(crate) fn found_in_pieces(bytes: &[u8], piece_bytes: usize) -> Vec<String> {
        // Without the second way, no table with an unknown header would be read.
        let found = found_with(bytes, piece_bytes, &Reading::default());
        let table = TableOptions::without_header();
        [found, found_with(bytes, piece_bytes, &Reading { table, ..Reading::default() })].concat()
    }

    fn found_with(bytes: &[u8], piece_bytes: usize, reading: &Reading) -> Vec<String> {
        let source: Reader = BufReader::with_capacity(piece_bytes, Box::new(Cursor::new(bytes.to_vec())));
        let (sender, chunks) = std::sync::mpsc::channel();
        read_chunks(source, None, reading, Outlet::new(move |chunk| sender.send(chunk).is_ok()));
        let tell = |Line { number, content, .. }| match content {
            Content::Record(record) => format!("{number}: {}={}", record.key, String::from_utf8_lossy(&record.value)),
            Content::Bad(reason) | Content::Failed(Failure::Failed(reason)) => format!("{number}! {reason}"),
            Content::Note(note) | Content::Lost(note) => format!("{number}? {note}"),
            Content::Failed(failure) => format!("{failure:?}"),
            Content::Checked | Content::Keys { .. } | Content::Backup { .. } => String::new(),
        };
        chunks.into_iter().flatten().map(tell).filter(|text| !text.is_empty()).collect()
    }

    /// The same for any size of pieces.
    #[cfg(test)]
    pub(crate) fn found(text: &str) -> Vec<String> {
        found_in_table(text, TableOptions::default())
    }

    #[cfg(test)]
    pub(crate) fn found_in_table(text: &str, table: TableOptions) -> Vec<String> {
        let reading = Reading { table, ..Reading::default() };
        let found = found_with(text.as_bytes(), READ_AHEAD_BYTES, &reading);
        assert!(text.len() > SAMPLE_BYTES || found_with(text.as_bytes(), 1, &reading) == found, "{text}");
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks_of(source: impl Read + Send + 'static) -> mpsc::Receiver<Vec<Line>> {
        let reading = Reading { values: Some(Values::Text), ..Reading::default() };
        InputFile::of(Box::new(source), String::new(), None).read(reading)
    }

    #[test]
    fn a_file_comes_in_chunks() {
        for (header, line) in [("", "{\"key\":\"a\",\"text\":\"\"}\n"), ("key,value\n", "a,1\n")] {
            let mut chunks = chunks_of(Cursor::new(header.to_owned() + &line.repeat(2 * limits::BATCH_OPS_MAX + 1)));
            let sizes: Vec<usize> = std::iter::from_fn(|| Some(chunks.blocking_recv()?.len())).collect();
            assert_eq!(sizes, [limits::BATCH_OPS_MAX, limits::BATCH_OPS_MAX, 1]);
        }
    }

    #[test]
    fn a_long_pipe_is_checked_to_its_end() {
        let line = format!("{{\"key\":\"a\",\"value\":\"{}\"}}\n", "eHh4".repeat(PIPE_MEMORY_BYTES / 12));
        let found = testing::found(&line.repeat(5));
        assert!(found.len() == 5 && found.iter().all(|record| record.ends_with("xxx")));
        let found = testing::found(&(line.repeat(5) + r#"{"key":"b","value":"x y"}"#));
        assert!(found.len() == 1 && found[0].starts_with("6! ") && found[0].ends_with("Nothing was stored"));
    }

    #[test]
    fn typed_lines_are_passed_on_without_waiting_for_more() {
        for texts in [["{}\n", "{}\n{", "}\n"], ["key,value\na,1\n", "b,2\nc", ",3\n"]] {
            let (typist, mut typed) = std::io::pipe().expect("a pipe");
            let mut chunks = chunks_of(typist);
            for text in texts {
                io::Write::write_all(&mut typed, text.as_bytes()).expect("it is open");
                let chunk = chunks.blocking_recv().expect("a chunk before the next line is typed");
                assert_eq!(chunk.len(), 1, "{text}");
            }
            drop(typed);
            assert!(chunks.blocking_recv().is_none());
        }
    }
}
