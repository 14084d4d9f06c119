//! Gossip: each node's report about itself, which all nodes pass on, so that even a node without a leader can show the
//! cluster's status.
//!
//! Every [`GOSSIP_EVERY`] a node sends the reports that it knows to one random peer over the pulse plane. No decision
//! of the control log depends on gossip. But a node's [`Fullness`] tells the others which copies and writes it accepts.

use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_types::base::{Incarnation, Instant, LogIndex, NodeId, Slot, Term};
use jumpgate_types::codec;

/// How often a node sends its view to one peer.
pub const GOSSIP_EVERY: Duration = Duration::from_millis(200);
/// The most bytes that the entries in one datagram may take: the largest payload, less the other fields of the
/// datagram.
pub const GOSSIP_BYTES_MAX: usize = 1010;
/// Entries in one datagram. Without [`PeerReport`]s each takes at most 80 bytes.
const ENTRIES_MAX: usize = 12;

/// A node's role, as the node reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum NodeKind {
    /// It knows no cluster.
    #[default]
    Starting,
    /// It receives the log and doesn't vote.
    Learner,
    /// It follows a leader.
    Follower,
    /// It campaigns.
    Candidate,
    /// It leads.
    Leader,
}

/// How full a node's memory is, as the node reports it. Each level includes the ones before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Fullness {
    /// There is room for everything.
    #[default]
    Ample,
    /// Little is left; the node logs a warning.
    Crowded,
    /// The node accepts only the copies that `min_copies` needs, and keeps its remaining memory for writes.
    Tight,
    /// It refuses writes that need room.
    Full,
    /// It takes a copy only if that is needed, and its process has the room for it.
    Overfull,
}

/// How full a node's memory is, and how often that has changed. The count, which wraps, orders the reports. Their age
/// can't do that: a delayed datagram looks fresh, so its old report would replace a newer one.
#[derive(Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct FullnessReport {
    /// How full it is.
    pub level: Fullness,
    /// The number of changes so far.
    pub changes: u8,
}

jumpgate_types::debug_as!(FullnessReport { level, changes }, "FullnessWord");

impl FullnessReport {
    /// Whether this report is newer than `other`, from the same incarnation.
    const fn is_after(self, other: Self) -> bool {
        matches!(self.changes.wrapping_sub(other.changes), 1..128)
    }
}

/// How well one node hears another on the pulse plane.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PeerReport {
    /// The other node's slot.
    pub slot: Slot,
    /// Milliseconds since it was last heard, at most a minute.
    pub heard_ms: u16,
    /// The smoothed round trip in microseconds.
    pub round_trip_us: Option<u32>,
    /// The percentage of its recent datagrams that got lost.
    pub lost_percent: Option<u8>,
}

jumpgate_types::debug_as!(PeerReport { slot, heard_ms, round_trip_us, lost_percent }, "PeerWord");

/// How far a node has filled its learners, in KiB.
#[derive(Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct FillingReport {
    /// The data that the learners have.
    pub done_kib: u32,
    /// The data that the learners lack.
    pub left_kib: u32,
    /// The data that the node sends them each second.
    pub kib_per_second: u32,
}

jumpgate_types::debug_as!(FillingReport { done_kib, left_kib, kib_per_second }, "FillingWord");

/// A node that answers and that the leader keeps out of the in-sync sets.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct HeldBackReport {
    /// Its slot.
    pub slot: Slot,
    /// How often it was declared down lately.
    pub falls: u8,
    /// For at least how many more milliseconds it stays out because of these failures.
    pub for_ms: u32,
    /// If it stays out because it gets too little CPU time: how late it wakes up, in percent of the intended pause.
    pub late_percent: Option<u8>,
}

jumpgate_types::debug_as!(HeldBackReport { slot, falls, for_ms, late_percent }, "HeldWord");

