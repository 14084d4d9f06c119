//! A record to store, and its forms in JSON.
//!
//! | an object | is |
//! |---|---|
//! | `{"key":…,"value":…}` | a record, its value in base64 or as [`Values`] says |
//! | `{"key":…,"text":…}` | a record, its value as it is |
//! | the same with `key_base64` instead of `key`, or with `db` | a record with a binary key, or of a database |
//! | the same with `version`, `size`, `expires_in_ms` | a record as listings show it |
//! | the same with `base64`, `expiration`, `expiration_ttl`, `metadata` | a record of Cloudflare's bulk files |
//! | the same with `flags`, `namespace`, `partition` | a record of Consul's `kv export` |
//! | `{"key":…,"type":…,"members":[…]}`, with `offset` and `more` if it has several lines | a collection |
//! | `{"library":…,"value":…}` | a library of functions |
//!
//! Much text is valid base64, so a value doesn't show which of the two it is. Without `--values`, only a line that an export
//! could have written may have `value`.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::ValueEnum;
use jumpgate_client::client::{Client, ClientError, PutOptions};
use jumpgate_commands::loaded_scripts::Request;
use jumpgate_types::api::batch::BatchOpJson;
use jumpgate_types::api::json::{Keyed, from_base64, whole_number};
use jumpgate_types::api::members::{Member, MemberJson, check_deadlines};
use jumpgate_types::api::string_parts::Piece;
use jumpgate_types::api::{
    CollectionKind, Consistency, ContentType, Database, FILES, HeadersJson, Key, KeySpace, Match, Precondition,
    PutMode, Scope, UPLOADS,
};
use jumpgate_types::base::limits;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::collections::Chunk;
use super::outcome::{NotStored, Stored, is_kept};
use super::strings;
use super::summary::{Summary, Taken};
use crate::MergeUpload;
use crate::backup::survey::may_be_manifest;
use crate::failure::is_unknown_scope;
use crate::output::{note, one_line};

/// The most JSON that an operation needs beside its key, value and content type: names, quotes, a number, an
/// idempotency key.
const OP_BYTES: usize = 320;
/// An example for error messages.
pub(super) const FORM: &str = r#"a record is JSON, such as {"key":"shop/tea","text":"3.20"}"#;
const NO_EXPORT: &str = "this is no line of an export, so \"value\" may be text or base64; say --values text (as for \
                         Cloudflare's files) or --values base64 (as for Consul's)";

/// A record to store.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) key: Key,
    pub(super) value: Bytes,
    pub(super) options: PutOptions,
    /// When the value ends, in milliseconds since 1970. `options` has what it had left when it was exported.
    pub(super) expires_at_ms: Option<u64>,
    /// Members of a collection, instead of `value`.
    pub(super) chunk: Option<Chunk>,
    /// A long string without its runs of zeros, instead of `value`.
    pub(super) pieces: Vec<Piece>,
}

/// What `value` holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Values {
    /// The value as it is, as in Cloudflare's bulk files
    Text,
    /// The value in base64, as `consul kv export` and `jumpgate list --values --json` write it
    Base64,
}

/// Why an object gives no record.
#[derive(Debug)]
pub(super) enum Flaw {
    /// It says nothing about other records.
    Bad(String),
    /// It has `value`, and shows that its file is no export. So no `value` of that file can be read without `--values`.
    NoExport(String),
}

