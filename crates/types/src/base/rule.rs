//! The rules of the protocol, each with a switch by which a simulation breaks it on purpose (mutation testing).
//!
//! The code names each [`Rule`] of the protocol where it enforces it:
//!
//! ```text
//! if forbids(Rule::OneChangeAtATime, is_changing) { … }      true if it is changing
//! let may_read = requires(Rule::ReadsNeedLease, has_lease);  true if it has a lease
//! if is_enforced(Rule::PreVoteFirst) { … } else { … }        the rule's way comes first
//! ```
//!
//! A few rules are broken by additional code. That code stands in a block of its own, `if !is_enforced(Rule::…) { … }`,
//! which a reader may skip.
//!
//! A check that has never failed proves nothing. So the simulator's tests break one rule after the other, and must then
//! find an error. Without the feature `sim` all rules hold, and the compiler removes the switch.
//!
//! Some rules have no switch: another rule implies them, so breaking them would have no effect. The code still enforces
//! them, in case the other rule changes.
//!
//! | rule | implied by |
//! |---|---|
//! | A lease counts only after its holder has applied the entry that gave it its roles (`NodeUp`). | A node is declared up only when its log reaches that entry. |
//! | A lease ends with the leader's quorum contact. | A leader without contact steps down, and its successor declares no node dead before the lease has ended. `crates/core/src/control/lease.rs` tests that a leader without recent contact grants nothing. |
//! | The death of a slot's earlier node changes nothing for the present one. | The present one is let in only after twice the time in which the earlier one's death is proposed. |
//! | The leader answers from its backup only by the newest record that it knows. | A primary learns of a record from the control log, and the leader's shards learn of it first. |
//! | A leader that answers from its backup has a lease. | A leader whose lease has ended steps down before another one is elected. |
//! | Leases and promises allow for clocks that drift by 0.1 %. | With the default times, 10 to 20 ms lie between them, which is more. |

