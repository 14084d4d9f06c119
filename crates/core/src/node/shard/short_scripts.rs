//! Runs scripts under the shard's lock, like other commands. That saves the two changes of threads that a
//! [turn](super::runs) takes.
//!
//! ```text
//! run ─┬─ it is large, a script is known to be long, or this hold of the lock is half over ─▶ turn
//!      ├─ slow scripts have had their share of the time ────────────────────────────────────▶ turn
//!      └─ a draft ─┬─ all steps end ─────────────▶ ordered
//!                  └─ a step exceeds its budget ─▶ the draft is dropped ─▶ turn
//! ```
//!
//! Invariants:
//! - A script acts only through its draft. So no client can tell that a script was stopped, and begun again in a turn.
//! - The interpreter's work and that of the commands stay within [`HOLD_WORK_MAX`] together.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::renames::Renames;
use jumpgate_commands::script::{Digest, Host, Interpreter, ScriptCall, ScriptError};
use jumpgate_types::base::Instant;
use jumpgate_types::redis::{Reply, Run, Step};

use super::hold_work::{HOLD_WORK_MAX, WORK_TIME};

/// The memory for a script's values, and again for its result or one command.
pub(super) const SCRIPT_BYTES_MAX: usize = 256 << 10;
/// A script with a longer text or longer arguments takes a turn without a try.
const INPUT_BYTES_MAX: usize = 60 << 10;
/// So does a run with more commands. They share the cost of the turn, and might not fit into one hold of the lock.
const COMMANDS_MAX: usize = 32;
/// A script begins only while the hold has done less work. So no short script is stopped because of others.
const BEGINS_BELOW_WORK: usize = HOLD_WORK_MAX / 2;
/// The interpreter's budget for one script. The script's commands get the rest of the hold's work.
const INTERPRETER_WORK_MAX: usize = HOLD_WORK_MAX / 4;
/// A script with more work counts as long even if it ends. A turn adds little to its cost, and lets reads go on.
const SHORT_WORK_MAX: usize = HOLD_WORK_MAX / 8;
/// A long script takes turns for the first of these times. If it is still long then, the time doubles. A stopped script
/// costs the interpreter all of its compiled scripts, so that must be rare.
const LONG_FOR_MIN: Duration = Duration::from_secs(1);
const LONG_FOR_MAX: Duration = Duration::from_secs(64);
/// The most long scripts that a shard remembers. With more, it forgets all.
const LONG_SCRIPTS_MAX: usize = 1024;
/// Up to this time a script is like any other command. Beyond it, the cost of a turn hardly matters.
const QUICK_TIME_MAX: Duration = Duration::from_micros(100);
/// The time beyond that may be one part in so many of a shard's time. Otherwise a read would wait for one script of each
/// busy client.
const SLOW_TIME_DIVISOR: u32 = 5;
/// So much slow time may come at once. No script counts for more, because its thread may have waited for a core.
const SLOW_BURST: Duration = Duration::from_millis(4);
/// An interpreter without work frees its memory after this time.
const IDLE_FOR: Duration = Duration::from_secs(30);

/// An interpreter for scripts that run under a shard's lock.
pub trait ShortInterpreter: Debug + Send {
    /// Like [`Interpreter::run`], with a budget in the unit of [`HOLD_WORK_MAX`]. A script that exceeds any budget of
    /// the interpreter must end with [`ScriptError::Halted`] or [`ScriptError::OutOfMemory`].
    fn run(&mut self, call: &ScriptCall<'_>, host: &mut dyn Host, work_max: usize) -> ScriptEnd;

    /// Frees what it keeps between scripts.
    fn forget(&mut self);
}

/// How a script of a [`ShortInterpreter`] has ended, and what it has cost.
#[derive(Debug)]
pub struct ScriptEnd {
    /// See [`Interpreter::run`].
    pub result: Result<Reply, ScriptError>,
    /// The interpreter's own work, without that of the commands.
    pub work: usize,
    /// The whole time by the clock. Some of an interpreter's steps take far longer than they count.
    pub time: Duration,
}

/// A shard's interpreter, and what the shard knows about scripts.
#[derive(Debug, Default)]
pub(super) struct ShortScripts {
    /// Without one, every script takes a turn.
    pub(super) interpreter: Option<Box<dyn ShortInterpreter>>,
    pub(super) renames: Option<Arc<Renames>>,
    long: LongScripts,
    slow_time: SlowTime,
    /// When the interpreter last ran a script, unless it has freed its memory since.
    used_at: Option<Instant>,
}

impl ShortScripts {
    /// Whether to try `run` under the lock, in a hold that has done `hold_work`.
    pub(super) fn admits(&self, now: Instant, run: &Run, hold_work: usize) -> bool {
        let mut calls = run.steps.iter().flat_map(Step::calls);
        self.interpreter.is_some()
            && hold_work < BEGINS_BELOW_WORK
            && self.slow_time.is_left(now)
            && calls.clone().nth(COMMANDS_MAX).is_none()
            && calls.all(|call| {
                call.script.as_ref().is_none_or(|script| {
                    script.text.len().max(call.words.size()) <= INPUT_BYTES_MAX && !self.long.has(now, &script.digest)
                })
            })
    }

    /// The interpreter for the scripts of one run, and the names by which they call commands.
    pub(super) fn for_run<'a>(
        &'a mut self,
        now: Instant,
        hold_work: &'a Cell<usize>,
    ) -> (Option<RunScripts<'a>>, Option<&'a Renames>) {
        self.used_at = Some(now);
        let (long, slow_time) = (&mut self.long, &mut self.slow_time);
        let interpreter = self.interpreter.as_deref_mut();
        let scripts =
            interpreter.map(|interpreter| RunScripts { interpreter, long, slow_time, now, hold_work, run_work: 0 });
        (scripts, self.renames.as_deref())
    }

