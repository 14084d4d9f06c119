//! Re-exports the public types of `jumpgate_types`, also under their names of releases 0.1.0 and 0.2.0. The crate
//! `jumpgate` offers the same modules.
//!
//! Each item is named, so that nothing becomes a promise by being added to `jumpgate_types`. Our own code doesn't use these
//! paths. `tests/released.rs` names each of them.

/// Keys, values, requests, answers and errors, and their JSON forms.
pub mod api {
    pub use jumpgate_types::api::{
        ADDRESS_BYTES_MAX, AdminAction, AdminReport, AdminRequest, BadCursor, BatchPart, CensusScope, Change,
        ClusterCensus, ClusterStatus, CollectionId, CollectionKind, Consistency, ContentType, Database, DatabaseStatus,
        Decimal, Done, Error, EventKind, FILES, FeedCursor, FeedEvent, FeedPart, Fingerprint, FullStatus, HashSlotMap,
        HashSlotRange, HeadersJson, HealingStatus, HeldBackStatus, Idempotency, IdempotencyKey, Item, JournalStatus,
        KeptStatus, Key, KeyCounts, KeyError, KeySpace, LastBackup, LastCopies, Location, LossAtStart, Match,
        MemoryLimits, NodeJournal, NodeStatus, Operation, Outcome, Page, PartitionCounts, PartitionMap, PartitionState,
        PeerStatus, Precondition, Prospect, PutMode, RESERVED, Recovered, Request, Response, Retry, Returns,
        RivalCluster, Role, Scope, SetAsideStatus, StreamId, TimingStatus, TrafficStatus, UPLOADS, UpgradeStatus,
        Value, VerificationStatus, collection_length,
    };
    #[doc(hidden)]
    pub use jumpgate_types::api::{HashSlotMap as SlotMap, HashSlotRange as SlotRange, Idempotency as Once};

    /// The JSON forms of a batch.
    pub mod batch {
        #[doc(hidden)]
        pub use jumpgate_types::api::batch::BatchRequest as Asked;
        pub use jumpgate_types::api::batch::{
            BatchJson, BatchOpJson, BatchOpKind, BatchRequest, BatchResultJson, BatchResultsJson, KeyedBatchRequest,
            VersionJson, read, read_keyed,
        };
    }

    /// The JSON form of a change.
    pub mod change {
        pub use jumpgate_types::api::change::{MEDIA_TYPE, read, write};
    }

    /// The JSON forms of jobs that no worker has acknowledged.
    pub mod held {
        pub use jumpgate_types::api::held::{HeldJson, HeldPageJson};
    }

    /// The JSON forms of pages, events and errors.
    pub mod json {
        pub use jumpgate_types::api::json::{
            DeletedJson, EventJson, FeedMessage, ItemJson, Keyed, Listed, PageJson, ProblemJson, RecordJson,
            from_base64, is_doubtful, read_body, text_name, to_base64, whole_number,
        };
    }

    /// Pages of a collection's members, and the parts that restore one.
    pub mod members {
        pub use jumpgate_types::api::members::{
            Cursor, ExpiringPart, Member, MemberJson, MemberPage, Order, PAGE_BYTES_MAX, PageAnswer, PageQuery, Part,
            PartResult, PartResultsJson, PartsJson, STAGING, score_text, take_page,
        };
    }

    /// Redis' commands and replies, which requests and answers can carry.
    pub mod redis {
        pub use jumpgate_types::api::redis::{
            Access, Attempt, BlockedClient, Blocking, Call, Coverage, Delivery, Digest, ErrorCode, EventClass, Failure,
            Hold, KeyEvent, Message, Protocol, Publication, REPLY_DEPTH_MAX, Reply, Run, RunReplies, Script, Seen,
            Settlement, Step, Ticket, TicketId, TopicCount, TopicKind, Tried, Watch, Words,
        };
    }

    /// The members of a stream.
    pub mod stream_members {
        pub use jumpgate_types::api::stream_members::{
            ConsumerMember, GroupMember, Name, PendingMember, StreamMember, StreamState,
        };
    }
}

