//! The reserve: copies that left the in-sync set and still count, and how one of them becomes primary.
//!
//! ```text
//!  complete copy, to become primary           another copy of the reserve, perhaps incomplete
//!    │ AskHistory(epoch) ────────────────────▶ │ fences every lower epoch                      (from level 3 on)
//!    │ ◀─────────────────────────── History ── │
//!    │ … from all of them; the one with the last epoch counts
//!    │ AskNewerIn(epoch, above, history) ────▶ │
//!    │ ◀──── Newer(records, deletes, marks) ── │ its data above that version, by key, until the end
//!    │ … from all of them
//!    │ adds its own uncommitted effects that the history contains
//!    │ becomes primary; numbers continue after all earlier ones
//! ```
//!
//! Versions show which committed data is newer, because they rise within a history. An uncommitted effect may have been
//! dropped by the next primary, which then judged other writes without it. Applying it after all would tear a batch, or
//! let a write land whose condition no longer holds. So only effects of the newest history count, and the result is a prefix
//! of that history. It has every acknowledged write: some copy that is asked has acked an effect of the write's epoch.
//!
//! At level 2 the copies can't compare histories, and each goes by its own. That is exact for the effects that a copy has
//! ordered itself. Those that it got from another primary count for the keys of which no other copy knows another version.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Epoch, Instant, Level, NodeId, Position, Seq, Slot, Version};

use super::message::{Message, ScannedRecord};
use super::tail::Entry;
use super::{History, Output, Replica, ReplicaRole, first_after_loss};
use crate::store::{Aged, Effect, RecordHash, Remembered, Stored, Table};

/// The pause between two steps in which newer data is merged. Other partitions of the shard get their turn in it.
const MERGE_EVERY: Duration = Duration::from_micros(100);
/// A search for newer data reads this many times the records of other steps, because the partition waits for it.
const STEPS_PER_MESSAGE: usize = 8;

/// What a copy has besides its table.
#[derive(Clone, Debug, Default)]
pub(super) struct ReserveTail {
    /// It has every acknowledged effect up to this version.
    through: Version,
    /// The newest history that it followed before its present one.
    history: History,
    /// Effects that weren't known to be committed when it left the in-sync set. If they were acknowledged, all copies
    /// of that set had them.
    in_sync: Vec<Uncommitted>,
    /// Effects that weren't known to be committed when a filling ended early. They may have been acknowledged because
    /// of this copy.
    learnt: Vec<Uncommitted>,
}

/// An effect that has left the tail without being applied.
#[derive(Clone, Debug)]
struct Uncommitted {
    position: Position,
    entry: Entry,
    /// A later filling has brought the state of its key.
    is_refilled: bool,
}

/// A copy that collects newer data before it becomes primary.
#[derive(Clone, Debug)]
pub(super) struct Reconciliation {
    /// The registered nodes by slot.
    nodes: Vec<Option<NodeId>>,
    /// The newest history that is known.
    history: History,
    comparison: Comparison,
    /// The copies that have more data.
    sources: Vec<SourceData>,
    /// The copies that have sent everything.
    heard: Vec<NodeId>,
    /// What they have sent, as far as it isn't in the table yet, and when the next part of it is merged.
    unmerged: VecDeque<SourceData>,
    merge_at: Instant,
    /// The keys of this copy's uncommitted effects.
    own_keys: BTreeSet<Key>,
    /// Those of them that the others have named, and flushes, with the highest version.
    named: BTreeMap<Key, Version>,
}

/// Another copy, and what it has sent so far. That counts only once it is complete: with a part of it, a batch could be
/// torn if the partition goes on without this copy.
#[derive(Clone, Debug, Default)]
struct SourceData {
    node: NodeId,
    /// The last key received.
    after: Option<Key>,
    /// The parts as they have arrived. A single list would be copied each time that it grows.
    records: VecDeque<Vec<ScannedRecord>>,
    deleted: VecDeque<Vec<(Key, Version)>>,
    recent: VecDeque<Vec<Aged>>,
    /// When the last part arrived. Times to live count from then.
    ended_at: Instant,
}

