//! The level of the cluster, and the processes that are too old for it.
//!
//! ```text
//! founding:  all founders have said which levels they know ─▶ RaiseLevel, then the first command
//! upgrade:   the level stays ─▶ an operator finishes the upgrade ─▶ do all nodes know the next level? ─▶ RaiseLevel
//! later:     a process that doesn't know the level isn't let in
//! ```

use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Instant, Level, LogIndex, NodeId, Options, Slot};

use super::{Supervisor, propose};
use crate::control::{Command, ControlState};
use crate::node::ControlEvent;
use crate::raft::Raft;
use crate::recovery::founding::is_placeholder;

/// A process that wants to join also announces its levels. If they don't arrive within this time, it counts as release
/// 0.1.0.
const LEVELS_AWAITED_FOR: Duration = Duration::from_secs(1);

/// The level that an upgrade would reach, and the nodes that hold it up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::node) struct Upgrade {
    /// The newest level that any node knows, at least the one in force.
    pub(in crate::node) to: Level,
    /// The slots whose nodes don't know that level, or that have no node.
    pub(in crate::node) behind: Vec<Slot>,
}

impl Upgrade {
    /// The next level for `state`. `level_max` returns the highest level that a node knows.
    pub(in crate::node) fn of(state: &ControlState, level_max: impl Fn(NodeId) -> Level) -> Self {
        let slots: Vec<(Slot, Option<Level>)> =
            state.roster().slots.iter().map(|slot| (slot, state.node(slot).node.map(&level_max))).collect();
        let to = slots.iter().filter_map(|(_, level)| *level).max().unwrap_or_default().max(state.level());
        let behind = slots.into_iter().filter(|(_, level)| *level < Some(to)).map(|(slot, _)| slot).collect();
        Self { to, behind }
    }

    /// Whether there is a next level, and all nodes know it.
    pub(in crate::node) fn is_ready(&self, state: &ControlState) -> bool {
        self.to > state.level() && self.behind.is_empty()
    }
}

impl Supervisor {
    /// Proposes to raise the level to `to`, which every node must know. Returns the entry's index, or `None` if the log
    /// accepts nothing now.
    pub(in crate::node) fn raise_level(&mut self, now: Instant, raft: &mut Raft, to: Level) -> Option<LogIndex> {
        let leadership = self.leadership.as_mut()?;
        let index = propose(now, raft, &Command::RaiseLevel { to })?;
        leadership.raised_to = Some(to);
        Some(index)
    }

    /// Whether all members of the Raft group know `level`. Learners count, too, because they also get the entry that
    /// raises the level.
    pub(in crate::node) fn all_know_level(&self, raft: &Raft, options: &Options, level: Level) -> bool {
        let others =
            raft.membership().all_members().into_iter().filter(|node| *node != options.me && !is_placeholder(*node));
        options.speaks >= level && self.releases.common(others).is_none_or(|common| common >= level)
    }

    /// Whether `node`, which wants to join, doesn't know the cluster's level, or a higher level that this leader has
    /// proposed.
    pub(super) fn is_too_old(&self, state: &ControlState, node: NodeId) -> bool {
        let raised_to = self.leadership.as_ref().and_then(|leadership| leadership.raised_to);
        let needed = raised_to.map_or(state.level(), |to| to.max(state.level()));
        forbids(Rule::MembersKnowTheLevel, self.releases.of(node).newest < needed)
    }

    /// Processes that announce themselves and are too old for the cluster.
    pub(in crate::node) fn refused(&self, now: Instant, state: &ControlState) -> impl Iterator<Item = NodeId> {
        let announces = move |joiner: &&super::Joiner| {
            let is_unresponsive = now.since(joiner.since) > LEVELS_AWAITED_FOR;
            is_unresponsive && !joiner.is_second && now.since(joiner.heard_at) < LEVELS_AWAITED_FOR
        };
        let joiners = self.joiners.values().filter(announces).map(|joiner| joiner.node);
        joiners.filter(move |node| self.is_too_old(state, *node))
    }

    /// Logs each process that is refused as too old, and that an upgrade can be finished. Each is logged once.
    pub(super) fn tell_of_upgrades(&mut self, now: Instant, state: &ControlState, options: &Options) {
        let refused: Vec<NodeId> = self.refused(now, state).collect();
        for node in refused {
            if let Some(joiner) = self.joiners.get_mut(&node.slot)
                && !std::mem::replace(&mut joiner.reported, true)
            {
                let release = self.releases.of(node).release;
                self.events.push(ControlEvent::TooOld { node, release, level: state.level() });
            }
        }
        let Some(leadership) = &mut self.leadership else { return };
        let (releases, me) = (&self.releases, options.me);
        let upgrade = Upgrade::of(state, |node| if node == me { options.speaks } else { releases.of(node).newest });
        let is_founded = state.settings().is_some();
        if is_founded && upgrade.is_ready(state) && leadership.ready_for.replace(upgrade.to) != Some(upgrade.to) {
            self.events.push(ControlEvent::UpgradeReady { to: upgrade.to });
        }
    }
}
