//! What a node measures about itself and each peer on the pulse plane.
//!
//! Every message between members comes with a [`Report`]:
//!
//! - a number, so that the receiver sees gaps;
//! - the sender's clock, which the receiver repeats in its own next report. So both know the round trip without
//!   comparing clocks;
//! - the share of the receiver's reports that got lost;
//! - how long the sender's workers have hung, and how late it wakes up;
//! - how long it needs the times to be.
//!
//! ```text
//! a ──Report{3, sent_at: t}──▶ b                  b notes the arrival
//! a ◀──Report{…, echo: (t, held)}── b             round trip = a's clock now - t - held
//! ```
//!
//! Heartbeats and acks bring 50 reports a second between the leader and each follower, and gossip a few between the
//! others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Instant, NodeId, Slot, SlotSet, Timing};

use super::adaptive_timeouts::{Advisor, Cause, Link, Losses, Need, Peaks, silence};
use crate::control::PeerReport;
use crate::node::view::{Clocks, STOPPED_AFTER};

/// How often a node measures how late it wakes up, and evaluates all measurements.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(50);
/// A peer that is heard again after a silence of this length counts as having been out of reach.
const SILENCE: Duration = Duration::from_secs(1);
/// Nothing is measured for this long after the process was paused, because its sockets are full of old messages.
const SETTLES_WITHIN: Duration = Duration::from_millis(100);
/// A report is ignored once it is older than this.
const FRESH: Duration = Duration::from_secs(2);
/// The leader shortens the times only after no node has needed them for this long. Each node has already waited before
/// it lowers its need, but a new leader doesn't know all needs yet.
const NARROW_AFTER: Duration = Duration::from_secs(5);

/// Comes with every message between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Report {
    /// The number among the sender's reports to this receiver.
    pub number: u64,
    /// The sender's clock, in nanoseconds.
    pub sent_at: u64,
    /// The `sent_at` of the receiver's latest report, and how many microseconds ago it arrived.
    pub echo: Option<(u64, u32)>,
    /// The percentage of the receiver's reports that got lost.
    pub lost_percent: u8,
    /// For how many milliseconds the slowest of the sender's workers has made no progress.
    pub stalled_ms: u32,
    /// How late the sender wakes up on average, in percent of the intended pause.
    pub late_percent: u8,
    /// How long the sender needs the times to be.
    pub need: Need,
}

/// The times that all nodes need together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommonNeed {
    pub timing: Timing,
    /// The node that needs them, and why.
    pub of: NodeId,
    pub cause: Cause,
}

/// What is known about one peer.
#[derive(Clone, Debug)]
struct Pair {
    node: NodeId,
    heard_at: Option<Instant>,
    numbered: u64,
    /// The peer's clock in its latest report, and when that report arrived.
    echo: Option<(u64, Instant)>,
    trips: Peaks,
    trip: Option<Duration>,
    losses: Losses,
    /// The peer's latest report, and when it arrived.
    told: Option<(Report, Instant)>,
}

/// The measurements of one node.
#[derive(Debug)]
pub(crate) struct Measurements {
    me: NodeId,
    pairs: Vec<Option<Pair>>,
    look_at: Instant,
    clocks: Arc<Clocks>,
    /// Nothing is measured before this time.
    measures_from: Instant,
    late: Peaks,
    wakeup_delay: WakeupDelay,
    /// The nodes that get too little CPU time while most voters get enough.
    starving: SlotSet,
    workers: Peaks,
    /// When the slowest worker last made progress; `None` if the runtime doesn't report it.
    workers_at: Option<Instant>,
    advisor: Advisor,
    narrower_since: Option<Instant>,
}

impl Measurements {
    pub(crate) fn new(me: NodeId, slots: usize, now: Instant) -> Self {
        Self {
            me,
            pairs: vec![None; slots],
            look_at: now + LOOK_EVERY,
            clocks: Arc::default(),
            measures_from: now,
            late: Peaks::default(),
            wakeup_delay: WakeupDelay::default(),
            starving: SlotSet::EMPTY,
            workers: Peaks::default(),
            workers_at: None,
            advisor: Advisor::default(),
            narrower_since: None,
        }
    }

