//! The leader's duties: it notices deaths and returns, lets processes in, and proposes changes of in-sync sets.
//!
//! | it sees | it proposes |
//! |---|---|
//! | a cluster that isn't founded yet | `RaiseLevel`, `SetLayout` if the founders have one, and the first command, as [`crate::recovery::founding`] decides |
//! | a node silent for `down`, or with workers that hung for three times as long; its lease has ended | `NodeDown`: one entry, however many partitions it led |
//! | a node that answers heartbeats but confirms no log entries | `NodeDown` |
//! | a node that gets little CPU time while most get enough | `NodeDown`, if other nodes have all its data |
//! | a voter that answers and isn't up | `NodeUp`, once it has the log; after a growing delay if it keeps failing |
//! | a process that announces itself for a slot whose node is silent | to make it a Raft learner |
//! | a learner that has the log | a joint change that gives it the slot's vote |
//! | all nodes have journals; or their number changes | `Promise`. While it is in force, the voters change only with it |
//! | a voter silent for `demote_after` | a joint change without it |
//! | a node away for `replace_after` | `SetRoster` with its slot absent |
//! | a drained node, and fewer than `min_copies` others | `SetRoster` without the drain |
//! | a node that was told to stop | `Stopping`; `NodeDown`, once it leads nothing and the others can do without it |
//! | a stopping node whose vote the others need | a joint change to the nodes that answer and stay |
//! | a leaving node that holds nothing | `SetRoster` without its slot; then a joint change without it |
//! | proposals of primaries | `ChangeInSync`, many in one entry. It drops handbacks to nodes that may be dead, and holds an expulsion until the primary has shown that its own connections work |
//!
//! A *joint change* is Raft's change of the set of voters. An *expulsion* takes a copy that doesn't answer out of an
//! in-sync set. A *handback* gives a partition to another in-sync copy, usually its target primary.
//!
//! Any command may be proposed twice without harm, because commands are judged when they are applied. The supervisor
//! remembers its pending proposals to keep the log short, and to withhold leases from nodes that a pending entry will
//! replace.

mod admission;
mod departures;
mod electorate;
mod stopping;
mod upgrade;
mod votes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use admission::{FailureHistory, ReplacedProcesses, SecondProcesses};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{
    Blob, Epoch, Feature, InSyncChange, Instant, Level, LogIndex, NodeId, Options, PartitionId, Slot, SlotSet, Term,
};
use jumpgate_types::codec;
pub(super) use upgrade::Upgrade;

use super::ControlEvent;
use super::health::measurements::Measurements;
use super::health::streams::Streams;
use super::health::{Evidence, Tolerated, acked_lately};
use super::layout_reports::LayoutReports;
use crate::control::Releases;
use crate::control::{Command, ControlState, Force, LeaseGranter};
use crate::journal::JournalReport;
use crate::keep::Report;
use crate::placement::Layout;
use crate::raft::Raft;
use crate::recovery::founding::{Decision, FirstLeader, Founder, Founders, Standings, is_placeholder};

/// The most changes of in-sync sets in one entry. A returning node causes a change for most partitions.
const CHANGES_PER_ENTRY: usize = 512;
/// How long changes that no client waits for are collected. A joining node causes thousands, and every node applies
/// each entry.
const GATHERED_FOR: Duration = Duration::from_millis(40);
/// The most proposals that wait here. Further ones are dropped, and their primaries propose them again.
const PROPOSALS_MAX: usize = 1 << 14;
/// How long an expulsion waits for proof that the proposing primary can both send and receive on the stream plane.
/// After that it is dropped, and the primary must propose it again.
const EXPULSION_KEPT_FOR: Duration = Duration::from_secs(2);
/// A process that wants to join is forgotten this long after its last announcement.
const JOINER_HEARD_FOR: Duration = Duration::from_millis(500);
/// A process that was replaced in its slot is let in again once it has been heard for this long.
const REPLACED_HEARD_FOR: Duration = Duration::from_secs(3);
/// With a promise in force, a founding goes on without a founder that has been silent for this long. The leader waits as
/// long, plus twice `down`, for an absent node to become a voter after that node has read its journal.
const FOUNDER_AWAITED_FOR: Duration = Duration::from_secs(2);
/// How long the first node of a new generation tries to let the other survivors in.
const SURVIVORS_CALLED_FOR: Duration = Duration::from_secs(10);

