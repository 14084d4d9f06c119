//! The traps of a founding by a majority. Each story goes well, and goes wrong if its rule is broken.

use jumpgate_core::control::Promise;
use jumpgate_core::journal::Journal;
use jumpgate_types::api::{Response, Role};
use jumpgate_types::base::rule::Rule;
use jumpgate_types::base::{Generation, Level};
use jumpgate_types::redis::Reply;

use super::*;
use crate::disk::Disk;
use crate::power_cuts::{ANSWERS_WITHIN, is_on_all_disks};
use crate::stories::{SECOND, assert_needed, set, tell};

fn options(nodes: usize) -> WorldOptions {
    Majorities::of(nodes).world
}

/// A cluster at level 5, where the whole founding waits if one partition lacks its copy.
fn without_last_sets(nodes: usize) -> WorldOptions {
    WorldOptions { releases: vec![Level::FIFTH; nodes], ..options(nodes) }
}

/// Asks the leader to add or remove a node, and gives the copies time to move.
fn change_members(operator: &mut Operator<'_>, action: AdminAction) {
    operator.world.admin(leader(operator.world).expect("a node leads"), action);
    operator.work(6);
}

#[test]
fn a_minority_does_not_lead_on_while_the_majority_founds_a_cluster() {
    assert_needed(Rule::SilentNodesKeepVotes, "second cluster", &options(5), |operator| {
        operator.kill(&[3, 4]);
        operator.work(5);
        operator.split_off(&[0, 1]);
        operator.kill(&[2]);
        operator.start(&[2, 3, 4]);
        operator.work(6);
    });
}

#[test]
fn a_majority_goes_on_after_each_cut_while_a_node_stays_away() {
    assert_needed(Rule::AbsentFoundersGetPlaceholders, "don't serve", &options(3), |operator| {
        for _ in 0..3 {
            operator.cut_all_and_start_without(set(&[2]));
            operator.expect_service(set(&[2]), true);
            operator.work(2);
        }
    });
}

#[test]
fn a_run_that_only_one_disk_knows_of_does_not_begin() {
    assert_needed(Rule::FoundersPromiseFirst, "no operator was asked", &options(3), |operator| {
        operator.kill(&[0, 1, 2]);
        operator.start(&[0, 1]);
        operator.world.nodes[1].journal.hangs_until = Instant::FAR;
        operator.work(12);
        operator.world.nodes[1].journal.hangs_until = Instant::ZERO;
        operator.cut_all_and_start_without(set(&[0]));
        operator.expect_service(set(&[0]), true);
    });
}

#[test]
fn a_start_waits_after_the_disks_took_not_even_an_empty_file() {
    assert_needed(Rule::FailedJournalsDeleteTheirPromise, "no operator was asked", &options(3), |operator| {
        (0..3).for_each(|slot| {
            (operator.disk(slot).full, operator.disk(slot).creates_nothing) = (Some((0, Instant::FAR)), true)
        });
        operator.work(8);
        operator.kill(&[0, 1, 2]);
        operator.bring_all_back();
        operator.expect_waiting("may have run on");
    });
}

#[test]
fn a_founding_that_lacks_a_sound_disk_goes_on_when_a_paused_node_wakes() {
    let complaints = tell(&options(3), 0, &|operator| {
        operator.disk(2).is_read_only = true;
        operator.work(5);
        operator.world.histories.has_full_disk = true;
        operator.world.suspend(Slot(0), SERVES_WITHIN.saturating_sub(SECOND / 8));
        operator.kill(&[1, 2]);
        operator.start(&[1, 2]);
        assert!(operator.expect_current_copies_served(set(&[1, 2])));
    });
    assert_eq!(complaints, "");
}

/// A journal with trouble is recorded as late, and is no witness after a power cut.
#[test]
fn nodes_that_were_paused_together_report_no_trouble_with_their_disks() {
    assert_needed(Rule::PausesAreNoDiskTrouble, "trouble", &options(5), |operator| {
        set(&[0, 3]).iter().for_each(|slot| operator.world.suspend(slot, 12 * SECOND));
        let has_trouble = |world: &World| {
            let status = |slot| Some(world.node(slot)?.control().journal_status(world.clock(slot)));
            set(&[0, 1, 3]).iter().filter_map(status).flat_map(|it| it.nodes).any(|node| node.trouble.is_some())
        };
        if operator.work_until(14 * SECOND, has_trouble) {
            operator.world.complain("a sound disk is in trouble".to_owned());
        }
    });
}

