//! Blocking commands, such as `BRPOP`, on the primary. A waiting client is only woken; its gateway then sends the pop again.
//!
//! A job that is popped from a list stays in a *hold*, a hidden record, until the gateway *settles* it: the gateway confirms that
//! the job has arrived, or has it put back.
//!
//! ```text
//! gateway                         primary
//!    ├─ Try ──────────────────────▶ nothing yet; here is your place
//!    ├─ Wait ─────────────────────▶ … a push is ordered …
//!    │◀───────────────────── woken ─┤
//!    ├─ Try, if the client is there ▶ pops, and keeps the job in a hold
//!    ├─▶ client, whose TCP stack acknowledges the reply
//!    ├─ the worker goes on, or nothing fails for a second
//!    └─ Settle, alone or with a Try ▶ deletes the hold, or puts the job back
//! ```
//!
//! A command's handler never waits, but answers nil, as it must inside `MULTI` and scripts. To let a command block, give its row a
//! function that returns what the command [`Wants`]; nil then means "nothing yet".
//!
//! | file | job |
//! |---|---|
//! | `pops` | the rows and handlers of the blocking commands on lists and sorted sets |
//! | `holds` | keeps popped jobs at the primary, and puts them back |
//!
//! The gateway's side is in `crates/requests/src/blocking`.

mod holds;
mod pops;

use jumpgate_types::redis::{BlockedClient, Blocking, ErrorCode, Failure, Reply, Ticket, Tried};

pub use self::holds::SETTLED_AT_ONCE;
pub(crate) use self::pops::COMMANDS;
use crate::args::Args;
use crate::dispatch;
use crate::draft::{BlockingMode, Draft};
use crate::spec::Spec;
pub use crate::spec::{Demand, Wants};

/// Finds a command's row by its name. The caller passes it in, because the table of commands lies above this family.
type FindSpec = fn(&[u8]) -> Option<&'static Spec>;

/// Executes a blocking step. A `Wait` is executed like a `Try`, but the caller drops its changes.
pub(crate) fn execute(step: &Blocking, find: FindSpec, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    match step {
        Blocking::Try { client, number, holds } => attempt(client, holds.then_some(*number), find, draft),
        Blocking::Wait { client, .. } => attempt(client, None, find, draft),
        Blocking::Leave(_) => Ok(Reply::OK),
        Blocking::Settle(settlements) => holds::settle(settlements, draft),
    }
}

/// Executes the client's command once. If `held` has the number of a try, jobs that are popped from a list go into a hold.
fn attempt(client: &BlockedClient, held: Option<u32>, find: FindSpec, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let args = Args::of(&client.call.words, draft.space());
    draft.spend(1 + args.count() / 4 + client.call.words.bytes().len() / 1024, 0)?;
    let spec = find(args.get(0)).filter(|spec| spec.takes(args.count()));
    let known = spec.and_then(|spec| Some((spec, spec.wants?(args)?)));
    let (spec, wants) = known.ok_or_else(|| Failure::generic("the key's primary doesn't know this command"))?;
    let has_waited = client.ticket.since != Ticket::NEW;
    let held = held.zip(wants.end);
    draft.blocking = BlockingMode { has_waited, is_held: held.is_some() };
    let served = match held {
        Some((number, end)) => holds::pop(draft, client, spec, number, end),
        None => dispatch::call(spec, args, draft).map(|reply| (reply, None)),
    };
    draft.blocking = BlockingMode::default();
    match served {
        Ok((Reply::Null | Reply::NullList, _)) => {}
        Err(failure) if has_waited && wants.demand == Demand::Entries && failure.code == ErrorCode::WrongType => {}
        served => return served.map(|(reply, held)| Tried::Served { reply, held }.into_reply()),
    }
    let words = wants.resolve.filter(|_| !has_waited).map(|resolve| resolve(args, draft)).transpose()?.flatten();
    let since = if has_waited { client.ticket.since } else { draft.environment().unix_micros };
    Ok(Tried::NotYet { since, words }.into_reply())
}

#[cfg(test)]
mod tests;
