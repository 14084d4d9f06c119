//! Reads a request's JSON into its types, and counts their memory meanwhile.
//!
//! The two bytes `0,` can become an element of hundreds of bytes. So each element of a list or a map is reported to a
//! [`Meter`], with the size of its type, before it is read. The meter can end the reading. The bytes of strings aren't
//! reported, because they are no more than the body has.
//!
//! serde's errors quote a whole string, in up to six times its size. Here they keep only its start.

use std::cell::Cell;
use std::fmt::{self, Write as _};

use serde::Deserialize;
use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::base::text;

/// A list doubles its room, and the blocks that it has outgrown stay resident for a while.
const GROWTH_FACTOR: usize = 3;
/// The allocator's least block, for a string inside of an element.
const ELEMENT_BYTES: usize = 16;
/// A meter asks in steps of this size, so a short body never asks.
const STEP_BYTES: usize = 16 << 10;
const ERROR_BYTES_MAX: usize = 400;

/// Counts the memory of what is read.
pub struct Meter<'a> {
    grant: &'a dyn Fn(usize) -> bool,
    unreported_bytes: Cell<usize>,
}

impl<'a> Meter<'a> {
    /// `grant` is asked for further bytes, and says whether the reading may go on.
    #[must_use]
    pub const fn new(grant: &'a dyn Fn(usize) -> bool) -> Self {
        Self { grant, unreported_bytes: Cell::new(0) }
    }

    /// A meter that grants everything.
    #[must_use]
    pub const fn unlimited() -> Self {
        Self::new(&|_| true)
    }

    /// Counts `bytes`. Returns whether they are granted.
    #[inline]
    pub fn add(&self, bytes: usize) -> bool {
        let bytes = self.unreported_bytes.take() + bytes;
        if bytes < STEP_BYTES {
            self.unreported_bytes.set(bytes);
            return true;
        }
        (self.grant)(bytes)
    }

    fn count<E: de::Error>(&self, bytes: usize) -> Result<(), E> {
        if self.add(bytes) { Ok(()) } else { Err(E::custom("there is no memory for it")) }
    }

    /// Passes `body` to `read`, without its byte-order mark.
    ///
    /// # Errors
    /// Those of `read`, or if the meter refuses the memory for decoding the body's text.
    pub fn with_body<T>(&self, body: &[u8], read: impl FnOnce(&[u8]) -> Result<T, String>) -> Result<T, String> {
        if body.starts_with(&[0x1f, 0x8b]) {
            return Err("the body is compressed with gzip; send it as it is".to_owned());
        }
        // UTF-16 is converted first, and a string with escapes passes through a buffer that grows.
        let is_utf16 = matches!(body, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
        let has_escapes = body.len() >= STEP_BYTES && body.contains(&b'\\');
        let copies = 4 * usize::from(is_utf16) + 2 * usize::from(has_escapes);
        self.count(copies * body.len()).map_err(of_body)?;
        read(&text::unmarked(body))
    }

    /// Parses `json`.
    ///
    /// # Errors
    /// If it is no JSON, has another form, or the meter refuses.
    pub fn parse<'de, T: Deserialize<'de>>(&self, json: &'de [u8]) -> Result<T, serde_json::Error> {
        let mut parser = serde_json::Deserializer::from_slice(json);
        let value = self.read(&mut parser)?;
        parser.end().map(|()| value)
    }

    /// Reads a value from `source`.
    ///
    /// # Errors
    /// If it has another form, or the meter refuses.
    pub fn read<'de, T: Deserialize<'de>, D: Deserializer<'de>>(&self, source: D) -> Result<T, D::Error> {
        T::deserialize(Metered { inner: source, meter: self, is_struct: false })
    }
}

/// The text for an `error` in a request's body.
pub(super) fn of_body(error: serde_json::Error) -> String {
    format!("the body: {error}")
}

/// Any of serde's roles, which hands the meter on to the roles below it.
struct Metered<'m, T> {
    inner: T,
    meter: &'m Meter<'m>,
    /// Whether the entries or elements are the fields of a struct. Those are a part of its size.
    is_struct: bool,
}

