//! The traps of a recovery from journals. Each story goes well, and goes wrong if its rule is broken.

use std::cell::Cell;

use jumpgate_types::api::{AdminAction, Response};
use jumpgate_types::base::rule::Rule;
use jumpgate_types::base::{ClusterId, Instant, Level, PartitionId};

use super::*;
use crate::disk::Disk;
use crate::majorities::{SERVES_WITHIN, leading};
use crate::requests::node_name;
use crate::scenario::{get, put};
use crate::stories::{SECOND, assert_needed, set, tell};

const CONFIRMED: &str = "that WAITAOF has confirmed";
const UNSERVED: &str = "aren't served";

fn two_copies(nodes: usize) -> WorldOptions {
    WorldOptions { replicas: Some(2), ..Overlaps::of(nodes).world }
}

/// Seven nodes have a majority without the three holders of a partition.
fn three_copies_of_seven() -> WorldOptions {
    WorldOptions { replicas: Some(3), ..Overlaps::of(7).world }
}

impl Operator<'_> {
    fn slow_down_fills(&mut self) {
        self.work(3);
        self.world.network.bulk_delay = SECOND / 2;
    }

    fn work_ms(&mut self, ms: u64) {
        self.work_until(Duration::from_millis(ms), |_| false);
    }

    /// The in-sync nodes of the first partition.
    fn holders(&self) -> Vec<u8> {
        leading(self.world).expect("a node leads").view().table[0].in_sync.iter().map(|slot| slot.0).collect()
    }

    fn expect(&mut self, is_true: bool, otherwise: &str) {
        if !is_true && !self.world.is_broken() {
            self.world.complain(otherwise.to_owned());
        }
    }

    fn expect_all_served(&mut self) {
        let is_served = self.work_until(SERVES_WITHIN, |world| world.unserved().is_empty());
        self.expect(is_served, &format!("{:?} {UNSERVED}: {}", self.world.unserved(), self.world.advice_at(Slot(0))));
        self.work_ms(300);
    }

    /// Cuts the power of all nodes, and starts all but the `absent` ones on sound disks.
    fn reboot_without(&mut self, absent: &[u8]) -> SlotSet {
        for slot in self.slots() {
            self.cut_power(slot);
            let host = &mut self.world.nodes[slot.index()].journal;
            host.disk.stalled_until = Instant::ZERO;
            host.hangs_until = Instant::ZERO;
        }
        let present = SlotSet::first(self.world.options.nodes).difference(set(absent));
        present.iter().for_each(|slot| self.world.start(slot));
        present
    }

    /// The same, but the `late` nodes start at last. No operator may be needed.
    fn reboot_with_late(&mut self, late: &[u8]) {
        let present = self.reboot_without(late);
        self.expect_current_copies_served(present);
        self.start(late);
        self.expect_all_served();
    }

    /// Of three nodes, the first fails, and the others follow after `ms`. The second stays away, with the last copies.
    fn lose_last_holder(&mut self, ms: u64) -> SlotSet {
        self.slow_down_fills();
        self.kill(&[0]);
        self.work_ms(ms);
        let present = self.reboot_without(&[1]);
        self.world.network.calm();
        present
    }

    /// Of three nodes, two reboot and found a cluster. They hear the third, which survives and hears nothing.
    fn reboot_beside_deaf_survivor(&mut self) {
        self.kill(&[0, 1]);
        self.deafen(Slot(2));
        self.start(&[0, 1]);
        self.work(8);
    }

    /// A holder of the first partition leaves its in-sync set and runs on. The power of the others fails, and their journals have
    /// less than its own. Returns that node, and the others.
    fn leave_with_newer_files(&mut self) -> (Slot, Vec<u8>) {
        self.slow_down_fills();
        let mut last = self.holders();
        let left = Slot(last.remove(0));
        for slot in &last {
            self.world.nodes[usize::from(*slot)].journal.hangs_until = self.world.now + 2 * SECOND;
        }
        self.work(1);
        self.world.suspend(left, SECOND / 4);
        self.work_ms(400);
        self.kill(&last);
        (left, last)
    }

    /// The holders of the first partition lose their power one after the other. The last one is a stand-in, whose journal doesn't
    /// have the partition yet. Returns that node.
    fn lose_unrecorded_copy(&mut self) -> u8 {
        let first = self.holders();
        self.kill(&first[..1]);
        let in_sync = |world: &World| leading(world).map(|node| node.view().table[0].in_sync).unwrap_or_default();
        assert!(self.world.run_until(SERVES_WITHIN, |world| !in_sync(world).is_subset(set(&first))));
        let stand_in = in_sync(self.world).difference(set(&first)).lowest().expect("it is in sync");
        self.world.nodes[stand_in.index()].journal.hangs_until = Instant::FAR;
        self.kill(&first[1..]);
        assert!(self.world.run_until(SERVES_WITHIN, |world| in_sync(world) == set(&[stand_in.0])));
        self.cut_power(stand_in);
        self.world.nodes[stand_in.index()].journal.hangs_until = Instant::ZERO;
        stand_in.0
    }

    fn expect_first_partition_to_wait_after_a_cut(&mut self) {
        let present = self.reboot_without(&[]);
        self.expect_current_copies_served(present);
        self.expect(self.world.unserved().contains(&PartitionId(0)), "an older copy continues");
    }

    fn expect_newer_files(&mut self, slot: Slot) {
        let is_told = |world: &World| {
            let nodes = world.full_status(Slot(0)).map(|answer| answer.journal.nodes).unwrap_or_default();
            nodes.iter().any(|node| node.node == node_name(slot) && node.has_newer_files)
                && world.nodes[slot.index()].journal.disk.set_aside > 0
        };
        let is_told = self.work_until(SERVES_WITHIN, is_told);
        self.expect(is_told, "the newer files aren't set aside as such");
    }
}

