//! A reference model of the commands on one collection, independent of the product's code. Every type is a plain vector
//! here.

use std::collections::BTreeSet;

use jumpgate_collections::{Collection, Hash, Item, List, Set, SortedSet, Stream, StreamId, Typed};
use jumpgate_types::api::CollectionKind;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::Reply;

use super::model::{Expected, FAILS, OK, integer};

/// A collection. A list has its members in order, a sorted set by score, a stream by ID, the others by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Members {
    pub(super) kind: CollectionKind,
    /// Each with its score, its field's value or its ID, which is a whole number; 0 in lists and sets.
    pub(super) all: Vec<(Blob, i64)>,
    /// The fields that have a deadline. It is never reached.
    pub(super) expiring: BTreeSet<Blob>,
    /// The last ID of a stream.
    pub(super) last_id: i64,
    /// Whether a command has written a member, even if with what it was.
    pub(super) is_written: bool,
}

/// The type that a command is for, if it is one of a collection.
pub(super) fn kind_of(command: &[u8]) -> Option<CollectionKind> {
    match command {
        [b'L', ..] | b"RPUSH" | b"RPOP" => Some(CollectionKind::List),
        [b'H', ..] => Some(CollectionKind::Hash),
        [b'X', ..] => Some(CollectionKind::Stream),
        [b'Z', ..] => Some(CollectionKind::SortedSet),
        b"SADD" | b"SREM" | b"SMOVE" | b"SUNIONSTORE" | b"SMEMBERS" => Some(CollectionKind::Set),
        _ => None,
    }
}

fn number(word: &[u8]) -> i64 {
    integer(word).expect("the workload draws whole numbers")
}

fn text(number: i64) -> Reply {
    Reply::Text(number.to_string().into_bytes().into())
}

impl Members {
    pub(super) const fn new(kind: CollectionKind) -> Self {
        Self { kind, all: Vec::new(), expiring: BTreeSet::new(), last_id: 0, is_written: false }
    }

