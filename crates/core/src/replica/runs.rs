//! Runs at a primary: what their drafts read, and how a finished draft becomes effects.
//!
//! ```text
//! tail: … │ Run(2, replies) │ Put a │ Delete b │ …
//!           └────────── sent in one Prepare ───┘
//! ```
//!
//! As with an atomic batch, every copy has all effects of a run or none. A draft reads the last ordered effect on each
//! key, committed or not, so no run waits for the run before it. Its replies wait until all effects that it has read
//! are committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use jumpgate_collections::Rows;
use jumpgate_commands::edit::{self, Ttl};
use jumpgate_commands::run::Outcome;
use jumpgate_commands::source::{Found, Query, ValueSize, value_size};
use jumpgate_types::api::cause::Cause;
use jumpgate_types::api::{CollectionId, Database, Error, Idempotency, Key, KeySpace, Response};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Instant, RequestId, Version, limits};
use jumpgate_types::redis::{Attempt, Run, RunReplies, Step};

use super::collections::plan_rows;
use super::ordered::{Current, Decided, RunClock};
use super::packed_runs::plan_pieces;
use super::pending::newest_rows;
use super::primary::Answer;
use super::surviving_keys::SurvivingKeys;
use super::tail::Entry;
use super::{NotServing, Output, Replica};
use crate::store::{Effect, Recalled, Record, Stored, StoredRun};

/// A partition with this many bytes of stored replies executes no further run. That happens only if gateways hang, and
/// don't report which replies they have.
const REPLY_BYTES_MAX: usize = 128 << 20;
/// If a run meets more expired keys than this, its draft is dropped. The primary only deletes those keys, and the
/// gateway sends the run again.
const EXPIRED_MAX: usize = 2048;
/// Without a quorum, a collection with more uncommitted rows can't be read.
const DEGRADED_ROWS_MAX: usize = 8192;
/// A page of keys ends after this many bytes.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Which data a draft sees. Only a draft with the view `Ordered` may change anything, or go on after the shard's lock
/// was released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadView {
    /// The last ordered effect on each key, committed or not.
    Ordered,
    /// The primary's table.
    Committed,
    /// What any in-sync copy has, as for [`Replica::read_degraded`].
    Degraded,
}

/// What a draft has read.
#[derive(Debug)]
pub struct Reads {
    /// The draft's time.
    pub clock: RunClock,
    view: ReadView,
    /// Whether the draft has read an uncommitted effect.
    is_pending: bool,
    /// Whether a record that the draft has looked up may be a head, so that replacing it may drop rows.
    may_have_met_head: bool,
    /// Whether the draft has listed or counted keys.
    pub has_seen_all: bool,
    /// The keys that the draft has found, up to a limit.
    pub keys: Vec<Key>,
    notes_keys: bool,
    /// The expired keys that the draft has met. Their deletes must be committed before the client gets its replies.
    expired: Vec<Key>,
    /// The cost of all these reads, in units of one search for a key.
    pub work: usize,
}

impl Reads {
    /// For a draft that begins.
    #[must_use]
    pub const fn new(clock: RunClock, view: ReadView) -> Self {
        Self {
            clock,
            view,
            is_pending: false,
            may_have_met_head: false,
            has_seen_all: false,
            keys: Vec::new(),
            notes_keys: true,
            expired: Vec::new(),
            work: 0,
        }
    }

    /// Whether [`Self::keys`] is filled. Only a node that evicts needs them.
    pub(crate) const fn noting_keys(mut self, notes_keys: bool) -> Self {
        self.notes_keys = notes_keys;
        self
    }

    /// Whether the draft reads without a quorum.
    #[must_use]
    pub const fn is_degraded(&self) -> bool {
        matches!(self.view, ReadView::Degraded)
    }

    /// Whether the draft's replies rest only on committed data, so that they may be sent at once.
    #[must_use]
    pub const fn is_settled(&self) -> bool {
        !self.is_pending && self.expired.is_empty()
    }
}

// ---- reading --------------------------------------------------------------------------------------------------------

