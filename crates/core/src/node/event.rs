//! The events that a node reports to operators, and their texts for the log.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::Key;
use jumpgate_types::base::{
    ClusterId, Generation, Level, NodeId, Options, PartitionId, Release, Slot, SlotSet, Term, WhenFull,
};

use super::Cause;
use crate::control::Fullness;
use crate::placement::Layout;
use crate::recovery::founding::KeptEvent;
use crate::recovery::{self, JournalEvent};
use crate::replica::{Damage, Fault};

/// An event for operators. Adapters log it, and no decision depends on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlEvent {
    /// A cluster was founded.
    Founded {
        /// Its id.
        cluster: ClusterId,
        /// The number of founders.
        nodes: usize,
    },
    /// This process starts over with a new incarnation.
    Reborn {
        /// The old identity.
        before: NodeId,
        /// The new identity.
        now: NodeId,
    },
    /// A node has become leader.
    Leader {
        /// The leader.
        leader: NodeId,
        /// Its term.
        term: Term,
        /// The number of nodes that are up, the leader included.
        up: usize,
    },
    /// The leader finds a node silent.
    NodeSilent {
        /// The node.
        node: NodeId,
        /// How long it has been silent.
        silent_for: Duration,
    },
    /// The leader finds that a node's worker threads hang, although it answers heartbeats.
    NodeHangs {
        /// The node.
        node: NodeId,
        /// How long they have hung.
        stalled_for: Duration,
    },
    /// The leader finds that a node gets too little CPU time while most get enough.
    NodeStarves {
        /// The node.
        node: NodeId,
        /// How late it wakes up, in percent of the intended pause.
        late_percent: u8,
    },
    /// This leader steps down because it gets too little CPU time.
    LeaderStarves {
        /// How late it wakes up, in percent of the intended pause.
        late_percent: u8,
    },
    /// This leader steps down because its workers hang.
    LeaderHangs {
        /// How long they have hung.
        stalled_for: Duration,
    },
    /// The leader proposes other timeouts for the cluster.
    TimingChanges {
        /// The node whose measurements require the change, if any, and what it has measured.
        because_of: Option<(NodeId, Cause)>,
        /// The old election timeout.
        before: Duration,
        /// The new election timeout.
        now: Duration,
    },
    /// The leader lets a stopping node go: it leads nothing, and other nodes have its data.
    LetGo {
        /// The node.
        node: NodeId,
    },
    /// The leader finds that a node has returned.
    NodeReturned {
        /// The node.
        node: NodeId,
    },
    /// A node was declared down.
    NodeDown {
        /// The node.
        node: NodeId,
    },
    /// A stopping node was declared down, and other nodes have all its data.
    NodeStopped {
        /// The node.
        node: NodeId,
    },
    /// This node has had no leader for longer than an election takes.
    QuorumLost {
        /// The nodes that are silent, or have restarted.
        missing: SlotSet,
        /// The next steps for an operator, a line each.
        advice: String,
    },
    /// This node has a leader again.
    QuorumRegained {
        /// The leader.
        leader: NodeId,
        /// How long this node has refused writes.
        after: Duration,
    },
    /// A node was declared up.
    NodeUp {
        /// The node.
        node: NodeId,
    },
    /// The leader lets a new process in.
    Admitted {
        /// The process.
        node: NodeId,
    },
    /// The leader takes away the vote of a node that was silent for long.
    Demoted {
        /// The node.
        node: NodeId,
        /// How long it has been silent.
        silent_for: Duration,
    },
    /// A node was away for so long that its copies are made elsewhere.
    Replaced {
        /// Its slot.
        slot: Slot,
    },
    /// A drained node gets data again, because too few other nodes are up.
    DrainEnded {
        /// Its slot.
        slot: Slot,
    },
    /// Other zones or chosen primaries have come into force.
    LayoutChanged {
        /// The new layout.
        layout: Arc<Layout>,
    },
    /// The leader doesn't put the layout in the nodes' files in force.
    LayoutRefused {
        /// The reason, for operators.
        why: String,
    },
    /// The leader finds that a node confirms no log entries over its connection, although it answers heartbeats.
    StreamStalls {
        /// The node.
        node: NodeId,
    },
    /// A leaving node holds nothing any more and loses its vote.
    Left {
        /// The node.
        node: NodeId,
    },
    /// This node's memory has become fuller.
    MemoryCrowded {
        /// How full it is.
        fullness: Fullness,
        /// The size of its tables.
        bytes: u64,
        /// The configured limit.
        bytes_max: u64,
        /// What the node does when it reaches the limit.
        when_full: WhenFull,
    },
    /// This node's memory has become less full.
    MemoryRelieved {
        /// How full it still is.
        fullness: Fullness,
        /// The size of its tables.
        bytes: u64,
        /// The configured limit.
        bytes_max: u64,
        /// What the node does when it reaches the limit.
        when_full: WhenFull,
    },
    /// This node's process has come near its real limit, or has more room again.
    ProcessMemory {
        /// How full that makes the node.
        fullness: Fullness,
        /// Its resident size.
        bytes: u64,
        /// The limit of its container or machine.
        bytes_max: u64,
    },
    /// A process isn't let in, because its program is too old.
    TooOld {
        /// The process.
        node: NodeId,
        /// Its release.
        release: Release,
        /// The cluster's level.
        level: Level,
    },
    /// This program is too old for the cluster that it wants to join.
    OutOfDate {
        /// The cluster's level.
        needed: Level,
        /// The release of a node there.
        release: Release,
    },
    /// All nodes know a newer level: the upgrade can be finished.
    UpgradeReady {
        /// The newer level.
        to: Level,
    },
    /// The cluster has a new level.
    LevelRaised {
        /// The new level.
        to: Level,
    },
    /// An event about a founding, or about kept files.
    Kept(KeptEvent),
    /// An event about journals.
    Journal(JournalEvent),
    /// The leader says that this process was removed from the cluster.
    Removed,
    /// This node has left the cluster, as an operator has asked.
    RemovedOnRequest,
    /// Several clusters claim these nodes, as this sentence says.
    Rivals(String),
    /// A cluster without journals has no copy of some partitions any more.
    PartitionsLost {
        /// Their number.
        count: usize,
        /// Their share of the main key space, and their databases.
        keys: String,
    },
    /// The survivors of a lost majority continue without it.
    Recovered {
        /// The new generation.
        generation: Generation,
        /// The number of survivors.
        survivors: usize,
    },
    /// Half of the voters have restarted, and the others begin a new generation without any loss.
    OutlastedRestarts {
        /// The new generation.
        generation: Generation,
        /// The slots of those voters.
        restarted: SlotSet,
    },
    /// The cluster would have no majority without a stopping node. So that node and all silent nodes lose their votes
    /// in one change.
    VotersShrink {
        /// The stopping node.
        node: NodeId,
        /// The slots that keep their votes.
        voters: SlotSet,
    },
    /// A second process claims the slot of a live node.
    DuplicateSlot {
        /// The second process.
        newcomer: NodeId,
    },
    /// Damage was found in this node's copy of a partition, or repaired.
    Damage {
        /// The partition.
        partition: PartitionId,
        /// The damage.
        damage: Damage,
    },
    /// Sums up damage that is too frequent to log record by record.
    MoreDamage {
        /// The number of further damaged or repaired records.
        count: u64,
    },
}

