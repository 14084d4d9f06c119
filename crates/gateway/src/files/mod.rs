//! Files of any size, stored as values. HTTP and FTP show the same tree of files.
//!
//! A value has a size limit and travels in one frame. A file has no such limit. So it is stored as *chunks*, values
//! under keys of their own, and a *manifest*, one value that names the chunks. The manifest is written last, by a
//! compare-and-set. So a reader finds the old file or the new one, and never a mixture.
//!
//! | key | holds |
//! |---|---|
//! | `files/docs/a.txt` | a file's [`Manifest`], as JSON: an ordinary key, which listings and the feed show |
//! | `files/docs/` | a folder that a client made; a folder with files needs no such key |
//! | reserved `files/{upload}/{index}` | one chunk of one upload |
//! | reserved `uploads/{upload}` | an upload's record: the paths that may use its chunks |
//!
//! Reserved keys begin with [`jumpgate_types::api::RESERVED`] and sort after all others. Listings and the feed include them only
//! if the prefix begins with it.
//!
//! # The life of an upload
//!
//! ```text
//!          begin                       manifest names it              manifest doesn't any more
//! (none) ───────▶ Uploading ─ chunks ─▶ ──────────▶ Settled ─ replaced, deleted ─▶ Retired
//!                     │                              ▲  ▲                             │
//!                     │ unchanged for 10 min         │  └── still named ──┐           │ unchanged for 1 min
//!                     └──────────────────────────────┼──────────────▶ Deleting ◀──────┘
//!                                                    │                   │ named nowhere
//!                                                    │                   ▼
//!                                                    │             chunks and record go
//! ```
//!
//! 1. `begin` writes the record, which names the path. Then the chunks are written, a few at a time. A long upload changes
//!    its record now and then, to show that it is alive.
//! 2. `finish` marks the uploads of the existing file as retired, writes the manifest by compare-and-set, and settles its own
//!    record. A crash in between leaves a record that isn't settled.
//! 3. The [`Collector`] runs on the leader, and watches records that aren't settled. If a record *has not changed* for
//!    long enough, the collector claims it (`Deleting`, by compare-and-set) and checks every path in it. The chunks are
//!    deleted only if no manifest at those paths names the upload; otherwise the record is settled. The collector needs
//!    only its own clock, so a machine with a wrong clock can't make it delete an upload in progress.
//! 4. A rename writes the second path into the records *before* the second manifest, and gives up if a record is being
//!    deleted. No chunk is copied. The first path is removed from a record only if nothing else has changed it since.
//!    Otherwise the record becomes `Retired`, and a collector finds out where the upload is used.
//!
//! A client may also delete or move a manifest by its key. So each round checks some of the settled records, too. If no
//! manifest names an upload where its record says, the collector searches all manifests.
//!
//! So the chunks of a replaced file stay for at least a minute, and readers have that long to finish. A slower reader
//! gets [`FileError::Changed`].
//!
//! # How it runs
//!
//! The logic is pure: it has no socket, clock or thread, and takes time and random numbers as arguments. An operation
//! is an `async fn` over a [`Store`], and waits only for the store's answers. A gateway runs it with the core (`shared::file_store`).
//! Tests run it with a map, let any request fail, and drop the operation after any step.
//!
//! | file | what it holds |
//! |---|---|
//! | `path` | [`FilePath`] and [`FolderPath`]: valid names, and their keys |
//! | `manifest` | [`Manifest`], [`Entry`]: the values under a name |
//! | `chunks` | [`Chunker`] cuts bytes into chunks; [`pieces`] finds the chunks of a range |
//! | `upload_id` | [`UploadId`], and the keys of an upload |
//! | `record` | an upload's record, and its changes |
//! | `store` | [`Store`], and [`StoreClient`] for the requests of one operation |
//! | `upload`, `download` | writing and reading one file |
//! | `replacing` | the note that keeps a broken upload from being resumed on the old file |
//! | `tree` | deleting, renaming, folders |
//! | `list` | the entries of a folder |
//! | `collect` | [`Collector`] |
//! | `backup` | [`Backup`]: which values an export needs of files |
//! | `error` | [`FileError`] |
//!
//! # Invariants
//!
//! - If a manifest names an upload, all its chunks exist, unless a client has deleted them by their keys.
//! - Memory is bounded: an upload or a download holds at most [`IN_FLIGHT_MAX`] + 1 chunks.
//! - If another kind of value is stored under `files/`, it is refused with an error.
//!
//! # Not included
//!
//! Locks, links, owners and permissions. Expiry of files. A check of a file's hash when it is read, because the store
//! checks every chunk within `sync_interval`. A folder is renamed entry by entry, not in one step.

