//! `/v1/batch`: many operations in one request.
//!
//! Each operation has its own outcome. An invalid, too large or forbidden operation fails by itself. A body that
//! isn't a list of operations fails as a whole, and nothing is done.
//!
//! Up to [`OPS_AT_ONCE`] operations on different keys run side by side. Operations on the same key run in order:
//!
//! ```text
//! put a, get b, put a, delete c ─▶ first wave: put a, get b, delete c ─▶ second wave: put a
//! ```
//!
//! If the outcome of a write is unknown, the write may still happen later. So no later operation on that key begins.
//!
//! `operation` validates operations. `atomic` runs batches with `"atomic": true`.

mod atomic;
mod operation;

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Buf;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt as _};
use jumpgate_types::api::batch::{self, BatchResultJson};
use jumpgate_types::api::{ContentType, Done, Error, Key, Outcome, Request, Response, Scope};
use jumpgate_types::base::{Blob, Version, limits};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use self::operation::{Op, validate};
use super::admin::refuse_forms_of_pages;
use super::file_guard;
use crate::access::Role;
use crate::http::answers::value::unexpected;
use crate::http::answers::{HandlerResult, ONLY_POST, compress, other_method};
use crate::http::problem::Problem;
use crate::http::request::body::{Body, BodyLimit, parse};
use crate::http::request::call::{Call, idempotency_key_of};
use crate::pool::{Charge, Purpose};
use crate::service::Answer;
use crate::shared::unread::UNCOUNTED_BYTES_MAX;
use crate::shared::{GRACE, SentWrite, Shared, long_strings, wait};

/// Operations under way at once.
const OPS_AT_ONCE: usize = 250;
/// How many reads run at once at first; their values are in memory together. Later the number follows from the largest
/// value so far and the size limit of the answer.
const READS_AT_FIRST: usize = 32;
/// The largest body, as a multiple of the largest value: base64 adds a third, and keys need room. At least
/// [`limits::BATCH_BYTES_MIN`].
const BODY_VALUES: usize = 2;
/// The usual JSON of a result, without its value.
const RESULT_BYTES: usize = 128;
/// An answer with more bytes of values is written on another thread, to keep the worker free for other requests.
const AT_ONCE_BYTES_MAX: usize = 256 << 10;

pub(crate) async fn handle<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if let Some(answer) = other_method(&call.method, ONLY_POST) {
        return answer;
    }
    call.refuse_unknown_parameters(&[])?;
    call.refuse_conditions("a batch has its conditions in its operations, as if_match or as the operation create")?;
    let timeout = call.timeout(&shared.options)?;
    // Forms of web pages can't send JSON. Only browsers send `Origin`.
    refuse_forms_of_pages(call)?;
    call.redirect(shared)?;
    let bytes_max = body_bytes_max(shared);
    let (bytes, mut charge) = body.read_json(BodyLimit::Batch(bytes_max), &shared.options, &shared.pool).await?;
    let scope = call.scope();
    let request = parse(&mut charge, |meter| batch::read_metered(&bytes, scope != Scope::Text, meter))?;
    drop(bytes);
    if request.atomic {
        return atomic::execute(shared, call, request.ops, timeout).await;
    }
    let mut results = vec![BatchResultJson::default(); request.ops.len()];
    let mut ops = Vec::with_capacity(request.ops.len());
    // Hashed, so that the keys of the operations have room for their numbers.
    let batch_key = idempotency_key_of(&call.headers)?.map(|key| blake3::hash(key.as_bytes()));
    for (index, mut op) in request.ops.into_iter().enumerate() {
        let is_write = op.as_ref().map_or(true, |op| op.json.op.is_write());
        if is_write && let (Ok(op), Some(batch_key)) = (&mut op, batch_key) {
            op.json.idempotency_key.get_or_insert_with(|| format!("{batch_key}/{index}"));
        }
        match op.map_err(Problem::bad_request).and_then(|op| validate(shared, scope, op)) {
            Ok(op) => ops.push(Op { index, ..op }),
            Err(problem) => results[index] = problem.into_result(is_write),
        }
    }
    call.confirm(shared)?;
    let mut values = ReadValues { charge: shared.pool.charge(Purpose::Unread), bytes: 0, largest: 0, kept: Vec::new() };
    execute(shared, call, ops, timeout, &mut results, &mut values).await;
    let is_long = values.bytes > AT_ONCE_BYTES_MAX;
    let answer = move || {
        let ReadValues { mut charge, kept, .. } = values;
        let json = results_json(results, kept);
        // The writes have happened, so the answer is charged even if the pool is full.
        charge.force(json.len());
        compress::page("application/json", json, charge)
    };
    if is_long { spawn_blocking(answer).await.map_err(|_| Problem::internal()) } else { Ok(answer()) }
}

