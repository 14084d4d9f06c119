//! Keeps writes of values from destroying files, whose manifests are ordinary keys below `files/`.
//!
//! The gateway reads such a key before it writes. That misses a file whose first upload ends at the same moment. A
//! condition on the write would not, but it would change the fingerprint of a write that is repeated with an
//! idempotency key.

use std::time::Duration;

use futures_util::future::join_all;
use jumpgate_types::api::{
    Change, Consistency, Error, FILES, Key, Match, Operation, Outcome, Precondition, PutMode, Response,
};
use tokio::time::Instant;

use crate::files::is_file_or_folder;
use crate::http::problem::Problem;
use crate::shared::{Shared, is_degraded, no_quorum};

/// Keys that are read at once. Their values are in memory together.
pub(super) const READS_AT_ONCE: usize = 32;

/// Whether `key` could be that of a file or a folder.
#[inline]
pub(super) fn is_below_files(key: &Key) -> bool {
    key.as_bytes().starts_with(FILES.as_bytes())
}

/// Refuses `operation` if it would destroy a file or a folder. Returns what is left of `timeout`.
pub(super) async fn check(shared: &Shared, operation: &Operation, timeout: Duration) -> Result<Duration, Problem> {
    let deadline = Instant::now() + timeout;
    let keys: Vec<(usize, &Key)> = match operation {
        Operation::Batch(parts) => {
            let risky = parts.iter().enumerate().filter(|(_, part)| {
                part.change.as_ref().is_some_and(|change| may_destroy(&part.key, change, &part.precondition))
            });
            risky.map(|(index, part)| (index, &part.key)).collect()
        }
        _ => endangered_key(operation).map(|key| (0, key)).into_iter().collect(),
    };
    match refusals(shared, &keys, deadline).await.into_iter().next() {
        Some((index, problem)) if matches!(operation, Operation::Batch(_)) => Err(problem.of_operation(index)),
        Some((_, problem)) => Err(problem),
        None => Ok(deadline.saturating_duration_since(Instant::now())),
    }
}

/// The key of a single write, if a file or folder there would be destroyed.
pub(super) fn endangered_key(operation: &Operation) -> Option<&Key> {
    match operation {
        Operation::Put { key, value, content_type, ttl_ms, mode, precondition } if is_below_files(key) => {
            let (value, content_type) = (value.clone(), content_type.clone());
            let change = Change::Put { value, content_type, ttl_ms: *ttl_ms, mode: *mode };
            may_destroy(key, &change, precondition).then_some(key)
        }
        Operation::Change { key, change, precondition, .. } if may_destroy(key, change, precondition) => Some(key),
        _ => None,
    }
}

fn may_destroy(key: &Key, change: &Change, precondition: &Precondition) -> bool {
    // A client that names the version knows what it replaces.
    let is_deliberate = matches!(precondition.if_match, Some(Match::Versions(_)));
    if !is_below_files(key) || is_deliberate || precondition.if_none_match == Some(Match::Any) {
        return false;
    }
    match change {
        // Imports replace one manifest by another.
        Change::Put { value, content_type, mode: PutMode::Upsert, .. } => {
            !is_file_or_folder(key, value, content_type.as_ref())
        }
        Change::Append(_) => true,
        _ => false,
    }
}

/// Those of the numbered `keys` that must not be written, each with the reason.
pub(super) async fn refusals(shared: &Shared, keys: &[(usize, &Key)], deadline: Instant) -> Vec<(usize, Problem)> {
    let mut refusals = Vec::new();
    for keys in keys.chunks(READS_AT_ONCE) {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let results = join_all(keys.iter().map(|(_, key)| check_key(shared, key, timeout))).await;
        for ((number, _), result) in keys.iter().zip(results) {
            if let Err(problem) = result {
                refusals.push((*number, problem));
            }
        }
    }
    refusals
}

async fn check_key(shared: &Shared, key: &Key, timeout: Duration) -> Result<(), Problem> {
    let read = Operation::Get { key: key.clone(), consistency: Consistency::Linearizable };
    match shared.submit(read, timeout).await {
        Ok(answer) if is_degraded(&answer) => Err(no_quorum().into()),
        Ok(Response::Value(value)) if is_file_or_folder(key, &value.bytes, value.content_type.as_ref()) => {
            Err(Problem::holds_file(value.version))
        }
        Ok(_) => Ok(()),
        // Only the read is in doubt. The write hasn't begun.
        Err(error) if error.outcome() == Outcome::Unknown => {
            Err(Error::DeadlineBefore("it isn't known yet whether the key belongs to a file".to_owned()).into())
        }
        Err(error) => Err(error.into()),
    }
}
