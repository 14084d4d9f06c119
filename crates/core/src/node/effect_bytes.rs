//! Encodes and decodes the effects of ordinary writes by hand, with the same bytes as bincode.
//!
//! The encoder leaves a rare part to bincode. The decoder returns `None` for one, and bincode then reads the whole message.

use std::sync::Arc;

use bincode::Encode;
use bincode::enc::Encoder;
use bincode::error::EncodeError;
use jumpgate_collections::RowChanges;
use jumpgate_types::api::{ContentType, Done, Fingerprint, Idempotency, IdempotencyKey, Key};
use jumpgate_types::base::Version;
use jumpgate_types::codec::{PartReader, PartWriter};
use jumpgate_types::redis::{ChannelScope, EventClass, KeyEvent, Message, Publication, Reply};

use crate::store::{Effect, IdempotentWrite, StoredRun};

// The numbers of the variants of `Effect`, `Reply` and `Publication`. They are released, so they never change.
const PUT: u8 = 0;
const DELETE: u8 = 1;
const EVICT: u8 = 4;
const RUN: u8 = 5;
const ROWS: u8 = 6;

const STATUS: u8 = 0;
const NUMBER: u8 = 1;
const TEXT: u8 = 2;
const NULL: u8 = 3;
const NULL_LIST: u8 = 4;
const LIST: u8 = 5;
const DOUBLE: u8 = 9;

const MESSAGE: u8 = 0;
const KEY_EVENT: u8 = 1;

/// Lists that are nested more deeply are left to bincode.
const LIST_DEPTH_MAX: usize = 4;

pub(super) fn write_effect<E: Encoder>(parts: &mut PartWriter<'_, E>, effect: &Effect) -> Result<(), EncodeError> {
    match effect {
        Effect::Put { key, value, content_type, version, ttl_ms, marked } => {
            parts.byte(PUT);
            parts.bytes(key.as_bytes())?;
            parts.blob(value)?;
            parts.flag(content_type.is_some());
            if let Some(kind) = content_type {
                parts.bytes(kind.stored_bytes())?;
            }
            parts.int(version.0);
            parts.flag(ttl_ms.is_some());
            if let Some(ttl_ms) = ttl_ms {
                parts.int(*ttl_ms);
            }
            parts.flag(marked.is_some());
            let Some(IdempotentWrite { once, done }) = marked else { return Ok(()) };
            parts.array(once.key.0);
            parts.int(once.request.0);
            done.encode(parts.encoder()?)
        }
        Effect::Run { version, count, run, published } => {
            parts.make_room()?;
            parts.byte(RUN);
            for int in [version.0, (*count).into(), run.gateway, run.number, run.settled, run.replies.len() as u64] {
                parts.int(int);
            }
            run.replies.iter().try_for_each(|reply| write_reply(parts, reply))?;
            parts.int(run.bytes.into());
            parts.int(published.len() as u64);
            published.iter().try_for_each(|publication| write_publication(parts, publication))
        }
        _ => effect.encode(parts.encoder()?),
    }
}

#[inline]
fn write_reply<E: Encoder>(parts: &mut PartWriter<'_, E>, reply: &Reply) -> Result<(), EncodeError> {
    parts.make_room()?;
    match reply {
        Reply::Status(text) if text == "OK" => parts.array([STATUS, 2, b'O', b'K']),
        Reply::Number(number) => {
            parts.byte(NUMBER);
            parts.int((number << 1 ^ number >> 63) as u64);
        }
        _ => reply.encode(parts.encoder()?)?,
    }
    Ok(())
}

#[inline]
fn write_publication<E: Encoder>(parts: &mut PartWriter<'_, E>, publication: &Publication) -> Result<(), EncodeError> {
    let Publication::KeyEvent(KeyEvent { class, name, key }) = publication else {
        return publication.encode(parts.encoder()?);
    };
    parts.array([KEY_EVENT, *class as u8]);
    parts.bytes(name)?;
    parts.bytes(key.as_bytes())
}

/// Each variant has its own `Arc::new`, so that the effect is built in its place.
#[inline]
pub(super) fn read_effect(parts: &mut PartReader<'_>) -> Option<Arc<Effect>> {
    Some(match parts.byte()? {
        PUT => Arc::new(Effect::Put {
            key: read_key(parts)?,
            value: parts.blob()?,
            content_type: parts.option(|parts| ContentType::from_stored_bytes(parts.bytes()?))?,
            version: Version(parts.int()?),
            ttl_ms: parts.option(PartReader::int)?,
            marked: parts.option(read_idempotent_write)?,
        }),
        DELETE => Arc::new(Effect::Delete {
            key: read_key(parts)?,
            version: Version(parts.int()?),
            expired: parts.flag()?,
            marked: parts.option(read_idempotent_write)?,
        }),
        EVICT => Arc::new(Effect::Evict { key: read_key(parts)?, version: Version(parts.int()?) }),
        RUN => Arc::new(Effect::Run {
            version: Version(parts.int()?),
            count: parts.int()?.try_into().ok()?,
            run: StoredRun {
                gateway: parts.int()?,
                number: parts.int()?,
                settled: parts.int()?,
                replies: Arc::new(read_replies(parts, LIST_DEPTH_MAX)?),
                bytes: parts.int()?.try_into().ok()?,
            },
            published: parts.list(read_publication)?,
        }),
        ROWS => Arc::new(Effect::Rows {
            version: Version(parts.int()?),
            id: parts.decoded()?,
            changes: RowChanges::checked(parts.int()?.try_into().ok()?, parts.blob()?)?,
        }),
        _ => return None,
    })
}

#[inline]
fn read_key(parts: &mut PartReader<'_>) -> Option<Key> {
    Key::from_stored(parts.bytes()?)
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

fn read_replies(parts: &mut PartReader<'_>, depth: usize) -> Option<Vec<Reply>> {
    parts.list(|parts| {
        Some(match parts.byte()? {
            STATUS if parts.bytes()? == b"OK" => Reply::OK,
            NUMBER => parts.int().map(|zigzag| Reply::Number((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)))?,
            TEXT => Reply::Text(parts.blob()?),
            NULL => Reply::Null,
            NULL_LIST => Reply::NullList,
            LIST => Reply::List(read_replies(parts, depth.checked_sub(1)?)?),
            DOUBLE => Reply::Double(parts.blob()?),
            _ => return None,
        })
    })
}

#[inline]
fn read_publication(parts: &mut PartReader<'_>) -> Option<Publication> {
    use EventClass::{Evicted, Expired, Generic, Hash, List, New, Set, SortedSet, Stream, String};
    const CLASSES: [EventClass; 10] = [Generic, String, List, Set, Hash, SortedSet, Stream, Expired, Evicted, New];
    Some(match parts.byte()? {
        MESSAGE => {
            let (scope, is_sharded) = ChannelScope::of_byte(parts.byte()?, &[false, true])?;
            Publication::Message(Message { is_sharded, channel: parts.blob()?, payload: parts.blob()?, scope })
        }
        KEY_EVENT => Publication::KeyEvent(KeyEvent {
            class: *CLASSES.get(usize::from(parts.byte()?))?,
            name: KeyEvent::name_of(parts.bytes()?),
            key: read_key(parts)?,
        }),
        _ => return None,
    })
}
