//! The producer, the workers and the other clients of the simulated job queue, with their gateways' part of blocking pops.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::command::DataCommand;
use jumpgate_core::node::{Submitted, View};
use jumpgate_requests::blocking::{self, Action, Doubts, Settler, Unconfirmed, Verdict, Waiter, is_refusal};
use jumpgate_requests::lane::{Client, Lane, OpenRuns, Queued};
use jumpgate_types::api::{Idempotency, Key, Request};
use jumpgate_types::base::{Blob, Feature, Instant, RequestId, ShardId, Slot};
use jumpgate_types::redis::{Access, Call, Protocol, Reply, Settlement, Step, TicketId};

use super::account::Account;
use super::note::{Note, NoteState, Process};
use super::{JobQueue, Phase};
use crate::redis::{command, script};
use crate::world::{Answer, World};

pub(super) const CLIENT: Client<'static> =
    Client { access: &Access::ALL, protocol: Protocol::Resp2, patience: None, is_there: true };
/// All name both lists, the same one first, so that a gateway needs one settler.
const POPS: [&str; 4] = [
    "BLPOP {r}high {r}low 0",
    "BRPOP {r}high {r}low 0",
    "BLMPOP 0 2 {r}high {r}low LEFT COUNT 3",
    "BRPOP {r}high {r}low 0.03",
];

/// The workers share so many addresses. The producer has the first.
const ADDRESSES: usize = 3;
/// Some jobs take up to this time, so that time confirms them.
const LONG_JOB: Duration = Duration::from_secs(2);
/// The times of long scripts, in milliseconds. The last is longer than a primary waits for a settlement.
const SCRIPT_MS: [u32; 4] = [1200, 2000, 4000, 12_000];

/// The requests of one actor, one at a time.
#[derive(Debug, Default)]
pub(super) struct Requests {
    under_way: Option<UnderWay>,
    rests_until: Instant,
}

#[derive(Debug)]
enum UnderWay {
    Answered(Answer),
    Open(ShardId, RequestId),
}

/// One process.
#[derive(Debug)]
pub(super) struct Gateway {
    life: u64,
    pub(super) numbering: OpenRuns,
    settler: Settler,
    requests: Requests,
    refused_at: [Option<Instant>; ADDRESSES],
    writing_since: Option<Instant>,
    /// The jobs of connections that have closed, with their addresses.
    closed: Vec<(usize, Unconfirmed)>,
    /// For the checks: its last view and step, when it last saw each node fail, and when its last long pause began.
    view: Arc<View>,
    stepped_at: (Instant, Instant),
    failed_at: BTreeMap<Slot, Instant>,
    paused_at: Option<Instant>,
    /// Whether a worker has connected since its last step.
    has_new_client: bool,
}

/// A client with one write: the producer, or the sender of a long script.
#[derive(Debug)]
pub(super) struct Writer {
    slot: Slot,
    since: Instant,
    /// The job that it pushes.
    job: Option<Blob>,
    lane: Lane,
    requests: Requests,
}

#[derive(Debug)]
pub(super) struct Worker {
    slot: Slot,
    stage: Stage,
    requests: Requests,
    unconfirmed: Unconfirmed,
    /// The other end of its second connection.
    notes_at: Process,
}

#[derive(Debug)]
enum Stage {
    Blocked(Box<Blocked>),
    /// The reply is on its way, since this time of the world and of its node.
    Replied(Reply, Option<Settlement>, (Instant, Instant)),
    Noting(Box<Note>),
    /// It has closed its connections. The checks wait whether its node sees a fault in time.
    Dropped(Box<Note>),
    /// It does its job, if it has one, and then pops again or closes.
    Working,
}

#[derive(Debug)]
struct Blocked {
    waiter: Waiter,
    /// Whether its request may be abandoned.
    is_waiting: bool,
    /// The idempotency key of its try, if confirmations ride with that.
    ride: Option<Idempotency>,
}

impl Writer {
    fn new(world: &World, slot: Slot, key: &Key, call: Call, job: Option<Blob>) -> Self {
        let mut lane = Lane::new(key.clone());
        lane.push(Queued { step: Step::Call(call), is_read: false, is_unproven: false });
        Self { slot, since: world.clock(slot), job, lane, requests: Requests::default() }
    }

