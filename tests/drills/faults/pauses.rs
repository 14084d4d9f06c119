//! Nodes are paused for up to a minute under load, and every second time another one dies meanwhile. Then one copy of a
//! value may be dead and others late, and still nothing may be lost, stale or unseen.

use std::thread;
use std::time::{Duration, Instant};

use jumpgate_testing::processes::until;
use jumpgate_types::base::Rng;

use super::figures::{fill, name_of};
use super::report::{Row, Times, Verdict};
use super::say;
use super::stage::{NODES, Settings, Stage};
use super::viewers::Watch;

const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The longest pause, as a multiple of the shortest.
const SPREAD: f64 = 1200.0;
/// Another node dies within this time after the pause began, or before it ends.
const DEATH_WITHIN: Duration = Duration::from_millis(600);
const AWAY_MAX: Duration = Duration::from_millis(1500);
const VIEWERS: usize = 9;
/// Keys that are written to see whether there is a leader: each pair of nodes has some.
const PROBES: usize = 60;
const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 64 << 10;
/// The two other nodes must continue within this time.
const LED_WITHIN: Duration = Duration::from_secs(2);

/// Runs rounds for `time`, with so much data.
pub(crate) fn run(time: Duration, mebibytes: usize, seed: u64) -> Row {
    let done = format!(
        "{mebibytes} MiB; nodes stand still for 50 ms to 60 s, every second time another one is killed meanwhile, for \
         {time:?}, seed {seed}"
    );
    let mut row = Row::new("pauses", done, "nothing lost, stale or unseen; led within 2 s whenever two of three run");
    let mut stage = Stage::set(&Settings::everywhere(seed));
    let keys = (mebibytes << 20) / VALUE_BYTES;
    let stored = fill(&stage.cluster, 0..keys, KEY_BYTES, VALUE_BYTES);
    row.require(stored == keys, Verdict::Broken, || format!("only {stored} of {keys} values could be stored"));
    let watch = Watch::begin(&stage, VIEWERS, 0);
    let (mut rng, begin) = (Rng::new(seed), Instant::now());
    let (mut pauses, mut deaths, mut led) = (0, 0, Vec::new());
    while begin.elapsed() < time {
        let pause = PAUSE_MIN.mul_f64(SPREAD.powf(rng.below(1000) as f64 / 1000.0));
        let late = rng.below(NODES as u64) as usize;
        let dies = (rng.below(2) == 0).then(|| (late + 1 + rng.below(2) as usize) % NODES);
        pauses += 1;
        deaths += usize::from(dies.is_some());
        led.extend(one_round(&mut stage, late, pause, dies, &mut rng));
        stage.wait_until_writable();
        stage.cluster.wait_until_whole();
        stage.check_keys(false);
        let dead = dies.map_or_else(String::new, |node| format!(", n{} dies", node + 1));
        let left = time.saturating_sub(begin.elapsed()).as_secs();
        say(&format!("n{} stands still for {} ms{dead}; {left} s left", late + 1, pause.as_millis()));
    }
    let shown = watch.end(&mut row);
    row.notes.push(format!("{pauses} pauses, {deaths} deaths; viewers were told of {} gaps", shown.gaps));
    let slowest = led.iter().max().copied().unwrap_or_default();
    row.require(slowest <= LED_WITHIN, Verdict::Missed, || format!("two of three had no leader for {slowest:?}"));
    row.times.extend(Times::of("from the beginning of a pause to writes of all keys", led));
    let missing = (0..keys).filter(|number| !is_there(&stage, *number)).count();
    row.require(missing == 0, Verdict::Broken, || {
        format!("{missing} of {keys} values that were stored first are gone")
    });
    stage.end(&mut row);
    row
}

/// One node is paused, and another one may die. If none dies, returns how long the two others took to continue.
fn one_round(stage: &mut Stage, late: usize, pause: Duration, dies: Option<usize>, rng: &mut Rng) -> Option<Duration> {
    stage.load.note_standstill(late, true);
    stage.cluster.process(late).signal("STOP");
    let begin = Instant::now();
    let mut led = None;
    if let Some(node) = dies {
        thread::sleep(rng.duration(DEATH_WITHIN.min(pause * 2)));
        stage.cluster.kill(&[node]);
    } else if pause > LED_WITHIN {
        led = Some(written_by_the_others(stage, late));
    }
    thread::sleep(pause.saturating_sub(begin.elapsed()));
    stage.cluster.process(late).signal("CONT");
    stage.load.note_standstill(late, false);
    if let Some(node) = dies {
        thread::sleep(rng.duration(AWAY_MAX));
        stage.cluster.spawn(node);
    }
    led
}

/// How long it takes until keys of all kinds are written at a node that runs.
fn written_by_the_others(stage: &Stage, late: usize) -> Duration {
    let (begin, mut http) = (Instant::now(), stage.cluster.http((late + 1) % NODES));
    for nth in 0..PROBES {
        let head = format!("PUT /v1/kv/probe/{nth}?timeout=500ms");
        until("a key is written", || http.ask(&head, b"x").ok().filter(|answer| matches!(answer.status, 201 | 204)));
    }
    begin.elapsed()
}

fn is_there(stage: &Stage, number: usize) -> bool {
    let mut http = stage.cluster.http(number % NODES);
    let head = format!("GET /v1/kv/{}", name_of(number, KEY_BYTES));
    until("a value is read, or missing", || match http.ask(&head, b"") {
        Ok(answer) if answer.status == 200 => Some(answer.body.len() == VALUE_BYTES),
        Ok(answer) if answer.status == 404 => Some(false),
        _ => None,
    })
}
