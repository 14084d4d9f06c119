//! Clients that wait with a blocking command, such as `BLPOP`.
//!
//! A blocked client has a *ticket*, which is its place in the queues of its keys. Its gateway sends the primary a *try*
//! to execute the command, and a *wait* to be told when another try is worthwhile. Tickets aren't replicated. But a
//! gateway renews its waits, so a new primary learns the tickets with their old places, and each wait begins with a
//! look at its keys. So no wake is lost. A client that will probably find nothing skips its first try, and begins with a wait.
//!
//! ```text
//! "nothing yet" ─▶ parked ─ its key has something ─▶ woken ─▶ its try is executed, after those of older woken ones
//!                    └─ not renewed, left ─▶ gone ◀─ no try within 50 ms: the wake passes on
//! ```
//!
//! A wake is only a hint to try again. So the primary needn't wait for the commit of the push, and a needless wake does
//! no harm.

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
use jumpgate_types::redis::{Attempt, BlockedClient, Blocking, Reply, Run, RunReplies, Ticket, TicketId, Tried};

use super::ShardCore;
use super::context::Context;
use super::detours::Detours;
use super::in_flight::{Origin, Work, blocking_step};
use super::outbox::Outbox;
use super::replicas::Replicas;
use crate::replica::{ReadView, Reads, Replica, RunClock};

/// How long a ticket is kept without a wait. In that time its gateway sends the try after a wake, or the next wait.
const ABSENT_FOR: Duration = Duration::from_millis(50);
/// The most tickets in a shard. That is enough for several gateways with all their connections.
const TICKETS_MAX: usize = 1 << 17;
/// The memory of a ticket's place in one queue, and of the queues of one key.
const PLACE_BYTES: usize = 128;
const QUEUES_BYTES: usize = 1280;
/// Queues may always take this much, so that workers drain a process that has no room.
const ASSURED_BYTES: u64 = 4 << 20;

/// The blocked clients of the partitions that this shard leads, and the waits that it has forwarded to other nodes.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    tickets: BTreeMap<TicketId, Waiter>,
    /// The [`Waiter::until`] of each ticket.
    deadlines: BTreeSet<(Instant, TicketId)>,
    /// The tickets of each key, by what they demand of the key. Empty queues are removed. The box saves memory: a map
    /// allocates eleven entries at once, and usually has one.
    queues: BTreeMap<Key, BTreeMap<Demand, Box<Queue>>>,
    /// The sum of the tickets' keys.
    places: usize,
    /// Queues in which the primary may have to wake a client.
    stirred: BTreeSet<(Key, Demand)>,
    /// Deferred tries that may be executed, because no older woken ticket is ahead of them any more.
    released: VecDeque<Box<Work>>,
    /// Whether [`ShardCore::wake_waiters`] is running. The tries that it executes call it again.
    is_waking: bool,
    /// The partitions with a packed run that may not be applied yet.
    packed_in: BTreeSet<PartitionId>,
    /// Waits that were forwarded to another node. They are many and last long, so they have their own deadlines instead
    /// of being swept with the requests in flight.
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
    /// The run of the client's last wait. The primary executes it on a draft to see whether a stream has entries for
    /// the client.
    run: Option<Arc<Run>>,
    wait: Option<OpenWait>,
    woken_for: Option<Key>,
    until: Instant,
}

/// A wait that isn't answered yet.
#[derive(Clone, Copy, Debug)]
struct OpenWait {
    origin: Origin,
    /// Whether the client's command has begun with this wait, so that its gateway doesn't know its place yet.
    is_first: bool,
    /// Whether the client's own time ends with this wait.
    is_last: bool,
}

impl OpenWait {
    /// Tells the gateway whether to try. `ticket` has the client's place, if the client has had to wait.
    fn answer(self, should_try: bool, ticket: Option<Ticket>, outbox: &mut Outbox) {
        let since = ticket.filter(|_| self.is_first).map(|ticket| ticket.since as i64);
        let replies = Arc::new([should_try.into()].into_iter().chain(since).map(Reply::Number).collect());
        outbox.reply(self.origin, Ok(Response::Run(RunReplies { replies, ..RunReplies::default() })));
    }
}

