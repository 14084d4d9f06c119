//! Sends many operations in one request, and retries those that may be retried.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use jumpgate_types::api::batch::{BatchOpJson, BatchResultJson, BatchResultsJson};
use jumpgate_types::api::json::Keyed;
use jumpgate_types::api::{Outcome, Scope};
use serde::Serialize;
use tokio::time::Instant;

use super::exchange::PROBLEM_LOST;
use super::rounds::REPEATS_WITHIN;
use super::{Call, Client, ClientError, Safety, idempotency_header, random_key};

/// The first and the longest pause before a retry. A failover takes a few of them.
pub(super) const PAUSE_FIRST: Duration = Duration::from_millis(20);
pub(super) const PAUSE_LONGEST: Duration = Duration::from_secs(1);

type Op = Keyed<BatchOpJson>;

/// The body of a request.
#[derive(Serialize)]
struct Body<'a> {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    atomic: bool,
    ops: &'a [Op],
}

/// The options of a batch.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchOptions {
    /// How long the call may take, including retries; by default the client's own timeout.
    pub timeout: Option<Duration>,
}

impl Client {
    /// Does up to [`BATCH_OPS_MAX`](jumpgate_types::base::limits::BATCH_OPS_MAX) operations in one request. Operations on the
    /// same key run in order, others in parallel. Returns one result for each, in their order. A failed operation is no
    /// error of the call.
    ///
    /// Operations that were refused only for a moment, or may have happened, are retried until the time is up. Each
    /// write has an idempotency key, a random one by default. An operation is not retried if the batch has another one
    /// on the same key.
    ///
    /// # Errors
    /// If the whole batch was refused, did not happen in time, or may have happened.
    pub async fn batch(
        &self,
        ops: &[BatchOpJson],
        options: &BatchOptions,
    ) -> Result<Vec<BatchResultJson>, ClientError> {
        self.run_batch(Scope::Text, ops.iter().cloned().map(Keyed::text).collect(), options).await
    }

    /// Like [`Client::batch`], for keys of `scope`. [`BatchOpJson::keyed`] makes the operations.
    ///
    /// # Errors
    /// As for [`Client::batch`].
    pub async fn batch_in(
        &self,
        scope: Scope,
        ops: &[Keyed<BatchOpJson>],
        options: &BatchOptions,
    ) -> Result<Vec<BatchResultJson>, ClientError> {
        self.run_batch(scope, ops.to_vec(), options).await
    }

    /// Like [`Client::batch_in`], for writes that do no harm if they happen twice, or late. They get no idempotency keys, so
    /// the cluster needs no memory to remember them. Only the request as a whole is retried.
    ///
    /// # Errors
    /// As for [`Client::batch`].
    pub async fn repeatable_batch_in(
        &self,
        scope: Scope,
        ops: &[Keyed<BatchOpJson>],
        options: &BatchOptions,
    ) -> Result<Vec<BatchResultJson>, ClientError> {
        self.ask_batch(scope, ops, Instant::now() + options.timeout.unwrap_or(self.timeout)).await
    }

    /// Does all `ops` or none, as one write with one idempotency key. Their keys must be different, and in one partition.
    ///
    /// # Errors
    /// If the batch was refused, did not happen in time, or may have happened.
    pub async fn atomic_batch_in(
        &self,
        scope: Scope,
        ops: &[Keyed<BatchOpJson>],
        options: &BatchOptions,
    ) -> Result<(), ClientError> {
        let body = serde_json::to_vec(&Body { atomic: true, ops }).expect("strings and numbers are JSON");
        let mut call = Call::write_json(format!("{}/batch", scope.root()), Bytes::from(body));
        call.headers.push(idempotency_header(None)?);
        let reply = self.call(&call, options.timeout.unwrap_or(self.timeout)).await?;
        if reply.status == StatusCode::OK { Ok(()) } else { Err(reply.refusal()) }
    }

