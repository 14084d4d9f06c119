//! Requests of clients, tests and operators, and the answers.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_core::node::{Path, Submitted};
use jumpgate_types::api::{
    AdminAction, AdminReport, AdminRequest, Error, FeedEvent, Idempotency, Key, Operation, Request, Response,
};
use jumpgate_types::base::{PartitionId, RequestId, ShardId, Slot};
use jumpgate_types::redis::{Access, Attempt, Call, Protocol, Run, Step};

use super::redis::command;
use super::world::{Answer, Event, World};

impl World {
    pub(super) fn client_step(&mut self, client: usize) {
        assert!(self.clients.is_idle(client), "client {client} sends two requests at once");
        let running = self.running();
        let slot = self.clients.gateway(client, self.nodes.len(), &running);
        let Some(slot) = slot.filter(|_| !self.clients.is_stopped()) else { return self.client_next(client) };
        let process = &self.nodes[slot.index()];
        let stands_still = process.paused_until > self.now;
        if stands_still && process.is_suspended {
            return self.client_next(client);
        }
        let request: Request = self.clients.next_request(self.now, client);
        if stands_still {
            return self.leave_request(client, slot, request);
        }
        self.note(|| format!("client {client} asks {slot}: {:?}", request.operation));
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        let Some(node) = &mut process.node else { return };
        let (shard, submitted) = node.handle_request(local, request);
        // The request itself may have led to their commit.
        self.note_evictions(slot);
        match submitted {
            Submitted::Now(result) => {
                self.note(|| format!("client {client} is told at once: {result:?}"));
                self.clients.handle_result(self.now, client, &result);
                self.client_next(client);
            }
            Submitted::Later(request) => self.clients.handle_pending(client, slot, shard, request),
        }
        self.settle(slot);
    }

    /// The gateway is paused. The request waits in its socket, and the client until its timeout.
    fn leave_request(&mut self, client: usize, slot: Slot, request: Request) {
        self.count("asked while it stood still");
        self.note(|| format!("client {client} asks {slot}, which stands still: {:?}", request.operation));
        let number = self.clients.leave_request(client);
        let (at, life) = (self.nodes[slot.index()].paused_until, self.nodes[slot.index()].lives);
        self.push(self.now + Duration::from_millis(u64::from(request.timeout_ms)), Event::GivesUp { client, number });
        self.late_requests.insert(number, request);
        self.push(at, Event::Request { slot, life, number });
    }

    pub(super) fn client_gives_up(&mut self, client: usize, number: u64) {
        if self.clients.has_left(client, number) {
            let error = Error::OutcomeUnknown("the gateway didn't answer".to_owned());
            self.note(|| format!("client {client} gives up"));
            self.clients.handle_result(self.now, client, &Err(error));
            self.client_next(client);
        }
    }

    /// A gateway continues and reads a request that has waited. Its client may have given up and repeated it elsewhere.
    pub(super) fn read_late_request(&mut self, slot: Slot, life: u64, number: u64) {
        let process = &self.nodes[slot.index()];
        if process.paused_until > self.now {
            let at = process.paused_until;
            return self.push(at, Event::Request { slot, life, number });
        }
        let lives = process.lives == life && process.node.is_some();
        let Some(request) = self.late_requests.remove(&number).filter(|_| lives) else { return };
        self.note(|| format!("{slot} reads what has waited for it: {:?}", request.operation));
        let waiting = self.clients.client_that_left(number);
        let Some((shard, submitted)) = self.submit_unheard(slot, request, waiting) else { return };
        self.note_evictions(slot);
        match (waiting, submitted) {
            (Some(client), Submitted::Now(result)) => {
                self.clients.handle_result(self.now, client, &result);
                self.client_next(client);
            }
            (Some(client), Submitted::Later(request)) => self.clients.handle_pending(client, slot, shard, request),
            (None, _) => {}
        }
        self.settle(slot);
    }

    fn submit_unheard(&mut self, slot: Slot, request: Request, waiting: Option<usize>) -> Option<(ShardId, Submitted)> {
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        let (shard, submitted) = process.node.as_mut()?.handle_request(local, request);
        if let (None, Submitted::Later(id)) = (waiting, &submitted) {
            self.answers.insert((slot, shard, *id), None);
        }
        Some((shard, submitted))
    }

