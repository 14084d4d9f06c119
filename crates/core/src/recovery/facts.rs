//! [`Facts`]: all that recovery may read of the rest of its node. The control core lends them for one call.

use std::time::Duration;

use jumpgate_types::base::{
    ClusterId, Generation, Instant, Level, LogIndex, NodeId, Options, PartitionId, PartitionRecord, PartitionTable,
    Slot, SlotSet, Version,
};

use super::copies::Judge;
use super::founding::{Bootstrap, Pedigree, SideClaim};
use crate::control::{ControlState, GossipView, LastSets, Promise, Releases, Revived, Settings};
use crate::raft::Raft;

/// A node at one moment.
pub(crate) struct Facts<'a> {
    pub(crate) now: Instant,
    pub(crate) options: &'a Options,
    pub(crate) releases: &'a Releases,
    pub(crate) phase: Phase<'a>,
    /// The last view that the shards were given. It lags behind `phase` while an input is being handled.
    pub(crate) view: ViewFacts<'a>,
    /// Whether the process was told to stop.
    pub(crate) is_stopping: bool,
    /// Whether the process will write a kept file in a moment.
    pub(crate) is_about_to_keep: bool,
}

/// Whether a process is in a cluster.
pub(crate) enum Phase<'a> {
    /// It knows no cluster.
    Bootstrapping(&'a Bootstrap),
    /// It is in a cluster, which may not be founded yet.
    Member(MemberFacts<'a>),
    /// It has left its cluster, and will exit or load its files again.
    Ended,
}

/// What a member knows about its cluster.
pub(crate) struct MemberFacts<'a> {
    pub(crate) cluster: ClusterId,
    pub(crate) generation: Generation,
    pub(crate) raft: &'a Raft,
    pub(crate) state: &'a ControlState,
    pub(crate) gossip: &'a GossipView,
    pub(crate) lease_until: Instant,
    pub(crate) liveness: &'a dyn Liveness,
}

/// What a member concludes from the silence of other nodes.
pub(crate) trait Liveness {
    /// The other voters that this node hasn't heard for `time`.
    fn silent_voters(&self, now: Instant, time: Duration) -> SlotSet;

    /// Whether this node leads, and the last copies of some partition are in kept files, which only a founding reads.
    fn should_make_way_for_kept_files(&self, now: Instant, options: &Options) -> bool;
}

/// The parts of a [`View`](crate::node::View) that recovery reads, under the same names.
pub(crate) struct ViewFacts<'a> {
    pub(crate) cluster: ClusterId,
    pub(crate) generation: Generation,
    pub(crate) me: NodeId,
    pub(crate) registered: &'a [Option<NodeId>],
    pub(crate) up: SlotSet,
    pub(crate) leader: Option<NodeId>,
    pub(crate) degraded_from: Option<Instant>,
    pub(crate) is_degraded: bool,
    pub(crate) level: Level,
    pub(crate) settings: Option<Settings>,
    pub(crate) applied: LogIndex,
    pub(crate) table: &'a PartitionTable,
    pub(crate) goes_on: bool,
    pub(crate) version_floor: Version,
    pub(crate) has_ended: bool,
    pub(crate) filled: bool,
    pub(crate) revived: &'a Revived,
}

impl<'a> Facts<'a> {
    pub(super) const fn me(&self) -> NodeId {
        self.options.me
    }

    pub(super) const fn has_journal(&self) -> bool {
        self.options.journal_queue_bytes.is_some()
    }

    /// The slots in cluster.toml.
    pub(super) fn configured(&self) -> SlotSet {
        SlotSet::first(self.options.slots)
    }

    pub(super) fn names(&self, slots: SlotSet) -> Vec<String> {
        slots.iter().map(|slot| self.options.name(slot).to_owned()).collect()
    }

