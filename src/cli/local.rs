//! `--url local`: the node on this machine, or in this container.
//!
//! The image's health check, and commands that are run in a container, can't know on which address its node listens.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use clap::Command;
use clap::builder::{StringValueParser, TypedValueParser as _};

use super::serve::{environment, read_text};
use super::single;
use crate::config::{Config, NodeConfig};
use crate::net::listen;

/// Where the image and the packages have the configuration.
const FILE: &str = "/etc/jumpgate/cluster.toml";
/// The gateway's port in the shipped configurations.
const USUAL_PORT: u16 = 7501;
/// The time-out for connecting. It is short, because a local port accepts or refuses at once.
const CONNECTS_WITHIN: Duration = Duration::from_millis(200);

/// Lets `--url` of `command` and its subcommands take `local`.
pub(super) fn accept_in(command: Command) -> Command {
    let parser = StringValueParser::new().map(|url| if url == "local" { find() } else { url });
    let command = command.mut_args(|it| if it.get_id() == "urls" { it.value_parser(parser.clone()) } else { it });
    command.mut_subcommands(accept_in)
}

fn find() -> String {
    configured().unwrap_or_else(|| {
        let single = SocketAddr::from((Ipv4Addr::LOCALHOST, single::HTTP_PORT));
        let is_single = TcpStream::connect_timeout(&single, CONNECTS_WITHIN).is_ok();
        format!("http://127.0.0.1:{}", if is_single { single::HTTP_PORT } else { USUAL_PORT })
    })
}

/// The URL of the node in `JUMPGATE_NODE`, or else of the first one whose gateway is at an address of this machine.
fn configured() -> Option<String> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let text = read_text(&PathBuf::from(variable("JUMPGATE_CONFIG").as_deref().unwrap_or(FILE))).ok()?;
    let (config, _) = Config::parse(FILE, &text, environment()).ok()?;
    let node = match variable("JUMPGATE_NODE") {
        Some(id) => config.nodes.iter().find(|node| node.id == id),
        // Nodes that listen on all addresses differ only in their names, which may take long to look up.
        None => config.nodes.iter().find(|node| listen::elsewhere(&node.bind_gateway.to_string()).is_none()),
    };
    Some(url_of(node?, config.speaks_http()))
}

fn url_of(node: &NodeConfig, speaks_http: bool) -> String {
    let port = node.bind_gateway.port;
    match (speaks_http, node.bind_gateway.host.as_str()) {
        // The gateway's certificate is valid for this name.
        (false, _) => format!("https://{}", node.gateway),
        (true, "0.0.0.0") => format!("http://127.0.0.1:{port}"),
        (true, "::") => format!("http://[::1]:{port}"),
        (true, _) => format!("http://{}", node.bind_gateway),
    }
}
