//! The client for `bench --redis`. It works with any server that speaks Redis' protocol, so all stores get the same load.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use jumpgate_types::base::{HASH_SLOTS, hash_slot};
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionAddr, ConnectionInfo, IntoConnectionInfo as _, Pipeline, Value, cmd,
};

use crate::Failure;
use crate::target::Secret;

/// The options for Redis' protocol.
#[derive(Debug, Args)]
#[command(next_help_heading = "Redis")]
pub(super) struct RedisOptions {
    /// Send GET and SET to this redis:// address, of jumpgate or any other server. --batch is then a pipeline
    #[arg(long, value_name = "URL", conflicts_with_all = ["spread", "viewers"])]
    redis: Option<Secret>,
    /// Be a cluster client: send each command to the node that has its key
    #[arg(long, requires = "redis")]
    cluster: bool,
    /// Follow writes with WAIT 1, so that a replica has them. jumpgate doesn't need that
    #[arg(long, requires = "redis")]
    wait: bool,
    /// Send this instead, and count it as a write. __key__, __number__ and __value__ in it are replaced
    #[arg(long, value_name = "WORDS", requires = "redis", conflicts_with_all = ["cluster", "read"])]
    command: Option<String>,
}

/// One operation of a pipeline.
pub(super) struct Operation {
    pub is_read: bool,
    pub key: String,
    /// The number of its key.
    pub number: u64,
}

/// A connection to one server, or to each primary of a cluster.
pub(super) struct RedisClient {
    nodes: Vec<MultiplexedConnection>,
    /// The node of each hash slot. It is empty for one server.
    slots: Arc<[usize]>,
    waits: bool,
    /// The words of `--command`.
    words: Vec<String>,
}

impl RedisOptions {
    /// Whether the load isn't GET and SET, so that no keys need to be stored for it.
    pub(super) const fn has_command(&self) -> bool {
        self.command.is_some()
    }

    /// Connects `count` clients; `None` without `--redis`.
    pub(super) async fn clients(&self, count: u16, timeout: Duration) -> Result<Option<Vec<RedisClient>>, Failure> {
        let Some(url) = &self.redis else { return Ok(None) };
        let first =
            url.0.as_str().into_connection_info().ok().filter(|it| matches!(it.addr(), ConnectionAddr::Tcp(..)));
        let first = first.ok_or_else(|| Failure::Usage("--redis is not redis://[:PASSWORD@]HOST[:PORT]".to_owned()))?;
        let words: Vec<String> = self.command.iter().flat_map(|it| it.split_whitespace()).map(str::to_owned).collect();
        if self.has_command() && words.is_empty() {
            return Err(Failure::Usage("--command is empty".to_owned()));
        }
        let (addresses, slots) = match self.cluster {
            true => slot_map(&first, timeout).await?,
            false => (vec![first.addr().clone()], Arc::default()),
        };
        let mut clients = Vec::new();
        for _ in 0..count {
            let mut nodes = Vec::new();
            for address in &addresses {
                nodes.push(connect(first.clone().set_addr(address.clone()), timeout).await?);
            }
            clients.push(RedisClient { nodes, slots: Arc::clone(&slots), waits: self.wait, words: words.clone() });
        }
        Ok(Some(clients))
    }
}

async fn connect(info: ConnectionInfo, timeout: Duration) -> Result<MultiplexedConnection, Failure> {
    let address = info.addr().to_string();
    let cannot = |error| Failure::Failed(format!("cannot connect to {address}: {error}"));
    let client =
        redis::Client::open(info.set_tcp_settings(TcpSettings::default().set_nodelay(true))).map_err(cannot)?;
    let config = AsyncConnectionConfig::new().set_connection_timeout(Some(timeout)).set_response_timeout(Some(timeout));
    client.get_multiplexed_async_connection_with_config(&config).await.map_err(cannot)
}

