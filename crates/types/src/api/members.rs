//! The members of collections outside of Redis' protocol: *pages* for reading a collection, and *parts* for restoring
//! one.
//!
//! Clients get these types as JSON. Between a gateway and a primary they travel encoded, as the argument or the reply of a run.

use std::fmt;
use std::iter::Peekable;

use bincode::{Decode, Encode};
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::batch::BatchResultJson;
use super::json::{from_base64, to_base64};
use super::stream_members::{ConsumerMember, GroupMember, PendingMember, StreamMember, StreamState, plain_text};
use super::{CollectionKind, StreamId};
use crate::base::{Blob, Version};
use crate::codec;

/// The members on a page, or in a part, have at most this size together, unless a single one is larger.
pub const PAGE_BYTES_MAX: usize = 512 << 10;
/// The prefix of the keys under which unfinished restores gather their parts.
pub const STAGING: &str = "\u{10FFFF}import/";
/// The content type of a body that is one [`Part`] in the binary encoding of the nodes. Since level 5.
pub const ENCODED_PART: &str = "application/vnd.jumpgate.part";

/// One member of a collection.
#[derive(Clone, Debug, PartialEq, Encode, Decode, Serialize, Deserialize)]
#[serde(try_from = "MemberJson", into = "MemberJson")]
pub enum Member {
    /// Of a list or a set.
    Plain(Blob),
    /// Of a hash: the field and its value.
    Field(Blob, Blob),
    /// Of a sorted set: the member and its score.
    Scored(Blob, f64),
    /// Of a stream.
    Stream(Box<StreamMember>),
}

/// The JSON form of a [`Member`]. Its bytes are `value`, in base64, or `text`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    field_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    /// It is written as a string: JSON's numbers have no infinity, and many parsers round them.
    #[serde(skip_serializing_if = "Option::is_none")]
    score: Option<ScoreJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<StreamId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Vec<MemberJson>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<Box<StreamState>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<Box<GroupMember>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consumer: Option<Box<ConsumerMember>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pending: Option<Box<PendingMember>>,
}

/// A score. It is read from a string or a number.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(into = "String")]
struct ScoreJson(f64);

impl From<ScoreJson> for String {
    fn from(ScoreJson(score): ScoreJson) -> Self {
        score_text(score)
    }
}

impl<'de> Deserialize<'de> for ScoreJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NumberOrText;
        impl Visitor<'_> for NumberOrText {
            type Value = f64;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("a score, as a number or a string")
            }

            fn visit_f64<E: de::Error>(self, number: f64) -> Result<f64, E> {
                Ok(number)
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<f64, E> {
                Ok(number as f64)
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<f64, E> {
                Ok(number as f64)
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<f64, E> {
                Ok(text.parse().unwrap_or(f64::NAN))
            }
        }
        deserializer.deserialize_any(NumberOrText).map(Self)
    }
}

/// The order of a sorted set's pages. Other types have one order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Order {
    /// By score. A member whose score changes meanwhile may come twice, or not at all.
    #[default]
    Score,
    /// Any. A member that stays comes exactly once, whatever happens to its score.
    Any,
}

/// Asks for a page of members.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct PageQuery {
    /// The most members on the page. A small collection that is stored inside its head is always one page.
    pub limit: u32,
    /// The order for the first page. Later pages keep the order of their cursor.
    pub order: Order,
    /// `None` for the first page.
    pub cursor: Option<Cursor>,
}

/// Points to the first member of the next page. Nodes keep no state for a cursor, so it is valid on any copy and for
/// any time.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Cursor {
    /// [`CollectionId::number`](super::CollectionId::number)
    pub number: u64,
    /// The version of the page before.
    pub version: Version,
    /// The address of the member's row.
    pub address: Blob,
    /// In the order by score: the member's score, and its first bytes.
    pub scored: Option<(f64, Blob)>,
}

/// The answer to a [`PageQuery`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum PageAnswer {
    /// The page.
    Page(MemberPage),
    /// There is no such key.
    Missing,
    /// The key holds a string.
    String,
    /// The key holds another collection than that of the cursor, or the cursor's place in it is lost.
    Replaced,
}

/// Members of one collection at one moment.
#[derive(Clone, Debug, PartialEq, Encode, Decode, Serialize, Deserialize)]
pub struct MemberPage {
    /// The collection's type.
    #[serde(rename = "type")]
    pub kind: CollectionKind,
    /// The number of all its members.
    pub length: u64,
    /// The version of the collection's key. If all pages have the same version, they are a consistent snapshot.
    pub version: u64,
    /// Milliseconds until it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
    /// The members of this page.
    pub members: Vec<Member>,
    /// Opaque. Pass it as `cursor=` to get the next page.
    pub cursor: Option<String>,
}

