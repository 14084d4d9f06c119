//! How much data a node holds, and how fast it fills its learners.
//!
//! The memory in use decides what the node accepts (`docs/internals/protocol.md`, "When memory runs short"). Each node judges by
//! its own limit. The others learn the result by gossip, and their [`super::View`]s contain it.

use std::cmp::Ordering;
use std::time::Duration;

use jumpgate_types::api::Database;
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Instant, Slot, SlotSet, WhenFull};

use super::ControlEvent;
use crate::control::{FillingReport, Fullness, FullnessReport};

/// The levels of [`Fullness`], by the used share of `memory` in percent. The last tenth is for writes when copies of
/// dead nodes are made. After one of three full nodes has died, two copies of everything take 150 %. Larger clusters
/// need less.
const LEVELS: [(Fullness, u64); 4] = [
    (Fullness::Overfull, OVERFULL_PERCENT),
    (Fullness::Full, 100),
    (Fullness::Tight, TIGHT_PERCENT),
    (Fullness::Crowded, 80),
];
pub(super) const OVERFULL_PERCENT: u64 = 160;
pub(super) const TIGHT_PERCENT: u64 = 90;
/// A write doesn't fit if the node would then be fuller than this. It is more than 100, because an eviction frees its
/// memory only after the commit.
pub(super) const FITS_PERCENT: u64 = 110;
/// A node is less full again only when it is this far below the limit. Otherwise every few writes would change the log
/// and all views.
pub(super) const BACK_PERCENT: u64 = 5;
/// The interval for measuring how fast learners are filled. The rate is smoothed.
const MEASURED_EVERY: Duration = Duration::from_secs(1);
/// After so many intervals in which nothing was sent, the rate is zero. Smoothing alone would take half a minute.
const STALLED_AFTER: u32 = 2;

/// How much a node, or one of its shards, holds, and what its checks have found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The number of keys in all copies.
    pub keys: u64,
    /// The size of keys, values and overhead.
    pub memory_bytes: u64,
    /// The size of the cluster's data that only other nodes hold. It is zero on a node without a budget.
    pub elsewhere_bytes: u64,
    /// The size of its copy of each database, by number.
    pub database_bytes: [u64; Database::COUNT as usize],
    /// The progress of its learners.
    pub filling: FillingLoad,
    /// All records were hashed, and all backups compared with their primaries, at this time or later; `None` if that
    /// hasn't happened yet.
    pub verified_at: Option<Instant>,
    /// Records that were found damaged, or different from the primary's, since the process started.
    pub differences: u64,
    /// How many of these were repaired.
    pub repairs: u64,
    /// Records that were hashed.
    pub scrubbed_records: u64,
    /// Their accounted size.
    pub scrubbed_bytes: u64,
    /// Values that its primaries evicted to make room.
    pub evicted_keys: u64,
    /// Their memory.
    pub evicted_bytes: u64,
    /// How many of them were in each database, by its number.
    pub evicted_in_databases: [u64; Database::COUNT as usize],
    /// Keys that its primaries deleted because they had expired.
    pub expired_keys: u64,
    /// Requests and Redis commands that other nodes have forwarded to it.
    pub forwarded_requests: u64,
}

/// The progress of the learners that a node fills.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FillingLoad {
    /// Learners that are being filled, one for each partition and node.
    pub learners: u32,
    /// The bytes of tables that they have.
    pub done_bytes: u64,
    /// The bytes of tables that they lack.
    pub left_bytes: u64,
    /// How many of them get nothing now, because their nodes are short of memory.
    pub shut_out: u32,
    /// The nodes that have no room for a partition that they should be filled with, or for the pop of a large job.
    pub unfit: SlotSet,
    /// The size of the largest table that this node has as a learner. A new fill replaces it.
    pub replaceable_bytes: u64,
    /// All bytes of tables that this process has sent.
    pub sent_bytes: u64,
}

impl Load {
    /// How many seconds ago everything was verified, rounded up; `u16::MAX` if never.
    #[must_use]
    pub fn verified_s(&self, now: Instant) -> u16 {
        self.verified_at.map_or(u16::MAX, |at| u16::try_from(now.since(at).as_secs() + 1).unwrap_or(u16::MAX))
    }

    /// The numbers of differences and repairs, if there were any.
    #[must_use]
    pub fn damage(&self) -> Option<(u32, u32)> {
        let bounded = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        (self.differences > 0).then(|| (bounded(self.differences), bounded(self.repairs)))
    }

