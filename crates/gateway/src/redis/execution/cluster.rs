//! `CLUSTER`: tells clients of Redis Cluster which node serves which hash slots.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use jumpgate_types::api::HashSlotMap;
use jumpgate_types::base::{HASH_SLOTS, KeyHash, NodeId, Slot, hash_slot};
use jumpgate_types::redis::{ErrorCode, Failure, Reply};
use tokio::time::Instant;

use crate::service::Core;
use crate::{GatewayOptions, RedisAddress};

/// How long a command waits for a node that has just started. With its own time limit, it still ends within two seconds.
const CLUSTER_AWAITED_FOR: Duration = Duration::from_millis(200);
/// How often it looks meanwhile.
const CLUSTER_LOOKED_FOR_EVERY: Duration = Duration::from_millis(10);

/// Whether the keys of this node's cluster have hash slots; `None` while it knows no cluster.
pub(super) fn has_hash_slots(core: &dyn Core) -> Option<bool> {
    core.key_hash().map(|hash| hash == KeyHash::Crc16)
}

/// Like [`has_hash_slots`], but waits a moment for a cluster.
pub(super) async fn awaited_hash_slots(core: &dyn Core) -> Option<bool> {
    let ends = Instant::now() + CLUSTER_AWAITED_FOR;
    while core.key_hash().is_none() && Instant::now() < ends {
        tokio::time::sleep(CLUSTER_LOOKED_FOR_EVERY).await;
    }
    has_hash_slots(core)
}

/// The error with this `code` for a command that depends on whether there are hash slots.
pub(crate) fn loading(code: ErrorCode) -> Failure {
    Failure::new(code, "this node is loading, and knows no cluster yet")
}

/// Whether this node knows no cluster, or has no quorum.
pub(crate) fn is_cut_off(core: &dyn Core) -> bool {
    core.key_hash().is_none() || core.is_degraded()
}

/// The error of a server that is no part of a Redis Cluster. Libraries compare its text.
pub(crate) fn disabled() -> Failure {
    Failure::generic("This instance has cluster support disabled")
}

/// Executes `CLUSTER` with the arguments after its name.
pub(super) fn answer(
    core: &dyn Core,
    options: &GatewayOptions,
    client: IpAddr,
    args: &[Vec<u8>],
) -> Result<Reply, Failure> {
    let subcommand = args.first().map(|word| word.to_ascii_lowercase()).unwrap_or_default();
    let nodes = match core.key_hash() {
        Some(KeyHash::Crc16) => Nodes::of(core, options.addresses_for(client).cluster),
        Some(KeyHash::Xxh3) => None,
        None => return Err(loading(ErrorCode::ClusterDown)),
    };
    let nodes = nodes.ok_or_else(disabled)?;
    match (subcommand.as_slice(), args.len()) {
        (b"slots" | b"shards" | b"nodes", 1) if !options.redis_reads_without_quorum && core.is_degraded() => {
            Err(Failure::new(ErrorCode::ClusterDown, "this node has no quorum, so its map may be old"))
        }
        (b"slots", 1) => Ok(nodes.slots()),
        (b"shards", 1) => Ok(nodes.shards(options)),
        (b"nodes", 1) => Ok(nodes.lines()),
        (b"info", 1) => Ok(nodes.info(core.health().ready)),
        (b"myid" | b"myshardid", 1) => Ok(Reply::text(id(nodes.map.me))),
        (b"keyslot", 2) => Ok(Reply::number(hash_slot(&args[1]))),
        (b"countkeysinslot" | b"getkeysinslot", _) => {
            Err(Failure::generic("keys are not listed by hash slot; SCAN with MATCH *{tag}* finds those of one tag"))
        }
        _ => Err(Failure::generic(
            "unknown subcommand or wrong number of arguments; there are INFO, KEYSLOT, MYID, NODES, SHARDS and SLOTS",
        )),
    }
}

/// The id of a node: that of its process, because a restarted node begins empty.
pub(crate) fn id(node: NodeId) -> String {
    format!("{:032x}{:08x}", node.incarnation.0, node.slot.0)
}

/// The nodes that clients can reach, and the hash slots that each serves.
struct Nodes<'a> {
    map: HashSlotMap,
    addresses: &'a [Option<RedisAddress>],
}

