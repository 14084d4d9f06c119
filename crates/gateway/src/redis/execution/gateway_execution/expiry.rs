//! Chooses the write that stores a key's new state, and keeps the key's expiry.
//!
//! [`Change::Rewrite`] has the primary keep the expiry exactly. Clusters without that change use [`compat`].

use jumpgate_commands::edit::{Record, State, Ttl};
use jumpgate_types::api::{Change, Key, PutMode};
use jumpgate_types::base::{Feature, Instant, Level};

use super::compat::{self, ReadTimes};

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
    /// that were read. At level 1 the change is a put or a delete.
    pub(super) fn change(&self, key: &Key, state: State) -> (Change, bool) {
        let Some(record) = state.record else { return (Change::Delete, false) };
        let put = |Record { value, content_type, .. }, ttl_ms| Change::Put {
            value,
            content_type,
            ttl_ms,
            mode: PutMode::Upsert,
        };
        let has_changes = self.level.has(Feature::AtomicChanges);
        let Some(Ttl::Read(left_ms)) = record.ttl else {
            let ttl_ms = record.ttl.map(Ttl::ms);
            // A new expiry needs no memory for a second copy of the value, which a full node lacks.
            return (
                if has_changes && !state.has_new_value { Change::Ttl(ttl_ms) } else { put(record, ttl_ms) },
                false,
            );
        };
        let expiry_of = state.expiry_of.unwrap_or_else(|| key.clone());
        if self.level.has(Feature::ExactExpiry) {
            return (Change::Rewrite { value: record.value, content_type: record.content_type, expiry_of }, false);
        }
        let before = state.before.map(|before| *before).filter(|_| has_changes && expiry_of == *key);
        match before.and_then(|before| compat::difference(&before, &record)) {
            Some(change) => (change, false),
            None => (put(record, Some(self.reads.estimate(left_ms, self.now, self.now_ms))), true),
        }
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::ContentType;
    use jumpgate_types::base::Blob;

    use super::*;

    fn key(text: &str) -> Key {
        text.parse().expect("a key")
    }

    fn record(value: &'static str, ttl: Ttl) -> Record {
        Record { value: Blob::from_static(value.as_bytes()), content_type: None, ttl: Some(ttl) }
    }

    #[test]
    fn the_primary_keeps_the_expiry_wherever_the_level_allows() {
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
