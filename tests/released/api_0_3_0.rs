//! What release 0.3.0 added to `api` and `client`: paths, fields, variants and signatures.

mod api {
    use std::fmt::{Debug, Display};
    use std::hash::Hash;
    use std::ops::RangeInclusive;

    use jumpgate::api;
    use jumpgate::api::redis::TicketId;
    use jumpgate::api::{
        ADDRESS_BYTES_MAX, CensusScope, Change, ClusterCensus, ClusterStatus, CollectionId, CollectionKind,
        ContentType, Database, DatabaseStatus, FeedEvent, FullStatus, HashSlotMap, HashSlotRange, Idempotency, Item,
        KeptStatus, Key, KeyCounts, KeyError, KeySpace, Scope, SetAsideStatus, StreamId, Value, collection_length,
    };
    use jumpgate::base::{Blob, Level};
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    const _: usize = ADDRESS_BYTES_MAX;
    const _: [CollectionKind; 5] = CollectionKind::ALL;
    const _: u8 = Database::COUNT;
    const _: Database = Database::FIRST;
    const _: Database = Database::SCRIPTS;
    const _: Database = Database::HOLDS;
    const _: fn(FullStatus) -> ClusterStatus = |value| value.status;
    const _: fn(FullStatus) -> KeptStatus = |value| value.kept;
    const _: fn(FullStatus) -> Vec<DatabaseStatus> = |value| value.databases;
    const _: [u8; 1] = KeySpace::BINARY_PREFIX;
    const _: StreamId = StreamId::MIN;
    const _: StreamId = StreamId::MAX;
    const _: RangeInclusive<StreamId> = StreamId::ALL;

    structs! {
        ClusterCensus { main: Option<KeyCounts>, databases: Vec<DatabaseStatus> };
        CollectionId { space: KeySpace, kind: CollectionKind, number: u64 };
        DatabaseStatus { db: u8, keys: u64, expiring: u64, average_ttl_ms: u64, bytes: u64, partition: u16,
            primary: Option<String>, in_sync: Vec<String>, learners: Vec<String> };
        KeptStatus { waiting: Option<String>, waits_for: Vec<String>, set_aside: Vec<SetAsideStatus> };
        KeyCounts { keys: u64, expiring: u64, average_ttl_ms: u64, bytes: u64 };
        SetAsideStatus { node: String, files: u32, bytes: u64, leave_no_room: bool };
        StreamId(u128);
    }

    enums! {
        CensusScope { Main, Databases, DatabasesAtAnyCopy }
        CollectionKind { Hash, List, Set, SortedSet, Stream }
        KeySpace { Main, Database(Database) }
        Scope { Text, Binary, Database(Database) }
    }

    functions! { Change:
        const fn level(this: &Change) -> Level;
        const fn value(this: &Change) -> Option<&Blob>;
    }

    functions! { CollectionId:
        fn of_row(key: &[u8]) -> Option<(CollectionId, &[u8])>;
        fn of_all_rows(key: &[u8]) -> Option<CollectionId>;
        fn prefix(this: CollectionId) -> [u8; 12];
    }

    functions! { CollectionKind:
        const fn name(this: CollectionKind) -> &'static str;
        const fn content_type(this: CollectionKind) -> ContentType;
    }

    functions! { ContentType:
        fn collection(this: &ContentType) -> Option<CollectionKind>;
    }

    functions! { Database:
        fn new(number: impl TryInto<u8>) -> Option<Database>;
        fn all() -> impl Iterator<Item = Database>;
        const fn is_hidden(this: Database) -> bool;
        const fn number(this: Database) -> u8;
        const fn prefix(this: Database) -> [u8; 2];
        const fn of_stored(bytes: &[u8]) -> Option<Database>;
    }

    functions! { DatabaseStatus:
        const fn counts(this: &DatabaseStatus) -> KeyCounts;
    }

    functions! { FeedEvent:
        fn collection(this: &FeedEvent) -> Option<CollectionKind>;
    }

    functions! { FullStatus:
        const fn new(status: ClusterStatus, kept: KeptStatus, databases: Vec<DatabaseStatus>) -> FullStatus;
    }

    functions! { Item:
        fn collection(this: &Item) -> Option<CollectionKind>;
    }

    functions! { KeptStatus:
        fn is_empty(this: &KeptStatus) -> bool;
    }

