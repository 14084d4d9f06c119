//! How a copy of the reserve collects newer data from the other copies, and merges it with its own, before it serves.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Epoch, Feature, Instant, Level, NodeId, Seq, Slot, SlotSet, Version};

use super::state::{Reserve, Uncommitted};
use crate::replica::dedup::InDoubtWrites;
use crate::replica::effect_log::EffectLog;
use crate::replica::message::{Message, ScannedRecord};
use crate::replica::{COUNTER_SANE_MAX, History, Output};
use crate::store::{Aged, Effect, RecordHash, Stored, Table};

/// The pause between two steps in which newer data is merged. Other partitions of the shard get their turn in it.
const MERGE_EVERY: Duration = Duration::from_micros(100);

/// The state of a copy that collects newer data before it becomes primary. The copies that it asks are its *sources*.
#[derive(Clone, Debug)]
pub(in crate::replica) struct Reconciliation {
    /// The registered nodes by slot.
    nodes: Vec<Option<NodeId>>,
    /// The newest history that is known.
    history: History,
    comparison: Comparison,
    /// The sources that haven't sent all their data yet.
    sources: Vec<SourceData>,
    /// The copies that have sent everything.
    heard: Vec<NodeId>,
    /// The complete data of sources, as far as it isn't in the table yet.
    unmerged: VecDeque<SourceData>,
    merge_at: Instant,
    /// The keys of this copy's uncommitted effects.
    own_keys: BTreeSet<Key>,
    /// The highest version that a source has sent for each of `own_keys`, and for each flush of a database.
    named: BTreeMap<Key, Version>,
}

/// The data that one source has sent so far. It is merged only once it is complete: if the partition went on without
/// the source, a part of its data could be half a batch.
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
    /// The listed copies have sent their histories. No data is asked for yet.
    UnderWay(Vec<NodeId>),
    /// The history is chosen. A copy that comes up later has no acknowledged write that the others lack.
    Done,
}

/// The fields of [`Message::Newer`].
pub(in crate::replica) struct Newer {
    pub(in crate::replica) epoch: Epoch,
    pub(in crate::replica) after: Option<Key>,
    pub(in crate::replica) records: Vec<ScannedRecord>,
    pub(in crate::replica) deleted: Vec<(Key, Version)>,
    pub(in crate::replica) reached: Option<Key>,
    pub(in crate::replica) recent: Vec<Aged>,
}

impl Reconciliation {
    pub(super) fn new(reserve: &Reserve, log: &EffectLog, level: Level) -> Self {
        let compares = forbids(Rule::ReserveComparesHistories, level.has(Feature::CopyHistories));
        Self {
            nodes: Vec::new(),
            history: reserve.newest_history(log),
            comparison: if compares { Comparison::UnderWay(Vec::new()) } else { Comparison::Impossible },
            sources: Vec::new(),
            heard: Vec::new(),
            unmerged: VecDeque::new(),
            merge_at: Instant::FAR,
            own_keys: reserve.in_sync_keys().cloned().collect(),
            named: BTreeMap::new(),
        }
    }

    /// The registered node in `slot`.
    pub(super) fn node(&self, slot: Slot) -> Option<NodeId> {
        self.nodes.get(slot.index()).copied().flatten()
    }

    /// When the next part of the newer data is to be merged; [`Instant::FAR`] if none waits.
    pub(in crate::replica) const fn merge_at(&self) -> Instant {
        self.merge_at
    }

    /// Whether all sources have sent their data, and all of it is in the table.
    pub(super) fn is_complete(&self) -> bool {
        self.sources.is_empty() && self.unmerged.is_empty()
    }

    /// Takes the sources from a new record. The incomplete data of a copy that is no longer a source is dropped.
    pub(super) fn set_sources(&mut self, slots: SlotSet, nodes: &[Option<NodeId>], table: &mut Table) {
        let wanted = slots.iter().filter_map(|slot| nodes.get(slot.index()).copied().flatten());
        let mut known = std::mem::take(&mut self.sources);
        let source = |node| match known.iter().position(|source| source.node == node) {
            Some(place) => known.swap_remove(place),
            None => SourceData { node, ..SourceData::default() },
        };
        self.sources = wanted.filter(|node| !self.heard.contains(node)).map(source).collect();
        discard_sources(known, table);
        self.nodes = nodes.to_vec();
        self.maybe_end_comparison();
    }

    /// Gives up, and hands the incomplete data to the garbage of `table`.
    pub(super) fn discard(self, table: &mut Table) {
        discard_sources(self.sources, table);
    }

