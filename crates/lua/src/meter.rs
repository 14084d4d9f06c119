//! The limits of a run: its time, Lua's memory, and the memory of buffers outside of Lua.
//!
//! Once a run is stopped, it stays stopped. Even if the script catches the error, its next step fails again.

use std::cell::Cell;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The clock is read after this many steps. A step takes a few nanoseconds.
const STEPS_PER_LOOK: usize = 10_000;
/// Copying this many bytes counts as one step.
const BYTES_PER_STEP: usize = 16;
/// The clock is read after at most this many of Lua's instructions.
const INSTRUCTIONS_PER_LOOK: usize = 100;
/// One instruction may read all of the largest string or table. So the clock is read more often when that is large: before
/// the instructions could have read this much.
const BYTES_PER_LOOK: usize = 8 << 20;
const LARGE_BYTES: usize = BYTES_PER_LOOK / INSTRUCTIONS_PER_LOOK;
/// A run may make this much garbage before it is collected, however little it keeps.
const GARBAGE_BYTES_MIN: usize = 2 << 20;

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
    OutOfMemory,
    Halted,
}

/// The run must end. [`Meter::reason`] says why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stopped;

/// Counts a run's time and memory.
#[derive(Debug)]
pub(crate) struct Meter {
    reason: Cell<Option<Stop>>,
    started: Cell<Instant>,
    time_max: Cell<Duration>,
    steps_left: Cell<usize>,
    instructions_per_look: Cell<usize>,
    bytes_max: Cell<usize>,
    /// All of Lua's memory, with the libraries, the compiled scripts and the garbage.
    allocated: Cell<usize>,
    /// The part of `allocated` in blocks above [`LARGE_BYTES`]. A run can reach old blocks too, as constants or as
    /// equal strings.
    allocated_large: Cell<usize>,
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
    /// A meter without limits.
    pub(crate) fn new(source: Option<Arc<dyn MemorySource>>, time_source: Option<Arc<dyn TimeSource>>) -> Self {
        Self {
            reason: Cell::new(None),
            started: Cell::new(Instant::now()),
            time_max: Cell::new(Duration::MAX),
            steps_left: Cell::new(STEPS_PER_LOOK),
            instructions_per_look: Cell::new(INSTRUCTIONS_PER_LOOK),
            bytes_max: Cell::new(usize::MAX),
            allocated: Cell::new(0),
            allocated_large: Cell::new(0),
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
    pub(crate) fn start(&self, time_max: Duration, bytes_max: usize) {
        self.started.set(Instant::now());
        self.time_max.set(time_max);
        self.instructions_per_look.set(INSTRUCTIONS_PER_LOOK);
        self.note_block(self.allocated_large.get());
        self.bytes_max.set(bytes_max);
        self.allocated_max.set(self.allocated().saturating_add(bytes_max));
        self.allocated_before.set(self.allocated());
        self.granted.set(if self.source.is_some() { 0 } else { usize::MAX });
        self.note_collection();
    }

    /// Lifts the limits, so that the state can be cleaned.
    pub(crate) fn finish(&self) {
        self.time_max.set(Duration::MAX);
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

    pub(crate) fn look_at_clock(&self) -> Result<(), Stopped> {
        self.check()?;
        self.steps_left.set(STEPS_PER_LOOK);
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
            return self.look_at_clock();
        }
        self.steps_left.set(left - steps);
        Ok(())
    }

    /// Counts the work of copying or searching so many bytes.
    pub(crate) fn spend_bytes(&self, bytes: usize) -> Result<(), Stopped> {
        self.spend(1 + bytes / BYTES_PER_STEP)
    }

    /// Counts a call like an instruction. Functions such as `table.sort` make calls without any instruction.
    pub(crate) fn spend_call(&self) -> Result<(), Stopped> {
        self.spend(STEPS_PER_LOOK / self.instructions_per_look())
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
        if !self.has_room_for(new - old) {
            return Err(self.stop(Stop::OutOfMemory));
        }
        // A block that grows is copied, so both exist for a moment.
        self.claim(new)?;
        self.note_block(new);
        self.spend_bytes(new)
    }

    fn note_block(&self, bytes: usize) {
        if bytes > LARGE_BYTES {
            self.instructions_per_look.set((BYTES_PER_LOOK / bytes).clamp(1, self.instructions_per_look()));
        }
    }

    pub(crate) fn note_resize(&self, old: usize, new: usize) {
        let large = |bytes: usize| if bytes > LARGE_BYTES { bytes } else { 0 };
        self.allocated.set(self.allocated() - old + new);
        self.allocated_large.set(self.allocated_large.get() - large(old) + large(new));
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
