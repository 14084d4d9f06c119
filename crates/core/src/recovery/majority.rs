//! Founding by a majority: each process tells its [`Standing`], and a majority that holds promises goes on without the
//! absent nodes.
//!
//! ```text
//! n1 has survived, n2 has restarted, n3 is dead:
//!
//! n1: no leader for 3 s, and n1 and n2 hold promises ─▶ leaves, with its copies in memory ─┐
//! n2: has waited 3 s for n3, and hears no member ──────────────────────────────────────────┴─▶ they found a cluster
//! ```
//!
//! This file is the part of n2. [`super::start_over`] is that of n1.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Feature, Instant, NodeId, SlotSet};

use super::action::Action;
use super::facts::{Facts, Phase};
use super::founding::{Activity, Bootstrap, Hearing, Links, Promises, Standing, Standings};
use super::peers::Peers;
use crate::control::Promise;
use crate::journal::RecordedRun;

/// How long a process has no leader before it goes on without silent nodes. They may be starting, with newer data.
pub(super) const ABSENT_AWAITED_FOR: Duration = Duration::from_secs(3);
/// How long the other founders wait for a survivor that reads its journal. Its disk may hang.
const LOADING_AWAITED_FOR: Duration = Duration::from_secs(60);
/// A new member stays for at least this long, until it has the standings of the other founders as members.
const MEMBER_STAYS_FOR: Duration = Duration::from_secs(1);
/// Enough nodes with journals found a cluster within this time. If it takes longer, something else is in their way.
const RESUMES_WITHIN: Duration = Duration::from_secs(8);

/// What a process knows about the promises of all nodes.
#[derive(Debug)]
pub(super) struct MajorityWatch {
    pub(super) standings: Arc<Standings>,
    /// See [`Standing::promise`].
    pub(super) promise_on_disk: Option<Promise>,
    /// See [`Standing::loaded`].
    pub(super) loaded_run: RecordedRun,
    /// After this time without a leader, silent nodes count as absent, and every lease that has depended on this slot
    /// has ended.
    absent_after: Duration,
    /// When this process last knew a leader, or else when it had loaded its files.
    led_at: Instant,
    /// When this process last was in no cluster.
    searched_at: Instant,
    /// Since when enough processes have been ready for a founding.
    founders_ready_since: Option<Instant>,
    loading: Option<Loading>,
}

/// This process has left its cluster, and loads its files for the next founding.
#[derive(Debug)]
struct Loading {
    since: Instant,
    /// The processes that it tells so, and that wait for it.
    listeners: BTreeSet<NodeId>,
}

impl MajorityWatch {
    pub(super) fn new(now: Instant, longest_lease: Duration) -> Self {
        Self {
            standings: Arc::default(),
            promise_on_disk: None,
            loaded_run: RecordedRun::default(),
            absent_after: ABSENT_AWAITED_FOR.max(2 * longest_lease),
            led_at: now,
            searched_at: now,
            founders_ready_since: None,
            loading: None,
        }
    }

    // ---- inputs ------------------------------------------------------------------------------------------------

    pub(super) fn handle_standing(&mut self, now: Instant, from: NodeId, standing: Standing) {
        Arc::make_mut(&mut self.standings).note(now, from, standing);
    }

    pub(super) fn links_mut(&mut self) -> &mut Links {
        &mut Arc::make_mut(&mut self.standings).links
    }

    /// Notes that this member leaves its cluster to load its files again, so that the other founders wait for it.
    pub(super) fn begin_loading(&mut self, facts: &Facts<'_>, peers: &Peers) {
        if facts.has_journal() && !facts.is_stopping {
            self.loading = Some(Loading { since: facts.now, listeners: self.heard(facts.now, peers).collect() });
        }
    }

    /// Notes that this process has loaded its journal.
    pub(super) fn end_loading(&mut self, now: Instant) {
        if self.loading.is_none() {
            // Nodes that start together take about as long to load, so the wait for absent ones begins only now.
            self.led_at = now;
        }
        self.loading = None;
    }