/// The leader's duties. Every member has a supervisor, but it acts only on the leader.
#[derive(Debug, Default)]
pub(super) struct Supervisor {
    /// The last process of each slot that wants to be let in.
    joiners: BTreeMap<Slot, Joiner>,
    second_processes: SecondProcesses,
    replaced: ReplacedProcesses,
    proposals: VecDeque<InSyncChange>,
    /// Proposed expulsions by partition, and when each was first examined.
    expulsions: BTreeMap<PartitionId, (InSyncChange, Option<Instant>)>,
    /// Until when a former primary may still hold a lease from before its handback, by its slot and the epoch that the
    /// handback began.
    former_read_until: BTreeMap<(Slot, Epoch), Instant>,
    /// Nodes that said that they were told to stop, and whether they are without Redis clients.
    stopping: BTreeMap<NodeId, bool>,
    pub(super) first_leader: FirstLeader,
    /// The release and levels of each node.
    pub(super) releases: Arc<Releases>,
    /// The promise of each node.
    pub(super) standings: Arc<Standings>,
    /// The layout in each node's file.
    pub(super) layouts: Arc<LayoutReports>,
    leadership: Option<Leadership>,
    events: Vec<ControlEvent>,
}

#[derive(Clone, Copy, Debug)]
struct Joiner {
    node: NodeId,
    /// When the process was first heard.
    since: Instant,
    heard_at: Instant,
    /// Whether the leader has logged that the process is too old.
    reported: bool,
    /// The node in its slot is alive, so this is a second process for the same slot.
    is_second: bool,
}

/// The state that a leader keeps for one term.
#[derive(Debug)]
struct Leadership {
    term: Term,
    began_at: Instant,
    /// The previous leader, and when this node last heard it. Its silence counts from then.
    predecessor: Option<(NodeId, Instant)>,
    /// The index of the founding command that this leader has proposed.
    founding: Option<LogIndex>,
    /// The level that this leader has proposed.
    raised_to: Option<Level>,
    /// The level for which this leader has logged that the upgrade can be finished.
    ready_for: Option<Level>,
    /// The index of the last proposed `ChangeInSync`. The next one waits until it is applied.
    changing: Option<LogIndex>,
    /// When in-sync changes were last proposed.
    changed_at: Instant,
    /// The index of the last proposed `SetRoster`. The next one waits until it is applied.
    roster: Option<LogIndex>,
    /// The same for `Promise`.
    promise: Option<LogIndex>,
    streams: Streams,
    failures: FailureHistory,
    /// The slots of the roster that have no registered node, and since when this leader has waited for one.
    awaited: BTreeMap<Slot, Instant>,
    /// Since when fewer than `min_copies` nodes are up beside the drained ones.
    short_of_nodes_since: Option<Instant>,
    /// The proposed `Stopping` entries that aren't applied yet, by node.
    stopping: BTreeMap<NodeId, LogIndex>,
    /// The nodes that are stopping according to the log, and when this leader first saw that.
    told_at: BTreeMap<NodeId, Instant>,
    /// The proposed `NodeUp` (true) and `NodeDown` (false) entries that aren't applied yet, by node.
    node_states: BTreeMap<NodeId, (LogIndex, bool)>,
    /// Raft's learners, and when this leader first saw each of them.
    learners: BTreeMap<NodeId, Instant>,
}

impl Supervisor {
    /// The supervisor of the survivor that begins a new generation. The other survivors don't announce themselves, so
    /// it treats them as processes that want to join, for [`SURVIVORS_CALLED_FOR`].
    pub(super) fn calling(now: Instant, survivors: &[NodeId], me: NodeId) -> Self {
        let mut supervisor = Self::default();
        for &node in survivors.iter().filter(|node| **node != me) {
            let heard_at = now + SURVIVORS_CALLED_FOR;
            supervisor
                .joiners
                .insert(node.slot, Joiner { node, since: now, heard_at, reported: false, is_second: false });
        }
        supervisor
    }

