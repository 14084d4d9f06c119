//! Commands on all keys. A database lies in one partition, so its primary executes them. The main key space is spread over
//! all partitions, and the gateway lists it.

use jumpgate_types::api::Key;
use jumpgate_types::base::{Blob, Feature, limits};
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::draft::Draft;
use crate::flags::CommandFlags;
use crate::glob::Pattern;
use crate::keys::{KEY_READ, crosses_databases};
use crate::spec::{Handler, L1, NO_KEYS, READ, Spec, row};
pub use crate::spec::{KeyspaceCommand, Scan};

/// The default `COUNT` of `SCAN`. With Redis' 10, a listing would take a hundred times as many round trips.
pub const SCANNED: u32 = 1000;
/// The most keys that one `SCAN` of a database looks at.
const SCANNED_MAX: u32 = 10_000;

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("dbsize", L1, 1, READ, NO_KEYS, KEY_READ, "server", "1.0.0", "Counts the keys",
        Handler::Keyspace(|_| Ok(KeyspaceCommand::Count))),
    row("flushall", L1, -1, "write", NO_KEYS, "keyspace write slow dangerous", "server", "1.0.0", "Deletes all keys",
        Handler::Keyspace(|args| check_flush(args).map(|()| KeyspaceCommand::FlushAll))),
    row("flushdb", L1, -1, "write", NO_KEYS, "keyspace write slow dangerous", "server", "1.0.0", "Deletes all keys of the database",
        Handler::Keyspace(|args| check_flush(args).map(|()| KeyspaceCommand::Flush)))
        .flagged(CommandFlags::FLUSHES_DATABASE),
    row("keys", L1, 2, "readonly", NO_KEYS, "keyspace read slow dangerous", "generic", "1.0.0", "Lists the keys that match a pattern",
        Handler::Keyspace(|args| Ok(KeyspaceCommand::Keys(args.get(1).to_vec())))),
    row("randomkey", L1, 1, "readonly", NO_KEYS, "keyspace read slow", "generic", "1.0.0", "Returns some key",
        Handler::Keyspace(|_| Ok(KeyspaceCommand::Random))),
    row("scan", L1, -2, "readonly", NO_KEYS, "keyspace read slow", "generic", "2.8.0", "Lists keys in parts",
        Handler::Keyspace(parse_scan)).flagged(CommandFlags::ENDS_REDIRECTS),
];

fn check_flush(args: Args<'_>) -> Result<(), Failure> {
    match (args.count(), args.upper(1).as_slice()) {
        (1, _) | (2, b"SYNC" | b"ASYNC") => Ok(()),
        _ => Err(Failure::syntax()),
    }
}

pub(crate) fn parse_cursor(text: &[u8]) -> Result<u64, Failure> {
    str::from_utf8(text).ok().and_then(|cursor| cursor.parse().ok()).ok_or_else(|| Failure::generic("invalid cursor"))
}

fn parse_scan(args: Args<'_>) -> Result<KeyspaceCommand, Failure> {
    let cursor = parse_cursor(args.get(1))?;
    let (mut pattern, mut count, mut type_name, mut with_type) = (None, None, None, false);
    let mut options = 2..args.count();
    while let Some(nth) = options.next() {
        if args.is(nth, "withtype") {
            with_type = true;
            continue;
        }
        options.next().ok_or_else(Failure::syntax)?;
        match args.upper(nth).as_slice() {
            b"MATCH" => pattern = Some(args.get(nth + 1).to_vec()),
            b"COUNT" => {
                let number = u32::try_from(args.integer(nth + 1)?.min(i64::from(u32::MAX)));
                count = Some(number.ok().filter(|count| *count > 0).ok_or_else(Failure::syntax)?);
            }
            b"TYPE" => type_name = Some(args.text(nth + 1).to_ascii_lowercase()),
            _ => return Err(Failure::syntax()),
        }
    }
    Ok(KeyspaceCommand::Scan(Scan { cursor, pattern, count, type_name, with_type }))
}

