//! The limits of a run: its time and steps, Lua's memory, and the memory of buffers outside of Lua.
//!
//! Once a run is stopped, it stays stopped. Even if the script catches the error, its next step fails again.

use std::cell::Cell;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Copying this many bytes counts as one step. A step takes a few nanoseconds, like one of Lua's instructions.
const BYTES_PER_STEP: usize = 16;
const STEPS_PER_CALL: usize = 16;
/// The clock is read after at most this many of Lua's instructions.
const INSTRUCTIONS_PER_LOOK: usize = 100;
/// Smaller blocks never make the clock be read more often.
const LARGE_BYTES: usize = 2 << 10;
/// A run may make this much garbage before it is collected, however little it keeps.
const GARBAGE_BYTES_MIN: usize = 2 << 20;

/// The limits that all runs of an interpreter share. A *look* reads the clock, and checks the steps and the stack.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    steps_per_look: usize,
    /// One instruction may read all of the largest string or table. So looks are more frequent when that is large: before
    /// the instructions could have read this much.
    bytes_per_look: usize,
    looks_at_each_call: bool,
    /// The largest string or table. Nothing interrupts one of Lua's own functions, so this bounds its time.
    block_bytes_max: usize,
    /// The thread's stack that a run may use. It can exceed this between two looks.
    stack_bytes_max: usize,
    /// The memory for cached compiled scripts. It also bounds the time for collecting garbage, and for freeing the state.
    pub(crate) cache_bytes_max: usize,
}

impl Limits {
    /// For a thread that does nothing else.
    pub(crate) const LONG: Self = Self {
        steps_per_look: 10_000,
        bytes_per_look: 8 << 20,
        looks_at_each_call: false,
        block_bytes_max: usize::MAX,
        stack_bytes_max: usize::MAX,
        cache_bytes_max: 2 << 20,
    };

    /// For a thread that others wait for. A run ends within a few milliseconds of its limit.
    pub(crate) const SHORT: Self = Self {
        steps_per_look: 256,
        bytes_per_look: 256 << 10,
        looks_at_each_call: true,
        block_bytes_max: 64 << 10,
        stack_bytes_max: 128 << 10,
        cache_bytes_max: 1 << 20,
    };
}

/// Memory that an interpreter shares with others.
pub trait MemorySource: Debug + Send + Sync {
    /// Asks for `bytes` in all for the current run: its values, its buffers, and its result or one command. Returns how
    /// many bytes the run may use before it asks again, or `None` to end the run. This must not panic, because Lua's
    /// allocator calls it.
    fn grant(&self, bytes: usize) -> Option<usize>;
}

/// Decides how long a run may take, if the interpreter's owner keeps the time.
pub trait TimeSource: Debug + Send + Sync {
    /// How long the current run may go on before the interpreter asks again; zero to end the run. This must not panic,
    /// because Lua's allocator calls it.
    fn time_left(&self) -> Duration;
}

/// Why a run was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    OutOfTime,
    OutOfSteps,
    OutOfMemory,
    Halted,
}

/// The run must end. [`Meter::reason`] says why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stopped;

/// Counts a run's time, steps and memory.
#[derive(Debug)]
pub(crate) struct Meter {
    pub(crate) limits: Limits,
    reason: Cell<Option<Stop>>,
    started: Cell<Instant>,
    time_max: Cell<Duration>,
    /// The steps until the last look, and those that are left until the next one.
    steps_done: Cell<usize>,
    steps_left: Cell<usize>,
    steps_max: Cell<usize>,
    /// Where the thread's stack was when the run began; `None` between runs.
    stack_start: Cell<Option<usize>>,
    instructions_per_look: Cell<usize>,
    bytes_max: Cell<usize>,
    /// All of Lua's memory, with the libraries, the compiled scripts and the garbage.
    allocated: Cell<usize>,
    /// A run can reach old blocks too, as constants or as equal strings.
    large_blocks: LargeBlocks,
    allocated_max: Cell<usize>,
    /// Lua 5.1 doesn't collect its garbage when an allocation fails. So garbage is collected in advance, once
    /// `allocated` exceeds this.
    collect_above: Cell<usize>,
    /// The bytes in all [`Buffer`]s.
    buffered: Cell<usize>,
    source: Option<Arc<dyn MemorySource>>,
    /// May extend the run beyond `time_max`.
    time_source: Option<Arc<dyn TimeSource>>,
    /// Lua's memory when the run began. The source isn't asked for that part.
    allocated_before: Cell<usize>,
    /// How much Lua and the buffers may have before the source is asked.
    granted: Cell<usize>,
}

