//! A long time of load with faults. Neither memory nor open descriptors may rise.
//!
//! The data has a fixed size, so a process whose memory keeps growing holds something useless. One node is never
//! killed, one only in the first quarter, and the third again and again. All are paused and cut off. So one process
//! runs all the time and sees hundreds of restarts of its peer.
//!
//! Memory is measured after each fault, once every node has all its copies. In between, a node that is emptied and
//! filled has more or less.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use jumpgate_testing::weather;
use jumpgate_types::base::Rng;

use super::churn::Churn;
use super::figures;
use super::report::{Row, Times, Verdict};
use super::say;
use super::stage::{NODES, Settings, Stage};
use super::vitals::{ProcessHistory, Vitals, descriptors};

/// Idempotency keys are kept for ten minutes. The feed's history is full sooner, with `MEMORY_BYTES`.
const WARM_UP: Duration = Duration::from_secs(12 * 60);
/// A process that was watched for less time after the warm-up isn't judged, because short-term load changes its memory
/// by more than the limit.
const WATCHED_MIN: Duration = Duration::from_secs(20 * 60);
/// `[limits] memory`. The feed's history takes at most an eighth of it.
const MEMORY_BYTES: u64 = 512 << 20;
/// Values that exist from the start to the end. In a nearly empty store, requests under way would take more memory than
/// the data.
const HELD: usize = 64 << 10;
const HELD_BYTES: usize = 4 << 10;
const KEY_BYTES: usize = 16;
const PERCENT_AN_HOUR_MAX: f64 = 1.0;
/// Without clients, the oldest process should have as many descriptors as the youngest one. A connection to each peer
/// may just be in replacement, each way.
const DESCRIPTORS_MORE_MAX: u64 = 2 * (NODES as u64 - 1);
/// Longer than any unused connection is kept.
const QUIET: Duration = Duration::from_secs(15);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const AWAY_MAX: Duration = Duration::from_millis(1500);
const REST_MIN: Duration = Duration::from_secs(2);
const REST_SPREAD: Duration = Duration::from_secs(8);

/// The nodes, by what may happen to them.
const NEVER_KILLED: usize = 0;
const KILLED_AT_FIRST: usize = 1;
const KILLED_ALWAYS: usize = 2;

#[derive(Default)]
struct FaultCounts {
    kills: usize,
    pauses: usize,
    cuts: usize,
}

/// Load with faults for `time`.
pub(crate) fn run(time: Duration, seed: u64) -> Row {
    let warm_up = WARM_UP.min(time / 3);
    let bar = format!("memory of a process: at most {PERCENT_AN_HOUR_MAX} %/h more; descriptors flat; nothing lost");
    let mut row = Row::new("soak", String::new(), &bar);
    let settings = Settings {
        memory_bytes: Some(MEMORY_BYTES),
        pause: Duration::from_millis(20),
        ..Settings { relayed: true, ..Settings::light(seed) }
    };
    let mut stage = Stage::set(&settings);
    let held = figures::fill(&stage.cluster, 0..HELD, KEY_BYTES, HELD_BYTES);
    row.require(held == HELD, Verdict::Broken, || format!("only {held} of {HELD} values were taken"));
    let keys_at_first = stage.history.len();
    let ports: Vec<u16> = (0..NODES).map(|node| stage.cluster.port(node)).collect();
    let (churn, mut vitals) = (Churn::start(&ports, seed), Vitals::new(NODES));
    (0..NODES).for_each(|node| vitals.set_process(node, Some(stage.cluster.process(node).id())));
    let (mut rng, begin, mut faults, mut times) = (Rng::new(seed), Instant::now(), FaultCounts::default(), Vec::new());
    while begin.elapsed() < time {
        thread::sleep(REST_MIN + rng.duration(REST_SPREAD));
        let what = inject_fault(&mut stage, &mut vitals, &mut faults, begin.elapsed() < time / 4, &mut rng);
        times.push(stage.wait_until_writable());
        stage.cluster.wait_until_whole();
        stage.check_keys(false);
        vitals.look();
        say(&format!("soak: {what}; {}; {} s left", newest(&vitals), time.saturating_sub(begin.elapsed()).as_secs()));
    }
    row.done = format!(
        "{} kills, {} pauses, {} cuts in {time:?}, beside clients, viewers and connections that come and go; the first \
         {warm_up:?} of each process don't count",
        faults.kills, faults.pauses, faults.cuts
    );
    let keys_left = stage.history.len() - keys_at_first;
    row.notes.push(format!("the load gave up {keys_left} keys whose value is unknown, and continued with others"));
    end_clients(&mut row, &mut stage, churn);
    check_growth(&mut row, vitals.lives(), warm_up);
    row.times.extend(Times::of("from the end of a fault to writes of all keys", times));
    stage.end(&mut row);
    row
}

