//! The lengths of queues, for `/metrics` and for `/v1/cluster/queues`.

use std::cmp::Reverse;
use std::sync::PoisonError;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jumpgate_commands::glob::{Pattern, literal_prefix};
use jumpgate_types::api::{CensusScope, CollectionKind, Database, Item, Key, KeySpace, Page, Scope, collection_length};
use jumpgate_types::base::{Feature, limits};
use serde::Serialize;
use tokio::time::{Instant, timeout};

use super::list::{PageRequest, fetch_page};
use crate::access::{Grant, Role};
use crate::http::answers::{HandlerResult, json};
use crate::http::problem::Problem;
use crate::shared::Shared;
use crate::shared::known_queues::Lengths;

pub(super) const PATH: &str = "/v1/cluster/queues";

/// The longest name of a queue whose length is reported. Names become labels of metrics.
pub const QUEUE_NAME_BYTES_MAX: usize = 256;
/// The most queues that are reported for a database with patterns, and for one without.
const NAMED_MAX: usize = 500;
const UNNAMED_MAX: usize = 10;
/// A database that needs longer is left out. Operators need the other metrics most while a primary is missing.
const AWAITED_FOR: Duration = Duration::from_secs(1);
const ASKED_AT_ONCE: usize = 16;
/// The ends of the keys in which BullMQ records what has happened.
const BULLMQ_RECORDS: [&str; 6] = [":events", ":completed", ":failed", ":marker", ":logs", ":data"];

/// A list, sorted set or stream.
#[derive(Serialize)]
pub(super) struct Queue {
    pub(super) db: u8,
    pub(super) key: String,
    /// `None` while it is empty, and so has no key.
    #[serde(rename = "type")]
    kind: Option<CollectionKind>,
    pub(super) length: u64,
}

/// The queues of all databases, the longest first.
pub(super) async fn handle(shared: &Shared, grant: &Grant) -> HandlerResult {
    if shared.core.is_degraded() {
        return Err(no_quorum());
    }
    let counted = shared.census(CensusScope::DatabasesAtAnyCopy).await.unwrap_or_default().databases;
    let is_used = |database: &Database| {
        counted.iter().any(|it| it.db == database.number()) || !patterns_of(shared, *database).is_empty()
    };
    let mut queues = read(shared, grant, Database::all().filter(is_used)).await;
    queues.sort_by_key(|queue| Reverse(queue.length));
    json(&serde_json::json!({ "queues": queues }))
}

/// The queues that the settings name by pattern.
pub(super) async fn named(shared: &Shared, grant: &Grant) -> Vec<Queue> {
    read(shared, grant, Database::all().filter(|database| !patterns_of(shared, *database).is_empty())).await
}

/// The queues of `databases` that `grant` may read.
async fn read(shared: &Shared, grant: &Grant, databases: impl Iterator<Item = Database>) -> Vec<Queue> {
    let exists = shared.core.level().has(Feature::Databases);
    let databases: Vec<Database> =
        databases.filter(|it| exists && grant.reach().has(KeySpace::Database(*it))).collect();
    let looks = join_all(databases.iter().map(|database| timeout(AWAITED_FOR, look(shared, *database)))).await;
    let mut queues = Vec::new();
    for (database, lengths) in databases.into_iter().zip(looks) {
        let lengths = lengths.ok().and_then(Result::ok).unwrap_or_default();
        for (key, found) in lengths.into_iter().filter(|(key, _)| grant.may_key(Role::Read, key.as_bytes()).is_ok()) {
            let (kind, length) = found.unzip();
            queues.push(Queue { db: database.number(), key, kind, length: length.unwrap_or(0) });
        }
    }
    queues
}

fn patterns_of(shared: &Shared, database: Database) -> Vec<String> {
    shared.settings.get().database_queues[usize::from(database.number())].clone()
}