impl From<recovery::Event> for ControlEvent {
    fn from(event: recovery::Event) -> Self {
        match event {
            recovery::Event::Kept(event) => Self::Kept(event),
            recovery::Event::Journal(event) => Self::Journal(event),
            recovery::Event::QuorumLost { missing, advice } => Self::QuorumLost { missing, advice },
            recovery::Event::QuorumRegained { leader, after } => Self::QuorumRegained { leader, after },
            recovery::Event::PartitionsLost { count, keys } => Self::PartitionsLost { count, keys },
            recovery::Event::Rivals(text) => Self::Rivals(text),
        }
    }
}

impl ControlEvent {
    /// Whether the event should be logged as a warning.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        match self {
            Self::TimingChanges { before, now, .. } => now > before,
            Self::Kept(event) => event.is_warning(),
            Self::Journal(event) => event.is_warning(),
            Self::ProcessMemory { fullness, .. } => *fullness >= Fullness::Full,
            Self::MemoryCrowded { fullness, when_full, .. } => {
                *when_full == WhenFull::Refuse || *fullness > Fullness::Crowded
            }
            _ => matches!(
                self,
                Self::NodeDown { .. }
                    | Self::PartitionsLost { .. }
                    | Self::Rivals(_)
                    | Self::QuorumLost { .. }
                    | Self::DuplicateSlot { .. }
                    | Self::LeaderHangs { .. }
                    | Self::LeaderStarves { .. }
                    | Self::Demoted { .. }
                    | Self::Replaced { .. }
                    | Self::DrainEnded { .. }
                    | Self::LayoutRefused { .. }
                    | Self::Removed
                    | Self::TooOld { .. }
                    | Self::OutOfDate { .. }
                    | Self::Recovered { .. }
                    | Self::OutlastedRestarts { .. }
                    | Self::VotersShrink { .. }
                    | Self::Damage { .. }
                    | Self::MoreDamage { .. }
            ),
        }
    }

    /// The event as text, with the configured names of nodes.
    #[must_use]
    pub fn describe(&self, options: &Options) -> impl fmt::Display {
        let name = |node: &NodeId| options.name(node.slot).to_owned();
        let all = options.slots;
        match self {
            Self::Founded { cluster, nodes } => format!("founded cluster {cluster} with {nodes} nodes"),
            Self::Reborn { before, now } => {
                format!("starting over: incarnation {} is replaced by {}", before.incarnation, now.incarnation)
            }
            Self::Leader { leader, term, up } => {
                format!("{} is the leader (term {term}, {up} of {all} nodes)", name(leader))
            }
            Self::NodeSilent { node, silent_for } => {
                format!("{} has been silent for {} ms; proposing that it is down", name(node), silent_for.as_millis())
            }
            Self::NodeHangs { node, stalled_for } => hangs(&name(node), *stalled_for, IS_DOWN),
            Self::LeaderHangs { stalled_for } => hangs("this node", *stalled_for, LEADS_NO_MORE),
            Self::NodeStarves { node, late_percent } => starves(&name(node), *late_percent, IS_DOWN),
            Self::LeaderStarves { late_percent } => starves("this node", *late_percent, LEADS_NO_MORE),
            Self::TimingChanges { because_of, before, now } => {
                let why = because_of.map_or_else(String::new, |(node, cause)| why(options, node, cause));
                let (before_ms, now_ms) = (before.as_millis(), now.as_millis());
                format!("{why}election timeout goes from {before_ms} ms to {now_ms} ms")
            }
            Self::LetGo { node } => {
                format!("{} is stopping and has handed over its partitions: it may end", name(node))
            }
            Self::NodeReturned { node } => format!("{} answers; proposing that it is up", name(node)),
            Self::NodeDown { node } => format!("{} is down: its partitions go to their backups", name(node)),
            Self::NodeStopped { node } => {
                format!("{} was told to stop, and other nodes have its partitions", name(node))
            }
            Self::NodeUp { node } => format!("{} is up as incarnation {}", name(node), node.incarnation),
            Self::Admitted { node } => format!("{} joins as incarnation {}", name(node), node.incarnation),
            Self::Demoted { node, silent_for } => {
                format!("{} has been silent for {} s: it loses its vote", name(node), silent_for.as_secs())
            }
            Self::Replaced { slot } => {
                format!(
                    "{} is still down: until it returns, other nodes take its copies as far as they can",
                    options.name(*slot)
                )
            }
            Self::DrainEnded { slot } => {
                format!("the drain of {} ends, because too few other nodes are up for min_copies", options.name(*slot))
            }
            Self::LayoutChanged { layout } => describe_layout(layout, options),
            Self::LayoutRefused { why } => why.clone(),
            Self::StreamStalls { node } => {
                format!(
                    "{} confirms nothing on the stream plane, though its pulse is good; proposing that it is down",
                    name(node)
                )
            }
            Self::Left { node } => format!("{} holds nothing any more and leaves the cluster", name(node)),
            Self::MemoryCrowded { fullness, bytes, bytes_max, when_full } => {
                takes("", *bytes, *bytes_max, follows(*fullness, *when_full))
            }
            Self::MemoryRelieved { fullness, bytes, bytes_max, when_full } => {
                takes(" again", *bytes, *bytes_max, follows(*fullness, *when_full))
            }
            Self::ProcessMemory { fullness, bytes, bytes_max } => process_takes(*bytes, *bytes_max, *fullness),
            Self::TooOld { .. } | Self::OutOfDate { .. } | Self::UpgradeReady { .. } | Self::LevelRaised { .. } => {
                self.describe_upgrade(options)
            }
            Self::Kept(event) => event.describe(options),
            Self::Journal(event) => event.describe(),
            Self::Removed => "the leader says that this process was removed from the cluster".to_owned(),
            Self::RemovedOnRequest => {
                "this node has left the cluster: stop it, or let a member add it with `jumpgate node add`".to_owned()
            }
            Self::Rivals(text) => text.clone(),
            Self::PartitionsLost { count, keys } => format!(
                "{count} partition(s) are lost, with {keys}: no running node has a copy. To give them up and use their keys \
                 again: jumpgate recover"
            ),
            Self::QuorumLost { .. }
            | Self::QuorumRegained { .. }
            | Self::Recovered { .. }
            | Self::OutlastedRestarts { .. }
            | Self::VotersShrink { .. } => self.describe_majority(options),
            Self::Damage { partition, damage } => describe_damage(options, *partition, damage),
            Self::MoreDamage { count } => {
                format!("{}: {count} more records were found damaged, or repaired", name(&options.me))
            }
            Self::DuplicateSlot { newcomer } => format!(
                "a second process ({}) says that it is {}, which is alive: stop one of them, or give it an id of its own",
                newcomer.incarnation,
                name(newcomer)
            ),
        }
    }

    /// The text of an event about a majority that is lost, or would be.
    fn describe_majority(&self, options: &Options) -> String {
        let (name, all) = (|node: &NodeId| options.name(node.slot), options.slots);
        match self {
            Self::QuorumLost { missing, advice } => {
                let names = Vec::from_iter(missing.iter().map(|slot| options.name(slot))).join(", ");
                let missing = if names.is_empty() { String::new() } else { format!("; missing: {names}") };
                let advice = advice.replace('\n', "; ");
                format!("no quorum: this node refuses writes, and its reads may be old{missing}; {advice}")
            }
            Self::QuorumRegained { leader, after } => format!(
                "this node is in touch with a majority again after {:.1} s, and {} leads",
                after.as_secs_f64(),
                name(leader)
            ),
            Self::Recovered { generation, survivors } => format!(
                "recovered by force: generation {generation} begins with {survivors} of {all} nodes; data that only the others held is lost"
            ),
            Self::OutlastedRestarts { generation, restarted } => format!(
                "no majority is left after the restart of {}. The other nodes have every acknowledged write, and go on in generation {generation}",
                restarted.iter().map(|slot| options.name(slot)).collect::<Vec<_>>().join(", ")
            ),
            Self::VotersShrink { node, voters } => format!(
                "{} stops, and no majority would be left. Until other nodes return, the only voters are: {}",
                name(node),
                voters.iter().map(|slot| options.name(slot)).collect::<Vec<_>>().join(", ")
            ),
            _ => String::new(),
        }
    }

    /// The text of events about upgrades.
    fn describe_upgrade(&self, options: &Options) -> String {
        match self {
            // Release 0.1.0 names no release, and neither does a process that hears nothing.
            Self::TooOld { node, release, level } if *release == Release::FIRST => format!(
                "{name} asks to join, and doesn't answer. Either it can't hear this node: check its firewall. Or {name} runs \
                 release {release}, which is too old for this cluster (level {level}): start it with the release of the other nodes",
                name = options.name(node.slot)
            ),
            Self::TooOld { node, release, level } => format!(
                "{} runs release {release}, which is too old for this cluster (level {level}), and isn't let in: start it with \
                 the release of the other nodes",
                options.name(node.slot)
            ),
            Self::OutOfDate { needed, release } => format!(
                "this program is too old for the cluster, which has level {needed} and runs release {release}: start this node \
                 with that release"
            ),
            Self::UpgradeReady { to } => format!(
                "every node speaks level {to}: `jumpgate upgrade --finish` ends the upgrade; until then the release before can \
                 come back"
            ),
            Self::LevelRaised { to } => format!("the cluster has level {to}: older releases can't join any more"),
            _ => String::new(),
        }
    }

    /// The slot of the leader, if the event names one.
    #[must_use]
    pub const fn leader_slot(&self) -> Option<Slot> {
        match self {
            Self::Leader { leader, .. } => Some(leader.slot),
            _ => None,
        }
    }
}

