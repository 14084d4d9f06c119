//! Reads cluster.toml: from text to a valid [`Config`], or to a [`ConfigError`] that names file, line, field and what
//! is allowed.
//!
//! All nodes of a cluster read the same file. The order of its `[[node]]` tables gives each node its slot. A [`Config`]
//! is always valid:
//! - It has 1 to [`limits::NODES_MAX`] nodes, with different ids and addresses.
//! - 1 ≤ `min_copies` ≤ replicas ≤ nodes.
//! - 1 ≤ `partitions` ≤ [`limits::PARTITIONS_MAX`], and keys and values fit into the formats.
//! - Twice the heartbeat is shorter than `election`, and `lease` is shorter than `election` and `down`.
//! - A TLS certificate has its key. Gateways speak HTTP, HTTPS or both. Streams over QUIC have certificate, key and
//!   authority.
//! - The ports of a node's planes don't collide, as far as the file shows.
//! - All nodes have a zone, or none.
//!
//! `JUMPGATE_<TABLE>_<KEY>` in the environment overrides the file, and the file overrides the default. Nothing here
//! opens a file or reads the process's environment: both are arguments.
//!
//! | file | what it holds |
//! |---|---|
//! | `tables` | the declarations: for each table a struct, its defaults, and a row for each setting |
//! | `setting` | what such a row holds |
//! | `read` | from text and environment to tables of raw values, each with its place |
//! | `check` | from raw values to a [`Config`] and its warnings |
//! | `all_errors` | repeats the checks after each error, so that `jumpgate check` reports all errors |
//! | `redis_ports` | `[redis]`: the ports of all nodes for Redis clients |
//! | `layout` | zones and chosen primaries |
//! | `redis_conf` | Redis' settings, for the program under the name `redis-server` |
//! | `certificates` | names and files of nodes' certificates |
//! | `values`, `show` | durations, sizes and addresses as people write them: read, and printed |
//! | `changes` | the settings that change while a node runs, and the differences between two configurations |
//! | `overrides` | the values of `CONFIG SET`, and which of them are in force |
//! | `write` | from [`Config`] to commented text |
//! | `error` | [`ConfigError`], [`Place`], [`Warning`] |
//!
//! This module doesn't check whether the files exist, whether names resolve, or whether a node beyond loopback has a
//! secret. The server does that when it starts.

mod all_errors;
mod certificates;
mod changes;
mod check;
mod error;
mod layout;
mod overrides;
mod read;
#[doc(hidden)]
pub mod redis_conf;
mod redis_ports;
mod setting;
mod show;
mod tables;
mod values;
mod write;

use std::path::PathBuf;

pub use error::{ConfigError, Place, Warning};
use jumpgate_types::base::{Slot, limits};
pub(crate) use overrides::Overrides;
pub use tables::cluster::{ClusterConfig, Replicas};
pub use tables::database::DatabaseConfig;
pub use tables::gateway::GatewayConfig;
pub use tables::limits::{LimitsConfig, Memory};
pub use tables::node::NodeConfig;
pub use tables::security::SecurityConfig;
pub use tables::stream::{StreamConfig, Transport};
pub use tables::timing::TimingConfig;
pub use values::Address;

/// A valid configuration of a whole cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// `[cluster]`
    pub cluster: ClusterConfig,
    /// `[timing]`
    pub timing: TimingConfig,
    /// `[gateway]`
    pub gateway: GatewayConfig,
    /// `[stream]`
    pub stream: StreamConfig,
    /// `[limits]`
    pub limits: LimitsConfig,
    /// `[security]`
    pub security: SecurityConfig,
    /// `[[node]]`, in the file's order: a node's index is its slot.
    pub nodes: Vec<NodeConfig>,
}

/// The files with which a node proves its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// Its certificate chain.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// The certificates of the authorities.
    pub authority: PathBuf,
}

/// The files with which a gateway proves its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayFiles {
    /// Its certificate chain.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// The certificates of all gateways' authorities.
    pub authority: Option<PathBuf>,
}

