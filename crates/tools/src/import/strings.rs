//! Stores strings, in the cheapest way that works.
//!
//! ```text
//! in pieces ─▶ POST /v1/strings/parts, without its zeros; below level 5 whole, by one request
//! others    ─▶ POST /v1/batch ─┬─ in a database: as one write, until one is refused
//!                              ├─ each has its own outcome
//!                              ├─ refused as a whole: nothing was done ─▶ each of them by PUT
//!                              └─ the node is full, or the outcome unknown ─▶ POST /v1/strings/parts
//! ```

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use jumpgate_backup::snapshot::LongString;
use jumpgate_client::client::{BatchOptions, Client, ClientError};
use jumpgate_types::api::batch::BatchResultJson;
use jumpgate_types::api::json::to_base64;
use jumpgate_types::api::members::{PAGE_BYTES_MAX, PartResult};
use jumpgate_types::api::string_parts::{Piece, StringPart};
use jumpgate_types::api::{ContentType, PutMode, Scope};
use jumpgate_types::base::{Blob, limits};

use super::Destination;
use super::outcome::{self, Cause, NotStored, Stored, is_kept, is_unknown};
use super::record::Record;
use crate::memory_estimate::of_record;
use crate::values::milliseconds;

/// If a batch is refused as a whole, so many of its records are sent at once, one by one.
const PUTS_AT_ONCE: usize = 16;
/// What a piece takes beside its bytes, in JSON and in a node. So a part has no more pieces than a gateway accepts.
const PIECE_OVERHEAD_BYTES: usize = 64;

type Results = Vec<Result<Stored, NotStored>>;

/// The ways to store strings that are cheaper than a put with an idempotency key each. One is left when it doesn't pay.
pub(super) struct Shortcuts {
    /// A database is one partition, so a batch can be one write.
    is_atomic: AtomicBool,
    /// Idempotency keys would take half as much memory as small records. A create needs none: if it comes twice or late, it
    /// finds the key taken. So strings are first created, while most keys are new.
    are_new: AtomicBool,
}

impl Shortcuts {
    /// With `creates_first`, strings begin as creates without idempotency keys.
    pub(super) const fn new(creates_first: bool) -> Self {
        Self { is_atomic: AtomicBool::new(true), are_new: AtomicBool::new(creates_first) }
    }
}

/// Stores strings of different keys in one scope, and returns the result of each.
pub(super) async fn store(to: &Destination, records: Vec<Record>) -> Results {
    let is_whole = |record: &&Record| record.pieces.is_empty();
    let whole: Vec<&Record> = records.iter().filter(is_whole).collect();
    let mut whole = store_whole(&to.client, &whole, &to.shortcuts).await.into_iter();
    let mut results: Vec<_> = records.iter().map(|record| is_whole(&record).then(|| whole.next()).flatten()).collect();
    let is_open = |result: &Option<Result<Stored, NotStored>>| match result {
        Some(Err(NotStored { cause: Cause::Full | Cause::Unknown, .. })) => to.has_lean_imports,
        result => result.is_none(),
    };
    let (places, open): (Vec<usize>, Vec<&Record>) =
        records.iter().enumerate().filter(|(nth, _)| is_open(&results[*nth])).unzip();
    let newer =
        if to.has_lean_imports { store_in_parts(to, &open).await } else { put_one_by_one(&to.client, &open).await };
    for (nth, newer) in places.into_iter().zip(newer) {
        // A refusal says nothing about an earlier attempt.
        let is_in_doubt = matches!(results[nth], Some(Err(NotStored { cause: Cause::Unknown, .. })));
        if newer.is_ok() || !is_in_doubt {
            results[nth] = Some(newer);
        }
    }
    results.into_iter().flatten().collect()
}

// ---- whole strings --------------------------------------------------------------------------------------------------

