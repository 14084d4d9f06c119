//! Features: what each [`Level`] adds, by name.
//!
//! Code that depends on the level asks for the feature that it needs, as in `level.has(Feature::Journals)`.
//! [`Feature::level`] is the one table that says where each feature begins. A new feature gets the level after the last
//! release's. The level of a released feature never changes, because nodes of that release act on it.

use super::level::Level;

/// A capability that a cluster has from some [`Level`] on. What release 0.1.0 could do needs no feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Nodes announce the levels that they know, the control log can raise the level, and its snapshots contain it.
    Upgrades,
    /// A node that stops writes its copies to a kept file, and a cluster can be founded from such files.
    KeptFiles,
    /// If all in-sync nodes of a partition stop, it moves to the one in the lowest slot, which ends last.
    OrderedStop,
    /// A recovery from a lost majority is confirmed before another node acts on it, and may include nodes without a
    /// vote.
    ConfirmedRecovery,
    /// A late copy stays in its partition's reserve, and takes over if the in-sync copies die.
    Reserves,
    /// New clusters place keys by the hash slots of Redis Cluster.
    HashSlots,
    /// A forwarded request says when it was sent, so that a primary can refuse one that is too old.
    ForwardTimestamps,
    /// A value is changed in one step (touch, add, append), and a write can return the old value.
    AtomicChanges,
    /// Several keys of a partition change together.
    Batches,
    /// HTTP headers such as Cache-Control are stored with values and files.
    StoredHeaders,
    /// The log of a partition and the feed tell evicted values from expired ones.
    EvictionEvents,

    /// Redis commands, transactions and scripts run at the primary, instead of at the client's gateway.
    Runs,
    /// Hashes, lists, sets, sorted sets and streams.
    Collections,
    /// The 16 numbered databases of Redis.
    Databases,
    /// Keys may be any bytes.
    BinaryKeys,
    /// A value can be rewritten with its expiry kept exactly.
    ExactExpiry,
    /// Redis' channels and subscriptions.
    PubSub,
    /// A node can count the keys of the whole cluster.
    Census,
    /// A full node asks the others for their least recently used values, so eviction doesn't depend on who leads a key.
    ClusterEviction,
    /// Copies compare their histories, so that transactions stay whole when a late copy takes over.
    CopyHistories,
    /// An expelled copy that answers again counts as a learner, if its partition is short of copies.
    ExpelledCopiesReturn,
    /// The dedup entries of a partition reach a new copy in several messages.
    ChunkedDedup,
    /// A kept file names the level of its data.
    KeptFileLevels,
    /// Nodes tell each other the level and ancestry of their kept files, and a leader says why a founding waits.
    KeptReports,

    /// Nodes write journals, and a cluster can be founded from them. The control state records its origin.
    Journals,
    /// A string may exceed `[limits] value`. It is stored and replicated in pieces.
    LongStrings,
    /// The changes of a large run are packed, so that a million keys can change together.
    PackedRuns,
    /// A script may take 5 s instead of 0.5 s.
    LongScripts,
    /// A Redis client may choose to wait longer for a failover, and a write's outcome can be found out afterwards.
    Patience,
    /// All copies know the cursors of `SCAN`, so that a scan outlasts a failover.
    SharedCursors,
    /// The fields of a hash can expire.
    FieldExpiry,
    /// Redis' libraries of functions.
    Functions,
    /// `CLIENT TRACKING`, which invalidates the caches of clients.
    Tracking,
    /// The options `HSCAN … NOVALUES` and `XREAD … +` of Redis 7.4.
    Redis7Options,
    /// `MEMORY STATS`, `PURGE`, `DOCTOR` and `MALLOC-STATS`.
    MemoryCommands,
    /// Sentinels name a port for replicas.
    ReplicaPort,
    /// `jumpgate backup` saves each database at one moment, and the cluster remembers the last backup.
    Backups,
    /// `import --merge` joins the collections of a backup with those that are present.
    MergingImports,
    /// Where `[limits] memory` isn't set, it follows from the node's container or machine.
    AutomaticMemoryLimit,
    /// Nodes tell each other how much memory their processes have left.
    RoomReports,

    /// With journals, a majority of the nodes restarts the cluster by itself, because each keeps a promise on its disk.
    Promises,
    /// Primaries tell their sizes, so a node may exceed its own limit while the cluster's data is within the budget.
    MemoryBudget,
    /// Each database can have its own memory limit and eviction rule.
    DatabaseLimits,
    /// The report at `/v1/cluster/memory`.
    MemoryUse,
    /// A primary sends a node its own share of the copies, even if that node's memory is tight.
    FillingTightNodes,
    /// An import needs little more memory than its keys: strings come in parts, merges needn't be remembered, and nodes
    /// may overdraw.
    LeanImports,
    /// `import --follow` applies the writes of a running Redis.
    FollowingImports,
    /// The reply to a tracked read waits for the invalidations of earlier writes.
    TrackingBarrier,
    /// Clients of Redis Cluster may send one change of functions to every node.
    RepeatedFunctionChanges,
    /// Scripts can call `INFO`.
    InfoInScripts,
    /// A gateway renews the hold on a popped job while the reply or its confirmation has to wait.
    HoldRenewal,
    /// Blocking pops need fewer requests: confirmations travel with the next pop, and a pop can begin with its wait.
    LeanPops,

    /// The control state records which journals last had each partition, so that a start can tell which copies are
    /// current.
    LastSets,
    /// A partition without a current copy waits alone, and returns by itself with a node that has one.
    Revivals,
    /// Nodes tell each other which processes they hear.
    HearingReports,
    /// Restarted nodes answer degraded reads from their loaded copies while they have no majority.
    ReadsBeforeFounding,
    /// Zones, and chosen primaries for databases.
    Layouts,
    /// A node can put a question to the others, for example to reload their settings or count their busiest keys.
    NodeQuestions,
    /// `CONFIG SET maxmemory`.
    ConfigSetMemory,
    /// The options that Redis 8 has added to `SET`, `DELEX`, `BITOP`, `ZUNION`, `ZINTER` and the trims of streams.
    Redis8Options,
    /// Several transactions share a run, and their changes stay apart in the feed.
    PipelinedTransactions,
    /// Channels without a tag share one partition, so that a client's messages keep their order.
    OrderedChannels,
    /// The parts of a large collection are staged before they are merged.
    StagedMerges,
    /// The size of a node's data leaves out its last changes, so it is near zero after a flush.
    ExactDataSize,

    /// A node can ask the others which writes wait for disks there.
    SyncQuestion,
    /// A deadline counts for 64 bytes less, because every node packs its expiry index.
    PackedDeadlines,
    /// The log and the journals record the last forced founding, and processes tell each other where their data comes
    /// from. So none gives up its data for a cluster that isn't its successor.
    Succession,
    /// A node whose clients wait for the disks asks all nodes for a checkpoint, instead of waiting for their timers.
    SyncRounds,
    /// A stand-in stays until the owners have the partition on their disks. The log notes which nodes have no journal.
    StandInsAwaitDisks,
    /// Scripts may have Upstash's flag `allow-key-locking`, which changes nothing.
    KeyLockingFlag,
    /// Scripts can call `PUBSUB`.
    PubSubInScripts,
    /// A published message may be as large as a string. It travels to the nodes with subscribers as a long message.
    LargeMessages,
    /// Nodes ask each other about Redis clients, scripts and the values of `CONFIG SET`, so that they act as one server.
    OneServer,
    /// Processes without a cluster tell each other which nodes their files name as no members.
    OutsiderReports,

    /// Processes tell each other which cluster and generation their data belongs to, also without journals. So neither side of a
    /// mistaken recovery gives its data up for the other.
    SideClaims,
    /// Nodes know the rule that evicts only keys with an expiry, in every key space.
    ExpiringEviction,
    /// The log says whether a stopping node has Redis clients. If it has none, its stop casts no doubt on popped jobs.
    ClientlessStops,
    /// Messages and counts of subscribers say which database their clients have selected, and whether a token confines them to it.
    ChannelScopes,
    /// Upstash's option `WITHTYPE` of `SCAN`.
    ScanWithType,
}

