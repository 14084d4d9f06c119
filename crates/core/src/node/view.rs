//! [`View`]: the state of the cluster as a node's shards and gateways see it.
//!
//! The file also has the peers' [`Clocks`], and the answers that are computed from a view: the maps of partitions and
//! hash slots for clients, and whether this node can stop without a loss.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use jumpgate_requests::blocking::Faults;
use jumpgate_requests::lane::Place;
use jumpgate_types::api::{Error, HashSlotMap, Key, Location, PartitionMap, PartitionState, Prospect};
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{
    ClusterId, Epoch, Generation, Instant, KeyHash, Level, LogIndex, NodeId, Options, PartitionId, PartitionRecord,
    PartitionTable, Slot, SlotSet, Term, Timing, Version, hash_slot, limits,
};
use jumpgate_types::codec::Envelope;

use super::faults::FaultWatch;
use super::memory_limit::DataLimit;
use super::{Rooms, Shortage};
use crate::control::{Revived, Roster, Settings, is_settled};
use crate::placement::{KeyPlaces, PartitionSet, PlacementMap};
use crate::recovery::{Readers, ViewFacts};

/// How many election timeouts a node waits for a leader before it answers degraded reads. An election with a split
/// vote, or with a candidate whose log is behind, takes two or three.
const ELECTIONS_AWAITED: u32 = 5;
/// The bounds of the wait for a leader. The lower one is for configurations with very short elections. The upper one is
/// below the default deadline of requests, 5 s.
const LEADER_AWAITED_MIN: Duration = Duration::from_millis(500);
const LEADER_AWAITED_MAX: Duration = Duration::from_secs(3);

/// The state of the cluster, as this node's control core knows it. Every change makes a new view. Shards and adapters
/// share it by reference count.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The cluster; [`ClusterId::NONE`] without one.
    pub cluster: ClusterId,
    /// Its generation.
    pub generation: Generation,
    /// The identity of this process.
    pub me: NodeId,
    /// The peers by slot: the members of the Raft group, and the leader.
    pub peers: Vec<Option<NodeId>>,
    /// The registered nodes by slot, whose copies count.
    pub registered: Vec<Option<NodeId>>,
    /// The slots whose registered nodes are up.
    pub up: SlotSet,
    /// The slots among `up` whose nodes were told to stop.
    pub stopping: SlotSet,
    /// The slots whose nodes were let go. They aren't up any more, but finish what they have begun.
    pub let_go: SlotSet,
    /// The slots among `stopping` and `let_go` whose nodes have no Redis clients. No worker's write ends with such a node,
    /// so its stop is no reason to deliver a job again.
    pub clientless: SlotSet,
    /// The nodes that are short of memory, by their last report.
    pub shortage: Shortage,
    /// How much memory each node's process has left. This changes without a new view.
    pub rooms: Arc<Rooms>,
    /// This node's last [`Load::elsewhere_bytes`](super::Load::elsewhere_bytes). It changes without a new view, too.
    pub elsewhere_bytes: Arc<AtomicU64>,
    /// While Redis' files are loaded, the limit for data is at least this. The process sets it, without a new view.
    pub loading_bytes: Arc<AtomicU64>,
    /// The leader, if this node knows one.
    pub leader: Option<NodeId>,
    /// Without a leader: the time from which this node answers degraded reads and refuses writes.
    pub degraded_from: Option<Instant>,
    /// The term of this node.
    pub term: Term,
    /// The rules and messages that the cluster uses.
    pub level: Level,
    /// The settings; `None` before the cluster is founded.
    pub settings: Option<Settings>,
    /// The partition of each key; none before the cluster is founded.
    pub keys: Option<KeyPlaces>,
    /// The slots of the cluster, and which of them should hold data.
    pub roster: Roster,
    /// The target owners of each partition.
    pub targets: PlacementMap,
    /// The last log entry that `table` contains.
    pub applied: LogIndex,
    /// The partition table, by partition.
    pub table: PartitionTable,
    /// Whether the cluster continues older data: it was founded from files, or has begun a new generation.
    pub goes_on: bool,
    /// Every new version must be higher than this. Writes that the founding has lost may have had versions up to here.
    pub version_floor: Version,
    /// Whether this process has left its cluster, and only holds its data until that is written to a file.
    pub has_ended: bool,
    /// Whether this process hears a cluster that doesn't let it in, mostly for lack of a leader. It refuses requests then.
    pub is_left_out: bool,
    /// Whether this node has had all its copies at some time since it joined.
    pub filled: bool,
    /// Other nodes' clocks, and whether this process was paused.
    pub clocks: Arc<Clocks>,
    /// The partitions that have continued from journals since the cluster was founded.
    pub revived: Revived,
    /// The partitions without a copy in memory that may return by themselves, from a journal.
    pub awaited: PartitionSet,
    /// The partitions of which this process has brought a whole copy along that no replica uses yet. No file replaces it.
    pub carried: PartitionSet,
    /// Set while restarted nodes help to answer degraded reads.
    pub readers: Option<Arc<Readers>>,
}

