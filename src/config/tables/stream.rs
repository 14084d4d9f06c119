//! The table `[stream]`: the transport between nodes, and its certificates.

use std::path::PathBuf;

use crate::config::read::Table;
use crate::config::setting::{DefaultSection, Section, Setting, set};
use crate::config::{Config, ConfigError, show, values};

/// `[stream]`: how data travels between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamConfig {
    /// TCP, or QUIC with mutual TLS.
    pub transport: Transport,
    /// The node's certificate chain, in PEM. `{node}` stands for the node's id, also in `key` and `authority`.
    pub certificate: Option<PathBuf>,
    /// The key of `certificate`, in PEM.
    pub key: Option<PathBuf>,
    /// The certificates of the nodes' authorities, in PEM.
    pub authority: Option<PathBuf>,
}

/// The transport of the stream plane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transport {
    /// TCP, framed.
    #[default]
    Tcp,
    /// QUIC with mutual TLS, for untrusted networks.
    Quic,
}

const TRANSPORTS: [(&str, Transport); 2] = [("tcp", Transport::Tcp), ("quic", Transport::Quic)];

const WITHOUT_CERTIFICATES: &str = "is missing; with transport = \"quic\" nodes prove their identity by certificates: \
                                    `jumpgate cert` makes them and says what to write here";

pub(in crate::config) const SECTION: Section = Section {
    name: "stream",
    settings: SETTINGS,
    check,
    // The output of `jumpgate cert` can be appended if the file doesn't have the table.
    when_default: DefaultSection::Noted("Without [stream] data travels between nodes over TCP."),
};

const SETTINGS: &[Setting] = &[
    Setting::new(
        "transport",
        "tcp | quic, with mutual TLS",
        |config, raw| set(&mut config.stream.transport, values::choice(raw, &TRANSPORTS)),
        |config| show::choice(config.stream.transport, &TRANSPORTS),
    )
    .always_printed(),
    Setting::new(
        "certificate",
        "of each node; {node} stands for its id",
        |config, raw| set(&mut config.stream.certificate, values::path(raw)),
        |config| show::path(config.stream.certificate.as_ref()?),
    ),
    Setting::new(
        "key",
        "and its key",
        |config, raw| set(&mut config.stream.key, values::path(raw)),
        |config| show::path(config.stream.key.as_ref()?),
    ),
    Setting::new(
        "authority",
        "the nodes' authorities",
        |config, raw| set(&mut config.stream.authority, values::path(raw)),
        |config| show::path(config.stream.authority.as_ref()?),
    ),
];

fn check(config: &Config, table: &Table<'_>) -> Result<(), ConfigError> {
    let stream = &config.stream;
    let files = [("certificate", &stream.certificate), ("key", &stream.key), ("authority", &stream.authority)];
    let missing = files.into_iter().find(|(_, path)| path.is_none()).map(|(name, _)| name);
    match missing.filter(|_| stream.transport == Transport::Quic) {
        Some(missing) => Err(table.error(missing, WITHOUT_CERTIFICATES)),
        None => Ok(()),
    }
}
