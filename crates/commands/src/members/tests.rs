//! Transcripts of the commands on hashes, sets and sorted sets, and of `SORT`. Each runs on small and on large collections.

use std::collections::{BTreeMap, BTreeSet};

use jumpgate_collections::with_tiny_trees;
use jumpgate_types::base::limits;
use jumpgate_types::redis::{Reply, Step, Words};

use crate::run::Outcome;
use crate::source::{Halt, MemoryQuota};
use crate::testing::{Store, show};

fn check(transcript: &str) {
    Store::new().check(transcript);
    with_tiny_trees(|| Store::new().check(transcript));
}

fn outcome(store: &mut Store, line: &str) -> Outcome {
    store.execute(vec![Step::Call(line.split(' ').collect::<Words>().into())]).expect("it is within the limits")
}

/// The items of a list or a set.
fn items(reply: &Reply) -> Vec<String> {
    let (Reply::List(items) | Reply::Set(items)) = reply else { panic!("{} is no list", show(reply)) };
    items.iter().map(show).collect()
}

/// A store with a hash `h`, a set `s` and a sorted set `z`, each with the members `m0`, `m1` and so on.
fn filled(count: usize) -> Store {
    let mut store = Store::new();
    let all = |word: fn(usize) -> String| (0..count).map(word).collect::<Vec<_>>().join(" ");
    store.reply(&format!("hset h {}", all(|nth| format!("m{nth} {nth}"))));
    store.reply(&format!("sadd s {}", all(|nth| format!("m{nth}"))));
    store.reply(&format!("zadd z {}", all(|nth| format!("{nth} m{nth}"))));
    store
}

#[test]
fn fields_are_set_read_counted_and_removed() {
    check(
        "hset h a 1 b 2 c text -> :3
        hset h a 5 d 4 -> :1
        hset h a 1 b -> ERR wrong number of arguments for 'hset' command
        hsetnx h a 6 -> :0
        hsetnx h e 6 -> :1
        hmget h a x e -> [5 nil 6]
        hstrlen h c -> :4
        hexists h x -> :0
        hincrby h a -7 -> :-2
        hincrby h c 1 -> ERR hash value is not an integer
        hincrby h b 9223372036854775807 -> ERR increment or decrement would overflow
        hincrbyfloat h f 0.1 -> 0.1
        hincrbyfloat h f 0.2 -> 0.3
        hincrbyfloat h c 1 -> ERR hash value is not a float
        hincrbyfloat new f inf -> ERR value is NaN or Infinity
        hlen h -> :6
        hdel h a b c d e x -> :5
        hgetall h -> {f 0.3}
        hrandfield h -2 withvalues -> [(f 0.3) (f 0.3)]
        get h -> WRONGTYPE
        sadd h a -> WRONGTYPE
        hdel h f -> :1
        exists h new -> :0",
    );
    Store::new().check("hmset h b 1 a 2 -> OK \n hkeys h -> [b a] \n hvals h -> [1 2]");
}

#[test]
fn sets_are_combined_and_integers_come_out_sorted() {
    check(
        "sadd a 10 9 -1 9 3 -> :4
        sadd b 3 10 200 -> :3
        sadd one 9 -> :1
        smembers a -> ~[-1 3 9 10]
        sscan a 0 count 1 -> [0 [-1 3 9 10]]
        smismember a 9 8 -> [:1 :0]
        sunion a b missing -> ~[-1 3 9 10 200]
        sinter a b -> ~[3 10]
        sinter a missing -> ~[]
        sdiff a one b -> ~[-1]
        sintercard 2 a b limit 1 -> :1
        sintercard 3 a b -> ERR Number of keys can't be greater than number of args
        set text x ex 100 -> OK
        sinter missing text -> WRONGTYPE
        smove a text 9 -> WRONGTYPE
        smove missing text 9 -> :0
        sunionstore text a b -> :5
        ttl text -> :-1
        sdiffstore text a a -> :0
        smove one one 9 -> :1
        smove one b 9 -> :1
        exists text one -> :0
        spop b 9 -> ~[3 9 10 200]
        spop b -> nil",
    );
}

