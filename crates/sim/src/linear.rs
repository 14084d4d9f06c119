//! Checks whether the history of one key is linearizable: some order of its operations explains every answer, and in
//! that order an operation that ended before another began comes first.
//!
//! This is the search of Wing and Gong ("Testing and Verifying Concurrent Objects", 1993) with Lowe's cache ("Testing
//! for linearizability", 2017). Everything that can follow depends only on the set of completed operations and the
//! current value. So no such pair is tried twice. An operation with an unknown outcome may take effect at any time
//! after it began, or never.

use std::collections::BTreeSet;

/// Pairs that are tried before the search gives up. A key with a hundred operations needs some hundreds.
const CONFIGURATIONS_MAX: usize = 200_000;

/// A value that a client tried to write. Each is written once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Value(pub(super) u32);

/// The effect of an operation on a register, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RegisterOperation {
    /// It found this value, or none.
    Found(Option<Value>),
    /// It found some value.
    FoundSome,
    /// It writes this value.
    Write(Value),
    /// It writes this value if there is none.
    Create(Value),
    /// It replaces a value.
    Replace {
        /// The value that must be there.
        expected: Value,
        /// The new value.
        value: Value,
    },
    /// It deletes the value that is there.
    Delete,
    /// It deletes this value.
    Remove(Value),
}

/// One operation. Moments are places in the order of all beginnings and ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Call {
    /// When it began.
    pub(super) began: u32,
    /// When it ended; `None` if its outcome is unknown.
    pub(super) ended: Option<u32>,
    /// Its effect, if it happened.
    pub(super) act: RegisterOperation,
}

/// The result of the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// An order exists.
    Linearizable,
    /// No order exists. At most this many operations could be ordered.
    Broken(usize),
    /// The search gave up.
    Undecided,
}

impl RegisterOperation {
    /// The value after the operation on a register with `state`; `None` if the answer would have been different.
    fn apply(self, state: Option<Value>) -> Option<Option<Value>> {
        match self {
            Self::Found(found) => (state == found).then_some(state),
            Self::FoundSome => state.is_some().then_some(state),
            Self::Write(value) => Some(Some(value)),
            Self::Create(value) => state.is_none().then_some(Some(value)),
            Self::Replace { expected, value } => (state == Some(expected)).then_some(Some(value)),
            Self::Delete => state.is_some().then_some(None),
            Self::Remove(value) => (state == Some(value)).then_some(None),
        }
    }
}

/// Checks the operations of one key, which had no value at first.
pub(super) fn check(calls: &[Call]) -> Verdict {
    let mut calls = calls.to_vec();
    calls.sort_unstable_by_key(|call| call.began);
    let required = calls.iter().filter(|call| call.ended.is_some()).count();
    let mut search = Search { calls: &calls, seen: BTreeSet::new(), stack: Vec::new(), furthest: 0 };
    search.push(Configuration { done: vec![0; calls.len().div_ceil(64)], state: None, required_done: 0 });
    while let Some(configuration) = search.stack.pop() {
        if configuration.required_done == required {
            return Verdict::Linearizable;
        }
        if search.seen.len() > CONFIGURATIONS_MAX {
            return Verdict::Undecided;
        }
        search.expand(&configuration);
    }
    Verdict::Broken(search.furthest)
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Configuration {
    /// The completed operations, one bit each.
    done: Vec<u64>,
    state: Option<Value>,
    required_done: usize,
}

struct Search<'a> {
    calls: &'a [Call],
    seen: BTreeSet<Configuration>,
    stack: Vec<Configuration>,
    furthest: usize,
}

