//! All messages between nodes: the payloads of datagrams and frames.

use bincode::{Decode, Encode};
use jumpgate_types::api;
use jumpgate_types::api::{
    Database, Error, FeedEvent, Item, Key, KeyCounts, NodeAnswer, NodeQuestion, Request, Response,
};
use jumpgate_types::base::{
    Blob, Epoch, Feature, InSyncChange, Level, NodeId, PartitionId, Priority, RequestId, Seq, SlotSet, SupportedLevels,
    Version,
};

use super::feed::{FeedBody, FeedMessage, Interest, Since, SincePart, TopicReport};
use super::{LayoutReport, Report, RoomReport};
use crate::control::{Force, GossipEntry, JournalProgress, LeaseGrant, LeaseRequest};
use crate::journal::{Evidence, Holdings, JournalReport};
pub use crate::placement::PartitionSet;
use crate::recovery::Pulse;
use crate::recovery::founding::{Announcement, Claim, Hearing, SideClaim, Standing};
pub use crate::recovery::{DiskNote, FolderNote, JournalNote, SetAside, SpareReport};
use crate::store::Digest;
use crate::{keep, raft, recovery, replica};

/// A message of the pulse plane. A datagram has several of them, all of one level. A program that doesn't know one of
/// them refuses the whole datagram.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum PulseMessage {
    /// From a process without a cluster, or an answer to one.
    Announce(Announcement),
    /// Heartbeats, votes and their answers.
    Raft(raft::PulseMessage),
    /// A request for a lease. It comes with each heartbeat ack.
    LeaseRequest(LeaseRequest),
    /// A lease. It comes with a heartbeat, if the leader grants one.
    LeaseGrant(LeaseGrant),
    /// What the sender knows about all nodes.
    Gossip(Vec<GossipEntry>),
    /// The leader tells a candidate that it was removed. It may start over with a new incarnation.
    Removed,
    /// Comes with every other message between members, for their measurements.
    Report(Report),
    /// The sender's release, and the levels that it knows.
    Speaks(SupportedLevels),
    /// The sender's kept files. It comes with [`Self::Speaks`].
    Folder(FolderNote),
    /// How much memory the sender's process has left.
    Room(RoomReport),
    /// The sender's promise. It comes with [`Self::Speaks`].
    Standing(Standing),
    /// Which processes the sender hears. It comes with [`Self::Standing`].
    Hearing(Hearing),
    /// Where the sender's data comes from. It comes with [`Self::Speaks`], unless both are nodes of one cluster.
    Claim(Box<Claim>),
    /// The configured slots that the sender's files name as no members. It comes with [`Self::Speaks`], from a process
    /// without a cluster.
    Outsiders(SlotSet),
    /// The cluster and generation of the sender's data. It comes with [`Self::Speaks`], unless the receiver is up in the sender's
    /// cluster.
    Side(Box<SideClaim>),
}

impl PulseMessage {
    /// The first level that has this message.
    #[must_use]
    pub const fn level(&self) -> Level {
        match self {
            Self::Announce(_)
            | Self::Raft(_)
            | Self::LeaseRequest(_)
            | Self::LeaseGrant(_)
            | Self::Gossip(_)
            | Self::Removed
            | Self::Report(_) => Level::FIRST,
            Self::Speaks(_) => Feature::Upgrades.level(),
            Self::Folder(_) => Feature::KeptReports.level(),
            Self::Room(_) => Feature::RoomReports.level(),
            Self::Standing(_) => Feature::Promises.level(),
            Self::Hearing(_) => Feature::HearingReports.level(),
            Self::Claim(_) => Feature::Succession.level(),
            Self::Outsiders(_) => Feature::OutsiderReports.level(),
            Self::Side(_) => Feature::SideClaims.level(),
        }
    }
}

/// A message of the stream plane. A frame has many of them. `message_bytes` has its encoding.
#[derive(Clone, Debug, PartialEq, Decode)]
pub enum PeerMessage {
    /// For the control core. Boxed, like other large and less frequent messages, so that the others are cheap to move.
    Control(Box<ControlMessage>),
    /// For the shard that owns the partition.
    Shard(PartitionId, ShardMessage),
    /// For every shard of the node. Each answers for its own partitions.
    EveryShard(NodeMessage),
    /// For the shard that has used this request id.
    Answer(RequestId, AnswerMessage),
}

