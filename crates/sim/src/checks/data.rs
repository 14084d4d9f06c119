//! Checks of data: what is committed in each partition, and which copies must have it.
//!
//! | rule | check |
//! |---|---|
//! | every live in-sync copy has every acknowledged write | the in-sync copies of the newest committed record have the last effect that any primary has committed |
//! | nothing is lost | no partition is without a copy, unless enough nodes have died |
//! | every counting learner has the acknowledged writes | when a primary commits in its epoch, the learners that count by its record have the effect |
//! | one history a partition | a sequence number is committed in one epoch only |
//! | a primary serves only after its epoch has started | all live in-sync copies of its record are in its epoch |
//! | a replica doesn't contradict itself | [`Replica::check_invariants`], for every replica that has changed |

use std::collections::{BTreeMap, BTreeSet};

use jumpgate_core::control::ControlState;
use jumpgate_core::node::Node;
use jumpgate_core::replica::{Replica, ReplicaRole, ReplicaStatus};
use jumpgate_types::base::{
    ChangeNumber, ClusterId, Epoch, Generation, NodeId, PartitionId, PartitionRecord, Position, Seq, ShardId, Slot,
};

use crate::process::{Process, living};

/// What is known about all partitions of the current cluster.
#[derive(Debug)]
pub(crate) struct Data {
    cluster: ClusterId,
    generation: Generation,
    partitions: Vec<Partition>,
    /// By slot: the node at the last check, with the state and record of each replica.
    seen: Vec<(NodeId, Vec<Option<Seen>>)>,
    /// By slot: the node registered by the newest committed state.
    registered: Vec<Option<NodeId>>,
    applied: jumpgate_types::base::LogIndex,
    /// How often a partition was given back to its target primary since the last call.
    given_back: u64,
    /// The same for copies of the reserve that became primary.
    called_back: u64,
    /// How often a primary has lost a partition that it hadn't given away.
    failovers: u64,
    /// Nothing is expected of any partition, also in later clusters.
    is_void: bool,
    /// Whether partitions may lose all copies in memory. `recovery_checks` judges the copies that they continue with.
    expects_restores: bool,
    /// The clusters that a later one has replaced. A node that is cut off may still be in one.
    replaced: BTreeSet<ClusterId>,
}

/// The state of a replica, the record that it knew, and its commit point.
type Seen = (ReplicaStatus, ChangeNumber, Seq);

#[derive(Clone, Debug, Default)]
struct Partition {
    /// The last effect that any primary has applied.
    committed: Position,
    /// The epochs of known committed effects.
    epochs: BTreeMap<Seq, Epoch>,
    /// The newest committed record.
    record: PartitionRecord,
    /// The epoch in which a copy of the reserve last became primary.
    called_back_in: Epoch,
    /// A fault has taken its last copy, so nothing is expected any more.
    is_void: bool,
}

impl Data {
    pub(crate) fn new(slots: usize, partitions: u16) -> Self {
        Self {
            cluster: ClusterId::NONE,
            generation: Generation::ZERO,
            partitions: vec![Partition::default(); usize::from(partitions)],
            seen: vec![(NodeId::default(), vec![None; usize::from(partitions)]); slots],
            registered: Vec::new(),
            applied: jumpgate_types::base::LogIndex::ZERO,
            given_back: 0,
            called_back: 0,
            failovers: 0,
            is_void: false,
            expects_restores: false,
            replaced: BTreeSet::new(),
        }
    }

    /// The number of failovers in this generation.
    pub(crate) const fn failovers(&self) -> u64 {
        self.failovers
    }

    /// How often a copy of the reserve has become primary since the last call.
    pub(crate) fn take_called_back(&mut self) -> u64 {
        std::mem::take(&mut self.called_back)
    }

    /// How often a partition was given back to its target primary since the last call.
    pub(crate) fn take_given_back(&mut self) -> u64 {
        std::mem::take(&mut self.given_back)
    }

    /// Nothing is expected of `partition` any more.
    pub(crate) fn forgive(&mut self, partition: PartitionId) {
        self.partitions[partition.index()].is_void = true;
    }

    /// Nothing is expected of any partition any more.
    pub(crate) const fn forgive_all(&mut self) {
        self.is_void = true;
    }

