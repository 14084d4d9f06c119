//! What a copy keeps when it is called back from the reserve.

use jumpgate_types::api::{BatchPart, Change};
use jumpgate_types::base::Reserve;
use jumpgate_types::base::rule::with_broken;

use super::*;

/// The copy that is called back, its successor as primary, and the learner that counts meanwhile.
pub(super) const LATE: u8 = 0;
pub(super) const SUCCESSOR: u8 = 1;
pub(super) const LEARNER: u8 = 2;
/// A third in-sync copy.
pub(super) const THIRD: u8 = 3;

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
    pub(super) fn with_accounts(level: Level, in_sync: &[u8]) -> Self {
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
    pub(super) fn deliver_if(&mut self, arrives: impl Fn(u8, &Message) -> bool) {
        while let Some((from, to, message)) = self.wire.pop_front() {
            if arrives(to.slot.0, &message) {
                self.message(from.slot.0, to.slot.index(), message);
            }
        }
    }

    /// Only the successor stays in sync. `learner` counts, and the late copy isn't told.
    pub(super) fn fail_over(&mut self, learner: u8) {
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
    pub(super) fn acknowledge(&mut self, operation: Operation) {
        let is_live = |to, message: &Message| to != LATE && !matches!(message, Message::ScanChunk { .. });
        self.deliver_if(is_live);
        self.write(usize::from(SUCCESSOR), 99, operation);
        self.deliver_if(is_live);
        assert!(matches!(self.replies().pop(), Some((99, Ok(_)))), "the successor has not acknowledged it");
    }

    /// The successor dies, and the record calls the late copy back. No replica is told.
    pub(super) fn decide_call_back(&mut self) {
        self.wire.clear();
        self.change(|record| {
            let others = set(&[LEARNER]);
            (record.learners, record.counting) = (others, others);
            record.reserve =
                Reserve { partial: others, sources: others, ended: 1, is_called_back: true, ..Reserve::default() };
        });
        self.promote(LATE, &[LATE]);
    }

    /// Lets the late copy take over, and returns the values of these keys.
    pub(super) fn values_after_call_back<const N: usize>(&mut self, names: [&str; N]) -> [Option<String>; N] {
        self.decide_call_back();
        self.tell(usize::from(LEARNER));
        self.tell(usize::from(LATE));
        self.deliver_if(|to, _| to != SUCCESSOR);
        names.map(|name| self.read(usize::from(LATE), name).map(|it| String::from_utf8(it).expect("text")))
    }

    fn balances_after_call_back(&mut self) -> [i64; 3] {
        self.values_after_call_back(["a", "b", "c"]).map(|it| it.expect("it is there").parse().expect("a number"))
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
    assert_eq!(with_broken(Rule::ScansFollowTheStream, run), [100, 100, 100]);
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

/// The former primary has acknowledged two writes, and its successor doesn't know that they are committed. The former one
/// becomes a learner, and gets only the first of them again. Returns "d" when it is called back.
fn after_a_part_of_the_leftovers(second: Operation, is_committed: bool) -> Option<String> {
    let mut net = Net::with_accounts(Level::THIRD, &[LATE, SUCCESSOR]);
    net.set_options(|options| options.prepare_bytes = 1);
    net.write(usize::from(LATE), 1, put("d", "1"));
    net.write(usize::from(LATE), 2, second);
    net.deliver();
    assert!(matches!(net.replies()[..], [(1, Ok(_)), (2, Ok(_))]));
    net.fail_over(LEARNER);
    net.change(|record| record.learners = set(&[LATE, LEARNER]));
    net.tell(usize::from(LATE));
    net.tell(usize::from(SUCCESSOR));
    let first = net.replicas[usize::from(SUCCESSOR)].status().applied;
    let arrives = |to, message: &Message| match message {
        Message::ScanChunk { .. } => false,
        Message::Prepare { previous, .. } if to == LATE => *previous == first,
        _ => to != LEARNER || is_committed,
    };
    net.deliver_if(arrives);
    let successor = net.replicas[usize::from(SUCCESSOR)].status();
    assert_eq!(successor.serving, is_committed);
    let commit = Message::Commit { epoch: successor.epoch, seq: successor.applied.seq };
    net.message(SUCCESSOR, usize::from(LATE), commit);
    let [d] = net.values_after_call_back(["d"]);
    d
}

#[test]
fn resending_some_writes_to_a_reserve_copy_does_not_undo_its_later_writes() {
    for (second, is_committed, expected) in [(put("d", "2"), true, Some("2")), (delete("d"), false, None)] {
        let run = || after_a_part_of_the_leftovers(second.clone(), is_committed);
        assert_eq!(run().as_deref(), expected);
        assert_eq!(with_broken(Rule::LateCopiesRepeatAllOrNothing, run).as_deref(), Some("1"));
    }
}

/// Two copies. The late backup is filled again, enters the in-sync set and leaves it, and sees neither record.
fn lock_after_a_missed_return(level: Level) -> Option<String> {
    let mut net = Net::with_accounts(level, &[SUCCESSOR, LATE]);
    net.write(usize::from(SUCCESSOR), 1, put("lock", "held"));
    net.deliver();
    // The backup is declared down before it hears of the commit. THIRD counts meanwhile.
    net.change(|record| {
        (record.in_sync, record.learners, record.counting) = (set(&[SUCCESSOR]), set(&[THIRD]), set(&[THIRD]));
        record.reserve = Reserve { complete: set(&[LATE]), partial: set(&[THIRD]), ..Reserve::default() };
    });
    net.tell(usize::from(THIRD));
    net.tell(usize::from(SUCCESSOR));
    net.acknowledge(delete("lock"));
    // It is back, and is filled completely.
    net.change(|record| record.learners = set(&[LATE, THIRD]));
    net.tell(usize::from(LATE));
    net.tell(usize::from(SUCCESSOR));
    net.deliver_if(|to, message| to != THIRD || !matches!(message, Message::ScanChunk { .. }));
    assert!(net.proposals.iter().any(|change| change.add.contains(Slot(LATE))));
    // It stands still again, before the record that has it in sync.
    net.change(|record| {
        (record.in_sync, record.learners, record.counting) = (set(&[SUCCESSOR, LATE]), set(&[]), set(&[]));
        record.reserve = Reserve::default();
    });
    net.tell(usize::from(THIRD));
    net.tell(usize::from(SUCCESSOR));
    net.change(|record| {
        (record.in_sync, record.learners, record.counting) = (set(&[SUCCESSOR]), set(&[LEARNER]), set(&[LEARNER]));
        record.reserve = Reserve { complete: set(&[LATE]), partial: set(&[LEARNER]), ..Reserve::default() };
    });
    net.tell(usize::from(LEARNER));
    net.tell(usize::from(SUCCESSOR));
    net.acknowledge(put("c", "5"));
    let [lock] = net.values_after_call_back(["lock"]);
    lock
}

#[test]
fn a_deleted_key_stays_deleted_if_the_late_copy_missed_that_it_was_in_sync() {
    assert_eq!(LEVELS.map(lock_after_a_missed_return), [None, None]);
}

/// Two copies. A new copy enters the in-sync set and leaves it, and sees neither record. The other late copy is a source.
fn key_after_a_missed_entry(level: Level) -> Option<String> {
    let mut net = Net::with_accounts(level, &[SUCCESSOR, LEARNER]);
    // LEARNER stands still with "a". THIRD counts, and "a" is deleted.
    net.change(|record| {
        (record.in_sync, record.learners, record.counting) = (set(&[SUCCESSOR]), set(&[THIRD]), set(&[THIRD]));
        record.reserve = Reserve { complete: set(&[LEARNER]), partial: set(&[THIRD]), ..Reserve::default() };
    });
    net.tell(usize::from(THIRD));
    net.tell(usize::from(SUCCESSOR));
    net.acknowledge(delete("a"));
    // THIRD is replaced by LATE, which is filled completely.
    net.change(|record| {
        (record.learners, record.counting) = (set(&[LATE]), set(&[LATE]));
        record.reserve.partial = set(&[THIRD, LATE]);
    });
    net.tell(usize::from(LATE));
    net.tell(usize::from(SUCCESSOR));
    net.deliver();
    assert!(net.proposals.iter().any(|change| change.add.contains(Slot(LATE))));
    net.change(|record| {
        (record.in_sync, record.learners, record.counting) = (set(&[SUCCESSOR, LATE]), set(&[]), set(&[]));
        record.reserve.partial = set(&[]);
    });
    net.tell(usize::from(SUCCESSOR));
    // LATE stands still before that record. LEARNER is back, and counts.
    net.change(|record| {
        (record.in_sync, record.learners, record.counting) = (set(&[SUCCESSOR]), set(&[LEARNER]), set(&[LEARNER]));
        record.reserve = Reserve { complete: set(&[LATE]), partial: set(&[LEARNER]), ..Reserve::default() };
    });
    net.tell(usize::from(LEARNER));
    net.tell(usize::from(SUCCESSOR));
    net.acknowledge(put("c", "5"));
    let [a] = net.values_after_call_back(["a"]);
    a
}

#[test]
fn a_new_copy_that_missed_that_it_was_in_sync_takes_no_old_records() {
    assert_eq!(LEVELS.map(key_after_a_missed_entry), [None, None]);
}

/// Three copies. Two writes of one key are acknowledged. One backup hears of the first commit, the other of none. Both
/// are evicted, and the primary dies.
fn second_of_two_writes(level: Level) -> Option<String> {
    let mut net = Net::with_accounts(level, &[SUCCESSOR, LATE, LEARNER]);
    net.write(usize::from(SUCCESSOR), 1, put("a", "1"));
    net.write(usize::from(SUCCESSOR), 2, put("a", "2"));
    let second = net.wire.split_off(2);
    net.deliver();
    net.pass(Duration::from_millis(5));
    net.deliver_if(|to, _| to == LEARNER);
    net.wire = second;
    net.deliver();
    assert!(matches!(net.replies()[..], [(1, Ok(_)), (2, Ok(_))]));
    net.change(|record| {
        record.in_sync = set(&[SUCCESSOR]);
        record.reserve = Reserve { complete: set(&[LATE, LEARNER]), ..Reserve::default() };
    });
    let [a] = net.values_after_call_back(["a"]);
    a
}

#[test]
fn an_older_version_at_a_source_does_not_supersede_an_acknowledged_write() {
    assert_eq!(LEVELS.map(second_of_two_writes), [Some("2".to_owned()), Some("2".to_owned())]);
}

/// Three copies. The late copy was the primary, but had taken the batch over from its predecessor.
#[test]
fn a_former_primary_with_leftovers_tears_no_batch() {
    let mut net = Net::with_accounts(Level::THIRD, &[THIRD, LATE, SUCCESSOR]);
    net.write(usize::from(THIRD), 1, transfer("a", "b", 10));
    net.deliver_if(|to, _| to == LATE);
    net.promote(LATE, &[LATE, SUCCESSOR]);
    net.tell(usize::from(LATE));
    net.fail_over(LEARNER);
    net.acknowledge(transfer("a", "c", 1));
    assert_eq!(net.balances_after_call_back(), [99, 100, 101]);
}

/// `min_copies` is 3. A source goes down between two parts of its data, and the record goes on without it.
#[test]
fn a_source_that_goes_down_halfway_tears_no_batch() {
    let run = |level| {
        let mut net = Net::unfounded(4, &[SUCCESSOR, LATE, THIRD], 3);
        net.replicas.iter_mut().for_each(|replica| replica.set_level(level));
        net.record.primary = Some(Slot(SUCCESSOR));
        net.tell_all();
        net.settle();
        let learners = set(&[LEARNER, THIRD]);
        net.change(|record| {
            (record.in_sync, record.learners, record.counting) = (set(&[SUCCESSOR]), learners, learners);
            record.reserve = Reserve { complete: set(&[LATE, THIRD]), partial: learners, ..Reserve::default() };
        });
        net.tell_all();
        net.deliver_if(|_, message| !matches!(message, Message::ScanChunk { .. }));
        let part = |name| {
            let value = Blob::from(vec![b'x'; 300 << 10]);
            let change = Change::Put { value, content_type: None, ttl_ms: None, mode: PutMode::Upsert };
            BatchPart { key: key(name), change: Some(change), precondition: Precondition::NONE }
        };
        net.write(usize::from(SUCCESSOR), 1, Operation::Batch(vec![part("a"), part("b")]));
        net.deliver_if(|to, _| to == LEARNER);
        net.change(|record| {
            let (partial, sources) = (learners, learners);
            record.reserve = Reserve { partial, sources, ended: 1, is_called_back: true, ..Reserve::default() };
        });
        net.promote(LATE, &[LATE]);
        [LEARNER, THIRD, LATE].iter().for_each(|slot| net.tell(usize::from(*slot)));
        net.deliver_if(|_, message| {
            !matches!(message, Message::AskNewer { after: Some(_), .. } | Message::AskNewerIn { after: Some(_), .. })
        });
        net.change(|record| {
            (record.learners, record.counting, record.reserve.sources) = (set(&[THIRD]), set(&[THIRD]), set(&[THIRD]));
        });
        net.tell(usize::from(LATE));
        ["a", "b"].map(|name| net.read(usize::from(LATE), name).is_some())
    };
    assert_eq!(LEVELS.map(run), [[false; 2]; 2]);
}
