//! Jobs that `BRPOP` has popped: they go back if their worker may have dropped them, and only then.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use jumpgate::config::Config;
use jumpgate_testing::processes::{Cluster, Start, add_redis_standalone, until};
use jumpgate_testing::resp::Resp;
use jumpgate_testing::wait::bounded;
use serde_json::json;
use socket2::{SockFilter, SockRef};

/// By then a primary has put back every job that wasn't confirmed.
const SETTLED_WITHIN: Duration = Duration::from_secs(12);
/// The reply to `BRPOP q 0` with the job `job`.
const POPPED: &str = "*2\r\n$1\r\nq\r\n$3\r\njob\r\n";

/// One node whose lease outlasts any delay of a busy machine, so that it sees no fault.
fn calm(config: &mut Config) {
    add_redis_standalone(config);
    let timing = &mut config.timing;
    [timing.election, timing.lease, timing.down] = [3000, 2800, 2900].map(|ms| Some(Duration::from_millis(ms)));
}

async fn connect(cluster: &Cluster, node: usize) -> Resp {
    Resp::connect((Ipv4Addr::LOCALHOST, cluster.redis_standalone_port(node)).into()).await
}

async fn until_answer(client: &mut Resp, command: &str, part: &str) {
    let asking = async {
        while !client.ask(command).await.contains(part) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let asked = tokio::time::timeout(Duration::from_secs(60), asking).await;
    assert!(asked.is_ok(), "{command} never answers {part}");
}

/// A worker's socket. After a first exchange Linux delays its acknowledgements, as it does for every library.
fn worker(cluster: &Cluster, database: usize) -> TcpStream {
    let mut worker = TcpStream::connect(("127.0.0.1", cluster.redis_standalone_port(0))).expect("it listens");
    worker.set_read_timeout(Some(Duration::from_secs(60))).expect("a time-out");
    exchange(&mut worker, &format!("SELECT {database}"), "+OK\r\n");
    worker
}

fn exchange(socket: &mut TcpStream, command: &str, expected: &str) {
    socket.write_all(format!("{command}\r\n").as_bytes()).expect("it is open");
    let mut reply = vec![0; expected.len()];
    socket.read_exact(&mut reply).expect("it answers");
    assert_eq!(String::from_utf8_lossy(&reply), expected, "{command}");
}

fn reset(socket: TcpStream) {
    SockRef::from(&socket).set_linger(Some(Duration::ZERO)).expect("it is open");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_close_or_a_reset_alone_puts_no_job_back() {
    let cluster = Cluster::start_with(1, calm);
    type Ending = fn(TcpStream);
    let endings: [(&str, Ending); 5] = [
        ("a close", drop),
        ("a command and a close", |mut socket| socket.write_all(b"PING\r\n").expect("it is open")),
        ("a command and a reset", |mut socket| {
            socket.write_all(b"PING\r\n").expect("it is open");
            reset(socket);
        }),
        ("a reset", reset),
        ("a reset after 20 ms", |socket| {
            std::thread::sleep(Duration::from_millis(20));
            reset(socket);
        }),
    ];
    for (database, (_, end)) in endings.iter().enumerate() {
        let mut producer = worker(&cluster, database);
        producer.write_all(format!("RPUSH q{}\r\n", " job".repeat(10)).as_bytes()).expect("it is open");
        producer.read_exact(&mut [0; 5]).expect("it answers");
        for _ in 0..10 {
            let mut socket = worker(&cluster, database);
            exchange(&mut socket, "BRPOP q 0", POPPED);
            end(socket);
        }
    }
    std::thread::sleep(SETTLED_WITHIN);
    let is_back = |database: &usize| {
        let (mut socket, mut reply) = (worker(&cluster, *database), [0; 2]);
        socket.write_all(b"EXISTS q\r\n").and_then(|()| socket.read_exact(&mut reply)).expect("it answers");
        &reply != b":0"
    };
    let wrong: Vec<_> = (0..endings.len()).filter(is_back).map(|nth| endings[nth].0).collect();
    assert!(wrong.is_empty(), "jobs came back after {wrong:?}");
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_job_goes_back_if_its_note_waited_for_paused_nodes() {
    let cluster = Cluster::start_with(3, add_redis_standalone);
    let (mut popping, mut noting) = (connect(&cluster, 0).await, connect(&cluster, 0).await);
    assert_eq!(noting.ask("RPUSH q job").await, ":1");
    assert_eq!(popping.ask("BRPOP q 0").await, "[\"q\", \"job\"]");
    (0..2).for_each(|node| cluster.process(node).signal("STOP"));
    tokio::time::sleep(Duration::from_millis(100)).await;
    noting.send("HSET unacked tag job").await;
    tokio::time::sleep(Duration::from_millis(1500)).await;
    (0..2).for_each(|node| cluster.process(node).signal("CONT"));
    let refusal = noting.answer().await;
    assert!(refusal.starts_with('!'), "{refusal}");
    // The worker stays connected, as Celery's does after it has dropped the job.
    until_answer(&mut connect(&cluster, 2).await, "LLEN q", ":1").await;
}

#[tokio::test]
async fn a_job_goes_back_if_the_node_of_its_note_dies() {
    let mut cluster = Cluster::start_with(3, add_redis_standalone);
    let (mut popping, mut noting) = (connect(&cluster, 0).await, connect(&cluster, 1).await);
    assert_eq!(noting.ask("RPUSH q job").await, ":1");
    assert_eq!(popping.ask("BRPOP q 0").await, "[\"q\", \"job\"]");
    cluster.kill(&[1]);
    assert_eq!(noting.answer().await, "closed");
    drop(popping);
    until_answer(&mut connect(&cluster, 2).await, "LLEN q", ":1").await;
}

#[tokio::test]
async fn the_stop_of_a_node_repeats_a_pop_only_if_that_node_has_redis_clients() {
    for (has_client, length) in [(false, ":0"), (true, ":1")] {
        let mut cluster = Cluster::start_with(3, calm);
        let stopped = if cluster.leader() == 2 { 1 } else { 2 };
        let mut noting = connect(&cluster, if has_client { stopped } else { 0 }).await;
        let mut popping = connect(&cluster, 0).await;
        assert_eq!(noting.ask("RPUSH q permit").await, ":1");
        assert_eq!(popping.ask("BLPOP q 0").await, "[\"q\", \"permit\"]");
        assert!(cluster.stop(stopped).success());
        drop(popping);
        assert_eq!(settled_length(&cluster).await, length, "it has a client: {has_client}");
    }
}

#[tokio::test]
async fn a_full_node_takes_the_note_of_a_job_or_puts_the_job_back() {
    let cluster = Cluster::start_with(1, |config| {
        calm(config);
        config.limits.memory_bytes = 1 << 20;
    });
    let (mut popping, mut noting) = (connect(&cluster, 0).await, connect(&cluster, 0).await);
    let job = "j".repeat(4000);
    let push = format!("RPUSH q {job}");
    while !noting.ask(&push).await.starts_with("!OOM ") {}
    let length = noting.ask("LLEN q").await;

    // No job lends so much.
    popping.ask("BRPOP q 0").await;
    assert!(noting.ask(&format!("HSET unacked 1 {}", job.repeat(8))).await.starts_with("!OOM "));
    drop(popping);
    until_answer(&mut noting, "LLEN q", &length).await;

    let mut popping = connect(&cluster, 0).await;
    popping.ask("BRPOP q 0").await;
    assert!(noting.ask(&push).await.starts_with("!OOM "), "a job lends nothing to the next");
    assert_eq!(noting.ask(&format!("HSET unacked 1 {job}{job}")).await, ":1");
    assert!(noting.ask(&format!("HSET unacked 2 {job}{job}")).await.starts_with("!OOM "), "it lends its room once");
}

/// A client whose script keeps all other writes of its database waiting for so many `seconds`. Returns once they wait.
async fn keep_busy(cluster: &Cluster, seconds: u32) -> Resp {
    let mut client = connect(cluster, 0).await;
    let script = format!("repeat until os.clock() > {seconds}");
    client.send_words(&[b"EVAL", script.as_bytes(), b"0"]).await;
    let mut probe = connect(cluster, 0).await;
    let mut elsewhere = connect(cluster, 0).await;
    assert_eq!(elsewhere.ask("SELECT 1").await, "OK");
    // A slow machine delays the writes of all databases. Only the script lets so many overtake the probe.
    let probing = async {
        loop {
            probe.send("DEL probe").await;
            for _ in 0..50 {
                assert_eq!(elsewhere.ask("DEL probe").await, ":0");
            }
            if tokio::task::unconstrained(probe.answer()).now_or_never().is_none() {
                break;
            }
        }
    };
    bounded("the script keeps writes waiting", probing).await;
    // A client that left now would be refused, which casts doubt on jobs.
    tokio::spawn(async move { probe.answer().await });
    client
}

/// Waits until no job is held any more, and returns the length of the queue.
async fn settled_length(cluster: &Cluster) -> String {
    let is_settled = || cluster.http(0).ask("GET /v1/db/0/held", b"").is_ok_and(|it| it.json()["items"] == json!([]));
    until("the end of all holds", || is_settled().then_some(()));
    connect(cluster, 0).await.ask("LLEN q").await
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn no_job_comes_twice_while_a_script_keeps_writes_waiting() {
    let cluster = Cluster::start_with(1, |config| {
        calm(config);
        config.gateway.script_time = Duration::from_secs(20);
    });
    let mut workers = Vec::new();
    for _ in 0..4 {
        let mut worker = connect(&cluster, 0).await;
        assert_eq!(worker.ask("RPUSH q job").await, ":1");
        assert_eq!(worker.ask("BRPOP q 0").await, "[\"q\", \"job\"]");
        workers.push(worker);
    }
    let mut script = keep_busy(&cluster, 12).await;
    // The others work on, and close.
    workers[0].send("BRPOP other 0").await;
    workers[1].send("SET done 1").await;
    workers.truncate(3);
    assert_eq!((script.answer().await.as_str(), workers[1].answer().await.as_str()), ("nil", "OK"));
    assert_eq!(settled_length(&cluster).await, ":0");
}

/// An unknown outcome would cast doubt on all held jobs of its node.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes long: run with --include-ignored"]
async fn small_writes_behind_a_huge_one_have_known_outcomes() {
    let cluster = Cluster::start_with(2, calm);
    let (is_done, mut pushers) = (Arc::new(AtomicBool::new(false)), Vec::new());
    for nth in 0..8 {
        let (mut client, is_done) = (connect(&cluster, nth % 2).await, Arc::clone(&is_done));
        pushers.push(tokio::spawn(async move {
            while !is_done.load(Ordering::Relaxed) {
                let reply = client.ask("LPUSH q job").await;
                assert!(!reply.starts_with("!UNKNOWN"), "{reply}");
                tokio::time::sleep(Duration::from_millis(30)).await;
            }
        }));
    }
    let numbers: Vec<String> = (0..300_000).map(|number: u32| number.to_string()).collect();
    let members = numbers.iter().flat_map(|number| [number.as_bytes(); 2]);
    // On a busy machine, an unoptimized node needs more than the command's deadline to forward so many words.
    let location = cluster.http(0).ask("GET /v1/db/0/locate/z", b"").expect("an answer").json();
    let mut client = connect(&cluster, usize::from(location["primary"] == "n2")).await;
    client.send_words(&[&b"ZADD"[..], b"z"].into_iter().chain(members).collect::<Vec<_>>()).await;
    assert_eq!(client.answer().await, ":300000");
    client.ask("ZUNIONSTORE copy 2 z z").await;
    is_done.store(true, Ordering::Relaxed);
    for pusher in pushers {
        pusher.await.expect("each push was executed or refused");
    }
}

#[tokio::test]
async fn a_client_that_reads_no_replies_delays_no_confirmation() {
    let cluster = Cluster::start_with(1, calm);
    let mut popping = connect(&cluster, 0).await;
    popping.send_words(&[b"SET", b"long", &vec![b'v'; 1 << 19]]).await;
    assert_eq!(popping.answer().await, "OK");
    let mut deaf = worker(&cluster, 0);
    exchange(&mut deaf, "CLIENT SETNAME deaf", "+OK\r\n");
    deaf.write_all(format!("SET written 1\r\n{}", "GET long\r\n".repeat(1000)).as_bytes()).expect("it is open");
    until_answer(&mut popping, "GET written", "1").await;
    assert_eq!(popping.ask("RPUSH q job").await, ":1");
    popping.ask("BRPOP q 0").await;
    popping.send("BRPOP other 0").await;
    assert_eq!(settled_length(&cluster).await, ":0");
    assert!(connect(&cluster, 0).await.ask("CLIENT LIST").await.contains("name=deaf"), "only its end has helped");
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_job_goes_back_if_its_note_is_refused_after_a_long_script() {
    let cluster = Cluster::start_with(1, |config| {
        calm(config);
        config.limits.memory_bytes = 1 << 20;
        config.gateway.script_time = Duration::from_secs(20);
    });
    let (mut noting, job) = (connect(&cluster, 0).await, "j".repeat(4000));
    while !noting.ask(&format!("RPUSH q {job}")).await.starts_with("!OOM ") {}
    let length = noting.ask("LLEN q").await;
    // The refusal of the last push must not be the doubt.
    tokio::time::sleep(Duration::from_secs(6)).await;
    let (mut closing, mut popping) = (connect(&cluster, 0).await, connect(&cluster, 0).await);
    closing.ask("BRPOP q 0").await;
    popping.ask("BRPOP q 0").await;
    let _script = keep_busy(&cluster, 9).await;
    popping.send("BRPOP other 0").await;
    assert!(noting.ask(&format!("HSET unacked 1 {}", job.repeat(16))).await.starts_with("!OOM "));
    drop(closing);
    assert_eq!(settled_length(&cluster).await, length);
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn workers_that_have_vanished_cost_a_job_one_failed_delivery_together() {
    /// The one instruction of a packet filter that drops everything.
    const DROP_ALL: [SockFilter; 1] = [SockFilter::new(0x06, 0, 0, 0)];
    let cluster = Cluster::start_with(1, calm);
    let (mut producer, mut living, mut vanished) = (connect(&cluster, 0).await, connect(&cluster, 0).await, Vec::new());
    for count in 1..=3 {
        let mut socket = worker(&cluster, 0);
        // The second pop would take the job again when it is back.
        socket.write_all(b"PING\r\nBRPOP q 0\r\nBRPOP q 0\r\n").expect("it is open");
        socket.read_exact(&mut [0; 7]).expect("it answers");
        until_answer(&mut producer, "INFO clients", &format!("blocked_clients:{count}\\r")).await;
        vanished.push(socket);
    }
    living.send("BRPOP q 0").await;
    until_answer(&mut producer, "INFO clients", "blocked_clients:4\\r").await;
    vanished.iter().for_each(|socket| SockRef::from(socket).attach_filter(&DROP_ALL).expect("a filter"));
    assert_eq!(producer.ask("CONFIG RESETSTAT").await, "OK");
    assert_eq!(producer.ask("RPUSH q job").await, ":1");
    assert_eq!(living.answer().await, "[\"q\", \"job\"]");
    until_answer(&mut producer, "INFO commandstats", "cmdstat_brpop:calls=2,").await;
    until_answer(&mut producer, "INFO clients", "connected_clients:2\\r").await;
}

/// Shortens every `TCP_INFO` to what an emulator gives.
const SHORT_TCP_INFO: &str = "
#include <netinet/tcp.h>
#include <sys/syscall.h>
#include <unistd.h>
int getsockopt(int socket, int level, int name, void *value, socklen_t *length) {
    if (level == SOL_TCP && name == TCP_INFO) *length = 4;
    return syscall(SYS_getsockopt, socket, level, name, value, length);
}";

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn jobs_are_delivered_once_where_tcp_info_is_short() {
    let mut cluster = Cluster::prepare(1, calm);
    let (source, library) = (cluster.scratch().file("short.c"), cluster.scratch().file("short.so"));
    std::fs::write(&source, SHORT_TCP_INFO).expect("a file");
    let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
    assert!(compiled.expect("a C compiler is installed").success());
    let environment = vec![("LD_PRELOAD".to_owned(), library.display().to_string())];
    cluster.start_by(0, Start { environment, ..Start::default() });
    cluster.spawn(0);
    cluster.wait_until_whole();
    let (mut producer, mut socket) = (worker(&cluster, 0), worker(&cluster, 0));
    for _ in 0..3 {
        socket.write_all(b"BRPOP q 0").expect("it is open");
        exchange(&mut producer, "RPUSH q job", ":1\r\n");
        exchange(&mut socket, "", POPPED);
    }
    // One that has to wait is asked about before its next try.
    socket.write_all(b"BRPOP q 0\r\n").expect("it is open");
    std::thread::sleep(Duration::from_millis(1500));
    exchange(&mut producer, "RPUSH q job", ":1\r\n");
    exchange(&mut socket, "PING", &format!("{POPPED}+PONG\r\n"));
    drop(socket);
    std::thread::sleep(SETTLED_WITHIN);
    exchange(&mut producer, "EXISTS q", ":0\r\n");
    let warning = "doesn't tell what a client has acknowledged";
    let log = until("the warning", || Some(cluster.process(0).log()).filter(|log| log.contains(warning)));
    assert_eq!(log.matches(warning).count(), 1, "{log}");
}