mod backup;
mod chunks;
mod collect;
mod download;
mod error;
mod list;
mod manifest;
mod path;
mod record;
mod replacing;
mod store;
mod tree;
mod upload;
mod upload_id;

pub use backup::Backup;
pub use chunks::{Chunker, Piece, pieces};
pub use collect::Collector;
pub use download::{Download, open};
pub use error::FileError;
pub use list::{FolderEntry, Listing, list};
pub use manifest::{Conditions, Entry, Manifest, Segment, Tags};
pub(crate) use manifest::{is_file_or_folder, is_listed_file_or_folder};
pub use path::{FilePath, FolderPath, PathError, TreePath};
pub use record::{Replacing, imported_record};
pub use replacing::{note_replacing, replacing};
pub use store::{Store, StoreClient};
pub use tree::{Stat, create_folder, delete, keep_folder, remove_folder, rename, set_modified, stat};
pub use upload::{Placement, Upload, Written};
pub use upload_id::UploadId;
// The names of releases 0.1.0 and 0.2.0.
#[doc(hidden)]
pub use {FolderEntry as Found, StoreClient as Asker};

/// Chunks under way at once in one upload or download. That keeps the connections to the primaries busy, and a hundred
/// clients still need only a few hundred MiB.
pub const IN_FLIGHT_MAX: usize = 4;

/// The size of a chunk, unless `[limits] value` is smaller. Smaller chunks would take more requests. Larger chunks
/// would make slow clients wait, and take more memory for each client.
pub const CHUNK_BYTES: usize = 512 << 10;

/// The most bytes of a file: far more than a cluster holds, and few enough that no sum of sizes overflows.
pub const FILE_BYTES_MAX: u64 = 1 << 44;

/// The last date with a year of four digits, in milliseconds since 1970.
pub const DATE_MS_MAX: u64 = 253_402_300_799_000;

/// The most uploads in one file: the first one, and those that appended to it. So a manifest stays below 128 KiB.
pub const SEGMENTS_MAX: usize = 1000;

/// Entry points for the fuzz targets in `fuzz/`.
#[cfg(fuzzing)]
pub mod fuzzing {
    use super::manifest::Manifest;
    use super::path::FilePath;
    use super::record::{Record, State};

    /// Reads the value of a file's key, and writes it as it would be stored.
    #[must_use]
    pub fn manifest(bytes: &[u8]) -> Option<(Manifest, Vec<u8>)> {
        let kind = Manifest::new(Vec::new(), None, 0).to_value().1;
        let manifest = Manifest::read(bytes, Some(&kind))?;
        let written = manifest.to_value().0.to_vec();
        Some((manifest, written))
    }

    /// Reads an upload's record, and changes it as a rename does.
    pub fn record(bytes: &[u8], path: &FilePath) {
        let Some(record) = Record::read(bytes) else { return };
        if let Ok(next) = record.with_path(path) {
            assert!(next.names(path));
        }
        assert_ne!(record.become_state(State::Retired), record, "every change is seen");
    }
}

#[cfg(test)]
mod append_tests;
#[cfg(test)]
mod map_store_tests;
#[cfg(test)]
mod tests;
