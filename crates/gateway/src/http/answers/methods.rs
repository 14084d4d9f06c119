//! The answers to methods that a handler doesn't serve.

use warp::http::header::{ALLOW, HeaderValue};
use warp::http::{Method, StatusCode};
use warp::reply::Response;

use super::HandlerResult;
use crate::http::problem::Problem;

/// The methods of a route that only reads.
pub(crate) const ONLY_READ: &str = "GET, HEAD, OPTIONS";
/// The methods of a route that takes only POST.
pub(crate) const ONLY_POST: &str = "POST, OPTIONS";

/// The answer to OPTIONS, or to a method that isn't in `allowed`, which is the value of the header `Allow`. `None` if
/// the handler should answer.
pub(crate) fn other_method(method: &Method, allowed: &'static str) -> Option<HandlerResult> {
    if method == Method::OPTIONS {
        return Some(Ok(options(allowed)));
    }
    let is_allowed = allowed.split(", ").any(|name| name == method.as_str());
    (!is_allowed).then(|| Err(Problem::method_not_allowed(allowed)))
}

/// The answer to OPTIONS.
pub(crate) fn options(allowed: &'static str) -> Response {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}
