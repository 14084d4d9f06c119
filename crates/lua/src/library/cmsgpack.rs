//! The library `cmsgpack`: MessagePack without the types `bin` and `ext`. Its strings are any bytes.

use jumpgate_commands::double::truncate;

use super::{NESTING_MAX, list_shape};
use crate::meter::Buffer;
use crate::vm::{Result, Return, Stack, Value};

/// Tables below this depth are packed as nil, as in Redis. A table may contain itself.
const PACKED_DEPTH_MAX: usize = 16;

pub(super) fn open(stack: &mut Stack<'_>) -> Result<()> {
    super::define_strings(stack, &[("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")])?;
    super::define(
        stack,
        &[
            ("pack", pack),
            ("unpack", |stack| unpack(stack, 0, 0)),
            ("unpack_one", |stack| stack.integer_or(2, 0).and_then(|offset| unpack(stack, 1, offset))),
            ("unpack_limit", |stack| {
                let (limit, offset) = (stack.integer(2)?, stack.integer_or(3, 0)?);
                unpack(stack, limit, offset)
            }),
        ],
    )
}

fn pack(stack: &mut Stack<'_>) -> Result<Return> {
    if stack.arguments() == 0 {
        return Err(stack.bad_argument(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer(Buffer::new(stack.meter()));
    for argument in 1..=stack.arguments() {
        stack.push_copy(argument)?;
        packer.pop_value(stack, 0)?;
    }
    stack.return_string(packer.0.bytes())
}

struct Packer<'a>(Buffer<'a>);

impl Packer<'_> {
    /// Adds a marker and the lowest `width` bytes of `number`.
    fn add(&mut self, marker: u8, number: u64, width: usize) -> Result<()> {
        self.0.add(&[marker])?;
        Ok(self.0.add(&number.to_be_bytes()[8 - width..])?)
    }

    /// Adds a length. Up to 15 it uses the marker `short`, up to 16 bits `long`, and otherwise the marker after `long`.
    fn length(&mut self, length: u64, short: u8, long: u8) -> Result<()> {
        match length {
            0..16 => self.add(short | length as u8, 0, 0),
            16..0x1_0000 => self.add(long, length, 2),
            _ => self.add(long + 1, length, 4),
        }
    }

    fn pop_value(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<()> {
        match stack.get(-1) {
            Value::Boolean(is_true) => self.add(0xc2 + u8::from(is_true), 0, 0)?,
            Value::Number(number) => self.number(number)?,
            Value::String(text) => {
                match text.len() as u64 {
                    length @ 0..32 => self.add(0xa0 | length as u8, 0, 0)?,
                    length @ 32..256 => self.add(0xd9, length, 1)?,
                    length => self.length(length, 0, 0xda)?,
                }
                self.0.add(text)?;
            }
            Value::Table if depth < PACKED_DEPTH_MAX => self.table(stack, depth + 1)?,
            _ => self.add(0xc0, 0, 0)?,
        }
        stack.pop(1);
        Ok(())
    }

    fn number(&mut self, number: f64) -> Result<()> {
        let integer = truncate(number);
        if integer as f64 != number {
            let is_single = f64::from(number as f32) == number;
            let single = (number as f32).to_bits().into();
            return if is_single { self.add(0xca, single, 4) } else { self.add(0xcb, number.to_bits(), 8) };
        }
        let (marker, width) = match integer {
            -32..0x80 => (integer as u8, 0),
            0x80..0x100 => (0xcc, 1),
            0x100..0x1_0000 => (0xcd, 2),
            0x1_0000..0x1_0000_0000 => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..-32 => (0xd0, 1),
            -0x8000..-0x80 => (0xd1, 2),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.add(marker, integer as u64, width)
    }

    fn table(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<()> {
        if let Some((count, highest)) = list_shape(stack)?
            && count == highest
        {
            self.length(count as u64, 0x90, 0xdc)?;
            return (1..=count as i32).try_for_each(|number| {
                stack.get_item(-1, number)?;
                self.pop_value(stack, depth)
            });
        }
        let mut count = 0;
        stack.each(-1, |_| {
            count += 1;
            Ok(true)
        })?;
        self.length(count, 0x80, 0xde)?;
        let entry = |stack: &mut Stack<'_>| {
            stack.push_copy(-2)?;
            self.pop_value(stack, depth)?;
            self.pop_value(stack, depth).map(|()| true)
        };
        stack.each(-1, entry).map(drop)
    }
}

/// Returns the offset of the rest and up to `limit` values from `offset` on. If both are 0, it returns just all values.
fn unpack(stack: &mut Stack<'_>, limit: i64, offset: i64) -> Result<Return> {
    let packed = stack.string(1)?;
    let length = packed.len();
    if offset < 0 || limit < 0 {
        // Redis names the length here, too.
        return Err(
            stack.error(format_args!("Invalid request to unpack with offset of {offset} and limit of {length}."))
        );
    }
    let Some(rest) = packed.get(offset as usize..) else {
        return Err(stack.error(format_args!("Start offset {offset} greater than input length {length}.")));
    };
    let (mut unpacker, wants_all) = (Unpacker { rest }, limit == 0 && offset == 0);
    let mut count = 0;
    while !unpacker.rest.is_empty() && (wants_all || count < limit) {
        unpacker.push_value(stack, 0)?;
        count += 1;
    }
    if !wants_all {
        let rest = unpacker.rest.len();
        stack.push_number(if rest == 0 { -1.0 } else { (length - rest) as f64 })?;
        stack.sink(count as i32);
    }
    stack.return_pushed()
}

/// The kind of item that a marker begins.
enum Item {
    /// Its value is pushed.
    Scalar,
    Array(u64),
    Map(u64),
}

struct Unpacker<'a> {
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn push_value(&mut self, stack: &mut Stack<'_>, depth: i32) -> Result<()> {
        match self.item(stack, depth)? {
            Item::Scalar => {}
            Item::Array(length) => {
                for before in 0..length {
                    self.push_value(stack, depth + 1)?;
                    stack.set_item(-2, (before + 1) as i32)?;
                }
            }
            Item::Map(length) => {
                for _ in 0..length {
                    self.push_value(stack, depth + 1)?;
                    self.push_value(stack, depth + 1)?;
                    stack.set_entry(-3)?;
                }
            }
        }
        Ok(())
    }

    /// Pushes a scalar, or the empty table for an array or a map.
    fn item(&mut self, stack: &mut Stack<'_>, depth: i32) -> Result<Item> {
        let marker = self.take(stack, 1)?[0];
        let item = match marker {
            0x80..=0x8f => Item::Map((marker & 15).into()),
            0x90..=0x9f => Item::Array((marker & 15).into()),
            0xdc | 0xdd => Item::Array(self.unsigned(stack, 2 << (marker - 0xdc))?),
            0xde | 0xdf => Item::Map(self.unsigned(stack, 2 << (marker - 0xde))?),
            _ => return self.scalar(stack, marker).map(|()| Item::Scalar),
        };
        if depth == NESTING_MAX {
            return Err(stack.error(format_args!("More than {NESTING_MAX} levels of nesting in input.")));
        }
        stack.push_table(0).map(|()| item)
    }

    fn scalar(&mut self, stack: &mut Stack<'_>, marker: u8) -> Result<()> {
        let number = match marker {
            0xc0 => return stack.push_nil(),
            0xc2 | 0xc3 => return stack.push_boolean(marker == 0xc3),
            0xa0..=0xbf | 0xd9..=0xdb => {
                let length =
                    if marker < 0xd9 { (marker & 31).into() } else { self.unsigned(stack, 1 << (marker - 0xd9))? };
                let text = self.take(stack, length as usize)?;
                return stack.push_string(text);
            }
            0..=0x7f | 0xe0.. => (marker as i8).into(),
            0xca => f32::from_bits(self.unsigned(stack, 4)? as u32).into(),
            0xcb => f64::from_bits(self.unsigned(stack, 8)?),
            // As in Redis, 2^63 and more become negative.
            0xcc..=0xcf => self.unsigned(stack, 1 << (marker - 0xcc))? as i64 as f64,
            0xd0..=0xd3 => {
                let width = 1 << (marker - 0xd0);
                let unused = 64 - 8 * width;
                ((self.unsigned(stack, width)? << unused) as i64 >> unused) as f64
            }
            _ => return Err(stack.error("Bad data format in input.")),
        };
        stack.push_number(number)
    }

    fn unsigned(&mut self, stack: &mut Stack<'_>, width: usize) -> Result<u64> {
        Ok(self.take(stack, width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn take(&mut self, stack: &mut Stack<'_>, length: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..length).ok_or_else(|| stack.error("Missing bytes in input."))
    }
}
