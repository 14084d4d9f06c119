//! The JSON forms of the shared types, for gateways and clients. Values are base64.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::general_purpose::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::members::Member;
use super::metered_json::{Meter, of_body};
use super::{
    CollectionKind, ContentType, EventKind, FeedEvent, HeadersJson, Item, Key, Location, Page, collection_length,
};

/// A page of a listing: `{"items":[…],"cursor":…|null}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageJson {
    /// The keys, in order.
    pub items: Vec<ItemJson>,
    /// Opaque. Pass it as `cursor=` to get the next page.
    pub cursor: Option<String>,
}

/// One key of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemJson {
    /// The key; empty if it is [binary](Keyed).
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// The version of its value.
    pub version: u64,
    /// The size of its value in bytes.
    pub size: u64,
    /// The content type it was stored with.
    pub content_type: Option<String>,
    /// The headers it was stored with.
    #[serde(default, skip_serializing_if = "HeadersJson::is_empty")]
    pub headers: HeadersJson,
    /// Milliseconds until it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
    /// The value in base64, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

/// A JSON form whose key may be *binary*: empty, or not UTF-8. A binary key is written as `key_base64` instead of
/// `key`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyed<T> {
    /// The name of the key, if it is binary.
    #[serde(default, rename = "key_base64", skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "write_base64", deserialize_with = "read_base64")]
    pub binary_key: Option<Vec<u8>>,
    /// The other fields.
    #[serde(flatten)]
    pub json: T,
}

impl<T> Keyed<T> {
    /// Wraps `json`, the JSON form of something about `key`.
    pub fn new(key: &Key, json: T) -> Self {
        let is_binary = !key.is_text() && key.whole_database().is_none() && text_name(key).is_empty();
        Self { binary_key: is_binary.then(|| key.name().to_vec()), json }
    }

    /// Wraps `json`, whose key is text or missing.
    pub const fn text(json: T) -> Self {
        Self { binary_key: None, json }
    }
}

/// One key of a listing in any scope. It may be binary, and hold a collection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Listed {
    /// The name of the key, if it is [binary](Keyed).
    #[serde(default, rename = "key_base64", skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "write_base64", deserialize_with = "read_base64")]
    pub binary_key: Option<Vec<u8>>,
    /// The fields of every key. A collection has neither a content type nor a value.
    #[serde(flatten)]
    pub json: ItemJson,
    /// The type of a collection; `None` for a string.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<CollectionKind>,
    /// The number of its members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub length: Option<u64>,
    /// All its members, if values were requested and it is small.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<Member>>,
}

impl Listed {
    /// The form of `item`, without members.
    #[must_use]
    pub fn of(item: &Item) -> Self {
        let (Keyed { binary_key, json }, kind) = (Keyed::new(&item.key, ItemJson::from(item)), item.collection());
        Self { binary_key, json, kind, length: kind.and(item.value.as_deref()).map(collection_length), members: None }
    }

    /// The name of its key.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        self.binary_key.as_deref().unwrap_or(self.json.key.as_bytes())
    }
}

/// One message of the feed in any scope. Its key may be binary, and hold a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedMessage {
    /// The name of the key, if it is [binary](Keyed).
    #[serde(default, rename = "key_base64", skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "write_base64", deserialize_with = "read_base64")]
    pub binary_key: Option<Vec<u8>>,
    /// The fields of every message.
    #[serde(flatten)]
    pub json: EventJson,
    /// The type of the collection, in a `change` or a `snapshot`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<CollectionKind>,
}

impl FeedMessage {
    /// Wraps `json`, a message about `key`.
    #[must_use]
    pub fn new(key: &Key, json: EventJson, collection: Option<CollectionKind>) -> Self {
        let Keyed { binary_key, json } = Keyed::new(key, json);
        Self { binary_key, json, collection }
    }

    /// A message about the feed itself.
    #[must_use]
    pub const fn notice(json: EventJson) -> Self {
        Self { binary_key: None, json, collection: None }
    }

    /// The name of its key; `None` in a flush, and in messages about the feed itself.
    #[must_use]
    pub fn name(&self) -> Option<&[u8]> {
        self.binary_key.as_deref().or(self.json.key.as_deref().map(str::as_bytes))
    }
}

impl Keyed<Location> {
    /// The JSON form of the location of `key`.
    #[must_use]
    pub fn location(key: &Key, location: Location) -> Self {
        Self::new(key, Location { key: text_name(key).to_owned(), ..location })
    }
}

