//! Converts replies to Lua's values, and a script's result or error to a reply.

use jumpgate_commands::double;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ErrorCode, Failure, Protocol, Reply};

use crate::vm::{Error, Result, Stack, Value};

/// How deep tables may be nested in a result. A table may contain itself.
const DEPTH_MAX: usize = 128;

/// Pushes a reply as a script with this protocol sees it.
pub(crate) fn push(stack: &mut Stack<'_>, reply: &Reply, protocol: Protocol) -> Result<()> {
    match (reply, protocol) {
        (Reply::Status(text), _) => push_tagged(stack, "ok", |stack| stack.push_string(&**text)),
        (Reply::Error(failure), _) => push_error(stack, failure.to_string().as_bytes()),
        (Reply::Number(number), _) => stack.push_number(*number as f64),
        (Reply::Text(text), _)
        | (Reply::Double(text) | Reply::BigNumber(text) | Reply::Verbatim(_, text), Protocol::Resp2) => {
            stack.push_string(&text[..])
        }
        (Reply::List(items) | Reply::Push(items), _) | (Reply::Set(items), Protocol::Resp2) => {
            push_list(stack, items.iter(), protocol)
        }
        (Reply::Map(pairs) | Reply::Pairs(pairs), Protocol::Resp2) => {
            push_list(stack, pairs.iter().flat_map(|(name, value)| [name, value]), protocol)
        }
        (Reply::Null | Reply::NullList, Protocol::Resp2) => stack.push_boolean(false),
        (Reply::Boolean(is_true), Protocol::Resp2) => stack.push_number(u8::from(*is_true).into()),
        (Reply::Null | Reply::NullList, Protocol::Resp3) => stack.push_nil(),
        (Reply::Boolean(is_true), Protocol::Resp3) => stack.push_boolean(*is_true),
        (Reply::Double(text), Protocol::Resp3) => {
            let number = double::parse_start(text).map_or(0.0, |(number, _)| number);
            push_tagged(stack, "double", |stack| stack.push_number(number))
        }
        (Reply::BigNumber(text), Protocol::Resp3) => {
            push_tagged(stack, "big_number", |stack| stack.push_string(&text[..]))
        }
        (Reply::Verbatim(format, text), Protocol::Resp3) => push_tagged(stack, "verbatim_string", |stack| {
            push_tagged(stack, "string", |stack| stack.push_string(&text[..]))?;
            stack.push_string(format)?;
            stack.set_field(-2, "format")
        }),
        (Reply::Pairs(pairs), Protocol::Resp3) | (Reply::ByKey(pairs), Protocol::Resp2) => {
            stack.push_table(0)?;
            (1..).zip(pairs).try_for_each(|(number, (first, second))| {
                push_list(stack, [first, second].into_iter(), protocol)?;
                stack.set_item(-2, number)
            })
        }
        (Reply::Set(items), Protocol::Resp3) => {
            push_entries(stack, "set", items.iter().map(|item| (item, &Reply::Boolean(true))))
        }
        (Reply::Map(pairs) | Reply::ByKey(pairs), Protocol::Resp3) => {
            push_entries(stack, "map", pairs.iter().map(|(name, value)| (name, value)))
        }
    }
}

/// Pushes a table whose only field has the value that `push` pushes.
pub(crate) fn push_tagged(
    stack: &mut Stack<'_>,
    name: &str,
    push: impl FnOnce(&mut Stack<'_>) -> Result<()>,
) -> Result<()> {
    stack.push_table(0)?;
    push(stack)?;
    stack.set_field(-2, name)
}

/// Pushes `{err = line}`. A single word gets the code `ERR`.
pub(crate) fn push_error(stack: &mut Stack<'_>, line: &[u8]) -> Result<()> {
    let (code, mut detail) =
        memchr::memchr(b' ', line).map_or((&b"ERR"[..], line), |at| (&line[..at], &line[at + 1..]));
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = detail {
        detail = rest;
    }
    push_tagged(stack, "err", |stack| stack.push_string([code, b" ", detail].concat()))
}

fn push_list<'r>(stack: &mut Stack<'_>, items: impl Iterator<Item = &'r Reply>, protocol: Protocol) -> Result<()> {
    stack.push_table(if protocol == Protocol::Resp2 { items.size_hint().0 } else { 0 })?;
    for (number, item) in (1..).zip(items) {
        push(stack, item, protocol)?;
        stack.set_item(-2, number)?;
    }
    Ok(())
}

fn push_entries<'r>(
    stack: &mut Stack<'_>,
    tag: &str,
    mut entries: impl Iterator<Item = (&'r Reply, &'r Reply)>,
) -> Result<()> {
    push_tagged(stack, tag, |stack| {
        stack.push_table(0)?;
        entries.try_for_each(|(key, value)| {
            push(stack, key, Protocol::Resp3)?;
            push(stack, value, Protocol::Resp3)?;
            stack.set_entry(-3)
        })
    })
}

