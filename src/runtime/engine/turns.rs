//! The threads that execute turns: scripts, and commands that take too long for a shard's lock.
//!
//! A thread locks the shard only for each key that it reads, and to hand in the draft. Most turns need little memory. One that
//! needs more begins again, as one of a few that may have much.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use jumpgate_commands::run::{self, Outcome, TIME_MAX};
use jumpgate_commands::source::{Environment, Found, Halt, Query, Source};
use jumpgate_core::node::{COMMAND_TIME_MAX, Turn};
use jumpgate_lua::LuaInterpreter;
use jumpgate_types::api::{Error, Key};
use jumpgate_types::base::limits;
use jumpgate_types::redis::Failure;

use super::Engine;

/// Turns of different partitions that run at once, unless the machine has more cores. Slow scripts leave room for others.
const THREADS_MIN: usize = 16;
/// A thread without work ends after this time.
const IDLE_FOR: Duration = Duration::from_secs(30);
/// Lua's parser and libraries recurse.
const STACK_BYTES: usize = 8 << 20;
/// The memory of an ordinary turn: for its interpreter, and again for its draft.
const SMALL: Memory = Memory { script_bytes: 4 << 20, draft_bytes: 4 << 20 };
const LARGE: Memory = Memory { script_bytes: 64 << 20, draft_bytes: 128 << 20 };
/// For commands. The longest reply fits, with what it was made of.
const LARGEST: Memory = Memory { draft_bytes: limits::READ_REPLY_BYTES_MAX + LARGE.draft_bytes, ..LARGE };
/// Turns that may be large at once.
const LARGE_MAX: usize = 2;
/// After this time a run begins no further step, because others wait for its partition.
const YIELD_AFTER: Duration = Duration::from_millis(20);
/// The clock is read after this much work.
const WORK_BETWEEN_LOOKS: usize = 512;
/// The work of one millisecond, at least. Nothing could interrupt a single piece that takes longer than its turn may.
const WORK_PER_MS: usize = 1750;

#[derive(Clone, Copy)]
struct Memory {
    script_bytes: usize,
    draft_bytes: usize,
}

/// Turns that wait for a thread, and the threads.
pub(super) struct Turns {
    engine: Weak<Engine>,
    threads_max: usize,
    state: Mutex<State>,
    has_work: Condvar,
    has_memory: Condvar,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Box<Turn>>,
    threads: usize,
    /// Threads that wait for a turn, or are about to look for one.
    free: usize,
    /// Those of them that needn't be woken.
    awake: usize,
    large: usize,
}

impl Turns {
    pub(super) fn new(engine: Weak<Engine>) -> Arc<Self> {
        let threads_max = std::thread::available_parallelism().map_or(1, usize::from).max(THREADS_MIN);
        Arc::new(Self {
            engine,
            threads_max,
            state: Mutex::default(),
            has_work: Condvar::new(),
            has_memory: Condvar::new(),
        })
    }

    /// Has `turn` executed. If no thread can be started, the shard ends it after its time.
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
        let mut interpreter = LuaInterpreter::new();
        while let Some(((turn, may_have_waited), engine)) = self.next().zip(self.engine.upgrade()) {
            let shard = engine.shard_with(turn.id.partition);
            let is_over = may_have_waited && !engine.with_shard(shard, |state, _| state.shard.has_turn(turn.id));
            let large = if turn.is_of_script() { LARGE } else { LARGEST };
            let result =
                match if is_over { Err(Halt::TooLong) } else { execute(&engine, &turn, &mut interpreter, SMALL) } {
                    Err(Halt::TooLarge) => self.with_much_memory(|| execute(&engine, &turn, &mut interpreter, large)),
                    result => result,
                };
            let mut state = self.lock();
            (state.free, state.awake) = (state.free + 1, state.awake + 1);
            drop(state);
            engine.with_shard(shard, |state, now| state.shard.handle_turn_end(now, turn.id, result));
        }
    }

    /// The next turn, and whether it may have waited for a thread; `None` if there is none for long.
    fn next(&self) -> Option<(Box<Turn>, bool)> {
        let mut state = self.lock();
        state.awake -= 1;
        let waited = self.has_work.wait_timeout_while(state, IDLE_FOR, |state| state.queue.is_empty());
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let turn = state.queue.pop_front();
        state.free -= 1;
        state.threads -= usize::from(turn.is_none());
        turn.map(|turn| (turn, state.threads >= self.threads_max))
    }

    fn with_much_memory(&self, act: impl FnOnce() -> Result<Outcome, Halt>) -> Result<Outcome, Halt> {
        let waited = self.has_memory.wait_timeout_while(self.lock(), TIME_MAX, |state| state.large >= LARGE_MAX);
        let (mut state, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        if waited.timed_out() {
            return Err(Halt::Refused(Error::Busy("the memory for large commands is in use".to_owned())));
        }
        state.large += 1;
        drop(state);
        let result = act();
        self.lock().large -= 1;
        self.has_memory.notify_one();
        result
    }
}

fn execute(engine: &Engine, turn: &Turn, interpreter: &mut LuaInterpreter, memory: Memory) -> Result<Outcome, Halt> {
    let environment = Environment { script_bytes_max: memory.script_bytes, ..turn.environment };
    let time_max = if turn.is_of_script() { TIME_MAX } else { COMMAND_TIME_MAX };
    let mut source = InTurn { engine, turn, begun: Instant::now(), time_max, work: 0, bytes_left: memory.draft_bytes };
    run::execute(&turn.run, environment, &mut source, Some(interpreter))
}

/// The source of a draft that is made without the shard's lock.
struct InTurn<'a> {
    engine: &'a Engine,
    turn: &'a Turn,
    begun: Instant,
    time_max: Duration,
    /// Since the last look at the clock.
    work: usize,
    bytes_left: usize,
}

impl Source for InTurn<'_> {
    fn check(&mut self, key: &Key) -> Result<(), Failure> {
        self.turn.check(key)
    }

    fn ask(&mut self, query: Query) -> Result<Found, Halt> {
        self.spend(if let Query::Keys { .. } | Query::Count(_) = query { WORK_BETWEEN_LOOKS } else { 0 }, 0)?;
        let (id, shard) = (self.turn.id, self.engine.shard_with(self.turn.id.partition));
        self.engine.with_shard(shard, |state, _| state.shard.handle_turn_query(id, query))
    }

    fn spend(&mut self, work: usize, bytes: usize) -> Result<(), Halt> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(Halt::TooLarge)?;
        self.work += work + bytes / 1024;
        if self.work < WORK_BETWEEN_LOOKS {
            return Ok(());
        }
        self.work = 0;
        let is_too_long =
            work / WORK_PER_MS > self.time_max.as_millis() as usize || self.begun.elapsed() > self.time_max;
        if is_too_long { Err(Halt::TooLong) } else { Ok(()) }
    }

    fn should_yield(&mut self) -> bool {
        self.begun.elapsed() >= YIELD_AFTER
    }

    fn time_left(&self) -> Duration {
        TIME_MAX.saturating_sub(self.begun.elapsed())
    }
}
