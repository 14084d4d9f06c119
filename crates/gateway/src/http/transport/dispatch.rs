//! Passes a request through the checks, and then to its route.

use std::future::ready;
use std::sync::Arc;

use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use warp::http::header::{CONNECTION, HeaderName, HeaderValue, UPGRADE};
use warp::http::{Method, Request, Version};
use warp::reply::Response;

use super::whole_body::WholeBody;
use crate::access::Grant;
use crate::http::checks;
use crate::http::checks::hosts::Hosts;
use crate::http::connection::HttpConnection;
use crate::http::headers::finalize;
use crate::http::paths::form_of_commands;
use crate::http::problem::Problem;
use crate::http::request::body::{self, Body};
use crate::http::request::call::Call;
use crate::http::routes::{is_read_of_value, read_value, run_commands};
use crate::pool::{Charge, Pool, Purpose, Refusal};
use crate::service::BoxFuture;
use crate::shared::guard::Login;
use crate::shared::unread::UNCOUNTED_BYTES_MAX;

/// Boxed, because the routes' future has kilobytes, and hyper moves it several times.
type Answer<Error> = BoxFuture<'static, Result<Response, Error>>;

/// The service of one connection: the checks, then the routes.
#[derive(Clone)]
pub(crate) struct Dispatch<S> {
    connection: Arc<HttpConnection>,
    hosts: Arc<Hosts>,
    routes: S,
}

impl<S> Dispatch<S> {
    pub(crate) const fn new(connection: Arc<HttpConnection>, hosts: Arc<Hosts>, routes: S) -> Self {
        Self { connection, hosts, routes }
    }
}

impl<S> hyper::service::Service<Request<Incoming>> for Dispatch<S>
where
    S: hyper::service::Service<Request<WholeBody>, Response = Response, Error: Send + 'static, Future: Send + 'static>,
    S: Clone + Send + Sync + 'static,
{
    type Response = Response;
    type Error = S::Error;
    type Future = Answer<S::Error>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        // Only HTTP/1.1 connections can become WebSockets. warp doesn't check the version, so it must not see the
        // header on others.
        if request.version() != Version::HTTP_11 {
            request.headers_mut().remove(UPGRADE);
        }
        let grant = match checks::admit(&self.connection, &self.hosts, &request) {
            Ok(None) => Ok(Grant::none()),
            Ok(Some(Login::Decided(login))) => checks::authorize(&self.connection, login, &request),
            Ok(Some(waits)) => {
                let this = self.clone();
                return Box::pin(async move {
                    let login = this.connection.shared.options.guard.decide(waits).await;
                    let grant = checks::authorize(&this.connection, login, &request);
                    this.route(request, grant).await
                });
            }
            Err(problem) => Err(problem),
        };
        self.route(request, grant)
    }
}

impl<S> Dispatch<S>
where
    S: hyper::service::Service<Request<WholeBody>, Response = Response, Error: Send + 'static, Future: Send + 'static>,
{
    fn route(&self, mut request: Request<Incoming>, grant: Result<Grant, Problem>) -> Answer<S::Error> {
        match grant.and_then(|grant| Ok((grant, charge_long_head(&self.connection.shared.pool, &request)?))) {
            Ok((grant, charge)) => {
                let call = Call::take(&mut request, grant, charge);
                if is_read_of_value(&call) && request.body().is_end_stream() {
                    return Box::pin(read_value(Arc::clone(&self.connection), call).map(Ok));
                }
                let is_http2 = request.version() == Version::HTTP_2;
                if call.method == Method::POST && form_of_commands(call.path()).is_some() && !call.asks_for_sync() {
                    let stream = WholeBody::new(request.into_body(), is_http2).into_data_stream();
                    let body = Body::new(stream, &call.headers);
                    return Box::pin(run_commands(Arc::clone(&self.connection), call, body).map(Ok));
                }
                request.extensions_mut().insert(Arc::new(call));
                Box::pin(self.routes.call(request.map(|body| WholeBody::new(body, is_http2))))
            }
            Err(problem) => {
                let mut response = problem.at(request.method(), request.uri().path()).into_response(request.method());
                finalize(request.method(), &mut response);
                if self.connection.is_closing() {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                body::discard(request);
                Box::pin(ready(Ok(response)))
            }
        }
    }
}

/// Charges long headers to the pool. Over HTTP/2, one connection can have hundreds of requests with long headers.
fn charge_long_head(pool: &Arc<Pool>, request: &Request<Incoming>) -> Result<Option<Charge>, Refusal> {
    if request.version() != Version::HTTP_2 {
        return Ok(None);
    }
    let line_bytes = size_of::<(HeaderName, HeaderValue)>();
    let headers = request.headers().iter().map(|(name, value)| line_bytes + name.as_str().len() + value.len());
    let bytes = headers.sum::<usize>() + request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    (bytes > UNCOUNTED_BYTES_MAX).then(|| pool.reserve(Purpose::Request, bytes)).transpose()
}
