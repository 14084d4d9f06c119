//! `[redis]`: gives all nodes their ports for Redis clients at once.
//!
//! Unlike `[[node]]`, this table can be set by variables, and earlier releases only warn of unknown variables. So one
//! file serves the old and the new nodes during an upgrade. A [`Config`](super::Config) has only the result: each
//! node's addresses.

use super::read::Table;
use super::{Address, ConfigError, NodeConfig, Transport, values};

/// A node's address for listening, and the advertised one.
type Addresses<'a> = (&'a mut Option<Address>, &'a mut Option<Address>);
/// Selects a node's two addresses for one kind of port.
type Select = fn(&mut NodeConfig) -> Addresses<'_>;

const PORTS: [(&str, Select); 4] = [
    ("cluster", |node| (&mut node.redis, &mut node.advertise_redis)),
    ("standalone", |node| (&mut node.redis_standalone, &mut node.advertise_redis_standalone)),
    ("sentinel", |node| (&mut node.redis_sentinel, &mut node.advertise_redis_sentinel)),
    ("replica", |node| (&mut node.redis_replica, &mut node.advertise_redis_replica)),
];

/// Gives each port of `table` to the nodes that have no address of their own for it. Nodes that share a host get
/// consecutive ports.
pub(super) fn assign(table: &Table<'_>, nodes: &mut [NodeConfig], transport: Transport) -> Result<(), ConfigError> {
    for (key, select) in PORTS {
        let advertise_key = format!("advertise_{key}");
        let advertised_port = table.optional(&advertise_key, values::first_port)?;
        let Some(port) = table.optional(key, values::first_port)? else { continue };
        for nth in 0..nodes.len() {
            if select(&mut nodes[nth]).0.is_some() {
                continue;
            }
            let listens = Address {
                host: nodes[nth].bind_gateway.host.clone(),
                port: port + earlier_on_host(nodes, nth, |node| &node.gateway.host),
            };
            if let Some(owner) = owner_of(&listens, &nodes[nth], nodes, transport) {
                let (id, port) = (&nodes[nth].id, listens.port);
                let problem = format!("node {id} would get port {port}, which node {owner} has; write another one");
                return Err(table.error(key, problem));
            }
            let advertised = advertised_port.map(|port| Address {
                host: values::host_of(&nodes[nth].advertise).to_owned(),
                port: port + earlier_on_host(nodes, nth, |node| values::host_of(&node.advertise)),
            });
            let (own_listens, own_advertised) = select(&mut nodes[nth]);
            *own_listens = Some(listens);
            *own_advertised = own_advertised.take().or(advertised);
        }
    }
    Ok(())
}

/// The number of nodes before the `nth` that have its `host`.
fn earlier_on_host(nodes: &[NodeConfig], nth: usize, host: fn(&NodeConfig) -> &str) -> u16 {
    nodes[..nth].iter().filter(|node| host(node) == host(&nodes[nth])).count() as u16
}

