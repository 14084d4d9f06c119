//! What release 0.3.0 added to the other modules: paths, variants and methods.

mod access {
    use jumpgate::access::{Access, Grant, TOKEN_BYTES_MAX, password_line};

    members! {
        Access: authenticate verify_password;
        Grant: to_access;
    }
}

#[cfg(feature = "mimalloc")]
mod allocator {
    use jumpgate::allocator::delay_purges;
}

mod base {
    use jumpgate::base::{EvictInDatabases, Level, Release, SupportedLevels};

    variants! {
        EvictInDatabases: Expiring All;
    }

    members! {
        Level: THIRD FOURTH;
        Release: SECOND THIRD;
    }
}

mod base_limits {
    use jumpgate::base::limits::{
        BATCH_EFFECTS_BYTES_MAX, COMMAND_BYTES_MAX, DATABASE_KEY_BYTES_MAX, LONG_BYTES, LONG_MESSAGE_BYTES_MAX,
        READ_REPLY_BYTES_MAX, RUN_BYTES_MAX, RUN_CHANGES_BYTES_MAX, RUN_KEYS_MAX, STORED_REPLY_BYTES_MAX, TTL_MS_MAX,
    };
}

mod base_rule {
    use jumpgate::base::rule::Rule;

    variants! {
        Rule: DraftsSeePendingRows ReplacedHeadsDropTheirRows DropsTravelWithTheirHeads ScansRememberDeletedRows
            DroppedRowsStayAway SlicesAreNotServed PrimariesEndTheirSlices PartialCollectionsAreNamed
            SalvageFollowsMovedHeads LearnersInheritTheSalvage LaterClustersSupersede UncertainPlansAreLossy
            UnusedFilesAreSetAside UsedFilesAwaitCopies SilentFoundersAreAwaited OnlyOperatorsGiveUpData
            FoundersCanResume StoppedFoundersKeepData KeptReserveCounts StragglersStartOver StopsEndWithoutCopying
            RemovedNodesStayOutside UnfinishedFilesCount ResumingKeepsTheLevel FailedStepsAreUndone
            MessagesFollowTheirCommit ScriptsKeepToPrefixes RepeatsKeepTheirKey OnlyAnsweredRunsAreSettled
            UnprovenScriptsRunOnce RepeatsAreRemembered UndeliveredJobsGoBack AbandonedHoldsGoBack WaitsLookAtTheirKeys
            SettledRunsAreRefused CopiesGetStoredReplies RepliesAwaitWhatTheySaw WritesAwaitTheTurn TurnsPinTheirKeys
            WatchesSeeDeletes HoldsAreBounded LateReplacementsReturn ReserveKeepsOneHistory ReserveMergesWholeCopies
            ReserveComparesHistories CalledBackCopiesStayInReserve ScansFollowTheStream LeftoversCommitWithEpochStart
            LateCopiesRepeatAllOrNothing LeaderNeedsStreamAnswers ScansRememberFlushes PendingFlushesCount
            NewerRecordsOutliveFlushes RefillsReplaceFlushes EffectsFitIntoFrames StoppingNodesYieldVotes
            CompleteNeedsEveryQuorum LostVotersHaveEnded OldestPartitionEvicts OtherShardsEvict OtherNodesEvict
            SamplesAreSpread WritesAwaitRoom;
    }
}

mod cli {
    use jumpgate::cli::{Arguments, Check, ClientCommand, Command, DeleteSetAside, KeyOptions, Members};

    variants! {
        ClientCommand: Members DeleteSetAside;
        Command: Check;
    }

    members! {
        Arguments: of_process;
        Check: run;
    }
}

mod codec_fragments {
    use jumpgate::codec::fragments::{LongQueue, Reassembler, is_fragment, split};

    variants! {
        LongQueue: Replication Requests;
    }

    members! {
        Reassembler: add;
    }
}

mod config {
    use jumpgate::config::NodeConfig;

    members! {
        NodeConfig: redis_standalone_address redis_sentinel_address;
    }
}

