//! `os.clock`, the only function of `os` that scripts have. It counts the seconds since the run began.

use crate::vm::{Result, Stack};

pub(super) fn open(stack: &mut Stack<'_>) -> Result<()> {
    super::define(stack, &[("clock", |stack| stack.return_number(stack.meter().elapsed().as_secs_f64()))])
}
