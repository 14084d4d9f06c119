//! Chooses the master, and describes it, the replicas and the other Sentinels as Redis Sentinel does.

use std::fmt::Write as _;
use std::net::IpAddr;

use jumpgate_commands::args::Args;
use jumpgate_types::api::Database;
use jumpgate_types::base::{Feature, NodeId, Slot};
use jumpgate_types::redis::{Failure, Reply};

use crate::RedisAddress;
use crate::redis::execution::node_id;
use crate::service::DatabaseNodes;
use crate::shared::Shared;
use crate::shared::options::GivenAddresses;

/// The subcommands of `SENTINEL` that take the name of a master.
const WITH_NAME: [&str; 6] = ["ckquorum", "get-master-addr-by-name", "master", "replicas", "sentinels", "slaves"];

/// Fields of every instance that have no meaning here. Some libraries require them.
const LINK_FIELDS: [(&str, &str); 6] = [
    ("link-pending-commands", "0"),
    ("link-refcount", "1"),
    ("last-ping-sent", "0"),
    ("last-ok-ping-reply", "0"),
    ("last-ping-reply", "0"),
    ("down-after-milliseconds", "1000"),
];

/// The cluster at one moment, as one client is told of it.
pub(super) struct Topology<'a> {
    /// All mean the same master.
    pub(super) names: &'a [String],
    pub(super) addresses: GivenAddresses<'a>,
    pub(super) me: NodeId,
    pub(super) nodes: DatabaseNodes,
}

/// The master that a replica names.
pub(crate) struct Master {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Otherwise the address is that of any node.
    pub(crate) is_known: bool,
}

impl Master {
    pub(crate) fn for_client(shared: &Shared, client: IpAddr) -> Self {
        let topology = Topology::of(shared, shared.options.addresses_for(client));
        let (_, host, port) = topology.described_master();
        Self { host: host.to_owned(), port, is_known: topology.master().is_some() }
    }
}

impl<'a> Topology<'a> {
    pub(super) fn of(Shared { core, options, .. }: &'a Shared, addresses: GivenAddresses<'a>) -> Self {
        let nodes = core.database_nodes(Database::default());
        // Until an upgrade is finished, some nodes may lack the port.
        let addresses = if core.level().has(Feature::ReplicaPort) {
            addresses
        } else {
            GivenAddresses { replica: &[], ..addresses }
        };
        Self { names: &options.sentinel_names, addresses, me: core.node(), nodes }
    }

    /// The node that clients should use; `None` if they should ask another Sentinel.
    ///
    /// If the primary can't be named, every Sentinel names the same other node: it serves the other databases, and
    /// passes commands on once there is a primary.
    pub(super) fn master(&self) -> Option<Slot> {
        let serving = self.nodes.serving.iter().map(|node| node.slot);
        let reachable = serving.filter(|slot| self.nodes.is_current && self.standalone(*slot).is_some());
        reachable.min_by_key(|slot| (Some(*slot) != self.nodes.primary, *slot))
    }

    /// Executes `SENTINEL`.
    pub(super) fn answer(&self, args: Args<'_>) -> Result<Reply, Failure> {
        if args.count() < 2 {
            return Err(Failure::wrong_arity("sentinel"));
        }
        let subcommand = String::from_utf8_lossy(args.get(1)).to_ascii_lowercase();
        let name = self.names.iter().find(|name| name.as_bytes() == args.get(2));
        let takes_name = WITH_NAME.contains(&subcommand.as_str());
        if !takes_name && subcommand != "masters" && subcommand != "myid" {
            return Err(Failure::generic(
                "unknown subcommand; there are CKQUORUM, GET-MASTER-ADDR-BY-NAME, MASTER, MASTERS, MYID, REPLICAS and \
                 SENTINELS. The cluster fails over by itself",
            ));
        }
        if args.count() != 2 + usize::from(takes_name) {
            return Err(Failure::generic(format!("wrong number of arguments for 'sentinel|{subcommand}' command")));
        }
        match (subcommand.as_str(), name) {
            ("masters", _) => Ok(Reply::List(self.names.iter().map(|name| self.describe_master(name)).collect())),
            ("myid", _) => Ok(Reply::text(node_id(self.me))),
            ("get-master-addr-by-name", _) => {
                let address = name.and_then(|_| self.standalone(self.master()?));
                Ok(address.map_or(Reply::NullList, |RedisAddress { host, port }| {
                    Reply::List(vec![Reply::text(host.clone()), Reply::text(port.to_string())])
                }))
            }
            // Libraries compare this text.
            (_, None) => Err(Failure::generic("No such master with that name")),
            ("master", Some(name)) => Ok(self.describe_master(name)),
            ("sentinels", _) => Ok(Reply::List(self.others().map(|other| self.describe_sentinel(other)).collect())),
            ("ckquorum", _) if self.master().is_none() => Err(Failure::generic("this node knows no quorum")),
            ("ckquorum", _) => {
                let usable = 1 + self.others().filter(|(slot, _)| self.serving(*slot).is_some()).count();
                let text = format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached");
                Ok(Reply::Status(text.into()))
            }
            _ => Ok(Reply::List(self.replicas().map(|replica| self.describe_replica(replica)).collect())),
        }
    }

    /// The section `Sentinel` of `INFO`.
    pub(super) fn info(&self) -> String {
        let mut text = format!("# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\n", self.names.len());
        let status = if self.master().is_some() { "ok" } else { "odown" };
        let ((_, host, port), sentinels) = (self.described_master(), 1 + self.others().count());
        let slaves = self.replicas().count();
        let state = format!("status={status},address={host}:{port},slaves={slaves},sentinels={sentinels}");
        for (nth, name) in self.names.iter().enumerate() {
            write!(text, "master{nth}:name={name},{state}\r\n").expect("a string takes everything");
        }
        text
    }