impl Replica {
    /// Answers a draft's query. The shard itself answers queries about cursors and subscribers.
    ///
    /// # Errors
    /// If the record is damaged.
    pub fn query(&mut self, query: &Query, reads: &mut Reads) -> Result<Found, NotServing> {
        let now = reads.clock.now;
        Ok(match query {
            Query::Read(key) => Found::Record(self.record_for_draft(key, reads)?),
            Query::RandomStart { database, bits } => {
                Found::Cursor(self.table.random_gap(KeySpace::Database(*database), *bits).after)
            }
            _ if reads.view == ReadView::Degraded => self.query_degraded(query, reads)?,
            Query::Rows(id) => Found::Rows(self.rows_for_draft(*id, false, reads)?),
            Query::Size(key) => Found::Size(self.size_for_draft(key, reads)?),
            Query::IdleMicros(key) => {
                // Asking how long a key was idle must not count as a use of the key.
                reads.keys.retain(|used| used != key);
                let stored = self.table.read(key).filter(|_| self.ordered().last_on(key).is_none());
                let now = reads.clock.unix_micros;
                Found::Number(stored.map_or(0, |stored| now.saturating_sub(stored.used().unix_micros_near(now))))
            }
            Query::Version(key) => Found::Number(self.look_up(key, reads).map_or(0, |found| found.version.0)),
            Query::Watch(key) => {
                self.look_up(key, reads);
                Found::Seen(self.watch(now, key))
            }
            Query::IsUnchanged(watch) => {
                self.look_up(&watch.key, reads);
                Found::Unchanged(self.is_unchanged(now, watch))
            }
            Query::Keys { prefix, after, count } => self.list(prefix, after.as_ref(), *count as usize, reads),
            Query::Count(database) => Found::Number(self.count(*database, reads)),
            Query::Committed => Found::Number(self.committed().seq.0),
            Query::OpenCursor { .. } | Query::FindCursor(_) | Query::Receivers { .. } | Query::Topics { .. } => {
                Found::Cursor(None)
            }
        })
    }

    /// Answers [`Query::Read`].
    #[inline]
    pub(crate) fn record_for_draft(
        &mut self,
        key: &Key,
        reads: &mut Reads,
    ) -> Result<Option<edit::Record>, NotServing> {
        if reads.is_degraded() {
            reads.work += self.uncommitted() / 16;
            return Ok(self.read_degraded(reads.clock.now, key)?.map(edit::Record::from));
        }
        let Some(Current { bytes, content_type, expires_at, .. }) = self.look_up(key, reads) else { return Ok(None) };
        let is_stored = || reads.view != ReadView::Ordered || self.ordered().last_on(key).is_none();
        if self.verifying.is_rotten(&self.table, key) && is_stored() {
            return Err(NotServing);
        }
        let ttl = expires_at.map(|at| Ttl::Read(at.ttl_ms(reads.clock.base())));
        Ok(Some(edit::Record { value: bytes, content_type, ttl }))
    }

    /// Answers [`Query::Rows`] with a quorum. A draft that `borrows` the rows may get the only clone of the pending
    /// ones.
    pub(crate) fn rows_for_draft(
        &mut self,
        id: CollectionId,
        borrows: bool,
        reads: &Reads,
    ) -> Result<Option<Rows>, NotServing> {
        if reads.is_degraded() || self.verifying.has_rotten_rows(&self.table, id) {
            return Err(NotServing);
        }
        // No need to set `is_pending`: the head changes with the rows, and the draft has read the head.
        let primary = self.primary.as_mut().filter(|_| reads.view == ReadView::Ordered);
        let pending = primary.and_then(|primary| primary.pending.rows_for_draft(id, borrows, &self.table, &self.log));
        Ok(pending.or_else(|| self.table.rows(id).cloned()))
    }

