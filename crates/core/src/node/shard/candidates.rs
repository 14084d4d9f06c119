//! Finds the least recently used value of a shard.
//!
//! Each partition that the node leads has one *candidate*: the oldest value of a sample. The candidates stand in queues
//! by their last use. So a partition loses values only when it has the shard's oldest candidate, however large or busy
//! it is. A partition is sampled again when its candidate was evicted, or turns out to have been used.
//!
//! Nothing is kept, and nothing costs time, until memory is short for the first time.
//!
//! Invariant: exactly the partitions in [`State::Queued`] are in a queue, those in [`State::Unsampled`] in `unsampled`,
//! and those in [`State::Busy`] are counted in `busy`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Rng, SlotSet};

use super::context::Context;
use super::replicas::Replicas;
use crate::store::Stored;

/// The size of the sample whose oldest value is a partition's candidate. With more, the hit rate hardly rises.
pub(super) const SAMPLE: usize = 16;

/// A value that may be evicted.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    /// The index of its partition.
    pub(super) index: usize,
    pub(super) key: Key,
    /// The Unix time of the value's last use, in microseconds. It is capped at the time of the sample, because the
    /// clock that recorded the use may have been ahead.
    used_micros: u64,
    /// The time of the last use as the record has it. If the record has another time later, the value was used again.
    recorded_micros: u64,
    /// The nodes with a copy.
    holders: SlotSet,
}

/// The result of a search for the least recently used value.
#[derive(Debug)]
pub(super) enum Oldest {
    /// The oldest candidate, and how long it has been unused.
    Found(Candidate, Duration),
    /// No value can be evicted now.
    None,
    /// The search has used up its steps. The next search continues where this one stopped.
    Unknown,
}

/// What is known of one partition.
#[derive(Clone, Debug)]
enum State {
    /// Another node leads the partition.
    Elsewhere,
    /// The partition has to be sampled.
    Unsampled,
    /// The partition has nothing that may be evicted: at most files, and keys of databases that don't evict.
    Empty,
    /// The partition has values, but can't evict any now.
    Busy,
    /// The partition has a candidate.
    Queued(Candidate),
}

/// The candidates of a shard.
#[derive(Debug)]
pub(super) struct Candidates {
    rng: Rng,
    /// By the partition's index. Empty before the first search.
    states: Vec<State>,
    /// The candidates' last uses and indices. There is one queue for each set of nodes with a copy, because an eviction
    /// makes room only on those nodes.
    queues: BTreeMap<SlotSet, BTreeSet<(u64, usize)>>,
    unsampled: BTreeSet<usize>,
    busy: usize,
}

impl Candidates {
    pub(super) const fn new(seed: u64) -> Self {
        Self { rng: Rng::new(seed), states: Vec::new(), queues: BTreeMap::new(), unsampled: BTreeSet::new(), busy: 0 }
    }

    /// The replica at `index` was called, so it may have a value to evict now.
    pub(super) fn note_change(&mut self, index: usize) {
        if matches!(self.states.get(index), Some(State::Empty | State::Busy)) {
            self.set(index, State::Unsampled);
        }
    }

    /// The partition at `index` has a new record, so it may have another primary or other copies.
    pub(super) fn note_record(&mut self, index: usize) {
        if index < self.states.len() {
            self.set(index, State::Unsampled);
        }
    }

    /// Forgets all partitions.
    pub(super) fn clear(&mut self) {
        *self = Self::new(self.rng.bits());
    }

    /// Whether some partition has values that it can't evict now, for example because their writes aren't committed.
    pub(super) const fn is_any_busy(&self) -> bool {
        self.busy > 0
    }

    /// The oldest candidate with a copy on one of the nodes in `short`.
    fn first(&self, short: SlotSet) -> Option<&Candidate> {
        let queues = self.queues.iter().filter(|(holders, _)| !holders.intersection(short).is_empty());
        let (_, index) = match is_enforced(Rule::OldestPartitionEvicts) {
            true => queues.filter_map(|(_, queue)| queue.first()).min()?,
            false => queues.filter_map(|(_, queue)| queue.last()).max()?,
        };
        match &self.states[*index] {
            State::Queued(candidate) => Some(candidate),
            other => unreachable!("the partition at {index} is in a queue, but {other:?}"),
        }
    }

