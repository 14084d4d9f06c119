//! Salvage: a primary checks and mends all collections after writes may have been lost.
//!
//! A copy that was only partly filled, or was merged from data of different ages, may have a head without all its rows,
//! or rows without a head. So when such a copy becomes primary, it reads all records once. A collection that lacks rows
//! keeps its remaining members under a new head, and its key is logged. Rows without a head are dropped. Of two heads
//! that name the same rows, the older one is deleted. Until then, commands refuse such a collection.
//!
//! The primary may die before it has finished. So the copies that it fills inherit the duty, until some primary has
//! read all records and found nothing to mend.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jumpgate_collections::{Collection, Head, Rows};
use jumpgate_types::api::{CollectionId, ContentType, Key};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Feature, Instant};

use super::ordered::{Current, Decided, Ordered, rows_named_by};
use super::{Damage, Fault, Output, Replica};
use crate::store::{Effect, Step, Stored, Table};

/// The pause between two steps.
const STEP_EVERY: Duration = Duration::from_millis(1);

/// How far a primary's salvage has come.
#[derive(Clone, Debug, Default)]
pub(super) struct Salvage {
    /// The last key that was read.
    after: Option<Key>,
    /// The collections for which no head was found so far; `None` before the first step.
    headless: Option<BTreeSet<CollectionId>>,
    /// For each other collection, the key of the last head that was found.
    heads: BTreeMap<CollectionId, Key>,
    /// Keys whose heads have named the same rows. A copy may have one from before a rename, and one from after it.
    twins: Vec<[Key; 2]>,
    /// The keys whose heads were written since the last step.
    written: BTreeSet<Key>,
    /// Whether the salvage has mended anything.
    has_found: bool,
    at: Instant,
}

impl Salvage {
    /// Notes a newly ordered effect, because it may move a head to a key that the salvage has already passed.
    pub(super) fn note(&mut self, effect: &Effect) {
        let Some(id) = rows_named_by(effect) else {
            return effect.unpacked().iter().for_each(|change| self.note(change));
        };
        self.headless.iter_mut().for_each(|headless| _ = headless.remove(&id));
        self.written.extend(effect.key().filter(|_| is_enforced(Rule::SalvageFollowsMovedHeads)).cloned());
    }

    /// Reads the next records. Returns the keys whose heads may not fit their rows.
    fn find_suspects(&mut self, table: &Table, step_records: usize) -> BTreeSet<Key> {
        let after = self.after.take();
        let mut suspects = std::mem::take(&mut self.written);
        let mut step = Step::of(table.scan(&[], after.as_ref()), step_records);
        for stored in step.by_ref().filter(|stored: &&Stored| stored.content_type().is_some()) {
            let (Some(headless), Some((id, named))) = (&mut self.headless, stored.rows()) else { continue };
            if !stored.is_sound() {
                // A damaged head may turn out to name any collection, so no rows may be dropped as headless.
                headless.clear();
            } else if table.rows(id).map(Rows::sum) != Some(named.sum) {
                suspects.insert(stored.key());
            }
            headless.remove(&id);
            self.twins.extend(self.heads.insert(id, stored.key()).map(|other| [other, stored.key()]));
        }
        self.after = step.reached();
        suspects
    }
}

impl Replica {
    /// The salvage that a new primary has to do, if any.
    pub(super) fn begin_salvage(&self, now: Instant) -> Option<Box<Salvage>> {
        let is_needed = self.may_be_partial && self.level.has(Feature::Collections) && !self.table.is_empty();
        let begin = || Box::new(Salvage { at: now + STEP_EVERY, ..Salvage::default() });
        forbids(Rule::PartialCollectionsAreNamed, is_needed).then(begin)
    }

    /// Whether this replica is a primary that still looks for collections that have lost rows.
    #[must_use]
    pub fn is_salvaging(&self) -> bool {
        self.primary.as_ref().is_some_and(|primary| primary.salvage.is_some())
    }

    /// When the next step is due; [`Instant::FAR`] if none is.
    pub(super) fn salvage_at(&self) -> Instant {
        let salvage = self.primary.as_ref().and_then(|primary| primary.salvage.as_ref());
        salvage.filter(|_| self.may_expire()).map_or(Instant::FAR, |salvage| salvage.at)
    }

