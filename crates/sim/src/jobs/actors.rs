//! The producer and the workers of the simulated job queue, with their gateways' part of blocking pops.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::command::DataCommand;
use jumpgate_core::node::{Submitted, View};
use jumpgate_requests::blocking::{self, Action, Doubts, Settler, Unconfirmed, Waiter, is_refusal};
use jumpgate_requests::lane::{Client, Lane, OpenRuns, Queued};
use jumpgate_types::api::Request;
use jumpgate_types::base::{Blob, Instant, Level, RequestId, ShardId, Slot};
use jumpgate_types::redis::{Access, Protocol, Reply, Settlement, Step, TicketId};

use super::note::{Note, NoteState, Process};
use super::{JobQueue, Phase};
use crate::redis::command;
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
    /// The jobs of connections that have closed, with their addresses.
    closed: Vec<(usize, Unconfirmed)>,
    /// For the checks: its last view and step, when it last saw each node fail, and when its last long pause began.
    view: Arc<View>,
    stepped_at: (Instant, Instant),
    failed_at: BTreeMap<Slot, Instant>,
    paused_at: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct Producer {
    slot: Slot,
    job: Blob,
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
    /// `is_waiting` while its request may be abandoned.
    Blocked {
        waiter: Box<Waiter>,
        is_waiting: bool,
    },
    /// The reply is on its way, since this time of the world and of its node.
    Replied(Reply, Option<Settlement>, (Instant, Instant)),
    Noting(Box<Note>),
    /// It has closed its connections. The checks wait whether its node sees a fault in time.
    Dropped(Box<Note>),
    /// It does its job, if it has one, and then pops again or closes.
    Working,
}

impl Gateway {
    /// Notes a reply to a client at `address`.
    pub(super) fn note_reply(&mut self, local: Instant, address: usize, reply: &Reply) {
        if matches!(reply, Reply::Error(failure) if is_refusal(failure.code)) {
            self.refused_at[address] = Some(local);
        }
    }

    fn judge(&mut self, local: Instant, address: usize, jobs: &mut Unconfirmed) {
        let (faults, has_slow_write) = (self.view.clocks.faults(local), self.numbering.has_slow_run(local));
        let doubts = Doubts { faults, refused_at: self.refused_at[address], has_slow_write };
        jobs.poll(local, doubts, |settlement| self.settler.push(settlement));
    }

    fn close(&mut self, local: Instant, address: usize, mut jobs: Unconfirmed) {
        jobs.on_close(local);
        self.closed.push((address, jobs));
    }