#[test]
fn a_survivor_that_was_declared_down_is_no_last_holder_of_the_next_write() {
    for seed in 0..3 {
        let complaints = tell(&two_copies(3), seed, &|operator| {
            operator.slow_down_fills();
            let leader = leading(operator.world).expect("a node leads").view().me.slot;
            let cut_off = operator.world.draw_other(&mut operator.rng, leader);
            operator.world.network.isolate(cut_off, false, true);
            operator.work_until(2 * SECOND, |world| leading(world).is_some_and(|it| !it.view().up.contains(cut_off)));
            operator.work_ms(60);
            let others: Vec<u8> = (0..3).filter(|slot| *slot != cut_off.0).collect();
            operator.kill(&others);
            operator.world.network.cuts.clear();
            operator.start(&others);
            operator.expect_all_served();
        });
        assert_eq!(complaints, "", "seed {seed}");
    }
}

#[test]
fn a_crash_and_a_pause_lose_no_write() {
    assert_needed(Rule::OnlyCurrentCopiesContinue, "left the in-sync set", &two_copies(3), |operator| {
        operator.slow_down_fills();
        operator.kill(&[0]);
        operator.work_ms(600);
        operator.world.suspend(Slot(1), 5 * SECOND);
        operator.start(&[0]);
        operator.work(5);
        operator.expect_all_served();
        operator.expect(!operator.world.counts.contains_key("writes lost"), "writes are lost");
    });
}

#[test]
fn partitions_return_after_two_restarts_in_a_row() {
    assert_needed(Rule::CurrentCopiesRevive, UNSERVED, &two_copies(3), |operator| {
        operator.slow_down_fills();
        for slot in [0, 1] {
            operator.kill(&[slot]);
            operator.start(&[slot]);
            operator.work(1);
        }
        operator.expect_all_served();
    });
}

#[test]
fn no_write_is_confirmed_while_the_disks_call_a_dead_node_in_sync() {
    assert_needed(Rule::ConfirmationsAwaitRecordedExits, CONFIRMED, &two_copies(3), |operator| {
        operator.slow_down_fills();
        operator.world.nodes[0].journal.hangs_until = Instant::FAR;
        operator.work_ms(1800);
        operator.kill(&[0]);
        operator.world.nodes[2].journal.hangs_until = Instant::FAR;
        operator.work_ms(600);
        operator.reboot_with_late(&[1]);
    });
}

