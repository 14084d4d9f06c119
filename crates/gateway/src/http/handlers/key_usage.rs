//! `…/usage` and `…/busiest`: what fills a key space, and which of its keys are busy.
//!
//! Nothing is counted before someone asks. A request for the usage measures one page of a listing, and its cursor says
//! where the next one continues.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Buf;
use futures_util::Stream;
use futures_util::future::try_join_all;
use jumpgate_commands::internal::listed_row_bytes;
use jumpgate_types::api::json::to_base64;
use jumpgate_types::api::key_usage::{BusiestKeys, BusyKey, KeyUsage, LargeKey, PrefixUsage, record_bytes};
use jumpgate_types::api::{
    Consistency, Item, Key, NodeAnswer, NodeQuestion, Operation, Page, Response, Unanswered, collection_length,
};
use jumpgate_types::base::text::shortened;
use jumpgate_types::base::{Blob, Level, expiry_size};
use warp::http::Method;

use super::file_guard::{READS_AT_ONCE, is_below_files};
use super::list::{PageRequest, cursor_of, fetch_page, prefix_of, read_form};
use crate::access::Role;
use crate::files::Manifest;
use crate::http::answers::{HandlerResult, ONLY_READ, json, other_method};
use crate::http::problem::Problem;
use crate::http::request::body::Body;
use crate::http::request::call::Call;
use crate::http::request::target::Query;
use crate::shared::Shared;

const ALLOWED: &str = "GET, HEAD, POST, OPTIONS";
/// The keys of one request. The database's other commands wait about a millisecond for their listing.
const STEP_KEYS: u32 = 2000;
/// The bytes that end a prefix.
const SEPARATORS: &[u8] = b":/-_.|";
/// A key counts for its first prefixes, as far as they are this short.
const PREFIXES_OF_KEY_MAX: usize = 8;
const PREFIX_BYTES_MAX: usize = 128;
const NAME_CHARACTERS_MAX: usize = 256;

/// How long the busiest keys are counted by default, and at most.
const COUNTED_FOR: Duration = Duration::from_secs(1);
const COUNTED_FOR_MAX: Duration = Duration::from_secs(30);
/// How long the nodes' counts may take to arrive.
const COUNTS_WITHIN: Duration = Duration::from_secs(1);
const BUSIEST_MAX: usize = 100;

/// POST takes the parameters as a form, because the cursor after a long key doesn't fit into a URL.
pub(crate) async fn usage<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if let Some(answer) = other_method(&call.method, ALLOWED) {
        return answer;
    }
    if call.method != Method::POST {
        return measure_page(shared, call, call.query()).await;
    }
    let (form, _charge) = read_form(shared, call, body, &["prefix", "cursor"]).await?;
    measure_page(shared, call, Query(&form)).await
}

async fn measure_page(shared: &Shared, call: &Call, query: Query<'_>) -> HandlerResult {
    let scope = call.scope();
    let prefix = prefix_of(scope, query)?;
    call.may_below(shared, Role::Read, &prefix)?;
    let after = cursor_of(scope, query)?;
    let timeout = call.timeout(&shared.options)?;
    call.redirect(shared)?;
    let _charge = shared.pages.reserve_in(scope, STEP_KEYS, false, timeout).await?;
    let request = PageRequest { scope, prefix: &prefix, after, limit: STEP_KEYS, values: false };
    let page = fetch_page(shared, request, timeout).await?;
    // Without a quorum a page may lack a whole database, which would look empty.
    if page.degraded {
        return Err(Problem::not_ready("this node has no quorum"));
    }
    let file_sizes = file_sizes(shared, &page, timeout).await?;
    call.confirm(shared)?;
    json(&measure(&page, &file_sizes, shared.core.level()))
}

/// The sizes of the files whose manifests are in `page`. Their chunks have internal keys, which no page shows.
async fn file_sizes(shared: &Shared, page: &Page, timeout: Duration) -> Result<BTreeMap<Key, u64>, Problem> {
    let is_file = |item: &&Item| is_below_files(&item.key) && Manifest::has_type(item.content_type.as_ref());
    let keys: Vec<Key> = page.items.iter().filter(is_file).map(|item| item.key.clone()).collect();
    let mut sizes = BTreeMap::new();
    for keys in keys.chunks(READS_AT_ONCE) {
        let reads = keys.iter().map(|key| {
            shared.submit(Operation::Get { key: key.clone(), consistency: Consistency::Linearizable }, timeout)
        });
        for (key, answer) in keys.iter().zip(try_join_all(reads).await?) {
            if let Response::Value(value) = answer
                && let Some(manifest) = Manifest::read(&value.bytes, value.content_type.as_ref())
            {
                sizes.insert(key.clone(), manifest.size);
            }
        }
    }
    Ok(sizes)
}

