//! The format of the state in snapshots.
//!
//! | first byte | format |
//! |---|---|
//! | 0, 1 | that of release 0.1.0, which begins with the tag of `settings`; the level is 1 |
//! | 2 | the level, then the fields of release 0.1.0, the partitions' reserves and the hash of keys; from level 4 on also the origin, from level 5 on the promise, from level 6 on the last sets, revivals and layout, from level 7 on the force, and from level 8 on the clientless nodes |
//!
//! A state is written in the oldest format that can hold it. So during an upgrade, nodes of the earlier release can
//! still join.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{AllowedEnumVariants, DecodeError, EncodeError};
use bincode::{Decode, Encode};
use jumpgate_types::base::{Feature, KeyHash, Level, Reserve};

use super::ControlState;

const WITH_LEVEL: u8 = 2;

impl Encode for ControlState {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self {
            level,
            key_hash,
            settings,
            roster,
            nodes,
            table,
            applied,
            recovery,
            targets,
            origin,
            promise,
            last_sets,
            revived,
            layout,
            force,
            clientless,
        } = self;
        // Each level appends its fields together, so one feature stands for all of that level.
        if level.has(Feature::Upgrades) {
            (WITH_LEVEL, level).encode(encoder)?;
        }
        (settings, roster, nodes).encode(encoder)?;
        (table, applied, recovery, targets).encode(encoder)?;
        if level.has(Feature::Reserves) {
            let reserves = (0_u16..).zip(table.iter()).map(|(number, record)| (number, record.reserve));
            let reserves: Vec<_> = reserves.filter(|(_, reserve)| *reserve != Reserve::default()).collect();
            (reserves, key_hash).encode(encoder)?;
        }
        if level.has(Feature::Journals) {
            origin.encode(encoder)?;
        }
        if level.has(Feature::Promises) {
            promise.encode(encoder)?;
        }
        if level.has(Feature::LastSets) {
            (last_sets, revived, layout).encode(encoder)?;
        }
        if level.has(Feature::Succession) {
            force.encode(encoder)?;
        }
        if level.has(Feature::ClientlessStops) {
            clientless.encode(encoder)?;
        }
        Ok(())
    }
}

impl Decode<()> for ControlState {
    fn decode<D: Decoder<Context = ()>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (level, tag) = match u8::decode(decoder)? {
            WITH_LEVEL => (Level::decode(decoder)?, u8::decode(decoder)?),
            tag => (Level::FIRST, tag),
        };
        let settings = match tag {
            0 => None,
            1 => Some(Decode::decode(decoder)?),
            found => {
                let allowed = &AllowedEnumVariants::Range { min: 0, max: 1 };
                return Err(DecodeError::UnexpectedVariant {
                    type_name: "ControlState",
                    allowed,
                    found: u32::from(found),
                });
            }
        };
        let mut state = Self {
            level,
            key_hash: KeyHash::default(),
            settings,
            roster: Decode::decode(decoder)?,
            nodes: Decode::decode(decoder)?,
            table: Decode::decode(decoder)?,
            applied: Decode::decode(decoder)?,
            recovery: Decode::decode(decoder)?,
            targets: Decode::decode(decoder)?,
            ..Self::default()
        };
        if level.has(Feature::Reserves) {
            for (number, reserve) in Vec::<(u16, Reserve)>::decode(decoder)? {
                if usize::from(number) >= state.table.len() {
                    return Err(DecodeError::Other("a reserve of a partition that isn't there"));
                }
                state.table[usize::from(number)].reserve = reserve;
            }
            state.key_hash = Decode::decode(decoder)?;
        }
        if level.has(Feature::Journals) {
            state.origin = Decode::decode(decoder)?;
        }
        if level.has(Feature::Promises) {
            state.promise = Decode::decode(decoder)?;
        }
        if level.has(Feature::LastSets) {
            (state.last_sets, state.revived, state.layout) = Decode::decode(decoder)?;
        }
        if level.has(Feature::Succession) {
            state.force = Decode::decode(decoder)?;
        }
        if level.has(Feature::ClientlessStops) {
            state.clientless = Decode::decode(decoder)?;
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::LogIndex;
    use jumpgate_types::codec;

    use super::*;
    use crate::control::Command;

    fn encoded(state: &ControlState) -> Vec<u8> {
        let mut bytes = Vec::new();
        codec::encode_into(state, &mut bytes).expect("it is small");
        bytes
    }

    #[test]
    fn the_snapshot_format_changes_only_when_the_level_rises() {
        let mut state = ControlState::default();
        state.skip_to(LogIndex(7));
        let first = encoded(&state);
        assert_eq!(first[0], 0, "no settings");
        assert_eq!(codec::decode(&first), Ok(state.clone()));
        state.apply(LogIndex(8), &Command::RaiseLevel { to: Level::SECOND });
        let second = encoded(&state);
        assert_eq!(second[..3], [WITH_LEVEL, Level::SECOND.0, 0]);
        assert_eq!(codec::decode(&second), Ok(state));
        assert!(codec::decode::<ControlState>(&[3, 2, 0]).is_err(), "a format that is not there yet");
    }
}
