//! A node's resident size follows what it uses: freed memory goes back to the system, and scripts share the pool.

use std::net::Ipv4Addr;
use std::time::Duration;

use jumpgate::config::Config;
use jumpgate_testing::bank::redis::Redis;
use jumpgate_testing::processes::{
    Cluster, Scratch, Start, add_redis, add_redis_standalone, program, until, until_within,
};
use jumpgate_testing::resp::Resp;
use jumpgate_types::base::Level;

/// Memory returns within seconds. This is less than the 30 s after which idle threads for scripts end.
const RETURNED_WITHIN: Duration = Duration::from_secs(25);
const IN_USE: &str = "the memory for large commands is in use";

/// One node whose lease outlasts any delay of a busy machine.
fn node(mebibytes: u64, change: impl FnOnce(&mut Config)) -> Cluster {
    let mut cluster = Cluster::prepare(1, |config| {
        add_redis(config);
        add_redis_standalone(config);
        let timing = &mut config.timing;
        [timing.election, timing.lease, timing.down] = [3000, 2800, 2900].map(|ms| Some(Duration::from_millis(ms)));
        change(config);
    });
    cluster.start_by(0, Start::with_memory(mebibytes));
    cluster.spawn(0);
    cluster.wait_until_whole();
    // The entry that sets the level follows that of the founding, and a lone node serves in between.
    cluster.wait_until("the node has its level", |status| status.level == Level::NEWEST.0);
    cluster
}

async fn connect(cluster: &Cluster) -> Resp {
    Resp::connect((Ipv4Addr::LOCALHOST, cluster.redis_port(0)).into()).await
}

/// A size from the node's `/proc/…/status`, in MiB.
fn mib(cluster: &Cluster, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.process(0).id())).expect("it runs");
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB")?.trim().parse::<u64>().ok());
    kib.expect("Linux tells it") / 1024
}

/// The resident size without the program's code.
fn resident_mib(cluster: &Cluster) -> u64 {
    mib(cluster, "RssAnon:")
}

fn until_resident_below(cluster: &Cluster, bound_mib: u64) {
    let what = format!("the resident size falls below {bound_mib} MiB");
    until_within(RETURNED_WITHIN, &what, || (resident_mib(cluster) < bound_mib).then_some(()));
}

/// Sends a command until the machine lets it end in time.
async fn insist(client: &mut Resp, words: &[&[u8]]) -> String {
    for _ in 0..100 {
        client.send_words(words).await;
        let answer = client.answer().await;
        if !is_late(&answer) {
            return answer;
        }
    }
    panic!("it is always late");
}

fn is_late(answer: &str) -> bool {
    answer.starts_with("!UNAVAILABLE") || answer.contains("took longer") || answer.contains("took too long")
}

