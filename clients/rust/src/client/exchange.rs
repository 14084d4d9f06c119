//! Sends one request to one gateway, and classifies the answer.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, AsHeaderName, CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue, LOCATION};
use hyper::{Method, Request, Response, StatusCode, Uri};
use jumpgate_types::api::{self, json::ProblemJson};
use jumpgate_types::base::{Version, limits};
use tokio::time::{Instant, timeout_at};

use super::address::redirected;
use super::error::root_cause;
use super::tls::refusal_of_certificate;
use super::{ClientError, Failure, GatewayUrl, Inner};

/// Redirects that one attempt follows. The leader may change once or twice meanwhile; more are a loop.
const REDIRECTS_MAX: usize = 3;

/// How often a request is tried again if its connection has ended before it. hyper drops the reason in that case, such
/// as a refused certificate, and the next connection usually shows it.
const RECONNECTS_MAX: usize = 5;

/// The largest accepted answer: the longest string. A page of values in base64 whose keys are all written in escapes is shorter.
const BODY_BYTES_MAX: usize = limits::STRING_BYTES_MAX;

const _: () = assert!((limits::PAGE_BYTES_MAX + limits::VALUE_BYTES_MAX) / 3 * 4 < BODY_BYTES_MAX);
const _: () = assert!(limits::PAGE_BYTES_MAX * 6 < BODY_BYTES_MAX);

/// The problem type of a lost partition. It is a 503, but waiting doesn't help.
pub(super) const PROBLEM_LOST: &str = "urn:jumpgate:problem:partition-lost";

/// The problem type of a missing key. An unknown path has the same status and another type.
const PROBLEM_NOT_FOUND: &str = "urn:jumpgate:problem:not-found";

/// A gateway's deadline is at least this much earlier than its client's. The gateway checks deadlines every 20 ms, and
/// its answer has to travel.
const MARGIN_MIN: Duration = Duration::from_millis(50);

/// The route whose answer has no bound, and so is read as it comes.
pub(super) const EXCERPT: &str = "/v1/backup/excerpt";

/// Whether a call may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Safety {
    /// The call changes nothing.
    Read,
    /// The call may be repeated only if it certainly did not happen.
    Write,
    /// The call has an idempotency key, so it may always be repeated. Its error still says whether it may have
    /// happened.
    IdempotentWrite,
}

/// A request to any gateway.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) method: Method,
    /// The path and the query, encoded.
    pub(super) target: String,
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
    pub(super) body: Bytes,
    pub(super) safety: Safety,
}

impl Call {
    pub(super) const fn read(target: String) -> Self {
        Self { method: Method::GET, target, headers: Vec::new(), body: Bytes::new(), safety: Safety::Read }
    }

    /// A read whose parameters are too long for a URL.
    pub(super) fn read_form(target: String, form: String) -> Self {
        let headers = vec![(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"))];
        Self { method: Method::POST, target, headers, body: form.into(), safety: Safety::Read }
    }

    /// A write that may be repeated.
    pub(super) fn write_json(target: String, body: Bytes) -> Self {
        let headers = vec![(CONTENT_TYPE, HeaderValue::from_static("application/json"))];
        Self { method: Method::POST, target, headers, body, safety: Safety::IdempotentWrite }
    }

    /// The target, with the time that the gateway may wait for a leader. That is a little less than the client waits,
    /// so that the gateway's answer, which says what happened, arrives in time.
    fn target_within(&self, limit: Duration) -> String {
        let waiting = ["/v1/kv", "/v1/members", "/v1/batch", "/v1/backup", "/v1/admin"];
        if !waiting.iter().any(|waits| self.target.starts_with(waits)) {
            return self.target.clone();
        }
        let margin = (limit / 10).clamp(MARGIN_MIN, Duration::from_millis(500));
        let wait = limit - margin.min(limit / 2);
        let separator = if self.target.contains('?') { '&' } else { '?' };
        format!("{}{separator}timeout={}ms", self.target, wait.as_millis().max(1))
    }

    /// The failure of a request that was sent and not answered conclusively.
    fn unanswered(&self, url: String, reason: String) -> Failure {
        match self.safety {
            Safety::Read => Failure::Definite(ClientError::NoAnswer { url, reason }),
            Safety::Write => Failure::Final(ClientError::OutcomeUnknown { url, reason }),
            Safety::IdempotentWrite => Failure::Unknown(ClientError::OutcomeUnknown { url, reason }),
        }
    }
}

/// The answer to a call.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// In place of `body`, that of an [`EXCERPT`].
    pub(super) stream: Option<Incoming>,
    /// The URI that answered, after redirects.
    pub(super) uri: Uri,
    /// An earlier attempt may have happened.
    pub(super) follows_unknown: bool,
}

impl Reply {
    /// A header as text.
    pub(super) fn header(&self, name: impl AsHeaderName) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// The version in the ETag.
    pub(super) fn version(&self) -> Option<Version> {
        self.header(ETAG).and_then(version_of)
    }

