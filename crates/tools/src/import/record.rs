//! A record to store, and its forms in JSON.
//!
//! | an object | is |
//! |---|---|
//! | `{"key":…,"value":…}` | a record, its value in base64 |
//! | `{"key":…,"text":…}` | a record, its value as it is |
//! | the same with `key_base64` instead of `key`, or with `db` | a record with a binary key, or of a database |
//! | the same with `version`, `size`, `expires_in_ms` | a record as listings show it |
//! | `{"key":…,"type":…,"members":[…]}`, with `offset` and `more` if it has several lines | a collection |
//! | `{"library":…,"value":…}` | a library of functions |

use std::time::Duration;

use bytes::Bytes;
use jumpgate_client::client::{Client, ClientError, PutOptions};
use jumpgate_commands::loaded_scripts::Request;
use jumpgate_types::api::batch::BatchOpJson;
use jumpgate_types::api::json::{Keyed, from_base64, is_doubtful, whole_number};
use jumpgate_types::api::members::{Member, check_deadlines};
use jumpgate_types::api::string_parts::Piece;
use jumpgate_types::api::{
    CollectionKind, Consistency, ContentType, Database, FILES, HeadersJson, Key, KeySpace, Match, Precondition,
    PutMode, Scope, UPLOADS,
};
use jumpgate_types::base::limits;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::collections::Chunk;
use super::mistaken_text::Written;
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

/// A record to store.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) key: Key,
    pub(super) value: Bytes,
    pub(super) options: PutOptions,
    /// When the value ends, in milliseconds since 1970. `options` has what it had left when it was exported.
    pub(super) expires_at_ms: Option<u64>,
    pub(super) written: Written,
    /// Members of a collection, instead of `value`.
    pub(super) chunk: Option<Chunk>,
    /// A long string without its runs of zeros, instead of `value`.
    pub(super) pieces: Vec<Piece>,
}

/// The fields of an object, or the cells of a row.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fields {
    pub(super) key: Option<String>,
    key_base64: Option<String>,
    #[serde(default, deserialize_with = "whole_number")]
    db: Option<u64>,
    value: Option<String>,
    pub(super) text: Option<String>,
    pub(super) content_type: Option<String>,
    #[serde(default)]
    headers: HeadersJson,
    #[serde(default, deserialize_with = "whole_number")]
    pub(super) ttl_ms: Option<u64>,
    #[serde(default, deserialize_with = "whole_number")]
    pub(super) expires_at_ms: Option<u64>,
    #[serde(default, deserialize_with = "whole_number")]
    expires_in_ms: Option<u64>,
    #[serde(rename = "type")]
    kind: Option<CollectionKind>,
    members: Option<Vec<Member>>,
    #[serde(default, deserialize_with = "whole_number")]
    offset: Option<u64>,
    more: Option<bool>,
    #[serde(default)]
    fields_expire_at_ms: Vec<Option<u64>>,
    read_at_ms: Option<u64>,
    library: Option<String>,
    #[serde(default, rename = "length")]
    _length: IgnoredAny,
    #[serde(default, rename = "version")]
    _version: IgnoredAny,
    #[serde(default, rename = "size")]
    _size: IgnoredAny,
}

impl Fields {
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
            (None, None) => return Err("not a record: missing field `key`".to_owned()),
        };
        key.map_err(|error| error.to_string())
    }

    /// Takes the members, if it is a line of the collection of `key`.
    fn take_chunk(&mut self, key: &Key) -> Result<Option<Chunk>, String> {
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

/// The record in one object. `database` is for one that names none.
pub(super) fn parse(object: &[u8], database: Option<Database>) -> Result<Record, String> {
    let object = object.trim_ascii();
    if !object.starts_with(b"{") {
        return Err(format!("not a record: {FORM}"));
    }
    Record::of(serde_json::from_slice(object).map_err(|error| not_a_record(object, &error))?, object, database)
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
    match error.line() {
        1 => format!("not a record: {message} (column {})", error.column()),
        line => format!("not a record: {message} (line {line} of the record)"),
    }
}

impl Record {
    /// The record with these fields. `object` is the JSON that had them, and empty for a row of a table.
    pub(super) fn of(mut line: Fields, object: &[u8], database: Option<Database>) -> Result<Self, String> {
        let key = if line.library.is_some() { Request::libraries_key() } else { line.key(database)? };
        let chunk = line.take_chunk(&key)?;
        let (value, written) = match (line.value, line.text) {
            _ if chunk.is_some() && line.offset.is_none() => (Vec::new(), Written::of_members(object)),
            _ if chunk.is_some() => (Vec::new(), Written::Text),
            (Some(value), None) => {
                let wrong = |reason: &str| {
                    format!("the value of {key} is {reason}; for text write \"text\" instead of \"value\"")
                };
                let bytes = from_base64(&value).map_err(|reason| wrong(&reason))?;
                // Exports have padding.
                if !value.len().is_multiple_of(4) && is_doubtful(&value, &bytes) {
                    return Err(wrong("not base64: it has no padding, and looks like text"));
                }
                let written = Written::of_base64(&value, &bytes, object);
                (bytes, written)
            }
            (None, Some(text)) => (text.into_bytes(), Written::Text),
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
        let ttl_ms = line.ttl_ms.or(line.expires_in_ms.map(|milliseconds| milliseconds.max(1)));
        if ttl_ms == Some(0) {
            return Err(format!("ttl_ms of {key} is 0; it is at least 1"));
        }
        let options = PutOptions { content_type, ttl: ttl_ms.map(Duration::from_millis), ..PutOptions::default() };
        Ok(Self {
            key,
            value: value.into(),
            options,
            expires_at_ms: line.expires_at_ms,
            written,
            chunk,
            pieces: Vec::new(),
        })
    }

    /// The library of functions with this code.
    pub(super) fn of_library(code: Bytes) -> Self {
        let (key, options) = (Request::libraries_key(), PutOptions::default());
        Self { key, value: code, options, expires_at_ms: None, written: Written::Text, chunk: None, pieces: Vec::new() }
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
        super::parse(object, None)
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
        assert!(reason("{\"key\":\"a\",\"value\":\"\",\"ttl_ms\":1.5}").contains("whole number"));
        assert!(reason("{\"key\":\"a\",\"value\":\"\",\"text\":\"\"}").contains("one of them"));
        assert!(reason("{\"key\":\"a\",\"value\":\"\",\"content_type\":\"\\n\"}").contains("not a content type"));
    }

    #[test]
    fn a_value_that_is_not_base64_is_told_of_text() {
        for text in ["?", "hello world", "Leo", "3.20"] {
            let reason = reason(&format!("{{\"key\":\"a\",\"value\":\"{text}\"}}"));
            assert!(reason.starts_with("the value of a is not base64") && reason.contains("\"text\""), "{reason}");
        }
    }

    #[test]
    fn error_for_a_malformed_record_shows_the_expected_form() {
        assert!(reason("nonsense").contains("such as {\"key\""));
        assert!(reason("{\"key\":\"a\",").ends_with("it is cut off"));
        assert!(reason("{\n\"key\":\"a\",\n\"text\":3\n}").ends_with("(line 3 of the record)"));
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
