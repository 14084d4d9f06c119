//! What a copy keeps when it is called back from the reserve.

use super::*;
use crate::api::{BatchPart, Change};
use crate::base::Reserve;
use crate::base::rule::with_broken;

/// The copy that is called back, its successor as primary, and the learner that counts meanwhile.
const LATE: u8 = 0;
const SUCCESSOR: u8 = 1;
const LEARNER: u8 = 2;
/// A third in-sync copy.
const THIRD: u8 = 3;

const LEVELS: [Level; 2] = [Level::SECOND, Level::THIRD];

fn transfer(from: &str, to: &str, amount: i64) -> Operation {
    let add = |name, amount| BatchPart {
        key: key(name),
        change: Some(Change::AddWhole(amount)),
        precondition: Precondition::NONE,
    };
    Operation::Batch(vec![add(from, -amount), add(to, amount)])
}

impl Net {
    /// Three accounts with 100 each, on the copies `in_sync`. The first one leads.
    fn with_accounts(level: Level, in_sync: &[u8]) -> Self {
        let mut net = Self::unfounded(4, in_sync, 2);
        net.replicas.iter_mut().for_each(|replica| replica.set_level(level));
        net.record.primary = Some(Slot(in_sync[0]));
        net.tell_all();
        net.settle();
        for name in ["a", "b", "c"] {
            net.write(usize::from(in_sync[0]), 0, put(name, "100"));
        }
        net.settle();
        net.replies();
        net
    }

    /// Delivers the messages for which `arrives` holds with their receiver, and loses the others.
    fn deliver_if(&mut self, arrives: impl Fn(u8, &Message) -> bool) {
        while let Some((from, to, message)) = self.wire.pop_front() {
            if arrives(to.slot.0, &message) {
                self.message(from.slot.0, to.slot.index(), message);
            }
        }
    }

    /// Only the successor stays in sync. `learner` counts, and the late copy isn't told.
    fn fail_over(&mut self, learner: u8) {
        self.wire.clear();
        self.promote(SUCCESSOR, &[SUCCESSOR]);
        self.change(|record| {
            (record.learners, record.counting) = (set(&[learner]), set(&[learner]));
            let partial = set(&[learner]);
            record.reserve = Reserve { complete: set(&[LATE]), partial, ..Reserve::default() };
        });
        self.tell(usize::from(learner));
        self.tell(usize::from(SUCCESSOR));
    }

    /// The successor acknowledges `operation`, long before the learner has its table.
    fn acknowledge(&mut self, operation: Operation) {
        let is_live = |to, message: &Message| to != LATE && !matches!(message, Message::ScanChunk { .. });
        self.deliver_if(is_live);
        self.write(usize::from(SUCCESSOR), 99, operation);
        self.deliver_if(is_live);
        assert!(matches!(self.replies().pop(), Some((99, Ok(_)))), "the successor has not acknowledged it");
    }

    /// The successor dies, and the record calls the late copy back. No replica is told.
    fn decide_call_back(&mut self) {
        self.wire.clear();
        self.change(|record| {
            let others = set(&[LEARNER]);
            (record.learners, record.counting) = (others, others);
            record.reserve =
                Reserve { partial: others, sources: others, ended: 1, is_called_back: true, ..Reserve::default() };
        });
        self.promote(LATE, &[LATE]);
    }

    /// Lets the late copy take over, and returns the balances.
    fn balances_after_call_back(&mut self) -> [i64; 3] {
        self.decide_call_back();
        self.tell(usize::from(LEARNER));
        self.tell(usize::from(LATE));
        self.deliver_if(|to, _| to != SUCCESSOR);
        let balance = |name| String::from_utf8(self.read(usize::from(LATE), name).expect("it is there"));
        ["a", "b", "c"].map(|name| balance(name).expect("digits").parse().expect("a number"))
    }
}

/// `in_sync[0]` orders a transfer that reaches the copies in `reached`. Then the successor acknowledges another one.
fn two_transfers(level: Level, in_sync: &[u8], reached: &[u8]) -> [i64; 3] {
    let mut net = Net::with_accounts(level, in_sync);
    net.write(usize::from(in_sync[0]), 1, transfer("a", "b", 10));
    net.deliver_if(|to, _| reached.contains(&to));
    net.fail_over(LEARNER);
    net.acknowledge(transfer("a", "c", 1));
    net.balances_after_call_back()
}

#[test]
fn a_former_primary_keeps_its_last_batch_only_if_its_successor_did() {
    for level in LEVELS {
        assert_eq!(two_transfers(level, &[LATE, SUCCESSOR], &[]), [99, 100, 101], "level {level}");
        assert_eq!(two_transfers(level, &[LATE, SUCCESSOR], &[SUCCESSOR]), [89, 110, 101], "level {level}");
        let torn = with_broken(Rule::ReserveKeepsOneHistory, || two_transfers(level, &[LATE, SUCCESSOR], &[]));
        assert_eq!(torn, [99, 110, 101]);
    }
}

#[test]
fn a_former_backup_drops_a_batch_that_the_next_primary_lacked() {
    let run = || two_transfers(Level::THIRD, &[THIRD, LATE, SUCCESSOR], &[LATE]);
    assert_eq!(run(), [99, 100, 101]);
    assert_eq!(with_broken(Rule::ReserveComparesHistories, run), [99, 110, 101]);
}

