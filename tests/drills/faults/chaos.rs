//! Random faults for any time. Each node is a host of its own. Under load, processes are killed, paused and restarted,
//! and connections between hosts are cut, one at a time or together.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use jumpgate_testing::processes::until;
use jumpgate_testing::weather;
use jumpgate_types::base::Rng;

use super::report::{Row, Times, Verdict};
use super::say;
use super::stage::{NODES, Settings, Stage};

const PAUSE_MAX: Duration = Duration::from_secs(3);
const AWAY_MAX: Duration = Duration::from_millis(1500);

/// The fault of one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    KillAndCut,
    Pause,
    PauseAndCut,
    Restart,
    Cut,
}

const FAULTS: [(Fault, &str); 8] = [
    (Fault::Kill, "kill"),
    (Fault::KillAndCut, "kill and cut at once"),
    (Fault::Pause, "pause"),
    (Fault::PauseAndCut, "pause and cut at once"),
    (Fault::Restart, "restart in order"),
    (Fault::Cut, "cut"),
    (Fault::Cut, "cut"),
    (Fault::Cut, "cut"),
];

/// Runs rounds for `time`. A process is killed only while all copies are there, because each value has two.
pub(crate) fn run(time: Duration, seed: u64) -> Row {
    let done =
        format!("kills, pauses, restarts and cuts by chance between hosts of their own for {time:?}, seed {seed}");
    let mut row = Row::new("chaos", done, "every history in order, nothing lost");
    let mut stage = match Stage::set_on_hosts(&Settings::everywhere(seed)) {
        Ok(stage) => stage,
        Err(why) => {
            row.require(false, Verdict::Skipped, || format!("no network namespaces here: {why}"));
            return row;
        }
    };
    let (mut rng, end) = (Rng::new(seed), Instant::now() + time);
    let (mut counts, mut times) = (BTreeMap::<&str, usize>::new(), Vec::new());
    while Instant::now() < end {
        let (fault, name) = FAULTS[rng.below(FAULTS.len() as u64) as usize];
        *counts.entry(name).or_default() += 1;
        let what = one_round(&mut stage, fault, &mut rng);
        let healed = Instant::now();
        until("keys of all owners are written", || stage.load.all_written_since(healed).then_some(()));
        let writable = healed.elapsed();
        times.push(writable);
        stage.cluster.wait_until_whole();
        stage.check_keys(false);
        let left = end.saturating_duration_since(Instant::now()).as_secs();
        let acknowledged = stage.tally().acknowledged;
        say(&format!(
            "{name}: {what}; writable {} ms after; {acknowledged} writes; {left} s left",
            writable.as_millis()
        ));
        thread::sleep(rng.duration(Duration::from_secs(1)));
    }
    let counts: Vec<String> = counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
    row.notes.push(counts.join(", "));
    row.times.extend(Times::of("from the heal to writes of all keys", times));
    stage.end(&mut row);
    row
}

fn one_round(stage: &mut Stage, fault: Fault, rng: &mut Rng) -> String {
    // The leader in half of the rounds.
    let victim = if rng.below(2) == 0 { stage.cluster.leader() } else { rng.below(NODES as u64) as usize };
    let round = weather::round(rng, NODES);
    let hosts = stage.hosts().clone();
    let cut = |cuts: &[_]| hosts.cut(cuts).expect("the packet filter worked a moment ago");
    match fault {
        Fault::Kill => {
            stage.cluster.kill(&[victim]);
            thread::sleep(rng.duration(AWAY_MAX));
            stage.cluster.spawn(victim);
            format!("n{}", victim + 1)
        }
        Fault::KillAndCut => {
            // Kill first: a node that was cut off and evicted before would be a second loss, and each value has two
            // copies.
            stage.cluster.kill(&[victim]);
            cut(&round.cuts);
            thread::sleep(round.lasts);
            cut(&[]);
            stage.cluster.spawn(victim);
            format!("n{}; {}", victim + 1, round.what)
        }
        Fault::Pause | Fault::PauseAndCut => {
            if fault == Fault::PauseAndCut {
                cut(&round.cuts);
            }
            let time = rng.duration(PAUSE_MAX);
            stage.pause(victim, time);
            cut(&[]);
            format!("n{} for {} ms", victim + 1, time.as_millis())
        }
        Fault::Restart => {
            stage.cluster.stop(victim);
            thread::sleep(rng.duration(AWAY_MAX));
            stage.cluster.spawn(victim);
            format!("n{}", victim + 1)
        }
        Fault::Cut => {
            cut(&round.cuts);
            thread::sleep(round.lasts);
            cut(&[]);
            round.what
        }
    }
}
