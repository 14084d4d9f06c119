//! A node whose worker threads hang while the thread of its pulse goes on. The others must take its partitions away,
//! and give them back when the workers run again. Each node has real sockets and its own runtime.

use std::sync::{Arc, Mutex, PoisonError, mpsc};

use jumpgate_core::node::ControlEvent;
use jumpgate_testing::cluster::{Builder, InProcess, slow_timing};
use jumpgate_testing::wait::until;
use jumpgate_types::api::{ClusterStatus, NodeStatus, Role};
use tokio::runtime::Runtime;

const NODES: usize = 3;
/// So many clusters are tried.
const CLUSTERS: usize = 5;

/// The only worker thread of a node, and the node's events about hung workers, its own or others'.
struct Worker {
    runtime: Runtime,
    said: Arc<Mutex<Vec<ControlEvent>>>,
}

impl Worker {
    fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        Self { runtime: runtime.expect("a runtime"), said: Arc::default() }
    }

    fn has_said(&self, what: impl Fn(&ControlEvent) -> bool) -> bool {
        self.said.lock().unwrap_or_else(PoisonError::into_inner).iter().any(what)
    }
}

/// A node on each of `workers`.
fn start(workers: &[Worker]) -> InProcess {
    let mut cluster = Builder::new("hanging", NODES).partitions(16).timing(slow_timing(600, 400, 500)).bind();
    for (node, worker) in workers.iter().enumerate() {
        let said = Arc::clone(&worker.said);
        let note = Arc::new(move |event: &ControlEvent, _: &_| {
            if matches!(event, ControlEvent::NodeHangs { .. } | ControlEvent::LeaderHangs { .. }) {
                said.lock().unwrap_or_else(PoisonError::into_inner).push(event.clone());
            }
        });
        cluster.start_node_on(node, &worker.runtime, note);
    }
    cluster
}

/// The node has partitions to lose, is in all in-sync sets where it should be, and its workers run.
fn is_well(node: &NodeStatus) -> bool {
    node.primaries > 0 && node.learning == 0 && node.workers_stalled_ms.is_none()
}

fn is_whole(status: &ClusterStatus) -> bool {
    status.leader.is_some() && status.partitions.full == 16 && status.nodes.iter().all(is_well)
}

/// Whether the hung node lost its partitions because of its workers. Its stream stalls as well, which alone causes the
/// same somewhat later, and on a busy machine sooner.
fn hang_and_recover(choose: impl Fn(&ClusterStatus) -> usize) -> bool {
    let workers: Vec<Worker> = (0..NODES).map(|_| Worker::new()).collect();
    let cluster = start(&workers);
    // A node's control core answers even while its worker hangs.
    let status_of = |node: usize| cluster.runtime.block_on(async { cluster.core(node).status().await });
    let hung = until("forming", || {
        // Each node is asked: one that lags would show a node without partitions before any is taken.
        let statuses: Vec<ClusterStatus> = (0..NODES).map(status_of).collect();
        statuses.iter().all(is_whole).then(|| choose(&statuses[0]))
    });
    let asked = (hung + 1) % NODES;

    let (let_go, holds) = mpsc::channel::<()>();
    workers[hung].runtime.spawn(async move { holds.recv().is_ok() });
    let told = until("taking its roles away", || {
        let status = status_of(asked);
        let told = &status.nodes[hung];
        let leads = status.leader.as_ref() == Some(&told.name);
        (told.primaries == 0 && told.workers_stalled_ms.is_some() && !leads && status.leader.is_some())
            .then(|| told.clone())
    });
    assert_ne!(told.role, Role::Dead, "its pulse goes on: {told:?}");
    let own = status_of(hung);
    assert!(own.nodes[hung].workers_stalled_ms.is_some(), "it knows: {own:?}");
    let is_it =
        |event: &ControlEvent| matches!(event, ControlEvent::NodeHangs { node, .. } if node.slot.index() == hung);
    let resigned = workers[hung].has_said(|event| matches!(event, ControlEvent::LeaderHangs { .. }));
    let is_the_reason = resigned || workers.iter().any(|worker| worker.has_said(is_it));

    drop(let_go);
    until("coming back", || is_whole(&status_of(asked)).then_some(()));
    is_the_reason
}

/// This is the reason in at least one of several clusters.
fn hang_some(choose: impl Fn(&ClusterStatus) -> usize) {
    assert!((0..CLUSTERS).any(|_| hang_and_recover(&choose)), "hanging workers are no reason to take roles away");
}

#[test]
fn a_follower_whose_workers_hang_is_declared_down() {
    hang_some(|status| {
        let is_follower = |node: &NodeStatus| Some(&node.name) != status.leader.as_ref();
        status.nodes.iter().position(is_follower).expect("two of three follow")
    });
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_leader_whose_workers_hang_loses_its_partitions() {
    hang_some(|status| {
        let leads = |node: &NodeStatus| Some(&node.name) == status.leader.as_ref();
        status.nodes.iter().position(leads).expect("one leads")
    });
}
