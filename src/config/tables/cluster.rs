//! The table `[cluster]`: the cluster's name, copies, partitions, and folders on disk.

use std::path::PathBuf;
use std::time::Duration;

use jumpgate_types::api::Database;
use jumpgate_types::base::{Options, limits};
use tracing::Level;

use super::database::{DatabaseConfig, SYNCS_ALWAYS, check_sync};
use super::gateway::SWITCH;
use crate::config::read::Raw;
use crate::config::setting::{DefaultSection, Section, Setting, set};
use crate::config::{Config, show, values};

/// `[cluster]`: settings that must be the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// Nodes of clusters with different names ignore each other.
    pub name: String,
    /// Copies of each value.
    pub replicas: Replicas,
    /// With fewer copies a write is refused.
    pub min_copies: u8,
    /// The number of partitions of a new cluster.
    pub partitions: u16,
    /// The folder for a node's data while all nodes are stopped. See [`Config::kept_file`].
    pub keep: Option<PathBuf>,
    /// `keep = "off"`: the operator has chosen to have no such folder. A folder in [`Self::keep`] counts more.
    pub is_keep_off: bool,
    /// The folder that takes the place of a `keep` in memory, for a node without a journal.
    pub keep_on_disk: Option<PathBuf>,
    /// The folder for a node's journal; by default there is none. See [`Config::journal_folder`].
    pub journal: Option<PathBuf>,
    /// `sync = "always"`: a write is acknowledged only once it is on disks. A database may have its own setting.
    pub syncs_always: bool,
    /// `restart_quorum = "all"`: even with journals, a cluster that has lost its majority goes on only when all nodes run.
    pub restarts_need_all: bool,
    /// With journals: how much a partition may lose, by time, to go on without its last holders. By default it waits.
    pub accept_loss_up_to: Option<Duration>,
    /// Whether files in the folders of `keep` and `journal` are read whatever their owner and mode.
    pub trust_folders: bool,
    /// The file with a node's own zone, instead of `[[node]] zone`.
    pub zone_file: Option<PathBuf>,
    /// How often copies are compared.
    pub sync_interval: Duration,
    /// After this time a silent node's copies are made on other nodes.
    pub replace_after: Duration,
    /// After this time a silent voter loses its vote.
    pub demote_after: Duration,
    /// The least severe lines that are logged; by default it depends on the command.
    pub log_level: Option<Level>,
    /// Whether a node reloads its file whenever that changes.
    pub watches_config: bool,
    /// `[database.N]`, by the database's number.
    pub databases: [DatabaseConfig; Database::COUNT as usize],
}

/// `replicas`: the number of copies of each value, including the primary's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replicas {
    /// floor(N/2) + 1: so any floor(N/2) nodes can fail at once without losing a value.
    #[default]
    Auto,
    /// This number.
    Number(u8),
}

impl ClusterConfig {
    /// The defaults for a cluster of `nodes` nodes.
    pub(in crate::config) fn for_nodes(nodes: usize) -> Self {
        let min_copies = Self::min_copies_default(Replicas::Auto.of(nodes));
        Self { min_copies, partitions: Self::partitions_default(nodes), ..Self::default() }
    }

    /// Two copies, or one if there is only one.
    pub(in crate::config) fn min_copies_default(replicas: u8) -> u8 {
        replicas.min(2)
    }

    /// The fewest partitions that leave no node more than a sixth above its fair share. Fewer are faster, because
    /// writes to one partition share their messages.
    pub(crate) const fn partitions_default(nodes: usize) -> u16 {
        match nodes {
            ..=6 => 256,
            7..=12 => 1024,
            _ => 4096,
        }
    }
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            databases: Default::default(),
            name: "store".to_owned(),
            replicas: Replicas::Auto,
            min_copies: 2,
            partitions: Self::partitions_default(3),
            keep: None,
            is_keep_off: false,
            keep_on_disk: None,
            journal: None,
            syncs_always: false,
            restarts_need_all: false,
            accept_loss_up_to: None,
            trust_folders: false,
            zone_file: None,
            sync_interval: Duration::from_secs(10),
            replace_after: Duration::from_secs(10),
            demote_after: Duration::from_secs(30),
            log_level: None,
            watches_config: false,
        }
    }
}

impl Replicas {
    /// The number of copies for `nodes` nodes.
    #[must_use]
    pub const fn of(self, nodes: usize) -> u8 {
        match self {
            Self::Auto => Options::replicas_auto(nodes),
            Self::Number(number) => number,
        }
    }
}

pub(in crate::config) const SECTION: Section = Section {
    name: "cluster",
    settings: SETTINGS,
    check: |config, table| check_sync(config.cluster.syncs_always, config, table),
    when_default: DefaultSection::Printed,
};

const OFF: &str = "off";

const NEEDS_ALL: [(&str, bool); 2] = [("majority", false), ("all", true)];

const LOG_LEVELS: [(&str, Level); 5] = [
    ("error", Level::ERROR),
    ("warn", Level::WARN),
    ("info", Level::INFO),
    ("debug", Level::DEBUG),
    ("trace", Level::TRACE),
];

