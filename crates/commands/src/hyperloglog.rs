//! Commands on HyperLogLogs: strings that estimate how many different elements were added.
//!
//! Format, hash and estimator are those of Redis, so `GET` and `SET` move a value between the two.

mod estimate;
mod known_counts;
mod sketch;
mod sparse;

use jumpgate_types::redis::{Failure, Reply};

pub use self::sketch::{Invalid, Sketch};
use crate::args::Args;
use crate::draft::Draft;
use crate::events::EventClass;
use crate::spec::{EVERY, FILL, GROW, Handler, L3, ONE, Spec, row};

/// The lowest bits of an element's hash choose its register.
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The work of one pass over all registers.
const PASS_WORK: usize = 64;

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("pfadd", L3, -2, GROW, ONE, "write hyperloglog fast", "hyperloglog", "2.8.9", "Adds elements to a HyperLogLog",
        Handler::Draft(pfadd)),
    row("pfcount", L3, -2, "readonly", EVERY, "read hyperloglog slow", "hyperloglog", "2.8.9", "Estimates the number of different elements",
        Handler::Draft(pfcount)),
    row("pfmerge", L3, -2, FILL, EVERY, "write hyperloglog slow", "hyperloglog", "2.8.9", "Adds the elements of HyperLogLogs to another",
        Handler::Draft(pfmerge)),
];

fn pfadd(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let found = open(args, 1, draft)?;
    let (mut is_changed, mut sketch) = (found.is_none(), found.unwrap_or_default());
    for element in args.iter_from(2) {
        draft.spend(element.len() / 1024, 0)?;
        is_changed |= sketch.add(element);
    }
    if is_changed {
        save(args, &sketch, draft)?;
    }
    Ok(Reply::number(is_changed))
}

fn pfcount(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    if args.count() == 2
        && let Some(value) = draft.string(&args.key(1)?)?
    {
        draft.spend(PASS_WORK, 0)?;
        let count = Sketch::cached_count(&value)?.map_or_else(|| known_counts::count(&value), Ok)?;
        return Ok(Reply::number(count));
    }
    Ok(Reply::number(estimate::count(&union(args, draft)?.registers)))
}

fn pfmerge(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let Union { registers, has_dense } = union(args, draft)?;
    let mut sketch = open(args, 1, draft)?.unwrap_or_default();
    // Each register of a sparse value is a search.
    draft.spend(if has_dense { PASS_WORK } else { 16 * PASS_WORK }, 0)?;
    if has_dense {
        sketch.make_dense();
    }
    for (index, rank) in registers.into_iter().enumerate().filter(|(_, rank)| *rank > 0) {
        sketch.raise(index, rank);
    }
    save(args, &sketch, draft).map(|()| Reply::OK)
}

/// Gives the first key this value.
fn save(args: Args<'_>, sketch: &Sketch, draft: &mut Draft<'_>) -> Result<(), Failure> {
    let key = args.key(1)?;
    draft.put_string(&key, sketch.to_bytes().into())?;
    draft.notify(EventClass::String, "pfadd", &key);
    Ok(())
}

/// The highest rank of each register in several values.
struct Union {
    registers: Vec<u8>,
    has_dense: bool,
}

/// The union of all keys of a command.
fn union(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Union, Failure> {
    let mut union = Union { registers: vec![0; REGISTERS], has_dense: false };
    for nth in 1..args.count() {
        draft.spend(PASS_WORK, 0)?;
        if let Some(sketch) = open(args, nth, draft)? {
            sketch.merge_into(&mut union.registers);
            union.has_dense |= sketch.is_dense();
        }
    }
    Ok(union)
}

/// The value of the key at `nth`. Its memory isn't spent: a command holds one sketch at a time, of 100 KiB at most.
fn open(args: Args<'_>, nth: usize, draft: &mut Draft<'_>) -> Result<Option<Sketch>, Failure> {
    draft.spend(PASS_WORK / 4, 0)?;
    Ok(draft.string(&args.key(nth)?)?.map(|value| Sketch::parse(&value)).transpose()?)
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn elements_are_counted_once_in_the_bytes_that_redis_has() {
        Store::new().check(
            r"pfadd a -> :1
            pfadd a -> :0
            pfadd a x y z -> :1
            pfadd a z y -> :0
            pfcount a -> :3
            pfcount a -> :3
            get a -> HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80a\x84\x80X\xcd\x88E\xa0\x84\x08
            pfadd b z a-longer-element -> :1
            pfcount a b missing -> :4
            pfmerge a b -> OK
            pfcount a -> :4
            append a x -> :30
            pfcount a -> INVALIDOBJ Corrupted HLL object detected
            pfadd a more -> INVALIDOBJ
            set a text -> OK
            pfmerge b a -> WRONGTYPE Key is not a valid HyperLogLog string value.",
        );
    }
}