const IS_DOWN: &str = "proposing that it is down";
const LEADS_NO_MORE: &str = "it steps down";

fn hangs(node: &str, stalled_for: Duration, so: &str) -> String {
    format!("the workers of {node} have hung for {} ms; {so}", stalled_for.as_millis())
}

fn starves(node: &str, late_percent: u8, so: &str) -> String {
    format!("{node} gets too little CPU time, and wakes up {late_percent} % late on average; {so}")
}

/// The text that says how much memory this node's tables take, followed by `effect`.
fn takes(again: &str, bytes: u64, bytes_max: u64, effect: &str) -> String {
    format!(
        "the tables of this node take {}{again}, of at most {} ([limits] memory); {effect}",
        mebibytes(bytes),
        mebibytes(bytes_max)
    )
}

/// The text that says how much memory this process takes, and what follows for writes.
fn process_takes(bytes: u64, bytes_max: u64, fullness: Fullness) -> String {
    let effect = match fullness {
        Fullness::Full => "caches evict, and other writes that need room here are refused",
        Fullness::Overfull => follows(fullness, WhenFull::Refuse),
        _ => "that is no reason to refuse writes any more",
    };
    let (taken, limit) = (mebibytes(bytes), mebibytes(bytes_max));
    format!("this process takes {taken} of memory, and its container or machine has {limit}; {effect}")
}