mod control {
    use jumpgate::control::{Bootstrap, ControlState, FillingReport, FullnessReport, HeldBackReport, PeerReport};

    members! {
        Bootstrap: hold member_heard_at;
        ControlState: recover doubt_recovery;
    }
}

mod files {
    use jumpgate::files::{FolderEntry, Replacing, StoreClient, note_replacing, replacing};

    variants! {
        Replacing: Begun Broken;
    }
}

mod gateway {
    use jumpgate::gateway::{Gateway, Guard, Listeners, Neighbours, Subnets};

    members! {
        Gateway: serve_all;
        Guard: authenticate;
        Subnets: of_routes;
    }
}

mod gateway_access {
    use jumpgate::gateway::access::{
        Access, Denied, FILE_BYTES_MAX, Grant, Peer, Refusal, Refused, Role, TOKEN_BYTES_MAX, Throttle, TokensError,
        line, password_line, token_of,
    };
}

mod gateway_files {
    use jumpgate::gateway::files::{
        Asker, Backup, CHUNK_BYTES, Chunker, Collector, Conditions, DATE_MS_MAX, Download, Entry, FILE_BYTES_MAX,
        FileError, FilePath, FolderEntry, FolderPath, Found, IN_FLIGHT_MAX, Listing, Manifest, PathError, Piece,
        Placement, Replacing, SEGMENTS_MAX, Segment, Stat, Store, StoreClient, Tags, TreePath, Upload, UploadId,
        Written, create_folder, delete, imported_record, keep_folder, list, note_replacing, open, pieces,
        remove_folder, rename, replacing, set_modified, stat,
    };
}

mod gateway_service {
    use jumpgate::gateway::service::{
        Answer, BoxFuture, Completion, Core, DatabaseNodes, Deliveries, FeedEnd, FeedItem, FeedSender,
        FeedSubscription, Health, LaterAnswer, Leadership, Usage, stopped,
    };
}

mod gateway_telemetry_metrics {
    use jumpgate::gateway::telemetry::metrics::{Family, Kind, Labels, MetricsSource, Number, Rejections, exposition};
}

mod gateway_telemetry_process {
    use jumpgate::gateway::telemetry::process::families;
}

mod gateway_telemetry_redis {
    use jumpgate::gateway::telemetry::redis::{
        COMMANDS_MAX, CommandCounts, CommandResult, Lookups, PubSubCounts, RedisTraffic,
    };

    variants! {
        CommandResult: Done Failed Rejected;
    }

    members! {
        RedisTraffic: on_lookups on_command on_commands on_error errors lookups commands;
    }
}

mod gateway_telemetry_traffic {
    use jumpgate::gateway::telemetry::traffic::{
        CutOff, Gauge, LATENCY_BOUNDS_US, Latencies, LogBudget, Route, Traffic, Verb, next_request_id,
    };
}

mod harness {
    use jumpgate::harness::{Containers, Fault, Network, Nodes, Process, Processes, Signal, run};
}

mod keep {
    use jumpgate::keep::{Choice, FORMAT_WITH_LEVEL, FileName, Folder, KeptData, Offer, Plan, Report, Storage};

    variants! {
        FileName: Kept Used Aside;
    }

    members! {
        Choice: of;
        FileName: suffix from_suffix is_aside aside;
        Folder: load;
        Offer: outside with_outside;
        Plan: without_copy;
        Report: offer is_outdated for_second_level;
    }
}

mod logging {
    use jumpgate::logging::{Flush, Lines, LogFormat, lines_dropped, start_logging};
}

mod node {
    #[cfg(feature = "sim")]
    use jumpgate::node::ABOVE_LEVEL;
    use jumpgate::node::{
        COMMAND_TIME_MAX, ControlCore, ControlEvent, Ending, HOLD_WORK_MAX, HostAction, KeptEvent, LongMessage, Node,
        NodeOutput, Path, ShardCore, ShardOutput, Turn, TurnId, View,
    };

