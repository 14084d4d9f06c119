//! Merges into a database in a map, in one part and in several, and in both forms of a collection.

use jumpgate_collections::with_tiny_trees;
use jumpgate_types::api::members::{Member, Part};
use jumpgate_types::api::{Database, KeySpace};
use proptest::prelude::*;

use super::*;
use crate::source::MemoryQuota;
use crate::testing::{Store, show};

fn key(name: &str) -> Key {
    Key::in_space(KeySpace::Database(Database::FIRST), name.as_bytes()).expect("it is short")
}

/// A collection for the key `k`.
#[derive(Clone)]
struct Backup {
    kind: CollectionKind,
    members: Vec<Member>,
    end: End,
    part_members: usize,
    ttl_ms: Option<u64>,
    is_remembered: bool,
}

impl Backup {
    /// Words such as `job`, `field=value` or `member=score`.
    fn of(kind: CollectionKind, words: &str) -> Self {
        let member = |word: &str| match (word.split_once('='), kind) {
            (None, _) => Member::Plain(word.as_bytes().into()),
            (Some((name, it)), CollectionKind::Hash) => Member::Field(name.as_bytes().into(), it.as_bytes().into()),
            (Some((name, it)), _) => Member::Scored(name.as_bytes().into(), it.parse().expect("a score")),
        };
        let members = words.split(' ').map(member).collect();
        Self { kind, members, end: End::Right, part_members: 2, ttl_ms: None, is_remembered: true }
    }

    fn steps(&self) -> Vec<Step> {
        let staging = key(if self.members.len() > self.part_members { "staging" } else { "k" });
        let keys =
            Keys { key: &key("k"), staging: &staging, ledger: &key("ledger"), is_remembered: self.is_remembered };
        let step = |(nth, members): (usize, &[Member])| {
            let (offset, members) = (nth * self.part_members, members.to_vec());
            let more = offset + members.len() < self.members.len();
            let Self { kind, ttl_ms, .. } = *self;
            let (key_base64, offset) = (String::new(), offset as u64);
            let part = Part { key_base64, kind, offset, members, more, upload: None, ttl_ms, create: false };
            merge_step(keys, part.into(), self.end).expect("it is small")
        };
        self.members.chunks(self.part_members).enumerate().map(step).collect()
    }

    fn merge(&self, store: &mut Store) -> Merged {
        let last = self.steps().into_iter().fold(None, |_, step| Some(execute(store, step)));
        store.check("exists staging -> :0");
        let Some(Reply::Number(number)) = last else { panic!("{last:?}") };
        Merged::of(number).expect("a known number")
    }
}

fn execute(store: &mut Store, step: Step) -> Reply {
    store.execute(vec![step]).expect("it doesn't halt").replies.remove(0)
}

fn in_both_forms(test: impl Fn(Store)) {
    test(Store::new());
    with_tiny_trees(|| test(Store::new()));
}

proptest! {
    #[test]
    fn a_list_gets_the_members_that_it_lacks_beyond_its_own(
        present in prop::collection::vec("[a-f]", 1..20),
        restored in prop::collection::vec("[a-h]", 1..20),
        is_left: bool,
        part_members in 1..20_usize,
    ) {
        let end = if is_left { End::Left } else { End::Right };
        let mut lacking = restored.clone();
        for member in &present {
            let is_equal = |it: &String| it == member;
            let newest = if is_left { lacking.iter().rposition(is_equal) } else { lacking.iter().position(is_equal) };
            if let Some(index) = newest {
                lacking.remove(index);
            }
        }
        let expected = if is_left { [lacking, present.clone()] } else { [present.clone(), lacking] }.concat().join(" ");
        in_both_forms(|mut store| {
            store.reply(&format!("rpush k {}", present.join(" ")));
            let backup = Backup { end, part_members, ..Backup::of(CollectionKind::List, &restored.join(" ")) };
            assert_eq!(backup.merge(&mut store), Merged::Joined);
            store.check(&format!("lrange k 0 -1 -> [{expected}]"));
        });
    }
}

#[test]
fn present_members_win_over_restored_ones_whichever_side_is_larger() {
    for (part_members, more) in [(2, 0), (9, 0), (2, 5), (9, 5)] {
        let others = |word: fn(usize) -> String| (0..more).map(word).collect::<String>();
        in_both_forms(|mut store| {
            let mut merge = |command: String, kind, words, transcript: String| {
                store.reply("del k");
                store.reply(&command);
                store.reply("pexpire k 5000");
                let backup = Backup { part_members, ttl_ms: Some(7), ..Backup::of(kind, words) };
                assert_eq!(backup.merge(&mut store), Merged::Joined);
                store.check(&format!("{transcript}\npttl k -> :5000"));
            };
            let (length, fields) = (more + 4, others(|it| format!(" {it} {it}")));
            let expected = format!("hmget k a b c n -> [new old old new]\nhlen k -> :{length}");
            merge(format!("hset k a new n new{fields}"), CollectionKind::Hash, "a=old b=old c=old", expected);
            let expected = format!("zmscore k a b c n -> [,9 ,2 ,3 ,8]\nzcard k -> :{length}");
            merge(format!("zadd k 9 a 8 n{fields}"), CollectionKind::SortedSet, "a=1 b=2 c=3", expected);
            let expected = format!("smismember k a b c n -> [:1 :1 :1 :1]\nscard k -> :{length}");
            merge(format!("sadd k a n{}", others(|it| format!(" {it}"))), CollectionKind::Set, "a b c", expected);
        });
    }
}

