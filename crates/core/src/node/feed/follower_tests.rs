//! The follower, message by message.

use jumpgate_types::api::EventKind;
use jumpgate_types::base::{ClusterId, Incarnation, PartitionRecord, Slot, SlotSet};
use jumpgate_types::redis;

use super::*;

fn node(slot: u8) -> NodeId {
    NodeId::new(Slot(slot), Incarnation(u128::from(slot) + 1))
}

/// Two nodes with one shard each. n1 leads both partitions.
fn view() -> View {
    let record = PartitionRecord { primary: Some(Slot(0)), in_sync: SlotSet::first(2), ..PartitionRecord::default() };
    View {
        cluster: ClusterId(7),
        registered: vec![Some(node(0)), Some(node(1))],
        up: SlotSet::first(2),
        table: [record, record].into_iter().collect(),
        ..View::default()
    }
}

fn message(session: u64, number: u64, body: FeedBody) -> FeedMessage {
    FeedMessage { shard: 0, session, number, body }
}

fn heads(session: u64, heads: &[(u16, u64)], closed: u64) -> FeedMessage {
    let heads = heads.iter().map(|(partition, seq)| (PartitionId(*partition), Seq(*seq))).collect();
    message(session, 0, FeedBody::Heads { shards: 1, heads, closed: Version(closed) })
}

fn events(partition: u16, after: u64, last: u64, is_answer: bool) -> FeedBody {
    let event = |seq| {
        let event = FeedEvent {
            kind: EventKind::Delete,
            key: "k".parse().expect("a key"),
            partition: PartitionId(partition),
            version: Version(seq * 10),
            value: None,
            content_type: None,
        };
        (Seq(seq), event)
    };
    let events = (after + 1..=last).map(event).collect();
    FeedBody::Events(PartitionEvents {
        partition: PartitionId(partition),
        after: Seq(after),
        last: Seq(last),
        is_answer,
        events,
    })
}

struct Bench {
    follower: Follower,
    view: View,
}

impl Bench {
    fn live() -> Self {
        let mut bench = Self { follower: Follower::default(), view: view() };
        bench.follower.begin(Instant::ZERO, RequestId(1), &bench.view);
        let mut out = Vec::new();
        bench.follower.handle_view(Instant::ZERO, &bench.view, &mut out);
        assert_eq!(bench.take(0, heads(1, &[(0, 5), (1, 9)], 100)), []);
        assert_eq!(bench.take(1, heads(1, &[], 90)), [FollowerOutput::Live]);
        bench
    }

    fn take(&mut self, from: u8, message: FeedMessage) -> Vec<FollowerOutput> {
        let mut out = Vec::new();
        self.follower.handle_message(node(from), message, &self.view, &mut out);
        out
    }

    /// The versions that the follower shows after this message.
    fn shown(&mut self, from: u8, message: FeedMessage) -> Vec<u64> {
        let shown = |output| match output {
            FollowerOutput::Show(event) => Some(event.version.0),
            _ => None,
        };
        self.take(from, message).into_iter().filter_map(shown).collect()
    }

    fn covers(&self, slot: u8, version: u64) -> bool {
        FeedCursor::from_text(self.follower.cursor()).expect("it wrote it").covers(node(slot), Version(version))
    }
}

#[test]
fn each_effect_is_shown_once_and_in_order() {
    let mut bench = Bench::live();
    assert_eq!(bench.shown(0, message(1, 1, events(0, 5, 7, false))), [60, 70]);
    // A new primary repeats the last changes of its predecessor.
    assert_eq!(bench.shown(1, message(1, 1, events(0, 5, 8, false))), [80]);
    assert_eq!(bench.shown(0, message(1, 2, events(1, 3, 9, false))), [0; 0]);
}

