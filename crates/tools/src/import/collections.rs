//! Stores collections, each whole or not at all.
//!
//! A large collection has several consecutive lines, and each line says how many members came before it. The lines are
//! sent in order, and the collection appears under its key with the last line. If a line is missing or fails, the other
//! lines are discarded. A merge has the same parts, and the cluster decides which members are added.

use jumpgate_client::client::{Client, ClientError, ListEnd};
use jumpgate_types::api::json::to_base64;
use jumpgate_types::api::members::{ExpiringPart, Member, PAGE_BYTES_MAX, Part, PartResult, take_page};
use jumpgate_types::api::{CollectionKind, Key, PutMode, Scope};

use super::dry_run::memory_of;
use super::outcome::{Cause, NotStored, Stored, of_part};
use super::record::Record;
use super::summary::{Summary, Taken};
use super::{Destination, Importer, in_two_groups};
use crate::Failure;
use crate::clock::unix_ms;
use crate::members::PAGE_MEMBERS;
use crate::memory_estimate::of_record;
use crate::values::milliseconds;

const LEVEL_TOO_LOW: &str = "urn:jumpgate:problem:level-too-low";

/// The members in one line.
#[derive(Clone, Debug)]
pub(super) struct Chunk {
    pub(super) kind: CollectionKind,
    /// The number of members in earlier lines.
    pub(super) offset: u64,
    /// Whether another line follows.
    pub(super) more: bool,
    pub(super) members: Vec<Member>,
    /// When each member expires; empty if none does.
    pub(super) deadlines: Vec<Option<u64>>,
    /// When those were read, if that is known.
    pub(super) read_at_ms: Option<u64>,
    /// Whether a merge notes its collection in the ledger.
    pub(super) is_remembered: bool,
}

impl Chunk {
    /// One whose members don't expire.
    pub(super) const fn new(kind: CollectionKind, offset: u64, more: bool, members: Vec<Member>) -> Self {
        Self { kind, offset, more, members, deadlines: Vec::new(), read_at_ms: None, is_remembered: true }
    }

    /// Gives its fields the time that they had left when they were read.
    pub(super) fn count_from(&mut self, now_ms: u64) {
        let later_ms = self.read_at_ms.map_or(0, |read_at_ms| now_ms.saturating_sub(read_at_ms));
        self.deadlines.iter_mut().flatten().for_each(|deadline| *deadline = deadline.saturating_add(later_ms));
    }
}

/// A collection whose last line hasn't come yet.
pub(super) struct Upload {
    key: Key,
    kind: CollectionKind,
    /// The number of its first line.
    line: u64,
    /// The members that were sent.
    offset: u64,
    /// The cluster's name for it, while that holds members.
    id: Option<String>,
    /// It has failed or isn't needed, so its other lines are skipped.
    is_skipped: bool,
    /// Its members so far, if the import compares.
    summary: Summary,
    /// Its result, if its key has a value that is compared with it after its last line.
    left_out: Option<Stored>,
}

/// Whether a record is a string, or a whole collection that is small enough for one part.
pub(super) fn is_whole(record: &Record) -> bool {
    record.chunk.as_ref().is_none_or(|chunk| {
        let is_small = (1..=PAGE_MEMBERS as usize).contains(&chunk.members.len());
        chunk.offset == 0 && !chunk.more && is_small && record.value_bytes() <= PAGE_BYTES_MAX
    })
}

/// Stores whole collections of different keys in one scope, and returns the result of each.
pub(super) async fn store(to: &Destination, records: Vec<Record>) -> Vec<Result<Stored, NotStored>> {
    let Some(scope) = records.first().map(|record| Scope::of(&record.key)) else { return Vec::new() };
    let is_remembered = |record: &Record| record.chunk.as_ref().is_some_and(|chunk| chunk.is_remembered);
    let store = async |records: Vec<Record>, remembers| {
        let whole = |mut record: Record| record.chunk.take().map(|chunk| part(&record, chunk, to.merge));
        let parts: Vec<ExpiringPart> = records.into_iter().filter_map(whole).collect();
        let kinds: Vec<CollectionKind> = parts.iter().map(|part| part.part.kind).collect();
        match send(to, scope, parts, remembers).await {
            Ok(results) => results.into_iter().zip(kinds).map(|(result, kind)| of_part(result, Some(kind))).collect(),
            Err(error) => kinds.iter().map(|_| Err(NotStored::of(&error))).collect(),
        }
    };
    in_two_groups(records, is_remembered, |records| store(records, true), |records| store(records, false)).await
}

