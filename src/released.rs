//! The Rust paths of releases up to 0.3.0. Programs that use them keep compiling.
//!
//! Each item is named, so that nothing becomes a promise by being shared between our crates. Our own code doesn't use these
//! paths. `tests/released` names each of them.

pub use jumpgate_client::{base, codec};

pub use self::service as port;

/// What was released of [`jumpgate_core::control`].
pub mod control {
    pub use jumpgate_core::control::{
        Command, ControlState, FillingReport as FillingWord, FillingReport, Fullness, FullnessReport as FullnessWord,
        FullnessReport, GOSSIP_BYTES_MAX, GOSSIP_EVERY, GossipEntry, GossipView, HeldBackReport as HeldWord,
        HeldBackReport, LeaseGrant, LeaseGranter, LeaseHolder, LeaseRequest, NodeEntry, NodeKind,
        PeerReport as PeerWord, PeerReport, Recovery, Roster, Settings,
    };
    pub use jumpgate_core::recovery::founding::{Announcement, Bootstrap, BootstrapOutput};
}

/// What was released of [`jumpgate_core::keep`].
pub mod keep {
    pub use jumpgate_core::keep::{
        FORMAT, FORMAT_WITH_LEVEL, FileName, Folder, Holders, KeptData as Word, KeptData, KeptError, Offer, Reader,
        Report, Storage, Writer,
    };
    pub use jumpgate_core::recovery::copies::{Choice, Plan};
}

/// What was released of [`jumpgate_core::node`].
pub mod node {
    #[cfg(feature = "sim")]
    pub use jumpgate_core::node::ABOVE_LEVEL;
    pub use jumpgate_core::node::{
        COMMAND_TIME_MAX, Cause, Clocks, ControlCore, ControlEvent, ControlOutput, Destination, Ending, FillingLoad,
        HOLD_WORK_MAX, HostAction, KeptEvent, Load, LongMessage, Need, Node, NodeOutput, Path, Report, ShardCore,
        ShardOutput, Shortage, Submitted, Turn, TurnId, View,
    };

    /// What was released of [`jumpgate_core::node::message`].
    pub mod message {
        pub use jumpgate_core::node::message::{
            AnswerMessage, CensusPart, ControlMessage, DatabasePart, EvictionOffer, EvictionOrder, FolderNote, Forward,
            NodeMessage, PartitionDigest, PartitionSet, PeerMessage, PulseMessage, Scan, Scanned, SetAside,
            ShardMessage,
        };
    }
}

/// What was released of [`jumpgate_core::placement`].
pub mod placement {
    pub use jumpgate_core::placement::{
        KeyPlaces, Move, Owners, PlacementMap, Plan, hash_key, jump, owners, partition_of,
    };
}

/// What was released of [`jumpgate_core::raft`].
pub mod raft {
    pub use jumpgate_core::raft::{
        AppendOutcome, COMMAND_BYTES_MAX, Entry, LogPosition, Membership, Output, Payload, ProposeError, PulseMessage,
        PulseSequence, Raft, RaftOptions, RaftRole, Snapshot, StreamMessage, UNCOMMITTED_BYTES_MAX,
        UNCOMMITTED_ENTRIES_MAX, Verdict,
    };
}

/// What was released of [`jumpgate_core::replica`].
pub mod replica {
    pub use jumpgate_core::replica::{
        AttachId, CHUNK_COSTS, Changes, Check, Damage, Fault, Finding, Fingerprint, FinishedRun, History, KeptCopy,
        Message, NotServing, Output, ReadView as Sight, Reads, Replica, ReplicaOptions, ReplicaRole, ReplicaStatus,
        Ring, RingEntry, RunClock, ScanPermit, ScanWaits, ScannedRecord, Stamp,
    };

    /// What was released of [`jumpgate_core::replica::simulation`].
    #[cfg(feature = "sim")]
    pub mod simulation {
        pub use jumpgate_core::replica::simulation::run_all;
    }
}

/// What was released of [`jumpgate_core::store`].
pub mod store {
    pub use jumpgate_core::store::{
        Aged, BUCKETS, BucketSet, Buckets, Census, Digest, Effect, Garbage, IdempotentWrite as Marked, IdempotentWrite,
        LastUse, RECORD_OVERHEAD_BYTES, Recalled, Recent, Record, RecordHash, Remembered, Scrubbed, Stored, StoredRun,
        Table,
    };
}

/// What was released of [`jumpgate_sim`].
#[cfg(feature = "sim")]
pub mod sim {
    pub use jumpgate_sim::{
        Chain, Clients, Corruption as Decay, Corruption, Cut, FirewallRule, KeptFile, NAME, Network, Outcome, Passage,
        Plane, PortMatch, Restarts, Scenario, Viewer, World, WorldOptions, check_data as judge_data, check_data,
        check_linearizability as judge_orders, check_linearizability, command, is_whole, misplaced, script,
    };
}