    /// Answers [`Query::Size`], which only writes ask.
    #[inline]
    pub(crate) fn size_for_draft(&mut self, key: &Key, reads: &mut Reads) -> Result<Option<ValueSize>, NotServing> {
        let of_record = |record: Record| value_size(key.space(), &record.value, record.content_type.as_ref());
        let of_stored = |stored: &Stored| match stored.has_content_type() {
            true => value_size(key.space(), stored.value(), stored.content_type().as_ref()),
            false => (stored.value().len(), None),
        };
        if reads.is_degraded() { Err(NotServing) } else { Ok(self.look_up_with(key, reads, of_record, of_stored)) }
    }

    /// Answers a query without a quorum, from all effects that this copy has, committed or not.
    fn query_degraded(&self, query: &Query, reads: &mut Reads) -> Result<Found, NotServing> {
        reads.work += self.uncommitted() / 16;
        match query {
            Query::Version(key) => {
                Ok(Found::Number(self.read_degraded(reads.clock.now, key)?.map_or(0, |value| value.version.0)))
            }
            Query::Rows(id) if !self.verifying.has_rotten_rows(&self.table, *id) => {
                // Each read applies the uncommitted rows anew, so their number is limited.
                match self.log.uncommitted_rows(*id).iter().map(|changes| changes.count()).sum::<usize>() {
                    count if count <= DEGRADED_ROWS_MAX => {
                        Ok(Found::Rows(Some(newest_rows(&self.table, &self.log, *id))))
                    }
                    _ => Err(NotServing),
                }
            }
            Query::Keys { prefix, after, count } => {
                let keys = self.surviving_keys(prefix.space().database().ok_or(NotServing)?, reads)?;
                let (found, work) = keys.page(prefix, after.as_ref(), *count as usize, PAGE_BYTES_MAX);
                reads.work += work;
                Ok(found)
            }
            Query::Count(database) => Ok(Found::Number(self.surviving_keys(*database, reads)?.count())),
            _ => Err(NotServing),
        }
    }

