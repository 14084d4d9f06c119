//! Reads the keys of a cluster from the snapshots of its partitions, so each database is of one moment.
//!
//! A snapshot is read twice, so it is stored in a temporary file until its keys are passed on.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use jumpgate_backup::snapshot::Entry;
use jumpgate_client::client::Client;
use jumpgate_types::api::follow::MARK;
use jumpgate_types::api::{Key, KeySpace};

use super::fetch::{Fetcher, unreadable};
use super::file::{BackupFile, Head};
use super::survey::Selection;
use crate::Failure;
use crate::atomic_file::unnamed_file;
use crate::clock::unix_ms;
use crate::sink::cannot_write;

/// A temporary file for one snapshot at a time.
pub(crate) struct Spool {
    file: File,
    folder: PathBuf,
    /// Whether it reads excerpts, because the token may not read whole snapshots.
    reads_excerpts: bool,
}

impl Spool {
    pub(crate) fn new(folder: PathBuf) -> Result<Self, Failure> {
        let file = unnamed_file(&folder).map_err(|error| cannot_write(&folder, &error))?;
        Ok(Self { file, folder, reads_excerpts: false })
    }

    /// This spool for a token that reaches only some keys. It reads one database, or all key spaces.
    pub(crate) fn for_limited_token(self) -> Self {
        Self { reads_excerpts: true, ..self }
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Passes on each of the clients' keys in `spaces` that has `prefix`, until `take` fails.
    pub(crate) async fn read_keys(
        &self,
        client: &Client,
        spaces: &BTreeSet<KeySpace>,
        prefix: &[u8],
        take: &mut dyn FnMut(Entry) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let head = Head { cluster: String::new(), began_at_ms: unix_ms() };
        let mut file = BackupFile::create(&self.file, head).map_err(|error| cannot_write(&self.folder, &error))?;
        let selection = Selection { space: None, prefix: prefix.to_vec() };
        let is_wanted = |key: &Key| selection.has(key) && spaces.contains(&key.space());
        // The main key space is in all partitions, and only the first answer tells their number.
        let has_main = spaces.contains(&KeySpace::Main);
        let only_database = spaces.first().and_then(|space| space.database());
        let mut left = BTreeSet::new();
        if has_main {
            left.insert(0);
        } else {
            // Any name will do, if the token reaches it.
            let name = if self.reads_excerpts && !prefix.is_empty() { prefix } else { MARK.as_bytes() };
            for space in spaces {
                let key = Key::in_space(*space, name).map_err(|error| Failure::Usage(error.to_string()))?;
                left.insert(client.locate(&key).await?.partition);
            }
        }
        let mut fetcher = Fetcher::new(client, &self.folder);
        while let Some(partition) = left.pop_first() {
            let fetched = if self.reads_excerpts {
                Some(fetcher.fetch_excerpt(partition, only_database, prefix, &mut file).await?)
            } else {
                let check =
                    |file: &mut BackupFile<&File>, snapshot| file.records(snapshot, &mut |_| {}).map(|()| snapshot);
                fetcher.fetch(partition, &mut file, check).await?
            };
            if let Some(snapshot) = fetched {
                let mut taken = Ok(());
                let read = file.entries(snapshot, &is_wanted, &mut |entry| {
                    if taken.is_ok() {
                        taken = take(entry);
                    }
                });
                read.map_err(|flaw| unreadable(&self.folder, &flaw)).and(taken)?;
                file.discard(snapshot);
            }
            if has_main && fetcher.has(partition + 1) {
                left.insert(partition + 1);
            }
        }
        Ok(())
    }

    /// Gives the disk the room of all before the key that is being passed on. Keys come from a snapshot's last reading, so the
    /// snapshot can shrink as an export grows.
    pub(crate) fn free_read_part(&self) {
        #[cfg(target_os = "linux")]
        {
            use rustix::fs::{FallocateFlags, fallocate, tell};
            // Some file systems can't do it.
            _ = tell(&self.file).and_then(|read| {
                fallocate(&self.file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, read)
            });
        }
    }
}
