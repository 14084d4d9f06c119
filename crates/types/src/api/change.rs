//! The JSON form of a change: an object with exactly one field, the body of `PATCH /v1/kv/{key}`.
//!
//! | body | change |
//! |---|---|
//! | `{"ttl":"30m"}`, `{"ttl":null}` | [`Change::Ttl`] |
//! | `{"add":5}`, `{"add":-0.5}` | [`Change::Add`] |
//! | `{"append":"b25l"}` | [`Change::Append`], the bytes in base64 |
//! | `{"append_text":"one"}` | [`Change::Append`] |

use std::fmt;

use serde::de::{DeserializeOwned, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::json::{from_base64, to_base64};
use super::metered_json::{Meter, of_body};
use super::{Change, Decimal};
use crate::base::text::quoted;
use crate::base::{Blob, parse_duration};

/// The content type of the JSON form.
pub const MEDIA_TYPE: &str = "application/json";

const FIELDS: &str = "exactly one of ttl, add, append and append_text";

/// Numbers with larger exponents have more digits than a counter can hold.
const EXPONENT_MAX: i32 = 40;

/// A longer duration or number is refused before it is copied.
const SHORT_BYTES_MAX: usize = 1000;

/// The only field of an object: its name and its value as it is written.
struct OnlyField<'a>(String, &'a RawValue);

impl<'de> Deserialize<'de> for OnlyField<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Object;
        impl<'de> Visitor<'de> for Object {
            type Value = OnlyField<'de>;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(formatter, "an object with {FIELDS}")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
                let (name, value): (String, _) =
                    object.next_entry()?.ok_or_else(|| A::Error::custom(format!("a change has {FIELDS}")))?;
                match object.next_key::<String>()? {
                    None => Ok(OnlyField(name, value)),
                    Some(second) => {
                        Err(A::Error::custom(format!("{name:.100} and {second:.100}: a change has {FIELDS}")))
                    }
                }
            }
        }
        deserializer.deserialize_map(Object)
    }
}

/// Parses a change.
///
/// # Errors
/// If the body isn't one object with one known field and a valid value.
pub fn read(body: &[u8]) -> Result<Change, String> {
    read_metered(body, &Meter::unlimited())
}

/// Like [`read`], and counts the memory for reading it.
///
/// # Errors
/// Also if the `meter` refuses that memory.
pub fn read_metered(body: &[u8], meter: &Meter<'_>) -> Result<Change, String> {
    meter.with_body(body, |json| change_of(meter.parse(json).map_err(of_body)?))
}

fn change_of(OnlyField(name, value): OnlyField<'_>) -> Result<Change, String> {
    match name.as_str() {
        "ttl" => ttl(value).map(Change::Ttl),
        "add" => number(value.get()).map(Change::Add),
        "append" => {
            let text: String = parse(value).ok_or("append is not a text in base64")?;
            let bytes = from_base64(&text).map_err(|reason| format!("append is {reason}; append_text takes text"))?;
            Ok(Change::Append(Blob::from(bytes)))
        }
        "append_text" => {
            let text: String = parse(value).ok_or("append_text is not a text")?;
            Ok(Change::Append(Blob::from(text.into_bytes())))
        }
        _ => Err(format!("unknown field {}: a change has {FIELDS}", quoted(&name))),
    }
}