/// The id of the node that already listens on `address` on the machine of `node`.
fn owner_of<'a>(
    address: &Address,
    node: &NodeConfig,
    nodes: &'a [NodeConfig],
    transport: Transport,
) -> Option<&'a str> {
    let has_it = |other: &&NodeConfig| {
        let stream = (transport == Transport::Tcp).then_some(&other.bind_stream);
        let mut taken = other.redis_binds().chain([&other.bind_gateway]).chain(stream);
        other.gateway.host == node.gateway.host && taken.any(|taken| taken.overlaps(address))
    };
    nodes.iter().find(has_it).map(|owner| owner.id.as_str())
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    /// Two nodes with these hosts in `gateway`. `more` belongs to the second.
    fn parse(hosts: [&str; 2], more: &str, variables: &[(&str, &str)]) -> Result<Config, String> {
        let node = |nth: usize| {
            let host = hosts[nth];
            format!(
                "[[node]]\nid = 'n{nth}'\npulse = '{host}:850{nth}'\nstream = '{host}:950{nth}'\n\
                 gateway = '{host}:750{nth}'\nadvertise = 'http://outside:740{nth}'\n"
            )
        };
        let variables = variables.iter().map(|(key, value)| (format!("JUMPGATE_REDIS_{key}"), (*value).to_owned()));
        let parsed = Config::parse("file", &format!("{}{}{more}", node(0), node(1)), variables);
        parsed.map(|(config, _)| config).map_err(|error| error.to_string())
    }

    /// Where each node listens at the standalone port, and what it advertises.
    fn standalone(config: &Config) -> Vec<String> {
        let addresses =
            config.nodes.iter().flat_map(|node| [node.redis_standalone.clone(), node.redis_standalone_address()]);
        addresses.flatten().map(|address| address.to_string()).collect()
    }

    #[test]
    fn nodes_listen_where_their_gateways_do_and_count_up_on_a_shared_host() {
        let given = |hosts, more, variables| standalone(&parse(hosts, more, variables).expect("valid"));
        let (on, published) = ([("STANDALONE", "6380")], [("STANDALONE", "6380"), ("ADVERTISE_STANDALONE", "7461")]);
        assert_eq!(given(["a", "b"], "", &on), ["a:6380", "a:6380", "b:6380", "b:6380"]);
        assert_eq!(given(["a", "a"], "", &on), ["a:6380", "a:6380", "a:6381", "a:6381"]);
        assert_eq!(
            given(["a", "b"], "bind_gateway = '0.0.0.0:1'", &published),
            ["a:6380", "outside:7461", "0.0.0.0:6380", "outside:7462"]
        );
        assert_eq!(given(["a", "b"], "redis_standalone = 'b:1'", &published), ["a:6380", "outside:7461", "b:1", "b:1"]);
        assert_eq!(given(["a", "b"], "", &published[1..]), [""; 0]);
    }

    #[test]
    fn ports_set_by_variables_appear_in_the_printed_file() {
        let variables = [
            ("CLUSTER", "6379"),
            ("STANDALONE", "6380"),
            ("SENTINEL", "26379"),
            ("ADVERTISE_SENTINEL", "7481"),
            ("SENTINEL_NAMES", "jobs, cache"),
            ("DIRECT_NEIGHBOURS", "on"),
            ("REPLICA", "6390"),
            ("PATIENCE", "2500ms"),
            ("TOKEN_PATIENCE", "workers=1m, web = 4s"),
            ("READS_WITHOUT_QUORUM", "off"),
            ("STANDALONE_READS_WITHOUT_QUORUM", "on"),
            ("OWN_SLOTS_ONLY", "on"),
        ];
        let config = parse(["a", "b"], "", &variables).expect("valid");
        assert_eq!(config.gateway.sentinel_names, ["jobs", "cache"]);
        assert_eq!(config.gateway.patience.of_tokens["web"].as_secs(), 4);
        assert_eq!(config.nodes[1].redis_sentinel_address().map(|address| address.port), Some(7482));
        assert_eq!(Config::parse("printed", &config.to_toml(), std::iter::empty()).expect("valid").0, config);
    }

    #[test]
    fn ports_and_names_that_can_not_work_are_refused() {
        let table: [(&[(&str, &str)], &str); 11] = [
            (&[("CLUSTER", "6379"), ("STANDALONE", "6380")], "node n0 would get port 6380, which node n1 has"),
            (&[("CLUSTER", "9501")], "node n0 would get port 9501, which node n1 has"),
            (&[("CLUSTER", "0.0.0.0:6379")], "JUMPGATE_REDIS_CLUSTER: [redis] cluster: \"0.0.0.0:6379\" is not a port"),
            (&[("CLUSTER", "65535")], "is not a port"),
            (&[("SENTINEL", "26379")], "[redis] standalone: is missing"),
            (&[("REPLICA", "6390")], "[redis] standalone: is missing"),
            (&[("PATIENCE", "61s")], "write a duration from 1500ms to 60s"),
            (&[("PATIENCE", "1s")], "write a duration from 1500ms to 60s"),
            (&[("TOKEN_PATIENCE", "workers")], "such as [\"workers=30s\"]"),
            (&[("SENTINEL_NAMES", "my master")], "is not a list of names"),
            (&[("SENTINEL_NAMES", "[]")], "is not a list of names"),
        ];
        for (variables, expected) in table {
            let error = parse(["a", "a"], "", variables).expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }
    }
}
