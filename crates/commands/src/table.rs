//! The table of all commands, by name. It joins the rows of the families, each of which has them beside its handlers.
//!
//! No family imports this file. The types and helpers for writing a row are in `spec.rs`.

use std::sync::LazyLock;

pub use crate::spec::{Handler, MoreKeys, Spec};

/// The rows of each family.
#[rustfmt::skip]
static FAMILIES: &[&[Spec]] = &[
    crate::bitmaps::COMMANDS,
    crate::blocking::COMMANDS,
    crate::connection::COMMANDS,
    crate::dump::COMMANDS,
    crate::geo::COMMANDS,
    crate::hashes::COMMANDS,
    crate::hashes::expiry::COMMANDS,
    crate::hyperloglog::COMMANDS,
    crate::keys::COMMANDS,
    crate::keyspace::COMMANDS,
    crate::lcs::COMMANDS,
    crate::lists::COMMANDS,
    crate::object::COMMANDS,
    crate::pubsub::COMMANDS,
    crate::scripting::COMMANDS,
    crate::sets::COMMANDS,
    crate::sort::COMMANDS,
    crate::sorted_sets::COMMANDS,
    crate::streams::COMMANDS,
    crate::strings::COMMANDS,
];

/// The rows of all families, sorted by name.
static ALL: LazyLock<Vec<&'static Spec>> = LazyLock::new(|| {
    let mut all: Vec<&Spec> = FAMILIES.iter().copied().flatten().collect();
    all.sort_by_key(|spec| spec.name);
    all
});

/// The size of [`POSITIONS`], of which about a quarter is used.
const SLOTS: usize = 1024;

/// A command, and its position in [`ALL`].
type Row = (u16, &'static Spec);

/// A hash table of all commands. A command is in the first free slot from that of its name on.
static POSITIONS: LazyLock<Box<[Option<Row>; SLOTS]>> = LazyLock::new(|| {
    let mut slots = Box::new([None; SLOTS]);
    for (position, spec) in (0..).zip(all()) {
        let free = (slot_of(spec.name.as_bytes())..).map(|slot| slot % SLOTS).find(|slot| slots[*slot].is_none());
        slots[free.unwrap_or_default()] = Some((position, *spec));
    }
    slots
});

/// Ignores the case, and reads only a few bytes.
fn slot_of(name: &[u8]) -> usize {
    let byte = |place: usize| name.get(place).map_or(0, |byte| byte | 0x20);
    let length = name.len();
    let bytes = [byte(0), byte(1), byte(2), byte(length / 2), byte(length.wrapping_sub(1)), length as u8, 0, 0];
    (u64::from_le_bytes(bytes).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOTS.ilog2())) as usize
}

fn look_up(name: &[u8]) -> Option<Row> {
    let (slots, mut slot) = (&**POSITIONS, slot_of(name));
    loop {
        let found @ (_, spec) = slots[slot % SLOTS]?;
        let known = spec.name.as_bytes();
        if known.len() == name.len() && known.iter().zip(name).all(|(one, other)| *one == other.to_ascii_lowercase()) {
            return Some(found);
        }
        slot += 1;
    }
}

/// All commands, sorted by name.
pub fn all() -> &'static [&'static Spec] {
    &ALL
}

/// Finds a command, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    look_up(name).map(|(_, spec)| spec)
}

/// The position of a command in [`all`].
pub fn position(name: &[u8]) -> Option<usize> {
    look_up(name).map(|(position, _)| position.into())
}

/// Alternatives to commands of Redis that don't exist here. A name that ends with a dot stands for those of a module.
#[rustfmt::skip]
const ALTERNATIVES: &[(&str, &str)] = &[
    ("json.", "there are no modules; store JSON as a string, and change it with cjson in a script"),
    ("ft.", "there are no modules; sets and sorted sets can be indices"),
    ("bf. cf. cms. topk. tdigest.", "there are no modules; sets, sorted sets, bit commands and HyperLogLog count, too"),
    ("ts.", "there are no modules; a stream or a sorted set can hold a series"),
    ("migrate", "nodes connect to no other servers; DUMP and RESTORE copy a key, and `jumpgate export` all of them"),
    ("psync",
     "nodes replicate by themselves; `jumpgate backup` saves all keys, and `redis-cli --rdb` writes an RDB file"),
    ("failover replicaof slaveof",
     "nodes replicate by themselves; `jumpgate status` shows how"),
    ("move swapdb", "nothing crosses databases, because they lie on different nodes; read the key, and write it in the other one"),
    ("debug lolwut pfdebug pfselftest",
     "`jumpgate status`, /metrics and the tokens file are for operators"),
];

/// The alternative to a missing command of Redis.
pub fn alternative(name: &[u8]) -> Option<&'static str> {
    let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
    let is_named = |known: &str| known == name || known.ends_with('.') && name.starts_with(known);
    ALTERNATIVES.iter().find(|(names, _)| names.split(' ').any(is_named)).map(|(_, instead)| *instead)
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::KeySpace;
    use jumpgate_types::redis::Words;

    use super::*;
    use crate::args::Args;

    #[test]
    fn commands_are_found_in_any_case_and_their_rows_locate_their_keys() {
        for spec in all() {
            assert_eq!(find(spec.name.to_uppercase().as_bytes()).map(|found| found.name), Some(spec.name));
            assert!(alternative(spec.name.as_bytes()).is_none(), "{} is there", spec.name);
        }
        assert!(find(b"psync").is_none() && find(b"").is_none() && find(b"get\0").is_none());
        assert!(alternative(b"PSYNC").is_some_and(|it| it.contains("replicate")) && alternative(b"foo").is_none());
        let keys = |line: &str| {
            let words: Words = line.split(' ').collect();
            let args = Args::of(&words, KeySpace::Main);
            find(args.get(0)).expect("a command").key_positions(args).ok().map(Vec::from_iter)
        };
        assert_eq!((keys("mset a 1 b 2"), keys("mset a 1 b")), (Some(vec![1, 3]), None));
        assert_eq!((keys("del a b"), keys("copy a b replace")), (Some(vec![1, 2]), Some(vec![1, 2])));
        assert_eq!((keys("eval x 1 a b"), keys("eval x 2 a"), keys("ping a")), (Some(vec![3]), None, Some(vec![])));
    }
}
