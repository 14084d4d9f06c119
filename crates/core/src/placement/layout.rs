//! What operators tell placement beyond the members: the zones of the nodes, and the chosen primaries of databases.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use jumpgate_types::api::Database;
use jumpgate_types::base::{PartitionId, Slot, SlotSet, limits};

use super::KeyPlaces;

/// The zones and the chosen primaries. The default has neither, and changes no owner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Layout {
    /// The nodes that may fail together.
    pub zones: Zones,
    /// The node that should lead each database, by its number.
    pub primaries: [Option<Slot>; Database::COUNT as usize],
}

impl Layout {
    /// Whether there is neither a zone nor a chosen primary.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Each database that has a chosen primary, with that.
    pub fn chosen(&self) -> impl Iterator<Item = (Database, Slot)> {
        Database::all().zip(&self.primaries).filter_map(|(database, slot)| Some((database, (*slot)?)))
    }

    /// The chosen primaries by partition. Of two databases in one partition, the lower number counts.
    pub(super) fn chosen_by_partition(&self, partitions: u16) -> BTreeMap<PartitionId, Slot> {
        let mut chosen = BTreeMap::new();
        for (database, slot) in self.chosen().filter(|_| partitions > 0) {
            chosen.entry(KeyPlaces::of_database(database, partitions)).or_insert(slot);
        }
        chosen
    }

    /// Two databases that have different primaries but share one of so many `partitions`, with a sentence for operators.
    #[must_use]
    pub fn shared_partition(&self, partitions: u16) -> Option<([Database; 2], String)> {
        let partition = |database| KeyPlaces::of_database(database, partitions);
        self.chosen().find_map(|(one, its)| {
            let (other, _) = self.chosen().find(|(other, slot)| partition(*other) == partition(one) && *slot != its)?;
            let why = format!(
                "the databases {} and {} share a partition, and need the same primary",
                one.number(),
                other.number()
            );
            Some(([one, other], why))
        })
    }

    /// Whether a layout from a peer is within bounds, and has no slot in two zones.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let zones = &self.zones;
        zones.iter().all(|(name, slots)| Zones::is_name(name) && !slots.is_empty())
            && zones.iter().map(|(_, slots)| slots.len()).sum::<usize>() == zones.slots().len()
            && self.chosen().all(|(_, slot)| slot.index() < limits::NODES_MAX)
    }
}

/// The slots of each zone, by its name. A slot whose zone is unknown is in none, and adds no zone to a set of copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Zones(BTreeMap<String, SlotSet>);

impl Zones {
    /// Whether a zone may be called `name`. Every value of a label in Kubernetes passes, except the empty one.
    #[must_use]
    pub fn is_name(name: &str) -> bool {
        (1..=64).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
    }

    /// Whether no slot has a zone.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each zone's name and slots, in the order of the names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, SlotSet)> {
        self.0.iter().map(|(name, slots)| (name.as_str(), *slots))
    }

    /// The slots that have a zone.
    #[must_use]
    pub fn slots(&self) -> SlotSet {
        self.0.values().fold(SlotSet::EMPTY, |all, slots| all.union(*slots))
    }

    /// The zone of `slot`.
    #[must_use]
    pub fn of(&self, slot: Slot) -> Option<&str> {
        self.iter().find(|(_, slots)| slots.contains(slot)).map(|(name, _)| name)
    }

    /// Whether `slots` lie in at least two zones.
    #[must_use]
    pub fn are_spanned_by(&self, slots: SlotSet) -> bool {
        self.0.values().filter(|zone| !zone.intersection(slots).is_empty()).nth(1).is_some()
    }

    /// A slot whose zone is probably a slip for another, with a sentence for operators. A slip makes a zone of a single
    /// node, and two copies in one real zone would then count as safe. `name_of` names the nodes.
    pub fn slip<'a>(&self, name_of: impl Fn(Slot) -> &'a str) -> Option<(Slot, String)> {
        let (slot, meant) = self.find_slip()?;
        let others = Vec::from_iter(self.0[meant].iter().map(&name_of)).join(", ");
        let why = format!(
            "{:?} of {} looks like {meant:?} of {others}; correct the name that is misspelt, or if these are two zones, give them \
             names that differ more",
            self.of(slot)?,
            name_of(slot)
        );
        Some((slot, why))
    }

    /// These zones, with each [slip](Self::slip) counted as the zone that it looks like.
    #[must_use]
    pub fn without_slips(mut self) -> Self {
        while let Some((slipped, meant)) = self.find_slip() {
            let zone_of = |slot| if slot == slipped { Some(meant) } else { self.of(slot) };
            self = self.slots().iter().filter_map(|slot| Some((slot, zone_of(slot)?))).collect();
        }
        self
    }

    /// A slot that is alone in its zone, and the other zone that this looks like.
    fn find_slip(&self) -> Option<(Slot, &str)> {
        self.iter().filter(|(_, slots)| slots.len() == 1).find_map(|(zone, slots)| {
            let (meant, _) = self.iter().find(|(other, _)| *other != zone && is_slip(zone, other))?;
            Some((slots.lowest()?, meant))
        })
    }

    /// Reorders `ranking` so that its first `count` slots and those in `held` span two zones, if they can. The first slot
    /// that achieves it takes the last of these places, and all others keep their order.
    pub fn spread(&self, ranking: &mut [Slot], count: usize, held: SlotSet) {
        if self.is_empty() || !(1..ranking.len()).contains(&count) {
            return;
        }
        let (certain, rest) = ranking.split_at_mut(count - 1);
        let certain = held.union(certain.iter().copied().collect());
        if let Some(place) = rest.iter().position(|slot| self.are_spanned_by(certain.with(*slot))) {
            rest[..=place].rotate_right(1);
        }
    }
}

/// Whether two names differ as by a slip of the finger, and not as zones are numbered: `1a` and `1b`, `rack1` and `rack10`.
/// Short names, such as `sfo` and `sao`, may differ by any one letter.
fn is_slip(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|name| name.to_ascii_lowercase().replace(['.', '_'], "-").into_bytes());
    let start = one.iter().zip(&other).take_while(|(a, b)| a == b).count();
    let end = one[start..].iter().rev().zip(other[start..].iter().rev()).take_while(|(a, b)| a == b).count();
    let (before, is_long) = (one[..start].last(), one.len().max(other.len()) >= 5);
    match (&one[start..one.len() - end], &other[start..other.len() - end]) {
        ([], []) => true,
        ([], [added]) | ([added], []) => !added.is_ascii_digit() && (is_long || before == Some(added)),
        ([changed], [_]) => {
            is_long
                && [before, Some(changed), one.get(start + 1)].iter().all(|it| it.is_some_and(u8::is_ascii_alphabetic))
        }
        ([a, b], [c, d]) => (a, b) == (d, c) && !(a.is_ascii_digit() && b.is_ascii_digit()),
        _ => false,
    }
}

/// From each slot with its zone. No slot may come twice.
impl<Name: Into<String>> FromIterator<(Slot, Name)> for Zones {
    fn from_iter<I: IntoIterator<Item = (Slot, Name)>>(slots: I) -> Self {
        let mut zones = BTreeMap::<String, SlotSet>::new();
        for (slot, name) in slots {
            zones.entry(name.into()).or_default().insert(slot);
        }
        Self(zones)
    }
}

#[cfg(test)]
mod tests;
