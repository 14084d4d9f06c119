//! A leader's record of one peer: how far its log matches, which messages are on their way to it, and when it last answered.

use std::collections::VecDeque;
use std::time::Duration;

use jumpgate_types::base::{Instant, LogIndex, Term, Timing};

use super::log::Log;
use super::message::StreamMessage;
use super::{LogPosition, PulseSequence};

/// The most unanswered appends to one peer. With a round trip of 100 ms and appends of 256 KiB this allows 40 MB/s, far
/// more than the control log needs.
const IN_FLIGHT_APPENDS_MAX: usize = 16;
/// How many heartbeats' send times are remembered. An ack of an older heartbeat is useless, because no lease lasts that
/// long.
const HEARTBEATS_REMEMBERED_MAX: usize = 64;

/// How a peer's log is brought up to date.
///
/// ```text
///           ┌─────────────── conflict, or no answer in time ─────────────┐
///           ▼                                                            │
///   Probe: one append at a time ──── its log matches ───▶ Pipeline: appends without waiting for answers
///           │                                                            │
///           └──▶ Snapshot: the next entry is compacted ◀─────────────────┘
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// The last common entry is unknown: send one append at a time.
    Probe {
        /// When the current append was sent.
        sent_at: Option<Instant>,
        /// The next probe is a repetition. It carries no entries, to spare a slow connection.
        again: bool,
    },
    /// The logs match through `matched`. Entries are sent without waiting.
    Pipeline,
    /// A snapshot is under way.
    Snapshot {
        /// When it was sent.
        sent_at: Instant,
    },
}

/// An append with entries that has no answer yet.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    last: LogIndex,
    sent_at: Instant,
}

/// The leader's state that is needed to build a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sending {
    pub(super) now: Instant,
    pub(super) term: Term,
    pub(super) commit: LogIndex,
    pub(super) append_bytes_max: usize,
}

/// What a leader knows about one peer.
///
/// Invariants ([`Progress::check_invariants`]):
/// - `matched` < `next` ≤ the leader's last index + 1;
/// - appends in flight are in rising order, end before `next`, and number at most [`IN_FLIGHT_APPENDS_MAX`].
#[derive(Debug)]
pub(super) struct Progress {
    matched: LogPosition,
    /// The last entry confirmed on the stream plane. Heartbeat acks move `matched`, too.
    answered: LogIndex,
    /// The last entry that was sent.
    sent: LogIndex,
    /// Since when the peer has left entries unanswered on the stream plane, and sent no other answer there.
    unanswered_since: Option<Instant>,
    next: LogIndex,
    mode: Mode,
    in_flight: VecDeque<InFlight>,
    commit_told: LogIndex,
    stream_heard_at: Option<Instant>,
    sequence: PulseSequence,
    heartbeats: VecDeque<(PulseSequence, Instant)>,
    acked_sequence: PulseSequence,
    contact: Option<Instant>,
    acked_at: Option<Instant>,
    promise: Duration,
    round_trip: Option<Duration>,
    /// If the peer was removed from the membership: until when it still gets messages, so that it learns of its
    /// removal.
    pub(super) leaves_at: Option<Instant>,
}

impl Progress {
    /// A peer of which nothing is known. The leader first offers it the entries from `next` on. Its heartbeats get
    /// numbers after `numbered`, and acks of earlier ones are ignored.
    pub(super) const fn new(next: LogIndex, numbered: PulseSequence) -> Self {
        Self {
            matched: LogPosition::ZERO,
            answered: LogIndex::ZERO,
            sent: LogIndex::ZERO,
            unanswered_since: None,
            next,
            mode: Mode::Probe { sent_at: None, again: false },
            in_flight: VecDeque::new(),
            commit_told: LogIndex::ZERO,
            stream_heard_at: None,
            sequence: numbered,
            heartbeats: VecDeque::new(),
            acked_sequence: numbered,
            contact: None,
            acked_at: None,
            promise: Duration::ZERO,
            round_trip: None,
            leaves_at: None,
        }
    }

    /// The last entry that the peer's log is known to share with the leader's.
    pub(super) const fn matched(&self) -> LogPosition {
        self.matched
    }