#[test]
fn the_old_snapshot_of_a_refilled_node_does_not_continue() {
    assert_needed(Rule::CopiesCountFromTheirEntry, CONFIRMED, &two_copies(5), |operator| {
        let refilled = operator.holders()[0];
        operator.kill(&[refilled]);
        operator.work(4);
        let late = operator.holders();
        operator.start(&[refilled]);
        operator.world.nodes[usize::from(refilled)].journal.hangs_until = Instant::FAR;
        operator.work(2);
        operator.reboot_with_late(&late);
    });
}

#[test]
fn a_volume_that_was_rolled_back_does_not_continue() {
    assert_needed(Rule::CopiesReachKnownCheckpoints, CONFIRMED, &two_copies(3), |operator| {
        let snapshot = operator.disk(0).synced_part();
        operator.work(8);
        operator.kill(&[0]);
        *operator.disk(0) = snapshot;
        operator.world.distrust_disk(Slot(0), None);
        operator.reboot_with_late(&[1]);
    });
}

#[test]
fn a_journal_that_confirmations_have_skipped_does_not_continue() {
    assert_needed(Rule::LaggingJournalsAreNotCurrent, CONFIRMED, &two_copies(5), |operator| {
        let holders = operator.holders();
        operator.world.nodes[usize::from(holders[0])].journal.hangs_until = Instant::FAR;
        operator.work(7);
        operator.reboot_with_late(&holders[1..]);
    });
}

#[test]
fn founders_go_on_after_they_have_failed_before_their_first_checkpoint() {
    assert_needed(Rule::TakenCopiesStayCurrent, UNSERVED, &two_copies(3), |operator| {
        operator.slow_down_fills();
        operator.reboot_without(&[2]);
        operator.world.run_until(SERVES_WITHIN, |world| world.unserved().is_empty());
        operator.world.nodes[0].journal.hangs_until = Instant::FAR;
        operator.work(1);
        operator.reboot_without(&[2]);
        operator.expect_all_served();
    });
}

#[test]
fn a_partition_awaits_a_survivor_that_the_founders_hear() {
    assert_needed(Rule::PartitionsAwaitHeardSurvivors, "without the survivor", &two_copies(3), |operator| {
        operator.reboot_beside_deaf_survivor();
        let waiting = operator.world.unserved().len();
        operator.expect(waiting > 0, "partitions go on without the survivor");
        operator.expect(waiting < operator.world.options.partitions.into(), "the other partitions wait, too");
        operator.world.network.calm();
        operator.expect_all_served();
    });
}

#[test]
fn a_survivor_that_pauses_during_the_bootstrap_is_left_out_only_after_seconds() {
    let copies_everywhere = WorldOptions { replicas: Some(3), ..Overlaps::of(3).world };
    for (pause, is_left_out) in [(SECOND, false), (8 * SECOND, true)] {
        let complaints = tell(&copies_everywhere, 0, &|operator| {
            let survivor = Slot(2);
            let old = operator.world.node(survivor).expect("it runs").view().cluster;
            // So the last writes are in no other journal.
            (0..2).for_each(|slot| operator.disk(slot).stalled_until = operator.world.now + SECOND);
            operator.work(1);
            operator.kill(&[0, 1]);
            operator.work(2);
            operator.start(&[0, 1]);
            let is_founder = |world: &World| {
                world.node(survivor).is_some_and(|node| ![old, ClusterId::NONE].contains(&node.view().cluster))
            };
            assert!(operator.world.run_until(SERVES_WITHIN, is_founder));
            operator.world.pause(survivor, pause);
            operator.expect_all_served();
            assert_eq!(operator.world.counts.contains_key("writes lost"), is_left_out, "after a pause of {pause:?}");
        });
        assert_eq!(complaints, "", "after a pause of {pause:?}");
    }
}

#[test]
fn a_founder_that_is_cut_off_before_the_founding_command_joins_the_next_cluster() {
    assert_needed(Rule::FoundersLeaveFailedFoundings, "removed or absent", &two_copies(3), |operator| {
        operator.reboot_without(&[]);
        let is_member = |world: &World| world.node(Slot(1)).is_some_and(|node| node.view().cluster != ClusterId::NONE);
        assert!(operator.world.run_until(SERVES_WITHIN, is_member));
        // The other two elect a leader, which waits for this node's report.
        operator.kill(&[0]);
        operator.work(1);
        operator.split_off(&[1]);
        operator.kill(&[2]);
        operator.start(&[0, 2]);
        operator.work(8);
        operator.world.network.calm();
        operator.await_promises();
    });
}

