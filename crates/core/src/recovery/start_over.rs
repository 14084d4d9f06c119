//! When a member gives up its cluster, and takes its copies to the next founding.
//!
//! Restarted nodes have no votes in their old cluster, and found no new one while they hear a member. So after a
//! majority has ended, nothing moves until the survivors leave. A survivor leaves only if its cluster can't serve
//! again:
//!
//! | the cluster | and | function |
//! |---|---|---|
//! | has lost so many voters that it can't elect a leader | their files and the survivors are a majority | [`is_outnumbered_by_files`] |
//! | has had no leader for long, and no candidate can win | a successor exists, or can be founded | [`has_replacement`] |
//! | has a leader | the last copies of a partition are in kept files | `should_make_way_for_kept_files` |

use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{ClusterId, Instant, NodeId};

use super::facts::{Facts, MemberFacts};
use super::founding::{Activity, Announcement, Promises};
use super::majority::{ABSENT_AWAITED_FOR, MajorityWatch};
use super::peers::{Announced, Peers};
use super::retention::{FileRetention, any_process};
use super::succession::Succession;
use crate::raft::Membership;

/// How long survivors that may have every write try to go on without the restarted nodes, before they start over.
const OUTLASTING_AWAITED_FOR: Duration = Duration::from_secs(3);

/// Whether this process is a member that should leave its cluster.
pub(super) fn is_due(
    facts: &Facts<'_>,
    peers: &Peers,
    majority: &MajorityWatch,
    files: &FileRetention,
    succession: &Succession,
) -> bool {
    let Facts { now, .. } = *facts;
    let Some(member) = facts.member() else { return false };
    if member.raft.leader().is_some() {
        return member.liveness.should_make_way_for_kept_files(now, facts.options);
    }
    let cluster = LeaderlessCluster {
        id: member.cluster,
        ancestors: member.ancestors(),
        voters: member.raft.membership(),
        may_commit_without: &|nodes| member.raft.may_commit_without(nodes),
    };
    if facts.view.is_degraded && is_outnumbered_by_files(now, facts.me(), &cluster, peers, files) {
        return true;
    }
    is_enforced(Rule::SurvivorsJoinJournals)
        && majority.has_awaited_absent(now)
        && !majority.is_new_member(now)
        && !may_elect_leader(facts, member, majority)
        && has_replacement(facts, member, peers, majority, succession)
}

/// What a member knows about its cluster while that has no leader.
struct LeaderlessCluster<'a> {
    id: ClusterId,
    ancestors: &'a [ClusterId],
    voters: &'a Membership,
    /// Whether the cluster may have committed log entries without these nodes.
    may_commit_without: &'a dyn Fn(&[NodeId]) -> bool,
}

/// Whether so many voters have ended that the cluster can never have a leader again, while the files of ended voters
/// and the surviving voters together are a majority.
fn is_outnumbered_by_files(
    now: Instant,
    me: NodeId,
    cluster: &LeaderlessCluster<'_>,
    peers: &Peers,
    files: &FileRetention,
) -> bool {
    let has_ended = |voter: NodeId| {
        let is_successor =
            |other: &Announced| other.node.slot == voter.slot && other.node != voter && !other.is_member();
        voter.slot == me.slot && voter != me || peers.announced(now).any(is_successor)
    };
    let has_kept_file = |voter: NodeId| {
        peers.loaded(now, voter.slot) == Some((cluster.id, voter))
            || files.kept_report().offer().is_some_and(|offer| offer.life == voter)
    };
    let has_journal = |voter: NodeId| {
        let is_related = |id| id == cluster.id || cluster.ancestors.contains(&id);
        peers.loaded(now, voter.slot).is_some_and(|(id, life)| is_related(id) && life == any_process(voter.slot))
            || voter.slot == me.slot && files.journal_report().is_some()
    };
    let has_data =
        |voter| !has_ended(voter) || has_kept_file(voter) || forbids(Rule::SurvivorsJoinJournals, has_journal(voter));
    if cluster.voters.is_quorum(|voter| !has_ended(voter)) || !cluster.voters.is_quorum(has_data) {
        return false;
    }
    // Survivors that took part in every decision first try to go on without the restarted nodes.
    let survivors: Vec<NodeId> = cluster.voters.all_voters().into_iter().filter(|voter| !has_ended(*voter)).collect();
    let is_new = |other: &Announced| has_journal(other.node) && now.since(other.since) < OUTLASTING_AWAITED_FOR;
    (cluster.may_commit_without)(&survivors) || !peers.announced(now).any(is_new)
}

/// Whether some voter that campaigns is linked with a majority of voters that do, too.
fn may_elect_leader(facts: &Facts<'_>, member: &MemberFacts<'_>, majority: &MajorityWatch) -> bool {
    let voters = member.raft.membership();
    let campaigns = |voter: NodeId| {
        majority.unled(facts).any(|(node, standing)| node == voter && standing.activity == Activity::Leaderless)
    };
    let are_linked = |one: NodeId, other: NodeId| {
        requires(Rule::FoundersHearEachOther, majority.standings.links.are_linked(facts.now, one.slot, other.slot))
    };
    let may_win =
        |candidate| campaigns(candidate) && voters.is_quorum(|voter| campaigns(voter) && are_linked(candidate, voter));
    voters.all_voters().into_iter().any(may_win)
}