/// The ports of one node on loopback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// For datagrams.
    pub pulse: u16,
    /// For streams.
    pub stream: u16,
    /// For clients.
    pub gateway: u16,
}

impl Config {
    /// Parses a configuration. `file_name` is only for messages. `environment` has all variables of the process; those
    /// that begin with `JUMPGATE_` count.
    ///
    /// # Errors
    /// The first error, with its place and what is allowed there.
    pub fn parse(
        file_name: &str,
        text: &str,
        environment: impl Iterator<Item = (String, String)>,
    ) -> Result<(Self, Vec<Warning>), ConfigError> {
        check::parse(file_name, text, environment)
    }

    /// A cluster on loopback with default settings. It has one node for each of `ports`, called n1, n2, ….
    ///
    /// # Panics
    /// If there are no nodes, or more than [`limits::NODES_MAX`].
    #[must_use]
    pub fn loopback(name: &str, ports: &[Ports]) -> Self {
        assert!((1..=limits::NODES_MAX).contains(&ports.len()), "a cluster of {} nodes was asked for", ports.len());
        let nodes: Vec<NodeConfig> =
            ports.iter().enumerate().map(|(nth, ports)| NodeConfig::loopback(nth, *ports)).collect();
        let mut config = Self::of_nodes(nodes);
        config.cluster.name = name.to_owned();
        config
    }

    /// A cluster of `nodes` with default settings.
    fn of_nodes(nodes: Vec<NodeConfig>) -> Self {
        Self {
            cluster: ClusterConfig::for_nodes(nodes.len()),
            timing: TimingConfig::default(),
            gateway: GatewayConfig::default(),
            stream: StreamConfig::default(),
            limits: LimitsConfig::default(),
            security: SecurityConfig::default(),
            nodes,
        }
    }

    /// The slot of the node called `id`.
    ///
    /// # Errors
    /// If there is no such node. The message lists all nodes.
    pub fn node(&self, id: &str) -> Result<Slot, ConfigError> {
        let known = || self.nodes.iter().map(|node| node.id.as_str());
        match known().position(|name| name == id) {
            Some(slot) => Ok(Slot(slot as u8)),
            None => Err(ConfigError::new(
                Place::Argument,
                None,
                format!("there is no node {id:?}; the nodes are {}", known().collect::<Vec<_>>().join(", ")),
            )),
        }
    }

    /// The number of copies of each value, including the primary's.
    #[must_use]
    pub fn replicas(&self) -> u8 {
        self.cluster.replicas.of(self.nodes.len())
    }

    /// The files with which the node in `slot` proves its identity on QUIC streams; none if one of them isn't set.
    #[must_use]
    pub fn certificate_files(&self, slot: Slot) -> Option<CertificateFiles> {
        let id = &self.nodes.get(slot.index())?.id;
        let StreamConfig { certificate, key, authority, .. } = &self.stream;
        Some(CertificateFiles {
            certificate: certificates::path(certificate.as_ref()?, id),
            key: certificates::path(key.as_ref()?, id),
            authority: certificates::path(authority.as_ref()?, id),
        })
    }

    /// The file for the data of the node in `slot` while all nodes are stopped; `None` if neither `keep` nor `journal` is
    /// set.
    #[must_use]
    pub fn kept_file(&self, slot: Slot) -> Option<PathBuf> {
        let id = &self.nodes.get(slot.index())?.id;
        let folder = self.cluster.keep.as_ref().or(self.cluster.journal.as_ref())?;
        Some(certificates::path(folder, id).join(format!("{id}.kept")))
    }

    /// The folder of `keep_on_disk` for the node in `slot`; `None` if that isn't set.
    pub(crate) fn keep_on_disk_folder(&self, slot: Slot) -> Option<PathBuf> {
        Some(certificates::path(self.cluster.keep_on_disk.as_ref()?, &self.nodes.get(slot.index())?.id))
    }

    /// Whether a node that starts has to learn the values of `CONFIG SET` from other nodes.
    pub(crate) const fn shares_overrides(&self) -> bool {
        self.gateway.one_server && self.nodes.len() > 1
    }

