//! `/v1/batch` with `"atomic": true`: all changes are done, or none.
//!
//! The primary of the keys' partition does all changes in one step. So any problem refuses the whole request, and the
//! error names the operation.

use std::time::Duration;

use jumpgate_types::api::batch::{BatchOpJson, BatchResultJson, BatchResultsJson};
use jumpgate_types::api::json::Keyed;
use jumpgate_types::api::{BatchPart, Change, Done, Operation, Response};
use jumpgate_types::base::Version;

use super::operation::{Op, validate};
use crate::access::Role;
use crate::http::answers::value::unexpected;
use crate::http::answers::{HandlerResult, json};
use crate::http::handlers::file_guard;
use crate::http::problem::Problem;
use crate::http::request::call::{Call, idempotency_of};
use crate::shared::Shared;

pub(crate) async fn execute(
    shared: &Shared,
    call: &Call,
    ops: Vec<Result<Keyed<BatchOpJson>, String>>,
    timeout: Duration,
) -> HandlerResult {
    let count = ops.len();
    let parts = ops.into_iter().enumerate().map(|(index, op)| {
        let wrong = |detail: &str| Problem::bad_request(format!("ops[{index}]: {detail}"));
        let named = |problem: Problem| problem.of_operation(index);
        let op = validate(shared, call.scope(), op.map_err(|reason| wrong(&reason))?).map_err(named)?;
        if op.idempotency.is_some() {
            return Err(wrong("an atomic batch has one idempotency key, in the header Idempotency-Key"));
        }
        let part = part(op).ok_or_else(|| wrong("an atomic batch has no get"))?;
        call.may_key(shared, Role::Write, part.key.name()).map_err(named)?;
        Ok(part)
    });
    let operation = Operation::Batch(parts.collect::<Result<_, Problem>>()?);
    call.confirm(shared)?;
    let idempotency = idempotency_of(&call.headers, &operation)?;
    let timeout = file_guard::check(shared, &operation, timeout).await?;
    let results = match shared.submit_write(operation, idempotency, call.arrival, timeout).await? {
        Response::Batch { parts, copies } => parts.into_iter().map(|done| result(done, copies)).collect(),
        // For a repeated batch, the primary doesn't remember the versions of the single changes.
        Response::Replayed { copies, .. } => {
            let known = BatchResultJson { status: 204, copies: Some(copies), replayed: true, ..Default::default() };
            vec![known; count]
        }
        other => return Err(unexpected(&other)),
    };
    json(&BatchResultsJson { results })
}

fn part(op: Op) -> Option<BatchPart> {
    let (key, change, precondition) = match op.operation? {
        Operation::Put { key, value, content_type, ttl_ms, mode, precondition } => {
            (key, Change::Put { value, content_type, ttl_ms, mode }, precondition)
        }
        Operation::Delete { key, precondition } => (key, Change::Delete, precondition),
        _ => return None,
    };
    Some(BatchPart { key, change: Some(change), precondition })
}

/// The result of one operation. `None`: there was nothing to delete.
fn result(done: Option<(Version, Done)>, copies: u8) -> BatchResultJson {
    let Some((version, done)) = done else { return Problem::no_such_key().into_result(true) };
    BatchResultJson {
        status: if done == Done::Created { 201 } else { 204 },
        version: Some(version.0).filter(|_| done != Done::Deleted),
        copies: Some(copies),
        ..BatchResultJson::default()
    }
}
