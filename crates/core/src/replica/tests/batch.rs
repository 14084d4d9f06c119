//! Atomic batches: all of their changes are done, or none.

use jumpgate_types::api::{BatchPart, Change, Done, Match};
use jumpgate_types::codec::{encoded_bytes, frame::MESSAGE_BYTES_MAX};

use super::*;

/// A put that may create or replace; a condition; and a delete.
fn part(name: &str, change: Option<Change>, precondition: Precondition) -> BatchPart {
    BatchPart { key: key(name), change, precondition }
}

fn value(bytes: usize) -> Option<Change> {
    let value = Blob::from(vec![b'x'; bytes]);
    Some(Change::Put { value, content_type: None, ttl_ms: None, mode: PutMode::Upsert })
}

fn missing() -> Precondition {
    Precondition { if_match: None, if_none_match: Some(Match::Any) }
}

#[test]
fn one_failed_condition_refuses_the_whole_batch() {
    let mut net = Net::new(2, &[0, 1], 2);
    net.write(0, 1, put("there", "before"));
    net.settle();
    net.replies();
    let batch = |condition| {
        Operation::Batch(vec![
            part("new", value(1), missing()),
            part("there", Some(Change::Delete), Precondition::NONE),
            part("nowhere", Some(Change::Delete), Precondition::NONE),
            part("looked at", None, condition),
        ])
    };
    net.write(0, 2, batch(Precondition { if_match: Some(Match::Any), if_none_match: None }));
    net.settle();
    let refused = net.replies();
    assert!(matches!(&refused[..], [(2, Err(Error::BatchRefused { part: 3, .. }))]), "{refused:?}");
    assert_eq!((net.read(0, "new"), net.read(0, "there")), (None, Some(b"before".to_vec())));
    net.write(0, 3, batch(missing()));
    assert!(net.replies().is_empty(), "it is answered when it is committed");
    net.settle();
    let Some((3, Ok(Response::Batch { parts, copies: 2 }))) = net.replies().pop() else { panic!("it wasn't done") };
    let done: Vec<Option<Done>> = parts.iter().map(|part| part.map(|(_, done)| done)).collect();
    assert_eq!(done, [Some(Done::Created), Some(Done::Deleted), None, None]);
    assert_eq!((net.read(0, "new"), net.read(0, "there")), (Some(b"x".to_vec()), None));
}

/// The primary dies when one member has what was sent first, and that member becomes primary.
fn found_after_death() -> Vec<bool> {
    let mut net = Net::new(3, &[0, 1, 2], 2);
    // Three of them are more than one message has otherwise.
    let parts = ["a", "b", "c"].map(|name| part(name, value(600 << 10), Precondition::NONE));
    net.write(0, 1, Operation::Batch(parts.to_vec()));
    let first = net.wire.iter().position(|(_, to, _)| *to == node(1)).expect("it is sent to all members");
    let (from, _, message) = net.wire.remove(first).expect("it is there");
    net.message(from.slot.0, 1, message);
    net.wire.clear();
    net.promote(1, &[1, 2]);
    net.tell(1);
    net.tell(2);
    net.settle();
    ["a", "b", "c"].map(|name| net.read(1, name).is_some()).to_vec()
}

#[test]
fn the_next_primary_has_all_of_a_batch() {
    assert_eq!(found_after_death(), [true; 3]);
}

#[test]
fn a_batch_that_is_sent_in_parts_is_noticed() {
    let found = jumpgate_types::base::rule::with_broken(Rule::BatchesTravelWhole, found_after_death);
    assert!(found.contains(&true) && found.contains(&false), "{found:?}");
}

/// Stores `count` values of 64 KiB. Then a write of almost 1 MiB and a batch that makes `change` to each value wait for the
/// same flush. Returns the batch's answer, if it comes at once, and the size of the largest message.
fn change_all(count: usize, change: &Change) -> (Option<Result<Response, Error>>, usize) {
    let mut net = Net::new(2, &[0, 1], 2);
    let names: Vec<String> = (0..count).map(|nth| nth.to_string()).collect();
    let stored = value(64 << 10);
    let all = |change: &Option<Change>| {
        Operation::Batch(names.iter().map(|name| part(name, change.clone(), Precondition::NONE)).collect())
    };
    let Operation::Batch(parts) = all(&stored) else { unreachable!() };
    for parts in parts.chunks(100) {
        net.write(0, 1, Operation::Batch(parts.to_vec()));
        net.deliver();
    }
    net.replies();
    net.run(0, |replica, now, out| {
        let before = Operation::Batch(vec![part("before", value(1000 << 10), Precondition::NONE)]);
        replica.handle_write(now, CLOCK, RequestId(2), before, out);
        replica.handle_write(now, CLOCK, RequestId(3), all(&Some(change.clone())), out);
    });
    let largest = net.wire.iter().map(|(_, _, message)| encoded_bytes(message).unwrap_or(usize::MAX)).max();
    (net.replies().pop().map(|(_, answer)| answer), largest.expect("something is sent"))
}

#[test]
fn a_batch_whose_effects_fit_into_no_frame_is_refused() {
    for change in [Change::Ttl(Some(60_000)), Change::Append(Blob::from_static(b"x"))] {
        let (answer, largest) = change_all(600, &change);
        assert!(matches!(answer, Some(Err(Error::ValueTooLarge { .. }))), "{answer:?}");
        assert!(largest <= MESSAGE_BYTES_MAX, "a message has {largest} bytes");
    }
    {
        let unlimited = || change_all(600, &Change::Ttl(None));
        assert!(jumpgate_types::base::rule::with_broken(Rule::EffectsFitIntoFrames, unlimited).1 > MESSAGE_BYTES_MAX);
    }
}

#[test]
fn a_batch_that_fills_a_frame_travels_alone() {
    let (answer, largest) = change_all(510, &Change::Ttl(Some(60_000)));
    assert_eq!(answer, None, "it waits for its commit");
    assert!(((510 * 64) << 10..=MESSAGE_BYTES_MAX).contains(&largest), "a message has {largest} bytes");
}

#[test]
fn no_effect_takes_more_on_the_wire_than_is_counted() {
    let (key, version) = (key(&"k".repeat(1024)), Version(u64::MAX));
    let once = Idempotency::of_gateway(u64::MAX, u64::MAX);
    let marked =
        Some(crate::store::IdempotentWrite { once, done: Done::Added(jumpgate_types::api::Decimal::whole(i64::MIN)) });
    let content_type = Some(api::ContentType::new(&format!("text/{}", "x".repeat(250))).expect("a content type"));
    let value = Blob::from(vec![0; 1 << 20]);
    for effect in [
        Effect::Put { key: key.clone(), value, content_type, version, ttl_ms: Some(u64::MAX), marked },
        Effect::Delete { key, version, expired: false, marked },
        Effect::BatchStart { version, count: u16::MAX },
    ] {
        assert!(encoded_bytes(&(Epoch(u64::MAX), &effect)).is_ok_and(|bytes| bytes <= effect.bytes()));
    }
}
