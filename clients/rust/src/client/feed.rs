//! The feed of changes over WebSocket.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::Uri;
use hyper::header::{AUTHORIZATION, LOCATION};
use jumpgate_types::api::json::{EventJson, FeedMessage, ProblemJson};
use jumpgate_types::base::limits;
use tokio::net::TcpStream;
use tokio::time::{Instant, Interval, MissedTickBehavior, timeout, timeout_at};
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Bytes, Error as SocketError, Message};
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

use super::address::{port_of, redirected};
use super::error::root_cause;
use super::exchange::root_of;
use super::tls::{Socket, refusal_of_certificate};
use super::{CONNECT_TIMEOUT, ClientError, Failure, GatewayUrl, Inner};

/// Redirects that opening a feed follows.
const REDIRECTS_MAX: usize = 3;
/// How often the client pings a silent gateway.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// A feed is dead after this much time without a byte, in which three pings were not answered.
const SILENCE_MAX: Duration = Duration::from_secs(16);
/// The largest message: a value in base64, its key in escapes, and the other fields.
const MESSAGE_BYTES_MAX: usize = 32 << 20;

const _: () = assert!(limits::VALUE_BYTES_MAX / 3 * 4 + limits::DATABASE_KEY_BYTES_MAX * 6 + 4096 < MESSAGE_BYTES_MAX);

/// The changes of a cluster as they happen. It ends only with an error. After [`ClientError::FeedEnded`] you can watch
/// again.
#[derive(Debug)]
pub struct Feed {
    socket: WebSocketStream<Socket>,
    url: String,
    pings: Interval,
}

impl Feed {
    /// Given as `since`, it makes a feed begin with the present keys: `gap`, a `snapshot` of each key, `live`, and then
    /// the changes. A change may be older than its key's snapshot, so compare their versions. It needs a node of 0.7.0.
    pub const FROM_SNAPSHOT: &'static str = "0";

    fn new(socket: WebSocketStream<Socket>, url: String) -> Self {
        let mut pings = tokio::time::interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { socket, url, pings }
    }

    /// The URL of its gateway.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Waits for the next event. You can drop the future without losing one.
    ///
    /// # Errors
    /// If the feed ended or its gateway is silent. [`ClientError::Unexpected`] if the gateway sent no valid event.
    pub async fn next(&mut self) -> Result<EventJson, ClientError> {
        self.next_keyed().await.map(|event| event.json)
    }

    /// Like [`Feed::next`], with the name of a binary key and the type of a collection.
    ///
    /// # Errors
    /// As for [`Feed::next`].
    pub async fn next_keyed(&mut self) -> Result<FeedMessage, ClientError> {
        loop {
            tokio::select! {
                // Read waiting messages before checking for silence.
                biased;
                message = self.socket.next() => match message {
                    Some(Ok(Message::Text(text))) => return self.event(text.as_str()),
                    Some(Ok(Message::Close(Some(frame)))) if !frame.reason.is_empty() => {
                        return Err(self.ended(frame.reason.to_string()));
                    }
                    Some(Ok(Message::Close(_))) | None => return Err(self.ended("it was closed".to_owned())),
                    Some(Ok(_)) => {}
                    Some(Err(error)) => return Err(self.ended(root_cause(&error))),
                },
                _ = self.pings.tick() => {
                    if self.socket.get_ref().heard_at().elapsed() > SILENCE_MAX {
                        return Err(self.ended("the gateway has gone silent".to_owned()));
                    }
                    if let Err(error) = self.socket.send(Message::Ping(Bytes::new())).await {
                        return Err(self.ended(root_cause(&error)));
                    }
                }
            }
        }
    }

    fn event(&self, text: &str) -> Result<FeedMessage, ClientError> {
        serde_json::from_str(text).map_err(|error| ClientError::Unexpected {
            url: self.url.clone(),
            reason: format!("a message of the feed is not as agreed: {error}"),
        })
    }

    fn ended(&self, reason: String) -> ClientError {
        ClientError::FeedEnded { url: self.url.clone(), reason }
    }
}

/// Explains `failure` if it is how releases up to 0.6.0 refuse [`Feed::FROM_SNAPSHOT`]: as a bad cursor.
pub(super) fn lacks_snapshots(failure: &Failure) -> Option<ClientError> {
    let Failure::Final(error @ ClientError::Refused { url, problem }) = failure else { return None };
    if !error.is_problem("bad-request") {
        return None;
    }
    let detail = "a feed that begins with the present keys needs a node of 0.7.0 or later; upgrade this one".to_owned();
    Some(ClientError::Refused { url: url.clone(), problem: Box::new(ProblemJson { detail, ..(**problem).clone() }) })
}

