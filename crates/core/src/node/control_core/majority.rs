//! The control core's part in a founding by a majority: it tells its [`Standing`], lets the bootstrap leave absent nodes
//! out, and decides when a member gives up a cluster that has lost its majority.
//!
//! ```text
//! n1 has survived, n2 has restarted, n3 is dead:
//!
//! n1: no leader for 3 s, and n1 and n2 hold promises ─▶ leaves, with its copies in memory ─┐
//! n2: has waited 3 s for n3, and hears no member ──────────────────────────────────────────┴─▶ they found a cluster
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{ClusterId, Instant, Level, NodeId, SlotSet};

use super::{ControlCore, Phase};
use crate::control::Promise;
use crate::founding::{Activity, Announcement, Hearing, Holders, Standing, Standings};
use crate::node::health::adaptive_timeouts::longest_lease;
use crate::node::member::Member;
use crate::node::message::PulseMessage;

/// How long a process has no leader before it goes on without silent nodes. They may be starting, and may have newer data.
pub(super) const ABSENT_AWAITED_FOR: Duration = Duration::from_secs(3);
/// How long the other founders wait for a survivor that reads its journal. Its disk may hang.
const LOADING_AWAITED_FOR: Duration = Duration::from_secs(60);
/// A new member stays for at least this long, until it has the standings of the other founders as members.
const MEMBER_STAYS_FOR: Duration = Duration::from_secs(1);
/// Enough nodes with journals found a cluster within this time. If it takes longer, something else is in their way.
const RESUMES_WITHIN: Duration = Duration::from_secs(8);
/// How often a process without a leader repeats its standing.
pub(super) const TELL_STANDING_EVERY: Duration = Duration::from_millis(200);

/// What a process knows about the promises of all nodes.
#[derive(Debug)]
pub(super) struct MajorityWatch {
    pub(super) standings: Arc<Standings>,
    /// When this process last knew a leader, or else when it had loaded its files.
    pub(super) led_at: Instant,
    /// When this process last was in no cluster.
    searched_at: Instant,
    /// Since when enough processes have been ready for a founding.
    founders_ready_since: Option<Instant>,
    /// Since when this process has been loading its files for the next founding, and the processes that it tells so.
    pub(super) loading: Option<(Instant, BTreeSet<NodeId>)>,
}

impl MajorityWatch {
    pub(super) fn new(now: Instant) -> Self {
        Self { standings: Arc::default(), led_at: now, searched_at: now, founders_ready_since: None, loading: None }
    }
}

impl ControlCore {
    /// This process's standing; `None` if no node needs it.
    pub(super) fn standing(&self, now: Instant) -> Option<Standing> {
        let activity = match &self.phase {
            Phase::Bootstrapping(_) => Activity::Searching,
            Phase::Member(member) if member.raft().leader().is_some() => Activity::Led,
            Phase::Member(_) => Activity::Leaderless,
            Phase::Ended => {
                let (since, _) = self.majority.loading.as_ref()?;
                (now.since(*since) < LOADING_AWAITED_FOR).then_some(Activity::Loading)?
            }
        };
        let is_needed = self.has_journal() || self.promise().electorate.is_in_force();
        (is_needed && self.options.speaks >= Level::FIFTH).then(|| Standing {
            promise: self.journals.disk.promise,
            loaded: self.keeper.loaded_run(),
            allows_majority: self.has_journal() && !self.options.restarts_need_all,
            activity,
        })
    }

    /// The promise of this node's cluster.
    pub(super) fn promise(&self) -> Promise {
        self.state().map(|state| state.promise()).unwrap_or_default()
    }

    /// Notes this process's own standing, and has it told at once if it has changed.
    pub(super) fn advance_majority(&mut self, now: Instant) {
        match self.member().map(|member| member.raft().leader()) {
            Some(Some(_)) => self.majority.led_at = now,
            Some(None) => {}
            None => self.majority.searched_at = now,
        }
        let Some(standing) = self.standing(now) else { return };
        self.majority.founders_ready_since = self.founders_ready_since(now, standing);
        let (standings, me) = (&mut self.majority.standings, self.me);
        if standings.of(me) != Some(standing) {
            self.tells_levels_at = now;
            Arc::make_mut(standings).note(now, me, standing);
        }
    }

    /// Since when enough processes without a leader, some of them restarted, have been ready to found a cluster.
    fn founders_ready_since(&self, now: Instant, own: Standing) -> Option<Instant> {
        if own.activity == Activity::Led || !self.is_founding_near(now) || self.hears_led_member(now) {
            return None;
        }
        let is_any = |activity: Activity| self.unled(now).any(|(_, standing)| standing.activity == activity);
        if is_any(Activity::Loading) {
            Some(now)
        } else if is_any(Activity::Searching) {
            self.majority.founders_ready_since.or(Some(now))
        } else {
            None
        }
    }

