//! Checks before any route: framing, `Host`, `Origin` and the token.
//!
//! `hosts` checks the names of the gateway and of the page that sends the request.
//!
//! Then the token is checked for all but the open paths (401, 403, 429). The resulting grant travels with the
//! request; handlers check it against keys.

use std::future::ready;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::Either;
use hyper::body::{Body as _, Incoming};
use warp::http::header::{CONNECTION, HeaderValue, UPGRADE};
use warp::http::{Request, Version};
use warp::reply::Response;

use super::body;
use super::byte_stream::CODED_MARK;
use super::call::Call;
use super::connection::Connection;
use super::headers::fit;
use super::problem::Problem;
use super::routes::{is_read_of_value, read_value};
use super::token_guard;
use super::whole_body::WholeBody;
use crate::access::Grant;
use crate::service::BoxFuture;

/// The service of one connection: the checks, then the routes.
pub(super) struct Front<S> {
    connection: Arc<Connection>,
    routes: S,
}

impl<S> Front<S> {
    pub(super) const fn new(connection: Arc<Connection>, routes: S) -> Self {
        Self { connection, routes }
    }

    /// The client's permissions, or why the request is refused.
    fn admit<B>(&self, request: &Request<B>) -> Result<Grant, Problem> {
        if request.headers().contains_key(CODED_MARK) {
            return Err(Problem::unknown_coding());
        }
        self.connection.shared.hosts.check(request)?;
        let path = request.uri().path();
        if self.connection.is_spare && !token_guard::is_told_to_all(path) {
            self.connection.shared.options.traffic.connections_refused.add();
            return Err(Problem::full());
        }
        let guard = &self.connection.shared.options.guard;
        if token_guard::is_open(path) {
            return Ok(Grant::none());
        }
        let token = token_guard::token_of(request.headers(), path)?;
        let grant = self.connection.judge(token).map_err(Problem::refused)?;
        guard.require(grant.may(token_guard::role_of(request.method(), path)))?;
        Ok(grant)
    }
}

impl<S> hyper::service::Service<Request<Incoming>> for Front<S>
where
    S: hyper::service::Service<Request<WholeBody>, Response = Response, Error: Send + 'static>,
{
    type Response = Response;
    type Error = S::Error;
    type Future = Either<BoxFuture<'static, Result<Response, S::Error>>, S::Future>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        // Only HTTP/1.1 connections can become WebSockets. warp doesn't check the version, so it must not see the
        // header on others.
        if request.version() != Version::HTTP_11 {
            request.headers_mut().remove(UPGRADE);
        }
        match self.admit(&request) {
            Ok(grant) => {
                let call = Call::take(&mut request, grant);
                if is_read_of_value(&call) && request.body().is_end_stream() {
                    return Either::Left(Box::pin(read_value(Arc::clone(&self.connection), call).map(Ok)));
                }
                request.extensions_mut().insert(Arc::new(call));
                let is_http2 = request.version() == Version::HTTP_2;
                Either::Right(self.routes.call(request.map(|body| WholeBody::new(body, is_http2))))
            }
            Err(problem) => {
                let mut response = problem.into_response(request.method());
                fit(request.method(), &mut response);
                if self.connection.is_spare {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                body::let_go(request);
                Either::Left(Box::pin(ready(Ok(response))))
            }
        }
    }
}
