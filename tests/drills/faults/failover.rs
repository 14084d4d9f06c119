//! How long writes stop if a node dies or stands still.
//!
//! One cluster goes through many trials. Each trial kills or pauses the leader or another node, while clients write and
//! read at all nodes. From that moment each survivor gets a write every 10 ms for keys whose primary is gone, and one
//! for other keys. Each is a request on its own connection. T is the time from the fault to the first acknowledgement.
//! Then the node returns. The trial ends when everything is in sync and every key was read again.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use jumpgate_core::placement;
use jumpgate_testing::history::{History, Outcome};
use jumpgate_testing::http::Http;
use jumpgate_testing::load;
use jumpgate_testing::processes::until;
use jumpgate_types::base::{Options, PartitionId, Slot, SlotSet};

use super::report::{Row, Times};
use super::stage::{NODES, PARTITIONS, Settings, Stage, partition_of};
use super::{Fault, say};

const PROBE_EVERY: Duration = Duration::from_millis(10);
/// The longest time that is measured for a failover.
const PROBE_FOR: Duration = Duration::from_secs(10);
const PROBE_DEADLINE: Duration = Duration::from_secs(5);
/// How long a paused node may take to send its late answers, before everything is judged.
const AFTERMATH: Duration = Duration::from_millis(300);
/// The required T at default settings.
const BOUNDS_MS: [(&str, u128); 2] = [("median", 130), ("p99", 250)];

/// How long partitions may take to return to their target primaries once everything is in sync.
const BACK_WITHIN: Duration = Duration::from_secs(30);

/// The primary of each partition if nothing has gone wrong for a while: its first owner.
pub(crate) struct Primaries {
    nodes: usize,
    of: Vec<usize>,
}

impl Primaries {
    pub(crate) fn targets() -> Self {
        Self::targets_of(NODES)
    }

    /// The primaries of a cluster with so many nodes.
    pub(crate) fn targets_of(nodes: usize) -> Self {
        let copies = Options::replicas_auto(nodes);
        let first = |partition| placement::owners(PartitionId(partition), SlotSet::first(nodes), copies).primary();
        let of = (0..PARTITIONS).map(|partition| first(partition).map_or(0, Slot::index)).collect();
        Self { nodes, of }
    }

    /// Whether each node leads as many partitions as it reports.
    fn agree(&self, counts: &[u32]) -> bool {
        (0..self.nodes).all(|node| count(self, node) == counts[node] as usize)
    }

    pub(crate) fn of(&self, key: &str) -> usize {
        self.of[partition_of(key).index()]
    }
}

pub(crate) fn owners(partition: u16) -> Vec<usize> {
    placement::owners(PartitionId(partition), SlotSet::first(NODES), 2).iter().map(Slot::index).collect()
}

/// The measurements of all trials.
#[derive(Default)]
struct Measurements {
    affected: Vec<Duration>,
    others: Vec<Duration>,
    settled: Vec<Duration>,
}

pub(crate) fn run(trials: usize, fault: Fault, pause: Duration, seed: u64) -> Row {
    let (name, what) = match fault {
        Fault::Kill => ("kill the leader", "SIGKILL".to_owned()),
        Fault::Primary => ("kill a primary", "SIGKILL, not of the leader".to_owned()),
        Fault::Pause => ("pause the leader", format!("SIGSTOP for {pause:?}, readers attached")),
    };
    let bar = "T: median ≤ 130, p99 ≤ 250; 0 lost, 0 stale";
    let mut row = Row::new(name, format!("{what}; {trials} trials"), bar);
    let settings = Settings { pinned: fault == Fault::Pause, ..Settings::light(seed) };
    let (mut stage, primaries, mut measurements) =
        (Stage::set(&settings), Primaries::targets(), Measurements::default());
    for trial in 0..trials {
        measurements.settled.push(settle(&stage, &primaries));
        let [affected, others] = one_trial(&mut stage, &primaries, fault, pause, trial);
        let millis = |time: Option<Duration>| time.map_or("?".to_owned(), |time| format!("{} ms", time.as_millis()));
        say(&format!(
            "{name}, trial {} of {trials}: keys of the victim {}, other keys {}",
            trial + 1,
            millis(affected),
            millis(others)
        ));
        measurements.affected.extend(affected);
        measurements.others.extend(others);
    }
    row.require_times(Times::of("keys of the victim", measurements.affected), &BOUNDS_MS);
    row.times.extend(Times::of("other keys", measurements.others));
    row.times.extend(Times::of("from whole to every partition led by its target", measurements.settled));
    stage.end(&mut row);
    row
}

