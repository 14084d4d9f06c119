//! The library `cjson` and its settings. As in Redis, it deviates from standard JSON: strings may be any bytes, and
//! numbers are parsed as in C.

mod decode;
mod encode;

use std::ops::RangeInclusive;

use crate::run::JsonSettings;
use crate::vm::{Native, Result, Return, Stack, Value};

const FUNCTIONS: [(&str, Native); 10] = [
    ("encode", |stack| checked_settings(stack).and_then(|settings| encode::encode(stack, &settings))),
    ("decode", |stack| checked_settings(stack).and_then(|settings| decode::decode(stack, &settings))),
    ("encode_sparse_array", |stack| {
        let convert = Setting::Switch(|settings| &mut settings.sparse_convert, SWITCH);
        let ratio = Setting::Integer(|settings| &mut settings.sparse_ratio, 0..=i32::MAX);
        configure(stack, &[convert, ratio, Setting::Integer(|settings| &mut settings.sparse_safe, 0..=i32::MAX)])
    }),
    ("encode_max_depth", |stack| configure(stack, &[Setting::Integer(|it| &mut it.encode_max_depth, 1..=i32::MAX)])),
    ("decode_max_depth", |stack| configure(stack, &[Setting::Integer(|it| &mut it.decode_max_depth, 1..=i32::MAX)])),
    ("encode_number_precision", |stack| configure(stack, &[Setting::Integer(|it| &mut it.number_precision, 1..=14)])),
    ("encode_keep_buffer", |stack| configure(stack, &[Setting::Switch(|it| &mut it.keep_buffer, SWITCH)])),
    ("encode_invalid_numbers", |stack| {
        configure(stack, &[Setting::Switch(|it| &mut it.encode_invalid_numbers, &["off", "on", "null"])])
    }),
    ("decode_invalid_numbers", |stack| {
        configure(stack, &[Setting::Switch(|it| &mut it.decode_invalid_numbers, SWITCH)])
    }),
    ("new", new),
];
const SWITCH: &[&str] = &["off", "on"];

type Field = fn(&mut JsonSettings) -> &mut i32;

enum Setting {
    /// It is set by a boolean or by one of these names.
    Switch(Field, &'static [&'static str]),
    Integer(Field, RangeInclusive<i32>),
}

pub(super) fn open(stack: &mut Stack<'_>) -> Result<()> {
    fill(stack, 0)
}

/// Fills the table at the top. The upvalue of its functions is the place of their settings in the run.
fn fill(stack: &mut Stack<'_>, instance: usize) -> Result<()> {
    for (name, native) in FUNCTIONS {
        stack.push_number(instance as f64)?;
        stack.bind(native)?;
        stack.set_field(-2, name)?;
    }
    stack.push_null()?;
    stack.set_field(-2, "null")?;
    super::define_strings(stack, &[("_NAME", "cjson"), ("_VERSION", "2.1.0")])
}

fn new(stack: &mut Stack<'_>) -> Result<Return> {
    let instance = stack.run().json.len().max(1);
    stack.meter().check_size(instance * size_of::<JsonSettings>())?;
    stack.run().json.resize_with(instance + 1, JsonSettings::default);
    stack.push_table(0)?;
    fill(stack, instance).map(|()| Return::Values(1))
}

/// The place of the running function's settings, and their values.
fn settings(stack: &mut Stack<'_>) -> Result<(usize, JsonSettings)> {
    stack.push_upvalue()?;
    let instance = stack.to_number(-1).unwrap_or(0.0) as usize;
    stack.pop(1);
    Ok((instance, stack.run().json.get(instance).copied().unwrap_or_default()))
}

/// The settings for a function that takes one argument.
fn checked_settings(stack: &mut Stack<'_>) -> Result<JsonSettings> {
    if stack.arguments() != 1 {
        return Err(stack.bad_argument(1, "expected 1 argument"));
    }
    settings(stack).map(|(_, settings)| settings)
}

/// Changes each setting whose argument isn't nil, and returns them all.
fn configure(stack: &mut Stack<'_>, list: &[Setting]) -> Result<Return> {
    if stack.arguments() > list.len() as i32 {
        return Err(stack.bad_argument(list.len() as i32 + 1, "found too many arguments"));
    }
    let (instance, mut settings) = settings(stack)?;
    for (argument, setting) in (1..).zip(list) {
        match setting {
            Setting::Switch(field, names) => {
                let value = field(&mut settings);
                match stack.argument(argument) {
                    Value::Missing | Value::Nil => {}
                    Value::Boolean(is_on) => *value = is_on.into(),
                    _ => *value = stack.option(argument, names)? as i32,
                }
                if *value < 2 { stack.push_boolean(*value == 1) } else { stack.push_string(names[*value as usize]) }?;
            }
            Setting::Integer(field, range) => {
                let value = field(&mut settings);
                *value = stack.integer_or(argument, (*value).into())? as i32;
                if !range.contains(value) {
                    let (least, most) = (range.start(), range.end());
                    return Err(stack.bad_argument(1, format_args!("expected integer between {least} and {most}")));
                }
                stack.push_number((*value).into())?;
            }
        }
    }
    let all = &mut stack.run().json;
    all.resize_with(all.len().max(instance + 1), JsonSettings::default);
    all[instance] = settings;
    stack.return_pushed()
}
