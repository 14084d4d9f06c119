//! Commands on all keys, and `COPY`.
//!
//! The store continues a listing after a key, but Redis' cursors are numbers. So each node remembers the key of each
//! cursor. All its connections share them, because pools alternate between connections.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant as Moment;

use super::command::StoreCommand;
use super::edit::{Edit, Left, Record, When};
use super::glob;
use super::group::{Asker, run};
use super::reply::{Failure, Reply};
use super::task::{End, Task};
use crate::access::{Denied, Grant, Role};
use crate::api::{Consistency, Error, Item, Key, Match, Operation, Page, Precondition, RESERVED, Request, Response};
use crate::base::{Blob, limits};
use crate::gateway::list::hide_reserved;
use crate::gateway::shared::{GRACE, Shared, is_degraded, no_quorum, wait};

/// The most cursors. The oldest is removed first.
const CURSORS_MAX: usize = 10_000;
/// Some languages can't represent larger integers.
const CURSOR_BITS: u32 = 53;
/// The default `COUNT` of `SCAN`.
const SCANNED: u32 = 1000;
/// The most keys that `KEYS` returns.
const KEYS_MAX: usize = 250_000;
/// `DBSIZE` counts up to this many keys. For more, it returns the nodes' estimate, which is a few seconds old.
const COUNTED_MAX: usize = 100_000;
/// The time limit for a page.
const PAGE_TIMEOUT: Duration = Duration::from_millis(2500);
/// `FLUSHALL` ends with an error if it has deleted nothing for this long.
const FLUSH_PATIENCE: Duration = Duration::from_millis(2500);
/// The pause after a failed delete.
const FLUSH_PAUSE: Duration = Duration::from_millis(20);
/// Keys that `FLUSHALL` deletes at once.
const FLUSHED: u32 = 500;

/// The cursors of all clients of a node.
#[derive(Debug, Default)]
pub(in crate::gateway) struct Cursors(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    keys: HashMap<u64, Key>,
    order: VecDeque<u64>,
}

impl Cursors {
    fn find(&self, cursor: u64) -> Option<Key> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).keys.get(&cursor).cloned()
    }

    /// Creates a cursor that continues after `key`.
    fn remember(&self, key: Key, random: u64) -> u64 {
        let cursor = (random >> (u64::BITS - CURSOR_BITS)).max(1);
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.keys.insert(cursor, key).is_none() {
            known.order.push_back(cursor);
        }
        if known.order.len() > CURSORS_MAX
            && let Some(oldest) = known.order.pop_front()
        {
            known.keys.remove(&oldest);
        }
        cursor
    }
}

/// Checks the client's permissions.
pub(super) fn may(grant: &Grant, command: &StoreCommand) -> Result<(), Denied> {
    let below = |pattern: &[u8]| grant.may_below(Role::Read, &glob::beginning(pattern));
    match command {
        StoreCommand::Copy { from, to, .. } => {
            grant.may_key(Role::Read, from.as_bytes())?;
            grant.may_key(Role::Write, to.as_bytes())
        }
        StoreCommand::Scan { pattern, .. } => below(pattern.as_deref().unwrap_or_default()),
        StoreCommand::Keys(pattern) => below(pattern),
        StoreCommand::Count | StoreCommand::Random => below(b""),
        StoreCommand::Flush => grant.may_below(Role::Admin, b""),
    }
}

/// Executes a command.
pub(super) async fn answer(shared: &Shared, asker: &mut Asker, command: StoreCommand) -> Result<Reply, Failure> {
    match command {
        StoreCommand::Copy { from, to, replaces } => copy(shared, asker, from, to, replaces).await,
        StoreCommand::Scan { cursor, pattern, count, is_of_strings } => {
            let pattern = pattern.unwrap_or_else(|| b"*".to_vec());
            let (cursor, keys) =
                if is_of_strings { scan(shared, asker, cursor, &pattern, count).await? } else { (0, vec![]) };
            Ok(Reply::List(vec![Reply::text(cursor.to_string()), Reply::List(keys)]))
        }
        StoreCommand::Keys(pattern) => keys(shared, &pattern).await.map(Reply::List),
        StoreCommand::Count => count(shared).await,
        StoreCommand::Random => {
            let page = page(shared, b"", None, limits::PAGE_ITEMS_MAX as u32).await?;
            let count = page.items.len() as u64;
            Ok(if count == 0 { Reply::Null } else { name(&page.items[asker.random.below(count) as usize]) })
        }
        StoreCommand::Flush => flush(shared, asker).await,
    }
}

fn name(item: &Item) -> Reply {
    Reply::Text(Blob::from(item.key.as_bytes()))
}

/// A page of keys that begin with `prefix`, without internal ones.
async fn page(shared: &Shared, prefix: &[u8], after: Option<Key>, limit: u32) -> Result<Page, Failure> {
    let permit = shared.pages.reserve(limit, false, PAGE_TIMEOUT).await;
    let _permit = permit.map_err(|_| Failure::new("UNAVAILABLE", "too many listings at once"))?;
    let operation = Operation::List { prefix: Blob::from(prefix), after, limit, values: false };
    match shared.submit(operation, PAGE_TIMEOUT).await {
        Ok(Response::Page(mut page)) => {
            if !prefix.starts_with(RESERVED.as_bytes()) {
                hide_reserved(&mut page);
            }
            Ok(page)
        }
        Ok(_) => Err(Failure::wrong("internal error")),
        Err(error) => Err(Failure::unread(error)),
    }
}

