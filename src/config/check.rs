//! Makes a [`Config`] from the tables of a file, and warns of settings that are probably mistakes.

use jumpgate_types::base::limits::NODES_MAX;
use toml::de::DeTable;

use super::read::{ConfigText, Settings, is_ours};
use super::setting::Section;
use super::tables::{self, SECTIONS, node, security, stream};
use super::{Address, ClusterConfig, Config, ConfigError, NodeConfig, Transport, Warning, layout, redis_ports};

/// The tables on which the nodes depend. The others are read after the nodes, and may depend on both.
const BEFORE_NODES: [&Section; 2] = [&stream::SECTION, &security::SECTION];

pub(super) fn parse(
    file_name: &str,
    text: &str,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<(Config, Vec<Warning>), ConfigError> {
    config_of(file_name, text, &read_toml(file_name, text)?, environment)
}

pub(super) fn read_toml<'a>(file_name: &str, text: &'a str) -> Result<DeTable<'a>, ConfigError> {
    let source = ConfigText { file_name, text };
    DeTable::parse(text).map(toml::Spanned::into_inner).map_err(|error| {
        let span = error.span().unwrap_or(text.len()..text.len());
        // The text at other errors may be a secret value.
        let key = text.get(span.clone()).filter(|_| error.message() == "duplicate key");
        let advice = key.map(|key| format!("; write {key:?} only once")).unwrap_or_default();
        ConfigError::new(source.place(span.start), None, format!("this is not TOML: {}{advice}", error.message()))
    })
}

/// The configuration in `file`, which was read from `text`.
pub(super) fn config_of(
    file_name: &str,
    text: &str,
    file: &DeTable<'_>,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<(Config, Vec<Warning>), ConfigError> {
    // Sorted, so that the same environment always gives the same warnings in the same order.
    let mut environment: Vec<_> = environment.filter(|(name, _)| is_ours(name)).collect();
    environment.sort();
    let (settings, mut warnings) = Settings::read(&tables::keys(), file_name, text, file, &environment)?;
    let mut config = Config::of_nodes(Vec::new());
    BEFORE_NODES.iter().try_for_each(|section| apply(section, &settings, &mut config))?;
    config.nodes = nodes(&settings, config.stream.transport, config.scheme())?;
    config.cluster = ClusterConfig::for_nodes(config.nodes.len());
    let mut others = SECTIONS.iter().filter(|section| BEFORE_NODES.iter().all(|before| before.name != section.name));
    others.try_for_each(|section| apply(section, &settings, &mut config))?;
    tables::database::apply(&settings, &mut config)?;
    layout::check(&settings, &config)?;
    warnings.extend(doubts(&config));
    Ok((config, warnings))
}

/// Checks and stores the settings of one table.
fn apply(section: &Section, settings: &Settings<'_>, config: &mut Config) -> Result<(), ConfigError> {
    let table = settings.table(section.name);
    section.settings.iter().try_for_each(|setting| setting.apply(config, table))?;
    (section.check)(config, table)
}

fn nodes(settings: &Settings<'_>, transport: Transport, scheme: &str) -> Result<Vec<NodeConfig>, ConfigError> {
    let tables = settings.nodes();
    if tables.is_empty() {
        return Err(settings.error("there is no [[node]]; write one for each node, with id, pulse, stream and gateway"));
    }
    if tables.len() > NODES_MAX {
        let nodes = tables.len();
        return Err(settings.error(format!("there are {nodes} [[node]] tables; at most {NODES_MAX} are allowed")));
    }
    let mut taken = node::Taken::default();
    let nodes = tables.iter().map(|table| node::read(table, transport, scheme, &mut taken));
    let (mut nodes, redis) = (nodes.collect::<Result<Vec<_>, _>>()?, settings.table("redis"));
    redis_ports::assign(redis, &mut nodes, transport)?;
    if nodes.iter().any(|node| node.redis_sentinel.is_some() || node.redis_replica.is_some())
        && nodes.iter().all(|node| node.redis_standalone.is_none())
    {
        return Err(redis.error("standalone", "is missing; Sentinels and replicas name that port as their master"));
    }
    Ok(nodes)
}

/// Settings that are allowed but probably a mistake.
fn doubts(config: &Config) -> Vec<Warning> {
    let mut warnings = Vec::new();
    match config.nodes.len() {
        1 if config.cluster.journal.is_some() || config.cluster.keep.is_some() => {
            warnings.push("a cluster of 1 node serves nothing while that node is down; 3 survive the loss of one");
        }
        1 => warnings.push("a cluster of 1 node loses everything when that node stops; 3 survive the loss of one"),
        2 => warnings.push("a cluster of 2 nodes refuses writes when either stops; 3 survive the loss of one"),
        _ if config.replicas() == 1 => {
            warnings.push("replicas = 1 keeps one copy of each value: the loss of any node loses what it held");
        }
        _ => {}
    }
    let stream = &config.stream;
    if stream.transport == Transport::Tcp
        && [&stream.certificate, &stream.key, &stream.authority].iter().any(|file| file.is_some())
    {
        warnings.push(r#"[stream] certificate, key and authority change nothing while transport is "tcp""#);
    }
    if config.gateway.ftp.is_none() && config.gateway.ftp_passive_ports.is_some() {
        warnings.push("[gateway] ftp_passive_ports changes nothing without ftp");
    }
    if !config.gateway.origins.is_empty() && config.security.tokens_file.is_none() {
        warnings.push(
            "every page of [gateway] origins can read and change all data; set [security] tokens_file unless that is intended",
        );
    }
    let mut warnings: Vec<Warning> = warnings.into_iter().map(|text| Warning(text.to_owned())).collect();
    warnings.extend(config.zones().iter().filter(|zone| !zone.can_be_lost()).map(|zone| Warning(zone.to_string())));
    let unspoken = |node: &&NodeConfig| match node.advertise.split_once("://") {
        Some(("http", _)) => !config.speaks_http(),
        // A proxy in front of the gateways may add TLS.
        _ => false,
    };
    if let Some(node) = config.nodes.iter().find(unspoken) {
        let (id, advertised) = (&node.id, &node.advertise);
        warnings.push(Warning(format!(
            "node {id} advertises {advertised}, and gateways speak HTTPS only: write https://, or [gateway] http = \"on\""
        )));
    }
    if config.security.tokens_file.is_some()
        && config.speaks_http()
        && config.nodes.iter().any(|node| {
            let listens = [Some(&node.bind_gateway), config.gateway.ftp.as_ref()];
            !listens.into_iter().flatten().chain(node.redis_binds()).all(Address::is_loopback)
        })
    {
        warnings.push(Warning(
            "clients' tokens travel unencrypted to gateways without TLS, and can be read on the way; set [security] tls_cert and tls_key, or use a proxy with TLS".to_owned(),
        ));
    }
    warnings
}
