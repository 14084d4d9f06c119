//! The owners of each partition: the slots that should hold its copies, with the target primary first.

use std::fmt;
use std::sync::Arc;

use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{PartitionId, Slot, SlotSet, limits};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Layout;
use super::jump::jumps;

/// The seed of partition hashes; salts are added to it. It must never change, because another seed would move
/// partitions.
///
/// It was chosen among the first two million multiples of 2³². It spreads primaries most evenly over clusters of 2 to
/// 17 nodes. With a random seed, 4096 partitions on 16 nodes would have a standard deviation of 6 %.
const PARTITION_SEED: u64 = 577_613 << 32;

/// The owners of one partition, in order. The first is the target primary, the others are backups.
///
/// Invariants: the slots are distinct, and there are at most [`limits::NODES_MAX`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Owners {
    /// Only the first `length` count. The rest are [`Slot`] 0, so that equal owners compare as equal.
    slots: [Slot; limits::NODES_MAX],
    length: u8,
}

impl Owners {
    const NONE: Self = Self { slots: [Slot(0); limits::NODES_MAX], length: 0 };

    fn push(&mut self, slot: Slot) {
        debug_assert!(!self.contains(slot), "{slot} owns the same partition twice: {self:?}");
        self.slots[usize::from(self.length)] = slot;
        self.length += 1;
    }

    /// The owners in order.
    #[must_use]
    pub fn as_slice(&self) -> &[Slot] {
        &self.slots[..usize::from(self.length)]
    }

    /// The target primary; `None` without members.
    #[must_use]
    pub fn primary(&self) -> Option<Slot> {
        self.as_slice().first().copied()
    }

    /// The owners as a set.
    #[must_use]
    pub fn set(&self) -> SlotSet {
        self.as_slice().iter().copied().collect()
    }

    /// Whether `slot` is an owner.
    #[must_use]
    pub fn contains(&self, slot: Slot) -> bool {
        self.as_slice().contains(&slot)
    }

    /// The number of owners.
    #[must_use]
    pub fn len(&self) -> usize {
        usize::from(self.length)
    }

    /// Whether there are no owners, because there were no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// The owners in order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        self.as_slice().iter().copied()
    }
}

impl fmt::Debug for Owners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.as_slice()).finish()
    }
}

/// The owners of `partition` among `members`: `replicas` of them, or all members if there are fewer.
///
/// Each partition ranks all slots, and its owners are the first members in that ranking. The ranking grows slot by
/// slot. The slot after the first n goes to the front if [`jump()`](super::jump()) of n + 1 buckets says so. Otherwise
/// another hash chooses a place behind the front. So each slot is equally likely in each place, and slots keep their
/// order when members come and go:
///
/// - the primary among n slots without gaps is the jump hash over n;
/// - with fewer copies, the owners are the beginning of the same list;
/// - a new member takes only what it then owns, and a leaving one moves only what it owned;
/// - one more member *and* one more copy adds a copy of each partition and takes none away.
///
/// So no change of members moves more than it must. (Alternative: salt a jump hash until it gives a free member. That
/// spreads as well, but moves up to a fifth more when the number of copies grows with the nodes.)
///
/// The time grows with the highest slot.
#[must_use]
pub fn owners(partition: PartitionId, members: SlotSet, replicas: u8) -> Owners {
    let slots = members.iter().last().map_or(0, |highest| u64::from(highest.0) + 1);
    let fronts = front_slots(partition, slots);
    // A slot that is inserted moves the later ones back by one place. Going from the last slot to the first avoids
    // this: each takes its place among those that are still free.
    let (mut order, mut free) = ([Slot(0); limits::NODES_MAX], u64::MAX);
    for slot in (0..slots).rev() {
        let is_front = fronts.contains(Slot(slot as u8));
        let place = if is_front { 0 } else { 1 + hash_partition(partition, slot) % slot };
        let behind = (0..place).fold(free, |free, _| free & (free - 1));
        order[behind.trailing_zeros() as usize] = Slot(slot as u8);
        free ^= behind & behind.wrapping_neg();
    }
    let mut owners = Owners::NONE;
    for &owner in order[..slots as usize].iter().filter(|slot| members.contains(**slot)).take(usize::from(replicas)) {
        owners.push(owner);
    }
    owners
}

/// The slots, of the first `slots`, that come to the front of the ranking of `partition` when they are added.
pub(super) fn front_slots(partition: PartitionId, slots: u64) -> SlotSet {
    let fronts = jumps(hash_partition(partition, 0)).take_while(|slot| *slot < slots);
    fronts.map(|slot| Slot(slot as u8)).collect()
}

/// A hash of the partition. Salt 0 decides which slot comes to the front of its ranking; the salt of a slot decides
/// that slot's place otherwise.
fn hash_partition(partition: PartitionId, salt: u64) -> u64 {
    xxh3_64_with_seed(&partition.0.to_le_bytes(), PARTITION_SEED + salt)
}

