//! Reads a long string for a gateway that has got only its head.
//!
//! The reply shares the pieces with the table. So even the longest string is read under the shard's lock, and without a quorum.

use jumpgate_types::api::{Key, Value};
use jumpgate_types::base::{Blob, Version};
use jumpgate_types::redis::{Failure, Reply, Step};

use crate::args::Args;
use crate::draft::Draft;
use crate::spec::{Handler, L4, ONE, READ, Spec, row};

/// So many pieces are shared in the time of a search for a key.
const PIECES_PER_WORK: usize = 16;

pub(super) static READ_STRING: Spec = row("jumpgate.string", L4, 2, READ, ONE, "", "", "", "", Handler::Draft(read));

/// The step that reads the string of `key`. [`value_in`] reads its reply.
#[must_use]
pub fn read_step(key: &Key) -> Step {
    super::step(&[READ_STRING.name.as_bytes(), key.name()])
}

/// The string in the reply to a [`read_step`]; `None` if the key holds no long string any more.
///
/// # Errors
/// If the step has failed.
pub fn value_in(reply: &Reply, degraded: bool) -> Result<Option<Value>, Failure> {
    let (version, ttl_ms, pieces) = match reply {
        Reply::Error(failure) => return Err(failure.clone()),
        Reply::List(parts) => match &parts[..] {
            [Reply::Number(version), Reply::Number(ttl_ms), Reply::Pairs(pieces)] => (*version, *ttl_ms, pieces),
            _ => return Ok(None),
        },
        _ => return Ok(None),
    };
    let pieces = pieces.iter().filter_map(|pair| match pair {
        (Reply::Number(offset), Reply::Text(piece)) => Some((u32::try_from(*offset).ok()? as usize, piece)),
        _ => None,
    });
    let mut bytes = vec![0; pieces.clone().map(|(offset, piece)| offset + piece.len()).max().unwrap_or(0)];
    pieces.for_each(|(offset, piece)| bytes[offset..offset + piece.len()].copy_from_slice(piece));
    let (version, expires_in_ms) = (Version(version.unsigned_abs()), u64::try_from(ttl_ms).ok());
    Ok(Some(Value { bytes: Blob::from(bytes), version, content_type: None, expires_in_ms, stale: degraded, degraded }))
}

fn read(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let key = args.key(1)?;
    let Some(long) = draft.long_string(&key)? else { return Ok(Reply::Null) };
    let pieces = long.pieces(0..long.len());
    draft.spend(pieces.len() / PIECES_PER_WORK, 0)?;
    let pieces = pieces.map(|(offset, piece)| (Reply::number(offset), Reply::Text(piece.to_blob()))).collect();
    let ttl_ms = draft.read(&key)?.and_then(|record| record.ttl).map_or(Reply::Number(-1), |it| Reply::number(it.ms()));
    Ok(Reply::List(vec![Reply::number(draft.stored_version(&key)?.0), ttl_ms, Reply::Pairs(pieces)]))
}
