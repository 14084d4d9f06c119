//! Recovery without a majority, by order of an operator.
//!
//! ```text
//! request ──▶ find survivors by their campaigns; refuse if a majority is alive ──▶ the longest log: this node, or ask that one
//!                                  ◀── it refuses if it hears a node that the plan takes for dead
//!                                  ◀── it asks: does the operator still wait? (from level 2 on)
//!                                  ──▶ yes, and still no majority is alive
//! begin:   apply the whole log ──▶ Recover, 2³² entries later ──▶ a log that begins with it, one voter, the next generation
//!          ──▶ the other survivors are called as learners, and keep their data
//! ```
//!
//! Survivors can't tell whether the others died at once, or first went on without them. So the report calls a partition
//! clean only if the lost voters were no majority. Otherwise it names the time until which the survivors' data was
//! certainly current.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_types::api::{Error, Recovered};
use jumpgate_types::base::rule::{Rule, forbids, requires};
use jumpgate_types::base::{Blob, Epoch, Feature, Instant, LogIndex, NodeId, Options, PartitionId, Term};
use jumpgate_types::codec;

use super::operators::{Awaited, Begun, PendingRequest, report};
use super::{Heard, Member, raft_options};
use crate::control::{ControlState, LeaseGranter, LeaseHolder, Recovery};
use crate::node::message::ControlMessage;
use crate::node::supervisor::Supervisor;
use crate::node::{ControlEvent, ControlOutput};
use crate::raft::{LogPosition, Membership, Payload, Raft, Snapshot};

/// A voter that was heard within this time is a survivor. With long timeouts, the time for two campaigns applies
/// instead.
const SURVIVOR_HEARD_FOR: Duration = Duration::from_secs(1);

/// How long a node listens before it acts on an operator's request. The network may just have healed, and then the other
/// nodes are heard within a few heartbeats.
const LISTENS_FOR: Duration = Duration::from_millis(300);

/// The operator's node must confirm a recovery within this time. A later confirmation may have waited in a socket while
/// the lost nodes came back.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(2);

/// A recovery that was asked for and hasn't begun, and the times that its report names.
#[derive(Debug)]
pub(super) struct Recovering {
    /// When this node last heard a leader, or as the leader a majority.
    leader_heard_at: Option<Instant>,
    /// When this node last had a lease. That shows that its control state was current then, which heartbeats alone
    /// don't.
    leased_at: Option<Instant>,
    /// The node that was asked whether its operator still waits, with the number and time of the question.
    confirming: Option<(NodeId, u64, Instant)>,
    /// When this node has listened long enough, and begins the recovery that an operator has requested from it.
    pub(super) begins_at: Instant,
}

impl Default for Recovering {
    fn default() -> Self {
        Self { leader_heard_at: None, leased_at: None, confirming: None, begins_at: Instant::FAR }
    }
}

impl Member {
    /// Notes when this node last heard a leader and last had a lease, for the report of a recovery. Call it for every
    /// input.
    pub(super) fn note_contact(&mut self, now: Instant) {
        // Only datagrams count as contact, because a connection may deliver minutes late. Just after a pause of this
        // process even datagrams don't count, because they may have waited in the socket.
        let leader = self.raft.leader().and_then(|leader| *self.heard.get(leader.slot.index())?);
        let is_news = |at: &Instant| *at >= now && !self.measurements.has_just_woken(now);
        let heard_at = self.raft.quorum_contact().or(leader.map(|heard| heard.at).filter(is_news));
        let leased_at = (now < self.lease_until()).then_some(now);
        let recovering = &mut self.recovering;
        recovering.leased_at = recovering.leased_at.max(leased_at);
        recovering.leader_heard_at = recovering.leader_heard_at.max(heard_at).max(leased_at);
    }