/// What was released of [`jumpgate_gateway::access`].
pub mod access {
    pub use jumpgate_gateway::access::{
        Access, Denied, FILE_BYTES_MAX, Grant, Peer, Refusal, Refused, Role, TOKEN_BYTES_MAX, Throttle, TokensError,
        line, password_line, token_of,
    };
}

/// What was released of [`jumpgate_gateway::files`].
pub mod files {
    pub use jumpgate_gateway::files::{
        Asker, Backup, CHUNK_BYTES, Chunker, Collector, Conditions, DATE_MS_MAX, Download, Entry, FILE_BYTES_MAX,
        FileError, FilePath, FolderEntry, FolderPath, Found, IN_FLIGHT_MAX, Listing, Manifest, PathError, Piece,
        Placement, Replacing, SEGMENTS_MAX, Segment, Stat, Store, StoreClient, Tags, TreePath, Upload, UploadId,
        Written, create_folder, delete, imported_record, keep_folder, list, note_replacing, open, pieces,
        remove_folder, rename, replacing, set_modified, stat,
    };
}

/// What was released of [`jumpgate_gateway::service`].
pub mod service {
    pub use jumpgate_gateway::service::{
        Answer, BoxFuture, Completion, Core, DatabaseNodes, Deliveries, FeedEnd, FeedItem, FeedSender,
        FeedSubscription, Health, LaterAnswer, Leadership, Usage, stopped,
    };
}

/// What was released of [`jumpgate_gateway`].
pub mod gateway {
    #[cfg(feature = "ftp")]
    pub use jumpgate_gateway::{Ftp, FtpOptions};
    pub use jumpgate_gateway::{
        Gateway, GatewayOptions, Guard, Listeners, Neighbours, PeerGateway, RedisAddress, Refused, Subnets, Tls,
        TlsError, TlsFile, TlsIdentity, TlsPems,
    };

    pub use super::{access, files, service};

    /// What was released of [`jumpgate_gateway::telemetry`].
    pub mod telemetry {
        /// What was released of [`jumpgate_gateway::telemetry::metrics`].
        pub mod metrics {
            pub use jumpgate_gateway::telemetry::metrics::{
                Family, Kind, Labels, MetricsSource, Number, Rejections, exposition,
            };
        }

        /// What was released of [`jumpgate_gateway::telemetry::process`].
        pub mod process {
            pub use jumpgate_gateway::telemetry::process::families;
        }

        /// What was released of [`jumpgate_gateway::telemetry::redis`].
        pub mod redis {
            pub use jumpgate_gateway::telemetry::redis::{
                COMMANDS_MAX, CommandCounts, CommandResult, Lookups, PubSubCounts, RedisTraffic,
            };
        }

        /// What was released of [`jumpgate_gateway::telemetry::traffic`].
        pub mod traffic {
            pub use jumpgate_gateway::telemetry::traffic::{
                CutOff, Gauge, LATENCY_BOUNDS_US, Latencies, LogBudget, Route, Traffic, Verb, next_request_id,
            };
        }
    }
}

/// The pure modules.
pub mod core {
    #[cfg(feature = "sim")]
    pub use super::sim;
    pub use super::{access, base, codec, control, files, keep, node, placement, raft, replica, store};
}

/// The modules with sockets, threads and clocks.
pub mod adapters {
    pub use super::{service, telemetry};
    pub use crate::{net, runtime};

    /// The program's allocator.
    #[cfg(feature = "mimalloc")]
    #[allow(unsafe_code, reason = "an allocator hands out raw memory")]
    pub mod allocator {
        use std::alloc::{GlobalAlloc, Layout};

        use mimalloc::MiMalloc;

        /// mimalloc.
        #[derive(Debug)]
        pub struct Allocator;

        // SAFETY: each call is passed on unchanged.
        unsafe impl GlobalAlloc for Allocator {
            unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
                unsafe { MiMalloc.alloc(layout) }
            }

            unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
                unsafe { MiMalloc.alloc_zeroed(layout) }
            }

            unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
                unsafe { MiMalloc.dealloc(block, layout) }
            }

            unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
                unsafe { MiMalloc.realloc(block, layout, size) }
            }
        }

        impl Allocator {
            /// See [`crate::allocator::delay_purges`].
            ///
            /// # Safety
            /// No other thread may run yet.
            pub unsafe fn delay_purges() {
                unsafe { crate::allocator::delay_purges() }
            }

            /// Does nothing: there is no cache.
            pub const fn open_cache() {}

            /// Does nothing: there is no cache.
            pub const fn close_cache() {}
        }
    }
}

/// Logs and metrics.
pub mod telemetry {
    pub use super::gateway::telemetry::{metrics, traffic};
    pub use crate::logging::{Flush, Lines, LogFormat, lines_dropped, start_logging};
}
