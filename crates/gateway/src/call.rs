//! A request without its body, what handlers read from it, and simple answers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use futures_util::Stream;
use jumpgate_types::api::{Error, Key, KeyError, Once, Operation};
use jumpgate_types::base::FollowerMode;
use warp::Filter;
use warp::http::header::{ALLOW, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH, UPGRADE};
use warp::http::uri::PathAndQuery;
use warp::http::{HeaderMap, Method, Request, StatusCode, Uri};
use warp::reply::Response;

use super::body::Body;
use super::problem::Problem;
use super::request_target::{Plus, Query, percent_decode};
use super::shared::{Arrival, Shared};
use super::token_guard::FEED_PATH;
use super::{GatewayOptions, compress};
use crate::access::{Grant, Role};

/// A request without its body.
pub(super) struct Call {
    pub(super) method: Method,
    uri: Uri,
    pub(super) headers: HeaderMap,
    pub(super) arrival: Arrival,
    grant: Grant,
}

pub(super) type Reply = Result<Response, Problem>;

impl Call {
    /// Takes the headers of `request`, and the `grant` of its client.
    pub(super) fn take<B>(request: &mut Request<B>, grant: Grant) -> Self {
        let headers = if request.headers().contains_key(UPGRADE) {
            // warp reads them, too.
            request.headers().clone()
        } else {
            std::mem::take(request.headers_mut())
        };
        Self { method: request.method().clone(), uri: request.uri().clone(), headers, arrival: Arrival::now(), grant }
    }

    pub(super) fn path(&self) -> &str {
        self.uri.path()
    }

    /// The path and the query exactly as they came.
    pub(super) fn target(&self) -> &str {
        self.uri.path_and_query().map_or("/", PathAndQuery::as_str)
    }

    pub(super) fn query(&self) -> Query<'_> {
        Query(self.uri.query().unwrap_or_default())
    }

    /// Refuses the request unless the client has the role `needed` for `key`.
    pub(super) fn may_key(&self, shared: &Shared, needed: Role, key: &[u8]) -> Result<(), Problem> {
        shared.options.guard.require(self.grant.may_key(needed, key))
    }

    /// Refuses the request unless the client has the role `needed` for every key with `prefix`.
    pub(super) fn may_below(&self, shared: &Shared, needed: Role, prefix: &[u8]) -> Result<(), Problem> {
        shared.options.guard.require(self.grant.may_below(needed, prefix))
    }

    /// Refuses the request if the client's token was removed meanwhile.
    pub(super) fn confirm(&self, shared: &Shared) -> Result<(), Problem> {
        shared.options.guard.confirm(&self.grant)
    }

    /// Refuses preconditions on what has no ETag, with the reason `why`.
    pub(super) fn refuse_conditions(&self, why: &'static str) -> Result<(), Problem> {
        let has_condition = [IF_MATCH, IF_NONE_MATCH].iter().any(|name| self.headers.contains_key(name));
        if has_condition { Err(Problem::bad_request(why)) } else { Ok(()) }
    }

    /// The client's permissions.
    pub(super) const fn grant(&self) -> &Grant {
        &self.grant
    }

    /// How long the client waits: `?timeout=`, or the default.
    pub(super) fn timeout(&self, options: &GatewayOptions) -> Result<Duration, Problem> {
        self.timeout_or(options.timeout_default, options)
    }

    /// The same with another default.
    pub(super) fn timeout_or(&self, default: Duration, options: &GatewayOptions) -> Result<Duration, Problem> {
        Ok(self.query().duration("timeout")?.unwrap_or(default).min(options.timeout_max))
    }

    /// Refuses the request with a redirect if this node is a follower in redirect mode.
    ///
    /// Without a known leader it refuses only writes and the feed: every node answers reads without a quorum.
    pub(super) fn redirect(&self, shared: &Shared) -> Result<(), Problem> {
        let leadership = shared.core.leadership();
        if leadership.followers != FollowerMode::Redirect || leadership.is_leader {
            return Ok(());
        }
        let Some(leader_url) = leadership.leader_url else {
            let is_read = matches!(self.method, Method::GET | Method::HEAD) && !self.path().starts_with(FEED_PATH);
            let no_leader = || Error::NoQuorum("this node sends clients to the leader and knows none".to_owned());
            return if is_read { Ok(()) } else { Err(no_leader().into()) };
        };
        Err(self.elsewhere(&leader_url))
    }

    /// Redirects to the leader if one is known.
    pub(super) fn send_to_leader(&self, shared: &Shared) -> Result<(), Problem> {
        let leader_url = shared.core.leadership().leader_url;
        leader_url.map_or(Ok(()), |leader_url| Err(self.elsewhere(&leader_url)))
    }

    fn elsewhere(&self, leader_url: &str) -> Problem {
        let location = format!("{}{}", leader_url.trim_end_matches('/'), self.target());
        HeaderValue::try_from(location).map_or_else(|_| Problem::internal(), Problem::elsewhere)
    }
}

/// The request, which `request_checks` has taken apart, and its body.
pub(super) fn call() -> impl Filter<
    Extract = (Arc<Call>, Body<impl Stream<Item = Result<impl Buf, warp::Error>> + Send + Unpin + 'static>),
    Error = warp::Rejection,
> + Clone {
    let split = |call: Arc<Call>, stream| {
        let body = Body::new(stream, &call.headers);
        (call, body)
    };
    warp::ext::get::<Arc<Call>>().and(warp::body::stream()).map(split).untuple_one()
}

/// The answer to OPTIONS.
pub(super) fn options(allowed: &'static str) -> Response {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

pub(super) fn json(value: &impl serde::Serialize) -> Reply {
    let body = serde_json::to_vec(value).map_err(|error| {
        tracing::error!(%error, "an answer can't be written as JSON");
        Problem::internal()
    })?;
    Ok(compress::answer("application/json", body))
}

/// A write with this key happens once, however often it is sent.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The longest time to live, 100 years. The sum with any clock can't overflow.
pub(super) const TTL_MS_MAX: u64 = 100 * 366 * 24 * 60 * 60 * 1000;

/// The key in a path: everything after `/v1/kv/`, decoded once.
pub(super) fn key_of(path: &str, key_bytes_max: usize) -> Result<Key, Problem> {
    key_below("/v1/kv/", path, key_bytes_max)
}

/// The key in a path below `root`.
pub(super) fn key_below(root: &str, path: &str, key_bytes_max: usize) -> Result<Key, Problem> {
    let raw = path.strip_prefix(root).ok_or_else(Problem::no_such_path)?;
    let decoded = percent_decode(raw, Plus::Itself).map_err(|at| {
        Problem::bad_key(format!("the % at {at} of the key is not followed by two hexadecimal digits"))
    })?;
    if decoded.len() > key_bytes_max {
        return Err(KeyError::TooLong { bytes: decoded.len(), bytes_max: key_bytes_max }.into());
    }
    Ok(Key::new(&decoded)?)
}

pub(super) fn ttl_too_long() -> Problem {
    Problem::bad_request("ttl is longer than 100 years; leave it out to keep a value for ever")
}

/// The idempotency key of a request.
pub(super) fn once_of(headers: &HeaderMap, operation: &Operation) -> Result<Option<Once>, Problem> {
    let mut lines = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(line) = lines.next() else { return Ok(None) };
    let once = line.to_str().ok().filter(|_| lines.next().is_none()).and_then(|text| Once::new(text, operation));
    once.map(Some).ok_or_else(|| Problem::bad_idempotency_key("Idempotency-Key"))
}
