//! Succession: what a process does if it hears another cluster than that of its data.
//!
//! An operator may force a cluster, or a generation, although the nodes that were left out still run theirs. So a process with
//! a journal gives up its data only for a [successor](Pedigree::is_successor_of). Any other cluster is a *rival*. Generations of
//! one cluster, and shutdown snapshots, are compared by their [`SideClaims`].
//!
//! | the process | and a rival |
//! |---|---|
//! | has loaded its files | doesn't join it, and founds no cluster while the rival has a leader |
//! | is a member | stays in its own cluster, with a leader or without |
//! | has restarted without files | isn't let in by the forced side, which would otherwise take one node after the other |
//!
//! An operator ends this by telling the nodes of one side to *give way*. Each sets its files aside, and looks for
//! another cluster as an empty process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jumpgate_types::api::{AdminReport, RivalCluster};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{ClusterId, Feature, Generation, Instant, NodeId, Slot, SlotSet};

use super::action::{Action, Event};
use super::facts::Facts;
use super::founding::{Announcement, Claim, Pedigree, SideClaim, SideClaims};
use crate::control::{Force, Promise};

/// A process counts for so long after it was last heard. Members of different clusters call each other every second.
const HEARD_FOR: Duration = Duration::from_secs(3);
/// Operators are told of a rival only after this time. A leader that was paused needs a moment to notice its end.
const TOLD_AFTER: Duration = Duration::from_secs(1);
/// How often the process looks for rivals.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// What a process knows about the data of the processes outside of its cluster.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// The pedigree of the loaded journal, until the process knows a founded cluster.
    pub(super) loaded: Option<Pedigree>,
    /// The same about the loaded files, with or without a journal.
    pub(super) loaded_side: Option<SideClaim>,
    /// The later generations that this process has heard while its own was serving.
    refused: BTreeSet<Generation>,
    /// Whether this process has a rival, and is on the side that an operator has forced.
    is_forced: bool,
    strangers: BTreeMap<Slot, Stranger>,
    looks_at: Instant,
    /// Since when this process has heard a rival.
    rival_since: Option<Instant>,
    /// What operators are told: all clusters, this process's own first. Empty without a rival.
    rivals: Vec<RivalCluster>,
    /// The side that an operator has told this process to give up, until it is in another one.
    given_up: Option<(ClusterId, Generation)>,
}

/// The last process that was heard from outside in one slot.
#[derive(Debug)]
struct Stranger {
    node: NodeId,
    /// The cluster in its last announcement.
    member_of: ClusterId,
    /// The generation in that announcement.
    generation: Generation,
    claim: Option<Claim>,
    claimed_at: Instant,
    side: Option<(SideClaim, Instant)>,
    first_heard_at: Instant,
    heard_at: Instant,
}

impl Succession {
    // ---- inputs ------------------------------------------------------------------------------------------------

    pub(super) fn handle_announcement(&mut self, now: Instant, from: NodeId, announcement: Announcement) {
        let stranger = self.hear(now, from);
        (stranger.member_of, stranger.generation) = match announcement {
            Announcement::Member { cluster, generation } => (cluster, generation),
            Announcement::Blank { .. } | Announcement::Accepted { .. } => (ClusterId::NONE, Generation::ZERO),
        };
    }

    pub(super) fn handle_claim(&mut self, now: Instant, from: NodeId, claim: Claim) {
        let stranger = self.hear(now, from);
        (stranger.claim, stranger.claimed_at) = (Some(claim), now);
    }

    pub(super) fn handle_side_claim(&mut self, now: Instant, from: NodeId, claim: SideClaim) {
        self.hear(now, from).side = Some((claim, now));
    }

