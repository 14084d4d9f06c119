//! Reads request bodies within limits on their size, on the memory of all bodies together, and on time.
//!
//! The time limit grows with the received bytes. So a large value passes over a slow line, and one byte every nine
//! seconds doesn't.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt as _};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use jumpgate_types::api::Error;
use jumpgate_types::api::metered_json::Meter;
use jumpgate_types::base::Blob;
use tokio::time::{Instant, timeout_at};
use warp::http::header::{CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING};
use warp::http::{HeaderMap, Request};

use crate::GatewayOptions;
use crate::http::problem::Problem;
use crate::pool::{Charge, Pool, Purpose};

/// The minimum average speed of a body.
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;
/// Once this much has arrived, `Content-Length` is believed, and the whole body is charged and allocated. Otherwise
/// many uploads would each get a part of the memory, and none would get enough.
const CREDIBLE_BYTES: usize = 64 << 10;
/// The charge for a value, in percent of its size: the body, and its frame to the primary. If this node is the primary,
/// the body counts as data, and the charge is for the frames to the backups.
const VALUE_PERCENT: usize = 200;
/// The charge for JSON, in percent of its size. JSON is first copied into strings and then decoded.
const JSON_PERCENT: usize = 250;
/// A body of one chunk is copied if it is smaller than this. A chunk is a slice of the parser's read buffer of up to 64
/// KiB and keeps all of it alive; without the copy a value of ten bytes would take the memory of thousands.
const SHARED_CHUNK_BYTES_MIN: usize = 32 << 10;
/// How much of a body is discarded after an early answer.
const LINGER_BYTES_MAX: usize = 64 << 20;
/// How long discarding a body may take.
const LINGER: Duration = Duration::from_secs(5);

/// An unread request body.
pub(crate) struct Body<S> {
    stream: S,
    /// Whether there may be bytes left to read.
    unread: bool,
    /// `Content-Length`.
    announced: Option<u64>,
    /// The client sends the body only after "100 Continue".
    expects_continue: bool,
}