/// Some members of a collection that is being restored. The collection appears under its key only with the last part.
#[derive(Clone, Debug, PartialEq, Encode, Decode, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Part {
    /// The name of the key.
    pub key_base64: String,
    /// The collection's type.
    #[serde(rename = "type")]
    pub kind: CollectionKind,
    /// The number of members in earlier parts.
    #[serde(default)]
    pub offset: u64,
    /// The members of this part. A part without members and with the offset 0 discards its `upload`.
    pub members: Vec<Member>,
    /// Whether another part follows.
    #[serde(default)]
    pub more: bool,
    /// The upload that the first part's result has named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload: Option<String>,
    /// Milliseconds until the collection expires. Only the last part's value counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Whether a key that exists stays as it is.
    #[serde(default)]
    pub create: bool,
}

/// The body of a request to restore: parts for different keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PartsJson {
    /// The parts. Each gets its own result.
    pub parts: Vec<Part>,
}

/// A [`Part`] of a hash whose fields may expire. A cluster needs level 4 if any does.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "ExpiringPartJson")]
#[non_exhaustive]
pub struct ExpiringPart {
    /// The part.
    #[serde(flatten)]
    pub part: Part,
    /// When each member expires, in milliseconds since 1970. Empty if none does.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fields_expire_at_ms: Vec<Option<u64>>,
}

/// The flat JSON form of [`ExpiringPart`]. It repeats the fields because serde can't refuse unknown fields beside
/// flattened ones.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExpiringPartJson {
    key_base64: String,
    #[serde(rename = "type")]
    kind: CollectionKind,
    #[serde(default)]
    offset: u64,
    members: Vec<Member>,
    #[serde(default)]
    more: bool,
    upload: Option<String>,
    ttl_ms: Option<u64>,
    #[serde(default)]
    create: bool,
    #[serde(default)]
    fields_expire_at_ms: Vec<Option<u64>>,
}

impl ExpiringPart {
    /// `part` with the deadlines of its members.
    #[must_use]
    pub const fn new(part: Part, fields_expire_at_ms: Vec<Option<u64>>) -> Self {
        Self { part, fields_expire_at_ms }
    }
}

impl From<Part> for ExpiringPart {
    fn from(part: Part) -> Self {
        Self::new(part, Vec::new())
    }
}

impl TryFrom<ExpiringPartJson> for ExpiringPart {
    type Error = &'static str;

    fn try_from(json: ExpiringPartJson) -> Result<Self, Self::Error> {
        let ExpiringPartJson { key_base64, kind, offset, members, more, upload, ttl_ms, create, fields_expire_at_ms } =
            json;
        check_deadlines(kind, &members, &fields_expire_at_ms)?;
        Ok(Self::new(Part { key_base64, kind, offset, members, more, upload, ttl_ms, create }, fields_expire_at_ms))
    }
}

/// Checks [`ExpiringPart::fields_expire_at_ms`].
///
/// # Errors
/// If they don't fit these members.
pub fn check_deadlines(
    kind: CollectionKind,
    members: &[Member],
    deadlines: &[Option<u64>],
) -> Result<(), &'static str> {
    let fit = deadlines.is_empty() || kind == CollectionKind::Hash && deadlines.len() == members.len();
    if fit { Ok(()) } else { Err("fields_expire_at_ms is for a hash, and has a time or null for each member") }
}

/// A [`MemberPage`] with the deadlines of its fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExpiringPage {
    /// The page.
    #[serde(flatten)]
    pub page: MemberPage,
    /// As in [`ExpiringPart`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields_expire_at_ms: Vec<Option<u64>>,
}

impl ExpiringPage {
    /// `page` with the deadlines of its members.
    #[must_use]
    pub const fn new(page: MemberPage, fields_expire_at_ms: Vec<Option<u64>>) -> Self {
        Self { page, fields_expire_at_ms }
    }
}

/// The answer to [`PartsJson`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartResultsJson {
    /// In the order of the parts.
    pub results: Vec<PartResult>,
}

/// The result of one [`Part`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartResult {
    /// Its status, and what went wrong.
    #[serde(flatten)]
    pub result: BatchResultJson,
    /// For [`Part::upload`], if more parts follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload: Option<String>,
}

