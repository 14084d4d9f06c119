//! Operations on names: status, delete, rename, and folders.

use jumpgate_types::api::{ContentType, Item, Key};

use super::FileError;
use super::list::list;
use super::manifest::{Conditions, Entry, Manifest, Marker};
use super::path::{FilePath, FolderPath, TreePath};
use super::record::{self, ATTEMPTS_MAX, State};
use super::store::{self, CasResult, Store, StoreClient};

/// The most entries in a folder that can be renamed, including subfolders. Each is a rename of its own.
const RENAMED_MAX: usize = 1000;

/// The thing that a path names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stat {
    /// A file, as it is stored now.
    File(Box<Entry>),
    /// A folder, and when it was made, in milliseconds since 1970; none if it exists only through its files.
    Folder(Option<u64>),
}

/// The file or folder at `path`.
///
/// # Errors
/// If there is nothing, or the store refuses.
pub async fn stat<S: Store>(store_client: &mut StoreClient<S>, path: &TreePath) -> Result<Stat, FileError> {
    if let TreePath::File(file) = path
        && let Some(entry) = store_client.entry(file).await?
    {
        return Ok(Stat::File(Box::new(entry)));
    }
    let folder = path.clone().folder();
    if folder.is_root() {
        return Ok(Stat::Folder(None));
    }
    let page = store_client.page(folder.key().as_bytes(), None, 1, true).await?;
    let Some(first) = page.items.first() else {
        return match page.next_after {
            // The first file was deleted while it was read, and there are others.
            Some(_) => Ok(Stat::Folder(None)),
            None if page.degraded => Err(store::unknown()),
            None => Err(FileError::NotFound),
        };
    };
    let marker = first.value.as_deref().filter(|_| first.key == folder.key());
    Ok(Stat::Folder(marker.and_then(|bytes| Marker::date(bytes, first.content_type.as_ref()))))
}

/// Sets the date of a file or folder. A folder that exists only through its files is made first.
///
/// # Errors
/// If there is nothing, or the store refuses.
pub async fn set_modified<S: Store>(
    store_client: &mut StoreClient<S>,
    path: &TreePath,
    modified_ms: u64,
) -> Result<(), FileError> {
    for _ in 0..ATTEMPTS_MAX {
        let (key, (bytes, kind), version) = match (stat(store_client, path).await?, path) {
            (Stat::File(entry), TreePath::File(file)) => {
                (file.key(), Manifest { modified_ms, ..entry.manifest }.to_value(), Some(entry.version))
            }
            _ => {
                let folder = path.clone().folder();
                folder.as_file().ok_or_else(|| FileError::Conflict("the root has no date".to_owned()))?;
                let marker = store_client.value(folder.key()).await?;
                (folder.key(), Marker { modified_ms }.to_value(), marker.map(|marker| marker.version))
            }
        };
        if store_client.set(key, bytes, kind, version).await? != CasResult::Conflict {
            return Ok(());
        }
    }
    Err(FileError::Busy)
}

/// Deletes a file. Returns the number of nodes that have the delete.
///
/// # Errors
/// If there is none, the conditions don't hold, or the store refuses.
pub async fn delete<S: Store>(
    store_client: &mut StoreClient<S>,
    path: &FilePath,
    conditions: &Conditions,
) -> Result<u8, FileError> {
    for _ in 0..ATTEMPTS_MAX {
        let Some(entry) = store_client.entry(path).await? else {
            return Err(conditions.check(None).err().unwrap_or(FileError::NotFound));
        };
        conditions.check(Some(&entry))?;
        for segment in &entry.manifest.segments {
            record::retire(store_client, segment.upload, path).await?;
        }
        if let CasResult::Done { copies, .. } = store_client.unset(path.key(), entry.version).await? {
            return Ok(copies);
        }
    }
    Err(FileError::Busy)
}

/// Makes a folder that exists without files, too.
///
/// # Errors
/// If it exists, a file has its name, or the store refuses.
pub async fn create_folder<S: Store>(
    store_client: &mut StoreClient<S>,
    folder: &FolderPath,
    modified_ms: u64,
) -> Result<u8, FileError> {
    let exists = || FileError::Conflict("the folder exists already".to_owned());
    let file = folder.as_file().ok_or_else(exists)?;
    check_above(store_client, &file).await?;
    if store_client.entry(&file).await?.is_some() {
        return Err(FileError::Conflict("a file has this name".to_owned()));
    }
    if store_client.has_keys(folder).await? {
        return Err(exists());
    }
    let (bytes, kind) = Marker { modified_ms }.to_value();
    match store_client.set(folder.key(), bytes, kind, None).await? {
        CasResult::Done { copies, .. } => Ok(copies),
        CasResult::Conflict => Err(exists()),
    }
}

