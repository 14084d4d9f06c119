//! How a primary turns a write or an atomic batch into effects.
//!
//! The primary checks conditions, and computes new values, against the last ordered effect on the key, committed or
//! not. So even a refusal may have to wait until that effect is committed.

use jumpgate_types::api::{
    BatchPart, Change, ContentType, Decimal, Done, Error, Idempotency, Key, Operation, PutMode, Response, Returns,
    Value, collection_length,
};
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Blob, Instant, RequestId, Version, limits};

use super::ordered::{Current, Decided};
use super::primary::Answer;
use super::{Output, Replica};
use crate::store::{Effect, IdempotentWrite};

impl Replica {
    /// Decides one write, and appends its effect or refuses it. See [`Replica::handle_write`].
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
        let found = self.ordered().find(now, key);
        if let Some(refusal) = refusal(&operation, found.version) {
            // Like a read, a refusal reveals the key's state. If it reveals that the value has expired, the delete must
            // be committed before the answer, or the value could reappear after a failover.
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
                    // The error reveals the key's state, so it waits until that state is committed.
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

    /// Applies `change` to the value of `key`. Returns the effect, the kind of change, and the value for the answer.
    /// The caller has checked the preconditions.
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
        let after_ms = |ttl_ms: Option<u64>| ttl_ms.map(|ttl_ms| now.expiry_after(ttl_ms));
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
                    false => self.ordered().current(now, &expiry_of).and_then(|other| other.expires_at),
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
        let decided = match after {
            Some(after) => after.into_effect(now, key, marked),
            None => Decided { effect: Effect::Delete { key, version, expired: false, marked }, since: now },
        };
        Ok((decided, done, told.map(|told| told.into_value(now))))
    }

    /// The value to which `change` applies. A long string is joined from its pieces if the change needs its bytes.
    fn current_for(&self, now: Instant, key: &Key, change: &Change) -> Result<Option<Current>, Error> {
        match (self.ordered().current(now, key), change) {
            (Some(head), Change::Add(_) | Change::AddWhole(_) | Change::Append(_)) => {
                let (bytes, bytes_max) = (collection_length(&head.bytes), self.options.value_bytes_max as u64);
                self.as_whole(key, head).map(Some).ok_or(Error::ValueTooLarge { bytes, bytes_max })
            }
            (current, _) => Ok(current),
        }
    }
}

/// Refuses a change that works only on strings if the key holds a collection.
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
        // A flush deletes a key that stands for a whole database and never has a record, so it isn't "not found".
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
// The primary checks all conditions, and then appends the changes one after the other, each as a put or a delete. A
// copy accepts a Prepare only as a whole, and acks only its last effect. So the commit point is never inside of a
// batch, and every later primary has the whole batch or none of it.
//
// An effect has the whole new value, also if the request only changes its expiry or appends a byte. So a small request
// can have effects that fit into no frame. Such a batch is refused, because its effects could never be sent.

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
        // An answer may reveal that a value has expired only once the value's delete is committed.
        for part in &parts {
            if self.ordered().find(now, &part.key).has_run_out && !self.tells_by_clock() {
                self.order_expiry(now, part.key.clone(), unix_micros);
            }
        }
        let is_pending = parts.iter().any(|part| self.ordered().find(now, &part.key).is_pending);
        match self.plan_batch(now, self.next_version(unix_micros), parts, idempotency) {
            Err(error) => self.refuse(request, Err(error), is_pending, out),
            Ok((effects, parts)) if effects.is_empty() => {
                let copies = self.record.in_sync.len() as u8;
                self.refuse(request, Ok(Response::Batch { parts, copies }), is_pending, out);
            }
            Ok((effects, parts)) => {
                effects.into_iter().for_each(|Decided { effect, since }| _ = self.append(since, effect));
                self.answer_once_committed(self.log.last().seq, request, Answer::Batch(parts));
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
                // Not `BatchRefused`: gateways take that for a lost race and try again, which can't help here.
                Error::ValueTooLarge { .. } => error,
                _ => Error::BatchRefused { part: index as u16, detail: error.to_string() },
            };
            let current = self.ordered().find(now, &key).version;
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
        // A copy that has the last change has the whole batch, so the dedup entry goes with the last change.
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
