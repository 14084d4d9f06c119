//! `OBJECT` and `MEMORY`: how a value is stored.

use std::ops::Range;

use jumpgate_collections::{Head, Set};
use jumpgate_types::api::{CollectionKind, Key};
use jumpgate_types::base::Feature;
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::draft::{Draft, RECORD_BYTES};
use crate::flags::CommandFlags;
use crate::number;
use crate::spec::{Handler, L3, MoreKeys, NO_KEYS, Spec, row};

/// Redis keeps a string up to this size in one allocation with its header.
const EMBEDDED_BYTES_MAX: usize = 44;
const OBJECT_HELP: &[&str] = &[
    "OBJECT <subcommand> <key>. Subcommands are:",
    "ENCODING: Redis' name for the form in which the value is stored.",
    "IDLETIME: the seconds since the last write, or since the last read where keys are evicted.",
    "REFCOUNT: always 1.",
];
const MEMORY_HELP: &[&str] = &[
    "MEMORY <subcommand>. Subcommands are:",
    "STATS: the memory of this node.",
    "USAGE <key> [SAMPLES <count>]: the bytes that a key takes in each copy.",
];

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("memory", L3, -2, "readonly movablekeys", NO_KEYS, "read slow", "server", "4.0.0", "Tells how much memory a key takes",
        Handler::Draft(memory)).with(MoreKeys::Found(key_position)).flagged(CommandFlags::STATS_OF_NODE),
    row("object", L3, -2, "readonly movablekeys", NO_KEYS, "keyspace read slow", "generic", "2.2.3", "Tells how a value is stored",
        Handler::Draft(object)).with(MoreKeys::Found(key_position)),
];

fn key_position(args: Args<'_>) -> Range<usize> {
    2..args.count().min(3)
}

fn help(lines: &[&'static str]) -> Reply {
    Reply::List(lines.iter().copied().map(Reply::status).collect())
}

fn unknown_subcommand(args: Args<'_>, name: &str) -> Failure {
    Failure::generic(format!("unknown subcommand '{:.128}'. Try {name} HELP.", args.text(1)))
}

fn object(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let subcommand = args.text(1).to_ascii_lowercase();
    match (subcommand.as_str(), args.count()) {
        ("help", 2) => return Ok(help(OBJECT_HELP)),
        ("encoding" | "freq" | "idletime" | "refcount", 3) => {}
        ("help" | "encoding" | "freq" | "idletime" | "refcount", _) => {
            return Err(Failure::wrong_arity(&format!("object|{subcommand}")));
        }
        _ => return Err(unknown_subcommand(args, "OBJECT")),
    }
    let key = args.key(2)?;
    match subcommand.as_str() {
        _ if !draft.has(&key)? => Ok(Reply::Null),
        "encoding" => encoding(draft, &key).map(Reply::fixed),
        "idletime" => Ok(Reply::number(draft.idle_micros(&key)? / 1_000_000)),
        "refcount" => Ok(Reply::Number(1)),
        _ => Err(Failure::generic("An LFU maxmemory policy is not selected, access frequency not tracked.")),
    }
}

/// Redis' name for its own small or large form of the type.
fn encoding(draft: &mut Draft<'_>, key: &Key) -> Result<&'static str, Failure> {
    let Some(record) = draft.read(key)? else { return Ok("") };
    Ok(match (record.kind(), Head(&record.value).rows().is_some()) {
        (None, _) if record.is_long_string() => "raw",
        (None, _) if number::integer(&record.value).is_some() => "int",
        (None, _) if record.value.len() <= EMBEDDED_BYTES_MAX => "embstr",
        (None, _) => "raw",
        (Some(CollectionKind::Stream), _) => "stream",
        (Some(CollectionKind::List), true) => "quicklist",
        (Some(CollectionKind::SortedSet), true) => "skiplist",
        (Some(_), true) => "hashtable",
        (Some(CollectionKind::Set), false) => {
            let set: Set = draft.open(key)?;
            if set.range(0..set.len()).all(|member| number::integer(&member).is_some()) { "intset" } else { "listpack" }
        }
        (Some(_), false) => "listpack",
    })
}

fn memory(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    const ELSEWHERE: &str = "`jumpgate status` and /metrics have the nodes' memory";
    let has_subcommands = draft.environment().level.has(Feature::MemoryCommands);
    match (args.upper(1).as_slice(), args.count()) {
        (b"HELP", 2) => return Ok(help(MEMORY_HELP)),
        (b"USAGE", 2) => return Err(Failure::wrong_arity("memory|usage")),
        (b"USAGE", _) => {}
        // Nodes give memory back by themselves.
        (b"PURGE", 2) if has_subcommands => return Ok(Reply::OK),
        (b"DOCTOR" | b"MALLOC-STATS", 2) if has_subcommands => return Ok(Reply::fixed(ELSEWHERE)),
        (b"DOCTOR" | b"STATS" | b"MALLOC-STATS" | b"PURGE", _) => return Err(Failure::generic(ELSEWHERE)),
        _ => return Err(unknown_subcommand(args, "MEMORY")),
    }
    // The size is known without samples.
    for nth in (3..args.count()).step_by(2) {
        if !args.is(nth, "SAMPLES") || nth + 1 == args.count() || args.integer(nth + 1)? < 0 {
            return Err(Failure::syntax());
        }
    }
    let key = args.key(2)?;
    let around = RECORD_BYTES + key.as_bytes().len();
    Ok(draft.read(&key)?.map_or(Reply::Null, |record| Reply::number(around + record.value.len() + record.row_bytes())))
}

#[cfg(test)]
mod tests {
    use jumpgate_types::redis::Reply;

    use crate::testing::Store;

    #[test]
    fn encodings_have_the_names_of_redis() {
        let mut store = Store::new();
        store.reply(&format!("rpush long {}", ["x"; 200].join(" ")));
        store.check(
            "
            mset number 12 text twelve -> OK
            rpush short a -> :1
            object encoding number -> int
            object ENCODING text -> embstr
            object encoding short -> listpack
            object encoding long -> quicklist
            object encoding missing -> nil
            object refcount short -> :1
            object freq short -> ERR An LFU maxmemory policy is not selected
            object encoding -> ERR wrong number of arguments for 'object|encoding' command
            object size short -> ERR unknown subcommand 'size'. Try OBJECT HELP.
            ",
        );
    }

    #[test]
    fn the_memory_of_a_collection_includes_its_rows() {
        let mut store = Store::new();
        store.reply(&format!("rpush jobs {}", vec!["j".repeat(200); 1000].join(" ")));
        let usage = store.reply("memory usage jobs samples 5");
        assert!(matches!(usage, Reply::Number(200_000..300_000)), "{usage:?}");
        store.check("memory usage missing -> nil \n memory usage jobs samples -1 -> ERR syntax error");
    }
}