    /// Notes that a process outside of the membership has announced itself.
    pub(super) fn handle_announced(&mut self, now: Instant, node: NodeId) {
        if self.replaced.contains(node) {
            self.second_processes.announced(now, node);
        } else {
            self.handle_joiner(now, node);
        }
    }

    /// Notes that a process wants to be let in: one that has announced itself, or a registered one without a vote.
    pub(super) fn handle_joiner(&mut self, now: Instant, node: NodeId) {
        self.second_processes.announced(now, node);
        let known = self.joiners.get(&node.slot).filter(|joiner| joiner.node == node);
        let first = Joiner { node, since: now, heard_at: now, reported: false, is_second: false };
        let joiner = known.map_or(first, |joiner| Joiner { heard_at: now, ..*joiner });
        self.joiners.insert(node.slot, joiner);
    }

    /// Whether a newer process has announced itself for the slot of `node`.
    pub(super) fn has_successor(&self, node: NodeId) -> bool {
        self.joiners.get(&node.slot).is_some_and(|joiner| joiner.node != node)
    }

    /// Takes proposals of primaries, from this node or others. A node that doesn't lead drops them, and the primaries
    /// propose them again.
    pub(super) fn handle_proposals(&mut self, changes: Vec<InSyncChange>) {
        if self.leadership.is_none() {
            return;
        }
        let (expulsions, others): (Vec<_>, Vec<_>) = changes.into_iter().partition(|change| !change.remove.is_empty());
        let free = PROPOSALS_MAX.saturating_sub(self.proposals.len());
        self.proposals.extend(others.into_iter().take(free));
        for change in expulsions {
            let known = self.expulsions.get(&change.partition).is_some_and(|(known, _)| *known == change);
            if !known && self.expulsions.len() < PROPOSALS_MAX {
                self.expulsions.insert(change.partition, (change, None));
            }
        }
    }

    /// Whether writes of clients wait for one of the collected changes. The leader must then propose it without delay.
    pub(super) fn is_awaited(&self) -> bool {
        !self.expulsions.is_empty() || self.proposals.iter().any(is_awaited)
    }

    /// Takes out the expulsions that may be proposed: their primary's stream has worked in both directions since the
    /// expulsion arrived. A primary that can send but not receive would take healthy nodes for dead, and expel a
    /// majority.
    fn proven_expulsions(&mut self, now: Instant, state: &ControlState) -> Vec<InSyncChange> {
        let Some(leadership) = &self.leadership else { return Vec::new() };
        let mut proven = Vec::new();
        let mut former_read_until = std::mem::take(&mut self.former_read_until);
        former_read_until.retain(|_, until| now <= *until);
        self.expulsions.retain(|_, (change, looked_at)| {
            let since = *looked_at.get_or_insert(now);
            let is_proven =
                requires(Rule::EvictionNeedsProof, leadership.streams.has_moved(now, change.proposer, since))
                    && !may_read(now, state, change, &former_read_until);
            if is_proven {
                proven.push(*change);
            }
            !is_proven && now.since(since) < EXPULSION_KEPT_FOR
        });
        self.former_read_until = former_read_until;
        proven
    }

    /// Whether `node` must get no lease, because it is about to be replaced as a primary: its stream is stalling, it is
    /// ready to be let go, or a pending entry declares it down or registers another process in its slot. A lease
    /// granted now would outlast that entry:
    ///
    /// 1. n2 is silent and its lease has ended, so its death is proposed.
    /// 2. n2 is heard again and asks for a lease. With one it would go on answering reads.
    /// 3. The death is committed. n3 takes over and acknowledges a write that n2 never gets.
    pub(super) fn is_being_replaced(&self, node: NodeId, state: &ControlState) -> bool {
        let Some(leadership) = &self.leadership else { return false };
        if leadership.streams.falters(node) {
            return true;
        }
        if state.stopping().contains(node.slot)
            && requires(Rule::StoppingNodesLeadNothing, state.leads_nothing(node.slot))
        {
            return true;
        }
        leadership.node_states.iter().any(|(&other, &(index, up))| {
            let replaces = if up { other.slot == node.slot && other != node } else { other == node };
            forbids(Rule::NoLeaseForDyingNodes, replaces && state.applied() < index)
        })
    }

