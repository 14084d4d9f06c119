//! The rules of giving a partition back, and of taking it over.

use super::*;

/// After this calm a partition may be given back.
const CALM: Duration = Duration::from_secs(1);

impl Net {
    fn give(&mut self, slot: usize, to: u8) -> bool {
        let mut began = false;
        self.run(slot, |replica, now, out| began = replica.give_back(now, Slot(to), false, out));
        began
    }
}

fn calm_net() -> Net {
    let mut net = Net::new(2, &[0, 1], 2);
    net.now = net.now + CALM;
    net
}

#[test]
fn a_partition_is_given_back_after_a_calm_and_no_write_is_cut_off() {
    let mut net = Net::new(2, &[0, 1], 2);
    assert!(!net.give(0, 1), "its record has just changed");
    net.now = net.now + CALM;
    assert!(!net.give(1, 0), "it isn't the primary");
    net.write(0, 1, put("k", "before"));
    assert!(net.give(0, 1) && !net.give(0, 1), "once");
    assert_eq!(net.proposals, [], "something isn't committed yet");
    net.write(0, 2, put("k", "meanwhile"));
    net.deliver();
    let change = net.proposals.pop().expect("all is committed");
    assert_eq!((change.give_to, change.epoch, change.change), (Some(Slot(1)), Epoch(10), ChangeNumber(1)));
    assert_eq!((change.add, change.remove), (SlotSet::EMPTY, SlotSet::EMPTY));
    let [refused, answered] = &net.replies()[..] else { panic!("two answers") };
    assert!(
        matches!(refused, (2, Err(error)) if error.outcome() == jumpgate_types::api::Outcome::Definite),
        "{refused:?}"
    );
    assert_eq!(*answered, (1, written(CLOCK, true, 2)));
    assert_eq!(net.replicas[1].status().applied, net.replicas[0].status().applied, "the next primary is told");
    assert_eq!(net.read(0, "k"), Some(b"before".to_vec()), "reads go on");

    net.promote(1, &[0, 1]);
    net.record.former = Some(Slot(0));
    net.tell(1);
    assert!(!net.replicas[1].is_serving() && net.replicas[0].is_serving());
    net.deliver();
    assert!(net.replicas[1].is_serving() && !net.replicas[0].is_serving());
    net.write(1, 3, put("k", "after"));
    net.deliver();
    assert!(matches!(net.replies()[..], [(3, Ok(Response::Written { created: false, copies: 2, .. }))]));
}

#[test]
fn a_new_primary_ends_the_role_of_the_former_one_once_it_serves() {
    let mut net = calm_net();
    net.promote(1, &[0, 1]);
    net.record.former = Some(Slot(0));
    net.tell(1);
    assert_eq!(net.proposals, [], "the former primary hasn't answered");
    net.deliver();
    let is_plain = |change: &InSyncChange| {
        (change.add, change.remove, change.give_to) == (SlotSet::EMPTY, SlotSet::EMPTY, None)
            && change.epoch == Epoch(20)
    };
    assert!(net.proposals.len() == 1 && net.proposals.iter().all(is_plain), "{:?}", net.proposals);
    assert!(!net.replicas[1].is_at_rest());
    net.pass(Duration::from_millis(301));
    assert!(
        net.proposals.len() == 2 && net.proposals.iter().all(is_plain),
        "it repeats this until a record confirms it"
    );
    net.change(|record| record.former = None);
    net.tell_all();
    net.settle();
    assert!(net.replicas[1].is_at_rest() && net.proposals.len() == 2);
}

/// The next primary got the record later, so it expires later there.
#[test]
fn a_value_that_expires_during_the_transfer_does_not_reappear() {
    let mut net = calm_net();
    let Operation::Put { key, value, content_type, mode, precondition, .. } = put("k", "v") else { unreachable!() };
    net.write(0, 1, Operation::Put { key, value, content_type, ttl_ms: Some(100), mode, precondition });
    net.now = net.now + Duration::from_millis(20);
    net.deliver();
    assert!(net.give(0, 1));
    net.deliver();
    net.now = net.now + Duration::from_millis(81);
    assert!(net.replicas[0].read(net.now, &self::key("k")).is_err(), "the next primary decides");
    net.promote(1, &[0, 1]);
    net.tell_all();
    net.deliver();
    assert_eq!(net.read(1, "k"), Some(b"v".to_vec()), "for 19 ms more");
}

#[test]
fn expired_records_are_deleted_before_a_partition_is_given_back() {
    let mut net = calm_net();
    let Operation::Put { key, value, content_type, mode, precondition, .. } = put("k", "v") else { unreachable!() };
    net.write(0, 1, Operation::Put { key, value, content_type, ttl_ms: Some(100), mode, precondition });
    net.deliver();
    net.now = net.now + Duration::from_millis(101);
    assert!(!net.give(0, 1));
    net.settle();
    assert!(net.give(0, 1));
}

#[test]
fn after_a_failed_transfer_writes_continue() {
    let mut net = calm_net();
    assert!(net.give(0, 1) && net.replicas[0].withholds_writes());
    net.pass(Duration::from_millis(499));
    assert!(net.replicas[0].withholds_writes());
    net.pass(Duration::from_millis(1));
    assert!(!net.replicas[0].withholds_writes());
    net.write(0, 1, put("k", "v"));
    net.deliver();
    assert_eq!(net.replies(), [(1, written(CLOCK, true, 2))]);
    assert!(!net.give(0, 1), "not at once again");
    net.now = net.now + Duration::from_secs(2);
    assert!(net.give(0, 1));
    // Another change was applied first.
    net.change(|record| record.learners = set(&[]));
    net.tell_all();
    assert!(!net.replicas[0].withholds_writes());
}

#[test]
fn an_unresponsive_copy_ends_the_transfer() {
    let mut net = calm_net();
    net.write(0, 1, put("k", "v"));
    net.wire.clear();
    net.pass(Duration::from_millis(100));
    assert!(net.give(0, 1));
    net.pass(Duration::from_millis(401));
    net.wire.clear();
    let [change] = net.proposals[..] else { panic!("{:?}", net.proposals) };
    assert_eq!((change.remove, change.give_to), (set(&[1]), None), "it is to be evicted");
    assert!(!net.replicas[0].is_giving_back());
}

#[test]
fn only_a_complete_copy_is_given_the_partition() {
    let mut net = Net::new(3, &[0, 1], 2);
    net.change(|record| record.learners = set(&[2]));
    net.tell(0);
    net.now = net.now + CALM;
    assert!(!net.give(0, 2), "a learner");
    net.promote(0, &[0, 1]);
    net.tell(0);
    net.wire.clear();
    net.now = net.now + CALM;
    assert!(!net.give(0, 1), "it hasn't answered in this epoch");
}

/// Viewers take a jump in the numbers for missing changes.
#[test]
fn sequence_numbers_jump_only_after_a_loss() {
    let mut net = Net::unfounded(2, &[0, 1], 1);
    net.tell_all();
    // The first primary dies before it has sent anything.
    net.wire.clear();
    net.promote(1, &[1]);
    net.tell(1);
    assert_eq!(net.replicas[1].ring().last(), Seq(1));

    // All copies died, and this one begins without their data.
    let mut net = Net::unfounded(2, &[0], 1);
    net.tell_all();
    net.promote(1, &[1]);
    net.tell(1);
    assert!(net.replicas[1].ring().last() > first_after_loss(Epoch(1)));
}