impl View {
    /// The nodes whose copies of `partition` may answer degraded reads.
    pub(super) fn readable(&self, partition: PartitionId) -> SlotSet {
        let in_sync = self.record(partition).map_or(SlotSet::EMPTY, |record| record.in_sync);
        let Some(Readers { told, readable, .. }) = self.readers.as_deref() else { return in_sync };
        in_sync.difference(*told).union(readable.get(partition.index()).copied().unwrap_or_default())
    }

    /// The process that answers for the copies of `slot`: the registered one, unless another helps with degraded reads.
    pub(super) fn reader(&self, slot: Slot) -> Option<NodeId> {
        self.outside_reader(slot).or_else(|| self.registered(slot))
    }

    fn outside_reader(&self, slot: Slot) -> Option<NodeId> {
        self.readers.as_ref()?.nodes.get(&slot).copied()
    }

    /// The epoch that the last revival of `partition` has begun; zero if there was none.
    #[must_use]
    pub fn revived_in(&self, partition: PartitionId) -> Epoch {
        self.revived.get(&partition).map_or(Epoch::ZERO, |(epoch, _)| *epoch)
    }

    /// The parts of this view that recovery reads.
    pub(crate) fn facts(&self, now: Instant) -> ViewFacts<'_> {
        ViewFacts {
            cluster: self.cluster,
            generation: self.generation,
            me: self.me,
            registered: &self.registered,
            up: self.up,
            leader: self.leader,
            degraded_from: self.degraded_from,
            is_degraded: self.is_degraded(now),
            level: self.level,
            settings: self.settings,
            applied: self.applied,
            table: &self.table,
            goes_on: self.goes_on,
            version_floor: self.version_floor,
            has_ended: self.has_ended,
            filled: self.filled,
            revived: &self.revived,
        }
    }

    /// The history in which `key` is written at the moment; `None` while no cluster is known.
    #[must_use]
    pub fn place_of(&self, key: &[u8]) -> Option<Place> {
        let partition = self.partition_of(key)?;
        Some(Place {
            cluster: self.cluster,
            generation: self.generation,
            revived_in: self.revived_in(partition),
            partition,
        })
    }

    /// The primary of each partition.
    pub fn primaries(&self) -> impl Iterator<Item = Option<Slot>> {
        self.table.iter().map(|record| record.primary)
    }

    /// How the cluster hashes keys; none while no cluster is known.
    #[must_use]
    pub fn key_hash(&self) -> Option<KeyHash> {
        self.keys.as_ref().map(KeyPlaces::hash)
    }

    /// The partition that `key` belongs to; none while no cluster is known.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> Option<PartitionId> {
        Some(self.keys.as_ref()?.partition_of(key))
    }

    /// The record of `partition`.
    #[must_use]
    pub fn record(&self, partition: PartitionId) -> Option<&PartitionRecord> {
        self.table.get(partition.index())
    }

    /// The memory for keys, values and their overhead that this node has at the moment.
    #[must_use]
    pub fn memory_bytes_max(&self, options: &Options) -> u64 {
        self.memory_limit(options).bytes()
    }

    pub(super) fn memory_limit(&self, options: &Options) -> DataLimit {
        DataLimit::new(options, self.level, self.elsewhere_bytes.load(Ordering::Relaxed))
            .at_least(self.loading_bytes.load(Ordering::Relaxed))
    }

    /// The node registered in `slot`.
    #[must_use]
    pub fn registered(&self, slot: Slot) -> Option<NodeId> {
        self.registered.get(slot.index()).copied().flatten()
    }

    /// The peer in `slot`.
    #[must_use]
    pub fn peer(&self, slot: Slot) -> Option<NodeId> {
        self.outside_reader(slot).or_else(|| self.peers.get(slot.index()).copied().flatten())
    }

    /// How long no leader is known before degraded reads begin, with this `timing`. An election takes less.
    #[must_use]
    pub fn patience(timing: &Timing) -> Duration {
        (timing.election * ELECTIONS_AWAITED).clamp(LEADER_AWAITED_MIN, LEADER_AWAITED_MAX)
    }

    /// Whether this node answers degraded reads, because it has known no leader for too long.
    #[must_use]
    pub fn is_degraded(&self, now: Instant) -> bool {
        self.settings.is_some() && self.degraded_from.is_some_and(|from| now >= from)
    }

    /// The error for every request, while the cluster doesn't let this process in.
    #[must_use]
    pub fn refusal_if_left_out(&self) -> Option<Error> {
        let detail = "no leader has let this node in: ask another node, and see `jumpgate status`";
        self.is_left_out.then(|| Error::NoQuorum(detail.to_owned()))
    }

    /// Whether this node leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader == Some(self.me)
    }

    /// Whether a frame with this envelope may reach the shards. It must come from a known node of this cluster or one of the
    /// [`Readers`], and be addressed to this incarnation.
    ///
    /// # Errors
    /// The reason for the refusal, as metrics name it.
    pub fn accept(&self, envelope: &Envelope) -> Result<(), &'static str> {
        let Envelope { cluster, generation, from, to } = *envelope;
        if self.outside_reader(from.slot) == Some(from) && to == self.me {
            Ok(())
        } else if self.cluster == ClusterId::NONE {
            // This is normal after every start, and says nothing about the sender.
            Err("no_cluster_yet")
        } else if cluster != self.cluster {
            Err("other_cluster")
        } else if generation != self.generation {
            Err("other_generation")
        } else if forbids(Rule::MessagesNameIncarnation, to != self.me) {
            Err("other_incarnation")
        } else if self.peer(from.slot) != Some(from) && self.registered(from.slot) != Some(from) {
            Err("unknown_sender")
        } else {
            Ok(())
        }
    }

    /// The envelope for messages to the peer in `slot`, if there is one.
    #[must_use]
    pub fn envelope(&self, slot: Slot) -> Option<Envelope> {
        let to = self.peer(slot)?;
        Some(Envelope { cluster: self.cluster, generation: self.generation, from: self.me, to })
    }

    /// The nodes that get no more data of `partition`, because they are short of memory. The nodes in `needing_data`
    /// still get it, and so do all nodes while none has to hold the copies of another. An overfull node gets it only if
    /// it needs it and reports room in its process.
    #[must_use]
    pub fn shut_out(&self, partition: PartitionId) -> SlotSet {
        let Shortage { tight, overfull, .. } = self.shortage;
        if tight.is_empty() {
            return overfull;
        }
        let needing = self.needing_data(partition);
        let overfull = overfull.difference(self.rooms.taking_needed_copies(needing));
        if self.has_all_nodes() { overfull } else { tight.difference(needing).union(overfull) }
    }

    /// Whether all nodes are up and should hold data, so that each is filled only with its own share.
    pub(super) fn has_all_nodes(&self) -> bool {
        self.roster.slots.is_subset(self.roster.staying().intersection(self.up))
    }

    /// The nodes that are filled with `partition` even when they are short of memory: the learners that `min_copies`
    /// needs, and nodes with an old copy in the reserve. Only a fill replaces an old copy, so a node that is full
    /// because of one would stay full, whatever clients delete.
    pub(super) fn needing_data(&self, partition: PartitionId) -> SlotSet {
        self.record(partition).map_or(SlotSet::EMPTY, |record| record.counting.union(record.reserve.complete))
    }

    /// The primary of `partition`, if there is one.
    #[must_use]
    pub fn primary(&self, partition: PartitionId) -> Option<NodeId> {
        self.registered(self.record(partition)?.primary?)
    }
}