    /// From now on partitions may lose all copies in memory. Their next copies are checked like any others.
    pub(crate) const fn expect_restores(&mut self) {
        self.expects_restores = true;
    }

    /// Whether any partition may lose acknowledged writes.
    pub(crate) const fn is_void(&self) -> bool {
        self.is_void || self.expects_restores
    }

    /// Checks a node after an input, and its replicas that were used since the last check. `decided` is the newest
    /// committed state, if it may be new.
    pub(crate) fn look<'a>(
        &mut self,
        processes: &[Process],
        node: &Node,
        decided: Option<&ControlState>,
        acted_on: impl Iterator<Item = &'a Replica>,
    ) -> Result<(), String> {
        let view = node.view();
        if view.settings.is_none() || self.is_void || self.replaced.contains(&view.cluster) {
            return Ok(());
        }
        if view.cluster == self.cluster && view.generation < self.generation {
            // It doesn't know yet that its generation is over, whose commits may be gone.
            return Ok(());
        }
        if (view.cluster, view.generation) != (self.cluster, self.generation) {
            let mut anew = Self::new(self.seen.len(), self.partitions.len() as u16);
            if view.cluster == self.cluster {
                let partitions = anew.partitions.iter_mut().zip(&self.partitions);
                partitions.for_each(|(now, before)| now.is_void = before.is_void);
            }
            anew.expects_restores = self.expects_restores;
            anew.replaced = std::mem::take(&mut self.replaced);
            anew.replaced
                .extend(Some(self.cluster).filter(|cluster| self.expects_restores && *cluster != view.cluster));
            *self = anew;
            (self.cluster, self.generation) = (view.cluster, view.generation);
        }
        if let Some(state) = decided.filter(|state| state.applied() > self.applied) {
            self.adopt(processes, state)?;
        }
        let slot = view.me.slot.index();
        if self.seen[slot].0 != view.me {
            self.seen[slot] = (view.me, vec![None; self.partitions.len()]);
        }
        for replica in acted_on {
            let now = (replica.status(), replica.record().change, replica.committed().seq);
            let seen = &mut self.seen[slot].1[replica.partition().index()];
            let before = *seen;
            if before == Some(now) {
                continue;
            }
            *seen = Some(now);
            replica.check_invariants();
            self.check_replica(processes, node, replica, now.0, before)?;
        }
        Ok(())
    }

    /// Takes a newer committed state. All its in-sync copies must have everything.
    fn adopt(&mut self, processes: &[Process], state: &ControlState) -> Result<(), String> {
        self.applied = state.applied();
        self.registered = state.nodes().iter().map(|entry| entry.node).collect();
        for (number, record) in state.table().iter().enumerate() {
            let Some(partition) = self.partitions.get_mut(number) else { continue };
            if partition.record != *record {
                if record.epoch > partition.record.epoch && partition.record.primary.is_some() {
                    let is_given = record.former == partition.record.primary;
                    self.given_back += u64::from(is_given);
                    self.failovers += u64::from(!is_given && !partition.is_void);
                }
                if record.reserve.is_called_back && record.epoch > partition.record.epoch {
                    // Its effects are numbered from the start. The histories check whether acknowledged writes are
                    // there.
                    partition.committed = Position::ZERO;
                    partition.epochs.clear();
                    partition.called_back_in = record.epoch;
                    self.called_back += 1;
                }
                let revival = state.revived().get(&PartitionId(number as u16));
                let is_revived = revival.is_some_and(|(epoch, _)| *epoch > partition.record.epoch);
                if self.expects_restores && (is_revived || record.is_lost() || partition.record.is_lost()) {
                    *partition = Partition { called_back_in: record.epoch, ..Partition::default() };
                }
                partition.record = *record;
                // After a forced recovery, partitions may be lost: a majority had died, and the survivors may have had
                // no copy.
                let may_be_lost = partition.is_void || self.expects_restores;
                if record.is_lost() && !may_be_lost && self.generation == Generation::ZERO {
                    return Err(format!("p{number} is lost, and fewer copies have died than that takes"));
                }
                self.check_members(processes, PartitionId(number as u16))?;
            }
        }
        Ok(())
    }

    /// Checks that every live in-sync copy has what is committed.
    fn check_members(&self, processes: &[Process], number: PartitionId) -> Result<(), String> {
        let partition = &self.partitions[number.index()];
        if partition.is_void || partition.record.reserve.is_called_back {
            return Ok(());
        }
        for slot in partition.record.in_sync.iter() {
            let Some(member) = self.registered.get(slot.index()).copied().flatten() else { continue };
            let Some(replica) = living(processes, member).and_then(|node| replica(node, number)) else { continue };
            if !replica.holds(partition.committed) {
                return Err(format!(
                    "{number} is committed through {}, and {member}, in sync by {:?}, hasn't that, but has it through {}",
                    partition.committed,
                    partition.record,
                    replica.status().last
                ));
            }
        }
        Ok(())
    }

    fn check_replica(
        &mut self,
        processes: &[Process],
        node: &Node,
        replica: &Replica,
        now: ReplicaStatus,
        before: Option<Seen>,
    ) -> Result<(), String> {
        let (me, number) = (node.view().me, replica.partition());
        let partition = &mut self.partitions[number.index()];
        let is_over = now.epoch < partition.record.epoch && partition.record.epoch == partition.called_back_in;
        if partition.is_void || is_over {
            return Ok(());
        }
        if now.applied.seq > Seq::ZERO && now.role != ReplicaRole::None {
            let first = *partition.epochs.entry(now.applied.seq).or_insert(now.applied.epoch);
            if first != now.applied.epoch {
                return Err(format!(
                    "{me} applied {} of {number}, and {first}.{} was applied",
                    now.applied, now.applied.seq
                ));
            }
        }
        if now.role == ReplicaRole::Primary && now.applied.seq > partition.committed.seq {
            partition.committed = now.applied;
            self.check_members(processes, number)?;
            // Commits under an earlier record needed other copies. A large one may still be applied in slices.
            let is_new_commit =
                |(_, change, seq): Seen| change == replica.record().change && seq < replica.committed().seq;
            if before.is_some_and(is_new_commit) {
                check_counting(processes, node, replica)?;
            }
        }
        if now.serving && !before.is_some_and(|(before, ..)| before.serving) {
            check_epoch(processes, node, replica, now.epoch)?;
        }
        Ok(())
    }
}