#[test]
fn a_hole_is_fetched_and_the_cursor_waits_for_it() {
    let mut bench = Bench::live();
    let fetch = |after| FollowerOutput::Fetch { from: node(0), partition: PartitionId(0), after: Some(Seq(after)) };
    assert_eq!(bench.take(0, message(1, 1, events(0, 6, 8, false))), [fetch(5)]);
    assert_eq!(bench.take(0, message(1, 2, FeedBody::Closed(Version(300)))), []);
    assert!(bench.covers(0, 100) && !bench.covers(0, 101), "6 was not shown");
    // The answer comes in two parts.
    let out = bench.take(0, message(1, 3, events(0, 5, 7, true)));
    assert_eq!((out.len(), out.last()), (3, Some(&fetch(7))));
    assert_eq!(bench.shown(0, message(1, 4, events(0, 7, 8, true))), [80]);
    assert!(bench.covers(0, 300));
    // If the changes aren't kept any more, the viewers are disconnected.
    assert_eq!(bench.take(0, message(1, 5, events(1, 12, 13, false))).len(), 1);
    assert_eq!(bench.take(0, message(1, 6, events(1, 11, 13, true))), [FollowerOutput::Cut]);
}

#[test]
fn a_lost_message_stops_the_cursor_and_restarts_the_stream() {
    let mut bench = Bench::live();
    assert_eq!(bench.shown(0, message(1, 2, events(1, 9, 10, false))), [100], "out of order, and shown anyway");
    bench.take(0, message(1, 3, FeedBody::Closed(Version(300))));
    assert!(!bench.covers(0, 300), "message 1 may have an earlier change");
    let asked = |bench: &mut Bench| {
        let mut out = Vec::new();
        bench.follower.on_asked(Instant::ZERO, &bench.view, &mut out);
        out
    };
    assert_eq!(asked(&mut bench), []);
    assert_eq!(asked(&mut bench), [FollowerOutput::Restart { node: node(0), shard: 0 }]);
    // The first message of the new stream tells what was missed.
    let out = bench.take(0, heads(2, &[(0, 6), (1, 10)], 400));
    assert_eq!(out, [FollowerOutput::Fetch { from: node(0), partition: PartitionId(0), after: Some(Seq(5)) }]);
    assert!(!bench.covers(0, 101));
    assert_eq!(bench.shown(0, message(2, 1, events(0, 5, 6, true))), [60]);
    assert!(bench.covers(0, 400));
    assert_eq!(bench.take(0, message(1, 4, events(0, 6, 7, false))), [], "from the earlier stream");
}

#[test]
fn a_stream_whose_beginning_was_missed_begins_again() {
    let mut bench = Bench::live();
    let restart = FollowerOutput::Restart { node: node(0), shard: 0 };
    // The view shows n1 as down for a moment, and n1 continues its stream.
    let whole = bench.view.clone();
    bench.view.up.remove(Slot(0));
    for view in [bench.view.clone(), whole] {
        bench.view = view;
        bench.follower.handle_view(Instant::ZERO, &bench.view, &mut Vec::new());
    }
    assert_eq!(bench.take(0, message(1, 1, events(0, 5, 6, false))), std::slice::from_ref(&restart));
    assert_eq!(bench.take(0, message(1, 2, FeedBody::Closed(Version(300)))), [], "it has just been asked");
    let mut out = Vec::new();
    bench.follower.on_asked(Instant::ZERO, &bench.view, &mut out);
    assert_eq!(out, std::slice::from_ref(&restart), "the request may have been lost");
    let out = bench.take(0, heads(2, &[(0, 6), (1, 9)], 400));
    assert_eq!(out, [FollowerOutput::Fetch { from: node(0), partition: PartitionId(0), after: Some(Seq(5)) }]);
    // The source has forgotten this node for a while, and the beginning of its new stream gets lost.
    assert_eq!(bench.take(0, message(3, 1, FeedBody::Closed(Version(500)))), [restart]);
    assert!(!bench.covers(0, 101));
}