    /// The load of this shard and `other` together.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            memory_bytes: self.memory_bytes + other.memory_bytes,
            elsewhere_bytes: self.elsewhere_bytes.saturating_add(other.elsewhere_bytes),
            database_bytes: std::array::from_fn(|db| self.database_bytes[db] + other.database_bytes[db]),
            filling: FillingLoad {
                learners: self.filling.learners + other.filling.learners,
                done_bytes: self.filling.done_bytes + other.filling.done_bytes,
                left_bytes: self.filling.left_bytes + other.filling.left_bytes,
                shut_out: self.filling.shut_out + other.filling.shut_out,
                unfit: self.filling.unfit.union(other.filling.unfit),
                replaceable_bytes: self.filling.replaceable_bytes.max(other.filling.replaceable_bytes),
                sent_bytes: self.filling.sent_bytes + other.filling.sent_bytes,
            },
            verified_at: self.verified_at.zip(other.verified_at).map(|(one, other)| one.min(other)),
            differences: self.differences + other.differences,
            repairs: self.repairs + other.repairs,
            scrubbed_records: self.scrubbed_records + other.scrubbed_records,
            scrubbed_bytes: self.scrubbed_bytes + other.scrubbed_bytes,
            evicted_keys: self.evicted_keys + other.evicted_keys,
            evicted_bytes: self.evicted_bytes + other.evicted_bytes,
            evicted_in_databases: std::array::from_fn(|db| {
                self.evicted_in_databases[db] + other.evicted_in_databases[db]
            }),
            expired_keys: self.expired_keys + other.expired_keys,
            forwarded_requests: self.forwarded_requests + other.forwarded_requests,
        }
    }
}

/// The nodes that are short of memory. `tight` includes `full`, which includes `overfull`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shortage {
    /// They take only copies that `min_copies` needs.
    pub tight: SlotSet,
    /// They refuse writes that need room.
    pub full: SlotSet,
    /// They take a copy only if it is needed, and their processes report the room for it.
    pub overfull: SlotSet,
}

impl Shortage {
    pub(super) fn note(&mut self, slot: Slot, fullness: Fullness) {
        let sets = [(Fullness::Tight, &mut self.tight), (Fullness::Full, &mut self.full)];
        for (from, slots) in sets.into_iter().chain([(Fullness::Overfull, &mut self.overfull)]) {
            if fullness >= from {
                slots.insert(slot);
            }
        }
    }
}

/// A node's load over time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LoadWatch {
    load: Load,
    /// How full the node is by its data, and by its resident size. It reports the higher one.
    by_data: Fullness,
    by_process: Fullness,
    /// Whether the limit was changed since the last load.
    has_new_limit: bool,
    /// Set while a node that evicts is full by its resident size.
    strain: Option<Strain>,
    fullness: FullnessReport,
    /// See [`Self::hide_tightness`].
    hides_tightness: bool,
    /// When the rate was last measured, and the bytes sent by then.
    measured: Option<(Instant, u64)>,
    bytes_per_second: u64,
    /// For how many intervals nothing has been sent.
    idle_intervals: u32,
}

/// A cache whose process is full takes the data that it had at that moment as its limit. So it goes on evicting and writing, but
/// loses no more than at any other limit. The resident size can't be its measure, because that falls only long after an eviction.
#[derive(Clone, Copy, Debug)]
struct Strain {
    bytes_max: u64,
    fullness: Fullness,
}

/// How full a node with `bytes` of `bytes_max` is, if it was as full as `before`.
fn fullness_of(bytes: u64, bytes_max: u64, before: Fullness) -> Fullness {
    let percent = u128::from(bytes) * 100 / u128::from(bytes_max.max(1));
    let is_reached = |(level, from): &&(Fullness, u64)| {
        percent >= u128::from(if *level <= before { from - BACK_PERCENT } else { *from })
    };
    LEVELS.iter().find(is_reached).map_or(Fullness::Ample, |(level, _)| *level)
}

