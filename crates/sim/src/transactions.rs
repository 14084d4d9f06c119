//! Atomic batches on the keys of one tag: transfers between accounts, and writes that depend on a lock.
//!
//! | promise | check |
//! |---|---|
//! | a batch is done as a whole | the accounts of a serving primary always sum to 0, and in the end they agree with the key `journal` |
//! | a batch is done once | the key `journal`, a log of the transfers, has each acknowledged entry once, and no refused one |
//! | a batch's conditions hold when it takes effect | once the lock has a new owner, no write of an earlier owner appears |

use std::collections::BTreeMap;
use std::sync::LazyLock;

use jumpgate_core::store::Table;
use jumpgate_types::api::{
    BatchPart, Change, Consistency, Error, Key, Match, Operation, Outcome, Precondition, PutMode, Response, Returns,
};
use jumpgate_types::base::{Blob, Rng, Version};

/// The number of accounts.
const ACCOUNTS: usize = 3;
/// A time to live that outlasts every run.
const HOUR_MS: u64 = 3_600_000;

/// What clients know about these keys.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    /// The entries that clients have tried to add to the journal, by number.
    entries: Vec<(Transfer, EntryOutcome)>,
    /// The newest version of the lock that was acknowledged. It stands for its owner.
    owner: Version,
    reads: Vec<GuardedRead>,
    /// Something has happened after which the cluster's level doesn't promise whole batches.
    pub(super) may_be_torn: bool,
}

/// Moves an amount between two accounts. With the amount 0 it is only an entry in the journal.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Transfer {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) amount: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EntryOutcome {
    Unknown,
    Acknowledged,
    Refused,
}

/// A read of the key that only the lock's owner writes.
#[derive(Clone, Copy, Debug)]
struct GuardedRead {
    /// The owner of the lock when the read began.
    owner: Version,
    /// The owner that had written the value, and the value's version. Zero without a value.
    writer: Version,
    version: Version,
}

/// An operation under way.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// It adds the entry with this number to the journal.
    Entry(usize),
    TakeLock,
    /// It reads the guarded key, and this was the lock's owner when it began.
    Read(Version),
    /// Its answer says nothing that is checked.
    Other,
}

fn key(name: &str) -> Key {
    format!("{{bank}}{name}").parse().expect("it is a key")
}

fn account(number: usize) -> Key {
    // They are looked up after every step.
    static KEYS: LazyLock<[Key; ACCOUNTS]> =
        LazyLock::new(|| std::array::from_fn(|nth| key(&format!("account-{nth}"))));
    KEYS[number].clone()
}

/// The key that lists the transfers.
pub(super) fn journal() -> Key {
    key("journal")
}

/// All keys of these operations.
pub(super) fn keys() -> impl Iterator<Item = Key> {
    (0..ACCOUNTS).map(account).chain([journal(), key("lock"), key("guarded")])
}

fn put(text: String) -> Change {
    Change::Put { value: Blob::from(text.into_bytes()), content_type: None, ttl_ms: None, mode: PutMode::Upsert }
}

fn part(key: Key, change: Change) -> BatchPart {
    BatchPart { key, change: Some(change), precondition: Precondition::NONE }
}

fn change(key: Key, change: Change) -> Operation {
    Operation::Change { key, change, precondition: Precondition::NONE, returns: Returns::Nothing }
}

fn number<T: std::str::FromStr + Default>(bytes: &[u8]) -> T {
    String::from_utf8_lossy(bytes).parse().unwrap_or_default()
}

fn balances(table: &Table) -> [i64; ACCOUNTS] {
    std::array::from_fn(|nth| table.read(&account(nth)).map_or(0, |stored| number(stored.value())))
}

/// Checks the table of a serving primary.
pub(super) fn check_sum(table: &Table) -> Result<(), String> {
    let balances = balances(table);
    if balances.iter().sum::<i64>() == 0 { Ok(()) } else { Err(format!("half a transfer is committed: {balances:?}")) }
}

impl Transactions {
    /// Any of the operations.
    pub(super) fn draw(&mut self, rng: &mut Rng) -> (Step, Operation) {
        match rng.below(10) {
            0..=3 => {
                let from = rng.below(ACCOUNTS as u64) as usize;
                let to = (from + 1 + rng.below(ACCOUNTS as u64 - 1) as usize) % ACCOUNTS;
                self.transfer(Transfer { from, to, amount: 1 + rng.below(99) as i64 })
            }
            4 => Self::take_lock(),
            5 | 6 => self.write_guarded(),
            7 => self.read_guarded(),
            8 => {
                let (step, entry) = self.next_entry(Transfer::default());
                (step, change(journal(), entry))
            }
            _ => (Step::Other, change(journal(), Change::Ttl((rng.below(2) == 0).then_some(HOUR_MS)))),
        }
    }

