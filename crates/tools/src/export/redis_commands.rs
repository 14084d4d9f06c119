//! An export as the commands that `redis-cli --pipe` sends to a Redis. Each key replaces the one that is there.
//!
//! The main key space comes first and has no `SELECT`, so it goes to the database that redis-cli is in.

use std::collections::HashSet;

use jumpgate_types::api::members::{Member, score_text};
use jumpgate_types::api::stream_members::{GroupMember, PendingMember, StreamMember, StreamState};
use jumpgate_types::api::{CollectionKind, Key, KeySpace, StreamId};
use redis::{Cmd, cmd};

use super::collections::Chunk;
use super::expiry;
use crate::Failure;
use crate::sink::Sink;

/// The commands so far.
#[derive(Default)]
pub(super) struct Commands {
    selected: KeySpace,
    names: SharedNames,
    /// Keys of database 0 that the main key space has too.
    pub(super) twice: Vec<Key>,
    /// The number of pending entries whose entry was deleted or trimmed. No Redis command can recreate those.
    pub(super) pending_without_entry: u64,
    /// Of the stream that is being written: its state, the IDs of its entries in their order, and its groups.
    state: StreamState,
    ids: Vec<StreamId>,
    groups: Vec<GroupMember>,
    bytes: Vec<u8>,
}

/// The hashes of the names in the main key space, and in database 0. Both go to the same database of a Redis.
#[derive(Default)]
pub(super) struct SharedNames([HashSet<[u8; 16]>; 2]);

impl SharedNames {
    /// Notes `key`. Returns whether the other key space has had its name, once for each name.
    pub(super) fn is_repeated(&mut self, key: &Key) -> bool {
        let own = match key.space().database().map(|database| database.number()) {
            None => 0,
            Some(0) => 1,
            Some(_) => return false,
        };
        let hash = blake3::hash(key.name());
        let hash = std::array::from_fn(|index| hash.as_bytes()[index]);
        self.0[own].insert(hash) && self.0[1 - own].contains(&hash)
    }
}

impl Commands {
    pub(super) fn write_string(
        &mut self,
        sink: &mut Sink,
        key: &Key,
        value: &[u8],
        expires_at_ms: Option<u64>,
    ) -> Result<(), Failure> {
        self.begin(key);
        self.add(cmd("SET").arg(key.name()).arg(value));
        self.end(sink, key, expires_at_ms)
    }

    pub(super) fn write_library(&mut self, sink: &mut Sink, code: &[u8]) -> Result<(), Failure> {
        sink.bytes(&cmd("FUNCTION").arg("LOAD").arg("REPLACE").arg(code).get_packed_command())
    }

    /// A chunk that voids the earlier ones deletes them.
    pub(super) fn write_chunk(&mut self, sink: &mut Sink, key: &Key, chunk: &Chunk<'_>) -> Result<(), Failure> {
        if chunk.offset == 0 {
            self.begin(key);
            self.add(cmd("DEL").arg(key.name()));
            (self.state, self.ids, self.groups) = (StreamState::default(), Vec::new(), Vec::new());
        }
        let mut command = cmd(match chunk.kind {
            CollectionKind::Hash => "HSET",
            CollectionKind::List => "RPUSH",
            CollectionKind::Set => "SADD",
            CollectionKind::SortedSet => "ZADD",
            CollectionKind::Stream => "XADD",
        });
        command.arg(key.name());
        for member in chunk.members {
            match member {
                Member::Plain(value) => _ = command.arg(&value[..]),
                Member::Field(field, value) => _ = command.arg(&field[..]).arg(&value[..]),
                Member::Scored(value, score) => _ = command.arg(score_text(*score)).arg(&value[..]),
                Member::Stream(member) => self.add_of_stream(key.name(), member),
            }
        }
        let is_void = chunk.offset == 0 && chunk.members.is_empty();
        match chunk.kind {
            CollectionKind::Stream if chunk.more || is_void => {}
            CollectionKind::Stream => self.end_stream(key.name()),
            _ if chunk.members.is_empty() => {}
            _ => self.add(&command),
        }
        let names = chunk.members.iter().filter_map(|member| member.strings().next());
        for (field, at_ms) in names.zip(chunk.deadlines).filter_map(|(field, at_ms)| Some((field, (*at_ms)?))) {
            self.add(cmd("HPEXPIREAT").arg(key.name()).arg(at_ms).arg("FIELDS").arg(1).arg(&field[..]));
        }
        self.end(sink, key, expiry(chunk.expires_in_ms.filter(|_| !chunk.more), chunk.read_at_ms).1)
    }

