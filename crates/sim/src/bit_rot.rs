//! Damages copies in memory, by flipped bits and lost writes.

use std::time::Duration;

use jumpgate_core::placement::KeyPlaces;
use jumpgate_core::replica::Replica;
use jumpgate_core::store::{Record, Stored};
use jumpgate_types::api::{Key, Response};
use jumpgate_types::base::{Blob, Feature, KeyHash, PartitionId, Rng, Slot};

use super::checks::{replica, rows_of};
use super::scenario::{is_whole, misplaced, put};
use super::world::World;

/// The damage to one copy of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Corruption {
    /// A bit of its value is flipped.
    Rot,
    /// The write was never applied.
    Lost,
    /// The record is a different one with a matching hash.
    Forged(Record),
}

impl World {
    /// The partition of `key`.
    #[must_use]
    pub fn partition_of(&self, key: &Key) -> PartitionId {
        self.key_places().partition_of(key.as_bytes())
    }

    /// The partition of each key, by what the nodes know of their cluster, or else by the releases that would found one.
    #[must_use]
    pub fn key_places(&self) -> KeyPlaces {
        let running = self.leader().into_iter().chain((0..self.options.nodes as u8).map(Slot));
        let known = running.filter_map(|slot| self.node(slot)?.view().keys.clone()).next();
        let are_new = self.releases.iter().all(|release| release.has(Feature::HashSlots));
        let hash = if are_new { KeyHash::Crc16 } else { KeyHash::Xxh3 };
        known.unwrap_or_else(|| KeyPlaces::new(hash, self.options.partitions))
    }

    /// The primary and the backups of `key`, by the leader's record; `None` without a primary.
    #[must_use]
    pub fn copies_of(&self, key: &Key) -> Option<(Slot, Vec<Slot>)> {
        let view = self.leader().and_then(|leader| self.node(leader))?.view();
        let record = view.record(self.partition_of(key))?;
        let primary = record.primary?;
        Some((primary, record.in_sync.without(primary).iter().collect()))
    }

    /// The record that the copy in `slot` has for `key`, even if clients wouldn't see it.
    #[must_use]
    pub fn held(&self, slot: Slot, key: &Key) -> Option<&Stored> {
        replica(self.node(slot)?, self.partition_of(key))?.table().read(key)
    }

    /// Damages the copy of `key` in `slot`. No node is told.
    pub fn decay(&mut self, slot: Slot, key: &Key, decay: Corruption) {
        self.decay_in(slot, self.partition_of(key), key, decay);
    }

    /// The same for a key that may be a row's.
    fn decay_in(&mut self, slot: Slot, partition: PartitionId, key: &Key, decay: Corruption) {
        self.note(|| format!("{key:?} ({partition}) at {slot} is damaged: {decay:?}"));
        self.count("decay");
        key.row().iter().for_each(|_| self.count("row damaged"));
        self.decayed.insert(partition);
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        let Some(node) = &mut process.node else { return };
        node.harm(local, partition, |replica| harm(replica, key, decay));
        self.settle(slot);
    }

    /// The differences found and repaired by all running nodes.
    #[must_use]
    pub fn damage(&self) -> (u64, u64) {
        let nodes = self.running().into_iter().filter_map(|slot| self.node(slot));
        let loads = nodes.flat_map(|node| node.shards()).map(jumpgate_core::node::ShardCore::load);
        loads.fold((0, 0), |(found, repaired), load| (found + load.differences, repaired + load.repairs))
    }

    /// Whether all in-sync copies of `key` have this undamaged value.
    #[must_use]
    pub fn all_hold(&self, key: &Key, value: &[u8]) -> bool {
        self.all_hold_at(key, key, value)
    }

    /// The same for the `place` of one of its rows.
    fn all_hold_at(&self, key: &Key, place: &Key, value: &[u8]) -> bool {
        let Some((primary, backups)) = self.copies_of(key) else { return false };
        backups.into_iter().chain([primary]).all(|slot| {
            let copy = self.node(slot).and_then(|node| replica(node, self.partition_of(key)));
            copy.and_then(|copy| copy.table().find(place)).is_some_and(|it| it.is_sound() && it.value() == value)
        })
    }