impl LoadWatch {
    /// Takes the node's new load. Returns an event if its fullness has changed.
    pub(super) fn handle(
        &mut self,
        now: Instant,
        load: Load,
        bytes_max: u64,
        when_full: WhenFull,
    ) -> Option<ControlEvent> {
        self.load = load;
        self.measure(now, load.filling.sent_bytes);
        let (evicts, bytes) = (when_full.evicts(), load.memory_bytes);
        let before = self.by_data;
        let has_new_limit = std::mem::take(&mut self.has_new_limit);
        let fullness = fullness_of(bytes, bytes_max, if has_new_limit { Fullness::Ample } else { before });
        self.by_data = fullness;
        if let Some(strain) = &mut self.strain {
            strain.fullness = fullness_of(bytes, strain.bytes_max, strain.fullness);
        }
        self.update_report();
        // An evicting node keeps moving between `Crowded` and `Tight`, so don't report that.
        let said = |level: Fullness| if evicts && level == Fullness::Tight { Fullness::Crowded } else { level };
        let fullness = said(fullness);
        match fullness.cmp(&said(before)) {
            Ordering::Greater => Some(ControlEvent::MemoryCrowded { fullness, bytes, bytes_max, when_full }),
            Ordering::Less => Some(ControlEvent::MemoryRelieved { fullness, bytes, bytes_max, when_full }),
            Ordering::Equal => None,
        }
    }

    /// Notes that the limit was changed. The node is then no longer full if it is below that, however little.
    pub(super) const fn handle_new_limit(&mut self) {
        self.has_new_limit = true;
    }

    /// Takes how full the node is by its resident size, and whether it `evicts` any keys.
    pub(super) fn handle_process(&mut self, fullness: Fullness, evicts: bool) {
        self.by_process = fullness;
        let is_strained = forbids(Rule::StrainedCachesKeepTheirSize, evicts && fullness >= Fullness::Full);
        let begun = Strain { bytes_max: self.load.memory_bytes, fullness: Fullness::Full };
        self.strain = is_strained.then_some(self.strain.unwrap_or(begun));
        self.update_report();
    }

    /// Sets whether the node reports [`Fullness::Tight`] as [`Fullness::Crowded`], from its next load on. A primary of release 0.4.0
    /// sends a tight node nothing, not even the node's own share after a restart, so a rolling upgrade would hang.
    pub(super) const fn hide_tightness(&mut self, hides: bool) {
        self.hides_tightness = hides;
    }

    fn update_report(&mut self) {
        let by_process = match self.strain {
            Some(strain) if self.by_process == Fullness::Full => strain.fullness.min(Fullness::Full),
            _ => self.by_process,
        };
        let level = match self.by_data.max(by_process) {
            Fullness::Tight if self.hides_tightness => Fullness::Crowded,
            level => level,
        };
        if level != self.fullness.level {
            self.fullness = FullnessReport { level, changes: self.fullness.changes.wrapping_add(1) };
        }
    }

    /// How full the node's memory is.
    pub(super) const fn fullness(&self) -> FullnessReport {
        self.fullness
    }

    fn measure(&mut self, now: Instant, sent_bytes: u64) {
        let Some((at, before)) = self.measured else {
            self.measured = Some((now, sent_bytes));
            return;
        };
        let time = now.since(at);
        if time < MEASURED_EVERY {
            return;
        }
        let sample = u128::from(sent_bytes.saturating_sub(before)) * 1000 / time.as_millis();
        let sample = u64::try_from(sample).unwrap_or(u64::MAX);
        // When sending begins, take the first sample as it is: averaging it with zero would halve it.
        let is_first = self.bytes_per_second == 0;
        self.bytes_per_second = if is_first { sample } else { self.bytes_per_second / 2 + sample / 2 };
        self.idle_intervals = if sample == 0 { self.idle_intervals.saturating_add(1) } else { 0 };
        if self.idle_intervals >= STALLED_AFTER {
            self.bytes_per_second = 0;
        }
        self.measured = Some((now, sent_bytes));
    }

    pub(super) const fn load(&self) -> Load {
        self.load
    }

    /// The gossip about its learners; `None` if it fills none.
    pub(super) fn filling(&self) -> Option<FillingReport> {
        let FillingLoad { learners, done_bytes, left_bytes, .. } = self.load.filling;
        (learners > 0).then(|| FillingReport {
            done_kib: kib(done_bytes),
            left_kib: kib(left_bytes),
            kib_per_second: kib(self.bytes_per_second),
        })
    }
}

