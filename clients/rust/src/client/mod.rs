//! The Rust client, which the command line uses too.
//!
//! A [`Client`] gets the URLs of some gateways. It asks the one that answered last, then the others. Any gateway serves
//! any request: a node that is not the leader relays it, or redirects to the leader (307), which the client follows.
//!
//! The client retries until the call's deadline ([`Client::with_timeout`]):
//!
//! | result of the attempt | read | write |
//! |---|---|---|
//! | the connection was refused, so nothing was sent | again | again |
//! | 503 or 429 with the outcome `definite` | again | again |
//! | the connection broke, no answer in time, 502, 504, or another outcome | again | again |
//! | anything else | fails | fails |
//!
//! An answer that was read without a quorum counts only if no other gateway has a better one.
//!
//! Each write has an idempotency key, a random one by default, so the cluster does it once however often it is sent. A
//! write is repeated for 25 s at most, even if the deadline is later, because a busy partition may forget the key after
//! 30 s. A failed write says whether it happened ([`ClientError::outcome`]). After an attempt that may have happened,
//! no later refusal proves that the write did not happen.
//!
//! A key knows its key space, so [`Client::get`] and the other calls on one key reach databases and keys of any bytes. Calls
//! on many keys have a form that takes a [`Scope`]: [`Client::pages_in`], [`Client::watch_in`], [`Client::batch_in`] and
//! [`Client::delete_prefix_in`]. All this needs a cluster of level 3.
//!
//! ```no_run
//! # use jumpgate_client::api::{Consistency, Database, Scope};
//! # async fn example(client: jumpgate_client::client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let cache = Scope::Database(Database::new(1).ok_or("no such database")?);
//! let value = client.get(&cache.key(b"\xac\xed user")?, Consistency::Linearizable).await?;
//! let mut pages = client.pages_in(cache, b"", 1000, false);
//! while let Some(items) = pages.next_keyed().await? {
//!     items.iter().for_each(|item| println!("{}", item.name().escape_ascii()));
//! }
//! # Ok(()) }
//! ```
//!
//! | file | what it holds |
//! |---|---|
//! | `address` | URLs of gateways, and paths of keys |
//! | `rounds` | the next gateway, pauses, deadlines |
//! | `exchange` | one request and its answer over HTTP |
//! | `batch` | [`Client::batch`]: many operations in one request |
//! | `change` | [`Client::change`]: a change in one step; [`Client::delete_prefix`] |
//! | `members` | [`Client::members`]: the members of a collection; [`Client::restore`] |
//! | `long_keys` | keys that don't fit into a URL |
//! | `strings`, `functions` | strings beyond HTTP's limit for values; libraries of Redis functions |
//! | `backup`, `import` | the requests of `jumpgate backup` and `jumpgate import` |
//! | `memory_limits`, `write_limits` | a node's limits, from `/v1/limits` |
//! | `key_usage` | the largest and the busiest keys |
//! | `feed` | [`Feed`]: changes as they happen, over WebSocket |
//! | `admin` | [`Client::admin`]: operations |
//! | `tls` | connections, with TLS or without |
//! | `certificate` | [`ClientCertificate`] |
//! | `error` | [`ClientError`] |
//!
//! A client may have a token, and the certificate of the gateways' authority ([`Credentials`]). It follows no redirect
//! from `https://` to `http://`, because its token would go out unencrypted. For gateways that ask for a certificate,
//! use [`Client::with_certificate`].

