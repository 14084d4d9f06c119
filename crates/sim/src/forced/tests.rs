//! The rules of succession. Each story goes well, and goes wrong if its rule is broken.

use jumpgate_types::base::rule::Rule;
use jumpgate_types::base::{Level, NodeId};

use super::*;
use crate::majorities::SERVES_WITHIN;
use crate::stories::{SECOND, assert_needed, set, tell};

const GIVEN_UP: &str = "has given up its data";

fn options(nodes: usize) -> WorldOptions {
    WorldOptions { replicas: Some(3), ..Forced::of(nodes).world }
}

/// Forces the last node behind a cut, with its old files or with a new disk.
fn fork<'a, 'w>(operator: &'a mut Operator<'w>, keeps_files: bool) -> Fork<'a, 'w> {
    let last = operator.world.options.nodes as u8 - 1;
    let mut fork = Fork::new(operator, set(&[last]));
    fork.cut_off(keeps_files);
    fork.force();
    fork.write(Some(Side::Majority));
    fork.watch(SECOND);
    fork
}

impl Fork<'_, '_> {
    /// Heals the cut, restarts n1, and expects that the majority's data stays.
    fn survive_a_crash(&mut self) {
        self.heal();
        self.restart(set(&[0]));
        self.expect_both_named();
        self.keep(Side::Majority);
        self.expect_only(Side::Majority);
    }

    /// Lets n4 and n5 start again as a cluster of their own. Then n1 to n3 restart, and n1 is asked to join it.
    fn remove_the_majority_and_restart_all(&mut self) {
        let leader =
            |world: &World| world.node(Slot(3)).and_then(|node| node.view().leader).expect("a node leads").slot;
        for name in ["n1", "n2", "n3"] {
            self.request(leader(self.operator.world), AdminAction::RemoveNode { node: name.to_owned() });
        }
        self.watch(SYNCED_WITHIN);
        self.restart(self.forced);
        self.watch(SERVES_WITHIN);
        let leader = leader(self.operator.world);
        self.heal();
        self.restart(set(&[0, 1, 2]));
        self.operator.world.admin(leader, AdminAction::AddNode { node: "n1".to_owned() });
        self.expect_both_named();
    }
}

#[test]
fn a_restarted_node_does_not_join_an_empty_forced_cluster() {
    // Without the rule, the one for late joiners makes the node leave again, over and over.
    assert_needed(Rule::FilesYieldOnlyToSuccessors, "doesn't name both", &options(3), |operator| {
        fork(operator, false).survive_a_crash();
    });
}

#[test]
fn a_node_that_is_forced_with_its_old_files_does_not_succeed_the_majority() {
    assert_needed(Rule::ForcesNeedMajority, GIVEN_UP, &options(3), |operator| fork(operator, true).survive_a_crash());
}

#[test]
fn a_forced_cluster_that_has_started_again_by_itself_is_still_forced() {
    // With promises, the leap of the run number would show the force too.
    let options = WorldOptions { restarts_need_all: true, ..options(5) };
    assert_needed(Rule::FoundingsHandOnTheForce, GIVEN_UP, &options, |operator| {
        let mut fork = Fork::new(operator, set(&[3, 4]));
        fork.cut_off(true);
        fork.force();
        fork.remove_the_majority_and_restart_all();
    });
}

#[test]
fn survivors_that_have_removed_the_majority_and_started_again_are_still_forced() {
    let options = WorldOptions { restarts_need_all: true, ..options(5) };
    assert_needed(Rule::RecoveriesBecomeForces, GIVEN_UP, &options, |operator| {
        recover_behind_a_cut(operator, &[3, 4]).remove_the_majority_and_restart_all();
    });
}

#[test]
fn a_cluster_that_was_forced_before_the_upgrade_was_finished_is_no_successor() {
    let options = WorldOptions { releases: vec![Level::SIXTH], ..options(3) };
    assert_needed(Rule::LeapsShowUnrecordedForces, GIVEN_UP, &options, |operator| {
        operator.world.install(Slot(0), Level::NEWEST);
        operator.kill(&[0]);
        operator.start(&[0]);
        assert!(operator.await_promises());
        let mut fork = fork(operator, true);
        let leader = fork.operator.world.node(Slot(0)).and_then(|node| node.view().leader).expect("a node leads");
        fork.request(leader.slot, AdminAction::FinishUpgrade);
        fork.watch(SYNCED_WITHIN);
        assert_eq!(fork.operator.world.level(), Level::NEWEST);
        fork.survive_a_crash();
    });
}

