//! Logs at the start which clients have access to a gateway, and whether their traffic is encrypted.

use jumpgate_types::base::Slot;
use tracing::{info, warn};

use crate::config::{Address, Config};

/// Logs which clients have access to the node in `slot`. The line is a warning if clients on other machines need
/// neither a token nor a certificate.
pub(super) fn log_access(config: &Config, slot: Slot) {
    let node = &config.nodes[slot.index()];
    let own = [
        ("Redis clients", node.redis.clone()),
        ("Redis clients", node.redis_standalone.clone()),
        ("Redis clients", node.redis_replica.clone()),
        ("FTP clients", config.ftp_address(slot)),
    ];
    let own = own.iter().filter_map(|(what, address)| Some((*what, address.as_ref()?)));
    for (what, address) in [("clients", &node.bind_gateway)].into_iter().chain(own) {
        let message = describe_access(config, what, address);
        if config.security.tokens_file.is_none() && !address.is_loopback() && !needs_certificate(config) {
            warn!("{message}; set [security] tokens_file unless that is intended");
        } else {
            info!("{message}");
        }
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
