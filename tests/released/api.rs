//! The paths, fields and signatures of `api`.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::str::FromStr;

use jumpgate::api::{
    AdminAction, AdminReport, AdminRequest, BadCursor, BatchPart, Change, ClusterStatus, Consistency, ContentType,
    Decimal, Done, Error, EventKind, FILES, FeedCursor, FeedEvent, FeedPart, Fingerprint, HeadersJson, HealingStatus,
    HeldBackStatus, IdempotencyKey, Item, Key, KeyError, LastCopies, Location, Match, NodeStatus, Once, Operation,
    Outcome, Page, PartitionCounts, PartitionMap, PartitionState, PeerStatus, Precondition, Prospect, PutMode,
    RESERVED, Recovered, Request, Response, Retry, Returns, Role, SlotMap, SlotRange, TimingStatus, TrafficStatus,
    UPLOADS, UpgradeStatus, Value, VerificationStatus,
};
use jumpgate::base::{Blob, ClusterId, Generation, Level, NodeId, PartitionId, Slot, Version};
use serde::Serialize;
use serde::de::DeserializeOwned;

const _: fn(HeadersJson) -> BTreeMap<String, String> = |value| value;
const _: Level = ContentType::HEADERS_SINCE;
const _: usize = ContentType::WELL_KNOWN;
const _: &str = FILES;
const _: &str = RESERVED;
const _: &str = UPLOADS;
const _: Fingerprint = Fingerprint::OF_GATEWAY;
const _: Precondition = Precondition::NONE;
const _: usize = Item::BYTES;

structs! {
    AdminReport { steps: Vec<String>, recovered: Option<Recovered> };
    AdminRequest { action: AdminAction, dry_run: bool };
    LastCopies { partitions: u32, keys: u64, bytes: u64, prospect: Prospect };
    Recovered { clean: u32, lossy: Vec<u16>, lost: Vec<u16> };
    BadCursor;
    FeedEvent { kind: EventKind, key: Key, partition: PartitionId, version: Version, value: Option<Blob>,
        content_type: Option<ContentType> };
    FeedPart { events: Vec<FeedEvent>, gap: bool, remaining: Vec<u64> };
    Fingerprint(u64);
    IdempotencyKey([u8; 16]);
    Once { key: IdempotencyKey, request: Fingerprint };
    BatchPart { key: Key, change: Option<Change>, precondition: Precondition };
    Precondition { if_match: Option<Match>, if_none_match: Option<Match> };
    Request { operation: Operation, once: Option<Once>, timeout_ms: u32 };
    Item { key: Key, version: Version, value_bytes: u64, content_type: Option<ContentType>, expires_in_ms: Option<u64>,
        value: Option<Blob> };
    Page { items: Vec<Item>, next_after: Option<Key>, degraded: bool };
    Value { bytes: Blob, version: Version, content_type: Option<ContentType>, expires_in_ms: Option<u64>, stale: bool,
        degraded: bool };
    SlotMap { me: NodeId, nodes: Vec<NodeId>, ranges: Vec<SlotRange> };
    SlotRange { first: u16, last: u16, node: Slot };
    ClusterStatus { name: String, cluster_id: String, generation: u32, node: String, leader: Option<String>,
        leader_url: Option<String>, term: u64, quorum: bool, partitions: PartitionCounts, lost: Vec<u16>,
        healing: Option<HealingStatus>, table_index: u64, replicas: u8, replicas_auto: bool, min_copies: u8, level: u8,
        upgrade: Option<UpgradeStatus>, nodes: Vec<NodeStatus>, timing: Option<TimingStatus>,
        verification: VerificationStatus };
    HealingStatus { partitions: u32, done_bytes: u64, left_bytes: u64, bytes_per_second: u64,
        seconds_left: Option<u64> };
    HeldBackStatus { falls: u32, left_ms: u64, late_percent: Option<u32> };
    Location { key: String, hash_slot: Option<u16>, partition: u16, primary: Option<String>, in_sync: Vec<String>,
        learners: Vec<String>, owners: Vec<String>, lost: bool };
    NodeStatus { name: String, role: Role, voter: bool, incarnation: String, url: String, term: Option<u64>,
        last_index: Option<u64>, commit_index: Option<u64>, last_heard_ms: Option<u64>, round_trip_us: Option<u64>,
        primaries: u32, in_sync: u32, learning: u32, keys: Option<u64>, memory_bytes: Option<u64>,
        peers: Vec<PeerStatus>, draining: bool, workers_stalled_ms: Option<u64>,
        verification: Option<VerificationStatus>, held_back: Option<HeldBackStatus>, short_of_memory: bool,
        release: Option<String>, too_old: Option<String>, outside: bool, memory_limit_bytes: Option<u64>,
        evicted_keys: Option<u64>, traffic: Option<TrafficStatus> };
    PartitionCounts { total: u32, full: u32, reduced: u32, unavailable: u32, lost: u32, misplaced: u32 };
    PartitionMap { generation: u32, index: u64, nodes: Vec<String>, states: Vec<PartitionState>, partitions: Vec<u16> };
    PartitionState { primary: Option<u8>, in_sync: Vec<u8>, learners: Vec<u8>, lost: bool };
    PeerStatus { name: String, last_heard_ms: Option<u64>, round_trip_us: Option<u64>, loss: Option<f64> };
    TimingStatus { adaptive: bool, heartbeat_ms: f64, election_ms: f64, lease_ms: f64, down_ms: f64,
        lateness_us: Option<u64> };
    TrafficStatus { bounds_us: Vec<u32>, reads: Vec<u64>, writes: Vec<u64>, failed: u64, in_flight: u64,
        connections: u64, viewers: u64 };
    UpgradeStatus { to: u8, behind: Vec<String> };
    VerificationStatus { verified_ms: Option<u64>, differences: u64, repairs: u64 };
}