mod address;
mod admin;
mod backup;
mod batch;
mod certificate;
mod change;
mod error;
mod exchange;
mod feed;
mod functions;
mod import;
mod key_usage;
mod long_keys;
mod members;
mod memory_limits;
mod rounds;
mod strings;
mod tls;
mod write_limits;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use address::{GatewayUrl, encode_query, key_path};
#[doc(hidden)]
pub use backup::ExcerptMessages;
pub use batch::BatchOptions;
use bytes::Bytes;
pub use certificate::{BadCertificate, ClientCertificate};
pub use change::{ChangeOptions, Changed};
pub use error::ClientError;
use exchange::{Call, Reply, Safety};
pub use feed::Feed;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use hyper::{Method, StatusCode};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use jumpgate_types::api::json::{ItemJson, Listed, PageJson};
use jumpgate_types::api::{
    ClusterStatus, Consistency, ContentType, Key, Location, Match, Precondition, PutMode, Scope, Value,
};
use jumpgate_types::base::{Blob, Version};
pub use members::{HeldJobs, ListEnd, MemberPages};
use rounds::{Failure, Rounds};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tls::{Connector, Trust};
pub use write_limits::WriteLimits;

/// The default time for a call, including retries: longer than a gateway waits for a leader (5 s).
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// After this time without a connection, the next gateway is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an unused connection is kept. Servers keep theirs for longer, so a write rarely meets a connection that is
/// just being closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer parameters of a listing are sent as a body. Proxies often refuse URLs of 8 KiB.
const QUERY_BYTES_MAX: usize = 4 << 10;

/// A client of one cluster. Clones share its connections.
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<Inner>,
    timeout: Duration,
}

#[derive(Debug)]
struct Inner {
    http: legacy::Client<Connector, Full<Bytes>>,
    trust: Trust,
    /// The token of each request.
    authorization: Option<HeaderValue>,
    /// Never empty.
    gateways: Vec<GatewayUrl>,
    /// The index of the gateway that answered last.
    preferred: AtomicUsize,
}

impl Inner {
    fn prefer(&self, index: usize) {
        self.preferred.store(index, Ordering::Relaxed);
    }
}

/// The client's token, and the authorities that it trusts. `Debug` doesn't print the token.
#[derive(Clone, Default)]
pub struct Credentials {
    /// The token for each request, if the gateways require one.
    pub token: Option<String>,
    /// The certificates of the gateways' authorities, in PEM; required for `https://`.
    pub authority: Option<Vec<u8>>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Credentials(token: {}, authority: {})", self.token.is_some(), self.authority.is_some())
    }
}

/// Options for storing a value.
#[derive(Clone, Debug, Default)]
pub struct PutOptions {
    /// The content type for readers, and the headers that are stored with it.
    pub content_type: Option<ContentType>,
    /// The time to live; without it the value stays.
    pub ttl: Option<Duration>,
    /// Whether the key may exist already.
    pub mode: PutMode,
    /// Conditions on the value that is replaced.
    pub precondition: Precondition,
    /// How long the call may take; by default the client's own timeout.
    pub timeout: Option<Duration>,
    /// The key under which the cluster does this write only once: 1 to 255 visible ASCII characters. A random one by
    /// default, which covers the attempts of this call. With your own key, you can repeat the call itself.
    pub idempotency_key: Option<String>,
}

/// The result of storing a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The version of the stored value.
    pub version: Version,
    /// Whether there was no value before.
    pub created: bool,
    /// The number of nodes that have it; 0 if the gateway didn't say.
    pub copies: u8,
}

impl Client {
    /// A client for the gateways at `urls` (`http://host:port`), which are tried in that order.
    ///
    /// # Errors
    /// If there is no URL, or one is invalid.
    pub fn new(urls: Vec<String>) -> Result<Self, ClientError> {
        Self::with_credentials(urls, &Credentials::default())
    }

    /// Like [`Client::new`], with a token, or for gateways with TLS (`https://host:port`).
    ///
    /// # Errors
    /// As for [`Client::new`]. Also if a gateway uses TLS and no valid authority is given, or if the token can't be
    /// sent.
    pub fn with_credentials(urls: Vec<String>, credentials: &Credentials) -> Result<Self, ClientError> {
        Self::with_trust(urls, credentials, Trust::of(credentials.authority.as_deref(), None)?)
    }