    /// Changes both accounts and the journal in one batch.
    pub(super) fn transfer(&mut self, transfer: Transfer) -> (Step, Operation) {
        let Transfer { from, to, amount } = transfer;
        let (step, entry) = self.next_entry(transfer);
        let debit = part(account(from), Change::AddWhole(-amount));
        (step, Operation::Batch(vec![debit, part(journal(), entry), part(account(to), Change::AddWhole(amount))]))
    }

    /// Takes the lock from its owner, as if that one's time were over.
    pub(super) fn take_lock() -> (Step, Operation) {
        (Step::TakeLock, change(key("lock"), put("taken".to_owned())))
    }

    /// Writes the guarded key if the last known owner still has the lock.
    pub(super) fn write_guarded(&self) -> (Step, Operation) {
        let precondition = Precondition { if_match: Some(Match::Versions(vec![self.owner])), if_none_match: None };
        let lock = BatchPart { key: key("lock"), change: None, precondition };
        (Step::Other, Operation::Batch(vec![lock, part(key("guarded"), put(self.owner.0.to_string()))]))
    }

    /// Reads the guarded key, like a new owner of the lock.
    pub(super) fn read_guarded(&self) -> (Step, Operation) {
        (Step::Read(self.owner), Operation::Get { key: key("guarded"), consistency: Consistency::Linearizable })
    }

    fn next_entry(&mut self, transfer: Transfer) -> (Step, Change) {
        let number = self.entries.len();
        self.entries.push((transfer, EntryOutcome::Unknown));
        (Step::Entry(number), Change::Append(Blob::from(format!("{number} ").into_bytes())))
    }

    /// Takes the answer.
    pub(super) fn end(&mut self, step: Step, result: &Result<Response, Error>) {
        match (step, result) {
            (Step::Entry(number), Ok(_)) => self.entries[number].1 = EntryOutcome::Acknowledged,
            (Step::Entry(number), Err(error)) if error.outcome() == Outcome::Definite => {
                self.entries[number].1 = EntryOutcome::Refused;
            }
            (Step::TakeLock, Ok(Response::Changed { version, .. } | Response::Replayed { version, .. })) => {
                self.owner = self.owner.max(*version);
            }
            (Step::Read(owner), Ok(Response::Value(value))) if !value.degraded => {
                self.reads.push(GuardedRead { owner, writer: Version(number(&value.bytes)), version: value.version });
            }
            (Step::Read(owner), Ok(Response::NotFound)) => {
                self.reads.push(GuardedRead { owner, writer: Version::ZERO, version: Version::ZERO });
            }
            _ => {}
        }
    }

    /// Checks all answers against the final table of the journal's partition.
    pub(super) fn check(&self, table: &Table) -> Result<(), String> {
        let journal = table.read(&journal()).map_or(&[][..], |stored| stored.value());
        let mut counts: BTreeMap<usize, usize> = BTreeMap::new();
        let entries = journal.split(|byte| *byte == b' ').filter(|entry| !entry.is_empty());
        entries.for_each(|entry| *counts.entry(number(entry)).or_default() += 1);
        let mut expected = [0; ACCOUNTS];
        for (nth, (transfer, outcome)) in self.entries.iter().enumerate() {
            match (outcome, counts.get(&nth).copied().unwrap_or(0)) {
                (EntryOutcome::Unknown | EntryOutcome::Refused, 0) => {}
                (EntryOutcome::Unknown | EntryOutcome::Acknowledged, 1) => {
                    expected[transfer.from] -= transfer.amount;
                    expected[transfer.to] += transfer.amount;
                }
                (_, count) => return Err(format!("the journal has entry {nth} {count} times, and it is {outcome:?}")),
            }
        }
        if balances(table) != expected {
            return Err(format!("the journal gives {expected:?}, and the accounts hold {:?}", balances(table)));
        }
        self.check_lock()
    }

    /// Two reads that began after an owner had lost the lock show the same last write of the owners up to then.
    fn check_lock(&self) -> Result<(), String> {
        for (nth, one) in self.reads.iter().enumerate() {
            let differs = |other: &&GuardedRead| {
                one.writer.max(other.writer) < one.owner.min(other.owner) && one.version != other.version
            };
            if let Some(other) = self.reads[..nth].iter().find(differs) {
                return Err(format!("a write has landed after its lock had another owner: {other:?}, then {one:?}"));
            }
        }
        Ok(())
    }
}