    /// Whether the processes without a leader are enough for a founding: all nodes, or a majority with promises.
    pub(super) fn is_founding_near(&self, now: Instant) -> bool {
        Holders::among(self.unled(now)).are_majority() || self.unled(now).count() == self.options.slots
    }

    /// Whether the nodes are about to resume from their journals, so that an operator has nothing to do.
    pub(super) fn is_resuming(&self, now: Instant) -> bool {
        self.majority.founders_ready_since.is_some_and(|since| now.since(since) < RESUMES_WITHIN)
    }

    pub(super) fn on_standing(&mut self, now: Instant, from: NodeId, standing: Standing) {
        Arc::make_mut(&mut self.majority.standings).note(now, from, standing);
    }

    pub(super) fn on_hearing(&mut self, now: Instant, from: NodeId, hearing: Hearing) {
        Arc::make_mut(&mut self.majority.standings).links.note(now, from.slot, hearing);
    }

    /// Notes a member of another cluster that this process hears. If it hears nothing itself, only its calls show that it lives.
    pub(super) fn note_other_member(&mut self, now: Instant, from: NodeId) {
        Arc::make_mut(&mut self.majority.standings).links.note_survivor(now, from.slot);
    }

    /// Which processes this one hears.
    fn hearing(&self, now: Instant) -> Hearing {
        let standings = &self.majority.standings;
        let heard = standings.recent(now).map(|(node, _)| node).chain(self.keeper.announcers(now));
        let is_stranded = self.view.leader.is_none() && self.view.registered(self.me.slot) == Some(self.me);
        let is_survivor = is_stranded || self.majority.loading.is_some() || self.revivals.in_memory().next().is_some();
        let own: SlotSet = is_survivor.then_some(self.me.slot).into_iter().collect();
        Hearing {
            hears: heard.map(|node| node.slot).collect(),
            survivors: standings.links.heard_survivors(now).union(own),
        }
    }

    /// Whether some process has said lately that it knows a leader.
    pub(super) fn hears_led_member(&self, now: Instant) -> bool {
        self.majority
            .standings
            .recent(now)
            .any(|(node, standing)| node.slot != self.me.slot && standing.activity == Activity::Led)
    }

    /// Tells `node` this process's standing, if it can understand that.
    pub(super) fn tell_standing(&mut self, now: Instant, cluster: ClusterId, node: NodeId) {
        // A process that loads hears nothing, so it may not know the release of `node`. But a promise shows that all are new.
        let is_understood = |standing: &Standing| {
            self.releases.of(node).newest >= Level::FIFTH
                || standing.activity == Activity::Loading && standing.is_holder()
        };
        if let Some(standing) = self.standing(now).filter(is_understood) {
            self.pulses.push(cluster, node, PulseMessage::Standing(standing));
            if self.options.speaks.min(self.releases.of(node).newest) >= Level::SIXTH {
                self.pulses.push(cluster, node, PulseMessage::Hearing(self.hearing(now)));
            }
        }
    }

    /// Notes that this member leaves its cluster to load its files again, so that the other founders wait for it.
    pub(super) fn begin_loading(&mut self, now: Instant) {
        if self.has_journal() && self.departure.is_none() {
            let others = self.majority.standings.recent(now).map(|(node, _)| node);
            self.majority.loading = Some((now, others.chain(self.keeper.announcers(now)).collect()));
        }
    }

    /// This process, and the others that were heard lately and know no leader.
    pub(super) fn unled(&self, now: Instant) -> impl Iterator<Item = (NodeId, Standing)> + Clone {
        let others = self.majority.standings.recent(now).filter(|(node, _)| node.slot != self.me.slot);
        let own = self.standing(now).map(|standing| (self.me, standing));
        others.chain(own).filter(|(_, standing)| standing.activity != Activity::Led)
    }

    /// Whether this process has been without a leader for so long that silent nodes count as absent. By then every lease
    /// that has depended on this slot has ended, too.
    pub(super) fn has_awaited_absent(&self, now: Instant) -> bool {
        now.since(self.majority.led_at) >= ABSENT_AWAITED_FOR.max(2 * longest_lease(&self.options.timing))
    }

