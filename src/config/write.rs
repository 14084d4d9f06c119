//! From [`Config`] to commented text that [`Config::parse`] can read.

use std::fmt::{self, Display, Write};
use std::path::Path;
use std::time::Duration;

use jumpgate_types::base::{EvictInDatabases, WhenFull};

use super::check::{EVICT_IN_DATABASES, FOLLOWERS, SWITCH, TRANSPORTS, WHEN_FULL, show_duration};
use super::values::show_size;
use super::{ClusterConfig, Config, GatewayConfig, NodeConfig, Replicas, SecurityConfig, StreamConfig};

/// The column of comments.
const COMMENT_COLUMN: usize = 28;

pub(super) fn to_toml(config: &Config) -> String {
    let mut text = String::new();
    write_to(&mut text, config).expect("writing into a String never fails");
    text
}

fn write_to(out: &mut String, config: &Config) -> fmt::Result {
    writeln!(out, "# A jumpgate cluster. Every node reads the same file:  jumpgate serve --config FILE --node ID")?;
    write_cluster(out, config)?;
    write_timing(out, config)?;

    writeln!(out, "\n[gateway]")?;
    let followers = word(config.gateway.followers, &FOLLOWERS);
    setting(out, "followers", quoted(followers), "relay to the leader | redirect (307) | route to the primary")?;
    let hosts: Vec<String> = config.gateway.hosts.iter().map(quoted).collect();
    setting(out, "hosts", format!("[{}]", hosts.join(", ")), "further accepted Host names")?;
    if let Some(http) = config.gateway.http {
        setting(out, "http", quoted(word(http, &SWITCH)), "on: also without TLS, on the same port | off")?;
    }
    duration(out, "slow_request", config.gateway.slow_request, "slower requests are logged")?;
    // Release 0.1.0 refuses a file with this setting.
    if config.gateway.idle_timeout != GatewayConfig::default().idle_timeout {
        duration(out, "idle_timeout", config.gateway.idle_timeout, "how long clients' connections may be idle")?;
    }
    if !config.gateway.at_most_once_lists.is_empty() {
        let prefixes: Vec<String> = config.gateway.at_most_once_lists.iter().map(quoted).collect();
        setting(out, "at_most_once_lists", format!("[{}]", prefixes.join(", ")), "prefixes of lists without put-back")?;
    }
    if let Some(address) = &config.gateway.ftp {
        setting(out, "ftp", quoted(address), "serves files over FTP; more nodes on one machine use the next ports")?;
    }
    if let Some(ports) = &config.gateway.ftp_passive_ports {
        let ports = quoted(format_args!("{}-{}", ports.start(), ports.end()));
        setting(out, "ftp_passive_ports", ports, "for FTP data")?;
    }

    write_redis(out, &config.gateway)?;
    write_stream(out, config)?;

    writeln!(out, "\n[limits]")?;
    setting(out, "key", quoted(show_size(config.limits.key_bytes as u64)), "the largest key")?;
    setting(out, "value", quoted(show_size(config.limits.value_bytes as u64)), "the largest value")?;
    setting(out, "memory", quoted(show_size(config.limits.memory_bytes)), "all keys and values of one node")?;
    // Release 0.1.0 refuses a file with this setting.
    if config.limits.when_full != WhenFull::default() {
        let when_full = quoted(word(config.limits.when_full, &WHEN_FULL));
        setting(out, "when_full", when_full, "refuse writes | evict what was used least recently")?;
    }
    if config.limits.evict_in_databases != EvictInDatabases::default() {
        let scope = quoted(word(config.limits.evict_in_databases, &EVICT_IN_DATABASES));
        setting(out, "evict_in_databases", scope, "keys with an expiry | all keys")?;
    }
    setting(out, "connections", config.limits.connections, "clients at once, on each node")?;
    if let Some(threads) = config.limits.threads {
        setting(out, "threads", threads, "that serve clients and replicate")?;
    }

    write_security(out, config)?;
    writeln!(out, "\n# The nodes. Their order counts: add new ones at the end.")?;
    let scheme = if config.security.tls_cert.is_some() { "https" } else { "http" };
    config.nodes.iter().try_for_each(|node| write_node(out, node, scheme))
}

