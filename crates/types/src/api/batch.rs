//! The JSON form of a batch: many operations in one request, each with its own outcome.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use serde::de::value::MapDeserializer;
use serde::de::{self, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use super::json::{Keyed, from_base64, text_name, to_base64, whole_number};
use super::metered_json::{Meter, of_body};
use super::{ContentType, HeadersJson, Key};
use crate::base::{Version, limits};

/// `{"ops":[…]}`: at most [`limits::BATCH_OPS_MAX`] operations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BatchJson {
    /// The operations, in order.
    #[serde(deserialize_with = "bounded")]
    pub ops: Vec<BatchOpJson>,
}

/// One operation of a batch. For a key of a database, or a binary key, it needs [`Self::keyed`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BatchOpJson {
    /// What to do.
    pub op: BatchOpKind,
    /// The key.
    pub key: String,
    /// The value in base64, of a put or create.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The content type to store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The other headers to store.
    #[serde(default, skip_serializing_if = "HeadersJson::is_empty")]
    pub headers: HeadersJson,
    /// The required current version, for a put or delete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_match: Option<VersionJson>,
    /// Milliseconds until the value expires.
    #[serde(default, deserialize_with = "whole_number", skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// A write with this key happens once, however often it is sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
}

impl BatchOpJson {
    fn of(op: BatchOpKind, key: &Key) -> Self {
        let (key, headers) = (if key.is_text() { key.as_str() } else { "" }.to_owned(), HeadersJson::new());
        Self { op, key, value: None, content_type: None, headers, if_match: None, ttl_ms: None, idempotency_key: None }
    }

    /// Reads the value of `key`.
    #[must_use]
    pub fn get(key: &Key) -> Self {
        Self::of(BatchOpKind::Get, key)
    }

    /// Stores `value` under `key`, and replaces an existing value.
    #[must_use]
    pub fn put(key: &Key, value: &[u8]) -> Self {
        Self { value: Some(to_base64(value)), ..Self::of(BatchOpKind::Put, key) }
    }

    /// Stores `value` under `key`, if the key has no value.
    #[must_use]
    pub fn create(key: &Key, value: &[u8]) -> Self {
        Self { op: BatchOpKind::Create, ..Self::put(key, value) }
    }

    /// Removes the value of `key`.
    #[must_use]
    pub fn delete(key: &Key) -> Self {
        Self::of(BatchOpKind::Delete, key)
    }

    /// Sets the name of `key`, for a batch in the key's [scope](super::Scope). Without this call, an operation on a key
    /// that isn't [text](Key::is_text) names no key, so that it can't change the main key space by mistake.
    #[must_use]
    pub fn keyed(self, key: &Key) -> Keyed<Self> {
        Keyed::new(key, Self { key: text_name(key).to_owned(), ..self })
    }

    /// Makes the operation happen only if the key has this version.
    #[must_use]
    pub fn if_match(self, version: Version) -> Self {
        Self { if_match: Some(VersionJson::Number(version.0)), ..self }
    }

    /// Sets the content type, and the headers that are stored with it.
    #[must_use]
    pub fn content_type(self, content_type: &ContentType) -> Self {
        let (content_type, headers) = ContentType::to_json(Some(content_type));
        Self { content_type, headers, ..self }
    }

    /// Sets a time to live.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl_ms: Some(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1)), ..self }
    }
}

impl Keyed<BatchOpJson> {
    /// The name of its key.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        self.binary_key.as_deref().unwrap_or(self.json.key.as_bytes())
    }
}

/// The kinds of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BatchOpKind {
    /// Creates or replaces.
    Put,
    /// Creates; an existing value is a failure.
    Create,
    /// Reads.
    Get,
    /// Removes.
    Delete,
}

impl BatchOpKind {
    /// Whether it is a write.
    #[must_use]
    pub const fn is_write(self) -> bool {
        !matches!(self, Self::Get)
    }
}

