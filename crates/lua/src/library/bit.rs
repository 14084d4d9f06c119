//! The library `bit`: operations on 32 bits, whose results are signed.

use crate::vm::{Result, Return, Stack};

/// Adding this rounds a number to an integer, and leaves that in the low bits of the sum.
const ROUNDER: f64 = (3_u64 << 51) as f64;

pub(super) fn open(stack: &mut Stack<'_>) -> Result<()> {
    super::define(
        stack,
        &[
            ("tobit", |stack| unary(stack, |bits| bits)),
            ("bnot", |stack| unary(stack, |bits| !bits)),
            ("bswap", |stack| unary(stack, i32::swap_bytes)),
            ("band", |stack| fold(stack, |left, right| left & right)),
            ("bor", |stack| fold(stack, |left, right| left | right)),
            ("bxor", |stack| fold(stack, |left, right| left ^ right)),
            ("lshift", |stack| shift(stack, |bits, by| bits << by)),
            ("rshift", |stack| shift(stack, |bits, by| (bits as u32 >> by) as i32)),
            ("arshift", |stack| shift(stack, |bits, by| bits >> by)),
            ("rol", |stack| shift(stack, i32::rotate_left)),
            ("ror", |stack| shift(stack, i32::rotate_right)),
            ("tohex", tohex),
        ],
    )
}

fn bits(stack: &mut Stack<'_>, argument: i32) -> Result<i32> {
    stack.number(argument).map(|number| (number + ROUNDER).to_bits() as i32)
}

fn unary(stack: &mut Stack<'_>, operation: fn(i32) -> i32) -> Result<Return> {
    let result = operation(bits(stack, 1)?);
    stack.return_number(result)
}

fn fold(stack: &mut Stack<'_>, operation: fn(i32, i32) -> i32) -> Result<Return> {
    let mut result = bits(stack, 1)?;
    for argument in (2..=stack.arguments()).rev() {
        result = operation(result, bits(stack, argument)?);
    }
    stack.return_number(result)
}

fn shift(stack: &mut Stack<'_>, operation: fn(i32, u32) -> i32) -> Result<Return> {
    let result = operation(bits(stack, 1)?, bits(stack, 2)? as u32 % 32);
    stack.return_number(result)
}

/// A negative number of digits asks for capitals.
fn tohex(stack: &mut Stack<'_>) -> Result<Return> {
    let number = bits(stack, 1)?;
    let digits = if stack.arguments() < 2 { 8 } else { bits(stack, 2)? };
    let text = if digits < 0 { format!("{number:08X}") } else { format!("{number:08x}") };
    stack.return_string(&text[8 - digits.unsigned_abs().min(8) as usize..])
}
