//! HTTP/2: bodies without a length, and answers that wait for their client while others continue.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use jumpgate_gateway::GatewayOptions;
use jumpgate_gateway::files::CHUNK_BYTES;
use jumpgate_gateway::pool::{Pool, Purpose};
use jumpgate_testing::raw_http::{Served, soon};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::pool::{small_node, until};

type Content = BoxBody<Bytes, Infallible>;

/// A connection whose client accepts `window` bytes of an answer before it reads them.
async fn connect(served: &Served, window: u32) -> SendRequest<Content> {
    let stream = TcpStream::connect(served.address).await.expect("it listens");
    let mut builder = Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(window);
    let (sender, connection) = soon(builder.handshake(TokioIo::new(stream))).await.expect("HTTP/2");
    tokio::spawn(connection);
    sender
}

async fn ask(sender: &mut SendRequest<Content>, method: &str, path: &str, body: Content) -> Response<Incoming> {
    let request = Request::builder().method(method).uri(format!("http://localhost{path}")).body(body);
    soon(sender.send_request(request.expect("a request"))).await.expect("an answer")
}

fn whole(bytes: &[u8]) -> Content {
    Full::new(Bytes::copy_from_slice(bytes)).boxed()
}

/// A body without a length.
fn streamed(pieces: &'static [&'static [u8]]) -> Content {
    let frames = pieces.iter().map(|piece| Ok(Frame::data(Bytes::from_static(piece))));
    StreamBody::new(stream::iter(frames)).boxed()
}

#[tokio::test]
async fn a_refused_head_request_has_no_body() {
    let served = Served::new().await;
    let mut sender = connect(&served, 1000).await;
    let request = Request::builder().method("HEAD").uri("http://example.org/v1/kv/a").body(whole(b""));
    let answer = soon(sender.send_request(request.expect("a request"))).await.expect("an answer");
    assert_eq!(
        (answer.status().as_u16(), &answer.headers()["cache-control"]),
        (421, &"no-cache".parse().expect("valid"))
    );
    assert!(answer.into_body().collect().await.expect("it ends without an error").to_bytes().is_empty());
}

#[tokio::test]
async fn an_answer_that_is_not_read_ends_and_takes_no_room_from_uploads() {
    let options = GatewayOptions {
        bodies_bytes_max: 12 * CHUNK_BYTES,
        write_timeout: Duration::from_millis(300),
        ..Default::default()
    };
    let served = Served::start(options).await;
    let file = vec![b'x'; 6 * CHUNK_BYTES];
    assert_eq!(served.ask("PUT /v1/files/a", &file).await.status, 201);
    let mut sender = connect(&served, 1000).await;
    let unread = ask(&mut sender, "GET", "/v1/files/a", whole(b"")).await;
    assert_eq!(unread.status(), 200);
    assert_eq!(
        served.ask("PUT /v1/files/b", &file[..2 * CHUNK_BYTES]).await.status,
        201,
        "uploads have their own room"
    );
    // The client still has the connection and the stream open, but the memory for downloads is free again.
    soon(async { while served.get("/v1/files/a").await.status != 200 {} }).await;
    assert!(soon(unread.into_body().collect()).await.is_err(), "half an answer passed for a whole one");
    let head = ask(&mut sender, "HEAD", "/v1/files/a", whole(b"")).await;
    assert_eq!(head.status(), 200, "the connection continues");
}

#[tokio::test]
async fn streams_are_charged_and_those_that_do_not_fit_are_reset() {
    let (served, pool) = small_node().await;
    assert_eq!(served.ask("PUT /v1/kv/a", &[b'x'; 4000]).await.status, 201);
    let mut sender = connect(&served, 1 << 20).await;
    served.core.state().hangs = true;
    let request = |padding: usize| {
        let request = Request::delete("http://localhost/v1/kv/a?timeout=1m").header("x-padding", "x".repeat(padding));
        request.body(whole(b"")).expect("a request")
    };
    let waiting = sender.send_request(request(12_000));
    until(|| served.core.state().hanging.len() == 1).await;
    assert!(pool.used_bytes() > 12_000 + (16 << 10) + (20 << 10), "{}", pool.used_bytes());
    let others: Vec<_> = std::iter::from_fn(|| pool.reserve(Purpose::Request, 4096).ok()).collect();
    assert!(soon(sender.send_request(request(1))).await.is_err());
    assert_eq!(served.core.state().hanging.len(), 1, "a request that was reset has begun");
    drop((others, waiting));
    served.core.state().hangs = false;
    assert_eq!(ask(&mut sender, "HEAD", "/v1/kv/a", whole(b"")).await.status(), 200, "the connection continues");
    drop(sender);
    until(|| pool.used_bytes() == 0).await;
}

