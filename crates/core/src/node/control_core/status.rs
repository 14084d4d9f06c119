//! The cluster as one node sees it, for `/v1/cluster` and `jumpgate status`.

use std::time::Duration;

use jumpgate_types::api::advice::has_restarted;
use jumpgate_types::api::{
    ClusterStatus, HealingStatus, HeldBackStatus, NodeStatus, PartitionCounts, PeerStatus, Role, TimingStatus,
    UpgradeStatus, VerificationStatus,
};
use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{ClusterId, Instant, NodeId, PartitionId, Slot, SlotSet, Term};

use super::Phase;
use crate::control::{NodeKind, PeerReport};
use crate::node::ControlCore;
use crate::node::member::node_kind;
use crate::node::supervisor::Upgrade;
use crate::raft::{Raft, RaftRole};
use crate::recovery::founding::is_placeholder;

/// A node that no node has heard for this long is shown as dead.
const DEAD_AFTER: Duration = Duration::from_secs(1);
/// The leader's gossip is ignored when it is older than this.
const TOLD_WITHIN: Duration = Duration::from_secs(3);
/// Workers report progress every few heartbeats, so shorter pauses are normal.
const STALLED_AFTER: Duration = Duration::from_millis(100);

/// The number of partitions that one node holds, by role.
#[derive(Clone, Copy, Default)]
struct NodePartitions {
    primaries: u32,
    in_sync: u32,
    learning: u32,
}

impl ControlCore {
    /// The term in which this node campaigns or leads, if it does.
    #[must_use]
    pub fn candidacy(&self) -> Option<Term> {
        let raft = self.raft()?;
        matches!(raft.role(), RaftRole::Candidate | RaftRole::Leader).then(|| raft.term())
    }

    /// The status of the cluster, as this node knows it.
    #[must_use]
    pub fn status(&self, now: Instant) -> ClusterStatus {
        let options = self.options();
        let view = self.view();
        let settings = view.settings;
        let leader = view.leader.map(|leader| leader.slot);
        let partitions = self.partitions_by_node();
        let nodes: Vec<NodeStatus> =
            (0..).zip(partitions).map(|(slot, held)| self.node_status(now, Slot(slot), held)).collect();
        ClusterStatus {
            name: options.cluster_name.clone(),
            cluster_id: if view.cluster == ClusterId::NONE { String::new() } else { view.cluster.to_string() },
            generation: view.generation.number(),
            node: options.name(options.me.slot).to_owned(),
            leader: leader.map(|slot| options.name(slot).to_owned()),
            leader_url: leader.and_then(|slot| options.advertised.get(slot.index()).cloned()),
            term: view.term.0,
            quorum: self.has_quorum(now),
            table_index: view.applied.0,
            partitions: self.partition_counts(self.serving(now, &nodes)),
            lost: (0..view.table.len() as u16).filter(|number| view.is_lost(PartitionId(*number))).collect(),
            healing: self.healing(now),
            replicas: settings.map_or(options.replicas, |settings| settings.replicas),
            replicas_auto: options.replicas_auto,
            min_copies: settings.map_or(options.min_copies, |settings| settings.min_copies),
            verification: of_all(&nodes),
            level: view.level.0,
            upgrade: self.upgrade_status(),
            nodes,
            timing: Some(self.timing_status(now)),
        }
    }

    /// Whether this node is in contact with a majority: a leader by its acks, a follower by its leader.
    #[must_use]
    pub fn has_quorum(&self, now: Instant) -> bool {
        let Some(raft) = self.raft() else { return false };
        let contact = if raft.is_leader() { raft.quorum_contact() } else { raft.leader_heard_at() };
        contact.is_some_and(|contact| now.since(contact) <= raft.timing().campaigns_within())
    }

    /// The slots whose copies count: their nodes are up, and have neither died nor restarted since the log said so.
    /// Without a quorum this node can't tell, and goes by the log alone.
    fn serving(&self, now: Instant, nodes: &[NodeStatus]) -> SlotSet {
        let up = self.view().up;
        if !self.has_quorum(now) {
            return up;
        }
        let has_ended = |node: &NodeStatus| node.role == Role::Dead || has_restarted(node);
        up.iter().filter(|slot| !nodes.get(slot.index()).is_some_and(has_ended)).collect()
    }

