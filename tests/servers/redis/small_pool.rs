//! Redis clients at a node with the pool of a container of 256 MiB.

use std::sync::Arc;

use jumpgate_gateway::GatewayOptions;
use jumpgate_gateway::pool::{Pool, Purpose};
use jumpgate_types::api::{Key, KeySpace};
use jumpgate_types::base::Level;

use super::Served;
use super::nodes::until;

const MIB: usize = 1 << 20;

/// Three nodes, and a gateway with such a pool at one that has to fetch the key `jobs`.
async fn small_gateway() -> (Served, Arc<Pool>) {
    let (mut served, pool) = (Served::cluster(3, Level::NEWEST, |_| {}).await, Pool::new(41 * MIB));
    let location = served.core(0).locate(&Key::in_space(KeySpace::Main, b"jobs").expect("a key"));
    let primary = location.and_then(|location| location.primary).expect("it has a primary");
    let node = served.config.nodes.iter().position(|node| node.id != primary).expect("there are others");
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
async fn a_popped_job_arrives_although_others_hold_the_pool() {
    let (served, pool) = small_gateway().await;
    let mut client = served.connect().await;
    client.send_words(&[b"RPUSH", b"jobs", &vec![b'x'; MIB]]).await;
    assert_eq!(client.answer().await, ":1");
    let mut others = pool.charge(Purpose::Unread);
    others.force(pool.bytes_max());
    let answer = client.ask("LPOP jobs").await;
    assert!(answer.len() > MIB, "{answer}");
}

#[tokio::test]
async fn functions_are_called_although_uploads_hold_the_pool() {
    let (served, pool) = small_gateway().await;
    let mut client = served.connect().await;
    let register = |(nth, flag)| {
        format!(
            "redis.register_function{{function_name='f{nth}', flags={{'{flag}'}}, callback=function() return 1 end}} "
        )
    };
    let flags = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];
    let functions: String = flags.into_iter().enumerate().map(register).collect();
    let code = format!("#!lua name=long\n{functions}--{}", "x".repeat(200_000));
    client.send_words(&[b"FUNCTION", b"LOAD", code.as_bytes()]).await;
    assert_eq!(client.answer().await, "\"long\"");
    let _uploads = pool.force(Purpose::Request, pool.charge_bytes_max(Purpose::Request));
    assert_eq!(client.ask("FCALL f0 1 jobs").await, ":1");
    assert!(client.ask("FUNCTION DUMP").await.len() > 200_000);
}

#[tokio::test]
async fn large_commands_that_arrive_together_all_end() {
    let served = Served::start(GatewayOptions { pool: Some(Pool::new(10 * MIB)), ..Default::default() }).await;
    let value = vec![b'x'; MIB];
    let set = async |_| {
        let mut client = served.connect().await;
        client.send_words(&[b"SET", b"large", &value]).await;
        client.answer().await
    };
    let answers = futures_util::future::join_all((0..60).map(set)).await;
    assert!(answers.iter().all(|answer| answer == "OK"), "{answers:?}");
}

#[tokio::test]
async fn a_blocked_client_returns_the_memory_of_its_buffer() {
    let (served, pool) = small_gateway().await;
    let mut client = served.connect().await;
    client.send_raw(format!("SET large {}\r\nBLPOP jobs 0\r\n", "x".repeat(5000)).as_bytes()).await;
    assert_eq!(client.answer().await, "OK");
    until(async || pool.used_bytes_for(Purpose::Request) < 1024).await;
}

