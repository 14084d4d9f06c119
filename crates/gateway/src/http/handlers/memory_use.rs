//! `/v1/cluster/memory`: how full the cluster is, and how many keys it has evicted. An import asks before and after its work.
//!
//! A node's status has only its own evictions, and its sizes are a moment old. So this route asks the primary of every
//! partition.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use jumpgate_commands::internal::memory_use::{self, ShardMemory};
use jumpgate_types::api::{MemoryUse, Operation, Response};
use jumpgate_types::redis::Attempt;
use tokio::time::Instant;

use crate::http::answers::{HandlerResult, ONLY_READ, json, other_method};
use crate::http::problem::Problem;
use crate::http::request::call::Call;
use crate::shared::Shared;

pub(crate) const PATH: &str = "/v1/cluster/memory";

/// How long to wait for primaries: long enough for a failover. Partitions without a primary after this time are left
/// out.
const AWAITED_FOR: Duration = Duration::from_secs(2);
/// The time-out for each partition that is asked after [`AWAITED_FOR`] has passed.
const LATE_TIMEOUT: Duration = Duration::from_millis(50);
const ASKED_AT_ONCE: usize = 64;

pub(crate) async fn handle(shared: &Shared, call: &Call) -> HandlerResult {
    if let Some(answer) = other_method(&call.method, ONLY_READ) {
        return answer;
    }
    let (partitions, deadline) = (shared.core.partition_map().partitions.len() as u16, Instant::now() + AWAITED_FOR);
    let asked = stream::iter(0..partitions).map(|partition| ask(shared, partition, deadline));
    let answers: Vec<Option<ShardMemory>> = asked.buffer_unordered(ASKED_AT_ONCE).collect().await;
    let shards = || answers.iter().flatten();
    let fullness = |shard: &&ShardMemory| {
        (shard.memory_bytes.saturating_mul(1000) / shard.memory_limit_bytes.max(1), Reverse(shard.memory_limit_bytes))
    };
    let fullest = shards().max_by_key(fullness).ok_or_else(|| Problem::not_ready("no primary has answered in time"))?;
    json(&MemoryUse {
        memory_bytes: fullest.memory_bytes,
        memory_limit_bytes: fullest.memory_limit_bytes,
        evicts: shards().any(|shard| shard.evicts),
        evicted_keys: shards().map(|shard| (format!("{}/{}", shard.node, shard.shard), shard.evicted_keys)).collect(),
    })
}

async fn ask(shared: &Shared, partition: u16, deadline: Instant) -> Option<ShardMemory> {
    let run = Arc::new(memory_use::run(shared.route_to(partition).await.ok()??));
    let timeout = deadline.saturating_duration_since(Instant::now()).max(LATE_TIMEOUT);
    match shared.submit(Operation::Run(Attempt::Read, run), timeout).await {
        Ok(Response::Run(replies)) => memory_use::answer_in(&replies),
        _ => None,
    }
}