    /// Notes the faults that this process can't have missed.
    fn observe(&mut self, now: Instant, local: Instant, view: &Arc<View>) {
        let (before, (then, local_then)) = (std::mem::replace(&mut self.view, Arc::clone(view)), self.stepped_at);
        let failed = before.up.difference(view.up).union(view.stopping.difference(before.stopping));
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
        self.producer.take_if(|it| !self.gateways.contains_key(&it.slot));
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
            let view = world.node(slot).map(|node| node.view()).filter(|view| view.level >= Level::THIRD);
            let Some(view) = view.filter(|_| process.paused_until <= world.now) else { continue };
            let gateway = self.gateways.entry(slot).or_insert_with(|| Gateway {
                life: process.lives,
                numbering: OpenRuns::new(self.rng.bits()),
                settler: Settler::new(self.lists[0].clone()),
                requests: Requests::default(),
                refused_at: [None; ADDRESSES],
                closed: Vec::new(),
                view: Arc::clone(view),
                stepped_at: (world.now, world.clock(slot)),
                failed_at: BTreeMap::new(),
                paused_at: None,
            });
            gateway.observe(world.now, world.clock(slot), view);
            self.write_notes(world, slot);
            self.settle(world, slot);
            self.produce(world, slot);
            let workers = if self.phase == Phase::Calm { 1 } else { self.workers.len() };
            (0..workers).try_for_each(|nth| self.work(world, slot, nth))?;
        }
        Ok(())
    }

    fn settle(&mut self, world: &mut World, slot: Slot) {
        let Some(gateway) = self.gateways.get_mut(&slot) else { return };
        for (address, mut jobs) in std::mem::take(&mut gateway.closed) {
            gateway.judge(world.clock(slot), address, &mut jobs);
            gateway.closed.extend((jobs.due_at() != Instant::FAR).then_some((address, jobs)));
        }
        let Gateway { numbering, settler, requests, .. } = gateway;
        requests.receive(world, slot, |local, answer| settler.on_answer(local, answer, numbering));
        if requests.is_due(world.now)
            && let Some(request) = settler.poll_request(world.clock(slot), numbering)
        {
            requests.send(world, slot, request);
        }
    }

    fn produce(&mut self, world: &mut World, slot: Slot) {
        let begins = match self.phase {
            Phase::Calm => !self.account.owes_any() && self.rng.below(200) == 0,
            Phase::Rough => self.rng.below(25) == 0,
            Phase::Filling => true,
            Phase::Draining => false,
        };
        if self.producer.is_none() && begins {
            let (job, list) =
                (self.account.new_job(self.phase == Phase::Filling), &self.lists[self.rng.below(2) as usize]);
            let mut lane = Lane::new(list.clone());
            let step = Step::Call(command(&format!("RPUSH {list} {job}")));
            lane.push(Queued { step, is_read: false, is_unproven: false });
            self.producer = Some(Producer { slot, job: job.into_bytes().into(), lane, requests: Requests::default() });
        }
        let Some(Producer { job, lane, requests, .. }) = self.producer.as_mut().filter(|it| it.slot == slot) else {
            return;
        };
        let Some(gateway) = self.gateways.get_mut(&slot) else { return };
        let numbering = &mut gateway.numbering;
        requests.receive(world, slot, |local, answer| lane.on_answer(local, answer, numbering));
        if !requests.is_due(world.now) {
            return;
        }
        if let Some(request) = lane.poll_request(world.clock(slot), CLIENT, numbering) {
            return requests.send(world, slot, request);
        }
        match lane.poll_reply() {
            Some(Reply::Number(_)) => self.account.acknowledge(world.now, job.clone()),
            reply => reply.into_iter().for_each(|reply| gateway.note_reply(world.clock(slot), 0, &reply)),
        }
        self.producer = None;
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
        if self.workers[nth].is_none() && self.phase != Phase::Filling && self.rng.below(10) == 0 {
            let other = self.gateways.iter().nth(self.rng.below(self.gateways.len() as u64) as usize);
            let notes_at = other.map(|(slot, gateway)| (*slot, gateway.life)).expect("this node runs");
            let (stage, requests, unconfirmed) = (self.begin_pop(local), Requests::default(), Unconfirmed::default());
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
            Stage::Blocked { waiter, is_waiting } => self.block(world, slot, waiter, is_waiting, &mut requests)?,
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
                unconfirmed.on_blocking_command().for_each(|settlement| gateway.settler.push(settlement));
                Some(self.begin_pop(local))
            }
            stage => Some(stage),
        };
        match stage {
            Some(stage) => self.workers[nth] = Some(Worker { slot, stage, requests, unconfirmed, notes_at }),
            None => self.gateways.get_mut(&slot).expect("this node runs").close(local, address, unconfirmed),
        }
        Ok(())
    }

    fn begin_pop(&mut self, local: Instant) -> Stage {
        let line = POPS[if self.phase == Phase::Rough { self.rng.below(POPS.len() as u64) as usize } else { 0 }];
        let pop = DataCommand::of_call(&command(line), self.lists[0].space()).expect("a command");
        let id = TicketId { gateway: self.rng.bits(), number: self.ticks };
        let waiter = pop.wants().and_then(|wants| Waiter::new(local, &pop, &wants, id, true));
        Stage::Blocked { waiter: Box::new(waiter.expect("it blocks")), is_waiting: false }
    }

    /// What a gateway does for a blocked client.
    fn block(
        &mut self,
        world: &mut World,
        slot: Slot,
        mut waiter: Box<Waiter>,
        mut is_waiting: bool,
        requests: &mut Requests,
    ) -> Result<Option<Stage>, String> {
        let (Some(gateway), Some(node)) = (self.gateways.get_mut(&slot), world.node(slot)) else { return Ok(None) };
        let (node, local, numbering) = (node.view().me, world.clock(slot), &mut gateway.numbering);
        let slowness =
            Duration::from_millis(if self.phase == Phase::Calm || self.rng.below(20) == 0 { 100 } else { 0 });
        requests.receive(world, slot, |local, it| waiter.on_answer(local, it, numbering) + self.rng.duration(slowness));
        let leaves = self.phase == Phase::Rough && self.rng.below(300) == 0 || local >= waiter.deadline();
        let mut reply = None;
        if !(leaves && (is_waiting || requests.under_way.is_none()) && waiter.can_stop()) {
            let context = blocking::Gateway { client: CLIENT, node, waiters: 1 };
            match requests.is_due(world.now).then(|| waiter.poll(local, context, numbering)) {
                Some(Action::Reply(given)) => reply = Some(given),
                action => {
                    is_waiting = action.as_ref().map_or(is_waiting, |action| matches!(action, Action::Wait(_)));
                    if let Some(Action::Try(request) | Action::Wait(request)) = action {
                        requests.send(world, slot, request);
                    }
                    return Ok(Some(Stage::Blocked { waiter, is_waiting }));
                }
            }
        }
        if let Some(Reply::Error(failure)) = reply.as_ref().filter(|_| waiter.has_waited()) {
            return Err(format!("a worker that has waited is told {failure}"));
        }
        let ending = waiter.end(local, numbering);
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
                gateway.settler.push(Settlement { delivered: None, ..settlement });
            }
            Some((settlement, _)) => unconfirmed.push(local, popped_at, settlement),
            None => {}
        }
        let text = |job: &Reply| if let Reply::Text(job) = job { Some(job.clone()) } else { None };
        jobs.iter().filter(|_| !breaks).filter_map(text).inspect(|job| self.account.hand_over(job.clone())).collect()
    }
}