    /// The last entry that the peer has confirmed on the stream plane.
    pub(super) const fn answered(&self) -> LogIndex {
        self.answered
    }

    /// Since when the peer has sent no answer on the stream plane, although it has unanswered entries.
    pub(super) const fn unanswered_since(&self) -> Option<Instant> {
        self.unanswered_since
    }

    /// Notes any answer on the stream plane, after its content was handled.
    pub(super) fn note_answer(&mut self, now: Instant) {
        self.unanswered_since = (self.answered < self.sent).then_some(now);
    }

    /// When the peer last answered on the stream plane, or showed by an ack that entries have reached it there.
    pub(super) const fn stream_heard_at(&self) -> Option<Instant> {
        self.stream_heard_at
    }

    /// The send time of the latest heartbeat that the peer has acked.
    pub(super) const fn contact(&self) -> Option<Instant> {
        self.contact
    }

    pub(super) const fn acked_at(&self) -> Option<Instant> {
        self.acked_at
    }

    pub(super) const fn acked_sequence(&self) -> PulseSequence {
        self.acked_sequence
    }

    /// How long the peer has promised to vote for no other node, according to its latest ack.
    pub(super) const fn promise(&self) -> Duration {
        self.promise
    }

    pub(super) const fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    /// The number of the latest heartbeat sent to the peer.
    pub(super) const fn sequence(&self) -> PulseSequence {
        self.sequence
    }

    /// The next heartbeat gets a number after `sequence`.
    pub(super) fn skip_past(&mut self, sequence: PulseSequence) {
        self.sequence = self.sequence.max(sequence);
    }

    /// Numbers the heartbeat that is sent now.
    pub(super) fn next_heartbeat(&mut self, now: Instant) -> PulseSequence {
        self.sequence = self.sequence.advanced(1);
        if self.heartbeats.len() == HEARTBEATS_REMEMBERED_MAX {
            self.heartbeats.pop_front();
        }
        self.heartbeats.push_back((self.sequence, now));
        self.sequence
    }

    /// Whether an ack of heartbeat `sequence` is new: not old, not repeated, and not of a heartbeat that was never
    /// sent.
    pub(super) fn is_new_ack(&self, sequence: PulseSequence) -> bool {
        sequence > self.acked_sequence && sequence <= self.sequence
    }

    /// Handles a new ack.
    pub(super) fn on_ack(&mut self, now: Instant, sequence: PulseSequence, promise: Duration) {
        self.acked_sequence = sequence;
        self.acked_at = Some(now);
        self.promise = promise;
        while let Some((remembered, sent_at)) = self.heartbeats.front().copied() {
            if remembered > sequence {
                break;
            }
            self.heartbeats.pop_front();
            if remembered == sequence {
                self.contact = self.contact.max(Some(sent_at));
                let sample = now.since(sent_at);
                // Each new sample counts for an eighth, as in TCP (Jacobson, "Congestion Avoidance and Control", 1988).
                self.round_trip = Some(self.round_trip.map_or(sample, |smoothed| (smoothed * 7 + sample) / 8));
            }
        }
    }

    /// Handles an answer on the stream plane which says that the peer's log equals the leader's through `position`.
    /// Returns whether that moves `matched`.
    pub(super) fn on_stream_matched(&mut self, now: Instant, position: LogPosition) -> bool {
        self.stream_heard_at = Some(now);
        self.answered = self.answered.max(position.index);
        let is_news = self.note_matched(now, position);
        if matches!(self.mode, Mode::Probe { .. }) || self.matched.index >= self.next {
            self.pipeline();
        }
        is_news
    }

