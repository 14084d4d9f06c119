//! Failures as HTTP answers: RFC 9457 `application/problem+json`.
//!
//! A [`Problem`] has a name that never changes once published (`urn:jumpgate:problem:NAME`), and a detail for people,
//! which may change. Answers to writes also have an `outcome`.

mod collections;
mod redis_commands;

use std::borrow::Cow;

use jumpgate_commands::level::needs_upgrade;
use jumpgate_types::api::batch::BatchResultJson;
use jumpgate_types::api::json::ProblemJson;
use jumpgate_types::api::{Error, KeyError, Outcome, Scope};
use jumpgate_types::base::{Feature, Version};
use serde::Serialize;
use warp::http::header::{
    ALLOW, CONNECTION, CONTENT_RANGE, CONTENT_TYPE, ETAG, HeaderName, HeaderValue, LOCATION, RETRY_AFTER,
    WWW_AUTHENTICATE,
};
use warp::http::{HeaderMap, Method, StatusCode};
use warp::reply::Response;

use super::entity_tags::{entity_tag, file_tag, has_weak_tag};
use super::headers::{DEGRADED, STALE, TRUE};
use crate::access::{Refusal, Refused};
use crate::files::FileError;
use crate::pool;

/// A failure, ready to be sent.
#[derive(Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    name: &'static str,
    title: &'static str,
    detail: Cow<'static, str>,
    outcome: Outcome,
    extra: Extra,
}

#[derive(Serialize)]
struct ProblemBody<'a> {
    #[serde(flatten)]
    problem: &'a ProblemJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

