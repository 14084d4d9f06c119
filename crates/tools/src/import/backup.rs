//! Restores a backup. The whole file is checked first, and then its keys become records like those of an export.
//!
//! The chunks of files come after all manifests, and the records of their uploads last, as in an export. So the cluster's collector
//! never finds chunks that no file names. A file is incomplete in between, so all other keys come first.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use bytes::Bytes;
use jumpgate_backup::snapshot::{Contents, Entry};
use jumpgate_client::client::PutOptions;
use jumpgate_types::api::members::take_page;
use jumpgate_types::api::{Database, Key, KeySpace, UPLOADS};
use jumpgate_types::base::limits;

use super::collections::Chunk;
use super::lines::{Content, Line, Outlet};
use super::record::Record;
use super::redis_keys::Choice;
use super::strings;
use crate::atomic_file::unnamed_file;
use crate::backup::file::{self, BackupFile, Flaw, SnapshotOffset};
use crate::backup::folder::{age_text, time_text};
use crate::backup::survey::{self, Files, Selection, Survey};
use crate::clock::unix_ms;
use crate::key_options::space_name;
use crate::members::PAGE_MEMBERS;
use crate::{Failure, NewFileBackup};

/// Which keys of a backup are restored, and where.
pub(super) struct Restore {
    selection: Selection,
    /// Another key space than theirs.
    into: Option<KeySpace>,
    files: NewFileBackup,
}

impl Restore {
    /// `--db` and `--main` alone choose a key space. With `--from-db` they say where its keys go.
    pub(super) fn new(choice: Choice, prefix: &str, files: NewFileBackup) -> Result<Self, Failure> {
        let from = choice.from.map(|number| {
            let database = Database::new(number).map(KeySpace::Database);
            database.ok_or_else(|| Failure::Usage(format!("--from-db is {number}; a backup has the databases 0 to 15")))
        });
        let from = from.transpose()?;
        let selection = Selection { space: from.or(choice.into), prefix: prefix.as_bytes().to_vec() };
        Ok(Self { selection, into: from.and(choice.into), files })
    }

    /// Restores `source`. `file` is the same once more, unless it is a pipe.
    pub(super) fn run(&self, mut source: impl Read, file: Option<File>, outlet: &mut Outlet) -> Result<(), Failure> {
        let is_plain = |file: &File| {
            let mut start = [0; 8];
            file.read_at(&mut start, 0).is_ok() && file::begins(&start)
        };
        let file = match file.filter(is_plain) {
            Some(file) => file,
            None => {
                let folder = std::env::temp_dir();
                let copied = unnamed_file(&folder).and_then(|mut copy| io::copy(&mut source, &mut copy).map(|_| copy));
                let failed = |error| {
                    format!("it cannot be read, or copied to {}: {error}. Nothing was stored", folder.display())
                };
                copied.map_err(|error| Failure::Failed(failed(error)))?
            }
        };
        self.read(file, outlet)
    }

    pub(super) fn read(&self, file: impl Read + Seek, outlet: &mut Outlet) -> Result<(), Failure> {
        let refused = |flaw: Flaw| Failure::Failed(format!("{flaw}. Nothing was stored"));
        let mut file = BackupFile::open(file).map_err(refused)?;
        let (snapshots, files) = self.survey(&mut file, outlet).map_err(refused)?;
        if snapshots.is_empty() {
            let is_all = self.selection.space.is_none() && self.selection.prefix.is_empty();
            let hint = if is_all {
                "keys, so it may be from after the loss"
            } else {
                "such keys; --dry-run without a choice counts those that it has"
            };
            return Err(Failure::Failed(format!("it has no {hint}")));
        }
        self.pass_all(&mut file, &snapshots, &files, outlet).map_err(|flaw| Failure::Failed(flaw.to_string()))
    }

