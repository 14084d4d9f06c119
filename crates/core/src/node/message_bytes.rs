//! The encoding of messages between nodes. The messages that every write needs have hand-written encoders and decoders,
//! which produce the same bytes as bincode; [`PartWriter`] says why. All other messages are left to bincode.

use std::sync::Arc;

use bincode::Encode;
use bincode::enc::Encoder;
use bincode::error::EncodeError;
use jumpgate_types::api::{ContentType, Done, Fingerprint, Idempotency, IdempotencyKey, Key};
use jumpgate_types::base::zero_copy::LENT_BYTES_MIN;
use jumpgate_types::base::{Blob, Epoch, PartitionId, Position, Seq, Version};
use jumpgate_types::codec::{CodecError, Frame, PartReader, PartWriter};

use super::message::{PeerMessage, ShardMessage};
use crate::replica::{AttachId, Message};
use crate::store::{Effect, IdempotentWrite};

// The numbers of the variants. They are released, so they never change.
const CONTROL: u8 = 0;
const SHARD: u8 = 1;
const EVERY_SHARD: u8 = 2;
const ANSWER: u8 = 3;
const REPLICA: u8 = 0;
const PREPARE: u8 = 2;
const ACK: u8 = 3;
const COMMIT: u8 = 5;
const PUT: u8 = 0;

/// The shortest encoding of an effect with its epoch. It bounds the memory for a list of them.
const EFFECT_BYTES_MIN: usize = 3;

impl Encode for PeerMessage {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self {
            Self::Shard(partition, ShardMessage::Replica(Message::Prepare { epoch, previous, commit, effects })) => {
                let mut parts = PartWriter::new(encoder);
                begin(&mut parts, *partition, PREPARE);
                [epoch.0, previous.epoch.0, previous.seq.0, commit.0].into_iter().for_each(|int| parts.int(int));
                parts.int(effects.len() as u64);
                effects.iter().try_for_each(|(ordered_in, effect)| write_effect(&mut parts, *ordered_in, effect))?;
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

fn write_effect<E: Encoder>(
    parts: &mut PartWriter<'_, E>,
    ordered_in: Epoch,
    effect: &Effect,
) -> Result<(), EncodeError> {
    parts.int(ordered_in.0);
    let Effect::Put { key, value, content_type, version, ttl_ms, marked } = effect else {
        return effect.encode(parts.encoder()?);
    };
    parts.byte(PUT);
    parts.bytes(key.as_bytes())?;
    if value.len() < LENT_BYTES_MIN {
        parts.bytes(value)?;
    } else {
        value.encode(parts.encoder()?)?;
    }
    parts.byte(u8::from(content_type.is_some()));
    if let Some(kind) = content_type {
        parts.bytes(kind.stored_bytes())?;
    }
    parts.int(version.0);
    parts.byte(u8::from(ttl_ms.is_some()));
    if let Some(ttl_ms) = ttl_ms {
        parts.int(*ttl_ms);
    }
    parts.byte(u8::from(marked.is_some()));
    if let Some(IdempotentWrite { once, done }) = marked {
        parts.array(once.key.0);
        parts.int(once.request.0);
        done.encode(parts.encoder()?)?;
    }
    Ok(())
}

impl PeerMessage {
    /// Decodes one message of `frame`.
    ///
    /// # Errors
    /// As for [`Frame::decode`].
    pub fn of_frame(frame: &Frame, message: &[u8]) -> Result<Self, CodecError> {
        read(message).map_or_else(|| frame.decode(message), Ok)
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
            let count = usize::try_from(parts.int()?).ok().filter(|count| *count <= parts.len() / EFFECT_BYTES_MIN)?;
            let mut effects = Vec::with_capacity(count);
            for _ in 0..count {
                effects.push((Epoch(parts.int()?), Arc::new(read_effect(&mut parts)?)));
            }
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

fn read_effect(parts: &mut PartReader<'_>) -> Option<Effect> {
    if parts.byte()? != PUT {
        return None;
    }
    let key = Key::from_stored(parts.bytes()?)?;
    // A longer value may share the frame's buffer.
    let value = Blob::from(parts.bytes().filter(|value| value.len() < LENT_BYTES_MIN)?);
    let content_type = if is_some(parts)? { Some(ContentType::from_stored_bytes(parts.bytes()?)?) } else { None };
    let version = Version(parts.int()?);
    let ttl_ms = if is_some(parts)? { Some(parts.int()?) } else { None };
    let marked = if is_some(parts)? { Some(read_idempotent_write(parts)?) } else { None };
    Some(Effect::Put { key, value, content_type, version, ttl_ms, marked })
}

fn read_idempotent_write(parts: &mut PartReader<'_>) -> Option<IdempotentWrite> {
    let once = Idempotency { key: IdempotencyKey(parts.array()?), request: Fingerprint(parts.int()?) };
    let done = match parts.byte()? {
        0 => Done::Created,
        1 => Done::Replaced,
        2 => Done::Deleted,
        _ => return None,
    };
    Some(IdempotentWrite { once, done })
}

/// Whether an optional part follows.
#[inline]
fn is_some(parts: &mut PartReader<'_>) -> Option<bool> {
    match parts.byte()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::Decimal;
    use jumpgate_types::codec::{decode, encode_into};

    use super::*;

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

    /// Messages, and whether they are read by hand.
    fn messages() -> Vec<(Message, bool)> {
        let prepare = |effects: Vec<Effect>| Message::Prepare {
            epoch: Epoch(70_000),
            previous: Position { epoch: Epoch(300), seq: Seq(1 << 40) },
            commit: Seq(0),
            effects: (200..).map(Epoch).zip(effects.into_iter().map(Arc::new)).collect(),
        };
        let key: Key = "k".parse().expect("a key");
        let delete = Effect::Delete { key, version: Version(8), expired: true, marked: None };
        let added = Done::Added(Decimal::whole(5));
        vec![
            (prepare(vec![]), true),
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
