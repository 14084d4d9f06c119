//! Jumpgate's own headers, and the final adjustments to each answer.

use hyper::body::Body as _;
use warp::http::Method;
use warp::http::header::{CACHE_CONTROL, CONTENT_LENGTH, HeaderName, HeaderValue};
use warp::reply::Response;

/// The number of nodes that hold a write.
pub(crate) const COPIES: HeaderName = HeaderName::from_static("jumpgate-copies");
/// The gateway has obeyed `?sync=always`. Releases up to 0.6.0 ignore the parameter, and never send this.
pub(crate) const SYNC: HeaderName = HeaderName::from_static("jumpgate-sync");
/// Milliseconds until the value expires.
pub(crate) const EXPIRES_IN: HeaderName = HeaderName::from_static("jumpgate-expires-in");
/// The value may be outdated, as the request allowed.
pub(crate) const STALE: HeaderName = HeaderName::from_static("jumpgate-stale");
/// The value was read without a quorum.
pub(crate) const DEGRADED: HeaderName = HeaderName::from_static("jumpgate-degraded");
/// What the key holds, if the request was for something else: `string`, `hash`, `list` and so on.
pub(crate) const TYPE: HeaderName = HeaderName::from_static("jumpgate-type");
/// Identifies a request in its answer and in the log.
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// `byte_stream` adds this header to a request with a transfer coding other than `chunked`.
pub(crate) const UNSUPPORTED_CODING: HeaderName = HeaderName::from_static("jumpgate-coded");
pub(crate) const TRUE: HeaderValue = HeaderValue::from_static("true");
pub(crate) const OCTETS: HeaderValue = HeaderValue::from_static("application/octet-stream");
/// Caches have to revalidate every answer.
const NO_CACHE: HeaderValue = HeaderValue::from_static("no-cache");

/// Sets the default `Cache-Control` for reads, and drops the body for HEAD.
pub(crate) fn finalize(method: &Method, response: &mut Response) {
    if matches!(*method, Method::GET | Method::HEAD) {
        let headers = response.headers_mut();
        // Values change at any time. Without this header a shared cache may keep an answer, even a 404 (RFC 9111,
        // section 4.2.2). A degraded value may be outdated already, so its stored header is overridden.
        if let Some(own) = headers.insert(CACHE_CONTROL, NO_CACHE).filter(|_| !headers.contains_key(DEGRADED)) {
            headers.insert(CACHE_CONTROL, own);
        }
    }
    if *method == Method::HEAD {
        strip_body(response);
    }
}

/// Turns an answer to GET into one to HEAD. HTTP/1.1 would drop the body by itself; HTTP/2 would not.
fn strip_body(response: &mut Response) {
    let length = response.body().size_hint().exact();
    if let Some(length) = length.filter(|&length| length > 0) {
        response.headers_mut().entry(CONTENT_LENGTH).or_insert(HeaderValue::from(length));
        *response.body_mut() = Default::default();
    }
}
