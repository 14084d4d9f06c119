//! What a process waits for before it has a founded cluster with a leader, and how operators learn of it.

use std::time::Duration;

use jumpgate_types::api::{KeptStatus, RivalCluster, SetAsideStatus};
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Instant, NodeId, Slot, SlotSet};

use super::action::{Action, Event};
use super::facts::{Facts, MemberFacts, Phase};
use super::founding::{Announcement, Bootstrap, KeptEvent, WaitReason};
use super::majority::MajorityWatch;
use super::message::SetAside;
use super::peers::{ANNOUNCED_FOR, Announced, Peers};
use super::retention::FileRetention;
use super::succession::Succession;

/// How long a process waits to hear from configured nodes that weren't part of its files' cluster. If they run, they
/// take part in the founding.
const OUTSIDERS_AWAITED_FOR: Duration = Duration::from_millis(300);
/// How long a process with a file waits for other nodes before it logs the reason.
const WAIT_LOGGED_AFTER: Duration = Duration::from_secs(3);
/// For so long, silent nodes are taken to be starting, and an operator isn't told how to go on without them.
const START_AWAITED_FOR: Duration = Duration::from_secs(30);

/// How long a process has looked for a cluster with its files, and what it has logged about that.
#[derive(Debug, Default)]
pub(super) struct FoundingWait {
    since: Option<Instant>,
    /// Since when only nodes that weren't part of the files' cluster have been missing.
    outsiders_awaited_since: Option<Instant>,
    logged: Option<KeptEvent>,
}

/// All that shows what a process waits for.
pub(super) struct Situation<'a> {
    pub(super) facts: &'a Facts<'a>,
    pub(super) files: &'a FileRetention,
    pub(super) peers: &'a Peers,
    pub(super) majority: &'a MajorityWatch,
    pub(super) succession: &'a Succession,
}

impl FoundingWait {
    /// Stops waiting for nodes that weren't part of the files' cluster, and logs any other reason for waiting.
    pub(super) fn advance(&mut self, situation: &Situation<'_>, out: &mut Vec<Action>) {
        let now = situation.facts.now;
        let Some(bootstrap) = situation.facts.bootstrap() else {
            (self.since, self.outsiders_awaited_since) = (None, None);
            return;
        };
        out.push(situation.hold_founding());
        let waited = now.since(*self.since.get_or_insert(now));
        // Not waiting is safe even if the file is old and those nodes belong to a running cluster by now: the files
        // that are here are then no majority, so only an operator can found a cluster with them.
        if let Announcement::Blank { without } = bootstrap.announcement() {
            // The other nodes take this step for an operator's word. So it waits until they are all heard, and have told
            // whether a promise is in force.
            let unheard = bootstrap.silent(now).difference(without);
            let lacks_only_outsiders = !unheard.is_empty() && unheard.is_subset(situation.outsiders());
            self.outsiders_awaited_since = self.outsiders_awaited_since.or(Some(now)).filter(|_| lacks_only_outsiders);
            if bootstrap.electorate().is_none()
                && self.outsiders_awaited_since.is_some_and(|since| now.since(since) >= OUTSIDERS_AWAITED_FOR)
            {
                out.push(Action::FoundWithout(without.union(unheard)));
            }
        }
        if waited >= WAIT_LOGGED_AFTER
            && situation.succession.rivals().is_empty()
            && let Some(obstacle) = situation.obstacle(bootstrap)
            && self.logged.as_ref() != Some(&obstacle)
        {
            self.logged = Some(obstacle.clone());
            out.push(Action::Log(Event::Kept(obstacle)));
        }
    }
}