    // ---- inputs ------------------------------------------------------------------------------------------------

    /// Measures how late the node wakes up. Call it for every input. Returns whether it is time to evaluate the
    /// measurements.
    pub(crate) fn handle_input(&mut self, now: Instant) -> bool {
        if now < self.look_at {
            return false;
        }
        self.clocks.note_awake(now);
        let late = now.since(self.look_at);
        self.look_at = now + LOOK_EVERY;
        if late >= STOPPED_AFTER {
            self.measures_from = now + SETTLES_WITHIN;
        } else if self.measures(now) {
            self.late.note(now, late);
            self.wakeup_delay.note(late);
        }
        true
    }

    /// Whether this process was paused until a moment ago. Messages that it reads now may have waited for long, and it
    /// doesn't know yet which nodes are alive.
    pub(crate) fn has_just_woken(&self, now: Instant) -> bool {
        self.clocks.has_just_woken(now)
    }

    /// What the shards need to know about time.
    pub(crate) const fn clocks(&self) -> &Arc<Clocks> {
        &self.clocks
    }

    /// Notes that the slowest worker made progress at `at`.
    pub(crate) fn handle_progress(&mut self, now: Instant, at: Instant) {
        self.workers_at = self.workers_at.max(Some(at.min(now)));
    }

    /// Notes a message from `from`. Returns whether that node had been silent for [`SILENCE`] or longer.
    pub(crate) fn handle_heard(&mut self, now: Instant, from: NodeId) -> bool {
        let Some(pair) = self.pair_mut(from) else { return false };
        pair.heard_at.replace(now).is_some_and(|before| now.since(before) >= SILENCE)
    }

    /// Handles the report that came with a message.
    pub(crate) fn handle_report(&mut self, now: Instant, from: NodeId, report: Report) {
        let measures = self.measures(now);
        let clocks = Arc::clone(&self.clocks);
        let Some(pair) = self.pair_mut(from) else { return };
        clocks.note_peer(now, from.slot, report.sent_at, pair.told.map(|(_, at)| now.since(at)));
        pair.heard_at = Some(now);
        if !pair.losses.note(now, report.number) {
            return;
        }
        pair.told = Some((report, now));
        if !measures {
            // The report may have waited in the socket for an unknown time, which would falsify the round trip.
            pair.echo = None;
            return;
        }
        pair.echo = Some((report.sent_at, now));
        let held = |(_, held_us)| Duration::from_micros(u64::from(held_us));
        if let Some(echo) = report.echo
            && echo.0 <= now.0
            && now.since(Instant(echo.0)) >= held(echo)
        {
            let trip = now.since(Instant(echo.0)) - held(echo);
            pair.trips.note(now, trip);
            // Each new sample counts for an eighth, as in TCP (Jacobson, "Congestion Avoidance and Control", 1988).
            pair.trip = Some(pair.trip.map_or(trip, |smoothed| (smoothed * 7 + trip) / 8));
        }
    }

    /// When [`Measurements::handle_input`] is due next.
    pub(crate) const fn poll_timeout(&self) -> Instant {
        self.look_at
    }

    // ---- outputs -----------------------------------------------------------------------------------------------

    /// The report for a message to `to`.
    pub(crate) fn report(&mut self, now: Instant, to: NodeId) -> Report {
        let stalled = self.stalled(now);
        let need = self.advisor.need();
        let mut report = Report {
            number: 0,
            sent_at: now.0,
            echo: None,
            lost_percent: 0,
            stalled_ms: u32::try_from(stalled.as_millis()).unwrap_or(u32::MAX),
            late_percent: self.wakeup_delay.percent(),
            need,
        };
        if let Some(pair) = self.pair_mut(to) {
            pair.numbered += 1;
            report.number = pair.numbered;
            report.echo = pair
                .echo
                .and_then(|(sent_at, came_at)| Some((sent_at, u32::try_from(now.since(came_at).as_micros()).ok()?)));
            report.lost_percent = (pair.losses.expected(now) * 100.0).round() as u8;
        }
        report
    }

