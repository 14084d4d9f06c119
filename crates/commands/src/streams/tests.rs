//! Transcripts of the commands on streams. tests/redis compares many more with a real server.

use jumpgate_collections::with_tiny_trees;
use jumpgate_types::redis::{Reply, Step, Words};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::run::Outcome;
use crate::source::MemoryQuota;
use crate::testing::{Store, show};

/// A store at the time 1000 ms, whose stream `s` has the entries `1-0` to `{count}-0` and the group `g`.
fn filled(count: usize) -> Store {
    let mut store = Store::new();
    store.environment.unix_micros = 1_000_000;
    store.check("xgroup create s g 0 mkstream -> OK");
    (1..=count).for_each(|nth| store.check(&format!("xadd s {nth} n {nth} -> {nth}-0")));
    store
}

fn outcome(store: &mut Store, line: &str) -> Outcome {
    store.execute(vec![Step::Call(line.split(' ').collect::<Words>().into())]).expect("it is within the limits")
}

fn changed_rows(store: &mut Store, line: &str) -> usize {
    outcome(store, line).rows.iter().flat_map(|(_, rows)| &rows.changes).map(|part| part.count()).sum()
}

#[test]
fn ids_rise_whatever_the_clock_says_and_an_empty_stream_stays() {
    let mut store = filled(0);
    store.check(
        "xadd s * a 1 b 2 -> 1000-0
        xadd s * a 2 -> 1000-1
        xadd s 1000-* a 3 -> 1000-2
        xadd s 999-* a 4 -> ERR The ID specified in XADD is equal or smaller
        xadd s 2000-18446744073709551615 a 4 -> 2000-18446744073709551615
        xadd s 2000-* a 5 -> ERR The ID specified in XADD is equal or smaller
        xadd s * a 5 -> 2001-0
        xadd s * a 5 b -> ERR wrong number
        xrange s - (1000-1 -> [[1000-0 [a 1 b 2]]]
        xrevrange s 1000 - count 2 -> [[1000-2 [a 3]] [1000-1 [a 2]]]
        xrange s + - -> []
        xdel s 1000-1 nonsense -> ERR Invalid stream ID
        xdel s 1000-1 7 -> :1
        xsetid s 2000 -> ERR The ID specified in XSETID is smaller than the target
        xtrim s minid 3000 -> :4
        xlen s -> :0
        type s -> stream
        xadd s 2001 a 6 -> ERR The ID specified in XADD is equal or smaller
        xadd t nomkstream * a 1 -> nil
        xadd t 0-0 a 1 -> ERR The ID specified in XADD must be greater
        exists t -> :0
        xadd t 0-* a 1 -> 0-1
        get t -> WRONGTYPE",
    );
}

#[test]
fn a_tilde_trims_whole_blocks() {
    let mut store = filled(350);
    store.check(
        "xtrim s maxlen ~ 251 -> :0
        xtrim s maxlen ~ 10 limit 199 -> :100
        xtrim s minid ~ 250 -> :100
        xtrim s maxlen 10 limit 5 -> ERR syntax error, LIMIT
        xtrim s maxlen ~ 0 -> :150",
    );
    let long = "x".repeat(5000);
    (351..354).for_each(|nth| store.check(&format!("xadd s maxlen ~ 1 {nth} a {long} -> {nth}-0")));
    store.check("xlen s -> :1");
}

#[test]
fn entries_are_pending_for_one_consumer_until_they_are_acknowledged() {
    with_tiny_trees(|| {
        let mut store = filled(4);
        store.check(
            "xreadgroup group g bob count 2 streams s > -> {s [[1-0 [n 1]] [2-0 [n 2]]]}
            xreadgroup group g ada count 1 streams s > -> {s [[3-0 [n 3]]]}
            xreadgroup group g ada noack streams s > -> {s [[4-0 [n 4]]]}
            xreadgroup group g ada streams s > -> nil-list
            xpending s g -> [:3 1-0 3-0 [[ada 1] [bob 2]]]
            xclaim s g ada 500 1 -> []",
        );
        store.environment.unix_micros += 500_000;
        store.check(
            "xclaim s g ada 500 1 -> [[1-0 [n 1]]]
            xpending s g - + 9 ada -> [[1-0 ada :0 :2] [3-0 ada :500 :1]]
            xpending s g idle 1 - + 9 -> [[2-0 bob :500 :1] [3-0 ada :500 :1]]
            xdel s 2 -> :1
            xreadgroup group g bob streams s 0 -> {s [[2-0 nil-list]]}
            xautoclaim s g eve 100 - count 1 -> [3-0 [] [2-0]]
            xautoclaim s g eve 100 3 justid -> [0-0 [3-0] []]
            xack s g 1 1 2 -> :1
            xinfo groups s -> [{name g consumers :3 pending :1 last-delivered-id 4-0 entries-read :4 lag :0}]
            xgroup delconsumer s g eve -> :1
            xpending s g -> [:0 nil nil nil-list]
            xgroup create s g $ -> BUSYGROUP
            xgroup destroy s g -> :1
            xpending s g -> NOGROUP
            xgroup create s g $ -> OK
            xinfo consumers s g -> []",
        );
    });
}

#[test]
fn a_write_costs_what_it_changes_and_a_trim_its_smaller_side() {
    let mut store = filled(1000);
    assert_eq!(changed_rows(&mut store, "xadd s maxlen 1000 * n 0"), 3);
    assert_eq!(changed_rows(&mut store, "xreadgroup group g c count 1 streams s >"), 4);
    assert_eq!(changed_rows(&mut store, "xtrim s maxlen 990"), 10);
    assert_eq!(changed_rows(&mut store, "xtrim s maxlen 10"), 15);
    store.check("xpending s g -> [:1 2-0 2-0 [[c 1]]]\n xrange s - + count 1 -> [[992-0 [n 992]]]");
}

#[test]
fn a_consumer_that_finds_nothing_rarely_writes() {
    let (mut store, poll) = (filled(0), "xreadgroup group g c streams s >");
    assert_eq!(outcome(&mut store, poll).event_names()[0], "xgroup-createconsumer");
    store.environment.unix_micros += 99_000;
    assert!(outcome(&mut store, poll).changes.is_empty());
    store.environment.unix_micros += 1000;
    assert_eq!(changed_rows(&mut store, poll), 1);
}

#[test]
fn a_full_node_lets_consumers_work() {
    let mut store = filled(2);
    store.environment.room = MemoryQuota { bytes: 0, overdraft_bytes: 0, memory_bytes_max: 1, ..MemoryQuota::ANY };
    store.check(
        "xadd s * n 3 -> OOM
        xgroup create s other 0 -> OOM
        xreadgroup group g c count 1 streams s > -> {s [[1-0 [n 1]]]}
        xautoclaim s g d 0 0 justid -> [0-0 [1-0] []]
        xack s g 1 -> :1
        xtrim s maxlen 0 -> :2",
    );
}

#[test]
fn a_backlog_that_fits_no_reply_comes_in_parts() {
    let mut store = filled(100);
    store.environment.run_bytes_max = 10_000;
    let reads =
        (0..100).take_while(|_| matches!(store.reply("xreadgroup group g c streams s >"), Reply::ByKey(_))).count();
    assert!(reads > 1);
    store.check("xpending s g -> [:100 1-0 100-0 [[c 100]]]");
}

/// The end of what `XINFO GROUPS s` says after these commands.
fn counters_after(store: &mut Store, lines: &str) -> String {
    lines.split("; ").for_each(|line| assert!(!matches!(store.reply(line), Reply::Error(_)), "{line}"));
    let info = show(&store.reply("xinfo groups s"));
    info[info.find("entries-read").expect("a group")..].trim_end_matches(['}', ']']).to_owned()
}

#[test]
fn the_lag_leaves_out_entries_that_were_removed_unread() {
    for (lines, counters) in [
        ("xtrim s maxlen 2", "entries-read :1 lag :2"),
        ("xtrim s maxlen 0", "entries-read :1 lag :0"),
        ("xtrim s maxlen 2; xreadgroup group g c count 1 streams s >", "entries-read :4 lag :1"),
        ("xtrim s maxlen 2; xreadgroup group g c streams s >", "entries-read :5 lag :0"),
        ("xdel s 2; xreadgroup group g c count 1 streams s >", "entries-read nil lag nil"),
        ("xdel s 2; xreadgroup group g c streams s >", "entries-read :5 lag :0"),
    ] {
        let lines = format!("xreadgroup group g c count 1 streams s >; {lines}");
        assert_eq!(counters_after(&mut filled(5), &lines), counters, "{lines}");
    }
}

#[test]
fn a_wrong_count_gives_no_negative_lag_and_none_at_the_end() {
    for (lines, counters) in [
        ("xgroup destroy s g; xgroup create s g 0 entriesread 7", "entries-read :3 lag :3"),
        ("xgroup setid s g 1 entriesread 7", "entries-read :3 lag :0"),
        ("xgroup setid s g 1 entriesread 3; xreadgroup group g c count 1 streams s >", "entries-read :4 lag :0"),
        ("xgroup setid s g 3 entriesread 1", "entries-read :1 lag :0"),
    ] {
        assert_eq!(counters_after(&mut filled(3), lines), counters, "{lines}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(2000) })]

    #[test]
    fn a_known_lag_is_the_number_of_entries_that_the_group_gets(steps in prop::collection::vec((0..6, 1..12_u8), 0..30)) {
        let mut store = filled(6);
        for (kind, number) in steps {
            store.reply(&match kind {
                0 | 1 => "xadd s * n 0".to_owned(),
                2 => format!("xdel s {number} 1000-{number}"),
                3 => format!("xtrim s maxlen {}", number - 1),
                _ => format!("xreadgroup group g c count {} streams s >", 1 + number % 3),
            });
        }
        let before = counters_after(&mut store, "xlen s");
        let unread = show(&store.reply("xreadgroup group g c streams s >")).matches("[n ").count();
        prop_assert!(before.ends_with("lag nil") || before.ends_with(&format!("lag :{unread}")), "{before}, not {unread}");
        prop_assert!(counters_after(&mut store, "xadd s * n 0; xreadgroup group g c streams s >").ends_with("lag :0"));
    }
}
