//! `touch`, `add`, `append`, `--old` and `delete --prefix`.

use super::mock_gateway::{Canned, MockGateway};
use super::terminal::sit_at;
use super::{program, run, succeed};

#[test]
fn a_counter_writes_its_new_number() {
    let gateway = MockGateway::start();
    for (number, sum) in [("5", "5\n"), ("-0.5", "4.5\n"), ("+0.50", "5\n")] {
        assert_eq!(succeed(&gateway, &["add", "visits", number], b"").text(), sum);
    }
    gateway.store("text", b"five");
    assert_eq!(run(&gateway, &["add", "text", "1"], b"").code, 1);
    for bad in ["five", "1e3", "", "0.123456789012345678"] {
        assert_eq!(run(&gateway, &["add", "visits", bad], b"").code, 2, "{bad:?}");
    }
}

#[test]
fn a_value_is_touched_and_grows() {
    let gateway = MockGateway::start();
    gateway.store("s", b"one");
    let touched = succeed(&gateway, &["touch", "s", "--ttl", "30m"], b"");
    assert_eq!(touched.text(), "touched s: expires in 30m, version 2, 2 copies\n");
    assert_eq!(gateway.entry("s").and_then(|entry| entry.ttl_ms), Some(1_800_000));
    let touched = succeed(&gateway, &["touch", "s", "--ttl", "none"], b"");
    assert_eq!(touched.text(), "touched s: never expires, version 3, 2 copies\n");
    assert_eq!(gateway.entry("s").and_then(|entry| entry.ttl_ms), None);
    assert_eq!(run(&gateway, &["touch", "s", "--ttl", "1s", "--if-match", "2"], b"").code, 1);
    assert_eq!(run(&gateway, &["touch", "none", "--ttl", "1s"], b"").code, 3);
    for bad in [&["touch", "s"][..], &["touch", "s", "--ttl", "0s"], &["touch", "s", "--ttl", "never"]] {
        assert_eq!(run(&gateway, bad, b"").code, 2, "{bad:?}");
    }
    succeed(&gateway, &["append", "s", "-2"], b"not this");
    assert_eq!(succeed(&gateway, &["append", "s"], b"\xff\n").text(), "appended to s: version 6, 2 copies\n");
    assert_eq!(gateway.entry("s").map(|entry| entry.value), Some(b"one-2\xff\n".to_vec()));
    assert_eq!(succeed(&gateway, &["append", "new", "x"], b"").text(), "created new: version 7, 2 copies\n");
}

#[test]
fn the_old_value_comes_out_byte_for_byte() {
    let gateway = MockGateway::start();
    let first = succeed(&gateway, &["put", "k", "--old"], b"\x00one");
    assert_eq!((first.text(), &*first.stderr), ("", "jumpgate: k had no value before\n"));
    assert_eq!(succeed(&gateway, &["put", "k", "two", "--old", "--ttl", "5s"], b"").stdout, b"\x00one");
    assert_eq!(gateway.entry("k").and_then(|entry| entry.ttl_ms), Some(5000));
    assert_eq!(succeed(&gateway, &["delete", "k", "--old"], b"").text(), "two");
    assert_eq!(run(&gateway, &["delete", "k", "--old"], b"").code, 3);
    // This is the result after a lost answer.
    gateway.answer_next(Canned {
        status: 204,
        headers: vec![("idempotency-replayed", "true".to_owned())],
        body: String::new(),
    });
    let lost = run(&gateway, &["delete", "k", "--old"], b"");
    assert_eq!((lost.code, lost.stderr.contains("the old value is lost")), (4, true), "{lost:?}");
}

#[test]
fn a_prefix_is_deleted_after_a_question() {
    let gateway = MockGateway::start();
    let fill = || (0..7).for_each(|nth| gateway.store(&format!("s/{nth}"), b"x"));
    fill();
    gateway.store("t", b"x");
    let arguments = ["delete", "--prefix", "s/"];
    let unasked = run(&gateway, &arguments, b"y\n");
    assert_eq!((unasked.code, gateway.contents().len()), (2, 8), "{unasked:?}");
    let at_terminal = |typed| {
        let mut command = program(&arguments);
        command.env("JUMPGATE_URL", &gateway.url);
        sit_at(command, typed)
    };
    assert_eq!((at_terminal("n\n").code, gateway.contents().len()), (1, 8));
    let sitting = at_terminal("y\n");
    assert!(
        sitting.screen.contains("more than 3 keys will be deleted: those that begin with s/"),
        "{}",
        sitting.screen
    );
    assert_eq!((sitting.code, &*sitting.stdout, gateway.contents().len()), (0, "deleted 7 keys\n", 1));

    fill();
    gateway.answer_next(Canned::problem(400, Some("definite")));
    let failed = run(&gateway, &["delete", "--prefix", "s/", "--yes"], b"");
    assert_eq!((failed.code, failed.stderr.contains("0 keys were deleted before")), (1, true), "{failed:?}");
    assert_eq!(succeed(&gateway, &["delete", "--prefix", "s/", "--yes"], b"").text(), "deleted 7 keys\n");
    for bad in
        [&["delete"][..], &["delete", "--prefix", ""], &["delete", "k", "--prefix", "s"], &["delete", "k", "--yes"]]
    {
        assert_eq!(run(&gateway, bad, b"").code, 2, "{bad:?}");
    }
    assert_eq!(gateway.contents().len(), 1);
}
