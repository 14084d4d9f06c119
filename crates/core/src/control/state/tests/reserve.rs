//! Late copies, and when they become primary.

use super::*;

const LATE: Slot = Slot(0);
const SOLE: Slot = Slot(1);
const HELPER: Slot = Slot(2);

/// Three nodes at level 2, and a partition that two of them held. One of the two was found silent. The other is the
/// only in-sync copy, and the third node counts for writes.
fn with_a_late_copy(level: Level) -> (ControlState, usize) {
    let mut state = founded(3, 2);
    if level > Level::FIRST {
        state.apply(LogIndex(2), &Command::RaiseLevel { to: level });
    }
    let held = SlotSet::EMPTY.with(LATE).with(SOLE);
    let partition = state.table().iter().position(|record| record.in_sync == held).expect("some are theirs");
    state.apply(LogIndex(3), &down(LATE.0, 1));
    let record = state.table()[partition];
    assert_eq!((record.in_sync, record.counting), (SlotSet::EMPTY.with(SOLE), SlotSet::EMPTY.with(HELPER)));
    (state, partition)
}

#[test]
fn a_late_copy_leads_when_the_only_in_sync_copy_dies() {
    let (mut state, partition) = with_a_late_copy(Level::SECOND);
    state.apply(LogIndex(4), &Command::NodeUp { node: node(LATE.0, 1) });
    state.apply(LogIndex(5), &down(SOLE.0, 1));
    assert_eq!(state.table()[partition].primary, None, "it may only be paused, and have everything");
    // It restarts empty.
    state.apply(LogIndex(6), &Command::NodeUp { node: node(SOLE.0, 2) });
    let record = state.table()[partition];
    assert_eq!((record.primary, record.epoch), (Some(LATE), Epoch(6)));
    assert!(record.reserve.is_called_back && record.reserve.sources == SlotSet::EMPTY.with(HELPER), "{record:?}");
    assert!(record.learners.contains(SOLE), "{record:?}");
}

#[test]
fn a_reserve_copy_leads_only_while_fewer_than_min_copies_are_missing() {
    let (mut state, partition) = with_a_late_copy(Level::SECOND);
    state.apply(LogIndex(4), &Command::NodeUp { node: node(LATE.0, 1) });
    // Only these two have the newest writes.
    state.apply(LogIndex(5), &down(HELPER.0, 1));
    state.apply(LogIndex(6), &down(SOLE.0, 1));
    assert_eq!(state.table()[partition].primary, None);
    let mut returned = state.clone();
    returned.apply(LogIndex(7), &Command::NodeUp { node: node(HELPER.0, 1) });
    returned.apply(LogIndex(8), &Command::NodeUp { node: node(SOLE.0, 2) });
    assert_eq!(returned.table()[partition].primary, Some(LATE), "one of the two was only paused");
    state.apply(LogIndex(7), &Command::NodeUp { node: node(HELPER.0, 2) });
    state.apply(LogIndex(8), &Command::NodeUp { node: node(SOLE.0, 2) });
    assert!(state.table()[partition].is_lost(), "both have restarted");
    state.apply(LogIndex(9), &Command::AcceptLoss);
    assert_eq!(state.table()[partition].primary, Some(LATE), "an older copy is more than none");
}

#[test]
#[should_panic(expected = "both have restarted")]
fn without_the_rule_it_leads_although_writes_are_missing() {
    with_broken(Rule::ReserveHasAckedWrites, a_reserve_copy_leads_only_while_fewer_than_min_copies_are_missing);
}

#[test]
fn the_reserve_ends_when_all_owners_are_in_sync_and_snapshots_have_it_until_then() {
    let (mut state, partition) = with_a_late_copy(Level::SECOND);
    state.apply(LogIndex(4), &Command::NodeUp { node: node(LATE.0, 1) });
    let mut bytes = Vec::new();
    jumpgate_types::codec::encode_into(&state, &mut bytes).expect("it is small");
    assert_eq!(jumpgate_types::codec::decode(&bytes).as_ref(), Ok(&state));
    let record = state.table()[partition];
    assert_eq!(record.reserve.complete, SlotSet::EMPTY.with(LATE));
    let change = InSyncChange {
        partition: PartitionId(partition as u16),
        proposer: node(SOLE.0, 1),
        epoch: record.epoch,
        change: record.change,
        add: SlotSet::EMPTY.with(LATE),
        ..InSyncChange::default()
    };
    assert!(state.apply(LogIndex(5), &Command::ChangeInSync(vec![change])));
    assert_eq!(state.table()[partition].reserve, Reserve::default());
}

#[test]
fn at_level_1_a_late_copy_is_forgotten_as_release_0_1_0_does() {
    let (mut state, partition) = with_a_late_copy(Level::FIRST);
    assert_eq!(state.table()[partition].reserve, Reserve::default());
    state.apply(LogIndex(4), &Command::NodeUp { node: node(LATE.0, 1) });
    state.apply(LogIndex(5), &down(SOLE.0, 1));
    assert_eq!(state.table()[partition].primary, None);
}

/// With fewer copies the partition couldn't be served, and only a primary that serves can add copies to the in-sync
/// set.
#[test]
fn a_learner_that_answers_late_still_counts_if_there_is_no_other() {
    let (mut state, partition) = with_a_late_copy(Level::SECOND);
    state.apply(LogIndex(4), &Command::NodeUp { node: node(LATE.0, 1) });
    let record = state.table()[partition];
    let change = InSyncChange {
        partition: PartitionId(partition as u16),
        proposer: node(SOLE.0, 1),
        epoch: record.epoch,
        change: record.change,
        remove: SlotSet::EMPTY.with(LATE).with(HELPER),
        ..InSyncChange::default()
    };
    assert!(state.apply(LogIndex(5), &Command::ChangeInSync(vec![change])));
    let record = state.table()[partition];
    assert_eq!((record.in_sync, record.counting), (SlotSet::EMPTY.with(SOLE), SlotSet::EMPTY.with(LATE)));
}

#[test]
fn a_forced_recovery_does_not_call_a_copy_clean_that_still_needs_the_writes_of_others() {
    let (mut state, partition) = with_a_late_copy(Level::SECOND);
    state.apply(LogIndex(4), &Command::NodeUp { node: node(LATE.0, 1) });
    state.apply(LogIndex(5), &Command::NodeUp { node: node(SOLE.0, 2) });
    assert!(state.table()[partition].reserve.is_called_back);
    state.recover(LogIndex(6), vec![node(LATE.0, 1)]);
    let found = state.recovery().expect("it has recovered");
    assert!([&found.lossy, &found.lost].iter().any(|of| of.contains(&PartitionId(partition as u16))), "{found:?}");
    assert_eq!(found.clean as usize + found.lossy.len() + found.lost.len(), state.table().len());
}
