//! [`Pedigree`]: where a cluster's data comes from, and so which other cluster may take its place.

use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, forbids, requires};
use jumpgate_types::base::{ClusterId, Feature, Level, SlotSet};

use crate::control::{ControlState, Force, Origin, Promise};
use crate::journal::Holdings;
use crate::raft::Membership;

/// What a process tells the processes outside of its cluster about its data.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Claim {
    /// The cluster that it is in; [`ClusterId::NONE`] if it is in none.
    pub member_of: ClusterId,
    /// Whether it knows a leader there.
    pub has_leader: bool,
    /// The pedigree of that cluster once it is founded. Until then, that of the process's journal, if it has loaded one.
    pub data: Option<Pedigree>,
}

impl Claim {
    /// The pedigree of the founded cluster that the process is in.
    pub(crate) fn founded(&self) -> Option<&Pedigree> {
        self.data.as_ref().filter(|pedigree| pedigree.cluster == self.member_of)
    }

    /// The pedigree of the founded cluster that the process is in, if that has a leader.
    pub(crate) fn running(&self) -> Option<&Pedigree> {
        if self.has_leader { self.founded() } else { None }
    }
}

/// The history of a cluster, as a member or its files know it. No time is part of it, because clocks can be wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Pedigree {
    /// The cluster.
    pub cluster: ClusterId,
    /// See [`Origin::ancestors`].
    pub ancestors: Vec<ClusterId>,
    /// Its level.
    pub level: Level,
    /// See [`Promise::run`].
    pub run: u64,
    /// Its last force.
    pub force: Option<Force>,
    /// The slots of its voters.
    pub voters: SlotSet,
}

impl Pedigree {
    pub(crate) fn of_cluster(cluster: ClusterId, state: &ControlState, members: &Membership) -> Self {
        Self {
            cluster,
            ancestors: state.origin().map(|origin| origin.ancestors.clone()).unwrap_or_default(),
            level: state.level(),
            run: state.promise().run,
            force: state.force(),
            voters: members.voters.iter().map(|voter| voter.slot).collect(),
        }
    }

    pub(crate) fn of_files(holdings: &Holdings, run: u64, force: Option<Force>) -> Self {
        let state = &holdings.state;
        Self {
            cluster: holdings.cluster(),
            ancestors: state.origin.ancestors.clone(),
            level: state.level,
            run,
            force,
            voters: state.offer.members.voters.iter().map(|voter| voter.slot).collect(),
        }
    }

    /// Whether a process with this data may give it up for the cluster `other`, without an operator.
    pub(crate) fn yields_to(&self, other: &Self) -> bool {
        let is_guarded = self.level.max(other.level).has(Feature::Succession);
        !is_guarded || other.cluster == self.cluster || other.is_successor_of(self)
    }

    /// Whether this cluster has taken the place of `earlier`, which can then never have served beside it.
    pub(crate) fn is_successor_of(&self, earlier: &Self) -> bool {
        let descends = self.ancestors.contains(&earlier.cluster);
        if self.force != earlier.force {
            // A majority of the voters has left the earlier cluster, so the operator was right that it is over.
            let ends_it = |force: Force| {
                let is_majority = 2 * force.founders.intersection(earlier.voters).len() > earlier.voters.len();
                force.earlier == earlier.force.map(|force| force.leader)
                    && requires(Rule::ForcesNeedMajority, is_majority)
            };
            return descends && self.force.is_some_and(ends_it);
        }
        if descends {
            return !forbids(Rule::LeapsShowUnrecordedForces, self.has_leap_to(earlier));
        }
        // A common ancestor may be forgotten if the list is full.
        let is_related = self.ancestors.len() >= Origin::ANCESTORS_MAX
            || self.ancestors.iter().any(|ancestor| earlier.ancestors.contains(ancestor));
        is_related && self.cluster != earlier.cluster && Promise::is_later_run(self.run, earlier.run)
    }

