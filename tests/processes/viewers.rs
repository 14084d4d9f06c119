//! A viewer of the feed that reads too slowly, and the clients beside it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use jumpgate_client::client::{BatchOptions, Client};
use jumpgate_testing::feed::Viewer;
use jumpgate_testing::processes::{Cluster, until};
use jumpgate_types::api::Key;
use jumpgate_types::api::batch::BatchOpJson;
use jumpgate_types::api::json::EventJson;

/// Together with the buffers of two sockets, these are more changes than a gateway keeps for its slowest viewer.
const CHANGES: usize = 22_000;
const KEYS: usize = 200;
const VALUE_BYTES: usize = 2048;

type Change = (String, u64);

/// Writes every key again and again. All writes must succeed. Returns them.
fn flood(cluster: &Cluster) -> BTreeSet<Change> {
    let runtime = tokio::runtime::Runtime::new().expect("threads");
    let client = Client::new(vec![cluster.config.nodes[0].advertise.clone()]).expect("a URL");
    let patience = BatchOptions { timeout: Some(Duration::from_secs(60)) };
    let keys: Vec<Key> = (0..KEYS).map(|nth| format!("flood/{nth}").parse().expect("a key")).collect();
    let ops: Vec<BatchOpJson> = keys.iter().map(|key| BatchOpJson::put(key, &[b'x'; VALUE_BYTES])).collect();
    let mut changes = BTreeSet::new();
    for _ in 0..CHANGES / KEYS {
        let results = runtime.block_on(client.batch(&ops, &patience)).expect("an answer");
        for (key, result) in keys.iter().zip(results) {
            assert!(result.is_done(), "{key}: {result:?}");
            changes.insert((key.as_str().to_owned(), result.version.expect("a version")));
        }
    }
    changes
}

/// The change in an event.
fn change(event: &EventJson) -> Option<Change> {
    Some((event.key.clone()?, event.version?))
}

/// Reads a few events a second until `hurry`, and then until the feed ends. Returns all events and the reason of the
/// end.
fn read_slowly(mut viewer: Viewer, hurry: &AtomicBool) -> (Vec<EventJson>, String) {
    let mut events = Vec::new();
    loop {
        match viewer.look() {
            Ok(event) => events.extend(event),
            Err(why) => return (events, why),
        }
        if events.len() > CHANGES {
            return (events, "it was shown everything".to_owned());
        }
        if !hurry.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(20));
        }
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_slow_viewer_is_disconnected_and_resumes_and_delays_no_other_client() {
    let cluster = Cluster::start(3);
    let open = || until("the feed opens", || Viewer::open(cluster.port(1), "?prefix=flood/&values=true"));
    let (slow, mut quick, hurry) = (open(), open(), AtomicBool::new(false));
    let (changes, seen_quickly, (events, why)) = thread::scope(|scope| {
        let slow = scope.spawn(|| read_slowly(slow, &hurry));
        // Another viewer on the same gateway sees everything.
        let quick = scope.spawn(move || {
            let mut seen = BTreeSet::new();
            while seen.len() < CHANGES / KEYS * KEYS {
                seen.extend(change(&quick.next_event()));
            }
            seen
        });
        // The slow viewer has read almost nothing when the last of these writes is acknowledged.
        let changes = flood(&cluster);
        let seen_quickly = quick.join().expect("the quick viewer is not cut off");
        hurry.store(true, Ordering::Relaxed);
        (changes, seen_quickly, slow.join().expect("the slow viewer"))
    });
    assert_eq!(seen_quickly, changes);
    assert!(why.contains("too slow"), "{why}");
    let mut seen: BTreeSet<Change> = events.iter().filter_map(change).collect();
    assert!(seen.len() < changes.len() && seen.is_subset(&changes), "{} of {}", seen.len(), changes.len());

    // It resumes at its last cursor.
    let cursor = events.iter().rev().find_map(|event| event.cursor.clone()).expect("a cursor");
    let query = format!("?prefix=flood/&values=true&since={cursor}");
    let mut resumed = until("the feed opens again", || Viewer::resume(cluster.port(1), &query));
    let mut had_gap = false;
    loop {
        let event = resumed.next_event();
        had_gap |= event.kind == "gap";
        seen.extend(change(&event));
        if event.kind == "live" {
            break;
        }
    }
    let newest = |of: &BTreeSet<Change>| of.iter().cloned().collect::<BTreeMap<String, u64>>();
    assert_eq!(newest(&seen), newest(&changes));
    assert!(had_gap || seen == changes, "no gap was told, and {} of {} were shown", seen.len(), changes.len());
}
