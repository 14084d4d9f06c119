//! Surveys the contents of a backup: the keys of each key space, and which uploaded files are complete in it.
//!
//! The manifest of a file, its chunks and the record of their upload lie in different partitions, so they are saved at
//! different moments. [Supplements](super::supplement) add the parts that are missing for that reason. A manifest in a
//! later snapshot replaces the earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Seek};

use jumpgate_backup::snapshot::Record;
use jumpgate_commands::functions::{Library, libraries_in};
use jumpgate_commands::loaded_scripts::Request;
use jumpgate_types::api::members::STAGING;
use jumpgate_types::api::{
    CollectionId, CollectionKind, ContentType, Database, FILES, Key, KeySpace, LAST_BACKUP, UPLOADS,
};
use jumpgate_types::codec;
use jumpgate_types::redis::Hold;

use super::file::{BackupFile, Flaw, SnapshotOffset, Totals};
use crate::FileBackup;
use crate::memory_estimate;

/// An empty value of this type cancels the manifest in an earlier snapshot.
pub(super) const DELETED: &str = "application/vnd.jumpgate.deleted";

/// Which keys of a backup are wanted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    /// `None` for all.
    pub(crate) space: Option<KeySpace>,
    pub(crate) prefix: Vec<u8>,
}

/// The wanted keys of some snapshots.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The numbers of clients' keys.
    pub(crate) keys: BTreeMap<KeySpace, u64>,
    bytes: u64,
    /// The approximate memory that the wanted keys and all chunks take in a node.
    pub(crate) memory_bytes: u64,
    /// Whether there are held jobs. A list whose jobs are all held has no record, and isn't counted in `keys`.
    has_held_jobs: bool,
    /// The libraries of functions.
    pub(crate) libraries: Vec<Library>,
    /// The values that may be manifests.
    manifests: BTreeMap<Key, Manifest>,
    /// The main key space's reserved keys with their snapshots and sizes, and with their values if they are records of
    /// uploads.
    reserved: BTreeMap<Key, (SnapshotOffset, u64, Vec<u8>)>,
}

#[derive(Debug)]
struct Manifest {
    snapshot: SnapshotOffset,
    value: Vec<u8>,
    content_type: Option<ContentType>,
}

/// The files among the wanted keys.
#[derive(Debug, Default)]
pub(crate) struct Files {
    /// The keys of the complete files, with the snapshots that have them.
    pub(crate) manifests: BTreeMap<Key, SnapshotOffset>,
    /// The reserved keys that the complete files need, and their size.
    pub(crate) parts: BTreeMap<Key, SnapshotOffset>,
    part_bytes: u64,
    /// The keys of the files that lack chunks.
    pub(crate) broken: BTreeSet<Key>,
    /// The keys of the files that were deleted while the backup was taken.
    pub(crate) deleted: BTreeSet<Key>,
    /// The keys of the files that have a complete upload and no manifest.
    pub(crate) unnamed: BTreeSet<String>,
}

impl Selection {
    /// Whether `key` is a client's key, and wanted.
    pub(crate) fn has(&self, key: &Key) -> bool {
        let is_ours = !key.is_storable()
            || key.is_text() && key.is_reserved()
            || key.space().database().is_some_and(Database::is_hidden)
            || key.name().starts_with(STAGING.as_bytes());
        !is_ours && self.has_space(key.space()) && (self.prefix.is_empty() || key.name().starts_with(&self.prefix))
    }

    fn has_space(&self, space: KeySpace) -> bool {
        self.space.is_none_or(|wanted| wanted == space)
    }
}

impl Survey {
    /// Reads one snapshot, and checks that it matches its partition's digest.
    pub(crate) fn of(
        file: &mut BackupFile<impl Read + Seek>,
        snapshot: SnapshotOffset,
        selection: &Selection,
    ) -> Result<Self, Flaw> {
        let mut survey = Self::default();
        file.records(snapshot, &mut |record| survey.note(record, snapshot, selection)).map(|()| survey)
    }

    fn note(&mut self, record: Record<'_>, snapshot: SnapshotOffset, selection: &Selection) {
        let Some(key) = Key::from_stored(record.key) else { return };
        if selection.has(&key) {
            *self.keys.entry(key.space()).or_default() += 1;
            self.bytes += (key.name().len() + record.value.len()) as u64;
            self.memory_bytes += memory_of(&record);
            if may_be_manifest(record.key, record.content_type) {
                let content_type = record.content_type.and_then(ContentType::from_stored_bytes);
                self.manifests.insert(key, Manifest { snapshot, value: record.value.to_vec(), content_type });
            }
        } else if key.space() == KeySpace::Database(Database::SCRIPTS) && key == Request::libraries_key() {
            self.libraries = libraries_in(record.value).unwrap_or_default();
        } else if key.is_hold() {
            self.has_held_jobs |= codec::decode::<Hold>(record.value).is_ok_and(|hold| selection.has(&hold.list));
        } else if !key.is_storable() {
            self.bytes += record.value.len() as u64;
            if let Some((id, address)) =
                CollectionId::of_row(record.key).filter(|(id, _)| selection.has_space(id.space))
            {
                let is_sorted = id.kind == CollectionKind::SortedSet;
                self.memory_bytes += memory_estimate::of_row(address.len() + record.value.len(), is_sorted) as u64;
            }
        } else if key.is_text() && key.is_reserved() && selection.has_space(KeySpace::Main) {
            let name = key.as_str();
            if name != LAST_BACKUP && !name.starts_with(STAGING) {
                let value = if name.starts_with(UPLOADS) { record.value.to_vec() } else { Vec::new() };
                self.memory_bytes += memory_of(&record);
                self.reserved.insert(key, (snapshot, record.value.len() as u64, value));
            }
        }
    }