#[test]
fn a_member_that_is_cut_off_from_its_leader_waits_for_it_beside_a_forced_cluster() {
    assert_needed(Rule::MembersYieldOnlyToSuccessors, "has ended", &options(3), |operator| {
        let mut fork = fork(operator, false);
        fork.heal();
        fork.operator.world.network.cut_both_ways(Slot(0), Slot(1), true, true);
        fork.watch(SERVES_WITHIN);
        fork.heal();
        fork.watch(SYNCED_WITHIN);
        if !fork.operator.world.full_status(Slot(0)).is_some_and(|answer| answer.status.quorum) {
            fork.complain("the majority's cluster has ended");
        }
    });
}

#[test]
fn nodes_that_return_found_no_second_cluster_beside_a_forced_node_without_a_journal() {
    assert_needed(Rule::NoFoundingBesideRivals, "two clusters serve", &options(3), |operator| {
        let mut fork = Fork::new(operator, set(&[2]));
        fork.operator.world.options.journals = false;
        fork.cut_off(false);
        fork.operator.world.options.journals = true;
        fork.force();
        fork.operator.kill(&[0, 1]);
        fork.heal();
        fork.operator.start(&[0, 1]);
        fork.watch(SERVES_WITHIN);
        if fork.operator.world.node(Slot(0)).is_some_and(|node| node.view().settings.is_some()) {
            fork.complain("two clusters serve");
        }
    });
}

#[test]
fn after_a_power_cut_on_both_sides_the_operator_chooses() {
    for side in [Side::Majority, Side::Forced] {
        assert_needed(Rule::FirstLeadersCompareForces, GIVEN_UP, &options(3), |operator| {
            let mut fork = fork(operator, true);
            fork.operator.kill(&[0, 1, 2]);
            fork.heal();
            fork.operator.start(&[0, 1, 2]);
            fork.expect_both_named();
            fork.keep(side);
            fork.expect_only(side);
        });
    }
}

#[test]
fn a_node_that_joins_a_forced_founding_at_its_last_moment_keeps_its_files() {
    assert_needed(Rule::LateJoinersJudgeTheFounding, GIVEN_UP, &options(3), |operator| {
        let mut fork = Fork::new(operator, set(&[2]));
        fork.cut_off(true);
        fork.operator.work(3);
        let force = AdminAction::InitForce { without: vec!["n1".to_owned(), "n2".to_owned()] };
        fork.request(Slot(2), force.clone());
        fork.operator.kill(&[0, 1]);
        // Without its streams, n1 is let in and can't report its files.
        fork.heal();
        fork.operator.world.network.cut_both_ways(Slot(0), Slot(2), false, true);
        fork.operator.start(&[0]);
        let has_joined = |world: &World| world.node(Slot(0)).is_some_and(|node| node.control().raft().is_some());
        assert!(fork.operator.world.run_until(SERVES_WITHIN, has_joined));
        fork.request(Slot(2), force);
        fork.heal();
        fork.watch(SERVES_WITHIN);
    });
}

#[test]
fn two_clusters_without_journals_name_each_other_while_both_serve() {
    assert_needed(Rule::MembersCallAbsentNodes, "doesn't name both", &options(3), |operator| {
        operator.world.may_fork = true;
        operator.kill(&[0, 1, 2]);
        (operator.world.options.journals, operator.world.options.keeps) = (false, false);
        operator.start(&[0, 1, 2]);
        let mut fork = fork(operator, false);
        fork.heal();
        fork.expect_both_named();
        fork.keep(Side::Majority);
        fork.expect_only(Side::Majority);
    });
}

#[test]
fn a_node_that_has_given_way_does_not_return_to_its_cluster() {
    assert_needed(Rule::GivenUpClustersAreShunned, "has returned", &options(5), |operator| {
        let mut fork = fork(operator, false);
        fork.heal();
        fork.expect_both_named();
        let cluster_of = |world: &World, slot| world.node(Slot(slot)).map(|node| node.view().cluster);
        fork.request(Slot(0), AdminAction::InitForce { without: vec!["n1".to_owned()] });
        fork.operator.world.network.cut_both_ways(Slot(0), Slot(4), true, true);
        fork.operator.work(5);
        if cluster_of(fork.operator.world, 0) == cluster_of(fork.operator.world, 1) {
            fork.complain("n1 has returned");
        }
    });
}

