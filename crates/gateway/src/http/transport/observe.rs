//! Metrics, the request id, and a log line for slow or failed requests.
//!
//! This is the outermost service of a connection, so it also sees refused requests. The measured time ends with the
//! headers of the answer.
//!
//! A request may have its own id in `X-Request-Id` (1 to 128 visible ASCII characters); otherwise it gets one. The
//! answer and the log contain it. Log lines have no keys, values, queries or headers, because these may be secret. At
//! the level `debug` they have the path, and so the key.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_util::future::{Either, Ready, ready};
use hyper::body::Incoming;
use pin_project_lite::pin_project;
use tracing::Level;
use warp::http::header::HeaderValue;
use warp::http::{HeaderMap, Request, Version};
use warp::reply::Response;

use crate::http::connection::HttpConnection;
use crate::http::cors::Permission;
use crate::http::headers::REQUEST_ID;
use crate::telemetry::traffic::{Route, Verb, next_request_id};

/// The longest id that is accepted.
const REQUEST_ID_BYTES_MAX: usize = 128;

/// The service of one connection, with measurements.
pub(crate) struct Observed<S> {
    connection: Arc<HttpConnection>,
    peer: SocketAddr,
    inner: S,
}

impl<S> Observed<S> {
    pub(crate) const fn new(connection: Arc<HttpConnection>, peer: SocketAddr, inner: S) -> Self {
        Self { connection, peer, inner }
    }
}

impl<S> hyper::service::Service<Request<Incoming>> for Observed<S>
where
    S: hyper::service::Service<Request<Incoming>, Response = Response>,
{
    type Response = Response;
    type Error = S::Error;
    type Future = ObservedFuture<Either<Ready<Result<Response, S::Error>>, S::Future>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        let pending = PendingRequest::new(&self.connection, self.peer, &mut request);
        let inner = match pending.permission.preflight(&request) {
            Some(response) => Either::Left(ready(Ok(response))),
            None => Either::Right(self.inner.call(request)),
        };
        ObservedFuture { inner, pending }
    }
}

pin_project! {
    /// A request under way.
    pub(crate) struct ObservedFuture<F> {
        #[pin]
        inner: F,
        pending: PendingRequest,
    }
}

impl<E, F: Future<Output = Result<Response, E>>> Future for ObservedFuture<F> {
    type Output = Result<Response, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let mut result = ready!(this.inner.poll(context));
        if let Ok(response) = &mut result {
            this.pending.on_answer(response);
        }
        Poll::Ready(result)
    }
}

/// Data about a request until it is answered. A drop before that means that the client disconnected.
struct PendingRequest {
    connection: Arc<HttpConnection>,
    peer: SocketAddr,
    route: Route,
    verb: Verb,
    id: HeaderValue,
    /// The path, if the log level includes it.
    path: Option<String>,
    permission: Permission,
    begun: Instant,
    is_answered: bool,
    is_http2: bool,
}

impl PendingRequest {
    fn new(connection: &Arc<HttpConnection>, peer: SocketAddr, request: &mut Request<Incoming>) -> Self {
        let shared = &connection.shared;
        shared.options.traffic.on_request();
        let route = Route::of(request.uri().path());
        let id = given_id(request.headers()).unwrap_or_else(new_id);
        if route == Route::Admin {
            // The request may be passed to the leader, under the same id.
            request.headers_mut().insert(REQUEST_ID, id.clone());
        }
        let is_http2 = request.version() == Version::HTTP_2;
        if is_http2 {
            connection.on_http2_request();
        }
        Self {
            peer,
            route,
            verb: Verb::of(request.method().as_str()),
            id,
            path: tracing::enabled!(Level::DEBUG).then(|| request.uri().path().to_owned()),
            permission: connection.origins.permission(request),
            begun: Instant::now(),
            is_answered: false,
            is_http2,
            connection: Arc::clone(connection),
        }
    }

    fn on_answer(&mut self, response: &mut Response) {
        self.is_answered = true;
        let took = self.begun.elapsed();
        let status = response.status().as_u16();
        self.connection.shared.options.traffic.on_answer(self.route, self.verb, Some(status), took);
        self.permission.insert_into(response);
        self.maybe_log(status, took);
        response.headers_mut().insert(REQUEST_ID, std::mem::replace(&mut self.id, HeaderValue::from_static("")));
    }

    fn maybe_log(&self, status: u16, took: Duration) {
        let shared = &self.connection.shared;
        // Operators' requests take as long as data moves or keys are counted, and the feed waits for all nodes.
        // An unready node answers health checks with 503, which is no failure.
        let may_take_long = matches!(self.route, Route::Admin | Route::Feed | Route::Other);
        let is_slow = took >= shared.options.slow_request && !may_take_long;
        let is_failed = status >= 500 && self.route != Route::Health;
        if is_slow {
            shared.options.traffic.slow_requests.add();
        }
        if !is_slow && !is_failed {
            return;
        }
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let Some(withheld) = shared.log_budget.allow(now_s) else { return };
        tracing::warn!(
            request_id = self.id.to_str().unwrap_or_default(),
            route = self.route.label(),
            method = self.verb.label(),
            status,
            duration_ms = took.as_millis() as u64,
            peer = %self.peer,
            path = self.path,
            withheld,
            "{}",
            if is_failed { "a request failed" } else { "a request was slow" }
        );
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if self.is_http2 {
            self.connection.on_http2_request_ended();
        }
        if !self.is_answered {
            self.connection.shared.options.traffic.on_answer(self.route, self.verb, None, self.begun.elapsed());
        }
    }
}

/// The client's id, if it is valid.
fn given_id(headers: &HeaderMap) -> Option<HeaderValue> {
    let id = headers.get(REQUEST_ID)?;
    let is_sound = (1..=REQUEST_ID_BYTES_MAX).contains(&id.len()) && id.as_bytes().iter().all(u8::is_ascii_graphic);
    is_sound.then(|| id.clone())
}

fn new_id() -> HeaderValue {
    let id = next_request_id();
    let digits: [u8; 16] = std::array::from_fn(|nth| b"0123456789abcdef"[(id >> (60 - 4 * nth)) as usize & 15]);
    HeaderValue::from_bytes(&digits).expect("hexadecimal digits are a header value")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_taken_over_only_where_it_can_stand_in_a_log() {
        let given = |id: &[u8]| {
            let mut headers = HeaderMap::new();
            headers.insert(REQUEST_ID, HeaderValue::from_bytes(id).expect("a header value"));
            given_id(&headers).is_some()
        };
        assert!(given(b"a") && given(b"4bf92f35-77b3@host") && given(&[b'x'; 128]));
        assert!(!given(b"") && !given(b"two words") && !given("\u{fc}".as_bytes()) && !given(&[b'x'; 129]));
        assert_eq!(given_id(&HeaderMap::new()), None);
    }

    #[test]
    fn a_made_id_is_sixteen_digits() {
        let (one, other) = (new_id(), new_id());
        assert!(one.len() == 16 && one != other, "{one:?} {other:?}");
        assert!(one.as_bytes().iter().all(u8::is_ascii_hexdigit));
    }
}
