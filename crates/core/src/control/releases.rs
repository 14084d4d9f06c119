//! Which release each node runs, and so which levels it knows.

use std::collections::BTreeMap;

use jumpgate_types::base::{Level, NodeId, Slot, SupportedLevels};

/// The release and levels that the last process of each slot has announced. A node that has announced none counts as
/// release 0.1.0.
#[derive(Clone, Debug, Default)]
pub(crate) struct Releases(BTreeMap<Slot, (NodeId, SupportedLevels)>);

impl Releases {
    /// Notes the announcement of `from`. Returns whether it differs from the last one of that slot.
    pub(crate) fn note(&mut self, from: NodeId, levels: SupportedLevels) -> bool {
        self.0.insert(from.slot, (from, levels)) != Some((from, levels))
    }

    /// The release and levels that `node` has announced, if it has.
    pub(crate) fn said_by(&self, node: NodeId) -> Option<SupportedLevels> {
        self.0.get(&node.slot).filter(|(known, _)| *known == node).map(|(_, levels)| *levels)
    }

    /// The release and levels of `node`; those of release 0.1.0 if it has announced none.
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
