//! `jumpgate dev`: runs a whole cluster on loopback, in one process.

use clap::Args;
use jumpgate_tools::Output;

use super::Failure;
use super::serve::{environment, parse};
use crate::config::{Config, Place, Ports};
use crate::server::{self, LogFormat, ServerError};

/// The most nodes. More would measure the machine rather than the cluster.
const NODES_MAX: u16 = 16;
/// In a printed configuration, a node's pulse port is this far above its gateway's port.
const PULSE_ABOVE: u16 = 1000;
/// In a printed configuration, a node's stream port is this far above its gateway's port.
const STREAM_ABOVE: u16 = 2000;

/// The arguments of `dev`.
#[derive(Debug, Args)]
#[command(after_help = "\
Node i's gateway is at http://127.0.0.1:PORT+i. By default n1 is at 7401, where the other commands look for it. Redis
clients find one Redis server at PORT+60+i, a Sentinel at PORT+80+i and a Redis Cluster at PORT+40+i, unless such a
port is taken. Ctrl-C ends the cluster and deletes its data. JUMPGATE_<TABLE>_<KEY> changes a setting. It listens only on
loopback; `jumpgate single` runs one node that other machines and containers may reach.

Examples:
  jumpgate dev
  jumpgate dev --nodes 5 --port 9000
  JUMPGATE_LIMITS_VALUE=1MiB jumpgate dev
  JUMPGATE_REDIS_STANDALONE=6379 jumpgate dev    one Redis server at 6379, 6380 and 6381
  JUMPGATE_CLUSTER_KEEP=data jumpgate dev        the next start continues with its data
  jumpgate dev --print-config > cluster.toml     the same cluster for `jumpgate serve`, with a process for each node")]
pub struct Dev {
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    pub nodes: u16,
    /// The port before that of the first gateway
    #[arg(long, value_name = "PORT", default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Also serve files over FTP, node i at PORT + 20 + i
    #[arg(long)]
    pub ftp: bool,
    /// Write the cluster's cluster.toml to stdout instead of running it
    #[arg(long)]
    pub print_config: bool,
    /// Format of the log: text, or one JSON object a line
    #[arg(long, value_name = "text|json", default_value = "text", env = "JUMPGATE_LOG_FORMAT")]
    pub log_format: LogFormat,
}

impl Dev {
    /// Runs the cluster until it is stopped, or prints its configuration.
    ///
    /// # Errors
    /// If the ports don't fit, or the cluster can't start.
    pub fn run(self) -> Result<(), Failure> {
        let highest = u32::from(self.port) + u32::from(self.nodes) + u32::from(STREAM_ABOVE);
        if highest > u32::from(u16::MAX) {
            return Err(Failure::Usage(format!("--port {} leaves no room for the ports of the nodes", self.port)));
        }
        if self.print_config {
            let config = with_variables(configuration(self.nodes, self.port, self.ftp))?;
            let mut output = Output::new();
            output.bytes(config.to_toml().as_bytes())?;
            return output.flush();
        }
        let change = |config: &mut Config| {
            *config = with_variables(config.clone())?;
            Ok(())
        };
        server::dev(self.nodes, self.port, self.ftp, self.log_format, change).map_err(Failure::from)
    }
}

/// Applies the `JUMPGATE_*` variables of the environment to `config`.
pub(super) fn with_variables(mut config: Config) -> Result<Config, ServerError> {
    // A node's own address takes precedence over `[redis]`, so remove the default address where a variable sets the
    // port.
    for (name, _) in environment().filter(|(_, value)| !value.is_empty()) {
        for node in &mut config.nodes {
            match name.as_str() {
                "JUMPGATE_REDIS_CLUSTER" => node.redis = None,
                "JUMPGATE_REDIS_STANDALONE" => node.redis_standalone = None,
                "JUMPGATE_REDIS_SENTINEL" => node.redis_sentinel = None,
                _ => {}
            }
        }
    }
    parse("the defaults", &config.to_toml()).map_err(|mut error| {
        // The user has never seen this text, so its lines are of no use.
        if !matches!(error.place, Place::Variable { .. }) {
            error.place = Place::Argument;
        }
        ServerError::Refused(error.to_string())
    })
}

/// The configuration of a cluster on loopback. `dev` itself uses any free ports for pulse and stream. A configuration
/// has to name them.
fn configuration(nodes: u16, port: u16, ftp: bool) -> Config {
    let ports: Vec<Ports> = (1..=nodes)
        .map(|number| {
            let gateway = port + number;
            Ports { pulse: gateway + PULSE_ABOVE, stream: gateway + STREAM_ABOVE, gateway }
        })
        .collect();
    let mut config = Config::loopback("dev", &ports);
    config.cluster.is_keep_off = true;
    if ftp {
        server::add_ftp(&mut config, port);
    }
    server::add_redis(&mut config, port);
    server::add_redis_standalone(&mut config, port);
    server::add_redis_sentinel(&mut config, port);
    config
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Slot;

    use super::*;

    #[test]
    fn the_printed_configuration_is_one_that_serve_reads() {
        let printed = configuration(5, 9000, true);
        let (read, warnings) =
            Config::parse("cluster.toml", &printed.to_toml(), std::iter::empty()).expect("a configuration");
        assert_eq!((&read, warnings.len()), (&printed, 0));
        assert!(read.require_keep_choice().is_ok() && read.kept_file(Slot(0)).is_none());
        assert_eq!(read.nodes.len(), 5);
        assert_eq!(read.nodes[0].advertise, "http://127.0.0.1:9001");
        let ftp = |slot| read.ftp_address(Slot(slot)).map(|address| address.to_string());
        assert_eq!((ftp(0), ftp(4)), (Some("127.0.0.1:9021".to_owned()), Some("127.0.0.1:9025".to_owned())));
        assert_eq!(read.nodes[4].redis.as_ref().map(ToString::to_string).as_deref(), Some("127.0.0.1:9045"));
        assert_eq!(read.nodes[4].redis_standalone.as_ref().map(|address| address.port), Some(9065));
        assert_eq!(read.nodes[4].redis_sentinel.as_ref().map(|address| address.port), Some(9085));
    }
}