/// A header that some failures have.
#[derive(Debug)]
enum Extra {
    Nothing,
    /// The allowed methods.
    Allow(&'static str),
    /// The accepted type of a change.
    AcceptPatch,
    /// The current version, so that the client can retry with it.
    CurrentVersion(Version),
    /// The current entity tag of a file.
    Tag(String),
    /// The target of a redirect.
    Location(HeaderValue),
    /// The size of the value whose range was requested.
    Size(u64),
    /// When to retry.
    RetryAfterSeconds(u32),
    /// How to authenticate.
    Challenge(&'static str),
    /// The answer was given without a quorum.
    Degraded,
    /// A copy other than the primary may have given the answer.
    Stale,
    /// Any number of headers.
    Headers(Box<HeaderMap>),
}

/// The accepted types of a PATCH (RFC 5789).
pub(crate) const ACCEPT_PATCH: HeaderName = HeaderName::from_static("accept-patch");
pub(crate) const CHANGE_TYPE: HeaderValue = HeaderValue::from_static(jumpgate_types::api::change::MEDIA_TYPE);

/// The value of `Retry-After`: longer than a failover.
const RETRY_AFTER_SECONDS: u32 = 1;

/// The details of a read of a missing key. Newcomers look in one key space for what they have stored in another.
const NOT_IN_MAIN: &str = "there is no such key here; Redis' databases are below /v1/db/{n}/";
const NOT_IN_DATABASE: &str = "there is no such key in this database; the main key space is below /v1/";

impl Problem {
    const fn new(
        status: StatusCode,
        name: &'static str,
        title: &'static str,
        detail: Cow<'static, str>,
        extra: Extra,
    ) -> Self {
        Self { status, name, title, detail, outcome: Outcome::Definite, extra }
    }

    /// The request is malformed. `detail` says where and what would be right.
    pub(crate) fn bad_request(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad-request", "Bad request", detail.into(), Extra::Nothing)
    }

    /// The path contains no valid key.
    pub(crate) fn bad_key(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad-key", "Not a key", detail.into(), Extra::Nothing)
    }

    /// The path is no valid path of a file or folder.
    pub(crate) fn bad_path(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad-path", "Not a path", detail.into(), Extra::Nothing)
    }

    /// The page that sends the request has another origin.
    pub(crate) fn foreign_origin() -> Self {
        let detail = "a page of another origin, also at another port, may write or watch only if [gateway] origins names it, \
                      and never below /v1/admin";
        Self::new(StatusCode::FORBIDDEN, "foreign-origin", "Foreign origin", detail.into(), Extra::Nothing)
    }

    /// The client has shown no certificate, and needs one.
    pub(crate) fn certificate_required() -> Self {
        let detail = "this port serves only HTTPS clients that show a certificate";
        Self::new(StatusCode::FORBIDDEN, "certificate-required", "Certificate required", detail.into(), Extra::Nothing)
    }

    /// The client isn't authenticated, or its address is blocked.
    pub(crate) fn refused(refused: Refused) -> Self {
        let refusal = match refused {
            Refused::Token(refusal) => refusal,
            Refused::Throttled(left) => {
                let seconds = u32::try_from(left.as_millis().div_ceil(1000)).unwrap_or(u32::MAX);
                let detail = "too many unknown tokens came from this address; try again later";
                let extra = Extra::RetryAfterSeconds(seconds);
                return Self::new(StatusCode::TOO_MANY_REQUESTS, "throttled", "Throttled", detail.into(), extra);
            }
        };
        let challenge = match refusal {
            Refusal::Missing => r#"Bearer realm="jumpgate""#,
            Refusal::Unknown => r#"Bearer realm="jumpgate", error="invalid_token""#,
        };
        let (status, extra) = (StatusCode::UNAUTHORIZED, Extra::Challenge(challenge));
        Self::new(status, "unauthorized", "Unauthorized", refusal.to_string().into(), extra)
    }

    /// The token doesn't allow the request.
    pub(crate) fn forbidden(denied: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", "Forbidden", denied.to_string().into(), Extra::Nothing)
    }

    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }

    /// The key doesn't exist.
    pub(crate) const fn no_such_key() -> Self {
        let detail = Cow::Borrowed("there is no such key");
        Self::new(StatusCode::NOT_FOUND, "not-found", "Not found", detail, Extra::Nothing)
    }

    /// The copy that answered a stale read doesn't have the key.
    pub(crate) fn no_such_key_stale() -> Self {
        Self { extra: Extra::Stale, ..Self::no_such_key() }
    }

    /// No surviving copy has the key, and there is no quorum.
    pub(crate) fn no_such_key_degraded() -> Self {
        Self { extra: Extra::Degraded, ..Self::no_such_key() }
    }

    /// Lets the problem of a key that is missing in `scope` say where the other kind of key space is.
    pub(crate) fn naming_other_space(self, scope: Scope) -> Self {
        let detail = if matches!(scope, Scope::Database(_)) { NOT_IN_DATABASE } else { NOT_IN_MAIN };
        Self { detail: Cow::Borrowed(detail), ..self }
    }

    /// A write of a value would destroy the file or folder whose entry has the version `current`.
    pub(crate) fn holds_file(current: Version) -> Self {
        let detail = "this key belongs to a file or folder of /v1/files/, which a value would destroy; \
                      upload there, or delete it first, or name its version in If-Match";
        Self::new(StatusCode::CONFLICT, "conflict", "Not possible now", detail.into(), Extra::CurrentVersion(current))
    }

    /// No route has this path.
    pub(crate) fn no_such_path() -> Self {
        let detail = "there is nothing at this path; values are below /v1/kv/";
        Self::new(StatusCode::NOT_FOUND, "no-such-path", "No such path", detail.into(), Extra::Nothing)
    }

    /// No route of a database has this path.
    pub(crate) fn no_such_database_path() -> Self {
        let detail = "there is nothing at this path; the values of the databases 0 to 15 are below /v1/db/{n}/kv/";
        Self { detail: detail.into(), ..Self::no_such_path() }
    }

    /// The cluster's level lacks the feature that a route needs.
    pub(crate) fn level_too_low(needed: Feature) -> Self {
        let what = if needed == Feature::Databases {
            "collections, databases and binary keys work"
        } else {
            "this route works"
        };
        let detail = needs_upgrade(what).detail;
        Self::new(StatusCode::BAD_REQUEST, "level-too-low", "The upgrade is not finished", detail, Extra::Nothing)
    }

    /// The route doesn't support the method.
    pub(crate) fn method_not_allowed(allowed: &'static str) -> Self {
        let detail = Cow::Owned(format!("allowed here: {allowed}"));
        let status = StatusCode::METHOD_NOT_ALLOWED;
        Self::new(status, "method-not-allowed", "Method not allowed", detail, Extra::Allow(allowed))
    }

    /// The idempotency key in `what` is invalid.
    pub(crate) fn bad_idempotency_key(what: &str) -> Self {
        Self::bad_request(format!("{what} is not one key of 1 to 255 visible ASCII characters without spaces"))
    }

    /// A batch, or its answer, is too large.
    pub(crate) fn batch_too_large(detail: impl Into<Cow<'static, str>>) -> Self {
        let status = StatusCode::PAYLOAD_TOO_LARGE;
        Self::new(status, "batch-too-large", "Batch too large", detail.into(), Extra::Nothing)
    }

    /// The problem as the result of one operation of a batch.
    pub(crate) fn into_result(self, is_write: bool) -> BatchResultJson {
        BatchResultJson {
            status: self.status.as_u16(),
            version: if let Extra::CurrentVersion(version) = self.extra { Some(version.0) } else { None },
            degraded: matches!(self.extra, Extra::Degraded),
            kind: Some(format!("urn:jumpgate:problem:{}", self.name)),
            detail: Some(self.detail.into_owned()),
            outcome: is_write.then(|| outcome_name(self.outcome).to_owned()),
            ..BatchResultJson::default()
        }
    }

    /// The body came too slowly.
    pub(crate) fn body_too_slow() -> Self {
        let detail = "the body did not arrive in time".into();
        Self::new(StatusCode::REQUEST_TIMEOUT, "body-too-slow", "Body too slow", detail, Extra::Nothing)
    }

    /// A precondition of a read doesn't hold.
    pub(crate) fn precondition_failed(current: Version) -> Self {
        Self::from(Error::PreconditionFailed { current: Some(current) })
    }

    pub(crate) fn range_not_satisfiable(bytes: u64) -> Self {
        let detail = Cow::Owned(format!("the value has {bytes} bytes; the range lies outside of it"));
        let status = StatusCode::RANGE_NOT_SATISFIABLE;
        Self::new(status, "range-not-satisfiable", "Range not satisfiable", detail, Extra::Size(bytes))
    }

    /// `Host` has an unknown name.
    pub(crate) fn foreign_host(host: &str) -> Self {
        let detail = format!("this gateway does not answer to the name {host:?}; add it to `hosts` if it should");
        let status = StatusCode::MISDIRECTED_REQUEST;
        Self::new(status, "foreign-host", "Foreign host", detail.into(), Extra::Nothing)
    }

    /// The transfer coding isn't supported.
    pub(crate) fn unknown_coding() -> Self {
        let detail = "only the transfer coding `chunked` is supported";
        let status = StatusCode::NOT_IMPLEMENTED;
        Self::new(status, "unknown-transfer-coding", "Unknown transfer coding", detail.into(), Extra::Nothing)
    }

    /// The connection is reserved for health checks.
    pub(crate) fn at_connection_limit() -> Self {
        let extra = Extra::RetryAfterSeconds(RETRY_AFTER_SECONDS);
        let detail = "this node is at its connection limit";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "busy", "Busy", detail.into(), extra)
    }