/// The text that says what a node does at this `fullness`.
const fn follows(fullness: Fullness, when_full: WhenFull) -> &'static str {
    match fullness {
        Fullness::Ample => "it accepts everything",
        Fullness::Crowded | Fullness::Tight if when_full.evicts() => {
            "from 90 % on, new values replace the least recently used ones"
        }
        Fullness::Full if when_full.evicts() => "it evicts more than is written",
        Fullness::Overfull if when_full.evicts() => {
            "it evicts more than is written, and takes only needed copies that its process has room for"
        }
        Fullness::Crowded => "writes are refused at the limit",
        Fullness::Tight => "it accepts only the copies that writes need, so partitions may lack copies",
        Fullness::Full => "writes that need room here are refused",
        Fullness::Overfull => {
            "writes that need room here are refused, and it takes only needed copies that its process has room for"
        }
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

fn describe_damage(options: &Options, partition: PartitionId, damage: &Damage) -> String {
    let name = |node: NodeId| options.name(node.slot);
    let me = name(options.me);
    let key = damage.key.as_ref().map_or_else(String::new, describe_key);
    match (damage.fault, damage.repaired_from.map(name)) {
        (Fault::Rotten, None) => {
            format!("{key} ({partition}): bits have changed in the memory of {me}; looking for another copy")
        }
        (Fault::Rotten, Some(from)) => {
            format!("{key} ({partition}): repaired at {me} with the copy of {from}, after bits had changed")
        }
        (Fault::Missing, from) => {
            format!("{key} ({partition}): {me} lacked it; repaired with the copy of {}", from.unwrap_or("?"))
        }
        (Fault::Surplus, from) => {
            format!("{key} ({partition}): {me} had it, but {}, the primary, doesn't; removed", from.unwrap_or("?"))
        }
        (Fault::Different, from) => {
            let from = from.unwrap_or("?");
            format!("{key} ({partition}): {me} had another value than {from}, the primary; repaired with the primary's")
        }
        (Fault::Sums, _) => format!("{partition}: the digest at {me} didn't match its records; computed again"),
        (Fault::Partial, _) => {
            format!("{key} ({partition}): this collection has lost members, or changes of them; it keeps what is left")
        }
    }
}

fn describe_key(key: &Key) -> String {
    let name = match key.row() {
        Some((id, _)) => format!("a member of a {}", id.kind.name()),
        None => format!("key {:?}", key.to_string()),
    };
    key.space().database().map_or_else(|| name.clone(), |database| format!("{name} of database {}", database.number()))
}

/// Why the timeouts must be longer, as the beginning of a sentence.
fn why(options: &Options, node: NodeId, cause: Cause) -> String {
    let node = options.name(node.slot);
    match cause {
        Cause::None => String::new(),
        Cause::Late(ms) => format!("{node} wakes up {ms} ms late: "),
        Cause::Workers(ms) => format!("the workers of {node} hang for {ms} ms at a time: "),
        Cause::RoundTrip(peer, ms) => {
            format!("the round trip from {node} to {} takes {ms} ms: ", options.name(peer))
        }
        Cause::Loss(peer, percent) => {
            format!("{percent} % of the heartbeats and acks between {node} and {} get lost: ", options.name(peer))
        }
    }
}

fn describe_layout(layout: &Layout, options: &Options) -> String {
    let names = |slots: SlotSet| Vec::from_iter(slots.iter().map(|slot| options.name(slot))).join(", ");
    let zones = layout.zones.iter().map(|(name, slots)| format!("{name} ({})", names(slots)));
    let primaries =
        layout.chosen().map(|(database, slot)| format!("{} for database {}", options.name(slot), database.number()));
    let [zones, primaries] = [Vec::from_iter(zones), Vec::from_iter(primaries)]
        .map(|all| if all.is_empty() { "none".to_owned() } else { all.join(", ") });
    format!("a new layout is in force, and copies move to fit it; zones: {zones}; chosen primaries: {primaries}")
}
