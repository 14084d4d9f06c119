//! What clients notice while a real cluster of three processes is killed, paused, cut off and overloaded: the faults of
//! docs/internals/testing.md.
//!
//! `cargo run --release --example faults -- all` runs most scenarios and prints a table in Markdown; `--help` lists all
//! of them. Each founds a cluster with default settings on this machine, lets clients write and read, and causes
//! faults. In the end every acknowledged write must be there, no read may have returned a value older than one that was
//! known before it began, and the requirement of the scenario must be met. Progress goes to stderr, the table (or
//! `--json`) to stdout.
//!
//! | file | what it holds |
//! |---|---|
//! | `failover` | the leader or a primary is killed or paused |
//! | `network` | loss, delay, cuts |
//! | `isolate` | a primary is cut off with the clients at its gateway |
//! | `too_many` | more nodes die at once than there are backups |
//! | `full` | writers fill the memory and continue |
//! | `slow` | a backup gets hardly any processor time |
//! | `life` | busy processors, repeated kills, restarts, wrong clocks |
//! | `heal` | a node dies, and its copies are made again |
//! | `members` | nodes join and leave, and some die meanwhile |
//! | `orderly` | nodes are told to stop, one after the other |
//! | `kept` | nodes that keep their data are stopped, killed and started at random moments |
//! | `viewers` | a gateway with a thousand viewers of the feed dies |
//! | `chaos` | random faults, with a host for each node |
//! | `pauses` | nodes are paused, and another one is killed meanwhile |
//! | `transactions` | faults overlap while Redis clients transfer, count and lock |
//! | `collections` | the same faults while clients change a large list, hash and sorted set |
//! | `upgrade` | the same clients while a release is replaced, and the databases afterwards |
//! | `queues` | producers, workers and subscribers, for that upgrade |
//! | `large` | a failover, a new copy and `FLUSHDB` with millions of keys in one database |
//! | `soak` | a long load with faults, in which nothing may grow |
//! | `expiry` | many keys expire at once |
//! | `crowd` | two thousand slow clients |
//! | `churn` | clients that come and go |
//! | `vitals` | memory and descriptors of the nodes' processes |
//! | `steal` | processor time that the machine's host takes |
//! | `namespaces` | a network namespace for each node |
//! | `figures` | memory for a key, processor time at rest, time to fill a node |
//! | `stage` | a cluster, its clients, and the records of what they saw |
//! | `report` | the rows of the table |
//!
//! Clusters, clients and relays are those of the tests, from `tests/support`. Other work on the machine changes the
//! measured times.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use report::{Row, Verdict};
use steal::Ticks;

mod chaos;
mod churn;
mod collections;
mod crowd;
mod expiry;
mod failover;
mod figures;
mod full;
mod heal;
mod isolate;
mod kept;
mod large;
mod life;
mod members;
mod namespaces;
mod network;
mod orderly;
mod pauses;
use jumpgate_testing::processes;
mod queues;
mod report;
mod slow;
mod soak;
mod stage;
mod steal;
mod too_many;
mod transactions;
mod upgrade;
mod viewers;
mod vitals;

