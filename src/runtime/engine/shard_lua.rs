//! The interpreter with which a shard runs short scripts under its lock: its steps, its clock and its memory.

use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use jumpgate_commands::script::{Host, ScriptCall};
use jumpgate_core::node::{ScriptEnd, ShortInterpreter};
use jumpgate_gateway::pool::{Charge, Pool, Purpose};
use jumpgate_lua::{ShortLua, TimeSource};

use super::turn_clock::processor_time;
use super::turn_memory::{IDLE_BYTES_FREE, STEP_BYTES};

/// So many of Lua's steps take about as long as one unit of a shard's work.
const STEPS_PER_WORK: usize = 100;
/// The processor time that a script gets after its first millisecond. Its steps end nearly any script earlier.
const FURTHER_TIME: Duration = Duration::from_millis(3);
/// The interpreters of all shards together may keep this part of the pool.
const KEPT_DIVISOR: usize = 32;

/// A shard's interpreter.
#[derive(Debug)]
pub(super) struct ShardLua {
    lua: ShortLua,
    clock: Arc<ScriptClock>,
    /// The charge for the memory that it keeps between scripts.
    kept: Charge,
    kept_bytes_max: usize,
}

/// The thread's processor time when the current script first asked. A script that only waits for a core isn't stopped.
#[derive(Debug, Default)]
struct ScriptClock(Mutex<Option<Duration>>);

impl ShardLua {
    /// For one of so many `shards` that share `pool`.
    pub(super) fn new(pool: &Arc<Pool>, shards: u16) -> Self {
        let clock = Arc::<ScriptClock>::default();
        Self {
            lua: ShortLua::new(Arc::<ScriptClock>::clone(&clock)),
            clock,
            kept: pool.charge(Purpose::Request),
            kept_bytes_max: pool.bytes_max() / KEPT_DIVISOR / usize::from(shards),
        }
    }
}

impl ShortInterpreter for ShardLua {
    fn run(&mut self, call: &ScriptCall<'_>, host: &mut dyn Host, work_max: usize) -> ScriptEnd {
        let begun = Instant::now();
        *self.clock.first_reading() = None;
        let (result, steps) = self.lua.run(call, host, steps_max(work_max * STEPS_PER_WORK));
        match self.lua.idle_bytes().saturating_sub(IDLE_BYTES_FREE) {
            bytes if bytes > self.kept_bytes_max => self.forget(),
            bytes => self.kept.force(bytes.next_multiple_of(STEP_BYTES)),
        }
        ScriptEnd { result, work: steps.div_ceil(STEPS_PER_WORK), time: begun.elapsed() }
    }

    fn forget(&mut self) {
        self.lua.forget();
        self.kept.release();
    }
}

impl ScriptClock {
    fn first_reading(&self) -> MutexGuard<'_, Option<Duration>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TimeSource for ScriptClock {
    fn time_left(&self) -> Duration {
        let reading = processor_time();
        FURTHER_TIME.saturating_sub(reading.saturating_sub(*self.first_reading().get_or_insert(reading)))
    }
}

/// The steps that a script gets. Tests lower them in programs with debug assertions: the variable `SHORT_SCRIPT_STEPS`
/// is a number, or `random` for a new one with each script.
fn steps_max(usual: usize) -> usize {
    static VARIABLE: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("SHORT_SCRIPT_STEPS").ok());
    if !cfg!(debug_assertions) {
        return usual;
    }
    match VARIABLE.as_deref() {
        None => usual,
        // Most scripts take few steps, so each order of magnitude is as likely as another.
        Some("random") => (usual as f64).powf(rand::random()) as usize,
        Some(number) => number.parse().map_or(usual, |steps: usize| steps.min(usual)),
    }
}