    /// Lets the write go on. Returns whether it has ended.
    fn step(&mut self, world: &mut World, gateway: &mut Gateway, account: &mut Account) -> bool {
        let (Self { slot, job, lane, requests, .. }, numbering) = (self, &mut gateway.numbering);
        requests.receive(world, *slot, |local, answer| lane.on_answer(local, answer, numbering));
        if !requests.is_due(world.now) {
            return false;
        } else if let Some(request) = lane.poll_request(world.clock(*slot), CLIENT, numbering) {
            requests.send(world, *slot, request);
            return false;
        }
        match (lane.poll_reply(), job.take()) {
            (Some(Reply::Number(_)), Some(job)) => account.acknowledge(world.now, job),
            (reply, _) => reply.into_iter().for_each(|reply| gateway.note_reply(world.clock(*slot), 0, &reply)),
        }
        true
    }
}

impl Gateway {
    /// Notes a reply to a client at `address`.
    pub(super) fn note_reply(&mut self, local: Instant, address: usize, reply: &Reply) {
        if matches!(reply, Reply::Error(failure) if is_refusal(failure.code)) {
            self.refused_at[address] = Some(local);
        }
    }

    /// The doubts about each address.
    fn doubts(&self, local: Instant) -> [Doubts; ADDRESSES] {
        let (faults, writing_since) = (self.view.clocks.faults(local), self.writing_since);
        self.refused_at.map(|refused_at| Doubts { faults, refused_at, writing_since })
    }

    fn judge(&mut self, local: Instant, address: usize, jobs: &mut Unconfirmed) {
        jobs.poll(local, self.doubts(local)[address], |verdict| self.settler.push(local, verdict, address));
    }

    fn close(&mut self, local: Instant, address: usize, mut jobs: Unconfirmed) {
        jobs.on_close(local);
        self.closed.push((address, jobs));
    }

    /// Notes the faults that this process can't have missed.
    fn observe(&mut self, now: Instant, local: Instant, view: &Arc<View>) {
        let (before, (then, local_then)) = (std::mem::replace(&mut self.view, Arc::clone(view)), self.stepped_at);
        let failed =
            before.up.difference(view.up).union(view.stopping.difference(before.stopping).difference(view.clientless));
        self.failed_at.extend(failed.iter().map(|slot| (slot, now)));
        if local.since(local_then) >= Duration::from_secs(1) {
            self.paused_at = Some(then);
        }
        self.stepped_at = (now, local);
    }
}

impl Requests {
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.under_way.is_none() && now >= self.rests_until
    }

    pub(super) fn send(&mut self, world: &mut World, slot: Slot, request: Request) {
        world.note(|| format!("jobs: {slot} is asked {:.600}", format!("{request:?}")));
        self.under_way = world.submit(slot, request).map(|(shard, submitted)| match submitted {
            Submitted::Now(answer) => UnderWay::Answered(answer),
            Submitted::Later(id) => UnderWay::Open(shard, id),
        });
    }

    /// Passes the answer on if it has come. `take` returns a pause.
    pub(super) fn receive(&mut self, world: &mut World, slot: Slot, take: impl FnOnce(Instant, Answer) -> Duration) {
        let answer = match self.under_way.take() {
            Some(UnderWay::Answered(answer)) => Some(answer),
            Some(UnderWay::Open(shard, id)) if world.has_answer(slot, shard, id) => world.take_answer(slot, shard, id),
            open => return self.under_way = open,
        };
        world.note(|| format!("jobs: {slot} answers {:.600}", format!("{answer:?}")));
        self.rests_until = world.now + answer.map_or(Duration::ZERO, |answer| take(world.clock(slot), answer));
    }
}

