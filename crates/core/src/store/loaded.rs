//! Corrects the deadlines of records from a file, if the time of day is set forward after the file was read.
//!
//! A start counts the outage by the time of day. Right after a boot that clock may be far behind, and keys that have expired
//! meanwhile would come back.

use jumpgate_types::api::Key;
use jumpgate_types::base::{Instant, Version};

use super::{Record, Table};

/// A smaller step of the clock is ignored.
const STEP_MS_MIN: u64 = 2000;

/// By which clock a table was read from a file.
#[derive(Clone, Debug)]
pub(super) struct Loaded {
    /// Records up to this version are from the file.
    version_max: Version,
    /// The Unix time at [`Instant::ZERO`] that their deadlines assume, once the correction under way has ended.
    unix_ms_at_zero: u64,
    /// A correction under way: by how many milliseconds deadlines move, and the last key that has been looked at.
    correction: Option<(u64, Option<Key>)>,
}

impl Table {
    /// Notes that the records up to `version_max` were read from a file `now`, when the time of day was taken to be `unix_ms`.
    pub(crate) fn note_loaded(&mut self, version_max: Version, now: Instant, unix_ms: u64) {
        let unix_ms_at_zero = unix_ms.saturating_sub(now.0 / 1_000_000);
        let has_deadlines = self.next_deadline() != Instant::FAR;
        self.loaded = has_deadlines.then(|| Box::new(Loaded { version_max, unix_ms_at_zero, correction: None }));
    }

    /// Whether deadlines from a file are too late, by a clock that showed `unix_ms_at_zero` at [`Instant::ZERO`].
    pub(crate) fn has_late_deadlines(&self, unix_ms_at_zero: u64) -> bool {
        let is_late = |it: &Loaded| it.correction.is_some() || unix_ms_at_zero >= it.unix_ms_at_zero + STEP_MS_MIN;
        self.loaded.as_deref().is_some_and(is_late)
    }

    /// Corrects the deadlines of the next `count` records. Call it while [`Self::has_late_deadlines`].
    pub(crate) fn correct_deadlines(&mut self, unix_ms_at_zero: u64, count: usize) {
        let Some(mut loaded) = self.loaded.take() else { return };
        let (step_ms, after) = loaded.correction.take().unwrap_or_else(|| {
            let assumed = std::mem::replace(&mut loaded.unix_ms_at_zero, unix_ms_at_zero);
            (unix_ms_at_zero.saturating_sub(assumed), None)
        });
        let next: Vec<_> = self.scan(&[], after.as_ref()).take(count).collect();
        loaded.correction = next.last().filter(|_| next.len() == count).map(|last| (step_ms, Some(last.key())));
        // A damaged record must keep its hash, by which it is found and repaired.
        let late =
            next.iter().filter(|it| it.expires_at().is_some() && it.version() <= loaded.version_max && it.is_sound());
        for (key, record) in late.map(|stored| (stored.key(), stored.to_record())).collect::<Vec<_>>() {
            self.repair(
                &key,
                Some(Record { expires_at: record.expires_at.map(|at| at.expiry_less(step_ms)), ..record }),
            );
        }
        self.loaded = Some(loaded);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn only_records_from_the_file_age_by_a_step_of_the_clock_and_only_once() {
        let (mut table, at_zero) = (Table::default(), 1_800_000_000_000);
        for (name, hours, version) in [("a", Some(1), 1), ("b", None, 2), ("c", Some(30), 3), ("d", Some(1), 4)] {
            let expires_at = hours.map(|hours| Instant::ZERO + hours * HOUR);
            let record = Record { value: vec![7].into(), content_type: None, version: Version(version), expires_at };
            table.repair(&name.parse().expect("a key"), Some(record));
        }
        table.note_loaded(Version(3), Instant::ZERO, at_zero);
        assert!(!table.has_late_deadlines(at_zero + 1000) && !table.has_late_deadlines(at_zero - 86_400_000));
        let (digest, set_to) = (table.digest(), at_zero + 86_400_000);
        while table.has_late_deadlines(set_to) {
            table.correct_deadlines(set_to, 2);
        }
        let left: Vec<_> = table.scan(&[], None).map(|it| it.expires_at().map(|at| at.since(Instant::ZERO))).collect();
        assert_eq!(left, [Some(Duration::ZERO), None, Some(6 * HOUR), Some(HOUR)]);
        assert_eq!(table.digest(), digest);
        table.check_invariants();
    }
}