    /// The members of a real collection.
    pub(super) fn of(collection: Collection) -> Self {
        let (kind, ranks) = (collection.kind(), 0..collection.len());
        let alone = |member: Item<'_>| (member.to_blob(), 0);
        let field = |(name, value): (Item<'_>, Item<'_>)| (name.to_blob(), integer(&value).unwrap_or(i64::MIN));
        let scored = |(member, score): (Item<'_>, f64)| (member.to_blob(), score as i64);
        let (mut expiring, mut last_id, id) = (BTreeSet::new(), 0, |id: StreamId| (id.0 >> 64) as i64);
        let mut all: Vec<(Blob, i64)> = match kind {
            CollectionKind::List => List::of(collection).range(ranks).map(alone).collect(),
            CollectionKind::Set => Set::of(collection).range(ranks).map(alone).collect(),
            CollectionKind::Hash => {
                let hash = Hash::of(collection);
                expiring.extend(
                    hash.range(ranks.clone()).map(|it| it.0.to_blob()).filter(|it| hash.deadline(it).is_some()),
                );
                hash.range(ranks).map(field).collect()
            }
            CollectionKind::SortedSet => SortedSet::of(collection).range(ranks).map(scored).collect(),
            CollectionKind::Stream => {
                let stream = Stream::of(collection);
                last_id = id(stream.state().last_id);
                stream.entries(StreamId::MIN.later()).map(|entry| (Blob::default(), id(entry.id))).collect()
            }
        };
        if matches!(kind, CollectionKind::Set | CollectionKind::Hash) {
            all.sort_unstable();
        }
        Self { all, expiring, last_id, ..Self::new(kind) }
    }

    /// Executes a command on one key. `words` are those after the key.
    pub(super) fn command(&mut self, name: &[u8], words: &[&[u8]]) -> Expected {
        let names = || self.all.iter().map(|(name, _)| Reply::Text(name.clone())).collect();
        let place = words.first().and_then(|member| self.place(member));
        match name {
            b"LLEN" | b"HLEN" | b"XLEN" => Expected::number(self.all.len()),
            b"LRANGE" | b"ZRANGE" => Expected::Exactly(Reply::List(names())),
            b"SMEMBERS" | b"HKEYS" => Expected::InAnyOrder(names()),
            b"HGET" => Expected::Exactly(place.map_or(Reply::Null, |place| text(self.all[place].1))),
            b"ZRANK" => place.map_or(Expected::Exactly(Reply::Null), Expected::number),
            _ if self.kind == CollectionKind::List => self.change_list(name, words),
            _ if self.kind == CollectionKind::Stream => self.on_stream(name, words),
            b"HEXPIRE" | b"HPERSIST" => self.change_deadline(words[words.len() - 1], name == b"HEXPIRE"),
            _ => self.change(name, words),
        }
    }

    fn on_stream(&mut self, name: &[u8], words: &[&[u8]]) -> Expected {
        let id = |number: i64| Reply::text(format!("{number}-0"));
        let entry = |(_, number): &(Blob, i64)| {
            Reply::List(vec![id(*number), Reply::List(vec![Reply::fixed("f"), Reply::fixed("v")])])
        };
        match (name, words) {
            (b"XRANGE", _) => Expected::Exactly(Reply::List(self.all.iter().map(entry).collect())),
            (b"XADD", [new, ..]) if number(new) <= self.last_id => FAILS,
            (b"XADD", [new, ..]) => {
                (self.last_id, self.is_written) = (number(new), true);
                self.all.push((Blob::default(), self.last_id));
                Expected::Exactly(id(self.last_id))
            }
            (b"XTRIM", [_, most]) => {
                let first = self.all.len() as i64 - number(most);
                Expected::number(self.keep(|rank, _| rank >= first))
            }
            _ => unreachable!("the model knows every command that is drawn"),
        }
    }

    /// `HEXPIRE … NX` or `HPERSIST` of one field.
    fn change_deadline(&mut self, field: &[u8], expires: bool) -> Expected {
        let exists = self.place(field).is_some();
        self.is_written = exists
            && if expires { self.expiring.insert(field.into()) } else { self.expiring.remove(&Blob::from(field)) };
        let unchanged = if expires { 0 } else { -1 };
        Expected::List(vec![Expected::number(if self.is_written {
            1
        } else if exists {
            unchanged
        } else {
            -2
        })])
    }

    fn change_list(&mut self, name: &[u8], words: &[&[u8]]) -> Expected {
        let length = self.all.len();
        match (name, words) {
            (b"LPUSH", _) => words.iter().for_each(|member| self.insert(0, member)),
            (b"RPUSH", _) => words.iter().for_each(|member| self.insert(self.all.len(), member)),
            (b"LPOP", []) => return Expected::Exactly(self.take(0).map_or(Reply::Null, |it| Reply::Text(it.0))),
            (b"RPOP", _) if length == 0 => return Expected::Exactly(Reply::NullList),
            (b"RPOP", [count]) => {
                let places = (0..length).rev().take(number(count) as usize);
                let popped = places.filter_map(|place| self.take(place)).map(|(member, _)| Reply::Text(member));
                return Expected::Exactly(Reply::List(popped.collect()));
            }
            (b"LINSERT", [_, pivot, member]) => match self.place(pivot) {
                Some(place) => self.insert(place, member),
                None => return Expected::number(if length == 0 { 0 } else { -1 }),
            },
            (b"LSET", [index, member]) => {
                let place = number(index) as usize;
                return self.take(place).map_or(FAILS, |_| {
                    self.insert(place, member);
                    OK
                });
            }
            (b"LREM", [_, member]) => return Expected::number(self.keep(|_, name| name != *member)),
            (b"LTRIM", [first, last]) => {
                let kept = self.ranks(first, last);
                self.keep(|rank, _| kept.contains(&rank));
                return OK;
            }
            _ => unreachable!("the model knows every command that is drawn"),
        }
        Expected::number(self.all.len())
    }

    fn change(&mut self, name: &[u8], words: &[&[u8]]) -> Expected {
        let length = self.all.len();
        self.expiring.retain(|field| name == b"HINCRBY" || !words.contains(&&field[..]));
        match (name, words) {
            (b"SADD", _) => words.iter().for_each(|member| self.put(member, 0)),
            (b"HSET", _) => words.chunks(2).for_each(|pair| self.put(pair[0], number(pair[1]))),
            (b"ZADD", _) => words.chunks(2).for_each(|pair| self.put(pair[1], number(pair[0]))),
            (b"HINCRBY", [field, more]) => {
                let sum = self.place(field).map_or(0, |place| self.all[place].1) + number(more);
                self.put(field, sum);
                return Expected::number(sum);
            }
            (b"SREM" | b"HDEL" | b"ZREM", _) => return Expected::number(self.keep(|_, name| !words.contains(&name))),
            (b"ZPOPMIN", []) => {
                let popped = self.take(0).into_iter().flat_map(|(member, score)| [Reply::Text(member), text(score)]);
                return Expected::InResp2(popped.collect());
            }
            (b"ZREMRANGEBYRANK", [first, last]) => {
                let removed = self.ranks(first, last);
                return Expected::number(self.keep(|rank, _| !removed.contains(&rank)));
            }
            _ => unreachable!("the model knows every command that is drawn"),
        }
        Expected::number(self.all.len() - length)
    }

    pub(super) fn place(&self, member: &[u8]) -> Option<usize> {
        self.all.iter().position(|(name, _)| name[..] == *member)
    }

    pub(super) fn insert(&mut self, place: usize, member: &[u8]) {
        self.all.insert(place, (member.into(), 0));
        self.is_written = true;
    }

    pub(super) fn take(&mut self, place: usize) -> Option<(Blob, i64)> {
        self.is_written |= place < self.all.len();
        (place < self.all.len()).then(|| self.all.remove(place))
    }

    /// Adds a member to a hash, set or sorted set, or changes its number.
    pub(super) fn put(&mut self, member: &[u8], number: i64) {
        let known = self.place(member).map(|place| self.all.remove(place).1);
        self.is_written |= known != Some(number) || self.kind == CollectionKind::Hash;
        let score = |number| if self.kind == CollectionKind::SortedSet { number } else { 0 };
        let place = self.all.partition_point(|(name, other)| (score(*other), &name[..]) < (score(number), member));
        self.all.insert(place, (member.into(), number));
    }

    /// Keeps the members that `stays` chooses by rank and name. Returns how many go.
    fn keep(&mut self, stays: impl Fn(i64, &[u8]) -> bool) -> usize {
        let (length, mut ranks) = (self.all.len(), 0..);
        self.all.retain(|(name, _)| ranks.next().is_some_and(|rank| stays(rank, name)));
        self.is_written |= self.all.len() < length;
        length - self.all.len()
    }

    /// The ranks between two indices, of which negative ones count from the end.
    fn ranks(&self, first: &[u8], last: &[u8]) -> std::ops::RangeInclusive<i64> {
        let rank = |index| if index < 0 { index + self.all.len() as i64 } else { index };
        rank(number(first))..=rank(number(last))
    }
}