/// The tickets with one demand on one key.
#[derive(Debug, Default)]
struct Queue {
    parked: BTreeSet<Ticket>,
    /// The woken tickets, including those woken for another of their keys, because their tries may take from this key.
    woken: BTreeSet<Ticket>,
    /// How many tickets were woken for this key, and so will probably take one member each.
    claims: usize,
    /// How many wakes since the last try were not used. That many extra tickets are woken, or a row of dead clients
    /// would delay the living ones for long.
    unused: usize,
    /// Tries that wait for older woken tickets.
    deferred: BTreeMap<Ticket, VecDeque<Box<Work>>>,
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
    /// When [`Self::expire`] is due.
    pub(super) fn due_at(&self) -> Instant {
        let forwarded = self.forwarded_deadlines.first().map_or(Instant::FAR, |(at, _)| *at);
        self.deadlines.first().map_or(forwarded, |(at, _)| forwarded.min(*at))
    }

    fn queue(&self, key: &Key, demand: &Demand) -> Option<&Queue> {
        self.queues.get(key)?.get(demand).map(Box::as_ref)
    }

    fn insert(&mut self, waiter: Waiter) {
        for key in &waiter.keys {
            let queue = self.queues.entry(key.clone()).or_default().entry(waiter.demand.clone()).or_default();
            queue.claims += usize::from(waiter.woken_for.as_ref() == Some(key));
            if waiter.woken_for.is_some() { &mut queue.woken } else { &mut queue.parked }.insert(waiter.ticket);
        }
        self.places += waiter.keys.len();
        self.deadlines.insert((waiter.until, waiter.ticket.id));
        self.tickets.insert(waiter.ticket.id, waiter);
    }