/// Checks that every counting learner has what a primary commits in its epoch. A learner with a newer record may have
/// left and dropped everything.
fn check_counting(processes: &[Process], node: &Node, replica_here: &Replica) -> Result<(), String> {
    let (number, record, committed) = (replica_here.partition(), replica_here.record(), replica_here.committed());
    if replica_here.epoch_start().is_none_or(|start| committed.seq <= start) {
        return Ok(());
    }
    for slot in record.counting.iter() {
        let member = node.view().registered(slot).and_then(|id| living(processes, id));
        let Some(member) = member.and_then(|member| replica(member, number)) else { continue };
        let last = member.status().last;
        if member.record().change <= record.change && last.seq < committed.seq {
            return Err(format!(
                "{} commits {number} through {committed}, and {slot}, which counts, has it through {last}",
                node.view().me
            ));
        }
    }
    Ok(())
}

/// Checks a primary that begins to serve: all live in-sync copies must know its epoch.
fn check_epoch(processes: &[Process], node: &Node, replica_here: &Replica, epoch: Epoch) -> Result<(), String> {
    let number = replica_here.partition();
    for slot in replica_here.record().in_sync.iter() {
        let member = node.view().registered(slot).and_then(|id| living(processes, id));
        let Some(member) = member.and_then(|member| replica(member, number)) else { continue };
        let theirs = member.status().epoch;
        if theirs < epoch {
            return Err(format!(
                "{} serves {number} in epoch {epoch}, and {slot}, which is in sync, is in epoch {theirs}",
                node.view().me
            ));
        }
    }
    Ok(())
}

/// The node's copy of `partition`.
pub(crate) fn replica(node: &Node, partition: PartitionId) -> Option<&Replica> {
    let shards = node.shards();
    shards[ShardId::of(partition, shards.len() as u16).index()].replica(partition)
}

/// Whether `slot` may hold `partition` or be filled, by the table or log of any node.
pub(crate) fn may_hold(processes: &[Process], slot: Slot, partition: PartitionId) -> bool {
    crate::process::all_living(processes)
        .filter_map(|node| node.view().record(partition))
        .any(|record| record.members().union(record.reserve.slots()).contains(slot))
}