impl PeerMessage {
    /// The message's priority. Only messages of one priority keep their order. Control messages overtake others, and parts
    /// of tables and listings come last. A [long](Self::as_long) message keeps no order with any other.
    #[must_use]
    pub const fn priority(&self) -> Priority {
        match self {
            Self::Control(_) => Priority::Control,
            Self::Shard(
                _,
                ShardMessage::Replica(replica::Message::ScanChunk { .. } | replica::Message::Newer { .. }),
            )
            | Self::Answer(_, AnswerMessage::Scanned(_)) => Priority::Bulk,
            Self::Shard(..) | Self::EveryShard(_) | Self::Answer(..) => Priority::Live,
        }
    }
}

impl PeerMessage {
    /// The first level that has this message. A node that doesn't know it closes the connection.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Control(message) => message.level(),
            Self::Shard(_, ShardMessage::Replica(message)) => message.level(),
            Self::Shard(_, ShardMessage::Forward(forward)) => forward.request.operation.level(),
            Self::Shard(_, ShardMessage::Asked { forward, .. }) => {
                forward.request.operation.level().max(Feature::ForwardTimestamps.level())
            }
            Self::Shard(_, ShardMessage::Evict(_)) => Feature::ClusterEviction.level(),
            Self::Shard(_, ShardMessage::Cursor { .. }) => Feature::SharedCursors.level(),
            Self::EveryShard(message) => message.level(),
            Self::Answer(_, message) => message.level(),
        }
    }
}

impl ControlMessage {
    const fn level(&self) -> Level {
        match self {
            // The commands in the log have their own levels: see `control::Command`.
            Self::Raft(_) | Self::Proposals(_) | Self::Recover { .. } | Self::NotRecovered { .. } | Self::Stopping => {
                Level::FIRST
            }
            Self::AskRecovery { .. } | Self::ConfirmRecovery { .. } => Feature::ConfirmedRecovery.level(),
            Self::Kept(_) => Feature::KeptFiles.level(),
            Self::KeptReport(_) | Self::FoundingWaits { .. } => Feature::KeptReports.level(),
            Self::JournalReport(_) | Self::AskJournal { .. } | Self::JournalNote(_) => Feature::Journals.level(),
            Self::EvidenceReport(_) => Feature::LastSets.level(),
            Self::Spares(report) if matches!(report.progress, Some(JournalProgress::Off)) => {
                Feature::StandInsAwaitDisks.level()
            }
            Self::Spares(_) => Feature::Revivals.level(),
            Self::Readable(_) => Feature::ReadsBeforeFounding.level(),
            Self::Question { question, .. } => question.feature().level(),
            Self::Answer { answer, .. } => answer.feature().level(),
            Self::Layout(_) => Feature::Layouts.level(),
            Self::ForceReport(_) => Feature::Succession.level(),
            Self::StoppingClientless => Feature::ClientlessStops.level(),
            Self::SyncJournal { .. } | Self::JournalSynced { .. } => Feature::SyncRounds.level(),
        }
    }
}

impl NodeMessage {
    const fn level(&self) -> Level {
        match self {
            Self::Scan(Scan { after: Some(key), .. }) => key.level(),
            Self::Scan(_)
            | Self::FeedWanted { .. }
            | Self::FeedFetch { .. }
            | Self::FeedSince(_)
            | Self::Digests(_) => Level::FIRST,
            Self::AskOldest { .. } => Feature::ClusterEviction.level(),
            Self::AskCensus { .. } => Feature::Census.level(),
            Self::Interest(_) | Self::FetchPublications { .. } | Self::Topics(_) => Feature::PubSub.level(),
            Self::Sizes(_) => Feature::MemoryBudget.level(),
        }
    }
}