    /// Takes a ticket out of its queues. If it was woken, the tickets and tries behind it may go on. `is_unused` says
    /// that the ticket's time ran out without a try.
    fn remove(&mut self, id: TicketId, is_unused: bool) -> Option<Waiter> {
        let waiter = self.tickets.remove(&id)?;
        self.places -= waiter.keys.len();
        debug_assert!(self.has_tickets() || self.places == 0, "places are counted for tickets that are gone");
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

    /// Whether another ticket fits. The queues may take as much memory as the process has left beside them: the clients of all
    /// nodes wait here, and no pool counts them.
    fn has_room(&self, context: &Context) -> bool {
        let bytes = self.places * PLACE_BYTES + self.queues.len() * QUEUES_BYTES;
        let room = context.view.rooms.bytes(context.view.me.slot);
        self.tickets.len() < TICKETS_MAX && bytes as u64 <= room.max(ASSURED_BYTES)
    }

    /// A ticket that is in no queue yet. `None` if the shard has too many, or the client's command doesn't block.
    fn new_waiter(
        &self,
        partition: PartitionId,
        space: KeySpace,
        client: &BlockedClient,
        until: Instant,
        context: &Context,
    ) -> Option<Waiter> {
        let (keys, demand) = demand_of(client, space).filter(|_| self.has_room(context))?;
        let BlockedClient { ticket, node, .. } = *client;
        let epoch = context.view.record(partition)?.epoch;
        Some(Waiter { ticket, partition, epoch, node, keys, demand, run: None, wait: None, woken_for: None, until })
    }

    /// Removes a ticket, and answers its open wait.
    fn dismiss(&mut self, id: TicketId, is_unused: bool, outbox: &mut Outbox) -> Option<Waiter> {
        let mut waiter = self.remove(id, is_unused)?;
        if let Some(wait) = waiter.wait.take() {
            wait.answer(false, Some(waiter.ticket), outbox);
        }
        Some(waiter)
    }

    /// Gives a client whose try has found nothing its place in the queues, as of `since`, until its wait comes. The caller has
    /// dismissed the client's earlier ticket.
    fn keep_place(
        &mut self,
        now: Instant,
        partition: PartitionId,
        space: KeySpace,
        client: &BlockedClient,
        since: u64,
        context: &Context,
    ) {
        if let Some(waiter) = self.new_waiter(partition, space, client, now + ABSENT_FOR, context) {
            self.insert(Waiter { ticket: Ticket { since, ..client.ticket }, ..waiter });
        }
    }

    fn has_tickets(&self) -> bool {
        !self.tickets.is_empty()
    }

    fn woken(&self, id: TicketId) -> Option<&Waiter> {
        self.tickets.get(&id).filter(|waiter| waiter.woken_for.is_some())
    }

    /// Whether `ticket` is woken, and no older ticket of its queues is.
    fn is_next(&self, ticket: Ticket) -> bool {
        self.woken(ticket.id)
            .is_some_and(|waiter| waiter.keys.iter().all(|key| !self.has_older_woken(key, &waiter.demand, ticket)))
    }

    /// The run of a ticket's last wait, and its partition.
    fn run_of(&self, id: TicketId) -> Option<(Arc<Run>, PartitionId)> {
        let waiter = self.tickets.get(&id)?;
        Some((waiter.run.clone()?, waiter.partition))
    }

    /// Whether a ticket older than `ticket` is woken in the queue of `key`.
    fn has_older_woken(&self, key: &Key, demand: &Demand, ticket: Ticket) -> bool {
        self.queue(key, demand).and_then(|queue| queue.woken.first()).is_some_and(|oldest| *oldest < ticket)
    }

    fn claims(&self, key: &Key, demand: &Demand) -> usize {
        self.queue(key, demand).map_or(0, |queue| queue.claims)
    }

    /// Lets the try of `ticket` wait for the older woken tickets in the queue of `key`.
    fn defer(&mut self, key: &Key, demand: &Demand, ticket: Ticket, work: Box<Work>) {
        let queue = self.queues.get_mut(key).and_then(|queues| queues.get_mut(demand));
        queue.expect("it has a woken ticket").deferred.entry(ticket).or_default().push_back(work);
    }

    /// Notes that the primary may have to wake a client in the queues of `keys`.
    fn stir(&mut self, keys: Vec<Key>, demand: &Demand) {
        self.stirred.extend(keys.into_iter().map(|key| (key, demand.clone())));
    }

    /// Notes what a run that is about to be ordered means for blocked clients. Call [`ShardCore::wake_waiters`] afterwards.
    pub(super) fn note_run(
        &mut self,
        now: Instant,
        partition: PartitionId,
        run: &Run,
        outcome: &Outcome,
        context: &Context,
        outbox: &mut Outbox,
    ) {
        if let Some(Blocking::Try { client, .. }) = blocking_step(run) {
            self.dismiss(client.ticket.id, false, outbox);
            if let Some(since) = outcome.replies.first().and_then(Tried::waits_since) {
                self.keep_place(now, partition, run.key.space(), client, since, context);
            }
        }
        if !outcome.pieces.is_empty() {
            self.packed_in.insert(partition);
        }
        let Self { queues, stirred, .. } = self;
        if queues.is_empty() {
            return;
        }
        let flushed = outcome.is_flushed.then(|| queues.iter().filter(|(key, _)| key.space() == run.key.space()));
        let changed = outcome.changes.iter().filter_map(|(key, _)| queues.get_key_value(key));
        for (key, of_key) in changed.chain(flushed.into_iter().flatten()) {
            stirred.extend(of_key.keys().map(|demand| (key.clone(), demand.clone())));
        }
    }

    #[inline]
    pub(super) fn has_packed_runs(&self) -> bool {
        !self.packed_in.is_empty()
    }

    /// Stirs all queues of the partitions that have applied their packed run. The changes of a packed run can't be read
    /// before that. Call [`ShardCore::wake_waiters`] afterwards.
    pub(super) fn stir_after_packed_runs(&mut self, replicas: &Replicas) {
        let is_open =
            |partition: &PartitionId| replicas.get(replicas.index_of(*partition)).is_some_and(Replica::has_packed_run);
        let applied: BTreeSet<PartitionId>;
        (self.packed_in, applied) = self.packed_in.iter().copied().partition(is_open);
        if applied.is_empty() {
            return;
        }
        for waiter in self.tickets.values().filter(|waiter| applied.contains(&waiter.partition)) {
            self.stirred.extend(waiter.keys.iter().map(|key| (key.clone(), waiter.demand.clone())));
        }
    }

    /// Returns whether the caller may wake clients, which it may unless an outer call is doing that already.
    const fn begin_waking(&mut self) -> bool {
        !std::mem::replace(&mut self.is_waking, true)
    }

    const fn end_waking(&mut self) {
        self.is_waking = false;
    }

    fn pop_stirred(&mut self) -> Option<(Key, Demand)> {
        self.stirred.pop_first()
    }

    fn pop_released(&mut self) -> Option<Box<Work>> {
        self.released.pop_front()
    }

    /// The parked tickets in the queue of `key` that may be worth waking, the oldest first. `members` counts the members that
    /// the key has in a partition.
    fn wake_candidates(&self, key: &Key, demand: &Demand, members: impl FnOnce(PartitionId) -> usize) -> Vec<Ticket> {
        let Some(queue) = self.queue(key, demand) else { return Vec::new() };
        let Some(first) = queue.parked.first().and_then(|first| self.tickets.get(&first.id)) else { return Vec::new() };
        let count = match demand {
            Demand::Entries => usize::MAX,
            Demand::Group(_) => (1 + queue.unused).saturating_sub(queue.claims),
            Demand::Members(_) => match members(first.partition) {
                0 => 0,
                members => (members + queue.unused).saturating_sub(queue.claims),
            },
        };
        let is_counted = matches!(demand, Demand::Members(_));
        // A stream's ticket has no run to test until its wait arrives. The wait will look at the stream itself.
        let is_known = |ticket: &&Ticket| is_counted || self.tickets[&ticket.id].run.is_some();
        queue.parked.iter().filter(is_known).take(count).copied().collect()
    }

    /// Wakes a ticket because of `key`, and tells its gateway to send a try.
    fn wake(&mut self, now: Instant, id: TicketId, key: &Key, outbox: &mut Outbox) {
        let Some(mut waiter) = self.tickets.remove(&id) else { return };
        self.places -= waiter.keys.len();
        self.deadlines.remove(&(waiter.until, id));
        for key in &waiter.keys {
            let queue = self.queues.get_mut(key).and_then(|queues| queues.get_mut(&waiter.demand));
            queue.into_iter().for_each(|queue| _ = queue.parked.remove(&waiter.ticket));
        }
        if let Some(wait) = waiter.wait.take() {
            wait.answer(true, Some(waiter.ticket), outbox);
        }
        self.insert(Waiter { woken_for: Some(key.clone()), until: now + ABSENT_FOR, ..waiter });
    }

    /// Ends the waits and tickets whose time is over. Call [`ShardCore::wake_waiters`] afterwards.
    pub(super) fn expire(&mut self, now: Instant, detours: &mut Detours, outbox: &mut Outbox) {
        while let Some(&(_, id)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            let is_renewed =
                matches!(self.tickets.get(&id), Some(Waiter { wait: Some(OpenWait { is_last: false, .. }), .. }));
            if let Some(waiter) = self.dismiss(id, true, outbox).filter(|_| is_renewed) {
                self.insert(Waiter { until: now + ABSENT_FOR, ..waiter });
            }
        }
        while let Some(&(_, id)) = self.forwarded_deadlines.first().filter(|(at, _)| *at <= now) {
            detours.begin(now);
            self.fail_forwarded(id, outbox);
        }
    }

    /// Handles a new view. Ends the waits of clients at dead nodes. Also ends the waits in partitions with a new epoch, so
    /// that their gateways send them to the new primary. Call [`ShardCore::wake_waiters`] afterwards.
    pub(super) fn on_view(&mut self, context: &Context, replicas: &Replicas, outbox: &mut Outbox) {
        let is_current = |partition, epoch| context.view.record(partition).is_some_and(|record| record.epoch == epoch);
        let is_void = |waiter: &&Waiter| {
            let leads = context.leads(waiter.partition) && replicas.owns(waiter.partition);
            !leads || !is_current(waiter.partition, waiter.epoch) || !context.is_up(waiter.node)
        };
        for id in self.tickets.values().filter(is_void).map(|waiter| waiter.ticket.id).collect::<Vec<_>>() {
            self.dismiss(id, false, outbox);
        }
        let is_lost = |wait: &Forwarded| !is_current(wait.partition, wait.epoch) || !context.is_up(wait.to);
        for id in self.forwarded.iter().filter(|(_, wait)| is_lost(wait)).map(|(id, _)| *id).collect::<Vec<_>>() {
            self.fail_forwarded(id, outbox);
        }
    }

    // ---- waits on their way to another node --------------------------------------------------------------------

    /// Notes that a wait was forwarded to the node `to`.
    pub(super) fn note_forwarded(
        &mut self,
        id: RequestId,
        to: NodeId,
        partition: PartitionId,
        work: &Work,
        context: &Context,
    ) {
        let epoch = context.view.record(partition).map(|record| record.epoch).unwrap_or_default();
        let Work { origin, deadline, .. } = *work;
        self.forwarded_deadlines.insert((deadline, id));
        self.forwarded.insert(id, Forwarded { origin, to, partition, epoch, deadline });
    }

    /// Removes the wait `id` if it was forwarded to `node`. Returns where its answer goes.
    pub(super) fn take_forwarded_to(&mut self, id: RequestId, node: NodeId) -> Option<Origin> {
        self.forwarded.get(&id).filter(|wait| wait.to == node)?;
        self.take_forwarded(id).map(|wait| wait.origin)
    }

    /// Ends a forwarded wait with an error, after which its gateway sends the wait again.
    pub(super) fn fail_forwarded(&mut self, id: RequestId, outbox: &mut Outbox) {
        if let Some(Forwarded { origin, partition, .. }) = self.take_forwarded(id) {
            outbox.reply(origin, Err(Error::Unavailable { partition, detail: "its wait has ended".to_owned() }));
        }
    }

    fn take_forwarded(&mut self, id: RequestId) -> Option<Forwarded> {
        self.forwarded.remove(&id).inspect(|wait| _ = self.forwarded_deadlines.remove(&(wait.deadline, id)))
    }
}

fn answer(reply: Reply) -> Result<Response, Error> {
    Ok(Response::Run(RunReplies { replies: Arc::new(vec![reply]), ..RunReplies::default() }))
}

/// The distinct keys that a client waits for, and what it wants of them.
fn demand_of(client: &BlockedClient, space: KeySpace) -> Option<(Vec<Key>, Demand)> {
    let command = DataCommand::of_call(&client.call, space);
    let command = command.filter(|command| command.spec.takes(command.args().count()))?;
    let demand = command.wants()?.demand;
    let mut keys = command.awaited_keys().to_vec();
    keys.sort_unstable();
    keys.dedup();
    Some((keys, demand))
}

/// How many members `key` has for `demand`. `None` if only a try can tell, because the key has another type or is a stream.
fn members(clock: RunClock, replica: Option<&mut Replica>, key: &Key, demand: &Demand) -> Option<usize> {
    let Demand::Members(kind) = demand else { return None };
    match replica?.query(&Query::Read(key.clone()), &mut Reads::new(clock, ReadView::Ordered)).ok()? {
        Found::Record(Some(head)) => (head.kind() == Some(*kind)).then(|| collection_length(&head.value) as usize),
        _ => Some(0),
    }
}

// ---- executing tries and waits at the primary -----------------------------------------------------------------------

impl ShardCore {
    /// Handles `work` if it is a wait, a leave, or a try that must not be executed yet. Returns any other `work`, which
    /// the caller executes.
    pub(super) fn admit_blocking(
        &mut self,
        now: Instant,
        partition: PartitionId,
        work: Box<Work>,
    ) -> Option<Box<Work>> {
        let Operation::Run(attempt, run) = &work.request.operation else { return Some(work) };
        let attempt = *attempt;
        let run = Arc::clone(run);
        match blocking_step(&run) {
            Some(Blocking::Try { client, number, .. })
                if self.waiters.has_tickets() && !self.waiters.is_next(client.ticket) =>
            {
                // Only the first attempt of a client's first try is sure to have neither a hold nor a stored reply.
                let is_new = attempt == Attempt::First && *number == 0 && client.ticket.since == Ticket::NEW;
                return self.admit_try(now, partition, client, is_new, work);
            }
            Some(Blocking::Wait { client, ms, is_last }) => {
                let until = work.deadline.min(now + Duration::from_millis(u64::from(*ms)));
                let is_first = client.ticket.since == Ticket::NEW;
                let wait = OpenWait { origin: work.origin, is_first, is_last: *is_last };
                self.on_wait(now, partition, &run, client, wait, until);
            }
            Some(Blocking::Leave(id)) => {
                self.waiters.dismiss(*id, false, &mut self.outbox);
                self.outbox.reply(work.origin, answer(Reply::OK));
            }
            _ => return Some(work),
        }
        self.wake_waiters(now);
        None
    }