/// Waits until everything is in sync and every partition is led by its target. Returns how long that took.
pub(crate) fn settle(stage: &Stage, primaries: &Primaries) -> Duration {
    let begin = Instant::now();
    stage.cluster.wait_until_whole();
    let is_back = || {
        let counts: Vec<u32> = stage.cluster.try_status(0)?.nodes.iter().map(|node| node.primaries).collect();
        primaries.agree(&counts).then_some(())
    };
    until("all partitions are led by their targets", || {
        assert!(begin.elapsed() < BACK_WITHIN, "after {BACK_WITHIN:?} some partitions aren't led by their targets");
        is_back()
    });
    begin.elapsed()
}

fn one_trial(
    stage: &mut Stage,
    primaries: &Primaries,
    fault: Fault,
    pause: Duration,
    trial: usize,
) -> [Option<Duration>; 2] {
    let leader = stage.cluster.leader();
    // The node with more primaries, so that keys for it are found fast.
    let busiest = (0..NODES).filter(|node| *node != leader).max_by_key(|node| count(primaries, *node));
    let victim = if fault == Fault::Primary { busiest.unwrap_or(leader) } else { leader };
    let survivors: Vec<u16> = (0..NODES).filter(|node| *node != victim).map(|node| stage.cluster.port(node)).collect();
    let at = Instant::now();
    let measure = |stage: &Stage| probe(&stage.history, &survivors, trial, at, |key| primaries.of(key) == victim);
    let times = if fault == Fault::Pause {
        let times = stage.pause_while(victim, || {
            let times = measure(stage);
            thread::sleep((at + pause).saturating_duration_since(Instant::now()));
            times
        });
        thread::sleep(AFTERMATH);
        times
    } else {
        stage.cluster.kill(&[victim]);
        let times = measure(stage);
        stage.cluster.spawn(victim);
        times
    };
    stage.cluster.wait_until_whole();
    stage.check_keys(false);
    times
}

fn count(primaries: &Primaries, node: usize) -> usize {
    primaries.of.iter().filter(|primary| **primary == node).count()
}

/// Sends probes until a write of either kind was acknowledged. Returns the times since the fault.
pub(crate) fn probe(
    history: &Arc<History>,
    survivors: &[u16],
    trial: usize,
    at: Instant,
    is_affected: impl Fn(&str) -> bool,
) -> [Option<Duration>; 2] {
    let (tell, told) = mpsc::channel();
    let is_affected = &is_affected;
    let keys = |affected: bool| {
        let names = (0..).map(move |nth| format!("probe/{trial}/{nth}"));
        names.filter(move |key| is_affected(key) == affected)
    };
    let (mut affected_keys, mut other_keys) = (keys(true), keys(false));
    let mut first: [Option<Duration>; 2] = [None, None];
    for sent in 1.. {
        for &port in survivors {
            let affected_key = affected_keys.next();
            for (kind, key) in [(0, affected_key), (1, other_keys.next())] {
                let Some(key) = key.filter(|_| first[kind].is_none()) else { continue };
                let (entry, history, tell) = (history.open(key), Arc::clone(history), tell.clone());
                thread::spawn(move || {
                    let Some(number) = history.begin_write(&entry) else { return };
                    let outcome = load::write(&mut Http::new(port), &entry.key, number, PROBE_DEADLINE);
                    let ended = at.elapsed();
                    history.end_write(&entry, outcome);
                    if matches!(outcome, Outcome::Acknowledged { .. }) {
                        let _ = tell.send((kind, ended));
                    }
                });
            }
        }
        let next = at + PROBE_EVERY * sent;
        while let Ok((kind, ended)) = told.recv_timeout(next.saturating_duration_since(Instant::now())) {
            first[kind] = Some(first[kind].map_or(ended, |first| first.min(ended)));
        }
        let is_over = first.iter().all(Option::is_some);
        if is_over || at.elapsed() > PROBE_FOR {
            break;
        }
    }
    // Probes that are still under way are judged, too, so they have to end first.
    drop(tell);
    until("all probes have ended", || {
        told.try_recv().is_err_and(|end| end == mpsc::TryRecvError::Disconnected).then_some(())
    });
    first.map(|first| Some(first.unwrap_or(PROBE_FOR)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(primaries: &Primaries) -> Vec<u32> {
        (0..NODES).map(|node| count(primaries, node) as u32).collect()
    }

    #[test]
    fn every_node_leads_and_every_leader_is_an_owner() {
        let primaries = Primaries::targets();
        let mut said = counts(&primaries);
        assert!(said.iter().all(|count| *count > 0) && primaries.agree(&said));
        said[1] -= 1;
        assert!(!primaries.agree(&said), "one is led by another node");
        for (partition, primary) in primaries.of.iter().enumerate() {
            assert!(owners(partition as u16).contains(primary));
        }
    }
}
