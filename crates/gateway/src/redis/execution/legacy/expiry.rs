//! The write that stores what commands have made of a key, and how it keeps the key's expiry.
//!
//! A read tells only the whole milliseconds left. A write that sends them back moves the end a little, and a busy key
//! has thousands of writes. So the primary keeps the end, wherever the level has a change for that:
//!
//! | level | write | the end |
//! |---|---|---|
//! | 3 | [`Change::Rewrite`] | stays |
//! | 2, if bytes were appended or a whole number has changed | [`Change::Append`], [`Change::AddWhole`] | stays |
//! | otherwise | [`Change::Put`] | goes to the nearest multiple of [`STEP_MS`] in the time of day |
//!
//! The next `Put` finds the end near that multiple, and puts it there again. So errors don't add up.

use std::time::Duration;

use jumpgate_commands::edit::{Record, State, Ttl};
use jumpgate_types::api::{Change, Decimal, Key, PutMode};
use jumpgate_types::base::{Blob, Instant, Level};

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

    /// The time to live that keeps the end of a value for which the last read told `left_ms`; 0 if it is over. `now_ms`
    /// is the time of day.
    fn estimate(&self, left_ms: u64, now: Instant, now_ms: u64) -> u64 {
        // The answer's way here and the write's way back take as long as a read that doesn't wait.
        let age = now.since(self.answered_at) + self.shortest;
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        // On average, `left_ms` is half a millisecond too much, and `age_ms` half a one too little.
        let end = now_ms.saturating_add(left_ms).saturating_sub(age_ms).saturating_sub(1);
        (end.saturating_add(STEP_MS / 2) / STEP_MS * STEP_MS).saturating_sub(now_ms)
    }
}

/// What a write depends on besides the key's state.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteContext {
    /// The highest level that the write may need.
    pub(super) level: Level,
    pub(super) reads: ReadTimes,
    pub(super) now: Instant,
    /// The time of day in milliseconds since 1970.
    pub(super) now_ms: u64,
}

impl WriteContext {
    /// The change that stores `state`, and whether its time to live is an estimate. The write must require the versions
    /// that were read. At the first level it is a put or a delete.
    pub(super) fn change(&self, key: &Key, state: State) -> (Change, bool) {
        let Some(record) = state.record else { return (Change::Delete, false) };
        let put = |Record { value, content_type, .. }, ttl_ms| Change::Put {
            value,
            content_type,
            ttl_ms,
            mode: PutMode::Upsert,
        };
        let has_changes = self.level >= Level::SECOND;
        let Some(Ttl::Read(left_ms)) = record.ttl else {
            let ttl_ms = record.ttl.map(Ttl::ms);
            // A new expiry needs no memory for a second copy of the value, which a full node lacks.
            return (
                if has_changes && !state.has_new_value { Change::Ttl(ttl_ms) } else { put(record, ttl_ms) },
                false,
            );
        };
        let expiry_of = state.expiry_of.unwrap_or_else(|| key.clone());
        if self.level >= Level::THIRD {
            return (Change::Rewrite { value: record.value, content_type: record.content_type, expiry_of }, false);
        }
        let before = state.before.map(|before| *before).filter(|_| has_changes && expiry_of == *key);
        match before.and_then(|before| difference(&before, &record)) {
            Some(change) => (change, false),
            None => (put(record, Some(self.reads.estimate(left_ms, self.now, self.now_ms))), true),
        }
    }
}

/// The change of the second level that turns `before` into `after`, if there is one.
fn difference(before: &Record, after: &Record) -> Option<Change> {
    if before.content_type != after.content_type {
        return None;
    }
    if let Some(more) = after.value.strip_prefix(&before.value[..]) {
        return Some(Change::Append(Blob(after.value.0.slice_ref(more))));
    }
    Decimal::parse_whole(&after.value)?.checked_sub(Decimal::parse_whole(&before.value)?).map(Change::AddWhole)
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::ContentType;

    use super::*;

    fn key(text: &str) -> Key {
        text.parse().expect("a key")
    }

    fn record(value: &'static str, ttl: Ttl) -> Record {
        Record { value: Blob::from_static(value.as_bytes()), content_type: None, ttl: Some(ttl) }
    }

    #[test]
    fn the_primary_keeps_the_end_wherever_the_level_lets_it() {
        let change = |level, after: Record, expiry_of: Option<&str>| {
            let mut state = State::of(Some(record("9", Ttl::Read(501))));
            state.put(Some(after));
            state.expiry_of = expiry_of.map(key);
            WriteContext { level, reads: ReadTimes::default(), now: Instant::ZERO, now_ms: 1000 }
                .change(&key("a"), state)
                .0
        };
        let kept = |value| record(value, Ttl::Read(501));
        let is_estimated = |change| matches!(change, Change::Put { ttl_ms: Some(500), .. });
        for (expiry_of, expected) in [(None, "a"), (Some("b"), "b")] {
            let change = change(Level::THIRD, kept("x"), expiry_of);
            assert!(matches!(change, Change::Rewrite { expiry_of, .. } if expiry_of == key(expected)));
        }
        assert_eq!(change(Level::SECOND, kept("9.5"), None), Change::Append(Blob::from_static(b".5")));
        assert_eq!(change(Level::SECOND, kept("9"), None), Change::Append(Blob::default()));
        assert_eq!(change(Level::SECOND, kept("-10"), None), Change::AddWhole(-19));
        for other in ["010", "+10", "8.5", "", "-9223372036854775808"] {
            assert!(is_estimated(change(Level::SECOND, kept(other), None)), "{other}");
        }
        let typed = Record { content_type: ContentType::new("text/plain"), ..kept("10") };
        assert!(is_estimated(change(Level::SECOND, typed, None)));
        assert!(is_estimated(change(Level::SECOND, kept("10"), Some("b"))));
        assert!(is_estimated(change(Level::FIRST, kept("10"), None)));
        assert!(matches!(change(Level::THIRD, record("10", Ttl::New(7)), None), Change::Put { ttl_ms: Some(7), .. }));
    }
}