    /// The gossip about each peer.
    pub(crate) fn peer_reports(&self, now: Instant) -> Vec<PeerReport> {
        let peer_report = |pair: &Pair| {
            Some(PeerReport {
                slot: pair.node.slot,
                heard_ms: u16::try_from(now.since(pair.heard_at?).as_millis()).unwrap_or(u16::MAX),
                round_trip_us: pair.trip.map(|trip| u32::try_from(trip.as_micros()).unwrap_or(u32::MAX)),
                lost_percent: pair.losses.share(now).map(|share| (share * 100.0).round() as u8),
            })
        };
        self.pairs.iter().flatten().filter_map(peer_report).collect()
    }

    // ---- effects -----------------------------------------------------------------------------------------------

    /// Finds the starving `voters`, and evaluates the measurements of all other nodes. Returns the times that this node
    /// needs by itself; `None` if `base` is enough.
    pub(crate) fn weigh(&mut self, now: Instant, base: &Timing, voters: &BTreeSet<NodeId>) -> Option<Timing> {
        let late = |node: &NodeId| Some((node.slot, self.late_percent(now, *node)?));
        let late: Vec<(Slot, u8)> = voters.iter().filter_map(late).collect();
        self.starving =
            if base.down < PATIENT_DOWN { starving(self.starving, voters.len(), &late) } else { SlotSet::EMPTY };
        let stalled = self.stalled(now);
        if self.measures(now) {
            self.workers.note(now, stalled);
        }
        let counts = |pair: &&Pair| {
            pair.heard_at.is_some_and(|at| now.since(at) < FRESH) && !self.starving.contains(pair.node.slot)
        };
        let links = self.pairs.iter().flatten().filter(counts).map(|pair| {
            let inbound = pair.losses.expected(now);
            let outbound = pair.told.map_or(0.0, |(report, _)| f64::from(report.lost_percent.min(100)) / 100.0);
            Link {
                peer: pair.node.slot,
                round_trip: pair.trips.expected(now),
                loss: 1.0 - (1.0 - inbound) * (1.0 - outbound),
            }
        });
        let late = self.late.expected(now);
        let workers = self.workers.expected(now);
        let (silence, cause) = silence(base.heartbeat, late, workers, links);
        self.advisor.note(now, base, silence, cause);
        let need = self.advisor.need();
        (need.step > 0).then(|| need.timing(base))
    }

    /// Leader: the times that all nodes need together, if they differ from `agreed` and it is time to change them.
    pub(crate) fn common_need(&mut self, now: Instant, base: &Timing, agreed: &Timing) -> Option<CommonNeed> {
        let told = self.pairs.iter().flatten().filter_map(|pair| {
            let (report, at) = pair.told?;
            let counts = now.since(at) < FRESH && !self.starving.contains(pair.node.slot);
            counts.then_some((pair.node, report.need))
        });
        let (of, need) =
            std::iter::once((self.me, self.advisor.need())).chain(told).max_by_key(|(_, need)| need.step)?;
        let need = CommonNeed { timing: need.timing(base), of, cause: need.cause };
        if need.timing == *agreed {
            self.narrower_since = None;
            return None;
        }
        let is_wider = need.timing.election > agreed.election;
        let since = *self.narrower_since.get_or_insert(now);
        if is_wider || now.since(since) >= NARROW_AFTER {
            self.narrower_since = None;
            return Some(need);
        }
        None
    }

    /// Restarts the wait for shorter times. Call this while the node isn't the leader.
    pub(crate) const fn restart_wait(&mut self) {
        self.narrower_since = None;
    }

    /// For how long the slowest of this node's workers has made no progress.
    pub(crate) fn stalled(&self, now: Instant) -> Duration {
        self.workers_at.map_or(Duration::ZERO, |at| now.since(at))
    }

    /// For how long the slowest of `node`'s workers has made no progress, by its latest report.
    pub(crate) fn stalled_at(&self, now: Instant, node: NodeId) -> Duration {
        if node == self.me {
            return self.stalled(now);
        }
        let told = self.pair(node).and_then(|pair| pair.told);
        told.map_or(Duration::ZERO, |(report, _)| Duration::from_millis(u64::from(report.stalled_ms)))
    }

