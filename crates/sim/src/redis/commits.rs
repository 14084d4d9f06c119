//! The committed effects of a partition, in their order, as its primaries show them.
//!
//! A copy from the reserve that becomes primary merges tables, so no list of effects shows its history. That history
//! must consist of all committed effects, followed by a prefix of the effects that one primary had ordered. The copy's
//! table tells which prefix.

use std::collections::BTreeMap;
use std::sync::Arc;

use jumpgate_core::replica::Replica;
use jumpgate_core::store::{Effect, Recalled, Table};
use jumpgate_types::api::Key;
use jumpgate_types::base::{Epoch, Position, Seq, Version};

use super::workload::is_redis_key;

/// The version of each key.
pub(super) type Versions = BTreeMap<Key, Version>;

/// What is known about the history of one partition.
#[derive(Debug, Default)]
pub(super) struct Commits {
    last: Position,
    /// What the primary of each epoch has ordered and not committed, when it last ordered something.
    tails: BTreeMap<Epoch, Vec<(Seq, Arc<Effect>)>>,
}

impl Commits {
    /// Looks at a primary, and returns the effects that are newly committed, without drops. `known` gives the versions of the Redis clients'
    /// keys before them.
    ///
    /// # Errors
    /// If no history explains the primary's table.
    pub(super) fn look(
        &mut self,
        primary: &Replica,
        keys: &[Key],
        known: impl FnOnce() -> Versions,
    ) -> Result<Vec<Arc<Effect>>, String> {
        let (status, committed, mut effects) = (primary.status(), primary.committed(), Vec::new());
        if committed.seq > self.last.seq {
            effects = match primary.ring().after(self.last.seq.min(status.applied.seq)) {
                Some(entries) => entries.map(|entry| Arc::clone(&entry.effect)).collect(),
                None if status.serving => self.recover(primary.table(), keys, &known())?,
                None => return Ok(effects),
            };
            // A large commit is applied in slices.
            let unapplied =
                primary.uncommitted_effects().filter(|(seq, _)| *seq > self.last.seq && *seq <= committed.seq);
            effects.extend(unapplied.map(|(_, effect)| Arc::clone(effect)));
            effects.retain(|effect| !effect.is_drop());
            self.last = committed;
            self.tails.retain(|epoch, _| *epoch >= committed.epoch);
        }
        if status.epoch >= self.last.epoch {
            let tail = self.tails.entry(status.epoch).or_default();
            if tail.last().is_none_or(|(seq, _)| *seq != status.last.seq) {
                *tail = primary.uncommitted_effects().map(|(seq, effect)| (seq, Arc::clone(effect))).collect();
            }
        }
        Ok(effects)
    }

    /// The ordered effects that lead to `table`.
    fn recover(&self, table: &Table, keys: &[Key], known: &Versions) -> Result<Vec<Arc<Effect>>, String> {
        let found: Versions = keys.iter().filter_map(|key| Some((key.clone(), table.read(key)?.version()))).collect();
        // Of histories with the same records, the one with the most remembered writes counts.
        let mut best = (found == *known).then(|| (0, Vec::new()));
        for tail in self.tails.values() {
            let (mut versions, mut effects, mut remembered, mut left) = (known.clone(), Vec::new(), 0, 0);
            for (_, effect) in tail.iter().filter(|(seq, _)| *seq > self.last.seq) {
                apply(&mut versions, effect);
                effects.push(Arc::clone(effect));
                remembered += usize::from(remembers(table, effect));
                left = effect.left_after(left);
                if left == 0 && versions == found && best.as_ref().is_none_or(|(most, _)| remembered > *most) {
                    best = Some((remembered, effects.clone()));
                }
            }
        }
        let wrong = || format!("a new primary has {found:?}, which no history gives after {known:?}: {:?}", self.tails);
        best.map(|(_, effects)| effects).ok_or_else(wrong)
    }
}

/// Applies `effect`, if it concerns the Redis clients.
pub(super) fn apply(versions: &mut Versions, effect: &Effect) {
    match effect.key().filter(|key| is_redis_key(key)) {
        Some(key) if effect.value().is_some() => drop(versions.insert(key.clone(), effect.version())),
        Some(key) => versions.retain(|other, _| !key.covers(other)),
        None => effect.unpacked().iter().for_each(|change| apply(versions, change)),
    }
}

fn remembers(table: &Table, effect: &Effect) -> bool {
    match effect {
        Effect::Run { run, .. } => table.recall(&run.once()) == Some(Recalled::Replies(Arc::clone(&run.replies))),
        _ => {
            effect.dedup_entry().is_some_and(|it| table.recent().is_some_and(|recent| recent.find(&it.once).is_some()))
        }
    }
}
