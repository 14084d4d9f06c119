//! Commands on the bits of a string. Bit 0 is the most significant one of the first byte.
//!
//! A write is a `SETRANGE` of the bytes that change. So it replicates one piece of a large bitmap.

mod bitfield;
#[cfg(test)]
mod tests;

use std::ops::Range;

use jumpgate_types::api::Key;
use jumpgate_types::base::{Blob, Feature};
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::draft::Draft;
use crate::edit::{Condition, Edit, Record, StringEdit};
use crate::events::EventClass;
use crate::number;
use crate::spec::{FILL, Handler, L3, ONE, READ, Spec, row};

/// Redis' strings have at most 512 MiB. A read beyond our own limit finds zeros, as it does there.
const OFFSET_MAX: u64 = (1 << 32) - 1;
/// So many bytes are counted, searched or combined in one unit of work.
const BYTES_PER_WORK: usize = 512;
/// A search reads so much at a time, because it may end long before the string does.
const SEARCHED_BYTES: usize = 64 << 10;

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("bitcount", L3, -2, "readonly", ONE, "read bitmap slow", "bitmap", "2.6.0", "Counts the bits that are set",
        Handler::Draft(bitcount)),
    row("bitfield", L3, -2, FILL, ONE, "write bitmap slow", "bitmap", "3.2.0", "Reads and changes integers of any width in a string",
        Handler::Draft(bitfield::read_and_write)),
    row("bitfield_ro", L3, -2, READ, ONE, "read bitmap fast", "bitmap", "6.0.0", "Reads integers of any width in a string",
        Handler::Draft(bitfield::read_only)),
    row("bitop", L3, -4, FILL, [2, -1, 1], "write bitmap slow", "bitmap", "2.6.0", "Combines strings bit by bit, and stores the result",
        Handler::Draft(bitop)),
    row("bitpos", L3, -3, "readonly", ONE, "read bitmap slow", "bitmap", "2.8.7", "Finds the first bit that is set, or clear",
        Handler::Draft(bitpos)),
    row("getbit", L3, 3, READ, ONE, "read bitmap fast", "bitmap", "2.2.0", "Returns a bit",
        Handler::Draft(getbit)),
    row("setbit", L3, 4, FILL, ONE, "write bitmap slow", "bitmap", "2.2.0", "Sets or clears a bit, and returns the previous one",
        Handler::Draft(setbit)),
];

// ---- single bits ----------------------------------------------------------------------------------------------------

fn getbit(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let offset = parse_offset(args.get(2), 1)?;
    Ok(Reply::number(is_set(&byte_at(draft, &args.key(1)?, byte_of(offset))?, offset % 8)))
}

/// The byte at an index of the string of `key`, if there is one.
fn byte_at(draft: &mut Draft<'_>, key: &Key, at: usize) -> Result<Vec<u8>, Failure> {
    draft.string_length(key)?;
    Ok(draft.string_part(key, at..at + 1)?.to_vec())
}

fn setbit(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (key, offset) = (args.key(1)?, parse_offset(args.get(2), 1)?);
    let bit = parse_bit(args.get(3)).ok_or_else(|| Failure::generic("bit is not an integer or out of range"))?;
    let (at, mask) = (byte_of(offset), 0x80 >> (offset % 8));
    let old = byte_at(draft, &key, at)?.first().copied();
    let new = old.unwrap_or(0) & !mask | if bit { mask } else { 0 };
    if old != Some(new) {
        overwrite(draft, &key, at, &[new])?;
        draft.notify(EventClass::String, "setbit", &key);
    }
    Ok(Reply::number(old.unwrap_or(0) & mask != 0))
}

/// An offset in bits, from a number of `unit` bits.
fn parse_offset(text: &[u8], unit: u32) -> Result<u64, Failure> {
    let offset = number::integer(text).and_then(|number| u64::try_from(number).ok()?.checked_mul(unit.into()));
    offset
        .filter(|it| *it <= OFFSET_MAX)
        .ok_or_else(|| Failure::generic("bit offset is not an integer or out of range"))
}

const fn parse_bit(text: &[u8]) -> Option<bool> {
    match text {
        b"0" => Some(false),
        b"1" => Some(true),
        _ => None,
    }
}

const fn byte_of(offset: u64) -> usize {
    (offset / 8) as usize
}

fn is_set(bytes: &[u8], offset: u64) -> bool {
    bytes.get(byte_of(offset)).is_some_and(|byte| byte << (offset % 8) >= 0x80)
}

