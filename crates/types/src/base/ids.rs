//! Newtypes for identities and counters, so that one can't be passed as another.

use std::fmt;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl $name {
            /// Before the first value.
            pub const ZERO: Self = Self(0);

            /// The next value. It panics on overflow, which takes 2⁶⁴ steps and so means a broken state.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

counter! {
    /// A Raft term: the period of one leader (Ongaro and Ousterhout, "In Search of an Understandable Consensus
    /// Algorithm", 2014). Each term has at most one leader.
    Term(u64)
}
counter! {
    /// An index in the Raft log. The first entry has 1; 0 is before it.
    LogIndex(u64)
}
counter! {
    /// The period of one primary of a partition: the log index of the entry that made it primary. 0 if there was none.
    Epoch(u64)
}
counter! {
    /// How often a partition's record has changed. A proposal names the change number that it is based on, and is
    /// refused if another change came first.
    ChangeNumber(u64)
}
counter! {
    /// The sequence number of an effect in its partition, counted from 1.
    Seq(u64)
}
counter! {
    /// The version of a value: a hybrid logical clock in microseconds since the Unix epoch. It rises strictly within a
    /// partition (Kulkarni et al., "Logical Physical Clocks", 2014). It stays below 2⁵³ until 2255, so JSON numbers
    /// hold it exactly.
    Version(u64)
}
counter! {
    /// Identifies a request in flight within one core. The number means nothing in other processes.
    RequestId(u64)
}

/// The generation of a cluster: how often an operator recovered it after a majority was lost, and which survivor did so
/// last. Messages from other generations are dropped.
///
/// Two survivors that can't reach each other may both be told to go on alone. Their generations have the same number
/// but differ in the survivor. Otherwise they would mix up their messages once they reach each other again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Generation(pub u32);

impl Generation {
    /// The generation of a newly founded cluster.
    pub const ZERO: Self = Self(0);

    /// The lower bits are part of the survivor's random incarnation. The upper ones count, up to 4,095.
    const SURVIVOR_BITS: u32 = 20;

    /// How often the cluster was recovered. This is what users see.
    #[must_use]
    pub const fn number(self) -> u32 {
        self.0 >> Self::SURVIVOR_BITS
    }

    /// The generation that `survivor` begins after this one.
    #[must_use]
    pub const fn after_loss(self, survivor: NodeId) -> Self {
        let id = survivor.incarnation.0 as u32 & ((1 << Self::SURVIVOR_BITS) - 1);
        Self((self.number() + 1) << Self::SURVIVOR_BITS | id)
    }

    /// Whether one process has begun both generations.
    #[must_use]
    pub const fn has_same_survivor(self, other: Self) -> bool {
        (self.0 ^ other.0).trailing_zeros() >= Self::SURVIVOR_BITS
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.number())
    }
}

impl Epoch {
    /// How far a recovery advances epochs and log indices. A lost majority can't have committed this many entries that
    /// no survivor knows.
    pub const RECOVERY_GAP: u64 = 1 << 32;

    /// Whether a recovery lies between `before` and this epoch.
    #[must_use]
    pub const fn is_forced_after(self, before: Self) -> bool {
        self.0.saturating_sub(before.0) >= Self::RECOVERY_GAP
    }
}

/// A partition of the key space: 0 up to the configured number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PartitionId(pub u16);

impl PartitionId {
    /// Its index in a partition table.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p{}", self.0)
    }
}

/// One of a node's shards. A partition belongs to the shard whose id is the partition's number modulo the number of
/// shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u16);

impl ShardId {
    /// The shard that owns `partition` on a node with `shards` shards.
    #[must_use]
    pub const fn of(partition: PartitionId, shards: u16) -> Self {
        Self(partition.0 % shards)
    }

    /// The partitions that this shard owns, in order, if there are `partitions` partitions and `shards` shards.
    pub fn owned(self, partitions: u16, shards: u16) -> impl Iterator<Item = PartitionId> {
        (self.0..partitions).step_by(usize::from(shards)).map(PartitionId)
    }

    /// Its index in a list of shards.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// A node's position in the configuration, counted from 0 in the order of the `[[node]]` tables. A [`NodeId`] names the
/// process that fills the slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Slot(pub u8);

impl Slot {
    /// Its index in a list of slots.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for Slot {
    /// Shown counted from 1: slot 0 is `s1`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s{}", u16::from(self.0) + 1)
    }
}

/// Identifies one run of a process: 128 random bits drawn at its start. A restarted process has forgotten its votes and
/// acks. With a new incarnation it counts as another node, so it can't break those promises.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Incarnation(pub u128);

impl fmt::Debug for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Incarnation {
    /// The first 32 bits in hexadecimal, which is enough to tell runs apart in a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0 >> 96)
    }
}

/// The identity of a node: its slot and one run of its process. Votes, acks, leases and in-sync sets name it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct NodeId {
    /// The place in the configuration.
    pub slot: Slot,
    /// The run of the process.
    pub incarnation: Incarnation,
}

impl NodeId {
    /// The identity of `incarnation` in `slot`.
    #[must_use]
    pub const fn new(slot: Slot, incarnation: Incarnation) -> Self {
        Self { slot, incarnation }
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.slot, self.incarnation)
    }
}

/// Identifies a founded cluster. It is derived from the founders' incarnations. 0 means no cluster.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// Sent by processes that know no cluster.
    pub const NONE: Self = Self(0);
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A place in a partition's history: the epoch that wrote it and its number. Two replicas that have the same effect at
/// a position have the same history before it (log matching, for each partition).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Position {
    /// The epoch of the primary that ordered this effect.
    pub epoch: Epoch,
    /// Its number in the partition.
    pub seq: Seq,
}

impl Position {
    /// Before the first effect.
    pub const ZERO: Self = Self { epoch: Epoch::ZERO, seq: Seq::ZERO };

    /// The position of `seq` in `epoch`.
    #[must_use]
    pub const fn new(epoch: Epoch, seq: Seq) -> Self {
        Self { epoch, seq }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.seq)
    }
}
