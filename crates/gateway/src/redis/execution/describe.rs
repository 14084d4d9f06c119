//! `COMMAND`: describes the commands of the table.

use jumpgate_commands::args::Args;
use jumpgate_commands::glob::Pattern;
use jumpgate_commands::number;
use jumpgate_commands::table::{self, Handler, MoreKeys, Spec};
use jumpgate_types::api::KeySpace;
use jumpgate_types::redis::Words;
use jumpgate_types::redis::{Failure, Reply};

/// The most names or patterns that `COMMAND` and `CONFIG GET` take. Each adds much more to the work than to the command.
const NAMES_MAX: usize = 1000;

/// Redis' flags for the keys of commands, where they aren't `RO access` for a read or `RW access update` for a write. Those after `|` are
/// for all keys but the first.
#[rustfmt::skip]
const KEY_FLAGS: &[(&str, &str)] = &[
    ("RO", "exists hexists hlen hstrlen llen scard sismember strlen touch type watch xlen zcard"),
    ("RW update", "expire expireat geoadd hexpire hexpireat hmset hpersist hpexpire hpexpireat hset hsetex lset persist pexpire pexpireat \
        setrange xack xadd xclaim xsetid zadd"),
    ("RW update delete", "xackdel"),
    ("RW insert", "append hsetnx linsert lpush lpushx pfadd rpush rpushx sadd"),
    ("RW delete", "hdel lrem ltrim srem xautoclaim xdel xdelex xtrim zrem zremrangebylex zremrangebyrank zremrangebyscore"),
    ("RW access delete", "blmpop blpop brpop bzmpop bzpopmax bzpopmin getdel hgetdel lmpop lpop rpop spop zmpop zpopmax zpopmin"),
    ("OW update", "mset msetex psetex restore restore-asking set setex"),
    ("OW insert", "msetnx setnx"),
    ("RM delete", "del unlink"),
    ("OW update|RO access", "bitop geosearchstore sdiffstore sinterstore sunionstore zdiffstore zinterstore zrangestore zunionstore"),
    ("RO access|OW update", "copy georadius georadiusbymember sort"),
    ("RW access delete|RW insert", "blmove brpoplpush lmove rpoplpush smove"),
    ("RW access delete|OW update", "rename"),
    ("RW access delete|OW insert", "renamenx"),
    ("RW access insert|RO access", "pfmerge"),
];

/// Redis' tips, as long as each node answers for the whole cluster.
#[rustfmt::skip]
const TIPS: &[(&str, &str)] = &[
    ("nondeterministic_output", "dump hpttl hrandfield hscan httl info lastsave pttl randomkey scan spop srandmember sscan time ttl xadd \
        xautoclaim xclaim xpending xtrim zrandmember zscan"),
    ("nondeterministic_output_order", "command hgetall hkeys hvals keys sdiff sinter smembers sunion"),
    ("request_policy:multi_shard", "mget"),
    ("request_policy:multi_shard response_policy:agg_sum", "del exists touch unlink"),
    ("request_policy:multi_shard response_policy:all_succeeded", "mset msetex"),
];

/// The tips that differ where a node answers only for its own hash slots. Some clients choose nodes by them.
#[rustfmt::skip]
const TIPS_FOR_OWN_SLOTS: &[(&str, &str)] = &[
    ("request_policy:all_shards response_policy:agg_sum", "dbsize"),
    ("request_policy:all_shards response_policy:all_succeeded", "flushall flushdb"),
    ("request_policy:all_shards nondeterministic_output_order", "keys"),
    ("request_policy:all_shards response_policy:special nondeterministic_output", "randomkey"),
    ("nondeterministic_output request_policy:special response_policy:special", "scan"),
    ("nondeterministic_output request_policy:all_shards response_policy:special", "info"),
];

fn entry_in(table: &[(&'static str, &'static str)], spec: &Spec) -> Option<&'static str> {
    table.iter().find(|(_, names)| words(names).any(|name| name == spec.name)).map(|(entry, _)| *entry)
}