impl Member {
    /// Its strings of bytes: fields, values, and the names in a stream.
    pub fn strings(&self) -> impl Iterator<Item = &Blob> {
        let (own, stream) = match self {
            Self::Plain(value) | Self::Scored(value, _) => ([Some(value), None], None),
            Self::Field(field, value) => ([Some(field), Some(value)], None),
            Self::Stream(member) => ([None, None], Some(member)),
        };
        own.into_iter().flatten().chain(stream.into_iter().flat_map(|member| member.strings()))
    }

    /// The member's size, plus an estimate of its overhead in JSON.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let (around, around_each) = if let Self::Stream(_) = self { (96, 16) } else { (48, 0) };
        around + self.strings().map(|string| around_each + string.len()).sum::<usize>()
    }

    /// Whether a collection of this kind can have it.
    #[must_use]
    pub fn fits(&self, kind: CollectionKind) -> bool {
        match self {
            Self::Plain(_) => matches!(kind, CollectionKind::List | CollectionKind::Set),
            Self::Field(..) => matches!(kind, CollectionKind::Hash),
            Self::Scored(_, score) => matches!(kind, CollectionKind::SortedSet) && !score.is_nan(),
            Self::Stream(member) => matches!(kind, CollectionKind::Stream) && member.is_valid(),
        }
    }
}

/// Takes up to `limit` members and [`PAGE_BYTES_MAX`], but at least one member if there is any.
pub fn take_page(members: &mut Peekable<impl Iterator<Item = Member>>, limit: usize) -> Vec<Member> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while let Some(member) =
        members.next_if(|next| page.is_empty() || page.len() < limit && bytes + next.bytes() <= PAGE_BYTES_MAX)
    {
        bytes += member.bytes();
        page.push(member);
    }
    page
}

/// The shortest text that parses back to this score.
#[must_use]
pub fn score_text(score: f64) -> String {
    let is_plain = score == 0.0 || (1e-5..1e21).contains(&score.abs());
    if is_plain { score.to_string() } else { format!("{score:e}") }
}

impl MemberJson {
    /// The form of `member`. `as_text` writes its value as text if it is text.
    #[must_use]
    pub fn of(member: &Member, as_text: bool) -> Self {
        match member {
            Member::Plain(value) => Self::of_value(value, as_text),
            Member::Field(field, value) => Self::of_field(field, value, as_text),
            Member::Scored(value, score) => Self { score: Some(ScoreJson(*score)), ..Self::of_value(value, as_text) },
            Member::Stream(member) => Self::of_stream(member, as_text),
        }
    }

    fn of_value(value: &[u8], as_text: bool) -> Self {
        let text = as_text.then(|| std::str::from_utf8(value).ok()).flatten().map(str::to_owned);
        Self { value: text.is_none().then(|| to_base64(value)), text, ..Self::default() }
    }

    fn of_field(name: &[u8], value: &[u8], as_text: bool) -> Self {
        let field = plain_text(name);
        Self { field_base64: field.is_none().then(|| to_base64(name)), field, ..Self::of_value(value, as_text) }
    }

    fn of_stream(member: &StreamMember, as_text: bool) -> Self {
        let mut json = Self::default();
        match member {
            StreamMember::State(state) => json.state = Some((*state).into()),
            StreamMember::Entry(id, fields) => {
                json.id = Some(*id);
                json.fields = Some(fields.iter().map(|(field, value)| Self::of_field(field, value, as_text)).collect());
            }
            StreamMember::Group(group) => json.group = Some(group.clone().into()),
            StreamMember::Consumer(consumer) => json.consumer = Some(consumer.clone().into()),
            StreamMember::Pending(pending) => json.pending = Some(pending.clone().into()),
        }
        json
    }

    /// Takes the fields that describe a member of a stream, if there are any.
    fn take_stream_member(&mut self) -> Result<Option<StreamMember>, String> {
        let field = |json| match Member::try_from(json)? {
            Member::Field(field, value) => Ok((field, value)),
            _ => Err("each of an entry's fields has a field, and a value or text".to_owned()),
        };
        let entry = match (self.id.take(), self.fields.take()) {
            (Some(id), Some(all)) => {
                Some(StreamMember::Entry(id, all.into_iter().map(field).collect::<Result<_, _>>()?))
            }
            (None, None) => None,
            _ => return Err("an entry has both an id and fields".to_owned()),
        };
        let members = [
            entry,
            self.state.take().map(|state| StreamMember::State(*state)),
            self.group.take().map(|group| StreamMember::Group(*group)),
            self.consumer.take().map(|consumer| StreamMember::Consumer(*consumer)),
            self.pending.take().map(|pending| StreamMember::Pending(*pending)),
        ];
        let texts = [&self.field, &self.field_base64, &self.value, &self.text];
        let has_others = self.score.is_some() || texts.iter().any(|text| text.is_some());
        let mut members = members.into_iter().flatten();
        match members.next() {
            Some(_) if has_others || members.next().is_some() => {
                Err("a stream's member has just one of id with fields, state, group, consumer and pending".to_owned())
            }
            member => Ok(member),
        }
    }
}

