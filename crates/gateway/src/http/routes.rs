//! The warp filters: which handler answers which path.
//!
//! The most frequent request, a GET of a value, needs no filter ([`read_value`]), and nor do Redis commands
//! ([`run_commands`]). Other requests for values have their own filter, which comes first.
//!
//! A route's future is as large as that of its largest handler, and is moved several
//! times. So the futures of all other routes are boxed, to keep reads and writes of values fast.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Buf;
use futures_util::Stream;
use jumpgate_types::api::{Error, Scope};
use jumpgate_types::base::Feature;
use warp::Filter;
use warp::http::Method;
use warp::http::header::{CONNECTION, HeaderValue};
use warp::reply::Response;
use warp::ws::Ws;

use super::answers::HandlerResult;
use super::answers::compress;
use super::connection::HttpConnection;
use super::handlers::feed::{sse, websocket};
use super::handlers::{
    admin, backup, batch, delete_prefix, files, follow, functions, held, key_usage, kv, list, local, members,
    memory_use, redis_commands, restore, search, settings, strings,
};
use super::headers::{SYNC, finalize};
use super::paths::{
    BACKUP_DONE, BACKUP_EXCERPT, BACKUP_PART, BATCH, BUSIEST, EVENTS, FEED, FOLLOW, FUNCTIONS, HELD, LIST, MEMBERS,
    MERGE, READ_STRING, RESTORE, RESTORE_STRING, SEARCH, STRING_PARTS, USAGE, form_of_commands,
};
use super::problem::Problem;
use super::request::body::Body;
use super::request::call::{Call, call};
use super::request::target::is_below;
use crate::shared::Shared;

/// All routes for one connection.
pub(crate) fn routes(
    connection: &Arc<HttpConnection>,
) -> impl Filter<Extract = (impl warp::Reply,), Error = Infallible> + Clone + Send + Sync + 'static {
    let (for_values, for_others) = (Arc::clone(connection), Arc::clone(connection));
    let values = warp::path("v1").and(warp::path("kv")).and(call()).then(move |call: Arc<Call>, mut body: Body<_>| {
        let connection = Arc::clone(&for_values);
        async move {
            if call.asks_for_sync() {
                return Box::pin(synced(&connection, &call, body)).await;
            }
            let reply = kv_or_listing(&connection.shared, &call, &mut body, call.path() == "/v1/kv").await;
            finish(&connection.shared, &call, body, reply).await
        }
    });
    let others = call().and(handshake()).then(move |call: Arc<Call>, mut body: Body<_>, handshake| {
        let connection = Arc::clone(&for_others);
        Box::pin(async move {
            if call.asks_for_sync() {
                return Box::pin(synced(&connection, &call, body)).await;
            }
            let reply = other(&connection, &connection.shared, &call, &mut body, handshake).await;
            finish(&connection.shared, &call, body, reply).await
        })
    });
    let connection = Arc::clone(connection);
    // No filter rejects a request on purpose. A rejection's text is for developers, so it goes to the log.
    let answered = values.or(others).unify().recover(async |rejection: warp::Rejection| {
        tracing::error!(?rejection, "a route rejected a request that it should have answered");
        Ok::<_, Infallible>(Problem::internal().into_response(&Method::GET))
    });
    answered.unify().map(move |response| closing_if_last(&connection, response))
}

/// Whether [`read_value`] answers a request without a body.
pub(crate) fn is_read_of_value(call: &Call) -> bool {
    call.method == Method::GET && call.path().starts_with("/v1/kv/")
}

/// Answers as [`routes`] would. The filters would add 6 % to the processor time.
pub(crate) async fn read_value(connection: Arc<HttpConnection>, call: Call) -> Response {
    let reply = kv::read(&connection.shared, &call).await;
    closing_if_last(&connection, response_of(&connection.shared, &call, reply).await)
}

/// Answers Redis commands as [`routes`] would.
pub(crate) async fn run_commands<S, B, E>(connection: Arc<HttpConnection>, call: Call, mut body: Body<S>) -> Response
where
    S: Stream<Item = Result<B, E>> + Send + Unpin + 'static,
    B: Buf,
{
    let reply = redis_commands::handle(&connection, &connection.shared, &call, &mut body).await;
    closing_if_last(&connection, finish(&connection.shared, &call, body, reply).await)
}

/// A write with `?sync=always`, at any route. Its answer says that the parameter was obeyed.
async fn synced<S, B>(connection: &Arc<HttpConnection>, call: &Call, mut body: Body<S>) -> Response
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    let shared = &connection.shared;
    if shared.process.accepts_loss {
        let why = "sync=always can't be kept, because [cluster] accept_loss_up_to lets a recovery drop synced writes";
        return finish(shared, call, body, Err(Error::Conflict(why.to_owned()).into())).await;
    }
    let reply = other(connection, shared.syncing_always(), call, &mut body, None).await;
    let mut response = finish(shared, call, body, reply).await;
    response.headers_mut().insert(SYNC, HeaderValue::from_static("always"));
    response
}

