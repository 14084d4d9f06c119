//! What clients were told about each transfer, and how that compares with the store.
//!
//! Each transfer increments a key of its own, its receipt, together with its two accounts. So the store says how often it
//! was executed.

use super::ACCOUNTS;
use super::redis::{Failure, Reply};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    pub from: usize,
    pub to: usize,
    pub amount: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Acknowledged,
    /// By a definite error, or because a watched key has changed.
    Refused,
    /// Also while the client waits.
    Unknown,
}

impl Outcome {
    pub(super) const fn of(answer: &Result<Reply, Failure>) -> Self {
        match answer {
            Ok(Reply::Nil) => Self::Refused,
            Ok(_) => Self::Acknowledged,
            Err(failure) if failure.is_definite() => Self::Refused,
            Err(_) => Self::Unknown,
        }
    }
}

/// The transfers of one tag, by their numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct Journal(pub(super) Vec<(Transfer, Outcome)>);

impl Journal {
    /// The numbers of the transfers whose outcome is known, and of the others.
    pub(super) fn numbers(&self) -> (Vec<usize>, Vec<usize>) {
        (0..self.0.len()).partition(|number| self.0[*number].1 != Outcome::Unknown)
    }

    /// What is wrong with the store's receipts, one for each transfer, and with its balances.
    pub(super) fn breaches(&self, receipts: &[i64], balances: &[i64]) -> Vec<String> {
        let (mut breaches, mut expected) = (Vec::new(), [0; ACCOUNTS]);
        for (number, ((transfer, outcome), times)) in self.0.iter().zip(receipts).enumerate() {
            if !matches!(
                (outcome, times),
                (Outcome::Acknowledged, 1) | (Outcome::Refused, 0) | (Outcome::Unknown, 0 | 1)
            ) {
                breaches.push(format!("transfer {number} is {outcome:?}, and was executed {times} times"));
            }
            expected[transfer.from] -= times * transfer.amount;
            expected[transfer.to] += times * transfer.amount;
        }
        if balances != expected {
            breaches.push(format!("the balances are {balances:?}, but the receipts add up to {expected:?}"));
        }
        breaches
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledged_transfers_count_once_refused_ones_never_and_balances_follow() {
        let outcomes = [(1, Outcome::Acknowledged), (10, Outcome::Refused), (100, Outcome::Unknown)];
        let journal = Journal(outcomes.map(|(amount, outcome)| (Transfer { from: 0, to: 1, amount }, outcome)).into());
        let is_sound =
            |receipts: [i64; 3], moved: i64| journal.breaches(&receipts, &[-moved, moved, 0, 0, 0]).is_empty();
        assert!(is_sound([1, 0, 0], 1) && is_sound([1, 0, 1], 101));
        assert!(!is_sound([0, 0, 0], 0), "one is lost");
        assert!(!is_sound([2, 0, 0], 2) && !is_sound([1, 0, 2], 201), "one counts twice");
        assert!(!is_sound([1, 1, 0], 11), "a refused one counts");
        assert!(!is_sound([1, 0, 1], 1), "a receipt came without its transfer");
    }
}
