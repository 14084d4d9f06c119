//! Nodes that keep their data are stopped, killed and started at random moments, while a client writes.
//!
//! At most one node is killed in a round, because nothing is on disk while the cluster runs. Then all nodes run again,
//! and the cluster must serve or say why it doesn't. The drill does what it recommends. An acknowledged write may be
//! missing only if the cluster has reported its partition as lossy or lost, and waited for that decision.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use jumpgate_testing::processes::{Cluster, Process, Scratch, program, read};
use jumpgate_types::api::{AdminReport, ClusterStatus};
use jumpgate_types::base::Rng;

use super::report::{Row, Verdict};
use super::say;

/// How long the cluster has to serve again after a round, the operator's commands included.
const SERVES_WITHIN: Duration = Duration::from_secs(120);
/// How long a state lasts before the operator acts. Nodes that were told to stop end sooner, and founders start over.
const OPERATOR_WAITS_FOR: Duration = Duration::from_secs(8);
/// Keys of earlier rounds that are read after each round. All are read in the end.
const OLDER_KEYS_READ: usize = 50;

pub(crate) fn run(nodes: u16, rounds: usize, seed: u64) -> Row {
    let done =
        format!("{nodes} nodes with kept data stopped, killed and started at random moments, for {rounds} rounds");
    let mut row = Row::new("kept data", done, "every acknowledged write is there, or the cluster waits and says why");
    let folders = Scratch::new();
    let cluster = Cluster::prepare(nodes, |config| config.cluster.keep = Some(folders.file("{node}")));
    let processes = (0..nodes).map(|_| None).collect();
    let mut drill = Drill { cluster, processes, lives: 0, rng: Rng::new(seed), excused: BTreeMap::new(), waits: 0 };
    let mut written: Vec<(usize, String)> = Vec::new();
    drill.cure(0, &mut row);
    for round in 1..=rounds {
        let (acknowledged, steps) = drill.disturb_while_writing(round);
        let advice = drill.cure(round, &mut row);
        if row.verdict == Verdict::Broken {
            break;
        }
        let older = (0..OLDER_KEYS_READ.min(written.len())).map(|_| drill.rng.below(written.len() as u64) as usize);
        let mut checked: Vec<(usize, String)> = older.map(|nth| written[nth].clone()).collect();
        checked.extend(acknowledged.iter().map(|key| (round, key.clone())));
        let lost = drill.count_lost(&checked);
        say(&format!("round {round}: {}; {} acknowledged, {lost} lost{advice}", steps.join(", "), acknowledged.len()));
        row.require(lost == 0, Verdict::Broken, || format!("round {round} lost writes: {}", steps.join(", ")));
        written.extend(acknowledged.into_iter().map(|key| (round, key)));
    }
    if drill.serves() {
        row.lost = drill.count_lost(&written);
    }
    (row.acknowledged, row.reads) = (written.len() as u64, written.len() as u64);
    row.require(row.lost == 0, Verdict::Broken, || "writes are missing without a report".to_owned());
    row.notes.push(format!("the cluster waited for an operator {} times", drill.waits));
    row
}

struct Drill {
    /// Only for the configuration and the gateways.
    cluster: Cluster,
    /// Each process, and whether it was told to stop.
    processes: Vec<Option<(Process, bool)>>,
    lives: usize,
    rng: Rng,
    /// The last round in which each partition was reported as lossy or lost.
    excused: BTreeMap<u64, usize>,
    waits: usize,
}

