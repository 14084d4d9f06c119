//! Reads the keys of one database of one server.
//!
//! ```text
//! SCAN ─▶ TYPE of each ─▶ its length ─┬─ small ─▶ all of it in one command, many keys in one pipeline
//!                                     └─ large ─▶ page by page, so that the server is never held up
//! ```

use std::collections::HashSet;

use jumpgate_rdb::{Expiry, Found};
use jumpgate_types::api::CollectionKind::{self, Hash, List, Set, SortedSet, Stream};
use jumpgate_types::api::members::Member;
use jumpgate_types::base::limits;
use redis::{Cmd, Value, cmd};

use super::connection::{Connection, Stop, array, bytes, first, number, pairs, text, unexpected};
use crate::clock::unix_ms;
use crate::import::redis_keys::{RedisKeys, too_large};

/// The keys of one `SCAN`.
const SCAN_KEYS: usize = 1000;
/// The members in one reply.
pub(super) const PAGE_MEMBERS: usize = 500;
/// The size of the replies to one pipeline, which the server has to buffer. That of a member is a guess.
const PIPELINE_BYTES: usize = 4 << 20;
const MEMBER_BYTES: usize = 1 << 10;
/// So often a key is read that is replaced meanwhile.
const ATTEMPTS_MAX: usize = 5;

pub(super) struct DatabaseReader<'a, 'b> {
    pub(super) connection: &'a mut Connection,
    pub(super) keys: &'a mut RedisKeys<'b>,
    pub(super) db: u64,
    pub(super) has_expiring_fields: bool,
}

/// A key that is about to be read.
struct Measured {
    name: Vec<u8>,
    /// `None` for a string.
    kind: Option<CollectionKind>,
    /// In bytes or in members.
    length: usize,
}

impl Measured {
    /// The command for all of it, if it is small. That for a stream gives its beginning, whatever its length.
    fn command(&self) -> Option<Cmd> {
        let (name, arguments): (_, &[&str]) = match self.kind {
            None => ("GET", &[]),
            Some(Stream) => return Some(first_stream_command(&self.name)),
            Some(_) if self.length > PAGE_MEMBERS => return None,
            Some(Hash) => ("HGETALL", &[]),
            Some(List) => ("LRANGE", &["0", "-1"]),
            Some(Set) => ("SMEMBERS", &[]),
            Some(SortedSet) => ("ZRANGE", &["0", "-1", "WITHSCORES"]),
        };
        let mut command = on_key(name, &self.name);
        command.arg(arguments);
        Some(command)
    }

    fn reply_bytes(&self) -> usize {
        if self.kind.is_some() { self.length.min(PAGE_MEMBERS) * MEMBER_BYTES } else { self.length }
    }
}

impl DatabaseReader<'_, '_> {
    pub(super) fn read_all(mut self) -> Result<(), Stop> {
        let mut cursor = b"0".to_vec();
        while self.keys.wants(self.db) {
            self.connection.select(self.db)?;
            let [next, names] = first(self.connection.ask(cmd("SCAN").arg(&cursor).arg("COUNT").arg(SCAN_KEYS))?)?;
            let mut names: Vec<Vec<u8>> = array(names)?.into_iter().map(bytes).collect::<Result<_, _>>()?;
            for _ in 0..ATTEMPTS_MAX {
                if !names.is_empty() {
                    names = self.read_keys(names)?;
                }
            }
            names.into_iter().for_each(|name| self.leave_out(name, "it was replaced each time it was read".to_owned()));
            cursor = bytes(next)?;
            if cursor == b"0" {
                break;
            }
        }
        Ok(())
    }