    /// Whether no change of an in-sync set waits here.
    pub(super) fn is_at_rest(&self) -> bool {
        self.proposals.is_empty() && self.expulsions.is_empty()
    }

    /// The events since the last call.
    pub(super) fn take_events(&mut self) -> Vec<ControlEvent> {
        std::mem::take(&mut self.events)
    }

    /// Notes that this node has become leader, or no longer leads.
    pub(super) fn handle_role(&mut self, now: Instant, raft: &Raft, predecessor: Option<(NodeId, Instant)>) {
        if !raft.is_leader() {
            self.leadership = None;
            self.proposals.clear();
            self.expulsions.clear();
            // No other leader can be elected before all leases of this term have ended.
            self.former_read_until.clear();
            // Stopping nodes and founders repeat their messages to the next leader.
            self.stopping.clear();
            self.first_leader = FirstLeader::default();
            // A process that announced itself may be replaced before this node leads again.
            self.second_processes = SecondProcesses::default();
        } else if self.leadership.as_ref().is_none_or(|leadership| leadership.term != raft.term()) {
            self.leadership = Some(Leadership {
                term: raft.term(),
                began_at: now,
                predecessor,
                founding: None,
                raised_to: None,
                ready_for: None,
                changing: None,
                changed_at: Instant::ZERO,
                roster: None,
                promise: None,
                streams: Streams::new(now, predecessor.map(|(node, _)| node)),
                failures: FailureHistory::default(),
                awaited: BTreeMap::new(),
                short_of_nodes_since: None,
                stopping: BTreeMap::new(),
                told_at: BTreeMap::new(),
                node_states: BTreeMap::new(),
                learners: BTreeMap::new(),
            });
        }
    }

    /// Carries out the leader's duties.
    pub(super) fn supervise(
        &mut self,
        now: Instant,
        raft: &mut Raft,
        state: &ControlState,
        granter: &LeaseGranter,
        measurements: &Measurements,
        options: &Options,
    ) {
        self.replaced.note(raft.membership());
        if self.leadership.is_none() || !raft.is_leader() {
            return;
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.node_states.retain(|_, (index, _)| state.applied() < *index);
            leadership.streams.watch(now, raft, options.me);
        }
        self.propose_deaths(now, raft, state, granter, measurements, options);
        if forbids(Rule::ChangesNeedOwnEntry, !raft.is_ready_leader()) {
            return;
        }
        self.maybe_found(now, raft, state, options);
        self.propose_returns(now, raft, state, granter, measurements, options);
        self.propose_stops(now, raft, state);
        self.propose_changes(now, raft, state);
        self.admit_joiners(now, raft, state, options);
        self.report_second_processes(now, raft, options);
        self.tell_of_upgrades(now, state, options);
        self.steer_electorate(now, raft, state);
        self.promote_learners(now, raft, state);
        self.drop_lost_learners(now, raft);
        self.demote_silent(now, raft, state, options);
        self.shrink_voters(now, raft, state, options);
        self.replace_absent(now, raft, state, options);
        self.end_needed_drain(now, raft, state);
        self.remove_drained(now, raft, state, options);
    }

    /// Takes a founder's report about its files. Only a leader keeps it.
    pub(super) fn handle_report(
        &mut self,
        from: NodeId,
        kept: Report,
        journal: Option<JournalReport>,
        force: Option<Force>,
    ) {
        if self.leadership.is_some() {
            self.first_leader.handle_report(from, kept, journal, force);
        }
    }