#[test]
fn a_survivor_that_goes_deaf_is_no_rival_of_the_next_cluster() {
    const RIVAL: &str = "an ancestor is named as a rival";
    assert_needed(Rule::ClaimedLeadersExpire, RIVAL, &two_copies(3), |operator| {
        operator.world.nodes[0].journal.loads_for = SECOND / 2;
        operator.split_off(&[0]);
        operator.kill(&[2]);
        operator.start(&[2]);
        operator.work(8);
        // The first node leaves its cluster when it hears that the others run a successor.
        let offers = |world: &World| world.counts.get("memory offered").copied();
        let before = offers(operator.world);
        operator.world.network.calm();
        assert!(operator.world.run_until(SERVES_WITHIN, |world| offers(world) > before));
        operator.deafen(Slot(1));
        operator.work(10);
        let has_rival = operator.world.full_status(Slot(0)).is_some_and(|answer| !answer.rivals.is_empty());
        operator.expect(!has_rival, RIVAL);
    });
}

#[test]
fn a_survivor_keeps_its_copies_if_its_next_cluster_fails_at_once() {
    assert_needed(Rule::SurvivorsKeepTheirCopies, "has lost a write", &two_copies(3), |operator| {
        operator.disk(2).is_read_only = true;
        (0..2).for_each(|slot| operator.disk(slot).stalled_until = operator.world.now + SECOND);
        operator.work(1);
        operator.reboot_beside_deaf_survivor();
        operator.disk(2).is_read_only = false;
        operator.world.network.calm();
        let cluster = |world: &World, slot| {
            world.node(Slot(slot)).filter(|node| node.view().settings.is_some()).map(|node| node.view().cluster)
        };
        assert!(operator.world.run_until(SERVES_WITHIN, |world| cluster(world, 2) == cluster(world, 0)));
        operator.kill(&[0, 1]);
        operator.start(&[0, 1]);
        operator.expect_all_served();
    });
}

#[test]
fn a_majority_goes_on_beside_a_node_that_hears_nothing() {
    for deaf in [Slot(0), Slot(2)] {
        assert_needed(Rule::FoundersHearEachOther, UNSERVED, &two_copies(3), |operator| {
            operator.deafen(deaf);
            operator.reboot_without(&[]);
            operator.expect_all_served();
        });
    }
}

#[test]
fn all_nodes_go_on_if_half_of_them_have_lost_their_disks() {
    assert_needed(Rule::HalfSufficeAsWitnesses, UNSERVED, &Overlaps::of(4).world, |operator| {
        set(&[2, 3]).iter().for_each(|slot| operator.wipe(slot));
        operator.reboot_without(&[]);
        operator.expect_all_served();
    });
}

#[test]
fn confirmations_go_on_beside_a_waiting_partition_and_leave_out_its_last_writes() {
    assert_needed(Rule::WaitingPartitionsCastDoubt, CONFIRMED, &two_copies(5), |operator| {
        let holders = operator.holders();
        operator.kill(&holders);
        operator.work(6);
        let leader = operator.world.leader().and_then(|slot| operator.world.full_status(slot)).expect("a node leads");
        operator.expect(leader.journal.behind_ms.first().is_some_and(|ms| *ms < 2000), "nothing is confirmed");
        operator.start(&holders);
        operator.expect_all_served();
    });
}