/// The value of the field `key`: the key's name, or an empty string if the name is binary.
#[must_use]
pub fn text_name(key: &Key) -> &str {
    std::str::from_utf8(key.name()).unwrap_or_default()
}

fn write_base64<S: Serializer>(bytes: &Option<Vec<u8>>, serializer: S) -> Result<S::Ok, S::Error> {
    bytes.as_deref().map(to_base64).serialize(serializer)
}

fn read_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<u8>>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    text.map(|text| from_base64(&text).map_err(|reason| D::Error::custom(format!("key_base64 is {reason}"))))
        .transpose()
}

/// What one request to delete a prefix did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedJson {
    /// The number of deleted keys.
    pub deleted: u64,
    /// The number of keys that were kept because they got a new value meanwhile.
    pub changed: u64,
    /// Opaque. Pass it as `cursor=` to delete the next keys. `None`: these were the last.
    pub cursor: Option<String>,
}

/// One message of the feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventJson {
    /// `put`, `delete`, `expire` or `snapshot`; `change` for a collection; `flush` if a database was emptied; `live`, `gap`
    /// or `end` for messages about the feed itself.
    #[serde(rename = "type")]
    pub kind: String,
    /// The key; `None` if it is [binary](Keyed), in a flush, and in messages about the feed itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The version of the new value or of the removal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The content type of the new value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The headers of the new value.
    #[serde(default, skip_serializing_if = "HeadersJson::is_empty")]
    pub headers: HeadersJson,
    /// The new value in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The opaque position for resuming.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The reason, in messages about the feed itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// Why a value expired: `memory` if a full cache made room. `None`: its time was over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A failure (RFC 9457, `application/problem+json`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemJson {
    /// `urn:jumpgate:problem:NAME`, for programs. A name never changes.
    #[serde(rename = "type")]
    pub kind: String,
    /// The name in words.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// A description of this failure.
    pub detail: String,
    /// A failed write's outcome: `definite` (it did not happen) or `unknown`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
}

/// One line of an export: `{"key","value" in base64,"content_type"?,"headers"?,"ttl_ms"?}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordJson {
    /// The key.
    pub key: String,
    /// The value in base64.
    pub value: String,
    /// The content type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The other headers.
    #[serde(default, skip_serializing_if = "HeadersJson::is_empty")]
    pub headers: HeadersJson,
    /// Milliseconds until it expires, from the import on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// Parses a JSON body, with or without a byte-order mark.
///
/// # Errors
/// If it is no JSON, or has another form.
pub fn read_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    read_metered_body(body, &Meter::unlimited())
}

/// Like [`read_body`], and counts the memory of the result.
///
/// # Errors
/// Also if the `meter` refuses that memory.
pub fn read_metered_body<T: DeserializeOwned>(body: &[u8], meter: &Meter<'_>) -> Result<T, String> {
    meter.with_body(body, |json| meter.parse(json).map_err(of_body))
}

/// Encodes bytes as base64.
#[must_use]
pub fn to_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Accepts both with and without padding.
const LENIENT: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
const READ_STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
const READ_URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);

/// Decodes base64 in the standard or the URL-safe alphabet. Padding is optional.
///
/// # Errors
/// If the text is not base64. The error has the position.
pub fn from_base64(text: &str) -> Result<Vec<u8>, String> {
    // Two searches for a byte are many times faster than one for either character.
    let engine =
        if text.as_bytes().contains(&b'-') || text.as_bytes().contains(&b'_') { READ_URL_SAFE } else { READ_STANDARD };
    engine.decode(text).map_err(|error| format!("not base64: {error}"))
}

/// Whether base64 `text` was probably meant literally: it has only letters, and its `bytes` aren't text.
#[must_use]
pub fn is_doubtful(text: &str, bytes: &[u8]) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphabetic()) && std::str::from_utf8(bytes).is_err()
}

/// Parses an optional whole number. Accepts `60000.0` and `6e4` too, from languages that only have floats.
///
/// # Errors
/// If it is something else.
pub fn whole_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    /// Above this, `f64` can't represent every whole number.
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    let Some(number) = Option::<serde_json::Number>::deserialize(deserializer)? else { return Ok(None) };
    let written_as_fraction = || {
        let number = number.as_f64().filter(|number| number.fract() == 0.0 && (0.0..=EXACT_MAX).contains(number))?;
        Some(number as u64)
    };
    let whole = number.as_u64().or_else(written_as_fraction);
    whole.map(Some).ok_or_else(|| D::Error::custom(format!("{number} is not a whole number of at least 0")))
}