#[test]
fn scores_change_as_the_options_say() {
    check(
        "zadd z 1 a 2 b 3 c -> :3
        zadd z nx 9 a 4 d -> :1
        zadd z xx ch 1.5 a 2 b 5 e -> :1
        zadd z gt ch 0 b 30 c -> :1
        zadd z lt incr 1 b -> nil
        zadd z 7 a nan b -> ERR value is not a valid float
        zadd z 1e999 a -> ERR value is not a valid float
        zadd z nx gt 1 a -> ERR GT, LT, and/or NX
        zincrby z inf d -> ,inf
        zincrby z -inf d -> ERR resulting score is not a number
        zincrby z 1e25 e -> ,1e+25
        zmscore z a x -> [,1.5 nil]
        zrank z c withscore -> [:2 ,30]
        zrevrank z a -> :4
        zrank z x withscore -> nil-list
        zpopmin z -> [a ,1.5]
        zpopmax z 2 -> [(d ,inf) (e ,1e+25)]
        zmpop 2 missing z min count 9 -> [z [[b ,2] [c ,30]]]
        zmpop 1 z max -> nil-list
        zadd z xx 1 a -> :0
        exists z -> :0",
    );
}

#[test]
fn repeated_members_count_in_the_order_of_the_arguments() {
    check(
        "zadd z 1 a 2 b 3 c 4 a 0 b -> :3
        zadd z ch 5 a 4 a 4 a 3 c 7 d -> :3
        zadd z gt ch 9 b 8 b 10 b 1 a -> :2
        zadd z nx 1 e 2 e 0 a 0 b -> :1
        zadd z xx lt ch 1 f 6 d 5 d 8 d -> :2
        zrange z 0 -1 withscores -> [(e ,1) (c ,3) (a ,4) (d ,5) (b ,10)]
        zadd none xx 1 a 2 b 3 c 4 d -> :0
        exists none -> :0
        sadd s 3 1 3 2 1 -> :3
        sadd s 4 4 3 2 -> :1
        smembers s -> ~[1 2 3 4]",
    );
    filled(2 * super::MERGED_AT_ONCE + 1).check("scard s -> :8193 \n zcard z -> :8193 \n zrank z m8192 -> :8192");
}

