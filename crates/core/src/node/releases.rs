//! Which release each node runs, and so which levels it knows.

use std::collections::BTreeMap;

use jumpgate_types::base::{Level, NodeId, Slot, SupportedLevels};

/// The programs that nodes have reported, for the last process of each slot. A node without a report runs release
/// 0.1.0.
#[derive(Clone, Debug, Default)]
pub(crate) struct Releases(BTreeMap<Slot, (NodeId, SupportedLevels)>);

impl Releases {
    /// Notes the program of `from`. Returns whether it is new.
    pub(crate) fn note(&mut self, from: NodeId, levels: SupportedLevels) -> bool {
        self.0.insert(from.slot, (from, levels)) != Some((from, levels))
    }

    /// The program that `node` has reported.
    pub(crate) fn said_by(&self, node: NodeId) -> Option<SupportedLevels> {
        self.0.get(&node.slot).filter(|(known, _)| *known == node).map(|(_, levels)| *levels)
    }

    /// The program of `node`.
    pub(crate) fn of(&self, node: NodeId) -> SupportedLevels {
        self.said_by(node).unwrap_or(SupportedLevels::FIRST)
    }

    /// The highest level that all `nodes` know; `None` without nodes.
    pub(crate) fn common(&self, nodes: impl IntoIterator<Item = NodeId>) -> Option<Level> {
        nodes.into_iter().map(|node| self.of(node).newest).min()
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Incarnation, Release};

    use super::*;

    #[test]
    fn a_process_without_a_report_runs_the_first_release() {
        let [before, after] = [1, 2].map(|life| NodeId::new(Slot(1), Incarnation(life)));
        let other = NodeId::new(Slot(0), Incarnation(1));
        let levels = SupportedLevels { newest: Level::SECOND, release: Release::THIS, cluster: Level::FIRST };
        let mut releases = Releases::default();
        assert!(releases.note(before, levels) && !releases.note(before, levels));
        assert_eq!((releases.of(before), releases.of(after)), (levels, SupportedLevels::FIRST));
        assert_eq!(releases.common([before, other]), Some(Level::FIRST));
        assert_eq!(releases.common([before]), Some(Level::SECOND));
        assert_eq!(releases.common([]), None);
    }
}
