//! What a core reports to operators, also about kept data.

use std::fmt;
use std::time::Duration;

use jumpgate_types::api::Key;
use jumpgate_types::base::{
    ClusterId, Generation, Instant, Level, NodeId, Options, PartitionId, PartitionTable, Position, Release, ShardId,
    Slot, SlotSet, Term, WhenFull,
};

use super::journal_event::{describe_cost, describe_doubt};
use super::{Cause, ControlCore, JournalEvent, ShardCore};
use crate::control::{Fullness, Recovery};
use crate::journal::Cost;
use crate::keep::{KeptError, Offer, Plan, Reader, Writer};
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
    /// The leader finds that a node's workers hang while its pulse goes on.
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
    /// The leader proposes other times.
    TimingChanges {
        /// The node whose measurements ask for them, if any, and the cause.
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
    /// The leader finds that a node's stream has stalled, though its pulse is good.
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
        /// What is done when that is used up.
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
        /// What is done when that is used up.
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
    /// An event about kept data.
    Kept(KeptEvent),
    /// An event about journals.
    Journal(JournalEvent),
    /// The leader says that this process was removed from the cluster.
    Removed,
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
    /// The others need the vote of a stopping node, so silent nodes lose theirs together with it.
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

impl ControlEvent {
    /// Whether an operator should look at it.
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
                Self::Reborn { .. }
                    | Self::NodeDown { .. }
                    | Self::DuplicateSlot { .. }
                    | Self::LeaderHangs { .. }
                    | Self::LeaderStarves { .. }
                    | Self::Demoted { .. }
                    | Self::Replaced { .. }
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
            Self::NodeUp { node } => format!("{} is up as incarnation {}", name(node), node.incarnation),
            Self::Admitted { node } => format!("{} joins as incarnation {}", name(node), node.incarnation),
            Self::Demoted { node, silent_for } => {
                format!("{} has been silent for {} s: it loses its vote", name(node), silent_for.as_secs())
            }
            Self::Replaced { slot } => {
                format!("{} is still down: other nodes get its copies until it returns", options.name(*slot))
            }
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
            Self::Recovered { .. } | Self::OutlastedRestarts { .. } | Self::VotersShrink { .. } => {
                self.describe_majority(options)
            }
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

/// The size of this node's tables, and the effect.
fn takes(again: &str, bytes: u64, bytes_max: u64, effect: &str) -> String {
    format!(
        "the tables of this node take {}{again}, of at most {} ([limits] memory); {effect}",
        mebibytes(bytes),
        mebibytes(bytes_max)
    )
}

/// The size of this process, and the effect.
fn process_takes(bytes: u64, bytes_max: u64, fullness: Fullness) -> String {
    let effect = match fullness {
        Fullness::Full | Fullness::Overfull => follows(fullness, WhenFull::Refuse),
        _ => "that is no reason to refuse writes any more",
    };
    let (taken, limit) = (mebibytes(bytes), mebibytes(bytes_max));
    format!("this process takes {taken} of memory, and its container or machine has {limit}; {effect}")
}

/// The effect of how full a node's memory is.
const fn follows(fullness: Fullness, when_full: WhenFull) -> &'static str {
    match fullness {
        Fullness::Ample => "it accepts everything",
        Fullness::Crowded | Fullness::Tight if matches!(when_full, WhenFull::Evict) => {
            "from 90 % on, new values replace the least recently used ones"
        }
        Fullness::Full if matches!(when_full, WhenFull::Evict) => "it evicts more than is written",
        Fullness::Overfull if matches!(when_full, WhenFull::Evict) => {
            "it evicts more than is written, and accepts no copies"
        }
        Fullness::Crowded => "writes are refused at the limit",
        Fullness::Tight => "it accepts only the copies that writes need, so partitions may lack copies",
        Fullness::Full => "writes that need room here are refused",
        Fullness::Overfull => "writes that need room here are refused, and it takes no copies at all",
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

/// Why times must be longer, as the beginning of a sentence.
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

// ---- kept data ------------------------------------------------------------------------------------------------------
// Stopping all nodes and starting them again: what a node says about its kept data.
//
// ```text
// n1, told to stop       the leader                  n1, started again             the first leader
//   │ Stopping ────────▶   │                           │ KeptReport ──────────────▶   │ has a report of each founder
//   │ ◀── all nodes stop: it decides nothing more      │ ◀────── Resume, in the log: which copies continue
//   │                                                  │ takes its copies back, and serves
//   │ sends and acks nothing from now on               │
//   │ state and copies ─▶ a file                       │ (the file is marked as used, and deleted once others have its data)
// ```

/// An event about kept data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeptEvent {
    /// There is none: the cluster is new and empty.
    Nothing,
    /// The cluster continues with it.
    Resumed(Recovery),
    /// Acknowledged writes may be missing. The cluster isn't founded until the missing files come, or an operator gives
    /// them up.
    Incomplete {
        /// The nodes whose data is missing.
        missing: SlotSet,
        /// Whether a majority of the last voters has offered its state.
        is_certain: bool,
        /// What would be found of the partitions without it.
        found: Recovery,
    },
    /// These founders don't say whether they have kept data, or don't answer. The cluster isn't founded until they do.
    Unheard(SlotSet),
    /// These nodes run a release that can't continue with kept data, so the cluster isn't founded.
    TooOld(SlotSet),
    /// This node has taken its kept data back, or the cluster continues without it. The file must never count again.
    OutOfUse,
    /// Another cluster has run beside or after the one whose files would count. An operator has to choose.
    Superseded {
        /// The nodes whose data is missing.
        missing: SlotSet,
        /// The nodes with files of other clusters.
        others: SlotSet,
        /// What would be found of the partitions.
        found: Recovery,
    },
    /// This node has kept data, and these nodes don't answer. The cluster isn't founded until they do.
    Absent(SlotSet),
    /// This node has kept data, and these nodes still belong to a cluster that doesn't let it in.
    StillRunning(SlotSet),
    /// This founder has no leader, because these other founders are silent.
    FoundersSilent(SlotSet),
    /// This node's cluster has lost its majority, and these nodes have restarted with the files of another one.
    FilesOutside(SlotSet),
    /// This node continues with a file that was written this long before its start.
    Continued(Duration),
    /// The journals may lack more than the last seconds. The cluster isn't founded until an operator agrees.
    JournalsIncomplete {
        /// The nodes whose files are missing.
        missing: SlotSet,
        /// The nodes with files of other clusters.
        others: SlotSet,
        /// Whether the journals show when the cluster ended.
        is_certain: bool,
        /// What would be found of the partitions.
        found: Recovery,
        /// How old they are.
        cost: Cost,
    },
    /// This node's cluster has lost its majority, and no process answers in these slots.
    MajoritySilent(SlotSet),
}

impl KeptEvent {
    /// Whether an operator should look at it.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        match self {
            Self::Resumed(found) => !(found.lossy.is_empty() && found.lost.is_empty()),
            Self::Incomplete { .. } | Self::Superseded { .. } | Self::FoundersSilent(_) | Self::FilesOutside(_) => true,
            Self::TooOld(_) | Self::Unheard(_) | Self::Absent(_) | Self::StillRunning(_) => true,
            Self::JournalsIncomplete { .. } | Self::MajoritySilent(_) => true,
            Self::Nothing | Self::OutOfUse | Self::Continued(_) => false,
        }
    }

    /// The nodes that the founding waits for.
    #[must_use]
    pub const fn awaited(&self) -> SlotSet {
        match self {
            Self::Incomplete { missing, .. } | Self::Superseded { missing, .. } => *missing,
            Self::TooOld(slots) | Self::Unheard(slots) | Self::Absent(slots) | Self::StillRunning(slots) => *slots,
            Self::FoundersSilent(slots) | Self::FilesOutside(slots) | Self::MajoritySilent(slots) => *slots,
            Self::JournalsIncomplete { missing, .. } => *missing,
            Self::Nothing | Self::Resumed(_) | Self::OutOfUse | Self::Continued(_) => SlotSet::EMPTY,
        }
    }

    /// The event as text.
    #[must_use]
    pub fn describe(&self, options: &Options) -> String {
        let names = |slots: &SlotSet| configured_names(*slots, options);
        match self {
            Self::Nothing => "the cluster is new and empty".to_owned(),
            Self::Resumed(found) => {
                format!("the cluster continues with the data that its nodes have kept: {}", Found(found))
            }
            Self::Incomplete { missing, is_certain, found } => {
                describe_incomplete(*missing, *is_certain, found, options)
            }
            Self::Superseded { missing, others, found } => {
                let why = match others.is_empty() {
                    true => "the cluster has run since it was written, so newer writes may be missing".to_owned(),
                    false => format!("that of {} is from another run of the cluster", names(others)),
                };
                let command = command_without(*missing, options);
                format!(
                    "nodes have kept data, and {why}. With the best of it: {}. To go on with that: {command}",
                    Found(found)
                )
            }
            Self::Absent(slots) => format!(
                "this node has kept data, and waits for {names}. Start them, or go on without them: jumpgate init --force \
                 --without {names}",
                names = names(slots)
            ),
            Self::StillRunning(_) if options.journal_queue_bytes.is_some() => self.describe_journals(options),
            Self::StillRunning(slots) => format!(
                "this node has kept data, and {} still belongs to a cluster that doesn't let it in. If that cluster has lost \
                 its majority, stop these nodes too, and start them again",
                names(slots)
            ),
            Self::Continued(age) => format!(
                "this node continues with data that is {} old. If the cluster has run without its kept files since, the \
                 writes of that time are missing",
                humantime::format_duration(Duration::from_secs(age.as_secs()))
            ),
            Self::FilesOutside(slots) => format!(
                "{} restarted with kept files, which unsafe-recover would set aside. To be able to go on with them, stop \
                 the other nodes too, and start them again",
                names(slots)
            ),
            Self::FoundersSilent(slots) => format!(
                "the cluster isn't founded yet, and has no leader. Start {}, or restart this node to be able to go on \
                 without them",
                names(slots)
            ),
            Self::Unheard(slots) => format!(
                "the cluster isn't founded yet: its nodes may have kept data, and it waits for {names}. Start them, let their \
                 streams through, or give their data up: jumpgate init --force --without {names}",
                names = names(slots)
            ),
            Self::TooOld(slots) => format!(
                "nodes have kept data, and {} runs a release that can't continue with it: start it with the release of the others",
                names(slots)
            ),
            Self::OutOfUse => "this node's kept file won't be used again".to_owned(),
            Self::JournalsIncomplete { .. } | Self::MajoritySilent(_) => self.describe_journals(options),
        }
    }

    fn describe_journals(&self, options: &Options) -> String {
        let names = |slots: SlotSet| configured_names(slots, options);
        match self {
            Self::JournalsIncomplete { missing, others, is_certain, found, cost } => format!(
                "nodes have journals, but {}. With what there is, {}. To go on with that: {}",
                describe_doubt(*missing, *others, *is_certain, options.slots, names),
                describe_cost(cost, found),
                command_without(*missing, options)
            ),
            Self::MajoritySilent(slots) => format!(
                "the cluster has no majority, and waits for {}, which may still lead elsewhere. Once a process runs for every \
                 node, it goes on by itself with memory and journals. If they are gone for good, restart the surviving nodes, \
                 and run: {}",
                names(*slots),
                command_without(*slots, options)
            ),
            Self::StillRunning(slots) => format!(
                "this node has a journal, and {} still belongs to a cluster that doesn't let it in. If that cluster has lost \
                 its majority, it goes on once a process runs for every node",
                names(*slots)
            ),
            _ => String::new(),
        }
    }
}