impl Feature {
    /// The first level that has this feature.
    #[inline]
    #[must_use]
    pub const fn level(self) -> Level {
        match self {
            Self::Upgrades
            | Self::KeptFiles
            | Self::OrderedStop
            | Self::ConfirmedRecovery
            | Self::Reserves
            | Self::HashSlots
            | Self::ForwardTimestamps
            | Self::AtomicChanges
            | Self::Batches
            | Self::StoredHeaders
            | Self::EvictionEvents => Level::SECOND,
            Self::Runs
            | Self::Collections
            | Self::Databases
            | Self::BinaryKeys
            | Self::ExactExpiry
            | Self::PubSub
            | Self::Census
            | Self::ClusterEviction
            | Self::CopyHistories
            | Self::ExpelledCopiesReturn
            | Self::ChunkedDedup
            | Self::KeptFileLevels
            | Self::KeptReports => Level::THIRD,
            Self::Journals
            | Self::LongStrings
            | Self::PackedRuns
            | Self::LongScripts
            | Self::Patience
            | Self::SharedCursors
            | Self::FieldExpiry
            | Self::Functions
            | Self::Tracking
            | Self::Redis7Options
            | Self::MemoryCommands
            | Self::ReplicaPort
            | Self::Backups
            | Self::MergingImports
            | Self::AutomaticMemoryLimit
            | Self::RoomReports => Level::FOURTH,
            Self::Promises
            | Self::MemoryBudget
            | Self::DatabaseLimits
            | Self::MemoryUse
            | Self::FillingTightNodes
            | Self::LeanImports
            | Self::FollowingImports
            | Self::TrackingBarrier
            | Self::RepeatedFunctionChanges
            | Self::InfoInScripts
            | Self::HoldRenewal
            | Self::LeanPops => Level::FIFTH,
            Self::LastSets
            | Self::Revivals
            | Self::HearingReports
            | Self::ReadsBeforeFounding
            | Self::Layouts
            | Self::NodeQuestions
            | Self::ConfigSetMemory
            | Self::Redis8Options
            | Self::PipelinedTransactions
            | Self::OrderedChannels
            | Self::StagedMerges
            | Self::ExactDataSize => Level::SIXTH,
            Self::SyncQuestion
            | Self::PackedDeadlines
            | Self::Succession
            | Self::OutsiderReports
            | Self::SyncRounds
            | Self::StandInsAwaitDisks
            | Self::PubSubInScripts
            | Self::LargeMessages
            | Self::KeyLockingFlag
            | Self::OneServer => Level::SEVENTH,
            Self::SideClaims
            | Self::ExpiringEviction
            | Self::ClientlessStops
            | Self::ChannelScopes
            | Self::ScanWithType => Level::EIGHTH,
        }
    }
}