    /// Asks each source that hasn't sent everything for its data above the version `above`.
    pub(super) fn ask_all(&self, epoch: Epoch, above: Version, out: &mut Vec<Output>) {
        self.sources.iter().for_each(|source| self.ask(source.node, source.after.clone(), epoch, above, out));
    }

    /// Asks a source for what is missing next: its history, or its data after a key.
    fn ask(&self, to: NodeId, after: Option<Key>, epoch: Epoch, above: Version, out: &mut Vec<Output>) {
        let message = match &self.comparison {
            Comparison::Impossible => Message::AskNewer { epoch, above, after },
            Comparison::UnderWay(told) if told.contains(&to) => return,
            Comparison::UnderWay(_) => Message::AskHistory { epoch },
            Comparison::Done => Message::AskNewerIn { epoch, above, after, history: Box::new(self.history.clone()) },
        };
        out.push(Output::Send { to, message });
    }

    /// Handles the history of a source. Returns whether it was the last one that was missing.
    pub(super) fn on_history(&mut self, from: NodeId, history: History) -> bool {
        let Comparison::UnderWay(told) = &mut self.comparison else { return false };
        if told.contains(&from) || self.sources.iter().all(|source| source.node != from) {
            return false;
        }
        told.push(from);
        self.history.keep_newer(history);
        self.maybe_end_comparison()
    }

    /// Settles on the newest history once all sources have sent theirs. Returns whether that happened now.
    fn maybe_end_comparison(&mut self) -> bool {
        let Comparison::UnderWay(told) = &self.comparison else { return false };
        let is_done = self.sources.iter().all(|source| told.contains(&source.node));
        if is_done {
            self.comparison = Comparison::Done;
        }
        is_done
    }

    /// Keeps a part of a source's data, and asks for the next part. Returns whether that source has sent everything now.
    pub(super) fn on_newer(
        &mut self,
        now: Instant,
        from: NodeId,
        message: Newer,
        above: Version,
        out: &mut Vec<Output>,
    ) -> bool {
        let Newer { epoch, after, records, deleted, reached, recent } = message;
        let is_asked = |source: &SourceData| source.node == from && source.after == after;
        let Some(place) = self.sources.iter().position(is_asked) else { return false };
        let source = &mut self.sources[place];
        source.records.extend((!records.is_empty()).then_some(records));
        source.deleted.extend((!deleted.is_empty()).then_some(deleted));
        source.recent.extend((!recent.is_empty()).then_some(recent));
        if reached.is_some() {
            source.after.clone_from(&reached);
            self.ask(from, reached, epoch, above, out);
            return false;
        }
        let source = SourceData { ended_at: now, ..self.sources.remove(place) };
        self.unmerged.push_back(source);
        self.heard.push(from);
        true
    }

    /// Puts about `count_max` records, deletes and dedup entries of complete sources into `table`. Records and deletes
    /// up to the version `through` are skipped. Returns the records that arrived damaged.
    pub(super) fn merge(
        &mut self,
        count_max: usize,
        through: Version,
        table: &mut Table,
        version_max: &mut Version,
    ) -> Vec<(Key, Version)> {
        let Self { unmerged, merge_at, own_keys, named, .. } = self;
        let mut name = |key: Key, version: Version| {
            *version_max = version.max(*version_max);
            if own_keys.contains(&key) || key.whole_database().is_some() {
                let highest = named.entry(key).or_default();
                *highest = version.max(*highest);
            }
        };
        let is_sane = |version: Version| version.0 < COUNTER_SANE_MAX;
        // A node of release 0.2.0 also sends older effects, whose keys may have been deleted since.
        let is_newer = |version: Version| version > through && is_sane(version);
        let (mut count, mut rotten) = (0, Vec::new());
        while let Some(source) = unmerged.front_mut().filter(|_| count < count_max) {
            let at = source.ended_at;
            // Deletes first: a flush is quick while its database has no newer records.
            if let Some(deleted) = source.deleted.pop_front() {
                count += deleted.len();
                for (key, version) in deleted.into_iter().filter(|(_, version)| is_newer(*version)) {
                    table.merge(at, &Effect::Delete { key: key.clone(), version, expired: false, marked: None });
                    name(key, version);
                }
            } else if let Some(records) = source.records.pop_front() {
                count += records.len();
                for scanned in records.into_iter().filter(|scanned| is_newer(scanned.version)) {
                    let record = scanned.to_record(at);
                    if RecordHash::of(&scanned.key, &record) != scanned.hash {
                        rotten.push((scanned.key.clone(), scanned.version));
                    }
                    table.insert_hashed(&scanned.key, record, scanned.hash);
                    name(scanned.key, scanned.version);
                }
            } else if let Some(mut recent) = source.recent.pop_front() {
                count += recent.len();
                recent.retain(|aged| is_sane(aged.done.version));
                table.remember_page(at, &recent);
            } else {
                unmerged.pop_front();
            }
        }
        *merge_at = Instant::FAR;
        rotten
    }