    functions! { Key:
        fn of_row(id: CollectionId, address: &[u8]) -> Key;
        fn all_rows_of(id: CollectionId) -> Key;
        fn row(this: &Key) -> Option<(CollectionId, &[u8])>;
        fn whole_collection(this: &Key) -> Option<CollectionId>;
        fn in_space(space: KeySpace, name: &[u8]) -> Result<Key, KeyError>;
        fn all_of(database: Database) -> Key;
        fn whole_database(this: &Key) -> Option<Database>;
        fn covers(this: &Key, key: &Key) -> bool;
        const fn is_storable(this: &Key) -> bool;
        fn of_reply(gateway: u64, number: u64) -> Key;
        fn reply(this: &Key) -> Option<(u64, u64)>;
        fn of_gateway_write(gateway: u64, number: u64) -> Key;
        fn gateway_write(this: &Key) -> Option<(u64, u64)>;
        fn from_stored(bytes: &[u8]) -> Option<Key>;
        fn space(this: &Key) -> KeySpace;
        fn name(this: &Key) -> &[u8];
        const fn name_of(bytes: &[u8]) -> &[u8];
        const fn is_text(this: &Key) -> bool;
        fn is_listed(bytes: &[u8], prefix: &[u8]) -> bool;
        const fn level(this: &Key) -> Level;
        fn of_hold(route: &Key, ticket: TicketId) -> Key;
        fn holds_of(space: KeySpace) -> [u8; 3];
        fn is_hold(this: &Key) -> bool;
        fn route_of_hold(bytes: &[u8]) -> Option<Key>;
    }

    functions! { KeyCounts:
        fn and(this: KeyCounts, other: KeyCounts) -> KeyCounts;
    }

    functions! { KeySpace:
        const fn database(this: KeySpace) -> Option<Database>;
    }

    functions! { Scope:
        fn all() -> impl Iterator<Item = Scope>;
        fn of(key: &Key) -> Scope;
        fn root(this: Scope) -> String;
        fn split(path: &str) -> Option<(Scope, &str)>;
        const fn space(this: Scope) -> KeySpace;
        const fn level(this: Scope) -> Level;
        const fn name_bytes_max(this: Scope) -> usize;
        fn key(this: Scope, name: &[u8]) -> Result<Key, KeyError>;
        fn stored_prefix(this: Scope, prefix: &[u8]) -> Vec<u8>;
        fn shows(this: Scope, key: &Key, prefix: &[u8]) -> bool;
    }

    functions! { StreamId:
        const fn new(ms: u64, sequence: u64) -> StreamId;
        fn parse(text: &[u8], missing_sequence: u64) -> Option<StreamId>;
        const fn ms(this: StreamId) -> u64;
        fn next(this: StreamId) -> Option<StreamId>;
        fn previous(this: StreamId) -> Option<StreamId>;
        fn later(this: StreamId) -> RangeInclusive<StreamId>;
    }

    functions! { Value:
        fn collection(this: &Value) -> Option<CollectionKind>;
    }

    functions! { api:
        fn collection_length(head: &[u8]) -> u64;
    }

    implementations! {
        [Clone + Debug + Default + DeserializeOwned + Eq + Send + Serialize + Sync] DatabaseStatus, KeptStatus,
            SetAsideStatus;
        [Clone + Debug + Default + Eq + Send + Sync] ClusterCensus;
        [Copy + Debug + Default + DeserializeOwned + Display + Ord + Send + Serialize + Sync] StreamId;
        [Copy + Debug + Default + Display + Hash + Ord + Send + Sync] Database, Scope;
        [Copy + Debug + Default + Eq + Send + Sync] KeyCounts;
        [Copy + Debug + Default + Hash + Ord + Send + Sync] KeySpace;
        [Copy + Debug + DeserializeOwned + Hash + Ord + Send + Serialize + Sync] CollectionKind;
        [Copy + Debug + Eq + Send + Sync] CensusScope;
        [Copy + Debug + Hash + Ord + Send + Sync] CollectionId;
        [Debug + Default + DeserializeOwned + Send + Serialize + Sync] FullStatus;
    }
}

mod api_batch {
    use std::fmt::Debug;

    use jumpgate::api::batch::{BatchOpJson, BatchRequest, KeyedBatchRequest, read_keyed};
    use jumpgate::api::json::Keyed;
    use jumpgate::api::{Key, batch};