fn write_cluster(out: &mut String, config: &Config) -> fmt::Result {
    let cluster = &config.cluster;
    writeln!(out, "\n[cluster]")?;
    setting(out, "name", quoted(&cluster.name), "nodes of clusters with other names are ignored")?;
    let replicas = match cluster.replicas {
        Replicas::Auto => quoted("auto"),
        Replicas::Number(number) => number.to_string(),
    };
    setting(out, "replicas", replicas, "copies of each value: \"auto\" is half of the nodes plus one")?;
    // The default follows `replicas`, which a variable of the environment may change.
    let is_default = cluster.min_copies == ClusterConfig::min_copies_default(config.replicas());
    let min_copies = if is_default { "# min_copies" } else { "min_copies" };
    setting(out, min_copies, cluster.min_copies, "a write is refused if fewer nodes could hold it")?;
    setting(out, "partitions", cluster.partitions, "fixed when the cluster is founded")?;
    if let Some(path) = &cluster.keep {
        let comment = "a node keeps its data here when all are stopped; {node} stands for its id";
        setting(out, "keep", quoted(path.display()), comment)?;
    }
    let durations = [
        ("sync_interval", cluster.sync_interval, "how often copies are compared"),
        ("replace_after", cluster.replace_after, "a node that is away for so long is replaced by copies"),
        ("demote_after", cluster.demote_after, "a node that is silent for so long loses its vote"),
    ];
    durations.into_iter().try_for_each(|(key, value, comment)| duration(out, key, value, comment))
}

fn write_timing(out: &mut String, config: &Config) -> fmt::Result {
    let timing = &config.timing;
    if !timing.is_fixed() {
        return writeln!(out, "\n# Without [timing] the nodes adapt their times to slow machines and links.");
    }
    writeln!(out, "\n[timing]")?;
    let durations = [
        ("heartbeat", timing.heartbeat, "from the leader to each node"),
        ("election", timing.election, "a node that hears the leader votes for no other for so long"),
        ("lease", timing.lease, "how long a primary answers reads without asking again"),
        ("down", timing.down, "a node that is silent for so long is declared down"),
    ];
    let set = durations.into_iter().filter_map(|(key, value, comment)| Some((key, value?, comment)));
    set.into_iter().try_for_each(|(key, value, comment)| duration(out, key, value, comment))
}

/// The ports of `[redis]` are written with each node.
fn write_redis(out: &mut String, gateway: &GatewayConfig) -> fmt::Result {
    // Releases before 0.3.0 refuse a file with this table.
    if gateway.sentinel_names == GatewayConfig::default().sentinel_names && !gateway.direct_neighbours {
        return Ok(());
    }
    writeln!(out, "\n[redis]")?;
    let names: Vec<String> = gateway.sentinel_names.iter().map(quoted).collect();
    setting(out, "sentinel_names", format!("[{}]", names.join(", ")), "what Sentinel clients call the master")?;
    let is_direct = quoted(word(gateway.direct_neighbours, &SWITCH));
    setting(out, "direct_neighbours", is_direct, "on: clients in a node's subnet aren't given advertised addresses")
}

fn write_stream(out: &mut String, config: &Config) -> fmt::Result {
    let stream = &config.stream;
    // The output of `jumpgate cert` can be appended if the file doesn't have the table.
    if *stream == StreamConfig::default() {
        return writeln!(out, "\n# Without [stream] data travels between nodes over TCP.");
    }
    writeln!(out, "\n[stream]")?;
    setting(out, "transport", quoted(word(stream.transport, &TRANSPORTS)), "tcp | quic, with mutual TLS")?;
    let files = [
        ("certificate", &stream.certificate, "of each node; {node} stands for its id"),
        ("key", &stream.key, "and its key"),
        ("authority", &stream.authority, "the nodes' authorities"),
    ];
    let set = files.into_iter().filter_map(|(key, path, comment)| Some((key, path.as_deref()?, comment)));
    set.into_iter().try_for_each(|(key, path, comment)| setting(out, key, quoted(Path::display(path)), comment))
}

