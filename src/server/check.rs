//! Finds the problems that would keep a node from starting, for `jumpgate check`. Loads the node's files as a starting
//! node does, but binds no socket.

use jumpgate_types::base::Slot;

use super::memory_plan::MemoryPlan;
use super::persistence::NodeFiles;
use super::{
    ServerError, certificates, client_access, ftp, gateway_tls, refuse_open_network, secrets, tokens, zone_file,
};
use crate::config::{Address, Config, Transport};

/// All reasons why the node in `slot` couldn't start. Logs the warnings of a start, and changes no file.
pub(crate) fn obstacles(config: &Config, slot: Slot, insecure: bool) -> Vec<ServerError> {
    let results = [
        config.require_keep_choice().map_err(|error| ServerError::Refused(error.to_string())),
        refuse_open_network(config, slot, insecure),
        client_access::refuse_open_ports(config, slot),
        secrets::load(config.security.secret_file.as_deref()).map(drop),
        tokens::load_at_start(config).map(drop),
        gateway_tls::check(config, slot),
        certificates::check(config, slot),
        NodeFiles::check(config, slot, MemoryPlan::find(config, 1).most_data_bytes()),
        ftp::check(config),
        zone_file::layout(config, slot).map(drop).map_err(ServerError::Refused),
        refuse_shared_ports(config, slot),
    ];
    client_access::log_access(config, slot);
    MemoryPlan::find(config, 1).warn_of_misfit();
    results.into_iter().filter_map(Result::err).collect()
}

/// Refuses a node that would listen twice at one TCP port.
fn refuse_shared_ports(config: &Config, slot: Slot) -> Result<(), ServerError> {
    let (node, ftp) = (&config.nodes[slot.index()], config.ftp_address(slot));
    let listeners = [
        ("stream", Some(&node.bind_stream).filter(|_| config.stream.transport == Transport::Tcp)),
        ("gateway", Some(&node.bind_gateway)),
        ("ftp", ftp.as_ref()),
        ("redis", node.redis.as_ref()),
        ("redis_standalone", node.redis_standalone.as_ref()),
        ("redis_sentinel", node.redis_sentinel.as_ref()),
        ("redis_replica", node.redis_replica.as_ref()),
    ];
    let listeners: Vec<_> = listeners.into_iter().filter_map(|(name, address)| Some((name, address?))).collect();
    let covers = |one: &Address, other: &Address| {
        one.host == other.host || one.host == "::" || one.host == "0.0.0.0" && !other.host.contains(':')
    };
    for (nth, (name, address)) in listeners.iter().enumerate() {
        let is_same =
            |other: &Address| other.port == address.port && (covers(other, address) || covers(address, other));
        if let Some((earlier, _)) = listeners[..nth].iter().find(|(_, other)| is_same(other)) {
            let (id, port) = (&node.id, address.port);
            return Err(ServerError::Refused(format!(
                "{id} would listen at port {port} for both {earlier} and {name}"
            )));
        }
    }
    Ok(())
}
