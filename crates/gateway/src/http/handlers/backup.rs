//! `/v1/backup/part` and `/v1/backup/done`, for `jumpgate backup`. The first returns a part of a partition's
//! [snapshot](jumpgate_backup::snapshot), and the second records that a backup is complete.
//!
//! Both routes take a form, and need a token that may read all keys. So the machine that takes backups needs no token
//! that can write.
//!
//! `/v1/backup/excerpt` is for the exports of tokens that reach only some keys.
//!
//! | file | job |
//! |---|---|
//! | `excerpt` | reads a whole snapshot for a client, and streams it |
//! | `filter` | removes the other keys from its parts |

mod excerpt;
mod filter;

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use futures_util::Stream;
use jumpgate_backup::snapshot::{self, Cursor, PART_BYTES};
use jumpgate_types::api::{self, Error, LastBackup, Operation};
use jumpgate_types::base::Blob;
use jumpgate_types::codec;
use jumpgate_types::redis::Attempt;
use tokio::time::Instant;
use warp::http::StatusCode;
use warp::reply::Reply as _;

use super::admin::refuse_forms_of_pages;
use super::list::read_form;
use crate::access::Role;
use crate::http::answers::value::unexpected;
use crate::http::answers::{HandlerResult, ONLY_POST, compress, other_method};
use crate::http::paths::{BACKUP_DONE, BACKUP_EXCERPT};
use crate::http::problem::Problem;
use crate::http::request::body::Body;
use crate::http::request::call::Call;
use crate::http::request::target::Query;
use crate::pool::Charge;
use crate::shared::Shared;
use crate::shared::clock::millis_now;

pub(crate) async fn handle<S, B>(shared: &Arc<Shared>, call: &Call, body: &mut Body<S>, route: &str) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if let Some(answer) = other_method(&call.method, ONLY_POST) {
        return answer;
    }
    refuse_forms_of_pages(call)?;
    if route == BACKUP_EXCERPT {
        let (form, _charge) = read_form(shared, call, body, &["partition", "db", "prefix"]).await?;
        return excerpt::handle(shared, call, &form).await;
    }
    call.may_below(shared, Role::Read, b"")?;
    let timeout = call.timeout(&shared.options)?;
    call.redirect(shared)?;
    if route == BACKUP_DONE {
        let (form, _charge) = read_form(shared, call, body, &["age_ms", "keys", "bytes"]).await?;
        let began_at_ms = millis_now().saturating_sub(number(&form, "age_ms")?);
        let backup = LastBackup::new(began_at_ms, number(&form, "keys")?, number(&form, "bytes")?);
        shared.note_backup(backup, call.arrival, timeout).await?;
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let (form, _charge) = read_form(shared, call, body, &["partition", "cursor"]).await?;
    let cursor = Query(&form).cursor(|bytes| codec::decode(&bytes).ok())?;
    let (answer, charge) = read_part(shared, number(&form, "partition")?, cursor.as_ref(), timeout).await?;
    call.confirm(shared)?;
    Ok(compress::page("application/octet-stream", answer.0, charge))
}

/// The encoded answer of the primary of `partition`, and its memory.
async fn read_part(
    shared: &Shared,
    partition: u16,
    cursor: Option<&Cursor>,
    timeout: Duration,
) -> Result<(Blob, Charge), Problem> {
    let begun = Instant::now();
    let route = shared.route_to(partition).await?;
    let route = route.ok_or_else(|| Problem::bad_request(format!("the cluster has no partition {partition}")))?;
    let mut charge = shared.pages.reserve_bytes(2 * PART_BYTES, true, timeout).await?;
    let timeout = timeout.saturating_sub(begun.elapsed()).max(Duration::from_millis(1));
    let run = Arc::new(snapshot::run(route, cursor));
    let response = shared.submit(Operation::Run(Attempt::Read, run), timeout).await?;
    let api::Response::Run(replies) = &response else { return Err(unexpected(&response)) };
    let no_primary =
        || Error::NoQuorum("a backup needs one; `jumpgate export` saves what the survivors have".to_owned());
    let answer = snapshot::answer_in(replies).ok_or_else(no_primary)?;
    charge.resize(answer.len()).map_err(Error::from)?;
    Ok((answer.clone(), charge))
}

fn number<T: FromStr>(form: &str, name: &str) -> Result<T, Problem> {
    let number = Query(form).text(name)?.and_then(|text| text.parse().ok());
    number.ok_or_else(|| Problem::bad_request(format!("{name} is missing, or no whole number")))
}