/// One node's report about itself.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GossipEntry {
    /// Its slot.
    pub slot: Slot,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its role, when it reported this entry. The following fields are from the same moment.
    pub kind: NodeKind,
    /// Its term.
    pub term: Term,
    /// The last index of its log.
    pub last_index: LogIndex,
    /// Its commit index.
    pub commit_index: LogIndex,
    /// The number of keys in all its copies.
    pub keys: u64,
    /// The size of its tables in KiB.
    pub memory_kib: u32,
    /// How full its memory is.
    pub fullness: FullnessReport,
    /// How far it has filled its learners; `None` if it fills none.
    pub filling: Option<FillingReport>,
    /// For how many milliseconds its slowest worker made no progress.
    pub stalled_ms: u32,
    /// The age of its last check of all records, in seconds, rounded up; `u16::MAX` if there was none.
    pub verified_s: u16,
    /// How many of its records were found damaged, and how many of these were repaired.
    pub damage: Option<(u32, u32)>,
    /// The nodes that it keeps out of the in-sync sets. Only a leader does.
    pub held: Vec<HeldBackReport>,
    /// How well it hears the other nodes; empty if that didn't fit into the datagram.
    pub peers: Vec<PeerReport>,
    /// The age of this report when the datagram was sent.
    pub age: Duration,
}

/// What one node knows about all nodes.
#[derive(Clone, Debug, Default)]
pub struct GossipView {
    /// The newest report by slot, with its time of arrival. The time at which it was made isn't stored, because that
    /// may be before this process's clock began.
    entries: Vec<Option<(GossipEntry, Instant)>>,
}

impl GossipView {
    /// An empty view of `slots` slots.
    #[must_use]
    pub fn new(slots: usize) -> Self {
        Self { entries: vec![None; slots] }
    }

    /// Takes over newer reports from a peer. Reports about `me` are ignored.
    pub fn handle_entries(&mut self, now: Instant, me: NodeId, entries: &[GossipEntry]) {
        for entry in entries.iter().filter(|entry| entry.slot != me.slot) {
            let Some(known) = self.entries.get_mut(entry.slot.index()) else { continue };
            if known.as_ref().is_none_or(|known| entry.age < age_of(known, now)) {
                let mut entry = entry.clone();
                if let Some(known @ (before, _)) = &*known {
                    keep_peers(&mut entry, before, age_of(known, now));
                    if entry.incarnation == before.incarnation && before.fullness.is_after(entry.fullness) {
                        entry.fullness = before.fullness;
                    }
                }
                *known = Some((entry, now));
            }
        }
    }

    /// The newest report of the node in `slot`, and when the node made it.
    #[must_use]
    pub fn entry(&self, slot: Slot) -> Option<(&GossipEntry, Instant)> {
        self.entries.get(slot.index())?.as_ref().map(|(entry, at)| (entry, *at - entry.age))
    }

    /// The age of the report of the node in `slot`. It may be older than this process.
    pub(crate) fn age(&self, now: Instant, slot: Slot) -> Option<Duration> {
        Some(age_of(self.entries.get(slot.index())?.as_ref()?, now))
    }

    /// The latest known incarnation in each slot.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.entries.iter().flatten().map(|(entry, _)| NodeId::new(entry.slot, entry.incarnation))
    }

    /// The entries for one datagram: this node's own, then the newest others that fit. The remaining room goes to their
    /// [`PeerReport`]s in the same order.
    #[must_use]
    pub fn entries_to_tell(&self, now: Instant, myself: GossipEntry) -> Vec<GossipEntry> {
        let mut known: Vec<&(GossipEntry, Instant)> = self.entries.iter().flatten().collect();
        known.sort_by_key(|known| (age_of(known, now), known.0.slot));
        let my_slot = myself.slot;
        let others = known
            .into_iter()
            .filter(|(entry, _)| entry.slot != my_slot)
            .map(|known| GossipEntry { age: age_of(known, now), ..known.0.clone() });
        let mut bytes_left = GOSSIP_BYTES_MAX;
        let mut told: Vec<(GossipEntry, Vec<PeerReport>)> = Vec::new();
        for mut entry in std::iter::once(myself).chain(others).take(ENTRIES_MAX) {
            let peers = std::mem::take(&mut entry.peers);
            let Some(left) = bytes_left.checked_sub(size_bytes(&entry)) else { break };
            bytes_left = left;
            told.push((entry, peers));
        }
        let with_peers = |(entry, peers): (GossipEntry, Vec<PeerReport>)| {
            let fits = |report: &PeerReport| {
                let left = bytes_left.checked_sub(size_bytes(report));
                bytes_left = left.unwrap_or(0);
                left.is_some()
            };
            GossipEntry { peers: peers.into_iter().take_while(fits).collect(), ..entry }
        };
        told.into_iter().map(with_peers).collect()
    }
}

