//! How nodes announce their release and their levels to each other.
//!
//! Each announcement has a datagram of its own, because release 0.1.0 doesn't know it and refuses the whole datagram.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::base::{ClusterId, Feature, Instant, Level, NodeId, Slot, SupportedLevels};

use super::{ControlCore, ControlOutput, Phase};
use crate::control::ControlState;
use crate::node::ControlEvent;
use crate::node::message::PulseMessage;

/// How often a member repeats its announcement. Datagrams get lost, and restarted nodes forget what they knew.
const TELL_LEVELS_EVERY: Duration = Duration::from_secs(2);
/// How often it is repeated without a leader, together with the standing that a founding needs.
const TELL_STANDING_EVERY: Duration = Duration::from_millis(200);
/// How often it is repeated before the cluster is founded. The first leader waits for the levels of all founders.
const FOUNDERS_TELL_LEVELS_EVERY: Duration = Duration::from_millis(50);
/// How soon this node announces its levels after it has heard those of a new process. The delay lets one round answer
/// several processes.
const ANSWERS_WITHIN: Duration = Duration::from_millis(20);

impl ControlCore {
    /// The release and levels that this node announces.
    pub(in crate::node) fn levels(&self) -> SupportedLevels {
        let cluster = self.state().map_or(Level::FIRST, ControlState::level);
        SupportedLevels::new(self.options.speaks, cluster)
    }

    /// The release and levels of `node`, as far as this node knows.
    pub(in crate::node) fn levels_of(&self, node: NodeId) -> SupportedLevels {
        if node == self.me { self.levels() } else { self.releases.of(node) }
    }

    /// Notes another node's release and levels. Logs once if that node's cluster has a level that this program doesn't
    /// know.
    pub(super) fn on_supported_levels(&mut self, now: Instant, from: NodeId, levels: SupportedLevels) {
        let known = self.releases.said_by(from);
        if known != Some(levels) {
            Arc::make_mut(&mut self.releases).note(from, levels);
        }
        if known.is_none() {
            self.tells_levels_at = self.tells_levels_at.min(now + ANSWERS_WITHIN);
        }
        if levels.cluster > self.options.speaks && !std::mem::replace(&mut self.is_too_old, true) {
            let event = ControlEvent::OutOfDate { needed: levels.cluster, release: levels.release };
            self.outputs.push_back(ControlOutput::Event(event));
        }
    }

    /// Announces this node's release and levels to all peers, if that is due.
    pub(super) fn maybe_tell_levels(&mut self, now: Instant) {
        if now < self.tells_levels_at {
            return;
        }
        let (cluster, listeners) = match &self.phase {
            Phase::Member(member) => (member.cluster(), member.peers(self.options.slots)),
            Phase::Ended => match self.recovery.loading_listeners(&self.facts(now)) {
                Some(listeners) => (ClusterId::NONE, listeners.iter().copied().map(Some).collect()),
                None => return self.tells_levels_at = Instant::FAR,
            },
            Phase::Bootstrapping(bootstrap) => {
                let slots = (0..self.options.slots).map(|slot| Slot(slot as u8));
                (ClusterId::NONE, slots.map(|slot| bootstrap.heard(now, slot)).collect())
            }
        };
        let me = self.me;
        for node in listeners.into_iter().flatten().filter(|node| *node != me) {
            self.tell_levels(now, cluster, node);
        }
        let is_founded = self.state().is_some_and(|state| state.settings().is_some());
        let is_leaderless = self.recovery.is_leaderless(&self.facts(now));
        let pause = if is_leaderless { TELL_STANDING_EVERY } else { TELL_LEVELS_EVERY };
        self.tells_levels_at = now + if is_founded { pause } else { FOUNDERS_TELL_LEVELS_EVERY };
    }

    /// Tells `node` this node's release and levels and, if it understands them, its files and its standing. `cluster` is
    /// [`ClusterId::NONE`] if either of them has no cluster.
    pub(super) fn tell_levels(&mut self, now: Instant, cluster: ClusterId, node: NodeId) {
        // Release 0.1.0 doesn't know this message.
        if self.options.speaks.has(Feature::Upgrades) {
            let levels = self.levels();
            self.pulses.push(cluster, node, PulseMessage::Speaks(levels));
        }
        for pulse in self.recovery.pulses_for(&self.facts(now), node) {
            self.pulses.push(cluster, node, pulse.into());
        }
    }
}