    /// Whether any key is wanted.
    pub(crate) fn has_any(&self) -> bool {
        !self.keys.is_empty() || self.has_held_jobs
    }

    /// Adds the survey of another snapshot.
    pub(crate) fn add(&mut self, other: Self) {
        other.keys.into_iter().for_each(|(space, keys)| *self.keys.entry(space).or_default() += keys);
        self.bytes += other.bytes;
        self.memory_bytes += other.memory_bytes;
        self.libraries.extend(other.libraries);
        for (key, manifest) in other.manifests {
            let is_deleted = manifest.is_deleted();
            let replaces = self.manifests.insert(key, manifest).is_some_and(|earlier| !earlier.is_deleted());
            self.keys.entry(KeySpace::Main).and_modify(|keys| *keys -= u64::from(is_deleted) + u64::from(replaces));
        }
        self.reserved.extend(other.reserved);
    }

    /// Whether the newest manifest under `key` has this `value`.
    pub(crate) fn has_manifest(&self, key: &Key, value: &[u8]) -> bool {
        self.manifests.get(key).is_some_and(|manifest| manifest.value == value)
    }

    /// Whether a snapshot has this chunk, or this record of an upload.
    pub(crate) fn has_part(&self, key: &Key) -> bool {
        self.reserved.contains_key(key)
    }

    /// The chunks of files that were replaced or deleted don't count.
    pub(crate) fn totals(&self, files: &Files) -> Totals {
        Totals { keys: self.keys.values().sum(), bytes: self.bytes + files.part_bytes }
    }

    /// Classifies the files. Call this after all snapshots were added.
    pub(crate) fn files(&self, mut follower: Box<dyn FileBackup>, selection: &Selection) -> Files {
        let mut files = Files::default();
        for (key, manifest) in &self.manifests {
            let Manifest { snapshot, value, content_type } = manifest;
            if manifest.is_deleted() {
                files.deleted.insert(key.clone());
            } else if follower.chunks_of(value, content_type.as_ref()).all(|chunk| self.has_part(&chunk)) {
                follower.add(key.as_str(), value, content_type.as_ref());
                files.manifests.insert(key.clone(), *snapshot);
            } else {
                files.broken.insert(key.clone());
            }
        }
        let named: BTreeSet<&str> = self.manifests.keys().map(Key::as_str).collect();
        for (key, (snapshot, bytes, value)) in &self.reserved {
            if follower.takes(key.as_str()) {
                files.parts.insert(key.clone(), *snapshot);
                files.part_bytes += bytes;
            } else {
                let paths = follower.unnamed(key.as_str(), value);
                if !paths.iter().any(|path| named.contains(&**path)) {
                    files
                        .unnamed
                        .extend(paths.into_iter().filter(|path| path.as_bytes().starts_with(&selection.prefix)));
                }
            }
        }
        files
    }
}

impl Manifest {
    fn is_deleted(&self) -> bool {
        self.value.is_empty() && self.content_type.as_ref().is_some_and(|kind| kind.as_str() == DELETED)
    }
}

impl Files {
    /// Whether `key` is that of a manifest.
    pub(crate) fn has(&self, key: &Key) -> bool {
        self.manifests.contains_key(key) || self.broken.contains(key) || self.deleted.contains(key)
    }
}

fn memory_of(record: &Record<'_>) -> u64 {
    let value_bytes = record.value.len() + record.content_type.map_or(0, <[u8]>::len);
    memory_estimate::of_record(record.key.len(), value_bytes, record.ttl_ms.is_some()) as u64
}

/// Whether a value with the stored bytes of this key and content type may list the chunks of a file.
pub(crate) fn may_be_manifest(key: &[u8], content_type: Option<&[u8]>) -> bool {
    key.starts_with(FILES.as_bytes()) && content_type.is_some_and(|it| it.starts_with(b"application/vnd."))
}

/// The message about a file that lacks chunks in a backup.
pub(crate) fn lacks(key: &Key) -> String {
    format!("{key} is not in it, because some of its chunks were missing")
}