/// The values that a batch has read, and their memory in base64.
struct ReadValues {
    charge: Charge,
    bytes: usize,
    /// The size of the largest value, even if that was dropped.
    largest: usize,
    /// The values for the answer, each with the index of its result.
    kept: Vec<(usize, Blob)>,
}

impl ReadValues {
    /// Charges the value in `answer` to the pool. If there is no room, the answer becomes an error.
    fn admit(&mut self, answer: Result<Response, Error>) -> Result<Response, Error> {
        if let Ok(Response::Value(value)) = &answer {
            self.largest = self.largest.max(value.bytes.len());
            self.resize(self.bytes + value.bytes.len())?;
        }
        answer
    }

    fn resize(&mut self, bytes: usize) -> Result<(), Error> {
        self.charge.resize(bytes.saturating_sub(UNCOUNTED_BYTES_MAX) / 3 * 4)?;
        self.bytes = bytes;
        Ok(())
    }

    /// Waits for all `answers`, and charges each as it arrives. Waiting in order would let the answers behind a late
    /// one pile up uncharged.
    async fn gather(&mut self, shared: &Shared, answers: Vec<Answer>, ends: Instant, timeout: Duration) -> Vec<Answer> {
        let (mut gathered, mut later) = (Vec::with_capacity(answers.len()), FuturesUnordered::new());
        for (nth, answer) in answers.into_iter().enumerate() {
            gathered.push(match answer {
                Answer::Now(answer) => Some(self.admit(answer)),
                answer => {
                    later.push(async move { (nth, wait(&*shared.core, answer, ends, timeout).await) });
                    None
                }
            });
        }
        while let Some((nth, answer)) = later.next().await {
            gathered[nth] = Some(self.admit(answer));
        }
        gathered.into_iter().map(|answer| Answer::Now(answer.expect("every answer was awaited"))).collect()
    }
}

/// Serializes [`batch::BatchResultsJson`], with `values` in their results. Each value is dropped once it is written, to
/// limit the memory.
fn results_json(results: Vec<BatchResultJson>, mut values: Vec<(usize, Blob)>) -> Vec<u8> {
    let value_bytes: usize = values.iter().map(|(_, value)| value.len().div_ceil(3) * 4).sum();
    let mut json = Vec::with_capacity(value_bytes + (results.len() + 1) * RESULT_BYTES);
    values.sort_unstable_by_key(|(index, _)| Reverse(*index));
    json.extend_from_slice(b"{\"results\":[");
    for (nth, result) in results.into_iter().enumerate() {
        if nth > 0 {
            json.push(b',');
        }
        serde_json::to_writer(&mut json, &result).expect("strings and numbers are always JSON");
        if let Some((_, value)) = values.pop_if(|(index, _)| *index == nth) {
            // It takes the place of the closing brace. Base64 needs no escapes, so no string is made of it first.
            json.pop();
            json.extend_from_slice(b",\"value\":\"");
            let start = json.len();
            json.resize(start + value.len().div_ceil(3) * 4, 0);
            STANDARD.encode_slice(&*value, &mut json[start..]).expect("three bytes take four");
            json.extend_from_slice(b"\"}");
        }
    }
    json.extend_from_slice(b"]}");
    json
}

/// The largest JSON body for values of the largest size.
pub(crate) fn body_bytes_max(shared: &Shared) -> usize {
    shared.options.value_bytes_max.saturating_mul(BODY_VALUES).max(limits::BATCH_BYTES_MIN)
}

