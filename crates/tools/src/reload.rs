//! `jumpgate reload`, and what `status` says about settings that differ from a node's file.

use std::time::{Duration, Instant};

use clap::Args;
use jumpgate_client::client::Client;
use jumpgate_types::api::{LayoutStatus, NodeSettings, SettingChange};

use super::output::{Output, note, printable};
use super::{Failure, Target};

/// How long the nodes may take to agree on zones and primaries. Until all have told each other, they seem to disagree.
const AGREE_WITHIN: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The arguments of `reload`.
#[derive(Debug, Args)]
#[command(after_help = "\
Edit cluster.toml on every server first: each node reads its own. SIGHUP and `systemctl reload jumpgate` do the same for one node.

These settings change at once: [limits] memory, when_full, evict_in_databases and connections; all of [database.N] but sync; [redis] primary,
patience and token_patience; [cluster] log_level, watch_config and zone_file; [[node]] zone. The report names the others, which need
a restart. A node whose file has an error changes nothing. Zones and primaries change only if all running nodes agree on them. In both cases
the exit code is 1. Zones that don't fit into a node's memory are taken, with a warning. A value from CONFIG SET stays until the file changes
that setting.

Examples:
  jumpgate reload
  jumpgate reload --json | jq '.nodes[].needs_restart'")]
pub struct Reload {
    /// Print the nodes' answers as JSON
    #[arg(long)]
    json: bool,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

impl Reload {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let client = self.target.client()?;
        let settings = client.reload().await?;
        let mut output = Output::new();
        if self.json {
            output.line(serde_json::to_string_pretty(&settings).expect("settings have a JSON form"))?;
        } else {
            let mut lines = settings.nodes.iter().flat_map(|node| reload_lines(node, settings.is_one_server));
            lines.try_for_each(|line| output.line(line))?;
        }
        output.flush()?;
        let failed = settings.nodes.iter().filter(|node| node.failure.is_some());
        match failed.map(|node| node.node.as_str()).collect::<Vec<_>>().join(", ") {
            names if names.is_empty() => await_layout(&client).await,
            names => Err(Failure::Failed(format!("not reloaded: {names}"))),
        }
    }
}

/// Waits until the zones and primaries in the files are in force, or fails with the reason why they aren't.
async fn await_layout(client: &Client) -> Result<(), Failure> {
    let until = Instant::now() + AGREE_WITHIN;
    loop {
        let LayoutStatus { refusals, is_changing, .. } = client.full_status().await?.layout.unwrap_or_default();
        match (refusals.is_empty(), Instant::now() >= until) {
            (true, _) if !is_changing => return Ok(()),
            (true, true) => {
                note("the zones and primaries aren't decided yet: see `jumpgate status`");
                return Ok(());
            }
            (false, true) => return Err(Failure::Failed(printable(&refusals.join(". And ")).into_owned())),
            (_, false) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
}

/// What a reload has done at one node.
fn reload_lines(settings: &NodeSettings, is_one_server: bool) -> Vec<String> {
    let node = printable(&settings.node);
    let differences = difference_lines(settings, is_one_server);
    let mut lines = match &settings.failure {
        Some(why) => return vec![format!("{node}: FAILED: {}", printable(why))],
        None if settings.is_down => vec![format!("{node}: is down, and reads its file when it starts or returns")],
        None if settings.taken.is_empty() && differences.is_empty() => {
            vec![format!("{node}: already runs with the settings in its file")]
        }
        None if settings.taken.is_empty() => vec![format!("{node}: nothing has changed")],
        None => settings.taken.iter().map(|change| line_of(settings, change.effect(), change)).collect(),
    };
    lines.extend(differences);
    lines
}

/// How a node's settings differ from its file, and its warnings.
pub(super) fn difference_lines(settings: &NodeSettings, is_one_server: bool) -> Vec<String> {
    let warning = |text: &String| format!("WARNING: {}: {}", printable(&settings.node), printable(text));
    let end = if is_one_server { "until all nodes are down at once" } else { "until it restarts" };
    lines_of(settings, &format!("{end}, CONFIG SET has it run with"), &settings.overridden)
        .chain(lines_of(settings, "needs a restart for", &settings.needs_restart))
        .chain(settings.warnings.iter().map(warning))
        .collect()
}

fn lines_of(settings: &NodeSettings, verb: &str, changes: &[SettingChange]) -> impl Iterator<Item = String> {
    changes.iter().map(move |change| line_of(settings, verb, change))
}

fn line_of(settings: &NodeSettings, verb: &str, change: &SettingChange) -> String {
    printable(&format!("{}: {verb} {change}", settings.node)).into_owned()
}