impl Drill {
    /// Returns the acknowledged keys, and what was done.
    fn disturb_while_writing(&mut self, round: usize) -> (Vec<String>, Vec<String>) {
        let mut clients: Vec<_> = (0..self.processes.len()).map(|node| self.cluster.http(node)).collect();
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let (mut acknowledged, nodes) = (Vec::new(), clients.len());
                for nth in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    let key = format!("kept/{round}/{nth}");
                    let answer = clients[nth % nodes].ask(&format!("PUT /v1/kv/{key}?timeout=200ms"), key.as_bytes());
                    acknowledged.extend(answer.is_ok_and(|answer| matches!(answer.status, 200..300)).then_some(key));
                    thread::sleep(Duration::from_millis(5));
                }
                acknowledged
            });
            let mut may_kill = true;
            let steps = (0..2 + self.rng.below(4)).map(|_| self.disturb(&mut may_kill)).collect();
            is_over.store(true, Ordering::Relaxed);
            (writer.join().expect("the writer doesn't panic"), steps)
        })
    }

    fn disturb(&mut self, may_kill: &mut bool) -> String {
        // A founding takes about a second with these times, and a stop up to five.
        let most = [100, 1000, 1000, 2500][self.rng.below(4) as usize];
        let pause = self.rng.duration(Duration::from_millis(most));
        thread::sleep(pause);
        let node = self.rng.below(self.processes.len() as u64) as usize;
        let done = match self.rng.below(8) {
            0..=2 => {
                self.each(Self::tell_to_stop);
                let told = Instant::now();
                while told.elapsed() < OPERATOR_WAITS_FOR && (0..self.processes.len()).any(|node| self.runs(node)) {
                    thread::sleep(Duration::from_millis(20));
                }
                self.each(Self::start);
                "all restarted".to_owned()
            }
            3 => {
                self.each(Self::tell_to_stop);
                "all told to stop".to_owned()
            }
            4 | 5 if std::mem::take(may_kill) => {
                self.processes[node] = None;
                format!("n{} killed", node + 1)
            }
            6 => {
                self.tell_to_stop(node);
                format!("n{} told to stop", node + 1)
            }
            _ => {
                self.each(Self::start);
                "ended nodes started".to_owned()
            }
        };
        format!("after {} ms {done}", pause.as_millis())
    }

    /// Does something to every node, at once or one after the other.
    fn each(&mut self, act: fn(&mut Self, usize)) {
        let (nodes, most) = (self.processes.len(), [0, 0, 1200][self.rng.below(3) as usize]);
        let first = self.rng.below(nodes as u64) as usize;
        for nth in 0..nodes {
            act(self, (first + nth) % nodes);
            thread::sleep(self.rng.duration(Duration::from_millis(most)));
        }
    }

    fn runs(&mut self, node: usize) -> bool {
        self.processes[node].as_mut().is_some_and(|(process, _)| process.is_running())
    }

    /// A second signal would be another kill.
    fn tell_to_stop(&mut self, node: usize) {
        if self.runs(node)
            && let Some((process, is_told @ false)) = &mut self.processes[node]
        {
            process.signal("TERM");
            *is_told = true;
        }
    }

    fn start(&mut self, node: usize) {
        if !self.runs(node) {
            self.lives += 1;
            let name = format!("n{}-{}", node + 1, self.lives);
            self.processes[node] =
                Some((Process::start(self.cluster.command(node), self.cluster.scratch(), &name), false));
        }
    }

    fn serves(&self) -> bool {
        let is_whole = |status: ClusterStatus| {
            let has_copies = status.partitions.total > 0 && status.partitions.full == status.partitions.total;
            status.quorum && has_copies && status.nodes.iter().all(|node| node.voter && node.in_sync > 0)
        };
        let is_filled = |node| self.cluster.http(node).ask("GET /readyz/copies", b"").is_ok_and(|it| it.status == 200);
        let stay = self.processes.iter().all(|process| matches!(process, Some((_, false))));
        stay && (0..self.processes.len())
            .all(|node| is_filled(node) && self.cluster.try_status(node).is_some_and(is_whole))
    }

    /// Starts all nodes, and does what the cluster recommends until it serves. Returns what that was.
    fn cure(&mut self, round: usize, row: &mut Row) -> String {
        let (begun, mut acted_at, mut advice) = (Instant::now(), Instant::now(), String::new());
        loop {
            let lives = self.lives;
            (0..self.processes.len()).for_each(|node| self.start(node));
            if self.serves() {
                return advice;
            } else if begun.elapsed() > SERVES_WITHIN {
                let logs: Vec<String> = self.processes.iter().flatten().map(|(process, _)| process.log()).collect();
                say(&logs.join("\n"));
                row.require(false, Verdict::Broken, || format!("round {round}: it doesn't serve, and no advice helps"));
                return advice;
            } else if lives != self.lives {
                acted_at = Instant::now();
            } else if acted_at.elapsed() > OPERATOR_WAITS_FOR
                && let Some(done) = self.follow_advice(round)
            {
                (advice, acted_at) = (format!("{advice}; {done}"), Instant::now());
                self.waits += 1;
            }
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Does what any node recommends, and returns what that was.
    fn follow_advice(&mut self, round: usize) -> Option<String> {
        let node = self.rng.below(self.processes.len() as u64) as usize;
        let status = self.cluster.http(node).ask("GET /v1/cluster", b"").ok().filter(|it| it.status == 200)?.json();
        let numbers =
            |list: &serde_json::Value| list.as_array().into_iter().flatten().filter_map(|it| it.as_u64()).collect();
        let mut reported: Vec<u64> = numbers(&status["lost"]);
        let why = status["kept"]["waiting"].as_str().unwrap_or_default();
        let command = match why.rsplit_once("jumpgate ") {
            // Without a leader, it only waits for nodes that are starting.
            Some((_, command)) if status["leader"].is_string() => command,
            _ if !reported.is_empty() && status["quorum"] == true => "accept-loss",
            _ if status["partitions"]["total"] != 0 && status["quorum"] == false => {
                self.tell_to_stop(node);
                return Some(format!("n{} had no quorum, and was stopped too", node + 1));
            }
            _ => return None,
        };
        let mut asked = program(&command.split(' ').collect::<Vec<_>>());
        let ran = asked.args(["--yes", "--json", "--url", &self.cluster.config.nodes[node].advertise]).output().ok()?;
        let report: AdminReport = serde_json::from_slice(&ran.stdout).ok()?;
        reported
            .extend(report.recovered.iter().flat_map(|it| it.lossy.iter().chain(&it.lost)).map(|it| u64::from(*it)));
        self.excused.extend(reported.iter().map(|partition| (*partition, round)));
        Some(format!("jumpgate {command}, for {} partitions", reported.len()))
    }

    /// How many of these keys, each with its round, are missing without a report.
    fn count_lost(&self, keys: &[(usize, String)]) -> u64 {
        let mut client = self.cluster.http(0);
        let is_lost = |(round, key): &&(usize, String)| {
            if read(&mut client, key).is_some_and(|value| value == key.as_bytes()) {
                return false;
            }
            let partition =
                client.ask(&format!("GET /v1/locate/{key}"), b"").ok().and_then(|it| it.json()["partition"].as_u64());
            partition.and_then(|partition| self.excused.get(&partition)).is_none_or(|reported| reported < round)
        };
        keys.iter().filter(is_lost).count() as u64
    }
}