    /// The voters as this leader sees them, for the decisions of a founding.
    pub(super) fn founders(&self, now: Instant, raft: &Raft, state: &ControlState, options: &Options) -> Founders {
        let founder = |&node: &NodeId| {
            let is_me = node == options.me;
            let announced = self.releases.said_by(node).map(|levels| levels.newest);
            Founder {
                node,
                answers: is_me || raft.peer_acked_at(node).is_some_and(|acked| now.since(acked) < raft.timing().down),
                is_stopping: self.is_stopping(node),
                level_max: if is_me { Some(options.speaks) } else { announced },
                standing: self.standings.of(node),
            }
        };
        let electorate = self.electorate(raft, state);
        let is_absent = |node: &&NodeId| {
            let is_silent =
                |leadership: &Leadership| now.since(leadership.heard_at(**node, raft)) >= FOUNDER_AWAITED_FOR;
            let may_be_left_out = electorate.is_in_force() && **node != options.me;
            is_placeholder(**node) || may_be_left_out && self.leadership.as_ref().is_some_and(is_silent)
        };
        let is_arriving = |slot: &Slot| {
            // A process that has told no release doesn't hear this node, and won't arrive.
            let joiner = self.joiners.get(slot).filter(|joiner| self.releases.said_by(joiner.node).is_some());
            let heard_at = self.standings.loading_at(*slot).max(joiner.map(|joiner| joiner.since));
            // A process is let in only once its slot has been silent for twice `down`.
            heard_at.is_some_and(|at| now.since(at) < FOUNDER_AWAITED_FOR + 2 * raft.timing().down)
        };
        let voters = || raft.membership().voters.iter();
        let absent: SlotSet = voters().filter(is_absent).map(|node| node.slot).collect();
        Founders {
            voters: voters().filter(|node| !is_absent(node)).map(founder).collect(),
            absent,
            arriving: absent.iter().filter(is_arriving).collect(),
            survivors: self.standings.links.known_survivors(now),
            electorate,
            promise: state.promise(),
            led_for: self.leadership.as_ref().map_or(Duration::MAX, |leadership| now.since(leadership.began_at)),
        }
    }

    /// Proposes the command that founds the cluster, once [`FirstLeader::decide`] allows that.
    fn maybe_found(&mut self, now: Instant, raft: &mut Raft, state: &ControlState, options: &Options) {
        let Some(leadership) = &self.leadership else { return };
        let is_pending =
            leadership.founding.is_some_and(|index| state.applied() < index) || self.is_promise_pending(state);
        if state.settings().is_some() || is_pending {
            return;
        }
        let founders = self.founders(now, raft, state, options);
        let Some(common) = founders.common_level(options) else { return };
        let is_first_level = !state.level().has(Feature::KeptFiles) && leadership.raised_to.is_none();
        let has_files = !self.first_leader.with_files(&founders).is_empty();
        // Level 2 keeps release 0.1.0 out. As the next leader, it would ignore the files and found an empty cluster.
        if is_first_level && has_files && self.all_know_level(raft, options, Feature::KeptFiles.level()) {
            self.raise_level(now, raft, Feature::KeptFiles.level());
        }
        let raised_to = self.leadership.as_ref().and_then(|leadership| leadership.raised_to);
        let (level, force, command) = match self.first_leader.decide(now, &founders, common, raised_to, options) {
            Decision::Wait { news } => return self.events.extend(news.map(ControlEvent::Kept)),
            Decision::Propose { level, force, command } => (level, force, command),
            Decision::Promise(promise) => {
                if state.level().has(Feature::Promises)
                    || self.raise_level(now, raft, Feature::Promises.level()).is_some()
                {
                    self.propose_promise(now, raft, promise);
                }
                return;
            }
        };
        let has_data = !matches!(command, Command::Found { .. });
        let final_level = [level, raised_to].into_iter().flatten().fold(state.level(), Level::max);
        let layout = match final_level.has(Feature::Layouts) {
            true => {
                self.layouts.for_founding(founders.voters.iter().map(|founder| founder.node), raft.term(), has_data)
            }
            false => Some(Layout::default()),
        };
        let Some(layout) = layout else { return };
        // Raise the level first. If this leader dies between the two entries, the next leader founds at the same level.
        if level.is_some_and(|level| level > state.level() && self.raise_level(now, raft, level).is_none()) {
            return;
        }
        // The layout comes before the founding, too, so that no copy is placed without it.
        if layout != **state.layout() && propose(now, raft, &Command::SetLayout(layout)).is_none() {
            return;
        }
        let records_force = final_level.has(Feature::Succession) && force != state.force();
        if records_force && propose(now, raft, &Command::SetForce(force)).is_none() {
            return;
        }
        let founding = propose(now, raft, &command);
        if let Some(leadership) = &mut self.leadership {
            leadership.founding = founding;
        }
    }

