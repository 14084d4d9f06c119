//! How a primary turns a write into an effect: conditions, atomic batches, idempotency keys, expiry and eviction.
//!
//! A condition or a change of a value depends on the last effect on the key, committed or not. The answer waits until that
//! effect is committed.

use std::time::Duration;

use jumpgate_types::api::members::STAGING;
use jumpgate_types::api::{
    BatchPart, Change, ContentType, Database, Decimal, Done, Error, Idempotency, IdempotencyKey, Key, Operation,
    PutMode, Response, Returns, Value, collection_length,
};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{Blob, EvictInDatabases, Instant, Level, RequestId, Version, limits};

use super::primary::Answer;
use super::runs::Pins;
use super::{Output, Replica};
use crate::store::{Effect, IdempotentWrite, LastUse, Record, Remembered, Stored};

/// The current value of a key, for a write.
#[derive(Clone)]
pub(super) struct Current {
    pub(super) bytes: Blob,
    pub(super) content_type: Option<ContentType>,
    pub(super) expires_at: Option<Instant>,
    pub(super) version: Version,
}

/// An effect that is ready for the tail.
pub(super) struct Decided {
    pub(super) effect: Effect,
    /// The moment from which its time to live counts.
    pub(super) since: Instant,
}

/// The current version and state of a key, without its value.
pub(super) struct Found {
    pub(super) version: Option<Version>,
    /// It comes from an uncommitted effect.
    pub(super) is_pending: bool,
    /// There is a value, but it has expired.
    pub(super) has_run_out: bool,
}

impl Current {
    pub(super) fn of_stored(stored: &Stored) -> Self {
        let (content_type, expires_at) = (stored.content_type(), stored.expires_at());
        Self { bytes: stored.to_blob(), content_type, expires_at, version: stored.version() }
    }

    pub(super) fn of_record(Record { value, content_type, version, expires_at }: Record) -> Self {
        Self { bytes: value, content_type, expires_at, version }
    }

    /// The whole milliseconds left, rounded up.
    fn ttl_ms(&self, now: Instant) -> Option<u64> {
        self.expires_at.map(|at| at.0.saturating_sub(now.0).div_ceil(1_000_000))
    }

    /// The effect that stores it. An effect has whole milliseconds, so they count from up to 1 ms before `now`. Then the
    /// value ends exactly when it should, however often it is changed.
    pub(super) fn to_effect(&self, now: Instant, key: Key, marked: Option<IdempotentWrite>) -> Decided {
        let (value, content_type, ttl_ms) = (self.bytes.clone(), self.content_type.clone(), self.ttl_ms(now));
        let since = self.expires_at.zip(ttl_ms).map_or(now, |(at, ttl_ms)| at - Duration::from_millis(ttl_ms));
        Decided { effect: Effect::Put { key, value, content_type, version: self.version, ttl_ms, marked }, since }
    }

    fn into_value(self, now: Instant) -> Value {
        let expires_in_ms = self.ttl_ms(now);
        let Self { bytes, content_type, version, .. } = self;
        Value { bytes, version, content_type, expires_in_ms, stale: false, degraded: false }
    }
}