    /// The members that are alive, this node included, each with its last log entry.
    pub(super) fn survivors(&self, now: Instant) -> Vec<(NodeId, LogPosition)> {
        // Survivors are heard by their campaigns, which are seconds apart on slow links. A survivor that is overlooked
        // starts over empty, and may lose data that no other node has.
        let heard_for = SURVIVOR_HEARD_FOR.max(self.raft.timing().campaigns_within() * 2);
        let heard = self.heard.iter().flatten().filter(|heard| now.since(heard.at) < heard_for);
        let others = heard.filter(|heard| heard.node != self.me && self.can_survive(heard.node));
        let own = LogPosition { index: self.raft.last_index(), term: self.raft.last_term() };
        let others = others.filter_map(|&Heard { node, last, .. }| Some((node, last?.0)));
        others.chain([(self.me, own)]).collect()
    }

    /// Whether `node`, if alive, continues after a recovery: it is a voter, or it lost its vote while cut off and may
    /// have data. The second case needs level 2, because older nodes refuse such a plan.
    fn can_survive(&self, node: NodeId) -> bool {
        let is_registered =
            || self.state.level().has(Feature::ConfirmedRecovery) && self.state.node(node.slot).node == Some(node);
        self.raft.membership().all_voters().contains(&node) || is_registered()
    }

    /// The voter with the longest log, by Raft's order. If two are equal, the lower slot wins.
    pub(super) fn longest(&self, survivors: &[(NodeId, LogPosition)]) -> Option<(NodeId, LogPosition)> {
        let voters = self.raft.membership().all_voters();
        let can_begin = survivors.iter().copied().filter(|(node, _)| voters.contains(node));
        can_begin.max_by_key(|&(node, last)| (last, std::cmp::Reverse(node.slot)))
    }

    pub(super) fn begin_recovery(&mut self, now: Instant, options: &Options, dry_run: bool) -> Begun {
        let survivors = self.survivors(now);
        let alive: Vec<NodeId> = survivors.iter().map(|(node, _)| *node).collect();
        self.check_recoverable(&alive)?;
        let names = |nodes: &mut dyn Iterator<Item = NodeId>| {
            nodes.map(|node| options.name(node.slot).to_owned()).collect::<Vec<_>>().join(", ")
        };
        let dead = names(&mut self.raft.membership().all_voters().into_iter().filter(|node| !alive.contains(node)));
        let (best, last) = self.longest(&survivors).unwrap_or((self.me, LogPosition::default()));
        let (me, best_name) = (options.name(self.me.slot), options.name(best.slot));
        let mut steps = vec![
            format!("survivors: {}; gone for good: {dead}", names(&mut alive.iter().copied())),
            format!(
                "{best_name} has the longest log, through entry {}: it begins generation {}",
                last.index,
                self.generation.after_loss(best)
            ),
            match self.recovering.leader_heard_at {
                Some(at) => format!("{me} last heard a leader {}", ago(now, at, options)),
                None => format!("{me} has never heard a leader"),
            },
        ];
        let mut after = self.state_after_recovery(alive.clone());
        if !self.have_every_entry(&alive) {
            let in_sync = after.recovery().map_or(0, |recovery| recovery.clean);
            steps.push(format!(
                "{dead} were a majority, and may have acknowledged writes without the survivors: no survivor can know, so no \
                 partition counts as CLEAN"
            ));
            steps.extend(self.recovering.leased_at.filter(|_| in_sync > 0).map(|at| {
                format!(
                    "{in_sync} of the LOSSY partitions had a survivor in sync, and have every write acknowledged until about {}; \
                     if the others acknowledged none since, nothing is missing from them",
                    ago(now, at, options)
                )
            }));
            after.count_none_as_clean();
        } else if last > LogPosition::new(self.raft.last_index(), self.raft.last_term()) {
            steps.push(format!(
                "the log of {me} is shorter, so its plan counts no partition as CLEAN; {best_name} counts again"
            ));
            after.count_none_as_clean();
        } else {
            steps.push(format!(
                "no majority was possible without the survivors, so {dead} decided nothing that they don't know"
            ));
        }
        steps.push(
            "every partition continues with the survivors' data; data that only the other nodes held is lost"
                .to_owned(),
        );
        if let Some(needed) = self.state.settings().map(|settings| usize::from(settings.min_copies))
            && alive.len() < needed
        {
            steps.push(format!("writes need {needed} nodes, so they are refused until more nodes have joined"));
        }
        steps.push(format!(
            "if {dead} return, they join empty. But if they have kept serving, there are two clusters until `jumpgate recover` \
             is told which stays"
        ));
        steps.extend(after.recovery().into_iter().flat_map(|found| self.name_databases(found)));
        steps.extend(self.warn_of_journals(now, &alive, options));
        let mut report = report(steps);
        if dry_run {
            report.recovered = after.recovery().map(Recovered::from);
            return Ok((report, None));
        }
        self.listen_before_recovery(now);
        Ok((report, Some(Awaited::Recovery(self.generation))))
    }