#[tokio::test]
async fn watched_keys_count_until_they_are_forgotten() {
    let pool = Pool::new(10 * MIB);
    let served = Served::start(GatewayOptions { pool: Some(Arc::clone(&pool)), ..Default::default() }).await;
    let mut client = served.connect().await;
    let keys: String = (0..60).map(|nth| format!(" {{t}}{nth:0900}")).collect();
    for end in ["UNWATCH", "RESET"] {
        assert_eq!(client.ask(&format!("WATCH{keys}")).await, "OK");
        assert_eq!(client.ask("EXISTS a").await, ":0");
        assert!(pool.used_bytes_for(Purpose::Request) > 50_000);
        client.ask(end).await;
        until(async || pool.used_bytes_for(Purpose::Request) == 0).await;
    }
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
async fn a_command_counts_by_its_size_wherever_its_long_arguments_are() {
    let served = Served::start(GatewayOptions { pool: Some(Pool::new(10 * MIB)), ..Default::default() }).await;
    let (mut client, long) = (served.connect().await, vec![b'x'; 3 * MIB]);
    client.send_words(&[b"SET", b"large", &long, b"EX", b"100"]).await;
    assert_eq!(client.answer().await, "OK");
    for members in [2200, 2700, 3300] {
        let words: Vec<&[u8]> = [&b"SREM"[..], b"set"].into_iter().chain(long.chunks(950).take(members)).collect();
        client.send_words(&words).await;
        assert_eq!(client.answer().await, ":0", "{members}");
    }
}

#[tokio::test]
async fn a_command_whose_own_buffer_leaves_no_room_for_its_keys_is_too_large() {
    let served = Served::start(GatewayOptions { pool: Some(Pool::new(10 * MIB)), ..Default::default() }).await;
    let (mut client, keys) = (served.connect().await, vec![b'x'; 2_500_000]);
    client.send_words(&std::iter::once(&b"DEL"[..]).chain(keys.chunks(100)).collect::<Vec<_>>()).await;
    assert!(client.answer().await.starts_with("!ERR this would build more than"));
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

#[tokio::test]
async fn a_transaction_counts_with_its_copies_for_the_slow_log_until_it_breaks() {
    let (served, pool) = small_gateway().await;
    let (mut client, write) = (served.connect().await, format!("SET jobs {}", "x".repeat(1000)));
    assert_eq!(client.ask("MULTI").await, "OK");
    for _ in 0..40 {
        assert_eq!(client.ask(&write).await, "QUEUED");
    }
    assert!(pool.used_bytes_for(Purpose::Request) > 120_000);
    assert!(client.ask("NOTHING").await.starts_with("!ERR unknown command"));
    assert_eq!(client.ask(&write).await, "QUEUED");
    until(async || pool.used_bytes_for(Purpose::Request) == 0).await;
    assert!(client.ask("EXEC").await.starts_with("!EXECABORT"));
}

#[tokio::test]
async fn only_a_wait_for_very_many_keys_needs_room() {
    let (served, pool) = small_gateway().await;
    let mut client = served.connect().await;
    let pop = |count| format!("BLPOP{} 0.01", (0..count).map(|nth| format!(" {{jobs}}{nth}")).collect::<String>());
    let nothing = client.ask(&pop(1)).await;
    let idle: Vec<_> = std::iter::from_fn(|| pool.reserve(Purpose::Connection, 4096).ok()).collect();
    assert_eq!(client.ask(&pop(200)).await, nothing, "idle connections don't keep it out");
    let others: Vec<_> = std::iter::from_fn(|| pool.reserve(Purpose::Request, MIB / 8).ok()).collect();
    assert_eq!(client.ask(&pop(60)).await, nothing);
    assert!(client.ask(&pop(200)).await.contains("the memory for waiting commands is in use"));
    drop((idle, others));
    assert_eq!(client.ask(&pop(200)).await, nothing);
}

#[tokio::test]
async fn commands_behind_a_blocked_one_count_and_are_executed_after_it() {
    let (served, pool) = small_gateway().await;
    let (mut client, mut other) = (served.connect().await, served.connect().await);
    client.send("BLPOP jobs 0").await;
    until(async || other.ask("INFO clients").await.contains("blocked_clients:1")).await;
    client.send_raw(format!("SET a {}\r\n", "x".repeat(1000)).repeat(30).as_bytes()).await;
    until(async || pool.used_bytes_for(Purpose::Request) > 60_000).await;
    assert_eq!(other.ask("RPUSH jobs one").await, ":1");
    assert!(client.answer().await.contains("one"));
    for _ in 0..30 {
        assert_eq!(client.answer().await, "OK");
    }
}