impl Replica {
    /// See [`Replica::handle_write`].
    pub(super) fn on_write(
        &mut self,
        now: Instant,
        unix_micros: u64,
        request: RequestId,
        idempotency: Option<Idempotency>,
        operation: Operation,
        out: &mut Vec<Output>,
    ) {
        if idempotency.is_some_and(|idempotency| self.maybe_replay(request, &idempotency, out)) {
            return;
        }
        if let Err(error) = self.check_writable().and_then(|()| self.check_idempotency(idempotency)) {
            out.push(Output::Reply { request, result: Err(error) });
            return;
        }
        let Some(key) = operation.key().filter(|_| operation.is_write() && !matches!(operation, Operation::Run(..)))
        else {
            let error = Error::BadRequest("a read or a run was handed to the writer".to_owned());
            out.push(Output::Reply { request, result: Err(error) });
            return;
        };
        let found = self.find(now, key);
        if let Some(refusal) = refusal(&operation, found.version) {
            // Like a read, a refusal shows the key's state. So an expiry has to be committed before the answer.
            let is_undecided = found.has_run_out && !self.tells_by_clock();
            if is_undecided {
                self.order_expiry(now, key.clone(), unix_micros);
            }
            self.refuse(request, refusal, found.is_pending || is_undecided, out);
            if is_undecided {
                self.stream_and_commit(now, out);
            }
            return;
        }
        let version = self.next_version(unix_micros);
        let dedup_entry = |done| idempotency.map(|idempotency| IdempotentWrite { once: idempotency, done });
        let (Decided { effect, since }, answer) = match operation {
            Operation::Put { key, value, content_type, ttl_ms, .. } => {
                let created = found.version.is_none();
                let marked = dedup_entry(if created { Done::Created } else { Done::Replaced });
                let effect = Effect::Put { key, value, content_type, version, ttl_ms, marked };
                (Decided { effect, since: now }, Answer::Written { version, created })
            }
            Operation::Delete { key, .. } => {
                let marked = dedup_entry(Done::Deleted);
                let effect = Effect::Delete { key, version, expired: false, marked };
                (Decided { effect, since: now }, Answer::Deleted { version })
            }
            Operation::Change { key, change, returns, .. } => {
                match self.apply_change(now, key, change, version, returns, idempotency) {
                    Ok((decided, done, value)) => (decided, Answer::Changed { version, done, value }),
                    // The error shows the key's state, so that has to be committed first.
                    Err(error) => return self.refuse(request, Err(error), found.is_pending, out),
                }
            }
            Operation::Get { .. } | Operation::List { .. } | Operation::Batch(_) | Operation::Run(..) => {
                unreachable!("others take these")
            }
        };
        let seq = self.append(since, effect);
        self.answer_once_committed(seq, request, answer);
        self.stream_soon(now, out);
    }

    /// Applies `change` to the value of `key`. Returns the effect, what it has done, and the value for the answer. The
    /// caller has checked the preconditions.
    ///
    /// # Errors
    /// If a counter holds no number, a collection is taken for a string, or the result would be too large.
    fn apply_change(
        &self,
        now: Instant,
        key: Key,
        change: Change,
        version: Version,
        returns: Returns,
        idempotency: Option<Idempotency>,
    ) -> Result<(Decided, Done, Option<Value>), Error> {
        let before = self.current_for(now, &key, &change)?;
        let done = if before.is_some() { Done::Replaced } else { Done::Created };
        let (bytes, content_type, expires_at) = match &before {
            Some(before) => (before.bytes.clone(), before.content_type.clone(), before.expires_at),
            None => (Blob::default(), None, None),
        };
        check_type(&change, content_type.as_ref())?;
        let after_ms = |ttl_ms: Option<u64>| ttl_ms.map(|ttl_ms| now + Duration::from_millis(ttl_ms));
        let (after, done) = match change {
            Change::Ttl(ttl_ms) => (Some((bytes, content_type, after_ms(ttl_ms))), done),
            Change::Add(number) => {
                let known = if before.is_some() { Decimal::parse(&bytes) } else { Some(Decimal::default()) };
                let known = known.ok_or_else(|| Error::Conflict("the value is no number to add to".to_owned()))?;
                let sum = known.plus(number).ok_or_else(|| {
                    Error::Conflict(format!("the sum of {known} and {number} has more than 18 digits"))
                })?;
                (Some((Blob::from(sum.to_string().into_bytes()), content_type, expires_at)), Done::Added(sum))
            }
            Change::AddWhole(number) => {
                let known = if before.is_some() { Decimal::parse_whole(&bytes) } else { Some(0) };
                let sum = known.and_then(|known| known.checked_add(number)).ok_or_else(|| {
                    Error::Conflict("the value is no whole number, or the sum is out of range".to_owned())
                })?;
                (
                    Some((Blob::from(sum.to_string().into_bytes()), content_type, expires_at)),
                    Done::Added(Decimal::whole(sum)),
                )
            }
            Change::Append(more) => {
                let (length, bytes_max) = (bytes.len() + more.len(), self.options.value_bytes_max);
                if length > bytes_max {
                    return Err(Error::ValueTooLarge { bytes: length as u64, bytes_max: bytes_max as u64 });
                }
                (Some((Blob::from([&bytes[..], &more[..]].concat()), content_type, expires_at)), done)
            }
            Change::Put { value, content_type, ttl_ms, .. } => (Some((value, content_type, after_ms(ttl_ms))), done),
            Change::Rewrite { value, content_type, expiry_of } => {
                let expires_at = match expiry_of == key {
                    true => expires_at,
                    false => self.current(now, &expiry_of).and_then(|other| other.expires_at),
                };
                (Some((value, content_type, expires_at)), done)
            }
            Change::Delete => (None, Done::Deleted),
        };
        let marked = idempotency.map(|idempotency| IdempotentWrite { once: idempotency, done });
        let after = after.map(|(bytes, content_type, expires_at)| Current { bytes, content_type, expires_at, version });
        let told = match returns {
            Returns::Nothing => None,
            Returns::Before => before,
            Returns::After => after.clone(),
        };
        let told = told.and_then(|told| self.as_whole(&key, told));
        let decided = match &after {
            Some(after) => after.to_effect(now, key, marked),
            None => Decided { effect: Effect::Delete { key, version, expired: false, marked }, since: now },
        };
        Ok((decided, done, told.map(|told| told.into_value(now))))
    }