/// The JSON form of `change`. A put or a delete has none.
#[must_use]
pub fn write(change: &Change) -> Option<String> {
    match change {
        Change::Ttl(None) => Some(r#"{"ttl":null}"#.to_owned()),
        Change::Ttl(Some(ttl_ms)) => Some(format!(r#"{{"ttl":"{ttl_ms}ms"}}"#)),
        Change::Add(number) => Some(format!(r#"{{"add":{number}}}"#)),
        Change::Append(bytes) => Some(format!(r#"{{"append":"{}"}}"#, to_base64(bytes))),
        Change::Put { .. } | Change::Delete | Change::AddWhole(_) | Change::Rewrite { .. } => None,
    }
}

fn parse<T: DeserializeOwned>(value: &RawValue) -> Option<T> {
    serde_json::from_str(value.get()).ok()
}

/// Milliseconds, at least one; `None` for ever.
fn ttl(value: &RawValue) -> Result<Option<u64>, String> {
    let text: Option<String> =
        parse(value).ok_or(r#"ttl is not a text; write it like "30s" or "2h", or null for no expiry"#)?;
    let Some(text) = text else { return Ok(None) };
    if text.len() > SHORT_BYTES_MAX {
        return Err(format!("ttl {} is not a duration; write it like 250ms, 30s or 2h", quoted(&text)));
    }
    match parse_duration(&text) {
        Ok(duration) if duration.is_zero() => Err(format!("ttl {text:?} is zero; it must be at least 1ms")),
        Ok(duration) => Ok(Some(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).max(1))),
        Err(error) => Err(format!("ttl {text:?} is not a duration ({error}); write it like 250ms, 30s or 2h")),
    }
}

/// Parses a JSON number exactly. Some programs write large and small ones with an exponent.
fn number(text: &str) -> Result<Decimal, String> {
    let plain = match text.split_once(['e', 'E']) {
        _ if text.len() > SHORT_BYTES_MAX => None,
        None => Some(text.to_owned()),
        Some((mantissa, exponent)) => exponent.parse().ok().and_then(|exponent| without_exponent(mantissa, exponent)),
    };
    let number = plain.and_then(|plain| Decimal::parse(plain.as_bytes()));
    number.ok_or_else(|| "add is not a number of at most 18 digits, such as 5 or -0.5".to_owned())
}

/// `mantissa` times ten to the power of `exponent`.
fn without_exponent(mantissa: &str, exponent: i32) -> Option<String> {
    let (sign, mantissa) = mantissa.strip_prefix('-').map_or(("", mantissa), |digits| ("-", digits));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let zeros = "0".repeat(usize::try_from(exponent.unsigned_abs()).ok().filter(|_| exponent.abs() <= EXPONENT_MAX)?);
    let digits = if exponent < 0 { format!("{zeros}{whole}{fraction}") } else { format!("{whole}{fraction}{zeros}") };
    let point = if exponent < 0 { whole.len() } else { whole.len() + zeros.len() };
    let (whole, fraction) = digits.split_at(point);
    Some(format!("{sign}{whole}.{fraction}0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_read_and_written() {
        let append = |text: &str| Change::Append(Blob::from(text.as_bytes()));
        let add = |text: &str| Change::Add(Decimal::parse(text.as_bytes()).expect("a number"));
        for (body, change) in [
            (r#"{"ttl":"30m"}"#, Change::Ttl(Some(1_800_000))),
            (r#"{"ttl":"5us"}"#, Change::Ttl(Some(1))),
            (r#" { "ttl" : null } "#, Change::Ttl(None)),
            (r#"{"add":5}"#, add("5")),
            (r#"{"add":-0.5}"#, add("-0.5")),
            (r#"{"add":0.12345678901234567}"#, add("0.12345678901234567")),
            (r#"{"add":9007199254740993}"#, add("9007199254740993")),
            (r#"{"append":"b25l"}"#, append("one")),
            (r#"{"append_text":"\u00e9\n"}"#, append("é\n")),
        ] {
            assert_eq!(read(body.as_bytes()), Ok(change.clone()), "{body}");
            let written = write(&change).expect("it has a JSON form");
            assert_eq!(read(written.as_bytes()), Ok(change), "{written}");
        }
        assert_eq!(write(&Change::Delete), None);
    }

    #[test]
    fn exponents_move_the_point() {
        for (text, expected) in [
            ("1e3", "1000"),
            ("1.5E+1", "15"),
            ("-12.5e-3", "-0.0125"),
            ("1e-05", "0.00001"),
            ("0e40", "0"),
            ("2e0", "2"),
        ] {
            assert_eq!(number(text).map(|number| number.to_string()).as_deref(), Ok(expected), "{text}");
        }
        for text in ["1e18x", "1e19", "1e-18", "1e99999999999", "1e-41", "1234567890123456789012", "null", "\"5\""] {
            assert!(number(text).is_err(), "{text} was read");
        }
    }

    #[test]
    fn anything_else_is_refused_with_a_reason() {
        for (body, words) in [
            ("", "the body: "),
            ("5", "an object with exactly one of"),
            (r#"["30m"]"#, "an object with exactly one of"),
            ("{}", "a change has exactly one of"),
            (r#"{"add":1,"add":2}"#, "add and add: a change has exactly one of"),
            (r#"{"ttl":null,"add":2}"#, "ttl and add: a change has exactly one of"),
            (r#"{"incr":1}"#, "unknown field \"incr\""),
            (r#"{"ttl":1800}"#, "ttl is not a text"),
            (r#"{"ttl":"0s"}"#, "at least 1ms"),
            (r#"{"ttl":"5M"}"#, "M stands for months"),
            (r#"{"add":"5"}"#, "add is not a number"),
            (r#"{"append":"hello world"}"#, "append_text takes text"),
            (r#"{"append":null}"#, "append is not a text"),
            (r#"{"append_text":1}"#, "append_text is not a text"),
        ] {
            let refused = read(body.as_bytes());
            assert!(refused.as_ref().is_err_and(|reason| reason.contains(words)), "{body}: {refused:?}");
        }
    }
}