    /// Notes this process's own standing, and has it told at once if it has changed.
    pub(super) fn advance(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        match facts.member() {
            Some(member) if member.raft.leader().is_some() => self.led_at = facts.now,
            Some(_) => {}
            None => self.searched_at = facts.now,
        }
        let Some(standing) = self.standing(facts) else { return };
        self.founders_ready_since = self.founders_ready_since(facts, standing);
        if self.standings.of(facts.me()) != Some(standing) {
            self.handle_standing(facts.now, facts.me(), standing);
            out.push(Action::Announce);
        }
    }

    /// Since when enough processes without a leader, some of them restarted, have been ready to found a cluster.
    fn founders_ready_since(&self, facts: &Facts<'_>, own: Standing) -> Option<Instant> {
        if own.activity == Activity::Led || !self.is_founding_near(facts) || self.hears_led_member(facts) {
            None
        } else if self.is_any(facts, Activity::Loading) {
            Some(facts.now)
        } else if self.is_any(facts, Activity::Searching) {
            self.founders_ready_since.or(Some(facts.now))
        } else {
            None
        }
    }

    /// Tells the bootstrap which of the processes that it hears hold promises, which majority of them should found the
    /// cluster, and whether it has waited long enough for the others. `survivors` have copies in memory.
    pub(super) fn advise(&self, facts: &Facts<'_>, bootstrap: &Bootstrap, survivors: SlotSet) -> Action {
        let Facts { now, .. } = *facts;
        let me = facts.me();
        // A process sends its standing only to those that it hears.
        let heard = self.unled(facts).filter(|(node, _)| *node == me || bootstrap.heard(now, node.slot) == Some(*node));
        let promises = Promises::among(heard.clone());
        let mut group = None;
        if is_enforced(Rule::FoundersHearEachOther) && !self.hears_led_member(facts) {
            let voters =
                heard.map(|(node, _)| node.slot).collect::<SlotSet>().intersection(promises.electorate.slots());
            group = self.standings.links.best_group(now, voters, survivors, |group| {
                group.contains(me.slot) && promises.electorate.is_majority(promises.slots.intersection(group))
            });
        }
        let is_loading = |(node, standing): (NodeId, Standing)| {
            standing.activity == Activity::Loading && bootstrap.heard(now, node.slot).is_none_or(|heard| heard == node)
        };
        let awaits_survivor = forbids(Rule::FoundersAwaitSurvivors, self.unled(facts).any(is_loading));
        Action::NotePromises { promises, group, may_leave_out: self.has_awaited_absent(now) && !awaits_survivor }
    }

    // ---- what this process tells -------------------------------------------------------------------------------

    /// This process's standing; `None` if no node needs it.
    pub(super) fn standing(&self, facts: &Facts<'_>) -> Option<Standing> {
        let is_needed = facts.has_journal() || facts.promise().electorate.is_in_force();
        if !is_needed || !facts.options.speaks.has(Feature::Promises) {
            return None;
        }
        let activity = match &facts.phase {
            Phase::Bootstrapping(_) => Activity::Searching,
            Phase::Member(member) if member.raft.leader().is_some() => Activity::Led,
            Phase::Member(_) => Activity::Leaderless,
            Phase::Ended if facts.now.since(self.loading.as_ref()?.since) < LOADING_AWAITED_FOR => Activity::Loading,
            Phase::Ended => return None,
        };
        let allows_majority = facts.has_journal() && !facts.options.restarts_need_all;
        Some(Standing { promise: self.promise_on_disk, loaded: self.loaded_run, allows_majority, activity })
    }

    /// The processes that wait for this one while it loads its files; `None` if none should.
    pub(super) fn loading_listeners(&self, facts: &Facts<'_>) -> Option<&BTreeSet<NodeId>> {
        self.standing(facts)?;
        Some(&self.loading.as_ref()?.listeners)
    }