    fn hear(&mut self, now: Instant, node: NodeId) -> &mut Stranger {
        let new = || Stranger {
            node,
            member_of: ClusterId::NONE,
            generation: Generation::ZERO,
            claim: None,
            claimed_at: now,
            side: None,
            first_heard_at: now,
            heard_at: now,
        };
        let stranger = self.strangers.entry(node.slot).or_insert_with(new);
        if stranger.node != node || now.since(stranger.heard_at) >= HEARD_FOR {
            *stranger = new();
        }
        stranger.heard_at = now;
        stranger
    }

    /// Notes that this process is in a founded cluster, which has judged the loaded files.
    pub(super) fn handle_founded(&mut self) {
        if self.loaded.is_some() || self.loaded_side.is_some() {
            self.forget_files();
            // `rivals` still describes the clusters from before the founding. With that list, `recover --keep` would tell
            // this node to leave the cluster that it has just founded.
            self.rivals.clear();
        }
        self.given_up = None;
    }

    /// Notes that this process leaves its cluster for good, or gives up its files.
    pub(super) fn give_way(&mut self, facts: &Facts<'_>) {
        self.given_up = Side::of(self.claim(facts).data.as_ref(), self.side_claim(facts).as_ref()).map(|own| own.id);
        self.forget_files();
        self.refused.clear();
        self.rivals.clear();
    }

    pub(super) fn forget_files(&mut self) {
        self.loaded = None;
        self.loaded_side = None;
    }

    /// Follows the rivals, and logs when they change.
    pub(super) fn advance(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        if facts.now < self.looks_at {
            return;
        }
        self.looks_at = facts.now + LOOK_EVERY;
        self.forget_old_leaders(facts.now);
        let mut rivals = self.list_rivals(facts);
        self.is_forced = rivals.first().is_some_and(|own| own.is_forced);
        if rivals.is_empty() {
            self.rival_since = None;
        } else if facts.now.since(*self.rival_since.get_or_insert(facts.now)) < TOLD_AFTER {
            rivals.clear();
        }
        if rivals != self.rivals && !rivals.is_empty() {
            out.push(Action::Log(Event::Rivals(RivalCluster::describe_all(&rivals))));
        }
        self.rivals = rivals;
    }

    /// Claims are answers. A process that hears nothing still announces itself, but can't say that it has lost its leader.
    fn forget_old_leaders(&mut self, now: Instant) {
        for Stranger { claim, claimed_at, side, .. } in self.strangers.values_mut() {
            side.take_if(|(_, told_at)| now.since(*told_at) >= HEARD_FOR);
            if let Some(claim) = claim
                && forbids(Rule::ClaimedLeadersExpire, now.since(*claimed_at) >= HEARD_FOR)
            {
                claim.has_leader = false;
            }
        }
    }

    // ---- decisions ---------------------------------------------------------------------------------------------

    /// Whether this process may give up its files, or leave its cluster, to join `node` in this `generation` of `cluster`.
    pub(super) fn may_join(&self, facts: &Facts<'_>, node: NodeId, cluster: ClusterId, generation: Generation) -> bool {
        if forbids(Rule::GivenUpClustersAreShunned, self.given_up == Some((cluster, generation)))
            || forbids(Rule::FilesKeepTheirSide, self.may_be_rival(facts, node, cluster, generation))
        {
            return false;
        }
        let Some(own) = self.guarded_data(facts).filter(|own| own.cluster != cluster) else { return true };
        match self.claim_of(node, cluster) {
            // A founding that is under way looks at this process's data, too.
            Some(claim) => claim.founded().is_none_or(|other| own.yields_to(other)),
            // Its claim will come, unless its release is too old for that. Then so is its level.
            None => !own.level.max(facts.releases.of(node).cluster).has(Feature::Succession),
        }
    }

