//! The interface through which `export`, `backup` and `import` handle uploaded files. Only the gateway knows how files
//! are stored as values, so the program passes in the gateway's code, and this crate compiles without it.

use jumpgate_types::api::{ContentType, FILES, Key, RESERVED};
use jumpgate_types::base::Blob;

/// Follows the files of a full export. Their manifests come first, and their chunks last.
pub trait FileBackup {
    /// Notes that this value is in the export. If it is a manifest, its chunks must follow.
    fn add(&mut self, key: &str, value: &[u8], content_type: Option<&ContentType>);

    /// Whether the export needs the value under this reserved key.
    fn takes(&mut self, key: &str) -> bool;

    /// The keys of the file whose upload has this record, if that is complete and no manifest names it.
    fn unnamed(&self, key: &str, value: &[u8]) -> Vec<String>;

    /// The keys of files whose chunks didn't all follow.
    fn broken(&self) -> Vec<&str>;

    /// The keys of the chunks that a manifest names.
    fn chunks_of(&self, manifest: &[u8], content_type: Option<&ContentType>) -> Box<dyn Iterator<Item = Key>>;

    /// The keys of the records of a manifest's uploads.
    fn records_of(&self, manifest: &[u8], content_type: Option<&ContentType>) -> Vec<Key>;
}

/// Begins to follow files.
pub type NewFileBackup = fn() -> Box<dyn FileBackup>;

/// Whether a text key of the main key space is jumpgate's own record of a file or a folder, or a part of a file.
pub(super) fn is_of_tree(key: &str, content_type: Option<&str>) -> bool {
    let is_ours = content_type.is_some_and(|kind| kind.starts_with("application/vnd.jumpgate."));
    key.starts_with(RESERVED) || key.starts_with(FILES) && is_ours
}

/// Merges the imported record of a file's chunks with the cluster's own, if any. Returns `None` while the chunks are being
/// deleted.
pub type MergeUpload = fn(&[u8], Option<&[u8]>) -> Option<Blob>;