/// The fields of an object, or the cells of a row.
///
/// They are serialized as the exports of all releases write them: in this order, and without those that no export has.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Fields {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "whole_number")]
    db: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    library: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) content_type: Option<String>,
    #[serde(skip_serializing_if = "HeadersJson::is_empty")]
    headers: HeadersJson,
    #[serde(skip_serializing_if = "Option::is_none", rename = "type")]
    kind: Option<CollectionKind>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "whole_number")]
    offset: Option<u64>,
    #[serde(skip_serializing_if = "is_not_true")]
    more: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "whole_number")]
    pub(super) ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "whole_number")]
    pub(super) expires_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    members: Option<Vec<MemberJson>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    fields_expire_at_ms: Vec<Option<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    read_at_ms: Option<u64>,

    // Of listings.
    #[serde(skip_serializing, deserialize_with = "whole_number")]
    expires_in_ms: Option<u64>,
    #[serde(skip_serializing, rename = "length")]
    _length: IgnoredAny,
    #[serde(skip_serializing, rename = "version")]
    _version: IgnoredAny,
    #[serde(skip_serializing, rename = "size")]
    _size: IgnoredAny,

    // Of Cloudflare.
    #[serde(skip_serializing)]
    base64: Option<bool>,
    #[serde(skip_serializing, rename = "expiration", deserialize_with = "whole_number")]
    expires_at_s: Option<u64>,
    #[serde(skip_serializing, rename = "expiration_ttl", deserialize_with = "whole_number")]
    ttl_s: Option<u64>,
    #[serde(skip_serializing)]
    metadata: Option<IgnoredAny>,

    // Of Consul.
    #[serde(skip_serializing)]
    flags: u64,
    #[serde(skip_serializing)]
    namespace: Option<IgnoredAny>,
    #[serde(skip_serializing)]
    partition: Option<IgnoredAny>,
}

fn is_not_true(flag: &Option<bool>) -> bool {
    *flag != Some(true)
}

impl Fields {
    /// The fields of one object. `is_whole_line` if it has a line of its own, and is in no list.
    pub(super) fn parse(object: &[u8], is_whole_line: bool, values: Option<Values>) -> Result<Self, Flaw> {
        let object = object.trim_ascii();
        if !object.starts_with(b"{") {
            return Err(Flaw::Bad(format!("not a record: {FORM}")));
        }
        let parsed = serde_json::from_slice::<Self>(object).map_err(|error| not_a_record(object, &error));
        let is_export = || is_whole_line && parsed.as_ref().is_ok_and(|fields| fields.is_line_of_export(object));
        if values.is_none() && !is_export() && has_value(object) {
            let besides = parsed.err().map(|reason| format!(". Besides, it is {reason}")).unwrap_or_default();
            return Err(Flaw::NoExport(format!("{NO_EXPORT}{besides}")));
        }
        parsed.map_err(Flaw::Bad)
    }