// `AdminAction::DeleteSetAside`, `Change::Rewrite` and both `Run` came with 0.3.0.
enums! {
    AdminAction { Transfer { to: Option<String> }, AddNode { node: String }, RemoveNode { node: String },
        Drain { node: String }, InitForce { without: Vec<String> }, UnsafeRecover, AcceptLoss, FinishUpgrade,
        DeleteSetAside }
    Prospect { Copied, NoTarget, AllStop }
    Error { BadRequest(String), Conflict(String), IdempotencyMismatch, PreconditionFailed { current: Option<Version> },
        Exists { current: Version }, ValueTooLarge { bytes: u64, bytes_max: u64 }, Busy(String), NoQuorum(String),
        Unavailable { partition: PartitionId, detail: String }, PartitionLost(PartitionId),
        TooFewCopies { copies: u8, copies_min: u8 }, MemoryFull { bytes_max: u64 }, DeadlineBefore(String),
        OutcomeUnknown(String), BatchRefused { part: u16, detail: String } }
    Outcome { Definite, Unknown }
    Retry { Never, Safe, IfIdempotent }
    EventKind { Put, Delete, Expire, Evict }
    KeyError { Empty, TooLong { bytes: usize, bytes_max: usize }, NotUtf8 { at: usize } }
    Done { Created, Replaced, Deleted, Added(Decimal) }
    Change { Ttl(Option<u64>), Add(Decimal), Append(Blob),
        Put { value: Blob, content_type: Option<ContentType>, ttl_ms: Option<u64>, mode: PutMode }, Delete,
        AddWhole(i64), Rewrite { value: Blob, content_type: Option<ContentType>, expiry_of: Key } }
    Consistency { Linearizable, Stale, Degraded }
    Match { Any, Versions(Vec<Version>) }
    Operation { Get { key: Key, consistency: Consistency }, Put { key: Key, value: Blob,
        content_type: Option<ContentType>, ttl_ms: Option<u64>, mode: PutMode, precondition: Precondition },
        Delete { key: Key, precondition: Precondition },
        List { prefix: Blob, after: Option<Key>, limit: u32, values: bool },
        Change { key: Key, change: Change, precondition: Precondition, returns: Returns }, Batch(Vec<BatchPart>),
        Run(jumpgate_types::redis::Attempt, std::sync::Arc<jumpgate_types::redis::Run>) }
    PutMode { Upsert, Create }
    Returns { Nothing, Before, After }
    Response { Value(Value), NotFound, NotFoundDegraded, Written { version: Version, created: bool, copies: u8 },
        Deleted { version: Version, copies: u8 }, Page(Page), Replayed { version: Version, done: Done, copies: u8 },
        Changed { version: Version, done: Done, copies: u8, value: Option<Value> },
        Batch { parts: Vec<Option<(Version, Done)>>, copies: u8 }, Run(jumpgate_types::redis::RunReplies) }
    Role { Starting, Learner, Follower, Candidate, Leader, Dead }
}

