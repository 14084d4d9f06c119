//! Reads by the cluster's leader from its own backup.

use super::*;

fn at_backup(net: &Net, slot: usize, key: &str) -> Result<Option<Vec<u8>>, NotServing> {
    let read = net.replicas[slot].read_backup(net.now, &self::key(key));
    read.map(|value| value.map(|value| value.bytes.to_vec()))
}

#[test]
fn a_backup_returns_committed_values_and_refuses_uncertain_ones() {
    let mut net = Net::new(2, &[0, 1], 2);
    net.write(0, 1, put("k", "old"));
    net.settle();
    assert_eq!(at_backup(&net, 1, "k"), Ok(Some(b"old".to_vec())));
    assert_eq!(at_backup(&net, 1, "other"), Ok(None));
    assert_eq!(at_backup(&net, 0, "k"), Err(NotServing), "a primary is no backup");
    // Once the backup has acked the write, it may be acknowledged to the client, and the backup doesn't know.
    net.write(0, 2, put("k", "new"));
    net.deliver();
    assert_eq!(net.replies().last(), Some(&(2, written(CLOCK + 1, false, 2))));
    assert_eq!(at_backup(&net, 1, "k"), Err(NotServing));
    assert_eq!(at_backup(&net, 1, "other"), Ok(None), "another key's value is in no doubt");
    net.settle();
    assert_eq!(at_backup(&net, 1, "k"), Ok(Some(b"new".to_vec())));
    net.write(0, 3, delete("k"));
    net.deliver();
    assert_eq!(at_backup(&net, 1, "k"), Err(NotServing));
    net.settle();
    assert_eq!(at_backup(&net, 1, "k"), Ok(None));
}

#[test]
fn a_backup_with_many_uncommitted_effects_refuses_all_reads() {
    let mut net = Net::new(2, &[0, 1], 2);
    let effects = |count: u64| {
        let effect = |nth| {
            let version = Version(CLOCK + nth);
            (Epoch(10), Effect::Delete { key: key("k"), version, expired: false, marked: None }.into())
        };
        (0..count).map(effect).collect::<Vec<_>>()
    };
    let last = net.replicas[1].status().last;
    let prepare = |effects| Message::Prepare { epoch: Epoch(10), previous: last, commit: last.seq, effects };
    net.message(0, 1, prepare(effects(16)));
    assert_eq!(at_backup(&net, 1, "other"), Ok(None));
    net.message(0, 1, prepare(effects(17)));
    assert_eq!(at_backup(&net, 1, "other"), Err(NotServing));
}

#[test]
fn a_copy_that_is_filled_or_has_left_answers_nothing() {
    let mut net = Net::new(3, &[0, 1], 2);
    net.write(0, 1, put("k", "v"));
    net.settle();
    assert_eq!(at_backup(&net, 2, "k"), Err(NotServing), "no member");
    net.change(|record| record.learners = set(&[2]));
    net.tell_all();
    assert_eq!(at_backup(&net, 2, "k"), Err(NotServing), "a learner");
    net.deliver();
    assert_eq!(net.proposals.len(), 1, "it has everything");
    assert_eq!(at_backup(&net, 2, "k"), Err(NotServing), "and no record has it in sync");
    net.change(|record| {
        record.learners = SlotSet::EMPTY;
        record.in_sync = set(&[0]);
    });
    net.tell(1);
    assert_eq!(at_backup(&net, 1, "k"), Err(NotServing), "it has left");
}

#[test]
fn a_backup_that_has_heard_of_something_newer_than_its_record_answers_nothing() {
    let mut net = Net::new(2, &[0, 1], 2);
    net.write(0, 1, put("k", "v"));
    net.settle();
    net.promote(0, &[0, 1]);
    net.tell(0);
    net.deliver();
    assert_eq!(at_backup(&net, 1, "k"), Err(NotServing));
    net.tell(1);
    net.settle();
    assert_eq!(at_backup(&net, 1, "k"), Ok(Some(b"v".to_vec())));
}

/// By a backup's clock the value may last longer or shorter. It could seem gone there and still exist on the primary.
#[test]
fn only_the_primary_decides_whether_a_value_has_expired() {
    use jumpgate_types::base::rule::{Rule, with_broken};

    let mut net = Net::new(2, &[0, 1], 2);
    let Operation::Put { key, value, content_type, mode, precondition, .. } = put("k", "brief") else { unreachable!() };
    net.write(0, 1, Operation::Put { key, value, content_type, ttl_ms: Some(100), mode, precondition });
    let prepare = net.wire.pop_front().expect("a Prepare");
    net.now = net.now + Duration::from_millis(20);
    net.wire.push_back(prepare);
    net.deliver();
    net.pass(Duration::from_millis(10));
    net.deliver();
    net.now = net.now + Duration::from_millis(75);
    assert!(net.replicas[0].has_run_out(net.now, &self::key("k")));
    assert_eq!(at_backup(&net, 1, "k"), Err(NotServing));
    with_broken(Rule::PrimaryDecidesExpiry, || {
        assert_eq!(
            at_backup(&net, 1, "k"),
            Ok(Some(b"brief".to_vec())),
            "returned while its delete is being committed"
        );
    });
}