impl<S, B, E> Body<S>
where
    S: Stream<Item = Result<B, E>> + Send + Unpin + 'static,
    B: Buf,
{
    /// The body in `stream`, with its `headers`.
    pub(crate) fn new(stream: S, headers: &HeaderMap) -> Self {
        let announced = headers
            .get(CONTENT_LENGTH)
            .and_then(|length| length.to_str().ok())
            .and_then(|length| length.parse::<u64>().ok());
        let unread = announced.is_some_and(|length| length > 0) || headers.contains_key(TRANSFER_ENCODING);
        Self { stream, unread, announced, expects_continue: unread && headers.contains_key(EXPECT) }
    }

    /// Reads a value. Keep the charge until the request is answered.
    pub(crate) async fn read(&mut self, options: &GatewayOptions, pool: &Arc<Pool>) -> Result<(Blob, Charge), Problem> {
        self.read_within(BodyLimit::Value(options.value_bytes_max), options, pool).await
    }

    /// Reads the whole body.
    pub(crate) async fn read_within(
        &mut self,
        limit: BodyLimit,
        options: &GatewayOptions,
        pool: &Arc<Pool>,
    ) -> Result<(Blob, Charge), Problem> {
        self.collect(Intake::new(limit, VALUE_PERCENT, options, pool)).await
    }

    /// Reads a body of JSON. The charge includes the memory for its strings, and [`parse`] adds the rest.
    pub(crate) async fn read_json(
        &mut self,
        limit: BodyLimit,
        options: &GatewayOptions,
        pool: &Arc<Pool>,
    ) -> Result<(Blob, Charge), Problem> {
        self.collect(Intake::new(limit, JSON_PERCENT, options, pool)).await
    }

    async fn collect(&mut self, mut intake: Intake) -> Result<(Blob, Charge), Problem> {
        if let Some(announced) = self.announced.filter(|&announced| announced > intake.limit.bytes() as u64) {
            return Err(intake.limit.exceeded_by(announced));
        }
        let Some(first) = self.chunk(&mut intake).await? else { return Ok((Blob::default(), intake.charge)) };
        let Some(second) = self.chunk(&mut intake).await? else {
            let shared = first.len() >= SHARED_CHUNK_BYTES_MIN;
            return Ok((Blob(if shared { first } else { Bytes::copy_from_slice(&first) }), intake.charge));
        };
        let mut collected = Vec::with_capacity(intake.expected);
        for chunk in [first, second] {
            collected.extend_from_slice(&chunk);
        }
        while let Some(chunk) = self.chunk(&mut intake).await? {
            if intake.expected > intake.arrived {
                collected.reserve_exact(intake.expected - collected.len());
            }
            collected.extend_from_slice(&chunk);
        }
        // Spare capacity would stay allocated as long as the value.
        collected.shrink_to_fit();
        Ok((Blob::from(collected), intake.charge))
    }

    /// The next chunk, counted and charged.
    async fn chunk(&mut self, intake: &mut Intake) -> Result<Option<Bytes>, Problem> {
        loop {
            // Reading the body sends "100 Continue".
            self.expects_continue = false;
            let Ok(next) = timeout_at(intake.timing.deadline(), self.stream.next()).await else {
                return Err(Problem::body_too_slow());
            };
            match next {
                None => return self.end(intake.arrived as u64).map(|()| None),
                Some(Err(_)) => {
                    self.unread = false;
                    return Err(Problem::bad_request("the body broke off or is framed wrongly"));
                }
                Some(Ok(mut chunk)) => {
                    let chunk = chunk.copy_to_bytes(chunk.remaining());
                    intake.on_arrival(chunk.len(), self.announced)?;
                    if !chunk.is_empty() {
                        return Ok(Some(chunk));
                    }
                }
            }
        }
    }

    /// The next bytes of a body that is processed while it arrives; `None` at its end. Only the time spent waiting for
    /// the client counts against `pace`.
    pub(crate) async fn next(&mut self, pace: &mut Pace) -> Result<Option<Bytes>, Problem> {
        loop {
            let begun = Instant::now();
            self.expects_continue = false;
            let Ok(next) = timeout_at(begun + pace.left(), self.stream.next()).await else {
                return Err(Problem::body_too_slow());
            };
            pace.waited += begun.elapsed();
            match next {
                None => return self.end(pace.bytes).map(|()| None),
                Some(Err(_)) => {
                    self.unread = false;
                    return Err(Problem::bad_request("the body broke off or is framed wrongly"));
                }
                Some(Ok(mut chunk)) if chunk.has_remaining() => {
                    let chunk = chunk.copy_to_bytes(chunk.remaining());
                    pace.bytes += chunk.len() as u64;
                    return Ok(Some(chunk));
                }
                Some(Ok(_)) => {}
            }
        }
    }

    /// Checks the length at the end of the body.
    fn end(&mut self, arrived: u64) -> Result<(), Problem> {
        self.unread = false;
        match self.announced {
            Some(announced) if announced != arrived => {
                Err(Problem::bad_request(format!("the body broke off: {arrived} of {announced} bytes came")))
            }
            _ => Ok(()),
        }
    }

    pub(crate) const fn announced(&self) -> Option<u64> {
        self.announced
    }

    /// Refuses a request that has a body. Its length needn't be announced.
    pub(crate) async fn refuse_content(&mut self, why: &'static str, options: &GatewayOptions) -> Result<(), Problem> {
        let is_announced = self.announced.is_some_and(|bytes| bytes > 0);
        let has_content = is_announced || self.next(&mut Pace::new(options.body_timeout)).await?.is_some();
        if has_content { Err(Problem::bad_request(why)) } else { Ok(()) }
    }

    /// Discards the rest of the body after an early answer. Closing the connection with unread bytes would reset it,
    /// and the client would never see the answer. A client that waits for "100 Continue" sends nothing.
    pub(crate) fn discard(self) {
        if !self.unread || self.expects_continue {
            return;
        }
        let mut stream = self.stream;
        tokio::spawn(async move {
            let deadline = Instant::now() + LINGER;
            let mut thrown_away = 0;
            while let Ok(Some(Ok(chunk))) = timeout_at(deadline, stream.next()).await {
                thrown_away += chunk.remaining();
                if thrown_away > LINGER_BYTES_MAX {
                    break;
                }
            }
        });
    }
}