impl<'m, T> Metered<'m, T> {
    const fn wrap<U>(&self, inner: U) -> Metered<'m, U> {
        Metered { inner, meter: self.meter, is_struct: self.is_struct }
    }

    fn count<V, E: de::Error>(&self) -> Result<(), E> {
        if self.is_struct { Ok(()) } else { self.meter.count(GROWTH_FACTOR * size_of::<V>() + ELEMENT_BYTES) }
    }
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Metered<'_, D> {
    type Error = D::Error;

    // Asked for another type, the parser would make the error for a string itself.
    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct
        map identifier
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_any(Metered { inner: visitor, meter: self.meter, is_struct: false })
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_any(Metered { inner: visitor, meter: self.meter, is_struct: true })
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, D::Error> {
        self.deserialize_any(VariantName(visitor))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        let visitor = self.wrap(visitor);
        self.inner.deserialize_option(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, D::Error> {
        let visitor = self.wrap(visitor);
        self.inner.deserialize_newtype_struct(name, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_ignored_any(visitor)
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Metered<'_, V> {
    type Value = V::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(formatter)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<V::Value, E> {
        self.inner.visit_bool(value)
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<V::Value, E> {
        self.inner.visit_i64(value)
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<V::Value, E> {
        self.inner.visit_u64(value)
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<V::Value, E> {
        self.inner.visit_f64(value)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<V::Value, E> {
        self.inner.visit_str::<ShortError>(text).map_err(E::custom)
    }

    fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<V::Value, E> {
        self.inner.visit_borrowed_str::<ShortError>(text).map_err(E::custom)
    }

    fn visit_unit<E: de::Error>(self) -> Result<V::Value, E> {
        self.inner.visit_unit()
    }

    fn visit_none<E: de::Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    fn visit_some<D: Deserializer<'de>>(self, source: D) -> Result<V::Value, D::Error> {
        let source = self.wrap(source);
        self.inner.visit_some(source)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, source: D) -> Result<V::Value, D::Error> {
        let source = self.wrap(source);
        self.inner.visit_newtype_struct(source)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<V::Value, A::Error> {
        let elements = self.wrap(elements);
        self.inner.visit_seq(elements)
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        let entries = self.wrap(entries);
        self.inner.visit_map(entries)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Metered<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<S::Value, D::Error> {
        self.count::<S::Value, D::Error>()?;
        let source = self.wrap(source);
        self.inner.deserialize(source)
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Metered<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element_seed(self.wrap(seed))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Metered<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(self.wrap(seed))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(self.wrap(seed))
    }
}

/// Reads an enum from a string. No enum of a request has fields.
struct VariantName<V>(V);

impl<'de, V: Visitor<'de>> Visitor<'de> for VariantName<V> {
    type Value = V::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a string")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<V::Value, E> {
        self.0.visit_enum(StrDeserializer::new(name))
    }
}

/// An error whose text stops growing at [`ERROR_BYTES_MAX`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ShortError(String);

impl fmt::Write for ShortError {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        for character in part.chars() {
            if self.0.len() >= ERROR_BYTES_MAX {
                self.0.push('…');
                return Err(fmt::Error);
            }
            self.0.push(character);
        }
        Ok(())
    }
}

impl de::Error for ShortError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        let mut error = Self(String::new());
        // The writer fails when it is full, to end the formatting.
        let _ = write!(error, "{message}");
        error
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Debug, Deserialize, PartialEq)]
    #[serde(deny_unknown_fields)]
    struct Sample {
        numbers: Option<Vec<u64>>,
        names: Option<BTreeMap<String, String>>,
        kind: Option<crate::api::CollectionKind>,
    }

    #[test]
    fn a_meter_hears_of_elements_and_entries_and_ends_the_reading() {
        let list = |each: &dyn Fn(usize) -> String| (0..100_000).map(each).collect::<Vec<_>>().join(",");
        let numbers = format!(r#"{{"numbers":[{}],"kind":"zset"}}"#, list(&|_| "0".to_owned()));
        let names = format!(r#"{{"names":{{{}}}}}"#, list(&|nth| format!(r#""{nth}":"""#)));
        for (json, element_bytes) in [(numbers, size_of::<u64>()), (names, 2 * size_of::<String>())] {
            let counted = Cell::new(0);
            let read = |bytes_max: usize| {
                let grant = |more| counted.replace(counted.get() + more) + more <= bytes_max;
                counted.set(0);
                Meter::new(&grant).parse::<Sample>(json.as_bytes()).ok()
            };
            assert_eq!(read(usize::MAX), Some(serde_json::from_str(&json).expect("it is a sample")));
            assert!(counted.get() >= 100_000 * GROWTH_FACTOR * element_bytes);
            assert!(read(100_000).is_none() && counted.get() < 100_000 + 2 * STEP_BYTES);
        }
    }

    #[test]
    fn an_error_quotes_only_the_start_of_a_string() {
        for form in ["\"#\"", r##"{"numbers":"#"}"##, r##"{"numbers":["#"]}"##, r##"{"kind":"#"}"##, r##"{"#":0}"##] {
            let json = form.replace('#', &"\x7f".repeat(10_000));
            let error = Meter::unlimited().parse::<Sample>(json.as_bytes()).expect_err(form).to_string();
            assert!(error.len() < 2 * ERROR_BYTES_MAX && error.contains("… at line 1"), "{error}");
        }
    }
}
