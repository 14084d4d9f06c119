//! Completes the files that have changed while the partitions were read.
//!
//! A file's manifest and its chunks lie in different partitions. So the snapshots may have a new manifest without its
//! chunks, or miss a moved manifest under both names. Afterwards a listing finds such files, and each is read in its
//! current state. A file's *supplement* is one more snapshot, with the manifest and the chunks that the backup lacks.
//! The chunks of a replaced file stay for a minute, which is time to read them.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use futures_util::{StreamExt as _, stream};
use jumpgate_backup::snapshot::{Digest, Part, Record};
use jumpgate_client::client::{Client, ClientError};
use jumpgate_types::api::json::from_base64;
use jumpgate_types::api::{Consistency, ContentType, FILES, Key, Scope, Value};

use super::fetch::unreadable;
use super::file::{BackupFile, SnapshotOffset};
use super::survey::{DELETED, Selection, Survey, may_be_manifest};
use crate::clock::unix_ms;
use crate::sink::cannot_write;
use crate::{Failure, FileBackup, NewFileBackup};

/// A supplement has this number in the place of a partition's.
const NO_PARTITION: u16 = u16::MAX;
/// How often all files are listed at most, if some disappear before they are read.
const LISTINGS_MAX: usize = 3;
const PAGE_KEYS: u32 = 1000;
/// The most attempts at reading one file.
const ATTEMPTS_MAX: usize = 8;
const CHUNKS_AT_ONCE: usize = 4;

/// Adds supplements to a backup that has the snapshots of all partitions.
pub(super) struct Supplements<'a, 'f> {
    pub(super) client: &'a Client,
    /// Where the backup is, for messages.
    pub(super) folder: &'a Path,
    pub(super) file: &'a mut BackupFile<&'f File>,
    pub(super) survey: &'a mut Survey,
}

/// The result of adding one file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Added,
    Gone,
    /// The cluster itself lacks chunks of the file.
    Broken,
    /// The file was replaced each time before its chunks were read.
    Elusive,
}

impl Supplements<'_, '_> {
    /// Adds the files that the backup lacks, or has in another version. Returns those that changed too fast for that.
    pub(super) async fn add_all(mut self, new_follower: NewFileBackup) -> Result<Vec<Key>, Failure> {
        let (mut broken, follower) = (self.survey.files(new_follower(), &Selection::default()).broken, new_follower());
        let mut elusive = BTreeSet::new();
        for _ in 0..LISTINGS_MAX {
            let mut has_moved = false;
            for key in self.differing(&broken).await? {
                match self.add_file(&key, &*follower).await? {
                    Outcome::Added => _ = (broken.remove(&key), elusive.remove(&key)),
                    // The file may have moved; the next listing has its new name.
                    Outcome::Gone => {
                        has_moved = true;
                        if broken.remove(&key) {
                            self.add_deletion(&key)?;
                        }
                    }
                    Outcome::Elusive if broken.contains(&key) => _ = elusive.insert(key),
                    Outcome::Elusive | Outcome::Broken => {}
                }
            }
            if !has_moved {
                break;
            }
        }
        Ok(elusive.intersection(&broken).cloned().collect())
    }

    /// The `broken` files, and the files and folders whose present manifests the backup lacks.
    async fn differing(&self, broken: &BTreeSet<Key>) -> Result<BTreeSet<Key>, Failure> {
        let (mut keys, mut pages) =
            (broken.clone(), self.client.pages_in(Scope::Text, FILES.as_bytes(), PAGE_KEYS, true));
        while let Some(items) = pages.next_keyed().await? {
            keys.extend(items.iter().filter_map(|item| {
                let (key, value) = (Scope::Text.key(item.name()).ok()?, from_base64(item.json.value.as_deref()?).ok()?);
                let is_manifest = may_be_manifest(key.as_bytes(), item.json.content_type.as_deref().map(str::as_bytes));
                (is_manifest && !self.survey.has_manifest(&key, &value)).then_some(key)
            }));
        }
        Ok(keys)
    }