async fn scan(
    shared: &Shared,
    asker: &mut Asker,
    cursor: u64,
    pattern: &[u8],
    count: Option<u32>,
) -> Result<(u64, Vec<Reply>), Failure> {
    let after = match cursor {
        0 => None,
        known => {
            let lost = || Failure::wrong("unknown or old cursor; begin again with 0");
            Some(asker.common.cursors.find(known).ok_or_else(lost)?)
        }
    };
    let limit = count.unwrap_or(SCANNED).min(limits::PAGE_ITEMS_MAX as u32);
    let page = page(shared, &glob::beginning(pattern), after, limit).await?;
    let fitting = page.items.iter().filter(|item| glob::fits(pattern, item.key.as_bytes())).map(name).collect();
    let cursor = page.next_after.map_or(0, |after| asker.common.cursors.remember(after, asker.random.bits()));
    Ok((cursor, fitting))
}

async fn keys(shared: &Shared, pattern: &[u8]) -> Result<Vec<Reply>, Failure> {
    let (prefix, mut after, mut keys) = (glob::beginning(pattern), None, Vec::new());
    loop {
        let page = page(shared, &prefix, after, limits::PAGE_ITEMS_MAX as u32).await?;
        keys.extend(page.items.iter().filter(|item| glob::fits(pattern, item.key.as_bytes())).map(name));
        if keys.len() > KEYS_MAX {
            return Err(Failure::wrong(format!("more than {KEYS_MAX} keys match; use SCAN")));
        }
        after = page.next_after;
        if after.is_none() {
            return Ok(keys);
        }
    }
}

async fn count(shared: &Shared) -> Result<Reply, Failure> {
    let estimate = about(&shared.core.status().await);
    if estimate > 2 * COUNTED_MAX as u64 {
        return Ok(Reply::number(estimate));
    }
    let (mut after, mut count) = (None, 0);
    loop {
        let page = page(shared, b"", after, limits::PAGE_ITEMS_MAX as u32).await?;
        (after, count) = (page.next_after, count + page.items.len());
        if after.is_none() {
            return Ok(Reply::number(count));
        }
        if count >= COUNTED_MAX {
            return Ok(Reply::number(about(&shared.core.status().await).max(count as u64)));
        }
    }
}

/// An estimate of the number of keys, from the status of all nodes.
pub(super) fn about(status: &crate::api::ClusterStatus) -> u64 {
    let held: u64 = status.nodes.iter().filter_map(|node| node.keys).sum();
    let copies: u64 = status.nodes.iter().map(|node| u64::from(node.in_sync)).sum();
    // `in_sync` counts the copies of partitions on all nodes.
    held.saturating_mul(u64::from(status.partitions.total)).checked_div(copies).unwrap_or(0)
}

/// Deletes the listed versions, so newer values stay.
async fn flush(shared: &Shared, asker: &Asker) -> Result<Reply, Failure> {
    let (mut after, mut moved_at, mut has_begun) = (None, Moment::now(), false);
    loop {
        let page = page(shared, b"", after.clone(), FLUSHED).await?;
        match if page.degraded { Err(no_quorum()) } else { asker.arrival.check(&*shared.core) } {
            Ok(()) => has_begun = true,
            Err(error) if has_begun => {
                return Err(Failure::new("UNKNOWN", format!("not all keys are deleted: {error}")));
            }
            Err(error) => return Err(error.into()),
        }
        let timeout_ms = PAGE_TIMEOUT.as_millis() as u32;
        let delete = |item: &Item| {
            let precondition =
                Precondition { if_match: Some(Match::Versions(vec![item.version])), if_none_match: None };
            Request::new(Operation::Delete { key: item.key.clone(), precondition }, timeout_ms)
        };
        let answers = shared.core.submit_batch(page.items.iter().map(delete).collect());
        let until = Moment::now() + PAGE_TIMEOUT + GRACE;
        let mut failed = None;
        for answer in answers {
            match wait(&*shared.core, answer, until, PAGE_TIMEOUT).await {
                Ok(_) => moved_at = Moment::now(),
                Err(Error::PreconditionFailed { .. }) => {}
                Err(error) => failed = Some(error),
            }
        }
        match failed {
            Some(error) if moved_at.elapsed() >= FLUSH_PATIENCE => {
                return Err(Failure::new("UNKNOWN", format!("not all keys are deleted: {error}")));
            }
            // The next listing doesn't contain the deleted keys.
            Some(_) => {
                tokio::time::sleep(FLUSH_PAUSE).await;
                continue;
            }
            None => after = page.next_after,
        }
        if after.is_none() {
            return Ok(Reply::OK);
        }
    }
}

/// Copies the current value with its type and expiry.
async fn copy(shared: &Shared, asker: &mut Asker, from: Key, to: Key, replaces: bool) -> Result<Reply, Failure> {
    let read = Operation::Get { key: from, consistency: Consistency::Linearizable };
    let value = match shared.submit(read, PAGE_TIMEOUT / 2).await {
        Ok(response) if is_degraded(&response) => return Err(no_quorum().into()),
        Ok(Response::Value(value)) => value,
        Ok(_) => return Ok(Reply::Number(0)),
        Err(error) => return Err(Failure::unread(error)),
    };
    let left = value.expires_in_ms.map(Left::New);
    let record = Record { value: value.bytes, content_type: value.content_type, left };
    let when = if replaces { When::Always } else { When::Missing };
    let mut tasks = [Task::new(to, [Edit::Store { record: Box::new(record), when }])];
    run(&*shared.core, &mut tasks, asker).await;
    let [task] = tasks;
    match task.end() {
        End::Replies(mut replies) => Ok(replies.pop().unwrap_or(Reply::Number(0))),
        End::Failed(failure) => Err(failure),
        End::Changed => Ok(Reply::Number(0)),
    }
}