    fn partition_counts(&self, serving: SlotSet) -> PartitionCounts {
        let view = self.view();
        let replicas = view.settings.map_or(0, |settings| usize::from(settings.replicas));
        let misplaced = self.state().map_or(0, |state| state.misplaced() as u32);
        let mut counts = PartitionCounts { total: view.table.len() as u32, misplaced, ..PartitionCounts::default() };
        for (partition, record) in (0..).map(PartitionId).zip(view.table.iter()) {
            let copies = record.in_sync.intersection(serving);
            if view.is_lost(partition) {
                counts.lost += 1;
            } else if !record.primary.is_some_and(|primary| serving.contains(primary)) {
                counts.unavailable += 1;
            } else if copies.len() >= replicas
                && requires(Rule::FullCopiesSpanZones, view.targets.is_spread(partition, copies))
            {
                counts.full += 1;
            } else {
                counts.reduced += 1;
            }
        }
        counts
    }

    /// The progress of all learners, as their primaries have reported it lately.
    fn healing(&self, now: Instant) -> Option<HealingStatus> {
        let view = self.view();
        // Only a primary fills learners.
        let filled = view.table.iter().filter(|record| record.primary.is_some() && !record.learners.is_empty());
        let partitions = filled.count() as u32;
        let others = (0..self.options().slots).map(|slot| Slot(slot as u8)).filter(|slot| *slot != self.me().slot);
        let told = others.filter_map(|slot| self.gossip()?.entry(slot));
        let told = told.filter(|(_, at)| now.since(*at) <= DEAD_AFTER).filter_map(|(entry, _)| entry.filling);
        let bytes = |kib: u32| u64::from(kib) << 10;
        let mut healing = HealingStatus { partitions, ..HealingStatus::default() };
        for report in told.chain(self.filling()) {
            healing.done_bytes += bytes(report.done_kib);
            healing.left_bytes += bytes(report.left_kib);
            healing.bytes_per_second += bytes(report.kib_per_second);
        }
        let rate = healing.bytes_per_second;
        let unfit = self.room.unfit(view.up);
        let waits_for_memory = (0..)
            .map(PartitionId)
            .zip(view.table.iter())
            .any(|(partition, record)| !record.learners.intersection(view.shut_out(partition).union(unfit)).is_empty());
        healing.seconds_left = (rate > 0 && !waits_for_memory).then(|| healing.left_bytes.div_ceil(rate));
        (partitions > 0).then_some(healing)
    }

    /// The partitions on each node, by slot. They are counted in one pass, because the table is long and this thread
    /// sends no heartbeats meanwhile.
    fn partitions_by_node(&self) -> Vec<NodePartitions> {
        let mut held = vec![NodePartitions::default(); self.options().slots];
        let mut count = |slot: Slot, what: fn(&mut NodePartitions) -> &mut u32| {
            if let Some(held) = held.get_mut(slot.index()) {
                *what(held) += 1;
            }
        };
        for record in self.view().table.iter() {
            record.primary.into_iter().for_each(|slot| count(slot, |held| &mut held.primaries));
            record.in_sync.iter().for_each(|slot| count(slot, |held| &mut held.in_sync));
            record.learners.iter().for_each(|slot| count(slot, |held| &mut held.learning));
        }
        held
    }

