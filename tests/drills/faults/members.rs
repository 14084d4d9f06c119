//! Nodes join and leave a cluster that has data and clients.
//!
//! Three nodes become six and three again, one at a time. Several rounds measure what moves, and how long writes take
//! meanwhile. In a last round a process is killed in the middle of each move: the node that joins or leaves, an old
//! one, or the leader.
//!
//! In the ideal case a joining node gets its share of all copies, and nothing else moves. If the number of copies
//! rises, the new ones are made. The moved data is compared with the plan (`jumpgate plan`), and the plan with the
//! ideal.

use std::collections::BTreeMap;
use std::mem;
use std::thread;
use std::time::{Duration, Instant};

use jumpgate_core::placement::{PlacementMap, Plan};
use jumpgate_testing::load::Grouping;
use jumpgate_testing::processes::until;
use jumpgate_testing::statistics::Distribution;
use jumpgate_types::api::ClusterStatus;
use jumpgate_types::base::{Options, SlotSet};

use super::failover::{Primaries, settle};
use super::figures::{fill, name_of};
use super::report::{Row, Times, Verdict};
use super::say;
use super::stage::{PARTITIONS, Settings, Stage, partition_of};
use super::steal::{STEAL_MAX, Ticks};

const FIRST: usize = 3;
const MOST: usize = 6;
const WATCHED: u16 = 48;
const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 8 << 10;
/// Roughly what a record takes on the network beside its key and value.
const OVERHEAD_BYTES: u64 = 96;
/// How long writes are measured without changes, before and after each one.
const QUIET: Duration = Duration::from_secs(10);
/// How often that is repeated if the machine's host is busy.
const QUIET_TRIES: usize = 4;
/// The pause between two requests for the status. It is computed from the whole table, so more of them would be a load.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How much more than planned may move, in per cent.
const SURPLUS_MAX: f64 = 5.0;
/// How much more than ideal may be planned if the number of copies stays the same; `placement::Plan` says why. (If it
/// changes, a partition may get other owners.)
const PLANNED_SURPLUS_MAX: f64 = 7.0;
/// Writes may take so many times as long.
const SLOWER_MAX: f64 = 2.0;

/// The node that is killed in the middle of a move.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Victim {
    None,
    /// The node that joins or leaves.
    Itself,
    /// Another node, not the leader.
    Old,
    Leader,
}

/// A change from one number of nodes to the next.
#[derive(Clone, Copy)]
struct Change {
    before: usize,
    after: usize,
    victim: Victim,
}

impl Change {
    /// The node that joins or leaves.
    fn node(&self) -> usize {
        self.before.max(self.after) - 1
    }

    fn name(&self) -> String {
        let killed = match self.victim {
            Victim::None => String::new(),
            Victim::Itself => format!(", n{} killed", self.node() + 1),
            Victim::Old => ", an old node killed".to_owned(),
            Victim::Leader => ", the leader killed".to_owned(),
        };
        format!("{} to {} nodes{killed}", self.before, self.after)
    }

    /// Copies of keys that the plan moves, the fewest possible, and those on the node that joins or leaves.
    fn keys(&self, keys: usize) -> (u64, f64, f64) {
        let copies = |nodes| Options::replicas_auto(nodes);
        let map = |nodes| PlacementMap::derive(PARTITIONS, SlotSet::first(nodes), copies(nodes));
        let plan = Plan::between(&map(self.before), &map(self.after));
        let mut made = vec![0u64; usize::from(PARTITIONS)];
        plan.moves.iter().for_each(|a_move| made[a_move.partition.index()] += 1);
        let of = |number| made[partition_of(&name_of(number, KEY_BYTES)).index()];
        let planned = (0..keys).map(of).sum();
        let further = f64::from(copies(self.after)) - f64::from(copies(self.before));
        let most = self.before.max(self.after);
        let share = f64::from(copies(most)) / most as f64;
        // A new node must get its share, and additional copies must be made. The copies of a leaving node must be
        // replaced, except for those that are no longer needed.
        let least = if self.after > self.before { share.max(further) } else { (share + further).max(0.0) };
        (planned, least * keys as f64, share * keys as f64)
    }
}

