//! A job queue: a producer, workers with blocking pops, and an account of every job.
//!
//! Workers and gateways use the code of [`jumpgate_requests::blocking`]. A reply takes a while to reach its worker, and
//! meanwhile its node may die or its connection may break. The worker records its job with a write at any node, its
//! *note*. If that write fails, the worker drops the job and closes its connection.
//!
//! | checked | when |
//! |---|---|
//! | every acknowledged job is queued, held or delivered, even if its worker dropped it during a fault or refusal that the node has seen | now and then, at a primary that serves |
//! | a worker that has waited gets no error | always |
//! | a job is delivered promptly, and once | at the start, without faults |
//! | all acknowledged jobs are delivered, and nothing stays held | in the end |

mod account;
mod actors;
mod note;

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::base::{Feature, Generation, Rng, Slot};

use self::account::Account;
use self::actors::{Gateway, Worker, Writer};
use crate::checks::replica;
use crate::world::{Event, World};

/// How often the actors look at their answers.
const TICK: Duration = Duration::from_millis(1);
/// They are accounted for once in so many ticks.
const TICKS_PER_AUDIT: u64 = 25;
const WORKERS: usize = 5;
/// The time without faults at the start, and how long a job may take then. A wait is renewed later than that.
const CALM_FOR: Duration = Duration::from_millis(1200);
const PROMPTLY: Duration = Duration::from_millis(400);
/// The time for the last jobs, some of which come back only when their holds are overdue.
const DRAINED_WITHIN: Duration = Duration::from_secs(15);
const SCRIPTS_END_WITHIN: Duration = Duration::from_secs(40);

/// The queue and its clients.
#[derive(Debug)]
pub(crate) struct JobQueue {
    lists: [Key; 2],
    /// The hash in which workers note their jobs.
    notes: Key,
    phase: Phase,
    /// The queue has filled the memory. From then on, some notes are larger than what their jobs lend.
    was_filled: bool,
    /// Whether other clients send scripts that keep all writes of the queue waiting for seconds.
    has_long_scripts: bool,
    /// The node to which no new worker connects.
    avoided: Option<Slot>,
    writers: Vec<Writer>,
    workers: Vec<Option<Worker>>,
    /// The living processes, by their slots.
    gateways: BTreeMap<Slot, Gateway>,
    account: Account,
    ticks: u64,
    rng: Rng,
}

/// The number of the queue's database, unless the queue is in the main key space.
pub(super) const DATABASE: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// One job at a time, for one worker whose gateway is slow.
    Calm,
    /// Workers come and go, and connections break.
    Rough,
    /// Long jobs come, and no worker takes any.
    Filling,
    /// No more jobs come.
    Draining,
}

impl World {
    /// Adds a job queue to a cluster that is whole, and checks it for a moment without faults.
    pub fn add_job_queue(&mut self, mut rng: Rng) {
        let lists_in = |space| [&b"{r}high"[..], b"{r}low"].map(|name| Key::in_space(space, name).expect("a key"));
        let main = lists_in(KeySpace::Main);
        // A cache may evict any key of the main key space.
        let may_be_main = !self.options.evicts && self.partition_of(&main[0]) == self.partition_of(&main[1]);
        let is_main = rng.below(3) == 0 && may_be_main;
        let lists =
            if is_main { main } else { lists_in(KeySpace::Database(Database::new(DATABASE).expect("a database"))) };
        self.jobs = Some(Box::new(JobQueue {
            notes: Key::in_space(lists[0].space(), b"{r}notes").expect("a key"),
            lists,
            phase: Phase::Calm,
            was_filled: false,
            has_long_scripts: false,
            avoided: None,
            writers: Vec::new(),
            workers: (0..WORKERS).map(|_| None).collect(),
            gateways: BTreeMap::new(),
            account: Account::default(),
            ticks: 0,
            rng,
        }));
        self.push(self.now, Event::Jobs);
        if self.level().has(Feature::Collections) {
            self.run(CALM_FOR);
        }
        self.jobs.iter_mut().for_each(|jobs| jobs.phase = Phase::Rough);
    }

