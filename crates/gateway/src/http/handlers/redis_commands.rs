//! `/v1/db/{n}/redis` and `/v1/redis`, with `/pipeline` and `/multi-exec`: Redis commands in Upstash's REST protocol.
//!
//! A request acts as a new client of the standalone port, or of the cluster port. So no node redirects it.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures_util::{Stream, stream};
use warp::Reply as _;
use warp::http::Method;
use warp::http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue};
use warp::reply::Response;

use super::batch::body_bytes_max;
use crate::http::answers::{HandlerResult, ONLY_POST, other_method};
use crate::http::connection::HttpConnection;
use crate::http::paths::form_of_commands;
use crate::http::problem::Problem;
use crate::http::request::body::{Body, BodyLimit};
use crate::http::request::call::Call;
use crate::shared::Shared;
use crate::shared::json_commands::{CommandRequest, JsonAnswer};
use crate::telemetry::traffic::next_request_id;

/// With the value `base64`, it asks for the strings of the answer in base64.
const ENCODING: HeaderName = HeaderName::from_static("upstash-encoding");
/// Upstash's libraries send back the last token that they got, so that they read their own writes. Here every read does
/// that anyway, so the token is only a new number.
const SYNC_TOKEN: HeaderName = HeaderName::from_static("upstash-sync-token");

pub(crate) async fn handle<S, B, E>(
    connection: &HttpConnection,
    shared: &Arc<Shared>,
    call: &Call,
    body: &mut Body<S>,
) -> HandlerResult
where
    S: Stream<Item = Result<B, E>> + Send + Unpin + 'static,
    B: Buf,
{
    let form = form_of_commands(call.path()).ok_or_else(Problem::no_such_path)?;
    if !shared.process.redis_over_http {
        return Err(Problem::commands_off());
    }
    if call.method != Method::POST
        && let Some(answer) = other_method(&call.method, ONLY_POST)
    {
        return answer;
    }
    call.refuse_unknown_parameters(&[])?;
    refuse_guarantees(call)?;
    let wants_base64 = wants_base64(call)?;
    let patience = shared.settings.patience_of(Some(call.grant())).unwrap_or_default();
    let timeout = call.timeout_or(patience.max(shared.options.timeout_default), &shared.options)?;
    let bytes_max = body_bytes_max(shared);
    let (json, charge) = body.read_json(BodyLimit::Batch(bytes_max), &shared.options, &shared.pool).await?;
    let runner = shared.command_runner.get().ok_or_else(Problem::internal)?;
    let (peer, socket) = connection.socket.ok_or_else(Problem::internal)?;
    let request = CommandRequest {
        shared: Arc::clone(shared),
        json,
        charge,
        form,
        space: call.scope().space(),
        grant: call.grant().clone(),
        peer,
        // Over HTTP/1.1 a request isn't dropped when its client closes, because the client may still read.
        socket: if connection.is_http2() { None } else { Some(socket) },
        arrival: call.arrival,
        timeout,
        wants_base64,
        answer_bytes_max: bytes_max,
    };
    let mut response = match Arc::clone(runner).run(request).await? {
        JsonAnswer::Whole(json) => Response::new(json.into()),
        JsonAnswer::InPieces(pieces) => streamed(pieces),
    };
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if wants_base64 || call.unusual_headers().contains_key(SYNC_TOKEN) {
        response.headers_mut().insert(SYNC_TOKEN, HeaderValue::from(next_request_id()));
    }
    Ok(response)
}

fn streamed(pieces: Vec<Bytes>) -> Response {
    let length: usize = pieces.iter().map(Bytes::len).sum();
    let mut response = warp::reply::stream(stream::iter(pieces.into_iter().map(Ok::<_, Infallible>))).into_response();
    response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(length));
    response
}

/// Refuses the headers that make other writes conditional. Ignoring one would break its promise.
fn refuse_guarantees(call: &Call) -> Result<(), Problem> {
    call.refuse_idempotency_key(
        "Redis commands take no Idempotency-Key; to execute one only once, guard it in a script by SET with NX",
    )?;
    if call.unusual_headers().is_empty() {
        return Ok(());
    }
    call.refuse_conditions("Redis commands take no If-Match or If-None-Match; use SET with IFEQ or NX, or a script")
}

fn wants_base64(call: &Call) -> Result<bool, Problem> {
    match call.unusual_headers().get(ENCODING) {
        None => Ok(false),
        Some(encoding) if encoding.as_bytes().eq_ignore_ascii_case(b"base64") => Ok(true),
        Some(_) => Err(Problem::bad_request("Upstash-Encoding can only be base64")),
    }
}
