//! What every part of a shard reads and none of them changes: options, the view of the cluster, the lease and the clocks.

use std::sync::Arc;

use jumpgate_types::api::{Error, KeySpace};
use jumpgate_types::base::rule::{Rule, forbids, requires};
use jumpgate_types::base::{Instant, MemorySettings, NodeId, Options, PartitionId, ShardId};

use crate::node::View;
use crate::replica::{Replica, RunClock};

/// A smaller difference between the time of day and the node's clock only comes from reading them one after the other.
const CLOCK_STEP_MICROS_MIN: u64 = 5000;

/// What the node has told a shard.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) id: ShardId,
    pub(super) options: Arc<Options>,
    pub(super) view: Arc<View>,
    pub(super) lease_until: Instant,
    /// The memory that the node's other shards use.
    pub(super) other_shards_bytes: u64,
    /// [`Options::evicts_any`], which each write asks for.
    pub(super) evicts_any: bool,
    /// The time of day at which the node's clock was zero. Unlike the one in `options`, it follows the system's clock.
    unix_micros_at_zero: u64,
}

impl Context {
    pub(super) fn new(id: ShardId, options: Arc<Options>) -> Self {
        Self {
            id,
            view: Arc::new(View { me: options.me, ..View::default() }),
            lease_until: Instant::ZERO,
            other_shards_bytes: 0,
            evicts_any: options.evicts_any(),
            unix_micros_at_zero: options.unix_micros_at_zero,
            options,
        }
    }

    pub(super) fn set_memory_settings(&mut self, settings: &MemorySettings) {
        self.options = Arc::new(self.options.with_memory_settings(settings));
        self.evicts_any = self.options.evicts_any();
    }

    /// This shard's part of the least memory that the node has.
    pub(super) fn own_memory_bytes(&self) -> u64 {
        self.options.memory_bytes_max / u64::from(self.options.shards)
    }

    pub(super) fn has_lease(&self, now: Instant) -> bool {
        now < self.lease_until
    }

    /// Whether the view names this node as the primary of `partition`.
    pub(super) fn leads(&self, partition: PartitionId) -> bool {
        self.view.primary(partition) == Some(self.view.me)
    }

    /// Until when `replica` may answer reads as a primary; [`Instant::ZERO`] if it may not.
    pub(super) fn serves_until(&self, replica: &Replica) -> Instant {
        if self.leads(replica.partition()) && replica.is_serving() { self.lease_until } else { Instant::ZERO }
    }

    /// Whether the view has this node's copy of `partition` in sync.
    pub(super) fn holds_in_sync(&self, partition: PartitionId) -> bool {
        let record = &self.view.table[partition.index()];
        requires(Rule::LeaderReadsInSync, record.in_sync.contains(self.view.me.slot))
    }

    /// Whether `node` is the registered process of its slot, and is up.
    pub(super) fn is_up(&self, node: NodeId) -> bool {
        self.view.registered(node.slot) == Some(node) && self.view.up.contains(node.slot)
    }

    /// The number of partitions of the cluster, or of a new cluster if none is known.
    pub(super) fn partition_count(&self) -> u16 {
        self.view.settings.map_or(self.options.partitions, |settings| settings.partitions)
    }

    /// The node's memory limit at the moment.
    pub(super) fn memory_bytes_max(&self) -> u64 {
        self.view.memory_bytes_max(&self.options)
    }

    /// How much all databases may hold together without filling this node.
    pub(super) fn shared_bytes(&self) -> u64 {
        self.view.memory_limit(&self.options).most_bytes()
    }

    /// Whether keys of `space` may be evicted.
    #[inline]
    pub(super) fn evicts_keys_of(&self, space: KeySpace) -> bool {
        let Options { databases, when_full, evict_in_databases, .. } = &*self.options;
        self.evicts_any && databases.evictable(space, *when_full, *evict_in_databases).is_some()
    }

    /// Whether this process was paused until a moment ago. A request that is read now may then have waited in a socket
    /// until its client gave up.
    pub(super) fn may_have_waited(&self, now: Instant) -> bool {
        forbids(Rule::LateRequestsAreDropped, self.view.clocks.has_just_woken(now))
    }

    /// The error for a read without a quorum that no copy answers. It names the nodes with a copy, and a client can't
    /// mistake it for an empty answer.
    pub(super) fn no_survivor(&self, partition: PartitionId) -> Error {
        let holders = self.view.readable(partition);
        let names: Vec<&str> = holders.iter().map(|slot| self.options.name(slot)).collect();
        let detail = match names.join(", ").as_str() {
            "" => "there is no quorum, and no running node has a current copy".to_owned(),
            names => format!("there is no quorum, and none of its copies answers ({names})"),
        };
        Error::Unavailable { partition, detail }
    }

    /// The error for a partition without a copy in memory. Clients try again while a journal may still bring it back.
    pub(super) fn no_copy(&self, partition: PartitionId) -> Error {
        if !self.view.awaited.contains(partition) {
            return Error::PartitionLost(partition);
        }
        Error::Unavailable {
            partition,
            detail: "it waits for a node with its journal; see `jumpgate status`".to_owned(),
        }
    }

    /// The Unix time for versions. It counts on from the start of the process, so setting the system's clock doesn't move it.
    pub(super) fn clock_micros(&self, now: Instant) -> u64 {
        self.options.unix_micros_at_zero + now.0 / 1000
    }

    /// The time for Redis commands, which follows the system's clock.
    pub(super) const fn run_clock(&self, now: Instant) -> RunClock {
        RunClock { now, unix_micros: self.unix_micros_at_zero + now.0 / 1000 }
    }

    /// Moves [`Self::run_clock`] if the system's clock has been set.
    pub(super) fn set_time_of_day(&mut self, now: Instant, unix_micros: u64) {
        let at_zero = unix_micros.saturating_sub(now.0 / 1000);
        if at_zero.abs_diff(self.unix_micros_at_zero) >= CLOCK_STEP_MICROS_MIN {
            self.unix_micros_at_zero = at_zero;
        }
    }
}