    /// The payloads of `+switch-master`, one for each name.
    pub(super) fn switches(&self, old: Slot, new: Slot) -> Vec<String> {
        let Some((old, new)) = self.standalone(old).zip(self.standalone(new)) else { return Vec::new() };
        self.names.iter().map(|name| format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port)).collect()
    }

    fn standalone(&self, slot: Slot) -> Option<&RedisAddress> {
        self.addresses.standalone.get(slot.index())?.as_ref()
    }

    fn serving(&self, slot: Slot) -> Option<NodeId> {
        self.nodes.serving.iter().copied().find(|node| node.slot == slot)
    }

    fn id(&self, slot: Slot) -> String {
        node_id(self.serving(slot).unwrap_or(NodeId { slot, ..NodeId::default() }))
    }

    /// The other nodes that are configured as Sentinels.
    fn others(&self) -> impl Iterator<Item = (Slot, &RedisAddress)> {
        let all = (0..).map(Slot).zip(self.addresses.sentinel);
        all.filter_map(|(slot, address)| Some((slot, address.as_ref()?))).filter(|(slot, _)| *slot != self.me.slot)
    }

    /// The serving nodes that have a replica port.
    fn replicas(&self) -> impl Iterator<Item = (Slot, &RedisAddress)> {
        let serving = self.nodes.serving.iter().filter(|_| self.nodes.is_current);
        serving.filter_map(|node| Some((node.slot, self.addresses.replica.get(node.slot.index())?.as_ref()?)))
    }

    /// The master with its host and port. Without one, another node stands in: a master that is down has an address, too.
    fn described_master(&self) -> (Slot, &str, u16) {
        let first = || Some(Slot(self.addresses.standalone.iter().position(Option::is_some)? as u8));
        let slot = self.master().or_else(first).unwrap_or(self.me.slot);
        self.standalone(slot).map_or((slot, "", 0), |address| (slot, &address.host, address.port))
    }

    fn describe_master(&self, name: &str) -> Reply {
        let (slot, host, port) = self.described_master();
        let flags = if self.master().is_some() { "master" } else { "s_down,o_down,master,disconnected" };
        let (others, quorum) = (self.others().count(), self.addresses.sentinel.len() / 2 + 1);
        let own = [
            ("info-refresh", "0"),
            ("role-reported", "master"),
            ("role-reported-time", "0"),
            ("config-epoch", "0"),
            ("num-slaves", &self.replicas().count().to_string()),
            ("num-other-sentinels", &others.to_string()),
            ("quorum", &quorum.to_string()),
            ("failover-timeout", "1000"),
            ("parallel-syncs", "1"),
        ];
        instance([name, host, &port.to_string(), &self.id(slot), flags], &own)
    }

    fn describe_replica(&self, (slot, RedisAddress { host, port }): (Slot, &RedisAddress)) -> Reply {
        let (_, master_host, master_port) = self.described_master();
        let own = [
            ("info-refresh", "0"),
            ("role-reported", "slave"),
            ("role-reported-time", "0"),
            ("master-link-down-time", "0"),
            ("master-link-status", "ok"),
            ("master-host", master_host),
            ("master-port", &master_port.to_string()),
            ("slave-priority", "100"),
            ("slave-repl-offset", "0"),
            ("replica-announced", "1"),
        ];
        instance([&format!("{host}:{port}"), host, &port.to_string(), &self.id(slot), "slave"], &own)
    }

    fn describe_sentinel(&self, (slot, address): (Slot, &RedisAddress)) -> Reply {
        let flags = if self.serving(slot).is_some() { "sentinel" } else { "s_down,sentinel,disconnected" };
        let (id, own) =
            (self.id(slot), [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")]);
        instance([&id, &address.host, &address.port.to_string(), &id, flags], &own)
    }
}

/// A master, replica or Sentinel: the values of the fields that all begin with, and the fields of its `own` kind.
fn instance(common: [&str; 5], own: &[(&'static str, &str)]) -> Reply {
    let common = ["name", "ip", "port", "runid", "flags"].into_iter().zip(common);
    let fields = common.chain(LINK_FIELDS).chain(own.iter().copied());
    Reply::Map(fields.map(|(name, value)| (Reply::fixed(name), Reply::text(value.to_owned()))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_master_is_the_primary_if_clients_can_use_it_and_this_node_is_sure() {
        let address = |port| Some(RedisAddress { host: "host".to_owned(), port });
        let standalone = [None, address(1), address(2), address(3)];
        let master = |primary: Option<u8>, serving: &[u8], is_current| {
            let serving = serving.iter().map(|slot| NodeId { slot: Slot(*slot), ..NodeId::default() }).collect();
            let nodes = DatabaseNodes { primary: primary.map(Slot), serving, is_current };
            let addresses = GivenAddresses { cluster: &[], standalone: &standalone, sentinel: &[], replica: &[] };
            Topology { names: &[], addresses, me: NodeId::default(), nodes }.master().map(|slot| slot.0)
        };
        assert_eq!(master(Some(2), &[0, 1, 2, 3], true), Some(2));
        assert_eq!(master(Some(2), &[0, 1, 2, 3], false), None, "the view may be outdated");
        assert_eq!(master(Some(1), &[0, 2, 3], true), Some(2), "the primary is down or stopping");
        assert_eq!(master(Some(0), &[0, 1, 2, 3], true), Some(1), "the primary has no standalone port");
        assert_eq!(master(None, &[0, 3], true), Some(3), "database 0 is lost");
        assert_eq!(master(Some(0), &[0], true), None);
    }
}
