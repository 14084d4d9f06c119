//! Runs any number of seeds of the simulator.
//!
//! `cargo run --release -p jumpgate-sim --example simulate -- [FIRST_SEED] [COUNT] [NODES] [options]`
//!
//! A COUNT of 1 prints the whole story of that seed. NODES is a cluster size, or several separated by commas, which
//! take turns. The default is 3,4,5,7. A seed that fails doesn't stop the others, and the last line names all that have.
//!
//! | option | |
//! |---|---|
//! | `--threads N` | runs N seeds at once; 1 by default |
//! | `--minutes M` | stops after M minutes, whatever the count |
//! | `--checkpoint FILE` | saves the sums there, and continues from them next time |
//! | `--traces` | prints a line for each seed: `trace`, the seed, its nodes, and the hash of all that has happened |
//! | `--strict` | also requires that a single death during other faults loses nothing |
//! | `--no-redis` | leaves the Redis clients out |
//! | `--restarts` | another scenario: nodes that keep their data are stopped, killed and started at any instant |
//! | `--power-cuts` | another scenario: nodes with journals lose their power at any instant, and their disks fail |
//! | `--majorities` | another scenario: a majority with journals has to go on while the others are absent, and members change |
//! | `--overlaps` | another scenario: nodes with journals crash, pause, lose disks and links independently, while copies are filled |
//! | `--synced` | with one of those three: the reply to each write waits for the disks, as under `sync = "always"` |
//! | `--failed-syncs` | another scenario: syncs fail, and the nodes start without a reboot before they lose their power |
//! | `--rolling` | another scenario: nodes with slow disks are restarted in turn, as the manual says |
//! | `--forced` | another scenario: an operator forces a second cluster behind a cut, and later chooses one of the two |
//! | `--zones` | another scenario: zones and chosen primaries change amid power cuts, and whole zones are lost |
//! | `--layouts` | zones and chosen primaries change between the faults |
//! | `--backups` | a backup reads one partition after the other |
//! | `--outages` | the network fails for 2 to 90 s, while Redis clients wait |
//! | `--journals` | all nodes write journals, which are checked whenever one dies |

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use jumpgate_sim::{
    FailedSyncs, Forced, Layouts, Majorities, Outcome, Overlaps, PowerCuts, Restarts, RollingRestarts, Scenario,
    WorldOptions,
};
use serde::{Deserialize, Serialize};

/// As in the program itself. A seed allocates a lot, and this saves a twentieth of its time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Seeds between two checkpoints.
const BATCH: u64 = 400;

struct Arguments {
    first: u64,
    count: u64,
    nodes: Vec<usize>,
    threads: usize,
    minutes: Option<u64>,
    checkpoint: Option<PathBuf>,
    traces: bool,
    strict: bool,
    no_redis: bool,
    restarts: bool,
    power_cuts: bool,
    majorities: bool,
    overlaps: bool,
    synced: bool,
    failed_syncs: bool,
    rolling: bool,
    forced: bool,
    zones: bool,
    layouts: bool,
    journals: bool,
    backups: bool,
    outages: bool,
}

impl Arguments {
    fn run(&self, seed: u64, nodes: usize, verbose: bool) -> Outcome {
        if self.restarts {
            return Restarts { world: WorldOptions { verbose, ..Restarts::of(nodes).world } }.run(seed);
        }
        if self.majorities {
            let mut scenario = Majorities::of(nodes);
            scenario.world.verbose = verbose;
            scenario.world.syncs_writes = self.synced;
            return scenario.run(seed);
        }
        if self.overlaps {
            let mut scenario = Overlaps::of(nodes);
            scenario.world.verbose = verbose;
            scenario.world.syncs_writes = self.synced;
            return scenario.run(seed);
        }
        if self.failed_syncs {
            let mut scenario = FailedSyncs::of(nodes);
            scenario.world.verbose = verbose;
            return scenario.run(seed);
        }
        if self.rolling {
            let mut scenario = RollingRestarts::of(nodes);
            scenario.world.verbose = verbose;
            return scenario.run(seed);
        }
        if self.forced {
            let mut scenario = Forced::of(nodes);
            scenario.world.verbose = verbose;
            return scenario.run(seed);
        }
        if self.zones {
            let mut scenario = Layouts::of(nodes);
            scenario.world.verbose = verbose;
            return scenario.run(seed);
        }
        if self.power_cuts {
            let mut scenario = PowerCuts::of(nodes);
            scenario.world.verbose = verbose;
            scenario.world.syncs_writes = self.synced;
            return scenario.run(seed);
        }
        let mut scenario =
            Scenario { is_strict: self.strict, has_redis_clients: !self.no_redis, ..Scenario::of(nodes) };
        scenario.world.journals = self.journals;
        scenario.world.backups = self.backups;
        scenario.has_outage = self.outages;
        scenario.changes_layout = self.layouts;
        if verbose { scenario.verbose().run(seed) } else { scenario.run(seed) }
    }