#[test]
fn half_of_the_nodes_answer_all_reads_after_their_restarts() {
    assert_needed(Rule::LoadedCopiesAnswerReads, "can't be read", &Overlaps::of(4).world, |operator| {
        let keys: Vec<String> = (0..30).map(|number| format!("key-{number}")).collect();
        for key in &keys {
            assert!(matches!(operator.world.ask(Slot(0), put(key, key)), Some(Ok(_))));
        }
        operator.work(2);
        operator.kill(&[2, 3]);
        for restarted in [0, 1] {
            operator.kill(&[restarted]);
            operator.start(&[restarted]);
            operator.work(5);
            for (key, slot) in keys.iter().flat_map(|key| [(key, Slot(0)), (key, Slot(1))]) {
                let answer = operator.world.ask(slot, get(key));
                let is_read = matches!(&answer, Some(Ok(Response::Value(found))) if found.degraded && found.bytes == key.clone().into_bytes().into());
                operator.expect(is_read, &format!("{key} can't be read at {slot}: {answer:?}"));
            }
        }
        operator.start(&[2]);
        operator.expect_all_served();
    });
}

#[test]
fn one_recover_restores_what_waits_and_the_last_holder_keeps_its_newer_files() {
    assert_needed(Rule::NewerFilesAreSetAside, "files", &two_copies(3), |operator| {
        let present = operator.lose_last_holder(1500);
        let is_served = operator.expect_current_copies_served(present);
        operator.expect(!is_served, "no partition waits for the last holder");
        operator.recover(Slot(0));
        operator.start(&[1]);
        operator.expect_newer_files(Slot(1));
    });
}

#[test]
fn a_late_node_that_old_volumes_have_outvoted_calls_its_files_newer() {
    assert_needed(Rule::NewerFilesAreSetAside, "files", &two_copies(3), |operator| {
        let snapshots = [0, 1].map(|slot| operator.disk(slot).synced_part());
        operator.work(8);
        operator.kill(&[0, 1, 2]);
        snapshots.into_iter().enumerate().for_each(|(slot, snapshot)| *operator.disk(slot) = snapshot);
        // No running node can know what the volumes lack.
        operator.world.histories.has_accepted_loss = true;
        operator.start(&[0, 1]);
        operator.expect_all_served();
        operator.start(&[2]);
        operator.expect_newer_files(Slot(2));
    });
}

#[test]
fn the_settings_accept_a_loss_only_up_to_their_limit() {
    for (limit_ms, goes_on) in [(4000, true), (200, false)] {
        let options = WorldOptions { accepted_loss_max: Some(Duration::from_millis(limit_ms)), ..two_copies(3) };
        let complaints = tell(&options, 0, &|operator| {
            operator.lose_last_holder(1500);
            assert_eq!(operator.work_until(2 * SERVES_WITHIN, |world| world.unserved().is_empty()), goes_on);
            operator.work(1);
            let reported = operator.world.full_status(Slot(0)).expect("it runs").journal.revived.concat();
            assert_eq!(reported.contains("accepted loss"), goes_on, "{reported}");
        });
        assert_eq!(complaints, "", "up to {limit_ms} ms");
    }
}