/// Causes faults in a real cluster, and reports what its clients noticed.
///
/// Exit codes: 0 all requirements were met; 1 a promise was broken (a lost write, a stale read, two leaders in a term,
/// a cluster that didn't recover); 2 wrong usage; 3 nothing was lost or wrong, but a requirement was missed.
#[derive(Parser)]
#[command(name = "faults")]
struct Cli {
    #[command(subcommand)]
    scenario: Scenario,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
struct Common {
    /// The jumpgate program; by default the one in the folder above this example. Build both in the same profile.
    #[arg(long, global = true)]
    binary: Option<PathBuf>,
    /// Print JSON instead of Markdown.
    #[arg(long, global = true)]
    json: bool,
    /// Seed for the choice of lost, late and cut messages.
    #[arg(long, global = true, default_value_t = 1)]
    seed: u64,
    /// The libfaketime.so.1 for `clock`, if it isn't found automatically.
    #[arg(long, global = true)]
    faketime: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// SIGKILL of the leader.
    Kill,
    /// SIGKILL of a primary that doesn't lead.
    Primary,
    /// SIGSTOP of the leader while clients read, and SIGCONT later.
    Pause,
}

#[derive(Subcommand)]
enum Scenario {
    /// Kill or pause the leader or a primary, again and again.
    Failover {
        /// Number of trials. A p99 needs 200.
        #[arg(long, default_value_t = 20)]
        trials: usize,
        /// The fault.
        #[arg(long, value_enum, default_value = "kill")]
        fault: Fault,
        /// Length of a pause, in seconds.
        #[arg(long, default_value_t = 2)]
        pause: u64,
    },
    /// Full load beside busy loops. No leader change is allowed.
    Busy {
        #[arg(long, default_value_t = 600)]
        seconds: u64,
        #[arg(long, default_value_t = 6)]
        loops: usize,
    },
    /// Lose, repeat and reorder datagrams. No failover is allowed.
    Loss {
        #[arg(long, default_value_t = 600)]
        seconds: u64,
        /// Lost datagrams, in per cent.
        #[arg(long, default_value_t = 30)]
        loss: u32,
        /// Repeated datagrams, in per cent of those that arrive.
        #[arg(long, default_value_t = 50)]
        duplicates: u32,
    },
    /// Cut connections one way or both, and isolate nodes, on one plane or both.
    Cuts {
        /// Length of each of the 21 cuts, in seconds.
        #[arg(long, default_value_t = 5)]
        seconds: u64,
        /// Only cuts whose description contains this, such as "the leader alone, pulse".
        #[arg(long, default_value = "")]
        only: String,
    },
    /// Cut and restore random connections.
    Clogs {
        #[arg(long, default_value_t = 100)]
        rounds: usize,
    },
    /// Delay all messages by 75 ± 50 ms.
    Delay {
        #[arg(long, default_value_t = 60)]
        seconds: u64,
        /// Seconds for the timing to adapt before anything counts.
        #[arg(long, default_value_t = 30)]
        settle: u64,
        /// Set a fixed [timing] that fits such a network.
        #[arg(long)]
        profile: bool,
    },
    /// Kill and restart each node in turn.
    Rolling {
        #[arg(long, default_value_t = 10)]
        rounds: usize,
        /// Seconds between two kills.
        #[arg(long, default_value_t = 3)]
        every: u64,
    },
    /// Restart a killed node with the same id in less than a second.
    Restart {
        #[arg(long, default_value_t = 20)]
        rounds: usize,
    },
    /// Tell each node in turn to stop (SIGTERM), and start it again.
    RestartOrderly {
        /// Number of nodes: 3 or 5.
        #[arg(long, default_value_t = 3)]
        nodes: usize,
        /// Number of rounds.
        #[arg(long, default_value_t = 5)]
        rounds: usize,
        /// Partitions that are written to all the time; each is judged alone.
        #[arg(long, default_value_t = 48)]
        partitions: u16,
    },
    /// Stop, kill and start nodes that keep their data, at random moments.
    Kept {
        #[arg(long, default_value_t = 3)]
        nodes: u16,
        #[arg(long, default_value_t = 200)]
        rounds: usize,
    },
    /// Add and remove nodes under load, from 3 to 6 and back; several rounds without kills, and one with them.
    Members {
        /// Size of all values, in MiB.
        #[arg(long, default_value_t = 256)]
        mebibytes: usize,
        /// Pause between two writes of each of 48 writers, in milliseconds. 10 keep two cores nearly busy.
        #[arg(long, default_value_t = 10)]
        pause: u64,
        /// Rounds without kills. The median of their write times counts.
        #[arg(long, default_value_t = 3)]
        rounds: usize,
    },
    /// Kill the leader while viewers watch the feed at its gateway.
    Viewers {
        #[arg(long, default_value_t = 1000)]
        viewers: usize,
        /// Seconds of writes before the death, and again after it.
        #[arg(long, default_value_t = 10)]
        seconds: u64,
    },
    /// Measure the memory for a key, and the processor time at rest.
    Footprint {
        /// Number of keys that also fill the feed's history. As many again don't.
        #[arg(long, default_value_t = 250_000)]
        keys: usize,
        /// How long the cluster is watched at rest, in seconds.
        #[arg(long, default_value_t = 30)]
        seconds: u64,
    },
    /// Kill a node, and measure how long it takes to fill it again.
    Refill {
        #[arg(long, default_value_t = 1024)]
        mebibytes: usize,
        #[arg(long, default_value_t = 3)]
        rounds: usize,
        /// The node returns only after the others have copied what it held.
        #[arg(long)]
        elsewhere: bool,
    },
    /// Kill a node, and measure writes while its copies are made elsewhere, and while it is filled again.
    Heal {
        #[arg(long, default_value_t = 3)]
        nodes: usize,
        #[arg(long, default_value_t = 512)]
        mebibytes: usize,
        #[arg(long, default_value_t = 6)]
        rounds: usize,
    },
    /// Measure how partitions return to a restarted node.
    GiveBack {
        #[arg(long, default_value_t = 6)]
        rounds: usize,
    },
    /// Cut off a primary together with the clients at its gateway.
    Isolate {
        #[arg(long, default_value_t = 20)]
        rounds: usize,
    },
    /// Kill two of five nodes at once, then three.
    TooMany {
        #[arg(long, default_value_t = 6)]
        rounds: usize,
    },
    /// Fill the memory to its limit while clients continue to write.
    Full {
        /// `[limits] memory` of each node, in MiB.
        #[arg(long, default_value_t = 64)]
        mebibytes: u64,
        #[arg(long, default_value_t = 5)]
        rounds: usize,
    },
    /// Give a backup 5 % of a processor.
    SlowBackup {
        /// Seconds without the slow backup, and again with it.
        #[arg(long, default_value_t = 30)]
        seconds: u64,
    },
    /// Connect clients that send a byte a second, or read nothing. Others should hardly notice.
    Crowd {
        #[arg(long, default_value_t = 2000)]
        clients: usize,
        /// Seconds without them, and with them, twice.
        #[arg(long, default_value_t = 20)]
        seconds: u64,
    },
    /// Kill, pause, restart and cut off random nodes, with a network namespace for each (as root).
    Chaos {
        #[arg(long, default_value_t = 30)]
        minutes: u64,
    },
    /// Pause nodes for 50 ms to a minute, and every second time kill another one meanwhile.
    Pauses {
        #[arg(long, default_value_t = 30)]
        minutes: u64,
        /// Size of all values, in MiB, so that copying takes time.
        #[arg(long, default_value_t = 150)]
        mebibytes: usize,
    },
    /// Transfer, count and lock over Redis' protocol, while a second fault comes before the first has healed.
    Transactions(transactions::Options),
    /// Change a large list, hash and sorted set under the same faults. Then compare every copy with a model.
    Collections(collections::Options),
    /// Upgrade a cluster of an earlier release under Redis clients. Then use a database, cause faults, and stop all nodes.
    Upgrade {
        /// The program of that release.
        old: PathBuf,
        /// Rounds of overlapping faults after the upgrade.
        #[arg(long, default_value_t = 10)]
        rounds: usize,
        /// Acknowledged writes between two steps.
        #[arg(long, default_value_t = 2000)]
        writes: u64,
    },
    /// Measure a failover, a new copy and FLUSHDB with millions of keys in one database.
    LargeDatabase {
        /// Ten million need about 8 GiB.
        #[arg(long, default_value_t = 10_000_000)]
        keys: usize,
        #[arg(long, default_value_t = 3)]
        rounds: usize,
    },
    /// Run load with faults for long. Neither memory nor descriptors may rise.
    Soak {
        #[arg(long, default_value_t = 60)]
        minutes: u64,
    },
    /// Let many keys expire at the same moment.
    Expiry {
        #[arg(long, default_value_t = 100_000)]
        keys: usize,
    },
    /// Set the wall clock wrong by an hour, and the monotonic clock by a day.
    Clock {
        #[arg(long, default_value_t = 20)]
        seconds: u64,
    },
    /// Run most scenarios.
    All {
        /// Only a few minutes, to see that everything works.
        #[arg(long)]
        quick: bool,
        /// Kills of the leader, and of a primary; half as many pauses.
        #[arg(long, default_value_t = 200)]
        trials: usize,
        /// Seconds for `busy` and for `loss`.
        #[arg(long, default_value_t = 600)]
        seconds: u64,
    },
}

fn main() -> ExitCode {
    let Cli { scenario, common } = Cli::parse();
    if let Some(binary) = &common.binary {
        processes::use_binary(binary);
    }
    let rows: Vec<Row> = scenario.parts().iter().map(|part| part.run_to_an_end(&common)).collect();
    if common.json {
        println!("{}", serde_json::to_string_pretty(&rows).expect("rows are plain data"));
    } else {
        print!("{}", report::markdown(&rows));
    }
    match rows.iter().map(|row| row.verdict).max() {
        Some(Verdict::Broken) => ExitCode::FAILURE,
        Some(Verdict::Missed) => ExitCode::from(3),
        _ => ExitCode::SUCCESS,
    }
}

/// Prints the progress.
fn say(what: &str) {
    eprintln!("{what}");
}

impl Scenario {
    /// The scenario itself, or the parts of `all`. With the default times they take less than an hour.
    fn parts(self) -> Vec<Self> {
        let Self::All { quick, trials, seconds } = self else { return vec![self] };
        let (trials, seconds) = if quick { (4, 15) } else { (trials, seconds) };
        let size = |full: u64, small: u64| if quick { small } else { full };
        let failover = |fault, trials| Self::Failover { trials, fault, pause: 2 };
        vec![
            failover(Fault::Kill, trials),
            failover(Fault::Primary, trials),
            failover(Fault::Pause, trials.div_ceil(2)),
            Self::Busy { seconds, loops: 6 },
            Self::Loss { seconds, loss: 30, duplicates: 50 },
            Self::Cuts { seconds: size(5, 2), only: String::new() },
            Self::Clogs { rounds: size(100, 6) as usize },
            Self::Delay { seconds: size(45, 8), settle: size(30, 10), profile: false },
            Self::Delay { seconds: size(30, 8), settle: 2, profile: true },
            Self::Rolling { rounds: size(10, 1) as usize, every: 3 },
            Self::Restart { rounds: size(20, 4) as usize },
            Self::RestartOrderly { nodes: 3, rounds: size(5, 1) as usize, partitions: size(48, 24) as u16 },
            Self::Members { mebibytes: size(256, 32) as usize, pause: 10, rounds: size(3, 1) as usize },
            Self::Viewers { viewers: size(1000, 50) as usize, seconds: size(10, 3) },
            Self::Clock { seconds: size(20, 5) },
            Self::Isolate { rounds: size(20, 4) as usize },
            Self::TooMany { rounds: size(6, 2) as usize },
            Self::Full { mebibytes: 64, rounds: size(5, 1) as usize },
            Self::SlowBackup { seconds: size(30, 5) },
            Self::Expiry { keys: size(100_000, 5_000) as usize },
            Self::Crowd { clients: size(2000, 200) as usize, seconds: size(20, 8) },
        ]
    }

