//! Simulates the threads that execute turns (scripts and long commands). Time passes between a run's reads of keys, so
//! anything may happen to its primary meanwhile.
//!
//! The simulator has one thread, and can't suspend a run. So each event executes the run from its start, with the
//! results of the reads so far, until the run makes a new read.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::run::{self, Outcome};
use jumpgate_commands::source::{DraftSource, Found, Halt, Query};
use jumpgate_core::node::{Node, Turn};
use jumpgate_types::api::Key;
use jumpgate_types::base::{Instant, Rng, Slot};
use jumpgate_types::redis::{Failure, Step};

use super::scripts::{Interruption, Programs};
use crate::world::{Event, World};

/// After so many events a turn gets all further answers at once. Otherwise a large one would take quadratic time.
const EVENTS_MAX: usize = 12;

/// The turns under way in all processes.
#[derive(Debug)]
pub(crate) struct Turns {
    running: BTreeMap<u64, Running>,
    begun: u64,
    pub(crate) poison: Poison,
    rng: Rng,
}

/// The script that kills its primary.
#[derive(Debug, Default)]
pub(crate) enum Poison {
    /// The cluster may not survive a death now, so the script is harmless.
    #[default]
    Harmless,
    /// The next client is to send one.
    Wanted,
    /// A client has sent one.
    Sent,
    /// This step has killed the process in this slot.
    Killed(Slot, Step),
}

#[derive(Debug)]
struct Running {
    slot: Slot,
    life: u64,
    turn: Box<Turn>,
    answers: Vec<Result<Found, Halt>>,
    interruptions: usize,
    events: usize,
    /// How many steps it begins after the first one.
    further_steps: u64,
    /// What it will hand in.
    result: Option<Result<Outcome, Halt>>,
}

/// Repeats the recorded answers, and gets new ones from the node.
struct Replay<'a> {
    node: &'a mut Node,
    now: Instant,
    turn: &'a Turn,
    answers: &'a mut Vec<Result<Found, Halt>>,
    asked: usize,
    answers_max: usize,
    further_steps: u64,
    is_out_of_time: &'a Cell<bool>,
}

impl DraftSource for Replay<'_> {
    fn check(&mut self, key: &Key) -> Result<(), Failure> {
        self.turn.check(key)
    }

    fn ask(&mut self, query: Query) -> Result<Found, Halt> {
        if self.asked == self.answers.len() && self.asked < self.answers_max {
            self.answers.push(self.node.handle_turn_query(self.now, self.turn.id, query));
        }
        self.asked += 1;
        self.answers.get(self.asked - 1).cloned().unwrap_or(Err(Halt::TooLong))
    }

    fn spend(&mut self, _work: usize, _bytes: usize) -> Result<(), Halt> {
        if self.is_out_of_time.get() { Err(Halt::TooLong) } else { Ok(()) }
    }

    fn should_yield(&mut self) -> bool {
        self.further_steps.checked_sub(1).map(|left| self.further_steps = left).is_none()
    }
}

impl Turns {
    pub(crate) fn new(rng: Rng) -> Self {
        Self { running: BTreeMap::new(), begun: 0, poison: Poison::Harmless, rng }
    }

    /// How long a thread takes until its next question. Now and then it isn't scheduled for a while.
    fn pause(&mut self) -> Duration {
        let most = if self.rng.below(24) == 0 { 20_000 } else { 200 };
        self.rng.duration(Duration::from_micros(most))
    }
}

impl Running {
    /// Executes the run until it has a second new question, is interrupted or ends.
    fn advance(&mut self, node: &mut Node, now: Instant) -> Option<Interruption> {
        self.events += 1;
        let answers_max = if self.events < EVENTS_MAX { self.answers.len() + 1 } else { usize::MAX };
        let (turn, answers, further_steps) = (&*self.turn, &mut self.answers, self.further_steps);
        let is_out_of_time = &Cell::new(false);
        let mut source = Replay { node, now, turn, answers, asked: 0, answers_max, further_steps, is_out_of_time };
        let mut programs = Programs { handled: self.interruptions, interruption: None, is_out_of_time };
        let result = run::execute(&turn.run, turn.environment, &mut source, Some(&mut programs));
        self.result = (source.asked <= answers_max && programs.interruption.is_none()).then_some(result);
        self.interruptions += usize::from(programs.interruption.is_some());
        programs.interruption
    }
}

impl World {
    pub(crate) fn begin_turn(&mut self, slot: Slot, turn: Box<Turn>) {
        self.count("turn");
        self.note(|| format!("{slot} begins {:?}", turn.id));
        let (turns, life) = (&mut self.turns, self.nodes[slot.index()].lives);
        let further_steps = if turns.rng.below(4) == 0 { turns.rng.below(3) } else { u64::MAX };
        let answers = Vec::new();
        turns.begun += 1;
        let (number, at) = (turns.begun, self.now + turns.pause());
        let running = Running { slot, life, turn, answers, interruptions: 0, events: 0, further_steps, result: None };
        turns.running.insert(number, running);
        self.push(at, Event::Turn { number });
    }

    pub(crate) fn continue_turn(&mut self, number: u64) {
        let Some(mut running) = self.turns.running.remove(&number) else { return };
        let (slot, id) = (running.slot, running.turn.id);
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        let Some(node) = process.node.as_mut().filter(|_| process.lives == running.life) else { return };
        if process.paused_until > self.now {
            let at = process.paused_until;
            self.turns.running.insert(number, running);
            return self.push(at, Event::Turn { number });
        }
        if let Some(result) = running.result.take() {
            node.handle_turn_end(local, id, result);
            self.note(|| format!("{slot} ends {id:?}"));
            return self.settle(slot);
        }
        let interruption = running.advance(node, local);
        let pause = if let Some(Interruption::Sleep(time)) = interruption { time } else { self.turns.pause() };
        let run = Arc::clone(&running.turn.run);
        self.turns.running.insert(number, running);
        self.push(self.now + pause, Event::Turn { number });
        self.settle(slot);
        if interruption == Some(Interruption::Poison) {
            self.take_poison(slot, &run.steps[0]);
        }
    }

    fn take_poison(&mut self, slot: Slot, step: &Step) {
        match &self.turns.poison {
            Poison::Sent if self.has_quorum_without(&[slot]) => {
                self.turns.poison = Poison::Killed(slot, step.clone());
                self.kill(slot);
            }
            Poison::Killed(first, killer) if killer == step => {
                self.complain(format!("Redis: a script has killed {first}, and now it runs on {slot}"));
            }
            _ => {}
        }
    }
}
