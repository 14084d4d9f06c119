//! Succession: what a process does if it hears another cluster than that of its data.
//!
//! An operator may force a cluster although the nodes that were left out still run theirs. So a process with a journal
//! gives up its data only for a [successor](Pedigree::is_successor_of). Any other cluster is a *rival*.
//!
//! | the process | and a rival |
//! |---|---|
//! | has loaded its files | doesn't join it, and founds no cluster while the rival has a leader |
//! | is a member | stays in its own cluster, with a leader or without |
//! | has no journal | may join it when it restarts, so operators are warned as soon as both clusters hear each other |
//!
//! An operator ends this by telling the nodes of one side to *give way*. Each sets its files aside, and looks for
//! another cluster as an empty process.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::api::{AdminReport, RivalCluster};
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{ClusterId, Feature, Instant, NodeId, Slot, SlotSet};

use super::action::{Action, Event};
use super::facts::Facts;
use super::founding::{Announcement, Claim, Pedigree};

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
    strangers: BTreeMap<Slot, Stranger>,
    looks_at: Instant,
    /// Since when this process has heard a rival.
    rival_since: Option<Instant>,
    /// What operators are told: all clusters, this process's own first. Empty without a rival.
    rivals: Vec<RivalCluster>,
    /// The cluster that an operator has told this process to give up, until it is in another one.
    given_up: Option<ClusterId>,
}

/// The last process that was heard from outside in one slot.
#[derive(Debug)]
struct Stranger {
    node: NodeId,
    /// The cluster in its last announcement.
    member_of: ClusterId,
    claim: Option<Claim>,
    claimed_at: Instant,
    heard_at: Instant,
}

impl Succession {
    // ---- inputs ------------------------------------------------------------------------------------------------

    pub(super) fn handle_announcement(&mut self, now: Instant, from: NodeId, announcement: Announcement) {
        self.hear(now, from).member_of = match announcement {
            Announcement::Member { cluster, .. } => cluster,
            Announcement::Blank { .. } | Announcement::Accepted { .. } => ClusterId::NONE,
        };
    }

    pub(super) fn handle_claim(&mut self, now: Instant, from: NodeId, claim: Claim) {
        let stranger = self.hear(now, from);
        (stranger.claim, stranger.claimed_at) = (Some(claim), now);
    }

    fn hear(&mut self, now: Instant, node: NodeId) -> &mut Stranger {
        let new = || Stranger { node, member_of: ClusterId::NONE, claim: None, claimed_at: now, heard_at: now };
        let stranger = self.strangers.entry(node.slot).or_insert_with(new);
        if stranger.node != node || now.since(stranger.heard_at) >= HEARD_FOR {
            *stranger = new();
        }
        stranger.heard_at = now;
        stranger
    }

    /// Notes that this process is in a founded cluster, which has judged the loaded files.
    pub(super) fn handle_founded(&mut self) {
        if self.loaded.take().is_some() {
            // `rivals` still describes the clusters from before the founding. With that list, `recover --keep` would tell
            // this node to leave the cluster that it has just founded.
            self.rivals.clear();
        }
        self.given_up = None;
    }

    /// Notes that this process leaves its cluster for good, or gives up its files.
    pub(super) fn give_way(&mut self, facts: &Facts<'_>) {
        self.given_up = self.claim(facts).data.map(|own| own.cluster);
        self.loaded = None;
        self.rivals.clear();
    }

    /// Follows the rivals, and logs when they change.
    pub(super) fn advance(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        if facts.now < self.looks_at {
            return;
        }
        self.looks_at = facts.now + LOOK_EVERY;
        self.forget_old_leaders(facts.now);
        let mut rivals = self.list_rivals(facts);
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
        for Stranger { claim, claimed_at, .. } in self.strangers.values_mut() {
            if let Some(claim) = claim
                && forbids(Rule::ClaimedLeadersExpire, now.since(*claimed_at) >= HEARD_FOR)
            {
                claim.has_leader = false;
            }
        }
    }

    // ---- decisions ---------------------------------------------------------------------------------------------

