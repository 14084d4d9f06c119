//! A draft: the write buffer of one run. It collects the changes of the run's commands, without touching the store.
//!
//! A command reads the draft's changes first, and then the [`DraftSource`]. The store changes only when the caller writes the finished
//! draft. So a command that fails, runs out of time or panics has changed nothing. An undo log takes back a single step.
//! A run's first step needs no log, because emptying the draft undoes it.
//!
//! Commands also charge their work and memory to the draft ([`DraftSource::spend`]). If the source grants no more, the step *halts*:
//! it is undone, and [`crate::run`] decides whether it is tried again.
//!
//! | file | contents |
//! |---|---|
//! | `entries` | the map of the keys that the draft has used |
//! | `strings` | reads and changes strings, whether they are whole or in pieces |
//! | `collections` | opens and saves collections |
//! | `field_expiry` | removes the expired fields of a hash |
//! | `publications` | messages and key events |
//! | `superseded` | keeps the changes of a run's transactions apart |
//! | `changes` | turns a finished draft into the changes that the primary orders |

mod changes;
mod collections;
mod entries;
mod field_expiry;
mod publications;
mod strings;
mod superseded;
#[cfg(test)]
mod tests;

use std::ops::Bound;

use jumpgate_collections::{Collection, Head, RowChanges, RowsHead};
use jumpgate_types::api::{self, CollectionId, Database, Key, KeySpace};
use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{Blob, Feature, Level, expiry_size, limits};
use jumpgate_types::redis::{ErrorCode, EventClass, Failure, Publication, Reply, Run, Seen, Watch};

use self::entries::Entries;
use crate::edit::string::Set;
use crate::edit::{Context, Edit, Record, State, StringEdit};
use crate::events;
use crate::level;
use crate::renames::Renames;
use crate::source::{DraftSource, Environment, Found, Halt, MemoryQuota, Query};

/// The approximate overhead of a record in a table, besides its key, value and content type.
pub(crate) const RECORD_BYTES: usize = 64;
/// What a script that begins with a pop may add beyond its quota, for a lock, a result or a member of another collection.
const DRAINING_BYTES: u64 = 2048;
/// A table copies values up to this size for a read, and shares larger ones.
const COPIED_BYTES_MAX: usize = 1024;
/// The draft's memory for each key, besides name and value: a slot in a partly filled map, an undo record and a key event.
const ENTRY_BYTES: usize = size_of::<(Key, Entry)>() * 3 / 2 + size_of::<Undo>() + size_of::<Publication>();

/// The changes of one run.
pub struct Draft<'a> {
    run: &'a Run,
    environment: Environment,
    space: KeySpace,
    source: &'a mut dyn DraftSource,
    entries: Entries<Entry>,
    pub(crate) totals: Totals,
    pub(crate) published: Vec<Publication>,
    step: StepState,
    /// The undo log of the current step, the oldest record first.
    undo: Vec<Undo>,
    /// The saved entry for each [`Undo::Kept`]. Inside the variant, an entry would make every undo record that large.
    kept: Vec<Entry>,
    /// [`Totals::changes`] at the last savepoint. An entry that hasn't changed since then is saved before its next change.
    kept_until: u32,
    /// [`Totals::changes`] when a transaction last began or ended.
    sealed_at: u32,
    superseded: Vec<(Key, Entry)>,
    /// The saved writes to rows that change in place, each with the number of its collection.
    logged_rows: Vec<(u64, RowChanges)>,
    /// False once rows had to be restored, so that a pipeline of failing commands doesn't do that for each.
    may_lend: bool,
    pub(crate) hits: u32,
    pub(crate) misses: u32,
    pub(crate) halt: Option<Halt>,
    /// Whether a script calls the current command.
    pub(crate) is_in_script: bool,
    pub(crate) blocking: BlockingMode,
    /// The client that has sent this step, if that client doesn't want to be told of the step's key events.
    pub(crate) author: Option<u64>,
    /// Whether the draft is removing expired fields, which needs no permission to write.
    is_expiring: bool,
    pub(crate) expired_fields_max: usize,
}

/// How the current blocking command is executed. The default is for a command inside `MULTI` or a script.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BlockingMode {
    /// The client has already waited. A key that has got another type meanwhile then counts as missing.
    pub has_waited: bool,
    /// The popped jobs go into a hold, so the command may pop only as many as fit there.
    pub is_held: bool,
}

#[derive(Clone)]
struct Entry {
    state: State,
    /// [`Totals::changes`] after this entry's last change.
    changed_at: u32,
    /// The members of a collection or the pieces of a string, once a command has opened them. The record has the head.
    collection: Option<Box<Collection>>,
    /// Whether the key exists in the source.
    is_stored: bool,
    /// The rows that the key's record names in the source.
    stored_rows: Option<CollectionId>,
}