    pub(super) fn on_reply(&mut self, slot: Slot, shard: ShardId, request: RequestId, result: Answer) {
        if let Some(answer) = self.answers.get_mut(&(slot, shard, request)) {
            *answer = Some(result);
            return self.maybe_wake_caching_client(slot, shard, request);
        }
        if let Some(client) = self.redis.as_ref().and_then(|redis| redis.pending(slot, shard, request)) {
            return self.on_redis_answer(client, slot, result);
        }
        let Some(client) = self.clients.pending(slot, shard, request) else {
            return self.complain(format!("{slot} answers a request that no client waits for: {result:?}"));
        };
        if let Some(since) = self.clients.overdue_since(self.now, client)
            && self.nodes[slot.index()].paused_until < since
        {
            self.complain(format!("{slot} answers client {client} too late, which has waited since {since}"));
        }
        self.note(|| format!("client {client} is told by {slot}: {result:?}"));
        self.clients.handle_result(self.now, client, &result);
        self.client_next(client);
    }

    /// Sends `request` to a node, outside of the clients' history.
    pub fn submit(&mut self, slot: Slot, request: Request) -> Option<(ShardId, Submitted)> {
        self.submit_by(slot, Path::Configured, request)
    }

    pub(super) fn submit_by(&mut self, slot: Slot, path: Path, request: Request) -> Option<(ShardId, Submitted)> {
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        let (shard, submitted) = process.node.as_mut()?.handle_request_by(local, path, request);
        if let Submitted::Later(id) = submitted {
            self.answers.insert((slot, shard, id), None);
        }
        self.settle(slot);
        Some((shard, submitted))
    }

    /// A request for one Redis command on `key`, whose words are separated by spaces. No other has its idempotency key.
    pub fn run_of(&mut self, key: &Key, line: &str) -> Request {
        self.run_of_call(key, command(line))
    }

    /// Like [`Self::run_of`], for any `call`, such as a [script](crate::script).
    pub fn run_of_call(&mut self, key: &Key, call: Call) -> Request {
        self.count("single command");
        let (steps, number) = (vec![Step::Call(call)], self.counts["single command"]);
        let run = Run { key: key.clone(), steps, access: Access::ALL, protocol: Protocol::Resp2, settled: 0 };
        let once = Some(Idempotency::of_gateway(0xc011, number));
        Request { once, ..Request::new(Operation::Run(Attempt::First, Arc::new(run)), 1500) }
    }

    /// Whether a submitted request was answered.
    #[must_use]
    pub fn has_answer(&self, slot: Slot, shard: ShardId, request: RequestId) -> bool {
        self.answers.get(&(slot, shard, request)).is_some_and(Option::is_some)
    }

    /// Takes the answer to a submitted request. If there is none yet, a later one counts as an error.
    pub fn take_answer(&mut self, slot: Slot, shard: ShardId, request: RequestId) -> Option<Answer> {
        self.answers.remove(&(slot, shard, request)).flatten()
    }

    /// Takes the answer to a submitted request if there is one. Otherwise it can still come.
    pub fn poll_answer(&mut self, slot: Slot, shard: ShardId, request: RequestId) -> Option<Answer> {
        if self.has_answer(slot, shard, request) { self.take_answer(slot, shard, request) } else { None }
    }

    /// Sends a request and lets time pass until its answer, at most two seconds.
    pub fn ask(&mut self, slot: Slot, request: Request) -> Option<Result<Response, Error>> {
        self.ask_by(slot, Path::Configured, request)
    }

    /// The same on this path.
    pub fn ask_by(&mut self, slot: Slot, path: Path, request: Request) -> Option<Result<Response, Error>> {
        match self.submit_by(slot, path, request)? {
            (_, Submitted::Now(result)) => Some(result),
            (shard, Submitted::Later(id)) => {
                self.run_until(Duration::from_secs(2), |world| world.has_answer(slot, shard, id));
                self.take_answer(slot, shard, id)
            }
        }
    }

    /// Starts a viewer of the feed at `slot`.
    pub fn watch(&mut self, slot: Slot) {
        self.is_live[slot.index()] = false;
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        if let Some(node) = &mut process.node {
            node.handle_feed_wanted(local, true);
        }
        self.settle(slot);
    }

    /// What the viewer of `slot` has seen; `None` before its feed is live.
    #[must_use]
    pub fn seen(&self, slot: Slot) -> Option<&[FeedEvent]> {
        self.is_live[slot.index()].then(|| &self.seen[slot.index()][..])
    }

    /// A fault has taken the last copy of `partition`. Nothing is expected of it any more.
    pub fn forgive(&mut self, partition: PartitionId) {
        let keys = self.key_places();
        self.clients.forgive(partition, keys);
        self.data.forgive(partition);
    }