functions! { FeedCursor:
    const fn new(cluster: ClusterId, generation: Generation) -> FeedCursor;
    const fn is_of(this: &FeedCursor, cluster: ClusterId, generation: Generation) -> bool;
    fn advance(this: &mut FeedCursor, node: NodeId, version: Version) -> bool;
    fn forget(this: &mut FeedCursor, node: NodeId);
    fn covers(this: &FeedCursor, node: NodeId, version: Version) -> bool;
    fn to_text(this: &FeedCursor) -> String;
    fn from_text(text: &str) -> Result<FeedCursor, BadCursor>;
}

functions! { Decimal:
    fn parse(text: &[u8]) -> Option<Decimal>;
    fn parse_whole(text: &[u8]) -> Option<i64>;
    const fn to_whole(this: Decimal) -> Option<i64>;
    const fn whole(units: i64) -> Decimal;
    fn plus(this: Decimal, other: Decimal) -> Option<Decimal>;
}

functions! { Error:
    const fn outcome(this: &Error) -> Outcome;
    const fn retry(this: &Error) -> Retry;
}

functions! { EventKind:
    const fn level(this: EventKind) -> Level;
}

functions! { ContentType:
    fn header_names() -> impl Iterator<Item = &'static str>;
    fn with_headers(kind: Option<&ContentType>, value_of: impl FnMut(&'static str) -> Option<String>)
        -> Result<Option<ContentType>, String>;
    fn headers(this: &ContentType) -> impl Iterator<Item = (&'static str, &str)>;
    fn media_type(this: &ContentType) -> Option<&str>;
    fn to_json(kept: Option<&ContentType>) -> (Option<String>, HeadersJson);
    fn from_json(kind: Option<&str>, headers: &HeadersJson) -> Result<Option<ContentType>, String>;
    fn new(text: &str) -> Option<ContentType>;
    fn well_known_index(this: &ContentType) -> Option<u8>;
    fn of_well_known(index: u8) -> Option<ContentType>;
    fn from_stored_bytes(bytes: &[u8]) -> Option<ContentType>;
    fn from_stored(text: &str) -> Option<ContentType>;
    fn as_str(this: &ContentType) -> &str;
    fn stored_bytes(this: &ContentType) -> &[u8];
    fn as_stored(this: &ContentType) -> &str;
}

functions! { Key:
    fn new(bytes: impl AsRef<[u8]>) -> Result<Key, KeyError>;
    fn as_bytes(this: &Key) -> &[u8];
    fn is_reserved(this: &Key) -> bool;
    fn is_of_file(bytes: &[u8]) -> bool;
    fn as_str(this: &Key) -> &str;
}

functions! { Fingerprint:
    fn of(operation: &Operation) -> Fingerprint;
}

functions! { Once:
    fn of_gateway(gateway: u64, number: u64) -> Once;
    fn gateway_and_number(this: &Once) -> Option<(u64, u64)>;
    fn new(text: &str, operation: &Operation) -> Option<Once>;
}

functions! { Match:
    fn matches(this: &Match, current: Option<Version>) -> bool;
}

functions! { Operation:
    const fn level(this: &Operation) -> Level;
    fn key(this: &Operation) -> Option<&Key>;
    fn depends_on_state(this: &Operation) -> bool;
    const fn is_write(this: &Operation) -> bool;
}

functions! { Precondition:
    fn holds(this: &Precondition, current: Option<Version>) -> bool;
}

functions! { Request:
    const fn new(operation: Operation, timeout_ms: u32) -> Request;
}

functions! { Item:
    fn bytes(this: &Item) -> usize;
}

functions! { SlotMap:
    fn ranges_of(nodes: impl Iterator<Item = Slot>) -> Vec<SlotRange>;
    fn by_hash_slot(this: &SlotMap) -> impl Iterator<Item = Slot>;
}

implementations! {
    [Borrow<[u8]> + Clone + Debug + Display + FromStr + Hash + Ord + Send + Sync] Key;
    [Clone + Debug + Default + DeserializeOwned + Eq + Send + Serialize + Sync] AdminReport, Recovered, Location,
        PartitionMap, PartitionState, TrafficStatus, UpgradeStatus;
    [Clone + Debug + Default + DeserializeOwned + PartialEq + Send + Serialize + Sync] ClusterStatus, NodeStatus,
        PeerStatus;
    [Clone + Debug + Default + Eq + Send + Sync] FeedCursor, FeedPart, Precondition, Page, SlotMap;
    [Clone + Debug + DeserializeOwned + Eq + Send + Serialize + Sync] AdminAction, AdminRequest;
    [Clone + Debug + Eq + Hash + Send + Sync] ContentType;
    [Clone + Debug + Eq + Send + Sync] FeedEvent, BatchPart, Change, Match, Operation, Request, Item, Response, Value;
    [Clone + Eq + std::error::Error + Send + Sync] Error;
    [Copy + Debug + Default + DeserializeOwned + Display + Eq + Send + Serialize + Sync] Role;
    [Copy + Debug + Default + DeserializeOwned + Eq + Send + Serialize + Sync] HealingStatus, HeldBackStatus,
        PartitionCounts, VerificationStatus;
    [Copy + Debug + Default + DeserializeOwned + PartialEq + Send + Serialize + Sync] TimingStatus;
    [Copy + Debug + Default + Display + Eq + Send + Sync] Decimal;
    [Copy + Debug + Default + Eq + Send + Sync] LastCopies, Prospect, Consistency, PutMode, Returns;
    [Copy + Debug + Eq + Send + Sync] Outcome, Retry, EventKind, Done, Once, SlotRange;
    [Copy + Debug + Hash + Ord + Send + Sync] Fingerprint, IdempotencyKey;
    [Copy + Eq + std::error::Error + Send + Sync] BadCursor, KeyError;
}

mod batch {
    use std::fmt::Debug;
    use std::time::Duration;

    use jumpgate::api::batch::{
        Asked, BatchJson, BatchOpJson, BatchOpKind, BatchResultJson, BatchResultsJson, VersionJson, read,
    };
    use jumpgate::api::{ContentType, HeadersJson, Key, batch};
    use jumpgate::base::Version;
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    structs! {
        BatchJson { ops: Vec<BatchOpJson> };
        BatchOpJson { op: BatchOpKind, key: String, value: Option<String>, content_type: Option<String>,
            headers: HeadersJson, if_match: Option<VersionJson>, ttl_ms: Option<u64>, idempotency_key: Option<String> };
        BatchResultsJson { results: Vec<BatchResultJson> };
        BatchResultJson { status: u16, version: Option<u64>, value: Option<String>, content_type: Option<String>,
            headers: HeadersJson, expires_in_ms: Option<u64>, copies: Option<u8>, replayed: bool, degraded: bool,
            kind: Option<String>, detail: Option<String>, outcome: Option<String> };
        Asked { atomic: bool, ops: Vec<Result<BatchOpJson, String>> };
    }

    enums! {
        BatchOpKind { Put, Create, Get, Delete }
        VersionJson { Number(u64), Text(String) }
    }

    functions! { BatchOpJson:
        fn get(key: &Key) -> BatchOpJson;
        fn put(key: &Key, value: &[u8]) -> BatchOpJson;
        fn create(key: &Key, value: &[u8]) -> BatchOpJson;
        fn delete(key: &Key) -> BatchOpJson;
        fn if_match(this: BatchOpJson, version: Version) -> BatchOpJson;
        fn content_type(this: BatchOpJson, content_type: &ContentType) -> BatchOpJson;
        fn ttl(this: BatchOpJson, ttl: Duration) -> BatchOpJson;
    }

    functions! { BatchOpKind:
        const fn is_write(this: BatchOpKind) -> bool;
    }

    functions! { VersionJson:
        fn number(this: &VersionJson) -> Option<u64>;
    }

    functions! { BatchResultJson:
        const fn is_done(this: &BatchResultJson) -> bool;
    }

    functions! { batch:
        fn read(body: &[u8]) -> Result<Asked, String>;
    }

    implementations! {
        [Clone + Debug + Default + DeserializeOwned + Eq + Send + Serialize + Sync] BatchJson, BatchResultsJson,
            BatchResultJson;
        [Clone + Debug + DeserializeOwned + Eq + Send + Serialize + Sync] BatchOpJson, VersionJson;
        [Clone + Debug + Eq + Send + Sync] Asked;
        [Copy + Debug + DeserializeOwned + Eq + Send + Serialize + Sync] BatchOpKind;
    }
}

mod change {
    use jumpgate::api::change::{MEDIA_TYPE, read, write};
    use jumpgate::api::{Change, change};

    const _: &str = MEDIA_TYPE;

    functions! { change:
        fn read(body: &[u8]) -> Result<Change, String>;
        fn write(change: &Change) -> Option<String>;
    }
}

mod json {
    use std::fmt::Debug;

    use jumpgate::api::json::{
        DeletedJson, EventJson, ItemJson, PageJson, ProblemJson, RecordJson, from_base64, is_doubtful, read_body,
        to_base64, whole_number,
    };
    use jumpgate::api::{FeedEvent, HeadersJson, Item, Page, json};
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    structs! {
        PageJson { items: Vec<ItemJson>, cursor: Option<String> };
        ItemJson { key: String, version: u64, size: u64, content_type: Option<String>, headers: HeadersJson,
            expires_in_ms: Option<u64>, value: Option<String> };
        DeletedJson { deleted: u64, changed: u64, cursor: Option<String> };
        EventJson { kind: String, key: Option<String>, version: Option<u64>, content_type: Option<String>,
            headers: HeadersJson, value: Option<String>, cursor: Option<String>, detail: Option<String>,
            reason: Option<String> };
        ProblemJson { kind: String, title: String, status: u16, detail: String, outcome: Option<String> };
        RecordJson { key: String, value: String, content_type: Option<String>, headers: HeadersJson,
            ttl_ms: Option<u64> };
    }

    functions! { EventJson:
        fn of(event: &FeedEvent, values: bool) -> EventJson;
        fn snapshot(item: &Item) -> EventJson;
        fn with_cursor(this: EventJson, cursor: String) -> EventJson;
        fn notice(kind: &str, detail: Option<String>) -> EventJson;
    }

    functions! { json:
        fn read_body(body: &[u8]) -> Result<PageJson, String>;
        fn whole_number(deserializer: serde_json::Value) -> Result<Option<u64>, serde_json::Error>;
        fn to_base64(bytes: &[u8]) -> String;
        fn from_base64(text: &str) -> Result<Vec<u8>, String>;
        fn is_doubtful(text: &str, bytes: &[u8]) -> bool;
    }

    implementations! {
        [Clone + Debug + DeserializeOwned + Eq + From<&'static Item> + Send + Serialize + Sync] ItemJson;
        [Clone + Debug + DeserializeOwned + Eq + From<&'static Page> + Send + Serialize + Sync] PageJson;
        [Clone + Debug + DeserializeOwned + Eq + Send + Serialize + Sync] DeletedJson, EventJson, ProblemJson,
            RecordJson;
    }
}
