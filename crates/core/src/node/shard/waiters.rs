//! Clients that wait with a blocking command: their tickets at the primary, and their waits on the way there.
//!
//! Tickets aren't replicated. A gateway renews its waits, so a new primary learns them with their old places, and each wait
//! begins with a look at its keys. So no wake is lost.
//!
//! ```text
//! "nothing yet" ─▶ parked ─ its key has something ─▶ woken ─▶ its try is executed, after those of older woken ones
//!                    └─ not renewed, left ─▶ gone ◀─ no try within 50 ms: the wake passes on
//! ```
//!
//! A wake is only a hint. So it needn't wait for the commit of the push, and a needless one does no harm.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::blocking::Demand;
use jumpgate_commands::command::DataCommand;
use jumpgate_commands::run::Outcome;
use jumpgate_commands::source::{Found, Query};
use jumpgate_types::api::{Error, Key, KeySpace, Operation, Response, collection_length};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Epoch, Instant, NodeId, PartitionId, RequestId};
use jumpgate_types::redis::{Attempt, BlockedClient, Blocking, Reply, Run, RunReplies, Step, Ticket, TicketId, Tried};

use super::{Origin, ShardCore, Work};
use crate::node::View;
use crate::replica::{ReadView, Reads, Replica};

/// How long a ticket stays without a wait: until its gateway has used its wake, or has sent the next wait.
const ABSENT_FOR: Duration = Duration::from_millis(50);
/// The most tickets in a shard: those of several gateways with all their connections.
const TICKETS_MAX: usize = 1 << 17;

/// The waiters of a shard.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    tickets: BTreeMap<TicketId, Waiter>,
    /// The [`Waiter::until`] of each ticket.
    deadlines: BTreeSet<(Instant, TicketId)>,
    /// None is empty.
    queues: BTreeMap<Key, BTreeMap<Demand, Queue>>,
    /// Queues in which the primary may have to wake a client.
    stirred: BTreeSet<(Key, Demand)>,
    /// Tries that have no older woken ticket before them any more.
    released: VecDeque<Work>,
    is_waking: bool,
    /// The partitions with a packed run that may not be applied yet.
    packed_in: BTreeSet<PartitionId>,
    /// Waits that another node has. They are many and long, so no sweep visits them.
    forwarded: BTreeMap<RequestId, Forwarded>,
    forwarded_deadlines: BTreeSet<(Instant, RequestId)>,
}

#[derive(Debug)]
struct Waiter {
    ticket: Ticket,
    partition: PartitionId,
    epoch: Epoch,
    node: NodeId,
    keys: Vec<Key>,
    demand: Demand,
    /// Its last step, by which the primary can see whether a stream has something for it.
    run: Option<Arc<Run>>,
    /// Where the primary sends the answer to the wait, and whether no other wait follows.
    wait: Option<(Origin, bool)>,
    woken_for: Option<Key>,
    until: Instant,
}

/// The tickets with one demand on one key.
#[derive(Debug, Default)]
struct Queue {
    parked: BTreeSet<Ticket>,
    /// Also those that were woken for another key, because they may take from this one.
    woken: BTreeSet<Ticket>,
    /// How many were woken for this key.
    claims: usize,
    /// Wakes since the last try that were not used. So many more are woken, or a row of dead clients would take long.
    unused: usize,
    /// Tries that wait for older woken tickets.
    deferred: BTreeMap<Ticket, Vec<Work>>,
}

#[derive(Debug)]
struct Forwarded {
    origin: Origin,
    to: NodeId,
    partition: PartitionId,
    epoch: Epoch,
    deadline: Instant,
}

impl Waiters {
    /// When [`ShardCore::expire_waiters`] is due.
    pub(super) fn due_at(&self) -> Instant {
        let forwarded = self.forwarded_deadlines.first().map_or(Instant::FAR, |(at, _)| *at);
        self.deadlines.first().map_or(forwarded, |(at, _)| forwarded.min(*at))
    }

    fn queue(&self, key: &Key, demand: &Demand) -> Option<&Queue> {
        self.queues.get(key)?.get(demand)
    }

    fn insert(&mut self, waiter: Waiter) {
        for key in &waiter.keys {
            let queue = self.queues.entry(key.clone()).or_default().entry(waiter.demand.clone()).or_default();
            queue.claims += usize::from(waiter.woken_for.as_ref() == Some(key));
            if waiter.woken_for.is_some() { &mut queue.woken } else { &mut queue.parked }.insert(waiter.ticket);
        }
        self.deadlines.insert((waiter.until, waiter.ticket.id));
        self.tickets.insert(waiter.ticket.id, waiter);
    }

