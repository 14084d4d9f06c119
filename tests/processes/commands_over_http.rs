//! Redis commands over HTTP while their primary is killed: each is executed at most once, and its answer says whether.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use jumpgate_testing::http::Http;
use jumpgate_testing::processes::{Cluster, until};

const CLIENTS: usize = 9;
/// The successes before the kill, and again after it.
const SUCCESSES: u64 = 300;

#[derive(Default)]
struct Tally {
    successes: AtomicU64,
    unknowns: AtomicU64,
    is_over: AtomicBool,
}

/// Increments the counter, and never sends a request again. It ends when its node is gone.
fn count(mut http: Http, timeout: &str, tally: &Tally) {
    while !tally.is_over.load(Ordering::Relaxed) {
        let Ok(answer) = http.ask(&format!("POST /v1/db/0/redis?timeout={timeout}"), br#"["INCR","n"]"#) else {
            tally.unknowns.fetch_add(1, Ordering::Relaxed);
            return;
        };
        match (answer.status, answer.json()["outcome"].as_str()) {
            (200, None) => _ = tally.successes.fetch_add(1, Ordering::Relaxed),
            (504, Some("unknown")) => _ = tally.unknowns.fetch_add(1, Ordering::Relaxed),
            (503, Some("definite")) => {}
            _ => panic!("{}", answer.json()),
        }
    }
}

#[test]
fn the_counter_lies_between_the_successes_and_those_plus_the_unknowns() {
    let mut cluster = Cluster::start_with(3, |config| config.gateway.redis_over_http = true);
    let primary = until("the database has its primary", || {
        let location = cluster.http(0).ask("GET /v1/db/0/locate/n", b"").ok()?.json();
        location["primary"].as_str()?.strip_prefix('n')?.parse::<usize>().ok().map(|number| number - 1)
    });
    let tally = &Tally::default();
    let wait_for_successes = || {
        let enough = tally.successes.load(Ordering::Relaxed) + SUCCESSES;
        until("commands succeed", || (tally.successes.load(Ordering::Relaxed) >= enough).then_some(()));
    };
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            // With the short time-out, a command has no patience.
            let (http, timeout) = (cluster.http(client % 3), ["100ms", "30s"][client % 2]);
            scope.spawn(move || count(http, timeout, tally));
        }
        wait_for_successes();
        cluster.kill(&[primary]);
        wait_for_successes();
        tally.is_over.store(true, Ordering::Relaxed);
    });
    let read = cluster.http((primary + 1) % 3).ask("POST /v1/db/0/redis?timeout=30s", br#"["INCRBY","n",0]"#);
    let counter = read.expect("it answers").json()["result"].as_u64().expect("a number");
    let [successes, unknowns] = [&tally.successes, &tally.unknowns].map(|count| count.load(Ordering::Relaxed));
    assert!((successes..=successes + unknowns).contains(&counter), "{counter}: {successes} and {unknowns} unknown");
}
