//! The paths of `base` and `codec`.

mod base_limits {
    use jumpgate::base::limits::{
        BATCH_BYTES_MIN, BATCH_OPS_MAX, CONTENT_HEADERS_BYTES_MAX, CONTENT_TYPE_BYTES_MAX, DATAGRAM_BYTES_MAX,
        FEED_BYTES_MAX, FEED_EFFECTS_MAX, FRAME_BYTES_MAX, HOPS_MAX, KEY_BYTES_MAX, NODES_MAX, PAGE_BYTES_MAX,
        PAGE_ITEMS_MAX, PAGES_BYTES_MAX, PARTITIONS_MAX, VALUE_BYTES_MAX,
    };
}

mod base_pem {
    use jumpgate::base::pem::{certificates, certified, private_key};
}

mod base_rule {
    #[cfg(feature = "sim")]
    use jumpgate::base::rule::with_broken;
    use jumpgate::base::rule::{Rule, forbids, holds, requires};

    variants! {
        Rule: ReadsNeedLease NoAcksWhileKeeping KeptCopiesHaveAckedWrites KeptDataNeedsMajority LiveFoundersAreHeard
            NewestKeptStateCounts LongestKeptCopyCounts KeptDataCountsOnce RefusalsNeedLease LeaseCountsFromRequest
            NoLeaseForDyingNodes DeathNeedsMajority StreamsMustMove StreamsAnswerForThemselves StarvingNodesLeave
            FailingNodesReturnLater EvictedCopiesAckUntilCommitted EvictionNeedsProof ReplacementsGetTime
            TransferAwaitsLeases DeathAwaitsLease MessagesNameIncarnation MessagesNameGeneration DatagramsCountOnce
            ProcessesHaveNewIdentities FoundingNeedsAll ChangesFitTheRecord RestartLeavesInSyncSets
            RestartChangesTheRecord PrimaryIsInSync WritesAreForwardedOnce PagesCoverAllPartitions
            LateRequestsAreDropped ReserveHasAckedWrites ReserveCatchesUp LateCopiesAreKept OneVoteATerm PromisesHold
            VotesNeedNewestLog PreVoteFirst LeaderNeedsQuorum LeaderNeedsStreams QuorumIsMajority OnlyVotersCommit
            JointNeedsBothMajorities OneChangeAtATime ChangesNeedOwnEntry CommitsCountOwnTerm CommitsEndAtMatch
            AppendsMatchTheLog ConflictingEntriesGo HeartbeatsCountOnce HeartbeatNumbersRise AckAfterCopies
            WritesNeedMinCopies CountingLearnersAck ServeAfterEpochStart ProposedCopiesAck LearnersFinishTheirScan
            HistoriesMatchByEpoch EffectsMatchTheHistory NewestEpochCounts VersionsRise StaleReadsAreCommitted
            EveryCopyHasRing FeedGapsAreNoticed FeedStreamsHaveHeads NumbersRiseAfterLoss VersionsCloseAfterCommit
            PrimaryKnowsIdempotencyKeys LearnersGetIdempotencyKeys NewerRecordsStay ScansRememberDeletes
            FormerLeaseEndsFirst FormerPrimaryKnowsFirst SuccessorServesFirst NoWritesWhileGivingBack KeysStayInPlace
            BatchesTravelWhole MembersKnowTheLevel WokenNodesWait MessagesAwaitTheLevel RulesAwaitTheLevel
            GiveBackToInSync StoppingNodesLeadNothing StopsLeaveMajority StoppedNodesStayAway StopsNeedPermission
            QuorumWithoutStoppingNodes LostVotesShrinkQuorum PendingValuesStay DigestsDropDeleted CompareEqualHistories
            ScansSendSoundRecords RepairsAreVerified RepairsKeepOrder DamagedRecordsAreHidden OnlyLeaderReadsBackups
            LeaderReadsInSync LeaderReadsCommitted PrimaryDecidesExpiry ExpiryIsCommitted OwnShardsKnowFirst;
    }

    #[cfg(feature = "sim")]
    members! {
        Rule: ALL OF_TARGETS OF_LEADER_READS OF_TIMING OF_STOPPING OF_RECOVERY OF_LIVES OF_EXPIRY OF_WAITING OF_BATCHES
            OF_FEED OF_EVICTION OF_ANTI_ENTROPY breach;
    }
}