    /// Whether this member may follow `node` into a later `generation` of its cluster. A survivor that `is_called` there keeps
    /// its data. Any other member loses it, so it `has_waited` for its own leader first.
    pub(super) fn may_follow(
        &mut self,
        facts: &Facts<'_>,
        node: NodeId,
        generation: Generation,
        is_called: bool,
        has_waited: bool,
    ) -> bool {
        let (Some(member), Some(own)) = (facts.member(), self.side_claim(facts)) else { return true };
        let has_leader = member.raft.leader().is_some();
        if !is_enforced(Rule::LedMembersKeepTheirGeneration) {
            return has_leader || is_called || has_waited;
        }
        if has_leader {
            // A process that was paused still names its old leader. Only a lease shows that the majority lives.
            if forbids(Rule::RefusedGenerationsStayRefused, facts.now < member.lease_until) {
                self.refused.insert(generation);
            }
            return false;
        }
        if is_called {
            generation.number() > own.generation.number() && !self.refused.contains(&generation)
        } else {
            has_waited && !self.may_be_rival(facts, node, member.cluster, generation)
        }
    }

    /// Whether the data of this process may be a rival of this `generation` of `cluster`, of which `node` is a member.
    fn may_be_rival(&self, facts: &Facts<'_>, node: NodeId, cluster: ClusterId, generation: Generation) -> bool {
        let Some(own) = self.side_claim(facts) else { return false };
        let sides = self.sides(facts);
        if cluster == own.cluster {
            // A later generation never returns to an earlier one, even if that has no leader just now.
            return generation < own.generation
                || sides.are_rivals(&own, &SideClaim::assumed(node, cluster, generation));
        }
        if !own.is_snapshot {
            return false;
        } else if facts.releases.said_by(node).is_none() {
            // `node` may let this process in before it announces its own release. Only a node of 0.1.0 never announces one.
            return self.stranger(node).is_none_or(|stranger| facts.now.since(stranger.first_heard_at) < HEARD_FOR);
        } else if !facts.releases.of(node).newest.has(Feature::SideClaims) {
            return false;
        }
        match sides.0.get(&node.slot).filter(|other| other.cluster == cluster) {
            Some(other) => !other.has_leader || sides.are_rivals(&own, other),
            // Its claim will come, unless it is a founding that is under way. That looks at this process's snapshot, too.
            None => self.claim_of(node, cluster).is_none_or(|claim| claim.founded().is_some()),
        }
    }

    /// Whether this process has joined a founding too late to report its files, and the result is a rival.
    pub(super) fn has_joined_rival(&self, facts: &Facts<'_>) -> bool {
        let (Some(loaded), Some(member)) = (&self.loaded, facts.member()) else { return false };
        member.state.node(facts.me().slot).node != Some(facts.me())
            && member.pedigree().is_some_and(|joined| !loaded.yields_to(&joined))
    }

    /// Whether a rival has a leader, so that another cluster beside it would serve the same clients.
    pub(super) fn hears_running_rival(&self, facts: &Facts<'_>) -> bool {
        let sides = self.sides(facts);
        let is_running_rival =
            |own: &SideClaim| sides.0.values().any(|other| other.has_leader && sides.are_rivals(own, other));
        if sides.0.get(&facts.me().slot).is_some_and(is_running_rival) {
            return true;
        }
        let Some(own) = self.guarded_data(facts) else { return false };
        self.claims(facts).any(|(_, claim)| claim.running().is_some_and(|other| !own.yields_to(other)))
    }

    /// Whether `node`, which is in no cluster, has no data and may have restarted on the side of a rival that wasn't forced.
    pub(super) fn may_belong_to_rival(&self, node: NodeId) -> bool {
        let has_data = |stranger: &Stranger| {
            stranger.side.is_some() || stranger.claim.as_ref().is_some_and(|claim| claim.data.is_some())
        };
        self.is_forced && !self.stranger(node).is_some_and(has_data)
    }

