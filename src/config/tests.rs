//! Valid and invalid files. Each invalid one has its message.

use std::time::Duration;

use jumpgate_types::base::{EvictInDatabases, FollowerMode, SlotSet, Timing, WhenFull};

use super::*;

/// Three valid nodes. Each has five lines, with an empty line in between.
const NODES: &str = r#"[[node]]
id = "n1"
pulse = "127.0.0.1:8501"
stream = "127.0.0.1:9501"
gateway = "127.0.0.1:7501"

[[node]]
id = "n2"
pulse = "127.0.0.1:8502"
stream = "127.0.0.1:9502"
gateway = "127.0.0.1:7502"

[[node]]
id = "n3"
pulse = "127.0.0.1:8503"
stream = "127.0.0.1:9503"
gateway = "127.0.0.1:7503"
"#;

fn parse(text: &str) -> Result<(Config, Vec<Warning>), ConfigError> {
    Config::parse("cluster.toml", text, std::iter::empty())
}

fn parse_with(text: &str, environment: &[(&str, &str)]) -> Result<(Config, Vec<Warning>), ConfigError> {
    let environment = environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Config::parse("cluster.toml", text, environment)
}

fn ports(nodes: u16) -> Vec<Ports> {
    (1..=nodes).map(|nth| Ports { pulse: 8500 + nth, stream: 9500 + nth, gateway: 7400 + nth }).collect()
}

#[test]
fn nodes_alone_make_a_configuration_with_the_documented_defaults() {
    let (config, warnings) = parse(NODES).expect("three nodes");
    assert_eq!(warnings, []);
    assert_eq!(config.cluster.name, "store");
    assert_eq!((config.cluster.replicas, config.replicas(), config.cluster.min_copies), (Replicas::Auto, 2, 2));
    assert_eq!((config.cluster.partitions, config.limits.threads), (256, None));
    let cluster = &config.cluster;
    let seconds = [cluster.sync_interval, cluster.replace_after, cluster.demote_after].map(|time| time.as_secs());
    assert_eq!(seconds, [10, 10, 30]);
    assert!(!config.timing.is_fixed());
    assert_eq!(config.timing.timing(), Timing::default());
    assert_eq!(config.gateway, GatewayConfig::default());
    assert_eq!(config.gateway.slow_request, Duration::from_secs(1));
    assert_eq!(config.stream.transport, Transport::Tcp);
    let limits = LimitsConfig {
        key_bytes: 1024,
        value_bytes: 8 << 20,
        memory_bytes: LimitsConfig::default().memory_bytes,
        when_full: WhenFull::Refuse,
        evict_in_databases: EvictInDatabases::Expiring,
        connections: 10_000,
        threads: None,
    };
    assert_eq!(config.limits, limits);
    assert_eq!(config.security, SecurityConfig::default());
    let node = &config.nodes[1];
    assert_eq!((node.id.as_str(), node.advertise.as_str()), ("n2", "http://127.0.0.1:7502"));
    assert_eq!((&node.bind_pulse, &node.bind_stream, &node.bind_gateway), (&node.pulse, &node.stream, &node.gateway));
    assert!(node.is_loopback());
}

#[test]
fn origins_are_kept_as_browsers_write_them() {
    let read = |list: &str| parse(&format!("[gateway]\norigins = {list}\n{NODES}"));
    let list = "['HTTPS://App.example.org:443/', 'http://[::1]:3000', 'http://[::1]', 'capacitor://localhost']";
    let (config, warnings) = read(list).expect("origins");
    let expected = ["https://app.example.org", "http://[::1]:3000", "http://[::1]", "capacitor://localhost"];
    assert_eq!(config.gateway.origins, expected);
    assert!(warnings.iter().any(|warning| warning.to_string().contains("tokens_file")), "{warnings:?}");
    for wrong in ["*", "null", "a.example.org", "https://*.example.org", "http://a/app", "http://a:x", "file://a"] {
        let error = read(&format!("['{wrong}']")).expect_err(wrong).to_string();
        assert!(error.contains("is not an origin"), "{error}");
    }
}