fn newest(vitals: &Vitals) -> String {
    let newest = vitals.newest();
    let texts = newest.iter().map(|(node, sample)| {
        let mebibytes = sample.resident_bytes as f64 / f64::from(1 << 20);
        format!("n{} {mebibytes:.1} MiB, {} descriptors", node + 1, sample.descriptors)
    });
    texts.collect::<Vec<_>>().join("; ")
}

/// Does one fault and ends it.
fn inject_fault(
    stage: &mut Stage,
    vitals: &mut Vitals,
    faults: &mut FaultCounts,
    is_early: bool,
    rng: &mut Rng,
) -> String {
    match rng.below(4) {
        0 => {
            let victim = if is_early && rng.chance(500_000) { KILLED_AT_FIRST } else { KILLED_ALWAYS };
            faults.kills += 1;
            vitals.set_process(victim, None);
            stage.cluster.kill(&[victim]);
            thread::sleep(rng.duration(AWAY_MAX));
            stage.cluster.spawn(victim);
            vitals.set_process(victim, Some(stage.cluster.process(victim).id()));
            format!("n{} killed", victim + 1)
        }
        1 => {
            let (victim, time) = (rng.below(NODES as u64) as usize, rng.duration(PAUSE_MAX));
            faults.pauses += 1;
            stage.pause(victim, time);
            format!("n{} stopped for {} ms", victim + 1, time.as_millis())
        }
        _ => {
            let round = weather::round(rng, NODES);
            faults.cuts += 1;
            stage.relays().cut(&round.cuts);
            thread::sleep(round.lasts);
            stage.relays().heal();
            round.what
        }
    }
}

/// Stops all clients, and checks whether their connections are closed.
fn end_clients(row: &mut Row, stage: &mut Stage, churn: Churn) {
    let counts = churn.counts();
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    row.notes.push(format!(
        "beside the load {} clients did {} operations, of which {} weren't done at the time, and {} viewers were shown {} \
         events",
        count(&counts.clients),
        count(&counts.operations) + count(&counts.refused),
        count(&counts.refused),
        count(&counts.viewers),
        count(&counts.events)
    ));
    row.require(count(&counts.operations) > 0 && count(&counts.events) > 0, Verdict::Skipped, || {
        "the clients beside the load did nothing".to_owned()
    });
    churn.stop();
    stage.load.stop();
    stage.cluster.wait_until_whole();
    thread::sleep(QUIET);
    let open =
        [NEVER_KILLED, KILLED_ALWAYS].map(|node| descriptors(stage.cluster.process(node).id()).unwrap_or_default());
    let [old, young] = open;
    row.notes
        .push(format!("with the clients gone the oldest process has {old} descriptors open, the youngest {young}"));
    row.require(old <= young + DESCRIPTORS_MORE_MAX, Verdict::Missed, || "the oldest one keeps descriptors".to_owned());
}

fn check_growth(row: &mut Row, lives: &[ProcessHistory], warm_up: Duration) {
    let mut judged = 0;
    for life in lives {
        let (Some(memory), Some(open)) = (life.memory(warm_up), life.descriptors(warm_up)) else { continue };
        let (watched, name) = (life.watched(warm_up), life.node + 1);
        let (percent, open_percent) = (memory.percent_per_hour(), open.percent_per_hour());
        row.notes.push(format!(
            "n{name}, watched for {} min after its warm-up: {:.1} MiB resident, {percent:+.2} ± {:.2} %/h; {:.0} \
             descriptors, {open_percent:+.1} ± {:.1} %/h",
            watched.as_secs() / 60,
            memory.mean / f64::from(1 << 20),
            100.0 * memory.error_per_hour / memory.mean.max(1.0),
            open.mean,
            100.0 * open.error_per_hour / open.mean.max(1.0),
        ));
        if watched < WATCHED_MIN {
            continue;
        }
        let middles = life.middles(Duration::ZERO).into_iter().map(|(_, bytes)| (bytes >> 20).to_string());
        row.notes.push(format!(
            "n{name}, MiB in the middle of every five minutes: {}",
            middles.collect::<Vec<_>>().join(" ")
        ));
        judged += 1;
        row.require(percent <= PERCENT_AN_HOUR_MAX, Verdict::Missed, || format!("n{name}: memory rises"));
        // The number of connected clients varies by chance, so allow for twice the standard error.
        let is_flat = open.per_hour <= 1.0_f64.max(2.0 * open.error_per_hour);
        row.require(is_flat, Verdict::Missed, || format!("n{name}: descriptors rise"));
    }
    row.notes.push(format!("{} processes in all, {judged} of them judged", lives.len()));
    row.require(judged > 0, Verdict::Skipped, || {
        let minutes = (WARM_UP + WATCHED_MIN).as_secs() / 60;
        format!("a first look only: it takes more than {minutes} minutes to judge")
    });
}