#[test]
fn recover_works_while_a_removed_node_is_still_configured() {
    let complaints = tell(&two_copies(4), 0, &|operator| {
        let leader = operator.world.leader().expect("a node leads");
        operator.world.admin(leader, AdminAction::RemoveNode { node: node_name(Slot(3)) });
        operator.work(8);
        operator.reboot_without(&[1, 2, 3]);
        operator.work(5);
        operator.recover(Slot(0));
    });
    assert_eq!(complaints, "");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_node_that_has_missed_a_compaction_of_the_log_sets_no_file_aside() {
    let complaints = tell(&two_copies(3), 0, &|operator| {
        operator.kill(&[2]);
        let has_compacted = |world: &World| {
            leading(world).and_then(|node| node.control().raft()).is_some_and(|raft| raft.snapshot_index().0 > 1000)
        };
        assert!((0..60).any(|_| {
            operator.world.run(60 * SECOND);
            has_compacted(operator.world)
        }));
        operator.start(&[2]);
        assert!(operator.await_promises());
        assert_eq!(operator.set_aside(), 0);
    });
    assert_eq!(complaints, "");
}

#[test]
fn newer_files_stay_although_no_founder_knows_that_its_survivor_was_expelled() {
    assert_needed(Rule::NewerFilesAreSetAside, "files", &two_copies(3), |operator| {
        operator.world.nodes[0].journal.hangs_until = Instant::FAR;
        operator.split_off(&[1]);
        operator.work(2);
        operator.kill(&[0, 2]);
        operator.world.nodes[0].journal.hangs_until = Instant::ZERO;
        operator.world.network.calm();
        operator.start(&[0]);
        operator.expect_all_served();
        operator.start(&[2]);
        operator.expect_newer_files(Slot(2));
    });
}

#[test]
fn a_running_node_that_has_left_the_in_sync_set_keeps_its_newer_files() {
    for is_cut_off in [false, true] {
        assert_needed(Rule::NewerFilesAreSetAside, "files", &three_copies_of_seven(), |operator| {
            let (left, last) = operator.leave_with_newer_files();
            if is_cut_off {
                operator.split_off(&[left.0]);
            }
            operator.work(1);
            operator.start(&last);
            operator.work(8);
            operator.world.network.calm();
            operator.expect_all_served();
            operator.expect(operator.world.counts.contains_key("trace of lost writes"), "no disk has a lost write");
            operator.expect_newer_files(left);
        });
    }
}

#[test]
fn newer_files_stay_although_their_node_dies_while_it_replaces_them() {
    let has_died_in_time = Cell::new(false);
    let story = |operator: &mut Operator<'_>| {
        let (left, last) = operator.leave_with_newer_files();
        operator.work(1);
        operator.start(&last);
        operator.world.network.calm();
        operator.world.nodes[left.index()].journal.scans_slowly = true;
        // The journal's new file has the refilled copy, and its older file is still there.
        let is_hidden = |world: &World| {
            let report = world.nodes[left.index()].journal.journal.as_ref().expect("it runs").report();
            report.has_newer_files && report.on_disk.as_ref().is_some_and(|(_, whole)| whole.contains(PartitionId(0)))
        };
        assert!(operator.work_until(2 * SERVES_WITHIN, is_hidden));
        has_died_in_time.set(operator.disk(left.index()).set_aside == 0);
        operator.world.kill(left);
        operator.start(&[left.0]);
        let is_kept =
            operator.work_until(2 * SERVES_WITHIN, |world| world.nodes[left.index()].journal.disk.set_aside > 0);
        operator.expect(is_kept, "no file is set aside");
    };
    // The older file outlasts that moment if it has a stand-in's copy that the owners' disks still lack. At level 7 such
    // a stand-in isn't dismissed.
    let options = WorldOptions { releases: vec![Level::SIXTH; 7], ..three_copies_of_seven() };
    for seed in 0..12 {
        assert_eq!(tell(&options, seed, &story), "", "seed {seed}");
        if has_died_in_time.get() {
            return;
        }
    }
    panic!("in no seed the node dies before its older file is set aside");
}

#[test]
fn a_revival_that_loses_nothing_sets_no_file_aside() {
    let complaints = tell(&three_copies_of_seven(), 0, &|operator| {
        operator.slow_down_fills();
        let holders = operator.holders();
        operator.world.suspend(Slot(holders[0]), SECOND / 4);
        operator.work_ms(400);
        operator.split_off(&holders[..1]);
        holders[1..].iter().for_each(|slot| operator.world.kill(Slot(*slot)));
        operator.start(&holders[1..]);
        operator.work(8);
        operator.world.network.calm();
        operator.expect_all_served();
        operator.work(5);
        assert!(!operator.world.full_status(Slot(0)).expect("it runs").journal.revived.is_empty());
        assert_eq!(operator.disk(holders[0].into()).set_aside, 0);
    });
    assert_eq!(complaints, "");
}

#[test]
fn a_node_that_has_joined_just_before_a_power_cut_keeps_its_newer_files() {
    let complaints = tell(&two_copies(4), 0, &|operator| {
        let node = || node_name(Slot(3));
        let ask = |world: &mut World, action| world.admin(world.leader().expect("a node leads"), action);
        ask(operator.world, AdminAction::RemoveNode { node: node() });
        operator.work(8);
        ask(operator.world, AdminAction::AddNode { node: node() });
        operator.start(&[3]);
        let has_joined = |world: &World| leading(world).is_some_and(|it| it.view().registered(Slot(3)).is_some());
        assert!(operator.world.run_until(SERVES_WITHIN, has_joined));
        // The other nodes have promised to count it, but record no state that has it.
        (0..3).for_each(|slot| operator.world.nodes[slot].journal.hangs_until = Instant::FAR);
        operator.world.histories.is_blind = true;
        operator.work(2);
        operator.reboot_without(&[3]);
        operator.expect_all_served();
        ask(operator.world, AdminAction::AddNode { node: node() });
        operator.start(&[3]);
        operator.expect_newer_files(Slot(3));
    });
    assert_eq!(complaints, "");
}