    fn node_status(&self, now: Instant, slot: Slot, held: NodePartitions) -> NodeStatus {
        let options = self.options();
        let mut status = NodeStatus {
            name: options.name(slot).to_owned(),
            url: options.advertised.get(slot.index()).cloned().unwrap_or_default(),
            primaries: held.primaries,
            in_sync: held.in_sync,
            learning: held.learning,
            draining: self.state().is_some_and(|state| {
                let roster = state.roster();
                roster.draining.contains(slot) || roster.leaving.contains(slot)
            }),
            ..NodeStatus::default()
        };
        status.held_back = self.held_back(now, slot);
        let view = self.view();
        status.outside = view.settings.is_some() && !view.roster.slots.contains(slot);
        status.short_of_memory = self.view().shortage.tight.union(self.room.unfit(self.view().up)).contains(slot);
        if let Some(node) = self.node_in(slot) {
            status.incarnation = format!("{:032x}", node.incarnation.0);
            status.release = Some(self.levels_of(node).release.to_string());
            status.voter = self.raft().is_some_and(|raft| raft.membership().voters.contains(&node));
        }
        if slot == options.me.slot {
            self.describe_myself(now, &mut status);
        } else {
            self.describe_other(now, slot, &mut status);
        }
        // Call a process too old only if the slot's node is dead. A second process beside a live node gets no answers,
        // so it may never announce its release.
        let refused = self.refused(now).into_iter().find(|node| node.slot == slot && status.role == Role::Dead);
        status.too_old = refused.map(|node| self.levels_of(node).release.to_string());
        let is_absent = |voter: &NodeId| voter.slot == slot && is_placeholder(*voter);
        if self.node_in(slot).is_none()
            && self.raft().is_some_and(|raft| raft.membership().voters.iter().any(is_absent))
        {
            (status.voter, status.role) = (true, Role::Dead);
        }
        self.describe_outsider(now, slot, &mut status);
        self.describe_stranded_learner(slot, &mut status);
        status
    }

    /// Shows a process that is heard although it and this node aren't in the same cluster. A member shows a new process
    /// that no leader has let in; a process without a cluster shows a member. The vote, incarnation and partitions in
    /// `status` stay those of the slot's last member.
    fn describe_outsider(&self, now: Instant, slot: Slot, status: &mut NodeStatus) {
        let (role, heard_at) = match &self.phase {
            Phase::Bootstrapping(bootstrap) => (Role::Follower, bootstrap.member_heard_at(now, slot)),
            Phase::Member(member) if status.role == Role::Dead && status.too_old.is_none() => {
                (Role::Starting, member.newcomer_heard_at(now, slot))
            }
            _ => return,
        };
        let Some(heard_at) = heard_at else { return };
        (status.role, status.last_heard_ms) = (role, Some(now.since(heard_at).as_millis() as u64));
        // These numbers came from the slot's previous process, which has ended.
        (status.term, status.last_index, status.commit_index) = (None, None, None);
        (status.keys, status.memory_bytes, status.round_trip_us, status.workers_stalled_ms) = (None, None, None, None);
        status.peers.clear();
    }

    /// If a leader let a process in and then lost its majority, shows that learner as starting, like a process that
    /// still waits outside. The slot is shown as a voter, because the cluster lacks the vote of its previous process.
    fn describe_stranded_learner(&self, slot: Slot, status: &mut NodeStatus) {
        let Some(raft) = self.raft().filter(|raft| raft.leader().is_none() && !status.voter) else { return };
        status.voter = raft.membership().voters.iter().any(|voter| voter.slot == slot);
        if status.voter && status.role != Role::Dead {
            (status.role, status.last_heard_ms) = (Role::Starting, status.last_heard_ms.or(Some(0)));
        }
    }

    /// The level that an upgrade would reach, and the nodes that don't know it; `None` if no node knows a newer level.
    fn upgrade_status(&self) -> Option<UpgradeStatus> {
        let state = self.state().filter(|state| state.settings().is_some())?;
        let upgrade = Upgrade::of(state, |node| self.levels_of(node).newest);
        let behind = upgrade.behind.iter().map(|slot| self.options().name(*slot).to_owned()).collect();
        (upgrade.to > state.level()).then_some(UpgradeStatus { to: upgrade.to.0, behind })
    }

    /// Why the leader keeps the node in `slot` out although it answers, if it has said so lately.
    fn held_back(&self, now: Instant, slot: Slot) -> Option<HeldBackStatus> {
        let (held, said_at) = self.held()?;
        let age = now.since(said_at);
        let report = held.iter().find(|report| report.slot == slot).filter(|_| age <= TOLD_WITHIN)?;
        let left_ms = u64::from(report.for_ms).saturating_sub(age.as_millis() as u64);
        let is_over = left_ms == 0 && report.late_percent.is_none();
        let (falls, late_percent) = (u32::from(report.falls), report.late_percent.map(u32::from));
        (!is_over && !self.view().up.contains(slot)).then_some(HeldBackStatus { falls, left_ms, late_percent })
    }

