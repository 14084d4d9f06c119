//! Lists the entries of a folder, page by page.
//!
//! A folder exists if a file's path contains it, or if it was made. Keys are listed in order. If a key lies deeper, its
//! folder becomes the entry, and the listing continues after all keys in that folder.

use jumpgate_types::api::{Item, Key, RESERVED};
use jumpgate_types::base::limits::{KEY_BYTES_MAX, PAGE_ITEMS_MAX};

use super::FileError;
use super::manifest::{Manifest, Marker};
use super::path::{FolderPath, PREFIX, TreePath};
use super::store::{self, Store, StoreClient};

/// Keys in one request; their values have a few hundred bytes each. A listing begins with small pages and lets them
/// grow, because one key is enough to show a subfolder.
const PAGE_KEYS_MIN: usize = 16;
const PAGE_KEYS_MAX: usize = 1000;

/// A page ends early once its files consist of this many uploads. Appends can make a manifest 500 times as large as
/// usual.
const PAGE_SEGMENTS_MAX: usize = 2 * PAGE_ITEMS_MAX;

/// A file or subfolder in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FolderEntry {
    /// Its name in the folder. Folders have no slash here.
    pub name: String,
    /// The file; none for a folder.
    pub file: Option<Manifest>,
    /// The date of a folder, in milliseconds since 1970: when it was made, or else that of the newest file in it that
    /// the listing has read.
    pub folder_ms: Option<u64>,
}

/// A page of entries, sorted by the bytes of their names. Folders sort as if they ended with a slash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// At most as many as the limit.
    pub entries: Vec<FolderEntry>,
    /// Where the next page starts; none after the last page.
    pub next: Option<String>,
    /// The page was read without a quorum.
    pub degraded: bool,
}

/// Up to `limit` entries of `folder` after the entry `after`, which [`Listing::next`] returned.
///
/// # Errors
/// If there is no such folder, or the store refuses.
pub async fn list<S: Store>(
    store_client: &mut StoreClient<S>,
    folder: &FolderPath,
    after: Option<&str>,
    limit: usize,
) -> Result<Listing, FileError> {
    let prefix = folder.key();
    let mut listing = Listing::default();
    let mut exists = folder.is_root() || after.is_some();
    let mut behind = after.map(|name| behind(&prefix, name)).transpose()?;
    let (mut was_made, mut keys_max, mut segments) = (false, PAGE_KEYS_MIN, 0);
    loop {
        let keys = (limit - listing.entries.len() + 1).min(keys_max);
        let page = store_client.page(prefix.as_bytes(), behind, keys as u32, true).await?;
        exists |= !page.items.is_empty();
        listing.degraded |= page.degraded;
        for item in &page.items {
            let found = found(&prefix, item);
            if let (Some(found), Some(last)) = (&found, listing.entries.last_mut())
                && is_same_folder(last, found)
            {
                last.folder_ms = if was_made { last.folder_ms } else { last.folder_ms.max(found.folder_ms) };
                continue;
            }
            if listing.entries.len() == limit || segments >= PAGE_SEGMENTS_MAX {
                return Ok(listing.with_more());
            }
            segments += found.as_ref().and_then(|found| found.file.as_ref()).map_or(0, |file| file.segments.len());
            was_made = item.key.as_str().ends_with('/');
            listing.entries.extend(found);
        }
        let Some(next) = page.next_after else { break };
        if listing.entries.len() == limit {
            return Ok(listing.with_more());
        }
        // If the page ended inside a folder, skip the rest of that folder.
        behind = Some(match (inside(&prefix, &next), listing.entries.last()) {
            // The page may already have ended beyond that point, on a key that is no valid path.
            (Some(name), Some(last)) if last.name == name => {
                keys_max = PAGE_KEYS_MIN;
                self::behind(&prefix, &cursor(last))?.max(next)
            }
            _ => {
                keys_max = (keys_max * 4).min(PAGE_KEYS_MAX);
                next
            }
        });
    }
    match exists {
        true => Ok(listing),
        false if listing.degraded => Err(store::unknown()),
        false => Err(FileError::NotFound),
    }
}

/// The entry for a key: the file itself, or the folder that it is in.
fn found(prefix: &Key, item: &Item) -> Option<FolderEntry> {
    let name = item.key.as_str().strip_prefix(prefix.as_str())?;
    match name.split_once('/') {
        Some((folder, rest)) => {
            // The marker of a folder is the first of its keys.
            let (bytes, kind) = (item.value.as_deref(), item.content_type.as_ref());
            let folder_ms = bytes.and_then(|bytes| match rest {
                "" => Marker::date(bytes, kind),
                _ => Manifest::read(bytes, kind).map(|manifest| manifest.modified_ms),
            });
            Some(FolderEntry { name: folder.to_owned(), file: None, folder_ms })
        }
        None => {
            let manifest = Manifest::read(item.value.as_deref()?, item.content_type.as_ref())?;
            Some(FolderEntry { name: name.to_owned(), file: Some(manifest), folder_ms: None })
        }
    }
    // The folder's own marker has no name. Also skip invalid names, which a client has stored directly by key: a line
    // break would make two lines, and a page could not end at such a name.
    .filter(|found| {
        let path = &item.key.as_bytes()[PREFIX.len()..];
        !found.name.is_empty() && TreePath::new(path, KEY_BYTES_MAX).is_ok()
    })
}

impl Listing {
    /// A page that ends with its last entry, because there may be more.
    fn with_more(self) -> Self {
        Self { next: self.entries.last().map(cursor), ..self }
    }
}

/// Whether both entries are the same subfolder. All keys of a folder are adjacent, so comparing with the last entry is
/// enough.
fn is_same_folder(last: &FolderEntry, found: &FolderEntry) -> bool {
    last.file.is_none() && found.file.is_none() && last.name == found.name
}

/// The subfolder that a key is in.
fn inside<'a>(prefix: &Key, key: &'a Key) -> Option<&'a str> {
    let (folder, _) = key.as_str().strip_prefix(prefix.as_str())?.split_once('/')?;
    Some(folder)
}

fn cursor(found: &FolderEntry) -> String {
    let slash = if found.file.is_some() { "" } else { "/" };
    format!("{}{slash}", found.name)
}

/// The first key after an entry and everything in it.
fn behind(prefix: &Key, cursor: &str) -> Result<Key, FileError> {
    let end = if cursor.ends_with('/') { RESERVED } else { "" };
    Ok(format!("{prefix}{cursor}{end}").parse::<Key>()?)
}
