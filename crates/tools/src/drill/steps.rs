//! The steps of a drill, and the checks around each: nothing is lost, and the cluster becomes healthy again.

use std::fs::File;
use std::io::{BufReader, BufWriter, Write as _};
use std::process::Command;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use jumpgate_client::client::Client;
use jumpgate_types::api::{ClusterStatus, NodeStatus, Role};
use tokio::time::sleep;

use super::probe::{self, Probe, Workload};
use super::{Drill, Error, Row, WorkFolder};
use crate::Failure;
use crate::harness::{Fault, Nodes, Process, Processes, Signal, run};
use crate::output::note;
use crate::target::Login;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the others may take to notice a fault.
const NOTICED_WITHIN: Duration = Duration::from_secs(4);
/// After a restart, the status from before it must not count.
const STATUS_AGE_MAX: Duration = Duration::from_secs(2);

/// The scripts in `deploy/` describe them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Step {
    Kill,
    Pause,
    Cut,
    Leader,
    LeadersHalf,
    Roll,
    RollDrain,
    Scale,
    Recreate,
    Upgrade,
    UpgradeOnce,
}

/// A drill in progress.
pub(super) struct Runner<'a> {
    pub drill: &'a Drill,
    pub work: &'a WorkFolder,
    pub nodes: Nodes,
    pub gateways: Vec<String>,
    pub probe: Probe,
    pub rows: Vec<Row>,
    /// The file that every comparison reads, too.
    pub file: Option<Vec<u8>>,
    pub client: Client,
    /// The clients that all have to see a healthy cluster.
    observers: Vec<Client>,
    /// The fault that isn't repaired yet.
    fault: Option<(Fault, Vec<String>)>,
}

impl<'a> Runner<'a> {
    /// Waits for a healthy cluster, and starts the probes.
    pub(super) async fn start(
        drill: &'a Drill,
        work: &'a WorkFolder,
        nodes: Nodes,
        mut gateways: Vec<String>,
        credentials: &Login,
    ) -> Result<Self, Failure> {
        let client_of = |urls: &[String]| drill.target.client_of(urls.to_vec(), credentials);
        let groups = gateways.chunks(if drill.is_strict() { 1 } else { gateways.len() });
        let mut observers = groups.map(client_of).collect::<Result<Vec<_>, _>>()?;
        let healthy = until_healthy(drill, &observers).await;
        healthy.map_err(|why| Failure::Failed(format!("the cluster was not whole to begin with: {why}")))?;
        let (keys, loaded_bytes, run) = (drill.keys, drill.size, rand::random());
        let mut workload = Workload { run, keys, loaded_bytes, live_bytes: 5, timeout: drill.target.timeout };
        if !drill.is_strict() {
            gateways = observers[0].status().await?.nodes.into_iter().map(|node| node.url).collect();
            observers = vec![client_of(&gateways)?];
            (workload.live_bytes, workload.timeout) = (drill.size, Duration::from_secs(2));
        }
        let client = client_of(&gateways)?;
        let probe = Probe::start(&client, workload);
        Ok(Self { drill, work, nodes, gateways, probe, rows: Vec::new(), file: None, client, observers, fault: None })
    }

    pub(super) async fn run(&mut self) -> Result<(), Error> {
        self.load().await?;
        let steps = match &self.drill.script.steps[..] {
            [] => &[Step::Kill, Step::Pause, Step::Cut, Step::LeadersHalf],
            steps => steps,
        };
        for &step in steps {
            self.step(step).await?;
        }
        Ok(())
    }

    async fn load(&self) -> Result<(), Error> {
        let workload = self.probe.workload;
        note(&format!("loading {} keys of {} bytes", workload.keys, workload.loaded_bytes));
        if !self.drill.is_strict() {
            return Ok(probe::load(&self.client, workload).await?);
        }
        let path = self.work.path()?.join("import");
        let mut input = BufWriter::new(File::create(&path)?);
        // One more, which is deleted and has to stay deleted.
        (0..=workload.keys).try_for_each(|number| writeln!(input, "{}", workload.loaded(number).line()))?;
        input.flush()?;
        run(self.jumpgate(&["import"])?.arg(path))?;
        run(&mut self.jumpgate(&["delete", &workload.loaded(workload.keys).key])?)?;
        let mut row = Row::default();
        self.compare(&mut row).await?;
        if row.lost == 0 { Ok(()) } else { Err("what was exported isn't what was imported".into()) }
    }

