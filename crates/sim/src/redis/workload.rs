//! The keys and the random commands of the Redis clients. There are few keys, so that clients often conflict.

use jumpgate_commands::table;
use jumpgate_requests::lane::Queued;
use jumpgate_types::api::{CollectionKind, Database, Key, KeySpace};
use jumpgate_types::base::{Blob, Rng};
use jumpgate_types::redis::{Access, Call, Step, Watch, Words};

use super::model::State;
use super::scripts::eval;

/// The tag of all keys in the main key space.
const TAG: &[u8] = b"{r}";
/// The names, after that tag. A limited token reaches the first [`REACHED`].
const NAMES: [&[u8]; 7] = [b"a", b"a\xff\0", b"b", b"", b"\xfec", b"q", b"\xffz"];
const REACHED: usize = 2;
/// The names after these are mostly left to collections, so that those grow and live through faults.
const BRIEF: usize = 5;
/// The number of different members.
const MEMBERS: u64 = 24;
/// The longest time to live.
const TTL_MS_MAX: u64 = 200;
/// A command with so many keys is too long for one hold of a shard's lock.
const MANY_KEYS: usize = 7000;

/// The key spaces that clients use.
pub(crate) fn spaces() -> [KeySpace; 3] {
    let database = |number| KeySpace::Database(Database::new(number).expect("a database"));
    [KeySpace::Main, database(0), database(5)]
}

/// The beginning of all names in `space`.
fn tag(space: KeySpace) -> &'static [u8] {
    if space == KeySpace::Main { TAG } else { b"" }
}

/// The keys of `space`.
pub(super) fn keys(space: KeySpace) -> [Key; NAMES.len()] {
    NAMES.map(|name| Key::in_space(space, &[tag(space), name].concat()).expect("a key"))
}

/// Whether only Redis clients use `key`.
pub(crate) fn is_redis_key(key: &Key) -> bool {
    key.space() != KeySpace::Main || key.name().starts_with(TAG)
}

/// Draws commands for one key space.
pub(super) struct Workload<'a> {
    pub(super) space: KeySpace,
    /// Whether the client's token reaches only some keys.
    pub(super) is_limited: bool,
    /// Whether all nodes know of level 4, which has deadlines for fields.
    pub(super) fields_expire: bool,
    /// Of eight commands, how many are for collections.
    pub(super) collection_share: u64,
    /// The last committed state, by which most commands fit the types of their keys.
    pub(super) state: &'a State,
    /// The values so far. No two are equal.
    pub(super) values: &'a mut u64,
    pub(super) rng: &'a mut Rng,
}

fn words(words: &[&[u8]]) -> Words {
    words.iter().collect()
}

pub(super) fn queued(step: Step) -> Queued {
    let is_read = |call: &Call| call.words.iter().next().and_then(table::find).is_some_and(|spec| !spec.is_write());
    let is_read = step.calls().iter().all(|call| match call.script {
        Some(_) => call.words.iter().next() == Some(b"EVAL_RO"),
        None => is_read(call),
    });
    Queued { step, is_read, is_unproven: false }
}

