//! The history of one key: the answers that clients got, and a quick check that they are consistent.
//!
//! Each successful write has a version, and the versions of a key rise in the order of its writes. So each answer can
//! be checked at once, without a search:
//!
//! - An operation that begins after another one has ended sees no older version.
//! - A version has one value, and a value one version.
//! - No write comes between a version and the conditional write that replaced it.
//! - A refused write never appears.
//!
//! These rules are necessary for linearizability, and they point to the operation that breaks it. At the end, the
//! search in `linear` checks the same operations completely.

use std::collections::{BTreeMap, BTreeSet};

use jumpgate_types::api::{Done, Error, Outcome, Response};
use jumpgate_types::base::{Blob, Instant, Version};

use super::linear::{self, Call, RegisterOperation, Verdict};

/// A client's operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyOperation {
    /// Reads it.
    Read,
    /// Reads it and accepts an older value.
    ReadStale,
    /// Stores this value.
    Put(Blob),
    /// Stores this value if there is none.
    Create(Blob),
    /// Stores this value if the current one has this version.
    Replace(Blob, Version),
    /// Deletes it.
    Delete,
    /// Deletes it if the current value has this version.
    Remove(Version),
}

/// An operation, and what was known when it began.
#[derive(Clone, Debug)]
pub(super) struct Invocation {
    pub(super) key_operation: KeyOperation,
    /// The newest version that completed operations have shown.
    pub(super) floor: Version,
    /// The newest version that completed operations have shown to be replaced.
    gone: Version,
    pub(super) began_at: Instant,
    /// When it began, in the order of all beginnings and ends.
    moment: u32,
}

impl Invocation {
    /// A read before anything was known.
    pub(super) const fn about_nothing() -> Self {
        Self {
            key_operation: KeyOperation::Read,
            floor: Version::ZERO,
            gone: Version::ZERO,
            began_at: Instant::ZERO,
            moment: 0,
        }
    }
}

/// A completed operation, or one with an unknown outcome.
#[derive(Debug)]
struct Completion {
    key_operation: KeyOperation,
    began: u32,
    ended: u32,
    what: Observed,
}

#[derive(Debug)]
enum Observed {
    Found(Option<Blob>),
    /// A condition failed because of this version; `None` because there was no value.
    RefusedBy(Option<Version>),
    Done,
    Nothing,
}

/// What is known about one key.
#[derive(Debug, Default)]
pub(super) struct History {
    newest: Version,
    /// All versions up to this one were replaced or deleted, or have expired.
    gone: Version,
    /// The value of each version; `None` for a delete.
    values: BTreeMap<Version, Option<Blob>>,
    versions: BTreeMap<Blob, Version>,
    /// All values that clients tried to write. `refused` has those that were certainly refused.
    tried: BTreeSet<Blob>,
    refused: BTreeSet<Blob>,
    /// A version, and the conditional write that replaced it.
    replaced: Vec<(Version, Version)>,
    /// A delete has an unknown outcome and may happen at any time.
    has_unknown_delete: bool,
    /// The number of deletes under way, and when the last one ended.
    deletes_open: usize,
    delete_ended_at: Instant,
    /// Whether values expire.
    expires: bool,
    told: Vec<Completion>,
}

impl KeyOperation {
    /// The value that the operation would leave, and whether it would delete; neither for a read.
    const fn leaves(&self) -> (Option<&Blob>, bool) {
        match self {
            Self::Put(value) | Self::Create(value) | Self::Replace(value, _) => (Some(value), false),
            Self::Delete | Self::Remove(_) => (None, true),
            Self::Read | Self::ReadStale => (None, false),
        }
    }
}

impl History {
    /// The history of a key whose values expire, or don't.
    pub(super) fn new(expires: bool) -> Self {
        Self { expires, ..Self::default() }
    }

    /// The newest known version.
    pub(super) const fn newest(&self) -> Version {
        self.newest
    }

