//! Registers a node's blocked clients, and sends their requests. [`jumpgate_requests::blocking`] makes the decisions.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jumpgate_commands::command::{DataCommand, check_slots};
use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::number;
use jumpgate_requests::blocking::{Action, Gateway, Waiter};
use jumpgate_requests::lane::Client;
use jumpgate_types::api::cause::needs_write_role;
use jumpgate_types::api::{Error, Key, Request, Response};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ErrorCode, Failure, Reply, Settlement, TicketId};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::executor::{Executor, ServerState};
use crate::service::Answer;
use crate::shared::clock::now;
use crate::shared::waiting_clients::Counted;
use crate::shared::{GRACE, Shared, wait};

/// The blocking commands of a node.
pub(super) struct BlockedClients {
    gateway: u64,
    tickets: AtomicU64,
    /// For each blocked client's number, the channel that ends its wait.
    waiting: Mutex<FxHashMap<u64, oneshot::Sender<Reply>>>,
    /// The keys that they wait for, and how often each is named: by all commands, and by `XREADGROUP`.
    keys: Mutex<[HashMap<Key, usize>; 2]>,
}

impl BlockedClients {
    pub(super) fn new(gateway: u64) -> Self {
        let (tickets, waiting, keys) = Default::default();
        Self { gateway, tickets, waiting, keys }
    }

    /// The number of clients that wait.
    pub(super) fn count(&self) -> usize {
        lock(&self.waiting).len()
    }

    /// The number of keys that they wait for, and of those whose deletion would end a wait.
    pub(super) fn count_keys(&self) -> [usize; 2] {
        lock(&self.keys).each_ref().map(HashMap::len)
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Counts a client as blocked while it lives.
pub(crate) struct Registration {
    server: Arc<ServerState>,
    client: u64,
    keys: SmallVec<[Key; 1]>,
    /// How many of the maps of keys count them.
    maps: usize,
    _counted: Counted,
    /// Gets the reply that `CLIENT UNBLOCK` has chosen.
    pub(crate) unblocked: oneshot::Receiver<Reply>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.server.blocked.waiting).remove(&self.client);
        for counts in &mut lock(&self.server.blocked.keys)[..self.maps] {
            for key in &self.keys {
                match counts.get_mut(key) {
                    Some(count @ 2..) => *count -= 1,
                    _ => drop(counts.remove(key)),
                }
            }
        }
    }
}

/// Submits a request, and waits for its answer. Also returns whether this node answered at once.
pub(crate) async fn submit(shared: &Shared, request: Request) -> (Result<Response, Error>, bool) {
    let (time_limit, answer) = (Duration::from_millis(request.timeout_ms.into()), shared.core.submit(request));
    let is_local = matches!(answer, Answer::Now(_));
    (wait(&*shared.core, answer, Instant::now() + time_limit + GRACE, time_limit).await, is_local)
}

impl Executor {
    /// The waiter for a command that [wants](DataCommand::wants) something.
    pub(crate) async fn new_waiter(&mut self, shared: &Shared, command: &DataCommand) -> Result<Waiter, Failure> {
        check_slots(self.require_cluster(shared).await?, &command.keys)?;
        let blocked = &self.server.blocked;
        let id = TicketId { gateway: blocked.gateway, number: blocked.tickets.fetch_add(1, Ordering::Relaxed) };
        let prefixes = &shared.options.at_most_once_lists;
        let is_at_most_once = |key: &Key| prefixes.iter().any(|prefix| key.name().starts_with(prefix.as_bytes()));
        let may_hold = !command.keys.iter().any(is_at_most_once);
        command.wants().and_then(|wants| Waiter::new(now(), command, &wants, id, may_hold)).ok_or_else(Failure::syntax)
    }

    pub(crate) fn poll_waiter(&self, shared: &Shared, waiter: &mut Waiter) -> Action {
        let patience = self.patience.for_lane(shared, waiter.key(), waiter.is_repeating());
        let is_there = !waiter.is_repeating() || self.patience.is_awaited(shared);
        let client = Client { access: &self.access, protocol: self.protocol, patience, is_there };
        let gateway = Gateway { client, node: shared.core.node(), waiters: self.server.blocked.count() };
        waiter.poll(now(), gateway, &mut &self.server.runs)
    }

    /// Gives `waiter` the answer to its request. Returns the pause before the next request.
    pub(crate) fn answer_waiter(&self, waiter: &mut Waiter, answer: Result<Response, Error>) -> Duration {
        waiter.on_answer(now(), answer, &mut &self.server.runs)
    }

    /// Ends a waiter, and returns how its hold ends if it may have one.
    pub(crate) fn end_waiter(&mut self, shared: &Shared, waiter: Waiter) -> Option<Settlement> {
        self.has_written |= waiter.copies.is_some();
        self.copies = waiter.copies.or(self.copies);
        let ending = waiter.end(now(), &mut &self.server.runs);
        drop(ending.leave.map(|leave| shared.core.submit(leave)));
        ending.settlement
    }

    pub(crate) fn register_as_blocked(&self, command: &DataCommand, counted: Counted) -> Registration {
        let keys = command.keys.clone();
        let maps = if command.spec.has(CommandFlags::UNBLOCKS_ON_DELETE) { 2 } else { 1 };
        for counts in &mut lock(&self.server.blocked.keys)[..maps] {
            keys.iter().for_each(|key| *counts.entry(key.clone()).or_default() += 1);
        }
        let (sender, unblocked) = oneshot::channel();
        lock(&self.server.blocked.waiting).insert(self.client, sender);
        Registration { server: Arc::clone(&self.server), client: self.client, keys, maps, _counted: counted, unblocked }
    }

    /// `CLIENT UNBLOCK`, with the arguments after these words. It finds only clients of this node.
    pub(crate) fn unblock(&self, args: &[Blob]) -> Result<Reply, Failure> {
        let reply = match args {
            [_] => Reply::NullList,
            [_, how] if how.eq_ignore_ascii_case(b"timeout") => Reply::NullList,
            [_, how] if how.eq_ignore_ascii_case(b"error") => {
                Failure::new(ErrorCode::Custom, "UNBLOCKED client unblocked via CLIENT UNBLOCK").into()
            }
            [_, _] => return Err(Failure::generic("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
            _ => return Err(Failure::wrong_arity("client|unblock")),
        };
        let client = number::integer(&args[0]).ok_or_else(number::no_integer)?;
        if !self.access.may_write || !self.access.reaches(b"") {
            return Err(Failure::new(ErrorCode::NoPerm, needs_write_role(", and without prefixes")));
        }
        let sender = lock(&self.server.blocked.waiting).remove(&client.cast_unsigned());
        Ok(Reply::number(sender.is_some_and(|sender| sender.send(reply).is_ok())))
    }
}