    /// Whether `node`, which is in no cluster, has files that it won't give up for this member's cluster.
    pub(super) fn is_refused_by(&self, facts: &Facts<'_>, node: NodeId) -> bool {
        let (Some(member), Some(stranger)) = (facts.member(), self.stranger(node)) else { return false };
        if let (Some(own), Some((theirs, _))) = (member.side_claim(), &stranger.side)
            && forbids(Rule::FilesKeepTheirSide, self.sides(facts).are_rivals(&own, theirs))
        {
            return true;
        }
        let Some(theirs) = stranger.claim.as_ref().and_then(|claim| claim.data.as_ref()) else { return false };
        member.pedigree().is_some_and(|own| !theirs.yields_to(&own))
    }

    /// Whether `node` needs this process's claim: it is in another cluster, or has loaded the `files` of another one.
    /// Beside a rival every process needs it, to name the nodes of each side.
    pub(super) fn is_claim_needed(&self, facts: &Facts<'_>, node: NodeId, files: Option<ClusterId>) -> bool {
        let own = facts.member().map(|member| member.cluster).or(self.loaded.as_ref().map(|loaded| loaded.cluster));
        let is_other = |cluster: ClusterId| cluster != ClusterId::NONE && Some(cluster) != own;
        let is_elsewhere = self.stranger(node).is_some_and(|stranger| {
            is_other(stranger.member_of) || stranger.claim.as_ref().is_some_and(|claim| is_other(claim.member_of))
        });
        is_elsewhere || files.is_some_and(is_other) || self.rival_since.is_some()
    }

    /// What this process tells others.
    pub(super) fn claim(&self, facts: &Facts<'_>) -> Claim {
        let member = facts.member();
        Claim {
            member_of: member.map_or(ClusterId::NONE, |member| member.cluster),
            has_leader: member.is_some_and(|member| member.raft.leader().is_some()),
            data: member.and_then(|member| member.pedigree()).or_else(|| self.loaded.clone()),
        }
    }

    /// What this process tells others about the cluster and generation of its data; `None` without data.
    pub(super) fn side_claim(&self, facts: &Facts<'_>) -> Option<SideClaim> {
        if !facts.options.speaks.has(Feature::SideClaims) {
            return None;
        }
        let mut claim = facts.member().and_then(|member| member.side_claim()).or_else(|| self.loaded_side.clone())?;
        claim.dropped.extend(self.refused.iter().filter(|refused| **refused > claim.generation));
        Some(claim)
    }

    /// The side of this process, and those of the strangers.
    fn sides(&self, facts: &Facts<'_>) -> SideClaims {
        let others = self.recent(facts).filter_map(|stranger| Some((stranger.node.slot, stranger.side_claim(facts)?)));
        SideClaims(others.chain(self.side_claim(facts).map(|own| (facts.me().slot, own))).collect())
    }

    fn guarded_data(&self, facts: &Facts<'_>) -> Option<Pedigree> {
        if facts.has_journal() && facts.options.speaks.has(Feature::Succession) { self.claim(facts).data } else { None }
    }

    /// What `node` has claimed as a member of `cluster`.
    fn claim_of(&self, node: NodeId, cluster: ClusterId) -> Option<&Claim> {
        self.stranger(node)?.claim.as_ref().filter(|claim| claim.member_of == cluster)
    }

    fn stranger(&self, node: NodeId) -> Option<&Stranger> {
        self.strangers.get(&node.slot).filter(|stranger| stranger.node == node)
    }