    /// Runs it. If it panics, for example because the cluster doesn't recover, that is a result, too.
    fn run_to_an_end(&self, common: &Common) -> Row {
        let before = Ticks::now();
        let mut row = catch_unwind(AssertUnwindSafe(|| self.run(common))).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let why = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            let mut row = Row::new(self.name(), "did not come to an end".to_owned(), "");
            row.require(false, Verdict::Broken, || why.unwrap_or_else(|| "no reason is known".to_owned()));
            row
        });
        let stolen = Ticks::now().stolen_since(before);
        row.notes.push(format!("the machine's host took {stolen:.1} % of the processors"));
        row
    }

    fn run(&self, common: &Common) -> Row {
        let (time, seed) = (Duration::from_secs, common.seed);
        match *self {
            Self::Failover { trials, fault, pause } => failover::run(trials, fault, time(pause), seed),
            Self::Busy { seconds, loops } => life::busy(time(seconds), loops, seed),
            Self::Loss { seconds, loss, duplicates } => network::loss(time(seconds), loss, duplicates, seed),
            Self::Cuts { seconds, ref only } => network::cuts(time(seconds), only, seed),
            Self::Clogs { rounds } => network::clogs(rounds, seed),
            Self::Delay { seconds, settle, profile } => network::delay(time(seconds), time(settle), profile, seed),
            Self::Rolling { rounds, every } => life::rolling(rounds, time(every), seed),
            Self::Restart { rounds } => life::restart(rounds, seed),
            Self::RestartOrderly { nodes, rounds, partitions } => orderly::run(nodes, rounds, partitions, seed),
            Self::Kept { nodes, rounds } => kept::run(nodes, rounds, seed),
            Self::Members { mebibytes, pause, rounds } => {
                members::run(mebibytes, Duration::from_millis(pause), rounds, seed)
            }
            Self::Viewers { viewers, seconds } => viewers::run(viewers, time(seconds), seed),
            Self::Footprint { keys, seconds } => figures::footprint(keys, time(seconds)),
            Self::Refill { mebibytes, rounds, elsewhere } => figures::refill(mebibytes, rounds, elsewhere),
            Self::Heal { nodes, mebibytes, rounds } => heal::run(nodes, mebibytes, rounds, seed),
            Self::GiveBack { rounds } => figures::give_back(rounds, seed),
            Self::Isolate { rounds } => isolate::run(rounds, seed),
            Self::TooMany { rounds } => too_many::run(rounds),
            Self::Full { mebibytes, rounds } => full::run(mebibytes, rounds),
            Self::SlowBackup { seconds } => slow::backup(time(seconds), seed),
            Self::Chaos { minutes } => chaos::run(time(60 * minutes), seed),
            Self::Pauses { minutes, mebibytes } => pauses::run(time(60 * minutes), mebibytes, seed),
            Self::Transactions(ref options) => transactions::run(options, seed),
            Self::Collections(ref options) => collections::run(options, seed),
            Self::Upgrade { ref old, rounds, writes } => upgrade::run(old, rounds, writes, seed),
            Self::LargeDatabase { keys, rounds } => large::run(keys, rounds),
            Self::Soak { minutes } => soak::run(time(60 * minutes), seed),
            Self::Expiry { keys } => expiry::run(keys, seed),
            Self::Crowd { clients, seconds } => crowd::run(clients, time(seconds), seed),
            Self::Clock { seconds } => life::clock(common.faketime.as_deref(), time(seconds), seed),
            Self::All { .. } => unreachable!("all is made of others"),
        }
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Failover { fault: Fault::Kill, .. } => "kill the leader",
            Self::Failover { fault: Fault::Primary, .. } => "kill a primary",
            Self::Failover { fault: Fault::Pause, .. } => "pause the leader",
            Self::Busy { .. } => "busy machine",
            Self::Loss { .. } => "bad datagrams",
            Self::Cuts { .. } => "cuts",
            Self::Clogs { .. } => "clog and heal",
            Self::Delay { .. } => "delay",
            Self::Rolling { .. } => "rolling kills",
            Self::Restart { .. } => "restart",
            Self::RestartOrderly { .. } => "orderly restart",
            Self::Kept { .. } => "kept data",
            Self::Members { .. } => "members",
            Self::Viewers { .. } => "viewers",
            Self::Footprint { .. } => "footprint",
            Self::Refill { .. } => "refill",
            Self::Heal { .. } => "heal",
            Self::GiveBack { .. } => "give back",
            Self::Isolate { .. } => "isolate",
            Self::TooMany { .. } => "too many",
            Self::Full { .. } => "full",
            Self::SlowBackup { .. } => "slow backup",
            Self::Chaos { .. } => "chaos",
            Self::Pauses { .. } => "pauses",
            Self::Transactions(_) => "transactions",
            Self::Collections(_) => "collections",
            Self::Upgrade { .. } => "upgrade",
            Self::LargeDatabase { .. } => "large database",
            Self::Soak { .. } => "soak",
            Self::Expiry { .. } => "expiry",
            Self::Crowd { .. } => "crowd",
            Self::Clock { .. } => "clocks",
            Self::All { .. } => "all",
        }
    }
}
