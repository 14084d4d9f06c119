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
        let redis = node.redis.as_ref().map_or_else(String::new, |address| format!("  redis://{address}"));
        text +=
            &format!("  {}  {}{ftp}{redis}  (pulse {}, stream {})\n", node.id, node.advertise, node.pulse, node.stream);
    }
    let last = config.nodes.last().map_or("", |node| node.advertise.as_str());
    text += &format!("{}\n", guarantee(config));
    text += match (&config.security.tokens_file, config.nodes[0].bind_gateway.is_loopback()) {
        (Some(_), _) => "clients need a token\n",
        (None, true) => "every user of this machine has full access; other machines have none\n",
        (None, false) => "EVERY CLIENT that reaches these ports has full access\n",
    };
    text += &format!("try  curl -X PUT --data-binary 'hello' {}/v1/kv/greeting\n", config.nodes[0].advertise);
    text += &format!("     curl {last}/v1/kv/greeting\n");
    if let Some(redis) = &config.nodes[0].redis {
        text += &format!("     redis-cli -p {} set greeting hello\n", redis.port);
    }
    if let Some(address) = config.nodes[0].redis_standalone_address() {
        text += &format!("applications that expect one Redis server, with databases 0 to 15, use redis://{address}\n");
    }
    if let Some(address) = &config.nodes[0].redis_sentinel {
        text +=
            &format!("those that expect a Sentinel ask {address} for {}\n", config.gateway.sentinel_names.join(" or "));
    }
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