    async fn add_file(&mut self, key: &Key, follower: &dyn FileBackup) -> Result<Outcome, Failure> {
        let mut incomplete = None;
        for _ in 0..ATTEMPTS_MAX {
            let is_manifest = |value: &Value| {
                may_be_manifest(key.as_bytes(), value.content_type.as_ref().map(ContentType::stored_bytes))
            };
            let Some(manifest) = read(self.client, key).await?.filter(is_manifest) else { return Ok(Outcome::Gone) };
            if incomplete.replace(manifest.version) == Some(manifest.version) {
                return Ok(Outcome::Broken);
            }
            let snapshot = self.file.next_snapshot();
            match self.add_version(key, &manifest, follower).await? {
                Some(records) => return self.end(snapshot, records).map(|()| Outcome::Added),
                None => self.file.discard(snapshot),
            }
        }
        Ok(Outcome::Elusive)
    }

    /// Writes the records of one version in the order of their keys, and returns their number. `None` if a chunk is missing.
    async fn add_version(
        &mut self,
        key: &Key,
        manifest: &Value,
        follower: &dyn FileBackup,
    ) -> Result<Option<u64>, Failure> {
        let (client, content_type) = (self.client, manifest.content_type.as_ref());
        let (mut wanted, mut records) = (BTreeSet::new(), 1);
        // A client may have written a manifest that names billions of chunks. Then one of the first is missing.
        for (nth, chunk) in
            follower.chunks_of(&manifest.bytes, content_type).filter(|chunk| !self.survey.has_part(chunk)).enumerate()
        {
            if nth % 1024 == 1023 && read(client, &chunk).await?.is_none() {
                return Ok(None);
            }
            wanted.insert(chunk);
        }
        let uploads = follower.records_of(&manifest.bytes, content_type);
        wanted.extend(uploads.iter().filter(|record| !self.survey.has_part(record)).cloned());
        self.write(key, &manifest.bytes, content_type, manifest.expires_in_ms)?;
        let values = stream::iter(wanted).map(|key| async move { (read(client, &key).await, key) });
        let mut values = values.buffered(CHUNKS_AT_ONCE);
        while let Some((value, key)) = values.next().await {
            match value? {
                Some(value) => self.write(&key, &value.bytes, value.content_type.as_ref(), value.expires_in_ms)?,
                // A file can be read without the records of its uploads.
                None if uploads.contains(&key) => continue,
                None => return Ok(None),
            }
            records += 1;
        }
        Ok(Some(records))
    }

    fn add_deletion(&mut self, key: &Key) -> Result<(), Failure> {
        let snapshot = self.file.next_snapshot();
        self.write(key, &[], ContentType::new(DELETED).as_ref(), None)?;
        self.end(snapshot, 1)
    }

    fn write(
        &mut self,
        key: &Key,
        value: &[u8],
        content_type: Option<&ContentType>,
        ttl_ms: Option<u64>,
    ) -> Result<(), Failure> {
        let (content_type, mut scanned) = (content_type.map(ContentType::stored_bytes), Vec::new());
        Record { key: key.as_bytes(), value, content_type, ttl_ms, hash: 0 }.write(&mut scanned);
        let part = Part { scanned: scanned.into(), ..Part::default() };
        self.file.add_part(part, unix_ms()).map_err(|error| cannot_write(self.folder, &error))
    }

    fn end(&mut self, snapshot: SnapshotOffset, records: u64) -> Result<(), Failure> {
        self.file
            .end_snapshot(NO_PARTITION, Digest { sum: 0, records })
            .map_err(|error| cannot_write(self.folder, &error))?;
        let found =
            Survey::of(self.file, snapshot, &Selection::default()).map_err(|flaw| unreadable(self.folder, &flaw))?;
        self.survey.add(found);
        Ok(())
    }
}

/// The value of `key`; `None` also if it holds a collection.
async fn read(client: &Client, key: &Key) -> Result<Option<Value>, ClientError> {
    match client.get(key, Consistency::Linearizable).await {
        Err(error) if error.is_wrong_type() => Ok(None),
        answer => answer,
    }
}