    /// Proposes `NodeDown` for nodes that are silent, whose workers hang, whose stream stalls, or that get too little
    /// CPU time while the others can do without them; and for a stopping node that may go. The node's last lease must
    /// have ended, because other nodes take over its partitions.
    ///
    /// A node that is down stays in the in-sync sets that have no healthy member. Another `NodeDown` removes it once
    /// they have one.
    fn propose_deaths(
        &mut self,
        now: Instant,
        raft: &mut Raft,
        state: &ControlState,
        granter: &LeaseGranter,
        measurements: &Measurements,
        options: &Options,
    ) {
        let stopping = self.waited_long_enough(now, state, options);
        let Some(leadership) = &mut self.leadership else { return };
        let (timing, me) = (raft.timing(), options.me);
        let others = || {
            let registered = state.nodes().iter().filter_map(|entry| Some((entry.node?, entry.up)));
            registered.filter(|(node, _)| *node != me)
        };
        let evidence = Evidence { now, raft, measurements, streams: &leadership.streams };
        let acked_lately = |node: NodeId| acked_lately(now, raft, node);
        // A leader that hears no majority may itself be cut off, and must not take the majority's partitions away. Just
        // after the election it has no acks yet, but the votes that elected it show the same.
        let is_new = now.since(leadership.began_at) < timing.heartbeat;
        let hears_majority = raft.membership().is_quorum(|node| node == me || acked_lately(node));
        if forbids(Rule::DeathNeedsMajority, !is_new && !hears_majority) {
            return;
        }
        // The leader is a witness only if it is registered. A new process may be elected before that, and has none of
        // its slot's copies then.
        let own = Some(me).filter(|me| state.node(me.slot).node == Some(*me));
        let candidates = others().map(|(node, _)| node).chain(own);
        let witnesses: SlotSet =
            candidates.filter(|node| evidence.is_witness(*node, me)).map(|node| node.slot).collect();
        let may_go = |node: &NodeId| stopping::may_go(raft, state, *node, witnesses, acked_lately);
        let leaving = stopping::next_to_go(stopping, &leadership.node_states, may_go);
        for (node, is_up) in others() {
            let heard_at = leadership.heard_at(node, raft);
            let tolerated = Tolerated {
                // If the workers of all nodes hang, no other node would serve better.
                hanging: witnesses.is_empty(),
                // `spares` visits all partitions, so the cheap condition comes first.
                starving: !measurements.starves(node)
                    || !state.spares(node.slot, witnesses)
                    || leadership.failures.has_just_returned(now, node, options.replace_after),
            };
            let evidence = Evidence { now, raft, measurements, streams: &leadership.streams };
            let verdict = evidence.verdict(node, heard_at, tolerated);
            let leaves = leaving == Some(node);
            let mut is_dead = (leaves || verdict.is_some()) && now > granter.ends_at(node.slot);
            if !is_enforced(Rule::DeathAwaitsLease) {
                is_dead |= now.since(heard_at) > 2 * timing.heartbeat;
            }
            let is_due = if is_up { is_dead } else { state.lingers(node, witnesses) };
            if is_due
                && !leadership.is_proposed(node, false, state)
                && let Some(index) = propose(now, raft, &Command::NodeDown { node, witnesses })
            {
                leadership.node_states.insert(node, (index, false));
                if is_up && leaves {
                    self.events.push(ControlEvent::LetGo { node });
                } else if is_up {
                    leadership.failures.note_failure(now, node, options.replace_after);
                    self.events.extend(verdict.map(|verdict| verdict.event(node)));
                }
            }
        }
    }