/// How far the histories of the copies are compared.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Comparison {
    /// The cluster's level has no messages for it.
    Impossible,
    /// These copies have sent theirs. No data is asked for yet.
    UnderWay(Vec<NodeId>),
    /// The history is chosen. A copy that comes up later has no acknowledged write that the others lack.
    Done,
}

/// The newest version of each key, with its record unless it is a delete.
type States = BTreeMap<Key, (Version, Option<ScannedRecord>)>;

/// What a copy that will be primary asks for.
pub(super) struct Wanted {
    /// Only higher versions.
    pub(super) above: Version,
    /// Only later keys.
    pub(super) after: Option<Key>,
    /// Only uncommitted effects that this history hasn't dropped.
    pub(super) history: History,
}

impl Uncommitted {
    fn of(seq: Seq, entry: &Entry) -> Self {
        Self { position: Position::new(entry.epoch, seq), entry: entry.clone(), is_refilled: false }
    }

    fn is_dropped_by(&self, history: &History) -> bool {
        forbids(Rule::ReserveKeepsOneHistory, history.contains(self.position) == Some(false))
    }
}

/// The fields of [`Message::Newer`].
pub(super) struct Newer {
    pub(super) epoch: Epoch,
    pub(super) after: Option<Key>,
    pub(super) records: Vec<ScannedRecord>,
    pub(super) deleted: Vec<(Key, Version)>,
    pub(super) reached: Option<Key>,
    pub(super) recent: Vec<Aged>,
}

impl Replica {
    /// Keeps uncommitted effects separately, because this copy leaves the in-sync set or its filling starts over.
    pub(super) fn keep_uncommitted(&mut self) {
        let was_in_sync = matches!(self.role, ReplicaRole::Backup | ReplicaRole::Primary);
        if !was_in_sync && self.role != ReplicaRole::Learner {
            return;
        }
        // What it ordered itself was acknowledged, if at all, by a successor, and then the counting learners have it.
        let leads_since = self.leads_since.take();
        let is_own = |seq: Seq, entry: &Entry| {
            let is_committed = entry.epoch <= self.committed_own.epoch && seq <= self.committed_own.seq;
            leads_since.is_some_and(|epoch| entry.epoch >= epoch) && !is_committed
        };
        let uncommitted = self.uncommitted_entries();
        let uncommitted =
            uncommitted.filter(|(seq, entry)| !forbids(Rule::ReserveKeepsOneHistory, is_own(*seq, entry)));
        let mut uncommitted: Vec<Uncommitted> = uncommitted.map(|(seq, entry)| Uncommitted::of(seq, entry)).collect();
        let history = self.newest_history();
        let has_only_leftovers = self.tail.last().epoch < self.following.attach.0
            && self.following.filling.as_ref().is_some_and(|scanning| !scanning.has_begun());
        self.tail.truncate_after(self.applied.seq);
        self.unapplied = None;
        self.following.detach(self.applied.seq);
        let is_filled = std::mem::take(&mut self.following.is_filled);
        let kept = self.kept.get_or_insert_default();
        if was_in_sync {
            **kept = ReserveTail { through: self.applied_version, history, in_sync: uncommitted, learnt: Vec::new() };
            return;
        }
        if is_filled {
            // Its table is complete again. It may even have entered the in-sync set and left it, by records that it missed.
            let before_tail =
                uncommitted.first().map(|it| Version(it.entry.effect.first_version().0.saturating_sub(1)));
            kept.through = before_tail.map_or(self.applied_version, |before| before.min(self.applied_version));
            kept.in_sync.clear();
            // Only other copies may still need these.
            kept.learnt.iter_mut().for_each(|it| it.is_refilled = true);
        }
        if forbids(Rule::LateCopiesRepeatAllOrNothing, has_only_leftovers) {
            // Its table still has these, and the later ones. One of those may be a delete, which has left no trace.
            uncommitted.retain(|it| it.entry.effect.version() > kept.through);
        }
        kept.history = history;
        kept.learnt.append(&mut uncommitted);
    }

