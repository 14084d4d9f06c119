//! Imports an RDB file. The checksum is at the file's end, so the file is read twice: once to check it, and once to
//! store its keys.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _, Write as _};

use jumpgate_rdb::{Found, Summary, read, read_start};

use super::encoding::{self, READ_AHEAD_BYTES};
use super::lines::{Content, Line, Outlet};
use super::redis_keys::{Choice, RedisKeys};
use crate::Failure;
use crate::atomic_file::unnamed_file;

/// Checks all of `source`, and then passes its keys on. `file` is the same once more, unless it is a pipe.
pub(super) fn import(
    source: impl Read,
    file: Option<File>,
    outlet: &mut Outlet,
    choice: Choice,
) -> Result<(), Failure> {
    let no_copy = |error| Failure::Failed(format!("cannot copy it to {}: {error}", std::env::temp_dir().display()));
    let (mut file, is_copy) = match file {
        Some(file) => (file, false),
        None => (unnamed_file(&std::env::temp_dir()).map_err(no_copy)?, true),
    };
    let mut counts = BTreeMap::new();
    let first = FirstPass { source, copy: is_copy.then_some(&mut file), outlet };
    let checked = read(&mut BufReader::with_capacity(READ_AHEAD_BYTES, first), &mut |found| count(&mut counts, &found));
    let is_cluster = checked.map_err(|reason| Failure::Failed(format!("{reason}. Nothing was stored")))?;
    let mut keys = RedisKeys::begin(outlet, &counts, is_cluster, choice)?;
    let again = file.rewind().and_then(|()| encoding::text_of(encoding::buffered(file)));
    let mut again = again.map_err(|error| Failure::Failed(format!("it cannot be read: {error}")))?;
    read(&mut again, &mut |found| keys.take(found)).map(|_| ()).map_err(Failure::Failed)
}

/// An RDB file at the start of an append-only file, or the snapshot for a replica. It has been checked.
pub(super) struct Snapshot {
    file: File,
    /// The number of keys in each database.
    pub(super) counts: BTreeMap<u64, u64>,
    /// The code of its libraries of functions.
    pub(super) libraries: Vec<Vec<u8>>,
    pub(super) summary: Summary,
    /// The snapshot's length. Commands may follow it.
    pub(super) bytes: u64,
}

impl Snapshot {
    /// Checks the start of `file`.
    pub(super) fn check(mut file: File) -> Result<Self, String> {
        let (cannot, mut counts) = (|error| format!("it cannot be read: {error}"), BTreeMap::new());
        file.rewind().map_err(cannot)?;
        let mut source = BufReader::with_capacity(READ_AHEAD_BYTES, &file);
        let mut libraries = Vec::new();
        let summary = read_start(&mut source, &mut |found| match found {
            Found::Library(code) => libraries.push(code),
            found => count(&mut counts, &found),
        })?;
        let bytes = source.stream_position().map_err(cannot)?;
        Ok(Self { file, counts, libraries, summary, bytes })
    }

    /// Reads its keys. `sort` passes on what it finds, unless it stores that in another way.
    pub(super) fn import(
        &self,
        outlet: &mut Outlet,
        choice: Choice,
        mut sort: impl FnMut(Found, &mut RedisKeys<'_>),
    ) -> Result<(), Failure> {
        let mut keys = RedisKeys::begin(outlet, &self.counts, false, choice)?;
        (&self.file).rewind().map_err(|error| Failure::Failed(format!("it cannot be read: {error}")))?;
        let mut source = BufReader::with_capacity(READ_AHEAD_BYTES, &self.file);
        let mut take = |found| {
            if !matches!(found, Found::Library(_)) {
                sort(found, &mut keys);
            }
        };
        read_start(&mut source, &mut take).map(drop).map_err(Failure::Failed)
    }
}

fn count(counts: &mut BTreeMap<u64, u64>, found: &Found) {
    if let Found::Key(db, _) = found {
        *counts.entry(*db).or_default() += 1;
    }
}

/// Shows the progress of the check, and copies what can't be read again.
struct FirstPass<'a, R> {
    source: R,
    copy: Option<&'a mut File>,
    outlet: &'a mut Outlet,
}

impl<R: Read> Read for FirstPass<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        if let Some(copy) = &mut self.copy {
            let no_room = |error| io::Error::other(format!("its copy in {}: {error}", std::env::temp_dir().display()));
            copy.write_all(&buffer[..count]).map_err(no_room)?;
        }
        self.outlet.push(Line { number: 0, content: Content::Checked, progress: count as u64 }, count as u64);
        Ok(count)
    }
}