#[test]
fn a_read_only_disk_is_no_witness_if_another_journal_has_seen_it_fail() {
    let options = WorldOptions { replicas: Some(3), ..options(3) };
    assert_needed(Rule::JournalsNameLateOnes, "no operator was asked", &options, |operator| {
        operator.disk(0).is_read_only = true;
        operator.work(2);
        operator.kill(&[2]);
        operator.work(8);
        operator.disk(0).is_read_only = false;
        operator.cut_all_and_start_without(set(&[1]));
        operator.expect_waiting("may have run on");
    });
}

#[test]
fn no_survivor_of_four_nodes_goes_on_alone_while_the_others_found_a_cluster() {
    assert_needed(Rule::PromisesRuleOutGenerations, "second cluster", &options(4), |operator| {
        operator.kill(&[2, 3]);
        operator.start(&[2, 3]);
        let has_begun =
            |world: &World, slot| world.node(Slot(slot)).is_some_and(|it| it.view().generation != Generation::ZERO);
        operator.work_until(2 * SECOND + SECOND / 2, |world| has_begun(world, 0) || has_begun(world, 1));
        let alone = u8::from(has_begun(operator.world, 1));
        operator.split_off(&[alone]);
        operator.kill(&[1 - alone, 2, 3]);
        operator.start(&[0, 1, 2, 3]);
        operator.work(6);
    });
}

#[test]
fn a_founding_that_waits_goes_on_when_the_absent_node_is_back() {
    let options = WorldOptions { replicas: Some(2), partitions: 32, ..without_last_sets(5) };
    assert_needed(Rule::AbsentNodesJoinFoundings, "don't serve", &options, |operator| {
        operator.work(4);
        let table = leading(operator.world).expect("a node leads").view().table.clone();
        let owners = table[0].in_sync;
        operator.cut_all_and_start_without(owners);
        operator.expect_waiting("old partitions");
        let returning = owners.lowest().expect("two nodes have the partition");
        start_if_ended(operator.world, returning);
        operator.expect_service(owners.without(returning), true);
    });
}

#[test]
fn the_earlier_members_found_no_second_cluster_after_nodes_were_added() {
    assert_needed(Rule::VoterChangesAwaitPromises, "second cluster", &options(5), |operator| {
        let change = |operator: &mut Operator<'_>, action: fn(String) -> AdminAction| {
            for slot in [3, 4] {
                leader(operator.world)
                    .into_iter()
                    .for_each(|at| operator.world.admin(at, action(node_name(Slot(slot)))));
                operator.work(5);
            }
        };
        change(operator, |node| AdminAction::RemoveNode { node });
        (0..2).for_each(|slot| operator.disk(slot).is_read_only = true);
        change(operator, |node| AdminAction::AddNode { node });
        operator.world.histories.is_blind = true;
        operator.split_off(&[0, 1]);
        operator.kill(&[0, 1]);
        (0..2).for_each(|slot| operator.disk(slot).is_read_only = false);
        operator.start(&[0, 1]);
        operator.work(6);
    });
}

#[test]
fn the_files_of_a_run_that_ended_at_once_make_no_cluster_wait() {
    assert_needed(Rule::HigherRunsWin, "don't serve", &options(3), |operator| {
        operator.cut_all_and_start_without(set(&[2]));
        // The second node has its promise on the disk, and records nothing after that.
        let has_promised = |world: &World| {
            world.nodes[1].journal.journal.as_ref().is_some_and(|it| it.report().promise.is_some_and(|it| it.run > 0))
        };
        operator.world.run_until(SERVES_WITHIN, has_promised);
        operator.world.nodes[1].journal.hangs_until = Instant::FAR;
        operator.work(1);
        operator.world.nodes[1].journal.hangs_until = Instant::ZERO;
        for absent in [0, 2] {
            operator.cut_all_and_start_without(set(&[absent]));
            operator.expect_service(set(&[absent]), true);
            operator.work(2);
        }
    });
}

