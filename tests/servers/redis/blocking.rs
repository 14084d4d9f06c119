//! Blocking commands between real nodes: who is served, and that no job is lost on its way to a worker.

use jumpgate_testing::resp::Resp;
use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::base::Level;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

use super::budget::{eval, transaction};
use super::nodes::until;
use super::{Served, talk};

async fn three_nodes() -> Served {
    Served::cluster(3, Level::NEWEST, |_| {}).await
}

/// The node that leads database 0.
fn primary(served: &Served) -> usize {
    let key = Key::in_space(KeySpace::Database(Database::FIRST), b"").expect("a key");
    let name = served.core(0).locate(&key).and_then(|location| location.primary).expect("it has a primary");
    served.config.nodes.iter().position(|node| node.id == name).expect("it is a node")
}

async fn until_blocked(served: &Served, node: usize, count: usize) {
    let mut observer = served.connect_standalone(node).await;
    until(async || observer.ask("INFO clients").await.contains(&format!("blocked_clients:{count}\\r"))).await;
}

/// A client of `node` that waits with `command`, as the `nth` there.
async fn blocked(served: &Served, node: usize, nth: usize, command: &str) -> Resp {
    let mut client = served.connect_standalone(node).await;
    client.send(command).await;
    until_blocked(served, node, nth).await;
    client
}

/// A client of `node` that can't acknowledge a job of 32 KiB until it reads. The node's socket takes all of it.
async fn narrow(served: &Served, node: usize) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_recv_buffer_size(1024).expect("a size");
    socket.connect(served.standalone_address(node)).await.expect("it listens")
}

/// The node refuses commands for some time. The one during which it learns the cluster's level must wait, and not get nil.
#[tokio::test]
async fn a_blocking_command_waits_if_its_node_finds_the_cluster_meanwhile() {
    let mut served = three_nodes().await;
    served.stop_node(2).await;
    served.start_node(2);
    let work = async {
        loop {
            let reply = served.connect_standalone(2).await.ask("BLPOP q 0").await;
            if !reply.starts_with("!LOADING ") {
                return assert_eq!(reply, r#"["q", "job"]"#);
            }
        }
    };
    let push = async {
        served.until_ready().await;
        until_blocked(&served, 2, 1).await;
        assert_eq!(served.connect_standalone(0).await.ask("RPUSH q job").await, ":1");
    };
    tokio::join!(work, push);
}

#[tokio::test]
async fn the_client_that_has_waited_longest_is_served_first_at_any_node() {
    let served = three_nodes().await;
    let mut waiters = Vec::new();
    for nth in 0..6 {
        waiters.push(blocked(&served, nth % 3, 1 + nth / 3, "BLPOP other q 0").await);
    }
    let mut producer = served.connect_standalone(0).await;
    for (nth, waiter) in waiters.iter_mut().enumerate() {
        assert_eq!(producer.ask(&format!("RPUSH q {nth}")).await, ":1");
        assert_eq!(waiter.answer().await, format!("[\"q\", \"{nth}\"]"));
    }
    talk(&mut producer, &[("DBSIZE", ":0"), ("KEYS *", "[]")]).await;
}

#[tokio::test]
async fn each_blocking_command_waits_at_both_ports() {
    let served = three_nodes().await;
    let entry = "[[\"{t}s\", [[\"2-0\", [\"a\", \"2\"]]]]]";
    let cases = [
        ("BRPOP {t}l 0", "RPUSH {t}l a", "[\"{t}l\", \"a\"]"),
        ("BLMPOP 0 2 {t}x {t}l LEFT COUNT 5", "RPUSH {t}l a b", "[\"{t}l\", [\"a\", \"b\"]]"),
        ("BLMOVE {t}l {t}m LEFT RIGHT 0", "RPUSH {t}l a", "\"a\""),
        ("BRPOPLPUSH {t}l {t}m 0", "RENAME {t}m {t}l", "\"a\""),
        ("BZPOPMIN {t}z 0", "ZADD {t}z 1 a", "[\"{t}z\", \"a\", \"1\"]"),
        ("BZMPOP 0 1 {t}z MAX", "ZADD {t}z 1 a", "[\"{t}z\", [[\"a\", \"1\"]]]"),
        ("XREAD BLOCK 0 STREAMS {t}s $", "XADD {t}s 2 a 2", entry),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS {t}g >", "XADD {t}g 2 a 2", &entry.replace("}s", "}g")),
    ];
    let standalone = (served.connect_standalone(1).await, served.connect_standalone(2).await);
    for (mut waiter, mut writer) in [standalone, (served.connect_to(1).await, served.connect_to(2).await)] {
        talk(&mut writer, &[("XADD {t}s 1 a 1", "\"1-0\""), ("XGROUP CREATE {t}g g $ MKSTREAM", "OK")]).await;
        for (command, write, reply) in cases {
            waiter.send_raw(format!("PING\r\n{command}\r\nECHO next\r\n").as_bytes()).await;
            assert_eq!(waiter.answer().await, "PONG");
            until_blocked(&served, 1, 1).await;
            writer.ask(write).await;
            assert_eq!([waiter.answer().await, waiter.answer().await], [reply, "\"next\""], "{command}");
        }
        talk(&mut waiter, &[("BLPOP {t}l 0.01", "nil"), ("XREAD BLOCK 10 STREAMS {t}s $", "nil")]).await;
        assert_eq!(transaction(&mut waiter, "BLPOP {t}l 0\nBZPOPMAX {t}z 0\n").await, "[nil, nil]");
    }
    assert_eq!(eval(&mut served.connect_standalone(0).await, "return redis.call('BRPOP', 'l', 0)", &[]).await, "nil");
    assert!(served.connect().await.ask("BLPOP a b 0").await.starts_with("!CROSSSLOT "));
}