    /// Whether `node` gets too little CPU time while most voters get enough.
    pub(crate) fn starves(&self, node: NodeId) -> bool {
        self.starving.contains(node.slot) && (node == self.me || self.pair(node).is_some())
    }

    /// How late `node` wakes up on average, in percent of the intended pause; `None` if it hasn't reported lately.
    pub(crate) fn late_percent(&self, now: Instant, node: NodeId) -> Option<u8> {
        if node == self.me {
            return Some(self.wakeup_delay.percent());
        }
        let (report, at) = self.pair(node)?.told?;
        (now.since(at) < FRESH).then_some(report.late_percent)
    }

    // ---- for operators -----------------------------------------------------------------------------------------

    /// How late this node wakes up.
    pub(crate) fn lateness(&self, now: Instant) -> Duration {
        self.late.expected(now)
    }

    /// When the node in `slot` was last heard.
    pub(crate) fn heard_at(&self, slot: Slot) -> Option<Instant> {
        self.pairs.get(slot.index())?.as_ref()?.heard_at
    }

    /// The smoothed round trip to the node in `slot`.
    pub(crate) fn round_trip(&self, slot: Slot) -> Option<Duration> {
        self.pairs.get(slot.index())?.as_ref()?.trip
    }

    fn measures(&self, now: Instant) -> bool {
        now >= self.measures_from
    }

    fn pair(&self, node: NodeId) -> Option<&Pair> {
        self.pairs.get(node.slot.index())?.as_ref().filter(|pair| pair.node == node)
    }

    /// The measurements of `node`. A new incarnation begins without any.
    fn pair_mut(&mut self, node: NodeId) -> Option<&mut Pair> {
        let pair = self.pairs.get_mut(node.slot.index()).filter(|_| node.slot != self.me.slot)?;
        if pair.as_ref().is_none_or(|pair| pair.node != node) {
            *pair = Some(Pair::new(node));
        }
        pair.as_mut()
    }
}

impl Pair {
    fn new(node: NodeId) -> Self {
        Self {
            node,
            heard_at: None,
            numbered: 0,
            echo: None,
            trips: Peaks::default(),
            trip: None,
            losses: Losses::default(),
            told: None,
        }
    }
}

// ---- CPU starvation -------------------------------------------------------------------------------------------------
// Nodes that get too little CPU time.
//
// Such a node isn't silent and doesn't hang, but answers in bursts. Timeouts long enough for that node would keep it in
// the in-sync sets, and every write would wait for its next burst. So if most other nodes are on time, the starving
// node is left out, and its measurements don't lengthen the timeouts of the others. If most nodes are late, all
// machines are busy, and longer timeouts help.
//
// Each node measures how late it wakes up on average, as a share of the intended pause. A node that may run for 5 of
// every 100 ms reaches more than 90 %. One that is paused for 70 ms every two seconds reaches 2 %.

/// A node that is this late, in percent, starves. It takes at least five measurements in a row to get there.
const STARVES_AT: u8 = 50;
/// A node that is less late than this is healthy and no longer starves.
const WELL_BELOW: u8 = 25;
/// If `[timing] down` is at least this long, the leader doesn't declare a node down for waking up late. The operator has
/// chosen to wait for slow nodes.
const PATIENT_DOWN: Duration = Duration::from_secs(10);
/// The average has this many parts, and the newest measurement is one of them.
const MEMORY: u32 = 8;

/// How late a node wakes up on average.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WakeupDelay {
    mean: Duration,
}

impl WakeupDelay {
    /// Adds a measurement. It counts for at most one interval.
    pub(crate) fn note(&mut self, late: Duration) {
        self.mean = (self.mean * (MEMORY - 1) + late.min(LOOK_EVERY)) / MEMORY;
    }

    /// The average, in percent of the interval.
    pub(crate) const fn percent(self) -> u8 {
        (self.mean.as_micros() * 100 / LOOK_EVERY.as_micros()) as u8
    }
}