    async fn step(&mut self, step: Step) -> Result<(), Error> {
        let status = self.client.status().await?;
        let leader = status.leader.ok_or("the cluster has no leader")?;
        let members = status.nodes.into_iter().filter(|node| !node.outside).map(|node| node.name);
        let followers: Vec<String> = members.filter(|name| *name != leader).collect();
        // The survivors have to be a majority.
        let minority = followers.len() / 2;
        let last_first: Vec<String> = followers.iter().rev().cloned().collect();
        // Commands ask the first gateway, which should be among those that notice a fault.
        let (victims, cut) = if self.drill.is_strict() { (&last_first, 1) } else { (&followers, 0) };
        match step {
            Step::Roll | Step::RollDrain => self.roll(step == Step::RollDrain).await,
            Step::Scale => self.scale().await,
            Step::Recreate => self.recreate().await,
            Step::Upgrade | Step::UpgradeOnce => self.upgrade(step == Step::UpgradeOnce).await,
            _ if minority == 0 => Err("a drill needs three nodes: of fewer none can fail".into()),
            Step::Kill => self.fault(Fault::Kill, last_first[..minority].to_vec()).await,
            Step::Pause => self.fault(Fault::Pause, victims[..1].to_vec()).await,
            Step::Cut if self.nodes.can_cut_off() => self.fault(Fault::CutOff, victims[cut..=cut].to_vec()).await,
            Step::Cut => {
                note("skipped: processes on loopback have no network of their own to be cut off from");
                Ok(())
            }
            Step::Leader => self.fault(Fault::Kill, vec![leader]).await,
            Step::LeadersHalf => self.fault(Fault::Kill, [&[leader], &victims[..minority - 1]].concat()).await,
        }
    }

    /// Causes a fault and repairs it. The records are compared during it and after it.
    pub(super) async fn fault(&mut self, fault: Fault, names: Vec<String>) -> Result<(), Error> {
        let verb = match fault {
            Fault::Kill => "kill",
            Fault::Pause => "pause",
            Fault::CutOff => "cut off",
        };
        let mut row = self.begin(&format!("{verb} {}", names.join(", ")));
        self.fault = Some((fault, names.clone()));
        self.nodes.inject(fault, &names)?;
        if fault != Fault::Kill {
            sleep(self.drill.script.away).await;
        }
        if self.drill.is_strict() {
            let client = self.client.clone().with_timeout(NOTICED_WITHIN);
            let noticed = async || check_health(&client, true).await.err().ok_or("no node has noticed it".into());
            poll(NOTICED_WITHIN, noticed).await.map_err(|why| format!("{}: {why}", row.step))?;
        }
        self.compare(&mut row).await?;
        self.repair()?;
        self.finish(row).await
    }

    /// Undoes the present fault, if there is one.
    pub(super) fn repair(&mut self) -> Result<(), Error> {
        Ok(self.fault.take().map_or(Ok(()), |(fault, names)| self.nodes.repair(fault, &names))?)
    }

    async fn roll(&mut self, drains: bool) -> Result<(), Error> {
        let row = self.begin(if drains { "restart all in turn, each drained" } else { "restart all in turn" });
        match self.nodes {
            Nodes::Processes(_) => self.restart_processes(drains).await?,
            Nodes::Containers(_) => self.restart_containers(drains, None)?,
        }
        self.finish_planned(row).await
    }

    /// Restarts all processes in turn, each after the previous one is in sync.
    pub(super) async fn restart_processes(&mut self, drains: bool) -> Result<(), Error> {
        for name in self.processes()?.names.clone() {
            if drains {
                let drain = self.jumpgate(&["node", "drain", &name, "--yes", "--wait"])?;
                let mut drain = Process::start(drain, self.work.path()?, "drain")?;
                let drained = async || drain.exit_status().ok_or(format!("{name} still holds copies").into());
                if !poll(self.drill.patience, drained).await?.success() {
                    return Err(drain.log().into());
                }
            }
            self.restart(&name).await?;
            if drains {
                self.add(&name).await?;
            }
            self.until_healthy().await.map_err(|why| format!("after the restart of {name}: {why}"))?;
        }
        Ok(())
    }

    /// Stops a process in order, and starts it again.
    pub(super) async fn restart(&mut self, name: &str) -> Result<(), Error> {
        let timeout = self.drill.patience;
        let process = self.processes()?.process(name)?;
        process.send(Signal::TERM)?;
        poll(timeout, async || process.exit_status().ok_or(format!("{name} doesn't stop").into())).await?;
        self.processes()?.start(name)?;
        sleep(STATUS_AGE_MAX).await;
        Ok(())
    }

    /// Adds a node to the cluster, as soon as that is accepted.
    pub(super) async fn add(&self, name: &str) -> Result<(), Error> {
        let mut add = self.jumpgate(&["node", "add", name, "--yes"])?;
        poll(self.drill.patience, async || Ok(run(&mut add)?)).await.map(drop)
    }

