//! The garbage collector for files: finds chunks that belong to no file, and deletes them.
//!
//! Only the leader collects. If two nodes do so for a moment, the compare-and-set of each claim lets one of them win.
//! The documentation of [`super`] explains why no chunk in use is ever deleted.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use jumpgate_types::api::{Key, UPLOADS};
use jumpgate_types::base::{Instant, Version};

use super::manifest::Manifest;
use super::path::{FilePath, PREFIX};
use super::record::{self, Record, State};
use super::store::{CasResult, Store, StoreClient, delete_chunk};
use super::upload::RENEW_AFTER;
use super::upload_id::UploadId;
use super::{FileError, IN_FLIGHT_MAX};

/// An upload whose record is unchanged for this long is abandoned. This is several times the interval at which uploads
/// renew their records, and longer than any request.
const UPLOAD_GRACE: Duration = Duration::from_secs(600);
/// How long replaced chunks stay for their readers. Longer than any rename, so that no claim races with one.
const RETIRED_GRACE: Duration = Duration::from_secs(60);

/// Records on a page.
const PAGE_KEYS: u32 = 1000;
/// The most uploads in one round; the others wait for the next.
const UPLOADS_MAX: usize = 1000;
/// How many settled records a round checks. They need checks because a client may have deleted their manifests by key.
const SETTLED_CHECKED: usize = 100;
/// The upper limit of that number, which grows while rounds find records without a manifest.
const SETTLED_CHECKED_MAX: usize = 100 * SETTLED_CHECKED;
/// The most uploads that are watched at once. Further uploads are found when these are done.
const WATCHED_MAX: usize = 100_000;

const _: () = assert!(RENEW_AFTER.as_secs() * 4 < UPLOAD_GRACE.as_secs());

/// An upload's record, as a listing found it.
struct StoredRecord {
    upload: UploadId,
    version: Version,
    record: Record,
}

/// Watches records that aren't settled.
#[derive(Debug)]
pub struct Collector {
    /// The version of each watched record, and since when the record has had it, by this collector's own clock.
    watched: BTreeMap<UploadId, (Version, Instant)>,
    /// The last settled record that was checked; `None` before the first.
    checked: Option<UploadId>,
    /// How many settled records the next round checks.
    checks: usize,
}

impl Default for Collector {
    fn default() -> Self {
        Self { watched: BTreeMap::new(), checked: None, checks: SETTLED_CHECKED }
    }
}

impl Collector {
    /// Checks all records once, and deletes uploads that have not changed for long enough. Returns their number.
    ///
    /// # Errors
    /// If the store refuses. A later round continues.
    pub async fn round<S: Store>(
        &mut self,
        store_client: &mut StoreClient<S>,
        now: Instant,
    ) -> Result<usize, FileError> {
        let (due, settled) = self.scan(store_client, now).await?;
        let mut unnamed = BTreeMap::new();
        for StoredRecord { upload, version, record } in settled {
            if naming(store_client, upload, &record).await?.is_empty() {
                unnamed.insert(upload, (version, record));
            }
        }
        self.checks = if unnamed.is_empty() { SETTLED_CHECKED } else { (10 * self.checks).min(SETTLED_CHECKED_MAX) };
        if !unnamed.is_empty() {
            find_again(store_client, unnamed).await?;
        }
        let mut removed = 0;
        for StoredRecord { upload, version, record } in due {
            self.watched.remove(&upload);
            removed += usize::from(remove(store_client, upload, version, &record).await?);
        }
        Ok(removed)
    }