    /// Damages one copy in a complete and quiet cluster. It must be repaired within two intervals, even with other
    /// writes. Returns false if that isn't possible now.
    pub(super) fn probe_decay(&mut self, rng: &mut Rng) -> bool {
        let nth = self.counts.get("decay").copied().unwrap_or_default();
        let name = format!("decay-{nth}");
        let Ok(key) = name.parse::<Key>() else { return false };
        // If the damaged backup became primary, its version would win.
        if !self.run_until(Duration::from_secs(5), |world| is_whole(world) && misplaced(world) == 0) {
            return false;
        }
        let Some(leader) = self.leader() else { return false };
        let is_list = self.level().has(Feature::Collections) && rng.below(2) == 0;
        let write = match is_list {
            true => self.run_of(&key, &format!("RPUSH {name} a b c d e f g h")),
            false => put(&name, "as it should be"),
        };
        if !matches!(self.ask(leader, write), Some(Ok(Response::Written { .. } | Response::Run(_)))) {
            return false;
        }
        // Wait until the backups have it, too.
        self.run(Duration::from_millis(50));
        let Some((primary, backups)) = self.copies_of(&key).filter(|(_, backups)| !backups.is_empty()) else {
            return false;
        };
        let Some((place, sound)) = self.choose_place(primary, &key, rng) else { return false };
        let is_good = |world: &Self| world.all_hold_at(&key, &place, &sound.value);
        if !is_good(self) {
            return false;
        }
        let backup = backups[rng.below(backups.len() as u64) as usize];
        let (slot, decay) = match rng.below(4) {
            0 => (primary, Corruption::Rot),
            1 => (backup, Corruption::Rot),
            2 => (backup, Corruption::Forged(Record { value: Blob::from_static(b"forged"), ..sound.clone() })),
            _ => (backup, Corruption::Lost),
        };
        self.decay_in(slot, self.partition_of(&key), &place, decay.clone());
        let within = self.options.sync_interval * 2;
        if !self.run_until(within, is_good) && !self.is_broken() {
            self.complain(format!("{decay:?} of {place:?} at {slot} was not repaired within {within:?}"));
        }
        true
    }

    /// The record of `key` in `slot`, or mostly one of its rows if it has any.
    fn choose_place(&self, slot: Slot, key: &Key, rng: &mut Rng) -> Option<(Key, Record)> {
        let table = replica(self.node(slot)?, self.partition_of(key))?.table();
        let rank = rng.below(10) as usize;
        let row = rows_of(table.read(key)?).and_then(|id| Some(Key::of_row(id, table.rows(id)?.nth(rank)?.address)));
        let place = row.unwrap_or_else(|| key.clone());
        table.find(&place).map(|stored| (place.clone(), stored.to_record()))
    }
}

fn harm(replica: &mut Replica, key: &Key, decay: Corruption) {
    match decay {
        Corruption::Rot => assert!(replica.rot(key), "{key:?} holds something"),
        Corruption::Lost => replica.forge(key, None),
        Corruption::Forged(record) => replica.forge(key, Some(record)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::outcome_of;
    use crate::world::WorldOptions;

    #[test]
    fn damaged_rows_are_repaired_like_records() {
        let sync_interval = Duration::from_millis(200);
        let options = WorldOptions { partitions: 2, sync_interval, has_tiny_steps: true, ..WorldOptions::default() };
        let outcome = outcome_of(World::new(options, 1), |world| {
            let rng = &mut Rng::new(1);
            (0..24).for_each(|_| _ = world.probe_decay(rng));
            0
        });
        assert_eq!((outcome.complaints, outcome.counts["decay"]), (Vec::new(), 24));
        assert!(outcome.counts["row damaged"] >= 6, "{:?}", outcome.counts);
    }
}
