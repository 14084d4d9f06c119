//! The reserve: copies that left the in-sync set and still count, and how one of them becomes primary.
//!
//! ```text
//!  complete copy, to become primary           another copy of the reserve, perhaps incomplete
//!    │ AskNewer(epoch, above) ───────────────▶ │ fences every lower epoch
//!    │ ◀──── Newer(records, deletes, marks) ── │ its data above that version, by key, until the end
//!    │ … from all of them
//!    │ adds its own uncommitted effects, if no other copy has named their keys
//!    │ becomes primary; numbers continue after all earlier ones
//! ```
//!
//! Versions show which data is newer, because they rise with every acknowledged effect. The copy's own uncommitted
//! effects may have been dropped by the next primary, whose versions may be lower. So they count only for keys of which
//! no other copy knows a newer version.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{Message, ScannedRecord};
use super::tail::Entry;
use super::{Output, Replica, ReplicaRole, first_after_loss};
use crate::api::Key;
use crate::base::{Epoch, Instant, NodeId, Position, Slot, Version};
use crate::store::{Aged, Effect, RecordHash, Remembered, Table};

/// What a copy has besides its table.
#[derive(Clone, Debug, Default)]
pub(super) struct Kept {
    /// It has every acknowledged effect up to this version.
    through: Version,
    /// Effects that weren't known to be committed when it left the in-sync set. If they were acknowledged, all copies
    /// of that set had them.
    in_sync: Vec<Entry>,
    /// Effects that weren't known to be committed when a filling ended early. They may have been acknowledged because
    /// of this copy.
    learnt: Vec<Entry>,
}

/// A copy that collects newer data before it becomes primary.
#[derive(Clone, Debug)]
pub(super) struct Reunion {
    /// The registered nodes by slot.
    nodes: Vec<Option<NodeId>>,
    /// The copies that have more data, and the last key received from each.
    sources: Vec<(NodeId, Option<Key>)>,
    /// The copies that have sent everything.
    heard: Vec<NodeId>,
    /// All keys that they have named.
    named: BTreeSet<Key>,
}

impl Replica {
    /// Keeps uncommitted effects separately, because this copy leaves the in-sync set or its filling starts over.
    pub(super) fn keep_uncommitted(&mut self) {
        let was_in_sync = matches!(self.role, ReplicaRole::Backup | ReplicaRole::Primary);
        if !was_in_sync && self.role != ReplicaRole::Learner {
            return;
        }
        let uncommitted = self.uncommitted_entries();
        let mut uncommitted: Vec<Entry> = uncommitted.map(|(_, entry)| entry.clone()).collect();
        self.tail.truncate_after(self.applied.seq);
        self.following.detach(self.applied.seq);
        let kept = self.kept.get_or_insert_default();
        if was_in_sync {
            **kept = Kept { through: self.applied_version, in_sync: uncommitted, learnt: Vec::new() };
        } else {
            kept.learnt.append(&mut uncommitted);
        }
    }

    /// The record makes this copy of the reserve the primary. It first asks the other copies for newer data.
    pub(super) fn reunite(&mut self, now: Instant, nodes: &[Option<NodeId>], out: &mut Vec<Output>) {
        self.keep_uncommitted();
        self.role = ReplicaRole::Reserve;
        if self.reunion.is_none() {
            let kept = self.kept.get_or_insert_default();
            if self.table.is_refilled() {
                // Drop effects on keys that the filling has brought since.
                let table = &self.table;
                kept.in_sync.retain(|entry| entry.effect.key().is_none_or(|key| table.is_old(key)));
                self.table.end_refill();
            }
            self.table.begin_scan();
            std::mem::take(&mut kept.learnt).iter().for_each(|entry| self.table.apply(entry.received, &entry.effect));
            self.following.filling = None;
        }
        let wanted = self.record.reserve.sources.iter().filter_map(|slot| nodes.get(slot.index()).copied().flatten());
        let before = self.reunion.take().map(|reunion| *reunion);
        let mut reunion = before.unwrap_or_else(|| Reunion {
            nodes: Vec::new(),
            sources: Vec::new(),
            heard: Vec::new(),
            named: BTreeSet::new(),
        });
        let known = std::mem::take(&mut reunion.sources);
        let reached =
            |node: NodeId| known.iter().find(|(other, _)| *other == node).and_then(|(_, after)| after.clone());
        reunion.sources =
            wanted.filter(|node| !reunion.heard.contains(node)).map(|node| (node, reached(node))).collect();
        reunion.nodes = nodes.to_vec();
        self.reunion = Some(Box::new(reunion));
        self.ask_again(now, out);
        self.maybe_take_office(now, out);
    }