    /// Whether that version is a value and not a delete.
    pub(super) fn newest_is_value(&self) -> bool {
        self.values.get(&self.newest).is_some_and(Option::is_some)
    }

    /// A client begins an operation.
    pub(super) fn begin(&mut self, key_operation: KeyOperation, now: Instant, moment: u32) -> Invocation {
        let (value, deletes) = key_operation.leaves();
        self.tried.extend(value.cloned());
        self.deletes_open += usize::from(deletes);
        Invocation { key_operation, floor: self.newest, gone: self.gone, began_at: now, moment }
    }

    /// A client gets its answer. Returns an error if that answer is impossible.
    pub(super) fn end(
        &mut self,
        now: Instant,
        moment: u32,
        invocation: &Invocation,
        result: &Result<Response, Error>,
    ) -> Result<(), String> {
        self.keep(invocation, moment, result);
        let (value, deletes) = invocation.key_operation.leaves();
        if deletes {
            self.deletes_open -= 1;
            self.delete_ended_at = now;
        }
        match result {
            Ok(response) => self.check(invocation, response),
            Err(error) => {
                match error.outcome() {
                    Outcome::Unknown => self.has_unknown_delete |= deletes,
                    Outcome::Definite => self.refuse(value)?,
                }
                self.check_refusal(invocation, error)
            }
        }
    }

    /// A full node has made room: the key holds nothing from `version` on.
    pub(super) fn evict(&mut self, version: Version, began: u32, ended: u32) -> Result<(), String> {
        if !self.expires {
            self.told.push(Completion { key_operation: KeyOperation::Delete, began, ended, what: Observed::Done });
        }
        self.note(version, None)
    }

    fn check(&mut self, invocation: &Invocation, response: &Response) -> Result<(), String> {
        let floor = invocation.floor;
        match (&invocation.key_operation, response) {
            // Without a quorum, any value that was written and not refused is valid.
            (KeyOperation::Read | KeyOperation::ReadStale, Response::Value(value)) if value.degraded => {
                let is_written = self.tried.contains(&value.bytes) && !self.refused.contains(&value.bytes);
                is_written.then_some(()).ok_or_else(|| format!("a degraded read shows {:?}", value.bytes))
            }
            (KeyOperation::Read | KeyOperation::ReadStale, Response::NotFoundDegraded) => Ok(()),
            (KeyOperation::Read, Response::Value(value)) if value.stale => {
                Err("a read that must be fresh was answered by a stale one".to_owned())
            }
            (KeyOperation::Read, Response::Value(value)) => self.check_seen(invocation, value.version, &value.bytes),
            // Any version that ever existed is valid.
            (KeyOperation::ReadStale, Response::Value(value)) => self.note(value.version, Some(&value.bytes)),
            (KeyOperation::ReadStale, Response::NotFound) => Ok(()),
            (KeyOperation::Read | KeyOperation::Delete, Response::NotFound) => self.note_absent(invocation),
            (
                KeyOperation::Put(value) | KeyOperation::Create(value) | KeyOperation::Replace(value, _),
                Response::Written { version, .. }
                | Response::Replayed { version, done: Done::Created | Done::Replaced, .. },
            ) => {
                if *version <= floor {
                    return Err(format!("written as {version}, though {floor} was known"));
                }
                match &invocation.key_operation {
                    KeyOperation::Replace(_, expected) => self.replace(*expected, *version)?,
                    KeyOperation::Create(_) => self.check_created(invocation, *version)?,
                    _ => {}
                }
                self.note(*version, Some(value))
            }
            (
                KeyOperation::Delete | KeyOperation::Remove(_),
                Response::Deleted { version, .. } | Response::Replayed { version, done: Done::Deleted, .. },
            ) => {
                if *version <= floor {
                    return Err(format!("deleted as {version}, though {floor} was known"));
                }
                if let KeyOperation::Remove(expected) = invocation.key_operation {
                    self.replace(expected, *version)?;
                }
                self.note(*version, None)
            }
            (key_operation, response) => Err(format!("{key_operation:?} was answered by {response:?}")),
        }
    }