    /// Does the next step, if it is due.
    pub(super) fn maybe_salvage(&mut self, now: Instant, unix_micros: u64, out: &mut Vec<Output>) {
        let is_due = self.salvage_at() <= now;
        let Some(mut salvage) = self.primary.as_mut().and_then(|primary| primary.salvage.take_if(|_| is_due)) else {
            return;
        };
        if salvage.headless.is_none() {
            salvage.headless = Some(self.table.collection_ids().collect());
            self.log.uncommitted_entries().for_each(|(_, entry)| salvage.note(&entry.effect));
        }
        let suspects = salvage.find_suspects(&self.table, self.options.step_records);
        for twins in std::mem::take(&mut salvage.twins) {
            let Some((older, newer)) = sort_twins(self.ordered(), now, twins) else { continue };
            salvage.heads.values_mut().filter(|key| **key == older).for_each(|key| key.clone_from(&newer));
            let version = self.next_version(unix_micros);
            self.append_alone(now, Effect::Delete { key: older, version, expired: false, marked: None });
            salvage.has_found = true;
        }
        for key in suspects {
            let Some((head, id)) = partial_head(self.ordered(), now, &key) else { continue };
            self.mend(now, unix_micros, &key, head, id);
            salvage.has_found = true;
            out.push(Output::Damage(Damage { fault: Fault::Partial, key: Some(key), repaired_from: None }));
        }
        if salvage.after.is_some() {
            salvage.at = now + STEP_EVERY;
            self.primary.iter_mut().for_each(|primary| primary.salvage = Some(std::mem::take(&mut salvage)));
        } else {
            // If anything was mended, the next primary must check again, because these changes aren't committed yet.
            self.may_be_partial =
                salvage.has_found || salvage.headless.as_ref().is_some_and(|headless| !headless.is_empty());
            for key in salvage.headless.into_iter().flatten().map(Key::all_rows_of) {
                let version = self.next_version(unix_micros);
                self.append_alone(now, Effect::Delete { key, version, expired: false, marked: None });
            }
        }
        self.stream_and_commit(now, out);
    }

    /// Orders a head that fits the rows that are left, or the delete of its key if there are none. A string with holes is
    /// deleted, too.
    fn mend(&mut self, now: Instant, unix_micros: u64, key: &Key, head: Current, id: CollectionId) {
        let (key, version) = (key.clone(), self.next_version(unix_micros));
        if head.content_type.as_ref().is_some_and(ContentType::is_long_string) {
            self.append(now, Effect::Delete { key, version, expired: false, marked: None });
            return;
        }
        let Decided { effect, since } = match self.table.rows(id) {
            Some(rows) => {
                let bytes = Collection::of_rows(id.kind, id.number, rows.clone()).head();
                Current { bytes, version, ..head }.into_effect(now, key, None)
            }
            None => Decided { effect: Effect::Delete { key, version, expired: false, marked: None }, since: now },
        };
        self.append_alone(since, effect);
    }
}

/// The key of the older head and that of the newer one, if both still name the same rows.
fn sort_twins(ordered: Ordered<'_>, now: Instant, [one, other]: [Key; 2]) -> Option<(Key, Key)> {
    let named = |key: &Key| {
        let head = ordered.current(now, key)?;
        Some((Head::rows_of(key.space(), head.content_type.as_ref(), &head.bytes)?.0, head.version))
    };
    let ((id, version), (other_id, other_version)) = (named(&one)?, named(&other)?);
    (id == other_id).then_some(if version < other_version { (one, other) } else { (other, one) })
}

/// The last ordered head of `key` and the id that it names, if it doesn't fit these rows.
fn partial_head(ordered: Ordered<'_>, now: Instant, key: &Key) -> Option<(Current, CollectionId)> {
    let head = ordered.current(now, key)?;
    let (id, named) = Head::rows_of(key.space(), head.content_type.as_ref(), &head.bytes)?;
    (ordered.rows(id).as_ref().map(Rows::sum) != Some(named.sum)).then_some((head, id))
}
