//! `BITFIELD`: integers of 1 to 64 bits at any offset of a string, with their most significant bit first.

use std::ops::{Range, RangeInclusive};

use jumpgate_types::api::Key;
use jumpgate_types::redis::{Failure, Reply};

use super::{byte_of, overwrite, parse_offset};
use crate::args::Args;
use crate::draft::Draft;
use crate::events::EventClass;
use crate::number;

/// One subcommand.
struct Operation {
    field: Field,
    action: Action,
    overflow: Overflow,
}

#[derive(Clone, Copy)]
struct Field {
    offset: u64,
    bits: u32,
    is_signed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Set(i64),
    IncrBy(i64),
}

/// What becomes of a number that doesn't fit its field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

pub(super) fn read_only(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let operations = parse(args, draft)?;
    if operations.iter().any(|operation| operation.action != Action::Get) {
        return Err(Failure::generic("BITFIELD_RO only supports the GET subcommand"));
    }
    execute(&operations, &args.key(1)?, draft)
}

pub(super) fn read_and_write(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    execute(&parse(args, draft)?, &args.key(1)?, draft)
}

fn parse(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Vec<Operation>, Failure> {
    draft.spend(0, args.count() / 3 * (size_of::<Operation>() + size_of::<Reply>()))?;
    let (mut operations, mut overflow, mut nth) = (Vec::new(), Overflow::Wrap, 2);
    while nth < args.count() {
        let field = || Field::parse(args.get(nth + 1), args.get(nth + 2));
        let (field, action) = match (args.upper(nth).as_slice(), args.count() - nth) {
            (b"GET", 3..) => (field()?, Action::Get),
            (b"SET", 4..) => (field()?, Action::Set(args.integer(nth + 3)?)),
            (b"INCRBY", 4..) => (field()?, Action::IncrBy(args.integer(nth + 3)?)),
            (b"OVERFLOW", 2..) => {
                (overflow, nth) = (Overflow::parse(&args.upper(nth + 1))?, nth + 2);
                continue;
            }
            _ => return Err(Failure::syntax()),
        };
        operations.push(Operation { field, action, overflow });
        nth += if action == Action::Get { 3 } else { 4 };
    }
    Ok(operations)
}

fn execute(operations: &[Operation], key: &Key, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let length = draft.string_length(key)?.unwrap_or(0);
    let changes = draft.totals.own_changes();
    let writes = operations.iter().filter(|operation| operation.action != Action::Get);
    if let Some(end) = writes.map(|operation| operation.field.bytes().end).max() {
        if operations.len() > 1 || end > length {
            draft.expect_more_edits();
        }
        // A value that would be too large is refused here, before any field has changed.
        if end > length {
            overwrite(draft, key, end - 1, &[0])?;
        }
    }
    let replies = operations.iter().map(|operation| operation.apply(key, draft)).collect::<Result<_, _>>()?;
    if draft.totals.own_changes() > changes {
        draft.notify(EventClass::String, "setbit", key);
    }
    Ok(Reply::List(replies))
}

impl Operation {
    fn apply(&self, key: &Key, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
        let Self { field, action, overflow } = *self;
        let window = Field::window(&draft.string_part(key, field.bytes())?);
        let old = field.wrap((window >> field.shift()).cast_signed());
        let wanted = match action {
            Action::Get => return Ok(Reply::number(old)),
            // Redis takes a negative number for a large one here.
            Action::Set(number) if !field.is_signed => number.cast_unsigned().into(),
            Action::Set(number) => number.into(),
            Action::IncrBy(number) => old + i128::from(number),
        };
        let new = match overflow {
            Overflow::Wrap => field.wrap(wanted),
            Overflow::Saturate => wanted.clamp(*field.numbers().start(), *field.numbers().end()),
            Overflow::Fail if field.numbers().contains(&wanted) => wanted,
            Overflow::Fail => return Ok(Reply::Null),
        };
        if new != old {
            let flipped = (old ^ new).cast_unsigned() % (1 << field.bits);
            let window = (window ^ flipped << field.shift()).to_be_bytes();
            overwrite(draft, key, field.bytes().start, &window[..field.bytes().len()])?;
        }
        Ok(Reply::number(if let Action::Set(_) = action { old } else { new }))
    }
}

impl Field {
    /// Parses a type such as `u8`, and an offset in bits or, after `#`, in fields of that type.
    fn parse(kind: &[u8], offset: &[u8]) -> Result<Self, Failure> {
        let (bits, is_signed) = match kind.split_first().map(|(sign, bits)| (sign, number::integer(bits))) {
            Some((b'i', Some(bits @ 1..=64))) => (bits as u32, true),
            Some((b'u', Some(bits @ 1..=63))) => (bits as u32, false),
            _ => {
                return Err(Failure::generic(
                    "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let (count, unit) = offset.strip_prefix(b"#").map_or((offset, 1), |count| (count, bits));
        Ok(Self { offset: parse_offset(count, unit)?, bits, is_signed })
    }

    /// The indices of the bytes that it touches: nine at most.
    const fn bytes(self) -> Range<usize> {
        byte_of(self.offset)..byte_of(self.offset + self.bits as u64 + 7)
    }

    /// Those of these bytes that a string has, at the upper end of a number.
    fn window(bytes: &[u8]) -> u128 {
        let mut window = [0; 16];
        window[..bytes.len()].copy_from_slice(bytes);
        u128::from_be_bytes(window)
    }

    /// How many bits of its window follow it.
    const fn shift(self) -> u32 {
        u128::BITS - (self.offset % 8) as u32 - self.bits
    }

    /// The numbers that it can hold.
    const fn numbers(self) -> RangeInclusive<i128> {
        let least = if self.is_signed { -(1 << (self.bits - 1)) } else { 0 };
        least..=least + (1 << self.bits) - 1
    }

    /// The number that the lowest bits of `number` stand for.
    const fn wrap(self, number: i128) -> i128 {
        let unused = i128::BITS - self.bits;
        if self.is_signed { number << unused >> unused } else { number & ((1 << self.bits) - 1) }
    }
}

impl Overflow {
    fn parse(name: &[u8]) -> Result<Self, Failure> {
        match name {
            b"WRAP" => Ok(Self::Wrap),
            b"SAT" => Ok(Self::Saturate),
            b"FAIL" => Ok(Self::Fail),
            _ => Err(Failure::generic("Invalid OVERFLOW type specified")),
        }
    }
}
