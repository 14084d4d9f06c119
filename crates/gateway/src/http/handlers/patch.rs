//! `PATCH /v1/kv/{key}`: changes a value in one step.

use std::time::Duration;

use bytes::Buf;
use futures_util::Stream;
use jumpgate_types::api::change::{MEDIA_TYPE, read_metered};
use jumpgate_types::api::{self, Change, Consistency, Key, Operation, Returns, Value};
use jumpgate_types::base::Version;
use jumpgate_types::base::limits::TTL_MS_MAX;
use warp::http::HeaderMap;
use warp::http::header::CONTENT_TYPE;

use super::batch::body_bytes_max;
use super::file_guard;
use crate::access::Role;
use crate::http::answers::HandlerResult;
use crate::http::answers::write::{self, replayed, returns};
use crate::http::problem::Problem;
use crate::http::request::body::{Body, BodyLimit, parse};
use crate::http::request::call::{Call, idempotency_of, key_of, ttl_too_long};
use crate::http::request::conditional::{preconditions, refuse_content_range};
use crate::shared::Shared;

/// curl's default content type. Accepting it is safe, because HTML forms can't send a PATCH.
const FORM: &str = "application/x-www-form-urlencoded";

pub(crate) async fn patch<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    let key = key_of(call.path(), shared.options.key_bytes_max)?;
    call.may_key(shared, Role::Write, key.name())?;
    refuse_content_range(&call.headers)?;
    refuse_other_types(&call.headers)?;
    if call.query().bytes("ttl")?.is_some() {
        return Err(Problem::bad_request(r#"a PATCH has its ttl in the body: {"ttl":"30m"}"#));
    }
    call.refuse_unknown_parameters(&[])?;
    let timeout = call.timeout(&shared.options)?;
    let precondition = preconditions(&call.headers)?;
    call.redirect(shared)?;
    let limit = BodyLimit::Value(body_bytes_max(shared));
    let (bytes, mut charge) = body.read_json(limit, &shared.options, &shared.pool).await?;
    call.confirm(shared)?;
    let change = parse(&mut charge, |meter| read_metered(&bytes, meter))?;
    drop(bytes);
    if matches!(change, Change::Ttl(Some(ttl_ms)) if ttl_ms > TTL_MS_MAX) {
        return Err(ttl_too_long());
    }
    let returns = returns(shared, &call.headers, Returns::After)?;
    let operation = Operation::Change { key: key.clone(), change, precondition, returns };
    let idempotency = idempotency_of(&call.headers, &operation)?;
    let timeout = file_guard::check(shared, &operation, timeout).await?;
    let answer = shared.submit_write(operation, idempotency, call.arrival, timeout).await?;
    if returns == Returns::After
        && let api::Response::Replayed { version, done, copies } = answer
        && let Some(value) = unchanged(shared, key, version, timeout).await
    {
        let first = api::Response::Changed { version, done, copies, value: Some(value) };
        return write::answer(shared, first, returns).map(replayed);
    }
    write::answer(shared, answer, returns)
}

/// Refuses other content types. Types such as JSON Patch mean a different kind of change.
fn refuse_other_types(headers: &HeaderMap) -> Result<(), Problem> {
    let is_accepted = |line: &warp::http::HeaderValue| {
        let essence = line.to_str().ok().and_then(|text| text.split(';').next()).map(str::trim);
        essence.is_some_and(|essence| [MEDIA_TYPE, FORM].iter().any(|known| essence.eq_ignore_ascii_case(known)))
    };
    if headers.get_all(CONTENT_TYPE).iter().all(is_accepted) { Ok(()) } else { Err(Problem::not_a_change()) }
}

/// The value of `key`, if it still has this version. Primaries remember what a write did, but not the value.
async fn unchanged(shared: &Shared, key: Key, version: Version, timeout: Duration) -> Option<Value> {
    match shared.read(key, Consistency::Linearizable, timeout).await {
        Ok(api::Response::Value(value)) if value.version == version && !value.degraded => Some(value),
        _ => None,
    }
}