impl From<&Item> for ItemJson {
    fn from(item: &Item) -> Self {
        let (content_type, headers) = ContentType::to_json(item.content_type.as_ref());
        Self {
            key: text_name(&item.key).to_owned(),
            version: item.version.0,
            size: item.value_bytes,
            content_type,
            headers,
            expires_in_ms: item.expires_in_ms,
            value: item.value.as_deref().filter(|_| item.collection().is_none()).map(to_base64),
        }
    }
}

impl From<&Page> for PageJson {
    fn from(page: &Page) -> Self {
        Self {
            items: page.items.iter().map(ItemJson::from).collect(),
            cursor: page.next_after.as_ref().map(|key| to_base64(key.as_bytes())),
        }
    }
}

fn event_key(key: &Key) -> Option<String> {
    Some(text_name(key)).filter(|name| !name.is_empty()).map(str::to_owned)
}

impl EventJson {
    /// The JSON form of a change, optionally with its value.
    #[must_use]
    pub fn of(event: &FeedEvent, values: bool) -> Self {
        let kind = match event.kind {
            _ if event.key.whole_database().is_some() => "flush",
            EventKind::Put if event.collection().is_some() => "change",
            EventKind::Put => "put",
            EventKind::Delete => "delete",
            EventKind::Expire | EventKind::Evict => "expire",
        };
        let (content_type, headers) = ContentType::to_json(event.content_type.as_ref());
        Self {
            kind: kind.to_owned(),
            key: event_key(&event.key),
            version: Some(event.version.0),
            content_type,
            headers,
            value: event.value.as_deref().filter(|_| values && event.collection().is_none()).map(to_base64),
            cursor: None,
            detail: None,
            reason: (event.kind == EventKind::Evict).then(|| "memory".to_owned()),
        }
    }

    /// The JSON form of a key in a snapshot.
    #[must_use]
    pub fn snapshot(item: &Item) -> Self {
        let (content_type, headers) = ContentType::to_json(item.content_type.as_ref());
        Self {
            kind: "snapshot".to_owned(),
            key: event_key(&item.key),
            version: Some(item.version.0),
            content_type,
            headers,
            value: item.value.as_deref().filter(|_| item.collection().is_none()).map(to_base64),
            cursor: None,
            detail: None,
            reason: None,
        }
    }

    /// Adds the cursor that resumes after this event.
    #[must_use]
    pub fn with_cursor(self, cursor: String) -> Self {
        Self { cursor: Some(cursor), ..self }
    }

    /// A message about the feed itself: `live`, `gap` or `end`.
    #[must_use]
    pub fn notice(kind: &str, detail: Option<String>) -> Self {
        let (kind, headers) = (kind.to_owned(), HeadersJson::new());
        let (key, version, content_type, value, cursor, reason) = (None, None, None, None, None, None);
        Self { kind, key, version, content_type, headers, value, cursor, detail, reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_read_in_both_alphabets_with_padding_or_without() {
        for text in ["-_8=", "+/8=", "-_8", "+/8"] {
            assert_eq!(from_base64(text), Ok(vec![0xfb, 0xff]), "{text}");
        }
        assert_eq!(from_base64("aGVsbG8"), Ok(b"hello".to_vec()));
        assert_eq!(from_base64("gA"), Ok(vec![0x80]), "letters alone are binary data too");
        assert_eq!(from_base64(""), Ok(Vec::new()));
        for text in ["+_8=", "a b", "aGVsbG8==", "aGVsbG9"] {
            assert!(from_base64(text).is_err(), "{text} was read");
        }
        assert!(is_doubtful("Anna", &from_base64("Anna").expect("it is base64")));
        assert!(!is_doubtful("b25l", b"one") && !is_doubtful("AP8=", &[0, 255]));
    }

    #[test]
    fn whole_numbers_may_be_written_as_fractions() {
        let read =
            |text: &str| whole_number(&mut serde_json::Deserializer::from_str(text)).map_err(|error| error.to_string());
        for text in ["60000", "60000.0", "6e4", "6E+4"] {
            assert_eq!(read(text), Ok(Some(60_000)), "{text}");
        }
        assert_eq!((read("null"), read("18446744073709551615")), (Ok(None), Ok(Some(u64::MAX))));
        for text in ["-1", "1.5", "1e300", "\"5\"", "true"] {
            assert!(read(text).is_err(), "{text} was read");
        }
    }
}