impl AnswerMessage {
    fn level(&self) -> Level {
        let newest = |events: &mut dyn Iterator<Item = &FeedEvent>| {
            events.map(|event| event.kind.level().max(event.key.level())).max()
        };
        match self {
            Self::Feed(FeedMessage { body: FeedBody::Events(told), .. }) => {
                newest(&mut told.events.iter().map(|(_, event)| event)).unwrap_or(Level::FIRST)
            }
            Self::Feed(FeedMessage { body: FeedBody::Published(_) | FeedBody::Renewed { .. }, .. }) => {
                Feature::PubSub.level()
            }
            Self::Feed(FeedMessage { body: FeedBody::LongSpanFollows { .. } | FeedBody::LongSpan(_), .. }) => {
                Feature::LargeMessages.level()
            }
            Self::Since(part) => newest(&mut part.events.iter()).unwrap_or(Level::FIRST),
            Self::Forwarded(Ok(Response::Changed { .. })) => Feature::AtomicChanges.level(),
            Self::Forwarded(Ok(Response::Batch { .. }) | Err(Error::BatchRefused { .. })) => Feature::Batches.level(),
            Self::Scanned(part) => replica::level_of(part.items.iter().map(|item| &item.key)),
            Self::Forwarded(Ok(Response::Run(_))) => Feature::Runs.level(),
            Self::Forwarded(_) | Self::Feed(_) => Level::FIRST,
            Self::EvictionOffer(_) => Feature::ClusterEviction.level(),
            Self::Census(_) => Feature::Census.level(),
            Self::Extended => Feature::Runs.level(),
        }
    }
}

/// Messages between control cores.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum ControlMessage {
    /// Log entries, snapshots and their answers.
    Raft(raft::StreamMessage),
    /// Proposals of primaries, for the leader.
    Proposals(Vec<InSyncChange>),
    /// An operator has asked the sender to continue without the lost majority. The receiver has the longest log that
    /// the sender knows.
    Recover {
        /// All nodes that continue, sender and receiver included, as the operator was told.
        survivors: Vec<NodeId>,
    },
    /// Refuses a recovery.
    NotRecovered {
        /// The reason, for the operator.
        why: String,
    },
    /// The sender was told to stop. The leader records that in the log.
    Stopping,
    /// Like [`Self::Recover`], but the receiver asks for a confirmation before it acts, because this message may have
    /// been delayed while nodes that seemed lost came back.
    AskRecovery {
        /// All nodes that continue, sender and receiver included, as the sender sees it now.
        survivors: Vec<NodeId>,
        /// The number in the receiver's [`Self::ConfirmRecovery`]; `None` at first.
        confirms: Option<u64>,
    },
    /// The sender agrees to the receiver's [`Self::AskRecovery`], and asks whether the operator still waits for it.
    ConfirmRecovery {
        /// A random number. An answer with this number was made after the question.
        number: u64,
    },
    /// A founder tells the first leader which kept file it has, if any.
    Kept(keep::KeptData),
    /// Like [`Self::Kept`], for a leader that knows level 3.
    KeptReport(keep::Report),
    /// The first leader tells a founder why the cluster isn't founded.
    FoundingWaits {
        /// The nodes that it waits for.
        slots: SlotSet,
        /// The reason, for operators.
        why: String,
    },
    /// Like [`Self::KeptReport`], from a founder with a journal.
    JournalReport(Box<(keep::Report, JournalReport)>),
    /// Asks for a [`Self::JournalNote`].
    AskJournal {
        /// The time on the sender's clock, in nanoseconds. The answer repeats it.
        at: u64,
        /// The cluster's clock.
        clock_ms: u64,
        /// Whether the sender has a journal.
        has_journal: bool,
    },
    /// The answer to [`Self::AskJournal`].
    JournalNote(Box<JournalNote>),
    /// Like [`Self::JournalReport`], with the evidence of its holdings.
    EvidenceReport(Box<(keep::Report, JournalReport, Evidence)>),
    /// What the sender has of the partitions without a primary.
    Spares(Box<SpareReport>),
    /// The copies from which the sender can answer degraded reads. Sender and receiver needn't be in one cluster.
    Readable(Box<(Holdings, Evidence)>),
    /// An operator's question for the receiver's gateway. No core takes part.
    Question {
        /// The sender's number for it.
        id: u64,
        /// The question.
        question: NodeQuestion,
    },
    /// The answer to [`Self::Question`].
    Answer {
        /// The number of the question.
        id: u64,
        /// The answer.
        answer: NodeAnswer,
    },
    /// The layout in the sender's file.
    Layout(Box<LayoutReport>),
    /// Clients of the sender wait for the disks: the receiver should sync a checkpoint now.
    SyncJournal {
        /// The time on the sender's clock, in nanoseconds. The answer repeats it.
        at: u64,
    },
    /// The answer to [`Self::SyncJournal`].
    JournalSynced {
        /// The time in the request.
        asked_at: u64,
        /// The partitions that the sender's disk has with every write from before the request.
        partitions: PartitionSet,
    },
    /// Like [`Self::EvidenceReport`], from a founder whose files have recorded a force.
    ForceReport(Box<(keep::Report, JournalReport, Evidence, Force)>),
    /// Like [`Self::Stopping`], from a node without Redis clients.
    StoppingClientless,
}