/// The owners of every partition of a cluster. Rebalancing moves copies towards them.
///
/// With the default of 4096 partitions and 2 to 17 nodes without gaps, the nodes' numbers of primaries differ by at
/// most 10 % of the average. With other numbers, or with unused slots, the spread is that of a random choice: a
/// standard deviation of √(nodes/partitions) of the average.
///
/// A clone costs as much as a reference. The map takes one byte for each member and partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementMap {
    /// All members in the order of the first partition, then in that of the second, and so on.
    rankings: Arc<[Slot]>,
    partitions: u16,
    members: SlotSet,
    /// The number of members. Counting them takes longer than finding an owner.
    width: usize,
    replicas: u8,
    layout: Arc<Layout>,
}

impl PlacementMap {
    /// The owners of partitions 0 to `partitions` among `members`, `replicas` each.
    #[must_use]
    pub fn derive(partitions: u16, members: SlotSet, replicas: u8) -> Self {
        Self::with_layout(partitions, members, replicas, &Arc::default())
    }

    /// Like [`Self::derive`], with two changes to each ranking:
    ///
    /// 1. A chosen primary goes first.
    /// 2. If all owners then share a zone, the first member of another zone becomes the last owner.
    ///
    /// A change of members still moves no more than it must.
    #[must_use]
    pub fn with_layout(partitions: u16, members: SlotSet, replicas: u8, layout: &Arc<Layout>) -> Self {
        let (width, chosen) = (members.len(), layout.chosen_by_partition(partitions));
        let mut rankings = Vec::with_capacity(usize::from(partitions) * width);
        for partition in (0..partitions).map(PartitionId) {
            rankings.extend_from_slice(owners(partition, members, u8::MAX).as_slice());
            let ranking = &mut rankings[partition.index() * width..];
            if let Some(place) =
                chosen.get(&partition).and_then(|chosen| ranking.iter().position(|slot| slot == chosen))
            {
                ranking[..=place].rotate_right(1);
            }
            if is_enforced(Rule::OwnersSpanZones) {
                layout.zones.spread(ranking, usize::from(replicas), SlotSet::EMPTY);
            }
        }
        Self { rankings: rankings.into(), partitions, members, width, replicas, layout: Arc::clone(layout) }
    }

    /// The layout that this map follows.
    #[must_use]
    pub const fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    /// Whether `copies` of `partition` lie in two zones, or its owners don't either.
    #[must_use]
    pub fn is_spread(&self, partition: PartitionId, copies: SlotSet) -> bool {
        let zones = &self.layout.zones;
        zones.is_empty() || zones.are_spanned_by(copies) || !zones.are_spanned_by(self.owners(partition).set())
    }

    /// Whether this map was derived from these arguments, with whatever layout.
    #[must_use]
    pub fn is_of(&self, partitions: u16, members: SlotSet, replicas: u8) -> bool {
        (self.partitions, self.members, self.replicas) == (partitions, members, replicas)
    }

    /// The number of partitions.
    #[must_use]
    pub const fn partitions(&self) -> u16 {
        self.partitions
    }

    /// All members in the order in which they would own `partition`. Those behind the owners can replace them. Empty if
    /// there is no such partition.
    #[must_use]
    pub fn ranking(&self, partition: PartitionId) -> &[Slot] {
        let begin = partition.index() * self.width;
        self.rankings.get(begin..begin + self.width).unwrap_or_default()
    }

    /// The owners of `partition`; none if there is no such partition.
    #[must_use]
    pub fn owners(&self, partition: PartitionId) -> Owners {
        let mut owners = Owners::NONE;
        self.ranking(partition).iter().take(usize::from(self.replicas)).for_each(|slot| owners.push(*slot));
        owners
    }

    /// The target primary of `partition`: the first of its owners.
    #[must_use]
    pub fn primary(&self, partition: PartitionId) -> Option<Slot> {
        self.rankings.get(partition.index() * self.width).copied().filter(|_| self.replicas > 0)
    }

    /// Every partition and its owners, in rising order of partitions.
    pub fn iter(&self) -> impl Iterator<Item = (PartitionId, Owners)> {
        (0..self.partitions).map(PartitionId).map(|partition| (partition, self.owners(partition)))
    }

    /// The number of partitions whose target primary is `slot`.
    #[must_use]
    pub fn primaries_of(&self, slot: Slot) -> usize {
        self.iter().filter(|(_, owners)| owners.primary() == Some(slot)).count()
    }

    /// The number of partitions that `slot` owns a copy of.
    #[must_use]
    pub fn copies_of(&self, slot: Slot) -> usize {
        self.iter().filter(|(_, owners)| owners.contains(slot)).count()
    }
}

#[cfg(test)]
mod tests;
