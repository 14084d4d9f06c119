//! The table `[timing]`: heartbeats, elections, leases and failure detection.

use std::time::Duration;

use humantime::format_duration;
use jumpgate_types::base::Timing;

use crate::config::read::Table;
use crate::config::setting::{DefaultSection, Section, Setting, set};
use crate::config::{Config, ConfigError, show, values};

/// `[timing]`. Missing settings have their defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimingConfig {
    /// The interval of the leader's heartbeats.
    pub heartbeat: Option<Duration>,
    /// How long a node that hears the leader votes for no other.
    pub election: Option<Duration>,
    /// How long a primary answers reads without renewing its lease.
    pub lease: Option<Duration>,
    /// After this time a silent node is declared down.
    pub down: Option<Duration>,
}

impl TimingConfig {
    /// The times in use: the settings, and defaults for the others.
    #[must_use]
    pub fn timing(&self) -> Timing {
        let default = Timing::default();
        Timing {
            heartbeat: self.heartbeat.unwrap_or(default.heartbeat),
            election: self.election.unwrap_or(default.election),
            election_jitter: default.election_jitter,
            lease: self.lease.unwrap_or(default.lease),
            down: self.down.unwrap_or(default.down),
        }
    }

    /// Whether any time is set explicitly. The times then don't adapt to slow machines.
    #[must_use]
    pub fn is_fixed(&self) -> bool {
        *self != Self::default()
    }
}

pub(in crate::config) const SECTION: Section = Section {
    name: "timing",
    settings: SETTINGS,
    check,
    when_default: DefaultSection::Noted("Without [timing] the nodes adapt their times to slow machines and links."),
};

const SETTINGS: &[Setting] = &[
    Setting::new(
        "heartbeat",
        "from the leader to each node",
        |config, raw| set(&mut config.timing.heartbeat, values::duration(raw)),
        |config| show::duration(config.timing.heartbeat?),
    ),
    Setting::new(
        "election",
        "a node that hears the leader votes for no other for so long",
        |config, raw| set(&mut config.timing.election, values::duration(raw)),
        |config| show::duration(config.timing.election?),
    ),
    Setting::new(
        "lease",
        "how long a primary answers reads without asking again",
        |config, raw| set(&mut config.timing.lease, values::duration(raw)),
        |config| show::duration(config.timing.lease?),
    ),
    Setting::new(
        "down",
        "a node that is silent for so long is declared down",
        |config, raw| set(&mut config.timing.down, values::duration(raw)),
        |config| show::duration(config.timing.down?),
    ),
];

fn check(config: &Config, table: &Table<'_>) -> Result<(), ConfigError> {
    let config = &config.timing;
    let timing = config.timing();
    // If a lease outlived the promise not to vote, an old leader could answer reads beside a new one.
    let shorter = [
        ("heartbeat", timing.heartbeat * 2, "twice the heartbeat", "election", timing.election, config.heartbeat),
        ("lease", timing.lease, "the lease", "election", timing.election, config.lease),
        ("lease", timing.lease, "the lease", "down", timing.down, config.lease),
    ];
    for (key, short, words, other, long, set) in shorter {
        if short >= long {
            // Name the setting that is in the file, because the other one may be a default.
            let key = if set.is_some() { key } else { other };
            let (short, long) = (format_duration(short), format_duration(long));
            return Err(table.error(key, format!("{words} ({short}) has to be shorter than {other} ({long})")));
        }
    }
    Ok(())
}
