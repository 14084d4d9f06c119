//! `jumpgate serve`: runs one node of a cluster.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use jumpgate_tools::{note, one_line};

use super::Failure;
use crate::config::{Config, ConfigError};
pub(super) use crate::server::environment;
use crate::server::{self, ConfigFile, LogFormat, ServerError};

/// The arguments of `serve`.
#[derive(Debug, Args)]
#[command(after_help = "\
The node runs until SIGINT or SIGTERM. Then it finishes its requests and ends with exit code 0. A node that starts again is
filled by the others. SIGHUP lets the node read its file again, as `jumpgate reload` does for all nodes.

It starts only if one of these lines under [cluster] says where the data goes when all nodes stop:
  journal = \"/var/lib/jumpgate\"     the data stays, even if all nodes die
  keep = \"/var/lib/jumpgate\"        the data stays if they are stopped
  keep = \"off\"                      the data is gone

Beyond loopback, clients must need a token or a certificate, unless [security] has open = \"on\".

Examples:
  jumpgate serve --config cluster.toml --node n1
  JUMPGATE_NODE=n1 jumpgate serve
  JUMPGATE_LIMITS_MEMORY=4GiB jumpgate serve --node n1     override a setting of the file")]
pub struct Serve {
    /// The cluster's configuration, the same file for every node
    #[arg(long, value_name = "FILE", default_value = FILE, env = "JUMPGATE_CONFIG", value_parser = file_parser())]
    pub config: PathBuf,
    /// The node in that file to run; required here or in the environment
    #[arg(long, value_name = "NODE", env = "JUMPGATE_NODE")]
    pub node: Option<String>,
    /// Start without a secret although other machines can reach the node
    #[arg(long)]
    pub insecure: bool,
    /// Format of the log: text, or one JSON object a line
    #[arg(long, value_name = "text|json", default_value = "text", env = "JUMPGATE_LOG_FORMAT")]
    pub log_format: LogFormat,
}

impl Serve {
    /// Runs the node until it is stopped.
    ///
    /// # Errors
    /// If the configuration is wrong, or the node can't start.
    pub fn run(self) -> Result<(), Failure> {
        let text = read_text(&self.config).map_err(|failure| match failure {
            Failure::Usage(why) if matches!(self.config.try_exists(), Ok(false)) => Failure::Usage(format!(
                "{why}. For development and tests, one node needs none: `jumpgate single`, or `docker run -p \
                 127.0.0.1:6379:6379 jumpgate single --listen 0.0.0.0`"
            )),
            other => other,
        })?;
        let config = parse(&self.config.display().to_string(), &text).map_err(usage)?;
        let node = self.node.filter(|node| !node.is_empty()).ok_or_else(|| {
            let known: Vec<&str> = config.nodes.iter().map(|node| node.id.as_str()).collect();
            let known = known.join(", ");
            Failure::Usage(format!("--node or JUMPGATE_NODE must say which node this is; the nodes are {known}"))
        })?;
        let slot = config.node(&node).map_err(usage)?;
        config.require_keep_choice().map_err(usage)?;
        let file = Some(ConfigFile::new(&self.config, &text));
        server::serve_with_file(file, config, slot, self.insecure, self.log_format).map_err(Failure::from)
    }
}

/// The default name of the configuration.
pub(super) const FILE: &str = "cluster.toml";

/// Parses the name of the configuration. An empty variable counts as not set, because Compose files pass on variables
/// like that.
pub(super) fn file_parser() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(|name| if name.is_empty() { PathBuf::from(FILE) } else { PathBuf::from(name) })
}

/// The configuration from a file and the environment. Prints warnings.
pub(super) fn read(file: &Path) -> Result<Config, Failure> {
    parse(&file.display().to_string(), &read_text(file)?).map_err(usage)
}

/// The text of a configuration.
pub(super) fn read_text(file: &Path) -> Result<String, Failure> {
    ConfigFile::read_text(file).map_err(Failure::Usage)
}

/// The configuration from a text and the environment. Prints warnings.
pub(super) fn parse(name: &str, text: &str) -> Result<Config, ConfigError> {
    let (config, warnings) = Config::parse(name, text, environment())?;
    for warning in warnings {
        note(&one_line(&warning.to_string()));
    }
    Ok(config)
}

fn usage(error: ConfigError) -> Failure {
    Failure::Usage(error.to_string())
}

impl From<ServerError> for Failure {
    fn from(error: ServerError) -> Self {
        if error.is_usage() { Self::Usage(error.to_string()) } else { Self::Failed(error.to_string()) }
    }
}