/// Runs `rounds` rounds without kills, and one with them.
pub(crate) fn run(mebibytes: usize, pause: Duration, rounds: usize, seed: u64) -> Row {
    let keys = (mebibytes << 20) / VALUE_BYTES;
    let load = format!("{WATCHED} writers, {pause:?} between two writes of each");
    let done = format!(
        "{FIRST} to {MOST} nodes and back, {mebibytes} MiB in {keys} keys, {load}, {rounds} times; again with kills"
    );
    let bar = "0 lost; moved keys within 5 % of the plan; p99 of writes while moving ≤ 2 × quiet, in the median of all rounds";
    let mut row = Row::new("members", done, bar);
    row.require(rounds > 0, Verdict::Skipped, || "no round in peace: what writes take wasn't judged".to_owned());
    for with_kills in [false, true] {
        let grouping = Grouping::Partitions(WATCHED);
        let settings = Settings { later: MOST - FIRST, grouping, pause, ..Settings::light(seed) };
        let mut stage = Stage::set(&settings);
        tell_all_of_all(&mut stage);
        let stored = fill(&stage.cluster, 0..keys, KEY_BYTES, VALUE_BYTES);
        row.require(stored == keys, Verdict::Broken, || format!("only {stored} of {keys} values could be stored"));
        row.acknowledged += stored as u64;
        let mut writes = Slowdowns { in_peace: Latencies::in_peace(&mut stage, &mut row, FIRST), of: BTreeMap::new() };
        let victims = if with_kills { [Victim::Itself, Victim::Old, Victim::Leader] } else { [Victim::None; 3] };
        for _ in 0..if with_kills { 1 } else { rounds } {
            let up = (FIRST..MOST).map(|nodes| (nodes, nodes + 1));
            let down = (FIRST..MOST).rev().map(|nodes| (nodes + 1, nodes));
            for ((before, after), victim) in up.chain(down).zip(victims.into_iter().cycle()) {
                carry_out(&mut stage, &mut row, Change { before, after, victim }, keys, &mut writes);
            }
        }
        writes.check(&mut row);
        let missing = count_missing(&stage, keys);
        row.lost += missing;
        row.require(missing == 0, Verdict::Broken, || format!("{missing} of {keys} values are gone"));
        stage.end(&mut row);
    }
    row
}

/// How long writes took during some time.
#[derive(Clone, Copy, Default)]
struct Latencies {
    p99: Duration,
    /// The share of the processors that the machine's host took meanwhile, in per cent.
    stolen: f64,
}

impl Latencies {
    /// Adds the times of writes since `before` to the row.
    fn enter(row: &mut Row, what: &str, writes: &Distribution, before: Ticks) -> Self {
        let stolen = Ticks::now().stolen_since(before);
        let p99 = writes.percentile(99).unwrap_or_default();
        say(&format!("{what}: p99 of writes {p99:?}; the machine's host took {stolen:.1} % of the processors"));
        row.times.extend(Times::of_distribution(what, writes));
        Self { p99, stolen }
    }

    /// Measures writes without changes, with so many nodes.
    fn in_peace(stage: &mut Stage, row: &mut Row, nodes: usize) -> Self {
        thread::sleep(Duration::from_secs(1));
        let mut seen = Self::default();
        for _ in 0..QUIET_TRIES {
            stage.load.take_latencies();
            let before = Ticks::now();
            thread::sleep(QUIET);
            let writes = stage.load.take_latencies();
            seen = Self::enter(row, &format!("writes in peace, {nodes} nodes"), &writes, before);
            if seen.stolen <= STEAL_MAX {
                break;
            }
        }
        seen
    }
}

/// How many times as long writes took during each change, with one figure for each round.
///
/// They are compared with the time directly before and after the change. A few minutes later the machine may be half as
/// fast.
struct Slowdowns {
    /// The last measurement without changes.
    in_peace: Latencies,
    of: BTreeMap<String, Vec<f64>>,
}