/// Declares the rules. Each doc comment says what goes wrong without the rule; `crates/sim/examples/mutants.rs` prints
/// it.
macro_rules! rules {
    ($($(#[doc = $breach:literal])+ $rule:ident,)+) => {
        /// A rule of the protocol. Its comment says what happens without it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rule {
            $($(#[doc = $breach])+ $rule,)+
        }

        #[cfg(feature = "sim")]
        impl Rule {
            /// What goes wrong without the rule.
            #[must_use]
            pub const fn breach(self) -> &'static str {
                match self {
                    $(Self::$rule => concat!($($breach),+).trim_ascii_start(),)+
                }
            }
        }
    };
}

rules! {
    /// Reads are answered without a lease.
    ReadsNeedLease,
    /// A backup's snapshot lacks the changes of keys that its scan has passed.
    BackupSnapshotsFollowChanges,
    /// A backup's snapshot keeps the keys of a database that was flushed meanwhile.
    BackupSnapshotsFollowFlushes,
    /// Effects are dropped before a backup has read them, so its snapshot of a busy partition begins again and again.
    RingsAwaitBackupSnapshots,
    /// A backup lacks the jobs that were on their way to workers.
    BackupsHaveHeldJobs,
    /// A draft changes the committed rows of a collection, although newer ones are ordered.
    DraftsSeePendingRows,
    /// The rows of a collection stay when its key is deleted or replaced.
    ReplacedHeadsDropTheirRows,
    /// A copy gets the delete of a collection's key without the drop of its rows.
    DropsTravelWithTheirHeads,
    /// A scan brings rows back that were deleted since it read them.
    ScansRememberDeletedRows,
    /// A scan brings rows back whose collection was dropped since it read them.
    DroppedRowsStayAway,
    /// A primary answers while it has applied only a part of a run.
    SlicesAreNotServed,
    /// A primary steps down with a part of a run applied.
    PrimariesEndTheirSlices,
    /// After a loss, a collection stays without some of its rows, and nothing says so.
    PartialCollectionsAreNamed,
    /// A collection that has lost rows is overlooked, because it is renamed while the primary looks for such ones.
    SalvageFollowsMovedHeads,
    /// A copy that was filled with collections that have lost rows takes them for whole.
    LearnersInheritTheSalvage,
    /// A node still acknowledges writes while it writes its data to a file.
    NoAcksWhileKeeping,
    /// A kept copy lacks writes that were acked but not known to be committed.
    KeptCopiesHaveAckedWrites,
    /// A cluster is founded with the kept data of a minority.
    KeptDataNeedsMajority,
    /// A cluster is founded before every founder that is alive has said what it has kept.
    LiveFoundersAreHeard,
    /// The oldest kept state counts, not the newest.
    NewestKeptStateCounts,
    /// A kept copy counts although another one has a longer history.
    LongestKeptCopyCounts,
    /// Kept data counts again after it was used.
    KeptDataCountsOnce,
    /// Kept files count as complete although another cluster has run since.
    LaterClustersSupersede,
    /// Partitions count as complete although newer decisions may be missing.
    UncertainPlansAreLossy,
    /// A kept file is deleted although the cluster didn't continue with it.
    UnusedFilesAreSetAside,
    /// A kept file is deleted before enough nodes have its data.
    UsedFilesAwaitCopies,
    /// A cluster is founded without a silent founder, which may have the only kept file.
    SilentFoundersAreAwaited,
    /// Kept data is given up without an operator.
    OnlyOperatorsGiveUpData,
    /// A node with a kept file founds a cluster with a release that can't continue with it.
    FoundersCanResume,
    /// A founder that is told to stop goes on with the founding, and ends without keeping its data.
    StoppedFoundersKeepData,
    /// A kept file doesn't name the complete copies of the reserve.
    KeptReserveCounts,
    /// A node stays in a cluster whose majority has ended and kept its data.
    StragglersStartOver,
    /// A stopping node waits for copies that no node makes, although it could keep its data.
    StopsEndWithoutCopying,
    /// A leader that wasn't told to stop decides nothing, for good, because the only nodes that were up have stopped.
    RunningLeadersKeepDeciding,
    /// The cluster resumes without the last copies that a stopped node has written to its kept file.
    LastKeptCopiesAwaitFounding,
    /// A node that was removed is a member again after all nodes were stopped.
    RemovedNodesStayOutside,
    /// A file that a killed process has not finished is ignored, and a cluster may be founded empty beside it.
    UnfinishedFilesCount,
    /// A start with kept data finishes an upgrade.
    ResumingKeepsTheLevel,
    /// A step that fails keeps what it has changed.
    FailedStepsAreUndone,
    /// Subscribers get a message before its commit.
    MessagesFollowTheirCommit,
    /// An event that is older than a client's read ends the tracking of its key.
    OldEventsLeaveEntries,
    /// A client's read counts as confirmed before its node has the earlier events.
    ReadsAwaitEarlierEvents,
    /// A script uses keys that its client's token doesn't reach.
    ScriptsKeepToPrefixes,
    /// A gateway repeats a run under a new idempotency key.
    RepeatsKeepTheirKey,
    /// A gateway lets primaries forget the replies of runs that it may still repeat.
    OnlyAnsweredRunsAreSettled,
    /// A script that may have killed its primary is run on the next copy.
    UnprovenScriptsRunOnce,
    /// A repeat that changes nothing isn't remembered, so a late first attempt is still executed.
    RepeatsAreRemembered,
    /// No put-back: a job is lost if its worker's node dies between the commit of the pop and the socket.
    UndeliveredJobsGoBack,
    /// The jobs that a dead node was to deliver stay held for ever.
    AbandonedHoldsGoBack,
    /// Time confirms a job although a node has failed beside its pop, and with it perhaps the worker's note.
    FaultsCastDoubt,
    /// Time confirms a job although its worker's note may have been refused.
    RefusalsCastDoubt,
    /// The planned stop of a node without Redis clients puts delivered jobs back, and they run twice.
    ClientlessStopsCastNoDoubt,
    /// A node that gets a Redis client while it stops doesn't say so, and a job is lost with that client's note.
    LateClientsCastDoubt,
    /// A close confirms a job at once, before the node can know why its worker has closed.
    ClosesConfirmNothing,
    /// Time confirms a job whose note still waits behind other writes, and may be refused.
    ConfirmationsAwaitWrites,
    /// A confirmation that waits behind other writes becomes a put-back, and the job runs twice.
    WaitingConfirmationsStay,
    /// The primary puts back a job whose confirmation has to wait for ten seconds, and the job runs twice.
    HoldsAreRenewed,
    /// A full node refuses the notes of workers, so its queue never drains.
    HoldsLendRoom,
    /// A lost wake-up: a push between "nothing yet" and the wait wakes nobody.
    WaitsLookAtTheirKeys,
    /// A late attempt is executed although its reply was forgotten.
    SettledRunsAreRefused,
    /// The replies for patient clients are forgotten as soon as others.
    PatientRepliesStay,
    /// A read hides the expired fields of a hash by the primary's clock, before their deletes are committed.
    ExpiredFieldsAreCommitted,
    /// Keys expire by the primary's clock although their database follows a Redis.
    FollowedKeysStay,
    /// A follower's batch is applied whatever mark its database has.
    BatchesCheckTheirMarks,
    /// Writes are judged while a packed run isn't applied yet, without its changes.
    WritesAwaitPackedRuns,
    /// A packed run leaves the rows of the collections that it has replaced.
    PackedRunsDropRows,
    /// Reads at backups and survivors don't look into packed changes.
    ReadsSeePackedChanges,
    /// A `WATCH` of a missing key misses that a packed run has created and deleted it.
    WatchesSeePackedRuns,
    /// Only the primary knows the cursors of `SCAN`, so a failover begins a listing again.
    CopiesKnowCursors,
    /// A new copy doesn't get the stored replies.
    CopiesGetStoredReplies,
    /// A run is answered before the changes that it has read are committed.
    RepliesAwaitWhatTheySaw,
    /// Other writes are executed while a script has its turn.
    WritesAwaitTheTurn,
    /// A partition with many uncommitted effects refuses further writes, so a flood gets errors.
    WritesAwaitCommits,
    /// Commands get new time while their partition commits nothing, so their clients wait for a minute.
    StalledQueuesRefuse,
    /// The confirmation of a job, or the repeat of a run, uses up its time behind other writes.
    SettlementsAndRepeatsGoFirst,
    /// The repeat of a committed run waits behind other writes, so its outcome stays unknown.
    StoredRepliesSkipTheQueue,
    /// A run that was kept busy gets a new number although an attempt may have been executed.
    RunsInDoubtKeepTheirNumber,
    /// The feed shows one change for several pipelined transactions on a key.
    TransactionsStayApart,
    /// A key that a script has read expires or is evicted during its turn.
    TurnsPinTheirKeys,
    /// `WATCH` misses a key that came and went.
    WatchesSeeDeletes,
    /// One hold of a shard's lock executes any number of commands.
    HoldsAreBounded,
    /// Conditional writes are refused without a lease.
    RefusalsNeedLease,
    /// A lease counts from the arrival of its grant, not from the request.
    LeaseCountsFromRequest,
    /// A node gets a lease while the entry that declares it down is under way.
    NoLeaseForDyingNodes,
    /// A leader that hears no majority declares nodes dead.
    DeathNeedsMajority,
    /// A node with a stalled stream keeps its partitions.
    StreamsMustMove,
    /// A node's heartbeat acks count as its answers on the stream plane.
    StreamsAnswerForThemselves,
    /// A node that gets too little CPU time stays in the in-sync sets.
    StarvingNodesLeave,
    /// A node that fails again and again returns at once each time.
    FailingNodesReturnLater,
    /// A primary doesn't wait for a copy that it has proposed to expel.
    EvictedCopiesAckUntilCommitted,
    /// A primary expels other nodes although its own stream may be dead.
    EvictionNeedsProof,
    /// Unresponsive nodes replace each other without end.
    ReplacementsGetTime,
    /// Writes stop until the next node comes or goes, because the only replacement was late once.
    LateReplacementsReturn,
    /// Leadership is handed over while leases run.
    TransferAwaitsLeases,
    /// A node is declared dead while its lease runs.
    DeathAwaitsLease,
    /// A node acts on a message to an earlier incarnation.
    MessagesNameIncarnation,
    /// A node acts on a message from an earlier generation.
    MessagesNameGeneration,
    /// A repeated signed datagram counts again.
    DatagramsCountOnce,
    /// A restarted process keeps its old identity.
    ProcessesHaveNewIdentities,
    /// A majority of the processes founds a cluster.
    FoundingNeedsAll,
    /// A change of an in-sync set applies to a newer record than it was made for.
    ChangesFitTheRecord,
    /// A restarted process stays in the in-sync sets.
    RestartLeavesInSyncSets,
    /// A record doesn't change when a learner's process has restarted.
    RestartChangesTheRecord,
    /// A learner is made primary.
    PrimaryIsInSync,
    /// A write that was forwarded to a dead node is sent to another one.
    WritesAreForwardedOnce,
    /// A page of a listing is given out before all partitions are covered.
    PagesCoverAllPartitions,
    /// A node executes requests that waited in its sockets, however old they are.
    LateRequestsAreDropped,
    /// A copy from the reserve becomes primary although acknowledged writes may be missing.
    ReserveHasAckedWrites,
    /// A primary from the reserve serves before it has the newer writes of the other copies.
    ReserveCatchesUp,
    /// A primary from the reserve applies uncommitted writes key by key, also those that a later primary has dropped.
    ReserveKeepsOneHistory,
    /// A copy of the reserve that is interrupted keeps only a part of another copy's newer data.
    ReserveMergesWholeCopies,
    /// A primary from the reserve goes by its own history, without asking the other copies for theirs.
    ReserveComparesHistories,
    /// A copy that is called back and declared down at once forgets its uncommitted writes.
    CalledBackCopiesStayInReserve,
    /// A late copy replaces its records by a scan before it has the new primary's uncommitted writes.
    ScansFollowTheStream,
    /// A new primary commits writes of earlier epochs before its own first effect.
    LeftoversCommitWithEpochStart,
    /// A late copy repeats a part of the writes that it has applied, and so undoes the later ones.
    LateCopiesRepeatAllOrNothing,
    /// A late copy is emptied when it becomes a learner.
    LateCopiesAreKept,
    /// A node votes twice in a term.
    OneVoteATerm,
    /// A node votes despite its promise.
    PromisesHold,
    /// A vote goes to a candidate whose log is behind.
    VotesNeedNewestLog,
    /// A candidate raises its term without a pre-vote.
    PreVoteFirst,
    /// A leader that has lost its quorum doesn't step down.
    LeaderNeedsQuorum,
    /// A leader with a dead stream plane doesn't step down.
    LeaderNeedsStreams,
    /// A leader that gets no answers on the stream plane goes on, because heartbeat acks commit its entries.
    LeaderNeedsStreamAnswers,
    /// Half of the voters count as a quorum.
    QuorumIsMajority,
    /// Learners count when an entry is committed.
    OnlyVotersCommit,
    /// During a joint change, the new voters decide alone.
    JointNeedsBothMajorities,
    /// A change of members begins before the previous one is committed.
    OneChangeAtATime,
    /// A leader changes members before it has committed an entry of its own term.
    ChangesNeedOwnEntry,
    /// An entry of an earlier term is committed by counting its copies.
    CommitsCountOwnTerm,
    /// A follower takes over the commit index beyond the entries that it shares with the leader.
    CommitsEndAtMatch,
    /// Entries are appended although the entry before them differs.
    AppendsMatchTheLog,
    /// Entries that differ from the leader's are kept.
    ConflictingEntriesGo,
    /// An old heartbeat counts again.
    HeartbeatsCountOnce,
    /// Heartbeat numbers start again when a peer returns in the same term.
    HeartbeatNumbersRise,
    /// A write is acknowledged before the copies have it.
    AckAfterCopies,
    /// A write is acknowledged with fewer copies than configured.
    WritesNeedMinCopies,
    /// A write is acknowledged before all counting learners have it.
    CountingLearnersAck,
    /// A new primary serves before its epoch has begun.
    ServeAfterEpochStart,
    /// A primary doesn't wait for learners that it has proposed for the in-sync set.
    ProposedCopiesAck,
    /// A learner is proposed for the in-sync set before its scan has ended.
    LearnersFinishTheirScan,
    /// A new primary compares histories by number alone, not by epoch.
    HistoriesMatchByEpoch,
    /// A backup appends effects although the one before them differs.
    EffectsMatchTheHistory,
    /// A copy follows the primary of an earlier epoch.
    NewestEpochCounts,
    /// A version follows the clock although a higher one exists.
    VersionsRise,
    /// A stale read shows an uncommitted write.
    StaleReadsAreCommitted,
    /// Backups keep no ring of committed effects.
    EveryCopyHasRing,
    /// A node with viewers doesn't notice missing changes.
    FeedGapsAreNoticed,
    /// A node with viewers doesn't ask again for a stream whose beginning it has missed.
    FeedStreamsHaveHeads,
    /// A lost partition that starts over numbers its effects from 1.
    NumbersRiseAfterLoss,
    /// A primary closes versions up to its clock although earlier writes are uncommitted.
    VersionsCloseAfterCommit,
    /// A new primary doesn't know the idempotency keys of earlier writes.
    PrimaryKnowsIdempotencyKeys,
    /// A learner doesn't get the idempotency keys of earlier writes.
    LearnersGetIdempotencyKeys,
    /// A scanned record replaces a newer one from the live stream.
    NewerRecordsStay,
    /// Deletes during a scan are forgotten at once.
    ScansRememberDeletes,
    /// A scan or another copy brings records back that a flush has removed.
    ScansRememberFlushes,
    /// Keys are read and judged as if an uncommitted flush of their database weren't there.
    PendingFlushesCount,
    /// A primary from the reserve lets a flush remove newer records that have reached it earlier.
    NewerRecordsOutliveFlushes,
    /// A flush that came to nothing keeps the primary's records out of a late copy.
    RefillsReplaceFlushes,
    /// A former primary is expelled while its old lease runs.
    FormerLeaseEndsFirst,
    /// A former primary gets a valid lease before it knows that it was replaced.
    FormerPrimaryKnowsFirst,
    /// A former primary leaves the in-sync set before its successor serves.
    SuccessorServesFirst,
    /// A primary accepts writes while it gives the partition back.
    NoWritesWhileGivingBack,
    /// Keys are hashed anew when the cluster's level rises.
    KeysStayInPlace,
    /// A member may get a part of an atomic batch, and keep that as the next primary.
    BatchesTravelWhole,
    /// A batch is ordered whose effects fit into no frame.
    EffectsFitIntoFrames,
    /// A process that doesn't know the cluster's level is let in.
    MembersKnowTheLevel,
    /// A node that was paused acts at once on an old request for a forced recovery.
    WokenNodesWait,
    /// A message of a new level shares a datagram with one that older nodes need.
    MessagesAwaitTheLevel,
    /// A rule counts before all nodes know it.
    RulesAwaitTheLevel,
    /// A partition is given to a target primary that isn't in sync.
    GiveBackToInSync,
    /// A stopping node is let go while it still leads partitions.
    StoppingNodesLeadNothing,
    /// A stopping node is let go although the others are no majority.
    StopsLeaveMajority,
    /// A node that was let go gets its roles back.
    StoppedNodesStayAway,
    /// A stopping node ends because it was found silent, without being let go.
    StopsNeedPermission,
    /// A vote is removed although the quorum then depends on stopping nodes.
    QuorumWithoutStoppingNodes,
    /// A stopping node takes a vote along without which the others have no majority.
    StoppingNodesYieldVotes,
    /// Partitions count as complete although the lost nodes may have gone on without the survivors.
    CompleteNeedsEveryQuorum,
    /// Survivors go on by themselves although the lost voters may still run.
    LostVotersHaveEnded,
    /// A silent node loses its vote although the majority doesn't get smaller.
    LostVotesShrinkQuorum,
    /// A value is evicted although a write of its key isn't committed.
    PendingValuesStay,
    /// A value without an expiry is evicted although the settings allow that only for those with one.
    LastingValuesStay,
    /// A partition loses values although another one of its shard has older ones.
    OldestPartitionEvicts,
    /// A shard evicts its values although another one of its node has older ones.
    OtherShardsEvict,
    /// A node evicts the values that it leads although it backs up older ones.
    OtherNodesEvict,
    /// A sample for an eviction has only neighbouring keys.
    SamplesAreSpread,
    /// A write is refused although values can be evicted in a moment.
    WritesAwaitRoom,
    /// A node accepts writes although its process is near its real limit.
    ResidentSizeCounts,
    /// A cache evicts for as long as a process is near its real limit, and ends up empty.
    StrainedCachesKeepTheirSize,
    /// Primaries send a node more than it has room for before it can say that it is full.
    PrimariesKeepPace,
    /// A run replaces more values at once than its processes have room for beside the old ones.
    OverwritesNeedRoom,
    /// Large overwrites go faster than the pace, because they add no data.
    OverwritesKeepPace,
    /// Near the real limit, small overwrites go faster than the pace, although values of another size take new pages.
    RewritesKeepPaceNearLimit,
    /// A node's clients keep the memory that they have borrowed, although the pop of a large job waits for it.
    PopsRecallLoans,
    /// Commands that a full node allows, such as `EXPIRE`, add data although its process has no room.
    AllGrowthNeedsRoom,
    /// A node forwards large requests without regard to their receiver's room.
    ForwardsNeedRoom,
    /// A run is refused for the sake of memory that is already freed.
    RunsAwaitFreedMemory,
    /// While a backup stalls, a primary keeps a long reply for each reader of an uncommitted write.
    WaitingRepliesAreBounded,
    /// A node is filled with a part of a copy that it has no room for.
    CopiesMustFit,
    /// A node uses its whole budget, and has no room left for the copies of a dead node.
    DataElsewhereCounts,
    /// A digest still contains deleted records.
    DigestsDropDeleted,
    /// Copies are compared although they have applied different writes.
    CompareEqualHistories,
    /// A damaged record is sent to a learner.
    ScansSendSoundRecords,
    /// A primary repairs a backup without checking its own record.
    RepairsAreVerified,
    /// A repair is applied on arrival, not in its order among the writes.
    RepairsKeepOrder,
    /// A read returns a record that is known to be damaged.
    DamagedRecordsAreHidden,
    /// A node that doesn't lead answers reads from its copy of a partition that another node leads.
    OnlyLeaderReadsBackups,
    /// A leader answers reads from a copy that isn't in sync.
    LeaderReadsInSync,
    /// A leader answers reads from its backup although a write to the key may be uncommitted.
    LeaderReadsCommitted,
    /// A leader decides from its backup whether a value has expired.
    PrimaryDecidesExpiry,
    /// A primary reports by its clock that a value has expired.
    ExpiryIsCommitted,
    /// A leader sends a decision to other nodes before its own shards know it.
    OwnShardsKnowFirst,
    /// A journal gets the effects of a transaction as they are applied, and may end between them.
    JournalsHaveWholeWrites,
    /// A copy that was just filled begins a journal snapshot while its table is ahead of its position.
    JournalSnapshotsAwaitTheFill,
    /// A journal snapshot that has ended gets the effects of the next one.
    EndedSnapshotsStayAsTheyAre,
    /// A backup's checkpoint claims writes that it has only in its tail.
    CheckpointsAwaitCommits,
    /// A node writes checkpoints without knowing that it is still in sync.
    CheckpointsNeedTheNewestState,
    /// A rewrite deletes the old file before the new journal snapshots are on the disk.
    SnapshotsAwaitSuccessors,
    /// The journal snapshot of a partition that has moved is given up before its new nodes have it on their disks.
    MovedSnapshotsAwaitDisks,
    /// The files that a node has loaded are deleted before their successors are on a disk.
    LoadedFilesAwaitSnapshots,
    /// After a founding, a journal has no write until the new journal snapshots are whole.
    LoadedCopiesAreContinued,
    /// A journal snapshot that continues a loaded copy counts as its successor.
    ContinuedCopiesStay,
    /// A start reads pages from the cache that a failed sync has never written, and continues copies that the disk lacks.
    StartsReadTheDisk,
    /// A file counts as being on the disk, although its sync has failed when it was read.
    UnsyncedFilesAreNotOnDisk,
    /// A copy is dropped whole if its replay can't read all that the first pass has found.
    UnreadableCopiesFallBack,
    /// A kept file counts as complete if the power was cut before its new name was on the disk.
    LoadedFilesAreOutdated,
    /// A journal that has fallen behind, or is damaged, counts as proof of when the cluster ended.
    LateJournalsAreNoWitnesses,
    /// A cluster is founded by itself with the journals of a minority.
    JournalsNeedMajority,
    /// A cluster is founded by itself with journal snapshots of any age.
    StaleSnapshotsNeedOperator,
    /// The time for which a cluster has run on without its journals counts for the age of no journal snapshot.
    UnwitnessedTimeCounts,
    /// All journal snapshots of a partition count as equal.
    LongestSnapshotCounts,
    /// Positions of different clusters are compared.
    LaterClustersOutrank,
    /// After a power cut, versions go on right above those in the files.
    VersionsLeapAfterLoss,
    /// Two foundings with the same files begin with the same versions.
    UnrecordedRunsCount,
    /// After two cuts in a row, data is called complete up to a time before which the first one has lost writes.
    EarlierLossesCount,
    /// Times to live stand still while no node runs.
    OutagesCountForExpiry,
    /// The survivors of a lost majority wait for an operator, although the others are back with their journals.
    SurvivorsJoinJournals,
    /// The voters shrink although a promise is in force, so a minority leads on while the majority founds a cluster.
    SilentNodesKeepVotes,
    /// The founders become the only voters, so the promise ends, and the next fault needs an operator.
    AbsentFoundersGetPlaceholders,
    /// A cluster serves although most disks know nothing of it, and a later founding revives the run before.
    FoundersPromiseFirst,
    /// A journal on a full disk passes for one that reaches to the end.
    FailedJournalsDeleteTheirPromise,
    /// A journal on a read-only disk passes for one that reaches to the end, although another journal knows better.
    JournalsNameLateOnes,
    /// A node that was paused tells the others that its disk has confirmed nothing meanwhile.
    PausesAreNoDiskTrouble,
    /// A survivor begins a generation alone while the others found a cluster.
    PromisesRuleOutGenerations,
    /// A founding waits for an operator although the absent node is back with its copies.
    AbsentNodesJoinFoundings,
    /// A founder stays alone in a cluster that never began, while the others have founded the next one.
    FoundersLeaveFailedFoundings,
    /// Nodes are added before most disks know that, and a majority of the earlier nodes founds a second cluster.
    VoterChangesAwaitPromises,
    /// The files of a run that ended at once make the cluster wait for an operator.
    HigherRunsWin,
    /// The nodes that an operator has left out outrank the forced run, and nobody is asked.
    ForcedRunsLeap,
    /// A restarted node gives up its files for any cluster that lets it in.
    FilesYieldOnlyToSuccessors,
    /// A member that has lost its leader for a while leaves for a forced cluster.
    MembersYieldOnlyToSuccessors,
    /// A node that hears nothing any more passes for a running rival, because its last claim named a leader.
    ClaimedLeadersExpire,
    /// A node that has joined a founding at its last moment gives up its files, which nobody has looked at.
    LateJoinersJudgeTheFounding,
    /// A cluster that one node has forced from its old files passes for the successor of the healthy one.
    ForcesNeedMajority,
    /// After a restart, a forced cluster passes for one that was never forced.
    FoundingsHandOnTheForce,
    /// Survivors that have removed the other nodes and restarted pass for the successor of those.
    RecoveriesBecomeForces,
    /// A cluster that was forced below level 7, or recovered without a majority, passes for one that was never forced.
    LeapsShowUnrecordedForces,
    /// Nodes found their cluster again while a forced one serves.
    NoFoundingBesideRivals,
    /// When all nodes restart, the files of a forced node win against those of the majority, and nobody is asked.
    FirstLeadersCompareForces,
    /// Two clusters that both have leaders never hear of each other.
    MembersCallAbsentNodes,
    /// A node rejoins the cluster that an operator has just told it to give up.
    GivenUpClustersAreShunned,
    /// A majority that serves gives up its data for a generation that a cut-off node has begun.
    LedMembersKeepTheirGeneration,
    /// A majority gives up its data for a later generation if it first hears of that during an election.
    MembersAwaitTheirLeader,
    /// A member that has served beside a later generation follows it after a few seconds without a leader.
    RefusedGenerationsStayRefused,
    /// A node whose cluster has gone on without the survivor of a later generation gives up its newer writes.
    DroppedSurvivorsMakeRivals,
    /// A restarted node gives up its files for any generation of its cluster, or its shutdown snapshot for any cluster.
    FilesKeepTheirSide,
    /// A forced cluster or generation takes in each restarted node of its rival, until the rival has lost its data.
    ForcedSidesAdmitNoEmptyNode,
    /// When all nodes restart, the files of a later generation win against those of a majority, and nobody is asked.
    FirstLeadersCompareGenerations,
    /// When all nodes restart, clocks choose between the shutdown snapshots of two clusters that are both complete.
    CompleteSnapshotsAreRivals,
    /// A side that loses its leader as its nodes give way no longer names its rival, so the rest of it can't give way.
    RivalsOutlastTheLeader,
    /// The rest of a side that is being given up begins a generation, and takes the nodes back that have given way.
    RivalsRuleOutGenerations,
    /// Files that an operator has chosen against stay in use, or are deleted.
    GivenUpFilesAreSetAside,
    /// Restarted nodes found a cluster while a survivor still reads its journal, and the survivor's newest writes are lost.
    FoundersAwaitSurvivors,
    /// Which keys are evicted depends only on the node's setting, and not on that of their database.
    DatabasesHaveOwnRules,
    /// Replicas go on evicting by the rules of their start, after an operator has changed those.
    ReplicasTakeNewRules,
    /// A drained node gets no data, even if deaths have left too few other nodes for `min_copies`.
    NeededNodesStopDraining,
    /// All owners of a partition may lie in one zone.
    OwnersSpanZones,
    /// After a death, the copies of a partition stay in one zone, although another zone has a node.
    StandInsSpanZones,
    /// The status says `all full` while the copies of a partition still share a zone.
    FullCopiesSpanZones,
    /// Zones change although the file of a running node has others.
    FilesAgreeOnLayout,
    /// A node is chosen as the primary of databases that it has no room for.
    ChosenPrimariesFit,
    /// A cache below its own limit loses keys to a neighbour, although the limits of both fit into the node.
    FittingLimitsKeepTheirKeys,
    /// The workers of a queue take the memory that another database's limit claims.
    WorkersRespectClaims,
    /// A journal that was behind never gets its promise back while its node knows no leader.
    JournalsCatchUpWithoutLeaders,
    /// A founder becomes a learner if the first message of another founder overtakes that founder's announcement.
    FoundersStayVoters,
    /// A founding leaves out a node that was being removed, although only that node has some partition.
    LastHoldersStay,
    /// A copy that has left the in-sync set continues unasked, and the writes of the remaining nodes are lost.
    OnlyCurrentCopiesContinue,
    /// The old snapshot of a node that was filled again passes for current.
    CopiesCountFromTheirEntry,
    /// A volume that was rolled back passes for current, although the cluster knows of later checkpoints.
    CopiesReachKnownCheckpoints,
    /// A journal that is behind passes for current, although `WAITAOF` no longer waits for it.
    LaggingJournalsAreNotCurrent,
    /// A partition waits for an operator after a second power cut, although the copy that it began with is still there.
    TakenCopiesStayCurrent,
    /// A partition waits for ever, although a node with a current copy has returned.
    CurrentCopiesRevive,
    /// A restarted node lets the next one stop before its own copies are on its disk.
    ReadinessAwaitsTheDisk,
    /// A node that was ready ceases to be so whenever it gets a new copy.
    ReadinessOutlastsNewCopies,
    /// After a power cut no node is ready until its disk has its refilled copies.
    FoundersAwaitNoDisk,
    /// The status says `all full` while some copies are on no disk.
    FullStatusAwaitsDisks,
    /// A rolling restart waits for ever for a disk that has failed.
    TroubledDisksAreNotAwaited,
    /// The old copies of a partition that moves are dropped before any new one is on a disk.
    StandInsAwaitDisks,
    /// A stand-in waits for ever for a node whose journal was turned off.
    AbsentJournalsAreReported,
    /// A partition continues from a journal, although a last holder with every write in its memory is heard.
    PartitionsAwaitHeardSurvivors,
    /// A survivor drops its copies in memory if it has to leave a second cluster before that has taken them.
    SurvivorsKeepTheirCopies,
    /// One node that hears nothing keeps a majority from founding a cluster.
    FoundersHearEachOther,
    /// All nodes run and half of them have their journals, but the cluster waits for an operator.
    HalfSufficeAsWitnesses,
    /// `WAITAOF` skips a dead node before a majority has recorded that its copies aren't current.
    ConfirmationsAwaitRecordedExits,
    /// `WAITAOF` confirms the last writes to a partition that waits for its holders.
    WaitingPartitionsCastDoubt,
    /// A write is confirmed by a checkpoint from after a revival that has dropped it.
    RevivalsCastDoubt,
    /// A confirmation skips a holder whose journal doesn't have its new copy yet.
    ConfirmationsAwaitNewHolders,
    /// A write is confirmed although the journals of all its holders are behind.
    ConfirmationsNeedACurrentDisk,
    /// A node answers a request for a sync with a checkpoint from before that request.
    SyncAnswersAwaitLaterCheckpoints,
    /// The late answer to one request for a sync passes for the answer to a later one.
    SyncAnswersNameTheirRequest,
    /// A client that one round of syncs hasn't satisfied waits for the timers.
    SyncRoundsAreRepeated,
    /// A checkpoint that clients wait for waits itself, until a timer tells the backups what is committed.
    WaitersHastenCommitNotices,
    /// Restarted nodes without a majority answer no reads.
    LoadedCopiesAnswerReads,
    /// Files with writes that the cluster has gone on without are deleted.
    NewerFilesAreSetAside,
    /// A file stays for ever if a slow sync confirms its snapshot of a partition that has moved away meanwhile.
    LateSnapshotsAreReleased,
    /// Keys that were loaded under a clock that was behind live on after the clock is set.
    LoadedDeadlinesFollowTheClock,
    /// Nodes that find only each other's files found an empty cluster.
    ForeignFilesCount,
    /// A node deletes the files of an earlier cluster while a majority could still found another one from that cluster.
    AncestorsAwaitRecordedFoundings,
}

#[cfg(feature = "sim")]
mod switch {
    use std::cell::Cell;

    use super::Rule;

    thread_local! {
        static BROKEN: Cell<Option<Rule>> = const { Cell::new(None) };
    }

    impl Rule {
        /// All rules except those below, each with its heading in `docs/internals/protocol.md`.
        pub const ALL: [(Self, &'static str); 92] = [
            (Self::RulesAwaitTheLevel, "Levels"),
            (Self::LateCopiesAreKept, "Late copies"),
            (Self::ReserveHasAckedWrites, "Late copies"),
            (Self::ReserveCatchesUp, "Late copies"),
            (Self::ReserveKeepsOneHistory, "Late copies"),
            (Self::ReserveComparesHistories, "Late copies"),
            (Self::KeysStayInPlace, "Levels"),
            (Self::MembersKnowTheLevel, "Levels"),
            (Self::MessagesAwaitTheLevel, "Levels"),
            (Self::EvictedCopiesAckUntilCommitted, "In-sync sets"),
            (Self::EvictionNeedsProof, "In-sync sets"),
            (Self::ReplacementsGetTime, "In-sync sets"),
            (Self::DeathNeedsMajority, "Failed nodes"),
            (Self::StreamsMustMove, "Failed nodes"),
            (Self::StreamsAnswerForThemselves, "Failed nodes"),
            (Self::TransferAwaitsLeases, "Leadership transfer"),
            (Self::ReadsNeedLease, "Reads"),
            (Self::OnlyLeaderReadsBackups, "Reads at the leader"),
            (Self::LeaderReadsInSync, "Reads at the leader"),
            (Self::LeaderReadsCommitted, "Reads at the leader"),
            (Self::RefusalsNeedLease, "Reads"),
            (Self::LeaseCountsFromRequest, "Leases"),
            (Self::NoLeaseForDyingNodes, "Leases"),
            (Self::DeathAwaitsLease, "Failed nodes"),
            (Self::MessagesNameIncarnation, "Identity"),
            (Self::DatagramsCountOnce, "Secrets and certificates"),
            (Self::ProcessesHaveNewIdentities, "Identity"),
            (Self::FoundingNeedsAll, "Founding"),
            (Self::ChangesFitTheRecord, "In-sync sets"),
            (Self::RestartLeavesInSyncSets, "Identity"),
            (Self::PrimaryIsInSync, "New copies"),
            (Self::WritesAreForwardedOnce, "Requests"),
            (Self::PagesCoverAllPartitions, "Reads"),
            (Self::OneVoteATerm, "Elections"),
            (Self::PromisesHold, "Elections"),
            (Self::VotesNeedNewestLog, "Elections"),
            (Self::PreVoteFirst, "Elections"),
            (Self::LeaderNeedsQuorum, "Elections"),
            (Self::LeaderNeedsStreams, "Elections"),
            (Self::QuorumIsMajority, "Elections"),
            (Self::LostVotesShrinkQuorum, "Votes"),
            (Self::OnlyVotersCommit, "Entries"),
            (Self::JointNeedsBothMajorities, "Votes"),
            (Self::OneChangeAtATime, "Votes"),
            (Self::ChangesNeedOwnEntry, "Votes"),
            (Self::CommitsCountOwnTerm, "Entries"),
            (Self::CommitsEndAtMatch, "Entries"),
            (Self::AppendsMatchTheLog, "Entries"),
            (Self::ConflictingEntriesGo, "Entries"),
            (Self::HeartbeatsCountOnce, "Elections"),
            (Self::HeartbeatNumbersRise, "Elections"),
            (Self::AckAfterCopies, "Writes"),
            (Self::WritesNeedMinCopies, "Writes"),
            (Self::CountingLearnersAck, "Writes"),
            (Self::ServeAfterEpochStart, "New primary"),
            (Self::ProposedCopiesAck, "In-sync sets"),
            (Self::LearnersFinishTheirScan, "New copies"),
            (Self::HistoriesMatchByEpoch, "New primary"),
            (Self::EffectsMatchTheHistory, "New primary"),
            (Self::NewestEpochCounts, "New primary"),
            (Self::VersionsRise, "Writes"),
            (Self::PrimaryKnowsIdempotencyKeys, "Idempotency keys"),
            (Self::LearnersGetIdempotencyKeys, "Idempotency keys"),
            (Self::NewerRecordsStay, "New copies"),
            (Self::ScansRememberDeletes, "New copies"),
            (Self::StaleReadsAreCommitted, "Reads"),
            (Self::FormerPrimaryKnowsFirst, "Giving partitions back"),
            (Self::GiveBackToInSync, "Giving partitions back"),
            (Self::StoppingNodesLeadNothing, "Planned stops"),
            (Self::DigestsDropDeleted, "Anti-entropy"),
            (Self::CompareEqualHistories, "Anti-entropy"),
            (Self::FailedStepsAreUndone, "Runs"),
            (Self::MessagesFollowTheirCommit, "Publish and subscribe"),
            (Self::OldEventsLeaveEntries, "Client tracking"),
            (Self::ReadsAwaitEarlierEvents, "Client tracking"),
            (Self::ScriptsKeepToPrefixes, "Runs"),
            (Self::RepeatsKeepTheirKey, "Runs"),
            (Self::OnlyAnsweredRunsAreSettled, "Runs"),
            (Self::UnprovenScriptsRunOnce, "Runs"),
            (Self::RepliesAwaitWhatTheySaw, "Runs"),
            (Self::WritesAwaitTheTurn, "Runs"),
            (Self::TurnsPinTheirKeys, "Runs"),
            (Self::WatchesSeeDeletes, "Runs"),
            (Self::HoldsAreBounded, "Runs"),
            (Self::PendingFlushesCount, "Databases"),
            (Self::DraftsSeePendingRows, "Collections"),
            (Self::ReplacedHeadsDropTheirRows, "Collections"),
            (Self::SlicesAreNotServed, "Collections"),
            (Self::EveryCopyHasRing, "Feed"),
            (Self::FeedGapsAreNoticed, "Feed"),
            (Self::FeedStreamsHaveHeads, "Feed"),
            (Self::VersionsCloseAfterCommit, "Feed"),
        ];

        /// Only `crates/sim/tests/clusters/targets.rs` notices these. Two need a lease longer than the time after which
        /// a copy is expelled, or a change of the roster at the right moment. With the third, clients get `unknown`,
        /// which most seeds of the simulator cause anyway.
        pub const OF_TARGETS: [Self; 3] =
            [Self::FormerLeaseEndsFirst, Self::SuccessorServesFirst, Self::NoWritesWhileGivingBack];

        /// Rules of reads at the leader that the simulator can't notice. The first needs two clocks that are read at
        /// the same moment, and `crates/core/src/replica/tests/reads.rs` notices it. The second has no effect if a
        /// node's parts are told one after the other in no time, and `tests/servers/authentication/cores.rs` notices
        /// it.
        pub const OF_LEADER_READS: [Self; 2] = [Self::PrimaryDecidesExpiry, Self::OwnShardsKnowFirst];

        /// `crates/sim/tests/clusters/timing.rs` notices these. Nothing goes wrong, but everything is slow.
        pub const OF_TIMING: [Self; 2] = [Self::StarvingNodesLeave, Self::FailingNodesReturnLater];

        /// Rules of stopping nodes that only `crates/sim/tests/clusters/stopping.rs` notices. All data is right
        /// afterwards, but there is no leader, or a stopped process causes another failover.
        pub const OF_STOPPING: [Self; 4] = [
            Self::StopsLeaveMajority,
            Self::StoppedNodesStayAway,
            Self::StopsNeedPermission,
            Self::QuorumWithoutStoppingNodes,
        ];

        /// `tests/servers/authentication/pulses.rs` notices this. It needs a majority that seemed lost, is alive, and
        /// has gone through more terms than the survivors. Then two nodes may serve one partition, which the
        /// simulator's seeds must avoid.
        pub const OF_RECOVERY: [Self; 1] = [Self::MessagesNameGeneration];

        /// `crates/core/src/replica/tests/unresponsive.rs` notices this. No data is wrong, but writes stop for seconds.
        pub const OF_REPLACEMENTS: [Self; 1] = [Self::LateReplacementsReturn];

        /// `crates/sim/tests/clusters/membership/firewalls.rs` notices this. No data is wrong, but none can be written.
        pub const OF_FIREWALLS: [Self; 1] = [Self::LeaderNeedsStreamAnswers];

        /// `crates/sim/tests/clusters/membership/lost_majority.rs` notices these. They need more failures than the
        /// simulator's seeds allow.
        pub const OF_LOST_MAJORITY: [Self; 3] =
            [Self::StoppingNodesYieldVotes, Self::CompleteNeedsEveryQuorum, Self::LostVotersHaveEnded];

        /// `crates/core/src/control/state/tests.rs` notices this. It needs a process that ends while the proposal to
        /// count it is under way, and a successor that registers before the first one is declared down.
        pub const OF_LIVES: [Self; 1] = [Self::RestartChangesTheRecord];

        /// `crates/sim/tests/clusters/simulation.rs` notices this. It needs two clocks that drift for minutes, and a
        /// primary that dies just after a client was told that a value has expired.
        pub const OF_EXPIRY: [Self; 1] = [Self::ExpiryIsCommitted];

        /// `crates/sim/tests/clusters/simulation.rs` notices this. It needs a process that is paused for longer than
        /// idempotency keys are remembered.
        pub const OF_WAITING: [Self; 1] = [Self::LateRequestsAreDropped];

        /// `crates/core/src/replica/tests/batch.rs` notices these. They need batches of megabytes.
        pub const OF_BATCHES: [Self; 2] = [Self::BatchesTravelWhole, Self::EffectsFitIntoFrames];

        /// `crates/core/src/replica/tests/reserve.rs` notices these. Each needs a second failure within a round trip.
        pub const OF_RESERVE: [Self; 4] = [
            Self::CalledBackCopiesStayInReserve,
            Self::ScansFollowTheStream,
            Self::LeftoversCommitWithEpochStart,
            Self::LateCopiesRepeatAllOrNothing,
        ];

        /// `crates/sim/tests/clusters/runs.rs` notices these. They need an attempt that is overtaken by its repeat, or a
        /// repeat at a copy that was filled since the first attempt.
        pub const OF_RUNS: [Self; 3] =
            [Self::RepeatsAreRemembered, Self::SettledRunsAreRefused, Self::CopiesGetStoredReplies];

        /// `crates/core/src/replica/tests/databases.rs` notices these, the first two also in the simulation of one
        /// partition.
        pub const OF_FLUSHES: [Self; 4] = [
            Self::ScansRememberFlushes,
            Self::PendingFlushesCount,
            Self::NewerRecordsOutliveFlushes,
            Self::RefillsReplaceFlushes,
        ];

        /// `crates/core/src/replica/tests/collections.rs` notices these. They need a chunk that is overtaken, a failure within
        /// a fraction of a millisecond, or a loss.
        pub const OF_COLLECTIONS: [Self; 7] = [
            Self::DropsTravelWithTheirHeads,
            Self::ScansRememberDeletedRows,
            Self::DroppedRowsStayAway,
            Self::PrimariesEndTheirSlices,
            Self::PartialCollectionsAreNamed,
            Self::SalvageFollowsMovedHeads,
            Self::LearnersInheritTheSalvage,
        ];

        /// Rules of the feed. `crates/sim/tests/clusters/feed.rs` breaks them, too, because all its clusters have
        /// returning viewers. Only that test notices a breach of `NumbersRiseAfterLoss`, because an operator has to run
        /// `accept-loss` first.
        pub const OF_FEED: [Self; 5] = [
            Self::EveryCopyHasRing,
            Self::FeedGapsAreNoticed,
            Self::FeedStreamsHaveHeads,
            Self::NumbersRiseAfterLoss,
            Self::VersionsCloseAfterCommit,
        ];

        /// The rule that `crates/core/src/replica/tests/eviction.rs` breaks. To clients it looks as if the written
        /// value had been evicted.
        pub const OF_EVICTION: [Self; 1] = [Self::PendingValuesStay];

        /// `crates/sim/tests/clusters/eviction.rs` notices this where only values with an expiry may be evicted.
        pub const OF_EXPIRING_CACHES: [Self; 1] = [Self::LastingValuesStay];

        /// `crates/sim/tests/clusters/eviction.rs` notices these. They need a cache that is full.
        pub const OF_FULL_CACHES: [Self; 5] = [
            Self::OldestPartitionEvicts,
            Self::OtherShardsEvict,
            Self::OtherNodesEvict,
            Self::SamplesAreSpread,
            Self::WritesAwaitRoom,
        ];

        /// `crates/sim/tests/clusters/memory.rs` notices these. They need processes that are near their real limits.
        pub const OF_REAL_LIMITS: [Self; 13] = [
            Self::ResidentSizeCounts,
            Self::StrainedCachesKeepTheirSize,
            Self::PrimariesKeepPace,
            Self::OverwritesNeedRoom,
            Self::OverwritesKeepPace,
            Self::RewritesKeepPaceNearLimit,
            Self::PopsRecallLoans,
            Self::AllGrowthNeedsRoom,
            Self::ForwardsNeedRoom,
            Self::RunsAwaitFreedMemory,
            Self::WaitingRepliesAreBounded,
            Self::CopiesMustFit,
            Self::DataElsewhereCounts,
        ];

        /// `mutants --journals` notices these. They need disks, and power cuts.
        pub const OF_JOURNALS: [Self; 14] = [
            Self::UnrecordedRunsCount,
            Self::EarlierLossesCount,
            Self::CheckpointsAwaitCommits,
            Self::CheckpointsNeedTheNewestState,
            Self::SnapshotsAwaitSuccessors,
            Self::MovedSnapshotsAwaitDisks,
            Self::LoadedFilesAwaitSnapshots,
            Self::LoadedCopiesAreContinued,
            Self::ContinuedCopiesStay,
            Self::LongestSnapshotCounts,
            Self::LaterClustersOutrank,
            Self::VersionsLeapAfterLoss,
            Self::OutagesCountForExpiry,
            Self::SurvivorsJoinJournals,
        ];

        /// `crates/sim/tests/clusters/journal.rs` notices these. They need a failed sync, and a start without a reboot.
        pub const OF_FAILED_SYNCS: [Self; 3] =
            [Self::StartsReadTheDisk, Self::UnsyncedFilesAreNotOnDisk, Self::UnreadableCopiesFallBack];

        /// `crates/sim/tests/clusters/patience.rs` notices this. It needs a long outage.
        pub const OF_PATIENCE: [Self; 1] = [Self::PatientRepliesStay];

        /// `crates/sim/tests/clusters/large_runs.rs` notices these.
        pub const OF_LARGE_RUNS: [Self; 5] = [
            Self::WritesAwaitPackedRuns,
            Self::PackedRunsDropRows,
            Self::ReadsSeePackedChanges,
            Self::WatchesSeePackedRuns,
            Self::CopiesKnowCursors,
        ];

        /// `crates/sim/tests/clusters/expiring_fields.rs` notices this. It needs clocks that differ.
        pub const OF_FIELDS: [Self; 1] = [Self::ExpiredFieldsAreCommitted];

        /// `crates/sim/tests/clusters/following.rs` notices these. They need a follower of a Redis.
        pub const OF_FOLLOWING: [Self; 2] = [Self::FollowedKeysStay, Self::BatchesCheckTheirMarks];

        /// `crates/sim/tests/clusters/backups.rs` notices these.
        pub const OF_BACKUPS: [Self; 4] = [
            Self::BackupSnapshotsFollowChanges,
            Self::BackupSnapshotsFollowFlushes,
            Self::RingsAwaitBackupSnapshots,
            Self::BackupsHaveHeldJobs,
        ];

        /// `crates/sim/tests/clusters/jobs.rs` notices these. They need a job queue.
        pub const OF_JOBS: [Self; 3] =
            [Self::UndeliveredJobsGoBack, Self::AbandonedHoldsGoBack, Self::WaitsLookAtTheirKeys];

        /// The same test notices these. They need workers that note their jobs.
        pub const OF_NOTED_JOBS: [Self; 4] =
            [Self::FaultsCastDoubt, Self::ClosesConfirmNothing, Self::RefusalsCastDoubt, Self::HoldsLendRoom];

        /// The same test notices these when nodes without Redis clients stop.
        pub const OF_CLIENTLESS_STOPS: [Self; 2] = [Self::ClientlessStopsCastNoDoubt, Self::LateClientsCastDoubt];

        /// The same test notices these beside scripts that take seconds.
        pub const OF_WAITING_JOBS: [Self; 3] =
            [Self::WaitingConfirmationsStay, Self::HoldsAreRenewed, Self::ConfirmationsAwaitWrites];

        /// More rules of anti-entropy, which `crates/core/src/replica/tests/verify.rs` breaks. Each needs damage at a
        /// particular moment.
        pub const OF_ANTI_ENTROPY: [Self; 4] = [
            Self::ScansSendSoundRecords,
            Self::RepairsAreVerified,
            Self::RepairsKeepOrder,
            Self::DamagedRecordsAreHidden,
        ];
    }

    /// Runs `act` with one rule broken, on this thread only.
    pub fn with_broken<T>(rule: Rule, act: impl FnOnce() -> T) -> T {
        /// Restores the rule, even after a panic.
        struct Mend;
        impl Drop for Mend {
            fn drop(&mut self) {
                BROKEN.set(None);
            }
        }
        let _mend = Mend;
        BROKEN.set(Some(rule));
        act()
    }

    /// Whether this rule holds. Only tests can break it.
    #[must_use]
    pub fn is_enforced(rule: Rule) -> bool {
        BROKEN.get() != Some(rule)
    }
}

#[cfg(feature = "sim")]
pub use switch::{is_enforced, with_broken};

/// Whether this rule is enforced: always, in this build.
#[cfg(not(feature = "sim"))]
#[must_use]
pub const fn is_enforced(_: Rule) -> bool {
    true
}

/// Whether `condition` is true, as `rule` requires. Always true if a test has broken the rule.
#[must_use]
#[inline]
pub fn requires(rule: Rule, condition: bool) -> bool {
    condition || !is_enforced(rule)
}

/// Whether `condition` is true, which `rule` forbids. Always false if a test has broken the rule.
#[must_use]
#[inline]
pub fn forbids(rule: Rule, condition: bool) -> bool {
    condition && is_enforced(rule)
}