#[test]
fn an_operator_chooses_between_a_forced_run_and_that_of_the_nodes_it_has_left_out() {
    // From level 7 on the recorded force shows the same.
    let options = WorldOptions { replicas: Some(3), releases: vec![Level::SIXTH; 3], ..options(3) };
    assert_needed(Rule::ForcedRunsLeap, "doesn't wait", &options, |operator| {
        (operator.world.histories.is_blind, operator.world.histories.has_accepted_loss) = (true, true);
        operator.cut_all_and_start_without(set(&[1, 2]));
        for _ in 0..2 {
            operator.work(2);
            operator.world.admin(Slot(0), AdminAction::InitForce { without: vec!["n2".to_owned(), "n3".to_owned()] });
        }
        operator.work(2);
        assert!(leading(operator.world).is_some_and(|node| node.view().settings.is_some()));
        for _ in 0..2 {
            operator.cut_all_and_start_without(set(&[0]));
            operator.expect_service(set(&[0]), true);
            operator.work(2);
        }
        operator.cut_all_and_start_without(SlotSet::EMPTY);
        operator.expect_waiting("foreign files");
    });
}

#[test]
fn restarted_nodes_wait_for_a_survivor_that_reads_its_journal() {
    assert_needed(Rule::FoundersAwaitSurvivors, "a survivor has", &without_last_sets(3), |operator| {
        operator.world.nodes[0].journal.loads_for = 6 * SECOND;
        (1..3).for_each(|slot| operator.disk(slot).sync_takes = SECOND / 2);
        operator.work(2);
        operator.kill(&[1, 2]);
        (1..3).for_each(|slot| operator.disk(slot).sync_takes = Duration::ZERO);
        operator.start(&[1, 2]);
        operator.expect_service(SlotSet::EMPTY, true);
    });
}

#[test]
fn a_founding_that_waits_for_two_survivors_does_not_go_on_while_the_second_reads_its_journal() {
    for secrets in ["", "a secret that is long enough for a test"] {
        let options =
            WorldOptions { replicas: Some(2), partitions: 32, secrets: secrets.to_owned(), ..without_last_sets(5) };
        assert_needed(Rule::FoundersAwaitSurvivors, "goes on without", &options, |operator| {
            operator.work(4);
            let owners = leading(operator.world).expect("a node leads").view().table[0].in_sync;
            let others = Vec::from_iter(SlotSet::first(5).difference(owners).iter().map(|slot| slot.0));
            let slow = owners.lowest().expect("two nodes have the partition");
            operator.world.nodes[slow.index()].journal.loads_for = 5 * SECOND;
            operator.split_off(&others);
            operator.kill(&others);
            operator.start(&others);
            operator.expect_waiting("old partitions");
            operator.world.network.cuts.clear();
            operator
                .work_until(2 * SERVES_WITHIN, |world| leading(world).is_some_and(|it| it.view().settings.is_some()));
            let origin = leading(operator.world).and_then(|node| node.control().state()?.origin().cloned());
            if !origin.is_some_and(|origin| origin.taken.contains(slow)) {
                operator.world.complain("the founding goes on without a survivor that it has heard".to_owned());
            }
            operator.expect_service(SlotSet::EMPTY, true);
        });
    }
}

#[test]
fn a_survivor_whose_disk_is_mended_after_the_majority_was_lost_founds_the_next_cluster() {
    assert_needed(Rule::JournalsCatchUpWithoutLeaders, "don't serve", &options(3), |operator| {
        operator.kill(&[2]);
        (operator.disk(0).full, operator.world.histories.has_full_disk) = (Some((0, Instant::FAR)), true);
        operator.work(3);
        operator.kill(&[1]);
        operator.start(&[1]);
        operator.work(5);
        operator.expect_waiting("missing nodes");
        operator.disk(0).full = None;
        operator.work(8);
        operator.expect_service(set(&[2]), true);
    });
}