fn measure(page: &Page, file_sizes: &BTreeMap<Key, u64>, level: Level) -> KeyUsage {
    let mut usage = KeyUsage::default();
    usage.cursor = page.next_after.as_ref().map(|key| to_base64(key.as_bytes()));
    usage.keys = page.items.len() as u64;
    let bytes_of = |item: &Item| memory_of(item, level) + file_sizes.get(&item.key).unwrap_or(&0);
    let mut sizes: Vec<(&Item, u64)> = page.items.iter().map(|item| (item, bytes_of(item))).collect();
    let mut by_prefix: BTreeMap<&[u8], [u64; 2]> = BTreeMap::new();
    for (item, item_bytes) in &sizes {
        usage.bytes += item_bytes;
        for prefix in prefixes_of(item.key.name()) {
            let [keys, bytes] = by_prefix.entry(prefix).or_default();
            *keys += 1;
            *bytes += item_bytes;
        }
    }
    // Keys are sorted, so only the prefixes of the first and the last one can have keys on other pages.
    let edges = [page.items.first(), page.items.last()];
    let mut complete = Vec::new();
    for (prefix, [keys, bytes]) in by_prefix {
        let is_open = edges.iter().flatten().any(|item| item.key.name().starts_with(prefix));
        let kept = if is_open { &mut usage.prefixes } else { &mut complete };
        kept.extend((is_open || keys > 1).then(|| PrefixUsage { prefix: shown(prefix), keys, bytes }));
    }
    usage.prefixes.extend(KeyUsage::largest_prefixes(complete));
    sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let large = |(item, bytes): (&Item, u64)| {
        let kind = item.collection();
        let length = kind.and(item.value.as_deref()).map(collection_length);
        let length = length.or_else(|| file_sizes.get(&item.key).copied());
        LargeKey { key: shown(item.key.name()), bytes, kind, length }
    };
    usage.largest = sizes.into_iter().take(KeyUsage::LARGEST_MAX).map(large).collect();
    usage
}

/// About what a node accounts for one copy of `item`.
fn memory_of(item: &Item, level: Level) -> u64 {
    let key_bytes = item.key.as_bytes().len();
    let expiry = if item.expires_in_ms.is_some() { expiry_size::added_bytes(level, key_bytes) } else { 0 };
    let record = record_bytes(key_bytes, item.value_bytes as usize, false) + expiry;
    record as u64 + listed_row_bytes(item)
}

fn prefixes_of(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = name.iter().take(PREFIX_BYTES_MAX).enumerate().filter(|(_, byte)| SEPARATORS.contains(byte));
    ends.take(PREFIXES_OF_KEY_MAX).map(|(end, _)| &name[..=end])
}

/// A name for people.
fn shown(name: &[u8]) -> String {
    match std::str::from_utf8(name) {
        Ok(text) => shortened(text, NAME_CHARACTERS_MAX),
        Err(_) => {
            shortened(&name[..name.len().min(NAME_CHARACTERS_MAX + 1)].escape_ascii().to_string(), NAME_CHARACTERS_MAX)
        }
    }
}

/// Lets all nodes count the keys of their Redis clients' commands for a while.
pub(crate) async fn busiest(shared: &Shared, call: &Call) -> HandlerResult {
    if let Some(answer) = other_method(&call.method, ONLY_READ) {
        return answer;
    }
    let prefix = prefix_of(call.scope(), call.query())?;
    call.may_below(shared, Role::Read, &prefix)?;
    let time = call.query().duration("for")?.unwrap_or(COUNTED_FOR).min(COUNTED_FOR_MAX);
    let database = call.scope().space().database();
    let question = NodeQuestion::BusiestKeys { database, millis: time.as_millis() as u32 };
    let mut busiest = BusiestKeys::default();
    busiest.seconds = time.as_secs_f64();
    let mut commands: BTreeMap<Blob, u64> = BTreeMap::new();
    for (node, answer) in shared.core.ask_nodes(question, time + COUNTS_WITHIN).await {
        match answer {
            Ok(NodeAnswer::BusiestKeys(counts)) => {
                counts.into_iter().for_each(|(name, count)| *commands.entry(name).or_default() += count);
            }
            Err(Unanswered::Down) => {}
            _ => busiest.without.push(node),
        }
    }
    call.confirm(shared)?;
    let wanted = commands.into_iter().filter(|(name, _)| name.starts_with(&prefix));
    busiest.keys = wanted.map(|(name, commands)| BusyKey { key: shown(&name), commands }).collect();
    busiest.keys.sort_by_key(|key| Reverse(key.commands));
    busiest.keys.truncate(BUSIEST_MAX);
    json(&busiest)
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Version;

    use super::*;

    #[test]
    fn the_sums_of_prefixes_do_not_depend_on_where_pages_end() {
        let item = |name: String| Item {
            key: name.parse().expect("a key"),
            version: Version(1),
            value_bytes: 100,
            content_type: None,
            expires_in_ms: None,
            value: None,
        };
        let results = (100..130).map(|nth| format!("celery-task-meta-{nth}-a"));
        let jobs = (10..20).map(|nth| format!("rq:job:{nth}"));
        let items: Vec<Item> = results.chain(jobs).chain(["rq:queues".to_owned()]).map(item).collect();
        for page_keys in 1..=items.len() {
            let mut usage = KeyUsage::default();
            for items in items.chunks(page_keys) {
                let page = Page { items: items.to_vec(), next_after: None, degraded: false };
                usage.add(measure(&page, &BTreeMap::new(), Level::NEWEST));
            }
            let found: Vec<_> = usage.distinct_prefixes().into_iter().map(|found| (found.prefix, found.keys)).collect();
            let expected = [("celery-task-meta-", 30), ("rq:", 11), ("rq:job:", 10)];
            assert_eq!(found, expected.map(|(prefix, keys)| (prefix.to_owned(), keys)), "pages of {page_keys}");
        }
    }
}
