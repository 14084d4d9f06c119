//! The threads that execute turns: scripts and commands that take too long for a shard's lock.
//!
//! A thread locks the shard only for each key that it reads, and to hand in the draft. A turn draws its memory from the
//! node's pool as it grows. If the pool has no room, the turn gives back all that it has, waits, and begins again.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use jumpgate_commands::renames::Renames;
use jumpgate_commands::run::{self, Outcome};
use jumpgate_commands::script::{Host, Interpreter, ScriptCall, ScriptError};
use jumpgate_commands::source::{DraftSource, Environment, Found, Halt, Query};
use jumpgate_core::node::Turn;
use jumpgate_gateway::pool::{Charge, Pool, Purpose};
use jumpgate_lua::{LuaInterpreter, TimeSource as _};
use jumpgate_types::api::Key;
use jumpgate_types::api::cause::Cause;
use jumpgate_types::base::limits;
use jumpgate_types::redis::{Failure, Reply};

use super::Engine;
use super::turn_clock::TurnClock;
use super::turn_memory::{Asker, IDLE_BYTES_FREE, Lack, Obstacle, STEP_BYTES, Seats, TurnMemory};
use crate::runtime::sweeps;

/// How many turns of different partitions may run at once, unless the machine has more cores. With this many threads, a
/// few slow scripts don't block the others.
const THREADS_MIN: usize = 16;
/// A thread without work ends after this time.
const IDLE_FOR: Duration = Duration::from_secs(30);
/// The stack of each thread. It is large because Lua's parser and libraries recurse.
const STACK_BYTES: usize = 8 << 20;
/// How often an idle thread checks whether it should sweep its heap.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Other threads are expected to free a large turn's replies within this time, so the thread keeps purging its heap.
const REPLIES_LAST: Duration = Duration::from_secs(1);
/// The memory limit of a script's interpreter, however large the pool. A million keys fit, or a few copies of the
/// longest string.
const SCRIPT_BYTES_MAX: usize = 4 * limits::STRING_BYTES_MAX;
/// The memory limit of a draft. The longest reply fits together with the values that it was made of, or a million keys.
const DRAFT_BYTES_MAX: usize = 2 * limits::READ_REPLY_BYTES_MAX;
/// How long a turn waits for a seat. The same time applies separately to its wait for memory.
const WAIT_MAX: Duration = Duration::from_millis(600);
/// A turn that uses more memory than this always needs a seat, however large the pool.
const SMALL_BYTES_MAX: usize = 4 << 20;
/// How many large turns may run at once, or half the number of cores if that is more.
const SEATS_MIN: usize = 2;
/// After this time a run begins no further step, because others wait for its partition.
const YIELD_AFTER: Duration = Duration::from_millis(20);
/// The clock is read after this much work.
const WORK_BETWEEN_LOOKS: usize = 512;
/// The units of work that surely fit into a millisecond. An operation can't be interrupted, so by this estimate it is
/// refused in advance if it would outlast its turn.
const WORK_PER_MS: usize = 1750;

/// Turns that wait for a thread, and the threads.
pub(super) struct Turns {
    engine: Weak<Engine>,
    threads_max: usize,
    state: Mutex<State>,
    has_work: Condvar,
    seats: Arc<Seats>,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Box<Turn>>,
    threads: usize,
    /// Threads that wait for a turn, or are about to look for one.
    free: usize,
    /// The free threads that are awake, and will check the queue without a notification.
    awake: usize,
}

/// What a thread keeps between its turns.
struct Executor {
    pool: Arc<Pool>,
    memory: Arc<TurnMemory>,
    clock: Arc<TurnClock>,
    lua: LuaInterpreter,
    /// The charge for the idle interpreter's memory.
    kept: Charge,
    /// The limit of `kept`. All threads together may keep an eighth of the pool.
    kept_bytes_max: usize,
    /// How much freed memory a turn may leave for the next sweep; for all threads together, half of the pool. Purging
    /// after every turn would be slow, because getting new pages takes longer than most scripts.
    unswept_bytes_max: usize,
    /// After a large turn: when the heap is purged next, and until when.
    purges: Option<(Instant, Instant)>,
}

