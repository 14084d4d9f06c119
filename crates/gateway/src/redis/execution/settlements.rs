//! Confirms the jobs that a node's clients have popped, or puts them back. This module collects the signs that a worker
//! may have dropped a job, and sends the requests. [`Unconfirmed`] and [`Settler`] make the decisions.

use std::hash::BuildHasher as _;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jumpgate_requests::blocking::{Doubts, Settler, Unconfirmed, Verdict, is_refusal};
use jumpgate_types::api::{Error, Idempotency, Key, KeySpace, Request, Response};
use jumpgate_types::base;
use jumpgate_types::redis::{ErrorCode, Settlement};
use rustc_hash::{FxBuildHasher, FxHashMap};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::blocking::lock;
use super::executor::{Executor, ServerState};
use super::pipeline::route_of;
use crate::shared::clock::now;
use crate::shared::{GRACE, Shared, wait};

/// How long a node that stops goes on settling holds.
const SETTLES_AT_STOP_FOR: Duration = Duration::from_secs(1);
/// The size of the hash table with each client address's last refusal. A collision can only cause a job to be delivered
/// twice.
const REFUSAL_PLACES: usize = 4096;
/// A search for the oldest write visits all clients, so its result is used for this long.
const WRITES_SEARCHED_EVERY: Duration = Duration::from_millis(20);

/// What the holds of all clients of a node share.
pub(super) struct SharedHolds {
    /// The settlers, by the key that routes their holds.
    settlers: Mutex<FxHashMap<Key, Driven>>,
    /// When an address last got a refusal, by the gateway's clock; 0 means never.
    refusals: Box<[AtomicU64]>,
    /// Until when the last search for the oldest write counts, and its result.
    writing_since: Mutex<(base::Instant, Option<base::Instant>)>,
}

/// A settler, and the state of the task that sends its requests.
struct Driven {
    settler: Settler,
    /// Until when the task sleeps unless it is called; zero while it is at work.
    sleeps_until: base::Instant,
    call: Arc<Notify>,
}

/// What a settler's task does next.
#[allow(clippy::large_enum_variant, reason = "it is only returned, and a box would cost an allocation")]
enum Next {
    Send(Request),
    SleepUntil(base::Instant),
    End,
}

impl Driven {
    /// Lets `act` change the settler, and wakes the task if the settler is then due earlier.
    fn change<T>(&mut self, act: impl FnOnce(&mut Settler) -> T) -> T {
        let result = act(&mut self.settler);
        if self.settler.due_at() < self.sleeps_until {
            self.sleeps_until = base::Instant::ZERO;
            self.call.notify_one();
        }
        result
    }
}

impl SharedHolds {
    pub(super) fn new() -> Self {
        let refusals = (0..REFUSAL_PLACES).map(|_| AtomicU64::new(0)).collect();
        Self { settlers: Mutex::default(), refusals, writing_since: Mutex::default() }
    }

    /// Lets waiting confirmations ride with a try. If any do, returns what [`Self::on_try_answered`] needs.
    pub(super) fn add_to_try(&self, now: base::Instant, request: &mut Request) -> Option<(Key, Idempotency)> {
        let key = request.operation.key()?;
        let route = if key.space() == KeySpace::Main { key.clone() } else { route_of(key.space(), []) };
        let has_riders = lock(&self.settlers).get_mut(&route)?.settler.add_to_try(now, request);
        has_riders.then_some(route).zip(request.once)
    }

    pub(super) fn on_try_answered(
        &self,
        now: base::Instant,
        (route, once): (Key, Idempotency),
        answer: &Result<Response, Error>,
    ) {
        if let Some(driven) = lock(&self.settlers).get_mut(&route) {
            driven.change(|settler| settler.on_try_answered(now, once, answer));
        }
    }
}

/// The place of an address in [`SharedHolds::refusals`].
fn place_of(peer: IpAddr) -> usize {
    FxBuildHasher.hash_one(peer) as usize % REFUSAL_PLACES
}

impl Executor {
    pub(crate) fn settlements(&self, shared: &Arc<Shared>) -> Settlements {
        Settlements { shared: Arc::clone(shared), server: Arc::clone(&self.server), address: place_of(self.peer) }
    }

    /// Notes an error that the client gets. The failed command may be a worker's record of a popped job, and then the
    /// worker drops the job.
    pub(crate) fn note_error(&self, code: ErrorCode) {
        if is_refusal(code) {
            self.server.holds.refusals[place_of(self.peer)].store(now().0.max(1), Ordering::Relaxed);
        }
    }
}

/// Ends the holds of one client.
#[derive(Clone)]
pub(crate) struct Settlements {
    shared: Arc<Shared>,
    server: Arc<ServerState>,
    /// The [place](place_of) of the client's address.
    address: usize,
}

impl Settlements {
    /// Renews `hold` until it is settled or abandoned.
    pub(crate) fn hold(&self, now: base::Instant, hold: &Key) {
        self.with_settler(Key::route_of_hold(hold.as_bytes()), |settler| settler.hold(now, hold.clone()));
    }