#[tokio::test]
async fn a_large_value_comes_whole_however_small_the_window_is() {
    let served = Served::new().await;
    let value: Vec<u8> = (0..1_000_000_usize).map(|at| ((at * 31) >> 3) as u8).collect();
    assert_eq!(served.ask("PUT /v1/kv/a", &value).await.status, 201);
    for window in [1 << 10, 1 << 20] {
        let mut sender = connect(&served, window).await;
        let answer = ask(&mut sender, "GET", "/v1/kv/a", whole(b"")).await;
        assert_eq!(answer.headers()["content-length"], value.len().to_string());
        let body = soon(answer.into_body().collect()).await.expect("all of it").to_bytes();
        assert!(body == value, "{} bytes", body.len());
    }
}

#[tokio::test]
async fn a_folder_takes_no_content_of_unknown_length() {
    let served = Served::new().await;
    let mut sender = connect(&served, 1 << 20).await;
    assert_eq!(ask(&mut sender, "PUT", "/v1/files/a/", streamed(&[b"", b"lost"])).await.status(), 400);
    assert_eq!(served.get("/v1/files/a/").await.status, 404);
    assert_eq!(ask(&mut sender, "PUT", "/v1/files/a/", streamed(&[b""])).await.status(), 201);
    assert_eq!(ask(&mut sender, "PUT", "/v1/files/b/", whole(b"")).await.status(), 201);
}

/// A frame: its length, type, flags and stream, then the payload.
fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = u8::try_from(payload.len()).expect("a short one");
    [&[0, 0, length, kind, flags, 0, 0, 0, stream], payload].concat()
}

/// A proxy that loses its client resets the stream without an error, and hyper takes this for the end of the body.
#[tokio::test]
async fn half_a_value_is_none_though_its_stream_ends_without_an_error() {
    let served = Served::new().await;
    let mut stream = TcpStream::connect(served.address).await.expect("it listens");
    // Indices in HPACK's static table, RFC 7541: method (2), http (6), path (4), authority (1), content-length (28).
    let head = |method: &[u8], more: &[u8]| {
        let named = |index: &[u8], value: &[u8]| [index, &[value.len() as u8], value].concat();
        let own = [named(&[2], method), vec![0x86], named(&[4], b"/v1/kv/a"), named(&[1], b"localhost")];
        [own.concat(), more.to_vec()].concat()
    };
    let broken_off = |stream, length: &[u8]| {
        [frame(1, 4, stream, &head(b"PUT", length)), frame(0, 0, stream, b"hello"), frame(3, 0, stream, &[0; 4])]
            .concat()
    };
    let frames = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(4, 0, 0, b""),
        broken_off(1, b"\x0f\x0d\x0210"),
        broken_off(3, b""),
        frame(1, 5, 5, &head(b"GET", b"")),
    ];
    stream.write_all(&frames.concat()).await.expect("it is open");
    let mut answer = Vec::new();
    // The answer to the last request is a frame of headers on stream 5.
    let is_answer = |seen: &[u8]| seen.windows(6).any(|seen| seen[0] == 1 && seen[2..] == [0, 0, 0, 5]);
    soon(async {
        while !is_answer(&answer) {
            assert!(stream.read_buf(&mut answer).await.expect("it is open") > 0, "{answer:?}");
        }
    })
    .await;
    tokio::time::sleep(Duration::from_millis(20)).await;
    let writes = served.core.state().requests.iter().filter(|request| request.operation.is_write()).count();
    assert_eq!(writes, 0, "half a value was stored");
}

#[tokio::test]
async fn connections_close_after_their_answers_once_too_many_buffers_have_grown() {
    // The buffers may grow by 1 MiB, which is enough for about thirty such bodies.
    let served = Served::start(GatewayOptions { pool: Some(Pool::new(4 << 20)), ..Default::default() }).await;
    let body = vec![b'x'; 60_000];
    let mut senders = Vec::new();
    while senders.iter().all(|sender: &SendRequest<Content>| !sender.is_closed()) {
        assert!(senders.len() < 70, "all stay open");
        let mut sender = connect(&served, 1000).await;
        assert!(ask(&mut sender, "PUT", "/v1/kv/a", whole(&body)).await.status().is_success());
        senders.push(sender);
    }
    assert!(!senders[0].is_closed());
}
