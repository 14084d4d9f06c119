//! `cjson.encode`: writes Lua's values as JSON, like Redis' cjson.

use jumpgate_commands::double;

use crate::library::{NESTING_MAX, list_shape};
use crate::meter::Buffer;
use crate::run::JsonSettings;
use crate::vm::{Error, Result, Return, Stack, Value};

pub(super) fn encode(stack: &mut Stack<'_>, settings: &JsonSettings) -> Result<Return> {
    let mut encoder = Encoder { json: Buffer::new(stack.meter()), settings, depth: 0 };
    stack.push_copy(1)?;
    encoder.pop_value(stack)?;
    stack.return_string(encoder.json.bytes())
}

struct Encoder<'a> {
    json: Buffer<'a>,
    settings: &'a JsonSettings,
    depth: i32,
}

impl Encoder<'_> {
    fn add(&mut self, text: &str) -> Result<()> {
        Ok(self.json.add(text.as_bytes())?)
    }

    fn pop_value(&mut self, stack: &mut Stack<'_>) -> Result<()> {
        self.depth += 1;
        if stack.get(-1) != Value::Table {
            self.scalar(stack)?;
        } else if let Some(length) = self.array_length(stack)? {
            self.array(stack, length)?;
        } else {
            self.object(stack)?;
        }
        self.depth -= 1;
        stack.pop(1);
        Ok(())
    }

    fn scalar(&mut self, stack: &mut Stack<'_>) -> Result<()> {
        match stack.get(-1) {
            Value::String(text) => self.string(text),
            Value::Number(number) => self.number(stack, number),
            Value::Boolean(is_true) => self.add(if is_true { "true" } else { "false" }),
            Value::Nil | Value::Null => self.add("null"),
            _ => Err(refuse(stack, -1, "type not supported")),
        }
    }

    /// The length of the table at the top, unless it becomes an object.
    fn array_length(&self, stack: &mut Stack<'_>) -> Result<Option<i32>> {
        let JsonSettings { encode_max_depth, sparse_convert, sparse_ratio, sparse_safe, .. } = *self.settings;
        if self.depth > encode_max_depth.min(NESTING_MAX) {
            return Err(stack.error(format_args!("Cannot serialise, excessive nesting ({})", self.depth)));
        }
        let Some((count @ 1.., highest)) = list_shape(stack)? else { return Ok(None) };
        let Ok(length) = i32::try_from(highest) else { return Ok(None) };
        let is_sparse = sparse_ratio > 0 && highest > count * i64::from(sparse_ratio) && length > sparse_safe;
        if is_sparse && sparse_convert == 0 {
            return Err(refuse(stack, -1, "excessively sparse array"));
        }
        Ok((!is_sparse).then_some(length))
    }

    fn array(&mut self, stack: &mut Stack<'_>, length: i32) -> Result<()> {
        for before in 0..length {
            self.add(if before == 0 { "[" } else { "," })?;
            stack.get_item(-1, before + 1)?;
            self.pop_value(stack)?;
        }
        self.add("]")
    }

    fn object(&mut self, stack: &mut Stack<'_>) -> Result<()> {
        self.add("{")?;
        let mut separator = "";
        stack.each(-1, |stack| {
            self.key(stack, std::mem::replace(&mut separator, ","))?;
            self.pop_value(stack).map(|()| true)
        })?;
        self.add("}")
    }

    /// Adds the key below the top.
    fn key(&mut self, stack: &mut Stack<'_>, separator: &str) -> Result<()> {
        self.add(separator)?;
        match stack.get(-2) {
            Value::String(name) => self.string(name)?,
            Value::Number(number) => {
                self.add("\"")?;
                self.number(stack, number)?;
                self.add("\"")?;
            }
            _ => return Err(refuse(stack, -2, "table key must be a number or string")),
        }
        self.add(":")
    }

    fn number(&mut self, stack: &mut Stack<'_>, number: f64) -> Result<()> {
        match self.settings.encode_invalid_numbers {
            0 if !number.is_finite() => Err(stack.error("Cannot serialise number: must not be NaN or Inf")),
            2 if !number.is_finite() => self.add("null"),
            _ => self.add(&double::general(number, self.settings.number_precision)),
        }
    }

    fn string(&mut self, mut text: &[u8]) -> Result<()> {
        self.add("\"")?;
        while let Some(at) = text.iter().position(|byte| matches!(byte, ..b' ' | b'"' | b'/' | b'\\' | 0x7f)) {
            self.json.add(&text[..at])?;
            match text[at] {
                0x08 => self.add("\\b")?,
                0x0c => self.add("\\f")?,
                b'\n' => self.add("\\n")?,
                b'\r' => self.add("\\r")?,
                b'\t' => self.add("\\t")?,
                byte @ (b'"' | b'/' | b'\\') => self.json.add(&[b'\\', byte])?,
                byte => self.add(&format!("\\u{byte:04x}"))?,
            }
            text = &text[at + 1..];
        }
        self.json.add(text)?;
        self.add("\"")
    }
}

fn refuse(stack: &mut Stack<'_>, place: i32, why: &str) -> Error {
    let name = stack.get(place).type_name();
    stack.error(format_args!("Cannot serialise {name}: {why}"))
}
