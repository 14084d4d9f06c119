//! Checksums of values, by which an import tells whether the cluster has what its source has.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use futures_util::{StreamExt as _, stream};
use jumpgate_client::client::{BatchOptions, Client, ClientError};
use jumpgate_types::api::batch::{BatchOpJson, BatchResultJson};
use jumpgate_types::api::json::from_base64;
use jumpgate_types::api::members::{Member, Order};
use jumpgate_types::api::stream_members::StreamMember;
use jumpgate_types::api::{CollectionKind, ContentType, Key, Scope};

use crate::clock::unix_ms;
use crate::members::PAGE_MEMBERS;

/// So many keys that no batch can read are read at once.
const READS_AT_ONCE: usize = 16;
/// Expiry times may differ by this much: a time to live is sent as a duration, and a failover delays it.
const EXPIRY_SLACK_MS: u64 = 5000;

/// What is compared of a key.
#[derive(Default)]
pub(super) struct Summary {
    kind: Option<CollectionKind>,
    /// The sum of the checksums of the members, so that their order doesn't matter; and the number of those.
    sum: u64,
    count: u64,
    /// The deadlines of the fields that expire, by their checksums. They aren't in `sum`, because each may be gone before the
    /// second side is read.
    expiring: BTreeMap<u64, u64>,
    pub(super) expires_at_ms: Option<u64>,
}

impl Summary {
    pub(super) fn of_string(value: &[u8]) -> Self {
        // Redis caches the count of a HyperLogLog in these bytes.
        let parts = if value.len() >= 16 && value.starts_with(b"HYLL") {
            (&value[..8], &value[16..])
        } else {
            (value, &[][..])
        };
        let mut summary = Self::default();
        summary.add(parts);
        summary
    }

    /// The summary of a string with its content type.
    pub(super) fn of_typed(value: &[u8], content_type: Option<&ContentType>) -> Self {
        let mut summary = Self::of_string(value);
        // HTTP shows this type for a value without one.
        summary.add(content_type.map_or("application/octet-stream", ContentType::as_stored));
        summary
    }

    fn add(&mut self, part: impl Hash) {
        (self.sum, self.count) = (self.sum.wrapping_add(checksum(part)), self.count + 1);
    }

    /// Adds the next members. `deadlines` is empty if none expires.
    pub(super) fn add_members(&mut self, kind: CollectionKind, members: &[Member], deadlines: &[Option<u64>]) {
        self.kind = Some(kind);
        for (nth, member) in members.iter().enumerate() {
            let (strings, deadline) =
                (member.strings().map(|it| &it[..]).collect::<Vec<_>>(), deadlines.get(nth).copied().flatten());
            match member {
                Member::Plain(_) => self.add((strings, (kind == CollectionKind::List).then_some(self.count))),
                Member::Field(..) => match deadline {
                    Some(at_ms) => _ = self.expiring.insert(checksum(strings), at_ms),
                    None => self.add(strings),
                },
                // Adding 0 makes -0 the same as 0.
                Member::Scored(_, score) => self.add((strings, (score + 0.0).to_bits())),
                // Redis doesn't replicate the times of consumers, and its releases count entries differently.
                Member::Stream(member) => match &**member {
                    StreamMember::State(state) => self.add((0, state.last_id.0)),
                    StreamMember::Entry(id, _) => self.add((1, strings, id.0)),
                    StreamMember::Group(group) => self.add((2, strings, group.last_id.0)),
                    StreamMember::Pending(pending) => self.add((3, strings, pending.id.0)),
                    StreamMember::Consumer(_) => {}
                },
            }
        }
    }

    /// Whether the key may be missing on the other side, because it has expired or is about to.
    pub(super) fn may_be_gone(&self) -> bool {
        let soon_ms = unix_ms() + EXPIRY_SLACK_MS;
        self.count == 0 && self.expiring.values().all(|at_ms| *at_ms <= soon_ms)
            || self.expires_at_ms.is_some_and(|at_ms| at_ms <= soon_ms)
    }

    /// Whether both have the same type and value, apart from the fields that have expired at `now_ms`.
    fn has_value_of(&self, other: &Self, now_ms: u64) -> bool {
        let covers = |one: &Self, other: &Self| {
            other.expiring.iter().all(|(field, at_ms)| *at_ms <= now_ms || one.expiring.contains_key(field))
        };
        (self.kind, self.sum, self.count) == (other.kind, other.sum, other.count)
            && covers(self, other)
            && covers(other, self)
    }

