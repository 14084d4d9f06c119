//! The record of a partition in the control log.

use bincode::de::{BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Decode, Encode};

use super::{ChangeNumber, Epoch, NodeId, PartitionId, Slot, SlotSet};

/// A row of the partition table, which every node derives from the control log.
///
/// A slot in a record always means the process that is registered in that slot. Before another process is registered
/// there, the slot leaves all records.
///
/// Invariants ([`PartitionRecord::check_invariants`]):
/// - the primary is in the in-sync set;
/// - no slot is in sync and a learner at the same time;
/// - only learners count for `min_copies`;
/// - the former primary is in sync, and isn't the primary.
///
/// Only a copy in the in-sync set or in the [`Reserve`] becomes primary. A copy from the reserve joins the in-sync set
/// then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionRecord {
    /// The log index of the last change of primary.
    pub epoch: Epoch,
    /// How often this record changed.
    pub change: ChangeNumber,
    /// The node that orders the partition's writes; `None` while no in-sync copy is up.
    pub primary: Option<Slot>,
    /// The copies that hold every acknowledged write.
    pub in_sync: SlotSet,
    /// The copies that are being filled.
    pub learners: SlotSet,
    /// Learners that count for `min_copies`. While too few copies are in sync, every new write also needs their acks.
    /// They get all new writes at once and older data later, so writes needn't wait until they are filled. A learner
    /// never becomes primary, because older data may be missing.
    pub counting: SlotSet,
    /// The previous primary after a planned handover, until the new primary serves. The previous primary may not know
    /// yet that it was replaced, and may still have a lease. So it stays in sync, and the new primary waits for its
    /// ack.
    pub former: Option<Slot>,
    /// Copies outside of the in-sync set that keep their data as a fallback. Always empty before level 2.
    pub reserve: Reserve,
}

/// Copies that left the in-sync set although their processes are alive, and partial copies with newer writes.
///
/// A process may leave the in-sync set just because its machine was paused. It keeps its copy until enough others are
/// in sync. If all in-sync copies die before that, a complete copy of the reserve becomes primary. That primary fetches
/// newer writes from the other copies, so no acknowledged write is lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Reserve {
    /// The copies that left the in-sync set last. They had every acknowledged write then.
    pub complete: SlotSet,
    /// Learners that have counted for writes while fewer than `min_copies` copies were in sync.
    pub partial: SlotSet,
    /// How many processes have ended that had an in-sync copy, or a copy in this reserve.
    pub ended: u8,
    /// The primary comes from the reserve, and may still lack newer writes of the other copies.
    pub is_called_back: bool,
    /// The copies from which that primary fetches the newer writes.
    pub sources: SlotSet,
    /// No in-sync copy is left, but a complete copy can become primary when enough other copies are up.
    pub can_return: bool,
}

impl Reserve {
    /// All copies in the reserve.
    #[must_use]
    pub const fn slots(&self) -> SlotSet {
        self.complete.union(self.partial)
    }

    /// Whether the partition needs the data of the copy in `slot`, either to get a primary or to get its newest writes.
    #[must_use]
    pub fn is_awaited(&self, slot: Slot) -> bool {
        self.can_return && self.slots().contains(slot) || self.sources.contains(slot)
    }
}

impl PartitionRecord {
    /// All copies that receive the partition's new writes.
    #[must_use]
    pub fn members(&self) -> SlotSet {
        self.in_sync.union(self.learners)
    }

    /// The smallest number of copies that hold a write acknowledged under this record.
    #[must_use]
    pub fn copies(&self) -> usize {
        self.in_sync.len() + self.counting.len()
    }

    /// Whether no copy with every acknowledged write is left.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.epoch != Epoch::ZERO && self.in_sync.is_empty() && !self.reserve.can_return
    }

    /// A description of the first contradiction in the record. Records from peers are checked with this.
    #[must_use]
    pub fn contradiction(&self) -> Option<String> {
        if let Some(primary) = self.primary.filter(|primary| !self.in_sync.contains(*primary)) {
            return Some(format!("primary {primary} is not in the in-sync set {:?}", self.in_sync));
        }
        if let Some(former) =
            self.former.filter(|former| !self.in_sync.contains(*former) || self.primary == Some(*former))
        {
            return Some(format!("{former} is no former primary in sync: {self:?}"));
        }
        if !self.counting.is_subset(self.learners) {
            return Some(format!("{:?} count and are no learners: {self:?}", self.counting.difference(self.learners)));
        }
        let twice = self.in_sync.intersection(self.reserve.slots());
        if !twice.is_empty() || !self.reserve.sources.is_subset(self.reserve.slots()) {
            return Some(format!("the reserve overlaps the in-sync set, or lacks a source: {self:?}"));
        }
        let both = self.in_sync.intersection(self.learners);
        (!both.is_empty()).then(|| format!("{both:?} are in-sync and learners at once: {self:?}"))
    }

    /// Panics if the record contradicts itself.
    pub fn check_invariants(&self) {
        assert_eq!(self.contradiction(), None);
    }
}

/// Encodes the record without the reserve, like release 0.1.0. Snapshots have the reserves of all partitions after the
/// table.
impl Encode for PartitionRecord {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { epoch, change, primary, in_sync, learners, counting, former, reserve: _ } = self;
        (epoch, change, primary, in_sync).encode(encoder)?;
        (learners, counting, former).encode(encoder)
    }
}

impl<Context> Decode<Context> for PartitionRecord {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(Self {
            epoch: Decode::decode(decoder)?,
            change: Decode::decode(decoder)?,
            primary: Decode::decode(decoder)?,
            in_sync: Decode::decode(decoder)?,
            learners: Decode::decode(decoder)?,
            counting: Decode::decode(decoder)?,
            former: Decode::decode(decoder)?,
            reserve: Reserve::default(),
        })
    }
}

impl<'de, Context> BorrowDecode<'de, Context> for PartitionRecord {
    fn borrow_decode<D: BorrowDecoder<'de, Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Self::decode(decoder)
    }
}

/// A change of a partition's in-sync set or primary, proposed by its primary. It applies only if the record still has
/// this epoch and change number.
///
/// A change that removes no copy proves that the primary serves. An empty change is sent only for that proof, and ends
/// the role of the former primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct InSyncChange {
    /// The partition.
    pub partition: PartitionId,
    /// The primary of that epoch, which proposes the change.
    pub proposer: NodeId,
    /// The epoch of the proposer.
    pub epoch: Epoch,
    /// The change number that the proposer knows.
    pub change: ChangeNumber,
    /// Learners that have caught up.
    pub add: SlotSet,
    /// Copies that are too slow or gone. A learner among them stops counting for `min_copies`, and is filled anew if it
    /// should still hold a copy.
    pub remove: SlotSet,
    /// The target primary that gets the partition back. `add` and `remove` are empty then.
    pub give_to: Option<Slot>,
}
