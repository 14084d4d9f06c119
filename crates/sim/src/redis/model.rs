//! A reference model of the commands on one key space, independent of the product's code and as plain as possible. To
//! undo a step, it restores a copy of the whole state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{CollectionKind, Key, KeySpace};
use jumpgate_types::base::{Blob, Instant, Version};
use jumpgate_types::redis::{Access, Call, ErrorCode, Reply, Seen, Step, Watch};

use super::members::{Members, kind_of};
use super::scripts::instructions;

/// By so much a time to live may grow, because each copy that passes it on rounds it up.
const ROUNDING_MS: i64 = 5;

/// The content of a key space.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) entries: BTreeMap<Key, Entry>,
    /// The number of the state in which each key last got a value.
    written_in: BTreeMap<Key, usize>,
    /// Keys that have expired since the last run. As in Redis, `DBSIZE` may still count them.
    pub(super) just_expired: i64,
    /// The payloads of the present run's messages.
    pub(super) published: Vec<Blob>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) value: Value,
    pub(super) ttl: Option<Ttl>,
    /// `None` if the present run has written it.
    pub(super) version: Option<Version>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Text(Blob),
    Collection(Arc<Members>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ttl {
    ms: i64,
    /// By the world's time, and the fastest clock.
    pub(super) ends_from: Instant,
}

/// The circumstances of a run.
pub(super) struct Context<'a> {
    pub(super) space: KeySpace,
    pub(super) access: &'a Access,
    pub(super) sent_at: Instant,
    /// The number of the state that it would make.
    pub(super) number: usize,
    /// The number of the last state that its `WATCH` may have seen.
    pub(super) watched_in: usize,
    pub(super) may_be_full: bool,
}

/// The replies that are right.
#[derive(Debug)]
pub(super) enum Expected {
    Exactly(Reply),
    Error(ErrorCode),
    Between(i64, i64),
    List(Vec<Expected>),
    /// A list or a set of these.
    InAnyOrder(Vec<Reply>),
    /// A list, in which numbers with fractions count as their texts.
    InResp2(Vec<Reply>),
    /// A page of `SCAN`, with some of these names.
    Page(Vec<Reply>),
    /// What `WATCH` sees.
    Seen(Option<Version>),
}

/// Why a script has no result.
enum Abort {
    /// Only the script is undone.
    Failed,
    /// Its whole step is undone.
    OutOfTime,
}

pub(super) const FAILS: Expected = Expected::Error(ErrorCode::Generic);
const DENIED: Expected = Expected::Error(ErrorCode::NoPerm);
const WRONG_TYPE: Expected = Expected::Error(ErrorCode::WrongType);
pub(super) const OK: Expected = Expected::Exactly(Reply::OK);

impl Expected {
    pub(super) fn number(number: impl TryInto<i64>) -> Self {
        Self::Exactly(Reply::number(number))
    }

    fn allows(&self, reply: &Reply) -> bool {
        match (self, reply) {
            (Self::Exactly(expected), _) => expected == reply,
            (Self::Error(code), Reply::Error(failure)) => failure.code == *code,
            (Self::Between(least, most), Reply::Number(number)) => (least..=most).contains(&number),
            (Self::List(expected), Reply::List(replies)) => {
                expected.len() == replies.len() && expected.iter().zip(replies).all(|(it, reply)| it.allows(reply))
            }
            (Self::InAnyOrder(all), Reply::List(replies) | Reply::Set(replies)) => {
                all.len() == replies.len() && all.iter().all(|it| replies.contains(it))
            }
            (Self::InResp2(all), Reply::List(replies)) => {
                let text =
                    |it: &Reply| if let Reply::Double(text) = it { Reply::Text(text.clone()) } else { it.clone() };
                replies.iter().map(text).eq(all.iter().cloned())
            }
            (Self::Page(all), Reply::List(page)) => {
                matches!(&page[..], [Reply::Text(_), Reply::List(names)] if names.iter().all(|it| all.contains(it)))
            }
            (Self::Seen(version), _) => Seen::of_reply(reply).version() == *version,
            _ => false,
        }
    }
}

impl Value {
    /// Its type, unless it is a string.
    pub(super) fn kind(&self) -> Option<CollectionKind> {
        if let Self::Collection(members) = self { Some(members.kind) } else { None }
    }

    const fn text(&self) -> Option<&Blob> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }
}

