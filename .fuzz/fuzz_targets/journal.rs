//! Loads a journal's file: once unchanged, once with correct offsets and checksums. The files of a cluster named `store` are its seeds.

#![no_main]

use std::io::{self, Cursor, Read};

use jumpgate_core::journal::{self, Disk, JournalOptions, Listing};
use jumpgate_core::keep::{FileName, KeptError, Storage};
use jumpgate_core::replica::KeptCopy;
use jumpgate_types::base::{Instant, NodeId, PartitionId, Version};
use libfuzzer_sys::fuzz_target;

const FILE_HEADER_BYTES: usize = 20;
const BLOCK_HEADER_BYTES: usize = 32;

fn sealed(file: &[u8]) -> Vec<u8> {
    let (mut file, mut at) = (file.to_vec(), FILE_HEADER_BYTES);
    while let Some(length) = file.get(at + 24..).and_then(<[u8]>::first_chunk) {
        let end = at + BLOCK_HEADER_BYTES + u32::from_le_bytes(*length) as usize;
        if end > file.len() {
            break;
        }
        file[at..at + 8].copy_from_slice(&(at as u64).to_le_bytes());
        let checksum = crc32fast::hash(&[&file[12..20], &file[at..at + 28], &file[at + 32..end]].concat());
        file[at + 28..at + 32].copy_from_slice(&checksum.to_le_bytes());
        at = end;
    }
    file
}

/// A folder with this file twice, so that one may continue the other.
struct Folder(Vec<u8>);

impl Disk for Folder {
    fn list(&self) -> io::Result<Listing> {
        Ok(Listing { numbers: vec![1, 2], highest: 2, is_behind: false, promise: self.0.clone() })
    }
    fn sync_file(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn drop_cache(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn open(&mut self, _: u64) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(Cursor::new(self.0.clone())))
    }
    fn create(&mut self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
    fn append(&mut self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
    fn poll_sync(&mut self, _: bool) -> Option<io::Result<()>> {
        None
    }
    fn close(&mut self, _: u64) {}
    fn begin_sync(&mut self) {}
    fn remove(&mut self, _: u64) {}
    fn set_aside(&mut self, _: u64) {}
    fn write_promise(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
    fn remove_promise(&mut self) {}
    fn set_behind(&mut self, _: bool) {}
}

struct NoKeptFile;

impl Storage for NoKeptFile {
    fn names(&self) -> Vec<FileName> {
        Vec::new()
    }
    fn open(&self, _: FileName) -> Result<Box<dyn Read>, KeptError> {
        Err(KeptError::Foreign)
    }
    fn rename_unfinished(&mut self, _: FileName) {}
    fn give(&mut self, _: PartitionId, _: KeptCopy) {}
    fn drop_given(&mut self) {}
}

fuzz_target!(|bytes: &[u8]| {
    for file in [bytes.to_vec(), sealed(bytes)] {
        let (cluster_name, me) = ("store".to_owned(), NodeId::default());
        let options =
            JournalOptions { cluster_name, me, version: Version::ZERO, shards: 1, slack_bytes: 0, scans_per_step: 1 };
        let loaded = journal::load(&mut NoKeptFile, &mut Folder(file), options, Instant::ZERO, 1 << 40);
        assert!(loaded.files.report.is_sound(), "the leader would refuse this report");
    }
});