    fn begin(&mut self, key: &Key) {
        // The main key space comes first.
        if (key.space() == KeySpace::Main || !self.names.0[0].is_empty()) && self.names.is_repeated(key) {
            self.twice.push(key.clone());
        }
        if std::mem::replace(&mut self.selected, key.space()) != key.space() {
            self.add(cmd("SELECT").arg(key.space().database().map_or(0, |database| database.number())));
        }
    }

    fn end(&mut self, sink: &mut Sink, key: &Key, expires_at_ms: Option<u64>) -> Result<(), Failure> {
        if let Some(at_ms) = expires_at_ms {
            self.add(cmd("PEXPIREAT").arg(key.name()).arg(at_ms));
        }
        let written = sink.bytes(&self.bytes);
        self.bytes.clear();
        written
    }

    fn add(&mut self, command: &Cmd) {
        command.write_packed_command(&mut self.bytes);
    }

    /// Adds the commands for one member of a stream. Features of Redis 7 get commands of their own, so that Redis 6
    /// refuses only those.
    fn add_of_stream(&mut self, name: &[u8], member: &StreamMember) {
        let group_command = |action: &str, group: &[u8]| cmd("XGROUP").arg(action).arg(name).arg(group).clone();
        match member {
            StreamMember::State(state) => self.state = *state,
            StreamMember::Entry(id, _) => {
                self.ids.push(*id);
                let words: Vec<&[u8]> = member.strings().map(|word| &word[..]).collect();
                self.add(cmd("XADD").arg(name).arg(id.to_string()).arg(words));
            }
            StreamMember::Group(group) => {
                self.add(group_command("CREATE", &group.name.0).arg(group.last_id.to_string()).arg("MKSTREAM"));
                self.groups.push(group.clone());
            }
            StreamMember::Consumer(it) => self.add(group_command("CREATECONSUMER", &it.group.0).arg(&it.name.0[..])),
            StreamMember::Pending(it) if self.ids.binary_search(&it.id).is_err() => self.pending_without_entry += 1,
            StreamMember::Pending(PendingMember { group, consumer, id, delivered_ms, deliveries }) => {
                let mut claim = cmd("XCLAIM");
                claim.arg(name).arg(&group.0[..]).arg(&consumer.0[..]).arg(0).arg(id.to_string());
                self.add(
                    claim.arg("TIME").arg(delivered_ms).arg("RETRYCOUNT").arg(deliveries).arg("FORCE").arg("JUSTID"),
                );
            }
        }
    }

    fn end_stream(&mut self, name: &[u8]) {
        if self.ids.is_empty() && self.groups.is_empty() {
            // Nothing else makes a stream without entries and leaves its last ID at 0-0.
            self.add(cmd("XGROUP").arg("CREATE").arg(name).arg("").arg(0).arg("MKSTREAM"));
            self.add(cmd("XGROUP").arg("DESTROY").arg(name).arg(""));
        }
        // Entries may have come since the state was read.
        let (StreamState { last_id, max_deleted_id, entries_added }, length) = (self.state, self.ids.len() as i64);
        let entries_added = entries_added.saturating_add(self.ids.iter().filter(|id| **id > last_id).count() as i64);
        let last_entry = self.ids.last().copied().unwrap_or(StreamId::MIN);
        let mut command = cmd("XSETID");
        command.arg(name).arg(last_id.max(last_entry).to_string());
        if last_id > last_entry {
            self.add(&command);
        }
        if entries_added > length || max_deleted_id > StreamId::MIN {
            command.arg("ENTRIESADDED").arg(entries_added.max(length));
            self.add(command.arg("MAXDELETEDID").arg(max_deleted_id.to_string()));
        }
        // This comes last, because Redis 8 lowers a group's count to the stream's.
        for GroupMember { name: group, last_id, entries_read } in std::mem::take(&mut self.groups) {
            if let Some(count) = entries_read {
                let mut command = cmd("XGROUP");
                command.arg("SETID").arg(name).arg(&group.0[..]).arg(last_id.to_string());
                self.add(command.arg("ENTRIESREAD").arg(count));
            }
        }
    }
}