fn key_flags(spec: &Spec, is_first: bool) -> Reply {
    let all = entry_in(KEY_FLAGS, spec).unwrap_or(if spec.is_write() { "RW access update" } else { "RO access" });
    let (first, others) = all.split_once('|').unwrap_or((all, all));
    Reply::Set(words(if is_first { first } else { others }).map(Reply::status).collect())
}

pub(super) fn check_count(names: usize) -> Result<(), Failure> {
    if names > NAMES_MAX { Err(Failure::generic(format!("ask for at most {NAMES_MAX} names at once"))) } else { Ok(()) }
}

/// `COMMAND` and its subcommands, at a node that may answer only for its own hash slots.
pub(super) fn describe(words: &[Vec<u8>], own_slots_only: bool) -> Result<Reply, Failure> {
    let details = |spec: &Spec| details(spec, own_slots_only);
    let Some((subcommand, names)) = words.split_first() else {
        return Ok(Reply::List(table::all().iter().copied().map(details).collect()));
    };
    let found = || check_count(names.len()).map(|()| names.iter().map(|name| table::find(name)));
    match subcommand.to_ascii_lowercase().as_slice() {
        b"count" => Ok(Reply::number(table::all().len())),
        b"list" => list(names),
        b"info" if names.is_empty() => Ok(Reply::List(table::all().iter().copied().map(details).collect())),
        b"info" => Ok(Reply::List(found()?.map(|spec| spec.map_or(Reply::NullList, details)).collect())),
        b"docs" if names.is_empty() => Ok(Reply::Map(table::all().iter().copied().map(documentation).collect())),
        b"docs" => Ok(Reply::Map(found()?.flatten().map(documentation).collect())),
        b"getkeys" => Ok(Reply::List(keys_of(names)?.1)),
        b"getkeysandflags" => {
            let (spec, keys) = keys_of(names)?;
            let flagged =
                keys.into_iter().enumerate().map(|(nth, key)| Reply::List(vec![key, key_flags(spec, nth == 0)]));
            Ok(Reply::List(flagged.collect()))
        }
        _ => {
            Err(Failure::generic("unknown subcommand; there are COUNT, DOCS, GETKEYS, GETKEYSANDFLAGS, INFO and LIST"))
        }
    }
}

/// The row and the keys of the command with these words.
fn keys_of(words: &[Vec<u8>]) -> Result<(&'static Spec, Vec<Reply>), Failure> {
    let spec = words.first().and_then(|name| table::find(name));
    let spec = spec.ok_or_else(|| Failure::generic("invalid command specified"))?;
    if !spec.takes(words.len()) {
        return Err(Failure::generic("invalid number of arguments specified for command"));
    }
    if let Handler::Script = spec.handler {
        let count = number::integer(&words[2]).and_then(|count| usize::try_from(count).ok());
        // As in Redis, a wrong number means no keys.
        let keys = count.and_then(|count| words[3..].get(..count)).unwrap_or_default();
        return Ok((spec, keys.iter().map(|key| Reply::Text(key.as_slice().into())).collect()));
    }
    let all: Words = words.iter().collect();
    let keys = spec.key_positions(Args::of(&all, KeySpace::Main))?.filter_map(|place| words.get(place));
    let keys: Vec<Reply> = keys.map(|key| Reply::Text(key.as_slice().into())).collect();
    if keys.is_empty() { Err(Failure::generic("the command has no key arguments")) } else { Ok((spec, keys)) }
}

/// `COMMAND LIST`, with the words after it.
fn list(filter: &[Vec<u8>]) -> Result<Reply, Failure> {
    let names = |is_listed: &dyn Fn(&Spec) -> bool| {
        Ok(Reply::List(
            table::all().iter().filter(|spec| is_listed(spec)).map(|spec| Reply::fixed(spec.name)).collect(),
        ))
    };
    let (kind, argument) = match filter {
        [] => return names(&|_| true),
        [by, kind, argument] if by.eq_ignore_ascii_case(b"filterby") => (kind, argument.to_ascii_lowercase()),
        _ => return Err(Failure::generic("syntax error")),
    };
    match kind.to_ascii_lowercase().as_slice() {
        b"module" => names(&|_| false),
        b"aclcat" => names(&|spec| words(spec.categories).any(|category| category.as_bytes() == argument)),
        b"pattern" => {
            let pattern = Pattern::new(&argument);
            names(&|spec| pattern.matches(spec.name.as_bytes()))
        }
        _ => Err(Failure::generic("syntax error")),
    }
}

