//! Programs that were written for releases 0.2.0 to 0.6.0 of this crate still compile: these are its public items.
//!
//! The crate `jumpgate` offers the same items, and its `tests/released` checks their fields, variants and
//! signatures. If this doesn't compile, keep the old name in `src/released.rs`.

#![allow(unused_imports, reason = "naming an item is the test")]

mod api_batch {
    use jumpgate_client::api::batch::{
        Asked, BatchJson, BatchOpJson, BatchOpKind, BatchResultJson, BatchResultsJson, VersionJson, read,
    };
}

mod api_change {
    use jumpgate_client::api::change::{MEDIA_TYPE, read, write};
}

mod api_json {
    use jumpgate_client::api::json::{
        DeletedJson, EventJson, ItemJson, PageJson, ProblemJson, RecordJson, from_base64, is_doubtful, read_body,
        to_base64, whole_number,
    };
}

mod api {
    use jumpgate_client::api::{
        AdminAction, AdminReport, AdminRequest, BadCursor, BatchPart, Change, ClusterStatus, Consistency, ContentType,
        Decimal, Done, Error, EventKind, FILES, FeedCursor, FeedEvent, FeedPart, Fingerprint, HeadersJson,
        HealingStatus, HeldBackStatus, IdempotencyKey, Item, Key, KeyError, LastCopies, Location, Match, NodeStatus,
        Once, Operation, Outcome, Page, PartitionCounts, PartitionMap, PartitionState, PeerStatus, Precondition,
        Prospect, PutMode, RESERVED, Recovered, Request, Response, Retry, Returns, Role, SlotMap, SlotRange,
        TimingStatus, TrafficStatus, UPLOADS, UpgradeStatus, Value, VerificationStatus,
    };
}

mod base_limits {
    use jumpgate_client::base::limits::{
        BATCH_BYTES_MIN, BATCH_OPS_MAX, CONTENT_HEADERS_BYTES_MAX, CONTENT_TYPE_BYTES_MAX, DATAGRAM_BYTES_MAX,
        FEED_BYTES_MAX, FEED_EFFECTS_MAX, FRAME_BYTES_MAX, HOPS_MAX, KEY_BYTES_MAX, NODES_MAX, PAGE_BYTES_MAX,
        PAGE_ITEMS_MAX, PAGES_BYTES_MAX, PARTITIONS_MAX, VALUE_BYTES_MAX,
    };
}

mod base_pem {
    use jumpgate_client::base::pem::{certificates, certified, private_key};
}

mod base_rule {
    use jumpgate_client::base::rule::{Rule, forbids, holds, requires};
}

mod base_text {
    use jumpgate_client::base::text::{MARK, NotText, file_name, read, unmarked};
}

mod base_zero_copy {
    use jumpgate_client::base::zero_copy::{LENT_BYTES_MIN, lent, share};
}

mod base {
    use jumpgate_client::base::{
        Blob, ChangeNumber, ClusterId, Epoch, FollowerMode, Generation, HASH_SLOTS, InSyncChange, Incarnation, Instant,
        KeyHash, Level, LogIndex, NodeId, Options, PartitionId, PartitionRecord, PartitionTable, Position, Priority,
        Release, RequestId, Reserve, Rng, Seq, ShardId, Slot, SlotSet, Speech, Term, Timing, Version, WhenFull,
        borrow_decode_bytes, decode_bytes, encode_bytes, hash_slot, parse_duration, shrink_if_sparse, touch,
    };
}

mod client {
    use jumpgate_client::client::{
        BatchOptions, ChangeOptions, Changed, Client, ClientError, Credentials, Feed, Pages, PutOptions, TIMEOUT,
        Written,
    };
}

mod codec_datagram {
    use jumpgate_client::codec::datagram::{Datagram, PAYLOAD_BYTES_MAX, decode, encode};
}

mod codec_frame {
    use jumpgate_client::codec::frame::{
        Frame, FrameDecoder, HEADER_BYTES, MESSAGE_BYTES_MAX, PAYLOAD_BYTES_MAX, SHORT_PAYLOAD_BYTES_MAX, messages,
        seal,
    };
}

