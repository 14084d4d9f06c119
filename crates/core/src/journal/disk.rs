//! What the journal needs from its process: a folder, and the shards.

use std::io::{self, Read};

use jumpgate_types::base::{ClusterId, Epoch, Instant, PartitionId, ShardId};

use crate::replica::{Change, KeptCopy, Replica};

/// The journal files in a node's folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The numbers of its files, except those that are set aside.
    pub numbers: Vec<u64>,
    /// The highest number of any file, also of one that is set aside.
    pub highest: u64,
    /// See [`Disk::set_behind`].
    pub is_behind: bool,
    /// The content of the promise file; empty if there is none.
    pub promise: Vec<u8>,
}

/// One pass over the tables of a replay. It moves each block whose address the given function accepts, and returns how
/// many bytes have moved.
pub type DefragmentingPass<'a> = dyn FnMut(&dyn Fn(*const u8) -> bool) -> u64 + 'a;

/// A node's folder. Its files have numbers, and only grow. Each function that can fail returns the system's error.
#[allow(clippy::missing_errors_doc, reason = "it is said once, above")]
pub trait Disk {
    /// Lists the files. A folder that doesn't exist is empty.
    fn list(&self) -> io::Result<Listing>;

    /// Syncs a file and its name, which an earlier process may have left unsynced, and waits for that.
    fn sync_file(&mut self, number: u64) -> io::Result<()>;

    /// Drops a file from the system's cache, except for the pages that are still to be written.
    fn drop_cache(&mut self, number: u64) -> io::Result<()>;

    /// Opens a file for reading.
    fn open(&mut self, number: u64) -> io::Result<Box<dyn Read>>;

    /// Is called again and again while a file is replayed, with the accounted size of all loaded tables. If the process
    /// takes much more memory than that, it should make passes that empty its sparse pages.
    fn maybe_defragment(&mut self, _data_bytes: u64, _pass: &mut DefragmentingPass<'_>) {}

    /// Creates a file, which is open until [`Disk::close`].
    fn create(&mut self, number: u64) -> io::Result<()>;

    /// Appends to an open file. After an error, any part of `bytes` may have been written.
    fn append(&mut self, number: u64, bytes: &[u8]) -> io::Result<()>;

    /// Closes a file.
    fn close(&mut self, number: u64);

    /// Begins to sync the changes so far: those of the folder, of the promise file, and of the open files. Only one sync
    /// is under way at a time.
    fn begin_sync(&mut self);

    /// Takes the result of the sync; `None` while it is under way. With `waits`, it blocks until the sync has ended.
    fn poll_sync(&mut self, waits: bool) -> Option<io::Result<()>>;

    /// Deletes a closed file.
    fn remove(&mut self, number: u64);

    /// Gives a closed file a name under which only an operator deletes it.
    fn set_aside(&mut self, number: u64);

    /// Overwrites the promise file in place, or creates it.
    fn write_promise(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Deletes the promise file, and begins to sync the folder.
    fn remove_promise(&mut self);

    /// Records whether the node has kept running after its last checkpoint, for a start below level 5. A full disk may
    /// refuse that.
    fn set_behind(&mut self, is_behind: bool);
}

/// The shards of a node.
pub trait Shards {
    /// Calls `act` while nothing else uses this shard. The shard knows the newest view.
    fn with(&mut self, shard: ShardId, act: &mut dyn FnMut(&mut dyn Copies));
}

/// The copies of one shard.
pub trait Copies {
    /// Moves the queued changes of `cluster` to `changes`, which must be empty. Returns whether the queue has
    /// overflowed, which removes the taps of all copies.
    fn take_changes(&mut self, cluster: ClusterId, changes: &mut Vec<(PartitionId, Change)>) -> bool;

    /// The shard's copy of `partition`, if that copy is in sync in `cluster`.
    fn in_sync(&mut self, cluster: ClusterId, partition: PartitionId) -> Option<&mut Replica>;

    /// Sets whether the shard's primaries tell their backups of each commit at once. Usually they wait a few milliseconds
    /// for a write that can carry the news, and a backup's checkpoint would have to wait as well.
    fn hasten_commit_notices(&mut self, now: Instant, is_hastened: bool);

    /// Takes a copy with which `partition` may be revived. Returns false if the partition no longer waits in `epoch`.
    fn give_spare(&mut self, partition: PartitionId, epoch: Epoch, copy: KeptCopy) -> bool;

    /// The accounted size of the shard's tables, without the old values that it keeps for the feed.
    fn table_bytes(&self) -> u64;

    /// Removes all taps, and drops their changes.
    fn remove_taps(&mut self);
}
