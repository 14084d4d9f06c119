//! The functions of Lua's `string` whose own versions could run without end or overflow the stack.

use std::ops::Range;

use crate::meter::Buffer;
use crate::pattern::{Capture, Matcher, PatternError};
use crate::reply::until_zero;
use crate::vm::{Error, Result, Return, Stack, Value};

/// A pattern without these is plain text.
const SPECIALS: &[u8] = b"^$*+?.([%-";

pub(super) fn open(stack: &mut Stack<'_>) -> Result<()> {
    super::define(
        stack,
        &[("find", find), ("gfind", gmatch), ("gmatch", gmatch), ("gsub", gsub), ("match", match_), ("rep", rep)],
    )
}

fn rep(stack: &mut Stack<'_>) -> Result<Return> {
    let (text, times) = (stack.string(1)?, stack.integer(2)? as i32);
    let mut repeated = Buffer::new(stack.meter());
    if times > 0 {
        repeated.add(text)?;
        repeated.repeat_to(text.len().saturating_mul(times as usize))?;
    }
    stack.return_string(repeated.bytes())
}

fn find(stack: &mut Stack<'_>) -> Result<Return> {
    let (text, whole_pattern) = (stack.string(1)?, stack.string(2)?);
    let (pattern, start) = (pattern(stack)?, start(stack, text)?);
    let (mut matcher, is_anchored) = anchored(stack, text, pattern);
    let found = if stack.argument(4).is_true() || !pattern.iter().any(|byte| SPECIALS.contains(byte)) {
        let offset = memchr::memmem::find(&text[start..], whole_pattern);
        stack.meter().spend_bytes(offset.unwrap_or(text.len()) + whole_pattern.len())?;
        offset.map(|offset| start + offset..start + offset + whole_pattern.len())
    } else {
        search(stack, &mut matcher, start, is_anchored)?
    };
    let Some(found) = found else { return stack.return_nil() };
    stack.push_number((found.start + 1) as f64)?;
    stack.push_number(found.end as f64)?;
    (0..matcher.captures()).try_for_each(|number| push_capture(stack, &matcher, number, &found))?;
    stack.return_pushed()
}

fn match_(stack: &mut Stack<'_>) -> Result<Return> {
    let text = stack.string(1)?;
    let (pattern, start) = (pattern(stack)?, start(stack, text)?);
    let (mut matcher, is_anchored) = anchored(stack, text, pattern);
    match search(stack, &mut matcher, start, is_anchored)? {
        Some(found) => push_captures(stack, &matcher, &found).map(Return::Values),
        None => stack.return_nil(),
    }
}

/// The iterator's upvalue is a list of the text, the pattern, and the offset for the next search.
fn gmatch(stack: &mut Stack<'_>) -> Result<Return> {
    stack.push_table(3)?;
    for argument in [1, 2] {
        stack.string(argument)?;
        stack.push_copy(argument)?;
        stack.set_item(-2, argument)?;
    }
    stack.push_number(0.0)?;
    stack.set_item(-2, 3)?;
    stack.bind(next_match).map(|()| Return::Values(1))
}

fn next_match(stack: &mut Stack<'_>) -> Result<Return> {
    stack.push_upvalue()?;
    let list = stack.top();
    (1..=3).try_for_each(|number| stack.get_item(list, number).map(drop))?;
    stack.pin()?;
    let (text, pattern, start) = (stack.string(list + 1)?, stack.string(list + 2)?, stack.integer(list + 3)?);
    let mut matcher = Matcher::new(text, until_zero(pattern), stack.meter());
    let Some(found) = search(stack, &mut matcher, start as usize, false)? else { return Ok(Return::Values(0)) };
    stack.push_number((found.end + usize::from(found.is_empty())) as f64)?;
    stack.set_item(list, 3)?;
    push_captures(stack, &matcher, &found).map(Return::Values)
}

fn gsub(stack: &mut Stack<'_>) -> Result<Return> {
    let (text, pattern) = (stack.string(1)?, pattern(stack)?);
    let most = stack.integer_or(4, text.len() as i64 + 1)? as i32;
    let template = match stack.argument(3) {
        Value::String(_) | Value::Number(_) => Some(stack.string(3)?),
        Value::Function | Value::Table => None,
        _ => return Err(stack.bad_argument(3, "string/function/table expected")),
    };
    let (mut matcher, is_anchored) = anchored(stack, text, pattern);
    let mut result = Buffer::new(stack.meter());
    let (mut count, mut copied, mut start) = (0, 0, 0);
    while count < if is_anchored { most.min(1) } else { most }
        && let Some(found) = search(stack, &mut matcher, start, is_anchored)?
    {
        result.add(&text[copied..found.start])?;
        match template {
            Some(template) => add_template(stack, &mut result, template, &matcher, &found)?,
            None => add_computed(stack, &mut result, &matcher, &found)?,
        }
        (count, copied, start) = (count + 1, found.end, found.end + usize::from(found.is_empty()));
    }
    result.add(&text[copied..])?;
    stack.push_string(result.bytes())?;
    stack.push_number(count.into()).map(|()| Return::Values(2))
}