    /// Takes a ticket out of its queues. If it was woken, others may go on.
    fn remove(&mut self, id: TicketId, is_unused: bool) -> Option<Waiter> {
        let waiter = self.tickets.remove(&id)?;
        self.deadlines.remove(&(waiter.until, id));
        for key in &waiter.keys {
            let Some(queues) = self.queues.get_mut(key) else { continue };
            let Some(queue) = queues.get_mut(&waiter.demand) else { continue };
            queue.parked.remove(&waiter.ticket);
            if queue.woken.remove(&waiter.ticket) {
                queue.claims -= usize::from(waiter.woken_for.as_ref() == Some(key));
                queue.unused = if is_unused { queue.unused + 1 } else { 0 };
                if waiter.demand != Demand::Entries {
                    self.stirred.insert((key.clone(), waiter.demand.clone()));
                }
                let is_free = |ticket: &Ticket| queue.woken.first().is_none_or(|oldest| ticket <= oldest);
                while let Some(first) = queue.deferred.first_entry().filter(|first| is_free(first.key())) {
                    self.released.extend(first.remove());
                }
            }
            if queue.parked.is_empty() && queue.woken.is_empty() {
                queues.remove(&waiter.demand);
            }
            if queues.is_empty() {
                self.queues.remove(key);
            }
        }
        Some(waiter)
    }

    fn take_forwarded(&mut self, id: RequestId) -> Option<Forwarded> {
        self.forwarded.remove(&id).inspect(|it| _ = self.forwarded_deadlines.remove(&(it.deadline, id)))
    }
}

/// The step of a run for a blocking command.
pub(super) fn blocking_step(run: &Run) -> Option<&Blocking> {
    if let [Step::Blocking(step)] = &run.steps[..] { Some(step) } else { None }
}

/// Whether `work` is a wait, which its gateway sends again whenever it fails.
pub(super) fn is_wait(work: &Work) -> bool {
    matches!(&work.request.operation, Operation::Run(_, run) if matches!(blocking_step(run), Some(Blocking::Wait { .. })))
}

fn answer(reply: Reply) -> Result<Response, Error> {
    Ok(Response::Run(RunReplies { replies: Arc::new(vec![reply]), ..RunReplies::default() }))
}

/// The distinct keys that a client waits for, and what it wants of them.
fn demand_of(client: &BlockedClient, space: KeySpace) -> Option<(Vec<Key>, Demand)> {
    let command = DataCommand::of_call(&client.call, space).filter(|it| it.spec.takes(it.args().count()))?;
    let (demand, mut keys) = (command.wants()?.demand, command.awaited_keys().to_vec());
    keys.sort_unstable();
    keys.dedup();
    Some((keys, demand))
}

// ---- at the primary -------------------------------------------------------------------------------------------------

impl ShardCore {
    /// Takes a step of a blocking command. Returns it if it is to be executed now.
    pub(super) fn admit_blocking(&mut self, now: Instant, partition: PartitionId, work: Work) -> Option<Work> {
        let Operation::Run(attempt, run) = &work.request.operation else { return Some(work) };
        let (attempt, run) = (*attempt, Arc::clone(run));
        match blocking_step(&run) {
            Some(Blocking::Try { client, number, .. }) if !self.waiters.tickets.is_empty() => {
                // Only such a one can't have a hold or a stored reply.
                let is_new = attempt == Attempt::First && *number == 0;
                return self.admit_try(now, partition, client, is_new, work);
            }
            Some(Blocking::Wait { client, ms, is_last }) => {
                let until = work.deadline.min(now + Duration::from_millis(u64::from(*ms)));
                self.on_wait(now, partition, &run, client, (work.origin, *is_last), until);
            }
            Some(Blocking::Leave(id)) => {
                self.dismiss(*id, false);
                self.reply(work.origin, answer(Reply::OK));
            }
            _ => return Some(work),
        }
        self.wake_waiters(now);
        None
    }

