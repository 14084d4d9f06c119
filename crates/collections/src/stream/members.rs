//! Converts a stream to the members of pages, and builds it again from them.
//!
//! Pages are read one after the other while the stream changes, so a later member may refer to what an earlier page lacks.

use jumpgate_types::api::stream_members::{ConsumerMember, GroupMember, Name, PendingMember, StreamMember};

use super::{Consumer, Group, NameHash, Part, Pending, Stream, StreamEntry, StreamState, take};
use crate::rows::Row;

impl Stream {
    /// The number of rows that are members. They come first.
    pub(crate) fn member_rows(&self) -> usize {
        self.ranks(Part::Pending, &[]).end
    }

    /// The member in one of these rows.
    pub(crate) fn member(&self, row: Row<'_>) -> StreamMember {
        let group = NameHash(row.address[1..].first_chunk().copied().map_or(0, u128::from_be_bytes));
        let group_name = || Name(self.group(group).map(|group| group.name).unwrap_or_default());
        match row.address[0] {
            part if part == Part::State as u8 => StreamMember::State(self.state()),
            part if part == Part::Entry as u8 => {
                let entry = StreamEntry::of(row);
                let mut words = entry.words().map(|word| word.to_blob());
                StreamMember::Entry(entry.id, std::iter::from_fn(|| words.next().zip(words.next())).collect())
            }
            part if part == Part::Group as u8 => {
                let Group { name, last_id, entries_read, .. } = Group::of(row);
                StreamMember::Group(GroupMember { name: Name(name), last_id, entries_read })
            }
            part if part == Part::Consumer as u8 => {
                let Consumer { name, seen_ms, active_ms, .. } = Consumer::of(row);
                StreamMember::Consumer(ConsumerMember { group: group_name(), name: Name(name), seen_ms, active_ms })
            }
            _ => {
                let Pending { id, consumer, delivered_ms, deliveries } = Pending::of(row);
                let consumer = Name(self.consumer(group, consumer).map(|it| it.name).unwrap_or_default());
                StreamMember::Pending(PendingMember { group: group_name(), consumer, id, delivered_ms, deliveries })
            }
        }
    }

    /// Adds a valid member. Returns false for an entry that it has already.
    ///
    /// A consumer or pending entry of an unknown group is left out. An unknown owner of a pending entry is created.
    pub fn restore(&mut self, member: &StreamMember) -> bool {
        let mut state = self.state();
        match member {
            StreamMember::State(given) => {
                state = StreamState {
                    last_id: given.last_id.max(state.last_id),
                    max_deleted_id: given.max_deleted_id,
                    entries_added: given.entries_added.max(state.entries_added),
                };
            }
            StreamMember::Entry(id, _) if self.entry(*id).is_some() => return false,
            StreamMember::Entry(id, _) => {
                self.put_entry(*id, member.strings().map(|word| &word[..]));
                let entries_added = state.entries_added.saturating_add(i64::from(*id > state.last_id));
                let entries_added = entries_added.max(self.len() as i64);
                state = StreamState { last_id: state.last_id.max(*id), entries_added, ..state };
            }
            StreamMember::Group(GroupMember { name: Name(name), last_id, entries_read }) => {
                let (hash, name) = (NameHash::of(name), name.clone());
                self.put_group(&Group { hash, name, last_id: *last_id, entries_read: *entries_read });
            }
            StreamMember::Consumer(consumer) => self.restore_consumer(consumer),
            StreamMember::Pending(pending) => self.restore_pending(pending),
        }
        if state != self.state() || self.row(Part::State, &[]).is_none() {
            self.set_state(state);
        }
        true
    }

    /// The number of members that an unfinished restore has brought so far.
    #[must_use]
    pub fn restored(&self) -> u64 {
        u64::from_le_bytes(take(&mut self.row(Part::Restored, &[]).map(|row| row.value).unwrap_or_default()))
    }

    /// Stores how many members an unfinished restore has brought; `None` once the restore is finished.
    pub fn set_restored(&mut self, count: Option<u64>) {
        match count {
            Some(count) => self.put(Part::Restored, &[], &[&count.to_le_bytes()]),
            None => _ = self.0.remove_row(&Part::Restored.address(&[])),
        }
    }

    fn restore_consumer(&mut self, ConsumerMember { group, name: Name(name), seen_ms, active_ms }: &ConsumerMember) {
        if let Some(group) = self.group(NameHash::of(&group.0)) {
            let (hash, name) = (NameHash::of(name), name.clone());
            self.put_consumer(group.hash, &Consumer { hash, name, seen_ms: *seen_ms, active_ms: *active_ms });
        }
    }

    fn restore_pending(&mut self, member: &PendingMember) {
        let &PendingMember { id, delivered_ms, deliveries, .. } = member;
        let [group, consumer] = [&member.group, &member.consumer].map(|name| NameHash::of(&name.0));
        if self.group(group).is_none() {
            return;
        }
        if self.consumer(group, consumer).is_none() {
            let (name, active_ms) = (member.consumer.0.clone(), Some(delivered_ms));
            self.put_consumer(group, &Consumer { hash: consumer, name, seen_ms: delivered_ms, active_ms });
        }
        self.put_pending(group, Pending { id, consumer, delivered_ms, deliveries });
    }
}
