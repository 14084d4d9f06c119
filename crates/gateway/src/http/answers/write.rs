//! Answers to writes of one value. On request they include a value (RFC 7240): the new one after a PATCH with
//! `Prefer: return=representation`, the old one after a PUT or DELETE with `Prefer: old-value`.

use jumpgate_types::api::{self, Done, Precondition, Returns, Value};
use jumpgate_types::base::Version;
use warp::http::header::{ACCEPT_RANGES, ETAG, HeaderName, HeaderValue};
use warp::http::{HeaderMap, Method, StatusCode};
use warp::reply::Response;

use super::HandlerResult;
use super::compress;
use super::value::{unexpected, value_response};
use crate::http::entity_tags::entity_tag;
use crate::http::headers::{COPIES, TRUE, TYPE};
use crate::http::problem::Problem;
use crate::pool::{Purpose, Refusal};
use crate::shared::Shared;
use crate::shared::unread::UNCOUNTED_BYTES_MAX;

const PREFER: HeaderName = HeaderName::from_static("prefer");
const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");
/// The entity tag of the old value in the body. `ETag` is that of the new value.
const OLD_ETAG: HeaderName = HeaderName::from_static("jumpgate-old-etag");
/// Marks the answer to a write that had already been done under the same idempotency key.
const REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");

/// Returns `value` if the client's `Prefer` header asks for it, otherwise [`Returns::Nothing`].
///
/// # Errors
/// If unread replies fill their share of the pool. After the write it would be too late to refuse.
pub(crate) fn returns(shared: &Shared, headers: &HeaderMap, value: Returns) -> Result<Returns, Problem> {
    if headers.is_empty() || !prefers(headers, value) {
        return Ok(Returns::Nothing);
    }
    if !shared.pool.has_room(Purpose::Unread, 0) {
        return Err(Refusal::InUse { bytes: 0 }.into());
    }
    Ok(value)
}

/// The `Prefer` token that asks for `value`. The old value has a token of its own, because `return=representation`
/// means the current state: a program could mistake the old value for the new one and write it back.
const fn preference(value: Returns) -> &'static str {
    match value {
        Returns::Before => "old-value",
        Returns::After | Returns::Nothing => "return=representation",
    }
}

/// Whether the request's `Prefer` header asks for `value`. Only the first preference of that name counts, and unknown
/// ones are ignored, as the RFC requires.
fn prefers(headers: &HeaderMap, value: Returns) -> bool {
    let (wanted, expected) = preference(value).split_once('=').unwrap_or((preference(value), ""));
    let lines = headers.get_all(PREFER).iter().filter_map(|line| line.to_str().ok());
    let mut preferences = lines.flat_map(|line| line.split(',')).filter_map(|preference| {
        let preference = preference.split(';').next()?;
        let (name, value) = preference.split_once('=').unwrap_or((preference, ""));
        name.trim().eq_ignore_ascii_case(wanted).then(|| value.trim().trim_matches('"'))
    });
    preferences.next() == Some(expected)
}

