//! The problems of keys that hold collections.

use jumpgate_types::api::{CollectionKind, Error, Key, Scope, Value};
use jumpgate_types::redis::{ErrorCode, Failure};
use warp::http::header::{ETAG, HeaderValue, LINK};
use warp::http::{HeaderMap, StatusCode};

use super::{Extra, Problem};
use crate::http::entity_tags::entity_tag;
use crate::http::headers::{DEGRADED, EXPIRES_IN, STALE, TRUE, TYPE};

/// The longest key that gets a link in the answer's headers. Proxies refuse answers with more than 4 KiB of headers.
const LINKED_BYTES_MAX: usize = 1024;

impl Problem {
    /// A read of a value has found the `head` of a collection.
    pub(crate) fn holds_collection(key: &Key, kind: CollectionKind, head: &Value) -> Self {
        let mut problem = Self::wrong_type(key, kind.name(), "members");
        if let Extra::Headers(headers) = &mut problem.extra {
            headers.insert(ETAG, entity_tag(head.version));
            headers.extend(head.expires_in_ms.map(|ms| (EXPIRES_IN, HeaderValue::from(ms))));
            headers.extend(head.stale.then_some((STALE, TRUE)));
            headers.extend(head.degraded.then_some((DEGRADED, TRUE)));
        }
        problem
    }

    /// A read of members has found a string.
    pub(crate) fn holds_string(key: &Key) -> Self {
        Self::wrong_type(key, "string", "kv")
    }

    /// The cursor of a page of members doesn't fit the key's collection any more.
    pub(crate) fn replaced() -> Self {
        let detail = "the collection was replaced or rearranged since the last page; begin again without a cursor";
        Self::new(StatusCode::CONFLICT, "replaced", "The collection was replaced", detail.into(), Extra::Nothing)
    }

    /// A collection was to be created, and its key exists.
    pub(crate) fn exists() -> Self {
        Self {
            detail: "the key exists already".into(),
            extra: Extra::Nothing,
            ..Error::Exists { current: Default::default() }.into()
        }
    }

    /// The key holds `type_name`, which is read below `route`.
    fn wrong_type(key: &Key, type_name: &'static str, route: &str) -> Self {
        let mut headers = HeaderMap::from_iter([(TYPE, HeaderValue::from_static(type_name))]);
        let mut path = format!("{}/{route}/", Scope::of(key).root());
        if key.name().len() <= LINKED_BYTES_MAX {
            for &byte in key.name() {
                match byte {
                    b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b'-' | b'.' | b'_' | b':' => path.push(byte.into()),
                    _ => path.push_str(&format!("%{byte:02X}")),
                }
            }
            headers.extend(HeaderValue::try_from(format!("<{path}>; rel=\"alternate\"")).map(|link| (LINK, link)));
        } else {
            path.push_str("{key}");
        }
        let detail = format!("the key holds a {type_name}; read it at {path}");
        Self::new(StatusCode::CONFLICT, "wrong-type", "Wrong type", detail.into(), Extra::Headers(Box::new(headers)))
    }
}

/// The failure of one of the [internal commands](jumpgate_commands::internal).
impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        let like = match failure.code {
            ErrorCode::Unavailable => Error::Unavailable { partition: Default::default(), detail: String::new() },
            ErrorCode::Unknown => Error::OutcomeUnknown(String::new()),
            ErrorCode::OutOfMemory => Error::MemoryFull { bytes_max: 0 },
            ErrorCode::TooLarge => Error::ValueTooLarge { bytes: 0, bytes_max: 0 },
            _ => Error::Conflict(String::new()),
        };
        Self { detail: failure.detail, ..like.into() }
    }
}
