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
//! without a quorum, the stream opens and waits.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use jumpgate_types::api::Error;
use jumpgate_types::api::json::{EventJson, FeedMessage};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use warp::http::header::{CACHE_CONTROL, HeaderName, HeaderValue};
use warp::reply::Reply as _;
use warp::sse::Event;

use super::events::{End, EventStream, Parameters};
use crate::access::{Grant, Role};
use crate::http::answers::{HandlerResult, other_method};
use crate::http::connection::{HttpConnection, Streaming};
use crate::http::problem::Problem;
use crate::http::request::call::Call;
use crate::service::{FeedEnd, FeedSubscription};
use crate::shared::Shared;
use crate::shared::client_tasks;

const ALLOWED: &str = "GET, OPTIONS";
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// Pause before another attempt to begin the feed.
const AGAIN_AFTER: Duration = Duration::from_millis(500);
/// Events on their way to the socket. Each may contain a whole value.
const WAITING_MAX: usize = 1;
/// Proxies close connections that are silent for half a minute.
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
    let events = stream::unfold(receiver, |mut receiver| async move {
        let event = receiver.recv().await?;
        Some((Ok::<_, Infallible>(event), receiver))
    });
    let keep_alive = warp::sse::keep_alive().interval(KEEP_ALIVE_EVERY);
    let mut response = warp::sse::reply(keep_alive.stream(events)).into_response();
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // nginx would buffer the events.
    response.headers_mut().insert(ACCEL_BUFFERING, HeaderValue::from_static("no"));
    Ok(response)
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
    sender: mpsc::Sender<Event>,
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
        let (event, is_last) = match next {
            Ok(event) => (event_of(&event), false),
            Err(end) => {
                (event_of(&FeedMessage::notice(EventJson::notice("end", Some(end.to_string())))).event("end"), true)
            }
        };
        let sent = tokio::select! {
            sent = sender.send(event) => sent,
            () = &mut revoked, if !is_last => return drop(events.cut_off(End::Revoked)),
            () = shared.abort.cancelled() => return,
        };
        if sent.is_err() || is_last {
            return;
        }
    }
}

fn event_of(event: &FeedMessage) -> Event {
    let text = serde_json::to_string(event).expect("an event of strings and numbers is always JSON");
    let data = Event::default().data(text);
    match &event.json.cursor {
        Some(cursor) => data.id(cursor.as_str()),
        None => data,
    }
}