    /// Which processes this one hears. `has_spares` says whether it has copies that only its memory may hold.
    pub(super) fn hearing(&self, facts: &Facts<'_>, peers: &Peers, has_spares: bool) -> Hearing {
        let mut survivors = self.standings.links.heard_survivors(facts.now);
        let is_stranded = facts.view.leader.is_none() && facts.is_registered();
        if is_stranded || self.loading.is_some() || has_spares {
            survivors.insert(facts.me().slot);
        }
        Hearing { hears: self.heard(facts.now, peers).map(|node| node.slot).collect(), survivors }
    }

    // ---- what it has heard -------------------------------------------------------------------------------------

    fn heard<'a>(&'a self, now: Instant, peers: &'a Peers) -> impl Iterator<Item = NodeId> {
        let announcers = peers.announced(now).map(|announced| announced.node);
        self.standings.recent(now).map(|(node, _)| node).chain(announcers)
    }

    /// This process and the others that were heard lately, as far as they know no leader.
    pub(super) fn unled(&self, facts: &Facts<'_>) -> impl Iterator<Item = (NodeId, Standing)> + Clone + use<'_> {
        let me = facts.me();
        let others = self.standings.recent(facts.now).filter(move |(node, _)| node.slot != me.slot);
        let own = self.standing(facts).map(|standing| (me, standing));
        others.chain(own).filter(|(_, standing)| standing.activity != Activity::Led)
    }

    /// Whether some process without a leader has this `activity`.
    pub(super) fn is_any(&self, facts: &Facts<'_>, activity: Activity) -> bool {
        self.unled(facts).any(|(_, standing)| standing.activity == activity)
    }

    /// Whether another process has said lately that it knows a leader.
    pub(super) fn hears_led_member(&self, facts: &Facts<'_>) -> bool {
        let mut recent = self.standings.recent(facts.now);
        recent.any(|(node, standing)| node.slot != facts.me().slot && standing.activity == Activity::Led)
    }

    /// Whether the processes without a leader are enough for a founding: all nodes, or a majority with promises.
    pub(super) fn is_founding_near(&self, facts: &Facts<'_>) -> bool {
        Promises::among(self.unled(facts)).are_majority() || self.unled(facts).count() == facts.options.slots
    }

    /// Whether the nodes are about to resume from their journals, so that an operator has nothing to do.
    pub(super) fn is_resuming(&self, now: Instant) -> bool {
        self.founders_ready_since.is_some_and(|since| now.since(since) < RESUMES_WITHIN)
    }

    /// Whether this process has been without a leader for so long that silent nodes count as absent.
    pub(super) fn has_awaited_absent(&self, now: Instant) -> bool {
        now.since(self.led_at) >= self.absent_after
    }

    /// Whether this process has only just become a member.
    pub(super) fn is_new_member(&self, now: Instant) -> bool {
        now.since(self.searched_at) < MEMBER_STAYS_FOR
    }

    /// Whether `node` has said that its disk has no promise.
    pub(super) fn lacks_promise(&self, node: NodeId) -> bool {
        self.standings.of(node).is_some_and(|standing| standing.promise.is_none())
    }

    /// Whether a majority may go on without the other nodes. With a leader, that needs the promise on most disks.
    pub(super) fn does_majority_suffice(&self, facts: &Facts<'_>) -> bool {
        let Some(member) = facts.member().filter(|member| member.state.settings().is_some()) else {
            return !Promises::among(self.unled(facts)).electorate.to.is_empty();
        };
        let is_holder = |voter: &&NodeId| self.standings.of(**voter).is_some_and(|standing| standing.is_holder());
        let holders = member.raft.membership().voters.iter().filter(is_holder).map(|voter| voter.slot);
        let electorate = member.state.promise().electorate;
        electorate.is_majority(if facts.view.leader.is_some() { holders.collect() } else { electorate.slots() })
    }
}