impl Level {
    /// Whether a cluster of this level uses `feature`, or a node that knows this level understands it.
    #[inline]
    #[must_use]
    pub const fn has(self, feature: Feature) -> bool {
        self.0 >= feature.level().0
    }
}

#[cfg(test)]
mod tests {
    use super::Feature::*;
    use super::*;

    /// The features of each released level. A release adds a row, and no row ever changes.
    #[rustfmt::skip]
    const RELEASED: [(u8, &[Feature]); 6] = [
        (2, &[
            Upgrades, KeptFiles, OrderedStop, ConfirmedRecovery, Reserves, HashSlots, ForwardTimestamps, AtomicChanges,
            Batches, StoredHeaders, EvictionEvents,
        ]),
        (3, &[
            Runs, Collections, Databases, BinaryKeys, ExactExpiry, PubSub, Census, ClusterEviction, CopyHistories,
            ExpelledCopiesReturn, ChunkedDedup, KeptFileLevels, KeptReports,
        ]),
        (4, &[
            Journals, LongStrings, PackedRuns, LongScripts, Patience, SharedCursors, FieldExpiry, Functions, Tracking,
            Redis7Options, MemoryCommands, ReplicaPort, Backups, MergingImports, AutomaticMemoryLimit, RoomReports,
        ]),
        (5, &[
            Promises, MemoryBudget, DatabaseLimits, MemoryUse, FillingTightNodes, LeanImports, FollowingImports,
            TrackingBarrier, RepeatedFunctionChanges, InfoInScripts, HoldRenewal, LeanPops,
        ]),
        (6, &[
            LastSets, Revivals, HearingReports, ReadsBeforeFounding, Layouts, NodeQuestions, ConfigSetMemory,
            Redis8Options, PipelinedTransactions, OrderedChannels, StagedMerges, ExactDataSize,
        ]),
        (7, &[
            SyncQuestion, PackedDeadlines, Succession, OutsiderReports, SyncRounds, StandInsAwaitDisks, PubSubInScripts,
            LargeMessages, KeyLockingFlag, OneServer,
        ]),
    ];

    #[test]
    fn released_features_keep_their_levels() {
        for (number, features) in RELEASED {
            for feature in features {
                assert_eq!(feature.level(), Level(number), "{feature:?}");
            }
        }
    }

    #[test]
    fn a_level_has_its_own_features_and_those_of_earlier_levels() {
        assert!(!Level::THIRD.has(Journals));
        assert!(Level::FOURTH.has(Journals));
        assert!(Level::NEWEST.has(Journals));
    }
}