/// Adds a replacement in which `%1` stands for a capture, and `%0` for the match.
fn add_template(
    stack: &mut Stack<'_>,
    result: &mut Buffer<'_>,
    mut template: &[u8],
    matcher: &Matcher<'_>,
    found: &Range<usize>,
) -> Result<()> {
    while let Some(at) = memchr::memchr(b'%', template) {
        result.add(&template[..at])?;
        match template.get(at + 1).copied().unwrap_or(0) {
            b'0' => result.add(&matcher.text()[found.clone()])?,
            digit @ b'1'..=b'9' => match matcher.capture(usize::from(digit - b'1'), found) {
                Ok(Capture::Text(range)) => result.add(&matcher.text()[range])?,
                Ok(Capture::Position(offset)) => result.add((offset + 1).to_string().as_bytes())?,
                Err(error) => return Err(failed(stack, error)),
            },
            byte => result.add(&[byte])?,
        }
        template = template.get(at + 2..).unwrap_or_default();
    }
    Ok(result.add(template)?)
}

/// Adds the replacement that the function or the table in the third argument has.
fn add_computed(
    stack: &mut Stack<'_>,
    result: &mut Buffer<'_>,
    matcher: &Matcher<'_>,
    found: &Range<usize>,
) -> Result<()> {
    if stack.argument(3) == Value::Function {
        stack.push_copy(3)?;
        let captures = push_captures(stack, matcher, found)?;
        stack.call(captures as i32, None)?;
    } else {
        push_capture(stack, matcher, 0, found)?;
        stack.index(3)?;
    }
    stack.coerce_to_string(-1);
    match stack.get(-1) {
        Value::String(replacement) => result.add(replacement)?,
        Value::Nil | Value::Boolean(false) => result.add(&matcher.text()[found.clone()])?,
        other => {
            let name = other.type_name();
            return Err(stack.error(format_args!("invalid replacement value (a {name})")));
        }
    }
    stack.pop(1);
    Ok(())
}

/// The second argument. In Lua 5.1 a pattern ends at a zero.
fn pattern<'a>(stack: &mut Stack<'a>) -> Result<&'a [u8]> {
    stack.string(2).map(until_zero)
}

/// The offset for the third argument, which counts from 1, or backward from -1.
fn start(stack: &mut Stack<'_>, text: &[u8]) -> Result<usize> {
    let (position, length) = (stack.integer_or(3, 1)?, text.len() as i64);
    Ok(if position < 0 { position + length } else { position - 1 }.clamp(0, length) as usize)
}

/// A matcher for the pattern without its `^`, and whether it has one.
fn anchored<'a>(stack: &Stack<'a>, text: &'a [u8], pattern: &'a [u8]) -> (Matcher<'a>, bool) {
    let rest = pattern.strip_prefix(b"^");
    (Matcher::new(text, rest.unwrap_or(pattern), stack.meter()), rest.is_some())
}

fn search(
    stack: &mut Stack<'_>,
    matcher: &mut Matcher<'_>,
    start: usize,
    is_anchored: bool,
) -> Result<Option<Range<usize>>> {
    let last = if is_anchored { start } else { matcher.text().len() };
    matcher.find(start..last + 1).map_err(|error| failed(stack, error))
}

/// Pushes the captures, or else the match, and returns their number.
fn push_captures(stack: &mut Stack<'_>, matcher: &Matcher<'_>, found: &Range<usize>) -> Result<usize> {
    let count = matcher.captures().max(1);
    (0..count).try_for_each(|number| push_capture(stack, matcher, number, found)).map(|()| count)
}

fn push_capture(stack: &mut Stack<'_>, matcher: &Matcher<'_>, number: usize, found: &Range<usize>) -> Result<()> {
    match matcher.capture(number, found) {
        Ok(Capture::Text(range)) => stack.push_string(&matcher.text()[range]),
        Ok(Capture::Position(offset)) => stack.push_number((offset + 1) as f64),
        Err(error) => Err(failed(stack, error)),
    }
}

fn failed(stack: &mut Stack<'_>, error: PatternError) -> Error {
    match error {
        PatternError::Invalid(message) => stack.error(message),
        PatternError::Stopped => Error::Stopped,
    }
}
