//! The paths of the modules that were in `core`, except for `base` and `codec`.

#[cfg(feature = "sim")]
mod sim {
    use jumpgate::sim::{
        Clients, Cut, Decay, KeptFile, NAME, Network, Outcome, Scenario, Viewer, World, WorldOptions, is_whole,
        judge_data, judge_orders, misplaced,
    };

    variants! {
        Decay: Rot Lost Forged;
    }

    members! {
        Clients: stop are_idle;
        Network: quiet calm is_behind arrives break_connection break_all cut_both_ways isolate;
        Scenario: of verbose run;
        Viewer: is_live;
        World: partition_of key_places copies_of held decay damage all_hold lose_partition stop_all end kept_file pause
            suspend progress take_memory is_any_paused install level submit has_answer take_answer poll_answer ask watch
            seen forgive admin request tell_to_stop stop_answer add_viewer viewers connect disconnect reconnect_viewers
            new start set_secrets inject recorded kill is_at_rest node running leader clock run trace story complaints
            is_broken add_client;
    }

    #[cfg(feature = "sim")]
    members! {
        World: crowd;
    }
}

mod access {
    use jumpgate::access::{
        Access, Denied, FILE_BYTES_MAX, Grant, Peer, Refusal, Refused, Role, Throttle, TokensError, line, token_of,
    };

    variants! {
        Denied: Role NoToken Prefix;
        Role: Read Write Admin;
        Refusal: Missing Unknown;
    }

    members! {
        Grant: none may may_key may_below may_some_below name;
        Role: ALL name;
        Throttle: refuses on_failure is_empty check_invariants;
        Access: open parse is_open tokens judge confirms check_invariants;
    }
}

mod control {
    use jumpgate::control::{
        Announcement, Bootstrap, BootstrapOutput, Command, ControlState, FillingWord, Fullness, FullnessWord,
        GOSSIP_BYTES_MAX, GOSSIP_EVERY, GossipEntry, GossipView, HeldWord, LeaseGrant, LeaseGranter, LeaseHolder,
        LeaseRequest, NodeEntry, NodeKind, PeerWord, Recovery, Roster, Settings,
    };

    variants! {
        Announcement: Blank Accepted Member;
        BootstrapOutput: Announce Founded Reborn;
        Command: Found NodeUp NodeDown SetRoster Recover AcceptLoss ChangeInSync Stopping RaiseLevel Resume;
        Fullness: Ample Crowded Tight Full Overfull;
        NodeKind: Starting Learner Follower Candidate Leader;
    }

    members! {
        Bootstrap: new handle_announcement silent force handle_timeout heard poll_timeout poll_output announcement;
        Command: level is_sound;
        Roster: staying stays;
        Settings: is_sound;
        GossipView: new handle_entries entry nodes entries_to_tell;
        LeaseGranter: handle_request grant ends_at all_end_at clear;
        LeaseHolder: request handle_grant handle_own_contact ends_at until;
        ControlState: level key_hash settings roster recovery nodes node table applied up apply skip_to lingers spares
            needs holds_anything is_sound check_invariants targets misplaced stopping let_go leads_nothing may_go
            is_gone is_going;
    }
}

mod files {
    use jumpgate::files::{
        Asker, Backup, CHUNK_BYTES, Chunker, Collector, Conditions, DATE_MS_MAX, Download, Entry, FILE_BYTES_MAX,
        FileError, FilePath, FolderPath, Found, IN_FLIGHT_MAX, Listing, Manifest, PathError, Piece, Placement,
        SEGMENTS_MAX, Segment, Stat, Store, Tags, TreePath, Upload, UploadId, Written, create_folder, delete,
        imported_record, keep_folder, list, open, pieces, remove_folder, rename, set_modified, stat,
    };

    variants! {
        FileError: Path NotFound Conflict NotEmpty PreconditionFailed Foreign Changed Busy TooLarge Store Unexpected;
        Tags: Any These;
        PathError: NoFile EmptyPart Dots Character NotUtf8 Key;
        TreePath: File Folder;
        Stat: File Folder;
        Placement: Replace Append AppendAt;
    }

    members! {
        Backup: is_of_files add takes broken;
        Chunker: new handle_bytes poll_chunk poll_rest size hash;
        Conditions: is_old_enough;
        Manifest: content_type;
        Tags: matches;
        FilePath: as_str as_folder;
        FolderPath: root is_root as_str as_file;
        TreePath: new file folder;
    }

    fn store<T: Store>() {
        let _ = (T::ask,);
    }

    fn with_store<S: Store>() {
        let _ = (
            Download::<S>::new,
            Download::<S>::next,
            Asker::<S>::new,
            Upload::<S>::begin,
            Upload::<S>::size,
            Upload::<S>::write,
            Upload::<S>::finish,
            Upload::<S>::store_rest,
            Upload::<S>::abandon,
        );
    }
}

mod keep {
    use jumpgate::keep::{FORMAT, Holders, KeptError, Offer, Plan, Reader, Word, Writer};

