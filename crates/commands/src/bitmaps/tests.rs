//! What the comparison with a real server can't show: limits, costs, and commands that halt.

use jumpgate_types::redis::{Step, Words};

use crate::testing::Store;

#[test]
fn bits_are_set_counted_found_and_combined() {
    Store::new().check(
        r"setbit a 9 1 -> :0
        setbit a 9 1 -> :1
        get a -> \x00@
        getbit a 4294967295 -> :0
        bitop not b a -> :2
        bitcount b -> :15
        bitcount b 7 -6 bit -> :3
        bitpos b 0 -> :9
        bitpos b 0 10 -1 bit -> :-1
        bitop or b a b -> :2
        bitpos b 0 -> :16
        bitop and b missing -> :0
        exists b -> :0
        bitfield a set i64 3 -2 get u3 0 incrby i64 3 3 overflow sat incrby u4 #0 99 overflow fail set i2 0 2 -> [:144115188075855872 :0 :1 :15 nil]",
    );
}

#[test]
fn a_write_beyond_the_largest_value_changes_nothing() {
    let mut store = Store::new();
    (store.environment.value_bytes_max, store.environment.string_bytes_max) = (4, 4);
    store.check(
        "set a abc -> OK
        setbit a 32 1 -> ERR the value would have 5 bytes
        bitfield a set u8 0 0 set u8 25 0 -> ERR the value would have 5 bytes
        get a -> abc
        setbit a 31 1 -> :0",
    );
}

#[test]
fn a_run_copies_a_large_bitmap_once() {
    let mut store = Store::new();
    store.check("setbit a 8000000 1 -> :0");
    store.budget.1 = 1_500_000;
    let calls = || (0..100).map(|nth| ["setbit", "a", &nth.to_string(), "1"].into_iter().collect::<Words>().into());
    assert_eq!(store.execute(calls().map(Step::Call).collect()).map(|it| it.replies.len()), Ok(100));
    store.check("bitfield a set i64 0 0 set i64 64 0 -> [:-1 :-268435456]");
    assert!(store.execute(vec![Step::Exec { watches: Vec::new(), calls: calls().collect() }]).is_ok());
    store.check("bitcount a -> :101");
}

#[test]
fn a_bitfield_that_halts_has_changed_no_field() {
    let step = |line: &str| Step::Call(line.split(' ').collect::<Words>().into());
    for work in 0..40 {
        let mut store = Store::new();
        store.budget.0 = work;
        let done = store.execute(vec![step("set a xy"), step("bitfield a set u8 0 97 set u8 8 98")]);
        store.budget.0 = usize::MAX;
        store.check(["get a -> nil", "get a -> xy", "get a -> ab"][done.map_or(0, |it| it.replies.len())]);
    }
}

#[test]
fn a_wrong_range_is_refused_whatever_the_key_holds() {
    let mut store = Store::new();
    store.check("rpush list a -> :1\nset text a -> OK\nbitcount list -> WRONGTYPE\nbitpos list 1 -> WRONGTYPE");
    for line in ["bitcount KEY 0", "bitcount KEY x 1", "bitcount KEY -1 -2 x", "bitpos KEY 1 x", "bitpos KEY 1 0 1 x"] {
        for key in ["list", "text", "missing"] {
            store.check(&format!("{} -> ERR", line.replace("KEY", key)));
        }
    }
}
