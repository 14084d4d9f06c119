//! The tables `[gateway]` and `[redis]`: how nodes serve clients.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use jumpgate_gateway::{EventFlags, RedisPatience};
use jumpgate_types::base::FollowerMode;

use crate::config::read::Raw;
use crate::config::setting::{DefaultSection, Section, Setting, set};
use crate::config::{Address, Config, show, values};

/// `[gateway]`: settings for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayConfig {
    /// What a node does with a request that another node must serve.
    pub followers: FollowerMode,
    /// Further accepted Host names.
    pub hosts: Vec<String>,
    /// The origins whose web pages may read, write and watch, as browsers write them.
    pub origins: Vec<String>,
    /// Whether HTTP without TLS is served; by default only if there is no TLS.
    pub http: Option<bool>,
    /// The address for FTP; none by default. It is for the first node of a machine: see [`Config::ftp_address`].
    pub ftp: Option<Address>,
    /// The ports for FTP data; any free ones by default.
    pub ftp_passive_ports: Option<RangeInclusive<u16>>,
    /// Slower requests are logged.
    pub slow_request: Duration,
    /// How long a client's connection may be idle.
    pub idle_timeout: Duration,
    /// The prefixes of lists whose members are never put back after a blocking pop.
    pub at_most_once_lists: Vec<String>,
    /// `[redis] sentinel_names`: the names of the master for which Sentinel clients may ask.
    pub sentinel_names: Vec<String>,
    /// `[redis] direct_neighbours`: whether Redis clients in a node's own subnet are given the nodes' hosts in `gateway`
    /// and the ports on which they listen, instead of the advertised addresses.
    pub direct_neighbours: bool,
    /// `[redis] patience` and `token_patience`: how long commands wait for the cluster.
    pub patience: RedisPatience,
    /// `[redis] primary`: the node that should lead each database that names no other.
    pub primary: Option<String>,
    /// `[redis] reads_without_quorum`: whether a node without a quorum answers reads at the cluster port.
    pub reads_without_quorum: bool,
    /// `[redis] standalone_reads_without_quorum`: the same for the standalone port, the replica port and the Unix socket.
    pub standalone_reads_without_quorum: bool,
    /// `[redis] own_slots_only`: whether the cluster port is a node of Redis Cluster, and no proxy for all keys.
    pub own_slots_only: bool,
    /// `[redis] one_server`: whether commands about clients and settings concern all nodes at the standalone ports.
    pub one_server: bool,
    /// `[redis] keyspace_events`: Redis' `notify-keyspace-events`, with the letters in its order.
    pub keyspace_events: Option<String>,
    /// `[redis] http`: whether the gateway takes Redis commands as JSON.
    pub redis_over_http: bool,
    /// `[redis] socket`: the Unix socket at which a node serves as at the standalone port.
    pub socket: Option<PathBuf>,
    /// `[redis] socket_mode`: the permissions of that socket; by default those that the umask leaves.
    pub socket_mode: Option<u32>,
    /// `[redis] script_time`: the processor time of a script.
    pub script_time: Duration,
    /// `[redis] server_name`: what `HELLO` calls the server.
    pub server_name: &'static str,
    /// Whether `[limits] value` is set explicitly. If so, it also limits Redis clients, even if it equals the default.
    pub has_value_limit: bool,
}

impl Default for GatewayConfig {
    fn default() -> Self {
        Self {
            followers: FollowerMode::default(),
            hosts: Vec::new(),
            origins: Vec::new(),
            http: None,
            ftp: None,
            ftp_passive_ports: None,
            at_most_once_lists: Vec::new(),
            sentinel_names: vec!["mymaster".to_owned()],
            direct_neighbours: false,
            patience: RedisPatience::default(),
            primary: None,
            reads_without_quorum: true,
            standalone_reads_without_quorum: false,
            own_slots_only: true,
            one_server: true,
            keyspace_events: None,
            redis_over_http: false,
            socket: None,
            socket_mode: None,
            script_time: Duration::from_secs(5),
            server_name: "redis",
            has_value_limit: false,
            slow_request: Duration::from_secs(1),
            idle_timeout: Duration::from_secs(75),
        }
    }
}

const FOLLOWERS: [(&str, FollowerMode); 3] =
    [("relay", FollowerMode::Relay), ("redirect", FollowerMode::Redirect), ("route", FollowerMode::Route)];