impl Entry {
    fn of(record: Option<Record>, stored_rows: Option<CollectionId>) -> Self {
        Self { is_stored: record.is_some(), stored_rows, state: State::of(record), changed_at: 0, collection: None }
    }

    /// The size of the value and the content type, without rows. `None` for a missing key.
    fn record_bytes(&self) -> Option<usize> {
        let of_type = |record: &Record| record.content_type.as_ref().map_or(0, |kind| kind.stored_bytes().len());
        self.state.record.as_ref().map(|record| record.value.len() + of_type(record))
    }

    /// The bytes that the entry needs in the store, without its key.
    fn stored_bytes(&self) -> Option<usize> {
        Some(self.record_bytes()? + self.state.record.as_ref()?.row_bytes())
    }

    /// The rows that the record names now.
    fn rows(&self, key: &Key) -> Option<(CollectionId, RowsHead)> {
        let record = self.state.record.as_ref()?;
        Head::rows_of(key.space(), record.content_type.as_ref(), &record.value)
    }

    fn has_deadline(&self) -> bool {
        self.state.record.as_ref().is_some_and(|record| record.ttl.is_some())
    }

    /// The bytes that are replicated for the entry, without its key.
    fn sent_bytes(&self) -> usize {
        self.record_bytes().unwrap_or(0) + self.collection.as_ref().map_or(0, |members| members.written().bytes)
    }
}

enum Undo {
    /// The key had no entry.
    Unread(Key),
    /// The key's earlier entry is the last one in [`Draft::kept`] when this record is undone.
    Kept(Key),
    /// All entries before a flush.
    Flush(Entries<Entry>),
}

/// Sums over all changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub changes: u32,
    /// How many of the changes only remove expired fields.
    pub expiries: u32,
    /// The database is emptied before the other changes.
    pub is_flushed: bool,
    pub changed_keys: usize,
    pub changed_bytes: usize,
    /// How many of the changed keys are superseded states.
    superseded: u32,
    /// The length of [`Draft::logged_rows`].
    logged_rows: u32,
    /// The number of publications, and their size.
    published: usize,
    pub published_bytes: usize,
    /// How many more keys and bytes the store will have.
    pub added_keys: i64,
    pub added_bytes: i64,
    /// How many more bytes its index of deadlines will have. A key that is replaced unread counts as one without a deadline.
    deadline_bytes: i64,
}

impl Totals {
    /// The changes that commands have asked for.
    pub(crate) const fn own_changes(&self) -> u32 {
        self.changes - self.expiries
    }

    /// How much more memory the store will take.
    const fn growth(&self) -> i64 {
        self.added_bytes + self.deadline_bytes
    }
}

/// The facts about the current step that decide on undo records and on memory.
#[derive(Default)]
struct StepState {
    /// The totals when the step began.
    before: Totals,
    /// No earlier step has left anything in the draft.
    is_first: bool,
    /// Changes are recorded in the undo log. In the first step, that begins with the first savepoint.
    is_logged: bool,
    /// The step is a single command, and no script.
    is_one_command: bool,
    /// The step has called a command that a full node refuses.
    denies_oom: bool,
    may_overdraw: bool,
    /// The step is a script whose first change is one that a full node allows, such as a pop.
    drains: bool,
    /// The step pushes onto a list.
    pushes: bool,
}

// ---- for commands ---------------------------------------------------------------------------------------------------