    structs! {
        KeyedBatchRequest { atomic: bool, ops: Vec<Result<Keyed<BatchOpJson>, String>> };
    }

    functions! { BatchOpJson:
        fn keyed(this: BatchOpJson, key: &Key) -> Keyed<BatchOpJson>;
    }

    functions! { batch:
        fn read_keyed(body: &[u8], takes_binary: bool) -> Result<KeyedBatchRequest, String>;
    }

    implementations! {
        [Clone + Debug + Eq + Send + Sync] KeyedBatchRequest;
    }
}

mod api_held {
    use std::fmt::Debug;

    use jumpgate::api::held::{HeldJson, HeldPageJson};
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    structs! {
        HeldJson { key_base64: String, db: Option<u8>, left: bool, popped_at_us: u64, expires_at_ms: Option<u64>,
            values: Vec<String> };
        HeldPageJson { items: Vec<HeldJson>, cursor: Option<String> };
    }

    implementations! {
        [Clone + Debug + Default + DeserializeOwned + Send + Serialize + Sync] HeldPageJson;
        [Clone + Debug + DeserializeOwned + Send + Serialize + Sync] HeldJson;
    }
}

mod api_json {
    use std::fmt::Debug;

    use jumpgate::api::json::{EventJson, FeedMessage, ItemJson, Keyed, Listed, text_name};
    use jumpgate::api::members::Member;
    use jumpgate::api::{CollectionKind, Item, Key, json};
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    const _: fn(&Key, ItemJson) -> Keyed<ItemJson> = Keyed::new;
    const _: fn(ItemJson) -> Keyed<ItemJson> = Keyed::text;
    const _: fn(Option<Vec<u8>>, ItemJson) -> Keyed<ItemJson> = |binary_key, json| Keyed { binary_key, json };
    const _: fn(&Key, jumpgate::api::Location) -> Keyed<jumpgate::api::Location> = Keyed::location;
    const _: fn(&Keyed<jumpgate::api::batch::BatchOpJson>) -> &[u8] = Keyed::name;

    structs! {
        FeedMessage { binary_key: Option<Vec<u8>>, json: EventJson, collection: Option<CollectionKind> };
        Listed { binary_key: Option<Vec<u8>>, json: ItemJson, kind: Option<CollectionKind>, length: Option<u64>,
            members: Option<Vec<Member>> };
    }

    functions! { FeedMessage:
        fn new(key: &Key, json: EventJson, collection: Option<CollectionKind>) -> FeedMessage;
        const fn notice(json: EventJson) -> FeedMessage;
        fn name(this: &FeedMessage) -> Option<&[u8]>;
    }

    functions! { Listed:
        fn of(item: &Item) -> Listed;
        fn name(this: &Listed) -> &[u8];
    }

    functions! { json:
        fn text_name(key: &Key) -> &str;
    }

    implementations! {
        [Clone + Debug + DeserializeOwned + Eq + Send + Serialize + Sync] FeedMessage;
        [Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync] Listed;
    }
}

mod api_members {
    use std::fmt::Debug;
    use std::iter::Peekable;

    use jumpgate::api::batch::BatchResultJson;
    use jumpgate::api::members::{
        Cursor, Member, MemberJson, MemberPage, Order, PAGE_BYTES_MAX, PageAnswer, PageQuery, Part, PartResult,
        PartResultsJson, PartsJson, STAGING, score_text, take_page,
    };
    use jumpgate::api::stream_members::StreamMember;
    use jumpgate::api::{CollectionKind, members};
    use jumpgate::base::{Blob, Version};
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    const _: usize = PAGE_BYTES_MAX;
    const _: &str = STAGING;

    structs! {
        Cursor { number: u64, version: Version, address: Blob, scored: Option<(f64, Blob)> };
        MemberPage { kind: CollectionKind, length: u64, version: u64, expires_in_ms: Option<u64>, members: Vec<Member>,
            cursor: Option<String> };
        PageQuery { limit: u32, order: Order, cursor: Option<Cursor> };
        Part { key_base64: String, kind: CollectionKind, offset: u64, members: Vec<Member>, more: bool,
            upload: Option<String>, ttl_ms: Option<u64>, create: bool };
        PartResult { result: BatchResultJson, upload: Option<String> };
        PartResultsJson { results: Vec<PartResult> };
        PartsJson { parts: Vec<Part> };
    }

