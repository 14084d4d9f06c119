//! The parts of a Redis stream, as the [members](super::members) of its pages. Times are Unix milliseconds.
//!
//! Pages have the state, the entries, the groups, the consumers and the pending entries, in this order.

use std::fmt;

use bincode::{Decode, Encode};
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::StreamId;
use super::json::{from_base64, to_base64};
use crate::base::Blob;

/// A longer name is written in base64, because JSON's escapes could double it.
const TEXT_NAME_BYTES_MAX: usize = 1024;

/// One part of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum StreamMember {
    /// Its state.
    State(StreamState),
    /// An entry: its ID, and its fields with their values.
    Entry(StreamId, Vec<(Blob, Blob)>),
    /// A consumer group.
    Group(GroupMember),
    /// A consumer.
    Consumer(ConsumerMember),
    /// An entry that a consumer has got and not acknowledged.
    Pending(PendingMember),
}

/// The counters of a stream, which also cover entries that are gone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StreamState {
    /// New entries need a larger ID.
    pub last_id: StreamId,
    /// The largest ID that was deleted other than by a trim.
    pub max_deleted_id: StreamId,
    /// The number of entries that were ever added.
    pub entries_added: i64,
}

/// See [`StreamMember::Group`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupMember {
    /// Its name.
    pub name: Name,
    /// Entries above this ID haven't been delivered to the group.
    pub last_id: StreamId,
    /// How many entries the stream has ever had up to that ID, if that is known.
    pub entries_read: Option<i64>,
}

/// See [`StreamMember::Consumer`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsumerMember {
    /// The name of its group.
    pub group: Name,
    /// Its own name.
    pub name: Name,
    /// When the consumer last asked for entries.
    pub seen_ms: i64,
    /// When the consumer last got entries.
    pub active_ms: Option<i64>,
}

/// See [`StreamMember::Pending`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PendingMember {
    /// The name of its owner's group.
    pub group: Name,
    /// The name of its owner.
    pub consumer: Name,
    /// The entry's ID.
    pub id: StreamId,
    /// When it was last delivered.
    pub delivered_ms: i64,
    /// How often it was delivered.
    pub deliveries: i64,
}

/// The name of a group or a consumer. In JSON it is a string, or `{"base64":…}` if it is no short text.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(try_from = "NameJson", into = "NameJson")]
pub struct Name(pub Blob);

#[derive(Serialize)]
#[serde(untagged)]
enum NameJson {
    Text(String),
    Bytes { base64: String },
}

// The derived code would build a tree of anything else before it refuses that.
impl<'de> Deserialize<'de> for NameJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Bytes {
            base64: String,
        }
        struct TextOrBytes;
        impl<'de> Visitor<'de> for TextOrBytes {
            type Value = NameJson;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("a name: a string, or an object with base64")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<NameJson, E> {
                Ok(NameJson::Text(text.to_owned()))
            }

            fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<NameJson, A::Error> {
                Bytes::deserialize(MapAccessDeserializer::new(object))
                    .map(|Bytes { base64 }| NameJson::Bytes { base64 })
            }
        }
        deserializer.deserialize_any(TextOrBytes)
    }
}

impl StreamMember {
    /// Its fields, values and names.
    pub fn strings(&self) -> impl Iterator<Item = &Blob> {
        let (fields, names): (&[_], _) = match self {
            Self::State(_) => (&[], [None, None]),
            Self::Entry(_, fields) => (fields, [None, None]),
            Self::Group(group) => (&[], [Some(&group.name), None]),
            Self::Consumer(consumer) => (&[], [Some(&consumer.group), Some(&consumer.name)]),
            Self::Pending(pending) => (&[], [Some(&pending.group), Some(&pending.consumer)]),
        };
        let names = names.into_iter().flatten().map(|name| &name.0);
        fields.iter().flat_map(|(field, value)| [field, value]).chain(names)
    }

    /// Whether a stream can have it: an entry has an ID above `0-0` and a field, and no number is negative.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        match self {
            Self::State(state) => state.entries_added >= 0 && state.max_deleted_id <= state.last_id,
            Self::Entry(id, fields) => *id > StreamId::MIN && !fields.is_empty(),
            Self::Group(group) => group.entries_read.unwrap_or(0) >= 0,
            Self::Consumer(consumer) => consumer.seen_ms.min(consumer.active_ms.unwrap_or(0)) >= 0,
            Self::Pending(pending) => pending.delivered_ms.min(pending.deliveries) >= 0,
        }
    }
}

/// A field or a name as text, if JSON shows it without many escapes.
pub(super) fn plain_text(name: &[u8]) -> Option<String> {
    let is_plain = |text: &&str| text.len() <= TEXT_NAME_BYTES_MAX && !text.contains(char::is_control);
    std::str::from_utf8(name).ok().filter(is_plain).map(str::to_owned)
}

impl From<Name> for NameJson {
    fn from(Name(name): Name) -> Self {
        plain_text(&name).map_or_else(|| Self::Bytes { base64: to_base64(&name) }, Self::Text)
    }
}

impl TryFrom<NameJson> for Name {
    type Error = String;

    fn try_from(json: NameJson) -> Result<Self, String> {
        Ok(Self(match json {
            NameJson::Text(text) => text.into_bytes().into(),
            NameJson::Bytes { base64 } => from_base64(&base64).map_err(|why| format!("a name is {why}"))?.into(),
        }))
    }
}
