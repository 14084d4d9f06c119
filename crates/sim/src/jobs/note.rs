//! A worker's *note*: the write by which it records the jobs that it has received. Like Celery, the worker sends the
//! note on a second connection, and drops the jobs if the write fails.

use std::time::Duration;

use jumpgate_requests::lane::{Lane, Queued};
use jumpgate_types::api::Key;
use jumpgate_types::base::{Blob, Instant, Slot};
use jumpgate_types::redis::{Reply, Step};

use super::account::Account;
use super::actors::{CLIENT, Gateway, Requests};
use crate::redis::command;
use crate::world::World;

/// A fault so near to a pop must bring a dropped job back. The rest of the promised second is for clocks that drift.
const COVERED_WITHIN: Duration = Duration::from_millis(900);

/// A process: its slot, and the number of its life.
pub(super) type Process = (Slot, u64);

#[derive(Debug)]
pub(super) struct Note {
    /// The process at the other end of the second connection.
    pub(super) at: Process,
    jobs: Vec<Blob>,
    lane: Lane,
    requests: Requests,
    pub(super) state: NoteState,
    popped_at: Instant,
    received_at: Instant,
    /// When its node has begun it, by that node's clock.
    begun_at: Option<Instant>,
    /// Whether the worker's own node had to know that the note may fail.
    is_covered: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoteState {
    Writing,
    /// The jobs are done, and the note is being deleted.
    Deleting,
    Done,
    /// The worker has dropped the jobs.
    Failed,
}

impl Note {
    /// Each job's value is `more_bytes` longer than the job.
    pub(super) fn new(
        now: Instant,
        popped_at: Instant,
        at: Process,
        hash: &Key,
        jobs: Vec<Blob>,
        more_bytes: usize,
    ) -> Self {
        let more = "+".repeat(more_bytes);
        let words: Vec<_> =
            jobs.iter().map(|job| String::from_utf8_lossy(job)).map(|job| format!("{job:.8} {job}{more}")).collect();
        let mut lane = Lane::new(hash.clone());
        lane.push(write(&format!("HSET {hash} {}", words.join(" "))));
        let (requests, state) = (Requests::default(), NoteState::Writing);
        Self { at, jobs, lane, requests, state, popped_at, received_at: now, begun_at: None, is_covered: false }
    }

    /// Lets the note's node go on with it. `own` is the node that has popped the jobs, and `address` that of the worker.
    pub(super) fn step(
        &mut self,
        world: &mut World,
        gateway: &mut Gateway,
        own: Slot,
        address: usize,
        hash: &Key,
        account: &mut Account,
    ) {
        let (slot, numbering) = (self.at.0, &mut gateway.numbering);
        self.begun_at.get_or_insert(world.clock(slot));
        self.requests.receive(world, slot, |local, answer| self.lane.on_answer(local, answer, numbering));
        if !self.requests.is_due(world.now) {
            return;
        } else if let Some(request) = self.lane.poll_request(world.clock(slot), CLIENT, numbering) {
            return self.requests.send(world, slot, request);
        }
        let Some(reply) = self.lane.poll_reply() else { return };
        gateway.note_reply(world.clock(slot), address, &reply);
        if matches!(reply, Reply::Number(_)) && self.state == NoteState::Writing {
            let fields: Vec<_> = self.jobs.iter().map(|job| format!("{:.8}", String::from_utf8_lossy(job))).collect();
            self.lane.push(write(&format!("HDEL {hash} {}", fields.join(" "))));
            self.jobs.drain(..).for_each(|job| account.deliver(job));
            self.state = NoteState::Deleting;
        } else {
            self.is_covered |= slot == own;
            self.end();
        }
    }

    /// Since when its node has been writing it.
    pub(super) fn writing_since(&self) -> Option<Instant> {
        self.begun_at.filter(|_| self.state == NoteState::Writing)
    }

    /// The second connection has ended.
    pub(super) fn end(&mut self) {
        self.state = if self.jobs.is_empty() { NoteState::Done } else { NoteState::Failed };
    }

    /// Notes that the worker's own node has seen a fault at `at` that concerns the note.
    pub(super) fn note_fault(&mut self, at: Instant) {
        self.is_covered |= self.popped_at <= at + COVERED_WITHIN && at <= self.received_at + COVERED_WITHIN;
    }

    /// Whether a fault can no longer be near to the pop.
    pub(super) fn is_past(&self, now: Instant) -> bool {
        now > self.received_at + COVERED_WITHIN
    }

    /// Accounts for the jobs that the worker has dropped.
    pub(super) fn drop_jobs(self, account: &mut Account) {
        self.jobs.into_iter().for_each(|job| account.drop_job(&job, self.is_covered));
    }
}

fn write(line: &str) -> Queued {
    Queued { step: Step::Call(command(line)), is_read: false, is_unproven: false }
}