/// The bytes of a string that have these `bits`, the bits' offsets within them, and the offset at which they begin.
fn bytes_with(draft: &mut Draft<'_>, key: &Key, bits: Range<u64>) -> Result<(Blob, Range<u64>, u64), Failure> {
    let base = bits.start / 8 * 8;
    Ok((draft.string_part(key, byte_of(base)..byte_of(bits.end + 7))?, bits.start - base..bits.end - base, base))
}

/// Writes `bytes` from the index `at` on, after zeros if the string is shorter.
fn overwrite(draft: &mut Draft<'_>, key: &Key, at: usize, bytes: &[u8]) -> Result<(), Failure> {
    match draft.edit(key, &Edit::String(StringEdit::SetRange(at, Blob::from(bytes))))? {
        Reply::Error(failure) => Err(failure),
        _ => Ok(()),
    }
}

// ---- ranges ---------------------------------------------------------------------------------------------------------

fn bitcount(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (first, last) = match args.count() {
        2 => (0, -1),
        4 | 5 => (args.integer(2)?, args.integer(3)?),
        _ => return Err(Failure::syntax()),
    };
    let unit = parse_unit(args, 4)?;
    let key = args.key(1)?;
    let Some(length) = draft.string_length(&key)? else { return Ok(Reply::Number(0)) };
    if last < first && first < 0 {
        return Ok(Reply::Number(0));
    }
    let (value, bits, _) = bytes_with(draft, &key, bit_range(first, last, unit, length))?;
    let (before, bytes, after) = split(&value, bits);
    draft.spend(bytes.len() / BYTES_PER_WORK, 0)?;
    let (words, rest) = bytes.as_chunks();
    let in_words = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones());
    let in_bytes: u64 = in_words.chain(rest.iter().map(|byte| byte.count_ones())).map(u64::from).sum();
    Ok(Reply::number(in_bytes + before.chain(after).filter(|offset| is_set(&value, *offset)).count() as u64))
}

fn bitpos(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    args.integer(2)?;
    let bit = parse_bit(args.get(2)).ok_or_else(|| Failure::generic("The bit argument must be 1 or 0."))?;
    if args.count() > 6 {
        return Err(Failure::syntax());
    }
    let index = |nth| (nth < args.count()).then(|| args.integer(nth)).transpose();
    let (first, unit, last) = (index(3)?, parse_unit(args, 5)?, index(4)?);
    let key = args.key(1)?;
    let Some(length) = draft.string_length(&key)? else { return Ok(Reply::Number(-i64::from(bit))) };
    let all = bit_range(first.unwrap_or(0), last.unwrap_or(-1), unit, length);
    for start in all.clone().step_by(8 * SEARCHED_BYTES) {
        let (value, bits, base) = bytes_with(draft, &key, start..all.end.min(start + 8 * SEARCHED_BYTES as u64))?;
        let (before, bytes, after) = split(&value, bits);
        let skipped = count_leading(bytes, if bit { 0 } else { 0xFF }, draft)?;
        let mut offsets = before.chain(after.start - 8 * (bytes.len() - skipped) as u64..after.end);
        if let Some(found) = offsets.find(|it| is_set(&value, *it) == bit) {
            return Ok(Reply::number(base + found));
        }
    }
    // Without an end, zeros follow the string.
    Ok(if !bit && last.is_none() && !all.is_empty() { Reply::number(all.end) } else { Reply::Number(-1) })
}

/// How many of the first bytes are `byte`. It spends only what it reads.
fn count_leading(bytes: &[u8], byte: u8, draft: &mut Draft<'_>) -> Result<usize, Failure> {
    let (same, mut count) = ([byte; BYTES_PER_WORK], 0);
    while bytes[count..].starts_with(&same) {
        draft.spend(1, 0)?;
        count += same.len();
    }
    Ok(count + bytes[count..].iter().take_while(|it| **it == byte).count())
}

/// The bits that one index counts, by the option at `nth`.
fn parse_unit(args: Args<'_>, nth: usize) -> Result<i64, Failure> {
    if nth >= args.count() || args.is(nth, "byte") {
        Ok(8)
    } else if args.is(nth, "bit") {
        Ok(1)
    } else {
        Err(Failure::syntax())
    }
}

/// The offsets from the index `first` to `last` in a string of `bytes`. Negative indices count from the end.
fn bit_range(first: i64, last: i64, unit: i64, bytes: usize) -> Range<u64> {
    let length = bytes as i64 * 8 / unit;
    let from_start = |index: i64| if index < 0 { (index + length).max(0) } else { index.min(length) };
    let end = (from_start(last) + 1).min(length);
    (from_start(first).min(end) * unit).unsigned_abs()..(end * unit).unsigned_abs()
}

