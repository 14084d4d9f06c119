//! `/v1/members/{key}`: a page of the members of a collection.

use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use futures_util::Stream;
use jumpgate_commands::internal;
use jumpgate_types::api::members::{Cursor, ExpiringPage, Order, PageAnswer, PageQuery};
use jumpgate_types::api::{self, Error, Key, Operation};
use jumpgate_types::redis::{Attempt, Protocol, Run};
use tokio::time::Instant;

use super::list::read_form;
use crate::access::Role;
use crate::http::answers::value::unexpected;
use crate::http::answers::{HandlerResult, ONLY_POST, ONLY_READ, compress, other_method};
use crate::http::headers::{DEGRADED, TRUE};
use crate::http::problem::Problem;
use crate::http::request::body::Body;
use crate::http::request::call::{Call, key_below, key_named};
use crate::http::request::target::Query;
use crate::shared::Shared;

pub(crate) async fn handle(shared: &Shared, call: &Call) -> HandlerResult {
    if let Some(answer) = other_method(&call.method, ONLY_READ) {
        return answer;
    }
    page(shared, call, key_below("/members/", call.path(), shared.options.key_bytes_max)?, call.query()).await
}

/// A page whose key and parameters are a form in the body. A long key doesn't fit into a URL.
pub(crate) async fn handle_posted<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if let Some(answer) = other_method(&call.method, ONLY_POST) {
        return answer;
    }
    let (form, _charge) = read_form(shared, call, body, &["key", "limit", "cursor", "order"]).await?;
    let name = Query(&form).bytes("key")?.ok_or_else(|| Problem::bad_request("the form has no key"))?;
    page(shared, call, key_named(call.scope(), &name, shared.options.key_bytes_max)?, Query(&form)).await
}

async fn page(shared: &Shared, call: &Call, key: Key, query: Query<'_>) -> HandlerResult {
    call.may_key(shared, Role::Read, key.name())?;
    let order = match query.text("order")?.as_deref() {
        None | Some("score") => Order::Score,
        Some("any") => Order::Any,
        Some(other) => return Err(Problem::bad_request(format!("order={other} is neither score nor any"))),
    };
    let query = PageQuery { limit: query.limit()?, order, cursor: query.cursor(|bytes| Cursor::from_bytes(&bytes))? };
    let timeout = call.timeout(&shared.options)?;
    call.redirect(shared)?;
    let begun = Instant::now();
    let mut charge = shared.pages.reserve(query.limit, true, timeout).await?;
    let timeout = timeout.saturating_sub(begun.elapsed()).max(Duration::from_millis(1));
    let (steps, access) = (vec![internal::page_step(&key, &query)?], call.grant().to_access());
    let run = Run { key: key.clone(), steps, access, protocol: Protocol::default(), settled: 0 };
    let answer = shared.submit(Operation::Run(Attempt::Read, Arc::new(run)), timeout).await?;
    call.confirm(shared)?;
    let api::Response::Run(replies) = &answer else { return Err(unexpected(&answer)) };
    let reply = replies.replies.first();
    let reply = reply.ok_or_else(|| Error::NoQuorum("a surviving copy answers only small pages".to_owned()))?;
    let page = match internal::page_answer(reply)? {
        PageAnswer::Page(page) => page,
        PageAnswer::Missing if replies.degraded => return Err(Problem::no_such_key_degraded()),
        PageAnswer::Missing => return Err(Problem::no_such_key().naming_other_space(call.scope())),
        PageAnswer::String => return Err(Problem::holds_string(&key)),
        PageAnswer::Replaced => return Err(Problem::replaced()),
    };
    let body = serde_json::to_vec(&ExpiringPage::new(page, internal::page_deadlines(reply)))
        .expect("strings and numbers are always JSON");
    shared.pages.settle(&mut charge, true, body.len())?;
    let mut response = compress::page("application/json", body, charge);
    response.headers_mut().extend(replies.degraded.then_some((DEGRADED, TRUE)));
    Ok(response)
}