    /// Defers a try while older tickets are woken, so that clients are served in order. If those tickets will leave
    /// nothing for a new try, it is answered with "nothing yet" at once. Returns a try that may be executed now.
    fn admit_try(
        &mut self,
        now: Instant,
        partition: PartitionId,
        client: &BlockedClient,
        is_new: bool,
        work: Box<Work>,
    ) -> Option<Box<Work>> {
        let space = work.request.operation.key().map(Key::space).unwrap_or_default();
        let Some((keys, demand)) = demand_of(client, space).filter(|(_, demand)| *demand != Demand::Entries) else {
            return Some(work);
        };
        let has_older = |key: &&Key| self.waiters.has_older_woken(key, &demand, client.ticket);
        let Some(behind) = keys.iter().find(has_older) else { return Some(work) };
        let clock = self.context.run_clock(now);
        // A group's consumers are woken one by one. With many of them, a deferred try would wait for all.
        if is_new && (matches!(demand, Demand::Group(_)) || self.is_all_claimed(clock, partition, &keys, &demand)) {
            let since = clock.unix_micros;
            self.waiters.dismiss(client.ticket.id, false, &mut self.outbox);
            self.waiters.keep_place(now, partition, space, client, since, &self.context);
            self.outbox.reply(work.origin, answer(Tried::NotYet { since, words: None }.into_reply()));
            return None;
        }
        self.waiters.defer(behind, &demand, client.ticket, work);
        None
    }

