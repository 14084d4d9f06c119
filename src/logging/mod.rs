//! The log. The core writes no log lines: it returns events and counters, and its caller decides what to log.
//!
//! Lines go to stderr. `RUST_LOG` selects them in the notation of `tracing` (`RUST_LOG=jumpgate=debug,hyper=warn`).
//! Writing a line never blocks (`lines`).

mod gateway_targets;
mod lines;
mod warnings;

use std::io::IsTerminal as _;
use std::sync::OnceLock;
use std::time::SystemTime;

pub use lines::{Flush, Lines, lines_dropped};
use serde_json::json;
use tracing::Level;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::util::SubscriberInitExt as _;
pub(crate) use warnings::with_warnings;

/// Replaces the filter of the process's log, by a level or by that of the start.
type SetLevel = Box<dyn Fn(Option<Level>) + Send + Sync>;

static SET_LEVEL: OnceLock<SetLevel> = OnceLock::new();

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// Text for people, in color on a terminal.
    #[default]
    Text,
    /// For machines: one JSON object a line.
    Json,
}

impl LogFormat {
    /// The names of the formats.
    pub const WORDS: [(&str, Self); 2] = [("text", Self::Text), ("json", Self::Json)];

    /// Formats `message` for stdout: plain text, or a JSON object like those of the log.
    #[must_use]
    pub fn printed(self, message: &str) -> String {
        match self {
            Self::Text => format!("{message}\n"),
            Self::Json => {
                let timestamp = humantime::format_rfc3339_micros(SystemTime::now()).to_string();
                let (level, target) = (Level::INFO.as_str(), env!("CARGO_PKG_NAME"));
                let line = json!({"timestamp": timestamp, "level": level, "message": message, "target": target});
                format!("{line}\n")
            }
        }
    }
}

impl std::str::FromStr for LogFormat {
    type Err = String;

    /// An empty word, for example from an empty variable, counts as none.
    fn from_str(word: &str) -> Result<Self, Self::Err> {
        if word.is_empty() {
            return Ok(Self::default());
        }
        let found = Self::WORDS.iter().find(|(known, _)| *known == word);
        found.map(|(_, format)| *format).ok_or_else(|| "allowed are text and json".to_owned())
    }
}

/// Starts logging to stderr: what `RUST_LOG` selects, or by default everything of at least `level`. Dropping the
/// result writes the last lines. `None` if the process already logs, for example in a test with several nodes or in a
/// program with its own subscriber.
pub fn start_logging(format: LogFormat, level: Level) -> Option<Flush> {
    let (filter, complaint) = filter(level);
    let (Lines(errors), flush) = Lines::to(std::io::stderr());
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(errors);
    macro_rules! start {
        ($lines:expr) => {{
            let lines = $lines.with_filter_reloading();
            let handle = lines.reload_handle();
            let set_level = move |chosen: Option<Level>| _ = handle.reload(self::filter(chosen.unwrap_or(level)).0);
            lines.finish().try_init().is_ok() && SET_LEVEL.set(Box::new(set_level)).is_ok()
        }};
    }
    let started = match format {
        LogFormat::Text => start!(lines.with_ansi(std::io::stderr().is_terminal())),
        LogFormat::Json => start!(lines.json().flatten_event(true)),
    };
    if let Some(complaint) = complaint {
        tracing::warn!("{complaint}");
    }
    started.then_some(flush)
}

/// Logs everything of at least `level` from now on, or with `None` what [`start_logging`] was told. `RUST_LOG` still
/// counts more.
pub(crate) fn set_level(level: Option<Level>) {
    SET_LEVEL.get().inspect(|set_level| set_level(level));
}