    fn name_databases(&self, found: &Recovery) -> impl Iterator<Item = String> + use<> {
        let name = |partitions: &[PartitionId], state: &str| {
            let databases = self.databases_in(|partition| partitions.contains(&partition))?;
            Some(format!("these databases are {state}: {databases}"))
        };
        [name(&found.lost, "LOST, with all their keys"), name(&found.lossy, "LOSSY")].into_iter().flatten()
    }

    /// A warning for the operator if lost voters have restarted and may have loaded journals. A recovery uses only the
    /// survivors' memory, and would set those journals aside.
    fn warn_of_journals(&self, now: Instant, alive: &[NodeId], options: &Options) -> Option<String> {
        options.journal_queue_bytes.filter(|_| self.state.level().has(Feature::Journals))?;
        let dead = self.raft.membership().all_voters().into_iter().filter(|node| !alive.contains(node));
        let (restarted, silent): (Vec<_>, Vec<_>) =
            dead.partition(|node| self.newcomer_heard_at(now, node.slot).is_some());
        let names = restarted.iter().map(|node| options.name(node.slot)).collect::<Vec<_>>().join(", ");
        // If all nodes run, `recover` itself chooses this operation.
        let advice = if silent.is_empty() { "" } else { ". To use them, answer no, and run `jumpgate recover`" };
        (!restarted.is_empty()).then(|| {
            format!(
                "if {names} still have old files, THE JOURNALS OF {names} ARE SET ASIDE, although they may have what is \
                 lost here{advice}"
            )
        })
    }

    /// Whether the longest log among `survivors` has every committed entry. That is so if every majority includes a
    /// survivor.
    pub(super) fn have_every_entry(&self, survivors: &[NodeId]) -> bool {
        requires(Rule::CompleteNeedsEveryQuorum, !self.raft.may_commit_without(survivors))
    }

    /// The state with which this node would begin a generation.
    pub(super) fn state_after_recovery(&self, survivors: Vec<NodeId>) -> ControlState {
        let mut state = self.state.clone();
        while let Some(entry) = self.raft.entry(state.applied().next()) {
            match &entry.payload {
                Payload::Command(bytes) => {
                    state
                        .apply(entry.index, &codec::decode(bytes).expect("a log entry was validated or proposed here"));
                }
                _ => state.skip_to(entry.index),
            }
        }
        state.recover(state.applied().next(), survivors);
        state
    }

    fn listen_before_recovery(&mut self, now: Instant) {
        self.recovering.begins_at = now + LISTENS_FOR.max(self.raft.timing().campaigns_within());
    }