    pub(super) fn difference(&self, other: &Self) -> Option<&'static str> {
        let soon_ms = unix_ms() + EXPIRY_SLACK_MS;
        let are_close = |one: u64, other: u64| one.abs_diff(other) <= EXPIRY_SLACK_MS || one.max(other) <= soon_ms;
        let has_same_expiry = match (self.expires_at_ms, other.expires_at_ms) {
            (Some(one), Some(other)) => are_close(one, other),
            (one, other) => one == other,
        };
        let is_close_there =
            |(field, at_ms): (&u64, &u64)| other.expiring.get(field).is_none_or(|it| are_close(*at_ms, *it));
        if self.kind != other.kind {
            Some("has another type in the cluster")
        } else if !self.has_value_of(other, soon_ms) {
            Some("has another value in the cluster")
        } else {
            (!has_same_expiry || !self.expiring.iter().all(is_close_there))
                .then_some("has another expiry in the cluster")
        }
    }
}

fn checksum(part: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    part.hash(&mut hasher);
    hasher.finish()
}

/// A key of the source that has a value in the cluster.
pub(super) struct Taken {
    pub(super) key: Key,
    /// The source's value.
    pub(super) summary: Summary,
    pub(super) expires: bool,
    /// The length of a string.
    pub(super) bytes: usize,
}

/// Whether the cluster has the source's value for each of these keys of one scope. A key that can't be read counts as different.
pub(super) async fn are_same(client: &Client, keys: &[Taken]) -> Vec<bool> {
    let strings: Vec<&Taken> = keys.iter().filter(|taken| taken.summary.kind.is_none()).collect();
    let mut batched = Vec::new().into_iter();
    if let Some(first) = strings.first() {
        let gets: Vec<_> = strings.iter().map(|taken| BatchOpJson::get(&taken.key).keyed(&taken.key)).collect();
        let results = client.repeatable_batch_in(Scope::of(&first.key), &gets, &BatchOptions::default()).await;
        batched = results.unwrap_or_default().into_iter();
    }
    let mut comparisons = Vec::new();
    for taken in keys {
        let result = if taken.summary.kind.is_none() { batched.next() } else { None };
        comparisons.push(async move {
            match result {
                Some(result) if result.status == 200 => taken.is_in(&result),
                // A batch has no room for long strings.
                _ => taken.is_same(client).await,
            }
        });
    }
    stream::iter(comparisons).buffered(READS_AT_ONCE).collect().await
}

impl Taken {
    /// Whether the cluster has the source's value.
    pub(super) async fn is_same(&self, client: &Client) -> bool {
        let read = if self.summary.kind.is_some() {
            self.has_same_members(client).await
        } else {
            self.has_same_string(client).await
        };
        read.unwrap_or(false)
    }

    async fn has_same_string(&self, client: &Client) -> Result<bool, ClientError> {
        let Some(value) = client.read_string(&self.key, self.bytes).await? else { return Ok(false) };
        Ok(self.equals(&Summary::of_typed(&value.bytes, value.content_type.as_ref()), value.expires_in_ms))
    }

    async fn has_same_members(&self, client: &Client) -> Result<bool, ClientError> {
        let mut pages = client.members(&self.key, PAGE_MEMBERS, Order::Any);
        let (mut found, mut expires_in_ms) = (Summary::default(), None);
        while found.count <= self.summary.count
            && let Some(page) = pages.next().await?
        {
            found.add_members(page.kind, &page.members, pages.fields_expire_at_ms());
            expires_in_ms = page.expires_in_ms;
        }
        Ok(self.equals(&found, expires_in_ms))
    }

    fn is_in(&self, result: &BatchResultJson) -> bool {
        let value = from_base64(result.value.as_deref().unwrap_or_default());
        let content_type = ContentType::from_json(result.content_type.as_deref(), &result.headers);
        let (Ok(value), Ok(content_type)) = (value, content_type) else { return false };
        self.equals(&Summary::of_typed(&value, content_type.as_ref()), result.expires_in_ms)
    }

    /// The times to live of keys and fields aren't compared: an earlier import may have counted them from its own start.
    fn equals(&self, found: &Summary, expires_in_ms: Option<u64>) -> bool {
        self.summary.has_value_of(found, unix_ms()) && self.expires == expires_in_ms.is_some()
    }
}