impl From<recovery::Message> for ControlMessage {
    fn from(message: recovery::Message) -> Self {
        match message {
            recovery::Message::AskJournal { at, clock_ms, has_journal } => {
                Self::AskJournal { at, clock_ms, has_journal }
            }
            recovery::Message::JournalNote(note) => Self::JournalNote(note),
            recovery::Message::Spares(report) => Self::Spares(report),
            recovery::Message::Readable(copies) => Self::Readable(copies),
            recovery::Message::SyncJournal { at } => Self::SyncJournal { at },
            recovery::Message::JournalSynced { asked_at, partitions } => Self::JournalSynced { asked_at, partitions },
        }
    }
}

impl From<Pulse> for PulseMessage {
    fn from(pulse: Pulse) -> Self {
        match pulse {
            Pulse::Folder(note) => Self::Folder(note),
            Pulse::Standing(standing) => Self::Standing(standing),
            Pulse::Hearing(hearing) => Self::Hearing(hearing),
            Pulse::Claim(claim) => Self::Claim(claim),
            Pulse::Outsiders(slots) => Self::Outsiders(slots),
            Pulse::Side(claim) => Self::Side(claim),
        }
    }
}

/// Messages between shards about one partition.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum ShardMessage {
    /// Replication.
    Replica(replica::Message),
    /// A client's operation, forwarded to another node.
    Forward(Box<Forward>),
    /// Like [`Self::Forward`], with the time at which the operation was forwarded. The receiver refuses one that is too
    /// old.
    Asked {
        /// The receiver's clock at that time in nanoseconds, or a little less.
        at: u64,
        /// The operation.
        forward: Box<Forward>,
    },
    /// Tells the receiving shard, which has reported the least recently used values, to evict some. They may be in any
    /// of its partitions.
    Evict(EvictionOrder),
    /// The primary has given a client this cursor of `SCAN`. Since level 4.
    Cursor {
        /// The cursor.
        cursor: u64,
        /// The key after which it continues.
        after: Key,
    },
}

/// A client's operation on its way to the partition's primary.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Forward {
    /// The sender's number for it.
    pub id: RequestId,
    /// The number of hops, this one included.
    pub hops: u8,
    /// The epoch that the sender knows. A receiver with an older record waits for the newer one instead of sending the
    /// request back.
    pub epoch: Epoch,
    /// The operation, with the time left until its deadline.
    pub request: Request,
}

/// Messages for every shard of a node.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum NodeMessage {
    /// Asks for a part of a listing: the keys in the wanted partitions that the receiver leads.
    Scan(Scan),
    /// The sender has viewers and wants every change from now on. It repeats this, and the receiver forgets it after
    /// three seconds.
    FeedWanted {
        /// The subscription's number, which every shard repeats in its answers.
        id: RequestId,
        /// The highest version that the sender has seen. The receiver's next versions are higher.
        floor: Version,
        /// The shards whose streams must begin again because messages are missing.
        restart: Vec<u16>,
    },
    /// The sender has viewers and lacks changes of a partition that the receiver leads.
    FeedFetch {
        /// The partition.
        partition: PartitionId,
        /// The last change that the sender has, if any.
        after: Option<Seq>,
    },
    /// Asks for the changes after a returning viewer's cursor, in the wanted partitions that the receiver leads.
    FeedSince(Since),
    /// The digests of partitions that the sender leads, for comparison by in-sync backups.
    Digests(Vec<PartitionDigest>),
    /// Asks for how long the receiver's least recently used value has been unused, among the partitions that it leads.
    AskOldest {
        /// The sender's number for the question.
        id: RequestId,
        /// Only values with a copy on one of these nodes count.
        short: SlotSet,
    },
    /// Asks how many keys the receiver holds.
    AskCensus {
        /// The sender's number for the question.
        id: RequestId,
        /// The partitions whose part of the main key space is wanted, if the receiver leads them.
        wanted: PartitionSet,
    },
    /// The sender has subscribers and wants publications from now on. It repeats this, like [`Self::FeedWanted`].
    Interest(Interest),
    /// The sender has subscribers and lacks publications of a partition that the receiver leads.
    FetchPublications {
        /// The partition.
        partition: PartitionId,
        /// The last effect of which the sender has heard, if any.
        after: Option<Seq>,
    },
    /// The sender's clients have subscribed or unsubscribed.
    Topics(TopicReport),
    /// The size in bytes of each partition that one shard of the sender leads.
    Sizes(Vec<(PartitionId, u64)>),
}