    /// The value to which `change` applies: with all bytes of a long string, if it needs them.
    fn current_for(&self, now: Instant, key: &Key, change: &Change) -> Result<Option<Current>, Error> {
        match (self.current(now, key), change) {
            (Some(head), Change::Add(_) | Change::AddWhole(_) | Change::Append(_)) => {
                let (bytes, bytes_max) = (collection_length(&head.bytes), self.options.value_bytes_max as u64);
                self.as_whole(key, head).map(Some).ok_or(Error::ValueTooLarge { bytes, bytes_max })
            }
            (current, _) => Ok(current),
        }
    }

    /// The current version of `key` for a write, by the last effect on it, committed or not.
    pub(super) fn find(&self, now: Instant, key: &Key) -> Found {
        let Some(entry) = self.last_ordered(key) else {
            let record = self.table.read(key);
            let has_run_out = record.is_some_and(|record| record.is_expired(now));
            let version = record.filter(|_| !has_run_out).map(Stored::version);
            return Found { version, is_pending: false, has_run_out };
        };
        let (version, has_run_out) = match &*entry.effect {
            Effect::Put { ttl_ms: Some(ttl_ms), .. } if now.since(entry.received) >= Duration::from_millis(*ttl_ms) => {
                (None, true)
            }
            Effect::Put { version, .. } => (Some(*version), false),
            Effect::Delete { .. }
            | Effect::Evict { .. }
            | Effect::EpochStart { .. }
            | Effect::BatchStart { .. }
            | Effect::Run { .. }
            | Effect::Rows { .. }
            | Effect::Packed { .. } => (None, false),
        };
        Found { version, is_pending: true, has_run_out }
    }

    pub(super) fn current(&self, now: Instant, key: &Key) -> Option<Current> {
        let current = match self.last_ordered(key) {
            Some(entry) => Record::of(entry.received, &entry.effect).map(Current::of_record),
            None => self.table.read(key).map(Current::of_stored),
        };
        current.filter(|current| current.expires_at.is_none_or(|at| at > now))
    }
}

/// Refuses a change that takes a collection for a string.
fn check_type(change: &Change, content_type: Option<&ContentType>) -> Result<(), Error> {
    match (change, content_type.and_then(ContentType::collection)) {
        (Change::Add(_) | Change::AddWhole(_) | Change::Append(_), Some(kind)) => {
            Err(Error::Conflict(format!("the key holds a {}, and no string", kind.name())))
        }
        _ => Ok(()),
    }
}