/// Ids, counters, time and options.
pub mod base {
    #[doc(hidden)]
    pub use jumpgate_types::base::SupportedLevels as Speech;
    pub use jumpgate_types::base::{
        Blob, ChangeNumber, ClusterId, Epoch, EvictInDatabases, FollowerMode, Generation, HASH_SLOTS, InSyncChange,
        Incarnation, Instant, KeyHash, Level, LogIndex, NodeId, Options, PartitionId, PartitionRecord, PartitionTable,
        Position, Priority, Release, RequestId, Reserve, Rng, Seq, ShardId, Slot, SlotSet, SupportedLevels, Term,
        Timing, Version, WhenFull, borrow_decode_bytes, decode_bytes, encode_bytes, hash_slot, parse_duration,
        shrink_if_sparse, touch,
    };

    /// Limits of sizes and numbers.
    pub mod limits {
        pub use jumpgate_types::base::limits::{
            BATCH_BYTES_MIN, BATCH_EFFECTS_BYTES_MAX, BATCH_OPS_MAX, COMMAND_BYTES_MAX, CONTENT_HEADERS_BYTES_MAX,
            CONTENT_TYPE_BYTES_MAX, DATABASE_KEY_BYTES_MAX, DATAGRAM_BYTES_MAX, FEED_BYTES_MAX, FEED_EFFECTS_MAX,
            FRAME_BYTES_MAX, HOPS_MAX, KEY_BYTES_MAX, LONG_BYTES, LONG_MESSAGE_BYTES_MAX, NODES_MAX, PAGE_BYTES_MAX,
            PAGE_ITEMS_MAX, PAGES_BYTES_MAX, PARTITIONS_MAX, READ_REPLY_BYTES_MAX, RUN_BYTES_MAX,
            RUN_CHANGES_BYTES_MAX, RUN_KEYS_MAX, STORED_REPLY_BYTES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX,
        };
    }

    /// Certificates and keys in PEM files.
    pub mod pem {
        pub use jumpgate_types::base::pem::{certificates, certified, private_key};
    }

    /// Rules that a simulation breaks on purpose.
    pub mod rule {
        #[cfg(feature = "sim")]
        pub use jumpgate_types::base::rule::with_broken;
        pub use jumpgate_types::base::rule::{Rule, forbids, is_enforced as holds, requires};
    }

    /// Text files.
    pub mod text {
        pub use jumpgate_types::base::text::{MARK, NotText, file_name, read, unmarked};
    }

    /// Encoding and decoding without copies of large values.
    pub mod zero_copy {
        pub use jumpgate_types::base::zero_copy::{LENT_BYTES_MIN, lent, share};
    }
}

/// The bytes that nodes send each other.
pub mod codec {
    pub use jumpgate_types::codec::{
        CODE_BYTES, CodecError, Envelope, Frame, FrameDecoder, HeaderWriter, Keyring, KeyringError, NameHash,
        PartReader, PartWriter, Payload, SECRET_BYTES_MIN, SECRETS_MAX, StreamKey, decode, encode_into, encoded_bytes,
    };

    /// Datagrams.
    pub mod datagram {
        pub use jumpgate_types::codec::datagram::{Datagram, PAYLOAD_BYTES_MAX, decode, encode};
    }

    /// Long messages in parts.
    pub mod fragments {
        pub use jumpgate_types::codec::fragments::{LongQueue, Reassembler, is_fragment, split};
    }

    /// The frames of a stream.
    pub mod frame {
        pub use jumpgate_types::codec::frame::{
            Frame, FrameDecoder, HEADER_BYTES, MESSAGE_BYTES_MAX, PAYLOAD_BYTES_MAX, SHORT_PAYLOAD_BYTES_MAX, messages,
            seal,
        };
    }

    /// The start of a stream.
    pub mod handshake {
        pub use jumpgate_types::codec::handshake::{
            ANSWER_BYTES, Dialer, HELLO_BYTES, Listener, NONCE_BYTES, PROOF_BYTES, Session, is_handshake,
        };
    }
}