impl Search<'_> {
    fn push(&mut self, configuration: Configuration) {
        self.furthest = self.furthest.max(configuration.required_done);
        if self.seen.insert(configuration.clone()) {
            self.stack.push(configuration);
        }
    }

    /// Tries all operations that may come next: those that began before any remaining one has ended.
    fn expand(&mut self, from: &Configuration) {
        let is_done = |call: usize| from.done[call / 64] & (1 << (call % 64)) != 0;
        let mut first_end = u32::MAX;
        let mut candidates = Vec::new();
        for (index, call) in self.calls.iter().enumerate().filter(|(index, _)| !is_done(*index)) {
            if call.began > first_end {
                break;
            }
            first_end = first_end.min(call.ended.unwrap_or(u32::MAX));
            candidates.push(index);
        }
        candidates.retain(|index| self.calls[*index].began < first_end);
        // The last candidate is tried first, so operations with an unknown outcome come last.
        candidates.sort_by_key(|index| (self.calls[*index].ended.is_some(), std::cmp::Reverse(*index)));
        for index in candidates {
            let call = self.calls[index];
            if let Some(state) = call.act.apply(from.state) {
                let mut next = Configuration { state, ..from.clone() };
                next.done[index / 64] |= 1 << (index % 64);
                next.required_done += usize::from(call.ended.is_some());
                self.push(next);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(began: u32, ended: u32, act: RegisterOperation) -> Call {
        Call { began, ended: Some(ended), act }
    }

    const A: Value = Value(1);
    const B: Value = Value(2);

    #[test]
    fn operations_that_overlap_may_come_in_either_order() {
        let overlapping = [
            call(0, 5, RegisterOperation::Write(A)),
            call(1, 4, RegisterOperation::Write(B)),
            call(6, 7, RegisterOperation::Found(Some(A))),
        ];
        assert_eq!(check(&overlapping), Verdict::Linearizable);
        let in_order = [
            call(0, 1, RegisterOperation::Write(A)),
            call(2, 3, RegisterOperation::Write(B)),
            call(4, 5, RegisterOperation::Found(Some(A))),
        ];
        assert_eq!(check(&in_order), Verdict::Broken(2), "the read missed the later write");
    }

    #[test]
    fn reads_of_two_clients_must_fit_one_order() {
        let base = [call(0, 1, RegisterOperation::Write(A)), call(2, 9, RegisterOperation::Write(B))];
        let with = |reads: [Call; 2]| check(&[base.as_slice(), reads.as_slice()].concat());
        assert_eq!(
            with([call(3, 4, RegisterOperation::Found(Some(A))), call(5, 6, RegisterOperation::Found(Some(B)))]),
            Verdict::Linearizable
        );
        assert_ne!(
            with([call(3, 4, RegisterOperation::Found(Some(B))), call(5, 6, RegisterOperation::Found(Some(A)))]),
            Verdict::Linearizable
        );
    }

    #[test]
    fn an_unknown_outcome_may_have_happened_late_or_never() {
        let unknown = Call { began: 2, ended: None, act: RegisterOperation::Write(B) };
        let base = [call(0, 1, RegisterOperation::Write(A)), unknown];
        let with = |reads: &[Call]| check(&[base.as_slice(), reads].concat());
        assert_eq!(with(&[call(5, 6, RegisterOperation::Found(Some(A)))]), Verdict::Linearizable);
        assert_eq!(
            with(&[call(5, 6, RegisterOperation::Found(Some(A))), call(7, 8, RegisterOperation::Found(Some(B)))]),
            Verdict::Linearizable
        );
        let back = [call(5, 6, RegisterOperation::Found(Some(B))), call(7, 8, RegisterOperation::Found(Some(A)))];
        assert_eq!(with(&back), Verdict::Broken(2));
    }

    #[test]
    fn conditions_are_checked_against_the_current_value() {
        let base = [
            call(0, 1, RegisterOperation::Create(A)),
            call(2, 3, RegisterOperation::Replace { expected: A, value: B }),
        ];
        let with = |act| check(&[base.as_slice(), &[call(4, 5, act)]].concat());
        for holds in [
            RegisterOperation::FoundSome,
            RegisterOperation::Delete,
            RegisterOperation::Remove(B),
            RegisterOperation::Found(Some(B)),
        ] {
            assert_eq!(with(holds), Verdict::Linearizable, "{holds:?}");
        }
        for fails in [
            RegisterOperation::Create(Value(3)),
            RegisterOperation::Remove(A),
            RegisterOperation::Found(None),
            RegisterOperation::Replace { expected: A, value: A },
        ] {
            assert_eq!(with(fails), Verdict::Broken(2), "{fails:?}");
        }
    }

    #[test]
    fn two_writers_that_replaced_the_same_value_are_found() {
        let replace = |began, value| call(began, 9, RegisterOperation::Replace { expected: A, value });
        assert_ne!(
            check(&[call(0, 1, RegisterOperation::Write(A)), replace(2, B), replace(3, Value(3))]),
            Verdict::Linearizable
        );
    }
}