/// The whole bytes among these offsets, and the offsets before and after them.
fn split(value: &[u8], bits: Range<u64>) -> (Range<u64>, &[u8], Range<u64>) {
    let start = bits.start.next_multiple_of(8).min(bits.end);
    let end = (bits.end / 8 * 8).max(start);
    (bits.start..start, &value[byte_of(start)..byte_of(end)], end..bits.end)
}

// ---- whole strings --------------------------------------------------------------------------------------------------

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first source that no other has.
    Diff,
    /// The bits of the other sources that the first lacks.
    Diff1,
    /// The bits of the first source that another has, too.
    AndOr,
    /// The bits that exactly one source has.
    One,
}

fn bitop(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let operator = match args.upper(1).as_slice() {
        b"AND" => Operator::And,
        b"OR" => Operator::Or,
        b"XOR" => Operator::Xor,
        b"NOT" if args.count() == 4 => Operator::Not,
        b"NOT" => return Err(Failure::generic("BITOP NOT must be called with a single source key.")),
        b"DIFF" | b"DIFF1" | b"ANDOR" if args.count() == 4 => {
            let name = args.text(1).to_ascii_uppercase();
            return Err(Failure::generic(format!("BITOP {name} must be called with at least two source keys.")));
        }
        b"DIFF" => Operator::Diff,
        b"DIFF1" => Operator::Diff1,
        b"ANDOR" => Operator::AndOr,
        b"ONE" => Operator::One,
        _ => return Err(Failure::syntax()),
    };
    if matches!(operator, Operator::Diff | Operator::Diff1 | Operator::AndOr | Operator::One) {
        draft.check_command(&format!("bitop {}", args.text(1)), Feature::Redis8Options.level())?;
    }
    let sources = (3..args.count()).map(|nth| Ok(draft.string(&args.key(nth)?)?.unwrap_or_default()));
    let sources: Vec<Blob> = sources.collect::<Result<_, Failure>>()?;
    let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    let target = args.key(2)?;
    if length > 0 {
        let buffers = if operator == Operator::One { 2 } else { 1 };
        draft.spend(sources.iter().map(|source| source.len() / BYTES_PER_WORK).sum(), buffers * length)?;
        let record = Record { value: operator.combine(&sources, length).into(), content_type: None, ttl: None };
        draft.edit(&target, &Edit::Store { record: Box::new(record), condition: Condition::Always })?;
        draft.notify(EventClass::String, "set", &target);
    } else if draft.edit(&target, &Edit::DELETE)? == Reply::Number(1) {
        draft.notify(EventClass::Generic, "del", &target);
    }
    Ok(Reply::number(length))
}

impl Operator {
    /// Shorter sources count as if zeros followed them.
    fn combine(self, sources: &[Blob], length: usize) -> Vec<u8> {
        let mut result = vec![0; length];
        let Some((first, others)) = sources.split_first() else { return result };
        if matches!(self, Self::And | Self::Not) {
            result[..sources.iter().map(|source| source.len()).min().unwrap_or(0)].fill(0xFF);
        }
        match self {
            Self::And => fold(&mut result, sources, |byte, other| byte & other),
            Self::Or => fold(&mut result, sources, |byte, other| byte | other),
            Self::Xor | Self::Not => fold(&mut result, sources, |byte, other| byte ^ other),
            Self::Diff => {
                result[..first.len()].copy_from_slice(first);
                fold(&mut result, others, |byte, other| byte & !other);
            }
            Self::Diff1 => {
                fold(&mut result, others, |byte, other| byte | other);
                fold(&mut result, &sources[..1], |byte, first| byte & !first);
            }
            Self::AndOr => {
                fold(&mut result[..first.len()], others, |byte, other| byte | other);
                fold(&mut result, &sources[..1], |byte, first| byte & first);
            }
            Self::One => {
                let mut seen = vec![0; length];
                for source in sources {
                    for ((once, seen), new) in result.iter_mut().zip(&mut seen).zip(source.iter()) {
                        *once = (*once & !new) | (new & !*seen);
                        *seen |= new;
                    }
                }
            }
        }
        result
    }
}

/// Combines `result` with each of `sources`, byte by byte, as far as that source reaches.
fn fold(result: &mut [u8], sources: &[Blob], combine: impl Fn(u8, u8) -> u8) {
    for source in sources {
        result.iter_mut().zip(source.iter()).for_each(|(byte, other)| *byte = combine(*byte, *other));
    }
}
