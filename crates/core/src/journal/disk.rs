//! What the journal needs of its process: a folder, and the shards.

use std::io::{self, Read};

use jumpgate_types::base::{ClusterId, PartitionId, ShardId};

use crate::replica::{Change, Replica};

/// What a node's folder has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The numbers of its files, except those that are set aside.
    pub numbers: Vec<u64>,
    /// The highest number of any of its files.
    pub highest: u64,
    /// See [`Disk::set_behind`].
    pub is_behind: bool,
}

/// A node's folder. Its files have numbers, and only grow. Each function that can fail returns the system's error.
#[allow(clippy::missing_errors_doc, reason = "it is said once, above")]
pub trait Disk {
    /// What is there. A folder that doesn't exist has nothing.
    fn list(&self) -> io::Result<Listing>;

    /// Opens a file for reading. What it returns survives a power cut from now on, unless the disk is in trouble.
    fn open(&mut self, number: u64) -> io::Result<Box<dyn Read>>;

    /// Creates a file, which is open until [`Disk::close`].
    fn create(&mut self, number: u64) -> io::Result<()>;

    /// Appends to an open file. After an error, any part may be there.
    fn append(&mut self, number: u64, bytes: &[u8]) -> io::Result<()>;

    /// Closes a file.
    fn close(&mut self, number: u64);

    /// Begins to make the open files and the folder survive a power cut, as they are now. One sync is under way at a time.
    fn begin_sync(&mut self);

    /// The result of that, once. `waits` says whether to wait for it.
    fn poll_sync(&mut self, waits: bool) -> Option<io::Result<()>>;

    /// Deletes a closed file.
    fn remove(&mut self, number: u64);

    /// Gives a closed file a name under which only an operator deletes it.
    fn set_aside(&mut self, number: u64);

    /// Notes whether the node has run on after its last mark. That must take no room, because the disk may be full.
    fn set_behind(&mut self, is_behind: bool);
}

/// The shards of a node.
pub trait Shards {
    /// Calls `act` while nothing else uses this shard. The shard knows the newest view.
    fn with(&mut self, shard: ShardId, act: &mut dyn FnMut(&mut dyn Copies));
}

/// The copies of one shard.
pub trait Copies {
    /// Moves what its tapped copies have done in `cluster` to `changes`, which is empty. Returns whether there was no room
    /// for more. Then no copy is tapped any more.
    fn take_changes(&mut self, cluster: ClusterId, changes: &mut Vec<(PartitionId, Change)>) -> bool;

    /// Its copy of `partition`, if that is in sync in `cluster`.
    fn in_sync(&mut self, cluster: ClusterId, partition: PartitionId) -> Option<&mut Replica>;

    /// The accounted size of its tables. The old values that it keeps for the feed don't count.
    fn table_bytes(&self) -> u64;

    /// Removes all taps, and drops their changes.
    fn remove_taps(&mut self);
}