pub(super) const SWITCH: [(&str, bool); 2] = [("on", true), ("off", false)];

pub(in crate::config) const SECTION: Section =
    Section { name: "gateway", settings: SETTINGS, check: |_, _| Ok(()), when_default: DefaultSection::Printed };

const SETTINGS: &[Setting] = &[
    Setting::new(
        "followers",
        "relay to the leader | redirect (307) | route to the primary",
        |config, raw| set(&mut config.gateway.followers, values::choice(raw, &FOLLOWERS)),
        |config| show::choice(config.gateway.followers, &FOLLOWERS),
    )
    .always_printed(),
    Setting::new(
        "hosts",
        "further accepted Host names",
        |config, raw| set(&mut config.gateway.hosts, values::hosts(raw)),
        |config| show::list(&config.gateway.hosts),
    )
    .always_printed(),
    Setting::new(
        "origins",
        "web pages that may read, write and watch",
        |config, raw| set(&mut config.gateway.origins, values::origins(raw)),
        |config| show::list(&config.gateway.origins),
    ),
    Setting::new("http", "on: also without TLS, on the same port | off", read_http, |config| {
        show::choice(config.gateway.http?, &SWITCH)
    }),
    Setting::new(
        "slow_request",
        "slower requests are logged",
        |config, raw| set(&mut config.gateway.slow_request, values::duration(raw)),
        |config| show::duration(config.gateway.slow_request),
    )
    .always_printed(),
    Setting::new(
        "idle_timeout",
        "how long clients' connections may be idle",
        |config, raw| set(&mut config.gateway.idle_timeout, values::duration(raw)),
        |config| show::duration(config.gateway.idle_timeout),
    ),
    Setting::new(
        "ftp",
        "serves files over FTP; more nodes on one machine use the next ports",
        |config, raw| set(&mut config.gateway.ftp, values::ftp_address(raw)),
        |config| show::text(config.gateway.ftp.as_ref()?),
    )
    .printed_last(),
    Setting::new(
        "ftp_passive_ports",
        "for FTP data",
        |config, raw| set(&mut config.gateway.ftp_passive_ports, values::ports(raw)),
        |config| show::ports(config.gateway.ftp_passive_ports.as_ref()?),
    )
    .printed_last(),
    Setting::new(
        "at_most_once_lists",
        "prefixes of lists without put-back",
        |config, raw| set(&mut config.gateway.at_most_once_lists, values::prefixes(raw)),
        |config| show::list(&config.gateway.at_most_once_lists),
    ),
];

fn read_http(config: &mut Config, raw: &Raw<'_>) -> Result<(), String> {
    let http = values::choice(raw, &SWITCH)?;
    if !http && config.security.tls_cert.is_none() {
        return Err("\"off\" leaves nothing to speak; set [security] tls_cert and tls_key too".to_owned());
    }
    config.gateway.http = Some(http);
    Ok(())
}

pub(in crate::config) const REDIS_SECTION: Section = Section {
    name: "redis",
    settings: REDIS_SETTINGS,
    check: |_, _| Ok(()),
    // Releases before 0.3.0 refuse a file with this table.
    when_default: DefaultSection::Omitted,
};