/// The filter from `RUST_LOG`, or else one for everything of at least `level`. Also returns a warning if the variable
/// is invalid.
pub(crate) fn filter(level: Level) -> (EnvFilter, Option<String>) {
    let otherwise = || EnvFilter::new(level.to_string());
    match std::env::var(EnvFilter::DEFAULT_ENV) {
        Ok(directives) if !directives.trim().is_empty() => match EnvFilter::try_new(with_todays_targets(&directives)) {
            Ok(filter) => (filter, None),
            Err(error) => (otherwise(), Some(format!("RUST_LOG={directives:?} is ignored: {error}"))),
        },
        _ => (otherwise(), None),
    }
}

/// `RUST_LOG` may name modules as earlier releases did.
fn with_todays_targets(directives: &str) -> String {
    const MOVED: [(&str, &str); 10] = [
        ("jumpgate::adapters::", "jumpgate::"),
        ("jumpgate::telemetry", "jumpgate::logging"),
        ("jumpgate::client", "jumpgate_client::client"),
        ("jumpgate::server::files", "jumpgate::server::credential_files"),
        ("jumpgate::server::journal", "jumpgate::server::persistence::journal"),
        ("jumpgate::server::keep", "jumpgate::server::persistence::node_files"),
        ("jumpgate::server::kept_folder", "jumpgate::server::persistence::kept_folder"),
        ("jumpgate::server::openness", "jumpgate::server::access_notice"),
        ("jumpgate::server::printed", "jumpgate::server::stdout"),
        ("jumpgate::server::waiting", "jumpgate::server::startup_warnings"),
    ];
    let expand = |directive: &str| match directive.trim().split_at(directive.trim().find('=').unwrap_or(0)) {
        ("jumpgate::", level) => format!("jumpgate{level}"),
        ("jumpgate::adapters" | "jumpgate::adapters::", level) => {
            format!("jumpgate::net{level},jumpgate::runtime{level},jumpgate::logging{level}")
        }
        _ => directive.to_owned(),
    };
    let expanded = directives.split(',').map(expand).collect::<Vec<_>>().join(",");
    MOVED.iter().fold(gateway_targets::translate(&expanded), |directives, (released, today)| {
        directives.replace(released, today)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stdout_messages_have_the_format_of_the_log() {
        assert_eq!(LogFormat::Text.printed("n1 is the leader"), "n1 is the leader\n");
        let line = LogFormat::Json.printed("one\ntwo");
        let object: serde_json::Value = serde_json::from_str(&line).expect("an object");
        assert_eq!((&object["message"], &object["level"]), (&json!("one\ntwo"), &json!("INFO")));
        assert!(line.ends_with("}\n") && line.lines().count() == 1, "{line}");
    }

    #[test]
    fn modules_are_selected_by_the_names_of_earlier_releases() {
        let directives = "warn,jumpgate::net::udp=debug,jumpgate::adapters::runtime=trace,jumpgate::gateway=info";
        let today = "warn,jumpgate::net::udp=debug,jumpgate::runtime=trace,jumpgate_gateway=info";
        assert_eq!(with_todays_targets(directives), today);
        assert_eq!(with_todays_targets("jumpgate::gateway::tls=off"), "jumpgate_gateway::shared::tls=off");
        assert_eq!(with_todays_targets("jumpgate::server::openness=off"), "jumpgate::server::access_notice=off");
        for (released, today) in
            [("keep", "node_files"), ("journal_folder", "journal_folder"), ("kept_folder", "kept_folder")]
        {
            let translated = with_todays_targets(&format!("jumpgate::server::{released}=off"));
            assert_eq!(translated, format!("jumpgate::server::persistence::{today}=off"));
        }
        let adapters = "jumpgate=warn,jumpgate::net=info,jumpgate::runtime=info,jumpgate::logging=info";
        assert_eq!(with_todays_targets("jumpgate::=warn,jumpgate::adapters=info"), adapters);
        assert!(module_path!().starts_with(&with_todays_targets("jumpgate::adapters::telemetry")));
    }

    #[test]
    fn a_second_start_changes_nothing_and_says_so() {
        let _first = start_logging(LogFormat::Text, Level::INFO);
        assert!(start_logging(LogFormat::Json, Level::INFO).is_none(), "logging was started twice");
    }
}
