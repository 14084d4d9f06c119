//! Decides which chunks and upload records a full export needs for its files. An export reads manifests first and
//! chunks last, so files may appear, disappear and change in between.

use std::collections::BTreeMap;

use jumpgate_types::api::{ContentType, Key};

use super::manifest::Manifest;
use super::path::PREFIX;
use super::record::{Record, State};
use super::upload_id::UploadId;

/// The files of an export, and their chunks that are still missing.
#[derive(Debug, Default)]
pub struct Backup {
    /// For each upload that a manifest names: the key of the manifest, and the number of chunks to follow.
    uploads: BTreeMap<UploadId, (String, u64)>,
}

impl Backup {
    /// Whether the value under `key` may be a file's manifest.
    #[must_use]
    pub fn is_of_files(key: &str) -> bool {
        key.starts_with(PREFIX)
    }

    /// Notes that this value is in the export. If it is a manifest, its chunks must follow.
    pub fn add(&mut self, key: &str, value: &[u8], content_type: Option<&ContentType>) {
        let segments = Manifest::read(value, content_type).map(|manifest| manifest.segments).unwrap_or_default();
        for segment in segments {
            let chunks = segment.size.div_ceil(segment.chunk);
            self.uploads.entry(segment.upload).or_insert_with(|| (key.to_owned(), chunks));
        }
    }

    /// Whether the export needs the value under this reserved key. A chunk that no exported file uses belongs to a
    /// newer, deleted or replaced file. It is left out, because after an import nothing would ever delete it.
    pub fn takes(&mut self, key: &str) -> bool {
        if let Some(upload) = UploadId::of_record(key) {
            return self.uploads.contains_key(&upload);
        }
        let Some(upload) = UploadId::of_chunk(key) else { return true };
        let Some((_, missing)) = self.uploads.get_mut(&upload) else { return false };
        *missing = missing.saturating_sub(1);
        true
    }

    /// If `key` is the record of a settled upload that no exported manifest names, returns the keys of the files in
    /// that record. Such a file was created, deleted or moved between the reading of the manifests and of the record.
    #[must_use]
    pub fn unnamed(&self, key: &str, value: &[u8]) -> Vec<String> {
        let is_unnamed = UploadId::of_record(key).is_some_and(|upload| !self.uploads.contains_key(&upload));
        let record = Record::read(value).filter(|record| is_unnamed && record.state == State::Settled);
        record.into_iter().flat_map(|record| record.paths).map(|path| format!("{PREFIX}{path}")).collect()
    }

    /// The keys of the chunks that a manifest names, one upload after the other. None if the value is no manifest.
    pub fn chunks_of(value: &[u8], content_type: Option<&ContentType>) -> impl Iterator<Item = Key> + use<> {
        let segments = Manifest::read(value, content_type).into_iter().flat_map(|manifest| manifest.segments);
        segments
            .flat_map(|segment| (0..segment.size.div_ceil(segment.chunk)).map(move |nth| segment.upload.chunk_key(nth)))
    }

    /// The keys of the records of a manifest's uploads.
    #[must_use]
    pub fn records_of(value: &[u8], content_type: Option<&ContentType>) -> Vec<Key> {
        let segments = Manifest::read(value, content_type).into_iter().flat_map(|manifest| manifest.segments);
        segments.map(|segment| segment.upload.key()).collect()
    }

    /// The keys of files that are incomplete in the export, because their chunks were deleted too early.
    #[must_use]
    pub fn broken(&self) -> Vec<&str> {
        let mut keys: Vec<&str> =
            self.uploads.values().filter(|(_, missing)| *missing > 0).map(|(key, _)| &**key).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::RESERVED;

    use super::super::manifest::Segment;
    use super::*;

    fn manifest(upload: u128, chunks: u64) -> (Vec<u8>, ContentType) {
        let segment = Segment { upload: UploadId(upload), size: chunks * 100 - 1, chunk: 100, hash: "0".repeat(64) };
        let (bytes, kind) = Manifest::new(vec![segment], None, 7).to_value();
        (bytes.to_vec(), kind)
    }

    #[test]
    fn an_export_has_the_chunks_of_its_own_files_and_says_which_are_missing() {
        let mut backup = Backup::default();
        for (key, upload, chunks) in [("files/a", 1, 2), ("files/b", 2, 3)] {
            let (bytes, kind) = manifest(upload, chunks);
            backup.add(key, &bytes, Some(&kind));
        }
        backup.add("files/c", b"something else", None);
        assert_eq!(backup.broken(), ["files/a", "files/b"]);
        let mut takes = |key: jumpgate_types::api::Key| backup.takes(key.as_str());
        for (upload, chunks) in [(1, 2), (2, 2)] {
            for index in 0..chunks {
                assert!(takes(UploadId(upload).chunk_key(index)));
            }
            assert!(takes(UploadId(upload).key()));
        }
        assert!(!takes(UploadId(3).chunk_key(0)) && !takes(UploadId(3).key()), "of a file that came later");
        assert!(takes(format!("{RESERVED}other").parse().expect("a key")), "what files aren't made of");
        assert_eq!(backup.broken(), ["files/b"], "its last chunk was deleted meanwhile");
    }
}