    /// Checks a refusal. It tells what the key holds, like a read.
    fn check_refusal(&mut self, invocation: &Invocation, error: &Error) -> Result<(), String> {
        let current = match error {
            Error::Exists { current } => Some(*current),
            Error::PreconditionFailed { current } => *current,
            _ => return Ok(()),
        };
        let Some(current) = current else { return self.note_absent(invocation) };
        let expected = match invocation.key_operation {
            KeyOperation::Replace(_, expected) | KeyOperation::Remove(expected) => Some(expected),
            _ => None,
        };
        if expected == Some(current) {
            return Err(format!("{:?} was refused because of {current}", invocation.key_operation));
        }
        if current <= invocation.gone {
            return Err(format!("refused because of {current} after it was gone"));
        }
        if current < invocation.floor {
            return Err(format!("refused because of {current}, though {} was known", invocation.floor));
        }
        match self.values.get(&current) {
            Some(None) => Err(format!("refused because of {current}, which is a delete")),
            _ => Ok(()),
        }
    }

    /// Checks that a client may see this value.
    pub(super) fn check_seen(&mut self, invocation: &Invocation, version: Version, value: &Blob) -> Result<(), String> {
        if version < invocation.floor {
            return Err(format!("read version {version} after {} was known", invocation.floor));
        }
        if version <= invocation.gone {
            return Err(format!("read version {version} after it was gone"));
        }
        self.note(version, Some(value))
    }

    /// The same for a linearizable read. Later operations must not see earlier versions.
    fn note_absent(&mut self, invocation: &Invocation) -> Result<(), String> {
        self.gone = self.gone.max(invocation.floor);
        self.check_absent(invocation)
    }

    /// Checks that a client may find no value: there must be a delete that may have come after the last known version.
    pub(super) fn check_absent(&self, invocation: &Invocation) -> Result<(), String> {
        let stands = self.values.get(&invocation.floor).is_some_and(Option::is_some);
        if stands && !self.may_be_deleted_after(invocation.floor, invocation.began_at) {
            return Err(format!("nothing found, though version {} was acknowledged", invocation.floor));
        }
        Ok(())
    }

    /// Checks a successful create: there must have been no value.
    fn check_created(&self, invocation: &Invocation, version: Version) -> Result<(), String> {
        let before = self.values.range(..version).next_back();
        match before {
            Some((before, Some(_))) if !self.may_be_deleted_after(*before, invocation.began_at) => {
                Err(format!("created as {version}, though {before} was there"))
            }
            _ => Ok(()),
        }
    }

    fn may_be_deleted_after(&self, version: Version, began_at: Instant) -> bool {
        self.expires
            || self.has_unknown_delete
            || self.deletes_open > 0
            || self.delete_ended_at >= began_at
            || self.values.range(version..).any(|(_, value)| value.is_none())
    }

    /// Checks that no version is between these two.
    fn replace(&mut self, expected: Version, version: Version) -> Result<(), String> {
        self.replaced.push((expected, version));
        match self.values.keys().find(|between| expected < **between && **between < version) {
            Some(between) => Err(format!("{version} replaced {expected}, though {between} came between")),
            None => Ok(()),
        }
    }