    /// Sets the timer for the next merge, if data is left.
    pub(super) fn merge_soon(&mut self, now: Instant) {
        if !self.unmerged.is_empty() {
            self.merge_at = now + MERGE_EVERY;
        }
    }

    /// The last step: applies the effects that `reserve` has set aside, as far as the newest history has them. Writes
    /// whose outcome can't be told go to `doubts`.
    pub(super) fn merge_own(
        &self,
        now: Instant,
        reserve: &mut Reserve,
        table: &mut Table,
        doubts: &mut InDoubtWrites,
        version_max: &mut Version,
    ) {
        let (in_sync, learnt) = reserve.take_effects();
        let is_kept = |kept: &Uncommitted| !kept.is_dropped_by(&self.history);
        let (superseded, own) = self.sort_out(table, in_sync.into_iter().filter(is_kept).collect());
        // If a later write has superseded one of a run's changes, nobody can tell whether the run ever took effect.
        let places: BTreeSet<Seq> = superseded.iter().map(|kept| kept.position.seq).collect();
        let (in_doubt, own): (Vec<_>, Vec<_>) = own.into_iter().partition(|kept| {
            let changes = kept.position.seq..=Seq(kept.position.seq.0 + u64::from(kept.entry.effect.left_after(0)));
            matches!(*kept.entry.effect, Effect::Run { .. }) && places.range(changes).next().is_some()
        });
        for key in in_doubt.iter().filter_map(|kept| kept.entry.effect.idempotency_key()) {
            doubts.insert(now, key);
        }
        // Store "unknown" as the replies of these runs. A client with a long patience may retry only after the next
        // failover, and stored replies reach the next primary, while `doubts` doesn't.
        for Uncommitted { entry, .. } in &in_doubt {
            if let Effect::Run { version, run, .. } = &*entry.effect
                && let Some(run) = run.in_doubt()
            {
                table.merge(now, &Effect::Run { version: *version, count: 0, run, published: Vec::new() });
            }
        }
        let learnt = learnt.into_iter().filter(|kept| !kept.is_refilled && is_kept(kept));
        for Uncommitted { entry, .. } in own.into_iter().chain(learnt) {
            *version_max = entry.effect.version().max(*version_max);
            table.merge(entry.received, &entry.effect);
        }
        for dedup_entry in superseded.iter().filter_map(|kept| kept.entry.effect.dedup_entry()) {
            // The key has a later write, so it is unknown whether this write took effect before that one.
            if table.recent().is_none_or(|recent| recent.find(&dedup_entry.once).is_none()) {
                doubts.insert(now, dedup_entry.once.key);
            }
        }
    }

    /// Splits this copy's uncommitted effects into those that are superseded and those to apply. An effect is
    /// superseded if a source has another write to its key, or a refill has replaced the key, unless the history is
    /// known to contain the effect.
    fn sort_out(&self, table: &Table, effects: Vec<Uncommitted>) -> (Vec<Uncommitted>, Vec<Uncommitted>) {
        // A source may have sent the very same write, because it heard of one more commit than this copy. That is no
        // overwrite.
        let mut overwritten: BTreeSet<&Key> = self.named.keys().collect();
        for effect in effects.iter().map(|own| &own.entry.effect) {
            let Some(key) = effect.key().filter(|key| self.named.get(*key) == Some(&effect.version())) else {
                continue;
            };
            if table.read(key).map(Stored::value) == effect.value().map(|value| &value[..]) {
                overwritten.remove(key);
            }
        }
        effects.into_iter().partition(|own| {
            let is_placed = forbids(Rule::ReserveKeepsOneHistory, self.history.contains(own.position).is_some());
            let is_flushed =
                |key: &Key| key.space().database().is_some_and(|database| overwritten.contains(&Key::all_of(database)));
            let is_overwritten = own.entry.effect.key().is_some_and(|key| overwritten.contains(key) || is_flushed(key));
            (is_overwritten && !(is_placed && self.comparison == Comparison::Done)) || (own.is_refilled && !is_placed)
        })
    }
}

fn discard_sources(sources: Vec<SourceData>, table: &mut Table) {
    let records = sources.iter().flat_map(|source| &source.records).map(Vec::len);
    let deleted = sources.iter().flat_map(|source| &source.deleted).map(Vec::len);
    table.discard(records.chain(deleted).sum(), 0, sources);
}