fn words(text: &'static str) -> impl Iterator<Item = &'static str> {
    text.split(' ').filter(|word| !word.is_empty())
}

fn details(spec: &Spec, own_slots_only: bool) -> Reply {
    let tips = entry_in(TIPS_FOR_OWN_SLOTS, spec).filter(|_| own_slots_only).or_else(|| entry_in(TIPS, spec));
    let [first, last, step] = spec.keys.map(|place| Reply::Number(i64::from(place)));
    let categories = words(spec.categories).map(|word| Reply::text(format!("@{word}")));
    Reply::List(vec![
        Reply::fixed(spec.name),
        Reply::Number(i64::from(spec.arity)),
        Reply::Set(spec.flags.names().map(Reply::status).collect()),
        first,
        last,
        step,
        Reply::Set(categories.collect()),
        Reply::List(words(tips.unwrap_or_default()).map(Reply::fixed).collect()),
        Reply::List(key_specifications(spec)),
        Reply::List(Vec::new()),
    ])
}

/// The positions of keys in the form of Redis 7.
fn key_specifications(spec: &Spec) -> Vec<Reply> {
    let [first, last, step] = spec.keys.map(i64::from);
    // Here the last position is relative to the first.
    let last = if last < 0 { last } else { last - first };
    let fixed = (first > 0).then_some((first, "range", [("lastkey", last), ("keystep", step), ("limit", 0)]));
    let (counted, width) = (spec.key_count_position(), if let MoreKeys::CountedPairs = spec.more_keys { 2 } else { 1 });
    let counted = counted.map(|at| (at as i64, "keynum", [("keynumidx", 0), ("firstkey", 1), ("keystep", width)]));
    fixed.into_iter().chain(counted).map(|(index, kind, range)| key_specification(spec, index, kind, range)).collect()
}

fn key_specification(spec: &Spec, index: i64, kind: &'static str, range: [(&'static str, i64); 3]) -> Reply {
    let named = |name, value| (Reply::fixed(name), value);
    let place = vec![named("index", Reply::Number(index))];
    let range = range.map(|(name, number)| named(name, Reply::Number(number)));
    let way = |kind, specification| Reply::Map(vec![named("type", Reply::fixed(kind)), named("spec", specification)]);
    let flags = if spec.is_write() { "RW" } else { "RO" };
    Reply::Map(vec![
        named("flags", Reply::Set(vec![Reply::status(flags)])),
        named("begin_search", way("index", Reply::Map(place))),
        named("find_keys", way(kind, Reply::Map(range.to_vec()))),
    ])
}

fn documentation(spec: &Spec) -> (Reply, Reply) {
    let facts = [("summary", spec.summary), ("since", spec.since), ("group", spec.group)];
    let facts = facts.map(|(name, value)| (Reply::fixed(name), Reply::fixed(value)));
    (Reply::fixed(spec.name), Reply::Map(facts.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(words: &[Vec<u8>]) -> Result<Reply, Failure> {
        super::describe(words, false)
    }

    fn words(words: &[&str]) -> Vec<Vec<u8>> {
        words.iter().map(|word| word.as_bytes().to_vec()).collect()
    }

    #[test]
    fn commands_are_described_with_their_keys() {
        let keys = describe(&words(&["GETKEYS", "MSET", "a", "1", "b", "2"]));
        assert_eq!(keys, Ok(Reply::List(vec![Reply::fixed("a"), Reply::fixed("b")])));
        assert!(describe(&words(&["getkeys", "ping"])).is_err() && describe(&words(&["getkeys", "get"])).is_err());
        let Ok(Reply::List(found)) = describe(&words(&["info", "get", "psync"])) else { panic!("no list") };
        assert!(matches!(found.as_slice(), [Reply::List(details), Reply::NullList] if details.len() == 10));
        assert_eq!(describe(&words(&["count"])), Ok(Reply::number(table::all().len())));
    }
}
