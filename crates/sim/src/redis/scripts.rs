//! A tiny script language that stands in for Lua. A program is given in a script's arguments: instructions, each ended
//! by the word `;`.
//!
//! | instruction | does |
//! |---|---|
//! | `sleep` MS | lets time pass |
//! | `fail` | raises an error |
//! | `spin` | runs out of time |
//! | `panic` | panics |
//! | `poison` | kills its process, if the nemesis allows it |
//! | any other | is a command, as with `redis.pcall` |
//!
//! The result is the list of the commands' replies. Under a shard's lock, `sleep`, `spin` and `poison` exceed the budget.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::script::{Halted, Host, Interpreter, ScriptCall, ScriptError};
use jumpgate_core::node::{ScriptEnd, ShortInterpreter};
use jumpgate_types::base::{Blob, Rng};
use jumpgate_types::redis::{Call, Digest, Failure, Reply, Script, Words};

const END: &[u8] = b";";

/// The command with these words, which are separated by spaces.
#[must_use]
pub fn command(line: &str) -> Call {
    line.split(' ').collect::<Words>().into()
}

/// The script with these instructions, which are separated by semicolons: `SET a 1; sleep 20; fail`.
#[must_use]
pub fn script(program: &str) -> Call {
    eval(program.split("; ").map(|line| line.split(' ').collect()), false)
}

/// `EVAL` or `EVAL_RO` of these instructions. It names no key.
pub(super) fn eval(instructions: impl IntoIterator<Item = Words>, is_read: bool) -> Call {
    let instructions: Vec<Words> = instructions.into_iter().collect();
    let head: [&[u8]; 3] = [if is_read { b"EVAL_RO" } else { b"EVAL" }, b"", b"0"];
    let words = head.into_iter().chain(instructions.iter().flat_map(|words| words.iter().chain([END]))).collect();
    // Programs count as the same script if their instructions begin with the same letters.
    let mut digest = Digest::default();
    for (byte, words) in digest.iter_mut().zip(&instructions) {
        *byte = words.iter().next().and_then(|name| name.first().copied()).unwrap_or(0);
    }
    Call { words, script: Some(Arc::new(Script { digest, text: Blob::default() })) }
}

/// The instructions among the arguments of a script.
pub(super) fn instructions<'a, 'b>(arguments: &'a [&'b [u8]]) -> impl Iterator<Item = &'a [&'b [u8]]> {
    arguments.split(|word| *word == END).filter(|words| !words.is_empty())
}

/// What only the world can do for a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interruption {
    Sleep(Duration),
    Poison,
}

/// Runs programs up to their next interruption.
pub(super) struct Programs<'a> {
    /// The interruptions to pass over, because the world has handled them.
    pub(super) handled: usize,
    pub(super) interruption: Option<Interruption>,
    /// Tells the source to grant no more work.
    pub(super) is_out_of_time: &'a Cell<bool>,
}

impl Programs<'_> {
    fn interrupt(&mut self, interruption: Interruption) -> Result<(), ScriptError> {
        self.handled = self.handled.checked_sub(1).ok_or_else(|| {
            self.interruption = Some(interruption);
            ScriptError::Halted
        })?;
        Ok(())
    }
}

impl Interpreter for Programs<'_> {
    fn run(&mut self, call: &ScriptCall<'_>, host: &mut dyn Host) -> Result<Reply, ScriptError> {
        let mut replies = Vec::new();
        let mut send = |words: &[&[u8]]| host.call(words.iter().collect()).map_err(|Halted| ScriptError::Halted);
        for words in instructions(call.arguments) {
            match *words {
                [b"sleep", ms] => {
                    let ms = String::from_utf8_lossy(ms).parse().expect("a number of milliseconds");
                    self.interrupt(Interruption::Sleep(Duration::from_millis(ms)))?;
                }
                [b"poison"] => self.interrupt(Interruption::Poison)?,
                [b"fail"] => return Err(ScriptError::Failed(Failure::generic("the script has failed"))),
                [b"panic"] => panic!("a script's interpreter panics, as the test wants"),
                [b"spin"] => {
                    self.is_out_of_time.set(true);
                    send(&[b"PING"])?;
                }
                _ => replies.push(send(words)?),
            }
        }
        Ok(Reply::List(replies))
    }
}

/// Runs programs under a shard's lock.
#[derive(Debug)]
pub(crate) struct ShortPrograms {
    pub(crate) budget: ScriptBudget,
    pub(crate) rng: Rng,
}

/// The budget of scripts under a shard's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptBudget {
    /// Shards have no interpreter, as in releases up to 0.6.0.
    None,
    /// Every script that neither sleeps nor spins fits.
    Enough,
    /// Some scripts are stopped at any of their commands, or at their end. Others take much of the hold's work or time.
    Random,
}

/// Halts a script at one of its commands.
struct Limited<'a> {
    host: &'a mut dyn Host,
    commands_left: u64,
    is_spinning: &'a Cell<bool>,
}

impl Host for Limited<'_> {
    fn call(&mut self, words: Words) -> Result<Reply, Halted> {
        if self.commands_left == 0 || self.is_spinning.get() {
            return Err(Halted);
        }
        self.commands_left -= 1;
        self.host.call(words)
    }
}

impl ShortInterpreter for ShortPrograms {
    fn run(&mut self, call: &ScriptCall<'_>, host: &mut dyn Host, work_max: usize) -> ScriptEnd {
        let (mut commands_left, mut work, mut time) = (u64::MAX, 1, Duration::ZERO);
        if self.budget == ScriptBudget::Random {
            match self.rng.below(16) {
                0 | 1 => (commands_left, work) = (self.rng.below(4), work_max),
                2 => work = self.rng.below(work_max as u64) as usize,
                3 => time = self.rng.duration(Duration::from_millis(2)),
                _ => {}
            }
        }
        let is_out_of_time = &Cell::new(false);
        let mut host = Limited { host, commands_left, is_spinning: is_out_of_time };
        let result = Programs { handled: 0, interruption: None, is_out_of_time }.run(call, &mut host);
        let result = if host.commands_left == 0 { Err(ScriptError::Halted) } else { result };
        ScriptEnd { result, work, time }
    }

    fn forget(&mut self) {}
}