impl Meter {
    /// A meter that limits nothing until a run starts.
    pub(crate) fn new(
        limits: Limits,
        source: Option<Arc<dyn MemorySource>>,
        time_source: Option<Arc<dyn TimeSource>>,
    ) -> Self {
        Self {
            limits,
            reason: Cell::new(None),
            started: Cell::new(Instant::now()),
            time_max: Cell::new(Duration::MAX),
            steps_done: Cell::new(0),
            steps_left: Cell::new(limits.steps_per_look),
            steps_max: Cell::new(usize::MAX),
            stack_start: Cell::new(None),
            instructions_per_look: Cell::new(INSTRUCTIONS_PER_LOOK),
            bytes_max: Cell::new(usize::MAX),
            allocated: Cell::new(0),
            large_blocks: LargeBlocks::new(),
            allocated_max: Cell::new(usize::MAX),
            collect_above: Cell::new(usize::MAX),
            buffered: Cell::new(0),
            source,
            time_source,
            allocated_before: Cell::new(0),
            granted: Cell::new(usize::MAX),
        }
    }

    /// Begins a run, which gets `bytes_max` on top of what is allocated now.
    pub(crate) fn start(&self, time_max: Duration, steps_max: usize, bytes_max: usize) {
        self.started.set(Instant::now());
        self.time_max.set(time_max);
        self.steps_done.set(0);
        self.steps_left.set(self.limits.steps_per_look);
        self.steps_max.set(steps_max);
        self.stack_start.set(Some(stack_address()));
        self.instructions_per_look.set(INSTRUCTIONS_PER_LOOK);
        self.note_block(self.large_blocks.largest_bytes());
        self.bytes_max.set(bytes_max);
        self.allocated_max.set(self.allocated().saturating_add(bytes_max));
        self.allocated_before.set(self.allocated());
        self.granted.set(if self.source.is_some() { 0 } else { usize::MAX });
        self.note_collection();
    }

    /// Lifts the limits, so that the state can be cleaned.
    pub(crate) fn finish(&self) {
        self.time_max.set(Duration::MAX);
        self.steps_max.set(usize::MAX);
        self.stack_start.set(None);
        self.allocated_max.set(usize::MAX);
        self.granted.set(usize::MAX);
    }

    pub(crate) fn reason(&self) -> Option<Stop> {
        self.reason.get()
    }

    /// Stops the run. The first reason counts.
    pub(crate) fn stop(&self, reason: Stop) -> Stopped {
        self.reason.set(self.reason().or(Some(reason)));
        self.steps_left.set(0);
        Stopped
    }

    pub(crate) fn check(&self) -> Result<(), Stopped> {
        if self.reason().is_some() { Err(Stopped) } else { Ok(()) }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.started.get().elapsed()
    }

    /// The steps since the run began.
    pub(crate) fn steps(&self) -> usize {
        self.steps_done.get().saturating_add(self.limits.steps_per_look - self.steps_left.get())
    }

