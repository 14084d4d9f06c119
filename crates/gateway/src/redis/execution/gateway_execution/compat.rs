//! Rules that only clusters at levels 1 and 2 need: which transactions are atomic, and how a write keeps a key's expiry.
//!
//! A read tells only the whole milliseconds that a key has left. A write that sends this number back moves the expiry a little, and a
//! busy key has thousands of writes. So the primary keeps the expiry wherever the level has a change for that:
//!
//! | level | write | the expiry |
//! |---|---|---|
//! | 2, if bytes were appended or a whole number has changed | [`Change::Append`], [`Change::AddWhole`] | stays |
//! | otherwise | [`Change::Put`] | goes to the nearest multiple of [`STEP_MS`] in the time of day |
//!
//! The next `Put` finds the expiry near that multiple, and puts it there again. So errors don't add up.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_commands::command::{DataCommand, check_slots};
use jumpgate_commands::edit::Record;
use jumpgate_types::api::{Change, Decimal, Key};
use jumpgate_types::base::{Blob, Instant};

use super::edits::edits_of;

/// More than twice the error of one estimate in a local network.
const STEP_MS: u64 = 10;
/// A slower read may have waited, for example for a new primary.
const QUICK_READ: Duration = Duration::from_millis(STEP_MS / 2);

/// The times of the reads before a write.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReadTimes {
    sent_at: Instant,
    answered_at: Instant,
    shortest: Duration,
    count: u32,
}

impl ReadTimes {
    pub(super) const fn on_sent(&mut self, now: Instant) {
        self.sent_at = now;
    }

    pub(super) fn on_answer(&mut self, now: Instant) {
        let took = now.since(self.sent_at);
        self.shortest = if self.count == 0 { took } else { took.min(self.shortest) };
        (self.answered_at, self.count) = (now, self.count + 1);
    }

    /// Whether to read again before an estimate. One slow read doesn't tell how long it has waited.
    pub(super) fn are_too_few(&self) -> bool {
        self.count == 1 && self.shortest > QUICK_READ
    }

    /// The time to live that keeps the expiry of a value for which the last read told `left_ms`; 0 if the value has expired. `now_ms`
    /// is the time of day.
    pub(super) fn estimate(&self, left_ms: u64, now: Instant, now_ms: u64) -> u64 {
        // The answer's way here and the write's way back take as long as a read that doesn't wait.
        let age = now.since(self.answered_at) + self.shortest;
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        // On average, `left_ms` is half a millisecond too much, and `age_ms` half a one too little.
        let end = now_ms.saturating_add(left_ms).saturating_sub(age_ms).saturating_sub(1);
        (end.saturating_add(STEP_MS / 2) / STEP_MS * STEP_MS).saturating_sub(now_ms)
    }
}

/// The change of level 2 that turns `before` into `after`, if there is one.
pub(super) fn difference(before: &Record, after: &Record) -> Option<Change> {
    if before.content_type != after.content_type {
        return None;
    }
    if let Some(more) = after.value.strip_prefix(&before.value[..]) {
        return Some(Change::Append(Blob(after.value.0.slice_ref(more))));
    }
    Decimal::parse_whole(&after.value)?.checked_sub(Decimal::parse_whole(&before.value)?).map(Change::AddWhole)
}

/// Whether the commands of a transaction without watches are done together. Otherwise the caller runs them one by one, and
/// only consecutive commands on one key are atomic.
pub(in crate::redis::execution) fn is_atomic(commands: &[&DataCommand], has_slots: bool) -> bool {
    let keys: BTreeSet<&Key> = commands.iter().flat_map(|command| &command.keys).collect();
    let are_edits = commands.iter().all(|command| edits_of(command).is_some());
    let are_reads = are_edits && commands.iter().all(|command| command.is_read());
    !(are_reads || are_edits && keys.len() <= 1) && check_slots(has_slots, keys).is_ok()
}