impl From<&[u8]> for Value {
    fn from(text: &[u8]) -> Self {
        Self::Text(text.into())
    }
}

pub(super) fn integer(bytes: &[u8]) -> Option<i64> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

impl Context<'_> {
    fn key(&self, name: &[u8]) -> Key {
        Key::in_space(self.space, name).expect("a key")
    }

    fn ttl(&self, ms: &[u8]) -> Option<Ttl> {
        let ms = integer(ms)?;
        Some(Ttl { ms, ends_from: self.sent_at + Duration::from_micros(ms as u64 * 990) })
    }
}

impl State {
    /// Executes as many steps as there are replies.
    ///
    /// # Errors
    /// If a reply is wrong.
    pub(super) fn replay(&mut self, steps: &[Step], replies: &[Reply], context: &Context<'_>) -> Result<(), String> {
        if replies.len() > steps.len() {
            return Err(format!("there are only {} steps", steps.len()));
        }
        for (nth, (step, reply)) in steps.iter().zip(replies).enumerate() {
            if context.may_be_full && Expected::Error(ErrorCode::OutOfMemory).allows(reply) {
                continue;
            }
            let expected = self.step(step, reply, context);
            if !expected.allows(reply) {
                return Err(format!("step {nth} should get {expected:?}"));
            }
        }
        Ok(())
    }

    /// Dates back the keys that came and went within the run that makes state `number`. No client has ever seen them, so a
    /// `WATCH` needn't notice a run that was under way since the state `since`.
    pub(super) fn date_back(&mut self, before: &Self, number: usize, since: usize) {
        for (key, written_in) in self.written_in.iter_mut().filter(|(_, written_in)| **written_in == number) {
            if !self.entries.contains_key(key) {
                *written_in = before.written_in.get(key).map_or(since, |earlier| since.max(*earlier));
            }
        }
    }

    fn step(&mut self, step: &Step, reply: &Reply, context: &Context<'_>) -> Expected {
        let before = step.has_script().then(|| self.clone());
        let result = match step {
            Step::Call(call) => self.call(call, context),
            Step::Blocking(_) => unreachable!("workers have keys of their own"),
            Step::Watch(keys) => {
                let seen = |key| Expected::Seen(self.entries.get(key).and_then(|entry| entry.version));
                Ok(Expected::List(keys.iter().map(seen).collect()))
            }
            Step::Exec { watches, calls } => {
                // A primary may take a missing key for changed.
                let may_abort = watches.iter().any(|watch| watch.seen.version().is_none());
                if may_abort && *reply == Reply::NullList || watches.iter().any(|it| self.has_changed(it, context)) {
                    return Expected::Exactly(Reply::NullList);
                }
                calls.iter().map(|call| self.call(call, context)).collect::<Result<_, _>>().map(Expected::List)
            }
        };
        result.unwrap_or_else(|_| {
            *self = before.expect("only scripts run out of time");
            FAILS
        })
    }

    fn has_changed(&self, Watch { key, seen }: &Watch, context: &Context<'_>) -> bool {
        match seen.version() {
            Some(version) => self.entries.get(key).is_none_or(|entry| entry.version != Some(version)),
            None => self.written_in.get(key).is_some_and(|number| *number > context.watched_in),
        }
    }

    /// Fails only with [`Abort::OutOfTime`].
    fn call(&mut self, call: &Call, context: &Context<'_>) -> Result<Expected, Abort> {
        let words: Vec<&[u8]> = call.words.iter().collect();
        if call.script.is_none() {
            return Ok(self.command(&words, context));
        }
        let mut changed = self.clone();
        let execute = |words: &[&[u8]]| match words[0] {
            b"sleep" | b"poison" => None,
            b"fail" => Some(Err(Abort::Failed)),
            b"spin" => Some(Err(Abort::OutOfTime)),
            _ => Some(Ok(changed.command(words, context))),
        };
        match instructions(&words[3..]).filter_map(execute).collect() {
            Ok(replies) => {
                *self = changed;
                Ok(Expected::List(replies))
            }
            Err(Abort::Failed) => Ok(FAILS),
            Err(abort) => Err(abort),
        }
    }

