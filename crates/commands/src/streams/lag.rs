//! `entries-read` and `lag` of a group. As in Redis 8, they are counted as the group reads, and are unknown while a deleted
//! entry lies ahead of the group.

use jumpgate_collections::{Group, Stream, StreamId, StreamState};

/// What the counters of a stream's groups depend on.
pub(super) struct Counters {
    state: StreamState,
    length: i64,
    /// `0-0` if there is no entry.
    pub first_id: StreamId,
}

impl Counters {
    pub(super) fn of(stream: &Stream) -> Self {
        let first_id = stream.range(0..1).next().map_or(StreamId::MIN, |entry| entry.id);
        Self { state: stream.state(), length: stream.len() as i64, first_id }
    }

    /// Notes that `group` has got the entry after its last one.
    pub(super) fn advance(&self, group: &mut Group, id: StreamId) {
        // Entries that were trimmed or deleted before the group got them would be missing from its count.
        let has_skipped_none = group.last_id >= self.first_id && !self.has_gap_from(group.last_id);
        group.entries_read = match group.entries_read {
            Some(count) if has_skipped_none => Some(count.saturating_add(1)),
            _ => self.added_until(id),
        };
        group.last_id = id;
    }

    /// The number of entries that `group` has yet to get.
    pub(super) fn lag(&self, group: &Group) -> Option<i64> {
        let StreamState { last_id, entries_added, .. } = self.state;
        if self.length == 0 || group.last_id < self.first_id && !self.has_gap_from(self.first_id) {
            return Some(self.length);
        }
        // The stored count may be wrong: `ENTRIESREAD` sets any, and Redis 7.0 and release 0.3.0 miscount after a trim.
        let counted = group.entries_read.filter(|_| group.last_id != last_id && !self.has_gap_from(group.last_id));
        Some((entries_added - counted.or_else(|| self.added_until(group.last_id))?).max(0))
    }

    /// Whether an entry at `id` or later was deleted by `XDEL`.
    fn has_gap_from(&self, id: StreamId) -> bool {
        self.length > 0 && self.state.max_deleted_id > StreamId::MIN && self.state.max_deleted_id >= id
    }

    /// The number of entries that were ever added up to `id`, if it is at an end of the stream.
    fn added_until(&self, id: StreamId) -> Option<i64> {
        let StreamState { last_id, entries_added, .. } = self.state;
        if entries_added == 0 || id == last_id {
            return Some(entries_added);
        }
        let is_at_start = id <= self.first_id && !self.has_gap_from(self.first_id);
        is_at_start.then(|| entries_added - self.length + i64::from(id == self.first_id))
    }
}
