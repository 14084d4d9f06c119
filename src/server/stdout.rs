//! What a node prints on stdout: each new leader, and for `jumpgate dev` and `single` the addresses and what to try.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use jumpgate_core::node::ControlEvent;
use jumpgate_types::base::{Options, Slot, Term};
use tracing::{info, warn};

use super::{LogFormat, guarantee};
use crate::config::Config;
use crate::logging::Lines;

/// The addresses and what to try.
pub(super) fn introduction(config: &Config) -> String {
    let mut text = String::new();
    for (slot, node) in config.nodes.iter().enumerate() {
        let ftp = config.ftp_address(Slot(slot as u8)).map_or_else(String::new, |address| format!("  ftp://{address}"));
        let redis = node.redis_standalone_address().or_else(|| node.redis_address());
        let redis = redis.map_or_else(String::new, |address| format!("  redis://{address}"));
        text +=
            &format!("  {}  {}{ftp}{redis}  (pulse {}, stream {})\n", node.id, node.advertise, node.pulse, node.stream);
    }
    text += &format!("{}\n", guarantee(config));
    text += match (&config.security.tokens_file, config.nodes[0].bind_gateway.is_loopback()) {
        (Some(_), _) => "clients need a token\n",
        (None, true) => "every user of this machine has full access; other machines have none\n",
        (None, false) => "EVERY CLIENT that reaches these ports has full access\n",
    };
    text += &what_to_try(config);
    if cfg!(debug_assertions) {
        text += "this build is slow, and not for measuring: `cargo build --release` makes the fast one\n";
    }
    let data = match (&config.cluster.journal, &config.cluster.keep) {
        (Some(_), _) => "; its data stays in the journal's folder",
        (None, Some(_)) => "; its data stays in the folder of [cluster] keep",
        (None, None) => " and everything in it",
    };
    text + "Ctrl-C ends the cluster" + data
}

/// The standalone port comes first, because most Redis applications need that one.
fn what_to_try(config: &Config) -> String {
    let first = &config.nodes[0];
    let last = config.nodes.last().unwrap_or(first);
    let standalone = first.redis_standalone_address();
    let port = standalone.as_ref().or(first.redis.as_ref()).map(|address| address.port);
    let redis = port.map(|port| format!("redis-cli -p {port} set greeting hello"));
    let examples = redis.into_iter().chain([
        format!("curl -X PUT --data-binary 'hello' {}/v1/kv/greeting", first.advertise),
        format!("curl {}/v1/kv/greeting", last.advertise),
    ]);
    let mut text = format!("try  {}\n", examples.collect::<Vec<_>>().join("\n     "));
    if let Some(address) = &standalone {
        text += &format!("applications that expect one Redis server, with databases 0 to 15, use redis://{address}\n");
    }
    if let Some(address) = &first.redis_sentinel {
        text +=
            &format!("those that expect a Sentinel ask {address} for {}\n", config.gateway.sentinel_names.join(" or "));
    }
    if let Some(address) = first.redis_address() {
        text += &format!("those that expect a Redis Cluster use redis://{address}\n");
    }
    if standalone.is_some() {
        let others = if first.redis.is_some() { "/v1/kv and the Redis Cluster have" } else { "/v1/kv has" };
        text += &format!("{others} other keys than the databases; over HTTP database 0 is at /v1/db/0/kv\n");
    }
    text
}

/// Prints each new leader once, even if several nodes of this process report it, and logs other events.
pub(super) struct LeaderLines {
    told: Mutex<BTreeSet<(Slot, Term)>>,
    out: Lines,
    format: LogFormat,
}

impl LeaderLines {
    pub(super) fn to(out: Lines, format: LogFormat) -> Self {
        Self { told: Mutex::default(), out, format }
    }

    pub(super) fn tell(&self, event: &ControlEvent, options: &Options) {
        let node = options.name(options.me.slot);
        if let ControlEvent::Leader { leader, term, .. } = event {
            let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
            if told.insert((leader.slot, *term)) {
                self.out.print(&self.format.printed(&event.describe(options).to_string()));
            }
        } else if event.is_warning() {
            warn!(node, "{}", event.describe(options));
        } else {
            info!(node, "{}", event.describe(options));
        }
    }
}