#[test]
fn every_setting_is_read() {
    let text = r#"
        [cluster]
        name = "other"
        replicas = 3
        min_copies = 1
        partitions = 64
        sync_interval = "1s"
        replace_after = "2s"
        demote_after = "1m 30s"
        [timing]
        heartbeat = "5ms"
        election = "50ms"
        lease = "40ms"
        down = "45ms"
        [gateway]
        followers = "redirect"
        hosts = ["store.example.org", "store"]
        http = "off"
        ftp = "127.0.0.1:7421"
        ftp_passive_ports = "30000-30099"
        [stream]
        transport = "quic"
        certificate = "/run/{node}.pem"
        key = "/run/{node}.key"
        authority = "/run/authority.pem"
        [limits]
        key = "512"
        value = 4096
        memory = "1GiB"
        when_full = "evict"
        evict_in_databases = "all"
        connections = 7
        threads = 3
        [security]
        secret_file = "/run/secret"
        tls_cert = "{node}/cert.pem"
        tls_key = "key.pem"
        tls_authority = "authority.pem"
        tokens_file = "tokens"
        [[node]]
        id = "a"
        pulse = "a:1"
        stream = "a:2"
        gateway = "a:3"
        advertise = "https://store.example.org/"
        bind_pulse = "0.0.0.0:11"
        bind_stream = "0.0.0.0:12"
        bind_gateway = "[::]:13"
    "#;
    let (config, warnings) = parse(&format!("{text}\n{NODES}")).expect("every setting");
    assert_eq!(warnings, []);
    assert_eq!((config.cluster.name.as_str(), config.cluster.partitions), ("other", 64));
    assert_eq!((config.cluster.replicas, config.cluster.min_copies), (Replicas::Number(3), 1));
    assert_eq!((config.cluster.sync_interval.as_secs(), config.cluster.replace_after.as_secs()), (1, 2));
    assert_eq!(config.cluster.demote_after.as_secs(), 90);
    let timing = config.timing.timing();
    let milliseconds = [timing.heartbeat, timing.election, timing.lease, timing.down].map(|time| time.as_millis());
    assert_eq!((milliseconds, config.timing.is_fixed()), ([5, 50, 40, 45], true));
    assert_eq!(config.gateway.followers, FollowerMode::Redirect);
    assert_eq!(config.gateway.hosts, ["store.example.org", "store"]);
    assert_eq!(config.gateway.ftp.as_ref().map(ToString::to_string).as_deref(), Some("127.0.0.1:7421"));
    assert_eq!(config.gateway.ftp_passive_ports, Some(30000..=30099));
    assert_eq!(config.stream.transport, Transport::Quic);
    let files = config.certificate_files(Slot(0)).expect("all three are named");
    assert_eq!((files.certificate, files.key), ("/run/a.pem".into(), "/run/a.key".into()));
    assert_eq!(files.authority, PathBuf::from("/run/authority.pem"));
    assert_eq!(config.certificate_names()[..2], ["a.other.jumpgate", "n1.other.jumpgate"]);
    let limits = LimitsConfig {
        key_bytes: 512,
        value_bytes: 4096,
        memory_bytes: 1 << 30,
        when_full: WhenFull::Evict,
        evict_in_databases: EvictInDatabases::All,
        connections: 7,
        threads: Some(3),
    };
    assert_eq!(config.limits, limits);
    let security = &config.security;
    let files = [&security.secret_file, &security.tls_cert, &security.tls_key, &security.tokens_file];
    let files = files.map(|file| file.as_deref().and_then(|file| file.to_str()).unwrap_or("-"));
    assert_eq!(files, ["/run/secret", "{node}/cert.pem", "key.pem", "tokens"]);
    let files = config.gateway_files(Slot(0)).expect("both are named");
    assert_eq!((files.certificate, files.authority), ("a/cert.pem".into(), Some("authority.pem".into())));
    assert_eq!((config.gateway.http, config.speaks_http()), (Some(false), false));
    let node = &config.nodes[0];
    let shown = [&node.pulse, &node.stream, &node.gateway, &node.bind_pulse, &node.bind_stream, &node.bind_gateway];
    let shown: Vec<String> = shown.into_iter().map(ToString::to_string).collect();
    assert_eq!(shown, ["a:1", "a:2", "a:3", "0.0.0.0:11", "0.0.0.0:12", "[::]:13"]);
    assert_eq!(node.advertise, "https://store.example.org");
    assert!(!node.is_loopback());

    // Writing and parsing it again gives the same configuration.
    assert_eq!(parse(&config.to_toml()).expect("what was written"), (config, vec![]));
}

