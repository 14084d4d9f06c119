//! The shipped cluster.toml is valid and agrees with docker-compose.yml and the manual.

use jumpgate::config::Config;
use jumpgate_types::base::Slot;

fn own_configuration() -> Config {
    let text = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/cluster.toml")).expect("cluster.toml");
    let (config, warnings) = Config::parse("cluster.toml", &text, std::iter::empty()).expect("cluster.toml is valid");
    assert_eq!(warnings, []);
    config
}

#[test]
fn shipped_configuration_has_five_nodes_for_containers() {
    let config = own_configuration();
    assert_eq!(config.nodes.len(), 5);
    assert_eq!(config.replicas(), 3, "any two of five can vanish at once");
    for (nth, node) in config.nodes.iter().enumerate() {
        let id = format!("n{}", nth + 1);
        assert_eq!(config.node(&id), Ok(Slot(nth as u8)));
        let peers = [&node.pulse, &node.stream, &node.gateway].map(ToString::to_string);
        assert_eq!(peers, [format!("{id}:8501"), format!("{id}:9501"), format!("{id}:7501")]);
        let binds = [&node.bind_pulse, &node.bind_stream, &node.bind_gateway].map(ToString::to_string);
        assert_eq!(binds, ["0.0.0.0:8501", "0.0.0.0:9501", "0.0.0.0:7501"]);
        assert_eq!(node.advertise, format!("http://127.0.0.1:740{}", nth + 1));
        assert!(!node.is_loopback());
    }
    assert!(config.security.secret_file.is_some(), "off loopback a node without a secret refuses to start");
}

/// The comments call these values defaults, so they must be.
#[test]
fn shipped_configuration_has_defaults_except_for_nodes_name_and_secret() {
    let config = own_configuration();
    let mut bare = config.clone();
    bare.security.secret_file = None;
    assert_eq!(std::mem::take(&mut bare.gateway.hosts), ["jumpgate"]);
    let nodes = bare.to_toml();
    let nodes = &nodes[nodes.find("[[node]]").expect("nodes are written")..];
    let (defaults, _) = Config::parse("nodes", nodes, std::iter::empty()).expect("nodes alone");
    assert_eq!(defaults, bare);
}

/// The commented examples must be valid, too, because a reader may use them.
#[test]
fn examples_in_the_shipped_configuration_are_valid() {
    let text = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/cluster.toml")).expect("cluster.toml");
    let is_example = |line: &&str| line.starts_with("# [") || line.starts_with("# ") && line.contains(" = \"");
    let examples = text.lines().filter(is_example).count();
    assert_eq!(examples, 48, "two tables and 46 settings are commented out");
    let uncommented: Vec<&str> =
        text.lines().map(|line| if is_example(&line) { line.trim_start_matches("# ") } else { line }).collect();
    let (mut config, _) =
        Config::parse("cluster.toml", &uncommented.join("\n"), std::iter::empty()).expect("its examples");
    assert!(config.timing.is_fixed() && config.gateway.ftp.is_some() && config.security.tokens_file.is_some());
    assert!(config.certificate_files(jumpgate_types::base::Slot(0)).is_some());
    assert_eq!(config.timing.timing(), jumpgate_types::base::Timing::default());
    // Compose has no replica port.
    config.nodes.iter_mut().for_each(|node| assert!(node.redis_replica.take().is_some()));
    assert_eq!(config.nodes, with_variables_of("docker-compose.yml", &text).nodes);
}

fn shipped(name: &str) -> String {
    std::fs::read_to_string(format!("{}/{name}", env!("CARGO_MANIFEST_DIR"))).expect("a file of the repository")
}

/// The configuration `text` with the variables for Redis' ports in the file `name`.
fn with_variables_of(name: &str, text: &str) -> Config {
    let file = shipped(name);
    let variables = file.lines().filter_map(|line| {
        let (variable, rest) = line[line.find("JUMPGATE_REDIS_")?..].split_once([':', ','])?;
        Some((variable.to_owned(), rest.split('"').nth(1)?.to_owned()))
    });
    let (config, warnings) = Config::parse(name, text, variables).expect("valid variables");
    assert_eq!(warnings, []);
    config
}

#[test]
fn compose_publishes_the_redis_ports_where_clients_are_sent() {
    let (config, compose) =
        (with_variables_of("docker-compose.yml", &shipped("cluster.toml")), shipped("docker-compose.yml"));
    assert!(config.gateway.direct_neighbours);
    for node in &config.nodes {
        let (_, service) = compose.split_once(&format!("\n  {}:\n", node.id)).expect("its service");
        let published = service.lines().find(|line| line.contains("ports:")).expect("its ports");
        for (listens, advertised) in [
            (&node.redis, node.redis_address()),
            (&node.redis_standalone, node.redis_standalone_address()),
            (&node.redis_sentinel, node.redis_sentinel_address()),
        ] {
            let mapping = format!("\"{}:{}\"", advertised.expect("it is on"), listens.as_ref().expect("it is on").port);
            assert!(published.contains(&mapping), "{mapping} isn't in {published}");
        }
    }
}

#[test]
fn the_service_of_kubernetes_has_the_redis_ports_of_its_pods() {
    let manifest = shipped("deploy/kubernetes.yaml");
    let (text, _) =
        manifest.split_once("cluster.toml: |").and_then(|(_, rest)| rest.split_once("\n---")).expect("a file");
    for node in with_variables_of("deploy/kubernetes.yaml", text).nodes {
        for (name, given) in [
            ("redis-cluster", node.redis_address()),
            ("redis", node.redis_standalone_address()),
            ("redis-sentinel", node.redis_sentinel_address()),
        ] {
            let given = given.expect("it is on");
            assert_eq!(given.host, node.gateway.host);
            for field in ["port", "containerPort"] {
                assert!(manifest.contains(&format!("{{name: {name}, {field}: {},", given.port)), "{name} {field}");
            }
        }
    }
}
