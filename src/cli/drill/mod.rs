//! `jumpgate drill`: loads a running cluster, kills as many nodes at once as it survives, and compares every key.
//!
//! The nodes are containers of a Compose project, or processes that the drill starts on loopback. Meanwhile one probe
//! writes and one reads all the time. Both note failures and the longest pause. Every value follows from its key, so
//! the drill can check it without a copy.
//!
//! The drill fails if an acknowledged value is lost or altered, if a key can't be read after a fault, or if the copies
//! aren't in sync again after a repair.
//!
//! | file | what it holds |
//! |---|---|
//! | `mod` | the command, the steps, the report |
//! | `nodes` | containers and processes: kill, start, pause, cut off |
//! | `probe` | the load, the probes and the comparison |

mod nodes;
mod probe;

use std::time::{Duration, Instant};

use clap::Args;
use comfy_table::{Table, presets};
use jumpgate_client::client::Client;
use jumpgate_types::api::{ClusterStatus, NodeStatus, Role};
use nodes::{Fault, Nodes};
use probe::Probe;
use serde::Serialize;

use super::output::{Output, note};
use super::signals::Signals;
use super::target::duration;
use super::{Failure, Target};

/// How often the status is polled during a wait.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// How long a node stays paused or cut off: several times as long as it takes to be declared down.
const AWAY: Duration = Duration::from_secs(3);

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
    #[arg(long, value_name = "BYTES", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=1_048_576))]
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
}

/// The result of one step.
#[derive(Debug, Default, Serialize)]
struct Step {
    /// The action and its nodes.
    step: String,
    /// The longest time without a read that succeeded, in milliseconds.
    reads_gap_ms: u64,
    /// The same for writes.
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

impl Step {
    const fn kept(&self) -> bool {
        self.lost == 0 && self.unreadable == 0 && self.in_sync_after_ms.is_some()
    }
}

impl Drill {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let credentials = self.target.credentials()?;
        let (mut nodes, gateways) = match self.processes {
            Some(count) => Nodes::processes(count)?,
            None => (Nodes::containers(self.docker.clone(), self.project.clone()), self.target.gateways()),
        };
        let client = self.target.client_of(gateways, &credentials)?;
        if self.processes.is_none() {
            // If no gateway answers, this gives the same error as every command.
            client.status().await?;
        }
        self.whole(&client)
            .await
            .map_err(|why| Failure::Failed(format!("the cluster was not whole to begin with: {why}")))?;
        let gateways = client.status().await?.nodes.iter().map(|node| node.url.clone()).collect();
        let client = self.target.client_of(gateways, &credentials)?;
        note(&format!("loading {} keys of {} bytes", self.keys, self.size));
        let mut signals = Signals::new()?;
        let probe = Probe::start(client.clone(), self.size);
        let mut steps = Vec::new();
        let mut done = tokio::select! {
            done = async {
                probe.load(self.keys).await?;
                self.steps(&client, &probe, &mut nodes, &mut steps).await
            } => done,
            () = signals.next() => Err(Failure::Failed("interrupted".to_owned())),
        };
        probe.stop().await;
        if done.is_err() {
            done = nodes.repair().and(done);
        }
        nodes.end();
        let told = if steps.is_empty() { Ok(()) } else { self.report(&steps) };
        done.and(told)
    }

    async fn steps(
        &self,
        client: &Client,
        probe: &Probe,
        nodes: &mut Nodes,
        steps: &mut Vec<Step>,
    ) -> Result<(), Failure> {
        let (names, leader) = members(client).await?;
        if minority(names.len()) == 0 {
            return Err(Failure::Failed("a drill needs three nodes: of fewer none can fail".to_owned()));
        }
        let followers = names.iter().rev().filter(|name| **name != leader);
        let killed: Vec<String> = followers.take(minority(names.len())).cloned().collect();
        steps.push(self.step(client, probe, nodes, Fault::Kill, &killed).await?);
        for fault in [Fault::Pause, Fault::CutOff] {
            if matches!(fault, Fault::CutOff) && !nodes.can_cut_off() {
                note("skipped: processes on loopback have no network of their own to be cut off from");
                continue;
            }
            let (names, leader) = members(client).await?;
            let one: Vec<String> = names.into_iter().filter(|name| *name != leader).take(1).collect();
            steps.push(self.step(client, probe, nodes, fault, &one).await?);
        }
        let (names, leader) = members(client).await?;
        // As many again, this time with the leader.
        let others = names.iter().filter(|name| **name != leader).take(minority(names.len()).saturating_sub(1));
        let killed: Vec<String> = std::iter::once(&leader).chain(others).cloned().collect();
        steps.push(self.step(client, probe, nodes, Fault::Kill, &killed).await?);
        Ok(())
    }