    /// Notes how far a refill has come, before it ends early.
    pub(super) fn note_refilled(&mut self) {
        let kept = self.kept.as_mut().filter(|_| self.table.is_refilled());
        for uncommitted in kept.into_iter().flat_map(|kept| &mut kept.in_sync) {
            let key = match &*uncommitted.entry.effect {
                Effect::Rows { id, changes, .. } => changes.iter().last().map(|(address, _)| Key::of_row(*id, address)),
                Effect::Packed { pack, .. } => pack.bounds().map(|[_, last]| last.clone()),
                effect => effect.key().cloned(),
            };
            uncommitted.is_refilled |= key.is_some_and(|key| !self.table.is_old(&key));
        }
    }

    /// The newest history that this copy has followed.
    pub(super) fn newest_history(&self) -> History {
        let mut history = self.history.clone();
        history.end_at(self.applied);
        let runs = self.tail.runs().into_iter().filter(|run| run.seq > self.applied.seq);
        runs.for_each(|run| history.end_at(run));
        self.kept.iter().for_each(|kept| history.keep_newer(kept.history.clone()));
        history
    }

    /// The record makes this copy of the reserve the primary. It first asks the other copies for newer data.
    pub(super) fn reconcile(&mut self, now: Instant, nodes: &[Option<NodeId>], out: &mut Vec<Output>) {
        self.keep_uncommitted();
        self.role = ReplicaRole::Reserve;
        let mut reconciliation = self.reconciliation.take().unwrap_or_else(|| self.begin_reunion());
        let wanted = self.record.reserve.sources.iter().filter_map(|slot| nodes.get(slot.index()).copied().flatten());
        let mut known = std::mem::take(&mut reconciliation.sources);
        let source = |node| match known.iter().position(|source| source.node == node) {
            Some(place) => known.swap_remove(place),
            None => SourceData { node, ..SourceData::default() },
        };
        reconciliation.sources = wanted.filter(|node| !reconciliation.heard.contains(node)).map(source).collect();
        self.discard_sources(known);
        reconciliation.nodes = nodes.to_vec();
        reconciliation.maybe_end_comparison();
        self.reconciliation = Some(reconciliation);
        self.ask_again(now, out);
        self.maybe_become_primary(now, out);
    }

    fn begin_reunion(&mut self) -> Box<Reconciliation> {
        self.note_refilled();
        self.table.end_refill();
        self.table.begin_scan();
        self.following.filling = None;
        let compares = forbids(Rule::ReserveComparesHistories, self.level >= Level::THIRD);
        let own = self.kept.iter().flat_map(|kept| &kept.in_sync);
        Box::new(Reconciliation {
            nodes: Vec::new(),
            history: self.newest_history(),
            comparison: if compares { Comparison::UnderWay(Vec::new()) } else { Comparison::Impossible },
            sources: Vec::new(),
            heard: Vec::new(),
            unmerged: VecDeque::new(),
            merge_at: Instant::FAR,
            own_keys: own.filter_map(|it| it.entry.effect.key().cloned()).collect(),
            named: BTreeMap::new(),
        })
    }

    /// Whether the record of this copy's epoch names it as the primary. A reunion rests while its node is declared down.
    fn is_named_primary(&self) -> bool {
        self.record.epoch == self.epoch && self.record.primary == Some(self.options.me.slot)
    }

    /// When more of the newer data is to be merged; [`Instant::FAR`] if none waits.
    pub(super) fn merge_at(&self) -> Instant {
        self.reconciliation.as_ref().map_or(Instant::FAR, |reconciliation| reconciliation.merge_at)
    }

