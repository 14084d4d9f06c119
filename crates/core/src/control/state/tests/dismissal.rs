//! Stand-ins that wait for the disks of the owners.

use super::*;
use crate::control::JournalProgress::{self, Behind, Off, Synced};

fn apply(state: &mut ControlState, command: &Command) {
    assert!(state.apply(LogIndex(state.applied.0 + 1), command), "{command:?}");
}

/// Notes the `progress` of the first node's journal, and that the others have synced everything.
fn note(state: &mut ControlState, progress: Option<JournalProgress>) {
    let mut journals = vec![(node(1, 1), Synced(state.applied)), (node(2, 1), Synced(state.applied))];
    journals.extend(state.node(Slot(0)).node.zip(progress));
    apply(state, &Command::NoteJournals { clock_ms: 0, journals });
}

fn fill_learners(state: &mut ControlState) {
    let mut changes = Vec::new();
    for (partition, record) in (0..).map(PartitionId).zip(state.table.iter()) {
        changes.push(InSyncChange {
            partition,
            proposer: state.node(record.primary.expect("a primary")).node.expect("registered"),
            epoch: record.epoch,
            change: record.change,
            add: record.learners,
            remove: SlotSet::EMPTY,
            give_to: None,
        });
    }
    apply(state, &Command::ChangeInSync(changes));
}

/// Three nodes at `level`, after the first one has restarted and got its copies back. `before` is what its first process
/// had reported.
fn refilled(level: Level, before: Option<JournalProgress>) -> ControlState {
    let mut state = founded(3, 2);
    apply(&mut state, &Command::RaiseLevel { to: level });
    if before.is_some() {
        note(&mut state, before);
    }
    apply(&mut state, &down(0, 1));
    fill_learners(&mut state);
    apply(&mut state, &Command::NodeUp { node: node(0, 2) });
    fill_learners(&mut state);
    state
}

fn has_stand_ins(state: &ControlState) -> bool {
    state.table.iter().any(|record| record.in_sync.len() > 2)
}

const LONG_AGO: Option<JournalProgress> = Some(Synced(LogIndex(1)));

#[test]
fn only_a_checkpoint_from_after_the_fill_dismisses_the_stand_ins() {
    let mut state = refilled(Level::SEVENTH, LONG_AGO);
    let filled_at = state.applied;
    note(&mut state, Some(Synced(LogIndex(filled_at.0 - 1))));
    assert!(has_stand_ins(&state));
    note(&mut state, Some(Synced(filled_at)));
    assert!(!has_stand_ins(&state));
}

#[test]
fn a_journal_that_is_behind_or_off_is_not_awaited() {
    for progress in [Behind, Off] {
        let mut state = refilled(Level::SEVENTH, LONG_AGO);
        note(&mut state, Some(progress));
        assert!(!has_stand_ins(&state), "{progress:?}");
    }
}

#[test]
fn a_new_process_is_awaited_although_the_one_before_had_no_journal() {
    let mut state = refilled(Level::SEVENTH, Some(Off));
    note(&mut state, None);
    assert!(has_stand_ins(&state));
}

#[test]
fn nothing_is_awaited_at_level_6_or_without_journals() {
    for state in [refilled(Level::SIXTH, LONG_AGO), refilled(Level::SEVENTH, None)] {
        assert!(!has_stand_ins(&state) && !state.expects_journal_reports());
    }
}