    /// Like [`Client::with_credentials`], and shows `certificate` to gateways that ask for one.
    ///
    /// # Errors
    /// As for [`Client::with_credentials`].
    pub fn with_certificate(
        urls: Vec<String>,
        credentials: &Credentials,
        certificate: &ClientCertificate,
    ) -> Result<Self, ClientError> {
        Self::with_trust(urls, credentials, Trust::of(credentials.authority.as_deref(), Some(certificate))?)
    }

    fn with_trust(urls: Vec<String>, credentials: &Credentials, trust: Trust) -> Result<Self, ClientError> {
        let gateways = urls.iter().map(|url| GatewayUrl::parse(url)).collect::<Result<Vec<_>, _>>()?;
        if gateways.is_empty() {
            return Err(ClientError::BadUrl { url: String::new(), reason: "no gateway is given".to_owned() });
        }
        if let Some(gateway) = gateways.iter().find(|gateway| gateway.is_secure() && !trust.is_some()) {
            let reason =
                "https:// needs the certificate of the authority that made the gateway's (--cacert)".to_owned();
            return Err(ClientError::BadUrl { url: gateway.to_string(), reason });
        }
        let authorization = credentials.token.as_deref().map(authorization).transpose()?;
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let http = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build(Connector::new(connector, trust.clone(), CONNECT_TIMEOUT));
        let inner = Inner { http, trust, authorization, gateways, preferred: AtomicUsize::new(0) };
        Ok(Self { inner: Arc::new(inner), timeout: TIMEOUT })
    }

    /// The same client with another time limit for each call, including retries. The default is [`TIMEOUT`].
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// The value of `key`, if there is one.
    ///
    /// # Errors
    /// If no gateway answered in time, or one refused. A collection has [the wrong type](ClientError::is_wrong_type).
    pub async fn get(&self, key: &Key, consistency: Consistency) -> Result<Option<Value>, ClientError> {
        let Ok(mut target) = key_path(key) else { return Box::pin(self.get_long(key)).await };
        if consistency == Consistency::Stale {
            target.push_str("?consistency=stale");
        }
        let reply = self.call(&Call::read(target), self.timeout).await?;
        match reply.status {
            StatusCode::OK => value_of(reply).map(Some),
            _ if reply.is_missing() => Ok(None),
            _ => Err(reply.refusal()),
        }
    }

    /// Stores `value` under `key`.
    ///
    /// # Errors
    /// If it was refused, did not happen in time, or may have happened.
    pub async fn put(&self, key: &Key, value: Bytes, options: &PutOptions) -> Result<Written, ClientError> {
        let Ok(mut target) = key_path(key) else { return Box::pin(self.put_long(key, &value, options)).await };
        if let Some(ttl) = options.ttl {
            // A shorter time to live counts as one millisecond, because zero is refused.
            target.push_str(&format!("?ttl={}ms", ttl.as_millis().max(1)));
        }
        let method = if options.mode == PutMode::Create { Method::POST } else { Method::PUT };
        let mut headers = precondition_headers(&options.precondition);
        headers.extend(options.content_type.iter().flat_map(content_headers));
        headers.push(idempotency_header(options.idempotency_key.as_deref())?);
        let call = Call { method, target, headers, body: value, safety: Safety::IdempotentWrite };
        let reply = self.call(&call, options.timeout.unwrap_or(self.timeout)).await?;
        match reply.status {
            StatusCode::CREATED | StatusCode::NO_CONTENT | StatusCode::OK => {
                let version = reply.version().ok_or_else(|| reply.unexpected("a stored value without an ETag"))?;
                Ok(Written { version, created: reply.status == StatusCode::CREATED, copies: copies_of(&reply) })
            }
            _ => Err(reply.refusal()),
        }
    }