const REDIS_SETTINGS: &[Setting] = &[
    port("cluster"),
    port("standalone"),
    port("sentinel"),
    port("replica"),
    port("advertise_cluster"),
    port("advertise_standalone"),
    port("advertise_sentinel"),
    port("advertise_replica"),
    Setting::new(
        "http",
        "on: the gateway takes Redis commands as JSON, scripts too",
        |config, raw| set(&mut config.gateway.redis_over_http, values::choice(raw, &SWITCH)),
        |config| show::choice(config.gateway.redis_over_http, &SWITCH),
    ),
    Setting::new(
        "socket",
        "the standalone port as a Unix socket",
        |config, raw| set(&mut config.gateway.socket, values::path(raw)),
        |config| show::path(config.gateway.socket.as_ref()?),
    ),
    Setting::new(
        "socket_mode",
        "the permissions of that socket",
        |config, raw| set(&mut config.gateway.socket_mode, socket_mode(raw)),
        |config| show::text(format_args!("{:o}", config.gateway.socket_mode?)),
    ),
    Setting::new(
        "direct_neighbours",
        "on: clients in a node's subnet aren't given advertised addresses",
        |config, raw| set(&mut config.gateway.direct_neighbours, values::choice(raw, &SWITCH)),
        |config| show::choice(config.gateway.direct_neighbours, &SWITCH),
    )
    .always_printed()
    .printed_last(),
    Setting::new(
        "sentinel_names",
        "what Sentinel clients call the master",
        |config, raw| set(&mut config.gateway.sentinel_names, values::master_names(raw)),
        |config| show::list(&config.gateway.sentinel_names),
    )
    .always_printed(),
    Setting::new(
        "primary",
        "the node that leads all databases",
        |config, raw| set(&mut config.gateway.primary, values::node_id(raw, config.nodes.iter().map(|node| &node.id))),
        |config| show::text(config.gateway.primary.as_ref()?),
    ),
    Setting::new(
        "patience",
        "how long commands wait for the cluster",
        |config, raw| set(&mut config.gateway.patience.all, values::patience(raw)),
        |config| show::duration(config.gateway.patience.all?),
    ),
    Setting::new(
        "token_patience",
        "the same for the clients of single tokens",
        |config, raw| set(&mut config.gateway.patience.of_tokens, values::token_patience(raw)),
        |config| {
            let of_token = |(name, time): (&String, &Duration)| format!("{name}={}ms", time.as_millis());
            show::list(&config.gateway.patience.of_tokens.iter().map(of_token).collect::<Vec<_>>())
        },
    ),
    Setting::new(
        "reads_without_quorum",
        "off: a node without one refuses reads at the cluster port",
        |config, raw| set(&mut config.gateway.reads_without_quorum, values::choice(raw, &SWITCH)),
        |config| show::choice(config.gateway.reads_without_quorum, &SWITCH),
    ),
    Setting::new(
        "standalone_reads_without_quorum",
        "on: a node without one answers reads of databases, which may be old",
        |config, raw| set(&mut config.gateway.standalone_reads_without_quorum, values::choice(raw, &SWITCH)),
        |config| show::choice(config.gateway.standalone_reads_without_quorum, &SWITCH),
    ),
    Setting::new(
        "own_slots_only",
        "on: for cluster clients, which ask every node for its keys and their events",
        |config, raw| set(&mut config.gateway.own_slots_only, values::choice(raw, &SWITCH)),
        |config| show::choice(config.gateway.own_slots_only, &SWITCH),
    ),
    Setting::new(
        "one_server",
        "on: behind a balancer, all nodes share their clients and CONFIG SET",
        |config, raw| set(&mut config.gateway.one_server, values::choice(raw, &SWITCH)),
        |config| show::choice(config.gateway.one_server, &SWITCH),
    ),
    Setting::new(
        "keyspace_events",
        "the events that subscribers get, as in Redis' notify-keyspace-events",
        |config, raw| set(&mut config.gateway.keyspace_events, event_flags(raw)),
        |config| show::text(config.gateway.keyspace_events.as_ref()?),
    ),
    Setting::new(
        "script_time",
        "the processor time of a script",
        |config, raw| set(&mut config.gateway.script_time, values::script_time(raw)),
        |config| show::duration(config.gateway.script_time),
    ),
    Setting::new(
        "server_name",
        "in the reply to HELLO; the caches of redis-py and Jedis need \"redis\"",
        |config, raw| set(&mut config.gateway.server_name, values::choice(raw, &SERVER_NAMES)),
        |config| show::choice(config.gateway.server_name, &SERVER_NAMES),
    ),
];

fn socket_mode(raw: &Raw<'_>) -> Result<u32, String> {
    let mode = raw.as_text().and_then(|digits| u32::from_str_radix(digits, 8).ok()).filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| format!("{raw} is not a mode; write it in quotes as for chmod, such as \"660\""))
}

fn event_flags(raw: &Raw<'_>) -> Result<String, String> {
    let flags = raw.as_text().and_then(EventFlags::parse).map(|flags| flags.to_string());
    flags.ok_or_else(|| {
        format!("{raw} names no events; write some of the letters {}, such as \"Ex\"", EventFlags::LETTERS)
    })
}

const SERVER_NAMES: [(&str, &str); 2] = [("jumpgate", "jumpgate"), ("redis", "redis")];

/// The row for a port of all nodes. It only checks the value: `redis_ports` assigns the port, and it is printed with
/// each node.
const fn port(key: &'static str) -> Setting {
    Setting::new(key, "", |_, raw| values::first_port(raw).map(drop), |_| None)
}