/// Whether the processes without a leader can found another cluster, or a successor exists, or an operator has ordered
/// one.
fn has_replacement(
    facts: &Facts<'_>,
    member: &MemberFacts<'_>,
    peers: &Peers,
    majority: &MajorityWatch,
    succession: &Succession,
) -> bool {
    let promises = Promises::among(majority.unled(facts));
    let present = majority.unled(facts).map(|(node, _)| node.slot).collect();
    if promises.are_majority() || promises.electorate.is_half_with_all_present(promises.slots, present) {
        return true;
    }
    let silent = member.liveness.silent_voters(facts.now, ABSENT_AWAITED_FOR).difference(peers.heard(facts.now));
    // Until the founding command, the log may lack the promise that lets the others go on without this node.
    let is_unfounded = facts.has_journal() && !facts.view.is_founded();
    let may_be_left_out =
        member.state.promise().electorate.is_in_force() || forbids(Rule::FoundersLeaveFailedFoundings, is_unfounded);
    peers.announced(facts.now).any(|announced| match announced.announcement {
        Announcement::Member { cluster, generation } => {
            may_be_left_out
                && cluster != member.cluster
                && !member.ancestors().contains(&cluster)
                && requires(
                    Rule::MembersYieldOnlyToSuccessors,
                    succession.may_join(facts, announced.node, cluster, generation),
                )
        }
        // An operator or its files have told a restarted node that the silent voters are gone.
        Announcement::Blank { without } | Announcement::Accepted { without, .. } => {
            facts.has_journal() && !silent.is_empty() && silent.is_subset(without) && !without.contains(facts.me().slot)
        }
    })
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Incarnation, Slot, SlotSet};

    use super::*;
    use crate::journal::tests::check;
    use crate::recovery::message::FolderNote;

    const ME: NodeId = NodeId::new(Slot(0), Incarnation(1));

    /// What has become of another voter.
    #[derive(Clone, Copy)]
    enum Voter {
        Silent,
        RestartedEmpty,
        /// Restarted with the kept file of this cluster.
        Kept(ClusterId),
        /// Restarted with a journal of this cluster.
        Journal(ClusterId),
    }

    #[test]
    fn a_survivor_starts_over_if_no_leader_is_possible_and_files_make_up_a_majority() {
        use Voter::{Journal, Kept, RestartedEmpty, Silent};
        const OWN: ClusterId = ClusterId(2);
        const ANCESTOR: ClusterId = ClusterId(1);
        const OTHER: ClusterId = ClusterId(9);
        // The other voters, how many milliseconds ago they restarted, and whether they could commit without the
        // survivors.
        #[rustfmt::skip]
        let cases: [(_, (&[Voter], _, _), _); _] = [
            ("silent voters may return", (&[Silent, Silent], 5000, true), "stays"),
            ("one silent voter may still make a majority", (&[Kept(OWN), Silent], 5000, true), "stays"),
            ("the others have no files", (&[RestartedEmpty, RestartedEmpty], 5000, true), "stays"),
            ("one kept file makes a majority", (&[Kept(OWN), RestartedEmpty], 0, true), "starts over"),
            ("a kept file of another cluster", (&[Kept(ANCESTOR), RestartedEmpty], 5000, true), "stays"),
            ("one journal makes a majority", (&[Journal(OWN), RestartedEmpty], 0, true), "starts over"),
            ("a journal of an ancestor", (&[Journal(ANCESTOR), RestartedEmpty], 5000, true), "starts over"),
            ("a journal of another lineage", (&[Journal(OTHER), RestartedEmpty], 5000, true), "stays"),
            ("a survivor with every decision first tries to go on alone", (&[Journal(OWN)], 2999, false), "stays"),
            ("that survivor gives up after three seconds", (&[Journal(OWN)], 3000, false), "starts over"),
            ("that survivor doesn't wait if the other has a kept file", (&[Kept(OWN)], 0, false), "starts over"),
        ];
        check(cases, |(others, restarted_ms, may_commit)| {
            let now = Instant::ZERO + Duration::from_secs(100);
            let mut peers = Peers::default();
            let mut voters = Membership::of_voters([ME].into());
            for (slot, other) in (1..).map(Slot).zip(others) {
                let ended = NodeId::new(slot, Incarnation(1));
                voters.voters.insert(ended);
                let loaded = match *other {
                    Silent => continue,
                    RestartedEmpty => None,
                    Kept(cluster) => Some((cluster, ended)),
                    Journal(cluster) => Some((cluster, any_process(slot))),
                };
                let node = NodeId::new(slot, Incarnation(2));
                let since = now - Duration::from_millis(restarted_ms);
                let announcement = Announcement::Blank { without: SlotSet::EMPTY };
                // Announcements every half second leave no break.
                for passed_ms in (0..restarted_ms).step_by(500).chain([restarted_ms]) {
                    peers.handle_announcement(since + Duration::from_millis(passed_ms), node, announcement);
                }
                peers.handle_note(now, node, FolderNote { loaded, ..FolderNote::default() });
            }
            let cluster = LeaderlessCluster {
                id: OWN,
                ancestors: &[ANCESTOR],
                voters: &voters,
                may_commit_without: &|_| may_commit,
            };
            let starts_over = is_outnumbered_by_files(now, ME, &cluster, &peers, &FileRetention::default());
            if starts_over { "starts over" } else { "stays" }.to_owned()
        });
    }
}