impl JobQueue {
    /// Lets all actors go on whose process runs.
    pub(super) fn step(&mut self, world: &mut World) -> Result<(), String> {
        let is_alive = |slot: Slot, life| world.node(slot).is_some() && world.nodes[slot.index()].lives == life;
        self.gateways.retain(|slot, gateway| is_alive(*slot, gateway.life));
        self.writers.retain(|it| self.gateways.contains_key(&it.slot));
        for worker in &mut self.workers {
            if let Some(Worker { stage: Stage::Noting(mut note) | Stage::Dropped(mut note), .. }) =
                worker.take_if(|it| !self.gateways.contains_key(&it.slot))
            {
                note.note_fault(world.now);
                note.drop_jobs(&mut self.account);
            } else if let Some(Worker { stage: Stage::Noting(note), .. }) = worker
                && !is_alive(note.at.0, note.at.1)
            {
                note.end();
            }
        }
        for slot in world.running() {
            let process = &world.nodes[slot.index()];
            let view = world.node(slot).map(|node| node.view()).filter(|view| view.level.has(Feature::Collections));
            let Some(view) = view.filter(|_| process.paused_until <= world.now) else { continue };
            let gateway = self.gateways.entry(slot).or_insert_with(|| Gateway {
                life: process.lives,
                numbering: OpenRuns::new(self.rng.bits()),
                settler: Settler::new(self.lists[0].clone()),
                requests: Requests::default(),
                refused_at: [None; ADDRESSES],
                writing_since: None,
                closed: Vec::new(),
                view: Arc::clone(view),
                stepped_at: (world.now, world.clock(slot)),
                failed_at: BTreeMap::new(),
                paused_at: None,
                has_new_client: false,
            });
            gateway.observe(world.now, world.clock(slot), view);
            if std::mem::take(&mut gateway.has_new_client) {
                world.note_client(slot);
            }
            self.write_notes(world, slot);
            self.write(world, slot);
            self.settle(world, slot);
            let workers = if self.phase == Phase::Calm { 1 } else { self.workers.len() };
            (0..workers).try_for_each(|nth| self.work(world, slot, nth))?;
        }
        Ok(())
    }

    /// Whether a worker has one of its connections at the node in `slot`.
    pub(crate) fn has_worker_at(&self, slot: Slot) -> bool {
        self.workers.iter().flatten().any(|worker| worker.slot == slot || worker.notes_at.0 == slot)
    }

    /// Whether a new worker can connect to the node in `slot`. One that was let go is about to close its ports.
    fn takes_workers(&self, slot: Slot) -> bool {
        self.avoided != Some(slot)
            && self.gateways.get(&slot).is_some_and(|gateway| !gateway.view.let_go.contains(slot))
    }

    pub(super) fn has_open_script(&self) -> bool {
        self.writers.iter().any(|it| it.job.is_none())
    }

    fn settle(&mut self, world: &mut World, slot: Slot) {
        let Some(gateway) = self.gateways.get_mut(&slot) else { return };
        let of_notes = self.workers.iter().flatten().filter_map(|worker| match &worker.stage {
            Stage::Noting(note) if note.at.0 == slot => note.writing_since(),
            _ => None,
        });
        gateway.writing_since =
            self.writers.iter().filter(|it| it.slot == slot).map(|it| it.since).chain(of_notes).min();
        for (address, mut jobs) in std::mem::take(&mut gateway.closed) {
            gateway.judge(world.clock(slot), address, &mut jobs);
            gateway.closed.extend((jobs.due_at() != Instant::FAR).then_some((address, jobs)));
        }
        let local = world.clock(slot);
        let (doubts, Gateway { numbering, settler, requests, view, .. }) = (gateway.doubts(local), gateway);
        requests.receive(world, slot, |local, answer| settler.on_answer(local, answer, numbering));
        if requests.is_due(world.now)
            && let Some(request) = settler.poll_request(local, view.level, |address| doubts[address], numbering)
        {
            requests.send(world, slot, request);
        }
    }

    /// Lets the producer and the senders of long scripts begin and go on at the node in `slot`.
    fn write(&mut self, world: &mut World, slot: Slot) {
        let begins = match self.phase {
            Phase::Calm => !self.account.owes_any() && self.rng.below(200) == 0,
            Phase::Rough => self.rng.below(25) == 0,
            Phase::Filling => true,
            Phase::Draining => false,
        };
        let scripts = self.writers.iter().filter(|it| it.job.is_none()).count();
        if self.writers.len() == scripts && begins {
            let job = self.account.new_job(self.phase == Phase::Filling);
            let list = &self.lists[self.rng.below(2) as usize];
            let push = command(&format!("RPUSH {list} {job}"));
            self.writers.push(Writer::new(world, slot, list, push, Some(job.into_bytes().into())));
        }
        if self.has_long_scripts && scripts < 2 && self.rng.below(2000 + 10_000 * scripts as u64) == 0 {
            let sleep = script(&format!("sleep {}", SCRIPT_MS[self.rng.below(SCRIPT_MS.len() as u64) as usize]));
            self.writers.push(Writer::new(world, slot, &self.lists[0], sleep, None));
        }
        let Some(gateway) = self.gateways.get_mut(&slot) else { return };
        self.writers.retain_mut(|writer| writer.slot != slot || !writer.step(world, gateway, &mut self.account));
    }

