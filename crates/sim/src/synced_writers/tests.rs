//! What a synced write costs, and the traps of its confirmation. Each story goes wrong if its rule is broken.

use jumpgate_types::base::Level;
use jumpgate_types::base::rule::Rule;

use super::*;
use crate::held_replies::HeldReplies;
use crate::majorities::{SERVES_WITHIN, leading};
use crate::power_cuts::Operator;
use crate::scenario::put;
use crate::stories::{SECOND, assert_needed, tell};
use crate::{Overlaps, WorldOptions};

const MILLISECOND: Duration = Duration::from_millis(1);
const LACKS: &str = "lacks in";
const SLOW: &str = "is held for";

fn two_copies(nodes: usize) -> WorldOptions {
    WorldOptions { replicas: Some(2), has_tiny_steps: false, ..Overlaps::of(nodes).world }
}

impl Operator<'_> {
    /// From now on the clients' writes are synced, through `gateway`, on disks whose syncs take a millisecond.
    fn sync_writes_at(&mut self, gateway: Slot) {
        self.world.nodes.iter_mut().for_each(|process| process.journal.disk.sync_takes = MILLISECOND);
        self.world.run(2 * SECOND);
        let next_write = self.world.histories.writes.next_number();
        let writers = HeldReplies::new(self.rng.below(1 << 32));
        self.world.synced_writers =
            Some(HeldReplies { gateway: Some(gateway), always_reads_disks: true, next_write, ..writers });
    }

    /// The in-sync nodes of the partition of `key`, the primary first, and then the other nodes.
    fn nodes_by_role(&self, key: &str) -> Vec<Slot> {
        let view = leading(self.world).expect("a node leads").view();
        let record = &view.table[view.partition_of(key.as_bytes()).expect("it is founded").index()];
        let mut slots = self.slots();
        slots.sort_by_key(|slot| (record.primary != Some(*slot), !record.in_sync.contains(*slot)));
        slots
    }

    /// Writes a new value, and returns once that is committed.
    fn write(&mut self, key: &str) {
        let gateway = self.world.synced_writers.as_ref().and_then(|writers| writers.gateway).expect("it is chosen");
        let before = self.world.histories.writes.next_number();
        self.world.submit(gateway, put(key, &self.world.now.0.to_string()));
        let deadline = self.world.now + SERVES_WITHIN;
        while self.world.histories.writes.next_number() == before && !self.world.is_broken() {
            assert!(self.world.now < deadline, "the write isn't committed");
            self.world.run(Duration::from_micros(50));
        }
    }

    /// Waits until no reply is held any more. Returns how long the last acknowledged one was held.
    fn await_replies(&mut self) -> Option<Duration> {
        let is_done = |world: &World| world.synced_writers.as_ref().is_some_and(|writers| writers.replies.is_empty());
        self.world.run_until(PATIENCE + SECOND, is_done);
        self.world.synced_writers.as_mut()?.last_acknowledged.take().map(|(_, held_for)| held_for)
    }

    fn expect_reply_within(&mut self, most: Duration) {
        let held_for = self.await_replies();
        if held_for.is_none_or(|held_for| held_for > most) && !self.world.is_broken() {
            self.world.complain(format!("a reply {SLOW} {held_for:?}"));
        }
    }

    fn syncs(&self) -> u64 {
        self.world.nodes.iter().map(|process| process.journal.disk.syncs).max().unwrap_or(0)
    }
}

#[test]
fn a_write_waits_for_one_sync_and_some_round_trips() {
    for gateway in (0..3).map(Slot) {
        assert_needed(Rule::WaitersHastenCommitNotices, SLOW, &two_copies(3), |operator| {
            operator.sync_writes_at(gateway);
            for number in 0..10 {
                operator.write(&format!("key-{number}"));
                // A periodic sync may be under way, and the way of a message takes up to 0.15 ms.
                operator.expect_reply_within(3 * MILLISECOND);
                operator.world.run(SECOND / 7);
            }
        });
    }
}

