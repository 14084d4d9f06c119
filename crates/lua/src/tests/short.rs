//! Scripts within the small budget of a [`ShortLua`]. Their clock never ends them here, unless a test says so.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use jumpgate_types::base::Rng;

use super::answers::cases;
use super::limits::{CATCHERS, endless_scripts, recursing_scripts};
use super::*;
use crate::TimeSource;

/// About what a shard gives.
const USUAL_STEPS: usize = 100_000;
const STOPS: [&str; 2] = ["Halted", "OutOfMemory"];
/// Lets the first millisecond pass, after which the clock is asked.
const PAUSE: &str = "repeat until os.clock() > 0.001";

/// Always gives the same time, and counts how often it is asked.
#[derive(Debug)]
struct Clock(Duration, AtomicUsize);

impl TimeSource for Clock {
    fn time_left(&self) -> Duration {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0
    }
}

fn timed(steps_max: usize, time: Duration) -> (Runner, Arc<Clock>) {
    let clock = Arc::new(Clock(time, AtomicUsize::new(0)));
    let short = Some((ShortLua::new(Arc::<Clock>::clone(&clock)), steps_max));
    (Runner { short, memory_bytes_max: 256 << 10, ..Runner::new(true) }, clock)
}

fn short(steps_max: usize) -> Runner {
    timed(steps_max, Duration::from_secs(600)).0
}

/// No steps, the usual number, and some between.
fn budgets(rng: &mut Rng) -> [usize; 5] {
    [0, rng.below(300), rng.below(1000), rng.below(USUAL_STEPS as u64), USUAL_STEPS as u64].map(|steps| steps as usize)
}

#[track_caller]
fn assert_stops(runner: &mut Runner, text: &str) {
    let answer = runner.answer(text);
    assert!(STOPS.contains(&answer.as_str()), "{text}: {answer}");
}

#[test]
fn a_script_gets_the_answer_of_redis_or_is_stopped() {
    let (mut runner, mut rng, mut answered) = (short(0), Rng::new(1), [0; 5]);
    for (text, expected) in cases() {
        for (steps, count) in budgets(&mut rng).into_iter().zip(&mut answered) {
            runner.short.as_mut().expect("it is short").1 = steps;
            let answer = runner.answer(&text);
            assert!(answer == expected || STOPS.contains(&answer.as_str()), "{steps} steps: {text}: {answer}");
            *count += usize::from(answer == expected);
        }
    }
    // Without a step, only the script with an unknown flag has its answer.
    assert!(answered[0] == 1 && answered.is_sorted() && answered[4] > cases().len() * 9 / 10, "{answered:?}");
}

#[test]
fn an_endless_script_is_stopped_without_a_clock() {
    let mut rng = Rng::new(2);
    for text in endless_scripts() {
        for steps in budgets(&mut rng) {
            assert_stops(&mut short(steps), &text);
        }
    }
}

#[test]
fn library_functions_compiling_and_collecting_take_steps() {
    // Each would fit into the budget if only its instructions and calls counted.
    for work in [
        "s:rep(3)",
        "s:upper(), (s .. i)",
        "s:find('b', 1, true)",
        "s:find('.b')",
        "s:gsub('a', '')",
        "cjson.encode(t)",
        "cjson.decode(json)",
        "cmsgpack.pack(t)",
        "struct.pack('c0', s)",
        "redis.sha1hex(s)",
        "table.sort(t)",
        "table.insert(t, 1, table.remove(t, 1))",
        "loadstring(comment)",
        "collectgarbage()",
    ] {
        let text = |times| {
            format!(
                "local s, t = ('a'):rep(1e4), {{('a'):rep(300):byte(1, -1)}}
                local json, comment = cjson.encode(t), '--' .. s
                for i = 1, {times} do local it = {work} end return 1"
            )
        };
        assert_eq!(short(USUAL_STEPS).answer(&text(1)), ":1", "{work}");
        assert_stops(&mut short(USUAL_STEPS), &text(300));
    }
    assert_stops(&mut short(1000), &format!("--{}", "a".repeat(2000)));
}

#[test]
fn a_script_cannot_catch_the_end_of_its_budget() {
    let mut rng = Rng::new(3);
    for catcher in
        CATCHERS.into_iter().chain(["pcall(f)", "xpcall(f, tostring)", "coroutine.resume(coroutine.create(f))"])
    {
        for work in ["while true do end", "('x'):rep(1e5)", "local t while 1 do t = {t} end", "f() f()"] {
            for steps in budgets(&mut rng) {
                let mut runner = short(steps);
                assert_stops(&mut runner, &format!("local function f() {work} end {catcher} redis.call('ping')"));
                assert_eq!(runner.host.calls, 0);
            }
        }
    }
}

#[test]
fn the_end_of_its_time_is_no_error_of_a_script() {
    let (mut runner, _) = timed(usize::MAX, Duration::ZERO);
    assert_eq!(runner.run("pcall(function() while true do end end)"), Err(ScriptError::Halted));
}

#[test]
fn no_string_or_table_is_so_large_that_one_function_takes_long() {
    for text in ["return #('a'):rep(7e4)", "local t = {} for i = 1, 5000 do t[i] = i end"] {
        assert_eq!(short(usize::MAX).run(text), Err(ScriptError::OutOfMemory), "{text}");
    }
}

#[test]
fn the_clock_is_read_at_each_call_and_often_beside_a_large_string() {
    let (mut runner, clock) = timed(usize::MAX, Duration::from_nanos(1));
    let mut looks = |text: &str| {
        clock.1.store(0, Ordering::Relaxed);
        assert_eq!(runner.answer(text), "_");
        clock.1.load(Ordering::Relaxed)
    };
    assert!(looks(&format!("{PAUSE} for i = 1, 1e4 do type(i) end")) > 9000);
    assert!(looks(&format!("{PAUSE} for i = 1, 1e4 do end")) < 500);
    // The second time, the string is there before the run begins.
    let large = format!("local s = '{}' {PAUSE} for i = 1, 1e4 do end", "a".repeat(20_000));
    assert!(looks(&large) > 1000 && looks(&large) > 1000);
}

#[test]
fn the_deepest_recursion_fits_into_a_small_stack() {
    let deepest = || {
        for text in [0, 5, 40, 190].into_iter().flat_map(recursing_scripts) {
            // With all the memory that it wants, only the stack stops it. Some reach Lua's own limit first.
            let answer = Runner { memory_bytes_max: 64 * MIB, ..short(usize::MAX) }.answer(&text);
            assert!(answer == ":1" || answer == "OutOfMemory", "{text}: {answer}");
        }
    };
    let thread = std::thread::Builder::new().stack_size(320 << 10).spawn(deepest).expect("a thread");
    thread.join().expect("no test has failed");
}