    /// Whether an export could have written `object`, which has these fields.
    fn is_line_of_export(&self, object: &[u8]) -> bool {
        let line = serde_json::to_string(self).expect("the fields have a JSON form");
        // Quotes within strings are escaped, so this finds only fields, also those of members.
        let after = |name: &'static str| line.split(name).skip(1);
        let is_base64 = |rest: &str| rest.split_once('"').is_some_and(|(value, _)| STANDARD.decode(value).is_ok());
        line.as_bytes() == object
            && self.kind.is_some() == self.offset.is_some()
            && (self.ttl_ms.is_some() || self.expires_at_ms.is_none())
            && after(r#""value":""#).all(is_base64)
            && after(r#""score":"#).all(|rest| rest.starts_with('"'))
    }

    /// The names of those that say something, and that a key has no place for.
    pub(super) fn left_out(&self) -> impl Iterator<Item = &'static str> + use<> {
        let fields = [
            ("metadata", self.metadata.is_some()),
            ("flags", self.flags != 0),
            ("namespace", self.namespace.is_some()),
            ("partition", self.partition.is_some()),
        ];
        fields.into_iter().filter_map(|(name, is_given)| is_given.then_some(name))
    }

    /// The time to live, and the end in milliseconds since 1970.
    fn expiry_ms(&self, key: &Key) -> Result<(Option<u64>, Option<u64>), String> {
        let ttl_ms = self.ttl_ms.or(self.expires_in_ms.map(|milliseconds| milliseconds.max(1)));
        if self.ttl_s.or(self.expires_at_s).is_some() && ttl_ms.or(self.expires_at_ms).is_some() {
            return Err(format!("{key} has an expiry in seconds and one in milliseconds; write one of them"));
        }
        // Cloudflare ignores `expiration` beside `expiration_ttl`.
        match (self.ttl_s, self.expires_at_s) {
            (Some(0), _) => Err(format!("expiration_ttl of {key} is 0; it is at least 1")),
            (Some(ttl_s), _) => Ok((Some(ttl_s.saturating_mul(1000)), None)),
            (None, Some(at_s)) => Ok((None, Some(at_s.saturating_mul(1000)))),
            (None, None) if ttl_ms == Some(0) => Err(format!("ttl_ms of {key} is 0; it is at least 1")),
            (None, None) => Ok((ttl_ms, self.expires_at_ms)),
        }
    }

    /// The key, in its own database or else in `default`.
    fn key(&self, default: Option<Database>) -> Result<Key, String> {
        let own = |number| Database::new(number).ok_or(format!("db is {number}; databases have the numbers 0 to 15"));
        let database = self.db.map(own).transpose()?.or(default);
        if let Some(number) = self.db.filter(|_| default.is_some() && database != default) {
            return Err(format!(
                "it is of database {number}, not that of --db; to move it, remove its db: jq -c 'del(.db)'"
            ));
        }
        let key = match (&self.key, &self.key_base64) {
            (Some(name), None) => database.map_or(Scope::Text, Scope::Database).key(name.as_bytes()),
            (None, Some(encoded)) => {
                let name = from_base64(encoded).map_err(|reason| format!("key_base64 is {reason}"))?;
                Key::in_space(database.map_or(KeySpace::Main, KeySpace::Database), &name)
            }
            (Some(_), Some(_)) => return Err("it has key and key_base64; write one of them".to_owned()),
            (None, None) => return Err(format!("not a record: missing field `key`; {FORM}")),
        };
        key.map_err(|error| error.to_string())
    }

    /// Takes the members, if it is a line of the collection of `key`.
    fn take_chunk(&mut self, key: &Key, values: Values) -> Result<Option<Chunk>, String> {
        let Some(kind) = self.kind else {
            let is_string = self.members.is_none() && self.offset.is_none() && self.more.is_none();
            return if is_string { Ok(None) } else { Err(format!("{key} has members, offset or more, but no type")) };
        };
        let name = kind.name();
        if self.value.is_some() || self.text.is_some() || self.content_type.is_some() || !self.headers.is_empty() {
            return Err(format!("{key} is a {name}, which has no value, text, content_type or headers"));
        }
        let members =
            self.members.take().ok_or_else(|| format!("{key} has no members; `jumpgate export` writes them"))?;
        let members: Result<Vec<Member>, String> = members.into_iter().map(|json| member_of(json, values)).collect();
        let members = members.map_err(|reason| format!("of {key}, {reason}"))?;
        if !members.iter().all(|member| member.fits(kind)) {
            let rule = match kind {
                CollectionKind::Stream => "an entry has fields and an id above 0-0, and no number is negative",
                _ => "only a hash's has a field, and a zset's a score",
            };
            return Err(format!("a member of {key} doesn't fit a {name}: {rule}"));
        }
        let (deadlines, read_at_ms) = (std::mem::take(&mut self.fields_expire_at_ms), self.read_at_ms);
        check_deadlines(kind, &members, &deadlines).map_err(|rule| format!("of {key}, {rule}"))?;
        Ok(Some(Chunk {
            deadlines,
            read_at_ms,
            ..Chunk::new(kind, self.offset.unwrap_or(0), self.more.unwrap_or(false), members)
        }))
    }
}

/// Whether `object` names a key or a library, and has `value`, itself or in a member. Its other fields may be anything.
fn has_value(object: &[u8]) -> bool {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Outline {
        key: Option<IgnoredAny>,
        key_base64: Option<IgnoredAny>,
        library: Option<IgnoredAny>,
        value: Option<IgnoredAny>,
        #[serde(alias = "fields")]
        members: Option<Vec<Self>>,
    }
    fn is_within(outline: &Outline) -> bool {
        outline.value.is_some() || outline.members.iter().flatten().any(is_within)
    }
    let Ok(outline) = serde_json::from_slice::<Outline>(object) else { return false };
    outline.key.or(outline.key_base64).or(outline.library).is_some() && is_within(&outline)
}

fn member_of(json: MemberJson, values: Values) -> Result<Member, String> {
    fn rename_value_to_text(member: &mut serde_json::Value) {
        let Some(member) = member.as_object_mut() else { return };
        if !member.contains_key("text")
            && let Some(value) = member.remove("value")
        {
            member.insert("text".to_owned(), value);
        }
        for field in member.get_mut("fields").and_then(|fields| fields.as_array_mut()).into_iter().flatten() {
            rename_value_to_text(field);
        }
    }
    if values == Values::Base64 {
        return json.try_into();
    }
    let mut member = serde_json::to_value(json).expect("a member has a JSON form");
    rename_value_to_text(&mut member);
    serde_json::from_value(member).map_err(|error| error.to_string())
}

/// Says why an object is not a record.
fn not_a_record(object: &[u8], error: &serde_json::Error) -> String {
    if std::str::from_utf8(object).is_err() {
        return "not a record: it is not UTF-8; save the file as UTF-8".to_owned();
    }
    if error.is_eof() {
        return "not a record: it is cut off".to_owned();
    }
    // The library counts from the beginning of the object, not of the file.
    let message = error.to_string();
    let message = message.split(" at line ").next().unwrap_or_default();
    // An example says more than the list of all fields.
    let message = message.split(", expected one of `key`").next().unwrap_or_default();
    match error.line() {
        1 => format!("not a record: {message} (column {}); {FORM}", error.column()),
        line => format!("not a record: {message} (line {line} of the record); {FORM}"),
    }
}

impl Record {
    /// The record with these fields. `database` is for one that names none.
    pub(super) fn of(mut line: Fields, values: Values, database: Option<Database>) -> Result<Self, String> {
        let key = if line.library.is_some() { Request::libraries_key() } else { line.key(database)? };
        let values = match line.base64 {
            Some(true) => Values::Base64,
            Some(false) => Values::Text,
            None => values,
        };
        let chunk = line.take_chunk(&key, values)?;
        let (ttl_ms, expires_at_ms) = line.expiry_ms(&key)?;
        let value = match (line.value, line.text) {
            _ if chunk.is_some() => Vec::new(),
            (Some(value), None) if values == Values::Base64 => {
                from_base64(&value).map_err(|reason| format!("the value of {key} is {reason}"))?
            }
            (Some(text), None) | (None, Some(text)) => text.into_bytes(),
            (Some(_), Some(_)) => return Err(format!("{key} has a value and a text; write one of them")),
            (None, None) => {
                return Err(format!(
                    "{key} has no value; `jumpgate export` and `jumpgate list --values --json` write them"
                ));
            }
        };
        let content_type = match line.content_type {
            Some(text) => Some(ContentType::new(&text).ok_or_else(|| format!("{text:?} is not a content type"))?),
            None => None,
        };
        let content_type = ContentType::from_json(content_type.as_ref().map(ContentType::as_str), &line.headers)
            .map_err(|reason| format!("of {key}, {reason}"))?;
        let options = PutOptions { content_type, ttl: ttl_ms.map(Duration::from_millis), ..PutOptions::default() };
        Ok(Self { key, value: value.into(), options, expires_at_ms, chunk, pieces: Vec::new() })
    }