async fn send(
    to: &Destination,
    scope: Scope,
    parts: Vec<ExpiringPart>,
    remembers: bool,
) -> Result<Vec<PartResult>, ClientError> {
    if parts.is_empty() {
        return Ok(Vec::new());
    }
    let bytes = |ExpiringPart { part, .. }: &ExpiringPart| {
        of_record(part.key_base64.len(), memory_of(part), part.ttl_ms.is_some())
    };
    let send = |parts: Vec<ExpiringPart>, overdraws| async move {
        to.client.import_collections(scope, &parts, to.merge, remembers, overdraws, to.has_lean_imports).await
    };
    to.send_overdrawing(parts, bytes, send).await
}

/// Refuses a cluster that can't merge, before any string is stored.
pub(super) async fn check_merges(client: &Client) -> Result<(), Failure> {
    match client.merge(Scope::Text, &[], ListEnd::default()).await {
        Ok(_) => Ok(()),
        Err(ClientError::Refused { problem, .. }) if problem.status == 404 || problem.kind == LEVEL_TOO_LOW => {
            Err(Failure::Failed(
                "--merge needs a cluster of level 4: upgrade all nodes to release 0.4.0 or later, then run `jumpgate upgrade \
                 --finish`. Nothing was stored. --create works at any level, and names the keys that it leaves out"
                    .to_owned(),
            ))
        }
        Err(error) => Err(error.into()),
    }
}

pub(super) fn part(record: &Record, chunk: Chunk, merge: Option<ListEnd>) -> ExpiringPart {
    let Chunk { kind, offset, more, members, deadlines, .. } = chunk;
    let ttl_ms = record.options.ttl.map(milliseconds);
    let create = record.options.mode == PutMode::Create && merge.is_none();
    let key_base64 = to_base64(record.key.name());
    ExpiringPart::new(Part { key_base64, kind, offset, members, more, upload: None, ttl_ms, create }, deadlines)
}

impl Importer {
    /// Takes a line of a collection that needs several parts, and waits until the cluster has them.
    pub(super) async fn take_chunk(&mut self, to: &Destination, line: u64, mut record: Record) {
        let Some(chunk) = record.chunk.take() else { return };
        let is_same = self.upload.as_ref().is_some_and(|it| it.key == record.key && it.kind == chunk.kind);
        if chunk.offset == 0 && chunk.members.is_empty() && !chunk.more {
            // The export has voided its earlier lines.
            if let Some(mut upload) = self.upload.take_if(|_| is_same) {
                self.discard(&mut upload).await;
            }
            return;
        }
        let mut upload = match self.upload.take_if(|_| is_same && chunk.offset > 0) {
            Some(upload) => upload,
            None => self.begin_upload(line, &record.key, chunk.kind).await,
        };
        let more = chunk.more;
        if self.compares {
            upload.summary.add_members(chunk.kind, &chunk.members, &chunk.deadlines);
        }
        if upload.is_skipped || self.stopped {
            self.discard(&mut upload).await;
        } else if chunk.offset != upload.offset {
            self.discard(&mut upload).await;
            let (key, missing) = (&record.key, upload.offset + 1);
            self.fail(line, &format!("{key} is not stored: this is not the line with its member {missing}"));
        } else if !more && !self.count_down(&mut record, unix_ms()) {
            self.discard(&mut upload).await;
            self.note_expired(upload.line, &record.key);
        } else {
            self.send_chunk(to, line, &mut upload, &record, chunk).await;
        }
        if more {
            self.upload = Some(upload);
        } else if let Some(stored) = upload.left_out {
            let Upload { key, summary, .. } = upload;
            let expires = record.options.ttl.is_some() || record.expires_at_ms.is_some();
            let taken = Taken { key, summary, expires, bytes: 0 };
            let stored = if taken.is_same(&self.client).await { stored.as_same() } else { stored };
            self.note_stored(upload.line, &taken.key, &stored);
        }
    }