/// The refusal of `operation` for a key with this version; `None` if the operation is allowed.
pub(super) fn refusal(operation: &Operation, current: Option<Version>) -> Option<Result<Response, Error>> {
    let (precondition, mode) = match operation {
        Operation::Put { precondition, mode, .. } => (precondition, *mode),
        Operation::Change { precondition, change: Change::Put { mode, .. }, .. } => (precondition, *mode),
        Operation::Delete { precondition, .. } | Operation::Change { precondition, .. } => {
            (precondition, PutMode::Upsert)
        }
        Operation::Get { .. } | Operation::List { .. } | Operation::Batch(_) | Operation::Run(..) => return None,
    };
    let needs_value = matches!(
        operation,
        Operation::Delete { .. } | Operation::Change { change: Change::Ttl(_) | Change::Delete, .. }
    );
    match current {
        Some(current) if mode == PutMode::Create => Some(Err(Error::Exists { current })),
        _ if !precondition.holds(current) => Some(Err(Error::PreconditionFailed { current })),
        // A flush has no record.
        None if needs_value && operation.key().is_some_and(Key::is_storable) => Some(Ok(Response::NotFound)),
        _ => None,
    }
}

// ---- atomic batches -------------------------------------------------------------------------------------------------
// Several changes at once, all or none.
//
// ```text
// tail: … │ BatchStart(2) │ Put a │ Delete b │ …
//           └──────── sent in one Prepare ───┘
// ```
//
// The primary checks all conditions, and then orders the changes one behind the other, each as a put or delete of its
// own. A copy takes a Prepare as a whole, and acks only its end. So the commit point is never inside of a batch, and
// every later primary has all of it or nothing.
//
// An effect has the whole new value, also if the request only changes its expiry or appends a byte. So a small request
// can have effects that fit into no frame. It is refused, because no copy could ever ack them.

/// What a batch does: its effects, and for each part the version and what was done.
type BatchPlan = (Vec<Decided>, Vec<Option<(Version, Done)>>);

impl Replica {
    /// Does all changes, or none if a condition doesn't hold.
    pub(super) fn on_batch(
        &mut self,
        now: Instant,
        unix_micros: u64,
        request: RequestId,
        idempotency: Option<Idempotency>,
        parts: Vec<BatchPart>,
        out: &mut Vec<Output>,
    ) {
        if idempotency.is_some_and(|idempotency| self.maybe_replay(request, &idempotency, out)) {
            return;
        }
        if let Err(error) = self.check_writable() {
            out.push(Output::Reply { request, result: Err(error) });
            return;
        }
        // An answer may tell that a value has run out only once its delete is committed.
        for part in &parts {
            if self.find(now, &part.key).has_run_out && !self.tells_by_clock() {
                self.order_expiry(now, part.key.clone(), unix_micros);
            }
        }
        let is_pending = parts.iter().any(|part| self.find(now, &part.key).is_pending);
        match self.plan_batch(now, self.next_version(unix_micros), parts, idempotency) {
            Err(error) => self.refuse(request, Err(error), is_pending, out),
            Ok((effects, parts)) if effects.is_empty() => {
                let copies = self.record.in_sync.len() as u8;
                self.refuse(request, Ok(Response::Batch { parts, copies }), is_pending, out);
            }
            Ok((effects, parts)) => {
                effects.into_iter().for_each(|Decided { effect, since }| _ = self.append(since, effect));
                self.answer_once_committed(self.tail.last().seq, request, Answer::Batch(parts));
            }
        }
        self.stream_soon(now, out);
    }