    async fn step(
        &self,
        client: &Client,
        probe: &Probe,
        nodes: &mut Nodes,
        fault: Fault,
        which: &[String],
    ) -> Result<Step, Failure> {
        let verb = match fault {
            Fault::Kill => "kill",
            Fault::Pause => "pause",
            Fault::CutOff => "cut off",
        };
        let mut step = Step { step: format!("{verb} {}", which.join(", ")), ..Step::default() };
        note(&step.step);
        probe.begin();
        nodes.harm(fault, which)?;
        if !matches!(fault, Fault::Kill) {
            tokio::time::sleep(AWAY).await;
        }
        let compared = probe.compare(self.keys).await;
        nodes.repair()?;
        step.in_sync_after_ms = self.whole(client).await.ok().map(|time| time.as_millis() as u64);
        let again = probe.compare(self.keys).await;
        (step.reads_gap_ms, step.writes_gap_ms) = probe.gaps();
        (step.reads_failed, step.writes_failed) = probe.failures();
        step.compared = compared.compared + again.compared;
        step.lost = compared.lost + again.lost;
        step.unreadable = compared.unreadable + again.unreadable;
        note(&format!("{}: {} of {} compared values lost", step.step, step.lost, step.compared));
        Ok(step)
    }

    /// Waits until every node takes part and every partition is full. Returns how long that took, or why it didn't happen.
    async fn whole(&self, client: &Client) -> Result<Duration, String> {
        let start = Instant::now();
        loop {
            let missing = match client.status().await {
                Ok(status) => match missing(&status) {
                    None => return Ok(start.elapsed()),
                    Some(missing) => missing,
                },
                Err(error) => error.to_string(),
            };
            if start.elapsed() >= self.patience {
                return Err(missing);
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
    }

    fn report(&self, steps: &[Step]) -> Result<(), Failure> {
        let text = match self.json {
            true => serde_json::to_string_pretty(steps).map_err(|error| Failure::Failed(error.to_string()))?,
            false => table(steps).to_string(),
        };
        let mut output = Output::new();
        let told = output.line(text).and_then(|()| output.flush());
        match steps.iter().filter(|step| !step.kept()).count() {
            0 => told,
            broken => Err(Failure::Failed(format!("in {broken} of {} steps a promise was broken", steps.len()))),
        }
    }
}

/// How many of these nodes can die at once: the others need a majority.
const fn minority(nodes: usize) -> usize {
    nodes.saturating_sub(1) / 2
}

/// What a cluster lacks that isn't whole.
fn missing(status: &ClusterStatus) -> Option<String> {
    let takes_part =
        |node: &NodeStatus| node.voter && node.learning == 0 && matches!(node.role, Role::Leader | Role::Follower);
    let counts = status.partitions;
    if status.leader.is_none() {
        Some("it has no leader".to_owned())
    } else if let Some(node) = status.nodes.iter().find(|node| !takes_part(node)) {
        Some(format!("{} doesn't take part yet", node.name))
    } else if counts.total == 0 || counts.full < counts.total {
        Some(format!("{} of {} partitions have all copies", counts.full, counts.total))
    } else {
        None
    }
}

/// The names of all nodes, and the leader's.
async fn members(client: &Client) -> Result<(Vec<String>, String), Failure> {
    let status = client.status().await?;
    let leader = status.leader.ok_or_else(|| Failure::Failed("the cluster has no leader".to_owned()))?;
    Ok((status.nodes.into_iter().map(|node| node.name).collect(), leader))
}

fn table(steps: &[Step]) -> String {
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
        let good = || Step { in_sync_after_ms: Some(5), writes_failed: 3, ..Step::default() };
        assert!(good().kept());
        assert!(!Step { lost: 1, ..good() }.kept());
        assert!(!Step { unreadable: 1, ..good() }.kept());
        assert!(!Step { in_sync_after_ms: None, ..good() }.kept());
        assert!(table(&[good()]).contains("5 ms"));
    }

    #[test]
    fn the_survivors_of_a_kill_are_a_majority() {
        for nodes in 1..=9 {
            let left = nodes - minority(nodes);
            assert!(2 * left > nodes && 2 * (left - 1) <= nodes, "{left} of {nodes}");
        }
    }
}
