//! Writes keep their word at a node that has just started, and without a quorum.

use futures_util::future::join_all;
use jumpgate::api::{Consistency, Operation, Response};
use jumpgate::base::Level;
use jumpgate::config::Replicas;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::nodes::until;
use super::resp::Resp;
use super::{Served, talk};

/// The answer to the last of these commands, which are sent one by one.
async fn last_answer(client: &mut Resp, commands: &[&str]) -> String {
    let mut answer = String::new();
    for command in commands {
        answer = client.ask(command).await;
    }
    answer
}

/// The whole answer of the first node to an HTTP request without a body.
async fn http(served: &Served, target: &str, headers: &str) -> impl Future<Output = String> + use<> {
    let mut stream = TcpStream::connect(served.config.nodes[0].gateway.to_string()).await.expect("it listens");
    let request = format!("{target} HTTP/1.1\r\nHost: localhost\r\n{headers}Connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("it reads");
    async move {
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("it answers");
        answer
    }
}

#[tokio::test]
async fn a_node_that_knows_no_cluster_yet_says_that_it_is_loading() {
    let mut served = Served::unstarted(3, Level::NEWEST, |config| config.limits.value_bytes = 1024);
    served.start_node(0);
    let mut client = served.connect().await;
    for commands in [
        &["EVAL return(1) 2 {t}a {t}b"][..],
        &["RENAME {t}a {t}b"],
        &["WATCH {t}a {t}b"],
        &["MULTI", "SET {t}a 1", "SET {t}b 1", "EXEC"],
    ] {
        let answer = last_answer(&mut client, commands).await;
        assert!(answer.starts_with("!UNAVAILABLE ") && answer.contains("loading"), "{commands:?}: {answer}");
    }
    let info = client.ask("INFO").await;
    assert!(info.contains("loading:1") && !info.contains("cluster_enabled") && !info.contains("redis_mode"), "{info}");
    assert!(client.ask("HELLO 2").await.starts_with("!LOADING "));

    // Each value fits, but not both in one step. So only a transaction that is torn writes anything.
    let set = |key: &str| format!("SET {key} {}", "v".repeat(1000));
    assert_eq!(last_answer(&mut client, &["MULTI", &set("{t}a"), &set("{t}b")]).await, "QUEUED");
    let put = http(&served, "PUT /v1/kv/page?timeout=60s", "Content-Language: de\r\nContent-Length: 0\r\n").await;
    assert!(served.connect().await.ask("INFO").await.contains("loading:1"));
    (1..3).for_each(|node| served.start_node(node));
    served.until_ready().await;
    assert!(client.ask("EXEC").await.starts_with("!ERR "));
    talk(&mut client, &[("EXISTS {t}a {t}b", ":0"), ("EVAL return(1) 2 {t}a {t}b", ":1")]).await;
    let info = client.ask("INFO").await;
    assert!(info.contains("loading:0") && info.contains("cluster_enabled:1"), "{info}");
    assert!(client.ask("HELLO 2").await.contains("\"mode\", \"cluster\""));
    let (put, read) = (put.await, http(&served, "GET /v1/kv/page", "").await.await);
    let is_refused = put.starts_with("HTTP/1.1 503") && read.starts_with("HTTP/1.1 404");
    assert!(is_refused || read.contains("content-language: de"), "a header was dropped: {put}{read}");
}

#[tokio::test]
async fn without_a_quorum_no_write_is_answered_from_the_old_copy() {
    let mut served = Served::cluster(3, Level::NEWEST, |config| config.cluster.replicas = Replicas::Number(3)).await;
    let mut client = served.connect().await;
    assert_eq!(client.ask("SET {t}here 1").await, "OK");
    assert!(client.ask("CLUSTER INFO").await.contains("cluster_state:ok"));
    served.stop_node(1).await;
    served.stop_node(2).await;
    let read = || Operation::Get { key: "gone".parse().expect("a key"), consistency: Consistency::Linearizable };
    until(async || served.ask(read()).await == Ok(Response::NotFoundDegraded)).await;

    let served = &served;
    let writes = [
        &["GETDEL gone"][..],
        &["PERSIST {t}here"],
        &["SET {t}here 2 IFEQ 7"],
        &["SET {t}here 2 NX GET"],
        &["DELIFEQ {t}here 7"],
        &["EXPIRE gone 5 NX"],
        &["GETEX {t}here PERSIST"],
        &["COPY gone other"],
        &["RENAME {t}gone {t}other"],
        &["MSETNX {t}here 2"],
        &["MULTI", "DEL gone", "PING", "EXEC"],
        &["WATCH gone", "MULTI", "DEL gone", "EXEC"],
        &["EVAL return(redis.call('del',KEYS[1])) 1 gone"],
        &["FLUSHALL"],
    ];
    let answers = join_all(writes.map(async |commands| last_answer(&mut served.connect().await, commands).await)).await;
    let wrong: Vec<_> = writes.iter().zip(answers).filter(|(_, answer)| !answer.starts_with("!UNAVAILABLE ")).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    client.send_raw(b"DEL gone\r\nDEL gone\r\n").await;
    for answer in [client.answer().await, client.answer().await] {
        assert!(answer.starts_with("!UNAVAILABLE "), "in a pipeline: {answer}");
    }
    let deleted = http(served, "DELETE /v1/kv?prefix=gone", "").await.await;
    assert!(deleted.starts_with("HTTP/1.1 503"), "{deleted}");

    let reads = [
        ("GET {t}here", "\"1\""),
        ("MGET gone {t}here", "[nil, \"1\"]"),
        ("EVAL_RO return(redis.call('get',KEYS[1])) 1 {t}here", "\"1\""),
    ];
    talk(&mut client, &reads).await;
    assert!(client.ask("CLUSTER INFO").await.contains("cluster_state:fail"));
}
