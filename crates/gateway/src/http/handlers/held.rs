//! GET of `/v1/held`: lists the jobs that a blocking command has popped but its worker hasn't confirmed, so that an
//! export can put them back into their lists.
//!
//! `/v1/db/{n}/held` lists the jobs of one database, and `/v1/binary/held` those of the main key space, also from lists
//! whose names aren't text.

use jumpgate_types::api::held::{HeldJson, HeldPageJson};
use jumpgate_types::api::json::to_base64;
use jumpgate_types::api::{self, Database, Key, Operation, Scope};
use jumpgate_types::base::Blob;
use jumpgate_types::codec;
use jumpgate_types::redis::Hold;

use crate::access::Role;
use crate::http::answers::value::unexpected;
use crate::http::answers::{HandlerResult, ONLY_READ, compress, other_method};
use crate::http::headers::{DEGRADED, TRUE};
use crate::http::request::call::Call;
use crate::shared::Shared;

pub(crate) async fn handle(shared: &Shared, call: &Call) -> HandlerResult {
    if let Some(answer) = other_method(&call.method, ONLY_READ) {
        return answer;
    }
    let query = call.query();
    let prefix = query.bytes("prefix")?.unwrap_or_default();
    call.may_below(shared, Role::Read, &prefix)?;
    let (limit, after) = (query.limit()?, query.cursor(|bytes| Key::from_stored(&bytes).filter(Key::is_hold))?);
    let timeout = call.timeout(&shared.options)?;
    call.redirect(shared)?;
    let mut charge = shared.pages.reserve(limit, true, timeout).await?;
    let holds = match call.scope() {
        Scope::Text => Blob::from(&Database::HOLDS.prefix()[..]),
        scope => Blob::from(&Key::holds_of(scope.space())[..]),
    };
    let list = Operation::List { prefix: holds, after, limit, values: true };
    let page = match shared.submit(list, timeout).await? {
        api::Response::Page(page) => page,
        other => return Err(unexpected(&other)),
    };
    call.confirm(shared)?;
    let holds = page.items.into_iter().filter_map(|item| codec::decode::<Hold>(&item.value?).ok());
    let items = holds.filter(|hold| hold.list.name().starts_with(&prefix)).map(HeldJson::from).collect();
    let cursor = page.next_after.map(|key| to_base64(key.as_bytes()));
    let body = serde_json::to_vec(&HeldPageJson { items, cursor }).expect("strings and numbers are always JSON");
    shared.pages.settle(&mut charge, true, body.len())?;
    let mut response = compress::page("application/json", body, charge);
    if page.degraded {
        response.headers_mut().insert(DEGRADED, TRUE);
    }
    Ok(response)
}