/// The answer to a write that was asked to return `returns`.
pub(crate) fn answer(shared: &Shared, answer: api::Response, returns: Returns) -> HandlerResult {
    match answer {
        api::Response::Written { version, created, copies } => {
            let status = if created { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
            Ok(written(status, Some(version), copies))
        }
        api::Response::Deleted { copies, .. } => Ok(written(StatusCode::NO_CONTENT, None, copies)),
        api::Response::Changed { version, done, copies, value: None } => {
            Ok(without_value(Applied { version, done, copies }))
        }
        api::Response::Changed { version, done, copies, value: Some(value) } => {
            with_value(shared, value, returns, Applied { version, done, copies })
        }
        api::Response::Replayed { version, done, copies } => {
            Ok(replayed(without_value(Applied { version, done, copies })))
        }
        api::Response::NotFound => Err(Problem::no_such_key()),
        other => Err(unexpected(&other)),
    }
}

/// Marks the answer to a repeated write.
pub(crate) fn replayed(mut response: Response) -> Response {
    response.headers_mut().insert(REPLAYED, TRUE);
    response
}

/// What a write did.
struct Applied {
    version: Version,
    done: Done,
    /// The number of nodes that hold the write.
    copies: u8,
}

fn without_value(Applied { version, done, copies }: Applied) -> Response {
    let (status, version) = match done {
        Done::Created => (StatusCode::CREATED, Some(version)),
        Done::Replaced => (StatusCode::NO_CONTENT, Some(version)),
        Done::Deleted => (StatusCode::NO_CONTENT, None),
        Done::Added(number) => {
            let mut response = compress::answer("application/json", number.to_string());
            insert_result(response.headers_mut(), Some(version), copies);
            return response;
        }
    };
    written(status, version, copies)
}

fn with_value(
    shared: &Shared,
    mut value: Value,
    returns: Returns,
    Applied { version, done, copies }: Applied,
) -> HandlerResult {
    if let Some(kind) = value.collection() {
        let mut response = without_value(Applied { version, done, copies });
        response.headers_mut().insert(TYPE, HeaderValue::from_static(kind.name()));
        return Ok(response);
    }
    let old = (returns == Returns::Before).then(|| entity_tag(value.version));
    if returns == Returns::After {
        // Many clients may ask for one large value at once. If the pool has no room, the answer leaves the value out; a
        // GET can still read it.
        let Ok(charged) = shared.sent_values.charge(value.bytes.0) else {
            return Ok(without_value(Applied { version, done, copies }));
        };
        value.bytes.0 = charged;
    } else if value.bytes.len() > UNCOUNTED_BYTES_MAX {
        // The old value exists nowhere else, so it is sent even if the pool is full.
        value.bytes.0 = shared.pool.force(Purpose::Unread, value.bytes.len()).attach_to(value.bytes.0);
    }
    let mut response = value_response(value, &Method::GET, &HeaderMap::new(), &Precondition::NONE)?;
    if done == Done::Created {
        *response.status_mut() = StatusCode::CREATED;
    }
    let headers = response.headers_mut();
    headers.remove(ACCEPT_RANGES);
    headers.remove(ETAG);
    headers.extend(old.map(|old| (OLD_ETAG, old)));
    insert_result(headers, Some(version).filter(|_| done != Done::Deleted), copies);
    headers.insert(PREFERENCE_APPLIED, HeaderValue::from_static(preference(returns)));
    Ok(response)
}

fn written(status: StatusCode, version: Option<Version>, copies: u8) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    // hyper uses the map again for the headers of the next request.
    *response.headers_mut() = HeaderMap::with_capacity(12);
    insert_result(response.headers_mut(), version, copies);
    response
}

/// Adds the version of the new value, if there is one, and the number of nodes that hold the write.
fn insert_result(headers: &mut HeaderMap, version: Option<Version>, copies: u8) {
    if let Some(version) = version {
        headers.insert(ETAG, entity_tag(version));
    }
    let digit = ["0", "1", "2", "3", "4", "5"].get(usize::from(copies));
    headers.insert(COPIES, digit.copied().map_or_else(|| u16::from(copies).into(), HeaderValue::from_static));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_value_has_a_preference_of_its_own() {
        let headers = HeaderMap::from_iter([(PREFER, HeaderValue::from_static("wait=5, Old-Value"))]);
        assert!(prefers(&headers, Returns::Before) && !prefers(&headers, Returns::After));
    }

    #[test]
    fn the_first_return_preference_counts() {
        for (lines, expected) in [
            (&["return=representation"][..], true),
            (&["respond-async, RETURN = \"representation\"; x=1, wait=5"], true),
            (&["wait=5", "return=representation"], true),
            (&["return=minimal, return=representation"], false),
            (&["return=Representation"], false),
            (&["return"], false),
            (&["x=\"return=representation\""], false),
            (&[], false),
        ] {
            let headers = HeaderMap::from_iter(lines.iter().map(|line| (PREFER, HeaderValue::from_static(line))));
            assert_eq!(prefers(&headers, Returns::After), expected, "{lines:?}");
            assert!(!prefers(&headers, Returns::Before), "{lines:?}");
        }
    }
}