impl Slowdowns {
    /// Compares nothing if the machine's host was busy.
    fn enter(&mut self, what: &str, seen: Latencies, afterwards: Latencies) {
        let before = mem::replace(&mut self.in_peace, afterwards);
        let times = seen.p99.as_secs_f64() / before.p99.max(afterwards.p99).as_secs_f64();
        let stolen = seen.stolen.max(before.stolen).max(afterwards.stolen);
        let all = self.of.entry(what.to_owned()).or_default();
        if stolen <= STEAL_MAX {
            all.push(times);
        }
        say(&format!("{what}: {times:.2} times the p99 in peace"));
    }

    /// Judges the median of all rounds.
    fn check(self, row: &mut Row) {
        for (what, mut times) in self.of {
            times.sort_by(f64::total_cmp);
            let Some(median) = times.get(times.len() / 2) else {
                row.require(false, Verdict::Skipped, || {
                    format!("{what}: times can't be compared, the machine's host was busy with others each time")
                });
                continue;
            };
            row.notes.push(format!("{what}: the p99 of writes is {times:.2?} times that in peace"));
            row.require(*median <= SLOWER_MAX, Verdict::Missed, || {
                format!("{what}: writes take {median:.2} times as long")
            });
        }
    }
}

/// Restarts the nodes in turn with the configuration that includes the new ones, as an operator would.
fn tell_all_of_all(stage: &mut Stage) {
    stage.cluster.set_views(|_, _| {});
    let primaries = Primaries::targets_of(FIRST);
    for node in 0..FIRST {
        settle(stage, &primaries);
        stage.cluster.stop(node);
        stage.cluster.spawn(node);
        stage.cluster.wait_until_whole();
    }
    settle(stage, &primaries);
}

/// One node joins or leaves.
fn carry_out(stage: &mut Stage, row: &mut Row, change: Change, keys: usize, writes: &mut Slowdowns) {
    let node = change.node();
    let joins = change.after > change.before;
    let sent_before = sent_bytes(stage);
    stage.load.take_latencies();
    let (from, ticks) = (Instant::now(), Ticks::now());
    if joins {
        stage.cluster.spawn(node);
    }
    ask(stage, node, if joins { "add" } else { "remove" });
    let killed = (change.victim != Victim::None).then(|| kill_in_the_middle(stage, row, change)).flatten();
    if let Some(killed) = killed {
        thread::sleep(Duration::from_millis(500));
        stage.cluster.spawn(killed);
    }
    until("the move is over", || {
        thread::sleep(LOOK_EVERY);
        is_over(stage, change).then_some(())
    });
    let took = from.elapsed();
    // A process that ends takes its counter along. The kernel also frees its memory on processors that the others need, which
    // would not happen if each node had its own machine.
    let sent_after = sent_bytes(stage);
    let moving = stage.load.take_latencies();
    if !joins {
        stage.cluster.stop(node);
    }
    let what = change.name();
    say(&format!("{what}: {} ms", took.as_millis()));
    row.notes.push(format!("{what}: {} ms until all is where it belongs", took.as_millis()));
    let seen = Latencies::enter(row, &format!("writes, {what}"), &moving, ticks);
    if change.victim == Victim::None {
        writes.enter(&what, seen, Latencies::in_peace(stage, row, change.after));
        let record_bytes = (KEY_BYTES + VALUE_BYTES) as u64 + OVERHEAD_BYTES;
        let moved = sent_after.saturating_sub(sent_before) as f64 / record_bytes as f64;
        let (planned, ideal, share) = change.keys(keys);
        let beyond = |count: f64, goal: f64| 100.0 * (count - goal) / goal.max(share);
        let (surplus, of_plan) = (beyond(moved, planned as f64), beyond(planned as f64, ideal));
        row.notes.push(format!(
            "{what}: copies of keys made: {moved:.0}, planned {planned} ({surplus:+.1} %); the least would be {ideal:.0}, \
             {of_plan:+.1} % is the plan's"
        ));
        row.require(surplus <= SURPLUS_MAX, Verdict::Missed, || format!("{what}: {surplus:.1} % more than planned"));
        let same_copies = Options::replicas_auto(change.before) == Options::replicas_auto(change.after);
        row.require(!same_copies || of_plan <= PLANNED_SURPLUS_MAX, Verdict::Missed, || {
            format!("{what}: the plan moves {of_plan:.1} % more than the ideal")
        });
    }
    stage.check_keys(false);
}