    fn set(&mut self, index: usize, state: State) {
        match std::mem::replace(&mut self.states[index], state) {
            State::Elsewhere | State::Empty => {}
            State::Unsampled => _ = self.unsampled.remove(&index),
            State::Busy => self.busy -= 1,
            State::Queued(Candidate { holders, used_micros, .. }) => {
                let queue = self.queues.entry(holders).or_default();
                queue.remove(&(used_micros, index));
                if queue.is_empty() {
                    self.queues.remove(&holders);
                }
            }
        }
        match &self.states[index] {
            State::Elsewhere | State::Empty => {}
            State::Unsampled => _ = self.unsampled.insert(index),
            State::Busy => self.busy += 1,
            State::Queued(candidate) => {
                self.queues.entry(candidate.holders).or_default().insert((candidate.used_micros, index));
            }
        }
    }

    /// The least recently used value that this shard leads and that has a copy on one of the nodes in `short`. Each sample
    /// takes one of the `steps`.
    pub(super) fn find_oldest(
        &mut self,
        unix_micros: u64,
        short: SlotSet,
        steps: &mut usize,
        context: &Context,
        replicas: &Replicas,
    ) -> Oldest {
        if self.states.len() != replicas.len() {
            self.clear();
            self.states = vec![State::Elsewhere; replicas.len()];
            replicas.led().iter().for_each(|index| self.note_record(*index));
        }
        while *steps > 0 {
            let index = match (self.unsampled.first(), self.first(short)) {
                (Some(index), _) => *index,
                (None, None) => return Oldest::None,
                (None, Some(candidate)) if is_still_candidate(candidate, unix_micros, replicas) => {
                    let idle = Duration::from_micros(unix_micros.saturating_sub(candidate.used_micros));
                    return Oldest::Found(candidate.clone(), idle);
                }
                (None, Some(outdated)) => outdated.index,
            };
            *steps -= 1;
            let state = self.sample(index, unix_micros, context, replicas);
            self.set(index, state);
        }
        Oldest::Unknown
    }

    /// The state of the partition at `index`, by a new sample.
    fn sample(&mut self, index: usize, unix_micros: u64, context: &Context, replicas: &Replicas) -> State {
        let Some(record) =
            context.view.record(replicas.partition_at(index)).filter(|_| replicas.led().contains(&index))
        else {
            return State::Elsewhere;
        };
        let replica = &replicas[index];
        let sample = replica.evictable(self.rng.bits(), SAMPLE);
        let oldest = sample.min_by_key(|stored| recorded_micros(stored, unix_micros));
        match oldest.or_else(|| replica.first_evictable()) {
            Some(stored) if replica.can_evict() => {
                let key = stored.key();
                let recorded_micros = recorded_micros(stored, unix_micros);
                let used_micros = recorded_micros.min(unix_micros);
                State::Queued(Candidate { index, key, used_micros, recorded_micros, holders: record.members() })
            }
            None if !replica.has_pending_values() => State::Empty,
            _ => State::Busy,
        }
    }
}

/// Whether the value of `candidate` is still evictable, and wasn't used since its sample.
fn is_still_candidate(candidate: &Candidate, unix_micros: u64, replicas: &Replicas) -> bool {
    let stored = replicas[candidate.index].read_evictable(&candidate.key);
    stored.is_some_and(|stored| recorded_micros(stored, unix_micros) == candidate.recorded_micros)
}

/// The Unix time of the last use of `stored`. The time of a write is exact, and that of a read is coarse.
pub(super) fn recorded_micros(stored: &Stored, unix_micros: u64) -> u64 {
    stored.used().unix_micros_near(unix_micros).max(stored.version().0)
}
