//! `/v1/feed`: every committed change, over a WebSocket.
//!
//! ```text
//! client: GET /v1/feed?prefix=&since=&values=   ─▶ subscribe, and wait until every node sends its changes here
//! client ◀─ 101                             from here on every change is sent
//! client ◀─ what came after `since`, or {"type":"gap"} and a snapshot (`events`)
//! client ◀─ {"type":"live","cursor":…}
//! client ◀─ {"type":"put","key":…,"version":…,"cursor":…}   one message for each event with the prefix
//! client ◀─ close 1013 (too slow), 1001 (node stops), 1008 (token removed), or 1002, 1007, 1009 (invalid input)
//! ```
//!
//! Every client gets every event. What clients send is ignored, but they must answer pings. A client that reads too
//! slowly is disconnected with a reason, and never slows down writes.
//!
//! The WebSocket library would copy each message into a buffer that never shrinks. So the library only reads, pings and
//! closes, and events are written directly to the socket.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use jumpgate_types::api::Error;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{self, CloseFrame, WebSocketConfig};
use tokio_tungstenite::tungstenite::{self, Message};
use warp::http::header::{HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use warp::reply::Reply as _;
use warp::ws::Ws;

use super::events::{End, EventStream, Parameters};
use super::text::{EventText, PIECE_BYTES};
use crate::access::{Grant, Role};
use crate::http::answers::{HandlerResult, other_method};
use crate::http::checks::token;
use crate::http::connection::HttpConnection;
use crate::http::problem::Problem;
use crate::http::request::call::Call;
use crate::service::FeedEnd;
use crate::shared::unread::reserve_lasting;
use crate::workers::client_tasks;

const ALLOWED: &str = "GET, OPTIONS";

/// The largest message from a client. Clients send only pongs and closes.
const INCOMING_BYTES_MAX: usize = 4 << 10;
/// Events that are written before a flush.
const BATCH_EVENTS_MAX: usize = 64;
/// The memory of a viewer: an event without a long value, the buffer for two pieces, and the one for reading.
const VIEWER_BYTES: usize = 4 * PIECE_BYTES;
/// How long a client may take to answer a close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Close codes (RFC 6455, section 7.4.1; the last one from the IANA registry).
const GOING_AWAY: u16 = 1001;
const PROTOCOL_ERROR: u16 = 1002;
const NOT_TEXT: u16 = 1007;
const POLICY_VIOLATION: u16 = 1008;
const TOO_LARGE: u16 = 1009;
const TRY_AGAIN_LATER: u16 = 1013;
/// The space for a reason in a close frame.
const REASON_BYTES_MAX: usize = 123;

/// Answers a request. After a WebSocket handshake the client is served in its own task.
pub(crate) async fn handle(connection: &Arc<HttpConnection>, call: &Call, handshake: Option<Ws>) -> HandlerResult {
    if let Some(answer) = other_method(&call.method, ALLOWED) {
        return answer;
    }
    let shared = &connection.shared;
    let parameters = Parameters::read(call.scope(), call.query(), None)?;
    call.may_below(shared, Role::Read, &parameters.prefix)?;
    let wait = call.timeout(&shared.options)?;
    call.redirect(shared)?;
    let (handshake, upgrade) = handshake.zip(call.upgrade.clone()).ok_or_else(Problem::upgrade_required)?;
    let charge = reserve_lasting(&shared.pool, VIEWER_BYTES)?;
    let subscription = timeout(wait, shared.core.subscribe())
        .await
        .map_err(|_| Error::DeadlineBefore("not every node has confirmed that it sends its changes".to_owned()))??;
    connection.on_upgrade();
    let connection = Arc::clone(connection);
    let grant = call.grant().clone();
    client_tasks::spawn(async move {
        let (Ok(upgraded), _charge) = (upgrade.await, charge) else { return };
        let config = WebSocketConfig::default()
            .read_buffer_size(INCOMING_BYTES_MAX)
            .write_buffer_size(0)
            .max_write_buffer_size(INCOMING_BYTES_MAX)
            .max_message_size(Some(INCOMING_BYTES_MAX))
            .max_frame_size(Some(INCOMING_BYTES_MAX));
        let socket =
            WebSocketStream::from_raw_socket(TokioIo::new(upgraded), protocol::Role::Server, Some(config)).await;
        let events = EventStream::new(&connection.shared, subscription, parameters);
        // This task keeps the connection and its permit until the feed ends. A shutdown waits for that.
        tokio::select! {
            () = Viewer { socket, events, grant }.serve(&connection) => {}
            () = connection.shared.abort.cancelled() => {}
        }
    });
    // warp only builds the handshake's answer, because `Call` has already taken the upgrade from the request.
    let mut response = handshake.on_upgrade(|_| async {}).into_response();
    // A page that offers subprotocols, to send its token, rejects an answer that accepts none.
    if token::subprotocols(&call.headers).any(|offered| offered == token::SUBPROTOCOL) {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(token::SUBPROTOCOL));
    }
    Ok(response)
}

