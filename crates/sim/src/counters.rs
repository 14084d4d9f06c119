//! Counters that several clients add to at the same time. Every answer must be a different number, and at the end
//! nothing may be missing or counted twice.

use std::collections::BTreeSet;

use jumpgate_types::api::{Change, Decimal, Done, Error, Key, Operation, Outcome, Precondition, Response, Returns};
use jumpgate_types::base::Rng;

/// The number of counters.
pub(super) const COUNTERS: usize = 3;

/// What is known about one counter.
#[derive(Clone, Debug, Default)]
struct Counter {
    /// The numbers in the answers.
    told: BTreeSet<i64>,
    /// Additions with an unknown outcome.
    unknown: usize,
    /// How often it was evicted: each time it begins again.
    lives: u32,
}

/// All counters.
#[derive(Clone, Debug, Default)]
pub(super) struct Counters([Counter; COUNTERS]);

/// An addition under way: its counter, and the highest number known before it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Addition {
    counter: usize,
    floor: i64,
    life: u32,
}

impl Addition {
    pub(super) fn key(self) -> Key {
        key(self.counter)
    }
}

pub(super) fn key(counter: usize) -> Key {
    format!("count-{counter}").parse().expect("it is a key")
}

impl Counters {
    pub(super) fn begin(&self, rng: &mut Rng) -> (Addition, Operation) {
        let counter = rng.below(COUNTERS as u64) as usize;
        let Counter { told, lives, .. } = &self.0[counter];
        let (floor, life) = (told.last().copied().unwrap_or_default(), *lives);
        let change = if counter.is_multiple_of(2) { Change::Add(Decimal::whole(1)) } else { Change::AddWhole(1) };
        let precondition = Precondition::NONE;
        let operation = Operation::Change { key: key(counter), change, precondition, returns: Returns::Nothing };
        (Addition { counter, floor, life }, operation)
    }

    /// Takes the answer. Returns an error if it is impossible.
    pub(super) fn end(&mut self, addition: Addition, result: &Result<Response, Error>) -> Result<(), String> {
        let Addition { counter, floor, life } = addition;
        let known = &mut self.0[counter];
        if life != known.lives {
            known.unknown += 1;
            return Ok(());
        }
        match result {
            Ok(
                Response::Changed { done: Done::Added(number), .. }
                | Response::Replayed { done: Done::Added(number), .. },
            ) => {
                let number: i64 = number.to_string().parse().map_err(|_| format!("{number} is counted to"))?;
                if number <= floor || !known.told.insert(number) {
                    return Err(format!("{number} was answered twice, or after {floor} was known"));
                }
            }
            Ok(response) => return Err(format!("an addition was answered by {response:?}")),
            Err(error) => known.unknown += usize::from(error.outcome() == Outcome::Unknown),
        }
        Ok(())
    }

    /// A full node has evicted the counter. It starts again at 0.
    pub(super) fn evict(&mut self, counter: usize) {
        self.0[counter] = Counter { lives: self.0[counter].lives + 1, ..Counter::default() };
    }

    /// Checks the final value of a counter.
    pub(super) fn check(&self, counter: usize, bytes: Option<&[u8]>) -> Result<(), String> {
        let Counter { told, unknown, .. } = &self.0[counter];
        let text = bytes.map_or("0".into(), String::from_utf8_lossy);
        let found: usize = text.parse().map_err(|_| format!("it holds {text}"))?;
        if (told.len()..=told.len() + unknown).contains(&found) {
            return Ok(());
        }
        Err(format!("it holds {found}, after {} additions and {unknown} with an unknown outcome", told.len()))
    }
}