/// A version as a number, or as an ETag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum VersionJson {
    /// As in `"version":7`.
    Number(u64),
    /// As in `ETag: "7"`, with or without its quotes.
    Text(String),
}

// The derived code would build a tree of anything else before it refuses that.
impl<'de> Deserialize<'de> for VersionJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NumberOrText;
        impl Visitor<'_> for NumberOrText {
            type Value = VersionJson;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("a version or an ETag")
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<VersionJson, E> {
                Ok(VersionJson::Number(number))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<VersionJson, E> {
                Ok(VersionJson::Text(text.to_owned()))
            }
        }
        deserializer.deserialize_any(NumberOrText)
    }
}

impl VersionJson {
    /// The number; `None` if the text is no valid ETag.
    #[must_use]
    pub fn number(&self) -> Option<u64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) => {
                let digits = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
                digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok())?
            }
        }
    }
}

/// `{"results":[…]}`: one result for each operation, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchResultsJson {
    /// The results.
    pub results: Vec<BatchResultJson>,
}

/// The result of one operation, as a single request would get it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchResultJson {
    /// The HTTP status.
    pub status: u16,
    /// The version of the stored value, or the current one that prevented the write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The value in base64, of a get.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The content type of the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The headers that the value was stored with.
    #[serde(default, skip_serializing_if = "HeadersJson::is_empty")]
    pub headers: HeadersJson,
    /// Milliseconds until the value expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
    /// The number of nodes that hold a write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<u8>,
    /// The write had happened before, with the same idempotency key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replayed: bool,
    /// The value was read without a quorum.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub degraded: bool,
    /// A failure's name, as in [`super::json::ProblemJson`].
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// A failure's description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// A failed write's outcome: `definite` (it did not happen) or `unknown`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
}

impl BatchResultJson {
    /// Whether the operation succeeded.
    #[must_use]
    pub const fn is_done(&self) -> bool {
        matches!(self.status, 200..=299)
    }
}

/// What a client asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchRequest {
    /// Whether either all operations are to be done or none: `"atomic": true`.
    pub atomic: bool,
    /// The operations, in order. An operation with an invalid field value or without a key is an `Err` with the reason.
    pub ops: Vec<Result<BatchOpJson, String>>,
}

/// A [`BatchRequest`] whose keys may be binary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyedBatchRequest {
    /// Whether either all operations are to be done or none.
    pub atomic: bool,
    /// The operations, or the reasons why they are invalid.
    pub ops: Vec<Result<Keyed<BatchOpJson>, String>>,
}

/// A request body. `T` is a parsed operation, or its raw JSON.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[serde(bound = "T: Deserialize<'de>")]
struct Body<T> {
    #[serde(default)]
    atomic: bool,
    #[serde(deserialize_with = "bounded")]
    ops: Vec<T>,
}

/// Parses a body.
///
/// # Errors
/// If the body is no list of operations or has too many, or if one has an unknown `op` or field. Ignoring that could
/// change the meaning of a request.
pub fn read(body: &[u8]) -> Result<BatchRequest, String> {
    let KeyedBatchRequest { atomic, ops } = read_keyed(body, false)?;
    Ok(BatchRequest { atomic, ops: ops.into_iter().map(|op| op.map(|op| op.json)).collect() })
}

/// Parses a body. Its operations may have `key_base64` instead of `key` if `takes_binary`.
///
/// # Errors
/// As for [`read`].
pub fn read_keyed(body: &[u8], takes_binary: bool) -> Result<KeyedBatchRequest, String> {
    read_metered(body, takes_binary, &Meter::unlimited())
}