    /// Counts `steps`, and stops the run if it has taken too many, too much of the stack, or too long.
    pub(crate) fn look(&self, steps: usize) -> Result<(), Stopped> {
        self.check()?;
        self.steps_done.set(self.steps().saturating_add(steps));
        self.steps_left.set(self.limits.steps_per_look);
        if self.steps_done.get() > self.steps_max.get() {
            return Err(self.stop(Stop::OutOfSteps));
        }
        if self.stack_start.get().is_some_and(|start| start.abs_diff(stack_address()) > self.limits.stack_bytes_max) {
            return Err(self.stop(Stop::OutOfMemory));
        }
        let elapsed = self.elapsed();
        if elapsed > self.time_max.get() {
            let more = self.time_source.as_ref().map(|source| source.time_left()).filter(|left| !left.is_zero());
            self.time_max.set(elapsed + more.ok_or_else(|| self.stop(Stop::OutOfTime))?);
        }
        Ok(())
    }

    /// Counts work that Lua doesn't see.
    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<(), Stopped> {
        let left = self.steps_left.get();
        if steps >= left {
            return self.look(steps);
        }
        self.steps_left.set(left - steps);
        Ok(())
    }

    /// Counts the work of copying or searching so many bytes.
    pub(crate) fn spend_bytes(&self, bytes: usize) -> Result<(), Stopped> {
        self.spend(1 + bytes / BYTES_PER_STEP)
    }

    /// Counts a call. It brings the next look at least as much nearer as an instruction does, because functions such as
    /// `table.sort` make calls without any instruction.
    pub(crate) fn spend_call(&self) -> Result<(), Stopped> {
        if self.limits.looks_at_each_call {
            return self.look(STEPS_PER_CALL);
        }
        self.spend(self.limits.steps_per_look / self.instructions_per_look())
    }

    pub(crate) fn instructions_per_look(&self) -> usize {
        self.instructions_per_look.get()
    }

    /// Stops the run if a result or a command of this size is too large.
    pub(crate) fn check_size(&self, bytes: usize) -> Result<(), Stopped> {
        if bytes > self.bytes_max.get() { Err(self.stop(Stop::OutOfMemory)) } else { self.claim(bytes) }
    }

    /// Stops the run unless its source has `bytes` beside what Lua and the buffers have now.
    #[inline]
    pub(crate) fn claim(&self, bytes: usize) -> Result<(), Stopped> {
        let needed = (self.allocated() + self.buffered.get()).saturating_add(bytes);
        if needed <= self.granted.get() { Ok(()) } else { self.ask_source(needed) }
    }

    #[cold]
    fn ask_source(&self, needed: usize) -> Result<(), Stopped> {
        self.check()?;
        let before = self.allocated_before.get();
        let granted = self.source.as_ref().and_then(|source| source.grant(needed.saturating_sub(before)));
        self.granted.set(granted.ok_or_else(|| self.stop(Stop::OutOfMemory))?.saturating_add(before));
        Ok(())
    }

    pub(crate) fn allocated(&self) -> usize {
        self.allocated.get()
    }

    pub(crate) fn has_room_for(&self, bytes: usize) -> bool {
        self.allocated().saturating_add(bytes) <= self.allocated_max.get()
    }

    /// Whether a block of Lua may grow from `old` to `new` bytes.
    pub(crate) fn admit(&self, old: usize, new: usize) -> Result<(), Stopped> {
        if !self.has_room_for(new - old) || new > self.limits.block_bytes_max {
            return Err(self.stop(Stop::OutOfMemory));
        }
        // A block that grows is copied, so both exist for a moment.
        self.claim(new)?;
        self.note_block(new);
        self.spend_bytes(new)
    }

    fn note_block(&self, bytes: usize) {
        if bytes > LARGE_BYTES {
            self.instructions_per_look.set((self.limits.bytes_per_look / bytes).clamp(1, self.instructions_per_look()));
        }
    }

    pub(crate) fn note_resize(&self, old: usize, new: usize) {
        self.allocated.set(self.allocated() - old + new);
        if old > LARGE_BYTES {
            self.large_blocks.remove(old);
        }
        if new > LARGE_BYTES {
            self.large_blocks.add(new);
        }
    }

