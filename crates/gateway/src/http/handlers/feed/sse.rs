//! `/v1/feed/sse`: the feed as server-sent events, for browsers and other HTTP clients.
//!
//! ```text
//! data: {"type":"put","key":…,"version":…,"cursor":…}
//! id: the cursor                     browsers return it as Last-Event-ID when they reconnect
//!
//! :                                  a comment after 15 s of silence
//!
//! event: end                         the last event, with the reason; clients resume
//! data: {"type":"end","detail":…}
//! ```
//!
//! A browser's `EventSource` gives up after any answer other than 200. So if the feed can't begin yet, for example
//! without a quorum, the stream opens and waits. If the node has no memory for another viewer, the stream has only the
//! event `end`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use jumpgate_types::api::Error;
use jumpgate_types::api::json::EventJson;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use warp::http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue};
use warp::reply::{Reply as _, Response};

use super::events::{End, EventStream, Parameters, notice};
use super::text::{EventText, PIECE_BYTES};
use crate::access::{Grant, Role};
use crate::http::answers::{HandlerResult, other_method};
use crate::http::connection::{HttpConnection, Streaming};
use crate::http::problem::Problem;
use crate::http::request::call::Call;
use crate::service::{FeedEnd, FeedSubscription};
use crate::shared::Shared;
use crate::shared::unread::reserve_lasting;
use crate::workers::client_tasks;

const ALLOWED: &str = "GET, OPTIONS";
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// Pause before another attempt to begin the feed.
const AGAIN_AFTER: Duration = Duration::from_millis(500);
/// The most pieces that wait for the socket.
const WAITING_MAX: usize = 1;
/// The memory of a viewer: the connection's buffer of 64 KiB, and the pieces before it.
const VIEWER_BYTES: usize = 8 * PIECE_BYTES;
/// Ends an event.
const EMPTY_LINE: &[u8] = b"\n\n";
/// How often an idle stream gets a comment. Proxies close connections that are silent for half a minute.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(15);

pub(crate) async fn handle(connection: &Arc<HttpConnection>, call: &Call) -> HandlerResult {
    if let Some(answer) = other_method(&call.method, ALLOWED) {
        return answer;
    }
    let shared = &connection.shared;
    let last = call.headers.get(LAST_EVENT_ID).map(|last| last.to_str().unwrap_or("not ASCII"));
    let parameters = Parameters::read(call.scope(), call.query(), last)?;
    call.may_below(shared, Role::Read, &parameters.prefix)?;
    let wait = call.timeout(&shared.options)?;
    let charge = match reserve_lasting(&shared.pool, VIEWER_BYTES) {
        Ok(charge) => charge,
        Err(refusal) => return Ok(as_event_stream(Response::new(end_event(&refusal.into()).into()))),
    };
    let begun = match call.redirect(shared) {
        Ok(()) => subscribe(shared, wait).await,
        Err(problem) => Err(problem),
    };
    let subscription = match begun {
        Ok(subscription) => Some(subscription),
        Err(problem) if problem.is_transient() => None,
        Err(problem) => return Err(problem),
    };
    // The stream lasts longer than any request, so the idle time-out doesn't apply.
    let streaming = connection.on_stream();
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    client_tasks::spawn(serve(subscription, parameters, streaming, call.grant().clone(), sender));
    let pieces = stream::unfold((receiver, charge, true), |(mut receiver, charge, is_between_events)| async move {
        let piece = match timeout(KEEP_ALIVE_EVERY, receiver.recv()).await {
            Ok(piece) => piece?,
            Err(_) if is_between_events => Bytes::from_static(b":\n\n"),
            Err(_) => receiver.recv().await?,
        };
        let is_between_events = piece.ends_with(EMPTY_LINE);
        Some((Ok::<_, Infallible>(piece), (receiver, charge, is_between_events)))
    });
    Ok(as_event_stream(warp::reply::stream(pieces).into_response()))
}

fn as_event_stream(mut response: Response) -> Response {
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // nginx would buffer the events.
    response.headers_mut().insert(ACCEL_BUFFERING, HeaderValue::from_static("no"));
    response
}

async fn subscribe(shared: &Shared, wait: Duration) -> Result<FeedSubscription, Problem> {
    let subscribed = timeout(wait, shared.core.subscribe()).await;
    let late = || Error::DeadlineBefore("not every node has confirmed that it sends its changes".to_owned());
    Ok(subscribed.map_err(|_| late())??)
}

/// Retries until the subscription succeeds.
async fn subscribed(shared: &Shared) -> FeedSubscription {
    loop {
        sleep(AGAIN_AFTER).await;
        if let Ok(subscription) = subscribe(shared, shared.options.timeout_default).await {
            return subscription;
        }
    }
}

/// Sends events until the feed ends or the client disconnects. A slow client delays only this task.
async fn serve(
    subscription: Option<FeedSubscription>,
    parameters: Parameters,
    streaming: Streaming,
    grant: Grant,
    sender: mpsc::Sender<Bytes>,
) {
    let shared = &streaming.0.shared;
    let mut revoked = std::pin::pin!(shared.options.guard.revoked(&grant));
    let subscription = match subscription {
        Some(subscription) => subscription,
        None => tokio::select! {
            subscription = subscribed(shared) => subscription,
            () = &mut revoked => return,
            () = shared.shutdown.cancelled() => return,
            () = sender.closed() => return,
        },
    };
    let mut events = EventStream::new(shared, subscription, parameters);
    loop {
        let next = tokio::select! {
            next = events.next() => next,
            () = &mut revoked => Err(events.cut_off(End::Revoked)),
            () = shared.shutdown.cancelled() => Err(events.cut_off(End::Feed(FeedEnd::Closed))),
            () = sender.closed() => return,
        };
        let event = match next {
            Ok(event) => event,
            Err(end) => {
                // Drop the subscription first: the client may never read the last event, and changes would pile up
                // meanwhile.
                drop(events);
                shared.abort.run_until_cancelled(sender.send(end_event(&end))).await;
                return;
            }
        };
        tokio::select! {
            is_sent = send(event, &sender) => if !is_sent { return },
            () = &mut revoked => return drop(events.cut_off(End::Revoked)),
            () = shared.abort.cancelled() => return,
        }
    }
}

/// Sends an event in pieces. Returns `false` if the client has disconnected.
async fn send(mut event: EventText, sender: &mpsc::Sender<Bytes>) -> bool {
    let mut piece = b"data:".to_vec();
    while !event.write_piece(&mut piece) {
        if sender.send(std::mem::take(&mut piece).into()).await.is_err() {
            return false;
        }
    }
    if let Some(cursor) = &event.cursor {
        piece.extend_from_slice(b"\nid:");
        piece.extend_from_slice(cursor.as_bytes());
    }
    piece.extend_from_slice(EMPTY_LINE);
    sender.send(piece.into()).await.is_ok()
}

fn end_event(end: &End) -> Bytes {
    let (mut event, mut text) = (notice(EventJson::notice("end", Some(end.to_string()))), b"event:end\ndata:".to_vec());
    while !event.write_piece(&mut text) {}
    text.extend_from_slice(EMPTY_LINE);
    text.into()
}
