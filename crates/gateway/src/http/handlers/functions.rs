//! `/v1/functions`: lists and stores the libraries of `FUNCTION LOAD`, for exports and imports.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::Buf;
use futures_util::Stream;
use jumpgate_commands::functions::{self, Change, LIBRARIES_BYTES_MAX, Library};
use jumpgate_commands::loaded_scripts::Request;
use jumpgate_types::api::cause::ReplyCause;
use jumpgate_types::api::{self, Error, Operation};
use jumpgate_types::redis::{Access, Attempt, ErrorCode, Protocol, Reply, Run};
use serde::{Serialize, Serializer};
use warp::Reply as _;
use warp::http::{Method, StatusCode};

use super::admin::refuse_forms_of_pages;
use super::restore::execute;
use crate::access::Role;
use crate::http::answers::value::unexpected;
use crate::http::answers::{HandlerResult, compress, other_method};
use crate::http::problem::Problem;
use crate::http::request::body::{Body, BodyLimit};
use crate::http::request::call::Call;
use crate::pool::Purpose;
use crate::shared::Shared;
use crate::shared::lua_checks::check_lua;

/// The JSON of a listed library, without its name and its code.
const ENTRY_BYTES: usize = 32;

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
    let record: &[u8] = match replies.replies.first() {
        Some(Reply::List(replies)) => match replies.last() {
            Some(Reply::Text(record)) => record,
            _ => &[],
        },
        Some(Reply::Error(failure)) => return Err(failure.clone().into()),
        _ => return Err(Error::NoQuorum("a surviving copy can't list the libraries".to_owned()).into()),
    };
    // The libraries as they are read, and in base64.
    let _charge = shared.pool.reserve(Purpose::Request, record.len() + record.len() / 3 * 4)?;
    let json = listing_json(&functions::libraries_in(record)?);
    let charge = shared.pool.force(Purpose::Unread, json.len());
    Ok(compress::page("application/json", json, charge))
}

/// Writes into a buffer that never has to grow.
fn listing_json(libraries: &[Library]) -> Vec<u8> {
    let bytes: usize = libraries.iter().map(|it| ENTRY_BYTES + it.name.len() + it.code.len() / 3 * 4).sum();
    let mut json = Vec::with_capacity(ENTRY_BYTES + bytes);
    let entries: Vec<_> = libraries.iter().map(|it| Entry { library: &it.name, value: &it.code }).collect();
    serde_json::to_writer(&mut json, &BTreeMap::from([("libraries", entries)])).expect("strings are always JSON");
    json
}

#[derive(Serialize)]
struct Entry<'a> {
    library: &'a str,
    #[serde(serialize_with = "write_base64")]
    value: &'a [u8],
}

fn write_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&Base64Display::new(bytes, &STANDARD))
}