    pub(crate) fn needs_collection(&self) -> bool {
        self.allocated() > self.collect_above.get()
    }

    /// Schedules the next collection. It is due when half of the free memory is used, but not so soon that the run does
    /// little else. It is also due when the memory has tripled, because garbage takes memory from the source that
    /// others could use.
    pub(crate) fn note_collection(&self) {
        let free = self.allocated_max.get().saturating_sub(self.allocated());
        let growth = (free / 2).max(self.bytes_max.get() / 8).min((2 * self.allocated()).max(GARBAGE_BYTES_MIN));
        self.collect_above.set(self.allocated().saturating_add(growth));
    }
}

/// How far the thread's stack has grown.
fn stack_address() -> usize {
    let marker = 0_u8;
    std::hint::black_box(&raw const marker).addr()
}

/// Counts Lua's blocks above [`LARGE_BYTES`] by their *class*: the logarithm of their size, rounded up.
#[derive(Debug)]
struct LargeBlocks {
    counts: [Cell<usize>; usize::BITS as usize],
    /// A bit for each class that has blocks.
    classes: Cell<usize>,
}

impl LargeBlocks {
    const fn new() -> Self {
        Self { counts: [const { Cell::new(0) }; usize::BITS as usize], classes: Cell::new(0) }
    }

    const fn class_of(bytes: usize) -> usize {
        (bytes - 1).ilog2() as usize + 1
    }

    fn add(&self, bytes: usize) {
        let class = Self::class_of(bytes);
        self.counts[class].set(self.counts[class].get() + 1);
        self.classes.set(self.classes.get() | 1 << class);
    }

    fn remove(&self, bytes: usize) {
        let class = Self::class_of(bytes);
        self.counts[class].set(self.counts[class].get() - 1);
        if self.counts[class].get() == 0 {
            self.classes.set(self.classes.get() & !(1 << class));
        }
    }

    /// The size of the largest block, rounded up; 0 if there is none.
    fn largest_bytes(&self) -> usize {
        self.classes.get().checked_ilog2().map_or(0, |class| 1 << class)
    }
}

/// Bytes that a library function builds outside of Lua's memory. All buffers of a run share one limit.
#[derive(Debug)]
pub(crate) struct Buffer<'a> {
    bytes: Vec<u8>,
    meter: &'a Meter,
}

impl<'a> Buffer<'a> {
    pub(crate) const fn new(meter: &'a Meter) -> Self {
        Self { bytes: Vec::new(), meter }
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) -> Result<(), Stopped> {
        self.count(bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Repeats the contents until they have `length` bytes.
    pub(crate) fn repeat_to(&mut self, length: usize) -> Result<(), Stopped> {
        let missing = if self.bytes.is_empty() { 0 } else { length.saturating_sub(self.bytes.len()) };
        self.meter.check_size(missing)?;
        // Doubling would leave as much again in freed blocks.
        self.bytes.reserve_exact(missing);
        while (1..length).contains(&self.bytes.len()) {
            let more = self.bytes.len().min(length - self.bytes.len());
            self.count(more)?;
            self.bytes.extend_from_within(..more);
        }
        Ok(())
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn count(&self, more: usize) -> Result<(), Stopped> {
        let buffered = self.meter.buffered.get() + more;
        if buffered > self.meter.bytes_max.get() {
            return Err(self.meter.stop(Stop::OutOfMemory));
        }
        let is_copied = self.bytes.len() + more > self.bytes.capacity();
        self.meter.claim(more + if is_copied { self.bytes.len() } else { 0 })?;
        self.meter.spend_bytes(more)?;
        self.meter.buffered.set(buffered);
        Ok(())
    }
}

impl Drop for Buffer<'_> {
    fn drop(&mut self) {
        self.meter.buffered.set(self.meter.buffered.get() - self.bytes.len());
    }
}
