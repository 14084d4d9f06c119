//! `/v1/strings/read` and `/v1/strings/restore`: strings of any length that Redis clients can store, for exports and imports.
//!
//! The name of the key is the start of the body, because it may not fit into a URL.

use bytes::Buf;
use futures_util::Stream;
use jumpgate_types::api::{self, Consistency, Key, Precondition};
use jumpgate_types::base::limits;
use jumpgate_types::redis::{Reply, Step, Words};
use tokio::task::spawn_blocking;
use warp::Reply as _;
use warp::http::{HeaderMap, Method, StatusCode};

use super::admin::refuse_forms_of_pages;
use super::restore::execute;
use crate::access::Role;
use crate::http::answers::value::{unexpected, value_response};
use crate::http::answers::{HandlerResult, ONLY_POST, other_method};
use crate::http::problem::Problem;
use crate::http::request::body::{Body, BodyLimit};
use crate::http::request::call::{Call, key_named};
use crate::shared::Shared;

pub(crate) async fn read<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if let Some(answer) = other_method(&call.method, ONLY_POST) {
        return answer;
    }
    let timeout = call.timeout(&shared.options)?;
    call.redirect(shared)?;
    let limit = BodyLimit::Value(limits::DATABASE_KEY_BYTES_MAX);
    let (name, _charge) = body.read_within(limit, &shared.options, &shared.pool).await?;
    let key = allowed_key(shared, call, &name, Role::Read)?;
    let answer = shared.read(key.clone(), Consistency::Linearizable, timeout).await?;
    call.confirm(shared)?;
    match answer {
        api::Response::Value(mut value) => {
            if let Some(kind) = value.collection() {
                return Err(Problem::holds_collection(&key, kind, &value));
            }
            value.bytes.0 = shared.sent_values.charge(value.bytes.0)?;
            value_response(value, &Method::GET, &HeaderMap::new(), &Precondition::NONE)
        }
        api::Response::NotFound => Err(Problem::no_such_key()),
        api::Response::NotFoundDegraded => Err(Problem::no_such_key_degraded()),
        other => Err(unexpected(&other)),
    }
}

pub(crate) async fn restore<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if let Some(answer) = other_method(&call.method, ONLY_POST) {
        return answer;
    }
    refuse_forms_of_pages(call)?;
    call.refuse_all_but_parameters(&["key_bytes", "ttl", "create"])?;
    let query = call.query();
    let key_bytes = query.text("key_bytes")?.and_then(|text| text.parse::<usize>().ok());
    let key_bytes = key_bytes.filter(|bytes| *bytes <= limits::DATABASE_KEY_BYTES_MAX);
    let key_bytes = key_bytes.ok_or_else(|| Problem::bad_request("key_bytes says how much of the body is the key"))?;
    let ttl = query.duration("ttl")?.map(|ttl| ttl.as_millis().clamp(1, limits::TTL_MS_MAX.into()).to_string());
    let creates = query.switch("create")?;
    call.redirect(shared)?;
    let limit = BodyLimit::Value(shared.string_bytes_max() + key_bytes);
    let (bytes, charge) = body.read_within(limit, &shared.options, &shared.pool).await?;
    let name = bytes.get(..key_bytes).ok_or_else(|| Problem::bad_request("the body is shorter than key_bytes"))?;
    let key = allowed_key(shared, call, name, Role::Write)?;
    call.confirm(shared)?;
    let words = spawn_blocking(move || {
        let mut words: Vec<&[u8]> = vec![b"SET", &bytes[..key_bytes], &bytes[key_bytes..]];
        words.extend(ttl.iter().flat_map(|ms| [&b"PX"[..], ms.as_bytes()]).chain(creates.then_some(&b"NX"[..])));
        words.iter().collect::<Words>()
    });
    let step = Step::Call(words.await.map_err(|_| Problem::internal())?.into());
    let reply = execute(shared, call, key, step, &shared.restores).await;
    drop(charge);
    match reply {
        Some(Reply::Status(_)) => Ok(StatusCode::NO_CONTENT.into_response()),
        Some(Reply::Null) => Err(Problem::exists()),
        Some(Reply::Error(failure)) => Err(failure.into()),
        _ => Err(Problem::internal()),
    }
}

fn allowed_key(shared: &Shared, call: &Call, name: &[u8], role: Role) -> Result<Key, Problem> {
    let key = key_named(call.scope(), name, shared.options.key_bytes_max)?;
    call.may_key(shared, role, key.name()).map(|()| key)
}