    /// Handles the timers of a copy that will be primary.
    pub(super) fn go_on_reconciling(&mut self, now: Instant, out: &mut Vec<Output>) {
        if self.following.nudge_at <= now {
            self.ask_again(now, out);
        }
        if self.merge_at() <= now {
            self.merge_step(now, out);
        }
    }

    /// This copy doesn't become primary in its epoch. Others may read its table now, so that must not have only a part of
    /// another copy's data: the rest is merged at once, however long that takes.
    pub(super) fn interrupt_reconciliation(&mut self, may_resume: bool, out: &mut Vec<Output>) {
        if is_enforced(Rule::ReserveMergesWholeCopies) {
            self.merge(usize::MAX, out);
        }
        if let Some(reconciliation) = self.reconciliation.take_if(|_| !may_resume) {
            self.discard_sources(reconciliation.sources);
        }
    }

    fn discard_sources(&mut self, sources: Vec<SourceData>) {
        let records = sources.iter().flat_map(|source| &source.records).map(Vec::len);
        let deleted = sources.iter().flat_map(|source| &source.deleted).map(Vec::len);
        self.table.discard(records.chain(deleted).sum(), 0, sources);
    }

    /// Asks the copies that haven't sent everything.
    fn ask_again(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(reconciliation) = self.reconciliation.as_ref().filter(|_| self.is_named_primary()) else { return };
        reconciliation.sources.iter().for_each(|source| self.ask(source.node, source.after.clone(), out));
        self.following.nudge_at = now + self.options.resend_after;
    }

    /// Asks a copy for what is missing next: its history, or its data after a key.
    fn ask(&self, to: NodeId, after: Option<Key>, out: &mut Vec<Output>) {
        let Some(reconciliation) = &self.reconciliation else { return };
        let (epoch, above) = (self.epoch, self.kept.as_ref().map_or(Version::ZERO, |kept| kept.through));
        let message = match &reconciliation.comparison {
            Comparison::Impossible => Message::AskNewer { epoch, above, after },
            Comparison::UnderWay(told) if told.contains(&to) => return,
            Comparison::UnderWay(_) => Message::AskHistory { epoch },
            Comparison::Done => {
                Message::AskNewerIn { epoch, above, after, history: Box::new(reconciliation.history.clone()) }
            }
        };
        out.push(Output::Send { to, message });
    }

    /// Whether `from` may ask as the primary of `epoch`. If so, this copy acks nothing from earlier primaries any more.
    fn yields_to(&mut self, from: NodeId, epoch: Epoch, out: &mut Vec<Output>) -> bool {
        if epoch < self.epoch {
            self.reject(from, out);
            return false;
        }
        let is_known = self.record.epoch == epoch || (self.epoch == epoch && self.following.primary.is_some());
        if is_known && self.following.primary != Some(from) {
            return false;
        }
        if epoch > self.epoch {
            self.fence(epoch, out);
        }
        true
    }

    /// Tells a copy that will be primary which history this one has followed.
    pub(super) fn on_ask_history(&mut self, from: NodeId, epoch: Epoch, out: &mut Vec<Output>) {
        if self.yields_to(from, epoch, out) {
            let history = Box::new(self.newest_history());
            out.push(Output::Send { to: from, message: Message::History { epoch, history } });
        }
    }

    /// Handles the history of another copy. After the last one, asks for their data.
    pub(super) fn on_history(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        history: History,
        out: &mut Vec<Output>,
    ) {
        let Some(reconciliation) = self.reconciliation.as_mut().filter(|_| epoch == self.epoch) else { return };
        let Comparison::UnderWay(told) = &mut reconciliation.comparison else { return };
        if told.contains(&from) || reconciliation.sources.iter().all(|source| source.node != from) {
            return;
        }
        told.push(from);
        reconciliation.history.keep_newer(history);
        if reconciliation.maybe_end_comparison() {
            self.ask_again(now, out);
        }
    }