    /// The claims of the processes that were heard lately, and aren't nodes of this process's cluster.
    fn claims<'a>(&'a self, facts: &'a Facts<'_>) -> impl Iterator<Item = (Slot, &'a Claim)> {
        self.recent(facts).filter_map(|stranger| Some((stranger.node.slot, stranger.claim.as_ref()?)))
    }

    fn recent<'a>(&'a self, facts: &'a Facts<'_>) -> impl Iterator<Item = &'a Stranger> {
        let is_recent = |stranger: &&Stranger| facts.now.since(stranger.heard_at) < HEARD_FOR;
        // A node that has left for a generation of its own is still registered here, as down.
        let is_outside = |stranger: &&Stranger| {
            let has_left = stranger.member_of == facts.view.cluster && stranger.generation != facts.view.generation;
            !facts.view.is_registered(stranger.node) || has_left && !facts.view.is_up(stranger.node)
        };
        self.strangers.values().filter(is_recent).filter(is_outside)
    }

    // ---- operators ---------------------------------------------------------------------------------------------

    /// All clusters that claim these nodes, this process's own first. Empty if it has no rival.
    pub(super) fn rivals(&self) -> &[RivalCluster] {
        &self.rivals
    }

    fn list_rivals(&self, facts: &Facts<'_>) -> Vec<RivalCluster> {
        if !facts.options.speaks.has(Feature::Succession) || self.recent(facts).next().is_none() {
            return Vec::new();
        }
        let own = self.claim(facts);
        let claimed = self.sides(facts);
        let own_side = claimed.0.get(&facts.me().slot);
        let Some(first) = Side::of(own.data.as_ref(), own_side) else { return Vec::new() };
        let slots = facts.view.up.with(facts.me().slot);
        let mut sides = vec![Side { slots, has_leader: own.running().is_some(), ..first }];
        let mut taken = SlotSet::EMPTY;
        for stranger in self.recent(facts) {
            let claim = stranger.claim.clone().or_else(|| assumed_claim(facts, &own, stranger));
            let side_claim = claimed.0.get(&stranger.node.slot);
            let Some(side) = Side::of(claim.as_ref().and_then(|claim| claim.data.as_ref()), side_claim) else {
                continue;
            };
            let mut nth = 0;
            if claim.as_ref().is_some_and(|claim| are_rivals(&own, claim))
                || own_side.zip(side_claim).is_some_and(|(own, other)| claimed.are_rivals(own, other))
            {
                nth = sides.iter().position(|known| known.id == side.id).unwrap_or(sides.len());
                if nth == sides.len() {
                    sides.push(side);
                }
                sides[nth].has_leader |= claim.as_ref().is_some_and(|claim| claim.running().is_some())
                    || side_claim.is_some_and(|claim| claim.has_leader);
                taken.insert(stranger.node.slot);
            }
            sides[nth].slots.insert(stranger.node.slot);
        }
        if taken.is_empty() {
            return Vec::new();
        }
        // Without a leader, the log still names the ended processes of these slots as up.
        sides[0].slots = sides[0].slots.difference(taken);
        sides.iter().map(|side| side.status(facts, &sides)).collect()
    }

    /// The plan for an operator who names this process among the nodes `without` whose data is to go on. `None` if no
    /// rival would stay, or if the first leader of this process has the files of all rivals and so decides itself.
    pub(super) fn plan_giving_way(&self, facts: &Facts<'_>, without: &[String]) -> Option<AdminReport> {
        let (own, rivals) = self.rivals.split_first()?;
        let stays = rivals.iter().find(|rival| rival.nodes.iter().any(|node| !without.contains(node)))?;
        let is_named = without.iter().any(|name| name == facts.options.name(facts.me().slot));
        let is_fellow_founder = |(slot, claim): (Slot, &Claim)| {
            let is_staying = stays.nodes.iter().any(|name| name == facts.options.name(slot));
            is_staying && claim.member_of != ClusterId::NONE && claim.member_of == facts.view.cluster
        };
        let has_first_leader = !facts.view.is_founded() && self.claims(facts).any(is_fellow_founder);
        if !is_named || facts.is_stopping || has_first_leader {
            return None;
        }
        let names = without.join(", ");
        let fate = if facts.has_journal() {
            format!("the journal files of {names} are set aside")
        } else if self.loaded_side.is_some() {
            format!("the shutdown snapshots of {names} are set aside")
        } else {
            format!("what {names} had in memory is lost for good. To save it, run `jumpgate export` there first")
        };
        let steps = vec![
            format!("the cluster {} stays", stays.describe()),
            format!("the cluster {} is given up, with all writes that only it has", own.describe()),
            fate,
            format!("the cluster that stays takes in {names}, empty"),
        ];
        Some(AdminReport { steps, recovered: None })
    }
}