#[test]
fn from_level_7_on_waitaof_waits_for_no_timer() {
    for (level, is_quick) in [(Level::SIXTH, false), (Level::NEWEST, true)] {
        let options = WorldOptions { releases: vec![level, Level::NEWEST, Level::NEWEST], ..two_copies(3) };
        let complaints = tell(&options, 0, &|operator| {
            operator.sync_writes_at(Slot(1));
            let mut request = SyncRequest::of(SyncScope::Served, Duration::ZERO);
            request.disks = 2;
            for _ in 0..10 {
                let world = &mut *operator.world;
                let begun = world.clock(Slot(1));
                world.nodes[1].node.as_mut().expect("it runs").handle_sync_waiter(begun, begun);
                world.settle(Slot(1));
                world.run(3 * MILLISECOND);
                let confirmations = world.node(Slot(1)).expect("it runs").control().confirmations(world.clock(Slot(1)));
                assert_eq!(confirmations.outcome(&request, begun) == SyncOutcome::Synced { disks: 2 }, is_quick);
                world.run(SECOND / 7);
            }
        });
        assert_eq!(complaints, "");
    }
}

#[test]
fn level_6_confirms_by_its_timers() {
    let options = WorldOptions { releases: vec![Level::SIXTH, Level::NEWEST, Level::NEWEST], ..two_copies(3) };
    let complaints = tell(&options, 0, &|operator| {
        operator.sync_writes_at(Slot(1));
        let mut longest = Duration::ZERO;
        for _ in 0..5 {
            operator.write("key");
            longest = longest.max(operator.await_replies().expect("it is acknowledged"));
        }
        assert!((SECOND / 2..2 * SECOND).contains(&longest), "{longest:?}");
    });
    assert_eq!(complaints, "");
}

#[test]
fn clients_share_their_syncs_and_none_follow_without_clients() {
    let complaints = tell(&two_copies(3), 0, &|operator| {
        operator.sync_writes_at(Slot(1));
        let before = operator.syncs();
        for number in 0..64 {
            operator.world.submit(Slot(1), put(&format!("key-{number}"), "new"));
            operator.world.run(Duration::from_micros(20));
        }
        operator.world.run(10 * MILLISECOND);
        assert_eq!(operator.world.counts["synced write acknowledged"], 64);
        let after_clients = operator.syncs();
        assert!(after_clients - before <= 4, "{} syncs", after_clients - before);
        // Each second has a checkpoint, and the simulator's small files are often rewritten.
        operator.world.run(2 * SECOND);
        assert!(operator.syncs() - after_clients <= 8, "{} syncs", operator.syncs() - after_clients);
    });
    assert_eq!(complaints, "");
}

#[test]
fn an_earlier_checkpoint_answers_no_request() {
    assert_needed(Rule::SyncAnswersAwaitLaterCheckpoints, LACKS, &two_copies(3), |operator| {
        operator.sync_writes_at(Slot(0));
        operator.work(1);
    });
}

#[test]
fn a_late_answer_confirms_no_later_write() {
    assert_needed(Rule::SyncAnswersNameTheirRequest, LACKS, &two_copies(3), |operator| {
        operator.sync_writes_at(Slot(0));
        operator.disk(1).sync_takes = SECOND / 4;
        operator.work(2);
    });
}

#[test]
fn a_backup_that_is_left_out_of_a_checkpoint_is_waited_for() {
    assert_needed(Rule::CheckpointsAwaitCommits, LACKS, &two_copies(3), |operator| {
        let nodes = operator.nodes_by_role("key");
        operator.sync_writes_at(nodes[2]);
        operator.write("key");
        operator.world.network.cut_both_ways(nodes[0], nodes[1], false, true);
        operator.world.run(SECOND / 2);
        operator.world.network.cuts.clear();
        operator.expect_reply_within(2 * SECOND);
    });
}