    /// The node in `slot`, as far as this node knows.
    fn node_in(&self, slot: Slot) -> Option<NodeId> {
        if slot == self.me().slot { Some(self.me()) } else { self.view().peer(slot).or(self.view().registered(slot)) }
    }

    fn describe_myself(&self, now: Instant, status: &mut NodeStatus) {
        status.keys = Some(self.load().keys);
        status.memory_bytes = Some(self.load().memory_bytes);
        status.memory_limit_bytes = Some(self.view().memory_bytes_max(self.options()));
        status.evicted_keys = self.options().when_full.evicts().then_some(self.load().evicted_keys);
        status.verification = Some(VerificationStatus {
            verified_ms: self.load().verified_at.map(|at| now.since(at).as_millis() as u64),
            differences: self.load().differences,
            repairs: self.load().repairs,
        });
        if let Some(measurements) = self.measurements() {
            status.peers = self.peers(&measurements.peer_reports(now), Duration::ZERO);
            status.workers_stalled_ms = worth_telling(measurements.stalled(now));
        }
        let Some(raft) = self.raft() else { return };
        status.role = role(node_kind(raft.role()));
        status.term = Some(raft.term().0);
        status.last_index = Some(raft.last_index().0);
        status.commit_index = Some(raft.commit_index().0);
    }

    /// Fills in the newer of this node's own observations and the others' reports.
    fn describe_other(&self, now: Instant, slot: Slot, status: &mut NodeStatus) {
        let direct = self.measurements().and_then(|measurements| measurements.heard_at(slot));
        let told = self.gossip().and_then(|gossip| Some((gossip.entry(slot)?.0, gossip.age(now, slot)?)));
        if let Some((entry, age)) = told {
            status.role = role(entry.kind);
            status.term = Some(entry.term.0);
            status.last_index = Some(entry.last_index.0);
            status.commit_index = Some(entry.commit_index.0);
            status.keys = Some(entry.keys);
            status.memory_bytes = Some(u64::from(entry.memory_kib) << 10);
            let age_ms = age.as_millis() as u64;
            status.verification = Some(VerificationStatus {
                verified_ms: (entry.verified_s < u16::MAX)
                    .then(|| age_ms.saturating_add(u64::from(entry.verified_s) * 1000)),
                differences: entry.damage.map_or(0, |(differences, _)| u64::from(differences)),
                repairs: entry.damage.map_or(0, |(_, repairs)| u64::from(repairs)),
            });
            status.peers = self.peers(&entry.peers, age);
            status.workers_stalled_ms = worth_telling(Duration::from_millis(u64::from(entry.stalled_ms)));
        }
        let silence = direct.map(|at| now.since(at)).into_iter().chain(told.map(|(_, age)| age)).min();
        status.last_heard_ms = silence.map(|silence| silence.as_millis() as u64);
        status.round_trip_us = self
            .measurements()
            .and_then(|measurements| measurements.round_trip(slot))
            .map(|trip| trip.as_micros() as u64);
        let is_leader = self.view().leader.is_some_and(|leader| leader.slot == slot);
        let member = if status.voter { Role::Follower } else { Role::Learner };
        match silence {
            // A process may run in a slot that doesn't belong to the cluster.
            _ if status.outside => status.role = Role::Starting,
            Some(silence) if silence > DEAD_AFTER && !self.leader_hears(now, slot) => status.role = Role::Dead,
            Some(_) if is_leader => status.role = Role::Leader,
            // The node's report that it leads is outdated: this node doesn't know it as the leader.
            Some(_) if status.role == Role::Leader => status.role = Role::Follower,
            Some(_) if told.is_none() => status.role = member,
            Some(_) => {}
            // This process has just started and hasn't heard the node yet, but the control log says that it is up.
            None if self.view().up.contains(slot) => status.role = if is_leader { Role::Leader } else { member },
            None => status.role = if self.view().registered(slot).is_some() { Role::Dead } else { Role::Starting },
        }
    }