/// Any route. `local` answers 404 to unknown paths.
async fn other<S, B>(
    connection: &Arc<HttpConnection>,
    shared: &Arc<Shared>,
    call: &Call,
    body: &mut Body<S>,
    handshake: Option<Ws>,
) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    let path = call.path();
    let (scope, route) = Scope::split(path).unwrap_or_default();
    let is_text = scope == Scope::Text;
    if !is_text || is_below(MEMBERS, route) || is_below(RESTORE, route) || route == HELD || path == local::KEYS {
        // Binary keys, collections and the census came with databases.
        require_feature(shared, Feature::Databases)?;
    }
    match route.strip_suffix('/').unwrap_or(route) {
        BATCH => batch::handle(shared, call, body).await,
        _ if route == HELD => held::handle(shared, call).await,
        RESTORE => restore::handle(shared, call, body, restore::Route::Restore).await,
        MERGE => {
            require_feature(shared, Feature::MergingImports)?;
            restore::handle(shared, call, body, restore::Route::Merge).await
        }
        STRING_PARTS => {
            require_feature(shared, Feature::LeanImports)?;
            restore::handle(shared, call, body, restore::Route::Strings).await
        }
        _ if path == memory_use::PATH => {
            require_feature(shared, Feature::MemoryUse)?;
            memory_use::handle(shared, call).await
        }
        string @ (READ_STRING | RESTORE_STRING) => {
            require_feature(shared, Feature::LongStrings)?;
            if string == READ_STRING {
                strings::read(shared, call, body).await
            } else {
                strings::restore(shared, call, body).await
            }
        }
        _ if is_text && matches!(route, BACKUP_PART | BACKUP_EXCERPT | BACKUP_DONE) => {
            require_feature(shared, Feature::Backups)?;
            backup::handle(shared, call, body, route).await
        }
        FOLLOW if scope.space().database().is_some() => {
            require_feature(shared, Feature::FollowingImports)?;
            follow::handle(shared, call, body).await
        }
        FUNCTIONS if is_text => {
            require_feature(shared, Feature::Functions)?;
            functions::handle(shared, call, body).await
        }
        _ if form_of_commands(path).is_some() => redis_commands::handle(connection, shared, call, body).await,
        _ if route == SEARCH => search::handle(shared, call, body).await,
        _ if route == USAGE => key_usage::usage(shared, call, body).await,
        _ if route == BUSIEST => key_usage::busiest(shared, call).await,
        _ if path == settings::PATH => settings::report(shared, call).await,
        _ if path == settings::RELOAD => settings::reload(shared, call).await,
        _ if route == MEMBERS => members::handle_posted(shared, call, body).await,
        _ if is_below(MEMBERS, route) => members::handle(shared, call).await,
        FEED => websocket::handle(connection, call, handshake).await,
        EVENTS => sse::handle(connection, call).await,
        _ if route.starts_with(local::LOCATE) => local::locate(shared, call),
        _ if route == LIST && !is_text => list::handle_posted(shared, call, body).await,
        _ if is_below("/kv", route) => kv_or_listing(shared, call, body, route == "/kv").await,
        _ if is_below("/v1/db", path) => Err(Problem::no_such_database_path()),
        _ if is_below("/v1/files", path) => files::handle(shared, call, body).await,
        _ if is_below("/v1/admin", path) => admin::handle(shared, call, body).await,
        _ => local::handle(shared, &connection.origins, call).await,
    }
}

/// Refuses a route that the cluster doesn't have yet.
fn require_feature(shared: &Shared, feature: Feature) -> Result<(), Problem> {
    if shared.core.level().has(feature) {
        return Ok(());
    }
    // A node that is starting doesn't know the level. An export must not conclude that there are no databases.
    let is_known = shared.core.serves_reads();
    Err(if is_known { Problem::level_too_low(feature) } else { Problem::not_ready("this node can't answer reads yet") })
}

/// Adds `Connection: close` if the node is about to stop or the connection exceeds the limit. A WebSocket handshake
/// has set the header already.
fn closing_if_last(connection: &HttpConnection, mut response: Response) -> Response {
    if connection.is_closing() || connection.shared.options.leaving.load(Ordering::Relaxed) {
        response.headers_mut().entry(CONNECTION).or_insert(HeaderValue::from_static("close"));
    }
    response
}

/// `/kv/{key}` of any scope, or `/kv` if `is_listing`.
async fn kv_or_listing<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>, is_listing: bool) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    match is_listing {
        // Boxed to keep the future of reads and writes small.
        true if call.method == Method::DELETE => Box::pin(delete_prefix::handle(shared, call)).await,
        true => list::handle(shared, call).await,
        false => kv::handle(shared, call, body).await,
    }
}

/// The WebSocket handshake, if the request is one.
fn handshake() -> impl Filter<Extract = (Option<warp::ws::Ws>,), Error = Infallible> + Clone {
    warp::ws().map(Some).or(warp::any().map(|| None)).unify()
}

/// Completes an answer, and discards the rest of the request's body.
async fn finish<S, B, E>(shared: &Shared, call: &Call, body: Body<S>, reply: HandlerResult) -> Response
where
    S: Stream<Item = Result<B, E>> + Send + Unpin + 'static,
    B: Buf,
{
    let response = response_of(shared, call, reply).await;
    body.discard();
    response
}

/// The response with compression, caching headers, and no body for HEAD.
async fn response_of(shared: &Shared, call: &Call, reply: HandlerResult) -> Response {
    let reply = match reply {
        Ok(response) => compress::for_client(&shared.pool, &call.method, &call.headers, response).await,
        refused => refused,
    };
    let mut response = reply.unwrap_or_else(|problem| {
        problem.with_weak_tag_hint(&call.headers).at(&call.method, call.path()).into_response(&call.method)
    });
    finalize(&call.method, &mut response);
    response
}
