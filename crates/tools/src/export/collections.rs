//! The lines of a collection in an export: one for each page of its members.
//!
//! ```text
//! {"key":"q","type":"list","offset":0,"more":true,"members":[…]}
//! {"key":"q","type":"list","offset":1000,"ttl_ms":…,"expires_at_ms":…,"members":[…]}
//! ```
//!
//! Written lines can't be taken back. If a listed collection is replaced or deleted after its first line, a line without
//! members cancels the earlier lines.

use jumpgate_client::client::{Client, ClientError, MemberPages};
use jumpgate_types::api::json::{Keyed, Listed, text_name, to_base64};
use jumpgate_types::api::members::{Member, MemberJson, MemberPage, Order};
use jumpgate_types::api::{CollectionKind, Consistency, Database, Key, Scope};
use serde::Serialize;

use super::{Exporter, expiry, unix_ms};
use crate::Failure;
use crate::import::LINE_BYTES_MAX;
use crate::members::{PAGE_MEMBERS, has_gone};
use crate::values::listed;

/// The most attempts at reading one key from its beginning.
const ATTEMPTS_MAX: usize = 5;

/// A collection, and its next page.
pub(super) struct Reading {
    key: Key,
    pages: MemberPages,
    page: Result<Option<MemberPage>, ClientError>,
    read_at_ms: u64,
}

/// Members of a collection, and their place in it.
#[derive(Clone, Copy)]
pub(super) struct Chunk<'a> {
    pub(super) kind: CollectionKind,
    pub(super) offset: u64,
    pub(super) more: bool,
    pub(super) members: &'a [Member],
    /// When each member expires; empty if none does.
    pub(super) deadlines: &'a [Option<u64>],
    pub(super) expires_in_ms: Option<u64>,
    pub(super) read_at_ms: u64,
}

#[derive(Serialize)]
struct LineJson<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<u8>,
    #[serde(rename = "type")]
    kind: CollectionKind,
    offset: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    more: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
    members: Vec<MemberJson>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    fields_expire_at_ms: &'a [Option<u64>],
    /// For `import --relative-ttl`.
    #[serde(skip_serializing_if = "Option::is_none")]
    read_at_ms: Option<u64>,
}

impl Reading {
    /// Reads the first page of `item`, if it is a collection whose members aren't in the listing.
    pub(super) async fn begin(client: &Client, scope: Scope, item: &Listed) -> Option<Self> {
        item.kind.filter(|_| item.members.is_none())?;
        Some(Self::of(client, scope.key(item.name()).ok()?).await)
    }

    async fn of(client: &Client, key: Key) -> Self {
        let mut pages = client.members(&key, PAGE_MEMBERS, Order::Any);
        Self { page: pages.next().await, read_at_ms: unix_ms(), key, pages }
    }
}

impl Exporter {
    /// Writes a collection whose members are in the listing.
    pub(super) fn write_small(&mut self, scope: Scope, item: &Listed, read_at_ms: u64) -> Result<(), Failure> {
        let (Ok(key), Some(kind), Some(members)) = (scope.key(item.name()), item.kind, &item.members) else {
            return Err(Failure::Failed(format!("the gateway listed {}, which is no key", item.name().escape_ascii())));
        };
        self.keys += 1;
        let expires_in_ms = item.json.expires_in_ms;
        self.write_chunk(
            &key,
            &Chunk { kind, offset: 0, more: false, members, deadlines: &[], expires_in_ms, read_at_ms },
        )
    }

    /// Writes a larger collection, or whatever has replaced it since the listing.
    pub(super) async fn write_pages(&mut self, mut reading: Reading) -> Result<(), Failure> {
        let key = reading.key.clone();
        for _ in 0..ATTEMPTS_MAX {
            match self.attempt(reading).await? {
                None => return Ok(()),
                Some(error) if error.is_not_found() => return Ok(()),
                Some(error) if error.is_wrong_type() => match self.client.get(&key, Consistency::Linearizable).await {
                    Ok(Some(value)) => return self.write_string(Scope::of(&key), &listed(&key, value), unix_ms()),
                    Ok(None) => return Ok(()),
                    Err(error) if error.is_wrong_type() => {}
                    Err(error) => return Err(error.into()),
                },
                Some(_) => {}
            }
            reading = Reading::of(&self.client, key.clone()).await;
        }
        self.lost.push(format!("{key} was replaced each time it was read, and is missing"));
        Ok(())
    }

    /// Writes all pages. If the collection disappears meanwhile, cancels the written lines and returns the reason.
    async fn attempt(&mut self, reading: Reading) -> Result<Option<ClientError>, Failure> {
        let Reading { key, mut pages, mut page, mut read_at_ms } = reading;
        let (mut offset, mut begun) = (0, None);
        let error = loop {
            let MemberPage { kind, expires_in_ms, members, cursor, .. } = match page {
                Ok(Some(page)) => page,
                Ok(None) => {
                    self.keys += 1;
                    return Ok(None);
                }
                Err(error) if has_gone(&error) => break error,
                Err(error) => return Err(error.into()),
            };
            let more = cursor.is_some();
            self.write_chunk(
                &key,
                &Chunk {
                    kind,
                    offset,
                    more,
                    members: &members,
                    deadlines: pages.fields_expire_at_ms(),
                    expires_in_ms,
                    read_at_ms,
                },
            )?;
            self.on_progress(pages.is_degraded())?;
            (offset, begun) = (offset + members.len() as u64, Some(kind));
            (page, read_at_ms) = (pages.next().await, unix_ms());
        };
        if let Some(kind) = begun {
            self.write_chunk(
                &key,
                &Chunk { kind, offset: 0, more: false, members: &[], deadlines: &[], expires_in_ms: None, read_at_ms },
            )?;
        }
        Ok(Some(error))
    }

    pub(super) fn write_line(&mut self, key: &Key, chunk: &Chunk<'_>) -> Result<(), Failure> {
        self.bytes += chunk.members.iter().flat_map(Member::strings).map(|string| string.len() as u64).sum::<u64>();
        if let Some(commands) = &mut self.commands {
            return commands.write_chunk(&mut self.sink, key, chunk);
        }
        if let Some(rdb) = &mut self.rdb {
            return rdb.write_chunk(&mut self.sink, key, chunk);
        }
        let line = Some(line(key, chunk, self.as_text)).filter(|line| line.len() < LINE_BYTES_MAX);
        let line = line.unwrap_or_else(|| self::line(key, chunk, false));
        if line.len() >= LINE_BYTES_MAX {
            return Err(Failure::Failed(format!(
                "a field of {key} and its value are too long for a line of an export"
            )));
        }
        self.sink.line(&line)
    }
}

fn line(key: &Key, chunk: &Chunk<'_>, as_text: bool) -> String {
    let (ttl_ms, expires_at_ms) = expiry(chunk.expires_in_ms.filter(|_| !chunk.more), chunk.read_at_ms);
    let line = LineJson {
        key: text_name(key),
        key_base64: Keyed::new(key, ()).binary_key.as_deref().map(to_base64),
        db: key.space().database().map(Database::number),
        kind: chunk.kind,
        offset: chunk.offset,
        more: chunk.more,
        ttl_ms,
        expires_at_ms,
        members: chunk.members.iter().map(|member| MemberJson::of(member, as_text)).collect(),
        fields_expire_at_ms: chunk.deadlines,
        read_at_ms: (!chunk.deadlines.is_empty()).then_some(chunk.read_at_ms),
    };
    serde_json::to_string(&line).expect("a line has a JSON form")
}
