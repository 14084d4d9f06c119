//! Registers a node's blocked clients, and sends their requests. [`jumpgate_requests::blocking`] makes the decisions.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jumpgate_commands::command::{DataCommand, check_slots};
use jumpgate_commands::flags::CommandFlags;
use jumpgate_requests::blocking::{Action, Gateway, Waiter};
use jumpgate_requests::lane::Client;
use jumpgate_types::api::{Error, Key, Request, Response};
use jumpgate_types::base;
use jumpgate_types::redis::{ErrorCode, Failure, Reply, Settlement, TicketId};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::cluster::{has_hash_slots, is_cut_off};
use super::executor::{Executor, ServerState};
use crate::service::Answer;
use crate::shared::waiting_clients::Counted;
use crate::shared::{GRACE, Shared, wait_longer};

/// The blocking commands of a node.
pub(super) struct BlockedClients {
    gateway: u64,
    tickets: AtomicU64,
    /// The clients that wait, by their numbers.
    waiting: Mutex<FxHashMap<u64, Blocked>>,
}

struct Blocked {
    keys: SmallVec<[Key; 1]>,
    /// Whether the deletion of a key would end the wait, as for `XREADGROUP`.
    ends_on_delete: bool,
    /// Ends the wait with a reply.
    unblock: oneshot::Sender<Reply>,
}

impl BlockedClients {
    pub(super) fn new(gateway: u64) -> Self {
        Self { gateway, tickets: AtomicU64::new(0), waiting: Mutex::default() }
    }

    /// The number of clients that wait.
    pub(super) fn count(&self) -> usize {
        lock(&self.waiting).len()
    }

    /// Ends the wait of `client`, for `CLIENT UNBLOCK`. Returns whether it has waited.
    pub(super) fn unblock(&self, client: u64, with_error: bool) -> bool {
        let reply = if with_error {
            Failure::new(ErrorCode::Custom, "UNBLOCKED client unblocked via CLIENT UNBLOCK").into()
        } else {
            Reply::NullList
        };
        let blocked = lock(&self.waiting).remove(&client);
        blocked.is_some_and(|blocked| blocked.unblock.send(reply).is_ok())
    }

    /// The number of keys that they wait for, and of those whose deletion would end a wait.
    pub(super) fn count_keys(&self) -> [usize; 2] {
        let waiting = lock(&self.waiting);
        [false, true].map(|only_deleted| {
            let clients = waiting.values().filter(|client| client.ends_on_delete || !only_deleted);
            clients.flat_map(|client| &client.keys).collect::<HashSet<_>>().len()
        })
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Counts a client as blocked while it lives.
pub(crate) struct Registration {
    server: Arc<ServerState>,
    client: u64,
    _counted: Counted,
    /// Gets the reply that `CLIENT UNBLOCK` has chosen.
    pub(crate) unblocked: oneshot::Receiver<Reply>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.server.blocked.waiting).remove(&self.client);
    }
}

impl Executor {
    /// The waiter for a command that [wants](DataCommand::wants) something. The caller has made sure that a cluster is known.
    pub(crate) fn new_waiter(
        &mut self,
        now: base::Instant,
        shared: &Shared,
        command: &DataCommand,
    ) -> Result<Waiter, Failure> {
        let core = &*shared.core;
        check_slots(has_hash_slots(core).unwrap_or(true), &command.keys)?;
        let blocked = &self.server.blocked;
        let id = TicketId { gateway: blocked.gateway, number: blocked.tickets.fetch_add(1, Ordering::Relaxed) };
        let prefixes = &shared.options.at_most_once_lists;
        let is_at_most_once = |key: &Key| prefixes.iter().any(|prefix| key.name().starts_with(prefix.as_bytes()));
        let may_hold = !command.keys.iter().any(is_at_most_once);
        let waiter = command.wants().and_then(|wants| Waiter::new(now, command, &wants, id, may_hold));
        let mut waiter = waiter.ok_or_else(Failure::syntax)?;
        waiter.reuse(self.spare_lane.take());
        if let Some(deadline) = self.patience.request_deadline() {
            waiter.end_by(deadline);
        }
        if self.has_waited && !is_cut_off(core) {
            waiter.expect_nothing(core.level());
        }
        Ok(waiter)
    }

    pub(crate) fn poll_waiter(&self, now: base::Instant, shared: &Shared, waiter: &mut Waiter) -> Action {
        let patience = self.patience.for_lane(shared, waiter.key(), waiter.is_repeating());
        let is_there = !waiter.is_repeating() || self.patience.is_awaited(shared);
        let client = Client { access: &self.access, protocol: self.protocol, patience, is_there };
        let gateway = Gateway { client, node: shared.core.node(), waiters: self.server.blocked.count() };
        waiter.poll(now, gateway, &mut &self.server.runs)
    }

    /// Sends a try, together with the confirmations that wait for one. Also returns whether this node has answered at once.
    pub(crate) async fn send_try(
        &mut self,
        sent_at: base::Instant,
        shared: &Shared,
        mut request: Request,
    ) -> (Result<Response, Error>, bool) {
        let ride = self.server.holds.add_to_try(sent_at, &mut request);
        let time_limit = Duration::from_millis(request.timeout_ms.into());
        let (answer, is_local) = match shared.core.submit(request) {
            Answer::Now(answer) => (answer, true),
            Answer::Later(mut later) => {
                let ends = Instant::now() + time_limit + GRACE;
                match self.alarm.until(ends, &mut later).await {
                    Some(answer) => (answer, false),
                    None => (Box::pin(wait_longer(&*shared.core, later, ends, time_limit)).await, false),
                }
            }
        };
        if let Some(ride) = ride {
            self.server.holds.on_try_answered(sent_at, ride, &answer);
        }
        (answer, is_local)
    }

    /// Gives `waiter` the answer to its request. Returns the pause before the next request.
    pub(crate) fn answer_waiter(
        &self,
        now: base::Instant,
        waiter: &mut Waiter,
        answer: Result<Response, Error>,
    ) -> Duration {
        waiter.on_answer(now, answer, &mut &self.server.runs)
    }

    /// Ends a waiter, and returns how its hold ends if it may have one.
    pub(crate) fn end_waiter(&mut self, now: base::Instant, shared: &Shared, waiter: Waiter) -> Option<Settlement> {
        self.has_waited = waiter.has_waited();
        self.has_written |= waiter.copies.is_some();
        self.copies = waiter.copies.or(self.copies);
        let ending = waiter.end(now, &mut &self.server.runs);
        drop(ending.leave.map(|leave| shared.core.submit(leave)));
        self.spare_lane = ending.lane;
        ending.settlement
    }

    pub(crate) fn register_as_blocked(&self, command: &DataCommand, counted: Counted) -> Registration {
        let (keys, ends_on_delete) = (command.keys.clone(), command.spec.has(CommandFlags::UNBLOCKS_ON_DELETE));
        let (unblock, unblocked) = oneshot::channel();
        lock(&self.server.blocked.waiting).insert(self.client, Blocked { keys, ends_on_delete, unblock });
        Registration { server: Arc::clone(&self.server), client: self.client, _counted: counted, unblocked }
    }
}
