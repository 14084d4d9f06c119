//! `math.random` as in Redis: POSIX's `lrand48`, so that a seed gives the same numbers. Lua's own generator shares its
//! state with the whole process.

use crate::vm::{Result, Return, Stack};

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
/// The low bits of the state after a seed.
const SEEDED: u64 = 0x330E;

pub(super) fn open(stack: &mut Stack<'_>) -> Result<()> {
    super::define(stack, &[("random", random), ("randomseed", randomseed)])
}

fn random(stack: &mut Stack<'_>) -> Result<Return> {
    let state = stack.run().random.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & ((1 << 48) - 1);
    stack.run().random = state;
    let fraction = f64::from((state >> 17) as i32 % i32::MAX) / f64::from(i32::MAX);
    let (least, most) = match stack.arguments() {
        0 => return stack.return_number(fraction),
        1 => (1, stack.integer(1)? as i32),
        2 => (stack.integer(1)? as i32, stack.integer(2)? as i32),
        _ => return Err(stack.error("wrong number of arguments")),
    };
    if least > most {
        return Err(stack.bad_argument(stack.arguments(), "interval is empty"));
    }
    let (least, most) = (f64::from(least), f64::from(most));
    stack.return_number((fraction * (most - least + 1.0)).floor() + least)
}

fn randomseed(stack: &mut Stack<'_>) -> Result<Return> {
    let seed = stack.integer(1)? as u32;
    stack.run().random = u64::from(seed) << 16 | SEEDED;
    Ok(Return::Values(0))
}