/// Why a feed could not be opened.
enum Refusal {
    Redirect(String),
    Failure(Failure),
}

impl Inner {
    /// Opens the feed of `gateway` and follows redirects. Also returns the gateway that opened it. Boxed like
    /// [`Inner::exchange`].
    pub(super) fn open_feed<'a>(
        &'a self,
        gateway: &'a GatewayUrl,
        target: &'a str,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(Feed, Uri), Failure>> {
        Box::pin(self.open_feed_by(gateway, target, deadline))
    }

    async fn open_feed_by(
        &self,
        gateway: &GatewayUrl,
        target: &str,
        deadline: Instant,
    ) -> Result<(Feed, Uri), Failure> {
        let mut uri = gateway.uri(target).map_err(Failure::Final)?;
        for _ in 0..=REDIRECTS_MAX {
            let url = root_of(&uri);
            match timeout_at(deadline, self.open_feed_at(&uri)).await {
                Ok(Ok(socket)) => return Ok((Feed::new(socket, url), uri)),
                Ok(Err(Refusal::Redirect(location))) => {
                    uri = redirected(&uri, &location)
                        .map_err(|reason| Failure::Final(ClientError::Unexpected { url, reason }))?;
                }
                Ok(Err(Refusal::Failure(failure))) => return Err(failure),
                Err(_) => {
                    let reason = "silent until the deadline".to_owned();
                    return Err(Failure::Definite(ClientError::NoAnswer { url, reason }));
                }
            }
        }
        let reason = format!("more than {REDIRECTS_MAX} redirects: the leader is changing");
        Err(Failure::Definite(ClientError::NoAnswer { url: root_of(&uri), reason }))
    }

    async fn open_feed_at(&self, uri: &Uri) -> Result<WebSocketStream<Socket>, Refusal> {
        let url = root_of(uri);
        let definite = |error| Refusal::Failure(Failure::Definite(error));
        let stream = self
            .connect(uri)
            .await
            .map_err(|reason| definite(ClientError::Unreachable { urls: url.clone(), reason }))?;
        let mut request = uri
            .to_string()
            .replacen("http", "ws", 1)
            .into_client_request()
            .map_err(|error| definite(ClientError::BadUrl { url: url.clone(), reason: root_cause(&error) }))?;
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        // Frames may be as large as messages. The library's default would refuse large values.
        let config = WebSocketConfig::default()
            .max_message_size(Some(MESSAGE_BYTES_MAX))
            .max_frame_size(Some(MESSAGE_BYTES_MAX));
        match client_async_with_config(request, stream, Some(config)).await {
            Ok((socket, _)) => Ok(socket),
            Err(SocketError::Http(response)) => {
                let status = response.status();
                if let (307 | 308, Some(location)) = (status.as_u16(), response.headers().get(LOCATION)) {
                    return Err(Refusal::Redirect(String::from_utf8_lossy(location.as_bytes()).into_owned()));
                }
                let problem =
                    response.body().as_deref().and_then(|body| serde_json::from_slice::<ProblemJson>(body).ok());
                let again = matches!(status.as_u16(), 429 | 502..=504);
                let reason = format!("HTTP status {status} to a WebSocket request");
                let error = match problem {
                    Some(problem) => ClientError::Refused { url, problem: Box::new(problem) },
                    // From a proxy that reaches no gateway.
                    None if again => ClientError::NoAnswer { url, reason },
                    None => ClientError::Unexpected { url, reason },
                };
                Err(Refusal::Failure(if again { Failure::Definite(error) } else { Failure::Final(error) }))
            }
            Err(error) => Err(definite(match refusal_of_certificate(&error) {
                Some(reason) => ClientError::Unreachable { urls: url, reason },
                None => ClientError::NoAnswer { url, reason: root_cause(&error) },
            })),
        }
    }

    /// Connects to the URI's host and port.
    async fn connect(&self, uri: &Uri) -> Result<Socket, String> {
        let authority = uri.authority().ok_or("the URL has no host")?;
        let host = authority.host().trim_start_matches('[').trim_end_matches(']');
        let connecting = async {
            let stream = TcpStream::connect((host, port_of(uri))).await?;
            stream.set_nodelay(true)?;
            self.trust.secure(uri, stream).await
        };
        let connected = timeout(CONNECT_TIMEOUT, connecting).await;
        connected.map_err(|_| format!("no answer within {CONNECT_TIMEOUT:?}"))?.map_err(|error| root_cause(&error))
    }
}