    /// Sends a copy that will be primary the next part of the newer data.
    pub(super) fn on_ask_newer(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        wanted: Wanted,
        out: &mut Vec<Output>,
    ) {
        if self.yields_to(from, epoch, out) {
            out.push(Output::Send { to: from, message: self.newer(now, wanted) });
        }
    }

    /// The wanted data of this copy, as much as fits into one message.
    fn newer(&self, now: Instant, Wanted { above, after, history }: Wanted) -> Message {
        // The copy that asks was in sync, too, so it has all acknowledged effects of in-sync copies.
        let is_learner = self.role == ReplicaRole::Learner;
        let in_tail = self.uncommitted_entries().filter(|_| is_learner).map(|(seq, entry)| Uncommitted::of(seq, entry));
        let learnt = self.kept.iter().flat_map(|kept| kept.learnt.iter().cloned());
        let kept = learnt.chain(in_tail).filter(|it| !it.is_dropped_by(&history)).map(|it| it.entry);
        // The copy that asks may have seen an older effect's key deleted since.
        let entries: Vec<Entry> = kept.filter(|entry| entry.effect.version() > above).collect();
        let (mut newest, mut reached) = self.newer_in_table(now, above, after.as_ref());
        // Effects that aren't applied yet, as a separate table.
        let mut pending = Table::default();
        pending.begin_scan();
        let is_in_part =
            |key: &Key| Some(key) > after.as_ref() && reached.as_ref().is_none_or(|reached| key <= reached);
        let matters = |entry: &&Entry| match &*entry.effect {
            Effect::Rows { id, changes, .. } => {
                changes.iter().any(|(address, _)| is_in_part(&Key::of_row(*id, address)))
            }
            Effect::Packed { pack, .. } => pack.bounds().is_some_and(|[first, last]| {
                let is_beside = Some(last) <= after.as_ref() || reached.as_ref().is_some_and(|reached| first > reached);
                !is_beside || last.whole_collection().is_some()
            }),
            effect => effect.key().is_none_or(|it| is_in_part(it) || !it.is_storable()),
        };
        entries.iter().filter(matters).for_each(|entry| pending.merge(entry.received, &entry.effect));
        let state = |stored: &Stored| (stored.key(), stored.version(), Some(ScannedRecord::of(now, stored)));
        // Stored replies sort after all records.
        let tables = [&self.table, &pending].into_iter().filter(|_| reached.is_none());
        let replies: Vec<_> = tables.flat_map(|table| self.newer_replies(now, table, above, after.as_ref())).collect();
        let written = pending.walk(after.as_ref()).map(|stored| state(&stored)).chain(replies);
        let deleted = pending.deleted(after.as_ref());
        let others = written.chain(deleted.map(|(key, version)| (key.clone(), version, None)));
        for (key, version, record) in others.filter(|(key, ..)| reached.as_ref().is_none_or(|reached| key <= reached)) {
            let known = newest.entry(key).or_insert((Version::ZERO, None));
            if known.0 <= version {
                *known = (version, record);
            }
        }
        // All of that may be too much for one message, because there may be many large uncommitted effects.
        let (mut records, mut deleted, mut bytes, mut last) = (Vec::new(), Vec::new(), 0, None);
        for (key, (version, record)) in newest {
            if bytes >= self.options.scan_chunk_bytes {
                reached = last;
                break;
            }
            last = Some(key.clone());
            match record {
                Some(record) => {
                    bytes += size_of_record(&record);
                    records.push(record);
                }
                None => {
                    bytes += key.as_bytes().len() + size_of::<ScannedRecord>();
                    deleted.push((key, version));
                }
            }
        }
        let (recent, reached) =
            if reached.is_none() { self.dedup_page(now, after.as_ref(), &entries) } else { (Vec::new(), reached) };
        Message::Newer { epoch: self.epoch, after: after.into(), records, deleted, reached: reached.into(), recent }
    }

