//! What processes tell each other about their promises, so that a majority knows that it may found a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_types::base::{Instant, NodeId, Slot, SlotSet};

use super::links::Links;
use crate::control::{Electorate, Promise};
use crate::journal::RecordedRun;

/// A process without a leader repeats its standing several times within this time.
const HEARD_FOR: Duration = Duration::from_secs(1);

/// What one process can contribute to a founding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Standing {
    /// The promise on its disk; `None` without a journal, and while its journal is behind.
    pub promise: Option<Promise>,
    /// What the files that it has loaded say about their run.
    pub loaded: RecordedRun,
    /// Whether it has a journal, and its settings let a majority found a cluster.
    pub allows_majority: bool,
    /// What it is doing.
    pub activity: Activity,
}

/// What a process is doing, as far as a founding is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Activity {
    /// It knows no cluster.
    Searching,
    /// It is in a cluster, and knows a leader.
    Led,
    /// It is in a cluster, and knows no leader.
    Leaderless,
    /// It has left its cluster, and reads its journal. It will offer the copies in its memory.
    Loading,
}

impl Standing {
    /// Whether the process counts towards the majority of a founding.
    #[must_use]
    pub fn is_holder(&self) -> bool {
        self.promise.is_some_and(|promise| promise.electorate.is_in_force())
    }
}

/// The last standing from each slot, this node's own included.
#[derive(Clone, Debug, Default)]
pub(crate) struct Standings {
    last: BTreeMap<Slot, (NodeId, Standing, Instant)>,
    /// When each slot last said that it was [`Activity::Loading`].
    loading_at: BTreeMap<Slot, Instant>,
    pub(crate) links: Links,
}

impl Standings {
    pub(crate) fn note(&mut self, now: Instant, from: NodeId, standing: Standing) {
        self.last.insert(from.slot, (from, standing, now));
        if standing.activity == Activity::Loading {
            self.loading_at.insert(from.slot, now);
        }
    }

    /// When a process in `slot` last said that it was reading its journal.
    pub(crate) fn loading_at(&self, slot: Slot) -> Option<Instant> {
        self.loading_at.get(&slot).copied()
    }

    /// The last standing of `node`, however old.
    pub(crate) fn of(&self, node: NodeId) -> Option<Standing> {
        self.last.get(&node.slot).filter(|(known, ..)| *known == node).map(|(_, standing, _)| *standing)
    }

    /// The processes that were heard lately.
    pub(crate) fn recent(&self, now: Instant) -> impl Iterator<Item = (NodeId, Standing)> + Clone {
        let recent = self.last.values().filter(move |(.., at)| now.since(*at) < HEARD_FOR);
        recent.map(|(node, standing, _)| (*node, *standing))
    }
}

/// The promises that some processes have on their disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Promises {
    /// The newest electorate in their promises.
    pub(crate) electorate: Electorate,
    /// The slots of those that hold a promise.
    pub(crate) slots: SlotSet,
}

impl Promises {
    pub(crate) fn among(processes: impl Iterator<Item = (NodeId, Standing)> + Clone) -> Self {
        let electorates = processes.clone().filter_map(|(_, standing)| Some(standing.promise?.electorate));
        Self {
            electorate: electorates.max_by_key(|electorate| electorate.decided).unwrap_or_default(),
            slots: processes.filter(|(_, standing)| standing.is_holder()).map(|(node, _)| node.slot).collect(),
        }
    }

    /// Whether they may found a cluster without the other nodes.
    pub(crate) fn are_majority(&self) -> bool {
        self.electorate.is_majority(self.slots)
    }
}
