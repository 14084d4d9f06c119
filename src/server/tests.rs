//! Running nodes, where a test has to look inside them.

use jumpgate_gateway::service::{SyncOutcome, SyncRequest, SyncScope};
use jumpgate_testing::processes::Scratch;
use jumpgate_testing::wait::PATIENCE;
use jumpgate_types::base::Instant;

use super::*;

/// The journals' timers would confirm the client too, only later. But they never set `checkpoint_after`.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_waits_for_disks_makes_every_node_ask_its_journal_for_a_checkpoint() {
    let scratch = Scratch::new();
    let sockets = [(); 3].map(|()| Sockets::bind_loopback(0).expect("ports are free"));
    let mut config =
        Config::loopback("rounds", &sockets.each_ref().map(|sockets| sockets.ports().expect("they are bound")));
    config.cluster.journal = Some(scratch.file("{node}"));
    let start = |(slot, sockets)| Server::start(&config, Slot(slot), sockets, Arc::new(|_, _| {})).expect("it starts");
    let servers: Vec<Server> = (0..).zip(sockets).map(start).collect();
    let was_asked = |server: &Server| server.engine.journal_link().briefing.load().checkpoint_after > Instant::ZERO;

    let asking = async {
        while servers.iter().any(|server| server.core().journal().behind_ms.is_empty()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(!servers.iter().any(was_asked), "no client has waited yet");
        while !servers.iter().all(was_asked) {
            let outcome = servers[0].core().sync_journals(SyncRequest::of(SyncScope::Served, Duration::ZERO)).await;
            assert!(matches!(outcome, SyncOutcome::Synced { .. }), "{outcome:?}");
        }
    };
    tokio::time::timeout(PATIENCE, asking).await.expect("a round reaches every journal");
    for server in servers {
        server.stop().await;
    }
}