    /// Deletes the value of `key`, if `precondition` holds.
    ///
    /// # Errors
    /// [`ClientError::NotFound`] if there is none; otherwise as for [`Client::put`].
    pub async fn delete(&self, key: &Key, precondition: &Precondition) -> Result<(), ClientError> {
        let Ok(target) = key_path(key) else { return Box::pin(self.delete_long(key, precondition)).await };
        let mut headers = precondition_headers(precondition);
        headers.push(idempotency_header(None)?);
        let safety = Safety::IdempotentWrite;
        let call = Call { method: Method::DELETE, target, headers, body: Bytes::new(), safety };
        let reply = self.call(&call, self.timeout).await?;
        match reply.status {
            StatusCode::NO_CONTENT | StatusCode::OK => Ok(()),
            _ if reply.is_missing() => Err(ClientError::NotFound { key: key.to_string() }),
            _ => Err(reply.refusal()),
        }
    }

    /// One page of the keys that begin with `prefix`, with at most `limit` keys. It starts at `cursor`, which the page
    /// before returned. `values` adds their values. A page may have fewer keys and not be the last: only the last one
    /// has no cursor. [`Client::pages`] returns them all.
    ///
    /// # Errors
    /// If no gateway answered in time, or one refused.
    pub async fn list(
        &self,
        prefix: &str,
        cursor: Option<&str>,
        limit: u32,
        values: bool,
    ) -> Result<PageJson, ClientError> {
        self.read_json(&list_call(Scope::Text, prefix.as_bytes(), cursor, limit, values)).await.map(|(page, _)| page)
    }

    /// All keys that begin with `prefix`, in pages of at most `limit` keys.
    #[must_use]
    pub fn pages(&self, prefix: &str, limit: u32, values: bool) -> Pages {
        self.pages_in(Scope::Text, prefix.as_bytes(), limit, values)
    }

    /// Like [`Client::pages`], for the keys of `scope`. [`Pages::next_keyed`] has the names of binary keys.
    #[must_use]
    pub fn pages_in(&self, scope: Scope, prefix: &[u8], limit: u32, values: bool) -> Pages {
        Pages {
            client: self.clone(),
            scope,
            prefix: prefix.to_owned(),
            limit,
            values,
            cursor: None,
            ended: false,
            degraded: false,
        }
    }

    /// The cluster, as the answering node knows it.
    ///
    /// # Errors
    /// If no gateway answered in time, or one refused.
    pub async fn status(&self) -> Result<ClusterStatus, ClientError> {
        self.read_json(&Call::read("/v1/cluster".to_owned())).await.map(|(status, _)| status)
    }

    /// The nodes that store `key`, whether or not it has a value.
    ///
    /// # Errors
    /// If no gateway answered in time.
    pub async fn locate(&self, key: &Key) -> Result<Location, ClientError> {
        self.read_json(&Call::read(address::locate_path(key)?)).await.map(|(location, _)| location)
    }

    /// Checks whether the node of the first gateway is ready to serve. Asks it once, and no other gateway.
    ///
    /// # Errors
    /// If it can't be reached, doesn't answer, or isn't ready; the error says why.
    pub async fn ready(&self) -> Result<(), ClientError> {
        let gateway = &self.inner.gateways[0];
        let deadline = tokio::time::Instant::now() + self.timeout;
        match self.inner.exchange(gateway, &Call::read("/readyz".to_owned()), deadline, deadline).await {
            Ok(reply) if reply.status == StatusCode::OK => Ok(()),
            Ok(reply) => Err(reply.refusal()),
            Err(Failure::Definite(error) | Failure::Unknown(error) | Failure::Final(error)) => Err(error),
        }
    }

    /// The root URL of the gateway that answered last; before any answer, that of the first one.
    #[must_use]
    pub fn last_url(&self) -> String {
        self.last_gateway().to_string()
    }

    /// A client for only the gateway that answered last, for requests about that node.
    #[must_use]
    pub fn of_last(&self) -> Self {
        self.of_only(self.last_gateway().clone())
    }

