//! Answers with a value: complete, a range, or 304.

use jumpgate_types::api::{self, Precondition, Value};
use warp::http::header::{ACCEPT_RANGES, CONTENT_RANGE, ETAG, HeaderValue};
use warp::http::{HeaderMap, Method, StatusCode};
use warp::reply::Response;

use super::HandlerResult;
use super::content::{insert_stored, insert_stored_for_not_modified};
use crate::http::entity_tags::entity_tag;
use crate::http::headers::{DEGRADED, EXPIRES_IN, STALE, TRUE};
use crate::http::problem::Problem;
use crate::http::request::conditional::{Selection, selection};

/// The most headers of a value, to allocate them once.
const VALUE_HEADERS: usize = 10;

/// The answer for a value: complete, a range, or 304.
pub(crate) fn value_response(
    value: Value,
    method: &Method,
    headers: &HeaderMap,
    condition: &Precondition,
) -> HandlerResult {
    let current = Some(value.version);
    if condition.if_match.as_ref().is_some_and(|condition| !condition.matches(current)) {
        return Err(Problem::precondition_failed(value.version));
    }
    let is_not_modified = condition.if_none_match.as_ref().is_some_and(|condition| condition.matches(current));
    // Only GET supports ranges.
    let selection = if is_not_modified || *method != Method::GET {
        Selection::Whole
    } else {
        selection(headers, value.version, value.bytes.len())
    };
    let bytes_total = value.bytes.len();
    let mut answer = HeaderMap::with_capacity(VALUE_HEADERS);
    let (status, body) = match selection {
        _ if is_not_modified => (StatusCode::NOT_MODIFIED, None),
        Selection::Whole => (StatusCode::OK, Some(value.bytes.0)),
        Selection::Part(part) => {
            let range = format!("bytes {}-{}/{bytes_total}", part.start, part.end - 1);
            answer.insert(CONTENT_RANGE, HeaderValue::try_from(range).map_err(|_| Problem::internal())?);
            (StatusCode::PARTIAL_CONTENT, Some(value.bytes.0.slice(part)))
        }
        Selection::Outside => return Err(Problem::range_not_satisfiable(bytes_total as u64)),
    };
    answer.insert(ETAG, entity_tag(value.version));
    if body.is_some() {
        insert_stored(&mut answer, value.content_type.as_ref(), None);
        answer.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    } else {
        insert_stored_for_not_modified(&mut answer, value.content_type.as_ref());
    }
    if let Some(expires_in_ms) = value.expires_in_ms {
        answer.insert(EXPIRES_IN, HeaderValue::from(expires_in_ms));
    }
    if value.stale {
        answer.insert(STALE, TRUE);
    }
    if value.degraded {
        answer.insert(DEGRADED, TRUE);
    }
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    *response.headers_mut() = answer;
    Ok(response)
}

/// The core's answer doesn't fit the request: a bug.
pub(crate) fn unexpected(response: &api::Response) -> Problem {
    tracing::error!(?response, "the core's answer doesn't fit the request");
    Problem::internal()
}