    /// Returns the keys that were replaced meanwhile.
    fn read_keys(&mut self, names: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, Stop> {
        let (mut again, mut small, mut small_bytes) = (Vec::new(), Vec::new(), 0);
        for key in self.measure(names, &mut again)? {
            match (key.command(), key.kind) {
                (_, None) if key.length > limits::STRING_BYTES_MAX => self.leave_out(key.name, too_large(key.length)),
                (Some(command), _) => {
                    small_bytes += key.reply_bytes();
                    small.push((key, command));
                }
                (None, kind) => {
                    let kind = kind.ok_or_else(unexpected)?;
                    self.read_key(key.name, &mut again, |reader, name| reader.read_large(name, kind, key.length))?;
                }
            }
            if small_bytes >= PIPELINE_BYTES {
                self.read_small(std::mem::take(&mut small), &mut again)?;
                small_bytes = 0;
            }
        }
        self.read_small(small, &mut again).map(|()| again)
    }

    fn measure(&mut self, names: Vec<Vec<u8>>, again: &mut Vec<Vec<u8>>) -> Result<Vec<Measured>, Stop> {
        let types = self.connection.ask_all(&names.iter().map(|name| on_key("TYPE", name)).collect::<Vec<_>>())?;
        let (mut typed, mut commands) = (Vec::new(), Vec::new());
        for (name, reply) in names.into_iter().zip(types) {
            let (kind, command) = match text(reply.ok_or_else(unexpected)?)?.as_str() {
                "none" => continue,
                "string" => (None, "STRLEN"),
                "hash" => (Some(Hash), "HLEN"),
                "list" => (Some(List), "LLEN"),
                "set" => (Some(Set), "SCARD"),
                "zset" => (Some(SortedSet), "ZCARD"),
                "stream" => (Some(Stream), "XLEN"),
                other => {
                    self.leave_out(name, format!("jumpgate lacks the type {other}"));
                    continue;
                }
            };
            commands.push(on_key(command, &name));
            typed.push((name, kind));
        }
        let mut measured = Vec::new();
        for ((name, kind), reply) in typed.into_iter().zip(self.connection.ask_all(&commands)?) {
            match reply {
                Some(length) => measured.push(Measured { name, kind, length: number(length)? }),
                None => again.push(name),
            }
        }
        Ok(measured)
    }

    fn read_small(&mut self, keys: Vec<(Measured, Cmd)>, again: &mut Vec<Vec<u8>>) -> Result<(), Stop> {
        let (keys, commands): (Vec<_>, Vec<_>) = keys.into_iter().unzip();
        let both = keys.iter().zip(commands).flat_map(|(key, command)| [on_key("PTTL", &key.name), command]);
        let (read_at_ms, mut replies) = (unix_ms(), self.connection.ask_all(&both.collect::<Vec<_>>())?.into_iter());
        let mut found = Vec::new();
        for key in keys {
            match (replies.next().flatten(), replies.next().flatten()) {
                (Some(ttl), Some(value)) => found.push((key, ending(number(ttl)?, read_at_ms), value)),
                _ => again.push(key.name),
            }
        }
        let hashes =
            found.iter().filter(|(key, ..)| key.kind == Some(Hash)).map(|(key, _, value)| (&key.name[..], value));
        let mut field_ends = self.field_ends(hashes)?.into_iter();
        for (Measured { name, kind, .. }, end, value) in found {
            let ends = if kind == Some(Hash) { field_ends.next().unwrap_or_default() } else { Vec::new() };
            self.read_key(name, again, |reader, name| {
                match (kind, value) {
                    (_, Value::Nil) => return Ok(Found::Gone),
                    (None, value) => reader.keys.take(Found::String(bytes(value)?)),
                    (Some(Stream), info) => return reader.read_stream(name, info, end),
                    (Some(kind), reply) => reader.tell_members(kind, members(kind, reply)?, &ends, |_| true),
                }
                Ok(end)
            })?;
        }
        Ok(())
    }

    /// Tells of a key. `read` tells its contents, and returns how it ends.
    fn read_key(
        &mut self,
        name: Vec<u8>,
        again: &mut Vec<Vec<u8>>,
        read: impl FnOnce(&mut Self, &[u8]) -> Result<Found, Stop>,
    ) -> Result<(), Stop> {
        self.keys.take(Found::Key(self.db, name.clone()));
        let end = match read(self, &name) {
            Err(Stop::Changed) => {
                again.push(name);
                Found::Gone
            }
            end => end?,
        };
        self.keys.take(end);
        Ok(())
    }

    fn read_large(&mut self, name: &[u8], kind: CollectionKind, length: usize) -> Result<Found, Stop> {
        match kind {
            List => self.read_list(name, length)?,
            Hash => self.scan(name, kind, "HSCAN")?,
            Set => self.scan(name, kind, "SSCAN")?,
            _ => self.scan(name, kind, "ZSCAN")?,
        }
        self.read_end(name)
    }

    /// How a key ends that has taken several commands.
    pub(super) fn read_end(&mut self, name: &[u8]) -> Result<Found, Stop> {
        let read_at_ms = unix_ms();
        Ok(ending(number(self.connection.ask(&on_key("PTTL", name))?)?, read_at_ms))
    }

    fn read_list(&mut self, name: &[u8], length: usize) -> Result<(), Stop> {
        let mut head = None;
        for start in (0..length).step_by(PAGE_MEMBERS) {
            let last = length.min(start + PAGE_MEMBERS) - 1;
            let page = members(List, self.connection.ask(on_key("LRANGE", name).arg(start).arg(last))?)?;
            head = head.or_else(|| page.first().cloned());
            self.tell_members(List, page, &[], |_| true);
        }
        // Lists have no cursor, and a push or pop at the left shifts every index.
        let head_now = members(List, self.connection.ask(on_key("LRANGE", name).arg(0).arg(0))?)?.pop();
        if head_now != head || number::<usize>(self.connection.ask(&on_key("LLEN", name))?)? != length {
            self.keys.take(Found::Lost("it changed while it was read, so members may be missing or twice".to_owned()));
        }
        Ok(())
    }

    fn scan(&mut self, name: &[u8], kind: CollectionKind, command: &str) -> Result<(), Stop> {
        // A scan may repeat a member, and the cluster refuses that.
        let mut seen: HashSet<[u8; 16]> = HashSet::new();
        let mut is_new = |member: &Member| {
            let hash = member.strings().next().map(|name| blake3::hash(name));
            hash.is_some_and(|hash| seen.insert(std::array::from_fn(|index| hash.as_bytes()[index])))
        };
        let mut cursor = b"0".to_vec();
        loop {
            let reply = self.connection.ask(on_key(command, name).arg(&cursor).arg("COUNT").arg(PAGE_MEMBERS))?;
            let [next, page] = first(reply)?;
            let ends = self.field_ends((kind == Hash).then_some((name, &page)).into_iter())?.pop().unwrap_or_default();
            self.tell_members(kind, members(kind, page)?, &ends, &mut is_new);
            cursor = bytes(next)?;
            if cursor == b"0" {
                return Ok(());
            }
        }
    }

    /// When the fields in each of these replies end; negative for those that don't. Empty if no field of the database does.
    fn field_ends<'c>(&mut self, hashes: impl Iterator<Item = (&'c [u8], &'c Value)>) -> Result<Vec<Vec<i64>>, Stop> {
        if !self.has_expiring_fields {
            return Ok(Vec::new());
        }
        let command = |(name, reply): (&[u8], &Value)| {
            let mut fields = Vec::new();
            for field in reply.as_sequence().unwrap_or_default().iter().step_by(2) {
                fields.push(bytes(field.clone())?);
            }
            // The command needs a field, even if the reply has none.
            fields.resize(fields.len().max(1), Vec::new());
            let mut command = on_key("HPEXPIRETIME", name);
            command.arg("FIELDS").arg(fields.len()).arg(fields);
            Ok(command)
        };
        let replies = self.connection.ask_all(&hashes.map(command).collect::<Result<Vec<_>, Stop>>()?)?;
        replies.into_iter().map(|reply| reply.map_or(Ok(Vec::new()), number)).collect()
    }

