//! The encoding of messages between nodes. The messages that every write needs have hand-written encoders and decoders,
//! which produce the same bytes as bincode; [`PartWriter`] says why. All other messages are left to bincode.

use bincode::Encode;
use bincode::enc::Encoder;
use bincode::error::EncodeError;
use jumpgate_types::base::{Epoch, PartitionId, Position, Seq};
use jumpgate_types::codec::{CodecError, Frame, PartReader, PartWriter};

use super::effect_bytes::{read_effect, write_effect};
use super::message::{PeerMessage, ShardMessage};
use crate::replica::{AttachId, Message};

// The numbers of the variants. They are released, so they never change.
const CONTROL: u8 = 0;
const SHARD: u8 = 1;
const EVERY_SHARD: u8 = 2;
const ANSWER: u8 = 3;
const REPLICA: u8 = 0;
const PREPARE: u8 = 2;
const ACK: u8 = 3;
const COMMIT: u8 = 5;

impl Encode for PeerMessage {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self {
            Self::Shard(partition, ShardMessage::Replica(Message::Prepare { epoch, previous, commit, effects })) => {
                let mut parts = PartWriter::new(encoder);
                begin(&mut parts, *partition, PREPARE);
                [epoch.0, previous.epoch.0, previous.seq.0, commit.0].into_iter().for_each(|int| parts.int(int));
                parts.int(effects.len() as u64);
                for (ordered_in, effect) in effects {
                    parts.int(ordered_in.0);
                    write_effect(&mut parts, effect)?;
                }
                parts.finish()
            }
            Self::Shard(partition, ShardMessage::Replica(Message::Ack { epoch, attach, seq, commit })) => {
                let mut parts = PartWriter::new(encoder);
                begin(&mut parts, *partition, ACK);
                [epoch.0, attach.0, seq.0, commit.0].into_iter().for_each(|int| parts.int(int));
                parts.finish()
            }
            Self::Control(message) => (CONTROL, message).encode(encoder),
            Self::Shard(partition, message) => (SHARD, partition, message).encode(encoder),
            Self::EveryShard(message) => (EVERY_SHARD, message).encode(encoder),
            Self::Answer(id, message) => (ANSWER, id, message).encode(encoder),
        }
    }
}

/// The start of a message between replicas.
#[inline]
fn begin<E: Encoder>(parts: &mut PartWriter<'_, E>, partition: PartitionId, variant: u8) {
    parts.byte(SHARD);
    parts.int(u64::from(partition.0));
    parts.byte(REPLICA);
    parts.byte(variant);
}

impl PeerMessage {
    /// Decodes one message of `frame`.
    ///
    /// # Errors
    /// As for [`Frame::decode`].
    pub fn of_frame(frame: &Frame, message: &[u8]) -> Result<Self, CodecError> {
        read(message).map_or_else(|| frame.decode(message), Ok)
    }

    /// The result of the hand-written decoder alone.
    #[cfg(fuzzing)]
    pub fn read_by_hand(message: &[u8]) -> Option<Self> {
        read(message)
    }
}