    /// Whether the leader hears the node in `slot`, as far as this follower knows. Followers hear of each other only by
    /// gossip, which goes to random peers and so may take longer than [`DEAD_AFTER`].
    fn leader_hears(&self, now: Instant, slot: Slot) -> bool {
        let leader = self.view().leader.filter(|leader| *leader != self.me() && self.has_quorum(now));
        let Some((leader, raft)) = leader.zip(self.raft()) else { return false };
        let down = raft.timing().down;
        let told = self.gossip().and_then(|gossip| gossip.entry(leader.slot));
        let is_current = told.is_none_or(|(entry, _)| entry.commit_index <= self.view().applied);
        // A leader that holds still, as during a stop of all nodes, declares no silent node down.
        let up_since = self.state().map(|state| state.node(slot).up_since);
        let is_silent =
            |peer: &PeerReport| peer.slot == slot && Duration::from_millis(peer.heard_ms.into()) > DEAD_AFTER;
        let is_missed =
            told.is_some_and(|(entry, _)| Some(entry.commit_index) >= up_since && entry.peers.iter().any(is_silent));
        if self.view().up.contains(slot) && is_current && down <= DEAD_AFTER && !is_missed {
            return true;
        }
        // A node that is down may still answer, for example while its workers hang.
        let is_heard = |peer: &PeerReport| {
            peer.slot == slot && Duration::from_millis(peer.heard_ms.into()) <= down.min(DEAD_AFTER)
        };
        told.is_some_and(|(entry, said_at)| now.since(said_at) <= TOLD_WITHIN && entry.peers.iter().any(is_heard))
    }

    /// How well a node hears the others, according to its `reports`, which are `age` old.
    fn peers(&self, reports: &[PeerReport], age: Duration) -> Vec<PeerStatus> {
        let known = reports.iter().filter(|report| report.slot.index() < self.options().slots);
        let peer = |report: &PeerReport| PeerStatus {
            name: self.options().name(report.slot).to_owned(),
            last_heard_ms: Some((age.as_millis() as u64).saturating_add(report.heard_ms.into())),
            round_trip_us: report.round_trip_us.map(u64::from),
            loss: report.lost_percent.map(|percent| f64::from(percent.min(100)) / 100.0),
        };
        known.map(peer).collect()
    }

    fn timing_status(&self, now: Instant) -> TimingStatus {
        let timing = self.raft().map_or(self.options().timing, Raft::timing);
        let ms = |time: Duration| time.as_secs_f64() * 1000.0;
        TimingStatus {
            adaptive: self.options().timing_adapts,
            heartbeat_ms: ms(timing.heartbeat),
            election_ms: ms(timing.election),
            lease_ms: ms(timing.lease),
            down_ms: ms(timing.down),
            lateness_us: self.measurements().map(|measurements| measurements.lateness(now).as_micros() as u64),
        }
    }
}

/// Sums up the nodes' checks for damage. The time is that of the oldest check among the nodes that have copies.
fn of_all(nodes: &[NodeStatus]) -> VerificationStatus {
    let known = nodes.iter().filter_map(|node| node.verification);
    let holders = nodes.iter().filter(|node| node.in_sync > 0);
    let looks = holders.map(|node| node.verification.and_then(|verification| verification.verified_ms));
    let oldest = looks.reduce(|one, other| one.zip(other).map(|(one, other)| one.max(other)));
    known.fold(VerificationStatus { verified_ms: oldest.flatten(), ..VerificationStatus::default() }, |sum, node| {
        VerificationStatus {
            differences: sum.differences + node.differences,
            repairs: sum.repairs + node.repairs,
            ..sum
        }
    })
}

fn worth_telling(stalled: Duration) -> Option<u64> {
    (stalled >= STALLED_AFTER).then_some(stalled.as_millis() as u64)
}

const fn role(kind: NodeKind) -> Role {
    match kind {
        NodeKind::Starting => Role::Starting,
        NodeKind::Learner => Role::Learner,
        NodeKind::Follower => Role::Follower,
        NodeKind::Candidate => Role::Candidate,
        NodeKind::Leader => Role::Leader,
    }
}