    /// Handles an ack that names `last` as the peer's last entry. Returns whether that moves `matched`.
    ///
    /// If the leader has that entry, the logs are equal through it. If not, or if the peer lacks entries that were
    /// sent, messages under way may explain it. If those are overdue, or there are none, the leader probes at once.
    /// Acks alone never end a probe that is under way, or a dead stream would be filled with the same entries again and
    /// again.
    pub(super) fn on_pulse(&mut self, now: Instant, timing: &Timing, log: &Log, last: LogPosition) -> bool {
        let shared = log.contains(last);
        let is_news = shared && self.note_matched(now, last);
        if shared && self.matched.index >= self.next {
            self.pipeline();
            return is_news;
        }
        match self.mode {
            Mode::Pipeline => match self.in_flight.front().copied() {
                Some(append) if self.is_overdue(timing, append.sent_at) => {
                    self.probe(self.matched.index.next(), true);
                }
                None if !shared => self.probe(parting(log, last, last.index).next(), false),
                Some(_) | None => {}
            },
            Mode::Probe { sent_at: Some(sent_at), .. } if self.is_overdue(timing, sent_at) => {
                self.probe(parting(log, last, last.index).next(), true);
            }
            Mode::Probe { .. } | Mode::Snapshot { .. } => {}
        }
        is_news
    }

    /// Whether an append sent at `sent_at` should have arrived: a heartbeat sent well after it has been acked.
    fn is_overdue(&self, timing: &Timing, sent_at: Instant) -> bool {
        let later = timing.heartbeat.max(self.round_trip.unwrap_or_default());
        self.contact.is_some_and(|contact| contact >= sent_at + later)
    }

    fn note_matched(&mut self, now: Instant, position: LogPosition) -> bool {
        while self.in_flight.front().is_some_and(|append| append.last <= position.index) {
            self.in_flight.pop_front();
        }
        let is_news = position.index > self.matched.index;
        if is_news {
            self.matched = position;
            self.stream_heard_at = Some(now);
        }
        is_news
    }

    fn pipeline(&mut self) {
        self.mode = Mode::Pipeline;
        self.next = self.matched.index.next();
        self.in_flight.clear();
    }

    fn probe(&mut self, next: LogIndex, again: bool) {
        self.mode = Mode::Probe { sent_at: None, again };
        self.next = next.max(self.matched.index.next());
        self.in_flight.clear();
    }

    /// Handles a refused append: the peer lacks the leader's entry at `previous`. It has the entry `found` instead,
    /// whose term begins at `first_of_term` in its log.
    pub(super) fn on_conflict(
        &mut self,
        now: Instant,
        log: &Log,
        previous: LogIndex,
        found: LogPosition,
        first_of_term: LogIndex,
    ) {
        self.stream_heard_at = Some(now);
        let expected = match self.mode {
            Mode::Probe { .. } => previous.0 == self.next.0 - 1,
            Mode::Pipeline => previous > self.matched.index && previous < self.next,
            Mode::Snapshot { .. } => false,
        };
        if expected {
            self.probe(parting(log, found, first_of_term).next(), false);
        }
    }

    /// Schedules an append without entries, to get an answer on the stream plane. That is needed in two cases. If the
    /// peer has sent no ack for half of `down`, only its datagrams may be getting lost. If it has confirmed entries
    /// only by acks, a broken connection may have lost its answer.
    pub(super) fn maybe_ask_over_stream(&mut self, now: Instant, timing: &Timing) {
        let is_silent = self.acked_at.is_some_and(|at| now.since(at) > timing.down / 2);
        let is_overdue = self.unanswered_since.is_some_and(|since| self.is_overdue(timing, since));
        if (is_silent || is_overdue) && self.mode == Mode::Pipeline && self.in_flight.is_empty() {
            self.commit_told = LogIndex::ZERO;
        }
    }

    /// Starts a new probe if an append or a snapshot has had no answer for too long.
    pub(super) fn maybe_resend(&mut self, now: Instant, timing: &Timing) {
        let timeout = (timing.heartbeat * 5).max(self.round_trip.unwrap_or_default() * 4);
        match self.mode {
            Mode::Probe { sent_at: Some(sent_at), .. } if sent_at + timeout <= now => self.probe(self.next, true),
            Mode::Pipeline if self.in_flight.front().is_some_and(|append| append.sent_at + timeout <= now) => {
                self.probe(self.matched.index.next(), true);
            }
            // A snapshot is large, so it gets more time. It is repeated only if the peer acks later heartbeats: for an
            // unreachable peer, the first one still waits in the queue.
            Mode::Snapshot { sent_at } if sent_at + timeout * 4 <= now && self.is_overdue(timing, sent_at) => {
                self.probe(self.next, true);
            }
            Mode::Probe { .. } | Mode::Pipeline | Mode::Snapshot { .. } => {}
        }
    }