    /// The effects and results of `parts`, or why none of them is done.
    fn plan_batch(
        &self,
        now: Instant,
        first: Version,
        parts: Vec<BatchPart>,
        idempotency: Option<Idempotency>,
    ) -> Result<BatchPlan, Error> {
        let (mut version, mut effects, mut told) = (first, Vec::with_capacity(parts.len() + 1), Vec::new());
        let start = |count| Effect::BatchStart { version: first, count };
        let mut bytes = start(0).bytes();
        effects.push(Decided { effect: start(0), since: now });
        for (index, BatchPart { key, change, precondition }) in parts.into_iter().enumerate() {
            let refused = |error: Error| match error {
                // Gateways take a refused batch for a lost race, and try again.
                Error::ValueTooLarge { .. } => error,
                _ => Error::BatchRefused { part: index as u16, detail: error.to_string() },
            };
            let current = self.find(now, &key).version;
            let Some(change) = change else {
                if !precondition.holds(current) {
                    return Err(refused(Error::PreconditionFailed { current }));
                }
                told.push(None);
                continue;
            };
            let operation = Operation::Change { key, change, precondition, returns: Returns::Nothing };
            match refusal(&operation, current) {
                Some(Err(error)) => return Err(refused(error)),
                // There is nothing to delete.
                Some(Ok(_)) => told.push(None),
                None => {
                    let Operation::Change { key, change, returns, .. } = operation else { continue };
                    version = version.next();
                    let applied = self.apply_change(now, key, change, version, returns, None);
                    let (decided, done, _) = applied.map_err(refused)?;
                    bytes += decided.effect.bytes();
                    if forbids(Rule::EffectsFitIntoFrames, bytes > limits::BATCH_EFFECTS_BYTES_MAX) {
                        let bytes_max = limits::BATCH_EFFECTS_BYTES_MAX as u64;
                        return Err(Error::ValueTooLarge { bytes: bytes as u64, bytes_max });
                    }
                    effects.push(decided);
                    told.push(Some((version, done)));
                }
            }
        }
        // A copy that has the last change has all of them, so the idempotency key goes with that.
        if let Some(Effect::Put { marked, .. } | Effect::Delete { marked, .. }) =
            effects.last_mut().map(|last| &mut last.effect)
            && let Some((_, done)) = told.iter().copied().flatten().last()
        {
            *marked = idempotency.map(|idempotency| IdempotentWrite { once: idempotency, done });
        }
        match effects.len() - 1 {
            0 => effects.clear(),
            count => effects[0].effect = start(count as u16),
        }
        Ok((effects, told))
    }
}

// ---- idempotency keys -----------------------------------------------------------------------------------------------
// Idempotency keys: a write that was done before isn't executed again.
//
// Each effect contains the idempotency key of its write and the answer. So every copy with the effect knows both. A
// primary serves only when its history has everything that earlier primaries may have committed. So a retry either
// finds the effect and gets the first answer, or it finds nothing and is executed.

/// How long a write with an unknown outcome is remembered. Clients don't retry by themselves for longer.
const UNSURE_FOR: Duration = Duration::from_secs(60);

/// Idempotency keys of writes whose outcome no copy knows, each with the time when it was noted.
#[derive(Clone, Debug, Default)]
pub(super) struct InDoubtWrites(pub(super) Vec<(Instant, IdempotencyKey)>);

impl Replica {
    /// Whether this write was ordered before and is remembered.
    #[must_use]
    pub fn remembers(&self, idempotency: &Idempotency) -> bool {
        self.find_done(idempotency).is_some()
    }

    /// Whether some remembered writes are too old.
    #[must_use]
    pub fn has_old_dedup_entries(&self, now: Instant) -> bool {
        let is_over = |(since, _): &(Instant, IdempotencyKey)| now.since(*since) >= UNSURE_FOR;
        self.table.has_old_dedup_entries(now) || self.unsure.iter().flat_map(|unsure| &unsure.0).any(is_over)
    }

