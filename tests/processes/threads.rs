//! Nodes with several worker threads, which share their connections when the first one is busy.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use jumpgate_testing::processes::{Cluster, add_redis, add_redis_standalone};
use jumpgate_testing::resp::Resp;
use jumpgate_types::base::Level;

/// Long enough for several decisions about the workers' loads.
const BUSY_FOR: Duration = Duration::from_millis(1500);
const PIPELINED: usize = 200;

/// One node with both Redis ports, which a busy machine doesn't disturb.
fn node_with(threads: usize) -> Cluster {
    let mut cluster = Cluster::prepare(1, |config| {
        add_redis(config);
        add_redis_standalone(config);
        let timing = &mut config.timing;
        [timing.election, timing.lease, timing.down] = [3000, 2800, 2900].map(|ms| Some(Duration::from_millis(ms)));
        config.limits.threads = Some(threads);
    });
    cluster.spawn(0);
    cluster.wait_until("the node has its level", |status| status.level == Level::NEWEST.0);
    cluster.wait_until_whole();
    cluster
}

/// Counts up a key of its own in pipelines, and checks every reply.
async fn count_up(address: SocketAddr, client: usize) {
    let mut connection = Resp::connect(address).await;
    assert_eq!(connection.ask(&format!("SELECT {}", client % 8)).await, "OK");
    let pipeline = format!("INCR counter{client}\r\n").repeat(PIPELINED);
    let (begun, mut count) = (Instant::now(), 0);
    while begun.elapsed() < BUSY_FOR {
        connection.send_raw(pipeline.as_bytes()).await;
        for _ in 0..PIPELINED {
            count += 1;
            assert_eq!(connection.answer().await, format!(":{count}"));
        }
    }
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn busy_clients_get_each_reply_once_and_in_order_with_any_number_of_workers() {
    for threads in [1, 2, 8] {
        let cluster = node_with(threads);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, cluster.redis_standalone_port(0)));
        futures_util::future::join_all((0..16).map(|client| count_up(address, client))).await;

        let tasks = std::fs::read_dir(format!("/proc/{}/task", cluster.process(0).id())).expect("it runs");
        let names = tasks.flatten().filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok());
        assert_eq!(names.filter(|name| name.starts_with("worker ")).count(), threads - 1);
    }
}

#[tokio::test]
async fn an_mget_across_shards_reads_the_keys_of_one_tag_at_one_moment() {
    let cluster = node_with(4);
    let (address, begun) = (SocketAddr::from((Ipv4Addr::LOCALHOST, cluster.redis_port(0))), Instant::now());
    // A script with a long string takes a turn, so it commits on another thread than the one that reads.
    let script = b"string.rep('x', 7e4) redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])";
    let write = async |_| {
        let mut writer = Resp::connect(address).await;
        while begun.elapsed() < BUSY_FOR {
            writer.send_words(&[b"EVAL", script, b"2", b"{a}1", b"{a}2"]).await;
            assert!(writer.answer().await.starts_with(':'));
        }
    };
    let read = async {
        let (mut reader, others) =
            (Resp::connect(address).await, (0..100).map(|nth| format!("o{nth} ")).collect::<String>());
        while begun.elapsed() < BUSY_FOR {
            let reply = reader.ask(&format!("MGET {{a}}1 {others}{{a}}2")).await;
            let values: Vec<&str> = reply.trim_matches(['[', ']']).split(", ").collect();
            assert_eq!(values[0], values[101]);
        }
    };
    tokio::join!(futures_util::future::join_all((0..8).map(write)), read);
}
