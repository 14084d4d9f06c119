//! Which subscribers get a publisher's messages. As in Redis, all of them do. But a client whose token is limited to databases
//! exchanges messages only with the clients that have selected the same database.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::api::{Database, KeySpace};

/// The bits of a byte that [`ChannelScope::encode_beside`] leaves to another field.
const OTHER_BITS: u8 = 2;

/// The key space that a publisher or subscriber has selected, and whether its token limits it to that one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChannelScope {
    /// Shares channels with all. Below level 8 there is no other scope.
    #[default]
    Everywhere,
    /// The client has selected this key space, and its token reaches all.
    Open(KeySpace),
    /// The client's token is limited to databases. It shares channels only with the clients of this one.
    Confined(Database),
}

impl ChannelScope {
    /// Whether clients of these two scopes hear and count each other.
    #[must_use]
    #[inline]
    pub fn shares_with(self, other: Self) -> bool {
        match (self, other) {
            (Self::Confined(own), Self::Confined(other)) => own == other,
            (Self::Confined(own), Self::Open(space)) | (Self::Open(space), Self::Confined(own)) => {
                space.database() == Some(own)
            }
            _ => true,
        }
    }

    /// Writes one byte for the scope and a `field` of two bits. With [`Self::Everywhere`] it is the field's byte of level 7.
    #[inline]
    pub(super) fn encode_beside<E: Encoder>(self, field: u8, encoder: &mut E) -> Result<(), EncodeError> {
        let number = match self {
            Self::Everywhere => 0,
            Self::Open(KeySpace::Main) => 1,
            Self::Open(KeySpace::Database(database)) => 2 + 2 * database.number(),
            Self::Confined(database) => 3 + 2 * database.number(),
        };
        (number << OTHER_BITS | field).encode(encoder)
    }

    /// Reads what [`Self::encode_beside`] has written. The field is the index of one of `values`.
    #[inline]
    pub(super) fn decode_beside<T: Copy, D: Decoder>(values: &[T], decoder: &mut D) -> Result<(Self, T), DecodeError> {
        Self::of_byte(u8::decode(decoder)?, values).ok_or(DecodeError::Other("no scope of channels"))
    }

    /// The same for decoders that don't use bincode.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn of_byte<T: Copy>(byte: u8, values: &[T]) -> Option<(Self, T)> {
        let scope = match byte >> OTHER_BITS {
            0 => Self::Everywhere,
            1 => Self::Open(KeySpace::Main),
            number if number.is_multiple_of(2) => Self::Open(KeySpace::Database(Database::new(number / 2 - 1)?)),
            number => Self::Confined(Database::new(number / 2 - 1)?),
        };
        Some((scope, *values.get(usize::from(byte % (1 << OTHER_BITS)))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Blob;
    use crate::codec;
    use crate::redis::{Access, Message, TopicCount, TopicKind};

    #[test]
    fn a_confined_client_shares_channels_only_within_its_database() {
        let [one, two] = [1, 2].map(|number| Database::new(number).expect("a database"));
        let open = |database| ChannelScope::Open(KeySpace::Database(database));
        let others = [ChannelScope::Open(KeySpace::Main), open(one), open(two), ChannelScope::Confined(one)];
        assert_eq!(others.map(|other| ChannelScope::Confined(two).shares_with(other)), [false, false, true, false]);
        assert_eq!(others.map(|other| other.shares_with(ChannelScope::Confined(one))), [false, true, false, true]);
        assert_eq!(others.map(|other| open(two).shares_with(other)), [true, true, true, false]);
    }

    #[test]
    fn every_scope_survives_the_wire_beside_each_field() {
        let of_databases = Database::all()
            .flat_map(|database| [ChannelScope::Open(KeySpace::Database(database)), ChannelScope::Confined(database)]);
        for scope in of_databases.chain([ChannelScope::Everywhere, ChannelScope::Open(KeySpace::Main)]) {
            for (flag, kind) in [false, true, true].into_iter().zip(TopicKind::ALL) {
                let name = Blob::from_static(b"news");
                let all = (
                    Access { may_write: flag, scope, ..Access::ALL },
                    Message { is_sharded: flag, channel: name.clone(), payload: Blob::default(), scope },
                    TopicCount { kind, name, subscribers: 300, scope },
                );
                let mut bytes = Vec::new();
                codec::encode_into(&all, &mut bytes).expect("it is small");
                assert_eq!(codec::decode(&bytes).ok(), Some(all));
            }
        }
    }
}