    /// The options that choose the scenario, each after a space.
    fn options(&self) -> String {
        let all = [
            (self.strict, " --strict"),
            (self.no_redis, " --no-redis"),
            (self.restarts, " --restarts"),
            (self.power_cuts, " --power-cuts"),
            (self.majorities, " --majorities"),
            (self.overlaps, " --overlaps"),
            (self.synced, " --synced"),
            (self.failed_syncs, " --failed-syncs"),
            (self.rolling, " --rolling"),
            (self.forced, " --forced"),
            (self.zones, " --zones"),
            (self.layouts, " --layouts"),
            (self.journals, " --journals"),
            (self.backups, " --backups"),
            (self.outages, " --outages"),
        ];
        all.into_iter().filter_map(|(is_set, name)| is_set.then_some(name)).collect()
    }
}

/// The sums over all seeds so far.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Sums {
    next_seed: u64,
    seeds: u64,
    failed_seeds: Vec<(u64, usize)>,
    virtual_ms: u64,
    cpu_ms: u64,
    done: u64,
    refused: u64,
    acknowledged: u64,
    undecided: u64,
    counts: BTreeMap<String, u64>,
}

impl Sums {
    fn add(&mut self, seed: u64, nodes: usize, outcome: &Outcome) {
        self.seeds += 1;
        self.virtual_ms += outcome.virtual_time.as_millis() as u64;
        self.done += outcome.done;
        self.refused += outcome.failed;
        self.acknowledged += outcome.acknowledged;
        self.undecided += outcome.undecided;
        for (what, count) in &outcome.counts {
            *self.counts.entry((*what).to_owned()).or_default() += count;
        }
        if !outcome.complaints.is_empty() {
            self.failed_seeds.push((seed, nodes));
        }
    }

    fn line(&self) -> String {
        format!(
            "{} seeds, {:.1} virtual hours, {} operations ({} writes acknowledged, {} refused or unknown), {} histories \
             undecided, {:.1} ms of CPU a seed, {} failed",
            self.seeds,
            self.virtual_ms as f64 / 3_600_000.0,
            self.done,
            self.acknowledged,
            self.refused,
            self.undecided,
            self.cpu_ms as f64 / self.seeds.max(1) as f64,
            self.failed_seeds.len()
        )
    }
}

/// Prints the description at the top of this file.
fn help() -> ExitCode {
    let description = include_str!("simulate.rs").lines().map_while(|line| line.strip_prefix("//!"));
    description.for_each(|line| println!("{}", line.trim_start()));
    ExitCode::SUCCESS
}

fn main() -> ExitCode {
    if std::env::args().any(|word| word == "--help") {
        return help();
    }
    let arguments = match parse(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(words) => {
            eprintln!("simulate: {words}; --help lists the arguments");
            return ExitCode::from(2);
        }
    };
    if arguments.count == 1 && !arguments.traces {
        return tell(&arguments.run(arguments.first, nodes_of(&arguments.nodes, arguments.first), true));
    }
    // A panic is a result like others; it is printed with its seed.
    std::panic::set_hook(Box::new(|_| {}));
    let mut sums = load(&arguments).unwrap_or_else(|| Sums { next_seed: arguments.first, ..Sums::default() });
    let began = Instant::now();
    let cpu_before = (cpu(), sums.cpu_ms);
    let end = arguments.first + arguments.count;
    let mut told = Instant::now();
    while sums.next_seed < end {
        let batch = sums.next_seed..end.min(sums.next_seed + BATCH);
        sums.next_seed = batch.end;
        run_batch(batch, &arguments, &mut sums);
        sums.cpu_ms = cpu_before.1 + (cpu() - cpu_before.0).as_millis() as u64;
        store(&arguments, &sums);
        if told.elapsed() > Duration::from_secs(20) {
            told = Instant::now();
            println!("{:>6} s  {}", began.elapsed().as_secs(), sums.line());
        }
        let is_over = arguments.minutes.is_some_and(|minutes| began.elapsed() > Duration::from_secs(minutes * 60));
        if is_over {
            break;
        }
    }
    println!("{}", sums.line());
    let counts: Vec<String> = sums.counts.iter().map(|(what, count)| format!("{what} {count}")).collect();
    println!("{}", counts.join(", "));
    if sums.failed_seeds.is_empty() {
        return ExitCode::SUCCESS;
    }
    sums.failed_seeds.sort_unstable();
    let failed: Vec<String> = sums.failed_seeds.iter().map(|(seed, nodes)| format!("{seed} ({nodes} nodes)")).collect();
    println!("failed seeds: {}", failed.join(", "));
    ExitCode::FAILURE
}