    fn surviving_keys(&self, database: Database, reads: &Reads) -> Result<SurvivingKeys<'_>, NotServing> {
        if !self.holds_all() {
            return Err(NotServing);
        }
        let now = reads.clock.now;
        let changes = self.uncommitted_records(now).into_iter().map(|(key, record)| (key, record.is_some()));
        Ok(SurvivingKeys::new(&self.table, database, changes.collect(), now))
    }

    /// The value of `key`, unless it has expired.
    fn look_up(&mut self, key: &Key, reads: &mut Reads) -> Option<Current> {
        self.look_up_with(key, reads, Current::of_record, Current::of_stored)
    }

    /// Takes what a query needs of the uncommitted or the stored record of `key`, unless that has expired.
    #[inline]
    fn look_up_with<T>(
        &mut self,
        key: &Key,
        reads: &mut Reads,
        of_record: impl FnOnce(Record) -> T,
        of_stored: impl FnOnce(&Stored) -> T,
    ) -> Option<T> {
        let ordered = if reads.view == ReadView::Ordered { self.ordered().last_on(key) } else { None };
        reads.is_pending |= ordered.is_some();
        let (expires_at, has_type, found) = match ordered {
            Some(entry) => {
                let record = Record::of(entry.received, &entry.effect)?;
                (record.expires_at, record.content_type.is_some(), of_record(record))
            }
            None => self.table.read(key).map(|it| (it.expires_at(), it.has_content_type(), of_stored(it)))?,
        };
        reads.may_have_met_head |= has_type;
        if expires_at.is_some_and(|at| at <= reads.clock.now) && !self.table.is_followed(key.space()) {
            self.note_expired(key, reads);
            return None;
        }
        if reads.notes_keys && reads.keys.len() <= limits::RUN_KEYS_MAX {
            reads.keys.push(key.clone());
        }
        self.pin_for_turn(Some(key), reads);
        Some(found)
    }

    fn note_expired(&self, key: &Key, reads: &mut Reads) {
        let tells = if reads.view != ReadView::Ordered { self.tells_of(key) } else { self.tells_by_clock() };
        if !tells && reads.expired.len() <= EXPIRED_MAX && !self.table.is_followed(key.space()) {
            reads.expired.push(key.clone());
        }
    }

    fn pin_for_turn(&mut self, key: Option<&Key>, reads: &Reads) {
        if let Some(primary) =
            self.primary.as_mut().filter(|primary| primary.pins.is_turn() && reads.view == ReadView::Ordered)
        {
            primary.pins.add(key);
        }
    }

    /// The keys of `database` that have uncommitted effects, and whether one of these empties it.
    fn pending_in(&self, database: Database, reads: &mut Reads) -> (Vec<&Key>, bool) {
        let Some(primary) = self.primary.as_ref().filter(|_| reads.view == ReadView::Ordered) else {
            return (Vec::new(), false);
        };
        let prefix = database.prefix();
        let keys: Vec<&Key> = primary.pending.keys().filter(|key| key.as_bytes().starts_with(&prefix)).collect();
        let is_flushed = primary.pending.has_flush(database);
        reads.is_pending |= is_flushed || !keys.is_empty();
        reads.work += primary.pending.keys().len() / 16;
        (keys, is_flushed)
    }

    /// The number of keys in `database`. As in Redis, an expired one counts until it is deleted.
    fn count(&mut self, database: Database, reads: &mut Reads) -> u64 {
        reads.has_seen_all = true;
        self.pin_for_turn(None, reads);
        let (pending, is_flushed) = self.pending_in(database, reads);
        reads.work += pending.len();
        let ordered = pending.iter().filter(|key| self.ordered().held_version(key).is_some()).count() as u64;
        if is_flushed {
            return ordered;
        }
        let replaced = pending.iter().filter(|key| self.table.read(key).is_some()).count() as u64;
        self.table.census(KeySpace::Database(database)).keys + ordered - replaced
    }

    /// One page of the keys after `after` that begin with `prefix`. It covers the next `count` committed records, and
    /// the uncommitted keys in the same range.
    fn list(&mut self, prefix: &Key, after: Option<&Key>, count: usize, reads: &mut Reads) -> Found {
        reads.has_seen_all = true;
        self.pin_for_turn(None, reads);
        let Some(database) = prefix.space().database() else { return Found::Keys(Vec::new(), None) };
        let (now, (pending, is_flushed)) = (reads.clock.now, self.pending_in(database, reads));
        let mut records = self.table.scan(prefix.as_bytes(), after).take_while(|_| !is_flushed).peekable();
        let (mut keys, mut reached, mut bytes, mut visited) = (Vec::new(), None, 0, 0);
        while let Some(stored) = records.next_if(|_| visited < count.max(1) && bytes < PAGE_BYTES_MAX) {
            let key = reached.insert(stored.key());
            (visited, bytes) = (visited + 1, bytes + key.as_bytes().len());
            match pending.is_empty() || self.ordered().last_on(key).is_none() {
                true if stored.is_expired(now) => self.note_expired(key, reads),
                true => keys.push(key.clone()),
                false => {}
            }
        }
        // With too many expired keys the draft will be dropped, so end the listing here.
        let reached = reached.filter(|_| records.peek().is_some() && reads.expired.len() <= EXPIRED_MAX);
        let is_covered = |key: &&Key| {
            let is_between = Some(*key) > after && reached.as_ref().is_none_or(|last| *key <= last);
            is_between && key.as_bytes().starts_with(prefix.as_bytes())
        };
        for key in pending.into_iter().filter(is_covered) {
            let found = self.ordered().find(now, key);
            keys.extend(found.version.map(|_| key.clone()));
            if found.has_run_out {
                self.note_expired(key, reads);
            }
        }
        // The order of the map of pending keys must not show.
        keys.sort_unstable();
        reads.expired.sort_unstable();
        reads.work += visited / 4 + keys.len() / 4 + bytes / 1024;
        Found::Keys(keys, reached)
    }
}

// ---- turns ----------------------------------------------------------------------------------------------------------

impl Replica {
    /// Begins a turn: from now on, the keys that a draft reads neither expire nor are evicted. The shard lets no other
    /// write in meanwhile.
    pub fn begin_turn(&mut self) {
        self.primary.iter_mut().for_each(|primary| primary.pins.begin_turn());
    }