    /// A client with the same credentials for only the gateway at `url`. `None` if that is no URL of a gateway, or if it
    /// would lead from `https://` to `http://`, where the token would go out unencrypted.
    #[must_use]
    pub fn of_gateway(&self, url: &str) -> Option<Self> {
        let gateway = GatewayUrl::parse(url).ok()?;
        let is_safe = if gateway.is_secure() { self.inner.trust.is_some() } else { !self.last_gateway().is_secure() };
        is_safe.then(|| self.of_only(gateway))
    }

    fn last_gateway(&self) -> &GatewayUrl {
        &self.inner.gateways[self.inner.preferred.load(Ordering::Relaxed)]
    }

    fn of_only(&self, gateway: GatewayUrl) -> Self {
        let inner = Inner {
            http: self.inner.http.clone(),
            trust: self.inner.trust.clone(),
            authorization: self.inner.authorization.clone(),
            gateways: vec![gateway],
            preferred: AtomicUsize::new(0),
        };
        Self { inner: Arc::new(inner), timeout: self.timeout }
    }

    /// The changes of keys that begin with `prefix`. They start now, or after the cursor `since` of an earlier event.
    /// With [`Feed::FROM_SNAPSHOT`] as `since`, the present keys come first. `values` adds the new values.
    ///
    /// # Errors
    /// If no gateway opened its feed in time, or `since` is not a cursor.
    pub async fn watch(&self, prefix: &str, values: bool, since: Option<&str>) -> Result<Feed, ClientError> {
        self.watch_at(Scope::Text, prefix.as_bytes(), "", values, since).await
    }

    /// Like [`Client::watch`], for the keys of `scope`, and with a `change` for each write to a collection.
    /// [`Feed::next_keyed`] has the names of binary keys and the types of collections.
    ///
    /// # Errors
    /// As for [`Client::watch`].
    pub async fn watch_in(
        &self,
        scope: Scope,
        prefix: &[u8],
        values: bool,
        since: Option<&str>,
    ) -> Result<Feed, ClientError> {
        self.watch_at(scope, prefix, "&collections=true", values, since).await
    }

    async fn watch_at(
        &self,
        scope: Scope,
        prefix: &[u8],
        more_query: &str,
        values: bool,
        since: Option<&str>,
    ) -> Result<Feed, ClientError> {
        let mut target = format!("{}/feed?prefix={}{more_query}", scope.root(), encode_query(prefix));
        // Apart from the cursor, only a prefix that is too long makes this a bad request.
        let may_be_too_new = since == Some(Feed::FROM_SNAPSHOT) && prefix.len() <= scope.name_bytes_max();
        if values {
            target.push_str("&values=true");
        }
        if let Some(since) = since {
            target.push_str(&format!("&since={}", encode_query(since)));
        }
        let mut rounds = Rounds::new(&self.inner, self.timeout);
        loop {
            let gateway = rounds.next().await?;
            match self.inner.open_feed(gateway, &target, rounds.attempt_ends(Safety::Read, 0)).await {
                Ok((feed, uri)) => {
                    self.inner.remember(gateway, &uri);
                    return Ok(feed);
                }
                Err(failure) if may_be_too_new => match feed::lacks_snapshots(&failure) {
                    Some(error) if rounds.is_round_over() => return Err(error),
                    // During an upgrade, the next gateway may be newer.
                    Some(error) => rounds.failed(Failure::Definite(error))?,
                    None => rounds.failed(failure)?,
                },
                Err(failure) => rounds.failed(failure)?,
            }
        }
    }

