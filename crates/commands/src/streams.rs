//! Commands on streams: their rows, and what their handlers share.
//!
//! | file | commands |
//! |---|---|
//! | `entries`, `trim` | `XADD`, `XDEL`, `XLEN`, `XRANGE`, `XREVRANGE`, `XSETID`, `XTRIM` |
//! | `deletion` | `XACKDEL`, `XDELEX` |
//! | `read` | `XREAD`, `XREADGROUP` |
//! | `groups` | `XGROUP` |
//! | `pending` | `XACK`, `XAUTOCLAIM`, `XCLAIM`, `XPENDING` |
//! | `info` | `XINFO` |
//! | `ids`, `lag` | none: the syntax of IDs, and how far a group has read |

mod deletion;
mod entries;
mod groups;
mod ids;
mod info;
mod lag;
mod pending;
mod read;
mod trim;

#[cfg(test)]
mod tests;

use jumpgate_collections::{StreamEntry, StreamId};
use jumpgate_types::api::Key;
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::draft::Draft;
use crate::events::EventClass;
use crate::flags::CommandFlags;
use crate::spec::{GROW, Handler, L3, L5, MoreKeys, NO_KEYS, ONE, READ, Spec, WRITE, row};

const FAST_WRITE: &str = "write stream fast";
const SLOW_WRITE: &str = "write stream slow";
const SLOW_READ: &str = "read stream slow";
/// The key follows a subcommand.
const SECOND: [i8; 3] = [2, 2, 1];

/// The commands of this family. Only those that add entries, groups or consumers by name are refused by a full node.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("xack", L3, -4, WRITE, ONE, FAST_WRITE, "stream", "5.0.0", "Acknowledges pending entries",
        Handler::Draft(pending::acknowledge)),
    row("xackdel", L5, -6, WRITE, ONE, FAST_WRITE, "stream", "8.2.0", "Acknowledges pending entries, and deletes them",
        Handler::Draft(deletion::acknowledge_and_delete)),
    row("xadd", L3, -5, GROW, ONE, FAST_WRITE, "stream", "5.0.0", "Appends an entry to a stream",
        Handler::Draft(entries::add)),
    row("xautoclaim", L3, -6, WRITE, ONE, FAST_WRITE, "stream", "6.2.0", "Gives idle pending entries to another consumer",
        Handler::Draft(pending::auto_claim)),
    row("xclaim", L3, -6, WRITE, ONE, FAST_WRITE, "stream", "5.0.0", "Gives certain pending entries to another consumer",
        Handler::Draft(pending::claim)),
    row("xdel", L3, -3, WRITE, ONE, FAST_WRITE, "stream", "5.0.0", "Deletes entries",
        Handler::Draft(entries::delete)),
    row("xdelex", L5, -5, WRITE, ONE, FAST_WRITE, "stream", "8.2.0", "Deletes entries, with a rule for those that groups still need",
        Handler::Draft(deletion::delete)),
    row("xgroup", L3, -2, "write", SECOND, SLOW_WRITE, "stream", "5.0.0", "Manages consumer groups and their consumers",
        Handler::Draft(groups::manage)),
    row("xinfo", L3, -2, "readonly", SECOND, SLOW_READ, "stream", "5.0.0", "Describes a stream, its groups or their consumers",
        Handler::Draft(info::describe)),
    row("xlen", L3, 2, READ, ONE, "read stream fast", "stream", "5.0.0", "Counts the entries of a stream",
        Handler::Draft(entries::length)),
    row("xpending", L3, -3, "readonly", ONE, SLOW_READ, "stream", "5.0.0", "Lists the pending entries of a group",
        Handler::Draft(pending::list)),
    row("xrange", L3, -4, "readonly", ONE, SLOW_READ, "stream", "5.0.0", "Returns the entries between two IDs",
        Handler::Draft(|args, draft| entries::range(args, draft, false))),
    row("xread", L3, -4, "readonly blocking movablekeys", NO_KEYS, "read stream slow blocking", "stream", "5.0.0",
        "Returns the entries of streams after given IDs", Handler::Draft(|args, draft| read::read(args, draft, false)))
        .with(MoreKeys::Found(|args| read::keys(args, false))).blocks(|args| read::wants(args, false))
        .flagged(CommandFlags::BLOCK_OPTION),
    row("xreadgroup", L3, -7, "write blocking movablekeys", NO_KEYS, "write stream slow blocking", "stream", "5.0.0",
        "Delivers entries to a consumer of a group", Handler::Draft(|args, draft| read::read(args, draft, true)))
        .with(MoreKeys::Found(|args| read::keys(args, true))).blocks(|args| read::wants(args, true))
        .flagged(CommandFlags::BLOCK_OPTION.union(CommandFlags::UNBLOCKS_ON_DELETE)),
    row("xrevrange", L3, -4, "readonly", ONE, SLOW_READ, "stream", "5.0.0", "Returns the entries between two IDs, newest first",
        Handler::Draft(|args, draft| entries::range(args, draft, true))),
    row("xsetid", L3, -3, GROW, ONE, FAST_WRITE, "stream", "5.0.0", "Sets the last ID of a stream",
        Handler::Draft(entries::set_id)),
    row("xtrim", L3, -4, "write", ONE, SLOW_WRITE, "stream", "5.0.0", "Removes the oldest entries",
        Handler::Draft(entries::trim)),
];