impl<'a> Draft<'a> {
    pub(crate) const fn run(&self) -> &'a Run {
        self.run
    }

    pub(crate) const fn environment(&self) -> &Environment {
        &self.environment
    }

    pub(crate) const fn space(&self) -> KeySpace {
        self.space
    }

    pub(crate) const fn random(&mut self) -> u64 {
        // Knuth's linear congruential generator, of which only the upper bits are good.
        self.environment.random = self.environment.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        self.environment.random >> 32
    }

    /// The record of `key`.
    pub(crate) fn read(&mut self, key: &Key) -> Result<Option<&Record>, Failure> {
        Ok(self.load(key)?.state.record.as_ref())
    }

    /// The time since the last known use of `key`, which exists.
    pub(crate) fn idle_micros(&mut self, key: &Key) -> Result<u64, Failure> {
        let is_changed = self.load(key)?.state.is_changed;
        let found = if is_changed { None } else { self.ask(Query::IdleMicros(key.clone()))? };
        Ok(if let Some(Found::Number(micros)) = found { micros } else { 0 })
    }

    /// Writes the record of a hold. The limit on the size of values doesn't apply to holds.
    pub(crate) fn put_hold(&mut self, key: &Key, value: Blob) -> Result<(), Failure> {
        self.replace(key, value.len(), |entry| entry.state.put(Some(Record { value, content_type: None, ttl: None })))
    }

    /// Whether `key` exists.
    pub(crate) fn has(&mut self, key: &Key) -> Result<bool, Failure> {
        Ok(self.read(key)?.is_some())
    }

    /// Applies `edit` to `key`.
    pub(crate) fn edit(&mut self, key: &Key, edit: &Edit) -> Result<Reply, Failure> {
        let value_bytes = edit.value().map_or(0, |value| value.len());
        let context = self.context();
        self.check_string(value_bytes)?;
        if edit.is_blind() || *edit == Edit::DELETE {
            return self.replace(key, value_bytes, |entry| edit.apply(&mut entry.state, context));
        }
        let length = self.read(key)?.map(|record| record.value.len());
        if edit.is_lookup() {
            self.count_lookup(length.is_some());
        }
        if let Some(digest) = edit.digest() {
            self.check_digest(key, digest)?;
        }
        if let Some(reply) = self.maybe_edit_long(key, edit)? {
            return Ok(reply);
        }
        let undo_length = self.undo.len();
        if !edit.is_read() {
            self.check_may_write()?;
            if !length.is_some_and(|length| self.is_final(key, edit, length)) {
                self.keep_for_undo(key);
            }
        }
        let built_bytes = match edit {
            Edit::String(edit) => edit.allocated_bytes(self.entries[key].state.record.as_ref(), context),
            _ => 0,
        };
        self.spend(0, built_bytes + value_bytes)?;
        Ok(self.change(key, None, undo_length, |entry| edit.apply(&mut entry.state, context)))
    }

    /// Applies `edit`, which is the command's only effect on `key`, and notes its key events.
    pub(crate) fn edit_as_command(&mut self, key: &Key, edit: Edit) -> Result<Reply, Failure> {
        match edit {
            Edit::String(StringEdit::Set(set)) if edit.is_blind() => self.set_unread(key, set),
            _ if edit.is_read() && self.step.is_one_command && !self.entries.contains_key(key) => {
                self.read_once(key, &edit)
            }
            _ => self.edit_and_notify(key, &edit),
        }
    }

    /// A `SET` that doesn't depend on the old value. Its value moves into the draft, because sharing it would allocate.
    #[inline]
    fn set_unread(&mut self, key: &Key, set: Set) -> Result<Reply, Failure> {
        let bytes = set.value.len();
        self.check_string(bytes)?;
        let (reply, ttl) = (set.answer(true, None), set.expiry.ttl(None, self.context()).ok());
        let events = events::of_set(set.expiry, ttl.is_some());
        self.replace(key, bytes, |entry| {
            entry.state.put(ttl.map(|ttl| Record { value: set.value, content_type: None, ttl }))
        })?;
        events.iter().for_each(|(class, name)| self.notify(*class, name, key));
        Ok(reply)
    }

    /// Gives `to` the record of `from`, with its content type and expiry. All members of a collection are written again.
    pub(crate) fn copy(&mut self, from: &Key, to: &Key) -> Result<(), Failure> {
        self.load(from)?;
        let collection = self.members(from)?.map(Collection::copied);
        let written = collection.as_ref().map(Collection::written).unwrap_or_default();
        self.spend_on_rows(written, Default::default())?;
        self.transfer(from, to, collection.map(Box::new))
    }

    /// Moves the record of `from` to another key. The rows of a collection stay as they are.
    pub(crate) fn rename(&mut self, from: &Key, to: &Key) -> Result<(), Failure> {
        let collection = self.load(from)?.collection.clone();
        self.transfer(from, to, collection)?;
        self.edit(from, &Edit::DELETE).map(drop)
    }

    fn transfer(&mut self, from: &Key, to: &Key, collection: Option<Box<Collection>>) -> Result<(), Failure> {
        let State { record, expiry_of, .. } = self.load(from)?.state.clone();
        self.replace(to, 0, |entry| {
            entry.state.put(record);
            entry.state.expiry_of = expiry_of.or_else(|| Some(from.clone()));
            entry.collection = collection;
        })
    }

    /// Counts a hit or a miss.
    pub(crate) const fn count_lookup(&mut self, is_hit: bool) {
        *if is_hit { &mut self.hits } else { &mut self.misses } += 1;
    }

    /// Refuses a member's string or a message that is too large. Each must fit into one frame.
    pub(crate) fn check_size(&self, bytes: usize) -> Result<(), Failure> {
        refuse_above(self.string_bytes_max().min(limits::MEMBER_STRING_BYTES_MAX), bytes)
    }

    /// Refuses a member if one of its strings is too large, or if together they don't fit into a row.
    pub(crate) fn check_member(&self, sizes: impl IntoIterator<Item = usize>) -> Result<(), Failure> {
        let sum = sizes.into_iter().map(|bytes| self.check_size(bytes).map(|()| bytes)).sum::<Result<_, _>>()?;
        refuse_above(limits::MEMBER_BYTES_MAX, sum)
    }

    /// Lets the step be refused if the memory is full.
    pub(crate) const fn deny_oom(&mut self) {
        self.step.denies_oom = true;
    }

    /// Notes a push. The step then can't use the [memory of popped jobs](MemoryQuota::lent_bytes): otherwise a full queue
    /// would never shrink.
    pub(crate) const fn note_push(&mut self) {
        self.step.pushes = true;
    }

    /// Lets the step use the [overdraft](MemoryQuota::overdraft_bytes).
    pub(crate) const fn allow_overdraft(&mut self) {
        self.step.may_overdraw = true;
    }

    /// Notes that the command goes on after its next edit, so that the edit may have to be undone.
    pub(crate) const fn expect_more_edits(&mut self) {
        self.step.is_one_command = false;
    }

    /// See [`DraftSource::renames`].
    pub(crate) fn renames(&self) -> Option<&Renames> {
        self.source.renames()
    }

    /// Checks a script's command, or any command's option, that exists from the level `needed` on. Both the
    /// [source](DraftSource::check_command) and the cluster's level must allow it.
    pub(crate) fn check_command(&mut self, name: &str, needed: Level) -> Result<(), Failure> {
        self.source.check_command(name, needed)?;
        level::check_command(name, needed, self.environment.level)
    }

    /// Notes that a command of a script has ended. As in Redis, a script whose first change a full node allows, such as a pop,
    /// may go on writing. Otherwise a queue that moves its jobs by scripts could never drain.
    pub(crate) const fn note_script_command(&mut self) {
        self.step.drains |= !self.step.denies_oom && self.has_step_changes();
    }

    /// See [`DraftSource::spend`].
    #[inline]
    pub(crate) fn spend(&mut self, work: usize, bytes: usize) -> Result<(), Failure> {
        self.source.spend(work, bytes).map_err(|halt| self.halt(halt))
    }

    /// Halts the step at once if the source wouldn't grant `work`. Halting later would waste the work done until then.
    pub(crate) fn foresee(&mut self, work: usize) -> Result<(), Failure> {
        if work > self.source.work_left() { Err(self.halt(Halt::TooLong)) } else { Ok(()) }
    }

    /// Halts the step. The returned error only unwinds the command; no client gets it.
    #[cold]
    pub(crate) fn halt(&mut self, halt: Halt) -> Failure {
        self.halt.get_or_insert(halt);
        Failure::generic("halted")
    }

    pub(crate) const fn is_halted(&self) -> bool {
        self.halt.is_some()
    }

    pub(crate) fn context(&self) -> Context {
        let value_bytes_max = if self.is_hidden() { limits::VALUE_BYTES_MAX } else { self.environment.value_bytes_max };
        Context { now_ms: self.now_ms(), value_bytes_max, keeps_expired: self.environment.is_followed }
    }

    /// Asks the source, unless the draft has emptied the database.
    fn ask(&mut self, query: Query) -> Result<Option<Found>, Failure> {
        if self.totals.is_flushed && !matches!(query, Query::OpenCursor { .. } | Query::FindCursor(_)) {
            return Ok(None);
        }
        self.source.ask(query).map(Some).map_err(|halt| self.halt(halt))
    }

    /// Whether the run is in the hidden database of scripts, where the client's limits don't apply.
    fn is_hidden(&self) -> bool {
        self.space() == KeySpace::Database(Database::SCRIPTS)
    }

    /// Checks that the command may use `key`: its length, the token's prefixes, and its partition.
    pub(crate) fn check(&mut self, key: &Key) -> Result<(), Failure> {
        self.spend(work_to_find(key), 0)?;
        if key.is_hold() {
            return Ok(());
        }
        let bytes = key.name().len();
        let most = self.environment.key_bytes_max;
        if bytes > most && self.space() == KeySpace::Main {
            return Err(Failure::generic(format!("the key has {bytes} bytes; at most {most} are allowed")));
        }
        self.check_reaches(key.name())?;
        self.source.check(key)
    }

    fn check_reaches(&self, name: &[u8]) -> Result<(), Failure> {
        let is_reached = requires(Rule::ScriptsKeepToPrefixes, self.run.access.reaches(name)) || self.is_hidden();
        if is_reached { Ok(()) } else { Err(denied("this token is limited to keys with other prefixes")) }
    }

    fn check_may_write(&self) -> Result<(), Failure> {
        let may_write = self.run.access.may_write || self.is_hidden() || self.is_expiring;
        if may_write { Ok(()) } else { Err(Failure::new(ErrorCode::NoPerm, api::cause::needs_write_role(""))) }
    }

    fn load(&mut self, key: &Key) -> Result<&Entry, Failure> {
        if self.entries.contains_key(key) {
            // The key was checked when it got its entry.
            self.spend(work_to_find(key), 0)?;
        } else {
            self.check(key)?;
            let record = self.fetch(key)?;
            let has_expired_fields = record.as_ref().is_some_and(|record| self.has_expired_fields(key, record));
            self.keep_read(key, record);
            if has_expired_fields {
                self.expire_fields(key)?;
            }
        }
        Ok(&self.entries[key])
    }

    fn keep_read(&mut self, key: &Key, record: Option<Record>) {
        let rows =
            record.as_ref().and_then(|record| Head::rows_of(key.space(), record.content_type.as_ref(), &record.value));
        self.entries.add(key, Entry::of(record, rows.map(|(id, _)| id)), self.run.steps.len());
    }

    fn fetch(&mut self, key: &Key) -> Result<Option<Record>, Failure> {
        let record =
            if self.totals.is_flushed { None } else { self.source.read(key).map_err(|halt| self.halt(halt))? };
        let copied_bytes = record.as_ref().map_or(0, |record| record.value.len().min(COPIED_BYTES_MAX));
        self.spend(0, ENTRY_BYTES + key.as_bytes().len() + copied_bytes)?;
        Ok(record)
    }

    /// Answers a read that is a step of its own, without making an entry for its key. A pipeline rarely reads a key twice, and
    /// the entry would cost more than the read.
    fn read_once(&mut self, key: &Key, edit: &Edit) -> Result<Reply, Failure> {
        self.check(key)?;
        let mut state = State { record: self.fetch(key)?, ..State::default() };
        if state.record.as_ref().is_some_and(|record| record.is_long_string() || self.has_expired_fields(key, record)) {
            return self.edit(key, edit);
        }
        if edit.is_lookup() {
            self.count_lookup(state.record.is_some());
        }
        if let Edit::String(edit) = edit {
            // The reply takes the value, because sharing it would allocate.
            if let Some(record) =
                state.record.take_if(|record| matches!(edit, StringEdit::Get) && record.content_type.is_none())
            {
                return Ok(Reply::Text(record.value));
            }
            self.spend(0, edit.allocated_bytes(state.record.as_ref(), self.context()))?;
        }
        Ok(edit.apply(&mut state, self.context()))
    }

    /// Lets `change` replace or delete the record of `key` without reading it. So a damaged record can be replaced, too.
    fn replace<T>(&mut self, key: &Key, bytes: usize, change: impl FnOnce(&mut Entry) -> T) -> Result<T, Failure> {
        self.check_may_write()?;
        self.check(key)?;
        let undo_length = self.undo.len();
        if let Some(entry) = self.entries.get(key) {
            // A value that this step has written is freed now.
            let own =
                entry.state.record.as_ref().filter(|_| entry.changed_at > self.kept_until && entry.state.has_new_value);
            let freed = own.map_or(0, |record| record.value.len().min(bytes));
            self.spend(freed / 1024, bytes - freed)?;
            self.keep_for_undo(key);
            return Ok(self.change(key, None, undo_length, change));
        }
        self.spend(0, ENTRY_BYTES + key.as_bytes().len() + bytes)?;
        let size = if self.totals.is_flushed { None } else { self.source.size(key).map_err(|halt| self.halt(halt))? };
        let stand_in = size.map(|_| Record { value: Blob::default(), content_type: None, ttl: None });
        if self.step.is_logged {
            self.undo.push(Undo::Unread(key.clone()));
        }
        self.entries.add(key, Entry::of(stand_in, size.and_then(|(_, rows)| rows)), self.run.steps.len());
        Ok(self.change(key, size.map(|(bytes, _)| bytes), undo_length, change))
    }

    /// Changes a loaded entry and the totals. `stored_bytes` is the size of a value that wasn't read. If nothing changes,
    /// the undo log is cut back to `undo_length`.
    fn change<T>(
        &mut self,
        key: &Key,
        stored_bytes: Option<usize>,
        undo_length: usize,
        change: impl FnOnce(&mut Entry) -> T,
    ) -> T {
        let entry = self.entries.get_mut(key).expect("the key is loaded");
        let before = stored_bytes.or_else(|| entry.stored_bytes());
        let (sent_before, had_deadline) =
            (if entry.state.is_changed { entry.sent_bytes() } else { 0 }, entry.has_deadline());
        let was_changed = std::mem::take(&mut entry.state.is_changed);
        let sealed =
            (was_changed && entry.changed_at <= self.sealed_at).then(|| (entry.state.record.clone(), entry.changed_at));
        let result = change(entry);
        let is_changed = entry.state.is_changed;
        if is_changed {
            entry.collection.take_if(|_| !entry.state.record.as_ref().is_some_and(Record::is_head));
            let after = entry.stored_bytes();
            let around = key.as_bytes().len() + RECORD_BYTES;
            let totals = &mut self.totals;
            let stored = |size: Option<usize>| size.map_or(0, |size| (size + around) as i64);
            totals.added_bytes += stored(after) - stored(before);
            totals.added_keys += i64::from(after.is_some()) - i64::from(before.is_some());
            totals.deadline_bytes += (i64::from(entry.has_deadline()) - i64::from(had_deadline))
                * expiry_size::added_bytes(self.environment.level, key.as_bytes().len()) as i64;
            totals.changed_keys += usize::from(!was_changed);
            totals.changed_bytes += entry.sent_bytes() + around;
            totals.changed_bytes -= if was_changed { sent_before + around } else { 0 };
            totals.changes += 1;
            entry.changed_at = totals.changes;
        } else {
            let kept = self.undo.drain(undo_length..).filter(|undo| matches!(undo, Undo::Kept(_))).count();
            self.kept.truncate(self.kept.len() - kept);
        }
        entry.state.is_changed |= was_changed;
        if before.is_none() && entry.state.record.is_some() {
            self.notify(EventClass::New, "new", key);
        }
        if let Some((record, changed_at)) = sealed.filter(|_| is_changed) {
            self.keep_superseded(key, record, changed_at);
        }
        result
    }

    /// Saves the entry of `key` in the undo log, unless it was already saved since the last savepoint.
    fn keep_for_undo(&mut self, key: &Key) {
        if self.step.is_logged
            && let Some(entry) = self.entries.get(key).filter(|entry| entry.changed_at <= self.kept_until)
        {
            self.kept.push(entry.clone());
            self.undo.push(Undo::Kept(key.clone()));
        }
    }

    /// Whether `edit` of a value of `length` bytes is the whole step, and surely won't be undone. Then a pipeline of
    /// `APPEND`s changes its value in place.
    fn is_final(&self, key: &Key, edit: &Edit, length: usize) -> bool {
        let more = match edit {
            Edit::String(StringEdit::Append(more)) => more.len(),
            Edit::String(StringEdit::SetRange(at, new)) => at.saturating_add(new.len()).saturating_sub(length),
            _ => return false,
        };
        let Totals { added_bytes, changed_bytes, .. } = self.totals;
        self.step.is_one_command
            && self.entries[key].state.is_changed
            && self.entries[key].changed_at > self.sealed_at
            && changed_bytes.saturating_add(more) < self.environment.run_bytes_max / 2
            && (added_bytes.max(0) as u64).saturating_add(more as u64) <= self.environment.room.bytes
    }
}