    /// The same problem, as that of one operation in a batch.
    pub(crate) fn of_operation(mut self, index: usize) -> Self {
        self.detail = Cow::Owned(format!("ops[{index}]: {}", self.detail));
        self
    }

    /// The path names a folder, not a file. `location` is the folder's path.
    pub(crate) fn folder(location: HeaderValue) -> Self {
        let detail = "this is a folder: its path ends with a slash";
        let status = StatusCode::TEMPORARY_REDIRECT;
        Self::new(status, "folder", "It is a folder", detail.into(), Extra::Location(location))
    }

    /// Adds an explanation if the precondition failed because of a weak tag. Proxies that compress answers make tags
    /// weak.
    pub(crate) fn with_weak_tag_hint(mut self, request: &HeaderMap) -> Self {
        if self.status == StatusCode::PRECONDITION_FAILED && has_weak_tag(request) {
            self.detail = Cow::Owned(format!(
                "{}; a weak tag (W/\"…\") never matches If-Match: send it without the W/. A proxy that compresses answers makes tags weak",
                self.detail
            ));
        }
        self
    }

    /// The feed requires a WebSocket handshake.
    pub(crate) fn upgrade_required() -> Self {
        let detail = "the feed is a WebSocket: connect with ws:// and the headers of a version 13 handshake";
        let status = StatusCode::UPGRADE_REQUIRED;
        Self::new(status, "upgrade-required", "WebSocket required", detail.into(), Extra::Nothing)
    }