    /// Lets the node in `slot` go on with the notes that workers have sent there.
    fn write_notes(&mut self, world: &mut World, slot: Slot) {
        let Some(gateway) = self.gateways.get_mut(&slot) else { return };
        for (nth, worker) in self.workers.iter_mut().enumerate() {
            if let Some(Worker { slot: own, stage: Stage::Noting(note), .. }) = worker
                && note.at == (slot, gateway.life)
                && matches!(note.state, NoteState::Writing | NoteState::Deleting)
            {
                note.step(world, gateway, *own, nth % ADDRESSES, &self.notes, &mut self.account);
            }
        }
    }

    fn work(&mut self, world: &mut World, slot: Slot, nth: usize) -> Result<(), String> {
        let (local, address) = (world.clock(slot), nth % ADDRESSES);
        if self.workers[nth].is_none()
            && self.phase != Phase::Filling
            && self.rng.below(10) == 0
            && self.takes_workers(slot)
        {
            let open: Vec<Slot> = self.gateways.keys().copied().filter(|slot| self.takes_workers(*slot)).collect();
            let other = open[self.rng.below(open.len() as u64) as usize];
            let notes_at = (other, self.gateways[&other].life);
            for connected in [slot, other] {
                self.gateways.entry(connected).and_modify(|gateway| gateway.has_new_client = true);
            }
            let stage = Stage::Blocked(self.begin_pop(world, slot));
            let (requests, unconfirmed) = Default::default();
            self.workers[nth] = Some(Worker { slot, stage, requests, unconfirmed, notes_at });
        }
        let Some(Worker { mut stage, mut requests, mut unconfirmed, notes_at, .. }) =
            self.workers[nth].take_if(|it| it.slot == slot)
        else {
            return Ok(());
        };
        let gateway = self.gateways.get_mut(&slot).expect("this node runs");
        gateway.judge(local, address, &mut unconfirmed);
        if let Stage::Noting(note) | Stage::Dropped(note) = &mut stage {
            let faults = [gateway.failed_at.get(&note.at.0).copied(), gateway.paused_at];
            faults.into_iter().flatten().for_each(|at| note.note_fault(at));
        }
        let stage = match stage {
            Stage::Blocked(blocked) => self.block(world, slot, blocked, &mut requests)?,
            Stage::Noting(note) if note.state == NoteState::Failed => {
                gateway.close(local, address, std::mem::take(&mut unconfirmed));
                Some(Stage::Dropped(note))
            }
            Stage::Noting(note) if note.state == NoteState::Done => {
                let is_long = self.phase == Phase::Rough && self.rng.below(30) == 0;
                requests.rests_until = world.now + self.rng.duration(if is_long { LONG_JOB } else { Duration::ZERO });
                Some(Stage::Working)
            }
            Stage::Dropped(note) if note.is_past(world.now) => {
                note.drop_jobs(&mut self.account);
                None
            }
            Stage::Replied(reply, settlement, popped_at) if requests.is_due(world.now) => {
                let jobs = self.hand_over(slot, (local, popped_at.1), &reply, settlement, &mut unconfirmed);
                let more_bytes = if self.was_filled && self.rng.below(4) == 0 { 32 << 10 } else { 0 };
                let note =
                    || Box::new(Note::new(world.now, popped_at.0, notes_at, &self.notes, jobs.clone(), more_bytes));
                (!jobs.is_empty()).then(note).map(Stage::Noting)
            }
            Stage::Working
                if requests.is_due(world.now) && (self.phase == Phase::Filling || self.rng.below(3) == 0) =>
            {
                None
            }
            Stage::Working if requests.is_due(world.now) => {
                unconfirmed
                    .on_blocking_command()
                    .for_each(|it| gateway.settler.push(local, Verdict::Settle(it), address));
                let blocked = self.begin_pop(world, slot);
                self.block(world, slot, blocked, &mut requests)?
            }
            stage => Some(stage),
        };
        match stage {
            Some(stage) => self.workers[nth] = Some(Worker { slot, stage, requests, unconfirmed, notes_at }),
            None => self.gateways.get_mut(&slot).expect("this node runs").close(local, address, unconfirmed),
        }
        Ok(())
    }