/// Lets `read` turn a body into its types, and adds their memory to `charge` while they grow.
pub(crate) fn parse<T>(charge: &mut Charge, read: impl FnOnce(&Meter<'_>) -> Result<T, String>) -> Result<T, Problem> {
    let (charge, refusal) = (RefCell::new(charge), Cell::new(None));
    let grant = |bytes| {
        refusal.set(refusal.get().or_else(|| charge.borrow_mut().add(bytes).err()));
        refusal.get().is_none()
    };
    let parsed = read(&Meter::new(&grant));
    // A batch would blame the refusal on one of its operations, and go on.
    match refusal.get() {
        Some(refusal) => Err(refusal.into()),
        None => parsed.map_err(Problem::bad_request),
    }
}

/// The same as [`Body::discard`], for a request that no route has seen.
pub(crate) fn discard(request: Request<Incoming>) {
    let (head, body) = request.into_parts();
    Body::new(body.into_data_stream(), &head.headers).discard();
}

/// The kind of a body, and its maximum size.
#[derive(Clone, Copy)]
pub(crate) enum BodyLimit {
    Value(usize),
    Batch(usize),
}

impl BodyLimit {
    const fn bytes(self) -> usize {
        match self {
            Self::Value(bytes) | Self::Batch(bytes) => bytes,
        }
    }

    fn exceeded_by(self, bytes: u64) -> Problem {
        match self {
            Self::Value(limit) => Problem::from(Error::ValueTooLarge { bytes, bytes_max: limit as u64 }),
            Self::Batch(limit) => {
                Problem::batch_too_large(format!("the batch has {bytes} bytes of JSON; at most {limit} are allowed"))
            }
        }
    }
}

/// The limits of a body that is read whole, and how much of it has come.
struct Intake {
    limit: BodyLimit,
    timing: ChunkDeadline,
    charge: Charge,
    /// The charge in percent of `expected`.
    percent: usize,
    arrived: usize,
    /// The announced length once it is credible, otherwise `arrived`.
    expected: usize,
}

impl Intake {
    fn new(limit: BodyLimit, percent: usize, options: &GatewayOptions, pool: &Arc<Pool>) -> Self {
        let (timing, charge) = (ChunkDeadline::new(options.body_timeout), pool.charge(Purpose::Request));
        Self { limit, timing, charge, percent, arrived: 0, expected: 0 }
    }

    fn on_arrival(&mut self, bytes: usize, announced: Option<u64>) -> Result<(), Problem> {
        self.arrived += bytes;
        if self.arrived > self.limit.bytes() {
            return Err(self.limit.exceeded_by(self.arrived as u64));
        }
        let credible = announced.filter(|_| self.arrived >= CREDIBLE_BYTES);
        self.expected = self.arrived.max(credible.unwrap_or(0) as usize);
        self.charge.resize((self.expected as u64 * self.percent as u64 / 100) as usize)?;
        self.timing.on_arrival(self.arrived as u64);
        Ok(())
    }
}

/// The deadline of the next chunk.
struct ChunkDeadline {
    begin: Instant,
    pause_max: Duration,
    deadline: Instant,
}

impl ChunkDeadline {
    fn new(pause_max: Duration) -> Self {
        let begin = Instant::now();
        Self { begin, pause_max, deadline: begin + pause_max }
    }

    const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Limits the pause after this chunk and the average speed of all.
    fn on_arrival(&mut self, bytes: u64) {
        let at_this_pace = self.begin + self.pause_max + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        self.deadline = at_this_pace.min(Instant::now() + self.pause_max);
    }
}

/// Time limits for a long body.
pub(crate) struct Pace {
    pause_max: Duration,
    /// The time spent waiting for the client.
    waited: Duration,
    /// The received bytes.
    bytes: u64,
}

impl Pace {
    pub(crate) const fn new(pause_max: Duration) -> Self {
        Self { pause_max, waited: Duration::ZERO, bytes: 0 }
    }

    /// How long the next bytes may take. Limits each pause and the average speed.
    fn left(&self) -> Duration {
        let at_this_pace = self.pause_max + Duration::from_secs(self.bytes / BYTES_PER_SECOND_MIN);
        at_this_pace.saturating_sub(self.waited).min(self.pause_max)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use warp::http::HeaderValue;
    use warp::http::Method;

    use super::*;

    /// Reads a body of these chunks. Gives the value, or the problem's status.
    async fn read(chunks: Vec<Vec<u8>>, announced: Option<u64>, options: &GatewayOptions) -> Result<Blob, u16> {
        let mut headers = HeaderMap::new();
        if let Some(announced) = announced {
            headers.insert(CONTENT_LENGTH, HeaderValue::from(announced));
        }
        let stream = stream::iter(chunks.into_iter().map(|chunk| Ok::<_, warp::Error>(Bytes::from(chunk))));
        let pool = options.pool_or_new();
        let result = match Body::new(stream, &headers).read(options, &pool).await {
            Ok((blob, _charge)) => Ok(blob),
            Err(problem) => Err(problem.into_response(&Method::PUT).status().as_u16()),
        };
        assert_eq!(pool.used_bytes(), 0, "a charge was not given back");
        result
    }

    #[tokio::test]
    async fn bodies_are_collected_whole_and_refused_over_the_limits() {
        let options = GatewayOptions { value_bytes_max: 100_000, bodies_bytes_max: 180_000, ..Default::default() };
        let piece = |bytes: usize| (0..bytes).map(|at| at as u8).collect::<Vec<u8>>();
        for chunks in [vec![], vec![10], vec![40_000], vec![10, 0, 20], vec![30_000, 30_000, 20_000]] {
            let chunks: Vec<Vec<u8>> = chunks.into_iter().map(piece).collect();
            let whole = chunks.concat();
            let announced = [None, Some(whole.len() as u64)];
            for announced in announced {
                let read = read(chunks.clone(), announced, &options).await;
                assert_eq!(read.as_deref(), Ok(whole.as_slice()), "{} chunks", chunks.len());
            }
        }
        assert_eq!(read(vec![], Some(100_001), &options).await, Err(413), "the announced length is not believed");
        let large = GatewayOptions { bodies_bytes_max: usize::MAX, ..options.clone() };
        assert_eq!(read(vec![piece(60_000), piece(40_001)], None, &large).await, Err(413));
        assert_eq!(read(vec![piece(60_000), piece(30_001)], None, &options).await, Err(429));
    }

    #[test]
    fn a_trickle_has_no_more_time_than_its_bytes_give_it() {
        let mut timing = ChunkDeadline::new(Duration::from_secs(10));
        timing.begin = timing.begin.checked_sub(Duration::from_secs(60)).expect("the machine runs for a minute");
        timing.on_arrival(1000);
        assert!(timing.deadline() < Instant::now(), "a kilobyte in a minute was enough");
        timing.on_arrival(60 * BYTES_PER_SECOND_MIN);
        assert!(timing.deadline() > Instant::now(), "a steady pace was not");
    }

    #[tokio::test]
    async fn a_stored_value_keeps_no_spare_memory() {
        let chunks = vec![vec![1; 50_000], vec![2; 50_000], vec![3; 1]];
        let blob = read(chunks, None, &GatewayOptions::default()).await.expect("within the limits");
        let bytes: Vec<u8> = blob.0.into();
        assert_eq!(bytes.capacity(), bytes.len());
    }
}