    /// Lets a try wait for older tickets that are woken. A new one that they will leave nothing gets its place at once.
    fn admit_try(
        &mut self,
        now: Instant,
        partition: PartitionId,
        client: &BlockedClient,
        is_new: bool,
        work: Work,
    ) -> Option<Work> {
        let space = work.request.operation.key().map(Key::space).unwrap_or_default();
        let Some((keys, demand)) = demand_of(client, space).filter(|(_, demand)| *demand != Demand::Entries) else {
            return Some(work);
        };
        let has_older = |key: &&Key| {
            let oldest = self.waiters.queue(key, &demand).and_then(|queue| queue.woken.first());
            oldest.is_some_and(|oldest| *oldest < client.ticket)
        };
        let Some(behind) = keys.iter().find(has_older).cloned() else { return Some(work) };
        let is_claimed = |key: &Key| {
            let claims = self.waiters.queue(key, &demand).map_or(0, |queue| queue.claims);
            self.members(now, partition, key, &demand).is_some_and(|members| members <= claims)
        };
        // A group is woken one by one. With many consumers, a try would wait for all of them.
        if is_new && (matches!(demand, Demand::Group(_)) || keys.iter().all(is_claimed)) {
            let since = self.runs.clock(now).unix_micros;
            self.keep_place(now, partition, space, client, since);
            self.reply(work.origin, answer(Tried::NotYet { since, words: None }.into_reply()));
            return None;
        }
        let queue = self.waiters.queues.get_mut(&behind).and_then(|queues| queues.get_mut(&demand));
        queue.expect("it has a woken ticket").deferred.entry(client.ticket).or_default().push(work);
        None
    }

    fn on_wait(
        &mut self,
        now: Instant,
        partition: PartitionId,
        run: &Arc<Run>,
        client: &BlockedClient,
        wait: (Origin, bool),
        until: Instant,
    ) {
        if self.waiters.tickets.get(&client.ticket.id).is_some_and(|known| known.woken_for.is_some()) {
            return self.reply(wait.0, answer(Reply::Number(1)));
        }
        self.dismiss(client.ticket.id, false);
        let Some(waiter) = self.new_waiter(partition, run.key.space(), client, until) else {
            return self.reply(wait.0, Err(Error::Busy("too many clients are waiting".to_owned())));
        };
        let (keys, demand) = (waiter.keys.clone(), waiter.demand.clone());
        self.waiters.insert(Waiter { run: Some(Arc::clone(run)), wait: Some(wait), ..waiter });
        if !is_enforced(Rule::WaitsLookAtTheirKeys) {
            return;
        }
        if demand != Demand::Entries {
            self.waiters.stirred.extend(keys.into_iter().map(|key| (key, demand.clone())));
        } else if let Some(key) = keys.first().filter(|_| self.would_be_served(now, client.ticket.id)) {
            self.wake(now, client.ticket.id, key);
        }
    }

    fn new_waiter(
        &self,
        partition: PartitionId,
        space: KeySpace,
        client: &BlockedClient,
        until: Instant,
    ) -> Option<Waiter> {
        let (keys, demand) = demand_of(client, space).filter(|_| self.waiters.tickets.len() < TICKETS_MAX)?;
        let (ticket, node, epoch) = (client.ticket, client.node, self.view.record(partition)?.epoch);
        Some(Waiter { ticket, partition, epoch, node, keys, demand, run: None, wait: None, woken_for: None, until })
    }

    /// Keeps the place of a client whose wait is about to come.
    fn keep_place(
        &mut self,
        now: Instant,
        partition: PartitionId,
        space: KeySpace,
        client: &BlockedClient,
        since: u64,
    ) {
        self.dismiss(client.ticket.id, false);
        if let Some(waiter) = self.new_waiter(partition, space, client, now + ABSENT_FOR) {
            self.waiters.insert(Waiter { ticket: Ticket { since, ..client.ticket }, ..waiter });
        }
    }

    /// Removes a ticket, and ends its wait.
    fn dismiss(&mut self, id: TicketId, is_unused: bool) -> Option<Waiter> {
        let mut waiter = self.waiters.remove(id, is_unused)?;
        if let Some((origin, _)) = waiter.wait.take() {
            self.reply(origin, answer(Reply::Number(0)));
        }
        Some(waiter)
    }