#[test]
fn unknown_senders_and_invalid_numbers_change_nothing() {
    let mut bench = Bench::live();
    let stranger = NodeId::new(Slot(0), Incarnation(99));
    let mut out = Vec::new();
    bench.follower.handle_message(stranger, message(1, 1, events(0, 5, 6, false)), &bench.view, &mut out);
    assert_eq!(out, []);
    assert_eq!(bench.take(0, message(1, 1, events(9, 5, 6, false))), []);
    assert_eq!(bench.take(0, heads(2, &[(0, u64::MAX)], u64::MAX)), []);
}

/// A span of the first partition with one message, whose payload is the number of its `last` effect.
fn span(after: u64, last: u64) -> PartitionPublications {
    let message = redis::Message {
        is_sharded: false,
        channel: vec![].into(),
        payload: vec![last as u8].into(),
        scope: redis::ChannelScope::Everywhere,
    };
    let publications = vec![(Seq(last), Publication::Message(message))];
    PartitionPublications {
        partition: PartitionId(0),
        after: Seq(after),
        last: Seq(last),
        is_answer: false,
        publications,
    }
}

fn published(number: u64, after: u64, last: u64) -> FeedMessage {
    message(1, number, FeedBody::Published(vec![span(after, last)]))
}

fn announcement(number: u64, last: u64) -> FeedMessage {
    message(1, number, FeedBody::LongSpanFollows { partition: PartitionId(0), last: Seq(last) })
}

fn long_span(after: u64, last: u64) -> FeedMessage {
    message(1, 0, FeedBody::LongSpan(span(after, last)))
}

fn deliveries(lasts: &[u64]) -> Vec<FollowerOutput> {
    lasts.iter().map(|last| FollowerOutput::Deliver(span(0, *last).publications.remove(0).1)).collect()
}

#[test]
fn spans_keep_their_order_wherever_long_spans_arrive() {
    let stream = [published(1, 5, 6), announcement(2, 7), published(3, 7, 8), announcement(4, 9), published(5, 9, 10)];
    for (first_at, second_at) in (0..=5).flat_map(|first| (0..=6).map(move |second| (first, second))) {
        let mut messages = stream.to_vec();
        messages.insert(first_at, long_span(6, 7));
        messages.insert(second_at, long_span(8, 9));
        let mut bench = Bench::live();
        let outputs: Vec<_> = messages.into_iter().flat_map(|message| bench.take(0, message)).collect();
        assert_eq!(outputs, deliveries(&[6, 7, 8, 9, 10]), "at {first_at} and {second_at}");
        let fetch = FollowerOutput::Fetch { from: node(0), partition: PartitionId(0), after: Some(Seq(10)) };
        assert_eq!(bench.take(0, published(6, 11, 12)), [fetch], "a real gap is noticed again");
    }
}

#[test]
fn subscribers_are_cut_if_a_long_span_is_lost() {
    let waiting = || {
        let mut bench = Bench::live();
        assert_eq!([bench.take(0, announcement(1, 6)), bench.take(0, published(2, 6, 7))], [[], []]);
        bench
    };
    let renew = |bench: &mut Bench, seconds| {
        let mut out = Vec::new();
        bench.follower.on_asked(Instant::ZERO + Duration::from_secs(seconds), &bench.view, &mut out);
        out
    };
    let mut bench = waiting();
    assert_eq!([renew(&mut bench, 1), renew(&mut bench, 12)], [[], []]);
    assert_eq!(renew(&mut bench, 14), [FollowerOutput::Cut]);

    let mut bench = waiting();
    bench.view.registered[0] = None;
    assert_eq!(renew(&mut bench, 1), [FollowerOutput::Cut], "its sender is gone");

    let mut bench = waiting();
    let large = redis::Message {
        is_sharded: false,
        channel: vec![].into(),
        payload: vec![0; 100 << 20].into(),
        scope: redis::ChannelScope::Everywhere,
    };
    let large = |last: u64| {
        let publications = vec![(Seq(last), Publication::Message(large.clone()))];
        message(1, 0, FeedBody::LongSpan(PartitionPublications { publications, ..span(last - 1, last) }))
    };
    assert!(bench.take(0, large(8)).is_empty());
    assert!(bench.take(0, large(9)) == [FollowerOutput::Cut], "too much waits");
}
