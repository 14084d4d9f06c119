//! Measures writes and reads: the replicas of one partition alone, and three nodes over loopback.
//!
//! `cargo bench --bench replication`
//!
//! | group | what is measured |
//! |---|---|
//! | `one partition, two backups` | three replicas in one thread, with messages passed as values or as frames |
//! | `three nodes, in the call` | three nodes in this process; 32 tasks call the leader's core |
//! | `three nodes, over HTTP` | the same nodes; 32 connections to the leader's gateway, one request in flight on each |
//!
//! The nodes and their clients share this process and its processors, so use these figures only to compare versions.
//! `benches/run.py http` measures the servers alone.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant as WallInstant};

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use jumpgate::config::TimingConfig;
use jumpgate_gateway::service::Core;
use jumpgate_testing::cluster::Builder;
use jumpgate_testing::wait::until;
use jumpgate_types::api::{Consistency, Key, Operation, Request};
use jumpgate_workloads::trio::{COPIES, Carrier, Trio, VALUE, put};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const KEYS: usize = 10_000;
const CLIENTS: usize = 32;

fn key_text(number: usize) -> String {
    format!("key-{:07}", number % KEYS)
}

// ---- one partition ---------------------------------------------------------------------------------------------

fn one_partition(criterion: &mut Criterion) {
    let keys: Vec<Key> = (0..KEYS).map(|nth| key_text(nth).parse().expect("it is a key")).collect();
    let mut group = criterion.benchmark_group("one partition, two backups");
    for (name, carrier) in [("values", Carrier::Values), ("frames", Carrier::Frames)] {
        for at_once in [1, 32] {
            let mut trio = Trio::new(carrier);
            let mut next = 0;
            group.throughput(Throughput::Elements(at_once as u64));
            group.bench_function(BenchmarkId::new(name, format!("{at_once} at once")), |bencher| {
                bencher.iter(|| {
                    next = (next + at_once) % (KEYS - at_once);
                    trio.put_all(&keys[next..next + at_once]);
                });
            });
            if trio.frames > 0 {
                let writes = trio.answered as f64;
                let (frames, bytes) = (trio.frames as f64 / writes, trio.frame_bytes as f64 / writes);
                println!("{name}, {at_once} at once: {frames:.2} frames and {bytes:.0} bytes of frames a write");
            }
        }
    }
}

// ---- three nodes -----------------------------------------------------------------------------------------------

#[derive(Clone, Copy)]
enum Kind {
    Put,
    Get,
}

/// Divides `iterations` among the clients.
fn parts(iterations: u64) -> impl Iterator<Item = std::ops::Range<usize>> {
    let (count, clients) = (iterations as usize, CLIENTS);
    (0..clients).map(move |client| count * client / clients..count * (client + 1) / clients)
}

/// The time that 32 tasks need for `iterations` calls of `core`.
async fn time_calls(core: &Arc<dyn Core>, kind: Kind, iterations: u64) -> Duration {
    let start = WallInstant::now();
    let mut tasks = JoinSet::new();
    for part in parts(iterations) {
        let core = Arc::clone(core);
        tasks.spawn(async move {
            for number in part {
                let key: Key = key_text(number * 7919).parse().expect("it is a key");
                let operation = match kind {
                    Kind::Put => put(key),
                    Kind::Get => Operation::Get { key, consistency: Consistency::Linearizable },
                };
                core.submit(Request::new(operation, 5000)).wait().await.expect("it is answered");
            }
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended.expect("no task panicked");
    }
    start.elapsed()
}

/// The time that all of `connections` need for `iterations` requests.
async fn time_requests(connections: &mut Vec<Connection>, kind: Kind, iterations: u64) -> Duration {
    let start = WallInstant::now();
    let mut tasks = JoinSet::new();
    for (part, mut connection) in parts(iterations).zip(connections.drain(..)) {
        tasks.spawn(async move {
            for number in part {
                connection.ask(kind, &key_text(number * 7919)).await.expect("it is answered");
            }
            connection
        });
    }
    while let Some(ended) = tasks.join_next().await {
        connections.push(ended.expect("no task panicked"));
    }
    start.elapsed()
}

/// A client's connection. It knows just enough HTTP to find the end of an answer.
struct Connection {
    stream: TcpStream,
    request: Vec<u8>,
    answer: Vec<u8>,
}

impl Connection {
    async fn open(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, request: Vec::new(), answer: Vec::new() })
    }

    async fn ask(&mut self, kind: Kind, key: &str) -> io::Result<()> {
        use std::io::Write as _;
        self.request.clear();
        match kind {
            Kind::Get => write!(self.request, "GET /v1/kv/{key} HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n")?,
            Kind::Put => {
                let length = VALUE.len();
                write!(
                    self.request,
                    "PUT /v1/kv/{key} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: {length}\r\n\r\n"
                )?;
                self.request.extend_from_slice(&VALUE);
            }
        }
        self.stream.write_all(&self.request).await?;
        self.answer.clear();
        while !is_complete(&self.answer)? {
            if self.stream.read_buf(&mut self.answer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }
}

/// Whether `answer` is complete; an error if it reports a failure.
fn is_complete(answer: &[u8]) -> io::Result<bool> {
    let Some(head_bytes) = answer.windows(4).position(|end| end == b"\r\n\r\n").map(|at| at + 4) else {
        return Ok(false);
    };
    let head = std::str::from_utf8(&answer[..head_bytes]).map_err(io::Error::other)?;
    if !head.starts_with("HTTP/1.1 2") {
        return Err(io::Error::other(head.to_owned()));
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let body_bytes: usize = length.map_or(Ok(0), str::parse).map_err(io::Error::other)?;
    Ok(answer.len() >= head_bytes + body_bytes)
}

fn three_nodes(criterion: &mut Criterion) {
    let cluster = Builder::new("bench", COPIES).timing(TimingConfig::default()).start(|_| {});
    let runtime = &cluster.runtime;
    let leader = until("a node leads", || cluster.cores().position(|core| core.health().leader));
    let core = cluster.core(leader);
    let mut connections: Vec<Connection> = runtime.block_on(async {
        let mut connections = Vec::new();
        for _ in 0..CLIENTS {
            connections.push(Connection::open(cluster.ports[leader].gateway).await.expect("the gateway listens"));
        }
        connections
    });
    // Store all keys, so that reads find them.
    runtime.block_on(time_calls(&core, Kind::Put, KEYS as u64));
    let mut group = criterion.benchmark_group("three nodes, in the call");
    group.throughput(Throughput::Elements(1));
    for (name, kind) in [("put", Kind::Put), ("get", Kind::Get)] {
        group.bench_function(name, |bencher| {
            bencher.iter_custom(|iterations| runtime.block_on(time_calls(&core, kind, iterations)));
        });
    }
    group.finish();
    let mut group = criterion.benchmark_group("three nodes, over HTTP");
    group.throughput(Throughput::Elements(1));
    for (name, kind) in [("put", Kind::Put), ("get", Kind::Get)] {
        group.bench_function(name, |bencher| {
            bencher.iter_custom(|iterations| runtime.block_on(time_requests(&mut connections, kind, iterations)));
        });
    }
    group.finish();
}

fn short() -> Criterion {
    Criterion::default()
        .sample_size(20)
        .warm_up_time(Duration::from_millis(500))
        .measurement_time(Duration::from_secs(3))
}

criterion_group!(name = benches; config = short(); targets = one_partition, three_nodes);
criterion_main!(benches);