async fn store_whole(client: &Client, records: &[&Record], Shortcuts { is_atomic, are_new }: &Shortcuts) -> Results {
    let scope = records.get(1).map(|second| Scope::of(&second.key));
    if let Some(scope @ Scope::Database(_)) = scope.filter(|_| is_atomic.load(Ordering::Relaxed)) {
        let ops: Vec<_> = records.iter().map(|record| record.to_op(record.options.mode)).collect();
        match client.atomic_batch_in(scope, &ops, &BatchOptions::default()).await {
            Ok(()) => return records.iter().map(|_| Ok(Stored::Now)).collect(),
            // The other ways tell which record it was.
            Err(error) if is_about_batch(&error) || is_refused_with(&error, &[412, outcome::FULL]) => {
                is_atomic.store(false, Ordering::Relaxed);
            }
            Err(error) => return all_failed(records, &error),
        }
    }
    if records.len() < 2 || !are_new.load(Ordering::Relaxed) {
        return put_strings(client, records).await;
    }
    let ops: Vec<_> = records.iter().map(|record| record.to_op(PutMode::Create)).collect();
    let results = match client.repeatable_batch_in(Scope::of(&records[0].key), &ops, &BatchOptions::default()).await {
        Ok(results) => results,
        Err(error) if is_about_batch(&error) => return put_one_by_one(client, records).await,
        Err(error) => return all_failed(records, &error),
    };
    let replaces = records[0].options.mode == PutMode::Upsert;
    if replaces && results.iter().filter(|result| result.status == 409).count() > results.len() / 2 {
        are_new.store(false, Ordering::Relaxed);
    }
    let needs_put =
        |result: &BatchResultJson| matches!(result.status, 429 | 503 | 504) || result.status == 409 && replaces;
    let others = records.iter().zip(&results).filter(|(_, result)| needs_put(result));
    let others: Vec<&Record> = others.map(|(record, _)| *record).collect();
    let mut others = put_strings(client, &others).await.into_iter();
    let classify = |result: BatchResultJson| match needs_put(&result).then(|| others.next()).flatten() {
        // The refusal of the put says nothing about the create.
        Some(Err(NotStored { cause: Cause::Unreachable, .. })) if is_unknown(&result) => {
            Err(NotStored { cause: Cause::Unreachable, ..NotStored::of_result(result) })
        }
        Some(Err(_) | Ok(Stored::Before(_))) if is_unknown(&result) => Err(NotStored::of_result(result)),
        Some(stored) => stored,
        None if result.is_done() => Ok(Stored::Now),
        None if result.status == 409 && !is_unknown(&result) => Ok(Stored::Before(None)),
        None => Err(NotStored::of_result(result)),
    };
    results.into_iter().map(classify).collect()
}

/// Stores strings with idempotency keys.
async fn put_strings(client: &Client, records: &[&Record]) -> Results {
    if records.len() > 1 {
        let ops: Vec<_> = records.iter().map(|record| record.to_op(record.options.mode)).collect();
        match client.batch_in(Scope::of(&records[0].key), &ops, &BatchOptions::default()).await {
            Ok(results) => {
                let mut outcomes = Vec::with_capacity(records.len());
                for (result, record) in results.into_iter().zip(records) {
                    outcomes.push(match result {
                        result if result.is_done() => Ok(Stored::Now),
                        result if is_kept(record.options.mode, result.status) => Ok(Stored::Before(None)),
                        result if record.is_refused_for_file(result.status) => record.put(client).await,
                        result => Err(NotStored::of_result(result)),
                    });
                }
                return outcomes;
            }
            Err(error) if is_about_batch(&error) => {}
            Err(error) => return all_failed(records, &error),
        }
    }
    put_one_by_one(client, records).await
}

async fn put_one_by_one(client: &Client, records: &[&Record]) -> Results {
    let puts: Vec<_> = records.iter().map(|record| record.put(client)).collect();
    stream::iter(puts).buffered(PUTS_AT_ONCE).collect().await
}

/// Whether one of the records can't be stored, or the gateway has no batches. Nothing was done then. Any other refusal, such as
/// a wrong token, would meet each record again.
fn is_about_batch(error: &ClientError) -> bool {
    is_refused_with(error, &[400, 404, 405, 413, 415])
}

fn is_refused_with(error: &ClientError, statuses: &[u16]) -> bool {
    matches!(error, ClientError::Refused { problem, .. } if statuses.contains(&problem.status))
}

fn all_failed(records: &[&Record], error: &ClientError) -> Results {
    records.iter().map(|_| Err(NotStored::of(error))).collect()
}

// ---- parts ----------------------------------------------------------------------------------------------------------

/// Strings of one part share a request. A longer one comes alone.
async fn store_in_parts(to: &Destination, records: &[&Record]) -> Results {
    let Some(scope) = records.first().map(|record| Scope::of(&record.key)) else { return Vec::new() };
    if let [record] = records
        && record.pieces.len() > 1
        && record.value_bytes() > PAGE_BYTES_MAX
    {
        return vec![upload(to, record).await];
    }
    let whole = |record: &&Record| {
        let value = Piece { zeros: 0, value: Blob(record.value.clone()) };
        part_of(record, if record.pieces.is_empty() { vec![value] } else { record.pieces.clone() })
    };
    match send(to, scope, records.iter().map(whole).collect()).await {
        Ok(results) => results.into_iter().map(|result| outcome::of_part(result, None)).collect(),
        Err(error) => all_failed(records, &error),
    }
}