/// The primaries of a cluster, and the one of each hash slot.
async fn slot_map(first: &ConnectionInfo, timeout: Duration) -> Result<(Vec<ConnectionAddr>, Arc<[usize]>), Failure> {
    let unknown = |why: &dyn std::fmt::Display| Failure::Failed(format!("the hash slots are unknown: {why}"));
    let mut connection = connect(first.clone(), timeout).await?;
    let ranges: Vec<Vec<Value>> =
        cmd("CLUSTER").arg("SLOTS").query_async(&mut connection).await.map_err(|error| unknown(&error))?;
    let (mut addresses, mut slots) = (Vec::new(), vec![None; usize::from(HASH_SLOTS)]);
    for range in &ranges {
        let [Value::Int(start), Value::Int(end), Value::Array(primary), ..] = &range[..] else { continue };
        let [Value::BulkString(host), Value::Int(port), ..] = &primary[..] else { continue };
        let address = ConnectionAddr::Tcp(String::from_utf8_lossy(host).into_owned(), *port as u16);
        let node = addresses.iter().position(|known| *known == address).unwrap_or_else(|| {
            addresses.push(address);
            addresses.len() - 1
        });
        slots.get_mut(*start as usize..=*end as usize).unwrap_or_default().fill(Some(node));
    }
    Ok((addresses, slots.into_iter().collect::<Option<_>>().ok_or_else(|| unknown(&"some have no node"))?))
}

impl RedisClient {
    /// Whether it sends reads.
    pub(super) const fn reads(&self) -> bool {
        self.words.is_empty()
    }

    /// Sends one pipeline to each node. For each operation it returns whether the reply wasn't nil, or the error.
    pub(super) async fn send(&mut self, operations: &[Operation], value: &[u8]) -> Vec<Result<bool, String>> {
        let mut pipelines = vec![(Pipeline::new(), false); self.nodes.len()];
        let node_of = |it: &Operation| self.slots.get(usize::from(hash_slot(it.key.as_bytes()))).copied().unwrap_or(0);
        let nodes: Vec<usize> = operations.iter().map(node_of).collect();
        for (operation, node) in operations.iter().zip(&nodes) {
            let (pipeline, waits) = &mut pipelines[*node];
            pipeline.add_command(command(&self.words, operation, value));
            *waits |= self.waits && !operation.is_read;
        }
        let ask = self.nodes.iter_mut().zip(pipelines).map(|(node, (pipeline, waits))| ask(node, pipeline, waits));
        let mut replies: Vec<_> = join_all(ask).await.into_iter().map(|it| it.map(Vec::into_iter)).collect();
        let outcome = |node: usize| match replies[node].as_mut().map_err(|error| error.clone())?.next() {
            Some(Value::ServerError(error)) => Err(error.to_string()),
            reply => Ok(reply != Some(Value::Nil)),
        };
        nodes.into_iter().map(outcome).collect()
    }
}

/// The replies to a pipeline. If it `waits`, they count only once a replica has the writes.
async fn ask(node: &mut MultiplexedConnection, mut pipeline: Pipeline, waits: bool) -> Result<Vec<Value>, String> {
    if pipeline.is_empty() {
        return Ok(Vec::new());
    }
    if waits {
        pipeline.cmd("WAIT").arg(1).arg(0);
    }
    let mut replies =
        node.send_packed_commands(&pipeline, 0, pipeline.len()).await.map_err(|error| error.to_string())?;
    if waits && !matches!(replies.pop(), Some(Value::Int(1..))) {
        return Err("no replica has the writes".to_owned());
    }
    Ok(replies)
}

fn command(words: &[String], operation: &Operation, value: &[u8]) -> Cmd {
    let mut command = Cmd::new();
    match words {
        [] if operation.is_read => _ = command.arg("GET").arg(&operation.key),
        [] => _ = command.arg("SET").arg(&operation.key).arg(value),
        words => words.iter().for_each(|word| match word.as_str() {
            "__value__" => _ = command.arg(value),
            "__number__" => _ = command.arg(operation.number),
            word => _ = command.arg(word.replace("__key__", &operation.key)),
        }),
    }
    command
}
