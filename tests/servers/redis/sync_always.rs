//! `sync = "always"` in clusters whose upgrade isn't finished, and its time limit.
//! `tests/processes/sync_always.rs` has the disks that hang.

use std::time::Duration;

use jumpgate_gateway::service::Place;
use jumpgate_gateway::{ProcessOptions, SyncedCore};
use jumpgate_testing::mock_core::MockCore;
use jumpgate_testing::processes::Scratch;
use jumpgate_types::api::{Error, Operation, Precondition, PutMode, Request, SyncedSpaces};
use jumpgate_types::base::Level;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::nodes::{Served, until};

async fn synced(level: Level, scratch: &Scratch) -> Served {
    Served::cluster(3, level, |config| {
        config.cluster.journal = Some(scratch.file("{node}"));
        config.cluster.syncs_always = true;
    })
    .await
}

#[tokio::test]
async fn below_level_6_writes_are_refused_unexecuted() {
    let scratch = Scratch::new();
    let served = synced(Level::FIFTH, &scratch).await;
    let mut client = served.connect().await;
    let refusal = client.ask("SET a 1").await;
    assert!(refusal.starts_with("!ERR ") && refusal.contains("upgrade"), "{refusal}");
    assert_eq!(client.ask("GET a").await, "nil");
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn at_level_6_timers_confirm_a_pipeline_as_a_whole() {
    let scratch = Scratch::new();
    let served = synced(Level::SIXTH, &scratch).await;
    let mut client = served.connect().await;
    until(async || client.ask("SET first 1").await == "OK").await;
    let pipeline: String = (0..200).map(|nth| format!("SET key{nth} 1\r\n")).collect();
    let sent_at = Instant::now();
    client.send_raw(pipeline.as_bytes()).await;
    // One checkpoint for each command would take 200 s.
    let answering = async {
        for _ in 0..200 {
            assert_eq!(client.answer().await, "OK");
        }
    };
    tokio::time::timeout(Duration::from_secs(30), answering).await.expect("the commands share their checkpoints");
    let on_disk_since = Duration::from_millis(served.core(0).journal().behind_ms[0]);
    assert!(on_disk_since <= sent_at.elapsed(), "the disks have only writes that are {on_disk_since:?} old");
}

#[tokio::test]
async fn before_level_7_each_node_with_the_setting_warns_that_it_covers_only_its_own_clients() {
    let scratch = Scratch::new();
    let served = synced(Level::SIXTH, &scratch).await;
    let mut http = served.http(0);
    // A node of release 0.6.0 asks the same question, so its `status` has the warning too.
    until(async || {
        let answer = http.ask("GET /v1/cluster/settings", b"").expect("it answers");
        String::from_utf8_lossy(&answer.body).matches("covers only its own clients").count() == 3
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_working_disks_never_confirm_is_unknown_30_s_after_its_deadline() {
    let core = MockCore::new();
    core.set_sync_outcome(None);
    core.state().place = Some(Place::default());
    let mut process = ProcessOptions::default();
    process.synced_spaces = SyncedSpaces::ALL;
    let synced = SyncedCore::wrap(core, &process, &CancellationToken::new());
    let (key, value) = ("a".parse().expect("a key"), b"1"[..].into());
    let (mode, precondition) = (PutMode::Upsert, Precondition::NONE);
    let put = Operation::Put { key, value, content_type: None, ttl_ms: None, mode, precondition };
    let sent_at = Instant::now();
    let answer = synced.submit(Request::new(put, 2000)).wait().await;
    assert!(matches!(answer, Err(Error::OutcomeUnknown(_))), "{answer:?}");
    assert_eq!(sent_at.elapsed().as_secs(), 32);
}
