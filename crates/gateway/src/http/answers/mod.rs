//! The answers that handlers build. Failures are in [`super::problem`].
//!
//! | file | what it holds |
//! |---|---|
//! | `value` | answers with a value: complete, a range, or 304 |
//! | `write` | answers to writes |
//! | `json` | answers in JSON |
//! | `content` | the headers that describe stored content |
//! | `compress` | gzip for long answers that the gateway generates |

pub(super) mod compress;
pub(super) mod content;
mod json;
pub(super) mod value;
pub(super) mod write;

use warp::http::StatusCode;
use warp::http::header::{ALLOW, HeaderValue};
use warp::reply::Response;

pub(super) use self::json::json;
use super::problem::Problem;

pub(crate) type HandlerResult = Result<Response, Problem>;

/// The answer to OPTIONS.
pub(crate) fn options(allowed: &'static str) -> Response {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}
