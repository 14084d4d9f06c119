//! `/v1/search`: lists the keys that match a pattern.
//!
//! This is a route of its own, because earlier releases would ignore a parameter of `/v1/kv` and list every key.
//!
//! A request looks at a limited number of keys, however few match. Its cursor says where the next one continues.

use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use futures_util::Stream;
use jumpgate_commands::glob::{Pattern, literal_prefix};
use jumpgate_types::api::json::{Listed, to_base64};
use jumpgate_types::api::{Item, Key, Page};
use jumpgate_types::base::limits;
use serde::Serialize;
use tokio::time::Instant;
use warp::http::Method;

use super::list::{PageRequest, cursor_of, fetch_page, listed, read_form};
use crate::access::Role;
use crate::http::answers::{HandlerResult, compress, other_method};
use crate::http::headers::{DEGRADED, TRUE};
use crate::http::problem::Problem;
use crate::http::request::body::Body;
use crate::http::request::call::Call;
use crate::http::request::target::Query;
use crate::shared::Shared;

const ALLOWED: &str = "GET, HEAD, POST, OPTIONS";
/// The most keys that one request looks at: as many as the largest listing has.
const EXAMINED_MAX: usize = limits::PAGE_ITEMS_MAX;
/// The longest pattern. Its length times that of a key bounds the comparisons for that key.
const PATTERN_BYTES_MAX: usize = 1024;
/// A request ends once its keys may have taken this many comparisons of bytes. Usual keys and patterns stay below.
const COMPARISONS_MAX: usize = 32 << 20;

#[derive(Serialize)]
struct SearchJson {
    items: Vec<Listed>,
    cursor: Option<String>,
    examined: usize,
}

/// POST takes the parameters as a form, because the cursor after a long key doesn't fit into a URL.
pub(crate) async fn handle<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if let Some(answer) = other_method(&call.method, ALLOWED) {
        return answer;
    }
    if call.method != Method::POST {
        return search(shared, call, call.query()).await;
    }
    let (form, _charge) = read_form(shared, call, body, &["match", "limit", "cursor"]).await?;
    search(shared, call, Query(&form)).await
}

async fn search(shared: &Shared, call: &Call, query: Query<'_>) -> HandlerResult {
    let scope = call.scope();
    let pattern = query.bytes("match")?;
    let pattern = pattern.ok_or_else(|| Problem::bad_request("a search needs a pattern, such as match=session:*"))?;
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(Problem::bad_request(format!("the pattern is longer than {PATTERN_BYTES_MAX} bytes")));
    }
    let prefix = literal_prefix(&pattern);
    call.may_below(shared, Role::Read, &prefix)?;
    let pattern = Pattern::for_keys_of(scope.name_bytes_max(), &pattern);
    let mut search = Search::new(pattern, query.limit()? as usize, cursor_of(scope, query)?);
    let timeout = call.timeout(&shared.options)?;
    call.redirect(shared)?;
    let ends = Instant::now() + timeout;
    let mut charge = shared.pages.reserve_in(scope, EXAMINED_MAX as u32, false, timeout).await?;
    // Often all keys with the prefix match. So the first page is no longer than the answer.
    for page_max in [search.limit, EXAMINED_MAX] {
        let limit = page_max.min(EXAMINED_MAX - search.examined) as u32;
        let request = PageRequest { scope, prefix: &prefix, after: search.after.take(), limit, values: false };
        let left = ends.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
        let page = fetch_page(shared, request, left).await?;
        // Match on another thread: one long key can take many milliseconds, and the shards run on the workers.
        let thread = Arc::clone(&shared.searches).acquire_owned().await.map_err(|_| Problem::internal())?;
        let examined = tokio::task::spawn_blocking(move || (search.with(page), charge, thread));
        (search, charge, _) = examined.await.map_err(|_| Problem::internal())?;
        if search.after.is_none() || search.is_full() {
            break;
        }
    }
    call.confirm(shared)?;
    let items = search.found.iter().map(listed).collect();
    let cursor = search.after.map(|key| to_base64(key.as_bytes()));
    let json = SearchJson { items, cursor, examined: search.examined };
    let body = serde_json::to_vec(&json).expect("strings and numbers are always JSON");
    shared.pages.settle(&mut charge, false, body.len())?;
    let mut response = compress::page("application/json", body, charge);
    response.headers_mut().extend(search.is_degraded.then_some((DEGRADED, TRUE)));
    Ok(response)
}

/// The matches of one request so far, and the work that it has done.
struct Search {
    pattern: Pattern,
    limit: usize,
    /// The last key that was looked at. After a page, `None` if no key follows.
    after: Option<Key>,
    found: Vec<Item>,
    found_bytes: usize,
    examined: usize,
    comparisons: usize,
    is_degraded: bool,
}

impl Search {
    const fn new(pattern: Pattern, limit: usize, after: Option<Key>) -> Self {
        let found = Vec::new();
        Self { pattern, limit, after, found, found_bytes: 0, examined: 0, comparisons: 0, is_degraded: false }
    }

    /// Looks at the keys of `page` until the request is full.
    fn with(mut self, page: Page) -> Self {
        self.is_degraded |= page.degraded;
        let per_byte = self.pattern.comparisons_per_byte();
        for item in page.items {
            if self.is_full() {
                return self;
            }
            self.examined += 1;
            self.comparisons += per_byte * item.key.name().len();
            self.after = Some(item.key.clone());
            if self.pattern.matches(item.key.name()) {
                self.found_bytes += item.bytes();
                self.found.push(item);
            }
        }
        Self { after: page.next_after, ..self }
    }

    fn is_full(&self) -> bool {
        self.found.len() >= self.limit
            || self.found_bytes >= limits::PAGE_BYTES_MAX
            || self.examined >= EXAMINED_MAX
            || self.comparisons >= COMPARISONS_MAX
    }
}