impl Workload<'_> {
    pub(super) fn access(&self) -> Access {
        let prefix = Blob::from([tag(self.space), NAMES[0]].concat());
        if self.is_limited { Access { may_flush: false, prefixes: vec![prefix], ..Access::ALL } } else { Access::ALL }
    }

    /// A key that the client reaches.
    pub(super) fn key(&mut self) -> Key {
        let count = if self.rng.below(8) == 0 { NAMES.len() } else { BRIEF };
        self.key_among(count)
    }

    fn key_among(&mut self, count: usize) -> Key {
        let count = if self.is_limited { REACHED } else { count };
        let name = NAMES[self.rng.below(count as u64) as usize];
        Key::in_space(self.space, &[tag(self.space), name].concat()).expect("a key")
    }

    /// One or more steps.
    pub(super) fn pipeline(&mut self) -> Vec<Queued> {
        let (count, is_read) = (1 + self.rng.below(2) * self.rng.below(5), self.rng.below(4) == 0);
        let step = |_| {
            let step =
                if self.rng.below(8) == 0 { self.exec(Vec::new(), is_read) } else { Step::Call(self.call(is_read)) };
            Queued { is_unproven: step.has_script() && self.rng.below(4) == 0, ..queued(step) }
        };
        (0..count).map(step).collect()
    }

    pub(super) fn exec(&mut self, watches: Vec<Watch>, is_read: bool) -> Step {
        Step::Exec { watches, calls: (0..=self.rng.below(3)).map(|_| self.call(is_read)).collect() }
    }

    /// A plain `SET` of `key`.
    pub(super) fn set(&mut self, key: &Key) -> Words {
        let (value, ttl) = (self.value(), self.ttl());
        words(&[b"SET", key.name(), &value, b"PX", &ttl][..if self.rng.below(3) == 0 { 5 } else { 3 }])
    }

    /// A step that has a [plain operation](super::plain) on `key`.
    pub(super) fn plain(&mut self, key: &Key) -> Step {
        let (set, other) = (self.set(key), self.key());
        let remove = |key: &Key, ttl: Option<Vec<u8>>| match ttl {
            Some(ttl) => words(&[b"PEXPIRE", key.name(), &ttl]),
            None => words(&[b"DEL", key.name()]),
        };
        let ttl = (self.rng.below(3) == 0).then(|| self.ttl());
        match self.rng.below(4) {
            0 => Step::Call(remove(key, ttl).into()),
            1 if other != *key => {
                Step::Exec { watches: Vec::new(), calls: vec![set.into(), remove(&other, ttl).into()] }
            }
            _ => Step::Call(set.into()),
        }
    }

    /// A new script that kills its primary.
    pub(super) fn poison(&mut self) -> Queued {
        let is_read = self.rng.below(3) == 0;
        let program = [self.command(is_read), words(&[b"poison"])];
        Queued { is_unproven: true, ..queued(Step::Call(eval(program, is_read))) }
    }

    fn call(&mut self, is_read: bool) -> Call {
        match self.rng.below(2000) {
            0..400 => self.script(is_read),
            400 => {
                let keys = [self.key(), self.key()];
                let names = keys.iter().map(Key::name).cycle().take(MANY_KEYS);
                std::iter::once(&b"EXISTS"[..]).chain(names).collect::<Words>().into()
            }
            _ => self.command(is_read).into(),
        }
    }

    fn script(&mut self, is_read: bool) -> Call {
        // Only the primary can keep a script to the token's keys.
        let is_limited = std::mem::take(&mut self.is_limited);
        let mut program: Vec<Words> = (0..=self.rng.below(3)).map(|_| self.command(is_read)).collect();
        self.is_limited = is_limited;
        if self.rng.below(4) == 0 {
            // The longest ones outlast their turn.
            let most = match self.rng.below(64) {
                0 => 2000,
                1..8 => 250,
                _ => 30,
            };
            let (ms, place) = (self.rng.below(most).to_string(), self.rng.below(program.len() as u64) as usize);
            program.insert(place + 1, words(&[b"sleep", ms.as_bytes()]));
        }
        match self.rng.below(16) {
            0 | 1 => program.push(words(&[b"fail"])),
            2 => program.push(words(&[b"spin"])),
            _ => {}
        }
        eval(program, is_read)
    }

    fn command(&mut self, is_read: bool) -> Words {
        if self.rng.below(8) < self.collection_share {
            return self.on_collection(is_read);
        }
        let (one, other, value) = (self.key(), self.key(), self.value());
        let (key, other) = (one.name(), other.name());
        if !is_read && self.rng.below(6) == 0 {
            return words(&[b"PUBLISH", key, &value]);
        }
        let has_all = self.space != KeySpace::Main && !self.is_limited;
        match self.rng.below(if is_read { 8 } else { 35 }) {
            0 if has_all => words(&[b"DBSIZE"]),
            1 if has_all => words(&[b"KEYS", b"*"]),
            0..=3 => words(&[b"GET", key]),
            4 | 5 => words(&[b"MGET", key, other]),
            6 => words(&[b"EXISTS", key, other]),
            7 => words(&[b"PTTL", key]),
            8 if has_all => words(&[b"FLUSHDB"]),
            8..=13 => self.set(&one),
            14 | 15 => words(&[b"SET", key, &value, b"NX"]),
            16 => words(&[b"SET", key, &value, b"XX"]),
            17 | 18 => words(&[b"MSET", key, &value, other, &self.value()]),
            19..=22 => words(&[b"INCR", key]),
            23 => words(&[b"APPEND", key, b"+"]),
            24 | 25 => words(&[b"DEL", key, other]),
            26 | 27 => words(&[b"GETDEL", key]),
            28 | 29 => words(&[b"PEXPIRE", key, &self.ttl()]),
            30 => words(&[b"PERSIST", key]),
            31 | 32 => words(&[b"COPY", key, other, b"REPLACE"]),
            _ => words(&[b"RENAME", key, other]),
        }
    }

    fn on_collection(&mut self, is_read: bool) -> Words {
        let is_text = |state: &State, key: &Key| state.entries.contains_key(key) && state.kind(key).is_none();
        let keys = [(); 3].map(|()| self.key_among(NAMES.len()));
        let key = keys.iter().find(|key| !is_text(self.state, key)).unwrap_or(&keys[0]);
        let any = CollectionKind::ALL[[0, 1, 1, 2, 3, 4][self.rng.below(6) as usize]];
        let kind = self.state.kind(key).filter(|_| self.rng.below(16) > 0).unwrap_or(any);
        let other = self.key_among(NAMES.len());
        let pattern = self.pattern(kind, is_read);
        let mut words: Vec<Vec<u8>> = Vec::new();
        let (once, repeated) = pattern.split_once(" | ").unwrap_or((pattern, ""));
        let times = if repeated.is_empty() { 0 } else { 1 + self.rng.below(3) * self.rng.below(5) };
        for word in once.split(' ').chain((0..times).flat_map(|_| repeated.split(' '))) {
            words.push(match word {
                "key" => key.name().to_vec(),
                "other" => other.name().to_vec(),
                "member" => self.member(),
                "value" => self.value(),
                "small" => (1 + self.rng.below(4)).to_string().into_bytes(),
                literal => literal.into(),
            });
        }
        words.iter().collect()
    }

    /// A command with words in lower case to be filled in. Those after a bar are repeated.
    fn pattern(&mut self, kind: CollectionKind, is_read: bool) -> &'static str {
        let (reads, adds, others): (&[&str], &[&str], &[&str]) = match kind {
            CollectionKind::List => (
                &["LRANGE key 0 -1", "LRANGE key 0 -1", "LLEN key"],
                &["LPUSH key | member", "RPUSH key | member"],
                &[
                    "LPOP key",
                    "RPOP key small",
                    "LMOVE key other LEFT RIGHT",
                    "LINSERT key BEFORE member member",
                    "LSET key small member",
                    "LREM key 0 member",
                    "LTRIM key small -2",
                    // What is left of a long list gets a new id.
                    "LTRIM key 1 small",
                ],
            ),
            CollectionKind::Hash => (
                &["HKEYS key", "HGET key member", "HLEN key"],
                &["HSET key | member value"],
                &[
                    "HDEL key | member",
                    "HINCRBY key member small",
                    "HEXPIRE key 900000 NX FIELDS 1 member",
                    "HPERSIST key FIELDS 1 member",
                ][..if self.fields_expire { 4 } else { 2 }],
            ),
            CollectionKind::Stream => {
                (&["XRANGE key - +", "XLEN key"], &["XADD key value f v"], &["XTRIM key MAXLEN small"])
            }
            CollectionKind::Set => (
                &["SMEMBERS key"],
                &["SADD key | member"],
                &["SREM key | member", "SMOVE key other member", "SUNIONSTORE other key other"],
            ),
            CollectionKind::SortedSet => (
                &["ZRANGE key 0 -1", "ZRANK key member"],
                &["ZADD key | small member"],
                &["ZREM key | member", "ZPOPMIN key", "ZREMRANGEBYRANK key 1 small", "ZREMRANGEBYRANK key small -2"],
            ),
        };
        let patterns =
            [reads, adds, adds, adds, others, others, others][self.rng.below(if is_read { 1 } else { 7 }) as usize];
        patterns[self.rng.below(patterns.len() as u64) as usize]
    }

    /// Some are too long to be packed into a tiny leaf.
    fn member(&mut self) -> Vec<u8> {
        let number = self.rng.below(MEMBERS);
        format!("m{number}").repeat(if number.is_multiple_of(4) { 9 } else { 1 }).into_bytes()
    }

    /// A number, with room for additions.
    fn value(&mut self) -> Vec<u8> {
        *self.values += 1;
        format!("{}000", self.values).into_bytes()
    }

    fn ttl(&mut self) -> Vec<u8> {
        let most = if self.rng.below(2) == 0 { TTL_MS_MAX } else { 20 };
        (1 + self.rng.below(most)).to_string().into_bytes()
    }
}
