//! Confirms the jobs that a node's clients have popped, or puts them back. This module collects the signs that a worker
//! may have dropped a job, and sends the requests. [`Unconfirmed`] and [`Settler`] make the decisions.

use std::hash::BuildHasher as _;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jumpgate_requests::blocking::{Doubts, Settler, Unconfirmed, is_refusal};
use jumpgate_types::api::{Key, Request};
use jumpgate_types::base;
use jumpgate_types::redis::{ErrorCode, Settlement};
use rustc_hash::{FxBuildHasher, FxHashMap};
use tokio::time::{Instant, sleep};

use super::blocking::{lock, submit};
use super::executor::{Executor, ServerState};
use crate::shared::Shared;
use crate::shared::clock::now;

/// How long a node that stops goes on settling holds.
const SETTLES_AT_STOP_FOR: Duration = Duration::from_secs(1);
/// The size of the hash table with each client address's last refusal. A collision can only cause a job to be delivered
/// twice.
const REFUSAL_PLACES: usize = 4096;

/// What the holds of all clients of a node share.
pub(super) struct SharedHolds {
    /// The settlers, by the key that routes their holds. Each has a task.
    settlers: Mutex<FxHashMap<Key, Settler>>,
    /// When an address last got a refusal, by the gateway's clock; 0 means never.
    refusals: Box<[AtomicU64]>,
}

impl SharedHolds {
    pub(super) fn new() -> Self {
        Self { settlers: Mutex::default(), refusals: (0..REFUSAL_PLACES).map(|_| AtomicU64::new(0)).collect() }
    }

    fn refused_at(&self, peer: IpAddr) -> &AtomicU64 {
        &self.refusals[FxBuildHasher.hash_one(peer) as usize % REFUSAL_PLACES]
    }
}

impl Executor {
    pub(crate) fn settlements(&self, shared: &Arc<Shared>) -> Settlements {
        Settlements { shared: Arc::clone(shared), server: Arc::clone(&self.server), peer: self.peer }
    }

    /// Notes an error that the client gets. The failed command may be a worker's record of a popped job, and then the
    /// worker drops the job.
    pub(crate) fn note_error(&self, code: ErrorCode) {
        if is_refusal(code) {
            self.server.holds.refused_at(self.peer).store(now().0.max(1), Ordering::Relaxed);
        }
    }
}

/// Ends the holds of one client.
#[derive(Clone)]
pub(crate) struct Settlements {
    shared: Arc<Shared>,
    server: Arc<ServerState>,
    peer: IpAddr,
}

impl Settlements {
    /// Sends `settlement` in the background.
    pub(crate) fn send(&self, settlement: Settlement) {
        let Some(route) = Key::route_of_hold(settlement.hold.as_bytes()) else { return };
        let mut settlers = lock(&self.server.holds.settlers);
        let settler = settlers.entry(route.clone()).or_insert_with(|| {
            // A connection may be dropped with its runtime. The primary puts its jobs back then.
            if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                runtime.spawn(self.clone().drive(route.clone()));
            }
            Settler::new(route)
        });
        settler.push(settlement);
    }

    /// Sends the confirmations and put-backs that are due.
    pub(crate) fn judge(&self, jobs: &mut Unconfirmed) {
        let now = now();
        if now < jobs.due_at() {
            return;
        }
        let mut faults = self.shared.core.faults();
        // A node that stops ends the worker's other connections, too, also if it can't tell the cluster.
        if self.shared.shutdown.is_cancelled() {
            faults.last_ago = Some(Duration::ZERO);
        }
        let refused_at = Some(self.server.holds.refused_at(self.peer).load(Ordering::Relaxed)).filter(|at| *at > 0);
        let has_slow_write = self.server.runs.lock().has_slow_run(now);
        let doubts = Doubts { faults, refused_at: refused_at.map(base::Instant), has_slow_write };
        jobs.poll(now, doubts, |settlement| self.send(settlement));
    }

    /// Settles the jobs of a connection that has closed, in the background as far as they have to wait.
    pub(crate) fn judge_after_close(&self, mut jobs: Unconfirmed) {
        jobs.on_close(now());
        self.judge(&mut jobs);
        if jobs.due_at() == base::Instant::FAR {
            return;
        }
        let settlements = self.clone();
        tokio::spawn(async move {
            while jobs.due_at() != base::Instant::FAR {
                sleep(jobs.due_at().since(now())).await;
                settlements.judge(&mut jobs);
            }
        });
    }

    /// If the node stops, waits a moment until all are sent.
    pub(crate) async fn drain(&self) {
        let ends = Instant::now() + SETTLES_AT_STOP_FOR;
        while self.shared.shutdown.is_cancelled()
            && Instant::now() < ends
            && !lock(&self.server.holds.settlers).is_empty()
        {
            sleep(Duration::from_millis(5)).await;
        }
    }

    async fn drive(self, route: Key) {
        let (numbering, mut ends) = (&mut &self.server.runs, None);
        while let Some(request) = self.next_request(&route, ends) {
            let (answer, _) = submit(&self.shared, request).await;
            let pause =
                lock(&self.server.holds.settlers).get_mut(&route).map(|it| it.on_answer(now(), answer, numbering));
            if let Some(pause) = pause.filter(|pause| !pause.is_zero()) {
                sleep(pause).await;
            }
            if self.shared.shutdown.is_cancelled() {
                ends.get_or_insert(Instant::now() + SETTLES_AT_STOP_FOR);
            }
        }
    }

    /// Removes the settler if it is done, or its time `ends`.
    fn next_request(&self, route: &Key, ends: Option<Instant>) -> Option<Request> {
        let mut settlers = lock(&self.server.holds.settlers);
        let settler = settlers.get_mut(route).filter(|_| ends.is_none_or(|ends| Instant::now() < ends));
        let request = settler.and_then(|settler| settler.poll_request(now(), &mut &self.server.runs));
        if request.is_none() {
            settlers.remove(route);
        }
        request
    }
}