    /// Whether this process may give up its files, or leave its cluster, to join the `cluster` of `node`.
    pub(super) fn may_join(&self, facts: &Facts<'_>, node: NodeId, cluster: ClusterId) -> bool {
        if forbids(Rule::GivenUpClustersAreShunned, self.given_up == Some(cluster)) {
            return false;
        }
        let Some(own) = self.guarded_data(facts).filter(|own| own.cluster != cluster) else { return true };
        match self
            .stranger(node)
            .and_then(|stranger| stranger.claim.as_ref())
            .filter(|claim| claim.member_of == cluster)
        {
            // A founding that is under way looks at this process's data, too.
            Some(claim) => claim.founded().is_none_or(|other| own.yields_to(other)),
            // Its claim will come, unless its release is too old for that. Then so is its level.
            None => !own.level.max(facts.releases.of(node).cluster).has(Feature::Succession),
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
        let Some(own) = self.guarded_data(facts) else { return false };
        self.claims(facts).any(|(_, claim)| claim.running().is_some_and(|other| !own.yields_to(other)))
    }

    /// Whether `node`, which is in no cluster, has files that it won't give up for this member's cluster.
    pub(super) fn is_refused_by(&self, facts: &Facts<'_>, node: NodeId) -> bool {
        let Some(theirs) = self.stranger(node).and_then(|stranger| stranger.claim.as_ref()?.data.as_ref()) else {
            return false;
        };
        facts.member().and_then(|member| member.pedigree()).is_some_and(|own| !theirs.yields_to(&own))
    }

    /// Whether `node` needs this process's claim: it is in another cluster, or has loaded the `journal` of another one.
    /// Beside a rival every process needs it, to name the nodes of each side.
    pub(super) fn is_claim_needed(&self, facts: &Facts<'_>, node: NodeId, journal: Option<ClusterId>) -> bool {
        let own = facts.member().map(|member| member.cluster).or(self.loaded.as_ref().map(|loaded| loaded.cluster));
        let is_other = |cluster: ClusterId| cluster != ClusterId::NONE && Some(cluster) != own;
        let is_elsewhere = self.stranger(node).is_some_and(|stranger| {
            is_other(stranger.member_of) || stranger.claim.as_ref().is_some_and(|claim| is_other(claim.member_of))
        });
        is_elsewhere || journal.is_some_and(is_other) || self.rival_since.is_some()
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

    fn guarded_data(&self, facts: &Facts<'_>) -> Option<Pedigree> {
        if facts.has_journal() && facts.options.speaks.has(Feature::Succession) { self.claim(facts).data } else { None }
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
        self.strangers.values().filter(is_recent).filter(|stranger| !facts.view.is_registered(stranger.node))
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
        let Some(own_data) = &own.data else { return Vec::new() };
        let mut sides = vec![Side::new(own_data, &own)];
        sides[0].slots = facts.view.up.with(facts.me().slot);
        let mut taken = SlotSet::EMPTY;
        for stranger in self.recent(facts) {
            let Some(claim) = stranger.claim.clone().or_else(|| assumed_claim(facts, &own, stranger)) else { continue };
            let Some(data) = &claim.data else { continue };
            let mut nth = 0;
            if are_rivals(&own, &claim) {
                nth = sides.iter().position(|side| side.data.cluster == data.cluster).unwrap_or(sides.len());
                if nth == sides.len() {
                    sides.push(Side::new(data, &claim));
                }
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
        if !is_named || facts.is_stopping || self.claims(facts).any(is_fellow_founder) {
            return None;
        }
        let names = without.join(", ");
        let fate = if facts.has_journal() {
            format!("the journal files of {names} are set aside")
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

/// One cluster, and the slots with its data.
struct Side {
    data: Pedigree,
    has_leader: bool,
    slots: SlotSet,
}

impl Side {
    fn new(data: &Pedigree, claim: &Claim) -> Self {
        Self { data: data.clone(), has_leader: claim.running().is_some(), slots: SlotSet::EMPTY }
    }

    fn status(&self, facts: &Facts<'_>, all: &[Self]) -> RivalCluster {
        let mut status = RivalCluster::default();
        status.cluster_id = self.data.cluster.to_string();
        status.nodes = facts.names(self.slots);
        status.has_leader = self.has_leader;
        if let Some(force) = self.data.force {
            let lacks_it = |side: &Self| {
                side.data.force.is_none_or(|theirs| theirs != force && theirs.earlier != Some(force.leader))
            };
            status.is_forced = all.iter().any(lacks_it);
        }
        status
    }
}