/// Like [`read_keyed`], and counts the memory of the result.
///
/// # Errors
/// Also if the `meter` refuses that memory.
pub fn read_metered(body: &[u8], takes_binary: bool, meter: &Meter<'_>) -> Result<KeyedBatchRequest, String> {
    meter.with_body(body, |json| {
        let error = match meter.parse::<Body<BatchOpJson>>(json) {
            Ok(Body { atomic, ops }) => {
                return Ok(KeyedBatchRequest { atomic, ops: ops.into_iter().map(Keyed::text).map(Ok).collect() });
            }
            Err(error) => error,
        };
        let unread: Body<&RawValue> = meter.parse(json).map_err(|_| of_body(error))?;
        let read = |(nth, op)| read_op(op, takes_binary, meter).map_err(|why| format!("the body: ops[{nth}]: {why}"));
        let ops = unread.ops.into_iter().enumerate().map(read).collect::<Result<_, String>>()?;
        Ok(KeyedBatchRequest { atomic: unread.atomic, ops })
    })
}

/// The fields of an operation, as they are written.
type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// Reads one operation. The outer error refuses the whole batch, and the inner one only this operation.
fn read_op(op: &RawValue, takes_binary: bool, meter: &Meter<'_>) -> Result<Result<Keyed<BatchOpJson>, String>, String> {
    let mut fields: Fields<'_> = meter.read(op).map_err(without_place)?;
    let is_operation = fields.contains_key("op");
    let binary_key = if takes_binary { take_binary_key(&mut fields, meter) } else { Ok(None) };
    match meter.read(MapDeserializer::new(fields.into_iter())).map_err(without_place) {
        Err(error) if !is_operation || error.starts_with("unknown ") => Err(error),
        json => Ok(binary_key.and_then(|binary_key| Ok(Keyed { binary_key, json: json? }))),
    }
}

/// The text of an error in a part of the body. Its line and column would count from the start of that part.
fn without_place(error: serde_json::Error) -> String {
    let (text, place) = (error.to_string(), format!(" at line {} column {}", error.line(), error.column()));
    text.strip_suffix(&place).unwrap_or(&text).to_owned()
}

/// Replaces `key_base64` by an empty `key`, and returns its bytes.
fn take_binary_key(fields: &mut Fields<'_>, meter: &Meter<'_>) -> Result<Option<Vec<u8>>, String> {
    const EMPTY: &str = r#""""#;
    let Some(encoded) = fields.remove("key_base64") else { return Ok(None) };
    let empty = serde_json::from_str(EMPTY).expect("it is JSON");
    if fields.insert("key".to_owned(), empty).is_some_and(|key| key.get() != EMPTY) {
        return Err("it has key and key_base64; write one of them".to_owned());
    }
    let encoded: String = meter.read(encoded).map_err(|_| "key_base64 is not a string")?;
    from_base64(&encoded).map(Some).map_err(|reason| format!("key_base64 is {reason}"))
}