    /// The library of functions with this code.
    pub(super) fn of_library(code: Bytes) -> Self {
        let (key, options) = (Request::libraries_key(), PutOptions::default());
        Self { key, value: code, options, expires_at_ms: None, chunk: None, pieces: Vec::new() }
    }

    /// Whether its value is the code of a library.
    pub(super) fn is_library(&self) -> bool {
        self.key.space() == KeySpace::Database(Database::SCRIPTS)
    }

    /// When it was exported, by the clock of that machine.
    pub(super) fn exported_at_ms(&self) -> Option<u64> {
        self.expires_at_ms?.checked_sub(u64::try_from(self.options.ttl?.as_millis()).ok()?)
    }

    /// Shortens the time to live to what is left at `now_ms`. Returns false if nothing is left. A clock that is behind
    /// that of the export never makes it longer.
    pub(super) fn count_down(&mut self, now_ms: u64) -> bool {
        let Some(end_ms) = self.expires_at_ms else { return true };
        let left = Duration::from_millis(end_ms.saturating_sub(now_ms));
        self.options.ttl = Some(self.options.ttl.map_or(left, |ttl| ttl.min(left)));
        !left.is_zero()
    }

    /// The most bytes that it takes in the body of a batch. JSON may write a byte of a key as six.
    pub(super) fn batch_bytes(&self) -> usize {
        let content_type = self.options.content_type.as_ref().map_or(0, |kind| kind.as_stored().len());
        self.value_bytes().div_ceil(3) * 4 + self.key.as_bytes().len() * 6 + content_type * 6 + OP_BYTES
    }