    fn command(&mut self, words: &[&[u8]], context: &Context<'_>) -> Expected {
        let names: Vec<&[u8]> = match words[0] {
            b"DBSIZE" | b"KEYS" | b"SCAN" | b"FLUSHDB" => vec![b""],
            b"MGET" | b"EXISTS" | b"DEL" | b"RENAME" | b"SUNIONSTORE" => words[1..].to_vec(),
            b"COPY" | b"LMOVE" | b"SMOVE" => words[1..3].to_vec(),
            b"MSET" => words[1..].iter().copied().step_by(2).collect(),
            _ => vec![words[1]],
        };
        let prefixes = &context.access.prefixes;
        if !prefixes.is_empty() && !names.iter().all(|name| prefixes.iter().any(|prefix| name.starts_with(prefix))) {
            return DENIED;
        }
        let keys: Vec<Key> = names.iter().map(|name| context.key(name)).collect();
        let is_of_strings = matches!(words[0], b"GET" | b"GETDEL" | b"INCR" | b"APPEND");
        match kind_of(words[0]) {
            Some(kind) => self.on_collections(kind, words, &keys, context).unwrap_or(WRONG_TYPE),
            None if is_of_strings && self.kind(&keys[0]).is_some() => WRONG_TYPE,
            None => self.read(words[0], &keys).unwrap_or_else(|| self.write(words, &keys, context)),
        }
    }

    fn read(&self, name: &[u8], keys: &[Key]) -> Option<Expected> {
        let names = || self.entries.keys().map(|key| Reply::Text(Blob::from(key.name()))).collect();
        let count = self.entries.len() as i64;
        Some(match name {
            b"GET" => self.value(&keys[0]),
            b"MGET" => Expected::List(keys.iter().map(|key| self.value(key)).collect()),
            b"EXISTS" => Expected::number(keys.iter().filter(|key| self.entries.contains_key(*key)).count()),
            b"PTTL" => match self.entries.get(&keys[0]).map(|entry| entry.ttl) {
                None => Expected::number(-2),
                Some(None) => Expected::number(-1),
                Some(Some(ttl)) => Expected::Between(0, ttl.ms + ROUNDING_MS),
            },
            b"DBSIZE" => Expected::Between(count, count + self.just_expired),
            b"KEYS" => Expected::Exactly(Reply::List(names())),
            b"SCAN" => Expected::Page(names()),
            _ => return None,
        })
    }

    fn write(&mut self, words: &[&[u8]], keys: &[Key], context: &Context<'_>) -> Expected {
        let (key, old) = (&keys[0], self.entries.get(&keys[0]).cloned());
        let (old_ttl, old_text) = (old.as_ref().and_then(|old| old.ttl), old.as_ref().and_then(|old| old.value.text()));
        match (words, &old) {
            ([b"SET", _, _, b"NX"], Some(_)) | ([b"SET", _, _, b"XX"], None) => return Expected::Exactly(Reply::Null),
            ([b"SET", _, value, b"PX", ms], _) => self.put(key, *value, context.ttl(ms), context),
            ([b"SET", _, value, ..], _) => self.put(key, *value, None, context),
            ([b"MSET", pairs @ ..], _) => {
                keys.iter().zip(pairs.chunks(2)).for_each(|(key, pair)| self.put(key, pair[1], None, context));
            }
            ([b"INCR", _], _) => {
                let Some(number) = old_text.map_or(Some(0), |old| integer(old)) else { return FAILS };
                self.put(key, (number + 1).to_string().as_bytes(), old_ttl, context);
                return Expected::number(number + 1);
            }
            ([b"APPEND", _, more], _) => {
                let value = [old_text.map_or(&[][..], |old| old), more].concat();
                self.put(key, &value[..], old_ttl, context);
                return Expected::number(value.len());
            }
            ([b"DEL", ..], _) => return Expected::number(keys.iter().filter_map(|it| self.entries.remove(it)).count()),
            ([b"GETDEL", _], _) => {
                self.entries.remove(key);
                return Expected::Exactly(old_text.cloned().map_or(Reply::Null, Reply::Text));
            }
            ([b"PEXPIRE", _, ms], Some(old)) => {
                self.put(key, old.value.clone(), context.ttl(ms), context);
                return Expected::number(1);
            }
            ([b"PERSIST", _], Some(old)) if old_ttl.is_some() => {
                self.put(key, old.value.clone(), None, context);
                return Expected::number(1);
            }
            ([b"PEXPIRE" | b"PERSIST", ..], _) => return Expected::number(0),
            ([b"RENAME", ..], None) => return FAILS,
            ([b"RENAME", from, to], Some(_)) if from == to => {}
            ([b"RENAME", ..], Some(old)) => {
                self.entries.remove(key);
                self.put(&keys[1], old.value.clone(), old_ttl, context);
            }
            ([b"COPY", from, to, _], _) if from == to => return FAILS,
            ([b"COPY", ..], _) => {
                old.iter().for_each(|old| self.put(&keys[1], old.value.clone(), old_ttl, context));
                return Expected::number(old.is_some());
            }
            ([b"PUBLISH", _, payload], _) => {
                self.published.push(Blob::from(*payload));
                return Expected::Between(0, i64::MAX);
            }
            ([b"FLUSHDB"], _) => self.entries.clear(),
            _ => unreachable!("the model knows every command that is drawn"),
        }
        OK
    }

