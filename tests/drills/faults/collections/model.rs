//! The commands of the drill, and the list, the hash and the sorted set that they should give.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jumpgate_testing::bank::redis::Reply;
use jumpgate_types::base::Rng;

pub(super) const LIST: &str = "list";
pub(super) const HASH: &str = "hash";
pub(super) const SORTED_SET: &str = "zset";
const JOB_BYTES: usize = 200;
/// One transaction in so many is large: each of its commands changes up to a twentieth of a collection.
const LARGE_EVERY: u64 = 200;

/// A command's name and arguments.
pub(super) type Command = Vec<String>;

fn command(name: &str, key: &str, rest: impl IntoIterator<Item = String>) -> Command {
    [name.to_owned(), key.to_owned()].into_iter().chain(rest).collect()
}

fn job(number: u64) -> String {
    format!("{number:0>JOB_BYTES$}")
}

fn member(number: u64) -> String {
    format!("member:{number}")
}

/// The commands that add the first members with these numbers.
pub(super) fn filling(numbers: std::ops::Range<u64>) -> Vec<Command> {
    vec![
        command("RPUSH", LIST, numbers.clone().map(job)),
        command("HSET", HASH, numbers.clone().flat_map(|nth| [member(2 * nth), nth.to_string()])),
        command("ZADD", SORTED_SET, numbers.flat_map(|nth| [nth.to_string(), member(2 * nth)])),
    ]
}

/// The commands of the transaction with this seed. In the long run, each collection keeps about `members`.
pub(super) fn transaction(seed: u64, members: u64) -> Vec<Command> {
    let mut rng = Rng::new(seed);
    let count_max = if rng.below(LARGE_EVERY) == 0 { members / 20 + 1 } else { 3 };
    (0..=rng.below(3)).map(|_| draw(&mut rng, members, count_max)).collect()
}

fn draw(rng: &mut Rng, members: u64, count_max: u64) -> Command {
    let (kind, count) = (rng.below(13), 1 + rng.below(count_max));
    let numbers: Vec<(u64, u64)> = (0..count).map(|_| (rng.below(2 * members), rng.below(members))).collect();
    let (name, number) = (member(numbers[0].0), numbers[0].1);
    let names = numbers.iter().map(|(name, _)| member(*name));
    let pairs = names.clone().zip(numbers.iter().map(|(_, number)| number.to_string()));
    match kind {
        0 => command("RPUSH", LIST, (0..count).map(|_| job(rng.bits()))),
        1 => command("LPUSH", LIST, (0..count).map(|_| job(rng.bits()))),
        2 => command("LPOP", LIST, [count.to_string()]),
        3 => command("RPOP", LIST, [count.to_string()]),
        4 => command("LMOVE", LIST, [LIST, "LEFT", "RIGHT"].map(str::to_owned)),
        5 => command("LINDEX", LIST, [number.to_string()]),
        6 => command("HSET", HASH, pairs.flat_map(|(name, value)| [name, value])),
        7 => command("HDEL", HASH, names),
        8 => command("HINCRBY", HASH, [name, "1".to_owned()]),
        9 => command("ZADD", SORTED_SET, pairs.flat_map(|(name, score)| [score, name])),
        10 => command("ZREM", SORTED_SET, names),
        11 => command("ZINCRBY", SORTED_SET, ["1".to_owned(), name]),
        _ => command("ZPOPMIN", SORTED_SET, []),
    }
}

/// The three collections.
#[derive(Default)]
pub(super) struct Model {
    list: VecDeque<String>,
    hash: BTreeMap<String, u64>,
    scores: BTreeMap<String, u64>,
    by_score: BTreeSet<(u64, String)>,
}

impl Model {
    /// Executes one of the commands above, and returns its reply.
    pub(super) fn apply(&mut self, command: &[String]) -> Reply {
        let (name, args) = (command[0].as_str(), &command[2..]);
        let number = |text: &String| text.parse::<u64>().expect("the drill has written a number");
        let text = |number: u64| Reply::Text(number.to_string());
        let count = |count: usize| text(count as u64);
        match name {
            "RPUSH" | "LPUSH" => {
                let push = if name == "RPUSH" { VecDeque::push_back } else { VecDeque::push_front };
                args.iter().for_each(|job| push(&mut self.list, job.clone()));
                count(self.list.len())
            }
            "LPOP" | "RPOP" | "LMOVE" if self.list.is_empty() => Reply::Nil,
            "LPOP" | "RPOP" => {
                let pop = if name == "RPOP" { VecDeque::pop_back } else { VecDeque::pop_front };
                Reply::List((0..number(&args[0])).map_while(|_| pop(&mut self.list)).map(Reply::Text).collect())
            }
            "LMOVE" => {
                self.list.rotate_left(1);
                self.list.back().cloned().map_or(Reply::Nil, Reply::Text)
            }
            "LINDEX" => self.list.get(number(&args[0]) as usize).cloned().map_or(Reply::Nil, Reply::Text),
            "HSET" => {
                count(args.chunks(2).filter(|it| self.hash.insert(it[0].clone(), number(&it[1])).is_none()).count())
            }
            "HDEL" => count(args.iter().filter_map(|field| self.hash.remove(field)).count()),
            "HINCRBY" => text(*self.hash.entry(args[0].clone()).and_modify(|value| *value += 1).or_insert(1)),
            "ZADD" => count(args.chunks(2).filter(|it| self.set_score(&it[1], Some(number(&it[0]))).is_none()).count()),
            "ZREM" => count(args.iter().filter_map(|member| self.set_score(member, None)).count()),
            "ZINCRBY" => {
                let score = self.scores.get(&args[1]).map_or(1, |score| score + 1);
                self.set_score(&args[1], Some(score));
                text(score)
            }
            "ZPOPMIN" => {
                let Some((score, member)) = self.by_score.pop_first() else { return Reply::List(Vec::new()) };
                self.scores.remove(&member);
                Reply::List(vec![Reply::Text(member), text(score)])
            }
            _ => unreachable!("the drill doesn't send {name}"),
        }
    }

    /// Sets or removes a member's score, and returns the earlier one.
    fn set_score(&mut self, member: &str, score: Option<u64>) -> Option<u64> {
        let before = self.scores.remove(member);
        if let Some(before) = before {
            self.by_score.remove(&(before, member.to_owned()));
        }
        self.scores.extend(score.map(|score| (member.to_owned(), score)));
        self.by_score.extend(score.map(|score| (score, member.to_owned())));
        before
    }

    /// The words that reading all of `key` should give. The fields of the hash are sorted.
    pub(super) fn contents(&self, key: &str) -> Vec<String> {
        match key {
            LIST => self.list.iter().cloned().collect(),
            HASH => self.hash.iter().flat_map(|(field, value)| [field.clone(), value.to_string()]).collect(),
            _ => self.by_score.iter().flat_map(|(score, member)| [member.clone(), score.to_string()]).collect(),
        }
    }
}