#[test]
fn a_new_holder_is_waited_for() {
    assert_needed(Rule::ConfirmationsAwaitNewHolders, LACKS, &two_copies(5), |operator| {
        let nodes = operator.nodes_by_role("key");
        operator.sync_writes_at(nodes[0]);
        operator.kill(&[nodes[1].0]);
        operator.world.run_until(SERVES_WITHIN, |world| {
            let Some(view) = leading(world).map(|node| node.view()) else { return false };
            let in_sync = view.table[view.partition_of(b"key").expect("it is founded").index()].in_sync;
            in_sync.len() == 2 && !in_sync.contains(nodes[1])
        });
        let new_holder = operator.nodes_by_role("key")[1];
        operator.world.nodes[new_holder.index()].journal.hangs_until = operator.world.now + SECOND;
        operator.write("key");
        operator.expect_reply_within(2 * SECOND);
    });
}

#[test]
fn nothing_is_confirmed_while_the_journals_of_all_holders_are_behind() {
    assert_needed(Rule::ConfirmationsNeedACurrentDisk, "on no disk", &two_copies(5), |operator| {
        let nodes = operator.nodes_by_role("key");
        operator.sync_writes_at(nodes[2]);
        nodes[..2].iter().for_each(|slot| operator.disk(slot.index()).stalled_until = operator.world.now + 7 * SECOND);
        operator.write("key");
        operator.expect_reply_within(PATIENCE);
    });
}

#[test]
fn a_write_is_confirmed_as_soon_as_a_majority_has_recorded_the_death_of_a_holder() {
    assert_needed(Rule::SyncRoundsAreRepeated, SLOW, &two_copies(3), |operator| {
        let nodes = operator.nodes_by_role("key");
        operator.sync_writes_at(nodes[0]);
        operator.write("key");
        operator.kill(&[nodes[1].0]);
        let begun = operator.world.now;
        let is_down = |world: &World| leading(world).is_some_and(|node| !node.view().up.contains(nodes[1]));
        assert!(operator.world.run_until(SERVES_WITHIN, is_down));
        operator.expect_reply_within(operator.world.now.since(begun) + 150 * MILLISECOND);
    });
}

#[test]
fn a_revival_may_drop_a_write_that_a_paused_gateway_still_holds() {
    assert_needed(Rule::RevivalsCastDoubt, "has lost", &two_copies(7), |operator| {
        let nodes = operator.nodes_by_role("key");
        operator.sync_writes_at(nodes[2]);
        nodes[..2].iter().for_each(|slot| operator.world.nodes[slot.index()].journal.hangs_until = Instant::FAR);
        operator.write("key");
        operator.world.run(MILLISECOND);
        operator.world.pause(nodes[2], 8 * SECOND);
        operator.kill(&[nodes[0].0, nodes[1].0]);
        nodes[..2].iter().for_each(|slot| operator.world.nodes[slot.index()].journal.hangs_until = Instant::ZERO);
        operator.start(&[nodes[0].0, nodes[1].0]);
        operator.await_replies();
    });
}

#[test]
fn a_hung_disk_stops_the_writes_to_its_partitions_for_a_while_and_no_others() {
    let complaints = tell(&two_copies(3), 0, &|operator| {
        let nodes = operator.nodes_by_role("key");
        operator.sync_writes_at(nodes[0]);
        operator.disk(nodes[2].index()).stalled_until = operator.world.now + 60 * SECOND;
        for _ in 0..20 {
            operator.write("key");
            operator.expect_reply_within(15 * MILLISECOND);
        }
        let mut keys = (0..).map(|number| format!("other-{number}"));
        let other = keys.find(|key| operator.nodes_by_role(key)[..2].contains(&nodes[2])).expect("it has copies");
        operator.write(&other);
        operator.expect_reply_within(5 * SECOND);
        operator.write(&other);
        operator.expect_reply_within(15 * MILLISECOND);
    });
    assert_eq!(complaints, "");
}