// ---- whole databases ------------------------------------------------------------------------------------------------

impl Draft<'_> {
    pub(crate) fn database(&self) -> Result<Database, Failure> {
        self.space().database().ok_or_else(|| Failure::generic("the main key space has more than one partition"))
    }

    /// The number of keys.
    pub(crate) fn count(&mut self) -> Result<i64, Failure> {
        self.check_reaches(b"")?;
        let found = self.ask(Query::Count(self.database()?))?;
        Ok(self.totals.added_keys + if let Some(Found::Number(count)) = found { count as i64 } else { 0 })
    }

    /// The number of the partition's last committed effect.
    pub(crate) fn committed(&mut self) -> Result<u64, Failure> {
        match self.ask(Query::Committed)? {
            Some(Found::Number(seq)) => Ok(seq),
            _ => Err(Failure::generic("only a primary knows what is committed")),
        }
    }

    /// Removes all keys.
    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        let database = self.database()?;
        if !self.run.access.may_flush && !self.is_hidden() {
            return Err(denied("this needs a token with the role admin, and without prefixes"));
        }
        // A flush is the first change of its run, so an earlier transaction needs a run of its own.
        if self.sealed_at > 0 {
            return Err(self.halt(Halt::TooLong));
        }
        self.spend(1, size_of::<Undo>())?;
        self.undo.push(Undo::Flush(std::mem::take(&mut self.entries)));
        let Totals { changes, expiries, logged_rows, published, published_bytes, .. } = self.totals;
        self.totals = Totals {
            changes: changes + 1,
            expiries,
            logged_rows,
            published,
            published_bytes,
            is_flushed: true,
            ..Totals::default()
        };
        if self.environment.level.has(Feature::Tracking) {
            // The event invalidates clients' caches. Subscribers don't get it.
            self.notify(EventClass::Generic, "flushdb", &Key::all_of(database));
        }
        Ok(())
    }

    /// A random place for [`Self::keys`] to begin.
    pub(crate) fn random_start(&mut self) -> Result<Option<Key>, Failure> {
        let query = Query::RandomStart { database: self.database()?, bits: self.random() };
        Ok(if let Some(Found::Cursor(after)) = self.ask(query)? { after } else { None })
    }

    /// Lists the next keys after `after` whose names begin with `prefix`. If there may be more, also returns the last key examined.
    pub(crate) fn keys(
        &mut self,
        prefix: &[u8],
        after: Option<Key>,
        count: u32,
    ) -> Result<(Vec<Key>, Option<Key>), Failure> {
        self.check_reaches(prefix)?;
        let Ok(prefix) = Key::in_space(KeySpace::Database(self.database()?), prefix) else { return Ok((vec![], None)) };
        let after = after.filter(|after| *after >= prefix && after.space() == prefix.space());
        let found = self.ask(Query::Keys { prefix: prefix.clone(), after: after.clone(), count })?;
        let (mut keys, reached) =
            if let Some(Found::Keys(keys, reached)) = found { (keys, reached) } else { (vec![], None) };
        let start = after.as_ref().map_or(Bound::Included(&prefix), Bound::Excluded);
        let is_covered = |key: &Key| {
            key.as_bytes().starts_with(prefix.as_bytes()) && reached.as_ref().is_none_or(|last| key <= last)
        };
        keys.retain(|key| !self.entries.contains_key(key));
        let own = self.entries.range(start).take_while(|(key, _)| is_covered(key));
        let mut visited = 0;
        keys.extend(
            own.inspect(|_| visited += 1).filter(|(_, entry)| entry.state.record.is_some()).map(|(key, _)| key.clone()),
        );
        keys.sort_unstable();
        self.spend(visited, 0)?;
        Ok((keys, reached))
    }

    /// Opens a cursor that continues `after` a key. `previous` is the listing's last cursor, or 0 on its first page.
    pub(crate) fn open_cursor(&mut self, after: Key, previous: u64) -> Result<u64, Failure> {
        Ok(if let Some(Found::Number(cursor)) = self.ask(Query::OpenCursor { after, previous })? { cursor } else { 0 })
    }

    /// The key after which `cursor` continues.
    pub(crate) fn find_cursor(&mut self, cursor: u64) -> Result<Option<Key>, Failure> {
        Ok(if let Some(Found::Cursor(key)) = self.ask(Query::FindCursor(cursor))? { key } else { None })
    }
}

