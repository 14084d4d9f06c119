//! `jumpgate drill`: loads a running cluster, kills as many nodes at once as it survives, and compares every key.
//!
//! The nodes are containers of a Compose project, or processes that the drill starts on loopback. Meanwhile one probe
//! writes and one reads all the time. Both note failures and the longest pause. Every value follows from its key, so
//! the drill can check it without a copy.
//!
//! The drill fails if an acknowledged value is lost or altered, if a key can't be read after a fault, or if the copies
//! aren't in sync again after a repair.
//!
//! `deploy/drill.sh` and the scripts in `tests/drills` are this command with hidden options ([`Script`]).
//!
//! | file | what it holds |
//! |---|---|
//! | `mod` | the command, its cluster, the report |
//! | `steps` | faults and restarts, and the checks around each |
//! | `compose` | the steps that only a Compose project has |
//! | `upgrade` | from an earlier release to this one, and back |
//! | `probe` | the load, the probes and the comparison |

mod compose;
mod probe;
mod steps;
mod upgrade;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, io};

use clap::Args;
use comfy_table::{Table, presets};
use futures_util::future::LocalBoxFuture;
use jumpgate_client::client::ClientError;
use serde::Serialize;
use steps::{Runner, Step};

use super::output::Output;
use super::signals::Signals;
use super::target::duration;
use super::{Failure, Target};
use crate::harness::{Containers, Network, Nodes, Processes};

/// Any error of a drill.
type Error = Box<dyn std::error::Error>;

/// The client's errors have their usual exit codes, all others 1.
fn failure(error: Error) -> Failure {
    error.downcast::<ClientError>().map_or_else(|other| Failure::Failed(other.to_string()), |error| (*error).into())
}

/// The arguments of `drill`.
#[derive(Debug, Args)]
#[command(after_help = "\
This kills nodes, so use a cluster that is meant for it: of five or six nodes two at once, because the others need a majority.
Keys below drill/ are written and stay there. The exit code is 0 only if nothing was lost and everything was in sync again
after each step.

Examples:
  docker compose up --detach && jumpgate drill --project jumpgate
  jumpgate drill --processes 5                             its own cluster on loopback, without containers
  jumpgate drill --processes 5 --keys 20000 --json")]
pub struct Drill {
    /// The Compose project with the nodes' containers
    #[arg(long, value_name = "NAME", default_value = "jumpgate")]
    pub project: String,
    /// The command of the container engine
    #[arg(long, value_name = "COMMAND", default_value = "docker")]
    pub docker: String,
    /// Start this many nodes as processes on loopback instead, and stop them at the end
    #[arg(long, value_name = "N", conflicts_with = "project", value_parser = clap::value_parser!(u16).range(3..=9))]
    pub processes: Option<u16>,
    /// Number of keys
    #[arg(long, value_name = "N", default_value_t = 5000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub keys: u64,
    /// Bytes of each value
    #[arg(long, value_name = "BYTES", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=16 << 20))]
    pub size: u32,
    /// How long the cluster may take after each step until everything is in sync
    #[arg(long, value_name = "TIME", default_value = "90s", value_parser = duration)]
    pub patience: Duration,
    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
    /// The cluster. With --processes the drill uses its own.
    #[command(flatten)]
    pub target: Target,
    #[command(flatten)]
    script: Box<Script>,
}

/// The options for the scripts in `deploy/`. They are hidden, and may change with the scripts.
#[derive(Debug, Args)]
struct Script {
    /// With these the drill is stricter: it uses import and export, asks every gateway, and requires that faults are noticed.
    #[arg(long, hide = true, value_delimiter = ',')]
    steps: Vec<Step>,
    /// How long a node stays paused or cut off: several times as long as it takes to be declared down.
    #[arg(long, hide = true, default_value = "3s", value_parser = humantime::parse_duration)]
    away: Duration,
    /// The folder with docker-compose.yml.
    #[arg(long, hide = true, default_value = ".")]
    repository: PathBuf,
    /// Starts the nodes of this file as processes.
    #[arg(long, hide = true)]
    config: Option<PathBuf>,
    /// Gives each process a network namespace, with the address of its gateway.
    #[arg(long, hide = true)]
    namespaces: bool,
    /// The program for nodes and commands, instead of this one.
    #[arg(long, hide = true)]
    program: Option<PathBuf>,
    /// The program with which the nodes begin.
    #[arg(long, hide = true)]
    old: Option<PathBuf>,
    /// An upgrade drains each node before it stops.
    #[arg(long, hide = true)]
    drain: bool,
    /// The nodes write journals, so an upgrade also kills all of them at once.
    #[arg(long, hide = true)]
    journals: bool,
}

/// The result of one step.
#[derive(Debug, Default, Serialize)]
struct Row {
    /// The action and its nodes.
    step: String,
    /// The longest time without a read that succeeded, in milliseconds.
    reads_gap_ms: u64,
    /// The longest time without a write that succeeded, in milliseconds.
    writes_gap_ms: u64,
    /// Reads that gave up.
    reads_failed: u64,
    /// Writes that gave up.
    writes_failed: u64,
    /// Keys that were compared.
    compared: u64,
    /// Acknowledged values that were missing or altered.
    lost: u64,
    /// Keys that could not be read within the time-out.
    unreadable: u64,
    /// Milliseconds from the repair until everything was in sync; none if that never happened.
    in_sync_after_ms: Option<u64>,
}

impl Row {
    const fn passed(&self) -> bool {
        self.lost == 0 && self.unreadable == 0 && self.in_sync_after_ms.is_some()
    }
}

/// A temporary folder, which is made only if it is needed: the drill may run in a read-only container.
struct WorkFolder(PathBuf);

