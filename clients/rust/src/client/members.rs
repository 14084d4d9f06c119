//! Reads the members of a hash, list, set, sorted set or stream in pages, and restores or merges whole collections.

use bytes::Bytes;
use hyper::StatusCode;
use jumpgate_types::api::held::{HeldJson, HeldPageJson};
use jumpgate_types::api::members::{ExpiringPage, ExpiringPart, MemberPage, Order, Part, PartResult, PartResultsJson};
use jumpgate_types::api::{Key, KeySpace, Outcome, Scope};
use serde::Serialize;
use tokio::time::Instant;

use super::address::{encode_query, members_path};
use super::batch::{PAUSE_FIRST, PAUSE_LONGEST, is_unknown, may_be_repeated};
use super::{Call, Client, ClientError, QUERY_BYTES_MAX};

/// The pages of one collection, one after the other. A member that exists throughout is on exactly one page.
#[derive(Debug)]
pub struct MemberPages {
    client: Client,
    key: Key,
    limit: u32,
    order: Order,
    cursor: Option<String>,
    ended: bool,
    degraded: bool,
    deadlines: Vec<Option<u64>>,
}

/// The jobs that blocking commands have popped, and that their workers haven't acknowledged yet.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct HeldJobs {
    /// In no particular order.
    pub items: Vec<HeldJson>,
    /// Whether some came from surviving copies without a quorum. Newer ones may be missing then.
    pub is_degraded: bool,
}

/// The end of a list at which a merge adds the members that it lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ListEnd {
    /// The end at which `LPOP` pops.
    Left,
    /// The end at which `RPOP` pops.
    #[default]
    Right,
}

/// The body of a request to restore.
#[derive(Serialize)]
struct Body<'a, P> {
    parts: Vec<&'a P>,
}

impl Client {
    /// The members of the collection of `key`, in pages of about `limit`. A cluster needs level 3 for that.
    #[must_use]
    pub fn members(&self, key: &Key, limit: u32, order: Order) -> MemberPages {
        MemberPages {
            client: self.clone(),
            key: key.clone(),
            limit,
            order,
            cursor: None,
            ended: false,
            degraded: false,
            deadlines: Vec::new(),
        }
    }

    /// The jobs that blocking commands have popped from lists whose names begin with `prefix`, and that their workers haven't
    /// acknowledged yet. A cluster needs level 3 for that. Lost partitions are left out, and a gateway of release 0.3.0 lists
    /// only the partition of database 0; [`Self::held_jobs_in`] fails instead.
    ///
    /// # Errors
    /// If a page was refused, or did not come in time.
    pub async fn held_jobs(&self, prefix: &[u8]) -> Result<Vec<HeldJson>, ClientError> {
        Ok(self.held_jobs_below(Scope::Text, prefix).await?.items)
    }

    /// Like [`Self::held_jobs`], for one key space. For a database it needs only that database's partition.
    ///
    /// # Errors
    /// As for [`Self::held_jobs`]. Gateways before release 0.4.0 refuse it with 404.
    pub async fn held_jobs_in(&self, space: KeySpace, prefix: &[u8]) -> Result<HeldJobs, ClientError> {
        self.held_jobs_below(space.database().map_or(Scope::Binary, Scope::Database), prefix).await
    }

    async fn held_jobs_below(&self, scope: Scope, prefix: &[u8]) -> Result<HeldJobs, ClientError> {
        let (mut held, mut more) = (HeldJobs::default(), Some(String::new()));
        while let Some(cursor) = more {
            let call = Call::read(format!("{}/held?prefix={}{cursor}", scope.root(), encode_query(prefix)));
            let (page, is_degraded): (HeldPageJson, bool) = self.read_json(&call).await?;
            held.items.extend(page.items);
            held.is_degraded |= is_degraded;
            more = page.cursor.map(|cursor| format!("&cursor={}", encode_query(&cursor)));
        }
        Ok(held)
    }

    /// Sends parts for different keys of `scope`, and returns one result for each. Those that may succeed later are sent again
    /// until the time is up. If an answer was lost, a collection may be stored twice.
    ///
    /// # Errors
    /// If the whole request was refused, did not happen in time, or may have happened.
    pub async fn restore(&self, scope: Scope, parts: &[Part]) -> Result<Vec<PartResult>, ClientError> {
        self.send_parts(&parts_target(scope, None), parts).await
    }

    /// Like [`Self::restore`], but a key that has the same type gets the members that it lacks. A cluster needs level 4 for that.
    ///
    /// | status of a last part | meaning |
    /// |---|---|
    /// | 204 | the key was missing |
    /// | 200 | the collections are joined |
    /// | 208 | the same collection was merged into this key within a day, perhaps by an attempt whose answer was lost |
    /// | 409, `exists` | the key has another type, or the collection is a stream |
    ///
    /// # Errors
    /// If the whole request was refused, did not happen in time, or may have happened.
    pub async fn merge(&self, scope: Scope, parts: &[Part], end: ListEnd) -> Result<Vec<PartResult>, ClientError> {
        self.send_parts(&parts_target(scope, Some(end)), parts).await
    }

