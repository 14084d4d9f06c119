//! Passes an operator's request to the leader's gateway, and the dashboard's question to the node that it names.
//!
//! Clients' requests travel between nodes over the stream plane. Operators' requests are few, so they go over HTTP,
//! each on its own connection, to the configured address of the other gateway. A header marks them, and a marked
//! request isn't passed on again. Otherwise two nodes that take each other for the leader would pass it back and
//! forth.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use jumpgate_types::api::Error;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, TlsStream};
use warp::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use warp::http::{Method, Request, Response as HttpResponse};
use warp::reply::Response;

use crate::http::answers::HandlerResult;
use crate::http::headers::REQUEST_ID;
use crate::http::problem::Problem;
use crate::http::request::call::Call;
use crate::shared::tls::Socket;
use crate::shared::{GRACE, STATUS_TIMEOUT, Shared};

/// Marks a request that another node passed on.
const RELAYED: HeaderName = HeaderName::from_static("jumpgate-relayed");

/// The time-out for the connection to the other gateway.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The largest answer. The longest report is far smaller.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The address of another node's gateway, and how to connect.
struct Peer {
    /// `Host`, and the name on the certificate.
    authority: String,
    address: String,
    tls: Option<Arc<ClientConfig>>,
}

/// Whether the client has to ask the leader itself. Without an authority this node can't verify the leader's
/// certificate, and must not send it the client's token.
pub(crate) fn must_redirect(shared: &Shared) -> bool {
    shared.options.tls.as_ref().is_some_and(|tls| tls.client().is_none())
}

/// Sends the request to the leader's gateway and returns its answer.
pub(crate) async fn relay(shared: &Shared, call: &Call, body: Bytes, wait: Duration, dry_run: bool) -> HandlerResult {
    if call.headers.contains_key(RELAYED) {
        return Err(no_leader("another node takes this one for the leader; they will soon agree".to_owned()));
    }
    let url = shared.core.leadership().leader_url.ok_or_else(|| no_leader("this node knows no leader".to_owned()))?;
    let leader =
        Peer::at(shared, &url).ok_or_else(|| no_leader(format!("it is at {url}, which this node can't speak to")))?;
    let address = &leader.address;
    let stream = match timeout(CONNECT_TIMEOUT, leader.connect()).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return Err(no_leader(format!("its gateway at {address} can't be reached: {error}"))),
        Err(_) => return Err(no_leader(format!("its gateway at {address} can't be reached in time"))),
    };
    let request = request(Method::POST, call, &leader.authority, body).map_err(|_| Problem::internal())?;
    // The leader answers at the deadline itself, with more detail.
    let reason = match timeout(wait + 2 * GRACE, exchange(stream, request)).await {
        Ok(Ok(response)) => return Ok(response),
        Ok(Err(error)) => format!("the connection to the leader's gateway at {address} broke: {error}"),
        Err(_) => format!("the leader's gateway at {address} did not answer in time"),
    };
    Err(if dry_run { no_leader(reason) } else { Error::OutcomeUnknown(reason).into() })
}

/// The answer of the node that the parameter `node` names; `None` if this node is to answer. A browser that reaches one node
/// through a tunnel can't ask the others itself.
pub(crate) async fn to_named_node(shared: &Shared, call: &Call) -> Result<Option<Response>, Problem> {
    let Some(name) = call.query().text("node")? else { return Ok(None) };
    let status = timeout(STATUS_TIMEOUT, shared.core.status()).await;
    let status = status.map_err(|_| Problem::not_ready("this node's state was not available in time"))?;
    if status.node == name {
        return Ok(None);
    }
    let node = status.nodes.iter().find(|node| node.name == name);
    let node = node.ok_or_else(|| Problem::bad_request("the parameter node names no node of this cluster"))?;
    let unreachable = |why: &str| Problem::not_ready_because(format!("this node can't ask {}: {why}", node.name));
    if must_redirect(shared) {
        return Err(unreachable("it needs [security] tls_authority to verify other nodes"));
    }
    let peer = Peer::at(shared, &node.url).filter(|_| !call.headers.contains_key(RELAYED));
    let peer = peer.ok_or_else(|| unreachable("check the addresses in cluster.toml"))?;
    let request = request(Method::GET, call, &peer.authority, Bytes::new()).map_err(|_| Problem::internal())?;
    match timeout(CONNECT_TIMEOUT, async { exchange(peer.connect().await?, request).await }).await {
        Ok(Ok(response)) => Ok(Some(response)),
        Ok(Err(error)) => Err(unreachable(&error.to_string())),
        Err(_) => Err(unreachable("its gateway did not answer in time")),
    }
}

impl Peer {
    /// The gateway that is advertised as `url`; `None` if that needs TLS which this node lacks.
    fn at(shared: &Shared, url: &str) -> Option<Self> {
        let known = shared.options.peers.iter().find(|peer| peer.advertised == url);
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let authority = rest.split('/').next().unwrap_or_default();
        // All nodes of a configuration use TLS or none does, whatever a proxy adds in front.
        let tls = shared.options.tls.as_ref().filter(|_| known.is_some() || scheme == "https");
        let tls = tls.and_then(|tls| tls.client());
        let address = match known {
            Some(peer) => peer.address.clone(),
            None if scheme == "http" || tls.is_some() => authority.to_owned(),
            None => return None,
        };
        Some(Self { authority: authority.to_owned(), address, tls })
    }

    async fn connect(&self) -> io::Result<Socket> {
        let stream = TcpStream::connect(&self.address).await?.into();
        let Some(config) = &self.tls else { return Ok(Socket::Left(stream)) };
        let host = self.authority.rsplit_once(':').map_or(self.authority.as_str(), |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(Arc::clone(config)).connect(name, stream).await?;
        Ok(Socket::Right(Box::new(TlsStream::Client(stream))))
    }
}

fn no_leader(detail: String) -> Problem {
    Error::NoQuorum(detail).into()
}

/// The request for the other node, with the original target and a `Host` that every node accepts.
fn request(
    method: Method,
    call: &Call,
    authority: &str,
    body: Bytes,
) -> Result<Request<Full<Bytes>>, warp::http::Error> {
    let mut request = Request::builder()
        .method(method)
        .uri(call.target())
        .header(HOST, authority)
        .header(RELAYED, HeaderValue::from_static("true"));
    // The other node checks the same token.
    if let Some(authorization) = call.headers.get(AUTHORIZATION) {
        request = request.header(AUTHORIZATION, authorization);
    }
    if let Some(id) = call.headers.get(REQUEST_ID) {
        request = request.header(REQUEST_ID, id);
    }
    if !body.is_empty() {
        request = request.header(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    request.body(Full::new(body))
}

/// Sends one request on its own connection.
async fn exchange(
    stream: Socket,
    request: Request<Full<Bytes>>,
) -> Result<Response, Box<dyn std::error::Error + Send + Sync>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let sending = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        // Dropping the sender closes the connection.
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await?.to_bytes();
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>((head, body))
    };
    let (answer, _) = join(sending, connection).await;
    let (head, body) = answer?;
    let mut response = HttpResponse::new(body.into());
    *response.status_mut() = head.status;
    for name in [CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE] {
        if let Some(value) = head.headers.get(&name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    Ok(response)
}