#[test]
fn founders_keep_their_votes_when_announcements_get_lost() {
    assert_needed(Rule::FoundersStayVoters, "has no vote", &options(5), |operator| {
        operator.world.network.loss = 300_000;
        for _ in 0..3 {
            operator.cut_all_and_start_without(set(&[3, 4]));
            let is_member = |world: &World, slot| world.node(slot).is_some_and(|it| it.control().state().is_some());
            operator.world.run_until(SERVES_WITHIN, |world| set(&[0, 1, 2]).iter().all(|slot| is_member(world, slot)));
            for slot in set(&[0, 1, 2]).iter() {
                let status = operator.world.node(slot).expect("it runs").control().status(operator.world.clock(slot));
                if status.nodes[slot.index()].role == Role::Learner {
                    operator.world.complain(format!("the founder {slot} has no vote"));
                }
            }
        }
    });
}

#[test]
fn a_node_that_was_being_removed_stays_if_only_it_has_a_partition() {
    let options = WorldOptions { replicas: Some(2), partitions: 32, ..options(4) };
    assert_needed(Rule::LastHoldersStay, "is lost", &options, |operator| {
        let written_until_ms = operator.world.unix_ms();
        operator.work(2);
        // The removal reaches the other journals, but the copies that it moves to the second node don't reach that node's.
        operator.world.nodes[1].journal.hangs_until = Instant::FAR;
        let promises = [2, 3].map(|slot| (slot, operator.disk(slot).list().expect("the disk works").promise));
        let removal = AdminAction::RemoveNode { node: "n4".to_owned() };
        operator.world.admin(leader(operator.world).expect("a node leads"), removal);
        operator.work_until(SERVES_WITHIN, |world| leading(world).is_some_and(|it| it.view().roster.slots.len() == 3));
        operator.work(1);
        operator.kill(&[0, 1, 2, 3]);
        operator.world.nodes[1].journal.hangs_until = Instant::ZERO;
        // The cut takes the new promise, so the fourth node is still a founder.
        for (slot, promise) in promises {
            operator.disk(slot).write_promise(&promise).expect("the disk works");
        }
        operator.start(&[1, 2, 3]);
        operator.work(8);
        // Only the first node has current copies now. Without it, the removed node's are the best that are left.
        operator.recover(Slot(1));
        let journal = operator.world.full_status(Slot(1)).expect("it runs").journal;
        if journal.loss_at_start.is_none_or(|loss| loss.complete_until_ms < Some(written_until_ms)) {
            operator.world.complain("a partition is lost".to_owned());
        }
    });
}

#[test]
fn a_slow_disk_deletes_its_old_file_although_partitions_have_left_during_a_sync() {
    assert_needed(Rule::LateSnapshotsAreReleased, "don't all get", &options(3), |operator| {
        operator.disk(0).sync_takes = 4 * SECOND;
        operator.work_for(4000);
        operator.kill(&[2]);
        operator.work(1);
        operator.start(&[2]);
        operator.work(10);
        operator.disk(0).sync_takes = Duration::ZERO;
        operator.work(5);
        operator.world.nodes[0].journal.journal.iter_mut().for_each(Journal::handle_rewrite);
        operator.work(2);
        operator.await_promises();
    });
}

#[test]
fn nodes_with_swapped_folders_wait_until_the_swap_is_undone() {
    assert_needed(Rule::ForeignFilesCount, "doesn't wait", &options(3), |operator| {
        operator.kill(&[0, 1, 2]);
        let own: Vec<Disk> = (0..3).map(|slot| std::mem::take(operator.disk(slot))).collect();
        own.into_iter().enumerate().for_each(|(slot, it)| operator.disk((slot + 1) % 3).foreign = Some(Box::new(it)));
        operator.start(&[0, 1, 2]);
        operator.expect_waiting("other.journal");
        operator.work(5);
        operator.kill(&[0, 1, 2]);
        let own: Vec<_> = (0..3).filter_map(|slot| operator.disk((slot + 1) % 3).foreign.take()).collect();
        own.into_iter().enumerate().for_each(|(slot, it)| *operator.disk(slot) = *it);
        operator.start(&[0, 1, 2]);
        operator.expect_service(SlotSet::EMPTY, true);
    });
}