/// The names of those slots that cluster.toml has. Kept files may name more.
fn configured_names(slots: SlotSet, options: &Options) -> String {
    let configured = slots.intersection(SlotSet::first(options.slots));
    configured.iter().map(|slot| options.name(slot)).collect::<Vec<_>>().join(",")
}

/// The command that founds the cluster without the files of `missing`.
fn command_without(missing: SlotSet, options: &Options) -> String {
    match configured_names(missing, options).as_str() {
        "" => "jumpgate accept-loss".to_owned(),
        names => format!("jumpgate init --force --without {names}"),
    }
}

fn describe_incomplete(missing: SlotSet, is_certain: bool, found: &Recovery, options: &Options) -> String {
    let (names, command, cost) = (configured_names(missing, options), command_without(missing, options), Found(found));
    let unknown = missing.difference(SlotSet::first(options.slots)).len();
    if *found == Recovery::default() {
        format!(
            "nodes have kept data, and the files of {names} can't be used: their logs say why. Restart them if that \
             can be mended, or set the files aside and begin empty: {command}"
        )
    } else if unknown > 0 {
        format!(
            "nodes have kept data, and their cluster had {unknown} more node(s) than cluster.toml has now. Without their \
             files: {cost}. Put them back into cluster.toml and restart all nodes, or give up what only they have: {command}"
        )
    } else if missing.is_empty() {
        format!(
            "nodes have kept data, and some partitions had no complete copy in it: {cost}. To go on with that: {command}"
        )
    } else {
        let why = if is_certain { "" } else { ", and without a majority it is unknown which copies are the newest" };
        format!(
            "nodes have kept data, and that of {names} is missing or can't be used{why}. Without it: {cost}. Start them with \
             their files, or give up what only they have: {command}"
        )
    }
}