    fn tell_members(
        &mut self,
        kind: CollectionKind,
        members: Vec<Member>,
        ends: &[i64],
        mut is_new: impl FnMut(&Member) -> bool,
    ) {
        for (index, member) in members.into_iter().enumerate().filter(|(_, member)| is_new(member)) {
            self.keys.take(match ends.get(index).and_then(|at_ms| u64::try_from(*at_ms).ok()) {
                Some(at_ms) => Found::ExpiringField(member, Expiry { at_ms, read_at_ms: None }),
                None => Found::Member(kind, member),
            });
        }
    }

    fn leave_out(&mut self, name: Vec<u8>, reason: String) {
        self.keys.take(Found::Key(self.db, name));
        self.keys.take(Found::LeftOut(reason));
    }
}

pub(super) fn on_key(command: &str, name: &[u8]) -> Cmd {
    let mut command = cmd(command);
    command.arg(name);
    command
}

/// How a key ends for which `PTTL` has given this.
fn ending(ttl_ms: i64, read_at_ms: u64) -> Found {
    match u64::try_from(ttl_ms) {
        Ok(ttl_ms) => Found::End(Some(Expiry { at_ms: read_at_ms + ttl_ms, read_at_ms: Some(read_at_ms) })),
        Err(_) if ttl_ms == -1 => Found::End(None),
        Err(_) => Found::Gone,
    }
}

fn members(kind: CollectionKind, reply: Value) -> Result<Vec<Member>, Stop> {
    let score = |score| text(score)?.parse::<f64>().ok().filter(|score| !score.is_nan()).ok_or_else(unexpected);
    match kind {
        Hash => pairs(reply)?.map(|(field, it)| Ok(Member::Field(bytes(field)?.into(), bytes(it)?.into()))).collect(),
        SortedSet => pairs(reply)?.map(|(member, it)| Ok(Member::Scored(bytes(member)?.into(), score(it)?))).collect(),
        _ => array(reply)?.into_iter().map(|member| Ok(Member::Plain(bytes(member)?.into()))).collect(),
    }
}

/// The command that begins to read a stream.
fn first_stream_command(name: &[u8]) -> Cmd {
    let mut command = cmd("XINFO");
    command.arg("STREAM").arg(name).arg("FULL").arg("COUNT").arg(PAGE_MEMBERS);
    command
}