/// The first primary acknowledges a transfer, and only the successor hears that it is committed.
fn with_a_commit_that_the_late_copy_missed(level: Level) -> Net {
    let mut net = Net::with_accounts(level, &[THIRD, LATE, SUCCESSOR]);
    net.write(usize::from(THIRD), 1, transfer("a", "b", 10));
    net.deliver();
    net.pass(Duration::from_millis(5));
    net.deliver_if(|to, _| to == SUCCESSOR);
    net.fail_over(LEARNER);
    net.acknowledge(transfer("a", "c", 1));
    net
}

#[test]
fn a_former_backup_keeps_an_acknowledged_batch_that_only_it_has() {
    for level in LEVELS {
        assert_eq!(with_a_commit_that_the_late_copy_missed(level).balances_after_call_back(), [89, 110, 101]);
    }
}

#[test]
fn a_copy_that_is_called_back_and_declared_down_keeps_its_uncommitted_writes() {
    let run = || {
        let mut net = with_a_commit_that_the_late_copy_missed(Level::THIRD);
        net.decide_call_back();
        net.tell(usize::from(LATE));
        net.change(|record| (record.primary, record.epoch) = (None, Epoch(record.epoch.0 + 1)));
        net.tell(usize::from(LATE));
        net.balances_after_call_back()
    };
    assert_eq!(run(), [89, 110, 101]);
    assert_eq!(with_broken(Rule::CalledBackCopiesStayInReserve, run), [89, 100, 101]);
}

#[test]
fn a_write_that_depends_on_a_lock_does_not_land_after_the_next_owner_has_it() {
    let run = |level| {
        let mut net = Net::with_accounts(level, &[LATE, SUCCESSOR]);
        let owned = net.replicas[0].read(net.now, &key("a")).expect("it serves").expect("it is there").version;
        let precondition = Precondition { if_match: Some(Match::Versions(vec![owned])), if_none_match: None };
        let lock = BatchPart { key: key("a"), change: None, precondition };
        let write = BatchPart { key: key("b"), change: Some(Change::AddWhole(1)), precondition: Precondition::NONE };
        net.write(usize::from(LATE), 1, Operation::Batch(vec![lock, write]));
        net.fail_over(LEARNER);
        net.acknowledge(put("a", "7"));
        net.balances_after_call_back()
    };
    assert_eq!(LEVELS.map(run), [[7, 100, 100]; 2]);
    assert_eq!(with_broken(Rule::ReserveKeepsOneHistory, || run(Level::THIRD)), [7, 101, 100]);
}

#[test]
fn a_copy_that_was_filled_again_does_not_add_a_batch_that_was_dropped() {
    let run = |level| {
        let mut net = Net::with_accounts(level, &[THIRD, LATE, SUCCESSOR]);
        net.write(usize::from(THIRD), 1, transfer("a", "b", 10));
        net.deliver_if(|to, _| to == LATE);
        net.fail_over(LEARNER);
        net.acknowledge(put("c", "5"));
        net.change(|record| record.learners = record.learners.with(Slot(LATE)));
        net.tell(usize::from(LATE));
        net.tell(usize::from(SUCCESSOR));
        net.deliver_if(|to, _| to != LEARNER);
        net.balances_after_call_back()
    };
    assert_eq!(LEVELS.map(run), [[100, 100, 5]; 2]);
}

/// The former primary is the learner that counts. The effects that it is sent get lost, and the scan arrives.
#[test]
fn a_scan_does_not_replace_an_acknowledged_write_that_the_new_primary_has_not_applied() {
    let run = || {
        let mut net = Net::with_accounts(Level::THIRD, &[LATE, SUCCESSOR]);
        net.write(usize::from(LATE), 1, transfer("a", "b", 10));
        net.deliver();
        assert!(matches!(net.replies()[..], [(1, Ok(_))]));
        net.fail_over(LATE);
        net.deliver_if(|_, message| !matches!(message, Message::Prepare { .. }));
        net.balances_after_call_back()
    };
    assert_eq!(run(), [90, 110, 100]);
    assert_eq!(with_broken(Rule::RefillsFollowTheStream, run), [100, 100, 100]);
}

#[test]
fn writes_of_earlier_epochs_are_committed_with_the_first_effect_of_the_new_one() {
    let applied_early = || {
        let mut net = Net::with_accounts(Level::THIRD, &[THIRD, LATE, SUCCESSOR]);
        net.write(usize::from(THIRD), 1, put("a", "1"));
        net.deliver_if(|to, _| to != THIRD);
        let before = net.replicas[usize::from(SUCCESSOR)].status().applied;
        net.promote(SUCCESSOR, &[LATE, SUCCESSOR]);
        net.tell(usize::from(SUCCESSOR));
        net.deliver_if(|_, message| !matches!(message, Message::Prepare { .. }));
        net.replicas[usize::from(SUCCESSOR)].status().applied != before
    };
    assert!(!applied_early());
    assert!(with_broken(Rule::LeftoversCommitWithEpochStart, applied_early));
}
