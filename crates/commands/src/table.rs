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

/// Sets the bit by which lower case differs, in each byte.
const LOWER_CASE: u64 = u64::from_ne_bytes([0x20; 8]);

/// A command in [`POSITIONS`].
#[derive(Clone, Copy)]
struct Row {
    spec: &'static Spec,
    /// Its position in [`ALL`].
    position: u16,
    /// [`ends_of`] its name, and the bits of those in which letters have their case.
    ends: u64,
    case_bits: u64,
}

/// A hash table of all commands. A command is in the first free slot from that of its name on.
static POSITIONS: LazyLock<Box<[Option<Row>; SLOTS]>> = LazyLock::new(|| {
    let mut slots = Box::new([None; SLOTS]);
    for (position, spec) in (0..).zip(all()) {
        let ends = ends_of(spec.name.as_bytes());
        let case_bits = ends ^ ends_of(spec.name.to_ascii_uppercase().as_bytes());
        let free = (slot_of(ends)..).map(|slot| slot % SLOTS).find(|slot| slots[*slot].is_none());
        slots[free.unwrap_or_default()] = Some(Row { spec, position, ends, case_bits });
    }
    slots
});

/// The first and the last bytes of `name`. Of a name with up to eight bytes, these are all.
#[inline]
fn ends_of(name: &[u8]) -> u64 {
    match (name.first_chunk().zip(name.last_chunk()), name) {
        (Some((first, last)), _) => u64::from(u32::from_le_bytes(*first)) << 32 | u64::from(u32::from_le_bytes(*last)),
        (None, []) => 0,
        (None, _) => u32::from_le_bytes([name[0], name[name.len() / 2], name[name.len() - 1], 0]).into(),
    }
}

const fn slot_of(ends: u64) -> usize {
    ((ends | LOWER_CASE).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOTS.ilog2())) as usize
}

fn look_up(name: &[u8]) -> Option<&'static Row> {
    let ends = ends_of(name);
    let (slots, mut slot) = (&**POSITIONS, slot_of(ends));
    loop {
        let row = slots[slot % SLOTS].as_ref()?;
        let is_alike = ends | row.case_bits == row.ends && name.len() == row.spec.name.len();
        if is_alike && (name.len() <= size_of::<u64>() || name.eq_ignore_ascii_case(row.spec.name.as_bytes())) {
            return Some(row);
        }
        slot += 1;
    }
}

/// All commands, sorted by name.
pub fn all() -> &'static [&'static Spec] {
    &ALL
}

/// Finds a command, ignoring case.
#[inline]
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    look_up(name).map(|row| row.spec)
}

/// The position of a command in [`all`].
#[inline]
pub fn position(name: &[u8]) -> Option<usize> {
    look_up(name).map(|row| row.position.into())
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

    #[test]
    fn a_name_with_one_flipped_bit_finds_its_command_only_if_that_changes_the_case() {
        for spec in all() {
            for bit in 0..8 * spec.name.len() {
                let mut name = spec.name.as_bytes().to_vec();
                name[bit / 8] ^= 1 << (bit % 8);
                let is_found = find(&name).is_some_and(|found| found.name == spec.name);
                assert_eq!(is_found, name.eq_ignore_ascii_case(spec.name.as_bytes()), "{name:?}");
            }
        }
    }
}