    /// The body isn't JSON.
    pub(crate) fn not_json() -> Self {
        let detail = "send no body, or JSON with the header Content-Type: application/json";
        let status = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        Self::new(status, "unsupported-media-type", "Not JSON", detail.into(), Extra::Nothing)
    }

    /// The body of a PATCH has another type.
    pub(crate) fn not_a_change() -> Self {
        let detail = "a change is JSON: send it with the header Content-Type: application/json";
        let status = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        Self::new(status, "unsupported-media-type", "Not JSON", detail.into(), Extra::AcceptPatch)
    }

    /// Redirects to the leader (307: same method, same body).
    pub(crate) fn elsewhere(location: HeaderValue) -> Self {
        let detail = "the leader answers at the address in Location".into();
        let status = StatusCode::TEMPORARY_REDIRECT;
        Self::new(status, "elsewhere", "The leader is elsewhere", detail, Extra::Location(location))
    }

    /// The node isn't ready for the request.
    pub(crate) fn not_ready(detail: &'static str) -> Self {
        let extra = Extra::RetryAfterSeconds(RETRY_AFTER_SECONDS);
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "not-ready", "Not ready", detail.into(), extra)
    }

    /// Like [`Problem::not_ready`], with a reason that names nodes.
    pub(crate) fn not_ready_because(detail: String) -> Self {
        let extra = Extra::RetryAfterSeconds(RETRY_AFTER_SECONDS);
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "not-ready", "Not ready", detail.into(), extra)
    }

    /// A bug. The details are in the log, not in the answer.
    pub(crate) fn internal() -> Self {
        let detail = "the gateway failed; its log says why".into();
        let status = StatusCode::INTERNAL_SERVER_ERROR;
        Self::new(status, "internal", "Internal error", detail, Extra::Nothing)
    }

    /// Whether the cluster has failed, so that the answer says nothing about the stored data.
    pub(crate) fn is_server_error(&self) -> bool {
        self.status.is_server_error()
    }

    /// Whether the same request may succeed in a moment.
    pub(crate) fn is_transient(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }

    /// The answer to a request with `method`.
    pub(crate) fn into_response(self, method: &Method) -> Response {
        let is_write = matches!(*method, Method::PUT | Method::POST | Method::DELETE | Method::PATCH);
        let body = if self.name == "not-found" && !is_write {
            // A cache miss is frequent, and its details need no escapes. A test compares this with the serialized form.
            let start = r#"{"type":"urn:jumpgate:problem:not-found","title":"Not found","status":404,"detail":""#;
            [start, &self.detail, "\"}"].concat().into()
        } else {
            let outcome = is_write.then(|| outcome_name(self.outcome).to_owned());
            let problem = ProblemJson {
                kind: format!("urn:jumpgate:problem:{}", self.name),
                title: self.title.to_owned(),
                status: self.status.as_u16(),
                detail: self.detail.into_owned(),
                outcome,
            };
            // Upstash's libraries read only this member. They post, and with a wrong URL to any path.
            let error = (method == Method::POST).then_some(&*problem.detail);
            let body = serde_json::to_vec(&ProblemBody { problem: &problem, error });
            body.expect("a problem of strings and numbers is always JSON").into()
        };
        let mut response = Response::new(body);
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        self.extra.insert_into(headers);
        if self.status == StatusCode::UPGRADE_REQUIRED {
            // `Upgrade` counts only if `Connection` names it (RFC 9110, section 7.8).
            headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
            headers.insert("upgrade", HeaderValue::from_static("websocket"));
            headers.insert("sec-websocket-version", HeaderValue::from_static("13"));
        }
        response
    }
}

const fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Definite => "definite",
        Outcome::Unknown => "unknown",
    }
}

impl Extra {
    fn insert_into(self, headers: &mut HeaderMap) {
        match self {
            Self::Nothing => {}
            Self::Allow(methods) => {
                headers.insert(ALLOW, HeaderValue::from_static(methods));
            }
            Self::AcceptPatch => {
                headers.insert(ACCEPT_PATCH, CHANGE_TYPE);
            }
            Self::CurrentVersion(version) => {
                headers.insert(ETAG, entity_tag(version));
            }
            Self::Tag(etag) => {
                headers.insert(ETAG, file_tag(&etag));
            }
            Self::Location(location) => {
                headers.insert(LOCATION, location);
            }
            Self::Size(bytes) => {
                let range = HeaderValue::try_from(format!("bytes */{bytes}"));
                headers.insert(CONTENT_RANGE, range.expect("digits are a header value"));
            }
            Self::Degraded => {
                headers.insert(DEGRADED, TRUE);
            }
            Self::Stale => {
                headers.insert(STALE, TRUE);
            }
            Self::Headers(own) => headers.extend(*own),
            Self::Challenge(challenge) => {
                headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
            }
            Self::RetryAfterSeconds(seconds) => {
                headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
            }
        }
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let again = || Extra::RetryAfterSeconds(RETRY_AFTER_SECONDS);
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        let (status, name, title, extra) = match &error {
            Error::BadRequest(_) => (StatusCode::BAD_REQUEST, "bad-request", "Bad request", Extra::Nothing),
            Error::PreconditionFailed { current } => {
                let extra = current.map_or(Extra::Nothing, Extra::CurrentVersion);
                (StatusCode::PRECONDITION_FAILED, "precondition-failed", "Precondition failed", extra)
            }
            Error::BatchRefused { .. } => {
                (StatusCode::PRECONDITION_FAILED, "precondition-failed", "Precondition failed", Extra::Nothing)
            }
            Error::Exists { current } => {
                (StatusCode::CONFLICT, "exists", "The key exists", Extra::CurrentVersion(*current))
            }
            Error::ValueTooLarge { .. } => {
                (StatusCode::PAYLOAD_TOO_LARGE, "value-too-large", "Value too large", Extra::Nothing)
            }
            Error::Busy(_) => (StatusCode::TOO_MANY_REQUESTS, "busy", "Busy", again()),
            Error::NoQuorum(_) => (unavailable, "no-quorum", "No quorum", again()),
            Error::Unavailable { .. } => (unavailable, "unavailable", "Partition unavailable", again()),
            Error::PartitionLost(_) => (unavailable, "partition-lost", "Partition lost", again()),
            Error::TooFewCopies { .. } => (unavailable, "too-few-copies", "Too few copies", again()),
            Error::MemoryFull { .. } => {
                (StatusCode::INSUFFICIENT_STORAGE, "memory-full", "Memory full", Extra::Nothing)
            }
            Error::DeadlineBefore(_) => (unavailable, "deadline", "Not begun in time", again()),
            Error::OutcomeUnknown(_) => {
                (StatusCode::GATEWAY_TIMEOUT, "no-answer-in-time", "No answer in time", Extra::Nothing)
            }
            Error::IdempotencyMismatch => {
                let title = "Another request has this idempotency key";
                (StatusCode::UNPROCESSABLE_ENTITY, "idempotency-mismatch", title, Extra::Nothing)
            }
            Error::Conflict(_) => (StatusCode::CONFLICT, "conflict", "Not possible now", Extra::Nothing),
        };
        let outcome = error.outcome();
        Self { outcome, ..Self::new(status, name, title, error.to_string().into(), extra) }
    }
}

impl From<pool::Refusal> for Problem {
    fn from(refusal: pool::Refusal) -> Self {
        Error::from(refusal).into()
    }
}