    variants! {
        KeptError: Io Damaged Foreign OtherFormat OtherCluster;
        Word: Nothing Unusable Offer;
    }

    members! {
        Reader<std::fs::File>: begin offer unix_ms next_copy;
        Writer<std::fs::File>: begin copy end;
        Offer: is_sound;
        Plan: of clean costs_nothing;
    }
}

mod node_message {
    use jumpgate::node::message::{
        AnswerMessage, ControlMessage, Forward, NodeMessage, PartitionDigest, PartitionSet, PeerMessage, PulseMessage,
        Scan, Scanned, ShardMessage,
    };

    variants! {
        PulseMessage: Announce Raft LeaseRequest LeaseGrant Gossip Removed Report Speaks;
        PeerMessage: Control Shard EveryShard Answer;
        ControlMessage: Raft Proposals Recover NotRecovered Stopping AskRecovery ConfirmRecovery Kept;
        ShardMessage: Replica Forward Asked;
        NodeMessage: Scan FeedWanted FeedFetch FeedSince Digests;
        AnswerMessage: Forwarded Scanned Feed Since;
    }

    members! {
        PulseMessage: level;
        PeerMessage: priority level of_frame;
        PartitionSet: first from_words into_words contains insert remove_all count iter lowest is_empty;
    }
}

mod node {
    use jumpgate::node::{
        Cause, Clocks, ControlCore, ControlEvent, ControlOutput, Destination, FillingLoad, KeptEvent, Load, Need, Node,
        NodeOutput, Report, ShardCore, ShardOutput, Shortage, Submitted, View,
    };

    variants! {
        Destination: Control Shard EveryShard;
        NodeOutput: Datagram Message Reply FeedEvent FeedLive FeedCut FeedPart Event Admin;
        ControlOutput: Datagram Stream View Lease Reachable Event Admin;
        ControlEvent: Founded Reborn Leader NodeSilent NodeHangs NodeStarves LeaderStarves LeaderHangs TimingChanges
            LetGo NodeReturned NodeDown NodeUp Admitted Demoted Replaced StreamStalls Left MemoryCrowded MemoryRelieved
            TooOld OutOfDate UpgradeReady LevelRaised Kept Removed Recovered DuplicateSlot Damage MoreDamage;
        KeptEvent: Nothing Resumed Incomplete Unheard TooOld OutOfUse;
        Cause: None Late Workers RoundTrip Loss;
        ShardOutput: Peer EveryShard OtherShard Reply Event FeedLive FeedCut FeedPart Propose Notice Garbage Census;
        Submitted: Now Later;
    }

    members! {
        Destination: of of_request of_key;
        Node: new handle_keyring handle_datagram handle_decoded handle_message handle_request handle_progress
            handle_load handle_admin handle_stop handle_end handle_kept handle_feed_wanted feed_cursor handle_feed_since
            handle_timeout poll_timeout poll_output is_at_rest load control shards view;
        ControlCore: candidacy status has_quorum new handle_datagram decode handle_decoded handle_keyring handle_message
            handle_proposals handle_admin handle_stop handle_load handle_progress handle_timeout poll_timeout
            poll_output raft state gossip me view is_at_rest options load rejected rejected_messages check_invariants
            handle_kept handle_end;
        ControlEvent: is_warning describe leader_slot;
        KeptEvent: is_warning describe;
        Need: timing;
        Load: verified_s damage and;
        ShardCore: handle_feed_wanted feed_cursor handle_feed_since handle_neighbours prefetch_messages give_kept
            drop_given kept kept_bytes take_kept handle_unsent read_at_once new of_request handle_request handle_message
            handle_node_message handle_answer handle_view catch_up_with handle_lease handle_timeout poll_timeout
            poll_output load memory_bytes replica acts acted_on_since id view lease_until serves_until is_serving_all
            is_at_rest rejected check_invariants;
        Clocks: of_peer has_just_woken;
        View: key_hash partition_of record registered peer patience is_degraded is_leader accept envelope shut_out
            primary partition_map locate slot_map holds_its_share is_settled has_enough_copies last_copies prospect;
    }

    #[cfg(feature = "sim")]
    members! {
        Node: stagger crowd;
    }
}

mod placement {
    use jumpgate::placement::{KeyPlaces, Move, Owners, PlacementMap, Plan, hash_key, jump, owners, partition_of};

    variants! {
        KeyPlaces: Xxh3 Crc16;
    }

    members! {
        KeyPlaces: new is_of hash partitions partition_of by_hash_slot;
        Owners: as_slice primary set contains len is_empty iter;
        PlacementMap: derive is_of partitions ranking owners primary iter primaries_of copies_of;
        Plan: between bytes bytes_to moved_share primaries_moved_share is_empty;
    }
}