// ---- steps ----------------------------------------------------------------------------------------------------------

impl<'a> Draft<'a> {
    #[inline]
    pub(crate) fn new(run: &'a Run, environment: Environment, source: &'a mut dyn DraftSource) -> Self {
        let (entries, totals, published, step, undo) = Default::default();
        Self {
            run,
            environment,
            space: run.key.space(),
            source,
            entries,
            totals,
            published,
            step,
            undo,
            kept: Vec::new(),
            kept_until: 0,
            sealed_at: 0,
            superseded: Vec::new(),
            logged_rows: Vec::new(),
            may_lend: true,
            hits: 0,
            misses: 0,
            halt: None,
            is_in_script: false,
            blocking: BlockingMode::default(),
            author: None,
            is_expiring: false,
            expired_fields_max: field_expiry::EXPIRED_FIELDS_MAX,
        }
    }

    pub(crate) fn should_yield(&mut self) -> bool {
        self.source.should_yield()
    }

    pub(crate) fn time_left(&self) -> std::time::Duration {
        self.source.time_left()
    }

    /// Begins a step. Earlier steps can't be undone any more.
    pub(crate) fn begin_step(&mut self, is_one_command: bool) {
        let is_first = self.entries.is_empty() && !self.totals.is_flushed;
        self.undo.clear();
        self.kept.clear();
        (self.kept_until, self.author) = (self.totals.changes, None);
        self.step =
            StepState { before: self.totals, is_first, is_logged: !is_first, is_one_command, ..StepState::default() };
    }