    /// Forgets writes that are too old, by this replica's own clock.
    pub fn forget_old_dedup_entries(&mut self, now: Instant) {
        self.table.forget_old_dedup_entries(now);
        if let Some(unsure) = &mut self.unsure {
            unsure.0.retain(|(since, _)| now.since(*since) < UNSURE_FOR);
        }
        self.unsure.take_if(|unsure| unsure.0.is_empty());
    }

    /// Refuses a gateway's write if remembering it would push out another one too early. From level 3 on, the gateway can send
    /// a run instead.
    fn check_idempotency(&self, idempotency: Option<Idempotency>) -> Result<(), Error> {
        let is_of_gateway = || idempotency.is_some_and(|idempotency| idempotency.gateway_and_number().is_some());
        if self.table.is_short_of_dedup_entries() && self.level >= Level::THIRD && is_of_gateway() {
            return Err(Error::Busy(format!("{} remembers too many writes", self.partition)));
        }
        Ok(())
    }

    /// Answers a write that was ordered before with its first answer. Returns false if this one isn't known.
    fn maybe_replay(&mut self, request: RequestId, idempotency: &Idempotency, out: &mut Vec<Output>) -> bool {
        if !self.is_serving() {
            return false;
        }
        let Some((known, is_pending)) = self.find_done(idempotency) else {
            return self.maybe_admit_doubt(request, idempotency, out);
        };
        let copies = self.record.in_sync.len() as u8;
        let result = if known.marked.once.request == idempotency.request {
            Ok(Response::Replayed { version: known.version, done: known.marked.done, copies })
        } else {
            Err(Error::IdempotencyMismatch)
        };
        self.refuse(request, result, is_pending, out);
        true
    }

    /// Answers that the outcome is unknown, if the write may have happened before this copy became primary. Executing
    /// it could do it twice.
    pub(super) fn maybe_admit_doubt(
        &self,
        request: RequestId,
        idempotency: &Idempotency,
        out: &mut Vec<Output>,
    ) -> bool {
        let is_unsure = self.unsure.iter().flat_map(|unsure| &unsure.0).any(|(_, key)| *key == idempotency.key);
        if is_unsure {
            let detail = "the copies that knew whether an earlier attempt was done are gone".to_owned();
            out.push(Output::Reply { request, result: Err(Error::OutcomeUnknown(detail)) });
        }
        is_unsure
    }

    /// The write with this idempotency key, and whether it is still uncommitted.
    fn find_done(&self, idempotency: &Idempotency) -> Option<(Remembered, bool)> {
        if let Some(known) = self.table.recent().and_then(|recent| recent.find(idempotency)) {
            return Some((known, false));
        }
        let effect = &self.tail.entry(*self.primary.as_ref()?.pending_dedup.get(&idempotency.key)?)?.effect;
        effect.dedup_entry().map(|marked| (Remembered { marked, version: effect.version() }, true))
    }
}

// ---- expiry ---------------------------------------------------------------------------------------------------------
// Expired records. The primary orders their deletes, and clients are told only after the commit.

impl Replica {
    /// Whether the record of `key` has expired and its delete isn't committed yet.
    ///
    /// The next primary may have received the record later, or have a slower clock. A client that was told that the
    /// value has expired must not see it again there.
    #[must_use]
    pub fn has_run_out(&self, now: Instant, key: &Key) -> bool {
        self.table.read(key).is_some_and(|record| record.is_expired(now)) && !self.tells_of(key)
    }

    /// Whether this primary may report an expiry by its clock, before the delete is committed. It may if no other copy
    /// can become primary, or if too few copies are left to commit a delete, so that reads go on.
    pub(crate) fn tells_by_clock(&self) -> bool {
        if !is_enforced(Rule::ExpiryIsCommitted) {
            return !self.is_giving_back();
        }
        self.record.members().len() == 1 || self.record.copies() < usize::from(self.options.min_copies)
    }

    /// The same for a read of `key`. A script that has seen the key alive may still give it more time.
    pub(super) fn tells_of(&self, key: &Key) -> bool {
        self.tells_by_clock() && self.primary.as_ref().is_none_or(|primary| !primary.pins.has(key.as_bytes()))
    }