    /// Whether a new client would find nothing at `keys`, once the woken clients have taken their members.
    fn is_all_claimed(&mut self, clock: RunClock, partition: PartitionId, keys: &[Key], demand: &Demand) -> bool {
        let index = self.replicas.index_of(partition);
        keys.iter().all(|key| {
            let members = members(clock, self.replicas.get_mut(index), key, demand);
            members.is_some_and(|members| members == 0 || members <= self.waiters.claims(key, demand))
        })
    }

    /// Parks the ticket of `client` until `until`, and looks whether its keys have something already.
    fn on_wait(
        &mut self,
        now: Instant,
        partition: PartitionId,
        run: &Arc<Run>,
        client: &BlockedClient,
        wait: OpenWait,
        until: Instant,
    ) {
        let id = client.ticket.id;
        if let Some(woken) = self.waiters.woken(id) {
            return wait.answer(true, Some(woken.ticket), &mut self.outbox);
        }
        self.waiters.dismiss(id, false, &mut self.outbox);
        let Some(waiter) = self.waiters.new_waiter(partition, run.key.space(), client, until, &self.context) else {
            return self.outbox.reply(wait.origin, Err(Error::Busy("too many clients are waiting".to_owned())));
        };
        if wait.is_first {
            let clock = self.context.run_clock(now);
            if !self.is_all_claimed(clock, partition, &waiter.keys, &waiter.demand) {
                return wait.answer(true, None, &mut self.outbox);
            }
            let ticket = Ticket { since: clock.unix_micros, id };
            return self.waiters.insert(Waiter { ticket, wait: Some(wait), ..waiter });
        }
        let keys = waiter.keys.clone();
        let demand = waiter.demand.clone();
        self.waiters.insert(Waiter { run: Some(Arc::clone(run)), wait: Some(wait), ..waiter });
        if !is_enforced(Rule::WaitsLookAtTheirKeys) {
            return;
        }
        if demand != Demand::Entries {
            self.waiters.stir(keys, &demand);
        } else if let Some(key) = keys.first().filter(|_| self.would_be_served(now, id)) {
            self.waiters.wake(now, id, key, &mut self.outbox);
        }
    }

