//! Commands on all keys of the main key space, which is spread over all partitions.
//!
//! By default, listings and counts cover only the node's [own hash slots](crate::redis::own_slots). A flush covers all nodes.
//!
//! Files are no keys to these commands, unless a pattern begins with `files/`. So neither a flush deletes them, nor a client
//! that deletes all keys that it has listed.

use std::time::Duration;

use jumpgate_commands::glob::{self, Pattern};
use jumpgate_commands::keyspace::{self, KeyspaceCommand, SCANNED, Scan};
use jumpgate_commands::source::KeyGap;
use jumpgate_requests::retry;
use jumpgate_types::api::members::STAGING;
use jumpgate_types::api::{
    CensusScope, ClusterCensus, ClusterStatus, CollectionKind, Error, FILES, Item, Key, KeySpace, Match, Operation,
    Page, Precondition, RESERVED, Request, Response,
};
use jumpgate_types::base::{Blob, Feature, Rng, SlotSet, limits};
use jumpgate_types::redis::{ErrorCode, Failure, Reply};
use tokio::time::Instant as Moment;

use super::command_charge::CommandCharge;
use super::executor::Executor;
use super::time_slice::TimeSlice;
use crate::files::is_listed_file_or_folder;
use crate::redis::own_slots::OwnSlots;
use crate::shared::pages::hide_reserved;
use crate::shared::{GRACE, Shared, no_quorum, wait};

/// Keys that are compared with a pattern between two looks at the clock.
const MATCHED_AT_ONCE: usize = 8;
/// The most keys that `KEYS` returns.
const KEYS_MAX: usize = 250_000;
/// `DBSIZE` counts up to this many keys. For more, it returns the nodes' count, which includes keys that have just expired.
const COUNTED_MAX: usize = 100_000;
/// The time limit for a page.
const PAGE_TIMEOUT: Duration = Duration::from_millis(2500);
/// `FLUSHALL` ends with an error if it has deleted nothing for this long.
const FLUSH_PATIENCE: Duration = Duration::from_millis(2500);
/// The page of `RANDOMKEY`, which holds most gaps whole.
const RANDOM_PAGE: u32 = 1000;
/// After so many gaps without a key to return, `RANDOMKEY` lists all keys.
const RANDOM_GAPS_MAX: usize = 16;
/// Keys that `FLUSHALL` deletes at once.
const FLUSHED: u32 = 500;

/// Executes a command.
pub(super) async fn answer(
    shared: &Shared,
    executor: &mut Executor,
    command: KeyspaceCommand,
) -> Result<Reply, Failure> {
    match command {
        KeyspaceCommand::Scan(options) => scan(shared, executor, options).await,
        KeyspaceCommand::Keys(pattern) => keys(shared, executor, &pattern).await.map(Reply::List),
        KeyspaceCommand::Count => count(shared, executor.listed_servers(shared)).await,
        KeyspaceCommand::Random => random(shared, executor).await,
        KeyspaceCommand::Flush | KeyspaceCommand::FlushAll => flush(shared, executor).await,
    }
}

fn name(item: &Item) -> Reply {
    Reply::Text(Blob::from(item.key.name()))
}

/// A page of keys whose names begin with `prefix`, without internal ones and files. Those that are no text come last.
async fn page(shared: &Shared, prefix: &[u8], after: Option<Key>, limit: u32) -> Result<Page, Failure> {
    // With such a first byte, the store would take the prefix for that of other key spaces.
    let may_be_text = prefix < &KeySpace::BINARY_PREFIX[..] && after.as_ref().is_none_or(Key::is_text);
    let (mut page, after) = match may_be_text {
        true => (stored_page(shared, prefix, after, limit).await?, None),
        false => (Page::default(), after),
    };
    if page.next_after.is_none() && shared.core.level().has(Feature::BinaryKeys) {
        let binary = stored_page(shared, &[&KeySpace::BINARY_PREFIX, prefix].concat(), after, limit).await?;
        page.items.extend(binary.items);
        (page.next_after, page.degraded) = (binary.next_after, page.degraded || binary.degraded);
    }
    Ok(page)
}

/// The same without the keys of other hash slots, so it may be empty although more follows.
async fn own_page(
    shared: &Shared,
    slots: &OwnSlots,
    prefix: &[u8],
    after: Option<Key>,
    limit: u32,
) -> Result<Page, Failure> {
    let mut page = page(shared, prefix, after, limit).await?;
    page.items.retain(|item| slots.has(&item.key));
    Ok(page)
}

/// A page of keys whose stored bytes begin with `prefix`.
async fn stored_page(shared: &Shared, prefix: &[u8], after: Option<Key>, limit: u32) -> Result<Page, Failure> {
    let permit = shared.pages.reserve(limit, false, PAGE_TIMEOUT).await;
    let _permit = permit.map_err(|_| Failure::new(ErrorCode::Unavailable, "too many listings at once"))?;
    let operation = Operation::List { prefix: Blob::from(prefix), after, limit, values: false };
    match shared.submit(operation, PAGE_TIMEOUT).await {
        Ok(Response::Page(mut page)) => {
            if !prefix.starts_with(RESERVED.as_bytes()) && !prefix.starts_with(&KeySpace::BINARY_PREFIX) {
                hide_reserved(&mut page);
            }
            if !prefix.starts_with(FILES.as_bytes()) {
                page.items.retain(|item| !is_listed_file_or_folder(item));
            }
            Ok(page)
        }
        Ok(_) => Err(Failure::generic("internal error")),
        Err(error) => Err(Failure::of_read(error)),
    }
}