#[test]
fn a_merge_is_remembered_for_a_day_whatever_workers_take() {
    in_both_forms(|mut store| {
        let backup = Backup { ttl_ms: Some(9000), ..Backup::of(CollectionKind::List, "a a b c d e f g h") };
        assert_eq!(backup.merge(&mut store), Merged::Stored);
        store.check("pttl k -> :9000\nrpop k 9 -> [h g f e d c b a a]\npttl ledger -> :86400000");
        for part_members in [1, 4, 20] {
            assert_eq!(Backup { part_members, ..backup.clone() }.merge(&mut store), Merged::Repeated);
        }
        store.check("exists k -> :0");
        assert_eq!(Backup::of(CollectionKind::List, "x").merge(&mut store), Merged::Stored);
        store.environment.unix_micros += REMEMBERED_FOR.as_micros() as u64;
        assert_eq!(backup.merge(&mut store), Merged::Joined);
        store.check("llen k -> :10\nzcard ledger -> :1");
    });
}

#[test]
fn an_unremembered_merge_reads_the_ledger_and_adds_nothing_to_it() {
    let (mut store, remembered) = (Store::new(), Backup::of(CollectionKind::List, "a b"));
    let unremembered = Backup { is_remembered: false, ..remembered.clone() };
    assert_eq!(unremembered.merge(&mut store), Merged::Stored);
    store.check("exists ledger -> :0\ndel k -> :1");
    assert_eq!(remembered.merge(&mut store), Merged::Stored);
    assert_eq!(unremembered.merge(&mut store), Merged::Repeated);
}

#[test]
fn a_key_of_another_type_blocks_a_merge_until_it_is_deleted() {
    for command in ["set k v", "sadd k a"] {
        in_both_forms(|mut store| {
            store.reply(command);
            let (backup, kind) = (Backup::of(CollectionKind::List, "a b c"), show(&store.reply("type k")));
            assert_eq!(backup.merge(&mut store), Merged::LeftOut);
            store.check(&format!("type k -> {kind}\ndel k -> :1"));
            assert_eq!(backup.merge(&mut store), Merged::Stored);
        });
    }
}

#[test]
fn a_merge_that_is_cut_off_or_refused_has_changed_nothing() {
    in_both_forms(|mut store| {
        store.reply("lpush k new");
        let backup = Backup::of(CollectionKind::List, "a b c d e");
        let [first, second, last] = <[Step; 3]>::try_from(backup.steps()).expect("three parts");
        execute(&mut store, first);
        assert!(show(&execute(&mut store, last.clone())).contains("a part is missing"));
        execute(&mut store, second);
        store.environment.room = MemoryQuota { bytes: 0, overdraft_bytes: 0, memory_bytes_max: 1, ..MemoryQuota::ANY };
        let larger = Backup::of(CollectionKind::List, &format!("a b c d {}", "e".repeat(900)));
        assert!(show(&execute(&mut store, larger.steps().remove(2))).starts_with("OOM"));
        store.check("lrange k 0 -1 -> [new]\nexists ledger -> :0");
        store.environment.room = MemoryQuota::ANY;
        assert_eq!(backup.merge(&mut store), Merged::Joined);
        assert!(matches!(execute(&mut store, last), Reply::Error(_)));
        store.check("lrange k 0 -1 -> [new a b c d e]");
    });
}

#[test]
fn the_last_step_writes_only_the_smaller_side() {
    let jobs = |count: usize, name: &str| (0..count).map(|it| format!("{name}{it}")).collect::<Vec<_>>().join(" ");
    for (present, restored) in [(10, 5001), (5000, 11)] {
        let mut store = Store::new();
        store.reply(&format!("rpush k {}", jobs(present, "new")));
        let mut steps = Backup { part_members: 10, ..Backup::of(CollectionKind::List, &jobs(restored, "old")) }.steps();
        let last = steps.pop().expect("a last part");
        steps.into_iter().for_each(|step| drop(execute(&mut store, step)));
        let outcome = store.execute(vec![last]).expect("it doesn't halt");
        assert!(outcome.bytes < 2000, "{}", outcome.bytes);
        store.check("llen k -> :5011");
    }
}

#[test]
fn a_field_and_its_value_that_fit_no_frame_are_refused() {
    let half = "x".repeat(jumpgate_types::base::limits::MEMBER_BYTES_MAX / 2);
    let (mut store, backup) = (Store::new(), Backup::of(CollectionKind::Hash, &format!("{half}={half}x")));
    let reply = execute(&mut store, backup.steps().remove(0));
    assert!(matches!(reply, Reply::Error(_)), "{}", show(&reply));
    store.check("exists k -> :0");
}