fn write_security(out: &mut String, config: &Config) -> fmt::Result {
    let security = &config.security;
    if *security == SecurityConfig::default() {
        return writeln!(out, "\n# Without [security] there is no secret. On loopback none is needed.");
    }
    writeln!(out, "\n[security]")?;
    let files = [
        ("secret_file", &security.secret_file, "one secret a line; the first signs, all verify"),
        ("tls_cert", &security.tls_cert, "the gateway's certificate chain"),
        ("tls_key", &security.tls_key, "and its key"),
        ("tls_authority", &security.tls_authority, "the gateways' authorities"),
        ("tokens_file", &security.tokens_file, "clients' tokens and roles"),
    ];
    let set = files.into_iter().filter_map(|(key, path, comment)| Some((key, path.as_deref()?, comment)));
    set.into_iter().try_for_each(|(key, path, comment)| setting(out, key, quoted(Path::display(path)), comment))
}

fn write_node(out: &mut String, node: &NodeConfig, scheme: &str) -> fmt::Result {
    writeln!(out, "\n[[node]]")?;
    setting(out, "id", quoted(&node.id), "")?;
    setting(out, "pulse", quoted(&node.pulse), "UDP: heartbeats and votes")?;
    setting(out, "stream", quoted(&node.stream), "data: TCP, or UDP with quic")?;
    setting(out, "gateway", quoted(&node.gateway), "clients: HTTP, HTTPS with tls_cert")?;
    if node.advertise != format!("{scheme}://{}", node.gateway) {
        setting(out, "advertise", quoted(&node.advertise), "the URL that clients are given")?;
    }
    // Release 0.1.0 refuses a file with this setting.
    if let Some(redis) = &node.redis {
        setting(out, "redis", quoted(redis), "Redis clients: a Redis Cluster")?;
    }
    if let Some(address) = &node.advertise_redis {
        setting(out, "advertise_redis", quoted(address), "the address that Redis clients are given")?;
    }
    // Releases before 0.3.0 refuse a file with this setting.
    if let Some(address) = &node.redis_standalone {
        setting(out, "redis_standalone", quoted(address), "Redis clients: one server with databases")?;
    }
    if let Some(address) = &node.advertise_redis_standalone {
        setting(out, "advertise_redis_standalone", quoted(address), "the address that they are given")?;
    }
    if let Some(address) = &node.redis_sentinel {
        setting(out, "redis_sentinel", quoted(address), "Redis clients: a Sentinel, which names a standalone port")?;
    }
    if let Some(address) = &node.advertise_redis_sentinel {
        setting(out, "advertise_redis_sentinel", quoted(address), "the address that they are given")?;
    }
    let binds = [
        ("bind_pulse", &node.bind_pulse, &node.pulse),
        ("bind_stream", &node.bind_stream, &node.stream),
        ("bind_gateway", &node.bind_gateway, &node.gateway),
    ];
    let set = binds.into_iter().filter(|(_, bind, address)| bind != address);
    set.into_iter().try_for_each(|(key, bind, _)| setting(out, key, quoted(bind), "the address to listen on"))
}

fn duration(out: &mut String, key: &str, value: Duration, comment: &str) -> fmt::Result {
    setting(out, key, quoted(show_duration(value)), comment)
}

fn setting(out: &mut String, key: &str, value: impl Display, comment: &str) -> fmt::Result {
    let line = format!("{key} = {value}");
    // A long value still has a space before its comment.
    let column = COMMENT_COLUMN - 1;
    if comment.is_empty() { writeln!(out, "{line}") } else { writeln!(out, "{line:<column$} # {comment}") }
}

/// Text quoted for TOML.
fn quoted(text: impl Display) -> String {
    toml::Value::String(text.to_string()).to_string()
}

fn word<T: PartialEq>(meaning: T, choices: &[(&'static str, T)]) -> &'static str {
    choices.iter().find(|(_, known)| *known == meaning).map(|(word, _)| *word).expect("every choice has its word")
}
