//! The types that all gateways share: requests, answers and errors.
//!
//! A gateway (HTTP, WebSocket, FTP, the command line) translates its protocol into a [`Request`], and a [`Response`] or
//! [`Error`] back. The node's state machines know only these types. Nodes also forward operations in this form, so the
//! types can be encoded.
//!
//! | file | what it holds |
//! |---|---|
//! | `key` | [`Key`] and [`ContentType`], validated |
//! | `key_space` | [`KeySpace`], [`Database`]: keys of any bytes, and how they are stored |
//! | `scope` | [`Scope`]: the keys that a route, a listing or a feed is about |
//! | `collection` | [`CollectionKind`], [`CollectionId`]: heads of collections, and the keys of their rows |
//! | `members` | pages of a collection's members, and parts that restore one |
//! | `string_parts` | parts that restore a string |
//! | `stream_members`, `stream_id` | the members of a Redis stream, and the IDs of its entries |
//! | `follow` | how far a database has followed a Redis |
//! | `held` | jobs that were popped and not yet acknowledged |
//! | `content` | the headers that are stored with a content type |
//! | `request` | [`Request`], [`Operation`], [`Precondition`] |
//! | `redis` | Redis' commands and replies, which requests and answers can carry |
//! | `decimal` | [`Decimal`]: the value of a counter |
//! | `idempotency` | [`Idempotency`]: idempotency keys |
//! | `response` | [`Response`], [`Value`], [`Page`] |
//! | `error` | [`Error`], with its [`Outcome`] and [`Retry`] class |
//! | `cause` | the causes of errors that a node acts on, and their codes |
//! | `feed`, `cursor` | [`FeedEvent`], [`FeedCursor`] |
//! | `status` | [`ClusterStatus`]: `/v1/cluster` and `jumpgate status` |
//! | `advice` | what is wrong with a cluster, and the command that mends it |
//! | `layout` | [`LayoutStatus`]: the zones and chosen primaries in force |
//! | `journal` | [`JournalStatus`]: how far the disks are behind |
//! | `synced_spaces` | [`SyncedSpaces`]: the key spaces whose writes wait for disks |
//! | `kept` | [`KeptStatus`]: the files that nodes write when all of them stop |
//! | `backup` | [`LastBackup`]: when the last backup was taken |
//! | `memory_limits` | [`MemoryLimits`]: how much memory a node may use |
//! | `settings` | [`NodeSettings`]: settings that change while a node runs |
//! | `node_question` | [`NodeQuestion`]: what one gateway asks of all |
//! | `redis_question` | [`RedisQuestion`]: what it asks another about its Redis clients and scripts |
//! | `key_usage` | the largest and the busiest keys |
//! | `census` | [`ClusterCensus`]: the numbers of keys, and [`DatabaseStatus`] |
//! | `hash_slot_map` | [`HashSlotMap`]: the nodes that serve hash slots, for clients of Redis Cluster |
//! | `admin` | [`AdminRequest`], [`AdminReport`]: operations |
//! | `json` | the JSON forms |
//! | `metered_json` | reads a request's JSON into its types, and counts their memory meanwhile |
//! | `batch`, `change` | the JSON forms of a batch and of a change |

mod admin;
pub mod advice;
mod backup;
pub mod batch;
pub mod cause;
mod census;
pub mod change;
mod collection;
mod content;
mod cursor;
mod decimal;
mod error;
mod feed;
pub mod follow;
mod hash_slot_map;
pub mod held;
mod idempotency;
mod journal;
pub mod json;
mod kept;
mod key;
mod key_space;
pub mod key_usage;
mod layout;
pub mod members;
mod memory_limits;
pub mod metered_json;
mod node_question;
pub mod redis;
mod redis_question;
mod request;
mod response;
mod rivals;
mod scope;
mod settings;
mod status;
mod stream_id;
pub mod stream_members;
pub mod string_parts;
mod synced_spaces;

pub use admin::{AdminAction, AdminReport, AdminRequest, LastCopies, Prospect, Recovered};
pub use backup::{LAST_BACKUP, LastBackup};
pub use census::{CensusScope, ClusterCensus, DatabaseStatus, KeyCounts};
pub use collection::{ADDRESS_BYTES_MAX, CollectionId, CollectionKind, collection_length};
pub use content::HeadersJson;
pub use cursor::{BadCursor, FeedCursor};
pub use decimal::Decimal;
pub use error::{Error, Outcome, Retry};
pub use feed::{EventKind, FeedEvent, FeedPart};
pub use hash_slot_map::{HashSlotMap, HashSlotRange};
pub use idempotency::{Done, Fingerprint, Idempotency, IdempotencyKey};
pub use journal::{AwaitedDisk, JournalStatus, LossAtStart, NodeJournal, WaitingPartitions};
pub use kept::{KeptStatus, SetAsideStatus};
pub use key::{ContentType, FILES, Key, KeyError, RESERVED, UPLOADS};
pub use key_space::{Database, KeySpace};
pub use layout::{ChosenPrimary, LayoutStatus, ZoneStatus};
pub use memory_limits::{MemoryLimits, MemoryUse};
pub use node_question::{NodeAnswer, NodeQuestion, Unanswered};
pub use redis_question::{Caller, ClientFilter, RedisAnswer, RedisQuestion, RemoteCommand};
pub use request::{BatchPart, Change, Consistency, Match, Operation, Precondition, PutMode, Request, Returns};
pub use response::{Item, Page, Response, Value};
pub use rivals::RivalCluster;
pub use scope::Scope;
pub use settings::{
    ClusterSettings, EvictionPolicy, MemoryOverride, MemoryValue, NodeSettings, Override, OverrideStamp, SettingChange,
    SettingValue,
};
pub use status::{
    ClusterStatus, DatabaseSettings, FullStatus, HealingStatus, HeldBackStatus, Location, NodeStatus, PartitionCounts,
    PartitionMap, PartitionState, PeerStatus, RedisPorts, Role, TimingStatus, TrafficStatus, UpgradeStatus,
    VerificationStatus,
};
pub use stream_id::StreamId;
pub use synced_spaces::SyncedSpaces;