/// The text up to its first zero, where C ends it.
pub(crate) fn until_zero(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

/// The text as one line of the protocol.
pub(crate) fn line_of(text: &[u8]) -> String {
    String::from_utf8_lossy(until_zero(text)).replace(['\r', '\n'], " ")
}

/// The error with this line.
pub(crate) fn failure_of(line: String) -> Failure {
    match line.strip_prefix("ERR ") {
        Some(detail) => Failure::generic(detail.to_owned()),
        None => Failure::new(ErrorCode::Custom, line),
    }
}

/// Pops a script's result.
pub(crate) fn pop_result(stack: &mut Stack<'_>) -> Result<Reply> {
    Conversion { bytes: 0, depth: 0 }.pop(stack)
}

/// Converts a script's result to a reply. The size is counted on the way, because a result may name one value many
/// times.
struct Conversion {
    bytes: usize,
    depth: usize,
}

impl Conversion {
    fn count(&mut self, stack: &Stack<'_>, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        stack.meter().check_size(self.bytes)?;
        Ok(stack.meter().spend_bytes(bytes)?)
    }

    fn pop(&mut self, stack: &mut Stack<'_>) -> Result<Reply> {
        self.count(stack, size_of::<Reply>())?;
        let place = stack.top();
        let reply = match stack.get(place) {
            Value::Number(number) if stack.run().is_strict => Reply::Number(double::truncate(number)),
            Value::Number(number) => Reply::Number(number as i64),
            Value::Boolean(is_true) if stack.run().protocol == Protocol::Resp3 => Reply::Boolean(is_true),
            Value::Boolean(true) => Reply::Number(1),
            Value::String(text) => self.count(stack, text.len()).map(|()| Reply::Text(Blob::from(text)))?,
            Value::Table => match self.tagged(stack, place)? {
                Some(reply) => reply,
                None => self.collection(stack, place)?,
            },
            _ => Reply::Null,
        };
        stack.pop(stack.top() - place + 1);
        Ok(reply)
    }

    /// The string in a field, which stays on the stack.
    fn text<'s>(&mut self, stack: &'s mut Stack<'_>, table: i32, name: &str) -> Result<Option<&'s [u8]>> {
        stack.get_field(table, name)?;
        let Value::String(text) = stack.get(-1) else { return Ok(None) };
        self.count(stack, text.len()).map(|()| Some(text))
    }

    /// The reply for a table that stands for a single value.
    fn tagged(&mut self, stack: &mut Stack<'_>, table: i32) -> Result<Option<Reply>> {
        if let Some(text) = self.text(stack, table, "err")? {
            return Ok(Some(failure_of(line_of(text)).into()));
        }
        if let Some(text) = self.text(stack, table, "ok")? {
            return Ok(Some(Reply::Status(line_of(text).into())));
        }
        if let Value::Number(number) = stack.get_field(table, "double")? {
            return Ok(Some(double::reply(number)));
        }
        if let Some(text) = self.text(stack, table, "big_number")? {
            return Ok(Some(Reply::BigNumber(line_of(text).into_bytes().into())));
        }
        if stack.get_field(table, "verbatim_string")? == Value::Table
            && let Some(name) = self.text(stack, -1, "format")?.map(until_zero)
        {
            let format = std::array::from_fn(|at| name.get(at).copied().unwrap_or(b' '));
            if let Some(text) = self.text(stack, -2, "string")? {
                return Ok(Some(Reply::Verbatim(format, Blob::from(text))));
            }
        }
        stack.pop(stack.top() - table);
        Ok(None)
    }

    fn collection(&mut self, stack: &mut Stack<'_>, table: i32) -> Result<Reply> {
        if self.depth == DEPTH_MAX {
            return Err(stack.error(format_args!("the result has more than {DEPTH_MAX} levels of tables")));
        }
        self.depth += 1;
        let mut items = Vec::new();
        let reply = if stack.get_field(table, "map")? == Value::Table {
            let mut pairs = Vec::new();
            stack.each(-1, |stack| {
                let value = self.pop(stack)?;
                pairs.push((self.pop(stack)?, value));
                Ok(true)
            })?;
            Reply::Map(pairs)
        } else if stack.get_field(table, "set")? == Value::Table {
            stack.each(-1, |stack| {
                stack.pop(1);
                items.push(self.pop(stack)?);
                Ok(true)
            })?;
            Reply::Set(items)
        } else {
            // Up to the first missing item.
            while stack.get_item(table, items.len() as i32 + 1)? != Value::Nil {
                items.push(self.pop(stack)?);
            }
            Reply::List(items)
        };
        self.depth -= 1;
        Ok(reply)
    }
}

/// Pushes an error table with the code `ERR`.
pub(crate) fn refuse(stack: &mut Stack<'_>, detail: &str) -> Error {
    push_error(stack, format!("ERR {detail}").as_bytes()).err().unwrap_or(Error::Thrown)
}