/// The digest that a backup's copy of one partition should have.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct PartitionDigest {
    /// The partition.
    pub partition: PartitionId,
    /// The primary's epoch.
    pub epoch: Epoch,
    /// The last applied write. The digest counts only for a copy with exactly the same one.
    pub seq: Seq,
    /// The digest.
    pub digest: Digest,
}

/// Asks for a part of a listing.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Scan {
    /// The sender's number for it.
    pub id: RequestId,
    /// Only keys with this prefix.
    pub prefix: Blob,
    /// Only keys after this one.
    pub after: Option<api::Key>,
    /// The largest number of keys.
    pub limit: u32,
    /// Whether to send the values.
    pub values: bool,
    /// The partitions that are still missing.
    pub wanted: PartitionSet,
    /// Without a quorum: asks for partitions with an in-sync copy at the receiver, whichever node led them, uncommitted
    /// writes included.
    pub degraded: bool,
}

/// Answers to the shard that has asked.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum AnswerMessage {
    /// The answer to a forwarded operation.
    Forwarded(Result<Response, Error>),
    /// The answer to a scan.
    Scanned(Scanned),
    /// The next message of a shard's feed stream.
    Feed(FeedMessage),
    /// The answer to [`NodeMessage::FeedSince`].
    Since(SincePart),
    /// The answer to [`NodeMessage::AskOldest`] and [`ShardMessage::Evict`].
    EvictionOffer(EvictionOffer),
    /// The answer to [`NodeMessage::AskCensus`].
    Census(CensusPart),
    /// A forwarded run is long. Its answer may come [later](jumpgate_requests::lane::EXTENSION) than its deadline.
    Extended,
}

/// One shard's part of a census.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CensusPart {
    /// The wanted partitions that it covers.
    pub covered: PartitionSet,
    /// Their part of the main key space.
    pub main: KeyCounts,
    /// Each database of which it has a copy in sync.
    pub databases: Vec<DatabasePart>,
}

/// What one copy holds of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DatabasePart {
    /// The database.
    pub database: Database,
    /// Its keys.
    pub counts: KeyCounts,
    /// Whether the copy may answer reads. Then every acknowledged write counts.
    pub is_primary: bool,
}

/// Tells a shard to evict its least recently used values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EvictionOrder {
    /// The sender's number for it.
    pub id: RequestId,
    /// Only values with a copy on one of these nodes.
    pub short: SlotSet,
    /// How much memory to free.
    pub bytes: u64,
    /// Evict only values that have been unused for at least this long. Other shards have older values than the rest.
    pub idle_min_micros: u64,
}

/// A shard's report about the values that it could evict next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EvictionOffer {
    /// The shard's number in its node.
    pub shard: u16,
    /// How many shards that node has.
    pub shards: u16,
    /// For how long its least recently used value is unused; `None` if it can evict nothing now.
    pub idle_micros: Option<u64>,
    /// Whether it has values that it can evict later, or has evicted some a moment ago.
    pub is_busy: bool,
    /// The memory of the values that it has evicted for the order.
    pub evicted_bytes: u32,
}

/// One shard's part of a page.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Scanned {
    /// The wanted partitions that it covers.
    pub covered: PartitionSet,
    /// Their first keys, in order.
    pub items: Vec<Item>,
    /// Whether there are more keys after the last one.
    pub more: bool,
}
