//! Remembers for each broken rule a seed that notices it, so that its test needs no search.
//!
//! A change of the protocol changes what seeds do. A test then searches, which only takes longer, and says so.
//! `JUMPGATE_RECORD_SEEDS=1 cargo test --test clusters` writes what it finds to `killing_seeds.txt`.

use std::collections::BTreeMap;
use std::io::{Write as _, stderr};
use std::sync::{LazyLock, Mutex, MutexGuard};
use std::{env, fs};

use jumpgate_types::base::rule::{Rule, with_broken};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/killing_seeds.txt");
const RECORD: &str = "JUMPGATE_RECORD_SEEDS";

/// A seed for which `is_noticed` holds while `rule` is broken. The test fails if there is none among the first `seeds`.
#[track_caller]
pub(crate) fn killing_seed(rule: Rule, seeds: u64, is_noticed: impl Fn(u64) -> bool) -> u64 {
    let name = format!("{rule:?}");
    let known = recorded().get(&name).copied();
    let found = known.into_iter().chain(0..seeds).find(|seed| with_broken(rule, || is_noticed(*seed)));
    let Some(seed) = found else { panic!("{name} is broken, and all goes well in {seeds} seeds") };
    if found != known {
        if env::var_os(RECORD).is_some() {
            record(name, seed);
        } else {
            // The test harness would hide what `eprintln!` prints.
            writeln!(stderr(), "advice: {name} needed a search; {RECORD}=1 records its seed").expect("stderr is open");
        }
    }
    seed
}

fn recorded() -> MutexGuard<'static, BTreeMap<String, u64>> {
    static SEEDS: LazyLock<Mutex<BTreeMap<String, u64>>> = LazyLock::new(|| {
        let text = fs::read_to_string(FILE).expect("the file is in the repository");
        let pairs = text.lines().map(|line| line.split_once(' ').expect("a rule and its seed"));
        Mutex::new(pairs.map(|(rule, seed)| (rule.to_owned(), seed.parse().expect("a number"))).collect())
    });
    SEEDS.lock().expect("no test panics with it")
}

fn record(rule: String, seed: u64) {
    let mut seeds = recorded();
    seeds.insert(rule, seed);
    let text: String = seeds.iter().map(|(rule, seed)| format!("{rule} {seed}\n")).collect();
    fs::write(FILE, text).expect("the file can be written");
}
