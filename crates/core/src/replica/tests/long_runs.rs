//! Runs whose Prepare is a long message, which takes its time and keeps no order with others.

use jumpgate_commands::run::Outcome;
use jumpgate_types::base::limits;
use jumpgate_types::redis::{Access, Attempt, Protocol, Reply, Run};

use super::*;

/// Orders a run that has only a long reply.
fn long_run(net: &mut Net, request: u64) {
    let run = Run { key: key("k"), steps: Vec::new(), access: Access::ALL, protocol: Protocol::Resp2, settled: 0 };
    let outcome = Outcome { replies: vec![Reply::Text(vec![0; limits::LONG_BYTES].into())], ..Outcome::default() };
    net.run(0, |replica, now, out| {
        let reads = Reads::new(RunClock { now, unix_micros: CLOCK }, ReadView::Ordered);
        let (once, request) = (Some(Idempotency::of_gateway(7, request)), RequestId(request));
        let finished = FinishedRun { request, attempt: Attempt::Repeat, once, run: &run, reads, outcome };
        replica.finish_run(now, CLOCK, finished, out);
    });
}

/// Takes the Prepares off the wire.
fn prepares(net: &mut Net) -> Vec<Message> {
    let messages = net.wire.drain(..).map(|(.., message)| message);
    messages.filter(|message| matches!(message, Message::Prepare { .. })).collect()
}

#[test]
fn a_long_prepare_travels_alone_and_has_more_time() {
    let mut net = Net::new(2, &[0, 1], 2);
    net.write(0, 1, put("before", "v"));
    long_run(&mut net, 2);
    net.write(0, 3, put("after", "v"));
    for is_long in [false, true, false] {
        let [prepare] = prepares(&mut net).try_into().expect("one is under way");
        assert_eq!(prepare.long_bytes().is_some(), is_long);
        for _ in 0..if is_long { 9 } else { 1 } {
            net.pass(Duration::from_millis(100));
        }
        assert_eq!((prepares(&mut net), &net.proposals), (vec![], &vec![]));
        net.message(0, 1, prepare);
        let (_, _, ack) = net.wire.pop_back().expect("the backup answers");
        net.message(1, 0, ack);
    }
    assert_eq!(net.replies().iter().map(|(_, reply)| reply.is_ok()).collect::<Vec<_>>(), [true; 3]);
}

#[test]
fn a_copy_that_never_acks_a_long_prepare_gets_few_repeats_and_is_expelled() {
    let mut net = Net::new(2, &[0, 1], 2);
    long_run(&mut net, 1);
    let (begun, mut sent) = (net.now, 0);
    while net.proposals.is_empty() && net.now.since(begun) < Duration::from_secs(60) {
        sent += prepares(&mut net).len();
        net.pass(Duration::from_millis(100));
    }
    assert_eq!((net.now.since(begun), sent), (Duration::from_secs(5), 5));
}

#[test]
fn one_long_run_neither_restarts_a_learner_nor_keeps_writes_out() {
    let mut net = Net::new(3, &[0, 1], 2);
    net.set_options(|options| options.tail_bytes_max = limits::LONG_BYTES);
    net.change(|record| record.learners = set(&[2]));
    net.tell_all();
    let deliver_to_backup = |net: &mut Net| {
        net.wire.retain(|(_, to, _)| to.slot != Slot(2));
        net.deliver();
    };
    deliver_to_backup(&mut net);
    long_run(&mut net, 1);
    deliver_to_backup(&mut net);
    net.write(0, 2, put("k", "v"));
    deliver_to_backup(&mut net);
    assert_eq!((net.read(0, "k"), net.replicas[0].log.tail().len()), (Some(b"v".to_vec()), 2));
}