/// Whether every partition that isn't lost has an in-sync copy with all acknowledged writes. A primary from the reserve
/// first takes newer writes from other copies, and that needs decisions of the leader.
pub(super) fn is_settled(table: &PartitionTable) -> bool {
    table.iter().all(|record| record.is_lost() || !record.in_sync.is_empty() && !record.reserve.is_called_back)
}

/// What the plan would find of all partitions.
pub(super) fn found(plan: &Plan) -> Recovery {
    Recovery { clean: plan.clean(), lossy: plan.lossy.clone(), lost: plan.without_copy().collect() }
}

struct Found<'a>(&'a Recovery);

impl fmt::Display for Found<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Recovery { clean, lossy, lost } = self.0;
        write!(f, "{clean} partitions are CLEAN, {} LOSSY, {} LOST", lossy.len(), lost.len())
    }
}

/// Writes the file of a node that has ended, if its parts share one thread.
pub(super) fn end(
    now: Instant,
    unix_ms: u64,
    control: &ControlCore,
    offer: Offer,
    shards: &mut [ShardCore],
) -> Vec<u8> {
    let offer = Offer { copies: copies(&offer, shards), ..offer };
    let written = Writer::begin_at(control.view().level, Vec::new(), &control.options().cluster_name, &offer, unix_ms)
        .and_then(|mut writer| {
            for partition in (0..offer.copies.len()).map(|number| PartitionId(number as u16)) {
                let shard = &mut shards[ShardId::of(partition, control.options().shards).index()];
                if let Some(copy) = shard.take_kept(partition) {
                    writer.copy(now, partition, &copy)?;
                }
            }
            writer.end()
        });
    written.expect("memory takes what is written to it")
}

fn copies(offer: &Offer, shards: &[ShardCore]) -> Vec<Option<Position>> {
    let mut copies = vec![None; offer.holders.len()];
    for (partition, last) in shards.iter().flat_map(ShardCore::kept) {
        copies[partition.index()] = Some(last);
    }
    copies
}

/// Gives a node that has just started its kept data.
///
/// # Errors
/// If `file` can't be used.
pub(super) fn begin(
    now: Instant,
    unix_ms: u64,
    control: &ControlCore,
    file: &[u8],
    shards: &mut [ShardCore],
) -> Result<Offer, KeptError> {
    let mut reader = Reader::begin(file, &control.options().cluster_name)?;
    let elapsed = Duration::from_millis(unix_ms.saturating_sub(reader.unix_ms()));
    while let Some((partition, copy)) = reader.next_copy(now, elapsed)? {
        shards[ShardId::of(partition, control.options().shards).index()].give_kept(partition, copy);
    }
    Ok(reader.offer().clone())
}