/// Writes a marker for the folder of `path` if it has become empty, so that it still exists.
///
/// # Errors
/// If the store refuses.
pub async fn keep_folder<S: Store>(
    store_client: &mut StoreClient<S>,
    path: &FilePath,
    modified_ms: u64,
) -> Result<(), FileError> {
    let Some(folder) = path.ancestors().next().map(|above| above.as_folder()) else { return Ok(()) };
    if !store_client.has_keys(&folder).await? {
        let (bytes, kind) = Marker { modified_ms }.to_value();
        store_client.set(folder.key(), bytes, kind, None).await?;
    }
    Ok(())
}

/// Removes an empty folder.
///
/// # Errors
/// If there is none, it isn't empty, it is the root, or the store refuses.
pub async fn remove_folder<S: Store>(store_client: &mut StoreClient<S>, folder: &FolderPath) -> Result<u8, FileError> {
    if folder.is_root() {
        return Err(FileError::Conflict("the root can't be removed".to_owned()));
    }
    let key = folder.key();
    let page = store_client.page(key.as_bytes(), None, 2, false).await?;
    let Some(marker) = page.items.first() else {
        return Err(if page.degraded { store::unknown() } else { FileError::NotFound });
    };
    if marker.key != key || page.items.len() > 1 {
        return Err(FileError::NotEmpty);
    }
    match store_client.unset(key, marker.version).await? {
        CasResult::Done { copies, .. } => Ok(copies),
        CasResult::Conflict => Err(FileError::Busy),
    }
}

/// Renames a file or folder. An existing file with the new name is replaced. A folder is moved entry by entry, so if
/// that fails in the middle, only some entries have moved.
///
/// # Errors
/// If there is nothing, the new name isn't possible, or the store refuses.
pub async fn rename<S: Store>(
    store_client: &mut StoreClient<S>,
    from: &FilePath,
    to: &FilePath,
) -> Result<(), FileError> {
    if let Some(entry) = store_client.entry(from).await? {
        if from == to {
            return Ok(());
        }
        check_path_is_free(store_client, to).await?;
        return rename_file(store_client, from, to, entry).await;
    }
    let (from_folder, to_folder) = (from.as_folder(), to.as_folder());
    if !store_client.has_keys(&from_folder).await? {
        return Err(FileError::NotFound);
    }
    if to_folder.as_str().starts_with(from_folder.as_str()) {
        return if from == to {
            Ok(())
        } else {
            Err(FileError::Conflict("a folder can't move into itself".to_owned()))
        };
    }
    if store_client.entry(to).await?.is_some() {
        return Err(FileError::Conflict("a file has the new name".to_owned()));
    }
    check_above(store_client, to).await?;
    if store_client.has_keys(&to_folder).await? && !list(store_client, &to_folder, None, 1).await?.entries.is_empty() {
        let why = "the folder of the new name isn't empty; if an earlier rename broke off, rename the remaining files";
        return Err(FileError::Conflict(why.to_owned()));
    }
    rename_folder(store_client, &from_folder, &to_folder).await
}

async fn rename_folder<S: Store>(
    store_client: &mut StoreClient<S>,
    from: &FolderPath,
    to: &FolderPath,
) -> Result<(), FileError> {
    let page = store_client.page(from.key().as_bytes(), None, RENAMED_MAX as u32 + 1, false).await?;
    if page.next_after.is_some() || page.items.len() > RENAMED_MAX {
        return Err(FileError::TooLarge(format!("a folder of more than {RENAMED_MAX} entries can't be renamed")));
    }
    // Check every new name first: one that is too long must not leave half of a folder behind.
    let moves: Vec<(Item, TreePath, TreePath)> = page
        .items
        .into_iter()
        .filter_map(|item| {
            let old = path_of(&item.key, store_client.key_bytes_max())?;
            let new = match &old {
                TreePath::File(file) => moved_text(file.as_str(), from, to)?,
                TreePath::Folder(folder) => moved_text(folder.as_str(), from, to)?,
            };
            Some(TreePath::new(new.as_bytes(), store_client.key_bytes_max()).map(|new| (item, old, new)))
        })
        .collect::<Result<_, _>>()?;
    for (item, old, new) in moves {
        match (old, new) {
            (TreePath::File(old), TreePath::File(new)) => {
                if let Some(entry) = store_client.entry(&old).await? {
                    rename_file(store_client, &old, &new, entry).await?;
                }
            }
            (TreePath::Folder(old), TreePath::Folder(new)) => move_marker(store_client, &old, &new, &item).await?,
            _ => return Err(FileError::Unexpected),
        }
    }
    Ok(())
}

