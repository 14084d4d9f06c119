//! The failures of the routes for Redis commands.

use jumpgate_types::redis::ErrorCode;
use warp::http::{Method, StatusCode};

use super::{Extra, Problem, RETRY_AFTER_SECONDS};
use crate::access::{Refusal, Refused};
use crate::http::paths::form_of_commands;
use crate::shared::json_commands::CommandError;

impl Problem {
    /// The setting for these routes is off.
    pub(crate) fn commands_off() -> Self {
        let detail =
            "Redis commands over HTTP are off; `[redis] http = \"on\"` or JUMPGATE_REDIS_HTTP=on turns them on";
        Self::new(StatusCode::FORBIDDEN, "redis-http-off", "Redis commands are off", detail.into(), Extra::Nothing)
    }

    /// The same problem, as the route at `path` words it.
    pub(crate) fn at(self, method: &Method, path: &str) -> Self {
        let is_lost = matches!(self.name, "no-such-path" | "method-not-allowed") && method == Method::POST;
        if is_lost && form_of_commands(path).is_none() && is_meant_for_commands(path) {
            let detail = "post a Redis command as JSON to /v1/db/{n}/redis, where n is 0 to 15, \
                          and several to /v1/db/{n}/redis/pipeline or /v1/db/{n}/redis/multi-exec";
            Self { detail: detail.into(), ..self }
        } else {
            self
        }
    }
}

/// Whether a library with a wrong URL would post its commands to `path`.
fn is_meant_for_commands(path: &str) -> bool {
    let is_below_redis = path.starts_with("/v1/") && path.split('/').take(5).any(|segment| segment == "redis");
    matches!(path, "/" | "/pipeline" | "/multi-exec") || is_below_redis && !path.starts_with("/v1/files/")
}

impl From<CommandError> for Problem {
    fn from(error: CommandError) -> Self {
        let (failure, outcome) = match error {
            CommandError::Malformed(detail) => return Self::bad_request(detail),
            CommandError::TooMany(count_max) => {
                return Self::batch_too_large(format!(
                    "a request has at most {count_max} commands; send fewer at once"
                ));
            }
            CommandError::NoMemory(refusal) => return refusal.into(),
            CommandError::Failed(failure, outcome) => (failure, outcome),
        };
        let (status, extra) = match failure.code {
            // The token was removed while the request was under way.
            ErrorCode::NoAuth => return Self::refused(Refused::Token(Refusal::Unknown)),
            ErrorCode::NoPerm => (StatusCode::FORBIDDEN, Extra::Nothing),
            ErrorCode::Loading | ErrorCode::ClusterDown | ErrorCode::Unavailable => {
                (StatusCode::SERVICE_UNAVAILABLE, Extra::RetryAfterSeconds(RETRY_AFTER_SECONDS))
            }
            ErrorCode::Unknown => (StatusCode::GATEWAY_TIMEOUT, Extra::Nothing),
            ErrorCode::OutOfMemory => (StatusCode::INSUFFICIENT_STORAGE, Extra::Nothing),
            _ => (StatusCode::BAD_REQUEST, Extra::Nothing),
        };
        Self { outcome, ..Self::new(status, "command-failed", "Command failed", failure.to_string().into(), extra) }
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::Outcome;
    use jumpgate_types::redis::Failure;

    use super::*;

    #[test]
    fn the_code_of_an_error_decides_its_status_and_its_text_does_not() {
        for (code, status) in [
            (ErrorCode::Generic, 400),
            (ErrorCode::Custom, 400),
            (ErrorCode::NoAuth, 401),
            (ErrorCode::NoPerm, 403),
            (ErrorCode::Loading, 503),
            (ErrorCode::ClusterDown, 503),
            (ErrorCode::Unavailable, 503),
            (ErrorCode::Unknown, 504),
            (ErrorCode::OutOfMemory, 507),
        ] {
            let error = CommandError::Failed(Failure::new(code, "UNAVAILABLE"), Outcome::Unknown);
            assert_eq!(Problem::from(error).status.as_u16(), status, "{code:?}");
        }
    }
}
