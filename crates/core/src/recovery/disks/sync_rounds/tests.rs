//! When a node begins rounds, and which checkpoint answers which request.

use jumpgate_types::base::{Incarnation, PartitionId};

use super::*;

const fn node(slot: u8) -> NodeId {
    NodeId::new(Slot(slot), Incarnation(1))
}

const ME: NodeId = node(0);
const PEER: NodeId = node(1);

fn at(micros: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(1) + Duration::from_micros(micros)
}

fn partitions() -> PartitionSet {
    [PartitionId(3)].into_iter().collect()
}

/// A node with one peer.
#[derive(Default)]
struct Bench {
    rounds: SyncRounds,
    current_at: Instant,
    on_disk: Option<(Instant, PartitionSet)>,
}

impl Bench {
    fn advance(&mut self, now: Instant) -> Vec<RoundMessage> {
        let facts = RoundFacts {
            now,
            me: ME,
            peers: &[PEER],
            behind: SlotSet::EMPTY,
            current_at: self.current_at,
            has_journal: true,
            on_disk: self.on_disk.as_ref(),
        };
        let mut out = Vec::new();
        self.rounds.advance(&facts, &mut out);
        out
    }

    /// Whether a round that asks the peer begins `now`.
    fn asks_peer(&mut self, now: Instant) -> bool {
        self.advance(now).contains(&RoundMessage::Request { to: PEER })
    }

    fn sync_own_disk(&mut self, now: Instant) {
        self.current_at = now;
        self.on_disk = Some((now, partitions()));
    }

    /// Lets both nodes answer the round that began at `asked_at`.
    fn answer_round(&mut self, asked_at: Instant) {
        self.rounds.handle_answer(PEER, asked_at, partitions());
        self.sync_own_disk(just_after(asked_at));
    }
}

#[test]
fn a_request_is_answered_by_a_checkpoint_from_after_the_leaders_next_answer() {
    let mut bench = Bench::default();
    bench.sync_own_disk(at(0));
    bench.rounds.handle_request(at(0), PEER, at(777));
    assert_eq!(bench.advance(at(0)), []);
    assert_eq!(bench.rounds.poll_timeout(), just_after(at(0)));
    assert_eq!(bench.advance(at(1)), [RoundMessage::AskLeader]);
    assert_eq!(bench.rounds.checkpoint_after(), Instant::ZERO);
    assert_eq!(bench.advance(at(1) + LEADER_ASKED_EVERY), [RoundMessage::AskLeader]);

    bench.current_at = at(1);
    assert_eq!(bench.advance(at(20_000)), []);
    assert_eq!(bench.rounds.checkpoint_after(), at(0));
    assert!(bench.rounds.take_news_for_journal());

    bench.sync_own_disk(at(1));
    let answer = RoundMessage::Answer { to: PEER, asked_at: at(777), partitions: partitions() };
    assert_eq!(bench.advance(at(21_000)), [answer]);
    assert!(!bench.rounds.has_work());
    assert_eq!(bench.rounds.poll_timeout(), Instant::FAR);
}

#[test]
fn a_slow_disk_answers_the_oldest_of_many_requests() {
    let mut bench = Bench::default();
    (0..100).for_each(|nth| bench.rounds.handle_request(at(10 * nth), PEER, at(nth)));
    assert_eq!(bench.rounds.requests.len(), REQUESTS_PER_NODE_MAX);
    for (synced_at, asked_at) in [(at(5), at(0)), (at(995), at(99))] {
        bench.sync_own_disk(synced_at);
        let answer = RoundMessage::Answer { to: PEER, asked_at, partitions: partitions() };
        assert!(bench.advance(at(1000)).contains(&answer));
    }
}