async fn scan(shared: &Shared, executor: &mut Executor, options: Scan) -> Result<Reply, Failure> {
    let Scan { cursor, pattern, count, type_name, with_type } = options;
    // The option is for Upstash's libraries, which can't scan the main key space.
    if with_type {
        return Err(Failure::syntax());
    }
    let pattern = pattern.as_deref().unwrap_or(b"*");
    let slots = OwnSlots::of(shared, executor.listed_servers(shared));
    let after = match cursor {
        0 => None,
        known => {
            let lost = || Failure::generic("unknown or old cursor; begin again with 0");
            let (after, listed_slots) = executor.server.cursors.find(known).ok_or_else(lost)?;
            // Earlier pages lack the keys of slots that have come here since. `SCAN` may repeat keys, but must not miss any.
            (listed_slots == slots.fingerprint()).then_some(after)
        }
    };
    let limit = count.unwrap_or(SCANNED).min(limits::PAGE_ITEMS_MAX as u32);
    let mut page = own_page(shared, &slots, &glob::literal_prefix(pattern), after, limit).await?;
    if let Some(wanted) = type_name {
        let kind = |item: &Item| item.content_type.as_ref()?.collection();
        page.items.retain(|item| kind(item).map_or("string", CollectionKind::name) == wanted);
    }
    let mut keys = Vec::new();
    add_matching(&mut keys, &page, &Pattern::new(pattern), &mut executor.charge).await?;
    let cursors = &executor.server.cursors;
    cursors.on_used(cursor);
    let next = page
        .next_after
        .map_or(0, |after| cursors.open(executor.client, after, slots.fingerprint(), executor.random.bits()));
    Ok(keyspace::page(next, keys))
}

/// Adds the keys of `page` that match to `keys`.
async fn add_matching(
    keys: &mut Vec<Reply>,
    page: &Page,
    pattern: &Pattern,
    charge: &mut CommandCharge,
) -> Result<(), Failure> {
    let mut slice = TimeSlice::begin();
    // One long key can take a millisecond.
    for items in page.items.chunks(MATCHED_AT_ONCE) {
        let before = keys.len();
        keys.extend(items.iter().filter(|item| pattern.matches(item.key.name())).map(name));
        charge.add(keys[before..].iter().map(Reply::bytes).sum())?;
        slice.maybe_yield().await;
    }
    Ok(())
}

async fn keys(shared: &Shared, executor: &mut Executor, pattern: &[u8]) -> Result<Vec<Reply>, Failure> {
    let (prefix, pattern) = (glob::literal_prefix(pattern), Pattern::new(pattern));
    let slots = OwnSlots::of(shared, executor.listed_servers(shared));
    let (mut after, mut keys) = (None, Vec::new());
    loop {
        let page = own_page(shared, &slots, &prefix, after, limits::PAGE_ITEMS_MAX as u32).await?;
        add_matching(&mut keys, &page, &pattern, &mut executor.charge).await?;
        if keys.len() > KEYS_MAX {
            return Err(Failure::generic(format!("more than {KEYS_MAX} keys match; use SCAN")));
        }
        after = page.next_after;
        if after.is_none() {
            return Ok(keys);
        }
    }
}

async fn random(shared: &Shared, executor: &mut Executor) -> Result<Reply, Failure> {
    let (slots, rng) = (OwnSlots::of(shared, executor.listed_servers(shared)), &mut executor.random);
    let first = own_page(shared, &slots, b"", None, RANDOM_PAGE).await?;
    if first.next_after.is_none() || slots.is_empty() {
        let nth = rng.bits().checked_rem(first.items.len() as u64);
        return Ok(nth.map_or(Reply::Null, |nth| name(&first.items[nth as usize])));
    }
    for _ in 0..RANDOM_GAPS_MAX {
        if let Some(name) = random_in(shared, &slots, shared.core.random_gap(rng.bits()), rng).await? {
            return Ok(name);
        }
    }
    Ok(random_in(shared, &slots, KeyGap::default(), rng).await?.unwrap_or(Reply::Null))
}

/// The name of a random key in `gap`. All are equally likely.
async fn random_in(shared: &Shared, slots: &OwnSlots, gap: KeyGap, rng: &mut Rng) -> Result<Option<Reply>, Failure> {
    let (KeyGap { mut after, last }, mut chosen, mut count) = (gap, None, 0);
    let is_within = |key: &Key| last.as_ref().is_none_or(|last| key <= last);
    loop {
        let page = own_page(shared, slots, b"", after, RANDOM_PAGE).await?;
        for item in page.items.iter().take_while(|item| is_within(&item.key)) {
            count += 1;
            if rng.below(count) == 0 {
                chosen = Some(name(item));
            }
        }
        after = page.next_after.filter(is_within);
        if after.is_none() {
            return Ok(chosen);
        }
    }
}

