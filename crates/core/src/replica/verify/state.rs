//! What a copy remembers between the messages of comparisons and repairs.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use jumpgate_types::api::{CollectionId, Key};
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Instant, Seq, Version};

use crate::replica::message::Check;
use crate::replica::{Damage, Fault, Output, ReplicaOptions};
use crate::store::Table;

/// The most checks that wait for an effect. Beyond this number the oldest check is dropped, which ends its comparison.
const CHECKS_MAX: usize = 8;

/// Rotten records that are remembered for each partition. Others will be found again.
const ROTTEN_MAX: usize = 1024;

/// Rotten records that are asked for at a time.
const ASKED_AT_ONCE_MAX: usize = 64;

/// After this many requests without an answer, a learner gets a rotten record as it is, marked by its old hash.
/// Otherwise its scan would never continue.
const ASKED_MAX: u32 = 5;

/// The pause between two steps of a recount.
const RECOUNT_EVERY: Duration = Duration::from_millis(1);

/// A comparison without messages for this long has ended.
const ROUND_ENDS_AFTER: Duration = Duration::from_secs(2);

/// The comparisons and repairs under way. There are nearly always none.
#[derive(Clone, Debug, Default)]
pub(in crate::replica) struct Verifying(Option<Box<Work>>);

#[derive(Clone, Debug, Default)]
struct Work {
    /// The version of each rotten record, and how often it was asked for.
    rotten: BTreeMap<Key, (Version, u32)>,
    /// Checks that wait for an effect, in order.
    checks: VecDeque<(Seq, Check)>,
    /// When the comparison last had a message.
    round_at: Option<Instant>,
    /// When the next step of a recount is due.
    recount_at: Option<Instant>,
}

impl Verifying {
    /// The number of known rotten records.
    pub(in crate::replica) fn rotten(&self) -> usize {
        self.0.as_ref().map_or(0, |work| work.rotten.len())
    }

    /// Whether a learner must wait for this rotten record, because another copy may have it.
    pub(in crate::replica) fn is_awaited(&self, key: &Key, version: Version) -> bool {
        let known = self.0.as_ref().and_then(|work| work.rotten.get(key));
        known.is_none_or(|(of, asked)| *of != version || *asked < ASKED_MAX)
    }

    /// Forgets everything, because the table was replaced.
    pub(in crate::replica) fn clear(&mut self) {
        self.0 = None;
    }

    /// Ends the comparison with an earlier primary. Rotten records are still remembered.
    pub(in crate::replica) fn end_round(&mut self) {
        if let Some(work) = &mut self.0 {
            work.checks.clear();
            work.round_at = None;
        }
        self.rest();
    }

    pub(super) fn has(&self, key: &Key, version: Version) -> bool {
        self.0.as_ref().and_then(|work| work.rotten.get(key)).is_some_and(|(of, _)| *of == version)
    }

    pub(super) fn rest(&mut self) {
        let is_idle = |work: &Work| {
            work.rotten.is_empty() && work.checks.is_empty() && work.round_at.or(work.recount_at).is_none()
        };
        if self.0.as_deref().is_some_and(is_idle) {
            self.0 = None;
        }
    }

    /// When the next step of a recount is due; [`Instant::FAR`] without one.
    pub(in crate::replica) fn recount_at(&self) -> Instant {
        self.0.as_ref().and_then(|work| work.recount_at).unwrap_or(Instant::FAR)
    }

    /// The effect that the first check waits for.
    pub(in crate::replica) fn waits_for(&self) -> Option<Seq> {
        self.0.as_ref()?.checks.front().map(|(seq, _)| *seq)
    }

    /// Whether the record of `key` is known to be rotten.
    pub(in crate::replica) fn is_rotten(&self, table: &Table, key: &Key) -> bool {
        forbids(
            Rule::DamagedRecordsAreHidden,
            self.rotten() > 0 && table.find(key).is_some_and(|stored| self.has(key, stored.version())),
        )
    }

    /// Whether a row of the collection is known to be rotten.
    pub(in crate::replica) fn has_rotten_rows(&self, table: &Table, id: CollectionId) -> bool {
        let mut rotten = self.0.iter().flat_map(|work| work.rotten.keys());
        rotten.any(|key| key.row().is_some_and(|(of, _)| of == id) && self.is_rotten(table, key))
    }

    /// Does the next step of a recount of the digest. Returns whether the step has corrected the digest.
    pub(in crate::replica) fn go_on_recounting(
        &mut self,
        now: Instant,
        table: &mut Table,
        options: &ReplicaOptions,
        out: &mut Vec<Output>,
    ) -> bool {
        let was_wrong = table.go_on_recounting(options.step_records);
        self.0.get_or_insert_default().recount_at = table.is_recounting().then(|| now + RECOUNT_EVERY);
        self.rest();
        if was_wrong {
            let me = options.me;
            out.push(Output::Damage(Damage { fault: Fault::Sums, key: None, repaired_from: Some(me) }));
        }
        was_wrong
    }

    pub(super) fn is_in_round(&self, now: Instant) -> bool {
        let heard = self.0.as_ref().and_then(|work| work.round_at);
        heard.is_some_and(|at| now.since(at) < ROUND_ENDS_AFTER)
    }

    pub(super) fn note_round(&mut self, at: Option<Instant>) {
        if at.is_some() || self.0.is_some() {
            self.0.get_or_insert_default().round_at = at;
            self.rest();
        }
    }

    /// Keeps `check` until the effect `seq` is applied. A check that an earlier message has overtaken is dropped.
    pub(super) fn queue_check(&mut self, seq: Seq, check: Check) {
        let checks = &mut self.0.get_or_insert_default().checks;
        if checks.back().is_some_and(|(last, _)| *last > seq) {
            return;
        }
        checks.push_back((seq, check));
        if checks.len() > CHECKS_MAX {
            checks.pop_front();
        }
    }

    /// Takes the first check if it waits for no effect after `applied`.
    pub(super) fn poll_check(&mut self, applied: Seq) -> Option<Check> {
        self.waits_for().filter(|seq| *seq <= applied)?;
        self.0.as_mut()?.checks.pop_front().map(|(_, check)| check)
    }

    /// Remembers a rotten record. Returns false if it is known already, or if too many are.
    pub(super) fn note_rotten(&mut self, key: &Key, version: Version) -> bool {
        let is_new = !self.has(key, version) && self.rotten() < ROTTEN_MAX;
        if is_new {
            self.0.get_or_insert_default().rotten.insert(key.clone(), (version, 0));
        }
        is_new
    }

    /// Forgets that the record of `key` was rotten, because it is repaired.
    pub(super) fn forget_rotten(&mut self, key: &Key) {
        if let Some(work) = &mut self.0 {
            work.rotten.remove(key);
        }
    }

    /// The next rotten records to ask for. Forgets those that later writes have replaced in `table`.
    pub(super) fn rotten_to_chase(&mut self, table: &Table) -> Vec<Key> {
        let Some(work) = &mut self.0 else { return Vec::new() };
        work.rotten.retain(|key, (version, _)| table.find(key).is_some_and(|record| record.version() == *version));
        work.rotten.keys().take(ASKED_AT_ONCE_MAX).cloned().collect()
    }

    /// Counts a request for the rotten record of `key`. Returns the record's version and the number of earlier requests.
    pub(super) fn count_request(&mut self, key: &Key) -> Option<(Version, usize)> {
        let (version, asked) = self.0.as_mut()?.rotten.get_mut(key)?;
        let earlier = *asked as usize;
        *asked = asked.saturating_add(1);
        Some((*version, earlier))
    }
}