    pub(super) const fn member(&self) -> Option<&MemberFacts<'a>> {
        if let Phase::Member(member) = &self.phase { Some(member) } else { None }
    }

    pub(super) const fn bootstrap(&self) -> Option<&'a Bootstrap> {
        if let Phase::Bootstrapping(bootstrap) = self.phase { Some(bootstrap) } else { None }
    }

    /// Whether the view names this very process as the node of its slot, so that its copies count.
    pub(super) fn is_registered(&self) -> bool {
        self.view.is_registered(self.me())
    }

    /// The promise of this node's cluster.
    pub(super) fn promise(&self) -> Promise {
        self.member().map(|member| member.state.promise()).unwrap_or_default()
    }

    /// The journals that the control log names as behind.
    pub(super) fn journals_behind(&self) -> SlotSet {
        self.member().and_then(|member| member.state.last_sets()).map_or(SlotSet::EMPTY, LastSets::behind)
    }

    /// The newest level that the program of `node` knows.
    pub(super) fn newest_level(&self, node: NodeId) -> Level {
        if node == self.me() { self.options.speaks } else { self.releases.of(node).newest }
    }

    /// The time of day at the instant `at`.
    pub(super) const fn unix_ms(&self, at: Instant) -> u64 {
        self.options.unix_micros_at_zero / 1000 + at.0 / 1_000_000
    }

    /// The version that this node's clock would give to a write.
    pub(super) const fn version(&self) -> Version {
        Version(self.options.unix_micros_at_zero + self.now.0 / 1000)
    }
}

impl MemberFacts<'_> {
    /// The clusters that this one was founded from, the earliest first.
    pub(super) fn ancestors(&self) -> &[ClusterId] {
        self.state.origin().map_or(&[], |origin| &origin.ancestors)
    }

    /// The pedigree of this cluster; `None` until it is founded.
    pub(super) fn pedigree(&self) -> Option<Pedigree> {
        self.state.settings()?;
        Some(Pedigree::of_cluster(self.cluster, self.state, self.raft.membership()))
    }

    /// The claim about this cluster and generation; `None` until the cluster is founded.
    pub(super) fn side_claim(&self) -> Option<SideClaim> {
        self.state.settings()?;
        let down = self.state.nodes().iter().filter(|entry| !entry.up).filter_map(|entry| entry.node);
        Some(SideClaim {
            cluster: self.cluster,
            generation: self.generation,
            voters: self.raft.membership().voters.iter().map(|voter| voter.slot).collect(),
            running: self.state.up(),
            has_leader: self.raft.leader().is_some(),
            is_lossless: self.is_lossless(),
            is_snapshot: false,
            dropped: down.map(|node| self.generation.after_loss(node)).collect(),
        })
    }

    /// Whether the cluster continues older data, and no partition was lossy or lost when it began to.
    pub(super) fn is_lossless(&self) -> bool {
        self.state.recovery().is_some_and(|found| found.lossy.is_empty() && found.lost.is_empty())
    }

    /// The judge of this cluster's copies; `None` if it has no last sets.
    pub(super) fn judge(&self) -> Option<Judge> {
        let last_sets = self.state.last_sets()?.clone();
        Some(Judge { last_sets, clusters: self.state.origin().cloned().unwrap_or_default().lineage(self.cluster) })
    }
}

impl ViewFacts<'_> {
    pub(super) const fn is_founded(&self) -> bool {
        self.settings.is_some()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.leader == Some(self.me)
    }

    pub(super) fn registered(&self, slot: Slot) -> Option<NodeId> {
        self.registered.get(slot.index()).copied().flatten()
    }

    pub(super) fn is_registered(&self, node: NodeId) -> bool {
        self.registered(node.slot) == Some(node)
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        self.is_registered(node) && self.up.contains(node.slot)
    }

    /// The other nodes that are up.
    pub(super) fn others(&self) -> impl Iterator<Item = NodeId> {
        self.up.without(self.me.slot).iter().filter_map(|slot| self.registered(slot))
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = PartitionId> + Clone + use<> {
        (0..self.table.len() as u16).map(PartitionId)
    }

    /// The partitions whose in-sync sets have this node's slot.
    pub(super) fn in_sync_here(&self) -> impl Iterator<Item = PartitionId> {
        self.partitions().filter(|partition| self.table[partition.index()].in_sync.contains(self.me.slot))
    }

    pub(super) fn record(&self, partition: PartitionId) -> Option<&PartitionRecord> {
        self.table.get(partition.index())
    }

    /// Whether no node has a copy of `partition` in memory.
    pub(super) fn has_no_copy_in_memory(&self, partition: PartitionId) -> bool {
        self.record(partition).is_some_and(PartitionRecord::is_lost)
    }

    /// Whether so many of `nodes` have the whole partition of `record` that a file with it may be deleted.
    pub(super) fn has_enough_copies(&self, record: &PartitionRecord, nodes: SlotSet) -> bool {
        let required = self.settings.map_or(1, |settings| settings.min_copies.min(settings.replicas).max(1));
        record.in_sync.intersection(nodes).len() >= usize::from(required) && !record.reserve.is_called_back
    }
}