    /// The size of its value, of its pieces, or of its members.
    pub(super) fn value_bytes(&self) -> usize {
        let members = self.chunk.iter().flat_map(|chunk| &chunk.members).map(Member::bytes);
        members.chain(self.pieces.iter().map(strings::piece_bytes)).sum::<usize>() + self.value.len()
    }

    pub(super) fn to_op(&self, mode: PutMode) -> Keyed<BatchOpJson> {
        let mut op = match mode {
            PutMode::Create => BatchOpJson::create(&self.key, &self.value),
            PutMode::Upsert => BatchOpJson::put(&self.key, &self.value),
        };
        if let Some(content_type) = &self.options.content_type {
            op = op.content_type(content_type);
        }
        if let Some(ttl) = self.options.ttl {
            op = op.ttl(ttl);
        }
        op.keyed(&self.key)
    }

    /// What is compared with the cluster if the key of a string or of a whole collection has a value.
    pub(super) fn to_taken(&self) -> Taken {
        let mut summary = Summary::default();
        match &self.chunk {
            Some(chunk) => summary.add_members(chunk.kind, &chunk.members, &chunk.deadlines),
            None if self.pieces.is_empty() => {
                summary = Summary::of_typed(&self.value, self.options.content_type.as_ref())
            }
            None => summary = Summary::of_typed(&strings::joined(&self.pieces), None),
        }
        let bytes = self.value.len() + strings::length(&self.pieces);
        Taken { key: self.key.clone(), summary, expires: self.options.ttl.is_some(), bytes }
    }

    pub(super) fn may_be_manifest(&self) -> bool {
        may_be_manifest(self.key.as_bytes(), self.options.content_type.as_ref().map(ContentType::stored_bytes))
    }

    /// Whether it is the record of a file's chunks.
    pub(super) fn is_of_upload(&self) -> bool {
        self.key.as_bytes().starts_with(UPLOADS.as_bytes())
    }

    /// Stores the record of a file's chunks together with what the cluster knows about them.
    pub(super) async fn put_upload(mut self, client: &Client, merge: MergeUpload) -> Result<Stored, NotStored> {
        self.options.mode = PutMode::Upsert;
        loop {
            let present =
                client.get(&self.key, Consistency::Linearizable).await.map_err(|error| NotStored::of(&error))?;
            let known = present.as_ref().map(|value| &value.bytes[..]);
            let Some(value) = merge(&self.value, known) else {
                let reason = "the file's old contents are just being deleted: import it again in a minute".to_owned();
                return Err(NotStored::refused(reason));
            };
            let if_match = present.map(|value| Match::Versions(vec![value.version]));
            let if_none_match = if if_match.is_none() { Some(Match::Any) } else { None };
            self.options.precondition = Precondition { if_match, if_none_match };
            match client.put(&self.key, value.0, &self.options).await {
                Ok(_) => return Ok(Stored::Now),
                // The cluster has changed it meanwhile.
                Err(ClientError::Refused { problem, .. }) if problem.status == 412 => {}
                Err(error) => return Err(NotStored::of(&error)),
            }
        }
    }

    /// Whether a gateway answers its put with `status` because the key belongs to a file or a folder now.
    pub(super) fn is_refused_for_file(&self, status: u16) -> bool {
        status == 409 && self.options.mode == PutMode::Upsert && self.key.as_bytes().starts_with(FILES.as_bytes())
    }

    /// `--replace` replaces whatever a key holds. A gateway allows that for a file if the put names its version.
    async fn replace_file(&self, client: &Client, value: Bytes) -> Result<(), ClientError> {
        let present = client.get(&self.key, Consistency::Linearizable).await?;
        let mut options = self.options.clone();
        options.precondition.if_match = present.map(|present| Match::Versions(vec![present.version]));
        client.put(&self.key, value, &options).await?;
        note(&one_line(&format!("{} was a file or a folder, and is a value now", self.key)));
        Ok(())
    }