    /// The version of the value in the body. After a write it may be the old value.
    pub(super) fn value_version(&self) -> Option<Version> {
        self.header("jumpgate-old-etag").and_then(version_of).or_else(|| self.version())
    }

    /// The problem document of a failure, if there is one.
    pub(super) fn problem(&self) -> Option<ProblemJson> {
        self.header(CONTENT_TYPE)?.starts_with("application/problem+json").then_some(())?;
        serde_json::from_slice(&self.body).ok()
    }

    /// Whether the key has no value.
    pub(super) fn is_missing(&self) -> bool {
        let has_kind = || self.problem().is_some_and(|problem| problem.kind == PROBLEM_NOT_FOUND);
        self.status == StatusCode::NOT_FOUND && has_kind()
    }

    /// The error for a status of refusal.
    pub(super) fn refusal(&self) -> ClientError {
        match self.problem() {
            Some(problem) => ClientError::Refused { url: self.url(), problem: Box::new(problem) },
            None => self.unexpected(&format!("HTTP status {} without a problem document", self.status)),
        }
    }

    /// The error for an invalid answer.
    pub(super) fn unexpected(&self, reason: &str) -> ClientError {
        ClientError::Unexpected { url: self.url(), reason: reason.to_owned() }
    }

    fn url(&self) -> String {
        root_of(&self.uri)
    }

    /// Returns the reply if it settles `call`, otherwise the failure of this attempt.
    fn classify(self, call: &Call) -> Result<Self, Failure> {
        let status = self.status;
        let temporary = matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS);
        if !temporary && !status.is_server_error() {
            return Ok(self);
        }
        let problem = self.problem();
        if problem.as_ref().is_some_and(|problem| problem.kind == PROBLEM_LOST) {
            return Ok(self);
        }
        let outcome = problem.as_ref().and_then(|problem| problem.outcome.as_deref());
        let gateway_gave_up = matches!(status, StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT);
        match (call.safety, outcome) {
            (Safety::Read, _) if temporary || gateway_gave_up => Err(Failure::Definite(self.refusal())),
            (Safety::Read, _) => Ok(self),
            (_, Some("definite")) if temporary => Err(Failure::Definite(self.refusal())),
            (_, Some("definite")) => Ok(self),
            // A proxy that limits the rate of requests has not passed this one on.
            (_, None) if status == StatusCode::TOO_MANY_REQUESTS => Err(Failure::Definite(self.refusal())),
            _ => {
                let reason = problem.map_or_else(|| format!("HTTP status {status}"), reason_of);
                Err(call.unanswered(self.url(), reason))
            }
        }
    }
}

fn version_of(tag: &str) -> Option<Version> {
    tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"').parse().ok().map(Version)
}

impl Inner {
    /// Sends `call` to `gateway`, follows redirects and classifies the answer. The answer must begin by `until`, and
    /// end by `complete_at`.
    ///
    /// The future is boxed, so that the HTTP code is compiled here once, and not again for every program with a client.
    pub(super) fn exchange<'a>(
        &'a self,
        gateway: &'a GatewayUrl,
        call: &'a Call,
        until: Instant,
        complete_at: Instant,
    ) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(self.exchange_with(gateway, call, until, complete_at))
    }

    async fn exchange_with(
        &self,
        gateway: &GatewayUrl,
        call: &Call,
        until: Instant,
        complete_at: Instant,
    ) -> Result<Reply, Failure> {
        let limit = until.saturating_duration_since(Instant::now());
        let mut uri = gateway.uri(&call.target_within(limit)).map_err(Failure::Final)?;
        for followed in 0..=REDIRECTS_MAX {
            let response = self.send(call, &uri, until).await.map_err(|failure| match failure {
                // A gateway answered and named this leader, which may have died just now.
                Failure::Definite(ClientError::Unreachable { urls, reason }) if followed > 0 => {
                    let reason = format!("{reason}; {gateway} says that it leads");
                    Failure::Definite(ClientError::NoAnswer { url: urls, reason })
                }
                failure => failure,
            })?;
            let redirects =
                matches!(response.status(), StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
            if !redirects {
                return receive(call, uri, response, complete_at).await?.classify(call);
            }
            let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
            uri = redirected(&uri, location)
                .map_err(|reason| Failure::Final(ClientError::Unexpected { url: root_of(&uri), reason }))?;
        }
        let reason = format!("more than {REDIRECTS_MAX} redirects: the leader is changing");
        Err(Failure::Definite(ClientError::NoAnswer { url: root_of(&uri), reason }))
    }

    fn request_for(&self, call: &Call, uri: &Uri) -> Request<Full<Bytes>> {
        let mut request = Request::new(Full::new(call.body.clone()));
        *request.method_mut() = call.method.clone();
        *request.uri_mut() = uri.clone();
        for (name, value) in &call.headers {
            request.headers_mut().insert(name, value.clone());
        }
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        request
    }

    async fn send(&self, call: &Call, uri: &Uri, until: Instant) -> Result<Response<Incoming>, Failure> {
        let started = Instant::now();
        let mut answer = timeout_at(until, self.http.request(self.request_for(call, uri))).await;
        for _ in 0..RECONNECTS_MAX {
            if !matches!(&answer, Ok(Err(error)) if is_unsent(error)) {
                break;
            }
            answer = timeout_at(until, self.http.request(self.request_for(call, uri))).await;
        }
        match answer {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                let reason = match refusal_of_certificate(&error) {
                    Some(reason) => reason,
                    None if error.is_connect() => root_cause(&error),
                    None if is_unsent(&error) => "it has closed the connection before the request".to_owned(),
                    None => return Err(call.unanswered(root_of(uri), root_cause(&error))),
                };
                Err(Failure::Definite(ClientError::Unreachable { urls: root_of(uri), reason }))
            }
            Err(_) => Err(call.unanswered(root_of(uri), silence(started))),
        }
    }
}