    pub(super) fn processes(&mut self) -> Result<&mut Processes, Error> {
        match &mut self.nodes {
            Nodes::Processes(processes) => Ok(processes),
            Nodes::Containers(_) => Err("this step needs processes".into()),
        }
    }

    /// A command of the program for this cluster. It takes its credentials from the environment.
    pub(super) fn jumpgate(&self, arguments: &[&str]) -> Result<Command, Error> {
        let mut command = Command::new(self.drill.program()?);
        command.args(arguments).env("JUMPGATE_URL", self.gateways.join(","));
        Ok(command)
    }

    pub(super) fn begin(&self, step: &str) -> Row {
        note(step);
        self.probe.reads.reset();
        self.probe.writes.reset();
        Row { step: step.to_owned(), ..Row::default() }
    }

    /// Waits for a healthy cluster, compares the records, and adds the row to the report.
    pub(super) async fn finish(&mut self, mut row: Row) -> Result<(), Error> {
        row.in_sync_after_ms = self.until_healthy().await.ok().map(|time| time.as_millis() as u64);
        self.compare(&mut row).await?;
        let Probe { reads, writes, .. } = &self.probe;
        (row.reads_gap_ms, row.writes_gap_ms) = (reads.gap(), writes.gap());
        (row.reads_failed, row.writes_failed) = (reads.failed(), writes.failed());
        note(&format!("{}: {} of {} compared values lost", row.step, row.lost, row.compared));
        self.rows.push(row);
        Ok(())
    }

    /// Like [`Self::finish`], after an operation during which no write may fail.
    pub(super) async fn finish_planned(&mut self, row: Row) -> Result<(), Error> {
        self.finish(row).await?;
        match self.probe.writes.failed() {
            0 => Ok(()),
            failed => Err(format!("{failed} writes failed in a planned operation").into()),
        }
    }

    pub(super) async fn compare(&self, row: &mut Row) -> Result<(), Error> {
        let expected = self.probe.expected().await;
        let found = if self.drill.is_strict() {
            let (path, prefix) = (self.work.path()?.join("export"), self.probe.workload.prefix());
            run(self.jumpgate(&["export", "--timeout", "30s", "--prefix", &prefix])?.stdout(File::create(&path)?))?;
            probe::compare_export(BufReader::new(File::open(path)?), expected)?
        } else {
            probe::compare(&self.client, expected).await
        };
        row.compared += found.compared;
        row.lost += found.lost;
        row.unreadable += found.unreadable;
        if let Some(file) = &self.file {
            row.compared += 1;
            row.lost += u64::from(self.download_file()? != *file);
        }
        Ok(())
    }

    pub(super) async fn until_healthy(&self) -> Result<Duration, Error> {
        until_healthy(self.drill, &self.observers).await
    }
}

/// Repeats `attempt` until it succeeds. After `timeout` it returns the last error.
pub(super) async fn poll<T>(timeout: Duration, mut attempt: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Error> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Err(_) if start.elapsed() < timeout => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Returns how long it took until all observers saw a healthy cluster.
async fn until_healthy(drill: &Drill, observers: &[Client]) -> Result<Duration, Error> {
    let start = Instant::now();
    let all_agree = async || {
        for observer in observers {
            check_health(observer, drill.is_strict()).await?;
        }
        Ok(start.elapsed())
    };
    poll(drill.patience, all_agree).await
}

/// Fails unless every node takes part and every partition is full. The strict steps drain, add and remove nodes: for
/// them a drain has to be over, and nodes outside of the cluster don't count.
async fn check_health(client: &Client, is_strict: bool) -> Result<(), Error> {
    let answer = client.full_status().await?;
    let ClusterStatus { leader, nodes, partitions, .. } = answer.status;
    let takes_part = |node: &NodeStatus| {
        let votes = node.voter && node.learning == 0 && matches!(node.role, Role::Leader | Role::Follower);
        if is_strict { (votes || node.outside && node.learning == 0) && !node.draining } else { votes }
    };
    leader.ok_or("it has no leader")?;
    if let Some(node) = nodes.iter().find(|node| !takes_part(node)) {
        return Err(format!("{} doesn't take part yet", node.name).into());
    }
    if partitions.total == 0 || partitions.full < partitions.total {
        return Err(format!("{} of {} partitions have all copies", partitions.full, partitions.total).into());
    }
    if let Some(disk) = answer.journal.awaited_disks.first() {
        return Err(format!("the journal of {} has yet to write its new copies", disk.node).into());
    }
    Ok(())
}