    /// Begins the recovery that an operator waits for, unless a majority was heard meanwhile.
    pub(super) fn maybe_recover(&mut self, now: Instant, options: &Options, out: &mut Vec<ControlOutput>) {
        if now < self.recovering.begins_at {
            return;
        }
        self.recovering.begins_at = Instant::FAR;
        if !self.requests.iter().any(PendingRequest::awaits_recovery) {
            return;
        }
        if forbids(Rule::WokenNodesWait, self.measurements.has_just_woken(now)) {
            return self.listen_before_recovery(now);
        }
        let survivors = self.survivors(now);
        let alive: Vec<NodeId> = survivors.iter().map(|(node, _)| *node).collect();
        if let Err(error) = self.check_recoverable(&alive) {
            return self.handle_not_recovered(error.to_string(), out);
        }
        match self.longest(&survivors) {
            Some((best, _)) if best != self.me => {
                let message = if self.state.level().has(Feature::ConfirmedRecovery) {
                    ControlMessage::AskRecovery { survivors: alive, confirms: None }
                } else {
                    ControlMessage::Recover { survivors: alive }
                };
                out.push(ControlOutput::Stream { to: best, message });
            }
            _ => self.recover(now, options, alive, out),
        }
    }

    /// Another survivor asks this node to recover the cluster, because its log is the longest. All survivors in the
    /// request take part, even if this node doesn't hear them. Otherwise they would start over and lose their data.
    pub(super) fn handle_recover(
        &mut self,
        now: Instant,
        options: &Options,
        from: NodeId,
        survivors: &[NodeId],
        is_confirmed: bool,
        out: &mut Vec<ControlOutput>,
    ) {
        match self.check_told(now, options, survivors) {
            Ok(()) if !is_confirmed => {
                let number = self.rng.bits();
                self.recovering.confirming = Some((from, number, now));
                out.push(ControlOutput::Stream { to: from, message: ControlMessage::ConfirmRecovery { number } });
            }
            Ok(()) => {
                let survivors: BTreeSet<NodeId> = survivors.iter().copied().collect();
                self.recover(now, options, survivors.into_iter().collect(), out);
            }
            Err(why) => {
                let why = format!("{} refuses: {why}", options.name(self.me.slot));
                out.push(ControlOutput::Stream { to: from, message: ControlMessage::NotRecovered { why } });
            }
        }
    }

    /// Whether `from` repeats the number that this node has just asked it to confirm.
    pub(super) fn has_confirmed(&mut self, now: Instant, from: NodeId, confirms: Option<u64>) -> bool {
        let asked = self.recovering.confirming.take().filter(|(_, _, at)| now.since(*at) < CONFIRMED_WITHIN);
        asked.is_some_and(|(node, number, _)| (node, Some(number)) == (from, confirms))
    }

    /// The survivor with the longest log asks for a confirmation. This node gives it if its operator still waits and
    /// still no majority is alive.
    pub(super) fn confirm_recovery(&mut self, now: Instant, from: NodeId, number: u64, out: &mut Vec<ControlOutput>) {
        let survivors: Vec<NodeId> = self.survivors(now).into_iter().map(|(node, _)| node).collect();
        if !self.requests.iter().any(PendingRequest::awaits_recovery) {
            return;
        }
        match self.check_recoverable(&survivors) {
            Ok(()) => {
                let message = ControlMessage::AskRecovery { survivors, confirms: Some(number) };
                out.push(ControlOutput::Stream { to: from, message });
            }
            Err(error) => self.handle_not_recovered(error.to_string(), out),
        }
    }

    /// Checks another survivor's plan: this node must agree to continue with exactly these `survivors`.
    fn check_told(&self, now: Instant, options: &Options, survivors: &[NodeId]) -> Result<(), Error> {
        if forbids(Rule::WokenNodesWait, self.measurements.has_just_woken(now)) {
            let why = "it was just paused and doesn't know yet which nodes are alive: try again in a second";
            return Err(Error::Conflict(why.to_owned()));
        }
        if !survivors.contains(&self.me) || !survivors.iter().all(|survivor| self.can_survive(*survivor)) {
            return Err(Error::Conflict("its list of members differs from the plan's".to_owned()));
        }
        self.check_recoverable(survivors)?;
        let heard = self.survivors(now);
        if let Some((node, _)) = heard.iter().find(|(node, _)| !survivors.contains(node)) {
            let name = options.name(node.slot);
            return Err(Error::Conflict(format!(
                "it hears {name}, which is dead according to the plan: ask it for the plan"
            )));
        }
        match self.longest(&heard) {
            Some((best, _)) if best != self.me => {
                Err(Error::Conflict(format!("{} has a longer log: ask it", options.name(best.slot))))
            }
            _ => Ok(()),
        }
    }

