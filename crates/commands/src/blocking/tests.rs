//! Tries and settlements on a draft. The simulator has them between nodes that fail.

use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::base::NodeId;
use jumpgate_types::redis::{Settlement, Step, TicketId, Words};

use super::*;
use crate::testing::{Store, show};

const fn id(number: u64) -> TicketId {
    TicketId { gateway: 7, number }
}

fn step(store: &mut Store, step: Blocking) -> Reply {
    store.environment.unix_micros += 1;
    store.execute(vec![Step::Blocking(Box::new(step))]).expect("it is small").replies.remove(0)
}

/// A try with this ticket and number. All but the first have waited.
fn tried(store: &mut Store, ticket: u64, number: u32, line: &str) -> Tried {
    let ticket = Ticket { since: if number == 0 { Ticket::NEW } else { 1 }, id: id(ticket) };
    let client = BlockedClient { call: line.split(' ').collect::<Words>().into(), ticket, node: NodeId::default() };
    Tried::of_reply(step(store, Blocking::Try { client, number, holds: true }))
}

fn served(store: &mut Store, ticket: u64, number: u32, line: &str) -> (String, Option<u32>) {
    match tried(store, ticket, number, line) {
        Tried::Served { reply, held } => (show(&reply), held),
        Tried::NotYet { .. } => ("not yet".to_owned(), None),
    }
}

/// Returns how many holds stay.
fn settle(store: &mut Store, tickets: &[u64], delivered: Option<u32>) -> String {
    let route = Key::in_space(KeySpace::Database(Database::FIRST), b"").expect("a key");
    let settlement = |ticket: &u64| Settlement { hold: Key::of_hold(&route, id(*ticket)), delivered };
    show(&step(store, Blocking::Settle(tickets.iter().map(settlement).collect())))
}

#[test]
fn a_command_that_may_not_wait_answers_nil() {
    Store::new().check(
        "blpop a b 0 -> nil-list
        brpoplpush a b 0 -> nil
        bzmpop 0.5 1 z min -> nil-list
        set s v -> OK
        rpush b 1 2 3 -> :3
        blpop s b 0 -> WRONGTYPE
        brpop a b s 0x1 -> [b 3]
        blmpop 0 2 a b left count 9 -> [b [1 2]]
        zadd z 1 a 2 b -> :2
        bzpopmax a z 0 -> [z b ,2]
        blpop s x -> ERR timeout is not a float or out of range
        blpop a -1 -> ERR timeout is negative
        blpop a 0x7FFFFFFFFFFFFF -> ERR timeout is out of range
        blmove a b up left x -> ERR syntax",
    );
}

#[test]
fn jobs_go_back_to_their_end_in_their_order_even_on_a_full_node() {
    let mut store = Store::new();
    store.check("rpush q a b c d e -> :5\n expire q 100 -> :1");
    store.environment.room.bytes = 0;
    assert_eq!(served(&mut store, 3, 0, "blmpop 0 1 q left count 2"), ("[q [a b]]".to_owned(), Some(0)));
    assert_eq!(served(&mut store, 2, 0, "blpop q 0").0, "[q c]");
    assert_eq!(served(&mut store, 1, 0, "blmpop 0 1 q right count 2").0, "[q [e d]]");
    assert_eq!(settle(&mut store, &[1, 2, 3, 3], None), ":0");
    store.check("lrange q 0 -1 -> [a b c d e]\n ttl q -> :100");
}

#[test]
fn a_later_try_finds_the_hold_and_only_its_own_confirmation_ends_it() {
    let mut store = Store::new();
    store.check("rpush q a b -> :2");
    for number in [0, 1] {
        assert_eq!(served(&mut store, 1, number, "blpop q 0"), ("[q a]".to_owned(), Some(0)));
    }
    settle(&mut store, &[1], Some(1));
    assert_eq!(served(&mut store, 1, 2, "blpop q 0"), ("[q a]".to_owned(), Some(2)));
    settle(&mut store, &[1], Some(2));
    settle(&mut store, &[1], None);
    store.check("lrange q 0 -1 -> [b]");
}

#[test]
fn a_key_of_another_type_keeps_clients_waiting_and_jobs_held() {
    let mut store = Store::new();
    store.check("rpush q a -> :1");
    served(&mut store, 1, 0, "blpop q 0");
    store.check("set q text -> OK");
    for line in ["blpop q 0", "blmove q r left left 0", "bzpopmin q 0", "xread block 0 streams q 0"] {
        assert!(served(&mut store, 2, 0, line).0.starts_with("WRONGTYPE"), "{line}");
        assert_eq!(served(&mut store, 2, 1, line).0, "not yet");
    }
    assert_eq!(settle(&mut store, &[1], None), ":1");
    store.check("getdel q -> text");
    assert_eq!(settle(&mut store, &[1], None), ":0");
    store.check("lpop q -> a");
}

#[test]
fn the_first_try_of_xread_replaces_a_dollar_by_an_id() {
    let mut store = Store::new();
    store.check("xadd s 2 a b -> 2-0");
    let Tried::NotYet { words, .. } = tried(&mut store, 1, 0, "xread block 50 streams s t u $ $ 7") else { panic!() };
    assert_eq!(words, Some("xread block 50 streams s t u 2-0 0-0 7".split(' ').collect()));
}