    /// Keeps the keys that a finished draft has read from expiring and from being evicted. If the draft has listed or
    /// counted keys, all keys are pinned, but only if its changes fit into memory without an eviction (`fits`).
    pub fn pin(&mut self, reads: &Reads, fits: bool) {
        let Some(primary) = &mut self.primary else { return };
        if reads.has_seen_all && fits || reads.keys.len() > limits::RUN_KEYS_MAX {
            return primary.pins.add(None);
        }
        reads.keys.iter().for_each(|key| primary.pins.add(Some(key)));
    }

    /// Ends [`Self::begin_turn`] and [`Self::pin`].
    pub fn unpin(&mut self) {
        if self.primary.as_mut().is_some_and(|primary| primary.pins.release()) {
            self.table.rearm_expiry();
        }
    }
}

// ---- writing --------------------------------------------------------------------------------------------------------

impl Replica {
    /// Whether a run that may write can be executed without [`Self::answer_repeat`]. This is the usual case.
    #[must_use]
    pub fn is_ready_for(&self, idempotency: &Idempotency) -> bool {
        let is_pending = self.ordered().with_idempotency_key(&idempotency.key).is_some();
        let is_new = !is_pending && self.in_doubt.is_empty() && self.table.recall(idempotency).is_none();
        is_new && self.table.reply_bytes() < REPLY_BYTES_MAX && self.check_writable().is_ok()
    }

    /// Whether a run was executed, so that [`Self::answer_repeat`] has its replies.
    #[must_use]
    pub fn has_replies_for(&self, idempotency: &Idempotency) -> bool {
        self.ordered().with_idempotency_key(&idempotency.key).is_some()
            || matches!(self.table.recall(idempotency), Some(Recalled::Replies(_)))
    }

    /// Answers a run that was executed before with its stored replies, or refuses a run that can't be executed now.
    /// Returns false if it has done neither, and the run is to be executed.
    pub fn answer_repeat(
        &mut self,
        now: Instant,
        request: RequestId,
        idempotency: &Idempotency,
        run: &Run,
        out: &mut Vec<Output>,
    ) -> bool {
        let pending = self.ordered().with_idempotency_key(&idempotency.key);
        if let Some(Effect::Run { run, .. }) = pending.map(|entry| &*entry.effect) {
            let replies = RunReplies { replies: Arc::clone(&run.replies), ..RunReplies::default() };
            self.answer_once_committed(self.log.last().seq, request, Answer::Run(replies));
            return true;
        }
        let result = match self.table.recall(idempotency) {
            Some(Recalled::Replies(replies)) => Ok(Response::Run(RunReplies {
                replies,
                copies: self.record.in_sync.len() as u8,
                ..RunReplies::default()
            })),
            Some(Recalled::Settled) if is_enforced(Rule::SettledRunsAreRefused) => {
                Err(Error::OutcomeUnknown("its gateway doesn't wait for this attempt any more".to_owned()))
            }
            _ if self.in_doubt.maybe_answer(request, idempotency, out) => return true,
            _ => match self.check_writable().and_then(|()| self.check_reply_bytes(now, idempotency, run)) {
                Ok(()) => return false,
                Err(error) => Err(error),
            },
        };
        out.push(Output::Reply { request, result });
        true
    }

    fn check_reply_bytes(&mut self, now: Instant, idempotency: &Idempotency, run: &Run) -> Result<(), Error> {
        if let Some((gateway, _)) =
            idempotency.gateway_and_number().filter(|_| self.table.reply_bytes() >= REPLY_BYTES_MAX)
        {
            self.table.settle(now, gateway, run.settled);
        }
        let is_full = self.table.reply_bytes() >= REPLY_BYTES_MAX;
        if is_full { Err(Error::Busy(format!("{} holds too many replies", self.partition))) } else { Ok(()) }
    }

