//! Which processes hear each other, and which of them found the next cluster.
//!
//! Founders must all hear each other, so one node behind a broken link would block a founding that counts on it. Each
//! process tells which others it hears, and chooses the best majority with itself in which all links work. The members
//! of the best majority of all make the same choice. The other processes join later, if they can.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_types::base::{Instant, Slot, SlotSet};

/// A survivor that hears nothing calls every second, and a member with a leader repeats its hearing every two.
const HEARD_FOR: Duration = Duration::from_millis(2500);
/// The search for the best majority ends after so many sets. Each broken link at most doubles their number.
const SETS_TRIED_MAX: usize = 1024;

/// What a process tells the others about its links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Hearing {
    /// The slots whose processes it has heard lately.
    pub hears: SlotSet,
    /// The slots whose processes have copies in memory that no cluster with a leader uses: its own, and those that it
    /// hears.
    pub survivors: SlotSet,
}

/// The last hearing from each slot.
#[derive(Clone, Debug, Default)]
pub(crate) struct Links {
    told: BTreeMap<Slot, (Hearing, Instant)>,
    /// When each survivor was last heard by this process itself.
    survivors: BTreeMap<Slot, Instant>,
}

impl Links {
    pub(crate) fn note(&mut self, now: Instant, from: Slot, hearing: Hearing) {
        self.told.insert(from, (hearing, now));
        self.survivors.remove(&from);
        if hearing.survivors.contains(from) {
            self.note_survivor(now, from);
        }
    }

    pub(crate) fn note_survivor(&mut self, now: Instant, slot: Slot) {
        self.survivors.insert(slot, now);
    }

    /// The survivors that this process hears.
    pub(crate) fn heard_survivors(&self, now: Instant) -> SlotSet {
        self.survivors.iter().filter(|(_, at)| now.since(**at) < HEARD_FOR).map(|(slot, _)| *slot).collect()
    }

    /// The survivors that this process or any of its peers hears.
    pub(crate) fn known_survivors(&self, now: Instant) -> SlotSet {
        let told = self.told.keys().filter_map(|slot| self.hearing(now, *slot));
        told.fold(self.heard_survivors(now), |all, hearing| all.union(hearing.survivors))
    }

    /// Whether both processes hear each other, as far as they have told. Release 0.5.0 tells nothing.
    pub(crate) fn are_linked(&self, now: Instant, one: Slot, other: Slot) -> bool {
        let hears = |listener, speaker| self.hearing(now, listener).is_none_or(|told| told.hears.contains(speaker));
        one == other || hears(one, other) && hears(other, one)
    }

    /// The best subset of `heard` that `suffices`, and whose processes all hear each other: that with the most
    /// `survivors`, then the largest, then that with the lowest slots. Each superset of a set that suffices must
    /// suffice, too.
    pub(crate) fn best_group(
        &self,
        now: Instant,
        heard: SlotSet,
        survivors: SlotSet,
        suffices: impl Fn(SlotSet) -> bool,
    ) -> Option<SlotSet> {
        let mut open = vec![heard];
        let mut groups = Vec::new();
        for _ in 0..SETS_TRIED_MAX {
            let Some(set) = open.pop() else { break };
            if !suffices(set) {
                continue;
            }
            let linked =
                |slot: Slot| set.iter().filter(|other| self.are_linked(now, slot, *other)).collect::<SlotSet>();
            // A group either lacks the slot with the fewest links, or has only slots that are linked with it.
            match set.iter().min_by_key(|slot| linked(*slot).len()).filter(|slot| linked(*slot) != set) {
                Some(slot) => open.extend([linked(slot), set.without(slot)]),
                None => groups.push(set),
            }
        }
        groups.into_iter().max_by_key(|group| {
            (group.intersection(survivors).len(), group.len(), Reverse(Vec::from_iter(group.iter())))
        })
    }

    fn hearing(&self, now: Instant, slot: Slot) -> Option<Hearing> {
        self.told.get(&slot).filter(|(_, at)| now.since(*at) < HEARD_FOR).map(|(hearing, _)| *hearing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(slots: &[u8]) -> SlotSet {
        slots.iter().copied().map(Slot).collect()
    }

    /// The best majority of five nodes, where the first of each pair in `broken` doesn't hear the second.
    fn best(broken: &[(u8, u8)], survivors: &[u8]) -> Option<SlotSet> {
        let all = SlotSet::first(5);
        let mut links = Links::default();
        for slot in all.iter() {
            let hears = all.iter().filter(|other| !broken.contains(&(slot.0, other.0))).collect();
            links.note(Instant::ZERO, slot, Hearing { hears, ..Hearing::default() });
        }
        links.best_group(Instant::ZERO, all, set(survivors), |group| group.len() >= 3)
    }

    #[test]
    fn the_best_majority_has_the_most_survivors_then_the_most_nodes_then_the_lowest_slots() {
        assert_eq!(best(&[], &[]), Some(set(&[0, 1, 2, 3, 4])));
        assert_eq!(best(&[(0, 4)], &[]), Some(set(&[0, 1, 2, 3])));
        assert_eq!(best(&[(0, 4), (3, 0)], &[]), Some(set(&[1, 2, 3, 4])));
        assert_eq!(best(&[(0, 4), (3, 0)], &[0]), Some(set(&[0, 1, 2])));
        assert_eq!(best(&[(0, 1), (1, 2), (2, 3), (3, 4), (4, 0)], &[]), None);
    }
}
