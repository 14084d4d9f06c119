//! Which clients have access to a node. The node refuses to start if clients of other machines would need neither a token nor a
//! certificate, unless `[security] open` allows that. For each port it logs which clients it admits.

use jumpgate_types::base::Slot;
use tracing::{info, warn};

use super::ServerError;
use crate::config::{Address, Config};

/// The addresses at which the node in `slot` serves data, each with the name of its clients.
fn client_ports(config: &Config, slot: Slot) -> impl Iterator<Item = (&'static str, Address)> {
    let node = &config.nodes[slot.index()];
    let ports = [
        ("clients", Some(node.bind_gateway.clone())),
        ("Redis clients", node.redis.clone()),
        ("Redis clients", node.redis_standalone.clone()),
        ("Redis clients", node.redis_replica.clone()),
        ("FTP clients", config.ftp_address(slot)),
    ];
    ports.into_iter().filter_map(|(clients, address)| Some((clients, address?)))
}

/// Refuses a node at which clients of other machines would need neither a token nor a certificate, unless that is meant.
pub(super) fn refuse_open_ports(config: &Config, slot: Slot) -> Result<(), ServerError> {
    let security = &config.security;
    if security.is_open || security.tokens_file.is_some() || needs_certificate(config) {
        return Ok(());
    }
    let Some((clients, address)) = client_ports(config, slot).find(|(_, address)| !address.is_loopback()) else {
        return Ok(());
    };
    Err(ServerError::Refused(format!(
        "node {} would serve {clients} at {address} without a token: whoever reaches it could read and delete all data. Set \
         [security] tokens_file, which `jumpgate token` makes. If the port is meant to be open, set [security] open = \"on\", \
         or JUMPGATE_SECURITY_OPEN=on",
        config.nodes[slot.index()].id
    )))
}

/// Logs which clients have access to the node in `slot`.
pub(super) fn log_access(config: &Config, slot: Slot) {
    let node = &config.nodes[slot.index()];
    for (clients, address) in client_ports(config, slot) {
        info!("{}", describe_access(config, clients, &address));
    }
    if config.security.requires_client_certificates() && config.speaks_http() {
        warn!("clients without TLS need no certificate, and get in while [gateway] http is \"on\"");
    }
    if let Some(address) = &node.redis_sentinel {
        info!("Sentinel clients at {address}: they get the nodes' addresses without a token, and no data");
    }
}

/// Whether no client gets in without a certificate.
fn needs_certificate(config: &Config) -> bool {
    config.security.requires_client_certificates() && !config.speaks_http()
}

/// Describes the access and the encryption of the `clients` that connect to `bound`.
fn describe_access(config: &Config, clients: &str, bound: &Address) -> String {
    let access = match (&config.security.tokens_file, bound.is_loopback()) {
        (Some(_), _) => "a token is needed",
        (None, _) if needs_certificate(config) => "every client with a certificate has full access",
        (None, true) => "every user of this machine has full access",
        (None, false) => "EVERY CLIENT that reaches this address has full access",
    };
    let how = match (config.security.tls_cert.is_some(), config.speaks_http()) {
        (false, _) => "unencrypted",
        (true, false) if needs_certificate(config) => "TLS with a client certificate",
        (true, false) => "TLS",
        (true, true) => "TLS, or unencrypted",
    };
    format!("{clients} at {bound} ({how}): {access}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Ports;

    #[test]
    fn every_port_beyond_loopback_needs_tokens_certificates_or_consent() {
        let closed = Config::loopback("x", &[Ports { pulse: 1, stream: 2, gateway: 3 }]);
        let starts = |config: &Config| refuse_open_ports(config, Slot(0)).is_ok();
        assert!(starts(&closed));
        let openings: [fn(&mut Config, Address); 5] = [
            |config, address| config.nodes[0].bind_gateway = address,
            |config, address| config.nodes[0].redis = Some(address),
            |config, address| config.nodes[0].redis_standalone = Some(address),
            |config, address| config.nodes[0].redis_replica = Some(address),
            |config, address| config.gateway.ftp = Some(address),
        ];
        for open in openings {
            let mut config = closed.clone();
            open(&mut config, Address { host: "0.0.0.0".to_owned(), port: 4 });
            let starts_with = |change: &dyn Fn(&mut Config)| {
                let mut config = config.clone();
                change(&mut config);
                starts(&config)
            };
            let certificates = |config: &mut Config, is_optional, http| {
                config.security.tls_cert = Some("cert".into());
                config.security.tls_client_authority = Some("authority".into());
                (config.security.client_certificate_is_optional, config.gateway.http) = (is_optional, http);
            };
            assert!(!starts(&config));
            assert!(starts_with(&|config| config.security.is_open = true));
            assert!(starts_with(&|config| config.security.tokens_file = Some("tokens".into())));
            assert!(starts_with(&|config| certificates(config, false, None)));
            assert!(!starts_with(&|config| certificates(config, true, None)));
            assert!(!starts_with(&|config| certificates(config, false, Some(true))));
        }
    }

    #[test]
    fn access_notice_names_open_access_and_encryption() {
        let mut config = Config::loopback("x", &[Ports { pulse: 1, stream: 2, gateway: 3 }]);
        let local = config.nodes[0].bind_gateway.clone();
        let anywhere = Address { host: "0.0.0.0".to_owned(), port: 3 };
        assert_eq!(
            describe_access(&config, "clients", &local),
            "clients at 127.0.0.1:3 (unencrypted): every user of this machine has full access"
        );
        assert!(describe_access(&config, "clients", &anywhere).contains("EVERY CLIENT that reaches this address"));
        config.security.tokens_file = Some("tokens".into());
        config.security.tls_cert = Some("cert".into());
        assert_eq!(describe_access(&config, "clients", &anywhere), "clients at 0.0.0.0:3 (TLS): a token is needed");
        config.gateway.http = Some(true);
        assert!(describe_access(&config, "clients", &anywhere).contains("(TLS, or unencrypted)"));
    }
}