    /// Sends a call to one gateway after the other until one answers it.
    async fn call(&self, call: &Call, timeout: Duration) -> Result<Reply, ClientError> {
        let mut rounds = Rounds::new(&self.inner, timeout);
        let mut degraded = None;
        loop {
            let next = if degraded.is_some() && rounds.is_round_over() { None } else { Some(rounds.next().await) };
            let gateway = match (next, degraded.take()) {
                (None | Some(Err(_)), Some(reply)) => return Ok(reply),
                (Some(next), kept) => {
                    degraded = kept;
                    next?
                }
                (None, None) => continue,
            };
            let until = rounds.attempt_ends(call.safety, call.body.len());
            match self.inner.exchange(gateway, call, until, rounds.answer_ends()).await {
                // This node may just be cut off. Try the others, and keep this answer as a fallback.
                Ok(reply) if reply.header("jumpgate-degraded") == Some("true") && !rounds.is_round_over() => {
                    degraded = Some(reply);
                }
                Ok(reply) => {
                    self.inner.remember(gateway, &reply.uri);
                    let is_refused = !reply.status.is_success();
                    let follows_unknown = rounds.has_unknown();
                    return rounds.record_answer(is_refused).map(|()| Reply { follows_unknown, ..reply });
                }
                Err(failure) => rounds.failed(failure)?,
            }
        }
    }

    /// The JSON that answers `call`, and whether it came from surviving copies without a quorum.
    async fn read_json<T: DeserializeOwned>(&self, call: &Call) -> Result<(T, bool), ClientError> {
        let reply = self.call(call, self.timeout).await?;
        if reply.status != StatusCode::OK {
            return Err(reply.refusal());
        }
        let json = serde_json::from_slice(&reply.body);
        let json = json.map_err(|error| reply.unexpected(&format!("the JSON is not as agreed: {error}")))?;
        Ok((json, reply.header("jumpgate-degraded") == Some("true")))
    }
}

fn list_call(scope: Scope, prefix: &[u8], cursor: Option<&str>, limit: u32, values: bool) -> Call {
    let mut query = format!("prefix={}&limit={limit}", encode_query(prefix));
    query.extend(cursor.map(|cursor| format!("&cursor={}", encode_query(cursor))));
    query.push_str(if values { "&values=true" } else { "" });
    if scope == Scope::Text || query.len() <= QUERY_BYTES_MAX {
        return Call::read(format!("{}/kv?{query}", scope.root()));
    }
    Call::read_form(format!("{}/list", scope.root()), query)
}

/// A [`PageJson`] whose keys may be binary.
#[derive(Deserialize)]
struct KeyedPage {
    items: Vec<Listed>,
    cursor: Option<String>,
}

impl Inner {
    /// Remembers the gateway that answered, so that it is asked first next time: `gateway`, or the one it redirected
    /// to.
    fn remember(&self, gateway: &GatewayUrl, answered_at: &hyper::Uri) {
        let position = |wanted: &dyn Fn(&GatewayUrl) -> bool| self.gateways.iter().position(wanted);
        let index = position(&|known| known.serves(answered_at)).or_else(|| position(&|known| known == gateway));
        self.prefer(index.unwrap_or(0));
    }
}

/// The pages of a listing, one after the other.
#[derive(Debug)]
pub struct Pages {
    client: Client,
    scope: Scope,
    prefix: Vec<u8>,
    limit: u32,
    values: bool,
    cursor: Option<String>,
    ended: bool,
    degraded: bool,
}

impl Pages {
    /// Whether a page came from surviving copies without a quorum. Newer values may be missing then.
    #[must_use]
    pub const fn is_degraded(&self) -> bool {
        self.degraded
    }

    /// Whether another page follows.
    #[must_use]
    pub const fn has_more(&self) -> bool {
        !self.ended
    }

    /// The keys of the next page; `None` after the last.
    ///
    /// # Errors
    /// As for [`Client::list`]. Also if the gateway returns the same cursor twice, which would never end.
    pub async fn next(&mut self) -> Result<Option<Vec<ItemJson>>, ClientError> {
        Ok(self.next_keyed().await?.map(|items| items.into_iter().map(|item| item.json).collect()))
    }

