//! `DELETE /v1/kv?prefix=…`: deletes the keys with a prefix, a page at a time.
//!
//! Each request lists one page and deletes exactly the listed versions. The answer has the number of deleted keys, and
//! a cursor for the next request. After a failure the cursor points before the first key that failed. If there was no
//! progress, the answer is that failure.

use std::time::Duration;

use jumpgate_types::api::json::{DeletedJson, to_base64};
use jumpgate_types::api::{Error, Item, Key, Match, Operation, Outcome, Precondition, Request, Response, Scope};
use jumpgate_types::base::limits;
use tokio::time::Instant;

use super::list::{PageRequest, cursor_of, fetch_page, prefix_of};
use crate::access::Role;
use crate::http::answers::value::unexpected;
use crate::http::answers::{HandlerResult, json};
use crate::http::problem::Problem;
use crate::http::request::call::Call;
use crate::shared::{Arrival, GRACE, Shared, no_quorum, wait};

/// The allowed parameters. Ignoring another, even one that begins with `_`, could delete more than was meant.
const PARAMETERS: [&str; 5] = ["prefix", "limit", "cursor", "timeout", "sync"];
/// Deletes under way at once.
const DELETES_AT_ONCE: usize = 250;
/// The most bytes of a key in a cursor. Only keys of databases are longer.
const CURSOR_BYTES_MAX: usize = 4 * limits::KEY_BYTES_MAX;

pub(crate) async fn handle(shared: &Shared, call: &Call) -> HandlerResult {
    let query = call.query();
    query.only(&PARAMETERS)?;
    call.refuse_unknown_parameters(&PARAMETERS)?;
    let scope = call.scope();
    let prefix = prefix_of(scope, query)?;
    if prefix.is_empty() {
        return Err(Problem::bad_request("a DELETE without a key needs a prefix: ?prefix=sessions/"));
    }
    call.refuse_conditions("If-Match and If-None-Match are for a single key, not for a prefix")?;
    call.refuse_idempotency_key("Idempotency-Key is for a single key or a batch, not for a prefix")?;
    call.may_below(shared, Role::Write, &prefix)?;
    let limit = query.limit()?;
    let after = cursor_of(scope, query)?;
    let timeout = call.timeout(&shared.options)?;
    call.redirect(shared)?;
    shared.check_syncable(scope.space()).await?;
    let begun = Instant::now();
    let _charge = shared.pages.reserve_in(scope, limit, false, timeout).await?;
    let left = timeout.saturating_sub(begun.elapsed()).max(Duration::from_millis(1));
    let page =
        fetch_page(shared, PageRequest { scope, prefix: &prefix, after: after.clone(), limit, values: false }, left)
            .await?;
    call.confirm(shared)?;
    if page.degraded {
        return Err(no_quorum().into());
    }
    let progress = delete(shared, &page.items, call.arrival, begun, timeout).await;
    let resume = match progress.complete {
        complete if complete == page.items.len() => page.next_after,
        0 => match progress.failure {
            Some(failure) if progress.deleted == 0 => return Err(failure.into()),
            _ => after,
        },
        complete => Some(page.items[complete - 1].key.clone()),
    };
    shared.sync_what_was_read(scope.space(), call.arrival, timeout.saturating_sub(begun.elapsed())).await?;
    let is_over = progress.complete == page.items.len() && resume.is_none();
    // The cursor for "from the start". Many languages treat an empty string as no cursor, so the cursor is a NUL byte,
    // which sorts before every key with the prefix unless the prefix begins with NUL.
    let beginning = if scope == Scope::Text && prefix.starts_with(b"\0") { &b""[..] } else { b"\0" };
    let resume = resume.as_ref().map_or(beginning, Key::as_bytes);
    // A long key doesn't fit into a URL, so the cursor has only its beginning. That sorts before the key, and the keys
    // between the two are already deleted.
    let cursor = to_base64(&resume[..resume.len().min(CURSOR_BYTES_MAX)]);
    json(&DeletedJson {
        deleted: progress.deleted,
        changed: progress.changed,
        cursor: Some(cursor).filter(|_| !is_over),
    })
}

/// How far the deletes of a page have come.
#[derive(Default)]
struct Progress {
    deleted: u64,
    /// Keys that were not deleted, because they have changed since they were listed.
    changed: u64,
    /// How many keys from the beginning need no other attempt.
    complete: usize,
    failure: Option<Error>,
}

/// Deletes the listed versions until the first failure, or until the time is up.
async fn delete(shared: &Shared, items: &[Item], arrival: Arrival, begun: Instant, timeout: Duration) -> Progress {
    let ends = begun + timeout + GRACE.min(timeout);
    let mut progress = Progress::default();
    for part in items.chunks(DELETES_AT_ONCE) {
        let left = timeout.saturating_sub(begun.elapsed());
        if left.is_zero() && progress.complete > 0 {
            break;
        }
        if let Err(error) = arrival.check(&*shared.core) {
            progress.failure = Some(error);
            break;
        }
        let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
        let requests = part.iter().map(|item| Request::new(delete_listed_version(item), timeout_ms)).collect();
        for answer in shared.core.submit_batch(requests) {
            progress.count(wait(&*shared.core, answer, ends, timeout).await);
        }
        if progress.failure.is_some() {
            break;
        }
    }
    progress
}

fn delete_listed_version(item: &Item) -> Operation {
    let if_match = Some(Match::Versions(vec![item.version]));
    Operation::Delete { key: item.key.clone(), precondition: Precondition { if_match, if_none_match: None } }
}

impl Progress {
    /// Adds the answer for the next key.
    fn count(&mut self, answer: Result<Response, Error>) {
        let is_before_failure = self.failure.is_none();
        let failure = match answer {
            Ok(Response::Deleted { .. }) => {
                self.deleted += 1;
                None
            }
            // Another client deleted the key, or it expired.
            Ok(Response::NotFound) | Err(Error::PreconditionFailed { current: None }) => None,
            // A changed key isn't counted after a failure, because the next request lists it again.
            Err(Error::PreconditionFailed { .. }) => {
                self.changed += u64::from(is_before_failure);
                None
            }
            Ok(other) => {
                let _ = unexpected(&other);
                Some(Error::OutcomeUnknown("the answer doesn't fit the request".to_owned()))
            }
            Err(error) => Some(error),
        };
        match failure {
            None => self.complete += usize::from(is_before_failure),
            Some(failure) if is_before_failure || failure.outcome() == Outcome::Unknown => self.failure = Some(failure),
            Some(_) => {}
        }
    }
}