/// Runs all operations and stores their results.
async fn execute(
    shared: &Shared,
    call: &Call,
    mut ops: Vec<Op>,
    timeout: Duration,
    results: &mut [BatchResultJson],
    values: &mut ReadValues,
) {
    let begun = Instant::now();
    let ends = begun + timeout + GRACE.min(timeout);
    let mut stopped: HashSet<Key> = HashSet::new();
    let mut bytes_left = body_bytes_max(shared);
    let mut reads_at_once = READS_AT_FIRST;
    for mut wave in waves(&ops) {
        // Writes to one partition that begin together share their messages. Reads keep their order, because they fill
        // the answer in it.
        if wave.len() > OPS_AT_ONCE && wave.iter().all(|&nth| ops[nth].is_write) {
            wave.sort_by_cached_key(|&nth| shared.core.place(&ops[nth].key).map(|place| place.partition));
        }
        let mut rest = &wave[..];
        while !rest.is_empty() {
            let part;
            (part, rest) = rest.split_at(fitting(&ops, rest, reads_at_once));
            let endangered =
                part.iter().filter_map(|&nth| Some((nth, file_guard::endangered_key(ops[nth].operation.as_ref()?)?)));
            let endangered: Vec<(usize, &Key)> = endangered.collect();
            let mut of_files: HashMap<usize, Problem> =
                file_guard::refusals(shared, &endangered, begun + timeout).await.into_iter().collect();
            let timeout_ms = u32::try_from(timeout.saturating_sub(begun.elapsed()).as_millis()).unwrap_or(u32::MAX);
            let (mut begun_now, mut requests) = (Vec::with_capacity(part.len()), Vec::with_capacity(part.len()));
            for &nth in part {
                let op = &mut ops[nth];
                if let Err(problem) = may(shared, call, op) {
                    results[op.index] = problem.into_result(op.is_write);
                } else if stopped.contains(&op.key) {
                    results[op.index] = Problem::from(after_unknown()).into_result(op.is_write);
                } else if let Some(problem) = of_files.remove(&nth) {
                    results[op.index] = problem.into_result(true);
                } else if !op.is_write && bytes_left == 0 {
                    results[op.index] = answer_full().into_result(false);
                } else {
                    let operation = op.operation.take().expect("each operation is in one wave");
                    begun_now.push((nth, op.idempotency.map(|idempotency| (operation.clone(), idempotency))));
                    requests.push(Request { operation, once: op.idempotency, timeout_ms });
                }
            }
            let has_reads = part.iter().any(|&nth| !ops[nth].is_write);
            let mut answers = shared.core.submit_batch(requests);
            if has_reads {
                answers = values.gather(shared, answers, ends, timeout).await;
            }
            for ((nth, again), answer) in begun_now.into_iter().zip(answers) {
                let op = &ops[nth];
                let mut answer = wait(&*shared.core, answer, ends, timeout).await;
                if let Some((operation, idempotency)) = again {
                    answer =
                        SentWrite::single(operation, idempotency, begun, timeout).repeat(&*shared.core, answer).await;
                }
                if let Some(bytes) = long_strings::head_in(&answer) {
                    if bytes > bytes_left || values.resize(values.bytes + bytes).is_err() {
                        results[op.index] = no_room_for_string(bytes).into_result(false);
                        continue;
                    }
                    answer = long_strings::complete(&*shared.core, &shared.pool, &op.key, answer, timeout).await;
                } else if let Ok(Response::Value(value)) = &answer
                    && value.bytes.len() > bytes_left
                {
                    // The value is left out of the answer. Shrinking a charge can't fail.
                    let _ = values.resize(values.bytes - value.bytes.len());
                }
                if op.is_write && answer.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown) {
                    stopped.insert(op.key.clone());
                }
                results[op.index] = result(answer, op, &mut bytes_left, &mut values.kept);
            }
            if has_reads {
                reads_at_once = (body_bytes_max(shared) / values.largest.max(1)).clamp(1, OPS_AT_ONCE);
            }
        }
    }
}