    /// Whether it accepts writes now.
    pub(crate) fn may_order(&self) -> bool {
        self.check_writable().is_ok()
    }

    /// Whether it can order the deletes of expired records now.
    pub(super) fn may_expire(&self) -> bool {
        // The time of a script stands still, also for the keys that it hasn't read yet.
        let waits = |pins: &Pins| pins.has_all() || forbids(Rule::TurnsPinTheirKeys, pins.is_turn);
        self.check_writable().is_ok() && self.primary.as_ref().is_some_and(|primary| !waits(&primary.pins))
    }

    /// Orders the deletes of expired records.
    pub(super) fn expire(&mut self, now: Instant, unix_micros: u64, out: &mut Vec<Output>) {
        if self.table.next_deadline() > now || !self.may_expire() {
            return;
        }
        let free = self.options.tail_effects_max.saturating_sub(self.uncommitted());
        for (key, _) in self.table.poll_expired(now, free.min(self.options.expire_max)) {
            // A pending effect replaces or deletes the record anyway.
            if self.last_ordered(&key).is_none() && self.primary.as_mut().is_some_and(|it| !it.pins.hold_back(&key)) {
                self.order_expiry(now, key, unix_micros);
            }
        }
        self.stream_and_commit(now, out);
    }

    /// A client asks for `key`, which has expired. Orders its delete now, unless another effect on the key is pending.
    pub fn delete_expired(&mut self, now: Instant, unix_micros: u64, key: &Key, out: &mut Vec<Output>) {
        let is_free =
            self.primary.as_ref().is_some_and(|it| !it.pins.has(key.as_bytes())) && self.last_ordered(key).is_none();
        if is_free && self.has_run_out(now, key) && self.check_writable().is_ok() {
            self.order_expiry(now, key.clone(), unix_micros);
            self.stream_and_commit(now, out);
        }
    }

    pub(super) fn order_expiry(&mut self, now: Instant, key: Key, unix_micros: u64) {
        let version = self.next_version(unix_micros);
        self.append(now, Effect::Delete { key, version, expired: true, marked: None });
    }
}

// ---- eviction -------------------------------------------------------------------------------------------------------
// Eviction: a primary removes values that were not used for long, to make room in memory.
//
// An eviction is an effect like a client's delete: it has a version, is replicated, and counts once it is committed. Until
// then clients can read the value. The shard decides when memory is needed, and how much.
//
// A value with an uncommitted write stays, because the eviction would remove the new value. Files stay, because their chunks
// and manifests need each other. In databases, keys without an expiry stay unless the setting says otherwise: they may be a
// queue, and the write that needs the memory may belong to a cache.

/// The leader answers reads from its own copy, without the primary. It passes one on if the value's last known use is older
/// than a quarter of the time after which unused values are evicted.
const REPORTS: u32 = 4;

impl Replica {
    /// Whether it can order evictions now.
    #[must_use]
    pub fn can_evict(&self) -> bool {
        self.check_writable().is_ok()
    }

    /// About `count` random records from all over each key space, without those that must stay.
    pub fn evictable(&self, random: u64, count: usize) -> impl Iterator<Item = &Stored> {
        let in_databases = self.table.databases().flat_map(move |it| self.table.sample_of(it, random, count));
        self.table.sample(random, count).chain(in_databases).filter(|stored| self.may_evict(stored))
    }

    /// The first record that may be evicted, for a table in which a sample finds none. Only uncommitted writes make the
    /// search longer.
    #[must_use]
    pub fn first_evictable(&self) -> Option<&Stored> {
        let databases = self.table.databases().filter(|database| !self.is_being_flushed(*database));
        let in_databases = databases.flat_map(|it| self.table.values_of(it, self.options.evict_in_databases));
        self.table.values().chain(in_databases).find(|stored| self.may_evict(stored))
    }