    /// Discards a collection whose last line is missing.
    pub(super) async fn abandon_upload(&mut self) {
        let Some(mut upload) = self.upload.take() else { return };
        if let Some(stored) = &upload.left_out {
            self.note_stored(upload.line, &upload.key, stored);
        }
        if !upload.is_skipped && !self.stopped && self.report.ended_early().is_ok() {
            self.fail(upload.line, &format!("{} is not stored: its last line is missing", upload.key));
        }
        self.discard(&mut upload).await;
    }

    async fn begin_upload(&mut self, line: u64, key: &Key, kind: CollectionKind) -> Upload {
        self.abandon_upload().await;
        // Earlier lines are stored first, also if this one fails. Two with the same key are stored in their order.
        self.send_gathered().await;
        while self.keys_in_flight.contains(key) && self.wait_for_one().await {}
        Upload {
            key: key.clone(),
            kind,
            line,
            offset: 0,
            id: None,
            is_skipped: false,
            summary: Summary::default(),
            left_out: None,
        }
    }

    async fn send_chunk(&mut self, to: &Destination, line: u64, upload: &mut Upload, record: &Record, chunk: Chunk) {
        let (mut left, mut deadlines) = (chunk.members.into_iter().peekable(), chunk.deadlines.into_iter());
        loop {
            // The first part is empty, so the upload of an attempt whose answer was lost takes no memory.
            let opens = upload.id.is_none() && self.dry_run.is_none();
            let members = if opens { Vec::new() } else { take_page(&mut left, PAGE_MEMBERS as usize) };
            let (count, more) = (members.len() as u64, chunk.more || left.peek().is_some());
            let deadlines = deadlines.by_ref().take(members.len()).collect();
            let part =
                part(record, Chunk { deadlines, ..Chunk::new(chunk.kind, upload.offset, more, members) }, self.merge);
            match self.send_part(to, upload, part).await {
                Ok(Stored::Now) if more => upload.offset += count,
                Ok(stored) => {
                    (upload.id, upload.is_skipped) = (None, true);
                    if self.compares && stored.is_left_out() {
                        upload.left_out = Some(stored);
                    } else {
                        self.note_stored(upload.line, &upload.key, &stored);
                    }
                    return;
                }
                Err(mut error) => {
                    if error.cause == Cause::Full && self.merge.is_some() {
                        error.reason +=
                            "; the key is as it was. A merge needs memory for both of its versions: raise that limit";
                    }
                    self.note_failed(Some((line, upload.key.clone(), 0, error)));
                    return self.discard(upload).await;
                }
            }
            self.failing_since = None;
            self.report.bar.set_message(format!(
                "{} keys, and {} members of the next",
                self.keys_done(),
                upload.offset
            ));
            if left.peek().is_none() {
                return;
            }
        }
    }

    async fn send_part(
        &mut self,
        to: &Destination,
        upload: &mut Upload,
        mut part: ExpiringPart,
    ) -> Result<Stored, NotStored> {
        if let Some(dry_run) = &mut self.dry_run {
            return dry_run.take_part(&upload.key, &part.part, true).map(|()| Stored::Now);
        }
        part.part.upload.clone_from(&upload.id);
        let results = send(to, Scope::of(&upload.key), vec![part], true).await;
        let result = results.map_err(|error| NotStored::of(&error))?.swap_remove(0);
        upload.id = result.upload.clone().or(upload.id.take());
        of_part(result, Some(upload.kind))
    }

    /// Frees what the cluster holds of `upload`, and skips its other lines.
    async fn discard(&mut self, upload: &mut Upload) {
        if let Some(to) = self.destination.clone().filter(|_| upload.id.is_some()) {
            let (key_base64, kind, members) = (to_base64(upload.key.name()), upload.kind, Vec::new());
            let part =
                Part { key_base64, kind, offset: 0, members, more: false, upload: None, ttl_ms: None, create: false };
            // If this fails, the members expire.
            _ = self.send_part(&to, upload, part.into()).await;
        }
        (upload.id, upload.is_skipped) = (None, true);
    }
}