    /// Proposes the collected changes of in-sync sets, one entry at a time. Changes that no client waits for are
    /// collected for [`GATHERED_FOR`], unless an urgent change takes them along earlier.
    fn propose_changes(&mut self, now: Instant, raft: &mut Raft, state: &ControlState) {
        let proven = self.proven_expulsions(now, state);
        self.proposals.extend(proven);
        self.drop_unfit_handbacks(now, raft);
        let Some(leadership) = &mut self.leadership else { return };
        let is_gathering = now < leadership.changed_at + GATHERED_FOR && !self.proposals.iter().any(is_awaited);
        let is_under_way = leadership.changing.is_some_and(|index| state.applied() < index);
        if self.proposals.is_empty() || is_gathering || is_under_way {
            return;
        }
        let count = self.proposals.len().min(CHANGES_PER_ENTRY);
        let changes: Vec<InSyncChange> = self.proposals.drain(..count).collect();
        leadership.changing = propose(now, raft, &Command::ChangeInSync(changes));
        leadership.changed_at = now;
    }

    /// Proposes a command that the supervisor doesn't track. Returns the entry's index, or `None` if the log accepts nothing now.
    pub(super) fn propose(&self, now: Instant, raft: &mut Raft, command: &Command) -> Option<LogIndex> {
        self.leadership.as_ref()?;
        propose(now, raft, command)
    }

    /// Makes announced processes learners, if their slot has no live node.
    fn admit_joiners(&mut self, now: Instant, raft: &mut Raft, state: &ControlState, options: &Options) {
        let Some(leadership) = &self.leadership else { return };
        self.joiners.retain(|_, joiner| now.since(joiner.heard_at) < JOINER_HEARD_FOR);
        let too_old: BTreeSet<Slot> = self
            .joiners
            .values()
            .filter(|joiner| self.is_too_old(state, joiner.node))
            .map(|joiner| joiner.node.slot)
            .collect();
        for joiner in self.joiners.values_mut() {
            let membership = raft.membership();
            let is_outside = state.settings().is_some() && !state.roster().slots.contains(joiner.node.slot);
            let may_join = state.settings().is_some() || is_enforced(Rule::AbsentNodesJoinFoundings);
            if membership.contains(joiner.node) || is_outside || !may_join {
                continue;
            }
            let holder = membership.voters.iter().find(|voter| voter.slot == joiner.node.slot).copied();
            let holder_lives = holder.is_some_and(|holder| {
                holder == options.me || now.since(leadership.heard_at(holder, raft)) < 2 * raft.timing().down
            });
            joiner.is_second = holder_lives;
            // A process whose vote went to a successor may be let in again if that successor has died. But it must have
            // announced itself for a while, which a late datagram of an ended process doesn't.
            let is_brief = now.since(joiner.since) < REPLACED_HEARD_FOR;
            if holder_lives || self.replaced.contains(joiner.node) && is_brief {
                continue;
            }
            if !too_old.contains(&joiner.node.slot) && raft.propose_learner(now, joiner.node).is_ok() {
                self.events.push(ControlEvent::Admitted { node: joiner.node });
            }
        }
    }

    /// Reports processes that claim the slot of a live node.
    fn report_second_processes(&mut self, now: Instant, raft: &Raft, options: &Options) {
        let found = self.second_processes.report(now, |slot| {
            let holder = raft.membership().voters.iter().find(|voter| voter.slot == slot).copied()?;
            let answered_at = if holder == options.me { Some(now) } else { raft.peer_acked_at(holder) };
            answered_at.map(|at| (holder, at))
        });
        self.events.extend(found.into_iter().map(|newcomer| ControlEvent::DuplicateSlot { newcomer }));
    }

    /// Gives a learner that has the log its slot's vote, by one joint change.
    fn promote_learners(&mut self, now: Instant, raft: &mut Raft, state: &ControlState) {
        let membership = raft.membership();
        if !membership.outgoing.is_empty() {
            return;
        }
        let with = |learner: &NodeId| -> BTreeSet<NodeId> {
            membership.voters.iter().filter(|voter| voter.slot != learner.slot).chain([learner]).copied().collect()
        };
        let ready = membership.learners.iter().filter(|learner| may_be_promoted(now, raft, state, **learner));
        if let Some(voters) = ready.map(with).find(|voters| self.may_have_voters(voters, raft, state)) {
            // This fails during another change. The next round tries again.
            let _ = raft.propose_voters(now, voters);
        }
    }
}