#[test]
fn a_forced_node_of_the_last_release_is_named_and_not_joined() {
    for secrets in ["", "a secret that is long enough for a test"] {
        let complaints = tell(&WorldOptions { secrets: secrets.to_owned(), ..options(3) }, 0, &|operator| {
            operator.world.install(Slot(2), Level::SIXTH);
            let mut fork = fork(operator, false);
            fork.heal();
            fork.watch(SERVES_WITHIN);
            assert!(fork.names_other_side(Slot(0)) && fork.names_other_side(Slot(1)));
            fork.restart(set(&[0]));
            fork.watch(NAMED_WITHIN);
            assert!(fork.names_other_side(Slot(0)) && fork.names_other_side(Slot(1)));
            fork.operator.kill(&[2]);
            *fork.operator.disk(2) = Disk::default();
            fork.operator.world.install(Slot(2), Level::NEWEST);
            fork.operator.start(&[2]);
            fork.expect_only_keys_of(Side::Majority);
        });
        assert_eq!(complaints, "", "{secrets:?}");
    }
}

#[test]
fn a_node_returns_by_itself_to_a_cluster_that_a_majority_was_forced_to_found() {
    let outcome = outcome_of(World::new(WorldOptions { restarts_need_all: true, ..options(3) }, 0), |world| {
        let mut operator = Operator::new(world, Rng::new(0));
        let mut fork = Fork::new(&mut operator, set(&[2]));
        fork.operator.kill(&[0, 1, 2]);
        fork.operator.start(&[0, 1]);
        fork.operator.work(3);
        fork.follow_advice(Slot(0));
        assert!(
            fork.operator
                .world
                .node(Slot(0))
                .is_some_and(|node| node.control().state().is_some_and(|state| state.force().is_some()))
        );
        fork.operator.start(&[2]);
        fork.expect_only_keys_of(Side::Majority);
        0
    });
    assert_eq!(outcome.complaints, [""; 0]);
}

/// Runs `recover` at the nodes in `slots`, which run behind a cut. Then both sides get keys.
fn recover_behind_a_cut<'a, 'w>(operator: &'a mut Operator<'w>, slots: &[u8]) -> Fork<'a, 'w> {
    let mut fork = Fork::new(operator, set(slots));
    fork.divide();
    fork.force();
    fork.write(Some(Side::Majority));
    fork.write(Some(Side::Forced));
    fork.watch(SECOND);
    fork
}

/// Restarts all nodes without journals, and with a folder for shutdown snapshots.
fn turn_journals_off(operator: &mut Operator<'_>) {
    operator.world.may_fork = true;
    let all: Vec<u8> = (0..operator.world.options.nodes as u8).collect();
    operator.kill(&all);
    operator.world.options.journals = false;
    operator.start(&all);
}

/// Like [`recover_behind_a_cut`] for n4 and n5. But a later process of n5 is recovered once more, which the majority has never
/// known. Only that process runs on its side afterwards.
fn recover_an_unknown_process<'a, 'w>(operator: &'a mut Operator<'w>) -> Fork<'a, 'w> {
    let mut fork = recover_behind_a_cut(operator, &[3, 4]);
    fork.operator.kill(&[4]);
    fork.operator.start(&[4]);
    fork.watch(SERVES_WITHIN);
    fork.operator.kill(&[3]);
    fork.watch(SYNCED_WITHIN);
    fork.request(Slot(4), AdminAction::UnsafeRecover);
    fork.watch(SECOND);
    assert!(fork.operator.world.node(Slot(4)).is_some_and(|node| node.view().is_leader()), "n5 doesn't go on alone");
    fork
}

impl Fork<'_, '_> {
    /// Leaves the majority of n1 to n3 without a leader for this `time`.
    fn disturb_the_majority(&mut self, time: Duration) {
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            self.operator.world.network.cut_both_ways(Slot(one), Slot(other), true, true);
        }
        self.watch(time);
        self.heal();
        self.watch(SYNCED_WITHIN);
    }

    /// Expects that `side` stays, once the operator chooses it.
    fn choose(&mut self, side: Side) {
        self.expect_both_named();
        self.keep(side);
        self.expect_only(side);
    }

    /// Complains if n1 to n3 are no longer the processes `before`.
    fn expect_the_same_majority(&mut self, before: &[Option<NodeId>]) {
        if majority(self.operator.world) != before {
            self.complain(&format!("a node of the majority {GIVEN_UP}"));
        }
    }
}