    /// Tells the bootstrap which of the processes that it hears hold promises.
    pub(super) fn inform_bootstrap(&mut self, now: Instant) {
        let Phase::Bootstrapping(bootstrap) = &self.phase else { return };
        let is_heard =
            |(node, _): &(NodeId, Standing)| *node == self.me || bootstrap.heard(now, node.slot) == Some(*node);
        let holders = Holders::among(self.unled(now).filter(is_heard));
        let is_loading = |(node, standing): (NodeId, Standing)| {
            standing.activity == Activity::Loading && bootstrap.heard(now, node.slot).is_none_or(|heard| heard == node)
        };
        let awaits_survivor = forbids(Rule::FoundersAwaitSurvivors, self.unled(now).any(is_loading));
        let may_leave_out = self.has_awaited_absent(now) && !awaits_survivor;
        // A process sends its standing only to those that it hears.
        let heard: SlotSet = self.unled(now).filter(is_heard).map(|(node, _)| node.slot).collect();
        let suffices = |group: SlotSet| {
            group.contains(self.me.slot) && holders.electorate.is_majority(holders.slots.intersection(group))
        };
        let links = &self.majority.standings.links;
        let group = links.best_group(
            now,
            heard.intersection(holders.electorate.slots()),
            self.hearing(now).survivors,
            suffices,
        );
        let group = group.filter(|_| is_enforced(Rule::FoundersHearEachOther) && !self.hears_led_member(now));
        if let Phase::Bootstrapping(bootstrap) = &mut self.phase {
            bootstrap.note_holders(holders, group, may_leave_out);
        }
    }

    /// Whether `member` should leave its cluster, because that has lost its majority and another cluster can take its place.
    pub(super) fn should_give_up_cluster(&self, now: Instant, member: &Member) -> bool {
        let is_due = self.has_awaited_absent(now) && now.since(self.majority.searched_at) >= MEMBER_STAYS_FOR;
        if !forbids(Rule::SurvivorsJoinJournals, is_due) {
            return false;
        }
        let voters = member.raft().membership();
        let restarted = self.keeper.announcements(now).map(|(slot, _)| slot).collect();
        let silent = member.silent_voters(now, ABSENT_AWAITED_FOR).difference(restarted);
        let is_alive = |voter: NodeId| {
            let campaigns =
                |(node, standing): (NodeId, Standing)| node == voter && standing.activity == Activity::Leaderless;
            self.unled(now).any(campaigns)
        };
        let links = &self.majority.standings.links;
        let may_win = |candidate: &NodeId| {
            let is_linked = |voter: NodeId| {
                requires(Rule::FoundersHearEachOther, links.are_linked(now, candidate.slot, voter.slot))
            };
            is_alive(*candidate) && voters.is_quorum(|voter| is_alive(voter) && is_linked(voter))
        };
        if voters.all_voters().iter().any(may_win) {
            return false;
        }
        let ancestors = member.state().origin().map_or(&[][..], |origin| &origin.ancestors);
        let is_successor = |(_, announcement)| match announcement {
            Announcement::Member { cluster, .. } => {
                member.state().promise().electorate.is_in_force()
                    && cluster != member.cluster()
                    && !ancestors.contains(&cluster)
            }
            // An operator has told a restarted node that the silent voters are gone.
            Announcement::Blank { without } | Announcement::Accepted { without, .. } => {
                self.has_journal() && !silent.is_empty() && silent.is_subset(without) && !without.contains(self.me.slot)
            }
        };
        let holders = Holders::among(self.unled(now));
        let present = self.unled(now).map(|(node, _)| node.slot).collect();
        holders.are_majority()
            || holders.electorate.is_half_with_all_present(holders.slots, present)
            || self.keeper.announcements(now).any(is_successor)
    }

    /// Whether a majority may go on without the other nodes. In a cluster with a leader that needs the promise on most disks.
    pub(super) fn does_majority_suffice(&self, now: Instant) -> bool {
        let Some(member) = self.member().filter(|member| member.state().settings().is_some()) else {
            return !Holders::among(self.unled(now)).electorate.to.is_empty();
        };
        let is_holder = |voter: &&NodeId| self.majority.standings.of(**voter).is_some_and(|it| it.is_holder());
        let holders = member.raft().membership().voters.iter().filter(is_holder).map(|voter| voter.slot);
        let electorate = member.state().promise().electorate;
        electorate.is_majority(if self.view.leader.is_some() { holders.collect() } else { electorate.slots() })
    }

    /// The slots whose journals are behind, as far as this node knows.
    pub(super) fn late_journals(&self, now: Instant) -> SlotSet {
        let lacks_promise = |node: NodeId| self.majority.standings.of(node).is_some_and(|it| it.promise.is_none());
        let others = self.view.up.without(self.me.slot).iter().filter(|_| self.promise().electorate.is_in_force());
        others
            .filter(|slot| self.view.registered(*slot).is_some_and(lacks_promise) || self.is_disk_silent(now, *slot))
            .collect()
    }
}