/// Whether the data of two processes can't go on together without an operator.
fn are_rivals(one: &Claim, other: &Claim) -> bool {
    let (Some(data), Some(other_data)) = (&one.data, &other.data) else { return false };
    if data.cluster == other_data.cluster {
        false
    } else if one.running().is_some() {
        other.running().is_some() || !data.is_successor_of(other_data)
    } else if other.running().is_some() {
        !other_data.is_successor_of(data)
    } else {
        data.is_divided_by_force_from(other_data)
    }
}

/// What to assume of a member whose release makes no claims; `None` if it needn't be a rival of the process with the
/// claim `own`.
fn assumed_claim(facts: &Facts<'_>, own: &Claim, stranger: &Stranger) -> Option<Claim> {
    let own_data = own.data.as_ref()?;
    let cluster = stranger.member_of;
    let is_known = cluster == own.member_of || own_data.ancestors.contains(&cluster);
    let may_follow_it = own.running().is_none() && !own_data.level.has(Feature::Succession);
    let will_claim = facts.releases.of(stranger.node).newest.has(Feature::Succession);
    if cluster == ClusterId::NONE || is_known || may_follow_it || will_claim {
        return None;
    }
    Some(Claim { member_of: cluster, has_leader: true, data: Some(Pedigree { cluster, ..Pedigree::default() }) })
}

impl Stranger {
    /// What it has said about its side. A member whose release makes no such claim shows its generation by its announcements.
    fn side_claim(&self, facts: &Facts<'_>) -> Option<SideClaim> {
        if let Some((claim, _)) = &self.side {
            return Some(claim.clone());
        }
        let will_claim = facts.releases.of(self.node).newest.has(Feature::SideClaims);
        let is_later = self.member_of == facts.view.cluster && self.generation > facts.view.generation;
        (is_later && !will_claim).then(|| SideClaim::assumed(self.node, self.member_of, self.generation))
    }
}

/// One generation of one cluster, and the slots with its data.
struct Side {
    id: (ClusterId, Generation),
    force: Option<Force>,
    /// See [`Pedigree::run`]; `None` if no journal or member has told it.
    run: Option<u64>,
    has_leader: bool,
    slots: SlotSet,
}

impl Side {
    /// The side of a process, without slots and without a leader; `None` if the process has no data.
    fn of(pedigree: Option<&Pedigree>, claim: Option<&SideClaim>) -> Option<Self> {
        let id = claim.map(SideClaim::side).or(pedigree.map(|pedigree| (pedigree.cluster, Generation::ZERO)))?;
        let (force, run) = (pedigree.and_then(|pedigree| pedigree.force), pedigree.map(|pedigree| pedigree.run));
        Some(Self { id, force, run, has_leader: false, slots: SlotSet::EMPTY })
    }

    /// Whether an operator has forced this side since it parted from `other`.
    fn is_forced_beside(&self, other: &Self) -> bool {
        let ((cluster, generation), (other_cluster, other_generation)) = (self.id, other.id);
        if cluster == other_cluster {
            return generation != other_generation && generation.number() >= other_generation.number();
        } else if self.force == other.force {
            return self.run.zip(other.run).is_some_and(|(run, theirs)| Promise::has_leapt(run, theirs));
        }
        self.force.is_some_and(|force| other.force.is_none_or(|theirs| theirs.earlier != Some(force.leader)))
    }

    fn status(&self, facts: &Facts<'_>, all: &[Self]) -> RivalCluster {
        let mut status = RivalCluster::default();
        status.cluster_id = self.id.0.to_string();
        status.generation = self.id.1.number();
        status.nodes = facts.names(self.slots);
        status.has_leader = self.has_leader;
        status.is_forced = all.iter().any(|other| self.is_forced_beside(other));
        status
    }
}