// ---- clocks ---------------------------------------------------------------------------------------------------------
// What shards know about time besides their own clock: other nodes' clocks, and whether this process was paused.
//
// Bytes can wait in sockets for minutes, while a process is paused or TCP repeats them. So a forwarded request says
// when it was forwarded, by the receiver's clock. The receiver refuses it if it is too old: its client has given up,
// and may have repeated the request elsewhere.

/// A delay of this length means that the process was paused, not slow.
pub(super) const STOPPED_AFTER: Duration = Duration::from_secs(1);
/// After a pause, a node needs this time to hear all live nodes and to read what has waited in its sockets.
const SETTLES_WITHIN: Duration = Duration::from_secs(1);
/// The clock is unknown.
const UNKNOWN: i64 = i64::MIN;
/// The largest drift between two clocks, in nanoseconds a microsecond.
const DRIFT_MAX: i64 = 2;

/// Shared by a node's control core, which measures, and its shards.
#[derive(Debug)]
pub struct Clocks {
    /// How far each node's clock is ahead of this one's, at least.
    ahead: [AtomicI64; limits::NODES_MAX],
    /// When the control core was last awake; 0 before the first time.
    awake_at: AtomicU64,
    /// When this process continued after its last pause; 0 without a pause.
    woke_at: AtomicU64,
    /// When the last pause began. Pauses that follow each other closely count as one.
    paused_at: AtomicU64,
    pub(super) faults: FaultWatch,
}