/// Prints the story of one seed.
fn tell(outcome: &Outcome) -> ExitCode {
    print!("{}", outcome.story);
    println!("trace {:016x}, {:?} of virtual time", outcome.trace, outcome.virtual_time);
    for words in &outcome.complaints {
        println!("WRONG: {words}");
    }
    if outcome.complaints.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_batch(seeds: std::ops::Range<u64>, arguments: &Arguments, sums: &mut Sums) {
    let next = AtomicU64::new(seeds.start);
    let shared = Mutex::new(sums);
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let nodes = nodes_of(&arguments.nodes, seed);
                    let outcome = arguments.run(seed, nodes, false);
                    if arguments.traces {
                        println!("trace {seed} {nodes} {:016x}", outcome.trace);
                    }
                    if !outcome.complaints.is_empty() {
                        println!("seed {seed} with {nodes} nodes: {}", outcome.complaints.join("; "));
                        // Some assertions exist in one profile only.
                        let profile = if cfg!(debug_assertions) { "--profile test" } else { "--release" };
                        println!(
                            "again: cargo run {profile} -p jumpgate-sim --example simulate -- {seed} 1 {nodes}{}",
                            arguments.options()
                        );
                    }
                    shared.lock().expect("no thread panics with it").add(seed, nodes, &outcome);
                }
            });
        }
    });
}

fn nodes_of(sizes: &[usize], seed: u64) -> usize {
    sizes[(seed % sizes.len() as u64) as usize]
}

fn cpu() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn load(arguments: &Arguments) -> Option<Sums> {
    let text = std::fs::read_to_string(arguments.checkpoint.as_ref()?).ok()?;
    serde_json::from_str(&text).inspect_err(|error| eprintln!("the checkpoint is no use: {error}")).ok()
}

fn store(arguments: &Arguments, sums: &Sums) {
    let Some(path) = &arguments.checkpoint else { return };
    let text = serde_json::to_string(sums).expect("sums encode");
    if let Err(error) = std::fs::write(path, text) {
        eprintln!("{}: {error}", path.display());
    }
}

fn parse(mut words: impl Iterator<Item = String>) -> Result<Arguments, String> {
    let mut arguments = Arguments {
        first: 0,
        count: 1000,
        nodes: vec![3, 4, 5, 7],
        threads: 1,
        minutes: None,
        checkpoint: None,
        traces: false,
        strict: false,
        no_redis: false,
        restarts: false,
        power_cuts: false,
        majorities: false,
        overlaps: false,
        synced: false,
        failed_syncs: false,
        rolling: false,
        forced: false,
        zones: false,
        layouts: false,
        journals: false,
        backups: false,
        outages: false,
    };
    let number = |word: &str| word.parse::<u64>().map_err(|error| format!("{word}: {error}"));
    let mut place = 0;
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| format!("{word} wants a value"));
        match word.as_str() {
            "--threads" => arguments.threads = number(&value()?)?.clamp(1, 64) as usize,
            "--minutes" => arguments.minutes = Some(number(&value()?)?),
            "--checkpoint" => arguments.checkpoint = Some(PathBuf::from(value()?)),
            "--traces" => arguments.traces = true,
            "--strict" => arguments.strict = true,
            "--no-redis" => arguments.no_redis = true,
            "--restarts" => arguments.restarts = true,
            "--power-cuts" => arguments.power_cuts = true,
            "--majorities" => arguments.majorities = true,
            "--overlaps" => arguments.overlaps = true,
            "--synced" => arguments.synced = true,
            "--failed-syncs" => arguments.failed_syncs = true,
            "--rolling" => arguments.rolling = true,
            "--forced" => arguments.forced = true,
            "--zones" => arguments.zones = true,
            "--layouts" => arguments.layouts = true,
            "--journals" => arguments.journals = true,
            "--backups" => arguments.backups = true,
            "--outages" => arguments.outages = true,
            _ if place == 0 => (arguments.first, place) = (number(&word)?, 1),
            _ if place == 1 => (arguments.count, place) = (number(&word)?, 2),
            _ if place == 2 => {
                let sizes: Result<Vec<u64>, String> = word.split(',').map(number).collect();
                arguments.nodes = sizes?.into_iter().map(|size| size as usize).collect();
                place = 3;
            }
            _ => return Err(format!("{word} is too much")),
        }
    }
    if arguments.synced && !(arguments.power_cuts || arguments.majorities || arguments.overlaps) {
        return Err("--synced needs --power-cuts, --majorities or --overlaps".to_owned());
    }
    let most = if arguments.zones { 30 } else { 9 };
    if let Some(size) = arguments.nodes.iter().find(|size| !(3..=most).contains(*size)) {
        return Err(format!("{size}: sizes are 3 to 9, and with --zones up to 30"));
    }
    Ok(arguments)
}