    /// Whether the step has changed anything.
    pub(crate) const fn has_step_changes(&self) -> bool {
        self.totals.own_changes() > self.step.before.own_changes()
    }

    /// Whether the steps before this one have added to the store.
    pub(crate) const fn has_grown_before_step(&self) -> bool {
        self.step.before.growth() > 0
    }

    /// Whether a full node would refuse the step if it added bytes.
    pub(crate) const fn is_step_storing(&self) -> bool {
        self.step.denies_oom && !self.step.drains
    }

    /// Undoes the step.
    pub(crate) fn undo_step(&mut self) {
        if self.step.is_first && is_enforced(Rule::FailedStepsAreUndone) {
            (self.entries, self.undo, self.kept) = Default::default();
        }
        self.undo_to(0, self.step.before);
    }

    /// Runs `act`, and undoes only its changes if it fails.
    pub(crate) fn attempt<T>(&mut self, act: impl FnOnce(&mut Self) -> Result<T, Failure>) -> Result<T, Failure> {
        let undo_length = self.undo.len();
        let totals = self.totals;
        (self.kept_until, self.step.is_logged) = (totals.changes, true);
        act(self).inspect_err(|_| self.undo_to(undo_length, totals))
    }

    fn undo_to(&mut self, undo_length: usize, totals: Totals) {
        if !is_enforced(Rule::FailedStepsAreUndone) {
            return;
        }
        for undo in self.undo.drain(undo_length..).rev() {
            match undo {
                Undo::Kept(key) => match (self.kept.pop(), self.entries.get_mut(&key)) {
                    (Some(kept), Some(entry)) => *entry = kept,
                    (Some(kept), None) => self.entries.add(&key, kept, 0),
                    (None, _) => {}
                },
                Undo::Unread(key) => self.entries.remove(&key),
                Undo::Flush(entries) => self.entries = entries,
            }
        }
        self.published.truncate(totals.published);
        self.superseded.truncate(totals.superseded as usize);
        self.logged_rows.truncate(totals.logged_rows as usize);
        self.totals = totals;
    }