/// Whether the connection ended before it took the request. hyper calls such a request canceled.
fn is_unsent(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |cause| cause.source());
    causes.any(|cause| cause.downcast_ref().is_some_and(hyper::Error::is_canceled))
}

/// Reads the body of a response. The body must be complete at `complete_at`, and each part must come within half of the
/// time until then. So if the gateway freezes, there is still time to ask another one.
async fn receive(call: &Call, uri: Uri, response: Response<Incoming>, complete_at: Instant) -> Result<Reply, Failure> {
    let started = Instant::now();
    let pause_max = complete_at.saturating_duration_since(started) / 2;
    let (head, body) = response.into_parts();
    let reply = |body, stream, uri| Reply {
        status: head.status,
        headers: head.headers,
        body,
        stream,
        uri,
        follows_unknown: false,
    };
    if call.target == EXCERPT && head.status == StatusCode::OK {
        return Ok(reply(Bytes::new(), Some(body), uri));
    }
    let (mut body, mut parts) = (Limited::new(body, BODY_BYTES_MAX), BytesMut::new());
    loop {
        match timeout_at(complete_at.min(Instant::now() + pause_max), body.frame()).await {
            Ok(Some(Ok(frame))) => parts.extend_from_slice(frame.data_ref().map_or(&[], |data| data)),
            Ok(None) => return Ok(reply(parts.freeze(), None, uri)),
            Ok(Some(Err(error))) => return Err(call.unanswered(root_of(&uri), root_cause(error.as_ref()))),
            Err(_) => {
                let reason = format!("its answer wasn't complete after {:.1} s", started.elapsed().as_secs_f64());
                return Err(call.unanswered(root_of(&uri), reason));
            }
        }
    }
}

/// Why an outcome is unknown, without the words that the client's own error begins with.
fn reason_of(problem: ProblemJson) -> String {
    let said_anyway = api::Error::OutcomeUnknown(String::new()).to_string();
    problem.detail.strip_prefix(&said_anyway).map_or_else(|| problem.detail.clone(), str::to_owned)
}

fn silence(since: Instant) -> String {
    format!("silent for {:.1} s", since.elapsed().as_secs_f64())
}

/// `http://host:port` of a URI, for messages.
pub(super) fn root_of(uri: &Uri) -> String {
    match (uri.scheme_str(), uri.authority()) {
        (Some(scheme), Some(authority)) => format!("{scheme}://{authority}"),
        _ => uri.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use hyper::client::conn::http1::handshake;
    use hyper_util::rt::TokioIo;
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn a_request_is_unsent_only_if_its_connection_has_ended_before() {
        let request = || Request::new(Full::new(Bytes::new()));

        let (ours, _theirs) = tokio::io::duplex(1024);
        let (mut sender, connection) = handshake(TokioIo::new(ours)).await.expect("HTTP/1 needs no answer");
        drop(connection);
        assert!(is_unsent(&sender.send_request(request()).await.expect_err("there is no connection")));

        let (ours, mut theirs) = tokio::io::duplex(1024);
        let (mut sender, connection) = handshake(TokioIo::new(ours)).await.expect("HTTP/1 needs no answer");
        let closes_after_a_byte = async move { theirs.read_u8().await };
        let (answer, ..) = tokio::join!(sender.send_request(request()), connection, closes_after_a_byte);
        assert!(!is_unsent(&answer.expect_err("nobody answers")));
    }

    #[test]
    fn unknown_outcome_is_mentioned_once_in_the_error() {
        let detail = api::Error::OutcomeUnknown("n2 went down while it worked on it".to_owned()).to_string();
        let problem = ProblemJson {
            kind: String::new(),
            title: String::new(),
            status: 504,
            detail,
            outcome: Some("unknown".into()),
        };
        let error = ClientError::OutcomeUnknown { url: "http://n1".to_owned(), reason: reason_of(problem) };
        let words = "it is not known whether the write happened: n2 went down while it worked on it (http://n1)";
        assert_eq!(error.to_string(), words);
    }
}
