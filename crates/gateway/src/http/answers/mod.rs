//! The answers that handlers build. Failures are in [`super::problem`].
//!
//! | file | what it holds |
//! |---|---|
//! | `value` | answers with a value: complete, a range, or 304 |
//! | `write` | answers to writes |
//! | `content` | the headers that describe stored content |
//! | `compress` | gzip for long answers that the gateway generates |

pub(super) mod compress;
pub(super) mod content;
pub(super) mod value;
pub(super) mod write;

use warp::http::StatusCode;
use warp::http::header::{ALLOW, HeaderValue};
use warp::reply::Response;

use super::problem::Problem;

pub(crate) type HandlerResult = Result<Response, Problem>;

/// The answer to OPTIONS.
pub(crate) fn options(allowed: &'static str) -> Response {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

pub(crate) fn json(value: &impl serde::Serialize) -> HandlerResult {
    let body = serde_json::to_vec(value).map_err(|error| {
        tracing::error!(%error, "an answer can't be written as JSON");
        Problem::internal()
    })?;
    Ok(compress::answer("application/json", body))
}