    /// Refuses the step if the store lacks the memory for it. `reply_bytes` of the step's reply will be stored, too. Returns the
    /// bytes that the run has added so far, or `None` if the step is allowed however full the node is.
    pub(crate) fn check_room(&self, reply_bytes: usize) -> Result<Option<u64>, Failure> {
        let MemoryQuota { bytes, lent_bytes, overdraft_bytes, written_bytes, process_bytes, memory_bytes_max, .. } =
            self.environment.room;
        let StepState { before, denies_oom, may_overdraw, drains, pushes, .. } = self.step;
        let full = |bytes_max| Err(api::Error::MemoryFull { bytes_max }.into());
        let growth = self.totals.growth();
        let draining_bytes = self.environment.room.draining_bytes.saturating_sub(before.added_bytes.max(0) as u64);
        let free_bytes = if drains { draining_bytes.min(DRAINING_BYTES) as i64 } else { 0 };
        if self.is_step_storing() && self.totals.changed_bytes as u64 > written_bytes
            || growth > before.growth().max(0) + free_bytes && growth as u64 > process_bytes && !self.has_hold()
        {
            return full(0);
        }
        let bytes = if pushes { bytes } else { bytes.saturating_add(lent_bytes) };
        let room = if may_overdraw || drains { overdraft_bytes } else { bytes };
        let added_bytes =
            self.totals.added_bytes + if self.has_step_changes() && !drains { reply_bytes as i64 } else { 0 };
        if !denies_oom || added_bytes <= before.added_bytes.max(0) + free_bytes {
            return Ok(None);
        }
        if added_bytes as u64 > room {
            return full(memory_bytes_max);
        }
        Ok(Some(self.totals.added_bytes.max(0).unsigned_abs()))
    }

