//! Writes that compute a value from the present one: counters, appends and changes of the expiry.

use jumpgate_types::api::{BatchPart, Change, Decimal, Done, Returns};

use super::*;

fn change(name: &str, change: Change, returns: Returns) -> Operation {
    Operation::Change { key: key(name), change, precondition: Precondition::NONE, returns }
}

fn add(number: &str) -> Operation {
    change("n", Change::Add(Decimal::parse(number.as_bytes()).expect("a number")), Returns::Nothing)
}

/// The answer to a write after its commit.
fn asked(net: &mut Net, operation: Operation) -> Result<Response, Error> {
    net.write(0, 1, operation);
    net.deliver();
    net.replies().pop().expect("an answer").1
}

/// What was done, and the value in the answer.
fn told(result: Result<Response, Error>) -> (Done, Option<Vec<u8>>) {
    match result {
        Ok(Response::Changed { done, value, .. }) => (done, value.map(|value| value.bytes.to_vec())),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_counter_begins_at_0_and_counts_exactly() {
    let mut net = Net::new(2, &[0, 1], 2);
    for (number, sum) in [("5", "5"), ("-0.5", "4.5"), ("0.5", "5")] {
        let sum = Decimal::parse(sum.as_bytes()).expect("a number");
        assert_eq!(told(asked(&mut net, add(number))), (Done::Added(sum), None));
    }
    assert_eq!(net.read(0, "n"), Some(b"5".to_vec()));
    // Two additions, before either is committed. The second one adds to the first.
    net.write(0, 2, add("1"));
    net.write(0, 3, add("1"));
    net.settle();
    assert_eq!(net.read(0, "n"), Some(b"7".to_vec()));
    asked(&mut net, put("n", "seven")).expect("it is stored");
    assert!(matches!(asked(&mut net, add("1")), Err(Error::Conflict(_))));
    assert_eq!(net.read(0, "n"), Some(b"seven".to_vec()));
}

#[test]
fn whole_numbers_are_counted_and_any_other_text_is_refused() {
    let mut net = Net::new(2, &[0, 1], 2);
    let add = |number| change("n", Change::AddWhole(number), Returns::Nothing);
    for (number, sum) in [(-3, -3), (i64::MAX, i64::MAX - 3)] {
        assert_eq!(told(asked(&mut net, add(number))), (Done::Added(Decimal::whole(sum)), None));
    }
    assert!(matches!(asked(&mut net, add(4)), Err(Error::Conflict(_))), "the sum is out of range");
    for text in ["1.5", " 1", "+1", "01", "-0", ""] {
        asked(&mut net, put("n", text)).expect("it is stored");
        assert!(matches!(asked(&mut net, add(1)), Err(Error::Conflict(_))), "{text:?} was counted");
        assert_eq!(net.read(0, "n"), Some(text.as_bytes().to_vec()));
    }
}

fn rewrite(expiry_of: &str) -> Change {
    Change::Rewrite { value: Blob::from_static(b"1"), content_type: None, expiry_of: key(expiry_of) }
}

fn deadline(net: &Net, slot: usize, name: &str) -> Option<Instant> {
    net.replicas[slot].table.read(&key(name)).expect("it is there").expires_at()
}

#[test]
fn a_change_that_keeps_the_expiry_keeps_it_exactly() {
    for keeping in [Change::AddWhole(1), Change::Append(Blob::from_static(b"1")), rewrite("n")] {
        let mut net = Net::new(2, &[0, 1], 2);
        asked(&mut net, change("n", Change::AddWhole(1), Returns::Nothing)).expect("it is counted");
        asked(&mut net, change("n", Change::Ttl(Some(60_000)), Returns::Nothing)).expect("it is there");
        let end = net.now + Duration::from_secs(60);
        for _ in 0..300 {
            // The first change is uncommitted when the second one comes.
            for request in 1..=2 {
                net.now = net.now + Duration::from_micros(137);
                net.write(0, request, change("n", keeping.clone(), Returns::Nothing));
            }
            net.deliver();
            assert_eq!(deadline(&net, 0, "n"), Some(end), "{keeping:?}");
        }
        let at_backup = deadline(&net, 1, "n").expect("it expires");
        assert!(at_backup >= end && at_backup.since(end) < Duration::from_millis(2), "{at_backup} is not {end}");
    }
}

#[test]
fn a_value_that_moves_to_another_key_takes_its_expiry_along() {
    let mut net = Net::new(2, &[0, 1], 2);
    asked(&mut net, put("from", "1")).expect("it is stored");
    asked(&mut net, change("from", Change::Ttl(Some(60_000)), Returns::Nothing)).expect("it is there");
    let end = deadline(&net, 0, "from");
    net.now = net.now + Duration::from_micros(1500);
    let part = |name, change| BatchPart { key: key(name), change: Some(change), precondition: Precondition::NONE };
    asked(&mut net, Operation::Batch(vec![part("from", Change::Delete), part("to", rewrite("from"))])).expect("done");
    assert_eq!(deadline(&net, 0, "to"), end);
    asked(&mut net, change("new", rewrite("new"), Returns::Nothing)).expect("it is stored");
    assert_eq!(deadline(&net, 0, "new"), None);
}

#[test]
fn an_append_returns_the_old_or_the_new_value() {
    let mut net = Net::new(2, &[0, 1], 2);
    let append = |text: &'static str, returns| change("a", Change::Append(Blob::from_static(text.as_bytes())), returns);
    assert_eq!(told(asked(&mut net, append("one", Returns::Before))), (Done::Created, None));
    assert_eq!(told(asked(&mut net, append(", two", Returns::After))), (Done::Replaced, Some(b"one, two".to_vec())));
    assert_eq!(
        told(asked(&mut net, change("a", Change::Delete, Returns::Before))),
        (Done::Deleted, Some(b"one, two".to_vec()))
    );
    assert_eq!(asked(&mut net, change("a", Change::Delete, Returns::Before)), Ok(Response::NotFound));
}

#[test]
fn a_time_to_live_is_set_and_removed_and_the_value_stays() {
    let mut net = Net::new(2, &[0, 1], 2);
    let touch = |ttl_ms| change("t", Change::Ttl(ttl_ms), Returns::After);
    assert_eq!(asked(&mut net, touch(Some(60_000))), Ok(Response::NotFound), "there is nothing to keep");
    asked(&mut net, put("t", "kept")).expect("it is stored");
    let left = |result: Result<Response, Error>| match result {
        Ok(Response::Changed { value: Some(value), .. }) => value.expires_in_ms,
        other => panic!("{other:?}"),
    };
    assert_eq!(left(asked(&mut net, touch(Some(60_000)))), Some(60_000));
    assert_eq!(left(asked(&mut net, touch(None))), None);
    net.pass(Duration::from_secs(61));
    assert_eq!(net.read(0, "t"), Some(b"kept".to_vec()));
}