    pub(super) fn forget_if_idle(&mut self, now: Instant) {
        if self.used_at.is_some_and(|at| now >= at + IDLE_FOR)
            && let Some(interpreter) = &mut self.interpreter
        {
            interpreter.forget();
            self.used_at = None;
        }
    }
}

/// Runs the scripts of one run, and charges them to the hold of the lock.
pub(super) struct RunScripts<'a> {
    interpreter: &'a mut (dyn ShortInterpreter + 'static),
    long: &'a mut LongScripts,
    slow_time: &'a mut SlowTime,
    now: Instant,
    hold_work: &'a Cell<usize>,
    /// The work of the run's scripts so far.
    run_work: usize,
}

impl Interpreter for RunScripts<'_> {
    fn run(&mut self, call: &ScriptCall<'_>, host: &mut dyn Host) -> Result<Reply, ScriptError> {
        let before = self.hold_work.get();
        if before >= BEGINS_BELOW_WORK {
            // A pipeline or transaction that fills a hold by itself is cheaper in one turn.
            if self.run_work > BEGINS_BELOW_WORK / 2 {
                self.long.note(self.now, call.digest);
            }
            return Err(ScriptError::Halted);
        }
        // The interpreter's budget is set aside first, so that the script's commands can't spend it, too.
        self.hold_work.set(before + INTERPRETER_WORK_MAX);
        let ScriptEnd { result, work, time } = self.interpreter.run(call, host, INTERPRETER_WORK_MAX);
        let counted = self.hold_work.get() - INTERPRETER_WORK_MAX.saturating_sub(work);
        // Time keeps further scripts out of this hold. But it makes no single script long: its thread may have waited.
        let timed = time.div_duration_f32(WORK_TIME) as usize;
        self.hold_work.set(counted.max(before.saturating_add(timed).min(BEGINS_BELOW_WORK)));
        self.run_work += (counted - before).max(timed.min(SHORT_WORK_MAX));
        self.slow_time.spend(self.now, time);
        let is_stopped = matches!(result, Err(ScriptError::Halted | ScriptError::OutOfMemory));
        if is_stopped || counted - before > SHORT_WORK_MAX {
            self.long.note(self.now, call.digest);
        }
        result
    }
}

/// The share of a shard's time that slow scripts may have under its lock.
#[derive(Debug, Default)]
struct SlowTime {
    /// When the share has made up for all slow scripts so far.
    repaid_at: Instant,
}

impl SlowTime {
    fn is_left(&self, now: Instant) -> bool {
        self.repaid_at.since(now) < SLOW_BURST * SLOW_TIME_DIVISOR
    }

    /// Counts a script that has taken `time`.
    fn spend(&mut self, now: Instant, time: Duration) {
        if time > QUICK_TIME_MAX {
            let slow = time.saturating_sub(QUICK_TIME_MAX).min(SLOW_BURST);
            self.repaid_at = self.repaid_at.max(now) + slow * SLOW_TIME_DIVISOR;
        }
    }
}

/// The scripts that take turns without a try: until when, and for how long.
#[derive(Debug, Default)]
struct LongScripts(BTreeMap<Digest, (Instant, Duration)>);

impl LongScripts {
    fn has(&self, now: Instant, digest: &Digest) -> bool {
        self.0.get(digest).is_some_and(|(until, _)| now < *until)
    }

    fn note(&mut self, now: Instant, digest: &Digest) {
        let time = match self.0.get(digest) {
            Some((until, _)) if now < *until => return,
            Some((until, time)) if now < *until + *time => (*time * 2).min(LONG_FOR_MAX),
            _ => LONG_FOR_MIN,
        };
        if self.0.len() >= LONG_SCRIPTS_MAX {
            self.0.clear();
        }
        self.0.insert(*digest, (now + time, time));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_stays_long_is_tried_ever_more_rarely() {
        let (mut long, digest) = (LongScripts::default(), Digest::default());
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut tries = Vec::new();
        for second in (0..200).chain(1000..1002) {
            if !long.has(at(second), &digest) {
                tries.push(second);
                long.note(at(second), &digest);
            }
        }
        assert_eq!(tries, [0, 1, 3, 7, 15, 31, 63, 127, 191, 1000, 1001]);
    }

    /// The percentage of a second that scripts of this `time` spend under the lock, if there is always one more.
    fn percent_under_the_lock(time: Duration) -> u128 {
        let (mut slow_time, mut now, mut held) = (SlowTime::default(), Instant::ZERO, Duration::ZERO);
        while now < Instant::ZERO + Duration::from_secs(1) {
            if slow_time.is_left(now) {
                slow_time.spend(now, time);
                held += time;
            }
            now = now + time;
        }
        held.as_millis() / 10
    }

    #[test]
    fn slow_scripts_leave_most_of_the_time_to_others() {
        assert_eq!(
            [50, 100, 1000, 4000].map(|micros| percent_under_the_lock(Duration::from_micros(micros))),
            [100, 100, 22, 21]
        );
    }

    #[test]
    fn only_so_many_long_scripts_are_remembered() {
        let mut long = LongScripts::default();
        for number in 0..3 * LONG_SCRIPTS_MAX as u32 {
            let mut digest = Digest::default();
            digest[..4].copy_from_slice(&number.to_le_bytes());
            long.note(Instant::ZERO, &digest);
            assert!(long.has(Instant::ZERO, &digest) && long.0.len() <= LONG_SCRIPTS_MAX);
        }
    }
}
