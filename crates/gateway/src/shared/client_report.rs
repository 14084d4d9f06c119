//! What HTTP's routes and other nodes learn of a node's Redis clients. The module `redis` provides it, so that they needn't use
//! that module.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{KeySpace, RedisAnswer, RedisQuestion, SettingValue};
use jumpgate_types::base::Blob;
use serde::Serialize;

use super::Shared;
use crate::access::Grant;
use crate::service::BoxFuture;

/// The Redis clients of one node.
pub(crate) trait RedisClients: Send + Sync {
    /// The clients that `caller` may see, as for `CLIENT LIST`. The largest groups come first.
    fn groups(&self, caller: &Grant) -> Vec<ClientGroup>;

    /// The newest `count` entries of the slow log.
    fn slow_commands(&self, count: usize) -> Vec<SlowCommand>;

    /// The number of connections to the local `port`.
    fn count_at(&self, port: u16) -> u64;

    /// The keys of `space` that commands name most often during the next `time`, with their numbers of commands. `None`
    /// if too many counts are under way.
    fn busiest_keys(&self, space: KeySpace, time: Duration) -> BoxFuture<'_, Option<Vec<(Blob, u64)>>>;

    /// Changes a setting of keyspace notifications or of the slow log at this node.
    fn change_setting<'a>(&'a self, shared: &'a Shared, value: SettingValue) -> BoxFuture<'a, ()>;

    /// Answers another node.
    fn answer(&self, shared: Arc<Shared>, question: RedisQuestion) -> BoxFuture<'_, RedisAnswer>;
}

/// What the connections of one application's process, or of one host, have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct ClientKind {
    pub(crate) host: IpAddr,
    pub(crate) token: Option<String>,
    pub(crate) name: String,
    pub(crate) library: String,
    /// The node's port that they have connected to.
    pub(crate) port: u16,
    /// `None` for the main key space.
    pub(crate) db: Option<u8>,
}

/// All connections of one kind.
#[derive(Debug, Serialize)]
pub(crate) struct ClientGroup {
    #[serde(flatten)]
    pub(crate) kind: ClientKind,
    pub(crate) connections: u64,
    pub(crate) blocked: u64,
    pub(crate) subscribers: u64,
}

/// An entry of the slow log.
#[derive(Debug, Serialize)]
pub(crate) struct SlowCommand {
    pub(crate) unix_seconds: u64,
    pub(crate) micros: u64,
    /// The first words, with escapes for bytes that are no printable ASCII.
    pub(crate) command: String,
    pub(crate) client: String,
}