    /// Keeps the operation for the final search.
    fn keep(&mut self, invocation: &Invocation, moment: u32, result: &Result<Response, Error>) {
        let what = match result {
            Ok(Response::Value(value)) if value.degraded => return,
            Ok(Response::Value(value)) => Observed::Found(Some(value.bytes.clone())),
            Ok(Response::NotFound) => Observed::Found(None),
            Ok(
                Response::Written { .. }
                | Response::Deleted { .. }
                | Response::Replayed { .. }
                | Response::Changed { .. }
                | Response::Batch { .. }
                | Response::Run(_),
            ) => Observed::Done,
            Err(Error::Exists { current }) => Observed::RefusedBy(Some(*current)),
            Err(Error::PreconditionFailed { current }) => Observed::RefusedBy(*current),
            Err(error) if error.outcome() == Outcome::Unknown => Observed::Nothing,
            Ok(Response::Page(_) | Response::NotFoundDegraded) | Err(_) => return,
        };
        let is_read = matches!(invocation.key_operation, KeyOperation::Read | KeyOperation::ReadStale);
        let is_checked =
            invocation.key_operation != KeyOperation::ReadStale && !(is_read && matches!(what, Observed::Nothing));
        if !self.expires && is_checked {
            self.told.push(Completion {
                key_operation: invocation.key_operation.clone(),
                began: invocation.moment,
                ended: moment,
                what,
            });
        }
    }

    /// Searches an order of the operations that explains all answers. Also returns their number.
    pub(super) fn check_order(&self) -> (Verdict, usize) {
        let mut values: BTreeMap<&Blob, linear::Value> = BTreeMap::new();
        for value in &self.tried {
            let next = linear::Value(values.len() as u32);
            values.entry(value).or_insert(next);
        }
        let value = |blob: &Blob| values.get(blob).copied().unwrap_or(linear::Value(u32::MAX));
        let of_version = |version: &Version| self.values.get(version).and_then(Option::as_ref).map(value);
        let calls: Vec<Call> = self
            .told
            .iter()
            .map(|told| {
                let act = match (&told.what, &told.key_operation) {
                    (Observed::Found(found), _) => RegisterOperation::Found(found.as_ref().map(value)),
                    (Observed::RefusedBy(None), _) => RegisterOperation::Found(None),
                    (Observed::RefusedBy(Some(version)), _) => of_version(version)
                        .map_or(RegisterOperation::FoundSome, |found| RegisterOperation::Found(Some(found))),
                    (_, KeyOperation::Put(blob)) => RegisterOperation::Write(value(blob)),
                    (_, KeyOperation::Create(blob)) => RegisterOperation::Create(value(blob)),
                    (_, KeyOperation::Replace(blob, expected)) => RegisterOperation::Replace {
                        expected: of_version(expected).unwrap_or(linear::Value(u32::MAX)),
                        value: value(blob),
                    },
                    (_, KeyOperation::Remove(expected)) => {
                        RegisterOperation::Remove(of_version(expected).unwrap_or(linear::Value(u32::MAX)))
                    }
                    (_, KeyOperation::Delete) => RegisterOperation::Delete,
                    (_, KeyOperation::Read | KeyOperation::ReadStale) => {
                        unreachable!("a read finds something, or isn't kept")
                    }
                };
                let ended = (!matches!(told.what, Observed::Nothing)).then_some(told.ended);
                Call { began: told.began, ended, act }
            })
            .collect();
        (linear::check(&calls), calls.len())
    }

    fn refuse(&mut self, value: Option<&Blob>) -> Result<(), String> {
        let Some(value) = value else { return Ok(()) };
        self.refused.insert(value.clone());
        match self.versions.get(value) {
            Some(version) => Err(format!("{value:?} took effect as {version}, and was refused")),
            None => Ok(()),
        }
    }