    /// The next stored replies of `table` above a version. They are one more than fit, so that the message says where to go on.
    fn newer_replies(
        &self,
        now: Instant,
        table: &Table,
        above: Version,
        after: Option<&Key>,
    ) -> Vec<(Key, Version, Option<ScannedRecord>)> {
        let (mut replies, mut bytes) = (Vec::new(), 0);
        for reply in table.stored_replies(after).filter(|it| it.version() > above) {
            let (record, is_beyond) = (ScannedRecord::of(now, &reply), bytes >= self.options.scan_chunk_bytes);
            bytes += size_of_record(&record);
            replies.push((reply.key(), reply.version(), Some(record)));
            if is_beyond {
                break;
            }
        }
        replies
    }

    /// The records and deletes above a version in the next part of the table, and that part's last key if more follows.
    fn newer_in_table(&self, now: Instant, above: Version, after: Option<&Key>) -> (States, Option<Key>) {
        let (mut newest, mut bytes) = (States::new(), 0);
        let mut step = self.table.step(after, STEPS_PER_MESSAGE * self.options.step_records);
        while bytes < self.options.scan_chunk_bytes
            && let Some(stored) = step.find(|stored| stored.version() > above)
        {
            let record = ScannedRecord::of(now, &stored);
            bytes += size_of_record(&record);
            newest.insert(stored.key(), (stored.version(), Some(record)));
        }
        let mut reached = step.reached();
        let is_in_part = |(key, _): &(&Key, Version)| reached.as_ref().is_none_or(|reached| *key <= reached);
        let deleted = self.table.deleted(after).take_while(is_in_part).take(self.options.step_records);
        let deleted: Vec<(&Key, Version)> = deleted.collect();
        if let Some((last, _)) = deleted.last().filter(|_| deleted.len() == self.options.step_records) {
            newest.retain(|key, _| key <= *last);
            reached = Some((*last).clone());
        }
        let deleted = deleted.into_iter().filter(|(_, version)| *version > above);
        newest.extend(deleted.map(|(key, version)| (key.clone(), (version, None))));
        (newest, reached)
    }

    /// The next page of recent writes with idempotency keys, and its end if more follow. The last has those in `entries`.
    fn dedup_page(&self, now: Instant, after: Option<&Key>, entries: &[Entry]) -> (Vec<Aged>, Option<Key>) {
        let count_max = self.options.dedup_entries_max(self.level);
        let page = self.table.recent().map(|recent| recent.page(now, after, Instant::FAR, count_max));
        let (mut page, reached) = page.unwrap_or_default();
        let of = |entry: &Entry| {
            let done = Remembered { marked: entry.effect.dedup_entry()?, version: entry.effect.version() };
            Some(Aged { done, age_ms: now.since(entry.received).as_millis() as u64 })
        };
        if reached.is_none() {
            // Each gateway's writes are merged together.
            let mut pending: Vec<Aged> = entries.iter().filter_map(of).collect();
            pending.sort_by_key(|aged| aged.done.marked.once.gateway_and_number());
            page.append(&mut pending);
        }
        (page, reached)
    }

    /// Handles the newer data of another copy.
    pub(super) fn on_newer(&mut self, now: Instant, from: NodeId, message: Newer, out: &mut Vec<Output>) {
        let Newer { epoch, after, records, deleted, reached, recent } = message;
        let Some(reconciliation) = self.reconciliation.as_mut().filter(|_| epoch == self.epoch) else { return };
        let is_asked = |source: &SourceData| source.node == from && source.after == after;
        let Some(place) = reconciliation.sources.iter().position(is_asked) else { return };
        let source = &mut reconciliation.sources[place];
        source.records.extend((!records.is_empty()).then_some(records));
        source.deleted.extend((!deleted.is_empty()).then_some(deleted));
        source.recent.extend((!recent.is_empty()).then_some(recent));
        if reached.is_some() {
            source.after.clone_from(&reached);
            return self.ask(from, reached, out);
        }
        let source = SourceData { ended_at: now, ..reconciliation.sources.remove(place) };
        reconciliation.unmerged.push_back(source);
        reconciliation.heard.push(from);
        self.merge_step(now, out);
    }