/// Whether `learner` answers, has the log, and isn't about to end.
fn may_be_promoted(now: Instant, raft: &Raft, state: &ControlState, learner: NodeId) -> bool {
    votes::may_vote(state, learner)
        && raft.match_index(learner) >= Some(raft.commit_index())
        && raft.peer_acked_at(learner).is_some_and(|acked| now.since(acked) < raft.timing().down)
}

impl Leadership {
    /// The time from which the silence of `node` counts. A new leader hasn't heard any node yet, so it counts from the
    /// start of its term. Only its predecessor's silence counts from earlier, because that silence caused the election.
    fn heard_at(&self, node: NodeId, raft: &Raft) -> Instant {
        let baseline = match self.predecessor {
            Some((predecessor, heard_at)) if predecessor == node => heard_at,
            _ => self.began_at,
        };
        raft.peer_acked_at(node).map_or(baseline, |acked| acked.max(baseline))
    }

    /// Whether a proposal that `node` is up, or down, isn't applied yet.
    fn is_proposed(&self, node: NodeId, up: bool, state: &ControlState) -> bool {
        self.node_states.get(&node).is_some_and(|&(index, proposed)| proposed == up && state.applied() < index)
    }
}

/// Whether writes wait for the decision about `change`.
fn is_awaited(change: &InSyncChange) -> bool {
    change.give_to.is_some() || !change.remove.is_empty()
}

/// Appends `command` and returns its index. Returns `None` if the log accepts nothing now. The caller tries again
/// later.
fn propose(now: Instant, raft: &mut Raft, command: &Command) -> Option<LogIndex> {
    let mut bytes = Vec::new();
    codec::encode_into(command, &mut bytes).expect("a command of bounded size encodes");
    raft.propose(now, Blob::from(bytes)).ok()
}

// ---- outgoing primaries ---------------------------------------------------------------------------------------------
// Handbacks: which nodes may get a partition, and how long the former primary's leases last.
//
// The new primary serves only after an ack of the former one, which answers no reads from then on. Expelling the former
// primary would get around that wait:
//
// 1. n1 gives a partition to n2. The leader applies this. n1 hasn't heard of it, and its lease continues.
// 2. n1 is slow, so n2 has it expelled. A write is acknowledged that n1 doesn't have.
// 3. n1 answers a read with the old value.
//
// So the leader doesn't expel n1 until the leases that n1 had at step 1 have ended. n1 may use later leases only after
// it has applied step 1. A later leader needn't wait, because all leases have ended before it is elected.

impl Supervisor {
    /// Notes that `from` gave a partition back, which began `epoch`. Its earlier leases last until `reads_until`.
    pub(super) fn handle_given_back(&mut self, from: Slot, epoch: Epoch, reads_until: Instant) {
        if self.leadership.is_some() {
            self.former_read_until.insert((from, epoch), reads_until);
        }
    }

    /// Drops proposals to give partitions to nodes that may be dead. Their primaries continue, and try again later.
    fn drop_unfit_handbacks(&mut self, now: Instant, raft: &Raft) {
        let Some(leadership) = &self.leadership else { return };
        let is_well = |node: NodeId| acked_lately(now, raft, node) && !leadership.streams.falters(node);
        let leader = raft.leader();
        let is_fit = |slot: Slot| {
            let mut nodes = raft.membership().voters.iter().copied().filter(|node| node.slot == slot);
            nodes.any(|node| Some(node) == leader || is_well(node))
        };
        self.proposals.retain(|change| change.give_to.is_none_or(is_fit));
    }
}

/// Whether `change` expels a former primary that may still have a lease.
fn may_read(
    now: Instant,
    state: &ControlState,
    change: &InSyncChange,
    former_read_until: &BTreeMap<(Slot, Epoch), Instant>,
) -> bool {
    let Some(record) = state.table().get(change.partition.index()) else { return false };
    let former = record.former.filter(|former| change.remove.contains(*former));
    // Wait only for the leases from before this partition's epoch began. The node may give away hundreds of partitions,
    // and this expulsion must not wait for the last of them.
    let given =
        former.and_then(|former| former_read_until.range((former, Epoch::ZERO)..=(former, record.epoch)).next_back());
    forbids(Rule::FormerLeaseEndsFirst, given.is_some_and(|(_, until)| now <= *until))
}