impl Turns {
    pub(super) fn new(engine: Weak<Engine>) -> Arc<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads_max = cores.max(THREADS_MIN);
        // Large turns that run or wait leave some threads to small ones.
        let large_max = (cores / 2).max(SEATS_MIN);
        let seats = Seats::new(large_max, threads_max * 7 / 8 - large_max);
        Arc::new(Self { engine, threads_max, state: Mutex::default(), has_work: Condvar::new(), seats })
    }

    /// Queues `turn` for a thread. If no thread can be started, the shard ends the turn at its deadline.
    pub(super) fn submit(self: &Arc<Self>, turn: Box<Turn>) {
        let mut state = self.lock();
        state.queue.push_back(turn);
        if state.queue.len() <= state.awake {
            // The turns of a busy partition stay on one thread, which never sleeps.
            return;
        }
        if state.queue.len() <= state.free || state.threads >= self.threads_max {
            drop(state);
            return self.has_work.notify_one();
        }
        let turns = Arc::clone(self);
        match std::thread::Builder::new().name("turns".to_owned()).stack_size(STACK_BYTES).spawn(move || turns.work()) {
            Ok(_) => (state.threads, state.free, state.awake) = (state.threads + 1, state.free + 1, state.awake + 1),
            Err(error) => {
                tracing::warn!(%error, "a thread for scripts can't be started");
                state.queue.truncate(self.threads_max);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        let Some(mut executor) = self.engine.upgrade().map(|engine| Executor::new(engine.pool(), self)) else {
            return;
        };
        while let Some(((turn, may_have_waited), engine)) = self.next(&mut executor).zip(self.engine.upgrade()) {
            let shard = engine.shard_with(turn.id.partition);
            let is_over = may_have_waited && is_over(&engine, &turn);
            let result = if is_over { Err(Halt::TooLong) } else { executor.execute(&engine, &turn) };
            let mut state = self.lock();
            (state.free, state.awake) = (state.free + 1, state.awake + 1);
            drop(state);
            engine.with_shard_for_client(shard, |state, now| {
                // From here on the turn's reply has a charge of its own.
                executor.memory.shrink_to(0);
                state.shard.handle_turn_end(now, turn.id, result);
            });
        }
    }

    /// The next turn, and whether it may have waited for a free thread. `None` after [`IDLE_FOR`] without work.
    fn next(&self, executor: &mut Executor) -> Option<(Box<Turn>, bool)> {
        let mut idle_for = Duration::ZERO;
        loop {
            let pause = executor.sweep();
            let mut state = self.lock();
            state.awake -= 1;
            let waited = self.has_work.wait_timeout_while(state, pause, |state| state.queue.is_empty());
            let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            let turn = state.queue.pop_front();
            idle_for += pause;
            if turn.is_some() || idle_for >= IDLE_FOR {
                state.free -= 1;
                state.threads -= usize::from(turn.is_none());
                return turn.map(|turn| (turn, state.threads >= self.threads_max));
            }
            state.awake += 1;
        }
    }
}

impl Executor {
    fn new(pool: &Arc<Pool>, turns: &Turns) -> Self {
        let kept_bytes_max = pool.bytes_max() / 8 / turns.threads_max;
        let memory = TurnMemory::new(pool, Arc::clone(&turns.seats), kept_bytes_max.min(SMALL_BYTES_MAX));
        let clock = TurnClock::new();
        Self {
            pool: Arc::clone(pool),
            lua: LuaInterpreter::new()
                .drawing_from(Arc::<TurnMemory>::clone(&memory))
                .timed_by(Arc::<TurnClock>::clone(&clock)),
            clock,
            memory,
            kept: pool.charge(Purpose::Request),
            kept_bytes_max,
            unswept_bytes_max: pool.bytes_max() / 2 / turns.threads_max,
            purges: None,
        }
    }

    /// Executes `turn`. If it is refused a seat or memory, waits for that and executes it again.
    fn execute(&mut self, engine: &Engine, turn: &Turn) -> Result<Outcome, Halt> {
        let (mut seat_by, mut bytes_by) = (None, None);
        loop {
            let (result, lack) = self.attempt(engine, turn);
            let (Err(Halt::TooLarge), Some(lack)) = (&result, lack) else { return result };
            self.forget_scripts();
            let deadline = if lack == Lack::Seat { &mut seat_by } else { &mut bytes_by };
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + WAIT_MAX);
            let commands = turn.run.steps.iter().map(|step| step.calls().len()).sum();
            let asker = Asker { partition: turn.id.partition, command_bytes: turn.run.bytes(), commands };
            self.memory.wait_for(lack, asker, deadline).map_err(|obstacle| match obstacle {
                Obstacle::Turns => Halt::Refused(Cause::kept_busy("its primary busy")),
                Obstacle::Clients => Halt::Refused(Cause::MemoryInUse.error()),
                Obstacle::Size => Halt::TooLarge,
            })?;
            if is_over(engine, turn) {
                return Err(Halt::TooLong);
            }
        }
    }

    /// Executes `turn` once, and also returns the resource that it was refused. Afterwards only the outcome is charged.
    fn attempt(&mut self, engine: &Engine, turn: &Turn) -> (Result<Outcome, Halt>, Option<Lack>) {
        let script_bytes_max = SCRIPT_BYTES_MAX.min(self.pool.charge_bytes_max(Purpose::Request));
        let environment = Environment { script_bytes_max, ..turn.environment };
        let size = DraftSize { memory: &self.memory, bytes: Cell::new(0), granted: Cell::new(STEP_BYTES) };
        self.clock.set(Some(turn));
        let mut source = InTurn { engine, turn, clock: &self.clock, work: 0, size: &size };
        let mut scripts = Scripts { lua: &mut self.lua, size: &size, result_bytes: 0 };
        let result = run::execute(&turn.run, environment, &mut source, Some(&mut scripts));
        self.clock.set(None);

        let (peak_bytes, lack) = self.memory.end_run();
        match self.lua.idle_bytes().saturating_sub(IDLE_BYTES_FREE) {
            bytes if bytes > self.kept_bytes_max => self.forget_scripts(),
            bytes => self.kept.force(bytes.next_multiple_of(STEP_BYTES)),
        }
        if peak_bytes > self.unswept_bytes_max {
            // Otherwise each thread would keep the memory of its largest turn, while the pool lends it to the next.
            sweeps::purge();
            let now = Instant::now();
            self.purges = Some((now + sweeps::STEP, now + REPLIES_LAST));
        }
        self.memory.shrink_to(result.as_ref().map_or(0, |outcome| outcome.bytes));
        (result, lack)
    }

    fn forget_scripts(&mut self) {
        self.lua.forget();
        self.kept.release();
    }

    /// Sweeps the thread's heap if a sweep is due. Returns how long the thread may sleep.
    fn sweep(&mut self) -> Duration {
        sweeps::answer();
        let Some((next, last)) = self.purges else { return LOOK_EVERY };
        let now = Instant::now();
        if now >= next {
            sweeps::purge();
            self.purges = (now < last).then_some((now + sweeps::STEP, last));
        }
        sweeps::STEP
    }
}

