//! GET of `/v1/kv`: lists keys in pages.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Buf;
use futures_util::Stream;
use jumpgate_commands::internal;
use jumpgate_types::api::json::{Listed, to_base64};
use jumpgate_types::api::{self, Item, Key, Operation, Page, RESERVED, Scope};
use jumpgate_types::base::{Blob, limits};
use tokio::time::Instant;

use crate::access::Role;
use crate::http::answers::compress;
use crate::http::answers::value::unexpected;
use crate::http::answers::{HandlerResult, ONLY_POST, other_method};
use crate::http::headers::{DEGRADED, TRUE};
use crate::http::problem::Problem;
use crate::http::request::body::{Body, BodyLimit};
use crate::http::request::call::Call;
use crate::http::request::target::Query;
use crate::pool::Charge;
use crate::shared::Shared;
use crate::shared::pages::hide_reserved;

const ALLOWED: &str = "GET, HEAD, DELETE, OPTIONS";

pub(crate) async fn handle(shared: &Shared, call: &Call) -> HandlerResult {
    if let Some(answer) = other_method(&call.method, ALLOWED) {
        return answer;
    }
    list(shared, call, call.query()).await
}

/// A listing whose parameters are a form in the body. The prefix or the cursor of a long key doesn't fit into a URL.
pub(crate) async fn handle_posted<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if let Some(answer) = other_method(&call.method, ONLY_POST) {
        return answer;
    }
    let (form, _charge) = read_form(shared, call, body, &["prefix", "limit", "cursor", "values"]).await?;
    list(shared, call, Query(&form)).await
}

/// The body, which must be a form with only the `allowed` parameters, and the memory that it holds.
pub(super) async fn read_form<S, B>(
    shared: &Shared,
    call: &Call,
    body: &mut Body<S>,
    allowed: &[&str],
) -> Result<(String, Charge), Problem>
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    call.query().only(&["timeout"])?;
    let limit = BodyLimit::Batch(limits::BATCH_BYTES_MIN);
    let (bytes, charge) = body.read_within(limit, &shared.options, &shared.pool).await?;
    let form = std::str::from_utf8(&bytes).map_err(|_| Problem::bad_request("the body is not percent-encoded"))?;
    // Refuse unknown parameters. Otherwise a JSON body would be ignored as one, and the request would list every key.
    Query(form).only(allowed)?;
    Ok((form.to_owned(), charge))
}

async fn list(shared: &Shared, call: &Call, query: Query<'_>) -> HandlerResult {
    let scope = call.scope();
    let prefix = prefix_of(scope, query)?;
    call.may_below(shared, Role::Read, &prefix)?;
    let limit = query.limit()?;
    let after = cursor_of(scope, query)?;
    let values = query.switch("values")?;
    let timeout = call.timeout(&shared.options)?;
    call.redirect(shared)?;
    let begun = Instant::now();
    let mut charge = shared.pages.reserve_in(scope, limit, values, timeout).await?;
    let timeout = timeout.saturating_sub(begun.elapsed()).max(Duration::from_millis(1));
    let page = fetch_page(shared, PageRequest { scope, prefix: &prefix, after, limit, values }, timeout).await?;
    call.confirm(shared)?;
    let degraded = page.degraded;
    let body = page_json(page, values);
    shared.pages.settle(&mut charge, values, body.len())?;
    let mut response = compress::page("application/json", body, charge);
    if degraded {
        response.headers_mut().insert(DEGRADED, TRUE);
    }
    Ok(response)
}

/// The parameter `prefix`; empty by default.
pub(crate) fn prefix_of(scope: Scope, query: Query<'_>) -> Result<Cow<'_, [u8]>, Problem> {
    let prefix = query.bytes("prefix")?.unwrap_or_default();
    let bytes_max = scope.name_bytes_max();
    if prefix.len() > bytes_max {
        return Err(Problem::bad_request(format!("the prefix is longer than any key can be ({bytes_max} bytes)")));
    }
    Ok(prefix)
}

/// The parameter `cursor`: the stored bytes of the key after which the page begins.
pub(crate) fn cursor_of(scope: Scope, query: Query<'_>) -> Result<Option<Key>, Problem> {
    query.cursor(|bytes| Key::from_stored(&bytes).filter(|key| key.is_text() || Scope::of(key) == scope))
}

/// Up to `limit` keys whose names begin with `prefix`, behind `after`.
pub(crate) struct PageRequest<'a> {
    pub(crate) scope: Scope,
    pub(crate) prefix: &'a [u8],
    pub(crate) after: Option<Key>,
    pub(crate) limit: u32,
    /// Whether the page has the values, too.
    pub(crate) values: bool,
}

/// One page of keys. Internal keys are included only if the prefix begins with the reserved prefix.
pub(crate) async fn fetch_page(shared: &Shared, request: PageRequest<'_>, timeout: Duration) -> Result<Page, Problem> {
    let PageRequest { scope, prefix, after, limit, values } = request;
    let list = Operation::List { prefix: Blob::from(scope.stored_prefix(prefix)), after, limit, values };
    let mut page = match shared.submit(list, timeout).await? {
        api::Response::Page(page) => page,
        other => return Err(unexpected(&other)),
    };
    if scope == Scope::Text && !prefix.starts_with(RESERVED.as_bytes()) {
        hide_reserved(&mut page);
    }
    Ok(page)
}

/// Serializes a page as [`jumpgate_types::api::json::PageJson`]. Each value is dropped once it is written, to limit the
/// memory.
fn page_json(page: Page, values: bool) -> Vec<u8> {
    let bytes = page.items.iter().map(|item| item.bytes() + item.value.as_ref().map_or(0, |value| value.len() / 3 + 4));
    let mut json = Vec::with_capacity(bytes.sum::<usize>() + 64);
    json.extend_from_slice(b"{\"items\":[");
    for (nth, item) in page.items.into_iter().enumerate() {
        if nth > 0 {
            json.push(b',');
        }
        let mut listed = listed(&item);
        listed.members = values.then(|| internal::listed_members(&item)).flatten();
        write_json(&mut json, &listed);
    }
    json.extend_from_slice(b"],\"cursor\":");
    write_json(&mut json, &page.next_after.map(|key| to_base64(key.as_bytes())));
    json.push(b'}');
    json
}

/// An item as JSON, without its members.
pub(super) fn listed(item: &Item) -> Listed {
    let mut listed = Listed::of(item);
    listed.json.size += internal::listed_row_bytes(item);
    listed
}

fn write_json(json: &mut Vec<u8>, value: &impl serde::Serialize) {
    serde_json::to_writer(json, value).expect("strings and numbers are always JSON");
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::ContentType;
    use jumpgate_types::api::json::PageJson;
    use jumpgate_types::base::Version;

    use super::*;

    #[test]
    fn a_page_is_written_as_its_description_says() {
        let item = |key: &str, value: Option<&[u8]>| Item {
            key: key.parse().expect("a key"),
            version: Version(7),
            value_bytes: 3,
            content_type: ContentType::new("text/plain"),
            expires_in_ms: value.map(|_| 5),
            value: value.map(Blob::from),
        };
        let items = vec![item("a\"\\", None), item("b", Some(b"one")), item("c", Some(&[0; 5000]))];
        for items in [items, Vec::new()] {
            for next_after in [None, items.last().map(|item| item.key.clone())] {
                let page = Page { items: items.clone(), next_after, degraded: false };
                let expected = serde_json::to_vec(&PageJson::from(&page)).expect("it is JSON");
                assert_eq!(page_json(page, true), expected);
            }
        }
    }
}