    /// Notes a version that exists or has existed.
    fn note(&mut self, version: Version, value: Option<&Blob>) -> Result<(), String> {
        self.newest = self.newest.max(version);
        if let Some((expected, by)) = self.replaced.iter().find(|(expected, by)| *expected < version && version < *by) {
            return Err(format!("{version} came between {expected} and {by}, which replaced it"));
        }
        let known = self.values.entry(version).or_insert_with(|| value.cloned());
        if known.as_ref() != value {
            return Err(format!("version {version} is {known:?} and {value:?}"));
        }
        let Some(value) = value else { return Ok(()) };
        if !self.tried.contains(value) || self.refused.contains(value) {
            return Err(format!("{value:?} took effect as {version}, and no client wrote it, or it was refused"));
        }
        match *self.versions.entry(value.clone()).or_insert(version) {
            first if first != version => Err(format!("{value:?} took effect twice, as {first} and as {version}")),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::Value;

    use super::*;

    fn blob(text: &str) -> Blob {
        Blob::from(text.as_bytes())
    }

    fn written(version: u64) -> Result<Response, Error> {
        Ok(Response::Written { version: Version(version), created: true, copies: 2 })
    }

    fn value(version: u64, text: &str) -> Result<Response, Error> {
        let (bytes, version) = (blob(text), Version(version));
        let value = Value { bytes, version, content_type: None, expires_in_ms: None, stale: false, degraded: false };
        Ok(Response::Value(value))
    }

    fn run(history: &mut History, key_operation: KeyOperation, result: Result<Response, Error>) -> Result<(), String> {
        let invocation = history.begin(key_operation, Instant(1), 1);
        history.end(Instant(2), 2, &invocation, &result)
    }

    /// A history with two writes.
    fn history() -> History {
        let mut history = History::new(false);
        assert_eq!(run(&mut history, KeyOperation::Put(blob("a")), written(10)), Ok(()));
        assert_eq!(run(&mut history, KeyOperation::Put(blob("b")), written(20)), Ok(()));
        history
    }

    #[test]
    fn possible_answers_are_accepted() {
        let mut history = history();
        assert_eq!(run(&mut history, KeyOperation::Read, value(20, "b")), Ok(()));
        assert_eq!(run(&mut history, KeyOperation::Replace(blob("c"), Version(20)), written(30)), Ok(()));
        let exists = Err(Error::Exists { current: Version(30) });
        assert_eq!(run(&mut history, KeyOperation::Create(blob("d")), exists), Ok(()));
        assert_eq!(run(&mut history, KeyOperation::Delete, Err(Error::OutcomeUnknown(String::new()))), Ok(()));
        assert_eq!(run(&mut history, KeyOperation::Read, Ok(Response::NotFound)), Ok(()));
        assert_eq!(run(&mut history, KeyOperation::Create(blob("e")), written(50)), Ok(()));
    }

    #[test]
    fn each_impossible_answer_is_found() {
        let busy = || Err(Error::Busy(String::new()));
        let lies: [(KeyOperation, Result<Response, Error>); 9] = [
            (KeyOperation::Read, value(10, "a")),
            (KeyOperation::Read, value(20, "a")),
            (KeyOperation::Read, value(30, "b")),
            (KeyOperation::Read, value(30, "never written")),
            (KeyOperation::Read, Ok(Response::NotFound)),
            (KeyOperation::Put(blob("c")), written(15)),
            (KeyOperation::Create(blob("c")), written(30)),
            (KeyOperation::Create(blob("c")), Err(Error::Exists { current: Version(10) })),
            (
                KeyOperation::Replace(blob("c"), Version(20)),
                Err(Error::PreconditionFailed { current: Some(Version(20)) }),
            ),
        ];
        for (key_operation, result) in lies {
            let said = run(&mut history(), key_operation.clone(), result.clone());
            assert!(said.is_err(), "{key_operation:?} → {result:?} was believed");
        }
        let mut history = history();
        assert_eq!(run(&mut history, KeyOperation::Put(blob("refused")), busy()), Ok(()));
        assert!(run(&mut history, KeyOperation::Read, value(40, "refused")).is_err());
    }

    #[test]
    fn no_write_comes_between_a_version_and_its_replacement() {
        let mut early = history();
        assert!(run(&mut early, KeyOperation::Replace(blob("c"), Version(10)), written(30)).is_err());
        let mut late = history();
        let between = late.begin(KeyOperation::Put(blob("d")), Instant(1), 3);
        assert_eq!(run(&mut late, KeyOperation::Replace(blob("c"), Version(20)), written(30)), Ok(()));
        assert!(late.end(Instant(3), 4, &between, &written(25)).is_err());
    }
}