    /// Sends `settlement` in the background.
    pub(crate) fn send(&self, now: base::Instant, settlement: Settlement) {
        self.push(now, Verdict::Settle(settlement));
    }

    fn push(&self, now: base::Instant, verdict: Verdict) {
        let (Verdict::Settle(Settlement { hold, .. }) | Verdict::Abandon(hold)) = &verdict;
        self.with_settler(Key::route_of_hold(hold.as_bytes()), |settler| settler.push(now, verdict, self.address));
    }

    fn with_settler(&self, route: Option<Key>, act: impl FnOnce(&mut Settler)) {
        let Some(route) = route else { return };
        let mut settlers = lock(&self.server.holds.settlers);
        let driven = settlers.entry(route).or_insert_with_key(|route| {
            let call = Arc::new(Notify::new());
            // A connection may be dropped with its runtime. The primary puts its jobs back then.
            if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                runtime.spawn(self.clone().drive(route.clone(), Arc::clone(&call)));
            }
            Driven { settler: Settler::new(route.clone()), sleeps_until: base::Instant::ZERO, call }
        });
        driven.change(act);
    }

    /// Sends the confirmations and put-backs that are due.
    pub(crate) fn judge(&self, jobs: &mut Unconfirmed) {
        let now = now();
        if now >= jobs.due_at() {
            jobs.poll(now, self.doubts(now, self.address), |verdict| self.push(now, verdict));
        }
    }

    fn doubts(&self, now: base::Instant, address: usize) -> Doubts {
        let mut faults = self.shared.core.faults();
        // A node that stops ends the worker's other connections, too, also if it can't tell the cluster.
        if self.shared.shutdown.is_cancelled() {
            faults.last_ago = Some(Duration::ZERO);
        }
        // In this order, a write that is refused meanwhile is seen at least once.
        let writing_since = self.writing_since(now);
        let refused_at = Some(self.server.holds.refusals[address].load(Ordering::Relaxed)).filter(|at| *at > 0);
        Doubts { faults, refused_at: refused_at.map(base::Instant), writing_since }
    }

    fn writing_since(&self, now: base::Instant) -> Option<base::Instant> {
        let mut known = lock(&self.server.holds.writing_since);
        if now >= known.0 {
            *known = (now + WRITES_SEARCHED_EVERY, self.server.clients.writing_since());
        }
        known.1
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
            && !lock(&self.server.holds.settlers).values().all(|driven| driven.settler.has_settled_all())
        {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// The task of the settler of `route`.
    async fn drive(self, route: Key, call: Arc<Notify>) {
        let (numbering, shutdown, mut ends) = (&mut &self.server.runs, &self.shared.shutdown, None);
        let mut stopping = pin!(shutdown.cancelled());
        loop {
            if shutdown.is_cancelled() {
                ends.get_or_insert(now() + SETTLES_AT_STOP_FOR);
            }
            match self.next(&route, ends) {
                Next::Send(request) => {
                    let answer = submit(&self.shared, request).await;
                    let pause = lock(&self.server.holds.settlers)
                        .get_mut(&route)
                        .map(|driven| driven.settler.on_answer(now(), answer, numbering));
                    if let Some(pause) = pause.filter(|pause| !pause.is_zero()) {
                        sleep(pause).await;
                    }
                }
                Next::SleepUntil(until) => tokio::select! {
                    biased;
                    () = call.notified() => {}
                    () = &mut stopping, if ends.is_none() => {}
                    () = sleep(until.since(now())) => {}
                },
                Next::End => return,
            }
        }
    }

    /// Removes the settler if it has no holds left. If the node stops, the settler only finishes its settlements, until its
    /// time `ends`.
    fn next(&self, route: &Key, ends: Option<base::Instant>) -> Next {
        let (now, level) = (now(), self.shared.core.level());
        let doubts = |address| self.doubts(now, address);
        let mut settlers = lock(&self.server.holds.settlers);
        if let Some(Driven { settler, sleeps_until, .. }) = settlers.get_mut(route)
            && ends.is_none_or(|ends| now < ends)
        {
            if let Some(request) = settler.poll_request(now, level, doubts, &mut &self.server.runs) {
                *sleeps_until = base::Instant::ZERO;
                return Next::Send(request);
            }
            *sleeps_until = settler.due_at().min(ends.unwrap_or(base::Instant::FAR));
            if *sleeps_until != base::Instant::FAR && (ends.is_none() || !settler.has_settled_all()) {
                return Next::SleepUntil(*sleeps_until);
            }
        }
        settlers.remove(route);
        Next::End
    }
}

/// Submits a request, and waits for its answer.
async fn submit(shared: &Shared, request: Request) -> Result<Response, Error> {
    let time_limit = Duration::from_millis(request.timeout_ms.into());
    wait(&*shared.core, shared.core.submit(request), Instant::now() + time_limit + GRACE, time_limit).await
}