/// Whether the shard has given up waiting for `turn`.
fn is_over(engine: &Engine, turn: &Turn) -> bool {
    !engine.with_shard_for_client(engine.shard_with(turn.id.partition), |state, _| state.shard.has_turn(turn.id))
}

/// The memory of a draft.
struct DraftSize<'a> {
    memory: &'a TurnMemory,
    bytes: Cell<usize>,
    /// Up to this size the pool needn't be asked.
    granted: Cell<usize>,
}

impl DraftSize<'_> {
    fn add(&self, more: usize) -> Result<(), Halt> {
        let bytes = self.bytes.get().saturating_add(more);
        if bytes > self.granted.get() {
            let granted = (bytes <= DRAFT_BYTES_MAX).then(|| self.memory.grant_draft(bytes));
            self.granted.set(granted.flatten().ok_or(Halt::TooLarge)?);
        }
        self.bytes.set(bytes);
        Ok(())
    }
}

/// Runs the scripts of a run. When a script begins, the previous script's result is charged to the draft.
struct Scripts<'a> {
    lua: &'a mut LuaInterpreter,
    size: &'a DraftSize<'a>,
    result_bytes: usize,
}

impl Interpreter for Scripts<'_> {
    fn run(&mut self, call: &ScriptCall<'_>, host: &mut dyn Host) -> Result<Reply, ScriptError> {
        self.size.add(std::mem::take(&mut self.result_bytes)).map_err(|_| ScriptError::OutOfMemory)?;
        self.lua.run(call, host).inspect(|result| self.result_bytes = result.bytes())
    }
}

/// Gives a draft its keys, memory and time during a turn, when the thread doesn't hold the shard's lock.
struct InTurn<'a> {
    engine: &'a Engine,
    turn: &'a Turn,
    clock: &'a TurnClock,
    /// The units of work since the clock was last read.
    work: usize,
    size: &'a DraftSize<'a>,
}

impl DraftSource for InTurn<'_> {
    fn check(&mut self, key: &Key) -> Result<(), Failure> {
        self.turn.check(key)
    }

    fn renames(&self) -> Option<&Renames> {
        self.engine.renames.get().map(Arc::as_ref)
    }

    fn ask(&mut self, query: Query) -> Result<Found, Halt> {
        self.spend(if let Query::Keys { .. } | Query::Count(_) = query { WORK_BETWEEN_LOOKS } else { 0 }, 0)?;
        self.clock.note_key();
        let (id, shard) = (self.turn.id, self.engine.shard_with(self.turn.id.partition));
        self.engine.with_shard_for_client(shard, |state, _| state.shard.handle_turn_query(id, query))
    }

    fn spend(&mut self, work: usize, bytes: usize) -> Result<(), Halt> {
        self.size.add(bytes)?;
        self.work += work + bytes / 1024;
        if self.work < WORK_BETWEEN_LOOKS {
            return Ok(());
        }
        self.work = 0;
        let is_too_long =
            work / WORK_PER_MS > self.clock.time_max().as_millis() as usize || self.clock.time_left().is_zero();
        if is_too_long { Err(Halt::TooLong) } else { Ok(()) }
    }

    fn should_yield(&mut self) -> bool {
        self.clock.note_further_step() >= YIELD_AFTER
    }

    fn time_left(&self) -> Duration {
        self.clock.time_left()
    }
}