fn majority(world: &World) -> Vec<Option<NodeId>> {
    (0..3).map(|slot| world.node(Slot(slot)).map(|node| node.view().me)).collect()
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_majority_that_serves_follows_no_generation_of_a_node_that_was_cut_off() {
    for side in [Side::Majority, Side::Forced] {
        assert_needed(Rule::LedMembersKeepTheirGeneration, GIVEN_UP, &options(5), |operator| {
            turn_journals_off(operator);
            let mut fork = recover_behind_a_cut(operator, &[3, 4]);
            fork.heal();
            fork.choose(side);
        });
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_majority_that_first_hears_a_later_generation_during_an_election_stays() {
    assert_needed(Rule::MembersAwaitTheirLeader, GIVEN_UP, &options(5), |operator| {
        turn_journals_off(operator);
        let mut fork = recover_an_unknown_process(operator);
        let before = majority(fork.operator.world);
        fork.heal();
        fork.disturb_the_majority(2 * SECOND);
        fork.expect_the_same_majority(&before);
    });
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_majority_that_has_served_beside_a_later_generation_never_follows_it() {
    assert_needed(Rule::RefusedGenerationsStayRefused, GIVEN_UP, &options(5), |operator| {
        turn_journals_off(operator);
        let mut fork = recover_an_unknown_process(operator);
        let before = majority(fork.operator.world);
        fork.heal();
        fork.watch(SYNCED_WITHIN);
        fork.disturb_the_majority(SERVES_WITHIN);
        fork.expect_the_same_majority(&before);
    });
}

#[test]
fn a_majority_that_crashes_before_it_hears_the_later_generation_keeps_its_journals() {
    for rule in [Rule::DroppedSurvivorsMakeRivals, Rule::FilesKeepTheirSide] {
        assert_needed(rule, GIVEN_UP, &options(3), |operator| {
            let mut fork = recover_behind_a_cut(operator, &[2]);
            fork.operator.kill(&[0, 1]);
            fork.heal();
            for slot in [0, 1] {
                fork.operator.start(&[slot]);
                fork.watch(SYNCED_WITHIN);
            }
            fork.choose(Side::Majority);
        });
    }
}

#[test]
fn a_node_that_restarts_without_files_returns_to_the_side_that_was_not_forced() {
    assert_needed(Rule::ForcedSidesAdmitNoEmptyNode, GIVEN_UP, &options(5), |operator| {
        turn_journals_off(operator);
        let mut fork = recover_behind_a_cut(operator, &[4]);
        fork.heal();
        fork.expect_both_named();
        // The forced node is the first that n1 hears.
        fork.operator.kill(&[0]);
        for other in 1..4 {
            fork.operator.world.network.cut_both_ways(Slot(0), Slot(other), true, true);
        }
        fork.operator.start(&[0]);
        fork.watch(SYNCED_WITHIN);
        fork.heal();
        fork.choose(Side::Majority);
    });
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn after_a_stop_of_both_generations_the_operator_chooses() {
    for (has_journals, side) in
        [(true, Side::Majority), (true, Side::Forced), (false, Side::Majority), (false, Side::Forced)]
    {
        assert_needed(Rule::FirstLeadersCompareGenerations, GIVEN_UP, &options(5), |operator| {
            if !has_journals {
                turn_journals_off(operator);
            }
            let mut fork = recover_behind_a_cut(operator, &[3, 4]);
            fork.heal();
            fork.operator.world.stop_all(Duration::ZERO);
            assert!(fork.operator.work_until(ENDS_WITHIN, |world| world.running().is_empty()));
            fork.operator.start(&[0, 1, 2, 3, 4]);
            fork.choose(side);
        });
    }
}

#[test]
fn a_majority_that_has_started_again_behind_the_cut_is_no_successor_of_the_later_generation() {
    assert_needed(Rule::LeapsShowUnrecordedForces, GIVEN_UP, &options(3), |operator| {
        let mut fork = recover_behind_a_cut(operator, &[2]);
        fork.restart(set(&[0, 1]));
        fork.watch(SERVES_WITHIN);
        fork.heal();
        fork.restart(set(&[2]));
        fork.choose(Side::Forced);
    });
}

#[test]
fn the_journal_of_a_generation_that_is_given_up_at_a_founding_is_set_aside() {
    assert_needed(Rule::GivenUpFilesAreSetAside, "set aside", &options(3), |operator| {
        let mut fork = recover_behind_a_cut(operator, &[2]);
        fork.operator.kill(&[0, 1, 2]);
        fork.heal();
        fork.operator.start(&[0, 1, 2]);
        fork.expect_both_named();
        fork.request(Slot(2), AdminAction::InitForce { without: vec!["n3".to_owned()] });
        // A power cut must not find the files in use.
        fork.operator.work_until(4 * LOOK_EVERY, |_| false);
        if fork.operator.disk(2).set_aside == 0 {
            fork.complain("the journal of n3 isn't set aside at once");
        }
    });
}

#[test]
fn nodes_with_shutdown_snapshots_do_not_join_a_cluster_that_a_minority_was_forced_to_found() {
    assert_needed(Rule::FilesKeepTheirSide, GIVEN_UP, &options(3), |operator| {
        turn_journals_off(operator);
        let mut fork = fork(operator, false);
        fork.heal();
        fork.stop_and_start(set(&[0, 1]));
        fork.choose(Side::Majority);
    });
}

#[test]
fn after_a_stop_of_two_clusters_with_shutdown_snapshots_the_operator_chooses() {
    for side in [Side::Majority, Side::Forced] {
        assert_needed(Rule::CompleteSnapshotsAreRivals, "doesn't name both", &options(3), |operator| {
            turn_journals_off(operator);
            let mut fork = fork(operator, false);
            fork.heal();
            fork.stop_and_start(set(&[0, 1, 2]));
            fork.choose(side);
        });
    }
}

#[test]
fn a_side_that_loses_its_leader_on_the_way_is_still_given_up_for_a_snapshot() {
    assert_needed(Rule::RivalsOutlastTheLeader, "doesn't make", &options(3), |operator| {
        turn_journals_off(operator);
        let mut fork = fork(operator, false);
        fork.heal();
        fork.stop_and_start(set(&[2]));
        fork.expect_both_named();
        fork.request(Slot(0), AdminAction::InitForce { without: vec!["n1".to_owned(), "n2".to_owned()] });
        fork.operator.work(3);
        fork.keep(Side::Forced);
        fork.expect_only(Side::Forced);
    });
}

#[test]
fn a_side_that_is_being_given_up_does_not_take_its_nodes_back() {
    assert_needed(Rule::RivalsRuleOutGenerations, "has returned", &options(5), |operator| {
        turn_journals_off(operator);
        let mut fork = fork(operator, false);
        // n4 and n5 lose their votes, and only n4 gets its own back. So n1 and n2 are half of the voters.
        fork.operator.world.suspend(Slot(3), 4 * SECOND);
        fork.watch(SERVES_WITHIN);
        fork.heal();
        fork.expect_both_named();
        for slot in [0, 1] {
            let without = ["n1", "n2", "n3", "n4"].map(str::to_owned).to_vec();
            fork.request(Slot(slot), AdminAction::InitForce { without });
        }
        fork.operator.work(3);
        let cluster_of = |slot| fork.operator.world.node(Slot(slot)).map(|node| node.view().cluster);
        if cluster_of(0) == cluster_of(2) {
            fork.complain("n1 has returned");
        }
        fork.keep(Side::Forced);
        fork.expect_only(Side::Forced);
    });
}

#[test]
fn a_node_with_a_snapshot_joins_no_rival_that_has_not_named_its_release_yet() {
    assert_eq!(Forced::of(3).run(1110).complaints, [""; 0]);
}

#[test]
fn a_node_that_was_forced_from_its_snapshot_and_has_returned_holds_up_no_later_start() {
    let complaints = tell(&options(3), 0, &|operator| {
        turn_journals_off(operator);
        let mut fork = Fork::new(operator, set(&[2]));
        fork.divide();
        fork.stop_and_start(set(&[2]));
        fork.force();
        fork.write(Some(Side::Majority));
        fork.heal();
        fork.choose(Side::Majority);
        fork.operator.world.stop_all(Duration::ZERO);
        fork.operator.start(&[0, 1, 2]);
        fork.expect_only_keys_of(Side::Majority);
    });
    assert_eq!(complaints, "");
}

#[test]
fn the_scenario_passes_some_seeds() {
    for seed in 0..6 {
        assert_eq!(Forced::of(3 + seed as usize % 3).run(seed).complaints, [""; 0], "seed {seed}");
    }
}

/// `recover --keep` tells each node that is still named as a rival to give way, and that node would shun the new cluster.
#[test]
fn once_the_chosen_data_is_restored_no_node_names_the_earlier_rivals() {
    let complaints = tell(&options(3), 0, &|operator| {
        let mut fork = fork(operator, true);
        fork.operator.kill(&[0, 1, 2]);
        fork.heal();
        fork.operator.start(&[0, 1, 2]);
        fork.expect_both_named();
        fork.request(Slot(2), AdminAction::InitForce { without: vec!["n3".to_owned()] });
        for slot in fork.operator.slots() {
            let answer = fork.operator.world.full_status(slot).expect("it runs");
            assert!(answer.status.partitions.total > 0 && answer.rivals.is_empty(), "{slot}: {:?}", answer.rivals);
        }
    });
    assert_eq!(complaints, "");
}