    /// Notes what a run that is about to be ordered means for waiting clients. Call [`Self::wake_waiters`] afterwards.
    pub(super) fn note_for_waiters(&mut self, now: Instant, partition: PartitionId, run: &Run, outcome: &Outcome) {
        if let Some(Blocking::Try { client, .. }) = blocking_step(run) {
            self.dismiss(client.ticket.id, false);
            if let Some(since) = outcome.replies.first().and_then(Tried::waits_since) {
                self.keep_place(now, partition, run.key.space(), client, since);
            }
        }
        if !outcome.pieces.is_empty() {
            self.waiters.packed_in.insert(partition);
        }
        let Waiters { queues, stirred, .. } = &mut self.waiters;
        if queues.is_empty() {
            return;
        }
        let flushed = outcome.is_flushed.then(|| queues.iter().filter(|(key, _)| key.space() == run.key.space()));
        let changed = outcome.changes.iter().filter_map(|(key, _)| queues.get_key_value(key));
        for (key, of_key) in changed.chain(flushed.into_iter().flatten()) {
            stirred.extend(of_key.keys().map(|demand| (key.clone(), demand.clone())));
        }
    }

    /// Looks at the keys of all waiting clients of partitions that have applied a packed run. Only then does it show.
    #[inline]
    pub(super) fn maybe_stir_after_packed_runs(&mut self, now: Instant) {
        if self.waiters.packed_in.is_empty() {
            return;
        }
        let is_open =
            |partition: &PartitionId| self.replicas.get(self.index(*partition)).is_some_and(Replica::has_packed_run);
        let applied: BTreeSet<PartitionId>;
        (self.waiters.packed_in, applied) = self.waiters.packed_in.iter().copied().partition(is_open);
        let Waiters { tickets, stirred, .. } = &mut self.waiters;
        for waiter in tickets.values().take_while(|_| !applied.is_empty()).filter(|it| applied.contains(&it.partition))
        {
            stirred.extend(waiter.keys.iter().map(|key| (key.clone(), waiter.demand.clone())));
        }
        self.wake_waiters(now);
    }

    /// Wakes the clients whose keys have something for them, and executes the tries whose turn has come.
    pub(super) fn wake_waiters(&mut self, now: Instant) {
        if self.waiters.is_waking {
            return;
        }
        self.waiters.is_waking = true;
        loop {
            if let Some((key, demand)) = self.waiters.stirred.pop_first() {
                self.wake_queue(now, &key, &demand);
            } else if let Some(work) = self.waiters.released.pop_front() {
                self.route(now, work);
            } else {
                break;
            }
        }
        self.waiters.is_waking = false;
    }

    fn wake_queue(&mut self, now: Instant, key: &Key, demand: &Demand) {
        let Some(queue) = self.waiters.queue(key, demand) else { return };
        let Some(first) = queue.parked.first().and_then(|first| self.waiters.tickets.get(&first.id)) else { return };
        let (partition, claims, unused) = (first.partition, queue.claims, queue.unused);
        let count = match demand {
            Demand::Entries => usize::MAX,
            Demand::Group(_) => (1 + unused).saturating_sub(claims),
            Demand::Members(_) => match self.members(now, partition, key, demand).unwrap_or(0) {
                0 => 0,
                members => (members + unused).saturating_sub(claims),
            },
        };
        let parked = self.waiters.queue(key, demand).into_iter().flat_map(|queue| &queue.parked);
        let is_counted = matches!(demand, Demand::Members(_));
        // One whose wait is still to come is looked at then.
        let is_known = |ticket: &&Ticket| is_counted || self.waiters.tickets[&ticket.id].run.is_some();
        for ticket in parked.filter(is_known).take(count).copied().collect::<Vec<_>>() {
            if is_counted || self.would_be_served(now, ticket.id) {
                self.wake(now, ticket.id, key);
            }
        }
    }

    fn wake(&mut self, now: Instant, id: TicketId, key: &Key) {
        let Some(mut waiter) = self.waiters.tickets.remove(&id) else { return };
        self.waiters.deadlines.remove(&(waiter.until, id));
        for key in &waiter.keys {
            let queue = self.waiters.queues.get_mut(key).and_then(|queues| queues.get_mut(&waiter.demand));
            queue.into_iter().for_each(|queue| _ = queue.parked.remove(&waiter.ticket));
        }
        if let Some((origin, _)) = waiter.wait.take() {
            self.reply(origin, answer(Reply::Number(1)));
        }
        self.waiters.insert(Waiter { woken_for: Some(key.clone()), until: now + ABSENT_FOR, ..waiter });
    }