async fn count(shared: &Shared, servers: Option<SlotSet>) -> Result<Reply, Failure> {
    let Some(servers) = servers else { return count_all(shared).await };
    if let Some(counts) = shared.census_of(servers).await {
        // While another node's partitions can't be listed, the count is an estimate.
        let files = count_files(shared, &OwnSlots::of(shared, Some(servers))).await.unwrap_or(0);
        return Ok(Reply::number(counts.keys.saturating_sub(files)));
    }
    // There is no census below level 3, or without a quorum.
    let slots = OwnSlots::of(shared, Some(servers));
    let (mut after, mut count) = (None, 0);
    while !slots.is_empty() {
        let page = own_page(shared, &slots, b"", after, limits::PAGE_ITEMS_MAX as u32).await?;
        (after, count) = (page.next_after, count + page.items.len());
        if after.is_none() {
            break;
        }
    }
    Ok(Reply::number(count))
}

/// How many files and folders the nodes' counts include in `slots`.
async fn count_files(shared: &Shared, slots: &OwnSlots) -> Result<u64, Failure> {
    let (mut after, mut files) = (None, 0);
    loop {
        let page = stored_page(shared, FILES.as_bytes(), after, limits::PAGE_ITEMS_MAX as u32).await?;
        files += page.items.iter().filter(|item| is_listed_file_or_folder(item) && slots.has(&item.key)).count() as u64;
        after = page.next_after;
        if after.is_none() {
            return Ok(files);
        }
    }
}

async fn count_all(shared: &Shared) -> Result<Reply, Failure> {
    let census = shared.census(CensusScope::Main).await.unwrap_or_default();
    let estimate = match census.main {
        Some(counts) => counts.keys,
        None => estimated_keys(&shared.core.status().await, &census),
    };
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
            return Ok(Reply::number(estimate.max(count as u64)));
        }
    }
}

/// An estimate of the number of keys in the main key space, for when not every node has counted them.
pub(super) fn estimated_keys(status: &ClusterStatus, census: &ClusterCensus) -> u64 {
    let held: u64 = status.nodes.iter().filter_map(|node| node.keys).sum();
    let copies: u64 = status.nodes.iter().map(|node| u64::from(node.in_sync)).sum();
    // `in_sync` counts the copies of partitions on all nodes.
    let all = held.saturating_mul(u64::from(status.partitions.total)).checked_div(copies).unwrap_or(0);
    all.saturating_sub(census.databases.iter().map(|database| database.keys).sum())
}

/// Deletes the listed versions, so newer values stay.
///
/// It covers the keys of all nodes. A cluster client flushes only the nodes of its map, which lacks one that has returned since,
/// and hash slots may move between its flushes.
async fn flush(shared: &Shared, executor: &Executor) -> Result<Reply, Failure> {
    shared.check_syncable(KeySpace::Main).await?;
    // A merge's ledger is hidden from listings. If it stayed, the next merge would restore nothing.
    let mut hidden = shared.core.level().has(Feature::MergingImports).then_some(STAGING.as_bytes());
    let (mut prefix, mut after, mut moved_at, mut has_begun) = (&b""[..], None, Moment::now(), false);
    loop {
        let page = page(shared, prefix, after.clone(), FLUSHED).await?;
        match if page.degraded { Err(no_quorum()) } else { executor.arrival.check(&*shared.core) } {
            Ok(()) => has_begun = true,
            Err(error) if has_begun => {
                return Err(Failure::new(ErrorCode::Unknown, format!("not all keys are deleted: {error}")));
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
                return Err(Failure::new(ErrorCode::Unknown, format!("not all keys are deleted: {error}")));
            }
            // The next listing doesn't contain the deleted keys.
            Some(_) => {
                tokio::time::sleep(retry::PAUSE).await;
                continue;
            }
            None => (after, moved_at) = (page.next_after, Moment::now()),
        }
        if after.is_none() {
            let Some(next) = hidden.take() else {
                shared.sync_what_was_read(KeySpace::Main, executor.arrival, PAGE_TIMEOUT).await?;
                return Ok(Reply::OK);
            };
            prefix = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use jumpgate_types::base::Version;

    use super::*;
    use crate::pool::Pool;

    #[tokio::test]
    async fn a_slow_pattern_lets_other_tasks_run() {
        // A quarter of a million steps for each key.
        let pattern = Pattern::new(format!("*{}b*", "a".repeat(500)).as_bytes());
        let key = "a".repeat(1000).parse().expect("a key");
        let item =
            Item { key, version: Version(1), value_bytes: 0, content_type: None, expires_in_ms: None, value: None };
        let page = Page { items: vec![item; 1000], ..Page::default() };
        let mut charge = CommandCharge::new(&Pool::new(usize::MAX));
        assert!(add_matching(&mut Vec::new(), &page, &pattern, &mut charge).now_or_never().is_none());
    }
}
