//! Answers in JSON.

use super::{HandlerResult, compress};
use crate::http::problem::Problem;

pub(crate) fn json(value: &impl serde::Serialize) -> HandlerResult {
    let body = serde_json::to_vec(value).map_err(|error| {
        tracing::error!(%error, "an answer can't be written as JSON");
        Problem::internal()
    })?;
    Ok(compress::answer("application/json", body))
}