/// Grows a list to 120 MB by 120 calls of `push`, deletes it, and leaves the node alone.
async fn a_deleted_list_returns(threads: usize, push: &[&[u8]]) {
    let cluster = node(512, |config| config.limits.threads = Some(threads));
    let (mut client, before) = (connect(&cluster).await, resident_mib(&cluster));
    for _ in 0..120 {
        let answer = insist(&mut client, push).await;
        assert!(answer.starts_with(':'), "{answer}");
    }
    assert!(resident_mib(&cluster) > before + 100);
    assert_eq!(client.ask("DEL list").await, ":1");
    // The node keeps its latest writes for viewers that return: up to an eighth of its 185 MiB for data.
    until_resident_below(&cluster, before + 45);
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_deleted_list_returns_from_idle_workers() {
    let member = [b'x'; 10_000];
    let push: Vec<&[u8]> = [&b"RPUSH"[..], b"list"].into_iter().chain([&member[..]; 100]).collect();
    for threads in [1, 4] {
        a_deleted_list_returns(threads, &push).await;
    }
}

#[tokio::test]
async fn a_deleted_list_returns_from_idle_threads_for_scripts() {
    let script = b"for i = 1, 100 do redis.call('rpush', KEYS[1], ('x'):rep(10000)) end return 1";
    a_deleted_list_returns(1, &[b"EVAL", script, b"1", b"list"]).await;
}

/// Three of four values go, so each page keeps some. The scripts' threads have allocated the long values, and the worker the short ones.
#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn the_pages_of_scattered_deletes_return() {
    let each = |first: usize, call: &str| format!("for i = {first}, {first} + 399 do {call} end return 1");
    let kinds = [
        ("redis.call('set', i, ('x'):rep(1000))", "redis.call('del', i)", 300),
        ("redis.call('set', i, ('x'):rep(3000))", "redis.call('del', i)", 100),
        ("redis.call('hset', 'h', i, ('x'):rep(3000))", "redis.call('hdel', 'h', i)", 100),
    ];
    for (store, delete, batches) in kinds {
        let cluster = node(200, |config| config.limits.memory_bytes = 150 << 20);
        let mut client = Resp::connect((Ipv4Addr::LOCALHOST, cluster.redis_standalone_port(0)).into()).await;
        let before = resident_mib(&cluster);
        for call in [store.to_owned(), format!("if i % 4 > 0 then {delete} end")] {
            assert!(call == store || resident_mib(&cluster) > before + 110);
            for batch in 0..batches {
                assert_eq!(insist(&mut client, &[b"EVAL", each(400 * batch, &call).as_bytes(), b"0"]).await, ":1");
            }
        }
        until_resident_below(&cluster, 105);
    }
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn scripts_that_pop_jobs_and_store_results_are_refused_before_the_process_is_too_large() {
    let cluster = node(96, |config| config.limits.memory_bytes = 16 << 20);
    let mut client = Resp::connect((Ipv4Addr::LOCALHOST, cluster.redis_standalone_port(0)).into()).await;
    let push = b"for i = 1, 60000 do redis.call('rpush', 'jobs', i) end return 1";
    assert_eq!(insist(&mut client, &[b"EVAL", push, b"0"]).await, ":1");
    let (work, result) = (b"redis.call('set', redis.call('lpop', 'jobs'), ARGV[1]) return 1", [b'r'; 1900]);
    loop {
        let answer = insist(&mut client, &[b"EVAL", work, b"0", &result]).await;
        assert!(resident_mib(&cluster) < 96);
        if answer != ":1" {
            assert!(answer.starts_with("!OOM") && resident_mib(&cluster) > 80, "{answer}");
            break;
        }
    }
    assert!(!insist(&mut client, &[b"LPOP", b"jobs"]).await.starts_with('!'));
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn large_scripts_of_many_clients_share_the_pool() {
    let cluster = node(248, |_| {});
    let (mut client, before) = (connect(&cluster).await, resident_mib(&cluster));
    let peak_before = mib(&cluster, "VmHWM:");
    let script = |mib: u64| {
        format!("local all = {{}} for i = 1, {mib} do all[i] = ('x'):rep(1024):rep(1024 - i) end return #all")
    };

    let clients = (0..24).map(|nth| {
        let (cluster, script) = (&cluster, script(20));
        async move {
            let mut client = connect(cluster).await;
            for round in 0..3 {
                client.send_words(&[b"EVAL", script.as_bytes(), b"1", format!("{nth}:{round}").as_bytes()]).await;
                let answer = client.answer().await;
                assert!(answer == ":20" || is_late(&answer), "{answer}");
            }
        }
    });
    let small = async {
        for _ in 0..50 {
            client.send_words(&[b"EVAL", b"return redis.call('incr', KEYS[1])", b"1", b"small"]).await;
            let answer = client.answer().await;
            assert!(!answer.contains(IN_USE) && (answer.starts_with(':') || is_late(&answer)), "{answer}");
        }
    };
    tokio::join!(futures_util::future::join_all(clients), small);
    let grown = mib(&cluster, "VmHWM:") - peak_before;
    assert!(grown < 200, "with a pool of 163 MiB, its loan included, the node has grown by {grown} MiB");
    until_resident_below(&cluster, before + 40);

    // At the cluster port the gateway would try a script itself that its primary finds too large.
    let mut client = Resp::connect((Ipv4Addr::LOCALHOST, cluster.redis_standalone_port(0)).into()).await;
    let answer = insist(&mut client, &[b"EVAL", script(100).as_bytes(), b"1", b"k"]).await;
    assert_eq!(answer, ":100", "all charges have returned");
    let answer = insist(&mut client, &[b"EVAL", script(160).as_bytes(), b"1", b"k"]).await;
    assert_eq!(answer, "!ERR the command needs too much memory, and nothing was done");
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn long_commands_that_fill_the_pool_are_executed() {
    let cluster = node(248, |_| {});
    let job = vec![b'j'; 5 << 20];
    let command = [format!("*3\r\n$5\r\nRPUSH\r\n$1\r\nq\r\n${}\r\n", job.len()).as_bytes(), &job].concat();
    let mut clients = Vec::new();
    for _ in 0..3 {
        let mut client = connect(&cluster).await;
        client.send_raw(&command).await;
        clients.push(client);
    }
    // Each counts twice, and the pool has 32 MiB for them. The others still wait for their last bytes.
    tokio::time::sleep(Duration::from_millis(500)).await;
    for (nth, client) in clients.iter_mut().enumerate() {
        client.send_raw(b"\r\n").await;
        assert_eq!(client.answer().await, format!(":{}", nth + 1));
    }
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn large_scripts_are_refused_while_a_client_holds_the_pool_and_their_database_goes_on() {
    let cluster = node(248, |_| {});
    let connect = || Resp::connect((Ipv4Addr::LOCALHOST, cluster.redis_standalone_port(0)).into());
    let script = "local all = {} for i = 1, 60 do all[i] = ('x'):rep(1024):rep(1024 - i) end return #all";
    let (mut slow, mut small, words) = (connect().await, connect().await, [b"EVAL", script.as_bytes(), b"0"]);
    // A command counts twice while it arrives. This one keeps arriving.
    slow.send_raw(format!("*2\r\n$4\r\nECHO\r\n${}\r\n", 45 << 20).as_bytes()).await;
    slow.send_raw(&vec![b'x'; 44 << 20]).await;
    let trickle = async {
        loop {
            slow.send_raw(&[b'x'; 1024]).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    // Half of them share the database of the counter.
    let scripts = [0, 0, 0, 0, 1, 2, 3, 4].map(|database| async move {
        let mut client = connect().await;
        assert_eq!(client.ask(&format!("SELECT {database}")).await, "OK");
        client.send_words(&words).await;
        let answer = client.answer().await;
        assert!(answer.starts_with("!UNAVAILABLE"), "{answer}");
    });
    let counting = async {
        for count in 1..=20 {
            assert_eq!(small.ask("INCR small").await, format!(":{count}"));
        }
    };
    tokio::select! {
        _ = async { tokio::join!(futures_util::future::join_all(scripts), counting) } => {}
        () = trickle => {}
        () = tokio::time::sleep(Duration::from_secs(45)) => panic!("the scripts hang"),
    }
    drop(slow);
    assert_eq!(insist(&mut small, &words).await, ":60");
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_member_that_a_small_node_has_taken_from_a_client_is_restored() {
    let (cluster, value) = (node(256, |_| {}), vec![b'v'; 14 << 20]);
    let mut client = connect(&cluster).await;
    assert!(insist(&mut client, &[b"HSET", b"h", b"f", &value]).await.starts_with(':'));
    let succeed = |arguments: &[&str]| {
        let url = format!("http://127.0.0.1:{}", cluster.port(0));
        let output = program(arguments).args(["--url", &url, "--timeout", "60s"]).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("text")
    };
    let file = succeed(&["backup", &cluster.scratch().file_name("backups")]);
    assert_eq!(client.ask("DEL h").await, ":1");
    succeed(&["import", file.trim(), "--merge"]);
    assert_eq!(client.ask("HSTRLEN h f").await, format!(":{}", value.len()));
}

/// Stores `value` under each of `keys`, and waits for the disk. A journal that falls behind would begin a new file, without
/// the deleted values.
fn store(redis: &mut Redis, keys: &[String], value: &str) {
    let words: Vec<&str> = ["MSET"].into_iter().chain(keys.iter().flat_map(|key| [key, value])).collect();
    // A node that has to defragment first refuses the values for a moment.
    until("the values are stored", || redis.ask(&words).ok());
    assert_eq!(until("the journal has them", || redis.ask(&["WAITAOF", "1", "0", "0"]).ok()).numbers(), Ok(vec![1, 0]));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_node_loads_a_journal_full_of_deleted_values_within_its_limit() {
    const LIMIT_MIB: u64 = 256;
    const BATCHES: i64 = 200;
    let journals = Scratch::new();
    let mut cluster = node(LIMIT_MIB, |config| config.cluster.journal = Some(journals.folder().to_owned()));
    let mut redis = Redis::new(cluster.redis_standalone_port(0), Some(0));
    let keys = |batch, numbers: std::ops::Range<u32>| numbers.map(|nth| format!("{batch}-{nth}")).collect::<Vec<_>>();
    for batch in 0..BATCHES {
        store(&mut redis, &keys(batch, 0..128), &"s".repeat(4 << 10));
    }
    // Every eighth value keeps its page in use. The data never shrinks, so the journal isn't rewritten.
    for batch in 0..BATCHES {
        let short = keys(batch, 0..128);
        let deleted = short.chunks(8).flat_map(|eight| &eight[1..]).map(String::as_str);
        let words: Vec<&str> = ["DEL"].into_iter().chain(deleted).collect();
        until("the values are deleted", || redis.ask(&words).ok());
        store(&mut redis, &keys(batch, 128..156), &"l".repeat(16 << 10));
    }
    cluster.kill(&[0]);
    cluster.spawn(0);
    assert_eq!(until("it serves", || redis.ask(&["DBSIZE"]).ok()).number(), Ok(BATCHES * (16 + 28)));
    let peak_mib = mib(&cluster, "VmHWM:") - mib(&cluster, "RssFile:");
    assert!(peak_mib < LIMIT_MIB * 3 / 4, "100 MiB of values took {peak_mib} MiB");
}

/// Around this size the answer passes the primary, but takes the room that a backup would need to keep it.
#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_reply_of_a_fifth_of_the_container_comes_or_is_refused_for_good() {
    let mut cluster = Cluster::prepare(3, |config| {
        add_redis(config);
        let timing = &mut config.timing;
        [timing.election, timing.lease, timing.down] = [3000, 2800, 2900].map(|ms| Some(Duration::from_millis(ms)));
    });
    for node in 0..3 {
        cluster.start_by(node, Start::with_memory(256));
        cluster.spawn(node);
    }
    cluster.wait_until_whole();
    let (mut writer, job) = (connect(&cluster).await, vec![b'j'; 100_000]);
    let push = [vec![&b"RPUSH"[..], b"jobs"], vec![&job[..]; 10]].concat();
    for megabytes in [50, 3, 3] {
        for _ in 0..megabytes {
            assert!(insist(&mut writer, &push).await.starts_with(':'));
        }
        for node in 0..3 {
            let mut reader = Resp::connect((Ipv4Addr::LOCALHOST, cluster.redis_port(node)).into()).await;
            let answer = reader.ask("LRANGE jobs 0 -1").await;
            let is_final = answer.starts_with("!ERR ") && answer.ends_with("ask for less at once");
            assert!(answer.starts_with('[') || is_final, "n{}: {answer}", node + 1);
        }
    }
}