/// One client of the feed.
struct Viewer {
    socket: WebSocketStream<TokioIo<Upgraded>>,
    events: EventStream,
    grant: Grant,
}

/// The client has disconnected.
struct Gone;

impl<E: std::error::Error> From<E> for Gone {
    fn from(_: E) -> Self {
        Self
    }
}

impl Viewer {
    async fn serve(mut self, connection: &HttpConnection) {
        if let Ok((code, reason)) = self.watch(connection).await {
            self.close(code, reason).await;
        }
    }

    /// Sends events until the feed ends. Returns the close code and the reason.
    async fn watch(&mut self, connection: &HttpConnection) -> Result<(u16, String), Gone> {
        let interval = connection.shared.options.ping_interval;
        let mut pings = interval_at(Instant::now() + interval, interval);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heard = Instant::now();
        let (guard, grant) = (&connection.shared.options.guard, self.grant.clone());
        let mut revoked = std::pin::pin!(guard.revoked(&grant));
        loop {
            tokio::select! {
                event = self.events.next() => match event {
                    Ok(event) => {
                        if let Some(end) = self.on_event(event).await? {
                            return Ok(close_frame(&end));
                        }
                    }
                    Err(end) => return Ok(close_frame(&end)),
                },
                incoming = self.socket.next() => match incoming {
                    Some(Ok(message)) if !message.is_close() => heard = Instant::now(),
                    // The answer to the close is already written and needs a flush.
                    Some(Ok(_)) => return Err(self.socket.flush().await.map_or_else(Gone::from, |()| Gone)),
                    Some(Err(error)) => return close_frame_for_input(&error).ok_or(Gone),
                    None => return Err(Gone),
                },
                now = pings.tick() => {
                    if now.saturating_duration_since(heard) > 2 * interval {
                        return Err(Gone);
                    }
                    self.socket.send(Message::Ping(Default::default())).await?;
                }
                () = &mut revoked => return Ok(close_frame(&self.events.cut_off(End::Revoked))),
                () = connection.shared.shutdown.cancelled() => {
                    return Ok(close_frame(&self.events.cut_off(End::Feed(FeedEnd::Closed))));
                }
            }
        }
    }

    /// Sends one event and others that are ready. Short ones share a write.
    async fn on_event(&mut self, mut event: EventText) -> Result<Option<End>, Gone> {
        // The library may have written half of a pong.
        self.socket.flush().await?;
        let (stream, mut buffer, mut end) = (self.socket.get_mut(), Vec::new(), None);
        for count in 1.. {
            let header = FrameHeader { opcode: OpCode::Data(Data::Text), ..FrameHeader::default() };
            header.format(event.text_bytes() as u64, &mut buffer)?;
            let (mut is_whole, mut has_written) = (false, false);
            while !is_whole {
                is_whole = event.write_piece(&mut buffer);
                if buffer.len() >= PIECE_BYTES {
                    stream.write_all(&buffer).await?;
                    buffer.clear();
                    has_written = true;
                }
            }
            let wants_more = count < BATCH_EVENTS_MAX && !has_written;
            match wants_more.then(|| self.events.next_ready()).flatten() {
                Some(Ok(next)) => event = next,
                last => {
                    end = last.and_then(Result::err);
                    break;
                }
            }
        }
        stream.write_all(&buffer).await?;
        stream.flush().await?;
        Ok(end)
    }

    /// Sends the reason, and waits briefly until the client has read it.
    async fn close(mut self, code: u16, reason: String) {
        let farewell = async {
            if self
                .socket
                .send(Message::Close(Some(CloseFrame { code: code.into(), reason: reason.into() })))
                .await
                .is_ok()
            {
                while let Some(Ok(_)) = self.socket.next().await {}
            }
        };
        let _ = timeout(CLOSE_TIMEOUT, farewell).await;
    }
}

/// The close code for invalid input. `None` if the connection failed instead.
fn close_frame_for_input(error: &tungstenite::Error) -> Option<(u16, String)> {
    let (code, reason) = match error {
        tungstenite::Error::Protocol(ProtocolError::ResetWithoutClosingHandshake) => return None,
        tungstenite::Error::Protocol(_) => (PROTOCOL_ERROR, "an invalid frame"),
        tungstenite::Error::Utf8(_) => (NOT_TEXT, "text that is not UTF-8"),
        tungstenite::Error::Capacity(_) => (TOO_LARGE, "a message over the size limit"),
        _ => return None,
    };
    Some((code, reason.to_owned()))
}

fn close_frame(end: &End) -> (u16, String) {
    let code = match end {
        End::Feed(FeedEnd::TooSlow { .. } | FeedEnd::Interrupted) | End::Later(_) => TRY_AGAIN_LATER,
        End::Feed(FeedEnd::Closed) => GOING_AWAY,
        End::Revoked => POLICY_VIOLATION,
    };
    let mut reason = end.to_string();
    let end = (0..=REASON_BYTES_MAX.min(reason.len())).rev().find(|end| reason.is_char_boundary(*end));
    reason.truncate(end.unwrap_or(0));
    (code, reason)
}