impl From<Member> for MemberJson {
    fn from(member: Member) -> Self {
        Self::of(&member, false)
    }
}

impl TryFrom<MemberJson> for Member {
    type Error = String;

    fn try_from(mut json: MemberJson) -> Result<Self, String> {
        if let Some(member) = json.take_stream_member()? {
            return Ok(Self::Stream(member.into()));
        }
        let value = either(json.text, json.value, ["text", "value"])?.ok_or("a member has neither value nor text")?;
        match (either(json.field, json.field_base64, ["field", "field_base64"])?, json.score) {
            (None, None) => Ok(Self::Plain(value)),
            (Some(field), None) => Ok(Self::Field(field, value)),
            (None, Some(ScoreJson(score))) if score.is_nan() => Err("a score is not a number".to_owned()),
            (None, Some(ScoreJson(score))) => Ok(Self::Scored(value, score)),
            (Some(_), Some(_)) => Err("a member has a field and a score".to_owned()),
        }
    }
}

/// The bytes that are given as `text` or as `base64`, in the fields with these `names`.
fn either(text: Option<String>, base64: Option<String>, names: [&str; 2]) -> Result<Option<Blob>, String> {
    let bytes = match (text, base64) {
        (None, None) => return Ok(None),
        (Some(text), None) => text.into_bytes(),
        (None, Some(base64)) => from_base64(&base64).map_err(|why| format!("a member's {} is {why}", names[1]))?,
        (Some(_), Some(_)) => return Err(format!("a member has {} and {}; write one of them", names[0], names[1])),
    };
    Ok(Some(bytes.into()))
}

impl Cursor {
    /// The form for clients.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut bytes = Vec::new();
        codec::encode_into(self, &mut bytes).expect("a cursor is short");
        to_base64(&bytes)
    }

    /// The cursor whose [text](Self::to_text) is the base64 of `bytes`.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        codec::decode::<Self>(bytes).ok().filter(|cursor| cursor.scored.as_ref().is_none_or(|it| !it.0.is_nan()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_is_read_as_it_was_written() {
        let blob = |bytes: &[u8]| Blob::from(bytes);
        let scores = [0.0, 0.1 + 0.2, -1e300, 5e-324, 1_795_363_644_869_516.0, f64::INFINITY, f64::NEG_INFINITY];
        let fields = [&b""[..], b"name", b"\xff", b"a\n"].map(|field| Member::Field(blob(field), blob(b"\0\xfe")));
        let scored = scores.map(|score| Member::Scored(blob(b"m"), score));
        for member in fields.into_iter().chain(scored).chain([Member::Plain(blob(b""))]) {
            for as_text in [false, true] {
                let text = serde_json::to_string(&MemberJson::of(&member, as_text)).expect("it is JSON");
                assert_eq!(serde_json::from_str(&text).ok().as_ref(), Some(&member), "{text}");
                assert!(text.len() < 60, "{text}");
            }
        }
    }

    #[test]
    fn a_bad_member_is_told_what_is_wrong_with_it() {
        for (text, words) in [
            (r#"{"field":"a"}"#, "neither value nor text"),
            (r#"{"value":"?"}"#, "value is not base64"),
            (r#"{"text":"","value":""}"#, "one of them"),
            (r#"{"text":"","score":"nan"}"#, "not a number"),
            (r#"{"text":"","score":[{"":0}]}"#, "expected a score"),
            (r#"{"text":"","score":1,"field":""}"#, "a field and a score"),
            (r#"{"id":"1-x","fields":[]}"#, "an ID is"),
            (r#"{"id":"1-0"}"#, "both an id and fields"),
            (r#"{"id":"1-0","fields":[{"text":""}]}"#, "has a field"),
            (r#"{"state":{},"text":""}"#, "just one of"),
            (r#"{"group":{"name":7,"last_id":"0"}}"#, "expected a name"),
            (r#"{"txt":""}"#, "unknown field"),
        ] {
            let error = serde_json::from_str::<Member>(text).expect_err(text).to_string();
            assert!(error.contains(words), "{error}");
        }
    }
}