    /// Checks the file, and says what it has. Returns the snapshots with wanted keys.
    fn survey(
        &self,
        file: &mut BackupFile<impl Read + Seek>,
        outlet: &mut Outlet,
    ) -> Result<(Vec<SnapshotOffset>, Files), Flaw> {
        let (head, snapshots) = file
            .check(&mut |bytes| outlet.push(Line { number: 0, content: Content::Checked, progress: bytes }, bytes))?;
        let (mut survey, mut wanted) = (Survey::default(), Vec::new());
        for snapshot in snapshots {
            let found = Survey::of(file, snapshot, &self.selection)?;
            wanted.extend(found.has_any().then_some(snapshot));
            survey.add(found);
        }
        let files = survey.files((self.files)(), &self.selection);
        outlet.tell(Content::Keys { keys: survey.totals(&files).keys + files.parts.len() as u64 });
        outlet.tell(Content::Backup { memory_bytes: survey.memory_bytes });
        let (time, age) = (time_text(head.began_at_ms), age_text(unix_ms().saturating_sub(head.began_at_ms)));
        outlet.tell(Content::Note(format!("a backup of the cluster {} from {time}, {age} ago", head.cluster)));
        for (space, keys) in &survey.keys {
            let into = self.into.map(|into| format!(", for {}", space_name(into))).unwrap_or_default();
            outlet.tell(Content::Note(format!("{keys} keys of {}{into}", space_name(*space))));
        }
        files.broken.iter().for_each(|key| outlet.tell(Content::Lost(survey::lacks(key))));
        for key in &files.unnamed {
            outlet.tell(Content::Note(format!(
                "{key} is not in it: it was uploaded, moved or deleted while the backup was taken"
            )));
        }
        if self.selection.space.is_none() && self.selection.prefix.is_empty() {
            survey.libraries.into_iter().for_each(|library| outlet.push_library(library.code.0));
        }
        outlet.flush();
        Ok((wanted, files))
    }

    fn pass_all(
        &self,
        file: &mut BackupFile<impl Read + Seek>,
        snapshots: &[SnapshotOffset],
        files: &Files,
        outlet: &mut Outlet,
    ) -> Result<(), Flaw> {
        for snapshot in snapshots {
            if !outlet.is_wanted {
                return Ok(());
            }
            file.entries(*snapshot, &|key| self.selection.has(key) && !files.has(key), &mut |entry| {
                self.pass(entry, outlet)
            })?;
        }
        let mut uploads = Vec::new();
        for keys in [&files.manifests, &files.parts] {
            for snapshot in keys.values().collect::<BTreeSet<_>>() {
                file.entries(*snapshot, &|key| keys.get(key) == Some(snapshot), &mut |entry| {
                    if entry.key.as_str().starts_with(UPLOADS) { uploads.push(entry) } else { self.pass(entry, outlet) }
                })?;
            }
        }
        uploads.into_iter().for_each(|entry| self.pass(entry, outlet));
        Ok(())
    }

    fn pass(&self, Entry { key, contents, ttl_ms, read_at_ms }: Entry, outlet: &mut Outlet) {
        let lost = |why: &str| Content::Lost(format!("{key} in {}: {why}", space_name(key.space())));
        let key = match self.into.map(|into| Key::in_space(into, key.name())) {
            _ if !outlet.is_wanted => return,
            None => key.clone(),
            Some(Ok(moved)) if !(moved.is_text() && moved.is_reserved()) => moved,
            Some(Ok(_)) => return outlet.tell(lost("left out: keys that begin with U+10FFFF are jumpgate's own")),
            Some(Err(error)) => return outlet.tell(lost(&format!("left out: {error}"))),
        };
        let ttl_ms = ttl_ms.map(|ttl_ms| ttl_ms.min(limits::TTL_MS_MAX));
        let options =
            PutOptions { ttl: ttl_ms.filter(|ms| *ms > 0).map(Duration::from_millis), ..PutOptions::default() };
        let expires_at_ms = ttl_ms.map(|ttl_ms| limits::expires_at_ms(read_at_ms, ttl_ms));
        let mut record = Record { key, value: Bytes::new(), options, expires_at_ms, chunk: None, pieces: Vec::new() };
        match contents {
            Contents::String(value, content_type) => {
                (record.value, record.options.content_type) = (value.0, content_type);
                outlet.push_key(record);
            }
            Contents::LongString(long) => outlet.push_key(Record { pieces: strings::pieces_of(&long), ..record }),
            Contents::Collection(collection) => {
                let (kind, mut left, mut offset) = (collection.kind(), collection.members().peekable(), 0);
                while left.peek().is_some() && outlet.is_wanted {
                    let members = take_page(&mut left, PAGE_MEMBERS as usize);
                    let (count, more) = (members.len() as u64, left.peek().is_some());
                    let (deadlines, read_at_ms) = (collection.deadlines_of(&members), Some(read_at_ms));
                    let chunk = Chunk { deadlines, read_at_ms, ..Chunk::new(kind, offset, more, members) };
                    outlet.push_key(Record { chunk: Some(chunk), ..record.clone() });
                    offset += count;
                }
            }
            Contents::Lost(why) => outlet.tell(lost(why)),
        }
    }
}