    /// Whether the run pops a job into a hold, or settles one.
    #[cold]
    fn has_hold(&self) -> bool {
        self.entries.keys().any(Key::is_hold)
    }

    /// The state of `key` for `WATCH`.
    pub(crate) fn watch(&mut self, key: &Key) -> Result<Seen, Failure> {
        self.check(key)?;
        Ok(if let Some(Found::Seen(seen)) = self.ask(Query::Watch(key.clone()))? { seen } else { Seen::MISSING })
    }

    /// Whether a watched key is as it was.
    pub(crate) fn is_unchanged(&mut self, watch: &Watch) -> Result<bool, Failure> {
        self.check(&watch.key)?;
        let is_changed_here = self.entries.get(&watch.key).is_some_and(|entry| entry.state.is_changed);
        Ok(!is_changed_here && matches!(self.ask(Query::IsUnchanged(watch.clone()))?, Some(Found::Unchanged(true))))
    }
}

fn work_to_find(key: &Key) -> usize {
    1 + key.as_bytes().len() / 1024
}

fn denied(detail: &'static str) -> Failure {
    Failure::new(ErrorCode::NoPerm, detail)
}

#[inline]
fn refuse_above(bytes_max: usize, bytes: usize) -> Result<(), Failure> {
    if bytes > bytes_max { Err(too_large(bytes_max, bytes)) } else { Ok(()) }
}

#[cold]
fn too_large(bytes_max: usize, bytes: usize) -> Failure {
    api::Error::ValueTooLarge { bytes: bytes as u64, bytes_max: bytes_max as u64 }.into()
}