impl<'a> Nodes<'a> {
    /// `None` if this node has no address for Redis clients. It claims the hash slots of other nodes without one.
    fn of(core: &dyn Core, addresses: &'a [Option<RedisAddress>]) -> Option<Self> {
        let mut map = core.slot_map()?;
        let has_address = |slot: Slot| addresses.get(slot.index()).is_some_and(Option::is_some);
        let me = Some(map.me.slot).filter(|me| has_address(*me))?;
        map.ranges = HashSlotMap::ranges_of(map.by_hash_slot().map(|node| if has_address(node) { node } else { me }));
        map.nodes.retain(|node| has_address(node.slot));
        Some(Self { map, addresses })
    }

    fn address(&self, slot: Slot) -> (&str, u16) {
        let address = self.addresses.get(slot.index()).and_then(Option::as_ref);
        address.map_or(("", 0), |address| (&address.host, address.port))
    }

    fn id(&self, slot: Slot) -> String {
        let process = self.map.nodes.iter().find(|node| node.slot == slot);
        id(process.copied().unwrap_or(self.map.me))
    }

    fn slots(&self) -> Reply {
        let entry = |range: &jumpgate_types::api::HashSlotRange| {
            let (host, port) = self.address(range.node);
            let node =
                [Reply::text(host), Reply::number(port), Reply::text(self.id(range.node)), Reply::List(Vec::new())];
            Reply::List(vec![Reply::number(range.first), Reply::number(range.last), Reply::List(node.to_vec())])
        };
        Reply::List(self.map.ranges.iter().map(entry).collect())
    }

    fn shards(&self, options: &GatewayOptions) -> Reply {
        let named = |facts: Vec<(&'static str, Reply)>| {
            Reply::Map(facts.into_iter().map(|(name, value)| (Reply::fixed(name), value)).collect())
        };
        let shard = |node: &NodeId| {
            let its = self.map.ranges.iter().filter(|range| range.node == node.slot);
            let slots = its.flat_map(|range| [Reply::number(range.first), Reply::number(range.last)]).collect();
            let (host, port) = self.address(node.slot);
            let ports = [("port", options.http || options.tls.is_none()), ("tls-port", options.tls.is_some())];
            let mut facts = vec![("id", Reply::text(id(*node)))];
            facts
                .extend(ports.into_iter().filter(|(_, is_open)| *is_open).map(|(name, _)| (name, Reply::number(port))));
            facts.extend([
                ("ip", Reply::text(host)),
                ("endpoint", Reply::text(host)),
                ("role", Reply::fixed("master")),
                ("replication-offset", Reply::Number(0)),
                ("health", Reply::fixed("online")),
            ]);
            named(vec![("slots", Reply::List(slots)), ("nodes", Reply::List(vec![named(facts)]))])
        };
        Reply::List(self.map.nodes.iter().map(shard).collect())
    }

    fn lines(&self) -> Reply {
        let mut text = String::new();
        for node in &self.map.nodes {
            let (host, port) = self.address(node.slot);
            let flags = if *node == self.map.me { "myself,master" } else { "master" };
            // There is no port for the bus of Redis.
            let written = write!(text, "{} {host}:{port}@0 {flags} - 0 0 1 connected", id(*node));
            written.expect("a string takes everything");
            for range in self.map.ranges.iter().filter(|range| range.node == node.slot) {
                let written = match range.first == range.last {
                    true => write!(text, " {}", range.first),
                    false => write!(text, " {}-{}", range.first, range.last),
                };
                written.expect("a string takes everything");
            }
            text.push('\n');
        }
        Reply::text(text)
    }

    /// `is_ready` is what `/readyz` says. Balancers read it here.
    fn info(&self, is_ready: bool) -> Reply {
        let count = self.map.nodes.len();
        let facts = [
            ("cluster_state", if is_ready { "ok" } else { "fail" }.to_owned()),
            ("cluster_slots_assigned", HASH_SLOTS.to_string()),
            ("cluster_slots_ok", HASH_SLOTS.to_string()),
            ("cluster_slots_pfail", "0".to_owned()),
            ("cluster_slots_fail", "0".to_owned()),
            ("cluster_known_nodes", count.to_string()),
            ("cluster_size", count.to_string()),
            ("cluster_current_epoch", "1".to_owned()),
            ("cluster_my_epoch", "1".to_owned()),
        ];
        Reply::text(facts.map(|(name, value)| format!("{name}:{value}\r\n")).concat())
    }
}