    /// Merges a part of the newer data, and becomes primary after the last one.
    fn merge_step(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.merge(self.options.step_records, out);
        if let Some(reconciliation) = self.reconciliation.as_mut().filter(|it| !it.unmerged.is_empty()) {
            reconciliation.merge_at = now + MERGE_EVERY;
        }
        self.maybe_become_primary(now, out);
    }

    /// Puts about `count_max` records, deletes and idempotency keys of complete sources into the table.
    fn merge(&mut self, count_max: usize, out: &mut Vec<Output>) {
        let Some(reconciliation) = self.reconciliation.as_deref_mut() else { return };
        let Reconciliation { unmerged, merge_at, own_keys, named, .. } = reconciliation;
        let mut name = |key: Key, version: Version| {
            self.version_max = self.version_max.max(version);
            if own_keys.contains(&key) || key.whole_database().is_some() {
                let highest = named.entry(key).or_default();
                *highest = version.max(*highest);
            }
        };
        let is_sane = |version: Version| version.0 < super::COUNTER_SANE_MAX;
        // A node of release 0.2.0 also sends older effects, whose keys may have been deleted since.
        let through = self.kept.as_ref().map_or(Version::ZERO, |kept| kept.through);
        let is_newer = |version: Version| version > through && is_sane(version);
        let (mut count, mut rotten) = (0, Vec::new());
        while let Some(source) = unmerged.front_mut().filter(|_| count < count_max) {
            let at = source.ended_at;
            // Deletes first: a flush is quick while its database has no newer records.
            if let Some(deleted) = source.deleted.pop_front() {
                count += deleted.len();
                for (key, version) in deleted.into_iter().filter(|(_, version)| is_newer(*version)) {
                    self.table.merge(at, &Effect::Delete { key: key.clone(), version, expired: false, marked: None });
                    name(key, version);
                }
            } else if let Some(records) = source.records.pop_front() {
                count += records.len();
                for scanned in records.into_iter().filter(|scanned| is_newer(scanned.version)) {
                    let record = scanned.to_record(at);
                    if RecordHash::of(&scanned.key, &record) != scanned.hash {
                        rotten.push((scanned.key.clone(), scanned.version));
                    }
                    self.table.insert_hashed(&scanned.key, record, scanned.hash);
                    name(scanned.key, scanned.version);
                }
            } else if let Some(mut recent) = source.recent.pop_front() {
                count += recent.len();
                recent.retain(|aged| is_sane(aged.done.version));
                self.table.remember_page(at, &recent);
            } else {
                unmerged.pop_front();
            }
        }
        *merge_at = Instant::FAR;
        self.handle_rotten(rotten, out);
    }

    /// Splits own effects that aren't known to be dropped: first those on keys with a later write, unless the history is
    /// known to contain them, then the others.
    fn sort_out(
        &self,
        reconciliation: &Reconciliation,
        effects: Vec<Uncommitted>,
    ) -> (Vec<Uncommitted>, Vec<Uncommitted>) {
        // Another copy may have named a key only because it heard of one more commit than this one.
        let mut overwritten: BTreeSet<&Key> = reconciliation.named.keys().collect();
        for effect in effects.iter().map(|it| &it.entry.effect) {
            let Some(key) = effect.key().filter(|key| reconciliation.named.get(*key) == Some(&effect.version())) else {
                continue;
            };
            if self.table.read(key).map(Stored::value) == effect.value().map(|value| &value[..]) {
                overwritten.remove(key);
            }
        }
        effects.into_iter().partition(|it| {
            let is_placed =
                forbids(Rule::ReserveKeepsOneHistory, reconciliation.history.contains(it.position).is_some());
            let is_flushed =
                |key: &Key| key.space().database().is_some_and(|it| overwritten.contains(&Key::all_of(it)));
            let is_overwritten = it.entry.effect.key().is_some_and(|key| overwritten.contains(key) || is_flushed(key));
            (is_overwritten && !(is_placed && reconciliation.comparison == Comparison::Done))
                || (it.is_refilled && !is_placed)
        })
    }

