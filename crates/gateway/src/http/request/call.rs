//! A request without its body, and what handlers read from it.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Buf;
use futures_util::Stream;
use hyper::upgrade::OnUpgrade;
use jumpgate_types::api::{Error, Idempotency, Key, KeyError, Operation, Scope};
use jumpgate_types::base::FollowerMode;
use warp::Filter;
use warp::http::header::{self, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH, UPGRADE};
use warp::http::uri::PathAndQuery;
use warp::http::{HeaderMap, Method, Request, Uri};

use super::body::Body;
use super::target::{Plus, Query, percent_decode};
use crate::GatewayOptions;
use crate::access::{Grant, Reach, Role};
use crate::http::paths::{FEED, is_posted_listing, route_of};
use crate::http::problem::Problem;
use crate::pool::Charge;
use crate::shared::{Arrival, Shared};

/// A request without its body.
pub(crate) struct Call {
    pub(crate) method: Method,
    uri: Uri,
    pub(crate) headers: HeaderMap,
    has_unusual_headers: bool,
    pub(crate) arrival: Arrival,
    grant: Grant,
    /// Yields the connection after the answer, if the client asks to switch protocols.
    pub(crate) upgrade: Option<OnUpgrade>,
    /// The memory of long headers.
    _charge: Option<Charge>,
}

