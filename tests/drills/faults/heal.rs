//! What clients notice while copies are made after a death, and while the node is filled when it returns.

use std::thread;
use std::time::{Duration, Instant};

use jumpgate_testing::processes::until;
use jumpgate_testing::statistics::Distribution;
use jumpgate_types::api::ClusterStatus;

use super::figures::fill;
use super::members::LOOK_EVERY;
use super::report::{Row, Times, Verdict};
use super::say;
use super::stage::{Settings, Stage};

const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 64 << 10;
/// How long writes are measured without faults.
const QUIET: Duration = Duration::from_secs(5);
/// Writes may take so many times as long.
const SLOWER_MAX: u32 = 2;

pub(crate) fn run(nodes: usize, mebibytes: usize, rounds: usize, seed: u64) -> Row {
    let done = format!(
        "{nodes} nodes, {mebibytes} MiB; {rounds} times one is killed, and is back when others hold its copies"
    );
    let mut row = Row::new("heal", done, "p99 of writes while copies are made ≤ 2 × quiet");
    let mut stage = Stage::set(&Settings { nodes, ..Settings::everywhere(seed) });
    let keys = (mebibytes << 20) / VALUE_BYTES;
    let stored = fill(&stage.cluster, 0..keys, KEY_BYTES, VALUE_BYTES);
    row.require(stored == keys, Verdict::Broken, || format!("only {stored} of {keys} values could be stored"));
    let (mut whole, mut fewer, mut elsewhere, mut back) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for round in 0..rounds {
        let victim = round % nodes;
        whole.push(quiet(&stage));
        stage.cluster.kill(&[victim]);
        // The failover itself is measured by another scenario.
        stage.wait_until_writable();
        elsewhere.push(while_filling(&stage, &format!("without n{}, others hold its copies", victim + 1)));
        fewer.push(quiet(&stage));
        stage.cluster.spawn(victim);
        back.push(while_filling(&stage, &format!("n{} has its copies again", victim + 1)));
        until("every partition is led by its target", || status(&stage).filter(|seen| seen.partitions.misplaced == 0));
    }
    let [whole, fewer, elsewhere, back] = [whole, fewer, elsewhere, back].map(Distribution::merged);
    let p99 = |times: &Distribution| times.percentile(99).unwrap_or_default();
    // With one node less, fewer processors do the same work. So compare with the slower of the two.
    let in_peace = p99(&whole).max(p99(&fewer));
    for (what, times) in [("while others are filled", &elsewhere), ("while it is filled", &back)] {
        let seen = p99(times);
        row.require(seen <= SLOWER_MAX * in_peace, Verdict::Missed, || {
            format!("the p99 of writes {what} is {seen:?}, in peace {in_peace:?}")
        });
    }
    let all = [("all nodes", whole), ("one less", fewer), ("others are filled", elsewhere), ("it is filled", back)];
    row.times.extend(all.iter().filter_map(|(what, times)| Times::of_distribution(&format!("writes, {what}"), times)));
    stage.end(&mut row);
    row
}

fn status(stage: &Stage) -> Option<ClusterStatus> {
    stage.cluster.running().first().and_then(|node| stage.cluster.try_status(*node))
}

fn quiet(stage: &Stage) -> Distribution {
    thread::sleep(Duration::from_secs(1));
    stage.load.take_latencies();
    thread::sleep(QUIET);
    stage.load.take_latencies()
}

/// The times of writes from the first copy that is being made until none is.
fn while_filling(stage: &Stage, what: &str) -> Distribution {
    let is_filling = |status: &ClusterStatus| status.nodes.iter().any(|node| node.learning > 0);
    until("copies are being made", || status(stage).filter(is_filling));
    stage.load.take_latencies();
    let begin = Instant::now();
    until(what, || {
        thread::sleep(LOOK_EVERY);
        status(stage).filter(|status| !is_filling(status))
    });
    say(&format!("{what} after {} ms", begin.elapsed().as_millis()));
    stage.load.take_latencies()
}