mod raft {
    use jumpgate::raft::{
        AppendOutcome, COMMAND_BYTES_MAX, Entry, LogPosition, Membership, Output, Payload, ProposeError, PulseMessage,
        PulseSequence, Raft, RaftOptions, RaftRole, Snapshot, StreamMessage, UNCOMMITTED_BYTES_MAX,
        UNCOMMITTED_ENTRIES_MAX, Verdict,
    };

    variants! {
        AppendOutcome: Matched Conflict;
        Output: Pulse Stream Committed Restore RoleChanged;
        Payload: Noop Members Timing Command;
        PulseMessage: Heartbeat HeartbeatAck PreVote PreVoteAnswer Vote VoteAnswer;
        RaftRole: Learner Follower PreCandidate Candidate Leader;
        StreamMessage: Append AppendAnswer InstallSnapshot SnapshotAnswer TimeoutNow;
        Verdict: Granted Promised Refused;
        ProposeError: NotLeader Busy NotReady Refused;
    }

    members! {
        Membership: of_voters is_blank is_joint is_voter contains all_members all_voters;
        Entry: position;
        LogPosition: ZERO new;
        PulseSequence: ZERO advanced;
        Snapshot: position;
        Raft: is_leader role answered_index founder survivor learner handle_pulse handle_stream handle_timeout
            poll_output propose propose_noop propose_timing propose_learner propose_drop_learner propose_voters transfer
            resign compact term voted_for leader membership last_index last_term commit_index snapshot_index log_length
            log_bytes entry match_index is_ready_leader transferring leader_heard_at peer_acked_at peer_stream_heard_at
            round_trip check_invariants timing lease lease_timing agreed_timing be_patient poll_timeout quorum_contact
            promised;
        RaftOptions: new;
    }
}

#[cfg(feature = "sim")]
mod replica_simulation {
    use jumpgate::replica::simulation::run_all;
}

mod replica {
    use jumpgate::replica::{
        AttachId, CHUNK_COSTS, Changes, Check, Damage, Fault, Finding, Fingerprint, KeptCopy, Message, NotServing,
        Output, Replica, ReplicaOptions, ReplicaRole, ReplicaStatus, Ring, RingEntry, ScanPermit, ScanWaits,
        ScannedRecord, Stamp,
    };

    variants! {
        Check: Digest Buckets Keys Records;
        Finding: Differs Buckets Keys Done;
        Message: NewEpoch NewEpochAck Prepare Ack Reject Commit AttachLearner ScanChunk ScanAck Detached Check Finding
            Fetch Fetched AskNewer Newer;
        Fault: Rotten Missing Surplus Different Sums;
        Output: Send Reply Propose Verified Damage;
        ReplicaRole: None Primary Backup Learner Reserve;
    }

    members! {
        Finding: is_end;
        Message: level asks is_answer filling_bytes epoch;
        ScannedRecord: of to_record;
        Ring: held base last bytes pushed after resume;
        RingEntry: event;
        Replica: uncommitted has_gathered flush fillings scans_under_way shut_out holders waits_to_scan set_scan_permit
            go_on_scanning is_giving_back withholds_writes may_give_back_at give_back read read_all read_backup
            read_stale read_degraded uncommitted_records scans prefetch first_uncommitted_keys to_compare handle_digest
            table handle_rotten chase_rotten rotten remembers has_old_marks forget_old_marks has_run_out delete_expired
            can_evict evictable evict_value note_use reports_use new handle_record handle_message handle_write
            handle_write_once handle_timeout handle_unresponsive next_deadline is_serving is_at_rest epoch_start
            holds_all partition record holds ring evict_from_ring raise_version is_in_office in_office_since
            first_uncommitted status check_invariants last_held take_copy restore;
        ReplicaOptions: new;
    }

    #[cfg(feature = "sim")]
    members! {
        Replica: rot forge;
    }
}

mod store {
    use jumpgate::store::{
        Aged, BUCKETS, BucketSet, Buckets, Digest, Effect, LastUse, Marked, RECORD_OVERHEAD_BYTES, Recent, Record,
        RecordHash, Remembered, Scrubbed, Stored, Table,
    };

    variants! {
        Effect: Put Delete EpochStart BatchStart Evict;
    }

    members! {
        BucketSet: differing contains;
        RecordHash: of;
        Effect: key value version marked left_after level bytes aged_shared aged;
        Recent: find iter bytes remember forget_old has_old is_empty check_invariants;
        Stored: new with_hash key_bytes key value to_blob version hash used expires_at content_type is_expired ttl_ms
            rehash is_sound to_value to_record bytes;
        Record: of;
        Table: begin_refill end_refill is_refilled is_old make_way pass read read_all prefetch len is_empty bytes recent
            remember remember_aged has_old_marks forget_old_marks apply insert_newer insert_hashed repair scan scans
            note_use sample next_deadline poll_expired rearm_expiry clear begin_scan end_scan deleted digest buckets
            recount in_buckets is_sound scrub check_invariants;
        LastUse: at steps_until;
    }

    #[cfg(feature = "sim")]
    members! {
        Table: forget_recent rot rot_hash;
    }
}
