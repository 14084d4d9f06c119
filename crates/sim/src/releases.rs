//! Clusters whose nodes run different releases and replace each other.
//!
//! An earlier release is this program with a lower limit on the levels that it knows
//! ([`jumpgate_types::base::Options::speaks`]). Like the real release, such a node refuses newer messages. This module
//! checks that the node never gets any, and that the cluster's level isn't raised beyond the node's.
//! `crates/sim/tests/clusters/upgrades/released.rs` checks that the released messages are the same to the last byte.

use jumpgate_core::control::ControlState;
use jumpgate_core::node::message::PulseMessage;
use jumpgate_types::api::AdminAction;
use jumpgate_types::base::{Feature, Level, Rng, Slot};
use jumpgate_types::codec::{NameHash, datagram};

use super::world::World;
use crate::world::NAME;

/// One of this many seeds has nodes of different releases.
const SEEDS_FOR_RELEASES: u64 = 5;
/// In those seeds, one of this many faults is followed by a rolling upgrade.
const FAULTS_FOR_A_ROLLOUT: u64 = 20;

/// Changes the release of restarted nodes, and sometimes finishes the upgrade.
pub(super) struct Upgrades {
    rng: Rng,
    /// The level of the release that the cluster is upgraded from.
    earlier: Level,
}

impl Upgrades {
    /// The upgrades of `seed`, if it has any. They are drawn separately, so that other random choices stay the same.
    pub(super) fn of(seed: u64) -> Option<Self> {
        let mut rng = Rng::new(seed ^ 0x07_9ade);
        let has_upgrades = rng.below(SEEDS_FOR_RELEASES) == 0;
        let earlier = Level(1 + rng.below(u64::from(Level::NEWEST.0) - 1) as u8);
        has_upgrades.then_some(Self { rng, earlier })
    }

    /// Whether the earlier release can write journals.
    pub(super) fn knows_journals(&self) -> bool {
        self.earlier.has(Feature::Journals)
    }

    /// The levels of the first processes.
    pub(super) fn first_releases(&mut self, nodes: usize) -> Vec<Level> {
        let is_mixed = self.rng.below(4) != 0;
        (0..nodes).map(|_| if is_mixed && self.rng.below(2) == 0 { self.earlier } else { Level::NEWEST }).collect()
    }

    /// Called before a process starts in `slot`, which may get another release. After a finished upgrade, old releases
    /// are rare.
    pub(super) fn reinstall(&mut self, world: &mut World, slot: Slot) {
        let is_finished = world.level() > self.earlier;
        let is_old = self.rng.below(if is_finished { 8 } else { 2 }) == 0;
        world.install(slot, if is_old { self.earlier } else { Level::NEWEST });
    }

    /// Whether all nodes of an earlier release are to be replaced now. By chance alone few upgrades would be finished.
    pub(super) fn draws_rollout(&mut self, world: &World) -> bool {
        world.level() < Level::NEWEST && self.rng.below(FAULTS_FOR_A_ROLLOUT) == 0
    }

    /// Sometimes asks to finish the upgrade, whether that is possible or not.
    pub(super) fn maybe_finish(&mut self, world: &mut World) {
        if self.rng.below(4) == 0
            && let Some(leader) = world.leader()
        {
            world.admin(leader, AdminAction::FinishUpgrade);
        }
    }
}

impl World {
    /// The next process of `slot` knows levels up to `level_max`.
    pub fn install(&mut self, slot: Slot, level_max: Level) {
        self.releases[slot.index()] = level_max;
    }

    /// The highest level on any live node.
    #[must_use]
    pub fn level(&self) -> Level {
        let states = self.nodes.iter().filter_map(|process| process.node.as_ref()?.control().state());
        states.map(ControlState::level).max().unwrap_or_default()
    }

    /// Replaces processes that are too old for their cluster, like an operator.
    pub(super) fn replace_too_old(&mut self) {
        let level = self.level();
        for slot in (0..self.nodes.len()).map(|slot| Slot(slot as u8)) {
            if self.releases[slot.index()] < level && self.node(slot).is_some() {
                self.count("refused as too old");
                self.kill(slot);
                self.install(slot, Level::NEWEST);
                self.start(slot);
            }
        }
    }

    /// Checks a datagram for a program that knows levels up to `level_max`. It refuses a datagram with a newer message as
    /// a whole, so no older one may be in it.
    pub(super) fn check_levels(&mut self, slot: Slot, level_max: Level, bytes: &[u8]) {
        if level_max == Level::NEWEST {
            return;
        }
        let keyring = &self.nodes[slot.index()].keyring;
        let Ok(datagram) = datagram::decode::<Vec<PulseMessage>>(bytes, NameHash::of(NAME), keyring) else { return };
        let (known, unknown): (Vec<_>, Vec<_>) =
            datagram.payload.into_iter().partition(|message| message.level() <= level_max);
        if !known.is_empty() && !unknown.is_empty() {
            self.complain(format!(
                "{slot} speaks level {level_max} and misses {known:?} because of {unknown:?} beside it"
            ));
        }
    }

    /// Checks that a node gets only what it knows.
    pub(super) fn check_own_level(&self, slot: Slot) -> Result<(), String> {
        let Some(control) = self.node(slot).map(jumpgate_core::node::Node::control) else { return Ok(()) };
        let (level_max, level) = (control.options().speaks, control.state().map_or(Level::FIRST, ControlState::level));
        let refused = control.rejected_messages().contains_key(jumpgate_core::node::ABOVE_LEVEL);
        if level > level_max || refused {
            return Err(format!("{slot} knows level {level_max} and gets a message that only a later release knows"));
        }
        Ok(())
    }
}