/// Reads operations up to the limit, and names an invalid one. Operations beyond the limit aren't read.
fn bounded<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    struct Operations<T>(PhantomData<T>);
    impl<'de, T: Deserialize<'de>> Visitor<'de> for Operations<T> {
        type Value = Vec<T>;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(formatter, "a list of at most {} operations", limits::BATCH_OPS_MAX)
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let mut ops = Vec::new();
            loop {
                let next =
                    list.next_element().map_err(|error| A::Error::custom(format!("ops[{}]: {error}", ops.len())))?;
                let Some(op) = next else { return Ok(ops) };
                if ops.len() == limits::BATCH_OPS_MAX {
                    let most = limits::BATCH_OPS_MAX;
                    return Err(A::Error::custom(format!("ops[{most}]: a batch has at most {most} operations")));
                }
                ops.push(op);
            }
        }
    }
    deserializer.deserialize_seq(Operations(PhantomData))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_operation_that_is_wrong_is_named() {
        let reason = |ops: &str| {
            let parsed: Result<BatchJson, _> = serde_json::from_str(&format!("{{\"ops\":[{ops}]}}"));
            parsed.expect_err(ops).to_string()
        };
        assert!(reason(r#"{"op":"get","key":"a"},{"op":"peek","key":"a"}"#).contains("ops[1]: unknown variant `peek`"));
        assert!(reason(r#"{"op":"get"}"#).contains("ops[0]: missing field `key`"));
        assert!(reason(r#"{"op":"get","key":"a","ifmatch":1}"#).contains("ops[0]: unknown field `ifmatch`"));
        let many = vec![r#"{"op":"get","key":"a"}"#; limits::BATCH_OPS_MAX + 1].join(",");
        assert!(reason(&many).contains("ops[1000]: a batch has at most 1000 operations"), "{}", reason(&many));
    }

    #[test]
    fn no_tree_is_built_of_what_a_batch_does_not_expect() {
        let objects = r#"{"":0},"#.repeat(50_000);
        // serde_json would read the string under this name as JSON.
        let in_string = format!(r#"{{"$serde_json::private::RawValue":"[{}0]"}}"#, objects.replace('"', "\\\""));
        let in_version = format!(r#"{{"op":"delete","key":"a","if_match":[{objects}0]}}"#);
        for (op, words) in [(format!("[{objects}0]"), "ops[0]"), (in_string, "unknown field"), (in_version, "ETag")] {
            let body = format!(r#"{{"ops":[{op}]}}"#);
            let left = std::cell::Cell::new(2 * body.len() + (16 << 10));
            let grant = |bytes| left.get().checked_sub(bytes).inspect(|rest| left.set(*rest)).is_some();
            let read = read_metered(body.as_bytes(), true, &Meter::new(&grant));
            let error = read.and_then(|mut batch| batch.ops.remove(0)).expect_err(words);
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn a_wrong_field_refuses_its_operation_and_no_other() {
        let body = br#"{"ops":[{"op":"get","key":"a"},{"op":"put","key":"b","value":"","ttl_ms":-1},{"op":"get"},
            {"op":"put","key":"c","value":"","ttl_ms":6e4}]}"#;
        let BatchRequest { atomic, ops } =
            read(&[&crate::base::text::MARK[..], body].concat()).expect("they are operations");
        assert!(!atomic);
        let said: Vec<_> = ops.iter().map(|op| op.as_ref().map(|op| op.ttl_ms).map_err(String::as_str)).collect();
        let negative = Err("-1 is not a whole number of at least 0");
        assert_eq!(said, [Ok(None), negative, Err("missing field `key`"), Ok(Some(60_000))]);
        for (body, words) in [
            (&b"[]"[..], "the body: "),
            (br#"{"ops":[{]}"#, "the body: ops[0]: "),
            (br#"{"ops":[],"op":1}"#, "unknown field `op`"),
            (br#"{"ops":[{"op":"get"},{"op":"peek","key":"a"}]}"#, "ops[1]: unknown variant `peek`"),
            (br#"{"ops":[{"op":"get"},{"op":"get","key":"a","ttl":1}]}"#, "ops[1]: unknown field `ttl`"),
            (br#"{"ops":[{"key":"a"}]}"#, "ops[0]: missing field `op`"),
            (b"\x1f\x8b\x08", "gzip"),
        ] {
            assert!(read(body).is_err_and(|error| error.contains(words)), "{words}");
        }
        assert!(read(br#"{"atomic":true,"ops":[]}"#).expect("it is a batch").atomic);
        let many = vec!["1"; limits::BATCH_OPS_MAX + 1].join(",");
        assert!(read(format!("{{\"ops\":[{many}]}}").as_bytes()).is_err(), "more than a batch may have");
    }

    #[test]
    fn a_version_may_be_written_as_it_was_given() {
        let number = |json: &str| serde_json::from_str::<VersionJson>(json).expect("a version").number();
        assert_eq!([number("7"), number("\"7\""), number("\"\\\"7\\\"\"")], [Some(7); 3]);
        assert_eq!([number("\"*\""), number("\"W/7\""), number("\"\"")], [None; 3]);
    }
}