    /// Like [`Pages::next`], with the names of binary keys, and the types and lengths of collections.
    ///
    /// # Errors
    /// As for [`Pages::next`].
    pub async fn next_keyed(&mut self) -> Result<Option<Vec<Listed>>, ClientError> {
        if self.ended {
            return Ok(None);
        }
        let call = list_call(self.scope, &self.prefix, self.cursor.as_deref(), self.limit, self.values);
        let (page, is_degraded): (KeyedPage, bool) = self.client.read_json(&call).await?;
        self.degraded |= is_degraded;
        if page.cursor.is_some() && page.cursor == self.cursor {
            return Err(ClientError::Unexpected {
                url: self.client.last_url(),
                reason: "the listing repeats a page".to_owned(),
            });
        }
        self.ended = page.cursor.is_none();
        self.cursor = page.cursor;
        Ok(Some(page.items))
    }
}

/// The header with a token. It is marked as sensitive, so it is never printed.
fn authorization(token: &str) -> Result<HeaderValue, ClientError> {
    let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    let value = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| is_token);
    let mut value = value.ok_or(ClientError::BadToken)?;
    value.set_sensitive(true);
    Ok(value)
}

/// A new random idempotency key.
fn random_key() -> String {
    format!("{:032x}", rand::random::<u128>())
}

fn idempotency_header(key: Option<&str>) -> Result<(HeaderName, HeaderValue), ClientError> {
    let key = key.map_or_else(random_key, str::to_owned);
    let value = HeaderValue::from_str(&key).map_err(|_| ClientError::BadIdempotencyKey)?;
    Ok((HeaderName::from_static("idempotency-key"), value))
}

/// The number of nodes that hold a write; 0 if the gateway didn't say.
fn copies_of(reply: &Reply) -> u8 {
    reply.header("jumpgate-copies").and_then(|copies| copies.parse().ok()).unwrap_or(0)
}

/// The value in the body and headers of an answer.
fn value_of(reply: Reply) -> Result<Value, ClientError> {
    let version = reply.value_version().ok_or_else(|| reply.unexpected("a value without an ETag"))?;
    Ok(Value {
        version,
        content_type: content_type_of(&reply),
        expires_in_ms: reply.header("jumpgate-expires-in").and_then(|milliseconds| milliseconds.parse().ok()),
        stale: reply.header("jumpgate-stale") == Some("true"),
        degraded: reply.header("jumpgate-degraded") == Some("true"),
        bytes: Blob(reply.body),
    })
}

/// The content type of a value, with the headers that were kept beside it.
fn content_type_of(reply: &Reply) -> Option<ContentType> {
    let kind = reply.header(CONTENT_TYPE).and_then(ContentType::new);
    let text = |name| std::str::from_utf8(reply.headers.get(name)?.as_bytes()).ok().map(str::to_owned);
    ContentType::with_headers(kind.as_ref(), text).unwrap_or(kind)
}

fn precondition_headers(precondition: &Precondition) -> Vec<(HeaderName, HeaderValue)> {
    let conditions = [(IF_MATCH, &precondition.if_match), (IF_NONE_MATCH, &precondition.if_none_match)];
    conditions.into_iter().filter_map(|(name, condition)| Some((name, match_value(condition.as_ref()?)))).collect()
}

/// `*`, or the versions as a list of ETags.
fn match_value(condition: &Match) -> HeaderValue {
    match condition {
        Match::Any => HeaderValue::from_static("*"),
        Match::Versions(versions) => {
            let tags: Vec<String> = versions.iter().map(|version| format!("\"{version}\"")).collect();
            header_value(&tags.join(", "))
        }
    }
}

/// The headers that are kept with a value.
fn content_headers(content_type: &ContentType) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
    let media_type = content_type.media_type().map(|text| (CONTENT_TYPE, header_value(text)));
    let others = content_type.headers().map(|(name, value)| {
        let value = HeaderValue::from_bytes(value.as_bytes()).expect("kept headers have no control characters");
        (HeaderName::from_static(name), value)
    });
    media_type.into_iter().chain(others)
}

fn header_value(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).expect("ETags and content types are visible ASCII")
}