    /// Orders the changes of a finished draft, and answers once these changes, and all effects that the draft has read,
    /// are committed. Nothing but expiry and eviction of other keys may have been ordered since the draft began.
    pub fn finish_run(&mut self, now: Instant, unix_micros: u64, mut finished: FinishedRun<'_>, out: &mut Vec<Output>) {
        let FinishedRun { request, attempt, once, run, ref mut reads, ref mut outcome } = finished;
        self.order_run(now, unix_micros, DraftedRun { request, attempt, once, run, reads, outcome }, out);
    }

    /// [`Self::finish_run`] for a draft whose result stays in its place, and is emptied.
    pub(crate) fn order_run(&mut self, now: Instant, unix_micros: u64, drafted: DraftedRun<'_>, out: &mut Vec<Output>) {
        let DraftedRun { request, attempt, once: idempotency, run, reads, outcome } = drafted;
        if !reads.expired.is_empty() && !self.order_expiries(now, unix_micros, reads) {
            // The deletes are ordered, so the next attempt meets fewer expired keys.
            let error = Cause::kept_busy(&format!("{} busy: many keys have expired", self.partition));
            out.push(Output::Reply { request, result: Err(error) });
            return self.stream_soon(now, out);
        }
        let replies = Arc::new(std::mem::take(&mut outcome.replies));
        let replies = RunReplies { replies, copies: 0, hits: outcome.hits, misses: outcome.misses, degraded: false };
        // A repeat stores its replies even if it changes nothing. Otherwise an earlier attempt that is still on its way
        // could be executed after it, and make changes that the client was never told of.
        let is_repeat = forbids(Rule::RepeatsAreRemembered, matches!(attempt, Attempt::Repeat | Attempt::LookUp));
        let is_packed = !outcome.pieces.is_empty();
        // A flush removes the rows of its database by itself, and a packed run already contains its drops.
        let finds_drops = !outcome.is_flushed && !is_packed;
        let effects = self.plan_run(now, reads.clock, run, outcome);
        let stored = idempotency.filter(|_| is_repeat || !effects.is_empty() || !outcome.published.is_empty());
        let stored_run = |once: Idempotency| match attempt {
            // A read that has removed expired fields. Nobody repeats it, because the primary has made up its key.
            Attempt::Read => StoredRun::new(once, once.gateway_and_number()?.1, Arc::default()),
            _ => StoredRun::new(once, run.settled, Arc::clone(&replies.replies)),
        };
        match stored.and_then(stored_run) {
            Some(run) => {
                let mut version = self.next_version(unix_micros);
                let bytes_before = self.log.tail().bytes();
                let find_drops = || self.ordered().dropped_by(effects.iter().map(|entry| &*entry.effect));
                debug_assert!(!finds_drops || reads.may_have_met_head || find_drops().is_empty(), "a head was missed");
                let dropped = (finds_drops && reads.may_have_met_head).then(find_drops);
                let first_rows = effects.iter().position(|entry| entry.effect.row_count() > 0);
                let before_rows = first_rows.map(|nth| Version(version.0 + nth as u64));
                let published = std::mem::take(&mut outcome.published);
                self.append_alone(now, Effect::Run { version, count: effects.len() as u16, run, published });
                for mut entry in effects {
                    version = Arc::get_mut(&mut entry.effect).expect("a new effect isn't shared").number_after(version);
                    self.append_entry(entry);
                }
                if let Some(dropped) = dropped.filter(|dropped| !dropped.is_empty()) {
                    self.append_drops(now, dropped);
                }
                if let Some(primary) = &mut self.primary {
                    if let Some(version) = before_rows {
                        let (rows, step) = (std::mem::take(&mut outcome.rows), self.options.step_records);
                        primary.pending.keep_rows(version, rows, &self.log, &mut self.table, &self.verifying, step);
                    }
                    if is_packed {
                        primary.note_packed_run(self.log.last().seq, self.version_max);
                    }
                    primary.note_run_size(self.log.last().seq, self.log.tail().bytes() - bytes_before);
                }
                self.answer_once_committed(self.log.last().seq, request, Answer::Run(replies));
            }
            None => {
                let is_pending = forbids(Rule::RepliesAwaitWhatTheySaw, reads.is_pending && self.uncommitted() > 0);
                self.refuse(request, Ok(Response::Run(replies)), is_pending, out);
            }
        }
        self.stream_soon(now, out);
    }

