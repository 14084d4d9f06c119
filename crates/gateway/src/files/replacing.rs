//! Remembers that an upload was to replace a file, so that no client resumes that upload at the end of the old file.
//!
//! A broken upload changes nothing, but FTP clients expect its first part under the name:
//!
//! 1. A client begins to replace a file, and its session breaks.
//! 2. The client connects again, maybe to another node, and asks for the size. It gets the size of the old file.
//! 3. The client sends the new file from that offset on, and the result would begin with the old bytes.
//!
//! The note is written before the first byte is accepted, because the node itself may fail. The note is in the record
//! of the old file's first upload, so it survives appends, and disappears when the file is replaced, renamed or
//! deleted. An empty file has no record and needs no note. Earlier releases ignore the note.

use super::record::{self, Record, Replacing, State};
use super::store::{Store, StoreClient};
use super::{FileError, FilePath, Manifest};

/// Uploads that begin within this time share one note, so that many writers of one file don't compete for its record.
const TOGETHER_WITHIN_MS: u64 = 1000;

/// Notes on the file at `path`, if there is one, that an upload is to replace it.
///
/// # Errors
/// If the store refuses.
pub async fn note_replacing<S: Store>(
    store_client: &mut StoreClient<S>,
    path: &FilePath,
    replacing: Replacing,
) -> Result<(), FileError> {
    let entry = store_client.entry(path).await?;
    let Some(first) = entry.as_ref().and_then(|entry| entry.manifest.segments.first()) else { return Ok(()) };
    record::change(store_client, first.upload, |record| {
        let record = record.cloned().unwrap_or_else(|| Record::new(State::Settled, path));
        let is_known = matches!(
            (&record.replacing, &replacing),
            (Some(Replacing::Begun { at_ms: before_ms, .. }), Replacing::Begun { at_ms, .. })
                if at_ms.abs_diff(*before_ms) < TOGETHER_WITHIN_MS
        );
        Ok((!is_known).then(|| Record { replacing: Some(replacing.clone()), ..record.become_state(record.state) }))
    })
    .await
}

/// The note on this file, if an upload was to replace it.
///
/// # Errors
/// If the store refuses.
pub async fn replacing<S: Store>(
    store_client: &mut StoreClient<S>,
    file: &Manifest,
) -> Result<Option<Replacing>, FileError> {
    let Some(first) = file.segments.first() else { return Ok(None) };
    Ok(record::read(store_client, first.upload).await?.and_then(|(record, _)| record.replacing))
}