    /// Stores a string in one request.
    pub(super) async fn put(&self, client: &Client) -> Result<Stored, NotStored> {
        let value = if self.pieces.is_empty() { self.value.clone() } else { strings::joined(&self.pieces) };
        let put = async || client.put(&self.key, value.clone(), &self.options).await.map(drop);
        let is_long = value.len() > limits::VALUE_BYTES_DEFAULT && self.options.content_type.is_none();
        let stored = if is_long { client.restore_string(&self.key, &value, &self.options).await } else { put().await };
        let stored = match stored {
            // Below level 4, `[limits] value` may still allow it.
            Err(error) if is_long && is_unknown_scope(&error) => put().await,
            Err(ClientError::Refused { problem, .. }) if self.is_refused_for_file(problem.status) => {
                self.replace_file(client, value.clone()).await
            }
            stored => stored,
        };
        match stored {
            Ok(()) => Ok(Stored::Now),
            Err(ClientError::Refused { problem, .. }) if is_kept(self.options.mode, problem.status) => {
                Ok(Stored::Before(None))
            }
            Err(error) => Err(NotStored::of(&error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(object: &[u8]) -> Result<Record, String> {
        let fields = Fields::parse(object, true, Some(Values::Base64));
        Record::of(fields.map_err(|(Flaw::Bad(reason) | Flaw::NoExport(reason))| reason)?, Values::Base64, None)
    }

    fn reason(line: &str) -> String {
        parse(line.as_bytes()).expect_err(line)
    }

    #[test]
    fn a_bad_line_is_told_what_is_wrong_with_it() {
        assert!(reason("{\"key\":\"a\"}").starts_with("a has no value"));
        assert!(reason("{\"value\":\"\"}").starts_with("not a record: missing field `key`"));
        assert!(reason("{\"key\":\"a\",\"key_base64\":\"\",\"text\":\"\"}").contains("one of them"));
        assert!(reason("{\"key_base64\":\"?\",\"text\":\"\"}").starts_with("key_base64 is not base64"));
        assert!(reason("{\"key\":\"a\",\"db\":16,\"text\":\"\"}").contains("0 to 15"));
        assert!(reason("{\"key\":\"\",\"value\":\"\"}").contains("the key is empty"));
        assert!(reason("{\"key\":\"a\",\"value\":\"\",\"ttl\":3}").contains("unknown field `ttl`"));
        assert!(reason("{\"key\":\"a\",\"value\":\"\",\"ttl_ms\":0}").contains("at least 1"));
        assert!(reason(r#"{"key":"a","value":"","expiration_ttl":0}"#).contains("at least 1"));
        assert!(reason(r#"{"key":"a","value":"","ttl_ms":5,"expiration":5}"#).contains("one of them"));
        assert!(reason(r#"{"key":"a","value":"3.20"}"#).starts_with("the value of a is not base64"));
        assert!(reason("{\"key\":\"a\",\"value\":\"\",\"ttl_ms\":1.5}").contains("whole number"));
        assert!(reason("{\"key\":\"a\",\"value\":\"\",\"text\":\"\"}").contains("one of them"));
        assert!(reason("{\"key\":\"a\",\"value\":\"\",\"content_type\":\"\\n\"}").contains("not a content type"));
    }

    #[test]
    fn only_what_an_export_could_have_written_has_value_without_an_option() {
        let needs_option = |line: &str| matches!(Fields::parse(line.as_bytes(), true, None), Err(Flaw::NoExport(_)));
        for line in [
            r#"{"key":"a","value":""}"#,
            r#"{"key":"é\"value\":\"?\u0001","value":"+/8=","content_type":"x/y","ttl_ms":5}"#,
            r#"{"key_base64":"","db":0,"value":"Anna","headers":{"cache-control":"x"},"ttl_ms":5,"expires_at_ms":9}"#,
            r#"{"key":"z","type":"zset","offset":0,"more":true,"members":[{"value":"/w==","score":"inf"}]}"#,
            r#"{"library":"l","value":"AP8="}"#,
            r#"{ "text": "no value", "key": "a" }"#,
            r#"{"type":"set","key":"a","members":[{"text":"value"}]}"#,
        ] {
            assert!(Fields::parse(line.as_bytes(), true, None).is_ok(), "{line}");
        }
        for line in [
            r#"{"key":"a","value":"-_8="}"#,
            r#"{"key":"a","value":"AP8"}"#,
            r#"{"key":"a","value":"AP9="}"#,
            r#"{"key":"a","value":"hello world"}"#,
            r#"{"key":"a","value":5}"#,
            r#"{"key":"a", "value":"blue"}"#,
            r#"{"value":"blue","key":"a"}"#,
            r#"{"key":"\u00e9","value":"blue"}"#,
            r#"{"key":"a","value":"blue","content_type":null}"#,
            r#"{"key":"a","value":"blue","ttl_ms":5.0}"#,
            r#"{"key":"a","value":"blue","expires_at_ms":5}"#,
            r#"{"key":"a","value":"blue","expiration":5}"#,
            r#"{"key":"a","value":"blue","colour":"red"}"#,
            r#"{"key":"a","type":"set","members":[{"value":"blue"}]}"#,
            r#"{"key":"a","type":"set","offset":0,"more":false,"members":[{"value":"blue"}]}"#,
            r#"{"key":"a","type":"set","offset":0,"members":[{"value":"blue"},{"value":"red"}]}"#,
            r#"{"key":"a","type":"zset","offset":0,"members":[{"value":"blue","score":1}]}"#,
            r#"{"key":"a","type":"stream","members":[{"id":"1-1","fields":[{"field":"f","value":"blue"}]}]}"#,
        ] {
            assert!(needs_option(line), "{line}");
        }
    }

    #[test]
    fn the_values_of_members_may_be_text() {
        let members = |kind: &str, member: &str, values| {
            let line = format!(r#"{{"key":"a","type":"{kind}","members":[{member}]}}"#);
            let fields = Fields::parse(line.as_bytes(), true, Some(values)).expect(&line);
            Record::of(fields, values, None).expect(&line).chunk.expect("a collection").members
        };
        for (kind, member) in [
            ("set", r#"{"value":"blue"}"#),
            ("zset", r#"{"value":"a b","score":1.5}"#),
            ("stream", r#"{"id":"1-1","fields":[{"field":"f","value":"blue"}]}"#),
        ] {
            let as_text = member.replace("value", "text");
            assert_eq!(members(kind, member, Values::Text), members(kind, &as_text, Values::Base64));
        }
    }

    #[test]
    fn error_for_a_malformed_record_shows_the_expected_form() {
        assert!(reason("nonsense").contains("such as {\"key\""));
        assert!(reason("{\"key\":\"a\",").ends_with("it is cut off"));
        assert!(reason("{\n\"key\":\"a\",\n\"text\":3\n}").contains("(line 3 of the record)"));
        assert!(parse(b"{\"key\":\"caf\xe9\",\"value\":\"\"}").is_err_and(|reason| reason.contains("not UTF-8")));
    }

    #[test]
    fn a_record_keeps_everything() {
        let record = "{\"key\":\"a/b\",\"value\":\"AP8=\",\"content_type\":\"x/y\",\"ttl_ms\":5}";
        let listed = "{\"key\":\"a/b\",\"version\":7,\"size\":2,\"content_type\":\"x/y\",\"expires_in_ms\":5,\"value\":\"AP8=\"}";
        let unpadded = record.replace("AP8=", "AP8").replace(":5}", ":5.0}");
        for line in [record, listed, &unpadded] {
            let record = parse(line.as_bytes()).expect(line);
            assert_eq!((record.key.as_str(), &record.value[..]), ("a/b", &[0, 255][..]), "{line}");
            assert_eq!(record.options.content_type, ContentType::new("x/y"), "{line}");
            assert_eq!(record.options.ttl, Some(Duration::from_millis(5)), "{line}");
        }
        let text = parse("{\"key\":\"a\",\"text\":\"caf\u{e9}\",\"content_type\":null}".as_bytes()).expect("text");
        assert_eq!(&text.value[..], "café".as_bytes());
    }
}