    /// Whether the run number of one cluster has leapt, and the other doesn't know. A recovery without a majority leaps, and
    /// records no force.
    fn has_leap_to(&self, other: &Self) -> bool {
        Promise::has_leapt(self.run, other.run) || Promise::has_leapt(other.run, self.run)
    }

    /// Whether a force or a recovery lies between the two clusters, and neither has taken the place of the other.
    pub(crate) fn is_divided_by_force_from(&self, other: &Self) -> bool {
        let is_recovered = self.has_leap_to(other) && self.level.min(other.level).has(Feature::Succession);
        self.cluster != other.cluster
            && (self.force != other.force || is_recovered)
            && !self.is_successor_of(other)
            && !other.is_successor_of(self)
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Incarnation, NodeId, Slot};

    use super::*;

    const LEAP: u64 = Promise::FORCED_LEAP;

    /// The force that the process `leader` has led, with so many `founders`, after the force `earlier`.
    fn force(leader: u128, founders: usize, earlier: Option<u128>) -> Option<Force> {
        let process = |number| NodeId::new(Slot(0), Incarnation(number));
        Some(Force { leader: process(leader), founders: SlotSet::first(founders), earlier: earlier.map(process) })
    }

    /// The last of `clusters`, with four voters.
    fn pedigree(clusters: &[u128], run: u64, force: Option<Force>) -> Pedigree {
        let mut ancestors: Vec<ClusterId> = clusters.iter().copied().map(ClusterId).collect();
        let cluster = ancestors.pop().expect("there is a cluster");
        Pedigree { cluster, ancestors, level: Level::NEWEST, run, force, voters: SlotSet::first(4) }
    }

    #[test]
    fn a_cluster_has_only_these_successors() {
        let first = force(1, 1, None);
        let own = pedigree(&[1, 2], LEAP + 5, first);
        let far: Vec<u128> = (100..=132).collect();
        let cases = [
            ("itself", own.clone(), false),
            ("a descendant", pedigree(&[1, 2, 3], LEAP + 6, first), true),
            ("a descendant that has forgotten it", pedigree(&far, LEAP + 50, first), true),
            ("a descendant that has missed a recovery", pedigree(&[1, 2, 3], 6, first), false),
            ("a descendant of a recovery that it has missed", pedigree(&[1, 2, 3], 2 * LEAP + 6, first), false),
            ("an ancestor", pedigree(&[1], LEAP + 4, first), false),
            ("a sibling with a later run", pedigree(&[1, 3], LEAP + 6, first), true),
            ("a sibling with the same run", pedigree(&[1, 3], LEAP + 5, first), false),
            ("a later sibling of another force", pedigree(&[1, 3], LEAP + 6, force(2, 1, None)), false),
            ("a stranger", pedigree(&[8, 9], LEAP + 6, first), false),
            ("a descendant forced by a majority", pedigree(&[1, 2, 3], 2 * LEAP, force(2, 3, Some(1))), true),
            ("a descendant forced by half", pedigree(&[1, 2, 3], 2 * LEAP, force(2, 2, Some(1))), false),
            ("a descendant forced twice", pedigree(&[1, 2, 3, 4], 3 * LEAP, force(3, 3, Some(2))), false),
            ("a stranger forced by a majority", pedigree(&[9], 2 * LEAP, force(2, 3, Some(1))), false),
        ];
        for (name, other, is_successor) in cases {
            assert_eq!(other.is_successor_of(&own), is_successor, "{name}");
        }
    }

    #[test]
    fn data_is_guarded_if_either_side_has_the_level() {
        let at = |level, clusters: &[u128]| Pedigree { level, ..pedigree(clusters, 0, None) };
        assert!(at(Level::SIXTH, &[1]).yields_to(&at(Level::SIXTH, &[2])));
        assert!(!at(Level::SIXTH, &[1]).yields_to(&at(Level::SEVENTH, &[2])));
        assert!(!at(Level::SEVENTH, &[1]).yields_to(&at(Level::SIXTH, &[2])));
        assert!(at(Level::SEVENTH, &[1]).yields_to(&at(Level::SIXTH, &[1, 2])));
    }
}