#[test]
fn nodes_that_may_not_open_their_files_wait_and_leave_them_alone() {
    let complaints = tell(&options(3), 0, &|operator| {
        (operator.world.histories.has_damaged_files, operator.world.histories.is_gentle) = (true, false);
        (0..3).for_each(|slot| operator.disk(slot).has_fixed_owner = true);
        operator.cut_all_and_start_without(SlotSet::EMPTY);
        operator.work(10);
        assert!(!serves_without(operator.world, SlotSet::EMPTY) && operator.world.why_waiting().is_some());
        (0..3).for_each(|slot| operator.disk(slot).has_fixed_owner = false);
        operator.cut_all_and_start_without(SlotSet::EMPTY);
        operator.expect_service(SlotSet::EMPTY, true);
    });
    assert_eq!(complaints, "");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn deleted_files_that_return_in_folders_that_can_t_be_synced_override_nothing() {
    for seed in 0..4 {
        let complaints = tell(&options(3), seed, &|operator| {
            (0..3).for_each(|slot| operator.disk(slot).syncs_no_folder = true);
            for absent in 0..3 {
                operator
                    .world
                    .nodes
                    .iter_mut()
                    .flat_map(|it| &mut it.journal.journal)
                    .for_each(Journal::handle_rewrite);
                operator.work(4);
                assert!(operator.disk(0).deletions() > 0);
                operator.cut_all_and_start_without(set(&[absent]));
                operator.expect_service(set(&[absent]), true);
                operator.start(&[absent]);
                operator.await_promises();
            }
        });
        assert_eq!(complaints, "", "seed {seed}");
    }
}

#[test]
fn a_key_that_a_clock_of_yesterday_has_revived_expires_once_the_clock_is_set() {
    assert_needed(Rule::LoadedDeadlinesFollowTheClock, "lives on", &options(3), |operator| {
        let ask = |world: &mut World, line: &str| {
            let request = world.run_of(&"{own}".parse().expect("a key"), line);
            let Some(Ok(Response::Run(run))) = world.ask(Slot(0), request) else { panic!("{line} isn't answered") };
            run.replies[0].clone()
        };
        ask(operator.world, "SET {own} v EX 60");
        // Without further writes both holders load the key. A copy that is filled gets only the time that is left.
        operator.world.run(3 * SECOND);
        operator.kill(&[0, 1, 2]);
        operator.world.run(100 * SECOND);
        operator.world.nodes.iter_mut().for_each(|it| it.journal.clock_behind = 86_400 * SECOND);
        operator.start(&[0, 1, 2]);
        operator.expect_service(SlotSet::EMPTY, true);
        operator.work(2);
        assert_eq!(ask(operator.world, "EXISTS {own}"), Reply::number(1));
        operator.slots().into_iter().for_each(|slot| operator.world.set_clock(slot));
        operator.work(1);
        if ask(operator.world, "EXISTS {own}") != Reply::number(0) {
            operator.world.complain("the key lives on".to_owned());
        }
    });
}

#[test]
fn hanging_disks_delay_no_failover_and_no_restart_of_one_node() {
    let complaints = tell(&options(3), 0, &|operator| {
        operator.world.nodes.iter_mut().for_each(|it| it.journal.hangs_until = Instant::FAR);
        for _ in 0..3 {
            let dead = leader(operator.world).expect("a node leads");
            operator.world.kill(dead);
            assert!(operator.work_until(SECOND, |world| serves_without(world, SlotSet::EMPTY.with(dead))));
            operator.world.start(dead);
            assert!(operator.work_until(3 * SECOND, crate::restarts::serves));
        }
    });
    assert_eq!(complaints, "");
}

#[test]
fn a_dead_node_is_replaced_and_the_new_members_go_on_by_a_majority() {
    let complaints = tell(&options(4), 0, &|operator| {
        change_members(operator, AdminAction::RemoveNode { node: "n4".to_owned() });
        operator.kill(&[2]);
        operator.work(2);
        change_members(operator, AdminAction::AddNode { node: "n4".to_owned() });
        change_members(operator, AdminAction::RemoveNode { node: "n3".to_owned() });
        operator.cut_all_and_start_without(set(&[0, 2]));
        operator.expect_service(set(&[0, 2]), true);
    });
    assert_eq!(complaints, "");
}

#[test]
fn one_node_that_objects_or_has_no_journal_ends_the_promise() {
    for has_journals in [true, false] {
        let complaints = tell(&options(5), 0, &|operator| {
            operator.stop(Slot(0));
            (operator.world.options.restarts_need_all, operator.world.options.journals) = (has_journals, has_journals);
            operator.start(&[0]);
            operator.world.options.journals = true;
            operator.work(4);
            // Without a promise, silent nodes lose their votes.
            operator.kill(&[3, 4]);
            operator.work(5);
            operator.kill(&[2]);
            operator.expect_service(set(&[2, 3, 4]), true);
        });
        assert_eq!(complaints, "", "{has_journals}");
    }
}

#[test]
fn before_the_upgrade_is_finished_a_start_needs_all_nodes() {
    let outcome = outcome_of(World::new(WorldOptions { releases: vec![Level::FOURTH], ..options(3) }, 0), |world| {
        world.expect_restores();
        let mut operator = Operator::new(world, Rng::new(0));
        assert!(operator.work_until(ANSWERS_WITHIN, is_on_all_disks));
        operator.work(2);
        operator.world.install(Slot(0), Level::NEWEST);
        operator.cut_all_and_start_without(set(&[2]));
        operator.work(10);
        operator.expect_waiting("missing nodes");
        operator.bring_all_back();
        operator.cure();
        operator.world.admin(leader(operator.world).expect("a node leads"), AdminAction::FinishUpgrade);
        assert!(operator.await_promises());
        operator.cut_all_and_start_without(set(&[2]));
        operator.expect_service(set(&[2]), true);
        0
    });
    assert_eq!(outcome.complaints, [""; 0]);
}

#[test]
fn a_new_cluster_starts_by_itself_however_early_and_often_its_power_is_cut() {
    for seed in 0..24 {
        let outcome = outcome_of(World::new(options(1 + 2 * (seed as usize % 2)), seed), |world| {
            world.expect_restores();
            let mut operator = Operator::new(world, Rng::new(seed));
            operator.world.nodes.iter_mut().for_each(|it| it.journal.scans_slowly = true);
            for _ in 0..4 {
                let is_founded = |world: &World| leading(world).is_some_and(|node| node.view().settings.is_some());
                assert!(operator.work_until(SERVES_WITHIN, is_founded), "{:?}", operator.world.why_waiting());
                // The checks must see a lone node's copies before its first write changes them.
                operator.world.run(Duration::from_millis(5));
                operator.work_for(150);
                operator.cut_all_and_start_without(SlotSet::EMPTY);
            }
            0
        });
        assert_eq!(outcome.complaints, [""; 0], "seed {seed}");
    }
}

/// Only the second node's disk records a cluster, and the other two found the next one without it.
fn forget_a_founding(operator: &mut Operator<'_>) {
    let found = |operator: &mut Operator<'_>, slots: &[u8]| {
        operator.kill(&[0, 1, 2]);
        operator.start(slots);
        operator.work_until(SERVES_WITHIN, |world| leading(world).is_some_and(|node| node.view().settings.is_some()));
    };
    // The third node's new copies don't reach its disk, so some partitions have their only current copy on the second.
    operator.world.nodes[2].journal.scans_slowly = true;
    found(operator, &[1, 2]);
    operator.work_until(Duration::from_millis(150), |_| false);
    found(operator, &[0, 1]);
    operator.world.nodes[0].journal.hangs_until = Instant::FAR;
    operator.work(1);
    operator.kill(&[0, 1]);
    operator.world.nodes[0].journal.hangs_until = Instant::ZERO;
    found(operator, &[0, 2]);
    operator.work(3);
    operator.start(&[1]);
    operator.expect_current_copies_served(SlotSet::first(3));
}