fn age_of((entry, arrived_at): &(GossipEntry, Instant), now: Instant) -> Duration {
    entry.age.saturating_add(now.since(*arrived_at))
}

/// Keeps the older [`PeerReport`]s if the new report had no room for them.
fn keep_peers(entry: &mut GossipEntry, known: &GossipEntry, known_age: Duration) {
    if entry.peers.is_empty() && entry.incarnation == known.incarnation {
        let older = u16::try_from(known_age.saturating_sub(entry.age).as_millis()).unwrap_or(u16::MAX);
        entry.peers.clone_from(&known.peers);
        entry.peers.iter_mut().for_each(|report| report.heard_ms = report.heard_ms.saturating_add(older));
    }
}

fn size_bytes(part: &impl Encode) -> usize {
    codec::encoded_bytes(part).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(slot: u8, term: u64, age_ms: u64) -> GossipEntry {
        GossipEntry {
            slot: Slot(slot),
            incarnation: Incarnation(1),
            kind: NodeKind::Follower,
            term: Term(term),
            last_index: LogIndex(1),
            commit_index: LogIndex(1),
            keys: 0,
            memory_kib: 0,
            fullness: FullnessReport::default(),
            filling: None,
            stalled_ms: 0,
            verified_s: 20,
            damage: None,
            held: Vec::new(),
            peers: Vec::new(),
            age: Duration::from_millis(age_ms),
        }
    }

    #[test]
    fn the_newer_report_wins_and_a_node_ignores_reports_about_itself() {
        let now = Instant(10_000_000_000);
        let me = NodeId::new(Slot(0), Incarnation(1));
        let mut view = GossipView::new(3);
        view.handle_entries(now, me, &[entry(1, 5, 10), entry(0, 99, 0), entry(9, 1, 0)]);
        view.handle_entries(now, me, &[entry(1, 4, 500)]);
        assert_eq!(view.entry(Slot(1)).map(|(entry, _)| entry.term), Some(Term(5)));
        assert!(view.entry(Slot(0)).is_none() && view.entry(Slot(9)).is_none());
        let told = view.entries_to_tell(now + Duration::from_millis(5), entry(0, 5, 0));
        assert_eq!(
            told.iter().map(|entry| (entry.slot.0, entry.age.as_millis())).collect::<Vec<_>>(),
            [(0, 0), (1, 15)]
        );
    }

    #[test]
    fn a_report_from_before_the_start_of_the_process_keeps_its_age() {
        let (now, me) = (Instant::ZERO + Duration::from_millis(300), NodeId::new(Slot(0), Incarnation(1)));
        let mut view = GossipView::new(3);
        view.handle_entries(now, me, &[entry(1, 1, 200), entry(2, 1, 60_000)]);
        let told = view.entries_to_tell(now + Duration::from_millis(5), entry(0, 1, 0));
        let ages: Vec<_> = told.iter().map(|entry| (entry.slot.0, entry.age.as_millis())).collect();
        assert_eq!(ages, [(0, 0), (1, 205), (2, 60_005)]);
    }

    #[test]
    fn fullness_is_ordered_by_its_changes_and_not_by_arrival() {
        let me = NodeId::new(Slot(0), Incarnation(1));
        let said = |level, changes| GossipEntry { fullness: FullnessReport { level, changes }, ..entry(1, 1, 0) };
        let mut view = GossipView::new(2);
        let mut told = Vec::new();
        let reports = [(Fullness::Full, 255), (Fullness::Ample, 0), (Fullness::Full, 255), (Fullness::Tight, 1)];
        for (nth, (level, changes)) in reports.into_iter().enumerate() {
            view.handle_entries(Instant(10_000_000_000 + nth as u64), me, &[said(level, changes)]);
            told.extend(view.entry(Slot(1)).map(|(entry, _)| entry.fullness.level));
        }
        assert_eq!(told, [Fullness::Full, Fullness::Ample, Fullness::Ample, Fullness::Tight]);
        let another = GossipEntry { incarnation: Incarnation(2), ..said(Fullness::Ample, 0) };
        view.handle_entries(Instant(11_000_000_000), me, &[another]);
        assert_eq!(
            view.entry(Slot(1)).map(|(entry, _)| entry.fullness),
            Some(FullnessReport::default()),
            "another life"
        );
    }

    /// An entry of the largest size.
    fn large(slot: u8, pairs: u8) -> GossipEntry {
        let report = |slot| PeerReport {
            slot: Slot(slot),
            heard_ms: u16::MAX,
            round_trip_us: Some(250_000),
            lost_percent: Some(100),
        };
        GossipEntry {
            incarnation: Incarnation(u128::MAX),
            last_index: LogIndex(1 << 40),
            commit_index: LogIndex(1 << 40),
            keys: 1 << 40,
            memory_kib: 1 << 30,
            fullness: FullnessReport { level: Fullness::Full, changes: 200 },
            peers: (0..pairs).map(report).collect(),
            ..entry(slot, 1 << 20, 0)
        }
    }

    #[test]
    fn a_datagram_fits_the_gossip_of_seven_nodes_and_prefers_the_newest_reports() {
        let now = Instant(10_000_000_000);
        let me = NodeId::new(Slot(0), Incarnation(1));
        // While all nodes fill others, less room is left for pairs. Earlier reports of them are kept.
        let filling = FillingReport { done_kib: 1 << 30, left_kib: 1 << 30, kib_per_second: 1 << 20 };
        for (nodes, filling, told, with_pairs) in [(7, None, 7, 7), (7, Some(filling), 7, 5), (64, None, 12, 1)] {
            let mut view = GossipView::new(nodes);
            let pairs = nodes as u8 - 1;
            for slot in 1..nodes as u8 {
                let age = Duration::from_millis(u64::from(slot));
                view.handle_entries(now, me, &[GossipEntry { age, filling, ..large(slot, pairs) }]);
            }
            let entries = view.entries_to_tell(now, GossipEntry { filling, ..large(0, pairs) });
            assert!(size_bytes(&entries) <= GOSSIP_BYTES_MAX + 1, "{}", size_bytes(&entries));
            assert!(entries.iter().zip(0..).all(|(entry, slot)| entry.slot == Slot(slot)), "the youngest first");
            let full = entries.iter().filter(|entry| entry.peers.len() >= 6).count();
            assert_eq!((entries.len(), full), (told, with_pairs), "of {nodes} nodes");
        }
    }

    #[test]
    fn gossip_without_peer_reports_keeps_and_ages_the_known_ones() {
        let me = NodeId::new(Slot(0), Incarnation(1));
        let report = PeerReport { slot: Slot(2), heard_ms: 10, round_trip_us: None, lost_percent: None };
        let mut view = GossipView::new(3);
        let (early, late) = (Instant(10_000_000_000), Instant(10_500_000_000));
        view.handle_entries(early, me, &[GossipEntry { peers: vec![report], ..entry(1, 1, 0) }]);
        view.handle_entries(late, me, &[entry(1, 1, 0)]);
        let peers = |view: &GossipView| view.entry(Slot(1)).map(|(entry, _)| entry.peers.clone());
        assert_eq!(peers(&view), Some(vec![PeerReport { heard_ms: 510, ..report }]));
        view.handle_entries(
            late + Duration::from_secs(1),
            me,
            &[GossipEntry { incarnation: Incarnation(2), ..entry(1, 1, 0) }],
        );
        assert_eq!(peers(&view), Some(Vec::new()), "a new incarnation knows nothing yet");
    }
}
