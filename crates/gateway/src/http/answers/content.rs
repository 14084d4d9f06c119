//! The headers that describe stored content. A PUT stores them with the value, and a GET returns them.

use jumpgate_types::api::{ContentType, Error, HeadersJson};
use warp::http::HeaderMap;
use warp::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS,
};

use crate::http::headers::OCTETS;
use crate::http::problem::Problem;
use crate::shared::Shared;

/// Prevents a stored page from running scripts.
const SANDBOX: HeaderValue = HeaderValue::from_static("default-src 'none'; sandbox");

/// Content types that can't run scripts in the page's origin, and so get no sandbox. A PDF's scripts have no access to
/// the origin, and Chrome shows no PDF in a sandbox.
const INERT: [&[u8]; 4] = [b"application/octet-stream", b"application/json", b"application/pdf", b"text/plain"];

/// Like [`INERT`], for whole groups of types. SVG is an exception: it is a document with scripts.
const INERT_KINDS: [&[u8]; 3] = [b"audio/", b"image/", b"video/"];

/// The content type and the other headers to keep with a PUT.
pub(crate) fn headers_to_store(shared: &Shared, headers: &HeaderMap) -> Result<Option<ContentType>, Problem> {
    let kind = content_type_of(headers)?;
    if knows_level(shared) && !keeps_headers(shared) {
        return Ok(kind);
    }
    let stored = ContentType::with_headers(kind.as_ref(), |name| {
        let mut lines = headers.get_all(name).iter().map(HeaderValue::as_bytes).peekable();
        lines.peek()?;
        let value = lines.collect::<Vec<_>>().join(&b", "[..]);
        // Browsers and libraries send names of files in Latin-1, in which each byte is the character of that number.
        Some(
            String::from_utf8(value).unwrap_or_else(|error| error.as_bytes().iter().copied().map(char::from).collect()),
        )
    });
    as_stored(shared, stored.map_err(Problem::bad_request)?)
}

/// Like [`headers_to_store`], for an operation in a batch.
pub(crate) fn headers_to_store_of_json(
    shared: &Shared,
    kind: Option<&str>,
    headers: &HeadersJson,
) -> Result<Option<ContentType>, Problem> {
    as_stored(shared, ContentType::from_json(kind, headers).map_err(Problem::bad_request)?)
}

/// Drops all headers but the content type if the cluster's level stores no others. If this node knows no cluster yet, a
/// write with such headers is refused.
fn as_stored(shared: &Shared, stored: Option<ContentType>) -> Result<Option<ContentType>, Problem> {
    // A node learns the level before it learns the cluster. So check in the reverse order, or a known cluster could be
    // paired with an outdated level.
    let is_known = knows_level(shared);
    if keeps_headers(shared) {
        return Ok(stored);
    }
    if !is_known && stored.as_ref().is_some_and(|stored| stored.headers().next().is_some()) {
        return Err(Error::NoQuorum("this node knows no cluster yet".to_owned()).into());
    }
    Ok(stored.and_then(|stored| ContentType::new(stored.as_str())))
}

fn knows_level(shared: &Shared) -> bool {
    shared.core.key_hash().is_some()
}

fn keeps_headers(shared: &Shared) -> bool {
    shared.core.level() >= ContentType::HEADERS_SINCE
}

/// Adds the stored headers to an answer, and the stored type or else `otherwise`.
pub(crate) fn insert_stored(answer: &mut HeaderMap, stored: Option<&ContentType>, otherwise: Option<&str>) {
    insert_content_type(answer, stored.and_then(ContentType::media_type).or(otherwise));
    for (name, value) in stored.into_iter().flat_map(ContentType::headers) {
        insert(answer, HeaderName::from_static(name), value);
    }
}

/// Adds the stored `Cache-Control` to a 304, which renews the client's copy (RFC 9110, section 15.4.5).
pub(crate) fn insert_stored_for_not_modified(answer: &mut HeaderMap, stored: Option<&ContentType>) {
    let mut headers = stored.into_iter().flat_map(ContentType::headers);
    if let Some((_, value)) = headers.find(|(name, _)| *name == CACHE_CONTROL.as_str()) {
        insert(answer, CACHE_CONTROL, value);
    }
}

fn insert(answer: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        answer.insert(name, value);
    }
}

/// Whether a browser might run a value of this type. A stored page would have the dashboard's origin and access to
/// its token, so it gets a sandbox.
fn may_run(content_type: &HeaderValue) -> bool {
    let essence = content_type.as_bytes().split(|byte| matches!(byte, b';' | b' ')).next().unwrap_or_default();
    let essence = essence.to_ascii_lowercase();
    let is_shown = INERT_KINDS.iter().any(|kind| essence.starts_with(kind)) && !essence.ends_with(b"xml");
    // If the header lists several types, browsers use the last one.
    content_type.as_bytes().contains(&b',') || !(is_shown || INERT.contains(&essence.as_slice()))
}

/// Adds the headers for stored content of type `stored`.
pub(crate) fn insert_content_type(headers: &mut HeaderMap, stored: Option<&str>) {
    let content_type = stored.and_then(|stored| HeaderValue::from_str(stored).ok());
    if content_type.as_ref().is_some_and(may_run) {
        headers.insert(CONTENT_SECURITY_POLICY, SANDBOX);
    }
    headers.insert(CONTENT_TYPE, content_type.unwrap_or(OCTETS));
    // Browsers must not guess another type and run the content.
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
}

/// The content type to store.
pub(crate) fn content_type_of(headers: &HeaderMap) -> Result<Option<ContentType>, Problem> {
    match headers.get(CONTENT_TYPE) {
        None => Ok(None),
        Some(text) if text.is_empty() => Ok(None),
        Some(text) => match text.to_str().ok().and_then(ContentType::new) {
            Some(content_type) => Ok(Some(content_type)),
            None => {
                Err(Problem::bad_request("Content-Type can't be kept: it must be 1 to 255 visible ASCII characters"))
            }
        },
    }
}