impl Call {
    /// Takes the headers of `request`, and the `grant` of its client.
    pub(crate) fn take<B>(request: &mut Request<B>, grant: Grant, charge: Option<Charge>) -> Self {
        let mut upgrade = None;
        let has_unusual_headers = !request.headers().keys().all(is_usual);
        let headers = if has_unusual_headers && request.headers().contains_key(UPGRADE) {
            upgrade = request.extensions_mut().remove();
            // Copy the headers, because warp needs them for the WebSocket handshake.
            request.headers().clone()
        } else {
            std::mem::take(request.headers_mut())
        };
        Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            headers,
            has_unusual_headers,
            arrival: Arrival::now(),
            grant,
            upgrade,
            _charge: charge,
        }
    }

    /// The headers, for looking up one that isn't [usual](is_usual). Most requests have none of those, and a search in
    /// an empty map hashes no name.
    pub(crate) fn unusual_headers(&self) -> &HeaderMap {
        static NONE: LazyLock<HeaderMap> = LazyLock::new(HeaderMap::new);
        if self.has_unusual_headers { &self.headers } else { &NONE }
    }

    pub(crate) fn path(&self) -> &str {
        self.uri.path()
    }

    /// The keys that the request is about.
    pub(crate) fn scope(&self) -> Scope {
        Scope::split(self.path()).map_or(Scope::Text, |(scope, _)| scope)
    }

    /// The path and the query exactly as they came.
    pub(crate) fn target(&self) -> &str {
        self.uri.path_and_query().map_or("/", PathAndQuery::as_str)
    }

    pub(crate) fn query(&self) -> Query<'_> {
        Query(self.uri.query().unwrap_or_default())
    }

    /// Whether the request may write, and has `?sync=always`. The handlers of writes refuse other values.
    #[inline]
    pub(crate) fn asks_for_sync(&self) -> bool {
        self.uri.query().is_some_and(|query| !self.method.is_safe() && Query(query).has("sync", "always"))
    }

    /// Refuses the request unless the client has the role `needed` for the key with this name in the request's key space.
    pub(crate) fn may_key(&self, shared: &Shared, needed: Role, key: &[u8]) -> Result<(), Problem> {
        self.may_use_space(shared)?;
        shared.options.guard.require(self.grant.may_key(needed, key)).map_err(Problem::forbidden)
    }

    /// Refuses the request unless the client has the role `needed` for every key with `prefix`.
    pub(crate) fn may_below(&self, shared: &Shared, needed: Role, prefix: &[u8]) -> Result<(), Problem> {
        self.may_use_space(shared)?;
        shared.options.guard.require(self.grant.may_below(needed, prefix)).map_err(Problem::forbidden)
    }

    /// Routes without a database, such as those of files and backups, count as the main key space.
    pub(crate) fn may_use_space(&self, shared: &Shared) -> Result<(), Problem> {
        if self.grant.reach() == Reach::EVERYTHING {
            return Ok(());
        }
        shared.options.guard.require_space(&self.grant, self.scope().space()).map_err(Problem::forbidden)
    }

    /// Refuses the request if the client's token was removed meanwhile.
    pub(crate) fn confirm(&self, shared: &Shared) -> Result<(), Problem> {
        shared.options.guard.confirm(&self.grant).map_err(Problem::refused)
    }

    /// Refuses `If-Match` and `If-None-Match` on a resource that has no ETag, with the reason `why`.
    pub(crate) fn refuse_conditions(&self, why: &'static str) -> Result<(), Problem> {
        let has_condition = [IF_MATCH, IF_NONE_MATCH].iter().any(|name| self.headers.contains_key(name));
        if has_condition { Err(Problem::bad_request(why)) } else { Ok(()) }
    }

    /// Refuses `Idempotency-Key` on a write that isn't remembered, with the reason `why`.
    pub(crate) fn refuse_idempotency_key(&self, why: &'static str) -> Result<(), Problem> {
        if self.headers.contains_key(IDEMPOTENCY_KEY) { Err(Problem::bad_request(why)) } else { Ok(()) }
    }

    /// Refuses a write with parameters that it wouldn't obey. See [`Query::only_of_write`].
    #[inline]
    pub(crate) fn refuse_unknown_parameters(&self, own: &[&str]) -> Result<(), Problem> {
        self.uri.query().map_or(Ok(()), |query| Query(query).only_of_write(own))
    }

    /// The same for a write that has neither conditions nor an idempotency key.
    pub(crate) fn refuse_all_but_parameters(&self, own: &[&str]) -> Result<(), Problem> {
        self.refuse_unknown_parameters(own)?;
        self.refuse_conditions("this request takes no If-Match or If-None-Match")?;
        self.refuse_idempotency_key("this request takes no Idempotency-Key")
    }

    pub(crate) const fn grant(&self) -> &Grant {
        &self.grant
    }

    /// How long the client waits: `?timeout=`, or the default.
    pub(crate) fn timeout(&self, options: &GatewayOptions) -> Result<Duration, Problem> {
        self.timeout_or(options.timeout_default, options)
    }

    /// Like [`Self::timeout`], with another default.
    pub(crate) fn timeout_or(&self, default: Duration, options: &GatewayOptions) -> Result<Duration, Problem> {
        Ok(self.query().duration("timeout")?.unwrap_or(default).min(options.timeout_max))
    }

    /// Refuses the request with a redirect if this node is a follower in redirect mode.
    ///
    /// Without a known leader only writes and the feed are refused, because every node answers reads without a quorum.
    pub(crate) fn redirect(&self, shared: &Shared) -> Result<(), Problem> {
        let leadership = shared.core.leadership();
        if leadership.followers != FollowerMode::Redirect || leadership.is_leader || shared.process.never_redirects {
            return Ok(());
        }
        // After a redirect, a browser drops the page's token and hides its origin, so the leader would refuse it.
        if self
            .headers
            .get(header::ORIGIN)
            .is_some_and(|origin| shared.options.origins.iter().any(|named| named == origin))
        {
            return Ok(());
        }
        let Some(leader_url) = leadership.leader_url else {
            let is_read = (matches!(self.method, Method::GET | Method::HEAD)
                && !route_of(self.path()).starts_with(FEED))
                || is_posted_listing(self.path());
            let no_leader = || Error::NoQuorum("this node sends clients to the leader and knows none".to_owned());
            return if is_read { Ok(()) } else { Err(no_leader().into()) };
        };
        Err(self.elsewhere(&leader_url))
    }

    /// Redirects to the leader if one is known.
    pub(crate) fn send_to_leader(&self, shared: &Shared) -> Result<(), Problem> {
        let leader_url = shared.core.leadership().leader_url;
        leader_url.map_or(Ok(()), |leader_url| Err(self.elsewhere(&leader_url)))
    }

    fn elsewhere(&self, leader_url: &str) -> Problem {
        let location = format!("{}{}", leader_url.trim_end_matches('/'), self.target());
        HeaderValue::try_from(location).map_or_else(|_| Problem::internal(), Problem::elsewhere)
    }
}