    /// Executes a command for collections of this kind. `None` if a key has another type.
    fn on_collections(
        &mut self,
        kind: CollectionKind,
        words: &[&[u8]],
        keys: &[Key],
        context: &Context<'_>,
    ) -> Option<Expected> {
        match words {
            [b"SUNIONSTORE", ..] => {
                let (mut union, other) = (self.open(kind, &keys[1])?, self.open(kind, &keys[2])?);
                other.all.iter().for_each(|(member, _)| union.put(member, 0));
                let length = union.all.len();
                self.entries.remove(&keys[0]);
                self.save(&keys[0], Members { is_written: true, ..union }, context);
                Some(Expected::number(length))
            }
            [b"LMOVE", ..] if !self.entries.contains_key(&keys[0]) => Some(Expected::Exactly(Reply::Null)),
            [b"SMOVE", ..] if !self.entries.contains_key(&keys[0]) => Some(Expected::number(0)),
            [b"LMOVE", ..] => {
                let (mut from, mut to) = (self.open(kind, &keys[0])?, self.open(kind, &keys[1])?);
                let (member, _) = from.take(0)?;
                if keys[0] == keys[1] {
                    to = std::mem::replace(&mut from, Members::new(kind));
                }
                to.insert(to.all.len(), &member);
                self.save(&keys[0], from, context);
                self.save(&keys[1], to, context);
                Some(Expected::Exactly(Reply::Text(member)))
            }
            [b"SMOVE", _, _, member] => {
                let (mut from, mut to) = (self.open(kind, &keys[0])?, self.open(kind, &keys[1])?);
                let place = from.place(member);
                if place.filter(|_| keys[0] != keys[1]).and_then(|place| from.take(place)).is_some() {
                    to.put(member, 0);
                    self.save(&keys[0], from, context);
                    self.save(&keys[1], to, context);
                }
                Some(Expected::number(place.is_some()))
            }
            _ => {
                let mut members = self.open(kind, &keys[0])?;
                let expected = members.command(words[0], &words[2..]);
                self.save(&keys[0], members, context);
                Some(expected)
            }
        }
    }

    /// The type of `key`, if it holds a collection.
    pub(super) fn kind(&self, key: &Key) -> Option<CollectionKind> {
        self.entries.get(key)?.value.kind()
    }

    fn open(&self, kind: CollectionKind, key: &Key) -> Option<Members> {
        match self.entries.get(key).map(|entry| &entry.value) {
            None => Some(Members::new(kind)),
            Some(Value::Collection(members)) if members.kind == kind => Some(Members::clone(members)),
            Some(_) => None,
        }
    }

    fn save(&mut self, key: &Key, mut members: Members, context: &Context<'_>) {
        match std::mem::take(&mut members.is_written) {
            false => {}
            true if members.all.is_empty() => drop(self.entries.remove(key)),
            true => {
                let ttl = self.entries.get(key).and_then(|old| old.ttl);
                self.put(key, Value::Collection(Arc::new(members)), ttl, context);
            }
        }
    }

    fn value(&self, key: &Key) -> Expected {
        let text = self.entries.get(key).and_then(|entry| entry.value.text());
        Expected::Exactly(text.cloned().map_or(Reply::Null, Reply::Text))
    }

    fn put(&mut self, key: &Key, value: impl Into<Value>, ttl: Option<Ttl>, context: &Context<'_>) {
        self.entries.insert(key.clone(), Entry { value: value.into(), ttl, version: None });
        self.written_in.insert(key.clone(), context.number);
    }
}