    /// The records that have not changed for long enough, and the next settled ones.
    async fn scan<S: Store>(
        &mut self,
        store_client: &mut StoreClient<S>,
        now: Instant,
    ) -> Result<(Vec<StoredRecord>, Vec<StoredRecord>), FileError> {
        let (mut seen, mut due, mut settled, mut after) = (BTreeMap::new(), Vec::new(), Vec::new(), None::<Key>);
        loop {
            let page = store_client.page(UPLOADS.as_bytes(), after, PAGE_KEYS, true).await?;
            for item in page.items {
                let record = item.value.as_deref().and_then(Record::read);
                let (Some(upload), Some(record)) = (UploadId::of_record(item.key.as_str()), record) else { continue };
                let grace = match record.state {
                    State::Settled => {
                        if settled.len() < self.checks && Some(upload) > self.checked {
                            settled.push(StoredRecord { upload, version: item.version, record });
                        }
                        continue;
                    }
                    State::Uploading => UPLOAD_GRACE,
                    State::Retired | State::Deleting => RETIRED_GRACE,
                };
                let known = self.watched.get(&upload).filter(|(version, _)| *version == item.version);
                let since = known.map_or(now, |(_, since)| *since);
                if now.since(since) >= grace && due.len() < UPLOADS_MAX {
                    due.push(StoredRecord { upload, version: item.version, record });
                }
                if seen.len() < WATCHED_MAX {
                    seen.insert(upload, (item.version, since));
                }
            }
            match page.next_after {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        self.watched = seen;
        // After the last settled record, the next round starts from the first again.
        self.checked = settled.last().filter(|_| settled.len() == self.checks).map(|last| last.upload);
        Ok((due, settled))
    }
}

/// Searches all manifests for uploads that aren't at the paths in their records. A client may have moved a manifest by
/// its key, or an export may be older than a rename. An upload that is found nowhere is retired.
async fn find_again<S: Store>(
    store_client: &mut StoreClient<S>,
    unnamed: BTreeMap<UploadId, (Version, Record)>,
) -> Result<(), FileError> {
    let (mut paths, mut after) = (BTreeMap::<UploadId, Vec<String>>::new(), None);
    loop {
        let page = store_client.page(PREFIX.as_bytes(), after, PAGE_KEYS, true).await?;
        if page.degraded {
            return Ok(());
        }
        for item in &page.items {
            let manifest = item.value.as_deref().and_then(|bytes| Manifest::read(bytes, item.content_type.as_ref()));
            let Some(path) = item.key.as_str().strip_prefix(PREFIX) else { continue };
            for segment in manifest.iter().flat_map(|manifest| &manifest.segments) {
                if unnamed.contains_key(&segment.upload) {
                    paths.entry(segment.upload).or_default().push(path.to_owned());
                }
            }
        }
        after = page.next_after;
        if after.is_none() {
            break;
        }
    }
    for (upload, (version, record)) in unnamed {
        let next = match paths.remove(&upload) {
            Some(paths) => Record { paths, ..record.become_state(State::Settled) },
            None => record.become_state(State::Retired),
        };
        let (bytes, kind) = next.to_value();
        // If another operation has changed the record meanwhile, that change is newer and wins.
        store_client.set(upload.key(), bytes, kind, Some(version)).await?;
    }
    Ok(())
}

/// The paths in `record` whose manifests name the upload.
async fn naming<S: Store>(
    store_client: &mut StoreClient<S>,
    upload: UploadId,
    record: &Record,
) -> Result<Vec<FilePath>, FileError> {
    let mut naming = Vec::new();
    for path in record::paths(record, store_client.key_bytes_max()) {
        match store_client.entry(&path).await {
            Ok(Some(entry)) if entry.manifest.names(upload) => naming.push(path),
            Ok(_) | Err(FileError::Foreign(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(naming)
}

/// Claims an upload, and deletes it unless a manifest names it. Returns whether it was deleted.
async fn remove<S: Store>(
    store_client: &mut StoreClient<S>,
    upload: UploadId,
    version: Version,
    record: &Record,
) -> Result<bool, FileError> {
    let claim = record.become_state(State::Deleting);
    let (bytes, kind) = claim.to_value();
    if store_client.set(upload.key(), bytes, kind, Some(version)).await? == CasResult::Conflict {
        return Ok(false);
    }
    // Read the record again after the claim, because only from then on can no rename add another path.
    let Some((claimed, version)) = record::read(store_client, upload).await?.filter(|(record, _)| *record == claim)
    else {
        return Ok(false);
    };
    let naming = naming(store_client, upload, &claimed).await?;
    if naming.is_empty() {
        delete_all_chunks(store_client, upload).await?;
        return Ok(store_client.unset(upload.key(), version).await? != CasResult::Conflict);
    }
    let paths = naming.iter().map(FilePath::as_str).map(str::to_owned).collect();
    let (bytes, kind) = Record { paths, ..claimed.become_state(State::Settled) }.to_value();
    store_client.set(upload.key(), bytes, kind, Some(version)).await.map(|_| false)
}

/// Deletes all existing chunks.
async fn delete_all_chunks<S: Store>(store_client: &mut StoreClient<S>, upload: UploadId) -> Result<(), FileError> {
    let prefix = upload.chunks();
    let mut after = None;
    loop {
        let page = store_client.page(prefix.as_bytes(), after, PAGE_KEYS, false).await?;
        let store = store_client.store();
        let deletes = page.items.into_iter().map(|item| delete_chunk(store.clone(), item.key));
        let mut deletes = futures_util::stream::iter(deletes).buffer_unordered(IN_FLIGHT_MAX);
        while let Some(deleted) = deletes.next().await {
            deleted?;
        }
        match page.next_after {
            Some(next) => after = Some(next),
            None => return Ok(()),
        }
    }
}