/// Each input stands before three valid nodes, so its first line is line 1.
#[test]
fn each_mistake_has_its_message() {
    let table = [
        (
            "[clutser]",
            "1: [clutser]: there is no such table; did you mean cluster? allowed are cluster, timing, gateway, redis, stream, limits, security, node, database.N",
        ),
        (
            "x = 1",
            "1: [x]: there is no such table; allowed are cluster, timing, gateway, redis, stream, limits, security, node, database.N",
        ),
        ("cluster = 1", "1: [cluster]: has to be a table"),
        (
            "[cluster]\nreplica = 2",
            "2: [cluster] replica: there is no such setting; did you mean replicas? allowed are name, replicas, min_copies, partitions, keep, keep_on_disk, journal, sync, restart_quorum, accept_loss_up_to, trust_folders, zone_file, sync_interval, replace_after, demote_after, log_level, watch_config",
        ),
        (
            "[cluster]\nname = ''",
            r#"2: [cluster] name: "" is not a name; write 1 to 64 letters, digits, dots, hyphens or underscores"#,
        ),
        (
            "[cluster]\nname = 'a b'",
            r#"2: [cluster] name: "a b" is not a name; write 1 to 64 letters, digits, dots, hyphens or underscores"#,
        ),
        (
            "[cluster]\nreplicas = 0",
            r#"2: [cluster] replicas: 0 is not allowed; write "auto" or a number from 1 to 3, the number of nodes"#,
        ),
        (
            "[cluster]\nreplicas = 4",
            r#"2: [cluster] replicas: 4 is not allowed; write "auto" or a number from 1 to 3, the number of nodes"#,
        ),
        (
            "[cluster]\nreplicas = 'most'",
            r#"2: [cluster] replicas: "most" is not allowed; write "auto" or a number from 1 to 3, the number of nodes"#,
        ),
        (
            "[cluster]\nmin_copies = 3",
            "2: [cluster] min_copies: 3 is more than there are copies of each value (2); write 1 to 2",
        ),
        ("[cluster]\nmin_copies = 0", "2: [cluster] min_copies: 0 is not allowed; write a whole number from 1 to 255"),
        (
            "[cluster]\npartitions = 0",
            "2: [cluster] partitions: 0 is not allowed; write a whole number from 1 to 16384",
        ),
        (
            "[cluster]\npartitions = 16385",
            "2: [cluster] partitions: 16385 is not allowed; write a whole number from 1 to 16384",
        ),
        (
            "[cluster]\npartitions = -1",
            "2: [cluster] partitions: a number below zero or too large is not allowed; write a whole number from 1 to 16384",
        ),
        (
            "[cluster]\npartitions = 1.5",
            "2: [cluster] partitions: a number with a fraction is not allowed; write a whole number from 1 to 16384",
        ),
        (
            "[cluster]\n\nsync_interval = '10'",
            r#"3: [cluster] sync_interval: "10" is not a duration; write a number with ms, s, m or h, such as "250ms" or "10s""#,
        ),
        (
            "[cluster]\nsync_interval = 10",
            r#"2: [cluster] sync_interval: 10 is not a duration; write a number with ms, s, m or h, such as "250ms" or "10s""#,
        ),
        (
            "[cluster]\nsync_interval = '0s'",
            r#"2: [cluster] sync_interval: "0s" is out of range; write a duration from 1ms to 24h"#,
        ),
        (
            "[cluster]\ndemote_after = '2days'",
            r#"2: [cluster] demote_after: "2days" is out of range; write a duration from 1ms to 24h"#,
        ),
        ("[timing]\nlease = '100ms'", "2: [timing] lease: the lease (100ms) has to be shorter than election (100ms)"),
        (
            "[timing]\nelection = '70ms'",
            "2: [timing] election: the lease (80ms) has to be shorter than election (70ms)",
        ),
        (
            "[timing]\nheartbeat = '50ms'",
            "2: [timing] heartbeat: twice the heartbeat (100ms) has to be shorter than election (100ms)",
        ),
        ("[database.16]", "1: [database]: write its number in the title, from [database.0] to [database.15]"),
        ("[[database]]", "1: [database]: write its number in the title, from [database.0] to [database.15]"),
        (
            "[database]\nmemory = '1GiB'",
            "2: [database]: write its number in the title, from [database.0] to [database.15]",
        ),
        ("[database.1]\nname = 'a'\n[database.2]\nname = 'a'", "4: [database.2] name: database 1 has that name, too"),
        ("[timing]\ndown = '80ms'", "2: [timing] down: the lease (80ms) has to be shorter than down (80ms)"),
        (
            "[limits]\nwhen_full = 'drop'",
            r#"2: [limits] when_full: "drop" is not allowed; write "refuse" or "evict" or "evict-expiring""#,
        ),
        (
            "[gateway]\nfollowers = 'proxy'",
            r#"2: [gateway] followers: "proxy" is not allowed; write "relay" or "redirect" or "route""#,
        ),
        (
            "[gateway]\nhosts = ['a:80']",
            r#"2: [gateway] hosts: ["a:80"] is not a list of host names; write them without ports, such as ["store.example.org"]"#,
        ),
        (
            "[gateway]\nhosts = [1]",
            r#"2: [gateway] hosts: a list of other things than text is not a list of host names; write them without ports, such as ["store.example.org"]"#,
        ),
        (
            "[gateway]\nftp = 7421",
            r#"2: [gateway] ftp: 7421 is not an address; write host:port, such as "127.0.0.1:8501" or "n1:8501""#,
        ),
        (
            "[gateway]\nftp = '127.0.0.1:65500'",
            r#"2: [gateway] ftp: "127.0.0.1:65500" leaves no ports for further nodes of one machine; write one of at most 65471"#,
        ),
        (
            "[gateway]\nftp_passive_ports = '9-8'",
            r#"2: [gateway] ftp_passive_ports: "9-8" is not a range of ports; write the first and the last one, such as "30000-30099""#,
        ),
        ("[stream]\ntransport = true", r#"2: [stream] transport: true or false is not allowed; write "tcp" or "quic""#),
        (
            "[stream]\ntransport = 'quic'\nkey = 'k'\nauthority = 'a'",
            "1: [stream] certificate: is missing; with transport = \"quic\" nodes prove their identity by certificates: \
             `jumpgate cert` makes them and says what to write here",
        ),
        ("[stream]\nkey = ''", r#"2: [stream] key: "" is not a file name; write a path in quotes"#),
        (
            "[limits]\nvalue = '8MiX'",
            r#"2: [limits] value: "8MiX" is not a size; write a number of bytes or one with KiB, MiB or GiB, such as "8MiB""#,
        ),
        (
            "[cluster]\nreplace_after = '5M'",
            r#"2: [cluster] replace_after: "5M" is out of range: M stands for months; write "5m" for minutes; write a duration from 1ms to 24h"#,
        ),
        (
            "[gateway]\nhosts = 'a:80, b'",
            r#"2: [gateway] hosts: "a:80, b" is not a list of host names; write them without ports, such as "store.example.org, store""#,
        ),
        (
            "[security]\nsecret_file = '-----BEGIN PRIVATE KEY-----\\nMIG'",
            "2: [security] secret_file: this is what a file in PEM holds; write the name of that file instead",
        ),
        ("[limits]\nvalue = '17MiB'", r#"2: [limits] value: "17MiB" is out of range; write a size from 1 to 16MiB"#),
        ("[limits]\nkey = 0", "2: [limits] key: 0 is out of range; write a size from 1 to 1KiB"),
        (
            "[limits]\nmemory = '1KiB'",
            r#"2: [limits] memory: "1KiB" is out of range; write a size from 1MiB to 1048576GiB"#,
        ),
        (
            "[limits]\nconnections = 0",
            "2: [limits] connections: 0 is not allowed; write a whole number from 1 to 1000000",
        ),
        ("[security]\nsecret_file = ''", r#"2: [security] secret_file: "" is not a file name; write a path in quotes"#),
        ("[security]\ntls_cert = 'c'", "2: [security] tls_cert: needs tls_key beside it"),
        ("[security]\ntls_key = 'k'", "2: [security] tls_key: needs tls_cert beside it"),
        ("[security]\ntls_authority = 'a'", "2: [security] tls_authority: needs tls_cert and tls_key beside it"),
        (
            "[gateway]\nhttp = 'off'",
            r#"2: [gateway] http: "off" leaves nothing to speak; set [security] tls_cert and tls_key too"#,
        ),
        ("[gateway]\nhttp = 'no'", r#"2: [gateway] http: "no" is not allowed; write "on" or "off""#),
        ("[[node]]\npulse = 'a:1'", "1: [[node]] 1 id: is missing"),
        ("[[node]]\nid = 'a'\npulse = 'a:1'\nstream = 'a:2'", "1: [[node]] 1 gateway: is missing"),
        (
            "[[node]]\nid = 'a'\npulse = 'a'",
            r#"3: [[node]] 1 pulse: "a" is not an address; write host:port, such as "127.0.0.1:8501" or "n1:8501""#,
        ),
        (
            "[[node]]\nid = 'a'\nport = 1",
            "3: [[node]] 1 port: there is no such setting; allowed are id, pulse, stream, gateway, zone, advertise, bind_pulse, bind_stream, bind_gateway, redis, advertise_redis, redis_standalone, advertise_redis_standalone, redis_sentinel, advertise_redis_sentinel, redis_replica, advertise_redis_replica",
        ),
        (
            "[[node]]\nid = 'a'\npulse = 'a:1'\nstream = 'a:2'\ngateway = 'a:2'",
            r#"5: [[node]] 1 gateway: "a:2" is taken by node "a"; each has to be different"#,
        ),
        (
            "[[node]]\nid = 'a'\npulse = 'a:1'\nstream = 'a:2'\ngateway = 'a:3'\nadvertise = 'a:3'",
            r#"6: [[node]] 1 advertise: "a:3" is not a base URL; write http://host:port or https://host:port, without a path"#,
        ),
    ];
    for (text, message) in table {
        let error = parse(&format!("{text}\n{NODES}")).expect_err(text);
        assert_eq!(error.to_string(), format!("cluster.toml:{message}"), "for {text}");
    }
}

#[test]
fn sync_always_holds_for_the_cluster_or_a_database_and_is_refused_where_it_can_t_be_kept() {
    let synced = |text: &str| match parse(&format!("{text}\n{NODES}")) {
        Ok((config, _)) => config.synced_spaces().to_string(),
        Err(error) => error.to_string(),
    };
    assert_eq!(synced("[cluster]\njournal = 'j'"), "");
    assert_eq!(synced("[cluster]\njournal = 'j'\nsync = 'always'"), "all keys");
    assert_eq!(synced("[cluster]\njournal = 'j'\n[database.2]\nsync = 'always'"), "database 2");
    let but_one = synced("[cluster]\njournal = 'j'\nsync = 'always'\n[database.0]\nsync = 'everysec'");
    assert!(but_one.starts_with("the main key space, database 1,"), "{but_one}");
    for setting in ["sync = 'always'", "[database.2]\nsync = 'always'"] {
        assert!(synced(&format!("[cluster]\n{setting}")).contains("needs a journal"));
        let with_loss = synced(&format!("[cluster]\njournal = 'j'\naccept_loss_up_to = '3s'\n{setting}"));
        assert!(with_loss.contains("beside [cluster] accept_loss_up_to"), "{with_loss}");
    }
}

#[test]
fn redis_clients_are_given_an_address_that_they_can_reach() {
    let node =
        "[[node]]\nid = 'a'\npulse = 'a:1'\nstream = 'a:2'\ngateway = 'a:3'\nadvertise = 'http://[fd00::1]:80'\n";
    let given = |settings: &str| {
        let (config, _) = parse(&format!("{node}{settings}")).expect(settings);
        let node = &config.nodes[0];
        [node.redis_address(), node.redis_standalone_address()].map(|given| given.map(|address| address.to_string()))
    };
    for (settings, expected) in [
        ("", None),
        ("redis = 'b:6379'", Some("b:6379")),
        ("redis = '0.0.0.0:6379'", Some("[fd00::1]:6379")),
        ("redis = '0.0.0.0:6379'\nadvertise_redis = 'c:7441'", Some("c:7441")),
    ] {
        let expected = expected.map(str::to_owned);
        assert_eq!(given(settings), [expected.clone(), None], "{settings}");
        assert_eq!(given(&settings.replace("redis", "redis_standalone")), [None, expected], "{settings}");
    }
}

#[test]
fn a_port_for_redis_clients_is_no_other_port_of_its_node() {
    let node = "[[node]]\nid = 'a'\npulse = 'a:1'\nstream = 'a:2'\ngateway = 'a:3'\n";
    for (settings, message) in [
        ("redis = 'a:3'", "redis: port 3 is that of the gateway too"),
        ("redis_standalone = '0.0.0.0:2'", "redis_standalone: port 2 is that of the stream too"),
        ("redis = 'a:4'\nredis_standalone = 'a:4'", "redis_standalone: port 4 is that of redis too"),
    ] {
        let error = parse(&format!("{node}{settings}")).expect_err(settings).to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn tls_settings_decide_the_advertised_scheme() {
    let tls = "[security]\ntls_cert = 'c'\ntls_key = 'k'\n";
    let (config, warnings) = parse(&format!("{tls}{NODES}")).expect("HTTPS alone");
    assert!(!config.speaks_http() && config.nodes[0].advertise.starts_with("https://"), "{:?}", config.nodes[0]);
    assert_eq!(warnings, []);
    let (config, _) = parse(&format!("[gateway]\nhttp = 'on'\n{tls}{NODES}")).expect("both");
    assert!(config.speaks_http() && config.nodes[0].advertise.starts_with("https://"));
    let (config, _) = parse(NODES).expect("HTTP alone");
    assert!(config.speaks_http() && config.nodes[0].advertise.starts_with("http://"));
    let plain = "[[node]]\nid = 'x'\npulse = 'x:1'\nstream = 'x:2'\ngateway = 'x:3'\nadvertise = 'http://x:3'\n";
    let (_, warnings) = parse(&format!("{tls}{plain}{NODES}")).expect("it may be meant");
    assert!(
        warnings.iter().any(|warning| warning.to_string().contains("node x advertises http://x:3")),
        "{warnings:?}"
    );
    let open = "[security]\ntokens_file = 't'\n";
    let (_, warnings) = parse(&format!("{open}{plain}{NODES}")).expect("it may be meant");
    assert!(warnings.iter().any(|warning| warning.to_string().contains("travel unencrypted")), "{warnings:?}");
}

const QUIC: &str = "[stream]\ntransport = 'quic'\ncertificate = 'c'\nkey = 'k'\nauthority = 'a'\n";

#[test]
fn over_quic_streams_and_pulses_share_no_port_and_over_tcp_they_may() {
    let cases = [
        ("pulse = 'a:1'\nstream = 'a:1'", "taken by node \"a\"; each has to be different"),
        (
            "pulse = 'a:1'\nstream = 'b:1'\nbind_pulse = '0.0.0.0:1'\nbind_stream = '127.0.0.1:1'",
            "bind_stream: port 1 is that of the pulse too, and with transport = \"quic\" both are UDP; write another one",
        ),
        (
            "pulse = 'a:1'\nstream = '0.0.0.0:1'",
            "stream: port 1 is that of the pulse too, and with transport = \"quic\" both are UDP; write another one",
        ),
    ];
    for (addresses, words) in cases {
        let node = format!("[[node]]\nid = 'a'\ngateway = 'a:2'\n{addresses}\n");
        parse(&node).unwrap_or_else(|error| panic!("{addresses} over TCP: {error}"));
        let error = parse(&format!("{QUIC}{node}")).expect_err(addresses).to_string();
        assert!(error.contains(words), "{error:?} doesn't say {words:?}");
    }
    // A stream may have the same port number as the gateway, which stays on TCP.
    let node = "[[node]]\nid = 'a'\npulse = 'a:1'\nstream = 'a:2'\ngateway = 'a:2'\n";
    assert!(parse(node).is_err());
    parse(&format!("{QUIC}{node}")).expect("TCP and UDP have ports of their own");
}

#[test]
fn unused_certificates_cause_a_warning() {
    let (_, warnings) = parse(&format!("[stream]\nkey = 'k'\n{NODES}")).expect("it is allowed");
    assert_eq!(
        warnings.iter().map(ToString::to_string).collect::<Vec<_>>(),
        [r#"[stream] certificate, key and authority change nothing while transport is "tcp""#]
    );
    assert_eq!(parse(&format!("{QUIC}{NODES}")).expect("it is allowed").1, []);
}

#[test]
fn a_mistake_in_the_whole_file_names_the_file() {
    let table = [
        (
            "",
            "cluster.toml: there is no [[node]]; write one for each node, with id, pulse, stream and gateway"
                .to_owned(),
        ),
        ("[node]\nid = 'a'", "cluster.toml:1: [node]: write [[node]], once for each node".to_owned()),
        ("node = [1]", "cluster.toml:1: [[node]] 1: has to be a table".to_owned()),
        ("[limits]\nvalue = 8MiB", "cluster.toml:2: this is not TOML: ".to_owned()),
        ("[limits]\nkey = 1\nkey = 2", "cluster.toml:3: this is not TOML: duplicate key".to_owned()),
        (
            "[limits]\n[limits]",
            "cluster.toml:2: this is not TOML: duplicate key; write \"limits\" only once".to_owned(),
        ),
    ];
    for (text, message) in table {
        let error = parse(text).expect_err(text).to_string();
        assert!(error.starts_with(&message), "{text:?} gave {error:?}");
    }
}

#[test]
fn no_two_nodes_share_a_name_or_an_address() {
    let table = [
        (
            "id",
            "\"n2\"",
            "\"n1\"",
            r#"cluster.toml:8: [[node]] 2 id: "n1" is taken by node "n1"; each has to be different"#,
        ),
        (
            "pulse",
            ":8503",
            ":8501",
            r#"cluster.toml:15: [[node]] 3 pulse: "127.0.0.1:8501" is taken by node "n1"; each has to be different"#,
        ),
        (
            "stream",
            ":9502",
            ":7501",
            r#"cluster.toml:10: [[node]] 2 stream: "127.0.0.1:7501" is taken by node "n1"; each has to be different"#,
        ),
    ];
    for (key, from, to, message) in table {
        let error = parse(&NODES.replace(from, to)).expect_err(key);
        assert_eq!(error.to_string(), message);
    }
    // UDP and TCP have separate ports.
    assert!(parse(&NODES.replace(":9502", ":8502")).is_ok());
}

#[test]
fn the_number_of_nodes_is_bounded_and_small_clusters_are_warned_about() {
    let of = |nodes: u16| parse(&Config::loopback("store", &ports(nodes)).to_toml());
    let table = [
        (1, "a cluster of 1 node loses everything when that node stops; 3 survive the loss of one"),
        (2, "a cluster of 2 nodes refuses writes when either stops; 3 survive the loss of one"),
    ];
    for (nodes, warning) in table {
        let (config, warnings) = of(nodes).expect("a small cluster");
        assert_eq!(warnings, [Warning(warning.to_owned())]);
        assert_eq!(config.cluster.min_copies, u8::min(2, nodes as u8), "never more than there are copies");
    }
    for setting in ["journal", "keep"] {
        let one = Config::loopback("store", &ports(1)).to_toml();
        let (_, warnings) =
            parse(&one.replace("[cluster]\n", &format!("[cluster]\n{setting} = \"data\"\n"))).expect(setting);
        let warning = "a cluster of 1 node serves nothing while that node is down; 3 survive the loss of one";
        assert_eq!(warnings, [Warning(warning.to_owned())]);
    }
    assert_eq!(of(64).expect("64 nodes").1, []);
    let (_, warnings) = parse(&format!("[cluster]\nreplicas = 1\n{NODES}")).expect("one copy");
    let warning = "replicas = 1 keeps one copy of each value: the loss of any node loses what it held";
    assert_eq!(warnings, [Warning(warning.to_owned())]);

    let mut text = Config::loopback("store", &ports(64)).to_toml();
    text.push_str("[[node]]\nid = 'more'\npulse = 'm:1'\nstream = 'm:2'\ngateway = 'm:3'\n");
    let error = parse(&text).expect_err("65 nodes");
    assert_eq!(error.to_string(), "cluster.toml: there are 65 [[node]] tables; at most 64 are allowed");
}

#[test]
fn the_environment_comes_before_the_file() {
    let text = format!("[limits]\nmemory = '1GiB'\nconnections = 5\n{NODES}");
    let environment = [
        ("JUMPGATE_LIMITS_MEMORY", "3GiB"),
        ("JUMPGATE_LIMITS_CONNECTIONS", ""),
        ("JUMPGATE_CLUSTER_PARTITIONS", "128"),
        ("JUMPGATE_CLUSTER_REPLICAS", "3"),
        ("JUMPGATE_TIMING_HEARTBEAT", "10ms"),
        ("JUMPGATE_GATEWAY_HOSTS", "a.example.org, b.example.org"),
        ("JUMPGATE_SECURITY_SECRET_FILE", "/run/secret"),
        ("JUMPGATE_NODE", "n1"),
        ("JUMPGATE_URL", "http://127.0.0.1:7501"),
        ("JUMPGATE_CONFIG", "cluster.toml"),
        ("PATH", "/bin"),
    ];
    let (config, warnings) = parse_with(&text, &environment).expect("good variables");
    assert_eq!(warnings, []);
    assert_eq!((config.limits.memory_bytes, config.limits.connections), (3 << 30, 5));
    assert_eq!((config.cluster.partitions, config.replicas()), (128, 3));
    assert_eq!(config.timing.timing().heartbeat.as_millis(), 10);
    assert_eq!(config.gateway.hosts, ["a.example.org", "b.example.org"]);
    assert!(config.security.secret_file.is_some());
}

#[test]
fn databases_have_settings_in_the_file_and_in_the_environment() {
    let text =
        format!("[database.2]\nname = 'cache'\nmemory = '1GiB'\nwhen_full = 'evict'\nqueues = ['a', 'b:*']\n{NODES}");
    let environment = [("JUMPGATE_DATABASE_2_MEMORY", "2GiB"), ("JUMPGATE_DATABASE_15_WHEN_FULL", "refuse")];
    let (config, warnings) = parse_with(&text, &environment).expect("good settings");
    let [cache, last] = [2, 15].map(|number| &config.cluster.databases[number]);
    assert_eq!(cache.queues, ["a", "b:*"]);
    assert_eq!((cache.name.as_deref(), cache.limit.memory_bytes), (Some("cache"), Some(2 << 30)));
    assert_eq!([cache.limit.when_full, last.limit.when_full], [Some(WhenFull::Evict), Some(WhenFull::Refuse)]);
    assert_eq!(parse(&config.to_toml()).expect("what was written"), (config, warnings));
}

#[test]
fn a_bad_variable_is_named_and_an_unknown_one_only_warns() {
    let error = parse_with(NODES, &[("JUMPGATE_LIMITS_VALUE", "8MiX")]).expect_err("a bad size");
    let message = r#"environment variable JUMPGATE_LIMITS_VALUE: [limits] value: "8MiX" is not a size; write a number of bytes or one with KiB, MiB or GiB, such as "8MiB""#;
    assert_eq!(error.to_string(), message);

    let table = [
        ("JUMPGATE_LIMIT_VALUE", "did you mean JUMPGATE_LIMITS_VALUE?"),
        ("JUMPGATE_LOG", "RUST_LOG chooses what is logged, and JUMPGATE_LOG_FORMAT how"),
        ("jumpgate_log", "RUST_LOG chooses what is logged, and JUMPGATE_LOG_FORMAT how"),
        ("jumpgate_limits_memory", "did you mean JUMPGATE_LIMITS_MEMORY?"),
        ("Jumpgate_config", "did you mean JUMPGATE_CONFIG?"),
        ("JUMPGATE_COLOUR", "settings are named JUMPGATE_<TABLE>_<KEY>, such as JUMPGATE_LIMITS_MEMORY"),
        ("JUMPGATE_NODE_ID", "settings are named JUMPGATE_<TABLE>_<KEY>, such as JUMPGATE_LIMITS_MEMORY"),
    ];
    for (variable, hint) in table {
        let (_, warnings) = parse_with(NODES, &[(variable, "1")]).expect("only a warning");
        let text = format!("environment variable {variable} is not known and changes nothing; {hint}");
        assert_eq!(warnings, [Warning(text)]);
    }
}

#[test]
fn a_misspelled_variable_that_would_protect_data_is_refused_with_its_spelling() {
    for (written, meant) in [
        ("SECURITY_TOKEN_FILE", "SECURITY_TOKENS_FILE"),
        ("TOKENS_FILE", "SECURITY_TOKENS_FILE"),
        ("SECURITY_TOKENS", "SECURITY_TOKENS_FILE"),
        ("GATEWAY_TLS_CERT_FILE", "SECURITY_TLS_CERT"),
        ("security_secret_file", "SECURITY_SECRET_FILE"),
        ("SECURITY_TOKEN", "SECURITY_TOKENS_FILE"),
        ("JOURNAL", "CLUSTER_JOURNAL"),
        ("CLUSTER_JOURNAL_DIR", "CLUSTER_JOURNAL"),
        ("CLUSTER_JORUNAL", "CLUSTER_JOURNAL"),
        ("KEEP", "CLUSTER_KEEP"),
        ("FSYNC", "CLUSTER_SYNC"),
        ("DATABASE_2_SNYC", "DATABASE_2_SYNC"),
    ] {
        let variable = format!("JUMPGATE_{written}");
        let error = parse_with(NODES, &[(&variable, "hunter2")]).expect_err(written).to_string();
        assert!(error.contains(&variable) && error.contains(&format!("write JUMPGATE_{meant},")), "{error}");
        assert!(!error.contains("hunter2") && parse_with(NODES, &[(&variable, "")]).is_ok(), "{error}");
    }
    for written in ["JUMPGATE_SECURITY_REQUIREPASS", "JUMPGATE_SECURITY_TLS_CLIENT_CA"] {
        let error = parse_with(NODES, &[(written, "1")]).expect_err(written).to_string();
        assert!(error.contains("JUMPGATE_SECURITY_TOKENS_FILE") && error.contains("_TLS_CLIENT_AUTHORITY"), "{error}");
    }
    // Those of Kubernetes, of applications, and of later releases.
    for other in ["PORT", "SERVICE_HOST", "NODES_PORT_7501_TCP", "BACKUP_TOKEN", "API_SECRET", "LIMITS_AUDIT", "HELP"] {
        assert!(parse_with(NODES, &[(&format!("JUMPGATE_{other}"), "1")]).is_ok(), "{other}");
    }
}

#[test]
fn a_node_is_found_by_its_name() {
    let (config, _) = parse(NODES).expect("three nodes");
    assert_eq!(config.node("n3"), Ok(Slot(2)));
    let error = config.node("n4").expect_err("no such node");
    assert_eq!(error.to_string(), r#"there is no node "n4"; the nodes are n1, n2, n3"#);
}

#[test]
fn loopback_configuration_round_trips_through_toml() {
    for nodes in [3, 5] {
        let config = Config::loopback("dev", &ports(nodes));
        assert_eq!(config.nodes[2].gateway.to_string(), "127.0.0.1:7403");
        assert_eq!(config.nodes[2].advertise, "http://127.0.0.1:7403");
        assert!(config.nodes.iter().all(NodeConfig::is_loopback));
        let text = config.to_toml();
        assert_eq!(parse(&text).expect("what was written"), (config, vec![]), "{text}");
    }
}

/// A path may contain characters that TOML has to escape.
#[test]
fn printed_paths_are_escaped() {
    for path in ["C:\\secret", "a\"b", "it's", "new\nline", "schlüssel"] {
        let mut config = Config::loopback("dev", &ports(3));
        config.security.secret_file = Some(PathBuf::from(path));
        let (read, _) = parse(&config.to_toml()).expect(path);
        assert_eq!(read.security, config.security);
    }
}

/// Deep nesting would use up the stack, so the parser limits it.
#[test]
fn a_deeply_nested_file_is_refused() {
    for nested in ["[".repeat(100_000), "{a=".repeat(100_000)] {
        assert!(parse(&format!("x = {nested}")).is_err());
    }
}

proptest::proptest! {
    /// Any text gives a result and never a panic, and errors have a place inside the file.
    #[test]
    fn no_text_makes_it_panic(text in "(\\[\\[?[a-z]{0,8}\\]?\\]?|[a-z_]{1,8} ?= ?['\"0-9a-z.:-]{0,9}|\\PC{0,6}|\n){0,40}") {
        if let Err(ConfigError { place: Place::Line { line, .. }, .. }) = parse(&text) {
            proptest::prop_assert!(line <= text.matches('\n').count() + 1);
        }
    }
}

#[test]
fn a_comment_keeps_its_distance_from_a_long_value() {
    let ports = Ports { pulse: 10_001, stream: 10_002, gateway: 10_003 };
    let text = Config::loopback("a-name-that-is-longer-than-any-column", &[ports]).to_toml();
    let beside: Vec<&str> = text.lines().filter(|line| !line.starts_with('#') && line.contains('#')).collect();
    assert!(beside.len() > 10 && beside.iter().all(|line| line.contains(" # ")), "{text}");
}

#[test]
fn the_default_partitions_give_no_node_over_a_sixth_more_than_its_share() {
    for nodes in 1..=17 {
        let partitions = ClusterConfig::partitions_default(nodes);
        let map = jumpgate_core::placement::PlacementMap::derive(partitions, SlotSet::first(nodes), 1);
        let most = SlotSet::first(nodes).iter().map(|slot| map.primaries_of(slot)).max().expect("there are nodes");
        assert!(most * nodes * 6 <= usize::from(partitions) * 7, "one of {nodes} nodes leads {most} of {partitions}");
    }
}

#[test]
fn memory_is_a_size_a_share_or_follows_from_the_machine() {
    let nodes = Config::loopback("store", &[Ports { pulse: 1, stream: 2, gateway: 3 }]).to_toml();
    let read = |value: &str| {
        let variable = ("JUMPGATE_LIMITS_MEMORY".to_owned(), value.to_owned());
        let (config, _) = Config::parse("cluster.toml", &nodes, std::iter::once(variable)).ok()?;
        assert_eq!(parse(&config.to_toml()).expect("what was written").0, config);
        Some(config.limits.memory())
    };
    assert_eq!(parse(&nodes).expect("the defaults").0.limits.memory(), Memory::Auto);
    assert!(nodes.contains("\n# memory = "), "earlier releases refuse \"auto\"");
    assert_eq!((read("auto"), read("40%")), (Some(Memory::Auto), Some(Memory::Percent(40))));
    assert_eq!([read("2GiB"), read("2147483647")], [Some(Memory::Bytes(2 << 30)); 2]);
    assert_eq!(["0%", "101%", "0.5%", "%", "40"].map(read), [None; 5]);
    assert_eq!(LimitsConfig { memory_bytes: 2 << 30, ..LimitsConfig::default() }.memory(), Memory::Bytes(2 << 30));
}