#[tokio::test]
async fn a_client_that_has_left_or_was_unblocked_takes_nothing() {
    let served = three_nodes().await;
    let (mut producer, mut unblocked) = (served.connect_standalone(1).await, served.connect_standalone(1).await);
    let unblock = format!("CLIENT UNBLOCK {} ERROR", &unblocked.ask("CLIENT ID").await[1..]);
    unblocked.send("BZPOPMIN z 0").await;
    until_blocked(&served, 1, 1).await;
    let leaving = blocked(&served, 1, 2, "BZPOPMIN z 0").await;
    let mut staying = blocked(&served, 1, 3, "BZPOPMIN z 0").await;
    drop(leaving);
    talk(&mut producer, &[(&unblock, ":1"), (&unblock, ":0")]).await;
    assert_eq!(unblocked.answer().await, "!UNBLOCKED client unblocked via CLIENT UNBLOCK");
    until_blocked(&served, 1, 1).await;
    talk(&mut producer, &[("SET z other", "OK"), ("DEL z", ":1"), ("ZADD z 1 a 2 b", ":2")]).await;
    assert_eq!(staying.answer().await, "[\"z\", \"a\", \"1\"]");
    assert_eq!(producer.ask("ZRANGE z 0 -1").await, "[\"b\"]");
}

#[tokio::test]
async fn waiting_clients_notice_nothing_of_a_failover() {
    let mut served = three_nodes().await;
    let dying = primary(&served);
    let nodes = [(dying + 1) % 3, (dying + 2) % 3];
    let mut waiters =
        [blocked(&served, nodes[0], 1, "BLPOP q 0").await, blocked(&served, nodes[1], 1, "BLPOP q 0").await];
    served.stop_node(dying).await;
    let mut producer = served.connect_standalone(nodes[1]).await;
    until(async || producer.ask("SET up 1").await == "OK").await;
    assert_eq!(producer.ask("RPUSH q a b").await, ":2");
    let mut jobs = [waiters[0].answer().await, waiters[1].answer().await];
    jobs.sort();
    assert_eq!(jobs, ["[\"q\", \"a\"]", "[\"q\", \"b\"]"]);
}

#[tokio::test]
async fn a_job_goes_back_if_its_connection_breaks_unless_its_list_is_a_semaphore() {
    let served = Served::cluster(3, Level::NEWEST, |it| it.gateway.at_most_once_lists = vec!["sem:".to_owned()]).await;
    let (mut producer, large) = (served.connect_standalone(0).await, vec![b'j'; 32 << 10]);
    for list in ["sem:q", "q"] {
        producer.send_words(&[b"RPUSH", list.as_bytes(), &large, b"second"]).await;
        assert_eq!(producer.answer().await, ":2");
        let mut worker = Resp::over(narrow(&served, 1).await);
        worker.send(&format!("BLPOP {list} 0")).await;
        until(async || producer.ask(&format!("LLEN {list}")).await == ":1").await;
    }
    until(async || producer.ask("LLEN q").await == ":2").await;
    talk(&mut producer, &[("LINDEX q 1", "\"second\""), ("LLEN sem:q", ":1")]).await;
}

/// Celery closes all its connections when one ends, and drops a job that has just come.
#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_job_goes_back_if_it_reaches_its_worker_while_their_node_stops() {
    let mut served = three_nodes().await;
    let (staying, stopping) = (primary(&served), (primary(&served) + 1) % 3);
    let mut producer = served.connect_standalone(staying).await;
    producer.send_words(&[b"RPUSH", b"q", &vec![b'j'; 32 << 10]]).await;
    assert_eq!(producer.answer().await, ":1");
    let (mut worker, mut idle) = (narrow(&served, stopping).await, narrow(&served, stopping).await);
    idle.write_all(b"PING\r\n").await.expect("it is open");
    idle.read_exact(&mut [0; 7]).await.expect("it is answered");
    worker.write_all(b"BLPOP q 0\r\n").await.expect("it is open");
    worker.readable().await.expect("the job begins to arrive");
    let closes_all = async {
        idle.read_to_end(&mut Vec::new()).await.expect("the node closes it");
        worker.shutdown().await.expect("it is open");
        let _ = worker.read_to_end(&mut Vec::new()).await;
    };
    tokio::join!(served.stop_node(stopping), closes_all);
    until(async || producer.ask("LLEN q").await == ":1").await;
}

#[tokio::test]
async fn a_client_that_half_closes_after_its_command_gets_the_job_that_is_there() {
    let served = three_nodes().await;
    let node = (primary(&served) + 1) % 3;
    let mut producer = served.connect_standalone(node).await;
    // A busy machine may close late, so the test needs only one of its tries.
    let mut replies = String::new();
    for _ in 0..10 {
        let mut worker = narrow(&served, node).await;
        // After a wait in vain, the connection's next command begins with a wait.
        worker.write_all(b"BRPOP other 0.05\r\n").await.expect("it is open");
        worker.read_exact(&mut [0; 5]).await.expect("it is answered");
        producer.ask("RPUSH q job").await;
        worker.write_all(b"BRPOP q 5\r\n").await.expect("it is open");
        worker.shutdown().await.expect("it is open");
        let _ = worker.read_to_string(&mut replies).await;
    }
    assert!(replies.contains("job"), "{replies}");
}