impl WorkFolder {
    fn path(&self) -> io::Result<&Path> {
        fs::create_dir_all(&self.0).map(|()| self.0.as_path())
    }
}

impl Drop for WorkFolder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The text of a `cluster.toml`, and what a drill needs to know of its nodes.
#[derive(Debug)]
pub struct ClusterFile {
    text: String,
    ids: Vec<String>,
    gateway_hosts: Vec<String>,
    urls: Vec<String>,
}

impl ClusterFile {
    /// A cluster file whose nodes are still to be added.
    #[must_use]
    pub const fn new(text: String) -> Self {
        Self { text, ids: Vec::new(), gateway_hosts: Vec::new(), urls: Vec::new() }
    }

    /// Adds the next `[[node]]` of the text, with the URL that it advertises.
    pub fn add_node(&mut self, id: String, gateway_host: String, url: String) {
        self.ids.push(id);
        self.gateway_hosts.push(gateway_host);
        self.urls.push(url);
    }
}

type Configure = fn(Option<&Path>, u16) -> Result<ClusterFile, Error>;

/// Runs a drill. Only the server knows its configuration: if the drill starts processes, `configure` reads the given file, or
/// else writes one for so many nodes on loopback.
///
/// # Errors
/// The message for the user, with the exit code.
#[must_use]
pub fn run_drill(drill: Drill, configure: Configure) -> LocalBoxFuture<'static, Result<(), Failure>> {
    Box::pin(drill.run(configure))
}

impl Drill {
    async fn run(self, configure: Configure) -> Result<(), Failure> {
        let credentials = self.target.credentials()?;
        let mut signals = Signals::with_hangup()?;
        let work = WorkFolder(env::temp_dir().join(format!("jumpgate-drill-{}", std::process::id())));
        let (nodes, gateways) = if self.processes.is_some() || self.script.config.is_some() {
            self.start_processes(&work, configure)
                .map_err(|error| Failure::Failed(format!("cannot start the processes: {error}")))?
        } else {
            // If no gateway answers, this gives the same error as every command.
            self.target.client_of(self.target.gateways(), &credentials)?.status().await?;
            (Nodes::Containers(Containers::new(&self.docker, &self.project)), self.target.gateways())
        };
        let interrupted = || Failure::Failed("interrupted".to_owned());
        let mut runner = tokio::select! {
            runner = Runner::start(&self, &work, nodes, gateways, &credentials) => runner?,
            () = signals.next() => return Err(interrupted()),
        };
        let result = tokio::select! {
            result = runner.run() => result.map_err(failure),
            () = signals.next() => Err(interrupted()),
        };
        let result = runner.repair().map_err(failure).and(result);
        result.and(if runner.rows.is_empty() { Ok(()) } else { self.report(&runner.rows) })
    }

    const fn is_strict(&self) -> bool {
        !self.script.steps.is_empty()
    }

    fn program(&self) -> io::Result<PathBuf> {
        self.script.program.clone().map_or_else(env::current_exe, Ok)
    }

    /// Returns the nodes and the URLs of their gateways.
    fn start_processes(&self, work: &WorkFolder, configure: Configure) -> Result<(Nodes, Vec<String>), Error> {
        let cluster = configure(self.script.config.as_deref(), self.processes.unwrap_or_default())?;
        fs::write(work.path()?.join("cluster.toml"), cluster.text)?;
        let addresses: Result<Vec<Ipv4Addr>, _> = cluster.gateway_hosts.iter().map(|host| host.parse()).collect();
        let mut processes = Processes {
            program: self.script.old.clone().map_or_else(|| self.program(), Ok)?,
            earlier_program: self.script.old.clone(),
            folder: work.path()?.to_owned(),
            names: cluster.ids.clone(),
            running: BTreeMap::new(),
            network: if self.script.namespaces { Some(Network::new(&addresses?)?) } else { None },
        };
        cluster.ids.iter().try_for_each(|id| processes.start(id))?;
        Ok((Nodes::Processes(processes), cluster.urls))
    }

    fn report(&self, steps: &[Row]) -> Result<(), Failure> {
        let text = match self.json {
            true => serde_json::to_string_pretty(steps).map_err(|error| Failure::Failed(error.to_string()))?,
            false => table(steps).to_string(),
        };
        let mut output = Output::new();
        let printed = output.line(text).and_then(|()| output.flush());
        match steps.iter().filter(|step| !step.passed()).count() {
            0 => printed,
            broken => Err(Failure::Failed(format!("in {broken} of {} steps a promise was broken", steps.len()))),
        }
    }
}

fn table(steps: &[Row]) -> String {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header([
        "STEP",
        "NO READ FOR",
        "NO WRITE FOR",
        "READS FAILED",
        "WRITES FAILED",
        "COMPARED",
        "LOST",
        "UNREADABLE",
        "IN SYNC AFTER",
    ]);
    for step in steps {
        table.add_row([
            step.step.clone(),
            format!("{} ms", step.reads_gap_ms),
            format!("{} ms", step.writes_gap_ms),
            step.reads_failed.to_string(),
            step.writes_failed.to_string(),
            step.compared.to_string(),
            step.lost.to_string(),
            step.unreadable.to_string(),
            step.in_sync_after_ms.map_or_else(|| "never".to_owned(), |time| format!("{time} ms")),
        ]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_keeps_the_promise_only_if_nothing_is_missing() {
        let good = || Row { in_sync_after_ms: Some(5), writes_failed: 3, ..Row::default() };
        assert!(good().passed());
        assert!(!Row { lost: 1, ..good() }.passed());
        assert!(!Row { unreadable: 1, ..good() }.passed());
        assert!(!Row { in_sync_after_ms: None, ..good() }.passed());
        assert!(table(&[good()]).contains("5 ms"));
    }
}