impl Default for Clocks {
    fn default() -> Self {
        let ahead = std::array::from_fn(|_| AtomicI64::new(UNKNOWN));
        Self {
            ahead,
            awake_at: AtomicU64::new(0),
            woke_at: AtomicU64::new(0),
            paused_at: AtomicU64::new(0),
            faults: FaultWatch::default(),
        }
    }
}

impl Clocks {
    /// Notes that the control core is awake.
    pub(super) fn note_awake(&self, now: Instant) {
        if self.stands_still(now) {
            self.paused_at.store(self.pause_began_at(now).0, Ordering::Relaxed);
            self.woke_at.store(now.0, Ordering::Relaxed);
        }
        self.awake_at.store(now.0, Ordering::Relaxed);
    }

    /// Notes a message of the node in `slot`, sent when its clock showed `sent_at`. `since` is the time since its last
    /// message; `None` for the first one of its process.
    pub(super) fn note_peer(&self, now: Instant, slot: Slot, sent_at: u64, since: Option<Duration>) {
        let Some(ahead) = self.ahead.get(slot.index()) else { return };
        let seen = sent_at.cast_signed().wrapping_sub(now.0.cast_signed());
        // A message that was delayed makes the peer's clock look further behind than it is. So keep the known offset,
        // less the possible drift, if that is higher.
        let known = since.map(|since| {
            let drift = i64::try_from(since.as_micros()).unwrap_or(i64::MAX).saturating_mul(DRIFT_MAX);
            ahead.load(Ordering::Relaxed).saturating_sub(drift)
        });
        ahead.store(known.map_or(seen, |known| known.max(seen)), Ordering::Relaxed);
    }

    /// A lower bound of the present time on the clock of the node in `slot`; `None` if that node was never heard.
    #[must_use]
    pub fn of_peer(&self, now: Instant, slot: Slot) -> Option<Instant> {
        let ahead = self.ahead.get(slot.index())?.load(Ordering::Relaxed);
        (ahead != UNKNOWN).then(|| Instant(now.0.checked_add_signed(ahead).unwrap_or_default()))
    }

    /// Whether this process was paused until a moment ago. Messages that it reads now may have waited in its sockets
    /// for the whole pause.
    #[must_use]
    pub fn has_just_woken(&self, now: Instant) -> bool {
        let woke_at = self.woke_at.load(Ordering::Relaxed);
        self.stands_still(now) || woke_at > 0 && now.since(Instant(woke_at)) < SETTLES_WITHIN
    }

    /// When the last pause began. A message that this process reads after the pause has waited in its socket since then
    /// at most.
    #[must_use]
    pub fn pause_began_at(&self, now: Instant) -> Instant {
        let [awake_at, woke_at, paused_at] =
            [&self.awake_at, &self.woke_at, &self.paused_at].map(|at| Instant(at.load(Ordering::Relaxed)));
        let had_settled = woke_at == Instant::ZERO || awake_at.since(woke_at) >= SETTLES_WITHIN;
        if self.stands_still(now) && had_settled { awake_at } else { paused_at }
    }

    /// What this node knows of recent faults.
    #[must_use]
    pub fn faults(&self, now: Instant) -> Faults {
        self.faults.faults(now)
    }

    fn stands_still(&self, now: Instant) -> bool {
        let awake_at = self.awake_at.load(Ordering::Relaxed);
        awake_at > 0 && now.since(Instant(awake_at)) >= STOPPED_AFTER
    }
}

// ---- partition map --------------------------------------------------------------------------------------------------
// Which nodes hold each partition, for `/v1/cluster/map` and `/v1/locate/{key}`.
//
// It is computed from a `View`, so the control core isn't involved. Thousands of partitions share a few states, so
// the map lists each state once, and each partition has the index of its state.

impl View {
    /// Whether operators are told that `partition` is lost. It is only unavailable while a journal may bring it back.
    pub(super) fn is_lost(&self, partition: PartitionId) -> bool {
        self.record(partition).is_some_and(PartitionRecord::is_lost) && !self.awaited.contains(partition)
    }

    /// The partition table. `names` are the nodes' names by slot.
    #[must_use]
    pub fn partition_map(&self, names: &[String]) -> PartitionMap {
        let mut places: BTreeMap<(Option<Slot>, SlotSet, SlotSet, bool), u16> = BTreeMap::new();
        let mut states = Vec::new();
        let place = |(number, record): (u16, &PartitionRecord)| {
            let is_lost = self.is_lost(PartitionId(number));
            let state = (record.primary, record.in_sync, record.learners, is_lost);
            *places.entry(state).or_insert_with(|| {
                states.push(state_of(record, is_lost));
                // There are at most as many states as partitions, so their indices fit, too.
                (states.len() - 1) as u16
            })
        };
        let partitions = (0..).zip(self.table.iter()).map(place).collect();
        PartitionMap {
            generation: self.generation.number(),
            index: self.applied.0,
            nodes: names.to_vec(),
            states,
            partitions,
        }
    }

