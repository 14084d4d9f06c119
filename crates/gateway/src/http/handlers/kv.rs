//! `/v1/kv/{key}`: reads, writes and deletes one value.

use bytes::Buf;
use futures_util::Stream;
use jumpgate_types::api::{self, Change, Consistency, Operation, PutMode, Returns};
use jumpgate_types::base::limits::TTL_MS_MAX;
use warp::http::Method;

use super::{file_guard, patch};
use crate::access::Role;
use crate::http::answers::content::{content_type_of, headers_to_store};
use crate::http::answers::value::{unexpected, value_response};
use crate::http::answers::write::{self, returns};
use crate::http::answers::{HandlerResult, options};
use crate::http::problem;
use crate::http::problem::Problem;
use crate::http::request::body::Body;
use crate::http::request::call::{Call, idempotency_of, key_of, ttl_too_long};
use crate::http::request::conditional::{preconditions, refuse_content_range};
use crate::shared::Shared;

const ALLOWED: &str = "GET, HEAD, PUT, POST, PATCH, DELETE, OPTIONS";

pub(crate) async fn handle<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    match call.method {
        Method::GET | Method::HEAD => read(shared, call).await,
        Method::PUT => put(shared, call, body, PutMode::Upsert).await,
        Method::POST => put(shared, call, body, PutMode::Create).await,
        // Boxed to keep the future of reads and writes small.
        Method::PATCH => Box::pin(patch::patch(shared, call, body)).await,
        Method::DELETE => delete(shared, call).await,
        Method::OPTIONS => {
            let mut response = options(ALLOWED);
            response.headers_mut().insert(problem::ACCEPT_PATCH, problem::CHANGE_TYPE);
            Ok(response)
        }
        _ => Err(Problem::method_not_allowed(ALLOWED)),
    }
}

pub(crate) async fn read(shared: &Shared, call: &Call) -> HandlerResult {
    let key = key_of(call.path(), shared.options.key_bytes_max)?;
    call.may_key(shared, Role::Read, key.name())?;
    let consistency = match call.query().text("consistency")?.as_deref() {
        None | Some("linearizable") => Consistency::Linearizable,
        Some("stale") => Consistency::Stale,
        Some(other) => {
            return Err(Problem::bad_request(format!("consistency={other} is neither stale nor linearizable")));
        }
    };
    let timeout = call.timeout(&shared.options)?;
    let condition = preconditions(call.unusual_headers())?;
    call.redirect(shared)?;
    let answer = shared.read(key, consistency, timeout).await?;
    call.confirm(shared)?;
    match answer {
        api::Response::Value(mut value) => {
            // The client can't tell which copy answered, so every answer to a stale read is marked as stale.
            value.stale |= consistency == Consistency::Stale;
            if let Some(kind) = value.collection() {
                // The key is parsed again here, which saves all other reads a copy of it.
                return Err(Problem::holds_collection(&key_of(call.path(), usize::MAX)?, kind, &value));
            }
            if call.method != Method::HEAD {
                value.bytes.0 = shared.sent_values.charge(value.bytes.0)?;
            }
            value_response(value, &call.method, call.unusual_headers(), &condition)
        }
        api::Response::NotFound if consistency == Consistency::Stale => {
            Err(Problem::no_such_key_stale().naming_other_space(call.scope()))
        }
        api::Response::NotFound => Err(Problem::no_such_key().naming_other_space(call.scope())),
        api::Response::NotFoundDegraded => Err(Problem::no_such_key_degraded()),
        other => Err(unexpected(&other)),
    }
}

async fn put<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>, mode: PutMode) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    let key = key_of(call.path(), shared.options.key_bytes_max)?;
    call.may_key(shared, Role::Write, key.name())?;
    call.refuse_unknown_parameters(&["ttl"])?;
    refuse_content_range(call.unusual_headers())?;
    let ttl_ms = match call.query().duration("ttl")? {
        None => None,
        Some(ttl) => match u64::try_from(ttl.as_millis()) {
            Ok(ttl_ms) if ttl_ms <= TTL_MS_MAX => Some(ttl_ms),
            _ => return Err(ttl_too_long()),
        },
    };
    let mut timeout = call.timeout(&shared.options)?;
    let precondition = preconditions(call.unusual_headers())?;
    let content_type = match call.unusual_headers().is_empty() {
        true => content_type_of(&call.headers)?,
        false => headers_to_store(shared, &call.headers)?,
    };
    call.redirect(shared)?;
    let (value, _charge) = body.read(&shared.options, &shared.pool).await?;
    call.confirm(shared)?;
    // A POST only creates, so there is no old value to return.
    let returns = if mode == PutMode::Create {
        Returns::Nothing
    } else {
        returns(shared, call.unusual_headers(), Returns::Before)?
    };
    let may_be_file = file_guard::is_below_files(&key);
    let operation = if returns == Returns::Nothing {
        Operation::Put { key, value, content_type, ttl_ms, mode, precondition }
    } else {
        let change = Change::Put { value, content_type, ttl_ms, mode };
        Operation::Change { key, change, precondition, returns }
    };
    let idempotency = idempotency_of(&call.headers, &operation)?;
    if may_be_file {
        // Boxed to keep the future of other writes small.
        timeout = Box::pin(file_guard::check(shared, &operation, timeout)).await?;
    }
    write::answer(shared, shared.submit_write(operation, idempotency, call.arrival, timeout).await?, returns)
}

async fn delete(shared: &Shared, call: &Call) -> HandlerResult {
    let key = key_of(call.path(), shared.options.key_bytes_max)?;
    call.may_key(shared, Role::Write, key.name())?;
    call.refuse_unknown_parameters(&[])?;
    let timeout = call.timeout(&shared.options)?;
    let precondition = preconditions(call.unusual_headers())?;
    call.redirect(shared)?;
    let returns = returns(shared, call.unusual_headers(), Returns::Before)?;
    let operation = if returns == Returns::Nothing {
        Operation::Delete { key, precondition }
    } else {
        Operation::Change { key, change: Change::Delete, precondition, returns }
    };
    let idempotency = idempotency_of(&call.headers, &operation)?;
    write::answer(shared, shared.submit_write(operation, idempotency, call.arrival, timeout).await?, returns)
}