    /// [`Self::restore`], or with an `end` [`Self::merge`], for hashes whose fields may expire.
    ///
    /// # Errors
    /// As for [`Self::restore`] and [`Self::merge`].
    pub async fn restore_expiring(
        &self,
        scope: Scope,
        parts: &[ExpiringPart],
        end: Option<ListEnd>,
    ) -> Result<Vec<PartResult>, ClientError> {
        self.send_parts(&parts_target(scope, end), parts).await
    }

    pub(super) async fn send_parts<P: Serialize + Sync>(
        &self,
        target: &str,
        parts: &[P],
    ) -> Result<Vec<PartResult>, ClientError> {
        let call = |parts| {
            let body = serde_json::to_vec(&Body { parts }).expect("strings and numbers are JSON");
            Call::write_json(target.to_owned(), Bytes::from(body))
        };
        self.send_parts_by(parts, call).await
    }

    /// `call` makes the request for some of the `parts`.
    pub(super) async fn send_parts_by<'a, P: Sync>(
        &self,
        parts: &'a [P],
        call: impl Fn(Vec<&'a P>) -> Call,
    ) -> Result<Vec<PartResult>, ClientError> {
        let (ends, mut pause) = (Instant::now() + self.timeout, PAUSE_FIRST);
        let mut results = self.ask_restore(&call(parts.iter().collect()), parts.len(), ends).await?;
        loop {
            let again: Vec<usize> = (0..parts.len()).filter(|&nth| may_be_repeated(&results[nth].result)).collect();
            if again.is_empty() || Instant::now() + pause >= ends {
                return Ok(results);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_LONGEST);
            match self.ask_restore(&call(again.iter().map(|&nth| &parts[nth]).collect()), again.len(), ends).await {
                Ok(newer) => {
                    for (nth, mut newer) in again.into_iter().zip(newer) {
                        if is_unknown(&results[nth].result) {
                            mark_unknown(&mut newer);
                        }
                        results[nth] = newer;
                    }
                }
                Err(error) => {
                    let doubtful = again.into_iter().filter(|_| error.outcome() == Outcome::Unknown);
                    doubtful.for_each(|nth| mark_unknown(&mut results[nth]));
                    return Ok(results);
                }
            }
        }
    }

    async fn ask_restore(&self, call: &Call, count: usize, ends: Instant) -> Result<Vec<PartResult>, ClientError> {
        let reply = self.call(call, ends.saturating_duration_since(Instant::now())).await?;
        if reply.status != StatusCode::OK {
            return Err(reply.refusal());
        }
        let answer = serde_json::from_slice(&reply.body).ok().filter(|it: &PartResultsJson| it.results.len() == count);
        let mut results = answer.ok_or_else(|| reply.unexpected("the answer has no result for each part"))?.results;
        results.iter_mut().filter(|_| reply.follows_unknown).for_each(mark_unknown);
        Ok(results)
    }
}

/// The route that restores, or that merges at this `end`.
pub(super) fn parts_target(scope: Scope, end: Option<ListEnd>) -> String {
    let route = match end {
        None => "restore",
        Some(ListEnd::Left) => "merge?end=left",
        Some(ListEnd::Right) => "merge?end=right",
    };
    format!("{}/{route}", scope.root())
}

/// Marks a refused part's outcome as unknown, because another attempt may have happened.
fn mark_unknown(PartResult { result, .. }: &mut PartResult) {
    if !result.is_done() {
        result.outcome = Some("unknown".to_owned());
    }
}

impl MemberPages {
    /// Whether a page came from a surviving copy without a quorum. It may be outdated then.
    #[must_use]
    pub const fn is_degraded(&self) -> bool {
        self.degraded
    }

    /// When each member of the last page expires, in milliseconds since 1970. Empty unless it has fields that do.
    #[must_use]
    pub fn fields_expire_at_ms(&self) -> &[Option<u64>] {
        &self.deadlines
    }

    /// The next page; `None` after the last.
    ///
    /// # Errors
    /// [`ClientError::NotFound`] if the key is missing, or has gone meanwhile. See also [`ClientError::is_wrong_type`] and
    /// [`ClientError::is_replaced`].
    pub async fn next(&mut self) -> Result<Option<MemberPage>, ClientError> {
        if self.ended {
            return Ok(None);
        }
        let mut query = format!("limit={}", self.limit);
        query.push_str(if self.order == Order::Any { "&order=any" } else { "" });
        query.extend(self.cursor.as_ref().map(|cursor| format!("&cursor={}", encode_query(cursor))));
        let call = match members_path(&self.key).ok().filter(|path| path.len() <= QUERY_BYTES_MAX) {
            Some(path) => Call::read(format!("{path}?{query}")),
            None => {
                let form = format!("key={}&{query}", encode_query(self.key.name()));
                Call::read_form(format!("{}/members", Scope::of(&self.key).root()), form)
            }
        };
        let (ExpiringPage { page, fields_expire_at_ms, .. }, is_degraded) =
            self.client.read_json(&call).await.map_err(|error| {
                if error.is_problem("not-found") { ClientError::NotFound { key: self.key.to_string() } } else { error }
            })?;
        self.degraded |= is_degraded;
        self.deadlines = fields_expire_at_ms;
        self.ended = page.cursor.is_none();
        self.cursor.clone_from(&page.cursor);
        Ok(Some(page))
    }
}