async fn move_marker<S: Store>(
    store_client: &mut StoreClient<S>,
    old: &FolderPath,
    new: &FolderPath,
    item: &Item,
) -> Result<(), FileError> {
    let Some(value) = store_client.value(item.key.clone()).await? else { return Ok(()) };
    if value.content_type.as_ref().is_some_and(ContentType::is_head) {
        return Err(FileError::Foreign(item.key.to_string()));
    }
    if let Some(kind) = value.content_type.clone() {
        // If the marker exists already, that is fine.
        store_client.set(new.key(), value.bytes.clone(), kind, None).await?;
    }
    store_client.unset(old.key(), value.version).await.map(|_| ())
}

/// Moves a manifest. The order of the steps ensures that after a crash the file has its old name, or both names, and
/// that its uploads' records list every path that may use them:
///
/// 1. Each upload's record names both paths. If an upload is being deleted, the rename fails.
/// 2. The old manifest must be unchanged.
/// 3. The uploads of an existing file with the new name are retired, and its manifest is replaced.
/// 4. Every record must still name the new path, and none may be deleted. Otherwise this process was paused for so long
///    that a collector has claimed the upload, and the new name is removed again.
/// 5. The old manifest is deleted, unless a newer file has been written there. If another rename was faster, the file keeps the
///    new names of both.
/// 6. The old path is removed from the records ([`record::end_move`]), unless something else has changed them.
async fn rename_file<S: Store>(
    store_client: &mut StoreClient<S>,
    from: &FilePath,
    to: &FilePath,
    entry: Entry,
) -> Result<(), FileError> {
    let mut moves = Vec::new();
    for segment in &entry.manifest.segments {
        moves.push(record::begin_move(store_client, segment.upload, from, to).await?);
    }
    let current = store_client.entry(from).await?;
    if current.is_none_or(|current| current.version != entry.version) {
        return Err(FileError::Busy);
    }
    let standing = store_client.entry(to).await?;
    let old = standing.iter().flat_map(|entry| &entry.manifest.segments);
    for segment in old.filter(|segment| !entry.manifest.names(segment.upload)) {
        record::retire(store_client, segment.upload, to).await?;
    }
    let (bytes, kind) = entry.manifest.to_value();
    let set = store_client.set(to.key(), bytes, kind, standing.map(|standing| standing.version)).await?;
    let CasResult::Done { version, .. } = set else { return Err(FileError::Busy) };
    for segment in &entry.manifest.segments {
        let record = record::read(store_client, segment.upload).await?;
        if record.is_none_or(|(record, _)| record.state == State::Deleting || !record.names(to)) {
            store_client.unset(to.key(), version).await?;
            return Err(FileError::Busy);
        }
    }
    let is_moved = store_client.unset(from.key(), entry.version).await? != CasResult::Conflict;
    for moving in moves {
        // Errors are ignored: a tidier record only saves a collector some work.
        let _ = record::end_move(store_client, moving, to, is_moved).await;
    }
    Ok(())
}

/// Fails if no file can have this path: because something above it is a file, or because it is a folder.
pub(super) async fn check_path_is_free<S: Store>(
    store_client: &mut StoreClient<S>,
    path: &FilePath,
) -> Result<(), FileError> {
    check_above(store_client, path).await?;
    if store_client.has_keys(&path.as_folder()).await? {
        return Err(FileError::Conflict("a folder has this name".to_owned()));
    }
    Ok(())
}

async fn check_above<S: Store>(store_client: &mut StoreClient<S>, path: &FilePath) -> Result<(), FileError> {
    for above in path.ancestors() {
        if store_client.entry(&above).await?.is_some() {
            return Err(FileError::Conflict(format!("{:?} is a file, so nothing can be in it", above.as_str())));
        }
    }
    Ok(())
}

/// The path whose manifest or marker has this key.
fn path_of(key: &Key, key_bytes_max: usize) -> Option<TreePath> {
    TreePath::new(key.as_str().strip_prefix(super::path::PREFIX)?.as_bytes(), key_bytes_max).ok()
}

fn moved_text(path: &str, from: &FolderPath, to: &FolderPath) -> Option<String> {
    Some(format!("{}{}", to.as_str(), path.strip_prefix(from.as_str())?))
}
