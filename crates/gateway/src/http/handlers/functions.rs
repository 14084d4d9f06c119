//! `/v1/functions`: lists and stores the libraries of `FUNCTION LOAD`, for exports and imports.

use std::sync::Arc;

use bytes::Buf;
use futures_util::Stream;
use jumpgate_commands::functions::{self, Change, LIBRARIES_BYTES_MAX};
use jumpgate_commands::loaded_scripts::Request;
use jumpgate_lua::LuaInterpreter;
use jumpgate_types::api::cause::ReplyCause;
use jumpgate_types::api::json::to_base64;
use jumpgate_types::api::{self, Error, Operation};
use jumpgate_types::redis::{Access, Attempt, Protocol, Reply, Run};
use serde_json::json;
use tokio::task::spawn_blocking;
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
use crate::shared::Shared;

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
    let loaded = spawn_blocking(move || LuaInterpreter::new().load_library(code[..].into())).await;
    let library =
        loaded.map_err(|_| Problem::internal())?.map_err(|it| Problem::bad_request(it.detail.into_owned()))?;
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
    let libraries = match replies.replies.first() {
        Some(Reply::List(replies)) => match replies.last() {
            Some(Reply::Text(record)) => functions::libraries_in(record)?,
            _ => Vec::new(),
        },
        Some(Reply::Error(failure)) => return Err(failure.clone().into()),
        _ => return Err(Error::NoQuorum("a surviving copy can't list the libraries".to_owned()).into()),
    };
    let all: Vec<_> = libraries.iter().map(|it| json!({"library": it.name, "value": to_base64(&it.code)})).collect();
    answers::json(&json!({"libraries": all}))
}