    /// Refuses each waiting `unsafe-recover` request, with `why` as the reason.
    pub(super) fn handle_not_recovered(&mut self, why: String, out: &mut Vec<ControlOutput>) {
        let (refused, others) =
            std::mem::take(&mut self.requests).into_iter().partition(PendingRequest::awaits_recovery);
        self.requests = others;
        out.extend(refused.into_iter().map(|request| request.answer(Err(Error::Conflict(why.clone())))));
    }

    pub(super) fn check_recoverable(&self, survivors: &[NodeId]) -> Result<(), Error> {
        let membership = self.raft.membership();
        let refused = |why: &str| Err(Error::Conflict(why.to_owned()));
        if self.raft.leader().is_some() {
            return refused("a leader is known: a majority is alive and nothing needs to be forced");
        }
        if membership.is_quorum(|node| survivors.contains(&node)) {
            return refused("a majority is alive: it elects a leader by itself");
        }
        if !membership.is_voter(self.me) || self.state.settings().is_none() {
            return refused("this process has no vote, or no cluster state: ask another survivor");
        }
        Ok(())
    }

    /// Which partitions the last recovery found clean, lossy and lost.
    pub(super) fn recovered(&self) -> Option<Recovered> {
        self.state.recovery().map(Recovered::from)
    }

    /// Begins the new generation that an operator has asked for, and logs it.
    fn recover(&mut self, now: Instant, options: &Options, survivors: Vec<NodeId>, out: &mut Vec<ControlOutput>) {
        self.begin_generation(now, options, &survivors, out);
        let (generation, survivors) = (self.generation, survivors.len());
        out.push(ControlOutput::Event(ControlEvent::Recovered { generation, survivors }));
    }

    /// Continues without the lost majority, in a new generation. This node is its only voter. The other survivors join
    /// as learners and keep their data. Entries that may not have been committed count, too: no node is left that could
    /// say otherwise.
    pub(super) fn begin_generation(
        &mut self,
        now: Instant,
        options: &Options,
        survivors: &[NodeId],
        out: &mut Vec<ControlOutput>,
    ) {
        let mut index = self.state.applied().next();
        while let Some(entry) = self.raft.entry(index).cloned() {
            self.on_committed(&entry, out);
            index = index.next();
        }
        let last = self.raft.last_index();
        // Epochs are log indices, and the lost majority may have begun epochs that no survivor knows. The gap makes all
        // new epochs higher than those.
        let begins_at = LogIndex(last.0 + Epoch::RECOVERY_GAP);
        self.state.recover(begins_at, survivors.to_vec());
        if !self.have_every_entry(survivors) {
            self.state.count_none_as_clean();
        }
        let mut bytes = Vec::new();
        codec::encode_into(&self.state, &mut bytes).expect("the control state encodes");
        let snapshot = Snapshot {
            index: begins_at,
            term: self.raft.term().next(),
            membership: Membership::default(),
            timing: self.raft.timing(),
            state: Blob::from(bytes),
        };
        self.generation = self.generation.after_loss(self.me);
        self.raft = Raft::survivor(raft_options(options, self.me), snapshot, now, self.rng.fork());
        (self.leases, self.granter) = (LeaseHolder::default(), LeaseGranter::default());
        self.supervisor = Supervisor::calling(now, survivors, self.me);
        (self.handover, self.leader_before, self.announced) = (None, None, Term::ZERO);
        self.changed = true;
    }
}

/// A past moment as text for operators: how long ago it was, and the time of day by which they find it in the logs.
fn ago(now: Instant, at: Instant, options: &Options) -> String {
    let seconds = (options.unix_micros_at_zero + at.0 / 1000) / 1_000_000;
    let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
    format!("{} s ago, at {hour:02}:{minute:02}:{second:02} UTC", now.since(at).as_millis().div_ceil(1000))
}
