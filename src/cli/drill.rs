//! The configuration of the nodes that `jumpgate drill` starts as processes.

use std::error::Error;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::{fs, io};

use jumpgate_tools::ClusterFile;

use crate::config::{Config, Ports};

/// The configuration in `file`, or else a new one for `nodes` nodes on loopback.
pub(super) fn cluster_file(file: Option<&Path>, nodes: u16) -> Result<ClusterFile, Box<dyn Error>> {
    let text = match file {
        Some(file) => fs::read_to_string(file)?,
        None => Config::loopback("drill", &free_ports(nodes)?).to_toml(),
    };
    let (config, _) = Config::parse("cluster.toml", &text, std::iter::empty())?;
    let mut cluster = ClusterFile::new(text);
    for node in config.nodes {
        cluster.add_node(node.id, node.gateway.host, node.advertise);
    }
    Ok(cluster)
}

/// Ports of loopback for `nodes` nodes.
fn free_ports(nodes: u16) -> io::Result<Vec<Ports>> {
    // Hold all sockets until every port is chosen, so that none is chosen twice.
    let (any, mut held, mut ports) = ((Ipv4Addr::LOCALHOST, 0), Vec::new(), Vec::new());
    for _ in 0..nodes {
        let (pulse, stream, gateway) = (UdpSocket::bind(any)?, TcpListener::bind(any)?, TcpListener::bind(any)?);
        ports.push(Ports {
            pulse: pulse.local_addr()?.port(),
            stream: stream.local_addr()?.port(),
            gateway: gateway.local_addr()?.port(),
        });
        held.push((pulse, stream, gateway));
    }
    Ok(ports)
}