#[test]
fn clients_that_come_during_a_round_share_the_next() {
    let mut bench = Bench::default();
    bench.rounds.handle_waiter(at(0));
    assert!(!bench.asks_peer(at(0)));
    assert!(bench.asks_peer(at(1)));
    for micros in 2..66 {
        bench.rounds.handle_waiter(at(micros));
        assert!(!bench.asks_peer(at(micros + 1)));
    }
    assert!(!bench.rounds.take_news_for_clients());
    bench.answer_round(at(1));
    assert!(bench.asks_peer(at(100)));
    assert!(bench.rounds.take_news_for_clients());
    bench.answer_round(at(100));
    assert!(!bench.asks_peer(at(200)));
    assert_eq!(bench.rounds.poll_timeout(), Instant::FAR);
}

#[test]
fn rounds_begin_once_a_millisecond_on_average() {
    let (mut bench, mut count) = (Bench::default(), 0);
    for micros in (0..100_000).step_by(10) {
        bench.rounds.handle_waiter(at(micros));
        if bench.asks_peer(at(micros + 1)) {
            bench.answer_round(at(micros + 1));
            count += 1;
        }
    }
    assert!((100..=105).contains(&count), "{count} rounds");
}

#[test]
fn an_unsatisfied_client_gets_another_round_after_a_pause_or_a_new_view() {
    for has_new_view in [false, true] {
        let mut bench = Bench::default();
        bench.rounds.handle_waiter(at(0));
        assert!(bench.asks_peer(at(1)));
        bench.answer_round(at(1));
        bench.rounds.handle_waiter(at(0));
        if has_new_view {
            bench.rounds.note_view(at(500));
        }
        assert_eq!(bench.asks_peer(at(501)), has_new_view);
        if !has_new_view {
            assert_eq!(bench.rounds.poll_timeout(), at(1) + REPEAT_AFTER_MIN);
        }
    }
}

#[test]
fn a_client_that_nothing_satisfies_gets_a_round_a_second_in_the_end() {
    let (mut bench, mut rounds) = (Bench::default(), Vec::new());
    for ms in 1..3600 {
        bench.rounds.handle_waiter(at(0));
        if bench.asks_peer(at(1000 * ms)) {
            bench.answer_round(at(1000 * ms));
            rounds.push(ms);
        }
    }
    assert_eq!(rounds, [1, 26, 76, 176, 376, 776, 1576, 2576, 3576]);
}

#[test]
fn a_silent_node_holds_up_one_round_and_is_asked_again_later() {
    let mut bench = Bench::default();
    bench.rounds.handle_waiter(at(0));
    assert!(bench.asks_peer(at(1)));
    bench.sync_own_disk(at(2));
    bench.rounds.handle_waiter(at(3));
    bench.advance(at(4));
    assert_eq!(bench.rounds.poll_timeout(), at(1) + ANSWER_AWAITED_FOR);

    let second = at(1) + ANSWER_AWAITED_FOR;
    assert!(!bench.asks_peer(second));
    bench.sync_own_disk(just_after(second));
    bench.advance(just_after(second));
    assert!(!bench.rounds.is_under_way());
    assert_eq!(bench.rounds.answer_of(ME), Some(&(second, partitions())));

    bench.rounds.handle_waiter(at(3));
    assert!(bench.asks_peer(at(1) + RESEND_AFTER));
}

#[test]
fn an_answer_counts_only_from_the_process_that_was_asked_and_for_a_request_that_was_made() {
    let mut bench = Bench::default();
    bench.rounds.handle_waiter(at(0));
    assert!(bench.asks_peer(at(1)));
    let successor = NodeId::new(PEER.slot, Incarnation(2));
    bench.rounds.handle_answer(successor, at(1), partitions());
    bench.rounds.handle_answer(PEER, at(2), partitions());
    assert_eq!(bench.rounds.answer_of(PEER), None);
    bench.rounds.handle_answer(PEER, at(1), partitions());
    assert_eq!(bench.rounds.answer_of(PEER), Some(&(at(1), partitions())));
    assert_eq!(bench.rounds.answer_of(successor), None);
}