    /// Becomes primary once all other copies have sent everything.
    fn maybe_become_primary(&mut self, now: Instant, out: &mut Vec<Output>) {
        let is_named = self.is_named_primary();
        let is_complete = |it: &mut Box<Reconciliation>| is_named && it.sources.is_empty() && it.unmerged.is_empty();
        let Some(reconciliation) = self.reconciliation.take_if(is_complete) else { return };
        let ReserveTail { in_sync, learnt, .. } = self.kept.take().map(|kept| *kept).unwrap_or_default();
        let is_kept = |it: &Uncommitted| !it.is_dropped_by(&reconciliation.history);
        let (superseded, own) = self.sort_out(&reconciliation, in_sync.into_iter().filter(is_kept).collect());
        // If a change of a run is superseded, it is unknown whether its replies were ever true.
        let places: BTreeSet<Seq> = superseded.iter().map(|it| it.position.seq).collect();
        let (in_doubt, own): (Vec<_>, Vec<_>) = own.into_iter().partition(|it| {
            let changes = it.position.seq..=Seq(it.position.seq.0 + u64::from(it.entry.effect.left_after(0)));
            matches!(*it.entry.effect, Effect::Run { .. }) && places.range(changes).next().is_some()
        });
        for key in in_doubt.iter().filter_map(|it| it.entry.effect.idempotency_key()) {
            self.unsure.get_or_insert_default().0.push((now, key));
        }
        // A patient client may ask only when another copy is primary, and stored replies reach that.
        for Uncommitted { entry, .. } in &in_doubt {
            if let Effect::Run { version, run, .. } = &*entry.effect
                && let Some(run) = run.in_doubt()
            {
                self.table.merge(now, &Effect::Run { version: *version, count: 0, run, published: Vec::new() });
            }
        }
        let learnt = learnt.into_iter().filter(|it| !it.is_refilled && is_kept(it));
        for Uncommitted { entry, .. } in own.into_iter().chain(learnt) {
            self.version_max = self.version_max.max(entry.effect.version());
            self.table.merge(entry.received, &entry.effect);
        }
        for marked in superseded.iter().filter_map(|it| it.entry.effect.dedup_entry()) {
            // The key has a later write, so it is unknown whether this one took effect before it.
            if self.table.recent().is_none_or(|recent| recent.find(&marked.once).is_none()) {
                self.unsure.get_or_insert_default().0.push((now, marked.once.key));
            }
        }
        // If it has to ask again, older records must not come back whose deletes it has forgotten by then.
        self.applied_version = self.version_max;
        // An operator may have let it go on without one of the copies.
        self.may_be_partial = true;
        self.number_from(Position::new(Epoch::ZERO, first_after_loss(self.epoch)));
        let registered = |slot: Slot| reconciliation.nodes.get(slot.index()).copied().flatten();
        self.become_primary(now, &registered, out);
    }
}

impl Reconciliation {
    /// Chooses the history once all sources have sent theirs. Returns whether that happened now.
    fn maybe_end_comparison(&mut self) -> bool {
        let Comparison::UnderWay(told) = &self.comparison else { return false };
        let is_done = self.sources.iter().all(|source| told.contains(&source.node));
        if is_done {
            self.comparison = Comparison::Done;
        }
        is_done
    }
}

fn size_of_record(record: &ScannedRecord) -> usize {
    record.key.as_bytes().len() + record.value.len() + size_of::<ScannedRecord>()
}