    /// The partition and nodes of `key`; `None` without a cluster. `names` are the nodes' names by slot.
    #[must_use]
    pub fn locate(&self, key: &Key, names: &[String]) -> Option<Location> {
        let partition = self.partition_of(key.as_bytes())?;
        let record = self.record(partition)?;
        let name = |slot: Slot| names.get(slot.index()).cloned().unwrap_or_else(|| slot.to_string());
        let all = |slots: SlotSet| slots.iter().map(name).collect();
        let has_hash_slot = self.key_hash() == Some(KeyHash::Crc16) && key.space().database().is_none();
        Some(Location {
            key: key.as_str().to_owned(),
            hash_slot: has_hash_slot.then(|| hash_slot(key.name())),
            partition: partition.0,
            primary: record.primary.map(name),
            in_sync: all(record.in_sync),
            learners: all(record.learners),
            owners: self.targets.owners(partition).iter().map(name).collect(),
            lost: self.is_lost(partition),
        })
    }
}

fn state_of(record: &PartitionRecord, lost: bool) -> PartitionState {
    let numbers = |slots: SlotSet| slots.iter().map(|slot| slot.0).collect();
    PartitionState {
        primary: record.primary.map(|slot| slot.0),
        in_sync: numbers(record.in_sync),
        learners: numbers(record.learners),
        lost,
    }
}

// ---- slot map -------------------------------------------------------------------------------------------------------
// The nodes that serve hash slots, for clients of Redis Cluster.

impl View {
    /// The node that serves each hash slot; `None` without a cluster, or if its keys have no hash slots.
    ///
    /// There is a node for every hash slot, also while a partition has no primary: any node takes requests for any key.
    #[must_use]
    pub fn slot_map(&self) -> Option<HashSlotMap> {
        let partitions = self.keys.as_ref()?.by_hash_slot()?;
        let ranges = HashSlotMap::ranges_of(partitions.map(|partition| self.server_of(partition)));
        Some(HashSlotMap {
            me: self.me,
            nodes: self.up.iter().filter_map(|slot| self.registered(slot)).collect(),
            ranges,
        })
    }

    /// The slot that clients should ask for `partition`: its primary or, while it has none, the likely next one. That
    /// keeps the ranges of hash slots few.
    pub(super) fn server_of(&self, partition: PartitionId) -> Slot {
        let is_up = |slot: &Slot| self.up.contains(*slot);
        let primary = self.record(partition).and_then(|record| record.primary).filter(is_up);
        let next = || self.targets.ranking(partition).iter().copied().find(is_up);
        primary.or_else(next).unwrap_or(self.me.slot)
    }
}

// ---- restart check --------------------------------------------------------------------------------------------------
// Whether a node can be restarted next, and whether this one may end, as one `View` shows it.
//
// A node has the *last copy* of a partition if no other node that stays has one. A stopping node keeps running while
// it has such copies and another node can get them.

impl View {
    /// Whether this node has all copies that it should hold. It serves the others while some partitions wait for a journal.
    #[must_use]
    pub fn holds_its_share(&self) -> bool {
        let me = self.me.slot;
        let has = |(number, record): (u16, &PartitionRecord)| {
            let is_owner = self.targets.owners(PartitionId(number)).contains(me);
            !record.learners.contains(me)
                && (!is_owner || record.in_sync.contains(me) || self.awaited.contains(PartitionId(number)))
        };
        self.settings.is_some()
            && self.registered(me) == Some(self.me)
            && self.up.contains(me)
            && (0..).zip(self.table.iter()).all(has)
    }