impl From<FileError> for Problem {
    fn from(error: FileError) -> Self {
        let detail = Cow::Owned(error.to_string());
        let conflict = StatusCode::CONFLICT;
        match error {
            FileError::Store(error) => error.into(),
            FileError::Path(_) => Self::bad_path(detail),
            FileError::NotFound => {
                Self::new(StatusCode::NOT_FOUND, "no-such-file", "No such file", detail, Extra::Nothing)
            }
            FileError::Conflict(_) => Self::new(conflict, "conflict", "Not possible now", detail, Extra::Nothing),
            FileError::NotEmpty => Self::new(conflict, "not-empty", "Not empty", detail, Extra::Nothing),
            FileError::Foreign(_) => Self::new(conflict, "not-a-file", "Not a file", detail, Extra::Nothing),
            FileError::PreconditionFailed { etag } => {
                let extra = etag.map_or(Extra::Nothing, Extra::Tag);
                let status = StatusCode::PRECONDITION_FAILED;
                Self::new(status, "precondition-failed", "Precondition failed", detail, extra)
            }
            FileError::TooLarge(_) => {
                Self::new(StatusCode::PAYLOAD_TOO_LARGE, "file-too-large", "File too large", detail, Extra::Nothing)
            }
            FileError::Busy | FileError::Changed => {
                let extra = Extra::RetryAfterSeconds(RETRY_AFTER_SECONDS);
                let outcome = if error == FileError::Busy { Outcome::Definite } else { Outcome::Unknown };
                let busy = Self::new(StatusCode::SERVICE_UNAVAILABLE, "file-busy", "File busy", detail, extra);
                Self { outcome, ..busy }
            }
            FileError::Unexpected => {
                tracing::error!("the core's answer doesn't fit the request");
                Self { outcome: Outcome::Unknown, ..Self::internal() }
            }
        }
    }
}

impl From<KeyError> for Problem {
    fn from(error: KeyError) -> Self {
        Self::bad_key(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::PartitionId;

    use super::*;

    #[tokio::test]
    async fn prebuilt_not_found_answer_equals_the_serialized_one() {
        let database = Scope::Database(jumpgate_types::api::Database::new(0).expect("a database"));
        let in_scope = |scope| Problem::no_such_key().naming_other_space(scope);
        for made in [Problem::no_such_key(), in_scope(Scope::Text), in_scope(database)] {
            let problem = ProblemJson {
                kind: "urn:jumpgate:problem:not-found".to_owned(),
                title: made.title.to_owned(),
                status: 404,
                detail: made.detail.to_string(),
                outcome: None,
            };
            let mut body = std::pin::pin!(made.into_response(&Method::GET).into_body());
            let frame = std::future::poll_fn(|context| hyper::body::Body::poll_frame(body.as_mut(), context)).await;
            let sent = frame.expect("a body").expect("it is in memory").into_data().expect("bytes");
            assert_eq!(sent, serde_json::to_vec(&problem).expect("strings are JSON"));
        }
    }

    #[test]
    fn every_error_of_the_core_has_its_status() {
        let cases = [
            (Error::BadRequest("x".into()), 400, false),
            (Error::PreconditionFailed { current: None }, 412, false),
            (Error::Exists { current: Version(3) }, 409, false),
            (Error::ValueTooLarge { bytes: 2, bytes_max: 1 }, 413, false),
            (Error::Busy("x".into()), 429, true),
            (Error::NoQuorum("x".into()), 503, true),
            (Error::Unavailable { partition: PartitionId(1), detail: "x".into() }, 503, true),
            (Error::PartitionLost(PartitionId(1)), 503, true),
            (Error::TooFewCopies { copies: 1, copies_min: 2 }, 503, true),
            (Error::MemoryFull { bytes_max: 1 }, 507, false),
            (Error::DeadlineBefore("x".into()), 503, true),
            (Error::OutcomeUnknown("x".into()), 504, false),
            (Error::Conflict("x".into()), 409, false),
            (Error::IdempotencyMismatch, 422, false),
        ];
        for (error, status, retry) in cases {
            let response = Problem::from(error.clone()).into_response(&Method::PUT);
            assert_eq!(response.status().as_u16(), status, "{error:?}");
            assert_eq!(response.headers().contains_key(RETRY_AFTER), retry, "{error:?}");
        }
    }
}