/// The nodes that starve. `late` has the lateness of some `voters` in percent, and `before` the nodes that starved
/// until now. No node starves unless most voters are healthy.
pub(crate) fn starving(before: SlotSet, voters: usize, late: &[(Slot, u8)]) -> SlotSet {
    let well = late.iter().filter(|(_, percent)| *percent < WELL_BELOW).count();
    if requires(Rule::StarvingNodesLeave, well * 2 <= voters) {
        return SlotSet::EMPTY;
    }
    let starves =
        |(slot, percent): &(Slot, u8)| *percent > STARVES_AT || before.contains(*slot) && *percent >= WELL_BELOW;
    late.iter().copied().filter(starves).map(|(slot, _)| slot).collect()
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Incarnation;

    use super::*;

    const HOP: Duration = Duration::from_millis(10);

    fn node(slot: u8) -> NodeId {
        NodeId::new(Slot(slot), Incarnation(1))
    }

    fn at(ms: u64) -> Instant {
        Instant(1_000_000_000_000) + Duration::from_millis(ms)
    }

    /// Two nodes with very different clocks.
    fn two() -> (Measurements, Measurements, Duration) {
        let apart = Duration::from_secs(77);
        (Measurements::new(node(0), 2, at(0)), Measurements::new(node(1), 2, at(0) + apart), apart)
    }

    #[test]
    fn both_nodes_measure_the_round_trip_though_their_clocks_are_far_apart() {
        let (mut here, mut there, apart) = two();
        for beat in 0..100 {
            let sent = at(beat * 30);
            let report = here.report(sent, node(1));
            there.handle_report(sent + HOP + apart, node(0), report);
            let back = there.report(sent + HOP + apart, node(0));
            here.handle_report(sent + HOP * 2, node(1), back);
        }
        assert_eq!(here.round_trip(Slot(1)), Some(HOP * 2));
        assert_eq!(there.round_trip(Slot(0)), Some(HOP * 2), "the time between arrival and answer doesn't count");
        let peer_reports = here.peer_reports(at(3020));
        let told = (
            peer_reports[0].slot,
            peer_reports[0].heard_ms,
            peer_reports[0].round_trip_us,
            peer_reports[0].lost_percent,
        );
        assert_eq!(told, (Slot(1), 30, Some(20_000), Some(0)));
    }

    #[test]
    fn a_pause_of_two_seconds_counts_neither_as_lateness_nor_as_a_round_trip() {
        let (mut here, mut there, apart) = two();
        for second in [0, 5, 10] {
            let waiting = here.report(at(second * 1000), node(1));
            there.handle_report(at(second * 1000) + apart, node(0), waiting);
            let answer = there.report(at(second * 1000 + 500) + apart, node(0));
            // The answer is read two seconds after its arrival.
            here.handle_input(at(second * 1000 + 2500));
            here.handle_report(at(second * 1000 + 2500), node(1), answer);
        }
        assert_eq!(here.weigh(at(13_000), &Timing::default(), &BTreeSet::new()), None);
        assert_eq!((here.lateness(at(13_000)), here.round_trip(Slot(1))), (Duration::ZERO, None));
    }

    #[test]
    fn no_node_starves_if_the_operator_tolerates_long_silences() {
        let mut late = Measurements::new(node(0), 3, at(0));
        (1..=20).for_each(|nth| _ = late.handle_input(at(nth * 100)));
        let voters = BTreeSet::from([0, 1, 2].map(node));
        for peer in [1, 2] {
            let report = Report { late_percent: 0, ..late.report(at(2000), node(peer)) };
            late.handle_report(at(2000), node(peer), report);
        }
        let starves = [Timing::default().down, PATIENT_DOWN].map(|down| {
            late.weigh(at(2000), &Timing { down, ..Timing::default() }, &voters);
            late.starves(node(0))
        });
        assert_eq!(starves, [true, false]);
    }

    #[test]
    fn the_leader_lengthens_the_times_for_a_late_node() {
        let (mut leader, mut late, apart) = two();
        let base = Timing::default();
        for second in 0..3 {
            late.handle_input(at(second * 1000) + apart + Duration::from_millis(113));
            assert_eq!(late.weigh(at(second * 1000 + 113) + apart, &base, &BTreeSet::new()).is_some(), second > 0);
        }
        assert_eq!(leader.common_need(at(3000), &base, &base), None);
        let report = late.report(at(3000) + apart, node(0));
        leader.handle_report(at(3000), node(1), report);
        let need = leader.common_need(at(3000), &base, &base).expect("a node needs longer times");
        assert_eq!((need.of, need.timing.election), (node(1), base.election * 12));
        assert_eq!(leader.common_need(at(3000), &base, &need.timing), None, "it is agreed already");
        assert_eq!(
            leader.common_need(at(6000), &base, &need.timing),
            None,
            "no recent report: the node may still need them"
        );
        assert_eq!(leader.common_need(at(10_900), &base, &need.timing), None);
        assert_eq!(leader.common_need(at(11_000), &base, &need.timing).map(|need| need.timing), Some(base));
    }

    #[test]
    fn stalled_workers_falter_then_hang_then_recover() {
        let (mut leader, mut node_1, apart) = two();
        let timing = Timing::default();
        node_1.handle_progress(at(0) + apart, at(0) + apart);
        let mut seen = Vec::new();
        for ms in [50, 150, 290] {
            let report = node_1.report(at(ms) + apart, node(0));
            leader.handle_report(at(ms), node(1), report);
            seen.push((leader.falters(at(ms), node(1), &timing), leader.hangs(at(ms), node(1), &timing)));
        }
        assert_eq!(seen, [(false, false), (true, false), (true, true)]);
        node_1.handle_progress(at(300) + apart, at(299) + apart);
        let report = node_1.report(at(300) + apart, node(0));
        leader.handle_report(at(300), node(1), report);
        assert!(!leader.falters(at(300), node(1), &timing));
        assert!(!leader.hangs(at(99_000), node(0), &timing), "its workers are unknown");
    }

    #[test]
    fn a_new_incarnation_begins_without_measurements() {
        let (mut here, mut there, apart) = two();
        let report = there.report(at(0) + apart, node(0));
        here.handle_report(at(0), node(1), Report { stalled_ms: 5000, ..report });
        let reborn = NodeId::new(Slot(1), Incarnation(2));
        assert_eq!(here.stalled_at(at(0), reborn), Duration::ZERO);
        here.handle_heard(at(10), reborn);
        assert_eq!(here.stalled_at(at(10), node(1)), Duration::ZERO);
    }

    fn percent(looks: &[u64]) -> u8 {
        let mut wakeup_delay = WakeupDelay::default();
        looks.iter().for_each(|late_ms| wakeup_delay.note(Duration::from_millis(*late_ms)));
        wakeup_delay.percent()
    }

    #[test]
    fn a_node_that_is_always_late_starves_and_one_that_is_sometimes_late_does_not() {
        assert!(percent(&[48; 5]) < STARVES_AT);
        assert!(percent(&[48; 8]) > STARVES_AT);
        assert!(percent(&[48; 100]) > 90);
        assert!(percent(&[900]) < WELL_BELOW, "one stop");
        let hiccups: Vec<u64> = (0..400).map(|look| if look % 40 == 0 { 70 } else { 1 }).collect();
        assert!(percent(&hiccups) < WELL_BELOW);
        let recovered: Vec<u64> = [48; 100].into_iter().chain([1; 12]).collect();
        assert!(percent(&recovered) < WELL_BELOW);
    }

    #[test]
    fn no_node_starves_if_most_are_late() {
        let [one, two, three] = [0, 1, 2].map(Slot);
        let set = |slots: &[Slot]| slots.iter().copied().collect::<SlotSet>();
        let none = SlotSet::EMPTY;
        assert_eq!(starving(none, 3, &[(one, 1), (two, 2), (three, 95)]), set(&[three]));
        assert_eq!(starving(none, 3, &[(one, 1), (two, 30), (three, 95)]), none, "two of three may be busy");
        assert_eq!(starving(none, 3, &[(one, 1), (three, 95)]), none, "the third is dead: this one is needed");
        assert_eq!(starving(none, 3, &[(one, 1), (two, 2), (three, 40)]), none);
        assert_eq!(starving(set(&[three]), 3, &[(one, 1), (two, 2), (three, 40)]), set(&[three]), "not over yet");
        assert_eq!(starving(set(&[three]), 3, &[(one, 1), (two, 2), (three, 20)]), none);
    }
}