#[test]
fn a_power_cut_that_takes_a_new_copy_first_needs_no_operator() {
    for seed in 0..3 {
        let complaints = tell(&two_copies(7), seed, &|operator| {
            operator.lose_unrecorded_copy();
            // By then the other journals know that the partition has no primary.
            operator.work_ms(1200);
            operator.reboot_without(&[]);
            operator.expect_all_served();
        });
        assert_eq!(complaints, "", "seed {seed}");
    }
}

#[test]
fn a_power_cut_does_not_hide_that_the_last_holder_has_returned_without_its_files() {
    for is_return_recorded in [true, false] {
        let complaints = tell(&two_copies(7), 0, &|operator| {
            let last = operator.lose_unrecorded_copy();
            if !is_return_recorded {
                operator.work_ms(1200);
                operator.world.nodes.iter_mut().for_each(|it| it.journal.hangs_until = Instant::FAR);
                operator.world.nodes[usize::from(last)].journal.hangs_until = Instant::ZERO;
            }
            *operator.disk(last.into()) = Disk::default();
            operator.start(&[last]);
            let has_state = |world: &World| world.nodes[usize::from(last)].journal.disk.synced_part().bytes() > 500;
            assert!(operator.work_until(SERVES_WITHIN, has_state));
            operator.work_ms(if is_return_recorded { 1200 } else { 100 });
            operator.expect_first_partition_to_wait_after_a_cut();
        });
        assert_eq!(complaints, "", "recorded: {is_return_recorded}");
    }
}

#[test]
fn a_last_holder_with_an_older_volume_does_not_pass_for_a_new_copy() {
    let complaints = tell(&two_copies(7), 0, &|operator| {
        let holders = operator.holders();
        let older = operator.disk(holders[1].into()).synced_part();
        operator.slow_down_fills();
        operator.work(2);
        for slot in &holders {
            operator.kill(&[*slot]);
            operator.work_ms(300);
        }
        operator.work_ms(900);
        *operator.disk(holders[1].into()) = older;
        operator.world.distrust_disk(Slot(holders[1]), None);
        operator.expect_first_partition_to_wait_after_a_cut();
    });
    assert_eq!(complaints, "");
}

#[test]
fn a_second_power_cut_loses_no_more_than_the_first_while_snapshots_are_slow() {
    assert_needed(Rule::LoadedCopiesAreContinued, "has lost", &two_copies(3), |operator| {
        operator.work(10);
        operator.world.nodes.iter_mut().for_each(|it| it.journal.scans_slowly = true);
        operator.reboot_without(&[]);
        operator.expect_all_served();
        operator.work_ms(2200);
        operator.world.histories.is_gentle = true;
        operator.reboot_without(&[]);
        operator.expect_all_served();
    });
}

#[test]
fn the_time_reported_after_a_second_power_cut_is_no_later_than_the_loss_of_the_first() {
    assert_needed(Rule::EarlierLossesCount, "that the last start has lost", &two_copies(3), |operator| {
        let hang = |operator: &mut Operator<'_>, slots: [usize; 2]| {
            for slot in slots {
                operator.world.nodes[slot].journal.hangs_until = operator.world.now + Duration::from_millis(1500);
            }
            operator.work_ms(1400);
        };
        // The partitions of the first two nodes lose more than the others.
        hang(operator, [0, 1]);
        operator.reboot_without(&[]);
        operator.work_until(SERVES_WITHIN, |world| world.unserved().is_empty());
        // They get new checkpoints, while those of the last two nodes keep theirs from just before the first cut.
        hang(operator, [1, 2]);
        operator.reboot_without(&[]);
        operator.expect_all_served();
    });
}
