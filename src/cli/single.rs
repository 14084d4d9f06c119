//! `jumpgate single`: runs one node in the place of a Redis server, for development and tests.

use std::net::{IpAddr, Ipv4Addr};

use clap::{Args, value_parser};

use super::Failure;
use super::dev::with_variables;
use super::serve::environment;
use crate::config::{Address, Config, Ports};
use crate::server::{self, LogFormat};

/// Where Redis clients look by default.
pub(super) const REDIS_PORT: u16 = 6379;
/// Where the other commands look by default.
pub(super) const HTTP_PORT: u16 = 7401;

/// The arguments of `single`.
#[derive(Debug, Args)]
#[command(after_help = "\
For development and tests: there is one copy of each value, and clients need no token. Ctrl-C ends the node and deletes its data.
JUMPGATE_<TABLE>_<KEY> changes a setting.

Examples:
  jumpgate single                                    applications use redis://127.0.0.1:6379
  jumpgate single --redis-port 6400 --http-port 7410
  JUMPGATE_CLUSTER_JOURNAL=data jumpgate single      the next start continues with its data
  docker run -p 127.0.0.1:6379:6379 jumpgate single --listen 0.0.0.0")]
pub struct Single {
    /// The address to listen on. Every client that reaches it has full access
    #[arg(long, value_name = "IP", default_value_t = Ipv4Addr::LOCALHOST.into())]
    listen: IpAddr,
    /// The port at which it is one Redis server [default: 6379] [env: JUMPGATE_REDIS_STANDALONE]
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    redis_port: Option<u16>,
    /// The port for HTTP, the dashboard and the other commands
    #[arg(long, value_name = "PORT", default_value_t = HTTP_PORT, value_parser = value_parser!(u16).range(1..))]
    http_port: u16,
    /// Format of the log: text, or one JSON object a line
    #[arg(long, value_name = "text|json", default_value = "text", env = "JUMPGATE_LOG_FORMAT")]
    log_format: LogFormat,
}

impl Single {
    /// Runs the node until it is stopped.
    ///
    /// # Errors
    /// If a variable is wrong, or the node can't start.
    pub fn run(self) -> Result<(), Failure> {
        let at = |port| Address { host: self.listen.to_string(), port };
        // The variable's port is checked with the other settings.
        let has_variable = environment().any(|(name, value)| name == "JUMPGATE_REDIS_STANDALONE" && !value.is_empty());
        if self.redis_port.or((!has_variable).then_some(REDIS_PORT)) == Some(self.http_port) {
            return Err(Failure::Usage(format!("--redis-port and --http-port are both {}", self.http_port)));
        }
        // A configuration needs ports for the planes. The node replaces them with free ones.
        let mut config = Config::loopback("single", &[Ports { pulse: 1, stream: 1, gateway: self.http_port }]);
        config.gateway.redis_over_http = true;
        let node = &mut config.nodes[0];
        node.bind_gateway = at(self.http_port);
        node.redis_standalone = Some(at(self.redis_port.unwrap_or(REDIS_PORT)));
        if !self.listen.is_unspecified() {
            (node.gateway, node.advertise) = (at(self.http_port), format!("http://{}", at(self.http_port)));
        }
        let mut config = with_variables(config)?;
        // An option overrides its variable.
        if let Some(port) = self.redis_port {
            config.nodes[0].redis_standalone = Some(at(port));
        }
        server::single(config, self.log_format).map_err(Failure::from)
    }
}