/// How many of the operations at `places` may begin together.
fn fitting(ops: &[Op], places: &[usize], reads_at_once: usize) -> usize {
    let mut reads = 0;
    let fits = places.iter().take(OPS_AT_ONCE).take_while(|&&nth| {
        reads += usize::from(!ops[nth].is_write);
        reads <= reads_at_once
    });
    fits.count()
}

/// Checks, just before an operation begins, that the client may do it, and that a write hasn't waited during a pause of
/// the process.
fn may(shared: &Shared, call: &Call, op: &Op) -> Result<(), Problem> {
    let needed = if op.is_write { Role::Write } else { Role::Read };
    call.may_key(shared, needed, op.key.name())?;
    if op.is_write {
        call.arrival.check(&*shared.core)?;
    }
    call.confirm(shared)
}

/// Groups operations into waves: the first on each key, then the second, and so on.
fn waves(ops: &[Op]) -> Vec<Vec<usize>> {
    let mut seen: HashMap<&Key, usize> = HashMap::with_capacity(ops.len());
    let mut waves: Vec<Vec<usize>> = Vec::new();
    for (index, op) in ops.iter().enumerate() {
        let nth = seen.entry(&op.key).or_default();
        if waves.len() == *nth {
            waves.push(Vec::new());
        }
        waves[*nth].push(index);
        *nth += 1;
    }
    waves
}

fn after_unknown() -> Error {
    Error::DeadlineBefore("an earlier operation on the same key may still happen".to_owned())
}

fn answer_full() -> Problem {
    Problem::batch_too_large("earlier values fill the answer; read this key in another batch")
}

fn no_room_for_string(bytes: usize) -> Problem {
    Problem::batch_too_large(format!("the answer has no room for a string of {bytes} bytes; read it by /strings/read"))
}

/// The result of one operation. Values are added to `kept` while they fit into `bytes_left`.
fn result(
    answer: Result<Response, Error>,
    op: &Op,
    bytes_left: &mut usize,
    kept: &mut Vec<(usize, Blob)>,
) -> BatchResultJson {
    let (is_write, version) = (op.is_write, |version: Version| Some(version.0));
    if let Ok(Response::Value(head)) = &answer
        && let Some(kind) = head.collection()
    {
        let result = Problem::holds_collection(&op.key, kind, head).into_result(is_write);
        return BatchResultJson { version: version(head.version), degraded: head.degraded, ..result };
    }
    match answer {
        Ok(Response::Written { version: stored, created, copies }) => BatchResultJson {
            status: if created { 201 } else { 204 },
            version: version(stored),
            copies: Some(copies),
            ..BatchResultJson::default()
        },
        Ok(Response::Deleted { copies, .. }) => {
            BatchResultJson { status: 204, copies: Some(copies), ..BatchResultJson::default() }
        }
        Ok(Response::Replayed { version: given, done, copies }) => BatchResultJson {
            status: if done == Done::Created { 201 } else { 204 },
            version: version(given).filter(|_| done != Done::Deleted),
            copies: Some(copies),
            replayed: true,
            ..BatchResultJson::default()
        },
        Ok(Response::Value(value)) if value.bytes.len() > *bytes_left => {
            *bytes_left = 0;
            answer_full().into_result(is_write)
        }
        Ok(Response::Value(value)) => {
            *bytes_left -= value.bytes.len();
            let (content_type, headers) = ContentType::to_json(value.content_type.as_ref());
            kept.push((op.index, value.bytes));
            BatchResultJson {
                status: 200,
                version: version(value.version),
                content_type,
                headers,
                expires_in_ms: value.expires_in_ms,
                degraded: value.degraded,
                ..BatchResultJson::default()
            }
        }
        Ok(Response::NotFound) => Problem::no_such_key().into_result(is_write),
        Ok(Response::NotFoundDegraded) => Problem::no_such_key_degraded().into_result(is_write),
        Ok(other @ (Response::Page(_) | Response::Changed { .. } | Response::Batch { .. } | Response::Run(_))) => {
            unexpected(&other).into_result(is_write)
        }
        Err(error) => Problem::from(error).into_result(is_write),
    }
}