    async fn run_batch(
        &self,
        scope: Scope,
        mut ops: Vec<Op>,
        options: &BatchOptions,
    ) -> Result<Vec<BatchResultJson>, ClientError> {
        for op in ops.iter_mut().filter(|op| op.json.op.is_write()) {
            op.json.idempotency_key.get_or_insert_with(random_key);
        }
        let ends = Instant::now() + options.timeout.unwrap_or(self.timeout);
        let mut on_key: HashMap<&[u8], usize> = HashMap::with_capacity(ops.len());
        ops.iter().for_each(|op| *on_key.entry(op.name()).or_default() += 1);
        // For each operation: the start of the first attempt that may have happened, or else of the last one.
        let mut begun = vec![Instant::now(); ops.len()];
        let mut results = self.ask_batch(scope, &ops, ends).await?;
        let mut pause = PAUSE_FIRST;
        loop {
            let again: Vec<usize> = (0..ops.len())
                .filter(|&index| on_key[ops[index].name()] == 1)
                .filter(|&index| may_be_repeated(&results[index]))
                .filter(|&index| Instant::now() + pause < repeats_end(&results[index], begun[index], ends))
                .collect();
            if again.is_empty() {
                return Ok(results);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_LONGEST);
            let repeated: Vec<Op> = again.iter().map(|&index| ops[index].clone()).collect();
            let until =
                again.iter().map(|&index| repeats_end(&results[index], begun[index], ends)).fold(ends, Instant::min);
            for &index in again.iter().filter(|&&index| !is_unknown(&results[index])) {
                begun[index] = Instant::now();
            }
            match self.ask_batch(scope, &repeated, until).await {
                Ok(newer) => {
                    again.into_iter().zip(newer).for_each(|(index, newer)| replace(&mut results[index], newer))
                }
                // Earlier results stay, unless this attempt may have happened.
                Err(error) => {
                    let doubtful = again.into_iter().filter(|_| error.outcome() == Outcome::Unknown);
                    doubtful.for_each(|index| mark_unknown(&mut results[index], &ops[index]));
                    return Ok(results);
                }
            }
        }
    }

    async fn ask_batch(&self, scope: Scope, ops: &[Op], ends: Instant) -> Result<Vec<BatchResultJson>, ClientError> {
        let body = serde_json::to_vec(&Body { atomic: false, ops }).expect("strings and numbers are JSON");
        let is_write = ops.iter().any(|op| op.json.op.is_write());
        let safety = if is_write { Safety::IdempotentWrite } else { Safety::Read };
        let call = Call { safety, ..Call::write_json(format!("{}/batch", scope.root()), Bytes::from(body)) };
        let reply = self.call(&call, ends.saturating_duration_since(Instant::now())).await?;
        if reply.status != StatusCode::OK {
            return Err(reply.refusal());
        }
        let mut answer: BatchResultsJson = serde_json::from_slice(&reply.body)
            .map_err(|error| reply.unexpected(&format!("the JSON is not as agreed: {error}")))?;
        if answer.results.len() != ops.len() {
            return Err(reply.unexpected(&format!("{} results for {} operations", answer.results.len(), ops.len())));
        }
        if reply.follows_unknown {
            answer.results.iter_mut().zip(ops).for_each(|(result, op)| mark_unknown(result, op));
        }
        Ok(answer.results)
    }
}

/// Whether a retry may succeed. An unknown outcome doesn't matter, because each write has an idempotency key.
pub(super) fn may_be_repeated(result: &BatchResultJson) -> bool {
    let is_lost = result.kind.as_deref() == Some(PROBLEM_LOST);
    match result.status {
        429 | 503 => !is_lost,
        504 => true,
        _ => false,
    }
}

pub(super) fn is_unknown(result: &BatchResultJson) -> bool {
    result.outcome.as_deref() == Some("unknown")
}

/// The end of all retries, if the first attempt that may have happened started at `begun`.
fn repeats_end(result: &BatchResultJson, begun: Instant, ends: Instant) -> Instant {
    if is_unknown(result) { ends.min(begun + REPEATS_WITHIN) } else { ends }
}

/// Replaces `result` by that of a later attempt. An unknown outcome stays unless the later attempt succeeded, because a
/// refusal doesn't prove that the earlier attempt did not happen.
fn replace(result: &mut BatchResultJson, newer: BatchResultJson) {
    if newer.is_done() || !is_unknown(result) {
        *result = newer;
    }
}

/// Marks a refused write's outcome as unknown, because another attempt at `op` may have happened.
fn mark_unknown(result: &mut BatchResultJson, op: &Op) {
    if op.json.op.is_write() && !result.is_done() {
        result.outcome = Some("unknown".to_owned());
    }
}