    /// How many members `key` has for this demand. `None` if a try must tell: it has another type, or is a stream.
    fn members(&mut self, now: Instant, partition: PartitionId, key: &Key, demand: &Demand) -> Option<usize> {
        let Demand::Members(kind) = demand else { return None };
        let (index, mut reads) = (self.index(partition), Reads::new(self.runs.clock(now), ReadView::Ordered));
        match self.replicas.get_mut(index)?.query(&Query::Read(key.clone()), &mut reads).ok()? {
            Found::Record(Some(head)) => (head.kind() == Some(*kind)).then(|| collection_length(&head.value) as usize),
            _ => Some(0),
        }
    }

    /// Executes the command of a ticket on a draft that is dropped.
    fn would_be_served(&mut self, now: Instant, id: TicketId) -> bool {
        let Some(Waiter { run: Some(run), partition, .. }) = self.waiters.tickets.get(&id) else { return false };
        let (run, partition, clock) = (Arc::clone(run), *partition, self.runs.clock(now));
        let environment = self.environment(self.index(partition), clock, Attempt::Read, false);
        let outcome = self.draft(partition, &run, environment, &mut Reads::new(clock, ReadView::Ordered));
        outcome.ok().and_then(|outcome| Tried::waits_since(outcome.replies.first()?)).is_none()
    }

    /// Ends the waits and tickets whose time is over.
    pub(super) fn expire_waiters(&mut self, now: Instant) {
        while let Some(&(_, id)) = self.waiters.deadlines.first().filter(|(at, _)| *at <= now) {
            let is_renewed = matches!(self.waiters.tickets.get(&id), Some(Waiter { wait: Some((_, false)), .. }));
            if let Some(waiter) = self.dismiss(id, true).filter(|_| is_renewed) {
                self.waiters.insert(Waiter { until: now + ABSENT_FOR, ..waiter });
            }
        }
        while let Some(&(_, id)) = self.waiters.forwarded_deadlines.first().filter(|(at, _)| *at <= now) {
            self.detours.begin(now);
            self.fail_forwarded_wait(id);
        }
        self.wake_waiters(now);
    }

    /// Ends the waits of clients at dead nodes, and those that another primary needs to know.
    pub(super) fn tell_waiters_of_view(&mut self, now: Instant) {
        let view = Arc::clone(&self.view);
        let is_current = |partition, epoch| view.record(partition).is_some_and(|record| record.epoch == epoch);
        let is_void = |it: &&Waiter| {
            let leads = view.primary(it.partition) == Some(view.me) && self.owns(it.partition);
            !leads || !is_current(it.partition, it.epoch) || !is_up(&view, it.node)
        };
        for id in self.waiters.tickets.values().filter(is_void).map(|it| it.ticket.id).collect::<Vec<_>>() {
            self.dismiss(id, false);
        }
        let is_lost = |(_, it): &(&RequestId, &Forwarded)| !is_current(it.partition, it.epoch) || !is_up(&view, it.to);
        for id in self.waiters.forwarded.iter().filter(is_lost).map(|(id, _)| *id).collect::<Vec<_>>() {
            self.fail_forwarded_wait(id);
        }
        self.wake_waiters(now);
    }

    // ---- on the way ------------------------------------------------------------------------------------------------

    /// Notes that a wait was sent to the node `to`.
    pub(super) fn note_forwarded_wait(&mut self, id: RequestId, to: NodeId, partition: PartitionId, work: &Work) {
        let epoch = self.view.record(partition).map(|record| record.epoch).unwrap_or_default();
        let (origin, deadline) = (work.origin, work.deadline);
        self.waiters.forwarded_deadlines.insert((deadline, id));
        self.waiters.forwarded.insert(id, Forwarded { origin, to, partition, epoch, deadline });
    }

    /// Where the answer goes, if `id` is a wait that this node has sent to the node `from`.
    pub(super) fn take_forwarded_wait(&mut self, id: RequestId, from: NodeId) -> Option<Origin> {
        self.waiters.forwarded.get(&id).filter(|it| it.to == from)?;
        self.waiters.take_forwarded(id).map(|it| it.origin)
    }

    /// Lets the gateway send a wait again.
    pub(super) fn fail_forwarded_wait(&mut self, id: RequestId) {
        if let Some(Forwarded { origin, partition, .. }) = self.waiters.take_forwarded(id) {
            self.reply(origin, Err(Error::Unavailable { partition, detail: "its wait has ended".to_owned() }));
        }
    }
}

pub(super) fn is_up(view: &View, node: NodeId) -> bool {
    view.registered(node.slot) == Some(node) && view.up.contains(node.slot)
}
