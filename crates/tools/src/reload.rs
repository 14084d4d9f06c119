//! `jumpgate reload`, and what `status` says about settings that differ from a node's file.

use clap::Args;
use jumpgate_types::api::{NodeSettings, SettingChange};

use super::output::{Output, printable};
use super::{Failure, Target};

/// The arguments of `reload`.
#[derive(Debug, Args)]
#[command(after_help = "\
Edit cluster.toml on every server first: each node reads its own. SIGHUP and `systemctl reload jumpgate` do the same for one node.

These settings change at once: [limits] memory, when_full, evict_in_databases and connections; all of [database.N]; [redis] patience
and token_patience; [cluster] log_level and watch_config. The report names the others, which need a restart. A node whose file
has an error changes nothing, and the exit code is 1. A value from CONFIG SET stays until the file changes that setting.

Examples:
  jumpgate reload
  jumpgate reload --json | jq '.nodes[].needs_restart'")]
pub struct Reload {
    /// Print the nodes' answers as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

impl Reload {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let settings = self.target.client()?.reload().await?;
        let mut output = Output::new();
        if self.json {
            output.line(serde_json::to_string_pretty(&settings).expect("settings have a JSON form"))?;
        } else {
            settings.nodes.iter().flat_map(reload_lines).try_for_each(|line| output.line(line))?;
        }
        output.flush()?;
        let failed = settings.nodes.iter().filter(|node| node.failure.is_some());
        match failed.map(|node| node.node.as_str()).collect::<Vec<_>>().join(", ") {
            names if names.is_empty() => Ok(()),
            names => Err(Failure::Failed(format!("not reloaded: {names}"))),
        }
    }
}

/// What a reload has done at one node.
fn reload_lines(settings: &NodeSettings) -> Vec<String> {
    let node = printable(&settings.node);
    let mut lines = match &settings.failure {
        Some(why) => return vec![format!("{node}: FAILED: {}", printable(why))],
        None if settings.is_down => vec![format!("{node}: is down, and reads its file when it starts or returns")],
        None if settings.taken.is_empty() => vec![format!("{node}: nothing has changed")],
        None => lines_of(settings, "now runs with", &settings.taken).collect(),
    };
    lines.extend(difference_lines(settings));
    lines
}

/// How a node's settings differ from its file, and its warnings.
pub(super) fn difference_lines(settings: &NodeSettings) -> Vec<String> {
    let warning = |text: &String| format!("WARNING: {}: {}", printable(&settings.node), printable(text));
    lines_of(settings, "until it restarts, CONFIG SET has it run with", &settings.overridden)
        .chain(lines_of(settings, "needs a restart for", &settings.needs_restart))
        .chain(settings.warnings.iter().map(warning))
        .collect()
}

fn lines_of(settings: &NodeSettings, verb: &str, changes: &[SettingChange]) -> impl Iterator<Item = String> {
    changes.iter().map(move |change| printable(&format!("{}: {verb} {change}", settings.node)).into_owned())
}
