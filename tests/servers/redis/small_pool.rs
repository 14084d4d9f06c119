//! Redis clients at a node with the pool of a container of 256 MiB.

use std::sync::Arc;

use jumpgate_gateway::GatewayOptions;
use jumpgate_gateway::pool::{Pool, Purpose};
use jumpgate_types::base::Level;

use super::Served;
use super::nodes::until;

const MIB: usize = 1 << 20;

/// Three nodes, and a gateway with such a pool at one that has to fetch the key `jobs`.
async fn small_gateway() -> (Served, Arc<Pool>) {
    let (mut served, pool) = (Served::cluster(3, Level::NEWEST, |_| {}).await, Pool::new(41 * MIB));
    let mut is_redirected = Vec::new();
    for node in 0..3 {
        let mut client = served.connect_to(node).await;
        client.ask("CLUSTER SLOTS").await;
        is_redirected.push(client.ask("EXISTS jobs").await.starts_with("!MOVED"));
    }
    let node = (0..3).find(|node| is_redirected[*node]).expect("a node that isn't its primary");
    served.serve_with(node, GatewayOptions { pool: Some(Arc::clone(&pool)), ..Default::default() }).await;
    (served, pool)
}

#[tokio::test]
async fn blocked_clients_take_turns_with_one_long_entry() {
    let (served, pool) = small_gateway().await;
    let mut readers = Vec::new();
    for _ in 0..16 {
        let mut reader = served.connect().await;
        reader.send("XREAD BLOCK 0 STREAMS jobs 0").await;
        readers.push(reader);
    }
    let mut client = served.connect().await;
    client.send_words(&[b"XADD", b"jobs", b"1-1", b"job", &vec![b'x'; 3 * MIB]]).await;
    assert_eq!(client.answer().await, "\"1-1\"");
    until(async || pool.refusals() > 0).await;
    assert_eq!(client.ask("XLEN jobs").await, ":1", "small commands go on");
    let answers = futures_util::future::join_all(readers.iter_mut().map(|reader| reader.answer())).await;
    assert!(answers.iter().all(|answer| answer.len() > 3 * MIB), "{:.100}", answers[0]);
    drop((readers, client));
    until(async || pool.used_bytes() == 0).await;
}

#[tokio::test]
async fn a_command_without_memory_is_answered_and_its_connection_lives() {
    let served = Served::start(GatewayOptions { pool: Some(Pool::new(10 * MIB)), ..Default::default() }).await;
    let mut client = served.connect().await;
    client.send_words(&[b"SET", b"large", &vec![b'x'; 5 * MIB], b"EX", b"100"]).await;
    client.send("SET small 1").await;
    assert_eq!(
        client.answer().await,
        "!ERR this node has memory for commands of at most 4194304 bytes; send less at once"
    );
    client.answer().await;
    assert_eq!([client.ask("EXISTS small").await, client.ask("EXISTS large").await], [":1", ":0"]);
}

#[tokio::test]
async fn connections_beyond_their_share_of_the_pool_are_refused() {
    let pool = Pool::new(41 * MIB);
    let served = Served::start(GatewayOptions { pool: Some(Arc::clone(&pool)), ..Default::default() }).await;
    let others: Vec<_> = std::iter::from_fn(|| pool.reserve(Purpose::Connection, 4096).ok()).collect();
    assert_eq!(served.connect().await.answer().await, "!ERR max number of clients reached");
    drop(others);
    assert_eq!(served.connect().await.ask("EXISTS a").await, ":0");
}