/// Searches on for the queues of `database`, and reads the lengths of all that are known.
async fn look(shared: &Shared, database: Database) -> Result<Lengths, Problem> {
    let known = || shared.queues[usize::from(database.number())].lock().unwrap_or_else(PoisonError::into_inner);
    let configured = patterns_of(shared, database);
    let is_guessed = configured.is_empty();
    let (patterns, count) = if is_guessed { (vec!["*".to_owned()], UNNAMED_MAX) } else { (configured, NAMED_MAX) };
    known().search_for(&patterns);
    let (names, patterns): (Vec<&String>, Vec<&String>) =
        patterns.iter().partition(|pattern| literal_prefix(pattern.as_bytes()) == pattern.as_bytes());
    let mut lengths = Lengths::new();
    for (nth, text) in patterns.into_iter().enumerate() {
        let (after, limit) = (known().cursors.get(&nth).cloned().flatten(), limits::PAGE_ITEMS_MAX as u32);
        let _charge = shared.pages.reserve_in(Scope::Database(database), limit, false, AWAITED_FOR).await?;
        let page = list(shared, database, &literal_prefix(text.as_bytes()), after, limit).await?;
        let pattern = Pattern::for_keys_of(QUEUE_NAME_BYTES_MAX, text.as_bytes());
        let found = page.items.iter().filter_map(|item| Some((queue_in(item)?, name_of(&item.key)?)));
        let found = found.filter(|(_, name)| pattern.matches(name.as_bytes()));
        let found = found.filter(|(_, name)| !is_guessed || !is_bookkeeping(name));
        lengths.extend(found.map(|(queue, name)| (name.to_owned(), Some(queue))));
        known().cursors.insert(nth, page.next_after);
    }
    let unread: Vec<String> =
        known().names().chain(names.iter().copied()).filter(|name| !lengths.contains_key(*name)).cloned().collect();
    let reads = stream::iter(unread).map(|name| length_of(shared, database, name)).buffer_unordered(ASKED_AT_ONCE);
    lengths.extend(reads.try_collect::<Vec<_>>().await?);
    // A queue that the settings name without wildcards is always reported.
    let named: Lengths = names.into_iter().filter_map(|name| lengths.remove_entry(name)).collect();
    let longest = known().keep_longest(Instant::now(), lengths, count);
    Ok(named.into_iter().chain(longest).collect())
}

/// Lists instead of reading, because a read would count as a use of the key and protect it from eviction.
async fn length_of(
    shared: &Shared,
    database: Database,
    name: String,
) -> Result<(String, Option<(CollectionKind, u64)>), Problem> {
    let page = list(shared, database, name.as_bytes(), None, 1).await?;
    let queue = page.items.first().filter(|item| item.key.name() == name.as_bytes()).and_then(queue_in);
    Ok((name, queue))
}

async fn list(
    shared: &Shared,
    database: Database,
    prefix: &[u8],
    after: Option<Key>,
    limit: u32,
) -> Result<Page, Problem> {
    let request = PageRequest { scope: Scope::Database(database), prefix, after, limit, values: false };
    let page = fetch_page(shared, request, AWAITED_FOR).await?;
    // Without a quorum a page may lack the whole database, and its queues would look empty.
    if page.degraded { Err(no_quorum()) } else { Ok(page) }
}

/// Whether a library of jobs keeps results or past jobs under `name`. No worker waits for those, and they outnumber the
/// queues.
fn is_bookkeeping(name: &str) -> bool {
    let is_of_rq = name.starts_with("rq:") && !name.starts_with("rq:queue:") && !name.starts_with("rq:scheduled:");
    let is_of_bullmq = name.starts_with("bull:") && BULLMQ_RECORDS.iter().any(|end| name.ends_with(end));
    is_of_rq || is_of_bullmq || name.starts_with("_kombu.") || name == "unacked_index"
}

fn queue_in(item: &Item) -> Option<(CollectionKind, u64)> {
    let is_queue = |kind: &_| matches!(kind, CollectionKind::List | CollectionKind::SortedSet | CollectionKind::Stream);
    item.collection().filter(is_queue).zip(item.value.as_deref().map(collection_length))
}

fn name_of(key: &Key) -> Option<&str> {
    std::str::from_utf8(key.name()).ok().filter(|name| name.len() <= QUEUE_NAME_BYTES_MAX)
}

fn no_quorum() -> Problem {
    Problem::not_ready("this node has no quorum")
}