/// Executes `command` in a database.
pub(crate) fn execute(command: &KeyspaceCommand, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let prefix = command.prefix();
    match command {
        KeyspaceCommand::Count => draft.count().map(Reply::number),
        KeyspaceCommand::Flush => draft.flush().map(|()| Reply::OK),
        KeyspaceCommand::FlushAll => Err(crosses_databases("FLUSHALL inside a transaction or script")),
        KeyspaceCommand::Keys(pattern) => Ok(Reply::List(list(draft, &prefix, pattern, None, Until::End)?.0)),
        KeyspaceCommand::Random => {
            let start = draft.random_start()?;
            let (mut names, _) = list(draft, &prefix, b"*", start, Until::AnyKey(1))?;
            if names.is_empty() {
                (names, _) = list(draft, &prefix, b"*", None, Until::AnyKey(SCANNED))?;
            }
            let nth = draft.random().checked_rem(names.len() as u64);
            Ok(nth.map_or(Reply::Null, |nth| names.swap_remove(nth as usize)))
        }
        KeyspaceCommand::Scan(Scan { cursor, pattern, count, type_name, with_type }) => {
            if *with_type && !draft.environment().level.has(Feature::ScanWithType) {
                return Err(Failure::syntax());
            }
            // If a cursor is forgotten, the listing begins again, and misses nothing.
            let after = if *cursor == 0 { None } else { draft.find_cursor(*cursor)? };
            let (pattern, count) = (pattern.as_deref().unwrap_or(b"*"), count.unwrap_or(SCANNED).min(SCANNED_MAX));
            let (names, reached) = list(draft, &prefix, pattern, after, Until::Count(count))?;
            let needs_types = *with_type || type_name.is_some();
            let names = if needs_types { by_type(draft, names, type_name.as_deref(), *with_type)? } else { names };
            Ok(page(reached.map_or(Ok(0), |reached| draft.open_cursor(reached, *cursor))?, names))
        }
    }
}

/// The reply to `SCAN`.
#[must_use]
pub fn page(cursor: u64, names: Vec<Reply>) -> Reply {
    Reply::List(vec![Reply::text(cursor.to_string()), Reply::List(names)])
}

/// Those of `names` whose keys have the `wanted` type, if there is one. With `with_type` each is followed by its type.
fn by_type(
    draft: &mut Draft<'_>,
    names: Vec<Reply>,
    wanted: Option<&str>,
    with_type: bool,
) -> Result<Vec<Reply>, Failure> {
    let mut kept = Vec::new();
    for name in names {
        let key = if let Reply::Text(name) = &name { Key::in_space(draft.space(), name).ok() } else { None };
        if let Some(key) = key
            && let Some(type_name) = draft.read(&key)?.map(|record| record.type_name())
            && wanted.is_none_or(|wanted| wanted == type_name)
        {
            kept.push(name);
            kept.extend(with_type.then(|| Reply::fixed(type_name)));
        }
    }
    Ok(kept)
}

/// How far a listing goes.
#[derive(Clone, Copy)]
enum Until {
    End,
    /// The first page that has a key. The first page looks at so many.
    AnyKey(u32),
    /// This many keys, or a page that is short because its keys are long or have expired.
    Count(u32),
}

/// Looks at the keys after `after`. Returns the names that match, and the last key if there may be more.
fn list(
    draft: &mut Draft<'_>,
    prefix: &[u8],
    pattern: &[u8],
    mut after: Option<Key>,
    until: Until,
) -> Result<(Vec<Reply>, Option<Key>), Failure> {
    draft.spend(pattern.len() / 64, 0)?;
    let pattern = Pattern::for_keys_of(limits::DATABASE_KEY_BYTES_MAX, pattern);
    let (comparisons, mut names) = (pattern.comparisons_per_byte(), Vec::new());
    let mut left = if let Until::Count(count) = until { count } else { u32::MAX };
    let mut page_size = if let Until::AnyKey(count) = until { count } else { SCANNED };
    loop {
        let asked = left.min(std::mem::replace(&mut page_size, SCANNED));
        let keys;
        (keys, after) = draft.keys(prefix, after, asked)?;
        for key in &keys {
            draft.spend(comparisons * key.name().len() / 256, 0)?;
            if pattern.matches(key.name()) {
                draft.spend(0, size_of::<Reply>() + key.name().len())?;
                names.push(Reply::Text(Blob::from(key.name())));
            }
        }
        left -= asked;
        let is_enough = match until {
            Until::End => false,
            Until::AnyKey(_) => !keys.is_empty(),
            Until::Count(_) => left == 0 || keys.len() < asked as usize,
        };
        if after.is_none() || is_enough {
            return Ok((names, after));
        }
    }
}
