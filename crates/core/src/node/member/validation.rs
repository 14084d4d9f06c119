//! Checks log entries and snapshots from peers before Raft sees them.
//!
//! Raft handles commands as opaque bytes and may commit them before any node decodes them. Once an invalid command is
//! committed, every node has to apply it, and none can. So a message with any invalid entry is refused as a whole, as
//! if it had been lost, and is counted.
//!
//! A follower that refuses messages falls behind, which the status shows. An invalid entry from a peer with damaged
//! memory, a wrong version or bad intentions can do no more harm than that.

use jumpgate_types::base::Level;
use jumpgate_types::codec;

use crate::control::{Command, ControlState};
use crate::raft::{Entry, Payload, Snapshot, StreamMessage};

/// The reason, as metrics name it, for refusing an entry or a snapshot of a level that this program doesn't know.
#[cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "it is exported for the simulator"))]
pub const ABOVE_LEVEL: &str = "above_level";

/// Checks whether Raft may get `message`. This program knows the levels up to `level_max`.
///
/// # Errors
/// The reason for the refusal, as metrics name it.
pub(crate) fn validate(message: &StreamMessage, level_max: Level) -> Result<(), &'static str> {
    match message {
        StreamMessage::Append { entries, .. } => entries.iter().try_for_each(|entry| validate_entry(entry, level_max)),
        StreamMessage::InstallSnapshot { snapshot, .. } => validate_snapshot(snapshot, level_max),
        _ => Ok(()),
    }
}

fn validate_entry(entry: &Entry, level_max: Level) -> Result<(), &'static str> {
    // Raft checks its own payloads.
    let Payload::Command(bytes) = &entry.payload else { return Ok(()) };
    match codec::decode::<Command>(bytes) {
        Ok(command) if command.level() > level_max => Err(ABOVE_LEVEL),
        Ok(command) if command.is_sound() => Ok(()),
        _ => Err("unsound_entry"),
    }
}

fn validate_snapshot(snapshot: &Snapshot, level_max: Level) -> Result<(), &'static str> {
    match codec::decode::<ControlState>(&snapshot.state) {
        Ok(state) if state.level() > level_max => Err(ABOVE_LEVEL),
        Ok(state) if state.is_sound(snapshot.index) => Ok(()),
        _ => Err("unsound_snapshot"),
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Blob, Incarnation, LogIndex, NodeId, Slot, SlotSet, Term, Timing};

    use super::*;
    use crate::control::Settings;
    use crate::raft::{LogPosition, Membership};

    fn bytes<T: bincode::Encode>(value: &T) -> Blob {
        let mut bytes = Vec::new();
        codec::encode_into(value, &mut bytes).expect("it is small");
        Blob::from(bytes)
    }

    fn append(command: Blob) -> StreamMessage {
        let noop = Entry { index: LogIndex(1), term: Term(1), payload: Payload::Noop };
        let entry = Entry { index: LogIndex(2), term: Term(1), payload: Payload::Command(command) };
        let previous = LogPosition::ZERO;
        StreamMessage::Append { term: Term(1), previous, entries: vec![noop, entry], commit: LogIndex(2) }
    }

    fn snapshot(state: Blob) -> StreamMessage {
        let (membership, timing) = (Membership::default(), Timing::default());
        let snapshot = Snapshot { index: LogIndex(2), term: Term(1), membership, timing, state };
        StreamMessage::InstallSnapshot { term: Term(1), snapshot }
    }

    #[test]
    fn invalid_commands_are_refused_and_valid_ones_accepted() {
        let up = |slot| Command::NodeUp { node: NodeId::new(Slot(slot), Incarnation(1)) };
        let found = |partitions, slots: &[u8]| Command::Found {
            settings: Settings { partitions, replicas: 2, min_copies: 2 },
            slots: SlotSet::first(3),
            founders: slots.iter().map(|slot| NodeId::new(Slot(*slot), Incarnation(1))).collect(),
        };
        for good in [up(0), up(63), found(16, &[0, 1, 2]), Command::ChangeInSync(Vec::new())] {
            assert_eq!(validate(&append(bytes(&good)), Level::NEWEST), Ok(()), "{good:?}");
        }
        for bad in [up(64), found(0, &[0]), found(u16::MAX, &[0]), found(16, &[1, 0])] {
            assert_eq!(validate(&append(bytes(&bad)), Level::NEWEST), Err("unsound_entry"), "{bad:?}");
        }
        let mut longer = bytes(&up(0)).to_vec();
        longer.push(0);
        for bad in [Blob::default(), Blob::from_static(b"\xff"), Blob::from(longer)] {
            assert_eq!(validate(&append(bad.clone()), Level::NEWEST), Err("unsound_entry"), "{bad:?}");
        }
    }

    #[test]
    fn commands_and_snapshots_of_an_unknown_level_are_refused_as_above_level() {
        let raise = append(bytes(&Command::RaiseLevel { to: Level::SECOND }));
        assert_eq!((validate(&raise, Level::FIRST), validate(&raise, Level::SECOND)), (Err(ABOVE_LEVEL), Ok(())));
        let mut state = ControlState::default();
        state.apply(LogIndex(2), &Command::RaiseLevel { to: Level::SECOND });
        let state = snapshot(bytes(&state));
        assert_eq!((validate(&state, Level::FIRST), validate(&state, Level::SECOND)), (Err(ABOVE_LEVEL), Ok(())));
    }

    #[test]
    fn invalid_snapshots_are_refused_and_valid_ones_accepted() {
        let mut state = ControlState::default();
        state.skip_to(LogIndex(1));
        assert_eq!(
            validate(&snapshot(bytes(&state)), Level::NEWEST),
            Err("unsound_snapshot"),
            "it is the state after another entry"
        );
        state.skip_to(LogIndex(2));
        assert_eq!(validate(&snapshot(bytes(&state)), Level::NEWEST), Ok(()));
        assert_eq!(validate(&snapshot(Blob::from_static(b"no state")), Level::NEWEST), Err("unsound_snapshot"));
    }
}