/// The unit for sizes in gossip: `u32` has room for 4 TiB.
pub(super) fn kib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holding(memory_bytes: u64) -> Load {
        Load { memory_bytes, ..Load::default() }
    }

    #[test]
    fn each_change_of_fullness_is_reported_once() {
        let mut watch = LoadWatch::default();
        let when_full = WhenFull::Refuse;
        let mut handle = |bytes| watch.handle(Instant::ZERO, holding(bytes), 1000, when_full);
        assert_eq!(handle(799), None);
        let crowded =
            |fullness, bytes| Some(ControlEvent::MemoryCrowded { fullness, bytes, bytes_max: 1000, when_full });
        let relieved =
            |fullness, bytes| Some(ControlEvent::MemoryRelieved { fullness, bytes, bytes_max: 1000, when_full });
        assert_eq!(handle(800), crowded(Fullness::Crowded, 800));
        assert_eq!((handle(899), handle(760), handle(800)), (None, None, None));
        assert_eq!(handle(749), relieved(Fullness::Ample, 749));
        assert_eq!((handle(750), handle(799)), (None, None));
        assert_eq!(handle(1000), crowded(Fullness::Full, 1000), "again, and what is worse");
        assert_eq!((handle(950), handle(1599)), (None, None));
        assert_eq!(handle(1600), crowded(Fullness::Overfull, 1600));
        assert_eq!(handle(1549), relieved(Fullness::Full, 1549));
        assert_eq!(handle(949), relieved(Fullness::Tight, 949));
        assert_eq!(handle(0), relieved(Fullness::Ample, 0));
    }

    #[test]
    fn a_node_that_evicts_reports_each_shortage_once() {
        let mut watch = LoadWatch::default();
        let mut told = Vec::new();
        for bytes in [800, 900, 840, 900, 840, 1000, 900, 840, 700] {
            let event = watch.handle(Instant::ZERO, holding(bytes), 1000, WhenFull::Evict);
            told.extend(event.map(|event| (bytes, event.is_warning())));
        }
        assert_eq!(told, [(800, false), (1000, true), (900, false), (700, false)]);
    }

    #[test]
    fn a_node_that_hides_its_tightness_still_says_when_it_is_full() {
        let mut watch = LoadWatch::default();
        let reported = [(true, 950), (true, 1000), (true, 920), (false, 920)].map(|(hides, bytes)| {
            watch.hide_tightness(hides);
            watch.handle(Instant::ZERO, holding(bytes), 1000, WhenFull::Refuse);
            watch.fullness().level
        });
        assert_eq!(reported, [Fullness::Crowded, Fullness::Full, Fullness::Crowded, Fullness::Tight]);
    }

    #[test]
    fn a_cache_whose_process_is_full_takes_its_data_of_that_moment_as_its_limit() {
        let (full, overfull) = (Fullness::Full, Fullness::Overfull);
        let reported = |evicts| {
            let mut watch = LoadWatch::default();
            [(500, full), (460, full), (420, full), (420, overfull), (500, full), (500, Fullness::Ample)].map(
                |(bytes, process)| {
                    watch.handle(Instant::ZERO, holding(bytes), 1000, WhenFull::Evict);
                    watch.handle_process(process, evicts);
                    watch.fullness().level
                },
            )
        };
        assert_eq!(reported(true), [full, Fullness::Tight, Fullness::Crowded, overfull, full, Fullness::Ample]);
        assert_eq!(reported(false), [full, full, full, overfull, full, Fullness::Ample]);
    }

    #[test]
    fn a_full_node_takes_no_copies() {
        let mut shortage = Shortage::default();
        let levels = [Fullness::Crowded, Fullness::Tight, Fullness::Full, Fullness::Overfull];
        levels.into_iter().zip(0..).for_each(|(fullness, slot)| shortage.note(Slot(slot), fullness));
        let last = |count: usize| SlotSet::first(4).difference(SlotSet::first(4 - count));
        assert_eq!(shortage, Shortage { tight: last(3), full: last(2), overfull: last(1) });
    }

    #[test]
    fn a_rate_counts_the_bytes_sent_in_a_second() {
        let mut watch = LoadWatch::default();
        let second = |nth: u64| Instant(nth * 1_000_000_000);
        let sent = |sent_bytes| Load {
            filling: FillingLoad { learners: 2, done_bytes: 2048, left_bytes: 1, sent_bytes, ..FillingLoad::default() },
            ..Load::default()
        };
        watch.handle(second(1), sent(10_240), 1, WhenFull::Refuse);
        watch.handle(second(2), sent(30_720), 1, WhenFull::Refuse);
        let report = FillingReport { done_kib: 2, left_kib: 1, kib_per_second: 20 };
        assert_eq!(watch.filling(), Some(report));
        watch.handle(second(3), sent(30_720), 1, WhenFull::Refuse);
        assert_eq!(watch.filling(), Some(FillingReport { kib_per_second: 10, ..report }));
        watch.handle(second(4), holding(0), 1, WhenFull::Refuse);
        assert_eq!(watch.filling(), None);
    }
}