    pub(crate) fn step_jobs(&mut self) {
        let Some(mut jobs) = self.jobs.take() else { return };
        jobs.ticks += 1;
        let mut checked = jobs.step(self);
        if jobs.phase == Phase::Calm {
            // A disturbed start casts doubt on the first jobs.
            let faults = |slot| self.node(slot).and_then(|node| node.view().clocks.faults(self.clock(slot)).last_ago);
            let was_fault = self.running().into_iter().any(|slot| faults(slot).is_some());
            checked = checked.and_then(|()| jobs.account.check_calm(self.now - PROMPTLY, was_fault));
        }
        if jobs.ticks.is_multiple_of(TICKS_PER_AUDIT) {
            checked = checked.and_then(|()| self.audit(&jobs).map(drop));
        }
        if let Some(words) = checked.err().filter(|_| self.expects_jobs(&jobs)) {
            self.complain(format!("jobs: {words}"));
        }
        self.jobs = Some(jobs);
        self.push(self.now + TICK, Event::Jobs);
    }

    /// Pushes jobs for `time` while the workers rest. With little memory, the nodes are full then.
    pub fn fill_job_queue(&mut self, time: Duration) {
        self.jobs.iter_mut().for_each(|jobs| (jobs.phase, jobs.was_filled) = (Phase::Filling, true));
        self.run(time);
    }

    /// Lets other clients send long scripts to the queue's partition, until it is drained. Workers of a filled queue go back to work.
    pub fn add_long_scripts(&mut self) {
        if let Some(jobs) = &mut self.jobs {
            jobs.has_long_scripts = true;
            jobs.phase = if jobs.phase == Phase::Filling { Phase::Draining } else { jobs.phase };
        }
    }

    /// Lets new workers connect to any node but `avoided`, and waits until that one has none.
    pub fn keep_workers_off(&mut self, avoided: Option<Slot>) {
        if let Some(jobs) = &mut self.jobs {
            jobs.avoided = avoided;
        }
        let has_worker =
            |world: &Self| world.jobs.as_ref().zip(avoided).is_some_and(|(jobs, slot)| jobs.has_worker_at(slot));
        if !self.run_until(DRAINED_WITHIN, |world| !has_worker(world)) && !self.is_broken() {
            self.complain(format!("jobs: workers never leave {avoided:?}"));
        }
    }

    /// Stops the producer, and checks that the workers get all jobs. The cluster must be whole.
    pub fn drain_job_queue(&mut self) {
        self.jobs.iter_mut().for_each(|jobs| (jobs.phase, jobs.has_long_scripts) = (Phase::Draining, false));
        self.run_until(SCRIPTS_END_WITHIN, |world| world.jobs.iter().all(|jobs| !jobs.has_open_script()));
        let is_drained = |world: &Self| {
            let jobs = world.jobs.as_deref().filter(|jobs| world.expects_jobs(jobs));
            jobs.is_none_or(|jobs| {
                jobs.writers.is_empty() && !jobs.account.is_any_in_hand() && world.audit(jobs) == Ok(Some(0))
            })
        };
        let is_drained = self.run_until(DRAINED_WITHIN, is_drained);
        let Some(jobs) = self.jobs.take() else { return };
        if !is_drained && !self.is_broken() {
            self.complain(format!("jobs: in the end, {:?} are still queued or held", self.audit(&jobs)));
        }
        self.counts.extend(jobs.account.counts());
        // The backups learn of the last commits.
        self.run(Duration::from_millis(200));
    }

    /// Accounts for all jobs, and returns the number of those in the store. `None` unless a primary serves them.
    fn audit(&self, jobs: &JobQueue) -> Result<Option<usize>, String> {
        let partition = self.partition_of(&jobs.lists[0]);
        let serves = |slot: &Slot| {
            let shards = self.node(*slot).into_iter().flat_map(|node| node.shards());
            shards.into_iter().any(|shard| self.clock(*slot) < shard.serves_until(partition))
        };
        let primary = self.running().into_iter().find(serves).and_then(|slot| replica(self.node(slot)?, partition));
        let primary = primary.filter(|primary| primary.committed() == primary.status().applied);
        primary.map(|primary| jobs.account.audit(primary.table(), &jobs.lists)).transpose()
    }

    /// Whether no fault was allowed to lose jobs.
    fn expects_jobs(&self, jobs: &JobQueue) -> bool {
        let is_first = |slot| self.node(slot).is_none_or(|node| node.view().generation == Generation::ZERO);
        !self.clients.is_void(self.partition_of(&jobs.lists[0])) && self.running().into_iter().all(is_first)
    }
}