    /// Refuses a configuration that doesn't say where a stop of all nodes leaves the data. No folder is guessed: nodes
    /// that start with another one would serve an empty store.
    pub(crate) fn require_keep_choice(&self) -> Result<(), ConfigError> {
        let ClusterConfig { journal, keep, is_keep_off, .. } = &self.cluster;
        if journal.is_some() || keep.is_some() || *is_keep_off {
            return Ok(());
        }
        let problem = "the configuration doesn't say where the data goes when all nodes stop. Write one of these lines under \
             [cluster]: `journal = \"/var/lib/jumpgate\"` keeps it even if all nodes die; `keep = \"/var/lib/jumpgate\"` keeps \
             it if they are stopped; `keep = \"off\"` gives it up. Or set JUMPGATE_CLUSTER_JOURNAL or JUMPGATE_CLUSTER_KEEP";
        Err(ConfigError::new(Place::Argument, None, problem))
    }

    /// The folder for the journal of the node in `slot`; `None` if `journal` isn't set.
    #[must_use]
    pub fn journal_folder(&self, slot: Slot) -> Option<PathBuf> {
        Some(certificates::path(self.cluster.journal.as_ref()?, &self.nodes.get(slot.index())?.id))
    }

    /// The Unix socket of the node in `slot`; `None` if `[redis] socket` isn't set.
    #[must_use]
    pub fn redis_socket(&self, slot: Slot) -> Option<PathBuf> {
        Some(certificates::path(self.gateway.socket.as_ref()?, &self.nodes.get(slot.index())?.id))
    }

    /// The files with which the gateway of the node in `slot` proves its identity; none without TLS.
    #[must_use]
    pub fn gateway_files(&self, slot: Slot) -> Option<GatewayFiles> {
        let id = &self.nodes.get(slot.index())?.id;
        let SecurityConfig { tls_cert, tls_key, tls_authority, .. } = &self.security;
        Some(GatewayFiles {
            certificate: certificates::path(tls_cert.as_ref()?, id),
            key: certificates::path(tls_key.as_ref()?, id),
            authority: tls_authority.as_ref().map(|path| certificates::path(path, id)),
        })
    }

    /// The file with the authorities of clients' certificates for the node in `slot`.
    pub(crate) fn client_authority_file(&self, slot: Slot) -> Option<PathBuf> {
        Some(certificates::path(self.security.tls_client_authority.as_ref()?, &self.nodes.get(slot.index())?.id))
    }

    /// The address of FTP on the node in `slot`. All nodes read the same setting, but two nodes on one machine can't
    /// share a port. So a node adds 1 to the port for each earlier node with the same host in `gateway`.
    #[must_use]
    pub fn ftp_address(&self, slot: Slot) -> Option<Address> {
        let ftp = self.gateway.ftp.as_ref()?;
        let host = &self.nodes.get(slot.index())?.gateway.host;
        let before = self.nodes[..slot.index()].iter().filter(|node| node.gateway.host == *host).count();
        Some(Address { host: ftp.host.clone(), port: ftp.port.checked_add(u16::try_from(before).ok()?)? })
    }

    /// Whether gateways serve HTTP without TLS.
    #[must_use]
    pub fn speaks_http(&self) -> bool {
        self.gateway.http.unwrap_or(self.security.tls_cert.is_none())
    }

    /// The scheme of the URLs that nodes advertise by default.
    const fn scheme(&self) -> &'static str {
        if self.security.tls_cert.is_some() { "https" } else { "http" }
    }

    /// The DNS name in each node's certificate, by slot. It is made of the node's id and the cluster's name, such as
    /// `n1.store.jumpgate`. So nodes of different clusters have different names, too.
    #[must_use]
    pub fn certificate_names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| certificates::name(&node.id, &self.cluster.name)).collect()
    }

    /// The configuration as commented text, which [`Config::parse`] can read.
    #[must_use]
    pub fn to_toml(&self) -> String {
        write::to_toml(self)
    }
}

#[cfg(test)]
mod manual_tests;
#[cfg(test)]
mod tests;