    /// Wakes the clients whose keys have something for them, and executes the deferred tries that were released.
    pub(super) fn wake_waiters(&mut self, now: Instant) {
        if self.waiters.stirred.is_empty() && self.waiters.released.is_empty() || !self.waiters.begin_waking() {
            return;
        }
        loop {
            if let Some((key, demand)) = self.waiters.pop_stirred() {
                self.wake_queue(now, &key, &demand);
            } else if let Some(work) = self.waiters.pop_released() {
                self.route(now, work);
            } else {
                break;
            }
        }
        self.waiters.end_waking();
    }

    fn wake_queue(&mut self, now: Instant, key: &Key, demand: &Demand) {
        let clock = self.context.run_clock(now);
        let count = |partition| {
            members(clock, self.replicas.get_mut(self.replicas.index_of(partition)), key, demand).unwrap_or(0)
        };
        for ticket in self.waiters.wake_candidates(key, demand, count) {
            if matches!(demand, Demand::Members(_)) || self.would_be_served(now, ticket.id) {
                self.waiters.wake(now, ticket.id, key, &mut self.outbox);
            }
        }
    }

    /// Whether a try of the ticket would get something. The command is executed on a draft that is then dropped.
    fn would_be_served(&mut self, now: Instant, id: TicketId) -> bool {
        let Some((run, partition)) = self.waiters.run_of(id) else { return false };
        let clock = self.context.run_clock(now);
        let environment = self.environment(self.replicas.index_of(partition), &run, clock, Attempt::Read, false);
        let outcome = self.draft(partition, &run, environment, &mut Reads::new(clock, ReadView::Ordered));
        outcome.ok().and_then(|outcome| Tried::waits_since(outcome.replies.first()?)).is_none()
    }
}