/// Kills a process once copies or primaries are moving. Returns which one.
fn kill_in_the_middle(stage: &mut Stage, row: &mut Row, change: Change) -> Option<usize> {
    let is_moving =
        |status: &ClusterStatus| status.partitions.misplaced > 0 || status.nodes.iter().any(|node| node.learning > 0);
    let end = Instant::now() + Duration::from_secs(5);
    while !stage.cluster.try_status(0).is_some_and(|status| is_moving(&status)) {
        if Instant::now() > end {
            row.notes.push(format!("{}: nothing was seen moving", change.name()));
            return None;
        }
        thread::sleep(Duration::from_millis(2));
    }
    let leader = stage.cluster.leader();
    let others = |node: &usize| *node != leader && *node != change.node();
    let victim = match change.victim {
        Victim::None => None,
        Victim::Itself => Some(change.node()),
        Victim::Old => stage.cluster.running().into_iter().find(others),
        Victim::Leader => Some(leader),
    };
    stage.cluster.kill(&victim.into_iter().collect::<Vec<usize>>());
    victim
}

/// Whether every copy and every primary is in its place, and a leaving node has left.
fn is_over(stage: &Stage, change: Change) -> bool {
    let Some(status) = stage.cluster.try_status(0) else { return false };
    let counts = &status.partitions;
    let holds = |node: usize| status.nodes.get(node).is_some_and(|node| node.in_sync > 0 && node.voter);
    let is_empty =
        |node: usize| status.nodes.get(node).is_none_or(|node| node.in_sync == 0 && node.learning == 0 && !node.voter);
    status.quorum
        && status.replicas == Options::replicas_auto(change.after)
        && counts.full == counts.total
        && counts.misplaced == 0
        && status.nodes.iter().all(|node| node.learning == 0)
        && (0..change.after).all(holds)
        && (change.after..MOST).all(is_empty)
}

/// Tells the cluster which node joins or leaves.
fn ask(stage: &Stage, node: usize, verb: &str) {
    until(&format!("n{} is to {verb}", node + 1), || {
        let answer = stage.cluster.http(0).ask(&format!("POST /v1/admin/nodes/n{}/{verb}", node + 1), b"").ok()?;
        (answer.status == 200).then_some(())
    });
}

/// Bytes of records that all nodes have sent to fill others.
fn sent_bytes(stage: &Stage) -> u64 {
    let of = |node: usize| {
        let answer = stage.cluster.http(node).ask("GET /metrics", b"").ok()?;
        let text = String::from_utf8(answer.body).ok()?;
        let line = text.lines().find_map(|line| line.strip_prefix("jumpgate_filling_sent_bytes_total "))?;
        line.trim().parse::<u64>().ok()
    };
    stage.cluster.running().into_iter().filter_map(of).sum()
}

/// The number of values that can't be read as they were stored.
fn count_missing(stage: &Stage, keys: usize) -> u64 {
    let mut http = stage.cluster.http(1);
    let is_there = |number: usize| {
        let head = format!("GET /v1/kv/{}", name_of(number, KEY_BYTES));
        until("a value is read", || http.ask(&head, b"").ok().filter(|answer| !answer.is_for_a_moment())).body.len()
            == VALUE_BYTES
    };
    let mut is_there = is_there;
    (0..keys).filter(|number| !is_there(*number)).count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plan_is_near_the_ideal() {
        for (before, after) in [(4, 5), (5, 4)] {
            let (planned, ideal, share) = Change { before, after, victim: Victim::None }.keys(20_000);
            let most = ideal + PLANNED_SURPLUS_MAX / 100.0 * ideal.max(share);
            assert!(planned as f64 <= most, "{before} to {after}: {planned}, not {ideal}");
        }
    }
}