    /// Asks the copies that haven't sent everything.
    pub(super) fn ask_again(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(reunion) = &self.reunion else { return };
        reunion.sources.iter().for_each(|(node, after)| self.ask_newer(*node, after.clone(), out));
        self.following.nudge_at = now + self.options.resend_after;
    }

    fn ask_newer(&self, to: NodeId, after: Option<Key>, out: &mut Vec<Output>) {
        let above = self.kept.as_ref().map_or(Version::ZERO, |kept| kept.through);
        out.push(Output::Send { to, message: Message::AskNewer { epoch: self.epoch, above, after } });
    }

    /// Handles the question of a copy that will be primary.
    pub(super) fn on_ask_newer(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        (above, after): (Version, Option<Key>),
        out: &mut Vec<Output>,
    ) {
        if epoch < self.epoch {
            self.reject(from, out);
            return;
        }
        let is_known = self.record.epoch == epoch || (self.epoch == epoch && self.following.primary.is_some());
        if is_known && self.following.primary != Some(from) {
            return;
        }
        if epoch > self.epoch {
            // From now on this copy acks nothing from other primaries.
            self.fence(epoch, out);
        }
        out.push(Output::Send { to: from, message: self.newer(now, above, after) });
    }

    /// The data of this copy above a version, as much as fits into one message.
    fn newer(&self, now: Instant, above: Version, after: Option<Key>) -> Message {
        // The copy that asks was in sync, too, so it has all acknowledged effects of in-sync copies.
        let is_learner = self.role == ReplicaRole::Learner;
        let uncommitted = self.uncommitted_entries().filter(|_| is_learner);
        let learnt = self.kept.iter().flat_map(|kept| &kept.learnt);
        let entries: Vec<&Entry> = learnt.chain(uncommitted.map(|(_, entry)| entry)).collect();
        // Effects that aren't applied yet, as a separate table.
        let mut pending = Table::default();
        pending.begin_scan();
        entries.iter().for_each(|entry| pending.apply(entry.received, &entry.effect));
        // The newest state of each key above that version, up to the end of the table's part.
        let (mut newest, mut bytes, mut reached) = (BTreeMap::new(), 0, None);
        for stored in self.table.scan(&[], after.as_ref()) {
            if bytes >= self.options.scan_chunk_bytes {
                break;
            }
            reached = Some(stored.key());
            if stored.version() > above {
                let record = ScannedRecord::of(now, stored);
                bytes += size_of_record(&record);
                newest.insert(stored.key(), (stored.version(), Some(record)));
            }
        }
        let is_last = reached.as_ref().is_none_or(|key| self.table.scan(&[], Some(key)).next().is_none());
        reached = reached.filter(|_| !is_last);
        let written = pending.scan(&[], after.as_ref());
        let written = written.map(|stored| (stored.key(), stored.version(), Some(ScannedRecord::of(now, stored))));
        let deleted = self.table.deleted(after.as_ref()).filter(|(_, version)| *version > above);
        let deleted = deleted.chain(pending.deleted(after.as_ref()));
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
        let recent = if reached.is_none() { self.marks(now, &entries) } else { Vec::new() };
        Message::Newer { epoch: self.epoch, after: after.into(), records, deleted, reached: reached.into(), recent }
    }