async fn upload(to: &Destination, record: &Record) -> Result<Stored, NotStored> {
    let (scope, mut left) = (Scope::of(&record.key), &record.pieces[..]);
    // The first part is empty, so the upload of an attempt whose answer was lost takes no memory.
    let mut part = StringPart { more: true, ..part_of(record, Vec::new()) };
    loop {
        let answer = send(to, scope, vec![part.clone()]).await.map_err(|error| NotStored::of(&error));
        let result = answer.map(|mut results| results.swap_remove(0));
        part.upload = part.upload.or_else(|| result.as_ref().ok()?.upload.clone());
        match result.and_then(|result| outcome::of_part(result, None)) {
            Ok(Stored::Now) if part.more => {}
            Err(error) if part.upload.is_some() => {
                // If this fails, the pieces expire.
                _ = send(to, scope, vec![StringPart { upload: part.upload, ..part_of(record, Vec::new()) }]).await;
                return Err(error);
            }
            ended => return ended,
        }
        let mut bytes = 0;
        let fitting = left.iter().take_while(|piece| {
            bytes += piece_bytes(piece);
            bytes <= PAGE_BYTES_MAX
        });
        let pieces;
        (pieces, left) = left.split_at(fitting.count().max(1));
        part = StringPart { offset: part.end(), pieces: pieces.to_vec(), more: !left.is_empty(), ..part };
    }
}

async fn send(to: &Destination, scope: Scope, parts: Vec<StringPart>) -> Result<Vec<PartResult>, ClientError> {
    let bytes = |part: &StringPart| {
        of_record(part.key_base64.len(), part.pieces.iter().map(|piece| piece.value.len()).sum(), part.ttl_ms.is_some())
    };
    let send =
        |parts: Vec<StringPart>, overdraws| async move { to.client.import_strings(scope, &parts, overdraws).await };
    to.send_overdrawing(parts, bytes, send).await
}

fn part_of(Record { key, options, .. }: &Record, pieces: Vec<Piece>) -> StringPart {
    let (content_type, headers) = ContentType::to_json(options.content_type.as_ref());
    let (ttl_ms, create) = (options.ttl.map(milliseconds), options.mode == PutMode::Create);
    StringPart {
        key_base64: to_base64(key.name()),
        pieces,
        ttl_ms,
        create,
        content_type,
        headers,
        ..StringPart::default()
    }
}

// ---- pieces ---------------------------------------------------------------------------------------------------------

/// Cuts the value of `record` into pieces if it is too long for one request, or mostly zeros as bitmaps are.
pub(super) fn maybe_cut(record: &mut Record) {
    let length = record.value.len();
    if record.options.content_type.is_some()
        || !(LongString::whole_bytes_max() + 1..=limits::STRING_BYTES_MAX).contains(&length)
    {
        return;
    }
    let pieces = pieces_of(&LongString::new(&Blob(record.value.clone())));
    if length > limits::VALUE_BYTES_DEFAULT || pieces.iter().map(piece_bytes).sum::<usize>() < length - length / 16 {
        (record.value, record.pieces) = (Bytes::new(), pieces);
    }
}

/// The pieces of `long`, without the zeros at their ends. Only the last byte stays in any case, because it tells the length.
pub(super) fn pieces_of(long: &LongString) -> Vec<Piece> {
    let (mut pieces, mut end) = (Vec::new(), 0);
    for (offset, piece) in long.pieces(0..long.len()) {
        let is_last = offset + piece.len() == long.len();
        let length =
            if is_last { piece.len() } else { piece.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1) };
        if length > 0 {
            pieces.push(Piece { zeros: (offset - end) as u32, value: Blob(piece.to_blob().0.slice(..length)) });
            end = offset + length;
        }
    }
    pieces
}

/// The size of a piece in a request.
pub(super) fn piece_bytes(piece: &Piece) -> usize {
    PIECE_OVERHEAD_BYTES + piece.value.len()
}

/// The length of the string with these pieces.
pub(super) fn length(pieces: &[Piece]) -> usize {
    pieces.iter().map(Piece::length).sum::<u64>() as usize
}

/// That string, with its zeros.
pub(super) fn joined(pieces: &[Piece]) -> Bytes {
    let mut bytes = Vec::with_capacity(length(pieces));
    for Piece { zeros, value } in pieces {
        bytes.resize(bytes.len() + *zeros as usize, 0);
        bytes.extend_from_slice(value);
    }
    bytes.into()
}