    enums! {
        Member { Plain(Blob), Field(Blob, Blob), Scored(Blob, f64), Stream(Box<StreamMember>) }
        Order { Score, Any }
        PageAnswer { Page(MemberPage), Missing, String, Replaced }
    }

    functions! { Cursor:
        fn to_text(this: &Cursor) -> String;
        fn from_bytes(bytes: &[u8]) -> Option<Cursor>;
    }

    functions! { Member:
        fn strings(this: &Member) -> impl Iterator<Item = &Blob>;
        fn bytes(this: &Member) -> usize;
        fn fits(this: &Member, kind: CollectionKind) -> bool;
    }

    functions! { MemberJson:
        fn of(member: &Member, as_text: bool) -> MemberJson;
    }

    functions! { members:
        fn score_text(score: f64) -> String;
        fn take_page(members: &mut Peekable<impl Iterator<Item = Member>>, limit: usize) -> Vec<Member>;
    }

    implementations! {
        [Clone + Debug + Default + DeserializeOwned + Send + Serialize + Sync] MemberJson;
        [Clone + Debug + DeserializeOwned + Eq + Send + Serialize + Sync] PartResult;
        [Clone + Debug + DeserializeOwned + PartialEq + Send + Serialize + Sync] Member, MemberPage, Part;
        [Clone + Debug + DeserializeOwned + Send + Serialize + Sync] PartResultsJson, PartsJson;
        [Clone + Debug + PartialEq + Send + Sync] Cursor, PageAnswer, PageQuery;
        [Copy + Debug + Default + Eq + Send + Sync] Order;
    }
}

mod api_redis {
    use std::borrow::Cow;
    use std::fmt::{Debug, Display};
    use std::ops::Range;
    use std::sync::Arc;

    use jumpgate::api::redis::{
        Access, Attempt, BlockedClient, Blocking, Call, Coverage, Delivery, Digest, ErrorCode, EventClass, Failure,
        Hold, KeyEvent, Message, Protocol, Publication, REPLY_DEPTH_MAX, Reply, Run, RunReplies, Script, Seen,
        Settlement, Step, Ticket, TicketId, TopicCount, TopicKind, Tried, Watch, Words,
    };
    use jumpgate::api::{Error, Key};
    use jumpgate::base::{Blob, Epoch, NodeId, Version};
    use jumpgate_types::redis::ChannelScope;

    const _: Access = Access::ALL;
    const _: fn(Digest) -> [u8; 20] = |value| value;
    const _: usize = REPLY_DEPTH_MAX;
    const _: Reply = Reply::OK;
    const _: Seen = Seen::MISSING;
    const _: u64 = Ticket::NEW;
    const _: [TopicKind; 3] = TopicKind::ALL;