/// The message, if it is one of those that are read by hand.
fn read(message: &[u8]) -> Option<PeerMessage> {
    let mut parts = PartReader::new(message);
    if parts.byte()? != SHARD {
        return None;
    }
    let partition = PartitionId(u16::try_from(parts.int()?).ok()?);
    if parts.byte()? != REPLICA {
        return None;
    }
    let message = match parts.byte()? {
        PREPARE => {
            let epoch = Epoch(parts.int()?);
            let previous = Position { epoch: Epoch(parts.int()?), seq: Seq(parts.int()?) };
            let commit = Seq(parts.int()?);
            let effects = parts.list(|parts| Some((Epoch(parts.int()?), read_effect(parts)?)))?;
            Message::Prepare { epoch, previous, commit, effects }
        }
        COMMIT => Message::Commit { epoch: Epoch(parts.int()?), seq: Seq(parts.int()?) },
        ACK => Message::Ack {
            epoch: Epoch(parts.int()?),
            attach: AttachId(parts.int()?),
            seq: Seq(parts.int()?),
            commit: Seq(parts.int()?),
        },
        _ => return None,
    };
    parts.is_empty().then_some(PeerMessage::Shard(partition, ShardMessage::Replica(message)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jumpgate_collections::RowChanges;
    use jumpgate_types::api::{
        CollectionId, CollectionKind, ContentType, Decimal, Done, Fingerprint, Idempotency, IdempotencyKey, Key,
        KeySpace,
    };
    use jumpgate_types::base::zero_copy::LENT_BYTES_MIN;
    use jumpgate_types::base::{Blob, Version};
    use jumpgate_types::codec::{decode, encode_into};
    use jumpgate_types::redis::{self, EventClass, Failure, Publication, Reply};

    use super::*;
    use crate::store::{Effect, IdempotentWrite, StoredRun};

    fn encoded<T: Encode>(value: &T) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_into(value, &mut bytes).expect("it is small");
        bytes
    }

    fn put(length: usize, kind: Option<&str>, ttl_ms: Option<u64>, done: Option<Done>) -> Effect {
        let once = Idempotency { key: IdempotencyKey([9; 16]), request: Fingerprint(u64::MAX) };
        Effect::Put {
            key: "Grüße".parse().expect("a key"),
            value: Blob::from(vec![7; length]),
            content_type: kind.and_then(ContentType::new),
            version: Version(1_700_000_000_000_000),
            ttl_ms,
            marked: done.map(|done| IdempotentWrite { once, done }),
        }
    }

    fn run(replies: Vec<Reply>, published: Vec<Publication>) -> Effect {
        let run = StoredRun::new(Idempotency::of_gateway(u64::MAX, 1 << 60), 1 << 59, Arc::new(replies));
        Effect::Run { version: Version(u64::MAX), count: 300, run: run.expect("a gateway's key"), published }
    }

    /// Messages, and whether they are read by hand.
    fn messages() -> Vec<(Message, bool)> {
        let prepare = |effects: Vec<Effect>| Message::Prepare {
            epoch: Epoch(70_000),
            previous: Position { epoch: Epoch(300), seq: Seq(1 << 40) },
            commit: Seq(0),
            effects: (200..).map(Epoch).zip(effects.into_iter().map(Arc::new)).collect(),
        };
        let key: Key = "k".parse().expect("a key");
        let published = vec![
            Publication::of_key(EventClass::New, "new", &key),
            Publication::of_key(EventClass::Stream, "xgroup-create", &key),
            Publication::Message(redis::Message {
                is_sharded: true,
                channel: vec![1].into(),
                payload: vec![2].into(),
                scope: redis::ChannelScope::Confined(jumpgate_types::api::Database::FIRST),
            }),
        ];
        let list = Reply::List(vec![Reply::fixed("a"), Reply::Null, Reply::NullList, Reply::Double(vec![b'1'].into())]);
        let rows = Effect::Rows {
            version: Version(9),
            id: CollectionId { space: KeySpace::Main, kind: CollectionKind::SortedSet, number: 1 << 40 },
            changes: RowChanges::checked(1, vec![1, 7, 1, 0, 0, 0, 8].into()).expect("one row"),
        };
        let evict = Effect::Evict { key: key.clone(), version: Version(8) };
        let delete = Effect::Delete { key, version: Version(8), expired: true, marked: None };
        let added = Done::Added(Decimal::whole(5));
        vec![
            (prepare(vec![]), true),
            (prepare(vec![run(vec![Reply::OK, list], published), rows, evict, delete.clone()]), true),
            (
                prepare(vec![run(
                    [i64::MIN, -1, 0, i64::MAX].repeat(40).into_iter().map(Reply::Number).collect(),
                    vec![],
                )]),
                true,
            ),
            (prepare(vec![run(vec![], vec![]); 20]), true),
            (prepare(vec![run(vec![Reply::status("NO")], vec![])]), false),
            (prepare(vec![run(vec![Failure::syntax().into()], vec![])]), false),
            (
                prepare(vec![put(0, None, None, None), put(300, Some("text/plain"), Some(0), Some(Done::Replaced))]),
                true,
            ),
            (prepare(vec![put(9, Some("image/x-of-our-own"), Some(u64::MAX), Some(Done::Created))]), true),
            (prepare(vec![put(LENT_BYTES_MIN, None, None, None)]), false),
            (prepare(vec![put(9, None, None, Some(added))]), false),
            (prepare(vec![put(9, None, None, None), delete, Effect::EpochStart { version: Version(7) }]), false),
            (Message::Ack { epoch: Epoch(1), attach: AttachId(251), seq: Seq(1 << 50), commit: Seq(9) }, true),
            (Message::Commit { epoch: Epoch(1), seq: Seq(7) }, true),
        ]
    }

    /// The encoding that the derived implementation for a type of this shape gives.
    fn expected(message: &Message) -> Vec<u8> {
        [&encoded(&(SHARD, PartitionId(4000), REPLICA))[..], &encoded(message)].concat()
    }

    #[test]
    fn hand_encoded_messages_equal_bincodes_bytes_and_decode_again() {
        for (message, is_read_by_hand) in messages() {
            let bytes = expected(&message);
            let message = PeerMessage::Shard(PartitionId(4000), ShardMessage::Replica(message));
            assert_eq!(encoded(&message), bytes, "{message:?}");
            assert_eq!(read(&bytes), is_read_by_hand.then(|| message.clone()), "{message:?}");
            assert_eq!(decode(&bytes), Ok(message));
        }
    }

    #[test]
    fn the_hand_written_decoder_agrees_with_bincode() {
        for (message, _) in messages().into_iter().filter(|(_, is_read_by_hand)| *is_read_by_hand) {
            let sound = expected(&message);
            for place in 0..sound.len() {
                assert_eq!(read(&sound[..place]), None, "cut off at {place}");
                for flip in [1, 2, 0x80, 0xff] {
                    let mut bytes = sound.clone();
                    bytes[place] ^= flip;
                    if let Some(message) = read(&bytes) {
                        assert_eq!(decode(&bytes), Ok(message), "byte {place} of {bytes:?}");
                    }
                }
            }
            assert_eq!(read(&[&sound[..], &[0]].concat()), None, "left-over bytes");
        }
    }
}