    variants! {
        ControlEvent: OutlastedRestarts VotersShrink;
        Ending: LetGo Unfounded Keep Abandon;
        HostAction: MarkUsed SetAside Delete Reload KeepAndReload ReportStay Exit;
        KeptEvent: Superseded Absent StillRunning FoundersSilent FilesOutside Continued;
        NodeOutput: Delivery Turn;
        Path: Configured Direct;
        ShardOutput: Extended Turn Delivery;
    }

    members! {
        ControlCore: handle_signal handle_folder handle_set_aside poll_action kept_status;
        KeptEvent: awaited;
        Node: handle_request_by handle_turn_query handle_turn_end handle_signal poll_action give_kept drop_given
            handle_folder handle_subscriptions;
        ShardCore: handle_census topics handle_subscriptions handle_time_of_day hold_work handle_turn_query has_turn
            handle_turn_end handle_request_by poll_output_and_gather has_gathered;
        Turn: check is_of_script;
        View: are_last_copies_copied;
    }
}

mod node_message {
    use jumpgate::node::message::{
        AnswerMessage, CensusPart, ControlMessage, DatabasePart, EvictionOffer, EvictionOrder, FolderNote, NodeMessage,
        PeerMessage, PulseMessage, SetAside, ShardMessage,
    };

    variants! {
        AnswerMessage: EvictionOffer Census Extended;
        ControlMessage: KeptReport FoundingWaits;
        NodeMessage: AskOldest AskCensus Interest FetchPublications Topics;
        PulseMessage: Folder;
        ShardMessage: Evict;
    }

    members! {
        PeerMessage: as_long;
    }
}

mod raft {
    use jumpgate::raft::Raft;

    members! {
        Raft: may_commit_without extend_timeouts;
    }
}

mod replica {
    use jumpgate::replica::{Fault, FinishedRun, History, Message, Reads, Replica, Ring, RunClock, Sight};

    variants! {
        Fault: Partial;
        Message: AttachWithHistory AskHistory History AskNewerIn;
        Sight: Ordered Committed Degraded;
    }

    members! {
        Message: long_bytes;
        Reads: new is_settled;
        Replica: next_collection_number is_large query begin_turn pin unpin is_ready_for answer_repeat finish_run
            is_salvaging first_evictable read_evictable value_bytes has_pending_values evict set_level
            handle_idempotent_write collect_garbage take_garbage is_primary primary_since;
        Ring: left_of_run_after;
    }
}

mod runtime {
    use jumpgate::runtime::{ControlInput, Engine, Host};

    variants! {
        ControlInput: Signal Folder SetAside;
    }

    members! {
        Engine: set_host submit_control;
    }
}

mod server {
    use jumpgate::server::{Server, ServerError, Sockets, add_redis_standalone};

    variants! {
        ServerError: Unmarked;
    }

    members! {
        Server: start_at_level;
        Sockets: with_redis_standalone redis_standalone_port;
    }
}

mod service {
    use jumpgate::service::{Completion, DatabaseNodes, Deliveries, LaterAnswer, Usage};

    members! {
        Completion: extend;
        Deliveries: send;
        LaterAnswer: is_extended;
    }
}

#[cfg(feature = "sim")]
mod sim {
    use jumpgate::sim::{
        Chain, Corruption, FirewallRule, Passage, Plane, PortMatch, Restarts, check_data, check_linearizability,
        command, script,
    };
}

mod store {
    use jumpgate::store::{Census, Effect, Garbage, IdempotentWrite, LastUse, Recalled, Stored, StoredRun, Table};

    variants! {
        Effect: Run Rows;
        Recalled: Replies Settled;
    }

    members! {
        Census: average_ttl;
        Effect: idempotency_key is_drop row_count;
        Garbage: is_empty;
        LastUse: unix_micros_near steps_in;
        Stored: rows row_bytes;
        StoredRun: new once;
        Table: rows collection_ids row_count has_rows values databases sample_of values_of find census recall
            reply_bytes replies_old_at settle is_short_of_marks stored_replies merge collect_garbage take_garbage walk;
    }
}
