//! `/v1/db/{n}/follow`: applies a [batch](jumpgate_commands::follow) of the commands of a Redis, for `jumpgate import`.

use bytes::Buf;
use futures_util::Stream;
use jumpgate_commands::args::Args;
use jumpgate_commands::follow::{NOT_APPLIED, step_in};
use jumpgate_commands::renames::Resolved;
use jumpgate_types::api::KeySpace;
use jumpgate_types::api::follow::mark_key;
use jumpgate_types::base::limits;
use jumpgate_types::redis::{Failure, Reply};
use memchr::memmem::find_iter;
use tokio::task::spawn_blocking;
use warp::Reply as _;

use super::admin::refuse_forms_of_pages;
use super::restore::execute;
use crate::access::Role;
use crate::http::answers::{HandlerResult, ONLY_POST, other_method};
use crate::http::problem::Problem;
use crate::http::request::body::{Body, BodyLimit};
use crate::http::request::call::Call;
use crate::shared::Shared;

/// The longest command, and the others of its batch.
const BODY_BYTES_MAX: usize = limits::COMMAND_BYTES_MAX + (2 << 20);
/// The memory of a parsed command and of one of its words, in lists that grow.
const COMMAND_BYTES: usize = 256;
const WORD_BYTES: usize = 32;

pub(crate) async fn handle<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if let Some(answer) = other_method(&call.method, ONLY_POST) {
        return answer;
    }
    refuse_forms_of_pages(call)?;
    call.refuse_all_but_parameters(&[])?;
    let database = call.scope().space().database().ok_or_else(Problem::no_such_path)?;
    // A batch may have `FLUSHDB`, which needs this role.
    call.may_below(shared, Role::Admin, b"")?;
    call.redirect(shared)?;
    let (bytes, mut charge) = body.read_within(BodyLimit::Value(BODY_BYTES_MAX), &shared.options, &shared.pool).await?;
    let parse = move || charge.add(parsed_bytes(&bytes)).map(|()| (step_in(&bytes), charge));
    let (step, charge) = spawn_blocking(parse).await.map_err(|_| Problem::internal())??;
    let step = step.map_err(|why| Problem::bad_request(format!("the body is no batch: {why}")))?;
    // A batch has the commands' own names, so it would be a way around `rename-command`.
    let mut commands = step.calls().iter().map(|call| Args::of(&call.words, KeySpace::Main));
    if let Some(renamed) = commands.find(|args| shared.process.renames.resolve(*args) != Resolved::Usual) {
        let name = renamed.get(0).escape_ascii();
        return Err(Failure::generic(format!("{name} {NOT_APPLIED}: the server has a rename-command for it")).into());
    }
    call.confirm(shared)?;
    let reply = execute(shared, call, mark_key(database), step, &shared.restores).await;
    drop(charge);
    match reply {
        Some(Reply::Text(answer)) => Ok(answer.to_vec().into_response()),
        Some(Reply::Error(failure)) => Err(failure.into()),
        _ => Err(Problem::internal()),
    }
}

/// The most memory that parsing a batch takes beside its two charged copies. Each command and word begins a line.
fn parsed_bytes(batch: &[u8]) -> usize {
    batch.len() + find_iter(batch, b"\n*").count() * COMMAND_BYTES + find_iter(batch, b"\n$").count() * WORD_BYTES
}