#[test]
fn ranges_are_found_by_rank_score_and_text_from_both_ends() {
    check(
        "zadd z 1 a 2 b 2 c 3 d 4 e -> :5
        zrange z 1 -2 -> [b c d]
        zrevrange z 0 1 withscores -> [(e ,4) (d ,3)]
        zrange z (1 3 byscore -> [b c d]
        zrange z (4 2 byscore rev limit 1 5 -> [c b]
        zrangebyscore z -inf inf limit -1 2 -> []
        zrangebyscore z 3 2 -> []
        zrange z 0 1 limit 0 1 -> ERR syntax error, LIMIT
        zcount z 2 (3 -> :2
        zcount z x 3 -> ERR min or max is not a float
        zrangestore top z 0 2 rev -> :3
        zrange top 0 -1 -> [c d e]
        pexpire z 5000 -> :1
        zremrangebyrank z 0 0 -> :1
        zremrangebyscore z 2 3 -> :3
        zrange z 0 -1 -> [e]
        pttl z -> :5000
        zadd t 0 a 0 b 0 c 0 d -> :4
        zrangebylex t (a [c -> [b c]
        zrevrangebylex t (d - limit 0 2 -> [c b]
        zlexcount t + - -> :0
        zlexcount t a b -> ERR min or max not valid
        zremrangebylex t [b + -> :3",
    );
}

#[test]
fn sorted_sets_are_combined_with_weights_and_with_sets() {
    check(
        "zadd z 1 a 2 b inf c -> :3
        sadd s b c d -> :3
        zunion 2 z s withscores -> [(a ,1) (d ,1) (b ,3) (c ,inf)]
        zunion 2 z s weights 0 -1 aggregate max withscores -> [(d ,-1) (a ,0) (b ,0) (c ,0)]
        zinter 2 z s aggregate min withscores -> [(b ,1) (c ,1)]
        zdiff 2 z s withscores -> [(a ,1)]
        zdiff 2 z s weights 1 1 -> ERR syntax error
        zintercard 2 s z -> :2
        zunion 0 z -> ERR at least 1 input key is needed for 'zunion' command
        sunion s z -> WRONGTYPE
        zinterstore z 2 z s weights 2 3 -> :2
        zrange z 0 -1 withscores -> [(b ,7) (c ,inf)]",
    );
}

#[test]
fn sort_orders_by_numbers_texts_and_other_keys() {
    check(
        "zadd z 1 10 2 9 3 2.5 -> :3
        sort z -> [2.5 9 10]
        sort_ro z alpha desc limit 1 5 -> [2.5 10]
        sort z by nosort desc limit 0 2 -> [2.5 9]
        mset w10 1 w9 -1 -> OK
        hset h9 name nine -> :1
        sort z by w* get # get h*->name -> [9 nine 2.5 nil 10 nil]
        sort z by h*->name -> ERR One or more scores
        sort z by h*->name alpha desc -> [9 10 2.5]
        sort z get w* store out -> :3
        sort out by nosort -> [\"\" -1 1]
        sort_ro z store out -> ERR syntax error
        sort h9 -> WRONGTYPE
        sort missing store out -> :0
        exists out -> :0",
    );
}

#[test]
fn a_scan_lists_each_member_that_stays_while_others_go() {
    for (scan, remove, width) in [("hscan h", "hdel h", 2), ("sscan s", "srem s", 1), ("zscan z", "zrem z", 2)] {
        let (mut store, mut cursor, mut seen) = (filled(300), "0".to_owned(), Vec::new());
        for pages in 1.. {
            let Reply::List(page) = store.reply(&format!("{scan} {cursor} match m2?? count 7")) else { panic!() };
            seen.extend(items(&page[1]).into_iter().step_by(width));
            store.reply(&format!("{remove} m{pages}"));
            cursor = show(&page[0]);
            if cursor == "0" {
                assert!(pages > 30, "{scan} has {pages} pages");
                break;
            }
        }
        seen.sort();
        assert_eq!(seen, (200..300).map(|nth| format!("m{nth}")).collect::<Vec<_>>(), "{scan}");
    }
}

#[test]
fn random_members_are_distinct_and_equally_likely() {
    let mut store = filled(40);
    for count in [-20_i32, 2, 20, 39] {
        let (mut times, rounds) = (BTreeMap::<String, u32>::new(), 4000 / count.unsigned_abs());
        for _ in 0..rounds {
            let chosen = items(&store.reply(&format!("srandmember s {count}")));
            assert_eq!(chosen.len(), count.unsigned_abs() as usize);
            assert!(count < 0 || BTreeSet::from_iter(&chosen).len() == chosen.len(), "{chosen:?}");
            chosen.into_iter().for_each(|member| *times.entry(member).or_default() += 1);
        }
        assert!(times.len() == 40 && times.values().all(|times| (60..140).contains(times)), "{count}: {times:?}");
    }
}

#[test]
fn a_pop_or_removal_writes_its_members_or_the_rest_whichever_is_less() {
    for (line, rows) in [("spop s 5", 5), ("spop s 800", 200), ("zpopmax z 5", 5), ("zremrangebyrank z 100 899", 200)] {
        let mut store = filled(1000);
        let outcome = outcome(&mut store, line);
        let written: usize = outcome.rows.iter().flat_map(|(_, it)| &it.changes).map(|part| part.count()).sum();
        assert_eq!(written, rows, "{line}");
        if line.starts_with("spop") {
            let (taken, left) = (items(&outcome.replies[0]), items(&store.reply("smembers s")));
            assert_eq!((taken.len() + left.len(), BTreeSet::from_iter(taken.iter().chain(&left)).len()), (1000, 1000));
        }
    }
}

#[test]
fn large_members_stay_where_they_are_when_many_short_ones_go() {
    let mut store = filled(100);
    store.reply(&format!("zadd z inf {}", "x".repeat(1 << 20)));
    store.environment.run_bytes_max = 1 << 16;
    store.check("zremrangebyscore z 0 (inf -> :100 \n zcard z -> :1");
}

#[test]
fn work_is_spent_by_the_answer_and_not_by_the_collection() {
    let mut store = filled(3000);
    store.reply("sadd few m7 x");
    store.budget = (200, 1 << 20);
    store.check(
        "sinter s few -> ~[m7]
        sdiff few s -> ~[x]
        zinter 2 z few -> [m7]
        sintercard 2 s s limit 3 -> :3
        zrange z -inf inf byscore limit 2900 1 -> [m2900]
        zcount z 0 inf -> :3000
        sort z by nosort limit 2900 1 -> [m2900]
        srandmember s -9999999999 -> ERR the command needs too much memory
        hrandfield h -4611686018427387903 withvalues -> ERR the command needs too much memory",
    );
    for line in ["hgetall h", "smembers s", "sunion s few", "zrange z 0 -1", "sscan s 0 count 9999", "sort s alpha"] {
        store.check(&format!("{line} -> ERR the command took too long"));
    }
    store.check("zremrangebyrank z 0 1000 -> ERR the command took too long \n zremrangebyrank z 1 -1 -> :2999");
}

/// At this cost, a million members fit into the memory of a turn.
#[test]
fn a_read_of_all_members_takes_at_most_128_bytes_for_each() {
    let mut store = filled(2000);
    store.budget.1 = 128 * 2000;
    let lines =
        ["hgetall h", "smembers s", "zrange z 0 -1 withscores", "hscan h 0 count 9999", "sunion s", "sort s alpha"];
    for line in lines {
        assert!(store.reply(line).bytes() > 2000 * size_of::<Reply>(), "{line}");
    }
}

#[test]
fn a_full_node_lets_members_go_and_a_member_is_no_larger_than_a_value() {
    let mut store = filled(200);
    store.environment.room = MemoryQuota { bytes: 0, overdraft_bytes: 0, memory_bytes_max: 1, ..MemoryQuota::ANY };
    (store.environment.value_bytes_max, store.environment.string_bytes_max) = (4, 4);
    store.check(
        "sadd s new -> OOM
        zunionstore out 1 z -> OOM
        smove s other m1 -> :1
        zpopmin z -> [m0 ,0]
        hgetex h ex 100 fields 1 m0 -> OOM
        hgetex h persist fields 1 none -> [nil]
        hdel h m0 -> :1
        hset h a 12345 -> ERR
        zadd z 1 12345 -> ERR
        sadd s 12345 -> ERR",
    );
}

#[test]
fn events_have_the_names_and_the_order_of_redis() {
    let mut store = filled(2);
    for (line, expected) in [
        ("hsetnx h m0 1", ""),
        ("hmset h m0 1", "hset"),
        ("hdel h m0 m1", "hdel del"),
        ("smove s t m0", "srem sadd"),
        ("smove s t m1", "srem del sadd"),
        ("sinterstore u t", "sinterstore"),
        ("sinterstore u s", "del"),
        ("zadd z 0 m0", ""),
        ("zincrby z 1 m0", "zincr"),
        ("sort z alpha store l", "sortstore"),
        ("zmpop 1 z max count 2", "zpopmax del"),
    ] {
        assert_eq!(outcome(&mut store, line).event_names().join(" "), expected, "{line}");
    }
}

#[test]
fn a_field_and_its_value_fit_one_frame() {
    let (mut store, largest) = (Store::new(), "x".repeat(limits::VALUE_BYTES_MAX));
    let fitting = &largest[..limits::MEMBER_BYTES_MAX - largest.len()];
    for command in ["hset", "hmset", "hsetnx"] {
        let reply = show(&store.reply(&format!("{command} h {largest} {fitting}x")));
        assert!(
            reply.starts_with("ERR") && reply.contains(&limits::MEMBER_BYTES_MAX.to_string()),
            "{command}: {reply}"
        );
    }
    store.check("exists h -> :0");
    assert_eq!(store.reply(&format!("hset h {largest} {fitting}")), Reply::Number(1));
}

#[test]
fn incrbyfloat_checks_the_type_before_its_argument() {
    check("sadd s a -> :1\nincrbyfloat s x -> WRONGTYPE\nincrbyfloat missing x -> ERR\nexists missing -> :0");
}

#[test]
fn a_change_of_too_many_members_halts_before_it_has_begun() {
    let mut store = Store::new();
    let words = |head: &str, before: &str| {
        let members: String = (0..1000).map(|nth| format!(" {before}{nth}")).collect();
        vec![Step::Call(format!("{head}{members}").split(' ').collect::<Words>().into())]
    };
    store.execute(words("sadd full", "")).expect("it fits");
    let commands = [("zadd z", "1 "), ("hset h", "field "), ("sadd s", ""), ("srem full", ""), ("rpush l", "")];
    for (head, before) in commands {
        store.budget.0 = if head == "rpush l" { 1900 } else { 3200 };
        assert!(matches!(store.execute(words(head, before)), Err(Halt::TooLong)), "{head}");
        assert!(store.spent.0 < 600, "{head} has spent {}", store.spent.0);
    }
}