    /// The next message that is due on the stream plane. Call it until it returns `None`.
    pub(super) fn next_message(&mut self, log: &Log, sending: Sending) -> Option<StreamMessage> {
        match self.mode {
            Mode::Snapshot { .. } | Mode::Probe { sent_at: Some(_), .. } => None,
            Mode::Probe { sent_at: None, again } => {
                let message = self.append(log, sending, if again { None } else { Some(sending.append_bytes_max) });
                if let Mode::Probe { sent_at, .. } = &mut self.mode {
                    *sent_at = Some(sending.now);
                }
                Some(message)
            }
            Mode::Pipeline if self.next <= log.last().index => {
                (self.in_flight.len() < IN_FLIGHT_APPENDS_MAX).then(|| {
                    let message = self.append(log, sending, Some(sending.append_bytes_max));
                    if let StreamMessage::Append { entries, .. } = &message
                        && let Some(entry) = entries.last()
                    {
                        self.next = entry.index.next();
                        self.in_flight.push_back(InFlight { last: entry.index, sent_at: sending.now });
                    }
                    message
                })
            }
            Mode::Pipeline if self.commit_told < sending.commit => Some(self.append(log, sending, None)),
            Mode::Pipeline => None,
        }
    }

    /// An append of the entries from `next` on, or a snapshot if the log no longer has them.
    fn append(&mut self, log: &Log, sending: Sending, bytes_max: Option<usize>) -> StreamMessage {
        let Sending { now, term, commit, .. } = sending;
        let previous = LogIndex(self.next.0 - 1);
        let Some(previous_term) = log.term_at(previous) else {
            self.mode = Mode::Snapshot { sent_at: now };
            self.in_flight.clear();
            return StreamMessage::InstallSnapshot { term, snapshot: log.snapshot().clone() };
        };
        let entries = bytes_max.map(|bytes_max| log.batch(self.next, bytes_max)).unwrap_or_default();
        if let Some(entry) = entries.last() {
            self.sent = self.sent.max(entry.index);
            self.unanswered_since.get_or_insert(now);
        }
        self.commit_told = commit;
        StreamMessage::Append { term, previous: LogPosition::new(previous, previous_term), entries, commit }
    }

    /// Panics if the state contradicts itself.
    pub(super) fn check_invariants(&self, last: LogIndex) {
        assert!(self.matched.index < self.next, "matched {} is not before next {}", self.matched, self.next);
        assert!(self.next.0 <= last.0 + 1, "next {} is past the log's end {last}", self.next);
        let in_flight = self.in_flight.len();
        assert!(in_flight <= IN_FLIGHT_APPENDS_MAX, "{in_flight} appends in flight, {IN_FLIGHT_APPENDS_MAX} allowed");
        let mut before = LogIndex::ZERO;
        for append in &self.in_flight {
            let rising = before < append.last && append.last < self.next;
            assert!(rising, "an append through {} in flight after {before}, next is {}", append.last, self.next);
            before = append.last;
        }
    }
}

/// The last index at which the peer's log may still equal the leader's. The peer has the entry `found`, whose term
/// begins at `first_of_term` in its log.
///
/// If the leader has entries of that term, both got them from the same leader and agree as far as both go. If not, no
/// entry of that term survives, and the whole term is skipped. So repair takes one round trip for each term in which
/// the logs differ, not one for each entry.
fn parting(log: &Log, found: LogPosition, first_of_term: LogIndex) -> LogIndex {
    let place = log.last_not_after(found.index, found.term);
    if place.index > found.index {
        // The leader's log begins after `found`. Asking for the entry after `found` makes it send a snapshot.
        return found.index;
    }
    if place.term == found.term { place.index } else { place.index.min(LogIndex(first_of_term.0.saturating_sub(1))) }
}