    /// Orders the deletes of the expired keys that a draft has met. Returns false if they were too many for the draft to count.
    #[cold]
    fn order_expiries(&mut self, now: Instant, unix_micros: u64, reads: &mut Reads) -> bool {
        let are_few = reads.expired.len() <= EXPIRED_MAX;
        for key in std::mem::take(&mut reads.expired) {
            if self.ordered().find(now, &key).has_run_out && (are_few || self.check_writable().is_ok()) {
                self.order_expiry(now, key, unix_micros);
            }
        }
        reads.is_pending = true;
        are_few
    }

    /// Turns the changes of a draft into effects, still without their versions.
    fn plan_run(&mut self, now: Instant, clock: RunClock, run: &Run, outcome: &mut Outcome) -> Vec<Entry> {
        let (epoch, version) = (self.epoch, self.version_max);
        let entry_of = |Decided { effect, since }| Entry::new(epoch, since, Arc::new(effect));
        let delete =
            |key| Entry::new(epoch, now, Arc::new(Effect::Delete { key, version, expired: false, marked: None }));
        let changes = std::mem::take(&mut outcome.changes);
        let mut effects = Vec::with_capacity(changes.len() + outcome.rows.len());
        let flushed = outcome.is_flushed.then(|| run.key.space().database()).flatten();
        if let Some(database) = flushed {
            effects.push(delete(Key::all_of(database)));
            effects.extend(self.ordered().holds_of(database).into_iter().map(delete));
        }
        plan_rows(now, &outcome.rows).for_each(|rows| effects.push(entry_of(rows)));
        // Whether each key exists after the changes so far. Only deletes depend on it.
        let may_repeat_keys = run.steps.len() > 1 && run.steps.iter().any(|step| matches!(step, Step::Exec { .. }));
        let mut planned =
            (may_repeat_keys && changes.iter().any(|(_, state)| state.record.is_none())).then(BTreeMap::new);
        for (key, state) in changes {
            let exists = planned.as_mut().and_then(|planned| planned.insert(key.clone(), state.record.is_some()));
            let is_held = || flushed.is_none() && self.ordered().held_version(&key).is_some();
            match state.record {
                Some(edit::Record { value, content_type, ttl }) => {
                    let expires_at = ttl.map(|ttl| clock.base().expiry_after(ttl.ms()));
                    effects.push(entry_of(
                        Current { bytes: value, content_type, expires_at, version }.into_effect(now, key, None),
                    ));
                }
                None if exists.unwrap_or_else(is_held) => effects.push(delete(key)),
                None => self.note_passing(&key),
            }
        }
        if !outcome.pieces.is_empty() {
            effects.extend(plan_pieces(clock, std::mem::take(&mut outcome.pieces)).map(entry_of));
        }
        effects
    }
}

/// A run whose draft is finished.
#[derive(Debug)]
pub struct FinishedRun<'a> {
    /// The request that gets the answer.
    pub request: RequestId,
    /// Whether this is the run's first attempt, a repeat, or a read.
    pub attempt: Attempt,
    /// The run's idempotency key. A run that only reads has none, or a key that the primary has made up.
    pub once: Option<Idempotency>,
    /// The run.
    pub run: &'a Run,
    /// What the draft has read.
    pub reads: Reads,
    /// The draft's replies and changes.
    pub outcome: Outcome,
}

/// A [`FinishedRun`] that borrows its large parts.
pub(crate) struct DraftedRun<'a> {
    pub(crate) request: RequestId,
    pub(crate) attempt: Attempt,
    pub(crate) once: Option<Idempotency>,
    pub(crate) run: &'a Run,
    pub(crate) reads: &'a mut Reads,
    pub(crate) outcome: &'a mut Outcome,
}