    /// The record of `key`, if it can be evicted now.
    #[must_use]
    pub fn read_evictable(&self, key: &Key) -> Option<&Stored> {
        self.table.read(key).filter(|stored| self.can_evict() && self.may_evict(stored))
    }

    /// The size of the committed value of `key`, which a write frees if it replaces the value.
    #[must_use]
    pub fn value_bytes(&self, key: &Key) -> usize {
        self.table.read(key).map_or(0, |stored| stored.value().len() + stored.row_bytes())
    }

    /// Whether a value of a kind that is evicted has an uncommitted effect. Its memory can be freed after the commit.
    #[must_use]
    pub fn has_pending_values(&self) -> bool {
        self.primary.as_ref().is_some_and(|primary| primary.pins.is_turn)
            || self.has_packed_run()
            || self.uncommitted_entries().any(|(_, entry)| match &*entry.effect {
                Effect::Put { key, ttl_ms, .. } => self.is_cached(key.as_bytes(), ttl_ms.is_some()),
                effect if effect.is_drop() => false,
                Effect::Delete { key, .. } => self.is_cached(key.as_bytes(), key.whole_database().is_some()),
                other => matches!(other, Effect::Evict { .. }),
            })
    }

    /// Whether values are evicted that have this key, with an expiry or without.
    fn is_cached(&self, key: &[u8], expires: bool) -> bool {
        match Database::of_stored(key) {
            None => !Key::is_of_file(key),
            Some(database) if database.is_hidden() => false,
            // The parts of a restore expire, but the queue that they become may not.
            Some(_) if matches!(key, [_, _, name @ ..] if name.starts_with(STAGING.as_bytes())) => false,
            Some(_) => expires || self.options.evict_in_databases == EvictInDatabases::All,
        }
    }

    fn is_being_flushed(&self, database: Database) -> bool {
        self.last_ordered(&Key::all_of(database)).is_some()
    }

    fn may_evict(&self, stored: &Stored) -> bool {
        let key = stored.key_bytes();
        let is_pending = self.primary.as_ref().is_some_and(|primary| primary.pending.contains_key(key))
            || Database::of_stored(key).is_some_and(|database| self.is_being_flushed(database));
        let is_pinned = self.primary.as_ref().is_some_and(|primary| primary.pins.has(key));
        !is_pinned
            && self.is_cached(key, stored.expires_at().is_some())
            && requires(Rule::PendingValuesStay, !is_pending)
    }

    /// Orders the eviction of `key`, if that is still possible. Returns the accounted size of its record and rows.
    pub fn evict(
        &mut self,
        now: Instant,
        unix_micros: u64,
        level: Level,
        key: Key,
        out: &mut Vec<Output>,
    ) -> Option<u64> {
        let bytes = self.read_evictable(&key).map(|stored| stored.bytes() + stored.row_bytes())? as u64;
        if level >= Level::SECOND {
            let version = self.next_version(unix_micros);
            self.append(now, Effect::Evict { key, version });
        } else {
            self.order_expiry(now, key, unix_micros);
        }
        self.stream_and_commit(now, out);
        Some(bytes)
    }

    /// Notes that a client read `key`.
    pub fn note_use(&mut self, key: &Key, now: LastUse) {
        self.table.note_use(key, now);
    }

    /// Whether the primary should hear of a read of `key` that this backup can answer. `idle` is how many steps evicted
    /// values had gone unused. The value's own age is used instead if it is less, or if nothing was evicted yet.
    ///
    /// The partition's last version serves as the time, because the clocks of two nodes may differ.
    pub fn reports_use(&mut self, key: &Key, idle: Option<u32>) -> bool {
        let now = LastUse::at(self.version_max.0);
        let Some(stored) = self.table.read(key) else { return false };
        let age = LastUse::at(stored.version().0).steps_until(now);
        let reports = stored.used().steps_until(now).saturating_mul(REPORTS) > idle.map_or(age, |idle| idle.min(age));
        if reports {
            self.note_use(key, now);
        }
        reports
    }
}
