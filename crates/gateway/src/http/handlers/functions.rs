//! `/v1/functions`: lists and stores the libraries of `FUNCTION LOAD`, for exports and imports.

use std::sync::Arc;

use bytes::Buf;
use futures_util::Stream;
use jumpgate_commands::functions::{self, Change, LIBRARIES_BYTES_MAX};
use jumpgate_commands::loaded_scripts::Request;
use jumpgate_types::api::cause::ReplyCause;
use jumpgate_types::api::json::to_base64;
use jumpgate_types::api::{self, Error, Operation};
use jumpgate_types::redis::{Access, Attempt, ErrorCode, Protocol, Reply, Run};
use serde_json::json;
use warp::Reply as _;
use warp::http::{Method, StatusCode};

use super::admin::refuse_forms_of_pages;
use super::restore::execute;
use crate::access::Role;
use crate::http::answers::value::unexpected;
use crate::http::answers::{self, HandlerResult, other_method};
use crate::http::problem::Problem;
use crate::http::request::body::{Body, BodyLimit};
use crate::http::request::call::Call;
use crate::pool::Purpose;
use crate::shared::Shared;
use crate::shared::lua_checks::check_lua;

/// A listing has the libraries as they are stored and as they are read, and three times in base64.
const LISTED_COPIES: usize = 6;

pub(crate) async fn handle<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if let Some(answer) = other_method(&call.method, "GET, HEAD, POST, OPTIONS") {
        return answer;
    }
    call.redirect(shared)?;
    if call.method != Method::POST {
        return list(shared, call).await;
    }
    refuse_forms_of_pages(call)?;
    call.refuse_all_but_parameters(&["create"])?;
    call.may_below(shared, Role::Write, b"")?;
    let creates = match call.query().text("create")?.as_deref() {
        None | Some("false") => false,
        Some("true") => true,
        Some(_) => return Err(Problem::bad_request("create is true or false")),
    };
    let (code, _charge) =
        body.read_within(BodyLimit::Value(LIBRARIES_BYTES_MAX), &shared.options, &shared.pool).await?;
    let library = check_lua(&shared.pool, move |lua| lua.load_library(code)).await.map_err(|failure| {
        let is_busy = failure.code == ErrorCode::Unavailable;
        let detail = failure.detail.into_owned();
        if is_busy { Error::Busy(detail).into() } else { Problem::bad_request(detail) }
    })?;
    let change = if creates { Change::Append(vec![library]) } else { Change::Replace(vec![library]) }.encode()?;
    call.confirm(shared)?;
    match execute(shared, call, Request::key(), Request::ChangeLibraries(&change).step(), &shared.restores).await {
        Some(Reply::List(_)) => Ok(StatusCode::NO_CONTENT.into_response()),
        Some(Reply::Error(failure)) if ReplyCause::of(&failure) == Some(ReplyCause::LibraryExists) => {
            Err(Problem::exists())
        }
        Some(Reply::Error(failure)) => Err(failure.into()),
        _ => Err(Problem::internal()),
    }
}

async fn list(shared: &Shared, call: &Call) -> HandlerResult {
    let (steps, access) = (vec![Request::Libraries(0).step()], Access::ALL);
    let run = Run { key: Request::key(), steps, access, protocol: Protocol::default(), settled: 0 };
    let answer = shared.submit(Operation::Run(Attempt::Read, Arc::new(run)), call.timeout(&shared.options)?).await?;
    call.confirm(shared)?;
    let api::Response::Run(replies) = &answer else { return Err(unexpected(&answer)) };
    let (libraries, charge) = match replies.replies.first() {
        Some(Reply::List(replies)) => match replies.last() {
            Some(Reply::Text(record)) => {
                let charge = shared.pool.reserve(Purpose::Request, LISTED_COPIES * record.len())?;
                (functions::libraries_in(record)?, Some(charge))
            }
            _ => (Vec::new(), None),
        },
        Some(Reply::Error(failure)) => return Err(failure.clone().into()),
        _ => return Err(Error::NoQuorum("a surviving copy can't list the libraries".to_owned()).into()),
    };
    let all: Vec<_> = libraries.iter().map(|it| json!({"library": it.name, "value": to_base64(&it.code)})).collect();
    let answer = answers::json(&json!({"libraries": all}));
    drop(charge);
    answer
}