    structs! {
        Access { may_write: bool, may_flush: bool, prefixes: Vec<Blob>, scope: ChannelScope };
        BlockedClient { call: Call, ticket: Ticket, node: NodeId };
        Call { words: Words, script: Option<Arc<Script>> };
        Failure { code: ErrorCode, detail: Cow<'static, str> };
        Hold { node: NodeId, try_number: u32, popped_at: u64, list: Key, expires_at: Option<u64>, is_left: bool,
            jobs: Vec<Blob> };
        KeyEvent { class: EventClass, name: Blob, key: Key };
        Message { is_sharded: bool, channel: Blob, payload: Blob, scope: ChannelScope };
        Run { key: Key, steps: Vec<Step>, access: Access, protocol: Protocol, settled: u64 };
        RunReplies { replies: Arc<Vec<Reply>>, copies: u8, hits: u32, misses: u32, degraded: bool };
        Script { digest: Digest, text: Blob };
        Settlement { hold: Key, delivered: Option<u32> };
        Ticket { since: u64, id: TicketId };
        TicketId { gateway: u64, number: u64 };
        TopicCount { kind: TopicKind, name: Blob, subscribers: u32, scope: ChannelScope };
        Watch { key: Key, seen: Seen };
    }

    enums! {
        Attempt { Read, First, Repeat, LookUp, Degraded }
        Blocking { Try { client: BlockedClient, number: u32, holds: bool }, Wait { client: BlockedClient, ms: u32,
            is_last: bool }, Leave(TicketId), Settle(Vec<Settlement>) }
        Coverage { Nothing, Messages, KeyEvents }
        Delivery { Publication(Publication), Live(Coverage), Cut }
        ErrorCode { Generic, Unavailable, Unknown, OutOfMemory, NoAuth, WrongPass, NoPerm, NoProto, NoScript, NotBusy,
            ExecAbort, CrossSlot, Moved, Loading, ClusterDown, Custom, TooLarge, WrongType }
        EventClass { Generic, String, List, Set, Hash, SortedSet, Stream, Expired, Evicted, New }
        Protocol { Resp2, Resp3 }
        Publication { Message(Message), KeyEvent(KeyEvent) }
        Reply { Status(Cow<'static, str>), Number(i64), Text(Blob), Null, NullList, List(Vec<Reply>), Set(Vec<Reply>),
            Map(Vec<(Reply, Reply)>), Error(Failure), Double(Blob), Boolean(bool), BigNumber(Blob), Verbatim([u8; 3],
            Blob), Pairs(Vec<(Reply, Reply)>), ByKey(Vec<(Reply, Reply)>), Push(Vec<Reply>) }
        Seen { Version(Version), Missing { epoch: Epoch, after: Version } }
        Step { Call(Call), Exec { watches: Vec<Watch>, calls: Vec<Call> }, Watch(Vec<Key>), Blocking(Box<Blocking>) }
        TopicKind { Channel, Pattern, ShardChannel }
        Tried { Served { reply: Reply, held: Option<u32> }, NotYet { since: u64, words: Option<Words> } }
    }

    functions! { Access:
        fn reaches(this: &Access, name: &[u8]) -> bool;
    }

    functions! { Attempt:
        const fn is_read(this: Attempt) -> bool;
    }

    functions! { Blocking:
        const fn client(this: &Blocking) -> Option<&BlockedClient>;
    }

    functions! { ErrorCode:
        const fn as_str(this: ErrorCode) -> &'static str;
    }

    functions! { Failure:
        fn new(code: ErrorCode, detail: impl Into<Cow<'static, str>>) -> Failure;
        fn generic(detail: impl Into<Cow<'static, str>>) -> Failure;
        fn of_read(error: Error) -> Failure;
        fn syntax() -> Failure;
        fn wrong_type() -> Failure;
        fn wrong_arity(command: &str) -> Failure;
    }

    functions! { Hold:
        fn node_in(value: &[u8]) -> Option<NodeId>;
    }

    functions! { Publication:
        fn of_key(class: EventClass, name: &'static str, key: &Key) -> Publication;
        fn bytes(this: &Publication) -> usize;
    }

    functions! { Reply:
        const fn status(word: &'static str) -> Reply;
        fn text(text: impl Into<String>) -> Reply;
        fn number(number: impl TryInto<i64>) -> Reply;
        fn bytes(this: &Reply) -> usize;
        const fn fixed(text: &'static str) -> Reply;
    }

    functions! { Seen:
        const fn version(this: Seen) -> Option<Version>;
        fn to_reply(this: Seen) -> Reply;
        fn of_reply(reply: &Reply) -> Seen;
    }

    functions! { Step:
        fn calls(this: &Step) -> &[Call];
        fn has_script(this: &Step) -> bool;
        fn bytes(this: &Step) -> usize;
    }

    functions! { Tried:
        fn waits_since(reply: &Reply) -> Option<u64>;
        fn into_reply(this: Tried) -> Reply;
        fn of_reply(reply: Reply) -> Tried;
    }

    functions! { Words:
        fn new(bytes: Blob, ranges: &[Range<u32>]) -> Words;
        const fn bytes(this: &Words) -> &Blob;
        fn ranges(this: &Words) -> &[Range<u32>];
        fn iter(this: &Words) -> impl ExactSizeIterator<Item = &[u8]>;
        fn size(this: &Words) -> usize;
    }

    implementations! {
        [Clone + Debug + Default + Eq + Send + Sync] RunReplies, Words;
        [Clone + Debug + Display + Eq + Send + Sync] Failure;
        [Clone + Debug + Eq + Send + Sync] Access, BlockedClient, Blocking, Call, Delivery, Hold, KeyEvent, Message,
            Publication, Reply, Run, Settlement, Step, TopicCount, Tried, Watch;
        [Copy + Debug + Default + Eq + Send + Sync] Protocol;
        [Copy + Debug + Default + Ord + Send + Sync] Coverage;
        [Copy + Debug + Eq + Send + Sync] Attempt, ErrorCode, EventClass, Seen;
        [Copy + Debug + Ord + Send + Sync] Ticket, TicketId, TopicKind;
        [Debug + Eq + Send + Sync] Script;
    }
}

mod api_stream_members {
    use std::fmt::Debug;

    use jumpgate::api::StreamId;
    use jumpgate::api::stream_members::{ConsumerMember, GroupMember, Name, PendingMember, StreamMember, StreamState};
    use jumpgate::base::Blob;
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    structs! {
        ConsumerMember { group: Name, name: Name, seen_ms: i64, active_ms: Option<i64> };
        GroupMember { name: Name, last_id: StreamId, entries_read: Option<i64> };
        Name(Blob);
        PendingMember { group: Name, consumer: Name, id: StreamId, delivered_ms: i64, deliveries: i64 };
        StreamState { last_id: StreamId, max_deleted_id: StreamId, entries_added: i64 };
    }

    enums! {
        StreamMember { State(StreamState), Entry(StreamId, Vec<(Blob, Blob)>), Group(GroupMember),
            Consumer(ConsumerMember), Pending(PendingMember) }
    }

    functions! { StreamMember:
        fn strings(this: &StreamMember) -> impl Iterator<Item = &Blob>;
        fn is_valid(this: &StreamMember) -> bool;
    }

    implementations! {
        [Clone + Debug + DeserializeOwned + Eq + Send + Serialize + Sync] ConsumerMember, GroupMember, Name,
            PendingMember;
        [Clone + Debug + Eq + Send + Sync] StreamMember;
        [Copy + Debug + Default + DeserializeOwned + Eq + Send + Serialize + Sync] StreamState;
    }
}

mod client {
    use std::fmt::Debug;

    use jumpgate::api::batch::{BatchOpJson, BatchResultJson};
    use jumpgate::api::held::HeldJson;
    use jumpgate::api::json::{DeletedJson, FeedMessage, Keyed, Listed};
    use jumpgate::api::members::{MemberPage, Order, Part, PartResult};
    use jumpgate::api::{FullStatus, Key, Scope};
    use jumpgate::client::{BatchOptions, Client, ClientError, Feed, MemberPages, Pages};

    functions! { Client:
        async fn full_status(this: &Client) -> Result<FullStatus, ClientError>;
        async fn batch_in(this: &Client, scope: Scope, ops: &[Keyed<BatchOpJson>], options: &BatchOptions)
            -> Result<Vec<BatchResultJson>, ClientError>;
        async fn repeatable_batch_in(this: &Client, scope: Scope, ops: &[Keyed<BatchOpJson>], options: &BatchOptions)
            -> Result<Vec<BatchResultJson>, ClientError>;
        async fn delete_prefix_in(this: &Client, scope: Scope, prefix: &[u8], cursor: Option<&str>)
            -> Result<DeletedJson, ClientError>;
        fn members(this: &Client, key: &Key, limit: u32, order: Order) -> MemberPages;
        async fn held_jobs(this: &Client, prefix: &[u8]) -> Result<Vec<HeldJson>, ClientError>;
        async fn restore(this: &Client, scope: Scope, parts: &[Part]) -> Result<Vec<PartResult>, ClientError>;
        fn pages_in(this: &Client, scope: Scope, prefix: &[u8], limit: u32, values: bool) -> Pages;
        async fn watch_in(this: &Client, scope: Scope, prefix: &[u8], values: bool, since: Option<&str>)
            -> Result<Feed, ClientError>;
    }

    functions! { ClientError:
        fn is_wrong_type(this: &ClientError) -> bool;
        fn is_replaced(this: &ClientError) -> bool;
    }

    functions! { Feed:
        async fn next_keyed(this: &mut Feed) -> Result<FeedMessage, ClientError>;
    }

    functions! { MemberPages:
        const fn is_degraded(this: &MemberPages) -> bool;
        async fn next(this: &mut MemberPages) -> Result<Option<MemberPage>, ClientError>;
    }

    functions! { Pages:
        const fn has_more(this: &Pages) -> bool;
        async fn next_keyed(this: &mut Pages) -> Result<Option<Vec<Listed>>, ClientError>;
    }

    implementations! {
        [Debug + Send + Sync] MemberPages;
    }
}