mod base_text {
    use jumpgate::base::text::{MARK, NotText, file_name, read, unmarked};

    variants! {
        NotText: OtherEncoding Utf16;
    }

    members! {
        NotText: line;
    }
}

mod base_zero_copy {
    use jumpgate::base::zero_copy::{LENT_BYTES_MIN, lent, share};
}

mod base {
    use jumpgate::base::{
        Blob, ChangeNumber, ClusterId, Epoch, FollowerMode, Generation, HASH_SLOTS, InSyncChange, Incarnation, Instant,
        KeyHash, Level, LogIndex, NodeId, Options, PartitionId, PartitionRecord, PartitionTable, Position, Priority,
        Release, RequestId, Reserve, Rng, Seq, ShardId, Slot, SlotSet, Speech, Term, Timing, Version, WhenFull,
        borrow_decode_bytes, decode_bytes, encode_bytes, hash_slot, parse_duration, shrink_if_sparse, touch,
    };

    variants! {
        KeyHash: Xxh3 Crc16;
        FollowerMode: Relay Redirect Route;
        WhenFull: Refuse Evict;
        Priority: Control Live Bulk;
    }

    members! {
        Blob: from_static;
        ChangeNumber: ZERO next;
        ClusterId: NONE;
        Epoch: ZERO next RECOVERY_GAP is_forced_after;
        Generation: ZERO number after_loss;
        LogIndex: ZERO next;
        NodeId: new;
        PartitionId: index;
        Position: ZERO new;
        RequestId: ZERO next;
        Seq: ZERO next;
        ShardId: of owned index;
        Slot: index;
        Term: ZERO next;
        Version: ZERO next;
        Level: FIRST SECOND NEWEST brings until;
        Release: FIRST THIS;
        Speech: new FIRST;
        Options: name replicas_auto;
        Timing: campaigns_within;
        Priority: ALL;
        PartitionRecord: members copies is_lost contradiction check_invariants;
        Reserve: slots is_awaited;
        Rng: new bits bits_128 below chance duration fork;
        SlotSet: EMPTY first contains insert remove with without union intersection difference is_subset len is_empty
            lowest iter;
        PartitionTable: len is_empty get iter changed_since;
        Instant: ZERO FAR since;
    }
}

mod codec_datagram {
    use jumpgate::codec::datagram::{Datagram, PAYLOAD_BYTES_MAX, decode, encode};
}

mod codec_frame {
    use jumpgate::codec::frame::{
        Frame, FrameDecoder, HEADER_BYTES, MESSAGE_BYTES_MAX, PAYLOAD_BYTES_MAX, SHORT_PAYLOAD_BYTES_MAX, messages,
        seal,
    };

    members! {
        FrameDecoder: new of_sender with_session decode bytes_wanted is_long has_header is_within_frame;
    }
}

mod codec_handshake {
    use jumpgate::codec::handshake::{
        ANSWER_BYTES, Dialer, HELLO_BYTES, Listener, NONCE_BYTES, PROOF_BYTES, Session, is_handshake,
    };

    members! {
        Dialer: new hello handle_answer;
        Listener: handle_hello handle_proof;
        Session: proven_by;
    }
}

mod codec {
    use jumpgate::codec::{
        CODE_BYTES, CodecError, Envelope, Frame, FrameDecoder, HeaderWriter, Keyring, KeyringError, NameHash,
        PartReader, PartWriter, Payload, SECRET_BYTES_MIN, SECRETS_MAX, StreamKey, decode, encode_into, encoded_bytes,
    };

    variants! {
        CodecError: TooShort BadMagic OtherVersion BadChecksum Unauthenticated BadCode NoSecret OtherSlot OtherSender
            OtherCluster TooLarge TrailingBytes Malformed Unencodable;
        KeyringError: Empty TooShort TooMany;
    }

    members! {
        PartReader: new len is_empty byte int bytes;
        NameHash: of;
        CodecError: reason;
        HeaderWriter: seal seal_with;
        Keyring: parse is_empty len holds signs_with;
        Payload: len is_empty capacity pieces to_vec clear mark truncate split_off;
    }

    fn part_writer<E: bincode::enc::Encoder>() {
        let _ = (PartWriter::<E>::new, PartWriter::<E>::byte, PartWriter::<E>::int);
        let _ = (PartWriter::<E>::bytes, PartWriter::<E>::encoder, PartWriter::<E>::finish);
    }
}
