//! The replies that gateways hold until their writes are on disks. `synced_writers` adds, releases and checks them.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::base::{ClusterId, Instant, PartitionId, Rng, Slot, SlotSet};

/// The replies that the gateways hold.
#[derive(Debug)]
pub(super) struct HeldReplies {
    pub(super) rng: Rng,
    pub(super) replies: Vec<HeldReply>,
    /// The number of the first write in the ledger that no gateway has been given.
    pub(super) next_write: u64,
    /// The only gateway that clients use; `None` for any.
    pub(super) gateway: Option<Slot>,
    /// Whether the disks are read for every acknowledged write.
    pub(super) always_reads_disks: bool,
    /// When each process next looks at its replies, by slot and life.
    pub(super) looks_at: BTreeMap<(Slot, u64), Instant>,
    /// When the last write was acknowledged, and how long its reply was held.
    pub(super) last_acknowledged: Option<(Instant, Duration)>,
}

#[derive(Debug)]
pub(super) struct HeldReply {
    pub(super) gateway: Slot,
    pub(super) life: u64,
    pub(super) cluster: ClusterId,
    pub(super) partition: PartitionId,
    /// The write's number in the ledger.
    pub(super) write: u64,
    /// When it was committed, and when the gateway got its reply. Both are by the gateway's clock.
    pub(super) written_at: Instant,
    pub(super) begun: Option<Instant>,
    /// The nodes whose disks must have the write.
    pub(super) holders: SlotSet,
    /// Whether a disk may have lost synced data since the write.
    pub(super) has_lost_disk: bool,
    pub(super) is_lost: bool,
}

impl HeldReplies {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::new(seed ^ 0x5_1ced),
            replies: Vec::new(),
            next_write: 0,
            gateway: None,
            always_reads_disks: false,
            looks_at: BTreeMap::new(),
            last_acknowledged: None,
        }
    }

    /// Notes that the writes of `partition` from number `first` on are lost. After an accepted loss nothing is promised.
    pub(super) fn note_lost(&mut self, partition: PartitionId, first: u64, is_accepted: bool) {
        self.replies.retain_mut(|reply| {
            let is_lost = reply.partition == partition && reply.write >= first;
            reply.is_lost |= is_lost;
            !(is_lost && (is_accepted || reply.has_lost_disk))
        });
    }

    /// Notes that the disk of `slot` is damaged or replaced.
    pub(super) fn note_lost_disk(&mut self, slot: Slot) {
        for reply in &mut self.replies {
            reply.holders = reply.holders.without(slot);
            reply.has_lost_disk = true;
        }
    }
}