    /// Sends an operator's request to a node without waiting for its answer.
    pub fn admin(&mut self, slot: Slot, action: AdminAction) {
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        let Some(node) = &mut process.node else { return };
        let ticket = self.counts.get("admin request").copied().unwrap_or_default();
        let request = AdminRequest { action: action.clone(), dry_run: false };
        node.handle_admin(local, ticket, &request);
        self.count("admin request");
        self.note(|| format!("an operator asks {slot}: {action:?}"));
        let was_well = self.is_well();
        self.admin_requests.insert(ticket, (action, was_well));
        self.settle(slot);
    }

    /// Whether no node is down, paused or cut off.
    fn is_well(&self) -> bool {
        self.network.cuts.is_empty() && self.running().len() == self.nodes.len() && !self.is_any_paused()
    }

    /// Sends an operator's request to a node and lets time pass until its answer; `None` if that takes longer than
    /// `most`.
    pub fn request(
        &mut self,
        slot: Slot,
        request: &AdminRequest,
        most: Duration,
    ) -> Option<Result<AdminReport, Error>> {
        let ticket = self.begin_request(slot, request)?;
        self.await_report(ticket, most)
    }

    /// Sends an operator's request to a node. Returns the number for [`World::await_report`], or `None` if the node
    /// doesn't run.
    pub(super) fn begin_request(&mut self, slot: Slot, request: &AdminRequest) -> Option<u64> {
        // Far from the numbers of other requests.
        let ticket = u64::MAX - self.rng.below(1 << 32);
        self.awaited.insert(ticket, None);
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        process.node.as_mut()?.handle_admin(local, ticket, request);
        self.settle(slot);
        Some(ticket)
    }

    /// Lets time pass until a request is answered; `None` if that takes longer than `most`.
    pub(super) fn await_report(&mut self, ticket: u64, most: Duration) -> Option<Result<AdminReport, Error>> {
        self.run_until(most, |world| world.awaited.get(&ticket).is_some_and(Option::is_some));
        self.awaited.remove(&ticket).flatten()
    }

    /// Tells the process of `slot` to stop, like a signal. Returns the number for [`World::stop_answer`], or `None` if
    /// the node doesn't run.
    pub fn tell_to_stop(&mut self, slot: Slot) -> Option<u64> {
        let ticket = u64::MAX - self.rng.below(1 << 32);
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        process.node.as_mut()?.handle_stop(local, ticket);
        self.note(|| format!("{slot} is told to stop"));
        self.awaited.insert(ticket, None);
        self.settle(slot);
        Some(ticket)
    }

    /// Whether the stopping node was let go; `None` while that is open.
    #[must_use]
    pub fn stop_answer(&self, ticket: u64) -> Option<bool> {
        self.awaited.get(&ticket)?.as_ref().map(Result::is_ok)
    }

    pub(super) fn on_admin_answered(&mut self, slot: Slot, ticket: u64, result: Result<AdminReport, Error>) {
        if let Some(awaited) = self.awaited.get_mut(&ticket) {
            *awaited = Some(result);
            return;
        }
        let is_granted = result.is_ok();
        self.note(|| {
            format!("{slot} answers admin request {ticket}: {}", if is_granted { "granted" } else { "refused" })
        });
        let Some((action, was_well)) = self.admin_requests.remove(&ticket).filter(|_| is_granted) else { return };
        self.count("admin request granted");
        if action == AdminAction::UnsafeRecover {
            // The answer comes later than the decision. The faults may have ended in between.
            if was_well && self.is_well() && !self.is_broken() {
                self.complain(format!("{slot} continues without the others, but they are healthy"));
            }
            (0..self.options.partitions).map(PartitionId).for_each(|partition| self.forgive(partition));
        }
        let named =
            |name: &String| (0..self.nodes.len()).map(|slot| Slot(slot as u8)).find(|slot| *name == node_name(*slot));
        match &action {
            AdminAction::RemoveNode { node } | AdminAction::Drain { node } => {
                let slot = named(node).filter(|slot| !self.departing.contains(slot));
                self.departing.extend(slot);
            }
            AdminAction::AddNode { node } => {
                let slot = named(node);
                self.departing.retain(|other| Some(*other) != slot);
            }
            AdminAction::Transfer { .. }
            | AdminAction::InitForce { .. }
            | AdminAction::UnsafeRecover
            | AdminAction::AcceptLoss
            | AdminAction::DeleteSetAside
            | AdminAction::FinishUpgrade => {}
        }
    }
}

/// The configured name of the node in `slot`.
pub(super) fn node_name(slot: Slot) -> String {
    format!("n{}", u16::from(slot.0) + 1)
}