#[test]
fn neither_a_run_nor_a_start_deletes_the_copies_from_before_a_founding_that_the_others_may_forget() {
    assert_needed(Rule::AncestorsAwaitRecordedFoundings, "don't serve", &options(3), forget_a_founding);
}

#[test]
fn fills_that_send_one_record_at_a_time_may_outlast_the_operators_first_wait() {
    assert_eq!(Majorities::of(5).run(791).complaints, [""; 0]);
}

/// Otherwise each process of a crash loop would leave another copy of the data behind.
#[test]
fn healthy_disks_delay_no_deletion_of_the_files_from_before_a_founding() {
    let complaints = tell(&options(3), 0, &|operator| {
        operator.kill(&[0, 1, 2]);
        let files = |operator: &mut Operator<'_>, slot| operator.disk(slot).list().expect("the disk works").numbers;
        let earlier = [0, 1, 2].map(|slot| files(operator, slot));
        operator.start(&[0, 1, 2]);
        let are_replaced = |world: &World| {
            let mut reports = world.nodes.iter().map(|process| process.journal.journal.as_ref().map(Journal::report));
            reports.all(|report| report.is_some_and(|report| report.has_replaced_inherited))
        };
        assert!(operator.work_until(SERVES_WITHIN, are_replaced));
        operator.work_until(SECOND / 5, |_| false);
        for (slot, earlier) in earlier.iter().enumerate() {
            let left = files(operator, slot);
            assert!(!left.iter().any(|file| earlier.contains(file)), "node {slot} had {earlier:?}, and has {left:?}");
        }
    });
    assert_eq!(complaints, "");
}

