//! Blocking commands: a client is woken, and then pops.
//!
//! ```text
//! gateway                         primary
//!    ├─ Try ──────────────────────▶ nothing yet; here is your place
//!    ├─ Wait ─────────────────────▶ … a push is ordered …
//!    │◀───────────────────── woken ─┤
//!    ├─ Try, if the client is there ▶ pops, and keeps the job in a hold
//!    ├─▶ client, whose TCP stack acknowledges the reply
//!    ├─ the worker goes on, or nothing fails for a second
//!    └─ Settle ───────────────────▶ deletes the hold, or puts the job back
//! ```
//!
//! A command's handler never waits. It answers nil, as it must inside `MULTI` and scripts. To let it block, give its row a
//! function that says what it [`Wants`]; nil then means "nothing yet".
//!
//! | file | job |
//! |---|---|
//! | `pops` | the rows and handlers of the blocking commands on lists and sorted sets |
//! | `holds` | keeps popped jobs at the primary, and puts them back |
//!
//! The gateway's side is in `crates/requests/src/blocking`.

mod holds;
mod pops;

use std::time::Duration;

pub use holds::SETTLED_AT_ONCE;
use jumpgate_collections::End;
use jumpgate_types::api::{CollectionKind, Key};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{BlockedClient, Blocking, ErrorCode, Failure, Reply, Ticket, Tried, Words};
pub(crate) use pops::COMMANDS;

use crate::args::Args;
use crate::command::DataCommand;
use crate::draft::Draft;
use crate::table;

/// What a command waits for, and how long.
#[derive(Clone, Debug)]
pub struct Wants {
    /// Zero is for ever.
    pub timeout: Duration,
    /// What the client waits for. Clients with the same key and demand share a queue.
    pub demand: Demand,
    /// The end from which it pops, if its reply is all that is left of the jobs.
    pub end: Option<End>,
    /// Rewrites words that mean "from now on", after the first try.
    pub(crate) resolve: Option<Resolve>,
}

/// Gives the words for further tries, if they are others.
pub(crate) type Resolve = fn(Args<'_>, &mut Draft<'_>) -> Result<Option<Words>, Failure>;

/// What clients want of a key. Those with the same demand stand in one queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// Entries of a stream. They take nothing from each other.
    Entries,
    /// The entries of a stream that are new to this consumer group. The first takes them.
    Group(Blob),
    /// Members of such a collection. Each takes at least one.
    Members(CollectionKind),
}

/// How a command that may wait is executed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Manner {
    /// It has waited. A key that has got another type meanwhile is like a missing one.
    has_waited: bool,
    /// What it pops must fit into a hold.
    is_held: bool,
}

impl Wants {
    /// A command that waits for this long, and needs neither a hold nor other words.
    pub(crate) const fn new(timeout: Duration, demand: Demand) -> Self {
        Self { timeout, demand, end: None, resolve: None }
    }
}

impl DataCommand {
    /// What it waits for. `None` if it never waits, or has a wrong argument.
    #[must_use]
    #[inline]
    pub fn wants(&self) -> Option<Wants> {
        self.spec.wants.and_then(|wants| wants(self.args()))
    }

    /// The keys that it waits for, if it [wants](Self::wants) something.
    #[must_use]
    pub fn awaited_keys(&self) -> &[Key] {
        // The second key of a move is its destination.
        if self.spec.keys == table::TWO { &self.keys[..1] } else { &self.keys }
    }
}

/// Executes a step. A wait is a try whose changes the caller drops.
pub(crate) fn execute(step: &Blocking, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    match step {
        Blocking::Try { client, number, holds } => attempt(client, holds.then_some(*number), draft),
        Blocking::Wait { client, .. } => attempt(client, None, draft),
        Blocking::Leave(_) => Ok(Reply::OK),
        Blocking::Settle(settlements) => holds::settle(settlements, draft),
    }
}

/// Executes the command once. With the number of a try, what it pops from a list is held.
fn attempt(client: &BlockedClient, held: Option<u32>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let args = Args::of(&client.call.words, draft.space());
    draft.spend(1 + args.count() / 4 + client.call.words.bytes().len() / 1024, 0)?;
    let spec = table::find(args.get(0)).filter(|spec| spec.takes(args.count()));
    let known = spec.and_then(|spec| Some((spec, spec.wants?(args)?)));
    let (spec, wants) = known.ok_or_else(|| Failure::generic("the key's primary doesn't know this command"))?;
    let (has_waited, held) = (client.ticket.since != Ticket::NEW, held.zip(wants.end));
    draft.manner = Manner { has_waited, is_held: held.is_some() };
    let served = match held {
        Some((number, end)) => holds::pop(draft, client, spec, number, end),
        None => draft.call(spec, args).map(|reply| (reply, None)),
    };
    draft.manner = Manner::default();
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