const SETTINGS: &[Setting] = &[
    Setting::new(
        "name",
        "nodes of clusters with other names are ignored",
        |config, raw| set(&mut config.cluster.name, values::name(raw)),
        |config| show::text(&config.cluster.name),
    )
    .always_printed(),
    Setting::new("replicas", "copies of each value: \"auto\" is half of the nodes plus one", read_replicas, |config| {
        match config.cluster.replicas {
            Replicas::Auto => show::text("auto"),
            Replicas::Number(number) => show::number(number),
        }
    })
    .always_printed(),
    Setting::new("min_copies", "a write is refused if fewer nodes could hold it", read_min_copies, |config| {
        show::number(config.cluster.min_copies)
    })
    .commented_if_default(),
    Setting::new(
        "partitions",
        "fixed when the cluster is founded",
        |config, raw| set(&mut config.cluster.partitions, values::count(raw, limits::PARTITIONS_MAX as u16)),
        |config| show::number(config.cluster.partitions),
    )
    .always_printed(),
    Setting::new(
        "keep",
        "the folder for a node's data while all are stopped; {node} stands for its id | off: none",
        read_keep,
        |config| match &config.cluster.keep {
            Some(folder) => show::path(folder),
            None if config.cluster.is_keep_off => show::text(OFF),
            None => None,
        },
    ),
    Setting::new(
        "keep_on_disk",
        "takes the place of a keep that is in memory, and gets the files that are there",
        |config, raw| set(&mut config.cluster.keep_on_disk, folder_or_off(raw)),
        |config| show::path(config.cluster.keep_on_disk.as_ref()?),
    ),
    Setting::new(
        "journal",
        "a node appends its writes here, so that they outlast the death of all nodes; {node} stands for its id",
        |config, raw| set(&mut config.cluster.journal, values::path(raw)),
        |config| show::path(config.cluster.journal.as_ref()?),
    ),
    Setting::new(
        "sync",
        "with journals: always acknowledges a write only once it is on disks | everysec",
        |config, raw| set(&mut config.cluster.syncs_always, values::choice(raw, &SYNCS_ALWAYS)),
        |config| show::choice(config.cluster.syncs_always, &SYNCS_ALWAYS),
    ),
    Setting::new(
        "restart_quorum",
        "with journals: whether a majority of the nodes may go on after most have died, or only all",
        |config, raw| set(&mut config.cluster.restarts_need_all, values::choice(raw, &NEEDS_ALL)),
        |config| show::choice(config.cluster.restarts_need_all, &NEEDS_ALL),
    ),
    Setting::new(
        "accept_loss_up_to",
        "with journals: a partition goes on without its last holders if it loses no more than this",
        |config, raw| set(&mut config.cluster.accept_loss_up_to, values::duration(raw).map(Some)),
        |config| show::duration(config.cluster.accept_loss_up_to?),
    ),
    Setting::new(
        "trust_folders",
        "on: for a share that gives all files a fixed owner or mode",
        |config, raw| set(&mut config.cluster.trust_folders, values::choice(raw, &SWITCH)),
        |config| show::choice(config.cluster.trust_folders, &SWITCH),
    ),
    Setting::new(
        "zone_file",
        "a node reads its own zone here; {node} stands for its id",
        |config, raw| set(&mut config.cluster.zone_file, values::path(raw)),
        |config| show::path(config.cluster.zone_file.as_ref()?),
    ),
    Setting::new(
        "sync_interval",
        "how often copies are compared",
        |config, raw| set(&mut config.cluster.sync_interval, values::duration(raw)),
        |config| show::duration(config.cluster.sync_interval),
    )
    .always_printed(),
    Setting::new(
        "replace_after",
        "a node that is away for so long is replaced by copies",
        |config, raw| set(&mut config.cluster.replace_after, values::duration(raw)),
        |config| show::duration(config.cluster.replace_after),
    )
    .always_printed(),
    Setting::new(
        "demote_after",
        "a node that is silent for so long loses its vote",
        |config, raw| set(&mut config.cluster.demote_after, values::duration(raw)),
        |config| show::duration(config.cluster.demote_after),
    )
    .always_printed(),
    Setting::new(
        "log_level",
        "error | warn | info | debug | trace",
        |config, raw| set(&mut config.cluster.log_level, values::choice(raw, &LOG_LEVELS)),
        |config| show::choice(config.cluster.log_level?, &LOG_LEVELS),
    ),
    Setting::new(
        "watch_config",
        "on: nodes reload this file whenever it changes",
        |config, raw| set(&mut config.cluster.watches_config, values::choice(raw, &SWITCH)),
        |config| show::choice(config.cluster.watches_config, &SWITCH),
    ),
];

/// Reads `replicas`, and sets the default of `min_copies`, which is read afterwards.
fn read_replicas(config: &mut Config, raw: &Raw<'_>) -> Result<(), String> {
    let nodes = config.nodes.len();
    config.cluster.replicas = match raw.as_number() {
        Some(number) if (1..=nodes as u64).contains(&number) => Replicas::Number(number as u8),
        _ if raw.as_text() == Some("auto") => Replicas::Auto,
        _ => {
            return Err(format!(
                r#"{raw} is not allowed; write "auto" or a number from 1 to {nodes}, the number of nodes"#
            ));
        }
    };
    config.cluster.min_copies = ClusterConfig::min_copies_default(config.replicas());
    Ok(())
}

fn read_keep(config: &mut Config, raw: &Raw<'_>) -> Result<(), String> {
    config.cluster.keep = folder_or_off(raw)?;
    config.cluster.is_keep_off = config.cluster.keep.is_none();
    Ok(())
}

fn folder_or_off(raw: &Raw<'_>) -> Result<Option<PathBuf>, String> {
    if raw.as_text() == Some(OFF) {
        return Ok(None);
    }
    values::path(raw).map(Some).map_err(|problem| format!(r#"{problem}, or "{OFF}""#))
}

fn read_min_copies(config: &mut Config, raw: &Raw<'_>) -> Result<(), String> {
    let (min_copies, copies) = (values::count(raw, u8::MAX)?, config.replicas());
    if min_copies > copies {
        return Err(format!(
            "{min_copies} is more than there are copies of each value ({copies}); write 1 to {copies}"
        ));
    }
    config.cluster.min_copies = min_copies;
    Ok(())
}