fn now_ms(draft: &Draft<'_>) -> i64 {
    (draft.environment().unix_micros / 1000) as i64
}

fn notify(draft: &mut Draft<'_>, event: &'static str, key: &Key) {
    draft.notify(EventClass::Stream, event, key);
}

fn id_reply(id: StreamId) -> Reply {
    let [mut ms, mut number] = [itoa::Buffer::new(); 2];
    Reply::text([ms.format(id.ms()), "-", number.format(id.0 as u64)].concat())
}

/// An entry's ID, and its fields with their values.
fn entry_reply(draft: &mut Draft<'_>, entry: StreamEntry<'_>) -> Result<Reply, Failure> {
    let words = entry.words().count();
    draft.spend(1 + words / 8, entry.bytes() + (words + 4) * size_of::<Reply>())?;
    let mut words = Vec::with_capacity(words);
    words.extend(entry.words().map(|word| Reply::Text(word.to_blob())));
    Ok(Reply::List(vec![id_reply(entry.id), Reply::List(words)]))
}

/// A list with the reply that `reply_of` makes for each item, whose memory is spent as the list grows.
fn list_reply<T>(
    draft: &mut Draft<'_>,
    items: impl IntoIterator<Item = T>,
    reply_of: impl Fn(T) -> Reply,
) -> Result<Reply, Failure> {
    let replies = items.into_iter().map(reply_of).map(|reply| draft.spend(2, reply.bytes()).map(|()| reply));
    replies.collect::<Result<_, _>>().map(Reply::List)
}

fn entries_reply<'a>(draft: &mut Draft<'_>, entries: impl Iterator<Item = StreamEntry<'a>>) -> Result<Reply, Failure> {
    entries.map(|entry| entry_reply(draft, entry)).collect::<Result<_, _>>().map(Reply::List)
}

/// A count, of which a negative one is 0.
fn count_at(args: Args<'_>, nth: usize) -> Result<usize, Failure> {
    args.integer(nth).map(|count| usize::try_from(count).unwrap_or(0))
}

/// The subcommand in lower case, if it is one of `arities` and has as many arguments. A negative number is a minimum.
fn subcommand(args: Args<'_>, arities: &[(&'static str, i8)]) -> Result<&'static str, Failure> {
    let Some((name, arity)) = arities.iter().find(|(name, _)| args.is(1, name)) else {
        return Err(try_help(args, "unknown subcommand"));
    };
    let least = usize::from(arity.unsigned_abs());
    if args.count() == least || *arity < 0 && args.count() > least {
        return Ok(name);
    }
    Err(Failure::wrong_arity(&format!("{}|{name}", args.text(0).to_ascii_lowercase())))
}

fn subcommand_syntax(args: Args<'_>) -> Failure {
    try_help(args, "unknown subcommand or wrong number of arguments for")
}

fn try_help(args: Args<'_>, what: &str) -> Failure {
    Failure::generic(format!("{what} '{:.128}'. Try {} HELP.", args.text(1), args.text(0).to_ascii_uppercase()))
}

fn help_reply(lines: &[&'static str]) -> Reply {
    Reply::List(lines.iter().copied().map(Reply::status).collect())
}

fn no_such_key() -> Failure {
    Failure::generic("no such key")
}