mod codec_handshake {
    use jumpgate_client::codec::handshake::{
        ANSWER_BYTES, Dialer, HELLO_BYTES, Listener, NONCE_BYTES, PROOF_BYTES, Session, is_handshake,
    };
}

mod codec {
    use jumpgate_client::codec::{
        CODE_BYTES, CodecError, Envelope, Frame, FrameDecoder, HeaderWriter, Keyring, KeyringError, NameHash,
        PartReader, PartWriter, Payload, SECRET_BYTES_MIN, SECRETS_MAX, StreamKey, decode, encode_into, encoded_bytes,
    };
}

/// What release 0.3.0 added.
mod since_0_3_0 {
    mod api {
        use jumpgate_client::api::{
            ADDRESS_BYTES_MAX, CensusScope, ClusterCensus, CollectionId, CollectionKind, Database, DatabaseStatus,
            FullStatus, HashSlotMap, HashSlotRange, Idempotency, KeptStatus, KeyCounts, KeySpace, Scope,
            SetAsideStatus, StreamId, collection_length,
        };
    }

    mod api_batch {
        use jumpgate_client::api::batch::{BatchRequest, KeyedBatchRequest, read_keyed};
    }

    mod api_held {
        use jumpgate_client::api::held::{HeldJson, HeldPageJson};
    }

    mod api_json {
        use jumpgate_client::api::json::{FeedMessage, Keyed, Listed, text_name};
    }

    mod api_members {
        use jumpgate_client::api::members::{
            Cursor, Member, MemberJson, MemberPage, Order, PAGE_BYTES_MAX, PageAnswer, PageQuery, Part, PartResult,
            PartResultsJson, PartsJson, STAGING, score_text, take_page,
        };
    }

    mod api_redis {
        use jumpgate_client::api::redis::{
            Access, Attempt, BlockedClient, Blocking, Call, Coverage, Delivery, Digest, ErrorCode, EventClass, Failure,
            Hold, KeyEvent, Message, Protocol, Publication, REPLY_DEPTH_MAX, Reply, Run, RunReplies, Script, Seen,
            Settlement, Step, Ticket, TicketId, TopicCount, TopicKind, Tried, Watch, Words,
        };
    }

    mod api_stream_members {
        use jumpgate_client::api::stream_members::{
            ConsumerMember, GroupMember, Name, PendingMember, StreamMember, StreamState,
        };
    }

    mod base {
        use jumpgate_client::base::{EvictInDatabases, SupportedLevels};
    }

    mod base_limits {
        use jumpgate_client::base::limits::{
            BATCH_EFFECTS_BYTES_MAX, COMMAND_BYTES_MAX, DATABASE_KEY_BYTES_MAX, LONG_BYTES, LONG_MESSAGE_BYTES_MAX,
            READ_REPLY_BYTES_MAX, RUN_BYTES_MAX, RUN_CHANGES_BYTES_MAX, RUN_KEYS_MAX, STORED_REPLY_BYTES_MAX,
            TTL_MS_MAX,
        };
    }

    mod client {
        use jumpgate_client::client::MemberPages;
    }

    mod codec_fragments {
        use jumpgate_client::codec::fragments::{LongQueue, Reassembler, is_fragment, split};
    }
}

/// What release 0.4.0 added.
mod since_0_4_0 {
    use jumpgate_client::api::members::ExpiringPart;
    use jumpgate_client::api::{JournalStatus, LastBackup, LossAtStart, MemoryLimits, NodeJournal};
    use jumpgate_client::client::{HeldJobs, ListEnd, WriteLimits};
}

#[test]
fn an_idempotency_key_is_made_under_its_old_name() {
    use jumpgate_client::api::{Key, Once, Operation, Precondition};

    let delete = |key| Operation::Delete { key: Key::new(key).expect("a key"), precondition: Precondition::NONE };
    let [first, second] = ["a", "b"].map(|key| Once::new("attempt-1", &delete(key)).expect("a valid text"));
    assert_eq!(first.key, second.key);
    assert_ne!(first.request, second.request);
}