    /// Whether no primary from the reserve still has to fetch writes from other copies. Only then can all nodes end
    /// without a loss.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        is_settled(&self.table)
    }

    /// Whether every partition has as many in-sync copies as writes need.
    #[must_use]
    pub fn has_enough_copies(&self) -> bool {
        let min_copies = self.settings.map(|settings| usize::from(settings.min_copies.min(settings.replicas)));
        min_copies.is_some_and(|count| self.table.iter().all(|record| record.in_sync.len() >= count.max(1)))
    }

    /// The partitions that depend on this node: it has their last in-sync copy, or a copy in the reserve that they
    /// need.
    pub fn last_copies(&self) -> impl Iterator<Item = PartitionId> {
        let me = self.me.slot;
        let staying = self.up.difference(self.stopping).without(me);
        let is_last = move |record: &PartitionRecord| {
            record.in_sync.contains(me) && record.in_sync.intersection(staying).is_empty()
                || record.reserve.is_awaited(me)
        };
        let is_registered = self.registered(me) == Some(self.me);
        let found = (0..).zip(self.table.iter()).filter(move |(_, record)| is_registered && is_last(record));
        found.map(|(number, _)| PartitionId(number))
    }

    /// Whether a node that stays is getting one of this node's last copies at the moment.
    #[must_use]
    pub fn are_last_copies_copied(&self) -> bool {
        let staying = self.up.difference(self.stopping).without(self.me.slot);
        self.last_copies().any(|partition| {
            let takers = staying.difference(self.shut_out(partition));
            self.record(partition).is_some_and(|record| {
                let is_read = record.reserve.sources.contains(self.me.slot);
                record.primary.is_some() && (is_read || !record.learners.intersection(takers).is_empty())
            })
        })
    }

    /// Whether other nodes can get this node's last copies.
    #[must_use]
    pub fn prospect(&self) -> Prospect {
        let me = self.me.slot;
        let others = self.up.difference(self.stopping).intersection(self.roster.staying()).without(me);
        let makes_copies = self.settings.is_some_and(|settings| settings.replicas > 1);
        if self.leader.is_some() && !others.is_empty() && makes_copies {
            Prospect::Copied
        } else if self.roster.slots.without(me).is_subset(self.stopping) {
            Prospect::AllStop
        } else {
            Prospect::NoTarget
        }
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{
        Epoch, HASH_SLOTS, Incarnation, KeyHash, LogIndex, NodeId, PartitionRecord, Reserve, Slot, SlotSet,
    };

    use super::*;
    use crate::control::{Roster, Settings};
    use crate::placement::{self, KeyPlaces, PlacementMap};

    const fn at(ms: u64) -> Instant {
        Instant(10_000_000_000 + ms * 1_000_000)
    }

    #[test]
    fn a_peers_clock_is_never_taken_to_be_ahead_of_what_it_shows() {
        let (clocks, peer) = (Clocks::default(), Slot(3));
        assert_eq!(clocks.of_peer(at(0), peer), None);
        // It is 7 s ahead; the first message takes 4 ms, the second 1 ms, the third 900 ms.
        for (sent_ms, came_ms, since) in [(0, 4, None), (10, 11, Some(7)), (20, 920, Some(909))] {
            let since = since.map(Duration::from_millis);
            clocks.note_peer(at(came_ms), peer, at(7000 + sent_ms).0, since);
        }
        let shown = clocks.of_peer(at(1000), peer).expect("it was heard");
        assert!(shown <= at(8000) && at(8000).since(shown) < Duration::from_millis(4), "{shown}");
        clocks.note_peer(at(2000), peer, 5, None);
        assert!(clocks.of_peer(at(2000), peer) == Some(Instant(5)), "a restarted process has another clock");
    }

    #[test]
    fn a_paused_process_counts_as_just_woken_for_a_second() {
        let clocks = Clocks::default();
        assert!(!clocks.has_just_woken(at(5000)), "it has just started");
        (0..10).for_each(|nth| clocks.note_awake(at(nth * 50)));
        assert!(!clocks.has_just_woken(at(1000)));
        assert!(clocks.has_just_woken(at(1450)), "its control core has not run yet");
        clocks.note_awake(at(1460));
        assert!(clocks.has_just_woken(at(2400)));
        (0..20).for_each(|nth| clocks.note_awake(at(1500 + nth * 50)));
        assert!(!clocks.has_just_woken(at(2470)));
    }

    #[test]
    fn a_key_is_located_by_its_partition() {
        let names = ["a", "b", "c"].map(str::to_owned);
        let key = Key::new(b"greeting").expect("a key");
        assert_eq!(View::default().locate(&key, &names), None, "no cluster is known");
        let record = |primary: u8| PartitionRecord {
            primary: Some(Slot(primary)),
            in_sync: SlotSet::from_iter([Slot(primary), Slot(2)]),
            ..PartitionRecord::default()
        };
        let partition = placement::partition_of(b"greeting", 4);
        let table = (0..4).map(|number| record(u8::from(number == partition.0))).collect();
        let targets = placement::PlacementMap::derive(4, SlotSet::first(3), 2);
        let view = View { table, targets, keys: Some(KeyPlaces::new(KeyHash::Xxh3, 4)), ..View::default() };
        let found = view.locate(&key, &names).expect("there is a cluster");
        assert_eq!((found.key.as_str(), found.partition, found.lost), ("greeting", partition.0, false));
        assert_eq!(found.hash_slot, None, "such clusters have none");
        assert_eq!((found.primary.as_deref(), &found.in_sync[..]), (Some("b"), &["b".to_owned(), "c".to_owned()][..]));
        let owners = placement::owners(partition, SlotSet::first(3), 2);
        assert_eq!(found.owners, owners.iter().map(|slot| names[slot.index()].clone()).collect::<Vec<_>>());
        let places = KeyPlaces::new(KeyHash::Crc16, 4);
        let partition = places.partition_of(b"greeting");
        let found = View { keys: Some(places), ..view }.locate(&key, &names).expect("there is a cluster");
        assert_eq!((found.partition, found.hash_slot), (partition.0, Some(hash_slot(b"greeting"))));
    }

    #[test]
    fn partitions_that_are_alike_share_a_state() {
        let held = |primary: Option<u8>, in_sync: &[u8], learners: &[u8]| PartitionRecord {
            epoch: Epoch(1),
            primary: primary.map(Slot),
            in_sync: in_sync.iter().copied().map(Slot).collect(),
            learners: learners.iter().copied().map(Slot).collect(),
            ..PartitionRecord::default()
        };
        let table = [
            held(Some(0), &[0, 1], &[]),
            held(Some(1), &[0, 1], &[2]),
            held(Some(0), &[0, 1], &[]),
            held(None, &[], &[]),
        ];
        let view = View { table: table.into_iter().collect(), applied: LogIndex(7), ..View::default() };
        let map = view.partition_map(&["a".to_owned(), "b".to_owned(), "c".to_owned()]);
        assert_eq!((map.index, map.partitions), (7, vec![0, 1, 0, 2]));
        let state = |primary, in_sync: &[u8], learners: &[u8], lost| PartitionState {
            primary,
            in_sync: in_sync.to_vec(),
            learners: learners.to_vec(),
            lost,
        };
        let expected =
            [state(Some(0), &[0, 1], &[], false), state(Some(1), &[0, 1], &[2], false), state(None, &[], &[], true)];
        assert_eq!(map.states, expected);
    }

    /// A cluster of three nodes in which every partition is where it belongs.
    fn view(hash: KeyHash) -> View {
        let targets = PlacementMap::derive(4096, SlotSet::first(3), 2);
        let record = |partition| PartitionRecord { primary: targets.primary(partition), ..PartitionRecord::default() };
        let node = |slot| NodeId::new(Slot(slot), Incarnation(9));
        View {
            me: node(0),
            registered: (0..3).map(|slot| Some(node(slot))).collect(),
            up: SlotSet::first(3),
            keys: Some(KeyPlaces::new(hash, 4096)),
            table: (0..4096).map(PartitionId).map(record).collect(),
            targets,
            ..View::default()
        }
    }

    #[test]
    fn every_hash_slot_has_a_node_while_one_is_away() {
        let mut view = view(KeyHash::Crc16);
        let whole = view.slot_map().expect("there is a cluster");
        assert_eq!(
            (whole.nodes.len(), whole.ranges.len(), whole.by_hash_slot().count()),
            (3, 3, usize::from(HASH_SLOTS))
        );
        view.up.remove(Slot(1));
        let without = view.slot_map().expect("there is a cluster");
        assert_eq!((without.nodes.len(), without.by_hash_slot().count()), (2, usize::from(HASH_SLOTS)));
        assert!(without.ranges.len() <= 3 && without.ranges.iter().all(|range| range.node != Slot(1)), "{without:?}");
        view.up = SlotSet::EMPTY;
        let alone = view.slot_map().expect("there is a cluster");
        assert_eq!(alone.ranges.len(), 1, "it takes everything itself");
    }

    #[test]
    fn there_are_no_hash_slots_without_a_cluster_or_in_an_old_one() {
        assert_eq!(View::default().slot_map(), None);
        assert_eq!(view(KeyHash::Xxh3).slot_map(), None);
    }

    fn set(slots: &[u8]) -> SlotSet {
        slots.iter().copied().map(Slot).collect()
    }

    /// Node 0 of three nodes, all up. For each partition: its in-sync copies and its learners.
    fn view_of_copies(partitions: &[(&[u8], &[u8])]) -> View {
        let node = |slot| NodeId::new(Slot(slot), Incarnation(1));
        let record = |(in_sync, learners): &(&[u8], &[u8])| PartitionRecord {
            primary: in_sync.first().copied().map(Slot),
            in_sync: set(in_sync),
            learners: set(learners),
            ..PartitionRecord::default()
        };
        View {
            me: node(0),
            registered: (0..3).map(|slot| Some(node(slot))).collect(),
            up: set(&[0, 1, 2]),
            leader: Some(node(1)),
            settings: Some(Settings { partitions: partitions.len() as u16, replicas: 2, min_copies: 2 }),
            roster: Roster { slots: set(&[0, 1, 2]), replicas: 2, ..Roster::default() },
            table: partitions.iter().map(record).collect(),
            ..View::default()
        }
    }

    fn last(view: &View) -> Vec<u16> {
        view.last_copies().map(|partition| partition.0).collect()
    }

    #[test]
    fn a_copy_is_the_last_one_if_no_node_that_stays_has_another() {
        let mut view = view_of_copies(&[(&[0], &[1]), (&[0, 1], &[]), (&[1], &[0]), (&[2, 0], &[])]);
        assert_eq!(last(&view), [0], "a learner has no copy yet");
        view.stopping = set(&[0, 1]);
        assert_eq!(last(&view), [0, 1], "n2 is about to end, too");
        view.up = set(&[0, 1]);
        assert_eq!(last(&view), [0, 1, 3], "n3 is dead");
        let records = view.table.iter().enumerate().map(|(nth, record)| {
            let reserve = Reserve { complete: set(&[0]), can_return: nth == 2, ..Reserve::default() };
            PartitionRecord { reserve, ..*record }
        });
        let table = records.collect();
        assert_eq!(last(&View { table, ..view.clone() }), [0, 1, 2, 3], "n2 has restarted empty");
        view.registered[0] = None;
        assert_eq!(last(&view), [] as [u16; 0], "another process is registered in its slot");
    }

    #[test]
    fn copies_are_made_while_there_is_a_leader_and_another_node_stays() {
        let told = |up: &[u8], stopping: &[u8], leads: bool| {
            let view = view_of_copies(&[(&[0], &[])]);
            View { up: set(up), stopping: set(stopping), leader: view.leader.filter(|_| leads), ..view }.prospect()
        };
        assert_eq!(told(&[0, 1, 2], &[0], true), Prospect::Copied);
        assert_eq!(told(&[0, 1, 2], &[0, 1], true), Prospect::Copied);
        assert_eq!(told(&[0, 1, 2], &[0, 1], false), Prospect::NoTarget, "nothing can be decided");
        assert_eq!(told(&[0, 1], &[0, 1], true), Prospect::NoTarget, "n3 may come back");
        assert_eq!(told(&[0, 1, 2], &[0, 1, 2], true), Prospect::AllStop);
        assert_eq!(told(&[0, 1, 2], &[1, 2], true), Prospect::AllStop, "whether or not its own stop is in the log");
        let alone = View {
            settings: Some(Settings { partitions: 1, replicas: 1, min_copies: 1 }),
            ..view_of_copies(&[(&[0], &[])])
        };
        assert_eq!(alone.prospect(), Prospect::NoTarget, "there should be one copy of each value");
        let mut drained = view_of_copies(&[(&[0], &[])]);
        drained.roster.draining = set(&[1, 2]);
        assert_eq!(drained.prospect(), Prospect::NoTarget, "the others should hold nothing");
    }

    #[test]
    fn a_node_holds_its_share_when_it_is_in_sync_wherever_it_should_be() {
        let settings = Settings { partitions: 8, replicas: 2, min_copies: 2 };
        let targets = PlacementMap::derive(8, set(&[0, 1, 2]), 2);
        let owners = |number| targets.owners(PartitionId(number));
        let as_owned: Vec<PartitionRecord> =
            (0..8).map(|number| PartitionRecord { in_sync: owners(number).set(), ..Default::default() }).collect();
        let own = (0..8).find(|number| owners(*number).contains(Slot(0))).expect("it owns some") as usize;
        let with = |change: &dyn Fn(&mut Vec<PartitionRecord>, &mut View)| {
            let mut records = as_owned.clone();
            let mut view = View { settings: Some(settings), targets: targets.clone(), ..view_of_copies(&[]) };
            change(&mut records, &mut view);
            View { table: records.into_iter().collect(), ..view }.holds_its_share()
        };
        assert!(with(&|_, _| {}));
        assert!(!with(&|records, _| records[own].in_sync = set(&[1, 2])), "it lacks one that it owns");
        assert!(!with(&|records, _| records[own].learners = set(&[0])), "it is being filled");
        assert!(!with(&|_, view| view.up = set(&[1, 2])), "it is down");
        assert!(!with(&|_, view| view.registered[0] = None), "it isn't let in yet");
        assert!(!with(&|_, view| view.settings = None), "there is no cluster yet");
    }
}
