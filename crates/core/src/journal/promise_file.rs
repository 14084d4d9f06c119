//! A node's promise file: it has the cluster's [`Promise`], and exists only while the journal keeps up.
//!
//! A failing journal deletes the file, which needs no room on the disk. So a start can tell a journal that reaches to the
//! end of its process from one that was behind. The file is small enough to be overwritten in one sector:
//!
//! | bytes | content |
//! |---|---|
//! | 8 | `jgprom` and a line break |
//! | 52 | the promise in bincode, filled up with zeros |
//! | 4 | a CRC-32 of all before, little-endian |

use std::io;

use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::codec;

use super::disk::Disk;
use crate::control::Promise;

const MAGIC: [u8; 8] = *b"jgprom\r\n";
const CHECKED_BYTES: usize = 60;

/// What a running journal knows about its promise file.
#[derive(Debug, Default)]
pub(super) struct PromiseFile {
    /// The promise that was last written. `None` while the journal is behind.
    written: Option<Promise>,
    /// The promise that the sync under way will make last.
    syncing: Option<Promise>,
    /// Whether the journal has recorded its cluster's clock, and has caught up since any failure.
    is_current: bool,
}

impl PromiseFile {
    /// Writes `promise` at the start of a journal that isn't behind. That shows whether the disk still takes writes.
    pub(super) fn begin(&mut self, promise: Promise, disk: &mut dyn Disk) -> io::Result<()> {
        disk.write_promise(&encode(promise))?;
        self.written = Some(promise);
        Ok(())
    }

    /// Writes the cluster's promise if it is new. Returns whether a sync is due.
    ///
    /// A node that isn't a holder becomes one only once its journal is current. A holder vouches that its journal shows
    /// each run that its slot has voted in, and an empty disk can't do that.
    pub(super) fn update(&mut self, wanted: Option<Promise>, disk: &mut dyn Disk) -> io::Result<bool> {
        let may_write = self.is_current || self.written.is_some_and(|written| written.electorate.is_in_force());
        match wanted.filter(|wanted| may_write && self.written != Some(*wanted)) {
            Some(promise) => self.begin(promise, disk).map(|()| true),
            None => Ok(false),
        }
    }

    pub(super) const fn note_caught_up(&mut self) {
        self.is_current = true;
    }

    pub(super) const fn begin_sync(&mut self) {
        self.syncing = self.written;
    }

    /// Whether no promise waits for a sync to begin.
    pub(super) fn is_synced(&self) -> bool {
        self.syncing == self.written
    }

    /// The promise that is on the disk once a sync has ended.
    pub(super) const fn synced(&self) -> Option<Promise> {
        self.syncing
    }

    /// Deletes the file, because the journal has failed.
    pub(super) fn withdraw(&mut self, disk: &mut dyn Disk) {
        if is_enforced(Rule::FailedJournalsDeleteTheirPromise) {
            disk.remove_promise();
        }
        *self = Self::default();
    }
}

fn encode(promise: Promise) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    codec::encode_into(&promise, &mut bytes).expect("five numbers encode");
    bytes.resize(CHECKED_BYTES, 0);
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// The promise in a file; `None` if the file is torn or damaged.
pub(super) fn decode(file: &[u8]) -> Option<Promise> {
    let (checked, sum) = file.split_at_checked(CHECKED_BYTES)?;
    codec::decode_start(checked.strip_prefix(&MAGIC).filter(|_| sum == crc32fast::hash(checked).to_le_bytes())?)
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{LogIndex, SlotSet, limits};

    use super::*;
    use crate::control::Electorate;

    #[test]
    fn the_largest_promise_fits_and_any_damage_voids_it() {
        let all = SlotSet::first(limits::NODES_MAX);
        let electorate = Electorate { decided: (u64::MAX, LogIndex(u64::MAX)), from: all, to: all };
        let promise = Promise { run: u64::MAX, electorate };
        let file = encode(promise);
        assert_eq!(decode(&file), Some(promise));
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert_eq!([decode(&damaged), decode(&file[..at])], [None, None], "byte {at}");
        }
    }
}