/// The request, which `transport::dispatch` has taken apart, and its body.
pub(crate) fn call() -> impl Filter<
    Extract = (Arc<Call>, Body<impl Stream<Item = Result<impl Buf, warp::Error>> + Send + Unpin + 'static>),
    Error = warp::Rejection,
> + Clone {
    let split = |call: Arc<Call>, stream| {
        let body = Body::new(stream, &call.headers);
        (call, body)
    };
    warp::ext::get::<Arc<Call>>().and(warp::body::stream()).map(split).untuple_one()
}

/// A write with this key happens once, however often it is sent.
pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Whether clients send this header with an ordinary read or write.
fn is_usual(name: &HeaderName) -> bool {
    static USUAL: [HeaderName; 9] = [
        header::HOST,
        header::CONTENT_LENGTH,
        header::ACCEPT,
        header::USER_AGENT,
        header::CONTENT_TYPE,
        header::ACCEPT_ENCODING,
        header::AUTHORIZATION,
        header::CONNECTION,
        IDEMPOTENCY_KEY,
    ];
    USUAL.contains(name)
}

/// The key in a path: everything after `/kv/`, decoded once.
pub(crate) fn key_of(path: &str, key_bytes_max: usize) -> Result<Key, Problem> {
    key_below("/kv/", path, key_bytes_max)
}

/// The key in a path, after the root of its scope and `route`.
#[inline]
pub(crate) fn key_below(route: &str, path: &str, key_bytes_max: usize) -> Result<Key, Problem> {
    let (scope, rest) = Scope::split(path).ok_or_else(Problem::no_such_path)?;
    let raw = rest.strip_prefix(route).ok_or_else(Problem::no_such_path)?;
    let decoded = percent_decode(raw, Plus::Itself).map_err(|at| {
        Problem::bad_key(format!("the % at {at} of the key is not followed by two hexadecimal digits"))
    })?;
    key_named(scope, &decoded, key_bytes_max)
}

/// The key with this name. The setting `key_bytes_max` applies only to the main key space.
#[inline]
pub(crate) fn key_named(scope: Scope, name: &[u8], key_bytes_max: usize) -> Result<Key, Problem> {
    if name.len() > key_bytes_max && !matches!(scope, Scope::Database(_)) {
        return Err(KeyError::TooLong { bytes: name.len(), bytes_max: key_bytes_max }.into());
    }
    Ok(scope.key(name)?)
}

pub(crate) fn ttl_too_long() -> Problem {
    Problem::bad_request("ttl is longer than 292 million years; leave it out to keep a value for ever")
}

/// The idempotency key of a request.
pub(crate) fn idempotency_key_of(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let mut lines = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(line) = lines.next() else { return Ok(None) };
    let key = line.to_str().ok().filter(|key| !key.is_empty() && lines.next().is_none());
    key.map(Some).ok_or_else(|| Problem::bad_idempotency_key("Idempotency-Key"))
}

/// That key, bound to the request's `operation`.
pub(crate) fn idempotency_of(headers: &HeaderMap, operation: &Operation) -> Result<Option<Idempotency>, Problem> {
    let Some(key) = idempotency_key_of(headers)? else { return Ok(None) };
    Idempotency::new(key, operation).map(Some).ok_or_else(|| Problem::bad_idempotency_key("Idempotency-Key"))
}