impl Situation<'_> {
    /// Holds the founding back while a rival runs, and for the nodes whose release can't continue with this process's
    /// file. As the leader, such a node would found an empty cluster.
    pub(super) fn hold_founding(&self) -> Action {
        if forbids(Rule::NoFoundingBesideRivals, self.succession.hears_running_rival(self.facts)) {
            return Action::HoldFoundingFor(self.facts.configured());
        }
        let is_too_old = |announced: &Announced| forbids(Rule::FoundersCanResume, self.is_too_old(announced.node));
        Action::HoldFoundingFor(self.peers.slots_where(self.facts.now, is_too_old))
    }

    fn is_too_old(&self, node: NodeId) -> bool {
        self.files.has_data() && self.facts.releases.of(node).newest < self.files.kept_report().level
    }

    /// The configured slots that didn't belong to the cluster of this process's files.
    pub(super) fn outsiders(&self) -> SlotSet {
        self.files.outsiders().intersection(self.facts.configured())
    }

    /// What the founding waits for, and the files that nodes have set aside. The first leader's reason, `of_leader`,
    /// goes before this process's own.
    pub(super) fn status(&self, of_leader: Option<WaitReason>, own_set_aside: SetAside) -> KeptStatus {
        let facts = self.facts;
        let reason = of_leader.or_else(|| self.own_reason());
        let awaited = reason.as_ref().map_or(SlotSet::EMPTY, WaitReason::awaited);
        let set_aside = |slot: Slot| {
            let SetAside { files, bytes, leave_no_room } =
                if slot == facts.me().slot { own_set_aside } else { self.peers.note(facts.now, slot)?.set_aside };
            let node = facts.options.name(slot).to_owned();
            (files > 0).then_some(SetAsideStatus { node, files, bytes, leave_no_room })
        };
        KeptStatus {
            waits_for: facts.names(awaited.intersection(facts.configured())),
            waiting: reason.map(|reason| reason.describe_with_foreign_files(self.files.foreign_files(), facts.options)),
            set_aside: facts.configured().iter().filter_map(set_aside).collect(),
        }
    }

    fn own_reason(&self) -> Option<WaitReason> {
        let rivals = self.succession.rivals();
        match &self.facts.phase {
            Phase::Bootstrapping(_) if !rivals.is_empty() => {
                Some(WaitReason::Told { slots: SlotSet::EMPTY, why: RivalCluster::describe_all(rivals) })
            }
            Phase::Bootstrapping(bootstrap) if self.files.has_data() => self.obstacle(bootstrap).map(WaitReason::Event),
            Phase::Bootstrapping(bootstrap) => self.unstarted_nodes(bootstrap),
            Phase::Member(member) => self.missing_voters(member).map(WaitReason::Event),
            Phase::Ended => None,
        }
    }

    /// Why this process, which has files and no cluster yet, can neither found nor join one.
    fn obstacle(&self, bootstrap: &Bootstrap) -> Option<KeptEvent> {
        if !self.files.has_data() {
            return None;
        }
        let Facts { now, releases, .. } = *self.facts;
        let lasting = self.peers.slots_where(now, |announced| now.since(announced.since) > ANNOUNCED_FOR);
        // Every release with journals tells its levels to each process that it hears.
        let has_not_answered =
            |announced: &Announced| self.facts.has_journal() && releases.said_by(announced.node).is_none();
        let unanswering = self.peers.slots_where(now, has_not_answered).intersection(lasting);
        // A process that has just taken a new incarnation has answered under its last one.
        let deaf = unanswering.difference(self.majority.standings.recent(now).map(|(node, _)| node.slot).collect());
        let members = self.peers.slots_where(now, Announced::is_member).intersection(lasting);
        let too_old = self.peers.slots_where(now, |announced| self.is_too_old(announced.node));
        let too_old = too_old.intersection(lasting).difference(unanswering);
        let needed = bootstrap.electorate().unwrap_or_else(|| self.facts.configured().difference(self.outsiders()));
        let absent = bootstrap.silent(now).intersection(needed);
        if !deaf.is_empty() {
            Some(KeptEvent::Deaf(deaf))
        } else if !members.is_empty() && !self.majority.is_resuming(now) {
            Some(KeptEvent::StillRunning(members))
        } else if !too_old.is_empty() {
            Some(KeptEvent::TooOld(too_old))
        } else if !absent.is_empty() && self.needs_silent_nodes() {
            Some(KeptEvent::Absent(absent))
        } else {
            None
        }
    }

    /// The silent nodes that a process without files or a cluster waits for.
    fn unstarted_nodes(&self, bootstrap: &Bootstrap) -> Option<WaitReason> {
        let slots = bootstrap.silent(self.facts.now);
        if slots.is_empty() || !self.needs_silent_nodes() {
            return None;
        }
        Some(WaitReason::Unstarted { slots, is_overdue: bootstrap.waited(self.facts.now) >= START_AWAITED_FOR })
    }

    /// Whether there is neither a cluster to join, nor a majority that is about to found one.
    fn needs_silent_nodes(&self) -> bool {
        self.peers.member_heard_since(self.facts.now).is_none() && !self.majority.is_resuming(self.facts.now)
    }

    /// The nodes that a member waits for, if it has had no leader for long.
    fn missing_voters(&self, member: &MemberFacts<'_>) -> Option<KeptEvent> {
        let Facts { now, options, ref view, .. } = *self.facts;
        if !options.keeps || self.majority.is_resuming(now) || view.degraded_from.is_none_or(|from| now < from) {
            return None;
        }
        let silent = member.liveness.silent_voters(now, ANNOUNCED_FOR);
        let event = if !view.is_founded() {
            KeptEvent::FoundersSilent(silent)
        } else if self.facts.has_journal() {
            KeptEvent::MajoritySilent(silent.difference(self.peers.heard(now)))
        } else {
            let has_other_file =
                |slot: &Slot| self.peers.loaded(now, *slot).is_some_and(|(cluster, _)| cluster != member.cluster);
            KeptEvent::FilesOutside(self.facts.configured().iter().filter(has_other_file).collect())
        };
        if event.awaited().is_empty() { None } else { Some(event) }
    }
}
