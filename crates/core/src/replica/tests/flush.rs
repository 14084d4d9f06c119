//! `Replica::flush` combines the effects and acks of several inputs into one message.

use super::*;

/// The messages on the wire to `slot`, which are taken off it.
fn taken(net: &mut Net, slot: u8) -> Vec<Message> {
    let (taken, left) = std::mem::take(&mut net.wire).into_iter().partition(|(_, to, _)| *to == node(slot));
    net.wire = left;
    VecDeque::into_iter(taken).map(|(_, _, message)| message).collect()
}

#[test]
fn writes_at_the_same_time_take_one_message_and_one_ack_for_each_copy() {
    let mut net = Net::new(3, &[0, 1, 2], 2);
    let write = |net: &mut Net, names: &[&str]| {
        net.run(0, |replica, now, out| {
            let writes = (1..).map(RequestId).zip(names);
            writes.for_each(|(request, name)| replica.handle_write(now, CLOCK, request, put(name, "v"), out));
        });
    };
    write(&mut net, &["a", "b", "c"]);
    write(&mut net, &["d"]);
    for slot in [1, 2] {
        let messages = taken(&mut net, slot);
        let effects =
            |message: &Message| if let Message::Prepare { effects, .. } = message { effects.len() } else { 0 };
        assert_eq!(messages.iter().map(effects).collect::<Vec<_>>(), [3, 1]);
        net.run(usize::from(slot), |replica, now, out| {
            messages.into_iter().for_each(|message| replica.handle_message(now, node(0), message, out));
        });
    }
    let acks = taken(&mut net, 0);
    let last = net.replicas[0].status().last.seq;
    assert!(
        acks.len() == 2 && acks.iter().all(|ack| matches!(ack, Message::Ack { seq, .. } if *seq == last)),
        "{acks:?}"
    );
}

#[test]
fn effects_that_a_prepare_commits_do_not_count_against_the_tail_limit() {
    let mut net = Net::new(2, &[0, 1], 2);
    let (start, epoch) = (net.replicas[1].status().applied, net.record.epoch);
    // A backup keeps 1040 of them here.
    let count = 700;
    for nth in 0..3 {
        let effect =
            |version| Effect::Delete { key: key("k"), version: Version(version), expired: false, marked: None };
        let effects = (0..count).map(|at| (epoch, Arc::new(effect(CLOCK + nth * count + at)))).collect();
        let previous = Position::new(epoch, Seq(start.seq.0 + nth * count));
        net.message(0, 1, Message::Prepare { epoch, previous, commit: previous.seq, effects });
    }
    assert_eq!(net.replicas[1].status().last.seq.0, start.seq.0 + 3 * count);
}