    /// The recent writes with idempotency keys, including those in `entries`.
    fn marks(&self, now: Instant, entries: &[&Entry]) -> Vec<Aged> {
        let known = self.table.recent().map(|recent| recent.iter(now).collect::<Vec<_>>()).unwrap_or_default();
        let of = |entry: &&Entry| {
            let done = Remembered { marked: entry.effect.marked()?, version: entry.effect.version() };
            Some(Aged { done, age_ms: now.since(entry.received).as_millis() as u64 })
        };
        known.into_iter().chain(entries.iter().filter_map(of)).collect()
    }

    /// Handles the newer data of another copy.
    pub(super) fn on_newer(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        (after, reached): (Option<Key>, Option<Key>),
        (records, deleted, recent): (Vec<ScannedRecord>, Vec<(Key, Version)>, Vec<Aged>),
        out: &mut Vec<Output>,
    ) {
        let Some(reunion) = self.reunion.as_mut().filter(|_| epoch == self.epoch) else { return };
        let Some(place) = reunion.sources.iter().position(|source| *source == (from, after.clone())) else { return };
        let is_sane = |version: Version| version.0 < super::COUNTER_SANE_MAX;
        let mut rotten = Vec::new();
        for scanned in records.into_iter().filter(|scanned| is_sane(scanned.version)) {
            let record = scanned.to_record(now);
            if RecordHash::of(&scanned.key, &record) != scanned.hash {
                rotten.push((scanned.key.clone(), scanned.version));
            }
            self.version_max = self.version_max.max(scanned.version);
            self.table.insert_hashed(&scanned.key, record, scanned.hash);
            reunion.named.insert(scanned.key);
        }
        for (key, version) in deleted.into_iter().filter(|(_, version)| is_sane(*version)) {
            self.version_max = self.version_max.max(version);
            self.table.apply(now, &Effect::Delete { key: key.clone(), version, expired: false, marked: None });
            reunion.named.insert(key);
        }
        let sane = recent.into_iter().rev().filter(|aged| is_sane(aged.done.version));
        sane.for_each(|aged| self.table.remember_aged(now, aged));
        match reached {
            Some(reached) => {
                reunion.sources[place].1 = Some(reached.clone());
                self.ask_newer(from, Some(reached), out);
            }
            None => {
                reunion.sources.remove(place);
                reunion.heard.push(from);
            }
        }
        self.handle_rotten(rotten, out);
        self.maybe_take_office(now, out);
    }

    /// Becomes primary once all other copies have sent everything.
    fn maybe_take_office(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(reunion) = self.reunion.take_if(|reunion| reunion.sources.is_empty()) else { return };
        let own = self.kept.take().map(|kept| kept.in_sync).unwrap_or_default();
        let is_superseded = |entry: &&Entry| entry.effect.key().is_some_and(|key| reunion.named.contains(key));
        for marked in own.iter().filter(is_superseded).filter_map(|entry| entry.effect.marked()) {
            // The key has a later write, so it is unknown whether this one took effect before it.
            if self.table.recent().is_none_or(|recent| recent.find(&marked.once).is_none()) {
                self.unsure.get_or_insert_default().0.push((now, marked.once.key));
            }
        }
        for entry in own.iter().filter(|entry| !is_superseded(entry)) {
            self.version_max = self.version_max.max(entry.effect.version());
            self.table.apply(entry.received, &entry.effect);
        }
        self.number_from(Position::new(Epoch::ZERO, first_after_loss(self.epoch)));
        let registered = |slot: Slot| reunion.nodes.get(slot.index()).copied().flatten();
        self.become_primary(now, &registered, out);
    }
}

fn size_of_record(record: &ScannedRecord) -> usize {
    record.key.as_bytes().len() + record.value.len() + size_of::<ScannedRecord>()
}