    fn begin_pop(&mut self, world: &World, slot: Slot) -> Box<Blocked> {
        let (local, view) = (world.clock(slot), &self.gateways[&slot].view);
        let line = POPS[if self.phase == Phase::Rough { self.rng.below(POPS.len() as u64) as usize } else { 0 }];
        let pop = DataCommand::of_call(&command(line), self.lists[0].space()).expect("a command");
        let id = TicketId { gateway: self.rng.bits(), number: self.ticks };
        let waiter = pop.wants().and_then(|wants| Waiter::new(local, &pop, &wants, id, true));
        let mut waiter = waiter.expect("it blocks");
        // A gateway guesses by the client's last command, and may guess wrong.
        if self.rng.below(2) == 0 && !view.is_degraded(local) {
            waiter.expect_nothing(view.level);
        }
        Box::new(Blocked { waiter, is_waiting: false, ride: None })
    }

    /// What a gateway does for a blocked client.
    fn block(
        &mut self,
        world: &mut World,
        slot: Slot,
        mut blocked: Box<Blocked>,
        requests: &mut Requests,
    ) -> Result<Option<Stage>, String> {
        let (Some(gateway), Some(node)) = (self.gateways.get_mut(&slot), world.node(slot)) else { return Ok(None) };
        let (node, local, Gateway { numbering, settler, .. }) = (node.view().me, world.clock(slot), gateway);
        let Blocked { waiter, is_waiting, ride } = &mut *blocked;
        let slowness =
            Duration::from_millis(if self.phase == Phase::Calm || self.rng.below(20) == 0 { 100 } else { 0 });
        requests.receive(world, slot, |local, answer| {
            ride.take().into_iter().for_each(|once| settler.on_try_answered(local, once, &answer));
            waiter.on_answer(local, answer, numbering) + self.rng.duration(slowness)
        });
        let leaves = self.phase == Phase::Rough && self.rng.below(300) == 0 || local >= waiter.deadline();
        let mut reply = None;
        if !(leaves && (*is_waiting || requests.under_way.is_none()) && waiter.can_stop()) {
            let context = blocking::Gateway { client: CLIENT, node, waiters: 1 };
            match requests.is_due(world.now).then(|| waiter.poll(local, context, numbering)) {
                Some(Action::Reply(given)) => reply = Some(given),
                Some(Action::Try(mut request)) => {
                    let has_riders = settler.add_to_try(local, &mut request);
                    (*is_waiting, *ride) = (false, request.once.filter(|_| has_riders));
                    self.account.count_ride(has_riders);
                    requests.send(world, slot, request);
                    return Ok(Some(Stage::Blocked(blocked)));
                }
                Some(Action::Wait(request)) => {
                    *is_waiting = true;
                    requests.send(world, slot, request);
                    return Ok(Some(Stage::Blocked(blocked)));
                }
                None => return Ok(Some(Stage::Blocked(blocked))),
            }
        }
        if let Some(Reply::Error(failure)) = reply.as_ref().filter(|_| waiter.has_waited()) {
            return Err(format!("a worker that has waited is told {failure}"));
        }
        let ending = blocked.waiter.end(local, numbering);
        if let Some(Settlement { hold, delivered: Some(_) }) = &ending.settlement {
            settler.hold(local, hold.clone());
        }
        drop(ending.leave.map(|leave| world.submit(slot, leave)));
        requests.rests_until = world.now + self.rng.duration(Duration::from_millis(20));
        requests.under_way = None;
        Ok(Some(Stage::Replied(reply.unwrap_or(Reply::NullList), ending.settlement, (world.now, local))))
    }

    /// The reply reaches its worker, unless the connection breaks. Returns the jobs that the worker has then.
    fn hand_over(
        &mut self,
        slot: Slot,
        (local, popped_at): (Instant, Instant),
        reply: &Reply,
        settlement: Option<Settlement>,
        unconfirmed: &mut Unconfirmed,
    ) -> Vec<Blob> {
        let jobs = match if let Reply::List(items) = reply { items.last() } else { None } {
            Some(Reply::List(jobs)) => &jobs[..],
            job => job.map(std::slice::from_ref).unwrap_or_default(),
        };
        let breaks = self.phase == Phase::Rough && self.rng.below(10) == 0;
        match settlement.zip(self.gateways.get_mut(&slot)) {
            Some((settlement, gateway)) if breaks || settlement.delivered.is_none() => {
                gateway.settler.push(local, Verdict::Settle(Settlement { delivered: None, ..settlement }), 0);
            }
            Some((settlement, _)) => unconfirmed.push(local, popped_at, settlement),
            None => {}
        }
        let text = |job: &Reply| if let Reply::Text(job) = job { Some(job.clone()) } else { None };
        jobs.iter().filter(|_| !breaks).filter_map(text).inspect(|job| self.account.hand_over(job.clone())).collect()
    }
}