/// Checks that the cluster serves, and that its nodes soon stop asking each other for syncs.
fn expect_no_rounds(operator: &mut Operator<'_>) {
    operator.work(8);
    assert!(leading(operator.world).is_some_and(|node| node.view().settings.is_some()));
    // A round lasts for less than a step of `run_until`.
    for _ in 0..6000 {
        operator.world.run(Duration::from_micros(500));
        let mut nodes = operator.world.running().into_iter().filter_map(|slot| operator.world.node(slot));
        assert!(!nodes.any(|node| node.control().has_sync_round()), "the rounds don't end");
    }
}

#[test]
fn files_that_wait_for_absent_nodes_cause_no_rounds_of_syncs() {
    let complaints = tell(&options(5), 0, &|operator| {
        operator.kill(&[0, 1, 2, 3, 4]);
        operator.start(&[0, 1]);
        operator.work(1);
        (operator.world.histories.is_blind, operator.world.histories.has_accepted_loss) = (true, true);
        operator
            .world
            .admin(Slot(0), AdminAction::InitForce { without: set(&[2, 3, 4]).iter().map(node_name).collect() });
        operator.work(3);
        assert!(matches!(operator.world.accept_cost(), Some(Ok(_))));
        expect_no_rounds(operator);
    });
    assert_eq!(complaints, "");
}

#[test]
fn files_that_wait_for_hung_disks_cause_no_rounds_of_syncs() {
    let complaints = tell(&options(3), 0, &|operator| {
        operator.kill(&[0, 1, 2]);
        operator.start(&[0, 1, 2]);
        (1..3).for_each(|slot| operator.disk(slot).stalled_until = Instant::FAR);
        expect_no_rounds(operator);
    });
    assert_eq!(complaints, "");
}

#[test]
fn an_old_file_that_names_a_node_as_removed_forces_no_founding() {
    let complaints = tell(&options(5), 0, &|operator| {
        change_members(operator, AdminAction::RemoveNode { node: node_name(Slot(2)) });
        operator.disk(0).is_read_only = true;
        operator.world.histories.has_full_disk = true;
        start_if_ended(operator.world, Slot(2));
        change_members(operator, AdminAction::AddNode { node: node_name(Slot(2)) });
        operator.kill(&[0, 1, 2, 3, 4]);
        operator.start(&[0]);
        operator.work(4);
        operator.start(&[1, 3, 4]);
        operator.expect_service(set(&[2]), false);
        let state = leading(operator.world).and_then(|node| node.control().state()).expect("a leader");
        assert!(state.promise().run < Promise::FORCED_LEAP, "the founding counts as forced");
    });
    assert_eq!(complaints, "");
}
